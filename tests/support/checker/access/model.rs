//! Users, groups and first-match ACL rules as `docs/access-control.md` specifies them, written
//! independently of the broker.

use std::collections::BTreeMap;

/// The clients that an ACL rule applies to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Who {
    /// Every client.
    All,
    /// Clients without a username.
    Anonymous,
    /// The user with exactly this name.
    User(String),
    /// The members of this group.
    Group(String),
}

/// The effect of an ACL rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    /// The action is allowed.
    Allow,
    /// The action is denied.
    Deny,
}

/// What a client does with a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// It publishes a message or a will.
    Publish,
    /// It subscribes, or receives a message.
    Subscribe,
}

/// An ACL rule with one topic filter.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct AclRule {
    /// The clients that it applies to.
    pub who: Who,
    /// Its effect.
    pub permission: Permission,
    /// The actions that it applies to.
    pub actions: Vec<Action>,
    /// A topic filter without placeholders.
    pub filter: String,
}

/// What the cluster stores for a user.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Account {
    /// The password in plaintext.
    pub password: String,
    /// The groups that ACL rules can match.
    pub groups: Vec<String>,
}

/// A request that changes one user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UserEdit {
    /// Creates the user.
    Add(Account),
    /// Creates the user, or replaces its password and groups.
    Replace(Account),
    /// Creates the user, or replaces its password and keeps its groups.
    Import(String),
    /// Changes the password of an existing user.
    Password(String),
    /// Changes the groups of an existing user.
    Groups(Vec<String>),
    /// Removes the user.
    Remove,
}

/// A request of the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Edit {
    /// Changes the user with this name.
    User(String, UserEdit),
    /// Replaces all ACL rules.
    Rules(Vec<AclRule>),
}

impl Edit {
    /// The user that it changes; `None` for the ACL rules.
    pub(super) fn user(&self) -> Option<&str> {
        match self {
            Self::User(user, _) => Some(user.as_str()),
            Self::Rules(_) => None,
        }
    }
}

/// The users and ACL rules of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct State {
    /// The accounts by username.
    pub users: BTreeMap<String, Account>,
    /// The ACL rules in evaluation order.
    pub rules: Vec<AclRule>,
}

impl State {
    /// Returns the state after `edit` has taken effect.
    #[must_use]
    pub fn after(&self, edit: &Edit) -> Self {
        let mut state = self.clone();
        match edit {
            Edit::Rules(rules) => state.rules.clone_from(rules),
            Edit::User(user, edit) => {
                if let Some(account) = edited(state.users.remove(user), edit) {
                    state.users.insert(user.clone(), account);
                }
            }
        }
        state
    }

    /// Returns the ACL rule that allows an action on a topic name or filter, or `None` if it is
    /// denied. `user` is `None` for an anonymous client.
    pub(super) fn allowing(
        &self,
        user: Option<&str>,
        action: Action,
        topic: &str,
    ) -> Option<&AclRule> {
        let shared = topic
            .strip_prefix("$share/")
            .and_then(|rest| rest.split_once('/'));
        let topic = shared.map_or(topic, |(_, filter)| filter);
        let first = self.rules.iter().find(|rule| {
            // A shared subscription is rejected if any part of it is denied.
            let is_overlap_enough = shared.is_some() && rule.permission == Permission::Deny;
            let matches =
                covers(&rule.filter, topic) || (is_overlap_enough && overlap(&rule.filter, topic));
            matches && rule.actions.contains(&action) && self.includes(&rule.who, user)
        });
        first.filter(|rule| rule.permission == Permission::Allow)
    }

    fn includes(&self, who: &Who, user: Option<&str>) -> bool {
        match who {
            Who::All => true,
            Who::Anonymous => user.is_none(),
            Who::User(name) => user == Some(name.as_str()),
            Who::Group(group) => user
                .and_then(|user| self.users.get(user))
                .is_some_and(|account| account.groups.contains(group)),
        }
    }
}

fn edited(account: Option<Account>, edit: &UserEdit) -> Option<Account> {
    match edit {
        UserEdit::Add(new) | UserEdit::Replace(new) => Some(new.clone()),
        UserEdit::Import(password) => Some(Account {
            password: password.clone(),
            ..account.unwrap_or_default()
        }),
        UserEdit::Password(password) => account.map(|account| Account {
            password: password.clone(),
            ..account
        }),
        UserEdit::Groups(groups) => account.map(|account| Account {
            groups: groups.clone(),
            ..account
        }),
        UserEdit::Remove => None,
    }
}

/// Whether `outer` matches every topic that `inner` matches. `inner` may be a topic name.
fn covers(outer: &str, inner: &str) -> bool {
    let mut inner = inner.split('/');
    for level in outer.split('/') {
        match (level, inner.next()) {
            ("#", _) => return true,
            (_, Some("#")) => return false,
            (level, Some(name)) if level == "+" || level == name => {}
            _ => return false,
        }
    }
    inner.next().is_none()
}

/// Whether some topic matches both filters.
fn overlap(one: &str, other: &str) -> bool {
    let (mut one, mut other) = (one.split('/'), other.split('/'));
    loop {
        match (one.next(), other.next()) {
            (None, None) | (Some("#"), _) | (_, Some("#")) => return true,
            (Some(left), Some(right)) if left == right || left == "+" || right == "+" => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_compared_as_sets_of_topics() {
        for (outer, inner, is_covered, is_overlapping) in [
            ("t/a", "t/a", true, true),
            ("t/a", "t/b", false, false),
            ("t/#", "t", true, true),
            ("t/#", "t/+/a", true, true),
            ("t/+", "t/+", true, true),
            ("t/+", "t/#", false, true),
            ("t/a", "t/+", false, true),
            ("t/+", "t", false, false),
            ("t/+", "t/a/b", false, false),
            ("+/a", "t/+", false, true),
        ] {
            assert_eq!(covers(outer, inner), is_covered, "{outer} {inner}");
            assert_eq!(overlap(outer, inner), is_overlapping, "{outer} {inner}");
        }
    }
}
