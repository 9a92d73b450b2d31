//! Bounds the retained messages that this node's connections have proposed for their persistent sessions.
//!
//! Each session gets its own copy through the log. Without a bound for the whole node, a fleet that
//! subscribes to one large value would hold all copies in memory, ahead of every other command.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The bytes that one permit covers. A smaller page needs none, and so never waits.
const PERMIT_BYTES: u64 = 4 * 1024;
/// The permits of a node, which cover 4 MiB. A larger page proceeds alone.
const PERMITS_MAX: u16 = 1_024;

/// The permits for the pages in flight. Requests wait in order.
#[derive(Debug)]
pub(crate) struct PagePermits(Arc<Semaphore>);

impl PagePermits {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(PERMITS_MAX.into())))
    }

    /// Waits for the permit of a page of this size. Cancel-safe.
    pub(crate) fn acquire(
        &self,
        bytes: u64,
    ) -> impl Future<Output = Option<OwnedSemaphorePermit>> + use<> {
        let count = u16::try_from(bytes / PERMIT_BYTES).unwrap_or(u16::MAX);
        let permit = Arc::clone(&self.0).acquire_many_owned(count.min(PERMITS_MAX).into());
        // The semaphore is never closed, so there is always a permit.
        async { permit.await.ok() }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn only_a_large_page_waits_for_those_in_flight() {
        let permits = PagePermits::new();
        let take = |bytes| permits.acquire(bytes).now_or_never().flatten();
        let in_flight = Vec::from_iter(std::iter::from_fn(|| take(1 << 20)));
        assert_eq!(in_flight.len(), 4);
        let mut huge = permits.acquire(u64::MAX).boxed();
        assert!((&mut huge).now_or_never().is_none());
        assert!(take(PERMIT_BYTES).is_none() && take(PERMIT_BYTES - 1).is_some());
        drop(in_flight);
        assert!(huge.now_or_never().is_some());
    }
}
