//! A node that has fallen behind the log recovers fully from a snapshot while the cluster serves.
//! Logs are compacted and disk space is reclaimed (decision 0021).

use std::time::{Duration, Instant};

use codec::{ProtocolVersion, Qos};
use testkit::{
    Client, Cluster, ClusterOptions, ConnectOptions, Delivery, NodeId, Random, Receiver, Sender,
    SenderOptions, let_pass, oracle, report, wait_until,
};

use crate::harness::load::Load;
use crate::harness::scene::{
    client_ids, leader_of_some, payloads, publish_all, publisher, resent, sharded, spread_leaders,
};

const IN_TIME: Duration = Duration::from_secs(60);

/// Logs that last for about a second of these tests' load.
fn short_logs(snapshot_after: u64) -> ClusterOptions {
    ClusterOptions {
        snapshot_after,
        ..sharded()
    }
}

/// The last applied entry of each shard, from a refresh of the gauges after this call.
/// Needs load on every shard.
async fn applied_indexes(cluster: &Cluster, node: NodeId) -> Vec<f64> {
    let mut indexes = Vec::new();
    for shard in 0..cluster.shards() {
        indexes.push(applied_index(cluster, node, shard).await);
    }
    for (shard, index) in (0..).zip(&mut indexes) {
        let stale = *index;
        wait_until("the gauges are refreshed", IN_TIME, async || {
            *index = applied_index(cluster, node, shard).await;
            *index > stale
        })
        .await;
    }
    indexes
}

async fn applied_index(cluster: &Cluster, node: NodeId, shard: u16) -> f64 {
    let name = "holdfast_raft_applied_index";
    let label = ("shard", &*shard.to_string());
    cluster.metric(node, name, label).await
}

async fn installed(cluster: &Cluster, node: NodeId) -> f64 {
    let event = ("event", "installed");
    cluster
        .metric(node, "holdfast_raft_snapshots_total", event)
        .await
}

/// Entries of each shard that may be on their way to a node when the others find that it is away.
const ENTRIES_ON_THE_WAY: f64 = 200.0;

/// Waits until no other node's log has an entry that may have reached the node that is away: a
/// sleeping one still finds in its sockets what was sent before the others noticed.
async fn logs_are_cut_off(cluster: &Cluster, away: NodeId) {
    let others = cluster.others(away);
    let what = format!("the others find that node {away} is away");
    wait_until(&what, IN_TIME, async || {
        for node in &others {
            let peer = away.to_string();
            let up = cluster.metric(*node, "holdfast_peer_up", ("peer", &peer));
            if up.await > 0.5 {
                return false;
            }
        }
        true
    })
    .await;
    let before = applied_indexes(cluster, others[0]).await;
    let what = format!("the logs have nothing any more that node {away} has");
    wait_until(&what, IN_TIME, async || {
        for node in &others {
            for (shard, applied) in (0..).zip(&before) {
                let index = applied + ENTRIES_ON_THE_WAY;
                if !cluster.has_purged(*node, shard, index).await {
                    return false;
                }
            }
        }
        true
    })
    .await;
}

/// A session with handshakes in every state, and the client gone.
struct Left {
    options: ConnectOptions,
    topic: String,
    unreceived: Vec<Delivery>,
    released: u16,
}

/// One session per version and shard: of four QoS 2 messages one has its PUBREC.
async fn leave_half_way(cluster: &Cluster, node: NodeId, prefix: &str) -> Vec<Left> {
    let mut all = Vec::new();
    for (version, _, id) in client_ids(prefix, cluster.shards()) {
        let topic = format!("{prefix}/{id}");
        let options = ConnectOptions::persistent(&id, version);
        let address = [cluster.mqtt(node)];
        let mut client = Client::connect_any(&address, &options, cluster.history()).await;
        client.subscribe(&topic, Qos::ExactlyOnce).await;
        let mut source = publisher(cluster, node, &format!("{id}-source"), version).await;
        publish_all(&mut source, Qos::ExactlyOnce, &topic, &payloads("r", 0..4)).await;
        let mut unreceived = Vec::new();
        for _ in 0..4 {
            unreceived.push(client.expect_publish().await);
        }
        let released = unreceived.remove(1).id;
        client.pubrec(released).await;
        client.expect_pubrel(released).await;
        client.abandon();
        all.push(Left {
            options,
            topic,
            unreceived,
            released,
        });
    }
    all
}

