//! Orders the live messages of a new subscription with its retained messages.
//!
//! Both rules apply only to a topic that no other subscription of the session has matched since the
//! SUBSCRIBE arrived. Whatever another subscription is owed stays in its order.
//! - A retained value that was stored before the read's barrier is *covered*: its publisher started
//!   before the SUBACK, and the read yields that value, a newer one or, after a deletion, none. Its
//!   live copy is dropped.
//! - Any other live message that arrives during the read is *early*, and waits until the retained
//!   messages have been sent. One that has a packet ID is *parked*, within half of the window. At a
//!   bound, or if the read stalls, all are released and interleave with the rest of the read.
//!
//! The next connection resends deliveries in the order of their positions. Only a stored copy therefore
//! passes a parked delivery, and all others are parked behind it as *followers* (G2).

mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use codec::{Timestamp, TopicFilter, TopicName};

use super::order::key;
use super::{Assigned, Bound, Event, Live, Loss, Output, Sender, Step};
use crate::delivery::{Delivery, StoredMessage};

/// How long after a read the live copies of its values are still recognized.
const COVERED_TIMEOUT: Duration = Duration::from_secs(60);
/// The most filters that are tracked, because each message is compared with all of them.
const FILTERS_MAX: usize = 1_024;
/// The most stored copies that are recorded. Only the newest can have a live copy in transit.
const COPIES_MAX: usize = 1_024;

/// The recent reads of new subscriptions, and the messages that wait for them.
#[derive(Debug, Default)]
pub(super) struct Replay {
    /// Oldest first.
    reads: Vec<Read>,
    /// Subscriptions that were removed or replaced, each with the newest read at that time.
    gone: Vec<(TopicFilter, u64)>,
    /// The early messages that have a packet ID, and their followers.
    parked: Vec<Parked>,
    early: Vec<Live>,
    early_bytes: usize,
    /// Whether the head of the queue waits for the barrier of a read.
    is_undecided: bool,
    /// Whether the last message that was sent is a stored copy.
    is_replaying: bool,
    /// When the early messages are released, unless a stored copy is sent first.
    stalls_at: Option<Timestamp>,
    /// Whether the output was full when the sender was last settled.
    is_full: bool,
    /// The position at which each version and shard was sent with RETAIN.
    copies: BTreeMap<(u64, u16), u64>,
}

/// A delivery that waits with its packet ID.
#[derive(Debug)]
struct Parked {
    assigned: Assigned,
    /// The [`key`] of its topic.
    topic: u64,
    /// Whether it waits only because an earlier delivery does.
    is_follower: bool,
}

#[derive(Debug)]
struct Read {
    id: u64,
    /// Each filter, and whether it has Retain As Published.
    filters: Vec<(TopicFilter, bool)>,
    /// Deliveries below this position predate the subscriptions.
    from: u64,
    /// The newest version that the read covers, by shard; empty until its barriers have completed.
    newest: Vec<u64>,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Reading,
    /// Its messages are below this position.
    Sending(u64),
    /// Live messages no longer wait for it. It is forgotten at this time.
    Passed(Timestamp),
}

/// How a message that may be live relates to the reads.
pub(super) enum Standing {
    Current,
    /// It is early or covered, depending on a barrier that is not known yet.
    Undecided,
    Early,
    /// It is dropped, which is no loss if the client gets the same value as a stored copy.
    Dropped(Option<Loss>),
}

/// A read whose filters match the topic of a message.
struct Match<'a> {
    read: &'a Read,
    filters: usize,
    /// Whether one of them has Retain As Published.
    keeps_retain: bool,
    is_covered: bool,
}

impl Read {
    fn is_ordering(&self) -> bool {
        !matches!(self.phase, Phase::Passed(_))
    }

    /// Matches a message, if it may have to wait for this read or is covered by it.
    fn matching(&self, message: &StoredMessage, step: &Step<'_>) -> Option<Match<'_>> {
        let topic = &message.message.topic;
        let newest = || self.newest.get(usize::from(step.facts.shard_of(topic)));
        let is_covered = message
            .retained_version
            .is_some_and(|version| newest() >= Some(&version));
        let mut found = Match {
            read: self,
            filters: 0,
            keeps_retain: false,
            is_covered,
        };
        let candidates = self
            .filters
            .iter()
            .take_while(|_| is_covered || self.is_ordering());
        for (_, keeps_retain) in candidates.filter(|(it, _)| step.facts.covers(it, topic)) {
            found.filters += 1;
            found.keeps_retain |= keeps_retain;
        }
        (found.filters > 0).then_some(found)
    }
}

impl Replay {
    /// Returns whether a delivery that has a packet ID waits for a read.
    pub(super) fn keeps_assigned(&self) -> bool {
        self.is_undecided || !self.parked.is_empty()
    }

