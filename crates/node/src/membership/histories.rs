//! Reports peers that have a different history, and excludes this node from serving when required.

pub(crate) mod verdict;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use metrics::gauge;
use parking_lot::{Mutex, MutexGuard};
use raft_store::storage::history::{Activity, HistoryReport, Origin, Provenance};
use raft_store::transport::local_history::{LocalHistory, Relation};
use raft_store::{Introduction, NodeId};
use tokio::sync::watch;

use self::verdict::{Foreign, Observations, Phase};
use crate::base::node_list::listed;
use crate::base::ticks;
use crate::cluster::Reminder;
use crate::cluster::health::Check;
use crate::membership::Membership;
use crate::membership::join::{self, date};
use crate::metrics::HISTORY_CONFLICTS;
use crate::metrics::count::{self, Idle};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A peer whose data directory holds a different history from this node's.
#[derive(Clone, Debug)]
pub(crate) struct Conflict {
    pub(crate) node: u16,
    pub(crate) cluster_id: Option<String>,
    /// The id, age and size of both histories, for operators.
    pub(crate) detail: String,
}

/// Why a node must not serve with its data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Exclusion {
    pub(crate) reason: String,
    /// The activity that the node reports to its peers while it is excluded.
    pub(crate) activity: Activity,
}

/// The result of comparing the peers' histories with this node's.
#[derive(Debug, Default)]
pub(crate) struct Judgement {
    pub(crate) conflicts: Vec<Conflict>,
    pub(crate) exclusion: Option<Exclusion>,
}

/// Compares the data directory of `own` with those of its peers, and updates the conflict metric.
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
    let explain = |others: &[NodeId], foreign| explain(own.node, &report, others, foreign);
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

/// Describes a conflict for operators. The first sentence must stand alone: `holdfast status` shows
/// only that one.
fn explain(node: NodeId, own: &HistoryReport, others: &[NodeId], foreign: &Foreign) -> String {
    let others = listed(others);
    if own.provenance.history().is_some() && foreign.report.provenance == Provenance::Unknown {
        return format!(
            "the release on {others} does not support cluster IDs and cannot join node {node}, \
             which has one. Keep all data directories and upgrade the binary on {others}; the \
             directories will then be compared. On node {node}: {}",
            describe(own)
        );
    }
    let cause = match foreign.relation {
        Relation::Diverged => {
            "Either they have committed different entries, for example after a disk was reverted \
             to a snapshot, or one side has missed too many elections to be compared"
        }
        Relation::OtherCluster | Relation::Empty | Relation::Same => {
            "They belong to different clusters with the same name, for example after a restore, a \
             recovery, or a start with unmounted volumes"
        }
    };
    format!(
        "the data directory of node {node} has a different history from {others}. {cause}. On node \
         {node}: {}. On {others}: {}. Each may be the only copy of acknowledged messages: keep all \
         data directories, decide which history to continue with, and follow \
         docs/operations/two-histories.md",
        describe(own),
        describe(&foreign.report)
    )
}

fn describe(report: &HistoryReport) -> String {
    let id = report.provenance.history().map_or_else(
        || "no cluster ID (created by an earlier release)".to_owned(),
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
                "cluster ID {}, {how} {} ({age} ago)",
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
    /// Set if the cluster has replaced or removed this node's log, with the reason. Never cleared.
    pub(crate) replaced: OnceLock<String>,
    conflicts: Mutex<Vec<Conflict>>,
    exclusion: watch::Sender<Option<Exclusion>>,
}

impl Histories {
    /// Returns the last report of each peer.
    pub(crate) fn observations(&self) -> MutexGuard<'_, Observations> {
        self.observations.lock()
    }

    /// Returns the responding peers that have a different history.
    pub(crate) fn conflicts(&self) -> Vec<Conflict> {
        self.conflicts.lock().clone()
    }

    /// Returns whether this node is excluded from serving.
    pub(crate) fn is_excluded(&self) -> bool {
        self.exclusion.borrow().is_some()
    }

    /// Waits until this node is excluded from serving.
    pub(crate) async fn excluded(&self) {
        // The sender lives as long as `self`.
        drop(self.exclusion.subscribe().wait_for(Option::is_some).await);
    }
}

impl Membership {
    /// Returns this node's response to an `Identify` request from `caller`.
    pub(crate) fn introduction(&self, caller: NodeId) -> Introduction {
        let mut own = self.cluster.shards.introduction(caller);
        if let Some(Exclusion { reason, activity }) = self.histories.exclusion.borrow().clone() {
            (own.idle, own.history.activity) = (reason, activity);
        }
        own
    }
}

/// Acts on the peers' reports until the node stops.
pub(crate) async fn run(membership: Arc<Membership>) {
    let histories = &membership.histories;
    let mut tick = ticks::every(POLL_INTERVAL);
    let (mut conflict_reminder, mut exclusion_reminder) =
        (Reminder::default(), Reminder::default());
    loop {
        tick.tick().await;
        let (own, observations) = (
            membership
                .cluster
                .shards
                .introduction(membership.cluster.node),
            histories.observations().clone(),
        );
        let Judgement {
            conflicts,
            exclusion,
        } = judge(
            &observations,
            &own,
            membership.cluster.shards.history(),
            Phase::Running,
        );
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
            membership.cluster.health.fail(Check::Membership, &reason);
            if exclusion_reminder.is_due() {
                join::report(Idle::Excluded, &reason);
            }
        } else if was_excluded {
            exclusion_reminder = Reminder::default();
            membership.cluster.health.pass(Check::Membership);
            count::idle(None);
        } else if conflicts.is_empty() {
            conflict_reminder = Reminder::default();
        } else if conflict_reminder.is_due() {
            for Conflict { node, detail, .. } in &conflicts {
                tracing::error!(peer = node, detail, "peer has a different cluster history");
            }
        }
        *histories.conflicts.lock() = conflicts;
    }
}
