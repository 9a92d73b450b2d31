//! Duration arguments, such as `--timeout 2m`, in the syntax of the configuration file.

use crate::config::units::parse_duration;

/// Why a duration argument is invalid. clap adds the option and the value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DurationError {
    #[error("expected a duration such as 30s, 5m, 1h or 7d, or a number of seconds")]
    Syntax,
    #[error("expected a whole number of seconds")]
    Fractional,
}

/// Parses a duration into seconds, saturating at `u32::MAX`. Unlike the configuration file, the
/// command line also accepts a number without a unit (seconds).
pub(super) fn seconds(text: &str) -> Result<u32, DurationError> {
    let has_unit = !text.bytes().all(|byte| byte.is_ascii_digit());
    let unit = if has_unit { "" } else { "s" };
    let duration = parse_duration(&format!("{text}{unit}")).ok_or(DurationError::Syntax)?;
    if duration.subsec_nanos() != 0 {
        return Err(DurationError::Fractional);
    }
    Ok(u32::try_from(duration.as_secs()).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_units_of_the_configuration_file_are_accepted() {
        assert_eq!(seconds("1h"), Ok(3_600));
        assert_eq!(seconds("7d"), Ok(604_800));
        assert_eq!(seconds("2000ms"), Ok(2));
    }

    #[test]
    fn a_number_is_in_seconds_and_saturates() {
        for (text, expected) in [
            ("60s", 60),
            ("2m", 120),
            ("5", 5),
            ("0", 0),
            ("007", 7),
            ("4294967295", u32::MAX),
            ("4294967295m", u32::MAX),
        ] {
            assert_eq!(seconds(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn invalid_durations_are_rejected() {
        for text in ["", "+", "s", "-1", "+1", "1.5s", "1 s", "1h30m", "1w"] {
            assert_eq!(seconds(text), Err(DurationError::Syntax), "{text}");
        }
        assert_eq!(seconds("500ms"), Err(DurationError::Fractional));
    }
}
