//! Retained messages for a new subscription (section 3.3.1.3).
//!
//! They are read from the local replica, after the subscription is visible everywhere and the
//! replica has applied a barrier. SUBACK waits for the barrier unless a shard is unreachable.
//! Everything stored before the barrier is found. Anything published after it has a newer version
//! and is delivered live; the read skips it to avoid a duplicate.
//!
//! Live copies of retained messages start to arrive slightly earlier. For a new subscription, the sender
//! keeps them back and drops those that the read covers. The reader records the versions of all others,
//! and drops any retained copy that is not newer, so a subscriber never ends up with a stale value. A
//! live copy that arrived before the SUBSCRIBE does not replace the retained one.
//! QoS 1 and 2 copies for a hosted session go through its shard, which tracks the versions that it has
//! delivered.
//!
//! A read advances page by page as the client consumes its output (G9), and takes turns with the
//! session's backlog. With each page, a hosted session stores the position reached. If the
//! connection is lost, the next one resumes from there on any node (`resume_retained_reads`).

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use codec::{Qos, TopicFilter, TopicName};
use raft_store::{Command, QueueExtent, RetainedCopy, RetainedRest, ShardId, model::command};
use session::sender::Input;
use session::{Body, Delivery, StoredMessage, Subscription, effective_qos};
use tokio::time::Instant;

use crate::base::clock;
use crate::base::thresholds::Threshold;
use crate::connection::Connection;
use crate::connection::client::Client;
use crate::connection::end::End;
use crate::connection::session_store::SessionStore;
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::waiter::CommandWaiter;
use crate::metrics::causes::{CloseCause, LossCause};
use crate::metrics::count;

mod reads;
mod stores;

pub(super) use reads::{Barrier, FilterRead, ReadWait, RetainedReads};
use reads::{Read, ReadPositions, Round};

/// Number and size of the messages that a read adds to a backlog at a time, which one page may exceed.
const ROUND_MESSAGES_MAX: u64 = 1024;
const ROUND_BYTES_MAX: u64 = 1024 * 1024;
/// Maximum size of a page; one message may exceed it.
const PAGE_BYTES_MAX: u64 = 64 * 1024;
/// Pages read before yielding to other tasks.
const PAGES_PER_PASS_MAX: usize = 8;
/// The most wildcard filters of a SUBSCRIBE for which the node checks before its SUBACK whether they
/// match anything. Each check may visit thousands of topics, and does not yield.
const EARLY_SEARCHES_MAX: usize = 4;
/// Number of recorded live versions at which those already in the local replicas are pruned.
const LIVE_VERSIONS_MAX: usize = 1024;

/// Saves unsaved read positions in the session. Called after the connection has ended and its
/// barriers have completed.
pub(super) fn save_final_positions(
    client: &Client,
    local: &LocalIncarnation,
    reads: &mut RetainedReads,
) {
    if !reads.unsaved.is_empty() {
        let rests = mem::take(&mut reads.unsaved);
        let command = deliver_retained(client, Vec::new(), false, rests);
        local.propose(client.shard, &command, CommandWaiter::None);
    }
}

fn deliver_retained(
    client: &Client,
    copies: Vec<RetainedCopy>,
    last: bool,
    rests: ReadPositions,
) -> Command {
    Command::DeliverRetained(command::DeliverRetained {
        client_id: client.client_id.clone(),
        epoch: client.epoch,
        copies,
        last,
        rests: rests.into_iter().collect(),
    })
}

