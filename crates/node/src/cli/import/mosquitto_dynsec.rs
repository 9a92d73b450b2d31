//! Converts the file of Mosquitto's dynamic security plugin to a password file and `[[acl]]` tables.
//!
//! The plugin checks the roles of a client and then those of its groups, each by descending
//! priority, and the first matching entry decides. A client receives a message only if it may both
//! subscribe and receive, which Holdfast expresses as one action.

use std::cmp::Reverse;
use std::fmt::Write as _;

use router::{covers, overlap};
use serde::Deserialize;

use super::mosquitto::table;
use super::mosquitto_acl::{has_placeholder, keys, widened};
use super::mosquitto_lines::Line;
use super::mosquitto_notes::{Note, Warning};
use crate::config::{AclRule, RuleText};

/// The contents of dynamic-security.json.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Security {
    #[serde(rename = "defaultACLAccess")]
    default_access: DefaultAccess,
    clients: Vec<Client>,
    groups: Vec<Group>,
    roles: Vec<Role>,
    anonymous_group: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct DefaultAccess {
    publish_client_send: bool,
    publish_client_receive: bool,
    subscribe: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Client {
    username: String,
    clientid: Option<String>,
    disabled: bool,
    password: Option<String>,
    salt: Option<String>,
    iterations: Option<u32>,
    /// Mosquitto 2.1 writes this instead of the three fields above.
    encoded_password: Option<String>,
    roles: Vec<Reference>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Group {
    groupname: String,
    roles: Vec<Reference>,
    clients: Vec<Reference>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Role {
    rolename: String,
    acls: Vec<Entry>,
}

/// A role of a client or group, or a member of a group.
#[derive(Debug, Deserialize)]
struct Reference {
    #[serde(rename = "rolename", alias = "username")]
    name: String,
    priority: Option<i64>,
}

#[derive(Debug, Deserialize)]
struct Entry {
    acltype: Kind,
    topic: String,
    #[serde(default)]
    priority: i64,
    #[serde(default)]
    allow: bool,
}

/// The kinds of entries. Within a role, a literal subscription is checked before the patterns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Kind {
    PublishClientSend,
    PublishClientReceive,
    SubscribeLiteral,
    SubscribePattern,
    /// Unsubscribing is always allowed in Holdfast.
    #[serde(other)]
    Other,
}

/// A topic filter, and whether it is allowed. The first match in a list decides.
type Decision = (String, bool);

/// The password file and the ACL rules.
#[derive(Debug, Default)]
pub(super) struct Users {
    pub(super) passwords: String,
    pub(super) rules: String,
}

impl Security {
    /// Converts the file that `line` names.
    pub(super) fn convert(&self, line: &Line, notes: &mut Vec<Note>) -> Users {
        let mut note = |text: String, warning: Warning| {
            notes.push(Note {
                text,
                ..line.note(warning)
            });
        };
        note(line.option().0.to_owned(), Warning::DynamicSecurity);
        let mut users = Users::default();
        let mut groups = self.groups.iter();
        let anonymous = groups.find(|it| Some(&it.groupname) == self.anonymous_group.as_ref());
        let roles = anonymous.map(|group| self.roles_of(&group.roles));
        self.write_rules("anonymous", &roles.unwrap_or_default(), &mut users.rules);
        for client in &self.clients {
            match client.hash() {
                Ok(hash) => {
                    writeln!(users.passwords, "{}:{hash}", client.username).ok();
                    let who = format!("user:{}", client.username);
                    self.write_rules(&who, &self.all_roles_of(client), &mut users.rules);
                }
                Err(warning) => note(format!("client {:?}", client.username), warning),
            }
        }
        for role in &self.roles {
            for entry in &role.acls {
                let text = format!("role {:?}, topic {:?}", role.rolename, entry.topic);
                let is_subscription =
                    [Kind::SubscribeLiteral, Kind::SubscribePattern].contains(&entry.acltype);
                let is_tied = |other: &Entry| {
                    (other.acltype, other.priority, other.allow)
                        == (entry.acltype, entry.priority, true)
                        && overlap(&other.topic, &entry.topic)
                };
                if !entry.allow && role.acls.iter().any(is_tied) {
                    note(text.clone(), Warning::DynamicPriority);
                }
                if has_placeholder(&entry.topic) {
                    note(text, Warning::AclLiteralPlaceholder);
                } else if is_subscription
                    && (!entry.allow || entry.acltype == Kind::SubscribeLiteral)
                {
                    note(text, Warning::DynamicSubscription);
                }
            }
        }
        users
    }

    fn roles_of(&self, references: &[Reference]) -> Vec<&Role> {
        let mut references: Vec<&Reference> = references.iter().collect();
        references.sort_by_key(|it| (Reverse(it.priority.unwrap_or(-1)), &it.name));
        let find = |it: &Reference| self.roles.iter().find(|role| role.rolename == it.name);
        references.into_iter().filter_map(find).collect()
    }

    fn all_roles_of(&self, client: &Client) -> Vec<&Role> {
        let memberships = self.groups.iter().filter_map(|group| {
            let member = group.clients.iter().find(|it| it.name == client.username)?;
            Some((Reverse(member.priority.unwrap_or(-1)), group))
        });
        let mut memberships: Vec<_> = memberships.collect();
        memberships.sort_by_key(|(priority, group)| (*priority, &group.groupname));
        let mut roles = self.roles_of(&client.roles);
        roles.extend(
            memberships
                .iter()
                .flat_map(|(_, group)| self.roles_of(&group.roles)),
        );
        roles
    }

    fn write_rules(&self, who: &str, roles: &[&Role], toml: &mut String) {
        let default = &self.default_access;
        let send = decisions(
            roles,
            &[Kind::PublishClientSend],
            default.publish_client_send,
        );
        let receive = decisions(
            roles,
            &[Kind::PublishClientReceive],
            default.publish_client_receive,
        );
        let subscribe = decisions(
            roles,
            &[Kind::SubscribeLiteral, Kind::SubscribePattern],
            default.subscribe,
        );
        // The first pair that matches a topic consists of the first match of each list.
        let pairs = subscribe.iter().flat_map(|(filter, may_subscribe)| {
            receive.iter().filter_map(move |(other, may_receive)| {
                Some((intersection(filter, other)?, *may_subscribe && *may_receive))
            })
        });
        for (action, decisions) in [("publish", send), ("subscribe", pairs.collect())] {
            for run in reachable(decisions).chunk_by(|one, other| one.1 == other.1) {
                let mut rule = RuleText {
                    who: who.to_owned(),
                    topics: run.iter().map(|(filter, _)| filter.clone()).collect(),
                    ..RuleText::default()
                };
                let is_allowed = run.iter().all(|(_, is_allowed)| *is_allowed);
                let actions = if is_allowed {
                    &mut rule.allow
                } else {
                    &mut rule.deny
                };
                actions.push(action.to_owned());
                table(toml, "[[acl]]", &keys(&rule));
            }
        }
    }
}

impl Client {
    /// Returns the hash for the password file.
    fn hash(&self) -> Result<String, Warning> {
        let is_special = |letter: char| letter.is_whitespace() || "*:#".contains(letter);
        if self.username.is_empty() || self.username.contains(is_special) {
            return Err(Warning::DynamicUsername);
        }
        if self.clientid.as_ref().is_some_and(|id| !id.is_empty()) {
            return Err(Warning::DynamicClientId);
        }
        let hash = match (&self.password, &self.salt, self.iterations) {
            (Some(hash), Some(salt), Some(rounds)) => Some(format!("$7${rounds}${salt}${hash}")),
            _ => self.encoded_password.clone(),
        };
        hash.filter(|_| !self.disabled)
            .ok_or(Warning::DynamicDisabled)
    }
}

/// Returns the entries of these kinds in the order in which they are checked, and then the default.
fn decisions(roles: &[&Role], kinds: &[Kind], is_default_allowed: bool) -> Vec<Decision> {
    let mut decisions = Vec::new();
    for role in roles {
        let mut entries: Vec<&Entry> = role
            .acls
            .iter()
            .filter(|it| kinds.contains(&it.acltype))
            .collect();
        entries.sort_by_key(|entry| (entry.acltype, Reverse(entry.priority), entry.allow));
        let entries = entries
            .into_iter()
            .filter(|it| !it.allow || !has_placeholder(&it.topic));
        decisions.extend(entries.filter_map(|entry| Some((filter(entry)?, entry.allow))));
    }
    if is_default_allowed {
        decisions.extend(["#", "$SYS/#"].map(|filter| (filter.to_owned(), true)));
    }
    decisions
}

/// Returns the filter that an ACL rule needs for an entry. ACL rules apply to the filter within a
/// shared subscription, so only a denial of one is kept.
fn filter(entry: &Entry) -> Option<String> {
    let shared = entry
        .topic
        .strip_prefix("$share/")
        .and_then(|rest| rest.split_once('/'));
    let filter = widened(
        shared
            .filter(|_| !entry.allow)
            .map_or(&entry.topic, |(_, filter)| filter),
    );
    let rule = RuleText {
        who: "all".to_owned(),
        deny: vec!["publish".to_owned()],
        topics: vec![filter.clone()],
        ..RuleText::default()
    };
    AclRule::parse(&rule).is_ok().then_some(filter)
}

/// Removes the decisions that an earlier one covers, and the denials that nothing follows.
fn reachable(decisions: Vec<Decision>) -> Vec<Decision> {
    let mut kept: Vec<Decision> = Vec::new();
    for decision in decisions {
        if !kept.iter().any(|(earlier, _)| covers(earlier, &decision.0)) {
            kept.push(decision);
        }
    }
    while kept.pop_if(|(_, is_allowed)| !*is_allowed).is_some() {}
    kept
}

/// Returns the filter for the topics that match both filters.
fn intersection(one: &str, other: &str) -> Option<String> {
    if !overlap(one, other) {
        return None;
    }
    let (mut one, mut other) = (one.split('/'), other.split('/'));
    let mut levels = Vec::new();
    loop {
        match (one.next(), other.next()) {
            (Some("#"), level) => break levels.extend(level.into_iter().chain(other)),
            (level, Some("#")) => break levels.extend(level.into_iter().chain(one)),
            (Some("+"), Some(level)) | (Some(level), Some(_)) => levels.push(level),
            (None, _) | (_, None) => break,
        }
    }
    Some(levels.join("/"))
}
