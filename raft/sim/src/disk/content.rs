//! The bytes of one simulated file: what is on the platter, and what only the page cache has.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, RngExt};

use super::TornWriteMode;

/// The unit that is tracked separately: the smallest that any device writes without tearing.
pub(super) const SECTOR_BYTES: u64 = 512;
const SECTOR_LEN: usize = 512;

type SectorData = Box<[u8; SECTOR_LEN]>;

/// A file's bytes and length, each with all states it had since it was last durable.
///
/// In each list of states the first is durable and the last is what reads see; no list is empty.
#[derive(Debug)]
pub(super) struct SimFileContent {
    /// States by sector number. An absent sector is, and always was, zeros.
    sectors: BTreeMap<u64, Vec<SectorData>>,
    /// The sectors that the next sync makes durable, as one range for each write.
    dirty: Vec<Range<u64>>,
    /// States of the length in bytes.
    lens: Vec<u64>,
    /// Whether the next sync makes the length durable.
    len_dirty: bool,
    pub(super) lock_holder: Option<u64>,
}

impl SimFileContent {
    pub(super) fn new() -> Self {
        Self { sectors: BTreeMap::new(), dirty: Vec::new(), lens: vec![0], len_dirty: false, lock_holder: None }
    }

    pub(super) fn len_bytes(&self) -> u64 {
        *self.lens.last().expect("a list of states is never empty")
    }

    pub(super) fn read_at(&self, buffer: &mut [u8], offset: u64) -> usize {
        let left = self.len_bytes().saturating_sub(offset);
        let count = usize::try_from(left).map_or(buffer.len(), |left| left.min(buffer.len()));
        buffer[..count].fill(0);
        let last = self.sectors.range(sectors_of(offset, count)).next_back().map(|(sector, _)| *sector);
        for part in split_into_sectors(offset, count).take_while(|part| Some(part.sector) <= last) {
            if let Some(states) = self.sectors.get(&part.sector) {
                buffer[part.from..part.to].copy_from_slice(&current_state(states)[part.range_in_sector()]);
            }
        }
        count
    }

    pub(super) fn write_at(&mut self, bytes: &[u8], offset: u64) {
        if bytes.is_empty() {
            return;
        }
        let end = offset + bytes.len() as u64;
        if self.len_bytes() < end {
            self.lens.push(end);
            self.len_dirty = true;
        }
        let written = sectors_of(offset, bytes.len());
        self.dirty.push(written.clone());
        // Each new node fills a whole segment with zeros, which is more than most tests write afterwards.
        if self.sectors.range(written).next().is_none() && is_zeros(bytes) {
            return;
        }
        for part in split_into_sectors(offset, bytes.len()) {
            let states = self.sectors.get(&part.sector);
            let old = states.map_or([0; SECTOR_LEN], |states| *current_state(states));
            let mut new = old;
            new[part.range_in_sector()].copy_from_slice(&bytes[part.from..part.to]);
            if new != old {
                let zeros = || vec![Box::new([0; SECTOR_LEN])];
                self.sectors.entry(part.sector).or_insert_with(zeros).push(Box::new(new));
            }
        }
    }

    /// Makes the file's dirty sectors and length durable.
    pub(super) fn sync(&mut self) {
        for written in std::mem::take(&mut self.dirty) {
            let zeroed = self.sectors.extract_if(written, |_, states| {
                states.drain(..states.len() - 1);
                is_zeros(current_state(states))
            });
            zeroed.for_each(drop);
        }
        if std::mem::take(&mut self.len_dirty) {
            self.lens.drain(..self.lens.len() - 1);
        }
    }

    /// Simulates a failed sync as Linux does: dirty data is marked clean, so the next sync does not retry it.
    pub(super) fn clear_dirty_without_persisting(&mut self) {
        self.dirty.clear();
        self.len_dirty = false;
    }

