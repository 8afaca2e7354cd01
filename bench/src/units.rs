//! Parses and formats numbers with units.

use std::time::Duration;

use steadfast_cli::api::duration;
use steadfast_cli::output::escape;

use crate::clock::{self, Nanos};

/// Largest value that is sent. Servers may take less.
const VALUE_BYTES_MAX: usize = 16 << 20;
const SERVER_TEXT_CHARS_MAX: usize = 200;
/// Maximum requests a second that may be due, and the largest exponent of Zipf's law.
const RATE_MAX: f64 = 1e7;
const EXPONENT_MAX: f64 = 10.0;

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "both are cut off")]
pub(crate) fn round_to_u64(number: f64) -> u64 {
    number.round() as u64
}

/// Parses a duration such as `500ms` or `10s`.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    duration::parse_ms(text).map(Duration::from_millis).map_err(|error| error.to_string())
}

/// Parses a size such as `256` or `1KiB`.
pub(crate) fn parse_byte_size(text: &str) -> Result<usize, String> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let factor = match unit {
        "" | "B" => Some(1),
        "KiB" => Some(1 << 10),
        "MiB" => Some(1 << 20),
        _ => None,
    };
    let bytes = number.parse::<usize>().ok().zip(factor).and_then(|(n, by)| n.checked_mul(by));
    bytes.ok_or_else(|| "use bytes, KiB or MiB, such as 256 or 4KiB".to_owned())
}

/// Parses a whole number, which may have commas: `10,000,000`.
pub(crate) fn parse_integer(text: &str) -> Result<u64, String> {
    let digits = text.replace(',', "");
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    let number = digits.parse().ok().filter(|_| is_number);
    number.ok_or_else(|| "use a whole number, such as 100000 or 100,000".to_owned())
}

pub(crate) fn parse_count_up_to<const MAX: u64>(text: &str) -> Result<usize, String> {
    let count = parse_integer(text)?;
    let fits = usize::try_from(count).ok().filter(|_| (1..=MAX).contains(&count));
    fits.ok_or_else(|| format!("it must be 1 to {}", format_with_commas(MAX)))
}

/// Parses a rate in requests per second.
pub(crate) fn parse_rate(text: &str) -> Result<f64, String> {
    let rate = text.replace(',', "").parse().ok();
    let rate = rate.filter(|rate: &f64| 0.0 < *rate && *rate <= RATE_MAX);
    rate.ok_or_else(|| format!("it must be above 0 and at most {RATE_MAX} requests per second"))
}

pub(crate) fn parse_fraction(text: &str) -> Result<f64, String> {
    let share = text.parse().ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or_else(|| "use a number from 0 to 1, such as 0.95".to_owned())
}

pub(crate) fn parse_zipf_exponent(text: &str) -> Result<f64, String> {
    let exponent = text.parse().ok().filter(|it: &f64| 0.0 < *it && *it <= EXPONENT_MAX);
    exponent.ok_or_else(|| format!("it must be above 0 and at most {EXPONENT_MAX}, such as 0.99"))
}

pub(crate) fn parse_value_size(text: &str) -> Result<usize, String> {
    let is_good = |size: &usize| (1..=VALUE_BYTES_MAX).contains(size);
    let bound = || "a value must be 1 byte to 16MiB".to_owned();
    parse_byte_size(text).and_then(|size| Some(size).filter(is_good).ok_or_else(bound))
}

pub(crate) fn format_with_commas(number: u64) -> String {
    let digits = number.to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(",")
}

/// `84 us`, `1.68 ms`, `2.10 s`.
pub(crate) fn format_latency(nanos: Nanos) -> String {
    let us = nanos as f64 / 1e3;
    if us < 999.5 {
        format!("{us:.0} us")
    } else if us < 999_500.0 {
        format!("{} ms", format_three_digits(us / 1e3))
    } else {
        format!("{} s", format_three_digits(clock::to_seconds(nanos)))
    }
}

/// Formats a number below a thousand with three significant digits.
pub(crate) fn format_three_digits(number: f64) -> String {
    if number < 9.995 {
        format!("{number:.2}")
    } else if number < 99.95 {
        format!("{number:.1}")
    } else {
        format!("{number:.0}")
    }
}

/// `512 B`, `1.20 KiB`, `411 MiB`.
pub(crate) fn format_bytes(bytes: f64) -> String {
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

/// Returns text escaped for a terminal, on one line and truncated.
pub(crate) fn sanitize_for_terminal(text: &str) -> String {
    let text: String = text.chars().take(SERVER_TEXT_CHARS_MAX).collect();
    escape::escape_line(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_with_units_parse_and_format() {
        assert_eq!(parse_byte_size("4KiB"), Ok(4096));
        assert_eq!(parse_integer("10,000,000"), Ok(10_000_000));
        assert!(parse_byte_size("4KB").is_err() && parse_byte_size("").is_err() && parse_integer(",").is_err());
        assert!(parse_integer("1e6").is_err() && parse_integer("-1").is_err() && parse_duration("1.5s").is_err());
        assert_eq!([0, 999, 1_000, 1_234_567].map(format_with_commas), ["0", "999", "1,000", "1,234,567"]);
        let latencies = [84_000, 999_600, 1_684_000, 99_960_000, 2_100_000_000];
        assert_eq!(latencies.map(format_latency), ["84 us", "1.00 ms", "1.68 ms", "100 ms", "2.10 s"]);
        assert_eq!([512.0, 1_228.8, 430_964_736.0].map(format_bytes), ["512 B", "1.20 KiB", "411 MiB"]);
    }
}
