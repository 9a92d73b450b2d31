//! Injects faults in sequence, each while the node's clients have open handshakes.

use std::fmt;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::nodes::Nodes;
use super::{Control, Stage, World};
use crate::scale::Random;
use crate::wait::let_pass;

/// How long answers are kept back at most, before the fault.
pub(super) const HELD_FOR: Duration = Duration::from_millis(1_500);
/// So many open handshakes are enough.
const OPEN_MIN: u32 = 6;
/// For clients to come back to their own nodes.
const HOME_WITHIN: Duration = Duration::from_secs(1);
/// Until a node is itself again.
const HEALTHY_WITHIN: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// What is done to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// kill -9, and started again.
    Kill,
    /// All nodes at once: kill -9, and started again.
    KillAll,
    /// A planned stop, and started again.
    Stop,
    /// It stands still, with its connections open.
    Pause,
    /// It loses its network; of a process, that to the other nodes.
    Disconnect,
    /// kill -9, and started again with an empty disk.
    Empty,
    /// Another node is added, and this one removed.
    Replace,
}

pub(super) const KINDS: [Kind; 7] = [
    Kind::Kill,
    Kind::Pause,
    Kind::Disconnect,
    Kind::Stop,
    Kind::Empty,
    Kind::Replace,
    Kind::KillAll,
];

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Kill => "kill",
            Self::KillAll => "kill all",
            Self::Stop => "stop",
            Self::Empty => "empty disk",
            Self::Replace => "replace",
            Self::Pause => "pause",
            Self::Disconnect => "disconnect",
        })
    }
}

/// Who makes the faults.
pub(super) struct Nemesis<'a> {
    pub(super) nodes: &'a mut Nodes,
    pub(super) world: &'a World,
    pub(super) control: &'a watch::Sender<Control>,
    pub(super) random: Random,
}

impl Nemesis<'_> {
    /// Until `length` is over; everything runs when it returns without an error.
    pub(super) async fn run(
        &mut self,
        length: Duration,
        progress: &mut impl FnMut(String),
    ) -> Result<(), String> {
        let until = Instant::now() + length;
        let_pass(HOME_WITHIN).await;
        for kind in self.nodes.kinds().iter().copied().cycle() {
            if Instant::now() >= until {
                break;
            }
            self.control.send_modify(|control| control.homecoming += 1);
            let calm = self.around(2_000);
            let_pass(HOME_WITHIN + calm).await;
            let nodes = self.nodes.len() as u64;
            let node = usize::try_from(self.random.below(nodes)).unwrap_or(0);
            let open = self.hold(node).await;
            progress(format!(
                "{kind:10} {}, {open} handshakes open",
                self.nodes.name(node)
            ));
            self.world.ledger.fault(kind, open);
            self.strike(kind, node).await?;
            self.nodes.wait_healthy(HEALTHY_WITHIN).await?;
        }
        Ok(())
    }

    /// Lets handshakes of the node's clients stand open; how many do.
    async fn hold(&mut self, node: usize) -> u32 {
        let stage = *self.random.choose(&[Stage::Early, Stage::Late]);
        self.control
            .send_modify(|control| control.hold = Some((node, stage)));
        let deadline = Instant::now() + HELD_FOR;
        while self.world.held_at(node) < OPEN_MIN && Instant::now() < deadline {
            let_pass(LOOK_EVERY).await;
        }
        self.world.held_at(node)
    }

    async fn strike(&mut self, kind: Kind, node: usize) -> Result<(), String> {
        self.nodes.strike(kind, node).await?;
        // What was kept back goes out now, to a node that is not there.
        self.control.send_modify(|control| control.hold = None);
        // Shorter and longer than the time after which a silent node is declared dead.
        let more = self.around(8_000);
        let_pass(Duration::from_secs(1) + more).await;
        self.nodes.mend(kind, node).await
    }

    /// Up to so many milliseconds.
    fn around(&mut self, most_ms: u64) -> Duration {
        Duration::from_millis(self.random.below(most_ms))
    }
}
