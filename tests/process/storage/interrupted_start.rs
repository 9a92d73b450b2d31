//! A start that is interrupted at any write, by a kill or a power failure, leaves the data
//! directory intact for the next start.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use codec::{ProtocolVersion, Qos};
use testkit::{Cluster, ClusterOptions, Random, Shim, binary_under_test, report, scale};

use crate::harness::scene::{options, payloads, publish_all, publisher};

const SIGKILL: i32 = 9;

type Environment = Vec<(OsString, OsString)>;

/// Opens a directory as a start does, and reads everything in it.
fn check(directory: &Path, environment: Environment) -> Output {
    let binary = binary_under_test();
    let mut command = Command::new(binary);
    command.arg("check").arg(directory).arg("--json");
    command.envs(environment).output().expect("it starts")
}

/// What is in a directory, which must be whole.
fn content(directory: &Path, when: &str) -> String {
    let ran = check(directory, Environment::new());
    let error = String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.success(), "{when}: {error}");
    String::from_utf8(ran.stdout).unwrap()
}

/// Starts a node and kills it before one of its changes to files, every other time together with
/// what was not synced. Tells whether it came that far.
fn is_killed(shim: &Shim, directory: &Path, change: u64, random: &mut Random) -> bool {
    shim.begin_incarnation();
    let killed_at = shim.killed_at(u32::try_from(change).unwrap());
    let is_killed = check(directory, killed_at).status.signal() == Some(SIGKILL);
    if is_killed && random.below(2) == 0 {
        shim.discard_unsynced();
    }
    is_killed
}

/// Makes `to` the same as `from`.
fn copy(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).unwrap();
    }
    let copied = Command::new("cp").arg("-aT").arg(from).arg(to).status();
    assert!(copied.unwrap().success());
}

fn newest_log(directory: &Path) -> PathBuf {
    let items = fs::read_dir(directory.join("log")).unwrap();
    let files = items.map(|item| item.unwrap().path());
    let logs = files.filter(|path| path.extension().is_some_and(|extension| extension == "log"));
    logs.filter(|path| path.metadata().unwrap().len() > 0)
        .max()
        .unwrap()
}

/// The node was killed while it wrote, so each start begins with a repair.
#[tokio::test]
async fn a_start_that_is_killed_at_any_write_can_be_repeated() {
    let name = "a_start_that_is_killed_at_any_write_can_be_repeated";
    let one_node = ClusterOptions {
        nodes: 1,
        ..options()
    };
    let mut cluster = Cluster::start(name, one_node).await;
    let mut client = publisher(&cluster, 1, "opening", ProtocolVersion::V5).await;
    publish_all(
        &mut client,
        Qos::AtLeastOnce,
        "opening",
        &payloads("o", 0..50),
    )
    .await;
    cluster.kill(1);
    let directory = cluster.data_dir(1).canonicalize().unwrap();
    let newest = newest_log(&directory);
    let file: File = OpenOptions::new().write(true).open(newest).unwrap();
    file.set_len(file.metadata().unwrap().len() - 3).unwrap();

    let scratch = tempfile::tempdir().unwrap();
    let torn = scratch.path().join("torn");
    copy(&directory, &torn);
    let expected = content(&directory, "torn");
    let shim = Shim::new(&scratch.path().join("shim"), &directory);
    let mut random = Random::from_environment();
    // All of them in `make test-full`.
    let stride = if scale() > 1 { 1 } else { 5 };
    let mut last = 1 + random.below(stride);
    loop {
        copy(&torn, &directory);
        if !is_killed(&shim, &directory, last, &mut random) {
            break;
        }
        let mut when = format!("seed {}, killed at {last}", random.seed());
        // The next one is killed as well, half of the times.
        while random.below(2) == 0 {
            let change = 1 + random.below(last);
            is_killed(&shim, &directory, change, &mut random);
            when.push_str(&format!(", then at {change}"));
        }
        assert_eq!(content(&directory, &when), expected, "{when}");
        last += stride;
    }
    assert!(last > 20, "a start has only {last} changes");
    report(&format!(
        "{name}: {last} changes to files, one of {stride} tried"
    ));

    cluster.restart(1);
    cluster.wait_ready().await;
    let mut client = publisher(&cluster, 1, "again", ProtocolVersion::V5).await;
    publish_all(
        &mut client,
        Qos::AtLeastOnce,
        "opening",
        &payloads("o", 0..5),
    )
    .await;
}
