//! The forms of a request. Each mode is written as the release that brought it wrote it, so that any node reads it.
//!
//! ```text
//!   single       1 put | 2 delete | 5 increment, then: 0, or predicate | the command's fields
//!   transaction  6 | found bytes max u32 | conditions u16 | (predicate | key) ... | twice: commands u16 | command ...
//!   batch        7 | watched u16 | (key | revision u64) ... | output bytes max u32 | visits max u32 | seed u64
//!                calls u16, or 65,535 and u32 | call ...
//!                since 0.3, which bit 14 of `watched` marks: | release | is transaction u8 | count u16 | since u64 ...
//!                since 0.6, if bit 3 of `is transaction` is set: | the slots of the client's node group
//!                if bit 13 is set: | value bytes max u32
//!                bit 12 says that its scripts may cross shards; bit 11, since 0.4, that they report their reads
//!                if bit 15 is set, never in the log: | rights
//!   upload       8 | id u64 | slot u16 | step | 1, 6, or a batch without calls: the mode. Since 0.3
//!   step         1 piece: offset u32 | total u32 | staged max u32 | bytes; 2 commit: has scripts u8; 3 discard
//!   modified     10 | modifiers | a single command, a transaction or a batch. Since 0.3
//!   of a restore 20 | attempt u64 | then as modified, without its tag. Since 0.4
//!   direct       21 | role | a transaction or a batch. Since 0.4
//!   slotted      22 | then as modified, without its tag: its idempotency record names its slot. Since 0.5
//!   nested       23 | outer fences u16 | fence ... | a request that is modified, of a restore, or slotted. Since 0.6
//! ```
//!
//! A field that a later release adds to requests goes under a new tag in front of one of these forms, as modifiers do.
//! A request without it keeps its bytes.

use smallvec::SmallVec;
use steadfast_codec::types::Revision;
use steadfast_codec::{
    ByteSink, ByteSource, CustomFieldCodec, Decode, DecodeError, Encode, LengthPrefixedListCodec, LongListCodec,
    RESERVED_ITEMS_MAX, layout, limits,
};

use crate::entry::call::ReportedCalls;
use crate::entry::increment::{IncrementCommand, IncrementTtlPolicy};
use crate::entry::modifiers::RequestModifiers;
use crate::entry::request::{
    Atomicity, BatchExecutionContext, Condition, KeyCommand, Predicate, Upload, UploadPiece, UploadStep, WriteRequest,
};
use crate::rules::Rule;

const PUT: u8 = 1;
const DELETE: u8 = 2;
const INCREMENT: u8 = 5;
const TRANSACTION: u8 = 6;
const BATCH: u8 = 7;
const UPLOAD: u8 = 8;
const MODIFIED: u8 = 10;
const OF_RESTORE: u8 = 20;
const DIRECT: u8 = 21;
const SLOTTED: u8 = 22;
const NESTED: u8 = 23;

/// Set in the number of watched keys of a batch that ends with rights.
const HAS_RIGHTS: usize = 1 << 15;
/// Set in the number of watched keys of a batch that names its release.
const HAS_RELEASE: usize = 1 << 14;
/// Set in the number of watched keys of a batch that has a limit on values.
const HAS_VALUE_LIMIT: usize = 1 << 13;
/// Set in the number of watched keys of a batch whose scripts may cross shards.
const MAY_CROSS_SHARDS: usize = 1 << 12;
/// Set in the number of watched keys of a batch whose scripts report their reads.
const REPORTS_READS: usize = 1 << 11;
/// In the place of the number of watched keys of a batch: that number follows in 16 bits of its own. Since 0.4.
const MANY_WATCHED: usize = REPORTS_READS - 1;
const _: () = assert!(limits::TRANSACTION_ITEMS_MAX < MANY_WATCHED);
/// Set in the flags of a batch that names the slots of a node group.
const HAS_GROUP_SLOTS: u8 = 1 << 3;
const IS_PIPELINE: u8 = 1 << 4;
const HAS_ITEM_BYTES_MIN: u8 = 1 << 5;

layout!(struct Condition { predicate, key });
layout!(enum Predicate, "check" {
    1 => Absent,
    2 => Present,
    3 => RevisionIs(revision),
    4 => ValueIs(value),
} except Unchanged);
layout!(enum KeyCommand, "step" {
    1 => Get(key),
    2 => Put { ttl, key, value },
    3 => Delete(key),
    4 => Increment(increment),
    5 => Session(command),
} except Call);
layout!(struct IncrementCommand { key, by, initial, min, max, ttl_policy });
layout!(enum IncrementTtlPolicy, "life" { 0 => Keep, 1 => OnCreate(ttl), 2 => Renew(ttl) });
layout!(struct Upload { id, slot });
layout!(struct UploadPiece { offset, total_bytes, staged_bytes_max, bytes });
layout!(enum UploadStep, "upload step" { 1 => Piece(piece), 2 => Commit { has_scripts }, 3 => Discard });

