//! Parsing and formatting of clients' numbers, with Rust's own routines, which behave the same on every machine.

use std::borrow::Cow;
use std::fmt;

use steadfast_codec::types::ReleaseVersion;

use crate::failure::Failure;
use crate::rules::Rule;

/// Adds decimal numbers. Unless one has very many digits, the sum is exact: 0.1 + 0.2 is 0.3.
pub(crate) fn add_decimals(a: &[u8], b: &[u8], release: ReleaseVersion) -> Result<String, Failure> {
    let parse =
        if !Rule::ExactExponents.holds_in(release) { FixedDecimal::parse } else { FixedDecimal::parse_with_exponent };
    if let (Some(a), Some(b)) = (parse(a), parse(b)) {
        return Ok(a.plus(b).to_string());
    }
    let sum = parse_long_double(a)? + parse_long_double(b)?;
    if sum.is_finite() { Ok(sum.to_string()) } else { Err("increment would produce NaN or Infinity".into()) }
}

/// Most digits after the point, and in all, of a decimal that is added exactly.
const PLACES_MAX: usize = 17;
const DIGITS_MAX: usize = 20;

/// A decimal, as a count of units of its last place.
#[derive(Clone, Copy)]
struct FixedDecimal {
    units: i128,
    places: usize,
}

impl FixedDecimal {
    fn parse(text: &[u8]) -> Option<Self> {
        let text = str::from_utf8(text).ok()?;
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        let digits = [whole, fraction].concat();
        let is_plain = fraction.bytes().all(|byte| byte.is_ascii_digit());
        let fits = fraction.len() <= PLACES_MAX && digits.len() <= DIGITS_MAX;
        (is_plain && fits).then_some(())?;
        Some(Self { units: digits.parse().ok()?, places: fraction.len() })
    }

    /// Also reads a number such as `1e-05`, as which Python and Java write small ones.
    fn parse_with_exponent(text: &[u8]) -> Option<Self> {
        let Some((digits, exponent)) = str::from_utf8(text).ok()?.split_once(['e', 'E']) else {
            return Self::parse(text);
        };
        let Self { units, places } = Self::parse(digits.as_bytes())?;
        let places = i64::try_from(places).ok()? - i64::from(exponent.parse::<i32>().ok()?);
        let units = units.checked_mul(10_i128.checked_pow(u32::try_from(-places).unwrap_or(0))?)?;
        let places = usize::try_from(places).unwrap_or(0);
        let digits = units.unsigned_abs().checked_ilog10().unwrap_or(0) as usize + 1;
        (places <= PLACES_MAX && digits <= DIGITS_MAX).then_some(Self { units, places })
    }

    fn plus(self, other: Self) -> Self {
        let places = self.places.max(other.places);
        let units = |it: Self| it.units * 10_i128.pow(u32::try_from(places - it.places).unwrap_or(0));
        Self { units: units(self) + units(other), places }
    }
}

impl fmt::Display for FixedDecimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.units < 0 { "-" } else { "" };
        let digits = format!("{:0>width$}", self.units.unsigned_abs(), width = self.places + 1);
        let (whole, fraction) = digits.split_at(digits.len() - self.places);
        let fraction = fraction.trim_end_matches('0');
        let point = if fraction.is_empty() { "" } else { "." };
        write!(f, "{sign}{whole}{point}{fraction}")
    }
}

const NOT_A_FLOAT: Failure = Failure::invalid_argument("value is not a valid float");

/// Reads a number that may have a fraction, or be infinite. It must not round to zero or infinity.
pub fn parse_float(text: &[u8]) -> Result<f64, Failure> {
    let number = parse_nearest_f64(text).filter(|number| !is_over_or_underflow(text, *number));
    number.ok_or(NOT_A_FLOAT)
}

