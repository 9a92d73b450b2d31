//! Adjusts an expected Message Expiry Interval to the time that a script has really taken.
//!
//! A script states the interval as if only its `wait` lines took time. A real broker must also deduct
//! the time of the other steps [MQTT-3.3.2-6], which can be seconds on a busy machine.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::script::{PacketLine, parse_seconds};

/// Measures how much older each message is than its script assumes.
#[derive(Debug, Default)]
pub struct Lag {
    /// When each payload was last published, plus the waits since then.
    published: BTreeMap<String, Instant>,
    /// When the current action started, plus its wait. A will has no PUBLISH line, and counts from here.
    action_started: Option<Instant>,
}

impl Lag {
    /// Records that an action of the script starts at `now`.
    pub fn start(&mut self, action: &PacketLine, now: Instant) {
        self.action_started = Some(now);
        if action.name == "PUBLISH"
            && let Some(payload) = action.payload()
        {
            self.published.insert(payload.to_owned(), now);
        }
    }

    /// Records a wait of the script, which its expected intervals already include.
    pub fn exclude(&mut self, wait: Duration) {
        for start in self.published.values_mut().chain(&mut self.action_started) {
            *start += wait;
        }
    }

    /// Lets an exact interval be lower by the whole seconds that its message lags at `now`.
    #[must_use]
    pub fn adjust(&self, expected: &PacketLine, now: Instant) -> PacketLine {
        let published = expected.payload().and_then(|it| self.published.get(it));
        let start = published.copied().or(self.action_started).unwrap_or(now);
        let lag_s = now.saturating_duration_since(start).as_secs();
        let mut words = expected.words().to_vec();
        for word in &mut words {
            if lag_s > 0
                && let Some(interval_s) = word.strip_prefix("expiry=").and_then(parse_seconds)
            {
                let lowest_s = u64::from(interval_s).saturating_sub(lag_s);
                *word = format!("expiry={lowest_s}..{interval_s}s");
            }
        }
        expected.with_words(words)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn publish(payload: &str) -> PacketLine {
        PacketLine::new("PUBLISH").word("t").quoted(payload)
    }

    /// Publishes "old" at 0 s and "new" at 5 s, waits 2 s, and drops a connection at 7.5 s.
    fn expected_at(now_ms: u64, payload: &str, interval: &str) -> String {
        let origin = Instant::now();
        let at = |millis| origin + Duration::from_millis(millis);
        let mut lag = Lag::default();
        lag.start(&publish("old"), at(0));
        lag.start(&publish("new"), at(5_000));
        lag.start(&PacketLine::new("wait"), at(5_000));
        lag.exclude(Duration::from_secs(2));
        lag.start(&PacketLine::new("drop"), at(7_500));
        let adjusted = lag.adjust(&publish(payload).with("expiry", interval), at(now_ms));
        adjusted.value("expiry").unwrap().to_owned()
    }

    #[test]
    fn an_interval_stays_exact_until_its_message_lags_by_a_second() {
        assert_eq!(expected_at(7_999, "new", "7s"), "7s");
        assert_eq!(expected_at(8_000, "new", "7s"), "6..7s");
    }

    #[test]
    fn each_message_lags_from_its_own_publication() {
        assert_eq!(expected_at(7_999, "old", "7s"), "2..7s");
        assert_eq!(expected_at(7_999, "old", "1s"), "0..1s");
    }

    #[test]
    fn a_will_lags_from_the_action_that_causes_it() {
        assert_eq!(expected_at(8_499, "will", "60s"), "60s");
        assert_eq!(expected_at(8_500, "will", "60s"), "59..60s");
    }

    #[test]
    fn a_range_is_not_widened() {
        assert_eq!(expected_at(20_000, "new", "50..57s"), "50..57s");
    }
}
