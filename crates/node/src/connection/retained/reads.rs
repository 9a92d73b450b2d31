//! The state of a connection's retained message reads: their filters, their positions, and the
//! positions not yet saved in the session. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use codec::{Qos, RetainHandling, SubscriptionIdentifier, TopicFilter, TopicName};
use raft_store::{Response, RetainedCopy, RetainedRest, ShardId};
use session::Subscription;
use tokio::time::Instant;

use crate::delivery::mail::Mail;

/// The pages of a read that take effect before the client's next PUBLISH or DISCONNECT.
const PRECEDING_PAGES_MAX: u8 = 8;

/// A filter whose retained messages are to be read.
#[derive(Clone, Debug)]
pub(crate) struct FilterRead {
    pub(super) filter: TopicFilter,
    pub(super) granted: Qos,
    pub(super) identifier: Option<SubscriptionIdentifier>,
    /// The position from which reading continues.
    pub(super) rest: RetainedRest,
    /// Whether the position is saved in the session. Cleared if a later SUBSCRIBE rereads the whole
    /// filter.
    pub(in crate::connection) is_saved: bool,
    /// Whether an earlier connection of the session started this read.
    pub(super) is_resumed: bool,
    /// Whether the client has unsubscribed since. The read continues, because it was requested first.
    pub(in crate::connection) is_unsubscribed: bool,
}

/// Read positions to save in the session, by filter; `None` marks a finished filter.
pub(super) type ReadPositions = BTreeMap<TopicFilter, Option<RetainedRest>>;

/// The reads of one connection, which run sequentially.
#[derive(Debug, Default)]
pub(crate) struct RetainedReads {
    pub(super) reads: VecDeque<Read>,
    /// Number of SUBSCRIBEs with an unfinished read, counted from before their subscriptions can
    /// match.
    pub(super) expected: usize,
    /// Newest version of each retained message that was delivered live during the reads, and the last read
    /// whose stored copy it replaces.
    pub(super) live_versions: BTreeMap<TopicName, (u64, Option<u64>)>,
    /// The tag of the read that an earlier connection left unfinished. The shard tracks few topics while a
    /// read is paused, so the queued copies replace the stored ones of this read too.
    pub(in crate::connection) resumed: Option<u64>,
    /// Size of `live_versions` at which it is pruned against the local replicas. Set to twice the
    /// size that remains after pruning.
    pub(super) live_versions_max: usize,
    /// What the oldest read waits for.
    pub(in crate::connection) wait: ReadWait,
    /// For how long, and for how many more pages, the client's later messages wait for the reads.
    pub(super) precedence: Option<(Instant, u8)>,
    /// Positions that are not yet saved in the hosted session.
    pub(super) unsaved: ReadPositions,
    /// The read's current share of the session's queue.
    pub(super) round: Round,
}

/// What a read waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReadWait {
    /// A shard or the lease; also if there is no read.
    #[default]
    Cluster,
    /// Nothing: it has yielded to other tasks.
    Turn,
    /// Older versions of its topics that are being delivered, which must be polled.
    FanOut,
    /// The client, to read its output.
    Output,
    /// The client, to acknowledge messages.
    Acknowledgements,
}

/// The pages that a read adds to the session's queue together. The next round starts when they have
/// left it, so a read and a backlog share the client's capacity.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// Number and size of the messages that it may still add.
    pub(super) left: u64,
    pub(super) left_bytes: u64,
    /// The position after its last page; `None` until that is known.
    pub(super) end: Option<u64>,
}

/// The effect of a barrier response on the reads.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Barrier {
    /// No read is waiting for this tag.
    Unknown,
    /// The read is still waiting for other barriers.
    OneOfSeveral,
    /// The read of the SUBSCRIBE with this tag can start, and covers these versions.
    Last { read: u64, newest: Vec<u64> },
}

