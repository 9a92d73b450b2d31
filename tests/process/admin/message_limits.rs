//! Messages and sessions from the admin API have the limits of those from clients.

use std::time::Duration;

use serde_json::{Value, json};
use testkit::{Cluster, ClusterOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::harness::access::{call, change};
use crate::harness::scene::options;

const LIMITS: &str = "[mqtt]\nmax_packet_size = \"8KiB\"\nmax_qos = 1\nmax_topic_levels = 3\n\
    max_topic_length = 20\nretain_available = false\nvalidate_payload_format = true\n\
    wildcard_subscriptions = false\nshared_subscriptions = false\nsubscriptions_max = 2\n\
    max_client_id_length = 30";

async fn start(name: &'static str) -> Cluster {
    let options = ClusterOptions {
        nodes: 1,
        limits: LIMITS,
        ..options()
    };
    Cluster::start(name, options).await
}

#[track_caller]
fn assert_rejected((status, problem): (u16, Value), words: &[&str]) {
    let detail = problem["detail"].as_str().unwrap_or_default();
    let is_named = words.iter().all(|word| detail.contains(word));
    assert!(
        matches!(status, 400 | 413) && is_named,
        "{words:?}: {status} {problem}"
    );
}

#[tokio::test]
async fn published_and_imported_messages_have_the_mqtt_limits() {
    let cluster = start("published_and_imported_messages_have_the_mqtt_limits").await;
    let admin = cluster.admin(1);
    let valid = json!({ "topic": "t", "qos": 1, "user_properties": vec![["", ""]; 1_024] });
    for (field, value, limit) in [
        ("payload", json!("x".repeat(4_000)), "mqtt.max_packet_size"),
        ("qos", json!(2), "mqtt.max_qos"),
        ("topic", json!("a/b/c/d"), "mqtt.max_topic_levels"),
        ("topic", json!("t".repeat(21)), "mqtt.max_topic_length"),
        ("retain", json!(true), "mqtt.retain_available"),
        (
            "user_properties",
            json!(vec![["", ""]; 1_025]),
            "at most 1024",
        ),
        (
            "payload_base64",
            json!("/w=="),
            "mqtt.validate_payload_format",
        ),
    ] {
        let mut message = valid.clone();
        (message[field], message["payload_is_utf8"]) = (value, json!(true));
        assert_rejected(call(admin, ("POST", "/publish"), &message).await, &[limit]);
        let session = json!({ "queue": [{ "message": valid }, { "message": message }] });
        assert_rejected(
            call(admin, ("PUT", "/sessions/s"), &session).await,
            &["queue.1", limit],
        );
    }
    change(admin, ("POST", "/publish"), &valid).await;
    let session = json!({ "queue": [{ "message": valid }] });
    assert_eq!(
        change(admin, ("PUT", "/sessions/s"), &session).await["created"],
        true
    );
}

#[tokio::test]
async fn an_imported_session_has_the_mqtt_limits() {
    let cluster = start("an_imported_session_has_the_mqtt_limits").await;
    let import = async |id: &str, session: Value| {
        call(
            cluster.admin(1),
            ("PUT", &format!("/sessions/{id}")),
            &session,
        )
        .await
    };
    for (filter, limit) in [
        ("a/#", "mqtt.wildcard_subscriptions"),
        ("$share/g/a", "mqtt.shared_subscriptions"),
    ] {
        let session = json!({ "subscriptions": [{ "filter": filter, "qos": 1 }] });
        assert_rejected(import("s", session).await, &[filter, limit]);
    }
    let queued = json!({ "message": { "topic": "t", "qos": 1 }, "identifiers": [1, 2, 3] });
    assert_rejected(
        import("s", json!({ "queue": [queued] })).await,
        &["identifiers"],
    );
    assert_rejected(
        import(&"c".repeat(31), json!({})).await,
        &["mqtt.max_client_id_length"],
    );
    assert_eq!(import(&"c".repeat(30), json!({})).await.0, 200);
}

#[tokio::test]
async fn a_large_import_waits_for_another_one_before_it_sends_its_body() {
    let cluster = start("a_large_import_waits_for_another_one_before_it_sends_its_body").await;
    let admin = cluster.admin(1);
    let announce = async || {
        let head = format!(
            "PUT /api/v1/sessions/large HTTP/1.1\r\nHost: {admin}\r\nContent-Type: application/json\r\n\
             Content-Length: 30000000\r\nExpect: 100-continue\r\n\r\n"
        );
        let mut stream = TcpStream::connect(admin).await.unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        stream
    };
    let is_asked_for_body = async |stream: &mut TcpStream| {
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        status == *b"HTTP/1.1 100"
    };
    let mut first = announce().await;
    assert!(is_asked_for_body(&mut first).await);
    change(admin, ("PUT", "/sessions/small"), &json!({})).await;
    let mut second = announce().await;
    timeout(Duration::from_millis(500), second.read_u8())
        .await
        .unwrap_err();
    drop(first);
    assert!(is_asked_for_body(&mut second).await);
}
