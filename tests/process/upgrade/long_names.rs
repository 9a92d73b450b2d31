//! Until an upgrade is finalized, nothing limits the loans of a group with a long name, so none is created.

use codec::{Packet, ProtocolVersion, ReasonCode};
use serde_json::json;
use testkit::cluster::READY_WITHIN;
use testkit::{Cluster, ClusterOptions, ConnectOptions, wait_until};

use super::rolling_upgrade::PREVIOUS;
use crate::cli::commands::ask;
use crate::harness::access::call;
use crate::harness::bulk::{self, Bulk};
use crate::harness::scene::{options, publisher};

const V5: ProtocolVersion = ProtocolVersion::V5;
const FILTER_BYTES_MAX: usize = 1_536;

/// Returns a shared filter of this size for the topic `name`.
fn group(name: &str, bytes: usize) -> String {
    let padding = "x".repeat(bytes - "$share//".len() - name.len());
    format!("$share/{padding}/{name}")
}

async fn is_granted(client: &mut Bulk, filter: &str) -> bool {
    let packet = bulk::subscribe(V5, &[filter.to_owned()]);
    client.write(&packet).await;
    let Some(Packet::Suback(suback)) = client.recv().await else {
        panic!("no SUBACK");
    };
    match suback.reason_codes[..] {
        [ReasonCode::GrantedQos1] => true,
        [ReasonCode::QuotaExceeded] => false,
        ref other => panic!("{other:?}"),
    }
}

#[tokio::test]
#[ignore = "make test-upgrade"]
async fn a_new_group_with_a_long_name_waits_until_the_upgrade_is_finalized() {
    let name = "a_new_group_with_a_long_name_waits_until_the_upgrade_is_finalized";
    let Some(binary) = PREVIOUS.binary(name) else {
        return;
    };
    let old = ClusterOptions {
        binary,
        nodes: 1,
        shards: 4,
        ..options()
    };
    let mut cluster = Cluster::start(name, old).await;
    let (existing, new) = (group("old", 60_000), group("new", FILTER_BYTES_MAX + 1));
    let founder = ConnectOptions::persistent("founder", V5);
    let mut worker = Bulk::connect(cluster.mqtt(1), &founder).await;
    assert!(is_granted(&mut worker, &existing).await);
    worker.disconnect().await;
    cluster.terminate_and_wait(1).await;
    cluster.use_binary(1, &options().binary);
    cluster.restart_all().await;

    let mut workers = Vec::new();
    for joining in [
        ConnectOptions::persistent("persistent", V5),
        ConnectOptions::transient("transient", V5),
    ] {
        let mut worker = Bulk::connect(cluster.mqtt(1), &joining).await;
        assert!(!is_granted(&mut worker, &new).await);
        assert!(is_granted(&mut worker, &existing).await);
        assert!(is_granted(&mut worker, &group("short", FILTER_BYTES_MAX)).await);
        assert!(is_granted(&mut worker, &"x".repeat(60_000)).await);
        workers.push(worker);
    }
    let import = json!({"subscriptions": [{"filter": new, "qos": 1}]});
    for (route, body) in [
        (("POST", "/groups"), json!({"filter": new})),
        (("PUT", "/sessions/imported"), import),
    ] {
        let (status, problem) = call(cluster.admin(1), route, &body).await;
        assert_eq!(status, 409, "{problem}");
        assert!(problem.to_string().contains("holdfast upgrade finalize"));
    }

    ask(cluster.admin(1), &["upgrade", "finalize"]).await;
    wait_until("the group is created", READY_WITHIN, async || {
        is_granted(&mut workers[0], &new).await
    })
    .await;
    let mut sender = publisher(&cluster, 1, "sender", V5).await;
    sender.publish_qos1(1, "new", "job").await;
    assert_eq!(workers[0].take().await.unwrap().payload, "job");
}
