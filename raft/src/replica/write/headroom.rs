//! Keeps a node within its memory limit while a shard has two versions of its data (decision 34).
//!
//! A view, such as a snapshot in progress, retains whatever writes replace: values, nodes of trees and leaves of
//! collections. The process's resident size counts all of that, and what the allocator wastes besides. As it nears the
//! limit, a shard that has views pauses after each entry, so that its writes would take [`FILL_TIME`] to use up what is
//! left. A leader pauses before it proposes again, and a follower before it applies.
//!
//! A short command can write megabytes at once. So a large write also waits until the process has room for it: at its
//! leader before it is admitted, and at a follower that has views before it is applied.
//!
//! ```text
//!   0 ........................... aim ................... no writes ............. limit
//!   the node [makes room] if it   | for views, scripts    | for all but writes    |
//!   passes its aim                | and large writes      |                       |
//! ```
//!
//! [makes room]: crate::node::replicas::room

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use steadfast_codec::{Encode, limits};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::machine::ShardStateMachine;
use steadfast_sys::memory::ProcessMemory;
use tokio::time::sleep;

/// Writes are slowed once less than 1/N of the process's memory limit is left for them.
const SLOW_BELOW_DIVISOR: u64 = 4;
/// The last 1/N of the process's memory limit is left to everything but writes.
const RESERVE_DIVISOR: u64 = 16;
/// Views are given up at the process's memory limit if it has grown by 1/N of that limit while they were kept.
const BLAMED_GROWTH_DIVISOR: u64 = 16;
/// A node aims to leave 1/N of the process's memory limit for writes, and at least so many bytes.
const WRITE_ROOM_DIVISOR: u64 = 8;
const WRITE_ROOM_BYTES_MIN: u64 = 48 << 20;
const FILL_TIME: Duration = Duration::from_secs(1);
/// The longest pause while there is memory for writes, so that writes do not time out, and a follower that is elected can soon take over.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// Past the memory for writes, the pause grows on: by this much for each MiB that an entry retains, for each reserve that
/// the process is over. At a fixed pause, a snapshot on a busy machine would outlast any reserve.
const OVERDRAFT_PAUSE_PER_MIB: Duration = Duration::from_millis(250);
const OVERDRAFT_PAUSE_MAX: Duration = Duration::from_secs(2);
/// What a command may copy besides its own bytes: a tree's leaf that a copy of the state shares.
const COPIED_BYTES_PER_COMMAND: usize = 2 << 10;
/// Writes that add at most this much never wait for room in the process.
const SMALL_WRITE_BYTES: u64 = limits::ENTRY_BYTES_MAX as u64;
/// How often what a write adds may be in a node's memory at once: staged or tried, applied, and retained by a view.
const COPIES: u64 = 3;
/// A write whose size is not known counts as at most 1/N of the process's memory limit.
const UNKNOWN_WRITE_DIVISOR: u64 = 8;
/// The time between two checks for room in the process.
const RECHECK_INTERVAL: Duration = Duration::from_millis(10);
/// The longest that a follower waits for room for one entry.
pub(crate) const APPLY_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryHeadroom(pub Option<ProcessMemory>);

impl MemoryHeadroom {
    pub(crate) fn is_limited(self) -> bool {
        self.0.is_some()
    }

    /// Returns the process's resident size, or 0 if it has no limit.
    pub fn resident_bytes(self) -> u64 {
        self.0.map_or(0, |memory| (memory.resident_bytes)())
    }

    /// Whether the process has no memory left for writes.
    pub fn is_used_up(self) -> bool {
        self.0.is_some_and(|memory| usable_bytes(memory) == 0)
    }

