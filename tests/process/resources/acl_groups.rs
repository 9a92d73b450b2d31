//! Clients in many ACL groups, whose cost must not grow with the filters of those groups.

use codec::{ProtocolVersion, Qos};
use serde_json::{Value, json};
use testkit::{Cluster, ClusterOptions, ConnectOptions};

use crate::harness::access::call;
use crate::harness::bulk::Bulk;
use crate::harness::scene::{options, publisher};

const GROUPS: usize = 500;
const FILTERS_PER_GROUP: usize = 48;
const MEMBERS: usize = 400;
/// An index of the filters for each member would take 200 MiB.
const GROWTH_BYTES_MAX: u64 = 100 << 20;

#[tokio::test]
async fn the_members_of_many_groups_share_the_index_of_their_filters() {
    let name = "the_members_of_many_groups_share_the_index_of_their_filters";
    let one_node = ClusterOptions {
        nodes: 1,
        ..options()
    };
    let cluster = Cluster::start(name, one_node).await;
    let groups = Vec::from_iter((0..GROUPS).map(|number| format!("g{number}")));
    let users = json!({"users": [{"name": "member", "generate": true, "groups": groups}]});
    let (status, body) = call(cluster.admin(1), ("POST", "/users"), &users).await;
    assert!(status < 300, "{body}");
    let password = body["secrets"]["member"].as_str().unwrap();
    let rule = |group: &String| -> Value {
        let topics = (0..FILTERS_PER_GROUP).map(|number| format!("{group}/{number}/x"));
        let (who, topics) = (format!("group:{group}"), Vec::from_iter(topics));
        json!({"who": who, "allow": ["subscribe"], "topics": topics})
    };
    let rules = json!({"rules": Vec::from_iter(groups.iter().map(rule))});
    let (status, body) = call(cluster.admin(1), ("PUT", "/rules"), &rules).await;
    assert_eq!(status, 200, "{body}");
    let peak_before = cluster.peak_resident_bytes(1);

    let mut members = Vec::new();
    for (number, group) in groups.iter().take(MEMBERS).enumerate() {
        let options = ConnectOptions {
            credentials: Some(("member".to_owned(), password.to_owned())),
            ..ConnectOptions::transient(format!("member-{number}"), ProtocolVersion::V5)
        };
        let mut member = Bulk::connect(cluster.mqtt(1), &options).await;
        let filter = format!("{group}/{}/x", number % FILTERS_PER_GROUP);
        member.subscribe(&[filter], Qos::AtLeastOnce).await;
        members.push(member);
    }
    let growth = cluster.peak_resident_bytes(1) - peak_before;
    assert!(growth < GROWTH_BYTES_MAX, "{growth} bytes");
}

#[tokio::test]
async fn sessions_with_withheld_messages_hold_only_their_latest_earlier_rights() {
    const SESSIONS: usize = 800;
    let name = "sessions_with_withheld_messages_hold_only_their_latest_earlier_rights";
    let one_node = ClusterOptions {
        nodes: 1,
        ..options()
    };
    let cluster = Cluster::start(name, one_node).await;
    let session =
        |number| ConnectOptions::persistent(format!("abcdefgh-{number}"), ProtocolVersion::V5);
    let filters = ["withheld".to_owned(), "allowed".to_owned()];
    for number in 0..SESSIONS {
        let mut client = Bulk::connect(cluster.mqtt(1), &session(number)).await;
        client.subscribe(&filters, Qos::AtLeastOnce).await;
        client.disconnect().await;
    }
    let mut sender = publisher(&cluster, 1, "sender", ProtocolVersion::V5).await;
    for (id, topic) in (1..).zip(&filters) {
        sender.publish_qos1(id, topic, "queued").await;
    }
    // Each kind of rule is a list of its own, for each pattern and each edition.
    for edition in 0..64 {
        let mut rules = vec![json!({"who": "all", "allow": ["subscribe"], "topics": ["allowed"]})];
        for letter in 'a'..='h' {
            for effect in ["allow", "deny"] {
                for actions in [&["publish"][..], &["subscribe"], &["publish", "subscribe"]] {
                    let topics = [format!("x/{edition}"), format!("x/{edition}/%c")];
                    let who = format!("client:*{letter}*");
                    rules.push(json!({"who": who, effect: actions, "topics": topics}));
                }
            }
        }
        let rules = json!({ "rules": rules });
        let (status, body) = call(cluster.admin(1), ("PUT", "/rules"), &rules).await;
        assert_eq!(status, 200, "{body}");
    }
    let peak_before = cluster.peak_resident_bytes(1);

    let mut clients = Vec::new();
    for number in 0..SESSIONS {
        let mut client = Bulk::connect(cluster.mqtt(1), &session(number)).await;
        let topic = client.take().await.unwrap().topic.unwrap();
        assert_eq!(topic.as_str(), "allowed");
        clients.push(client);
    }
    let growth = cluster.peak_resident_bytes(1) - peak_before;
    assert!(growth < 60 << 20, "{growth} bytes");
}
