//! Decides which of two histories may run, as a pure function of the peers' reports.
//!
//! Calls between histories are always refused, so their data never mixes. These rules prevent two
//! histories from serving concurrently, and never stop a multi-voter cluster that has a majority.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use raft_store::NodeId;
use raft_store::storage::history::{Activity, ClusterId, HistoryReport, Origin};
use raft_store::transport::local_history::Relation;

/// What a peer last reported.
#[derive(Clone, Debug)]
enum Observation {
    Empty,
    Same(Activity),
    Other(Box<Foreign>),
}

/// A peer with a different history. The entry is kept while the peer is silent: a restored node
/// must not start to serve old data just because the real cluster restarts.
#[derive(Clone, Debug)]
pub(crate) struct Foreign {
    pub(crate) relation: Relation,
    pub(crate) report: HistoryReport,
    /// The members of its cluster, including those that were added and have not joined.
    members: Vec<NodeId>,
    /// Its history had a quorum at some time.
    has_served: bool,
    responds: bool,
}

/// Whether this node has already started Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Starting,
    Running,
}

/// A different history that excludes this node.
#[derive(Clone, Debug)]
pub(crate) struct Claim<'a> {
    /// The peers that hold that history.
    pub(crate) nodes: BTreeSet<NodeId>,
    /// The peer among them with the most log entries.
    pub(crate) newest: &'a Foreign,
    /// Whether that history was seen with a quorum.
    pub(crate) has_served: bool,
}

/// The last report of each peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observations(BTreeMap<NodeId, Observation>);

fn cluster_id(report: &HistoryReport) -> Option<ClusterId> {
    report.provenance.history().map(|history| history.id)
}

impl Observations {
    /// Records a peer's report.
    pub(crate) fn record(
        &mut self,
        peer: NodeId,
        relation: Relation,
        report: &HistoryReport,
        members: &[NodeId],
    ) {
        let observation = match relation {
            Relation::Empty => Observation::Empty,
            Relation::Same => Observation::Same(report.activity),
            Relation::OtherCluster | Relation::Diverged => {
                let before = self
                    .foreign(peer)
                    .filter(|known| cluster_id(&known.report) == cluster_id(report));
                // A peer that is starting does not know its members yet.
                let members = match before {
                    Some(known) if members.is_empty() => &known.members,
                    _ => members,
                };
                Observation::Other(Box::new(Foreign {
                    relation,
                    report: report.clone(),
                    members: members.to_vec(),
                    has_served: report.activity == Activity::Serving
                        || before.is_some_and(|known| known.has_served),
                    responds: true,
                }))
            }
        };
        self.0.insert(peer, observation);
    }

    /// Records that a peer exchanges heartbeats with this node.
    pub(crate) fn record_member(&mut self, peer: NodeId) {
        self.0.insert(peer, Observation::Same(Activity::Running));
    }

    /// Records that a peer does not respond.
    pub(crate) fn record_silent(&mut self, peer: NodeId) {
        match self.0.get_mut(&peer) {
            Some(Observation::Other(foreign)) => foreign.responds = false,
            Some(Observation::Same(_)) => self.forget(peer),
            Some(Observation::Empty) | None => {}
        }
    }

    /// Removes the last report of a peer.
    pub(crate) fn forget(&mut self, peer: NodeId) {
        self.0.remove(&peer);
    }

    /// Returns a peer's report if it has a different history.
    pub(crate) fn foreign(&self, peer: NodeId) -> Option<&Foreign> {
        match self.0.get(&peer)? {
            Observation::Other(foreign) => Some(foreign),
            Observation::Empty | Observation::Same(_) => None,
        }
    }

    fn all_foreign(&self) -> impl Iterator<Item = (NodeId, &Foreign)> {
        self.0
            .keys()
            .filter_map(|peer| Some((*peer, self.foreign(*peer)?)))
    }

