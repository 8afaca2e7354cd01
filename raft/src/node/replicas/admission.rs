//! Admits writes by the memory that they add (decision 34).
//!
//! ```text
//!   its arguments show that it fits ----------------------------------> reserved until it is applied
//!   else: tried on a copy of the shard --+-- fits beside those in flight --^
//!                                        +-- fits once those are applied: waits, and is tried again
//!                                        +-- fits once the process has shrunk: waits, and is tried again
//!                                        +-- does not fit, even with eviction, or exceeds its budget: refused
//! ```

use futures_util::future::join_all;
use steadfast_codec::{Feature, limits};
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::meta::CordonHolder;
use steadfast_state::entry::request::{UploadPiece, UploadStep};
use steadfast_state::machine::{MemoryGrowth, ShardStateMachine};
use tokio::time::{Instant, timeout_at};

use super::LocalReplicas;
use crate::node::api::{InflightLimitKind, RequestRefusal};
use crate::replica::Shard;
use crate::replica::write::growth::GrowthReservation;
use crate::replica::write::headroom;

/// A write that adds at most this much does not wait for larger ones, as long as it fits.
const SMALL_GROWTH_BYTES: u64 = 16 << 10;
/// Nor does one write of each shard that adds at most this much: the writes in flight may be those of a stalled shard.
const PASSING_GROWTH_BYTES: u64 = limits::ENTRY_BYTES_MAX as u64;
/// With less room in the process, a change in place counts as a copy: a view may share its string when it is applied.
const AMPLE_ROOM_BYTES: u64 = 64 << 20;

impl LocalReplicas {
    /// Reserves the memory that a command adds, or refuses the command. `None`: there is nothing to reserve.
    pub(crate) async fn reserve_growth(
        &self,
        shard: &Shard,
        command: &LogCommand,
        deadline: Instant,
    ) -> Result<Option<GrowthReservation>, RequestRefusal> {
        if self.ctx.config.settings.memory_bytes_max.is_none() || command.as_write_request().is_none() {
            return Ok(None);
        }
        if let Some((_, UploadStep::Piece(UploadPiece { offset: 0, total_bytes, .. }))) =
            command.as_write_request().and_then(|request| request.upload.as_deref())
        {
            let room = self.wait_for_process_room(u64::from(*total_bytes));
            Box::pin(timeout_at(deadline, room)).await.map_err(|_elapsed| self.waited_in_vain())?;
        }
        if let Some(reservation) = self.reserve_by_arguments(shard, command) {
            return Ok(Some(reservation));
        }
        // A restore has been found to fit before it began, and a full cache may take a little more than the limit.
        let holder = shard.read_applied_state().state.restore_cordon().holder;
        if matches!(holder, Some(CordonHolder::Restore(_) | CordonHolder::Abandonment)) {
            return Ok(None);
        }
        // The trial runs on a clone, where strings do not change in place.
        if shard.read_applied_state().state.clone().estimate_command_steps(command) <= limits::QUICK_TRIAL_STEPS_MAX {
            let (used_bytes, state) = (self.state_bytes(), shard.read_applied_state().state.clone());
            let growth_max = self.capacity.trial_growth_max();
            let growth = state.measure_growth_by_dry_run(command, growth_max);
            if !self.must_wait_for_process(growth, growth_max) {
                match self.reserve_measured(shard, command, growth, used_bytes) {
                    Ok(None) => {}
                    Err(RequestRefusal::MemoryFull { .. }) if !self.shards_with_parts().is_empty() => {}
                    decided => return decided,
                }
            }
        }
        if 1 < command.client_count() {
            // Each is then sent alone, and only those that need much memory wait.
            return Err(RequestRefusal::Overloaded { bound: InflightLimitKind::ProposalBytes });
        }
        let reserved = Box::pin(timeout_at(deadline, self.reserve_after_commits(shard, command))).await;
        reserved.unwrap_or_else(|_elapsed| Err(self.waited_in_vain())).map(Some)
    }

    /// Refuses a command only once the commits across shards that may have been acknowledged have made their room.
    async fn reserve_after_commits(
        &self,
        shard: &Shard,
        command: &LogCommand,
    ) -> Result<GrowthReservation, RequestRefusal> {
        let unfinished = self.shards_with_parts();
        match self.reserve_in_turn(shard, command).await {
            Err(RequestRefusal::MemoryFull { .. }) if !unfinished.is_empty() => {
                join_all(unfinished.iter().map(Shard::wait_briefly_for_finish)).await;
                self.reserve_in_turn(shard, command).await
            }
            decided => decided,
        }
    }

    fn shards_with_parts(&self) -> Vec<Shard> {
        self.shards.load().values().filter(|shard| shard.read_applied_state().state.has_locks()).cloned().collect()
    }

