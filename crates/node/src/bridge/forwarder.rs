//! What goes through a bridge in one direction, packet by packet, without a socket.
//!
//! One broker sends to the bridge as to a subscriber, the other one gets it as from a publisher. Messages
//! keep their packet ids, and each acknowledgement is handed back to the side that waits for it. So the
//! two sessions hold all that is known of a handshake: whoever takes the bridge over, goes on with it.
//!
//! Invariants:
//! - Nothing is acknowledged to the source before the target has acknowledged it.
//! - The target gets no more unacknowledged messages than it takes.
//! - A message does not come back to where the bridge has it from: it carries the bridge's mark.
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "whatever else a broker sends ends the connection"
)]

use std::collections::{BTreeSet, VecDeque};

use codec::{
    Ack, Packet, PacketId, ProtocolVersion, Publish, Qos, ReasonCode, Suback, TopicName, Utf8,
    encoded_len,
};

use crate::metrics::causes::LossCause;
use crate::metrics::count;
use router::covers;

/// Messages of the source that carry it have been through this bridge.
pub(super) const MARK: &str = "holdfast-bridge";

/// Behind so many waiting messages, one of QoS 0 goes first: no window bounds how many of them come.
const WAITING_MAX: usize = 1_000;

/// How topics are called on the other side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mapping {
    /// Topic Filter at the source, with its prefix.
    pub(super) filter: String,
    /// In front of the source's topics, and taken away.
    pub(super) source_prefix: String,
    /// Put in front instead.
    pub(super) target_prefix: String,
}

/// What the target takes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target {
    /// Unacknowledged messages at once.
    pub(super) window: usize,
    pub(super) max_qos: Qos,
    pub(super) retains: bool,
    /// Its Maximum Packet Size, if it has named one.
    pub(super) packet_bytes_max: Option<usize>,
}

/// A packet for one of the two brokers.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    ToSource(Packet),
    ToTarget(Packet),
}

/// Why a bridge has to connect anew: for people.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Broken(pub(super) String);

/// One direction of a bridge, as long as its two connections last.
#[derive(Debug)]
pub(super) struct Passage {
    mappings: Vec<Mapping>,
    /// Tells this bridge from others.
    mark: Utf8,
    target: Target,
    /// What the target has not acknowledged.
    in_flight: BTreeSet<PacketId>,
    /// What it does not take yet.
    waiting: VecDeque<Publish>,
    /// QoS 2 messages that end here: the source's handshake is with the bridge.
    ends_here: BTreeSet<PacketId>,
    /// QoS 2 messages that the target gets at QoS 1: its PUBACK is the source's PUBREC.
    lowered: BTreeSet<PacketId>,
    /// Messages that were handed on and acknowledged.
    pub(super) passed: u64,
}

impl Passage {
    pub(super) fn new(mappings: Vec<Mapping>, mark: Utf8, target: Target) -> Self {
        Self {
            mappings,
            mark,
            target,
            in_flight: BTreeSet::new(),
            waiting: VecDeque::new(),
            ends_here: BTreeSet::new(),
            lowered: BTreeSet::new(),
            passed: 0,
        }
    }

    /// What follows from a packet of the source.
    ///
    /// # Errors
    /// The source does not speak to a subscriber.
    pub(super) fn take_from_source(&mut self, packet: Packet) -> Result<Vec<Step>, Broken> {
        match packet {
            Packet::Publish(publish) => Ok(self.publish(publish)),
            Packet::Pubrel(ack)
                if self.ends_here.remove(&ack.packet_id)
                    || self.target.max_qos < Qos::ExactlyOnce =>
            {
                Ok(vec![Step::ToSource(Packet::Pubcomp(Ack::success(
                    ack.packet_id,
                )))])
            }
            Packet::Pubrel(ack) => {
                // Also from an earlier connection, when the message is not sent again.
                self.in_flight.insert(ack.packet_id);
                Ok(vec![Step::ToTarget(Packet::Pubrel(Ack::success(
                    ack.packet_id,
                )))])
            }
            Packet::Suback(suback) => self.subscribed(&suback).map(|()| Vec::new()),
            Packet::Pingresp | Packet::Unsuback(_) => Ok(Vec::new()),
            other => Err(ended("the source", &other)),
        }
    }

