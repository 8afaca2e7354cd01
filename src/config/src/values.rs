//! The values of settings: native or strings in the file, and strings elsewhere.

use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;

use serde::de::{Deserialize, Deserializer, Error, Visitor};
use steadfast_client::api::units::parse_size;

/// A number of bytes, as [`parse_size`] reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ByteSizeSetting(pub u64);

/// A whole number, such as of milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IntegerSetting(pub u64);

/// A boolean, in any usual spelling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Switch(pub bool);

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
        parse_size(text).map(Self)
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
