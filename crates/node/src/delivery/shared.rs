//! One message for one member of a shared subscription (section 4.8.2).
//!
//! A message of QoS 1 or 2 goes to a place: to a shard, whose answer settles it, or to the
//! connections of a node. What went to a node is *held* here until the member there has
//! acknowledged it; if the member or its node goes first, the message goes to another place.
//! Whoever picks a place may be late: a place without a member says so, and the next one is asked.
//!
//! Nothing here waits; outcomes come from the place, in any order.

use std::sync::{Arc, Weak};

use codec::{ClientId, Message, Qos, Timestamp, TopicFilter};
use raft_store::{
    Command, Epoch, Incarnation, NodeId, OutboxTarget, Refusal, Response, ShardId, encode_message,
    model::command,
};
use router::Affinity;

use crate::base::clock;
use crate::base::proto::live_item::Kind as ItemKind;
use crate::base::proto::{LiveShared, SharedOutcome, SharedOutcomeKind};
use crate::delivery::incarnation::{IncarnationId, LocalIncarnation};
use crate::delivery::mailbox::{Mail, Mailbox};
use crate::delivery::registry::LiveMessage;
use crate::delivery::shared_choice::Place;
use crate::delivery::shared_in_flight::HeldItem;
use crate::delivery::waiter::CommandWaiter;
use crate::metrics::causes::LossCause;
use crate::metrics::count;

/// What a held message costs besides its own bytes.
const OVERHEAD_BYTES: usize = 128;

/// A message on its way to one member.
#[derive(Debug)]
pub(crate) struct SharedMessage {
    /// The client that published the message.
    publisher: ClientId,
    /// Its connection, until a member has the message; then this node answers for it.
    epoch: Option<Epoch>,
    /// Topic Filter of the shared subscription.
    filter: Arc<TopicFilter>,
    /// The message, which pins no read buffer.
    message: Message,
    /// When it expires, by this node's clock.
    expires_at: Option<Timestamp>,
    /// The publisher, while it must be told.
    waiter: Option<SharedWaiter>,
    /// Places that had no member.
    tried: Vec<Place>,
    /// A member had no room.
    full: bool,
}

/// A connection that waits until a member has its message.
#[derive(Debug)]
pub(crate) struct SharedWaiter {
    /// Mailbox of the connection that waits.
    pub(crate) mailbox: Arc<Mailbox>,
    /// Its own name for the publish.
    pub(crate) tag: u64,
}

/// What became of a message for a shared subscription, as its publisher is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShareResult {
    /// A member has it, or a shard or node answers for it.
    Placed,
    /// The group has no member.
    NoMember,
    /// Every member's queue is full.
    Full,
    /// The publisher's connection was replaced, or this incarnation is over.
    Refused(Refusal),
}

/// Names a held message to the node where its member is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SharedOrigin {
    /// The incarnation that holds it.
    pub(crate) holder: IncarnationId,
    /// The message's number at its holder.
    pub(crate) number: u64,
}

impl SharedMessage {
    /// A message that this node hands on by its own right: its publisher was acknowledged.
    pub(crate) fn owned(
        publisher: ClientId,
        filter: Arc<TopicFilter>,
        message: Message,
        expires_at: Option<Timestamp>,
    ) -> Self {
        Self {
            publisher,
            epoch: None,
            filter,
            message,
            expires_at,
            waiter: None,
            tried: Vec::new(),
            full: false,
        }
    }

    /// A message that a connection publishes; `waiter` is told what became of it.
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

    /// What it costs to keep.
    pub(crate) fn bytes(&self) -> usize {
        self.message.size().saturating_add(OVERHEAD_BYTES)
    }

    /// A member has it: from now on this node answers for it.
    pub(crate) fn placed(&mut self) -> Option<SharedWaiter> {
        self.epoch = None;
        self.waiter.take()
    }

    /// Ends the way of this message.
    fn finish(mut self, outcome: ShareResult) {
        tell(self.waiter.take(), outcome);
    }

    /// There is nobody left to ask.
    fn give_up(mut self) {
        let (outcome, reason) = if self.full {
            (ShareResult::Full, LossCause::QueueFull)
        } else {
            (ShareResult::NoMember, LossCause::NoMember)
        };
        match self.waiter.take() {
            Some(waiter) => tell(Some(waiter), outcome),
            None => count::dropped(reason),
        }
    }
}

