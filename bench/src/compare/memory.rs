//! The resident memory that a further key takes. It is measured between two sizes, so that what a server needs anyway
//! does not count.

use std::fmt::Write;
use std::sync::atomic::AtomicBool;

use serde::Serialize;
use steadfast_client::api::units::format_three_digits;

use crate::error::BenchError;
use crate::load::LoadSpec;
use crate::servers::BenchServerFleet;
use crate::wire::{LoadProtocol, LoadRequestOptions};

/// With the load's keys, a string has 46 bytes.
const STRING_VALUE_BYTES: usize = 30;
const HASH_OF_FIVE_FIELDS: &[&str] =
    &["HSET", "KEY", "name", "Ada Byron", "city", "London", "born", "1815", "plan", "annual", "visits", "1234"];

#[derive(Clone, Debug, Serialize)]
pub(crate) struct KeyMemoryRow {
    servers: String,
    /// The bytes of a further string in one server.
    string_bytes: f64,
    /// The bytes of a further hash of five short fields.
    hash_bytes: f64,
}

impl KeyMemoryRow {
    /// Writes twice `count` strings, numbered from `first`, and then as many hashes.
    pub(super) fn measure(
        fleet: &BenchServerFleet,
        load: &LoadSpec,
        (first, count): (u64, u64),
        stop: &AtomicBool,
    ) -> Result<Self, BenchError> {
        let bytes_per_key = |command| {
            let options = LoadRequestOptions { command, value_bytes: STRING_VALUE_BYTES, ..load.options.clone() };
            let (target, options) = fleet.first_address(&[LoadProtocol::Redis], &options)?;
            let resident_after = |start: u64| {
                LoadSpec { options: options.clone(), ..load.clone() }.prefill(start..start + count, &target, stop)?;
                Ok(fleet.settled_memory_bytes()? as f64 / fleet.server_count() as f64)
            };
            let before: f64 = resident_after(first)?;
            Ok::<_, BenchError>((resident_after(first + count)? - before) / count as f64)
        };
        let (string_bytes, hash_bytes) = (bytes_per_key(None)?, bytes_per_key(Some(HASH_OF_FIVE_FIELDS))?);
        Ok(Self { servers: fleet.name.clone(), string_bytes, hash_bytes })
    }
}

pub(super) fn format_table(rows: &[KeyMemoryRow], width: usize) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let mut text = format!("\n{:<14} {:<width$} {:>10} {:>9}\n", "bytes per key", "servers", "string", "hash");
    for KeyMemoryRow { servers, string_bytes, hash_bytes } in rows {
        let [string, hash] = [*string_bytes, *hash_bytes].map(format_three_digits);
        writeln!(text, "{:<14} {servers:<width$} {string:>10} {hash:>9}", "").expect("a string takes all");
    }
    text
}
