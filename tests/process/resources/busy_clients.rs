//! Hundreds of clients that each keep the node busy leave it time for other clients.

use bytes::Bytes;
use codec::{Packet, ProtocolVersion, Qos};
use testkit::ports::Port;
use testkit::{Cluster, ClusterOptions, ConnectOptions, report, wire};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::harness::bulk::{self, Bulk, message};
use crate::harness::scene::{all_of, options};
use crate::transports::{listener, tcp, websocket};

const VERSION: ProtocolVersion = ProtocolVersion::V311;
const BUSY_CLIENTS: usize = 200;
const MESSAGES_PER_CLIENT: usize = 10_000;
/// The busy clients need hundreds of turns. A node that lets each of them work before it responds to
/// the next PINGREQ responds only a few times.
const PINGS_MIN: usize = 40;

/// With one thread, the result does not depend on the number of cores.
fn one_thread() -> ClusterOptions {
    ClusterOptions {
        nodes: 1,
        environment: &[("HOLDFAST_NODE__THREADS", "1")],
        ..options()
    }
}

async fn connect(cluster: &Cluster, client_id: &str) -> Bulk {
    let options = ConnectOptions::transient(client_id, VERSION);
    Bulk::connect(cluster.mqtt(1), &options).await
}

async fn busy_clients(cluster: &Cluster) -> Vec<Bulk> {
    let mut clients = Vec::new();
    for number in 0..BUSY_CLIENTS {
        clients.push(connect(cluster, &format!("busy-{number}")).await);
    }
    clients
}

async fn ping(client: &mut Bulk) {
    client.send(&Packet::Pingreq).await;
    assert!(matches!(client.recv().await, Some(Packet::Pingresp)));
}

/// Checks that the node keeps responding to another client until `work` has ended.
async fn check_responses_during(cluster: &Cluster, work: impl Future<Output = Vec<()>>) {
    let mut bystander = connect(cluster, "bystander").await;
    let mut pings = 0;
    let keep_pinging = async {
        loop {
            ping(&mut bystander).await;
            pings += 1;
        }
    };
    tokio::select! {
        _ = work => {}
        () = keep_pinging => {}
    }
    report(&format!("{pings} responses beside the busy clients"));
    assert!(pings >= PINGS_MIN, "only {pings} responses");
}

/// Encodes the retained messages, each with a topic of its own.
fn retained_messages() -> Vec<u8> {
    let packets = (0..MESSAGES_PER_CLIENT).flat_map(|number| {
        let topic = format!("state/{number}");
        let mut publish = message(&topic, Qos::AtMostOnce, 0, Bytes::from_static(b"on"));
        publish.retain = true;
        wire::encode(&Packet::Publish(publish), VERSION)
    });
    packets.collect()
}

#[tokio::test]
async fn publishers_at_full_rate_take_turns_with_other_clients() {
    let name = "publishers_at_full_rate_take_turns_with_other_clients";
    let cluster = Cluster::start(name, one_thread()).await;
    let floods = busy_clients(&cluster).await.into_iter();
    let floods = floods.map(|mut client| async move {
        assert!(client.flood("nobody", 1, MESSAGES_PER_CLIENT).await);
        ping(&mut client).await;
    });
    check_responses_during(&cluster, all_of(floods)).await;
}

#[tokio::test]
async fn readers_of_retained_messages_take_turns_with_other_clients() {
    let name = "readers_of_retained_messages_take_turns_with_other_clients";
    let cluster = Cluster::start(name, one_thread()).await;
    let stored = retained_messages();
    let mut publisher = connect(&cluster, "publisher").await;
    assert!(publisher.write(&stored).await);
    publisher.disconnect().await;

    let (stored_bytes, filters) = (stored.len(), ["state/#".to_owned()]);
    let subscribe = bulk::subscribe_at(VERSION, &filters, Qos::AtMostOnce);
    let mut readers = busy_clients(&cluster).await;
    for reader in &mut readers {
        assert!(reader.write(&subscribe).await);
    }
    let reads = readers.into_iter().map(|mut reader| async move {
        assert!(matches!(reader.recv().await, Some(Packet::Suback(_))));
        reader.skip(stored_bytes).await;
        // The response follows the last message directly, so none has arrived twice.
        ping(&mut reader).await;
    });
    check_responses_during(&cluster, all_of(reads)).await;
}

