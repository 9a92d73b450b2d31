//! Peers with another history: what operators are told about them, and when this node stays out.

pub(crate) mod verdict;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use metrics::gauge;
use parking_lot::{Mutex, MutexGuard};
use raft_store::storage::history::{Activity, HistoryReport, Origin, Provenance};
use raft_store::transport::local_history::{LocalHistory, Relation};
use raft_store::{Introduction, NodeId};
use serde::Serialize;
use tokio::sync::watch;

use self::verdict::{Foreign, Observations, Phase};
use super::{Reminder, listed};
use crate::base::ticks;
use crate::cluster::broker::Broker;
use crate::cluster::health::Check;
use crate::cluster::join::{self, date};
use crate::metrics::HISTORY_CONFLICTS;
use crate::metrics::count::{self, Idle};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A peer whose data directory holds another history than this node's.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Conflict {
    pub(crate) node: u16,
    cluster_id: Option<String>,
    /// The id, age and size of both histories, for operators.
    pub(crate) detail: String,
}

/// Why a node must not serve with its data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Exclusion {
    pub(crate) reason: String,
    /// What it reports to its peers meanwhile.
    pub(crate) activity: Activity,
}

/// What follows from the peers' reports.
#[derive(Debug, Default)]
pub(crate) struct Judgement {
    pub(crate) conflicts: Vec<Conflict>,
    pub(crate) exclusion: Option<Exclusion>,
}

/// Compares the directory of `own` with those of its peers, and records the metric.
pub(crate) fn judge(
    observations: &Observations,
    own: &Introduction,
    history: &LocalHistory,
    phase: Phase,
) -> Judgement {
    let count = u8::try_from(observations.conflicts().count()).unwrap_or(u8::MAX);
    gauge!(HISTORY_CONFLICTS).set(f64::from(count));
    if !observations.has_foreign() {
        return Judgement::default();
    }
    let report = history.report(own.history.clone(), &[]);
    let explain = |others: &[NodeId], foreign| explain((own.node, &report), (others, foreign));
    let conflicts = observations.conflicts().map(|(peer, foreign)| Conflict {
        node: peer.0,
        cluster_id: foreign
            .report
            .provenance
            .history()
            .map(|history| history.id.to_string()),
        detail: explain(&[peer], foreign),
    });
    let exclusion = observations
        .verdict(own.node, &report, phase)
        .map(|claim| Exclusion {
            reason: explain(&Vec::from_iter(claim.nodes), claim.newest),
            activity: match (claim.has_served, phase) {
                (true, _) | (_, Phase::Running) => Activity::Deferring,
                (false, Phase::Starting) => Activity::Starting,
            },
        });
    Judgement {
        conflicts: conflicts.collect(),
        exclusion,
    }
}

/// The first sentence stands alone in lists.
fn explain(
    (node, own): (NodeId, &HistoryReport),
    (others, foreign): (&[NodeId], &Foreign),
) -> String {
    let others = listed(others);
    if own.provenance.history().is_some() && foreign.report.provenance == Provenance::Unknown {
        return format!(
            "the release on {others} has no cluster ids and cannot join node {node}, which has one. Keep all data \
             directories and upgrade the binary on {others}; the directories are compared then. On node {node}: {}",
            describe(own)
        );
    }
    let cause = match foreign.relation {
        Relation::Diverged => {
            "They have committed different entries, as happens after a disk is reverted to a snapshot, or one side \
             has missed too many elections for a comparison"
        }
        Relation::OtherCluster | Relation::Empty | Relation::Same => {
            "They belong to different clusters of the same name, as happens after a restore, a recovery, or a start \
             with unmounted volumes"
        }
    };
    format!(
        "the data directory of node {node} holds another history than {others}. {cause}. On node {node}: {}. On \
         {others}: {}. Each may be the only copy of acknowledged messages: keep all directories, decide which history \
         is to continue, and follow docs/operations/two-histories.md",
        describe(own),
        describe(&foreign.report)
    )
}

