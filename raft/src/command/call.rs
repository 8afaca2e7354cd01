//! An operation of [`crate::data`], called by its number and its words, and what it answers.
//!
//! The words are the codec: what a client typed is what is stored, forwarded and replayed.
//!
//! ```text
//!   call     operation u16 | words u16 | (length u32 | bytes) ...
//!   batch    watched u16 | (key | revision u64) ... | output bytes max u32 | looks max u32 | seed u64
//!            calls u16 | call ... | rights, if the highest bit of `watched` is set: never in the log
//!   outputs  0 nothing was done | 1 | count u32 | output ...
//!
//!   output   0 nil | 1 done | 2 integer i64 | 3 bytes: length u32 | bytes | 4 list: count u32 | output ...
//!            5 failed: length u32 | text | 6 status: length u32 | text
//!            7 map: count u32 | (output | output) ...   8 pairs: the same   9 set: as a list
//!            10 number: length u32 | text   11 error: the same
//!            12 publishing: output | messages u32 | (is sharded u8 | channel | payload, as bytes) ...
//!            13 named: as a map
//! ```

use std::borrow::Cow;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::access::Rights;
use super::codec::DecodeError;
use super::codec::fields::{get_bool, get_key, put_key, put_length16};
use crate::limits;
use crate::types::{Key, Revision};

/// A call of an operation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Call {
    /// Its number, which it has for ever.
    pub operation: u16,
    /// The words behind its name.
    pub words: Vec<Bytes>,
}

/// Several calls, carried out one after another with nothing between them. All keys are in one slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The revision that keys must still have; 0: there must be no such key. Otherwise nothing is done, and
    /// the answer is nil.
    pub watched: Vec<(Key, Revision)>,
    /// Most bytes of what they answer together: one that would pass it is not carried out. It is in the
    /// entry, for replicas must agree (D4).
    pub output_bytes_max: u32,
    /// Most items of collections that each call looks at.
    pub looks_max: u32,
    /// What calls draw from that choose at random.
    pub seed: u64,
    /// The calls. Each answers for itself: one that fails does not undo the others.
    pub calls: Vec<Call>,
    /// What scripts among them may do, for the leader that runs them. `None`: everything.
    pub script_rights: Option<Rights>,
}

/// What an operation answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// There is nothing.
    Nil,
    /// It is done, and there is nothing to say about it.
    Done,
    /// A number, a count or a flag.
    Integer(i64),
    /// A value.
    Bytes(Bytes),
    /// A word, such as `string`.
    Status(Cow<'static, str>),
    /// Several answers.
    List(Vec<Self>),
    /// Names and what belongs to them.
    Map(Vec<(Self, Self)>),
    /// Things that come in pairs, in an order.
    Pairs(Vec<(Self, Self)>),
    /// What belongs to each of several names: a map, or where there is none a list of pairs.
    Named(Vec<(Self, Self)>),
    /// Several answers, each of them once and in no order.
    Set(Vec<Self>),
    /// A number that may have a fraction, as its text.
    Number(String),
    /// It was not carried out. The text begins with a word for programs, as in `WRONGTYPE ...`.
    Failed(String),
    /// A script answers with this error. What it wrote stands.
    Error(String),
    /// A script answers, and has messages published. Who gets this sees to it, and passes the answer on.
    Publishing(Box<Self>, Vec<Published>),
}

/// A message that a script has published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    /// Whether it is for a shard channel.
    pub is_sharded: bool,
    /// The channel's name.
    pub channel: Bytes,
    /// What it says.
    pub payload: Bytes,
}

impl Published {
    /// Returns how many bytes it takes in an answer.
    pub fn bytes(&self) -> usize {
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

/// Set in the number of watched keys of a batch that ends with rights.
const HAS_RIGHTS: usize = 1 << 15;

/// Lists within lists, at most: as deep as a script may answer.
pub const DEPTH_MAX: u8 = 32;

impl Call {
    /// Returns how many bytes [`Call::put`] writes.
    pub fn bytes(&self) -> usize {
        2 + 2 + self.words.iter().map(|word| 4 + word.len()).sum::<usize>()
    }

    /// Appends its bytes.
    pub fn put(&self, out: &mut BytesMut) {
        out.put_u16(self.operation);
        out.put_u16(u16::try_from(self.words.len()).expect("the number of words is bounded"));
        self.words.iter().for_each(|word| put_bytes(out, word));
    }

    /// Takes one off the front of `input`.
    pub fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        let operation = input.try_get_u16()?;
        // More than clients may send by now: an entry that cannot be read would halt the shard.
        let count = input.try_get_u16()?;
        let words = (0..count).map(|_| get_bytes(input)).collect::<Result<_, _>>()?;
        Ok(Self { operation, words })
    }
}

impl Batch {
    /// Returns how many bytes [`Batch::put`] writes.
    pub fn bytes(&self) -> usize {
        let watched = self.watched.iter().map(|(key, _)| 2 + key.as_bytes().len() + 8);
        let rights = self.script_rights.as_ref().map_or(0, Rights::bytes);
        20 + rights + watched.sum::<usize>() + self.calls.iter().map(Call::bytes).sum::<usize>()
    }

