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

use std::collections::{BTreeSet, VecDeque};

use codec::{
    Ack, MessageProperties, Packet, PacketId, ProtocolVersion, Publish, Qos, ReasonCode, TopicName,
    Utf8, encoded_len,
};
use router::covers;

use super::error::{BridgeError, Side};
use super::poison::{Sent, Suspicion};
use crate::cluster::bridges::DropCause;

/// The name of the user property that marks the messages that a bridge has forwarded.
const MARK: &str = "holdfast-bridge";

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
    /// Whether the other direction has the reverse mapping.
    pub(super) is_mirrored: bool,
}

/// The values of the user property that distinguish this bridge from others.
#[derive(Clone, Debug)]
pub(super) struct Marks {
    pub(super) current: Utf8,
    /// The mark of earlier releases, which queued and retained messages may still carry.
    pub(super) former: Option<Utf8>,
}

impl Marks {
    /// Returns whether this bridge has forwarded the message.
    pub(super) fn is_on(&self, properties: &MessageProperties) -> bool {
        properties.user_properties.iter().any(|it| self.is_own(it))
    }

    /// Removes the marks of this bridge, and returns whether there was one.
    pub(super) fn remove(&self, properties: &mut MessageProperties) -> bool {
        let was_on = self.is_on(properties);
        properties.user_properties.retain(|it| !self.is_own(it));
        was_on
    }

    fn is_own(&self, (name, value): &(Utf8, Utf8)) -> bool {
        name.as_str() == MARK && (*value == self.current || Some(value) == self.former.as_ref())
    }
}

/// The limits of the target broker.
#[derive(Clone, Copy, Debug)]
pub(super) struct TargetLimits {
    pub(super) version: ProtocolVersion,
    /// The maximum number of unacknowledged messages.
    pub(super) window: usize,
    pub(super) max_qos: Qos,
    pub(super) retains: bool,
    /// Its Maximum Packet Size, if it has one.
    pub(super) packet_bytes_max: Option<usize>,
}

/// A packet for one of the two brokers, or an event. Topics are those at the target, if there is one.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Output {
    ToSource(Packet),
    ToTarget(Packet),
    Dropped(TopicName, DropCause),
    /// The source has returned a retained message that the other direction sent. The caller passes
    /// it to [`Forwarder::terminate`].
    Echo(Publish),
    /// The source has sent a retained message of its own, on a topic that goes both ways.
    Retained(TopicName),
}

/// The state of one direction of a bridge, for the lifetime of its two connections.
#[derive(Debug)]
pub(super) struct Forwarder {
    mappings: Vec<Mapping>,
    marks: Marks,
    target: TargetLimits,
    /// Messages whose handshake with the target is not complete.
    in_flight: BTreeSet<PacketId>,
    /// Messages without a PUBACK or PUBREC from the target, oldest first.
    unanswered: VecDeque<Sent>,
    /// Messages that wait for space in the target's window.
    waiting: VecDeque<Publish>,
    /// QoS 2 messages that the target does not hold. The bridge completes their handshake itself.
    terminated: BTreeSet<PacketId>,
    /// QoS 2 messages forwarded at QoS 1. The target's PUBACK becomes a PUBREC to the source.
    downgraded: BTreeSet<PacketId>,
    suspicion: Suspicion,
    /// The number of messages forwarded and, above QoS 0, acknowledged, since it was last taken.
    forwarded: u64,
    /// The number of messages above QoS 0 that need nothing more from the target.
    completed: u64,
}

impl Forwarder {
    pub(super) fn new(mappings: Vec<Mapping>, marks: Marks, target: TargetLimits) -> Self {
        Self {
            mappings,
            marks,
            target,
            in_flight: BTreeSet::new(),
            unanswered: VecDeque::new(),
            waiting: VecDeque::new(),
            terminated: BTreeSet::new(),
            downgraded: BTreeSet::new(),
            suspicion: Suspicion::default(),
            forwarded: 0,
            completed: 0,
        }
    }

    /// Continues the search for a message that closed the earlier connections to the target.
    pub(super) fn resume(&mut self, suspicion: Suspicion) {
        self.suspicion = suspicion;
        self.suspicion.on_connected();
    }

