//! The layouts of the parts of forwarded requests and verdicts: headers, refusals and scans.
//!
//! ```text
//!   scan     from | prefix | keys max u32 | bytes max u32 | database u7 | with values u1
//!   listed   key | content | revision u64 | option expires in ms u64
//!   content  0 not wanted | 1 value | 2 type u8 | 0, or 1 items u32 | item ... (see [`Collection::encode_item`])
//! ```

use steadfast_codec::types::{Database, NodeId, TtlMs};
use steadfast_codec::{
    ByteSink, ByteSource, ConvertingCodec, CustomFieldCodec, Decode, DecodeError, Encode, KeyNameCodec, LIST32,
    MILLIS64, OptionalValueCodec, U16PrefixedBytesCodec, layout, limits,
};
use steadfast_state::values::collection::{Collection, KeyContent, StoredType, ValueType};

use crate::node::api::{
    FoundKey, FreshnessGuarantee, InflightLimitKind, ReadConsistency, RequestRefusal, ResponseHeader,
    UnknownOutcomeCause,
};
use crate::replica::read::scan::{ListedKey, ScanRequest, ShardScanPage};

/// A key's remaining TTL. Unlike a command's TTL, it is not validated.
const EXPIRES_IN: OptionalValueCodec<ConvertingCodec<TtlMs, u64>> =
    OptionalValueCodec(ConvertingCodec(|ttl| ttl.0, |ms| Ok(TtlMs(ms))));

/// The leader's id travels as a `u64`.
pub(super) const LEADER: OptionalValueCodec<ConvertingCodec<NodeId, u64>> = OptionalValueCodec(ConvertingCodec(
    |node| node.0.into(),
    |id| id.try_into().map(NodeId).map_err(|_wide| DecodeError::OutOfBounds { what: "node id" }),
));

layout!(struct ResponseHeader { shard, node, leader: LEADER, term, applied, log_time, map_epoch, hits: Omitted });

/// Leaves a field out, which then has its default.
struct Omitted;

impl<T: Default> CustomFieldCodec<T> for Omitted {
    fn put(&self, _value: &T, _out: &mut impl ByteSink) {}

    fn get(&self, _input: &mut impl ByteSource) -> Result<T, DecodeError> {
        Ok(T::default())
    }
}

layout!(struct FoundKey { content, revision, expires_in: EXPIRES_IN });
layout!(enum ReadConsistency, "consistency" {
    0 => Linearizable,
    1 => Lease,
    2 => Stale { max_staleness: OptionalValueCodec(MILLIS64), min_applied },
});
layout!(enum FreshnessGuarantee, "guarantee" {
    0 => Linearizable,
    1 => Lease,
    2 => Stale { staleness: MILLIS64 },
});

// Rights are checked before a request is forwarded, so `Forbidden` never travels, and nor does `LeadersLost`.
// For `Misplaced`, see `encode_error`.
layout!(enum RequestRefusal, "refusal" {
    1 => NoCluster,
    2 => Bootstrapping { shard },
    3 => NoLeader { shard, waited_ms },
    4 => Overloaded { bound },
    5 => LogFull { node },
    6 => DiskFull { node },
    7 => MemoryFull { node, bound_bytes },
    8 => Stopping { node },
    9 => Halted { node, shard, why: TruncatedU16Text },
    10 => TooStale { node, shard, staleness_ms },
    11 => Behind { node, shard, applied, wanted },
    12 => OldRelease,
    13 => KeyFull { node, bytes_max },
    14 => OverLimit(violation),
    15 => TooLarge { why: TruncatedU16Text },
    16 => Session(error),
    17 => Idempotency(error),
    20 => Restore(refusal),
    21 => OverBudget,
} except Forbidden, Misplaced, LeadersLost);
layout!(enum InflightLimitKind, "bound" { 0 => Proposals, 1 => ProposalBytes, 2 => Reads, 3 => KeyWaits, 4 => Uploads, 5 => LargeReplies, 6 => Locks, 7 => Commits, 8 => ProcessMemory });

layout!(enum UnknownOutcomeCause, "doubt" {
    1 => Deadline { shard, waited_ms },
    2 => LeaderChanged { shard },
    3 => ConnectionLost { node },
    4 => Halted { shard, why: TruncatedU16Text },
    5 => ReplyNotKept,
});

