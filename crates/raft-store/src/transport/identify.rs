//! The `Identify` RPC, and how a node with an empty log acts on the responses.
//!
//! A member that lost its log has forgotten its votes and acknowledgements. If it participated again
//! under the same id, it could form a majority with a node that lacks an acknowledged entry. So a
//! node without any vote queries its peers before it sends or accepts a Raft message, and
//! [`next_step`] decides what follows: a member that lost its log starts a new one with a new
//! replica ID, and waits until the cluster has replaced the lost log with it. A node that has votes
//! also queries its peers, to check for an [`objection`].
//!
//! Invariants:
//! - No node participates before every listed node was *admitted*, which is recorded in its log. So
//!   a member of a cluster whose log has no such record has lost its log.
//! - A node is admitted only if all listed nodes respond and none of them belongs to a cluster,
//!   because a node that does not respond may have the data.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::model::encoding::BATCH_FORMAT;
use crate::model::ids::{NodeId, ReplicaId, ShardId};
use crate::storage::history::{History, HistoryReport};

mod objection;
mod rpc;

pub use objection::objection;
pub use rpc::{IdentifyClient, IdentifyService};

/// What a node reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Introduction {
    /// Name of the node's cluster, from its setting `cluster.name`.
    pub cluster: String,
    /// Id of the node, from its setting `node.id`.
    pub node: NodeId,
    /// Number of shards, from the node's setting `cluster.shards`.
    pub shards: u16,
    /// The members of its cluster, according to its own log. Empty if it belongs to no cluster.
    pub members: Vec<NodeId>,
    /// Whether its log records that it may participate.
    pub admitted: bool,
    /// The human-readable reason why it is not participating. Empty if it is, or is about to.
    pub idle: String,
    /// A random id of the responding process; [`PROCESS`] for this one.
    pub process: u64,
    /// The replica ID of its log.
    pub replica: ReplicaId,
    /// Whether its log is new, and is waiting to replace an earlier one.
    pub joins: bool,
    /// The newest batch format that it can read.
    pub batch_format: u32,
    /// The replica ID of the requesting node, as known to the responder's cluster.
    pub yours: Option<ReplicaId>,
    /// When that id took effect, in seconds since the Unix epoch; 0 for a node's first log.
    pub yours_since: u64,
    /// The entries that the requesting node has acknowledged to the responder as leader.
    pub confirmed: Vec<Confirmed>,
    /// Whether it belonged to a cluster before this start; if so, it will report the members
    /// shortly.
    pub has_voted: bool,
    /// What its data directory holds.
    pub history: HistoryReport,
}

/// An entry that a follower acknowledged as durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmed {
    /// The shard that has the entry.
    pub shard: ShardId,
    /// Term of the leader that received the acknowledgement.
    pub term: u64,
    /// Replica ID of that leader.
    pub leader: ReplicaId,
    /// Index of the entry.
    pub index: u64,
}

impl Introduction {
    /// Returns the introduction of a node that is not a member of any cluster yet.
    pub(crate) fn for_new_node(cluster: &str, replica: ReplicaId, shards: u16) -> Self {
        Self {
            cluster: cluster.to_owned(),
            node: replica.node(),
            shards,
            process: *PROCESS,
            replica,
            batch_format: BATCH_FORMAT,
            ..Self::default()
        }
    }

    /// Returns whether its data directory has been part of a cluster.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.has_voted || !self.members.is_empty()
    }
}

/// Distinguishes this process from another one with the same node ID in the same cluster.
pub static PROCESS: LazyLock<u64> = LazyLock::new(rand::random);

/// The reason why the node at an address was not identified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IdentifyError {
    /// A node of a release that cannot share a cluster with this one.
    Unsupported,
    /// A node of another cluster, with its human-readable response.
    OtherCluster(String),
    /// The call failed, with the human-readable cause.
    Unreachable(String),
}

/// The result of identifying the node at a peer's address.
#[derive(Clone, Debug)]
pub struct Identification {
    /// The address in `cluster.peers`.
    pub address: String,
    /// The introduction of the node at this address, or the reason why there is none.
    pub who: Result<Introduction, IdentifyError>,
}

