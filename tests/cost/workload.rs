//! The description of a workload, and the amount of input that it stands for. Pure.

use std::collections::BTreeMap;
use std::fmt;

use codec::Qos;

/// The factor between the sizes of the two runs.
pub(crate) const FACTOR: usize = 10;

/// A quantity that a client or an API caller controls. Lengths and sizes are in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Dimension {
    /// Subscribers. One publisher sends all their messages.
    Clients,
    /// Further clients, which all publish one retained message at the same time.
    Reporters,
    /// The number of times that each subscriber connects again.
    Reconnects,
    ClientIdLength,
    UsernameLength,
    WillSize,
    /// Groups of one further client, the observer, which all match the will of every subscriber.
    WillGroups,
    /// Filters per subscriber that match no message.
    Filters,
    FilterLength,
    FilterLevels,
    /// Further filters per subscriber that all match its topic.
    Overlap,
    GroupNameLength,
    Messages,
    RetainedTopics,
    TopicLength,
    TopicLevels,
    PayloadSize,
    UserProperties,
    UserPropertySize,
    /// The size of each of Content Type, Response Topic and Correlation Data.
    PropertySize,
    AclFilters,
    /// ACL groups among which the ACL filters are divided. Every client is in all of them.
    AclGroups,
    Bans,
    Users,
    DeclaredGroups,
}

impl Dimension {
    /// The size in a workload that has not drawn this dimension.
    fn ordinary(self) -> usize {
        match self {
            Self::Messages => 50,
            Self::PayloadSize => 16,
            Self::Clients | Self::Reconnects | Self::Filters => 1,
            _ => 0,
        }
    }
}

/// What the subscribers do while messages are published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Behavior {
    Acknowledging,
    NotAcknowledging,
    NotReading,
    Offline,
}

/// The ACL filters that precede the one that allows everything. None of them matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AclKind {
    Allow,
    Deny,
    AllowWithClientId,
}

/// The choices that are equal in both runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Style {
    pub(crate) is_persistent: bool,
    pub(crate) behavior: Behavior,
    pub(crate) qos: Qos,
    /// All subscribers use the same topic and filters, instead of their own.
    pub(crate) is_broadcast: bool,
    /// Subscriptions are shared, except the overlapping ones: a topic has at most one group.
    pub(crate) is_shared: bool,
    /// The filters that match no message start with a wildcard.
    pub(crate) has_wildcards: bool,
    /// Each SUBSCRIBE has a Subscription Identifier of its own.
    pub(crate) has_identifiers: bool,
    pub(crate) has_topic_aliases: bool,
    pub(crate) filters_per_packet: usize,
    pub(crate) acl: AclKind,
    pub(crate) will_group_name_length: usize,
    pub(crate) shards: u16,
}

/// The drawn dimensions with their sizes, and the style.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Workload {
    pub(crate) sizes: BTreeMap<Dimension, usize>,
    pub(crate) style: Style,
}

/// The number of subscriptions from which a node paces the reconnects of a session.
const PACED_SUBSCRIPTIONS_MIN: f64 = 64.0;

/// What a workload sends and is entitled to receive, in each unit that a broker must pay for.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Input {
    pub(crate) clients: f64,
    pub(crate) connects: f64,
    pub(crate) subscriptions: f64,
    /// The subscriptions of persistent sessions, once for each reconnect.
    pub(crate) resumed_subscriptions: f64,
    /// Whether the node paces each CONNECT by the subscriptions of its session. Resumed subscriptions
    /// may then cost time, but no memory or disk space.
    pub(crate) is_paced: bool,
    pub(crate) messages: f64,
    /// Retained topics, ACL filters, bans, users and declared groups.
    pub(crate) records: f64,
    pub(crate) deliveries: f64,
    /// Pairs of a message and a subscription that matches it.
    pub(crate) matches: f64,
    /// User Properties and topic levels in the messages that are sent.
    pub(crate) message_parts: f64,
    pub(crate) sent_bytes: f64,
    pub(crate) delivered_bytes: f64,
    /// The part of `sent_bytes` that consists of the topics of retained messages.
    pub(crate) retained_topic_bytes: f64,
    /// The size of one message, which is not a total.
    pub(crate) message_bytes: f64,
}

impl Input {
    /// The largest factor by which a total exceeds that of `small`, and at least [`FACTOR`].
    pub(crate) fn growth_from(&self, small: &Self) -> f64 {
        let pairs = self.totals().into_iter().zip(small.totals());
        let factors = pairs.map(|(large, small)| large / small.max(1.0));
        factors.fold(FACTOR as f64, f64::max)
    }

    /// The bytes that are sent outside of messages: names, filters and wills.
    pub(crate) fn name_bytes(&self) -> f64 {
        self.sent_bytes - self.messages * self.message_bytes
    }

    fn totals(&self) -> [f64; 9] {
        [
            self.connects,
            self.subscriptions,
            self.messages,
            self.records,
            self.deliveries,
            self.matches,
            self.message_parts,
            self.sent_bytes,
            self.delivered_bytes,
        ]
    }
}

impl Workload {
    pub(crate) fn size(&self, dimension: Dimension) -> usize {
        let drawn = self.sizes.get(&dimension).copied();
        drawn.unwrap_or_else(|| dimension.ordinary())
    }

    pub(crate) fn has(&self, dimension: Dimension) -> bool {
        self.sizes.contains_key(&dimension)
    }

