//! Decides when the cluster version is raised.
//!
//! Raising it ends the rollback window. That happens after `cluster.upgrade_grace`, on
//! `holdfast upgrade finalize`, or as far as a disk replacement requires, but never as a side
//! effect of another command.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raft_store::storage::history::{DirectoryId, History, Origin, Provenance};
use raft_store::{BATCH_FORMAT, Command, Feature, Machine, NodeId, ShardId};
use tokio::time::{sleep, timeout};

use crate::api::cluster::ClusterVersion;
use crate::base::clock;
use crate::base::thresholds::Threshold;
use crate::cluster::broker::Broker;
use crate::cluster::change_error::ChangeError;

/// How long a command waits for an imminent raise of the cluster version.
const RAISE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The local state of an upgrade in progress.
#[derive(Debug, Default)]
pub(crate) struct Upgrade {
    /// The format that every member supports, and since when.
    common: Mutex<Option<(u32, Instant)>>,
    /// The version that is raised without a grace period, once every member supports it.
    needed: AtomicU32,
}

impl Upgrade {
    /// Creates the upgrade state. `is_founder` is set if the node has just bootstrapped a cluster,
    /// possibly with nodes of an earlier release.
    pub(crate) fn new(is_founder: bool) -> Self {
        Self {
            common: Mutex::default(),
            needed: AtomicU32::new(if is_founder {
                Feature::Settings.version()
            } else {
                0
            }),
        }
    }

    /// Records that a member cannot participate below this version.
    pub(crate) fn need(&self, version: u32) {
        self.needed.fetch_max(version, Ordering::Relaxed);
    }

    /// Records the format that every member supports, and returns the version that is due.
    fn settled(&self, format: u32, grace: Duration) -> u32 {
        let mut common = self.common.lock();
        let since = match *common {
            Some((known, since)) if known == format => since,
            _ => Instant::now(),
        };
        *common = Some((format, since));
        if since.elapsed() >= grace {
            return format;
        }
        format.min(self.needed.load(Ordering::Relaxed))
    }
}

/// Returns the version to which the cluster may be raised now.
pub(crate) fn due_version(broker: &Broker) -> u32 {
    let config = &broker.config.cluster;
    let format = broker
        .reports
        .common_format(broker.peers().into_iter(), config.node_down_after)
        .min(
            Threshold::ClusterVersion
                .get()
                .try_into()
                .unwrap_or(u32::MAX),
        );
    // A node that was just stopped may be about to be rolled back.
    let is_failing = |peer| broker.reachability.is_failing(peer);
    let grace = if broker.peers().into_iter().any(is_failing) {
        Duration::MAX
    } else {
        config.upgrade_grace
    };
    let settled = broker.upgrade.settled(format, grace);
    // A cluster has nothing to roll back to below the release that gave it its ID.
    match broker.shards.history().provenance() {
        Provenance::Known(history) => settled
            .max(Feature::ClusterId.version())
            .max(history.first_version.min(format)),
        Provenance::Unknown | Provenance::Pending(_) => settled,
    }
}

/// Returns the commands that raise the version of shard 0 and commit the cluster ID with it.
pub(crate) fn raise(broker: &Broker, version: u32) -> Vec<Command> {
    let mut commands = vec![Command::RaiseVersion { version }];
    let zero = broker.shards.shard(ShardId::ZERO);
    let Some(zero) = zero.filter(|_| Feature::ClusterId.is_in(version)) else {
        return commands;
    };
    let upgraded = |own: DirectoryId| {
        let reported = |peer| {
            (
                peer,
                broker.reports.directory(peer).unwrap_or(DirectoryId::ANY),
            )
        };
        let peers = broker.peers().into_iter().map(reported);
        History {
            directories: peers.chain([(broker.node, own)]).collect(),
            first_version: version,
            ..History::new(Origin::Upgrade)
        }
    };
    let history = match broker.shards.history().provenance() {
        Provenance::Known(history) => history,
        Provenance::Pending(own) => upgraded(own),
        Provenance::Unknown => upgraded(DirectoryId::ANY),
    };
    let commit = |machine: &Machine| {
        History::committed(machine)
            .is_none()
            .then(|| history.commit(machine))
    };
    commands.extend(zero.with_machine(commit));
    commands
}