/// A text truncated to fit a `u16` length, even inside a character.
struct TruncatedU16Text;

impl CustomFieldCodec<String> for TruncatedU16Text {
    fn put(&self, text: &String, out: &mut impl ByteSink) {
        out.put_bytes16(&text.as_bytes()[..text.len().min(u16::MAX.into())]);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<String, DecodeError> {
        Ok(String::from_utf8_lossy(&U16PrefixedBytesCodec.get(input)?).into_owned())
    }
}

const CONTENT_OMITTED: u8 = 0;
const CONTENT_VALUE: u8 = 1;
const CONTENT_COLLECTION: u8 = 2;

layout!(struct ShardScanPage { covered_up_to: OptionalValueCodec(KeyNameCodec), applied, log_time, epoch, keys: LIST32 });

/// A bit of the byte that has a scan's database.
const SKIPS_EPHEMERAL: u8 = 0x80;

impl Encode for ScanRequest {
    fn put(&self, out: &mut impl ByteSink) {
        KeyNameCodec.put(&self.from, out);
        KeyNameCodec.put(&self.prefix, out);
        let flags = u8::from(self.with_values) | if self.skips_ephemeral { SKIPS_EPHEMERAL } else { 0 };
        (self.keys_max, self.bytes_max, self.db.number() << 1 | flags).put(out);
    }
}

/// Decodes a scan request, and checks its limits on keys and bytes.
pub(in crate::routing) fn decode_scan_request(input: &mut impl ByteSource) -> Result<ScanRequest, DecodeError> {
    let (from, prefix) = (KeyNameCodec.get(input)?, KeyNameCodec.get(input)?);
    let (keys_max, bytes_max, flags): (_, _, u8) = input.read()?;
    let db = Database::new((flags & !SKIPS_EPHEMERAL) >> 1).ok_or(DecodeError::OutOfBounds { what: "database" })?;
    let (with_values, skips_ephemeral) = (flags & 1 != 0, flags & SKIPS_EPHEMERAL != 0);
    let scan = ScanRequest { db, from, prefix, keys_max, bytes_max, with_values, skips_ephemeral };
    let fits = |max: u32, bound: usize| usize::try_from(max).is_ok_and(|max| max <= bound);
    if !fits(scan.keys_max, limits::PAGE_KEYS_MAX) || !fits(scan.bytes_max, limits::SCAN_PAGE_BYTES_MAX) {
        return Err(DecodeError::OutOfBounds { what: "bound of a scan" });
    }
    Ok(scan)
}

/// Strings are written as nodes of the first release write them.
impl Encode for ListedKey {
    fn put(&self, out: &mut impl ByteSink) {
        KeyNameCodec.put(&self.key, out);
        match (self.kind, &self.content) {
            (_, Some(KeyContent::Value(value))) => (CONTENT_VALUE, value).put(out),
            (ValueType::String, _) => CONTENT_OMITTED.put(out),
            (_, Some(KeyContent::Collection(collection))) => {
                (CONTENT_COLLECTION, collection.encoding(), true).put(out);
                collection.encode_into(out);
            }
            (kind, None) => (CONTENT_COLLECTION, StoredType::without_field_ttls(kind), false).put(out),
        }
        self.revision.put(out);
        EXPIRES_IN.put(&self.expires_in, out);
    }
}

impl Decode for ListedKey {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let key = KeyNameCodec.get(input)?;
        let (kind, content) = match input.read()? {
            CONTENT_OMITTED => (ValueType::String, None),
            CONTENT_VALUE => (ValueType::String, Some(KeyContent::Value(input.read()?))),
            CONTENT_COLLECTION => {
                let (form, is_there): (StoredType, bool) = input.read()?;
                let collection = is_there.then(|| Collection::decode_from(form, input)).transpose()?;
                (form.kind, collection.map(KeyContent::Collection))
            }
            tag => return Err(DecodeError::UnknownTag { what: "content", tag }),
        };
        Ok(Self { key, kind, content, revision: input.read()?, expires_in: EXPIRES_IN.get(input)? })
    }
}