/// G2 on this node: same ids, same order, what was recorded is not sent again; new messages go on.
async fn resume_exactly(cluster: &Cluster, node: NodeId, sessions: Vec<Left>) {
    for left in sessions {
        let id = &left.options.client_id;
        let address = [cluster.mqtt(node)];
        let mut client = Client::connect_any(&address, &left.options, cluster.history()).await;
        assert!(client.session_present(), "{id}");
        client.expect_pubrel(left.released).await;
        client.pubcomp(left.released).await;
        for delivery in &left.unreceived {
            assert_eq!(client.expect_publish().await, resent(delivery), "{id}");
        }
        for delivery in &left.unreceived {
            client.pubrec(delivery.id).await;
            client.expect_pubrel(delivery.id).await;
            client.pubcomp(delivery.id).await;
        }
        let source = format!("{id}-source-after");
        let mut source = publisher(cluster, node, &source, ProtocolVersion::V5).await;
        source.publish_qos1(1, &left.topic, "new").await;
        assert_eq!(client.take_message().await.payload, "new", "{id}");
    }
}

/// Each shard tells what it loaded at the start, and how much of the log it replayed.
fn check_start_is_told(cluster: &Cluster, node: NodeId) {
    let log = cluster.node_log(node);
    let told = |event: &str, fields: &[&str]| {
        let is_it = |line: &&str| {
            line.contains(event)
                && fields
                    .iter()
                    .all(|field| line.contains(&format!("\"{field}\":")))
        };
        log.lines().filter(is_it).count()
    };
    let shards = usize::from(cluster.shards());
    let loaded = told(
        "loaded the state",
        &["shard", "keys", "milliseconds", "entries_to_replay"],
    );
    assert!(loaded >= shards, "{loaded} of {shards} shards told:\n{log}");
}

/// Until `milliseconds` of the slowest shard, in the log of the newest start.
fn slowest_load_ms(cluster: &Cluster, node: NodeId) -> u64 {
    let log = cluster.node_log(node);
    let lines = log.lines().filter(|line| line.contains("loaded the state"));
    let millis = lines.filter_map(|line| {
        let (_, rest) = line.split_once("\"milliseconds\":")?;
        let digits: String = rest
            .trim_start_matches('"')
            .chars()
            .take_while(char::is_ascii_digit)
            .collect();
        digits.parse().ok()
    });
    millis.max().unwrap_or(0)
}

/// Kill, and sleep, each for longer than the log lasts; then another node dies, so that the
/// sessions are resumed from what the snapshot brought (G1, G2).
#[tokio::test]
async fn a_node_that_was_away_longer_than_the_log_serves_from_its_own_state_again() {
    let name = "a_node_that_was_away_longer_than_the_log_serves_from_its_own_state_again";
    let mut cluster = Cluster::start(name, short_logs(100)).await;
    let away = leader_of_some(&spread_leaders(&cluster).await);
    let other = cluster.others(away)[0];
    let third = cluster.others(away)[1];
    let load = Load::start(&cluster, "st").await;
    for sleeps in [false, true] {
        let sessions = leave_half_way(&cluster, other, &format!("st-{sleeps}")).await;
        let snapshots = if sleeps {
            installed(&cluster, away).await
        } else {
            0.0
        };
        if sleeps {
            cluster.suspend(away).await;
        } else {
            cluster.kill(away);
        }
        // Part of what was in flight is known to the others only.
        logs_are_cut_off(&cluster, away).await;
        if sleeps {
            cluster.wake(away);
        } else {
            // Clients of a node that sleeps do not know that; those of a dead one have moved.
            load.progress(20).await;
            cluster.restart(away);
        }
        let back = Instant::now();
        wait_until(
            "it installed a snapshot of each shard",
            IN_TIME,
            async || {
                installed(&cluster, away).await - snapshots > f64::from(cluster.shards()) - 0.5
            },
        )
        .await;
        cluster.wait_node_ready(away).await;
        let took = back.elapsed();
        if !sleeps {
            check_start_is_told(&cluster, away);
        }
        report(&format!(
            "{name}: sleeps: {sleeps}: ready {took:?} after it was back, loaded in {} ms",
            slowest_load_ms(&cluster, away)
        ));
        load.progress(20).await;
        // From here on nothing is committed without the node that was away.
        cluster.kill(third);
        resume_exactly(&cluster, away, sessions).await;
        load.progress(5).await;
        cluster.restart_all().await;
    }
    load.finish(&cluster).await;
}

/// The size of the snapshots that these nodes have read for sending.
async fn sent_bytes(cluster: &Cluster, nodes: &[NodeId]) -> f64 {
    let (name, label) = ("holdfast_raft_snapshot_bytes_total", ("direction", "sent"));
    let mut bytes = 0.0;
    for node in nodes {
        bytes += cluster.metric(*node, name, label).await;
    }
    bytes
}

