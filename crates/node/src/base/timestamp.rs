//! Conversions of `SystemTime` to Unix time and RFC 3339.

use std::time::SystemTime;

use time::format_description::well_known::Rfc3339;
use time::{OffsetDateTime, PrimitiveDateTime};

/// Returns the milliseconds since the Unix epoch, or 0 for an earlier time.
pub(crate) fn millis(at: SystemTime) -> u64 {
    let since = at
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a time in UTC with whole seconds, such as `2026-11-21T23:05:00Z`. The time is clamped to
/// the years 1970 to 9999.
pub(crate) fn rfc_3339(time: SystemTime) -> String {
    let seconds = i64::try_from(millis(time) / 1_000).unwrap_or(i64::MAX);
    let latest = PrimitiveDateTime::MAX.assume_utc().unix_timestamp();
    OffsetDateTime::from_unix_timestamp(seconds.min(latest))
        .ok()
        .and_then(|time| time.format(&Rfc3339).ok())
        .unwrap_or_default()
}

/// Formats a time in UTC with milliseconds, such as `2026-11-21T23:05:00.120Z`.
pub(crate) fn rfc_3339_millis(time: SystemTime) -> String {
    let seconds = rfc_3339(time);
    let seconds = seconds.trim_end_matches('Z');
    format!("{seconds}.{:03}Z", millis(time) % 1_000)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn times_are_formatted_in_utc() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (1_709_251_199, "2024-02-29T23:59:59Z"),
            (4_102_444_800, "2100-01-01T00:00:00Z"),
            (1 << 40, "9999-12-31T23:59:59Z"),
        ] {
            assert_eq!(
                rfc_3339(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)),
                text
            );
        }
    }

    #[test]
    fn fractions_and_times_before_1970_are_dropped() {
        let offset = Duration::from_millis(1_999);
        let (later, earlier) = (
            SystemTime::UNIX_EPOCH + offset,
            SystemTime::UNIX_EPOCH - offset,
        );
        assert_eq!(rfc_3339(later), "1970-01-01T00:00:01Z");
        assert_eq!(rfc_3339(earlier), "1970-01-01T00:00:00Z");
    }
}
