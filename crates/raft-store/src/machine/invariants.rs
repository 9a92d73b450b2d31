//! PURE. The invariants that span several parts of the machine, asserted in debug builds.
//!
//! The checks read nothing from disk, change no cache, and never visit all sessions. They are
//! skipped after a failed read, which leaves the state invalid. `bodies`, `segments`, `outbox` and
//! `session_table` assert their own invariants.

use codec::ClientId;

use super::Machine;

impl Machine {
    /// Asserts what holds between commands.
    pub(super) fn assert_invariants(&self) {
        if !cfg!(debug_assertions) || self.failure().is_some() {
            return;
        }
        debug_assert!(self.outputs.is_empty(), "outputs were not processed");
        debug_assert!(
            self.deadlines.len() <= self.sessions.len(),
            "there are more expiry times than sessions"
        );
        if let Some((at, client_id)) = self.deadlines.first() {
            debug_assert_eq!(
                self.session(client_id).and_then(|it| it.next_deadline()),
                Some(*at),
                "the next expiry time is not that of its session"
            );
        }
        debug_assert!(
            self.connected_clients.values().all(|it| !it.is_empty()),
            "an incarnation without connections is still indexed"
        );
        self.lending.assert_invariants();
    }

    /// Asserts what holds for a client's record whenever its session has changed.
    pub(super) fn assert_session_invariants(&self, client_id: &ClientId) {
        if !cfg!(debug_assertions) || self.failure().is_some() {
            return;
        }
        let Some(record) = self.sessions.get(client_id) else {
            return;
        };
        debug_assert!(record.epoch.0 < self.next_epoch, "an epoch would be reused");
        debug_assert!(
            record.formers.iter().all(|(it, _)| *it < record.epoch),
            "a former connection is not older than the current one"
        );
        if let Some(holder) = record.holder {
            let clients = self
                .connected_clients
                .get(&(holder.node, holder.incarnation));
            debug_assert!(
                clients.is_some_and(|it| it.contains(client_id)),
                "a connection would not be closed with its node"
            );
        }
        if let Some(queue) = &record.queue {
            debug_assert_eq!(
                record.session.as_ref().map(|it| it.meta().next_position),
                Some(queue.first),
                "a queue does not start at its session's next position"
            );
        }
    }
}
