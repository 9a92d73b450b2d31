//! A disk that is reverted to a snapshot splits one history in two under the same cluster id.
//!
//! Node 2 is down while nodes 1 and 3 acknowledge messages. Node 3 is reverted, and node 1 is away
//! while nodes 2 and 3 acknowledge others at the same log indexes. Then node 1 returns with the only
//! copy of the first messages.

use std::fmt;
use std::time::Duration;

use testkit::cluster::{Disk, Firewall};
use testkit::monitor::Monitor;
use testkit::{Cluster, ClusterOptions, NodeId};

use super::{
    Batch, Order, SHORT_LOG, expect_messages, expect_one_history, expect_preserved, fingerprint,
    log_ends, options, publish, start, stop, subscribe, wait_purged, wait_ready, wait_started,
    watch,
};
use crate::harness::cases;
use crate::harness::operator::{insist, wait_idle};
use crate::harness::scene::End;

const COMMON: Batch = ("common", 10);
const FORGOTTEN: Batch = ("forgotten", 100);

/// How node 1 is away.
#[derive(Debug, Clone, Copy)]
enum Absence {
    Down(End, Order),
    Partitioned,
    Suspended,
    /// It is down, and node 3 is elected in the same term before and after it is reverted. The
    /// entries of both histories then have the same log ids.
    DownInSameTerm,
}

/// The log of nodes 2 and 3, compared with that of node 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Log {
    Shorter,
    Longer,
    /// Node 1 would be sent a snapshot.
    Purged,
}

#[derive(Debug, Clone, Copy)]
struct Case {
    absence: Absence,
    log: Log,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.absence {
            Absence::Down(end, order) => write!(f, "{end:?} {order:?} {:?}", self.log),
            absence => write!(f, "{absence:?} {:?}", self.log),
        }
    }
}

/// Copies the disk of node 3 while all nodes are stopped, and starts it as the leader of node 1.
async fn elect_node_3(cluster: &mut Cluster) -> Disk {
    cluster.kill_all();
    for node in [1, 2] {
        let patient = "[cluster]\nelection_timeout = [\"4s\", \"5s\"]";
        cluster.configure(node, |text| text.replace("[cluster]", patient));
    }
    let snapshot = cluster.copy_disk(3);
    start(cluster, &[1, 3]);
    cluster.wait_ready().await;
    snapshot
}

impl Case {
    fn options(self) -> ClusterOptions {
        let mut options = options();
        options.proxied = matches!(self.absence, Absence::Partitioned);
        if self.log == Log::Purged {
            options.snapshot_after = SHORT_LOG;
        }
        options
    }

    /// Leaves node 1 away, and nodes 2 and 3 serving without the forgotten messages.
    async fn fork(self, cluster: &mut Cluster) {
        subscribe(cluster, 1).await;
        publish(cluster, 1, COMMON).await;
        let snapshot = match self.absence {
            Absence::DownInSameTerm => elect_node_3(cluster).await,
            _ => {
                cluster.terminate_and_wait(3).await;
                let snapshot = cluster.copy_disk(3);
                cluster.restart_all().await;
                cluster.kill(2);
                snapshot
            }
        };
        publish(cluster, 1, FORGOTTEN).await;
        cluster.kill(3);
        cluster.mount(3, snapshot);
        match self.absence {
            Absence::Down(end, _) => stop(cluster, &[1], end).await,
            Absence::DownInSameTerm => stop(cluster, &[1], End::Stopped).await,
            Absence::Suspended => cluster.suspend(1).await,
            Absence::Partitioned => {
                for (from, to) in [(1, 2), (2, 1), (1, 3), (3, 1)] {
                    cluster.block(from, to, Firewall::Drop);
                }
            }
        }
        start(cluster, &[2, 3]);
        wait_ready(cluster, &[2, 3]).await;
    }

    /// Returns a monitor that has seen node 1 return.
    async fn bring_back(self, cluster: &mut Cluster) -> Monitor {
        if let Absence::Down(end, Order::ForeignFirst | Order::Together) = self.absence {
            stop(cluster, &[2, 3], end).await;
        }
        let monitor = watch(cluster, &[1]);
        if cluster.is_started(2) {
            monitor.wait_acknowledged(&[2, 3]).await;
        }
        match self.absence {
            Absence::Partitioned => cluster.heal(),
            Absence::Suspended => cluster.wake(1),
            Absence::Down(_, Order::MajorityFirst) | Absence::DownInSameTerm => cluster.restart(1),
            Absence::Down(_, order) => {
                cluster.restart(1);
                if order == Order::ForeignFirst {
                    wait_started(cluster, 1).await;
                }
                start(cluster, &[2, 3]);
            }
        }
        monitor
    }

