//! Commands on streams.

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::Key;

use super::args::RedisArgParser;
use crate::failure::{Failure, FailureKind};
use crate::keyspace::KeyspaceWriteView;
use crate::rules::Rule;
use crate::values::stream::Stream;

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

/// Records a consumer's read or claim, for its idle time, unless it has just got an entry.
fn record_poll(edit: &mut KeyspaceWriteView<'_>, key: &Key, group: &[u8], name: &[u8]) -> Result<(), Failure> {
    if !edit.follows(Rule::PollsAreRecorded) || edit.is_replaying_source() {
        return Ok(());
    }
    let polled = edit.get_typed::<Stream>(key)?.and_then(|stream| {
        let group = stream.group(group)?;
        Some((group, stream.consumer(group, name)?.after_empty_poll(edit.now())?))
    });
    let Some((group, consumer)) = polled else { return Ok(()) };
    edit.update_collection_quietly(key, |stream: &mut Stream| stream.set_consumer(group, name, consumer))
}

pub(crate) fn no_group_error(key: &Key, group: &[u8]) -> Failure {
    let (key, group) = (String::from_utf8_lossy(key.as_bytes()), String::from_utf8_lossy(group));
    Failure::new(FailureKind::NoGroup, format!("No such key '{key}' or consumer group '{group}'"))
}
