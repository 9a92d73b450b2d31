//! Delivers a message to one member of a shared subscription (section 4.8.2).
//!
//! A QoS 1 or 2 message is offered to shard 0, which has the queue of its group, and a QoS 0 message to
//! the connections of a node. Routes may be out of date, so if a target has no member, the next one is
//! tried.
//!
//! Nothing in this module waits. Targets report outcomes in any order.

mod claim;
pub(crate) mod legacy;

use std::sync::{Arc, Weak};
use std::time::Duration;

use codec::{ClientId, Message, Qos, Timestamp, TopicFilter};
use raft_store::{
    Command, Epoch, NodeId, Refusal, Response, ShardId, encode_message, is_group_queue,
    model::command,
};
use router::Affinity;

pub(crate) use self::claim::Claimed;
use self::claim::Unclaimed;
pub(crate) use self::legacy::SharedOrigin;
use crate::base::clock;
use crate::base::proto::LiveShared;
use crate::base::proto::live_item::Kind as ItemKind;
use crate::delivery::incarnation::{IncarnationId, LocalIncarnation};
use crate::delivery::mailbox::{Mail, Mailbox};
use crate::delivery::registry::LiveMessage;
use crate::delivery::shared::legacy::held::{GroupKey, HeldItem};
use crate::delivery::shared_choice::GroupTarget;
use crate::delivery::waiter::CommandWaiter;
use crate::metrics::causes::LossCause;
use crate::metrics::count;

/// Memory cost of a held message in addition to its own size.
const OVERHEAD_BYTES: usize = 128;

/// A message in transit to one member.
#[derive(Debug)]
pub(crate) struct SharedMessage {
    /// The client that published the message.
    publisher: ClientId,
    /// Epoch of the publisher's connection. Cleared once a member has the message and this node is
    /// responsible for it.
    epoch: Option<Epoch>,
    /// Topic Filter of the shared subscription.
    filter: Arc<TopicFilter>,
    /// Derived from `filter`.
    pub(crate) group: GroupKey,
    /// Set if the message stays in an outbox until a member has acknowledged it.
    unclaimed: Option<Unclaimed>,
    /// The message, detached from the read buffer.
    message: Message,
    /// When it expires, by this node's clock.
    expires_at: Option<Timestamp>,
    /// The publisher, until it has been notified of the outcome.
    waiter: Option<SharedWaiter>,
    /// Targets to which the message was already offered.
    tried: Vec<GroupTarget>,
    /// Whether a member's queue was full.
    full: bool,
}

/// A connection that waits until a member has its message.
#[derive(Debug)]
pub(crate) struct SharedWaiter {
    /// Mailbox of the connection that waits.
    pub(crate) mailbox: Arc<Mailbox>,
    /// Tag of the PUBLISH.
    pub(crate) tag: u64,
    /// How long the publisher was idle before it.
    pub(crate) idle: Duration,
}

/// The outcome of a shared subscription message, as reported to its publisher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShareResult {
    /// A member has the message, or a shard or node is responsible for it.
    Placed,
    /// The group has no member.
    NoMember,
    /// Every member's queue is full.
    Full,
    /// The publisher's connection was taken over, or this incarnation has ended.
    Refused(Refusal),
}

impl SharedMessage {
    /// Creates a message for which this node is responsible, because its publisher has already been
    /// acknowledged.
    pub(crate) fn owned(
        publisher: ClientId,
        filter: Arc<TopicFilter>,
        message: Message,
        expires_at: Option<Timestamp>,
    ) -> Self {
        Self {
            publisher,
            epoch: None,
            group: GroupKey::of(&filter),
            unclaimed: None,
            filter,
            message,
            expires_at,
            waiter: None,
            tried: Vec::new(),
            full: false,
        }
    }

    /// Creates a message published by a connection. `waiter` is notified of the outcome.
    pub(crate) fn published(
        publisher: ClientId,
        epoch: Epoch,
        filter: Arc<TopicFilter>,
        message: &Message,
        waiter: Option<SharedWaiter>,
    ) -> Self {
        Self {
            epoch: Some(epoch),
            waiter,
            ..Self::owned(
                publisher,
                filter,
                message.detached(),
                clock::expires_at(message),
            )
        }
    }

    /// Returns the memory cost of holding the message.
    pub(crate) fn bytes(&self) -> usize {
        self.message.memory_bytes().saturating_add(OVERHEAD_BYTES)
    }

