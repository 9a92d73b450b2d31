//! Withholds the backlog of a persistent session that an ACL change has denied, so that undoing the
//! change in time restores it.
//!
//! A withheld message stays in flight in its shard, and is neither sent nor acknowledged. It
//! therefore survives a reconnect or a failover, after which the next connection withholds it
//! again.
//!
//! A caller that prefers a loss to a delay can mark a change as only *assumed*. The backlog is then
//! kept only while no allowed or new message waits behind it. The broker never does that.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use codec::{PacketId, Timestamp, TopicName};

use super::order::key;
use super::{Assigned, Context, Event, Loss, Output, Sender, Withholding, bytes_of};

/// How often the session's queue is checked for new messages, which do not wake a blocked
/// connection.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The most that a withheld message keeps of its topic, which is about as much as its other memory.
const TOPIC_BYTES_MAX: usize = 256;
/// The size of the messages that one step of a recheck reads.
const RECHECK_BYTES_MAX: usize = 1 << 20;
/// The size that each of those messages counts as at least.
const READ_BYTES_MIN: usize = 8 * 1024;

/// The state of a connection whose backlog may be withheld.
#[derive(Debug, Default)]
pub(super) struct Withheld {
    /// Deliveries before this position were queued before the client's rights last changed, or
    /// before it connected.
    backlog_end: u64,
    messages: BTreeMap<PacketId, Message>,
    /// The end of the grace period of each of `messages`.
    deadlines: BTreeSet<(Timestamp, PacketId)>,
    /// The number of `messages` for which a change is only assumed.
    assumed: usize,
    search: Search,
    /// The messages with long topics that have not been checked against the client's current rights.
    unchecked: Vec<PacketId>,
    /// Whether the last pass has rechecked messages. Another must follow, to continue or to send.
    needs_pass: bool,
}

#[derive(Debug)]
pub(super) struct Message {
    pub(super) assigned: Assigned,
    topic: KeptTopic,
    terms: Withholding,
}

/// What a withheld message keeps of its topic. The shard has the whole topic.
#[derive(Debug)]
struct KeptTopic {
    /// The topic, or its start if it is longer than [`TOPIC_BYTES_MAX`].
    start: TopicName,
    is_whole: bool,
    /// The [`key`] of the whole topic.
    key: u64,
}

impl KeptTopic {
    fn of(topic: &TopicName) -> Self {
        let text = topic.as_str();
        let (start, rest) = text.split_at(text.floor_char_boundary(TOPIC_BYTES_MAX));
        Self {
            // The start of a valid topic name is valid.
            start: TopicName::try_from(start).unwrap_or_else(|_| topic.detached()),
            is_whole: rest.is_empty(),
            key: key(topic),
        }
    }
}

/// The search of the session's queue for a message that must not wait.
#[derive(Debug, Default)]
struct Search {
    /// The first position that has not been examined.
    next: u64,
    /// The position of the last message that was found.
    found: u64,
    /// When the search continues. `None` while the window is not blocked.
    resume_at: Option<Timestamp>,
}

impl Withheld {
    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    pub(super) fn get(&self, packet_id: PacketId) -> Option<&Assigned> {
        Some(&self.messages.get(&packet_id)?.assigned)
    }

    /// Returns whether messages may yet be restored, which no later one may pass (G4).
    pub(super) fn is_rechecking(&self) -> bool {
        !self.unchecked.is_empty()
    }

    pub(super) fn deadline(&self, now: Timestamp) -> Option<Timestamp> {
        if self.is_rechecking() || self.needs_pass {
            return Some(now);
        }
        let (until, _) = *self.deadlines.first()?;
        Some(self.search.resume_at.map_or(until, |at| at.min(until)))
    }

    pub(super) fn remove(&mut self, packet_id: PacketId) -> Option<Message> {
        let message = self.messages.remove(&packet_id)?;
        self.deadlines.remove(&(message.terms.until, packet_id));
        self.assumed -= usize::from(message.terms.is_assumed);
        Some(message)
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&Assigned) -> bool) {
        self.take(|it| !is_kept(&it.assigned), usize::MAX);
    }

    /// Removes and returns the newest `count` of the messages that `is_wanted` selects.
    fn take(&mut self, is_wanted: impl Fn(&Message) -> bool, count: usize) -> Vec<Message> {
        let wanted = self.messages.iter().filter(|(_, it)| is_wanted(it));
        let mut wanted =
            Vec::from_iter(wanted.map(|(id, it)| (Reverse(it.assigned.position), *id)));
        wanted.sort_unstable();
        wanted
            .into_iter()
            .take(count)
            .filter_map(|(_, id)| self.remove(id))
            .collect()
    }

    fn take_overdue(&mut self, now: Timestamp) -> Option<Message> {
        let (_, packet_id) = *self.deadlines.first().filter(|(until, _)| *until <= now)?;
        self.remove(packet_id)
    }
}

