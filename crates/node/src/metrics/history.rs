//! Recent samples of this node's counters, for `GET /nodes/{id}/history`.

use std::collections::VecDeque;
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;

use crate::api::UnknownFields;
use crate::api::nodes::{NodeHistory, Sample};
use crate::base::ticks;
use crate::metrics::sums::SUMS;

/// The interval between samples, which is fine enough for a chart with a few hundred points.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The number of samples in 15 minutes.
const SAMPLES_MAX: usize = 180;

static SAMPLES: LazyLock<Mutex<VecDeque<Sample>>> = LazyLock::new(Mutex::default);

/// Takes a sample periodically. Never returns.
pub(crate) async fn run() {
    let mut tick = ticks::every(SAMPLE_INTERVAL);
    loop {
        tick.tick().await;
        let closed = SUMS.connections_closed.get();
        let sample = Sample {
            connections: SUMS.connections_opened.get().saturating_sub(closed),
            messages_received: SUMS.publishes_received.get(),
            messages_sent: SUMS.publishes_sent.get(),
            messages_dropped: SUMS.messages_dropped.get(),
            other: UnknownFields::new(),
        };
        let mut samples = SAMPLES.lock();
        if samples.len() >= SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }
}

/// Returns the samples, oldest first.
pub(crate) fn report() -> NodeHistory {
    NodeHistory {
        every_s: SAMPLE_INTERVAL.as_secs(),
        samples: SAMPLES.lock().iter().cloned().collect(),
        other: UnknownFields::new(),
    }
}
