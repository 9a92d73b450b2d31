//! Conversion of the outbound deliveries to and from plain values.

use std::collections::BTreeMap;

use codec::PacketId;

use super::{InFlight, Outbound, Owed};
use crate::delivery::{Body, Delivery};
use crate::event::Resend;
use crate::parts::{DeliveryParts, DeliveryPhase, DeliveryRecord};

impl Outbound {
    /// Returns the packets to resend on a new connection. See [`crate::Session::resume`] for the
    /// order.
    pub(crate) fn resume(&self) -> Vec<Resend> {
        let mut pubrels = Vec::new();
        let mut publishes = Vec::new();
        for (&position, InFlight { packet_id, owed }) in &self.in_flight {
            let packet_id = *packet_id;
            match owed {
                Owed::Puback(delivery) | Owed::Pubrec(delivery) => {
                    let delivery = delivery.clone();
                    publishes.push(Resend::Publish {
                        position,
                        packet_id,
                        delivery,
                    });
                }
                &Owed::Pubcomp { pubrec_position } => {
                    let resend = Resend::Pubrel {
                        position,
                        pubrec_position,
                        packet_id,
                    };
                    pubrels.push((pubrec_position, resend));
                }
            }
        }
        pubrels.sort_unstable_by_key(|(pubrec_position, _)| *pubrec_position);
        let mut resends: Vec<Resend> = pubrels.into_iter().map(|(_, resend)| resend).collect();
        resends.append(&mut publishes);
        resends
    }

    pub(crate) fn unacknowledged(&self, packet_id: PacketId) -> Option<(u64, &Delivery)> {
        let position = self.packet_ids.position(packet_id)?;
        Some((position, self.in_flight.get(&position)?.owed.delivery()?))
    }

    /// Returns a copy that holds every body by reference, as a restored session does.
    pub(crate) fn with_body_references(&self) -> Self {
        let mut named = self.clone();
        let name = |delivery: &mut Delivery| {
            delivery.body = Body::Stored(delivery.body.reference());
        };
        for in_flight in named.in_flight.values_mut() {
            match &mut in_flight.owed {
                Owed::Puback(delivery) | Owed::Pubrec(delivery) => name(delivery),
                Owed::Pubcomp { .. } => {}
            }
        }
        named.queue.iter_mut().for_each(name);
        named
    }

    /// Returns the stored form of one delivery.
    pub(crate) fn record(&self, position: u64) -> Option<DeliveryRecord> {
        if let Some(in_flight) = self.in_flight.get(&position) {
            return Some(in_flight.record());
        }
        let index = position.checked_sub(self.first_queued_position())?;
        let delivery = self.queue.get(usize::try_from(index).ok()?)?;
        Some(DeliveryRecord::new(Some(delivery), DeliveryPhase::Queued))
    }

    /// Returns the positions of all deliveries, starting at `from`.
    pub(crate) fn positions_from(&self, from: u64) -> impl Iterator<Item = u64> {
        let in_flight = self.in_flight.range(from..).map(|(&position, _)| position);
        in_flight.chain(self.first_queued_position().max(from)..self.next_position)
    }

    /// Returns all deliveries, by position.
    pub(crate) fn parts(&self) -> BTreeMap<u64, DeliveryParts> {
        let body = |delivery: &Delivery| delivery.body.reference();
        let in_flight = self.in_flight.iter().map(|(&position, in_flight)| {
            let body = in_flight.owed.delivery().map(body);
            (
                position,
                DeliveryParts {
                    record: in_flight.record(),
                    body,
                },
            )
        });
        let queued = self.queue.iter().map(|delivery| {
            let record = DeliveryRecord::new(Some(delivery), DeliveryPhase::Queued);
            DeliveryParts {
                record,
                body: Some(body(delivery)),
            }
        });
        in_flight
            .chain((self.first_queued_position()..).zip(queued))
            .collect()
    }

    /// Restores a queued delivery. Call in position order.
    pub(crate) fn restore_queued(&mut self, delivery: Delivery) {
        self.queue.push(delivery);
    }

    /// Restores a QoS 1 or 2 message that was sent. Returns `false` if its packet ID is in use.
    pub(crate) fn restore_sent(
        &mut self,
        position: u64,
        packet_id: PacketId,
        delivery: Delivery,
    ) -> bool {
        self.totals.add(super::Totals::of(&delivery));
        let owed = Owed::first(delivery);
        self.in_flight
            .insert(position, InFlight { packet_id, owed });
        self.packet_ids.restore(packet_id, position)
    }

    /// Restores a QoS 2 delivery whose PUBREC was recorded. Returns `false` if its packet ID is in
    /// use.
    pub(crate) fn restore_received(
        &mut self,
        position: u64,
        packet_id: PacketId,
        pubrec_position: u64,
    ) -> bool {
        let owed = Owed::Pubcomp { pubrec_position };
        self.in_flight
            .insert(position, InFlight { packet_id, owed });
        self.packet_ids.restore(packet_id, position)
    }
}

impl InFlight {
    fn record(&self) -> DeliveryRecord {
        let packet_id = self.packet_id;
        let phase = match self.owed {
            Owed::Puback(_) => DeliveryPhase::AwaitPuback { packet_id },
            Owed::Pubrec(_) => DeliveryPhase::AwaitPubrec { packet_id },
            Owed::Pubcomp { pubrec_position } => DeliveryPhase::AwaitPubcomp {
                packet_id,
                pubrec_position,
            },
        };
        DeliveryRecord::new(self.owed.delivery(), phase)
    }
}
