//! Decides what a connection sends to its client next, as a pure state machine.
//!
//! A [`Session`](crate::Session) assigns positions and packet IDs, in a shard or in local memory. The
//! [`Sender`] of its connection puts those deliveries on the wire, together with the QoS 0 messages
//! that bypass the session, and returns the client's acknowledgements to the session.
//!
//! # Contract
//! - The inputs from the session arrive in the session's order, without gaps except before a
//!   [`Input::Resync`].
//! - Queued deliveries leave only on [`Input::Send`]. Apply it after other inputs until it has no
//!   outputs, and apply [`Input::Settle`] before waiting and at [`Sender::deadline`].
//! - Outputs are executed in order.
//!
//! # Invariants
//! - An assigned delivery is in exactly one place: the queue, in flight, withheld, or parked behind
//!   retained messages. It leaves the sender only with an [`Output::Record`], or because the session
//!   no longer has it.
//! - At most `window` PUBLISH packets of this connection are unacknowledged [MQTT-3.3.4-9], however
//!   many the session has assigned.
//! - No delivery is sent twice, or after its acknowledgement [MQTT-4.3.3-6].
//! - After a delivery is dropped, none on its topic is sent until the shard has recorded that. The next
//!   connection could otherwise send the two out of order (G4).
//! - A delivery of a hosted session waits without its message, which the shard has, unless the client
//!   is fast enough for a lookahead. A client that stops reading therefore holds no message in memory.
//! - An acknowledgement completes only what this connection or an earlier one may have sent.

mod ack_delay;
mod event;
mod facts;
mod in_flight;
mod live;
mod lookahead;
mod order;
mod replay;
mod transmit;
mod withheld;

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::time::Duration;

use codec::{PacketId, Qos, ReasonCode, Timestamp};

use crate::delivery::Delivery;
use crate::event::Resend;
use crate::limits::Lookahead;
use ack_delay::AckDelay;
pub use event::{Acknowledgement, Bound, Event, Input, Live, Loss, Output, Transmission};
pub use facts::{Bounds, Extent, Facts, Withholding};
use in_flight::InFlight;
use lookahead::Demand;
use order::RetainedOrder;
use replay::{Replay, Standing};
use transmit::DropProof;
use withheld::Withheld;

/// The most by which the session's window is widened. Beyond it, allowed messages wait for
/// withheld ones.
const EXTRA_WINDOW_MAX: usize = 32_768;
/// The most by which it is widened in one step, which bounds the work of a log entry.
const EXTRA_STEP_MAX: usize = 2_048;
/// The most memory that a delivery in the lookahead may hold beyond the size of its message. The
/// session bounds only the sizes, which leave out User Properties and Subscription Identifiers.
const LOOKAHEAD_OVERHEAD_BYTES_MAX: usize = 1_024;
/// Capacity that the empty queue keeps for reuse.
const QUEUE_KEPT_MAX: usize = 4;

/// The outbound state of one connection. See the module documentation for the contract.
#[derive(Debug, Default)]
pub struct Sender {
    /// The most unacknowledged PUBLISH packets on the wire.
    window: u16,
    /// Whether the session is in a shard.
    is_hosted: bool,
    /// Assigned and not yet sent on this connection, by position.
    queue: VecDeque<Assigned>,
    /// Whether deliveries in `queue` may have their messages in memory.
    is_loaded: bool,
    in_flight: InFlight,
    /// The highest position that the session has assigned.
    assigned: u64,
    /// The highest position that an earlier connection may have sent.
    resumed: u64,
    /// Each delivery that was dropped, with its topic's hash, until the shard has recorded that.
    dropped: VecDeque<(DropProof, u64)>,
    ack_delay: AckDelay,
    demand: Demand,
    /// What was last requested of the session: the extra window, and the messages of the lookahead.
    widening: (u16, u16),
    withheld: Option<Box<Withheld>>,
    order: Option<Box<RetainedOrder>>,
    replay: Option<Box<Replay>>,
}

/// A delivery that has a packet ID.
#[derive(Debug)]
struct Assigned {
    position: u64,
    packet_id: PacketId,
    delivery: Delivery,
}

/// The time, facts and outputs of one input.
struct Step<'a> {
    now: Timestamp,
    facts: &'a mut dyn Facts,
    out: &'a mut Vec<Output>,
}

