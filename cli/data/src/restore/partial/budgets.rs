//! Whether a partial restore fits into the nodes and namespaces of a cluster that serves, in the end and on its way.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use steadfast_cli::output::escape::escape_line;
use steadfast_client::api::backup::RestoreTarget;
use steadfast_client::api::namespace::NamespaceView;
use steadfast_client::api::routing::Shard;
use steadfast_client::api::units::format_size;
use steadfast_client::{Client, ClientError};
use steadfast_codec::limits::FREE_MEMORY_DIVISOR;
use steadfast_codec::types::{Database, Key, ReleaseVersion, Slot};
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::namespace::NamespaceTable;
use steadfast_state::machine::StoredKeyValue;

use crate::load::cluster::{LoadError, TargetCluster};

#[derive(Debug, Default)]
pub(super) struct Budgets {
    budgets: Vec<Budget>,
    value_limits: Vec<ValueLimit>,
    /// Why a namespace would refuse a key, if one would.
    pub(super) refusal: Option<String>,
    /// Whether no node has told what some shard holds of a quota.
    pub(super) has_unknown_shares: bool,
    /// Whether the keys that are replaced or deleted count as making no room, since their sizes are not told.
    pub(super) has_unknown_sizes: bool,
    /// The release by whose rules the cluster charges its keys, if it has told.
    pub(super) release: Option<ReleaseVersion>,
}

/// The memory of a node, or a shard's share of a namespace's quota.
#[derive(Debug)]
struct Budget {
    name: String,
    scope: BudgetScope,
    /// Beyond this, keys are evicted or writes refused.
    bytes_max: u64,
    used_bytes: u64,
    grown_bytes: u64,
    deleted_bytes: u64,
    /// What the keys that are replaced by smaller ones give back.
    shrunk_bytes: u64,
    /// The most by which a staging key and the key that it replaces exceed the larger of the two.
    staged_bytes: u64,
}

#[derive(Debug)]
struct BudgetScope {
    slots: Vec<(u16, u16)>,
    /// `None`: all keys count.
    namespace: Option<NamespaceView>,
}

/// The most that a key of a namespace may hold.
#[derive(Debug)]
struct ValueLimit {
    namespace: String,
    scope: NamespaceView,
    bytes_max: u64,
}

impl Budgets {
    pub(super) async fn read(
        client: &Client,
        cluster: &TargetCluster,
        target: &RestoreTarget,
    ) -> Result<Self, LoadError> {
        let shards = &target.routing.shards;
        let slot_in = |shard: &Shard| Slot::new(shard.slots.first()?.0);
        let sum = async |calls: Vec<RedisCall>| Ok::<u64, LoadError>(cluster.read_numbers(&calls).await?.iter().sum());
        let evicts = client.eviction().await?.policy != "noeviction";
        let memory_limits = if evicts { present_limits(client, target).await } else { target.memory_limits.clone() };
        let mut budgets = Vec::new();
        for (node, bytes_max) in memory_limits {
            let own = shards.iter().filter(|shard| shard.replicas.contains(&node));
            let all_keys = |slot| Database::all().map(move |db| RedisCall::bytes_of_prefix(slot, db, b""));
            let used_bytes = sum(own.filter_map(slot_in).flat_map(all_keys).collect()).await?;
            budgets.push(Budget::of_node(node, shards, evicts, bytes_max, used_bytes));
        }
        let mut all = Self { budgets, release: Some(cluster.check_release().await?), ..Self::default() };
        for (name, namespace) in client.namespaces().await?.namespaces {
            let dbs = Vec::from_iter(Database::all().filter(|db| covers(&namespace, *db)));
            let prefix = prefix_of(&namespace);
            let its_keys = |slot| dbs.iter().map(move |db| RedisCall::bytes_of_prefix(slot, *db, prefix));
            let slots = shards.iter().filter_map(slot_in).filter(|_| namespace.quota_bytes.is_some());
            let used = cluster.read_numbers(&Vec::from_iter(slots.flat_map(its_keys))).await?;
            let used = Vec::from_iter(used.chunks(dbs.len()).map(|of_shard| of_shard.iter().sum::<u64>()));
            all.add_namespace(&name, &namespace, shards, (used.iter().sum(), Some(&used[..])));
        }
        Ok(all)
    }

