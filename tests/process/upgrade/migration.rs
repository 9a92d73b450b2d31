//! Upgrades from releases below cluster version 8, which need a stop of all nodes.

use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use testkit::cluster::READY_WITHIN;
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, NodeId, let_pass, wait_until};

use super::rolling_groups::received;
use super::rolling_upgrade::{FIRST, PREVIOUS, Release, VERSION_5, VERSION_6, VERSION_7};
use crate::cli::commands::{ask, ask_json};
use crate::harness::scene::{options, payloads, publish_all, publisher, sharded};
use crate::mqtt::shared::{good_member, member, session};
use crate::sinks::webhook::Webhook;
use crate::storage::paging::{expect_backlog, subscribe_offline};

const V5: ProtocolVersion = ProtocolVersion::V5;

async fn readiness(cluster: &Cluster, node: NodeId) -> String {
    let response = cluster.get(node, "/readyz?verbose").await;
    response.unwrap_or_default().1
}

/// Kills and restarts a random node at a random point of the migration, or just after it.
pub(super) async fn kill_during_migration(cluster: &mut Cluster) {
    let nodes = cluster.ids();
    let node = *cluster.random().choose(&nodes);
    wait_until("the migration starts", READY_WITHIN, async || {
        readiness(cluster, node).await.contains("migrating") || cluster.is_ready(node).await
    })
    .await;
    let_pass(Duration::from_millis(cluster.random().below(600))).await;
    cluster.kill(node);
    cluster.restart(node);
}

async fn start_old(
    name: &'static str,
    release: Release,
    options: ClusterOptions,
) -> Option<Cluster> {
    let binary = release.binary(name)?;
    Some(Cluster::start(name, ClusterOptions { binary, ..options }).await)
}

async fn migrate(cluster: &mut Cluster) {
    cluster.kill_all();
    for node in cluster.ids() {
        cluster.use_binary(node, &options().binary);
        cluster.restart(node);
    }
    kill_during_migration(cluster).await;
    cluster.wait_ready().await;
}

async fn publish(cluster: &Cluster, topic: &str, jobs: &[String]) {
    let mut source = publisher(cluster, 1, "source", V5).await;
    publish_all(&mut source, Qos::ExactlyOnce, topic, jobs).await;
    source.disconnect().await;
}

async fn leave_member(cluster: &Cluster, client_id: &str, topic: &str) {
    let gone = member(cluster, 1, &session(true, client_id, V5), topic).await;
    gone.disconnect().await;
}

async fn expect_jobs(cluster: &Cluster, topic: &str, jobs: &[String]) {
    let worker = good_member(cluster, &[2], session(false, topic, V5), topic).await;
    let mut expected = jobs.to_vec();
    expected.sort();
    assert_eq!(received(&[worker], jobs.len()).await, expected, "{topic}");
}

async fn wait_for_advice(cluster: &Cluster, node: NodeId, advice: &str) {
    wait_until(advice, READY_WITHIN, async || {
        readiness(cluster, node).await.contains(advice) && cluster.node_log(node).contains(advice)
    })
    .await;
    assert!(!cluster.is_ready(node).await);
}

#[tokio::test]
#[ignore = "make test-upgrade RELEASES=all"]
async fn a_migrated_group_keeps_the_room_of_its_members() {
    let name = "a_migrated_group_keeps_the_room_of_its_members";
    let limits = "queue_max_messages = 1000\nqueue_overflow = \"drop_oldest\"";
    let Some(mut cluster) = start_old(
        name,
        VERSION_7,
        ClusterOptions {
            limits,
            ..sharded()
        },
    )
    .await
    else {
        return;
    };
    for client_id in ["a", "b", "c"] {
        leave_member(&cluster, client_id, "jobs").await;
    }
    let jobs = payloads("n", 0..3_000);
    publish(&cluster, "jobs", &jobs[..2_400]).await;
    migrate(&mut cluster).await;
    publish(&cluster, "jobs", &jobs[2_400..]).await;
    expect_jobs(&cluster, "jobs", &jobs).await;
    ask(cluster.admin(1), &["compare"]).await;
}