fn tell(waiter: Option<SharedWaiter>, outcome: ShareResult) {
    if let Some(SharedWaiter { mailbox, tag }) = waiter {
        mailbox.push(Mail::Shared { tag, outcome });
    }
}

impl LocalIncarnation {
    /// Hands a message to `place`, or to the next one that has a member. Never waits.
    pub(crate) fn share(self: &Arc<Self>, mut shared: SharedMessage, place: Option<Place>) {
        let mut place = place;
        loop {
            if shared
                .expires_at
                .is_some_and(|expires_at| expires_at <= clock::timestamp())
            {
                count::dropped(LossCause::Expired);
                return shared.finish(ShareResult::Placed);
            }
            let Some(next) = place else {
                return shared.give_up();
            };
            shared.tried.push(next);
            let back = match next {
                Place::Shard(shard) => {
                    self.offer_to_shard(shard, shared);
                    None
                }
                Place::Node(node) if node == self.id.node => self.offer_here(shared),
                Place::Node(node) => self.offer_to_peer(node, shared),
            };
            let Some(back) = back else { return };
            shared = back;
            place = self.next_place(&shared);
        }
    }

    fn next_place(&self, shared: &SharedMessage) -> Option<Place> {
        let (qos, affinity) = (shared.message.qos, self.affinity_of(shared));
        self.routes
            .shared_place(&shared.filter, qos, &shared.tried, affinity)
    }

    fn affinity_of(&self, shared: &SharedMessage) -> Option<Affinity> {
        let strategies = &self.routes.strategies;
        strategies.affinity(&shared.filter, &shared.publisher, &shared.message.topic)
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
        let offer = ShardOffer {
            local: Arc::downgrade(self),
            shared,
        };
        self.propose(shard, &command, CommandWaiter::Shared(Box::new(offer)));
    }

    /// To a connection of this node. Returned: there is none that takes it.
    fn offer_here(self: &Arc<Self>, mut shared: SharedMessage) -> Option<SharedMessage> {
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
        let number = {
            // Held before it is handed over: the member may be faster than this thread.
            let mut held = self.held.lock();
            let number = held.next_number();
            shared.tried.shrink_to_fit();
            let at = self.id;
            held.insert(number, HeldItem { shared, at });
            number
        };
        let origin = SharedOrigin {
            holder: self.id,
            number,
        };
        let taken = self
            .registry
            .deliver_shared(&filter, &live_message, Some(origin), affinity);
        match taken {
            SharedTaken::Placed => {
                self.note_placed(number, self.id);
                None
            }
            SharedTaken::NoMember => self.held.take(number, self.id),
            SharedTaken::Full => {
                let mut back = self.held.take(number, self.id)?;
                back.full = true;
                Some(back)
            }
        }
    }

