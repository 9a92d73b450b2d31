//! The messages of one direction on their way to the target: which is sent next, and which is sent again
//! after a refusal. It performs no I/O.
//!
//! A refusal pauses all messages, since it usually means an overload, and the oldest then probes the
//! target. A message that is refused repeatedly is *set aside*: it has a timer of its own, and stops only
//! the later messages on its topic. A retained one stops none, because the target may lack only the
//! room to retain it. Nor does one that is refused for an unclear reason for long, because the target may
//! never accept it. No pattern of refusals proves that, so only the reason code drops a message.
//!
//! Invariants:
//! - The unacknowledged messages at the target never exceed its window.
//! - A repeated message never replaces a newer retained value: the source also repeats the newest one. At
//!   QoS 1 its acknowledgement waits for the older values. At QoS 2 the target would ignore the repetition,
//!   so the message itself waits.
//! - A refused message delays the acknowledgement of at most one accepted message.

mod expiry;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use codec::{Packet, PacketId, Publish, Qos, ReasonCode, TopicName};

use super::lifetime::Lifetime;
use super::poison::{Sent, Suspicion};
use super::retry::{self, Prospect};

/// With this many messages or bytes waiting, QoS 0 messages bypass the queue, because no window limits them.
const WAITING_MAX: usize = 1_000;
const WAITING_BYTES_MAX: usize = 16 << 20;
/// A message is set aside at this many refusals.
const REFUSALS_ASIDE: u32 = 3;
/// From this many refusals, one for an unclear reason lets the later messages on the topic pass.
const REFUSALS_PASSED: u32 = 6;
/// Later messages pass at most this many QoS 2 values that await a response, which bounds the search.
const OVERTAKEN_MAX: usize = 50;
/// How far the pace may be made up after a late timer.
const PACE_SLACK: Duration = Duration::from_millis(10);

#[derive(Debug)]
struct Entry {
    /// Increases in the source's order.
    number: u64,
    publish: Publish,
    lifetime: Lifetime,
    refusals: u32,
    /// When it is sent again, if it is set aside.
    due: Option<Instant>,
    /// Whether the later messages on its topic pass it.
    is_passed: bool,
    /// Whether it is retained, and a later retained message has its topic.
    is_superseded: bool,
    /// The number and acknowledgement of the newest such message that the target has accepted. A new
    /// connection must repeat it after this one.
    withheld: Option<(u64, Packet)>,
}

/// The refusals of each superseded message, by topic and number.
#[derive(Debug, Default)]
struct Superseded(BTreeMap<Option<TopicName>, BTreeMap<u64, u32>>);

/// The result of a refusal.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refused {
    Retried(TopicName),
    SetAside(TopicName),
    /// The message is given up, which releases these acknowledgements.
    Dropped(TopicName, Vec<Packet>),
}

/// The messages of one connection to the target.
#[derive(Debug, Default)]
pub(super) struct Queue {
    window: usize,
    /// The time between two messages, if their rate is limited.
    pace: Option<Duration>,
    /// Ordered by number.
    waiting: VecDeque<Entry>,
    /// The size of their payloads.
    waiting_bytes: usize,
    /// The deadline and number of each waiting message that can expire.
    deadlines: BTreeSet<(Instant, u64)>,
    /// Messages without a PUBACK or PUBREC, in the order sent.
    unanswered: VecDeque<Entry>,
    /// Derived from `waiting` and `unanswered`.
    superseded: Superseded,
    /// Messages whose handshake with the target is not complete.
    in_flight: BTreeSet<PacketId>,
    /// Limits `unanswered` after a pause, and grows with each message that is accepted after it.
    probes: usize,
    paused_until: Option<Instant>,
    paced_until: Option<Instant>,
    last_number: u64,
    /// Whether an unclear reason counts as a permanent one.
    drops_unclear: bool,
    /// Whether a retained message was set aside, and no refused one has been retained since.
    lacks_room: bool,
    pub(super) suspicion: Suspicion,
}

impl Entry {
    fn has_id(&self, packet_id: PacketId) -> bool {
        self.publish.packet_id == Some(packet_id)
    }

    fn stops_topic(&self) -> bool {
        self.refusals >= REFUSALS_ASIDE && !self.publish.retain && !self.is_passed
    }

    /// Returns whether `newer` replaces its retained value.
    fn is_replaced_by(&self, newer: &Self) -> bool {
        self.number < newer.number
            && self.is_superseded
            && self.publish.topic == newer.publish.topic
    }

