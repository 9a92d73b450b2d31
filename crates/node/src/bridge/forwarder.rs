//! The state machine that forwards packets in one direction of a bridge. It performs no I/O.
//!
//! The bridge is a subscriber at the source broker and a publisher at the target broker. Messages
//! keep their packet identifiers, and each acknowledgement is relayed to the side that waits for it.
//! The two sessions therefore hold the whole state of a handshake, and the node that takes over the
//! bridge can resume it.
//!
//! Invariants:
//! - A forwarded message is not acknowledged to the source before the target has acknowledged it.
//! - The unacknowledged messages at the target never exceed its window.
//! - A message never loops back to its source, because it carries the mark of the bridge.
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other packet closes the connection"
)]

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use codec::{
    Ack, Packet, PacketId, ProtocolVersion, Publish, Qos, ReasonCode, Suback, TopicName, Utf8,
    encoded_len,
};
use router::covers;

use super::error::{BridgeError, Side};
use crate::metrics::causes::LossCause;
use crate::metrics::count;

/// The name of the user property that marks the messages that a bridge has forwarded.
pub(super) const MARK: &str = "holdfast-bridge";

/// With this many messages waiting, QoS 0 messages bypass the queue, because no window limits them.
const WAITING_MAX: usize = 1_000;

/// Maps topics at the source to topics at the target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mapping {
    /// The Topic Filter at the source, including its prefix.
    pub(super) filter: String,
    /// The prefix that is removed from a topic.
    pub(super) source_prefix: String,
    /// The prefix that replaces it.
    pub(super) target_prefix: String,
}

/// The limits of the target broker.
#[derive(Clone, Copy, Debug)]
pub(super) struct TargetLimits {
    /// The maximum number of unacknowledged messages.
    pub(super) window: usize,
    pub(super) max_qos: Qos,
    pub(super) retains: bool,
    /// Its Maximum Packet Size, if it has one.
    pub(super) packet_bytes_max: Option<usize>,
}

/// A packet for one of the two brokers.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Output {
    ToSource(Packet),
    ToTarget(Packet),
}

/// The state of one direction of a bridge, for the lifetime of its two connections.
#[derive(Debug)]
pub(super) struct Forwarder {
    mappings: Vec<Mapping>,
    /// Distinguishes this bridge from others.
    mark: Utf8,
    target: TargetLimits,
    /// Messages that the target has not acknowledged, with their topics if they are known.
    in_flight: BTreeMap<PacketId, Option<TopicName>>,
    /// The source's response to each subscription so far.
    subscribed: Vec<ReasonCode>,
    /// Messages that wait for space in the target's window.
    waiting: VecDeque<Publish>,
    /// QoS 2 messages that the target does not hold. The bridge completes their handshake itself.
    terminated: BTreeSet<PacketId>,
    /// QoS 2 messages forwarded at QoS 1. The target's PUBACK becomes a PUBREC to the source.
    downgraded: BTreeSet<PacketId>,
    /// The number of messages forwarded and, above QoS 0, acknowledged.
    pub(super) forwarded: u64,
}

impl Forwarder {
    pub(super) fn new(mappings: Vec<Mapping>, mark: Utf8, target: TargetLimits) -> Self {
        Self {
            mappings,
            mark,
            target,
            in_flight: BTreeMap::new(),
            subscribed: Vec::new(),
            waiting: VecDeque::new(),
            terminated: BTreeSet::new(),
            downgraded: BTreeSet::new(),
            forwarded: 0,
        }
    }

