//! Delivers a message to the local subscribers that receive it on the live plane.

use std::sync::Arc;
use std::time::Duration;

use codec::{ClientId, Qos, TopicName};
use raft_store::{CloseReason, ConnectionId};
use router::Match;
use session::{Body, Delivery, effective_qos};

use super::{LiveConnection, LiveMessage, LiveTable, Registry};
use crate::delivery::mailbox::{LiveOutcome, Mail, Mailbox};
use crate::delivery::postponed::Pacing;
use crate::metrics::causes::LossCause;
use crate::metrics::count;
use crate::metrics::count::losses::{self, Direction, Loss};

/// How often a paused publisher checks whether its postponed messages were delivered.
const POSTPONED_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Where a message comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Publisher(Pacing),
    /// The postponed messages, with its number there.
    Postponed(u64),
}

/// The result of delivering a message on the live plane.
#[derive(Debug, Default)]
pub(crate) struct Delivered {
    /// The message was a broadcast, and its publisher must wait for the next round.
    pub(crate) must_pause: bool,
    /// Number of local sessions that matched.
    pub(crate) matched: u32,
    /// The lagging QoS 1 or 2 subscriber with the largest backlog, if any.
    pub(crate) lagging: Option<Arc<Mailbox>>,
}

impl Delivered {
    fn record_lagging(&mut self, mailbox: &Arc<Mailbox>) {
        let most = self.lagging.as_ref().map_or(0, |most| most.held_bytes());
        if self.lagging.is_none() || mailbox.held_bytes() > most {
            self.lagging = Some(Arc::clone(mailbox));
        }
    }
}

impl LiveConnection {
    /// Returns the QoS of a delivery, or `None` if the session's shard delivers it instead.
    fn live_qos(&self, published: Qos, granted: Qos) -> Option<Qos> {
        let qos = effective_qos(published, granted);
        (!self.hosted || qos == Qos::AtMostOnce).then_some(qos)
    }

    /// Queues the message in the mailbox or drops it, and returns the outcome. Returns `None` if
    /// the session's shard delivers it instead.
    fn deliver(
        &self,
        matched: Match<ConnectionId>,
        body: &Body,
        live_message: &LiveMessage<'_>,
        bytes: usize,
    ) -> Option<LiveOutcome> {
        let message = live_message.message;
        let qos = self.live_qos(message.qos, matched.qos)?;
        let delivery = Delivery {
            body: body.clone(),
            qos,
            retain: matched.retain_as_published && message.retain,
            identifiers: matched.identifiers,
            share: None,
        };
        let outcome = self.mailbox.push_live(delivery, bytes, live_message.since);
        match outcome {
            LiveOutcome::Full(reason) => {
                self.record_loss(live_message, reason);
                Some(outcome)
            }
            // QoS 0 messages may be dropped, so they never slow a publisher down.
            LiveOutcome::Lagging if qos == Qos::AtMostOnce => Some(LiveOutcome::Taken),
            LiveOutcome::Lagging | LiveOutcome::Taken => Some(outcome),
        }
    }

    fn record_loss(&self, live_message: &LiveMessage<'_>, reason: LossCause) {
        count::dropped(reason);
        let loss = Loss {
            client_id: self.client_id.as_str(),
            user: self.user.as_deref(),
            topic: live_message.message.topic.as_str(),
            reason,
            direction: Direction::ToClient,
        };
        losses::record(&loss, true);
    }
}

impl LiveTable {
    fn matches(&self, publisher: &ClientId, message: &LiveMessage<'_>) -> Vec<Match<ConnectionId>> {
        let is_publisher = |id: &ConnectionId| {
            let connection = self.connections.get(id);
            connection.is_some_and(|connection| connection.client_id == *publisher)
        };
        let mut matches = Vec::new();
        (self.router).route(&message.message.topic, is_publisher, &mut matches);
        matches
    }

    /// Returns whether a connection was subscribed to `topic` when message `number` was postponed.
    /// A later subscription has already received newer retained messages (G4).
    fn was_subscribed(&self, id: ConnectionId, topic: &TopicName, number: u64) -> bool {
        let later = self
            .connections
            .get(&id)
            .map(|connection| &connection.later);
        later.filter(|later| !later.is_empty()).is_none_or(|later| {
            self.router.subscriptions(&id).any(|(filter, _)| {
                later.get(filter).is_none_or(|first| *first <= number)
                    && router::covers(filter.as_str(), topic.as_str())
            })
        })
    }
}