impl Sender {
    /// Restores the messages that are allowed again, and starts to recheck those with long topics. If
    /// the change `may_withhold`, everything that the session has now is its backlog.
    pub(super) fn on_rights_changed(&mut self, may_withhold: bool, context: &mut Context<'_>) {
        if may_withhold && self.is_hosted {
            self.withheld.get_or_insert_default().backlog_end =
                context.facts.extent(self.assigned).end;
        }
        let Some(withheld) = &mut self.withheld else {
            return;
        };
        withheld.search = Search::default();
        let long = withheld
            .messages
            .iter()
            .filter(|(_, it)| !it.topic.is_whole);
        withheld.unchecked = long.map(|(packet_id, _)| *packet_id).collect();
        let is_allowed =
            |it: &Message| it.topic.is_whole && context.facts.may_receive(&it.topic.start);
        let allowed = withheld.take(is_allowed, usize::MAX);
        self.restore(allowed, context);
    }

    /// Reads some of the unchecked messages, and restores those that are allowed again.
    pub(super) fn recheck_long_topics(&mut self, context: &mut Context<'_>) {
        let Some(withheld) = &mut self.withheld else {
            return;
        };
        withheld.needs_pass = withheld.is_rechecking();
        if !withheld.needs_pass {
            return;
        }
        let (mut allowed, mut bytes) = (Vec::new(), 0_usize);
        while bytes < RECHECK_BYTES_MAX
            && let Some(packet_id) = withheld.unchecked.pop()
        {
            let Some(Assigned { delivery, .. }) = withheld.get(packet_id) else {
                continue;
            };
            bytes = bytes.saturating_add(bytes_of(delivery).max(READ_BYTES_MIN));
            // A message that cannot be read is checked again before it is sent.
            let stored = context.facts.message(&delivery.body);
            if stored.is_none_or(|it| context.facts.may_receive(&it.message.topic)) {
                allowed.extend(withheld.remove(packet_id));
            }
        }
        self.restore(allowed, context);
    }

    pub(super) fn is_rechecking(&self) -> bool {
        self.withheld.as_ref().is_some_and(|it| it.is_rechecking())
    }

    fn restore(&mut self, messages: Vec<Message>, context: &mut Context<'_>) {
        let events = messages.iter().map(|_| Output::Noted(Event::Restored));
        context.out.extend(events);
        self.requeue(messages.into_iter().map(|it| it.assigned));
    }

    /// Withholds or drops a delivery that the client may not receive.
    pub(super) fn withhold_or_drop(
        &mut self,
        mut assigned: Assigned,
        topic: &TopicName,
        context: &mut Context<'_>,
    ) {
        let position = assigned.position;
        let extra_window = usize::from(self.widening.extra_window);
        let kept = KeptTopic::of(topic);
        let withheld = match &mut self.withheld {
            Some(withheld) if position < withheld.backlog_end => withheld,
            Some(_) | None => return self.drop_denied(&assigned, kept, context),
        };
        let Some(terms) = context.facts.withholding(topic) else {
            return self.drop_denied(&assigned, kept, context);
        };
        let blocks_later_message =
            position < withheld.search.found && withheld.len() >= extra_window;
        if terms.is_assumed && blocks_later_message {
            return self.drop_denied(&assigned, kept, context);
        }
        let is_first = withheld.messages.is_empty();
        context
            .out
            .push(Output::Noted(Event::Withheld { is_first }));
        assigned.delivery.body.unload();
        withheld.assumed += usize::from(terms.is_assumed);
        withheld.deadlines.insert((terms.until, assigned.packet_id));
        withheld.messages.insert(
            assigned.packet_id,
            Message {
                assigned,
                topic: kept,
                terms,
            },
        );
    }

    fn drop_denied(&mut self, assigned: &Assigned, topic: KeptTopic, context: &mut Context<'_>) {
        let loss = Loss::Denied(topic.start);
        self.discard(assigned, topic.key, Some(loss), context);
    }

    /// Drops the messages whose grace period has ended.
    pub(super) fn drop_overdue(&mut self, context: &mut Context<'_>) {
        if self.is_rechecking() {
            return;
        }
        while let Some(message) = self
            .withheld
            .as_mut()
            .and_then(|it| it.take_overdue(context.now))
        {
            self.drop_denied(&message.assigned, message.topic, context);
        }
    }

    /// Frees slots when withheld messages fill the widened window, and an allowed or new message
    /// waits behind them. Drops only messages for which an ACL change is merely assumed.
    pub(super) fn unblock_window(&mut self, context: &mut Context<'_>) {
        let Some(withheld) = self.withheld.as_deref_mut() else {
            return;
        };
        let is_blocked = withheld.assumed > 0
            && !withheld.is_rechecking()
            && withheld.len()
                >= usize::from(self.window.saturating_add(self.widening.extra_window))
            && context.facts.may_receive_some();
        let search = &mut withheld.search;
        if !is_blocked {
            search.resume_at = None;
            return;
        }
        if search.resume_at > Some(context.now) {
            return;
        }
        let from = search.next.max(self.assigned.saturating_add(1));
        let page = context.facts.verdicts_from(from);
        let must_pass =
            |(at, is_allowed): &&(u64, bool)| *is_allowed || *at >= withheld.backlog_end;
        let Some(&(position, _)) = page.iter().find(must_pass) else {
            (search.next, search.resume_at) = match page.last() {
                Some((last, _)) => (last.saturating_add(1), Some(context.now)),
                None => (from, Some(context.now.plus(POLL_INTERVAL))),
            };
            return;
        };
        search.next = position;
        search.found = position;
        search.resume_at = None;
        for message in withheld.take(|it| it.terms.is_assumed, self.window.into()) {
            self.drop_denied(&message.assigned, message.topic, context);
        }
    }
}