impl Connection {
    /// Resumes reads that earlier connections of the session left unfinished. It first waits until
    /// the subscriptions are visible everywhere, because the earlier connection may have ended
    /// before that.
    pub(super) fn resume_retained_reads(
        &mut self,
        subscriptions: &[(TopicFilter, Subscription)],
        unread: Vec<(TopicFilter, RetainedRest)>,
    ) {
        if unread.is_empty() {
            return;
        }
        self.retained.expect(self.read_deadline());
        let subscriptions: BTreeMap<_, _> = subscriptions
            .iter()
            .map(|(filter, subscription)| (filter, subscription))
            .collect();
        let is_available = self.broker.config.mqtt.retain_available;
        let wanted = unread.into_iter().filter_map(|(filter, rest)| {
            let subscription = subscriptions.get(&filter).filter(|_| is_available)?;
            Some(FilterRead::resumed(filter, rest, subscription))
        });
        let wanted = wanted.collect();
        self.await_earlier_subscriptions(wanted);
    }

    /// Returns until when the client waits for a read that starts now: long enough for a shard that lost
    /// its leader to elect a new one.
    pub(super) fn read_deadline(&self) -> Instant {
        self.arrived + 2 * self.broker.config.cluster.election_timeout.1
    }

    /// Records the version of a live message, so that no older retained copy is sent after it.
    pub(super) fn record_live_version(&mut self, stored: &StoredMessage, after: Option<u64>) {
        let (true, Some(version)) = (self.retained.expected > 0, stored.retained_version) else {
            return;
        };
        if self.retained.live_versions.len()
            >= self.retained.live_versions_max.max(LIVE_VERSIONS_MAX)
        {
            self.forget_known_versions();
        }
        let after = after.or(self.retained.resumed);
        let live_versions = &mut self.retained.live_versions;
        match live_versions.get_mut(&stored.message.topic) {
            Some(newest) => *newest = (version, after).max(*newest),
            None => {
                live_versions.insert(stored.message.topic.detached(), (version, after));
            }
        }
    }

    /// Prunes versions that the local replica has stored, since it cannot return older ones.
    fn forget_known_versions(&mut self) {
        let broker = Arc::clone(&self.broker);
        let newest = |shard: &raft_store::Shard| {
            shard.with_machine(raft_store::Machine::newest_retained_version)
        };
        let known: BTreeMap<ShardId, u64> = broker
            .shards
            .iter()
            .map(|shard| (shard.id(), newest(shard)))
            .collect();
        let retained = &mut self.retained;
        retained.live_versions.retain(|topic, (version, _)| {
            let shard = broker.shard_of_topic(topic);
            known.get(&shard).is_none_or(|known| known < version)
        });
        retained.live_versions_max = retained.live_versions.len().saturating_mul(2);
    }

    /// Starts the read for the SUBSCRIBE with this tag, whose subscriptions are now visible.
    /// Proposes a barrier in each shard that may have a message. Returns `false` if there is no
    /// barrier to wait for.
    pub(super) fn begin_retained_read(&mut self, tag: u64, wanted: Vec<FilterRead>) -> bool {
        let hosted = matches!(self.session_store, SessionStore::Hosted(_));
        if wanted.is_empty() && !hosted {
            self.retained.done();
            return false;
        }
        let mut shards: Vec<ShardId> = Vec::new();
        for wanted in &wanted {
            match wanted.is_for_one_topic() {
                Some(topic) => shards.push(self.broker.shard_of_topic(&topic)),
                None => shards.extend(self.local.shards()),
            }
        }
        shards.sort_unstable();
        shards.dedup();
        let barriers: BTreeMap<u64, ShardId> = shards
            .into_iter()
            .map(|shard| (self.tag(), shard))
            .collect();
        self.retained.reads.push_back(Read {
            tag,
            filters: wanted.into(),
            barriers: barriers.clone(),
            suback_by: Some(self.read_deadline()),
            newest: vec![0; usize::from(self.broker.shards.count())],
            delivering: false,
            at_most_once: Vec::new(),
            queue_end: 0,
            has_found: false,
            tracked_by_shard: hosted,
        });
        let waits = !barriers.is_empty();
        for (barrier, shard) in barriers {
            self.command(shard, barrier, &Command::Barrier);
        }
        waits
    }