/// The read for one SUBSCRIBE.
#[derive(Debug)]
pub(super) struct Read {
    /// The tag of its SUBSCRIBE.
    pub(super) tag: u64,
    pub(super) filters: VecDeque<FilterRead>,
    /// Barriers still awaiting a response, by tag.
    pub(super) barriers: BTreeMap<u64, ShardId>,
    /// When to send SUBACK even if barriers are pending; `None` once that has happened.
    pub(super) suback_by: Option<Instant>,
    /// The newest version to read, indexed by shard; 0 for shards without a barrier.
    pub(super) newest: Vec<u64>,
    /// Whether a page is in flight to the session's shard.
    pub(super) delivering: bool,
    /// QoS 0 copies of that page. They are sent after the session has saved the position behind
    /// them, so that none is sent twice.
    pub(super) at_most_once: Vec<RetainedCopy>,
    /// The end of the session's queue before that page.
    pub(super) queue_end: u64,
    /// Whether it has found a message.
    pub(super) has_found: bool,
    /// Whether the session's shard tracks this read and must be notified when it ends.
    pub(super) tracked_by_shard: bool,
}

impl FilterRead {
    /// Returns the read for a subscription, before it is known whether the subscription already
    /// existed. Returns `None` if nothing would be read in either case.
    pub(crate) fn of(filter: &TopicFilter, subscription: &Subscription) -> Option<Self> {
        let reads = match subscription.options.retain_handling {
            RetainHandling::Send | RetainHandling::SendIfNew => !filter.is_shared(),
            RetainHandling::DoNotSend => false,
        };
        reads.then(|| Self {
            filter: filter.clone(),
            granted: subscription.options.qos,
            identifier: subscription.identifier,
            rest: RetainedRest::default(),
            is_saved: true,
            is_resumed: false,
            is_unsubscribed: false,
        })
    }

    /// Returns the read that an earlier connection left unfinished.
    pub(super) fn resumed(
        filter: TopicFilter,
        rest: RetainedRest,
        subscription: &Subscription,
    ) -> Self {
        Self {
            filter,
            granted: subscription.options.qos,
            identifier: subscription.identifier,
            rest,
            is_saved: true,
            is_resumed: true,
            is_unsubscribed: false,
        }
    }

    /// Returns whether to continue this read when a new SUBSCRIBE rereads the filters in `again`. A
    /// resumed read is dropped, because many clients subscribe on every connect and then receive
    /// everything anyway.
    pub(crate) fn outlasts(&mut self, again: &BTreeSet<&TopicFilter>) -> bool {
        let is_repeated = again.contains(&self.filter);
        self.is_saved &= !is_repeated;
        !(is_repeated && self.is_resumed)
    }

    /// Detaches the read from its subscription if that is among `gone`, and returns whether it is.
    pub(crate) fn detach(&mut self, gone: &BTreeSet<&TopicFilter>) -> bool {
        let is_gone = gone.contains(&self.filter);
        self.is_unsubscribed |= is_gone;
        self.is_saved &= !is_gone;
        is_gone
    }

    /// The filter of the subscription that this read is for.
    pub(crate) fn filter(&self) -> &TopicFilter {
        &self.filter
    }

    pub(super) fn is_for_one_topic(&self) -> Option<TopicName> {
        TopicName::try_from(self.filter.as_str()).ok()
    }
}

impl RetainedReads {
    /// Returns the number of SUBSCRIBEs with an unfinished read.
    pub(crate) fn len(&self) -> usize {
        self.reads.len().max(self.expected)
    }

    /// Returns until when the client's later messages wait for the reads, if they do.
    pub(crate) fn precedes_until(&self) -> Option<Instant> {
        self.precedence.map(|(until, _)| until)
    }

    /// Returns whether a read with a lower tag is unfinished, and can finish without acknowledgements.
    pub(crate) fn precedes(&self, tag: u64) -> bool {
        let is_overdue = |read: &Read| read.suback_by.is_none() && !read.barriers.is_empty();
        self.wait != ReadWait::Acknowledgements
            && !self.reads.iter().any(is_overdue)
            && self.reads.iter().any(|read| read.tag < tag)
    }

    /// Returns the filters that have yet to be read.
    pub(crate) fn filters(&mut self) -> impl Iterator<Item = &mut FilterRead> {
        self.reads.iter_mut().flat_map(|read| &mut read.filters)
    }

    /// Returns whether a page is in flight to the session's shard, so that it has no positions yet.
    pub(crate) fn is_delivering(&self) -> bool {
        self.reads.front().is_some_and(|read| read.delivering)
    }

