//! Overload protection: refuses valid new connections when the connect rate, memory use or session
//! count reaches its limit.
//!
//! Established connections are not affected; the resources that they hold have separate limits.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use codec::ClientId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::access::refused::Refused;
use crate::base::memory;
use crate::base::token_bucket::TokenBucket;
use crate::cluster::broker::Broker;
use crate::config::{LimitsConfig, MemoryHigh};
use crate::metrics;
use crate::metrics::causes::RejectCause;
use crate::metrics::count;

/// Memory counts as low until usage is 1/20 (5%) below the limit. Otherwise each allocator purge
/// would admit a few clients, only for the limit to be reached again.
const HYSTERESIS_DIVISOR: u64 = 20;

/// Admission control for new connections.
#[derive(Debug)]
pub(crate) struct Overload {
    /// CONNECTs per second; `None`: no limit.
    connects: Mutex<Option<TokenBucket>>,
    /// Resident bytes at which new connections are refused; `u64::MAX`: no limit.
    memory_high: AtomicU64,
    is_memory_low: AtomicBool,
}

impl Overload {
    /// Creates the admission control for these limits.
    pub(crate) fn new(limits: &LimitsConfig) -> Self {
        let overload = Self {
            connects: Mutex::new(None),
            memory_high: AtomicU64::new(u64::MAX),
            is_memory_low: AtomicBool::new(false),
        };
        overload.set_limits(limits);
        overload
    }

    /// Applies new limits. A percentage refers to the memory available on this machine.
    pub(crate) fn set_limits(&self, limits: &LimitsConfig) {
        let memory_high = match limits.memory_high {
            MemoryHigh::Off => None,
            MemoryHigh::Bytes(bytes) => Some(bytes),
            MemoryHigh::Percent(percent) => {
                memory::available_bytes().map(|bytes| bytes / 100 * u64::from(percent))
            }
        };
        let connect_rate = u64::from(limits.connect_rate);
        let connects = TokenBucket::full(connect_rate, Instant::now());
        *self.connects.lock() = connects;
        let high = memory_high.unwrap_or(u64::MAX);
        self.memory_high.store(high, Ordering::Relaxed);
        tracing::info!(memory_high, "memory limit for new connections set");
        count::memory_limit(memory_high);
        self.check_memory();
    }

    /// Samples memory usage and updates the overload state.
    pub(crate) fn check_memory(&self) {
        let high = self.memory_high.load(Ordering::Relaxed);
        // If usage is unknown, assume that memory is sufficient.
        let used = metrics::resident_bytes().unwrap_or(0);
        let was_short = self.is_memory_low.load(Ordering::Relaxed);
        let is_short = is_short(used, high, was_short);
        self.is_memory_low.store(is_short, Ordering::Relaxed);
        count::overload("memory", is_short);
        if is_short && !was_short {
            tracing::warn!(
                used,
                high,
                "memory usage reached limits.memory_high; refusing new connections"
            );
        }
        if was_short && !is_short {
            tracing::info!(
                used,
                high,
                "memory usage is below limits.memory_high; accepting new connections"
            );
        }
    }

    /// Returns whether new connections are refused because memory is low.
    pub(crate) fn is_memory_low(&self) -> bool {
        self.is_memory_low.load(Ordering::Relaxed)
    }

    /// Checks the connect rate and the memory limit before a CONNECT is processed. This is cheap.
    pub(crate) fn admit(&self) -> Result<(), Refused> {
        let mut connects = self.connects.lock();
        if let Some(connects) = connects.as_mut()
            && !connects.take_one(Instant::now())
        {
            return Err(Refused::of(RejectCause::ConnectRate));
        }
        drop(connects);
        if self.is_memory_low.load(Ordering::Relaxed) {
            return Err(Refused::of(RejectCause::MemoryHigh));
        }
        Ok(())
    }
}

/// Returns whether memory is low: from `high` upward, and then until usage is clearly below it.
fn is_short(used: u64, high: u64, was_short: bool) -> bool {
    let until = if was_short {
        high - high / HYSTERESIS_DIVISOR
    } else {
        high
    };
    used >= until
}

impl Broker {
    /// Checks `limits.sessions_max` against the local replicas. A client with an existing session
    /// is always admitted.
    pub(crate) fn admit_session(&self, client_id: &ClientId) -> Result<(), Refused> {
        let max = self.limits().sessions_max;
        if max == 0 {
            return Ok(());
        }
        if self.knows(client_id) {
            return Ok(());
        }
        let counts = self.shards.iter();
        let counts = counts.map(|shard| shard.with_machine(raft_store::Machine::session_count));
        let sessions = u64::try_from(counts.sum::<usize>()).unwrap_or(u64::MAX);
        if sessions < max {
            return Ok(());
        }
        Err(Refused::of(RejectCause::SessionsMax))
    }
}

#[cfg(test)]
mod tests {
    use codec::ReasonCode;

    use super::*;
    use crate::config::Config;

    #[test]
    fn memory_stays_short_until_clearly_less_is_used() {
        let mut short = false;
        for (used, expected) in [(999, false), (1_000, true), (951, true), (950, true)] {
            short = is_short(used, 1_000, short);
            assert_eq!(short, expected, "{used}");
        }
        for (used, expected) in [(949, false), (999, false), (1_000, true)] {
            short = is_short(used, 1_000, short);
            assert_eq!(short, expected, "{used}");
        }
    }

    #[test]
    fn beyond_the_rate_connections_are_refused_and_beyond_the_memory_too() {
        let mut limits = Config::default().limits;
        limits.connect_rate = 2;
        let overload = Overload::new(&limits);
        let codes: Vec<_> = (0..3)
            .map(|_| overload.admit().err().map(|refused| refused.reason_code))
            .collect();
        let expected = [None, None, Some(ReasonCode::ConnectionRateExceeded)];
        assert_eq!(codes, expected);
        limits.connect_rate = 0;
        limits.memory_high = MemoryHigh::Bytes(1);
        let refused = Overload::new(&limits).admit().unwrap_err();
        assert_eq!(refused.reason_code, ReasonCode::ServerBusy);
    }
}
