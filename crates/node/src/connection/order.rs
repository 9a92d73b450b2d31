//! A connection's first QoS 2 PUBLISH waits for messages that the client sent with the other kind
//! of session, because those take a different route (G4; see `raft-store/src/machine/order.rs`).
//!
//! The wait has no timeout of its own: it ends when those messages have arrived, or when the node
//! that delays them is declared down. For a client that keeps its kind of session, the cost is one
//! lookup.

use raft_store::{Machine, OutboxMarks};

use crate::connection::Connection;
use crate::connection::session_store::SessionStore;

/// Messages of the client's earlier connections that a QoS 2 PUBLISH could overtake.
#[derive(Debug, Default)]
pub(super) enum EarlierMessages {
    /// No QoS 2 PUBLISH has been received yet.
    #[default]
    Unknown,
    /// A persistent session left them in the outbox.
    InOutbox(OutboxMarks),
    /// A transient connection that was taken over may have them in flight.
    InFlight,
    /// No earlier message is in flight.
    Arrived,
}

impl Connection {
    /// Returns whether a QoS 2 PUBLISH must wait, checking the local replica if necessary. The replica
    /// has applied this connection's CONNECT, and therefore every command of earlier connections that
    /// the shard will ever accept.
    pub(super) fn has_earlier_messages(&mut self) -> bool {
        if !matches!(self.gate.earlier_messages, EarlierMessages::Arrived)
            && let Some(shard) = self.broker.cluster.shards.shard(self.client.shard)
            && let Some(changed) = shard.with_machine(|machine| self.progress(machine))
        {
            self.gate.earlier_messages = changed;
        }
        matches!(
            self.gate.earlier_messages,
            EarlierMessages::InOutbox(_) | EarlierMessages::InFlight
        )
    }

    /// Returns the next state, or `None` if it is unchanged.
    fn progress(&self, machine: &Machine) -> Option<EarlierMessages> {
        let client_id = &self.client.client_id;
        if let EarlierMessages::InOutbox(marks) = &self.gate.earlier_messages {
            return machine
                .has_forwarded(marks)
                .then_some(EarlierMessages::Arrived);
        }
        let pending = match self.session_store {
            SessionStore::Transient(_) => machine
                .outbox_marks(client_id)
                .map(EarlierMessages::InOutbox),
            SessionStore::Hosted(_) => machine
                .has_transient_former(client_id)
                .then_some(EarlierMessages::InFlight),
        };
        Some(pending.unwrap_or(EarlierMessages::Arrived))
    }
}