    /// Reads what any user may see: the statistics of the nodes that answer, and the namespaces in which it may write.
    pub(super) async fn read_for_user(client: &Client) -> Result<Self, ClientError> {
        let shards = &client.routing_table().await.unwrap_or_default().shards;
        let nodes = BTreeSet::from_iter(shards.iter().flat_map(|shard| shard.replicas.iter().copied()));
        let stats_of = |node: u32| async move { Some((node, client.cache_stats_of_node(node).await.ok()?)) };
        let stats = Vec::from_iter(join_all(nodes.into_iter().map(stats_of)).await.into_iter().flatten());
        let budgets = stats.iter().filter_map(|(node, it)| {
            Some(Budget::of_node(*node, shards, it.policy != "noeviction", it.memory_bytes_max?, it.memory_bytes))
        });
        let mut all = Self { budgets: budgets.collect(), ..Self::default() };
        for (name, namespace) in client.namespaces().await?.namespaces {
            let led_bytes = stats.iter().filter_map(|(_, it)| it.namespaces.get(&name)).map(|it| it.bytes).sum();
            let in_shard = |shard: &Shard| {
                stats.iter().filter_map(|(_, it)| it.namespace_bytes_by_shard.get(&name)?.get(&shard.id)).max().copied()
            };
            let used: Option<Vec<u64>> = shards.iter().filter(|it| !it.slots.is_empty()).map(in_shard).collect();
            all.has_unknown_shares |= used.is_none() && namespace.quota_bytes.is_some();
            let all_bytes = used.as_ref().map_or(led_bytes, |used| used.iter().sum());
            all.add_namespace(&name, &namespace, shards, (all_bytes, used.as_deref()));
        }
        Ok(all)
    }