    /// Sends the SUBACK of a read whose barriers have completed.
    pub(super) fn start_read(&mut self, read: u64, newest: Vec<u64>) {
        // Its turn may be far off, behind other reads or a backlog. Live messages need not wait for that.
        let is_empty = |wanted: &FilterRead| {
            self.broker
                .shards
                .iter()
                .all(|shard| shard.with_machine(|it| !it.may_retain(wanted.filter())))
        };
        let found = self.retained.reads.iter().find(|it| it.tag == read);
        let is_empty = found.is_some_and(|read| {
            let searches = read.filters.iter().filter(|it| it.filter().has_wildcards());
            searches.count() <= EARLY_SEARCHES_MAX && read.filters.iter().all(is_empty)
        });
        self.inform_sender(Input::ReadStarted { read, newest });
        if is_empty {
            self.inform_sender(Input::ReadEnded {
                read,
                has_found: false,
            });
        }
        self.acknowledge_subscribe(read);
    }

    /// Sends a SUBACK whose barrier has timed out, so that the client does not keep waiting.
    pub(super) fn acknowledge_unread(&mut self) {
        while self
            .retained
            .suback_by()
            .is_some_and(|at| at <= self.arrived)
            && let Some(subscribe) = self.retained.take_overdue()
        {
            self.inform_sender(Input::ReadDelayed { read: subscribe });
            self.acknowledge_subscribe(subscribe);
        }
    }

    /// Handles the shard's response to a page, and sends the page's QoS 0 copies.
    pub(super) fn on_retained_delivered(&mut self, tag: u64, dropped: u32) -> Result<(), End> {
        for _ in 0..dropped {
            count::dropped(LossCause::QueueFull);
        }
        let read = self.retained.reads.iter_mut().find(|read| read.tag == tag);
        let Some(read) = read else { return Ok(()) };
        read.delivering = false;
        let queue_end = read.queue_end;
        for copy in mem::take(&mut read.at_most_once) {
            // A newer version may have been delivered live in the meantime.
            if !self
                .retained
                .is_stale(tag, &copy.message.topic, copy.version)
            {
                self.send_retained(copy, queue_end)?;
            }
        }
        Ok(())
    }

    /// Reads further pages while the client keeps up.
    pub(super) fn read_retained(&mut self) -> Result<(), End> {
        let mut wait = None;
        for _ in 0..PAGES_PER_PASS_MAX {
            wait = self.read_next_page()?;
            if wait.is_some() {
                self.save_positions();
                break;
            }
        }
        self.retained.wait = wait.unwrap_or(ReadWait::Turn);
        // The client's acknowledgements may be behind the packet that waits.
        self.retained
            .precedence
            .take_if(|_| matches!(wait, Some(ReadWait::Output | ReadWait::Acknowledgements)));
        Ok(())
    }

