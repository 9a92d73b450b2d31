//! Resolves conflicting retained messages on the topics that a bridge forwards both ways.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use codec::{Packet, PacketId, Publish, Qos, TopicFilter, TopicName};

use super::forwarder::{Forwarder, Marks, Output};
use crate::cluster::broker::Broker;

/// How long an echo waits, so that the messages that preceded it are stored.
const ECHO_DELAY: Duration = Duration::from_secs(1);
/// Further echoes are ignored.
const ECHO_BYTES_MAX: usize = 32 << 20;
/// The memory that an echo needs besides its payload.
const ECHO_OVERHEAD_BYTES: usize = 512;

/// Decides in favor of the remote broker's order.
///
/// The remote broker returns each message that the bridge sent, so its last message on a topic is
/// its retained value. If that is such an echo, and this cluster holds a different value that came
/// from the remote broker, the two values have crossed.
#[derive(Debug)]
pub(super) struct Echoes {
    marks: Marks,
    /// By local topic.
    pending: BTreeMap<TopicName, (Instant, Publish)>,
    bytes: usize,
}

impl Echoes {
    pub(super) fn new(marks: Marks) -> Self {
        Self {
            marks,
            pending: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Records a retained message of this cluster that the remote broker has returned.
    pub(super) fn insert(&mut self, echo: Publish) {
        let Some(topic) = echo.topic.clone() else {
            return;
        };
        self.remove(&topic);
        if self.bytes < ECHO_BYTES_MAX {
            self.bytes = self.bytes.saturating_add(cost(&echo));
            self.pending.insert(topic, (Instant::now(), echo));
        }
    }

    /// Forgets the echo on a topic, which is no longer the last message.
    pub(super) fn remove(&mut self, topic: &TopicName) -> Option<Publish> {
        let (_, echo) = self.pending.remove(topic)?;
        self.bytes = self.bytes.saturating_sub(cost(&echo));
        Some(echo)
    }

    /// Returns the messages to publish in this cluster.
    pub(super) async fn corrections(
        &mut self,
        broker: &Broker,
        forwarder: &Forwarder,
    ) -> Vec<Publish> {
        let unfinished = forwarder.unfinished_topics();
        let due = self.pending.iter().filter(|(topic, (since, _))| {
            since.elapsed() >= ECHO_DELAY && !unfinished.contains(topic)
        });
        let due: Vec<TopicName> = due.map(|(topic, _)| topic.clone()).collect();
        let mut corrections = Vec::new();
        for topic in due {
            tokio::task::coop::consume_budget().await;
            let echo = self.remove(&topic);
            let echo = echo.filter(|echo| self.has_crossed(broker, &topic, echo) == Some(true));
            corrections.extend(echo.map(|echo| Publish {
                dup: false,
                qos: Qos::AtMostOnce,
                packet_id: None,
                ..echo
            }));
        }
        corrections
    }

    /// Returns `None` if the retained message cannot be read.
    fn has_crossed(&self, broker: &Broker, topic: &TopicName, echo: &Publish) -> Option<bool> {
        let shard = broker.shards.shard(broker.shard_of_topic(topic))?;
        let filter = TopicFilter::try_from(topic.as_str()).ok()?;
        Some(
            match shard.retained(&filter, None, 1, u64::MAX)?.messages.first() {
                Some(stored) => {
                    self.marks.is_on(&stored.message.properties)
                        && stored.message.payload != echo.payload
                }
                // A deletion leaves no mark.
                None => {
                    !echo.payload.is_empty() && echo.properties.message_expiry_interval.is_none()
                }
            },
        )
    }
}

/// Stands in for the echoes of an MQTT 3.1.1 broker: its acknowledgement shows where a message is in
/// its order.
#[derive(Debug, Default)]
pub(super) struct AssumedEchoes {
    /// At most one window of retained messages.
    unacknowledged: BTreeMap<PacketId, Publish>,
    due: Vec<Publish>,
}

impl AssumedEchoes {
    /// Follows an output of the outgoing direction.
    pub(super) fn observe(&mut self, output: &Output) {
        if let Output::ToTarget(Packet::Publish(publish)) = output
            && publish.retain
        {
            match publish.packet_id {
                Some(packet_id) => drop(self.unacknowledged.insert(packet_id, publish.clone())),
                None => self.due.push(publish.clone()),
            }
        } else if let Output::ToSource(Packet::Puback(ack) | Packet::Pubcomp(ack)) = output {
            self.due.extend(self.unacknowledged.remove(&ack.packet_id));
        }
    }

    /// Returns the messages that the broker has stored since the last call, with their remote topics.
    pub(super) fn take(&mut self) -> Vec<Publish> {
        std::mem::take(&mut self.due)
    }
}

fn cost(echo: &Publish) -> usize {
    echo.payload.len().saturating_add(ECHO_OVERHEAD_BYTES)
}