impl Encode for WriteRequest {
    fn put(&self, out: &mut impl ByteSink) {
        if let Some(upload) = &self.upload {
            (UPLOAD, upload).put(out);
            return match &self.mode {
                Atomicity::Single => PUT.put(out),
                Atomicity::Transaction { .. } => TRANSACTION.put(out),
                Atomicity::Batch(options) => encode_batch(self, options, out),
            };
        }
        out.assert_encodable(|| is_encodable_in_its_mode(self), "shape of a request");
        if let Some(modifiers) = &self.modifiers {
            if !modifiers.outer_fences.is_empty() {
                (NESTED, &modifiers.outer_fences).put(out);
            }
            match (&modifiers.direct, modifiers.restore_attempt) {
                (Some(role), _) => (DIRECT, role).put(out),
                (None, None) if modifiers.has_slotted_record => (SLOTTED, modifiers).put(out),
                (None, None) => (MODIFIED, modifiers).put(out),
                (None, Some(attempt)) => (OF_RESTORE, attempt, modifiers).put(out),
            }
        }
        match &self.mode {
            Atomicity::Single => encode_single(self, out),
            Atomicity::Transaction { otherwise, read_bytes_max } => {
                out.assert_encodable(
                    || self.transaction_item_count() <= limits::TRANSACTION_ITEMS_MAX,
                    "number of steps",
                );
                out.assert_encodable(|| 0 < self.transaction_item_count(), "number of steps");
                (TRANSACTION, read_bytes_max, &self.conditions).put(out);
                out.put_list16(self.commands.iter());
                otherwise.put(out);
            }
            Atomicity::Batch(options) => encode_batch(self, options, out),
        }
    }
}

/// Reads the request that follows `tag`.
pub(super) fn decode_write_request(tag: u8, input: &mut impl ByteSource) -> Result<WriteRequest, DecodeError> {
    match tag {
        PUT | DELETE | INCREMENT => decode_single(tag, input),
        TRANSACTION => decode_transaction(input),
        BATCH => decode_batch(input),
        UPLOAD => decode_upload(input),
        MODIFIED => match input.read()? {
            (_, tag @ (UPLOAD | MODIFIED | OF_RESTORE | DIRECT | SLOTTED | NESTED)) => {
                Err(DecodeError::UnknownTag { what: "modified command", tag })
            }
            (modifiers, tag) => Ok(WriteRequest { modifiers: Some(modifiers), ..decode_write_request(tag, input)? }),
        },
        OF_RESTORE => {
            let (attempt, mut request) = (input.read()?, decode_write_request(MODIFIED, input)?);
            request.modifiers.get_or_insert_default().restore_attempt = Some(attempt);
            Ok(request)
        }
        SLOTTED => {
            let mut request = decode_write_request(MODIFIED, input)?;
            request.modifiers.get_or_insert_default().has_slotted_record = true;
            Ok(request)
        }
        NESTED => match input.read()? {
            (outer_fences, tag @ (MODIFIED | OF_RESTORE | SLOTTED)) => {
                let mut request = decode_write_request(tag, input)?;
                request.modifiers.get_or_insert_default().outer_fences = outer_fences;
                Ok(request)
            }
            (_, tag) => Err(DecodeError::UnknownTag { what: "command under nested locks", tag }),
        },
        DIRECT => match input.read()? {
            (role, tag @ (TRANSACTION | BATCH)) => {
                let modifiers = RequestModifiers { direct: Some(role), ..RequestModifiers::NONE }.boxed();
                Ok(WriteRequest { modifiers, ..decode_write_request(tag, input)? })
            }
            (_, tag) => Err(DecodeError::UnknownTag { what: "share of a direct commit", tag }),
        },
        tag => Err(DecodeError::UnknownTag { what: "command", tag }),
    }
}

fn decode_upload(input: &mut impl ByteSource) -> Result<WriteRequest, DecodeError> {
    let (upload, step): (Upload, UploadStep) = input.read()?;
    let mode = match input.read()? {
        PUT => Atomicity::Single,
        TRANSACTION => Atomicity::EMPTY_TRANSACTION,
        BATCH => match decode_batch(input)? {
            batch if batch.conditions.is_empty() && batch.commands.is_empty() => batch.mode,
            _ => return Err(DecodeError::OutOfBounds { what: "step of an upload" }),
        },
        tag => return Err(DecodeError::UnknownTag { what: "mode", tag }),
    };
    Ok(upload.request(step, mode))
}

