//! Runs Mosquitto on generated configurations and Holdfast on their imports, and compares who can
//! connect, publish and receive.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use codec::{Packet, ProtocolVersion, Qos, ReasonCode};
use rustix::process::Signal;
use serde_json::{Value, json};
use testkit::cluster::READY_WITHIN;
use testkit::ports::Port;
use testkit::process::{Process, ProcessOptions};
use testkit::{Client, ConnectOptions, History, Random, skip, wait_until};

use super::import::{MALLORY, started};
use crate::cli::commands::run;
use crate::harness::access::Files;
use crate::harness::exchange::{Sent, publishes};

const MOSQUITTO: &str = "/usr/sbin/mosquitto";
const CONFIGURATIONS: usize = 8;
const TOPICS: [&str; 6] = [
    "door",
    "a/b",
    "a/secret",
    "home-ann/x",
    "home-bob/x",
    "id/probe-ann",
];
/// May use every topic, and publishes the retained messages that the others try to receive.
const SEEDER: &str = "seeder";
const USERS: [&str; 5] = ["ann", "bob", "c+d", "#e", SEEDER];
/// The username and the client ID of each client whose permissions are compared.
const CLIENTS: [(&str, &str); 7] = [
    ("", "probe-anonymous"),
    ("ann", "probe-ann"),
    ("bob", "probe-bob"),
    ("c+d", "probe-plus"),
    ("#e", "probe-hash"),
    ("ann", "probe-ann+"),
    ("", "probe#anonymous"),
];

/// The salt and the PBKDF2 hash of the password `pencil`, with 101 iterations.
const PENCIL: (&str, &str) = (
    "aG9sZGZhc3RzYWx0",
    "7XqtYQLrIt3XOUFuUlx1ZGwehLSZt4eQyuQX4Yr/Djt5rnhdz6Zi8OZyM9kxqfAkMm9q0eNnF40Q43wqEypPng==",
);

fn pick<'a>(random: &mut Random, choices: &[&'a str]) -> &'a str {
    choices[usize::try_from(random.below(choices.len() as u64)).unwrap()]
}

fn acl(random: &mut Random) -> String {
    let mut text = String::from("# access\n");
    for _ in 0..random.below(12) {
        let access = pick(random, &["", "read ", "write ", "readwrite ", "deny "]);
        let line = match random.below(4) {
            0 => format!("user {}", pick(random, &["ann", "bob", "c+d"])),
            1 => format!(
                "pattern {access}{}",
                pick(random, &["home-%u/#", "id/%c", "a/#"])
            ),
            _ => format!(
                "topic {access}{}",
                pick(random, &["#", "door", "a/+", "a/secret"])
            ),
        };
        text += &(line + pick(random, &["\n", "\r\n", " \n\n"]));
    }
    text + &format!("user {SEEDER}\ntopic #\n")
}

/// The first listener always has the password file and the ACL file.
fn configuration(random: &mut Random, files: &Files, ports: &[Port]) -> String {
    let path = |name: &str| files.path(name).display().to_string();
    let is_separate = random.below(2) == 0;
    let mut text = format!("user root\nper_listener_settings {is_separate}\n");
    for (index, port) in ports.iter().enumerate() {
        let comment = pick(random, &["", " # as agreed"]);
        let host = pick(random, &["127.0.0.1", "localhost"]);
        text += &format!("listener {} {host}\n", port.address().port());
        let anonymous = pick(random, &["true", "false", "1", "0", ""]);
        if !anonymous.is_empty() {
            text += &format!("allow_anonymous {anonymous}{comment}\n");
        }
        for (option, choices) in [
            ("password_file", ["users", "few"]),
            ("acl_file", ["acl", "other"]),
        ] {
            let file = match index {
                0 => choices[0],
                _ if is_separate => pick(random, &[choices[0], choices[0], choices[1], ""]),
                _ => "",
            };
            if !file.is_empty() {
                text += &format!("{option} {}\n", path(file));
            }
        }
    }
    text
}

async fn login(address: SocketAddr, user: &str, client_id: &str) -> Option<Client> {
    let mut options = ConnectOptions::transient(client_id, ProtocolVersion::V5);
    if !user.is_empty() {
        options = options.credentials(user, "pencil");
    }
    Client::connect(address, &options, &History::new())
        .await
        .ok()
}