    /// Leaves each unsynced sector, and the length, in one of the states that it had.
    pub(super) fn power_cut(&mut self, rng: &mut Xoshiro256PlusPlus, tearing: TornWriteMode, unit: u64) {
        // Were all sectors independent of each other, no long write would ever survive or vanish
        // whole, and those are the common cases.
        let odds = [0.0, 0.5, 0.9, 1.0][rng.random_range(0..4)];
        let len = pick_surviving_state(&self.lens, odds, rng);
        for states in self.sectors.values_mut().filter(|states| states.len() > 1) {
            let kept = pick_surviving_state(states, odds, rng);
            *states = vec![kept];
        }
        if tearing == TornWriteMode::Garbage {
            self.garble_dirty_units(rng, unit);
        }
        self.dirty.clear();
        self.truncate(len);
    }

    /// Turns some of the device's write units that were being written into garbage, neighbours included.
    fn garble_dirty_units(&mut self, rng: &mut Xoshiro256PlusPlus, unit: u64) {
        let sectors_per_unit = unit / SECTOR_BYTES;
        let units: BTreeSet<u64> =
            self.dirty.iter().flat_map(Range::clone).map(|sector| sector / sectors_per_unit).collect();
        for unit in units {
            if rng.random_bool(1.0 / 8.0) {
                for sector in unit * sectors_per_unit..(unit + 1) * sectors_per_unit {
                    let mut garbage = [0; SECTOR_LEN];
                    rng.fill_bytes(&mut garbage);
                    self.sectors.insert(sector, vec![Box::new(garbage)]);
                }
            }
        }
    }

    /// Changes bytes in all states alike, as damage on the platter does.
    pub(super) fn corrupt_bytes(&mut self, offset: u64, count: usize, mut change: impl FnMut(usize, &mut u8)) {
        for part in split_into_sectors(offset, count) {
            let zeros = || vec![Box::new([0; SECTOR_LEN])];
            for state in self.sectors.entry(part.sector).or_insert_with(zeros) {
                for (index, byte) in state[part.range_in_sector()].iter_mut().enumerate() {
                    change(part.from + index, byte);
                }
            }
        }
    }

    /// Cuts or extends the file, durably.
    pub(super) fn truncate(&mut self, len: u64) {
        self.sectors.retain(|sector, _| sector * SECTOR_BYTES < len);
        let within = usize::try_from(len % SECTOR_BYTES).expect("less than a sector");
        if let Some(states) = self.sectors.get_mut(&(len / SECTOR_BYTES)) {
            for state in states {
                state[within..].fill(0);
            }
        }
        self.lens = vec![len];
        self.len_dirty = false;
    }
}

/// The part of a range of bytes that lies in one sector.
struct SectorSlice {
    sector: u64,
    /// Where the part starts in the sector.
    start: usize,
    /// Where the part starts and ends in the range.
    from: usize,
    to: usize,
}

impl SectorSlice {
    fn range_in_sector(&self) -> Range<usize> {
        self.start..self.start + (self.to - self.from)
    }
}

fn sectors_of(offset: u64, count: usize) -> Range<u64> {
    offset / SECTOR_BYTES..(offset + count as u64).div_ceil(SECTOR_BYTES)
}

/// Compares slices, which is quick in an unoptimised build too.
fn is_zeros(bytes: &[u8]) -> bool {
    static ZEROS: [u8; 16 << 10] = [0; 16 << 10];
    bytes.chunks(ZEROS.len()).all(|chunk| ZEROS.starts_with(chunk))
}

fn split_into_sectors(offset: u64, count: usize) -> impl Iterator<Item = SectorSlice> {
    let mut from = 0;
    std::iter::from_fn(move || {
        let position = offset + from as u64;
        let start = usize::try_from(position % SECTOR_BYTES).expect("less than a sector");
        let to = count.min(from + SECTOR_LEN - start);
        let part = SectorSlice { sector: position / SECTOR_BYTES, start, from, to };
        (from < count).then(|| {
            from = to;
            part
        })
    })
}

fn current_state(states: &[SectorData]) -> &[u8; SECTOR_LEN] {
    states.last().expect("a list of states is never empty")
}

/// Chooses the newest of `states` with probability `odds`, else any older one.
fn pick_surviving_state<T: Clone>(states: &[T], odds: f64, rng: &mut Xoshiro256PlusPlus) -> T {
    let newest = states.len() - 1;
    let chosen = if newest == 0 || rng.random_bool(odds) { newest } else { rng.random_range(0..newest) };
    states[chosen].clone()
}