impl Sender {
    /// Creates the sender of a session in a shard. Its first input is [`Input::Resumed`].
    #[must_use]
    pub fn hosted(window: u16) -> Self {
        Self {
            is_hosted: true,
            ..Self::transient(window)
        }
    }

    /// Creates the sender of a session in the connection's memory.
    #[must_use]
    pub fn transient(window: u16) -> Self {
        Self {
            window,
            ..Self::default()
        }
    }

    /// Applies one input, and appends the resulting outputs to `out`. `now` is the connection's clock.
    pub fn apply(
        &mut self,
        now: Timestamp,
        input: Input,
        facts: &mut dyn Facts,
        out: &mut Vec<Output>,
    ) {
        let step = &mut Step { now, facts, out };
        match input {
            Input::Resumed(in_flight) => self.resume(in_flight, step),
            Input::Assigned {
                position,
                packet_id,
                delivery,
            } => self.enqueue(position, packet_id, delivery, step),
            Input::Released {
                packet_id,
                reason_code,
            } => self.in_flight.release(packet_id, reason_code, step.out),
            Input::Resync(in_flight) => self.resync(in_flight, step),
            Input::Live(live) => self.on_live(live, step),
            Input::StoredCopy { delivery, after } => self.hold(delivery, Some(after), step),
            Input::Found { topic, version } => self.on_found(&topic, version, step),
            Input::Acknowledged(acknowledgement) => self.acknowledge(acknowledgement, step),
            Input::Unsendable {
                packet_id,
                qos,
                is_declined: true,
                ..
            } => {
                let decline = Acknowledgement::Decline {
                    packet_id,
                    qos,
                    keep_s: 0,
                };
                self.in_flight.record(decline, step.out);
            }
            Input::Unsendable {
                packet_id,
                qos,
                transmission,
                is_declined: false,
            } => self
                .in_flight
                .discard(packet_id, qos, transmission, step.out),
            Input::RightsChanged { may_withhold } => self.on_rights_changed(may_withhold, step),
            Input::Subscribed {
                read,
                from,
                filters,
                ended,
            } => self.begin_replay(read, from, filters, ended, step),
            Input::SubscriptionsChanged { gone } => self.on_subscriptions_changed(gone, step),
            Input::ReadStarted { read, newest } => self.on_read_started(read, newest, step),
            Input::ReadEnded { read, has_found } => self.on_read_ended(read, has_found, step),
            Input::ReadDelayed { read } => self.on_read_delayed(read, step),
            Input::Send { bytes } => self.send(bytes, step),
            Input::Settle { is_full } => self.settle(is_full, step),
        }
        debug_assert!(self.in_flight.quota_used() <= usize::from(self.window));
    }

