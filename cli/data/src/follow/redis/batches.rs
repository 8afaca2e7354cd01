//! Turns one master's RDB file and stream into batches of calls, on a thread of its own. No batch ends within a
//! transaction of the source.

use std::fs::File;
use std::io::{self, BufReader};
use std::ops::RangeInclusive;

use bytes::Bytes;
use steadfast_cli::output::escape::escape_line;
use steadfast_codec::limits::LARGE_VALUE_BYTES_MAX;
use steadfast_codec::types::{Key, LogTime, Value};
use steadfast_rdb::{RdbCollectionItem, RdbFileReader, RdbKeyValueEntry, RdbRecord, RdbStringLimits, RdbValueStart};
use steadfast_state::commands::following::patch::calls_that_store;
use steadfast_state::commands::key::dump::deserialize::CollectionBuilder;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::keyspace::checkpoints::MAIN_CHECKPOINT;
use steadfast_state::values::collection::KeyContent;
use tokio::sync::mpsc;

use super::command::{SourceCommand, check_slot, database, flush_calls, read_command, translate};
use super::error::FollowError;
use super::spool::Spool;
use crate::environment::{say, wall_ms};
use crate::load::staging::Stager;
use crate::load::{BATCH_BYTES, BATCH_CALLS, CallBatch};

const LIMITS: RdbStringLimits =
    RdbStringLimits { string_bytes_max: LARGE_VALUE_BYTES_MAX, compact_bytes_max: 2 * LARGE_VALUE_BYTES_MAX };

/// An offset of a master's stream, and the database that is selected there.
pub(super) type StreamPlace = (u64, u64);

#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The master's place among all.
    pub(super) master: usize,
    pub(super) calls: Vec<RedisCall>,
    /// Where the batch may be cut: after how many calls, and at which place. During the RDB file, there is no place.
    pub(super) ends: Vec<(usize, Option<StreamPlace>)>,
    pub(super) changes_functions: bool,
    bytes: usize,
}

pub(super) struct Batcher {
    slots: Vec<RangeInclusive<u16>>,
    batch: Batch,
    stager: Stager,
    sender: mpsc::Sender<Result<Batch, FollowError>>,
}

impl Batcher {
    pub(super) fn new(
        master: usize,
        slots: Vec<RangeInclusive<u16>>,
        sender: mpsc::Sender<Result<Batch, FollowError>>,
    ) -> Self {
        let stager = Stager::new(Some(MAIN_CHECKPOINT), false);
        Self { slots, batch: Batch { master, ..Batch::default() }, stager, sender }
    }

    /// Replaces the master's keys by those of `rdb`, if there is one, and goes on with the stream from `place`.
    pub(super) fn run(mut self, rdb: Option<File>, place: StreamPlace, spool: &Spool) {
        let loaded = rdb.map_or(Ok(place), |file| self.load(file, place.0));
        if let Err(error) = loaded.and_then(|place| self.translate_stream(place, spool)) {
            // The changes before it are right.
            self.send();
            drop(self.sender.blocking_send(Err(error)));
        }
    }

    fn add(&mut self, calls: impl IntoIterator<Item = RedisCall>) {
        for call in calls {
            self.batch.bytes += call.encoded_bytes();
            self.batch.calls.push(call);
        }
    }

    fn end_change(&mut self, place: Option<StreamPlace>) {
        self.batch.ends.push((self.batch.calls.len(), place));
        if BATCH_CALLS <= self.batch.ends.len().max(self.batch.calls.len()) || BATCH_BYTES <= self.batch.bytes {
            self.send();
        }
    }

    /// Sends the whole changes so far.
    fn send(&mut self) {
        let next = Batch { master: self.batch.master, ..Batch::default() };
        let mut batch = std::mem::replace(&mut self.batch, next);
        if let Some((count, _)) = batch.ends.last() {
            batch.calls.truncate(*count);
            drop(self.sender.blocking_send(Ok(batch)));
        }
    }

