//! Bloom filters: "certainly not added" or "probably added", for some two bytes an item.
//!
//! A filter is a stack of layers. New items go into the last; when that is at its capacity, a larger one with half its
//! error rate follows. A layer is cut into blocks, and all bits of an item lie in one block. Blocks are records of a
//! [`ItemSequence`], and exist from their first bit on.
//!
//! ```text
//!   header   0 u64 | capacity u64 | expansion u16 | hashes u8 | items u64                  big-endian
//!   block    layer u16, from 1 | index u48 | bits
//! ```
//!
//! The first eight bytes of a record are its address. The layers follow from the header by integer arithmetic. The
//! constants here are part of the format: replicas must agree on them.
//!
//! # Invariants
//!
//! 1. An item that was added is always found. Others are found no more often than the error rate says.
//! 2. Creating a filter writes the header. Adding an item writes the header and one block.
//! 3. A stored filter begins with a valid header, and no block is empty.

#[cfg(test)]
mod tests;

use bytes::{Buf, BufMut};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::sequence::{ItemSequence, SequenceItemRef};
use crate::context::SeededRng;
use crate::failure::Failure;

pub(super) const ADDRESS_BYTES: usize = 8;

const INDEX_BITS: u32 = 48;

/// Largest block of a filter's bits: two fit into a leaf of the B+tree that stores them.
const BLOCK_BYTES_MAX: u64 = 1_000;

/// Smallest block of a filter's bits. In fewer bytes the error rate would depend on luck.
const BLOCK_BYTES_MIN: u64 = 64;

/// Largest capacity of the first layer, and largest factor from one layer to the next, as in Redis.
pub(crate) const CAPACITY_MAX: u64 = 1 << 30;

pub(crate) const EXPANSION_MAX: u16 = 1 << 15;

/// Largest capacity of any layer.
const LAYER_CAPACITY_MAX: u64 = 1 << 40;

/// Most layers (Redis's sub-filters) of a filter. A lookup reads a block of each.
const LAYERS_MAX: u8 = 64;

/// Most bits that an item sets: its hash has no more.
pub(crate) const HASHES_MAX: u8 = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bloom(pub(super) ItemSequence);

/// A filter's parameters, and how full it is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BloomHeader {
    /// How many items the first layer holds.
    pub(crate) capacity: u64,
    /// By what factor each layer is larger than the one before. 0: there is only one.
    pub(crate) expansion: u16,
    /// The error rate of the whole filter is 2 to the minus this number.
    pub(crate) hashes: u8,
    pub(crate) items: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct BloomLayer {
    number: u8,
    capacity: u64,
    /// How many bits an item sets.
    hashes: u8,
}

impl BloomHeader {
    /// Redis's defaults: 100 items, at an error rate below 1 %.
    pub(crate) const DEFAULT: Self = Self { capacity: 100, expansion: 2, hashes: 7, items: 0 };

    fn decode(record: &[u8]) -> Option<Self> {
        let mut input = record.strip_prefix(&[0; ADDRESS_BYTES])?;
        let header = Self {
            capacity: input.try_get_u64().ok().filter(|it| (1..=CAPACITY_MAX).contains(it))?,
            expansion: input.try_get_u16().ok().filter(|it| *it <= EXPANSION_MAX)?,
            hashes: input.try_get_u8().ok().filter(|it| (1..=HASHES_MAX).contains(it))?,
            items: input.try_get_u64().ok()?,
        };
        (input.is_empty() && header.items <= header.total_capacity()).then_some(header)
    }

    fn encode(self) -> Vec<u8> {
        let mut record = vec![0; ADDRESS_BYTES];
        record.put_u64(self.capacity);
        record.put_u16(self.expansion);
        record.put_u8(self.hashes);
        record.put_u64(self.items);
        record
    }

    /// Returns the layers that the filter's items need: at least one, and no more than the filter may have.
    pub(crate) fn layers(self) -> impl Iterator<Item = BloomLayer> {
        // The error rates of a filter that scales are a half, a quarter and so on of the whole.
        let hashes = HASHES_MAX.min(self.hashes + u8::from(self.expansion != 0));
        let mut left = self.items;
        let first = BloomLayer { number: 1, capacity: self.capacity, hashes };
        std::iter::successors(Some(first), move |last| {
            left = left.saturating_sub(last.capacity);
            (0 < left && self.expansion != 0 && last.number < LAYERS_MAX).then(|| BloomLayer {
                number: last.number + 1,
                capacity: LAYER_CAPACITY_MAX.min(last.capacity * u64::from(self.expansion)),
                hashes: HASHES_MAX.min(last.hashes + 1),
            })
        })
    }

    pub(crate) fn total_capacity(self) -> u64 {
        self.layers().map(|layer| layer.capacity).sum()
    }
}

