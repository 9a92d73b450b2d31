//! Drops a retained value whose successor a recent subscription of a hosted session may have missed (G13).
//!
//! A subscription takes effect first in the session's shard, which delivers the values that were
//! published at QoS 1 and 2, and then in the node, which delivers those at QoS 0. The shard may also
//! receive a value from another shard only after the subscription. The client can therefore get a value,
//! but not the newer one or the deletion that followed it at QoS 0.
//!
//! Such a value was stored before the subscription took effect in the node, and so before its SUBACK. The
//! sender drops the value if it is no longer stored, unless an older subscription is owed that value.
//! That includes a subscription that the new one succeeds without a gap.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use codec::{Qos, Timestamp, TopicFilter, TopicName};

use super::{Assigned, Context, Sender};
use crate::delivery::StoredMessage;

/// How long a subscription counts as recent, unless the session has a backlog.
const RECENT_TIMEOUT: Duration = Duration::from_secs(60);
/// The most recent subscriptions. Beyond it, the oldest count as old ones.
const STARTED_MAX: usize = 1_024;
/// The most memory for the filters of ended subscriptions.
const ENDED_BYTES_MAX: usize = 4_096;

/// A change of an unshared subscription that has taken effect in both the shard and the node.
#[derive(Clone, Debug)]
pub struct SubscriptionChange {
    /// The filter of the subscription.
    pub filter: TopicFilter,
    /// Its earlier QoS, if it existed.
    pub before: Option<Qos>,
    /// Its QoS now, unless it was removed.
    pub after: Option<Qos>,
    /// The deliveries below this [rank](Sender::loans) predate the change.
    pub from: u64,
    /// The moment at which the client requested the change, by any counter of the connection.
    pub requested: u64,
    /// The moment at which the change took effect, by the same counter.
    pub applied: u64,
    /// The newest retained version of each local replica after the change, by shard.
    pub versions: Arc<[u64]>,
}

/// The recent changes of a session's subscriptions.
#[derive(Debug, Default)]
pub(super) struct Recent {
    /// The subscriptions that were created, or raised above QoS 0, oldest first.
    started: VecDeque<SubscriptionChange>,
    /// The subscriptions that were removed, or lowered to QoS 0, each with its `applied`.
    ended: Vec<(TopicFilter, u64)>,
    /// The `applied` of the last subscription that `ended` no longer has.
    forgotten: u64,
    pub(super) expires_at: Timestamp,
}

/// Returns whether a subscription at this QoS gets its messages through the session's queue.
fn is_queued(qos: Option<Qos>) -> bool {
    qos > Some(Qos::AtMostOnce)
}

/// Returns whether the local replica has replaced or cleared a value that it has applied.
fn is_outdated(message: &StoredMessage, context: &Context<'_>) -> bool {
    let stored = context.facts.stored_version(&message.message.topic);
    if stored.is_none() {
        return !message.message.payload.is_empty();
    }
    stored > message.retained_version
}

impl SubscriptionChange {
    /// Returns whether a value was stored before this change.
    fn follows(&self, message: &StoredMessage, context: &Context<'_>) -> bool {
        let Some(version) = message.retained_version else {
            return false;
        };
        let shard = context.facts.shard_of(&message.message.topic);
        self.versions.get(usize::from(shard)) >= Some(&version)
    }
}

impl Recent {
    fn record(&mut self, change: SubscriptionChange) {
        if change.before.is_some() {
            self.started.retain(|it| it.filter != change.filter);
        }
        if is_queued(change.before) {
            self.record_ended(change.filter, change.applied);
        } else if change.after.is_some() && change.versions.iter().any(|it| *it > 0) {
            if self.started.len() == STARTED_MAX {
                self.started.pop_front();
            }
            self.started.push_back(change);
        }
    }

    fn record_ended(&mut self, filter: TopicFilter, applied: u64) {
        self.ended.push((filter, applied));
        let bytes_of = |it: &(TopicFilter, u64)| size_of_val(it) + it.0.as_str().len();
        if self.ended.iter().map(bytes_of).sum::<usize>() > ENDED_BYTES_MAX {
            self.forgotten = applied;
            self.ended = Vec::new();
        }
    }

    /// Returns the recent subscriptions that match an outdated value, oldest first. Returns none if the
    /// value is current, or newer than all of them.
    fn matching(&self, message: &StoredMessage, context: &Context<'_>) -> Vec<&SubscriptionChange> {
        let newest = self.started.back();
        if !newest.is_some_and(|it| it.follows(message, context)) || !is_outdated(message, context)
        {
            return Vec::new();
        }
        let topic = &message.message.topic;
        let started = self.started.iter();
        started
            .filter(|it| context.facts.covers(&it.filter, topic))
            .collect()
    }

    /// Returns whether a subscription to a topic has ended since the moment `since`.
    fn has_ended(&self, topic: &TopicName, since: u64, context: &Context<'_>) -> bool {
        let has_matched = |(filter, applied): &(TopicFilter, u64)| {
            *applied > since && context.facts.covers(filter, topic)
        };
        self.forgotten > since || self.ended.iter().any(has_matched)
    }
}

impl Sender {
    /// Records the change of a hosted session's subscription, before any delivery that follows from it.
    pub fn record_subscription(&mut self, now: Timestamp, change: SubscriptionChange) {
        let is_same_route = change.before.is_some() == change.after.is_some()
            && is_queued(change.before) == is_queued(change.after);
        if is_same_route {
            return;
        }
        let recent = self.recent.get_or_insert_default();
        recent.expires_at = now.plus(RECENT_TIMEOUT);
        recent.record(change);
    }

    /// Returns whether the shard's copy of a value for subscriptions at QoS 0 must be dropped.
    pub(super) fn is_stale_live(&self, message: &StoredMessage, context: &Context<'_>) -> bool {
        let Some(recent) = &self.recent else {
            return false;
        };
        if message.message.qos == Qos::AtMostOnce {
            return false;
        }
        let matching = recent.matching(message, context);
        let oldest = matching.first();
        oldest.is_some_and(|it| it.follows(message, context))
            && matching.len() == context.facts.subscriptions_to(&message.message.topic)
    }

    /// Returns whether a value from the session's queue must be dropped.
    pub(super) fn is_stale_assigned(
        &self,
        next: &Assigned,
        message: &StoredMessage,
        context: &Context<'_>,
    ) -> bool {
        let Some(recent) = &self.recent else {
            return false;
        };
        // A read finds only values whose successors arrive live.
        if next.delivery.retain && self.order.as_ref().is_some_and(|it| it.was_found(message)) {
            return false;
        }
        let topic = &message.message.topic;
        let mut matching = recent.matching(message, context);
        matching.retain(|it| is_queued(it.after));
        let Some(oldest) = matching.first() else {
            return false;
        };
        oldest.follows(message, context)
            && oldest.from <= next.rank
            && !recent.has_ended(topic, oldest.requested, context)
            && matching.len() == context.facts.queued_subscriptions_to(topic)
    }

    /// Forgets the recent subscriptions when their time has passed, unless stale values may still be in
    /// the queue.
    pub(super) fn expire_recent(&mut self, context: &Context<'_>) {
        let Some(recent) = &mut self.recent else {
            return;
        };
        if recent.expires_at > context.now {
            return;
        }
        let extent = context.facts.extent(self.assigned);
        if self.queue.is_empty() && extent.first_unassigned >= extent.end {
            self.recent = None;
        } else {
            recent.expires_at = context.now.plus(RECENT_TIMEOUT);
        }
    }
}
