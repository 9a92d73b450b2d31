//! Streams of batches over a network that drops, duplicates, delays and reorders, with changing
//! leaders and snapshots. Every command takes effect once and in order, and its caller receives the response of
//! that application.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    clippy::cast_possible_truncation,
    reason = "a test: a panic is its failure, its numbers are small"
)]

#[path = "proposer/outbox.rs"]
mod outbox;
#[path = "proposer/raft.rs"]
mod raft;
#[path = "model/seeded.rs"]
mod seeded;
#[path = "proposer/sharing.rs"]
mod sharing;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::TestCaseResult;
use raft_store::{
    Command, ConnectionId, Effect, Epoch, Holder, Incarnation, Machine, NodeId, ProposerCore,
    ProposerId, Refusal, Response, ShardId, encode_command,
};

use raft::{Fault, Raft, connect, fault, idempotent};

const NODES: usize = 3;

/// One incarnation of a node.
type NodeIncarnation = (NodeId, Incarnation);

/// A node: one incarnation, and its replica of the shard.
struct Node {
    incarnation_id: NodeIncarnation,
    core: ProposerCore<u64>,
    /// Numbers of its commands, in order, and what their waiters got.
    submitted: Vec<u64>,
    answered: Vec<(u64, Response)>,
    machine: Machine,
    applied: usize,
    has_skipped: bool,
}

struct Streams {
    raft: Raft,
    nodes: Vec<Node>,
    incarnations: u64,
    commands: u64,
    /// A replica that applies what is committed at once, and what it saw.
    witness: Machine,
    witnessed: usize,
    /// Command → the incarnation it came from and the epoch that its application gave.
    effects: BTreeMap<u64, (NodeIncarnation, Epoch)>,
    /// Per incarnation, what took effect.
    order: BTreeMap<NodeIncarnation, Vec<u64>>,
    /// Incarnations from which nothing must take effect any more.
    over: BTreeSet<NodeIncarnation>,
}

#[derive(Clone, Debug)]
enum Step {
    Submit {
        node: usize,
        count: usize,
    },
    /// All batches in flight once more, and the next one.
    Send {
        node: usize,
    },
    /// Only the next batch, if the stream may have another in flight.
    SendNext {
        node: usize,
    },
    /// A node installs a snapshot, and so misses the responses in some entries.
    Skip {
        node: usize,
        count: usize,
    },
    /// Allows several batches in flight.
    RaiseVersion,
    /// A node's replica applies some more of the log.
    Apply {
        node: usize,
        count: usize,
    },
    /// A new incarnation; its replica replays the log from the start.
    Restart {
        node: usize,
    },
    DeclareDown {
        node: usize,
    },
    Fault(Fault),
}

fn step() -> impl Strategy<Value = Step> {
    let node = || 0..NODES;
    prop_oneof![
        6 => (node(), 1..4_usize).prop_map(|(node, count)| Step::Submit { node, count }),
        4 => node().prop_map(|node| Step::Send { node }),
        8 => node().prop_map(|node| Step::SendNext { node }),
        2 => (node(), 1..12_usize).prop_map(|(node, count)| Step::Skip { node, count }),
        2 => Just(Step::RaiseVersion),
        6 => (node(), 1..6_usize).prop_map(|(node, count)| Step::Apply { node, count }),
        1 => node().prop_map(|node| Step::Restart { node }),
        1 => node().prop_map(|node| Step::DeclareDown { node }),
        16 => fault().prop_map(Step::Fault),
    ]
}

impl Streams {
    fn new() -> Self {
        let mut streams = Self {
            raft: Raft::default(),
            nodes: Vec::new(),
            incarnations: 0,
            commands: 0,
            witness: Machine::new(ShardId::ZERO),
            witnessed: 0,
            effects: BTreeMap::new(),
            order: BTreeMap::new(),
            over: BTreeSet::new(),
        };
        for node in 0..NODES {
            let node = streams.begin_incarnation(node);
            streams.nodes.push(node);
        }
        streams
    }

