//! Decides which nodes may serve clients (G8, G11). This crate opens no socket and reads no clock of its own,
//! so `tests/simulation` runs whole clusters of it on virtual time.
//!
//! Each node has one [`Liveness`]. The node's `liveness/` directory drives it, and executes its results:
//!
//! | When | The node calls | And then |
//! |---|---|---|
//! | A heartbeat arrives | [`Liveness::on_heartbeat`] | Replies with the [`Grant`] |
//! | A reply arrives | [`Liveness::on_reply`] | Renews the lease, or ends its incarnation |
//! | Every [`RENEW_INTERVAL`] | [`Lease::renew`] | Serves only while [`Lease::is_held`] |
//! | Every [`POLL_INTERVAL`] | [`Liveness::follow_serving_set`] | Gives up its leaderships if it is outside the set |
//! | Every [`POLL_INTERVAL`] | [`FailureDetector::poll`] | Proposes `NodeDown`, if it leads shard 0 |
//!
//! Heartbeats and replies also carry the rows of [`Reachability`], from which every node derives the same
//! *serving set*: a majority whose nodes all reach each other.

mod choice;
mod failure_detection;
mod heartbeat;
mod last_heard;
mod lease;
mod reachability;
mod report;
mod seen;
mod serving_set;

use std::time::Duration;

use parking_lot::Mutex;
use raft_store::NodeId;

pub use failure_detection::{Failure, FailureDetector, Reason};
pub use heartbeat::{Grant, Heartbeat, LeaseTerms, Readiness};
pub use last_heard::LastHeard;
pub use lease::{Lease, LeaseState};
pub use reachability::{Connections, Reachability};
pub use report::{DiskSpeed, NodeReport, ReachedPeer, Role};
pub use seen::{Change, IncarnationId, Seen};
pub use serving_set::{BrokenLink, Replicas, ServingSet};

/// The interval at which the lease is reevaluated between replies, because the changes that it was waiting
/// for may have been applied.
pub const RENEW_INTERVAL: Duration = Duration::from_millis(50);
/// The interval at which the serving set and the silence of peers are checked.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// At most this much of the time between two checks counts. The rest is a pause of this node.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Returns the time on a monotonic clock that keeps running while the process is suspended.
pub type Clock = fn() -> Duration;

/// The durations of the `[cluster]` section.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// The interval between heartbeats.
    pub beat: Duration,
    /// How long a reply to a heartbeat is valid.
    pub lease: Duration,
    /// How long a link may be silent before it counts as broken.
    pub link: Duration,
    /// How long connections stay open without a lease.
    pub quorum_lost_after: Duration,
    /// How long a node may be silent or partitioned before it is declared down.
    pub node_down_after: Duration,
    /// The longest election timeout.
    pub election: Duration,
}

/// What one node knows about its own right to serve, and about the health of its peers.
#[derive(Debug)]
pub struct Liveness {
    node: NodeId,
    clock: Clock,
    timeouts: Timeouts,
    /// This node's right to serve clients.
    pub lease: Lease,
    /// Which nodes reach which others.
    pub reachability: Reachability,
    /// The last heartbeat or reply from each peer.
    pub heard: LastHeard,
    /// The last reply from each peer.
    pub responded: LastHeard,
    faults: Mutex<serving_set::Faults>,
}

impl Liveness {
    /// Creates the state of a node that has not heard from any peer. `process` differs at each start.
    #[must_use]
    pub fn new(
        node: NodeId,
        process: u64,
        timeouts: Timeouts,
        clock: Clock,
        connections: Box<dyn Connections>,
    ) -> Self {
        Self {
            node,
            clock,
            timeouts,
            lease: Lease::new(timeouts.lease, timeouts.quorum_lost_after, clock),
            reachability: Reachability::new(node, process, connections, timeouts.link, clock),
            heard: LastHeard::new(timeouts.lease, clock),
            responded: LastHeard::new(timeouts.lease, clock),
            faults: Mutex::new(serving_set::Faults::new(clock())),
        }
    }
}
