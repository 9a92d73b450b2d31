//! Applies reloaded ACL rules and credentials to an open connection.

use std::sync::Arc;

use codec::TopicFilter;
use tokio::sync::watch;

use crate::access::acl::Grant;
use crate::access::policy::AccessPolicy;
use crate::access::principal::Evidence;
use crate::connection::Connection;
use crate::connection::end::End;
use crate::metrics::causes::CloseCause;

impl Connection {
    /// Schedules a recheck if the policy has changed since the client was admitted.
    pub(super) fn check_policy_is_current(&self, access: &mut watch::Receiver<Arc<AccessPolicy>>) {
        let is_stale = !Arc::ptr_eq(&access.borrow_and_update(), &self.client.policy);
        if is_stale {
            access.mark_changed();
        }
    }

    /// Applies a new access policy.
    ///
    /// # Errors
    /// The new policy rejects the client or its will.
    pub(super) fn apply_policy(&mut self, policy: Arc<AccessPolicy>) -> Result<(), End> {
        let client = &mut self.client;
        let client_id = client.client_id.as_str();
        let admitted = client.principal.recheck(&policy, client_id, &client.origin);
        if let Evidence::Password(_) = client.principal.evidence {
            let user = client.principal.user().unwrap_or_default();
            client.principal.groups = policy.users.groups(user);
        }
        client.rights = client.principal.rights(&policy, client_id);
        client.policy = policy;
        let will = client.will_topic.as_ref();
        let is_will_denied = will.is_some_and(|topic| !client.rights.may_publish(topic));
        match admitted {
            Ok(()) if is_will_denied => {
                return Err(End::Revoked(CloseCause::Acl));
            }
            Ok(()) => {}
            // The will of a banned client is discarded too.
            Err(cause) if is_will_denied || cause == CloseCause::Banned => {
                return Err(End::Revoked(cause));
            }
            Err(cause) => return Err(End::closed(cause)),
        }
        let filters = self.local.registry.filters(self.client.holder.connection);
        self.recheck_subscriptions(filters.iter());
        Ok(())
    }

    /// Rechecks subscriptions that may have been granted under different ACL rules. Denied shared
    /// subscriptions are removed. If the client's rights are limited, the topic of every later
    /// delivery is checked: queued messages outlive their subscriptions, so the current
    /// subscriptions do not show what is queued.
    pub(super) fn recheck_subscriptions<'a>(
        &mut self,
        filters: impl Iterator<Item = &'a TopicFilter>,
    ) {
        self.filters_deliveries = self.client.rights.are_limited();
        if !self.filters_deliveries {
            return;
        }
        let mut ended = Vec::new();
        for filter in filters {
            // A message denied to one member would be lost for the whole group.
            if filter.is_shared() && self.client.rights.grant(filter) == Grant::Denied {
                ended.push(filter.clone());
            }
        }
        if !ended.is_empty() {
            tracing::info!(
                client_id = self.client.client_id.as_str(),
                count = ended.len(),
                "removing shared subscriptions denied by ACL rules"
            );
            self.end_subscriptions(ended);
        }
    }
}
