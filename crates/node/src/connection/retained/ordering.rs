//! Applies the rules of `order.rs` to the messages that a connection sends.

use codec::{Qos, TopicName};
use raft_store::QueueExtent;
use router::covers;
use session::{Body, Delivery, Resend, StoredMessage};

use super::order::Age;
use crate::connection::Connection;
use crate::connection::session_store::SessionStore;
use crate::metrics::causes::LossCause;
use crate::metrics::count;

/// Held messages take at most this size, and this fraction of the connection's queue limits.
const HELD_BYTES_MAX: usize = 16 << 20;
const HELD_SHARE_DIVISOR: usize = 4;

impl Connection {
    /// Returns the state of the session's queue, and the first position that was not sent here.
    pub(super) fn queue_extent(&self) -> QueueExtent {
        let hosted = match &self.session_store {
            SessionStore::Transient(session) => return QueueExtent::of_session(session),
            SessionStore::Hosted(hosted) => hosted,
        };
        let (client_id, sent) = (&self.client.client_id, hosted.sent_position);
        let shard = self.broker.shards.shard(self.client.shard);
        let extent = shard.and_then(|it| it.with_machine(|it| it.queue_extent(client_id, sent)));
        let mut extent = extent.unwrap_or_default();
        if let Some(Resend::Publish { position, .. }) = hosted.resend.front() {
            extent.first_unsent = extent.first_unsent.min(*position);
        }
        extent
    }

    /// Returns whether an older version of a retained topic is still on its way to the sessions of
    /// this client's shard.
    pub(super) fn is_fanning_out(&self, topic: &TopicName, version: u64) -> bool {
        let shard = match self.session_store {
            SessionStore::Hosted(_) => self.broker.shards.shard(self.client.shard),
            SessionStore::Transient(_) => None,
        };
        shard.is_some_and(|shard| shard.with_machine(|it| it.has_older_fan_out(topic, version)))
    }

    /// Sends a QoS 0 delivery, or holds it behind the older values of its topic.
    pub(in crate::connection) fn send_in_order(&mut self, delivery: Delivery, granted: Qos) {
        let Body::Here(stored) = &delivery.body else {
            return;
        };
        let may_overtake = stored.retained_version.is_some() && granted != Qos::AtMostOnce;
        let order = self.retained.order.as_ref();
        if !may_overtake && !order.is_some_and(|order| order.holds(&stored.message.topic)) {
            return self.send_at_most_once(&delivery);
        }
        self.hold(delivery, None);
    }

    /// Holds a QoS 0 delivery until the session has sent the positions below `mark`; by default,
    /// everything that it has now.
    pub(super) fn hold(&mut self, delivery: Delivery, mark: Option<u64>) {
        // Holding tracks the topic anew, so decide first whether its eviction matters.
        if let Body::Here(stored) = &delivery.body
            && self.drop_if_superseded(&delivery, stored)
        {
            return;
        }
        let order = self.retained.order.get_or_insert_default();
        let is_next = !order.has_unmarked();
        let dropped = order.hold(delivery);
        if is_next && mark.is_some() {
            order.mark(|_| mark);
        }
        count::dropped_many(LossCause::Superseded, u64::try_from(dropped).unwrap_or(0));
        if is_next {
            self.advance_held();
        }
        self.release_excess();
    }

    /// Sends the oldest held messages early while they take too much space. They may then overtake
    /// an older value, which is better than closing a client that reads.
    fn release_excess(&mut self) {
        let limits = self.mailbox.limits();
        let messages_max = limits.messages_max / HELD_SHARE_DIVISOR;
        let bytes_max = match self.broker.pressure.budget.is_tight() {
            true => 0,
            false => HELD_BYTES_MAX.min(limits.bytes_max / HELD_SHARE_DIVISOR),
        };
        while let Some(order) = &mut self.retained.order
            && (order.backlog().messages > messages_max || order.backlog().bytes > bytes_max)
            && let Some((delivery, is_outdated)) = order.release_early()
        {
            if is_outdated {
                count::dropped(LossCause::Superseded);
            } else {
                self.send_at_most_once(&delivery);
            }
        }
    }

    /// Marks the held messages whose older values are all in the session, and sends those that are
    /// due.
    pub(in crate::connection) fn advance_held(&mut self) {
        let Some(mut order) = self.retained.order.take_if(|it| it.backlog().messages > 0) else {
            return;
        };
        // A page of stored copies that is in flight has no positions yet.
        let is_delivering = self.retained.reads.iter().any(|read| read.delivering);
        let mut extent = None;
        order.mark(|delivery| {
            let Body::Here(stored) = &delivery.body else {
                return Some(0);
            };
            let is_pending = |version| self.is_fanning_out(&stored.message.topic, version);
            let is_ready = !is_delivering && !stored.retained_version.is_some_and(is_pending);
            is_ready.then(|| extent.insert(self.queue_extent()).end)
        });
        self.retained.order = Some(order);
        let extent = extent.unwrap_or_else(|| self.queue_extent());
        self.release_held(extent.first_unsent);
    }

    /// Sends the held messages that precede the delivery at this position.
    pub(in crate::connection) fn release_held(&mut self, position: u64) {
        while let Some(held) = (self.retained.order.as_mut()).and_then(|it| it.release(position)) {
            self.send_at_most_once(&held);
        }
    }

    /// Returns whether a delivery must not be sent, because the client has a newer value of its
    /// retained topic. Counts it if so.
    pub(in crate::connection) fn drop_if_superseded(
        &self,
        delivery: &Delivery,
        stored: &StoredMessage,
    ) -> bool {
        let is_superseded = delivery.share.is_none() && self.is_superseded(delivery.qos, stored);
        if is_superseded {
            count::dropped(LossCause::Superseded);
        }
        is_superseded
    }

    fn is_superseded(&self, qos: Qos, stored: &StoredMessage) -> bool {
        let (Some(order), Some(version)) = (&self.retained.order, stored.retained_version) else {
            return false;
        };
        let topic = &stored.message.topic;
        let shard = self.broker.shard_of_topic(topic);
        match (order.age(topic, shard, version), qos) {
            (Age::Superseded(_), Qos::AtMostOnce) => true,
            (Age::Unknown, Qos::AtMostOnce) => self.broker.shards.shard(shard).is_some_and(|it| {
                it.with_machine(|machine| machine.retained_version(topic)) > Some(version)
            }),
            // At QoS 1 and 2, only a message that predates the session's only subscription to the
            // topic may be dropped.
            (Age::Superseded(Some(copy)), _) => {
                copy.created_by > Some(self.retained.unsubscribed_at)
                    && self.count_subscriptions_to(topic) == 1
            }
            (Age::Superseded(None) | Age::Unknown | Age::Current, _) => false,
        }
    }

    fn count_subscriptions_to(&self, topic: &TopicName) -> usize {
        let filters = self.local.registry.filters(self.client.holder.connection);
        let ordinary = filters.iter().filter(|filter| !filter.is_shared());
        (ordinary.filter(|filter| covers(filter.as_str(), topic.as_str()))).count()
    }

    /// Records that a value of a retained topic was sent.
    pub(in crate::connection) fn record_sent_version(&mut self, stored: &StoredMessage) {
        if let Some(version) = stored.retained_version {
            let order = self.retained.order.get_or_insert_default();
            order.record_sent(&stored.message.topic, version);
        }
    }
}