    /// Appends its bytes.
    pub fn put(&self, out: &mut BytesMut) {
        let flag = if self.script_rights.is_some() { HAS_RIGHTS } else { 0 };
        put_length16(out, self.watched.len() | flag);
        for (key, revision) in &self.watched {
            put_key(out, key);
            out.put_u64(revision.0);
        }
        out.put_u32(self.output_bytes_max);
        out.put_u32(self.looks_max);
        out.put_u64(self.seed);
        put_calls(out, &self.calls);
        self.script_rights.iter().for_each(|rights| rights.put(out));
    }

    /// Takes one off the front of `input`.
    pub fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        let count = usize::from(input.try_get_u16()?);
        let watched =
            (0..count & !HAS_RIGHTS).map(|_| Ok((get_key(input)?, Revision(input.try_get_u64()?))));
        let watched = watched.collect::<Result<_, DecodeError>>()?;
        let (output_bytes_max, looks_max) = (input.try_get_u32()?, input.try_get_u32()?);
        let seed = input.try_get_u64()?;
        let calls = get_calls(input)?;
        let script_rights = (count & HAS_RIGHTS != 0).then(|| Rights::get(input)).transpose()?;
        Ok(Self { watched, output_bytes_max, looks_max, seed, calls, script_rights })
    }
}

/// Appends calls behind their number.
pub fn put_calls(out: &mut BytesMut, calls: &[Call]) {
    put_length16(out, calls.len());
    calls.iter().for_each(|call| call.put(out));
}

/// Takes off what [`put_calls`] appended.
pub fn get_calls(input: &mut Bytes) -> Result<Vec<Call>, DecodeError> {
    let count = usize::from(input.try_get_u16()?);
    if limits::SCRIPT_WRITES_MAX < count {
        return Err(DecodeError::OutOfBounds { what: "number of calls" });
    }
    (0..count).map(|_| Call::get(input)).collect()
}

/// Appends what calls answered.
pub fn put_outputs(out: &mut BytesMut, outputs: Option<&[Output]>) {
    out.put_u8(outputs.is_some().into());
    if let Some(outputs) = outputs {
        out.put_u32(u32::try_from(outputs.len()).expect("calls are bounded"));
        outputs.iter().for_each(|output| output.put(out));
    }
}

/// Takes off what [`put_outputs`] appended.
pub fn get_outputs(input: &mut Bytes) -> Result<Option<Vec<Output>>, DecodeError> {
    if !get_bool(input)? {
        return Ok(None);
    }
    let count = input.try_get_u32()?;
    (0..count).map(|_| Output::get(input)).collect::<Result<_, _>>().map(Some)
}

impl From<&Key> for Output {
    fn from(key: &Key) -> Self {
        Self::Bytes(Bytes::copy_from_slice(key.as_bytes()))
    }
}

impl Output {
    /// Returns a number of things.
    pub fn count(count: usize) -> Self {
        Self::Integer(i64::try_from(count).expect("what is in memory is counted in 64 bits"))
    }

