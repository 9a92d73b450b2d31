//! The output that WebSocket buffers for a slow reader counts toward `limits.buffers_max_bytes` only
//! under memory pressure.

use std::time::Duration;

use bytes::BytesMut;
use codec::{Packet, ProtocolVersion, Qos};
use testkit::ports::Port;
use testkit::{Cluster, ClusterOptions, ConnectOptions, let_pass, wait_until, wire};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::time::timeout;

use super::in_flight::set_shortage;
use crate::harness::bulk::{Bulk, subscribe_at};
use crate::harness::scene::options;
use crate::transports::{listener, tcp, websocket};

/// The 16 KiB of each subscriber add up to more than the limit below.
const SUBSCRIBERS: usize = 400;
const LIMITS: &str = "memory_high = \"256MiB\"\nbuffers_max_bytes = \"4MiB\"";
/// More than the sockets of a subscriber hold.
const PAYLOAD_BYTES: usize = 1_000_000;
/// Several times as long as a node may stay above its limit for buffers.
const STALL: Duration = Duration::from_secs(2);
const IN_TIME: Duration = Duration::from_secs(60);
const VERSION: ProtocolVersion = ProtocolVersion::V5;

/// Returns the next packet, or `None` if the connection is closed.
async fn receive(stream: &mut DuplexStream) -> Option<Packet> {
    let (mut decoder, mut input) = (wire::decoder(VERSION), BytesMut::new());
    loop {
        if let Some(packet) = decoder.decode(&mut input).unwrap() {
            return Some(packet);
        }
        let read = timeout(IN_TIME, stream.read_buf(&mut input)).await;
        if read.expect("a packet arrives in time").unwrap() == 0 {
            return None;
        }
    }
}

async fn subscribe(port: &Port, number: usize) -> DuplexStream {
    let mut stream = websocket::carried(tcp(port.address()).await).await;
    let connect = ConnectOptions::transient(format!("browser-{number}"), VERSION).packet();
    let connect = wire::encode(&Packet::Connect(Box::new(connect)), VERSION);
    let subscribe = subscribe_at(VERSION, &["all".to_owned()], Qos::AtMostOnce);
    for request in [connect, subscribe] {
        stream.write_all(&request).await.unwrap();
        assert!(receive(&mut stream).await.is_some());
    }
    stream
}

async fn closed_for_overload(cluster: &Cluster) -> f64 {
    let closed = "holdfast_connections_closed_total";
    cluster.metric(1, closed, ("reason", "overload")).await
}

#[tokio::test]
async fn slow_readers_of_a_broadcast_are_closed_only_under_memory_pressure() {
    let name = "slow_readers_of_a_broadcast_are_closed_only_under_memory_pressure";
    let port = Port::reserve();
    let single = ClusterOptions {
        nodes: 1,
        listeners: listener("ws", &port, ""),
        limits: LIMITS,
        ..options()
    };
    let mut cluster = Cluster::start(name, single).await;
    let sender = ConnectOptions::transient("sender", VERSION);
    let mut sender = Bulk::connect(cluster.mqtt(1), &sender).await;
    let mut subscribers = Vec::new();
    for number in 0..SUBSCRIBERS {
        subscribers.push(subscribe(&port, number).await);
    }

    assert!(sender.flood("all", PAYLOAD_BYTES, 1).await);
    let_pass(STALL).await;
    for subscriber in &mut subscribers {
        match receive(subscriber).await {
            Some(Packet::Publish(publish)) => assert_eq!(publish.payload.len(), PAYLOAD_BYTES),
            other => panic!("{other:?} instead of PUBLISH"),
        }
    }
    assert!(closed_for_overload(&cluster).await < 0.5);

    // The kernel has enlarged the receive buffers of these sockets, so new subscribers replace them.
    subscribers.clear();
    for number in SUBSCRIBERS..2 * SUBSCRIBERS {
        subscribers.push(subscribe(&port, number).await);
    }
    set_shortage(&mut cluster, true).await;
    assert!(sender.flood("all", PAYLOAD_BYTES, 1).await);
    wait_until("subscribers are closed", IN_TIME, async || {
        closed_for_overload(&cluster).await > 0.5
    })
    .await;
}
