//! A node does not join a cluster that runs a release before 0.3.0, and says how to upgrade.

use bytes::Bytes;
use http::{HeaderMap, Response};
use testkit::cluster::READY_WITHIN;
use testkit::{Cluster, ClusterOptions, NodeId, wait_until};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::fixture;
use super::migration::readiness;
use crate::cli::commands::ask;
use crate::cluster::histories::fingerprint;
use crate::harness::scene::sharded;

const ADVICE: [&str; 2] = [
    "a release before 0.3.0 is running on nodes 1, 2",
    "Stop and upgrade all nodes",
];

/// Responds to `Identify` with the newest batch format of 0.2.0, and fails every other call.
async fn respond_as_0_2(stream: TcpStream) -> Result<(), h2::Error> {
    // One gRPC message of two bytes, in which field 10 is 8.
    const REPLY: Bytes = Bytes::from_static(&[0, 0, 0, 0, 2, 10 << 3, 8]);
    let mut connection = h2::server::handshake(stream).await?;
    while let Some(call) = connection.accept().await {
        let (request, mut respond) = call?;
        if request.uri().path().ends_with("/Identify") {
            let head = Response::builder().header("content-type", "application/grpc");
            let mut body = respond.send_response(head.body(()).unwrap(), false)?;
            body.send_data(REPLY, false)?;
            let status = ("grpc-status".parse().unwrap(), 0.into());
            body.send_trailers(HeaderMap::from_iter([status]))?;
        }
    }
    Ok(())
}

/// Takes the place of nodes 1 and 2, until the returned tasks end.
async fn run_old_peers(cluster: &Cluster) -> JoinSet<()> {
    let mut peers = JoinSet::new();
    for node in [1, 2] {
        let peer = cluster.peer(node);
        let (_, address) = peer.split_once('@').unwrap();
        let listener = TcpListener::bind(address).await.unwrap();
        peers.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(respond_as_0_2(stream));
            }
        });
    }
    peers
}

async fn stopped_cluster(name: &'static str, archive: &str) -> Cluster {
    let options = ClusterOptions {
        directories: Some(fixture(archive)),
        ..sharded()
    };
    Cluster::launch(name, options, &[]).await
}

async fn expect_advice(cluster: &Cluster, node: NodeId) {
    wait_until("the node says how to upgrade", READY_WITHIN, async || {
        let (readiness, log) = (readiness(cluster, node).await, cluster.node_log(node));
        ADVICE.iter().all(|it| readiness.contains(it)) && log.contains(ADVICE[1])
    })
    .await;
    assert!(!cluster.is_ready(node).await);
}

/// Follows the advice.
async fn upgrade_with_a_stop(cluster: &mut Cluster, mut old_peers: JoinSet<()>) {
    old_peers.shutdown().await;
    cluster.restart_all().await;
    ask(cluster.admin(3), &["compare"]).await;
}

#[tokio::test]
async fn a_node_that_starts_beside_an_unsupported_release_leaves_its_data_unchanged() {
    let name = "a_node_that_starts_beside_an_unsupported_release_leaves_its_data_unchanged";
    let mut cluster = stopped_cluster(name, "5d06295/3-stopped.tar.gz").await;
    let before = fingerprint(&cluster, 3).await;
    let old_peers = run_old_peers(&cluster).await;
    cluster.restart(3);
    expect_advice(&cluster, 3).await;
    cluster.terminate_and_wait(3).await;
    assert_eq!(fingerprint(&cluster, 3).await, before);

    cluster.empty_disk(3);
    cluster.restart(3);
    expect_advice(&cluster, 3).await;
    upgrade_with_a_stop(&mut cluster, old_peers).await;
}

#[tokio::test]
async fn a_node_that_started_before_an_unsupported_release_does_not_serve() {
    let name = "a_node_that_started_before_an_unsupported_release_does_not_serve";
    // This fixture has no member table, so a running node dials the addresses of this test.
    let mut cluster = stopped_cluster(name, "a8921d5/group-room.tar.gz").await;
    cluster.restart(3);
    wait_until("the node waits for its peers", READY_WITHIN, async || {
        readiness(&cluster, 3)
            .await
            .contains("waiting for a quorum")
    })
    .await;
    let old_peers = run_old_peers(&cluster).await;
    expect_advice(&cluster, 3).await;
    upgrade_with_a_stop(&mut cluster, old_peers).await;
}