    /// Returns the number and size of the early messages without a packet ID.
    pub(super) fn backlog(&self) -> (usize, usize) {
        (self.early.len(), self.early_bytes)
    }

    /// Returns whether sending may end the wait of early messages.
    pub(super) fn has_marks(&self) -> bool {
        self.stalls_at.is_some()
            || self
                .reads
                .iter()
                .any(|it| matches!(it.phase, Phase::Sending(_)))
    }

    /// Returns the positions below which the messages of the finished reads are.
    pub(super) fn marks_mut(&mut self) -> impl Iterator<Item = &mut u64> {
        self.reads.iter_mut().filter_map(|it| match &mut it.phase {
            Phase::Sending(end) => Some(end),
            Phase::Reading | Phase::Passed(_) => None,
        })
    }

    pub(super) fn deadline(&self) -> Option<Timestamp> {
        let stalls_at = self.stalls_at.filter(|_| !self.is_full);
        self.expires_at().into_iter().chain(stalls_at).min()
    }

    fn expires_at(&self) -> Option<Timestamp> {
        self.reads.iter().find_map(|it| match it.phase {
            Phase::Passed(until) => Some(until),
            Phase::Reading | Phase::Sending(_) => None,
        })
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&Assigned) -> bool) {
        self.parked.retain(|it| is_kept(&it.assigned));
    }

    /// Returns whether a follower has the topic with this [`key`]. No newer value may pass it (G13).
    pub(super) fn has_follower(&self, topic: u64) -> bool {
        (self.parked.iter()).any(|it| it.is_follower && it.topic == topic)
    }

    /// Records subscriptions that overlap the reads up to `read`. Returns false if there are too many.
    fn record_gone(&mut self, gone: impl IntoIterator<Item = TopicFilter>, read: u64) -> bool {
        self.gone.extend(gone.into_iter().map(|it| (it, read)));
        self.gone.len() <= FILTERS_MAX
    }

    /// Returns whether only the filters of a read can have matched a topic. With Retain As Published,
    /// the stored copy for a second filter could not be told from a live one.
    fn is_sole(&self, found: &Match<'_>, topic: &TopicName, step: &Step<'_>) -> bool {
        let has_matched = |(filter, read): &(TopicFilter, u64)| {
            *read >= found.read.id && step.facts.covers(filter, topic)
        };
        (found.filters == 1 || !found.keeps_retain)
            && !self.gone.iter().any(has_matched)
            && step.facts.subscriptions_to(topic) == found.filters
    }

    /// Returns whether a read covers a value.
    fn covers(&self, message: &StoredMessage, step: &Step<'_>) -> bool {
        let mut reads = self.reads.iter();
        reads.any(|it| it.matching(message, step).is_some_and(|it| it.is_covered))
    }

    /// Records that a message is sent, at a position if it has one.
    pub(super) fn record_sent(
        &mut self,
        position: Option<u64>,
        delivery: &Delivery,
        message: &StoredMessage,
        step: &Step<'_>,
    ) {
        self.is_replaying = delivery.retain && self.covers(message, step);
        self.stalls_at.take_if(|_| self.is_replaying);
        if let (true, Some((position, version))) =
            (self.is_replaying, position.zip(message.retained_version))
        {
            self.copies.insert(
                (version, step.facts.shard_of(&message.message.topic)),
                position,
            );
            if self.copies.len() > COPIES_MAX {
                self.copies.pop_first();
            }
        }
    }
}

/// Decides about the live copy of a covered value, unless it must be sent. `is_sent` is whether the client
/// is known to get the stored copy of this version.
fn drop_covered(message: &StoredMessage, is_sent: bool, step: &Step<'_>) -> Option<Standing> {
    match step.facts.stored_version(&message.message.topic) {
        // An older value may have reached the client before the barrier was known.
        None if message.message.payload.is_empty() => None,
        stored if stored != message.retained_version => {
            Some(Standing::Dropped(Some(Loss::Superseded)))
        }
        _ => is_sent.then_some(Standing::Dropped(None)),
    }
}

