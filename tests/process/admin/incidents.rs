//! One command finds the cause of each incident, and one resolves it.

use std::process::Stdio;
use std::time::Duration;

use codec::{ProtocolVersion, Qos, ReasonCode};
use serde_json::{Value, json};
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, let_pass, wait_until};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::task::JoinSet;

use crate::cli::commands::{ask, ask_json, holdfast};
use crate::harness::access::{add_users, connected, rule, store_rules};
use crate::harness::exchange::Sent;
use crate::harness::operator::{command, wait_offline};
use crate::harness::scene::{options, payloads, publish_all, publisher, sharded};

const V5: ProtocolVersion = ProtocolVersion::V5;
const IN_TIME: Duration = Duration::from_secs(60);
const STUCK: &str = "CN=dev,O=stuck";

/// Starts a flood and a failed login, and returns a persistent and a clean client that acknowledge
/// nothing. The user `pump` must exist.
pub(super) async fn stage_incidents(cluster: &Cluster, tasks: &mut JoinSet<()>) -> [Client; 2] {
    let mut stuck = connected(
        cluster,
        2,
        &ConnectOptions::persistent(STUCK, V5).receive_maximum(5),
    )
    .await;
    let mut slow = connected(
        cluster,
        3,
        &ConnectOptions::transient("slow", V5).receive_maximum(1),
    )
    .await;
    for client in [&mut stuck, &mut slow] {
        client.subscribe("jobs", Qos::AtLeastOnce).await;
    }
    let mut source = publisher(cluster, 1, "source", V5).await;
    publish_all(
        &mut source,
        Qos::AtLeastOnce,
        "jobs",
        &payloads("job", 0..12),
    )
    .await;
    let invalid = ConnectOptions::transient("pump-7", V5).credentials("pump", "invalid");
    assert!(!is_admitted(cluster, 3, &invalid).await);
    let mut flooder = publisher(cluster, 2, "flooder", V5).await;
    tasks.spawn(async move {
        let packet = Sent::new("flood/x", "x".repeat(100), Qos::AtMostOnce).packet(1, false);
        while flooder
            .recv_within(Duration::from_millis(20))
            .await
            .is_err()
        {
            for _ in 0..20 {
                flooder.send(&packet).await;
            }
        }
    });
    [stuck, slow]
}

async fn is_admitted(cluster: &Cluster, node: u16, options: &ConnectOptions) -> bool {
    Client::connect(cluster.mqtt(node), options, cluster.history())
        .await
        .is_ok()
}

fn entry<'a>(list: &'a Value, field: &str, value: &str) -> &'a Value {
    let found = list
        .as_array()
        .unwrap()
        .iter()
        .find(|it| it[field] == value);
    found.unwrap_or(&Value::Null)
}

#[tokio::test]
async fn top_names_a_flood_and_slow_consumers_and_a_queue_can_be_purged() {
    let name = "top_names_a_flood_and_slow_consumers_and_a_queue_can_be_purged";
    let mut cluster = Cluster::start(name, sharded()).await;
    add_users(cluster.admin(1), ["pump"]).await;
    let mut tasks = JoinSet::new();
    let [mut stuck, _slow] = stage_incidents(&cluster, &mut tasks).await;
    wait_until("top shows every incident", IN_TIME, async || {
        let top = ask_json(cluster.admin(1), &["top", "--sort", "age"]).await;
        let is_behind = |id: &str, queued: u64, is_persistent: bool| {
            let it = entry(&top["consumers"], "client_id", id);
            it["queued"] == queued
                && it["is_persistent"] == is_persistent
                && it["oldest_age_s"].as_u64() > Some(0)
        };
        top["publishers"][0]["client_id"] == "flooder"
            && top["topics"][0]["topic"] == "flood/x"
            && is_behind(STUCK, 7, true)
            && is_behind("slow", 11, false)
    })
    .await;
    let listed = ask(cluster.admin(3), &["queue", "list", STUCK]).await;
    assert!(
        listed.contains("awaiting PUBACK") && listed.contains("job/11"),
        "{listed}"
    );
    assert_eq!(
        ask_json(cluster.admin(3), &["queue", "purge", STUCK]).await["purged"],
        7
    );
    let mut source = publisher(&cluster, 1, "source", V5).await;
    source.publish_qos1(1, "jobs", "after").await;
    for expected in payloads("job", 0..5)
        .into_iter()
        .chain(["after".to_owned()])
    {
        assert_eq!(stuck.take_message().await.payload, expected);
    }
    tasks.shutdown().await;
    cluster.kill(3);
    assert_eq!(
        ask_json(cluster.admin(1), &["top"]).await["incomplete"],
        json!([3])
    );
}

