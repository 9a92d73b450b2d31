//! Sends the retained messages that forwarding alone does not bring to the remote broker.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use codec::{Message, Publish, Qos, TopicFilter, TopicName};
use raft_store::{Machine, Shard, ShardId};
use session::remaining_expiry_s;

use super::forwarder::Forwarder;
use super::marks::Marks;
use super::{BridgeTask, mapping};
use crate::cluster::Cluster;
use crate::config::Direction;

/// The delay before retained messages are sent again, in which those of the remote broker arrive.
const RESEND_DELAY: Duration = Duration::from_secs(2);
/// The delay doubles, at most this many times, whenever the connection ends right afterward.
const RESEND_DOUBLINGS_MAX: u32 = 10;
const PAGE_MESSAGES: usize = 100;
const PAGE_BYTES: u64 = 256 * 1024;

/// The version of the newest retained message in each shard, at one point in time.
pub(super) type Versions = BTreeMap<ShardId, u64>;

/// A filter whose retained messages are yet to be read from one shard.
#[derive(Debug)]
struct Unread {
    shard: ShardId,
    filter: TopicFilter,
    qos: Qos,
    is_mirrored: bool,
    /// Older messages are not sent.
    version_min: Option<u64>,
    /// Newer messages are forwarded as they are published.
    version_max: u64,
    after: Option<TopicName>,
}

/// Which retained messages to send.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Selection {
    /// The messages of this cluster that are forwarded at QoS 0.
    pub(super) qos_0: bool,
    /// The messages that came from the remote broker on a topic that goes both ways. A broker that
    /// has restarted empty needs them.
    pub(super) received: bool,
}

/// Sends the retained messages that no queue holds for the remote broker.
#[derive(Debug)]
pub(super) struct Resend {
    unread: VecDeque<Unread>,
    marks: Marks,
    selection: Selection,
    /// The messages that were queued when the bridge connected. They are older, so they go first.
    backlog: u64,
    connected: Instant,
    last_sent: Option<Instant>,
    failures: u32,
    /// The broker has received the messages up to these versions.
    confirmed: Versions,
    /// The versions when each unanswered PINGREQ was sent.
    pinged: VecDeque<Option<Versions>>,
}

impl Resend {
    pub(super) fn new(task: &BridgeTask, marks: Marks, failures: u32) -> Self {
        let mut unread = VecDeque::new();
        for shard in task.broker.cluster.shards.iter() {
            let version_max = shard.with_machine(Machine::newest_retained_version);
            for topic in task.bridge.topics_going(Direction::Out) {
                let mapping = mapping(topic, Direction::Out);
                let filter = TopicFilter::try_from(mapping.filter.as_str());
                unread.extend(filter.map(|filter| Unread {
                    shard: shard.id(),
                    filter,
                    qos: topic.qos,
                    is_mirrored: mapping.is_mirrored,
                    version_min: None,
                    version_max,
                    after: None,
                }));
            }
        }
        Self {
            unread,
            marks,
            selection: Selection::default(),
            backlog: task.backlog(),
            connected: Instant::now(),
            last_sent: None,
            failures,
            confirmed: Versions::new(),
            pinged: VecDeque::new(),
        }
    }

    /// Chooses the messages to send. Call it once, before the first page.
    pub(super) fn select(&mut self, selection: Selection) {
        self.selection = selection;
        self.unread
            .retain(|unread| selection.qos_0 || (selection.received && unread.is_mirrored));
    }

    /// On topics that go both ways, leaves out the messages that the broker has received, because it
    /// may have replaced them since.
    pub(super) fn skip_confirmed(&mut self, confirmed: Versions) {
        for unread in self.unread.iter_mut().filter(|it| it.is_mirrored) {
            unread.version_min = confirmed.get(&unread.shard).map(|it| it.saturating_add(1));
        }
        self.confirmed = confirmed;
    }

    pub(super) fn confirmed(&self) -> &Versions {
        &self.confirmed
    }

    /// Records a PINGREQ, whose response confirms what was sent before it.
    pub(super) fn on_ping(&mut self, cluster: &Cluster, forwarder: &Forwarder) {
        let newest = |shard: &Shard| {
            (
                shard.id(),
                shard.with_machine(Machine::newest_retained_version),
            )
        };
        let versions = || cluster.shards.iter().map(newest).collect();
        self.pinged
            .push_back(self.is_complete(forwarder).then(versions));
    }

    pub(super) fn on_ping_response(&mut self) {
        if let Some(versions) = self.pinged.pop_front().flatten() {
            self.confirmed = versions;
        }
    }

    /// Returns whether everything that predates the connection has been sent.
    pub(super) fn is_complete(&self, forwarder: &Forwarder) -> bool {
        self.unread.is_empty() && forwarder.has_passed(self.backlog)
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
            && forwarder.has_passed(self.backlog)
            && forwarder.queue().has_only_deferred()
            && self.connected.elapsed() >= delay
    }

    /// Returns the next messages, without the mark of the bridge.
    pub(super) fn next_page(&mut self, cluster: &Cluster) -> Vec<Publish> {
        let Some(mut unread) = self.unread.pop_front() else {
            return Vec::new();
        };
        let Some(shard) = cluster.shards.shard(unread.shard) else {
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
            self.marks.remove(&mut publish);
            let is_selected = if self.marks.is_on(&stored.message) {
                self.selection.received && unread.is_mirrored
            } else {
                self.selection.qos_0 && stored.message.qos.min(unread.qos) == Qos::AtMostOnce
            };
            let expiry = remaining_expiry_s(stored.expires_at, now);
            publish.properties.message_expiry_interval = expiry;
            if is_selected
                && expiry != Some(0)
                && (unread.version_min..=Some(unread.version_max))
                    .contains(&stored.retained_version)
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
