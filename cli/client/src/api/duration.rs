//! Durations as people write them: `500ms`, `60s`, `5m`, `2h`, `1d`.

use std::time::Duration;

/// Why a text is no duration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"{text}\" is not a duration; use a whole number with ms, s, m, h or d, such as 500ms or 60s")]
pub struct NoDuration {
    /// What was written.
    pub text: String,
}

/// Reads a duration, in milliseconds.
///
/// Exactly one number and one unit: anything ambiguous is rejected.
pub fn parse_ms(text: &str) -> Result<u64, NoDuration> {
    let refuse = || NoDuration { text: text.chars().take(40).collect() };
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let unit_ms = match unit {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => 24 * 3_600_000,
        _ => return Err(refuse()),
    };
    number.parse().ok().and_then(|n: u64| n.checked_mul(unit_ms)).ok_or_else(refuse)
}

/// Formats a duration in the largest exact unit. Not in days, which older servers do not accept.
pub fn format_ms(ms: u64) -> String {
    let units = [(3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    match units.iter().find(|(unit_ms, _)| ms > 0 && ms.is_multiple_of(*unit_ms)) {
        Some((unit_ms, unit)) => format!("{}{unit}", ms / unit_ms),
        None => format!("{ms}ms"),
    }
}

/// Returns the whole milliseconds of a duration, or `u64::MAX` if there are more.
pub fn duration_to_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_one_number_and_one_unit() {
        for (text, ms) in [("1ms", 1), ("60s", 60_000), ("5m", 300_000), ("2h", 7_200_000), ("1d", 86_400_000)] {
            assert_eq!(parse_ms(text), Ok(ms), "{text}");
            assert_eq!(parse_ms(&format_ms(ms)), Ok(ms), "{text}");
        }
        assert_eq!(format_ms(0), "0ms");
    }

    #[test]
    fn malformed_durations_are_refused() {
        let huge = format!("{}h", u64::MAX);
        for text in ["", "60", "s", "-1s", "+1s", "1.5s", "1 s", "1S", "1D", "1h30m", " 1s", "\u{661}s", &huge] {
            assert!(parse_ms(text).is_err(), "{text:?}");
        }
    }
}
