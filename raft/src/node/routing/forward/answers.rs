//! The bytes of what came of a forwarded write.
//!
//! ```text
//!   result  1 stored            created u8 | revision u64 | option expires in ms u64
//!           2 deleted           existed u8 | revision u64
//!           3 condition failed  option current u64
//!           4 counted           value i64 | created u8 | revision u64 | option expires in ms u64
//!           5 uncounted         a reason of [`crate::command::codec::increment`]
//!           6 transacted        as in [`crate::command::codec::transaction`]
//!           7 aborted           as there
//!           8 outputs           as in [`crate::command::call`]
//! ```
//!
//! The bytes of the reasons for which a forwarded request has no answer.
//!
//! The bytes of a forwarded scan.
//!
//! ```text
//!   scan     from bytes16 | prefix bytes16 | keys max u32 | bytes max u32 | values u8
//!   stretch  upto: 0, or 1 bytes16 | applied u64 | log time u64 | epoch u64 | keys u32 | listed ...
//!   listed   key bytes16 | content | revision u64 | option expires in ms u64
//!   content  0 not wanted | 1 value | 2 type u8 | 0, or 1 items u32 | item ... (see [`Collection::put_item`])
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::command::call::{get_outputs, put_outputs};
use crate::command::codec::DecodeError;
use crate::command::codec::fields::{
    get_bool, get_option, get_value, put_length16, put_option, put_value,
};
use crate::command::codec::increment::{get_uncounted, put_uncounted};
use crate::command::codec::transaction::{
    get_aborted, get_transacted, put_aborted, put_transacted,
};
use crate::command::namespace::Violation;
use crate::data::collection::{Collection, Content, Form, Kind};
use crate::limits;
use crate::node::api::{Bound, Refusal, UnknownOutcome, WriteResult};
use crate::shard::scan::{Listed, Scan, Stretch};
use crate::types::{Epoch, LogTime, NodeId, Revision, ShardId, TtlMs};

pub(super) fn put_result(out: &mut BytesMut, result: &WriteResult) {
    match result {
        WriteResult::Stored { created, revision, expires_in } => {
            out.put_u8(1);
            out.put_u8((*created).into());
            out.put_u64(revision.0);
            put_option(out, expires_in.map(|ttl| ttl.0));
        }
        WriteResult::Deleted { existed, revision } => {
            out.put_u8(2);
            out.put_u8((*existed).into());
            out.put_u64(revision.0);
        }
        WriteResult::ConditionFailed { current } => {
            out.put_u8(3);
            put_option(out, current.map(|revision| revision.0));
        }
        WriteResult::Counted { value, created, revision, expires_in } => {
            out.put_u8(4);
            out.put_i64(*value);
            out.put_u8((*created).into());
            out.put_u64(revision.0);
            put_option(out, expires_in.map(|ttl| ttl.0));
        }
        WriteResult::Uncounted(uncounted) => {
            out.put_u8(5);
            put_uncounted(out, *uncounted);
        }
        WriteResult::Transacted(transacted) => {
            out.put_u8(6);
            put_transacted(out, transacted);
        }
        WriteResult::Aborted(aborted) => {
            out.put_u8(7);
            put_aborted(out, *aborted);
        }
        WriteResult::Outputs(outputs) => {
            out.put_u8(8);
            put_outputs(out, outputs.as_deref());
        }
    }
}