/// Whether the encoding for a request's mode can hold all of the request.
fn is_encodable_in_its_mode(request: &WriteRequest) -> bool {
    let WriteRequest { conditions, commands, mode, .. } = request;
    match (mode, &commands[..], &conditions[..]) {
        (Atomicity::Single, [KeyCommand::Get(_) | KeyCommand::Call(_) | KeyCommand::Session(_)], _) => false,
        (Atomicity::Single, [_], []) => true,
        (Atomicity::Single, [command], [Condition { key, predicate }]) => {
            command.key() == Some(key) && !matches!(predicate, Predicate::ValueIs(_))
        }
        (Atomicity::Single, ..) => false,
        (Atomicity::Transaction { .. }, ..) => request.all_commands().all(|it| it.key().is_some()),
        (Atomicity::Batch(_), ..) => {
            request.calls().count() == commands.len()
                && conditions.iter().all(|condition| watched_revisions(condition).is_some())
                && conditions.iter().filter_map(watched_revisions).is_sorted_by_key(|(_, it)| it.is_none())
        }
    }
}

fn encode_single(request: &WriteRequest, out: &mut impl ByteSink) {
    let predicate = OptionalPredicateEncoder(request.conditions.first().map(|it| &it.predicate));
    match request.commands.first() {
        Some(KeyCommand::Put { key, value, ttl }) => (PUT, predicate, ttl, key, value).put(out),
        Some(KeyCommand::Delete(key)) => (DELETE, predicate, key).put(out),
        Some(KeyCommand::Increment(increment)) => (INCREMENT, predicate, increment).put(out),
        Some(KeyCommand::Get(_) | KeyCommand::Call(_) | KeyCommand::Session(_)) | None => {
            unreachable!("a single command is a put, a delete or an increment")
        }
    }
}

struct OptionalPredicateEncoder<'a>(Option<&'a Predicate>);

impl Encode for OptionalPredicateEncoder<'_> {
    fn put(&self, out: &mut impl ByteSink) {
        match self.0 {
            Some(predicate) => predicate.put(out),
            None => 0_u8.put(out),
        }
    }
}

fn decode_single(tag: u8, input: &mut impl ByteSource) -> Result<WriteRequest, DecodeError> {
    let predicate = match input.remaining_bytes().first().copied() {
        Some(0) => input.skip(1).map(|()| None)?,
        Some(1..=3) | None => Some(Predicate::get(input)?),
        Some(tag) => return Err(DecodeError::UnknownTag { what: "condition", tag }),
    };
    let command = match tag {
        PUT => KeyCommand::Put { ttl: input.read()?, key: input.read()?, value: input.read()? },
        DELETE => KeyCommand::Delete(input.read()?),
        _increment => KeyCommand::Increment(input.read()?),
    };
    Ok(WriteRequest::single(command, predicate))
}

fn decode_transaction(input: &mut impl ByteSource) -> Result<WriteRequest, DecodeError> {
    // The three lists share one limit.
    let list =
        |earlier: usize| LengthPrefixedListCodec::U16(limits::TRANSACTION_ITEMS_MAX - earlier, "number of steps");
    let found_bytes_max = input.read()?;
    let conditions: Vec<Condition> = list(0).get(input)?;
    let then: Vec<KeyCommand> = list(conditions.len()).get(input)?;
    let otherwise = list(conditions.len() + then.len()).get(input)?;
    let request = WriteRequest::transaction(conditions, then, otherwise, found_bytes_max);
    if request.transaction_item_count() == 0 {
        return Err(DecodeError::OutOfBounds { what: "number of steps" });
    }
    Ok(request)
}

/// Returns the revisions of the key and of the shard that a `WATCH` saw.
fn watched_revisions(condition: &Condition) -> Option<(Revision, Option<Revision>)> {
    let Predicate::Unchanged { revision, since } = condition.predicate else { return None };
    Some((revision, since))
}