    /// Adds the limits of a namespace, given the bytes of its keys: in all, and in each shard if that is known.
    fn add_namespace(
        &mut self,
        name: &str,
        namespace: &NamespaceView,
        shards: &[Shard],
        (all_bytes, used): (u64, Option<&[u64]>),
    ) {
        let name = format!("the namespace {}", escape_line(name.as_bytes()));
        if let Some(bytes_max) = namespace.max_value_bytes {
            self.value_limits.push(ValueLimit { namespace: name.clone(), scope: namespace.clone(), bytes_max });
        }
        let Some(quota_bytes) = namespace.quota_bytes else { return };
        let scope_of = |slots| BudgetScope { slots, namespace: Some(namespace.clone()) };
        self.budgets.push(Budget::new(name.clone(), scope_of(vec![(0, Slot::COUNT - 1)]), quota_bytes, all_bytes));
        let shards = Vec::from_iter(shards.iter().filter(|it| !it.slots.is_empty()));
        let Some(policy) = namespace.policy.as_deref().filter(|it| *it != "noeviction" && 1 < shards.len()) else {
            return;
        };
        // A shard evicts at its share, and the room that the restore makes in other shards comes too late for that.
        let free_bytes = quota_bytes.saturating_sub(all_bytes);
        let follows_use = policy.starts_with("allkeys") || used.is_some();
        for (index, shard) in shards.into_iter().enumerate() {
            let slot_count = shard.slots.iter().map(|(first, last)| (*first..=*last).len() as u64).sum();
            let by_slots = NamespaceTable::fraction_of_quota(quota_bytes, slot_count, Slot::COUNT.into());
            // What is unknown counts as nothing, so that no restore that fits is refused.
            let used_bytes = used.map_or(0, |used| used[index]);
            let share = if follows_use { used_bytes + free_bytes } else { by_slots };
            let scope = scope_of(shard.slots.clone());
            self.budgets.push(Budget::new(format!("{name} in s{}", shard.id), scope, share, used_bytes));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.budgets.is_empty()
    }

    pub(super) fn count_deleted(&mut self, key: &Key, bytes: u64) {
        self.of(key).for_each(|budget| budget.deleted_bytes += bytes);
    }

    pub(super) fn count_stored(&mut self, stored: &StoredKeyValue, old_bytes: u64, new_bytes: u64, is_staged: bool) {
        let (key, value_bytes) = (&stored.to_key(), stored.value_bytes());
        if let Some(limit) =
            self.value_limits.iter().find(|it| it.bytes_max < value_bytes && belongs_to(key, &it.scope))
        {
            let [size, size_max] = [value_bytes, limit.bytes_max].map(format_size);
            self.refusal = Some(format!(
                "the key {} has {size}, and {} takes at most {size_max}",
                escape_line(key.as_bytes()),
                limit.namespace
            ));
        }
        for budget in self.of(key) {
            budget.grown_bytes += new_bytes.saturating_sub(old_bytes);
            budget.shrunk_bytes += old_bytes.saturating_sub(new_bytes);
            if is_staged && budget.scope.namespace.is_none() {
                budget.staged_bytes = budget.staged_bytes.max(old_bytes.min(new_bytes));
            }
        }
    }

    /// Whether the restore may exceed a limit on its way, unless it begins by deleting the keys that shrink or are staged.
    pub(super) fn is_tight(&self) -> bool {
        self.budgets.iter().any(|it| it.is_exceeded_by(it.grown_bytes + it.staged_bytes, it.deleted_bytes))
    }

    /// Returns a line for each limit that the result exceeds.
    pub(super) fn excesses(&self) -> Vec<String> {
        let exceeded =
            self.budgets.iter().filter(|it| it.is_exceeded_by(it.grown_bytes, it.deleted_bytes + it.shrunk_bytes));
        let describe = |it: &Budget| {
            let bytes = it.used_bytes + it.grown_bytes - it.deleted_bytes - it.shrunk_bytes;
            format!("{} would hold {}, and has room for {}", it.name, format_size(bytes), format_size(it.bytes_max))
        };
        exceeded.map(describe).collect()
    }

    fn of(&mut self, key: &Key) -> impl Iterator<Item = &mut Budget> {
        let slot = Slot::for_key(key).number();
        self.budgets.iter_mut().filter(move |Budget { scope, .. }| {
            let has_slot = scope.slots.iter().any(|(first, last)| (*first..=*last).contains(&slot));
            has_slot && scope.namespace.as_ref().is_none_or(|namespace| belongs_to(key, namespace))
        })
    }
}

/// Returns how much each node of a cache may hold now. Its process may have no room for all that it could borrow.
async fn present_limits(client: &Client, target: &RestoreTarget) -> Vec<(u32, u64)> {
    let limit_of = |(node, ceiling_bytes): (u32, u64)| async move {
        let present_bytes = client.cache_stats_of_node(node).await.ok().and_then(|it| it.memory_bytes_max);
        (node, present_bytes.unwrap_or(ceiling_bytes))
    };
    join_all(target.memory_limits.iter().copied().map(limit_of)).await
}

fn prefix_of(namespace: &NamespaceView) -> &[u8] {
    namespace.prefix.strip_suffix('*').unwrap_or_default().as_bytes()
}

fn covers(namespace: &NamespaceView, db: Database) -> bool {
    db == Database::ZERO || namespace.covers_all_databases()
}

fn belongs_to(key: &Key, namespace: &NamespaceView) -> bool {
    covers(namespace, key.db()) && key.as_bytes().starts_with(prefix_of(namespace))
}

impl Budget {
    fn new(name: String, scope: BudgetScope, bytes_max: u64, used_bytes: u64) -> Self {
        Self { name, scope, bytes_max, used_bytes, grown_bytes: 0, deleted_bytes: 0, shrunk_bytes: 0, staged_bytes: 0 }
    }

