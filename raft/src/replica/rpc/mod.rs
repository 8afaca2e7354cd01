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
//!   answer          0 done | 2 conflict | 3 vote: a higher one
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
//! [`steadfast_state::entry::TimestampedLogCommands`], 2 `members`.

use std::collections::BTreeSet;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::type_config::alias::{SnapshotMetaOf, StoredMembershipOf};
use steadfast_codec::types::LogPosition;
use steadfast_codec::{
    ByteSink, ByteSource, CustomFieldCodec, DecodeError, Encode, Formatted, OptionalValueCodec, layout,
};
use steadfast_io::snapshot::SnapshotManifest;

use super::types::{
    EncodedEntry, OpenraftTypeConfig, RaftEntry, RaftLogId, RaftMembership, RaftVote, from_raft_vote, to_log_position,
    to_raft_log_id, to_raft_vote,
};

pub mod messages;

pub(crate) type RaftStoredMembership = StoredMembershipOf<OpenraftTypeConfig>;

/// What a log entry holds. The numbers are on the wire and in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum PayloadKind {
    /// Nothing: a new leader's first entry.
    Blank = 0,
    Commands = 1,
    Membership = 2,
}

layout!(enum PayloadKind as u8, "payload", [Self::Blank, Self::Commands, Self::Membership]);

pub(crate) fn split_entry(entry: &RaftEntry) -> (LogPosition, PayloadKind, Bytes) {
    let (kind, bytes) = match &entry.payload {
        EntryPayload::Blank => (PayloadKind::Blank, Bytes::new()),
        EntryPayload::Normal(commands) => (PayloadKind::Commands, commands.0.clone()),
        EntryPayload::Membership(membership) => {
            (PayloadKind::Membership, Formatted(RaftWireFormat, membership).to_bytes())
        }
    };
    (to_log_position(&entry.log_id), kind, bytes)
}

pub(crate) fn join_entry(position: LogPosition, kind: PayloadKind, bytes: Bytes) -> Result<RaftEntry, DecodeError> {
    let payload = match kind {
        PayloadKind::Blank => bytes.expect_end().map(|()| EntryPayload::Blank)?,
        PayloadKind::Commands => EntryPayload::Normal(EncodedEntry(bytes)),
        PayloadKind::Membership => EntryPayload::Membership(RaftWireFormat.decode(bytes)?),
    };
    Ok(RaftEntry { log_id: to_raft_log_id(position), payload })
}

pub(crate) fn snapshot_meta(manifest: &SnapshotManifest) -> Result<SnapshotMetaOf<OpenraftTypeConfig>, DecodeError> {
    let last_membership = RaftWireFormat.decode(manifest.membership.clone())?;
    Ok(SnapshotMetaOf::<OpenraftTypeConfig> { last_log_id: Some(to_raft_log_id(manifest.position)), last_membership })
}

/// The format of Raft's messages and their parts. Most are openraft's types, which cannot implement [`Encode`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct RaftWireFormat;

