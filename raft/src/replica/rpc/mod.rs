//! The wire format of Raft RPCs.
//!
//! ```text
//! request   1 | to u64 | message          answer   1 | message
//!
//! vote      term u64 | replica u64 | committed u8
//! log id    term u64 | replica u64 | index u64
//! ?x        0, or 1 | x
//! entry     log id | kind u8 | length u32 | payload
//! members   configs u8 | (count u16 | id u64 ...) ... | nodes u16 | id u64 ...
//!
//! append            vote | ?log id before | ?log id committed | count u32 | entry ...
//!   answer          0 done | 1 ?log id: done so far | 2 conflict | 3 vote: a higher one
//! vote, pre-vote    vote | ?log id last | transfer u8
//!   answer          vote | granted u8 | ?log id last
//! transfer leader   vote | replica u64 | ?log id last
//!   answer          0 | 1 vote expected, vote | 2 ?log id expected, ?log id
//! snapshot begin    transfer u64 | vote | manifest                         answered by nothing
//!          chunk    transfer u64 | number u64 | bytes                      answered by nothing
//!          finish   transfer u64                                           answered by a vote
//! manifest  group u64 | log id | chunks u64 | bytes u64 | hash u128 | length u32 | membership
//! ```
//!
//! `to` is the target replica: a replica that came back under another id must not accept messages
//! for its old id. Payloads are sent as they are: kind 0 is blank, 1 an encoded
//! [`steadfast_state::entry::Entry`], 2 `members`.

use std::collections::BTreeSet;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::type_config::alias::{SnapshotMetaOf, StoredMembershipOf};
use steadfast_codec::types::LogPosition;
use steadfast_codec::{DecodeError, Encode, Format, Formatted, Optional, Sink, Source, layout};

use super::types::{
    EncodedEntry, RaftEntry, RaftLogId, RaftMembership, RaftVote, Types, log_id, position,
    raft_vote, vote,
};
use crate::snapshot::Manifest;

pub mod messages;

/// openraft's membership, and the entry that set it.
pub type RaftStoredMembership = StoredMembershipOf<Types>;

/// What a log entry holds. The numbers are on the wire and in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum PayloadKind {
    /// Nothing: a new leader's first entry.
    Blank = 0,
    /// Commands.
    Commands = 1,
    /// A membership.
    Membership = 2,
}

layout!(enum PayloadKind as u8, "payload", [Self::Blank, Self::Commands, Self::Membership]);

/// Splits an entry into its position, payload kind and payload bytes.
pub fn split_entry(entry: &RaftEntry) -> (LogPosition, PayloadKind, Bytes) {
    let (kind, bytes) = match &entry.payload {
        EntryPayload::Blank => (PayloadKind::Blank, Bytes::new()),
        EntryPayload::Normal(commands) => (PayloadKind::Commands, commands.0.clone()),
        EntryPayload::Membership(membership) => {
            (PayloadKind::Membership, Formatted(Rpc, membership).to_bytes())
        }
    };
    (position(&entry.log_id), kind, bytes)
}

/// Puts an entry together again.
pub fn join_entry(
    position: LogPosition,
    kind: PayloadKind,
    bytes: Bytes,
) -> Result<RaftEntry, DecodeError> {
    let payload = match kind {
        PayloadKind::Blank => bytes.end().map(|()| EntryPayload::Blank)?,
        PayloadKind::Commands => EntryPayload::Normal(EncodedEntry(bytes)),
        PayloadKind::Membership => EntryPayload::Membership(Rpc.decode(bytes)?),
    };
    Ok(RaftEntry { log_id: log_id(position), payload })
}

/// Returns openraft's metadata for a snapshot.
pub fn snapshot_meta(manifest: &Manifest) -> Result<SnapshotMetaOf<Types>, DecodeError> {
    let last_membership = Rpc.decode(manifest.membership.clone())?;
    Ok(SnapshotMetaOf::<Types> { last_log_id: Some(log_id(manifest.position)), last_membership })
}

/// The format of Raft's messages and their parts. Most are openraft's types, which cannot implement [`Encode`].
#[derive(Clone, Copy, Debug)]
pub struct Rpc;

impl Format<RaftLogId> for Rpc {
    fn put(&self, id: &RaftLogId, out: &mut impl Sink) {
        position(id).put(out);
    }

    fn get(&self, input: &mut impl Source) -> Result<RaftLogId, DecodeError> {
        input.read().map(log_id)
    }
}

impl Format<RaftVote> for Rpc {
    fn put(&self, value: &RaftVote, out: &mut impl Sink) {
        vote(value).put(out);
    }

