//! A rolling upgrade under load keeps every message of the shared subscriptions.

use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use serde_json::json;
use testkit::cluster::READY_WITHIN;
use testkit::{
    Cluster, ClusterOptions, ConnectOptions, Receiver, Sender, SenderOptions, wait_until,
};

use super::rolling_upgrade::PREVIOUS;
use crate::cli::commands::{ask, ask_json};
use crate::harness::scene::{options, payloads, publish_all, publisher};
use crate::mqtt::shared::{good_member, member, session};

const V5: ProtocolVersion = ProtocolVersion::V5;
const IN_TIME: Duration = Duration::from_secs(90);
const BACKLOG: u64 = 6_000;

/// Returns the payloads that the members have received, sorted, once there are `count` different ones.
pub(super) async fn received(members: &[Receiver], count: usize) -> Vec<String> {
    let all = || {
        let messages = members.iter().flat_map(|it| it.log().messages);
        let mut all = Vec::from_iter(messages.map(|it| it.payload));
        all.sort();
        all
    };
    wait_until(&format!("{count} have arrived"), IN_TIME, async || {
        let mut all = all();
        all.dedup();
        all.len() >= count
    })
    .await;
    all()
}

/// Queues a backlog for a declared group, and for the offline members of an undeclared one.
async fn create_backlogs(cluster: &Cluster) -> Vec<String> {
    let declare = ["groups", "declare", "$share/group/declared"];
    ask(cluster.admin(1), &declare).await;
    for id in ["gone-1", "gone-2", "gone-3"] {
        let gone = member(cluster, 1, &session(true, id, V5), "offline").await;
        gone.disconnect().await;
    }
    let mut backlog = payloads("n", 0..BACKLOG);
    let mut source = publisher(cluster, 1, "backlog", V5).await;
    for topic in ["declared", "offline"] {
        publish_all(&mut source, Qos::ExactlyOnce, topic, &backlog).await;
    }
    backlog.sort();
    backlog
}

async fn upgrade(name: &'static str, shards: u16) {
    let Some(binary) = PREVIOUS.binary(name) else {
        return;
    };
    let old = ClusterOptions {
        binary,
        shards,
        ..options()
    };
    let mut cluster = Cluster::start(name, old).await;
    let backlog = create_backlogs(&cluster).await;
    let mut busy = Vec::new();
    for (id, nodes) in [("a", [1, 2, 3]), ("b", [2, 3, 1]), ("c", [3, 1, 2])] {
        busy.push(good_member(&cluster, &nodes, session(true, id, V5), "busy").await);
    }
    let sending = SenderOptions {
        connect: ConnectOptions::persistent("source", V5),
        addresses: cluster.mqtt_from(2),
        topic: "busy".to_owned(),
        qos: Qos::ExactlyOnce,
        in_flight_max: 10,
        interval: Duration::from_millis(5),
        count: None,
    };
    let sender = Sender::start(sending, cluster.history()).await;
    let progress = async || {
        let count = sender.log().acknowledged.len() + 50;
        sender.wait_acknowledged(count, IN_TIME).await;
    };
    for id in cluster.ids() {
        progress().await;
        cluster.terminate_and_wait(id).await;
        cluster.use_binary(id, &options().binary);
        cluster.restart_all().await;
    }
    wait_until("every node reports its version", READY_WITHIN, async || {
        ask_json(cluster.admin(1), &["upgrade", "status"]).await["version"]["waits_for"]
            == json!([])
    })
    .await;
    ask(cluster.admin(1), &["upgrade", "finalize"]).await;
    progress().await;
    cluster.kill(1);
    cluster.restart_all().await;
    progress().await;

    let sent = sender.finish().await.begun;
    let mut expected = Vec::from_iter((0..sent).map(|number| format!("source/{number}")));
    expected.sort();
    assert_eq!(received(&busy, expected.len()).await, expected);
    for topic in ["declared", "offline"] {
        let worker = good_member(&cluster, &[2], session(false, topic, V5), topic).await;
        assert_eq!(received(&[worker], backlog.len()).await, backlog, "{topic}");
    }
    ask(cluster.admin(1), &["compare"]).await;
}

#[tokio::test]
#[ignore = "make test-upgrade"]
async fn groups_keep_every_message_through_an_upgrade_with_one_shard() {
    let name = "groups_keep_every_message_through_an_upgrade_with_one_shard";
    upgrade(name, 1).await;
}

#[tokio::test]
#[ignore = "make test-upgrade"]
async fn groups_keep_every_message_through_an_upgrade_with_four_shards() {
    let name = "groups_keep_every_message_through_an_upgrade_with_four_shards";
    upgrade(name, 4).await;
}
