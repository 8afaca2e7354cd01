//! The reads that a replica has served, until an entry records them for eviction. A follower passes its own on to the
//! leader.

use steadfast_codec::{layout, limits};
use steadfast_state::entry::eviction::NAMESPACE_READ_BYTES;
use steadfast_state::keyspace::sketch::COUNT_MAX;

use super::recent_reads::RecentReads;

/// Repeats are first looked for when so many uses wait.
const UNTRIMMED_USES_MIN: usize = 1 << 12;

/// Uses of keys, by their hashes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct KeyUses {
    pub(super) reads: Vec<u32>,
    /// The uses in namespaces that have a policy of their own, each after its namespace's index.
    pub(super) namespace_reads: Vec<(u8, u32)>,
}

layout!(struct KeyUses { reads, namespace_reads });

#[derive(Debug, Default)]
pub(super) struct PendingUses {
    reads: Backlog<u32>,
    namespace_reads: Backlog<(u8, u32)>,
    /// The reads that no policy has counted. They wait for no entry until they are recalled.
    pub(super) recent: RecentReads,
    /// Those that have been recalled, the latest last.
    recalled: Vec<u32>,
}

/// Uses without the repeats that no count could show, so that a hot key leaves room for the others.
#[derive(Debug, Default)]
struct Backlog<T> {
    uses: Vec<T>,
    /// How many were left when the repeats were last removed.
    trimmed_len: usize,
}

impl KeyUses {
    pub(crate) fn is_empty(&self) -> bool {
        self.reads.is_empty() && self.namespace_reads.is_empty()
    }
}

impl PendingUses {
    pub(super) fn add_read(&mut self, hash: u32) {
        self.reads.push(hash);
    }

    pub(super) fn add_namespace_read(&mut self, index: u8, hash: u32) {
        self.namespace_reads.push((index, hash));
    }

    pub(super) fn add(&mut self, uses: KeyUses) {
        uses.reads.into_iter().for_each(|it| self.reads.push(it));
        uses.namespace_reads.into_iter().for_each(|it| self.namespace_reads.push(it));
    }

    /// Has the reads that no policy has counted go ahead of all others.
    pub(super) fn recall(&mut self) {
        if !self.recent.is_empty() && !self.is_recalling() {
            self.recalled = self.recent.take();
            self.recalled.reverse();
        }
    }

    pub(super) fn is_recalling(&self) -> bool {
        !self.recalled.is_empty()
    }

    /// Drops the uses that wait for an entry.
    pub(super) fn clear(&mut self) {
        (self.reads, self.namespace_reads, self.recalled) = Default::default();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.reads.uses.is_empty() && self.namespace_reads.uses.is_empty() && !self.is_recalling()
    }

    /// Whether there are more uses than one entry records, or than the last one did.
    pub(super) fn fills_an_entry(&self) -> bool {
        limits::READS_PER_ENTRY_MAX <= self.reads.uses.len().max(self.namespace_reads.uses.len()) || self.is_recalling()
    }

    /// Takes as many as one entry records, and as fit into `bytes_max`. The rest stay.
    pub(super) fn take(&mut self, bytes_max: usize) -> KeyUses {
        let count_max = (bytes_max / size_of::<u32>()).min(limits::READS_PER_ENTRY_MAX);
        let recalled = self.recalled.split_off(self.recalled.len().saturating_sub(count_max));
        self.recalled.shrink_to_fit();
        let mut reads = self.reads.take(count_max - recalled.len());
        reads.extend(recalled);
        let left_bytes = bytes_max.saturating_sub(size_of_val(&reads[..]) + size_of::<u16>());
        KeyUses { reads, namespace_reads: self.namespace_reads.take(left_bytes / NAMESPACE_READ_BYTES) }
    }
}

impl<T: Copy + Ord> Backlog<T> {
    fn push(&mut self, it: T) {
        if self.uses.len() < limits::READS_PENDING_MAX {
            self.uses.push(it);
        }
        if UNTRIMMED_USES_MIN.max(2 * self.trimmed_len) <= self.uses.len() {
            self.trim();
        }
    }

    fn trim(&mut self) {
        self.uses.sort();
        let mut run = (None, 0);
        self.uses.retain(|it| {
            run = (Some(*it), if run.0 == Some(*it) { run.1 + 1 } else { 1 });
            run.1 <= usize::from(COUNT_MAX)
        });
        self.trimmed_len = self.uses.len();
    }

    fn take(&mut self, count_max: usize) -> Vec<T> {
        self.trim();
        let left = self.uses.len().saturating_sub(count_max.min(limits::READS_PER_ENTRY_MAX));
        self.trimmed_len = left;
        if left == 0 { std::mem::take(&mut self.uses) } else { self.uses.split_off(left) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_reads_waits_for_later_entries_and_a_hot_key_crowds_out_none() {
        let mut pending = PendingUses::default();
        for hash in 1..=100_000 {
            [hash, 0, 0, 0, 0, 0, 0].into_iter().for_each(|hash| pending.add_read(hash));
        }
        let entries: Vec<_> = std::iter::from_fn(|| Some(pending.take(1 << 20)).filter(|it| !it.is_empty())).collect();
        assert!(entries.iter().all(|it| it.reads.len() <= limits::READS_PER_ENTRY_MAX));
        let mut reads: Vec<_> = entries.into_iter().flat_map(|it| it.reads).collect();
        reads.sort_unstable();
        assert!(reads.into_iter().eq(std::iter::repeat_n(0, COUNT_MAX.into()).chain(1..=100_000)));
    }
}
