//! Delays the CONNECT packets that exceed `limits.connect_rate`.
//!
//! Invariants:
//! - They are admitted in the order of their arrival, each for one token.
//! - A waiter that has given up uses no token.
//! - The queue holds no more than the rate admits within the maximum wait.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};

use crate::base::token_bucket::TokenBucket;
use crate::config::LimitsConfig;

/// The memory of a waiting connection. All waiters together use at most as much as
/// `limits.buffers_max_bytes`.
const WAITER_BYTES: u64 = 8 * 1024;

/// The CONNECT packets that wait for a token.
#[derive(Debug)]
pub(crate) struct ConnectQueue {
    wait_max: Duration,
    state: Mutex<State>,
    /// Notified when the first waiter arrives.
    has_waiters: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// `None`: no limit.
    tokens: Option<TokenBucket>,
    waiters: VecDeque<oneshot::Sender<()>>,
    waiters_max: usize,
}

/// The result of joining the queue.
#[derive(Debug)]
pub(crate) enum Ticket {
    /// The CONNECT is within the rate.
    Admitted,
    /// The receiver completes when the CONNECT is admitted. Dropping it leaves the queue.
    Waiting(oneshot::Receiver<()>),
    /// Too many are waiting already.
    Rejected,
}

impl ConnectQueue {
    /// Creates a queue without a rate limit, in which a CONNECT will wait for at most `wait_max`.
    pub(super) fn new(wait_max: Duration) -> Self {
        Self {
            wait_max,
            state: Mutex::default(),
            has_waiters: Notify::new(),
        }
    }

    /// Applies a new rate, also to those that are waiting.
    pub(super) fn set_limits(&self, limits: &LimitsConfig) {
        let by_time = (self.wait_max * limits.connect_rate).as_secs();
        let waiters_max = by_time.min(limits.buffers_max_bytes / WAITER_BYTES);
        let mut state = self.state.lock();
        state.tokens = TokenBucket::full(limits.connect_rate.into(), Instant::now());
        state.waiters_max = usize::try_from(waiters_max).unwrap_or(usize::MAX);
    }

    /// Takes a token, or a place in the queue. O(1).
    pub(crate) fn join(&self) -> Ticket {
        let mut state = self.state.lock();
        if state.waiters.is_empty() && state.take_token(Instant::now()) {
            return Ticket::Admitted;
        }
        if state.waiters.len() >= state.waiters_max {
            return Ticket::Rejected;
        }
        if state.waiters.is_empty() {
            self.has_waiters.notify_one();
        }
        let (sender, receiver) = oneshot::channel();
        state.waiters.push_back(sender);
        Ticket::Waiting(receiver)
    }

    /// Admits waiters as tokens accrue. Never returns.
    pub(super) async fn run(&self) {
        loop {
            let next = self.state.lock().admit(Instant::now());
            match next {
                Some(next) => sleep_until(next).await,
                None => self.has_waiters.notified().await,
            }
        }
    }
}

impl State {
    fn take_token(&mut self, now: Instant) -> bool {
        let tokens = self.tokens.as_mut();
        tokens.is_none_or(|tokens| tokens.take_one(now))
    }

    /// Admits the waiters for which there are tokens. If any remain, returns when the next token
    /// is available.
    fn admit(&mut self, now: Instant) -> Option<Instant> {
        while let Some(waiter) = self.waiters.pop_front() {
            if waiter.is_closed() {
                continue;
            }
            if !self.take_token(now) {
                self.waiters.push_front(waiter);
                return self.tokens.as_ref().map(|tokens| tokens.ready_at(1));
            }
            // The client may have disconnected just now.
            waiter.send(()).ok();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    const SECOND: Duration = Duration::from_secs(1);

    fn set_rate(queue: &ConnectQueue, connect_rate: u32) {
        let mut limits = Config::default().limits;
        limits.connect_rate = connect_rate;
        queue.set_limits(&limits);
    }

    /// Returns a queue for one CONNECT per second, with no token left and three waiters.
    fn full_queue() -> (ConnectQueue, [oneshot::Receiver<()>; 3]) {
        let queue = ConnectQueue::new(3 * SECOND);
        set_rate(&queue, 1);
        assert!(matches!(queue.join(), Ticket::Admitted));
        let waiters = [(); 3].map(|()| match queue.join() {
            Ticket::Waiting(receiver) => receiver,
            other @ (Ticket::Admitted | Ticket::Rejected) => panic!("{other:?}"),
        });
        assert!(matches!(queue.join(), Ticket::Rejected));
        (queue, waiters)
    }

    #[test]
    fn waiters_are_admitted_in_order_and_one_that_left_uses_no_token() {
        let (queue, [first, mut second, mut third]) = full_queue();
        drop(first);
        let mut state = queue.state.lock();
        let next = state.admit(Instant::now() + SECOND).unwrap();
        assert!(second.try_recv().is_ok() && third.try_recv().is_err());
        assert_eq!(state.admit(next), None);
        assert!(third.try_recv().is_ok());
    }

    #[test]
    fn removing_the_limit_admits_all_waiters() {
        let (queue, mut waiters) = full_queue();
        set_rate(&queue, 0);
        assert_eq!(queue.state.lock().admit(Instant::now()), None);
        assert!(waiters.iter_mut().all(|waiter| waiter.try_recv().is_ok()));
        assert!(matches!(queue.join(), Ticket::Admitted));
    }
}
