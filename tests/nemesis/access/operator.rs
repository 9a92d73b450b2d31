//! The operator: makes one change at a time through the admin API, and records its outcome.
//!
//! It never abandons a request. A node could otherwise start on it after a later change, which no
//! compare-and-swap would prevent.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use sha2::Sha512;
use testkit::checker::access::{AclRule, Action, Change, Edit, Outcome, Permission, UserEdit, Who};
use testkit::recording::Recording;
use testkit::{Cluster, NodeId, Random, http, let_pass};
use tokio::sync::watch;
use tokio::time::Instant;

use super::edits::{Edits, OBSERVER, USERS};

/// Timeout for a majority to confirm a change, on a busy machine.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(200);
const SALT: &[u8] = b"twelve bytes";

/// The passwords of one user, according to the confirmed changes.
#[derive(Debug, Clone, Default)]
pub(super) struct Passwords {
    /// `None` while the user is removed.
    pub(super) current: Option<String>,
    /// The last revoked password. Repeating only this one keeps the user below the login throttle,
    /// which counts distinct passwords.
    pub(super) revoked: Option<String>,
}

pub(super) struct Operator {
    pub(super) edits: Edits,
    admins: BTreeMap<NodeId, SocketAddr>,
    changes: Vec<Change>,
    passwords: watch::Sender<BTreeMap<String, Passwords>>,
    recording: Recording,
    random: Random,
}

impl Operator {
    /// Creates the ACL rules and all users.
    pub(super) async fn start(cluster: &Cluster, recording: &Recording, seed: u64) -> Self {
        let nodes = cluster.ids();
        let mut random = Random::new(seed);
        let mut operator = Self {
            edits: Edits::new(random.next_u64()),
            admins: nodes.iter().map(|id| (*id, cluster.admin(*id))).collect(),
            changes: Vec::new(),
            passwords: watch::Sender::new(BTreeMap::new()),
            recording: recording.clone(),
            random,
        };
        for edit in [operator.edits.rules(), operator.edits.add(OBSERVER)] {
            operator.change(edit, &nodes).await;
        }
        operator.add_missing_users(&nodes).await;
        operator
    }

    pub(super) fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// The passwords by username.
    pub(super) fn passwords(&self) -> watch::Receiver<BTreeMap<String, Passwords>> {
        self.passwords.subscribe()
    }

    pub(super) async fn add_missing_users(&mut self, healthy: &[NodeId]) {
        for user in USERS {
            if !self.edits.state.users.contains_key(user) {
                let edit = self.edits.add(user);
                self.change(edit, healthy).await;
            }
        }
    }

    /// Makes a change through one of the `healthy` nodes.
    pub(super) async fn change(&mut self, edit: Edit, healthy: &[NodeId]) {
        let node = *self.random.choose(healthy);
        self.change_through(node, edit, healthy).await;
    }

    /// Sends a change to `node`. If it is not confirmed, overwrites the same user or the ACL rules
    /// through the `healthy` nodes, so that the state is known afterward.
    pub(super) async fn change_through(
        &mut self,
        mut node: NodeId,
        mut edit: Edit,
        healthy: &[NodeId],
    ) {
        let deadline = Instant::now() + CONFIRMED_WITHIN;
        while self.request(node, &edit).await != Outcome::Confirmed {
            assert!(Instant::now() < deadline, "no node confirms {edit:?}");
            let_pass(RETRY_DELAY).await;
            edit = self.edits.overwrite(&edit);
            node = *self.random.choose(healthy);
        }
        self.edits.state = self.edits.state.after(&edit);
        if let Edit::User(user, _) = edit {
            let account = self.edits.state.users.get(&user);
            let current = account.map(|account| account.password.clone());
            self.passwords.send_modify(|passwords| {
                let known = passwords.entry(user).or_default();
                if known.current.is_some() && known.current != current {
                    known.revoked = known.current.take();
                }
                known.current = current;
            });
        }
    }

    async fn request(&mut self, node: NodeId, edit: &Edit) -> Outcome {
        let (method, path, body) = to_request(edit);
        let path = format!("/api/v1/{path}");
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let headers = [("Content-Type", "application/json")];
        self.recording.note(format!("node {node}: {edit:?}"));
        let started = self.recording.elapsed();
        let answer = http::try_request(self.admins[&node], (method, &path), &headers, &body).await;
        let ended = self.recording.elapsed();
        let outcome = match answer.as_ref().map(|answer| answer.status) {
            Some(200..=299) => Outcome::Confirmed,
            Some(404 | 409) => Outcome::Rejected,
            Some(500..) | None => Outcome::Unknown,
            Some(_) => panic!("{method} {path} {body}: {answer:?}"),
        };
        let response = answer.map(|answer| answer.body).unwrap_or_default();
        let note = format!("node {node}: {outcome:?} {}", response.trim_end());
        self.recording.note(note);
        self.changes.push(Change {
            edit: edit.clone(),
            started,
            ended,
            outcome,
        });
        outcome
    }
}

/// The method, the path below `/api/v1/` and the body of a change.
fn to_request(edit: &Edit) -> (&'static str, String, Option<Value>) {
    let (user, edit) = match edit {
        Edit::Rules(rules) => {
            let rules: Vec<Value> = rules.iter().map(to_json).collect();
            return ("PUT", "rules".to_owned(), Some(json!({ "rules": rules })));
        }
        Edit::User(user, edit) => (user, edit),
    };
    let path = format!("users/{user}");
    let new = match edit {
        UserEdit::Add(account) | UserEdit::Replace(account) => {
            json!({ "name": user, "hash": hash(&account.password), "groups": account.groups })
        }
        UserEdit::Import(password) => json!({ "name": user, "hash": hash(password) }),
        UserEdit::Password(password) => {
            return ("PUT", path, Some(json!({ "hash": hash(password) })));
        }
        UserEdit::Groups(groups) => return ("PUT", path, Some(json!({ "groups": groups }))),
        UserEdit::Remove => return ("DELETE", path, None),
    };
    let replace = !matches!(edit, UserEdit::Add(_));
    let body = json!({ "users": [new], "replace": replace });
    ("POST", "users".to_owned(), Some(body))
}

fn to_json(rule: &AclRule) -> Value {
    let who = match &rule.who {
        Who::All => "all".to_owned(),
        Who::Anonymous => "anonymous".to_owned(),
        Who::User(user) => format!("user:{user}"),
        Who::Group(group) => format!("group:{group}"),
    };
    let actions = rule.actions.iter().map(|action| match action {
        Action::Publish => "publish",
        Action::Subscribe => "subscribe",
    });
    let actions: Vec<&str> = actions.collect();
    match rule.permission {
        Permission::Allow => json!({ "who": who, "allow": actions, "topics": [rule.filter] }),
        Permission::Deny => json!({ "who": who, "deny": actions, "topics": [rule.filter] }),
    }
}

/// A PBKDF2 hash with one iteration, so that a login costs almost no CPU time.
fn hash(password: &str) -> String {
    let mut hash = [0_u8; 64];
    pbkdf2::pbkdf2_hmac::<Sha512>(password.as_bytes(), SALT, 1, &mut hash);
    format!("$7$1${}${}", STANDARD.encode(SALT), STANDARD.encode(hash))
}
