//! Commands with mistaken or large input, and the commands of the previous release.

use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use testkit::cluster::READY_WITHIN;
use testkit::{Cluster, ClusterOptions, wait_until};

use super::commands::{ask, run};
use crate::harness::access::Files;
use crate::harness::exchange::Sent;
use crate::harness::operator::command;
use crate::harness::scene::{options, publisher, sharded};
use crate::upgrade::rolling_upgrade::PREVIOUS;

#[tokio::test]
async fn an_acl_topic_that_matches_nothing_gets_a_warning() {
    let cluster = Cluster::start(
        "an_acl_topic_that_matches_nothing_gets_a_warning",
        options(),
    )
    .await;
    let (files, url) = (Files::new(), format!("http://{}", cluster.admin(1)));
    for (topic, fix) in [
        ("secret/${username}/#", "use %u"),
        (" secret/#", "remove it"),
    ] {
        let added = run(&[
            "rules", "add", "--who", "all", "--deny", "publish", topic, "--url", &url,
        ])
        .await;
        files.write(
            "acl.toml",
            &format!("[[acl]]\nwho = \"all\"\ndeny = [\"publish\"]\ntopics = [{topic:?}]\n"),
        );
        let checked = run(&[
            "config",
            "check",
            "--config",
            files.path("acl.toml").to_str().unwrap(),
        ])
        .await;
        for ran in [added, checked] {
            assert!(ran.code == 0 && ran.error.contains(fix), "{}", ran.error);
        }
    }
}

#[tokio::test]
async fn a_reload_warns_about_an_acl_topic_that_matches_nothing() {
    let name = "a_reload_warns_about_an_acl_topic_that_matches_nothing";
    let cluster = Cluster::start(name, options()).await;
    let rule = "[[acl]]\nwho = \"all\"\ndeny = [\"publish\"]\ntopics = [\"a/${username}\"]";
    cluster.reconfigure(1, |text| format!("{text}\n{rule}\n"));
    let ran = command(&cluster, 1, "config reload").await;
    assert!(
        ran.code == 0 && ran.error.contains("use %u"),
        "{}",
        ran.error
    );
}

#[tokio::test]
async fn a_starting_node_reports_that_it_has_no_quorum() {
    let options = ClusterOptions {
        shim: true,
        ..options()
    };
    let mut cluster =
        Cluster::start("a_starting_node_reports_that_it_has_no_quorum", options).await;
    cluster.kill(1);
    // Opening the databases takes many fsyncs.
    cluster.shim(1).delay(Duration::from_millis(200));
    cluster.restart(1);
    wait_until("the admin port is open", READY_WITHIN, async || {
        cluster.get(1, "/livez").await.is_some()
    })
    .await;
    cluster.shim(1).hold();
    for line in ["users list", "rules list", "status"] {
        let ran = command(&cluster, 1, line).await;
        assert!(
            ran.code == 4 && ran.error.contains("is starting"),
            "{line}: {}",
            ran.error
        );
    }
}

#[tokio::test]
async fn a_node_that_waits_for_its_peers_reports_that_it_has_no_quorum() {
    let name = "a_node_that_waits_for_its_peers_reports_that_it_has_no_quorum";
    let mut cluster = Cluster::start(name, options()).await;
    cluster.kill_all();
    cluster.empty_disk(1);
    cluster.restart(1);
    wait_until("the node waits for its peers", READY_WITHIN, async || {
        let ran = command(&cluster, 1, "status").await;
        ran.error.contains("log is empty")
    })
    .await;
    for line in ["status", "users list", "members list", "config reload"] {
        let ran = command(&cluster, 1, line).await;
        assert_eq!(ran.code, 4, "{line}: {}", ran.error);
    }
}

#[tokio::test]
async fn retained_messages_are_deleted_in_batches() {
    // The load must not end a lease on a busy machine.
    let cluster = "lease = \"20s\"\nnode_down_after = \"60s\"".to_owned();
    let options = ClusterOptions {
        cluster,
        ..sharded()
    };
    let cluster = Cluster::start("retained_messages_are_deleted_in_batches", options).await;
    let mut source = publisher(&cluster, 1, "source", ProtocolVersion::V5).await;
    for round in 0..240 {
        for id in 1..=50 {
            let sent = Sent::new(&format!("r/{round}/{id}"), "x", Qos::AtLeastOnce).retained();
            source.send(&sent.packet(id, false)).await;
        }
        for id in 1..=50 {
            source.expect_puback(id).await;
        }
    }
    Sent::new("s", "x", Qos::AtLeastOnce)
        .retained()
        .publish(&mut source, 1)
        .await;
    let url = format!("http://{}", cluster.admin(1));
    let ran = run(&["retained", "delete", "--filter", "r/#", "--url", &url]).await;
    assert_eq!(
        ran.out.trim(),
        "deleted 12000 retained messages",
        "{}",
        ran.error
    );
    assert!(ran.error.contains("so far"), "{}", ran.error);
    let rest = ask(cluster.admin(1), &["retained", "list"]).await;
    assert_eq!(rest.lines().count(), 2, "{rest}");
}

#[tokio::test]
#[ignore = "make test-upgrade"]
async fn the_previous_cli_stores_a_backup() {
    let name = "the_previous_cli_stores_a_backup";
    let Some(binary) = PREVIOUS.binary(name) else {
        return;
    };
    let cluster = Cluster::start(name, options()).await;
    let (files, url) = (Files::new(), format!("http://{}", cluster.admin(1)));
    let file = files.path("backup.tar.zst");
    let run = async |words: &[&str]| {
        let mut command = tokio::process::Command::new(&binary);
        let output = command
            .args(words)
            .args(["--url", &url])
            .output()
            .await
            .unwrap();
        (
            output.status.success(),
            String::from_utf8_lossy(&output.stderr).into_owned(),
        )
    };
    let last_success = async || {
        let samples = cluster.metrics(1).await.into_iter();
        let samples =
            samples.filter(|it| it.name == "holdfast_backup_last_success_timestamp_seconds");
        samples.map(|it| it.value).sum::<f64>()
    };
    for words in [
        "status",
        "sessions list",
        "users list",
        "rules list",
        "retained list",
    ] {
        let (is_success, error) = run(&words.split(' ').collect::<Vec<_>>()).await;
        assert!(is_success, "{words}: {error}");
    }
    let (is_success, error) = run(&["backup", "create", file.to_str().unwrap()]).await;
    assert!(is_success && file.exists(), "{error}");
    assert!(last_success().await > 1.0);
}