    /// Returns when the sender must next be settled, even if nothing else happens.
    #[must_use]
    pub fn deadline(&self, now: Timestamp) -> Option<Timestamp> {
        let deadlines = [
            self.demand.review_at(),
            self.withheld.as_ref().and_then(|it| it.deadline()),
            self.order.as_ref().and_then(|it| it.poll_at(now)),
            self.replay.as_ref().and_then(|it| it.deadline()),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns the number of exchanges that wait for the client.
    #[must_use]
    pub fn unacknowledged(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns the number of acknowledgements that the client has sent for those exchanges.
    #[must_use]
    pub fn acknowledgements(&self) -> u64 {
        self.in_flight.received()
    }

    /// Returns whether the client could take another message, and none is kept back on purpose.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.in_flight.len() < usize::from(self.window)
            && self.withheld_len() == 0
            && !self.replay.as_ref().is_some_and(|it| it.keeps_assigned())
    }

    /// Returns the highest position that the session has assigned.
    #[must_use]
    pub fn assigned(&self) -> u64 {
        self.assigned
    }

    /// Returns whether [`Input::Send`] may have anything to do.
    #[must_use]
    pub fn has_work(&self) -> bool {
        !self.queue.is_empty() || self.has_marks()
    }

    /// Returns the number and size of the live messages that wait in the sender.
    #[must_use]
    pub fn live_backlog(&self) -> (usize, usize) {
        let (held, held_bytes) = self.order.as_ref().map_or((0, 0), |it| it.backlog());
        let (early, early_bytes) = self.replay.as_ref().map_or((0, 0), |it| it.backlog());
        (held + early, held_bytes.saturating_add(early_bytes))
    }

    /// Returns the memory of the messages that a transient session has assigned, and that wait for
    /// capacity in the output. O(window).
    #[must_use]
    pub fn unsent_bytes(&self) -> usize {
        if self.is_hosted {
            return 0;
        }
        self.queue.iter().map(|it| bytes_of(&it.delivery)).sum()
    }

    fn withheld_len(&self) -> usize {
        self.withheld.as_ref().map_or(0, |it| it.len())
    }

    /// Returns whether anything waits until the session's deliveries have reached a position.
    fn has_marks(&self) -> bool {
        self.order.as_ref().is_some_and(|it| it.backlog().0 > 0)
            || self.replay.as_ref().is_some_and(|it| it.has_marks())
    }

    /// Takes over what an earlier connection left in flight [MQTT-4.4.0-1].
    fn resume(&mut self, in_flight: Vec<Resend>, step: &mut Step<'_>) {
        for resend in in_flight {
            self.resumed = self.resumed.max(resend.position());
            match resend {
                Resend::Publish {
                    position,
                    packet_id,
                    delivery,
                } => self.enqueue(position, packet_id, delivery, step),
                Resend::Pubrel { packet_id, .. } => {
                    self.in_flight.await_release(packet_id);
                    self.in_flight
                        .release(packet_id, ReasonCode::Success, step.out);
                }
            }
        }
        self.assigned = self.assigned.max(self.resumed);
    }

    /// Forgets the deliveries that the session no longer has, and adds the packets that were missed.
    fn resync(&mut self, in_flight: Vec<Resend>, step: &mut Step<'_>) {
        let kept: BTreeSet<u64> = in_flight.iter().map(Resend::position).collect();
        let is_kept = |assigned: &Assigned| kept.contains(&assigned.position);
        self.queue.retain(is_kept);
        self.in_flight
            .void_unless(|position| kept.contains(&position));
        if let Some(withheld) = &mut self.withheld {
            withheld.retain(is_kept);
        }
        if let Some(replay) = &mut self.replay {
            replay.retain(is_kept);
        }
        for resend in in_flight {
            match resend {
                Resend::Publish {
                    position,
                    packet_id,
                    delivery,
                } => self.enqueue(position, packet_id, delivery, step),
                Resend::Pubrel { packet_id, .. } if self.in_flight.awaits_release(packet_id) => {
                    self.in_flight
                        .release(packet_id, ReasonCode::Success, step.out);
                }
                Resend::Pubrel { .. } => {}
            }
        }
    }

    fn enqueue(&mut self, position: u64, packet_id: PacketId, delivery: Delivery, step: &Step<'_>) {
        if position <= self.assigned {
            return;
        }
        self.assigned = position;
        if delivery.share.is_some() && self.has_marks() {
            self.move_marks(position, step);
        }
        if self.is_hosted && !may_wait_ahead(&delivery) {
            self.demand.reset();
        }
        self.is_loaded = true;
        self.queue.push_back(Assigned {
            position,
            packet_id,
            delivery,
        });
    }

    /// Follows a loan that may have passed the queue, which moves the queued deliveries up by one position.
    fn move_marks(&mut self, loan: u64, step: &Step<'_>) {
        let end = step.facts.extent(self.assigned).end;
        let held = self.order.iter_mut().flat_map(|it| it.marks_mut());
        let reads = self.replay.iter_mut().flat_map(|it| it.marks_mut());
        for mark in held.chain(reads) {
            if loan < *mark && *mark < end {
                *mark += 1;
            }
        }
    }

    /// Returns the positions of the deliveries that wait for the client's window or socket.
    #[doc(hidden)]
    pub fn unsent_positions(&self) -> impl Iterator<Item = u64> {
        self.queue.iter().map(|it| it.position)
    }

    /// Returns deliveries that were set aside to the queue, ahead of all later ones (G4).
    fn requeue(&mut self, deliveries: impl IntoIterator<Item = Assigned>) {
        self.queue.extend(deliveries);
        self.queue.make_contiguous().sort_by_key(|it| it.position);
    }

    fn acknowledge(&mut self, acknowledgement: Acknowledgement, step: &mut Step<'_>) {
        if self.in_flight.acknowledge(acknowledgement, step.out) {
            if matches!(acknowledgement, Acknowledgement::Puback(_)) {
                self.demand.acknowledged(step.now);
            }
            return;
        }
        let (packet_id, qos) = match acknowledgement {
            Acknowledgement::Puback(id) => (id, Qos::AtLeastOnce),
            Acknowledgement::Pubrec(id, _) => (id, Qos::ExactlyOnce),
            Acknowledgement::Pubcomp(_) | Acknowledgement::Decline { .. } => return,
        };
        // A client may acknowledge what it received on an earlier connection before it is resent.
        let resumed = self.resumed;
        let is_meant = |it: &Assigned| it.position <= resumed && it.delivery.qos == qos;
        let withheld = self.withheld.as_deref_mut();
        let index = self.queue.iter().position(|it| it.packet_id == packet_id);
        let received = match (index, withheld.filter(|it| it.get(packet_id).is_some())) {
            (Some(index), _) if self.queue.get(index).is_some_and(is_meant) => {
                self.queue.remove(index)
            }
            (None, Some(withheld)) if withheld.get(packet_id).is_some_and(is_meant) => {
                withheld.remove(packet_id).map(|it| it.assigned)
            }
            (None, None) => return in_flight::respond_to_unknown(acknowledgement, step.out),
            (Some(_), _) | (None, Some(_)) => None,
        };
        if received.is_some() {
            self.in_flight.record(acknowledgement, step.out);
        }
    }

    /// Does what is due by time, and passes the acknowledgements and the window on to the shard.
    fn settle(&mut self, is_full: bool, step: &mut Step<'_>) {
        self.settle_replays(is_full, step);
        if self.queue.is_empty() && self.queue.capacity() > QUEUE_KEPT_MAX {
            self.queue = VecDeque::new();
        }
        if !self.is_hosted {
            return;
        }
        self.forget_recorded_drops(step);
        self.drop_overdue(step);
        self.review_lookahead(step);
        if self.demand.size() == 0 && mem::take(&mut self.is_loaded) {
            for waiting in &mut self.queue {
                waiting.delivery.body.unload();
            }
        }
        self.adjust_window(step);
        self.unblock_window(step);
        if let Some(unproposed) = self.in_flight.take_unproposed() {
            let load = (self.in_flight.len(), self.window);
            let max_delay = match self.dropped.is_empty() || self.queue.is_empty() {
                true => self.ack_delay.delay_for(unproposed, load, step.now),
                false => Duration::ZERO,
            };
            step.out.push(Output::Propose { max_delay });
        }
    }

    /// Requests the lookahead, and a window that lets allowed messages pass the withheld ones.
    /// It runs ahead of their number, so that a long backlog takes few log entries.
    fn adjust_window(&mut self, step: &mut Step<'_>) {
        // If nothing is allowed, the backlog may as well stay in the session's queue.
        let aside = Some(self.withheld_len()).filter(|it| *it > 0 && step.facts.may_receive_some());
        let aside = aside.unwrap_or(0);
        let extra = match aside > 0 && aside <= usize::from(self.widening.0) {
            true => self.widening.0,
            false => (aside + aside.min(EXTRA_STEP_MAX))
                .min(EXTRA_WINDOW_MAX)
                .try_into()
                .unwrap_or(u16::MAX),
        };
        let widening = (extra, self.demand.size());
        if widening != self.widening && step.facts.may_widen() {
            self.widening = widening;
            step.out.push(Output::SetWindow {
                window: self.window.saturating_add(extra),
                lookahead: Lookahead {
                    messages: widening.1,
                    bytes: match widening.1 {
                        0 => 0,
                        _ => step.facts.bounds().lookahead.bytes,
                    },
                },
            });
        }
    }
}

/// Returns the size that a delivery counts toward the sender's bounds, which is at least 1.
fn bytes_of(delivery: &Delivery) -> usize {
    delivery.charged_bytes().max(1)
}

/// Returns whether the session's bound on the lookahead covers deliveries like this one.
fn may_wait_ahead(delivery: &Delivery) -> bool {
    delivery.share.is_none() && delivery.overhead_bytes() <= LOOKAHEAD_OVERHEAD_BYTES_MAX
}
