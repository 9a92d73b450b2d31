//! A revocation takes effect everywhere: on wills, on the initial user, and at the limit on users.

use codec::{ProtocolVersion, Qos, ReasonCode};
use serde_json::{Value, json};
use testkit::cluster::READY_WITHIN;
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, wait_until};

use crate::access::acl::{delivered, with_will};
use crate::harness::access::{
    add_users, call, change, cluster, connected, counted, expect_ended, refused, rule, store_rules,
    transient,
};
use crate::harness::scene::options;
use crate::upgrade::fixture;

const V5: ProtocolVersion = ProtocolVersion::V5;

/// Connects `user` with a will on `will/USER`, and a session that outlasts the delay.
async fn with_delayed_will(cluster: &Cluster, user: &str, delay_s: u32) -> Client {
    let options = ConnectOptions::persistent(user, V5).credentials(user, "pencil");
    let mut options = with_will(options, &format!("will/{user}"));
    options.will.as_mut().unwrap().delay_interval_s = delay_s;
    connected(cluster, 3, &options).await
}

async fn watcher(cluster: &Cluster) -> Client {
    let mut watcher = connected(cluster, 1, &transient("watcher", V5, ("watcher", "pencil"))).await;
    watcher.subscribe("will/#", Qos::AtMostOnce).await;
    watcher
}

async fn remove(cluster: &Cluster, user: &str) {
    change(
        cluster.admin(1),
        ("DELETE", &format!("/users/{user}")),
        &Value::Null,
    )
    .await;
}

async fn replace_password(cluster: &Cluster, user: &str) {
    let body = json!({ "password": "another" });
    change(cluster.admin(1), ("PUT", &format!("/users/{user}")), &body).await;
}

/// Ends a session, which makes its will due.
async fn end_session(cluster: &Cluster, client_id: &str) {
    let route = format!("/sessions/{client_id}");
    wait_until("the session has ended", READY_WITHIN, async || {
        let (status, _) = call(cluster.admin(1), ("DELETE", &route), &Value::Null).await;
        status == 200
    })
    .await;
}

async fn wait_discarded(cluster: &Cluster, wills: f64) {
    wait_until("the wills are discarded", READY_WITHIN, async || {
        let mut discarded = 0.0;
        for node in cluster.running() {
            let metric = "holdfast_messages_dropped_total";
            discarded += counted(cluster, node, metric, &[("reason", "acl")]).await;
        }
        discarded == wills
    })
    .await;
}

#[tokio::test]
async fn a_pending_will_is_authorized_when_it_is_due() {
    let name = "a_pending_will_is_authorized_when_it_is_due";
    let mut cluster = cluster(name, 3, "anonymous = false\n".to_owned()).await;
    let users = ["removed", "replaced", "denied", "regrouped", "kept"];
    add_users(cluster.admin(1), users.into_iter().chain(["watcher"])).await;
    let mut watcher = watcher(&cluster).await;
    let mut clients = Vec::new();
    for user in users {
        clients.push(with_delayed_will(&cluster, user, 3_600).await);
    }
    cluster.kill(3);

    remove(&cluster, "removed").await;
    replace_password(&cluster, "replaced").await;
    change(
        cluster.admin(1),
        ("PUT", "/users/regrouped"),
        &json!({ "groups": ["muted"] }),
    )
    .await;
    let rules = [
        rule("user:denied", "deny", "#"),
        rule("group:muted", "deny", "#"),
        rule("all", "allow", "#"),
    ];
    store_rules(cluster.admin(1), &rules).await;
    for user in users {
        end_session(&cluster, user).await;
    }
    assert_eq!(watcher.expect_publish().await.topic, "will/kept");
    wait_discarded(&cluster, 4.0).await;
    assert_eq!(delivered(&mut watcher).await, Vec::<String>::new());
}

#[tokio::test]
async fn a_will_without_a_stored_author_is_authorized_when_its_session_ends() {
    let name = "a_will_without_a_stored_author_is_authorized_when_its_session_ends";
    let options = ClusterOptions {
        directories: Some(fixture("f5c8e6f/wills.tar.gz")),
        auth: "anonymous = false\n".to_owned(),
        ..options()
    };
    let cluster = Cluster::start(name, options).await;
    let mut watcher = watcher(&cluster).await;
    remove(&cluster, "removed").await;
    end_session(&cluster, "removed").await;
    wait_discarded(&cluster, 1.0).await;
    end_session(&cluster, "kept").await;
    assert_eq!(watcher.expect_publish().await.topic, "will/kept");
}

