//! Namespaces are decided in the meta shard, and copied into the log of each data shard, which enforces them.
//!
//! The node that makes a change copies it to all shards before it answers. If it fails midway, each leader finds that its
//! shard is behind the map and catches up. A copy is void unless it is newer than what the shard has.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use super::api::{Operation, RequestError, Route, UnknownOutcome};
use super::serve_local::elapsed_ms;
use super::{Inner, Node};
use crate::command::Command;
use crate::command::meta::MetaCommand;
use crate::command::namespace::{NamespaceError, Namespaces};
use crate::limits;
use crate::shard::namespaces::NamespaceCounts;
use crate::types::ShardId;

type Labels = [(&'static str, String); 2];

impl Node {
    /// Returns the namespaces, as far as this node knows.
    pub fn namespaces(&self) -> Arc<Namespaces> {
        Arc::clone(self.inner.table().meta().namespaces())
    }

    /// Changes the namespaces, and returns them once every shard enforces them. `edit` is called again if another change
    /// came first.
    pub async fn edit_namespaces(
        &self,
        edit: impl Fn(&mut Namespaces) -> Result<(), NamespaceError>,
        deadline: Instant,
    ) -> Result<Result<Namespaces, NamespaceError>, RequestError> {
        loop {
            let table = self.inner.newest_settings(deadline).await?;
            let mut edited = Namespaces::clone(table.meta().namespaces());
            if let Err(error) = edit(&mut edited) {
                return Ok(Err(error));
            }
            if edited != **table.meta().namespaces() {
                edited.version += 1;
                let command = MetaCommand::Namespaces(edited.clone().into());
                if !self.inner.change_settings(command, deadline).await? {
                    continue;
                }
            }
            // Even if nothing changed: this may repeat a request that failed midway.
            let shards = table.meta().shards().keys().copied().collect();
            self.inner.copy_namespaces(&edited, shards, deadline).await?;
            return Ok(Ok(edited));
        }
    }

    /// Returns this node's part of the counts of each namespace: its own reads, and the keys of the shards that it leads.
    pub fn namespace_counts(&self) -> BTreeMap<String, NamespaceCounts> {
        let mut sums = BTreeMap::<String, NamespaceCounts>::new();
        for shard in self.data_shards_here() {
            for (name, counts) in shard.namespace_counts() {
                let sum = sums.entry(name).or_default();
                sum.hits += counts.hits;
                sum.misses += counts.misses;
                if shard.leads() {
                    sum.keys += counts.keys;
                    sum.bytes += counts.bytes;
                    sum.evicted += counts.evicted;
                }
            }
        }
        sums
    }

    /// Registers the metrics of namespaces, if there are any. Their names need no escaping.
    pub(super) fn register_namespaces(&self, registry: &mut Registry) {
        if self.namespaces().list().is_empty() {
            return;
        }
        let [hits, misses, evicted]: [Family<Labels, Counter>; 3] = Default::default();
        let [keys, bytes]: [Family<Labels, Gauge>; 2] = Default::default();
        for shard in self.data_shards_here() {
            for (name, counts) in shard.namespace_counts() {
                let labels = [("namespace", name), ("shard", shard.group().shard.0.to_string())];
                hits.get_or_create(&labels).inc_by(counts.hits);
                misses.get_or_create(&labels).inc_by(counts.misses);
                evicted.get_or_create(&labels).inc_by(counts.evicted);
                keys.get_or_create(&labels).set(counts.keys.cast_signed());
                bytes.get_or_create(&labels).set(counts.bytes.cast_signed());
            }
        }
        registry.register("namespace_read_hits", "Reads answered here that found something", hits);
        registry.register(
            "namespace_read_misses",
            "Reads answered here that found nothing",
            misses,
        );
        registry.register("namespace_evicted_keys", "Keys evicted since it was created", evicted);
        registry.register("namespace_keys", "Keys in the replica here", keys);
        registry.register("namespace_bytes", "Bytes that they count for", bytes);
    }
}

impl Inner {
    /// Copies the namespaces to the shards that are led here and lack the latest change.
    pub(super) async fn catch_up_namespaces(&self) {
        let namespaces = Arc::clone(self.table().meta().namespaces());
        let mut behind = self.shards();
        behind.retain(|it| {
            it.leads() && it.content().state.namespaces().settings().version < namespaces.version
        });
        let behind = behind.iter().map(|it| it.group().shard).collect();
        let deadline = Instant::now() + limits::ROOM_LOOK_INTERVAL;
        if let Err(error) = self.copy_namespaces(&namespaces, behind, deadline).await {
            tracing::debug!(%error, "copying the namespaces will be retried");
        }
    }

    /// Copies namespaces that the meta shard has accepted to the data shards among `shards`.
    async fn copy_namespaces(
        &self,
        namespaces: &Namespaces,
        mut shards: Vec<ShardId>,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        shards.retain(|shard| *shard != ShardId::META);
        if shards.is_empty() {
            return Ok(());
        }
        let data_shards = self.table().meta().shards().len() as u64 - 1;
        let command =
            Command::Meta(MetaCommand::Namespaces(namespaces.per_shard(data_shards).into()));
        let started = Instant::now();
        let copies = shards.into_iter().map(|shard| {
            let change = Operation::Change { shard, command: command.clone() };
            async move {
                self.serve(&change, Route::Proxy, deadline).await.map(drop).map_err(|error| {
                    tracing::info!(%shard, %error, "the shard lacks the latest namespaces");
                    // Whatever this shard said, the change is decided and will reach it.
                    RequestError::Unknown(UnknownOutcome::Deadline {
                        shard,
                        waited_ms: elapsed_ms(started),
                    })
                })
            }
        });
        join_all(copies).await.into_iter().collect()
    }
}