    /// Announces a read. Versions of live messages are recorded from now on. The client's later messages
    /// wait for its first pages, at most `until`.
    pub(crate) fn expect(&mut self, until: Instant) {
        self.precedence = Some((until, PRECEDING_PAGES_MAX));
        self.expected = self.expected.saturating_add(1);
    }

    /// Ends an announced read, whether it finished or had nothing to read.
    pub(super) fn done(&mut self) {
        self.expected = self.expected.saturating_sub(1);
        if self.expected == 0 {
            self.live_versions = BTreeMap::new();
            self.live_versions_max = 0;
            self.precedence = None;
        }
    }

    /// Records a barrier response with the shard's newest retained version.
    pub(crate) fn barrier_completed(&mut self, tag: u64, version: u64) -> Barrier {
        for read in &mut self.reads {
            let Some(shard) = read.barriers.remove(&tag) else {
                continue;
            };
            if let Some(newest) = read.newest.get_mut(usize::from(shard.0)) {
                *newest = version;
            }
            if !read.barriers.is_empty() {
                return Barrier::OneOfSeveral;
            }
            read.begin(&mut self.unsaved);
            return Barrier::Last {
                read: read.tag,
                newest: read.newest.clone(),
            };
        }
        Barrier::Unknown
    }

    /// Returns when the next SUBACK must be sent even if a shard has not responded.
    pub(crate) fn suback_by(&self) -> Option<Instant> {
        let mut waiting = self.reads.iter().filter(|read| !read.barriers.is_empty());
        waiting.find_map(|read| read.suback_by)
    }

    /// Clears that deadline and returns the tag of its SUBSCRIBE.
    pub(super) fn take_overdue(&mut self) -> Option<u64> {
        let mut waiting = self.reads.iter_mut();
        waiting.find_map(|read| {
            let is_due = !read.barriers.is_empty() && read.suback_by.take().is_some();
            is_due.then_some(read.tag)
        })
    }

    /// Records barrier responses in mail that is otherwise skipped because the connection is
    /// ending.
    pub(crate) fn record_late_barrier(&mut self, mail: &Mail) {
        if let Mail::Answer {
            tag,
            response: Response::RetainedSet { version },
            ..
        } = mail
        {
            self.barrier_completed(*tag, *version);
        }
    }

    /// Discards the unsaved positions of these filters.
    pub(crate) fn forget_positions(&mut self, filters: &BTreeSet<&TopicFilter>) {
        self.unsaved.retain(|filter, _| !filters.contains(filter));
    }

    /// Records that the oldest read has found a page of this many messages and bytes.
    pub(super) fn record_page(&mut self, messages: usize, bytes: u64) {
        self.round.left = self
            .round
            .left
            .saturating_sub(u64::try_from(messages).unwrap_or(0));
        self.round.left_bytes = self.round.left_bytes.saturating_sub(bytes);
        self.round.end = None;
        self.precedence = self
            .precedence
            .and_then(|(until, pages)| Some((until, pages.checked_sub(1)?)));
        if let Some(read) = self.reads.front_mut() {
            read.has_found = true;
        }
    }

    /// Updates existing reads when a new SUBSCRIBE rereads these filters from the start.
    pub(crate) fn repeat(&mut self, filters: &BTreeSet<&TopicFilter>) {
        for read in &mut self.reads {
            read.filters.retain_mut(|wanted| wanted.outlasts(filters));
        }
        self.forget_positions(filters);
    }

    /// Advances the first filter of the first read to `next`, or finishes it if `next` is `None`.
    pub(super) fn advance(&mut self, next: Option<(ShardId, Option<TopicName>)>) {
        let Some(read) = self.reads.front_mut() else {
            return;
        };
        let Some(mut wanted) = read.filters.pop_front() else {
            return;
        };
        let is_saved = read.tracked_by_shard && wanted.is_saved;
        let Some((shard, after)) = next else {
            if is_saved {
                self.unsaved.insert(wanted.filter, None);
            }
            return;
        };
        wanted.rest.shard = shard;
        wanted.rest.after = after;
        if is_saved {
            let rest = wanted.rest.clone();
            self.unsaved.insert(wanted.filter.clone(), Some(rest));
        }
        read.filters.push_front(wanted);
    }

