//! Where the [lookups](steadfast_state::keyspace::lookups) of a replica's commands become hits and misses, hot keys,
//! idle times, and uses for eviction.

use std::sync::atomic::Ordering::Relaxed;

use steadfast_state::keyspace::lookups::{HitCounts, KeyLookups};
use steadfast_state::machine::ShardStateMachine;

use super::Shard;
use super::machine::SharedReplicaState;

impl SharedReplicaState {
    /// Counts what a read has looked up in `state`. The node that the client has reached adds the result to its own
    /// count.
    pub(super) fn count_read(&self, mut lookups: KeyLookups, state: &ShardStateMachine) -> HitCounts {
        let lookups = lookups.as_slice();
        if lookups.is_empty() {
            return HitCounts::default();
        }
        let counts = HitCounts::of(lookups);
        self.hits.add(counts);
        self.hot_keys.record(lookups.len(), |index| lookups[index].hash);
        let uses = || lookups.iter().filter(|it| it.is_use());
        if self.idle_times.is_asked() {
            self.idle_times.record(uses().map(|it| it.hash), state.key_count());
        }
        let namespaces = state.namespaces();
        if !namespaces.is_empty() {
            self.namespace_hits.add(namespaces.settings(), lookups);
        }
        let is_tracking = self.is_tracking_reads();
        if !is_tracking && self.capacity.is_half_full() {
            self.uses.lock().recent.add(uses().map(|it| it.hash), state.key_count());
        }
        if is_tracking || !namespaces.is_empty() {
            let mut pending = self.uses.lock();
            for lookup in uses() {
                if is_tracking {
                    pending.add_read(lookup.hash);
                }
                if let Some(index) = lookup.namespace.filter(|it| namespaces.needs_access_stats_now((*it).into())) {
                    pending.add_namespace_read(index, lookup.hash);
                }
            }
            if pending.fills_an_entry() {
                self.capacity.signal_pressure();
            }
        }
        counts
    }

    /// Counts what a script, a transaction or a write has looked up, also for this node.
    pub(super) fn count_lookups(&self, lookups: KeyLookups, state: &ShardStateMachine) {
        self.node_hits.add(self.count_read(lookups, state));
    }

    /// Whether eviction needs to know which keys are read.
    pub(super) fn is_tracking_reads(&self) -> bool {
        (self.capacity.eviction_limit_if_half_full().is_some() || self.has_remote_budget.load(Relaxed))
            && self.capacity.policy().needs_access_stats()
    }
}

impl Shard {
    /// Counts what commands have looked up in a copy of this replica's state.
    pub(crate) fn count_lookups(&self, lookups: KeyLookups) {
        self.inner.replica.count_lookups(lookups, &self.read_applied_state().state);
    }
}