fn describe(report: &HistoryReport) -> String {
    let id = report.provenance.history().map_or_else(
        || "no cluster id (created by an earlier release)".to_owned(),
        |history| {
            let how = match history.origin {
                Origin::Bootstrap => "created",
                Origin::Upgrade => "upgraded",
                Origin::Restore => "restored",
                Origin::Recovery => "recovered",
            };
            let now = SystemTime::UNIX_EPOCH
                .elapsed()
                .unwrap_or_default()
                .as_secs();
            let age = age(now.saturating_sub(history.created_unix_s));
            format!(
                "cluster id {}, {how} {} ({age} ago)",
                history.id,
                date(history.created_unix_s)
            )
        },
    );
    if report.bytes == 0 {
        return format!("{id}, size not reported");
    }
    format!(
        "{id}, {} log entries, {} KiB on disk",
        report.entries,
        report.bytes >> 10
    )
}

fn age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} seconds"),
        120..7200 => format!("{} minutes", seconds / 60),
        7200..172_800 => format!("{} hours", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// What a running node knows about the histories of its peers.
#[derive(Debug, Default)]
pub(crate) struct Histories {
    observations: Mutex<Observations>,
    /// Why the cluster has replaced or removed this node's log. Final.
    pub(crate) replaced: OnceLock<String>,
    conflicts: Mutex<Vec<Conflict>>,
    exclusion: watch::Sender<Option<Exclusion>>,
}

impl Histories {
    /// The last report of each peer.
    pub(crate) fn observations(&self) -> MutexGuard<'_, Observations> {
        self.observations.lock()
    }

    /// The peers that respond with another history.
    pub(crate) fn conflicts(&self) -> Vec<Conflict> {
        self.conflicts.lock().clone()
    }

    /// Whether this node must not serve.
    pub(crate) fn is_excluded(&self) -> bool {
        self.exclusion.borrow().is_some()
    }

    /// Returns when this node must not serve.
    pub(crate) async fn excluded(&self) {
        // The sender lives as long as `self`.
        drop(self.exclusion.subscribe().wait_for(Option::is_some).await);
    }
}

impl Broker {
    /// What this node reports to a peer that asks who it is.
    pub(crate) fn introduction(&self, caller: NodeId) -> Introduction {
        let mut own = self.shards.introduction(caller);
        if let Some(Exclusion { reason, activity }) = self.histories.exclusion.borrow().clone() {
            (own.idle, own.history.activity) = (reason, activity);
        }
        own
    }
}

/// Acts on the peers' reports until the node stops.
pub(crate) async fn run(broker: Arc<Broker>) {
    let histories = &broker.histories;
    let mut tick = ticks::every(POLL_INTERVAL);
    let (mut of_conflicts, mut of_exclusion) = (Reminder::default(), Reminder::default());
    loop {
        tick.tick().await;
        let (own, observations) = (
            broker.shards.introduction(broker.node),
            histories.observations().clone(),
        );
        let Judgement {
            conflicts,
            exclusion,
        } = judge(&observations, &own, broker.shards.history(), Phase::Running);
        let replaced = histories.replaced.get().map(|reason| Exclusion {
            reason: reason.clone(),
            activity: Activity::Deferring,
        });
        let exclusion = replaced.or(exclusion);
        let was_excluded = histories
            .exclusion
            .send_replace(exclusion.clone())
            .is_some();
        if let Some(Exclusion { reason, .. }) = exclusion {
            broker.health.fail(Check::Membership, &reason);
            if of_exclusion.is_due() {
                join::report(Idle::StaysOut, &reason);
            }
        } else if was_excluded {
            of_exclusion = Reminder::default();
            broker.health.pass(Check::Membership);
            count::idle(None);
        } else if conflicts.is_empty() {
            of_conflicts = Reminder::default();
        } else if of_conflicts.is_due() {
            for Conflict { node, detail, .. } in &conflicts {
                tracing::error!(peer = node, detail, "a peer has another history");
            }
        }
        *histories.conflicts.lock() = conflicts;
    }
}
