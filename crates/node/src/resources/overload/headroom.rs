//! Charges each new connection for its memory until a sample has measured that memory.
//!
//! A connection is charged for its handshake when its socket is accepted, for a large CONNECT when that has
//! arrived, and for its session when its CONNECT is admitted. It gets a copy of the session's
//! subscriptions and messages in flight only after the CONNECT is committed, and thousands of other clients
//! can be admitted in the meantime.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The charge for a socket until its client is accepted, or is rejected and gone. It covers the kernel's
/// memory, which no sample sees meanwhile, and the start of the socket's task.
pub(crate) const HANDSHAKE_BYTES: u64 = 8 * 1024;
/// The handshakes that may proceed without headroom. Only its CONNECT shows whether a client can free memory.
const SPARE_HANDSHAKES: usize = 256;
/// Without headroom, a large CONNECT takes one spare place for each [`HANDSHAKE_BYTES`], up to this many.
const SPARE_PER_CONNECT_MAX: u32 = 64;
/// The memory of an open connection and its socket.
const CONNECTION_BYTES: usize = 8 * 1024;
/// The memory that a connection needs for each subscription of a resumed session.
const SUBSCRIPTION_BYTES: usize = 512;
/// The memory that a connection needs to resend one message, without the payload.
const RESEND_BYTES: usize = 256;
/// The copies of a will that exist together: in the log and the state, and in the write buffer of each.
const WILL_COPIES: usize = 4;