#[tokio::test]
async fn larger_offline_queues_hide_no_connected_consumer() {
    let name = "larger_offline_queues_hide_no_connected_consumer";
    let cluster = Cluster::start(name, options()).await;
    let mut connections = Vec::new();
    for (id, topic) in [("old-1", "#"), ("old-2", "#"), ("slow", "new")] {
        let mut client = connected(&cluster, 1, &ConnectOptions::persistent(id, V5)).await;
        client.subscribe(topic, Qos::AtLeastOnce).await;
        match id {
            "slow" => connections.push(client),
            _ => client.disconnect().await,
        }
    }
    wait_offline(&cluster, 1, 2).await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    for topic in ["old", "new"] {
        publish_all(&mut source, Qos::AtLeastOnce, topic, &payloads("m", 0..5)).await;
    }
    wait_until("top shows one of each kind", IN_TIME, async || {
        let top = ask_json(cluster.admin(1), &["top", "--limit", "1"]).await;
        let consumers = top["consumers"].as_array().unwrap();
        consumers.len() == 2 && consumers[0]["queued"] == 10 && consumers[1]["client_id"] == "slow"
    })
    .await;
}

#[tokio::test]
async fn refusals_name_the_rule_or_the_ban_that_decided() {
    let name = "refusals_name_the_rule_or_the_ban_that_decided";
    let mut cluster = Cluster::start(name, options()).await;
    store_rules(
        cluster.admin(1),
        &[rule("all", "deny", "secret/#"), rule("all", "allow", "+/x")],
    )
    .await;
    let meter = ConnectOptions::persistent("meter", V5);
    let mut client = connected(&cluster, 2, &meter).await;
    assert_eq!(
        client.publish_qos1(1, "secret/x", "").await,
        ReasonCode::NotAuthorized
    );
    client.send_subscribe("other", Qos::AtMostOnce).await;
    client.ping_barrier().await;
    ask(
        cluster.admin(1),
        &["bans", "add", "client:meter", "--reason", "stolen"],
    )
    .await;
    client.expect_closed(IN_TIME).await;
    assert!(!is_admitted(&cluster, 3, &meter).await);
    let shortened = command(&cluster, 1, "bans add client:meter --for 1s").await;
    assert!(
        shortened.error.contains("already banned for longer"),
        "{}",
        shortened.error
    );
    let found = ask_json(
        cluster.admin(1),
        &["refusals", "--client", "met*", "--address", "127.0.0.0/8"],
    )
    .await;
    for (action, detail) in [
        ("publish", r#"on ["secret/#"] for all"#),
        ("subscribe", "no ACL rule allows it"),
        ("connect", "banned as client:meter: stolen"),
    ] {
        let refusal = entry(&found["refusals"], "action", action);
        assert!(
            refusal["detail"]
                .as_str()
                .is_some_and(|it| it.ends_with(detail)),
            "{found}"
        );
    }
    assert_eq!(
        ask_json(cluster.admin(1), &["refusals", "--user", "x"]).await["refusals"],
        json!([])
    );

    cluster.kill_all();
    cluster.restart_all().await;
    assert!(!is_admitted(&cluster, 1, &meter).await);
    ask(cluster.admin(2), &["bans", "remove", "client:meter"]).await;
    assert!(is_admitted(&cluster, 1, &meter).await);
    ask(
        cluster.admin(2),
        &["bans", "add", "net:127.0.0.0/8", "--for", "5s"],
    )
    .await;
    assert!(!is_admitted(&cluster, 3, &meter).await);
    wait_until("the ban has expired", IN_TIME, async || {
        is_admitted(&cluster, 3, &meter).await
    })
    .await;
    assert_eq!(
        ask_json(cluster.admin(1), &["bans", "list"]).await["bans"],
        json!([])
    );
}

#[tokio::test]
async fn refusals_include_limits_invalid_packets_and_every_deciding_rule() {
    let name = "refusals_include_limits_invalid_packets_and_every_deciding_rule";
    let options = ClusterOptions {
        limits: "queue_max_messages = 1\nqueue_overflow = \"reject\"\n[mqtt]\nsubscriptions_max = 1\nmax_packet_size = 2000",
        ..options()
    };
    let cluster = Cluster::start(name, options).await;
    let rules = [rule("all", "deny", "secret/#"), rule("all", "allow", "+/x")];
    store_rules(cluster.admin(1), &rules).await;
    let mut offline = connected(&cluster, 1, &ConnectOptions::persistent("offline", V5)).await;
    offline.subscribe("full/x", Qos::AtLeastOnce).await;
    offline.disconnect().await;
    wait_offline(&cluster, 1, 1).await;
    let mut client = connected(&cluster, 2, &ConnectOptions::persistent("meter", V5)).await;
    client.subscribe("first/x", Qos::AtMostOnce).await;
    for topic in ["secret/x", "typo", "full/x", "full/x"] {
        client.publish_qos1(1, topic, "").await;
    }
    client.send_subscribe("second/x", Qos::AtMostOnce).await;
    client.ping_barrier().await;
    let large = Sent::new("large/x", "x".repeat(3_000), Qos::AtLeastOnce);
    client.send(&large.packet(1, false)).await;
    client.expect_closed(IN_TIME).await;
    wait_until("the packet is listed", IN_TIME, async || {
        command(&cluster, 1, "refusals")
            .await
            .out
            .contains("packet")
    })
    .await;
    let found = command(&cluster, 1, "refusals --client meter").await.out;
    for text in [
        "secret/#",
        "no ACL rule allows it",
        "queue_full",
        "subscriptions_max",
    ] {
        assert!(found.contains(text), "no {text}: {found}");
    }
}

#[tokio::test]
async fn an_unread_tail_costs_no_message_and_reports_its_end() {
    let name = "an_unread_tail_costs_no_message_and_reports_its_end";
    let options = ClusterOptions {
        limits: "buffers_max_bytes = \"8MiB\"",
        ..options()
    };
    let mut cluster = Cluster::start(name, options).await;
    let admin = format!("http://{}", cluster.admin(1));
    let mut tail = holdfast(&["topics", "tail", "flood", "--url", &admin]);
    tail.stdout(Stdio::piped()).stderr(Stdio::piped());
    let tail = tail.kill_on_drop(true).spawn().unwrap();
    wait_until("the tail has subscribed", IN_TIME, async || {
        command(&cluster, 1, "topics match flood")
            .await
            .out
            .contains("$admin/tail")
    })
    .await;
    let mut client = publisher(&cluster, 1, "healthy", V5).await;
    client.subscribe("flood", Qos::AtMostOnce).await;
    let message = Sent::new("flood", "x".repeat(5_000), Qos::AtMostOnce).packet(1, false);
    for _ in 0..1_000 {
        for _ in 0..20 {
            client.send(&message).await;
        }
        for _ in 0..20 {
            client.take_message().await;
        }
    }
    let label = ("reason", "buffers_full");
    assert!(
        cluster
            .metric(1, "holdfast_messages_dropped_total", label)
            .await
            < 0.5
    );
    cluster.terminate(1);
    let output = tokio::time::timeout(IN_TIME, tail.wait_with_output()).await;
    assert!(!output.unwrap().unwrap().status.success());
}

#[tokio::test]
async fn topics_are_listed_by_level_and_tailed_from_any_node() {
    let name = "topics_are_listed_by_level_and_tailed_from_any_node";
    let cluster = Cluster::start(name, sharded()).await;
    let mut source = publisher(&cluster, 2, "source", V5).await;
    for topic in [
        "plant/a/1",
        "plant/a/2",
        "plant/a b",
        "plant/b",
        "plant/c/1",
    ] {
        Sent::new(topic, "x", Qos::AtLeastOnce)
            .retained()
            .publish(&mut source, 1)
            .await;
    }
    let first = ask_json(
        cluster.admin(2),
        &["topics", "list", "plant", "--limit", "2"],
    )
    .await;
    let names: Vec<&Value> = first["topics"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| &it["topic"])
        .collect();
    assert_eq!(names, ["plant/a", "plant/a b"]);
    assert!(first["topics"][0]["retained"] == 2 && first["topics"][0]["has_children"] == true);
    let cursor = first["next_cursor"].as_str().unwrap();
    let rest = ask_json(
        cluster.admin(2),
        &["topics", "list", "plant", "--cursor", cursor],
    )
    .await;
    assert_eq!(rest["topics"].as_array().unwrap().len(), 2);

    let admin = format!("http://{}", cluster.admin(1));
    let mut tail = holdfast(&["topics", "tail", "plant/#", "--url", &admin]);
    let mut tail = tail
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let is_subscribed = async || {
        ask(cluster.admin(2), &["topics", "match", "plant/x"])
            .await
            .contains("$admin/tail")
    };
    wait_until("the tail has subscribed", IN_TIME, async || {
        is_subscribed().await
    })
    .await;
    let mut lines = BufReader::new(tail.stdout.take().unwrap()).lines();
    let publish = async {
        loop {
            source.publish_qos1(1, "plant/x", "live").await;
            let_pass(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        line = tokio::time::timeout(IN_TIME, lines.next_line()) => {
            assert!(line.unwrap().unwrap().unwrap().ends_with(" plant/x live"));
        }
        () = publish => {}
    }
    drop(tail);
    wait_until("the tail has ended", IN_TIME, async || {
        !is_subscribed().await
    })
    .await;
}

#[tokio::test]
async fn commands_that_need_a_quorum_exit_with_4_without_one() {
    let name = "commands_that_need_a_quorum_exit_with_4_without_one";
    let mut cluster = Cluster::start(name, options()).await;
    cluster.kill(2);
    cluster.kill(3);
    wait_until("the quorum is lost", IN_TIME, async || {
        command(&cluster, 1, "status").await.code == 4
    })
    .await;
    let lines = [
        "compare",
        "users remove a b",
        "trace start --topic t",
        "bans add user:a",
        "queue purge a",
    ];
    let ran = futures::future::join_all(lines.map(|line| command(&cluster, 1, line))).await;
    for (line, ran) in lines.iter().zip(ran) {
        assert_eq!(ran.code, 4, "{line}: {}", ran.error);
    }
}
