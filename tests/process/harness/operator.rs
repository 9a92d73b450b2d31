//! Operator commands and queries for nodes that join, leave or remain idle.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;
use testkit::cluster::{READY_WITHIN, RESPONSE_TIMEOUT};
use testkit::{Cluster, NodeId, http, let_pass, wait_until};

use crate::cli::commands::{Ran, run};

/// Each attempt starts a process.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Runs a command against a node, and records the result in the test's history.
pub(crate) async fn command(cluster: &Cluster, node: NodeId, line: &str) -> Ran {
    let url = format!("http://{}", cluster.admin(node));
    let arguments: Vec<&str> = line.split(' ').chain(["--url", &url]).collect();
    let ran = run(&arguments).await;
    let first = ran.out.lines().next().unwrap_or_default();
    let text = format!("node {node}: holdfast {line}: {first}{}", ran.error.trim());
    cluster.history().note(text);
    ran
}

/// Repeats a command until it succeeds: a node refuses changes while it has no lease.
pub(crate) async fn insist(cluster: &Cluster, node: NodeId, line: &str) {
    wait_until(&format!("`{line}` succeeds"), READY_WITHIN, async || {
        let succeeded = command(cluster, node, line).await.code == 0;
        if !succeeded {
            let_pass(RETRY_INTERVAL).await;
        }
        succeeded
    })
    .await;
}

/// The command that adds or moves these nodes.
pub(crate) fn add(cluster: &Cluster, nodes: &[NodeId]) -> String {
    let peers: Vec<String> = nodes.iter().map(|node| cluster.peer(*node)).collect();
    format!("members add {}", peers.join(" "))
}

/// The command that removes these nodes, without waiting for the result.
pub(crate) fn remove(nodes: &[NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    format!("members remove {} --wait 0", ids.join(" "))
}

/// `GET /api/v1/cluster`; null if the node does not respond with it.
pub(crate) async fn overview(cluster: &Cluster, node: NodeId) -> Value {
    let url = format!("http://{}", cluster.admin(node));
    let ran = run(&["status", "--json", "--url", &url]).await;
    serde_json::from_str(&ran.out).unwrap_or_default()
}

/// Waits until `asked` lists exactly these nodes, each as a member that votes in every shard.
pub(crate) async fn wait_members(cluster: &Cluster, asked: NodeId, members: &[NodeId]) {
    let shards = cluster.shards();
    let wanted = members.iter().map(|id| format!("{id} member in {shards}"));
    let (wanted, mut last) = (Vec::from_iter(wanted), Vec::new());
    let what = format!("node {asked} lists the members {members:?}");
    wait_until(&what, READY_WITHIN, async || {
        let overview = overview(cluster, asked).await;
        let nodes = overview["nodes"].as_array().into_iter().flatten();
        let listed = Vec::from_iter(nodes.map(|node| {
            let membership = node["membership"].as_str().unwrap_or_default();
            format!("{} {membership} in {}", node["id"], node["shards_voted_in"])
        }));
        if listed != last {
            let text = format!("node {asked} lists {listed:?}");
            cluster.history().note(text);
            last = listed;
        }
        if last != wanted {
            let_pass(RETRY_INTERVAL).await;
        }
        last == wanted
    })
    .await;
}

/// Waits until `node` lists exactly `count` offline clients. Until a disconnection is recorded,
/// messages for the session are in flight instead of queued.
pub(crate) async fn wait_offline(cluster: &Cluster, node: NodeId, count: usize) {
    let path = "/api/v1/clients?filter=connected=false&limit=1000";
    wait_until("the clients are offline", READY_WITHIN, async || {
        let (_, body) = cluster.get(node, path).await.unwrap_or_default();
        let page: Value = serde_json::from_str(&body).unwrap_or_default();
        page["clients"].as_array().map(Vec::len) == Some(count)
    })
    .await;
}

/// Makes the node with the lowest id the leader of shard 0, which declares nodes down.
pub(crate) async fn balance_leaders(cluster: &Cluster) {
    let first = cluster.running()[0];
    wait_until("the first node leads shard 0", READY_WITHIN, async || {
        insist(cluster, first, "leader balance").await;
        cluster.leaders().await[&0] == first
    })
    .await;
}

/// The sum of all samples of a metric; 0 if the node does not respond.
pub(crate) async fn gauge(admin: SocketAddr, name: &str) -> f64 {
    let response = http::get_within(admin, "/metrics", RESPONSE_TIMEOUT).await;
    let (_, text) = response.unwrap_or_default();
    let samples = http::parse_metrics(&text).into_iter();
    let named = samples.filter(|sample| sample.name == name);
    named.map(|sample| sample.value).sum()
}

/// Waits until a process is alive but idle, for a reason that contains `words`.
pub(crate) async fn wait_idle(admin: SocketAddr, words: &str) {
    let what = format!("the node at {admin} stays out because of {words:?}");
    wait_until(&what, READY_WITHIN, async || {
        let Some((503, body)) = http::get(admin, "/readyz?verbose").await else {
            return false;
        };
        let body: Value = serde_json::from_str(&body).unwrap();
        let stays_out = body["checks"].as_array().unwrap().iter().any(|check| {
            let reason = check["reason"].as_str().unwrap_or_default();
            check["name"] == "membership" && reason.contains(words)
        });
        stays_out
            && gauge(admin, "holdfast_node_idle").await > 0.5
            && matches!(http::get(admin, "/livez").await, Some((200, _)))
    })
    .await;
}
