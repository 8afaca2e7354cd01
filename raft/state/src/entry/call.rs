//! An operation of [`crate::commands`], called by number with its arguments (words), and its reply.
//!
//! Operations need no encoding of their own: their arguments are stored, forwarded and replayed as sent.
//!
//! ```text
//!   call     database u4 | operation u12 | words u16, or 65,535 and u32 | (length u32 | bytes) ...
//!            since 0.6: 1,024 is added to the operation of a call that is no use of its keys, and 2,048 to a probe's
//!   output   0 nil | 1 done | 2 integer i64 | 3 bytes: length u32 | bytes | 4 list: count u32 | output ...
//!            5 failed: length u32 | text | 6 status: length u32 | text
//!            7 map: count u32 | (output | output) ...   8 pairs: the same   9 set: as a list
//!            10 number: length u32 | text   11 error: the same
//!            12 publishing: output | messages u32 | (is sharded u8 | channel | payload, as bytes) ...
//!            13 named: as a map
//!            since 0.3: 14 boolean u8   15 big number: as a number   16 verbatim: as bytes
//!            since 0.4: 17 raised by a script: as failed
//!                       18 with reads, only outermost: output | keys u32 | key, as bytes ...
//! ```

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::types::{Database, Key};
use steadfast_codec::{
    ByteSink, ByteSource, CustomFieldCodec, Decode, DecodeError, Encode, LIST32, LengthPrefixedListCodec,
    LongListCodec, layout, limits,
};

use crate::failure::{Failure, FailureKind};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RedisCall {
    /// The permanent number of the command that is called.
    pub operation: u16,
    /// The database of its keys.
    pub db: Database,
    pub args: Vec<Bytes>,
    pub lookup_mode: LookupMode,
}

/// How the keys that a call reads count for eviction and for statistics. The numbers are in logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LookupMode {
    #[default]
    Normal = 0,
    /// They are hits or misses, but no uses, as after `CLIENT NO-TOUCH ON`.
    NoTouch = 1,
    /// They do not count: the node checks them for a blocked client.
    Probe = 2,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ScriptTimeLimit {
    /// Each script may run for [`limits::ScriptLimits::time_max`].
    #[default]
    Full,
    /// Each script may run for [`limits::ScriptLimits::brief_time_max`]. If one needs more, the batch has no effect.
    Brief,
    /// The full time, except for the calls at these positions: they ran out of it in a trial, and get these errors.
    /// The thin pointer keeps every request small.
    AfterTrial(Arc<Vec<(usize, Failure)>>),
}

