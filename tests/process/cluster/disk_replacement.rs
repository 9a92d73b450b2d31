//! The recovery time of a node with an empty disk, and the impact on other nodes' clients.
//! `SCALE=16` stores one gigabyte.

use std::time::{Duration, Instant};

use codec::{ProtocolVersion, Qos};
use testkit::{Client, Cluster, ConnectOptions, let_pass, report, scale, wait_until};

use crate::harness::scene::{client_ids, options, publish_all, publisher};
use crate::storage::snapshots::block;

/// Messages of 64 KiB for each of eight sessions, times the scale: 64 MiB together.
const BLOCKS: u64 = 128;
/// Between two messages whose acknowledgement is timed.
const PAUSE: Duration = Duration::from_millis(10);
const IN_TIME: Duration = Duration::from_secs(60);
/// Three times the longest election.
const NO_ELECTION_WITHIN: Duration = Duration::from_secs(3);
const TIMED: usize = 500;
const SETTLED_AFTER: Duration = Duration::from_secs(10);

/// Times acknowledgements of a durable message each until `done`, and at least so many.
async fn acknowledged(source: &mut Client, mut done: impl AsyncFnMut() -> bool) -> Vec<Duration> {
    let mut times = Vec::new();
    while times.len() < TIMED || !done().await {
        let began = Instant::now();
        source.publish_qos1(1, "timed", "x").await;
        times.push(began.elapsed());
        let_pass(PAUSE).await;
    }
    times.sort_unstable();
    times
}

fn percentiles(times: &[Duration]) -> String {
    let at = |percent: usize| times[(times.len() * percent / 100).min(times.len() - 1)];
    format!("p50 {:?}, p99 {:?}, worst {:?}", at(50), at(99), at(100))
}

#[tokio::test]
async fn an_emptied_node_is_filled_while_the_others_serve() {
    let name = "an_emptied_node_is_filled_while_the_others_serve";
    let mut cluster = Cluster::start(name, options()).await;
    let blocks = usize::try_from(BLOCKS * u64::from(scale())).unwrap();
    let mut source = publisher(&cluster, 1, "source", ProtocolVersion::V5).await;
    let mut sleepers = Vec::new();
    for (version, _, id) in client_ids("filled", cluster.shards()) {
        let options = ConnectOptions::persistent(&id, version);
        let mut client = Client::connect_any(&[cluster.mqtt(1)], &options, cluster.history()).await;
        client.subscribe(&id, Qos::AtLeastOnce).await;
        client.disconnect().await;
        let block = block(cluster.random());
        let payloads: Vec<String> = (0..blocks).map(|n| format!("{n} {block}")).collect();
        publish_all(&mut source, Qos::AtLeastOnce, &id, &payloads).await;
        sleepers.push((id, options));
    }
    let watcher = ConnectOptions::persistent("watcher", ProtocolVersion::V5);
    let mut client = Client::connect_any(&[cluster.mqtt(2)], &watcher, cluster.history()).await;
    client.subscribe("timed", Qos::AtLeastOnce).await;
    client.disconnect().await;

    // What was written is merged for a while.
    let_pass(SETTLED_AFTER).await;
    let before = acknowledged(&mut source, async || true).await;
    cluster.kill(3);
    cluster.empty_disk(3);
    cluster.restart(3);
    let began = Instant::now();
    let during = acknowledged(&mut source, async || cluster.is_ready(3).await).await;
    report(&format!(
        "{name}: {} MiB, ready after {:.1?}; acknowledgements before: {}; meanwhile: {}",
        cluster.disk_bytes(3) >> 20,
        began.elapsed(),
        percentiles(&before),
        percentiles(&during)
    ));
    drop(source);

    // Everything is there when only the emptied node and one more are left.
    cluster.kill(1);
    for (id, options) in sleepers {
        let mut client = Client::connect_any(&[cluster.mqtt(3)], &options, cluster.history()).await;
        let mut seen = Vec::new();
        while seen.len() < blocks {
            let payload = client.take_message().await.payload;
            seen.push(payload.split_once(' ').unwrap().0.parse::<u64>().unwrap());
        }
        assert!(
            seen.iter().copied().eq(0..seen.len() as u64),
            "{id}: {seen:?}"
        );
    }
}

/// A shard's leader dies as soon as it has begun to fill the emptied node, and as soon as that votes
/// there. Whoever goes on in the meantime must not do so without what was acknowledged.
#[tokio::test]
async fn a_leader_may_die_at_each_step_of_filling_a_node() {
    let name = "a_leader_may_die_at_each_step_of_filling_a_node";
    let mut cluster = Cluster::start(name, options()).await;
    let sleeper = ConnectOptions::persistent("sleeper", ProtocolVersion::V5);
    let mut client = Client::connect_any(&[cluster.mqtt(1)], &sleeper, cluster.history()).await;
    client.subscribe("kept", Qos::AtLeastOnce).await;
    client.disconnect().await;
    let block = block(cluster.random());
    let mut sent = 0;
    for step in ["fill", "set_voters"] {
        let mut source = publisher(&cluster, 2, "source", ProtocolVersion::V5).await;
        let payloads: Vec<String> = (sent..sent + BLOCKS)
            .map(|n| format!("{n} {block}"))
            .collect();
        sent += BLOCKS;
        publish_all(&mut source, Qos::AtLeastOnce, "kept", &payloads).await;
        drop(source);
        cluster.kill(3);
        cluster.empty_disk(3);
        cluster.restart(3);
        let mut leader = None;
        wait_until(
            &format!("a leader took the step {step}"),
            IN_TIME,
            async || {
                for node in [1, 2] {
                    let steps = "holdfast_membership_steps_total";
                    if cluster.metric(node, steps, ("step", step)).await > 0.5 {
                        leader = Some(node);
                    }
                }
                leader.is_some()
            },
        )
        .await;
        let leader = leader.unwrap();
        cluster.kill(leader);
        let_pass(NO_ELECTION_WITHIN).await;
        cluster.restart(leader);
        cluster.wait_ready().await;
        // The counters of the next step begin at 0.
        for node in [1, 2] {
            cluster.terminate_and_wait(node).await;
            cluster.restart_all().await;
        }
    }
    cluster.kill(1);
    let mut client = Client::connect_any(&[cluster.mqtt(3)], &sleeper, cluster.history()).await;
    for number in 0..sent {
        let payload = client.take_message().await.payload;
        assert_eq!(payload.split_once(' ').unwrap().0, number.to_string());
    }
}
