//! ACL rules with many filters that contain `%c`, whose cost must not grow with the number of clients.

use std::collections::BTreeSet;

use codec::{Packet, ProtocolVersion, Qos, ReasonCode};
use serde_json::json;
use testkit::{Cluster, ClusterOptions, ConnectOptions};

use crate::harness::access::call;
use crate::harness::bulk::{self, Bulk};
use crate::harness::exchange::Sent;
use crate::harness::scene::options;

const V5: ProtocolVersion = ProtocolVersion::V5;
const FILTERS: usize = 2_000;
const DEVICES: usize = 300;
const CLIENT_ID_BYTES: usize = 1_024;
/// A copy of the filters for each device would take 600 MiB.
const GROWTH_BYTES_MAX: u64 = 100 << 20;

async fn replace_rules(cluster: &Cluster, filters: usize) {
    let topics = Vec::from_iter((0..filters).map(|number| format!("site/{number}/%c")));
    let rules = json!({"rules": [
        {"who": "all", "allow": ["publish"], "topics": topics},
        {"who": "client:watcher", "allow": ["subscribe"], "topics": ["site/#"]},
    ]});
    let (status, body) = call(cluster.admin(1), ("PUT", "/rules"), &rules).await;
    assert_eq!(status, 200, "{body}");
}

#[tokio::test]
async fn a_fleet_shares_its_filters_with_placeholders_and_its_wills_arrive() {
    let name = "a_fleet_shares_its_filters_with_placeholders_and_its_wills_arrive";
    let one_node = ClusterOptions {
        nodes: 1,
        ..options()
    };
    let cluster = Cluster::start(name, one_node).await;
    replace_rules(&cluster, FILTERS).await;
    let transient = ConnectOptions::transient("watcher", V5);
    let mut watcher = Bulk::connect(cluster.mqtt(1), &transient).await;
    let filters = ["site/#".to_owned()];
    watcher.write(&bulk::subscribe(V5, &filters)).await;
    match watcher.recv().await {
        Some(Packet::Suback(suback)) => assert_eq!(suback.reason_codes, [ReasonCode::GrantedQos1]),
        other => panic!("{other:?} instead of SUBACK"),
    }
    let peak_before = cluster.peak_resident_bytes(1);

    let (mut devices, mut missing) = (Vec::new(), BTreeSet::new());
    for number in 0..DEVICES {
        let client_id = format!("{number:x<CLIENT_ID_BYTES$}");
        let topic = format!("site/{number}/{client_id}");
        let options = ConnectOptions {
            will: Some(Sent::new(&topic, "gone", Qos::AtMostOnce).will(0)),
            ..ConnectOptions::transient(client_id, V5)
        };
        devices.push(Bulk::connect(cluster.mqtt(1), &options).await);
        missing.insert(topic);
    }
    replace_rules(&cluster, FILTERS + 1).await;
    drop(devices);
    while !missing.is_empty() {
        let topic = watcher.take().await.unwrap().topic.unwrap();
        assert!(missing.remove(topic.as_str()), "{topic}");
    }
    let growth = cluster.peak_resident_bytes(1) - peak_before;
    assert!(growth < GROWTH_BYTES_MAX, "{growth} bytes");
}