impl Broker {
    /// Returns the members that do not respond to a new heartbeat. Reports are not sufficient,
    /// because the report of a member that has just stopped is still fresh.
    async fn silent_peers(&self) -> Vec<NodeId> {
        let since = clock::now();
        let deadline = since + 2 * self.reachability.timeout();
        loop {
            let mut silent = self.peers();
            silent.retain(|peer| !self.reachability.has_responded_since(*peer, since));
            if silent.is_empty() || clock::now() >= deadline {
                return silent.into_iter().collect();
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the history of this node's cluster, or `None` until its upgrade is finalized.
    pub(crate) fn history(&self) -> Option<History> {
        let stored = self.shards.history().provenance().history().cloned();
        stored.or_else(|| {
            self.shards
                .shard(ShardId::ZERO)?
                .with_machine(History::committed)
        })
    }

    /// Checks that the cluster version is at least `needed`. `operation` is named in the error.
    ///
    /// # Errors
    /// The upgrade is not finalized, or this node cannot determine the version in time.
    pub(crate) async fn require_version(
        &self,
        feature: Feature,
        operation: &'static str,
    ) -> Result<(), ChangeError> {
        let needed = feature.version();
        let checked = async {
            loop {
                let active = version(self).active;
                if active >= needed {
                    return Ok(());
                }
                // A node that does not serve may lag, and a new cluster is about to raise it.
                let is_due =
                    due_version(self).max(self.upgrade.needed.load(Ordering::Relaxed)) >= needed;
                if self.serving().is_some() && !is_due {
                    return Err(ChangeError::VersionTooLow {
                        operation,
                        needed,
                        active,
                    });
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let unknown = |_| ChangeError::VersionUnconfirmed { operation, needed };
        timeout(RAISE_TIMEOUT, checked).await.map_err(unknown)?
    }

    /// Raises the cluster version to the newest, and waits until every shard has it. With `force`,
    /// proceeds even if members are down; they must be upgraded before they return.
    ///
    /// # Errors
    /// A member runs an earlier release or is down, or there is no majority.
    pub(crate) async fn finalize_upgrade(&self, force: bool) -> Result<(), ChangeError> {
        let silent = match version(self).next {
            Some(_) if !force => self.silent_peers().await,
            _ => Vec::new(),
        };
        let waits_for = version(self).waits_for;
        let fresh = self.config.cluster.node_down_after;
        let runs = |peer: &NodeId| {
            self.reachability.reaches(*peer)
                || self.reports.common_format([*peer].into_iter(), fresh) > 0
        };
        let (outdated, down): (Vec<_>, Vec<_>) = waits_for.into_iter().partition(runs);
        let down: BTreeSet<NodeId> = down.into_iter().chain(silent).collect();
        if !outdated.is_empty() {
            return Err(ChangeError::OutdatedMembers { nodes: outdated });
        }
        if !down.is_empty() && !force {
            return Err(ChangeError::MembersDown { nodes: down });
        }
        let finalized = async {
            let is_raised =
                |shard: &raft_store::Shard| shard.overview().cluster_version >= BATCH_FORMAT;
            while !self.shards.iter().all(is_raised) {
                if version(self).next.is_some() {
                    // Ignore a failure: the loop retries until there is a quorum.
                    drop(
                        self.propose_idempotent(ShardId::ZERO, &raise(self, BATCH_FORMAT))
                            .await,
                    );
                }
                sleep(POLL_INTERVAL).await;
            }
            self.shards.adopt_committed_history().await;
            self.wait_until_in_force(ShardId::ZERO).await;
        };
        timeout(RAISE_TIMEOUT, finalized)
            .await
            .map_err(|_elapsed| ChangeError::FinalizeTimeout)
    }
}

/// The cluster version, as `GET /cluster` shows it.
pub(crate) struct Version {
    pub(crate) active: u32,
    /// The version to upgrade to, if `active` is not the newest that this binary supports.
    pub(crate) next: Option<u32>,
    /// The members that have not reported support for `next`.
    pub(crate) waits_for: Vec<NodeId>,
}

impl Version {
    /// Converts the version for the admin API.
    pub(crate) fn report(&self) -> ClusterVersion {
        ClusterVersion {
            active: self.active,
            next: self.next,
            waits_for: self.waits_for.iter().map(|node| node.0).collect(),
        }
    }
}

/// Returns the cluster version as known to this node.
pub(crate) fn version(broker: &Broker) -> Version {
    let zero = broker.shards.shard(ShardId::ZERO);
    let active = zero.map_or(0, |zero| zero.overview().cluster_version);
    let next = (active < BATCH_FORMAT).then_some(BATCH_FORMAT);
    let fresh = broker.config.cluster.node_down_after;
    let reads_next = |peer| {
        let format = broker.reports.common_format([peer].into_iter(), fresh);
        next.is_none_or(|next| format >= next)
    };
    let peers = broker.peers().into_iter();
    Version {
        active,
        next,
        waits_for: peers.filter(|peer| !reads_next(*peer)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_format_is_used_after_the_grace_period_or_when_a_member_needs_it() {
        let (upgrade, grace) = (Upgrade::new(false), Duration::from_hours(1));
        assert_eq!(upgrade.settled(4, grace), 0);
        assert_eq!(upgrade.settled(4, Duration::ZERO), 4);
        upgrade.need(Feature::LaterLogs.version());
        assert_eq!(upgrade.settled(3, grace), 3);
        assert_eq!(upgrade.settled(6, grace), 4, "no further than needed");
        assert_eq!(Upgrade::new(true).settled(4, grace), 4);
    }

    #[test]
    fn a_rollback_of_one_member_restarts_the_grace_period() {
        let (upgrade, grace) = (Upgrade::new(false), Duration::from_hours(1));
        let since = |format| {
            upgrade.settled(format, grace);
            upgrade.common.lock().unwrap().1
        };
        let first = since(4);
        assert_eq!(since(4), first);
        since(3);
        assert!(since(4) > first);
    }
}
