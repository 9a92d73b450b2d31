//! Below cluster version 9: stores the client's retained messages in their shards, and routes them afterward.

use codec::{Message, PacketId};
use raft_store::{Command, model::command};

use crate::connection::Connection;
use crate::connection::pending::StoringPublish;
use crate::metrics::causes::LossCause;

impl Connection {
    /// Stores a retained message in its topic's shard. `forward` is called when the shard responds;
    /// until then, only further retained PUBLISHes are accepted from the client.
    pub(in crate::connection) fn set_retained(
        &mut self,
        packet_id: Option<PacketId>,
        message: Message,
    ) {
        let tag = self.tag();
        let shard = self.broker.cluster.shard_of_topic(&message.topic);
        let command = Command::SetRetained(command::SetRetained {
            client_id: self.client.client_id.clone(),
            epoch: Some(self.client.epoch),
            message: self.broker.cluster.to_retain(&message),
            limits: self.broker.cluster.retained_limits(),
        });
        self.storing.begin(StoringPublish {
            tag,
            packet_id,
            message: message.detached(),
            since: self.arrived,
            stored: None,
            rejected_after: Vec::new(),
        });
        self.command(shard, tag, &command);
    }

    /// Handles the shard's response: the stored version, or `None` if the retained store is full.
    pub(in crate::connection) fn on_retained_response(&mut self, tag: u64, version: Option<u64>) {
        self.storing.record_response(tag, version);
        // Shards respond in any order, but subscribers must see the publisher's order.
        while let Some((storing, version)) = self.storing.pop_completed() {
            let StoringPublish {
                packet_id,
                message,
                since,
                rejected_after,
                ..
            } = storing;
            if version.is_some() {
                let pass = std::mem::replace(&mut self.arrived, since);
                self.forward(packet_id, message, version);
                self.arrived = pass;
                if let (Some(newest), Some(_)) = (&mut self.storing.newest, packet_id) {
                    newest.tag = self.requests.last_tag;
                }
            } else {
                let refusal = LossCause::RetainedFull;
                self.client.message_refused(&message.topic, refusal);
                if let Some(packet_id) = packet_id {
                    self.refuse_publish(packet_id, message.qos, refusal);
                }
            }
            for (packet_id, qos, cause) in rejected_after {
                self.refuse_publish(packet_id, qos, cause);
            }
        }
    }
}
