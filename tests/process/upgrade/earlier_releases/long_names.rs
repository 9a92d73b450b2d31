//! A long topic, filter and group name. The rows of such a group are stored as one packed row.
//!
//! The fixtures contain what [`create`] writes, so it must not change.

use codec::{ProtocolVersion, Qos};
use testkit::{Cluster, ConnectOptions};

use crate::harness::access::connected;
use crate::harness::exchange::Sent;
use crate::harness::scene::{payloads, publish_all, publisher};
use crate::storage::paging::subscribe_offline;

const V5: ProtocolVersion = ProtocolVersion::V5;
const MESSAGES: u64 = 5;

fn topic() -> String {
    format!("long/{}", "t".repeat(20_000))
}

pub(super) async fn create(cluster: &Cluster) {
    let group = format!("$share/{}/long-jobs", "g".repeat(2_000));
    subscribe_offline(cluster, "long-filter", &topic()).await;
    subscribe_offline(cluster, "long-group", &group).await;
    let mut source = publisher(cluster, 1, "long-source", V5).await;
    let messages = payloads("n", 0..MESSAGES);
    for payload in &messages {
        let sent = Sent::new(&topic(), payload, Qos::AtLeastOnce).retained();
        sent.publish(&mut source, 1).await;
    }
    publish_all(&mut source, Qos::AtLeastOnce, "long-jobs", &messages).await;
    source.disconnect().await;
}

/// Verifies both backlogs, and the retained value.
pub(super) async fn verify(cluster: &Cluster) {
    let messages = payloads("n", 0..MESSAGES);
    for name in ["long-filter", "long-group"] {
        let mut client = connected(cluster, 1, &ConnectOptions::persistent(name, V5)).await;
        for payload in &messages {
            assert_eq!(client.take_message().await.payload, *payload, "{name}");
        }
        assert_eq!(client.commit_barrier().await, [], "{name}");
    }
    let mut reader = connected(cluster, 1, &ConnectOptions::transient("long-reader", V5)).await;
    let early = reader.subscribe("long/#", Qos::AtLeastOnce).await;
    reader.unread(early);
    let retained = reader.take_message().await;
    assert_eq!(retained.topic, topic());
    assert_eq!(Some(&retained.payload), messages.last());
}
