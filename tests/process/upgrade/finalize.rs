//! The rollback window of an upgrade ends only when an operator, or the grace period, ends it.

use std::path::PathBuf;

use serde_json::Value;
use testkit::cluster::READY_WITHIN;
use testkit::{Cluster, ClusterOptions, NodeId, wait_until};

use super::rolling_upgrade::{PREVIOUS, Release, VERSION_6, VERSION_7};
use crate::cli::commands::{Ran, ask, ask_json, run};
use crate::harness::scene::sharded;

/// Three nodes of this release on the data directories that an earlier one has left.
async fn upgraded_from(name: &'static str, release: &str) -> Cluster {
    let fixtures = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures"));
    let options = ClusterOptions {
        directories: Some(fixtures.join(release).join("3-stopped.tar.gz")),
        ..sharded()
    };
    Cluster::start(name, options).await
}

async fn attempt(cluster: &Cluster, node: NodeId, command: &[&str]) -> Ran {
    let url = format!("http://{}", cluster.admin(node));
    run(&[command, &["--url", &url]].concat()).await
}

async fn status(cluster: &Cluster, node: NodeId) -> Value {
    ask_json(cluster.admin(node), &["upgrade", "status"]).await
}

#[tokio::test]
async fn a_member_that_missed_the_finalization_and_an_empty_one_still_join() {
    let name = "a_member_that_missed_the_finalization_and_an_empty_one_still_join";
    let mut cluster = upgraded_from(name, "1915a1b").await;
    assert_eq!(
        status(&cluster, 1).await["version"]["active"],
        PREVIOUS.version
    );

    cluster.terminate_and_wait(3).await;
    let assert_refused = async || {
        let refused = attempt(&cluster, 1, &["upgrade", "finalize"]).await;
        assert!(
            refused.error.contains("no response from node 3"),
            "{}",
            refused.error
        );
    };
    // While the last report of node 3 is still fresh, and afterwards.
    assert_refused().await;
    wait_until("node 3 is missed", READY_WITHIN, async || {
        status(&cluster, 1).await["version"]["waits_for"][0] == 3
    })
    .await;
    assert_refused().await;
    let finalized = ask_json(cluster.admin(1), &["upgrade", "finalize", "--force"]).await;
    cluster.restart_all().await;
    assert_eq!(status(&cluster, 3).await, finalized);

    cluster.kill(2);
    cluster.empty_disk(2);
    cluster.restart_all().await;
    assert_eq!(status(&cluster, 2).await, finalized);
}

#[tokio::test]
async fn a_new_cluster_starts_at_the_newest_version_with_an_id_of_its_own() {
    let name = "a_new_cluster_starts_at_the_newest_version_with_an_id_of_its_own";
    let mut ids = Vec::new();
    for nodes in [1, 3] {
        let cluster = Cluster::start(name, ClusterOptions { nodes, ..sharded() }).await;
        ask(cluster.admin(nodes), &["compare"]).await;
        let status = status(&cluster, nodes).await;
        assert!(status["version"]["next"].is_null(), "{status}");
        ids.push(status["cluster_id"].as_str().unwrap().to_owned());
    }
    assert_ne!(ids[0], ids[1]);
}

/// Needs no old binary, so that `make test` raises the version from that of each recent release.
#[tokio::test]
async fn older_data_stays_at_version_8_until_the_upgrade_is_finalized() {
    let name = "older_data_stays_at_version_8_until_the_upgrade_is_finalized";
    for release in [VERSION_6, VERSION_7, PREVIOUS] {
        let cluster = upgraded_from(name, release.commit).await;
        let newest = finalize(&cluster).await;
        assert!(newest >= PREVIOUS.version, "{newest}");
    }
}

/// Finalizes an upgrade, and returns the new cluster version.
async fn finalize(cluster: &Cluster) -> u64 {
    let before = status(cluster, 1).await["version"].clone();
    assert_eq!(before["active"], PREVIOUS.version);
    let newest = before["next"].as_u64().unwrap_or(PREVIOUS.version);
    ask(cluster.admin(1), &["upgrade", "finalize"]).await;
    for node in cluster.ids() {
        wait_until("the node has the version", READY_WITHIN, async || {
            let version = status(cluster, node).await["version"].clone();
            version["active"] == newest && version["next"].is_null()
        })
        .await;
    }
    ask(cluster.admin(1), &["compare"]).await;
    newest
}

/// Restarts a node of a finalized cluster with `release`, which must reject the data directory if the
/// cluster version was raised, and otherwise serve.
async fn roll_back_after_finalizing(name: &'static str, release: Release) {
    let Some(old) = release.binary(name) else {
        return;
    };
    let mut cluster = upgraded_from(name, release.commit).await;
    let newest = finalize(&cluster).await;
    // After a clean stop, no entry of the new format is replayed.
    cluster.terminate_and_wait(3).await;
    cluster.use_binary(3, &old);
    cluster.restart(3);
    if newest == release.version {
        cluster.wait_ready().await;
        ask(cluster.admin(1), &["compare"]).await;
        return;
    }
    wait_until("the directory is rejected", READY_WITHIN, async || {
        cluster.node_log(3).contains("unsupported format")
    })
    .await;
    assert!(!cluster.is_ready(3).await);
}

#[tokio::test]
#[ignore = "make test-upgrade"]
async fn the_previous_release_opens_a_finalized_data_directory_only_at_its_version() {
    let name = "the_previous_release_opens_a_finalized_data_directory_only_at_its_version";
    roll_back_after_finalizing(name, PREVIOUS).await;
}

#[tokio::test]
#[ignore = "make test-upgrade RELEASES=all"]
async fn a_release_of_version_7_rejects_a_finalized_data_directory() {
    let name = "a_release_of_version_7_rejects_a_finalized_data_directory";
    roll_back_after_finalizing(name, VERSION_7).await;
}

#[tokio::test]
#[ignore = "make test-upgrade RELEASES=all"]
async fn a_release_of_version_6_rejects_a_finalized_data_directory() {
    let name = "a_release_of_version_6_rejects_a_finalized_data_directory";
    roll_back_after_finalizing(name, VERSION_6).await;
}
