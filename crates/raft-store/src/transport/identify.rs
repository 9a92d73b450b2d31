//! `Identify`: who is at an address, and what a node whose log is empty makes of the answers.
//!
//! A member that lost its log has forgotten what it voted for and what it confirmed. Taking part
//! again under the same id, it could make a majority with a node that lacks an acknowledged entry.
//! So a node without a single vote asks before it sends or accepts a Raft message, and [`next_step`]
//! says what follows: a member that lost its log begins a new one, with an id of its own, and waits
//! until the cluster gives that the place of the lost one. A node with votes asks, too, whether
//! somebody has an [`objection`].
//!
//! Invariants:
//! - Nobody takes part before every listed node was *admitted*, which stands in its log from then
//!   on. So a node that some cluster names, and whose log does not say so, has lost its log.
//! - A node is admitted only when all listed nodes answer and none of them is part of a cluster:
//!   one that does not answer may have the data.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::model::encoding::BATCH_FORMAT;
use crate::model::ids::{NodeId, ReplicaId, ShardId};
use crate::storage::history::{History, HistoryReport};

mod objection;
mod rpc;

pub use objection::objection;
pub use rpc::{IdentifyService, Inquiry};

/// What a node says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Introduction {
    /// Name of the node's cluster, from its setting `cluster.name`.
    pub cluster: String,
    /// Number of the node, from its setting `node.id`.
    pub node: NodeId,
    /// Number of shards, from the node's setting `cluster.shards`.
    pub shards: u16,
    /// The members of its cluster, as its own log has them. None while it is part of no cluster.
    pub members: Vec<NodeId>,
    /// Its log says that it may take part.
    pub admitted: bool,
    /// Why it takes no part, for people. Empty: it does, or will in a moment.
    pub idle: String,
    /// A random number of the process that says so; [`PROCESS`] of this one.
    pub process: u64,
    /// Which of its node's logs it has.
    pub replica: ReplicaId,
    /// Its log is a new one, and waits to take the place of an earlier one.
    pub joins: bool,
    /// The newest format of batches that it reads; 0: it does not say.
    pub batch_format: u32,
    /// Which log the node that asked has, as the cluster of this one knows it.
    pub yours: Option<ReplicaId>,
    /// Since when that is so, in seconds of the Unix epoch; 0 for a node's first log.
    pub yours_since: u64,
    /// What the log of the node that asked has confirmed to this node as a leader.
    pub confirmed: Vec<Confirmed>,
    /// It was part of a cluster before this start, and says soon which nodes are.
    pub has_voted: bool,
    /// What its data directory holds.
    pub history: HistoryReport,
}

/// An entry that a follower said to have on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmed {
    /// The shard that has the entry.
    pub shard: ShardId,
    /// Term of the leader that it said so to.
    pub term: u64,
    /// Which log of its node the leader wrote to.
    pub leader: ReplicaId,
    /// Index of the entry.
    pub index: u64,
}

impl Introduction {
    /// What a node says that is no member anywhere yet.
    pub(crate) fn of_newcomer(cluster: &str, replica: ReplicaId, shards: u16) -> Self {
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

    /// Whether its data directory has been part of a cluster.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.has_voted || !self.members.is_empty()
    }
}

/// Tells this process from another one with the same name in the same cluster.
pub static PROCESS: LazyLock<u64> = LazyLock::new(rand::random);

/// Why nobody said who is at an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoAnswer {
    /// A node of the first release, which does not know the question.
    FirstRelease,
    /// A node of another cluster: what it says, for people.
    Stranger(String),
    /// What went wrong, for people.
    Silent(String),
}

/// What was answered at the address of a peer.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The address in `cluster.peers`.
    pub address: String,
    /// What the node at this address says of itself, or why there is no such answer.
    pub who: Result<Introduction, NoAnswer>,
}

impl Answer {
    /// Why the answer is none of `peer`, if so: for people, as the rest of a sentence about that
    /// node.
    #[must_use]
    pub fn problem(&self, own: &Introduction, peer: NodeId) -> Option<String> {
        let address = &self.address;
        let who = match &self.who {
            Ok(who) if who.shards != own.shards => {
                return Some(format!(
                    "at {address} has cluster.shards = {}, this one {}: give both the same",
                    who.shards, own.shards
                ));
            }
            Ok(who) if who.node != peer => format!("this is node {}", who.node),
            Ok(_) | Err(NoAnswer::FirstRelease) => return None,
            Err(NoAnswer::Stranger(who)) => who.clone(),
            Err(NoAnswer::Silent(why)) => {
                return Some(format!("does not answer at {address}: {why}"));
            }
        };
        Some(format!(
            "is not at {address}, which says {who:?}: correct cluster.peers or cluster.name"
        ))
    }
}