impl ScriptTimeLimit {
    /// Returns the error that the script at this position in its batch got in an earlier trial run.
    pub(crate) fn trial_run_failure_of_call(&self, position: usize) -> Option<&Failure> {
        let Self::AfterTrial(failed) = self else { return None };
        failed.iter().find(|(failed, _)| *failed == position).map(|(_, why)| why)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RedisReply {
    Nil,
    /// Nil in place of a list, which RESP2 tells apart. Only the Redis port makes it, as
    /// [`NullArrays`](crate::commands::nulls::NullArrays) says; between nodes it is nil.
    NilList,
    /// Success, without a value.
    Done,
    Integer(i64),
    Bytes(Bytes),
    /// A simple string.
    Status(Cow<'static, str>),
    List(Vec<Self>),
    Map(Vec<(Self, Self)>),
    /// An ordered list of pairs.
    Pairs(Vec<(Self, Self)>),
    /// Values by name: a map, or a list of pairs if the protocol has no maps.
    Named(Vec<(Self, Self)>),
    /// Distinct replies, unordered.
    Set(Vec<Self>),
    /// A number that may have a fraction, as its text.
    Number(String),
    /// RESP3's boolean. Only scripts make it, once all nodes run 0.3.
    Boolean(bool),
    /// An integer of any size, as its text. Only scripts make it, once all nodes run 0.3.
    BigNumber(String),
    /// Text to show as it is, after three bytes that name its format and a colon. The Redis port makes it, and so do
    /// scripts once all nodes run 0.3.
    Verbatim(Bytes),
    /// The call was not executed.
    Failed(Failure),
    /// An error reply of a script. Its writes are kept.
    Error(String),
    /// A script's reply, with messages to publish. Its receiver publishes those that have not gone into the log.
    WithMessages(Box<Self>, Vec<ScriptPublishedMessage>),
    /// A script's reply, with the keys that the script used. Only the node that asked for them sees it.
    WithReads(Box<Self>, Box<ScriptKeyUse>),
    /// A script's reply, with commands that the script has run. Only the node that asked for them sees it.
    WithCalls(Box<Self>, Box<ScriptCallReport>),
}

/// What a script has run successfully.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScriptCallReport {
    /// The calls that were [asked for](ReportedCalls).
    pub calls: Vec<ScriptCall>,
    /// The name of each command, and how often it has run.
    pub counts: Vec<(Bytes, u32)>,
}

layout!(
    struct ScriptCallReport {
        calls: LIST32,
        counts: LIST32,
    }
);

/// A command that a script has run, as the script sent it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptCall {
    /// The number of the database.
    pub db: u8,
    pub words: Vec<Bytes>,
}

layout!(struct ScriptCall { db, words: LIST32 });

/// Which of their commands a batch's scripts [report](RedisReply::WithCalls) in full. Unless it is `None`, they also
/// count all of them. Since 0.6.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReportedCalls {
    #[default]
    None = 0,
    /// Flushes and swaps, which the audit log records, and the reads and claims of consumers, which reset their `idle`.
    Audited = 1,
    All = 2,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScriptKeyUse {
    /// The names of all keys that the script read.
    pub reads: Vec<Bytes>,
    /// Events that the script has surely caused. There may be more.
    pub changes: Vec<ScriptKeyChange>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptKeyChange {
    pub key: Bytes,
    pub was_read_before: bool,
}

layout!(
    struct ScriptKeyUse {
        reads: LIST32,
        changes: LIST32,
    }
);
layout!(struct ScriptKeyChange { key, was_read_before });

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptPublishedMessage {
    pub is_sharded: bool,
    pub channel: Bytes,
    pub payload: Bytes,
}

impl ScriptPublishedMessage {
    pub fn encoded_size(&self) -> usize {
        1 + 4 + self.channel.len() + 4 + self.payload.len()
    }
}

const NIL: u8 = 0;
const DONE: u8 = 1;
const INTEGER: u8 = 2;
const BYTES: u8 = 3;
const LIST: u8 = 4;
const FAILED: u8 = 5;
const STATUS: u8 = 6;
const MAP: u8 = 7;
const PAIRS: u8 = 8;
const SET: u8 = 9;
const NUMBER: u8 = 10;
const ERROR: u8 = 11;
const PUBLISHING: u8 = 12;
const NAMED: u8 = 13;
const BOOLEAN: u8 = 14;
const BIG_NUMBER: u8 = 15;
const VERBATIM: u8 = 16;
const RAISED: u8 = 17;
const WITH_READS: u8 = 18;
const WITH_CALLS: u8 = 19;

/// The bytes before the text of a [`RedisReply::Verbatim`].
pub const VERBATIM_PREFIX_BYTES: usize = 4;

/// Maximum nesting of a script's reply. Each level takes stack wherever a reply is built, decoded or dropped: up to
/// 8 KiB without optimisation, where a server's threads have 8 MiB.
pub const SCRIPT_DEPTH_MAX: u16 = 500;
/// Maximum nesting that is decoded. A script's messages are one more level around its reply.
pub const DEPTH_MAX: u16 = SCRIPT_DEPTH_MAX + 1;

/// The number of bits in an operation's number. A call's database is encoded above them, where releases before 0.3 have
/// zeros.
const OPERATION_BITS: u32 = 12;
/// The bits of a client's operation. Its [`LookupMode`] lies above them; internal operations have both of those bits set.
const CLIENT_OPERATION_BITS: u32 = 10;

impl RedisCall {
    /// Returns a call in database 0.
    pub fn new(operation: u16, args: Vec<Bytes>) -> Self {
        Self::in_db(operation, Database::ZERO, args)
    }

    #[inline]
    pub fn in_db(operation: u16, db: Database, args: Vec<Bytes>) -> Self {
        Self { operation, db, args, lookup_mode: LookupMode::Normal }
    }

    /// Moves the call out, and leaves one without arguments.
    #[inline]
    pub fn take(&mut self) -> Self {
        Self { args: std::mem::take(&mut self.args), ..*self }
    }

    #[inline]
    pub fn encoded_bytes(&self) -> usize {
        self.encoded_len()
    }
}

/// Encodes the list of calls in a forwarded query.
pub const CALLS: LengthPrefixedListCodec = LengthPrefixedListCodec::U16(limits::SCRIPT_WRITES_MAX, "number of calls");

impl Encode for RedisCall {
    #[inline]
    fn put(&self, out: &mut impl ByteSink) {
        out.assert_encodable(|| self.operation >> OPERATION_BITS == 0, "number of an operation");
        let mode = (self.lookup_mode as u16) << CLIENT_OPERATION_BITS;
        (u16::from(self.db.number()) << OPERATION_BITS | mode | self.operation).put(out);
        LongListCodec.put(&self.args, out);
    }
}

impl Decode for RedisCall {
    #[inline]
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let head: u16 = input.read()?;
        let db = Database::new((head >> OPERATION_BITS) as u8).expect("four bits are a database");
        let number = head % (1 << OPERATION_BITS);
        let lookup_mode = match number >> CLIENT_OPERATION_BITS {
            1 => LookupMode::NoTouch,
            2 => LookupMode::Probe,
            _ => LookupMode::Normal,
        };
        let operation = number - ((lookup_mode as u16) << CLIENT_OPERATION_BITS);
        Ok(Self { operation, db, args: LongListCodec.get(input)?, lookup_mode })
    }
}

layout!(struct ScriptPublishedMessage { is_sharded, channel, payload });

impl From<&Key> for RedisReply {
    fn from(key: &Key) -> Self {
        Self::Bytes(Bytes::copy_from_slice(key.as_bytes()))
    }
}

impl RedisReply {
    pub fn from_count(count: usize) -> Self {
        Self::Integer(i64::try_from(count).expect("what is in memory is counted in 64 bits"))
    }

