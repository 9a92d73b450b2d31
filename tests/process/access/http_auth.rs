//! `auth.http`: authentication by an HTTP service.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use codec::{ProtocolVersion, Qos, ReasonCode};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::harness::access::{cluster, connected, refused, transient};
use crate::harness::exchange::Sent;

const V5: ProtocolVersion = ProtocolVersion::V5;

/// A web service. Answers each login as the password says, `STATUS BODY`, and anything else by 200.
#[derive(Clone, Default)]
pub(crate) struct Service {
    asked: Arc<AtomicUsize>,
    requests: Arc<Mutex<Vec<Value>>>,
}

impl Service {
    pub(crate) async fn start(&self) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let this = self.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let this = this.clone();
                tokio::spawn(async move { this.serve(stream).await });
            }
        });
        address
    }

    /// What it was sent as a collector of OpenTelemetry.
    pub(crate) fn spans(&self) -> Vec<Value> {
        let requests = self.requests.lock().unwrap();
        let spans = requests.iter().flat_map(|request| {
            let spans = &request["resourceSpans"][0]["scopeSpans"][0]["spans"];
            spans.as_array().cloned().unwrap_or_default()
        });
        spans.collect()
    }

    /// One request after the other, until the client has gone.
    async fn serve(&self, mut stream: TcpStream) -> Option<()> {
        let mut read = Vec::new();
        loop {
            let (head, length) = loop {
                let text = String::from_utf8_lossy(&read).into_owned();
                if let Some((head, body)) = text.split_once("\r\n\r\n") {
                    let length = head.lines().find_map(|line| {
                        let (name, value) = line.split_once(':')?;
                        let is_length = name.eq_ignore_ascii_case("content-length");
                        is_length.then(|| value.trim().parse::<usize>().unwrap())
                    });
                    let length = length.unwrap();
                    if body.len() >= length {
                        break (head.len() + 4, length);
                    }
                }
                if stream.read_buf(&mut read).await.ok()? == 0 {
                    return None;
                }
            };
            let question: Value = serde_json::from_slice(&read[head..head + length]).unwrap();
            read.drain(..head + length);
            self.asked.fetch_add(1, Ordering::SeqCst);
            let password = question["password"].as_str().unwrap_or("200 ").to_owned();
            self.requests.lock().unwrap().push(question);
            let (status, body) = password.split_once(' ').unwrap();
            let length = body.len();
            let answer = format!("HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{body}");
            stream.write_all(answer.as_bytes()).await.ok()?;
        }
    }
}

#[tokio::test]
async fn a_service_decides_who_is_let_in_and_what_they_may_do() {
    let name = "a_service_decides_who_is_let_in_and_what_they_may_do";
    let service = Service::default();
    let address = service.start().await;
    let auth = format!(
        "anonymous = false\nhttp = {{ url = \"http://{address}/mqtt\", cache = \"1h\" }}\n"
    );
    let cluster = cluster(name, 1, auth).await;
    let login = |client: &str, password: &str| transient(client, V5, ("alice", password));

    let rules = r#"200 {"result":"allow","acl":[{"permission":"allow","action":"all","topic":"of/${clientid}/#"}]}"#;
    let mut client = connected(&cluster, 1, &login("c1", rules)).await;
    let question = service.requests.lock().unwrap()[0].clone();
    assert_eq!(question["username"], "alice");
    assert_eq!(
        (&question["clientid"], &question["peerhost"]),
        (&"c1".into(), &"127.0.0.1".into())
    );
    client.subscribe("of/c1/+", Qos::AtLeastOnce).await;
    Sent::new("elsewhere", "no", Qos::AtMostOnce)
        .publish(&mut client, 1)
        .await;
    Sent::new("of/c1/x", "yes", Qos::AtMostOnce)
        .publish(&mut client, 1)
        .await;
    assert_eq!(client.take_message().await.payload, "yes");

    // The same again is not asked again, and another client is.
    connected(&cluster, 1, &login("c1", rules)).await;
    assert_eq!(service.asked.load(Ordering::SeqCst), 1);
    connected(&cluster, 1, &login("c2", "200 ")).await;
    assert_eq!(service.asked.load(Ordering::SeqCst), 2);

    let denied = refused(&cluster, 1, &login("c3", "200 deny")).await;
    assert_eq!(denied, Some(ReasonCode::BadUserNameOrPassword));
    let away = refused(&cluster, 1, &login("c4", "500 ")).await;
    assert_eq!(away, Some(ReasonCode::ServerUnavailable));
}
