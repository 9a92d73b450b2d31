//! `holdfast recover` counts the members of the cluster, whatever `cluster.peers` lists.

use testkit::cluster::READY_WITHIN;
use testkit::{Cluster, ClusterOptions, wait_until};

use super::{expect_messages, options, publish, recover, start, subscribe};
use crate::harness::operator::{add, insist, wait_members};

const MESSAGES: (&str, u64) = ("kept", 20);

/// Five members; `cluster.peers` of the first three lists only those.
async fn grown_to_five(name: &'static str) -> Cluster {
    let options = ClusterOptions {
        nodes: 5,
        founders: 3,
        ..options()
    };
    let mut cluster = Cluster::start(name, options).await;
    insist(&cluster, 1, &add(&cluster, &[4, 5])).await;
    start(&mut cluster, &[4, 5]);
    wait_members(&cluster, 1, &[1, 2, 3, 4, 5]).await;
    cluster.wait_ready().await;
    subscribe(&cluster, 1).await;
    cluster
}

#[tokio::test]
async fn recover_refuses_when_unlisted_members_complete_a_majority() {
    let name = "recover_refuses_when_unlisted_members_complete_a_majority";
    let mut cluster = grown_to_five(name).await;
    publish(&cluster, 1, MESSAGES).await;
    for node in [1, 2, 3] {
        cluster.kill(node);
    }
    let refused = recover(&cluster, 1).await;
    assert_ne!(refused.code, 0, "{}", refused.out);
    assert!(refused.error.contains("majority"), "{}", refused.error);
    cluster.restart(1);
    cluster.wait_ready().await;
    expect_messages(&cluster, 5, &[MESSAGES]).await;
}

#[tokio::test]
async fn recover_proceeds_when_the_listed_members_are_no_majority() {
    let name = "recover_proceeds_when_the_listed_members_are_no_majority";
    let mut cluster = grown_to_five(name).await;
    // Node 1 can acknowledge a message before its own write, unless the quorum needs it.
    cluster.kill(4);
    cluster.kill(5);
    publish(&cluster, 1, MESSAGES).await;
    cluster.kill(1);
    cluster.kill(3);
    // For a moment node 2 still believes in its leader.
    wait_until("recover proceeds", READY_WITHIN, async || {
        recover(&cluster, 1).await.code == 0
    })
    .await;
    // Node 2 still runs, but alone it is no majority of the old history.
    cluster.restart(1);
    cluster.wait_node_ready(1).await;
    expect_messages(&cluster, 1, &[MESSAGES]).await;
}
