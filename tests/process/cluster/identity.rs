//! Nodes that have lost their data, or whose peers have moved since the first start.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use codec::{ProtocolVersion, Qos};
use serde_json::Value;
use testkit::ports::Port;
use testkit::process::{Process, ProcessOptions};
use testkit::proxy::{Link, Proxy};
use testkit::{
    Client, Cluster, ConnectOptions, NodeId, Receiver, crash_copy, let_pass, oracle, report,
    wait_until,
};

use crate::harness::scene::{options, payloads, publish_all, publisher};

const IN_TIME: Duration = Duration::from_secs(60);
/// Three times the longest election.
const NO_ELECTION_WITHIN: Duration = Duration::from_secs(3);
const MESSAGES: u64 = 100;

/// Removes parts of the data directory of a node that is not running.
fn lose(cluster: &Cluster, node: NodeId, parts: &[&str]) {
    cluster
        .history()
        .note(format!("node {node} loses {parts:?}"));
    for part in parts {
        fs::remove_dir_all(cluster.data_dir(node).join(part)).unwrap();
    }
}

/// What a node says about its membership, as soon as that contains `words`.
async fn stays_out(cluster: &Cluster, node: NodeId, words: &str) {
    let mut said = String::new();
    let what = format!("node {node} takes no part: {words}");
    wait_until(&what, IN_TIME, async || {
        let Some((503, answer)) = cluster.get(node, "/readyz?verbose").await else {
            return false;
        };
        let checks: Value = serde_json::from_str(&answer).unwrap();
        let checks = checks["checks"].as_array().unwrap();
        let membership = checks.iter().find(|check| check["name"] == "membership");
        said = membership.unwrap()["reason"].as_str().unwrap().to_owned();
        said.contains(words)
    })
    .await;
    let live = cluster.get(node, "/livez").await;
    assert_eq!(live.map(|(status, _)| status), Some(200), "{said}");
}

async fn is_closed(cluster: &Cluster, node: NodeId) -> bool {
    let connected = tokio::net::TcpStream::connect(cluster.mqtt(node)).await;
    connected.is_err()
}

/// The messages are on nodes 1 and 3. Without its log node 3 must not make a majority with node 2,
/// which never had them.
#[tokio::test]
async fn a_node_that_lost_its_disk_does_not_vote_away_what_it_acknowledged() {
    let name = "a_node_that_lost_its_disk_does_not_vote_away_what_it_acknowledged";
    let mut cluster = Cluster::start(name, options()).await;
    let sleeper = ConnectOptions::persistent("sleeper", ProtocolVersion::V5);
    let mut client = Client::connect_any(&[cluster.mqtt(1)], &sleeper, cluster.history()).await;
    client.subscribe("kept", Qos::AtLeastOnce).await;
    client.disconnect().await;
    cluster.kill(2);
    let mut source = publisher(&cluster, 1, "source", ProtocolVersion::V5).await;
    let messages = payloads("m", 0..MESSAGES);
    publish_all(&mut source, Qos::AtLeastOnce, "kept", &messages).await;
    drop(source);
    cluster.kill(3);
    cluster.kill(1);
    fs::remove_dir_all(cluster.data_dir(3)).unwrap();
    cluster.restart(2);
    cluster.restart(3);

    stays_out(&cluster, 3, "is empty, but node").await;
    let_pass(NO_ELECTION_WITHIN).await;
    assert!(!cluster.is_ready(2).await && !cluster.is_ready(3).await);
    wait_until("clients are to go elsewhere", IN_TIME, async || {
        is_closed(&cluster, 3).await
    })
    .await;

    cluster.restart(1);
    cluster.wait_ready().await;
    // What was acknowledged is on the emptied node again.
    cluster.kill(1);
    let receiver = Receiver::start(sleeper, vec![cluster.mqtt(3)], &[], cluster.history()).await;
    received_once(&receiver, MESSAGES).await;
}

async fn received_once(receiver: &Receiver, messages: u64) {
    let last = format!("m/{}", messages - 1);
    receiver.wait_for(&last, IN_TIME).await;
    let seen = receiver.sequence("m");
    assert_eq!(oracle::exactly_once(&seen, messages), Ok(()));
}