impl Identification {
    /// Returns why this is not a valid response from `peer`, if it is not. The text is
    /// human-readable, and continues a sentence that starts with "node N".
    #[must_use]
    pub fn problem(&self, own: &Introduction, peer: NodeId) -> Option<String> {
        let address = &self.address;
        let who = match &self.who {
            Ok(who) if who.shards != own.shards => {
                return Some(format!(
                    "at {address} has cluster.shards = {}, but this node has {}: set the same \
                     value on both",
                    who.shards, own.shards
                ));
            }
            Ok(who) if who.node != peer => format!("this is node {}", who.node),
            Ok(_) => return None,
            Err(IdentifyError::Unsupported) => {
                return Some(format!(
                    "at {address} runs a release before 0.3.0: upgrade its binary"
                ));
            }
            Err(IdentifyError::OtherCluster(who)) => who.clone(),
            Err(IdentifyError::Unreachable(reason)) => {
                return Some(format!("is unreachable at {address}: {reason}"));
            }
        };
        Some(format!(
            "is not at {address}, which responded {who:?}: check cluster.peers or cluster.name"
        ))
    }
}

/// The next action of a node whose log has no vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinAction {
    /// Record in the log that the node may participate, and query the peers again.
    Admit,
    /// Start a new log to replace this earlier log of the node, and query the peers again.
    ReplaceLog(ReplicaId),
    /// Participate in the cluster's Raft groups.
    Participate,
    /// The cluster has this many shards, which differs from this node's number.
    OtherShards(u16),
    /// Query the peers again later, for this human-readable reason.
    Wait(String),
    /// Remain idle and query the peers again later, for this human-readable reason.
    RemainIdle(String),
}

/// Decides the next action from the responses of all other listed nodes. `own` is this node's
/// introduction.
#[must_use]
pub fn next_step(own: &Introduction, responses: &BTreeMap<NodeId, Identification>) -> JoinAction {
    let of_cluster = || {
        let responses = responses.values();
        responses.filter_map(|answer| Some((answer.who.as_ref().ok()?, &answer.address)))
    };
    let member = of_cluster().find(|(who, _)| !who.members.is_empty());
    if let Some((member, _)) = member.filter(|(member, _)| member.shards != own.shards) {
        return JoinAction::OtherShards(member.shards);
    }
    // A member's response counts even if that member is not the node expected at the address.
    if let Some((member, address)) = of_cluster().find(|(who, _)| who.members.contains(&own.node)) {
        let mut known = of_cluster().filter_map(|(who, _)| who.yours);
        return if own.admitted && known.any(|yours| yours == own.replica) {
            JoinAction::Participate
        } else if own.joins {
            JoinAction::Wait(rejoin_reason(own, member.node, address))
        } else {
            JoinAction::ReplaceLog(member.yours.unwrap_or_else(|| ReplicaId::first(own.node)))
        };
    }
    if let Some((member, address)) = of_cluster().find(|(who, _)| !who.members.is_empty()) {
        let members: Vec<String> = member.members.iter().map(ToString::to_string).collect();
        return JoinAction::RemainIdle(format!(
            "the cluster of node {} at {address} has the members {}, which do not include node {}: \
             run `holdfast members add {}@HOST:PORT` against one of them to add it",
            member.node,
            members.join(", "),
            own.node,
            own.node
        ));
    }
    if let Some((member, address)) = of_cluster().find(|(who, _)| who.has_voted) {
        return JoinAction::Wait(format!(
            "node {} at {address} has existing cluster data and is still starting. This node's log \
             is empty, so it is waiting for that node to report the members",
            member.node
        ));
    }
    for (peer, answer) in responses {
        if let Some(problem) = answer.problem(own, *peer) {
            return JoinAction::Wait(format!(
                "node {peer} {problem}. This node's log is empty, so it is waiting for every node \
                 in cluster.peers: any of them may have the cluster's data"
            ));
        }
    }
    if !own.admitted {
        return JoinAction::Admit;
    }
    match of_cluster().find(|(who, _)| !who.admitted) {
        None => JoinAction::Participate,
        Some((who, _)) => {
            JoinAction::Wait(format!("node {} is still discovering its peers", who.node))
        }
    }
}

/// Returns the history that a node with an empty log adopts at [`JoinAction::Participate`]; `None` if its
/// cluster has no id yet. Each founder of a new cluster proposes a history, and that of the lowest
/// node ID wins.
#[must_use]
pub fn history_to_adopt(
    own: &Introduction,
    responses: &BTreeMap<NodeId, Identification>,
) -> Option<History> {
    let peers = || {
        responses
            .values()
            .filter_map(|answer| answer.who.as_ref().ok())
    };
    let history = |who: &Introduction| who.history.provenance.history().cloned();
    let mut members = peers()
        .filter(|who| who.yours == Some(own.replica))
        .peekable();
    if members.peek().is_some() {
        return members.find_map(history);
    }
    let proposed = peers()
        .chain([own])
        .map(|who| Some((who.node, history(who)?)));
    let mut proposed: BTreeMap<NodeId, History> = proposed.collect::<Option<_>>()?;
    proposed.pop_first().map(|(_, history)| history)
}

