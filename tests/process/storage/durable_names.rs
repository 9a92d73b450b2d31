//! Files and directories that a command has created or replaced survive a power failure.

use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;
use testkit::{Cluster, ClusterOptions, Shim};

use crate::cli::commands::holdfast;
use crate::harness::scene::options;

/// A directory whose syncs are recorded.
struct Disk {
    scratch: TempDir,
    directory: PathBuf,
    shim: Shim,
}

impl Disk {
    fn new() -> Self {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path().canonicalize().unwrap().join("disk");
        let shim = Shim::new(&scratch.path().join("shim"), &directory);
        Self {
            scratch,
            directory,
            shim,
        }
    }

    /// Runs a command in the directory, with `input` as its standard input, then cuts the power.
    async fn run(&self, arguments: &[&str], input: &str) {
        let stdin = self.scratch.path().join("stdin");
        fs::write(&stdin, input).unwrap();
        self.shim.begin_incarnation();
        let mut command = holdfast(arguments);
        command
            .current_dir(&self.directory)
            .envs(self.shim.environment());
        let output = command
            .stdin(fs::File::open(stdin).unwrap())
            .output()
            .await
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        self.shim.discard_unsynced();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.directory.join(name)).unwrap_or_default()
    }
}

#[tokio::test]
async fn a_changed_password_survives() {
    let disk = Disk::new();
    let append = ["hash-password", "--user", "alice", "--append", "passwords"];
    disk.run(&append, "the first password\n").await;
    let first = disk.read("passwords");
    assert!(first.starts_with("alice:"), "{first:?}");
    disk.run(&append, "the second password\n").await;
    let second = disk.read("passwords");
    assert!(
        second.starts_with("alice:") && second != first,
        "{second:?}"
    );
}

#[tokio::test]
async fn a_generated_configuration_survives() {
    let disk = Disk::new();
    disk.run(&["config", "init", "example.toml"], "").await;
    assert_ne!(disk.read("example.toml"), "");
    fs::write(disk.directory.join("mosquitto.conf"), "listener 1883\n").unwrap();
    disk.run(&["import", "mosquitto", "mosquitto.conf", "--to", "."], "")
        .await;
    assert_ne!(disk.read("holdfast.toml"), "");
}

/// The shim treats directories as durable, so the test places a file next to them: it survives only
/// if the data directory is synced while the databases are opened.
#[tokio::test]
async fn the_directories_of_the_databases_are_synced_into_the_data_directory() {
    let name = "the_directories_of_the_databases_are_synced_into_the_data_directory";
    let options = ClusterOptions {
        nodes: 1,
        shim: true,
        ..options()
    };
    let mut cluster = Cluster::start(name, options).await;
    cluster.kill(1);
    let (shim, data_dir) = (cluster.shim(1), cluster.data_dir(1));
    fs::write(data_dir.join("old name"), "witness").unwrap();
    shim.begin_incarnation();
    fs::rename(data_dir.join("old name"), data_dir.join("new name")).unwrap();
    let mut check = holdfast(&["check", data_dir.to_str().unwrap()]);
    let output = check.envs(shim.environment()).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    shim.discard_unsynced();
    assert!(data_dir.join("new name").exists());
}
