//! Text from clients can neither control the operator's terminal nor forge a line.

use std::process::Stdio;

use codec::{ProtocolVersion, Qos};
use serde_json::Value;
use testkit::cluster::READY_WITHIN;
use testkit::{Cluster, ClusterOptions, ConnectOptions, wait_until};
use tokio::process::Command;
use tokio::time::timeout;

use super::commands::{ask, run};
use crate::harness::access::connected;
use crate::harness::scene::options;

/// ESC, a line feed, DEL, CSI, a line separator and a right-to-left override.
const RAW: &str = "a\x1b[2J\nforged\x7f\u{9b}\u{2028}\u{202e}";
const ESCAPED: &str = r"a\u001b[2J\nforged\u007f\u009b\u2028\u202e";

async fn single_node(name: &'static str) -> Cluster {
    let options = ClusterOptions {
        nodes: 1,
        ..options()
    };
    Cluster::start(name, options).await
}

/// Asserts that `text` contains [`RAW`] only in its escaped form.
#[track_caller]
fn assert_escaped(text: &str) {
    assert!(text.contains(ESCAPED), "{text:?}");
    let has_raw = text.contains(['\x1b', '\x7f', '\u{9b}', '\u{2028}', '\u{202e}']);
    assert!(!has_raw && !text.contains("\nforged"), "{text:?}");
}

async fn retain(cluster: &Cluster, topic: &str, payload: &str) {
    let url = format!("mqtt://{}", cluster.mqtt(1));
    let ran = run(&[
        "publish", topic, "-r", "-q", "1", "-m", payload, "--url", &url,
    ])
    .await;
    assert_eq!(ran.code, 0, "{}", ran.error);
}

/// Runs `holdfast` on a pseudoterminal, and returns what the terminal receives.
async fn on_terminal(arguments: &[&str]) -> String {
    let line = format!("'{}' {}", options().binary.display(), arguments.join(" "));
    let mut script = Command::new("script");
    script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
    script.stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(READY_WITHIN, script.output()).await.unwrap();
    let output = output.expect("`script` from util-linux is installed");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn names_are_escaped_in_text_and_json() {
    let cluster = single_node("names_are_escaped_in_text_and_json").await;
    let admin = cluster.admin(1);
    let options = ConnectOptions::persistent(RAW, ProtocolVersion::V5);
    let mut client = connected(&cluster, 1, &options).await;
    client.subscribe(RAW, Qos::AtLeastOnce).await;
    retain(&cluster, RAW, "payload").await;
    let group = format!("$share/{RAW}/t");
    for command in ["show", "declare", "show", "remove"] {
        assert_escaped(&ask(admin, &["groups", command, &group]).await);
    }
    for command in [
        &["sessions", "list"][..],
        &["sessions", "show", RAW],
        &["subscriptions", "list"],
        &["topics", "match", RAW],
        &["retained", "list"],
    ] {
        assert_escaped(&ask(admin, command).await);
        assert_escaped(&ask(admin, &[command, &["--json"]].concat()).await);
    }
    let json = ask(admin, &["sessions", "list", "--json"]).await;
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["clients"][0]["client_id"], RAW);
}

#[tokio::test]
async fn a_payload_is_escaped_on_a_terminal_and_exact_in_a_pipe() {
    let cluster = single_node("a_payload_is_escaped_on_a_terminal_and_exact_in_a_pipe").await;
    retain(&cluster, "t", RAW).await;
    let mqtt = format!("mqtt://{}", cluster.mqtt(1));
    let admin = format!("http://{}", cluster.admin(1));
    let subscribe = ["subscribe", "t", "--count", "1", "--url", &mqtt];
    let get = ["retained", "get", "t", "--url", &admin];
    assert_eq!(run(&subscribe).await.out, format!("t {RAW}\n"));
    assert_eq!(run(&get).await.out, format!("{RAW}\n"));
    assert_escaped(&on_terminal(&subscribe).await);
    assert_escaped(&on_terminal(&get).await);
}

#[tokio::test]
async fn an_error_is_one_escaped_line() {
    let ran = run(&["backup", "verify", RAW]).await;
    assert_escaped(&ran.error);
    assert_eq!(ran.error.lines().count(), 1, "{:?}", ran.error);
}

#[tokio::test]
async fn a_logged_value_is_escaped_in_both_formats() {
    let mut cluster = single_node("a_logged_value_is_escaped_in_both_formats").await;
    // The error about this unknown key is logged with `%`.
    let unknown_key = format!("[limits]\n\"{ESCAPED}\" = 1");
    for format in ["json", "text"] {
        cluster.kill(1);
        cluster.configure(1, |text| {
            let text = text.replace(&unknown_key, "[limits]");
            text.replace("format = \"json\"", &format!("format = \"{format}\""))
        });
        let start = std::fs::read(cluster.log_file(1)).unwrap().len();
        cluster.restart_all().await;
        cluster.reconfigure(1, |text| text.replace("[limits]", &unknown_key));
        cluster.hang_up(1);
        let log = || {
            let log = std::fs::read(cluster.log_file(1)).unwrap();
            String::from_utf8_lossy(&log[start..]).into_owned()
        };
        wait_until("the reload fails", READY_WITHIN, async || {
            log().contains("unknown key")
        })
        .await;
        assert_escaped(&log());
    }
}