    /// Makes a refused message an ordinary one if its retained value is obsolete.
    fn drop_obsolete_retain(&mut self) {
        if self.is_superseded && self.refusals > 0 && self.publish.retain {
            (self.publish.retain, self.refusals, self.due) = (false, 1, None);
        }
    }
}

impl Superseded {
    fn add(&mut self, entry: &Entry) {
        if entry.is_superseded {
            let of_topic = self.0.entry(entry.publish.topic.clone()).or_default();
            of_topic.insert(entry.number, entry.refusals);
        }
    }

    fn remove(&mut self, entry: &Entry) {
        let topic = &entry.publish.topic;
        if let Some(of_topic) = self.0.get_mut(topic) {
            of_topic.remove(&entry.number);
            if of_topic.is_empty() {
                self.0.remove(topic);
            }
        }
    }
}

impl Queue {
    pub(super) fn new(window: usize, rate_max: Option<NonZeroU32>) -> Self {
        Self {
            window,
            pace: rate_max.map(|rate| Duration::from_secs(1) / rate.get()),
            probes: window,
            ..Self::default()
        }
    }

    /// Sets whether a message is dropped if the target refuses it for an unclear reason.
    pub(super) fn dropping_unclear(self, drops_unclear: bool) -> Self {
        Self {
            drops_unclear,
            ..self
        }
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.unanswered.iter().chain(&self.waiting)
    }

    /// Returns whether a message is queued or unanswered.
    pub(super) fn has(&self, packet_id: PacketId) -> bool {
        self.entries().any(|it| it.has_id(packet_id))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty() && self.waiting.is_empty()
    }

    /// Returns whether no message needs an acknowledgement.
    pub(super) fn is_only_qos_0(&self) -> bool {
        self.in_flight.is_empty()
            && self
                .waiting
                .front()
                .is_none_or(|it| it.publish.packet_id.is_none())
    }

    /// Returns whether at least `count` waiting messages are set aside, or await such a value.
    pub(super) fn has_aside(&self, count: usize) -> bool {
        let is_aside =
            |it: &Entry| it.due.is_some() || self.refusals_of_awaited(it) >= Some(REFUSALS_ASIDE);
        let mut others = self.waiting.iter().filter(|it| !is_aside(it));
        let spare = self.waiting.len().checked_sub(count);
        count == 0 || spare.is_some_and(|spare| others.nth(spare).is_none())
    }

    /// Returns whether that applies to all waiting messages.
    pub(super) fn has_only_aside(&self) -> bool {
        self.has_aside(self.waiting.len())
    }

    /// Returns whether the packet identifiers from `lowest` on are free at the target.
    pub(super) fn is_idle_from(&self, lowest: u16) -> bool {
        let waiting = self.waiting.iter().filter_map(|it| it.publish.packet_id);
        self.in_flight
            .last()
            .copied()
            .into_iter()
            .chain(waiting)
            .all(|id| id.get() < lowest)
    }

    /// Returns the topics of the messages that the target has not accepted yet.
    pub(super) fn topics(&self) -> impl Iterator<Item = &TopicName> {
        self.entries().filter_map(|it| it.publish.topic.as_ref())
    }

    pub(super) fn oldest_unanswered(&self) -> Option<Sent> {
        Sent::of(&self.unanswered.front()?.publish)
    }

    /// Returns when the pause or the pace that stops the waiting messages ends.
    pub(super) fn resumes_at(&self, now: Instant) -> Option<Instant> {
        self.paused_until
            .max(self.paced_until)
            .filter(|at| *at > now && !self.waiting.is_empty())
    }

    /// Returns whether another QoS 0 message would exceed either the queue or the rate.
    pub(super) fn is_full(&self, now: Instant) -> bool {
        self.is_long() && self.paced_until > Some(now)
    }

    fn is_long(&self) -> bool {
        self.waiting.len() >= WAITING_MAX || self.waiting_bytes >= WAITING_BYTES_MAX
    }

    fn insert(&mut self, entry: Entry) {
        self.waiting_bytes += entry.publish.payload.len();
        let index = self.waiting.partition_point(|it| it.number < entry.number);
        self.superseded.add(&entry);
        self.deadlines.extend(entry.deadline());
        self.waiting.insert(index, entry);
    }

    fn remove(&mut self, index: usize) -> Option<Entry> {
        let entry = self.waiting.remove(index)?;
        self.waiting_bytes -= entry.publish.payload.len();
        self.superseded.remove(&entry);
        if let Some(deadline) = entry.deadline() {
            self.deadlines.remove(&deadline);
        }
        Some(entry)
    }