    /// To a connection of a peer, which says what became of it. Returned: the peer has no
    /// incarnation.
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
        let bytes = shared.message.size();
        // The lock is kept while the item is queued, so that what is held knows which incarnation
        // it went to before that incarnation can be declared over.
        let mut table = self.held.lock();
        let number = if held { table.next_number() } else { 0 };
        let item = LiveShared {
            number,
            client_id: shared.publisher.as_str().to_owned(),
            epoch: shared.epoch.map_or(0, |epoch| epoch.0),
            filter: shared.filter.as_str().to_owned(),
            message: encode_message(&shared.message),
            expires_in_ms: shared.expires_at.map(left),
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

    fn note_placed(&self, number: u64, at: IncarnationId) {
        let waiter = {
            let mut held = self.held.lock();
            held.get_mut(number, at).and_then(SharedMessage::placed)
        };
        tell(waiter, ShareResult::Placed);
    }

    /// What a place says of a message that it was handed.
    pub(crate) fn on_shared(
        self: &Arc<Self>,
        number: u64,
        at: IncarnationId,
        kind: SharedOutcomeKind,
    ) {
        if kind == SharedOutcomeKind::Placed {
            return self.note_placed(number, at);
        }
        let Some(mut shared) = self.held.take(number, at) else {
            return;
        };
        match kind {
            SharedOutcomeKind::Placed | SharedOutcomeKind::Done => {
                return shared.finish(ShareResult::Placed);
            }
            SharedOutcomeKind::Refused => {
                return shared.finish(ShareResult::Refused(Refusal::StaleEpoch));
            }
            SharedOutcomeKind::Unspecified | SharedOutcomeKind::NoMember => {}
            SharedOutcomeKind::Full => shared.full = true,
            // Its member is gone; another one at the same place may not be.
            SharedOutcomeKind::Returned => shared.tried.clear(),
        }
        self.share_again(shared);
    }

    /// An incarnation of a node is over, and the members there with it. A QoS 2 message may have
    /// been sent to one of them: nobody else must get it [MQTT-4.8.2-5].
    pub(crate) fn on_shared_incarnation_ended(self: &Arc<Self>, node: NodeId, ended: Incarnation) {
        let back = self.held.lock().take_all(node, ended);
        self.held.drained.notify_waiters();
        for mut shared in back {
            if shared.message.qos == Qos::ExactlyOnce {
                count::dropped(LossCause::SessionEnded);
                shared.finish(ShareResult::Placed);
                continue;
            }
            shared.tried.clear();
            self.share_again(shared);
        }
    }

    fn share_again(self: &Arc<Self>, shared: SharedMessage) {
        let place = self.next_place(&shared);
        self.share(shared, place);
    }

    /// Tells the incarnation that holds a message what became of it here.
    pub(crate) fn report_shared(self: &Arc<Self>, origin: SharedOrigin, kind: SharedOutcomeKind) {
        if origin.holder.node == self.id.node {
            if origin.holder == self.id {
                self.on_shared(origin.number, self.id, kind);
            }
            return;
        }
        let Some(link) = self.links.get(&origin.holder.node) else {
            return;
        };
        let outcome = SharedOutcome {
            incarnation: origin.holder.incarnation.0,
            number: origin.number,
            kind: kind.into(),
        };
        link.send(ItemKind::SharedOutcome(outcome), OUTCOME_BYTES, None);
    }
}

/// What a report counts for in a peer's queue.
const OUTCOME_BYTES: usize = 32;

/// Whether a connection of this node took a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SharedTaken {
    /// A member took the message.
    Placed,
    /// There is none in the group that takes this QoS from a node.
    NoMember,
    /// All that there are have full mailboxes.
    Full,
}

/// A message that was offered to a shard.
#[derive(Debug)]
pub(crate) struct ShardOffer {
    local: Weak<LocalIncarnation>,
    shared: SharedMessage,
}

impl ShardOffer {
    /// Takes the shard's answer to the message.
    pub(crate) fn answered(self, response: &Response) {
        let Self { local, mut shared } = self;
        match response {
            Response::Published { matched, rejected } => {
                if *matched > 0 && !rejected {
                    return shared.finish(ShareResult::Placed);
                }
                shared.full |= *rejected;
                // Without its incarnation nobody waits for the message any more.
                if let Some(local) = local.upgrade() {
                    local.share_again(shared);
                }
            }
            Response::Refused(refusal) => shared.finish(ShareResult::Refused(*refusal)),
            Response::Done
            | Response::NodeUp { .. }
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
                tracing::error!(?response, "a shard's answer makes no sense");
                shared.give_up();
            }
        }
    }
}

/// An item of an outbox lane of this node, for a member of a shared subscription.
#[derive(Debug)]
pub(crate) struct Claimed {
    local: Weak<LocalIncarnation>,
    shared: SharedMessage,
}

impl Claimed {
    /// Asks the shard for the item: from its answer on this node answers for the message.
    pub(crate) fn claim(
        local: &Arc<LocalIncarnation>,
        shard: ShardId,
        target: OutboxTarget,
        number: u64,
        shared: SharedMessage,
    ) {
        let claimed = Self {
            local: Arc::downgrade(local),
            shared,
        };
        let command = Command::Claim { target, number };
        local.propose(shard, &command, CommandWaiter::Claim(Box::new(claimed)));
    }

    /// Takes the shard's answer: if it gives the item up, this node hands the message to a member.
    pub(crate) fn answered(self, response: &Response) {
        if let (Response::Claimed { claimed: true }, Some(local)) = (response, self.local.upgrade())
        {
            let here = Place::Node(local.id.node);
            local.share(self.shared, Some(here));
        }
    }
}

#[cfg(test)]
mod tests {
    use codec::{MessageProperties, TopicName};

    use super::*;

    /// From then on this node hands it on by its own right, whatever becomes of its publisher.
    #[test]
    fn a_placed_message_is_this_nodes_own() {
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