/// Returns what each client may do on each listener.
async fn permissions(ports: &[Port]) -> BTreeSet<(usize, &'static str, String)> {
    let mut seeder = login(ports[0].address(), SEEDER, SEEDER)
        .await
        .expect("it may connect");
    for topic in TOPICS {
        let retained = Sent::new(topic, "x", Qos::AtLeastOnce).retained();
        retained.publish(&mut seeder, 1).await;
    }
    seeder.disconnect().await;
    let mut permitted = BTreeSet::new();
    for (listener, port) in ports.iter().enumerate() {
        for (user, client_id) in CLIENTS {
            let Some(mut client) = login(port.address(), user, client_id).await else {
                continue;
            };
            permitted.insert((listener, client_id, "connect".to_owned()));
            for topic in TOPICS {
                if client.publish_qos1(1, topic, "y").await != ReasonCode::NotAuthorized {
                    permitted.insert((listener, client_id, format!("publish {topic}")));
                }
            }
            for topic in TOPICS {
                client.send_subscribe(topic, Qos::AtMostOnce).await;
                let is_suback = |packet: &Packet| matches!(packet, Packet::Suback(_));
                let mut packets = client.recv_until("SUBACK", is_suback).await;
                packets.extend(client.ping_barrier().await);
                // The retained message of the previous topic may arrive this late.
                for publish in publishes(&packets) {
                    let received = publish.topic.unwrap();
                    permitted.insert((
                        listener,
                        client_id,
                        format!("receive {}", received.as_str()),
                    ));
                }
            }
            client.disconnect().await;
        }
    }
    permitted
}

async fn original(files: &Files, ports: &[Port]) -> BTreeSet<(usize, &'static str, String)> {
    let mut mosquitto = Process::start(&ProcessOptions {
        binary: MOSQUITTO.into(),
        arguments: vec!["-c".into(), files.path("mosquitto.conf").into()],
        environment: Vec::new(),
        log: files.path("mosquitto.log"),
    });
    wait_until("Mosquitto listens", READY_WITHIN, async || {
        login(ports[0].address(), SEEDER, SEEDER).await.is_some()
    })
    .await;
    let permitted = permissions(ports).await;
    mosquitto.signal(Signal::TERM);
    mosquitto.wait_exit(READY_WITHIN).await.expect("it ends");
    permitted
}

/// Imports mosquitto.conf, and compares the permissions. `input` describes it in a failure.
async fn compare(files: &Files, ports: &[Port], input: &str) {
    let before = original(files, ports).await;

    let [from, to] = ["mosquitto.conf", ""].map(|name| files.path(name).display().to_string());
    let report = run(&["import", "mosquitto", &from, "--to", &to]).await;
    let context = format!("{input}\n{}{}", report.out, report.error);
    assert_eq!(report.code, 0, "{context}");
    let toml = std::fs::read_to_string(files.path("holdfast.toml")).unwrap();
    let admin = Port::reserve();
    let _node = started(files, &toml, &admin);
    wait_until("the node is ready", READY_WITHIN, async || {
        login(ports[0].address(), SEEDER, SEEDER).await.is_some()
    })
    .await;
    let after = permissions(ports).await;

    let gained: Vec<_> = after.difference(&before).collect();
    assert!(gained.is_empty(), "{gained:?}\n{context}");
    let is_reported = ["disabled:", "now apply to this one"]
        .iter()
        .any(|note| report.out.contains(note));
    // A retained message may follow the PINGRESP, so only its presence is conclusive.
    let lost = before.difference(&after).filter(|(listener, _, action)| {
        !action.starts_with("receive") && (*listener == 0 || !is_reported)
    });
    let lost: Vec<_> = lost.collect();
    assert!(lost.is_empty(), "{lost:?}\n{context}");
}

#[tokio::test]
async fn an_import_permits_no_more_than_mosquitto_did() {
    if !Path::new(MOSQUITTO).exists() {
        let name = "an_import_permits_no_more_than_mosquitto_did";
        return skip(name, "the broker mosquitto is not installed");
    }
    let mut random = Random::from_environment();
    for _ in 0..CONFIGURATIONS {
        let files = Files::new();
        let ports = [Port::reserve(), Port::reserve(), Port::reserve()];
        let users = USERS.map(|user| MALLORY.replace("mallory", user));
        let (rules, text) = (acl(&mut random), configuration(&mut random, &files, &ports));
        files.write("users", &users.concat());
        files.write("few", &users[0]);
        files.write("acl", &rules);
        files.write("other", "# nothing is allowed\n");
        files.write("mosquitto.conf", &text);
        compare(
            &files,
            &ports,
            &format!("seed {}\n{text}\n{rules}", random.seed()),
        )
        .await;
    }
}