    /// Returns by how much the process is larger than its aim, which leaves at least `wanted_bytes` free. A negative
    /// result is room.
    pub(crate) fn excess_bytes(self, wanted_bytes: u64) -> i64 {
        self.0.map_or(i64::MIN, |memory| {
            let aim_bytes = write_limit_bytes(memory).saturating_sub(write_room_bytes(memory).max(wanted_bytes));
            (memory.resident_bytes)().checked_signed_diff(aim_bytes).unwrap_or_default()
        })
    }

    /// Asks the node to make room, so that `bytes` are free.
    pub fn ask_for_room(self, bytes: u64) {
        // No cache can give that much.
        if let Some(memory) = self.0.filter(|memory| bytes < memory.limit_bytes / 2) {
            memory.wanted_bytes.fetch_max(bytes, Relaxed);
        }
    }

    /// Asks for the room that [`Self::growth_max`] needs to allow `bytes`.
    pub fn ask_for_growth(self, bytes: u64) {
        self.ask_for_room(bytes.saturating_mul(COPIES));
    }

    /// Returns the most that was asked for since the last call.
    pub(crate) fn take_wanted_bytes(self) -> u64 {
        self.0.map_or(0, |memory| memory.wanted_bytes.swap(0, Relaxed))
    }

    /// If the process has no memory left for writes, returns a resident size: the views that were opened when it had at
    /// most that much must go. A process that is large for another reason can so still be backed up.
    pub fn resident_bytes_to_blame(self) -> Option<u64> {
        let memory = self.0.filter(|_| self.is_used_up())?;
        Some(self.resident_bytes().saturating_sub(memory.limit_bytes / BLAMED_GROWTH_DIVISOR))
    }

    /// Whether so little memory is left that shards with views pause after their entries.
    pub(crate) fn slows_writes(self) -> bool {
        self.0.is_some_and(|memory| usable_bytes(memory) < memory.limit_bytes / SLOW_BELOW_DIVISOR)
    }

    /// Whether the process is so near its limit that a clone must retain no more than writes need.
    pub(crate) fn is_nearly_used_up(self) -> bool {
        self.0.is_some_and(|memory| usable_bytes(memory) < memory.limit_bytes / BLAMED_GROWTH_DIVISOR)
    }

    /// Whether `bytes` more fit within the process's memory limit.
    pub fn has_room_for(self, bytes: u64) -> bool {
        self.0.is_none_or(|memory| bytes <= usable_bytes(memory))
    }

    /// Like [`Self::has_room_for`], and asks for the room if it is lacking.
    pub fn has_room_or_asks(self, bytes: u64) -> bool {
        let has_room = self.has_room_for(bytes);
        if !has_room {
            self.ask_for_room(bytes);
        }
        has_room
    }

    /// Whether work that holds `taken_bytes` can have `bytes` more. If not, asks for the room that its repeat may need.
    pub(super) fn has_room_for_step(self, bytes: u64, taken_bytes: u64) -> bool {
        let has_room = self.has_room_for(bytes) || {
            // What earlier work has freed may still be resident.
            self.0.and_then(|memory| memory.release_empty_pages).inspect(|release| release());
            self.has_room_for(bytes)
        };
        if !has_room {
            self.ask_for_room(2 * taken_bytes);
        }
        has_room
    }

    /// Returns how much a write may add now, beside writes in flight that add `reserved_bytes`.
    pub fn growth_max(self, reserved_bytes: u64) -> u64 {
        self.0.map_or(u64::MAX, |memory| {
            (usable_bytes(memory) / COPIES).saturating_sub(reserved_bytes).max(SMALL_WRITE_BYTES)
        })
    }

    /// Returns how much data may be copied before the originals are freed: half of what is left for writes, or else a
    /// quarter of the reserve.
    pub(crate) fn copied_bytes_max(self) -> u64 {
        self.0.map_or(u64::MAX, |memory| (usable_bytes(memory) / 2).max(memory.limit_bytes / RESERVE_DIVISOR / 4))
    }

