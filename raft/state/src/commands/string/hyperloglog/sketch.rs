//! The 16,384 registers of a HyperLogLog, in Redis's format.
//!
//! ```text
//!   "HYLL" | 0 dense, 1 sparse | 3 unused bytes | cached count u64, stale if its top bit is set | registers
//!
//!   dense    6 bits for each register, least significant first                             little-endian
//!   sparse   runs:  00nnnnnn  n + 1 zeros   01nnnnnn nnnnnnnn  the same   1rrrrrnn  n + 1 times rank r + 1
//! ```
//!
//! # Invariants
//!
//! 1. The same elements give the same registers and the same estimate as in Redis.
//! 2. Any string either decodes or is refused: clients can change a sketch with `SETRANGE`.
//! 3. Writes use integers only. The estimate uses only what IEEE 754 rounds exactly, so all machines agree on it.

use std::f64::consts::LN_2;

use crate::failure::{Failure, FailureKind};

const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The highest value (rank) of a register: that of a hash whose bits above the register's index are all zero.
const RANK_MAX: u8 = 51;
const RANK_BITS: usize = 6;
const RANK_MASK: u8 = (1 << RANK_BITS) - 1;

const HEADER_BYTES: usize = 16;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const STALE_COUNT: u64 = 1 << 63;
const DENSE_BYTES: usize = REGISTERS * RANK_BITS / 8;
/// Longest sparse HyperLogLog that is written: Redis's default.
const SPARSE_BYTES_MAX: usize = 3_000;
/// Highest rank that a run of the sparse form can hold, and the most registers in such a run.
const SPARSE_RANK_MAX: u8 = 32;
const SPARSE_RUN_MAX: usize = 4;

const NOT_A_SKETCH: Failure =
    Failure::from_static(FailureKind::WrongType, "Key is not a valid HyperLogLog string value.");
const CORRUPTED: Failure = Failure::custom("INVALIDOBJ Corrupted HLL object detected");

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum HyperLogLog {
    /// Index and rank of the registers that are not zero, by index.
    Sparse(Vec<(usize, u8)>),
    /// All registers, packed as they are stored.
    Dense(Vec<u8>),
}

impl Default for HyperLogLog {
    fn default() -> Self {
        Self::Sparse(Vec::new())
    }
}

impl HyperLogLog {
    pub(super) fn decode(value: &[u8]) -> Result<Self, Failure> {
        let (header, body) = value.split_at_checked(HEADER_BYTES).ok_or(NOT_A_SKETCH)?;
        match header.strip_prefix(b"HYLL") {
            Some([DENSE, ..]) if body.len() == DENSE_BYTES => Ok(Self::Dense(body.to_vec())),
            Some([SPARSE, ..]) => Ok(Self::Sparse(decode_sparse(body).ok_or(CORRUPTED)?)),
            _ => Err(NOT_A_SKETCH),
        }
    }

    pub(super) fn into_dense(self) -> Vec<u8> {
        match self {
            Self::Dense(packed) => packed,
            Self::Sparse(registers) => pack_dense(&registers),
        }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let (encoding, body) = match self {
            Self::Dense(packed) => (DENSE, packed),
            Self::Sparse(registers) => match encode_sparse(&registers) {
                Some(runs) => (SPARSE, runs),
                None => (DENSE, pack_dense(&registers)),
            },
        };
        [&b"HYLL"[..], &[encoding, 0, 0, 0], &STALE_COUNT.to_le_bytes(), &body].concat()
    }

    /// Adds an element, and returns whether a register changed.
    pub(super) fn add(&mut self, element: &[u8]) -> bool {
        let hash = murmur64a(element);
        let index = usize::try_from(hash % REGISTERS as u64).expect("14 bits");
        let rank = u8::try_from((hash >> INDEX_BITS).trailing_zeros() + 1).expect("at most 65");
        self.raise_register(index, rank.min(RANK_MAX))
    }

    pub(super) fn merge(&mut self, other: &Self) {
        if let (Self::Dense(packed), Self::Dense(others)) = (&mut *self, other) {
            for (group, other) in packed.as_chunks_mut::<3>().0.iter_mut().zip(others.as_chunks::<3>().0) {
                let (own, other) = (unpack_group(*group), unpack_group(*other));
                *group = pack_group(std::array::from_fn(|at| own[at].max(other[at])));
            }
        } else {
            other.for_each_nonzero(|index, rank| _ = self.raise_register(index, rank));
        }
    }

    /// Returns the improved raw estimate of Ertl, "New cardinality estimation algorithms for HyperLogLog sketches".
    #[expect(clippy::cast_possible_truncation, reason = "it saturates if all registers are full")]
    pub(super) fn estimate(&self) -> i64 {
        let all = REGISTERS as f64;
        let mut counts = [0_u32; RANK_MAX as usize + 1];
        self.for_each_nonzero(|_, rank| counts[usize::from(rank.min(RANK_MAX))] += 1);
        let counts = counts.map(f64::from);
        let empty = all - counts.iter().sum::<f64>();
        let [_, between @ .., full] = counts;
        let sum = between.iter().rfold(all * hll_tau_correction(1.0 - full / all), |sum, it| (sum + it) / 2.0);
        (0.5 / LN_2 * all * all / (sum + all * hll_sigma_correction(empty / all))).round() as i64
    }

