//! Every change is in the audit log, however its request ends and whatever `log.level` is.

use std::net::SocketAddr;

use serde_json::{Value, json};
use testkit::cluster::READY_WITHIN;
use testkit::http::request;
use testkit::{Cluster, ClusterOptions, wait_until};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::harness::access::Files;
use crate::harness::scene::options;

const RESULT: &str = "holdfast::audit";
const START: &str = "holdfast::audit::start";
const DOWNLOAD: &str = "holdfast::audit::download";
const RELOAD: &str = "holdfast::audit::reload";

const JSON: (&str, &str) = ("Content-Type", "application/json");
const USERS: &str = "/api/v1/users";
const PASSWORD: &str = "swordfish";

/// One node that logs nothing but the audit log.
fn quiet() -> ClusterOptions {
    ClusterOptions {
        nodes: 1,
        log: "off",
        ..options()
    }
}

fn log(cluster: &Cluster) -> String {
    std::fs::read_to_string(cluster.log_file(1)).unwrap()
}

/// Waits for the first line of `target` that has all of `fields`.
async fn logged(cluster: &Cluster, target: &str, fields: Value) -> Value {
    let matches = |line: &Value| {
        let mut wanted = fields.as_object().unwrap().iter();
        line["target"] == target && wanted.all(|(name, value)| line[name] == *value)
    };
    let mut found = None;
    wait_until(&format!("{target} {fields}"), READY_WITHIN, async || {
        let log = log(cluster);
        let mut lines = log.lines().flat_map(serde_json::from_str::<Value>);
        found = lines.find(matches);
        found.is_some()
    })
    .await;
    found.unwrap()
}

/// Sends a request without reading the response. Dropping the result hangs up.
async fn send(admin: SocketAddr, method: &str, path: &str, body: &str) -> TcpStream {
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {admin}\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(admin).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

/// Starts a change that takes about a second, because the node hashes 40 passwords. Returns the
/// connection and the line that records the start.
async fn start_adding_users(cluster: &Cluster) -> (TcpStream, Value) {
    let user = |number| json!({ "name": format!("user-{number}"), "password": PASSWORD });
    let body = json!({ "users": Vec::from_iter((0..40).map(user)) }).to_string();
    let connection = send(cluster.admin(1), "POST", USERS, &body).await;
    let start = logged(cluster, START, json!({ "route": USERS })).await;
    (connection, start)
}

async fn result_of(cluster: &Cluster, start: &Value) -> Value {
    let same_request = json!({ "request_id": start["request_id"] });
    logged(cluster, RESULT, same_request).await
}

#[tokio::test]
async fn a_change_completes_and_is_audited_although_the_caller_hangs_up() {
    let name = "a_change_completes_and_is_audited_although_the_caller_hangs_up";
    let cluster = Cluster::start(name, quiet()).await;
    let (connection, start) = start_adding_users(&cluster).await;
    drop(connection);
    let added = result_of(&cluster, &start).await;
    assert_eq!(added["result"], 200, "{added}");
    assert!(added["body"].as_str().unwrap().contains("user-39"));

    let route = format!("{USERS}/user-7");
    let connection = send(cluster.admin(1), "DELETE", &route, "").await;
    let start = logged(&cluster, START, json!({ "route": route })).await;
    drop(connection);
    let removed = result_of(&cluster, &start).await;
    assert_eq!(removed["result"], 200, "{removed}");
    assert_eq!(removed["who"], "loopback");
    assert_eq!(removed["message"], "admin request");

    let users = request(cluster.admin(1), ("GET", USERS), &[], "").await;
    assert!(users.body.contains("\"user-39\"") && !users.body.contains("\"user-7\""));
    assert!(!log(&cluster).contains(PASSWORD));
}

#[tokio::test]
async fn a_change_is_recorded_before_a_kill_can_interrupt_it() {
    let name = "a_change_is_recorded_before_a_kill_can_interrupt_it";
    let mut cluster = Cluster::start(name, quiet()).await;
    let (_connection, start) = start_adding_users(&cluster).await;
    cluster.kill(1);
    assert_eq!(start["who"], "loopback");
    assert_eq!(start["method"], "POST");
    assert!(start["body"].as_str().unwrap().contains("user-39"));
}

#[tokio::test]
async fn a_change_has_a_result_although_the_node_stops() {
    let name = "a_change_has_a_result_although_the_node_stops";
    let mut cluster = Cluster::start(name, quiet()).await;
    let (_connection, start) = start_adding_users(&cluster).await;
    cluster.terminate_and_wait(1).await;
    assert!(result_of(&cluster, &start).await["result"].is_u64());
}

#[tokio::test]
async fn a_line_identifies_the_change_without_secrets() {
    let name = "a_line_identifies_the_change_without_secrets";
    let cluster = Cluster::start(name, quiet()).await;
    let call = async |method: &str, path: &str, body: &str| {
        let response = request(cluster.admin(1), (method, path), &[JSON], body).await;
        response.status
    };

    let path = format!("/api/v1/retained?filter=a%2F%23&token={PASSWORD}");
    assert_eq!(call("DELETE", &path, "").await, 400);
    let query = json!({ "query": "filter=a%2F%23&token=(not shown)", "result": 400 });
    logged(&cluster, RESULT, query).await;

    let message = json!({ "topic": "a/b", "payload": PASSWORD }).to_string();
    assert_eq!(call("POST", "/api/v1/publish", &message).await, 200);
    let published = logged(&cluster, RESULT, json!({ "route": "/api/v1/publish" })).await;
    assert!(published["body"].as_str().unwrap().contains("a/b"));

    assert_eq!(call("POST", "/api/v1/backup", "{}").await, 200);
    let download = logged(&cluster, DOWNLOAD, json!({ "complete": true })).await;
    assert_eq!(result_of(&cluster, &download).await["result"], 200);

    let level = r#"{"level":"holdfast::audit=off"}"#;
    assert_eq!(call("PUT", "/api/v1/log/level", level).await, 200);
    logged(&cluster, START, json!({ "body": level, "who": "loopback" })).await;
    assert!(!log(&cluster).contains(PASSWORD));
}

#[tokio::test]
async fn reloads_by_signal_and_by_file_change_are_audited() {
    let name = "reloads_by_signal_and_by_file_change_are_audited";
    let files = Files::new();
    files.write("tokens", "admin 0123456789abcdef");
    files.write("bans", "");
    let options = ClusterOptions {
        admin: files.key("token_file", "tokens"),
        auth: files.key("ban_file", "bans"),
        limits: "sessions_max = 5",
        ..quiet()
    };
    let mut cluster = Cluster::start(name, options).await;

    files.write("bans", "user:mallory");
    files.write("tokens", "no role");
    let bans = json!({ "trigger": "file", "what": "auth", "applied": true });
    logged(&cluster, RELOAD, bans).await;
    let tokens = json!({ "trigger": "file", "what": "admin.token_file", "applied": false });
    logged(&cluster, RELOAD, tokens).await;

    cluster.reconfigure(1, |text| {
        text.replace("sessions_max = 5", "sessions_max = 6")
    });
    cluster.hang_up(1);
    let limits = json!({ "trigger": "signal", "changed": "limits.sessions_max", "applied": true });
    logged(&cluster, RELOAD, limits).await;
}