/// Describes why a node waits to rejoin. The first sentence must stand alone, because lists show
/// only that one.
fn rejoin_reason(own: &Introduction, by: NodeId, address: &str) -> String {
    format!(
        "the data directory of node {} is empty, but node {by} ({address}) lists the node as a \
         member of cluster {:?}. The node will resync once a majority is running a supported \
         version and no other process uses its ID. If its data is elsewhere (an unmounted disk, a \
         different node.data_dir), stop the node now and restart it with that directory",
        own.node, own.cluster
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::holdfast::membership::v1::IdentifyReply;

    const FIRST: ReplicaId = ReplicaId(3);

    fn introduction(node: u16, admitted: bool, members: &[u16]) -> Introduction {
        let first = ReplicaId::first(NodeId(node));
        Introduction {
            members: members.iter().copied().map(NodeId).collect(),
            admitted,
            yours: members.contains(&3).then_some(FIRST),
            ..Introduction::for_new_node("test", first, 4)
        }
    }

    fn step(admitted: bool, responses: [Result<Introduction, IdentifyError>; 2]) -> JoinAction {
        let responses = (1..).zip(responses).map(|(peer, who)| {
            let address = format!("host-{peer}:7400");
            (NodeId(peer), Identification { address, who })
        });
        next_step(&introduction(3, admitted, &[]), &responses.collect())
    }

    fn silent() -> Result<Introduction, IdentifyError> {
        Err(IdentifyError::Unreachable("Connection refused".to_owned()))
    }

    fn waits_for(step: JoinAction) -> String {
        match step {
            JoinAction::Wait(reason) => reason,
            JoinAction::Admit
            | JoinAction::ReplaceLog(_)
            | JoinAction::Participate
            | JoinAction::OtherShards(_)
            | JoinAction::RemainIdle(_) => panic!("{step:?}"),
        }
    }

    fn exclusion_reason(step: JoinAction) -> String {
        match step {
            JoinAction::RemainIdle(reason) => reason,
            JoinAction::Admit
            | JoinAction::ReplaceLog(_)
            | JoinAction::Participate
            | JoinAction::OtherShards(_)
            | JoinAction::Wait(_) => panic!("{step:?}"),
        }
    }

    #[test]
    fn new_nodes_are_all_admitted_before_the_first_participates() {
        let new = |node| Ok(introduction(node, false, &[]));
        let admitted = |node| Ok(introduction(node, true, &[]));
        assert_eq!(step(false, [new(1), new(2)]), JoinAction::Admit);
        assert_eq!(step(false, [admitted(1), new(2)]), JoinAction::Admit);
        waits_for(step(true, [admitted(1), new(2)]));
        assert_eq!(
            step(true, [admitted(1), admitted(2)]),
            JoinAction::Participate
        );
        // The others were faster.
        let formed = Ok(introduction(1, true, &[1, 2, 3]));
        assert_eq!(step(true, [formed, silent()]), JoinAction::Participate);
    }

    #[test]
    fn a_member_that_lost_its_log_starts_a_new_one_regardless_of_other_responses() {
        let member = || Ok(introduction(2, true, &[1, 2, 3]));
        for other in [
            silent(),
            Err(IdentifyError::Unsupported),
            Ok(introduction(1, false, &[])),
            Ok(introduction(1, true, &[1, 2, 3])),
        ] {
            let begins = JoinAction::ReplaceLog(FIRST);
            assert_eq!(step(false, [other, member()]), begins);
        }
    }

    /// All nodes start simultaneously, and one has lost its disk.
    #[test]
    fn no_cluster_is_founded_while_a_node_with_data_is_starting() {
        for admitted in [false, true] {
            let [mut member, new] = [1, 2].map(|node| introduction(node, true, &[]));
            member.has_voted = true;
            let reason = waits_for(step(admitted, [Ok(member), Ok(new)]));
            assert!(reason.starts_with("node 1 at host-1:7400 has"), "{reason}");
        }
    }

    #[test]
    fn founders_agree_on_one_history_and_a_joiner_takes_that_of_its_cluster() {
        use crate::storage::history::{Origin, Provenance};
        let proposing = |node, members: &[u16]| {
            let mut who = introduction(node, true, members);
            who.history.provenance = Provenance::Known(History::new(Origin::Bootstrap));
            who
        };
        let adopted = |peers: [&Introduction; 2]| {
            let responses = peers.map(|who| {
                let (address, who_is) = (String::new(), Ok(who.clone()));
                (
                    who.node,
                    Identification {
                        address,
                        who: who_is,
                    },
                )
            });
            history_to_adopt(&proposing(3, &[]), &responses.into())
        };
        let (first, second, member) = (
            proposing(1, &[]),
            proposing(2, &[]),
            proposing(2, &[1, 2, 3]),
        );
        assert_eq!(
            adopted([&first, &second]).as_ref(),
            first.history.provenance.history()
        );
        assert_eq!(
            adopted([&first, &member]).as_ref(),
            member.history.provenance.history()
        );
        // A founder or a cluster whose data has yet to be migrated.
        assert_eq!(adopted([&first, &introduction(2, true, &[])]), None);
        assert_eq!(adopted([&first, &introduction(2, true, &[1, 2, 3])]), None);
    }

    #[test]
    fn a_peer_below_the_serving_version_is_unsupported() {
        let of = |batch_format| {
            Introduction::try_from(IdentifyReply {
                batch_format,
                ..introduction(3, true, &[]).into()
            })
        };
        assert!(of(crate::SERVING_VERSION_MIN).is_ok());
        let older = of(crate::SERVING_VERSION_MIN - 1);
        assert_eq!(older, Err(IdentifyError::Unsupported));
    }

    #[test]
    fn a_replica_id_of_another_node_is_ignored() {
        let of = |replica| {
            let reply = IdentifyReply {
                replica,
                ..introduction(3, true, &[]).into()
            };
            Introduction::try_from(reply).unwrap().replica
        };
        let later = ReplicaId::later(NodeId(3), 7);
        assert_eq!(of(later.0), later);
        for wrong in [0, 7 << 16, ReplicaId::later(NodeId(2), 7).0] {
            assert_eq!(of(wrong), FIRST);
        }
    }

    #[test]
    fn a_log_that_begins_again_waits_until_the_cluster_knows_it() {
        let later = ReplicaId::later(NodeId(3), 7);
        let mut own = Introduction::for_new_node("test", later, 4);
        (own.admitted, own.joins) = (true, true);
        let step = |yours| {
            let mut member = introduction(1, true, &[1, 2, 3]);
            member.yours = Some(yours);
            let address = "host-1:7400".to_owned();
            let who = Ok(member);
            next_step(
                &own,
                &BTreeMap::from([(NodeId(1), Identification { address, who })]),
            )
        };
        let reason = waits_for(step(FIRST));
        assert!(
            reason.contains("of node 3 is empty, but node 1"),
            "{reason}"
        );
        assert_eq!(step(later), JoinAction::Participate);
    }

    #[test]
    fn no_cluster_is_founded_beside_a_node_that_may_have_the_data() {
        for admitted in [false, true] {
            let new = || Ok(introduction(2, true, &[]));
            let reason = waits_for(step(admitted, [silent(), new()]));
            assert!(
                reason.starts_with("node 1 is unreachable at host-1:7400: Connection refused"),
                "{reason}"
            );
            let reason = waits_for(step(admitted, [Err(IdentifyError::Unsupported), new()]));
            assert!(reason.contains("a release before 0.3.0"), "{reason}");
        }
    }

    #[test]
    fn an_unexpected_node_at_a_peer_address_is_reported() {
        let stranger = IdentifyError::OtherCluster("this is node 1 of cluster other".to_owned());
        let new = || Ok(introduction(2, false, &[]));
        let reason = waits_for(step(false, [Err(stranger), new()]));
        assert!(reason.contains("node 1 of cluster other"), "{reason}");
        let reason = waits_for(step(false, [new(), new()]));
        assert!(reason.contains("this is node 2"), "{reason}");
        let mut other = introduction(1, true, &[]);
        other.shards = 8;
        let reason = waits_for(step(false, [Ok(other), new()]));
        assert!(
            reason.contains("cluster.shards = 8, but this node has 4"),
            "{reason}"
        );
    }

    #[test]
    fn a_different_shard_count_is_reported() {
        let mut member = introduction(1, true, &[1, 2, 3]);
        member.shards = 8;
        assert_eq!(
            step(false, [Ok(member), silent()]),
            JoinAction::OtherShards(8)
        );
    }

    #[test]
    fn a_node_that_is_not_a_member_is_excluded() {
        let reason = exclusion_reason(step(false, [Ok(introduction(1, true, &[1])), silent()]));
        assert!(
            reason.contains("the members 1, which do not include node 3"),
            "{reason}"
        );
    }
}
