//! ACL checks for publishing and receiving messages.

use codec::{Publish, TopicName};

use crate::connection::Connection;
use crate::metrics::count::{self, AclAction};

impl Connection {
    /// Returns whether the ACL rules allow the client to publish to `topic`.
    pub(super) fn may_publish(&self, topic: &TopicName, publish: &Publish) -> bool {
        let rights = &self.client.rights;
        !rights.are_limited()
            || count::acl_check(
                AclAction::Publish,
                rights.may_publish(topic, publish.qos, publish.retain),
            )
    }

    /// Returns whether the ACL rules allow the client to receive messages on `topic`. The rules are
    /// evaluated only if they may deny part of a subscription.
    pub(super) fn may_receive(&self, topic: &TopicName) -> bool {
        !self.filters_deliveries
            || count::acl_check(AclAction::Receive, self.client.rights.may_receive(topic))
    }
}
