//! Recent message rates of connections and topics, for `holdfast top`.
//!
//! Time is divided into windows. A rate covers the current window and the one before it, so no task
//! has to reset the counts.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use codec::Timestamp;
use parking_lot::Mutex;

use crate::api::activity::Rate;

const WINDOW_MS: u64 = 5_000;
/// Topics are sampled at the stride that gives between half this many and this many in a window.
const SAMPLES_MAX: u32 = 4_096;
/// Further topics of a window are not counted.
const TOPICS_MAX: usize = 8_192;
const TOPIC_CHARS_MAX: usize = 256;

/// Messages and their payload bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Count {
    messages: u64,
    bytes: u64,
}

impl Count {
    fn plus(self, other: Self) -> Self {
        Self {
            messages: self.messages.saturating_add(other.messages),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    /// Returns the rate if this is the count of the last full window and the current one.
    fn rate(self, now: Timestamp) -> Rate {
        let elapsed_ms = WINDOW_MS + now.as_millis() % WINDOW_MS;
        let per_minute =
            |count: u64| count.saturating_mul(60_000).saturating_add(elapsed_ms / 2) / elapsed_ms;
        Rate::per_minute(per_minute(self.messages), per_minute(self.bytes))
    }
}

fn window_of(now: Timestamp) -> u32 {
    u32::try_from(now.as_millis() / WINDOW_MS).unwrap_or(u32::MAX)
}

/// Counts the messages of one connection in one direction. Only one task may add to it.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    window: AtomicU32,
    /// In `window`, and in the one before.
    messages: [AtomicU32; 2],
    bytes: [AtomicU64; 2],
}

impl Meter {
    pub(crate) fn add(&self, now: Timestamp, bytes: usize) {
        let ([messages, old_messages], [total, old_total]) = (&self.messages, &self.bytes);
        let (window, before) = (window_of(now), self.window.load(Relaxed));
        if window != before {
            let is_next = window.wrapping_sub(before) == 1;
            old_messages.store(messages.swap(0, Relaxed) * u32::from(is_next), Relaxed);
            old_total.store(total.swap(0, Relaxed) * u64::from(is_next), Relaxed);
            self.window.store(window, Relaxed);
        }
        messages.store(messages.load(Relaxed).saturating_add(1), Relaxed);
        total.store(total.load(Relaxed).saturating_add(bytes as u64), Relaxed);
    }

    pub(crate) fn rate(&self, now: Timestamp) -> Rate {
        let counts = self
            .messages
            .iter()
            .zip(&self.bytes)
            .map(|(messages, bytes)| Count {
                messages: messages.load(Relaxed).into(),
                bytes: bytes.load(Relaxed),
            });
        let recent = counts.take(recent_windows(self.window.load(Relaxed), now));
        recent.fold(Count::default(), Count::plus).rate(now)
    }
}

/// Returns how many of `window` and its predecessor still count.
fn recent_windows(window: u32, now: Timestamp) -> usize {
    2_usize.saturating_sub(window_of(now).saturating_sub(window) as usize)
}

/// A random sample of the received messages, by topic.
#[derive(Debug, Default)]
struct Topics {
    /// Copies of the fields of [`Samples`], so that most messages need no lock.
    window: AtomicU32,
    stride: AtomicU32,
    samples: Mutex<Samples>,
}

#[derive(Debug, Default)]
struct Samples {
    window: u32,
    /// One in this many messages is counted, with this weight.
    stride: u32,
    taken: u32,
    /// In `window`, and in the one before.
    counts: [HashMap<String, Count>; 2],
}

static TOPICS: LazyLock<Topics> = LazyLock::new(Topics::default);

impl Topics {
    fn add(&self, now: Timestamp, topic: &str, bytes: usize) {
        let (window, stride) = (window_of(now), self.stride.load(Relaxed).max(1));
        let is_sampled = rand::random::<u32>().is_multiple_of(stride);
        if !is_sampled && window <= self.window.load(Relaxed) {
            return;
        }
        let mut samples = self.samples.lock();
        samples.advance(window);
        if is_sampled {
            samples.add(topic, stride.into(), bytes);
        }
        self.window.store(samples.window, Relaxed);
        self.stride.store(samples.stride, Relaxed);
    }

