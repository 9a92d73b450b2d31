//! State that an operator creates: cluster users, ACL rules, an imported session and the queue of
//! a bridge.
//!
//! The fixtures contain what [`create`] writes, so it must not change.

use std::net::SocketAddr;
use std::path::Path;

use codec::{ProtocolVersion, Qos, ReasonCode};
use serde_json::json;
use testkit::{Cluster, ClusterOptions, ConnectOptions, Receiver, oracle, wait_until};

use super::{IN_TIME, fixture};
use crate::access::acl::suback;
use crate::cli::commands::{ask, ask_json};
use crate::harness::access::{Files, connected, refused, transient};
use crate::harness::scene::{options, payloads, publish_all, publisher};

const V5: ProtocolVersion = ProtocolVersion::V5;
/// A cluster user in the group `ops`, with the password.
const OPERATOR: (&str, &str) = ("operator", "o");
/// A cluster user in no group, with the password.
pub(super) const UNPRIVILEGED: (&str, &str) = ("kept", "k");
/// Subject, effect and topic filter of each rule. The result depends on their order.
const RULES: [[&str; 3]; 3] = [
    ["group:ops", "--allow", "secret/#"],
    ["all", "--deny", "secret/#"],
    ["all", "--allow", "#"],
];
/// Messages in the queue of the bridge.
const BRIDGED: u64 = 20;

/// The configuration of the bridge.
pub(super) fn bridge_to(remote: SocketAddr) -> String {
    let topics = r#"["bridged out 2"]"#;
    format!("[[bridge]]\nname = \"uplink\"\nurl = \"mqtt://{remote}\"\ntopics = {topics}\n")
}

/// Starts the broker at the other end of the bridge.
pub(super) async fn remote_broker(name: &'static str) -> Cluster {
    let options = ClusterOptions {
        nodes: 1,
        shards: 1,
        shared: true,
        ..options()
    };
    Cluster::start(name, options).await
}

/// The remote broker with a subscriber to the bridged topic.
pub(super) struct Remote {
    receiver: Receiver,
    broker: Cluster,
}

impl Remote {
    pub(super) async fn start(name: &'static str) -> Self {
        let broker = remote_broker(name).await;
        let connect = ConnectOptions::persistent("remote", V5);
        let filters = [("bridged", Qos::ExactlyOnce)];
        let addresses = broker.mqtt_from(1);
        let receiver = Receiver::start(connect, addresses, &filters, broker.history()).await;
        Self { receiver, broker }
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.broker.mqtt(1)
    }
}

/// Creates the state. Kills the remote broker, so that messages stay in the bridge's queue.
pub(super) async fn create(cluster: &Cluster, remote: &mut Cluster) {
    let admin = cluster.admin(1);
    let import = async |command: [&str; 2], file: &Path| {
        ask(admin, &[command[0], command[1], file.to_str().unwrap()]).await
    };
    let files = Files::new();
    files.passwords(&[OPERATOR, UNPRIVILEGED]);
    import(["users", "import"], &files.path("passwd")).await;
    ask(admin, &["users", "groups", OPERATOR.0, "ops"]).await;
    for [who, effect, filter] in RULES {
        let actions = "publish,subscribe";
        let add = ["rules", "add", "--who", who, effect, actions, filter];
        ask(admin, &add).await;
    }
    import(["import", "sessions"], &fixture("mosquitto.db")).await;

    wait_until("the bridge has subscribed", IN_TIME, async || {
        let matching = ask(admin, &["topics", "match", "bridged"]).await;
        matching.contains("$bridge/uplink/out")
    })
    .await;
    remote.kill(1);
    publish_bridged(cluster, &payloads("b", 0..BRIDGED)).await;
}

async fn publish_bridged(cluster: &Cluster, payloads: &[String]) {
    let mut source = publisher(cluster, 1, "bridged", V5).await;
    publish_all(&mut source, Qos::ExactlyOnce, "bridged", payloads).await;
    source.disconnect().await;
}

/// Verifies that all of the state is present and in effect.
pub(super) async fn verify(cluster: &Cluster, remote: &Remote) {
    verify_users_and_rules(cluster).await;
    verify_imported_session(cluster).await;

    publish_bridged(cluster, &payloads("b", BRIDGED..BRIDGED + 1)).await;
    let receiver = &remote.receiver;
    receiver.wait_for(&format!("b/{BRIDGED}"), IN_TIME).await;
    let received = receiver.sequence("b");
    assert_eq!(oracle::exactly_once(&received, BRIDGED + 1), Ok(()));
}

async fn verify_users_and_rules(cluster: &Cluster) {
    let users = json!([
        { "name": UNPRIVILEGED.0, "groups": [] },
        { "name": OPERATOR.0, "groups": ["ops"] },
    ]);
    for node in cluster.ids() {
        let listed = ask_json(cluster.admin(node), &["users", "list"]).await;
        assert_eq!(listed["users"], users, "node {node}");
        let invalid = transient("invalid", V5, (OPERATOR.0, "invalid"));
        let code = refused(cluster, node, &invalid).await;
        assert_eq!(code, Some(ReasonCode::BadUserNameOrPassword), "node {node}");

        for (user, is_allowed) in [(OPERATOR, true), (UNPRIVILEGED, false)] {
            let mut client = connected(cluster, node, &transient(user.0, V5, user)).await;
            let published = client.publish_qos1(1, "secret/a", "x").await;
            let subscribed = suback(&mut client, "secret/b").await;
            for code in [published, subscribed] {
                let is_denied = code == ReasonCode::NotAuthorized;
                assert_eq!(is_denied, !is_allowed, "{user:?} on node {node}: {code:?}");
            }
            let public = suback(&mut client, "public").await;
            assert_ne!(public, ReasonCode::NotAuthorized, "{user:?} on node {node}");
            client.disconnect().await;
        }
    }
}

/// `mosquitto.db` has the session `persist`, subscribed to `q/#`, with one queued message.
async fn verify_imported_session(cluster: &Cluster) {
    let mut source = publisher(cluster, 1, "source", V5).await;
    source.publish_qos1(1, "q/2", "new").await;
    let options = ConnectOptions::persistent("persist", ProtocolVersion::V311);
    let mut client = connected(cluster, 1, &options).await;
    for expected in [("q/1", "QUEUED"), ("q/2", "new")] {
        let message = client.take_message().await;
        assert_eq!((message.topic.as_str(), message.payload.as_str()), expected);
    }
}