impl Registry {
    /// Delivers a message whose publisher waits if it is told to. Never waits itself.
    pub(crate) fn deliver(&self, publisher: &ClientId, message: &LiveMessage<'_>) -> Delivered {
        self.deliver_or_postpone(publisher, message, Pacing::Paced)
    }

    /// Delivers a message whose publisher cannot wait. A broadcast may be postponed instead.
    pub(crate) fn deliver_unpaced(
        &self,
        publisher: &ClientId,
        message: &LiveMessage<'_>,
    ) -> Delivered {
        self.deliver_or_postpone(publisher, message, Pacing::Unpaced)
    }

    /// Returns whether publishers that were told to pause must continue to.
    pub(crate) fn is_pausing(&self) -> bool {
        self.postponed.is_pausing() || self.broadcasts.is_full()
    }

    /// Waits until paused publishers may continue. Cancel-safe.
    pub(crate) async fn ready(&self) {
        while self.postponed.is_pausing() {
            tokio::time::sleep(POSTPONED_POLL_INTERVAL).await;
        }
        self.broadcasts.ready().await;
    }

    /// Delivers the postponed messages, one round at a time. Never returns.
    pub(crate) async fn deliver_postponed(&self) {
        loop {
            self.broadcasts.ready().await;
            let deliver = |publisher: &ClientId, message: &LiveMessage<'_>, number| {
                self.deliver_now(publisher, message, Source::Postponed(number));
            };
            self.postponed.deliver_next(deliver).await;
            tokio::task::consume_budget().await;
        }
    }

    fn deliver_or_postpone(
        &self,
        publisher: &ClientId,
        message: &LiveMessage<'_>,
        pacing: Pacing,
    ) -> Delivered {
        if self.postponed.has(&message.message.topic) {
            return self.postpone(publisher, message, pacing);
        }
        self.deliver_now(publisher, message, Source::Publisher(pacing))
    }

    fn deliver_now(
        &self,
        publisher: &ClientId,
        message: &LiveMessage<'_>,
        source: Source,
    ) -> Delivered {
        let live = self.live.read();
        let mut matches = live.matches(publisher, message);
        match source {
            Source::Publisher(Pacing::Unpaced) if self.broadcasts.must_wait(matches.len()) => {
                drop(live);
                return self.postpone(publisher, message, Pacing::Unpaced);
            }
            Source::Publisher(_) => {}
            Source::Postponed(number) => {
                let topic = &message.message.topic;
                matches.retain(|matched| live.was_subscribed(matched.subscriber, topic, number));
            }
        }
        let bytes = message.message.size();
        let mut delivered = Delivered {
            must_pause: self.broadcasts.record(matches.len(), bytes),
            ..Delivered::default()
        };
        let mut body = None;
        for matched in matches {
            let Some(connection) = live.connections.get(&matched.subscriber) else {
                continue;
            };
            let mailbox = &connection.mailbox;
            let body = body.get_or_insert_with(|| {
                let budget = &mailbox.pressure().budget;
                Body::Here(Arc::new(message.stored(0, budget)))
            });
            let Some(outcome) = connection.deliver(matched, body, message, bytes) else {
                continue;
            };
            delivered.matched = delivered.matched.saturating_add(1);
            if outcome == LiveOutcome::Lagging {
                delivered.record_lagging(mailbox);
            }
        }
        delivered
    }

    fn postpone(
        &self,
        publisher: &ClientId,
        message: &LiveMessage<'_>,
        pacing: Pacing,
    ) -> Delivered {
        if !self.postponed.push(publisher, message, pacing) {
            self.shed(publisher, message);
        }
        Delivered {
            must_pause: true,
            matched: 1,
            lagging: None,
        }
    }

    /// Drops a message as a full mailbox does: a subscriber at QoS 1 or 2 is disconnected.
    fn shed(&self, publisher: &ClientId, message: &LiveMessage<'_>) {
        let live = self.live.read();
        let mut at_most_once = 0_u64;
        for matched in live.matches(publisher, message) {
            let Some(connection) = live.connections.get(&matched.subscriber) else {
                continue;
            };
            let Some(qos) = connection.live_qos(message.message.qos, matched.qos) else {
                continue;
            };
            if qos != Qos::AtMostOnce {
                let close = Mail::Close(CloseReason::QueueFull);
                connection.mailbox.push(close);
                connection.record_loss(message, LossCause::BuffersFull);
            }
            at_most_once = at_most_once.saturating_add(u64::from(qos == Qos::AtMostOnce));
        }
        // Recording each of these losses would cost as much as the deliveries.
        count::dropped_many(LossCause::BuffersFull, at_most_once);
    }
}
