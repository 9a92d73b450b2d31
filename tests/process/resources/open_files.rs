//! A node raises its open file limit to the maximum, warns if its listeners may need more, and keeps
//! a reserve that clients cannot use.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use testkit::ports::Port;
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, wait_until};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::timeout;

use crate::harness::access::{Files, connected, counted};
use crate::harness::launcher::node_after;
use crate::harness::scene::options;

const IN_TIME: Duration = Duration::from_secs(60);

/// What a node logs at its start until `last` is in a line, with a soft limit of 300 open files and
/// a hard one of 2,000; and the soft limit that it has then.
async fn started(max_connections: u32, last: &str) -> (Vec<String>, String) {
    let directory = tempfile::tempdir().unwrap();
    let admin = Port::reserve();
    let lines = format!(
        "[node]\ndata_dir = \"{}/data\"\n[admin]\nbind = \"{}\"\n[log]\nformat = \"json\"\n[[listener]]\nbind = \"127.0.0.1:0\"\nmax_connections = {max_connections}\n",
        directory.path().display(),
        admin.address()
    );
    let file = directory.path().join("holdfast.toml");
    std::fs::write(&file, lines).unwrap();
    let mut node = Command::new("sh")
        .args(["-c", "ulimit -Sn 300; ulimit -Hn 2000; exec \"$0\" \"$@\""])
        .arg(options().binary)
        .args(["run", "--config"])
        .arg(&file)
        .stdin(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("it starts");
    let mut log = BufReader::new(node.stderr.take().unwrap()).lines();
    let mut seen = Vec::new();
    let read = async {
        while let Some(line) = log.next_line().await.unwrap() {
            let is_last = line.contains(last);
            seen.push(line);
            if is_last {
                return;
            }
        }
        panic!("it ended");
    };
    let read = timeout(IN_TIME, read).await;
    assert!(read.is_ok(), "{last}: {seen:#?}");
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.id().unwrap())).unwrap();
    let limit = limits
        .lines()
        .find(|line| line.starts_with("Max open files"));
    let limit = limit.unwrap().split_whitespace().nth(3).unwrap().to_owned();
    node.kill().await.unwrap();
    (seen, limit)
}

#[tokio::test]
async fn a_node_takes_as_many_open_files_as_it_may() {
    let (log, limit) = started(100, "\"listening\"").await;
    assert_eq!(limit, "2000");
    let told = log
        .iter()
        .find(|line| line.contains("\"open file limit set\""))
        .unwrap();
    assert!(
        told.contains("\"limit\":2000") && told.contains("\"before\":300"),
        "{told}"
    );
    assert!(
        !log.iter()
            .any(|line| line.contains("too low for max_connections")),
        "{log:#?}"
    );
}

#[tokio::test]
async fn listeners_that_may_need_more_are_a_warning() {
    let (log, limit) = started(1_500, "too low for max_connections").await;
    assert_eq!(limit, "2000");
    let warning = log.last().unwrap();
    assert!(
        warning.contains("WARN") && warning.contains("\"wanted\":2024"),
        "{warning}"
    );
}

#[tokio::test]
async fn a_node_does_not_start_with_very_few_open_files() {
    let files = Files::new();
    let output = Command::new(node_after(&files, "ulimit -n 255").binary)
        .args(["run", "--set"])
        .arg(format!("node.data_dir={}", files.path("data").display()))
        .kill_on_drop(true)
        .output();
    let output = timeout(IN_TIME, output).await.unwrap().unwrap();
    let log = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{log}");
    assert!(
        log.contains("is 255, but a node needs at least 256"),
        "{log}"
    );
}

/// Opens connections that send nothing.
async fn idle_connections(address: SocketAddr, count: usize) -> Vec<TcpStream> {
    let mut sockets = Vec::new();
    for _ in 0..count {
        sockets.push(TcpStream::connect(address).await.unwrap());
    }
    sockets
}

#[tokio::test]
async fn clients_of_all_listeners_leave_open_files_for_storage() {
    let (files, second) = (Files::new(), Port::reserve());
    let options = ClusterOptions {
        listeners: format!(
            "[[listener]]\nname = \"second\"\nbind = \"{}\"\n[mqtt]\nconnect_timeout = \"5m\"",
            second.address()
        ),
        ..node_after(&files, "ulimit -n 512")
    };
    let name = "clients_of_all_listeners_leave_open_files_for_storage";
    let cluster = Cluster::start(name, options).await;
    let connect = |id| ConnectOptions::persistent(id, ProtocolVersion::V5);
    let mut archive = connected(&cluster, 1, &connect("archive")).await;
    archive.subscribe("camera", Qos::AtLeastOnce).await;
    archive.disconnect().await;
    let mut camera = connected(&cluster, 1, &connect("camera")).await;

    let crowd = (
        idle_connections(cluster.mqtt(1), 300).await,
        idle_connections(second.address(), 300).await,
    );
    let rejected = [("reason", "open_files")];
    wait_until("most are rejected", IN_TIME, async || {
        counted(
            &cluster,
            1,
            "holdfast_connections_rejected_total",
            &rejected,
        )
        .await
            > 400.0
    })
    .await;
    // More than a write buffer holds, so storage needs new files.
    let picture = "p".repeat(200_000);
    for id in 1..=200 {
        assert!(!camera.publish_qos1(id, "camera", &picture).await.is_error());
    }

    drop(crowd);
    wait_until("a new client is admitted", IN_TIME, async || {
        let late = connect("late");
        let late = Client::connect(cluster.mqtt(1), &late, cluster.history());
        late.await.is_ok()
    })
    .await;
}

#[tokio::test]
async fn idle_connections_to_the_cluster_port_hold_few_open_files_and_are_closed() {
    let name = "idle_connections_to_the_cluster_port_hold_few_open_files_and_are_closed";
    let cluster = Cluster::start(name, options()).await;
    let peer = cluster.peer(1);
    let address = peer.split_once('@').unwrap().1.parse().unwrap();
    let before = counted(&cluster, 1, "process_open_fds", &[]).await;
    let mut sockets = idle_connections(address, 180).await;
    assert!(counted(&cluster, 1, "process_open_fds", &[]).await < before + 120.0);
    let closed = timeout(IN_TIME, sockets[179].read(&mut [0])).await;
    assert_eq!(closed.unwrap().unwrap(), 0);
}
