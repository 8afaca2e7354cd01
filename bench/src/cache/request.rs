//! What a cache is asked, and how that is said in the protocols of Redis and memcached.
//!
//! A value is a piece of noise whose position depends on the key and on the value's length. So a hit can be checked
//! without remembering what was written, and no server can compress the values.

use std::io::Write;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::numbers::VALUE_BYTES_MAX;

/// The letters that spell the 64 bits of a key. No key is shorter.
const KEY_LETTERS: usize = 11;
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
/// The number of places at which a value can begin.
const NOISE_POSITIONS: usize = 8 << 20;
const HASH_FIELDS: [(&str, &str); 5] = [
    ("field0", "value-0000"),
    ("field1", "value-0001"),
    ("field2", "value-0002"),
    ("field3", "value-0003"),
    ("field4", "value-0004"),
];
pub(super) const HASH_BYTES: usize = HASH_FIELDS.len() * (HASH_FIELDS[0].0.len() + HASH_FIELDS[0].1.len());

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CacheOperation {
    Get,
    Set,
    /// Sets a key that is absent.
    Add,
    /// Sets a key that is present.
    Replace,
    Delete,
    /// Sets the five fields of a hash, which memcached does not have.
    SetHash,
    Expire,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CacheRequest {
    pub(super) operation: CacheOperation,
    /// A number whose bits are evenly scattered.
    pub(super) key: u64,
    pub(super) key_bytes: usize,
    /// For a read, this is the size of the value to store after a miss. Nothing is stored if it is zero.
    pub(super) value_bytes: usize,
    /// Zero means that the key does not expire.
    pub(super) ttl_s: u64,
}

#[derive(Debug)]
pub(super) struct ValueNoise(Vec<u8>);

/// Scatters the bits of a number, as SplitMix64 does. No two numbers give the same result.
pub(super) fn scatter(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

/// Returns the remainder of `number`, as an index among `count` things.
pub(super) fn index_among(number: u64, count: usize) -> usize {
    usize::try_from(number % count as u64).expect("it is less than the count")
}

impl ValueNoise {
    pub(super) fn new() -> Self {
        let mut bytes = vec![0; NOISE_POSITIONS + VALUE_BYTES_MAX];
        SmallRng::seed_from_u64(0).fill(&mut bytes[..]);
        Self(bytes)
    }

    pub(super) fn value(&self, key: u64, value_bytes: usize) -> &[u8] {
        &self.0[index_among(scatter(key ^ value_bytes as u64), NOISE_POSITIONS)..][..value_bytes]
    }

    pub(super) fn is_value_of(&self, key: u64, value: &[u8]) -> bool {
        value.len() <= VALUE_BYTES_MAX && self.value(key, value.len()) == value
    }
}

impl CacheRequest {
    pub(super) fn payload_bytes(&self) -> usize {
        self.key_bytes.max(KEY_LETTERS) + self.value_bytes
    }

    fn push_key(&self, out: &mut Vec<u8>) {
        out.resize(out.len() + self.key_bytes.saturating_sub(KEY_LETTERS), b'k');
        out.extend((0..KEY_LETTERS).map(|at| ALPHABET[index_among(self.key >> (6 * at), ALPHABET.len())]));
    }

    pub(super) fn encode_for_redis(&self, noise: &ValueNoise, out: &mut Vec<u8>) {
        let begin = |out: &mut Vec<u8>, name: &str, further_count: usize| {
            let (count, key_bytes) = (2 + further_count, self.key_bytes.max(KEY_LETTERS));
            push_text(out, format_args!("*{count}\r\n${}\r\n{name}\r\n${key_bytes}\r\n", name.len()));
            self.push_key(out);
            out.extend_from_slice(b"\r\n");
        };
        let push_ttl = |out: &mut Vec<u8>| {
            let digits = self.ttl_s.checked_ilog10().unwrap_or(0) + 1;
            push_text(out, format_args!("${digits}\r\n{}\r\n", self.ttl_s));
        };
        let set = |out: &mut Vec<u8>, condition: &[&[u8]]| {
            begin(out, "SET", 1 + condition.len() + if self.ttl_s == 0 { 0 } else { 2 });
            push_bulk(out, noise.value(self.key, self.value_bytes));
            condition.iter().for_each(|word| push_bulk(out, word));
            if self.ttl_s != 0 {
                push_bulk(out, b"EX");
                push_ttl(out);
            }
        };
        match self.operation {
            CacheOperation::Get => begin(out, "GET", 0),
            CacheOperation::Set => set(out, &[]),
            CacheOperation::Add => set(out, &[b"NX"]),
            CacheOperation::Replace => set(out, &[b"XX"]),
            CacheOperation::Delete => begin(out, "DEL", 0),
            CacheOperation::SetHash => {
                begin(out, "HSET", 2 * HASH_FIELDS.len());
                for (field, value) in HASH_FIELDS {
                    push_bulk(out, field.as_bytes());
                    push_bulk(out, value.as_bytes());
                }
            }
            CacheOperation::Expire => {
                begin(out, "EXPIRE", 1);
                push_ttl(out);
            }
        }
    }

    pub(super) fn encode_for_memcached(&self, noise: &ValueNoise, out: &mut Vec<u8>) {
        let (name, has_value) = match self.operation {
            CacheOperation::Get => ("get ", false),
            CacheOperation::Delete => ("delete ", false),
            CacheOperation::Set => ("set ", true),
            CacheOperation::Add => ("add ", true),
            CacheOperation::Replace => ("replace ", true),
            CacheOperation::SetHash | CacheOperation::Expire => unreachable!("memcached is not filled with hashes"),
        };
        out.extend_from_slice(name.as_bytes());
        self.push_key(out);
        if has_value {
            push_text(out, format_args!(" 0 {} {}\r\n", self.ttl_s, self.value_bytes));
            out.extend_from_slice(noise.value(self.key, self.value_bytes));
        }
        out.extend_from_slice(b"\r\n");
    }
}

fn push_text(out: &mut Vec<u8>, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("a vector takes all");
}

fn push_bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    push_text(out, format_args!("${}\r\n", bytes.len()));
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::redis::encode_command;

    #[test]
    fn a_request_has_the_same_key_and_value_in_both_protocols() {
        let noise = ValueNoise::new();
        let add = CacheRequest { operation: CacheOperation::Add, key: 1, key_bytes: 13, value_bytes: 5, ttl_s: 600 };
        let (mut redis, mut memcached, value) = (Vec::new(), Vec::new(), noise.value(1, 5));
        add.encode_for_redis(&noise, &mut redis);
        add.encode_for_memcached(&noise, &mut memcached);
        assert_eq!(redis, encode_command(&[b"SET", b"kkBAAAAAAAAAA", value, b"NX", b"EX", b"600"]));
        assert_eq!(memcached, [b"add kkBAAAAAAAAAA 0 600 5\r\n", value, b"\r\n"].concat());
    }

    #[test]
    fn a_value_that_is_cut_or_of_another_key_is_wrong() {
        let noise = ValueNoise::new();
        let value = noise.value(scatter(1), 100);
        assert!(noise.is_value_of(scatter(1), value));
        assert!(!noise.is_value_of(scatter(1), &value[..99]) && !noise.is_value_of(scatter(2), value));
    }
}
