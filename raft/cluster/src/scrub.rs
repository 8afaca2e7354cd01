//! Scrubbing: finds damaged replicas in the background, and repairs them (decision 41).
//!
//! Once per interval, and one shard after another, a node reads its replicas' snapshots, and its log. Where it leads, it also logs an
//! entry after which all replicas hash their states. Each replica then judges itself, so a leader can be found wrong too.

use std::sync::Arc;
use std::{fmt, io};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use steadfast_codec::limits;
use steadfast_codec::types::ShardId;
use steadfast_raft::node::api::ForwardingMode;
use steadfast_raft::node::context::NodeContext;
use steadfast_raft::node::replicas::LocalReplicas;
use steadfast_raft::replica::Shard;
use steadfast_raft::replica::scrub::StateComparison;
use steadfast_raft::routing::RequestRouter;
use steadfast_raft::routing::write::ShardAdminCommandRequest;
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::meta::MetaCommand;
use tokio::time::{Instant, sleep};

pub struct Scrubber {
    ctx: Arc<NodeContext>,
    replicas: Arc<LocalReplicas>,
    router: Arc<RequestRouter>,
    agreements: Counter,
    divergences: Counter,
    damaged_snapshots: Counter,
    damaged_logs: Counter,
}

impl Scrubber {
    pub(crate) fn new(ctx: Arc<NodeContext>, replicas: Arc<LocalReplicas>, router: Arc<RequestRouter>) -> Self {
        let (agreements, divergences, damaged_snapshots, damaged_logs) = Default::default();
        Self { ctx, replicas, router, agreements, divergences, damaged_snapshots, damaged_logs }
    }

    pub(crate) async fn run(&self) {
        let interval = self.ctx.config.settings.scrub_interval;
        let mut last = None;
        loop {
            let count = u32::try_from(self.ctx.routing_table().cluster_map().shards().len()).unwrap_or(u32::MAX);
            sleep(interval / count.max(1)).await;
            let shards: Vec<_> = self.ctx.routing_table().cluster_map().shards().keys().copied().collect();
            last = shards.iter().find(|shard| last < Some(**shard)).or(shards.first()).copied();
            if let Some(shard) = last.and_then(|shard| self.replicas.get(shard)) {
                self.ask_for_comparison(&shard).await;
                self.scrub_snapshots(&shard).await;
            }
            if last == Some(ShardId::META) {
                self.scrub_log().await;
            }
        }
    }

    pub(crate) async fn ask_for_comparison(&self, shard: &Shard) {
        if shard.is_leader() {
            let shard = shard.group().shard;
            let deadline = Instant::now() + limits::WRITE_TIMEOUT_DEFAULT;
            let request = ShardAdminCommandRequest { shard, command: LogCommand::Meta(MetaCommand::CompareStates) };
            if let Err(error) = self.router.send(&request, ForwardingMode::Proxy, deadline).await {
                tracing::info!(%shard, %error, "the replicas are compared next time");
            }
        }
    }

    async fn scrub_snapshots(&self, shard: &Shard) {
        let group = shard.group();
        match shard.scrub_snapshots().await {
            Ok(damaged) => damaged.iter().for_each(|error| {
                self.damaged_snapshots.inc();
                tracing::error!(%error, "a damaged snapshot was replaced; check the disk");
            }),
            Err(error) => tracing::warn!(%group, %error, "the snapshots could not be scrubbed"),
        }
    }

    async fn scrub_log(&self) {
        match self.ctx.directory.wal().verify().await {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                self.damaged_logs.inc();
                tracing::error!(%error, "the log is damaged; snapshots will replace it; check the disk");
                if let Err(error) = self.ctx.directory.wal().retire_segments().await {
                    tracing::warn!(%error, "the log stays damaged");
                }
            }
            Err(error) => tracing::warn!(%error, "the log could not be scrubbed"),
        }
    }

    /// Returns once a replica has disagreed with a majority on the hash of its state, and was closed. The replica keeps
    /// its log and its vote, and so its promises. Opening it again rebuilds its state.
    pub(crate) async fn close_when_diverged(&self, shard: &Shard) {
        let group = shard.group();
        let position = loop {
            match shard.compare_next_state(self.ctx.transport()).await {
                Ok((position, StateComparison::Diverged)) => break position,
                Ok((_, StateComparison::Agrees)) => _ = self.agreements.inc(),
                Ok((position, StateComparison::NoMajority)) => {
                    self.divergences.inc();
                    tracing::error!(%group, %position, "replicas differ, and no majority is known to agree");
                }
                Ok((position, StateComparison::Unknown)) => {
                    tracing::info!(%group, %position, "too few replicas to compare")
                }
                Err(error) => tracing::warn!(%group, %error, "the state could not be hashed"),
            }
        };
        // The node depends on its map, so it stops instead.
        if group.shard != ShardId::META {
            self.replicas.close_for_rebuild(shard).await;
        }
        self.divergences.inc();
        tracing::error!(%group, %position, "this replica differs from the majority, and is rebuilt; check this machine's memory");
        if let Err(error) = shard.snapshots().remove_all().await {
            self.ctx
                .tasks
                .signal_fatal_node_error(format!("the snapshots of {group} are wrong, and cannot be removed: {error}"));
        } else if group.shard == ShardId::META {
            let why = "its cluster map differs from the majority's; start it again to rebuild that";
            self.ctx.tasks.signal_fatal_node_error(why.to_owned());
        }
    }

    /// Returns how often damage of any kind to this node's stored data was found.
    pub fn damage_found(&self) -> u64 {
        self.divergences.get() + self.damaged_snapshots.get() + self.damaged_logs.get()
    }

    pub fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("scrub");
        for (name, help, counter) in [
            ("agreements", "Comparisons in which a replica here agreed with the majority", &self.agreements),
            ("divergences", "Comparisons in which it did not; alert on this", &self.divergences),
            ("damaged_snapshots", "Damaged snapshots that were found and replaced", &self.damaged_snapshots),
            ("damaged_logs", "Times that the log was found damaged", &self.damaged_logs),
        ] {
            registry.register(name, help, counter.clone());
        }
    }
}

impl fmt::Debug for Scrubber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scrubber").finish_non_exhaustive()
    }
}