impl Sender {
    pub(super) fn begin_replay(
        &mut self,
        id: u64,
        from: u64,
        filters: Vec<(TopicFilter, bool)>,
        ended: Vec<TopicFilter>,
        step: &mut Step<'_>,
    ) {
        let replay = self.replay.get_or_insert_default();
        let is_tracked = replay.record_gone(ended, id);
        let reads = &mut replay.reads;
        let (newest, phase) = (Vec::new(), Phase::Reading);
        reads.reserve_exact(1);
        reads.push(Read {
            id,
            filters,
            from,
            newest,
            phase,
        });
        let tracked: usize = reads.iter().map(|it| it.filters.len()).sum();
        let mut excess = tracked.saturating_sub(FILTERS_MAX);
        self.change_reads(step, |read| {
            let is_kept = is_tracked && excess == 0;
            excess = excess.saturating_sub(read.filters.len());
            is_kept
        });
    }

    pub(super) fn on_subscriptions_changed(&mut self, gone: Vec<TopicFilter>, step: &mut Step<'_>) {
        let Some(replay) = self.replay.as_deref_mut() else {
            return;
        };
        let newest = replay.reads.last().map_or(0, |it| it.id);
        let is_tracked = replay.record_gone(gone.iter().cloned(), newest);
        let gone = BTreeSet::from_iter(gone);
        self.change_reads(step, |read| {
            read.filters.retain(|(filter, _)| !gone.contains(filter));
            is_tracked
        });
    }

    pub(super) fn on_read_started(&mut self, id: u64, mut newest: Vec<u64>, step: &mut Step<'_>) {
        self.change_reads(step, |read| {
            if read.id == id {
                read.newest = mem::take(&mut newest);
            }
            true
        });
    }

    pub(super) fn on_read_ended(&mut self, id: u64, has_found: bool, step: &Step<'_>) {
        let mut reads = self.replay.iter_mut().flat_map(|it| &mut it.reads);
        if let Some(read) = reads.find(|it| it.id == id && it.is_ordering()) {
            let end = has_found.then(|| step.facts.extent(self.assigned).end);
            read.phase = Phase::Sending(end.unwrap_or(0));
        }
    }

    /// Forgets a read that covers values published after its SUBACK, which the client is owed.
    pub(super) fn on_read_delayed(&mut self, id: u64, step: &mut Step<'_>) {
        self.change_reads(step, |read| read.id != id);
    }

    /// Ends the wait for the reads whose messages have been sent, or for all if they have stalled. Returns
    /// whether there were any.
    pub(super) fn finish_replays(&mut self, first_unsent: u64, step: &mut Step<'_>) -> bool {
        let Some(replay) = self.replay.as_deref_mut() else {
            return false;
        };
        if replay.stalls_at.take_if(|at| *at <= step.now).is_some() {
            step.out
                .push(Output::Noted(Event::Reached(Bound::EarlyStall)));
            self.pass_reads(step, |_| true);
            return true;
        }
        let is_sent =
            |read: &Read| matches!(read.phase, Phase::Sending(end) if end <= first_unsent);
        let has_any = replay.reads.iter().any(is_sent);
        if has_any {
            self.pass_reads(step, is_sent);
        }
        has_any
    }

    fn pass_reads(&mut self, step: &mut Step<'_>, is_passed: impl Fn(&Read) -> bool) {
        let passed = Phase::Passed(step.now.plus(COVERED_TIMEOUT));
        self.change_reads(step, |read| {
            if read.is_ordering() && is_passed(read) {
                read.phase = passed;
            }
            // In shards that never had a retained message, it covers nothing.
            read.is_ordering() || read.newest.is_empty() || read.newest.iter().any(|it| *it > 0)
        });
    }

