//! Which of two histories may run: a pure function of what the peers have reported.
//!
//! Calls between histories are always refused, so their data never mixes. These rules keep two of
//! them from serving side by side, and never stop a cluster that has a majority of several voters.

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

/// A peer with another history. It is remembered while the peer is silent: a restored node must not
/// start to serve old data just because the real cluster restarts.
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

/// Whether the node that judges runs Raft already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Starting,
    Running,
}

/// Another history keeps this node out.
#[derive(Clone, Debug)]
pub(crate) struct Claim<'a> {
    /// The peers that hold that history.
    pub(crate) nodes: BTreeSet<NodeId>,
    /// The one of them with the most entries.
    pub(crate) newest: &'a Foreign,
    /// It was seen with a quorum.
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
    pub(crate) fn note(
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
    pub(crate) fn note_member(&mut self, peer: NodeId) {
        self.0.insert(peer, Observation::Same(Activity::Running));
    }

    /// Records that a peer does not respond.
    pub(crate) fn note_silent(&mut self, peer: NodeId) {
        match self.0.get_mut(&peer) {
            Some(Observation::Other(foreign)) => foreign.responds = false,
            Some(Observation::Same(_)) => self.forget(peer),
            Some(Observation::Empty) | None => {}
        }
    }

    /// The peer is of no concern any more.
    pub(crate) fn forget(&mut self, peer: NodeId) {
        self.0.remove(&peer);
    }

    /// What a peer reported, if it has another history.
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

    /// Whether any peer was last seen with another history.
    pub(crate) fn has_foreign(&self) -> bool {
        self.all_foreign().next().is_some()
    }

    /// The peers that respond with another history now.
    pub(crate) fn conflicts(&self) -> impl Iterator<Item = (NodeId, &Foreign)> {
        self.all_foreign().filter(|(_, foreign)| foreign.responds)
    }

    /// The history because of which `node`, with the directory `own`, must stay out.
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
        let takes_part = |voter: &&NodeId| {
            allies.get(voter).is_some_and(|activity| {
                phase == Phase::Starting || *activity != Activity::Deferring
            })
        };
        if own.voters.iter().filter(takes_part).count() * 2 <= own.voters.len() {
            return claims.next();
        }
        claims.find(|claim| {
            let Foreign {
                report, members, ..
            } = claim.newest;
            // A single node that grows expects this one to be empty.
            let has_added = report.voters.len() == 1 && members.contains(&node);
            phase == Phase::Starting && claim.has_served && (has_added || succeeds(report, own))
        })
    }

    /// The other histories that have a majority of their voters, or may still have one.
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

/// Whether an operator made `other` to replace `own`.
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

/// Of two running histories the one with more voters goes on, then the older one.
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
                .note(NodeId(peer), relation, &cluster.report(activity), &[]);
            self
        }

        fn stays_out(&self, activity: Activity) -> bool {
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
    fn real_directories_wait_for_their_majority_and_then_go_on() {
        let (real, empty) = (Cluster::of(&[1, 2, 3]), Cluster::of(&[1, 2, 3]));
        let first = Node::new(1, &real)
            .sees(2, &empty, Serving)
            .sees(3, &empty, Serving);
        assert!(first.stays_out(Starting));
        assert!(!first.sees(2, &real, Starting).stays_out(Starting));
        let second = Node::new(2, &real)
            .sees(1, &real, Deferring)
            .sees(3, &empty, Serving);
        assert!(!second.stays_out(Starting));
        let third = Node::new(3, &empty)
            .sees(1, &real, Serving)
            .sees(2, &real, Serving);
        assert!(third.stays_out(Running));
    }

    #[test]
    fn a_restored_node_waits_until_the_majority_that_it_saw_is_emptied() {
        let old = Cluster::of(&[1, 2, 3]);
        let mut node = Node::new(1, &old.restored())
            .sees(2, &old, Serving)
            .sees(3, &old, Serving);
        assert!(node.stays_out(Starting) && node.stays_out(Serving));
        node.2.note_silent(NodeId(2));
        node.2.note_silent(NodeId(3));
        assert!(node.stays_out(Starting) && node.2.conflicts().count() == 0);
        node.2
            .note(NodeId(2), Relation::Empty, &HistoryReport::default(), &[]);
        assert!(!node.stays_out(Starting));
    }

    #[test]
    fn of_a_restored_node_and_the_old_majority_exactly_one_goes_on() {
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
        // Together, or the old nodes first.
        assert!(restored(Starting).stays_out(Starting) && restored(Running).stays_out(Starting));
        assert!(!old_node(Starting).stays_out(Starting));
        // The restored node first; it may also restart.
        assert!(old_node(Serving).stays_out(Starting));
        assert!(!restored(Starting).stays_out(Serving) && !restored(Deferring).stays_out(Starting));
        // They were partitioned, and both run.
        assert!(restored(Running).stays_out(Serving) && !old_node(Serving).stays_out(Running));
        // One old node is no majority.
        assert!(
            !Node::new(1, &new)
                .sees(2, &old, Running)
                .stays_out(Starting)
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
                .stays_out(Starting)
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
            .note(NodeId(1), Relation::OtherCluster, &report, &members);
        assert!(node.stays_out(Starting) && !node.stays_out(Serving));
        node.2.note_silent(NodeId(1));
        assert!(node.stays_out(Starting), "the single node only restarts");
        let node = node.sees(1, &single, Starting);
        assert!(node.stays_out(Starting), "it lists no members yet");
        let single = Node::new(1, &single)
            .sees(2, &leftover, Starting)
            .sees(3, &leftover, Deferring);
        assert!(!single.stays_out(Serving));
    }

    #[test]
    fn a_stranger_never_stops_a_majority() {
        let (own, stranger) = (Cluster::of(&[1, 2, 3]), Cluster::of(&[3]));
        let node = Node::new(1, &own).sees(3, &stranger, Serving);
        assert!(!node.stays_out(Serving));
        assert!(!node.sees(2, &own, Starting).stays_out(Starting));
    }

    #[test]
    fn standalone_nodes_do_not_serve_side_by_side() {
        let (one, two) = (Cluster::of(&[1]), Cluster::of(&[2]));
        let first = |activity| Node::new(1, &one).sees(2, &two, activity);
        assert!(first(Starting).stays_out(Starting) && first(Serving).stays_out(Starting));
        assert!(!first(Starting).stays_out(Serving) && !first(Deferring).stays_out(Starting));
        let second = Node::new(2, &two).sees(1, &one, Serving);
        assert_ne!(first(Serving).stays_out(Serving), second.stays_out(Serving));
    }
}
