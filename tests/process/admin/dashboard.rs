//! The page of a node, in a real browser.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, NodeId, let_pass, skip};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::harness::scene::{options, payloads, publish_all, publisher};

const IN_TIME: Duration = Duration::from_secs(180);
const VIEWER: &str = "viewer-token-0123456789";
const ADMIN: &str = "admin-token-0123456789";
/// A client that would be a headline if the page believed it.
const MARKUP: &str = "<i>sensor</i>";

/// Debian's, or whatever the system calls it.
fn chromium() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let names = ["chromium", "chromium-browser", "google-chrome"];
    let folders = std::env::split_paths(&path);
    let mut places = folders.flat_map(|folder| names.map(|name| folder.join(name)));
    places.find(|place| place.is_file())
}

/// More sessions than the page shows at once, with messages. The last one has the most.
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
    let mut source = publisher(cluster, 3, "source", ProtocolVersion::V5).await;
    let few = payloads("m", 0..3);
    publish_all(&mut source, Qos::AtLeastOnce, "for/markup", &few).await;
    publish_all(&mut source, Qos::AtLeastOnce, "only/59", &few).await;
    source.disconnect().await;
}

/// Something to see in the charts, until the pictures are taken.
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
            for round in 0_u64.. {
                let few = payloads("p", 0..2 + (round / 40 + number) % 4 * 2);
                publish_all(&mut source, Qos::AtLeastOnce, &topic, &few).await;
                let_pass(Duration::from_millis(100)).await;
            }
        });
        tasks.spawn(async move { while panel.recv().await.is_ok() {} });
    }
}

#[tokio::test]
async fn people_find_and_do_what_they_need_on_the_page() {
    let name = "people_find_and_do_what_they_need_on_the_page";
    let modules = std::env::var("HOLDFAST_NODE_MODULES").unwrap_or_default();
    let (Some(chromium), false) = (chromium(), modules.is_empty()) else {
        return skip(
            name,
            "no Chromium, or no playwright-core: set HOLDFAST_NODE_MODULES",
        );
    };
    let folder = tempfile::tempdir().unwrap();
    let tokens = folder.path().join("tokens");
    let text = format!("viewer {VIEWER} vera\nadmin {ADMIN} alice\n");
    std::fs::write(&tokens, text).unwrap();
    let options = ClusterOptions {
        admin: format!("token_file = \"{}\"", tokens.display()),
        ..options()
    };
    let mut cluster = Cluster::start(name, options).await;
    fill(&cluster).await;

    let pictures = std::env::var("HOLDFAST_TEST_PICTURES").unwrap_or_default();
    let mut busy = JoinSet::new();
    if !pictures.is_empty() {
        keep_busy(&cluster, &mut busy).await;
    }
    let about = serde_json::json!({
        "url": format!("http://{}", cluster.admin(1)),
        "viewer": VIEWER,
        "admin": ADMIN,
        "markup": MARKUP,
        "pictures": pictures,
    });
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/process/admin/dashboard.js"
    );
    let mut looking = Command::new("node")
        .arg(script)
        .env("NODE_PATH", modules)
        .env("CHROMIUM", chromium)
        .env("PAGE", about.to_string())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("node starts");
    let mut lines = BufReader::new(looking.stdout.take().unwrap()).lines();
    let mut says = async |word| {
        let line = timeout(IN_TIME, lines.next_line()).await;
        let line = line.expect("it comes so far in time").unwrap();
        assert_eq!(line.as_deref(), Some(word));
    };
    says("pictured").await;
    // The rule that is added next would refuse these messages, and raise an alert.
    busy.shutdown().await;
    says("looking").await;
    cluster.kill(1);
    let ended = timeout(IN_TIME, looking.wait()).await;
    assert!(ended.expect("it ends in time").unwrap().success());
}
