//! Slow or stalled disks: a failed leader is replaced, no acknowledged message is lost, and
//! memory usage stays bounded (G1, G9).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use codec::{Packet, ProtocolVersion, Publish, Qos};
use testkit::cluster::READY_WITHIN;
use testkit::monitor::{Monitor, Nodes};
use testkit::{
    Cluster, ClusterOptions, ConnectOptions, NodeId, let_pass, report, scale, timing, wait_until,
};
use tokio::task::JoinSet;

use crate::harness::bulk::{Bulk, message};
use crate::harness::load::Load;
use crate::harness::operator::{balance_leaders, command};
use crate::harness::scene::{leader_of_some, publisher, sharded, spread_leaders};

/// How long each fsync takes, and the upper `election_timeout` that operators are told to set for
/// it: twenty times as much, at least the default.
const DISKS: [(Duration, Duration); 3] = [
    (Duration::from_millis(20), Duration::from_secs(1)),
    (Duration::from_millis(100), Duration::from_secs(2)),
    (Duration::from_millis(500), Duration::from_secs(10)),
];
const IN_TIME: Duration = Duration::from_secs(30);
/// Messages that every publisher has acknowledged before a leader dies, and after.
const PROGRESS: usize = 5;
/// What a node may need more than before, in bytes: its own bounds, and what the allocator keeps.
const GROWTH_MAX: u64 = 300 << 20;

/// A cluster of three for disks of this kind.
async fn start(name: &'static str, upper: Duration) -> Cluster {
    let (lower, upper) = (upper.as_millis() / 2, upper.as_millis());
    let options = ClusterOptions {
        shim: true,
        cluster: format!("election_timeout = [\"{lower}ms\", \"{upper}ms\"]"),
        ..sharded()
    };
    Cluster::start(name, options).await
}

/// Kills a leader while `slow` nodes have slow disks, those that have to elect the next one first.
async fn lose_a_leader(
    cluster: &mut Cluster,
    load: &Load,
    slow: usize,
    disk: (Duration, Duration),
) {
    let (fsync, upper) = disk;
    let victim = leader_of_some(&spread_leaders(cluster).await);
    let survivors = cluster.others(victim);
    let order: Vec<NodeId> = survivors.iter().copied().chain([victim]).collect();
    for id in &order[..slow] {
        cluster.shim(*id).delay(fsync);
    }
    load.progress(PROGRESS).await;
    let before = survivors.iter().map(|id| cluster.resident_bytes(*id));
    let before: Vec<u64> = before.collect();

    let killed = cluster.kill(victim);
    cluster.leaders().await;
    let figure = format!("election with fsyncs of {fsync:?} on {slow} of 3 nodes");
    timing::record(&figure, killed.elapsed(), 2 * upper);

    load.progress(PROGRESS).await;
    for (id, before) in survivors.iter().zip(before) {
        let grown = cluster.resident_bytes(*id).saturating_sub(before);
        assert!(grown < GROWTH_MAX, "node {id} needs {grown} bytes more");
    }
    for id in order {
        cluster.shim(id).delay(Duration::ZERO);
    }
    cluster.restart_all().await;
}

#[tokio::test]
async fn on_slow_disks_a_dead_leader_is_followed_by_another() {
    let name = "on_slow_disks_a_dead_leader_is_followed_by_another";
    // All combinations take minutes.
    let (disks, slow): (&[_], _) = match scale() {
        1 => (&DISKS[1..2], 3..=3),
        _ => (&DISKS[..], 1..=3),
    };
    for disk in disks {
        let mut cluster = start(name, disk.1).await;
        let load = Load::start(&cluster, "slow").await;
        for slow in slow.clone() {
            lose_a_leader(&mut cluster, &load, slow, *disk).await;
        }
        load.finish(&cluster).await;
    }
}