    fn rates(&self, now: Timestamp) -> Vec<(String, Rate)> {
        let samples = self.samples.lock();
        let mut sums: HashMap<&str, Count> = HashMap::new();
        for (topic, count) in samples
            .counts
            .iter()
            .take(recent_windows(samples.window, now))
            .flatten()
        {
            let sum = sums.entry(topic).or_default();
            *sum = sum.plus(*count);
        }
        sums.into_iter()
            .map(|(topic, sum)| (topic.to_owned(), sum.rate(now)))
            .collect()
    }
}

impl Samples {
    fn advance(&mut self, window: u32) {
        if window <= self.window {
            return;
        }
        let [current, previous] = &mut self.counts;
        *previous = std::mem::take(current);
        if window - self.window > 1 {
            (self.taken, *previous) = (0, HashMap::new());
        }
        self.stride = self.stride.max(1).saturating_mul(self.taken) / SAMPLES_MAX + 1;
        (self.window, self.taken) = (window, 0);
    }

    fn add(&mut self, topic: &str, weight: u64, bytes: usize) {
        let sample = Count {
            messages: weight,
            bytes: weight.saturating_mul(bytes as u64),
        };
        let end = topic.char_indices().nth(TOPIC_CHARS_MAX);
        let topic = end.and_then(|(end, _)| topic.get(..end)).unwrap_or(topic);
        let [current, _] = &mut self.counts;
        if let Some(count) = current.get_mut(topic) {
            *count = count.plus(sample);
        } else if current.len() < TOPICS_MAX {
            current.insert(topic.to_owned(), sample);
        }
        self.taken += 1;
        if self.taken >= SAMPLES_MAX {
            (self.stride, self.taken) = (self.stride.max(1).saturating_mul(2), SAMPLES_MAX / 2);
        }
    }
}

/// Counts a message that a client of this node has published.
pub(crate) fn add_to_topic(now: Timestamp, topic: &str, bytes: usize) {
    TOPICS.add(now, topic, bytes);
}

/// Returns the estimated rate of each topic that was sampled recently, in no order.
pub(crate) fn of_topics(now: Timestamp) -> Vec<(String, Rate)> {
    TOPICS.rates(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Timestamp {
        Timestamp::from_millis(seconds * 1_000)
    }

    #[test]
    fn a_rate_covers_two_windows_and_then_falls_to_zero() {
        let meter = Meter::default();
        for second in 0..20 {
            (0..10).for_each(|_| meter.add(at(second), 3));
        }
        let rate = meter.rate(at(20));
        assert_eq!((rate.messages_per_s, rate.bytes_per_s), (10, 30));
        assert_eq!(meter.rate(at(25)), Rate::default());
        meter.add(at(60), 0);
        assert_eq!(meter.rate(at(60)).messages_per_s, 1);
    }

    #[test]
    fn the_rates_of_slow_topics_add_up() {
        let topics = Topics::default();
        (0..92).for_each(|number| topics.add(at(6), &format!("t/{number}"), 1));
        let mut sum = Rate::default();
        topics
            .rates(at(14))
            .into_iter()
            .for_each(|(_, rate)| sum.add(rate));
        // 92 messages in 9 s.
        assert_eq!((sum.messages_per_s, sum.bytes_per_s), (11, 11));
    }

    #[test]
    fn a_flood_is_found_among_many_topics_in_bounded_memory() {
        let topics = Topics::default();
        for number in 0..200_000 {
            topics.add(at(5), "flood", 1);
            topics.add(at(5), &format!("device/{number}"), 1);
        }
        let rates = topics.rates(at(10));
        assert!(rates.len() <= TOPICS_MAX);
        let (topic, rate) = rates
            .iter()
            .max_by_key(|(_, it)| it.messages_per_s)
            .unwrap();
        assert!(
            topic == "flood" && rate.messages_per_s.abs_diff(40_000) < 8_000,
            "{rate:?}"
        );
        topics.add(at(30), "quiet", 1);
        topics.add(at(30), "quiet", 1);
        assert_eq!(topics.rates(at(30)).len(), 1);
    }
}
