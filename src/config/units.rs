//! Numeric settings: numbers or strings in the file, and strings elsewhere.

use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;

use serde::de::{Deserialize, Deserializer, Error, Visitor};

/// A number of bytes: `4096`, `64KiB`, `512MiB`, `2GiB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ByteSizeSetting(pub(crate) u64);

/// A whole number, such as of milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IntegerSetting(pub(crate) u64);

impl FromStr for ByteSizeSetting {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let refuse = || format!("\"{text}\" is not a size; use bytes or KiB, MiB, GiB, TiB, such as 512MiB");
        let digits = text.bytes().take_while(u8::is_ascii_digit).count();
        let (number, unit) = text.split_at(digits);
        let shift = match unit {
            "" | "B" => 0,
            "KiB" => 10,
            "MiB" => 20,
            "GiB" => 30,
            "TiB" => 40,
            _ => return Err(refuse()),
        };
        let bytes = number.parse().ok().and_then(|number: u64| number.checked_mul(1 << shift));
        bytes.map(Self).ok_or_else(refuse)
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

impl<'de> Deserialize<'de> for ByteSizeSetting {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NumberOrTextVisitor(PhantomData))
    }
}

impl<'de> Deserialize<'de> for IntegerSetting {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NumberOrTextVisitor(PhantomData))
    }
}

/// Takes a number as it is and reads a text as [`FromStr`] does.
struct NumberOrTextVisitor<T>(PhantomData<T>);

impl<T: From<u64> + FromStr<Err = String>> Visitor<'_> for NumberOrTextVisitor<T> {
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