#[tokio::test]
#[ignore = "make test-upgrade RELEASES=all"]
async fn every_job_of_version_7_moves_to_its_group() {
    let name = "every_job_of_version_7_moves_to_its_group";
    let Some(mut cluster) = start_old(name, VERSION_7, sharded()).await else {
        return;
    };
    let (declared, few) = (["a", "b", "c", "d"], payloads("n", 0..10));
    for topic in declared {
        let declare = ["groups", "declare", &format!("$share/group/{topic}")];
        ask(cluster.admin(1), &declare).await;
        publish(&cluster, topic, &few).await;
        ask(cluster.admin(1), &declare).await;
    }
    // Each burst is longer than what one move passes.
    let (undeclared, burst) = (["z", "y"], payloads("n", 0..5_000));
    for topic in undeclared {
        leave_member(&cluster, "gone", topic).await;
    }
    for topic in undeclared {
        publish(&cluster, topic, &burst).await;
    }
    migrate(&mut cluster).await;
    for topic in declared {
        expect_jobs(&cluster, topic, &few).await;
    }
    for topic in undeclared {
        expect_jobs(&cluster, topic, &burst).await;
    }
    let status = ask_json(cluster.admin(1), &["upgrade", "status"]).await;
    assert_eq!(status["version"]["active"], PREVIOUS.version);
}

#[tokio::test]
#[ignore = "make test-upgrade RELEASES=all"]
async fn a_session_with_the_client_id_of_a_sink_resumes_until_it_is_deleted() {
    let name = "a_session_with_the_client_id_of_a_sink_resumes_until_it_is_deleted";
    let Some(mut cluster) = start_old(name, VERSION_7, options()).await else {
        return;
    };
    let (backlog, webhook) = (payloads("n", 0..50), Webhook::start(&[]).await);
    subscribe_offline(&cluster, "$sink/hook", "backlog").await;
    publish(&cluster, "backlog", &backlog).await;
    for node in cluster.ids() {
        cluster.reconfigure(node, |text| text + "\n" + &webhook.sink(""));
    }
    migrate(&mut cluster).await;
    expect_backlog(&cluster, 2, "$sink/hook", &backlog).await;
    ask(
        cluster.admin(1),
        &["sessions", "kick", "$sink/hook", "--purge"],
    )
    .await;
    let former = ConnectOptions::persistent("$sink/hook", V5);
    assert!(
        Client::connect(cluster.mqtt(1), &former, cluster.history())
            .await
            .is_err()
    );
}

#[tokio::test]
#[ignore = "make test-upgrade RELEASES=all"]
async fn a_node_waits_beside_an_unsupported_release_and_can_be_rolled_back() {
    let name = "a_node_waits_beside_an_unsupported_release_and_can_be_rolled_back";
    for release in [VERSION_7, VERSION_6, VERSION_5, FIRST] {
        let Some(mut cluster) = start_old(name, release, sharded()).await else {
            continue;
        };
        let (backlog, old) = (payloads("n", 0..3_000), cluster.binary().to_owned());
        subscribe_offline(&cluster, "sleeper", "backlog").await;
        cluster.terminate_and_wait(3).await;
        cluster.use_binary(3, &options().binary);
        cluster.restart(3);
        wait_for_advice(&cluster, 3, "Stop and upgrade all nodes").await;
        publish(&cluster, "backlog", &backlog).await;
        cluster.kill(3);
        cluster.use_binary(3, &old);
        cluster.restart_all().await;
        migrate(&mut cluster).await;
        expect_backlog(&cluster, 3, "sleeper", &backlog).await;
    }
}

#[tokio::test]
#[ignore = "make test-upgrade"]
async fn a_node_waits_until_the_previous_release_is_finalized() {
    let name = "a_node_waits_until_the_previous_release_is_finalized";
    let fixture = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../fixtures/a8921d5/3-stopped.tar.gz"
    );
    let unfinalized = ClusterOptions {
        directories: Some(fixture.into()),
        ..sharded()
    };
    let Some(mut cluster) = start_old(name, PREVIOUS, unfinalized).await else {
        return;
    };
    cluster.terminate_and_wait(1).await;
    cluster.use_binary(1, &options().binary);
    cluster.restart(1);
    wait_for_advice(&cluster, 1, "holdfast upgrade finalize").await;
    wait_until("node 1 reports its release", READY_WITHIN, async || {
        let status = ask_json(cluster.admin(2), &["upgrade", "status"]).await;
        assert_eq!(status["version"]["active"], VERSION_7.version);
        status["version"]["waits_for"][0].is_null()
    })
    .await;
    ask(cluster.admin(2), &["upgrade", "finalize"]).await;
    cluster.wait_ready().await;
    ask(cluster.admin(1), &["compare"]).await;
}
