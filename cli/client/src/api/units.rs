//! Sizes, counts and times, for people.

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

/// `2026-11-22 00:37:37`.
pub fn format_utc(unix_ms: u64) -> String {
    let (days, second) = (unix_ms / 86_400_000, unix_ms / 1_000 % 86_400);
    // Years that begin in March have their leap day at the end, and every 400 of them are alike.
    let day = days + 719_468;
    let (era, day) = (day / 146_097, day % 146_097);
    let year = (day - day / 1_460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let date = day - (153 * month + 2) / 5 + 1;
    let (year, month) = if month < 10 { (year, month + 3) } else { (year + 1, month - 9) };
    let (hour, minute, second) = (second / 3_600, second / 60 % 60, second % 60);
    format!("{:04}-{month:02}-{date:02} {hour:02}:{minute:02}:{second:02}", era * 400 + year)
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
}
