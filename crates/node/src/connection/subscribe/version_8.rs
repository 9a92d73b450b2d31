//! Protects a persistent session whose connection is older than cluster version 9.
//!
//! Its node serves its subscriptions at QoS 0, and its shard serves the others. Moving a topic from one to
//! the other would lose or repeat messages, so the client must first reconnect.

use codec::{Qos, TopicFilter};

use crate::connection::Connection;
use crate::connection::end::End;
use crate::metrics::causes::CloseCause;

impl Connection {
    /// Checks the filters of a SUBSCRIBE with their QoS, or those of an UNSUBSCRIBE without one.
    ///
    /// # Errors
    /// The packet may move a topic between the node and the shard.
    pub(super) fn check_planes<'a>(
        &self,
        changes: impl Iterator<Item = (&'a TopicFilter, Option<Qos>)>,
    ) -> Result<(), End> {
        let Some(shard) = self.session_store.shard(&self.broker, &self.client) else {
            return Ok(());
        };
        if !self.broker.cluster.logs_messages()
            || shard.with_machine(|it| it.serves_at_most_once(self.client.epoch))
        {
            return Ok(());
        }
        let mut existing = self
            .local
            .registry
            .subscriptions(self.client.holder.connection);
        existing.retain(|filter, _| !filter.is_shared());
        let at_most_once = Vec::from_iter(
            existing
                .iter()
                .filter(|(_, it)| it.options.qos == Qos::AtMostOnce),
        );
        for (filter, qos) in changes {
            let was_queued = existing
                .get(filter)
                .is_some_and(|it| it.options.qos != Qos::AtMostOnce);
            let is_queued =
                qos.is_some_and(|qos| qos.min(self.broker.config.mqtt.max_qos) != Qos::AtMostOnce);
            let overlaps = || {
                at_most_once
                    .iter()
                    .any(|(other, _)| router::overlap(other.as_str(), filter.as_str()))
            };
            if was_queued != is_queued && (qos == Some(Qos::AtMostOnce) || overlaps()) {
                return Err(End::closed(CloseCause::Upgrade));
            }
        }
        Ok(())
    }
}