/// Encodes a short packet as one binary WebSocket frame, with a mask of zeros.
fn frame(packet: &Packet) -> Vec<u8> {
    let bytes = wire::encode(packet, VERSION);
    let length = u8::try_from(bytes.len()).unwrap();
    [&[0x82, 0x80 | length, 0, 0, 0, 0], &bytes[..]].concat()
}

/// A read of a WebSocket returns one frame, so the node never has a second packet of such a client.
#[tokio::test]
async fn publishers_with_one_packet_per_websocket_frame_take_turns_too() {
    let name = "publishers_with_one_packet_per_websocket_frame_take_turns_too";
    let port = Port::reserve();
    let with_websocket = ClusterOptions {
        listeners: listener("ws", &port, ""),
        ..one_thread()
    };
    let cluster = Cluster::start(name, with_websocket).await;
    let mut streams = Vec::new();
    for number in 0..BUSY_CLIENTS {
        let mut stream = websocket::upgraded(tcp(port.address()).await).await;
        let connect = ConnectOptions::transient(format!("busy-{number}"), VERSION).packet();
        let connect = frame(&Packet::Connect(Box::new(connect)));
        stream.write_all(&connect).await.unwrap();
        let mut connack = [0; 6];
        stream.read_exact(&mut connack).await.unwrap();
        assert_eq!(connack, [0x82, 4, 0x20, 2, 0, 0]);
        streams.push(stream);
    }
    let publish = Packet::Publish(message("nobody", Qos::AtMostOnce, 0, Bytes::new()));
    let mut burst = frame(&publish).repeat(MESSAGES_PER_CLIENT);
    burst.extend(frame(&Packet::Pingreq));
    let burst = Bytes::from(burst);
    let floods = streams.into_iter().map(|mut stream| {
        let burst = burst.clone();
        async move {
            stream.write_all(&burst).await.unwrap();
            let mut pingresp = [0; 4];
            stream.read_exact(&mut pingresp).await.unwrap();
            assert_eq!(pingresp, [0x82, 2, 0xD0, 0]);
        }
    });
    check_responses_during(&cluster, all_of(floods)).await;
}

#[tokio::test]
async fn a_script_that_reconnects_while_its_packets_wait_for_turns_loses_none() {
    const PIPELINED: u16 = 1_000;
    let name = "a_script_that_reconnects_while_its_packets_wait_for_turns_loses_none";
    let one_packet_per_turn = ClusterOptions {
        environment: &[("HOLDFAST_TEST_THRESHOLDS", "turn_micros=1")],
        ..one_thread()
    };
    let cluster = Cluster::start(name, one_packet_per_turn).await;
    let mut subscriber = connect(&cluster, "subscriber").await;
    subscriber.subscribe(&["t".into()], Qos::AtMostOnce).await;
    let payload = |run: u16, number: u16| Bytes::from(format!("{run}/{number}"));
    let mut abandoned = Vec::new();
    for run in 0..5 {
        let publishes = (1..=PIPELINED).flat_map(|number| {
            let publish = message("t", Qos::AtLeastOnce, number, payload(run, number));
            wire::encode(&Packet::Publish(publish), VERSION)
        });
        let mut script = connect(&cluster, "script").await;
        assert!(script.write(&Vec::from_iter(publishes)).await);
        // The first acknowledgement shows that the node has read the packets.
        assert!(matches!(script.recv().await, Some(Packet::Puback(_))));
        abandoned.push(script);
    }
    for run in 0..5 {
        for number in 1..=PIPELINED {
            let received = subscriber.take().await.unwrap();
            assert_eq!(received.payload, payload(run, number));
        }
    }
}
