//! Migration from Mosquitto: configuration, users, ACL rules, retained messages and sessions.

use std::path::Path;

use codec::{ProtocolVersion, Qos};
use testkit::ports::Port;
use testkit::process::{Process, ProcessOptions};
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, History, skip};

use crate::cli::commands::run;
use crate::harness::access::Files;
use crate::harness::exchange::Sent;
use crate::harness::mosquitto::Mosquitto;
use crate::harness::scene::{options, payloads, publish_all, publisher};

/// From mosquitto_passwd 2.0, of the password `pencil`.
pub(super) const MALLORY: &str = "mallory:$6$3N299DruGz1WC+UW$KpAGep2e9vD9Wpzz7xfh6VjuWo8bze62pQu2Gu0j8oNwtZzAwCSAUd+YDXV8GphEzNzR5ND8gSVg/5dpF3qemg==\n";

#[tokio::test]
async fn a_mosquitto_installation_goes_on_as_holdfast() {
    let files = Files::new();
    let (port, admin) = (Port::reserve(), Port::reserve());
    files.write("passwd", MALLORY);
    files.write(
        "acl",
        "topic read public/#\n\nuser mallory\ntopic readwrite #\ntopic deny private/#\n\npattern write of/%u/#\n",
    );
    let path = |name: &str| files.path(name).display().to_string();
    files.write(
        "mosquitto.conf",
        &format!(
            "# ours\nper_listener_settings false\nlistener {} 127.0.0.1\nallow_anonymous true\npassword_file {}\nacl_file {}\npersistence true\nmax_queued_messages 0\npersistent_client_expiration 2w\n\nconnection to-head-office\naddress example.com:8883\nbridge_cafile /etc/ca.pem\ntopic sensors/# out 1 \"\" plant/7/\nremote_username plant7\nremote_password secret\n",
            port.address().port(),
            path("passwd"),
            path("acl"),
        ),
    );
    let to = path("");
    let ran = run(&["import", "mosquitto", &path("mosquitto.conf"), "--to", &to]).await;
    assert_eq!(ran.code, 0, "{}{}", ran.out, ran.error);
    for expected in [
        "mosquitto.conf:1: no max_packet_size: packets are limited to 1 MiB",
        "mosquitto.conf:7: persistence true: not needed: persistence is always enabled",
    ] {
        assert!(ran.out.contains(expected), "{expected}: {}", ran.out);
    }
    assert!(!ran.out.contains("secret"), "{}", ran.out);
    let toml = std::fs::read_to_string(files.path("holdfast.toml")).unwrap();
    assert!(
        toml.contains("mqtts://example.com:8883") && toml.contains("\"14d\""),
        "{toml}"
    );
    assert!(
        toml.contains(&path("bridge-to-head-office.password")),
        "{toml}"
    );
    let again = run(&["import", "mosquitto", &path("mosquitto.conf"), "--to", &to]).await;
    assert!(
        again.error.contains("exists"),
        "what is there stays: {}",
        again.error
    );

    let _node = started(&files, &toml, &admin);
    serves_the_old_clients(&port).await;
    let url = format!("mqtt://{}", port.address());
    let secret = files.path("secret");
    std::fs::write(&secret, "pencil\n").unwrap();
    let database = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/mosquitto.db");
    let import = [
        "import",
        "retained",
        database.to_str().unwrap(),
        "--url",
        &url,
    ];
    let login = [
        "--user",
        "mallory",
        "--password-file",
        secret.to_str().unwrap(),
    ];
    let ran = run(&[&import[..], &login[..]].concat()).await;
    assert!(
        ran.out
            .starts_with("imported 2 retained messages\nthe file also contains 1 session:"),
        "{}{}",
        ran.out,
        ran.error
    );
    has_the_old_messages(&port).await;
}

async fn has_the_old_messages(port: &Port) {
    let mallory = ConnectOptions::transient("m", ProtocolVersion::V5);
    let mallory = mallory.credentials("mallory", "pencil");
    let mut client = Client::connect_any(&[port.address()], &mallory, &History::new()).await;
    client.subscribe("a/ret", Qos::AtLeastOnce).await;
    assert_eq!(client.take_message().await.payload, "HELLO");
}

