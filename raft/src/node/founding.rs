//! Bringing a group into being (D8): from `creating` in the map to `active`.
//!
//! ```text
//!   the first listed replica     asks the meta shard's leader for the map's version, waits until
//!     |                          its own map has come so far, and if the group is `creating` still:
//!     | initialize               with the listed replicas, unless it has any log
//!   the group's leader
//!     | Own{slots, epoch}   -->  its own group: applied once, void afterwards
//!     | Activate            -->  the meta shard: applied once, void afterwards
//! ```
//!
//! Every replica of the group runs this until its map says `active`. Each step may be repeated and
//! may be cut off anywhere: what it does is in a log or was not done. Only the first listed replica
//! initializes, always with the same list, so there is one group however often it is killed; from
//! then on any majority of the group brings it to the end.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::api::{Operation, Route};
use super::routing::RoutingTable;
use super::{Inner, placement};
use crate::command::Command;
use crate::command::meta::{Addresses, Bootstrap, MetaCommand, Phase, ShardRecord};
use crate::limits;
use crate::net::Address;
use crate::shard::Shard;
use crate::transport::bootstrap::Claim;
use crate::types::{Epoch, GroupId, NodeId, Role};

/// Time until the next step is tried if nothing changes meanwhile.
const FOUNDING_INTERVAL: Duration = Duration::from_millis(500);

/// Sees to it that the group of this replica becomes active.
pub(super) async fn found(inner: &Inner, shard: &Shard) {
    let group = shard.group();
    let mut tables = inner.table.subscribe();
    loop {
        let table = Arc::clone(&tables.borrow_and_update());
        let Some(record) = creating(&table, group) else { return };
        if let Err(why) = inner.found_further(shard, record).await {
            tracing::info!(%group, why, "not founded yet");
        }
        tokio::select! {
            biased;
            changed = tables.changed() => if changed.is_err() { return },
            () = shard.leadership_changed() => {}
            () = tokio::time::sleep(FOUNDING_INTERVAL) => {}
        }
    }
}

fn creating(table: &RoutingTable, group: GroupId) -> Option<&ShardRecord> {
    table.record_of(group).filter(|record| record.phase == Phase::Creating)
}

impl Inner {
    /// Takes the step that falls to this replica, if one does.
    async fn found_further(&self, shard: &Shard, record: &ShardRecord) -> Result<(), String> {
        let deadline = Instant::now() + limits::BOOTSTRAP_TIMEOUT;
        // By what has woken this task: `leads` hears of it a moment later.
        if shard.role() == Role::Leader {
            let (slots, epoch) = (record.slots.clone(), record.epoch);
            let own = Command::Own { slots, epoch };
            let own = Operation::Change { shard: record.group.shard, command: own };
            self.serve(&own, Route::Proxy, deadline).await.map_err(|error| error.to_string())?;
            let activate = MetaCommand::Activate { group: record.group, epoch };
            let activated = self.change_map(activate, deadline).await;
            return activated.map(drop).map_err(|error| error.to_string());
        }
        if record.replicas.first() == Some(&shard.me()) && shard.is_blank() {
            self.wait_for_newest_map(deadline).await?;
            if creating(&self.table(), record.group) == Some(record) {
                return shard.found(&record.replicas).await.map_err(|error| error.to_string());
            }
        }
        Ok(())
    }

    /// Writes the first map, unless there is one. Returns whether this call did.
    pub(super) async fn write_map(&self, claim: &Claim, deadline: Instant) -> Result<bool, String> {
        let nodes: Vec<NodeId> = claim.nodes.iter().map(|(node, _)| *node).collect();
        let addresses = |(node, listed): &(NodeId, Address)| {
            if *node == claim.node {
                return (*node, self.own_addresses());
            }
            let announced = self.transport().peer(*node).and_then(|peer| peer.announced());
            let http = announced.map(|announced| announced.http).unwrap_or_default();
            (*node, Addresses { peer: listed.0.clone(), http })
        };
        let first = Bootstrap {
            cluster: claim.cluster,
            nodes: claim.nodes.iter().map(addresses).collect(),
            shards: placement::place(&nodes, claim.shards, claim.replicas as usize),
        };
        let written = self.change_map(MetaCommand::Bootstrap(first), deadline).await;
        written.map(|(_, changed)| changed).map_err(|error| error.to_string())
    }

    /// Waits until every shard is active. The error names those that are not.
    pub(super) async fn all_active(&self, deadline: Instant) -> Result<(), String> {
        let mut tables = self.table.subscribe();
        let active = tables.wait_for(|table| table.is_known() && creating_shards(table).is_empty());
        if tokio::time::timeout_at(deadline, active).await.is_ok() {
            return Ok(());
        }
        let table = self.table();
        if table.version() == Epoch(0) {
            return Err("this node has not seen the map yet".into());
        }
        Err(format!("{} did not serve in time", creating_shards(&table).join(" ")))
    }
}

fn creating_shards(table: &RoutingTable) -> Vec<String> {
    let records = table.meta().shards().values();
    let creating = records.filter(|record| record.phase == Phase::Creating);
    creating.map(|record| record.group.to_string()).collect()
}
