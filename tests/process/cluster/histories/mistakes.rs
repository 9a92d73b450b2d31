//! Plausible mistakes of an operator, step by step.

use std::time::Duration;

use serde_json::Value;
use testkit::cluster::Disk;
use testkit::monitor::{Event, FAILOVER, Monitor};
use testkit::{Cluster, let_pass};

use super::{
    Batch, back_up, expect_conflict_reported, expect_messages, expect_one_history,
    expect_preserved, expect_united, fingerprint, make_standalone, options, publish, recover,
    restore, start, subscribe, wait_ready, wait_started, watch,
};
use crate::harness::operator::{add, insist, overview, wait_idle, wait_members};

const REAL: Batch = ("real", 300);
/// How long a rolling restart waits for a node that does not become ready.
const ROLLOUT_STEP: Duration = Duration::from_secs(3);

/// After a power cut no volume is mounted, so the nodes bootstrap an empty cluster. Returns the
/// volumes, and the id of the real cluster.
async fn boot_without_volumes(cluster: &mut Cluster) -> ([Disk; 3], Value) {
    subscribe(cluster, 1).await;
    publish(cluster, 1, REAL).await;
    let id = overview(cluster, 1).await["cluster_id"].take();
    cluster.kill_all();
    let volumes = [1, 2, 3].map(|node| cluster.unmount(node));
    cluster.restart_all().await;
    subscribe(cluster, 1).await;
    (volumes, id)
}

#[tokio::test]
async fn volumes_that_are_mounted_in_a_rolling_restart_keep_their_messages() {
    let name = "volumes_that_are_mounted_in_a_rolling_restart_keep_their_messages";
    let mut cluster = Cluster::start(name, options()).await;
    let (volumes, id) = boot_without_volumes(&mut cluster).await;
    let accidental_id = overview(&cluster, 1).await["cluster_id"].take();
    // Restarts raise the terms of the accidental history above those of the real one.
    for _ in 0..2 {
        cluster.kill_all();
        cluster.restart_all().await;
    }
    for (node, volume) in (1..).zip(volumes) {
        cluster.terminate_and_wait(node).await;
        cluster.mount(node, volume);
        cluster.restart(node);
        let_pass(ROLLOUT_STEP).await;
    }
    expect_united(&mut cluster).await;
    expect_messages(&cluster, 1, &[REAL]).await;
    assert!(id.is_string() && id != accidental_id, "{id} twice");
    assert_eq!(overview(&cluster, 1).await["cluster_id"], id);
}

#[tokio::test]
async fn the_history_with_the_majority_of_the_mounted_volumes_serves() {
    let name = "the_history_with_the_majority_of_the_mounted_volumes_serves";
    let mut cluster = Cluster::start(name, options()).await;
    let ([_, second, third], _) = boot_without_volumes(&mut cluster).await;
    let accidental = ("accidental", 5);
    publish(&cluster, 1, accidental).await;
    for (node, volume, serving) in [(3, third, [1, 2]), (2, second, [2, 3])] {
        cluster.terminate_and_wait(node).await;
        cluster.mount(node, volume);
        let monitor = watch(&cluster, &Vec::from_iter(node..=3));
        cluster.restart(node);
        expect_one_history(&cluster, &monitor, &serving).await;
    }
    expect_messages(&cluster, 2, &[REAL]).await;
    expect_preserved(&mut cluster, 1, &[accidental]).await;
}

#[tokio::test]
async fn a_backup_that_is_restored_beside_a_running_majority_stays_out() {
    let name = "a_backup_that_is_restored_beside_a_running_majority_stays_out";
    let mut cluster = Cluster::start(name, options()).await;
    let (saved, later) = (("saved", 50), ("later", 51));
    subscribe(&cluster, 1).await;
    publish(&cluster, 1, saved).await;
    let backup = back_up(&cluster, 1).await;
    publish(&cluster, 1, later).await;
    let monitor = Monitor::start(&cluster, "probe").await;
    cluster.terminate_and_wait(1).await;
    restore(&cluster, &backup).await;
    let before = fingerprint(&cluster, 1).await;

    let since = monitor.now();
    monitor.record(1, Event::History(1));
    cluster.restart(1);
    expect_one_history(&cluster, &monitor, &[2, 3]).await;
    assert_eq!(monitor.judge_steady(since, &[2, 3]).await, Ok(()));
    assert!(!monitor.acknowledging_since(since).contains(&1));
    monitor.finish(&cluster, 2).await;
    expect_messages(&cluster, 2, &[saved, later]).await;
    cluster.terminate_and_wait(1).await;
    assert_eq!(fingerprint(&cluster, 1).await, before);
    expect_preserved(&mut cluster, 1, &[saved]).await;
}