pub(super) fn get_result(input: &mut Bytes) -> Result<WriteResult, DecodeError> {
    Ok(match input.try_get_u8()? {
        1 => WriteResult::Stored {
            created: get_bool(input)?,
            revision: Revision(input.try_get_u64()?),
            expires_in: get_option(input)?.map(TtlMs),
        },
        2 => WriteResult::Deleted {
            existed: get_bool(input)?,
            revision: Revision(input.try_get_u64()?),
        },
        3 => WriteResult::ConditionFailed { current: get_option(input)?.map(Revision) },
        4 => WriteResult::Counted {
            value: input.try_get_i64()?,
            created: get_bool(input)?,
            revision: Revision(input.try_get_u64()?),
            expires_in: get_option(input)?.map(TtlMs),
        },
        5 => WriteResult::Uncounted(get_uncounted(input)?),
        6 => WriteResult::Transacted(Box::new(get_transacted(input)?)),
        7 => WriteResult::Aborted(get_aborted(input)?),
        8 => WriteResult::Outputs(get_outputs(input)?),
        tag => return Err(DecodeError::UnknownTag { what: "result", tag }),
    })
}

pub(super) fn put_refusal(out: &mut BytesMut, refusal: &Refusal) {
    match refusal {
        Refusal::NoCluster => out.put_u8(1),
        Refusal::Founding { shard } => {
            out.put_u8(2);
            out.put_u32(shard.0);
        }
        Refusal::NoLeader { shard, waited_ms } => {
            out.put_u8(3);
            out.put_u32(shard.0);
            out.put_u64(*waited_ms);
        }
        Refusal::Overloaded { bound } => {
            out.put_u8(4);
            out.put_u8(match bound {
                Bound::Proposals => 0,
                Bound::ProposalBytes => 1,
                Bound::Reads => 2,
                Bound::KeyWaits => 3,
            });
        }
        Refusal::OldRelease => out.put_u8(12),
        Refusal::Forbidden { .. } => {
            unreachable!("rights are checked before a request is forwarded")
        }
        Refusal::LogFull { node } => put_tagged_node(out, 5, *node),
        Refusal::DiskFull { node } => put_tagged_node(out, 6, *node),
        Refusal::MemoryFull { node, bound_bytes } => {
            put_tagged_node(out, 7, *node);
            out.put_u64(*bound_bytes);
        }
        Refusal::KeyFull { node, bytes_max } => {
            put_tagged_node(out, 13, *node);
            out.put_u64(*bytes_max);
        }
        Refusal::OverLimit(violation) => {
            out.put_u8(14);
            violation.put(out);
        }
        Refusal::Stopping { node } => put_tagged_node(out, 8, *node),
        Refusal::Halted { shard, node, why } => {
            put_tagged_node(out, 9, *node);
            out.put_u32(shard.0);
            put_text(out, why);
        }
        Refusal::TooStale { shard, node, staleness_ms } => {
            put_tagged_node(out, 10, *node);
            out.put_u32(shard.0);
            put_option(out, *staleness_ms);
        }
        Refusal::Behind { shard, node, applied, wanted } => {
            put_tagged_node(out, 11, *node);
            out.put_u32(shard.0);
            out.put_u64(applied.0);
            out.put_u64(wanted.0);
        }
    }
}

pub(super) fn get_refusal(input: &mut Bytes) -> Result<Refusal, DecodeError> {
    Ok(match input.try_get_u8()? {
        1 => Refusal::NoCluster,
        2 => Refusal::Founding { shard: ShardId(input.try_get_u32()?) },
        3 => Refusal::NoLeader {
            shard: ShardId(input.try_get_u32()?),
            waited_ms: input.try_get_u64()?,
        },
        4 => Refusal::Overloaded {
            bound: match input.try_get_u8()? {
                0 => Bound::Proposals,
                1 => Bound::ProposalBytes,
                2 => Bound::Reads,
                3 => Bound::KeyWaits,
                tag => return Err(DecodeError::UnknownTag { what: "bound", tag }),
            },
        },
        5 => Refusal::LogFull { node: NodeId(input.try_get_u32()?) },
        6 => Refusal::DiskFull { node: NodeId(input.try_get_u32()?) },
        7 => Refusal::MemoryFull {
            node: NodeId(input.try_get_u32()?),
            bound_bytes: input.try_get_u64()?,
        },
        8 => Refusal::Stopping { node: NodeId(input.try_get_u32()?) },
        9 => {
            let node = NodeId(input.try_get_u32()?);
            let shard = ShardId(input.try_get_u32()?);
            Refusal::Halted { shard, node, why: get_text(input)? }
        }
        10 => {
            let node = NodeId(input.try_get_u32()?);
            let shard = ShardId(input.try_get_u32()?);
            Refusal::TooStale { shard, node, staleness_ms: get_option(input)? }
        }
        11 => {
            let node = NodeId(input.try_get_u32()?);
            let shard = ShardId(input.try_get_u32()?);
            let applied = Revision(input.try_get_u64()?);
            Refusal::Behind { shard, node, applied, wanted: Revision(input.try_get_u64()?) }
        }
        12 => Refusal::OldRelease,
        13 => {
            Refusal::KeyFull { node: NodeId(input.try_get_u32()?), bytes_max: input.try_get_u64()? }
        }
        14 => Refusal::OverLimit(Violation::get(input)?.into()),
        tag => return Err(DecodeError::UnknownTag { what: "refusal", tag }),
    })
}

