//! A node with a damaged file either serves everything, or reports what to do and keeps its files.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use codec::ProtocolVersion;
use testkit::cluster::READY_WITHIN;
use testkit::{Cluster, ClusterOptions, NodeId, wait_until};

use super::paging::{expect_backlog, subscribe_offline};
use crate::cli::commands::run;
use crate::harness::access::Files;
use crate::harness::operator::wait_idle;
use crate::harness::scene::{options, publisher};

/// The end of the advice in every report of damage.
const ADVICE: &str = "docs/operations/replace-a-disk.md#damaged-files";
/// The messages that are queued before, and again after, a restart.
const MESSAGES: usize = 100;

#[derive(Clone, Copy, Debug)]
enum Harm {
    CutInHalf,
    Emptied,
    Deleted,
    /// One bit of the first byte is inverted.
    FlippedFirst,
    FlippedMiddle,
    FlippedLast,
    /// A record is appended only in part, as by a power failure.
    TornTail,
    /// The file has grown, but its new block was not written.
    ZeroTail,
}

use Harm::{
    CutInHalf, Deleted, Emptied, FlippedFirst, FlippedLast, FlippedMiddle, TornTail, ZeroTail,
};

/// A database, a part of the name of its largest such file, and what happens to that file. An empty
/// name stands for the directory.
type Row = (&'static str, &'static str, &'static [Harm]);

/// Damage with which no node starts.
const REJECTED: &[Row] = &[
    (
        "state",
        "MANIFEST",
        &[CutInHalf, Emptied, Deleted, FlippedFirst, FlippedMiddle],
    ),
    (
        "state",
        "CURRENT",
        &[CutInHalf, Emptied, Deleted, FlippedMiddle],
    ),
    ("state", ".sst", &[CutInHalf, Emptied, Deleted, FlippedLast]),
    ("state", "", &[Deleted, Emptied]),
    (
        "log",
        "MANIFEST",
        &[CutInHalf, Emptied, Deleted, FlippedFirst],
    ),
    (
        "log",
        "CURRENT",
        &[CutInHalf, Emptied, Deleted, FlippedMiddle],
    ),
    ("log", ".sst", &[CutInHalf, Emptied, Deleted, FlippedLast]),
    (
        "log",
        ".log",
        &[CutInHalf, Emptied, Deleted, FlippedFirst, FlippedMiddle],
    ),
    ("log", "wal_start", &[Emptied]),
];
/// A member resynchronizes instead.
const LOST_LOG: &[Row] = &[("log", "", &[Deleted, Emptied])];
/// Damage that loses nothing.
const TOLERATED: &[Row] = &[
    ("state", "MANIFEST", &[TornTail, ZeroTail]),
    ("state", "OPTIONS", &[CutInHalf, Deleted]),
    ("state", "IDENTITY", &[Emptied]),
    ("state", ".log", &[Deleted, ZeroTail]),
    ("log", "MANIFEST", &[TornTail, ZeroTail]),
    ("log", "OPTIONS", &[FlippedMiddle, Emptied]),
    ("log", "IDENTITY", &[Deleted]),
    ("log", ".log", &[ZeroTail]),
    ("log", "wal_start", &[Deleted]),
];

#[derive(Clone, Copy, Debug)]
struct Case {
    database: &'static str,
    name: &'static str,
    harm: Harm,
}

fn cases(rows: &[Row]) -> Vec<Case> {
    let of_row = |&(database, name, harms): &Row| {
        harms.iter().map(move |&harm| Case {
            database,
            name,
            harm,
        })
    };
    rows.iter().flat_map(of_row).collect()
}

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let items = fs::read_dir(directory).into_iter().flatten();
    items.map(|item| item.unwrap().path()).collect()
}

fn largest(directory: &Path, name: &str) -> PathBuf {
    let files = files_in(directory).into_iter();
    let files = files.filter(|path| path.file_name().unwrap().to_str().unwrap().contains(name));
    let largest = files.max_by_key(|path| path.metadata().unwrap().len());
    largest.unwrap_or_else(|| panic!("{} has no {name}", directory.display()))
}

