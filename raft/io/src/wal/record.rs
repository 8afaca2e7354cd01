//! Records: the payload of batches. Every integer is little-endian.
//!
//! ```text
//! tag (1 byte), group (8 bytes), body
//!   1 state      vote, committed, purged, floor, start, next
//!   2 append     index, count, (term, kind, len, payload)*
//!   3 truncate   after
//!   4 purge      purged
//!   5 floor      floor
//!   6 vote       vote
//!   7 committed  committed
//!   8 replace    as append
//!   9 reset      purged
//!  10 drop
//!  11 close      secret of the next segment; this one has no group
//! ```
//!
//! Optional parts have a byte 0 or 1 before them. The kind of a payload is 0 blank, 1 normal,
//! 2 membership.

use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::types::{GroupId, LogPosition, Vote};
use steadfast_codec::{ByteSink, ByteSource, Decode, DecodeError, Encode, LittleEndian, layout};

use super::secret::ChecksumSeed;
use super::{LogEntry, WalEntryPayload};

/// What the log holds of a group besides its entries.
///
/// Entries `start..next` are on disk. Raft asks only for those above `purged`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct GroupLogMetadata {
    /// The vote, kept even when the group is dropped.
    pub(super) vote: Option<Vote>,
    /// The last commit position from Raft. A hint: it may lag.
    pub(super) committed: Option<LogPosition>,
    pub(super) purged: Option<LogPosition>,
    /// The position of the older of the group's two snapshots. Entries above it stay on disk.
    pub(super) floor: Option<LogPosition>,
    /// The index of the first entry that is kept on disk.
    pub(super) start: u64,
    /// The index that the next entry will have.
    pub(super) next: u64,
}

/// One change to what the log holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum WalRecord {
    /// In a segment's head: the group's metadata at that point of the log.
    State(GroupId, GroupLogMetadata),
    /// Entries at the end of the group's log. Never empty.
    Append(GroupId, Arc<[LogEntry]>),
    /// Entries with a higher index (all, if `None`) are no longer part of the log.
    Truncate(GroupId, Option<u64>),
    /// Raft needs no entries up to this position; `None` undoes all purges, at startup.
    Purge(GroupId, Option<LogPosition>),
    /// Snapshots need no entries up to this position.
    Floor(GroupId, LogPosition),
    Vote(GroupId, Vote),
    /// The group's last committed position, as far as is known.
    Committed(GroupId, Option<LogPosition>),
    /// All entries of the group, from the given index; they supersede the earlier records.
    Replace(GroupId, u64, Arc<[LogEntry]>),
    /// The log is empty and continues after this position, which counts as purged.
    Reset(GroupId, LogPosition),
    /// The group is dropped, except for its vote.
    Drop(GroupId),
    /// The next segment's checksum seed. The last record of a segment.
    Close(ChecksumSeed),
}

const APPEND: u8 = 2;
const REPLACE: u8 = 8;

/// Fixed bytes of an append or replace record.
const ENTRIES_BYTES: usize = 1 + 8 + 8 + 4;
/// Bytes of an entry beside its payload.
const ENTRY_BYTES: usize = 16 + 1 + 4;

pub(super) fn entry_bytes(entry: &LogEntry) -> usize {
    ENTRY_BYTES + entry.payload.bytes().len()
}

impl WalRecord {
    pub(super) fn group(&self) -> Option<GroupId> {
        match self {
            Self::State(group, _)
            | Self::Append(group, _)
            | Self::Truncate(group, _)
            | Self::Purge(group, _)
            | Self::Floor(group, _)
            | Self::Vote(group, _)
            | Self::Committed(group, _)
            | Self::Replace(group, ..)
            | Self::Reset(group, _)
            | Self::Drop(group) => Some(*group),
            Self::Close(_) => None,
        }
    }

