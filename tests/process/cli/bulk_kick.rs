//! `holdfast sessions kick --filter` spares the broker's own sessions, and clients that return meanwhile.

use codec::{ProtocolVersion, Qos};
use serde_json::Value;
use testkit::cluster::READY_WITHIN;
use testkit::ports::Port;
use testkit::{Cluster, ConnectOptions, http, wait_until};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::commands::{ask, ask_json};
use crate::harness::access::{change, cluster, connected};
use crate::harness::scene::publisher;

const VERSION: ProtocolVersion = ProtocolVersion::V5;
const GROUP: &str = "$admin/$share/workers/jobs";
const BRIDGE: &str = "$bridge/hq/out";

/// The IDs of the clients that a query selects and that have one stored message.
async fn with_backlog(cluster: &Cluster, query: &str) -> Vec<String> {
    let route = format!("/clients?{query}");
    let page = change(cluster.admin(1), ("GET", &route), &Value::Null).await;
    let clients = page["clients"].as_array().unwrap().iter();
    let count = |client: &Value, field| client["session"][field].as_u64().unwrap_or(0);
    clients
        .filter(|client| count(client, "queued") + count(client, "in_flight") == 1)
        .map(|client| client["client_id"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test]
async fn a_bulk_purge_keeps_declared_groups_and_bridge_backlogs() {
    let name = "a_bulk_purge_keeps_declared_groups_and_bridge_backlogs";
    let remote = Port::reserve();
    let bridge = format!(
        "[[bridge]]\nname = \"hq\"\nurl = \"mqtt://{}\"\ntopics = [\"jobs out 1\"]",
        remote.address()
    );
    let cluster = cluster(name, 1, bridge).await;
    let admin = cluster.admin(1);
    ask(admin, &["groups", "declare", "$share/workers/jobs"]).await;
    let mut old = connected(&cluster, 1, &ConnectOptions::persistent("old", VERSION)).await;
    old.subscribe("jobs", Qos::AtLeastOnce).await;
    old.disconnect().await;
    let mut source = publisher(&cluster, 1, "source", VERSION).await;
    source.publish_qos1(1, "jobs", "job").await;
    wait_until("the client is offline", READY_WITHIN, async || {
        with_backlog(&cluster, "filter=client=old,connected=false").await == ["old"]
    })
    .await;
    assert_eq!(with_backlog(&cluster, "").await, [GROUP, BRIDGE, "old"]);

    // The command deletes whatever the node lists.
    let listed = with_backlog(&cluster, "filter=client=*").await;
    for filter in ["connected=false", "client=*"] {
        let kicked = ask_json(admin, &["sessions", "kick", "--filter", filter, "--purge"]).await;
        assert_eq!(with_backlog(&cluster, "").await, [GROUP, BRIDGE]);
        assert_eq!(kicked["done"], 1, "{filter}");
    }
    assert_eq!(listed, ["old"]);

    let included = with_backlog(&cluster, "filter=client=*&include_internal=true").await;
    assert_eq!(included, [GROUP, BRIDGE]);
    ask(
        admin,
        &["sessions", "kick", "--filter", "client=$admin/*", "--purge"],
    )
    .await;
    assert_eq!(with_backlog(&cluster, "").await, [BRIDGE]);
}

#[tokio::test]
async fn a_bulk_purge_spares_a_client_that_returns_after_it_was_listed() {
    let name = "a_bulk_purge_spares_a_client_that_returns_after_it_was_listed";
    let cluster = cluster(name, 1, String::new()).await;
    let [gone, returning] = ["gone", "returning"].map(|id| ConnectOptions::persistent(id, VERSION));
    for options in [&gone, &returning] {
        connected(&cluster, 1, options).await.disconnect().await;
    }
    wait_until("both clients are offline", READY_WITHIN, async || {
        let route = ("GET", "/clients?filter=connected=false");
        change(cluster.admin(1), route, &Value::Null).await["clients"][1].is_object()
    })
    .await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut returned = None;
    // Relays the requests of the command, and connects the second client while the first is deleted.
    let relay = async {
        loop {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            let request = lines.next_line().await.unwrap().unwrap();
            while !lines.next_line().await.unwrap().unwrap().is_empty() {}
            let words = Vec::from_iter(request.split(' '));
            if request.starts_with("DELETE /api/v1/sessions/gone") {
                returned = Some(connected(&cluster, 1, &returning).await);
            }
            let answer = http::request(cluster.admin(1), (words[0], words[1]), &[], "").await;
            let (status, body) = (answer.status, answer.body);
            let response = format!("HTTP/1.1 {status} \r\nconnection: close\r\n\r\n{body}");
            lines
                .get_mut()
                .write_all(response.as_bytes())
                .await
                .unwrap();
        }
    };
    let kick = ["sessions", "kick", "--filter", "connected=false", "--purge"];
    tokio::select! {
        kicked = ask_json(listener.local_addr().unwrap(), &kick) => assert_eq!(kicked["done"], 1),
        () = relay => {}
    }
    assert_eq!(returned.unwrap().ping_barrier().await, []);
}
