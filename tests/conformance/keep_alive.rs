//! Keep Alive: how long a silent client stays connected.

use std::time::{Duration, Instant};

use codec::{Packet, ProtocolVersion, ReasonCode};
use testkit::client::PATIENCE;
use testkit::{Client, ConnectOptions};

use crate::registry::{Scene, Test};

pub(crate) const TESTS: &[Test] = &[Test {
    name: "connect/a_silent_client_is_closed_after_one_and_a_half_keep_alives",
    ids: &[
        "3.1.1: MQTT-3.1.2-24", //
        "5.0: MQTT-3.1.2-22",
    ],
    run: |scene| Box::pin(silence(scene)),
}];

/// It is not closed earlier, and a busy machine may close it somewhat later.
async fn silence(scene: Scene) {
    const KEEP_ALIVE_S: u16 = 1;
    let not_before = Duration::from_millis(1_500);
    for address in &scene.nodes {
        let id = format!("{}silent", scene.prefix.as_str());
        let options = ConnectOptions::transient(id, scene.version).keep_alive_s(KEEP_ALIVE_S);
        // The broker starts its timer after this.
        let connecting = Instant::now();
        let mut client = Client::connect_any(&[*address], &options, &scene.history).await;
        let before = client.expect_closed(PATIENCE).await;
        let took = connecting.elapsed();
        assert!(took >= not_before, "closed after {took:?}");
        let told: Vec<ReasonCode> = before
            .iter()
            .map(|packet| match packet {
                Packet::Disconnect(disconnect) => disconnect.reason_code,
                other => panic!("{other:?}"),
            })
            .collect();
        let expected: &[ReasonCode] = match scene.version {
            ProtocolVersion::V5 => &[ReasonCode::KeepAliveTimeout],
            ProtocolVersion::V31 | ProtocolVersion::V311 => &[],
        };
        assert_eq!(told, expected);
    }
}