    /// Returns whether any peer was last seen with a different history.
    pub(crate) fn has_foreign(&self) -> bool {
        self.all_foreign().next().is_some()
    }

    /// Returns the responding peers that have a different history.
    pub(crate) fn conflicts(&self) -> impl Iterator<Item = (NodeId, &Foreign)> {
        self.all_foreign().filter(|(_, foreign)| foreign.responds)
    }

    /// Returns the history that excludes `node`, whose data directory is described by `own`.
    pub(crate) fn verdict(
        &self,
        node: NodeId,
        own: &HistoryReport,
        phase: Phase,
    ) -> Option<Claim<'_>> {
        let allies = self
            .0
            .iter()
            .filter_map(|(peer, observation)| match observation {
                Observation::Same(activity) => Some((*peer, *activity)),
                Observation::Empty | Observation::Other(_) => None,
            });
        let allies: BTreeMap<NodeId, Activity> = allies.chain([(node, own.activity)]).collect();
        let mut claims = self.claims(node, phase);
        if own.voters.len() == 1 {
            // A single voter always has a quorum, which therefore proves nothing.
            return claims
                .find(|claim| phase == Phase::Starting || outranks(&claim.newest.report, own));
        }
        if allies
            .values()
            .any(|activity| *activity == Activity::Serving)
        {
            return None;
        }
        let participates = |voter: &&NodeId| {
            allies.get(voter).is_some_and(|activity| {
                phase == Phase::Starting || *activity != Activity::Deferring
            })
        };
        if own.voters.iter().filter(participates).count() * 2 <= own.voters.len() {
            return claims.next();
        }
        claims.find(|claim| {
            let Foreign {
                report, members, ..
            } = claim.newest;
            // A single node that has added this one as a member expects it to be empty.
            let has_added = report.voters.len() == 1 && members.contains(&node);
            phase == Phase::Starting && claim.has_served && (has_added || succeeds(report, own))
        })
    }

    /// Returns the other histories that have, or may still have, a majority of their voters.
    fn claims(&self, node: NodeId, phase: Phase) -> impl Iterator<Item = Claim<'_>> {
        let mut histories: BTreeMap<_, Vec<(NodeId, &Foreign)>> = BTreeMap::new();
        for (peer, foreign) in self.all_foreign() {
            let id = cluster_id(&foreign.report);
            let key = (id, id.is_none().then_some(&foreign.report.voters));
            histories.entry(key).or_default().push((peer, foreign));
        }
        histories.into_values().filter_map(move |peers| {
            let (_, newest) = *peers
                .iter()
                .max_by_key(|(_, foreign)| foreign.report.entries)?;
            let nodes: BTreeSet<NodeId> = peers.iter().map(|(peer, _)| *peer).collect();
            let voters = &newest.report.voters;
            let is_possible = |voter: &&NodeId| {
                nodes.contains(voter) || (**voter != node && !self.0.contains_key(voter))
            };
            let has_served = peers.iter().any(|(_, foreign)| foreign.has_served)
                && voters.iter().filter(is_possible).count() * 2 > voters.len();
            let is_active = |(peer, foreign): &&(NodeId, &Foreign)| {
                let is_active = match foreign.report.activity {
                    Activity::Running | Activity::Serving => true,
                    Activity::Starting => phase == Phase::Starting,
                    Activity::Deferring => false,
                };
                is_active && foreign.responds && voters.contains(peer)
            };
            let has_majority =
                !voters.is_empty() && peers.iter().filter(is_active).count() * 2 > voters.len();
            (has_served || has_majority).then_some(Claim {
                nodes,
                newest,
                has_served,
            })
        })
    }
}

