//! Sends each accepted message on the route that `route_choice.rs` chooses, or keeps the message until the
//! earlier ones on another route have arrived. The client's later packets wait meanwhile.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use codec::{Message, PacketId, Qos};
use raft_store::NodeId;
use tokio::time::Instant;

use crate::cluster::forwarding::forwarded;
use crate::connection::Connection;
use crate::connection::pending::IN_FLIGHT_BYTES_MAX;
use crate::connection::route_choice::{Circumstances, Route, RouteChoice};
use crate::connection::session_store::SessionStore;
use crate::delivery::mailbox::Mail;
use crate::delivery::newest::Key;
use crate::delivery::peer_stream::Sent;
use crate::delivery::routes::Routes;
use crate::delivery::write_budget::Charge;

/// How long a logged message waits for a peer to receive messages on other topics. MQTT does not require
/// that order, so a silent node pauses a gateway only once and briefly.
const RECEIPT_TIMEOUT: Duration = Duration::from_millis(250);

/// The state of a connection's routes.
#[derive(Debug)]
pub(super) struct Routing {
    pub(super) choice: RouteChoice,
    pub(super) waiting: Option<Box<Accepted>>,
    recorded: RecordedTopics,
}

/// With several shards, the topics of a persistent session's QoS 2 messages on each route. Nodes take the two
/// routes from different logs, so a topic changes its route only after a *flush*: a wait until every node has
/// dispatched the earlier messages.
#[derive(Debug, Default)]
struct RecordedTopics {
    /// The topics since the last flush, as the union of their [`Key::bit`].
    direct: u128,
    relayed: u128,
    /// Whether a flush has covered the messages of the client's earlier connections.
    was_flushed: bool,
    is_flushing: bool,
}

/// A message that has passed all checks.
#[derive(Debug)]
pub(super) struct Accepted {
    pub(super) packet_id: Option<PacketId>,
    pub(super) message: Message,
    pub(super) routes: Routes,
    /// Set once the message waits for nothing else.
    pub(super) receipts: Option<Vec<Receipt>>,
    /// Set while the message waits. It has had its turn, so it takes its part of the write budget.
    pub(super) charge: Option<Charge>,
}

/// A live message that a peer must receive before the next one is logged.
#[derive(Clone, Copy, Debug)]
pub(super) struct Receipt {
    peer: NodeId,
    sent: Sent,
    /// `None` if both messages may have the same topic.
    until: Option<Instant>,
}

impl Routing {
    pub(super) fn new(shards: u16) -> Self {
        Self {
            choice: RouteChoice::new(shards),
            waiting: None,
            recorded: RecordedTopics::default(),
        }
    }

    /// Returns a receipt that the waiting message lacks.
    pub(super) fn awaited_receipt(&self) -> Option<(NodeId, Sent)> {
        let receipt = self.waiting.as_ref()?.receipts.as_ref()?.first()?;
        Some((receipt.peer, receipt.sent))
    }
}

impl Connection {
    /// Sends a message, or makes it the waiting one.
    pub(super) fn send_in_order(&mut self, mut accepted: Accepted) {
        // The charge lasts until the commands of the message have taken its place.
        let charge = accepted.charge.take();
        match self.open_route(&mut accepted) {
            Some(Route::Direct) => {
                self.forward_to(accepted.routes, accepted.packet_id, accepted.message)
            }
            Some(route @ (Route::Log | Route::Relay)) => self.log(accepted, route),
            None => {
                if charge.is_some() {
                    accepted.charge = charge;
                } else {
                    // The message would keep the whole read buffer in memory.
                    accepted.message = accepted.message.detached();
                    accepted.charge = Some(self.local.writes.charge_waiting(&accepted.message));
                }
                self.routing.waiting = Some(Box::new(accepted));
            }
        }
    }

    /// Sends the waiting message if its wait has ended.
    pub(super) fn retry_waiting(&mut self) {
        if let Some(accepted) = self
            .routing
            .waiting
            .take_if(|_| self.broker.cluster.liveness.lease.is_held())
        {
            self.send_in_order(*accepted);
        }
    }

    /// Returns whether the session's shard records the packet ID of a message.
    pub(super) fn is_recorded(&self, qos: Qos) -> bool {
        qos == Qos::ExactlyOnce && matches!(self.session_store, SessionStore::Hosted(_))
    }

    /// Returns the route of a message, unless the message must wait.
    fn open_route(&mut self, accepted: &mut Accepted) -> Option<Route> {
        let message = &accepted.message;
        let circumstances = Circumstances {
            is_recorded: self.is_recorded(message.qos),
            has_live_recipients: !accepted.routes.nodes.is_empty(),
            logged_max: (
                self.broker.config.mqtt.receive_maximum.into(),
                IN_FLIGHT_BYTES_MAX,
            ),
        };
        let route = self.routing.choice.choose(message, circumstances)?;
        if circumstances.is_recorded && !self.open_recorded_route(message, route) {
            return None;
        }
        if route != Route::Direct {
            let receipts = accepted
                .receipts
                .get_or_insert_with(|| self.receipts_before(message));
            receipts.retain(|receipt| self.must_await(*receipt));
            if !receipts.is_empty() {
                return None;
            }
        }
        Some(route)
    }

