//! A reply of any protocol, or the pattern that a reply must match.

use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use steadfast_codec::types::Key;

/// Longest text that is shown whole.
const SHOWN_BYTES_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Nil,
    Int(i64),
    Text(Bytes),
    /// As a pattern, it matches each error that begins with it.
    Error(String),
    List(Vec<Self>),
    /// A JSON object, or an HTTP response with its `status`, headers and `body`.
    Fields(Vec<(String, Self)>),

    // Patterns.
    Any,
    AnyInt,
    AnyText,
    /// Texts, or lists that begin with a text, in any order.
    Unordered(Vec<Self>),
    /// A time or a duration, as the model's clock has it. If it `is_by_wall_clock`, wrong clocks shift it.
    Time {
        ms: i64,
        unit_ms: i64,
        is_by_wall_clock: bool,
    },
    /// The real revision of what has this revision in the model.
    Revision(Key, u64),
    /// The real number of the session, fencing token or sequential key that has this number in the model.
    Id(u64),
    /// A memcached item: its flags, whether it is stale and claimed, its CAS value, its TTL and its value.
    Item(Vec<Self>),
}

impl Value {
    pub(crate) fn text(bytes: impl AsRef<[u8]>) -> Self {
        Self::Text(Bytes::copy_from_slice(bytes.as_ref()))
    }

    pub(crate) fn error(text: &str) -> Self {
        Self::Error(text.to_owned())
    }

    pub(crate) fn from_json(json: &serde_json::Value) -> Self {
        use serde_json::Value as Json;
        match json {
            Json::Null => Self::Nil,
            Json::Bool(is_set) => Self::Int((*is_set).into()),
            Json::Number(number) => number.as_i64().map_or_else(|| Self::text(number.to_string()), Self::Int),
            Json::String(text) => Self::text(text),
            Json::Array(items) => Self::List(items.iter().map(Self::from_json).collect()),
            Json::Object(fields) => match fields.get("base64url").and_then(Json::as_str) {
                Some(encoded) => Self::Text(decode_base64(encoded.as_bytes())),
                None => Self::Fields(fields.iter().map(|(name, it)| (name.clone(), Self::from_json(it))).collect()),
            },
        }
    }

    /// Returns the JSON that this text holds, or nil.
    pub(crate) fn parse_json(&self) -> Self {
        serde_json::from_slice(self.bytes()).map_or(Self::Nil, |json| Self::from_json(&json))
    }

    /// Returns a field, or nil.
    pub(crate) fn get(&self, name: &str) -> &Self {
        let Self::Fields(fields) = self else { return &Self::Nil };
        fields.iter().find(|(its, _)| its == name).map_or(&Self::Nil, |(_, value)| value)
    }

    pub(crate) fn items(&self) -> &[Self] {
        if let Self::List(items) = self { items } else { &[] }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        if let Self::Text(bytes) = self { bytes } else { &[] }
    }

    pub(crate) fn as_str(&self) -> &str {
        str::from_utf8(self.bytes()).unwrap_or_default()
    }

    /// Returns a number, also if it is text or an ETag.
    pub(crate) fn as_int(&self) -> Option<i64> {
        if let Self::Int(number) = self { Some(*number) } else { self.as_str().trim_matches('"').parse().ok() }
    }

    pub(crate) fn is_error(&self) -> bool {
        matches!(self, Self::Error(_))
    }

    /// Whether the value, or any part of it, is as `test` asks.
    pub(crate) fn any(&self, test: &impl Fn(&Self) -> bool) -> bool {
        match self {
            Self::List(items) => items.iter().any(|item| item.any(test)),
            Self::Fields(fields) => fields.iter().any(|(_, value)| value.any(test)),
            _ => test(self),
        }
    }

    pub(crate) fn mentions(&self, word: &str) -> bool {
        self.any(&|part| match part {
            Self::Error(text) => text.contains(word),
            _ => String::from_utf8_lossy(part.bytes()).contains(word),
        })
    }

    /// Replaces each part that is no list.
    pub(crate) fn map(self, replace: &impl Fn(Self) -> Self) -> Self {
        match self {
            Self::List(items) => Self::List(items.into_iter().map(|item| item.map(replace)).collect()),
            _ => replace(self),
        }
    }
}

pub(crate) fn decode_base64(encoded: &[u8]) -> Bytes {
    BASE64_URL_SAFE_NO_PAD.decode(encoded).expect("it is base64url").into()
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nil => f.write_str("nil"),
            Self::Int(number) => write!(f, "{number}"),
            Self::Text(bytes) if SHOWN_BYTES_MAX < bytes.len() => {
                write!(f, "\"{}...\" of {} bytes", bytes[..SHOWN_BYTES_MAX].escape_ascii(), bytes.len())
            }
            Self::Text(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Self::Error(text) => write!(f, "error({})", text.escape_debug()),
            Self::List(items) | Self::Unordered(items) | Self::Item(items) => {
                write!(f, "[{}]", items.iter().map(Self::to_string).collect::<Vec<_>>().join(", "))
            }
            Self::Fields(fields) => fields.iter().try_for_each(|(name, value)| write!(f, "{name}: {value} ")),
            Self::Any | Self::AnyInt | Self::AnyText => f.write_str("_"),
            Self::Time { ms, unit_ms, .. } => write!(f, "about {}", ms / unit_ms),
            Self::Revision(..) => f.write_str("its revision"),
            Self::Id(id) => write!(f, "id {id}"),
        }
    }
}
