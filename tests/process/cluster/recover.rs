//! Recovery after the permanent loss of a majority of the nodes.

use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use testkit::{Client, Cluster, ConnectOptions, NodeId, Receiver, oracle, wait_until};

use crate::cli::commands::{ask, run};
use crate::harness::scene::{client_ids, payloads, publish_all, publisher, sharded};

const IN_TIME: Duration = Duration::from_secs(60);
const MESSAGES: u64 = 100;

/// Publishers of every shard, so that the shards have outboxes to each other.
async fn publish(cluster: &Cluster, node: NodeId, from: u64) {
    for (version, shard, id) in client_ids("source", cluster.shards()) {
        let topic = format!("kept/{version:?}-{shard}");
        let mut source = publisher(cluster, node, &id, version).await;
        let more = payloads(&topic, from..from + MESSAGES);
        publish_all(&mut source, Qos::ExactlyOnce, &topic, &more).await;
        source.disconnect().await;
    }
}

/// Each message of each publisher once.
async fn expect_all(cluster: &Cluster, receiver: &Receiver, messages: u64) {
    for (version, shard, _) in client_ids("source", cluster.shards()) {
        let topic = format!("kept/{version:?}-{shard}");
        let last = format!("{topic}/{}", messages - 1);
        receiver.wait_for(&last, IN_TIME).await;
        let seen = receiver.sequence(&topic);
        assert_eq!(oracle::exactly_once(&seen, messages), Ok(()), "{topic}");
    }
}

#[tokio::test]
async fn one_node_goes_on_alone_and_the_others_join_it_again() {
    let name = "one_node_goes_on_alone_and_the_others_join_it_again";
    let mut cluster = Cluster::start(name, sharded()).await;
    let sleeper = ConnectOptions::persistent("sleeper", ProtocolVersion::V5);
    let mut client = Client::connect_any(&[cluster.mqtt(1)], &sleeper, cluster.history()).await;
    client.subscribe("kept/#", Qos::ExactlyOnce).await;
    client.disconnect().await;
    publish(&cluster, 2, 0).await;
    let file = cluster.configuration(1);
    let file = file.to_str().unwrap();
    let recover = [
        "recover",
        "--config",
        file,
        "--keep",
        "1",
        "--force-new-cluster",
    ];

    cluster.kill(1);
    let refused = run(&recover).await;
    assert!(
        refused.error.contains("form a majority of the 3 members"),
        "{}",
        refused.error
    );
    cluster.restart(1);
    cluster.wait_ready().await;
    cluster.kill_all();
    cluster.empty_disk(3);
    let asked = run(&recover[..5]).await;
    assert!(
        asked.error.contains("add --force-new-cluster"),
        "{}",
        asked.error
    );
    let recovered = run(&recover).await;
    assert_eq!(recovered.code, 0, "{}", recovered.error);
    assert!(
        recovered.out.contains("is now a single-node cluster"),
        "{}",
        recovered.out
    );

    cluster.restart(1);
    cluster.wait_node_ready(1).await;
    publish(&cluster, 1, MESSAGES).await;
    cluster.restart(2);
    wait_until("the old directory stays out", IN_TIME, async || {
        let ready = cluster.get(2, "/readyz?verbose").await;
        ready.is_some_and(|(_, text)| text.contains("a different history"))
    })
    .await;
    cluster.terminate_and_wait(2).await;
    cluster.empty_disk(2);
    ask(
        cluster.admin(1),
        &["members", "add", &cluster.peer(2), &cluster.peer(3)],
    )
    .await;
    cluster.restart(2);
    cluster.restart(3);
    cluster.wait_ready().await;
    publish(&cluster, 3, 2 * MESSAGES).await;
    wait_until("all are members", IN_TIME, async || {
        let members = crate::cluster::membership::members(&cluster, 2).await;
        members.iter().all(|(_, standing)| standing == "member")
    })
    .await;
    cluster.kill(1);
    let receiver = Receiver::start(sleeper, vec![cluster.mqtt(3)], &[], cluster.history()).await;
    expect_all(&cluster, &receiver, 3 * MESSAGES).await;
}
