//! The forms of a request's result, as a leader sends it to the node that forwarded the request.
//!
//! ```text
//!   single       1 stored       created u8 | revision u64 | option expires in ms u64
//!                2 deleted      existed u8 | revision u64
//!                3 refused      option revision u64
//!                4 incremented  value i64 | then as stored
//!                5 not incremented, and why
//!   transaction  6 executed     succeeded u8 | changed u8 | results u16 | result ...
//!                7 aborted      succeeded u8 | index u16 | reason
//!   batch        8              0 a watched key had changed | 1 | count u32 | output ...
//!                9 undone       kind u8 | length u32 | message. Since 0.4
//! ```
//!
//! A request of any mode is aborted if its modifiers refuse it.

use steadfast_codec::types::{LogTime, Revision};
use steadfast_codec::{ByteSink, ByteSource, CustomFieldCodec, DecodeError, Encode, layout, limits};

use crate::entry::increment::{IncrementError, IncrementResult};
use crate::entry::reply::{AbortReason, KeyCommandResult, VersionedValue, WriteResult};
use crate::entry::request::{Atomicity, BatchExecutionContext};

const STORED: u8 = 1;
const DELETED: u8 = 2;
const CONDITION_FAILED: u8 = 3;
const INCREMENTED: u8 = 4;
const NOT_INCREMENTED: u8 = 5;
const TRANSACTED: u8 = 6;
const ABORTED: u8 = 7;
const OUTPUTS: u8 = 8;
const UNDONE: u8 = 9;

layout!(enum KeyCommandResult, "step result" {
    1 => Found(found),
    2 => Stored { created, deadline },
    3 => Deleted { existed },
    4 => Incremented(incremented),
    5 => OfShard { result: NestedResult, revision, log_time },
    6 => Session(result),
} except Output);
layout!(struct VersionedValue { value, revision, deadline });
layout!(struct IncrementResult { value, created, deadline });
layout!(enum IncrementError, "reason" {
    1 => NotANumber,
    2 => OutOfBounds { current },
    3 => Overflow { current },
});
layout!(enum AbortReason, "obstacle" { 1 => Increment(error), 2 => ReadTooLarge, 3 => WrongType, 4 => Session(error), 5 => Idempotency(error) });

/// The result within a [`KeyCommandResult::OfShard`], which is not one itself.
struct NestedResult;

impl CustomFieldCodec<Box<KeyCommandResult>> for NestedResult {
    fn put(&self, result: &Box<KeyCommandResult>, out: &mut impl ByteSink) {
        result.put(out);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<Box<KeyCommandResult>, DecodeError> {
        match input.remaining_bytes().first() {
            Some(&tag @ 5) => Err(DecodeError::UnknownTag { what: "step result", tag }),
            Some(_) | None => input.read(),
        }
    }
}

/// The result of a request whose mode is not at hand. A transaction's form holds that of a single command too.
#[derive(Debug)]
pub struct AnyWriteResult;

impl CustomFieldCodec<WriteResult> for AnyWriteResult {
    fn put(&self, result: &WriteResult, out: &mut impl ByteSink) {
        let mode = if result.call_replies().next().is_some() {
            Atomicity::Batch(BatchExecutionContext::default())
        } else {
            Atomicity::Transaction { otherwise: Vec::new(), read_bytes_max: 0 }
        };
        // Only the forms of a single command use the revision and the time.
        encode_write_result(result, &mode, Default::default(), out);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<WriteResult, DecodeError> {
        decode_write_result(input, LogTime::default())
    }
}

/// Appends the result of a request of this mode, after which the shard had this revision and time.
pub fn encode_write_result(
    result: &WriteResult,
    mode: &Atomicity,
    (revision, now): (Revision, LogTime),
    out: &mut impl ByteSink,
) {
    let left_ms = |deadline: Option<LogTime>| Some(deadline?.0.saturating_sub(now.0).max(1));
    match (mode, result) {
        (Atomicity::Batch(_), WriteResult::Executed { results, .. }) => {
            (OUTPUTS, true).put(out);
            out.put_len32(results.len());
            result.call_replies().for_each(|output| output.put(out));
        }
        (Atomicity::Batch(_), WriteResult::ConditionFailed { .. }) => (OUTPUTS, false).put(out),
        (_, WriteResult::Undone(why)) => (UNDONE, why).put(out),
        (_, WriteResult::ConditionFailed { current }) => (CONDITION_FAILED, current).put(out),
        (Atomicity::Single, WriteResult::Aborted { reason: AbortReason::Increment(why), .. }) => {
            (NOT_INCREMENTED, why).put(out);
        }
        (_, WriteResult::Aborted { succeeded, index, reason }) => {
            (ABORTED, succeeded, index, reason).put(out);
        }
        (_, WriteResult::Executed { succeeded, changed, results }) => match (mode, &results[..]) {
            (Atomicity::Single, [KeyCommandResult::Stored { created, deadline }]) => {
                (STORED, created, revision, left_ms(*deadline)).put(out);
            }
            (Atomicity::Single, [KeyCommandResult::Deleted { existed }]) => {
                (DELETED, existed, revision).put(out);
            }
            (Atomicity::Single, [KeyCommandResult::Incremented(it)]) => {
                (INCREMENTED, it.value, it.created, revision, left_ms(it.deadline)).put(out);
            }
            _transaction => {
                (TRANSACTED, succeeded, changed).put(out);
                out.put_list16(results.iter());
            }
        },
    }
}

/// Reads what [`encode_write_result`] wrote at the shard's time `now`.
pub fn decode_write_result(input: &mut impl ByteSource, now: LogTime) -> Result<WriteResult, DecodeError> {
    let deadline = |left_ms: Option<u64>| left_ms.map(|ms| LogTime(now.0.saturating_add(ms)));
    let single = |result| WriteResult::executed([result]);
    Ok(match input.read()? {
        STORED => {
            let (created, _, left_ms): (_, Revision, _) = input.read()?;
            single(KeyCommandResult::Stored { created, deadline: deadline(left_ms) })
        }
        DELETED => {
            let (existed, _): (_, Revision) = input.read()?;
            single(KeyCommandResult::Deleted { existed })
        }
        CONDITION_FAILED => WriteResult::ConditionFailed { current: input.read()? },
        INCREMENTED => {
            let (value, created, _, left_ms): (_, _, Revision, _) = input.read()?;
            let deadline = deadline(left_ms);
            single(KeyCommandResult::Incremented(IncrementResult { value, created, deadline }))
        }
        NOT_INCREMENTED => {
            let reason = AbortReason::Increment(input.read()?);
            WriteResult::Aborted { succeeded: true, index: 0, reason }
        }
        TRANSACTED => {
            let (succeeded, changed) = input.read()?;
            let count = input.read_len16(limits::TRANSACTION_ITEMS_MAX, "number of steps")?;
            WriteResult::Executed { succeeded, changed, results: input.read_items(count)? }
        }
        ABORTED => {
            let (succeeded, index, reason) = input.read()?;
            WriteResult::Aborted { succeeded, index, reason }
        }
        OUTPUTS if input.read::<bool>()? => {
            let outputs = (0..input.read::<u32>()?).map(|_| input.read().map(KeyCommandResult::Output));
            let results = outputs.collect::<Result<_, _>>()?;
            WriteResult::Executed { succeeded: true, changed: false, results }
        }
        OUTPUTS => WriteResult::ConditionFailed { current: None },
        UNDONE => WriteResult::Undone(input.read()?),
        tag => return Err(DecodeError::UnknownTag { what: "result", tag }),
    })
}