    /// Times the wait of early messages. Forgets the reads whose time has passed, unless covered values may
    /// still be in the queue.
    pub(super) fn settle_replays(&mut self, is_full: bool, step: &Step<'_>) {
        let Some(replay) = self.replay.as_deref_mut() else {
            return;
        };
        let has_early = replay.keeps_assigned() || !replay.early.is_empty();
        // A read that fills the output has not stalled, however slow the link is.
        let is_timed = has_early && !(is_full && replay.is_replaying);
        let from_now = || step.now.plus(step.facts.bounds().early_stall);
        replay.stalls_at = is_timed.then(|| replay.stalls_at.unwrap_or_else(from_now));
        replay.is_full = is_full;
        if replay.expires_at().is_none_or(|at| at > step.now) {
            return;
        }
        let extent = step.facts.extent(self.assigned);
        let has_backlog = !self.queue.is_empty() || extent.first_unassigned < extent.end;
        replay.reads.retain_mut(|read| {
            let is_due = matches!(read.phase, Phase::Passed(until) if until <= step.now);
            if is_due {
                read.phase = Phase::Passed(step.now.plus(COVERED_TIMEOUT));
            }
            !is_due || has_backlog
        });
        self.replay.take_if(|it| it.reads.is_empty());
    }

    /// Changes or removes reads, and releases all early messages, which are examined again in their order.
    fn change_reads(&mut self, step: &mut Step<'_>, mut is_kept: impl FnMut(&mut Read) -> bool) {
        let Some(replay) = self.replay.as_deref_mut() else {
            return;
        };
        replay
            .reads
            .retain_mut(|read| is_kept(read) && !read.filters.is_empty());
        let oldest = replay.reads.first().map_or(0, |it| it.id);
        replay.gone.retain(|(_, read)| *read >= oldest);
        let (early, parked) = (mem::take(&mut replay.early), mem::take(&mut replay.parked));
        (replay.early_bytes, replay.is_undecided) = (0, false);
        step.out
            .extend((!early.is_empty()).then_some(Output::Repeat(early)));
        self.replay.take_if(|it| it.reads.is_empty());
        if !parked.is_empty() {
            self.requeue(parked.into_iter().map(|it| it.assigned));
        }
    }

    /// Returns the standing of a message from the live plane. The read skips only the versions that are
    /// admitted, so it yields every covered value that is still stored.
    pub(super) fn standing_of_live(
        &self,
        after: u64,
        message: &StoredMessage,
        step: &Step<'_>,
    ) -> Standing {
        let found = self.replay.as_deref().and_then(|replay| {
            let mut reads = replay.reads.iter().filter(|it| it.id <= after);
            let found = reads.find_map(|it| it.matching(message, step))?;
            replay
                .is_sole(&found, &message.message.topic, step)
                .then_some(found)
        });
        let Some(Match {
            read, is_covered, ..
        }) = found
        else {
            return Standing::Current;
        };
        match is_covered
            .then(|| drop_covered(message, true, step))
            .flatten()
        {
            Some(dropped) => dropped,
            None if read.is_ordering() => Standing::Early,
            None => Standing::Current,
        }
    }

    /// Returns the standing of a delivery from the shard. The shard skips the stored copy of a value that
    /// it has queued live, so a live copy is a duplicate only if it follows the stored one.
    pub(super) fn standing_of_assigned(
        &self,
        next: &Assigned,
        message: &StoredMessage,
        step: &Step<'_>,
    ) -> Standing {
        let found = self.replay.as_deref().and_then(|replay| {
            let mut reads = replay.reads.iter().filter(|it| it.from <= next.position);
            Some((replay, reads.find_map(|it| it.matching(message, step))?))
        });
        let Some((replay, found)) = found else {
            return Standing::Current;
        };
        let (topic, may_be_copy) = (
            &message.message.topic,
            next.delivery.retain && found.is_covered,
        );
        let copy = message
            .retained_version
            .map(|version| (version, step.facts.shard_of(topic)));
        let is_sent = copy.and_then(|copy| replay.copies.get(&copy)) >= Some(&found.read.from);
        // With Retain As Published, live copies have RETAIN too.
        let was_found = || !is_sent && self.order.as_ref().is_some_and(|it| it.was_found(message));
        if (may_be_copy && (!found.keeps_retain || was_found()))
            || !replay.is_sole(&found, topic, step)
        {
            return Standing::Current;
        }
        // Only a stored copy may overtake a parked message on its topic (G4).
        let is_on_topic = |parked: &Parked| parked.topic == key(topic);
        match found
            .is_covered
            .then(|| drop_covered(message, is_sent, step))
            .flatten()
        {
            Some(dropped) => dropped,
            None if !found.read.is_ordering() => Standing::Current,
            None if found.read.newest.is_empty() => Standing::Undecided,
            None if may_be_copy && !replay.parked.iter().any(is_on_topic) => Standing::Current,
            None => Standing::Early,
        }
    }
}
