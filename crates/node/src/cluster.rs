//! This node's role in the cluster: heartbeats and the lease, failure detection, the duties of a
//! shard leader, and resource limits.

pub(crate) mod bridges;
pub(crate) mod broker;
pub(crate) mod change_error;
pub(crate) mod declarations;
pub(crate) mod disk;
pub(crate) mod disk_speed;
pub(crate) mod dispatch;
pub(crate) mod drain;
pub(crate) mod encoding;
pub(crate) mod epochs;
pub(crate) mod failure_detection;
pub(crate) mod fault_tolerance;
pub(crate) mod fences;
pub(crate) mod former_wills;
pub(crate) mod forwarding;
pub(crate) mod gossip;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod heartbeat;
pub(crate) mod histories;
pub(crate) mod incarnations;
pub(crate) mod join;
pub(crate) mod leader_duties;
pub(crate) mod liveness_setup;
pub(crate) mod login_sharing;
pub(crate) mod member_changes;
pub(crate) mod members;
pub(crate) mod message_ages;
pub(crate) mod message_expiry;
pub(crate) mod migration;
pub(crate) mod outbox;
pub(crate) mod overload;
pub(crate) mod partitions;
pub(crate) mod peer_probe;
pub(crate) mod peer_reports;
pub(crate) mod peers;
pub(crate) mod presence;
pub(crate) mod progress;
pub(crate) mod proposal;
pub(crate) mod provider_keys;
pub(crate) mod queue_limits;
pub(crate) mod responsiveness;
mod retention;
pub(crate) mod session_expiry;
pub(crate) mod session_purge;
pub(crate) mod settings;
pub(crate) mod sinks;
pub(crate) mod slow_subscribers;
pub(crate) mod statistics;
pub(crate) mod steps;
pub(crate) mod upgrade;
pub(crate) mod visibility;
pub(crate) mod wills;

use std::time::{Duration, Instant};

use raft_store::NodeId;

/// Interval between log messages about a persistent condition.
pub(crate) const REMINDER_INTERVAL: Duration = Duration::from_mins(1);

/// Formats node IDs as "node 1" or "nodes 1, 3".
pub(crate) fn listed<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    let nodes: Vec<String> = nodes.into_iter().map(ToString::to_string).collect();
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    format!("{noun} {}", nodes.join(", "))
}

/// Rate-limits the logging of a persistent condition: immediately, then once a minute.
#[derive(Debug, Default)]
struct Reminder {
    last: Option<Instant>,
}

impl Reminder {
    fn is_due(&mut self) -> bool {
        let is_due = self
            .last
            .is_none_or(|last| last.elapsed() >= REMINDER_INTERVAL);
        if is_due {
            self.last = Some(Instant::now());
        }
        is_due
    }

    /// Returns whether the condition has been logged.
    fn was_due(&self) -> bool {
        self.last.is_some()
    }
}