    /// Adds a message. Returns it if it must be sent immediately.
    pub(super) fn push(&mut self, publish: Publish, now: Instant) -> Option<Publish> {
        let bypasses = publish.packet_id.is_none() && self.is_long();
        if publish.retain {
            let is_older = |it: &&mut Entry| {
                it.publish.retain
                    && (bypasses || !it.is_superseded)
                    && it.publish.topic == publish.topic
            };
            for older in self.unanswered.iter_mut().filter(is_older) {
                older.is_superseded = true;
                self.superseded.add(older);
            }
            for older in self.waiting.iter_mut().filter(is_older) {
                older.is_superseded = true;
                older.drop_obsolete_retain();
                older.publish.retain &= !bypasses;
                self.superseded.add(older);
            }
        }
        self.last_number = self.last_number.saturating_add(1);
        let entry = Entry {
            number: self.last_number,
            lifetime: Lifetime::of(&publish, now),
            publish,
            refusals: 0,
            due: None,
            is_passed: false,
            is_superseded: false,
            withheld: None,
        };
        if bypasses {
            return Some(self.send(entry, now));
        }
        self.insert(entry);
        None
    }

    /// Returns the next message to send, if one is due.
    pub(super) fn pop(&mut self, now: Instant) -> Option<Publish> {
        if self.resumes_at(now).is_some() {
            return None;
        }
        let has_capacity = self.in_flight.len() < self.suspicion.window().unwrap_or(self.window)
            && self.unanswered.len() < self.probes;
        let needs_capacity =
            |it: &Entry| it.publish.packet_id.is_some() || self.suspicion.window().is_some();
        let index = self.next_due(now)?;
        self.waiting
            .get(index)
            .filter(|it| has_capacity || !needs_capacity(it))?;
        let entry = self.remove(index)?;
        Some(self.send(entry, now))
    }

    fn next_due(&self, now: Instant) -> Option<usize> {
        if self.waiting.is_empty() {
            return None;
        }
        let stopping = self.unanswered.iter().filter(|it| it.stops_topic());
        let mut stopped = BTreeSet::from_iter(stopping.map(|it| &it.publish.topic));
        let mut overtaken = 0_usize;
        for (index, entry) in self.waiting.iter().enumerate() {
            if entry.due.is_none_or(|due| due <= now) && !stopped.contains(&entry.publish.topic) {
                match self.refusals_of_awaited(entry) {
                    None => return Some(index),
                    // The wait is short, so the topic keeps its order.
                    Some(refusals) if refusals < REFUSALS_ASIDE => {
                        overtaken = overtaken.saturating_add(1);
                        (overtaken <= OVERTAKEN_MAX).then_some(())?;
                        stopped.insert(&entry.publish.topic);
                    }
                    Some(_) => {}
                }
            }
            if entry.stops_topic() {
                stopped.insert(&entry.publish.topic);
            }
        }
        None
    }

    /// Returns the most refusals of an older value that a message must wait for, if there is one.
    fn refusals_of_awaited(&self, entry: &Entry) -> Option<u32> {
        if !entry.publish.retain || entry.is_superseded || entry.publish.qos != Qos::ExactlyOnce {
            return None;
        }
        let older = self.superseded.0.get(&entry.publish.topic)?;
        older.values().max().copied()
    }

    /// Returns the message that tests the target ahead of one that may have closed the connection.
    pub(super) fn pop_control(&mut self, now: Instant) -> Option<Publish> {
        if !self.in_flight.is_empty() || !self.suspicion.is_choosing() {
            return None;
        }
        let free = self.waiting.iter().enumerate();
        let free = free.filter(|(_, it)| self.refusals_of_awaited(it).is_none());
        let candidates = Vec::from_iter(free.map(|(index, it)| (index, &it.publish)));
        let index = self.suspicion.choose_control(candidates)?;
        let entry = self.remove(index)?;
        Some(self.send(entry, now))
    }

    fn send(&mut self, mut entry: Entry, now: Instant) -> Publish {
        entry.lifetime.update(&mut entry.publish, now);
        if let Some(pace) = self.pace {
            let earliest = now.checked_sub(PACE_SLACK).unwrap_or(now);
            self.paced_until = Some(self.paced_until.map_or(now, |at| at.max(earliest)) + pace);
        }
        let Some(packet_id) = entry.publish.packet_id else {
            self.suspicion.on_unacknowledged();
            return entry.publish;
        };
        let publish = entry.publish.clone();
        self.in_flight.insert(packet_id);
        self.superseded.add(&entry);
        self.unanswered.push_back(entry);
        publish
    }