/// Returns whether an operator created `other` to replace `own`.
fn succeeds(other: &HistoryReport, own: &HistoryReport) -> bool {
    other.provenance.history().is_some_and(|other| {
        let is_newer = own
            .provenance
            .history()
            .is_none_or(|own| other.created_unix_s >= own.created_unix_s);
        // A backup may be older than `own`, and then names another parent or none.
        let is_child = other.parent.is_some() && other.parent == cluster_id(own);
        matches!(other.origin, Origin::Restore | Origin::Recovery) && (is_child || is_newer)
    })
}

/// Returns whether `other` wins when both histories are running: the one with more voters wins,
/// then the older one.
fn outranks(other: &HistoryReport, own: &HistoryReport) -> bool {
    let rank = |report: &HistoryReport| {
        let history = report.provenance.history();
        let age = history.map(|history| (history.created_unix_s, history.id));
        (
            report.voters.len(),
            Reverse((age, report.voters.first().copied())),
        )
    };
    rank(other) > rank(own)
}

#[cfg(test)]
mod tests {
    use raft_store::storage::history::{History, Provenance};

    use super::Activity::{Deferring, Running, Serving, Starting};
    use super::*;

    /// The history of a cluster with its voters.
    #[derive(Clone)]
    struct Cluster(History, Vec<u16>);

    impl Cluster {
        fn of(voters: &[u16]) -> Self {
            Self(History::new(Origin::Bootstrap), voters.to_vec())
        }

        fn restored(&self) -> Self {
            let parent = Some(self.0.id);
            Self(
                History {
                    parent,
                    ..History::new(Origin::Restore)
                },
                vec![1],
            )
        }

        fn report(&self, activity: Activity) -> HistoryReport {
            let voters = self.1.iter().copied().map(NodeId).collect();
            HistoryReport::new(Provenance::Known(self.0.clone()), voters, activity)
        }
    }

    struct Node(u16, Cluster, Observations);

    impl Node {
        fn new(id: u16, cluster: &Cluster) -> Self {
            Self(id, cluster.clone(), Observations::default())
        }

        fn sees(mut self, peer: u16, cluster: &Cluster, activity: Activity) -> Self {
            let relation = if cluster.0.id == self.1.0.id {
                Relation::Same
            } else {
                Relation::OtherCluster
            };
            self.2
                .record(NodeId(peer), relation, &cluster.report(activity), &[]);
            self
        }

        fn is_excluded(&self, activity: Activity) -> bool {
            let phase = if activity == Starting {
                Phase::Starting
            } else {
                Phase::Running
            };
            self.2
                .verdict(NodeId(self.0), &self.1.report(activity), phase)
                .is_some()
        }
    }

    #[test]
    fn real_directories_wait_for_their_majority_and_then_continue() {
        let (real, empty) = (Cluster::of(&[1, 2, 3]), Cluster::of(&[1, 2, 3]));
        let first = Node::new(1, &real)
            .sees(2, &empty, Serving)
            .sees(3, &empty, Serving);
        assert!(first.is_excluded(Starting));
        assert!(!first.sees(2, &real, Starting).is_excluded(Starting));
        let second = Node::new(2, &real)
            .sees(1, &real, Deferring)
            .sees(3, &empty, Serving);
        assert!(!second.is_excluded(Starting));
        let third = Node::new(3, &empty)
            .sees(1, &real, Serving)
            .sees(2, &real, Serving);
        assert!(third.is_excluded(Running));
    }

    #[test]
    fn a_restored_node_waits_until_the_majority_that_it_saw_is_emptied() {
        let old = Cluster::of(&[1, 2, 3]);
        let mut node = Node::new(1, &old.restored())
            .sees(2, &old, Serving)
            .sees(3, &old, Serving);
        assert!(node.is_excluded(Starting) && node.is_excluded(Serving));
        node.2.record_silent(NodeId(2));
        node.2.record_silent(NodeId(3));
        assert!(node.is_excluded(Starting) && node.2.conflicts().count() == 0);
        node.2
            .record(NodeId(2), Relation::Empty, &HistoryReport::default(), &[]);
        assert!(!node.is_excluded(Starting));
    }

