//! Sizes, counts, durations and dates, as people write and read them.

use std::time::Duration;

use time::UtcDateTime;

/// Reads a number of bytes, in the units of Redis or Kubernetes: `4096`, `512MiB`, `512Mi`, `512mb`, `1.5GB`, `2G`.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let refuse = || format!("\"{text}\" is not a size; use bytes or KiB, MiB, GiB, TiB, such as 512MiB");
    let (number, unit) = text.split_at(text.bytes().take_while(|it| it.is_ascii_digit() || *it == b'.').count());
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let unit_bytes = unit_bytes(unit).filter(|bytes| 1 < *bytes || whole == number);
    let bytes = unit_bytes.and_then(|unit_bytes| {
        let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
        let fraction_bytes = fraction.parse::<u128>().ok()?.checked_mul(unit_bytes.into())? / scale;
        whole.parse::<u64>().ok()?.checked_mul(unit_bytes)?.checked_add(fraction_bytes.try_into().ok()?)
    });
    bytes.ok_or_else(refuse)
}

/// Returns the bytes of a unit. In Redis and Kubernetes alike, a lone letter is a power of 1,000. In Redis `mb` is a
/// power of 1,024, as `Mi` is in Kubernetes.
fn unit_bytes(unit: &str) -> Option<u64> {
    let unit = unit.strip_prefix(' ').filter(|unit| !unit.is_empty()).unwrap_or(unit).to_ascii_lowercase();
    if ["", "b"].contains(&&*unit) {
        return Some(1);
    }
    let (letter, rest) = unit.split_at_checked(1)?;
    let (_, power) = ["k", "m", "g", "t"].into_iter().zip(1..).find(|(known, _)| *known == letter)?;
    match rest {
        "" => Some(1_000_u64.pow(power)),
        "b" | "i" | "ib" => Some(1_024_u64.pow(power)),
        _ => None,
    }
}

/// Returns a size to three digits, in the units that settings have.
pub fn format_size(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let (mut unit, mut scale) = (0, 1);
    while unit + 1 < UNITS.len() && 1_000 <= bytes / scale {
        unit += 1;
        scale *= 1_024;
    }
    let (whole, tenths) = (bytes / scale, bytes % scale * 10 / scale);
    let small = 0 < unit && whole < 100;
    let digits = if small { format!("{whole}.{tenths}") } else { whole.to_string() };
    format!("{digits}{}", UNITS[unit])
}

/// Writes a size in the largest unit that loses nothing.
pub fn format_exact_size(bytes: u64) -> String {
    let mut units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter();
    let (shift, unit) = units.find(|(shift, _)| *shift <= bytes.trailing_zeros()).unwrap_or((0, "B"));
    format!("{}{unit}", bytes >> shift)
}

/// Returns a measured size, rounded: `512 B`, `1.20 KiB`, `411 MiB`.
pub fn format_measured_size(bytes: f64) -> String {
    let units = ["KiB", "MiB", "GiB", "TiB"];
    if bytes < 999.5 {
        return format!("{bytes:.0} B");
    }
    let mut size = bytes / 1024.0;
    let mut unit = 0;
    while 999.5 <= size && unit + 1 < units.len() {
        size /= 1024.0;
        unit += 1;
    }
    format!("{} {}", format_three_digits(size), units[unit])
}

/// Formats a number below a thousand with three significant digits.
pub fn format_three_digits(number: f64) -> String {
    if number < 9.995 {
        format!("{number:.2}")
    } else if number < 99.95 {
        format!("{number:.1}")
    } else {
        format!("{number:.0}")
    }
}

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

/// Formats a duration in the largest exact unit up to hours.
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

/// Like [`parse_ms`].
pub fn parse_duration(text: &str) -> Result<Duration, NoDuration> {
    parse_ms(text).map(Duration::from_millis)
}

/// Returns a measured time, rounded: `84 us`, `1.68 ms`, `2.10 s`.
pub fn format_latency(nanos: u64) -> String {
    let us = nanos as f64 / 1e3;
    if us < 999.5 {
        format!("{us:.0} us")
    } else if us < 999_500.0 {
        format!("{} ms", format_three_digits(us / 1e3))
    } else {
        format!("{} s", format_three_digits(nanos as f64 / 1e9))
    }
}