    /// Handles a packet from the source, and returns the packets to send.
    ///
    /// # Errors
    /// The source rejected all subscriptions, or sent a packet that a subscriber does not expect.
    pub(super) fn on_source_packet(&mut self, packet: Packet) -> Result<Vec<Output>, BridgeError> {
        match packet {
            Packet::Publish(publish) => Ok(self.publish(publish)),
            Packet::Pubrel(ack)
                if self.terminated.remove(&ack.packet_id)
                    || self.target.max_qos < Qos::ExactlyOnce =>
            {
                Ok(vec![Output::ToSource(Packet::Pubcomp(Ack::success(
                    ack.packet_id,
                )))])
            }
            Packet::Pubrel(ack) => {
                // The PUBLISH may have been forwarded on an earlier connection.
                self.in_flight.insert(ack.packet_id, None);
                Ok(vec![Output::ToTarget(Packet::Pubrel(Ack::success(
                    ack.packet_id,
                )))])
            }
            Packet::Suback(suback) => self.check_suback(&suback).map(|()| Vec::new()),
            Packet::Pingresp | Packet::Unsuback(_) => Ok(Vec::new()),
            other => Err(unexpected(Side::Source, &other)),
        }
    }

    /// Handles a packet from the target, and returns the packets to send.
    ///
    /// # Errors
    /// The target exceeded a quota, or sent a packet that a publisher does not expect.
    pub(super) fn on_target_packet(&mut self, packet: Packet) -> Result<Vec<Output>, BridgeError> {
        let mut outputs = Vec::new();
        match packet {
            Packet::Puback(ack) if self.downgraded.remove(&ack.packet_id) => {
                self.settle(&ack)?;
                outputs.push(Output::ToSource(Packet::Pubrec(Ack::success(
                    ack.packet_id,
                ))));
            }
            Packet::Puback(ack) => {
                self.settle(&ack)?;
                outputs.push(Output::ToSource(Packet::Puback(Ack::success(
                    ack.packet_id,
                ))));
            }
            Packet::Pubrec(ack) if ack.reason_code.is_error() => {
                self.settle(&ack)?;
                self.terminated.insert(ack.packet_id);
                outputs.push(Output::ToSource(Packet::Pubrec(Ack::success(
                    ack.packet_id,
                ))));
            }
            Packet::Pubrec(ack) => {
                outputs.push(Output::ToSource(Packet::Pubrec(Ack::success(
                    ack.packet_id,
                ))));
            }
            Packet::Pubcomp(ack) => {
                self.in_flight.remove(&ack.packet_id);
                self.forwarded = self.forwarded.saturating_add(1);
                outputs.push(Output::ToSource(Packet::Pubcomp(Ack::success(
                    ack.packet_id,
                ))));
            }
            Packet::Pingresp => {}
            other => return Err(unexpected(Side::Target, &other)),
        }
        while self.in_flight.len() < self.target.window
            && let Some(publish) = self.waiting.pop_front()
        {
            outputs.push(self.forward(publish));
        }
        Ok(outputs)
    }

    fn publish(&mut self, mut publish: Publish) -> Vec<Output> {
        let properties = &mut publish.properties.user_properties;
        let is_loop = properties
            .iter()
            .any(|(name, value)| name.as_str() == MARK && *value == self.mark);
        let topic = publish.topic.as_ref().filter(|_| !is_loop);
        let Some(topic) = topic.and_then(|topic| self.map_topic(topic)) else {
            return self.terminate(&publish);
        };
        properties.push((Utf8::try_from(MARK).unwrap_or_default(), self.mark.clone()));
        publish.topic = Some(topic);
        publish.subscription_identifiers.clear();
        publish.retain &= self.target.retains;
        if self.is_too_large(&publish) {
            // The target would disconnect, and receive the same message again after each reconnect.
            tracing::warn!(topic = ?publish.topic, "bridge dropped a message larger than the Maximum Packet Size of the target");
            count::dropped(LossCause::TooLarge);
            return self.terminate(&publish);
        }
        if publish.qos > self.target.max_qos && self.target.max_qos == Qos::AtMostOnce {
            // The target does not acknowledge QoS 0, so the bridge does.
            let mut outputs = self.terminate(&publish);
            (publish.qos, publish.packet_id, publish.dup) = (Qos::AtMostOnce, None, false);
            outputs.push(self.forward(publish));
            return outputs;
        }
        if publish.qos > self.target.max_qos {
            publish.qos = self.target.max_qos;
            self.downgraded.extend(publish.packet_id);
        }
        let sends_now = match publish.packet_id {
            Some(_) => self.waiting.is_empty() && self.in_flight.len() < self.target.window,
            None => self.waiting.is_empty() || self.waiting.len() >= WAITING_MAX,
        };
        if sends_now {
            return vec![self.forward(publish)];
        }
        self.waiting.push_back(publish);
        Vec::new()
    }

