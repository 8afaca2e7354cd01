//! Parses the numbers in the benchmark's flags, and formats those in its reports.

use steadfast_cli::output::escape;
use steadfast_client::api::units::parse_size;

/// Largest value that is sent. Servers may take less.
pub(crate) const VALUE_BYTES_MAX: usize = 16 << 20;
const SERVER_TEXT_CHARS_MAX: usize = 200;
/// Maximum requests a second that may be due, and the largest exponent of Zipf's law.
const RATE_MAX: f64 = 1e7;
const EXPONENT_MAX: f64 = 10.0;

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "both are cut off")]
pub(crate) fn round_to_u64(number: f64) -> u64 {
    number.round() as u64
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
    match usize::try_from(parse_size(text)?) {
        Ok(bytes @ 1..=VALUE_BYTES_MAX) => Ok(bytes),
        Ok(_) | Err(_) => Err("a value must be 1 byte to 16MiB".to_owned()),
    }
}

pub(crate) fn format_with_commas(number: u64) -> String {
    let digits = number.to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(",")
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
        assert_eq!(parse_value_size("4KiB"), Ok(4096));
        assert_eq!(parse_integer("10,000,000"), Ok(10_000_000));
        assert!(parse_value_size("4XB").is_err() && parse_value_size("").is_err() && parse_integer(",").is_err());
        assert!(parse_integer("1e6").is_err() && parse_integer("-1").is_err());
        assert_eq!([0, 999, 1_000, 1_234_567].map(format_with_commas), ["0", "999", "1,000", "1,234,567"]);
    }
}