/// Returns how long something took: `4.2s`, `3m07s`.
pub fn format_elapsed(time: Duration) -> String {
    match time.as_secs() {
        0..60 => format!("{:.1}s", time.as_secs_f64()),
        s => format!("{}m{:02}s", s / 60, s % 60),
    }
}

/// Writes an age in its two largest units.
pub fn format_age(age: Duration) -> String {
    let s = age.as_secs();
    match s {
        0..60 => format!("{s}s"),
        60..3_600 => format!("{}m{:02}s", s / 60, s % 60),
        3_600..86_400 => format!("{}h{:02}m", s / 3_600, s / 60 % 60),
        _ => format!("{}d{:02}h", s / 86_400, s / 3_600 % 24),
    }
}

/// Returns a duration as it is typed, rounded down to its largest unit.
pub fn format_largest_unit(ms: u64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    let (unit_ms, unit) = units.into_iter().find(|(unit_ms, _)| *unit_ms <= ms).unwrap_or((1, "ms"));
    format!("{}{unit}", ms / unit_ms)
}

/// Returns a duration to about three digits.
pub(super) fn format_micros(us: u64) -> String {
    let (scale, unit) = match us {
        ..1_000 => return format!("{us} us"),
        1_000..1_000_000 => (1_000, "ms"),
        1_000_000.. => (1_000_000, "s"),
    };
    let (whole, tenths) = (us / scale, us % scale * 10 / scale);
    if whole < 100 { format!("{whole}.{tenths} {unit}") } else { format!("{whole} {unit}") }
}

/// Returns a duration in its largest whole unit.
pub(super) fn format_time_left(ms: u64) -> String {
    match ms / 1_000 {
        s @ ..120 => format!("{s} s"),
        s @ ..7_200 => format!("{} min", s / 60),
        s @ ..172_800 => format!("{} h", s / 3_600),
        s => format!("{} days", s / 86_400),
    }
}

/// Returns `1 change` or `2 changes`.
pub fn format_count(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Returns `never`, `now` or an age such as `4 s ago`.
pub fn format_time_ago(age_ms: Option<u64>) -> String {
    match age_ms {
        None => "never".to_owned(),
        Some(0) => "now".to_owned(),
        Some(ms @ ..1_000) => format!("{ms} ms ago"),
        Some(ms @ ..600_000) => format!("{} s ago", ms / 1_000),
        Some(ms) => format!("{} min ago", ms / 60_000),
    }
}

/// Returns a date such as `2026-11-22 00:37:37`. The last is the end of the year 9999.
pub fn format_utc(unix_ms: u64) -> String {
    let time = UtcDateTime::from_unix_timestamp((unix_ms / 1_000).cast_signed()).unwrap_or(UtcDateTime::MAX);
    let (hour, minute, second) = time.as_hms();
    format!("{} {hour:02}:{minute:02}:{second:02}", time.date())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_formatted_to_three_digits() {
        for (bytes, text) in [
            (0, "0B"),
            (999, "999B"),
            (1_000, "0.9KiB"),
            (1_536, "1.5KiB"),
            (123_456_789, "117MiB"),
            (85_899_345_920, "80.0GiB"),
            (u64::MAX, "16777215TiB"),
        ] {
            assert_eq!(format_size(bytes), text);
        }
    }

    #[test]
    fn unix_times_are_formatted_as_utc_dates() {
        for (s, text) in [
            (0, "1970-01-01 00:00:00"),
            (951_782_399, "2000-02-28 23:59:59"),
            (951_782_400, "2000-02-29 00:00:00"),
            (951_868_800, "2000-03-01 00:00:00"),
            (1_798_761_599, "2026-12-31 23:59:59"),
            (4_107_542_400, "2100-03-01 00:00:00"),
        ] {
            assert_eq!(format_utc(s * 1_000 + 999), text);
        }
    }

    #[test]
    fn measurements_are_rounded_to_three_digits() {
        let latencies = [84_000, 999_600, 1_684_000, 99_960_000, 2_100_000_000];
        assert_eq!(latencies.map(format_latency), ["84 us", "1.00 ms", "1.68 ms", "100 ms", "2.10 s"]);
        assert_eq!([512.0, 1_228.8, 430_964_736.0].map(format_measured_size), ["512 B", "1.20 KiB", "411 MiB"]);
    }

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