/// Not the log alone, nor the whole directory, nor a second time.
#[tokio::test]
async fn an_emptied_node_is_back_by_itself_with_everything() {
    let name = "an_emptied_node_is_back_by_itself_with_everything";
    let mut cluster = Cluster::start(name, options()).await;
    let sleeper = ConnectOptions::persistent("sleeper", ProtocolVersion::V5);
    let mut client = Client::connect_any(&[cluster.mqtt(1)], &sleeper, cluster.history()).await;
    client.subscribe("kept", Qos::AtLeastOnce).await;
    client.disconnect().await;
    let mut source = publisher(&cluster, 1, "source", ProtocolVersion::V5).await;
    let mut sent = 0;
    for lost in [&["log"][..], &["log", "state"], &["log", "state"]] {
        cluster.terminate_and_wait(3).await;
        lose(&cluster, 3, lost);
        let more = payloads("m", sent..sent + MESSAGES);
        sent += MESSAGES;
        publish_all(&mut source, Qos::AtLeastOnce, "kept", &more).await;
        let began = Instant::now();
        cluster.restart(3);
        cluster.wait_ready().await;
        report(&format!(
            "{name}: without {lost:?}: ready after {:?}",
            began.elapsed()
        ));
    }
    drop(source);
    cluster.kill(1);
    let receiver = Receiver::start(sleeper, vec![cluster.mqtt(3)], &[], cluster.history()).await;
    received_once(&receiver, sent).await;
    cluster.kill(3);
    cluster.restart(1);
    cluster.wait_node_ready(1).await;
}

/// `cluster.shards` was 4 by default once. Neither a directory from then nor a node that begins
/// again in such a cluster needs the key.
#[tokio::test]
async fn a_node_has_as_many_shards_as_its_cluster() {
    let mut cluster = Cluster::start(
        "a_node_has_as_many_shards_as_its_cluster",
        testkit::ClusterOptions::sharded(),
    )
    .await;
    cluster.reconfigure(3, |text| text.replace("shards = 4\n", ""));
    cluster.terminate_and_wait(3).await;
    cluster.restart(3);
    cluster.wait_ready().await;
    cluster.terminate_and_wait(3).await;
    cluster.empty_disk(3);
    cluster.restart(3);
    cluster.wait_ready().await;
    let identity = fs::read_to_string(cluster.data_dir(3).join("identity.json")).unwrap();
    assert!(identity.contains("\"shards\": 4"), "{identity}");
}

/// Puts another directory in the place of a stopped node's, which it returns the path of.
fn exchange_directory(cluster: &Cluster, node: NodeId, other: &Path) -> PathBuf {
    let directory = cluster.data_dir(node);
    let aside = tempfile::tempdir_in(directory.parent().unwrap()).unwrap();
    let aside = aside.keep().join("directory");
    fs::rename(directory, &aside).unwrap();
    fs::rename(other, directory).unwrap();
    aside
}

/// Its log lacks what it has confirmed, or was replaced. The others serve on, say what is wrong,
/// and send it next to nothing. It stops when it is asked to.
#[tokio::test]
async fn the_others_serve_on_while_a_node_with_an_old_directory_stays_out() {
    let name = "the_others_serve_on_while_a_node_with_an_old_directory_stays_out";
    let mut cluster = Cluster::start(name, options()).await;
    let to_3 = Link::default();
    let _proxy = reach_through_proxy(&mut cluster, 3, &to_3).await;
    // What it is sent waits for a majority's disks.
    let sleeper = ConnectOptions::persistent("sleeper", ProtocolVersion::V5);
    let mut client = Client::connect_any(&[cluster.mqtt(1)], &sleeper, cluster.history()).await;
    client.subscribe("t", Qos::AtLeastOnce).await;
    client.disconnect().await;
    let mut client = publisher(&cluster, 1, "client", ProtocolVersion::V5).await;
    cluster.terminate_and_wait(3).await;
    let old = cluster.data_dir(3).with_extension("old");
    crash_copy(cluster.data_dir(3), &old);
    cluster.restart(3);
    cluster.wait_ready().await;
    // What the leaders could send it.
    let large = vec!["x".repeat(10_000); 100];
    publish_all(&mut client, Qos::AtLeastOnce, "t", &large).await;
    wait_until("node 3 has confirmed it", IN_TIME, async || {
        let mut lag = 0.0;
        for node in [1, 2] {
            lag += cluster
                .metric(node, "holdfast_raft_follower_lag_entries", ("peer", "3"))
                .await;
        }
        lag < 0.5
    })
    .await;

    cluster.terminate_and_wait(3).await;
    let newest = exchange_directory(&cluster, 3, &old);
    cluster.restart(3);
    stays_out(&cluster, 3, "is an old copy").await;
    the_others_serve_on(&cluster, &mut client, &to_3).await;

    // Without any directory it is back; the newest one is of no use from then on.
    cluster.terminate_and_wait(3).await;
    fs::remove_dir_all(cluster.data_dir(3)).unwrap();
    cluster.restart(3);
    cluster.wait_ready().await;
    cluster.terminate_and_wait(3).await;
    let replacing = exchange_directory(&cluster, 3, &newest);
    cluster.restart(3);
    stays_out(&cluster, 3, "was resynchronized at 20").await;
    the_others_serve_on(&cluster, &mut client, &to_3).await;

    cluster.terminate_and_wait(3).await;
    exchange_directory(&cluster, 3, &replacing);
    cluster.restart(3);
    cluster.wait_ready().await;
}

