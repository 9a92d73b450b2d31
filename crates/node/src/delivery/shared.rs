//! Passes a message to a shared subscription (section 4.8.2).
//!
//! A QoS 1 or 2 message goes to shard 0, which has the queue of its group, and a QoS 0 message to the
//! connections of a node. Routes may be out of date, so if this node has no member, another is tried.
//!
//! Nothing in this module waits.

use std::sync::{Arc, Weak};
use std::time::Duration;

use codec::{ClientId, Message, Qos, Timestamp, TopicFilter};
use raft_store::{
    Command, Epoch, NodeId, OutboxTarget, Response, ShardId, encode_message, model::command,
};
use router::Affinity;

use crate::base::clock;
use crate::base::proto::LiveShared;
use crate::base::proto::live_item::Kind as ItemKind;
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::mailbox::{Mail, Mailbox};
use crate::delivery::registry::LiveMessage;
use crate::delivery::shared_choice::GroupTarget;
use crate::delivery::waiter::CommandWaiter;
use crate::metrics::causes::LossCause;
use crate::metrics::count;

/// A message on its way to a group.
#[derive(Debug)]
pub(crate) struct SharedMessage {
    /// The client that published the message.
    pub(crate) publisher: ClientId,
    /// Epoch of the publisher's connection; `None` for a message from an outbox.
    pub(crate) epoch: Option<Epoch>,
    /// Topic Filter of the shared subscription.
    pub(crate) filter: Arc<TopicFilter>,
    pub(crate) message: Message,
    /// When it expires, by this node's clock.
    pub(crate) expires_at: Option<Timestamp>,
    /// The publisher, if it awaits the outcome.
    pub(crate) waiter: Option<SharedWaiter>,
}

/// A connection that waits until shard 0 has queued its QoS 1 or 2 message for all groups.
#[derive(Debug)]
pub(crate) struct SharedWaiter {
    /// Mailbox of the connection that waits.
    pub(crate) mailbox: Arc<Mailbox>,
    /// Tag of the PUBLISH.
    pub(crate) tag: u64,
    /// How long the publisher was idle before it.
    pub(crate) idle: Duration,
}

/// The outcome of offering a message to one target of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShareResult {
    /// A member has the message, or a shard or node is responsible for it.
    Placed,
    /// The group has no member.
    NoMember,
    /// The queue of the group, or at QoS 0 that of every member, is full.
    Full,
    /// The publisher's connection was taken over.
    Refused,
}

impl SharedMessage {
    /// Creates a message published by a connection. `waiter` is notified of the outcome.
    pub(crate) fn published(
        publisher: ClientId,
        epoch: Epoch,
        filter: Arc<TopicFilter>,
        message: &Message,
        waiter: Option<SharedWaiter>,
    ) -> Self {
        Self {
            publisher,
            epoch: Some(epoch),
            filter,
            message: message.clone(),
            expires_at: clock::expires_at(message),
            waiter,
        }
    }

    fn expires_in_ms(&self) -> Option<u64> {
        let expires_at = self.expires_at?.as_millis();
        Some(expires_at.saturating_sub(clock::timestamp().as_millis()))
    }
}

impl ShareResult {
    /// Counts the message as lost, unless it was placed or refused.
    fn count_loss(self) {
        match self {
            Self::Full => count::dropped(LossCause::QueueFull),
            Self::NoMember => count::dropped(LossCause::NoMember),
            Self::Placed | Self::Refused => {}
        }
    }
}

impl LocalIncarnation {
    /// Offers a message to `target`, or to the next target that has a member.
    pub(crate) fn share(&self, shared: SharedMessage, mut target: Option<GroupTarget>) {
        if shared.expires_in_ms() == Some(0) {
            count::dropped(LossCause::Expired);
            if let Some(SharedWaiter { mailbox, tag, .. }) = shared.waiter {
                mailbox.push(Mail::Received { tag });
            }
            return;
        }
        let (mut tried, mut failure) = (Vec::new(), ShareResult::NoMember);
        while let Some(next) = target {
            let outcome = match next {
                GroupTarget::Shard(shard) => return self.offer_to_shard(shard, shared),
                GroupTarget::Node(node) if node == self.id.node => self.offer_here(&shared),
                GroupTarget::Node(node) => self.offer_to_peer(node, &shared),
            };
            match outcome {
                ShareResult::Placed | ShareResult::Refused => return,
                ShareResult::Full => failure = outcome,
                ShareResult::NoMember => {}
            }
            tried.push(next);
            target = self.next_target(&shared, &tried);
        }
        failure.count_loss();
    }