    fn is_too_large(&self, publish: &Publish) -> bool {
        self.target.packet_bytes_max.is_some_and(|bytes_max| {
            // Only MQTT 5.0 has a Maximum Packet Size.
            let bytes = encoded_len(&Packet::Publish(publish.clone()), ProtocolVersion::V5);
            !bytes.is_ok_and(|bytes| bytes <= bytes_max)
        })
    }

    /// Logs each subscription that the source rejected, and fails if it rejected all of them.
    fn check_suback(&mut self, suback: &Suback) -> Result<(), BridgeError> {
        let mappings = self.mappings.iter().skip(self.subscribed.len());
        let results = mappings.zip(&suback.reason_codes);
        for (Mapping { filter, .. }, reason) in results.filter(|(_, reason)| reason.is_error()) {
            tracing::error!(filter, ?reason, "bridge subscription rejected");
        }
        let missing = self.mappings.len().saturating_sub(self.subscribed.len());
        self.subscribed
            .extend(suback.reason_codes.iter().take(missing));
        let is_complete = self.subscribed.len() == self.mappings.len();
        if is_complete && self.subscribed.iter().all(|reason| reason.is_error()) {
            return Err(BridgeError::SubscriptionsRejected);
        }
        Ok(())
    }

    fn forward(&mut self, publish: Publish) -> Output {
        match publish.packet_id {
            Some(packet_id) => {
                self.in_flight.insert(packet_id, publish.topic.clone());
            }
            None => self.forwarded = self.forwarded.saturating_add(1),
        }
        Output::ToTarget(Packet::Publish(publish))
    }

    /// Acknowledges a message to the source without waiting for the target.
    fn terminate(&mut self, publish: &Publish) -> Vec<Output> {
        let Some(packet_id) = publish.packet_id else {
            return Vec::new();
        };
        let ack = Ack::success(packet_id);
        vec![Output::ToSource(if publish.qos == Qos::ExactlyOnce {
            self.terminated.insert(packet_id);
            Packet::Pubrec(ack)
        } else {
            Packet::Puback(ack)
        })]
    }

    /// Records that the target accepted a message or rejected it permanently.
    fn settle(&mut self, ack: &Ack) -> Result<(), BridgeError> {
        let topic = self.in_flight.remove(&ack.packet_id).flatten();
        if ack.reason_code == ReasonCode::QuotaExceeded {
            // The message is not lost: the source resends it after the bridge reconnects.
            return Err(BridgeError::QuotaExceeded);
        }
        if ack.reason_code.is_error() {
            let reason = ack.reason_code;
            tracing::warn!(
                topic = topic.as_ref().map(TopicName::as_str),
                ?reason,
                "bridge dropped a message that the target broker rejected"
            );
            count::dropped(LossCause::BridgeRejected);
        } else {
            self.forwarded = self.forwarded.saturating_add(1);
        }
        Ok(())
    }

    /// Returns the topic at the target, or `None` if the message is not to be forwarded.
    fn map_topic(&self, topic: &TopicName) -> Option<TopicName> {
        let topic = topic.as_str();
        let mut mappings = self.mappings.iter();
        let mapping = mappings.find(|mapping| covers(&mapping.filter, topic))?;
        let rest = topic.strip_prefix(&mapping.source_prefix)?;
        TopicName::try_from(format!("{}{rest}", mapping.target_prefix).as_str()).ok()
    }
}

