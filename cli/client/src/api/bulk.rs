//! `GET /v1/export` and `POST /v1/import`: many keys as lines of JSON (NDJSON).
//!
//! ```text
//!   {"export": {"format": 1, "cluster": "c0ffee", "version": "0.1.0", "at_ms": 1763760000000}}
//!   {"key": "cart/42", "value": "[]"}
//!   {"key": "page", "db": 1, "value": "<p>"}
//!   {"key64": "_w", "value64": "AAE", "ttl_ms": 59321, "expires_at_ms": 1763760059321}
//!   {"key": "user/7", "type": "hash", "items": ["name", "Ann", "age", "41"]}
//!   {"key": "user/7", "type": "hash", "items": ["mail", "a@b"], "more": true}
//!   {"cursor": "2.AQ.."}                 an export that was cut goes on from here
//!   {"end": {"keys": 2}}                 without it the export was cut
//! ```

use std::{fmt, io};

use schemars::JsonSchema;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::ser::{Formatter, Serializer};

use super::command::Word;
use super::ops::text_or_base64;

/// Where keys are exported.
pub const EXPORT_PATH: &str = "/v1/export";
/// Where keys are imported.
pub const IMPORT_PATH: &str = "/v1/import";
/// The media type of exports and imports.
pub const NDJSON: &str = "application/x-ndjson";
/// The format that this version writes, and the only one that it reads.
pub const FORMAT: u32 = 1;

/// A line of an export. It is one of: the manifest, a key, a cursor, the end mark.
pub type Line = LineOf<Vec<Word>>;

/// A [`Line`] whose items are held in an `Items`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LineOf<Items> {
    /// Only on the first line: the manifest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub export: Option<Manifest>,
    /// The key, where it is text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The base64url of the key, where the key is not text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key64: Option<String>,
    /// The key's database. Left out for 0.
    #[serde(default, skip_serializing_if = "super::is_zero")]
    pub db: u8,
    /// The value, where it is text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The base64url of the value, where the value is not text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value64: Option<String>,
    /// The flags that a memcached client has stored with the value. Left out for 0.
    #[serde(default, skip_serializing_if = "super::is_zero")]
    pub flags: u32,
    /// Whether a memcached client has marked the value as stale.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
    /// Whether a memcached client has stored the value, so that `flush_all` deletes it. Other `flags` than 0 say so too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub memcached: bool,
    /// The type of what the key holds, where that is no plain value: `hash`, `list`, `set`, `stream`, `zset` or `MBbloom--`.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// The key's items: alternating fields and values for a hash, members and scores for a sorted set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub items: Option<Items>,
    /// When the fields of a hash expire, in Unix milliseconds: a number for each, and 0 for one that does not.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "deserialize_deadlines")]
    pub fields_expire_at_ms: Option<Vec<u64>>,
    /// The remaining TTL at export time. An import uses it only if `expires_at_ms` is missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// When the key expires, in Unix milliseconds by the clock of the node that exported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    /// Whether the items continue the previous line, which has the same key. Readers expect it last in its line.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
    /// The cursor to resume from, which also counts the keys so far.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Only on the last line: the end mark.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<End>,
}

/// More hash fields than an import line of 8 MiB can have: with its value and deadline each takes six bytes.
const FIELD_DEADLINES_MAX: usize = (8 << 20) / 6;

/// Reads the expiry times of hash fields, and stops at too many: each takes four times its text in memory.
fn deserialize_deadlines<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<u64>>, D::Error> {
    struct FieldDeadlinesVisitor;

    impl<'de> Visitor<'de> for FieldDeadlinesVisitor {
        type Value = Option<Vec<u64>>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an array of Unix milliseconds")
        }

        fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
            Ok(None)
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut numbers: A) -> Result<Self::Value, A::Error> {
            let mut all = Vec::new();
            while let Some(number) = numbers.next_element()? {
                if all.len() == FIELD_DEADLINES_MAX {
                    return Err(Error::custom("fields_expire_at_ms has more numbers than fields"));
                }
                all.push(number);
            }
            Ok(Some(all))
        }
    }

    deserializer.deserialize_any(FieldDeadlinesVisitor)
}

/// The first line of an export.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The format of the lines.
    pub format: u32,
    /// The cluster that the keys come from.
    #[serde(default)]
    pub cluster: String,
    /// The version of the node that wrote the export.
    #[serde(default)]
    pub version: String,
    /// When the export began, in Unix milliseconds by that node's clock.
    #[serde(default)]
    pub at_ms: u64,
    /// How old the first page was at most, if it was stale.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staleness_ms: Option<u64>,
    /// The base64url of what the keys begin with; without it all keys were asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix64: Option<String>,
    /// The database that was asked for; without it all were.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub db: Option<u8>,
}

/// The last line of an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct End {
    /// The total number of keys, including those before a resumed cursor.
    pub keys: u64,
}