pub(super) fn put_doubt(out: &mut BytesMut, doubt: &UnknownOutcome) {
    match doubt {
        UnknownOutcome::Deadline { shard, waited_ms } => {
            out.put_u8(1);
            out.put_u32(shard.0);
            out.put_u64(*waited_ms);
        }
        UnknownOutcome::LeaderChanged { shard } => {
            out.put_u8(2);
            out.put_u32(shard.0);
        }
        UnknownOutcome::ConnectionLost { node } => put_tagged_node(out, 3, *node),
        UnknownOutcome::Halted { shard, why } => {
            out.put_u8(4);
            out.put_u32(shard.0);
            put_text(out, why);
        }
    }
}

pub(super) fn get_doubt(input: &mut Bytes) -> Result<UnknownOutcome, DecodeError> {
    Ok(match input.try_get_u8()? {
        1 => UnknownOutcome::Deadline {
            shard: ShardId(input.try_get_u32()?),
            waited_ms: input.try_get_u64()?,
        },
        2 => UnknownOutcome::LeaderChanged { shard: ShardId(input.try_get_u32()?) },
        3 => UnknownOutcome::ConnectionLost { node: NodeId(input.try_get_u32()?) },
        4 => {
            let shard = ShardId(input.try_get_u32()?);
            UnknownOutcome::Halted { shard, why: get_text(input)? }
        }
        tag => return Err(DecodeError::UnknownTag { what: "doubt", tag }),
    })
}

fn put_tagged_node(out: &mut BytesMut, tag: u8, node: NodeId) {
    out.put_u8(tag);
    out.put_u32(node.0);
}

/// Appends a text, cut where it is longer than a frame has room for.
fn put_text(out: &mut BytesMut, text: &str) {
    let bytes = &text.as_bytes()[..text.len().min(u16::MAX.into())];
    out.put_u16(u16::try_from(bytes.len()).expect("it was cut"));
    out.put_slice(bytes);
}

fn get_text(input: &mut Bytes) -> Result<String, DecodeError> {
    let len = usize::from(input.try_get_u16()?);
    if input.len() < len {
        return Err(DecodeError::Truncated);
    }
    Ok(String::from_utf8_lossy(&input.split_to(len)).into_owned())
}

const NOT_WANTED: u8 = 0;
const VALUE: u8 = 1;
const COLLECTION: u8 = 2;

pub(super) fn put_scan(out: &mut BytesMut, scan: &Scan) {
    put_bytes16(out, &scan.from);
    put_bytes16(out, &scan.prefix);
    out.put_u32(scan.keys_max);
    out.put_u32(scan.bytes_max);
    out.put_u8(scan.values.into());
}

