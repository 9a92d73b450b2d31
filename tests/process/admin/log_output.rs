//! Neither a log collector that stops reading nor a client that causes lines stops a node.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::process::Command;
use std::sync::{Arc, Mutex};

use codec::{ProtocolVersion, ReasonCode};
use serde_json::Value;
use testkit::cluster::READY_WITHIN;
use testkit::{Client, Cluster, ClusterOptions, wait_until};

use crate::harness::access::{Files, add_users, connected, counted, refused, transient};
use crate::harness::launcher::node_after;

const DROPPED: &str = "holdfast_log_lines_dropped_total";
const V5: ProtocolVersion = ProtocolVersion::V5;
const ALICE: (&str, &str) = ("alice", "pencil");

fn with_password(files: &Files, options: ClusterOptions) -> ClusterOptions {
    files.passwords(&[ALICE]);
    ClusterOptions {
        auth: files.key("password_file", "passwd") + "anonymous = false",
        ..options
    }
}

/// Starts a node that logs to a pipe, and makes it log more than the pipe and its queue hold. Returns
/// the unread pipe, and a client that connected first.
async fn stalled(name: &'static str, files: &Files) -> (Cluster, File, Client) {
    let path = files.path("pipe");
    assert!(
        Command::new("mkfifo")
            .arg(&path)
            .status()
            .unwrap()
            .success()
    );
    // Opening both ends does not wait for the node.
    let pipe = File::options().read(true).write(true).open(&path).unwrap();
    let options = ClusterOptions {
        // The rate limit does not apply at this level.
        log: "debug",
        ..node_after(files, &format!("exec 2>'{}'", path.display()))
    };
    let cluster = Cluster::start(name, with_password(files, options)).await;
    let client = connected(&cluster, 1, &transient("pad", V5, ALICE)).await;
    let user = "u".repeat(60_000);
    for _ in 0..100 {
        let lamp = transient("lamp", V5, (&user, "old"));
        assert!(refused(&cluster, 1, &lamp).await.is_some());
    }
    assert!(counted(&cluster, 1, DROPPED, &[("reason", "output")]).await > 0.0);
    (cluster, pipe, client)
}

#[tokio::test]
async fn a_stalled_log_collector_stops_no_client_and_loses_no_audit_line() {
    let name = "a_stalled_log_collector_stops_no_client_and_loses_no_audit_line";
    let files = Files::new();
    let (cluster, pipe, mut client) = stalled(name, &files).await;
    assert!(!client.publish_qos1(1, "door", "open").await.is_error());
    add_users(cluster.admin(1), ["carol"]).await;
    assert!(cluster.is_ready(1).await);

    let lines = Arc::new(Mutex::new(Vec::<Value>::new()));
    let collected = Arc::clone(&lines);
    std::thread::spawn(move || {
        for line in BufReader::new(pipe).lines() {
            let line = serde_json::from_str(&line.unwrap()).unwrap();
            collected.lock().unwrap().push(line);
        }
    });
    let find = |field: &str, value: &str| {
        let lines = lines.lock().unwrap();
        lines.iter().find(|line| line[field] == value).cloned()
    };
    let report = || find("message", "dropped log lines that could not be written");
    wait_until("the report", READY_WITHIN, async || report().is_some()).await;
    let dropped = counted(&cluster, 1, DROPPED, &[("reason", "output")]).await;
    assert_eq!(report().unwrap()["lines"].as_f64(), Some(dropped));
    assert_eq!(report().unwrap()["audit_lines"], 0);
    let audit = find("target", "holdfast::audit").unwrap();
    assert_eq!(audit["route"], "/api/v1/users");
}

#[tokio::test]
async fn a_stalled_log_collector_does_not_prevent_the_exit() {
    let name = "a_stalled_log_collector_does_not_prevent_the_exit";
    let files = Files::new();
    let (mut cluster, _pipe, _client) = stalled(name, &files).await;
    cluster.terminate_and_wait(1).await;
}

#[tokio::test]
async fn a_stalled_log_collector_that_resumes_during_the_exit_gets_the_last_line() {
    let name = "a_stalled_log_collector_that_resumes_during_the_exit_gets_the_last_line";
    let files = Files::new();
    let (mut cluster, both_ends, _client) = stalled(name, &files).await;
    let pipe = File::open(files.path("pipe")).unwrap();
    drop(both_ends);
    cluster.terminate(1);
    let is_closed = async || cluster.get(1, "/livez").await.is_none();
    wait_until("the admin port closes", READY_WITHIN, is_closed).await;
    let log = std::io::read_to_string(pipe).unwrap();
    assert!(log.lines().last().unwrap().contains("\"stopped\""));
}

#[tokio::test]
async fn repeated_log_lines_are_suppressed_counted_and_reported() {
    const ATTEMPTS: u32 = 300;
    let name = "repeated_log_lines_are_suppressed_counted_and_reported";
    let files = Files::new();
    let mut cluster = Cluster::start(name, with_password(&files, node_after(&files, ""))).await;
    for _ in 0..ATTEMPTS {
        let code = refused(&cluster, 1, &transient("lamp", V5, ("", ""))).await;
        assert!(code.is_some_and(ReasonCode::is_error));
    }
    // The flood does not hide a rejection with another cause.
    refused(&cluster, 1, &transient("pad", V5, ("alice", "old"))).await;
    let suppressed = counted(&cluster, 1, DROPPED, &[("reason", "rate_limit")]).await;
    cluster.terminate_and_wait(1).await;

    let log = std::fs::read_to_string(cluster.log_file(1)).unwrap();
    let lines = log.lines().map(|line| serde_json::from_str(line).unwrap());
    let lines: Vec<Value> = lines.collect();
    let written = |id: &str| lines.iter().filter(|it| it["client_id"] == id).count();
    assert_eq!(written("pad"), 1);
    assert!(suppressed > 0.0);
    assert_eq!(written("lamp") as f64 + suppressed, f64::from(ATTEMPTS));
    let reports = lines.iter().filter(|line| {
        let kind = line["kind"].as_str();
        kind.is_some_and(|kind| kind.starts_with("CONNECT rejected"))
    });
    let reported: f64 = reports.map(|line| line["lines"].as_f64().unwrap()).sum();
    assert_eq!(reported, suppressed);
}
