//! Helpers for access control tests: credential files, logins and reloads.

use std::io::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use codec::{Packet, ProtocolVersion, ReasonCode};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::cluster::READY_WITHIN;
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, NodeId, http, wait_until};

use crate::harness::scene::options;

/// Timeout for observing that a connection is closed, on a busy machine.
pub(crate) const CLOSED_WITHIN: Duration = Duration::from_secs(30);

/// Temporary credential files.
pub(crate) struct Files(TempDir);

impl Files {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, content: &str) {
        std::fs::write(self.path(name), content).unwrap();
    }

    /// Writes a password file with these users, using `holdfast hash-password --append`.
    pub(crate) fn passwords(&self, users: &[(&str, &str)]) {
        std::fs::remove_file(self.path("passwd")).ok();
        for (user, password) in users {
            self.add_password(user, password);
        }
    }

    pub(crate) fn add_password(&self, user: &str, password: &str) {
        let path = self.path("passwd");
        let arguments = ["--user", user, "--append", path.to_str().unwrap()];
        assert_eq!(hash_password(&arguments, password), "");
    }

    /// `KEY = "PATH"` for `[auth]`.
    pub(crate) fn key(&self, key: &str, name: &str) -> String {
        format!("{key} = \"{}\"\n", self.path(name).display())
    }
}

/// Runs `holdfast hash-password` and returns its output.
pub(crate) fn hash_password(arguments: &[&str], password: &str) -> String {
    let mut child = Command::new(options().binary)
        .arg("hash-password")
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    writeln!(input, "{password}").unwrap();
    drop(input);
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{arguments:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Starts a cluster with these lines in the `[auth]` section; further sections may follow them.
pub(crate) async fn cluster(name: &'static str, nodes: u16, auth: String) -> Cluster {
    let options = ClusterOptions {
        nodes,
        auth,
        ..options()
    };
    Cluster::start(name, options).await
}

/// Options for a transient session with Clean Start. The user `""` sends no credentials.
pub(crate) fn transient(
    client_id: &str,
    version: ProtocolVersion,
    (user, password): (&str, &str),
) -> ConnectOptions {
    with_user(
        ConnectOptions::transient(client_id, version),
        (user, password),
    )
}

/// Adds credentials to the options, unless the user is `""`.
pub(crate) fn with_user(options: ConnectOptions, (user, password): (&str, &str)) -> ConnectOptions {
    if user.is_empty() {
        return options;
    }
    options.credentials(user, password)
}

/// Connects.
pub(crate) async fn connected(cluster: &Cluster, node: NodeId, options: &ConnectOptions) -> Client {
    Client::connect(cluster.mqtt(node), options, cluster.history())
        .await
        .unwrap_or_else(|error| panic!("{}: {error:?}", options.client_id))
}

/// Returns the reason code that rejects the CONNECT, or `None` if the connection closes without a
/// response.
pub(crate) async fn refused(
    cluster: &Cluster,
    node: NodeId,
    options: &ConnectOptions,
) -> Option<ReasonCode> {
    let refused = Client::connect(cluster.mqtt(node), options, cluster.history()).await;
    refused.expect_err("it is refused").reason_code()
}

/// Expects the connection to close: after a DISCONNECT with this reason in 5.0, and silently in
/// 3.1.1.
pub(crate) async fn expect_ended(
    client: &mut Client,
    version: ProtocolVersion,
    reason_code: ReasonCode,
) {
    let before = client.expect_closed(CLOSED_WITHIN).await;
    match (version, before.as_slice()) {
        (ProtocolVersion::V5, [Packet::Disconnect(disconnect)]) => {
            assert_eq!(disconnect.reason_code, reason_code);
        }
        (ProtocolVersion::V31 | ProtocolVersion::V311, []) => {}
        _ => panic!("{before:?} before the close"),
    }
}

/// Sends SIGHUP and waits until the node logs `line` again.
pub(crate) async fn reload(cluster: &mut Cluster, node: NodeId, line: &str) {
    let count = |cluster: &Cluster| {
        let log = std::fs::read_to_string(cluster.log_file(node)).unwrap();
        log.matches(line).count()
    };
    let before = count(cluster);
    cluster.hang_up(node);
    wait_until(line, READY_WITHIN, async || count(cluster) > before).await;
}

/// The log message of a successful reload.
pub(crate) const RELOADED: &str = "access control reloaded";
/// The log message of a failed reload.
pub(crate) const NOT_RELOADED: &str = "cannot reload the configuration";

/// The sum of a counter over the samples with these labels.
pub(crate) async fn counted(
    cluster: &Cluster,
    node: NodeId,
    name: &str,
    labels: &[(&str, &str)],
) -> f64 {
    let samples = cluster.metrics(node).await;
    let has = |sample: &&http::Sample| {
        sample.name == name
            && labels
                .iter()
                .all(|(label, value)| sample.labels.get(*label).is_some_and(|is| is == value))
    };
    samples.iter().filter(has).map(|sample| sample.value).sum()
}

/// The hash of the password `pencil`, which is cheap to verify.
pub(crate) const PENCIL_HASH: &str = "$6$3N299DruGz1WC+UW$KpAGep2e9vD9Wpzz7xfh6VjuWo8bze62pQu2Gu0j8oNwtZzAwCSAUd+YDXV8GphEzNzR5ND8gSVg/5dpF3qemg==";

/// Sends a request to a route below `/api/v1`, and returns the status and the body.
pub(crate) async fn call(
    admin: SocketAddr,
    (method, route): (&str, &str),
    body: &Value,
) -> (u16, Value) {
    let (path, headers) = (
        format!("/api/v1{route}"),
        [("content-type", "application/json")],
    );
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let response = http::request(admin, (method, &path), &headers, &body).await;
    (
        response.status,
        serde_json::from_str(&response.body).unwrap(),
    )
}

/// Like [`call`], for a request that must succeed.
pub(crate) async fn change(admin: SocketAddr, route: (&str, &str), body: &Value) -> Value {
    let (status, response) = call(admin, route, body).await;
    assert_eq!(status, 200, "{route:?}: {response}");
    response
}

/// Stores users whose password is `pencil`.
pub(crate) async fn add_users(admin: SocketAddr, names: impl IntoIterator<Item = impl AsRef<str>>) {
    let users = names
        .into_iter()
        .map(|name| json!({ "name": name.as_ref(), "hash": PENCIL_HASH }));
    change(
        admin,
        ("POST", "/users"),
        &json!({ "users": users.collect::<Vec<_>>() }),
    )
    .await;
}

/// Replaces the cluster's ACL rules.
pub(crate) async fn store_rules(admin: SocketAddr, rules: &[Value]) {
    change(admin, ("PUT", "/rules"), &json!({ "rules": rules })).await;
}

/// Returns an ACL rule for both actions. `permission` is `allow` or `deny`.
pub(crate) fn rule(who: &str, permission: &str, topic: &str) -> Value {
    json!({ "who": who, permission: ["publish", "subscribe"], "topics": [topic] })
}
