//! Decides whether a target that refuses messages for an unclear reason will never accept them. It performs
//! no I/O.
//!
//! An overloaded target refuses any message, and accepts a refused one as soon as it accepts another. A
//! message is therefore hopeless only if the target has accepted others between its refusals, repeatedly.
//! A target that is sent only hopeless messages looks like one that is down, so only the operator's time
//! limit drops those.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use codec::TopicName;

/// How often refusals must have been followed by an accepted message.
const ROUNDS: u32 = 5;
/// How long the message, or every message on its topic, must have been refused.
const REFUSED_FOR: Duration = Duration::from_secs(60);
/// Rounds count against a whole topic once this many of its messages are refused, and none accepted.
const TOPIC_MESSAGES_MIN: u32 = 3;
/// Consecutive refusals on more topics than this indicate an overload.
const RUN_TOPICS_MAX: usize = 4;
/// Further topics replace others, whose evidence starts again.
const TOPICS_MAX: usize = 4_096;

/// A message that the target has refused.
#[derive(Clone, Copy, Debug)]
pub(super) struct Refusal {
    /// Identifies the message.
    pub(super) number: u64,
    /// When it was first refused.
    pub(super) first: Instant,
    /// Whether this is that first time.
    pub(super) is_first: bool,
}

/// The evidence on one topic. That against a message ends with it, and that against the topic with any
/// accepted message.
#[derive(Debug, Default)]
struct Case {
    /// The number of one refused message, and its rounds.
    suspect: Option<(u64, u32)>,
    streak: Option<Streak>,
}

/// The refusals on a topic since it last had an accepted message.
#[derive(Debug)]
struct Streak {
    since: Instant,
    messages: u32,
    rounds: u32,
}

/// The unclear refusals on one connection.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// After refusals for this long, no further evidence is needed.
    pub(super) give_up_after: Option<Duration>,
    topics: BTreeMap<TopicName, Case>,
    /// The topics that were refused since the last accepted message.
    run: BTreeSet<TopicName>,
}

impl Case {
    /// Counts a round. Returns whether more were needed.
    fn add_round(&mut self) -> bool {
        let streak = self
            .streak
            .as_mut()
            .filter(|it| it.messages >= TOPIC_MESSAGES_MIN);
        let counts = [
            self.suspect.as_mut().map(|(_, rounds)| rounds),
            streak.map(|it| &mut it.rounds),
        ];
        let open = counts
            .into_iter()
            .flatten()
            .filter(|rounds| **rounds < ROUNDS);
        open.map(|rounds| *rounds += 1).count() > 0
    }
}

impl Evidence {
    /// Records a refusal. Returns whether the message is hopeless.
    pub(super) fn on_refused(&mut self, topic: &TopicName, refusal: Refusal, now: Instant) -> bool {
        if self.topics.len() >= TOPICS_MAX && !self.topics.contains_key(topic) {
            self.topics.pop_first();
        }
        if self.run.len() <= RUN_TOPICS_MAX {
            self.run.insert(topic.detached());
        }
        let case = self.topics.entry(topic.detached()).or_default();
        let streak = case.streak.get_or_insert(Streak {
            since: now,
            messages: 0,
            rounds: 0,
        });
        streak.messages = streak.messages.saturating_add(refusal.is_first.into());
        let (suspect, rounds) = *case.suspect.get_or_insert((refusal.number, 0));
        let is_proven = |since: Instant, rounds: u32| {
            let waited = now.saturating_duration_since(since);
            (rounds >= ROUNDS && waited >= REFUSED_FOR)
                || self.give_up_after.is_some_and(|limit| waited >= limit)
        };
        is_proven(
            refusal.first,
            if suspect == refusal.number { rounds } else { 0 },
        ) || (streak.messages >= TOPIC_MESSAGES_MIN && is_proven(streak.since, streak.rounds))
    }

    /// Records that a message is dropped, for any reason.
    pub(super) fn on_dropped(&mut self, topic: &TopicName, number: u64) {
        if let Some(case) = self.topics.get_mut(topic) {
            case.suspect.take_if(|(suspect, _)| *suspect == number);
        }
    }

    /// Records an accepted message. Returns the topics whose refused messages should be sent again now.
    pub(super) fn on_accepted(
        &mut self,
        topic: &TopicName,
        was_refused: bool,
    ) -> BTreeSet<TopicName> {
        if let Some(case) = self.topics.get_mut(topic) {
            case.streak = None;
            if was_refused || case.suspect.is_none() {
                self.topics.remove(topic);
            }
        }
        let mut run = std::mem::take(&mut self.run);
        let is_selective = run.len() <= RUN_TOPICS_MAX;
        run.retain(|topic| is_selective && self.topics.get_mut(topic).is_some_and(Case::add_round));
        run
    }
}