pub(super) fn get_scan(input: &mut Bytes) -> Result<Scan, DecodeError> {
    let (from, prefix) = (get_bytes16(input)?, get_bytes16(input)?);
    let (keys_max, bytes_max) = (input.try_get_u32()?, input.try_get_u32()?);
    let fits = |max: u32, bound: usize| usize::try_from(max).is_ok_and(|max| max <= bound);
    if !fits(keys_max, limits::PAGE_KEYS_MAX) || !fits(bytes_max, limits::STRETCH_BYTES_MAX) {
        return Err(DecodeError::OutOfBounds { what: "bound of a scan" });
    }
    Ok(Scan { from, prefix, keys_max, bytes_max, values: get_bool(input)? })
}

pub(super) fn put_stretch(out: &mut BytesMut, stretch: &Stretch) {
    out.put_u8(stretch.upto.is_some().into());
    if let Some(upto) = &stretch.upto {
        put_bytes16(out, upto);
    }
    out.put_u64(stretch.applied.0);
    out.put_u64(stretch.log_time.0);
    out.put_u64(stretch.epoch.0);
    out.put_u32(u32::try_from(stretch.keys.len()).expect("a page is bounded"));
    for Listed { key, kind, content, revision, expires_in } in &stretch.keys {
        put_bytes16(out, key);
        put_content(out, *kind, content.as_ref());
        out.put_u64(revision.0);
        put_option(out, expires_in.map(|ttl| ttl.0));
    }
}

pub(super) fn get_stretch(input: &mut Bytes) -> Result<Stretch, DecodeError> {
    let upto = if get_bool(input)? { Some(get_bytes16(input)?) } else { None };
    let applied = Revision(input.try_get_u64()?);
    let log_time = LogTime(input.try_get_u64()?);
    let epoch = Epoch(input.try_get_u64()?);
    let count = input.try_get_u32()?;
    let keys = (0..count).map(|_| get_listed(input)).collect::<Result<_, _>>()?;
    Ok(Stretch { keys, upto, applied, log_time, epoch })
}

/// What holds plain bytes is written as nodes of the first release do.
fn put_content(out: &mut BytesMut, kind: Kind, content: Option<&Content>) {
    match (kind, content) {
        (_, Some(Content::Value(value))) => {
            out.put_u8(VALUE);
            put_value(out, value);
        }
        (Kind::String, _) => out.put_u8(NOT_WANTED),
        (_, Some(Content::Collection(collection))) => {
            out.put_u8(COLLECTION);
            collection.form().put(out);
            out.put_u8(true.into());
            collection.put(out);
        }
        (kind, None) => {
            out.put_u8(COLLECTION);
            Form::of(kind).put(out);
            out.put_u8(false.into());
        }
    }
}

fn get_content(input: &mut Bytes) -> Result<(Kind, Option<Content>), DecodeError> {
    match input.try_get_u8()? {
        NOT_WANTED => Ok((Kind::String, None)),
        VALUE => Ok((Kind::String, Some(Content::Value(get_value(input)?)))),
        COLLECTION => {
            let form = Form::get(input)?;
            let is_there = get_bool(input)?;
            let collection = is_there.then(|| Collection::get(form, input)).transpose()?;
            Ok((form.kind, collection.map(Content::Collection)))
        }
        tag => Err(DecodeError::UnknownTag { what: "content", tag }),
    }
}

fn get_listed(input: &mut Bytes) -> Result<Listed, DecodeError> {
    let key = get_bytes16(input)?;
    let (kind, content) = get_content(input)?;
    Ok(Listed {
        key,
        kind,
        content,
        revision: Revision(input.try_get_u64()?),
        expires_in: get_option(input)?.map(TtlMs),
    })
}

fn put_bytes16(out: &mut BytesMut, bytes: &[u8]) {
    put_length16(out, bytes.len());
    out.put_slice(bytes);
}

fn get_bytes16(input: &mut Bytes) -> Result<Bytes, DecodeError> {
    let len = usize::from(input.try_get_u16()?);
    if input.len() < len {
        return Err(DecodeError::Truncated);
    }
    Ok(input.split_to(len))
}
