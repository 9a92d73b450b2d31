//! The cost of a check or a change does not depend on the number of rules, bans or clients. The tests
//! compare the CPU time of the node, which other load on the machine hardly changes.

use std::time::Instant;

use codec::{
    Packet, PacketId, ProtocolVersion, Qos, ReasonCode, Subscribe, Subscription,
    SubscriptionOptions, TopicFilter,
};
use serde_json::{Value, json};
use testkit::cluster::READY_WITHIN;
use testkit::{Client, Cluster, ConnectOptions, wait_until};

use crate::harness::access::{
    call, change, cluster, connected, counted, expect_ended, store_rules,
};

async fn cpu_s(cluster: &Cluster) -> f64 {
    counted(cluster, 1, "process_cpu_seconds_total", &[]).await
}

/// Sends one SUBSCRIBE, and returns the number of granted filters.
async fn subscribe(client: &mut Client, filters: impl Iterator<Item = String>) -> usize {
    let subscriptions = filters.map(|filter| Subscription {
        filter: TopicFilter::try_from(filter.as_str()).unwrap(),
        options: SubscriptionOptions::new(Qos::AtMostOnce),
    });
    let packet = Subscribe {
        packet_id: PacketId::new(1).unwrap(),
        subscription_identifier: None,
        user_properties: Vec::new(),
        subscriptions: subscriptions.collect(),
    };
    client.send(&Packet::Subscribe(packet)).await;
    let Ok(Packet::Suback(suback)) = client.recv_within(READY_WITHIN).await else {
        panic!("no SUBACK");
    };
    suback
        .reason_codes
        .iter()
        .filter(|code| !code.is_error())
        .count()
}

#[tokio::test]
async fn a_subscribe_costs_about_the_same_with_many_acl_filters() {
    let cluster = cluster(
        "a_subscribe_costs_about_the_same_with_many_acl_filters",
        1,
        String::new(),
    )
    .await;
    let mut costs = Vec::new();
    for count in [100, 25_000] {
        let topics = Vec::from_iter((0..count).map(|number| format!("site/{number}/key")));
        let rules = [
            json!({ "who": "all", "deny": ["subscribe"], "topics": topics }),
            json!({ "who": "all", "allow": ["subscribe"], "topics": ["site/#"] }),
        ];
        store_rules(cluster.admin(1), &rules).await;
        let before = cpu_s(&cluster).await;
        let options = ConnectOptions::transient(format!("c{count}"), ProtocolVersion::V5);
        let mut client = connected(&cluster, 1, &options).await;
        // Denied by a rule, denied by default, and allowed after a search for a denied part.
        let filters = (0..2_000).flat_map(|number| {
            [
                format!("site/{}/key", count - 1),
                format!("other/{number}"),
                format!("site/+/{number}"),
            ]
        });
        assert_eq!(subscribe(&mut client, filters).await, 2_000);
        costs.push(cpu_s(&cluster).await - before);
    }
    assert!(costs[1] < 5.0 * costs[0] + 1.0, "CPU seconds: {costs:?}");
}

#[tokio::test]
async fn expired_bans_are_removed_when_their_capacity_is_needed() {
    const BANS_MAX: usize = 10_000;
    const CALLERS: usize = 25;
    let cluster = cluster(
        "expired_bans_are_removed_when_their_capacity_is_needed",
        1,
        String::new(),
    )
    .await;
    let admin = cluster.admin(1);
    change(
        admin,
        ("POST", "/bans"),
        &json!({ "target": "client:brief", "for_s": 1 }),
    )
    .await;
    wait_until("the ban has expired", READY_WITHIN, async || {
        change(admin, ("GET", "/bans"), &Value::Null).await["bans"] == json!([])
    })
    .await;
    let mut costs = Vec::new();
    for first in (0..BANS_MAX).step_by(1_000) {
        let before = cpu_s(&cluster).await;
        let mut callers = tokio::task::JoinSet::new();
        for caller in 0..CALLERS {
            callers.spawn(async move {
                // The last ban is left out, so that no two callers meet at the limit.
                for number in (first + caller..(first + 1_000).min(BANS_MAX - 1)).step_by(CALLERS) {
                    let target = format!("net:10.{}.{}.0/24", number / 256, number % 256);
                    change(admin, ("POST", "/bans"), &json!({ "target": target })).await;
                }
            });
        }
        callers.join_all().await;
        costs.push(cpu_s(&cluster).await - before);
    }
    assert!(costs[9] < 3.0 * costs[0] + 1.0, "CPU seconds: {costs:?}");
    change(
        admin,
        ("POST", "/bans"),
        &json!({ "target": "client:last" }),
    )
    .await;
    let (status, problem) = call(
        admin,
        ("POST", "/bans"),
        &json!({ "target": "client:excess" }),
    )
    .await;
    assert!(
        status != 200 && problem.to_string().contains("10000"),
        "{problem}"
    );
}

async fn ban(cluster: &Cluster, client_id: &str) {
    let body = json!({ "target": format!("client:{client_id}") });
    change(cluster.admin(1), ("POST", "/bans"), &body).await;
}

/// Bans clients that are not connected, one after another, and returns the node's CPU seconds.
async fn cost_of_bans(cluster: &Cluster, prefix: &str) -> f64 {
    let before = cpu_s(cluster).await;
    for number in 0..1_000 {
        ban(cluster, &format!("{prefix}-{number}")).await;
    }
    cpu_s(cluster).await - before
}

#[tokio::test]
async fn a_series_of_bans_costs_about_the_same_with_many_idle_clients() {
    let name = "a_series_of_bans_costs_about_the_same_with_many_idle_clients";
    let cluster = cluster(name, 1, String::new()).await;
    let alone = cost_of_bans(&cluster, "first").await;
    let mut clients = Vec::new();
    for number in 0..800 {
        let options = ConnectOptions::transient(format!("idle-{number}"), ProtocolVersion::V5);
        clients.push(connected(&cluster, 1, &options).await);
    }
    let started = Instant::now();
    let with_clients = cost_of_bans(&cluster, "second").await;
    // The node wakes the clients at intervals, so a series that takes longer has more wakeups.
    let allowed = 3.0 * alone + started.elapsed().as_secs_f64() / 5.0;
    assert!(
        with_clients < allowed,
        "{with_clients} CPU seconds with clients, and {alone} without"
    );

    // The last change of a series takes effect without a packet from its client.
    for (number, client) in clients.iter_mut().enumerate().take(5) {
        ban(&cluster, &format!("idle-{number}")).await;
        expect_ended(
            client,
            ProtocolVersion::V5,
            ReasonCode::AdministrativeAction,
        )
        .await;
    }
}