    /// Returns how much a script may take if what is left of the process's memory is divided into so many `shares`.
    pub(crate) fn script_bytes_max(self, shares: usize) -> usize {
        let share = |memory| usize::try_from(usable_bytes(memory)).unwrap_or(usize::MAX) / shares;
        self.0.map_or(usize::MAX, |memory| share(memory).max(steadfast_lua::GROWTH_STEP_BYTES))
    }

    /// Returns how much the large replies of writes may take: what is left for writes, and at least what the node aims
    /// to leave free in all.
    pub fn bytes_for_replies(self) -> u64 {
        self.0.map_or(u64::MAX, |memory| {
            usable_bytes(memory).max(write_room_bytes(memory) + memory.limit_bytes / RESERVE_DIVISOR)
        })
    }

    /// Returns this headroom, or none if `data_bytes_max` alone can take the process to its limit: whoever has set
    /// that has been warned, and wants the data to be stored.
    pub fn unless_overcommitted(self, data_bytes_max: Option<u64>) -> Self {
        let leaves_room =
            |memory: &ProcessMemory, max| max <= memory.limit_bytes - 2 * (memory.limit_bytes / RESERVE_DIVISOR);
        Self(self.0.filter(|memory| data_bytes_max.is_some_and(|max| leaves_room(memory, max))))
    }

    /// Whether an entry of so many `steps` is large, and might not fit beside what views of `state` retain.
    pub(crate) fn lacks_room_for(self, state: &ShardStateMachine, entry: &TimestampedLogCommands, steps: u64) -> bool {
        let by_steps = steps.saturating_mul(limits::STEP_BYTES_MAX);
        let Some(memory) = self.0.filter(|_| SMALL_WRITE_BYTES < by_steps && state.has_views()) else { return false };
        let by_arguments =
            entry.commands.iter().map(ShardStateMachine::growth_by_arguments).fold(0, u64::saturating_add);
        let bytes = by_arguments.saturating_add(retained_indirectly(state, entry) as u64).min(by_steps);
        SMALL_WRITE_BYTES < bytes && usable_bytes(memory) < bytes.min(memory.limit_bytes / UNKNOWN_WRITE_DIVISOR)
    }

    /// Returns how long a shard must pause after an entry while copies of its state retain old data. `indirect_bytes` is
    /// from [`retained_indirectly`].
    pub(crate) fn pause_after(self, entry: &TimestampedLogCommands, indirect_bytes: usize) -> Option<Duration> {
        self.pause_for(0, || {
            let requests = entry.commands.iter().filter_map(LogCommand::as_write_request);
            let commands: usize = requests.map(|it| it.commands.len()).sum();
            entry.encoded_len() + commands * COPIED_BYTES_PER_COMMAND + indirect_bytes
        })
    }

    /// Returns the same for a piece of a commit across shards, once the process has grown by `coming_bytes`.
    pub(crate) fn pause_after_piece(self, coming_bytes: u64) -> Option<Duration> {
        self.pause_for(coming_bytes, || limits::PIECE_BYTES)
    }

    fn pause_for(self, coming_bytes: u64, retained_bytes: impl FnOnce() -> usize) -> Option<Duration> {
        let memory = self.0?;
        let resident_bytes = (memory.resident_bytes)() + coming_bytes;
        let usable_bytes = write_limit_bytes(memory).saturating_sub(resident_bytes);
        let retained_bytes = (usable_bytes < memory.limit_bytes / SLOW_BELOW_DIVISOR).then(retained_bytes)?;
        let pause = FILL_TIME.as_nanos() * retained_bytes as u128 / u128::from(usable_bytes.max(1));
        // A timer cannot wait less.
        let pause = (1_000_000 <= pause).then(|| Duration::from_nanos_u128(pause.min(PAUSE_MAX.as_nanos())))?;
        let over_bytes = resident_bytes.saturating_sub(write_limit_bytes(memory));
        let more = (OVERDRAFT_PAUSE_PER_MIB.as_nanos() * retained_bytes as u128 * u128::from(over_bytes)) >> 20;
        let more = more / u128::from(memory.limit_bytes / RESERVE_DIVISOR).max(1);
        Some(pause + Duration::from_nanos_u128(more.min(OVERDRAFT_PAUSE_MAX.as_nanos())))
    }
}