    /// Returns whether the read with this tag must skip a retained copy.
    pub(super) fn is_stale(&self, tag: u64, topic: &TopicName, version: u64) -> bool {
        self.live_versions
            .get(topic)
            .is_some_and(|live| *live >= (version, Some(tag)))
    }
}

impl Read {
    /// Starts the read after all barriers have completed. A resumed filter keeps the barriers of
    /// the earlier connection, because the session has already received newer versions live.
    fn begin(&mut self, unsaved: &mut ReadPositions) {
        for wanted in &mut self.filters {
            if !wanted.rest.newest.is_empty() {
                continue;
            }
            wanted.rest.newest = self.newest.clone();
            if self.tracked_by_shard && wanted.is_saved {
                unsaved.insert(wanted.filter.clone(), Some(wanted.rest.clone()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(text: &str) -> TopicName {
        TopicName::try_from(text).unwrap()
    }

    fn wanted(text: &str) -> FilterRead {
        FilterRead {
            filter: TopicFilter::try_from(text).unwrap(),
            granted: Qos::AtLeastOnce,
            identifier: None,
            rest: RetainedRest::default(),
            is_saved: true,
            is_resumed: false,
            is_unsubscribed: false,
        }
    }

    fn read(tag: u64, filters: &[&str], barriers: &[u64]) -> Read {
        Read {
            tag,
            filters: filters.iter().map(|text| wanted(text)).collect(),
            barriers: barriers.iter().map(|tag| (*tag, ShardId(0))).collect(),
            suback_by: Some(Instant::now()),
            newest: vec![0; 2],
            delivering: false,
            at_most_once: Vec::new(),
            queue_end: 0,
            has_found: false,
            tracked_by_shard: true,
        }
    }

    #[test]
    fn a_retained_copy_is_stale_unless_newer_than_the_live_one() {
        let mut reads = RetainedReads::default();
        reads.expect(Instant::now());
        reads.live_versions.insert(topic("a"), (7, Some(5)));
        assert!(reads.is_stale(5, &topic("a"), 6) && reads.is_stale(5, &topic("a"), 7));
        assert!(!reads.is_stale(5, &topic("a"), 8) && !reads.is_stale(5, &topic("b"), 1));
        reads.expect(Instant::now());
        reads.done();
        assert!(
            reads.is_stale(5, &topic("a"), 7),
            "another read is in progress"
        );
        reads.done();
        assert!(!reads.is_stale(5, &topic("a"), 7));
    }

    #[test]
    fn a_live_copy_replaces_the_retained_one_only_if_it_followed_the_subscribe() {
        let mut reads = RetainedReads::default();
        for (after, replaces) in [(Some(4), false), (Some(5), true), (None, false)] {
            reads.live_versions.insert(topic("a"), (7, after));
            assert_eq!(reads.is_stale(5, &topic("a"), 7), replaces, "{after:?}");
            assert!(reads.is_stale(5, &topic("a"), 6));
        }
    }

    #[test]
    fn a_read_starts_when_all_barriers_have_completed() {
        let mut reads = RetainedReads::default();
        reads.reads.push_back(read(5, &["#"], &[6, 7]));
        assert_eq!(reads.barrier_completed(5, 0), Barrier::Unknown);
        assert_eq!(reads.barrier_completed(7, 3), Barrier::OneOfSeveral);
        assert!(!reads.reads[0].barriers.is_empty() && reads.unsaved.is_empty());
        assert_eq!(
            reads.barrier_completed(6, 9),
            Barrier::Last {
                read: 5,
                newest: vec![9, 0]
            }
        );
        assert!(reads.reads[0].barriers.is_empty());
        assert_eq!(reads.reads[0].filters[0].rest.newest, [9, 0]);
        assert_eq!(reads.barrier_completed(6, 9), Barrier::Unknown);
        let rest = reads.unsaved[wanted("#").filter()].as_ref();
        assert_eq!(rest.unwrap().newest, [9, 0], "the position must be saved");
    }

    #[test]
    fn a_suback_is_sent_when_its_barrier_times_out() {
        let mut reads = RetainedReads::default();
        reads.reads.extend([
            read(1, &["a"], &[]),
            read(2, &["b"], &[8]),
            read(3, &["c"], &[9]),
        ]);
        assert!(reads.suback_by().is_some());
        assert_eq!(
            [reads.take_overdue(), reads.take_overdue()],
            [Some(2), Some(3)]
        );
        assert_eq!((reads.suback_by(), reads.take_overdue()), (None, None));
        assert_eq!(
            reads.barrier_completed(8, 1),
            Barrier::Last {
                read: 2,
                newest: vec![1, 0]
            },
            "the read still starts"
        );
    }

    #[test]
    fn a_resumed_read_keeps_its_original_barriers() {
        let mut reads = RetainedReads::default();
        let mut resumed = read(5, &["#", "a"], &[6]);
        resumed.filters[0].rest.newest = vec![4, 4];
        reads.reads.push_back(resumed);
        assert_eq!(
            reads.barrier_completed(6, 9),
            Barrier::Last {
                read: 5,
                newest: vec![9, 0]
            }
        );
        let newest = |index: usize| reads.reads[0].filters[index].rest.newest.clone();
        assert_eq!([newest(0), newest(1)], [[4, 4], [9, 0]]);
        let unsaved: Vec<&str> = reads.unsaved.keys().map(|filter| filter.as_str()).collect();
        assert_eq!(unsaved, ["a"]);
    }

    #[test]
    fn an_unsubscribed_filter_is_still_read_but_its_position_is_not_saved() {
        let mut reads = RetainedReads::default();
        reads.reads.push_back(read(1, &["a/+", "b"], &[]));
        let gone = wanted("a/+");
        let detached = reads
            .filters()
            .map(|it| it.detach(&BTreeSet::from([gone.filter()])));
        assert_eq!(Vec::from_iter(detached), [true, false]);
        reads.advance(Some((ShardId(1), Some(topic("a/b")))));
        assert_eq!((reads.reads[0].filters.len(), reads.unsaved.len()), (2, 0));
        assert!(reads.precedes(2) && !reads.precedes(1));
        reads.wait = ReadWait::Acknowledgements;
        assert!(!reads.precedes(2));
    }

    #[test]
    fn later_messages_wait_only_for_the_first_pages() {
        let mut reads = RetainedReads::default();
        reads.expect(Instant::now());
        for _ in 0..=PRECEDING_PAGES_MAX {
            assert!(reads.precedes_until().is_some());
            reads.record_page(1, 1);
        }
        assert_eq!(reads.precedes_until(), None);
    }

    /// The session must keep the position of the later read, which starts from the beginning.
    #[test]
    fn the_position_of_a_superseded_read_is_not_saved() {
        let mut reads = RetainedReads::default();
        reads.reads.push_back(read(1, &["a", "b"], &[]));
        reads.advance(Some((ShardId(1), None)));
        reads.repeat(&BTreeSet::from([wanted("a").filter()]));
        assert!(reads.unsaved.is_empty());
        reads.advance(None);
        assert!(reads.unsaved.is_empty());
        reads.advance(None);
        assert_eq!(reads.unsaved[wanted("b").filter()], None);
    }

    #[test]
    fn a_resumed_read_is_dropped_when_its_filter_is_reread() {
        let mut reads = RetainedReads::default();
        let mut resumed = read(1, &["a", "b"], &[]);
        resumed
            .filters
            .iter_mut()
            .for_each(|wanted| wanted.is_resumed = true);
        reads.reads.push_back(resumed);
        reads.repeat(&BTreeSet::from([wanted("a").filter()]));
        let left: Vec<&str> = reads.reads[0]
            .filters
            .iter()
            .map(|w| w.filter.as_str())
            .collect();
        assert_eq!(left, ["b"]);
    }

    #[test]
    fn a_filter_without_wildcard_is_for_one_topic() {
        assert_eq!(wanted("a/b").is_for_one_topic(), Some(topic("a/b")));
        assert!(wanted("a/+").is_for_one_topic().is_none());
        assert!(wanted("#").is_for_one_topic().is_none());
    }
}
