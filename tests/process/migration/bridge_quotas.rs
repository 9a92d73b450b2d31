//! Bridges to brokers that refuse or ignore requests, and replies that copy a bridge's mark.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use bytes::BytesMut;
use codec::{
    Ack, Connack, Decoder, Limits, Packet, ProtocolVersion, Publish, Qos, ReasonCode, Suback,
};
use testkit::{Cluster, ClusterOptions, wait_until, wire};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use super::bridge_outages::{bridged, single, wait_routed, wait_state};
use super::bridge_remotes::client;
use super::bridges::IN_TIME;
use crate::harness::exchange::{Sent, take, texts};
use crate::harness::scene::{payloads, publish_all};

/// What a model of a cloud broker has seen. It ignores a SUBSCRIBE at QoS 2.
#[derive(Default)]
struct Cloud {
    /// How it responds to the next requests, last first; `None` ignores one.
    responses: Vec<Option<ReasonCode>>,
    connections: usize,
    accepted: Vec<String>,
    filters: BTreeSet<String>,
}

type Shared = Arc<Mutex<Cloud>>;

impl Cloud {
    fn respond(&mut self, packet: Packet) -> Option<Packet> {
        let mut code = || self.responses.pop().unwrap_or(Some(ReasonCode::Success));
        if let Packet::Publish(publish) = packet {
            let code = code()?;
            let payload = String::from_utf8(publish.payload.to_vec()).unwrap();
            self.accepted.extend((!code.is_error()).then_some(payload));
            return Some(Packet::Puback(Ack::new(publish.packet_id?, code)));
        }
        if let Packet::Subscribe(subscribe) = packet {
            let wanted = subscribe
                .subscriptions
                .first()
                .filter(|it| it.options.qos < Qos::ExactlyOnce)?;
            let code = code()?;
            self.filters
                .extend((!code.is_error()).then(|| wanted.filter.as_str().to_owned()));
            return Some(Packet::Suback(Suback {
                packet_id: subscribe.packet_id,
                reason_string: None,
                user_properties: Vec::new(),
                reason_codes: vec![code],
            }));
        }
        if let Packet::Connect(connect) = packet {
            self.connections += 1;
            let session_present = self.connections > 1 && !connect.clean_start;
            let connack = Connack {
                session_present,
                ..Connack::default()
            };
            return Some(Packet::Connack(Box::new(connack)));
        }
        (packet == Packet::Pingreq).then_some(Packet::Pingresp)
    }
}

async fn serve(cloud: Shared, mut stream: TcpStream) -> Option<()> {
    let (mut decoder, mut input) = (Decoder::from_client(Limits::default()), BytesMut::new());
    while stream.read_buf(&mut input).await.ok()? > 0 {
        while let Some(packet) = decoder.decode(&mut input).unwrap() {
            let response = cloud.lock().unwrap().respond(packet);
            if let Some(response) = response {
                stream
                    .write_all(&wire::encode(&response, ProtocolVersion::V5))
                    .await
                    .ok()?;
            }
        }
    }
    None
}

async fn cloud(responses: Vec<Option<ReasonCode>>) -> (Shared, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let cloud = Arc::new(Mutex::new(Cloud {
        responses,
        ..Cloud::default()
    }));
    let shared = Arc::clone(&cloud);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(Arc::clone(&shared), stream));
        }
    });
    (cloud, address)
}

async fn send(local: &Cluster, count: u64) -> Vec<String> {
    let sent = payloads("n", 0..count);
    publish_all(
        &mut client(local.mqtt(1), "source").await,
        Qos::AtLeastOnce,
        "up",
        &sent,
    )
    .await;
    sent
}

async fn expect_once(cloud: &Shared, mut sent: Vec<String>) {
    wait_until("all messages are accepted", IN_TIME, async || {
        cloud.lock().unwrap().accepted.len() >= sent.len()
    })
    .await;
    let mut accepted = cloud.lock().unwrap().accepted.clone();
    accepted.sort();
    sent.sort();
    assert_eq!(accepted, sent);
}

#[tokio::test]
async fn refused_messages_are_sent_again_on_the_same_connection_and_within_the_rate() {
    let name = "refused_messages_are_sent_again_on_the_same_connection_and_within_the_rate";
    let codes = [
        ReasonCode::QuotaExceeded,
        ReasonCode::Success,
        ReasonCode::UnspecifiedError,
    ];
    let (cloud, there) = cloud(codes.map(Some).to_vec()).await;
    let local = bridged(name, there, &["up out 1"], "max_rate = 50").await;
    let began = Instant::now();
    expect_once(&cloud, send(&local, 151).await).await;
    assert!(began.elapsed().as_secs() >= 3);
    assert_eq!(cloud.lock().unwrap().connections, 1);
    assert_eq!(wait_state(&local, "connected").await[0]["dropped"], 0);
}

