//! The values of settings: native or strings in the file, and strings elsewhere.

use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;

use serde::de::{Deserialize, Deserializer, Error, Visitor};

/// A number of bytes, in the units of Redis or Kubernetes: `4096`, `512MiB`, `512Mi`, `512mb`, `1.5GB`, `2G`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ByteSizeSetting(pub(crate) u64);

/// A whole number, such as of milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IntegerSetting(pub(crate) u64);

/// A boolean, in any usual spelling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Switch(pub(crate) bool);

impl FromStr for Switch {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "true" | "yes" | "on" | "1" => Ok(Self(true)),
            "false" | "no" | "off" | "0" => Ok(Self(false)),
            _ => Err(format!("{text} is neither true nor false")),
        }
    }
}

impl<'de> Deserialize<'de> for Switch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = toml::Value::deserialize(deserializer)?;
        value.as_str().map_or_else(|| value.to_string(), str::to_lowercase).parse().map_err(Error::custom)
    }
}

/// Parses a list: an array in the file, comma-separated in a variable.
pub(super) fn deserialize_list<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<String>>, D::Error> {
    #[derive(serde::Deserialize)]
    #[serde(untagged, expecting = "it must be a list of strings, or one comma-separated string")]
    enum ListSetting {
        List(Vec<String>),
        Text(String),
    }
    Ok(Some(match ListSetting::deserialize(from)? {
        ListSetting::List(list) => list,
        ListSetting::Text(text) => text.split(',').map(str::to_owned).collect(),
    }))
}

impl FromStr for ByteSizeSetting {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let refuse = || format!("\"{text}\" is not a size; use bytes or KiB, MiB, GiB, TiB, such as 512MiB");
        let (number, unit) = text.split_at(text.bytes().take_while(|it| it.is_ascii_digit() || *it == b'.').count());
        let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
        let unit_bytes = unit_bytes(unit).filter(|bytes| 1 < *bytes || whole == number);
        let bytes = unit_bytes.and_then(|unit_bytes| {
            let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
            let part = fraction.parse::<u128>().ok()?.checked_mul(unit_bytes.into())? / scale;
            whole.parse::<u64>().ok()?.checked_mul(unit_bytes)?.checked_add(part.try_into().ok()?)
        });
        bytes.map(Self).ok_or_else(refuse)
    }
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

impl FromStr for IntegerSetting {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all_digits = text.bytes().all(|byte| byte.is_ascii_digit());
        let number = text.parse().ok().filter(|_| all_digits).map(Self);
        number.ok_or_else(|| format!("\"{text}\" is not a whole number"))
    }
}

impl From<u64> for ByteSizeSetting {
    fn from(bytes: u64) -> Self {
        Self(bytes)
    }
}

impl From<u64> for IntegerSetting {
    fn from(number: u64) -> Self {
        Self(number)
    }
}

impl From<ByteSizeSetting> for u64 {
    fn from(ByteSizeSetting(bytes): ByteSizeSetting) -> Self {
        bytes
    }
}

impl From<IntegerSetting> for u64 {
    fn from(IntegerSetting(number): IntegerSetting) -> Self {
        number
    }
}

impl<'de> Deserialize<'de> for ByteSizeSetting {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(SettingVisitor(PhantomData))
    }
}

impl<'de> Deserialize<'de> for IntegerSetting {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(SettingVisitor(PhantomData))
    }
}

/// Takes a number as it is and reads a text as [`FromStr`] does.
struct SettingVisitor<T>(PhantomData<T>);

impl<T: From<u64> + FromStr<Err = String>> Visitor<'_> for SettingVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number, or a string with a number and a unit")
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
        match u64::try_from(number) {
            Ok(number) => Ok(number.into()),
            Err(_) => Err(E::custom("it must not be negative")),
        }
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(E::custom)
    }
}
