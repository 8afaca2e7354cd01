//! The items of a line, in one buffer. A line may have millions, and a vector of vectors would take
//! fifty times its size.

use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use steadfast_client::api::key::from_key64;

/// Byte strings, read from a JSON array of strings, integers and `{"base64url": ..}`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PackedStrings {
    bytes: Vec<u8>,
    /// Where each string ends.
    ends: Vec<u32>,
}

struct PackedStringSeed<'a>(&'a mut PackedStrings);

#[derive(Deserialize)]
struct Base64Item {
    base64url: String,
}

impl PackedStrings {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn get(&self, index: usize) -> &[u8] {
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start as usize..self.ends[index] as usize]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).map(|index| self.get(index))
    }
}

impl<'de> Deserialize<'de> for PackedStrings {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Self::default())
    }
}

impl<'de> Visitor<'de> for PackedStrings {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of items")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element_seed(PackedStringSeed(&mut self))?.is_some() {
            self.ends.push(u32::try_from(self.bytes.len()).expect("a line has a few MiB"));
        }
        Ok(self)
    }
}

impl<'de> DeserializeSeed<'de> for PackedStringSeed<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for PackedStringSeed<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an item: a string, an integer or {\"base64url\": ..}")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        self.0.bytes.extend_from_slice(text.as_bytes());
        Ok(())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<(), E> {
        self.visit_str(&number.to_string())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<(), E> {
        self.visit_str(&number.to_string())
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<(), A::Error> {
        let Base64Item { base64url } = Base64Item::deserialize(MapAccessDeserializer::new(fields))?;
        let bytes = from_key64(base64url.as_bytes());
        self.0.bytes.extend(bytes.ok_or_else(|| Error::custom("an item is not base64url"))?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_items_parse_from_strings_integers_or_base64() {
        let text = r#"["a\n", "", -7, 8, {"base64url": "_w"}]"#;
        let words: PackedStrings = serde_json::from_str(text).unwrap();
        assert_eq!(Vec::from_iter(words.iter()), [&b"a\n"[..], b"", b"-7", b"8", b"\xff"]);
        for bad in ["null", "1.5", "true", "[1]", "{}", r#"{"base64url": "+"}"#] {
            assert!(serde_json::from_str::<PackedStrings>(&format!("[{bad}]")).is_err(), "{bad}");
        }
    }
}
