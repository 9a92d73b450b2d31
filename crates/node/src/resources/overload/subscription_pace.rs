//! Paces requests whose cost grows with a number of subscriptions: a large SUBSCRIBE or UNSUBSCRIBE,
//! and the start and end of a connection whose session has many. Each gets a time slot, so that the node
//! keeps time for everything else. Other requests never wait.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A request with fewer subscriptions is not paced.
pub(super) const SUBSCRIPTIONS_MIN: usize = 64;
/// Length of a slot per subscription: a few times what it costs a replica.
const SLOT_PER_SUBSCRIPTION: Duration = Duration::from_micros(20);
/// Requests with at least this many subscriptions have their own lane, so that they delay no
/// smaller ones.
pub(super) const LARGE_MIN: usize = 1024;
/// How early a slot to close may start. A late close delays a will, so only a storm is paced.
const CLOSE_BURST: Duration = Duration::from_millis(500);

/// A kind of paced request. Each has its own lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Paced {
    /// SUBSCRIBE or UNSUBSCRIBE.
    Change,
    Connect,
    Close,
}

/// When the last reserved slot of each lane ends.
#[derive(Debug, Default)]
pub(crate) struct SubscriptionPace(Mutex<Lanes>);

#[derive(Debug, Default)]
struct Lanes {
    changes: Option<Instant>,
    connects: Option<Instant>,
    closes: Option<Instant>,
    large: Option<Instant>,
}

/// The next free slot starts too late.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TooLate;

impl SubscriptionPace {
    /// Reserves a slot, and returns its start if the request must wait.
    pub(crate) fn reserve(&self, kind: Paced, subscriptions: usize) -> Option<Instant> {
        self.reserve_by(kind, subscriptions, None).ok().flatten()
    }

    /// Like [`Self::reserve`], for a slot that must start by `deadline`.
    ///
    /// # Errors
    /// No such slot is free. Nothing was reserved.
    pub(crate) fn reserve_by(
        &self,
        kind: Paced,
        subscriptions: usize,
        deadline: Option<Instant>,
    ) -> Result<Option<Instant>, TooLate> {
        if subscriptions < SUBSCRIPTIONS_MIN {
            return Ok(None);
        }
        let now = Instant::now();
        let mut lanes = self.0.lock();
        let (free_at, burst) = match kind {
            _ if subscriptions >= LARGE_MIN => (&mut lanes.large, Duration::ZERO),
            Paced::Change => (&mut lanes.changes, Duration::ZERO),
            Paced::Connect => (&mut lanes.connects, Duration::ZERO),
            Paced::Close => (&mut lanes.closes, CLOSE_BURST),
        };
        let slot = free_at.map_or(now, |free_at| free_at.max(now));
        let start = slot.checked_sub(burst).filter(|start| *start > now);
        if deadline.is_some() && start > deadline {
            return Err(TooLate);
        }
        let subscriptions = u32::try_from(subscriptions).unwrap_or(u32::MAX);
        *free_at = Some(slot + SLOT_PER_SUBSCRIPTION * subscriptions);
        Ok(start)
    }
}

#[cfg(test)]
mod tests {
    use super::Paced::{Change, Close, Connect};
    use super::*;

    #[test]
    fn large_requests_get_slots_and_delay_no_smaller_ones() {
        let (pace, began) = (SubscriptionPace::default(), Instant::now());
        assert_eq!(pace.reserve(Change, 5_000_000), None);
        assert_eq!(pace.reserve_by(Connect, 50_000, Some(began)), Err(TooLate));
        let second = pace.reserve(Change, 50_000).unwrap();
        assert!(second >= began + Duration::from_secs(100));
        let third = pace.reserve(Close, LARGE_MIN).unwrap();
        assert_eq!(third - second, Duration::from_secs(1));
        for kind in [Change, Connect, Close] {
            assert_eq!(pace.reserve(kind, LARGE_MIN - 1), None);
        }
    }

    #[test]
    fn a_storm_of_one_kind_delays_no_other_kind_and_no_small_request() {
        let pace = SubscriptionPace::default();
        let storm = |kind| (0..5_000).filter_map(|_| pace.reserve(kind, 1_000)).count();
        assert!(storm(Change) > 0);
        assert_eq!(pace.reserve(Change, SUBSCRIPTIONS_MIN - 1), None);
        assert_eq!(pace.reserve(Connect, 1_000), None);
        assert!(storm(Connect) > 0);
        assert!((0..20).all(|_| pace.reserve(Close, 1_000).is_none()));
        assert!(storm(Close) > 0);
    }
}
