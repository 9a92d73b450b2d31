//! The exchanges that are open on one connection, and the acknowledgement that each expects.
//!
//! Sessions ignore an acknowledgement of the wrong type, which would leave its message in the
//! window until the connection ends. The type is therefore checked here.

use std::collections::BTreeMap;

use codec::{PacketId, PacketType, Qos, ReasonCode};

use super::ack_delay::Unproposed;
use super::{Acknowledgement, Assigned, Output, Transmission};

/// The open exchanges, by packet ID.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    exchanges: BTreeMap<PacketId, Exchange>,
    quota_used: usize,
    received: u64,
    /// The number of exchanges that carry a job of a shared subscription.
    jobs: usize,
    /// The number of acknowledgements for ordinary messages that were sent after an open job.
    received_past_jobs: u64,
    unproposed: Unproposed,
}

#[derive(Clone, Copy, Debug)]
struct Exchange {
    /// `None` unless this connection has sent the PUBLISH, which takes quota [MQTT-4.9.0-2].
    position: Option<u64>,
    phase: Phase,
    is_job: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Puback,
    /// The session no longer has the message, and may reuse its packet ID.
    PubackOfPurged,
    Pubrec,
    /// This many PUBRECs wait for the session to record the first.
    Release(u8),
    Pubcomp,
}

impl InFlight {
    pub(super) fn len(&self) -> usize {
        self.exchanges.len()
    }

    pub(super) fn quota_used(&self) -> usize {
        self.quota_used
    }

    pub(super) fn received(&self) -> u64 {
        self.received
    }

    pub(super) fn received_past_jobs(&self) -> u64 {
        self.received_past_jobs
    }

    /// Returns whether a packet ID belongs to an ordinary message that follows an open job.
    fn is_past_job(&self, packet_id: PacketId) -> bool {
        if self.jobs == 0 {
            return false;
        }
        let Some(own) = self.exchanges.get(&packet_id).filter(|it| !it.is_job) else {
            return false;
        };
        self.exchanges
            .values()
            .any(|it| it.is_job && it.position < own.position)
    }

    pub(super) fn contains(&self, packet_id: PacketId) -> bool {
        self.exchanges.contains_key(&packet_id)
    }

    /// Opens the exchange of a PUBLISH.
    pub(super) fn sent(&mut self, assigned: &Assigned) {
        let phase = match assigned.delivery.qos {
            Qos::ExactlyOnce => Phase::Pubrec,
            Qos::AtMostOnce | Qos::AtLeastOnce => Phase::Puback,
        };
        let position = Some(assigned.position);
        let is_job = assigned.delivery.share.is_some();
        self.exchanges.insert(
            assigned.packet_id,
            Exchange {
                position,
                phase,
                is_job,
            },
        );
        self.jobs += usize::from(is_job);
        self.quota_used += 1;
    }

    /// Handles an acknowledgement, and returns whether its packet ID has an exchange.
    pub(super) fn acknowledge(
        &mut self,
        acknowledgement: Acknowledgement,
        out: &mut Vec<Output>,
    ) -> bool {
        let (received, packet_id, is_error) = match acknowledgement {
            Acknowledgement::Puback(id) => (PacketType::Puback, id, false),
            Acknowledgement::Pubrec(id, code) => (PacketType::Pubrec, id, code.is_error()),
            Acknowledgement::Pubcomp(id) => (PacketType::Pubcomp, id, false),
            Acknowledgement::Decline { .. } => return false,
        };
        if self.is_past_job(packet_id) {
            self.received_past_jobs = self.received_past_jobs.wrapping_add(1);
        }
        let Some(Exchange { phase, .. }) = self.exchanges.get_mut(&packet_id) else {
            return false;
        };
        self.received = self.received.wrapping_add(1);
        match (received, *phase) {
            (PacketType::Puback, Phase::PubackOfPurged) => self.close(packet_id),
            (PacketType::Pubrec, Phase::Release(count)) if !is_error => {
                *phase = Phase::Release(count.saturating_add(1));
            }
            (PacketType::Pubrec, Phase::Pubcomp) if !is_error => {
                self.release(packet_id, ReasonCode::Success, out);
            }
            (PacketType::Puback, Phase::Puback)
            | (PacketType::Pubrec, Phase::Pubrec | Phase::Release(_) | Phase::Pubcomp)
            | (PacketType::Pubcomp, Phase::Release(_) | Phase::Pubcomp) => {
                self.record(acknowledgement, out);
            }
            (_, phase) => out.push(Output::Violation {
                received,
                packet_id,
                expected: match phase {
                    Phase::Puback | Phase::PubackOfPurged => PacketType::Puback,
                    Phase::Pubrec => PacketType::Pubrec,
                    Phase::Release(_) | Phase::Pubcomp => PacketType::Pubcomp,
                },
            }),
        }
        true
    }

