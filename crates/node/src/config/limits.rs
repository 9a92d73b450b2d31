//! `[limits]`: what clients may make the cluster keep. `max_connections` belongs to each
//! `[[listener]]`: `listener.rs`.

use codec::TopicFilter;
use session::SessionLimits;

use super::mqtt::MqttConfig;
use super::reader::Reader;
use super::units::{parse_duration, parse_size};
use super::value::{Kind, Table, Value};

/// The longest time for `retained_expiry`: a hundred years.
const EXPIRY_MAX_S: u32 = 36_500 * 86_400;

/// `[limits]`: what clients may make the cluster keep.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LimitsConfig {
    /// `queue_max_messages`, 1..1000000000: messages that wait for one session. Default 100000.
    pub(crate) queue_max_messages: u64,
    /// `queue_max_bytes`, bytes, 1KiB..1TiB: the same in bytes. Default 256MiB: with the messages
    /// above, some 2.6 KiB each.
    pub(crate) queue_max_bytes: u64,
    /// `queue_overflow`: what happens to a message that finds its queue full. Default
    /// `drop_newest`: a session that nobody comes back to costs only itself.
    pub(crate) queue_overflow: QueueOverflow,
    /// `buffers_max_bytes`, bytes, 1MiB..1TiB: memory of one node for what is on its way to and
    /// from all its clients: live messages that wait, and the buffers of sockets. Default 256MiB:
    /// one subscriber may lag as far behind as `queue_max_bytes` allows, not several.
    pub(crate) buffers_max_bytes: u64,
    /// `inflight_max`, 1..65535: unacknowledged QoS 1 and 2 messages that we send to one client;
    /// its own Receive Maximum may be lower. Default 100, as for the other direction.
    pub(crate) inflight_max: u16,
    /// `retained_max`, 1..1000000000: retained messages in the whole cluster, divided among the
    /// shards. Default 1000000: with the bytes below, 1 KiB each.
    pub(crate) retained_max: u64,
    /// `retained_max_bytes`, bytes, 1KiB..1TiB: the same in bytes. Default 1GiB. They are kept in
    /// the memory of every node.
    pub(crate) retained_max_bytes: u64,
    /// `retained_expiry`, `"FILTER DURATION"`, 1s..100 years: how long retained messages of these topics
    /// are kept at most; the first filter that matches counts. Default none: for ever, or as long as
    /// their publisher says.
    pub(crate) retained_expiry: Vec<RetainedExpiry>,
    /// `sessions_max`, 0..1000000000: sessions in the whole cluster, connected or not; one more is
    /// refused (0x97). Default 0: no limit, since only the operator knows how many clients there
    /// are.
    pub(crate) sessions_max: u64,
    /// `connect_rate`, 0..1000000: CONNECTs that one node looks at in a second, and as many at
    /// once; more are refused (0x9F). 0: no limit. Default 1000: each costs an entry of a shard's
    /// log.
    pub(crate) connect_rate: u32,
    /// `publish_rate`, 0..1000000: PUBLISHes that one client may send in a second, and as many at
    /// once; then it is not read. Default 0: no limit.
    pub(crate) publish_rate: u32,
    /// `byte_rate`, bytes, 0..1TiB: the same in bytes of all its packets. Default 0: no limit.
    pub(crate) byte_rate: u64,
    /// `memory_high`: resident memory of this process above which new connections are refused
    /// (0x89), until a twentieth less is used. Default 80% of what there is: the rest is for what
    /// connected clients make it keep.
    pub(crate) memory_high: MemoryHigh,
}

impl LimitsConfig {
    /// The bounds of a session that is opened now. `v5`: its client speaks MQTT 5.0.
    pub(crate) fn of_session(&self, receive_maximum: u16, v5: bool) -> SessionLimits {
        SessionLimits {
            inflight_max: self.inflight_max,
            // Before 5.0 a client cannot know our Receive Maximum; TCP bounds what it sends.
            receive_maximum: if v5 { receive_maximum } else { u16::MAX },
            queue_messages_max: u32::try_from(self.queue_max_messages).unwrap_or(u32::MAX),
            queue_bytes_max: self.queue_max_bytes,
            queue_overflow: match self.queue_overflow {
                QueueOverflow::Reject => session::QueueOverflow::Reject,
                QueueOverflow::DropNewest => session::QueueOverflow::DropNewest,
                QueueOverflow::DropOldest => session::QueueOverflow::DropOldest,
                QueueOverflow::Disconnect => session::QueueOverflow::Disconnect,
            },
        }
    }
}

/// How long the retained messages of some topics are kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RetainedExpiry {
    /// The topics whose messages end.
    pub(crate) filter: TopicFilter,
    /// The longest Message Expiry Interval that they may have, in seconds.
    pub(crate) seconds: u32,
}