/// What a node without a vote in its log does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Note in the log that it may take part, and ask again.
    Admit,
    /// Begin a new log, which is to take the place of this one of the same node, and ask again.
    BeginAgain(ReplicaId),
    /// Take part in the cluster's Raft groups.
    TakePart,
    /// The cluster has so many shards, and this node was made for another number.
    OtherShards(u16),
    /// Ask again later; why, for people.
    Wait(String),
    /// Take no part, and ask again later; why, for people.
    StayOut(String),
}

/// What follows from the answers of all other listed nodes. `own`: what this node says of itself.
#[must_use]
pub fn next_step(own: &Introduction, answers: &BTreeMap<NodeId, Answer>) -> Step {
    let of_cluster = || {
        let answers = answers.values();
        answers.filter_map(|answer| Some((answer.who.as_ref().ok()?, &answer.address)))
    };
    let member = of_cluster().find(|(who, _)| !who.members.is_empty());
    if let Some((member, _)) = member.filter(|(member, _)| member.shards != own.shards) {
        return Step::OtherShards(member.shards);
    }
    // Also one that should not be at that address: its word counts all the same.
    if let Some((member, address)) = of_cluster().find(|(who, _)| who.members.contains(&own.node)) {
        let mut known = of_cluster().filter_map(|(who, _)| who.yours);
        return if own.admitted && known.any(|yours| yours == own.replica) {
            Step::TakePart
        } else if own.joins {
            Step::Wait(joins(own, member.node, address))
        } else {
            Step::BeginAgain(member.yours.unwrap_or_else(|| ReplicaId::first(own.node)))
        };
    }
    if let Some((member, address)) = of_cluster().find(|(who, _)| !who.members.is_empty()) {
        let members: Vec<String> = member.members.iter().map(ToString::to_string).collect();
        return Step::StayOut(format!(
            "the cluster of node {} at {address} has the members {} and not node {}: run `holdfast members add \
             {}@HOST:PORT` against one of them to let it in",
            member.node,
            members.join(", "),
            own.node,
            own.node
        ));
    }
    if let Some((member, address)) = of_cluster().find(|(who, _)| who.has_voted) {
        return Step::Wait(format!(
            "node {} at {address} has a cluster's data and is starting. This node's log is empty, so it waits to hear \
             who the members are",
            member.node
        ));
    }
    for (peer, answer) in answers {
        if let Some(problem) = answer.problem(own, *peer) {
            return Step::Wait(format!(
                "node {peer} {problem}. This node's log is empty, so it waits for all of cluster.peers: any of them \
                 may have the cluster's data"
            ));
        }
        if answer.who == Err(NoAnswer::FirstRelease) {
            return Step::Wait(format!(
                "node {peer} at {} runs an older version, which cannot say whether this node was a member: its log \
                 is empty, so it waits until that one is upgraded",
                answer.address
            ));
        }
    }
    if !own.admitted {
        return Step::Admit;
    }
    match of_cluster().find(|(who, _)| !who.admitted) {
        None => Step::TakePart,
        Some((who, _)) => Step::Wait(format!("node {} is about to find the others", who.node)),
    }
}

