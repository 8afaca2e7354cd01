//! What a client knows of slots, shards and their leaders.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::header::HeaderMap;
use tokio::time::Instant;

use super::answer::header_number;
use super::endpoint::parse_endpoint;
use crate::api::header;
use crate::api::routing::Routing;

/// Minimum interval between routing table refreshes.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct ClientRouter(Mutex<ClientRouterState>);

#[derive(Debug, Default)]
struct ClientRouterState {
    table: CachedRoutingTable,
    /// Whether the table exists and is believed current.
    is_fresh: bool,
    /// When the table was read.
    fetched_at: Option<Instant>,
    /// When the table may next be refreshed. Other calls use the old one meanwhile.
    next_refresh: Option<Instant>,
}

#[derive(Debug, Default)]
struct CachedRoutingTable {
    map_epoch: u64,
    /// First slot, last slot, shard; in order.
    slots: Vec<(u16, u16, u32)>,
    /// The endpoint of each shard's leader.
    leaders: BTreeMap<u32, String>,
    /// The endpoints of all nodes, by id.
    nodes: BTreeMap<u32, String>,
}

impl CachedRoutingTable {
    fn from_routing(routing: &Routing) -> Self {
        let nodes: BTreeMap<u32, String> =
            routing.nodes.iter().filter_map(|node| Some((node.id, parse_endpoint(&node.http, "http").ok()?))).collect();
        let shards = routing.shards.iter();
        let ranges = shards.flat_map(|shard| shard.slots.iter().map(|(first, last)| (*first, *last, shard.id)));
        let mut slots: Vec<_> = ranges.collect();
        slots.sort_unstable();
        let leader = |shard: &crate::api::routing::Shard| {
            let node = shard.leader.or_else(|| shard.replicas.first().copied())?;
            Some((shard.id, nodes.get(&node)?.clone()))
        };
        let leaders = routing.shards.iter().filter_map(leader).collect();
        Self { map_epoch: routing.map_epoch, slots, leaders, nodes }
    }

    fn shard_for_slot(&self, slot: u16) -> Option<u32> {
        let at = self.slots.partition_point(|(_, last, _)| *last < slot);
        let (first, _, shard) = self.slots.get(at)?;
        (*first <= slot).then_some(*shard)
    }
}

impl ClientRouter {
    /// Returns the endpoint of the leader of a slot, as far as is known.
    pub(super) fn leader_for_slot(&self, slot: u16) -> Option<String> {
        let state = self.0.lock();
        state.table.leaders.get(&state.table.shard_for_slot(slot)?).cloned()
    }

    /// Returns the endpoints of all nodes.
    pub(super) fn node_endpoints(&self) -> Vec<String> {
        self.0.lock().table.nodes.values().cloned().collect()
    }

    /// Returns whether the caller should refresh the routing table: one caller at a time, and rate-limited.
    pub(super) fn claim_refresh_if_due(&self, age_max: Option<Duration>) -> bool {
        let mut state = self.0.lock();
        let now = Instant::now();
        let old = age_max.is_some_and(|max| state.fetched_at.is_none_or(|read| max < now - read));
        let shall = (old || !state.is_fresh) && state.next_refresh.is_none_or(|next| next <= now);
        if shall {
            state.next_refresh = Some(now + REFRESH_INTERVAL_MIN);
        }
        shall
    }

    pub(super) fn replace_table_unless_older(&self, routing: &Routing) {
        let mut state = self.0.lock();
        let table = CachedRoutingTable::from_routing(routing);
        if state.table.map_epoch <= table.map_epoch {
            state.table = table;
            state.is_fresh = true;
            state.fetched_at = Some(Instant::now());
        }
    }

    /// Marks the routing table as possibly stale.
    pub(super) fn invalidate(&self) {
        self.0.lock().is_fresh = false;
    }

    /// Learns from the headers of an answer about a key who leads its shard, and whether the slot map has
    /// changed.
    pub(super) fn update_from_headers(&self, headers: &HeaderMap) {
        let mut state = self.0.lock();
        let epoch: Option<u64> = header_number(headers, header::MAP_EPOCH);
        if epoch.is_some_and(|epoch| state.table.map_epoch < epoch) {
            state.is_fresh = false;
        }
        let shard_and_leader = header_number(headers, header::SHARD).zip(header_number(headers, header::LEADER));
        if let Some((shard, leader)) = shard_and_leader {
            match state.table.nodes.get(&leader).cloned() {
                Some(leader) => drop(state.table.leaders.insert(shard, leader)),
                None => state.is_fresh = false,
            }
        }
    }
}
