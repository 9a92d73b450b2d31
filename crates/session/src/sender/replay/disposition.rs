//! Decides whether a message is sent, waits for a read of retained messages, or is dropped because
//! the read covers it.

use super::Disposition;
use crate::delivery::StoredMessage;
use crate::sender::order::key;
use crate::sender::{Assigned, Context, Loss, Sender};

impl Sender {
    /// Returns the disposition of a message from the live plane. The read skips only the versions
    /// that are admitted, so it yields every covered value that is still stored.
    pub(in crate::sender) fn disposition_of_live(
        &self,
        after: u64,
        message: &StoredMessage,
        context: &Context<'_>,
    ) -> Disposition {
        if self.is_stale_live(message, context) {
            return Disposition::Dropped(Loss::Superseded);
        }
        let Some(replay) = &self.replay else {
            return Disposition::Send;
        };
        let mut reads = replay.reads.iter().filter(|it| it.id <= after);
        let Some(found) = reads.find_map(|it| it.matching(message, context)) else {
            return Disposition::Send;
        };
        if !replay.is_only_match(&found, &message.message.topic, context) {
            return Disposition::Send;
        }
        if found.is_covered
            && let Some(dropped) = drop_covered(message, true, context)
        {
            return dropped;
        }
        if found.read.blocks_live() {
            Disposition::Early
        } else {
            Disposition::Send
        }
    }

    /// Returns the disposition of a delivery from the shard. The shard skips the stored copy of a
    /// value that it has queued live, so a live copy is a duplicate only after the stored one.
    pub(in crate::sender) fn disposition_of_assigned(
        &self,
        next: &Assigned,
        message: &StoredMessage,
        context: &Context<'_>,
    ) -> Disposition {
        if self.is_stale_assigned(next, message, context) {
            return Disposition::Dropped(Loss::Superseded);
        }
        let Some(replay) = &self.replay else {
            return Disposition::Send;
        };
        let mut reads = replay.reads.iter().filter(|it| it.from <= next.rank);
        let Some(found) = reads.find_map(|it| it.matching(message, context)) else {
            return Disposition::Send;
        };
        let topic = &message.message.topic;
        let may_be_stored_copy = next.delivery.retain && found.is_covered;
        let copy = message
            .retained_version
            .map(|version| (version, context.facts.shard_of(topic)));
        let is_sent = copy.and_then(|copy| replay.copies.get(&copy)) >= Some(&found.read.from);
        // With Retain As Published, live copies have RETAIN too.
        let was_found = || !is_sent && self.order.as_ref().is_some_and(|it| it.was_found(message));
        let is_stored_copy = may_be_stored_copy && (!found.keeps_retain || was_found());
        if is_stored_copy || !replay.is_only_match(&found, topic, context) {
            return Disposition::Send;
        }
        if found.is_covered
            && let Some(dropped) = drop_covered(message, is_sent, context)
        {
            return dropped;
        }
        if !found.read.blocks_live() {
            return Disposition::Send;
        }
        if found.read.newest.is_empty() {
            return Disposition::Undecided;
        }
        // This may also be a live copy, which must not overtake a message on its topic (G4).
        if may_be_stored_copy && !replay.postponed.iter().any(|it| it.topic == key(topic)) {
            return Disposition::Send;
        }
        Disposition::Early
    }
}

/// Returns how the live copy of a covered value is dropped, or `None` if it must be sent. `is_sent`
/// is whether the client is known to get the stored copy of this version.
fn drop_covered(
    message: &StoredMessage,
    is_sent: bool,
    context: &Context<'_>,
) -> Option<Disposition> {
    let stored = context.facts.stored_version(&message.message.topic);
    if stored.is_none() && message.message.payload.is_empty() {
        // The client needs this deletion: an older value may have reached it before the barrier.
        None
    } else if stored != message.retained_version {
        Some(Disposition::Dropped(Loss::Superseded))
    } else if is_sent {
        Some(Disposition::Duplicate)
    } else {
        None
    }
}