    /// Sends the next page, or ends the oldest read. Returns what the read waits for instead.
    fn read_next_page(&mut self) -> Result<Option<ReadWait>, End> {
        let is_ready = |read: &&Read| {
            read.barriers.is_empty() && !read.delivering && self.broker.lease.is_held()
        };
        let Some(read) = self.retained.reads.front().filter(is_ready) else {
            return Ok(Some(ReadWait::Cluster));
        };
        let tag = read.tag;
        if self.wire.is_unwritable || !self.has_output_capacity() || self.inbox.precedes(tag) {
            return Ok(Some(ReadWait::Output));
        }
        let Some(wanted) = read.filters.front().cloned() else {
            self.end_retained_read();
            return self.deliver().map(|()| None);
        };
        let queue = self
            .session_store
            .extent(&self.broker, &self.client, self.sender.assigned());
        if !self.is_turn_of_read(&queue) {
            return Ok(Some(ReadWait::Acknowledgements));
        }
        let one_topic = wanted.is_for_one_topic();
        let shard = one_topic
            .as_ref()
            .map_or(wanted.rest.shard, |topic| self.broker.shard_of_topic(topic));
        let (page, continue_after) = self.read_page(&wanted, shard, &queue)?;
        let bytes: usize = page.iter().map(|copy| copy.message.memory_bytes()).sum();
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        if queue.queued() > 0 && bytes > queue.spare_bytes {
            return Ok(Some(ReadWait::Acknowledgements));
        }
        let own_shard = self.session_store.shard(&self.broker, &self.client);
        let is_behind_fan_out = page.iter().any(|copy| {
            let (topic, version) = (&copy.message.topic, copy.version);
            self.local.registry.fan_out.has_older(topic, version)
                || own_shard
                    .is_some_and(|it| it.with_machine(|it| it.has_older_fan_out(topic, version)))
        });
        if is_behind_fan_out {
            return Ok(Some(ReadWait::FanOut));
        }
        self.refresh_policy()?;
        self.retained.advance(match continue_after {
            Some(after) => Some((shard, Some(after))),
            None if one_topic.is_some() => None,
            None => self.next_shard(shard).map(|next| (next, None)),
        });
        for copy in &page {
            let (topic, version) = (copy.message.topic.clone(), copy.version);
            self.inform_sender(Input::Found { topic, version });
        }
        if !page.is_empty() {
            self.retained.record_page(page.len(), bytes);
        }
        self.send_page(tag, page, queue.end).map(|()| None)
    }

    fn next_shard(&self, shard: ShardId) -> Option<ShardId> {
        self.local.shards().find(|next| *next > shard)
    }

    /// Returns whether a page may be added to the session's queue. Beside a backlog, each round adds
    /// about as many messages as are queued. A round does not wait for the previous one if the client's
    /// acknowledgements are behind too many SUBSCRIBE packets, which wait for this read.
    fn is_turn_of_read(&mut self, queue: &QueueExtent) -> bool {
        let is_urgent = self.has_many_subscribes() && self.is_read_ahead_full();
        let round = &mut self.retained.round;
        if queue.queued() == 0 {
            *round = Round::default();
            return true;
        }
        if round.left == 0 || round.left_bytes == 0 {
            if queue.head < *round.end.get_or_insert(queue.end) && !is_urgent {
                return false;
            }
            count::reached(Threshold::ReplayPageMessages);
            round.left = queue.queued().min(ROUND_MESSAGES_MAX);
            round.left_bytes = ROUND_BYTES_MAX;
        }
        queue.spare_messages > 0 && queue.spare_bytes > 0
    }

    /// Reads one page for one filter from the local replica, and returns it with the start of the
    /// next page. Skips versions newer than the barrier, which a subscription gets live.
    fn read_page(
        &self,
        wanted: &FilterRead,
        shard: ShardId,
        queue: &QueueExtent,
    ) -> Result<(Vec<RetainedCopy>, Option<TopicName>), End> {
        let newest = wanted.rest.newest.get(usize::from(shard.0));
        let newest = match wanted.is_unsubscribed {
            true => u64::MAX,
            false => newest.copied().unwrap_or(0),
        };
        let Some(shard) = self.broker.shards.shard(shard) else {
            return Ok((Vec::new(), None));
        };
        let messages_max = usize::try_from(queue.spare_messages).unwrap_or(usize::MAX);
        let messages_max = messages_max.clamp(1, Threshold::ReplayPageMessages.get());
        // The last message of a page may exceed its size.
        let bytes_max = (queue.spare_bytes / 2).clamp(1, PAGE_BYTES_MAX);
        let after = wanted.rest.after.as_ref();
        // After a failed read, the next connection resumes from the same position.
        let page = shard.retained(&wanted.filter, after, messages_max, bytes_max);
        let page = page.ok_or_else(|| End::closed(CloseCause::NodeDown))?;
        let now = shard.leader_time();
        let copy = |stored: Arc<StoredMessage>| RetainedCopy {
            message: stored.message.clone(),
            version: stored.retained_version.unwrap_or(0),
            qos: effective_qos(stored.message.qos, wanted.granted),
            identifier: wanted.identifier,
            expires_in_ms: stored
                .expires_at
                .map(|at| at.as_millis().saturating_sub(now.as_millis())),
        };
        let copies = page.messages.into_iter().map(copy);
        let copies = copies.filter(|copy| copy.version <= newest).collect();
        Ok((copies, page.continue_after))
    }

