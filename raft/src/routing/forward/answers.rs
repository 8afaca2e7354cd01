//! The layouts of the parts of forwarded requests and verdicts: headers, refusals and scans.
//!
//! ```text
//!   listed   key bytes16 | content | revision u64 | option expires in ms u64
//!   content  0 not wanted | 1 value | 2 type u8 | 0, or 1 items u32 | item ... (see [`Collection::put_item`])
//! ```

use steadfast_codec::types::{NodeId, TtlMs};
use steadfast_codec::{
    Bytes16, Decode, DecodeError, Encode, Format, LIST32, MILLIS64, Optional, Sink, Source, Via,
    layout, limits,
};
use steadfast_state::values::collection::{Collection, Content, Form, Kind};

use crate::node::api::{
    Bound, Consistency, Found, Guarantee, Refusal, ResponseHeader, UnknownOutcome,
};
use crate::replica::read::scan::{Listed, Scan, ScanPage};

/// The time that a key has left. Unlike a time to live in a command, it is not checked.
const EXPIRES_IN: Optional<Via<TtlMs, u64>> = Optional(Via(|ttl| ttl.0, |ms| Ok(TtlMs(ms))));

/// The leader's id travels as a `u64`.
pub(super) const LEADER: Optional<Via<NodeId, u64>> = Optional(Via(
    |node| node.0.into(),
    |id| id.try_into().map(NodeId).map_err(|_wide| DecodeError::OutOfBounds { what: "node id" }),
));

layout!(struct ResponseHeader { shard, node, leader: LEADER, term, applied, log_time, map_epoch });
layout!(struct Found { held, revision, expires_in: EXPIRES_IN });
layout!(enum Consistency, "consistency" {
    0 => Linearizable,
    1 => Lease,
    2 => Stale { max_staleness: Optional(MILLIS64), min_applied },
});
layout!(enum Guarantee, "guarantee" {
    0 => Linearizable,
    1 => Lease,
    2 => Stale { staleness: MILLIS64 },
});

// Rights are checked before a request is forwarded, so `Forbidden` never travels.
layout!(enum Refusal, "refusal" {
    1 => NoCluster,
    2 => Founding { shard },
    3 => NoLeader { shard, waited_ms },
    4 => Overloaded { bound },
    5 => LogFull { node },
    6 => DiskFull { node },
    7 => MemoryFull { node, bound_bytes },
    8 => Stopping { node },
    9 => Halted { node, shard, why: LongText },
    10 => TooStale { node, shard, staleness_ms },
    11 => Behind { node, shard, applied, wanted },
    12 => OldRelease,
    13 => KeyFull { node, bytes_max },
    14 => OverLimit(violation),
} except Forbidden);
layout!(enum Bound, "bound" { 0 => Proposals, 1 => ProposalBytes, 2 => Reads, 3 => KeyWaits });

layout!(enum UnknownOutcome, "doubt" {
    1 => Deadline { shard, waited_ms },
    2 => LeaderChanged { shard },
    3 => ConnectionLost { node },
    4 => Halted { shard, why: LongText },
});

/// A text that is cut to what a `u16` length can say, even inside a character.
struct LongText;

impl Format<String> for LongText {
    fn put(&self, text: &String, out: &mut impl Sink) {
        out.bytes16(&text.as_bytes()[..text.len().min(u16::MAX.into())]);
    }

    fn get(&self, input: &mut impl Source) -> Result<String, DecodeError> {
        Ok(String::from_utf8_lossy(&Bytes16.get(input)?).into_owned())
    }
}

const NOT_WANTED: u8 = 0;
const VALUE: u8 = 1;
const COLLECTION: u8 = 2;

layout!(struct Scan { from: Bytes16, prefix: Bytes16, keys_max, bytes_max, values });
layout!(struct ScanPage { upto: Optional(Bytes16), applied, log_time, epoch, keys: LIST32 });

/// Reads a scan and checks its bounds.
pub(in crate::routing) fn get_scan(input: &mut impl Source) -> Result<Scan, DecodeError> {
    let scan: Scan = input.read()?;
    let fits = |max: u32, bound: usize| usize::try_from(max).is_ok_and(|max| max <= bound);
    if !fits(scan.keys_max, limits::PAGE_KEYS_MAX)
        || !fits(scan.bytes_max, limits::SCAN_PAGE_BYTES_MAX)
    {
        return Err(DecodeError::OutOfBounds { what: "bound of a scan" });
    }
    Ok(scan)
}

/// Strings are written as nodes of the first release write them.
impl Encode for Listed {
    fn put(&self, out: &mut impl Sink) {
        out.bytes16(&self.key);
        match (self.kind, &self.content) {
            (_, Some(Content::Value(value))) => (VALUE, value).put(out),
            (Kind::String, _) => NOT_WANTED.put(out),
            (_, Some(Content::Collection(collection))) => {
                (COLLECTION, collection.form(), true).put(out);
                collection.put(out);
            }
            (kind, None) => (COLLECTION, Form::of(kind), false).put(out),
        }
        self.revision.put(out);
        EXPIRES_IN.put(&self.expires_in, out);
    }
}

impl Decode for Listed {
    fn get(input: &mut impl Source) -> Result<Self, DecodeError> {
        let key = Bytes16.get(input)?;
        let (kind, content) = match input.read()? {
            NOT_WANTED => (Kind::String, None),
            VALUE => (Kind::String, Some(Content::Value(input.read()?))),
            COLLECTION => {
                let (form, is_there): (Form, bool) = input.read()?;
                let collection = is_there.then(|| Collection::get(form, input)).transpose()?;
                (form.kind, collection.map(Content::Collection))
            }
            tag => return Err(DecodeError::UnknownTag { what: "content", tag }),
        };
        Ok(Self { key, kind, content, revision: input.read()?, expires_in: EXPIRES_IN.get(input)? })
    }
}