/// Returns the memory of a connection that resumes this many subscriptions and messages in flight, and
/// has a will of this size.
pub(super) fn connection_bytes(subscriptions: usize, in_flight: usize, will_bytes: usize) -> u64 {
    let bytes = CONNECTION_BYTES
        .saturating_add(will_bytes.saturating_mul(WILL_COPIES))
        .saturating_add(subscriptions.saturating_mul(SUBSCRIPTION_BYTES))
        .saturating_add(in_flight.saturating_mul(RESEND_BYTES));
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

/// The memory that connections may still take. The totals count bytes since the node started.
#[derive(Debug)]
pub(super) struct Headroom {
    /// The total of all charges.
    admitted: AtomicU64,
    /// The total of the charges whose memory has been allocated, or will never be.
    settled: Arc<AtomicU64>,
    /// The value that `admitted` may reach, according to the last sample.
    admitted_max: AtomicU64,
    spare_handshakes: Arc<Semaphore>,
    /// The places for large CONNECTs. If they were shared, new sockets would take each one first.
    spare_connects: Arc<Semaphore>,
}

/// The charges that were settled before a sample was taken, and that the sample therefore includes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settled(u64);

/// Memory that a connection has yet to allocate. Drop the charge once the memory is in use.
#[derive(Debug)]
pub(crate) struct Charge {
    bytes: u64,
    settled: Arc<AtomicU64>,
}

/// Allows a handshake. Drop the permit when the handshake has ended.
#[derive(Debug)]
pub(crate) struct HandshakePermit {
    _charge: Charge,
    _spare: Option<OwnedSemaphorePermit>,
}

impl Headroom {
    /// Creates a headroom that is unlimited until the first sample.
    pub(super) fn new() -> Self {
        Self {
            admitted: AtomicU64::new(0),
            settled: Arc::default(),
            admitted_max: AtomicU64::new(u64::MAX),
            spare_handshakes: Arc::new(Semaphore::new(SPARE_HANDSHAKES)),
            spare_connects: Arc::new(Semaphore::new(SPARE_HANDSHAKES)),
        }
    }

    /// Returns the charges that are settled. Call this before measuring the memory.
    pub(super) fn settled(&self) -> Settled {
        Settled(self.settled.load(Ordering::Acquire))
    }

    /// Records a sample that has found `free_bytes` for further connections.
    pub(super) fn record_sample(&self, Settled(settled): Settled, free_bytes: u64) {
        let admitted_max = settled.saturating_add(free_bytes);
        self.admitted_max.store(admitted_max, Ordering::Relaxed);
    }

    /// Charges a socket that was just accepted for [`HANDSHAKE_BYTES`], or its CONNECT for more. Returns
    /// `None` if the socket must be closed.
    pub(super) fn charge_handshake(&self, bytes: u64) -> Option<HandshakePermit> {
        if let Some(charge) = self.try_charge(bytes) {
            return Some(HandshakePermit {
                _charge: charge,
                _spare: None,
            });
        }
        let handshakes = u32::try_from(bytes.div_ceil(HANDSHAKE_BYTES)).unwrap_or(u32::MAX);
        let places = if handshakes > 1 {
            &self.spare_connects
        } else {
            &self.spare_handshakes
        };
        let spare = Arc::clone(places)
            .try_acquire_many_owned(handshakes.min(SPARE_PER_CONNECT_MAX))
            .ok()?;
        Some(HandshakePermit {
            _charge: self.charge(bytes),
            _spare: Some(spare),
        })
    }

    /// Charges a connection if any headroom is left. The last charge may exceed the headroom, so that no
    /// session is too large to resume.
    pub(super) fn try_charge(&self, bytes: u64) -> Option<Charge> {
        let admitted_max = self.admitted_max.load(Ordering::Relaxed);
        let add =
            |admitted: u64| (admitted < admitted_max).then_some(admitted.saturating_add(bytes));
        self.admitted
            .try_update(Ordering::Relaxed, Ordering::Relaxed, add)
            .ok()?;
        Some(self.charge_of(bytes))
    }

    /// Charges a connection that is admitted although its memory does not fit.
    pub(super) fn charge(&self, bytes: u64) -> Charge {
        self.admitted.fetch_add(bytes, Ordering::Relaxed);
        self.charge_of(bytes)
    }

    fn charge_of(&self, bytes: u64) -> Charge {
        let settled = Arc::clone(&self.settled);
        Charge { bytes, settled }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.settled.fetch_add(self.bytes, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns as many permits of this size as the headroom gives.
    fn permits_of(headroom: &Headroom, bytes: u64) -> Vec<HandshakePermit> {
        std::iter::from_fn(|| headroom.charge_handshake(bytes)).collect()
    }

    #[test]
    fn a_charge_lasts_until_a_sample_that_starts_after_it_is_dropped() {
        let headroom = Headroom::new();
        headroom.record_sample(headroom.settled(), 100);
        let charge = headroom.try_charge(100).unwrap();
        assert!(headroom.try_charge(1).is_none());

        let before_the_drop = headroom.settled();
        drop(charge);
        assert!(headroom.try_charge(1).is_none());
        headroom.record_sample(before_the_drop, 100);
        assert!(headroom.try_charge(1).is_none());

        headroom.record_sample(headroom.settled(), 30);
        assert!(headroom.try_charge(29).is_some());
        assert!(headroom.try_charge(1_000).is_some());
        assert!(headroom.try_charge(1).is_none());
    }

    #[test]
    fn a_few_handshakes_proceed_beyond_the_headroom() {
        let headroom = Headroom::new();
        headroom.record_sample(headroom.settled(), 10 * HANDSHAKE_BYTES);
        let mut permits = permits_of(&headroom, HANDSHAKE_BYTES);
        assert_eq!(permits.len(), 10 + SPARE_HANDSHAKES);
        permits.pop();
        assert!(headroom.charge_handshake(HANDSHAKE_BYTES).is_some());
    }

    #[test]
    fn a_few_large_connects_proceed_beyond_the_headroom_however_many_sockets_wait() {
        let headroom = Headroom::new();
        headroom.record_sample(headroom.settled(), 0);
        let _sockets = permits_of(&headroom, HANDSHAKE_BYTES);
        let counts = [2 * HANDSHAKE_BYTES, 1 << 30].map(|bytes| permits_of(&headroom, bytes).len());
        assert_eq!(counts, [128, 4]);
    }

    #[test]
    fn a_connection_beyond_the_headroom_counts_against_later_ones() {
        let headroom = Headroom::new();
        headroom.record_sample(headroom.settled(), 0);
        let _charge = headroom.charge(60);
        headroom.record_sample(headroom.settled(), 100);
        assert!(headroom.try_charge(40).is_some());
        assert!(headroom.try_charge(1).is_none());
    }
}