/// A bound on the memory of this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemoryHigh {
    /// `0`: none, memory has no bound.
    Off,
    /// `"80%"`: of the machine's memory, or of the control group's if that is less.
    Percent(u8),
    /// A size in bytes.
    Bytes(u64),
}

/// What happens to a message for a queue that is full. Each loss is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueueOverflow {
    /// `reject`: v5 QoS 1 publishers get reason code 0x97; otherwise as `DropNewest`.
    Reject,
    /// `drop_newest`: the new message is not queued.
    DropNewest,
    /// `drop_oldest`: the oldest queued message makes room.
    DropOldest,
    /// `disconnect`: the session's client is disconnected and the message not queued.
    Disconnect,
}

pub(super) fn read(reader: &mut Reader, root: &mut Table, mqtt: &MqttConfig) -> LimitsConfig {
    let mut section = reader.section(root, "limits");
    let overflows = [
        ("reject", QueueOverflow::Reject),
        ("drop_newest", QueueOverflow::DropNewest),
        ("drop_oldest", QueueOverflow::DropOldest),
        ("disconnect", QueueOverflow::Disconnect),
    ];
    let config = LimitsConfig {
        queue_max_messages: section.integer("queue_max_messages", 100_000, 1..=1_000_000_000),
        queue_max_bytes: section.size("queue_max_bytes", 256 << 20, 1 << 10..=1 << 40),
        queue_overflow: section.choice(
            "queue_overflow",
            "drop_newest",
            &overflows,
            QueueOverflow::DropNewest,
        ),
        buffers_max_bytes: section.size("buffers_max_bytes", 256 << 20, 1 << 20..=1 << 40),
        inflight_max: section.integer("inflight_max", 100, 1..=u16::MAX),
        retained_max: section.integer("retained_max", 1_000_000, 1..=1_000_000_000),
        retained_max_bytes: section.size("retained_max_bytes", 1 << 30, 1 << 10..=1 << 40),
        retained_expiry: section.list("retained_expiry", (Vec::new(), &[]), retained_expiry),
        sessions_max: section.integer("sessions_max", 0, 0..=1_000_000_000),
        connect_rate: section.integer("connect_rate", 1_000, 0..=1_000_000),
        publish_rate: section.integer("publish_rate", 0, 0..=1_000_000),
        byte_rate: section.size("byte_rate", 0, 0..=1 << 40),
        memory_high: section.read(
            "memory_high",
            (MemoryHigh::Percent(80), "\"80%\"".to_owned()),
            memory_high,
        ),
    };
    section.finish();
    if config.queue_max_bytes < u64::from(mqtt.max_packet_size) {
        reader.conflict(
            &["mqtt.max_packet_size", "limits.queue_max_bytes"],
            "queue_max_bytes must be at least max_packet_size, or the largest messages never fit",
        );
    }
    if config.buffers_max_bytes < u64::from(mqtt.max_packet_size) {
        reader.conflict(
            &["mqtt.max_packet_size", "limits.buffers_max_bytes"],
            "buffers_max_bytes must be at least max_packet_size, or the largest packets never fit",
        );
    }
    config
}

fn retained_expiry(text: &str) -> Result<RetainedExpiry, String> {
    const EXPECTED: &str = "expected a topic filter and a time, such as \"plant/# 30d\"";
    let (filter, time) = text.trim().rsplit_once(' ').ok_or(EXPECTED)?;
    let filter =
        TopicFilter::try_from(filter.trim_end()).map_err(|error| format!("{EXPECTED}: {error}"))?;
    let time = parse_duration(time).ok_or(EXPECTED)?;
    let seconds = u32::try_from(time.as_secs()).ok();
    let seconds = seconds.filter(|seconds| (1..=EXPIRY_MAX_S).contains(seconds));
    let seconds = seconds.ok_or_else(|| format!("{EXPECTED}; the time may be 1s to 36500d"))?;
    Ok(RetainedExpiry { filter, seconds })
}

fn memory_high(value: &Value) -> Result<MemoryHigh, String> {
    let bytes = match &value.kind {
        Kind::Integer(bytes) => u64::try_from(*bytes).ok(),
        Kind::Untyped(text) | Kind::String(text) => {
            if let Some(percent) = text.strip_suffix('%').and_then(|text| text.parse().ok())
                && (1..=100).contains(&percent)
            {
                return Ok(MemoryHigh::Percent(percent));
            }
            parse_size(text)
        }
        Kind::Float(_) | Kind::Boolean(_) | Kind::Datetime(_) | Kind::List(_) | Kind::Table(_) => {
            None
        }
    };
    match bytes {
        Some(0) => Ok(MemoryHigh::Off),
        Some(bytes) => Ok(MemoryHigh::Bytes(bytes)),
        None => {
            Err("expected \"1%\" to \"100%\", a size such as \"4GiB\", or 0 for none".to_owned())
        }
    }
}
