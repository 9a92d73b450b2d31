//! A temporary subscription in this cluster, for the admin API. It connects as a bridge does, so it needs
//! no credentials. It is an ordinary QoS 0 subscriber, so its stream must be read without delay.

use std::sync::Arc;

use codec::{
    Connect, Packet, ProtocolVersion, Publish, RetainHandling, Subscribe, Subscription,
    SubscriptionOptions, TopicFilter, Utf8,
};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};

use super::client::{Link, Role};
use super::local_session::open_local;
use super::subscriber::packet_ids;
use crate::access::reserved;
use crate::cluster::broker::Broker;

/// Subscribes to a filter, and returns the messages that are published from now on.
pub(crate) fn subscribe(
    broker: Arc<Broker>,
    filter: TopicFilter,
) -> BoxFuture<'static, Option<BoxStream<'static, Publish>>> {
    async move {
        let link = open(&broker, filter).await?;
        Some(stream::unfold(link, next_message).boxed())
    }
    .boxed()
}

async fn open(broker: &Arc<Broker>, filter: TopicFilter) -> Option<Link> {
    let client_id = format!("{}/tail/{:08x}", reserved::ADMIN, rand::random::<u32>());
    let connect = Connect {
        clean_start: true,
        keep_alive_s: 0,
        ..Connect::new(
            ProtocolVersion::V5,
            Utf8::try_from(client_id.as_str()).ok()?,
        )
    };
    let stream = open_local(broker, reserved::ADMIN).ok()?;
    let mut link = Link::open(stream, connect, Role::Client).await.ok()?;
    let options = SubscriptionOptions {
        retain_as_published: true,
        retain_handling: RetainHandling::DoNotSend,
        ..SubscriptionOptions::default()
    };
    let subscribe = Packet::Subscribe(Subscribe {
        packet_id: packet_ids().next()?,
        subscription_identifier: None,
        user_properties: Vec::new(),
        subscriptions: vec![Subscription { filter, options }],
    });
    let reasons = link.request(&subscribe).await.ok()?;
    reasons
        .iter()
        .all(|reason| !reason.is_error())
        .then_some(link)
}

async fn next_message(mut link: Link) -> Option<(Publish, Link)> {
    // `mqtt.keep_alive_max` may require pings.
    let keep_alive_s = link.connack.server_keep_alive.unwrap_or(u16::MAX);
    let interval = std::time::Duration::from_secs(keep_alive_s.into()) / 2;
    loop {
        if link.unused_for() >= interval {
            link.enqueue(&Packet::Pingreq).ok()?;
        }
        if let Ok(received) = tokio::time::timeout(interval / 2, link.progress(true)).await
            && let Some(Packet::Publish(publish)) = received.ok()?
        {
            return Some((publish, link));
        }
    }
}
