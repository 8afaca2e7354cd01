//! Which thread runs each replica of a data shard: the idlest when the replica opens. Shard 0 runs on the main thread.
//! While some threads are inactive, the others run their replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use steadfast_codec::types::ShardId;
use steadfast_io::transport::exchange::NodeLoad;
use steadfast_sys::runtime::RuntimeHandlePool;

use crate::replica::load::ReplicaLoad;

/// What a replica counts for besides its load, so that idle ones are spread too.
const REPLICA_PERMILLE: u64 = 50;

#[derive(Debug)]
pub struct ReplicaThreads {
    pool: RuntimeHandlePool,
    assigned: Mutex<BTreeMap<ShardId, (usize, Arc<ReplicaLoad>)>>,
}

impl ReplicaThreads {
    pub(super) fn new(pool: RuntimeHandlePool) -> Self {
        Self { pool, assigned: Mutex::default() }
    }

    /// Chooses the thread of a replica that begins with a load of `permille`. It takes over from `parents`, which count
    /// no more.
    pub(super) fn assign(&self, shard: ShardId, permille: u16, parents: &[ShardId]) -> Arc<ReplicaLoad> {
        let load_on = |thread| Arc::new(ReplicaLoad::starting_at(permille, self.pool.lane(thread)));
        if shard == ShardId::META {
            return load_on(0);
        }
        let (mut assigned, count) = (self.assigned.lock(), self.pool.count());
        assigned.retain(|id, _| *id != shard && !parents.contains(id));
        let mut loads = vec![0; count];
        assigned.values().for_each(|(thread, load)| loads[*thread] += REPLICA_PERMILLE + u64::from(load.permille()));
        let threads = (0..count).map(|step| (shard.0 as usize + step) % count);
        let thread = threads.min_by_key(|thread| loads[*thread]).unwrap_or(0);
        let load = load_on(thread);
        assigned.insert(shard, (thread, Arc::clone(&load)));
        load
    }

    pub(super) fn release(&self, shard: ShardId) {
        self.assigned.lock().remove(&shard);
    }

    pub(crate) fn thread_of(&self, shard: ShardId) -> usize {
        self.assigned.lock().get(&shard).map_or(0, |(thread, _)| thread % self.pool.active_count())
    }

    pub fn report(&self) -> NodeLoad {
        let (mut threads, mut shards) = (vec![0_u16; self.pool.count()], Vec::new());
        for (shard, (thread, load)) in self.assigned.lock().iter() {
            let permille = load.permille();
            threads[*thread] = threads[*thread].saturating_add(permille);
            shards.extend((0 < permille).then_some((*shard, permille)));
        }
        let idlest_thread_permille = threads.iter().copied().min().unwrap_or(0);
        NodeLoad { threads: self.pool.count().try_into().unwrap_or(u16::MAX), idlest_thread_permille, shards }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn children_of_a_busy_shard_get_the_idlest_threads() {
        let threads = ReplicaThreads::new(RuntimeHandlePool::simulated(3));
        let assign = |shard, permille, parents: &[ShardId]| {
            threads.assign(ShardId(shard), permille, parents);
            threads.thread_of(ShardId(shard))
        };
        assert_eq!([assign(1, 900, &[]), assign(2, 600, &[]), assign(3, 10, &[])], [1, 2, 0]);
        assert_eq!([assign(5, 450, &[ShardId(1)]), assign(8, 450, &[ShardId(1)])], [1, 0]);
        assert_eq!((threads.thread_of(ShardId(5)), threads.report().idlest_thread_permille), (1, 450));
    }
}
