//! PURE. Keeps a client's QoS 2 messages in order when it changes between a persistent and a
//! transient session (G4).
//!
//! A persistent publisher's QoS 2 messages pass through the outbox of its shard; a transient
//! publisher's go directly to their targets. Each route is first in, first out, but one can
//! overtake the other. These queries report to a new connection what is still in flight on the
//! other route. They change no state, so replicas need not agree on them.

use codec::ClientId;

use super::Machine;
use super::outbox::Item;
use crate::model::command::OutboxTarget;
use crate::model::ids::{Epoch, Incarnation, NodeId};

/// Outbox items that are searched per target. Any older item is assumed to be the client's: a
/// backlog must not make the search expensive.
const SEARCHED_ITEMS_MAX: usize = 4096;

/// Outbox items that precede a connection's messages: at most one per target, which takes its items
/// in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutboxMarks(Box<[(OutboxTarget, u64)]>);

impl Machine {
    /// Returns the newest outbox items of a publisher; `None` if its targets have taken all of
    /// them. O(targets × 4096) at worst.
    #[must_use]
    pub fn outbox_marks(&self, publisher: &ClientId) -> Option<OutboxMarks> {
        let marks = self.outbox.targets().filter_map(|(target, queue)| {
            // Shared items have no order, and may stay until a member claims them.
            let is_ordered = |item: &Item| item.share.is_none();
            let mut newest_first = queue.items.iter().rev().enumerate();
            let (_, (number, _)) = newest_first.find(|(depth, (_, item))| {
                is_ordered(item) && (item.publisher == *publisher || *depth >= SEARCHED_ITEMS_MAX)
            })?;
            Some((*target, *number))
        });
        let marks: Box<[_]> = marks.collect();
        (!marks.is_empty()).then_some(OutboxMarks(marks))
    }

    /// Returns whether all marked items have left the outbox.
    #[must_use]
    pub fn has_forwarded(&self, marks: &OutboxMarks) -> bool {
        let mut marks = marks.0.iter();
        marks.all(|(target, number)| self.outbox.item(*target, *number).is_none())
    }

    /// Returns whether an earlier connection of this client had a transient session and is not yet
    /// recorded as closed, so that its messages may still be in flight.
    #[must_use]
    pub fn has_transient_former(&self, client_id: &ClientId) -> bool {
        self.sessions.get(client_id).is_some_and(|record| {
            let mut formers = record.formers.iter();
            formers.any(|(epoch, _)| Some(*epoch) <= record.newest_transient_former)
        })
    }

    /// Returns the newest open connection of this client that may have a transient session.
    pub(super) fn newest_transient_connection(&self, client_id: &ClientId) -> Option<Epoch> {
        let record = self.sessions.get(client_id)?;
        if record.holder.is_some() && record.session.is_none() {
            return Some(record.epoch);
        }
        record.newest_transient_former
    }

    /// Returns the incarnations in `live` that have ended according to this shard.
    #[must_use]
    pub fn ended_among(&self, mut live: Vec<(NodeId, Incarnation)>) -> Vec<(NodeId, Incarnation)> {
        live.retain(|(node, incarnation)| self.is_incarnation_over(*node, *incarnation));
        live
    }
}
