//! Client-side routing: sends a key's request straight to its shard's leader.
//!
//! ```text
//!   key -> slot -> shard -> leader --> answer, which says who leads
//!                     ^       |           |
//!                     |       |           +-- another: that one is next
//!                     |       +-- no answer: any other node, which forwards it
//!                     +---------- refreshed when no node responds, or the slot map has changed
//! ```
//!
//! The routing table is a hint. A former leader forwards the request, so a stale table costs a hop
//! but never fails a request. Retries are in [`failover`](super::failover).

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use reqwest::Method;
use reqwest::header::HeaderMap;
use tokio::time::{Instant, timeout};

use super::kv::number;
use super::{Answer, Call, Client, ClientError, endpoint};
use crate::api::routing::Routing;
use crate::api::{header, slot};

/// Minimum interval between routing table refreshes.
const TABLE_PAUSE: Duration = Duration::from_millis(100);
/// A table from a node that lost contact with the meta leader for this long is a last resort.
const TABLE_AGE_MS_MAX: u64 = 2_000;

/// A client's routing state.
#[derive(Debug, Default)]
pub(super) struct Router(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    table: Table,
    /// Whether the table exists and is believed current.
    fresh: bool,
    /// When the table was read.
    read: Option<Instant>,
    /// When the table may next be refreshed. Other calls use the old one meanwhile.
    next: Option<Instant>,
}

#[derive(Debug, Default)]
struct Table {
    map_epoch: u64,
    /// First slot, last slot, shard; in order.
    slots: Vec<(u16, u16, u32)>,
    /// The endpoint of each shard's leader.
    leaders: BTreeMap<u32, String>,
    /// The endpoints of all nodes, by id.
    nodes: BTreeMap<u32, String>,
}

impl Table {
    fn of(routing: &Routing) -> Self {
        let nodes: BTreeMap<u32, String> = routing
            .nodes
            .iter()
            .filter_map(|node| Some((node.id, endpoint(&node.http, "http").ok()?)))
            .collect();
        let shards = routing.shards.iter();
        let ranges = shards
            .flat_map(|shard| shard.slots.iter().map(|(first, last)| (*first, *last, shard.id)));
        let mut slots: Vec<_> = ranges.collect();
        slots.sort_unstable();
        let leader = |shard: &crate::api::routing::Shard| {
            let node = shard.leader.or_else(|| shard.replicas.first().copied())?;
            Some((shard.id, nodes.get(&node)?.clone()))
        };
        let leaders = routing.shards.iter().filter_map(leader).collect();
        Self { map_epoch: routing.map_epoch, slots, leaders, nodes }
    }

    fn shard_of(&self, slot: u16) -> Option<u32> {
        let at = self.slots.partition_point(|(_, last, _)| *last < slot);
        let (first, _, shard) = self.slots.get(at)?;
        (*first <= slot).then_some(*shard)
    }
}

impl Router {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the endpoint of the leader of a slot, as far as is known.
    pub(super) fn leader_of(&self, slot: u16) -> Option<String> {
        let state = self.state();
        state.table.leaders.get(&state.table.shard_of(slot)?).cloned()
    }

    /// Returns the endpoints of all nodes.
    pub(super) fn nodes(&self) -> Vec<String> {
        self.state().table.nodes.values().cloned().collect()
    }

    /// Returns whether the caller should refresh the table: one at a time, and rate-limited.
    fn should_refresh(&self, age_max: Option<Duration>) -> bool {
        let mut state = self.state();
        let now = Instant::now();
        let old = age_max.is_some_and(|max| state.read.is_none_or(|read| max < now - read));
        let shall = (old || !state.fresh) && state.next.is_none_or(|next| next <= now);
        if shall {
            state.next = Some(now + TABLE_PAUSE);
        }
        shall
    }

    fn take(&self, routing: &Routing) {
        let mut state = self.state();
        let table = Table::of(routing);
        if state.table.map_epoch <= table.map_epoch {
            state.table = table;
            state.fresh = true;
            state.read = Some(Instant::now());
        }
    }

    /// Marks the table as possibly stale.
    pub(super) fn invalidate(&self) {
        self.state().fresh = false;
    }

    /// Learns from the headers of an answer about a key who leads its shard, and whether the slot map has
    /// changed.
    fn observe(&self, headers: &HeaderMap) {
        let mut state = self.state();
        let epoch: Option<u64> = number(headers, header::MAP_EPOCH);
        if epoch.is_some_and(|epoch| state.table.map_epoch < epoch) {
            state.fresh = false;
        }
        let shard_and_leader = number(headers, header::SHARD).zip(number(headers, header::LEADER));
        if let Some((shard, leader)) = shard_and_leader {
            match state.table.nodes.get(&leader).cloned() {
                Some(leader) => drop(state.table.leaders.insert(shard, leader)),
                None => state.fresh = false,
            }
        }
    }
}

impl Client {
    /// Returns a client that routes requests to each shard's leader.
    ///
    /// This saves a hop. The first key request fetches the routing table from an endpoint; the
    /// endpoints need not list all nodes.
    #[must_use]
    pub fn routed(self) -> Self {
        Self { router: Some(std::sync::Arc::default()), ..self }
    }

    /// Sends `call` to the leader of `key`, if known.
    pub(super) async fn send_routed(&self, key: &[u8], call: Call) -> Result<Answer, ClientError> {
        let Some(router) = self.router.as_deref() else { return self.send(call).await };
        let deadline = self.deadline(&call);
        self.refresh_table(router, None).await;
        let answered = self.send_via(router.leader_of(slot::of(key)), &call, deadline).await;
        match &answered {
            Ok(Answer { headers, .. }) => router.observe(headers),
            Err(ClientError::Problem { headers, .. }) => router.observe(headers),
            Err(_) => router.invalidate(),
        }
        answered
    }

    /// Refreshes the table if it is missing or stale.
    pub(super) async fn refresh_table(&self, router: &Router, age_max: Option<Duration>) {
        if router.should_refresh(age_max) {
            self.read_table(router).await;
        }
    }

    /// Fetches the table from the first up-to-date node, or else from any.
    async fn read_table(&self, router: &Router) {
        let call =
            Call { takes_timeout: false, ..Call::new(Method::GET, "/v1/routing".to_owned()) };
        let mut best: Option<Routing> = None;
        for endpoint in self.in_order(None) {
            let read = self.send_once(&endpoint, &call, self.deadline(&call));
            let Ok(read) = timeout(self.seen.hedge_delay(), read).await else {
                self.seen.silent(&endpoint);
                continue;
            };
            let routing = read.and_then(|answer| answer.checked(false)?.json::<Routing>(false));
            let Ok(routing) = routing else { continue };
            let age = |routing: &Routing| routing.age_ms.unwrap_or(u64::MAX);
            if best.as_ref().is_none_or(|best| age(&routing) < age(best)) {
                best = Some(routing);
            }
            if best.as_ref().is_some_and(|best| age(best) <= TABLE_AGE_MS_MAX) {
                break;
            }
        }
        if let Some(routing) = best.filter(|routing| !routing.shards.is_empty()) {
            tracing::debug!(map_epoch = routing.map_epoch, "read the routing table");
            router.take(&routing);
        }
    }
}