    /// What follows from a packet of the target.
    ///
    /// # Errors
    /// The target has no room, or does not speak to a publisher.
    pub(super) fn take_from_target(&mut self, packet: Packet) -> Result<Vec<Step>, Broken> {
        let mut steps = Vec::new();
        match packet {
            Packet::Puback(ack) if self.lowered.remove(&ack.packet_id) => {
                self.settled(&ack)?;
                steps.push(Step::ToSource(Packet::Pubrec(Ack::success(ack.packet_id))));
            }
            Packet::Puback(ack) => {
                self.settled(&ack)?;
                steps.push(Step::ToSource(Packet::Puback(Ack::success(ack.packet_id))));
            }
            Packet::Pubrec(ack) if ack.reason_code.is_error() => {
                self.settled(&ack)?;
                self.ends_here.insert(ack.packet_id);
                steps.push(Step::ToSource(Packet::Pubrec(Ack::success(ack.packet_id))));
            }
            Packet::Pubrec(ack) => {
                steps.push(Step::ToSource(Packet::Pubrec(Ack::success(ack.packet_id))));
            }
            Packet::Pubcomp(ack) => {
                self.in_flight.remove(&ack.packet_id);
                self.passed = self.passed.saturating_add(1);
                steps.push(Step::ToSource(Packet::Pubcomp(Ack::success(ack.packet_id))));
            }
            Packet::Pingresp => {}
            other => return Err(ended("the target", &other)),
        }
        while self.in_flight.len() < self.target.window
            && let Some(publish) = self.waiting.pop_front()
        {
            steps.push(self.hand_on(publish));
        }
        Ok(steps)
    }

    fn publish(&mut self, mut publish: Publish) -> Vec<Step> {
        let properties = &mut publish.properties.user_properties;
        let has_passed = properties
            .iter()
            .any(|(name, value)| name.as_str() == MARK && *value == self.mark);
        let topic = publish.topic.as_ref().filter(|_| !has_passed);
        let Some(topic) = topic.and_then(|topic| self.renamed(topic)) else {
            return self.end_here(&publish);
        };
        properties.push((Utf8::try_from(MARK).unwrap_or_default(), self.mark.clone()));
        publish.topic = Some(topic);
        publish.subscription_identifiers.clear();
        publish.retain &= self.target.retains;
        if self.is_too_large(&publish) {
            // The target would end the connection, and be sent the same message again on the next.
            tracing::warn!(topic = ?publish.topic, "a message of a bridge is larger than its target takes: it is dropped");
            count::dropped(LossCause::TooLarge);
            return self.end_here(&publish);
        }
        if publish.qos > self.target.max_qos && self.target.max_qos == Qos::AtMostOnce {
            // Nobody will acknowledge it.
            let mut steps = self.end_here(&publish);
            (publish.qos, publish.packet_id, publish.dup) = (Qos::AtMostOnce, None, false);
            steps.push(self.hand_on(publish));
            return steps;
        }
        if publish.qos > self.target.max_qos {
            publish.qos = self.target.max_qos;
            self.lowered.extend(publish.packet_id);
        }
        let goes_now = match publish.packet_id {
            Some(_) => self.waiting.is_empty() && self.in_flight.len() < self.target.window,
            None => self.waiting.is_empty() || self.waiting.len() >= WAITING_MAX,
        };
        if goes_now {
            return vec![self.hand_on(publish)];
        }
        self.waiting.push_back(publish);
        Vec::new()
    }

    fn is_too_large(&self, publish: &Publish) -> bool {
        self.target.packet_bytes_max.is_some_and(|bytes_max| {
            // Only MQTT 5.0 names a maximum.
            let bytes = encoded_len(&Packet::Publish(publish.clone()), ProtocolVersion::V5);
            !bytes.is_ok_and(|bytes| bytes <= bytes_max)
        })
    }

    /// Logs each subscription that the source refuses. A bridge without any is not open.
    fn subscribed(&self, suback: &Suback) -> Result<(), Broken> {
        let answers = self.mappings.iter().zip(&suback.reason_codes);
        for (Mapping { filter, .. }, reason) in answers.filter(|(_, reason)| reason.is_error()) {
            tracing::error!(filter, ?reason, "a subscription of a bridge is refused");
        }
        if suback.reason_codes.iter().all(|reason| reason.is_error()) {
            return Err(Broken("the source refuses every subscription".to_owned()));
        }
        Ok(())
    }