impl CustomFieldCodec<RaftLogId> for RaftWireFormat {
    fn put(&self, id: &RaftLogId, out: &mut impl ByteSink) {
        to_log_position(id).put(out);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<RaftLogId, DecodeError> {
        input.read().map(to_raft_log_id)
    }
}

impl CustomFieldCodec<RaftVote> for RaftWireFormat {
    fn put(&self, value: &RaftVote, out: &mut impl ByteSink) {
        from_raft_vote(value).put(out);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<RaftVote, DecodeError> {
        input.read().map(to_raft_vote)
    }
}

impl CustomFieldCodec<Vec<RaftEntry>> for RaftWireFormat {
    fn put(&self, entries: &Vec<RaftEntry>, out: &mut impl ByteSink) {
        out.put_len32(entries.len());
        for entry in entries {
            to_log_position(&entry.log_id).put(out);
            match &entry.payload {
                EntryPayload::Blank => (PayloadKind::Blank, Bytes::new()).put(out),
                EntryPayload::Normal(commands) => (PayloadKind::Commands, &commands.0).put(out),
                EntryPayload::Membership(members) => {
                    (PayloadKind::Membership, Formatted(Self, members).to_bytes()).put(out);
                }
            }
        }
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<Vec<RaftEntry>, DecodeError> {
        let count: u32 = input.read()?;
        (0..count).map(|_| join_entry(input.read()?, input.read()?, input.read()?)).collect()
    }
}

impl CustomFieldCodec<RaftMembership> for RaftWireFormat {
    fn put(&self, members: &RaftMembership, out: &mut impl ByteSink) {
        let configs = members.get_joint_config();
        u8::try_from(configs.len()).expect("a membership joins two configurations").put(out);
        configs.iter().for_each(|config| config.put(out));
        members.nodes().map(|(id, _node)| id).collect::<Vec<_>>().put(out);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<RaftMembership, DecodeError> {
        let configs: Vec<_> = (0..input.read::<u8>()?).map(|_| decode_replica_ids(input)).collect::<Result<_, _>>()?;
        if configs.iter().any(BTreeSet::is_empty) {
            return Err(DecodeError::invalid("a configuration without voters"));
        }
        RaftMembership::new(configs, decode_replica_ids(input)?)
            .map_err(|error| DecodeError::invalid(error.to_string()))
    }
}

/// The encoding of a membership in a snapshot's manifest.
impl CustomFieldCodec<RaftStoredMembership> for RaftWireFormat {
    fn put(&self, stored: &RaftStoredMembership, out: &mut impl ByteSink) {
        OptionalValueCodec(Self).put(stored.log_id(), out);
        self.put(stored.membership(), out);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<RaftStoredMembership, DecodeError> {
        Ok(RaftStoredMembership::new(OptionalValueCodec(Self).get(input)?, self.get(input)?))
    }
}

fn decode_replica_ids(input: &mut impl ByteSource) -> Result<BTreeSet<u64>, DecodeError> {
    let count = usize::from(input.read::<u16>()?);
    let ids: BTreeSet<u64> = input.read_items(count)?;
    if ids.len() < count {
        return Err(DecodeError::invalid("a replica twice in a membership"));
    }
    Ok(ids)
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, BytesMut};
    use openraft::raft::{
        AppendEntriesRequest, SnapshotResponse, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse,
        VoteRequest, VoteResponse,
    };
    use proptest::prelude::*;
    use steadfast_codec::types::{GroupId, LeaderTerm, NodeId, ReplicaId, ShardId, Vote};

    use super::messages::bodies::*;
    use super::messages::*;
    use super::*;

    const TO: ReplicaId = ReplicaId(2 << 32 | 1);

    fn to_hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn make_log_id(term: u64, node: u32, index: u64) -> RaftLogId {
        let leader = ReplicaId::new(NodeId(node), 1);
        to_raft_log_id(LogPosition { term: LeaderTerm { number: term, leader }, index })
    }

    fn make_vote(term: u64, committed: bool) -> RaftVote {
        let leader = ReplicaId::new(NodeId(1), 1);
        to_raft_vote(Vote { term: LeaderTerm { number: term, leader }, committed })
    }

    fn joint_membership() -> RaftMembership {
        let configs = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([3, 4])];
        RaftMembership::new_with_defaults(configs, [9])
    }

    fn sample_entries() -> Vec<RaftEntry> {
        let entry = |index, payload| RaftEntry { log_id: make_log_id(5, 1, index), payload };
        vec![
            entry(7, EntryPayload::Blank),
            entry(8, EntryPayload::Normal(EncodedEntry(Bytes::from_static(b"put")))),
            entry(9, EntryPayload::Membership(joint_membership())),
        ]
    }

    fn sample_append_request() -> AppendEntriesRequest<OpenraftTypeConfig> {
        AppendEntriesRequest {
            vote: make_vote(5, true),
            prev_log_id: Some(make_log_id(4, 2, 6)),
            entries: sample_entries(),
            leader_commit: None,
        }
    }

    fn sample_manifest() -> SnapshotManifest {
        let mut membership = BytesMut::new();
        let stored = RaftStoredMembership::new(Some(make_log_id(4, 2, 6)), joint_membership());
        RaftWireFormat.put(&stored, &mut membership);
        SnapshotManifest {
            group: GroupId::first_attempt(ShardId(1)),
            position: to_log_position(&make_log_id(5, 1, 9)),
            membership: membership.freeze(),
            chunks: 3,
            bytes: 100,
            hash: 7,
        }
    }

    #[track_caller]
    fn assert_request_round_trips<M: Clone + std::fmt::Debug>(message: &M)
    where
        RaftWireFormat: CustomFieldCodec<M>,
    {
        let (to, again) = decode_request::<M>(encode_request(TO, message)).unwrap();
        assert_eq!(to, TO);
        // Not every message of openraft's can be compared.
        assert_eq!(format!("{again:?}"), format!("{message:?}"));
    }

