//! A response of any of the three protocols, and their errors.

use steadfast_codec::types::Revision;
use steadfast_state::commands::string::memcached::{Item, ItemOutcome};
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::{Failure, FailureKind};

/// The release of memcached whose replies the port gives. Clients choose their commands by it.
pub(super) const MEMCACHED_VERSION: &str = "1.6.18";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MemcachedResponse {
    Found {
        /// The item's value may be left out, to be streamed.
        item: Item,
        value_bytes: usize,
        /// Whether this client is the one to replace the item.
        has_won: bool,
    },
    Stored(Revision),
    Done,
    NotFound,
    Exists,
    NotStored,
    Stats(Vec<(&'static str, String)>),
    Error(MemcachedError),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MemcachedError {
    UnknownCommand,
    /// The request is malformed.
    Invalid(&'static str),
    NotNumeric,
    TooLarge,
    Unauthenticated,
    WrongCredentials,
    Failed(Failure),
}

pub(super) const BAD_FORMAT: MemcachedError = MemcachedError::Invalid("bad command line format");

impl From<RedisReply> for MemcachedResponse {
    fn from(reply: RedisReply) -> Self {
        match ItemOutcome::try_from(reply) {
            Ok(ItemOutcome::Found(item)) => {
                Self::Found { value_bytes: item.value.as_ref().map_or(0, |it| it.len()), item, has_won: false }
            }
            Ok(ItemOutcome::Stored(cas)) => Self::Stored(cas),
            Ok(ItemOutcome::Deleted) => Self::Done,
            Ok(ItemOutcome::NotFound) => Self::NotFound,
            Ok(ItemOutcome::Exists) => Self::Exists,
            Ok(ItemOutcome::NotStored) => Self::NotStored,
            Ok(ItemOutcome::NotNumeric) => Self::Error(MemcachedError::NotNumeric),
            Err(failure) => failure.into(),
        }
    }
}

impl From<Failure> for MemcachedResponse {
    fn from(failure: Failure) -> Self {
        Self::Error(MemcachedError::Failed(failure))
    }
}

impl MemcachedResponse {
    pub(super) fn is_out_of_memory(&self) -> bool {
        matches!(self, Self::Error(MemcachedError::Failed(failure)) if failure.kind() == FailureKind::OutOfMemory)
    }
}

impl MemcachedError {
    /// Whether the request is sound, and this cluster's limits, users or health keep it from running.
    pub(super) fn is_refusal(&self) -> bool {
        match self {
            Self::TooLarge | Self::Unauthenticated | Self::WrongCredentials | Self::Failed(_) => true,
            Self::UnknownCommand | Self::Invalid(_) | Self::NotNumeric => false,
        }
    }

    /// Returns the error's line in the text and meta protocols. Clients match on memcached's wording.
    pub(super) fn to_line(&self) -> String {
        let (kind, message) = match self {
            Self::UnknownCommand => return "ERROR\r\n".to_owned(),
            Self::Invalid(why) => ("CLIENT", *why),
            Self::NotNumeric => ("CLIENT", "cannot increment or decrement non-numeric value"),
            Self::TooLarge => ("SERVER", "object too large for cache"),
            Self::Unauthenticated => ("CLIENT", "unauthenticated"),
            Self::WrongCredentials => ("CLIENT", "authentication failure"),
            Self::Failed(failure) if failure.kind() == FailureKind::OutOfMemory => {
                ("SERVER", "out of memory storing object")
            }
            Self::Failed(failure) => {
                let is_clients = matches!(failure.kind(), FailureKind::WrongType | FailureKind::NoPermission);
                // It may contain a client's text.
                (if is_clients { "CLIENT" } else { "SERVER" }, &*failure.to_string().replace(['\r', '\n'], " "))
            }
        };
        format!("{kind}_ERROR {message}\r\n")
    }
}
