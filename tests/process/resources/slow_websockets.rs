//! WebSocket buffers little output for a client that does not read.

use std::time::Duration;

use bytes::BytesMut;
use codec::{Packet, ProtocolVersion, Qos};
use testkit::ports::Port;
use testkit::{Cluster, ClusterOptions, ConnectOptions, let_pass, wire};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::time::timeout;

use crate::harness::bulk::{Bulk, subscribe_at};
use crate::harness::scene::options;
use crate::transports::{listener, tcp, websocket};

const SUBSCRIBERS: usize = 1_500;
/// Less than the subscribers buffer together, so the node would close some if it counted their buffers.
const LIMITS: &str = "buffers_max_bytes = \"4MiB\"";
/// Buffers of 16 KiB would take about 33 MiB.
const GROWTH_BYTES_MAX: u64 = 22 << 20;
/// More than the sockets of a subscriber hold.
const PAYLOAD_BYTES: usize = 500_000;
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

#[tokio::test]
async fn slow_readers_of_a_broadcast_take_little_memory_and_stay_connected() {
    let name = "slow_readers_of_a_broadcast_take_little_memory_and_stay_connected";
    let port = Port::reserve();
    let single = ClusterOptions {
        nodes: 1,
        listeners: listener("ws", &port, ""),
        limits: LIMITS,
        alone: true,
        ..options()
    };
    let cluster = Cluster::start(name, single).await;
    let sender = ConnectOptions::transient("sender", VERSION);
    let mut sender = Bulk::connect(cluster.mqtt(1), &sender).await;
    let mut subscribers = Vec::new();
    for number in 0..SUBSCRIBERS {
        subscribers.push(subscribe(&port, number).await);
    }
    let peak_before = cluster.peak_resident_bytes(1);

    assert!(sender.flood("all", PAYLOAD_BYTES, 1).await);
    let_pass(STALL).await;
    for subscriber in &mut subscribers {
        match receive(subscriber).await {
            Some(Packet::Publish(publish)) => assert_eq!(publish.payload.len(), PAYLOAD_BYTES),
            other => panic!("{other:?} instead of PUBLISH"),
        }
    }
    let growth = cluster.peak_resident_bytes(1) - peak_before;
    assert!(growth < GROWTH_BYTES_MAX, "{growth} bytes");
}