fn harm_file(path: &Path, harm: Harm) {
    let mut bytes = fs::read(path).unwrap();
    let length = bytes.len();
    match harm {
        Deleted => return fs::remove_file(path).unwrap(),
        CutInHalf => bytes.truncate(length / 2),
        Emptied => bytes.clear(),
        FlippedFirst => bytes[0] ^= 1,
        FlippedMiddle => bytes[length / 2] ^= 1,
        FlippedLast => bytes[length - 1] ^= 1,
        TornTail => bytes.extend_from_within(..10),
        ZeroTail => bytes.extend([0; 4096]),
    }
    fs::write(path, bytes).unwrap();
}

impl Case {
    fn inflict(self, cluster: &Cluster, node: NodeId) {
        cluster.history().note(format!("{self:?}"));
        let directory = cluster.data_dir(node).join(self.database);
        if !self.name.is_empty() {
            return harm_file(&largest(&directory, self.name), self.harm);
        }
        fs::remove_dir_all(&directory).unwrap();
        if matches!(self.harm, Emptied) {
            fs::create_dir(directory).unwrap();
        }
    }
}

/// The files of both databases of a node, with their contents.
struct Databases(BTreeMap<PathBuf, Vec<u8>>);

impl Databases {
    fn read(cluster: &Cluster, node: NodeId) -> Self {
        let files = ["log", "state"].map(|name| files_in(&cluster.data_dir(node).join(name)));
        let files = files.into_iter().flatten();
        Self(
            files
                .map(|it| (it.clone(), fs::read(it).unwrap()))
                .collect(),
        )
    }

    fn assert_unchanged(&self, cluster: &Cluster, node: NodeId, case: Case) {
        let now = Self::read(cluster, node).0;
        let paths = self.0.keys().chain(now.keys());
        let changed = Vec::from_iter(paths.filter(|path| self.0.get(*path) != now.get(*path)));
        assert!(changed.is_empty(), "{case:?} changed {changed:?}");
    }
}

/// Returns a cluster whose last node is stopped, and the backlog of the session `sleeper`. That node
/// has tables in both databases, and has purged the start of the backlog from its log.
async fn stocked(name: &'static str, nodes: NodeId) -> (Cluster, Vec<String>) {
    let options = ClusterOptions {
        nodes,
        snapshot_after: 20,
        ..options()
    };
    let mut cluster = Cluster::start(name, options).await;
    subscribe_offline(&cluster, "sleeper", "t").await;
    // Incompressible, so that the middle of a large table is a message.
    let noise = |_| (0..256).map(|_| format!("{:x}", rand::random::<u64>()));
    let backlog = Vec::from_iter((0..2 * MESSAGES).map(|number| noise(number).collect::<String>()));
    for (round, payloads) in (1_u8..).zip(backlog.chunks(MESSAGES)) {
        cluster.restart_all().await;
        let mut sender = publisher(&cluster, nodes, "sender", ProtocolVersion::V5).await;
        for payload in payloads {
            sender.publish_qos1(1, "t", payload).await;
        }
        sender.disconnect().await;
        // Each message has an entry of its own, and fewer than 40 entries remain.
        wait_until("the log is purged", READY_WITHIN, async || {
            let index = f64::from(round) * 100.0 - 40.0;
            cluster.has_purged(nodes, 0, index).await
        })
        .await;
        cluster.terminate_and_wait(nodes).await;
    }
    if nodes == 1 {
        // A node that lists any peer, even itself, stays idle instead of exiting.
        let keys = ["listen =", "advertise =", "peers ="];
        cluster.configure(1, |text| {
            let lines = text.split_inclusive('\n');
            let is_kept = |line: &&str| !keys.iter().any(|key| line.starts_with(key));
            lines.filter(is_kept).collect()
        });
    }
    (cluster, backlog)
}