    #[track_caller]
    fn assert_response_round_trips<M: Clone + std::fmt::Debug>(message: &M)
    where
        RaftWireFormat: CustomFieldCodec<M>,
    {
        let bytes = encode_response(message);
        let again = decode_response::<M>(bytes.clone()).unwrap();
        assert_eq!(format!("{again:?}"), format!("{message:?}"));
        let mut longer = BytesMut::from(&bytes[..]);
        longer.put_u8(0);
        decode_response::<M>(longer.freeze()).unwrap_err();
        let mut newer = BytesMut::from(&bytes[..]);
        newer[0] = 2;
        decode_response::<M>(newer.freeze()).unwrap_err();
    }

    #[test]
    fn every_raft_message_round_trips() {
        assert_request_round_trips(&sample_append_request());
        for leadership_transfer_from in [None, Some(make_vote(5, true))] {
            let (vote, last_log_id) = (make_vote(6, false), Some(make_log_id(5, 1, 9)));
            assert_request_round_trips(&VoteRequest { vote, last_log_id, leadership_transfer_from });
        }
        assert_request_round_trips(&TransferLeaderRequest::<OpenraftTypeConfig>::new(
            make_vote(5, true),
            TO.0,
            Some(make_log_id(5, 1, 9)),
        ));
        assert_request_round_trips(&SnapshotBeginRequest {
            transfer: 3,
            vote: make_vote(5, true),
            manifest: sample_manifest(),
        });
        assert_request_round_trips(&SnapshotChunkPush { transfer: 3, number: 1, bytes: Bytes::from_static(b"chunk") });
        assert_request_round_trips(&SnapshotFinishRequest { transfer: 3 });
        assert_response_round_trips(&());
        assert_response_round_trips(&AppendResponse::Success);
        assert_response_round_trips(&AppendResponse::Conflict);
        assert_response_round_trips(&AppendResponse::HigherVote(make_vote(9, false)));
        assert_response_round_trips(&VoteResponse::<OpenraftTypeConfig>::new(
            make_vote(6, false),
            Some(make_log_id(5, 1, 9)),
            true,
        ));
        assert_response_round_trips::<TransferLeaderResponse<OpenraftTypeConfig>>(&Ok(()));
        let (expected, actual) = (make_vote(5, true), make_vote(6, false));
        let changed = TransferLeaderError::VoteChanged { expected, actual };
        assert_response_round_trips::<TransferLeaderResponse<OpenraftTypeConfig>>(&Err(changed));
        let behind = TransferLeaderError::LogNotFlushed { expected: Some(make_log_id(5, 1, 9)), actual: None };
        assert_response_round_trips::<TransferLeaderResponse<OpenraftTypeConfig>>(&Err(behind));
        assert_response_round_trips(&SnapshotResponse::<OpenraftTypeConfig>::new(make_vote(5, true)));
    }

    #[test]
    fn append_request_matches_golden_bytes() {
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
        assert_eq!(to_hex(&encode_request(TO, &sample_append_request())), expected.concat());
    }

    #[test]
    fn other_raft_messages_match_golden_bytes() {
        let leadership_transfer_from = Some(make_vote(5, true));
        let vote = VoteRequest { vote: make_vote(6, false), last_log_id: None, leadership_transfer_from };
        let to = "010000000200000001";
        let six = "0000000000000006000000010000000100";
        assert_eq!(to_hex(&encode_request(TO, &vote)), [to, six, "0001"].concat());
        let granted = VoteResponse::<OpenraftTypeConfig>::new(make_vote(6, false), None, true);
        assert_eq!(to_hex(&encode_response(&granted)), ["01", six, "0100"].concat());
        let transfer = TransferLeaderRequest::<OpenraftTypeConfig>::new(make_vote(6, false), 9, None);
        assert_eq!(to_hex(&encode_request(TO, &transfer)), [to, six, "000000000000000900"].concat());
        let higher = AppendResponse::HigherVote(make_vote(6, false));
        assert_eq!(to_hex(&encode_response(&higher)), ["0103", six].concat());
        assert_eq!(to_hex(&encode_response(&AppendResponse::Success)), "0100");
        assert_eq!(to_hex(&encode_response(&AppendResponse::Conflict)), "0102");
        let chunk = SnapshotChunkPush { transfer: 3, number: 1, bytes: Bytes::from_static(b"c") };
        let expected = [to, "0000000000000003", "0000000000000001", "0000000163"];
        assert_eq!(to_hex(&encode_request(TO, &chunk)), expected.concat());
        let manifest = SnapshotManifest { membership: Bytes::from_static(b"m"), ..sample_manifest() };
        let begin = SnapshotBeginRequest { transfer: 3, vote: make_vote(6, false), manifest };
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
        assert_eq!(to_hex(&encode_request(TO, &begin)), expected.concat());
    }

