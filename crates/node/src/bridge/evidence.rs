//! Decides whether a target that refuses messages for an unclear reason will never accept them. It performs
//! no I/O.
//!
//! An overloaded target refuses any message, and accepts a refused one as soon as it accepts another. A
//! message is therefore hopeless only if the target has accepted others between its refusals, repeatedly.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use codec::TopicName;

/// How often refusals on a topic must have been followed by an accepted message.
const ROUNDS: u32 = 5;
/// How long the message, or every message on its topic, must have been refused.
const REFUSED_FOR: Duration = Duration::from_secs(60);
/// Consecutive refusals on more topics than this indicate an overload.
const RUN_TOPICS_MAX: usize = 4;
/// Further topics replace others, whose evidence starts again.
const TOPICS_MAX: usize = 4_096;

#[derive(Debug, Default)]
struct Case {
    rounds: u32,
    /// Since when no message on the topic has been accepted.
    refused_since: Option<Instant>,
}

/// The unclear refusals on one connection.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    topics: BTreeMap<TopicName, Case>,
    /// The topics that were refused since the last accepted message.
    run: BTreeSet<TopicName>,
}

impl Evidence {
    /// Records the refusal of a message that was first refused at `first`. Returns whether it is hopeless.
    pub(super) fn on_refused(&mut self, topic: &TopicName, first: Instant, now: Instant) -> bool {
        if self.topics.len() >= TOPICS_MAX && !self.topics.contains_key(topic) {
            self.topics.pop_first();
        }
        if self.run.len() <= RUN_TOPICS_MAX {
            self.run.insert(topic.detached());
        }
        let case = self.topics.entry(topic.detached()).or_default();
        let since = first.min(*case.refused_since.get_or_insert(now));
        case.rounds >= ROUNDS && now.saturating_duration_since(since) >= REFUSED_FOR
    }

    /// Records an accepted message. Returns the topics whose refused messages should be sent again now.
    pub(super) fn on_accepted(
        &mut self,
        topic: &TopicName,
        was_refused: bool,
    ) -> BTreeSet<TopicName> {
        if was_refused {
            self.topics.remove(topic);
        } else if let Some(case) = self.topics.get_mut(topic) {
            case.refused_since = None;
        }
        let mut run = std::mem::take(&mut self.run);
        let is_selective = run.len() <= RUN_TOPICS_MAX;
        run.retain(|topic| {
            let case = self
                .topics
                .get_mut(topic)
                .filter(|it| is_selective && it.rounds < ROUNDS);
            case.map(|it| it.rounds += 1).is_some()
        });
        run
    }
}
