//! The memory of the outgoing messages that arrive while a bridge changes its subscriptions in this cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use codec::{Packet, Qos};
use testkit::{Client, Cluster, ClusterOptions};
use tokio::net::TcpListener;

use super::bridge_outages::single;
use super::bridge_remotes::client;
use super::bridge_sessions::Remote;
use crate::harness::access::counted;
use crate::harness::exchange::{Sent, text};

const MESSAGE_BYTES: usize = 100_000;
const DROPPED: &str = "holdfast_bridge_dropped_total";

async fn store_retained(source: &mut Client, messages: usize) {
    for index in 0..messages {
        let payload = "x".repeat(MESSAGE_BYTES);
        let value = Sent::new(&format!("t/{index}"), payload, Qos::AtMostOnce);
        value.retained().publish(source, 0).await;
        // Waiting for an acknowledgement keeps the values within the node's buffers.
        let marker = Sent::new("marker", "x", Qos::AtLeastOnce);
        marker.retained().publish(source, 1).await;
    }
}

/// Starts a node whose bridge can hold 4 MiB. The node's disk can be slowed down.
async fn start(name: &'static str) -> (Cluster, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("mqtt://{}", listener.local_addr().unwrap());
    let options = ClusterOptions {
        auth: format!("[[bridge]]\nname = \"m\"\nurl = {url:?}\ntopics = [\"t/# out 1\"]"),
        limits: "buffers_max_bytes = \"1MiB\"\n[mqtt]\nmax_packet_size = \"128KiB\"",
        shim: true,
        ..single()
    };
    (Cluster::start(name, options).await, listener)
}

#[tokio::test]
async fn a_new_bridge_reads_retained_messages_only_as_it_forwards_them() {
    const MESSAGES: usize = 2_000;
    let name = "a_new_bridge_reads_retained_messages_only_as_it_forwards_them";
    let (mut site, listener) = start(name).await;
    let address = listener.local_addr().unwrap();
    let mut source = client(site.mqtt(1), "source").await;
    store_retained(&mut source, MESSAGES).await;

    // The first listener holds the attempts that got no response, so the bridge gets a new listener.
    site.terminate_and_wait(1).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let new_address = listener.local_addr().unwrap();
    site.reconfigure(1, |text| {
        text.replace(&address.to_string(), &new_address.to_string())
    });
    site.restart(1);
    site.wait_ready().await;
    let before = site.resident_bytes(1);
    let mut remote = Remote::accept(&listener, false).await;
    let mut topics = BTreeSet::from([remote.message().await.topic]);
    let growth = site.resident_bytes(1).saturating_sub(before);
    let total = u64::try_from(MESSAGES * MESSAGE_BYTES).unwrap();
    assert!(growth < total / 2, "the node grew by {growth} bytes");
    while topics.len() < MESSAGES {
        match remote.next().await.unwrap() {
            Packet::Publish(publish) => assert!(topics.insert(publish.topic)),
            Packet::Pingreq => remote.send(&Packet::Pingresp).await,
            other => panic!("unexpected {other:?}"),
        }
    }
}

#[tokio::test]
async fn a_bridge_drops_only_qos_0_messages_if_they_fill_its_memory_while_it_subscribes() {
    let name = "a_bridge_drops_only_qos_0_messages_if_they_fill_its_memory_while_it_subscribes";
    let (site, listener) = start(name).await;
    let mut remote = Remote::accept(&listener, false).await;
    let mut source = client(site.mqtt(1), "source").await;
    let queued = Sent::new("t/queued", "queued", Qos::AtLeastOnce);
    queued.publish(&mut source, 1).await;
    assert_eq!(text(&remote.message().await), "queued");
    site.shim(1).delay(Duration::from_millis(500));
    drop(remote);

    let mut remote = Remote::accept(&listener, true).await;
    let flood = tokio::spawn(async move {
        let live = Sent::new("t/live", "x".repeat(100_000), Qos::AtMostOnce);
        loop {
            live.publish(&mut source, 0).await;
        }
    });
    assert_eq!(text(&remote.message().await), "queued");
    flood.abort();
    assert!(counted(&site, 1, DROPPED, &[]).await > 0.0);
}

#[tokio::test]
async fn a_new_bridge_resends_the_retained_messages_that_it_dropped_while_it_subscribed() {
    const MESSAGES: usize = 100;
    let name = "a_new_bridge_resends_the_retained_messages_that_it_dropped_while_it_subscribed";
    let (site, listener) = start(name).await;
    let mut source = client(site.mqtt(1), "source").await;
    store_retained(&mut source, MESSAGES).await;
    site.shim(1).delay(Duration::from_millis(500));

    let mut remote = Remote::accept(&listener, false).await;
    let mut topics = BTreeSet::new();
    while topics.len() < MESSAGES {
        topics.insert(remote.message().await.topic);
    }
    assert!(counted(&site, 1, DROPPED, &[]).await > 0.0);
}
