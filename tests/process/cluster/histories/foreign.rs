//! One of three nodes has a data directory with a different history, for every origin of that
//! directory and every start order.

use std::fmt;
use std::time::Duration;

use testkit::cluster::{Disk, READY_WITHIN};
use testkit::monitor::Monitor;
use testkit::{Cluster, ClusterOptions, NodeId, wait_until};

use super::{
    Batch, Order, SHORT_LOG, back_up, expect_messages, expect_one_history, expect_preserved,
    fingerprint, log_ends, make_standalone, options, publish, recover, restore, start, stop,
    subscribe, wait_purged, wait_started, watch,
};
use crate::harness::cases;
use crate::harness::operator::{add, insist, wait_members};
use crate::harness::scene::End;
use crate::upgrade::fixture;

const ALL: [NodeId; 3] = [1, 2, 3];
/// In both histories, if one descends from the other.
const COMMON: Batch = ("common", 10);
const FOREIGN: Batch = ("foreign", 40);

/// Where the foreign directory comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// Another cluster of the same name.
    OtherCluster,
    /// The same, written by a release that has no cluster ID.
    OtherClusterWithoutId,
    /// Another cluster, while the majority was written by such a release.
    MajorityWithoutId,
    /// The cluster from whose backup the majority was restored.
    BeforeRestore,
    /// The cluster that the majority left by `recover`.
    BeforeRecover,
    /// A backup of the majority.
    Restored,
    /// `recover` on a member of the majority's cluster.
    Recovered,
    /// A node that ran without `cluster.peers`.
    Standalone,
}

impl Origin {
    /// Whether it needs no other node to serve.
    fn is_single_voter(self) -> bool {
        matches!(self, Self::Restored | Self::Recovered | Self::Standalone)
    }

    fn is_successor(self) -> bool {
        matches!(self, Self::Restored | Self::Recovered)
    }
}

/// The log of the majority, compared with the foreign one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Log {
    Shorter,
    Longer,
    /// The foreign node would be sent a snapshot.
    Purged,
}

#[derive(Debug, Clone, Copy)]
struct Case {
    origin: Origin,
    node: NodeId,
    end: End,
    log: Log,
    order: Order,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (origin, node, end) = (self.origin, self.node, self.end);
        let (log, order) = (self.log, self.order);
        write!(f, "{origin:?} node-{node} {end:?} {log:?} {order:?}")
    }
}

/// Starts all nodes with empty directories.
async fn bootstrap(cluster: &mut Cluster) {
    for node in ALL {
        if cluster.data_dir(node).exists() {
            cluster.empty_disk(node);
        }
    }
    cluster.restart_all().await;
    subscribe(cluster, 1).await;
}

impl Case {
    fn majority(self) -> Vec<NodeId> {
        ALL.into_iter().filter(|node| *node != self.node).collect()
    }

    /// Writes the foreign messages through the foreign node, and stops all nodes.
    async fn finish_foreign(self, cluster: &mut Cluster) -> Disk {
        if matches!(self.end, End::Killed) {
            // A node can acknowledge a message before its own write, unless the quorum needs it.
            cluster.wait_ready().await;
            cluster.terminate_and_wait(self.majority()[1]).await;
        }
        publish(cluster, self.node, FOREIGN).await;
        stop(cluster, &[self.node], self.end).await;
        cluster.kill_all();
        cluster.unmount(self.node)
    }

    /// Gives all nodes the directories of a fixture without a cluster ID, which have these messages.
    fn unpack(self, cluster: &Cluster, messages: &str) {
        let file = format!("f5c8e6f/{messages}-{:?}.tar.gz", self.end);
        cluster.unpack_directories(&fixture(&file.to_lowercase()));
    }