    fn hand_on(&mut self, publish: Publish) -> Step {
        match publish.packet_id {
            Some(packet_id) => {
                self.in_flight.insert(packet_id);
            }
            None => self.passed = self.passed.saturating_add(1),
        }
        Step::ToTarget(Packet::Publish(publish))
    }

    /// Acknowledges a message that goes no further.
    fn end_here(&mut self, publish: &Publish) -> Vec<Step> {
        let Some(packet_id) = publish.packet_id else {
            return Vec::new();
        };
        let ack = Ack::success(packet_id);
        vec![Step::ToSource(if publish.qos == Qos::ExactlyOnce {
            self.ends_here.insert(packet_id);
            Packet::Pubrec(ack)
        } else {
            Packet::Puback(ack)
        })]
    }

    /// The target has dealt with a message, or refused it for good.
    fn settled(&mut self, ack: &Ack) -> Result<(), Broken> {
        self.in_flight.remove(&ack.packet_id);
        if ack.reason_code == ReasonCode::QuotaExceeded {
            // It is not lost: the source has it until there is room.
            return Err(Broken(
                "the target has no room for more messages".to_owned(),
            ));
        }
        if ack.reason_code.is_error() {
            let reason = ack.reason_code;
            tracing::warn!(
                ?reason,
                "the other broker refuses a message of a bridge: it is dropped"
            );
        } else {
            self.passed = self.passed.saturating_add(1);
        }
        Ok(())
    }

    /// The topic at the target; `None`: it is not to go there.
    fn renamed(&self, topic: &TopicName) -> Option<TopicName> {
        let topic = topic.as_str();
        let mut mappings = self.mappings.iter();
        let mapping = mappings.find(|mapping| covers(&mapping.filter, topic))?;
        let rest = topic.strip_prefix(&mapping.source_prefix)?;
        TopicName::try_from(format!("{}{rest}", mapping.target_prefix).as_str()).ok()
    }
}

