//! Strings: values that are plain bytes.

pub mod append;
pub mod bitfield;
pub mod bits;
pub mod delex;
pub mod delifeq;
pub mod get;
pub mod getdel;
pub mod getex;
pub mod hyperloglog;
pub mod incr;
pub mod increment;
pub mod increx;
pub mod lcs;
pub mod memcached;
pub mod rate_limit;
pub mod set;

use steadfast_codec::types::{Key, LogTime, Value};

use crate::failure::Failure;
use crate::keyspace::KeyspaceWriteView;
use crate::keyspace::stored::{StoredKeyValue, StoredString};
use crate::limit;
use crate::rules::Rule;

fn too_long_error(edit: &KeyspaceWriteView<'_>) -> Failure {
    if !edit.follows(Rule::StringLimitIsSetting) { limit::STRING_TOO_LONG_V0_2 } else { limit::STRING_TOO_LONG }
}

fn replace_keep_ttl(edit: &mut KeyspaceWriteView<'_>, key: &Key, bytes: Vec<u8>) -> Result<(), Failure> {
    let value = Value::within(bytes.into(), edit.value_bytes_max()).map_err(|_too_long| too_long_error(edit))?;
    let deadline = edit.get(key).and_then(StoredKeyValue::deadline);
    put_keeping_flags(edit, key, value, deadline);
    Ok(())
}

/// Stores a changed version of a string and keeps its flags, which memcached's clients need to read the value.
fn put_keeping_flags(edit: &mut KeyspaceWriteView<'_>, key: &Key, value: Value, deadline: Option<LogTime>) {
    let before = edit.get(key).and_then(StoredKeyValue::as_string).map(StoredString::metadata).unwrap_or_default();
    edit.put_and_report_if_existed(key, &value.with_metadata(before.after_change()), deadline);
}

/// Returns a string that is about to be padded to `len_min` bytes. A missing key counts as empty.
fn string_to_pad<'a>(edit: &'a KeyspaceWriteView<'_>, key: &Key, len_min: usize) -> Result<&'a [u8], Failure> {
    if edit.value_bytes_max() < len_min {
        return Err(too_long_error(edit));
    }
    Ok(edit.get_string(key)?.map_or(&[], StoredString::value_bytes))
}

/// Pads a string with zeros to `len_min` bytes, and changes it. Returns its length.
fn pad_and_update(
    edit: &mut KeyspaceWriteView<'_>,
    key: &Key,
    len_min: usize,
    update: impl FnOnce(&mut [u8]),
) -> Result<usize, Failure> {
    let len = string_to_pad(edit, key, len_min)?.len().max(len_min);
    // The limit may have been lowered.
    if edit.value_bytes_max() < len {
        return Err(too_long_error(edit));
    }
    edit.update_string(key, len, update);
    Ok(len)
}

/// Overwrites a string from `start` on, and returns its length.
fn write_at(edit: &mut KeyspaceWriteView<'_>, key: &Key, start: usize, part: &[u8]) -> Result<usize, Failure> {
    let end = start + part.len();
    pad_and_update(edit, key, end, |bytes| bytes[start..end].copy_from_slice(part))
}

/// Resolves a client's inclusive range within `len`; negative indexes count from the end.
fn resolve_range(start: i64, end: i64, len: usize) -> std::ops::Range<usize> {
    let len = i64::try_from(len).unwrap_or(i64::MAX);
    let from_front = |at: i64| if at < 0 { at.saturating_add(len).max(0) } else { at };
    let (start, end) = (from_front(start), from_front(end).min(len - 1));
    if end < start {
        return 0..0;
    }
    let place = |at: i64| usize::try_from(at).unwrap_or(0);
    place(start)..place(end) + 1
}