    fn receipts_before(&self, message: &Message) -> Vec<Receipt> {
        let key = Key::of_topic(&self.client.client_id, &message.topic);
        let mut receipts = Vec::new();
        for (&peer, link) in self.local.links.all().iter() {
            if let Some(sent) = link.unreceived_on_topic(key) {
                receipts.push(Receipt {
                    peer,
                    sent,
                    until: None,
                });
            }
            if self.broker.cluster.shards.count() == 1
                && let Some(&sent) = self.requests.newest_sent.get(&peer)
                && !link.has_received(sent)
            {
                let until = Some(self.arrived + RECEIPT_TIMEOUT);
                receipts.push(Receipt { peer, sent, until });
            }
        }
        receipts
    }

    fn must_await(&self, receipt: Receipt) -> bool {
        let link = self.local.links.get(&receipt.peer);
        let Some(link) = link.filter(|link| !link.has_received(receipt.sent)) else {
            return false;
        };
        let Some(until) = receipt.until else {
            return true;
        };
        if until <= self.arrived {
            link.set_overdue();
        }
        !link.is_overdue() && !self.mailbox.is_closing()
    }

    /// Returns whether a persistent session may send a QoS 2 message on a route. If not, starts a flush.
    fn open_recorded_route(&mut self, message: &Message, route: Route) -> bool {
        if self.broker.cluster.shards.count() == 1 {
            return true;
        }
        let (recorded, bit) = (
            &self.routing.recorded,
            Key::of_topic(&self.client.client_id, &message.topic).bit(),
        );
        if recorded.is_flushing {
            return false;
        }
        let needs_flush = if route == Route::Direct {
            recorded.relayed & bit != 0 || (!recorded.was_flushed && self.may_have_relayed(message))
        } else {
            recorded.direct & bit != 0
                || (!recorded.was_flushed && recorded.relayed == 0 && self.has_outbox_items())
        };
        let recorded = &mut self.routing.recorded;
        if needs_flush {
            // A flush covers only committed messages.
            if self.routing.choice.oldest_tag().is_none() {
                recorded.is_flushing = true;
                self.await_outboxes();
            }
        } else if route == Route::Direct {
            recorded.direct |= bit;
        } else {
            recorded.relayed |= bit;
        }
        !needs_flush
    }

    /// Returns whether an earlier connection may have relayed a value on the topic of a message.
    fn may_have_relayed(&self, message: &Message) -> bool {
        let shard = self
            .broker
            .cluster
            .shards
            .shard(self.broker.cluster.shard_of_topic(&message.topic));
        shard.is_some_and(|shard| {
            shard.with_machine(|it| it.retained_version(&message.topic).is_some())
        })
    }

    fn has_outbox_items(&self) -> bool {
        let shard = self.broker.cluster.shards.shard(self.client.shard);
        shard.is_some_and(|shard| {
            shard.with_machine(|it| it.outbox_marks(&self.client.client_id).is_some())
        })
    }

    /// Starts to wait for other shards to take the committed messages, unless the connection already waits.
    pub(super) fn follow_forwarding(&mut self) {
        if self.routing.choice.start_forwarding() {
            self.await_outboxes();
        }
    }

    /// Spawns the task that sends [`Mail::Forwarded`].
    fn await_outboxes(&self) {
        let (broker, mailbox) = (Arc::clone(&self.broker), Arc::downgrade(&self.mailbox));
        let client_id = self.client.client_id.clone();
        let is_flush = self.routing.recorded.is_flushing;
        let mut relays = BTreeSet::new();
        if self.routing.choice.has_relayed() {
            relays.insert(self.client.shard);
        }
        self.local.spawn_until_ended(async move {
            let entries = forwarded(
                &broker.cluster.shards,
                &broker.cluster.dispatch.routes,
                relays,
                &[&client_id],
            )
            .await;
            if is_flush {
                broker
                    .cluster
                    .visibility
                    .everywhere(&broker.cluster, &entries)
                    .await;
            }
            if let Some(mailbox) = mailbox.upgrade() {
                mailbox.push(Mail::Forwarded);
            }
        });
    }

    pub(super) fn on_forwarded(&mut self) {
        if self.routing.recorded.is_flushing {
            self.routing.recorded = RecordedTopics {
                was_flushed: true,
                ..RecordedTopics::default()
            };
        }
        let rejected = &self.broker.cluster.dispatch.rejected_values;
        for (tag, topic) in self.routing.choice.forwarded() {
            if let Some(publish) = self.publishes.find(tag) {
                publish.record_response();
                if rejected.has_any_since(publish.since, &self.client.client_id, &topic) {
                    publish.found_full_queue(self.broker.cluster.reports_full_queues());
                }
            }
        }
    }
}