    /// Returns verbatim text. As in Redis, the name of its format is cut or padded to three bytes.
    pub fn verbatim(format: &[u8], text: &[u8]) -> Self {
        let format = format.iter().chain(b"   ").take(VERBATIM_PREFIX_BYTES - 1);
        Self::Verbatim(format.chain(b":").chain(text).copied().collect())
    }

    pub fn failure(&self) -> Option<&Failure> {
        if let Self::Failed(failure) = self { Some(failure) } else { None }
    }

    pub fn failed_with(&self, kind: FailureKind) -> bool {
        self.failure().is_some_and(|failure| failure.kind() == kind)
    }

    #[inline]
    pub fn approx_bytes(&self) -> usize {
        self.weighed_bytes(0)
    }

    /// Returns about the reply's length, where each item within it counts as at least `item_bytes_min`.
    #[inline]
    pub fn weighed_bytes(&self, item_bytes_min: u8) -> usize {
        let item = |it: &Self| it.weighed_bytes(item_bytes_min).max(item_bytes_min.into());
        match self {
            Self::Nil | Self::NilList | Self::Done | Self::Integer(_) | Self::Boolean(_) => 9,
            Self::Bytes(bytes) | Self::Verbatim(bytes) => 5 + bytes.len(),
            Self::List(list) | Self::Set(list) => 5 + list.iter().map(item).sum::<usize>(),
            Self::Map(pairs) | Self::Pairs(pairs) | Self::Named(pairs) => {
                5 + pairs.iter().map(|(a, b)| item(a) + item(b)).sum::<usize>()
            }
            Self::Failed(failure) => 5 + failure.text_len(),
            Self::Error(text) | Self::Number(text) | Self::BigNumber(text) => 5 + text.len(),
            Self::Status(text) => 5 + text.len(),
            Self::WithCalls(reply, report) => 1 + reply.weighed_bytes(item_bytes_min) + report.encoded_len(),
            Self::WithReads(reply, keys) => 1 + reply.weighed_bytes(item_bytes_min) + keys.encoded_len(),
            Self::WithMessages(reply, messages) => {
                5 + reply.weighed_bytes(item_bytes_min)
                    + messages.iter().map(ScriptPublishedMessage::encoded_size).sum::<usize>()
            }
        }
    }

