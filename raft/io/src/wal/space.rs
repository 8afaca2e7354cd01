//! Admission control: how much the log may still accept, in memory and on disk.
//!
//! Entries are refused before they are accepted, never after: what has been accepted is counted
//! until it is written, first as [`WalReservation`], then in the queue.
//!
//! # When to snapshot
//!
//! A snapshot's cost is proportional to its size, however little was written since the last. So one is due once a
//! shard's log since then is as large as the snapshot: the cost per write does not grow with the data. Three bounds
//! qualify that rule.
//!
//! ```text
//!   log since the last snapshots      a third of the memory for the log      no snapshot before that
//!                                     LOG_REPLAY_TIME's worth, as measured   a start would take too long:
//!                                                                            the group with most is asked
//!   segments in use                   SEGMENTS_MIN, or three times the data  groups that pin the oldest are asked
//!                                     twice as many                          entries are refused
//! ```
//!
//! Log beyond `SEGMENTS_MIN` segments must leave the disk room for snapshots, and `segments_max`, which by default
//! grows with the data, bounds it in any case. A quarter past the replay bound or the segments allowed, snapshots are urgent, and wait for no other node.
//!
//! # Slowing down
//!
//! Clients can write faster than snapshots free the log. At its bound, all of them would then wait for seconds, and some
//! time out. So in the last quarter, leaders pause between entries, such that what is left would last for
//! [`FILL_TIME`].

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, WalSequence};
use tokio::time::Instant;

use super::WalConfig;
use super::batch::SegmentId;
use super::disk_waits::DiskCalls;
use super::index::WalIndex;
use super::replay_cost::ReplayCost;

/// How many of the latest syncs have their durations kept for diagnostics: the histogram never forgets, so it hides a
/// recent change.
const RECENT_SYNCS_MAX: usize = 512;
const FILL_TIME: Duration = Duration::from_secs(8);
/// The longest pause of leaders while the log is nearly full: short, so that writes speed up soon after a snapshot has
/// freed room.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Why the log takes no more entries. None was appended: not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WalFullError {
    /// The log is at its limit: in segments until a snapshot is published, or in memory until queued entries are
    /// written.
    #[error("the log is full until the next snapshot completes; try again soon")]
    Log,
    /// The disk has no space for the largest entry.
    #[error("the disk is full; free some space on the disk of the data directory")]
    Disk,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AppendOrigin {
    /// The entries come from a client; this node is the leader.
    Proposal,
    /// The entries come from a leader; this node is a follower.
    Leader,
}

/// Space reserved in the log for entries in flight. Drop it once they are appended or abandoned.
#[derive(Debug)]
#[must_use = "the room is taken only while this lives"]
pub struct WalReservation {
    gauges: Arc<WalSharedCounters>,
    bytes: u64,
}

impl WalReservation {
    /// Reserves space for another proposal in the same log.
    pub fn reserve_another(&self, bytes: u64) -> Result<Self, WalFullError> {
        self.gauges.reserve(AppendOrigin::Proposal, bytes)
    }

    /// Returns how long a leader that holds this reservation must pause before its next entry, if the log is nearly
    /// full.
    pub fn write_pause(&self) -> Option<Duration> {
        self.is_log_nearly_full().then(|| self.gauges.paused_until.lock().checked_duration_since(Instant::now()))?
    }

    /// Whether the next entry will be followed by a [pause](Self::write_pause).
    pub fn is_log_nearly_full(&self) -> bool {
        self.gauges.is_low_on_space.load(Ordering::Relaxed)
    }
}

