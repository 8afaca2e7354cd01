//! Whether a partial restore fits into the nodes and namespaces of a cluster that serves, in the end and on its way.

use steadfast_cli::output::escape::escape_line;
use steadfast_client::Client;
use steadfast_client::api::backup::RestoreTarget;
use steadfast_client::api::routing::Shard;
use steadfast_client::api::units::format_size;
use steadfast_codec::limits::FREE_MEMORY_DIVISOR;
use steadfast_codec::types::{Database, Key, Slot};
use steadfast_state::entry::call::RedisCall;

use crate::load::cluster::{LoadError, TargetCluster};

#[derive(Debug, Default)]
pub(super) struct Budgets(Vec<Budget>);

/// The memory of a node, or the quota of a namespace.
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
enum BudgetScope {
    Slots(Vec<(u16, u16)>),
    /// A prefix of database 0.
    Prefix(Vec<u8>),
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
        let mut budgets = Vec::new();
        for &(node, bytes_max) in &target.memory_limits {
            let own = || shards.iter().filter(|shard| shard.replicas.contains(&node));
            let all_keys = |slot| Database::all().map(move |db| RedisCall::bytes_of_prefix(slot, db, b""));
            let used_bytes = sum(own().filter_map(slot_in).flat_map(all_keys).collect()).await?;
            let scope = BudgetScope::Slots(own().flat_map(|shard| shard.slots.clone()).collect());
            let kept_free = if evicts { bytes_max / FREE_MEMORY_DIVISOR } else { 0 };
            budgets.push(Budget::new(format!("n{node}"), scope, bytes_max - kept_free, used_bytes));
        }
        for (name, namespace) in client.namespaces().await?.namespaces {
            let Some(quota_bytes) = namespace.quota_bytes else { continue };
            let prefix = namespace.prefix.strip_suffix('*').unwrap_or_default().as_bytes();
            let its_keys = |slot| RedisCall::bytes_of_prefix(slot, Database::ZERO, prefix);
            let used_bytes = sum(shards.iter().filter_map(slot_in).map(its_keys).collect()).await?;
            let name = format!("the namespace {}", escape_line(name.as_bytes()));
            budgets.push(Budget::new(name, BudgetScope::Prefix(prefix.to_vec()), quota_bytes, used_bytes));
        }
        Ok(Self(budgets))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn count_deleted(&mut self, key: &Key, bytes: u64) {
        self.of(key).for_each(|budget| budget.deleted_bytes += bytes);
    }

    pub(super) fn count_stored(&mut self, key: &Key, old_bytes: u64, new_bytes: u64, is_staged: bool) {
        for budget in self.of(key) {
            budget.grown_bytes += new_bytes.saturating_sub(old_bytes);
            budget.shrunk_bytes += old_bytes.saturating_sub(new_bytes);
            if is_staged && matches!(budget.scope, BudgetScope::Slots(_)) {
                budget.staged_bytes = budget.staged_bytes.max(old_bytes.min(new_bytes));
            }
        }
    }

    /// Whether the restore may exceed a limit on its way, unless it begins by deleting the keys that shrink or are staged.
    pub(super) fn is_tight(&self) -> bool {
        self.0.iter().any(|it| it.is_exceeded_by(it.grown_bytes + it.staged_bytes, it.deleted_bytes))
    }

    /// Returns a line for each limit that the result exceeds.
    pub(super) fn excesses(&self) -> Vec<String> {
        let exceeded = self.0.iter().filter(|it| it.is_exceeded_by(it.grown_bytes, it.deleted_bytes + it.shrunk_bytes));
        let describe = |it: &Budget| {
            let bytes = it.used_bytes + it.grown_bytes - it.deleted_bytes - it.shrunk_bytes;
            format!("{} would hold {}, and has room for {}", it.name, format_size(bytes), format_size(it.bytes_max))
        };
        exceeded.map(describe).collect()
    }

    fn of(&mut self, key: &Key) -> impl Iterator<Item = &mut Budget> {
        let slot = Slot::for_key(key).number();
        self.0.iter_mut().filter(move |budget| match &budget.scope {
            BudgetScope::Slots(ranges) => ranges.iter().any(|(first, last)| (*first..=*last).contains(&slot)),
            BudgetScope::Prefix(prefix) => key.db() == Database::ZERO && key.as_bytes().starts_with(prefix),
        })
    }
}

impl Budget {
    fn new(name: String, scope: BudgetScope, bytes_max: u64, used_bytes: u64) -> Self {
        Self { name, scope, bytes_max, used_bytes, grown_bytes: 0, deleted_bytes: 0, shrunk_bytes: 0, staged_bytes: 0 }
    }

    fn is_exceeded_by(&self, added_bytes: u64, freed_bytes: u64) -> bool {
        self.bytes_max.saturating_sub(self.used_bytes) < added_bytes.saturating_sub(freed_bytes)
    }
}
