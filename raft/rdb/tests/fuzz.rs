//! A seeded fuzz test: values of every encoding, damaged at random.

use crc::{CRC_32_ISCSI, Crc};
use steadfast_rdb::{DumpPayload, RdbCollectionEncoding, RdbCollectionItem, RdbStringLimits};

const LIMITS: RdbStringLimits = RdbStringLimits { string_bytes_max: 100, compact_bytes_max: 200 };

/// A type and its value on each line, in hexadecimal. Those that Redis 7.0 writes are its own.
fn valid_values() -> impl Iterator<Item = Vec<u8>> {
    include_str!("values.txt").lines().map(|line| {
        let byte = |at| u8::from_str_radix(&line[at..at + 2], 16).expect("hexadecimal");
        (0..line.len()).step_by(2).map(byte).collect()
    })
}

fn decode_items(body: &[u8]) -> Option<Vec<RdbCollectionItem>> {
    let sealed = DumpPayload::append_footer(body.to_vec(), 12);
    let payload = DumpPayload::parse(&sealed).filter(|it| it.is_intact).expect("it was sealed");
    let (rdb_type, mut decoder) = payload.type_and_decoder(LIMITS)?;
    let mut items = Vec::new();
    let collect = |item| {
        items.extend(Some(item).filter(|item| *item != RdbCollectionItem::ProducerIds));
        Ok(())
    };
    RdbCollectionEncoding::new(rdb_type, false)?.read(&mut decoder, collect).ok()?;
    decoder.is_empty().then_some(items)
}

#[test]
fn rdb_value_is_parsed_only_if_it_is_complete() {
    for value in valid_values() {
        let items = decode_items(&value).unwrap_or_else(|| panic!("{value:02x?} is valid"));
        assert!(!items.is_empty() && !items.contains(&RdbCollectionItem::Oversized), "{items:?}");
        for len in 0..value.len() {
            assert_eq!(decode_items(&value[..len]), None, "{len} bytes of {value:02x?}");
        }
    }
}

/// Replicas of different releases must agree on each of them, so these numbers must not change.
#[test]
fn rdb_parser_verdicts_on_fuzzed_values_are_unchanged() {
    // xorshift64*, because a library's sequence may change.
    let mut state = 0x5eed_u64;
    let mut random = |below: usize| {
        state ^= state >> 12;
        state ^= state << 25;
        state ^= state >> 27;
        usize::try_from(state.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33).expect("31 bits") % below
    };
    let mut item_counts = Vec::new();
    for value in valid_values() {
        for _ in 0..2_000 {
            let mut value = value.clone();
            for _ in 0..=random(3) {
                let at = 1 + random(value.len() - 1);
                let byte = [0, 1, 2, 0x40, 0x80, 0x81, 0xc3, 0xff, random(256)][random(9)];
                value[at] = u8::try_from(byte).expect("a byte");
            }
            item_counts.push(decode_items(&value).map_or(0, |items| 1 + items.len().to_le_bytes()[0]));
        }
    }
    let accepted = item_counts.iter().filter(|count| **count != 0).count();
    assert_eq!((accepted, Crc::<u32>::new(&CRC_32_ISCSI).checksum(&item_counts)), (21_059, 2_616_453_550));
}