    /// Whether less than an eighth of the memory for data is free.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.capacity.bytes_max().is_some_and(|max| max - max / 8 < self.state_bytes())
    }

    /// Returns the refusal of a write whose deadline has passed while it waited for memory.
    fn waited_in_vain(&self) -> RequestRefusal {
        let is_short = self.capacity.process_growth_max() < self.awaited_bytes_max();
        RequestRefusal::Overloaded {
            bound: if is_short { InflightLimitKind::ProcessMemory } else { InflightLimitKind::ProposalBytes },
        }
    }

    /// Reserves what a command's arguments add, if the command fits whatever the shard holds.
    fn reserve_by_arguments(&self, shard: &Shard, command: &LogCommand) -> Option<GrowthReservation> {
        let key_bytes_max = self.capacity.max_stored_bytes_per_key();
        let keys_fit =
            key_bytes_max.is_none_or(|max| shard.read_applied_state().state.largest_value_bound_after(command) <= max);
        let bytes = ShardStateMachine::growth_by_arguments(command);
        let present_bytes = if SMALL_GROWTH_BYTES < bytes && AMPLE_ROOM_BYTES <= self.capacity.process_growth_max() {
            shard.read_applied_state().state.present_padding_bytes(command)
        } else {
            0
        };
        let bytes = bytes - present_bytes;
        // The bound on a large write may be far off, and others would wait for it.
        if !keys_fit || self.capacity.in_flight_bytes_max() < bytes {
            return None;
        }
        let batch = command.as_write_request().filter(|request| 1 < request.commands.len());
        let process_bytes = bytes + batch.map_or(0, |it| shard.read_applied_state().state.rewritten_string_bytes(it));
        if self.lacks_process_room(process_bytes) || self.may_exceed_budget(shard, command) {
            return None;
        }
        self.try_reserve(shard, bytes, ShardStateMachine::growth_max(command) - present_bytes)
    }

    fn lacks_process_room(&self, bytes: u64) -> bool {
        PASSING_GROWTH_BYTES < bytes && self.capacity.process_growth_max() < bytes
    }

    /// Whether only a trial can show that the process has room for a command's work on its collections.
    fn may_exceed_budget(&self, shard: &Shard, command: &LogCommand) -> bool {
        let state = &shard.read_applied_state().state;
        state.keyspace().has_collections()
            && self.lacks_process_room(state.estimate_command_steps(command).saturating_mul(limits::STEP_BYTES_MAX))
            && command.as_write_request().is_some_and(|it| self.lacks_process_room(state.collection_work_bytes_max(it)))
    }

    /// Returns the refusal of a write that has exceeded its budget.
    pub(crate) fn over_budget_refusal(&self) -> RequestRefusal {
        let node = self.ctx.node_id();
        if self.ctx.with_cluster_map(|map| map.release().has(Feature::RequestBudgets)) {
            return RequestRefusal::OverBudget;
        }
        RequestRefusal::MemoryFull { node, bound_bytes: self.capacity.bytes_max().unwrap_or(0) }
    }

    async fn reserve_in_turn(&self, shard: &Shard, command: &LogCommand) -> Result<GrowthReservation, RequestRefusal> {
        let in_flight = self.capacity.in_flight();
        let mut turn = in_flight.wait_for_turn().await;
        loop {
            let used_bytes = self.state_bytes();
            let growth_max = self.capacity.trial_growth_max();
            let was_short = self.capacity.process_growth_max() < self.awaited_bytes_max();
            let (growth, kept_turn) = shard.measure_growth_in_background(command, growth_max, turn).await;
            turn = kept_turn;
            let growth = match growth {
                Ok(growth) => growth,
                Err(_) if was_short => {
                    drop(turn);
                    self.wait_for_process_room(u64::MAX).await;
                    turn = in_flight.wait_for_turn().await;
                    continue;
                }
                Err(_) => return Err(self.over_budget_refusal()),
            };
            if self.must_wait_for_process(growth, growth_max) {
                drop(turn);
                // A trial that was cut short has not shown how much room it takes.
                self.wait_for_process_room(growth.bytes.min(2 * growth_max)).await;
                turn = in_flight.wait_for_turn().await;
                continue;
            }
            if let Some(reservation) = self.reserve_measured(shard, command, growth, used_bytes)? {
                return Ok(reservation);
            }
            in_flight.wait_for_release().await;
            while self.capacity.in_flight_bytes_max() < in_flight.bytes() {
                in_flight.wait_for_release().await;
            }
        }
    }

    /// Whether a trial that was limited to `growth_max` has shown a growth that only the size of the process rules out.
    fn must_wait_for_process(&self, growth: MemoryGrowth, growth_max: u64) -> bool {
        growth_max < growth.bytes.min(self.awaited_bytes_max()).min(self.capacity.data_growth_max())
    }

    async fn wait_for_process_room(&self, bytes: u64) {
        let bytes = bytes.min(self.awaited_bytes_max());
        let lacks_room = || {
            let lacks_room = self.capacity.process_growth_max() < bytes;
            if lacks_room {
                self.capacity.headroom().ask_for_growth(bytes);
            }
            lacks_room
        };
        headroom::wait_while(lacks_room).await;
    }

    /// Returns the most room in the process that a write waits for, which is that of the largest value. More may never
    /// come.
    fn awaited_bytes_max(&self) -> u64 {
        self.ctx.config.settings.request_limits.value_bytes_max as u64
    }

    /// Reserves the growth that a trial has shown while the node had `used_bytes`. `None`: the command must wait.
    fn reserve_measured(
        &self,
        shard: &Shard,
        command: &LogCommand,
        growth: MemoryGrowth,
        used_bytes: u64,
    ) -> Result<Option<GrowthReservation>, RequestRefusal> {
        let growth =
            MemoryGrowth { bytes: self.capacity.counted_growth(growth.bytes, growth.deadline_bytes), ..growth };
        match self.check_growth_fits(shard, growth) {
            // Evictions are under way.
            Err(RequestRefusal::MemoryFull { .. }) if self.can_evict_for(shard, growth.bytes) => return Ok(None),
            checked => checked?,
        }
        // The trial has not seen the writes that go before the command, which may grow the keys that it copies.
        let unseen_bytes = self.state_bytes().saturating_sub(used_bytes) + self.capacity.in_flight().bytes();
        let bytes = growth.bytes + ShardStateMachine::copying_call_count(command).saturating_mul(unseen_bytes);
        Ok(self.try_reserve(shard, bytes, bytes))
    }

    /// Reserves `bytes` for a write that adds at most `bytes_max`, if that fits beside the writes in flight.
    fn try_reserve(&self, shard: &Shard, bytes: u64, bytes_max: u64) -> Option<GrowthReservation> {
        let in_flight = self.capacity.in_flight();
        let fits = |reserved| self.has_memory_for(shard, bytes_max, reserved);
        let is_next = |reserved| bytes <= SMALL_GROWTH_BYTES || reserved <= self.capacity.in_flight_bytes_max();
        let reservation = in_flight.try_reserve(bytes, |reserved| is_next(reserved) && fits(reserved));
        if reservation.is_some() || PASSING_GROWTH_BYTES < bytes {
            return reservation;
        }
        in_flight.try_reserve_pass(shard.group().shard, bytes, fits)
    }

    /// Refuses growth that does not fit into memory, even with eviction and without other writes in flight.
    pub(crate) fn check_growth_fits(&self, shard: &Shard, growth: MemoryGrowth) -> Result<(), RequestRefusal> {
        let Some(bound_bytes) = self.capacity.bytes_max() else { return Ok(()) };
        if let Some(bytes_max) = self.capacity.max_stored_bytes_per_key().filter(|max| *max < growth.key_bytes) {
            return Err(RequestRefusal::KeyFull { node: self.ctx.node_id(), bytes_max });
        }
        if self.has_memory_for(shard, growth.bytes, 0) {
            return Ok(());
        }
        Err(RequestRefusal::MemoryFull { node: self.ctx.node_id(), bound_bytes })
    }

    /// Whether `growth` more bytes fit beside `reserved` ones, now or after eviction.
    fn has_memory_for(&self, shard: &Shard, growth: u64, reserved: u64) -> bool {
        let bound_bytes = self.capacity.bytes_max().unwrap_or(u64::MAX).saturating_add(self.source_overshoot_bytes());
        growth == 0
            || (self.state_bytes() + reserved).saturating_add(growth) <= bound_bytes
            || self.capacity.is_within_overshoot() && self.can_evict_for(shard, growth)
    }

    /// Returns by how much a node may exceed its limit because it follows a cache. That cache exceeds its own limit until
    /// it has evicted, and the evictions that make room for one shard's writes may be another shard's.
    fn source_overshoot_bytes(&self) -> u64 {
        let capacity = &self.capacity;
        let is_granted = capacity.is_following() && capacity.evicts() && !capacity.headroom().is_used_up();
        if is_granted { capacity.overshoot_bytes_max() } else { 0 }
    }

    /// One command may take the place of many keys, but not of most.
    fn can_evict_for(&self, shard: &Shard, growth: u64) -> bool {
        self.capacity.max_stored_bytes_per_key().is_some_and(|max| growth <= max)
            && growth <= self.capacity.evictable_bytes(&shard.read_applied_state().state)
    }

    pub(crate) fn work_budgets(&self) -> crate::replica::write::budget::WorkBudgets {
        self.capacity.work_budgets().clone()
    }

    pub(crate) fn trial_growth_max(&self) -> u64 {
        self.capacity.trial_growth_max()
    }
}