    fn for_each_nonzero(&self, mut visit: impl FnMut(usize, u8)) {
        match self {
            Self::Sparse(registers) => registers.iter().for_each(|&(at, rank)| visit(at, rank)),
            Self::Dense(packed) => {
                let registers = packed.as_chunks::<3>().0.iter().copied().flat_map(unpack_group).enumerate();
                registers.filter(|(_, rank)| *rank != 0).for_each(|(at, rank)| visit(at, rank));
            }
        }
    }

    /// Raises a register to `rank`, and returns whether it was lower.
    fn raise_register(&mut self, index: usize, rank: u8) -> bool {
        match self {
            Self::Dense(packed) if rank <= get_register(packed, index) => return false,
            Self::Dense(packed) => set_register(packed, index, rank),
            Self::Sparse(registers) => {
                match registers.binary_search_by_key(&index, |(index, _)| *index) {
                    Ok(at) if rank <= registers[at].1 => return false,
                    Ok(at) => registers[at].1 = rank,
                    Err(at) => registers.insert(at, (index, rank)),
                }
                // Keeps insertions cheap. Hashed registers take more than a byte each, so these would not fit.
                if SPARSE_BYTES_MAX < registers.len() {
                    *self = Self::Dense(pack_dense(registers));
                }
            }
        }
        true
    }
}

/// Four registers share three bytes. Returns the offset of the three that hold register `index`, their value, and the
/// register's shift in that value.
fn locate_register(packed: &[u8], index: usize) -> (usize, u32, usize) {
    let at = index / 4 * 3;
    (at, u32::from_le_bytes([packed[at], packed[at + 1], packed[at + 2], 0]), index % 4 * RANK_BITS)
}

/// Returns the four registers that share three bytes.
fn unpack_group([low, middle, high]: [u8; 3]) -> [u8; 4] {
    [low & RANK_MASK, (low >> 6 | middle << 2) & RANK_MASK, (middle >> 4 | high << 4) & RANK_MASK, high >> 2]
}

fn pack_group([first, second, third, fourth]: [u8; 4]) -> [u8; 3] {
    [first | second << 6, second >> 2 | third << 4, third >> 4 | fourth << 2]
}

fn get_register(packed: &[u8], index: usize) -> u8 {
    let (_, bits, shift) = locate_register(packed, index);
    (bits >> shift).to_le_bytes()[0] & RANK_MASK
}

fn set_register(packed: &mut [u8], index: usize, rank: u8) {
    let (at, bits, shift) = locate_register(packed, index);
    let bits = bits & !(u32::from(RANK_MASK) << shift) | u32::from(rank) << shift;
    packed[at..at + 3].copy_from_slice(&bits.to_le_bytes()[..3]);
}

fn pack_dense(registers: &[(usize, u8)]) -> Vec<u8> {
    let mut packed = vec![0; DENSE_BYTES];
    registers.iter().for_each(|&(index, rank)| set_register(&mut packed, index, rank));
    packed
}

/// Decodes the sparse form. Returns `None` unless the runs cover exactly all registers.
fn decode_sparse(mut runs: &[u8]) -> Option<Vec<(usize, u8)>> {
    let (mut registers, mut next) = (Vec::new(), 0);
    while next < REGISTERS {
        let first = *runs.split_off_first()?;
        next += 1 + match first {
            ..0x40 => usize::from(first),
            0x40..0x80 => usize::from(first & 0x3f) << 8 | usize::from(*runs.split_off_first()?),
            0x80.. => {
                let (rank, more) = ((first >> 2 & 0x1f) + 1, usize::from(first & 3));
                registers.extend((next..=next + more).map(|index| (index, rank)));
                more
            }
        };
    }
    (next == REGISTERS && runs.is_empty()).then_some(registers)
}

/// Encodes the sparse form. Returns `None` if the registers need the dense form.
fn encode_sparse(registers: &[(usize, u8)]) -> Option<Vec<u8>> {
    let put_zeros = |out: &mut Vec<u8>, count| match u16::try_from(count).expect("14 bits") {
        0 => {}
        count @ 1..=0x40 => out.push((count - 1).to_le_bytes()[0]),
        count => out.extend((0x4000 | (count - 1)).to_be_bytes()),
    };
    let (mut out, mut next) = (Vec::new(), 0);
    let equal = registers.chunk_by(|left, right| (left.0 + 1, left.1) == *right);
    for run in equal.flat_map(|equal| equal.chunks(SPARSE_RUN_MAX)) {
        let (index, rank) = run[0];
        if SPARSE_RANK_MAX < rank {
            return None;
        }
        put_zeros(&mut out, index - next);
        out.push(0x80 | (rank - 1) << 2 | u8::try_from(run.len() - 1).expect("2 bits"));
        next = index + run.len();
    }
    put_zeros(&mut out, REGISTERS - next);
    (HEADER_BYTES + out.len() <= SPARSE_BYTES_MAX).then_some(out)
}

