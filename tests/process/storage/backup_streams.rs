//! Backups through standard output and input, and when a backup counts as successful.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use base64::Engine as _;
use codec::{ProtocolVersion, Qos};
use serde_json::Value;
use testkit::shim::Shim;
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, Receiver, http, oracle};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::time::timeout;

use crate::cli::commands::{ask, holdfast};
use crate::harness::scene::{options, payloads, publish_all, publisher};

const IN_TIME: Duration = Duration::from_secs(60);
const JSON: (&str, &str) = ("content-type", "application/json");
const MESSAGES: u64 = 100;

async fn single_node(name: &'static str) -> Cluster {
    let options = ClusterOptions {
        nodes: 1,
        ..options()
    };
    Cluster::start(name, options).await
}

/// Subscribes an offline session, and queues 3 MB that do not compress, then numbered messages.
async fn fill(cluster: &Cluster) -> ConnectOptions {
    let sleeper = ConnectOptions::persistent("sleeper", ProtocolVersion::V5);
    let mut client = Client::connect_any(&[cluster.mqtt(1)], &sleeper, cluster.history()).await;
    client.subscribe("kept/#", Qos::ExactlyOnce).await;
    client.disconnect().await;
    let noise = |_| {
        let bytes: Vec<u8> = (0..30_000).map(|_| rand::random()).collect();
        base64::engine::general_purpose::STANDARD.encode(bytes)
    };
    let mut source = publisher(cluster, 1, "source", ProtocolVersion::V5).await;
    let noise: Vec<String> = (0..MESSAGES).map(noise).collect();
    publish_all(&mut source, Qos::ExactlyOnce, "kept/noise", &noise).await;
    let numbered = payloads("number", 0..MESSAGES);
    publish_all(&mut source, Qos::ExactlyOnce, "kept/numbers", &numbered).await;
    sleeper
}

async fn last_success(cluster: &Cluster) -> Option<f64> {
    let samples = cluster.metrics(1).await;
    assert!(!samples.is_empty(), "the node exports metrics");
    let name = "holdfast_backup_last_success_timestamp_seconds";
    let sample = samples.iter().find(|sample| sample.name == name);
    sample.map(|sample| sample.value)
}

/// Downloads a backup without confirming it. An aborted backup blocks the next one until its writer
/// has ended; a complete one does not.
async fn download_unconfirmed(cluster: &Cluster) {
    let prefer = [JSON, ("prefer", "explicit-confirmation")];
    let mut status = 0;
    testkit::wait_until("the previous backup has ended", IN_TIME, async || {
        let target = ("POST", "/api/v1/backup");
        let response = http::request(cluster.admin(1), target, &prefer, "{}").await;
        status = response.status;
        status != 409
    })
    .await;
    assert_eq!(status, 200);
}