    /// Returns a directory that shares nothing with any other. Leaves all nodes stopped.
    async fn unrelated(self, cluster: &mut Cluster) -> Disk {
        cluster.kill_all();
        if self.origin == Origin::Standalone {
            cluster.empty_disk(self.node);
            let clustered = make_standalone(cluster, self.node);
            cluster.restart(self.node);
            subscribe(cluster, self.node).await;
            let disk = self.finish_foreign(cluster).await;
            cluster.configure(self.node, |_| clustered);
            disk
        } else if self.origin == Origin::OtherClusterWithoutId {
            self.unpack(cluster, "foreign");
            cluster.unmount(self.node)
        } else {
            bootstrap(cluster).await;
            self.finish_foreign(cluster).await
        }
    }

    /// Creates two histories of which one descends from the other; leaves the majority's running.
    async fn related(self, cluster: &mut Cluster) -> Disk {
        let majority = self.majority();
        subscribe(cluster, 1).await;
        publish(cluster, 1, COMMON).await;
        let backup = back_up(cluster, 1).await;
        let survivor = match self.origin {
            Origin::BeforeRecover => majority[0],
            _ => self.node,
        };
        // Its directory has every common message once it has served a client after them.
        publish(cluster, survivor, ("nothing", 0)).await;
        stop(cluster, &[survivor], End::Stopped).await;
        let common = cluster.copy_disk(survivor);
        if self.origin.is_successor() {
            cluster.kill_all();
            match self.origin {
                Origin::Restored => restore(cluster, &backup).await,
                _ => assert_eq!(recover(cluster, survivor).await.code, 0),
            }
        }
        cluster.restart(survivor);
        let disk = self.finish_foreign(cluster).await;
        match self.origin {
            Origin::BeforeRestore => {
                majority.iter().for_each(|node| cluster.empty_disk(*node));
                restore(cluster, &backup).await;
            }
            Origin::BeforeRecover => {
                cluster.empty_disk(majority[1]);
                cluster.mount(survivor, common);
                assert_eq!(recover(cluster, survivor).await.code, 0);
                cluster.restart(survivor);
                insist(cluster, survivor, &add(cluster, &cluster.others(survivor))).await;
            }
            _ => cluster.mount(survivor, common),
        }
        cluster.restart_all().await;
        wait_members(cluster, majority[0], &ALL).await;
        disk
    }

    /// Starts all nodes, and returns those that must serve.
    async fn start(self, cluster: &mut Cluster, monitor: &Monitor) -> Vec<NodeId> {
        let (foreign, majority) = (vec![self.node], self.majority());
        match self.order {
            Order::MajorityFirst => {
                start(cluster, &majority);
                monitor.wait_acknowledged(&majority).await;
                if self.origin == Origin::MajorityWithoutId {
                    // Upgraded nodes store their new ID one after the other. A foreign node that
                    // starts in between sees no majority of one history, so it first replays and
                    // purges its own log, as in the other start orders.
                    for node in &majority {
                        cluster.wait_logged(*node, "stored the cluster ID").await;
                    }
                }
                start(cluster, &foreign);
            }
            Order::ForeignFirst if self.origin.is_single_voter() => {
                start(cluster, &foreign);
                monitor.wait_acknowledged(&foreign).await;
                start(cluster, &majority);
            }
            Order::ForeignFirst => {
                start(cluster, &foreign);
                wait_started(cluster, self.node).await;
                start(cluster, &majority);
            }
            Order::Together => start(cluster, &ALL),
        }
        if !self.may_serve() {
            return majority;
        }
        // Either side may have been first; one of them must find out and stay out.
        let mut idle = Vec::new();
        wait_until("one side stays out", READY_WITHIN, async || {
            idle.clear();
            for node in ALL {
                let (_, text) = cluster
                    .get(node, "/readyz?verbose")
                    .await
                    .unwrap_or_default();
                idle.extend(text.contains("a different history").then_some(node));
            }
            idle == foreign || idle == majority
        })
        .await;
        let prevails = match self.order {
            Order::ForeignFirst => self.origin.is_successor(),
            _ => self.origin.is_successor() && idle == majority,
        };
        if prevails { foreign } else { majority }
    }

    /// Whether the foreign node may serve before it can know of the majority.
    fn may_serve(self) -> bool {
        self.origin.is_single_voter() && self.order != Order::MajorityFirst
    }

