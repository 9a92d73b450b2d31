//! Brings the retained messages of both brokers into agreement where forwarding alone does not.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use codec::{Message, Publish, Qos, TopicFilter, TopicName};
use raft_store::{Machine, ShardId};
use session::remaining_expiry_s;

use super::forwarder::{Forwarder, Marks};
use super::{BridgeTask, mapping};
use crate::cluster::broker::Broker;
use crate::config::Direction;

/// The delay before retained messages are sent again, in which those of the remote broker arrive.
const RESEND_DELAY: Duration = Duration::from_secs(2);
/// The delay doubles, at most this many times, whenever the connection ends right afterward.
const RESEND_DOUBLINGS_MAX: u32 = 10;
const PAGE_MESSAGES: usize = 100;
const PAGE_BYTES: u64 = 256 * 1024;
/// How long an echo waits, so that the messages that preceded it are stored.
const ECHO_DELAY: Duration = Duration::from_secs(1);
/// Further echoes are ignored.
const ECHO_BYTES_MAX: usize = 32 << 20;
/// The memory that an echo needs besides its payload.
const ECHO_OVERHEAD_BYTES: usize = 512;

/// A filter whose retained messages are yet to be read from one shard.
#[derive(Debug)]
struct Unread {
    shard: ShardId,
    filter: TopicFilter,
    qos: Qos,
    is_mirrored: bool,
    /// Newer messages are forwarded as they are published.
    version_max: u64,
    after: Option<TopicName>,
}

/// Sends the retained messages that no queue holds for the remote broker: those at QoS 0 or, if the
/// broker has restarted empty, those that came from it.
#[derive(Debug)]
pub(super) struct Resend {
    unread: VecDeque<Unread>,
    marks: Marks,
    selects_received: bool,
    /// The messages that were queued when the bridge connected. They are older, so they go first.
    backlog: u64,
    connected: Instant,
    last_sent: Option<Instant>,
    failures: u32,
}

impl Resend {
    pub(super) fn new(task: &BridgeTask, marks: Marks, failures: u32) -> Self {
        let mut unread = VecDeque::new();
        for shard in task.broker.shards.iter() {
            let version_max = shard.with_machine(Machine::newest_retained_version);
            for topic in task.bridge.topics_going(Direction::Out) {
                let mapping = mapping(topic, Direction::Out);
                let filter = TopicFilter::try_from(mapping.filter.as_str());
                unread.extend(filter.map(|filter| Unread {
                    shard: shard.id(),
                    filter,
                    qos: topic.qos,
                    is_mirrored: mapping.is_mirrored,
                    version_max,
                    after: None,
                }));
            }
        }
        Self {
            unread,
            marks,
            selects_received: false,
            backlog: task.backlog(),
            connected: Instant::now(),
            last_sent: None,
            failures,
        }
    }

    pub(super) fn cancel(&mut self) {
        self.unread.clear();
    }

    /// Selects the messages that came from the remote broker on a topic that goes both ways.
    pub(super) fn select_received(&mut self) {
        self.selects_received = true;
        self.unread.retain(|unread| unread.is_mirrored);
    }

    /// Records the current backlog of the outgoing session.
    pub(super) fn on_backlog(&mut self, backlog: u64) {
        if backlog == 0 {
            self.backlog = 0;
        }
    }

    /// Returns whether [`Self::next_page`] can be called.
    pub(super) fn is_due(&self, forwarder: &Forwarder) -> bool {
        let delay = RESEND_DELAY.saturating_mul(1 << self.failures.min(RESEND_DOUBLINGS_MAX));
        !self.unread.is_empty()
            && forwarder.completed() >= self.backlog
            && !forwarder.has_waiting()
            && self.connected.elapsed() >= delay
    }

    /// Returns the next messages, without the mark of the bridge.
    pub(super) fn next_page(&mut self, broker: &Broker) -> Vec<Publish> {
        let Some(mut unread) = self.unread.pop_front() else {
            return Vec::new();
        };
        let Some(shard) = broker.shards.shard(unread.shard) else {
            return Vec::new();
        };
        let after = unread.after.as_ref();
        let Some(page) = shard.retained(&unread.filter, after, PAGE_MESSAGES, PAGE_BYTES) else {
            return Vec::new();
        };
        let now = shard.leader_time();
        let mut publishes = Vec::new();
        for stored in &page.messages {
            let mut publish = retained_publish(stored.message.clone());
            let is_selected = if self.marks.remove(&mut publish.properties) {
                self.selects_received
            } else {
                !self.selects_received && stored.message.qos.min(unread.qos) == Qos::AtMostOnce
            };
            let expiry = remaining_expiry_s(stored.expires_at, now);
            publish.properties.message_expiry_interval = expiry;
            if is_selected
                && expiry != Some(0)
                && stored.retained_version <= Some(unread.version_max)
            {
                self.last_sent = Some(Instant::now());
                publishes.push(publish);
            }
        }
        unread.after = page.continue_after;
        if unread.after.is_some() {
            self.unread.push_front(unread);
        }
        publishes
    }

    /// Returns how many connections in a row have ended right after a message was sent again.
    pub(super) fn failures(&self) -> u32 {
        match self.last_sent {
            Some(sent) if sent.elapsed() < RESEND_DELAY => self.failures.saturating_add(1),
            None if !self.unread.is_empty() => self.failures,
            Some(_) | None => 0,
        }
    }
}

/// Resolves conflicts on topics that go both ways, in favor of the remote broker's order.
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

fn cost(echo: &Publish) -> usize {
    echo.payload.len().saturating_add(ECHO_OVERHEAD_BYTES)
}

fn retained_publish(message: Message) -> Publish {
    Publish {
        dup: false,
        qos: Qos::AtMostOnce,
        retain: true,
        packet_id: None,
        topic: Some(message.topic),
        topic_alias: None,
        payload: message.payload,
        properties: message.properties,
        subscription_identifiers: Vec::new(),
    }
}
