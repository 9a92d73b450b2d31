//! TLS for devices with small buffers, and for fleets that reconnect.

use std::process::Stdio;
use std::sync::Arc;

use codec::{Connect, Packet, Qos};
use testkit::ports::Port;
use testkit::{Client, skip, wire};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::{Resumption, Tls12Resumption};
use tokio_rustls::rustls::{HandshakeKind, version};

use super::tls::{Files, connector, encrypt};
use super::{VERSION, listener, node, tcp, transient};
use crate::harness::bulk;
use crate::harness::exchange::Sent;
use crate::harness::scene::publisher;

/// Reads the retained message on `setting` with OpenSSL, and returns the size of each encrypted record.
async fn records(port: &Port, options: &[&str]) -> Option<Vec<usize>> {
    let directory = tempfile::tempdir().unwrap();
    let trace = directory.path().join("trace");
    let mut openssl = Command::new("openssl")
        .args([
            "s_client",
            "-quiet",
            "-msg",
            "-connect",
            &port.address().to_string(),
        ])
        .args(options)
        .arg("-msgfile")
        .arg(&trace)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .ok()?;
    // The Keep Alive ends the connection.
    let connect = Connect {
        keep_alive_s: 1,
        ..Connect::new(VERSION, "device".try_into().unwrap())
    };
    let connect = wire::encode(&Packet::Connect(Box::new(connect)), VERSION);
    let subscribe = bulk::subscribe_at(VERSION, &["setting".to_owned()], Qos::AtMostOnce);
    let mut input = openssl.stdin.take().unwrap();
    input
        .write_all(&[&connect[..], &subscribe].concat())
        .await
        .unwrap();
    openssl.wait().await.unwrap();
    let trace = std::fs::read_to_string(trace).unwrap();
    let lines = Vec::from_iter(trace.lines());
    let received = lines.windows(2).filter(|it| it[0].starts_with("<<<"));
    let lengths = received.filter_map(|it| it[1].trim().strip_prefix("17 03 03 "));
    Some(
        lengths
            .map(|it| usize::from_str_radix(&it.replace(' ', ""), 16).unwrap())
            .collect(),
    )
}

#[tokio::test]
async fn records_fit_the_requested_and_the_configured_size() {
    let name = "records_fit_the_requested_and_the_configured_size";
    let directory = tempfile::tempdir().unwrap();
    let (files, port) = (Files::new(directory.path()), Port::reserve());
    let keys = files.server() + "max_record_size = \"2KiB\"";
    let cluster = node(name, listener("mqtts", &port, &keys)).await;
    let setting = Sent::new("setting", "x".repeat(9_000), Qos::AtLeastOnce).retained();
    setting
        .publish(&mut publisher(&cluster, 1, "source", VERSION).await, 1)
        .await;
    // A tag of 16 bytes, and a nonce or the content type.
    let (overhead_12, overhead_13) = (24, 17);
    for (options, largest) in [
        (
            &["-tls1_2", "-cipher", "AESGCM", "-maxfraglen", "1024"][..],
            1_024 + overhead_12,
        ),
        (&["-tls1_3", "-maxfraglen", "512"], 512 + overhead_13),
        (&["-tls1_3", "-maxfraglen", "4096"], 2_048 + overhead_13),
        (&["-tls1_3"], 2_048 + overhead_13),
    ] {
        let Some(records) = records(&port, options).await else {
            return skip(name, "openssl is not installed");
        };
        assert!(
            records.iter().sum::<usize>() > 9_000,
            "{options:?}: {records:?}"
        );
        assert_eq!(records.iter().max(), Some(&largest), "{options:?}");
    }
}

#[tokio::test]
async fn every_device_of_a_fleet_resumes_its_session() {
    let name = "every_device_of_a_fleet_resumes_its_session";
    let directory = tempfile::tempdir().unwrap();
    let (files, port) = (Files::new(directory.path()), Port::reserve());
    let cluster = node(name, listener("mqtts", &port, &files.server())).await;
    for (version, tls_12) in [
        (&version::TLS13, Tls12Resumption::Disabled),
        (&version::TLS12, Tls12Resumption::SessionIdOrTickets),
        (&version::TLS12, Tls12Resumption::SessionIdOnly),
    ] {
        let template = connector(&files.authority, None, &[version]);
        let fleet = Vec::from_iter((0..300).map(|_| {
            let mut config = Arc::unwrap_or_clone(Arc::clone(template.config()));
            config.resumption = Resumption::in_memory_sessions(16).tls12_resumption(tls_12);
            TlsConnector::from(Arc::new(config))
        }));
        for wanted in [HandshakeKind::Full, HandshakeKind::Resumed] {
            for device in &fleet {
                let stream = tcp(port.address()).await;
                stream.set_nodelay(true).unwrap();
                let stream = encrypt(device, stream, "localhost").await.unwrap();
                assert_eq!(
                    stream.get_ref().1.handshake_kind(),
                    Some(wanted),
                    "{version:?}"
                );
                // The ticket of TLS 1.3 precedes the CONNACK.
                let client = Client::over(
                    stream,
                    port.address(),
                    ("device", VERSION),
                    cluster.history(),
                );
                client
                    .introduce(&transient("device"))
                    .await
                    .unwrap()
                    .disconnect()
                    .await;
            }
        }
    }
}
