//! Runs the open handshakes against a model broker that withholds messages, forgets them, or loses its session.

use std::collections::{BTreeMap, VecDeque};

use codec::{Ack, Publish};
use proptest::prelude::*;

use super::*;
use crate::bridge::forwarder::tests::publish;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The broker sends a new message, if the bridge has subscribed.
    Publish,
    BrokerReads,
    BridgeReads,
    /// The local session takes the next message from the bridge's queue.
    Accept,
    /// The resend timeout of the connection passes.
    Wait,
    /// The broker resends what it has withheld.
    Allow,
    /// The packets in transit are lost, and the broker reports a session on the next connection.
    Reconnect(Outage),
}

/// What happens to the unfinished messages of the broker. The bits of a number select packet IDs.
#[derive(Clone, Copy, Debug)]
enum Outage {
    Withholds(u8),
    Forgets(u8),
    LosesSession,
}

#[derive(Default)]
struct Broker {
    is_subscribed: bool,
    last_id: u16,
    /// The number of the message for each ID, or `None` after its PUBREC.
    unfinished: BTreeMap<PacketId, Option<usize>>,
    withheld: BTreeSet<PacketId>,
}

struct World {
    now: Instant,
    open: OpenHandshakes,
    /// Whether the bridge has open handshakes, and waits for the first packet.
    is_listening: bool,
    broker: Broker,
    to_bridge: VecDeque<(Packet, Option<usize>)>,
    to_broker: VecDeque<Packet>,
    /// The messages that wait in the bridge. A PUBREL overtakes them.
    queue: VecDeque<(PacketId, usize)>,
    /// The IDs that the local session holds.
    unreleased: BTreeSet<PacketId>,
    /// Whether each message has reached the local session.
    delivered: Vec<bool>,
}

impl World {
    fn send(&mut self, id: PacketId, dup: bool) {
        let number = self.broker.unfinished.get(&id).copied().flatten();
        let packet = match number {
            Some(_) => Packet::Publish(Publish {
                dup,
                ..publish("t", Some(id.get()), Qos::ExactlyOnce)
            }),
            None => Packet::Pubrel(Ack::success(id)),
        };
        self.to_bridge.push_back((packet, number));
    }

    fn acknowledge(&mut self, ids: &[PacketId]) {
        let packets = ids.iter().map(|id| Packet::Pubrec(Ack::success(*id)));
        self.to_broker.extend(packets);
    }

    fn broker_reads(&mut self) {
        match self.to_broker.pop_front() {
            Some(Packet::Pubrec(Ack { packet_id, .. })) => {
                let message = self.broker.unfinished.get_mut(&packet_id);
                if let Some(number) = message.and_then(Option::take) {
                    assert!(self.delivered[number], "message {number} is lost");
                }
                self.broker.withheld.remove(&packet_id);
                self.send(packet_id, false);
            }
            Some(Packet::Pubcomp(ack)) => {
                let message = self.broker.unfinished.remove(&ack.packet_id);
                assert_eq!(message.flatten(), None, "a PUBCOMP precedes its PUBREC");
            }
            _ => {}
        }
    }

    fn bridge_reads(&mut self) {
        let Some((packet, number)) = self.to_bridge.pop_front() else {
            return;
        };
        self.is_listening = false;
        let action = self.open.on_packet(&packet, self.now);
        self.open.on_handled(|_| true);
        match &action {
            Action::Release(ids) => self.unreleased.retain(|id| !ids.contains(id)),
            Action::RepeatPubrec(ids) => self.acknowledge(ids),
            Action::Forward | Action::Skip => {}
        }
        if let Packet::Publish(publish) = packet {
            let id = publish.packet_id.unwrap();
            if action == Action::Skip {
                self.acknowledge(&[id]);
            } else {
                self.queue.push_back((id, number.unwrap()));
            }
        } else if let Packet::Pubrel(ack) = packet {
            self.unreleased.remove(&ack.packet_id);
            self.to_broker.push_back(Packet::Pubcomp(ack));
        }
    }

