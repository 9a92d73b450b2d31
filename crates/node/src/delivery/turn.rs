//! Bounds how long a task works through a client's input before other tasks run.
//!
//! The cost of a packet does not follow from its size: a few bytes can stand for a long topic through
//! a Topic Alias, or match thousands of filters. A turn is therefore measured in time.

use std::time::{Duration, Instant};

use crate::base::thresholds::Threshold;
use crate::metrics::count;

/// The time that a task may work before it yields.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    ends_at: Instant,
}

impl Turn {
    /// Starts a turn now.
    pub(crate) fn start() -> Self {
        let length = Duration::from_micros(Threshold::TurnMicros.get_u64());
        Self {
            ends_at: Instant::now() + length,
        }
    }

    /// Returns whether the task must yield before it continues.
    pub(crate) fn has_ended(self) -> bool {
        let has_ended = Instant::now() >= self.ends_at;
        if has_ended {
            count::reached(Threshold::TurnMicros);
        }
        has_ended
    }
}