/// Starts a single node, which must exit with advice.
async fn assert_exits_with_advice(cluster: &Cluster, case: Case) {
    let mut command = tokio::process::Command::new(cluster.binary());
    command
        .args(["run", "--config"])
        .arg(cluster.configuration(1));
    let ended = tokio::time::timeout(READY_WITHIN, command.kill_on_drop(true).output()).await;
    let output = ended
        .unwrap_or_else(|_| panic!("{case:?}: the node runs"))
        .unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    let has_advice = error.contains("restore a backup") && error.contains(ADVICE);
    assert!(
        output.status.code() == Some(1) && has_advice,
        "{case:?}: {error}"
    );
}

#[tokio::test]
async fn damaged_files_stop_a_single_node_with_advice_and_stay_as_they_are() {
    let name = "damaged_files_stop_a_single_node_with_advice_and_stay_as_they_are";
    let (mut cluster, backlog) = stocked(name, 1).await;
    for case in cases(&[REJECTED, LOST_LOG].concat()) {
        let intact = cluster.copy_disk(1);
        case.inflict(&cluster, 1);
        let before = Databases::read(&cluster, 1);
        assert_exits_with_advice(&cluster, case).await;
        let checked = run(&["check", cluster.data_dir(1).to_str().unwrap()]).await;
        assert!(
            checked.error.contains(ADVICE),
            "{case:?}: {}",
            checked.error
        );
        before.assert_unchanged(&cluster, 1, case);
        cluster.mount(1, intact);
    }
    cluster.restart_all().await;
    expect_backlog(&cluster, 1, "sleeper", &backlog).await;
}

#[tokio::test]
async fn damaged_files_keep_a_member_idle_with_advice_and_stay_as_they_are() {
    let name = "damaged_files_keep_a_member_idle_with_advice_and_stay_as_they_are";
    let (mut cluster, backlog) = stocked(name, 3).await;
    for case in cases(REJECTED) {
        let intact = cluster.copy_disk(3);
        case.inflict(&cluster, 3);
        let before = Databases::read(&cluster, 3);
        cluster.restart(3);
        wait_idle(cluster.admin(3), ADVICE).await;
        cluster.kill(3);
        before.assert_unchanged(&cluster, 3, case);
        cluster.mount(3, intact);
    }
    cases(LOST_LOG)[0].inflict(&cluster, 3);
    cluster.restart_all().await;
    expect_backlog(&cluster, 3, "sleeper", &backlog).await;
}

#[tokio::test]
async fn damaged_files_that_lose_nothing_are_tolerated() {
    let name = "damaged_files_that_lose_nothing_are_tolerated";
    let (mut cluster, backlog) = stocked(name, 1).await;
    for case in cases(TOLERATED) {
        let intact = cluster.copy_disk(1);
        case.inflict(&cluster, 1);
        cluster.restart_all().await;
        expect_backlog(&cluster, 1, "sleeper", &backlog).await;
        cluster.kill(1);
        cluster.mount(1, intact);
    }
}

/// Startup reads no queue, so the node runs until something does.
#[tokio::test]
async fn damaged_files_that_are_read_later_stop_the_node_with_advice_and_are_kept() {
    let name = "damaged_files_that_are_read_later_stop_the_node_with_advice_and_are_kept";
    let (mut cluster, backlog) = stocked(name, 1).await;
    let case = cases(&[("state", ".sst", &[FlippedMiddle])])[0];
    let table = largest(&cluster.data_dir(1).join(case.database), case.name);
    harm_file(&table, case.harm);
    cluster.restart(1);
    let (files, url) = (Files::new(), format!("http://{}", cluster.admin(1)));
    let backup = files.path("backup.tar.zst");
    wait_until("the node has found the damage", READY_WITHIN, async || {
        run(&["backup", "create", backup.to_str().unwrap(), "--url", &url]).await;
        let log = fs::read_to_string(cluster.log_file(1)).unwrap();
        log.lines()
            .last()
            .is_some_and(|line| line.starts_with("holdfast") && line.contains(ADVICE))
    })
    .await;
    cluster.kill(1);
    assert_exits_with_advice(&cluster, case).await;

    // The same flip repairs the table.
    harm_file(&table, case.harm);
    cluster.restart_all().await;
    expect_backlog(&cluster, 1, "sleeper", &backlog).await;
}