    fn of_node(node: u32, shards: &[Shard], evicts: bool, bytes_max: u64, used_bytes: u64) -> Self {
        let own = shards.iter().filter(|shard| shard.replicas.contains(&node));
        let scope = BudgetScope { slots: own.flat_map(|shard| shard.slots.clone()).collect(), namespace: None };
        let kept_free = if evicts { bytes_max / FREE_MEMORY_DIVISOR } else { 0 };
        Self::new(format!("n{node}"), scope, bytes_max - kept_free, used_bytes)
    }

    fn is_exceeded_by(&self, added_bytes: u64, freed_bytes: u64) -> bool {
        self.bytes_max.saturating_sub(self.used_bytes) < added_bytes.saturating_sub(freed_bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;
    use steadfast_client::transport::{Request, Response, Transport};
    use tokio::sync::oneshot;

    use super::*;

    /// A node that has given back a part of what it had borrowed.
    #[derive(Debug)]
    struct ShrunkCache;

    impl Transport for ShrunkCache {
        fn send(&self, _request: Request) -> oneshot::Receiver<Response> {
            let stats = json!({
                "policy": "allkeys-lru", "memory_bytes": 690, "memory_bytes_max": 700,
                "keys": 1, "bytes": 690, "hits": 0, "misses": 0, "evicted": 0, "expired": 0, "namespaces": {},
            });
            let (sender, response) = oneshot::channel();
            sender.send(http::Response::new(stats.to_string()).into()).unwrap();
            response
        }
    }

    /// A node with two shards, of which the second has all 490 bytes of a namespace.
    #[derive(Debug)]
    struct UnevenNamespace;

    impl Transport for UnevenNamespace {
        fn send(&self, request: Request) -> oneshot::Receiver<Response> {
            let shard = |id: u32, slots: [u16; 2]| json!({ "id": id, "slots": [slots], "replicas": [1] });
            let body = match request.url().path() {
                "/v1/routing" => {
                    json!({ "map_epoch": 1, "nodes": [], "shards": [shard(1, [0, 8_191]), shard(2, [8_192, 16_383])] })
                }
                "/v1/namespaces" => json!({
                    "namespaces": { "carts": { "prefix": "cart/*", "quota_bytes": 1_000, "policy": "volatile-lru" } },
                }),
                _ => json!({
                    "policy": "noeviction", "memory_bytes": 490,
                    "keys": 1, "bytes": 490, "hits": 0, "misses": 0, "evicted": 0, "expired": 0,
                    "namespaces": { "carts": { "hits": 0, "misses": 0, "keys": 1, "bytes": 490, "evicted": 0 } },
                    "namespace_bytes_by_shard": { "carts": { "1": 0, "2": 490 } },
                }),
            };
            let (sender, response) = oneshot::channel();
            sender.send(http::Response::new(body.to_string()).into()).unwrap();
            response
        }
    }

    #[test]
    fn a_users_restore_notices_a_full_share_of_a_quota() {
        steadfast_sim::simulate(7, async {
            let client = Client::new(&["http://node".to_owned()], None).unwrap();
            let client = client.with_transport(Arc::new(UnevenNamespace));
            // These hash tags have the slots 3,300 and 15,495.
            for (name, fits) in [("cart/{b}", false), ("cart/{a}", true)] {
                let mut budgets = Budgets::read_for_user(&client).await.unwrap();
                let key = Key::new(Database::ZERO, name.into()).unwrap();
                budgets.count_deleted(&Key::new(Database::ZERO, "cart/{a}old".into()).unwrap(), 490);
                budgets.of(&key).for_each(|budget| budget.grown_bytes += 600);
                assert_eq!(budgets.excesses().is_empty(), fits, "{name}");
            }
        });
    }

    #[test]
    fn a_cache_has_room_only_up_to_its_present_limit() {
        steadfast_sim::simulate(7, async {
            let client = Client::new(&["http://node".to_owned()], None).unwrap().with_transport(Arc::new(ShrunkCache));
            let target = RestoreTarget { memory_limits: vec![(1, 800)], ..RestoreTarget::default() };
            assert_eq!(present_limits(&client, &target).await, [(1, 700)]);
        });
    }
}
