//! A key of Redis, and the import lines that it becomes.

use steadfast_rdb::TruncatedBytesWithFullLength;

use crate::api::bulk::Line;
use crate::api::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::output::skipped::SkippedImportKeys;

#[derive(Debug)]
pub(super) struct ImportedRedisEntry {
    pub(super) name: TruncatedBytesWithFullLength,
    pub(super) value: RedisValue,
    pub(super) expiry: RedisExpiry,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum RedisValue {
    String(TruncatedBytesWithFullLength),
    /// Its lines, still without their key.
    Collection(Vec<Line>),
    /// It cannot be imported. The reason follows "left out keys".
    Unimportable(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RedisExpiry {
    Never,
    TtlMs(u64),
    UnixMs(u64),
}

impl RedisValue {
    pub(super) fn unsupported_type(name: &str) -> Self {
        Self::Unimportable(format!("of type {name}"))
    }
}

impl ImportedRedisEntry {
    /// Returns the import lines, or counts the key as skipped.
    pub(super) fn into_lines(self, skipped: &mut SkippedImportKeys) -> Option<Vec<Line>> {
        let lines = build_import_lines(&self.name, self.value, self.expiry);
        lines.map_err(|why| skipped.add(&why, &self.name.head)).ok()
    }
}

fn build_import_lines(
    name: &TruncatedBytesWithFullLength,
    value: RedisValue,
    expiry: RedisExpiry,
) -> Result<Vec<Line>, String> {
    if name.len == 0 {
        return Err("whose name is empty".to_owned());
    }
    if (KEY_BYTES_MAX as u64) < name.len {
        return Err(format!("whose name has more than {KEY_BYTES_MAX} bytes"));
    }
    let mut lines = match value {
        RedisValue::String(value) if value.is_whole() => vec![Line::of(&name.head, &value.head)],
        RedisValue::String(_) => {
            return Err(format!("whose value has more than {VALUE_BYTES_MAX} bytes"));
        }
        RedisValue::Collection(lines) => {
            let Line { key, key64, .. } = Line::of_key(&name.head);
            let named = |line| Line { key: key.clone(), key64: key64.clone(), ..line };
            lines.into_iter().map(named).collect()
        }
        RedisValue::Unimportable(why) => return Err(why),
    };
    let first = lines.first_mut().ok_or("without items")?;
    match expiry {
        RedisExpiry::Never => {}
        RedisExpiry::TtlMs(ms) => first.ttl_ms = Some(ms),
        RedisExpiry::UnixMs(ms) => first.expires_at_ms = Some(ms),
    }
    Ok(lines)
}