    fn reconnect(&mut self, outage: Outage) {
        self.to_bridge.clear();
        self.to_broker.clear();
        self.queue.clear();
        self.broker.withheld.clear();
        let selects = |bits: u8, id: PacketId| bits & (1 << (id.get() % 8)) != 0;
        if matches!(outage, Outage::LosesSession) {
            self.broker = Broker::default();
        }
        for (id, message) in self.broker.unfinished.clone() {
            if matches!(outage, Outage::Forgets(bits) if selects(bits, id)) {
                self.broker.unfinished.remove(&id);
            } else if message.is_some()
                && matches!(outage, Outage::Withholds(bits) if selects(bits, id))
            {
                self.broker.withheld.insert(id);
            } else {
                self.send(id, true);
            }
        }
        self.open = OpenHandshakes::new(Vec::from_iter(self.unreleased.clone()), 0, self.now);
        self.is_listening = !self.unreleased.is_empty();
    }

    fn step(&mut self, step: Step) {
        // A SUBSCRIBE reaches the broker after the packets that the bridge sent earlier.
        self.broker.is_subscribed |= !self.is_listening
            && self.to_broker.is_empty()
            && self.open.may_subscribe(self.queue.is_empty(), self.now);
        match step {
            Step::Publish if self.broker.is_subscribed => {
                self.broker.last_id += 1;
                let id = PacketId::new(self.broker.last_id).unwrap();
                self.broker
                    .unfinished
                    .insert(id, Some(self.delivered.len()));
                self.delivered.push(false);
                self.send(id, false);
            }
            Step::Publish => {}
            Step::BrokerReads => self.broker_reads(),
            Step::BridgeReads => self.bridge_reads(),
            Step::Accept => {
                if let Some((id, number)) = self.queue.pop_front() {
                    if self.unreleased.insert(id) {
                        assert!(!self.delivered[number], "message {number} is repeated");
                        self.delivered[number] = true;
                    }
                    self.acknowledge(&[id]);
                }
            }
            Step::Wait => {
                self.now = self.open.connected_at + RESEND_TIMEOUT;
                if self.is_listening && self.to_bridge.is_empty() {
                    self.is_listening = false;
                    let ids = self.open.on_overdue(self.now);
                    self.acknowledge(&ids);
                }
            }
            Step::Allow => {
                for id in std::mem::take(&mut self.broker.withheld) {
                    self.send(id, true);
                }
            }
            Step::Reconnect(outage) => self.reconnect(outage),
        }
    }

    fn settle(&mut self) {
        while self.to_bridge.len() + self.queue.len() + self.to_broker.len() > 0 {
            for step in [Step::BridgeReads, Step::Accept, Step::BrokerReads] {
                self.step(step);
            }
        }
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let outage = prop_oneof![
        any::<u8>().prop_map(Outage::Withholds),
        any::<u8>().prop_map(Outage::Forgets),
        Just(Outage::LosesSession),
    ];
    let step = prop_oneof![
        3 => Just(Step::Publish),
        4 => Just(Step::BrokerReads),
        8 => Just(Step::BridgeReads),
        3 => Just(Step::Accept),
        3 => Just(Step::Wait),
        1 => Just(Step::Allow),
        2 => outage.prop_map(Step::Reconnect),
    ];
    prop::collection::vec(step, 0..1_000)
}

proptest! {
    #[test]
    fn no_message_is_lost_or_repeated_and_every_id_becomes_free(steps in steps()) {
        let now = Instant::now();
        let mut world = World {
            now,
            open: OpenHandshakes::new(Vec::new(), 0, now),
            is_listening: false,
            broker: Broker::default(),
            to_bridge: VecDeque::new(),
            to_broker: VecDeque::new(),
            queue: VecDeque::new(),
            unreleased: BTreeSet::new(),
            delivered: Vec::new(),
        };
        for step in steps {
            world.step(step);
        }
        for step in [Step::Wait, Step::Publish, Step::Allow] {
            world.step(step);
            world.settle();
        }
        prop_assert_eq!(world.delivered.last(), Some(&true));
        prop_assert!(world.unreleased.is_empty() && world.broker.unfinished.is_empty());
    }
}