    /// Returns the state of that search after the connection has ended with `error`.
    pub(super) fn finish(mut self, error: &BridgeError) -> Suspicion {
        if error.is_closed_by_remote() {
            self.suspicion.on_closed(self.unanswered.pop_front());
        }
        self.suspicion
    }

    pub(super) fn take_forwarded(&mut self) -> u64 {
        std::mem::take(&mut self.forwarded)
    }

    pub(super) fn completed(&self) -> u64 {
        self.completed
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns whether the packet identifiers from `lowest` on are free at the target.
    pub(super) fn is_idle_from(&self, lowest: u16) -> bool {
        let waiting = self.waiting.iter().filter_map(|it| it.packet_id);
        self.in_flight
            .last()
            .copied()
            .into_iter()
            .chain(waiting)
            .all(|id| id.get() < lowest)
    }

    /// Returns a message of the source with its topic at the target, if that goes both ways.
    pub(super) fn mirrored(&self, mut publish: Publish) -> Option<Publish> {
        let (topic, is_mirrored) = self.map_topic(publish.topic.as_ref()?)?;
        publish.topic = Some(topic);
        is_mirrored.then_some(publish)
    }

    /// Returns the topics of the messages that the target has not accepted yet.
    pub(super) fn unfinished_topics(&self) -> impl Iterator<Item = &TopicName> {
        let waiting = self.waiting.iter().filter_map(|it| it.topic.as_ref());
        waiting.chain(self.unanswered.iter().map(|it| &it.topic))
    }

    /// Handles the passing of time, in which the source has sent the messages that it has queued.
    pub(super) fn on_tick(&mut self) -> Vec<Output> {
        let mut outputs = Vec::new();
        if self.in_flight.is_empty() {
            let control = self.suspicion.take_control(&mut self.waiting);
            outputs.extend(control.map(|control| self.forward(control)));
            self.fill_window(&mut outputs);
        }
        outputs
    }

    /// Handles a packet from the source, and returns the packets to send.
    ///
    /// # Errors
    /// The source sent a packet that a subscriber does not expect.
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
                self.in_flight.insert(ack.packet_id);
                Ok(vec![Output::ToTarget(Packet::Pubrel(Ack::success(
                    ack.packet_id,
                )))])
            }
            Packet::Pingresp => Ok(Vec::new()),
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
                outputs.extend(self.settle(&ack)?);
                outputs.push(Output::ToSource(Packet::Pubrec(Ack::success(
                    ack.packet_id,
                ))));
            }
            Packet::Puback(ack) => {
                outputs.extend(self.settle(&ack)?);
                outputs.push(Output::ToSource(Packet::Puback(Ack::success(
                    ack.packet_id,
                ))));
            }
            Packet::Pubrec(ack) if ack.reason_code.is_error() => {
                outputs.extend(self.settle(&ack)?);
                self.terminated.insert(ack.packet_id);
                outputs.push(Output::ToSource(Packet::Pubrec(Ack::success(
                    ack.packet_id,
                ))));
            }
            Packet::Pubrec(ack) => {
                self.answer(ack.packet_id);
                outputs.push(Output::ToSource(Packet::Pubrec(Ack::success(
                    ack.packet_id,
                ))));
            }
            Packet::Pubcomp(ack) => {
                self.in_flight.remove(&ack.packet_id);
                self.completed = self.completed.saturating_add(1);
                self.forwarded = self.forwarded.saturating_add(1);
                outputs.push(Output::ToSource(Packet::Pubcomp(Ack::success(
                    ack.packet_id,
                ))));
            }
            Packet::Pingresp => {}
            other => return Err(unexpected(Side::Target, &other)),
        }
        self.fill_window(&mut outputs);
        Ok(outputs)
    }

    fn has_capacity(&self) -> bool {
        self.in_flight.len() < self.suspicion.window().unwrap_or(self.target.window)
    }

    fn fill_window(&mut self, outputs: &mut Vec<Output>) {
        while self.has_capacity()
            && let Some(publish) = self.waiting.pop_front()
        {
            outputs.push(self.forward(publish));
        }
    }

    /// Maps a message, and forwards it unless it has come back or cannot be forwarded.
    fn publish(&mut self, mut publish: Publish) -> Vec<Output> {
        let is_loop = self.marks.is_on(&publish.properties);
        let mapped = publish
            .topic
            .as_ref()
            .and_then(|topic| self.map_topic(topic));
        let Some((topic, is_mirrored)) = mapped else {
            return self.discard(&publish, DropCause::Unmapped);
        };
        publish.topic = Some(topic.clone());
        publish.subscription_identifiers.clear();
        publish.retain &= self.target.retains;
        let is_shared_state = is_mirrored && publish.retain;
        if is_loop && is_shared_state {
            return vec![Output::Echo(publish)];
        }
        if is_loop {
            return self.terminate(&publish);
        }
        let mark = (
            Utf8::try_from(MARK).unwrap_or_default(),
            self.marks.current.clone(),
        );
        publish.properties.user_properties.push(mark);
        // The target would disconnect, and receive the same message again after each reconnect.
        let mut outputs = if self.is_too_large(&publish) {
            self.discard(&publish, DropCause::TooLarge)
        } else if self.suspicion.convict(&publish) {
            self.discard(&publish, DropCause::Poison)
        } else {
            self.send(publish)
        };
        outputs.extend(is_shared_state.then_some(Output::Retained(topic)));
        outputs
    }

    /// Sends a message at a QoS that the target supports, or lets it wait for the window.
    fn send(&mut self, mut publish: Publish) -> Vec<Output> {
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
        let needs_capacity = publish.packet_id.is_some() || self.suspicion.window().is_some();
        let is_next = self.waiting.is_empty() && (self.has_capacity() || !needs_capacity);
        let sends_now =
            is_next || (publish.packet_id.is_none() && self.waiting.len() >= WAITING_MAX);
        if sends_now {
            return vec![self.forward(publish)];
        }
        self.waiting.push_back(publish);
        Vec::new()
    }

    fn is_too_large(&self, publish: &Publish) -> bool {
        self.target.packet_bytes_max.is_some_and(|bytes_max| {
            let bytes = encoded_len(&Packet::Publish(publish.clone()), self.target.version);
            !bytes.is_ok_and(|bytes| bytes <= bytes_max)
        })
    }

    fn forward(&mut self, publish: Publish) -> Output {
        if let Some(sent) = Sent::of(&publish) {
            self.in_flight.insert(sent.packet_id);
            self.unanswered.push_back(sent);
        } else {
            self.suspicion.on_unacknowledged();
            self.forwarded = self.forwarded.saturating_add(1);
        }
        Output::ToTarget(Packet::Publish(publish))
    }

    fn discard(&mut self, publish: &Publish, cause: DropCause) -> Vec<Output> {
        let mut outputs = self.terminate(publish);
        outputs.extend(
            publish
                .topic
                .clone()
                .map(|topic| Output::Dropped(topic, cause)),
        );
        outputs
    }

    /// Acknowledges a message to the source without waiting for the target.
    pub(super) fn terminate(&mut self, publish: &Publish) -> Vec<Output> {
        let Some(packet_id) = publish.packet_id else {
            return Vec::new();
        };
        self.completed = self.completed.saturating_add(1);
        let ack = Ack::success(packet_id);
        vec![Output::ToSource(if publish.qos == Qos::ExactlyOnce {
            self.terminated.insert(packet_id);
            Packet::Pubrec(ack)
        } else {
            Packet::Puback(ack)
        })]
    }

    /// Records the first response to a message, and returns its topic.
    fn answer(&mut self, packet_id: PacketId) -> Option<TopicName> {
        self.suspicion.on_response(packet_id);
        let index = self
            .unanswered
            .iter()
            .position(|it| it.packet_id == packet_id)?;
        self.unanswered.remove(index).map(|sent| sent.topic)
    }

    /// Records that the target accepted a message or rejected it permanently.
    fn settle(&mut self, ack: &Ack) -> Result<Option<Output>, BridgeError> {
        if ack.reason_code == ReasonCode::QuotaExceeded {
            // The message is not lost: the source resends it after the bridge reconnects.
            return Err(BridgeError::QuotaExceeded);
        }
        self.in_flight.remove(&ack.packet_id);
        self.completed = self.completed.saturating_add(1);
        let topic = self.answer(ack.packet_id);
        if ack.reason_code.is_error() {
            return Ok(topic.map(|it| Output::Dropped(it, DropCause::Rejected(ack.reason_code))));
        }
        self.forwarded = self.forwarded.saturating_add(1);
        Ok(None)
    }

    /// Returns the topic at the target and whether it goes both ways, or `None` if no filter matches.
    fn map_topic(&self, topic: &TopicName) -> Option<(TopicName, bool)> {
        let topic = topic.as_str();
        let mut mappings = self.mappings.iter();
        let mapping = mappings.find(|mapping| covers(&mapping.filter, topic))?;
        let rest = topic.strip_prefix(&mapping.source_prefix)?;
        let topic = TopicName::try_from(format!("{}{rest}", mapping.target_prefix).as_str());
        Some((topic.ok()?, mapping.is_mirrored))
    }
}

