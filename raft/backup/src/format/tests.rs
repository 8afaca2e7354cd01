use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

fn small_file(release: ReleaseVersion) -> Vec<u8> {
    let (state, mut encoder) = (ShardStateMachine::default(), BackupEncoder::default());
    let header = BackupHeader { cluster: ClusterId(7), release, taken_at: LogTime(9), shards: 1 };
    let blocks = [BackupBlock::Header(header), BackupBlock::Shard(BackedUpShard::of(ShardId::META, &state))];
    let blocks = blocks.into_iter().chain(compress(&state).map(BackupBlock::Content)).chain([BackupBlock::End]);
    blocks.flat_map(|block| encoder.encode(&block)).collect()
}

fn check(file: &[u8], piece_bytes: usize) -> Result<BackupSummary, BackupFileError> {
    let mut decoder = BackupDecoder::default();
    for piece in file.chunks(piece_bytes) {
        decoder.feed(piece);
        while decoder.next_block()?.is_some() {}
    }
    decoder.finish()
}

/// These bytes are on users' disks.
#[test]
fn backup_header_matches_golden_bytes() {
    let header =
        [&b"stdf-bak\0\x01\0\0\0\x21\x01"[..], &7_u128.to_be_bytes(), b"\0\0\0\x03\0\0\0\0\0\0\0\x09\0\0\0\x01"]
            .concat();
    let checksum = xxhash_rust::xxh3::xxh3_64(&header[14..]).to_be_bytes();
    assert!(small_file(ReleaseVersion::V0_3).starts_with(&[&header[..], &checksum].concat()));
}

#[test]
fn backup_decoder_finds_every_flipped_bit_truncation_and_addition() {
    let file = small_file(ReleaseVersion::V0_3);
    assert_eq!(check(&file, 1).map(|it| it.file_bytes), Ok(file.len() as u64));
    for len in 0..file.len() {
        assert_eq!(check(&file[..len], 7), Err(BackupFileError::Truncated { offset: len as u64 }));
        for bit in 0..8 {
            let mut flipped = file.clone();
            flipped[len] ^= 1 << bit;
            assert!(check(&flipped, 64).is_err(), "bit {bit} of byte {len}");
        }
        assert!(check(&[&file, &file[..=len]].concat(), 64).is_err());
    }
}

#[test]
fn backup_of_a_later_release_is_refused() {
    let later = ReleaseVersion::parse("9.0").expect("it has both numbers");
    assert_eq!(check(&small_file(later), 64), Err(BackupFileError::TooNew("9.0".to_owned())));
    assert_eq!(check(b"stdf-bak\0\x02", 64), Err(BackupFileError::TooNew("format 2".to_owned())));
}

#[test]
fn backup_decompression_survives_random_changes_within_its_bound() {
    let valid = compress(&ShardStateMachine::default()).next().expect("it has a header");
    let mut random = StdRng::seed_from_u64(steadfast_sim::test_seed());
    for _ in 0..steadfast_sim::test_rounds(3_000) {
        let mut changed = valid.to_vec();
        for _ in 0..random.random_range(1..4) {
            changed[random.random_range(0..valid.len())] = random.random();
        }
        assert!(decompress(&changed).is_none_or(|content| content.len() <= CONTENT_BYTES_MAX));
    }
}
