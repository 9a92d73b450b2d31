//! What this node has counted lately, for charts that do not begin when somebody looks.

use std::collections::VecDeque;
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::base::ticks;
use crate::metrics::sums::SUMS;

/// How often a sample is taken: fine enough for a chart of some hundred points.
const EVERY: Duration = Duration::from_secs(5);
/// A quarter of an hour.
const SAMPLES_MAX: usize = 180;

static SAMPLES: LazyLock<Mutex<VecDeque<Sample>>> = LazyLock::new(Mutex::default);

/// Sums since the node started; connections are those open then.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    connections: u64,
    messages_received: u64,
    messages_sent: u64,
    messages_dropped: u64,
}

/// Takes a sample now and then, for ever.
pub(crate) async fn keep() {
    let mut tick = ticks::every(EVERY);
    loop {
        tick.tick().await;
        let closed = SUMS.connections_closed.get();
        let sample = Sample {
            connections: SUMS.connections_opened.get().saturating_sub(closed),
            messages_received: SUMS.publishes_received.get(),
            messages_sent: SUMS.publishes_sent.get(),
            messages_dropped: SUMS.messages_dropped.get(),
        };
        let mut samples = SAMPLES.lock();
        if samples.len() >= SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }
}

/// The samples as the API has them, the oldest first.
pub(crate) fn describe() -> Value {
    let samples = SAMPLES.lock();
    let samples = samples.iter().map(|sample| {
        json!({
            "connections": sample.connections,
            "messages_received": sample.messages_received,
            "messages_sent": sample.messages_sent,
            "messages_dropped": sample.messages_dropped,
        })
    });
    json!({ "every_s": EVERY.as_secs(), "samples": samples.collect::<Vec<_>>() })
}