    async fn play(self, name: &'static str) {
        let mut cluster = Cluster::start(name, self.options()).await;
        cluster.history().note(format!("case {self}"));
        self.fork(&mut cluster).await;
        let newer = ("newer", if self.log == Log::Shorter { 20 } else { 200 });
        publish(&cluster, 2, newer).await;
        let mut before = None;
        if !cluster.is_started(1) {
            let fingerprint = before.insert(fingerprint(&cluster, 1).await);
            if self.log == Log::Purged {
                wait_purged(&cluster, 2, fingerprint).await;
                wait_purged(&cluster, 3, fingerprint).await;
            }
        }

        let monitor = self.bring_back(&mut cluster).await;
        expect_one_history(&cluster, &monitor, &[2, 3]).await;
        assert!(!monitor.acknowledging_since(Duration::ZERO).contains(&1));
        expect_messages(&cluster, 3, &[COMMON, newer]).await;
        cluster.terminate_and_wait(1).await;
        if let Some(before) = before {
            assert_eq!(log_ends(&fingerprint(&cluster, 1).await), log_ends(&before));
        }
        expect_preserved(&mut cluster, 1, &[COMMON, FORGOTTEN]).await;
    }
}

#[tokio::test]
async fn a_node_with_entries_that_the_majority_forgot_stays_out_and_keeps_them() {
    let name = "a_node_with_entries_that_the_majority_forgot_stays_out_and_keeps_them";
    let case = Case {
        absence: Absence::Down(End::Stopped, Order::MajorityFirst),
        log: Log::Longer,
    };
    case.play(name).await;
}

#[test]
fn a_reverted_disk_is_detected_however_the_other_copy_returns() {
    let name = "a_reverted_disk_is_detected_however_the_other_copy_returns";
    let down = |end| Order::ALL.map(|order| Absence::Down(end, order));
    let absences = [End::Stopped, End::Killed].into_iter().flat_map(down);
    let absences = absences.chain([
        Absence::Partitioned,
        Absence::Suspended,
        Absence::DownInSameTerm,
    ]);
    let each = |absence| [Log::Shorter, Log::Longer, Log::Purged].map(|log| Case { absence, log });
    let all = absences.flat_map(each).collect();
    cases::run(all, 1, async |case: Case| case.play(name).await);
}

/// Starts node 1 and another one, whose long election timeout lets node 1 win.
async fn elect_first(cluster: &mut Cluster, other: NodeId) {
    let slow = "[cluster]\nelection_timeout = [\"2s\", \"3s\"]\n";
    cluster.configure(other, |text| text.replace("[cluster]\n", slow));
    start(cluster, &[1, other]);
    wait_ready(cluster, &[1, other]).await;
}

/// Both histories then have entries with the same ids, and the log of one is purged.
#[tokio::test]
async fn a_reverted_node_that_wins_the_same_term_again_is_detected() {
    let name = "a_reverted_node_that_wins_the_same_term_again_is_detected";
    let options = ClusterOptions {
        shards: 1,
        snapshot_after: SHORT_LOG,
        ..options()
    };
    let mut cluster = Cluster::start(name, options).await;
    subscribe(&cluster, 1).await;
    publish(&cluster, 1, COMMON).await;
    cluster.kill_all();
    let snapshot = cluster.copy_disk(1);
    elect_first(&mut cluster, 2).await;
    publish(&cluster, 1, FORGOTTEN).await;
    cluster.kill_all();
    cluster.mount(1, snapshot);
    elect_first(&mut cluster, 3).await;
    publish(&cluster, 1, ("newer", 300)).await;
    let before = fingerprint(&cluster, 2).await;
    wait_purged(&cluster, 1, &before).await;
    wait_purged(&cluster, 3, &before).await;

    cluster.restart(2);
    wait_idle(cluster.admin(2), "a different history").await;
    expect_preserved(&mut cluster, 2, &[COMMON, FORGOTTEN]).await;
}

#[tokio::test]
async fn a_node_stays_out_after_the_majority_has_forgotten_the_leaders_of_its_time() {
    let name = "a_node_stays_out_after_the_majority_has_forgotten_the_leaders_of_its_time";
    let case = Case {
        absence: Absence::Down(End::Stopped, Order::MajorityFirst),
        log: Log::Purged,
    };
    let options = ClusterOptions {
        shards: 1,
        ..case.options()
    };
    let mut cluster = Cluster::start(name, options).await;
    case.fork(&mut cluster).await;
    publish(&cluster, 2, ("newer", 200)).await;
    // More than the 256 leaders that a node remembers.
    for to in [2, 3].repeat(135) {
        insist(
            &cluster,
            to,
            &format!("leader transfer --shard 0 --to {to}"),
        )
        .await;
    }
    cluster.restart(1);
    wait_idle(cluster.admin(1), "a different history").await;
    expect_preserved(&mut cluster, 1, &[COMMON, FORGOTTEN]).await;
}
