use proptest::prelude::*;

use super::*;

const NODES: u16 = 3;

fn first(node: u16) -> ReplicaId {
    ReplicaId::first(NodeId(node))
}

fn set(replicas: &[ReplicaId]) -> BTreeSet<ReplicaId> {
    replicas.iter().copied().collect()
}

fn wanted_of(replicas: &[ReplicaId]) -> BTreeMap<NodeId, ReplicaId> {
    let by_node = replicas.iter().map(|replica| (replica.node(), *replica));
    by_node.collect()
}

#[test]
fn an_emptied_node_is_filled_then_votes_and_the_lost_log_is_gone() {
    let (one, two, lost) = (first(1), first(2), first(3));
    let new = ReplicaId::later(NodeId(3), 7);
    let wanted = wanted_of(&[one, two, new]);
    let mut members = Members {
        voters: vec![set(&[one, two, lost])],
        learners: BTreeSet::new(),
    };
    let mut progress = Progress {
        responsive: set(&[one, two]),
        caught_up: set(&[one, two]),
        may_be_filled: BTreeSet::new(),
        awaited: 0,
    };
    let step = |members: &Members, progress: &Progress| next_step(one, members, &wanted, progress);
    assert_eq!(step(&members, &progress), None);
    progress.may_be_filled = set(&[new]);
    assert_eq!(
        step(&members, &progress),
        Some(MembershipChange::AddLearner(new))
    );
    members.learners = set(&[new]);
    assert_eq!(step(&members, &progress), None);
    progress.caught_up.insert(new);
    let voters = set(&[one, two, new]);
    let set_voters = Some(MembershipChange::SetVoters(voters.clone()));
    assert_eq!(step(&members, &progress), set_voters);

    // A leader dies in the middle of it: the next one ends it, also if the new log lags again.
    members.voters.push(voters.clone());
    members.learners.clear();
    progress.caught_up.remove(&new);
    assert_eq!(step(&members, &progress), set_voters);
    assert!(!members.votes(new) && !members.votes(lost) && members.votes(one));
    progress.responsive = set(&[one]);
    assert_eq!(step(&members, &progress), None);

    members.voters = vec![voters];
    assert_eq!(step(&members, &progress), None);
    assert!(members.votes(new));
    members.learners = set(&[lost]);
    assert_eq!(
        step(&members, &progress),
        Some(MembershipChange::Drop(set(&[lost])))
    );
}

#[test]
fn a_lone_voter_becomes_one_of_three_in_one_step() {
    let [one, two, three] = [first(1), first(2), first(3)];
    let all = set(&[one, two, three]);
    let members = Members {
        voters: vec![set(&[one])],
        learners: set(&[two, three]),
    };
    let mut progress = Progress {
        responsive: all.clone(),
        caught_up: set(&[one, two]),
        may_be_filled: all.clone(),
        awaited: 0,
    };
    let wanted = wanted_of(&[one, two, three]);
    assert_eq!(next_step(one, &members, &wanted, &progress), None);
    progress.caught_up.insert(three);
    let step = next_step(one, &members, &wanted, &progress);
    assert_eq!(step, Some(MembershipChange::SetVoters(all)));
}

#[test]
fn a_lone_voter_waits_for_added_nodes_that_have_not_arrived_or_do_not_respond() {
    let [one, two, three] = [first(1), first(2), first(3)];
    let step = |arrived: &[ReplicaId], responsive: &[ReplicaId], awaited| {
        let members = Members {
            voters: vec![set(&[one])],
            learners: set(&arrived[1..]),
        };
        let progress = Progress {
            responsive: set(responsive),
            caught_up: set(arrived),
            may_be_filled: set(arrived),
            awaited,
        };
        next_step(one, &members, &wanted_of(arrived), &progress)
    };
    let (pair, all) = ([one, two], [one, two, three]);
    assert_eq!(step(&pair, &pair, 1), None);
    assert_eq!(step(&all, &pair, 0), None);
    // Three voters tolerate a failure, and two are what the operator asked for.
    assert_eq!(
        step(&all, &all, 2),
        Some(MembershipChange::SetVoters(set(&all)))
    );
    assert_eq!(
        step(&pair, &pair, 0),
        Some(MembershipChange::SetVoters(set(&pair)))
    );
}

#[test]
fn a_removed_node_loses_its_vote_also_when_it_is_dead() {
    let [one, two, dead] = [first(1), first(2), first(3)];
    let members = Members {
        voters: vec![set(&[one, two, dead])],
        learners: BTreeSet::new(),
    };
    let progress = Progress {
        responsive: set(&[one, two]),
        caught_up: set(&[one, two]),
        may_be_filled: BTreeSet::new(),
        awaited: 0,
    };
    let step = next_step(one, &members, &wanted_of(&[one, two]), &progress);
    assert_eq!(step, Some(MembershipChange::SetVoters(set(&[one, two]))));
}

#[test]
fn a_leader_that_is_not_to_stay_hands_over() {
    let (one, two, old) = (first(1), first(2), first(3));
    let new = ReplicaId::later(NodeId(3), 7);
    let members = Members {
        voters: vec![set(&[one, two, old])],
        learners: set(&[new]),
    };
    let all = set(&[one, two, old, new]);
    let mut progress = Progress {
        responsive: all.clone(),
        caught_up: all,
        may_be_filled: BTreeSet::new(),
        awaited: 0,
    };
    let wanted = wanted_of(&[one, two, new]);
    progress.responsive.remove(&one);
    let step = next_step(old, &members, &wanted, &progress);
    assert_eq!(step, Some(MembershipChange::HandOver(two)));
}