    /// This workload with every drawn dimension divided by [`FACTOR`].
    pub(crate) fn small(&self) -> Self {
        let sizes = self.sizes.iter();
        Self {
            sizes: sizes.map(|(it, size)| (*it, size / FACTOR)).collect(),
            style: self.style,
        }
    }

    pub(crate) fn has_wills(&self) -> bool {
        self.has(Dimension::WillSize) || self.has(Dimension::WillGroups)
    }

    /// The number of User Properties per message. Their size alone implies one.
    pub(crate) fn user_properties(&self) -> usize {
        let implied = usize::from(self.has(Dimension::UserPropertySize));
        self.size(Dimension::UserProperties).max(implied)
    }

    /// Estimates the input; the constants stand for headers and for the numbers in names.
    pub(crate) fn input(&self) -> Input {
        use Dimension as D;
        let size = |dimension| self.size(dimension) as f64;
        let clients = size(D::Clients);
        let properties = self.user_properties() as f64;
        let topic = 32.0 + size(D::TopicLength) + 2.0 * size(D::TopicLevels);
        let filter =
            16.0 + size(D::FilterLength) + size(D::FilterLevels) + size(D::GroupNameLength);
        let message_bytes = topic
            + size(D::PayloadSize)
            + properties * (5.0 + size(D::UserPropertySize))
            + 3.0 * size(D::PropertySize);
        let names = 32.0 + size(D::ClientIdLength) + size(D::UsernameLength);
        let will = if self.has_wills() {
            size(D::WillSize) + message_bytes
        } else {
            0.0
        };
        let connects = clients * (2.0 + size(D::Reconnects));
        // A clean session subscribes again after each connect.
        let subscribers = if self.style.is_persistent {
            clients
        } else {
            clients * (1.0 + size(D::Reconnects))
        };
        let recipients = if self.style.is_broadcast {
            clients
        } else {
            1.0
        };
        let live = size(D::Messages) * recipients;
        let replayed = size(D::RetainedTopics) * subscribers;
        let messages = size(D::Messages) + size(D::RetainedTopics);
        let accounts = size(D::Bans) + size(D::Users);
        let subscribe_bytes = size(D::Filters) * filter + (1.0 + size(D::Overlap)) * topic;
        let subscriptions = subscribers * (1.0 + size(D::Filters) + size(D::Overlap));
        let is_paced = subscriptions / subscribers >= PACED_SUBSCRIPTIONS_MIN;
        let resumptions = if self.style.is_persistent {
            size(D::Reconnects)
        } else {
            0.0
        };
        let input = Input {
            clients,
            connects,
            subscriptions,
            is_paced,
            resumed_subscriptions: resumptions * subscriptions,
            messages,
            records: size(D::RetainedTopics)
                + size(D::AclFilters)
                + size(D::DeclaredGroups)
                + accounts,
            deliveries: live + replayed,
            matches: live * (1.0 + size(D::Overlap)) + replayed,
            message_parts: messages * (properties + size(D::TopicLevels)),
            sent_bytes: connects * (names + will)
                + subscribers * subscribe_bytes
                + messages * message_bytes
                + accounts * names
                + size(D::DeclaredGroups) * filter
                + size(D::AclFilters) * 16.0,
            delivered_bytes: (live + replayed) * message_bytes,
            retained_topic_bytes: size(D::RetainedTopics) * topic,
            message_bytes,
        };
        self.add_reporters(self.add_observer(input, will), topic)
    }

    /// Adds the connections of the reporters, and their messages with topics of `topic_bytes`.
    fn add_reporters(&self, mut input: Input, topic_bytes: f64) -> Input {
        let reporters = self.size(Dimension::Reporters) as f64;
        input.clients += reporters;
        input.connects += reporters;
        // At QoS 1 and 2, a retained message passes through the log of every shard.
        let copies = reporters * f64::from(self.style.shards);
        input.messages += copies;
        input.records += reporters;
        input.message_parts += copies * self.user_properties() as f64;
        input.sent_bytes += copies * input.message_bytes;
        input.retained_topic_bytes += reporters * topic_bytes;
        input
    }

    /// Adds the subscriptions of the observer, and the wills of `will_bytes` that it receives.
    fn add_observer(&self, mut input: Input, will_bytes: f64) -> Input {
        let groups = self.size(Dimension::WillGroups) as f64;
        // The connection that ends a session has no will.
        let deliveries = (input.connects - input.clients) * groups;
        input.subscriptions += groups;
        input.sent_bytes += groups * (32.0 + self.style.will_group_name_length as f64);
        input.deliveries += deliveries;
        input.matches += deliveries;
        input.delivered_bytes += deliveries * will_bytes;
        input
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sizes = self.sizes.iter().map(|(it, size)| format!("{it:?} {size}"));
        f.write_str(&Vec::from_iter(sizes).join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn growth(sizes: &[(Dimension, usize)]) -> f64 {
        let large = Workload {
            sizes: sizes.iter().copied().collect(),
            ..crate::draw::workload(1)
        };
        large.input().growth_from(&large.small().input())
    }

    #[test]
    fn dimensions_that_are_sent_once_each_grow_the_input_tenfold() {
        let sizes = [
            (Dimension::ClientIdLength, 60_000),
            (Dimension::Filters, 10_000),
        ];
        assert!((10.0..11.0).contains(&growth(&sizes)));
    }

    #[test]
    fn dimensions_that_multiply_on_the_wire_grow_the_input_a_hundredfold() {
        let sizes = [
            (Dimension::Messages, 1_000),
            (Dimension::PayloadSize, 100_000),
        ];
        assert!((95.0..=100.0).contains(&growth(&sizes)));
    }
}
