//! The lifecycle of a client socket: early clients wait for the node, slow ones are read to the
//! end, dead ones are detected, and disconnected ones can read the reason.

use std::time::Duration;

use codec::{Packet, ProtocolVersion, Qos, ReasonCode};
use testkit::ports::Port;
use testkit::{
    Client, Cluster, ClusterOptions, ConnectOptions, Outgoing, VERSIONS, let_pass, wait_until, wire,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::harness::scene::{options, tag};
use crate::transports::{listener, tcp, tls};

const IN_TIME: Duration = Duration::from_secs(30);

/// `holdfast & mosquitto_sub ...`: the first CONNECT waits for a node that has just begun.
#[tokio::test]
async fn a_client_may_come_before_its_node_serves() {
    let name = "a_client_may_come_before_its_node_serves";
    for nodes in [1, 3] {
        let options = ClusterOptions {
            nodes,
            unready: true,
            ..options()
        };
        let cluster = Cluster::start(name, options).await;
        for version in VERSIONS {
            let options = ConnectOptions::persistent(format!("early-{}", tag(version)), version);
            let client = Client::connect(cluster.mqtt(1), &options, cluster.history()).await;
            client.unwrap_or_else(|error| panic!("{nodes} nodes, {version:?}: {error:?}"));
        }
    }
}

/// What a client is told that goes on writing, and how its connection ends.
async fn told(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    version: ProtocolVersion,
    (first, more): (&[u8], &[u8]),
) -> (Packet, std::io::Result<()>) {
    stream.write_all(first).await.unwrap();
    for _ in 0..40 {
        // A connection that is reset fails here or below.
        if stream.write_all(more).await.is_err() || stream.flush().await.is_err() {
            break;
        }
    }
    let mut answers = bytes::BytesMut::new();
    let ended = loop {
        let read = timeout(IN_TIME, stream.read_buf(&mut answers));
        match read.await.expect("the broker closes") {
            Ok(0) => break Ok(()),
            Ok(_) => {}
            Err(error) => break Err(error),
        }
    };
    let (mut decoder, mut last) = (wire::decoder(version), None);
    while let Some(packet) = decoder.decode(&mut answers).unwrap() {
        last = Some(packet);
    }
    (last.expect("it is told something"), ended)
}

/// Each DISCONNECT and each CONNACK with a reason, while the client is still writing: it is read on
/// for a moment, so that no reset destroys what it has not read yet.
#[tokio::test]
async fn who_still_writes_can_read_why_its_connection_ends() {
    let directory = tempfile::tempdir().unwrap();
    let (files, port) = (tls::Files::new(directory.path()), Port::reserve());
    let lines = "\n[mqtt]\nreceive_maximum = 5\nmax_packet_size = \"100KiB\"\n";
    let options = ClusterOptions {
        nodes: 1,
        listeners: listener("mqtts", &port, &files.server()) + lines,
        ..options()
    };
    let name = "who_still_writes_can_read_why_its_connection_ends";
    let cluster = Cluster::start(name, options).await;
    let connector = tls::connector(&files.authority, None, &tls::BOTH);
    let version = ProtocolVersion::V5;
    let connect = |client_id: &str| {
        let connect = ConnectOptions::transient(client_id, version).packet();
        wire::encode(&Packet::Connect(Box::new(connect)), version).to_vec()
    };
    let publishes: Vec<u8> = (1..=50_u16)
        .flat_map(|id| {
            let outgoing = Outgoing {
                id,
                dup: false,
                qos: Qos::ExactlyOnce,
                topic: "much",
                payload: &"x".repeat(1_000),
            };
            wire::encode(&Packet::Publish(outgoing.packet()), version).to_vec()
        })
        .collect();
    // A PUBLISH of 16 MiB.
    let too_large = [&connect("large")[..], &[0x30, 0x80, 0x80, 0x80, 0x08]].concat();
    // Nobody may publish there, and no will either.
    let mut refused = ConnectOptions::transient("will", version).packet();
    let will = crate::harness::exchange::Sent::new("$SYS/x", "y", Qos::AtMostOnce).will(0);
    refused.will = Some(will);
    let refused = wire::encode(&Packet::Connect(Box::new(refused)), version).to_vec();
    for (first, expected) in [
        (connect("quota"), ReasonCode::ReceiveMaximumExceeded),
        (too_large, ReasonCode::PacketTooLarge),
        (refused, ReasonCode::NotAuthorized),
    ] {
        for encrypted in [false, true] {
            let bytes = (first.as_slice(), publishes.as_slice());
            let (last, ended) = if encrypted {
                let stream = tcp(port.address()).await;
                let stream = tls::encrypt(&connector, stream, "localhost").await;
                told(stream.unwrap(), version, bytes).await
            } else {
                told(tcp(cluster.mqtt(1)).await, version, bytes).await
            };
            let reason_code = match last {
                Packet::Connack(connack) => connack.reason_code,
                Packet::Disconnect(disconnect) => disconnect.reason_code,
                other => panic!("{other:?}"),
            };
            assert_eq!(reason_code, expected, "encrypted: {encrypted}");
            assert!(ended.is_ok(), "{expected:?}, {encrypted}: {ended:?}");
        }
    }
}

/// A packet may take longer than the keep alive, as nothing else can be sent while it is under way.
#[tokio::test]
async fn a_large_message_over_a_slow_line_arrives() {
    let name = "a_large_message_over_a_slow_line_arrives";
    let cluster = Cluster::start(
        name,
        ClusterOptions {
            nodes: 1,
            ..options()
        },
    )
    .await;
    let address = [cluster.mqtt(1)];
    for version in VERSIONS {
        let connect = ConnectOptions::transient(format!("slow-{}", tag(version)), version);
        let connect = connect.keep_alive_s(1);
        let mut client = Client::connect_any(&address, &connect, cluster.history()).await;
        let outgoing = Outgoing {
            id: 1,
            dup: false,
            qos: Qos::AtLeastOnce,
            topic: "large",
            payload: &"x".repeat(60_000),
        };
        let publish = wire::encode(&Packet::Publish(outgoing.packet()), version);
        // Three seconds, twice as long as a silent client has.
        for piece in publish.chunks(2_000) {
            client.send_raw(piece).await;
            let_pass(Duration::from_millis(100)).await;
        }
        client.expect_puback(1).await;
    }
}

/// The timer of a connection's socket at the broker, as the system shows it: which, and when it
/// runs out.
fn timer(server: u16, client: u16) -> Option<(String, Duration)> {
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let (server, client) = (format!(":{server:04X}"), format!(":{client:04X}"));
    let mut rows = table.lines().map(|row| row.split_whitespace());
    rows.find_map(|mut row| {
        let (local, remote) = (row.nth(1)?, row.next()?);
        let timer = row.nth(2)?;
        let (kind, left) = timer.split_once(':')?;
        let centiseconds = u64::from_str_radix(left, 16).ok()?;
        (local.ends_with(&server) && remote.ends_with(&client))
            .then(|| (kind.to_owned(), Duration::from_millis(10 * centiseconds)))
    })
}

/// A client without keep alive whose cable is pulled would stay connected for ever: the system asks
/// whether it is there.
#[tokio::test]
async fn a_client_that_is_silent_for_long_is_probed() {
    let name = "a_client_that_is_silent_for_long_is_probed";
    let cluster = Cluster::start(
        name,
        ClusterOptions {
            nodes: 1,
            ..options()
        },
    )
    .await;
    let mut stream = tcp(cluster.mqtt(1)).await;
    let options = ConnectOptions::transient("silent", ProtocolVersion::V311);
    let connect = Packet::Connect(Box::new(options.packet()));
    let bytes = wire::encode(&connect, options.version);
    stream.write_all(&bytes).await.unwrap();
    stream.read_exact(&mut [0; 4]).await.unwrap();
    let ports = (cluster.mqtt(1).port(), stream.local_addr().unwrap().port());
    let mut seen = None;
    wait_until("its keep-alive timer runs", IN_TIME, async || {
        seen = timer(ports.0, ports.1);
        // 2: neither a retransmission nor a zero window.
        seen.as_ref().is_some_and(|(kind, left)| {
            kind == "02" && (Duration::from_secs(60)..=Duration::from_secs(300)).contains(left)
        })
    })
    .await;
}
