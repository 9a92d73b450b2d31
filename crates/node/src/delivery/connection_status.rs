//! Details of a local connection, as reported by the admin API.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime};

use codec::{ClientId, ProtocolVersion, Will};

use crate::config::ClientRule;

/// The properties of a connection that do not change while it is open.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionDetails {
    /// Client Identifier, from CONNECT or chosen by the broker.
    pub(crate) client_id: ClientId,
    /// Network address of the client.
    pub(crate) address: String,
    /// `name` of the listener that accepted it.
    pub(crate) listener: String,
    /// When its session was opened, by the local system clock.
    pub(crate) since: SystemTime,
    /// When its socket was accepted.
    pub(crate) accepted: Instant,
    /// Protocol version used by the client.
    pub(crate) version: ProtocolVersion,
    /// Keep Alive in seconds; 0 disables it.
    pub(crate) keep_alive_s: u16,
    /// The authenticated user, if any.
    pub(crate) user: Option<String>,
    /// The groups that ACL rules can match; `None` for those of the cluster user.
    pub(crate) groups: Option<Box<[String]>>,
    /// The ACL rules from `auth.http`.
    pub(crate) rules: Arc<[ClientRule]>,
    /// The will, without its payload and properties.
    pub(crate) will: Option<Arc<Will>>,
}

/// Byte counters of one connection, updated by its own task.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    received: AtomicU64,
    sent: AtomicU64,
}

impl Traffic {
    /// Adds bytes received from the client.
    pub(crate) fn received(&self, bytes: usize) {
        self.received.fetch_add(count(bytes), Ordering::Relaxed);
    }

    /// Adds bytes sent to the client.
    pub(crate) fn sent(&self, bytes: usize) {
        self.sent.fetch_add(count(bytes), Ordering::Relaxed);
    }

    /// Returns the total bytes received and sent.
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