    fn decode_nested(input: &mut impl ByteSource, depth: u16) -> Result<Self, DecodeError> {
        Ok(match input.read()? {
            NIL => Self::Nil,
            DONE => Self::Done,
            INTEGER => Self::Integer(input.read()?),
            BYTES => Self::Bytes(input.read()?),
            LIST | MAP | PAIRS | NAMED | SET | PUBLISHING if depth == 0 => {
                return Err(DecodeError::OutOfBounds { what: "depth of lists" });
            }
            tag @ (LIST | SET) => {
                let count = input.read::<u32>()?;
                let items = (0..count).map(|_| Self::decode_nested(input, depth - 1));
                let items = items.collect::<Result<_, _>>()?;
                if tag == LIST { Self::List(items) } else { Self::Set(items) }
            }
            tag @ (MAP | PAIRS | NAMED) => {
                let count = input.read::<u32>()?;
                let mut get = || Self::decode_nested(input, depth - 1);
                let pairs = (0..count).map(|_| Ok((get()?, get()?)));
                let pairs = pairs.collect::<Result<_, DecodeError>>()?;
                match tag {
                    MAP => Self::Map(pairs),
                    PAIRS => Self::Pairs(pairs),
                    _named => Self::Named(pairs),
                }
            }
            NUMBER => Self::Number(get_text(input)?),
            BOOLEAN => Self::Boolean(input.read()?),
            BIG_NUMBER => Self::BigNumber(get_text(input)?),
            VERBATIM => match input.read::<Bytes>()? {
                text if VERBATIM_PREFIX_BYTES <= text.len() => Self::Verbatim(text),
                _ => return Err(DecodeError::OutOfBounds { what: "length of verbatim text" }),
            },
            FAILED => Self::Failed(Failure::parse(&get_text(input)?).with_kind_of_limit()),
            RAISED => Self::Failed(Failure::new(FailureKind::Raised, get_text(input)?)),
            ERROR => Self::Error(get_text(input)?),
            PUBLISHING => {
                let reply = Self::decode_nested(input, depth - 1)?;
                Self::WithMessages(Box::new(reply), LIST32.get(input)?)
            }
            STATUS => Self::Status(get_text(input)?.into()),
            tag => return Err(DecodeError::UnknownTag { what: "output", tag }),
        })
    }
}

impl Encode for RedisReply {
    fn put(&self, out: &mut impl ByteSink) {
        match self {
            Self::Nil | Self::NilList => NIL.put(out),
            Self::Done => DONE.put(out),
            Self::Integer(number) => (INTEGER, number).put(out),
            Self::Bytes(bytes) => (BYTES, bytes).put(out),
            Self::Number(number) => put_text(out, NUMBER, number),
            Self::Boolean(value) => (BOOLEAN, value).put(out),
            Self::BigNumber(number) => put_text(out, BIG_NUMBER, number),
            Self::Verbatim(text) => (VERBATIM, text).put(out),
            Self::List(list) => put_list(out, LIST, list),
            Self::Set(list) => put_list(out, SET, list),
            Self::Map(pairs) => put_list(out, MAP, pairs),
            Self::Pairs(pairs) => put_list(out, PAIRS, pairs),
            Self::Named(pairs) => put_list(out, NAMED, pairs),
            Self::Failed(failure) if failure.kind() == FailureKind::Raised => put_text(out, RAISED, failure.message()),
            Self::Failed(failure) => put_text(out, FAILED, &failure.to_string()),
            Self::Error(text) => put_text(out, ERROR, text),
            Self::Status(text) => put_text(out, STATUS, text),
            Self::WithCalls(reply, report) => {
                (WITH_CALLS, reply, report).put(out);
            }
            Self::WithReads(reply, keys) => {
                (WITH_READS, reply, keys).put(out);
            }
            Self::WithMessages(reply, messages) => {
                (PUBLISHING, reply).put(out);
                out.put_list32(messages.iter());
            }
        }
    }
}

impl Decode for RedisReply {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        if input.remaining_bytes().first() != Some(&WITH_CALLS) {
            return Self::decode_with_any_reads(input);
        }
        input.skip(1)?;
        Ok(Self::WithCalls(Box::new(Self::decode_with_any_reads(input)?), input.read()?))
    }
}

impl RedisReply {
    fn decode_with_any_reads(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        if input.remaining_bytes().first() != Some(&WITH_READS) {
            return Self::decode_nested(input, DEPTH_MAX);
        }
        input.skip(1)?;
        Ok(Self::WithReads(Box::new(Self::decode_nested(input, DEPTH_MAX)?), input.read()?))
    }
}

fn put_list(out: &mut impl ByteSink, tag: u8, list: &[impl Encode]) {
    tag.put(out);
    out.put_list32(list.iter());
}

fn put_text(out: &mut impl ByteSink, tag: u8, text: &str) {
    tag.put(out);
    out.put_bytes32(text.as_bytes());
}

fn get_text(input: &mut impl ByteSource) -> Result<String, DecodeError> {
    Ok(String::from_utf8_lossy(&input.read::<Bytes>()?).into_owned())
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;

    /// These bytes are on users' disks.
    #[test]
    fn a_call_keeps_its_database_and_its_lookup_mode() {
        use LookupMode::{NoTouch, Normal, Probe};
        let heads = [(5, Normal, 0x3005_u16), (5, NoTouch, 0x3405), (5, Probe, 0x3805), (0xffe, Normal, 0x3ffe)];
        for (operation, lookup_mode, head) in heads {
            let call = RedisCall { lookup_mode, ..RedisCall::in_db(operation, Database::new(3).unwrap(), vec![]) };
            let mut encoded = BytesMut::new();
            call.put(&mut encoded);
            assert_eq!(encoded[..], [head.to_be_bytes(), [0, 0]].concat());
            assert_eq!(RedisCall::get(&mut encoded.freeze()).unwrap(), call);
        }
    }
}
