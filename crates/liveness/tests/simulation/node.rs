//! One process, which calls its [`Liveness`] as the tasks of a real node do.

use std::collections::BTreeSet;
use std::time::Duration;

use liveness::{
    FailureDetector, Grant, Heartbeat, Liveness, Readiness, Replicas, Role, Seen, Timeouts,
};
use raft_store::{Incarnation, Member, MemberTable, NodeId};

use crate::network::{Packet, Silent, ms, now};

/// The defaults of the configuration.
pub(crate) const TIMEOUTS: Timeouts = Timeouts {
    beat: ms(200),
    lease: ms(1_000),
    link: ms(1_000),
    quorum_lost_after: ms(3_000),
    node_down_after: ms(5_000),
    election: ms(1_000),
};

/// The state of shard 0: each node's newest incarnation, and whether that one is declared down.
pub(crate) type Incarnations = Vec<(Incarnation, bool)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Running,
    Paused,
    Dead,
}

pub(crate) struct Node {
    pub(crate) state: State,
    pub(crate) process: u64,
    pub(crate) liveness: Liveness,
    pub(crate) detector: FailureDetector,
    pub(crate) incarnation: Option<Incarnation>,
    pub(crate) replica: Incarnations,
    /// For each peer, when the last heartbeat was sent, and whether its reply is outstanding.
    pub(crate) calls: Vec<(Duration, bool)>,
}

pub(crate) fn id(number: usize) -> NodeId {
    NodeId(u16::try_from(number).unwrap())
}

impl Node {
    pub(crate) fn start(number: usize, process: u64, replica: Incarnations) -> Self {
        let liveness = Liveness::new(id(number), process, TIMEOUTS, now, Box::new(Silent));
        let member = Member {
            address: String::new(),
            counts: true,
            leaves: false,
        };
        let members = (0..replica.len())
            .map(|it| (id(it), member.clone()))
            .collect();
        liveness
            .lease
            .count_with(&MemberTable { change: 0, members }, id(number));
        Self {
            state: State::Running,
            process,
            detector: FailureDetector::new(&liveness),
            liveness,
            incarnation: None,
            calls: vec![(Duration::ZERO, false); replica.len()],
            replica,
        }
    }

    pub(crate) fn set_incarnation(&mut self, incarnation: Option<Incarnation>) {
        self.incarnation = incarnation;
        self.liveness.lease.reset();
    }

    pub(crate) fn renew(&self) {
        self.liveness
            .lease
            .renew(&Seen::default(), self.incarnation.is_some());
    }

    pub(crate) fn role(&self) -> Role {
        Role {
            votes: true,
            serves: self.incarnation.is_some(),
            ..Role::default()
        }
    }

    pub(crate) fn replicas(&self, leader: usize) -> Replicas {
        let members = BTreeSet::from_iter((0..self.replica.len()).map(id));
        let live = self
            .replica
            .iter()
            .enumerate()
            .filter(|(_, (_, is_down))| !is_down);
        Replicas {
            live: live
                .map(|(node, (newest, _))| (id(node), *newest))
                .collect(),
            quorums: [members.clone()].into(),
            led_quorums: [members.clone()].into(),
            leaders: [id(leader)].into(),
            uncounted: BTreeSet::new(),
            members,
        }
    }

    /// Returns whether the next heartbeat to a peer is due, and records that it is sent.
    pub(crate) fn starts_call(&mut self, peer: usize) -> bool {
        let (sent, is_open) = self.calls[peer];
        if now()
            < sent
                + if is_open {
                    TIMEOUTS.lease
                } else {
                    TIMEOUTS.beat
                }
        {
            return false;
        }
        if is_open {
            self.liveness.reachability.failed(id(peer));
        }
        self.calls[peer] = (now(), true);
        true
    }

    /// Handles a heartbeat and returns the reply, or handles a reply.
    pub(crate) fn receive(&mut self, packet: Packet) -> Option<Grant> {
        let (from, reachability) = (id(packet.from), &self.liveness.reachability);
        let Some(grant) = packet.reply else {
            reachability.receive(from, packet.process, packet.reports, |_| true);
            let heartbeat = Heartbeat {
                from,
                incarnation: packet.incarnation,
                known: Some(self.replica[packet.from]),
            };
            let own = self
                .incarnation
                .map_or(Readiness::NoIncarnation, Readiness::Ready);
            return Some(self.liveness.on_heartbeat(heartbeat, own, Seen::default));
        };
        if self.calls[packet.from] == (packet.sent, true) {
            self.calls[packet.from].1 = false;
            reachability.responded(from, packet.process);
            reachability.receive(from, packet.process, packet.reports, |_| true);
            self.liveness
                .on_reply(from, packet.sent, &grant, &Seen::default());
            if matches!(grant, Grant::DeclaredDown) && self.incarnation == packet.incarnation {
                self.set_incarnation(None);
            }
            self.renew();
        }
        None
    }
}
