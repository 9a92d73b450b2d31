//! Decides when a key that the identity provider no longer publishes is removed. It performs no I/O.
//!
//! Removing a key disconnects its clients, and a response may come from a cache or a replica that
//! predates the key. A key is therefore removed only if a later response lacks it too.

use std::time::{Duration, Instant};

use super::key_set::{self, KEYS_MAX};
use super::provider::Published;
use crate::access::credentials::Fingerprint;

/// The stored keys that the last response to this node lacked, each with the time from which
/// another such response removes it. There are at most [`KEYS_MAX`].
#[derive(Debug, Default)]
pub(crate) struct Removals(Vec<(Fingerprint, Instant)>);

impl Removals {
    /// Records a response, and returns the key set that replaces `stored`: the published keys, and
    /// the stored ones whose removal is not confirmed yet.
    pub(crate) fn merge(&mut self, stored: &str, published: &Published, now: Instant) -> String {
        let (stored, mut listed) = (key_set::entries(stored), key_set::entries(&published.keys));
        let earlier = std::mem::take(&mut self.0);
        let mut kept = Vec::new();
        for (jwk, key) in &stored {
            if listed.iter().any(|(_, other)| other == key) {
                continue;
            }
            let due = match earlier.iter().find(|(other, _)| other == key) {
                Some((_, due)) => *due,
                None => now + published.confirmation_delay,
            };
            self.0.push((*key, due));
            if now < due {
                kept.push(jwk.clone());
            }
        }
        // If there are too many keys, new ones wait until the removals are confirmed.
        listed.sort_by_key(|(_, key)| !stored.iter().any(|(_, other)| other == key));
        kept.extend(listed.into_iter().map(|(jwk, _)| jwk));
        key_set::stored_form(kept.into_iter().take(KEYS_MAX))
    }

    /// Returns the time from the response at `now` until another one can confirm a removal.
    pub(crate) fn next_delay(&self, now: Instant) -> Option<Duration> {
        let pending = self.0.iter().filter(|(_, due)| *due > now);
        pending.map(|(_, due)| due.duration_since(now)).min()
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use serde_json::json;

    use super::*;

    const DELAY: Duration = Duration::from_secs(5);

    fn set(numbers: impl IntoIterator<Item = u8>) -> String {
        let keys = numbers.into_iter().map(|number| {
            let x = URL_SAFE_NO_PAD.encode([number; 32]);
            json!({"kty": "OKP", "crv": "Ed25519", "kid": number.to_string(), "x": x})
        });
        let keys = Vec::from_iter(keys);
        key_set::reduce(&json!({ "keys": keys }).to_string()).unwrap()
    }

    fn published(numbers: impl IntoIterator<Item = u8>) -> Published {
        Published {
            keys: set(numbers),
            confirmation_delay: DELAY,
        }
    }

    #[test]
    fn a_key_is_added_immediately_and_removed_by_a_later_response() {
        let (mut removals, start) = (Removals::default(), Instant::now());
        assert_eq!(removals.merge("", &published([1]), start), set([1]));
        let both = removals.merge(&set([1]), &published([2]), start);
        assert_eq!(both, set([1, 2]));
        let early = start + DELAY / 2;
        assert_eq!(removals.merge(&both, &published([2]), early), both);
        assert_eq!(removals.next_delay(early), Some(DELAY / 2));
        let due = start + DELAY;
        assert_eq!(removals.merge(&both, &published([2]), due), set([2]));
        assert_eq!(removals.next_delay(due), None);
    }

    #[test]
    fn a_response_with_the_key_cancels_its_removal() {
        let (mut removals, mut now) = (Removals::default(), Instant::now());
        let both = set([1, 2]);
        for response in [published([1]), published([1, 2]), published([1])] {
            assert_eq!(removals.merge(&both, &response, now), both);
            now += DELAY;
        }
    }

    #[test]
    fn new_keys_wait_if_the_stored_set_would_be_too_large() {
        let (mut removals, start) = (Removals::default(), Instant::now());
        let (full, next) = (set(0..100), published(50..150));
        assert_eq!(removals.merge(&full, &next, start), full);
        assert_eq!(removals.merge(&full, &next, start + DELAY), next.keys);
    }
}