#[tokio::test]
async fn a_node_with_a_slow_disk_stops_leading_and_no_majority_counts_on_it() {
    let name = "a_node_with_a_slow_disk_stops_leading_and_no_majority_counts_on_it";
    let cluster = start(name, Duration::from_secs(1)).await;
    let shows = async |line: &str, text: &str| {
        wait_until(
            &format!("{line} shows {text:?}"),
            READY_WITHIN,
            async || command(&cluster, 2, line).await.out.contains(text),
        )
        .await;
    };
    balance_leaders(&cluster).await;
    cluster.shim(1).delay(Duration::from_millis(160));
    // The only write that a client causes.
    let _client = publisher(&cluster, 2, "client", ProtocolVersion::V5).await;
    shows("alerts", "A typical fsync on node 1").await;
    wait_until("node 1 leads no shard", READY_WITHIN, async || {
        cluster.leaders().await.values().all(|leader| *leader != 1)
    })
    .await;
    shows("status", "fsyncs take too long").await;
    shows("status", "no node can fail; do not stop node 2 or 3").await;
    assert_ne!(command(&cluster, 2, "drain --check").await.code, 0);

    cluster.shim(1).delay(Duration::ZERO);
    shows("status", ": healthy").await;
    wait_until("node 1 leads again", READY_WITHIN, async || {
        cluster.leaders().await[&0] == 1
    })
    .await;
}

#[tokio::test]
async fn a_few_fast_writes_do_not_make_a_slow_disk_healthy() {
    let name = "a_few_fast_writes_do_not_make_a_slow_disk_healthy";
    let cluster = start(name, Duration::from_secs(1)).await;
    let monitor = Monitor::start(&cluster, "probe").await;
    let vary_for_nine_seconds = async || {
        for _ in 0..3 {
            cluster.shim(3).delay(Duration::from_millis(300));
            let_pass(Duration::from_millis(2_400)).await;
            cluster.shim(3).delay(Duration::ZERO);
            let_pass(Duration::from_millis(600)).await;
        }
    };
    vary_for_nine_seconds().await;
    let since = monitor.now();
    vary_for_nine_seconds().await;
    assert_eq!(monitor.healthy_since(since), Nodes::new());
    monitor.wait_healthy(3).await;
    monitor.finish(&cluster, 3).await;
}

/// Bytes of one message, and how many clients send one after the other.
const LARGE: usize = 512 << 10;
const PUBLISHERS: u16 = 8;
/// For so long: longer than an append may stay unanswered.
const HUNG: Duration = Duration::from_secs(8);

/// Publishes retained messages, each as soon as the one before is acknowledged. Returns how many.
async fn flood(cluster: &Cluster, node: NodeId, number: u16, until: Instant) -> JoinSet<u64> {
    let options = ConnectOptions::transient(format!("hung-{number}"), ProtocolVersion::V5);
    let mut client = Bulk::connect(cluster.mqtt(node), &options).await;
    let topic = format!("hung/{number}");
    let mut task = JoinSet::new();
    task.spawn(async move {
        let payload = Bytes::from(vec![b'x'; LARGE]);
        // The long variant writes more than the node may keep, however slow the machine is.
        let bytes_min = if scale() >= 10 { GROWTH_MAX } else { 0 };
        let share = bytes_min / u64::from(PUBLISHERS) / u64::try_from(LARGE).expect("it fits");
        let mut sent = 0;
        while Instant::now() < until || sent <= share {
            let publish = Publish {
                retain: true,
                ..message(&topic, Qos::AtLeastOnce, 1, payload.clone())
            };
            client.send(&Packet::Publish(publish)).await;
            match client.recv().await {
                Some(Packet::Puback(_)) => sent += 1,
                other => panic!("{other:?} instead of PUBACK"),
            }
        }
        sent
    });
    task
}

#[tokio::test]
async fn a_follower_whose_disk_hangs_takes_in_no_more_than_its_memory_holds() {
    let name = "a_follower_whose_disk_hangs_takes_in_no_more_than_its_memory_holds";
    let mut cluster = start(name, Duration::from_secs(2)).await;
    let hung = 3;
    let others = cluster.others(hung);
    let before = cluster.resident_bytes(hung);

    cluster.shim(hung).hold();
    let until = Instant::now() + HUNG * scale();
    let mut publishers = Vec::new();
    for number in 0..PUBLISHERS {
        let node = others[usize::from(number) % others.len()];
        publishers.push(flood(&cluster, node, number, until).await);
    }
    let mut sent = 0;
    for task in publishers {
        sent += task.join_all().await.iter().sum::<u64>();
    }
    let grown = cluster.peak_resident_bytes(hung).saturating_sub(before);
    let sent_bytes = sent * u64::try_from(LARGE).expect("it fits");
    report(&format!(
        "{} MiB written while a disk hung, its node grew by {} MiB",
        sent_bytes >> 20,
        grown >> 20
    ));
    if scale() >= 10 {
        assert!(sent_bytes > GROWTH_MAX, "too little to show anything");
    }
    assert!(grown < GROWTH_MAX, "node {hung} needs {grown} bytes more");

    // Its disk goes on, and so does the node.
    cluster.shim(hung).release();
    let_pass(Duration::from_millis(100)).await;
    cluster.wait_ready().await;
}

