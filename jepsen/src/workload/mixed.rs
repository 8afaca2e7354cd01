//! The `mixed` workload: other workloads run at the same time, as its *parts*, with pipelines and backups beside them.
//!
//! Each part has a key prefix of its own, so its checker judges it as if it ran alone. But all keys have one of a few
//! hash tags, so every request can meet the slot locks of a commit across shards.
//!
//! `cache` is left out because it would evict the others' keys, and `unfenced-lock` because it must fail.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::workload::WorkloadProtocol::{Http, Memcached, Redis};
use crate::workload::backups::{BACKUP_PART, run_backup_client};
use crate::workload::session::WorkloadClient;
use crate::workload::transactions::{PIPELINE_PART, run_pipeline_client};
use crate::workload::{RotatingKeyPool, WorkloadContext, WorkloadKind, WorkloadProtocol};

/// `set` and `txn` may appear only once each: their checkers tell elements and lists apart by number, not by key.
const PARTS: [(WorkloadKind, WorkloadProtocol); 18] = [
    (WorkloadKind::Register, Http),
    (WorkloadKind::Register, Redis),
    (WorkloadKind::Cas, Http),
    (WorkloadKind::Cas, Memcached),
    (WorkloadKind::Counter, Redis),
    (WorkloadKind::Counter, Memcached),
    (WorkloadKind::Retry, Http),
    (WorkloadKind::Ttl, Http),
    (WorkloadKind::Set, Http),
    (WorkloadKind::Bank, Http),
    (WorkloadKind::Bank, Redis),
    (WorkloadKind::Append, Redis),
    (WorkloadKind::Queue, Redis),
    (WorkloadKind::Txn, Redis),
    (WorkloadKind::Lock, Http),
    (WorkloadKind::Election, Http),
    (WorkloadKind::Ephemeral, Http),
    (WorkloadKind::NearCache, Http),
];

/// One client for each way to choose a node.
const CLIENTS_PER_PART_MIN: usize = 3;
/// About how many backups are taken during the faults. Each costs a restore.
const BACKUPS_UNDER_FAULTS: u32 = 8;
const BACKUP_INTERVAL_MIN: Duration = Duration::from_secs(2);

pub(super) fn part_names() -> BTreeSet<String> {
    let names = PARTS.into_iter().map(|(workload, protocol)| part_name(workload, protocol));
    names.chain([PIPELINE_PART, BACKUP_PART].map(str::to_owned)).collect()
}

fn part_name(workload: WorkloadKind, protocol: WorkloadProtocol) -> String {
    let name = workload.name();
    if protocol == workload.default_protocol() { name.to_owned() } else { format!("{name}-{}", protocol.name()) }
}

/// Returns the keys of the part with this index. They are few, so that its few clients still contend.
fn part_keys(index: usize, shards: u32) -> RotatingKeyPool {
    let (workload, protocol) = PARTS[index];
    let count = if workload == WorkloadKind::Ttl {
        // A key that is written all the time never expires.
        10
    } else if workload == WorkloadKind::Txn {
        shards.saturating_add(2)
    } else {
        2
    };
    workload.key_pool(shards, protocol).in_shared_slots(count, index)
}

impl WorkloadContext {
    /// Adds the parts of `mixed`, for a run whose faults last for `time`.
    pub(crate) fn with_mixed_parts(self, time: Duration) -> Self {
        let parts = (0..PARTS.len()).map(|index| (PARTS[index].0, Arc::new(self.part_context(index)))).collect();
        Self { parts, backup_interval: (time / BACKUPS_UNDER_FAULTS).max(BACKUP_INTERVAL_MIN), ..self }
    }

    fn part_context(&self, index: usize) -> Self {
        let (workload, protocol) = PARTS[index];
        let (name, keys) = (part_name(workload, protocol), part_keys(index, self.keys.shards));
        let alone = Self::new(Arc::clone(&self.recorder), self.machines.clone(), format!("{name}/"), self.seed, keys);
        Self {
            counts: Arc::clone(&self.counts),
            stop: Arc::clone(&self.stop),
            processes: Arc::clone(&self.processes),
            is_patient: self.is_patient,
            part: Some(name),
            #[cfg(feature = "mutants")]
            mutant: self.mutant.clone(),
            ..alone.with_workload(workload, protocol, self.token.clone())
        }
    }
}

pub(super) fn spawn_clients(shared: &Arc<WorkloadContext>, concurrency: usize, clients: &mut JoinSet<()>) {
    let count = concurrency.div_ceil(PARTS.len()).max(CLIENTS_PER_PART_MIN);
    // Numbers go on from part to part, because they choose a client's node, timeout and random numbers.
    let numbers = |index: usize| index * count..(index + 1) * count;
    for (index, (workload, part)) in shared.parts.iter().enumerate() {
        workload.spawn_numbered_clients(part, numbers(index), clients);
        for number in numbers(PARTS.len()).filter(|_| *workload == WorkloadKind::Txn) {
            // Only a client that outwaits its node sees some commands of a pipeline fail and others succeed.
            let client = if number.is_multiple_of(CLIENTS_PER_PART_MIN) {
                WorkloadClient::patient(part, number, number % part.machines.len())
            } else {
                WorkloadClient::new(part, number)
            };
            clients.spawn(run_pipeline_client(client));
        }
    }
    clients.spawn(run_backup_client(Arc::clone(shared)));
}

pub(super) async fn read_all_parts(shared: &WorkloadContext) {
    let mut readers = JoinSet::new();
    for (workload, part) in shared.parts.clone() {
        readers.spawn(async move { workload.read_all_keys(&part).await });
    }
    readers.join_all().await;
}

#[cfg(test)]
mod tests {
    use steadfast_client::api::slot;

    use super::*;

    #[test]
    fn parts_of_mixed_have_distinct_names_and_supported_protocols() {
        assert_eq!(part_names().len(), PARTS.len() + 2);
        assert!(PARTS.iter().all(|(workload, protocol)| workload.why_unsupported(*protocol).is_none()));
    }

    #[test]
    fn parts_of_mixed_share_a_few_slots_that_cover_all_shards() {
        for (shards, slot_count) in [(1, 3), (2, 3), (6, 6)] {
            let places = |index| {
                let keys = part_keys(index, shards);
                let names = (0..20).map(|number| keys.key_name(&format!("part{index}/"), number));
                names.map(|name| (keys.shard_of_key(&name), slot::of(name.as_bytes()))).collect::<BTreeSet<_>>()
            };
            let first = places(0);
            assert_eq!(first.len(), slot_count);
            assert!((1..=shards).all(|shard| first.iter().any(|(other, _)| *other == shard)), "{first:?}");
            assert!((1..PARTS.len()).all(|index| places(index) == first));
        }
    }
}