fn ended(side: &str, packet: &Packet) -> Broken {
    Broken(match packet {
        Packet::Disconnect(disconnect) => {
            format!("{side} ended the connection: {:?}", disconnect.reason_code)
        }
        other => format!(
            "{side} sent {:?}, which was not expected",
            other.packet_type()
        ),
    })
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

    fn passage(window: usize) -> Passage {
        let mapping = Mapping {
            filter: "here/a/#".to_owned(),
            source_prefix: "here/".to_owned(),
            target_prefix: "there/".to_owned(),
        };
        let target = Target {
            window,
            max_qos: Qos::ExactlyOnce,
            retains: true,
            packet_bytes_max: None,
        };
        Passage::new(vec![mapping], Utf8::try_from("b").unwrap(), target)
    }

    fn sent(steps: &[Step]) -> Vec<&Publish> {
        let sent = steps.iter().filter_map(|step| match step {
            Step::ToTarget(Packet::Publish(publish)) => Some(publish),
            _ => None,
        });
        sent.collect()
    }

    #[test]
    fn a_message_keeps_its_id_and_is_acknowledged_by_the_target() {
        let mut passage = passage(10);
        let first = publish("here/a/b", Some(7), Qos::ExactlyOnce);
        let steps = passage.take_from_source(Packet::Publish(first)).unwrap();
        let [handed_on] = sent(&steps)[..] else {
            panic!("{steps:?}")
        };
        assert_eq!(handed_on.topic.as_ref().unwrap().as_str(), "there/a/b");
        assert_eq!((handed_on.packet_id, handed_on.retain), (Some(id(7)), true));
        let ack = || Ack::success(id(7));
        let steps = passage.take_from_target(Packet::Pubrec(ack())).unwrap();
        assert_eq!(steps, [Step::ToSource(Packet::Pubrec(ack()))]);
        let steps = passage.take_from_source(Packet::Pubrel(ack())).unwrap();
        assert_eq!(steps, [Step::ToTarget(Packet::Pubrel(ack()))]);
        assert_eq!(passage.passed, 0);
        let steps = passage.take_from_target(Packet::Pubcomp(ack())).unwrap();
        assert_eq!(steps, [Step::ToSource(Packet::Pubcomp(ack()))]);
        assert_eq!(passage.passed, 1);
    }

    #[test]
    fn what_has_passed_or_is_not_meant_ends_here() {
        let mut passage = passage(10);
        let once = publish("here/a", Some(1), Qos::AtLeastOnce);
        let steps = passage.take_from_source(Packet::Publish(once)).unwrap();
        let mut back = sent(&steps)[0].clone();
        back.topic = Some(TopicName::try_from("here/a").unwrap());
        back.packet_id = Some(id(2));
        let steps = passage.take_from_source(Packet::Publish(back)).unwrap();
        assert_eq!(steps, [Step::ToSource(Packet::Puback(Ack::success(id(2))))]);
        let other = publish("here/b", Some(3), Qos::ExactlyOnce);
        let steps = passage.take_from_source(Packet::Publish(other)).unwrap();
        assert_eq!(steps, [Step::ToSource(Packet::Pubrec(Ack::success(id(3))))]);
        let released = Packet::Pubrel(Ack::success(id(3)));
        let steps = passage.take_from_source(released).unwrap();
        assert_eq!(
            steps,
            [Step::ToSource(Packet::Pubcomp(Ack::success(id(3))))]
        );
    }

    #[test]
    fn the_target_gets_no_more_than_it_takes_and_all_in_order() {
        let mut passage = passage(2);
        let mut seen = Vec::new();
        for number in 1..=5 {
            let next = publish("here/a", Some(number), Qos::AtLeastOnce);
            let steps = passage.take_from_source(Packet::Publish(next)).unwrap();
            seen.extend(sent(&steps).iter().map(|publish| publish.packet_id));
        }
        assert_eq!(seen, [Some(id(1)), Some(id(2))]);
        for number in 1..=5 {
            let ack = Packet::Puback(Ack::success(id(number)));
            let steps = passage.take_from_target(ack).unwrap();
            seen.extend(sent(&steps).iter().map(|publish| publish.packet_id));
        }
        assert_eq!(seen, [1, 2, 3, 4, 5].map(|number| Some(id(number))));
    }

    #[test]
    fn a_full_target_gets_the_message_again_and_one_that_refuses_it_does_not() {
        let answer = |reason_code| {
            let mut passage = passage(2);
            let first = publish("here/a", Some(1), Qos::AtLeastOnce);
            passage.take_from_source(Packet::Publish(first)).unwrap();
            passage.take_from_target(Packet::Puback(Ack::new(id(1), reason_code)))
        };
        assert!(answer(ReasonCode::QuotaExceeded).is_err());
        let acknowledged = Step::ToSource(Packet::Puback(Ack::success(id(1))));
        assert_eq!(answer(ReasonCode::NotAuthorized), Ok(vec![acknowledged]));
    }

    #[test]
    fn a_target_without_qos_2_sees_nothing_of_its_handshake() {
        let mut passage = passage(2);
        passage.target.max_qos = Qos::AtLeastOnce;
        let first = publish("here/a", Some(1), Qos::ExactlyOnce);
        let steps = passage.take_from_source(Packet::Publish(first)).unwrap();
        assert_eq!((steps.len(), sent(&steps)[0].qos), (1, Qos::AtLeastOnce));
        let ack = |number| Ack::success(id(number));
        let steps = passage.take_from_target(Packet::Puback(ack(1))).unwrap();
        assert_eq!(steps, [Step::ToSource(Packet::Pubrec(ack(1)))]);
        // The second one is left from an earlier connection.
        for number in [1, 2] {
            let steps = passage
                .take_from_source(Packet::Pubrel(ack(number)))
                .unwrap();
            assert_eq!(steps, [Step::ToSource(Packet::Pubcomp(ack(number)))]);
        }
    }

    #[test]
    fn qos_0_does_not_pile_up_behind_a_target_that_acknowledges_nothing() {
        let mut passage = passage(1);
        let owed = (1..=2).map(|number| publish("here/a", Some(number), Qos::AtLeastOnce));
        let flood = vec![publish("here/a", None, Qos::AtMostOnce); 2 * WAITING_MAX];
        for next in owed.chain(flood) {
            passage.take_from_source(Packet::Publish(next)).unwrap();
        }
        assert_eq!(passage.waiting.len(), WAITING_MAX);
    }

    #[test]
    fn a_bridge_whose_subscriptions_are_all_refused_is_not_open() {
        let answered = |reason_code| {
            passage(1).take_from_source(Packet::Suback(Suback {
                packet_id: id(1),
                reason_codes: vec![reason_code],
                reason_string: None,
                user_properties: Vec::new(),
            }))
        };
        assert!(answered(ReasonCode::NotAuthorized).is_err());
        assert!(answered(ReasonCode::Success).is_ok());
    }
}