    #[test]
    fn entry_payload_is_encoded_without_copying() {
        let bytes = Bytes::from(vec![3; 100_000]);
        let payload = EntryPayload::Normal(EncodedEntry(bytes.clone()));
        let entry = RaftEntry { log_id: make_log_id(5, 1, 8), payload };
        let (position, kind, split) = split_entry(&entry);
        assert_eq!((position.index, kind), (8, PayloadKind::Commands));
        assert_eq!(split.as_ptr(), bytes.as_ptr());
        assert_eq!(join_entry(position, kind, split).unwrap(), entry);
    }

    #[test]
    fn decoding_refuses_impossible_raft_memberships() {
        let twice = [1, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1];
        CustomFieldCodec::<RaftMembership>::get(&RaftWireFormat, &mut Bytes::copy_from_slice(&twice)).unwrap_err();
        let no_voters = [1, 0, 0, 0, 0];
        CustomFieldCodec::<RaftMembership>::get(&RaftWireFormat, &mut Bytes::copy_from_slice(&no_voters)).unwrap_err();
        let voter_without_node = [1, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0];
        CustomFieldCodec::<RaftMembership>::get(&RaftWireFormat, &mut Bytes::copy_from_slice(&voter_without_node))
            .unwrap_err();
        let blank_with_bytes = join_entry(LogPosition::default(), PayloadKind::Blank, "x".into());
        blank_with_bytes.unwrap_err();
    }

    #[test]
    fn manifest_converts_to_openraft_snapshot_meta() {
        let meta = snapshot_meta(&sample_manifest()).unwrap();
        assert_eq!(meta.last_log_id, Some(make_log_id(5, 1, 9)));
        assert_eq!(meta.last_membership, RaftStoredMembership::new(Some(make_log_id(4, 2, 6)), joint_membership()));
        // What a state that has seen no membership writes.
        let mut bytes = BytesMut::new();
        RaftWireFormat.put(&RaftStoredMembership::default(), &mut bytes);
        let none = CustomFieldCodec::<RaftStoredMembership>::get(&RaftWireFormat, &mut bytes.freeze()).unwrap();
        assert_eq!(none, RaftStoredMembership::default());
    }

    fn decode_as_every_message(bytes: &Bytes) {
        drop(decode_request::<AppendEntriesRequest<OpenraftTypeConfig>>(bytes.clone()));
        drop(decode_request::<VoteRequest<OpenraftTypeConfig>>(bytes.clone()));
        drop(decode_request::<TransferLeaderRequest<OpenraftTypeConfig>>(bytes.clone()));
        drop(decode_request::<SnapshotBeginRequest>(bytes.clone()));
        drop(decode_request::<SnapshotChunkPush>(bytes.clone()));
        drop(decode_request::<SnapshotFinishRequest>(bytes.clone()));
        drop(decode_response::<AppendResponse>(bytes.clone()));
        drop(decode_response::<VoteResponse<OpenraftTypeConfig>>(bytes.clone()));
        drop(decode_response::<TransferLeaderResponse<OpenraftTypeConfig>>(bytes.clone()));
        drop(decode_response::<SnapshotResponse<OpenraftTypeConfig>>(bytes.clone()));
        drop(CustomFieldCodec::<RaftStoredMembership>::get(&RaftWireFormat, &mut bytes.clone()));
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_as_raft_messages_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut versioned = vec![1];
            versioned.extend_from_slice(&bytes);
            decode_as_every_message(&bytes.into());
            decode_as_every_message(&versioned.into());
        }

        #[test]
        fn decoding_a_damaged_append_request_never_panics(at in 0_usize..280, value in any::<u8>(), cut in 0_usize..281) {
            let mut bytes = encode_request(TO, &sample_append_request()).to_vec();
            let len = bytes.len();
            bytes[at % len] = value;
            bytes.truncate(cut.max(1));
            decode_as_every_message(&bytes.into());
        }
    }
}
