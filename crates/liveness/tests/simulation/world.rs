//! The nodes of one cluster, their network, and a model of the Raft group of shard 0.

use std::collections::BTreeSet;
use std::time::Duration;

use liveness::{Failure, Grant, POLL_INTERVAL, RENEW_INTERVAL, Reason};
use raft_store::{Incarnation, NodeId};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt as _, SeedableRng};

use crate::network::{NOW, Network, Packet, ms, now};
use crate::node::{Incarnations, Node, State, TIMEOUTS, id};

pub(crate) struct World {
    pub(crate) random: StdRng,
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Network,
    pub(crate) committed: Incarnations,
    pub(crate) leader: usize,
    /// The nodes that vote in shard 0 but not in every shard, as they do while they join or leave.
    pub(crate) in_transition: BTreeSet<NodeId>,
    /// When the leader could last commit.
    led_at: Duration,
    /// For each node, when each peer last granted it a lease.
    pub(crate) granted_at: Vec<Vec<Duration>>,
    /// When each node was last declared down.
    pub(crate) declared_at: Vec<Duration>,
    pub(crate) events: Vec<String>,
}

impl World {
    pub(crate) fn new(seed: u64, size: usize) -> Self {
        NOW.set(Duration::from_secs(100));
        let committed = vec![(Incarnation(0), true); size];
        let mut random = StdRng::seed_from_u64(seed);
        Self {
            nodes: (0..size)
                .map(|it| Node::start(it, 0, committed.clone()))
                .collect(),
            network: Network::default(),
            committed,
            leader: random.random_range(0..size),
            in_transition: BTreeSet::new(),
            led_at: now(),
            granted_at: vec![vec![Duration::ZERO; size]; size],
            declared_at: vec![Duration::ZERO; size],
            events: Vec::new(),
            random,
        }
    }

    pub(crate) fn record(&mut self, event: &str) {
        self.events.push(format!("{:?} {event}", now()));
    }

    pub(crate) fn can_call(&self, from: usize, to: usize) -> bool {
        self.nodes[from].state == State::Running
            && self.nodes[to].state == State::Running
            && !self.network.cuts.contains(&(from, to))
    }

    fn can_commit(&self, node: usize) -> bool {
        2 * (0..self.nodes.len())
            .filter(|it| self.can_call(node, *it))
            .count()
            > self.nodes.len()
    }

    /// Advances the time by one interval of the lease.
    pub(crate) fn step(&mut self) {
        NOW.set(now() + RENEW_INTERVAL);
        self.replicate();
        for node in 0..self.nodes.len() {
            if self.nodes[node].state == State::Running {
                self.nodes[node].renew();
                self.send_heartbeats(node);
                if now().as_millis().is_multiple_of(POLL_INTERVAL.as_millis()) {
                    self.poll(node);
                }
            }
        }
        // A paused process finds its packets when it resumes.
        while let Some(due) = self
            .network
            .packets
            .iter()
            .position(|it| it.arrives <= now() && self.nodes[it.to].state != State::Paused)
        {
            let packet = self.network.packets.remove(due);
            self.deliver(packet);
        }
    }

    fn replicate(&mut self) {
        if !self.can_commit(self.leader) {
            if now() >= self.led_at + TIMEOUTS.election {
                self.elect(|_| true);
            }
            return;
        }
        self.led_at = now();
        for number in 0..self.nodes.len() {
            if self.can_call(self.leader, number) {
                let node = &mut self.nodes[number];
                node.replica.clone_from(&self.committed);
                if node.incarnation.is_some() && node.replica[number].1 {
                    node.set_incarnation(None);
                }
            }
        }
    }

    /// Chooses a leader among the nodes that have every entry and reach a majority.
    fn elect(&mut self, is_fit: impl Fn(usize) -> bool) {
        let candidates = Vec::from_iter((0..self.nodes.len()).filter(|it| {
            is_fit(*it) && self.can_commit(*it) && self.nodes[*it].replica == self.committed
        }));
        if let Some(&leader) = candidates.choose(&mut self.random) {
            self.leader = leader;
            self.record(&format!("{leader} leads"));
        }
    }

    fn packet(&mut self, from: usize, to: usize) -> Packet {
        let node = &self.nodes[from];
        let delay = ms(self.random.random_range(0..=self.network.delay_max_ms));
        Packet {
            from,
            to,
            process: node.process,
            arrives: now() + delay,
            sent: now(),
            incarnation: node.incarnation,
            reports: node.liveness.reachability.reports(),
            reply: None,
        }
    }

    fn send_heartbeats(&mut self, from: usize) {
        for to in 0..self.nodes.len() {
            if to != from
                && self.nodes[from].starts_call(to)
                && !self.network.cuts.contains(&(from, to))
            {
                let packet = self.packet(from, to);
                self.network.packets.push(packet);
            }
        }
    }

    fn deliver(&mut self, packet: Packet) {
        let Packet {
            from,
            to,
            sent,
            incarnation,
            ..
        } = packet;
        if self.nodes[to].state == State::Running
            && let Some(grant) = self.nodes[to].receive(packet)
        {
            if matches!(grant, Grant::Granted(_)) {
                self.granted_at[from][to] = now();
            }
            let reply = Packet {
                sent,
                incarnation,
                reply: Some(grant),
                ..self.packet(to, from)
            };
            self.network.packets.push(reply);
        }
    }

    fn poll(&mut self, number: usize) {
        let (node, leads) = (&mut self.nodes[number], number == self.leader);
        let mut replicas = node.replicas(self.leader);
        replicas.uncounted.clone_from(&self.in_transition);
        let mut role = node.role();
        role.votes = !self.in_transition.contains(&id(number));
        let set = node.liveness.serving_set(role, &replicas);
        let must_step_down = node.liveness.follow_serving_set(&set, &replicas);
        let voters = [replicas.members.clone()];
        let may_begin =
            node.incarnation.is_none() && set.chosen.is_some() && !set.is_outside(id(number));
        for failure in node
            .detector
            .poll(&node.liveness, &replicas, leads.then_some(&voters))
        {
            self.declare_down(failure);
        }
        if leads && must_step_down {
            self.elect(|it| !set.is_outside(id(it)));
        }
        if may_begin
            && self.can_commit(self.leader)
            && self.can_call(number, self.leader)
            && self.can_call(self.leader, number)
        {
            let next = Incarnation(self.committed[number].0.0 + 1);
            self.committed[number] = (next, false);
            self.nodes[number].set_incarnation(Some(next));
            self.replicate();
            self.record(&format!("{number} is up"));
        }
    }

    fn declare_down(&mut self, failure: Failure) {
        let node = usize::from(failure.node.0);
        let is_refused = self.nodes[node].state == State::Dead
            && !self.network.cuts.iter().any(|(_, to)| *to == node);
        let is_certain = failure.reason != Reason::MissedHeartbeat || is_refused;
        if is_certain
            && self.can_commit(self.leader)
            && self.committed[node] == (failure.incarnation, false)
        {
            self.committed[node].1 = true;
            self.declared_at[node] = now();
            self.replicate();
            self.record(&format!("{node} is down: {:?}", failure.reason));
        }
    }
}
