//! Thousands of admitted clients publish at the same time, and their messages together exceed the memory.

use bytes::Bytes;
use codec::{Packet, ProtocolVersion, Qos};
use testkit::{Cluster, ClusterOptions, ConnectOptions, skip, wire};

use super::MIB;
use super::connecting::prepare;
use crate::harness::bulk::{Bulk, message};
use crate::harness::scene::{options, publisher};

const LIMIT_BYTES: u64 = 256 * MIB;
const CLIENTS: usize = 6_000;
const MESSAGES: u16 = 2;
const PAYLOAD_BYTES: usize = 15_000;
const VERSION: ProtocolVersion = ProtocolVersion::V5;

/// Returns the retained messages that one client sends.
fn packets(client: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    for id in 1..=MESSAGES {
        let payload = Bytes::from(vec![b'x'; PAYLOAD_BYTES]);
        let mut publish = message(&format!("state/{client}"), Qos::AtLeastOnce, id, payload);
        publish.retain = true;
        bytes.extend_from_slice(&wire::encode(&Packet::Publish(publish), VERSION));
    }
    bytes
}

#[tokio::test]
async fn a_burst_of_retained_messages_is_paused_and_closes_nobody() {
    let name = "a_burst_of_retained_messages_is_paused_and_closes_nobody";
    let single = ClusterOptions {
        nodes: 1,
        alone: true,
        ..options()
    };
    let groups = match prepare(&single, LIMIT_BYTES) {
        Ok(groups) => groups,
        Err(error) => return skip(name, &error.to_string()),
    };
    let binary = groups.launcher();
    let cluster = Cluster::start(name, ClusterOptions { binary, ..single }).await;
    let mut bystander = publisher(&cluster, 1, "bystander", VERSION).await;
    let archive = ConnectOptions::persistent("archive", VERSION);
    let mut archive = Bulk::connect(cluster.mqtt(1), &archive).await;
    let filters = ["state/#".to_owned()];
    archive.subscribe(&filters, Qos::AtLeastOnce).await;
    archive.disconnect().await;
    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        let options = ConnectOptions::transient(format!("device-{number}"), VERSION);
        let client = Bulk::connect(cluster.mqtt(1), &options).await;
        clients.push((client, packets(number)));
    }

    for (client, bytes) in &mut clients {
        assert!(client.write(bytes).await);
    }
    let (mut answered, mut accepted) = (0, 0);
    for (client, _) in &mut clients {
        for _ in 0..MESSAGES {
            if let Some(Packet::Puback(ack)) = client.recv().await {
                answered += 1;
                accepted += usize::from(!ack.reason_code.is_error());
            }
        }
    }
    assert_eq!(groups.oom_kills(), 0);
    assert_eq!(answered, CLIENTS * usize::from(MESSAGES));
    // The unread messages take memory in the kernel, so the node may reject many of them.
    assert!(accepted > 0);
    bystander.publish_qos1(1, "alive", "yes").await;
}