    /// Records a PUBREL. Its PUBLISH may have been forwarded on an earlier connection.
    pub(super) fn on_released(&mut self, packet_id: PacketId) {
        self.in_flight.insert(packet_id);
    }

    /// Records the end of a handshake.
    pub(super) fn on_completed(&mut self, packet_id: PacketId) {
        self.in_flight.remove(&packet_id);
    }

    fn answer(&mut self, packet_id: PacketId) -> Option<Entry> {
        self.suspicion.on_response(packet_id);
        let index = self.unanswered.iter().position(|it| it.has_id(packet_id))?;
        let entry = self.unanswered.remove(index);
        entry.inspect(|it| self.superseded.remove(it))
    }

    /// Records that the target has accepted a message, whose acknowledgement to the source is `ack`.
    /// Returns the acknowledgements that are due.
    pub(super) fn on_accepted(
        &mut self,
        packet_id: PacketId,
        ack: Packet,
        now: Instant,
    ) -> Vec<Packet> {
        self.probes = self
            .probes
            .saturating_add((self.paused_until <= Some(now)).into());
        let Some(entry) = self.answer(packet_id) else {
            return vec![ack];
        };
        self.lacks_room &= !(entry.publish.retain && entry.refusals > 0);
        if entry.publish.retain {
            // It may have been sent ahead, as a control.
            for older in self
                .waiting
                .iter_mut()
                .filter(|it| it.is_replaced_by(&entry))
            {
                older.publish.retain = false;
            }
        }
        self.settle(entry, Some(ack))
    }

    fn settle(&mut self, mut entry: Entry, ack: Option<Packet>) -> Vec<Packet> {
        let is_value = entry.publish.retain || entry.is_superseded;
        let unsettled = self.unanswered.iter_mut().chain(&mut self.waiting);
        let older = is_value.then(|| {
            let replaced = unsettled.filter(|it| it.is_replaced_by(&entry));
            replaced.max_by_key(|it| it.number)
        });
        let Some(older) = older.flatten() else {
            let withheld = entry.withheld.map(|(_, ack)| ack);
            return ack.into_iter().chain(withheld).collect();
        };
        // A withheld PUBREC would occupy the window that the older value needs.
        let (pubrec, ack) = match entry.publish.qos {
            Qos::ExactlyOnce => (ack, None),
            Qos::AtMostOnce | Qos::AtLeastOnce => (None, ack),
        };
        let mut acks = Vec::from_iter(ack.map(|ack| (entry.number, ack)));
        acks.extend(entry.withheld.take());
        acks.extend(older.withheld.take());
        acks.sort_by_key(|(number, _)| *number);
        older.withheld = acks.pop();
        acks.into_iter().map(|(_, ack)| ack).chain(pubrec).collect()
    }

    /// Records that the target has refused a message. Returns `None` if it was not sent.
    pub(super) fn on_refused(
        &mut self,
        packet_id: PacketId,
        code: ReasonCode,
        now: Instant,
    ) -> Option<Refused> {
        self.in_flight.remove(&packet_id);
        let mut entry = self.answer(packet_id)?;
        let (topic, prospect) = (entry.publish.topic.clone()?, Prospect::of(code));
        entry.refusals = entry.refusals.saturating_add(1);
        if prospect == Prospect::Permanent || (prospect == Prospect::Unclear && self.drops_unclear)
        {
            return Some(Refused::Dropped(topic, self.settle(entry, None)));
        }
        // The target has forgotten the message, so the next attempt is no duplicate.
        entry.publish.dup = false;
        entry.is_passed = prospect == Prospect::Unclear && entry.refusals >= REFUSALS_PASSED;
        let is_expected =
            self.lacks_room && entry.publish.retain && entry.refusals < REFUSALS_ASIDE;
        if is_expected {
            entry.refusals = REFUSALS_ASIDE;
        }
        let (refusals, resumes_at) = (entry.refusals, Some(now + retry::delay(entry.refusals)));
        if entry.is_superseded && entry.publish.retain {
            // The next attempt shows whether the target is overloaded, or only lacks room.
            entry.drop_obsolete_retain();
        } else if refusals < REFUSALS_ASIDE {
            (self.paused_until, self.probes) = (self.paused_until.max(resumes_at), 1);
        } else {
            entry.due = resumes_at;
            self.lacks_room |= entry.publish.retain;
        }
        let is_new_aside = entry.refusals == REFUSALS_ASIDE && !is_expected;
        self.insert(entry);
        Some(if is_new_aside {
            Refused::SetAside(topic)
        } else {
            Refused::Retried(topic)
        })
    }
}

#[cfg(test)]
mod tests;