    fn begin_incarnation(&mut self, node: usize) -> Node {
        self.incarnations += 1;
        let incarnation_id = (NodeId(node as u16 + 1), Incarnation(self.incarnations));
        let (node, incarnation) = incarnation_id;
        Node {
            incarnation_id,
            core: ProposerCore::new(ProposerId::Node { node, incarnation }),
            submitted: Vec::new(),
            answered: Vec::new(),
            machine: Machine::new(ShardId::ZERO),
            applied: 0,
            has_skipped: false,
        }
    }

    fn step(&mut self, step: &Step) -> TestCaseResult {
        match *step {
            Step::Submit { node, count } => (0..count).for_each(|_| self.submit(node)),
            Step::Send { node } => self.send(node),
            Step::SendNext { node } => self.send_next(node),
            Step::Skip { node, count } => self.skip(node, count),
            Step::RaiseVersion => {
                let command = encode_command(&Command::RaiseVersion { version: 7 });
                self.raft.network.push(idempotent(vec![command]));
            }
            Step::Apply { node, count } => self.apply(node, count)?,
            Step::Restart { node } => self.nodes[node] = self.begin_incarnation(node),
            Step::DeclareDown { node } => {
                let (node, incarnation) = self.nodes[node].incarnation_id;
                let command = encode_command(&Command::NodeDown { node, incarnation });
                self.raft.network.push(idempotent(vec![command]));
            }
            Step::Fault(ref fault) => self.raft.suffer(fault),
        }
        self.witness()
    }

    /// Each command connects a client of its own: the epoch that it is given tells the application.
    fn submit(&mut self, node: usize) {
        self.commands += 1;
        let number = self.commands;
        let (id, incarnation) = self.nodes[node].incarnation_id;
        let holder = Holder {
            node: id,
            incarnation,
            connection: ConnectionId(number),
        };
        let command = encode_command(&connect(&number.to_string(), holder, 0));
        self.nodes[node].core.submit(command, 0, number);
        self.nodes[node].submitted.push(number);
    }

    fn send(&mut self, node: usize) {
        self.raft
            .network
            .extend(self.nodes[node].core.in_flight().cloned());
        self.send_next(node);
    }

    fn send_next(&mut self, node: usize) {
        let Node { core, machine, .. } = &mut self.nodes[node];
        self.raft
            .network
            .extend(core.next_batch(machine.batches_in_flight_max()));
    }

    fn skip(&mut self, node: usize, count: usize) {
        let node = &mut self.nodes[node];
        for batch in self.raft.log.iter().skip(node.applied).take(count) {
            node.machine.apply(node.applied as u64, batch);
            node.applied += 1;
        }
        node.has_skipped = true;
    }

    /// What `Proposer::on_applied` does.
    fn apply(&mut self, node: usize, count: usize) -> TestCaseResult {
        let upto = self.raft.log.len().min(self.nodes[node].applied + count);
        for index in self.nodes[node].applied..upto {
            let node = &mut self.nodes[node];
            let applied = node.machine.apply(index as u64, &self.raft.log[index]);
            node.applied = index + 1;
            let (id, incarnation) = node.incarnation_id;
            if applied.proposer
                != (ProposerId::Node {
                    node: id,
                    incarnation,
                })
            {
                continue;
            }
            for (number, response) in node.core.on_answers(applied.sequence, &applied.answers) {
                let expected = node.submitted.get(node.answered.len());
                prop_assert_eq!(Some(&number), expected, "answers come once and in order");
                check_answer(&response, self.effects.get(&number), node.has_skipped)?;
                node.answered.push((number, response));
            }
        }
        Ok(())
    }