#[tokio::test]
async fn no_snapshot_is_read_for_a_node_that_is_down() {
    let name = "no_snapshot_is_read_for_a_node_that_is_down";
    let mut cluster = Cluster::start(name, short_logs(100)).await;
    let others = cluster.others(3);
    cluster.kill(3);
    let load = Load::start(&cluster, "down").await;
    logs_are_cut_off(&cluster, 3).await;
    load.progress(20).await;
    assert_eq!(sent_bytes(&cluster, &others).await, 0.0);

    cluster.restart(3);
    cluster.wait_node_ready(3).await;
    assert!(sent_bytes(&cluster, &others).await > 0.0);
    load.finish(&cluster).await;
}

/// How long a node sleeps without being out of service for good: its connections stay.
const NAP: Duration = Duration::from_millis(1_800);
const NAPS_MAX: usize = 8;

/// Numbered messages to everybody, from persistent sessions on these nodes.
async fn senders(cluster: &Cluster, nodes: &[NodeId], topic: &str) -> Vec<(Qos, Sender)> {
    let mut senders = Vec::new();
    for (version, shard, client_id) in client_ids("sn-source", cluster.shards()) {
        let qos = [Qos::AtLeastOnce, Qos::ExactlyOnce][usize::from(shard % 2)];
        let options = SenderOptions {
            topic: format!("{topic}/{client_id}"),
            connect: ConnectOptions::persistent(client_id, version),
            addresses: nodes.iter().map(|node| cluster.mqtt(*node)).collect(),
            qos,
            in_flight_max: 10,
            interval: Duration::from_millis(10),
            count: None,
        };
        senders.push((qos, Sender::start(options, cluster.history()).await));
    }
    senders
}

/// A snapshot takes the place of entries that were never applied one by one: the connections of the
/// node compare what they sent with the session, and lose and repeat nothing.
#[tokio::test]
async fn connections_that_live_through_an_installed_snapshot_lose_and_repeat_nothing() {
    let name = "connections_that_live_through_an_installed_snapshot_lose_and_repeat_nothing";
    let mut cluster = Cluster::start(name, short_logs(10)).await;
    let away = leader_of_some(&spread_leaders(&cluster).await);
    let rest = cluster.others(away);
    let mut receivers = Vec::new();
    for (version, _, client_id) in client_ids("sn", cluster.shards()) {
        let options = ConnectOptions::persistent(client_id, version);
        let addresses = vec![cluster.mqtt(away)];
        let filters = [("sn/#", Qos::ExactlyOnce)];
        receivers.push(Receiver::start(options, addresses, &filters, cluster.history()).await);
    }
    let senders = senders(&cluster, &rest, "sn").await;
    let stayed = || {
        let connections = receivers
            .iter()
            .map(|receiver| receiver.log().connected_at.len());
        connections.filter(|count| *count == 1).count()
    };
    let mut naps = 0;
    let mut lived_through = false;
    while naps < NAPS_MAX && !lived_through {
        naps += 1;
        let before = installed(&cluster, away).await;
        cluster.suspend(away).await;
        let_pass(NAP).await;
        cluster.wake(away);
        cluster.wait_node_ready(away).await;
        for (_, sender) in &senders {
            let until = sender.log().acknowledged.len() + 10;
            sender.wait_acknowledged(until, IN_TIME).await;
        }
        let count = installed(&cluster, away).await - before;
        lived_through = count > 0.5 && stayed() > 0;
        cluster.history().note(format!(
            "{count} snapshots, {} connections stayed",
            stayed()
        ));
    }
    report(&format!(
        "{name}: {naps} naps, {} of {} connections stayed",
        stayed(),
        receivers.len()
    ));
    assert!(
        lived_through,
        "no connection saw a snapshot being installed"
    );
    for (qos, sender) in senders {
        let name = sender.name().to_owned();
        let log = sender.finish().await;
        assert_eq!(log.violations, [""; 0], "{name}");
        for receiver in &receivers {
            receiver
                .wait_for(&format!("{name}/{}", log.begun - 1), IN_TIME)
                .await;
            let seen = receiver.sequence(&name);
            let verdict = match qos {
                Qos::ExactlyOnce => oracle::exactly_once(&seen, log.begun),
                Qos::AtLeastOnce | Qos::AtMostOnce => {
                    oracle::at_least_once(&seen, &log.acknowledged)
                }
            };
            assert_eq!(verdict, Ok(()), "{} of {name}", receiver.name());
            // Without a lost connection, and with publishers that kept theirs, QoS 1 is not
            // repeated.
            let log = receiver.log();
            assert_eq!(log.violations, [""; 0], "{}", receiver.name());
        }
    }
}

/// Payload of the messages that fill disks.
const BLOCK_BYTES: usize = 64 << 10;
/// Blocks of one round: 32 MiB of payload.
const ROUND_BLOCKS: u64 = 512;
/// After this many rounds, the payload alone exceeds `DISK_MIB_LOW`.
const ROUNDS_MIN: usize = 9;
/// The log's files are merged about every eight rounds, so this allows for two more merges.
const ROUNDS_MAX: usize = 26;
/// Limit for both databases of a node. A running merge keeps its input and its output, and may
/// exceed the limit until it ends.
const DISK_MIB_MAX: u64 = 448;
/// Disk use falls below this after a merge.
const DISK_MIB_LOW: u64 = 256;

