//! Faults that leave one node half alive, and the writers that watch the other nodes meanwhile.
//!
//! The workload's clients cannot show progress: they give up sooner than a slow leader answers, and some pause on
//! purpose. So each healthy node gets a patient writer for each shard. Their writes are no operations of the history,
//! but part of the fault's record, which `checker::progress` judges.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Value, json};
use steadfast_client::Client;
use steadfast_client::api::slot;
use steadfast_client::kv::Condition;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::env::{DirectedLink, TestEnvironmentError};
use crate::history::{ProgressRecord, ProgressWriterRecord};
use crate::nemesis::testbed::NemesisTestbed;
use crate::nemesis::{FaultKind, FaultSpec, PartitionShape, ROUND_TRIP_MS_DEFAULT};
use crate::workload::build_client;

/// Long enough for a write through a leader behind the slowest link.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
const WRITE_INTERVAL: Duration = Duration::from_millis(250);
/// What the writers write during a stall: enough to use up soon what room larger values have left in a log. Over a slow
/// link they write one byte, because TCP would take several round trips for more.
const STALL_VALUE_BYTES: usize = 16 << 10;
/// No workload has keys that begin like this.
const KEY_PREFIX: &str = "progress/";
/// The least memory that a node's log can be given. A stalled leader goes on until that is full, so runs with a stall
/// use it.
pub(crate) const LOG_MEMORY_BYTES: usize = 8 << 20;
/// How much is written at the start of a stall to fill that memory, in values of what size, and by how many clients at
/// least.
const FILL_BYTES: usize = 3 * LOG_MEMORY_BYTES;
const FILL_VALUE_BYTES: usize = 128 << 10;
const FILL_CLIENTS: usize = 8;

#[derive(Debug)]
pub(super) struct HalfAliveFault {
    node: u32,
    /// The links that are slow. Without any, the node's disk stalls.
    links: Vec<DirectedLink>,
    writers: ProgressWriters,
}

#[derive(Debug)]
struct ProgressWriters {
    began: Instant,
    records: Vec<Arc<Mutex<ProgressWriterRecord>>>,
    tasks: JoinSet<()>,
}

impl NemesisTestbed {
    /// Stalls the disk of a node, or slows its links.
    pub(super) async fn make_half_alive(
        &mut self,
        node: u32,
        fault: FaultSpec,
    ) -> Result<(HalfAliveFault, Value), TestEnvironmentError> {
        let (healthy, shards) = (self.healthy_machines_beside(node).await, self.observer.slots_by_shard().await);
        let mut links = Vec::new();
        if fault.name == FaultKind::SlowLink {
            links = self.partition_links(&[node], PartitionShape::Apart);
            let round_trip = Duration::from_millis(fault.round_trip_ms.unwrap_or(ROUND_TRIP_MS_DEFAULT).into());
            self.env.delay_links(&links, round_trip / 2).await?;
        } else {
            self.env.stall_disk(node).await?;
        }
        let mut writers = ProgressWriters { began: Instant::now(), records: Vec::new(), tasks: JoinSet::new() };
        let value = Bytes::from(vec![b'1'; if links.is_empty() { STALL_VALUE_BYTES } else { 1 }]);
        for &machine in &healthy {
            let client = build_client(&[self.node(machine).http_endpoint()], Some(WRITE_TIMEOUT), None);
            let client = client.expect("endpoints were checked when the run began");
            for shard in &shards {
                let key = key_in_slots(shard.slots);
                if fault.name == FaultKind::DiskStall {
                    let places = healthy.len() * shards.len();
                    let clients = FILL_CLIENTS.div_ceil(places);
                    for _ in 0..clients {
                        writers.tasks.spawn(fill_log(client.clone(), key.clone(), FILL_BYTES / (places * clients)));
                    }
                }
                writers.spawn(client.clone(), (machine, shard.shard), key, value.clone());
            }
        }
        Ok((HalfAliveFault { node, links, writers }, json!({ "nodes": [node] })))
    }

    pub(super) async fn heal_half_alive(&mut self, fault: HalfAliveFault) -> Result<Value, TestEnvironmentError> {
        let HalfAliveFault { node, links, writers } = fault;
        let progress = writers.finish();
        if !links.is_empty() {
            let (unit, count) = self.env.end_delay_count_delayed(&links).await?;
            return Ok(json!({ format!("{unit}_delayed"): count, "bit": 0 < count, "progress": progress }));
        }
        let blocked = match self.node(node).process() {
            Some(process) => process.count_blocked_threads().await,
            None => 0,
        };
        self.env.resume_disk(node)?;
        Ok(json!({ "threads_blocked": blocked, "bit": 0 < blocked, "progress": progress }))
    }

    /// Returns the machines that must serve while this one is half alive.
    async fn healthy_machines_beside(&self, node: u32) -> Vec<u32> {
        let others: Vec<_> = self.member_machines().into_iter().filter(|id| *id != node).collect();
        // With a second node gone, some shard may lack a majority.
        if others.iter().any(|id| !self.env.nodes[*id as usize - 1].server.is_running()) {
            return Vec::new();
        }
        // One that has not yet returned from an earlier fault may turn its clients away.
        let ready = self.observer.ready_endpoint_indexes().await;
        let fit: Vec<_> = others.iter().copied().filter(|id| ready.contains(&(*id as usize - 1))).collect();
        if fit.is_empty() { others } else { fit }
    }
}

impl ProgressWriters {
    fn spawn(&mut self, client: Client, (node, shard): (u32, u32), key: String, value: Bytes) {
        let record = Arc::new(Mutex::new(ProgressWriterRecord { node, shard, ..ProgressWriterRecord::default() }));
        self.records.push(Arc::clone(&record));
        let began = self.began;
        self.tasks.spawn(async move {
            loop {
                let next = Instant::now() + WRITE_INTERVAL;
                match client.put(key.as_bytes(), value.clone(), None, &Condition::Always).await {
                    Ok(_) => record.lock().acknowledged_ms.push(elapsed_ms(began)),
                    Err(error) => record.lock().last_error = Some(error.to_string()),
                }
                tokio::time::sleep_until(next).await;
            }
        });
    }

    fn finish(self) -> ProgressRecord {
        let writers = self.records.iter().map(|record| record.lock().clone()).collect();
        ProgressRecord { watched_ms: elapsed_ms(self.began), writers }
    }
}

async fn fill_log(client: Client, key: String, bytes: usize) {
    let value = Bytes::from(vec![b'1'; FILL_VALUE_BYTES]);
    for _ in 0..bytes.div_ceil(FILL_VALUE_BYTES) {
        // These writes are not judged.
        if client.put(key.as_bytes(), value.clone(), None, &Condition::Always).await.is_err() {
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    }
}

fn elapsed_ms(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

fn key_in_slots((first, last): (u16, u16)) -> String {
    let mut keys = (0_u32..).map(|number| format!("{KEY_PREFIX}{number}"));
    keys.find(|key| (first..=last).contains(&slot::of(key.as_bytes()))).expect("names reach all slots")
}
