//! A node that is presumed dead and replaced, and then resumes.

use codec::{ProtocolVersion, Qos};
use testkit::client::{PATIENCE, is_acknowledgement};
use testkit::{Client, ClusterOptions, ConnectOptions, NodeId, Outgoing};

use super::{expect_recovery, expect_steady, options, start};
use crate::harness::operator::{add, insist, wait_idle, wait_members};
use crate::harness::scene::publisher;

async fn wake_a_duplicate(name: &'static str, options: ClusterOptions, node: NodeId) {
    let keeps_its_name = options.named;
    let (mut cluster, monitor) = start(name, options).await;
    let others = cluster.others(node);
    let mut stranded = publisher(&cluster, node, "stranded", ProtocolVersion::V5).await;
    cluster.suspend(node).await;
    let mut duplicate = cluster.replace_suspended(node);
    monitor.follow(&cluster);
    if !keeps_its_name {
        insist(&cluster, others[0], &add(&cluster, &[node])).await;
    }
    cluster.restart(node);
    monitor.wait_acknowledged(&[1, 2, 3]).await;
    wait_members(&cluster, others[0], &[1, 2, 3]).await;

    let message = Outgoing {
        id: 1,
        dup: false,
        qos: Qos::AtLeastOnce,
        topic: "probe",
        payload: "stranded",
    };
    stranded.publish(&message).await;
    let since = monitor.now();
    cluster.wake_duplicate(&mut duplicate);
    expect_steady(&monitor, since, &[1, 2, 3]).await;
    wait_idle(duplicate.admin(), "the node was resynchronized").await;
    let received = stranded.expect_closed(PATIENCE).await;
    assert!(!received.iter().any(is_acknowledgement), "{received:?}");
    let options = ConnectOptions::transient("late", ProtocolVersion::V5);
    let late = Client::connect(duplicate.mqtt(), &options, cluster.history()).await;
    assert!(late.is_err(), "the replaced process accepts clients");
    expect_recovery(&cluster, monitor, &[1, 2, 3]).await;
}

/// A pod that was deleted by force while its host was unreachable.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_replaced_node_that_wakes_up_leaves_its_replacement_alone() {
    let name = "a_replaced_node_that_wakes_up_leaves_its_replacement_alone";
    let named = ClusterOptions {
        named: true,
        ..options()
    };
    wake_a_duplicate(name, named, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_that_was_replaced_at_another_address_wakes_up_and_stays_out() {
    let name = "a_leader_that_was_replaced_at_another_address_wakes_up_and_stays_out";
    wake_a_duplicate(name, options(), 1).await;
}
