//! Estimates the memory that one large packet takes on its way through the cluster.
//!
//! The write budget lets a message through whatever its size. If its copies did not fit, the node would be
//! killed, and so would every node that replays the entry.

use codec::{Message, PacketType, Qos};

use super::admission::is_stored;
use crate::delivery::routes::Routes;
use crate::delivery::shared_choice::GroupTarget;

/// Only a larger packet is checked, so the default `mqtt.max_packet_size` needs no measurement.
pub(super) const LARGE_BYTES: usize = 2 << 20;
/// The copies of a packet while its buffer grows. Sending it takes one more for each node.
const COPIES_OF_INPUT: usize = 2;
/// The copies that encode a command and its batch.
const COPIES_OF_PROPOSAL: usize = 2;
/// The copies that exist together for each log entry: in the log and the state, and in the write batch of each.
const COPIES_PER_ENTRY: usize = 4;
/// The copies of a request body of the admin API while it is read, parsed and decoded.
pub(super) const COPIES_OF_BODY: usize = 4;

/// What the shards would do with a message for its subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reach {
    /// Whether a QoS 1 or 2 message would be queued.
    pub(super) is_stored: bool,
    /// The number of log entries that would carry the message.
    entries: usize,
    /// Whether the message first enters another log, such as that of its publisher's session.
    is_logged_first: bool,
}

impl Reach {
    pub(crate) fn of(routes: &Routes) -> Self {
        let mut entries = routes.shards.len();
        for group in &routes.shared {
            if matches!(group.place, Some(GroupTarget::Shard(_))) {
                entries += 1;
            }
        }
        Self {
            is_stored: is_stored(routes),
            entries,
            is_logged_first: false,
        }
    }

    /// Returns the reach of a message that passes through a log even if no subscriber needs that.
    pub(crate) fn logged_first(self) -> Self {
        Self {
            is_logged_first: true,
            ..self
        }
    }

    /// Returns the number of log entries that carry `message`, including those that retain it.
    pub(super) fn entries(self, message: &Message, shards: u16) -> usize {
        let entries = if !message.retain {
            self.entries
        } else if message.qos == Qos::AtMostOnce {
            self.entries.max(1)
        } else {
            self.entries.max(shards.into())
        };
        if !self.is_logged_first {
            entries
        } else if shards == 1 {
            entries.max(1)
        } else {
            entries + 1
        }
    }
}

/// Returns the most copies of a message that exist together on any one of so many nodes.
pub(super) fn of_message(entries: usize, nodes: usize) -> usize {
    let in_transit = COPIES_OF_INPUT + nodes;
    if entries == 0 {
        return in_transit;
    }
    in_transit + COPIES_OF_PROPOSAL + COPIES_PER_ENTRY * entries
}

/// Returns the copies that must fit while a packet arrives. A PUBLISH is checked again once its route is known.
pub(super) fn of_packet(packet_type: PacketType, nodes: usize) -> usize {
    if matches!(packet_type, PacketType::Subscribe | PacketType::Unsubscribe) {
        of_message(1, nodes)
    } else {
        COPIES_OF_INPUT
    }
}

#[cfg(test)]
mod tests {
    use codec::{MessageProperties, TopicName};
    use raft_store::ShardId;

    use super::*;

    #[test]
    fn a_message_enters_the_logs_of_its_subscribers_its_publisher_and_its_retained_value() {
        let entries = |reach: Reach, qos, retain| {
            let message = Message {
                topic: TopicName::try_from("t").unwrap(),
                payload: "x".into(),
                qos,
                retain,
                properties: MessageProperties::default(),
            };
            reach.entries(&message, 8)
        };
        let live = Reach::of(&Routes::default());
        let queued = Reach::of(&Routes {
            shards: vec![ShardId(0), ShardId(5)],
            ..Routes::default()
        });
        assert_eq!(entries(live, Qos::AtLeastOnce, false), 0);
        assert_eq!(entries(live.logged_first(), Qos::AtLeastOnce, false), 1);
        assert_eq!(entries(queued.logged_first(), Qos::ExactlyOnce, false), 3);
        assert_eq!(entries(live, Qos::AtMostOnce, true), 1);
        assert_eq!(entries(queued, Qos::AtLeastOnce, true), 8);
        assert_eq!(entries(live.logged_first(), Qos::ExactlyOnce, true), 9);
    }
}