#[tokio::test]
async fn a_new_password_publishes_an_immediate_will_and_a_removal_does_not() {
    let name = "a_new_password_publishes_an_immediate_will_and_a_removal_does_not";
    let cluster = cluster(name, 3, "anonymous = false\n".to_owned()).await;
    add_users(cluster.admin(1), ["removed", "replaced", "watcher"]).await;
    let mut watcher = watcher(&cluster).await;
    let mut removed = with_delayed_will(&cluster, "removed", 0).await;
    let mut replaced = with_delayed_will(&cluster, "replaced", 0).await;
    remove(&cluster, "removed").await;
    expect_ended(&mut removed, V5, ReasonCode::NotAuthorized).await;
    replace_password(&cluster, "replaced").await;
    expect_ended(&mut replaced, V5, ReasonCode::NotAuthorized).await;
    assert_eq!(watcher.expect_publish().await.topic, "will/replaced");
    assert_eq!(delivered(&mut watcher).await, Vec::<String>::new());
}

#[tokio::test]
async fn the_first_user_can_log_in_immediately_and_does_not_return_once_removed() {
    let name = "the_first_user_can_log_in_immediately_and_does_not_return_once_removed";
    let auth = "anonymous = true\nfirst_user = \"root\"\nfirst_password = \"r\"\n";
    let mut cluster = cluster(name, 3, auth.to_owned()).await;
    let login = transient("c", V5, ("root", "r"));
    let mut client = connected(&cluster, 2, &login).await;
    remove(&cluster, "root").await;
    expect_ended(&mut client, V5, ReasonCode::NotAuthorized).await;
    cluster.restart_all().await;
    for node in 1..=3 {
        assert_eq!(
            refused(&cluster, node, &login).await,
            Some(ReasonCode::BadUserNameOrPassword)
        );
    }
    let listed = change(cluster.admin(1), ("GET", "/users"), &Value::Null).await;
    assert_eq!(listed["users"], json!([]));
}

#[tokio::test]
async fn a_first_user_in_a_reloaded_configuration_needs_a_restart() {
    let name = "a_first_user_in_a_reloaded_configuration_needs_a_restart";
    let cluster = cluster(name, 1, "anonymous = true\n".to_owned()).await;
    let keys = "[auth]\nfirst_user = \"root\"\nfirst_password = \"r\"";
    cluster.reconfigure(1, |text| text.replace("[auth]", keys));
    let reloaded = change(cluster.admin(1), ("POST", "/config/reload"), &json!({})).await;
    assert_eq!(
        reloaded["needs_restart"],
        json!(["auth.first_user", "auth.first_password"])
    );
    connected(&cluster, 1, &transient("c", V5, ("root", "r"))).await;
}

#[tokio::test]
async fn a_user_that_the_audit_log_could_not_show_is_rejected() {
    let name = "a_user_that_the_audit_log_could_not_show_is_rejected";
    let cluster = cluster(name, 1, String::new()).await;
    let body = json!({ "users": [["ann", "pencil", null, ["admins"]]] });
    assert_eq!(
        call(cluster.admin(1), ("POST", "/users"), &body).await.0,
        400
    );
}

#[tokio::test]
async fn at_the_limit_on_users_only_adding_one_fails() {
    let name = "at_the_limit_on_users_only_adding_one_fails";
    let cluster = cluster(name, 1, "anonymous = false\n".to_owned()).await;
    let admin = cluster.admin(1);
    for batch in 0..10 {
        add_users(admin, (0..20_000).map(|user| format!("u{batch}-{user}"))).await;
    }
    let one_more = json!({ "users": [{ "name": "one-more", "password": "x" }] });
    assert_eq!(call(admin, ("POST", "/users"), &one_more).await.0, 409);
    store_rules(admin, &[rule("all", "allow", "a")]).await;
    change(admin, ("POST", "/trace"), &json!({ "topic": "a" })).await;
    replace_password(&cluster, "u0-0").await;
    remove(&cluster, "u0-1").await;
    change(admin, ("POST", "/users"), &one_more).await;
}

#[tokio::test]
async fn the_client_ids_of_the_broker_are_reserved() {
    let name = "the_client_ids_of_the_broker_are_reserved";
    let cluster = cluster(name, 1, "anonymous = true\n".to_owned()).await;
    for client_id in ["$bridge/hq/out", "$admin", "$SYS"] {
        let code = refused(&cluster, 1, &ConnectOptions::persistent(client_id, V5)).await;
        assert_eq!(
            code,
            Some(ReasonCode::ClientIdentifierNotValid),
            "{client_id}"
        );
    }
    let import = ("PUT", "/sessions/$bridge%2Fhq%2Fout");
    let (status, problem) = call(cluster.admin(1), import, &json!({})).await;
    assert_eq!(status, 400);
    assert!(
        problem["detail"].as_str().unwrap().contains("reserved"),
        "{problem}"
    );
}