fn unexpected(side: Side, packet: &Packet) -> BridgeError {
    match packet {
        Packet::Disconnect(disconnect) => BridgeError::Disconnected {
            side,
            reason: disconnect.reason_code,
        },
        other => BridgeError::UnexpectedPacket {
            side,
            packet_type: other.packet_type(),
        },
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use codec::MessageProperties;

    use super::*;

    fn id(value: u16) -> PacketId {
        PacketId::new(value).unwrap()
    }

    fn publish(topic: &str, packet_id: Option<u16>, qos: Qos) -> Publish {
        Publish {
            dup: false,
            qos,
            retain: true,
            packet_id: packet_id.map(id),
            topic: Some(TopicName::try_from(topic).unwrap()),
            topic_alias: None,
            payload: Bytes::from_static(b"x"),
            properties: MessageProperties::default(),
            subscription_identifiers: Vec::new(),
        }
    }

    fn forwarder(window: usize) -> Forwarder {
        let mapping = Mapping {
            filter: "local/a/#".to_owned(),
            source_prefix: "local/".to_owned(),
            target_prefix: "remote/".to_owned(),
        };
        let target = TargetLimits {
            window,
            max_qos: Qos::ExactlyOnce,
            retains: true,
            packet_bytes_max: None,
        };
        Forwarder::new(vec![mapping], Utf8::try_from("b").unwrap(), target)
    }

    fn sent(outputs: &[Output]) -> Vec<&Publish> {
        let sent = outputs.iter().filter_map(|output| match output {
            Output::ToTarget(Packet::Publish(publish)) => Some(publish),
            _ => None,
        });
        sent.collect()
    }

    #[test]
    fn a_message_keeps_its_id_and_is_acknowledged_by_the_target() {
        let mut forwarder = forwarder(10);
        let first = publish("local/a/b", Some(7), Qos::ExactlyOnce);
        let outputs = forwarder.on_source_packet(Packet::Publish(first)).unwrap();
        let [forwarded] = sent(&outputs)[..] else {
            panic!("{outputs:?}")
        };
        assert_eq!(forwarded.topic.as_ref().unwrap().as_str(), "remote/a/b");
        assert_eq!((forwarded.packet_id, forwarded.retain), (Some(id(7)), true));
        let ack = || Ack::success(id(7));
        let outputs = forwarder.on_target_packet(Packet::Pubrec(ack())).unwrap();
        assert_eq!(outputs, [Output::ToSource(Packet::Pubrec(ack()))]);
        let outputs = forwarder.on_source_packet(Packet::Pubrel(ack())).unwrap();
        assert_eq!(outputs, [Output::ToTarget(Packet::Pubrel(ack()))]);
        assert_eq!(forwarder.forwarded, 0);
        let outputs = forwarder.on_target_packet(Packet::Pubcomp(ack())).unwrap();
        assert_eq!(outputs, [Output::ToSource(Packet::Pubcomp(ack()))]);
        assert_eq!(forwarder.forwarded, 1);
    }

    #[test]
    fn looped_and_unmapped_messages_are_acknowledged_but_not_forwarded() {
        let mut forwarder = forwarder(10);
        let once = publish("local/a", Some(1), Qos::AtLeastOnce);
        let outputs = forwarder.on_source_packet(Packet::Publish(once)).unwrap();
        let mut back = sent(&outputs)[0].clone();
        back.topic = Some(TopicName::try_from("local/a").unwrap());
        back.packet_id = Some(id(2));
        let outputs = forwarder.on_source_packet(Packet::Publish(back)).unwrap();
        assert_eq!(
            outputs,
            [Output::ToSource(Packet::Puback(Ack::success(id(2))))]
        );
        let other = publish("local/b", Some(3), Qos::ExactlyOnce);
        let outputs = forwarder.on_source_packet(Packet::Publish(other)).unwrap();
        assert_eq!(
            outputs,
            [Output::ToSource(Packet::Pubrec(Ack::success(id(3))))]
        );
        let released = Packet::Pubrel(Ack::success(id(3)));
        let outputs = forwarder.on_source_packet(released).unwrap();
        assert_eq!(
            outputs,
            [Output::ToSource(Packet::Pubcomp(Ack::success(id(3))))]
        );
    }

    #[test]
    fn messages_are_forwarded_in_order_within_the_window() {
        let mut forwarder = forwarder(2);
        let mut seen = Vec::new();
        for number in 1..=5 {
            let next = publish("local/a", Some(number), Qos::AtLeastOnce);
            let outputs = forwarder.on_source_packet(Packet::Publish(next)).unwrap();
            seen.extend(sent(&outputs).iter().map(|publish| publish.packet_id));
        }
        assert_eq!(seen, [Some(id(1)), Some(id(2))]);
        for number in 1..=5 {
            let ack = Packet::Puback(Ack::success(id(number)));
            let outputs = forwarder.on_target_packet(ack).unwrap();
            seen.extend(sent(&outputs).iter().map(|publish| publish.packet_id));
        }
        assert_eq!(seen, [1, 2, 3, 4, 5].map(|number| Some(id(number))));
    }

    #[test]
    fn only_quota_exceeded_causes_a_retry() {
        let response = |reason_code| {
            let mut forwarder = forwarder(2);
            let first = publish("local/a", Some(1), Qos::AtLeastOnce);
            forwarder.on_source_packet(Packet::Publish(first)).unwrap();
            forwarder.on_target_packet(Packet::Puback(Ack::new(id(1), reason_code)))
        };
        assert!(response(ReasonCode::QuotaExceeded).is_err());
        let acknowledged = Output::ToSource(Packet::Puback(Ack::success(id(1))));
        assert_eq!(response(ReasonCode::NotAuthorized).unwrap(), [acknowledged]);
    }

    #[test]
    fn a_target_without_qos_2_sees_nothing_of_its_handshake() {
        let mut forwarder = forwarder(2);
        forwarder.target.max_qos = Qos::AtLeastOnce;
        let first = publish("local/a", Some(1), Qos::ExactlyOnce);
        let outputs = forwarder.on_source_packet(Packet::Publish(first)).unwrap();
        assert_eq!(
            (outputs.len(), sent(&outputs)[0].qos),
            (1, Qos::AtLeastOnce)
        );
        let ack = |number| Ack::success(id(number));
        let outputs = forwarder.on_target_packet(Packet::Puback(ack(1))).unwrap();
        assert_eq!(outputs, [Output::ToSource(Packet::Pubrec(ack(1)))]);
        // Packet 2 is left over from an earlier connection.
        for number in [1, 2] {
            let outputs = forwarder
                .on_source_packet(Packet::Pubrel(ack(number)))
                .unwrap();
            assert_eq!(outputs, [Output::ToSource(Packet::Pubcomp(ack(number)))]);
        }
    }

    #[test]
    fn qos_0_does_not_pile_up_behind_a_target_that_acknowledges_nothing() {
        let mut forwarder = forwarder(1);
        let unacknowledged =
            (1..=2).map(|number| publish("local/a", Some(number), Qos::AtLeastOnce));
        let flood = vec![publish("local/a", None, Qos::AtMostOnce); 2 * WAITING_MAX];
        for next in unacknowledged.chain(flood) {
            forwarder.on_source_packet(Packet::Publish(next)).unwrap();
        }
        assert_eq!(forwarder.waiting.len(), WAITING_MAX);
    }

    #[test]
    fn the_bridge_fails_if_all_subscriptions_are_rejected() {
        let on_suback = |reason_code| {
            forwarder(1).on_source_packet(Packet::Suback(Suback {
                packet_id: id(1),
                reason_codes: vec![reason_code],
                reason_string: None,
                user_properties: Vec::new(),
            }))
        };
        assert!(on_suback(ReasonCode::NotAuthorized).is_err());
        assert!(on_suback(ReasonCode::Success).is_ok());
    }
}