    /// Sees what newly committed entries do.
    fn witness(&mut self) -> TestCaseResult {
        for index in self.witnessed..self.raft.log.len() {
            let batch = &self.raft.log[index];
            let applied = self.witness.apply(index as u64, batch);
            let mut epochs = applied.answers.iter().filter_map(|answer| match answer {
                Response::Connected { epoch, .. } => Some(*epoch),
                _ => None,
            });
            for effect in &applied.effects {
                let Effect::Resumed { holder, .. } = effect else {
                    continue;
                };
                let (number, incarnation_id) =
                    (holder.connection.0, (holder.node, holder.incarnation));
                prop_assert!(
                    !self.over.contains(&incarnation_id),
                    "{incarnation_id:?} is over: {number}"
                );
                let before = self
                    .effects
                    .insert(number, (incarnation_id, epochs.next().unwrap()));
                prop_assert_eq!(before, None, "{} takes effect twice", number);
                self.order.entry(incarnation_id).or_default().push(number);
            }
            for effect in &applied.effects {
                match *effect {
                    Effect::NodeUp { node, incarnation } => {
                        self.over
                            .extend((0..incarnation.0).map(|earlier| (node, Incarnation(earlier))));
                    }
                    Effect::NodeDown { node, incarnation } => {
                        self.over.extend(
                            (0..=incarnation.0).map(|earlier| (node, Incarnation(earlier))),
                        );
                    }
                    _ => {}
                }
            }
        }
        self.witnessed = self.raft.log.len();
        Ok(())
    }

    /// The network recovers: whoever is not declared down gets all its answers.
    fn settle(&mut self) -> TestCaseResult {
        let is_idle = |node: &Node| node.answered.len() == node.submitted.len();
        let mut rounds = 0;
        while !self.nodes.iter().all(is_idle) {
            rounds += 1;
            prop_assert!(rounds < 200, "a stream stands still");
            for node in 0..NODES {
                self.send(node);
            }
            self.raft.heal();
            self.witness()?;
            for node in 0..NODES {
                self.apply(node, usize::MAX / 2)?;
            }
        }
        for node in &self.nodes {
            prop_assert_eq!(node.core.waiting_bytes(), 0);
            prop_assert!(node.core.in_flight().next().is_none());
            let took_effect = self
                .order
                .get(&node.incarnation_id)
                .cloned()
                .unwrap_or_default();
            let is_prefix = node.submitted.starts_with(&took_effect);
            prop_assert!(is_prefix, "{took_effect:?} of {:?}", node.submitted);
            if !self.over.contains(&node.incarnation_id) {
                prop_assert_eq!(&took_effect, &node.submitted);
            }
            for (number, response) in &node.answered {
                check_answer(response, self.effects.get(number), node.has_skipped)?;
            }
        }
        Ok(())
    }
}

/// The answer is that of the application, or a refusal of what never took effect. After a snapshot,
/// an incarnation that has ended does not learn what did.
fn check_answer(
    response: &Response,
    effect: Option<&(NodeIncarnation, Epoch)>,
    has_skipped: bool,
) -> TestCaseResult {
    match (response, effect) {
        (Response::Connected { epoch, .. }, Some((_, given))) => prop_assert_eq!(epoch, given),
        (Response::Refused(Refusal::StaleIncarnation), _) if effect.is_none() || has_skipped => {}
        (_, _) => prop_assert!(false, "{response:?} for {effect:?}"),
    }
    Ok(())
}

#[test]
fn every_command_takes_effect_once_in_order_and_its_waiter_gets_that_answer() {
    seeded::check(1_000, vec(step(), 1..250), |steps| {
        let mut streams = Streams::new();
        for step in &steps {
            streams.step(step)?;
        }
        streams.settle()
    });
}

#[test]
fn a_batch_is_cut_by_the_items_of_its_commands_although_they_take_few_bytes() {
    let (node, incarnation) = (NodeId(1), Incarnation(1));
    let mut core = ProposerCore::new(ProposerId::Node { node, incarnation });
    let command = Command::Acknowledge {
        client_id: codec::ClientId::new("c").unwrap(),
        epoch: Epoch(1),
        acknowledgements: vec![
            session::sender::Acknowledgement::Puback(codec::PacketId::MIN);
            1_000
        ],
    };
    for number in 0..10 {
        core.submit(Bytes::from_static(b"short"), command.row_bytes(), number);
        assert_eq!(core.has_full_batch(), number >= 8);
    }
    assert_eq!(core.next_batch(8).unwrap().commands.len(), 9);
    assert!(!core.has_full_batch());
    assert_eq!(core.next_batch(8), None, "a full batch is in flight");
    core.on_answers(1, &vec![Response::Done; 9].into());
    assert_eq!(core.next_batch(8).unwrap().commands.len(), 1);
}