/// While node 3 takes no part.
async fn the_others_serve_on(cluster: &Cluster, client: &mut Client, to_3: &Link) {
    client.publish_qos1(1, "t", "still served").await;
    wait_until("the others say so", IN_TIME, async || {
        let Some((200, answer)) = cluster.get(1, "/api/v1/cluster").await else {
            return false;
        };
        let answer: Value = serde_json::from_str(&answer).unwrap();
        answer["nodes"][2]["state"] == "idle" && answer["nodes"][0]["state"] == "ready"
    })
    .await;
    for node in [1, 3] {
        let (status, alerts) = cluster.get(node, "/api/v1/alerts").await.unwrap();
        assert!(status == 200 && alerts.contains("node_idle"), "{alerts}");
    }
    let critical = cluster.get(1, "/api/v1/nodes/3/quorum-critical").await;
    assert_eq!(critical.unwrap().0, 200);
    let before = to_3.carried_there();
    let_pass(Duration::from_secs(2)).await;
    let drawn = to_3.carried_there() - before;
    assert!(drawn < 500_000, "{drawn} bytes in two seconds");
}

/// A directory of another node, and one whose log is damaged: the node says so, changes nothing,
/// and does not end, so that nobody starts it again and again.
#[tokio::test]
async fn a_node_with_a_foreign_or_damaged_directory_stays_up_and_says_so() {
    let name = "a_node_with_a_foreign_or_damaged_directory_stays_up_and_says_so";
    let mut cluster = Cluster::start(name, options()).await;
    let mut client = publisher(&cluster, 1, "client", ProtocolVersion::V5).await;
    cluster.terminate_and_wait(3).await;
    let foreign = cluster.data_dir(3).with_extension("foreign");
    crash_copy(cluster.data_dir(2), &foreign);
    let own = exchange_directory(&cluster, 3, &foreign);
    cluster.restart(3);
    stays_out(&cluster, 3, "created for node.id = 2").await;
    client.publish_qos1(1, "t", "still served").await;
    cluster.terminate_and_wait(3).await;

    exchange_directory(&cluster, 3, &own);
    let logs = fs::read_dir(cluster.data_dir(3).join("log")).unwrap();
    let logs = logs.map(|entry| entry.unwrap().path());
    let is_log = |path: &PathBuf| path.extension().is_some_and(|end| end == "log");
    let size = |path: &PathBuf| fs::metadata(path).unwrap().len();
    let largest = logs.filter(is_log).max_by_key(size).unwrap();
    let mut bytes = fs::read(&largest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0xFF;
    fs::write(&largest, &bytes).unwrap();
    cluster.restart(3);
    stays_out(
        &cluster,
        3,
        "move its data directory aside and start it with an empty one",
    )
    .await;
    assert_eq!(fs::read(&largest).unwrap(), bytes, "nothing is overwritten");
    client.publish_qos1(2, "t", "still served").await;
    cluster.terminate_and_wait(3).await;
}

/// The other nodes connect to this one through a proxy, which counts what they send.
async fn reach_through_proxy(cluster: &mut Cluster, node: NodeId, link: &Link) -> Proxy {
    let mut proxy = None;
    for other in cluster.others(node) {
        cluster.terminate_and_wait(other).await;
        cluster.configure(other, |text| {
            let (before, rest) = text.split_once(&format!("\"{node}@")).unwrap();
            let (address, after) = rest.split_once('"').unwrap();
            let target = address.parse().unwrap();
            let proxy = proxy.get_or_insert_with(|| Proxy::start(target, link));
            format!("{before}\"{node}@{}\"{after}", proxy.address())
        });
        cluster.restart_all().await;
    }
    proxy.unwrap()
}

/// Node 1 may be the only one that still has the data.
#[tokio::test]
async fn empty_nodes_found_no_cluster_while_a_peer_is_away() {
    let name = "empty_nodes_found_no_cluster_while_a_peer_is_away";
    let mut cluster = Cluster::start(name, options()).await;
    cluster.kill_all();
    for node in [2, 3] {
        fs::remove_dir_all(cluster.data_dir(node)).unwrap();
        cluster.restart(node);
    }
    for node in [2, 3] {
        stays_out(&cluster, node, "node 1 is unreachable").await;
    }
    let_pass(NO_ELECTION_WITHIN).await;
    assert!(!cluster.is_ready(2).await && !cluster.is_ready(3).await);
    cluster.restart(1);
    for node in [2, 3] {
        stays_out(&cluster, node, "is empty, but node").await;
    }
}

/// It would vote a second time, with a log that stays behind.
#[tokio::test]
async fn a_copy_of_a_running_node_takes_no_part() {
    let name = "a_copy_of_a_running_node_takes_no_part";
    let mut cluster = Cluster::start(name, options()).await;
    cluster.terminate_and_wait(3).await;
    let scratch = tempfile::tempdir().unwrap();
    let copy = scratch.path().join("copy");
    crash_copy(cluster.data_dir(3), &copy);
    cluster.restart_all().await;

    let configuration = scratch.path().join("copy.toml");
    let ports = [Port::reserve(), Port::reserve(), Port::reserve()];
    cluster.reconfigure(3, |text| {
        fs::write(&configuration, elsewhere(&text, &copy, &ports)).unwrap();
        text
    });
    let mut twin = Process::start(&ProcessOptions {
        binary: options().binary,
        arguments: vec!["run".into(), "--config".into(), configuration.into()],
        environment: Vec::new(),
        log: scratch.path().join("copy.log"),
    });
    wait_until(
        "the copy says where the other one runs",
        IN_TIME,
        async || twin.log_tail(20).contains("is already running at"),
    )
    .await;
    let_pass(NO_ELECTION_WITHIN).await;
    // A supervisor would start it again.
    assert_eq!(twin.exit_status(), None);
    cluster.wait_ready().await;
}

/// The configuration of a node with a directory and ports of its own, which looks for its peers,
/// itself included, where they are.
fn elsewhere(text: &str, directory: &Path, ports: &[Port]) -> String {
    let mut ports = ports.iter();
    let lines = text.lines().map(|line| match line.split_once(" = ") {
        Some(("data_dir", _)) => format!("data_dir = \"{}\"", directory.display()),
        Some((key @ ("listen" | "bind"), _)) => {
            format!("{key} = \"{}\"", ports.next().unwrap().address())
        }
        _ => line.to_owned(),
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// The nodes' addresses in their log are those of the first start.
#[tokio::test]
async fn nodes_find_each_other_where_their_configuration_says() {
    let name = "nodes_find_each_other_where_their_configuration_says";
    let mut cluster = Cluster::start(name, options()).await;
    let sleeper = ConnectOptions::persistent("sleeper", ProtocolVersion::V5);
    drop(Client::connect_any(&[cluster.mqtt(1)], &sleeper, cluster.history()).await);
    for node in cluster.ids() {
        cluster.terminate_and_wait(node).await;
    }
    let moved: Vec<Port> = cluster.ids().iter().map(|_| Port::reserve()).collect();
    for node in cluster.ids() {
        cluster.configure(node, |text| move_peers(&text, &moved));
    }
    cluster.restart_all().await;
    let again = Client::connect_any(&[cluster.mqtt(2)], &sleeper, cluster.history()).await;
    assert!(again.session_present());

    // A typo: node 3 looks for node 1 where nobody is.
    cluster.terminate_and_wait(3).await;
    let (right, nowhere) = (moved[0].address().to_string(), Port::reserve());
    let wrong = nowhere.address().to_string();
    cluster.configure(3, |text| text.replace(&right, &wrong));
    cluster.restart(3);
    let complaint = format!("node 1 is unreachable at {wrong}: ");
    wait_until("node 3 says where it looked", IN_TIME, async || {
        let log = fs::read_to_string(cluster.log_file(3)).unwrap();
        log.contains(&complaint)
    })
    .await;
}

/// A configuration with other cluster ports.
fn move_peers(text: &str, moved: &[Port]) -> String {
    let peers = text.lines().find(|line| line.starts_with("peers = "));
    let old = peers
        .unwrap()
        .split('"')
        .filter_map(|entry| entry.split_once('@'));
    old.zip(moved)
        .fold(text.to_owned(), |text, ((_, old), new)| {
            text.replace(old, &new.address().to_string())
        })
}

/// Of new nodes none goes ahead: the one that is not there yet may have data.
#[tokio::test]
async fn a_new_cluster_begins_when_all_of_its_nodes_are_there() {
    let name = "a_new_cluster_begins_when_all_of_its_nodes_are_there";
    let mut cluster = Cluster::start(name, options()).await;
    cluster.kill_all();
    for node in cluster.ids() {
        fs::remove_dir_all(cluster.data_dir(node)).unwrap();
    }
    cluster.restart(1);
    cluster.restart(2);
    for node in [1, 2] {
        stays_out(&cluster, node, "node 3 is unreachable").await;
    }
    cluster.restart(3);
    cluster.wait_ready().await;
}
