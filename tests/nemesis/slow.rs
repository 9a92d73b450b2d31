//! Nodes that are slow or configured differently, and the latencies of zones.
//!
//! If `holdfast status` reports "healthy" during such a fault, the cluster must survive the loss of a node.

use std::time::Duration;

use testkit::proxy::Mode;
use testkit::recording::Fault;
use testkit::{NodeId, Random, let_pass};

use crate::faults::Nemesis;
use crate::plans::Degradation;

/// Each way. Timers round it up, to a round trip of about 2 ms.
const ZONE_LINK_DELAY: Duration = Duration::from_micros(500);
const ZONE_FSYNC_DELAY: Duration = Duration::from_millis(2);
/// How long a cluster may take to notice a slow node.
const NOTICED_WITHIN: Duration = Duration::from_secs(7);
const DEFAULT_SETTINGS: &str = "[cluster]\n";
const OTHER_SETTINGS: [&str; 3] = [
    "[cluster]\nlease = \"5s\"\nnode_down_after = \"10s\"\n",
    "[cluster]\nlease = \"1500ms\"\n",
    "[cluster]\nquorum_lost_after = \"1s\"\nnode_down_after = \"3s\"\n",
];

/// Whether a round runs across zones.
pub(crate) fn has_zones(random: &mut Random) -> bool {
    let drawn = random.below(2) == 0;
    std::env::var("HOLDFAST_NEMESIS_ZONES").map_or(drawn, |value| value == "1")
}

impl Nemesis<'_> {
    /// Degrades `node`, which may cost `other` its life, and repairs both.
    pub(crate) async fn degrade(&mut self, fault: Degradation, node: NodeId, other: NodeId) {
        self.settle().await;
        match fault {
            Degradation::SlowLinks => {
                self.slow_links(node);
                self.challenge(other).await;
            }
            Degradation::SlowDisk => {
                // Around the limit of what a majority can work with, or up to nearly a stall.
                let most_ms = *self.cluster.random().choose(&[340, 1_800]);
                let delay = Duration::from_millis(10 + self.cluster.random().below(most_ms));
                self.note(format!("the fsyncs of node {node} take {delay:?}"));
                self.cluster.shim(node).delay(delay);
                self.challenge(other).await;
            }
            Degradation::Pauses => {
                self.pause_repeatedly(node).await;
                self.challenge(other).await;
            }
            Degradation::Settings => {
                let settings = *self.cluster.random().choose(&OTHER_SETTINGS);
                self.change_settings(node, DEFAULT_SETTINGS, settings).await;
                self.isolate(node).await;
                self.ready().await;
                self.maybe_crash(other).await;
                self.ready().await;
                self.change_settings(node, settings, DEFAULT_SETTINGS).await;
            }
        }
        self.restore_speed();
    }

    /// Ends every fault of a link or disk.
    pub(crate) fn restore_speed(&mut self) {
        self.cluster.heal();
        self.set_base_speed();
        self.record(Fault::Healed);
    }

    /// Gives all links and disks the speed of this round, including those of replaced nodes.
    pub(crate) fn set_base_speed(&mut self) {
        let (mode, fsync_delay) = if self.has_zones {
            (Mode::Delay(ZONE_LINK_DELAY), ZONE_FSYNC_DELAY)
        } else {
            (Mode::Pass, Duration::ZERO)
        };
        for node in self.cluster.ids() {
            self.cluster.shim(node).delay(fsync_delay);
            for other in self.cluster.others(node) {
                self.cluster.set_mode(node, other, mode);
            }
        }
    }

    /// Kills `victim` if the cluster claims to be healthy, and then requires it to serve.
    async fn challenge(&mut self, victim: NodeId) {
        let_pass(NOTICED_WITHIN).await;
        let asked = self.monitor.now();
        let_pass(Duration::from_secs(2)).await;
        if self.monitor.healthy_since(asked).len() < self.members().len() {
            return self.maybe_crash(victim).await;
        }
        self.tally.challenged += 1;
        let since = self.monitor.now();
        self.kill(victim);
        self.judge_without(since, victim).await;
        self.restart(victim);
    }

    fn slow_links(&mut self, slow: NodeId) {
        let delay = Duration::from_millis(20 + self.cluster.random().below(450));
        self.note(format!("the links of node {slow} take {delay:?} each way"));
        self.set_links(slow, Mode::Delay(delay));
    }

    async fn isolate(&mut self, node: NodeId) {
        self.set_links(node, Mode::Stall);
        self.calm(9_000).await;
        self.restore_speed();
    }

    fn set_links(&mut self, node: NodeId, mode: Mode) {
        for peer in self.others(node) {
            for (from, to) in [(node, peer), (peer, node)] {
                self.record(Fault::Cut(from, to));
                self.cluster.set_mode(from, to, mode);
            }
        }
    }

    async fn pause_repeatedly(&mut self, paused: NodeId) {
        for _ in 0..4 {
            self.stop(paused).await;
            self.calm(900).await;
            self.wake(paused);
            self.calm(1_500).await;
        }
    }

    async fn change_settings(&mut self, node: NodeId, from: &str, to: &str) {
        self.note(format!("node {node} restarts with {to:?}"));
        self.terminate(node).await;
        self.cluster.configure(node, |text| {
            assert!(text.contains(from), "{text}");
            text.replacen(from, to, 1)
        });
        self.restart(node);
        self.ready().await;
    }

    async fn maybe_crash(&mut self, id: NodeId) {
        if self.cluster.random().below(2) == 0 {
            self.kill(id);
            self.calm(6_000).await;
            self.restart(id);
        }
    }
}
