//! Acts on which subscriptions of a SUBSCRIBE are new, once the session has added them.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use codec::{Qos, RetainHandling, TopicFilter};
use raft_store::Machine;
use session::Subscription;
use session::sender::{Input, SubscriptionChange};

use super::pending::Pending;
use crate::connection::Connection;

impl Connection {
    /// Returns the options with which a requested subscription is created.
    pub(super) fn effective_options(
        &self,
        wanted: &codec::Subscription,
    ) -> codec::SubscriptionOptions {
        let mut options = wanted.options;
        options.qos = options.qos.min(self.broker.config.mqtt.max_qos);
        if self.wire.decoder.is_bridge() {
            // A bridge must not get its own messages back, and must see the RETAIN flag as
            // published. MQTT 5.0 has options for both, but No Local is not allowed on a
            // shared subscription.
            options.no_local = !wanted.filter.is_shared();
            options.retain_as_published = true;
        }
        options
    }

    /// Records that a subscription is about to be removed, or replaced by one at QoS 0.
    pub(super) fn record_lowering(&mut self, filter: &TopicFilter) {
        let before = self
            .local
            .registry
            .subscription(self.client.holder.connection, filter);
        self.has_lowered_qos |= before.is_some_and(|it| it.options.qos != Qos::AtMostOnce);
    }

    /// Applies the changes that the shard of a hosted session has made to its subscriptions, where `None`
    /// is a removal. `requested` is the tag of their packet, and the deliveries below the rank `from`
    /// predate them.
    pub(super) fn change_in_registry<'a>(
        &mut self,
        changes: impl Iterator<Item = (&'a TopicFilter, Option<&'a Subscription>)>,
        requested: u64,
        from: u64,
    ) {
        let applied = self.tag();
        let (registry, connection) = (&self.local.registry, self.client.holder.connection);
        let mut unshared = Vec::new();
        for (filter, subscription) in changes {
            if !filter.is_shared() {
                let before = registry.subscription(connection, filter);
                let after = subscription.map(|it| it.options.qos);
                unshared.push((filter, before.map(|it| it.options.qos), after));
            }
            match subscription {
                Some(subscription) => drop(registry.subscribe(connection, filter, subscription)),
                None => registry.unsubscribe(connection, filter),
            }
        }
        // Read after the changes, so that the node matches every newer value against them.
        let shards = self.broker.cluster.shards.iter();
        let versions: Arc<[u64]> = shards
            .map(|shard| shard.with_machine(Machine::newest_retained_version))
            .collect();
        for (filter, before, after) in unshared {
            let change = SubscriptionChange {
                // The filter of an UNSUBSCRIBE would keep the whole read buffer in memory.
                filter: if after.is_some() {
                    filter.clone()
                } else {
                    filter.detached()
                },
                before,
                after,
                from,
                requested,
                applied,
                versions: Arc::clone(&versions),
            };
            self.sender.record_subscription(self.now, change);
        }
    }

    /// Returns the rank of a hosted session's next delivery: its position without the loans before it.
    pub(super) fn next_rank(&self) -> u64 {
        let Some(shard) = self.session_store.shard(&self.broker, &self.client) else {
            return 0;
        };
        let client_id = &self.client.client_id;
        let rank = shard.with_machine(|machine| {
            // The sender has yet to learn of these loans.
            let unseen = machine.unsent_loans(client_id, self.sender.assigned());
            let loans = self.sender.loans() + u64::try_from(unseen).ok()?;
            machine.next_position(client_id)?.checked_sub(loans)
        });
        // Without a session, no delivery counts as new.
        rank.unwrap_or(u64::MAX)
    }

    /// Drops the reads with Retain Handling 1 of subscriptions that `existed` [MQTT-3.3.1-10], and tells
    /// the sender which are new. Returns the subscriptions.
    pub(super) fn on_subscribed(
        &mut self,
        tag: u64,
        existed: &[bool],
    ) -> Vec<(TopicFilter, Subscription)> {
        // With Retain As Published, the sender would take the copy of an earlier read for a live one.
        let has_earlier_copies = self.retained.may_read_unsubscribed();
        let Some(Pending::Subscribe {
            accepted,
            from,
            ended,
            ..
        }) = self.subscriptions.pending.get_mut(&tag)
        else {
            return Vec::new();
        };
        let (accepted, from, ended) = (mem::take(accepted), *from, mem::take(ended));
        let (mut seen, mut unread, mut created) =
            (BTreeSet::new(), BTreeSet::new(), BTreeMap::new());
        for ((filter, Subscription { options, .. }), existed) in accepted.iter().zip(existed) {
            // A subscription created earlier in the same SUBSCRIBE counts as new, but is read twice.
            if !seen.insert(filter) {
                created.remove(filter);
            } else if !existed {
                created.insert(filter, options.retain_as_published);
            } else if options.retain_handling == RetainHandling::SendIfNew {
                unread.insert(filter);
            }
        }
        self.retained.skip(tag, &unread);
        let mut filters = Vec::new();
        for filter in self.retained.current_filters(tag) {
            if let Some(&keeps_retain) = created.get(filter)
                && !(keeps_retain && has_earlier_copies)
            {
                filters.push((filter.clone(), keeps_retain));
            }
        }
        let replaced = accepted
            .iter()
            .zip(existed)
            .filter(|(_, existed)| **existed);
        let gone = replaced.map(|((filter, _), _)| filter.clone()).collect();
        self.inform_sender(Input::SubscriptionsChanged { gone });
        if !filters.is_empty() {
            self.inform_sender(Input::Subscribed {
                read: tag,
                from: from.saturating_add(self.sender.loans()),
                filters,
                ended,
            });
        }
        accepted
    }
}
