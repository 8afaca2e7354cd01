//! `POST /v1/command`: any data operation as a Redis-style command, such as
//! `["EXPIRE", "session/7", 1800]`.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::key::{Shown, from_key64, shown};

/// Where commands are sent.
pub const PATH: &str = "/v1/command";

/// The largest whole number that every reader of JSON keeps exactly.
const JSON_SAFE_INTEGER_MAX: u64 = 1 << 53;

/// A command and its arguments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CommandRequest(#[schemars(length(min = 1))] pub Vec<Word>);

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct CommandAnswer {
    /// The reply; null for nil.
    pub result: Word,
}

/// An element of a command or its reply. In JSON a string, a number, null or a list; non-UTF-8
/// bytes are `{"base64url": "..."}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Word {
    /// Nothing.
    Nil,
    /// A whole number.
    Integer(i64),
    /// A text.
    Text(String),
    /// Bytes that are not UTF-8.
    Bytes {
        /// The base64url of the bytes.
        base64url: String,
    },
    /// A list of words.
    List(Vec<Self>),
}

impl Word {
    /// Returns bytes in a form that fits JSON.
    pub fn of(bytes: &[u8]) -> Self {
        match shown(bytes) {
            Shown::Text(text) => Self::Text(text),
            Shown::Base64(base64url) => Self::Bytes { base64url },
        }
    }

    /// Returns a number in a form that keeps all its digits.
    pub fn of_integer(number: i64) -> Self {
        if number.unsigned_abs() <= JSON_SAFE_INTEGER_MAX {
            Self::Integer(number)
        } else {
            Self::Text(number.to_string())
        }
    }

    /// Returns the bytes of a text, a number or a byte string; `None` for nil, a list or invalid base64url.
    pub fn to_bytes(&self) -> Option<Vec<u8>> {
        match self {
            Self::Integer(number) => Some(number.to_string().into_bytes()),
            Self::Text(text) => Some(text.clone().into_bytes()),
            Self::Bytes { base64url } => from_key64(base64url.as_bytes()),
            Self::Nil | Self::List(_) => None,
        }
    }
}

/// Described as any JSON, because client generators do not support recursive types.
impl JsonSchema for Word {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Word".into()
    }

    fn json_schema(_generator: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "A string, an integer, null, an array, or non-UTF-8 bytes: {\"base64url\": \"_w\"}.",
        })
    }
}
