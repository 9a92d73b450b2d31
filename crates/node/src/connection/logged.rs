//! Publishes a message in the log of its topic's shard, whose entry stores and delivers it.

use codec::{Message, PacketId, Qos};
use raft_store::model::command::{self, Logging, Targets};
use raft_store::{Command, ShardId};

use crate::connection::Connection;
use crate::connection::pending::{PendingPublish, in_flight_bytes};
use crate::connection::route_choice::Route;
use crate::connection::routing::Accepted;
use crate::connection::session_store::SessionStore;
use crate::delivery::outbox_targets;
use crate::delivery::routes::Routes;
use crate::delivery::shared_choice::SharedRoute;
use crate::metrics::causes::LossCause;

impl Connection {
    pub(super) fn log(&mut self, accepted: Accepted, route: Route) {
        let Accepted {
            packet_id,
            message,
            routes,
            ..
        } = accepted;
        let (qos, logging) = (message.qos, self.broker.cluster.logging(&message.topic));
        // Neither a group nor the publisher's shard learns in time that the topic's shard rejects a message.
        if (route == Route::Relay || !routes.shared.is_empty())
            && self
                .broker
                .cluster
                .exceeds_retained_limits(&message, logging)
        {
            return self.reject_message(packet_id, qos, &message.topic, LossCause::RetainedFull);
        }
        let (tag, bytes) = (self.tag(), in_flight_bytes(&message, &routes));
        let shard = self.broker.cluster.shard_of_topic(&message.topic);
        let matched = self.has_unreported_match(&message, &routes, shard);
        let mut awaited = 1 + u32::from(self.routing.choice.is_forwarded(qos));
        self.routing.choice.begin(tag, &message, route, 1);
        let groups_tag = packet_id.map(|_| self.tag());
        if let Some(packet_id) = packet_id.filter(|_| self.is_recorded(qos)) {
            self.log_exactly_once(tag, packet_id, message, routes.shared, logging);
        } else {
            awaited += self.send_shared(&message, routes.shared, groups_tag);
            let command = Command::Publish(command::Publish {
                client_id: self.client.client_id.clone(),
                epoch: self.client.epoch,
                message,
                retained_version: None,
                logging: Some(logging),
            });
            self.command(shard, tag, &command);
        }
        if let Some(packet_id) = packet_id {
            self.expect_receipts(tag, route, shard, routes.nodes);
            self.publishes.begin(PendingPublish {
                groups_tag,
                bytes,
                awaited,
                matched,
                since: self.arrived,
                ..PendingPublish::new(tag, packet_id, qos)
            });
        }
    }

    /// Returns whether a message has a subscriber that no response will report.
    fn has_unreported_match(&self, message: &Message, routes: &Routes, shard: ShardId) -> bool {
        if self.is_recorded(message.qos) {
            return !routes.nodes.is_empty()
                || !routes.shards.is_empty()
                || !routes.shared.is_empty();
        }
        !routes.nodes.is_empty() || routes.shards.iter().any(|it| *it != shard)
    }

    fn log_exactly_once(
        &mut self,
        tag: u64,
        packet_id: PacketId,
        message: Message,
        groups: Vec<SharedRoute>,
        logging: Logging,
    ) {
        if let SessionStore::Hosted(hosted) = &mut self.session_store {
            hosted.awaiting_pubrel.insert(packet_id);
        }
        let command = Command::ReceiveExactlyOnce(command::ReceiveExactlyOnce {
            client_id: self.client.client_id.clone(),
            epoch: self.client.epoch,
            packet_id,
            message,
            retained_version: None,
            targets: Targets {
                shared: outbox_targets::shared_targets(&self.local, groups, Qos::ExactlyOnce),
                ..Targets::default()
            },
            logging: Some(logging),
        });
        self.command(self.client.shard, tag, &command);
    }

    /// Handles the shard's rejection of a message that exceeds the retained limits.
    pub(super) fn on_retained_full(&mut self, tag: u64) {
        let Some(topic) = self.routing.choice.logged_topic(tag) else {
            return;
        };
        self.client.message_refused(topic, LossCause::RetainedFull);
        self.routing.choice.committed(tag);
        let Some(publish) = self.publishes.find(tag) else {
            return;
        };
        publish.record_response();
        publish.refused = Some(LossCause::RetainedFull);
        if publish.qos == Qos::ExactlyOnce {
            let packet_id = publish.packet_id;
            if let SessionStore::Hosted(hosted) = &mut self.session_store {
                hosted.awaiting_pubrel.remove(&packet_id);
            }
            self.free_rejected_packet_id(packet_id);
        }
    }
}