/// The node, without its bridge: nobody is there.
pub(super) fn started(files: &Files, toml: &str, admin: &Port) -> Process {
    let (own, _) = toml.split_once("[[bridge]]").unwrap_or((toml, ""));
    let data = files.path("data").display().to_string();
    let sections = format!(
        "{own}\n[node]\ndata_dir = \"{data}\"\n[admin]\nbind = \"{}\"\n[storage]\nmin_free_disk = \"0\"\n",
        admin.address()
    );
    files.write("node.toml", &sections);
    Process::start(&ProcessOptions {
        binary: options().binary,
        arguments: vec![
            "run".into(),
            "--config".into(),
            files.path("node.toml").into(),
        ],
        environment: Vec::new(),
        log: files.path("node.log"),
    })
}

async fn serves_the_old_clients(port: &Port) {
    let history = History::new();
    let anonymous = ConnectOptions::transient("a", ProtocolVersion::V311);
    let mut anonymous = Client::connect_any(&[port.address()], &anonymous, &history).await;
    anonymous.subscribe("public/news", Qos::AtLeastOnce).await;
    let mallory =
        ConnectOptions::transient("m", ProtocolVersion::V311).credentials("mallory", "pencil");
    let mut mallory = Client::connect_any(&[port.address()], &mallory, &history).await;
    let news = Sent::new("public/news", "new", Qos::AtLeastOnce);
    news.publish(&mut mallory, 1).await;
    assert_eq!(anonymous.take_message().await.payload, "new");
}

#[tokio::test]
async fn sessions_of_mosquitto_go_on_with_their_subscriptions_and_queues() {
    let name = "sessions_of_mosquitto_go_on_with_their_subscriptions_and_queues";
    let Some(mut mosquitto) = Mosquitto::start("") else {
        return skip(name, "the broker mosquitto is not installed");
    };
    let options = ClusterOptions {
        limits: "queue_max_messages = 40",
        ..options()
    };
    let mut cluster = Cluster::start(name, options).await;
    let (there, history) = ([mosquitto.port.address()], cluster.history().clone());
    let old = ConnectOptions::persistent("plant/old", ProtocolVersion::V311);
    let new = ConnectOptions::persistent("new", ProtocolVersion::V5);
    let hoarder = ConnectOptions::persistent("hoarder", ProtocolVersion::V5);
    let sessions = [
        (&old, "a/+", Qos::AtLeastOnce),
        (&new, "a/b", Qos::ExactlyOnce),
        (&hoarder, "#", Qos::AtLeastOnce),
    ];
    for (options, filter, qos) in sessions {
        let mut client = Client::connect_any(&there, options, &history).await;
        client.subscribe(filter, qos).await;
        client.disconnect().await;
    }
    let source = ConnectOptions::transient("source", ProtocolVersion::V5);
    let mut source = Client::connect_any(&there, &source, &history).await;
    for topic in ["a/b", "c"] {
        publish_all(&mut source, Qos::ExactlyOnce, topic, &payloads("n", 0..30)).await;
    }
    let database = mosquitto.stop().await;

    let url = format!("http://{}", cluster.admin(2));
    for expected in [
        "imported 2 sessions with 2 subscriptions and 60 queued messages",
        "skipped 2 existing sessions",
    ] {
        let ran = run(&[
            "import",
            "sessions",
            database.to_str().unwrap(),
            "--url",
            &url,
        ])
        .await;
        let refused = "\"hoarder\": not imported: the session exceeds limits.queue_max_messages (40): \
                       raise it to at least 60";
        assert!(
            ran.out.contains(expected) && ran.out.contains(refused),
            "{}{}",
            ran.out,
            ran.error
        );
        assert_eq!(ran.code, 1);
    }
    let mut source = publisher(&cluster, 3, "source", ProtocolVersion::V5).await;
    publish_all(&mut source, Qos::ExactlyOnce, "a/b", &payloads("n", 30..31)).await;
    cluster.kill_all();
    cluster.restart_all().await;
    for (options, _, qos) in &sessions[..2] {
        let mut client = Client::connect_any(&[cluster.mqtt(1)], options, &history).await;
        assert!(client.session_present());
        for payload in payloads("n", 0..31) {
            let got = client.expect_publish().await;
            assert_eq!((got.payload, got.qos, got.dup), (payload, *qos, false));
        }
    }
}
