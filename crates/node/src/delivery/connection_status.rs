//! Details of a local connection, as reported by the admin API.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Instant, SystemTime};

use codec::{ClientId, ProtocolVersion, Timestamp, Will};

use crate::config::ClientRule;
use crate::metrics::rates::Meter;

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

/// Counters of one connection, updated by its own task.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    received: AtomicU64,
    sent: AtomicU64,
    /// The messages from the client, and those to it.
    pub(crate) published: Meter,
    pub(crate) delivered: Meter,
    /// The messages that the client has not acknowledged.
    in_flight: AtomicUsize,
    /// Since when something has been waiting for the client, in milliseconds; 0 if nothing is.
    behind_since_ms: AtomicU64,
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

    /// Records the unacknowledged messages, and since when anything has been unsent or unacknowledged.
    pub(crate) fn set_backlog(&self, now: Timestamp, in_flight: usize, unsent_bytes: usize) {
        self.in_flight.store(in_flight, Ordering::Relaxed);
        let since_ms = match self.behind_since_ms.load(Ordering::Relaxed) {
            _ if in_flight == 0 && unsent_bytes == 0 => 0,
            0 => now.as_millis(),
            since_ms => since_ms,
        };
        self.behind_since_ms.store(since_ms, Ordering::Relaxed);
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Estimates the age in seconds of the oldest of the `waiting` messages: the time that the client
    /// needs for them, but no more than the time since none waited.
    pub(crate) fn oldest_age_s(&self, now: Timestamp, waiting: u64) -> u64 {
        let since_ms = self.behind_since_ms.load(Ordering::Relaxed);
        let behind_s = now.as_millis().saturating_sub(since_ms) / 1_000 * u64::from(since_ms > 0);
        let needed_s = waiting.checked_div(self.delivered.rate(now).messages_per_s);
        let is_flowing = self.in_flight() == 0 || waiting > count(self.in_flight());
        needed_s
            .filter(|_| is_flowing)
            .map_or(behind_s, |needed_s| needed_s.min(behind_s))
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
