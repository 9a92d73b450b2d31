//! Sets aside the messages that must wait for a read, and releases them at a bound.

use codec::TopicName;

use super::{Parked, Standing};
use crate::delivery::StoredMessage;
use crate::sender::order::key;
use crate::sender::{Assigned, Bound, Event, Live, Output, Sender, Step, bytes_of};

impl Sender {
    /// Records that the head of the queue waits for the barrier of a read.
    pub(in crate::sender) fn await_barrier(&mut self) {
        self.replay.get_or_insert_default().is_undecided = true;
    }

    /// Returns whether a delivery that waits for no read must follow those that do.
    pub(in crate::sender) fn follows_parked(
        &self,
        next: &Assigned,
        message: &StoredMessage,
        step: &Step<'_>,
    ) -> bool {
        let Some(replay) = self.replay.as_ref().filter(|it| !it.parked.is_empty()) else {
            return false;
        };
        let may_be_stored_copy =
            next.delivery.retain && next.delivery.share.is_none() && replay.covers(message, step);
        !may_be_stored_copy || replay.has_follower(key(&message.message.topic))
    }

    /// Sets a delivery of a hosted session aside. The rest of the window remains for the read.
    pub(in crate::sender) fn park(
        &mut self,
        mut assigned: Assigned,
        topic: &TopicName,
        standing: &Standing,
        step: &mut Step<'_>,
    ) {
        assigned.delivery.body.unload();
        let parked = &mut self.replay.get_or_insert_default().parked;
        parked.push(Parked {
            assigned,
            topic: key(topic),
            is_follower: matches!(standing, Standing::Current),
        });
        if parked.len() > usize::from(self.window / 2) {
            self.interleave(step);
        }
    }

    pub(in crate::sender) fn stage(&mut self, live: Live, step: &mut Step<'_>) {
        let replay = self.replay.get_or_insert_default();
        replay.early_bytes = replay.early_bytes.saturating_add(bytes_of(&live.delivery));
        replay.early.push(live);
        let (messages, bytes) = step.facts.bounds().early;
        if replay.early.len() > messages || replay.early_bytes > bytes {
            self.interleave(step);
        }
    }

    fn interleave(&mut self, step: &mut Step<'_>) {
        step.out.push(Output::Noted(Event::Reached(Bound::Early)));
        self.pass_reads(step, |_| true);
    }
}
