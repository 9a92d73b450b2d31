//! PURE. Messages with more subscribers than one entry may serve (decision 0062).
//!
//! Each publisher's pending messages form a *lane*, and each lane gets a quantum of work in rotation. A *pass* delivers the
//! oldest messages of a lane to the matching sessions, in client ID order.
//!
//! Invariants:
//! - A session gets the messages of one publisher in order, each at most once (G3, G4): while a
//!   publisher has a lane, all of its messages join it.
//! - A session gets the retained messages of one topic in the order of their commands, so that it
//!   does not end on a stale value. The oldest fan-out waits for no other, so lanes cannot deadlock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Bound, RangeInclusive};

use codec::{ClientId, TopicName};
use router::Match;
use session::BodyRef;

use super::Machine;
use super::publish::{Original, Reached};
use super::steps::{JOB_COST, SESSION_COST, name_cost};
use crate::model::command::{Effect, Response};
use crate::model::paging::{FanOut, Pass};
use crate::model::state::StateKey;

/// Maximum number of messages in a pass. More than a default Receive Maximum, so that a publisher's
/// window takes one pass.
const PASS_MESSAGES_MAX: usize = 128;
/// Maximum number of lanes that share a step; the others get later steps.
const QUANTA_MAX: usize = 8;
/// Memory of a fan-out beyond its topic and client ID.
const OVERHEAD_BYTES: usize = 320;

/// The pending fan-outs of a shard.
#[derive(Debug, Default)]
pub(super) struct FanOuts {
    pending: BTreeMap<u64, Pending>,
    /// Derived from `pending`, except for the passes.
    lanes: BTreeMap<ClientId, Lane>,
    /// The numbers of retained messages, by topic. Derived from `pending`.
    retained: BTreeMap<TopicName, BTreeSet<u64>>,
    bytes: usize,
}

#[derive(Clone, Debug)]
struct Pending {
    fan_out: FanOut,
    body: BodyRef,
}

#[derive(Debug, Default)]
struct Lane {
    numbers: VecDeque<u64>,
    pass: Option<Pass>,
}

/// Consecutive messages of a pass on one topic, and their next subscribers.
struct Run<'a> {
    messages: &'a [(u64, Pending)],
    matches: Vec<Match<ClientId>>,
}

fn memory(fan_out: &FanOut) -> usize {
    let text = fan_out.topic.as_bytes().len();
    let text = text.saturating_add(fan_out.publisher.as_str().len());
    text.saturating_add(OVERHEAD_BYTES)
}

/// Returns the units of work for one recipient.
fn cost(fan_out: &FanOut) -> u64 {
    if fan_out.is_job { JOB_COST } else { 1 }
}

/// Keeps the first groups whose names cost at most `units_max` for one job, and at least one. Returns
/// whether any was removed.
fn keep_affordable(groups: &mut Vec<Match<ClientId>>, units_max: u64) -> bool {
    let mut spent = 0_u64;
    for (index, group) in groups.iter().enumerate() {
        spent = spent.saturating_add(name_cost(&group.subscriber));
        if index > 0 && spent > units_max {
            groups.truncate(index);
            return true;
        }
    }
    false
}