/// The history that a node with an empty log adopts at [`Step::TakePart`]; `None`: its cluster has
/// no id yet. Each founder of a new cluster proposes a history, and that of the lowest node wins.
#[must_use]
pub fn history_to_adopt(own: &Introduction, answers: &BTreeMap<NodeId, Answer>) -> Option<History> {
    let peers = || {
        answers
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

/// The first sentence says what is so; lists show it alone.
fn joins(own: &Introduction, by: NodeId, address: &str) -> String {
    format!(
        "its log is empty, but node {by} at {address} says that it is a member of cluster {:?}. It takes its place \
         again with a new log, once the leader of shard 0 has noted that and sees no other process of node {}; \
         a majority of the nodes must run, all in a version that can do so. If its data is elsewhere (a disk that is \
         not mounted, another node.data_dir), stop it now and start it with that",
        own.cluster, own.node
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
            ..Introduction::of_newcomer("test", first, 4)
        }
    }

    fn step(admitted: bool, answers: [Result<Introduction, NoAnswer>; 2]) -> Step {
        let answers = (1..).zip(answers).map(|(peer, who)| {
            let address = format!("host-{peer}:7400");
            (NodeId(peer), Answer { address, who })
        });
        next_step(&introduction(3, admitted, &[]), &answers.collect())
    }

    fn silent() -> Result<Introduction, NoAnswer> {
        Err(NoAnswer::Silent("Connection refused".to_owned()))
    }

    fn waits_for(step: Step) -> String {
        match step {
            Step::Wait(why) => why,
            Step::Admit
            | Step::BeginAgain(_)
            | Step::TakePart
            | Step::OtherShards(_)
            | Step::StayOut(_) => panic!("{step:?}"),
        }
    }

    fn stays_out(step: Step) -> String {
        match step {
            Step::StayOut(why) => why,
            Step::Admit
            | Step::BeginAgain(_)
            | Step::TakePart
            | Step::OtherShards(_)
            | Step::Wait(_) => panic!("{step:?}"),
        }
    }

    #[test]
    fn new_nodes_are_all_admitted_before_the_first_takes_part() {
        let new = |node| Ok(introduction(node, false, &[]));
        let admitted = |node| Ok(introduction(node, true, &[]));
        assert_eq!(step(false, [new(1), new(2)]), Step::Admit);
        assert_eq!(step(false, [admitted(1), new(2)]), Step::Admit);
        waits_for(step(true, [admitted(1), new(2)]));
        assert_eq!(step(true, [admitted(1), admitted(2)]), Step::TakePart);
        // The others were faster.
        let formed = Ok(introduction(1, true, &[1, 2, 3]));
        assert_eq!(step(true, [formed, silent()]), Step::TakePart);
    }

    #[test]
    fn a_member_that_lost_its_log_begins_another_one_whoever_else_answers() {
        let member = || Ok(introduction(2, true, &[1, 2, 3]));
        for other in [
            silent(),
            Err(NoAnswer::FirstRelease),
            Ok(introduction(1, false, &[])),
            Ok(introduction(1, true, &[1, 2, 3])),
        ] {
            let begins = Step::BeginAgain(FIRST);
            assert_eq!(step(false, [other, member()]), begins);
        }
    }

    /// All start at the same moment, and one has lost its disk.
    #[test]
    fn no_cluster_is_founded_beside_a_node_that_is_about_to_say_whose_data_it_has() {
        for admitted in [false, true] {
            let [mut member, new] = [1, 2].map(|node| introduction(node, true, &[]));
            member.has_voted = true;
            let why = waits_for(step(admitted, [Ok(member), Ok(new)]));
            assert!(why.starts_with("node 1 at host-1:7400 has"), "{why}");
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
            let answers = peers.map(|who| {
                let (address, who_is) = (String::new(), Ok(who.clone()));
                (
                    who.node,
                    Answer {
                        address,
                        who: who_is,
                    },
                )
            });
            history_to_adopt(&proposing(3, &[]), &answers.into())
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
        // A founder or a cluster of an earlier release.
        assert_eq!(adopted([&first, &introduction(2, true, &[])]), None);
        assert_eq!(adopted([&first, &introduction(2, true, &[1, 2, 3])]), None);
    }

    #[test]
    fn a_log_of_another_node_is_not_believed() {
        let of = |replica| {
            let reply = IdentifyReply {
                node: 3,
                replica,
                ..IdentifyReply::default()
            };
            Introduction::from(reply).replica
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
        let mut own = Introduction::of_newcomer("test", later, 4);
        (own.admitted, own.joins) = (true, true);
        let step = |yours| {
            let mut member = introduction(1, true, &[1, 2, 3]);
            member.yours = Some(yours);
            let address = "host-1:7400".to_owned();
            let who = Ok(member);
            next_step(
                &own,
                &BTreeMap::from([(NodeId(1), Answer { address, who })]),
            )
        };
        let why = waits_for(step(FIRST));
        assert!(why.contains("its log is empty"), "{why}");
        assert_eq!(step(later), Step::TakePart);
    }

    #[test]
    fn no_cluster_is_founded_beside_a_node_that_may_have_the_data() {
        for admitted in [false, true] {
            let new = || Ok(introduction(2, true, &[]));
            let why = waits_for(step(admitted, [silent(), new()]));
            assert!(
                why.starts_with("node 1 does not answer at host-1:7400: Connection refused"),
                "{why}"
            );
            let why = waits_for(step(admitted, [Err(NoAnswer::FirstRelease), new()]));
            assert!(why.contains("an older version"), "{why}");
        }
    }

    #[test]
    fn whoever_else_is_at_a_peers_address_is_named() {
        let stranger = NoAnswer::Stranger("this is node 1 of cluster other".to_owned());
        let new = || Ok(introduction(2, false, &[]));
        let why = waits_for(step(false, [Err(stranger), new()]));
        assert!(why.contains("node 1 of cluster other"), "{why}");
        let why = waits_for(step(false, [new(), new()]));
        assert!(why.contains("this is node 2"), "{why}");
        let mut other = introduction(1, true, &[]);
        other.shards = 8;
        let why = waits_for(step(false, [Ok(other), new()]));
        assert!(why.contains("cluster.shards = 8, this one 4"), "{why}");
    }

    #[test]
    fn a_cluster_says_how_many_shards_it_has() {
        let mut member = introduction(1, true, &[1, 2, 3]);
        member.shards = 8;
        assert_eq!(step(false, [Ok(member), silent()]), Step::OtherShards(8));
    }

    #[test]
    fn a_node_that_a_cluster_does_not_name_stays_out() {
        let why = stays_out(step(false, [Ok(introduction(1, true, &[1])), silent()]));
        assert!(why.contains("the members 1 and not node 3"), "{why}");
    }
}