    /// Returns the bytes that the record takes at most; for entries, exactly.
    pub(super) fn encoded_bytes_max(&self) -> usize {
        match self {
            Self::Append(_, entries) | Self::Replace(_, _, entries) => {
                ENTRIES_BYTES + entries.iter().map(entry_bytes).sum::<usize>()
            }
            Self::State(..) => STATE_BYTES_MAX,
            Self::Truncate(..)
            | Self::Purge(..)
            | Self::Floor(..)
            | Self::Vote(..)
            | Self::Committed(..)
            | Self::Reset(..)
            | Self::Drop(_)
            | Self::Close(_) => SMALL_BYTES_MAX,
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let out = &mut LittleEndian(out);
        match self {
            Self::State(group, state) => (1_u8, group, state).put(out),
            Self::Append(group, entries) => {
                (APPEND, group, entries.first().map_or(0, |entry| entry.position.index)).put(out);
                out.put_list32(entries.iter());
            }
            Self::Truncate(group, after) => (3_u8, group, after).put(out),
            Self::Purge(group, purged) => (4_u8, group, purged).put(out),
            Self::Floor(group, floor) => (5_u8, group, floor).put(out),
            Self::Vote(group, vote) => (6_u8, group, vote).put(out),
            Self::Committed(group, committed) => (7_u8, group, committed).put(out),
            Self::Replace(group, from, entries) => {
                (REPLACE, group, from).put(out);
                out.put_list32(entries.iter());
            }
            Self::Reset(group, purged) => (9_u8, group, purged).put(out),
            Self::Drop(group) => (10_u8, group).put(out),
            Self::Close(secret) => (11_u8, secret).put(out),
        }
    }
}

impl Decode for WalRecord {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        Ok(match input.read()? {
            1 => Self::State(input.read()?, input.read()?),
            APPEND => Self::Append(input.read()?, get_entries(input)?.1),
            3 => Self::Truncate(input.read()?, input.read()?),
            4 => Self::Purge(input.read()?, input.read()?),
            5 => Self::Floor(input.read()?, input.read()?),
            6 => Self::Vote(input.read()?, input.read()?),
            7 => Self::Committed(input.read()?, input.read()?),
            REPLACE => {
                let (group, (from, entries)) = (input.read()?, get_entries(input)?);
                Self::Replace(group, from, entries)
            }
            9 => Self::Reset(input.read()?, input.read()?),
            10 => Self::Drop(input.read()?),
            11 => Self::Close(input.read()?),
            tag => return Err(DecodeError::UnknownTag { what: "record", tag }),
        })
    }
}

layout!(struct GroupLogMetadata { vote, committed, purged, floor, start, next });

/// Encodes an entry without its index, which follows from its place in the record.
impl Encode for LogEntry {
    fn put(&self, out: &mut impl ByteSink) {
        let kind: u8 = match self.payload {
            WalEntryPayload::Blank => 0,
            WalEntryPayload::Normal(_) => 1,
            WalEntryPayload::Membership(_) => 2,
        };
        (self.position.term, kind).put(out);
        out.put_bytes32(self.payload.bytes());
    }
}

/// Reads the first index and the entries of an append or replace record.
fn get_entries(input: &mut impl ByteSource) -> Result<(u64, Arc<[LogEntry]>), DecodeError> {
    let (from, count): (u64, u32) = input.read()?;
    let entries = (0..u64::from(count)).map(|i| {
        let (term, kind, bytes): (_, u8, Bytes) = input.read()?;
        let payload = match kind {
            0 if bytes.is_empty() => WalEntryPayload::Blank,
            1 => WalEntryPayload::Normal(bytes),
            2 => WalEntryPayload::Membership(bytes),
            tag => return Err(DecodeError::UnknownTag { what: "payload", tag }),
        };
        Ok(LogEntry { position: LogPosition { term, index: from + i }, payload })
    });
    Ok((from, entries.collect::<Result<_, _>>()?))
}

/// Skips an append or replace record.
fn skip_entries(input: &mut impl ByteSource) -> Result<(), DecodeError> {
    input.skip(ENTRIES_BYTES - size_of::<u32>())?;
    for _ in 0..input.read::<u32>()? {
        input.skip(ENTRY_BYTES - size_of::<u32>())?;
        let len: u32 = input.read()?;
        input.skip(len as usize)?;
    }
    Ok(())
}

/// Decodes all records of a batch's payload (in a segment's head: those after the checksum seed). `None` if they are
/// malformed despite a valid checksum.
pub(super) fn decode_records(payload: &Bytes) -> Option<Vec<WalRecord>> {
    let mut input = LittleEndian(payload.clone());
    let mut records = Vec::new();
    while !input.remaining_bytes().is_empty() {
        records.push(input.read().ok()?);
    }
    Some(records)
}

/// Collects the entries of `group` in a payload into `found`; each truncates what `found` held from its index on.
/// `None` if the records are malformed, as in [`decode_records`].
pub(super) fn collect_group_entries(payload: &Bytes, group: GroupId, found: &mut Vec<LogEntry>) -> Option<()> {
    let mut input = LittleEndian(payload.clone());
    while let Some((tag, rest)) = input.remaining_bytes().split_first() {
        // Most of a batch belongs to other groups.
        if [APPEND, REPLACE].contains(tag) && !rest.starts_with(&group.to_bits().to_le_bytes()) {
            skip_entries(&mut input).ok()?;
        } else if let WalRecord::Append(_, entries) | WalRecord::Replace(_, _, entries) = input.read().ok()? {
            let from = entries.first().map_or(0, |entry| entry.position.index);
            found.truncate(found.partition_point(|entry| entry.position.index < from));
            found.extend_from_slice(&entries);
        }
    }
    Some(())
}

/// Most bytes of a record without entries: a tag, a group, a byte and a position.
const SMALL_BYTES_MAX: usize = 1 + 8 + 1 + 24;
pub(super) const STATE_BYTES_MAX: usize = 1 + 8 + (1 + 17) + 3 * (1 + 24) + 8 + 8;