    #[test]
    fn of_a_restored_node_and_the_old_majority_exactly_one_continues() {
        let old = Cluster::of(&[1, 2, 3]);
        let new = old.restored();
        let restored = |activity| {
            Node::new(1, &new)
                .sees(2, &old, activity)
                .sees(3, &old, activity)
        };
        let old_node = |activity| {
            Node::new(2, &old)
                .sees(1, &new, activity)
                .sees(3, &old, Starting)
        };
        // All nodes start together, or the old nodes start first.
        assert!(
            restored(Starting).is_excluded(Starting) && restored(Running).is_excluded(Starting)
        );
        assert!(!old_node(Starting).is_excluded(Starting));
        // The restored node starts first; it may also restart.
        assert!(old_node(Serving).is_excluded(Starting));
        assert!(
            !restored(Starting).is_excluded(Serving) && !restored(Deferring).is_excluded(Starting)
        );
        // They were partitioned, and both sides are running.
        assert!(restored(Running).is_excluded(Serving) && !old_node(Serving).is_excluded(Running));
        // One old node is not a majority.
        assert!(
            !Node::new(1, &new)
                .sees(2, &old, Running)
                .is_excluded(Starting)
        );
    }

    #[test]
    fn old_nodes_yield_to_a_later_restore_of_an_older_backup_but_not_to_an_earlier_one() {
        let backup = Cluster::of(&[1, 2, 3]);
        let old = Cluster(backup.restored().0, vec![1, 2, 3]);
        let yields_to = |created_unix_s| {
            let mut other = backup.restored();
            other.0.created_unix_s = created_unix_s;
            Node::new(2, &old)
                .sees(1, &other, Serving)
                .sees(3, &old, Starting)
                .is_excluded(Starting)
        };
        assert!(yields_to(old.0.created_unix_s + 1));
        assert!(!yields_to(old.0.created_unix_s - 1));
    }

    #[test]
    fn leftover_directories_yield_to_the_single_node_that_added_them() {
        let (leftover, single) = (Cluster::of(&[1, 2, 3]), Cluster::of(&[1]));
        let mut node = Node::new(2, &leftover).sees(3, &leftover, Starting);
        let (report, members) = (single.report(Serving), [1, 2, 3].map(NodeId));
        node.2
            .record(NodeId(1), Relation::OtherCluster, &report, &members);
        assert!(node.is_excluded(Starting) && !node.is_excluded(Serving));
        node.2.record_silent(NodeId(1));
        assert!(node.is_excluded(Starting), "the single node only restarts");
        let node = node.sees(1, &single, Starting);
        assert!(node.is_excluded(Starting), "it lists no members yet");
        let single = Node::new(1, &single)
            .sees(2, &leftover, Starting)
            .sees(3, &leftover, Deferring);
        assert!(!single.is_excluded(Serving));
    }

    #[test]
    fn a_foreign_node_never_stops_a_majority() {
        let (own, stranger) = (Cluster::of(&[1, 2, 3]), Cluster::of(&[3]));
        let node = Node::new(1, &own).sees(3, &stranger, Serving);
        assert!(!node.is_excluded(Serving));
        assert!(!node.sees(2, &own, Starting).is_excluded(Starting));
    }

    #[test]
    fn standalone_nodes_do_not_serve_side_by_side() {
        let (one, two) = (Cluster::of(&[1]), Cluster::of(&[2]));
        let first = |activity| Node::new(1, &one).sees(2, &two, activity);
        assert!(first(Starting).is_excluded(Starting) && first(Serving).is_excluded(Starting));
        assert!(!first(Starting).is_excluded(Serving) && !first(Deferring).is_excluded(Starting));
        let second = Node::new(2, &two).sees(1, &one, Serving);
        assert_ne!(
            first(Serving).is_excluded(Serving),
            second.is_excluded(Serving)
        );
    }
}
