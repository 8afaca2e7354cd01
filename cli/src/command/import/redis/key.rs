//! A key of Redis, and the import lines that it becomes.

use steadfast_client::api::bulk::Line;
use steadfast_client::api::{DATABASES, LONG_KEY_BYTES_MAX};
use steadfast_rdb::StringHead;

use crate::command::import::limits::VALUE_BYTES_MAX;
use crate::output::skipped::SkippedImportKeys;

#[derive(Debug)]
pub(super) struct ImportedRedisEntry {
    pub(super) name: StringHead,
    pub(super) value: RedisValue,
    pub(super) expiry: RedisExpiry,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum RedisValue {
    String(StringHead),
    /// The import lines of a collection, still without their key.
    Collection {
        lines: Vec<Line>,
        has_producer_ids: bool,
    },
    /// The value cannot be imported. The string is the reason, worded to follow "left out keys" in a message.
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
    /// Returns the key as lines in the export format, or counts it as skipped.
    pub(super) fn into_lines(self, database: u64, skipped: &mut SkippedImportKeys) -> Option<Vec<Line>> {
        let Some(db) = u8::try_from(database).ok().filter(|db| *db < DATABASES) else {
            skipped.add(&format!("of database {database}"), &self.name.head);
            return None;
        };
        if matches!(self.value, RedisValue::Collection { has_producer_ids: true, .. }) {
            skipped.add_other("the ids by which XADD IDMP detects repeats in streams", &self.name.head);
        }
        let lines = build_import_lines(db, &self.name, self.value, self.expiry);
        lines.map_err(|why| skipped.add(&why, &self.name.head)).ok()
    }
}

fn build_import_lines(db: u8, name: &StringHead, value: RedisValue, expiry: RedisExpiry) -> Result<Vec<Line>, String> {
    if (LONG_KEY_BYTES_MAX as u64) < name.len {
        return Err(format!("whose name has more than {LONG_KEY_BYTES_MAX} bytes"));
    }
    let mut lines = match value {
        RedisValue::String(value) if value.is_whole() => vec![Line { db, ..Line::of(&name.head, &value.head) }],
        RedisValue::String(_) => {
            return Err(format!("whose value has more than {VALUE_BYTES_MAX} bytes"));
        }
        RedisValue::Collection { lines, .. } => {
            let Line { key, key64, .. } = Line::of_key(&name.head);
            let named = |line| Line { key: key.clone(), key64: key64.clone(), db, ..line };
            lines.into_iter().map(named).collect()
        }
        RedisValue::Unimportable(why) => return Err(why),
    };
    if lines.is_empty() {
        return Err("without items".to_owned());
    }
    // Any line may begin a request, and find that all before it has expired.
    for line in &mut lines {
        match expiry {
            RedisExpiry::Never => {}
            RedisExpiry::TtlMs(ms) => line.ttl_ms = Some(ms),
            RedisExpiry::UnixMs(ms) => line.expires_at_ms = Some(ms),
        }
    }
    Ok(lines)
}