    fn get(&self, input: &mut impl Source) -> Result<RaftVote, DecodeError> {
        input.read().map(raft_vote)
    }
}

impl Format<Vec<RaftEntry>> for Rpc {
    fn put(&self, entries: &Vec<RaftEntry>, out: &mut impl Sink) {
        out.len32(entries.len());
        for entry in entries {
            position(&entry.log_id).put(out);
            match &entry.payload {
                EntryPayload::Blank => (PayloadKind::Blank, Bytes::new()).put(out),
                EntryPayload::Normal(commands) => (PayloadKind::Commands, &commands.0).put(out),
                EntryPayload::Membership(members) => {
                    (PayloadKind::Membership, Formatted(Self, members).to_bytes()).put(out);
                }
            }
        }
    }

    fn get(&self, input: &mut impl Source) -> Result<Vec<RaftEntry>, DecodeError> {
        let count: u32 = input.read()?;
        (0..count).map(|_| join_entry(input.read()?, input.read()?, input.read()?)).collect()
    }
}

impl Format<RaftMembership> for Rpc {
    fn put(&self, members: &RaftMembership, out: &mut impl Sink) {
        let configs = members.get_joint_config();
        u8::try_from(configs.len()).expect("a membership joins two configurations").put(out);
        configs.iter().for_each(|config| config.put(out));
        members.nodes().map(|(id, _node)| id).collect::<Vec<_>>().put(out);
    }

    fn get(&self, input: &mut impl Source) -> Result<RaftMembership, DecodeError> {
        let configs = (0..input.read::<u8>()?).map(|_| get_ids(input)).collect::<Result<_, _>>()?;
        RaftMembership::new(configs, get_ids(input)?)
            .map_err(|error| DecodeError::invalid(error.to_string()))
    }
}

/// The form in snapshots' manifests.
impl Format<RaftStoredMembership> for Rpc {
    fn put(&self, stored: &RaftStoredMembership, out: &mut impl Sink) {
        Optional(Self).put(stored.log_id(), out);
        self.put(stored.membership(), out);
    }

    fn get(&self, input: &mut impl Source) -> Result<RaftStoredMembership, DecodeError> {
        Ok(RaftStoredMembership::new(Optional(Self).get(input)?, self.get(input)?))
    }
}

