//! Turns a backup into an RDB file, as its bytes arrive: for `steadfast export --format rdb`, and `redis-cli --rdb`.

use std::ops::RangeInclusive;
use std::{fmt, io};

use steadfast_client::api::skipped::SkippedImportKeys;
use steadfast_codec::types::{LogTime, Slot};
use steadfast_lua::library::check_loads_in_redis;
use steadfast_rdb::RdbFileWriter;
use steadfast_state::commands::key::dump::serialize::{FieldDeadlines, RdbValue};
use steadfast_state::machine::StoredKeyValue;
use steadfast_state::values::bucket::BUCKET_FLAGS;
use steadfast_state::values::collection::{Collection, KeyContent};
use steadfast_sys::clock::{Clock, SystemClock};

use crate::reader::{BackupContent, BackupReader};

/// The file's bytes are passed on in pieces of about this size.
const PIECE_BYTES: usize = 256 << 10;
/// Deadlines stay exact unless the cluster's time is further than this from the wall clock.
const SAME_CLOCK_MS_MAX: u64 = 1_000;

/// What goes into an RDB file, and for which server.
#[derive(Clone, Debug)]
pub struct RdbSelection {
    pub field_deadlines: FieldDeadlines,
    pub db: Option<u8>,
    pub prefix: Vec<u8>,
    pub slots: Option<RangeInclusive<u16>>,
}

pub struct RdbConverter {
    selection: RdbSelection,
    reader: BackupReader,
    writer: RdbFileWriter,
    out: Vec<u8>,
    /// The wall clock before the backup's instant.
    began_ms: u64,
    /// What makes wall-clock times of the cluster's. `None`: the backup's header has yet to come.
    shift_ms: Option<i64>,
    summary: RdbSummary,
}

#[derive(Debug, Default)]
pub struct RdbSummary {
    pub keys: u64,
    pub taken_at_ms: u64,
    pub left_out: SkippedImportKeys,
}

impl RdbSelection {
    pub fn all(field_deadlines: FieldDeadlines) -> Self {
        Self { field_deadlines, db: None, prefix: Vec::new(), slots: None }
    }

    fn has(&self, stored: &StoredKeyValue) -> bool {
        self.db.is_none_or(|db| db == stored.db().number())
            && stored.key().starts_with(&self.prefix)
            && self.slots.as_ref().is_none_or(|slots| slots.contains(&Slot::for_key_bytes(stored.key()).number()))
    }
}

impl RdbConverter {
    /// Call it before the backup is asked for.
    pub fn new(selection: RdbSelection) -> Self {
        let mut out = Vec::new();
        let writer = RdbFileWriter::begin(&mut out, selection.field_deadlines == FieldDeadlines::ForValkey);
        writer.put_note(&mut out, "steadfast-ver", env!("CARGO_PKG_VERSION"));
        let (reader, began_ms) = (BackupReader::new(true), SystemClock.wall_ms());
        Self { selection, reader, writer, out, began_ms, shift_ms: None, summary: RdbSummary::default() }
    }

    /// Takes the next bytes of the backup, and passes on those of the file.
    pub fn feed(&mut self, bytes: &[u8], emit: &mut impl FnMut(Vec<u8>)) -> io::Result<()> {
        self.reader.push(bytes);
        while let Some(BackupContent::Keys(next)) = self.reader.next_content()? {
            self.note_clock();
            for stored in next.ephemeral.iter().filter(|it| self.selection.has(it)) {
                self.summary.left_out.add("of sessions, which would become permanent", stored.key());
            }
            for stored in &next.keys {
                if self.selection.has(stored) {
                    self.put_key(stored, next.now, emit);
                }
            }
        }
        self.note_clock();
        Ok(())
    }

    /// Returns about how much it holds of a key that has not yet arrived whole.
    pub fn pending_bytes(&self) -> u64 {
        self.reader.pending_bytes
    }