fn units(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

impl FanOuts {
    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Adds a fan-out. Call in number order.
    pub(super) fn insert(&mut self, number: u64, fan_out: FanOut, body: BodyRef) {
        self.bytes = self.bytes.saturating_add(memory(&fan_out));
        let lane = self.lanes.entry(fan_out.publisher.clone()).or_default();
        lane.numbers.push_back(number);
        if fan_out.retained_version.is_some() {
            let numbers = self.retained.entry(fan_out.topic.clone()).or_default();
            numbers.insert(number);
        }
        self.pending.insert(number, Pending { fan_out, body });
    }

    /// Removes the oldest fan-out of a publisher.
    fn pop(&mut self, publisher: &ClientId) -> Option<(u64, FanOut)> {
        let lane = self.lanes.get_mut(publisher)?;
        let number = lane.numbers.pop_front()?;
        if lane.numbers.is_empty() {
            self.lanes.remove(publisher);
        }
        let Pending { fan_out, .. } = self.pending.remove(&number)?;
        self.bytes = self.bytes.saturating_sub(memory(&fan_out));
        if let Some(numbers) = self.retained.get_mut(&fan_out.topic) {
            numbers.remove(&number);
            if numbers.is_empty() {
                self.retained.remove(&fan_out.topic);
            }
        }
        Some((number, fan_out))
    }

    /// Returns whether a new message must wait for a pending one. `retained` is its topic if it is
    /// a retained message.
    pub(super) fn precedes(&self, publisher: &ClientId, retained: Option<&TopicName>) -> bool {
        self.lanes.contains_key(publisher)
            || retained.is_some_and(|topic| self.retained.contains_key(topic))
    }

    /// Returns whether this version of a retained topic, or a newer one, has yet to reach a session
    /// that subscribes now. Older versions may precede it.
    pub(super) fn will_reach(&self, session: &ClientId, topic: &TopicName, version: u64) -> bool {
        let newest = self.retained.get(topic).and_then(BTreeSet::last);
        let Some((number, fan_out)) = newest.and_then(|one| Some((one, self.get(*one)?))) else {
            return false;
        };
        let is_passed = self.lanes.get(&fan_out.publisher).is_some_and(|lane| {
            let position = units(lane.numbers.partition_point(|earlier| earlier < number));
            let pass = lane.pass.as_ref();
            pass.is_some_and(|pass| position < u64::from(pass.messages) && *session <= pass.after)
        });
        // A session's own messages may be excluded by No Local.
        fan_out.retained_version >= Some(version) && !is_passed && fan_out.publisher != *session
    }

    /// Returns whether a retained message waits for one on its topic in another lane.
    fn is_blocked(&self, number: u64, fan_out: &FanOut) -> bool {
        let numbers = fan_out
            .retained_version
            .and_then(|_| self.retained.get(&fan_out.topic));
        let before = numbers.and_then(|numbers| numbers.range(..number).next_back());
        let before = before.and_then(|before| self.pending.get(before));
        before.is_some_and(|before| before.fan_out.publisher != fan_out.publisher)
    }

    /// Returns the messages of a lane's current pass, or of its next one.
    fn messages_of_pass(&self, lane: &Lane) -> Vec<(u64, Pending)> {
        let started = lane.pass.as_ref().map(|pass| pass.messages);
        let count = started.and_then(|messages| usize::try_from(messages).ok());
        let numbers = lane.numbers.iter().take(count.unwrap_or(PASS_MESSAGES_MAX));
        numbers
            .filter_map(|number| Some((*number, self.pending.get(number)?)))
            .take_while(|(number, pending)| !self.is_blocked(*number, &pending.fan_out))
            .map(|(number, pending)| (number, pending.clone()))
            .collect()
    }

    /// Sets the progress of a lane. Returns false if the lane has fewer messages than the pass.
    pub(super) fn set_pass(&mut self, publisher: &ClientId, pass: Option<Pass>) -> bool {
        let messages = pass.as_ref().map_or(0, |pass| u64::from(pass.messages));
        let lane = self.lanes.get_mut(publisher);
        let lane = lane.filter(|lane| messages <= units(lane.numbers.len()));
        lane.map(|lane| lane.pass = pass).is_some()
    }

    pub(super) fn get(&self, number: u64) -> Option<&FanOut> {
        self.pending.get(&number).map(|pending| &pending.fan_out)
    }

    pub(super) fn pass(&self, publisher: &ClientId) -> Option<&Pass> {
        self.lanes.get(publisher)?.pass.as_ref()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = StateKey> {
        let passes = self.lanes.keys().cloned().map(StateKey::Pass);
        let pending = self.pending.keys().copied().map(StateKey::FanOut);
        pending.chain(passes)
    }

    pub(super) fn bodies(&self) -> impl Iterator<Item = BodyRef> {
        self.pending.values().map(|pending| pending.body)
    }
}

impl Machine {
    /// Returns whether a message of this publisher has not reached all matching sessions yet.
    #[must_use]
    pub fn is_fanning_out(&self, publisher: &ClientId) -> bool {
        self.fan_outs.lanes.contains_key(publisher)
    }

    /// Returns whether an older version of a retained topic has not reached all matching sessions yet.
    #[must_use]
    pub fn has_older_fan_out(&self, topic: &TopicName, version: u64) -> bool {
        let numbers = self.fan_outs.retained.get(topic).into_iter().flatten();
        let mut pending = numbers.filter_map(|number| self.fan_outs.get(*number));
        pending.any(|fan_out| fan_out.retained_version < Some(version))
    }

    /// Returns the approximate memory of the pending fan-outs, without their bodies.
    #[must_use]
    pub fn fan_out_bytes(&self) -> u64 {
        units(self.fan_outs.bytes)
    }

    /// Returns whether more than `count` sessions or groups of this shard subscribe to a topic. O(`count`).
    #[must_use]
    pub fn has_more_subscribers(&self, topic: &TopicName, count: usize) -> bool {
        let has_more = |is_job| {
            self.recipients(is_job)
                .route(topic, None, count, |_| false, &mut Vec::new())
        };
        has_more(false) || has_more(true)
    }

    /// Leaves a message to steps, and returns the number of its fan-out.
    pub(super) fn defer(&mut self, message: &Original<'_>) -> Option<u64> {
        let paging = self.paging.as_mut()?;
        let number = paging.next_fan_out;
        paging.next_fan_out = number.saturating_add(1);
        let fan_out = FanOut {
            publisher: message.publisher.clone(),
            is_job: message.is_job,
            body: message.body.id,
            topic: message.topic.detached(),
            qos: message.qos,
            retain: message.retain,
            retained_version: message.retained_version,
            rejected: false,
        };
        self.bodies.retain(message.body.id);
        self.fan_outs.insert(number, fan_out, message.body);
        self.changes.insert(StateKey::FanOut(number));
        Some(number)
    }

    /// Step: gives the next lanes a quantum each, until the budget is spent.
    pub(super) fn advance_fan_outs(&mut self, effects: &mut Vec<Effect>) {
        let lanes_served = units(self.fan_outs.lanes.len().clamp(1, QUANTA_MAX));
        let quantum = self.budget.left.div_ceil(lanes_served);
        while self.budget.left > 0
            && let Some(paging) = &mut self.paging
        {
            let last = paging.last_publisher.as_ref();
            let after = last.map_or(Bound::Unbounded, Bound::Excluded);
            let lanes = &self.fan_outs.lanes;
            let mut later = lanes.range::<ClientId, _>((after, Bound::Unbounded));
            let Some((publisher, lane)) = later.next().or_else(|| lanes.first_key_value()) else {
                return;
            };
            let publisher = publisher.clone();
            paging.last_publisher = Some(publisher.clone());
            let messages = self.fan_outs.messages_of_pass(lane);
            self.budget.spend(units(messages.len()).max(1));
            if !messages.is_empty() {
                let quantum = quantum.min(self.budget.left);
                self.advance_pass(&publisher, &messages, quantum, effects);
            }
        }
    }

    /// Delivers the messages of a pass to as many further sessions as `quantum` units allow.
    fn advance_pass(
        &mut self,
        publisher: &ClientId,
        messages: &[(u64, Pending)],
        quantum: u64,
        effects: &mut Vec<Effect>,
    ) {
        let (runs, upto) = self.next_subscribers(publisher, messages, quantum);
        for Run { messages, matches } in runs {
            self.budget
                .spend(units(matches.len()).saturating_mul(SESSION_COST));
            let is_due = |matched: &&Match<ClientId>| {
                upto.as_ref().is_none_or(|upto| matched.subscriber <= *upto)
            };
            for matched in matches.iter().take_while(is_due) {
                for (number, pending) in messages {
                    self.deliver_pending(matched, *number, pending, effects);
                }
            }
        }
        self.changes
            .count_repeated(upto.as_ref().map_or(0, |after| after.as_str().len()));
        let pass = upto.map(|after| Pass {
            messages: u32::try_from(messages.len()).unwrap_or(u32::MAX),
            after,
        });
        let is_complete = pass.is_none();
        self.fan_outs.set_pass(publisher, pass);
        self.changes.insert(StateKey::Pass(publisher.clone()));
        if is_complete {
            for _ in messages {
                self.finish_fan_out(publisher, effects);
            }
        }
    }

    /// Returns the next subscribers of each topic of a pass. Also returns the last client ID up to
    /// which all lists are complete, or `None` if they are complete to the end.
    fn next_subscribers<'a>(
        &self,
        publisher: &ClientId,
        messages: &'a [(u64, Pending)],
        quantum: u64,
    ) -> (Vec<Run<'a>>, Option<ClientId>) {
        let after = self.fan_outs.pass(publisher).map(|pass| &pass.after);
        let by_topic = || {
            messages.chunk_by(|(_, a), (_, b)| {
                a.fan_out.topic == b.fan_out.topic && a.fan_out.is_job == b.fan_out.is_job
            })
        };
        let per_session = units(by_topic().count()).saturating_mul(SESSION_COST);
        let deliveries = messages.iter().map(|(_, it)| cost(&it.fan_out)).sum();
        let per_session = per_session.saturating_add(deliveries).max(1);
        let sessions_max = usize::try_from((quantum / per_session).max(1)).unwrap_or(usize::MAX);
        let per_message = quantum / units(messages.len()).max(1);
        let mut upto: Option<ClientId> = None;
        let mut runs = Vec::new();
        for messages in by_topic() {
            let Some((_, first)) = messages.first() else {
                continue;
            };
            let (topic, mut matches) = (&first.fan_out.topic, Vec::new());
            let is_publisher = |subscriber: &ClientId| subscriber == publisher;
            let mut has_more = self.recipients(first.fan_out.is_job).route(
                topic,
                after,
                sessions_max,
                is_publisher,
                &mut matches,
            );
            if first.fan_out.is_job {
                has_more |= keep_affordable(&mut matches, per_message);
            }
            if let Some(last) = matches.last().filter(|_| has_more)
                && upto.as_ref().is_none_or(|upto| last.subscriber < *upto)
            {
                upto = Some(last.subscriber.clone());
            }
            runs.push(Run { messages, matches });
        }
        (runs, upto)
    }

    fn deliver_pending(
        &mut self,
        matched: &Match<ClientId>,
        number: u64,
        Pending { fan_out, body }: &Pending,
        effects: &mut Vec<Effect>,
    ) {
        let message = Original {
            publisher: &fan_out.publisher,
            is_job: fan_out.is_job,
            body: *body,
            topic: &fan_out.topic,
            qos: fan_out.qos,
            retain: fan_out.retain,
            retained_version: fan_out.retained_version,
        };
        let mut reached = Reached::default();
        self.deliver_to(matched, &message, &mut reached, effects);
        self.budget.spend(cost(fan_out));
        if fan_out.is_job {
            self.budget.spend(name_cost(&matched.subscriber));
        }
        if reached.rejected
            && let Some(pending) = self.fan_outs.pending.get_mut(&number)
            && !std::mem::replace(&mut pending.fan_out.rejected, true)
        {
            self.changes.insert(StateKey::FanOut(number));
        }
    }

    /// Removes the oldest fan-out of a publisher, which has reached all sessions.
    fn finish_fan_out(&mut self, publisher: &ClientId, effects: &mut Vec<Effect>) {
        let Some((number, fan_out)) = self.fan_outs.pop(publisher) else {
            return;
        };
        self.changes.insert(StateKey::FanOut(number));
        self.bodies.release(fan_out.body);
        if let Some(paging) = self.paging.as_mut().filter(|_| fan_out.rejected) {
            paging.last_rejected = paging.last_rejected.max(number);
        }
        effects.push(Effect::FannedOut {
            numbers: number..=number,
            rejected: fan_out.rejected,
        });
    }

    /// Repeats the outcome of the finished fan-outs of a batch that was resent. Its proposer may
    /// have missed it.
    pub(super) fn repeat_outcomes(&self, responses: &[Response], effects: &mut Vec<Effect>) {
        for response in responses {
            if let Response::Deferred { number } = *response
                && !self.fan_outs.pending.contains_key(&number)
            {
                self.report_finished(number..=number, effects);
            }
        }
    }

    /// Reports every finished fan-out, for a node that has skipped entries.
    pub(super) fn repeat_all_outcomes(&self, effects: &mut Vec<Effect>) {
        let end = self.paging.as_ref().map(|paging| paging.next_fan_out);
        let mut first = 1;
        for unfinished in self.fan_outs.pending.keys().copied().chain(end) {
            self.report_finished(first..=unfinished.saturating_sub(1), effects);
            first = unfinished.saturating_add(1);
        }
    }

    /// Reports finished fan-outs whose individual outcomes are no longer known. Those up to the last
    /// rejected one count as rejected, so that a rejected message is never acknowledged.
    fn report_finished(&self, numbers: RangeInclusive<u64>, effects: &mut Vec<Effect>) {
        let last_rejected = self.paging.as_ref().map_or(0, |one| one.last_rejected);
        let (first, last) = numbers.into_inner();
        let parts = [
            (first..=last.min(last_rejected), true),
            (first.max(last_rejected.saturating_add(1))..=last, false),
        ];
        let parts = parts.into_iter().filter(|(numbers, _)| !numbers.is_empty());
        effects.extend(parts.map(|(numbers, rejected)| Effect::FannedOut { numbers, rejected }));
    }
}
