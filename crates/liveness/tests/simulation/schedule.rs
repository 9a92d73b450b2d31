//! Draws the faults of one seed, and checks the guarantees while they last.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt as _;

use crate::network::{ms, now};
use crate::node::{Node, State, TIMEOUTS, id};
use crate::world::World;

/// G11 applies while a round trip takes at most 35% of the lease.
const HEALTHY_DELAY_MAX_MS: u64 = 150;

/// Returns the events of a schedule, and the first violation.
pub(crate) fn run(seed: u64) -> (Vec<String>, Result<(), String>) {
    let mut world = World::new(seed, if seed.is_multiple_of(2) { 3 } else { 5 });
    if seed.is_multiple_of(3) {
        // In a cluster of five, these nodes are joining or leaving.
        world.in_transition = [id(3), id(4)].into();
    }
    let result = if seed % 4 < 2 {
        world.lasting_fault()
    } else {
        world.changing_faults()
    };
    (world.events, result)
}

/// The time in which G11 promises that a majority acknowledges again.
fn recovery() -> Duration {
    TIMEOUTS.node_down_after + TIMEOUTS.lease + TIMEOUTS.election
}

impl World {
    /// A healthy cluster gets several faults at once. One majority must keep its clients.
    fn lasting_fault(&mut self) -> Result<(), String> {
        self.network.delay_max_ms = self.random.random_range(0..=HEALTHY_DELAY_MAX_MS);
        self.pass(ms(2_500))?;
        for _ in 0..self.random.random_range(1..=self.nodes.len()) {
            self.add_fault();
        }
        let closed = self.pass(recovery())?;
        match self.check_stable()?.iter().find(|it| closed.contains(it)) {
            Some(node) => Err(format!("G11: {node} has closed its connections")),
            None => Ok(()),
        }
    }

    /// Faults come and go, with delays beyond the lease. The last ones stay.
    fn changing_faults(&mut self) -> Result<(), String> {
        for _ in 0..6 {
            let pause = ms(self.random.random_range(0..2_500));
            self.pass(pause)?;
            self.network.delay_max_ms = self.random.random_range(0..900);
            if self.random.random_ratio(1, 3) {
                self.heal();
            }
            self.add_fault();
        }
        self.network.delay_max_ms = HEALTHY_DELAY_MAX_MS;
        // G11 counts from when the links are healthy, so the late heartbeats must time out first.
        self.pass(2 * TIMEOUTS.lease + recovery())?;
        self.check_stable().map(drop)
    }

    /// Checks G8 for a time. Returns the nodes that have closed their connections meanwhile.
    fn pass(&mut self, time: Duration) -> Result<BTreeSet<usize>, String> {
        let (end, mut closed) = (now() + time, BTreeSet::new());
        while now() < end {
            self.step();
            self.check_quorum()?;
            for (number, node) in self.nodes.iter().enumerate() {
                if node.incarnation.is_none() || node.liveness.lease.is_closing() {
                    closed.insert(number);
                }
            }
        }
        Ok(closed)
    }

    /// Checks that one majority serves and keeps serving, if the faults leave any. Returns its nodes.
    fn check_stable(&mut self) -> Result<Vec<usize>, String> {
        if !self.has_healthy_majority() {
            return Ok(Vec::new());
        }
        let serving = self.check_availability()?;
        for _ in 0..10 {
            self.pass(TIMEOUTS.beat)?;
            if self.check_availability()? != serving {
                return Err(format!("G11: the serving set has changed from {serving:?}"));
            }
        }
        Ok(serving)
    }

    fn add_fault(&mut self) {
        let size = self.nodes.len();
        let node = self.random.random_range(0..size);
        let peer = (node + self.random.random_range(1..size)) % size;
        match self.random.random_range(0..8) {
            0 => self.nodes[node].state = State::Dead,
            1 if self.nodes[node].state == State::Running => self.nodes[node].state = State::Paused,
            2 => self
                .network
                .cuts
                .extend((0..size).filter(|it| *it != node).map(|it| (it, node))),
            3 => self.network.cuts.extend([(node, peer), (peer, node)]),
            _ => self.network.cuts.extend([(node, peer)]),
        }
        let (state, cuts) = (self.nodes[node].state, &self.network.cuts);
        self.record(&format!(
            "{node} is {state:?}; cuts: {cuts:?}; leader: {}",
            self.leader
        ));
    }

    fn heal(&mut self) {
        self.network.cuts.clear();
        for (number, node) in self.nodes.iter_mut().enumerate() {
            if node.state == State::Dead {
                *node = Node::start(number, node.process + 1, node.replica.clone());
            }
            node.state = State::Running;
        }
        self.record("healed");
    }
}
