//! The log of a small node holds more large messages than would fit into its memory together.

use bytes::Bytes;
use codec::{Packet, ProtocolVersion, Qos};
use testkit::{Cluster, ClusterOptions, ConnectOptions, skip, wait_until};

use super::groups::MemoryGroups;
use super::{IN_TIME, MIB};
use crate::harness::bulk::{Bulk, message};
use crate::harness::scene::options;

const LIMIT_BYTES: u64 = 256 * MIB;
/// Each message exceeds a write buffer, and so gets a file of its own.
const PAYLOAD_BYTES: usize = 6 << 20;
/// Too few files for RocksDB to compact them before the writes pause.
const MESSAGES: u8 = 44;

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

async fn log_bytes(cluster: &Cluster) -> Option<f64> {
    let label = ("kind", "log");
    cluster
        .reported(1, "holdfast_storage_size_bytes", label)
        .await
}

#[tokio::test]
async fn a_log_of_large_messages_is_compacted_within_the_memory_limit() {
    let name = "a_log_of_large_messages_is_compacted_within_the_memory_limit";
    let single = ClusterOptions {
        nodes: 1,
        limits: "[mqtt]\nmax_packet_size = \"8MiB\"",
        alone: true,
        ..options()
    };
    let groups = match MemoryGroups::create(&single, LIMIT_BYTES) {
        Ok(groups) => groups,
        Err(error) => return skip(name, &error.to_string()),
    };
    let binary = groups.launcher();
    let cluster = Cluster::start(name, ClusterOptions { binary, ..single }).await;
    let client = ConnectOptions::transient("publisher", ProtocolVersion::V5);
    let mut publisher = Bulk::connect(cluster.mqtt(1), &client).await;
    for number in 1..=MESSAGES {
        replace_retained(&mut publisher, number).await;
    }

    let half_of_the_messages = f64::from(MESSAGES / 2) * PAYLOAD_BYTES as f64;
    wait_until("the log is compacted", IN_TIME, async || {
        assert_eq!(groups.oom_kills(), 0);
        let bytes = log_bytes(&cluster).await;
        bytes.is_some_and(|bytes| bytes < half_of_the_messages)
    })
    .await;
    replace_retained(&mut publisher, MESSAGES + 1).await;
    assert_eq!(groups.oom_kills(), 0);
}