    fn note_clock(&mut self) {
        let taken_at_ms = self.reader.seen().header.taken_at.0;
        if self.shift_ms.is_none() && 0 < taken_at_ms {
            let by_wall_clock = taken_at_ms.clamp(self.began_ms, SystemClock.wall_ms().max(self.began_ms));
            let shift_ms = by_wall_clock.wrapping_sub(taken_at_ms).cast_signed();
            self.shift_ms = Some(if SAME_CLOCK_MS_MAX < shift_ms.unsigned_abs() { shift_ms } else { 0 });
            self.summary.taken_at_ms = by_wall_clock;
        }
    }

    fn put_key(&mut self, stored: &StoredKeyValue, now: LogTime, emit: &mut impl FnMut(Vec<u8>)) {
        let mut content = stored.content().without_expired(now);
        let shift_ms = self.shift_ms.unwrap_or(0);
        let shift = |time: LogTime| LogTime(time.0.saturating_add_signed(shift_ms).clamp(1, i64::MAX.cast_unsigned()));
        let left_out = &mut self.summary.left_out;
        let field_deadlines = self.selection.field_deadlines;
        let is_for_redis_cluster = self.selection.slots.is_some() && field_deadlines != FieldDeadlines::ForValkey;
        if is_for_redis_cluster && stored.db().number() != 0 {
            return left_out.add("outside database 0, the only one of a Redis Cluster", stored.key());
        }
        match &mut content {
            KeyContent::Collection(Collection::Bloom(_)) => {
                return left_out.add("that are Bloom filters", stored.key());
            }
            KeyContent::Collection(Collection::Stream(stream)) if 0 < stream.noted_messages() => {
                left_out.add_other("the ids by which XADD IDMP detects repeats in", stored.key());
            }
            KeyContent::Collection(hash)
                if hash.first_field_deadline().is_some() && field_deadlines == FieldDeadlines::LeftOut =>
            {
                left_out
                    .add_other("the expiry times of fields, which take --for redis or --for valkey, in", stored.key());
            }
            KeyContent::Value(value) if ![0, BUCKET_FLAGS].contains(&value.metadata().flags) => {
                left_out.add_other("memcached's flags of", stored.key())
            }
            KeyContent::Collection(_) | KeyContent::Value(_) => {}
        }
        if shift_ms != 0 {
            content.shift_times(shift);
        }
        let value = RdbValue { content: &content, field_deadlines };
        let deadline_ms = stored.deadline().map(|it| shift(it).0);
        self.writer.put_key(&mut self.out, (stored.db().number(), stored.key()), deadline_ms, value.rdb_type());
        let mut drain = |out: &mut Vec<u8>| {
            if PIECE_BYTES <= out.len() {
                emit(self.writer.take(out));
            }
        };
        value.encode(&mut self.out, &mut drain);
        drain(&mut self.out);
        self.summary.keys += 1;
    }

    /// Returns the last bytes of the file, if the backup was whole.
    pub fn finish(mut self) -> io::Result<(Vec<u8>, RdbSummary)> {
        let (sessions, backup) = (self.reader.session_count(), self.reader.finish()?);
        let (map, left_out) = (backup.meta.cluster_map(), &mut self.summary.left_out);
        for (name, library) in &map.libraries().by_name {
            // Redis does not start on a file with a library that it cannot load.
            if check_loads_in_redis(library.code.as_bytes()).is_ok() {
                self.writer.put_library(&mut self.out, library.code.as_bytes());
            } else {
                let what = "libraries that Redis would refuse, as for using a global outside their functions";
                left_out.add_other(what, name.as_bytes());
            }
        }
        map.users().users.keys().for_each(|name| left_out.add_other("users", name.as_bytes()));
        map.namespaces()
            .list()
            .iter()
            .for_each(|it| left_out.add_other("the limits of namespaces", it.name.as_bytes()));
        if 0 < sessions {
            left_out.add_other("sessions and their locks", format!("{sessions} open").as_bytes());
        }
        Ok((self.writer.finish(self.out), self.summary))
    }
}

impl fmt::Debug for RdbConverter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RdbConverter").finish_non_exhaustive()
    }
}
