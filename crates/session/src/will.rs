//! Determines when to publish the will of a connection that closed abnormally (section 3.1.3.2.2).
//!
//! The session's owner stores and cancels the will. A DISCONNECT with reason 0x00 cancels it
//! [MQTT-3.14.4-3], as does a new connection that resumes the session in time [MQTT-3.1.3-9]. If
//! the session ends early (Clean Start), the will is due immediately.

use std::time::Duration;

use codec::Timestamp;

use crate::expiry::ConnectionState;

/// When a session ends after its connection has closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionEnd {
    /// The session ends with its connection: the Session Expiry Interval is 0.
    WithConnection,
    /// The session ends at this time, unless the client reconnects first.
    At(Timestamp),
    /// The session never expires.
    Never,
}

impl SessionEnd {
    /// Returns the end of a session whose connection closed at `closed_at` (section 3.1.2.11.2).
    #[must_use]
    pub fn after(closed_at: Timestamp, session_expiry_interval_s: u32) -> Self {
        match ConnectionState::after_disconnect(closed_at, session_expiry_interval_s) {
            None => Self::WithConnection,
            Some(state) => state.deadline().map_or(Self::Never, Self::At),
        }
    }
}

/// Returns when the will is published unless it is canceled: after the Will Delay Interval or when
/// the session ends, whichever comes first [MQTT-3.1.2-8].
#[must_use]
pub fn due_at(closed_at: Timestamp, delay_interval_s: u32, session_ends: SessionEnd) -> Timestamp {
    let delayed = closed_at.plus(Duration::from_secs(u64::from(delay_interval_s)));
    match session_ends {
        SessionEnd::WithConnection => closed_at,
        SessionEnd::At(ends_at) => delayed.min(ends_at),
        SessionEnd::Never => delayed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Timestamp {
        Timestamp::from_millis(seconds * 1000)
    }

    /// [MQTT-3.1.2-8]
    #[test]
    fn the_delay_or_the_end_of_the_session_whichever_comes_first() {
        for (delay, expiry, due) in [
            (0, 0, 100),
            (0, 60, 100),
            (5, 0, 100),
            (5, 60, 105),
            (60, 60, 160),
            (61, 60, 160),
            (u32::MAX, 60, 160),
            (5, u32::MAX, 105),
            (u32::MAX, u32::MAX, 100 + 4_294_967_295),
        ] {
            let end = SessionEnd::after(s(100), expiry);
            assert_eq!(due_at(s(100), delay, end), s(due), "{delay} {expiry}");
        }
    }

    #[test]
    fn an_interval_says_when_the_session_ends() {
        assert_eq!(SessionEnd::after(s(1), 0), SessionEnd::WithConnection);
        assert_eq!(SessionEnd::after(s(1), 2), SessionEnd::At(s(3)));
        assert_eq!(SessionEnd::after(s(1), u32::MAX), SessionEnd::Never);
    }
}