/// Text that compression makes no smaller: the state tables are compressed.
pub(crate) fn block(random: &mut Random) -> String {
    let mut text = String::with_capacity(BLOCK_BYTES);
    while text.len() < BLOCK_BYTES {
        text.push_str(&format!("{:016x}", random.next_u64()));
    }
    text
}

/// Publishes a block so many times, some in flight at once, and a last message.
async fn publish_blocks(source: &mut Client, block: &str, count: u64, last: &str) {
    let topic = "sd";
    let payloads = vec![block.to_owned(); usize::try_from(count).unwrap()];
    publish_all(source, Qos::AtLeastOnce, topic, &payloads).await;
    source.publish_qos1(1, topic, last).await;
}

/// Takes everything up to this message.
async fn drain(client: &mut Client, last: &str) {
    while client.take_message().await.payload != last {}
}

/// Size of the largest data directory in MiB.
fn most_disk_mib(cluster: &Cluster) -> u64 {
    let nodes = cluster.ids().into_iter();
    let largest = nodes.map(|node| cluster.disk_bytes(node)).max();
    largest.unwrap_or(0) >> 20
}

#[tokio::test]
#[ignore = "make test-full"]
async fn disk_use_levels_off_under_steady_load() {
    let name = "disk_use_levels_off_under_steady_load";
    let mut cluster = Cluster::start(name, short_logs(200)).await;
    let block = block(cluster.random());
    let options = ConnectOptions::persistent("sd", ProtocolVersion::V5);
    let mut source = publisher(&cluster, 1, "sd-source", ProtocolVersion::V5).await;
    let mut client = Client::connect_any(&[cluster.mqtt(2)], &options, cluster.history()).await;
    client.subscribe("sd", Qos::AtLeastOnce).await;
    let mut most = Vec::new();
    let mut not_freed = cluster.ids();
    while !not_freed.is_empty() {
        assert!(
            most.len() < ROUNDS_MAX,
            "nodes {not_freed:?} free no space: {most:?} MiB"
        );
        publish_blocks(&mut source, &block, ROUND_BLOCKS, "last").await;
        drain(&mut client, "last").await;
        wait_until("disk use is within its limit", IN_TIME, async || {
            most_disk_mib(&cluster) < DISK_MIB_MAX
        })
        .await;
        most.push(most_disk_mib(&cluster));
        if most.len() >= ROUNDS_MIN {
            not_freed.retain(|node| cluster.disk_bytes(*node) >> 20 >= DISK_MIB_LOW);
        }
    }
    report(&format!("{name}: {most:?} MiB after rounds of 32 MiB"));
}

#[tokio::test]
async fn disk_use_shrinks_after_a_backlog_is_drained() {
    let name = "disk_use_shrinks_after_a_backlog_is_drained";
    let mut cluster = Cluster::start(name, short_logs(200)).await;
    let block = block(cluster.random());
    let options = ConnectOptions::persistent("sd", ProtocolVersion::V5);
    let mut source = publisher(&cluster, 1, "sd-source", ProtocolVersion::V5).await;
    let mut client = Client::connect_any(&[cluster.mqtt(2)], &options, cluster.history()).await;
    client.subscribe("sd", Qos::AtLeastOnce).await;
    client.abandon();
    publish_blocks(&mut source, &block, 3 * ROUND_BLOCKS, "drained").await;
    let mut states = Vec::new();
    wait_until("the queue is in the state tables", IN_TIME, async || {
        states = state_mib(&cluster).await;
        states.iter().all(|mib| *mib > 32.0)
    })
    .await;
    let full = states.clone();
    let mut client = Client::connect_any(&[cluster.mqtt(3)], &options, cluster.history()).await;
    drain(&mut client, "drained").await;
    let took = wait_until("the space of the queue comes back", IN_TIME, async || {
        states = state_mib(&cluster).await;
        states.iter().all(|mib| *mib < 8.0)
    })
    .await;
    report(&format!(
        "{name}: state tables {full:.0?} MiB full, {states:.0?} MiB {took:?} after the drain"
    ));
}

/// MiB in the state tables of each node.
async fn state_mib(cluster: &Cluster) -> Vec<f64> {
    let mut states = Vec::new();
    for node in cluster.ids() {
        let label = ("kind", "state");
        let bytes = cluster
            .metric(node, "holdfast_storage_size_bytes", label)
            .await;
        states.push(bytes / f64::from(1 << 20));
    }
    states
}