/// The result of an import that ran without error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ImportAnswer {
    /// The number of the last line. All lines up to it were processed.
    pub lines: u64,
    /// Keys stored.
    pub stored: u64,
    /// Existing keys left unchanged, with `if_absent`.
    pub kept: u64,
    /// Keys skipped because they had expired.
    pub expired: u64,
    /// Whether the last line was the end marker. If not, the input may be truncated.
    pub ended: bool,
    /// Whether the last key was skipped, so its continuation lines must be skipped too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub passed_over: bool,
    /// What a resent import has left out. `None`: the cluster has not looked for newer writes.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub doubts: Option<ImportDoubts>,
}

/// The names of the keys that a resent import has left out, for people to read.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ImportDoubts {
    /// They have come and gone since the first attempt began.
    pub removed: Vec<String>,
    /// Either the first attempt has missed them, or a client has deleted or changed them since.
    pub undecided: Vec<String>,
}

/// How to send lines that may have been stored already.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct ImportResend<'a> {
    /// The shards' revisions before the lines were first sent.
    pub revisions: &'a str,
    /// Whether existing keys are left unchanged.
    pub if_absent: bool,
    /// Whether the [undecided](ImportDoubts::undecided) keys are stored.
    pub stores_undecided: bool,
}

/// What some readers take for line ends, and JSON does not escape by itself.
const UNICODE_LINE_BREAKS: [char; 3] = ['\u{85}', '\u{2028}', '\u{2029}'];

/// Writes JSON that stays one line for every reader.
struct SingleLineFormatter;

impl Formatter for SingleLineFormatter {
    fn write_string_fragment<W>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()>
    where
        W: ?Sized + io::Write,
    {
        if fragment.is_ascii() {
            return writer.write_all(fragment.as_bytes());
        }
        for part in fragment.split_inclusive(UNICODE_LINE_BREAKS) {
            let text = part.trim_end_matches(UNICODE_LINE_BREAKS);
            writer.write_all(text.as_bytes())?;
            for broken in part[text.len()..].chars() {
                write!(writer, "\\u{:04x}", u32::from(broken))?;
            }
        }
        Ok(())
    }
}

impl Line {
    /// Returns the line of a key that does not expire, and holds nothing yet.
    pub fn of_key(key: &[u8]) -> Self {
        let (key, key64) = text_or_base64(key);
        Self { key, key64, ..Self::default() }
    }

    /// Returns the line of a key that does not expire.
    pub fn of(key: &[u8], value: &[u8]) -> Self {
        let (value, value64) = text_or_base64(value);
        Self { value, value64, ..Self::of_key(key) }
    }

    /// Appends the line, with its end, to `out`.
    pub fn push_to(&self, out: &mut Vec<u8>) {
        let mut serializer = Serializer::with_formatter(&mut *out, SingleLineFormatter);
        self.serialize(&mut serializer).expect("strings and numbers become JSON");
        out.push(b'\n');
    }
}

impl Manifest {
    /// Returns why the export's lines cannot be imported, if they cannot.
    pub fn unreadable(&self) -> Option<String> {
        (self.format != FORMAT).then(|| format!("its format is {}; this version reads {FORMAT}", self.format))
    }
}

/// One of the requests of an import, among which the lines of a collection may be divided.
///
/// The cluster shows such a collection only once it is whole. Until then [`ImportAnswer::lines`] leaves its lines out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ImportPart {
    /// A random number that all requests of the import share.
    pub import_id: u16,
    /// Whether the request before this one was [continued](Self::is_continued).
    pub continues: bool,
    /// Whether the last collection of this request goes on in the next.
    pub is_continued: bool,
}

impl ImportPart {
    /// Parses the value of [the header](super::header::IMPORT_PART), such as `7; continues; continued`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(';').map(str::trim);
        let part = Self { import_id: words.next()?.parse().ok()?, ..Self::default() };
        words.try_fold(part, |part, word| match word {
            "continues" => Some(Self { continues: true, ..part }),
            "continued" => Some(Self { is_continued: true, ..part }),
            _ => None,
        })
    }

    pub(crate) fn header_value(self) -> String {
        let word = |is_set, word| if is_set { word } else { "" };
        format!("{}{}{}", self.import_id, word(self.continues, "; continues"), word(self.is_continued, "; continued"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_parser_limits_the_number_of_hash_field_deadlines() {
        let read = |list: &str| {
            let line = serde_json::from_str::<Line>(&format!("{{\"fields_expire_at_ms\":{list}}}"));
            line.map(|line| line.fields_expire_at_ms).ok()
        };
        assert_eq!([read("null"), read("[0,7]")], [Some(None), Some(Some(vec![0, 7]))]);
        assert_eq!(read(&format!("[{}0]", "0,".repeat(FIELD_DEADLINES_MAX))), None);
    }

    #[test]
    fn export_json_escapes_unicode_line_breaks() {
        let value = "\u{85}one\u{e9}\n\u{2028}\u{2029}two\u{2028}";
        let line = Line { key: Some("a".into()), value: Some(value.into()), ..Line::default() };
        let mut out = Vec::new();
        line.push_to(&mut out);
        let text = String::from_utf8(out).expect("JSON is text");
        let expected = r#"{"key":"a","value":"\u0085one#\n\u2028\u2029two\u2028"}"#;
        assert_eq!(text, expected.replace('#', "\u{e9}") + "\n");
        assert_eq!(serde_json::from_str::<Line>(&text).expect("a line"), line);
    }
}