    /// Passes an acknowledgement on to the session, and advances or closes its exchange.
    pub(super) fn record(&mut self, acknowledgement: Acknowledgement, out: &mut Vec<Output>) {
        match acknowledgement {
            Acknowledgement::Pubrec(id, code) if !code.is_error() => {
                self.await_release(id);
                self.unproposed.has_pubrec = true;
            }
            Acknowledgement::Puback(id)
            | Acknowledgement::Pubrec(id, _)
            | Acknowledgement::Pubcomp(id)
            | Acknowledgement::Decline { packet_id: id, .. } => {
                self.close(id);
            }
        }
        self.unproposed.count = self.unproposed.count.saturating_add(1);
        out.push(Output::Record(acknowledgement));
    }

    /// Completes a delivery that the client does not get, as if it had acknowledged it.
    pub(super) fn discard(
        &mut self,
        packet_id: PacketId,
        qos: Qos,
        transmission: Transmission,
        out: &mut Vec<Output>,
    ) {
        // A client that received a QoS 2 message on an earlier connection holds its packet ID until
        // PUBREL. One that never received it responds to the PUBREL with 0x92.
        let acknowledgement = match (qos, transmission) {
            (Qos::AtMostOnce | Qos::AtLeastOnce, _) => Acknowledgement::Puback(packet_id),
            (Qos::ExactlyOnce, Transmission::Repeated) => {
                Acknowledgement::Pubrec(packet_id, ReasonCode::Success)
            }
            (Qos::ExactlyOnce, Transmission::First) => {
                Acknowledgement::Pubrec(packet_id, ReasonCode::UnspecifiedError)
            }
        };
        self.close(packet_id);
        self.record(acknowledgement, out);
    }

    /// Makes an exchange wait until the session has recorded its PUBREC.
    pub(super) fn await_release(&mut self, packet_id: PacketId) {
        let position = None;
        let phase = Phase::Release(1);
        let exchange = self.exchanges.entry(packet_id);
        exchange
            .or_insert(Exchange {
                position,
                phase,
                is_job: false,
            })
            .phase = phase;
    }

    pub(super) fn awaits_release(&self, packet_id: PacketId) -> bool {
        let exchange = self.exchanges.get(&packet_id);
        exchange.is_some_and(|it| matches!(it.phase, Phase::Release(_)))
    }

    /// Responds to each waiting PUBREC of a packet ID with a PUBREL [MQTT-4.3.3-4].
    pub(super) fn release(
        &mut self,
        packet_id: PacketId,
        reason_code: ReasonCode,
        out: &mut Vec<Output>,
    ) {
        let mut count = 1;
        if let Some(Exchange { phase, .. }) = self.exchanges.get_mut(&packet_id)
            && let Phase::Release(waiting) = *phase
        {
            count = waiting;
            *phase = Phase::Pubcomp;
            if reason_code.is_error() {
                self.close(packet_id);
            }
        }
        out.extend(std::iter::repeat_n(
            Output::Pubrel {
                packet_id,
                reason_code,
            },
            count.into(),
        ));
    }

    /// Marks the QoS 1 messages at the positions that the session no longer has.
    pub(super) fn mark_purged_unless(&mut self, is_kept: impl Fn(u64) -> bool) {
        for exchange in self.exchanges.values_mut() {
            if exchange.phase == Phase::Puback && !exchange.position.is_some_and(&is_kept) {
                exchange.phase = Phase::PubackOfPurged;
            }
        }
    }

    /// Returns what was recorded since the last call, if anything.
    pub(super) fn take_unproposed(&mut self) -> Option<Unproposed> {
        let unproposed = std::mem::take(&mut self.unproposed);
        if unproposed.count == 0 {
            return None;
        }
        Some(unproposed)
    }

    fn close(&mut self, packet_id: PacketId) {
        let exchange = self.exchanges.remove(&packet_id);
        self.jobs -= usize::from(exchange.is_some_and(|it| it.is_job));
        if exchange.is_some_and(|it| it.position.is_some()) {
            self.quota_used -= 1;
        }
    }
}

/// Handles an acknowledgement for a packet ID that is not in use, which is harmless [MQTT-4.3.3-4].
pub(super) fn respond_to_unknown(acknowledgement: Acknowledgement, out: &mut Vec<Output>) {
    if let Acknowledgement::Pubrec(packet_id, code) = acknowledgement
        && !code.is_error()
    {
        let reason_code = ReasonCode::PacketIdentifierNotFound;
        out.push(Output::Pubrel {
            packet_id,
            reason_code,
        });
    }
}
