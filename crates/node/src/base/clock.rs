//! A monotonic clock that keeps running while the machine is suspended (DESIGN section 6, lease),
//! and the detection of steps of the wall clock.

use std::time::{Duration, SystemTime};

use codec::{Message, Timestamp};
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

use crate::base::ticks;

/// The file in which Linux reports its clock source.
const SOURCE: &str = "/sys/devices/system/clocksource/clocksource0/current_clocksource";

/// The interval between comparisons of the wall clock with the clock that timers use.
const STEP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A smaller difference between the two clocks within one interval is not a step.
const STEP_MIN: Duration = Duration::from_millis(250);

/// Calls `on_step` whenever the wall clock has moved ahead of the timers, because it was set or the
/// machine was suspended. A timer that was computed from the wall clock is then late. Never returns.
pub(crate) async fn watch_forward_steps(on_step: impl Fn()) {
    let mut before = (SystemTime::now(), Instant::now());
    loop {
        ticks::pause(STEP_CHECK_INTERVAL).await;
        let now = (SystemTime::now(), Instant::now());
        let passed = now.0.duration_since(before.0).unwrap_or_default();
        if passed >= now.1 - before.1 + STEP_MIN {
            on_step();
        }
        before = now;
    }
}

/// Returns the clock source if it is known to stop while the host pauses this virtual machine.
pub(crate) fn pausing_clock_source() -> Option<String> {
    let source = std::fs::read_to_string(SOURCE).ok()?;
    let source = source.trim();
    (source == "kvm-clock").then(|| source.to_owned())
}

/// Returns the time since boot, including time spent suspended.
pub(crate) fn now() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let nanoseconds = u32::try_from(time.tv_nsec).unwrap_or(0);
    Duration::new(seconds, nanoseconds)
}

/// Returns the time since boot as a `Timestamp`, for sessions that exist only on this node.
pub(crate) fn timestamp() -> Timestamp {
    Timestamp::from_millis(u64::try_from(now().as_millis()).unwrap_or(u64::MAX))
}

/// Returns the expiry time of a message that is published now [MQTT-3.3.2-5].
pub(crate) fn expires_at(message: &Message) -> Option<Timestamp> {
    let interval_s = message.properties.message_expiry_interval?;
    Some(timestamp().plus(Duration::from_secs(u64::from(interval_s))))
}

/// Returns the timestamp `millis` milliseconds from now.
pub(crate) fn in_millis(millis: u64) -> Timestamp {
    timestamp().plus(Duration::from_millis(millis))
}
