//! `POST /v1/libraries`: loads a library of Lua functions, as `FUNCTION LOAD REPLACE` does.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::command::Word;

/// The route that loads libraries of Redis functions.
pub const PATH: &str = "/v1/libraries";

/// A library to load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LibraryRequest {
    /// Its code, whose first line is `#!lua name=NAME`.
    pub code: Word,
    /// Whether to keep a library of the same name, instead of replacing it.
    #[serde(default)]
    pub if_absent: bool,
}

/// The result of loading a library.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LibraryAnswer {
    /// Its name.
    pub name: String,
    /// Whether it was stored: not if `if_absent` kept another.
    pub stored: bool,
}