fn encode_batch(request: &WriteRequest, options: &BatchExecutionContext, out: &mut impl ByteSink) {
    let has_rights = if options.script_rights.is_some() { HAS_RIGHTS } else { 0 };
    let has_release = if Rule::NamedReleases.holds_in(options.release) { HAS_RELEASE } else { 0 };
    let has_value_limit = if options.value_bytes_max == 0 { 0 } else { HAS_VALUE_LIMIT };
    let may_cross_shards = if options.may_cross_shards { MAY_CROSS_SHARDS } else { 0 };
    let reports_reads = if options.reports_reads { REPORTS_READS } else { 0 };
    let watches = || request.conditions.iter().filter_map(watched_revisions);
    BATCH.put(out);
    let watched = request.conditions.len().min(MANY_WATCHED);
    out.put_len16(watched | has_rights | has_release | has_value_limit | may_cross_shards | reports_reads);
    if watched == MANY_WATCHED {
        out.put_len16(request.conditions.len());
    }
    for (condition, (revision, _)) in request.conditions.iter().zip(watches()) {
        (&condition.key, revision).put(out);
    }
    (options.output_bytes_max, options.visits_max, options.seed).put(out);
    LongListCodec.put_len(request.commands.len(), out);
    request.calls().for_each(|call| call.put(out));
    if has_release != 0 {
        let since = || watches().filter_map(|(_, since)| since);
        let has_slots = if options.group_slots.is_some() { HAS_GROUP_SLOTS } else { 0 };
        let is_pipeline = if options.is_pipeline { IS_PIPELINE } else { 0 };
        let flags = u8::from(options.is_transaction) | (options.reported_calls as u8) << 1 | has_slots | is_pipeline;
        let has_item_bytes_min = if options.item_bytes_min == 0 { 0 } else { HAS_ITEM_BYTES_MIN };
        (options.release, flags | has_item_bytes_min).put(out);
        out.put_len16(since().count());
        since().for_each(|since| since.put(out));
        options.group_slots.iter().for_each(|slots| slots.put(out));
        if has_item_bytes_min != 0 {
            options.item_bytes_min.put(out);
        }
    }
    if has_value_limit != 0 {
        options.value_bytes_max.put(out);
    }
    options.script_rights.iter().for_each(|rights| rights.put(out));
}

fn decode_batch(input: &mut impl ByteSource) -> Result<WriteRequest, DecodeError> {
    let count = usize::from(input.read::<u16>()?);
    let watched =
        if count % REPORTS_READS == MANY_WATCHED { input.read::<u16>()?.into() } else { count % REPORTS_READS };
    if watched < count % REPORTS_READS {
        return Err(DecodeError::OutOfBounds { what: "number of watched keys" });
    }
    let watched: Vec<_> = input.read_items(watched)?;
    let (output_bytes_max, visits_max, seed) = input.read()?;
    let mut options = BatchExecutionContext { output_bytes_max, visits_max, seed, ..Default::default() };
    let calls = LongListCodec.decode_len(input)?;
    let mut commands = SmallVec::with_capacity(calls.min(RESERVED_ITEMS_MAX));
    for _ in 0..calls {
        commands.push(KeyCommand::Call(input.read()?));
    }
    let mut since = Vec::<Revision>::new();
    if count & HAS_RELEASE != 0 {
        let flags: u8;
        (options.release, flags, since) = input.read()?;
        options.is_transaction = flags & 1 != 0;
        options.is_pipeline = flags & IS_PIPELINE != 0;
        options.group_slots = (flags & HAS_GROUP_SLOTS != 0).then(|| input.read()).transpose()?;
        if flags & HAS_ITEM_BYTES_MIN != 0 {
            options.item_bytes_min = input.read()?;
            if options.item_bytes_min == 0 {
                return Err(DecodeError::OutOfBounds { what: "limit of a batch" });
            }
        }
        options.reported_calls = match (flags & !(HAS_GROUP_SLOTS | IS_PIPELINE | HAS_ITEM_BYTES_MIN)) >> 1 {
            0 => ReportedCalls::None,
            1 => ReportedCalls::Audited,
            2 => ReportedCalls::All,
            _ => return Err(DecodeError::OutOfBounds { what: "flags of a batch" }),
        };
        if !Rule::NamedReleases.holds_in(options.release) {
            return Err(DecodeError::OutOfBounds { what: "release of a batch" });
        }
    }
    if count & HAS_VALUE_LIMIT != 0 {
        options.value_bytes_max = input.read()?;
        if options.value_bytes_max == 0 {
            return Err(DecodeError::OutOfBounds { what: "limit of a batch" });
        }
    }
    options.may_cross_shards = count & MAY_CROSS_SHARDS != 0;
    options.reports_reads = count & REPORTS_READS != 0;
    options.script_rights = (count & HAS_RIGHTS != 0).then(|| input.read()).transpose()?;
    let conditions = watched.into_iter().enumerate().map(|(index, (key, revision))| Condition {
        key,
        predicate: Predicate::Unchanged { revision, since: since.get(index).copied() },
    });
    Ok(WriteRequest {
        conditions: conditions.collect(),
        commands,
        mode: Atomicity::Batch(options),
        upload: None,
        modifiers: None,
    })
}