    /// Sends a page directly to the client or, for a hosted session, through its shard. Its QoS 0
    /// copies follow the deliveries below `queue_end`.
    fn send_page(&mut self, tag: u64, page: Vec<RetainedCopy>, queue_end: u64) -> Result<(), End> {
        let hosted = matches!(self.session_store, SessionStore::Hosted(_));
        let mut through_shard = Vec::new();
        for copy in page {
            if self
                .retained
                .is_stale(tag, &copy.message.topic, copy.version)
            {
                continue;
            }
            if !self.client.may_receive(&copy.message.topic) {
                self.client
                    .message_dropped(&copy.message.topic, LossCause::Acl);
                continue;
            }
            if hosted {
                through_shard.push(copy);
            } else {
                self.send_retained(copy, queue_end)?;
            }
        }
        if !through_shard.is_empty() {
            let (at_most_once, copies) = through_shard
                .into_iter()
                .partition(|copy| copy.qos == Qos::AtMostOnce);
            if let Some(read) = self.retained.reads.front_mut() {
                read.delivering = true;
                read.at_most_once = at_most_once;
                read.queue_end = queue_end;
            }
            self.deliver_retained(tag, copies, false);
        }
        Ok(())
    }

    /// Saves the read positions when a read has to wait, since the connection may end meanwhile.
    fn save_positions(&mut self) {
        if !self.retained.unsaved.is_empty() {
            // A fresh tag matches no read, so the response is ignored.
            let tag = self.tag();
            self.deliver_retained(tag, Vec::new(), false);
        }
    }

    fn send_retained(&mut self, copy: RetainedCopy, queue_end: u64) -> Result<(), End> {
        let stored = StoredMessage {
            id: 0,
            message: copy.message,
            expires_at: copy.expires_in_ms.map(clock::in_millis),
            retained_version: Some(copy.version),
        };
        let delivery = Delivery {
            body: Body::Here(Arc::new(stored)),
            qos: copy.qos,
            // Set regardless of Retain As Published [MQTT-3.3.1-8 of 3.1.1, section 3.3.1.3].
            retain: true,
            identifiers: copy.identifier.into_iter().collect(),
            share: None,
        };
        match delivery.qos {
            Qos::AtMostOnce => self.inform_sender(Input::StoredCopy {
                delivery,
                after: queue_end,
            }),
            Qos::AtLeastOnce | Qos::ExactlyOnce => {
                self.apply_to_session(session::Input::Deliver(delivery))?
            }
        }
        self.send_due(None)
    }

    /// Ends a read whose retained messages were all sent.
    fn end_retained_read(&mut self) {
        let Some(read) = self.retained.reads.pop_front() else {
            return;
        };
        if read.tracked_by_shard {
            if self.retained.expected == 1 {
                // The session clears its saved positions when the last read ends.
                self.retained.unsaved.clear();
            }
            self.deliver_retained(read.tag, Vec::new(), true);
        }
        self.retained.done();
        let (read, has_found) = (read.tag, read.has_found);
        self.inform_sender(Input::ReadEnded { read, has_found });
    }

    fn deliver_retained(&mut self, tag: u64, copies: Vec<RetainedCopy>, last: bool) {
        let rests = mem::take(&mut self.retained.unsaved);
        let command = deliver_retained(&self.client, copies, last, rests);
        self.command(self.client.shard, tag, &command);
    }
}
