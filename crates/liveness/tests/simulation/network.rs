//! Virtual time, and the heartbeats that are on their way.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use liveness::{Connections, Grant, NodeReport};
use raft_store::{Incarnation, NodeId};

thread_local! {
    pub(crate) static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

pub(crate) fn now() -> Duration {
    NOW.get()
}

pub(crate) const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// A transport that notices a broken link only by the missing replies.
#[derive(Debug)]
pub(crate) struct Silent;

impl Connections for Silent {
    fn failing_for(&self, _: NodeId) -> Option<Duration> {
        None
    }

    fn resolved(&self, _: NodeId) -> Option<IpAddr> {
        None
    }

    fn hint(&self, _: NodeId, _: IpAddr) {}
}

/// A heartbeat or its reply.
pub(crate) struct Packet {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) process: u64,
    pub(crate) arrives: Duration,
    /// When the heartbeat was sent, and by which incarnation.
    pub(crate) sent: Duration,
    pub(crate) incarnation: Option<Incarnation>,
    pub(crate) reports: Vec<NodeReport>,
    pub(crate) reply: Option<Grant>,
}

#[derive(Default)]
pub(crate) struct Network {
    /// Each pair is a node and a peer that it cannot call. The peer's own calls still get their replies.
    pub(crate) cuts: BTreeSet<(usize, usize)>,
    pub(crate) delay_max_ms: u64,
    pub(crate) packets: Vec<Packet>,
}
