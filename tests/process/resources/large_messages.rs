//! The memory of a node does not grow with the number of large messages in its log.

use std::time::Duration;

use bytes::Bytes;
use codec::{Packet, ProtocolVersion, Qos};
use testkit::{Cluster, ClusterOptions, ConnectOptions, wait_until};

use crate::harness::bulk::{Bulk, message};
use crate::harness::scene::options;

/// Each message exceeds a write buffer, and so gets a file of its own.
const PAYLOAD_BYTES: usize = 6 << 20;
/// Too few files for RocksDB to compact them before the writes pause.
const MESSAGES: u8 = 44;
const IN_TIME: Duration = Duration::from_secs(120);

async fn replace_retained(publisher: &mut Bulk, number: u8) {
    let payload = Bytes::from(vec![number; PAYLOAD_BYTES]);
    let mut publish = message("firmware", Qos::AtLeastOnce, number.into(), payload);
    publish.retain = true;
    publisher.send(&Packet::Publish(publish)).await;
    let response = publisher.recv().await;
    assert!(
        matches!(&response, Some(Packet::Puback(ack)) if !ack.reason_code.is_error()),
        "message {number}: {response:?}"
    );
}

#[tokio::test]
async fn compacting_a_log_does_not_load_its_large_messages_together() {
    let name = "compacting_a_log_does_not_load_its_large_messages_together";
    let small = ClusterOptions {
        nodes: 1,
        limits: "memory_high = \"410MiB\"\n[mqtt]\nmax_packet_size = \"8MiB\"",
        alone: true,
        ..options()
    };
    let cluster = Cluster::start(name, small).await;
    let client = ConnectOptions::transient("publisher", ProtocolVersion::V5);
    let mut publisher = Bulk::connect(cluster.mqtt(1), &client).await;
    for number in 1..=MESSAGES {
        replace_retained(&mut publisher, number).await;
    }
    let half_of_the_messages = u64::from(MESSAGES / 2) * PAYLOAD_BYTES as u64;
    wait_until("the memory of the writes is freed", IN_TIME, async || {
        cluster.resident_bytes(1) < half_of_the_messages / 2
    })
    .await;
    // Resets the peak of the resident memory.
    std::fs::write(format!("/proc/{}/clear_refs", cluster.process_id(1)), "5").unwrap();

    wait_until("the log is compacted", IN_TIME, async || {
        let (metric, label) = ("holdfast_storage_size_bytes", ("kind", "log"));
        let bytes = cluster.reported(1, metric, label).await;
        bytes.is_some_and(|bytes| bytes < half_of_the_messages as f64)
    })
    .await;
    let peak = cluster.peak_resident_bytes(1);
    assert!(peak < half_of_the_messages, "{peak} bytes");
}
