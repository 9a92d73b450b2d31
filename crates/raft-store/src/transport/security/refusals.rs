//! Counts refused peers, and logs each at most once a minute.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use metrics::counter;
use parking_lot::Mutex;

/// How often one peer's refusal for one reason is logged.
const LOG_INTERVAL: Duration = Duration::from_mins(1);
/// Maximum number of tracked peers, so that an attacker cannot exhaust memory. Beyond it, nothing
/// is logged until an entry expires.
const TRACKED_MAX: usize = 256;

static LOGGED: Mutex<BTreeMap<(String, &'static str), Instant>> = Mutex::new(BTreeMap::new());

/// Counts a refused peer by `reason`, and logs it unless it was logged within the last minute.
pub fn refuse_peer(peer: &str, reason: &'static str, detail: &str) {
    counter!("holdfast_peer_refused_total", "reason" => reason).increment(1);
    if should_log(peer, reason, Instant::now()) {
        tracing::error!(peer, reason, detail, "refused a peer");
    }
}

fn should_log(peer: &str, reason: &'static str, now: Instant) -> bool {
    let mut logged = LOGGED.lock();
    logged.retain(|_, at| now.saturating_duration_since(*at) < LOG_INTERVAL);
    let key = (peer.to_owned(), reason);
    if logged.len() >= TRACKED_MAX || logged.contains_key(&key) {
        return false;
    }
    logged.insert(key, now);
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_logged_once_a_minute_for_each_reason() {
        let start = Instant::now();
        assert!(should_log("192.0.2.1", "tls", start));
        assert!(should_log("192.0.2.1", "secret", start));
        assert!(should_log("192.0.2.2", "tls", start));
        assert!(!should_log("192.0.2.1", "tls", start + LOG_INTERVAL / 2));
        assert!(should_log("192.0.2.1", "tls", start + LOG_INTERVAL));
    }
}