/// Returns the error for a packet that the broker should not have sent, or for its DISCONNECT.
pub(super) fn unexpected(side: Side, packet: &Packet) -> BridgeError {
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
            is_mirrored: false,
        };
        let marks = Marks {
            current: Utf8::try_from("b").unwrap(),
            former: None,
        };
        let target = TargetLimits {
            version: ProtocolVersion::V5,
            window,
            max_qos: Qos::ExactlyOnce,
            retains: true,
            packet_bytes_max: None,
        };
        Forwarder::new(vec![mapping], marks, target)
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
        let dropped = Output::Dropped(TopicName::try_from("local/b").unwrap(), DropCause::Unmapped);
        assert_eq!(
            outputs,
            [
                Output::ToSource(Packet::Pubrec(Ack::success(id(3)))),
                dropped
            ]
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
        let cause = DropCause::Rejected(ReasonCode::NotAuthorized);
        let dropped = Output::Dropped(TopicName::try_from("remote/a").unwrap(), cause);
        assert_eq!(
            response(ReasonCode::NotAuthorized).unwrap(),
            [dropped, acknowledged]
        );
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

    /// Forwards five messages to a target that closes the connection if `closes(connection, ID)`.
    /// Returns the IDs that were accepted, and those that were dropped.
    fn outcome(closes: impl Fn(usize, u16) -> bool) -> (Vec<u16>, Vec<u16>) {
        let (mut accepted, mut dropped) = (Vec::new(), Vec::new());
        let mut suspicion = Suspicion::default();
        for connection in 0..60 {
            let mut forwarder = forwarder(20);
            forwarder.resume(suspicion);
            let mut outputs = VecDeque::new();
            for number in 1..=5 {
                if !accepted.contains(&number) && !dropped.contains(&number) {
                    let next = publish("local/a", Some(number), Qos::AtLeastOnce);
                    let new = forwarder.on_source_packet(Packet::Publish(next)).unwrap();
                    let is_dropped = new.iter().any(|it| matches!(it, Output::Dropped(..)));
                    dropped.extend(is_dropped.then_some(number));
                    outputs.extend(new);
                }
            }
            outputs.extend(forwarder.on_tick());
            while let Some(output) = outputs.pop_front() {
                let Output::ToTarget(Packet::Publish(publish)) = output else {
                    continue;
                };
                let packet_id = publish.packet_id.unwrap();
                if closes(connection, packet_id.get()) {
                    break;
                }
                accepted.push(packet_id.get());
                let ack = Packet::Puback(Ack::success(packet_id));
                outputs.extend(forwarder.on_target_packet(ack).unwrap());
            }
            suspicion = forwarder.finish(&BridgeError::Closed.of_remote());
        }
        (accepted, dropped)
    }

    #[test]
    fn messages_that_close_the_connection_are_dropped() {
        assert_eq!(outcome(|_, id| id == 2), (vec![1, 3, 4, 5], vec![2]));
        assert_eq!(outcome(|_, id| id < 3), (vec![3, 4, 5], vec![1, 2]));
    }

    #[test]
    fn an_outage_of_any_length_drops_nothing() {
        for length in 1..50 {
            let (mut accepted, dropped) = outcome(|connection, _| connection < length);
            accepted.sort_unstable();
            assert_eq!(
                (accepted, dropped),
                (vec![1, 2, 3, 4, 5], vec![]),
                "{length}"
            );
        }
    }
}
