//! Parsing and formatting of clients' numbers, with Rust's own routines, which behave the same on every machine.

use std::fmt;

use super::Failure;

/// Adds decimal numbers. If neither has an exponent, the sum is exact: 0.1 + 0.2 is 0.3.
pub fn sum(a: &[u8], b: &[u8]) -> Result<String, Failure> {
    if let (Some(a), Some(b)) = (Decimal::parse(a), Decimal::parse(b)) {
        return Ok(a.plus(b).to_string());
    }
    let sum = float(a)? + float(b)?;
    if sum.is_finite() {
        Ok(sum.to_string())
    } else {
        Err("ERR increment would produce NaN or Infinity".into())
    }
}

/// Most digits after the point, and in all.
const PLACES_MAX: usize = 17;
const DIGITS_MAX: usize = 20;

/// A decimal without an exponent, as a count of units of its last place.
#[derive(Clone, Copy)]
struct Decimal {
    units: i128,
    places: usize,
}

impl Decimal {
    fn parse(text: &[u8]) -> Option<Self> {
        let text = str::from_utf8(text).ok()?;
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        let digits = [whole, fraction].concat();
        let is_plain = fraction.bytes().all(|byte| byte.is_ascii_digit());
        let fits = fraction.len() <= PLACES_MAX && digits.len() <= DIGITS_MAX;
        (is_plain && fits).then_some(())?;
        Some(Self { units: digits.parse().ok()?, places: fraction.len() })
    }

    fn plus(self, other: Self) -> Self {
        let places = self.places.max(other.places);
        let units =
            |it: Self| it.units * 10_i128.pow(u32::try_from(places - it.places).unwrap_or(0));
        Self { units: units(self) + units(other), places }
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.units < 0 { "-" } else { "" };
        let digits = format!("{:0>width$}", self.units.unsigned_abs(), width = self.places + 1);
        let (whole, fraction) = digits.split_at(digits.len() - self.places);
        let fraction = fraction.trim_end_matches('0');
        let point = if fraction.is_empty() { "" } else { "." };
        write!(f, "{sign}{whole}{point}{fraction}")
    }
}

/// Reads a number that may have a fraction, or be infinite.
pub fn float(text: &[u8]) -> Result<f64, Failure> {
    let number = str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
    number.filter(|number| !number.is_nan()).ok_or_else(|| "ERR value is not a valid float".into())
}

/// Formats a number with the fewest digits that identify it.
pub fn shown(number: f64) -> String {
    if number.is_infinite() {
        return if number < 0.0 { "-inf" } else { "inf" }.to_owned();
    }
    let is_plain = number == 0.0 || (1e-4..1e17).contains(&number.abs());
    if is_plain {
        return number.to_string();
    }
    let text = format!("{number:e}");
    if text.contains("e-") { text } else { text.replace('e', "e+") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_shown_as_redis_shows_them() {
        for (number, text) in [
            (0.0, "0"),
            (-1.5, "-1.5"),
            (0.1, "0.1"),
            (1e16, "10000000000000000"),
            (1e17, "1e+17"),
            (1e-5, "1e-5"),
            (-2.5e300, "-2.5e+300"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(shown(number), text);
            assert_eq!(float(text.as_bytes()), Ok(number));
        }
    }
}