    fn options(self) -> ClusterOptions {
        let mut options = options();
        if self.log == Log::Purged {
            options.snapshot_after = SHORT_LOG;
        }
        options
    }

    async fn play(self, name: &'static str) {
        let mut cluster = Cluster::start(name, self.options()).await;
        cluster.history().note(format!("case {self}"));
        let (node, majority) = (self.node, self.majority());
        let (disk, common) = match self.origin {
            Origin::BeforeRestore
            | Origin::BeforeRecover
            | Origin::Restored
            | Origin::Recovered => (self.related(&mut cluster).await, vec![COMMON]),
            _ => {
                let disk = self.unrelated(&mut cluster).await;
                if self.origin != Origin::MajorityWithoutId {
                    bootstrap(&mut cluster).await;
                }
                (disk, Vec::new())
            }
        };
        let own = ("own", if self.log == Log::Shorter { 5 } else { 150 });
        let is_recorded = self.origin == Origin::MajorityWithoutId;
        if is_recorded {
            self.unpack(&cluster, &format!("own-{:?}", self.log));
        } else {
            publish(&cluster, majority[0], own).await;
            cluster.kill(node);
        }
        cluster.mount(node, disk);
        let before = fingerprint(&cluster, node).await;
        if !is_recorded {
            if self.log == Log::Purged {
                wait_purged(&cluster, majority[0], &before).await;
            }
            stop(&mut cluster, &majority, self.end).await;
        }

        let monitor = watch(&cluster, &[node]);
        let serving = self.start(&mut cluster, &monitor).await;
        expect_one_history(&cluster, &monitor, &serving).await;
        if !self.may_serve() {
            assert!(!monitor.acknowledging_since(Duration::ZERO).contains(&node));
            cluster.terminate_and_wait(node).await;
            let after = fingerprint(&cluster, node).await;
            match self.order {
                Order::MajorityFirst => assert_eq!(after, before),
                _ => assert_eq!(log_ends(&after), log_ends(&before)),
            }
        }
        drop(monitor);
        let foreign = [common.clone(), vec![FOREIGN]].concat();
        let own = [common, vec![own]].concat();
        if serving == majority {
            expect_messages(&cluster, majority[0], &own).await;
            expect_preserved(&mut cluster, node, &foreign).await;
        } else {
            expect_messages(&cluster, node, &foreign).await;
            expect_preserved(&mut cluster, majority[0], &own).await;
        }
    }
}

fn cases_of(origins: &[Origin]) -> Vec<Case> {
    let mut cases = Vec::new();
    for (origin, node) in origins
        .iter()
        .flat_map(|origin| [(*origin, 1), (*origin, 3)])
    {
        for end in [End::Stopped, End::Killed] {
            for log in [Log::Shorter, Log::Longer, Log::Purged] {
                cases.extend(Order::ALL.map(|order| Case {
                    origin,
                    node,
                    end,
                    log,
                    order,
                }));
            }
        }
    }
    // A backup is always restored on the node with the lowest id.
    cases.retain(|case| case.origin != Origin::Restored || case.node == 1);
    cases
}

#[test]
fn a_directory_of_another_history_stays_out_and_keeps_its_data() {
    let name = "a_directory_of_another_history_stays_out_and_keeps_its_data";
    let all = cases_of(&[
        Origin::OtherCluster,
        Origin::BeforeRestore,
        Origin::BeforeRecover,
        Origin::Restored,
        Origin::Recovered,
        Origin::Standalone,
    ]);
    cases::run(all, 1, async |case: Case| case.play(name).await);
}

#[test]
fn a_history_without_a_cluster_id_does_not_mix_with_one_that_has_an_id() {
    let name = "a_history_without_a_cluster_id_does_not_mix_with_one_that_has_an_id";
    let all = cases_of(&[Origin::OtherClusterWithoutId, Origin::MajorityWithoutId]);
    cases::run(all, 1, async |case: Case| case.play(name).await);
}