#[tokio::test]
async fn a_message_that_expires_between_retries_is_dropped_and_counted() {
    let name = "a_message_that_expires_between_retries_is_dropped_and_counted";
    let (cloud, there) = cloud(vec![Some(ReasonCode::QuotaExceeded); 10_000]).await;
    let local = bridged(name, there, &["up out 1"], "").await;
    wait_state(&local, "connected").await;
    let message = Sent::new("up", "short-lived", Qos::AtLeastOnce).expires_after_s(2);
    let mut source = client(local.mqtt(1), "source").await;
    message.publish(&mut source, 1).await;
    wait_until("the message has expired", IN_TIME, async || {
        let label = ("reason", "expired");
        local
            .metric(1, "holdfast_messages_dropped_total", label)
            .await
            > 0.0
    })
    .await;
    cloud.lock().unwrap().responses.clear();
    expect_once(&cloud, send(&local, 1).await).await;
}

#[tokio::test]
async fn a_bridge_whose_requests_fail_is_stalled_until_they_succeed() {
    let name = "a_bridge_whose_requests_fail_is_stalled_until_they_succeed";
    let run = async |topic: &str, response: Option<ReasonCode>, error: &str| {
        let (cloud, there) = cloud(vec![response; 10_000]).await;
        let local = bridged(
            name,
            there,
            &[topic],
            "max_qos = 1\nresponse_timeout = \"1s\"",
        )
        .await;
        let sent = send(&local, 5).await;
        let stalled = &wait_state(&local, "stalled").await[0];
        assert!(
            stalled["last_error"].as_str().unwrap().contains(error),
            "{stalled}"
        );
        cloud.lock().unwrap().responses.clear();
        wait_state(&local, "connected").await;
        if topic.contains("out") {
            return expect_once(&cloud, sent).await;
        }
        assert!(cloud.lock().unwrap().filters.contains("down"));
    };
    tokio::join!(
        run("up out 1", None, "ignored a PUBLISH"),
        run(
            "up out 1",
            Some(ReasonCode::QuotaExceeded),
            "Quota exceeded"
        ),
        run("down in 2", None, "ignored a SUBSCRIBE"),
        run(
            "down in 2",
            Some(ReasonCode::UnspecifiedError),
            "rejected the subscription"
        ),
    );
}

#[tokio::test]
async fn a_retained_message_without_room_blocks_nothing_and_arrives_once_there_is_room() {
    let name = "a_retained_message_without_room_blocks_nothing_and_arrives_once_there_is_room";
    let options = ClusterOptions {
        limits: "retained_max = 1\n[sys_topics]\nenabled = false",
        ..single()
    };
    let hub = Cluster::start(name, options).await;
    let mut outside = client(hub.mqtt(1), "outside").await;
    Sent::new("full", "x", Qos::AtLeastOnce)
        .retained()
        .publish(&mut outside, 1)
        .await;
    outside.subscribe("up/#", Qos::AtLeastOnce).await;
    let local = bridged(name, hub.mqtt(1), &["up/# out 1"], "").await;
    wait_state(&local, "connected").await;
    let mut device = client(local.mqtt(1), "device").await;
    Sent::new("up/status", "on", Qos::AtLeastOnce)
        .retained()
        .publish(&mut device, 1)
        .await;
    let sent = send(&local, 300).await;
    assert_eq!(texts(&take(&mut outside, 300).await), sent);

    let mut operator = client(hub.mqtt(1), "operator").await;
    Sent::new("full", "", Qos::AtLeastOnce)
        .retained()
        .publish(&mut operator, 1)
        .await;
    assert_eq!(texts(&take(&mut outside, 1).await), ["on"]);
    operator.subscribe("up/status", Qos::AtLeastOnce).await;
    assert!(take(&mut operator, 1).await[0].retain);
}

#[tokio::test]
async fn a_reply_that_copies_the_user_properties_of_its_request_is_forwarded() {
    let name = "a_reply_that_copies_the_user_properties_of_its_request_is_forwarded";
    let hub = Cluster::start(name, single()).await;
    let local = bridged(name, hub.mqtt(1), &["rpc/# both 1"], "").await;
    wait_routed(&hub, "rpc/request", true).await;
    let (mut caller, mut service) = (
        client(hub.mqtt(1), "caller").await,
        client(local.mqtt(1), "service").await,
    );
    caller.subscribe("rpc/reply", Qos::AtLeastOnce).await;
    service.subscribe("rpc/request", Qos::AtLeastOnce).await;
    Sent::new("rpc/request", "1", Qos::AtLeastOnce)
        .publish(&mut caller, 1)
        .await;
    let request = take(&mut service, 1).await.remove(0);
    assert_eq!(request.properties.user_properties.len(), 1);
    let reply = Publish {
        topic: Some("rpc/reply".try_into().unwrap()),
        ..request
    };
    service
        .send_raw(&wire::encode(&Packet::Publish(reply), ProtocolVersion::V5))
        .await;
    assert_eq!(texts(&take(&mut caller, 1).await), ["1"]);
    wait_until("both messages have come back once", IN_TIME, async || {
        local
            .metric(1, "holdfast_bridge_returned_total", ("bridge", "m"))
            .await
            >= 2.0
    })
    .await;
    assert!(caller.commit_barrier().await.is_empty());
}
