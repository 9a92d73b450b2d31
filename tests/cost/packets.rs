//! The names and MQTT 5.0 packets of a workload. Pure.

use std::num::NonZeroU16;
use std::sync::LazyLock;

use bytes::{Bytes, BytesMut};
use codec::{
    Message, MessageProperties, Packet, PacketId, ProtocolVersion, PublishHeader, Qos, Subscribe,
    Subscription, SubscriptionIdentifier, SubscriptionOptions, TopicForm, Will,
};
use testkit::{ConnectOptions, Random, wire};

use crate::workload::{Dimension as D, Workload};

const V5: ProtocolVersion = ProtocolVersion::V5;
/// Below the default of `mqtt.max_packet_size`.
const SUBSCRIBE_BYTES_MAX: usize = 1_000_000;
/// The default of `mqtt.topic_alias_maximum`.
const TOPIC_ALIASES: usize = 16;
/// Enough levels for a different combination of wildcards in each overlapping filter.
const OVERLAP_LEVELS: usize = 15;

/// Random letters, so that compression hides no cost.
static LETTERS: LazyLock<String> = LazyLock::new(|| {
    let mut random = Random::new(0);
    let alphabet = Vec::from_iter(('a'..='z').chain('A'..='Z'));
    (0..1_000_000).map(|_| *random.choose(&alphabet)).collect()
});

fn letters(length: usize) -> &'static str {
    LETTERS.split_at(length).0
}

/// A name that is unique by its prefix and number, and at least `length` bytes long.
pub(crate) fn name(prefix: &str, number: usize, length: usize) -> String {
    let name = format!("{prefix}{number}-");
    let padding = letters(length.saturating_sub(name.len()));
    name + padding
}

/// The topic on which a subscriber receives messages.
fn topic(workload: &Workload, client: usize) -> String {
    let mut levels = workload.size(D::TopicLevels).max(1);
    if workload.has(D::Overlap) {
        levels = levels.max(OVERLAP_LEVELS);
    }
    let first = name("t", owner(workload, client), workload.size(D::TopicLength));
    first + &"/a".repeat(levels - 1)
}

/// The number in the topic and the filters of a subscriber.
fn owner(workload: &Workload, client: usize) -> usize {
    if workload.style.is_broadcast {
        0
    } else {
        client
    }
}

/// A topic of the drawn length and levels, below `root`.
fn topic_below(workload: &Workload, root: &str, number: usize) -> String {
    let level = name("", number, workload.size(D::TopicLength));
    let deeper = "/a".repeat(workload.size(D::TopicLevels).saturating_sub(2));
    format!("{root}/{level}{deeper}")
}

/// A filter of the drawn length and levels that matches no message.
pub(crate) fn idle_filter(workload: &Workload, prefix: &str, number: usize) -> String {
    let root = if workload.style.has_wildcards {
        "+/"
    } else {
        ""
    };
    let level = name(prefix, number, workload.size(D::FilterLength));
    let used = 1 + usize::from(workload.style.has_wildcards);
    let deeper = "/".repeat(workload.size(D::FilterLevels).saturating_sub(used));
    format!("{root}{level}{deeper}")
}

pub(crate) fn shared(workload: &Workload, number: usize, filter: &str) -> String {
    let group = name("g", number, workload.size(D::GroupNameLength));
    format!("$share/{group}/{filter}")
}

/// All filters of a subscriber.
fn filters(workload: &Workload, client: usize) -> Vec<String> {
    let topic = topic(workload, client);
    let prefix = format!("f{}-", owner(workload, client));
    let idle = (0..workload.size(D::Filters)).map(|it| idle_filter(workload, &prefix, it));
    let mut filters = Vec::from_iter(std::iter::once(topic.clone()).chain(idle));
    if workload.style.is_shared {
        for (number, filter) in filters.iter_mut().enumerate() {
            *filter = shared(workload, number, filter);
        }
    }
    if workload.has(D::RetainedTopics) {
        filters.insert(0, "retained/#".to_owned());
    }
    for wildcards in 1..=workload.size(D::Overlap) {
        // Bit N of the number replaces level N + 1; the first level keeps subscribers apart.
        let levels = topic.split('/').enumerate().map(|(index, level)| {
            let is_wildcard =
                (1..OVERLAP_LEVELS).contains(&index) && wildcards >> (index - 1) & 1 == 1;
            if is_wildcard { "+" } else { level }
        });
        filters.push(Vec::from_iter(levels).join("/"));
    }
    filters
}

/// The SUBSCRIBE packets of a subscriber.
pub(crate) fn subscribes(workload: &Workload, client: usize) -> Vec<Bytes> {
    let (style, filters) = (workload.style, filters(workload, client));
    let longest = filters.iter().map(|it| it.len() + 3).max().unwrap();
    let per_packet = style.filters_per_packet.min(SUBSCRIBE_BYTES_MAX / longest);
    let packets = filters.chunks(per_packet).zip(1_u32..);
    let packets = packets.map(|(filters, number)| {
        // Distinct, and in no order.
        let identifier = style.has_identifiers.then_some(number * 7_919 % 100_003);
        let packet_id = packet_id(number as usize);
        subscribe_with(packet_id, filters, style.qos, identifier)
    });
    packets.collect()
}