/// Returns the bytes that copies of the state will retain for changes that `entry` does not spell out: its evictions,
/// and the shard's prepared part of a commit across shards.
pub(crate) fn retained_indirectly(state: &ShardStateMachine, entry: &TimestampedLogCommands) -> usize {
    let by_part = state.part_applied_by(entry).map_or(0, |part| {
        // Each of its commands has at least a step and a byte.
        let commands = u32::try_from(part.steps).unwrap_or(u32::MAX).min(part.write_bytes);
        part.write_bytes as usize + commands as usize * COPIED_BYTES_PER_COMMAND
    });
    let may_copy = entry.eviction.is_some() && state.has_clones();
    let evicted = if may_copy { state.estimate_evictions(entry, entry.encoded_len() as u64) } else { 0 };
    by_part + usize::try_from(evicted).expect("an entry is bounded") * COPIED_BYTES_PER_COMMAND
}

/// Waits for room in the process. Nothing announces that memory has been freed.
pub(crate) async fn wait_while(lacks_room: impl Fn() -> bool) {
    while lacks_room() {
        sleep(RECHECK_INTERVAL).await;
    }
}

/// Returns the resident size from which nothing is left for writes.
fn write_limit_bytes(memory: ProcessMemory) -> u64 {
    memory.limit_bytes - memory.limit_bytes / RESERVE_DIVISOR
}

fn write_room_bytes(memory: ProcessMemory) -> u64 {
    (memory.limit_bytes / WRITE_ROOM_DIVISOR).max(WRITE_ROOM_BYTES_MIN.min(memory.limit_bytes / SLOW_BELOW_DIVISOR))
}

fn usable_bytes(memory: ProcessMemory) -> u64 {
    write_limit_bytes(memory).saturating_sub((memory.resident_bytes)())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_after_a_large_entry_grows_on_past_the_memory_for_writes() {
        let entry =
            TimestampedLogCommands { stamp: Default::default(), expired_max: 0, eviction: None, commands: vec![] };
        let pause_ms = |resident: fn() -> u64, retained_bytes| {
            let headroom = MemoryHeadroom(Some(ProcessMemory::new(1_024 << 20, resident)));
            headroom.pause_after(&entry, retained_bytes).unwrap().as_millis()
        };
        assert_eq!([pause_ms(|| 960 << 20, 4 << 20), pause_ms(|| 992 << 20, 4 << 20)], [250, 750]);
        assert_eq!([pause_ms(|| 2_000 << 20, 4 << 20), pause_ms(|| 992 << 20, 100)], [2_250, 250]);
    }

    #[test]
    fn an_announced_piece_is_owed_the_pause_that_it_would_be_owed_behind_the_earlier_ones() {
        let headroom = MemoryHeadroom(Some(ProcessMemory::new(1_024 << 20, || 940 << 20)));
        let pause_ms = |coming_mib: u64| headroom.pause_after_piece(coming_mib << 20).unwrap().as_millis();
        assert_eq!([0, 10, 20, 84].map(pause_ms), [25, 50, 250, 375]);
    }

    #[test]
    fn a_write_that_lacks_room_lowers_the_aim_until_it_is_heard() {
        let headroom = MemoryHeadroom(Some(ProcessMemory::new(1_024 << 20, || 826 << 20)));
        let excess_mib = || headroom.excess_bytes(headroom.take_wanted_bytes()) >> 20;
        assert_eq!((excess_mib(), headroom.growth_max(0) >> 20), (-6, 44));
        headroom.ask_for_growth(64 << 20);
        assert_eq!([excess_mib(), excess_mib()], [58, -6]);
    }
}