/// How many terms of the sigma and tau corrections' series are summed. Later ones are too small to change a sum.
const TERMS: usize = 64;

/// Corrects for the fraction `x` of empty registers: `x + sum of x^(2^k) * 2^(k-1)`, for k from 1.
fn hll_sigma_correction(x: f64) -> f64 {
    let terms = std::iter::successors(Some((x * x, 1.0)), |(x, weight)| Some((x * x, weight * 2.0)));
    terms.take(TERMS).fold(x, |sum, (power, weight)| sum + power * weight)
}

/// Corrects for the fraction `1 - x` of full registers: `(1 - x - sum of (1 - x^(2^-k))^2 * 2^-k) / 3`.
fn hll_tau_correction(x: f64) -> f64 {
    let terms = std::iter::successors(Some((x, 1.0)), |(x, weight)| Some((x.sqrt(), weight / 2.0)));
    let terms = terms.skip(1).map(|(root, weight)| (1.0 - root) * (1.0 - root) * weight);
    terms.take(TERMS).fold(1.0 - x, |rest, term| rest - term) / 3.0
}

/// MurmurHash64A, with Redis's seed.
fn murmur64a(bytes: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    let multiply = |arg: u64| arg.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let fold = |arg: u64| arg ^ arg >> 47;
    let (args, tail) = bytes.as_chunks();
    let mixed = args.iter().map(|arg| multiply(fold(multiply(u64::from_le_bytes(*arg)))));
    let tail = tail.iter().rev().map(|byte| u64::from(*byte)).reduce(|arg, byte| arg << 8 | byte);
    let start = SEED ^ multiply(bytes.len() as u64);
    fold(multiply(fold(mixed.chain(tail).fold(start, |hash, arg| multiply(hash ^ arg)))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::SeededRng;

    fn sketch_of_range(numbers: std::ops::Range<u32>) -> HyperLogLog {
        let mut sketch = HyperLogLog::default();
        numbers.for_each(|number| _ = sketch.add(format!("user:{number}").as_bytes()));
        sketch
    }

    /// The CRC-32 of `GET` after one `PFADD`, and `PFCOUNT`, both of Redis 7.0.15.
    #[test]
    fn hyperloglog_bytes_and_counts_match_redis() {
        for (elements, checksum, count) in [
            (0, 0x1eab_ee9c, 0),
            (3, 0xd393_8235, 3),
            (1_000, 0xbfa1_b4be, 1_007),
            (2_500, 0x6671_47cf, 2_513),
            (50_000, 0x299d_ed89, 49_499),
        ] {
            let value = sketch_of_range(0..elements).encode();
            assert_eq!(crc32fast::hash(&value), checksum, "{elements}");
            assert_eq!(HyperLogLog::decode(&value).unwrap().estimate(), count);
        }
    }

    #[test]
    fn hyperloglog_merging_equals_adding_in_both_encodings() {
        for (middle, end) in [(10, 20), (10, 9_000), (8_990, 9_000), (5_000, 10_000)] {
            let mut merged = sketch_of_range(0..middle);
            merged.merge(&sketch_of_range(middle - 5..end));
            assert!(merged.encode() == sketch_of_range(0..end).encode(), "{middle} {end}");
        }
    }

    #[test]
    fn a_group_holds_any_rank_in_any_place() {
        for (index, rank) in (0..4).flat_map(|index| (0..=RANK_MASK).map(move |rank| (index, rank))) {
            let (mut group, mut ranks) = ([0_u8; 3], [0_u8; 4]);
            set_register(&mut group, index, rank);
            ranks[index] = rank;
            assert_eq!((unpack_group(group), pack_group(ranks)), (ranks, group));
        }
    }

    #[test]
    fn high_register_value_makes_a_hyperloglog_dense() {
        let registers = vec![(REGISTERS - 1, SPARSE_RANK_MAX + 1)];
        let value = HyperLogLog::Sparse(registers.clone()).encode();
        assert!(HyperLogLog::decode(&value) == Ok(HyperLogLog::Dense(pack_dense(&registers))));
        assert_eq!(HyperLogLog::Dense(vec![0xff; DENSE_BYTES]).estimate(), i64::MAX);
    }

    #[test]
    fn corrupt_hyperloglogs_never_panic() {
        let (mut rng, mut used) = (SeededRng::new(1), 0);
        for (elements, rounds) in [(0, 500), (20, 3_000), (5_000, 20)] {
            let whole = sketch_of_range(0..elements).encode();
            for _ in 0..rounds {
                let mut value = whole.clone();
                for _ in 0..=rng.next_below(3) {
                    value[rng.next_below(whole.len())] = rng.next_u64().to_le_bytes()[0];
                }
                value.resize(whole.len() + 1 - rng.next_below(3), 0x83);
                let Ok(mut sketch) = HyperLogLog::decode(&value) else { continue };
                sketch.add(b"more");
                let count = sketch.estimate();
                assert_eq!(HyperLogLog::decode(&sketch.encode()).unwrap().estimate(), count);
                used += 1;
            }
        }
        assert!((50..1_000).contains(&used), "{used}");
    }
}