    /// Returns how many bytes it has, about.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Nil | Self::Done | Self::Integer(_) => 9,
            Self::Bytes(bytes) => 5 + bytes.len(),
            Self::List(list) | Self::Set(list) => 5 + list.iter().map(Self::bytes).sum::<usize>(),
            Self::Map(pairs) | Self::Pairs(pairs) | Self::Named(pairs) => {
                5 + pairs.iter().map(|(a, b)| a.bytes() + b.bytes()).sum::<usize>()
            }
            Self::Failed(text) | Self::Error(text) | Self::Number(text) => 5 + text.len(),
            Self::Status(text) => 5 + text.len(),
            Self::Publishing(answer, messages) => {
                5 + answer.bytes() + messages.iter().map(Published::bytes).sum::<usize>()
            }
        }
    }

    /// Appends its bytes.
    pub fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Nil => out.put_u8(NIL),
            Self::Done => out.put_u8(DONE),
            Self::Integer(number) => {
                out.put_u8(INTEGER);
                out.put_i64(*number);
            }
            Self::Bytes(bytes) => {
                out.put_u8(BYTES);
                put_bytes(out, bytes);
            }
            Self::Number(number) => {
                out.put_u8(NUMBER);
                put_bytes(out, number.as_bytes());
            }
            Self::List(list) => put_list(out, LIST, list),
            Self::Set(list) => put_list(out, SET, list),
            Self::Map(pairs) => put_pairs(out, MAP, pairs),
            Self::Pairs(pairs) => put_pairs(out, PAIRS, pairs),
            Self::Named(pairs) => put_pairs(out, NAMED, pairs),
            Self::Failed(text) => {
                out.put_u8(FAILED);
                put_bytes(out, text.as_bytes());
            }
            Self::Error(text) => {
                out.put_u8(ERROR);
                put_bytes(out, text.as_bytes());
            }
            Self::Status(text) => {
                out.put_u8(STATUS);
                put_bytes(out, text.as_bytes());
            }
            Self::Publishing(answer, messages) => {
                out.put_u8(PUBLISHING);
                answer.put(out);
                out.put_u32(u32::try_from(messages.len()).expect("a script's are bounded"));
                for Published { is_sharded, channel, payload } in messages {
                    out.put_u8((*is_sharded).into());
                    put_bytes(out, channel);
                    put_bytes(out, payload);
                }
            }
        }
    }

    /// Takes one off the front of `input`.
    pub fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        Self::get_within(input, DEPTH_MAX)
    }

    fn get_within(input: &mut Bytes, depth: u8) -> Result<Self, DecodeError> {
        Ok(match input.try_get_u8()? {
            NIL => Self::Nil,
            DONE => Self::Done,
            INTEGER => Self::Integer(input.try_get_i64()?),
            BYTES => Self::Bytes(get_bytes(input)?),
            LIST | MAP | PAIRS | NAMED | SET | PUBLISHING if depth == 0 => {
                return Err(DecodeError::OutOfBounds { what: "depth of lists" });
            }
            tag @ (LIST | SET) => {
                let count = input.try_get_u32()?;
                let items = (0..count).map(|_| Self::get_within(input, depth - 1));
                let items = items.collect::<Result<_, _>>()?;
                if tag == LIST { Self::List(items) } else { Self::Set(items) }
            }
            tag @ (MAP | PAIRS | NAMED) => {
                let count = input.try_get_u32()?;
                let mut get = || Self::get_within(input, depth - 1);
                let pairs = (0..count).map(|_| Ok((get()?, get()?)));
                let pairs = pairs.collect::<Result<_, DecodeError>>()?;
                match tag {
                    MAP => Self::Map(pairs),
                    PAIRS => Self::Pairs(pairs),
                    _named => Self::Named(pairs),
                }
            }
            NUMBER => Self::Number(get_text(input)?),
            FAILED => Self::Failed(get_text(input)?),
            ERROR => Self::Error(get_text(input)?),
            PUBLISHING => {
                let answer = Self::get_within(input, depth - 1)?;
                let messages = (0..input.try_get_u32()?).map(|_| {
                    let is_sharded = get_bool(input)?;
                    let (channel, payload) = (get_bytes(input)?, get_bytes(input)?);
                    Ok(Published { is_sharded, channel, payload })
                });
                let messages = messages.collect::<Result<_, DecodeError>>()?;
                Self::Publishing(Box::new(answer), messages)
            }
            STATUS => Self::Status(get_text(input)?.into()),
            tag => return Err(DecodeError::UnknownTag { what: "output", tag }),
        })
    }
}

fn put_list(out: &mut BytesMut, tag: u8, list: &[Output]) {
    out.put_u8(tag);
    out.put_u32(u32::try_from(list.len()).expect("answers are bounded"));
    list.iter().for_each(|output| output.put(out));
}

fn put_pairs(out: &mut BytesMut, tag: u8, pairs: &[(Output, Output)]) {
    out.put_u8(tag);
    out.put_u32(u32::try_from(pairs.len()).expect("answers are bounded"));
    for (name, output) in pairs {
        name.put(out);
        output.put(out);
    }
}

fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32(u32::try_from(bytes.len()).expect("words and answers are bounded"));
    out.put_slice(bytes);
}

fn get_text(input: &mut Bytes) -> Result<String, DecodeError> {
    Ok(String::from_utf8_lossy(&get_bytes(input)?).into_owned())
}

fn get_bytes(input: &mut Bytes) -> Result<Bytes, DecodeError> {
    let len = usize::try_from(input.try_get_u32()?).unwrap_or(usize::MAX);
    if input.len() < len {
        return Err(DecodeError::Truncated);
    }
    Ok(input.split_to(len))
}
