//! The two sides of a heartbeat: granting a lease to a peer, and counting a peer's grant.

use std::time::Duration;

use raft_store::{Incarnation, NodeId};

use crate::Liveness;
use crate::lease::PeerClock;
use crate::seen::Seen;

/// A heartbeat, and what the receiver's replica of shard 0 knows about its sender.
#[derive(Clone, Copy, Debug)]
pub struct Heartbeat {
    /// The node that sent the heartbeat.
    pub from: NodeId,
    /// The sender's incarnation, if it has one.
    pub incarnation: Option<Incarnation>,
    /// The sender's newest incarnation in the replica, and whether that one is declared down.
    pub known: Option<(Incarnation, bool)>,
}

/// How far the receiver of a heartbeat has come with its own incarnation.
#[derive(Clone, Copy, Debug)]
pub enum Readiness {
    /// The node has no incarnation.
    NoIncarnation,
    /// The node has yet to apply everything that was committed before its incarnation.
    CatchingUp,
    /// This incarnation has caught up.
    Ready(Incarnation),
}

/// The reply to a heartbeat.
#[derive(Clone, Debug)]
pub enum Grant {
    /// The reply counts toward the sender's lease.
    Granted(LeaseTerms),
    /// With `None`, the receiver is still catching up. With its incarnation, the receiver is ready, but does
    /// not know the sender's incarnation yet.
    NotReady(Option<Incarnation>),
    /// The receiver has no incarnation.
    NoIncarnation,
    /// The sender's incarnation was declared down, and must end.
    DeclaredDown,
}

/// The conditions under which a reply counts.
#[derive(Clone, Debug)]
pub struct LeaseTerms {
    /// The incarnation that grants the lease.
    pub incarnation: Incarnation,
    /// The changes that the holder must have applied.
    pub needed: Seen,
    /// The longest that the lease may last.
    pub duration: Duration,
    /// The time on the granting node's clock.
    pub time: Duration,
}

impl Liveness {
    /// Records a heartbeat, and grants a lease if both nodes have caught up. `listed` returns the changes
    /// that this node has applied.
    pub fn on_heartbeat(
        &self,
        heartbeat: Heartbeat,
        own: Readiness,
        listed: impl FnOnce() -> Seen,
    ) -> Grant {
        let mut is_live = false;
        // A process without an incarnation must not keep the previous process's incarnation alive.
        if let Some(incarnation) = heartbeat.incarnation {
            if let Some((newest, is_down)) = heartbeat.known {
                if newest > incarnation || (newest == incarnation && is_down) {
                    return Grant::DeclaredDown;
                }
                is_live = newest == incarnation;
            }
            self.heard.heard(heartbeat.from);
        }
        match own {
            Readiness::NoIncarnation => Grant::NoIncarnation,
            Readiness::CatchingUp => Grant::NotReady(None),
            // A SUBACK does not wait for a node that is down, so an unknown incarnation must get no lease.
            Readiness::Ready(incarnation) if !is_live => Grant::NotReady(Some(incarnation)),
            Readiness::Ready(incarnation) => Grant::Granted(LeaseTerms {
                incarnation,
                needed: listed(),
                duration: self.lease.duration(),
                time: (self.clock)(),
            }),
        }
    }

    /// Records the reply to a heartbeat that was `sent` at that time. `seen` is what this node has applied.
    /// Call [`Lease::renew`](crate::Lease::renew) afterward.
    pub fn on_reply(&self, peer: NodeId, sent: Duration, grant: &Grant, seen: &Seen) {
        if matches!(grant, Grant::Granted(_) | Grant::NotReady(_)) {
            self.heard.heard(peer);
            self.responded.heard(peer);
        }
        if let Grant::Granted(terms) = grant {
            self.lease.compare(
                peer,
                PeerClock {
                    incarnation: terms.incarnation,
                    sent,
                    time: terms.time,
                },
            );
            self.lease.record_granted(peer, terms.duration);
            // The lease counts from the request, because the reply may have been delayed for any time.
            let needed = terms.needed.clone();
            self.lease.record_response(peer, sent, needed, seen);
        }
    }
}
