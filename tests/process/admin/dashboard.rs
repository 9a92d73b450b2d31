//! Tests the dashboard in a real browser, which `dashboard.js` drives.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use testkit::{
    Client, Cluster, ClusterOptions, ConnectOptions, NodeId, let_pass, skip, wait_until,
};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::incidents::stage_incidents;
use crate::harness::scene::{options, payloads, publish_all, publisher};

const STEP_TIMEOUT: Duration = Duration::from_secs(180);
const VIEWER: &str = "viewer-token-0123456789";
const ADMIN: &str = "admin-token-0123456789";
/// A client ID that the dashboard must escape.
const MARKUP: &str = "<i>sensor</i>";

/// Finds Chromium or Chrome in `PATH`.
fn chromium() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let names = ["chromium", "chromium-browser", "google-chrome"];
    let directories = std::env::split_paths(&path);
    let mut candidates = directories.flat_map(|directory| names.map(|name| directory.join(name)));
    candidates.find(|candidate| candidate.is_file())
}

/// Creates more than one page of sessions with queued messages. The last has the longest queue.
async fn fill(cluster: &Cluster) {
    for number in 0..60 {
        let name = format!("press-{number:02}");
        let name = if number == 0 { MARKUP } else { &name };
        let options = ConnectOptions::persistent(name, ProtocolVersion::V5);
        let mut client = Client::connect_any(&[cluster.mqtt(2)], &options, cluster.history()).await;
        client.subscribe("for/#", Qos::AtLeastOnce).await;
        client
            .subscribe(&format!("only/{number}"), Qos::AtLeastOnce)
            .await;
        client.disconnect().await;
    }
    // Until a disconnection is committed, new messages are in flight instead of queued.
    wait_until("all sessions are offline", STEP_TIMEOUT, async || {
        let mut offline = 0.0;
        for node in cluster.ids() {
            offline += cluster
                .metric(node, "holdfast_sessions", ("state", "disconnected"))
                .await;
        }
        offline > 59.5
    })
    .await;
    let mut source = publisher(cluster, 3, "source", ProtocolVersion::V5).await;
    let few = payloads("m", 0..3);
    publish_all(&mut source, Qos::AtLeastOnce, "for/markup", &few).await;
    publish_all(&mut source, Qos::AtLeastOnce, "only/59", &few).await;
    source.disconnect().await;
}

/// Generates traffic for the charts in the screenshots.
async fn keep_busy(cluster: &Cluster, tasks: &mut JoinSet<()>) {
    for number in 1..9 {
        let topic = format!("line/{number}/pressure");
        let node = NodeId::try_from(number % 3 + 1).unwrap();
        let options = ConnectOptions::transient(format!("panel-{number}"), ProtocolVersion::V5);
        let mut panel =
            Client::connect_any(&[cluster.mqtt(node)], &options, cluster.history()).await;
        panel.subscribe(&topic, Qos::AtMostOnce).await;
        let name = format!("line-{number}");
        let mut source = publisher(cluster, node, &name, ProtocolVersion::V5).await;
        tasks.spawn(async move {
            for round in 0..u64::MAX {
                let few = payloads("p", 0..2 + (round / 40 + number) % 4 * 2);
                publish_all(&mut source, Qos::AtLeastOnce, &topic, &few).await;
                let_pass(Duration::from_millis(100)).await;
            }
        });
        tasks.spawn(async move { while panel.recv().await.is_ok() {} });
    }
}

fn with_tokens_and_bridge(directory: &Path, hub: &Cluster) -> ClusterOptions {
    let tokens = directory.join("tokens");
    std::fs::write(
        &tokens,
        format!("viewer {VIEWER} vera\nadmin {ADMIN} alice\n"),
    )
    .unwrap();
    let url = format!("mqtt://{}", hub.mqtt(1));
    // The hub has no such route, so the sink fails once it has a message.
    let sink = format!(
        "[[sink]]\nname = \"archive\"\nurl = \"http://{}/absent\"\ntopics = [\"archive/#\"]\n",
        hub.admin(1)
    );
    ClusterOptions {
        admin: format!("token_file = \"{}\"", tokens.display()),
        auth: format!(
            "anonymous = true\n[[bridge]]\nname = \"hub\"\nurl = {url:?}\ntopics = [\"up/#\"]\n{sink}"
        ),
        ..options()
    }
}

#[tokio::test]
async fn the_dashboard_supports_daily_tasks_and_shows_the_cause_of_incidents() {
    let name = "the_dashboard_supports_daily_tasks_and_shows_the_cause_of_incidents";
    let modules = std::env::var("HOLDFAST_NODE_MODULES").unwrap_or_default();
    let (Some(chromium), false) = (chromium(), modules.is_empty()) else {
        return skip(
            name,
            "requires Chromium, and playwright-core in HOLDFAST_NODE_MODULES",
        );
    };
    let hub = Cluster::start(
        name,
        ClusterOptions {
            nodes: 1,
            ..options()
        },
    )
    .await;
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(name, with_tokens_and_bridge(directory.path(), &hub)).await;
    fill(&cluster).await;

    let screenshots = std::env::var("HOLDFAST_TEST_PICTURES").unwrap_or_default();
    let mut busy = JoinSet::new();
    if !screenshots.is_empty() {
        keep_busy(&cluster, &mut busy).await;
    }
    let parameters = serde_json::json!({
        "url": format!("http://{}", cluster.admin(1)),
        "viewer": VIEWER,
        "admin": ADMIN,
        "markup": MARKUP,
        "screenshots": screenshots,
    });
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/process/admin/dashboard.js"
    );
    let mut browser = Command::new("node")
        .arg(script)
        .env("NODE_PATH", modules)
        .env("CHROMIUM", chromium)
        .env("DASHBOARD_TEST", parameters.to_string())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("node starts");
    let mut lines = BufReader::new(browser.stdout.take().unwrap()).lines();
    let mut expect_line = async |expected| {
        let line = timeout(STEP_TIMEOUT, lines.next_line()).await;
        let line = line.expect("the script reaches the step in time").unwrap();
        assert_eq!(line.as_deref(), Some(expected));
    };
    expect_line("stop-load").await;
    // The ACL rule that the script adds next would deny these messages and raise an alert.
    busy.shutdown().await;
    expect_line("stage-incidents").await;
    let _stuck = stage_incidents(&cluster, &mut busy).await;
    expect_line("freeze-node-1").await;
    drop(hub);
    cluster.suspend(1).await;
    expect_line("wake-node-1-and-kill-node-3").await;
    cluster.wake(1);
    cluster.wait_ready().await;
    cluster.kill(3);
    for node in [2, 1] {
        expect_line(["kill-node-1", "kill-node-2"][usize::from(node - 1)]).await;
        cluster.kill(node);
    }
    let status = timeout(STEP_TIMEOUT, browser.wait()).await;
    assert!(status.expect("the script exits in time").unwrap().success());
}