    /// Records that a member has the message, which makes this node responsible for it. Returns the
    /// waiter to notify.
    pub(crate) fn placed(&mut self) -> Option<SharedWaiter> {
        self.epoch = None;
        self.waiter.take()
    }

    /// Reports the final outcome to the publisher, if it is waiting.
    fn finish(mut self, outcome: ShareResult) {
        if let Some(unclaimed) = self.unclaimed.take() {
            unclaimed.remove();
        }
        notify(self.waiter.take(), outcome);
    }

    /// Drops the message after all targets have been tried, unless an outbox still has it.
    fn give_up(mut self) {
        if let Some(unclaimed) = self.unclaimed.take() {
            return unclaimed.refuse();
        }
        let (outcome, reason) = if self.full {
            (ShareResult::Full, LossCause::QueueFull)
        } else {
            (ShareResult::NoMember, LossCause::NoMember)
        };
        // For a publisher that waits, a group without members is one that does not match.
        if self.full || self.waiter.is_none() {
            count::dropped(reason);
        }
        notify(self.waiter.take(), outcome);
    }
}

fn notify(waiter: Option<SharedWaiter>, outcome: ShareResult) {
    if let Some(SharedWaiter { mailbox, tag, .. }) = waiter {
        mailbox.push(Mail::Shared { tag, outcome });
    }
}

impl LocalIncarnation {
    /// Offers a message to `target`, or to the next target that has a member. Never waits.
    pub(crate) fn share(self: &Arc<Self>, mut shared: SharedMessage, target: Option<GroupTarget>) {
        let mut target = target;
        loop {
            if shared
                .expires_at
                .is_some_and(|expires_at| expires_at <= clock::timestamp())
            {
                count::dropped(LossCause::Expired);
                return shared.finish(ShareResult::Placed);
            }
            let Some(next) = target else {
                return shared.give_up();
            };
            shared.tried.push(next);
            let back = match next {
                GroupTarget::Shard(shard) => {
                    self.offer_to_shard(shard, shared);
                    None
                }
                GroupTarget::Node(node) if node == self.id.node => self.offer_here(shared),
                GroupTarget::Node(node) => self.offer_to_peer(node, shared),
            };
            let Some(back) = back else { return };
            shared = back;
            target = self.next_target(&shared);
        }
    }

    fn next_target(&self, shared: &SharedMessage) -> Option<GroupTarget> {
        if shared.unclaimed.is_some() {
            return self.least_loaded_node(shared);
        }
        // A message from the queue of a declared group returns there only if no member can take it.
        if is_group_queue(&shared.publisher)
            && let Some(node) = self.least_loaded_node(shared)
        {
            return Some(node);
        }
        let (qos, affinity) = (shared.message.qos, self.affinity_of(shared));
        let picked = self
            .routes
            .pick_group_target(&shared.filter, qos, &shared.tried, affinity);
        self.balanced(shared, picked)
    }

    fn affinity_of(&self, shared: &SharedMessage) -> Option<Affinity> {
        let (strategies, topic) = (&self.routes.strategies, &shared.message.topic);
        strategies.affinity(&shared.filter, &shared.publisher, topic)
    }

    fn offer_to_shard(self: &Arc<Self>, shard: ShardId, shared: SharedMessage) {
        let left = |at: Timestamp| {
            at.as_millis()
                .saturating_sub(clock::timestamp().as_millis())
        };
        let command = Command::PublishShared(command::PublishShared {
            client_id: shared.publisher.clone(),
            epoch: shared.epoch,
            filter: TopicFilter::clone(&shared.filter),
            message: shared.message.clone(),
            expires_in_ms: shared.expires_at.map(left),
        });
        let idle = shared.waiter.as_ref().map_or(Duration::ZERO, |it| it.idle);
        let delay = self.delay_after(shard, idle);
        let offer = ShardOffer {
            local: Arc::downgrade(self),
            shared,
        };
        self.propose_delayed(
            delay,
            shard,
            &command,
            CommandWaiter::Shared(Box::new(offer)),
        );
    }

    /// Offers a message to the local connections. Returns it if none accepts it.
    fn offer_here(self: &Arc<Self>, shared: SharedMessage) -> Option<SharedMessage> {
        let fenced = |epoch| self.registry.is_fenced(&shared.publisher, epoch);
        if shared.epoch.is_some_and(fenced) {
            shared.finish(ShareResult::Refused(Refusal::StaleEpoch));
            return None;
        }
        let (filter, affinity) = (Arc::clone(&shared.filter), self.affinity_of(&shared));
        let (message, expires_at) = (shared.message.clone(), shared.expires_at);
        let live_message = LiveMessage {
            message: &message,
            expires_at,
            retained_version: None,
            since: None,
        };
        if message.qos == Qos::AtMostOnce {
            let taken = self
                .registry
                .deliver_shared(&filter, &live_message, None, affinity);
            return (taken != SharedTaken::Placed).then_some(shared);
        }
        self.hold_here(shared, &live_message, affinity)
    }

