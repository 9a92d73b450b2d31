//! What an operator can ask about one connection that this node holds.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime};

use codec::{ClientId, ProtocolVersion};

/// What does not change while the connection is open.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionFacts {
    /// Client Identifier, from CONNECT or chosen by the broker.
    pub(crate) client_id: ClientId,
    /// Network address of the client.
    pub(crate) address: String,
    /// `name` of the listener that accepted it.
    pub(crate) listener: String,
    /// When its session was opened, by the clock of this machine.
    pub(crate) since: SystemTime,
    /// When its socket was accepted.
    pub(crate) accepted: Instant,
    /// Protocol version that the client speaks.
    pub(crate) version: ProtocolVersion,
    /// Keep Alive in seconds; 0: none.
    pub(crate) keep_alive_s: u16,
    /// Who it has shown to be.
    pub(crate) user: Option<String>,
}

/// Bytes of one connection, counted by its own task.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    received: AtomicU64,
    sent: AtomicU64,
}

impl Traffic {
    /// Adds bytes that came from the client.
    pub(crate) fn received(&self, bytes: usize) {
        self.received.fetch_add(count(bytes), Ordering::Relaxed);
    }

    /// Adds bytes that went to the client.
    pub(crate) fn sent(&self, bytes: usize) {
        self.sent.fetch_add(count(bytes), Ordering::Relaxed);
    }

    /// Received and sent so far.
    pub(crate) fn bytes(&self) -> (u64, u64) {
        (
            self.received.load(Ordering::Relaxed),
            self.sent.load(Ordering::Relaxed),
        )
    }
}

fn count(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}
