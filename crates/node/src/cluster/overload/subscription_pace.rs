//! Paces requests whose cost grows with a number of subscriptions: a large SUBSCRIBE or UNSUBSCRIBE,
//! and the start and end of a connection whose session has many. They take turns, so that the node
//! keeps time for everything else. Other requests never wait.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A request with fewer subscriptions is not paced.
const SUBSCRIPTIONS_MIN: usize = 64;
/// Length of a turn per subscription: a few times what it costs a replica.
const TURN_PER_SUBSCRIPTION: Duration = Duration::from_micros(20);

/// When the last reserved turn ends.
#[derive(Debug, Default)]
pub(crate) struct SubscriptionPace(Mutex<Option<Instant>>);

/// The next free turn starts too late.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TooLate;

impl SubscriptionPace {
    /// Reserves a turn, and returns its start if the request must wait.
    pub(crate) fn reserve(&self, subscriptions: usize) -> Option<Instant> {
        self.reserve_by(subscriptions, None).ok().flatten()
    }

    /// Like [`Self::reserve`], for a turn that must start by `deadline`.
    ///
    /// # Errors
    /// No such turn is free. Nothing was reserved.
    pub(crate) fn reserve_by(
        &self,
        subscriptions: usize,
        deadline: Option<Instant>,
    ) -> Result<Option<Instant>, TooLate> {
        if subscriptions < SUBSCRIPTIONS_MIN {
            return Ok(None);
        }
        let now = Instant::now();
        let mut free_at = self.0.lock();
        let start = free_at.filter(|free_at| *free_at > now);
        if deadline.is_some() && start > deadline {
            return Err(TooLate);
        }
        let subscriptions = u32::try_from(subscriptions).unwrap_or(u32::MAX);
        *free_at = Some(start.unwrap_or(now) + TURN_PER_SUBSCRIPTION * subscriptions);
        Ok(start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_requests_take_turns_and_small_ones_never_wait() {
        let (pace, began) = (SubscriptionPace::default(), Instant::now());
        assert_eq!(pace.reserve(5_000_000), None);
        assert_eq!(pace.reserve(SUBSCRIPTIONS_MIN - 1), None);
        assert_eq!(pace.reserve_by(50_000, Some(began)), Err(TooLate));
        let second = pace.reserve(50_000).unwrap();
        assert!(second >= began + Duration::from_secs(100));
        let third = pace.reserve(SUBSCRIPTIONS_MIN).unwrap();
        assert_eq!(third - second, Duration::from_secs(1));
    }
}