    /// Takes an item from this node's lane in an outbox, and then offers its message. The claim comes
    /// first, so that the shard cannot pass the item to another node as well.
    pub(crate) fn claim_shared(
        self: &Arc<Self>,
        shard: ShardId,
        number: u64,
        shared: SharedMessage,
    ) {
        let target = OutboxTarget::Node(self.id.node, self.id.incarnation);
        let local = Arc::downgrade(self);
        let waiter = CommandWaiter::Claim(Box::new(Claim { local, shared }));
        self.propose(shard, &Command::Claim { target, number }, waiter);
    }

    fn next_target(&self, shared: &SharedMessage, tried: &[GroupTarget]) -> Option<GroupTarget> {
        let (qos, affinity) = (shared.message.qos, self.affinity_of(shared));
        self.routes
            .pick_group_target(&shared.filter, qos, tried, affinity)
    }

    fn affinity_of(&self, shared: &SharedMessage) -> Option<Affinity> {
        let (strategies, topic) = (&self.routes.strategies, &shared.message.topic);
        strategies.affinity(&shared.filter, &shared.publisher, topic)
    }

    fn offer_to_shard(&self, shard: ShardId, shared: SharedMessage) {
        let command = Command::PublishShared(command::PublishShared {
            expires_in_ms: shared.expires_in_ms(),
            client_id: shared.publisher,
            epoch: shared.epoch,
            filter: TopicFilter::clone(&shared.filter),
            message: shared.message,
        });
        let idle = shared.waiter.as_ref().map_or(Duration::ZERO, |it| it.idle);
        let waiter = match shared.waiter {
            // The shard responds as for a message to its sessions, and counts the losses itself.
            Some(SharedWaiter { mailbox, tag, .. }) => CommandWaiter::Connection {
                mailbox,
                tag,
                since: None,
            },
            None => CommandWaiter::Shared,
        };
        self.propose_delayed(self.delay_after(shard, idle), shard, &command, waiter);
    }

    /// Offers a message to the local connections, which take only QoS 0 in this way.
    pub(crate) fn offer_here(&self, shared: &SharedMessage) -> ShareResult {
        let is_fenced = |epoch| self.registry.is_fenced(&shared.publisher, epoch);
        if shared.epoch.is_some_and(is_fenced) {
            return ShareResult::Refused;
        }
        if shared.message.qos != Qos::AtMostOnce {
            return ShareResult::NoMember;
        }
        let live_message = LiveMessage {
            message: &shared.message,
            expires_at: shared.expires_at,
            retained_version: None,
            since: None,
        };
        self.registry
            .deliver_shared(&shared.filter, &live_message, self.affinity_of(shared))
    }

    /// Sends a QoS 0 message to a peer. A peer without an incarnation has no member.
    fn offer_to_peer(&self, node: NodeId, shared: &SharedMessage) -> ShareResult {
        let Some(link) = self.links.get(&node) else {
            return ShareResult::NoMember;
        };
        if link.is_full() {
            count::dropped_for_peer(node.0);
            return ShareResult::Placed;
        }
        let item = LiveShared {
            client_id: shared.publisher.as_str().to_owned(),
            epoch: shared.epoch.map_or(0, |epoch| epoch.0),
            filter: shared.filter.as_str().to_owned(),
            message: encode_message(&shared.message),
            expires_in_ms: shared.expires_in_ms(),
        };
        match link.send(ItemKind::Shared(item), shared.message.memory_bytes(), None) {
            Some(_) => ShareResult::Placed,
            None => ShareResult::NoMember,
        }
    }
}

/// Counts the loss if shard 0 has not queued a message for which no publisher waits.
pub(crate) fn count_unqueued(response: &Response) {
    if let Response::Published { rejected: true, .. } = response {
        ShareResult::Full.count_loss();
    } else if let Response::Published { matched: 0, .. } = response {
        ShareResult::NoMember.count_loss();
    }
}

/// A message in an outbox that this node has proposed to take.
#[derive(Debug)]
pub(crate) struct Claim {
    local: Weak<LocalIncarnation>,
    shared: SharedMessage,
}

impl Claim {
    /// Handles the shard's response, and offers the message if the claim has succeeded.
    pub(crate) fn answered(self, response: &Response) {
        if let (Response::Claimed { claimed: true }, Some(local)) = (response, self.local.upgrade())
        {
            local.share(self.shared, Some(GroupTarget::Node(local.id.node)));
        }
    }
}