/// What happens to one shard of a cluster.
#[derive(Clone, Debug)]
enum Event {
    /// The leader takes the next step; it may die before the change of voters ends.
    MembershipChange { dies_half_way: bool },
    /// Another node leads from now on.
    Elect(u16),
    /// A node's disk is wiped, and the cluster has recorded its new replica.
    Empty(u16),
    /// A replica that receives the log catches up.
    CatchUp(u16),
}

fn event() -> impl Strategy<Value = Event> {
    let node = 1..=NODES;
    prop_oneof![
        4 => any::<bool>().prop_map(|dies_half_way| Event::MembershipChange { dies_half_way }),
        1 => node.clone().prop_map(Event::Elect),
        1 => node.clone().prop_map(Event::Empty),
        2 => node.prop_map(Event::CatchUp),
    ]
}

/// One shard, where the log of every node but those that were emptied has all that was
/// acknowledged.
struct World {
    members: Members,
    wanted: BTreeMap<NodeId, ReplicaId>,
    /// Logs that exist, and whether they have everything.
    logs: BTreeMap<ReplicaId, bool>,
    leader: ReplicaId,
    emptied: u64,
}

impl World {
    fn new() -> Self {
        let all: Vec<ReplicaId> = (1..=NODES).map(first).collect();
        Self {
            members: Members {
                voters: vec![set(&all)],
                learners: BTreeSet::new(),
            },
            wanted: wanted_of(&all),
            logs: all.iter().map(|log| (*log, true)).collect(),
            leader: first(1),
            emptied: 0,
        }
    }

    fn full(&self) -> BTreeSet<ReplicaId> {
        let full = self.logs.iter().filter(|(_, has_all)| **has_all);
        full.map(|(log, _)| *log).collect()
    }

    /// A majority of each set of voters has everything that was acknowledged.
    fn has_majority(&self, full: &BTreeSet<ReplicaId>) -> bool {
        let mut sets = self.members.voters.iter();
        sets.all(|set| set.intersection(full).count() * 2 > set.len())
    }

    fn elect(&mut self, node: u16) {
        let log = self.wanted.get(&NodeId(node)).copied();
        let full = self.full();
        let is_voter = |log: &ReplicaId| self.members.voters.iter().any(|set| set.contains(log));
        if let Some(log) = log.filter(|log| full.contains(log) && is_voter(log)) {
            self.leader = log;
        }
    }

    fn empty(&mut self, node: u16) {
        let node = NodeId(node);
        let Some(lost) = self.wanted.get(&node).copied() else {
            return;
        };
        let mut left = self.full();
        left.remove(&lost);
        // Losing two of three disks at the same time loses the majority, which is unrecoverable.
        if !self.has_majority(&left) {
            return;
        }
        self.emptied += 1;
        let new = ReplicaId::later(node, self.emptied);
        self.logs.remove(&lost);
        self.logs.insert(new, false);
        self.wanted.insert(node, new);
        if self.leader == lost {
            (1..=NODES).for_each(|node| self.elect(node));
        }
    }

    fn catch_up(&mut self, node: u16) {
        let log = self.wanted.get(&NodeId(node)).copied();
        if let Some(log) = log.filter(|log| self.members.all().any(|member| member == *log)) {
            self.logs.insert(log, true);
        }
    }

    /// Whether there was a step.
    fn step(&mut self, dies_half_way: bool) -> bool {
        let progress = Progress {
            responsive: self.logs.keys().copied().collect(),
            caught_up: self.full(),
            may_be_filled: self.wanted.values().copied().collect(),
            awaited: 0,
        };
        let Some(step) = next_step(self.leader, &self.members, &self.wanted, &progress) else {
            return false;
        };
        match step {
            MembershipChange::HandOver(to) => self.leader = to,
            MembershipChange::AddLearner(log) => {
                assert_eq!(self.members.voters.len(), 1, "it would end the change");
                self.members.learners.insert(log);
            }
            MembershipChange::SetVoters(voters) => {
                let nodes: BTreeSet<NodeId> = voters.iter().map(|log| log.node()).collect();
                assert_eq!((nodes.len(), voters.len()), (3, 3), "one log of each node");
                self.members.learners.retain(|log| !voters.contains(log));
                let before = self.members.voters.pop().filter(|_| dies_half_way);
                let before = before.filter(|before| *before != voters);
                self.members.voters = before.into_iter().chain([voters]).collect();
            }
            MembershipChange::Drop(logs) => self.members.learners.retain(|log| !logs.contains(log)),
        }
        assert!(self.has_majority(&self.full()), "{:?}", self.members);
        true
    }
}

proptest! {
    /// Whatever happens, a majority has all that was acknowledged, and in the end each node votes
    /// with the log that it has.
    #[test]
    fn every_node_votes_again_in_the_end(events in prop::collection::vec(event(), 0..60)) {
        let mut world = World::new();
        for event in events {
            match event {
                Event::MembershipChange { dies_half_way } => drop(world.step(dies_half_way)),
                Event::Elect(node) => world.elect(node),
                Event::Empty(node) => world.empty(node),
                Event::CatchUp(node) => world.catch_up(node),
            }
        }
        for _ in 0..20 {
            (1..=NODES).for_each(|node| world.catch_up(node));
            world.step(false);
        }
        prop_assert!(!world.step(false), "{:?}", world.members);
        let wanted = world.wanted.values().copied().collect();
        prop_assert_eq!(world.members, Members { voters: vec![wanted], learners: BTreeSet::new() });
    }
}