/// The SUBSCRIBE packets of the observer, one for each of its groups.
pub(crate) fn observer_subscribes(workload: &Workload) -> impl Iterator<Item = Bytes> {
    (0..workload.size(D::WillGroups)).map(|number| {
        let group = name("w", number, workload.style.will_group_name_length);
        let filters = [format!("$share/{group}/will/#")];
        subscribe_with(packet_id(number), &filters, workload.style.qos, None)
    })
}

pub(crate) fn subscribe(filter: &str) -> Bytes {
    subscribe_with(PacketId::MIN, &[filter.to_owned()], Qos::AtLeastOnce, None)
}

fn subscribe_with(
    packet_id: PacketId,
    filters: &[String],
    qos: Qos,
    identifier: Option<u32>,
) -> Bytes {
    let subscriptions = filters.iter().map(|filter| Subscription {
        filter: filter.as_str().try_into().unwrap(),
        options: SubscriptionOptions::new(qos),
    });
    let subscribe = Subscribe {
        packet_id,
        subscription_identifier: identifier.and_then(SubscriptionIdentifier::new),
        user_properties: Vec::new(),
        subscriptions: subscriptions.collect(),
    };
    wire::encode(&Packet::Subscribe(subscribe), V5)
}

/// The options of a client, without a will or credentials.
pub(crate) fn client(workload: &Workload, prefix: &str, number: usize) -> ConnectOptions {
    let client_id = name(prefix, number, workload.size(D::ClientIdLength));
    if workload.style.is_persistent {
        ConnectOptions::persistent(client_id, V5)
    } else {
        ConnectOptions::transient(client_id, V5)
    }
}

pub(crate) fn will(workload: &Workload, client: usize) -> Option<Will> {
    workload.has_wills().then(|| Will {
        message: Message {
            topic: (*topic_below(workload, "will", client)).try_into().unwrap(),
            payload: letters(workload.size(D::WillSize)).into(),
            retain: workload.has(D::WillSize),
            ..message(workload)
        },
        delay_interval_s: 0,
    })
}

/// The PUBLISH packets that store the retained messages.
pub(crate) fn retained(workload: &Workload) -> impl Iterator<Item = Bytes> {
    let mut message = message(workload);
    message.retain = true;
    (0..workload.size(D::RetainedTopics)).map(move |number| {
        let topic = topic_below(workload, "retained", number);
        message.topic = topic.as_str().try_into().unwrap();
        publish(&message, number, TopicForm::Name)
    })
}

/// The retained message of one reporter, which no subscriber receives.
pub(crate) fn report(workload: &Workload, reporter: usize) -> Bytes {
    let mut message = message(workload);
    message.retain = true;
    let topic = topic_below(workload, "report", reporter);
    message.topic = topic.as_str().try_into().unwrap();
    publish(&message, 0, TopicForm::Name)
}

/// The PUBLISH packets for the subscribers, which take turns.
pub(crate) fn messages(workload: &Workload) -> impl Iterator<Item = Bytes> {
    let mut message = message(workload);
    let clients = workload.size(D::Clients);
    (0..workload.size(D::Messages)).map(move |number| {
        let client = owner(workload, number % clients);
        message.topic = (*topic(workload, client)).try_into().unwrap();
        let alias = NonZeroU16::new(u16::try_from(client % TOPIC_ALIASES + 1).unwrap()).unwrap();
        let form = if !workload.style.has_topic_aliases {
            TopicForm::Name
        } else if number >= clients && clients <= TOPIC_ALIASES {
            TopicForm::Alias(alias)
        } else {
            TopicForm::DefineAlias(alias)
        };
        // Retained messages may still be in flight, with the lower packet IDs.
        publish(&message, workload.size(D::RetainedTopics) + number, form)
    })
}

/// A PUBLISH at QoS 1 without payload or properties.
pub(crate) fn short_publish(topic: &str) -> Bytes {
    let message = Message {
        topic: topic.try_into().unwrap(),
        payload: Bytes::new(),
        qos: Qos::AtLeastOnce,
        retain: false,
        properties: MessageProperties::default(),
    };
    publish(&message, 0, TopicForm::Name)
}

fn message(workload: &Workload) -> Message {
    let value = letters(workload.size(D::UserPropertySize));
    let user_property = ("".try_into().unwrap(), value.try_into().unwrap());
    let text = workload
        .has(D::PropertySize)
        .then(|| letters(workload.size(D::PropertySize)));
    Message {
        topic: (*topic(workload, 0)).try_into().unwrap(),
        payload: letters(workload.size(D::PayloadSize)).into(),
        qos: workload.style.qos,
        retain: false,
        properties: MessageProperties {
            content_type: text.map(|it| it.try_into().unwrap()),
            response_topic: text.map(|it| it.try_into().unwrap()),
            correlation_data: text.map(Bytes::from),
            user_properties: vec![user_property; workload.user_properties()],
            ..MessageProperties::default()
        },
    }
}

fn publish(message: &Message, number: usize, topic_form: TopicForm) -> Bytes {
    let header = PublishHeader {
        dup: false,
        qos: message.qos,
        retain: message.retain,
        packet_id: (message.qos != Qos::AtMostOnce).then(|| packet_id(number)),
        topic_form,
        waited_s: 0,
        subscription_identifiers: &[],
    };
    let mut bytes = BytesMut::new();
    codec::encode_publish(&header, message, V5, &mut bytes).unwrap();
    bytes.freeze()
}

fn packet_id(number: usize) -> PacketId {
    PacketId::new(u16::try_from(number % 65_535 + 1).unwrap()).unwrap()
}
