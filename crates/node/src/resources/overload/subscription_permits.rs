//! Bounds the subscriptions that this node has admitted and the cluster has not applied yet.
//!
//! Admission depends on the memory in use, but a subscription takes its memory only when it is applied.
//! Without a bound for the whole node, many clients could together pass the check far beyond the limit.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::subscription_pace::{LARGE_MIN, SUBSCRIPTIONS_MIN};

/// The most subscriptions in progress for each size of request. A larger request proceeds alone.
const IN_PROGRESS_MAX: u16 = 4_096;

/// One permit for each subscription in progress. Requests wait in order, but not for much larger ones.
#[derive(Debug)]
pub(crate) struct SubscriptionPermits {
    small: Arc<Semaphore>,
    medium: Arc<Semaphore>,
    large: Arc<Semaphore>,
}

impl SubscriptionPermits {
    pub(super) fn new() -> Self {
        let semaphore = || Arc::new(Semaphore::new(IN_PROGRESS_MAX.into()));
        Self {
            small: semaphore(),
            medium: semaphore(),
            large: semaphore(),
        }
    }

    /// Waits for the permit of a request with this many subscriptions. Cancel-safe.
    pub(crate) fn acquire(
        &self,
        subscriptions: usize,
    ) -> impl Future<Output = Option<OwnedSemaphorePermit>> + use<> {
        let semaphore = Arc::clone(match subscriptions {
            ..SUBSCRIPTIONS_MIN => &self.small,
            SUBSCRIPTIONS_MIN..LARGE_MIN => &self.medium,
            LARGE_MIN.. => &self.large,
        });
        let count = u16::try_from(subscriptions).unwrap_or(u16::MAX);
        let permit = semaphore.acquire_many_owned(count.clamp(1, IN_PROGRESS_MAX).into());
        // The semaphores are never closed, so there is always a permit.
        async { permit.await.ok() }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_request_waits_only_while_those_of_its_size_are_at_the_bound() {
        let permits = SubscriptionPermits::new();
        let take = |count| permits.acquire(count).now_or_never().flatten();
        let huge = take(1_000_000).unwrap();
        assert!(take(LARGE_MIN).is_none());
        let mut small = Vec::from_iter(std::iter::from_fn(|| take(0)));
        assert_eq!(small.len(), usize::from(IN_PROGRESS_MAX));
        assert!(take(SUBSCRIPTIONS_MIN).is_some());
        drop((huge, small.pop()));
        assert!(take(LARGE_MIN).is_some() && take(1).is_some() && take(2).is_none());
    }
}