impl BloomLayer {
    /// Returns the number of the layer's blocks, and the bytes of each.
    fn block_layout(self) -> (usize, usize) {
        // A plain filter needs 1.44 k bits an item. 1.5 k + k^2 / 128 makes up for blocks that fill unevenly.
        let hashes = u64::from(self.hashes);
        let bytes = (self.capacity * hashes * (192 + hashes)).div_ceil(128 * 8);
        let size = |number| usize::try_from(number).expect("a capacity is bounded");
        (size(bytes.div_ceil(BLOCK_BYTES_MAX)), size(bytes.clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX)))
    }

    /// Returns the address of an item's block, and the generator of its bits there.
    fn locate_block(self, item: &[u8]) -> ([u8; ADDRESS_BYTES], SeededRng) {
        let mut hash = SeededRng::new(xxh3_64_with_seed(item, self.number.into()));
        let index = hash.next_below(self.block_layout().0) as u64;
        ((u64::from(self.number) << INDEX_BITS | index).to_be_bytes(), hash)
    }

    /// Returns the offset and the mask of each bit of an item, in a record of `len` bytes.
    fn bit_positions(self, mut hash: SeededRng, len: usize) -> impl Iterator<Item = (usize, u8)> {
        let bits = (0..self.hashes).map(move |_| hash.next_below((len - ADDRESS_BYTES) * 8));
        bits.map(|bit| (ADDRESS_BYTES + bit / 8, 1 << (bit % 8)))
    }
}

impl Bloom {
    /// Returns the filter's header and blocks.
    pub(crate) fn records(&self) -> &ItemSequence {
        &self.0
    }

    pub(crate) fn take_changed(&mut self) -> bool {
        self.0.take_changed()
    }

    /// Appends the filter's header or a block of its bits. Returns whether the record is valid and in order.
    pub(crate) fn load_record(&mut self, record: &[u8]) -> bool {
        let last = self.0.len().checked_sub(1).and_then(|last| self.0.get(last));
        let is_next = |at| last.map_or(at == 0, |last| record_address(last.bytes()) < at);
        let is_valid = is_valid_record(record) && is_next(record_address(record));
        if is_valid {
            self.put_record(record);
        }
        is_valid
    }

    /// Returns up to `count` records from an address on, within about `bytes`, and the next address: 0 at the end.
    pub(crate) fn export_page(&self, from: u64, count: usize, bytes: usize) -> (Vec<SequenceItemRef<'_>>, u64) {
        let fitting = usize::try_from(bytes as u64 / BLOCK_BYTES_MAX).unwrap_or(count);
        let mut records = self.0.range(self.0.search(&from.to_be_bytes()).0..self.0.len());
        let part = records.by_ref().take(count.min(fitting).max(1)).collect();
        (part, records.next().map_or(0, |next| record_address(next.bytes())))
    }

    pub(crate) fn put_record(&mut self, record: &[u8]) {
        self.0.upsert_sorted(record, ADDRESS_BYTES);
    }

    /// Gives the filter this header, unless it has one. Returns whether the filter is new.
    pub(crate) fn init_if_new(&mut self, header: BloomHeader) -> bool {
        let is_new = self.0.is_empty();
        if is_new {
            self.put_record(&header.encode());
        }
        is_new
    }

    pub(crate) fn header(&self) -> BloomHeader {
        self.0.get(0).and_then(|first| BloomHeader::decode(first.bytes())).expect("invariant 3")
    }

    pub(crate) fn contains(&self, item: &[u8]) -> bool {
        self.header().layers().any(|layer| {
            let (address, hash) = layer.locate_block(item);
            let Some(block) = self.0.find(&address).map(SequenceItemRef::bytes) else { return false };
            layer.bit_positions(hash, block.len()).all(|(at, mask)| block[at] & mask != 0)
        })
    }

    /// Adds an item, and returns whether it is new.
    pub(crate) fn add(&mut self, item: &[u8]) -> Result<bool, Failure> {
        if self.contains(item) {
            return Ok(false);
        }
        let mut header = self.header();
        header.items += 1;
        if header.total_capacity() < header.items {
            return Err(match header.expansion {
                0 => "non scaling filter is full".into(),
                _ => Failure::from(format!("filter is full: it has {LAYERS_MAX} sub-filters")),
            });
        }
        let layer = header.layers().last().expect("there is at least one");
        let (address, hash) = layer.locate_block(item);
        let empty = || [&address[..], &vec![0; layer.block_layout().1]].concat();
        let mut block = self.0.find(&address).map_or_else(empty, |it| it.bytes().to_vec());
        layer.bit_positions(hash, block.len()).for_each(|(at, mask)| block[at] |= mask);
        self.put_record(&block);
        self.put_record(&header.encode());
        Ok(true)
    }
}

/// Whether these bytes are a filter's header or a block of its bits.
pub(crate) fn is_valid_record(record: &[u8]) -> bool {
    let bytes = record.len().saturating_sub(ADDRESS_BYTES) as u64;
    let is_block = (BLOCK_BYTES_MIN..=BLOCK_BYTES_MAX).contains(&bytes)
        && (1..=LAYERS_MAX.into()).contains(&(record_address(record) >> INDEX_BITS));
    is_block || BloomHeader::decode(record).is_some()
}

pub(crate) fn record_address(mut record: &[u8]) -> u64 {
    record.get_u64()
}