#[tokio::test]
async fn imported_patterns_treat_missing_names_and_names_with_wildcards_as_mosquitto_did() {
    if !Path::new(MOSQUITTO).exists() {
        let name =
            "imported_patterns_treat_missing_names_and_names_with_wildcards_as_mosquitto_did";
        return skip(name, "the broker mosquitto is not installed");
    }
    let (files, ports) = (Files::new(), [Port::reserve()]);
    let users = USERS.map(|user| MALLORY.replace("mallory", user));
    files.write("users", &users.concat());
    files.write("acl", "pattern deny home-%u/#\npattern #\n");
    let text = format!(
        "user root\nlistener {} 127.0.0.1\nallow_anonymous true\npassword_file {}\nacl_file {}\n",
        ports[0].address().port(),
        files.path("users").display(),
        files.path("acl").display()
    );
    files.write("mosquitto.conf", &text);
    compare(&files, &ports, &text).await;
}

fn dynamic_security(random: &mut Random) -> Value {
    let mut roles = vec![json!({ "rolename": "all", "acls": [
        { "acltype": "publishClientSend", "topic": "#", "allow": true },
    ]})];
    for name in ["r0", "r1", "r2", "r3"] {
        let entry = |priority| {
            let kind = pick(
                random,
                &[
                    "publishClientSend",
                    "publishClientReceive",
                    "subscribePattern",
                ],
            );
            let topic = pick(
                random,
                &["#", "door", "a/+", "a/secret", "+/x", "home-ann/#"],
            );
            json!({ "acltype": kind, "topic": topic, "priority": priority, "allow": random.below(3) > 0 })
        };
        let mut acls: Vec<Value> = (0..6).map(entry).collect();
        // The plugin keeps one entry for each type and topic.
        acls.sort_by_key(|it| format!("{}{}", it["acltype"], it["topic"]));
        acls.dedup_by_key(|it| format!("{}{}", it["acltype"], it["topic"]));
        roles.push(json!({ "rolename": name, "acls": acls }));
    }
    let mut role = |name: &str| json!({ "rolename": name, "priority": random.below(2) });
    let client = |name: &str, roles: Value| json!({ "username": name, "password": PENCIL.1, "salt": PENCIL.0, "iterations": 101, "roles": roles });
    let clients = [
        client(SEEDER, json!([role("all")])),
        client("ann", json!([role("r1"), role("r0")])),
        client("bob", json!([role("r1")])),
        client("c+d", json!([role("r0")])),
    ];
    let groups = json!([
        { "groupname": "g", "roles": [role("r2")], "clients": [{ "username": "bob", "priority": 1 }] },
        { "groupname": "h", "roles": [role("r3")], "clients": [{ "username": "bob", "priority": 2 }] },
    ]);
    let [send, receive, subscribe] = [(); 3].map(|()| random.below(2) == 0);
    json!({
        "defaultACLAccess": { "publishClientSend": send, "publishClientReceive": receive, "subscribe": subscribe, "unsubscribe": true },
        "clients": clients, "groups": groups, "roles": roles, "anonymousGroup": "g",
    })
}

#[tokio::test]
async fn a_dynamic_security_import_permits_what_mosquitto_did() {
    let plugin = format!(
        "/usr/lib/{}-linux-gnu/mosquitto_dynamic_security.so",
        std::env::consts::ARCH
    );
    if !Path::new(&plugin).exists() {
        let name = "a_dynamic_security_import_permits_what_mosquitto_did";
        return skip(name, "the broker mosquitto is not installed");
    }
    let mut random = Random::from_environment();
    for _ in 0..CONFIGURATIONS {
        let (files, ports) = (Files::new(), [Port::reserve()]);
        let security = dynamic_security(&mut random).to_string();
        files.write("security.json", &security);
        let text = format!(
            "user root\nlistener {} 127.0.0.1\nallow_anonymous {}\nplugin {plugin}\nplugin_opt_config_file {}\n",
            ports[0].address().port(),
            random.below(2) == 0,
            files.path("security.json").display()
        );
        files.write("mosquitto.conf", &text);
        compare(
            &files,
            &ports,
            &format!("seed {}\n{text}\n{security}", random.seed()),
        )
        .await;
    }
}