/// `backup create`, run in `directory`.
fn create(cluster: &Cluster, directory: &Path, file: &str) -> Command {
    let url = format!("http://{}", cluster.admin(1));
    let mut command = holdfast(&["backup", "create", file, "--url", &url]);
    command.current_dir(directory);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs a command with the standard streams that it was given, and writes `input` if it has a pipe.
async fn finish(mut command: Command, input: &[u8]) -> Output {
    let mut child = command.spawn().unwrap();
    // It holds our copies of the pipes.
    drop(command);
    let stdin = child.stdin.take();
    let write = async {
        if let Some(mut stdin) = stdin {
            // A command that rejects its input stops reading it.
            drop(stdin.write_all(input).await);
        }
    };
    let ((), output) = tokio::join!(write, timeout(IN_TIME, child.wait_with_output()));
    output.expect("it ends in time").unwrap()
}

async fn piped(arguments: &[&str], input: &[u8]) -> Output {
    let mut command = holdfast(arguments);
    command.stdin(Stdio::piped());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    finish(command, input).await
}

#[track_caller]
fn assert_exit(output: &Output, code: i32, message: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    assert!(stderr.contains(message), "{stderr}");
}

#[tokio::test]
async fn a_backup_is_created_verified_and_restored_through_pipes() {
    let name = "a_backup_is_created_verified_and_restored_through_pipes";
    let mut cluster = single_node(name).await;
    let sleeper = fill(&cluster).await;
    let scratch = tempfile::tempdir().unwrap();
    let mut command = create(&cluster, scratch.path(), "-");
    command.arg("--json");
    let created = finish(command, &[]).await;
    assert_exit(&created, 0, "");
    assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 0);
    let (backup, summary) = (created.stdout, created.stderr);
    let summary: Value = serde_json::from_slice(&summary).unwrap();
    assert_eq!(summary["file_bytes"], backup.len());
    assert_eq!(summary["deliveries"], 2 * MESSAGES);
    assert!(last_success(&cluster).await.is_some());

    let verified = piped(&["backup", "verify", "-", "--json"], &backup).await;
    assert_exit(&verified, 0, "");
    let verified: Value = serde_json::from_slice(&verified.stdout).unwrap();
    assert_eq!(verified, summary);

    cluster.kill(1);
    cluster.empty_disk(1);
    let data_dir = cluster.data_dir(1).to_str().unwrap();
    let restore = ["backup", "restore", "-", "--data-dir", data_dir];
    let mut flipped = backup.clone();
    flipped[backup.len() - 100_000] ^= 1;
    let (cut, half) = (&backup[..backup.len() - 3], &backup[..backup.len() / 2]);
    for damaged in [cut, half, &flipped, b"not a backup", b""] {
        for arguments in [&["backup", "verify", "-"][..], &restore] {
            assert_exit(&piped(arguments, damaged).await, 1, "standard input");
        }
    }
    // The failed attempts left nothing that is in the way.
    assert_exit(&piped(&restore, &backup).await, 0, "");
    cluster.restart_all().await;
    let receiver = Receiver::start(sleeper, vec![cluster.mqtt(1)], &[], cluster.history()).await;
    let last = format!("number/{}", MESSAGES - 1);
    receiver.wait_for(&last, IN_TIME).await;
    let seen = receiver.sequence("number");
    assert_eq!(oracle::exactly_once(&seen, MESSAGES), Ok(()));
}

#[tokio::test]
async fn a_terminal_is_refused() {
    let cluster = single_node("a_terminal_is_refused").await;
    let url = format!("http://{}", cluster.admin(1));
    for arguments in [
        &["backup", "create", "-", "--url", &url][..],
        &["backup", "verify", "-"],
        &["backup", "restore", "-", "--data-dir", "data"],
    ] {
        let scratch = tempfile::tempdir().unwrap();
        // The master of a new pseudoterminal.
        let terminal = File::options().read(true).write(true).open("/dev/ptmx");
        let terminal = terminal.unwrap();
        let mut command = holdfast(arguments);
        command.current_dir(scratch.path()).stderr(Stdio::piped());
        command
            .stdin(terminal.try_clone().unwrap())
            .stdout(terminal);
        assert_exit(&finish(command, &[]).await, 2, "is a terminal");
        assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 0);
    }
}

#[tokio::test]
async fn a_full_disk_or_a_closed_pipe_fails_the_backup() {
    let cluster = single_node("a_full_disk_or_a_closed_pipe_fails_the_backup").await;
    let scratch = tempfile::tempdir().unwrap();
    let mut command = create(&cluster, scratch.path(), "-");
    command.stdout(File::options().write(true).open("/dev/full").unwrap());
    assert_exit(&finish(command, &[]).await, 1, "No space left");
    download_unconfirmed(&cluster).await;

    // This backup fits into the pipe, so every write succeeds.
    let (mut reader, writer) = io::pipe().unwrap();
    let mut command = create(&cluster, scratch.path(), "-");
    command.stdout(writer);
    let read_one_byte = tokio::task::spawn_blocking(move || reader.read_exact(&mut [0]));
    assert_exit(
        &finish(command, &[]).await,
        1,
        "cannot write standard output",
    );
    read_one_byte.await.unwrap().unwrap();
    assert_eq!(last_success(&cluster).await, None);
}