#[test]
fn long_client_ids_shorten_a_batch_of_commands_that_may_end_sessions() {
    let batch_len = |id_bytes: usize| {
        let mut core = ProposerCore::new(ProposerId::Idempotent);
        let command = Command::ExpireSession {
            client_id: codec::ClientId::new(&"c".repeat(id_bytes)).unwrap(),
            epoch: Epoch(1),
        };
        for _ in 0..2_000 {
            core.submit(encode_command(&command), command.row_bytes(), ());
        }
        core.next_batch(1).unwrap().commands.len()
    };
    assert_eq!([36, 1_024].map(batch_len), [1_024, 64]);
}

/// While a batch is in flight the stream sends nothing else, whatever waits.
#[test]
fn one_batch_is_in_flight_and_large_waits_are_cut() {
    let (node, incarnation) = (NodeId(1), Incarnation(1));
    for (count, bytes) in [
        (2_500_usize, 10_usize),
        (7, 600_000),
        (3, 3_000_000),
        (1, 0),
    ] {
        let mut core = ProposerCore::new(ProposerId::Node { node, incarnation });
        for number in 0..count {
            core.submit(Bytes::from(vec![number as u8; bytes]), 0, number);
        }
        assert_eq!(core.waiting_bytes(), count * bytes);
        let mut answered = Vec::new();
        for sequence in 1.. {
            let Some(batch) = core.next_batch(1) else {
                break;
            };
            assert_eq!(batch.sequence, sequence);
            assert_eq!(
                (core.next_batch(1), core.in_flight().next()),
                (None, Some(&batch))
            );
            let sizes = batch.commands.iter().map(Bytes::len);
            assert!(
                batch.commands.len() <= 1_024 && sizes.sum::<usize>() < 1_048_576 + bytes.max(1)
            );
            let answers = vec![Response::Done; batch.commands.len()].into();
            let early = core.on_answers(sequence + 1, &answers);
            assert!(early.is_empty(), "answers to another batch");
            answered.extend(
                core.on_answers(sequence, &answers)
                    .into_iter()
                    .map(|(who, _)| who),
            );
            assert!(
                core.on_answers(sequence, &answers).is_empty(),
                "answers come once"
            );
        }
        assert_eq!(answered, (0..count).collect::<Vec<_>>());
        assert_eq!(core.waiting_bytes(), 0);
    }
}

#[test]
fn a_shard_repeats_the_responses_of_as_many_batches_as_may_be_in_flight() {
    let mut streams = Streams::new();
    streams.step(&Step::RaiseVersion).unwrap();
    streams.raft.heal();
    streams.apply(0, 1).unwrap();
    for _ in 0..10 {
        streams.submit(0);
        streams.send_next(0);
    }
    assert_eq!(streams.nodes[0].core.in_flight().count(), 8);
    streams.raft.heal();
    streams.witness().unwrap();
    streams.skip(0, 100);
    streams.settle().unwrap();
    let is_connected = |(_, it): &(u64, Response)| matches!(it, Response::Connected { .. });
    assert!(streams.nodes[0].answered.iter().all(is_connected));
}

#[test]
fn messages_are_not_counted_among_the_other_commands() {
    let mut core = ProposerCore::new(ProposerId::Idempotent);
    let command = |bytes| Bytes::from(vec![0; bytes]);
    core.submit_message(command(2 << 20), 0, ());
    core.submit(command(10), 0, ());
    core.submit_message(command(100), 0, ());
    assert_eq!(core.other_bytes(), 10);
    assert_eq!(core.next_batch(1).unwrap().commands.len(), 1);
    assert_eq!((core.waiting_bytes(), core.other_bytes()), (110, 10));
}