#[tokio::test]
async fn a_stalled_leader_stays_while_the_other_disks_are_too_slow_for_an_election() {
    let name = "a_stalled_leader_stays_while_the_other_disks_are_too_slow_for_an_election";
    let cluster = start(name, Duration::from_secs(1)).await;
    let load = Load::start(&cluster, "stall").await;
    // Any other distribution would be rebalanced during the test.
    let preferred = (0..cluster.shards()).zip(cluster.ids().into_iter().cycle());
    let before: BTreeMap<u16, NodeId> = preferred.collect();
    wait_until("the preferred nodes lead", READY_WITHIN, async || {
        cluster.leaders().await == before
    })
    .await;
    let stalled = leader_of_some(&before);
    for id in cluster.ids() {
        cluster.shim(id).delay(Duration::from_millis(400));
    }
    load.progress(1).await;

    cluster.shim(stalled).hold();
    wait_until("the node notices the stall", IN_TIME, async || {
        let ready = cluster.get(stalled, "/readyz?verbose").await;
        ready.is_some_and(|(_, text)| text.contains("write is stalled"))
    })
    .await;
    // Three times as long as a node waits before it transfers its leaderships.
    let_pass(Duration::from_millis(1500)).await;
    cluster.shim(stalled).release();

    load.progress(1).await;
    assert_eq!(cluster.leaders().await, before);
    for id in cluster.ids() {
        cluster.shim(id).delay(Duration::ZERO);
    }
    load.finish(&cluster).await;
}

/// Membership changes and transfers rely on the same heartbeats as the leader's quorum.
#[tokio::test]
async fn followers_with_stalled_disks_do_not_confirm_their_leader() {
    let name = "followers_with_stalled_disks_do_not_confirm_their_leader";
    let cluster = start(name, Duration::from_secs(1)).await;
    let load = Load::start(&cluster, "stall").await;
    balance_leaders(&cluster).await;
    let leader = cluster.leaders().await[&0];
    load.progress(1).await;

    for follower in cluster.others(leader) {
        cluster.shim(follower).hold();
    }
    wait_until("the leader lacks a quorum", IN_TIME, async || {
        let has_leader = cluster.reported(leader, "holdfast_raft_has_leader", ("shard", "0"));
        has_leader.await == Some(0.0)
    })
    .await;
    for follower in cluster.others(leader) {
        cluster.shim(follower).release();
    }

    load.progress(1).await;
    load.finish(&cluster).await;
}

/// The leader replaces a silent stream after 10 s, and may start the next one with an empty append.
#[tokio::test]
async fn a_follower_with_a_stalled_disk_does_not_respond_on_a_new_stream() {
    let name = "a_follower_with_a_stalled_disk_does_not_respond_on_a_new_stream";
    let cluster = start(name, Duration::from_secs(1)).await;
    let load = Load::start(&cluster, "stall").await;
    balance_leaders(&cluster).await;
    let follower = cluster.others(cluster.leaders().await[&0])[0];
    load.progress(1).await;
    let has_leader = async || {
        let reported = cluster.reported(follower, "holdfast_raft_has_leader", ("shard", "0"));
        reported.await
    };

    cluster.shim(follower).hold();
    // Until then, the metric may still show a gap from the transfers above.
    let_pass(Duration::from_secs(3)).await;
    wait_until("the follower falls silent", IN_TIME, async || {
        has_leader().await == Some(0.0)
    })
    .await;
    for _ in 0..60 {
        let_pass(Duration::from_millis(200)).await;
        assert_ne!(has_leader().await, Some(1.0), "the follower has responded");
    }
    cluster.shim(follower).release();

    load.progress(1).await;
    load.finish(&cluster).await;
}
