//! Commands on streams.

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::Key;

use super::args::RedisArgParser;
use crate::failure::{Failure, FailureKind};

pub mod add;
pub mod claim;
pub mod delete;
pub mod export;
pub mod idempotent;
pub mod info;
pub mod manage;
pub mod range;
pub mod read;

/// Parses the name of a group or a consumer. Names are stored and compared more often than any value.
pub(crate) fn parse_group_or_consumer_name(args: &mut RedisArgParser<'_>) -> Result<Bytes, Failure> {
    let (name, most) = (args.next_bytes()?.clone(), limits::KEY_BYTES_MAX);
    if most < name.len() {
        let why = format!("the name of a group or a consumer has at most {most} bytes");
        return Err(Failure::limit_exceeded(why));
    }
    Ok(name)
}

pub(crate) fn no_group_error(key: &Key, group: &[u8]) -> Failure {
    let (key, group) = (String::from_utf8_lossy(key.as_bytes()), String::from_utf8_lossy(group));
    Failure::new(FailureKind::NoGroup, format!("No such key '{key}' or consumer group '{group}'"))
}
