//! The bytes on disk are a promise: these tests fail when they change.

use super::super::batch::{HEADER_BYTES, SegmentId, WalBatchBuffer, WalBatchHeader, read_segment_checksum_seed};
use super::super::record::{GroupLogMetadata, WalRecord, decode_records};
use super::*;
use crate::wal::secret::ChecksumSeed;

/// Checks that a record has exactly these bytes, reads back, and is no longer than it says.
#[track_caller]
fn assert_golden_bytes(record: &WalRecord, golden: &str) {
    let mut bytes = Vec::new();
    record.encode(&mut bytes);
    assert_eq!(to_hex(&bytes), golden.replace([' ', '\n'], ""));
    let bytes = Bytes::from(bytes);
    assert_eq!(decode_records(&bytes).as_deref(), Some(std::slice::from_ref(record)));
    assert!(bytes.len() <= record.encoded_bytes_max(), "{} <= {}", bytes.len(), record.encoded_bytes_max());
    for len in 1..bytes.len() {
        assert_eq!(decode_records(&bytes.slice(..len)), None, "cut to {len}");
    }
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The group `s3#2`.
fn sample_group() -> GroupId {
    GroupId { shard: ShardId(3), attempt: 2 }
}

const GROUP: &str = "0200000003000000";
/// The term and the position `7@5.1`.
const TERM: &str = "0500000000000000 0100000001000000";
const AT: &str = "0500000000000000 0100000001000000 0700000000000000";

#[test]
fn wal_record_encodings_are_stable() {
    let position = log_position(5, 7);
    assert_golden_bytes(&WalRecord::Truncate(sample_group(), None), &format!("03 {GROUP} 00"));
    assert_golden_bytes(&WalRecord::Truncate(sample_group(), Some(9)), &format!("03 {GROUP} 01 0900000000000000"));
    assert_golden_bytes(&WalRecord::Purge(sample_group(), None), &format!("04 {GROUP} 00"));
    assert_golden_bytes(&WalRecord::Purge(sample_group(), Some(position)), &format!("04 {GROUP} 01 {AT}"));
    assert_golden_bytes(&WalRecord::Floor(sample_group(), position), &format!("05 {GROUP} {AT}"));
    assert_golden_bytes(&WalRecord::Vote(sample_group(), vote_in_term(5)), &format!("06 {GROUP} {TERM} 00"));
    let vote = Vote { committed: true, ..vote_in_term(5) };
    assert_golden_bytes(&WalRecord::Vote(sample_group(), vote), &format!("06 {GROUP} {TERM} 01"));
    assert_golden_bytes(&WalRecord::Committed(sample_group(), Some(position)), &format!("07 {GROUP} 01 {AT}"));
    assert_golden_bytes(&WalRecord::Committed(sample_group(), None), &format!("07 {GROUP} 00"));
    assert_golden_bytes(&WalRecord::Reset(sample_group(), position), &format!("09 {GROUP} {AT}"));
    assert_golden_bytes(&WalRecord::Drop(sample_group()), &format!("0a {GROUP}"));
    assert_golden_bytes(&WalRecord::Close(ChecksumSeed([0xab; 16])), &format!("0b {}", "ab".repeat(16)));
}

#[test]
fn wal_entry_and_raft_state_encodings_are_stable() {
    let membership = WalEntryPayload::Membership(Bytes::from_static(&[1]));
    let blank = LogEntry { position: log_position(5, 9), payload: WalEntryPayload::Blank };
    let entries = vec![text_entry(5, 7, "ab"), LogEntry { position: log_position(5, 8), payload: membership }, blank];
    let golden = format!(
        "{GROUP} 0700000000000000 03000000
         {TERM} 01 02000000 6162  {TERM} 02 01000000 01  {TERM} 00 00000000"
    );
    let entries: Arc<[LogEntry]> = entries.into();
    assert_golden_bytes(&WalRecord::Append(sample_group(), Arc::clone(&entries)), &format!("02 {golden}"));
    assert_golden_bytes(&WalRecord::Replace(sample_group(), 7, entries), &format!("08 {golden}"));
    let none = "00 00 00 00 0000000000000000 0000000000000000";
    assert_golden_bytes(&WalRecord::State(sample_group(), GroupLogMetadata::default()), &format!("01 {GROUP} {none}"));
    let position = Some(log_position(5, 7));
    let (committed, purged, floor) = (position, position, position);
    let state = GroupLogMetadata { vote: Some(vote_in_term(5)), committed, purged, floor, start: 8, next: 9 };
    let golden = format!("01 {GROUP} 01 {TERM} 00 01 {AT} 01 {AT} 01 {AT} 0800000000000000 0900000000000000");
    assert_golden_bytes(&WalRecord::State(sample_group(), state), &golden);
}

#[test]
fn wal_refuses_unknown_record_types() {
    for bytes in [&[0; 9][..], &[12; 9], &[0xff; 64]] {
        assert_eq!(decode_records(&Bytes::from_static(bytes)), None);
    }
    let mut bytes = Vec::new();
    WalRecord::Append(sample_group(), [text_entry(5, 7, "")].into()).encode(&mut bytes);
    let kind = bytes.len() - 5;
    bytes[kind] = 3;
    assert_eq!(decode_records(&bytes.into()), None, "a kind of payload that nobody writes");
}

fn sample_header() -> WalBatchHeader {
    WalBatchHeader {
        directory: DirectoryId(0x1122),
        segment: SegmentId(2),
        offset: 0x3000,
        boot: BootNumber(4),
        sequence: WalSequence(5),
        synced: WalSequence(3),
        oldest_needed: SegmentId(1),
        blocks: 0,
        len: 0,
        payload_crc: 0,
    }
}

#[test]
fn wal_header_encoding_is_stable() {
    let secret = ChecksumSeed(*b"0123456789abcdef");
    let mut buffer = WalBatchBuffer::default();
    buffer.begin_batch();
    buffer.push(&WalRecord::Drop(sample_group()));
    buffer.seal(sample_header(), secret, 4096);
    let bytes = buffer.sealed_bytes().to_vec();
    assert_eq!(bytes.len(), 4096);
    let golden = "736677616c0d0a01 22110000000000000000000000000000 0200000000000000
        0030000000000000 0400000000000000 0500000000000000 0300000000000000 0100000000000000
        01000000 09000000";
    let golden = golden.replace([' ', '\n'], "");
    assert_eq!(to_hex(&bytes[..HEADER_BYTES - 8]), golden);
    // As zlib computes them: crc32(secret + payload), crc32(secret + header[..84]).
    assert_eq!(to_hex(&bytes[HEADER_BYTES - 8..HEADER_BYTES]), "51e89517fc57493c");
    assert_eq!(to_hex(&bytes[HEADER_BYTES..HEADER_BYTES + 9]), format!("0a{GROUP}"));
    assert!(bytes[HEADER_BYTES + 9..].iter().all(|&byte| byte == 0));
}

#[test]
fn wal_batch_verifies_only_with_its_own_checksum_seed() {
    let secret = ChecksumSeed(*b"0123456789abcdef");
    let mut buffer = WalBatchBuffer::default();
    buffer.begin_segment_head(secret, 0x10000);
    buffer.push(&WalRecord::Append(sample_group(), [sized_entry(1, 0, 5000)].into()));
    buffer.seal(sample_header(), secret, 8192);
    let bytes = buffer.sealed_bytes().to_vec();
    assert_eq!(read_segment_checksum_seed(&bytes), Some(secret));
    assert_eq!(to_hex(&bytes[HEADER_BYTES + 16..HEADER_BYTES + 24]), "0000010000000000");
    let read = WalBatchHeader::parse_unverified(&bytes).expect("it is a header");
    assert_eq!((read.sequence, read.blocks, read.disk_bytes()), (WalSequence(5), 2, 8192));
    assert!(WalBatchHeader::has_valid_checksum(&bytes, secret));
    let payload = read.verified_payload(&bytes, secret).expect("it is whole");
    assert_eq!(decode_records(&Bytes::copy_from_slice(&payload[24..])).expect("they decode").len(), 1);
    let other = ChecksumSeed([0; 16]);
    assert!(!WalBatchHeader::has_valid_checksum(&bytes, other) && read.verified_payload(&bytes, other).is_none());
    for i in 0..HEADER_BYTES {
        let mut bytes = bytes.clone();
        bytes[i] ^= 1;
        let accepted =
            WalBatchHeader::parse_unverified(&bytes).is_some() && WalBatchHeader::has_valid_checksum(&bytes, secret);
        assert!(!accepted, "byte {i} is not covered");
    }
    for i in (HEADER_BYTES..HEADER_BYTES + read.len as usize).step_by(97) {
        let mut bytes = bytes.clone();
        bytes[i] ^= 1;
        assert_eq!(read.verified_payload(&bytes, secret), None, "byte {i} is not covered");
    }
}