impl Drop for WalReservation {
    fn drop(&mut self) {
        self.gauges.reserved_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Counts the bytes of entries as in memory until this guard is dropped.
#[derive(Debug)]
pub(super) struct EntryMemoryGuard {
    gauges: Arc<WalSharedCounters>,
    bytes: u64,
}

impl Drop for EntryMemoryGuard {
    fn drop(&mut self) {
        self.gauges.memory_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalStats {
    /// Batches written, markers and heads included.
    pub batches: u64,
    /// Bytes written, padding included.
    pub bytes: u64,
    pub syncs: u64,
    /// Records written for groups.
    pub records: u64,
    pub segments: u64,
    /// Bytes of all of the log's files, ready and unused ones included.
    pub disk_bytes: u64,
    /// Bytes of entries in memory, those in the writer's queue included.
    pub memory_bytes: u64,
    pub queued_bytes: u64,
    /// Bytes writable before the disk is full. At 0 the largest entry does not fit, and client writes are refused.
    pub disk_room_bytes: u64,
    /// Bytes that the disk has free, whoever may use them.
    pub disk_free_bytes: u64,
    /// Total bytes of the disk. 0: unknown.
    pub disk_total_bytes: u64,
    /// Bytes that may still be written before the log is at its bound.
    pub log_room_bytes: u64,
}

/// The numbers that the log's writer and its handles share.
#[derive(Debug)]
pub(super) struct WalSharedCounters {
    memory_bytes_max: u64,
    batch_overhead: u64,
    /// The space that the largest entry takes.
    largest_bytes: u64,
    pub(super) batches: AtomicU64,
    pub(super) bytes: AtomicU64,
    pub(super) syncs: AtomicU64,
    pub(super) records: AtomicU64,
    pub(super) segments: AtomicU64,
    pub(super) disk_bytes: AtomicU64,
    pub(super) memory_bytes: AtomicU64,
    pub(super) queued_bytes: AtomicU64,
    pub(super) disk_room_bytes: AtomicU64,
    pub(super) disk_free_bytes: AtomicU64,
    pub(super) disk_total_bytes: AtomicU64,
    pub(super) log_room_bytes: AtomicU64,
    pub(super) is_low_on_space: AtomicBool,
    paused_until: Mutex<Instant>,
    pub(super) sync_seconds: Histogram,
    recent_syncs: Mutex<VecDeque<Duration>>,
    pub(super) disk_calls: DiskCalls,
    pub(super) replay_cost: ReplayCost,
    reserved_bytes: AtomicU64,
    synced: AtomicU64,
    pub(super) is_refresh_pending: AtomicBool,
    /// How many [erasures](super::erasure) were requested, and how many of those requests have been served.
    pub(super) erasures_requested: AtomicU64,
    pub(super) erasures_served: AtomicU64,
}

impl WalSharedCounters {
    /// Returns counters at zero. An entry that gets a batch of its own takes up to `batch_overhead` bytes beside its
    /// own: header, padding, and the empty batch that records its sync.
    pub(super) fn new(config: &WalConfig, batch_overhead: u64) -> Self {
        let entry_bytes_max = (config.segment_bytes / 4).min(limits::ENTRY_BYTES_MAX as u64);
        Self {
            memory_bytes_max: config.memory_bytes_max,
            batch_overhead,
            largest_bytes: entry_bytes_max + batch_overhead,
            batches: 0.into(),
            bytes: 0.into(),
            syncs: 0.into(),
            records: 0.into(),
            segments: 0.into(),
            disk_bytes: 0.into(),
            memory_bytes: 0.into(),
            queued_bytes: 0.into(),
            disk_room_bytes: 0.into(),
            disk_free_bytes: 0.into(),
            disk_total_bytes: 0.into(),
            log_room_bytes: 0.into(),
            is_low_on_space: false.into(),
            paused_until: Instant::now().into(),
            // From 0.05 ms, doubling, to 1.6 s.
            sync_seconds: Histogram::new(exponential_buckets(0.000_05, 2.0, 16)),
            recent_syncs: Mutex::default(),
            disk_calls: DiskCalls::default(),
            replay_cost: ReplayCost::default(),
            reserved_bytes: 0.into(),
            synced: 0.into(),
            is_refresh_pending: false.into(),
            erasures_requested: 0.into(),
            erasures_served: 0.into(),
        }
    }

    pub(super) fn record_sync(&self, took: Duration) {
        self.sync_seconds.observe(took.as_secs_f64());
        self.syncs.fetch_add(1, Ordering::Relaxed);
        let mut recent = self.lock_recent_syncs();
        if recent.len() == RECENT_SYNCS_MAX {
            recent.pop_front();
        }
        recent.push_back(took);
    }

    pub(super) fn lock_recent_syncs(&self) -> MutexGuard<'_, VecDeque<Duration>> {
        self.recent_syncs.lock()
    }

    pub(super) fn last_synced(&self) -> WalSequence {
        WalSequence(self.synced.load(Ordering::Acquire))
    }

    pub(super) fn set_last_synced(&self, synced: WalSequence) {
        self.synced.store(synced.0, Ordering::Release);
    }

    /// Counts entries that are kept in memory.
    pub(super) fn track_memory(self: &Arc<Self>, bytes: usize) -> EntryMemoryGuard {
        let bytes = bytes as u64;
        self.memory_bytes.fetch_add(bytes, Ordering::Relaxed);
        EntryMemoryGuard { gauges: Arc::clone(self), bytes }
    }

    /// Returns whether memory caches too many entries that are already on disk, of which the oldest has this age.
    pub(super) fn is_cache_too_large(&self, age: Duration) -> bool {
        let held_bytes = self.memory_bytes.load(Ordering::Relaxed);
        let written_bytes = held_bytes.saturating_sub(self.queued_bytes.load(Ordering::Relaxed));
        self.memory_bytes_max / limits::LOG_KEPT_DIVISOR < written_bytes
            || limits::LOG_KEPT_BYTES_MIN < written_bytes && limits::LOG_KEPT_TIME < age
    }

    pub(super) fn add_queued_bytes(&self, bytes: usize) {
        self.queued_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Notes that a record was taken from the queue and is accounted for elsewhere.
    pub(super) fn subtract_queued_bytes(&self, bytes: usize) {
        self.queued_bytes.fetch_sub(bytes as u64, Ordering::Relaxed);
    }

    /// Extends the pause of this node's leaders before their next entries, in proportion to the `written_bytes` of a
    /// batch, if the log is nearly full.
    pub(super) fn throttle_after(&self, written_bytes: usize) {
        if self.is_low_on_space.load(Ordering::Relaxed) {
            let share = written_bytes as f64 / self.log_room_bytes.load(Ordering::Relaxed).max(1) as f64;
            let (mut until, now) = (self.paused_until.lock(), Instant::now());
            *until = (now.max(*until) + FILL_TIME.mul_f64(share)).min(now + PAUSE_MAX);
        }
    }

    pub(super) fn stats(&self) -> WalStats {
        let load = |gauge: &AtomicU64| gauge.load(Ordering::Relaxed);
        WalStats {
            batches: load(&self.batches),
            bytes: load(&self.bytes),
            syncs: load(&self.syncs),
            records: load(&self.records),
            segments: load(&self.segments),
            disk_bytes: load(&self.disk_bytes),
            memory_bytes: load(&self.memory_bytes),
            queued_bytes: load(&self.queued_bytes),
            disk_room_bytes: load(&self.disk_room_bytes).saturating_sub(self.largest_bytes),
            disk_free_bytes: load(&self.disk_free_bytes),
            disk_total_bytes: load(&self.disk_total_bytes),
            log_room_bytes: load(&self.log_room_bytes),
        }
    }

    /// Refuses entries until space is measured again: a write has found none, on a full disk or for another reason.
    pub(super) fn mark_full(&self, disk_is_full: bool) {
        let room = if disk_is_full { &self.disk_room_bytes } else { &self.log_room_bytes };
        room.store(0, Ordering::Relaxed);
    }

    /// Reserves space for `bytes` of entries, or says what is full.
    pub(super) fn reserve(self: &Arc<Self>, origin: AppendOrigin, bytes: u64) -> Result<WalReservation, WalFullError> {
        let cost = bytes + self.batch_overhead;
        let promised = self.reserved_bytes.fetch_add(cost, Ordering::Relaxed) + cost;
        let room = WalReservation { gauges: Arc::clone(self), bytes: cost };
        let ahead = promised + self.queued_bytes.load(Ordering::Relaxed);
        if self.log_room_bytes.load(Ordering::Relaxed) < ahead {
            return Err(WalFullError::Log);
        }
        // A node that accepted small entries and refused large ones would keep its leaderships, and clients would see
        // some writes fail although other nodes have space for all.
        let disk_bytes = match origin {
            AppendOrigin::Proposal => ahead - cost + self.largest_bytes.max(cost),
            AppendOrigin::Leader => ahead,
        };
        if self.disk_room_bytes.load(Ordering::Relaxed) < disk_bytes {
            return Err(WalFullError::Disk);
        }
        // Written entries yield their memory to unwritten ones. Followers accept a little more than leaders propose: a
        // proposal must fit on a quorum, or it could not be committed.
        let memory_bytes_max = match origin {
            AppendOrigin::Proposal => self.memory_bytes_max - self.memory_bytes_max / limits::LOG_FOLLOWER_DIVISOR,
            AppendOrigin::Leader => self.memory_bytes_max,
        };
        if memory_bytes_max < self.memory_bytes.load(Ordering::Relaxed) + promised {
            return Err(WalFullError::Log);
        }
        Ok(room)
    }
}

/// The groups that should snapshot now, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupsDueForSnapshot {
    /// The groups whose log since the last snapshot is long enough.
    pub due: Vec<GroupId>,
    /// The groups that keep the oldest segment from being freed, while the log has too many or that segment is retired.
    pub pinning: Vec<GroupId>,
    /// The log is well past where it asks for snapshots, or has retired segments.
    pub is_urgent: bool,
}

impl GroupsDueForSnapshot {
    pub fn includes(&self, group: GroupId) -> bool {
        self.due.contains(&group) || self.pinning.contains(&group)
    }
}

/// How much of the disk the log may use, in segments.
#[derive(Clone, Copy, Debug)]
pub(super) struct WalSegmentCountLimits {
    /// Above this many segments, the groups that pin the oldest are asked to snapshot.
    pub(super) soft_max: usize,
    /// At this many segments, entries are refused.
    pub(super) hard_max: usize,
}

impl WalSegmentCountLimits {
    /// Returns the limits of a log that opens with `used` segments, until the size of the shards' data is known.
    pub(super) fn new(config: &WalConfig, used: usize) -> Self {
        let soft_max = config.segments_max.unwrap_or(config.segments_max_for(0).max(used));
        Self { soft_max, hard_max: 2 * soft_max }
    }

    /// Adapts the limits to the size of the snapshots and the free disk space, for a log with `used` segments.
    pub(super) fn adapt(&mut self, config: &WalConfig, index: &WalIndex, used: usize, free_bytes: u64) {
        let segments = |bytes: u64| usize::try_from(bytes / config.segment_bytes).unwrap_or(usize::MAX);
        self.soft_max = match index.snapshots_bytes() {
            Some(data_bytes) => {
                let wanted = segments(limits::LOG_BYTES_PER_DATA * data_bytes);
                let fitting = match free_bytes.checked_sub(2 * data_bytes) {
                    Some(spare_bytes) => used.saturating_add(segments(spare_bytes)),
                    // One fewer asks for a snapshot. Many fewer would slow or refuse writes while that takes room.
                    None if data_bytes + data_bytes / 4 <= free_bytes => used.saturating_sub(1),
                    // A snapshot might not fit, and would fill the disk in vain.
                    None => used,
                };
                limits::SEGMENTS_MIN.max(wanted.min(fitting)).min(config.segments_max_for(data_bytes))
            }
            None => config.segments_max_for(0).max(self.soft_max),
        };
        // Deleted data, or a disk that others fill, is no reason to refuse what was just accepted: the log shrinks
        // first.
        if used <= 2 * self.soft_max {
            self.hard_max = 2 * self.soft_max;
        }
    }

    /// Returns whether a log of `used` segments is over 1.5 times `soft_max`, past which it asks for snapshots.
    pub(super) fn is_well_over_soft_limit(&self, used: usize) -> bool {
        3 * self.soft_max < 2 * used
    }
}

/// Returns the groups that should snapshot now, for a log with `used` segments, of which a start could apply
/// `bytes_in_replay_time` soon enough.
pub(super) fn snapshot_demand(
    config: &WalConfig,
    allowed: WalSegmentCountLimits,
    index: &WalIndex,
    (used, retired_through): (usize, Option<SegmentId>),
    bytes_in_replay_time: u64,
) -> GroupsDueForSnapshot {
    let disk_bytes = config.segments_max_for(0) as u64 * config.segment_bytes;
    let least = config.memory_bytes_max.min(disk_bytes) / limits::LOG_SNAPSHOT_DIVISOR;
    let unsaved: Vec<_> =
        index.groups.iter().map(|(group, holding)| (*group, holding.snapshot_and_tail_bytes())).collect();
    let worth = unsaved.iter().filter(|(_, (snapshot_bytes, bytes))| snapshot_bytes <= bytes);
    let worth = worth.map(|(group, (_, bytes))| (*group, *bytes)).collect::<Vec<_>>();
    let all = unsaved.iter().map(|(group, (_, bytes))| (*group, *bytes)).collect::<Vec<_>>();
    let mut due = largest_groups_if_total_over(&worth, least);
    let saved_bytes: u64 = unsaved.iter().map(|(_, (snapshot_bytes, _))| snapshot_bytes).sum();
    let replay_bytes_min = least.max(limits::LOG_REPLAY_BYTES_MIN).max(saved_bytes / limits::LOG_REPLAY_DIVISOR);
    let replay_bytes_max = replay_bytes_min.max(bytes_in_replay_time);
    due.extend(largest_groups_if_total_over(&all, replay_bytes_max));
    due.sort_unstable();
    due.dedup();
    let oldest = index.oldest_segment().filter(|oldest| allowed.soft_max < used || Some(*oldest) <= retired_through);
    let pins = index.groups.iter().filter(|(_, holding)| oldest.is_some() && holding.oldest_segment() == oldest);
    let is_a_quarter_past = |value: u64, bound: u64| bound + bound / 4 < value;
    let is_urgent = is_a_quarter_past(all.iter().map(|(_, bytes)| bytes).sum(), replay_bytes_max)
        || is_a_quarter_past(used as u64, allowed.soft_max as u64)
        || oldest.is_some() && oldest <= retired_through;
    GroupsDueForSnapshot { due, pinning: pins.map(|(group, _)| *group).collect(), is_urgent }
}

/// If the groups together hold more than `bound` bytes, returns the one that holds most.
///
/// Its snapshot frees most, and snapshots of all groups at once would multiply memory use and write delays. If that
/// does not help, say because its snapshots fail, all groups that hold their share are returned.
fn largest_groups_if_total_over(groups: &[(GroupId, u64)], bound: u64) -> Vec<GroupId> {
    let held = groups.iter().map(|(_, bytes)| bytes).sum::<u64>();
    let most = groups.iter().map(|(_, bytes)| *bytes).max();
    let share = bound / (groups.len() as u64).max(1);
    let asked = groups
        .iter()
        .filter(|(_, bytes)| bound <= held && Some(*bytes) == most || 2 * bound <= held && share.max(1) <= *bytes);
    asked.map(|(group, _)| *group).collect()
}
