//! Parses and formats numbers with units.

use std::time::Duration;

use steadfast_cli::api::duration;
use steadfast_cli::output::visible;

use crate::clock::{self, Nanos};

/// Largest value that is sent. Servers may take less.
const VALUE_BYTES_MAX: usize = 16 << 20;
/// How many letters of what a server says are shown.
const SHOWN_MAX: usize = 200;
/// Maximum requests a second that may be due, and the largest exponent of Zipf's law.
const RATE_MAX: f64 = 1e7;
const EXPONENT_MAX: f64 = 10.0;

/// Rounds a non-negative number.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "both are cut off")]
pub(crate) fn whole(number: f64) -> u64 {
    number.round() as u64
}

/// Reads a length of time, such as `500ms` or `10s`.
pub(crate) fn time(text: &str) -> Result<Duration, String> {
    duration::parse_ms(text).map(Duration::from_millis).map_err(|error| error.to_string())
}

/// Reads a number of bytes, such as `256` or `1KiB`.
pub(crate) fn size(text: &str) -> Result<usize, String> {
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

/// Reads a whole number, which may have commas: `10,000,000`.
pub(crate) fn number(text: &str) -> Result<u64, String> {
    let digits = text.replace(',', "");
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    let number = digits.parse().ok().filter(|_| is_number);
    number.ok_or_else(|| "use a whole number, such as 100000 or 100,000".to_owned())
}

/// Reads a number of things of which there may be `MAX`.
pub(crate) fn up_to<const MAX: u64>(text: &str) -> Result<usize, String> {
    let count = number(text)?;
    let fits = usize::try_from(count).ok().filter(|_| (1..=MAX).contains(&count));
    fits.ok_or_else(|| format!("it must be 1 to {}", grouped(MAX)))
}

/// Reads a number of requests a second.
pub(crate) fn rate(text: &str) -> Result<f64, String> {
    let rate = text.replace(',', "").parse().ok();
    let rate = rate.filter(|rate: &f64| 0.0 < *rate && *rate <= RATE_MAX);
    rate.ok_or_else(|| format!("it must be above 0 and at most {RATE_MAX} requests per second"))
}

pub(crate) fn share(text: &str) -> Result<f64, String> {
    let share = text.parse().ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or_else(|| "use a number from 0 to 1, such as 0.95".to_owned())
}

pub(crate) fn exponent(text: &str) -> Result<f64, String> {
    let exponent = text.parse().ok().filter(|it: &f64| 0.0 < *it && *it <= EXPONENT_MAX);
    exponent.ok_or_else(|| format!("it must be above 0 and at most {EXPONENT_MAX}, such as 0.99"))
}

pub(crate) fn value_size(text: &str) -> Result<usize, String> {
    let is_good = |size: &usize| (1..=VALUE_BYTES_MAX).contains(size);
    let bound = || "a value must be 1 byte to 16MiB".to_owned();
    size(text).and_then(|size| Some(size).filter(is_good).ok_or_else(bound))
}

/// Writes a whole number with commas.
pub(crate) fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(",")
}

/// Writes a latency: `84 us`, `1.68 ms`, `2.10 s`.
pub(crate) fn latency(nanos: Nanos) -> String {
    let us = nanos as f64 / 1e3;
    if us < 999.5 {
        format!("{us:.0} us")
    } else if us < 999_500.0 {
        format!("{} ms", digits3(us / 1e3))
    } else {
        format!("{} s", digits3(clock::seconds(nanos)))
    }
}

/// Formats a number below a thousand with three significant digits.
pub(crate) fn digits3(number: f64) -> String {
    if number < 9.995 {
        format!("{number:.2}")
    } else if number < 99.95 {
        format!("{number:.1}")
    } else {
        format!("{number:.0}")
    }
}

/// Writes a number of bytes: `512 B`, `1.20 KiB`, `411 MiB`.
pub(crate) fn bytes(bytes: f64) -> String {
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
    format!("{} {}", digits3(size), units[unit])
}

/// Returns text escaped for a terminal, on one line and truncated.
pub(crate) fn shown(text: &str) -> String {
    let text: String = text.chars().take(SHOWN_MAX).collect();
    visible::line(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_and_written_as_people_do() {
        assert_eq!(size("4KiB"), Ok(4096));
        assert_eq!(number("10,000,000"), Ok(10_000_000));
        assert!(size("4KB").is_err() && size("").is_err() && number(",").is_err());
        assert!(number("1e6").is_err() && number("-1").is_err() && time("1.5s").is_err());
        assert_eq!([0, 999, 1_000, 1_234_567].map(grouped), ["0", "999", "1,000", "1,234,567"]);
        let latencies = [84_000, 999_600, 1_684_000, 99_960_000, 2_100_000_000];
        assert_eq!(latencies.map(latency), ["84 us", "1.00 ms", "1.68 ms", "100 ms", "2.10 s"]);
        assert_eq!([512.0, 1_228.8, 430_964_736.0].map(bytes), ["512 B", "1.20 KiB", "411 MiB"]);
    }
}
