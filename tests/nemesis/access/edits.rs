//! Random changes to users and ACL rules.
//!
//! Passwords are never reused, so a revoked one stays revoked. The observer and its ACL rule always
//! exist, so the cluster never falls back to its behavior without users or ACL rules.

use testkit::Random;
use testkit::checker::access::{Account, AclRule, Action, Edit, Permission, State, UserEdit, Who};

use super::one_in;

/// The users that are changed.
pub(super) const USERS: [&str; 5] = ["ann", "bob", "cy", "dee", "eve"];
/// A user that may always subscribe to `#`.
pub(super) const OBSERVER: &str = "observer";
/// The topics whose permissions change.
pub(super) const TOPICS: [&str; 4] = ["t/a", "t/b", "t/c", "t/d"];
/// A topic that only anonymous clients may use.
pub(super) const LOBBY: &str = "lobby";
/// A topic that is never denied.
pub(super) const OPEN: &str = "t/open";

const GROUPS: [&str; 3] = ["red", "green", "blue"];
const BOTH: &[Action] = &[Action::Publish, Action::Subscribe];
const ACTIONS: [&[Action]; 3] = [BOTH, &[Action::Publish], &[Action::Subscribe]];

/// Generates changes that suit the confirmed state.
pub(super) struct Edits {
    /// The result of the confirmed changes.
    pub(super) state: State,
    random: Random,
    passwords: u32,
}

impl Edits {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            state: State::default(),
            random: Random::new(seed),
            passwords: 0,
        }
    }

    /// Any change.
    pub(super) fn any(&mut self) -> Edit {
        let user = *self.random.choose(&USERS);
        if !self.state.users.contains_key(user) {
            return self.add(user);
        }
        if one_in(&mut self.random, 2) {
            return self.revocation();
        }
        self.new_rights().0
    }

    /// Creates a user.
    pub(super) fn add(&mut self, user: &str) -> Edit {
        Edit::User(user.to_owned(), UserEdit::Add(self.account()))
    }

    /// Revokes the password of an existing user.
    pub(super) fn revocation(&mut self) -> Edit {
        let edit = match self.random.below(3) {
            0 => UserEdit::Remove,
            1 => UserEdit::Import(self.password()),
            _ => UserEdit::Password(self.password()),
        };
        Edit::User(self.existing_user(), edit)
    }

    /// Changes the ACL rules or an existing user's groups. The second change undoes the first.
    pub(super) fn new_rights(&mut self) -> (Edit, Edit) {
        if one_in(&mut self.random, 2) {
            return (self.rules(), Edit::Rules(self.state.rules.clone()));
        }
        let user = self.existing_user();
        let old = self.state.users[&user].groups.clone();
        let mut others = GROUPS.map(str::to_owned).to_vec();
        others.retain(|group| !old.contains(group));
        let new = vec![self.random.choose(&others).clone()];
        (
            Edit::User(user.clone(), UserEdit::Groups(new)),
            Edit::User(user, UserEdit::Groups(old)),
        )
    }

    /// A change whose result does not depend on whether `unconfirmed` took effect.
    pub(super) fn overwrite(&mut self, unconfirmed: &Edit) -> Edit {
        match unconfirmed {
            Edit::User(user, _) => Edit::User(user.clone(), UserEdit::Replace(self.account())),
            Edit::Rules(_) => self.rules(),
        }
    }

    /// ACL rules that deny one topic to each group, with exceptions in both directions before them.
    pub(super) fn rules(&mut self) -> Edit {
        let random = &mut self.random;
        let observer = Who::User(OBSERVER.to_owned());
        let mut rules = vec![
            rule(observer, Permission::Allow, &[Action::Subscribe], "#"),
            rule(Who::Anonymous, Permission::Allow, BOTH, LOBBY),
        ];
        for permission in [Permission::Allow, Permission::Deny, Permission::Deny] {
            let who = match random.below(4) {
                0 => Who::All,
                1 => Who::Anonymous,
                _ => Who::User((*random.choose(&USERS)).to_owned()),
            };
            let (actions, topic) = (*random.choose(&ACTIONS), *random.choose(&TOPICS));
            rules.push(rule(who, permission, actions, topic));
        }
        for group in GROUPS {
            let (who, topic) = (Who::Group(group.to_owned()), *random.choose(&TOPICS));
            rules.push(rule(who, Permission::Deny, BOTH, topic));
        }
        rules.push(rule(Who::All, Permission::Allow, BOTH, "t/#"));
        Edit::Rules(rules)
    }

    fn existing_user(&mut self) -> String {
        let mut users = USERS.map(str::to_owned).to_vec();
        users.retain(|user| self.state.users.contains_key(user));
        self.random.choose(&users).clone()
    }

    /// A new password, and one or two groups.
    fn account(&mut self) -> Account {
        let mut groups = vec![*self.random.choose(&GROUPS), *self.random.choose(&GROUPS)];
        groups.dedup();
        Account {
            password: self.password(),
            groups: groups.into_iter().map(str::to_owned).collect(),
        }
    }

    fn password(&mut self) -> String {
        self.passwords += 1;
        format!("p{}", self.passwords)
    }
}

fn rule(who: Who, permission: Permission, actions: &[Action], filter: &str) -> AclRule {
    AclRule {
        who,
        permission,
        actions: actions.to_vec(),
        filter: filter.to_owned(),
    }
}