    /// Returns where the stream begins. A replica passes its master's on as it is, without a first `SELECT`.
    fn load(&mut self, file: File, offset: u64) -> Result<StreamPlace, FollowError> {
        let mut rdb = RdbFileReader::open(BufReader::with_capacity(1 << 16, file), LIMITS).map_err(unreadable)?;
        self.add(flush_calls(&self.slots, None));
        self.end_change(None);
        self.send();
        while let Some(record) = rdb.next_record().map_err(unreadable)?.filter(|_| !self.sender.is_closed()) {
            match record {
                RdbRecord::Key(entry) => self.load_key(entry, &mut rdb)?,
                RdbRecord::Library(_) => {}
                RdbRecord::ModuleData(name) => {
                    say(&format!(
                        "warning: left out what the module {} stores outside keys",
                        escape_line(name.as_bytes())
                    ));
                }
                RdbRecord::ImportingSlots(_) => return Err(FollowError::SlotsMoved),
            }
        }
        self.batch.changes_functions = true;
        let place = (offset, rdb.stream_database());
        self.end_change(Some(place));
        Ok(place)
    }

    fn load_key(
        &mut self,
        entry: RdbKeyValueEntry,
        rdb: &mut RdbFileReader<BufReader<File>>,
    ) -> Result<(), FollowError> {
        let name = Bytes::from(entry.name.head);
        let foreign = |what: &str| {
            FollowError::ForeignKey(format!("the key {} {what}", escape_line(&name[..name.len().min(200)])))
        };
        let key =
            Key::new(database(entry.database)?, name.clone()).map_err(|_too_long| foreign("with too long a name"))?;
        check_slot(&self.slots, &name)?;
        let content = match entry.value {
            _ if entry.has_metadata => return Err(foreign("with a module's data")),
            RdbValueStart::String(value) if value.is_whole() => {
                Value::try_from(Bytes::from(value.head)).ok().map(KeyContent::Value)
            }
            RdbValueStart::String(_) => None,
            RdbValueStart::Collection(encoding) => {
                let mut builder = CollectionBuilder::new(encoding.kind, LARGE_VALUE_BYTES_MAX);
                let mut is_valid = true;
                let add = |item| {
                    if matches!(item, RdbCollectionItem::ProducerIds) {
                        say(&format!(
                            "warning: left out the ids by which XADD IDMP detects repeats in {}",
                            escape_line(&name)
                        ));
                    }
                    is_valid &= builder.add(item);
                    Ok(())
                };
                rdb.read_collection(encoding, add).map_err(unreadable)?;
                builder.finish().filter(|_| is_valid).map(KeyContent::Collection)
            }
            RdbValueStart::OtherType(kind) => {
                return Err(foreign(&format!("of type {}", escape_line(kind.as_bytes()))));
            }
            RdbValueStart::Zipmap => return Err(foreign("in the hash encoding of Redis 2.4")),
        };
        let content = content.ok_or_else(|| foreign("with too large a value"))?;
        calls_that_store(&key, &content, entry.expires_at_ms.map(|ms| LogTime(ms.max(1))), &mut |call| {
            self.add_staged(|stager, staged| stager.add(call, staged));
        });
        self.add_staged(Stager::finish_key);
        Ok(())
    }

    fn add_staged(&mut self, stage: impl FnOnce(&mut Stager, &mut CallBatch)) {
        let mut staged = CallBatch::default();
        stage(&mut self.stager, &mut staged);
        for call in staged.calls {
            self.add([call]);
            self.end_change(None);
        }
    }

    fn translate_stream(&mut self, (mut offset, mut db): StreamPlace, spool: &Spool) -> Result<(), FollowError> {
        let mut input = BufReader::with_capacity(1 << 16, spool);
        let mut is_in_transaction = false;
        while !self.sender.is_closed() {
            if !is_in_transaction && input.buffer().is_empty() && spool.is_drained() {
                self.send();
            }
            let Some(words) = read_command(&mut input, &mut offset)? else { break };
            match translate(words, db, &self.slots, wall_ms())? {
                SourceCommand::Calls(calls) => self.add(calls),
                SourceCommand::Select(number) => db = number,
                SourceCommand::Multi => is_in_transaction = true,
                SourceCommand::Exec => is_in_transaction = false,
                SourceCommand::Function => self.batch.changes_functions = true,
            }
            if !is_in_transaction {
                self.end_change(Some((offset, db)));
            }
        }
        self.send();
        Ok(())
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn unreadable(error: io::Error) -> FollowError {
    FollowError::Refused { what: "the source's RDB file".to_owned(), why: error.to_string() }
}