fn get_ids(input: &mut impl Source) -> Result<BTreeSet<u64>, DecodeError> {
    let count = usize::from(input.read::<u16>()?);
    let ids: BTreeSet<u64> = input.items(count)?;
    if ids.len() < count {
        return Err(DecodeError::invalid("a replica twice in a membership"));
    }
    Ok(ids)
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, BytesMut};
    use openraft::raft::{
        AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderError,
        TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
    };
    use proptest::prelude::*;
    use steadfast_codec::types::{GroupId, NodeId, ReplicaId, ShardId, Term, Vote};

    use super::messages::*;
    use super::*;

    const TO: ReplicaId = ReplicaId(2 << 32 | 1);

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn id(term: u64, node: u32, index: u64) -> RaftLogId {
        let leader = ReplicaId::new(NodeId(node), 1);
        log_id(LogPosition { term: Term { number: term, leader }, index })
    }

    fn voted(term: u64, committed: bool) -> RaftVote {
        let leader = ReplicaId::new(NodeId(1), 1);
        raft_vote(Vote { term: Term { number: term, leader }, committed })
    }

    fn joint() -> RaftMembership {
        let configs = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([3, 4])];
        RaftMembership::new_with_defaults(configs, [9])
    }

    fn entries() -> Vec<RaftEntry> {
        let entry = |index, payload| RaftEntry { log_id: id(5, 1, index), payload };
        vec![
            entry(7, EntryPayload::Blank),
            entry(8, EntryPayload::Normal(EncodedEntry(Bytes::from_static(b"put")))),
            entry(9, EntryPayload::Membership(joint())),
        ]
    }

    fn append() -> AppendEntriesRequest<Types> {
        AppendEntriesRequest {
            vote: voted(5, true),
            prev_log_id: Some(id(4, 2, 6)),
            entries: entries(),
            leader_commit: None,
        }
    }

    fn manifest() -> Manifest {
        let mut membership = BytesMut::new();
        let stored = RaftStoredMembership::new(Some(id(4, 2, 6)), joint());
        Rpc.put(&stored, &mut membership);
        Manifest {
            group: GroupId::first(ShardId(1)),
            position: position(&id(5, 1, 9)),
            membership: membership.freeze(),
            chunks: 3,
            bytes: 100,
            hash: 7,
        }
    }

    #[track_caller]
    fn check_request<M: std::fmt::Debug>(message: &M)
    where
        Rpc: Format<M>,
    {
        let (to, again) = decode_request::<M>(encode_request(TO, message)).unwrap();
        assert_eq!(to, TO);
        // Not every message of openraft's can be compared.
        assert_eq!(format!("{again:?}"), format!("{message:?}"));
    }

    #[track_caller]
    fn check_answer<M: std::fmt::Debug>(message: &M)
    where
        Rpc: Format<M>,
    {
        let bytes = encode_answer(message);
        let again = decode_answer::<M>(bytes.clone()).unwrap();
        assert_eq!(format!("{again:?}"), format!("{message:?}"));
        let mut longer = BytesMut::from(&bytes[..]);
        longer.put_u8(0);
        decode_answer::<M>(longer.freeze()).unwrap_err();
        let mut newer = BytesMut::from(&bytes[..]);
        newer[0] = 2;
        decode_answer::<M>(newer.freeze()).unwrap_err();
    }

    #[test]
    fn every_message_comes_back_as_it_was() {
        check_request(&append());
        check_request(&VoteRequest {
            vote: voted(6, false),
            last_log_id: None,
            leadership_transfer: true,
        });
        check_request(&TransferLeaderRequest::<Types>::new(
            voted(5, true),
            TO.0,
            Some(id(5, 1, 9)),
        ));
        check_request(&SnapshotBegin { transfer: 3, vote: voted(5, true), manifest: manifest() });
        check_request(&SnapshotChunk {
            transfer: 3,
            number: 1,
            bytes: Bytes::from_static(b"chunk"),
        });
        check_request(&SnapshotFinish { transfer: 3 });
        check_answer(&());
        check_answer(&AppendEntriesResponse::<Types>::Success);
        check_answer(&AppendEntriesResponse::<Types>::PartialSuccess(Some(id(5, 1, 8))));
        check_answer(&AppendEntriesResponse::<Types>::Conflict);
        check_answer(&AppendEntriesResponse::<Types>::HigherVote(voted(9, false)));
        check_answer(&VoteResponse::<Types>::new(voted(6, false), Some(id(5, 1, 9)), true));
        check_answer::<TransferLeaderResponse<Types>>(&Ok(()));
        let (expected, actual) = (voted(5, true), voted(6, false));
        let changed = TransferLeaderError::VoteChanged { expected, actual };
        check_answer::<TransferLeaderResponse<Types>>(&Err(changed));
        let behind =
            TransferLeaderError::LogNotFlushed { expected: Some(id(5, 1, 9)), actual: None };
        check_answer::<TransferLeaderResponse<Types>>(&Err(behind));
        check_answer(&SnapshotResponse::<Types>::new(voted(5, true)));
    }

    #[test]
    fn an_append_has_these_bytes() {
        let expected = [
            "01",                                                 // version
            "0000000200000001",                                   // to
            "0000000000000005000000010000000101",                 // vote
            "01000000000000000400000002000000010000000000000006", // before
            "00",                                                 // committed
            "00000003",                                           // entries
            "000000000000000500000001000000010000000000000007",   // 7@5.1
            "0000000000",                                         // blank
            "000000000000000500000001000000010000000000000008",   // 8@5.1
            "0100000003707574",                                   // commands
            "000000000000000500000001000000010000000000000009",   // 9@5.1
            "0200000057",                                         // membership
            "02",                                                 // configurations
            "0003",
            "000000000000000100000000000000020000000000000003",
            "0002",
            "00000000000000030000000000000004",
            "0005",
            "00000000000000010000000000000002000000000000000300000000000000040000000000000009",
        ];
        assert_eq!(hex(&encode_request(TO, &append())), expected.concat());
    }

    #[test]
    fn the_other_messages_have_these_bytes() {
        let vote =
            VoteRequest { vote: voted(6, false), last_log_id: None, leadership_transfer: true };
        let to = "010000000200000001";
        let six = "0000000000000006000000010000000100";
        assert_eq!(hex(&encode_request(TO, &vote)), [to, six, "0001"].concat());
        let granted = VoteResponse::<Types>::new(voted(6, false), None, true);
        assert_eq!(hex(&encode_answer(&granted)), ["01", six, "0100"].concat());
        let transfer = TransferLeaderRequest::<Types>::new(voted(6, false), 9, None);
        assert_eq!(hex(&encode_request(TO, &transfer)), [to, six, "000000000000000900"].concat());
        let higher = AppendEntriesResponse::<Types>::HigherVote(voted(6, false));
        assert_eq!(hex(&encode_answer(&higher)), ["0103", six].concat());
        let chunk = SnapshotChunk { transfer: 3, number: 1, bytes: Bytes::from_static(b"c") };
        let expected = [to, "0000000000000003", "0000000000000001", "0000000163"];
        assert_eq!(hex(&encode_request(TO, &chunk)), expected.concat());
        let manifest = Manifest { membership: Bytes::from_static(b"m"), ..manifest() };
        let begin = SnapshotBegin { transfer: 3, vote: voted(6, false), manifest };
        let expected = [
            to,
            "0000000000000003",
            six,
            "0000000100000001",
            "000000000000000500000001000000010000000000000009",
            "0000000000000003",
            "0000000000000064",
            "00000000000000000000000000000007",
            "000000016d",
        ];
        assert_eq!(hex(&encode_request(TO, &begin)), expected.concat());
    }

    #[test]
    fn commands_are_sent_as_they_are() {
        let bytes = Bytes::from(vec![3; 100_000]);
        let payload = EntryPayload::Normal(EncodedEntry(bytes.clone()));
        let entry = RaftEntry { log_id: id(5, 1, 8), payload };
        let (position, kind, split) = split_entry(&entry);
        assert_eq!((position.index, kind), (8, PayloadKind::Commands));
        assert_eq!(split.as_ptr(), bytes.as_ptr());
        assert_eq!(join_entry(position, kind, split).unwrap(), entry);
    }

    #[test]
    fn impossible_memberships_are_refused() {
        let twice = [1, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1];
        Format::<RaftMembership>::get(&Rpc, &mut Bytes::copy_from_slice(&twice)).unwrap_err();
        let no_voters = [1, 0, 0, 0, 0];
        Format::<RaftMembership>::get(&Rpc, &mut Bytes::copy_from_slice(&no_voters)).unwrap_err();
        let voter_without_node = [1, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0];
        Format::<RaftMembership>::get(&Rpc, &mut Bytes::copy_from_slice(&voter_without_node))
            .unwrap_err();
        let blank_with_bytes = join_entry(LogPosition::default(), PayloadKind::Blank, "x".into());
        blank_with_bytes.unwrap_err();
    }

    #[test]
    fn a_manifest_tells_openraft_what_it_wants_to_know() {
        let meta = snapshot_meta(&manifest()).unwrap();
        assert_eq!(meta.last_log_id, Some(id(5, 1, 9)));
        assert_eq!(meta.last_membership, RaftStoredMembership::new(Some(id(4, 2, 6)), joint()));
        // What a state that has seen no membership writes.
        let mut bytes = BytesMut::new();
        Rpc.put(&RaftStoredMembership::default(), &mut bytes);
        let none = Format::<RaftStoredMembership>::get(&Rpc, &mut bytes.freeze()).unwrap();
        assert_eq!(none, RaftStoredMembership::default());
    }

    fn decode_everything(bytes: &Bytes) {
        drop(decode_request::<AppendEntriesRequest<Types>>(bytes.clone()));
        drop(decode_request::<VoteRequest<Types>>(bytes.clone()));
        drop(decode_request::<TransferLeaderRequest<Types>>(bytes.clone()));
        drop(decode_request::<SnapshotBegin>(bytes.clone()));
        drop(decode_request::<SnapshotChunk>(bytes.clone()));
        drop(decode_request::<SnapshotFinish>(bytes.clone()));
        drop(decode_answer::<AppendEntriesResponse<Types>>(bytes.clone()));
        drop(decode_answer::<VoteResponse<Types>>(bytes.clone()));
        drop(decode_answer::<TransferLeaderResponse<Types>>(bytes.clone()));
        drop(decode_answer::<SnapshotResponse<Types>>(bytes.clone()));
        drop(Format::<RaftStoredMembership>::get(&Rpc, &mut bytes.clone()));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut versioned = vec![1];
            versioned.extend_from_slice(&bytes);
            decode_everything(&bytes.into());
            decode_everything(&versioned.into());
        }

        #[test]
        fn a_damaged_append_never_panics(at in 0_usize..280, value in any::<u8>(), cut in 0_usize..281) {
            let mut bytes = encode_request(TO, &append()).to_vec();
            let len = bytes.len();
            bytes[at % len] = value;
            bytes.truncate(cut.max(1));
            decode_everything(&bytes.into());
        }
    }
}