/// Node 1 gets a new history; the old nodes 2 and 3 are started by mistake, a second before it.
async fn old_nodes_boot_first(name: &'static str, is_restored: bool) {
    let mut cluster = Cluster::start(name, options()).await;
    let saved = ("saved", 50);
    subscribe(&cluster, 1).await;
    publish(&cluster, 1, saved).await;
    let backup = back_up(&cluster, 1).await;
    cluster.kill_all();
    if is_restored {
        restore(&cluster, &backup).await;
    } else {
        assert_eq!(recover(&cluster, 1).await.code, 0);
    }
    let monitor = watch(&cluster, &[1]);
    start(&mut cluster, &[2, 3]);
    wait_started(&cluster, 2).await;
    wait_started(&cluster, 3).await;
    let_pass(Duration::from_secs(1)).await;
    cluster.restart(1);
    expect_one_history(&cluster, &monitor, &[2, 3]).await;
    assert!(!monitor.acknowledging_since(Duration::ZERO).contains(&1));

    // The operator completes the procedure, and node 1 continues without a restart.
    for node in [2, 3] {
        cluster.kill(node);
        cluster.empty_disk(node);
    }
    start(&mut cluster, &[2, 3]);
    wait_ready(&mut cluster, &[1]).await;
    if !is_restored {
        insist(&cluster, 1, &add(&cluster, &[2, 3])).await;
    }
    expect_united(&mut cluster).await;
    expect_messages(&cluster, 3, &[saved]).await;
}

#[tokio::test]
async fn only_one_history_serves_when_old_nodes_boot_before_a_restored_one() {
    let name = "only_one_history_serves_when_old_nodes_boot_before_a_restored_one";
    old_nodes_boot_first(name, true).await;
}

#[tokio::test]
async fn only_one_history_serves_when_old_nodes_boot_before_a_recovered_one() {
    let name = "only_one_history_serves_when_old_nodes_boot_before_a_recovered_one";
    old_nodes_boot_first(name, false).await;
}

#[tokio::test]
async fn three_standalone_nodes_that_list_each_other_are_not_three_clusters() {
    let name = "three_standalone_nodes_that_list_each_other_are_not_three_clusters";
    let mut cluster = Cluster::start(name, options()).await;
    let batches = [(1, ("one", 10)), (2, ("two", 20)), (3, ("three", 30))];
    cluster.kill_all();
    for (node, batch) in batches {
        cluster.empty_disk(node);
        let clustered = make_standalone(&cluster, node);
        cluster.restart(node);
        subscribe(&cluster, node).await;
        publish(&cluster, node, batch).await;
        cluster.terminate_and_wait(node).await;
        cluster.configure(node, |_| clustered);
    }
    let monitor = watch(&cluster, &[2]);
    monitor.record(3, Event::History(2));
    start(&mut cluster, &[1, 2, 3]);
    for node in [1, 2, 3] {
        wait_started(&cluster, node).await;
    }
    // A node that starts first cannot know of the others yet.
    let_pass(FAILOVER / 2).await;
    let since = monitor.now();
    let_pass(FAILOVER / 2).await;
    let acknowledging = monitor.acknowledging_since(since);
    assert!(acknowledging.len() <= 1, "{acknowledging:?} acknowledge");
    expect_conflict_reported(&cluster).await;
    for (node, batch) in batches {
        expect_preserved(&mut cluster, node, &[batch]).await;
    }
}

/// The old nodes belong to the first restore, which is not the parent of the second.
#[tokio::test]
async fn old_nodes_stay_out_when_the_same_backup_is_restored_again() {
    let name = "old_nodes_stay_out_when_the_same_backup_is_restored_again";
    let mut cluster = Cluster::start(name, options()).await;
    let (saved, later) = (("saved", 10), ("later", 10));
    subscribe(&cluster, 1).await;
    publish(&cluster, 1, saved).await;
    let backup = back_up(&cluster, 1).await;
    cluster.kill_all();
    restore(&cluster, &backup).await;
    cluster.empty_disk(2);
    cluster.empty_disk(3);
    cluster.restart_all().await;
    wait_members(&cluster, 1, &[1, 2, 3]).await;
    cluster.kill_all();

    restore(&cluster, &backup).await;
    cluster.restart(1);
    wait_ready(&mut cluster, &[1]).await;
    publish(&cluster, 1, later).await;
    let monitor = watch(&cluster, &[2, 3]);
    start(&mut cluster, &[2, 3]);
    expect_one_history(&cluster, &monitor, &[1]).await;
    expect_messages(&cluster, 1, &[saved, later]).await;
}

#[tokio::test]
async fn a_single_node_keeps_serving_when_added_nodes_have_leftover_directories() {
    let name = "a_single_node_keeps_serving_when_added_nodes_have_leftover_directories";
    let mut cluster = Cluster::start(name, options()).await;
    cluster.kill_all();
    cluster.empty_disk(1);
    let clustered = make_standalone(&cluster, 1);
    cluster.restart(1);
    subscribe(&cluster, 1).await;
    let real = ("real", 10);
    publish(&cluster, 1, real).await;
    cluster.terminate_and_wait(1).await;
    cluster.configure(1, |_| clustered);
    cluster.restart(1);
    insist(&cluster, 1, &add(&cluster, &[2, 3])).await;

    let monitor = watch(&cluster, &[2, 3]);
    start(&mut cluster, &[2, 3]);
    expect_one_history(&cluster, &monitor, &[1]).await;
    drop(monitor);

    cluster.terminate_and_wait(1).await;
    cluster.restart(1);
    wait_ready(&mut cluster, &[1]).await;
    expect_messages(&cluster, 1, &[real]).await;
    for node in [2, 3] {
        wait_idle(cluster.admin(node), "a different history").await;
    }
}
