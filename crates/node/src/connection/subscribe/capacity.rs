//! Decides whether the cluster has the memory and the disk space for a subscription.

use codec::TopicFilter;
use session::excess_bytes;

use crate::connection::Connection;
use crate::connection::session_store::SessionStore;
use crate::resources::overload::{Request, SessionKind};

impl Connection {
    /// Returns whether memory and disk space allow a subscription. One that the session has
    /// does not grow the state, and the configuration bounds those of a bridge.
    pub(super) fn has_resources_for(&mut self, filter: &TopicFilter) -> bool {
        let kind = match &self.session_store {
            SessionStore::Hosted(_) => SessionKind::Hosted,
            SessionStore::Transient(_) => SessionKind::Transient,
        };
        let restorable = self.subscriptions.restorable;
        let shortage = self.broker.resources.shortage(kind);
        if let Some(resource) = shortage.filter(|_| !self.client.origin.is_bridge) {
            let exists = self.is_subscribed(filter);
            let is_restored = restorable > 0 && self.broker.resources.admits_restoring(kind);
            // Each repetition would add a read that waits for the client.
            if self.retained.is_requested(filter) || !(exists || is_restored) {
                resource.count_rejection(Request::Subscription);
                return false;
            }
            if exists {
                return true;
            }
        }
        self.subscriptions.restorable = restorable.saturating_sub(1);
        true
    }

    /// Returns whether the session is subscribed to exactly this filter.
    fn is_subscribed(&self, filter: &TopicFilter) -> bool {
        match &self.session_store {
            SessionStore::Hosted(_) => self
                .broker
                .resources
                .has_subscription(&self.client.client_id, filter),
            SessionStore::Transient(session) => session.subscription(filter).is_some(),
        }
    }

    /// Returns the [`excess_bytes`] that a subscription adds. The configuration bounds those of a bridge.
    pub(super) fn added_filter_bytes(&self, filter: &TopicFilter) -> usize {
        let excess = excess_bytes(filter);
        if excess == 0 || self.client.origin.is_bridge || self.is_subscribed(filter) {
            return 0;
        }
        excess
    }
}
