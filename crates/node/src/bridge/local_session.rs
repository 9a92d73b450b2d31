//! The session of a bridge in this cluster. It queues outgoing messages even if the remote broker
//! has never been reached, and does not expire while the bridge is configured.

use std::convert::Infallible;
use std::sync::Arc;

use codec::{
    Packet, RetainHandling, Subscription, SubscriptionOptions, TopicFilter, Unsubscribe, Utf8,
};
use raft_store::{Machine, SessionView};
use tokio::net::UnixStream;
use tokio::time::sleep;

use super::client::Link;
use super::error::BridgeError;
use super::{BridgeTask, POLL_INTERVAL, SUBSCRIBE_ID, subscribe};
use crate::cluster::session_purge;
use crate::config::Direction;
use crate::connection;
use crate::transport::dial::Stream;
use crate::transport::{Origin, Transport};

/// An outgoing session is subscribed to this filter until the remote broker has had a clean start.
const NEW_SESSION_FILTER: &str = "$bridge/new";

impl BridgeTask {
    fn with_machine<T>(&self, read: impl FnOnce(&Machine) -> Option<T>) -> Option<T> {
        let shard = self.broker.shard_of(&self.client_id);
        self.broker.shards.shard(shard)?.with_machine(read)
    }

    fn session(&self) -> Option<SessionView> {
        self.with_machine(|machine| machine.session_view(&self.client_id))
    }

    fn filters(&self) -> Vec<TopicFilter> {
        let subscriptions = self.with_machine(|machine| machine.subscriptions_of(&self.client_id));
        let subscriptions = subscriptions.into_iter().flatten();
        subscriptions.map(|(filter, _)| filter).collect()
    }

    /// Returns whether the remote broker has yet to get a clean start for this session.
    pub(super) fn has_new_session(&self) -> bool {
        let filters = self.filters();
        filters.is_empty() || filters.iter().any(|it| it.as_str() == NEW_SESSION_FILTER)
    }

    /// Creates the session of outgoing messages, and renews a session that is halfway to its expiry.
    pub(super) async fn prepare_session(&self) -> Result<(), BridgeError> {
        self.reclaim_session().await;
        let can_persist = self.broker.config.mqtt.session_expiry_max_s > 0;
        let is_missing =
            can_persist && self.direction == Direction::Out && self.filters().is_empty();
        let stored = self.session().and_then(|session| session.stored);
        let is_expiring = stored.is_some_and(|stored| {
            let half_ms = u64::from(stored.session_expiry_interval_s).saturating_mul(500);
            stored.expires_in_ms.is_some_and(|left| left < half_ms)
        });
        if !is_missing && !is_expiring {
            return Ok(());
        }
        let mut link = Link::open(self.open_local()?, self.connect(true, false)?).await?;
        if is_missing {
            // Retained messages are requested once they can be forwarded.
            let (_, topics) = self.subscriptions(RetainHandling::DoNotSend)?;
            let mark = TopicFilter::try_from(NEW_SESSION_FILTER).map(|filter| Subscription {
                filter,
                options: SubscriptionOptions::default(),
            });
            let subscriptions = mark.into_iter().chain(topics).collect();
            link.request(&subscribe(SUBSCRIBE_ID, subscriptions))
                .await?;
        }
        Ok(())
    }

    /// Keeps the session alive while the bridge is not connected. Never returns.
    pub(super) async fn keep_session(&self) -> Infallible {
        loop {
            sleep(POLL_INTERVAL).await;
            if self.runs_on_this_node()
                && let Err(error) = self.prepare_session().await
            {
                tracing::debug!(name = self.bridge.name, %error, "failed to renew the bridge's session");
            }
        }
    }

    /// Removes the subscriptions of the outgoing session that are not `wanted`.
    pub(super) async fn unsubscribe_others(
        &self,
        link: &mut Link,
        wanted: &[Subscription],
    ) -> Result<(), BridgeError> {
        let mut filters = self.filters();
        filters.retain(|filter| wanted.iter().all(|wanted| wanted.filter != *filter));
        if filters.is_empty() {
            return Ok(());
        }
        let unsubscribe = Unsubscribe {
            packet_id: SUBSCRIBE_ID,
            user_properties: Vec::new(),
            filters,
        };
        link.request(&Packet::Unsubscribe(unsubscribe)).await
    }

    /// Ends a session that a client created under the bridge's client ID, which earlier releases
    /// allow. It would lock the bridge out, or add its subscriptions to those of the bridge.
    async fn reclaim_session(&self) {
        let broker = &self.broker;
        let (Some(view), Some(local)) = (self.session(), broker.serving()) else {
            return;
        };
        let user = view.owner.as_ref().map(Utf8::as_str);
        if user
            == Origin::of_bridge(&self.bridge.name)
                .certificate_identity
                .as_deref()
        {
            return;
        }
        let client_id = self.client_id.as_str();
        tracing::warn!(
            client_id,
            user,
            "ending a session that uses the client ID of a bridge"
        );
        if let Err(error) = session_purge::purge(broker, &local, &view).await {
            tracing::warn!(client_id, %error, "failed to end session");
        }
    }

    /// Opens a byte stream to this node over a socket pair.
    pub(super) fn open_local(&self) -> Result<Box<dyn Stream>, BridgeError> {
        let (ours, theirs) = UnixStream::pair().map_err(BridgeError::SocketPair)?;
        let origin = Origin::of_bridge(&self.bridge.name);
        let broker = Arc::clone(&self.broker);
        let deadline = tokio::time::Instant::now() + broker.config.mqtt.connect_timeout;
        self.broker.drain.spawn(async move {
            let transport = Transport::Unix(theirs);
            let accepted = Box::pin(connection::accept(broker, transport, origin, deadline)).await;
            if let Some(connection) = accepted.map(Box::new) {
                connection.serve().await;
            }
        });
        Ok(Box::new(ours))
    }
}