    /// Sends a message to a peer, which reports the outcome later. Returns the message if the peer
    /// has no incarnation.
    fn offer_to_peer(&self, node: NodeId, shared: SharedMessage) -> Option<SharedMessage> {
        let Some(link) = self.links.get(&node) else {
            return Some(shared);
        };
        let held = shared.message.qos != Qos::AtMostOnce;
        if !held && link.is_full() {
            count::dropped_for_peer(node.0);
            return None;
        }
        let now = clock::timestamp();
        let left = |at: Timestamp| at.as_millis().saturating_sub(now.as_millis());
        let bytes = shared.message.memory_bytes();
        // Keep the lock while queuing the item, so that the held message records its target
        // incarnation before that incarnation can be declared ended.
        let mut table = self.held.lock();
        let number = if held { table.next_number() } else { 0 };
        let item = LiveShared {
            number,
            client_id: shared.publisher.as_str().to_owned(),
            epoch: shared.epoch.map_or(0, |epoch| epoch.0),
            filter: shared.filter.as_str().to_owned(),
            message: encode_message(&shared.message),
            expires_in_ms: shared.expires_at.map(left),
            is_stored: shared.unclaimed.is_some(),
        };
        let Some(sent) = link.send(ItemKind::Shared(item), bytes, None) else {
            return Some(shared);
        };
        if held {
            let at = IncarnationId {
                node,
                incarnation: sent.to,
            };
            table.insert(number, HeldItem { shared, at });
        }
        None
    }

    fn share_again(self: &Arc<Self>, shared: SharedMessage) {
        let target = self.next_target(&shared);
        self.share(shared, target);
    }
}

/// Whether a local connection accepted a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SharedTaken {
    /// A member accepted the message.
    Placed,
    /// No member of the group receives this QoS through its node.
    NoMember,
    /// All eligible members have full mailboxes.
    Full,
}

/// A message that was offered to a shard.
#[derive(Debug)]
pub(crate) struct ShardOffer {
    local: Weak<LocalIncarnation>,
    shared: SharedMessage,
}

impl ShardOffer {
    /// Handles the shard's response to the offer.
    pub(crate) fn answered(self, response: &Response) {
        let Self { local, mut shared } = self;
        match response {
            Response::Published { matched, rejected } => {
                if *matched > 0 && !rejected {
                    return shared.finish(ShareResult::Placed);
                }
                shared.full |= *rejected;
                // If the incarnation has ended, no connection is waiting for the message.
                if let Some(local) = local.upgrade() {
                    local.share_again(shared);
                }
            }
            Response::Refused(refusal) => shared.finish(ShareResult::Refused(*refusal)),
            Response::Done
            | Response::NodeUp { .. }
            | Response::Deferred { .. }
            | Response::Connected { .. }
            | Response::Subscribed { .. }
            | Response::Unsubscribed { .. }
            | Response::Received { .. }
            | Response::ReceiveMaximumExceeded
            | Response::Released { .. }
            | Response::RetainedSet { .. }
            | Response::RetainedFull
            | Response::RetainedDelivered { .. }
            | Response::Claimed { .. }
            | Response::TookOutbox { .. } => {
                tracing::error!(
                    ?response,
                    "unexpected shard response to a shared subscription message"
                );
                shared.give_up();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use codec::{MessageProperties, TopicName};

    use super::*;

    /// From then on this node forwards it regardless of what happens to the publisher.
    #[test]
    fn a_placed_message_no_longer_depends_on_its_publisher() {
        let message = Message {
            topic: TopicName::try_from("t").unwrap(),
            payload: vec![0].into(),
            qos: Qos::AtLeastOnce,
            retain: false,
            properties: MessageProperties::default(),
        };
        let filter = Arc::new(TopicFilter::try_from("$share/g/t").unwrap());
        let publisher = ClientId::new("p").unwrap();
        let mut shared = SharedMessage::published(publisher, Epoch(3), filter, &message, None);
        assert_eq!(shared.epoch, Some(Epoch(3)));
        assert!(shared.placed().is_none());
        assert_eq!(shared.epoch, None);
    }
}
