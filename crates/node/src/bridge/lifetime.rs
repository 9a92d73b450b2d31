//! The Message Expiry Interval of a message that a bridge holds. It performs no I/O.

use std::time::{Duration, Instant};

use codec::{Publish, Qos};

/// When a message expires, if it does.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lifetime(Option<Instant>);

impl Lifetime {
    pub(super) fn of(publish: &Publish, received_at: Instant) -> Self {
        let interval_s = publish.properties.message_expiry_interval;
        let interval = interval_s.map(|it| Duration::from_secs(it.into()));
        Self(interval.and_then(|it| received_at.checked_add(it)))
    }

    /// Returns when a waiting message is dropped [MQTT-3.3.2-5].
    ///
    /// A repeated QoS 2 message never is [MQTT-4.3.3-7]. The target may hold its packet ID from an
    /// earlier connection, and without a PUBREL it would ignore the next message with that ID.
    pub(super) fn deadline(self, publish: &Publish) -> Option<Instant> {
        if publish.dup && publish.qos == Qos::ExactlyOnce {
            return None;
        }
        self.0
    }

    /// Sets the Message Expiry Interval to the remaining time, rounded up [MQTT-3.3.2-6]. The interval
    /// is at least one second, because Mosquitto never expires a message whose interval is 0.
    pub(super) fn update(self, publish: &mut Publish, now: Instant) {
        if let Some(expires_at) = self.0 {
            let remaining = expires_at.saturating_duration_since(now);
            let remaining_s = remaining.as_millis().div_ceil(1_000).max(1);
            publish.properties.message_expiry_interval =
                Some(u32::try_from(remaining_s).unwrap_or(u32::MAX));
        }
    }
}
