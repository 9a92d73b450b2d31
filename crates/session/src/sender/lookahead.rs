//! Decides how many packet IDs the shard assigns beyond the client's window.
//!
//! The shard refills a window only when acknowledgements are committed, so a fast consumer would
//! get one window per commit. The sender requests a [`Lookahead`](crate::Lookahead) for such a
//! client, and sends each of those messages when the client has acknowledged another. The session
//! enforces which deliveries qualify.

use std::time::Duration;

use codec::Timestamp;

use super::{Bound, Context, Event, Output, Sender};

/// The factor by which the lookahead grows whenever the client has used it up.
const GROWTH: u16 = 4;
/// The lookahead is at most twice what the client acknowledges in this time.
const PERIOD: Duration = Duration::from_millis(500);

/// How fast a client acknowledges, and the lookahead that follows from it.
#[derive(Debug, Default)]
pub(super) struct AckRate {
    lookahead: u16,
    /// PUBACKs since the last review.
    unreviewed: u16,
    /// PUBACKs in the current period.
    recent: u16,
    period_ends: Option<Timestamp>,
}

impl AckRate {
    /// Records a PUBACK.
    pub(super) fn acknowledged(&mut self, now: Timestamp) {
        self.roll_period(now);
        self.period_ends.get_or_insert_with(|| now.plus(PERIOD));
        self.unreviewed = self.unreviewed.saturating_add(1);
        self.recent = self.recent.saturating_add(1);
    }

    pub(super) fn reset(&mut self) {
        self.lookahead = 0;
        self.recent = 0;
    }

    pub(super) fn lookahead(&self) -> u16 {
        self.lookahead
    }

    /// Returns when the lookahead of an idle client is given up.
    pub(super) fn review_at(&self) -> Option<Timestamp> {
        if self.lookahead == 0 {
            return None;
        }
        self.period_ends
    }

    /// Starts a new period if the current one has ended, and shrinks what the client has not
    /// needed.
    fn roll_period(&mut self, now: Timestamp) {
        if self.period_ends.is_some_and(|end| end <= now) {
            if self.recent < self.lookahead.div_ceil(2) {
                self.lookahead = self.recent;
            }
            self.recent = 0;
            self.period_ends = if self.lookahead > 0 {
                Some(now.plus(PERIOD))
            } else {
                None
            };
        }
    }
}

impl Sender {
    /// Grows the lookahead if the client waits for the shard, and shrinks it if it is not needed.
    pub(super) fn review_lookahead(&mut self, context: &mut Context<'_>) {
        self.ack_rate.roll_period(context.now);
        if self.withheld_len() > 0 {
            return self.ack_rate.reset();
        }
        let AckRate {
            lookahead,
            unreviewed,
            recent,
            ..
        } = self.ack_rate;
        if unreviewed < self.window || self.in_flight.len() > 0 || !self.queue.is_empty() {
            return;
        }
        let bounds = context.facts.bounds();
        let grown = lookahead
            .max(self.window)
            .saturating_mul(GROWTH)
            .min(bounds.lookahead.messages);
        if grown <= lookahead || (lookahead == 0 && usize::from(recent) < bounds.lookahead_acks) {
            return;
        }
        self.ack_rate.unreviewed = 0;
        // At a window of one, the standard lets a client rely on never getting an earlier message
        // again (section 4.6).
        let extent = context.facts.extent(self.assigned);
        if extent.first_queued < extent.end && self.window > 1 && context.facts.may_look_ahead() {
            self.ack_rate.lookahead = grown;
            self.ack_rate
                .period_ends
                .get_or_insert_with(|| context.now.plus(PERIOD));
            context
                .out
                .push(Output::Noted(Event::Reached(Bound::LookaheadAcks)));
        }
    }
}
