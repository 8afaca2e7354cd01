//! Commands on streams.

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{Key, ReleaseVersion};

use super::args::RedisArgParser;
use crate::failure::{Failure, FailureKind};
use crate::keyspace::KeyspaceWriteView;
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

/// Resets a consumer's idle time after a read or a claim that has found nothing, unless it was reset just before.
fn record_poll(edit: &mut KeyspaceWriteView<'_>, key: &Key, group: &[u8], consumer: &[u8]) -> Result<(), Failure> {
    let now = edit.now();
    let Some(stream) = edit.get_typed::<Stream>(key)? else { return Ok(()) };
    let Some(group) = stream.group(group) else { return Ok(()) };
    let idle_ms = stream.consumer(group, consumer).map_or(0, |it| now.0.saturating_sub(it.seen_at.0));
    if idle_ms < limits::EMPTY_POLL_INTERVAL_MS || edit.release() < ReleaseVersion::V0_6 {
        return Ok(());
    }
    edit.update_statistics(key, |stream: &mut Stream| {
        stream.touch_consumer(group, consumer, now);
    })
}

pub(crate) fn no_group_error(key: &Key, group: &[u8]) -> Failure {
    let (key, group) = (String::from_utf8_lossy(key.as_bytes()), String::from_utf8_lossy(group));
    Failure::new(FailureKind::NoGroup, format!("No such key '{key}' or consumer group '{group}'"))
}