/// Reads a number for which Redis uses a `long double`. It may round to zero or infinity if it fits a `long double`.
pub(crate) fn parse_long_double(text: &[u8]) -> Result<f64, Failure> {
    let scaled = |by: i64| -> Option<f64> {
        let text = str::from_utf8(text).ok()?;
        let (digits, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let exponent = exponent.parse::<i64>().ok()?.checked_add(by)?;
        format!("{digits}e{exponent}").parse().ok().map(f64::abs)
    };
    let fits = || scaled(-4_932).is_some_and(|it| it < 1.189_731_495) && scaled(4_951).is_some_and(|it| 1.823 < it);
    let number = parse_nearest_f64(text).filter(|number| !is_over_or_underflow(text, *number) || fits());
    number.ok_or(NOT_A_FLOAT)
}

/// Reads a decimal or hexadecimal number as the nearest `f64`, which may be zero or infinite.
pub(crate) fn parse_nearest_f64(text: &[u8]) -> Option<f64> {
    let text = str::from_utf8(text).ok()?;
    let number = text.parse::<f64>().ok().or_else(|| parse_hex_float(text));
    number.filter(|number| !number.is_nan())
}

/// Whether `text` is neither zero nor infinite, but has rounded to a `number` that is zero or infinite.
fn is_over_or_underflow(text: &[u8], number: f64) -> bool {
    if number != 0.0 && number.is_finite() {
        return false;
    }
    let text = text.to_ascii_lowercase();
    let exponent = if text.contains(&b'x') { b'p' } else { b'e' };
    let mut digits = text.iter().take_while(|byte| **byte != exponent);
    !text.contains(&b'i') && digits.any(|byte| byte.is_ascii_hexdigit() && *byte != b'0')
}

/// Reads a float in C's hexadecimal notation, such as `0x1.8p3`, with up to 32 significant digits.
fn parse_hex_float(text: &str) -> Option<f64> {
    let sign = if text.starts_with('-') { -1.0 } else { 1.0 };
    let text = text.strip_prefix(['-', '+']).unwrap_or(text);
    let text = text.strip_prefix('0')?.strip_prefix(['x', 'X'])?;
    let (digits, exponent) = text.split_once(['p', 'P']).unwrap_or((text, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let digits = [whole, fraction].concat();
    let units = u128::from_str_radix(&digits, 16).ok().filter(|_| !digits.starts_with('+'))?;
    let exponent = i64::from(exponent.parse::<i32>().ok()?) - 4 * i64::try_from(fraction.len()).ok()?;
    // In two steps, because one power of two may not fit where the product does.
    let power = |of: i64| f64::from_bits((of.clamp(-1_022, 1_023) + 1_023).unsigned_abs() << 52);
    Some(sign * units as f64 * power(exponent / 2) * power(exponent - exponent / 2))
}

/// Formats a number with the fewest digits that identify it.
pub fn format_float(number: f64) -> String {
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

/// Returns what a client gets for a result of [`format_float`]: as in Redis, an integer up to 2^62. The state keeps the
/// exponent, because it remembers replies, which must be equal on replicas of all releases.
pub fn float_for_client(text: &str) -> Cow<'_, str> {
    const WHOLE_MAX: f64 = (1_u64 << 62) as f64;
    let large = (text.ends_with("e+17") || text.ends_with("e+18")).then(|| text.parse::<f64>().ok()).flatten();
    large.filter(|number| number.abs() <= WHOLE_MAX).map_or(text.into(), |number| format!("{number:.0}").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values are those of Redis 7.0.15.
    #[test]
    fn floats_parse_as_in_redis() {
        for (text, number) in [
            ("-Infinity", f64::NEG_INFINITY),
            ("0e999", 0.0),
            ("3e-324", 5e-324),
            ("0x10", 16.0),
            ("-0X.8", -0.5),
            ("0x1.8p1", 3.0),
            ("0x0p99999", 0.0),
            ("0x1p-1074", 5e-324),
            ("0x1.00000000000008p0", 1.0),
            ("0x1.000000000000081p0", 1.0 + f64::EPSILON),
        ] {
            assert_eq!(parse_float(text.as_bytes()), Ok(number), "{text}");
        }
        let out_of_range = ["1e400", "-1e400", "1e-400", "2e-324", "0x1p1024", "0x1p-1075"];
        for text in out_of_range.into_iter().chain(["", " 1", "nan", "0x", "0x1p", "0x+1"]) {
            assert_eq!(parse_float(text.as_bytes()), Err(NOT_A_FLOAT), "{text}");
        }
        let texts = ["1e4932", "1e-4940", "1.2e4932", "1e-5000"];
        let read = texts.map(|text| parse_long_double(text.as_bytes()).ok());
        assert_eq!(read, [Some(f64::INFINITY), Some(0.0), None, None]);
    }

    #[test]
    fn floats_format_as_in_redis() {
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
            assert_eq!(format_float(number), text);
            assert_eq!(parse_float(text.as_bytes()), Ok(number));
        }
    }
}