#[tokio::test]
async fn a_backup_counts_only_after_its_rename_is_durable() {
    let cluster = single_node("a_backup_counts_only_after_its_rename_is_durable").await;
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path().join("backups");
    let shim = Shim::new(&scratch.path().join("shim"), &directory);
    shim.begin_incarnation();

    // The download succeeds and the rename fails: the name is taken while the sync is held.
    shim.hold();
    let mut command = create(&cluster, &directory, "taken");
    command.envs(shim.environment());
    let take_the_name = async {
        let is_written = async || {
            let file = fs::metadata(directory.join("taken.unfinished"));
            file.is_ok_and(|file| file.len() > 0)
        };
        testkit::wait_until("the download", IN_TIME, is_written).await;
        fs::create_dir(directory.join("taken")).unwrap();
        shim.release();
    };
    let (failed, ()) = tokio::join!(finish(command, &[]), take_the_name);
    assert_exit(&failed, 1, "cannot write taken");
    assert_eq!(last_success(&cluster).await, None);

    let mut command = create(&cluster, &directory, "saved");
    command.envs(shim.environment());
    assert_exit(&finish(command, &[]).await, 0, "");
    assert!(last_success(&cluster).await.is_some());
    shim.discard_unsynced();
    assert!(directory.join("saved").exists(), "lost in a power failure");
}

#[tokio::test]
async fn a_client_that_does_not_confirm_counts_if_it_stays_to_the_end() {
    let cluster = single_node("a_client_that_does_not_confirm_counts_if_it_stays_to_the_end").await;
    let url = format!("http://{}/api/v1/backup", cluster.admin(1));
    let curl = |file: &Path| {
        let mut command = Command::new("curl");
        command.args([
            "--silent",
            "--fail",
            "--noproxy",
            "*",
            "--no-buffer",
            "-d",
            "{}",
        ]);
        command.args(["-H", "content-type: application/json", &url, "-o"]);
        command.arg(file);
        command
    };
    let failed = finish(curl(Path::new("/dev/full")), &[]).await;
    assert_eq!(
        failed.status.code(),
        Some(23),
        "curl's code for a failed write"
    );

    download_unconfirmed(&cluster).await;
    // Longer than the node waits for a client to disconnect.
    testkit::wait::let_pass(Duration::from_secs(1)).await;
    assert_eq!(last_success(&cluster).await, None);

    let scratch = tempfile::tempdir().unwrap();
    let file = scratch.path().join("saved");
    assert!(finish(curl(&file), &[]).await.status.success());
    assert!(last_success(&cluster).await.is_some());
    let verified = piped(&["backup", "verify", "-"], &fs::read(file).unwrap()).await;
    assert_exit(&verified, 0, "");
}

/// Runs `backup create -` against a server that sends one response and then closes its port.
async fn create_from(length: usize, body: &[u8]) -> Output {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n");
    let response = [head.as_bytes(), body].concat();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        drop(listener);
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n{}") {
            request.push(stream.read_u8().await.unwrap());
        }
        stream.write_all(&response).await.unwrap();
    });
    let scratch = tempfile::tempdir().unwrap();
    let mut command = holdfast(&["backup", "create", "-", "--url", &url]);
    command.current_dir(scratch.path());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    finish(command, &[]).await
}

#[tokio::test]
async fn the_stream_is_verified_and_a_failed_confirmation_is_only_a_warning() {
    let name = "the_stream_is_verified_and_a_failed_confirmation_is_only_a_warning";
    let cluster = single_node(name).await;
    let scratch = tempfile::tempdir().unwrap();
    let file = scratch.path().join("saved");
    ask(
        cluster.admin(1),
        &["backup", "create", file.to_str().unwrap()],
    )
    .await;
    let backup = fs::read(file).unwrap();
    let length = backup.len();

    let unconfirmed = create_from(length, &backup).await;
    assert_exit(&unconfirmed, 0, "metric was not updated");
    assert_eq!(unconfirmed.stdout, backup);

    let cut = create_from(length, &backup[..length - 1]).await;
    assert_exit(&cut, 1, "the response ended early");
    let mut flipped = backup.clone();
    flipped[length - 1] ^= 1;
    assert_exit(&create_from(length, &flipped).await, 1, "invalid backup");
}
