//! Probes: clients that send a burst of requests to one shard, at machines that the schedule chooses.
//!
//! A guarantee that is broken for a few milliseconds shows only to requests in that window. Ordinary clients spread
//! their load and wait for unresponsive nodes; probes do neither.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::RngExt;
use steadfast_sys::runtime::{self, Task};
use tokio::time::sleep;

use super::client::SimClient;
use super::history::{SimCondition, SimReadFreshness, SimRequest};
use crate::cluster::SimCluster;

/// Longest pause between two requests of a probe, in milliseconds.
const PAUSE_MS_MAX: u64 = 40;
/// How long a probe waits for a read.
const READ_PATIENCE: Duration = Duration::from_millis(150);
/// How long a probe waits for a write: less than an election takes.
const WRITE_PATIENCE: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbeRequestKind {
    Read(SimReadFreshness),
    Write,
}

/// Probes that run until they are ended.
#[derive(Debug)]
pub(crate) struct ProbeClients {
    cluster: Arc<SimCluster>,
    keys: Vec<usize>,
    stop: Arc<AtomicBool>,
    tasks: Vec<Task<()>>,
}

impl ProbeClients {
    /// Returns an empty set of probes for these keys.
    pub(crate) fn new(cluster: &Arc<SimCluster>, keys: Vec<usize>) -> Self {
        Self { cluster: Arc::clone(cluster), keys, stop: Arc::default(), tasks: Vec::new() }
    }

    /// Starts `count` probes of a machine.
    pub(crate) fn start(&mut self, count: usize, machine: usize, probe: ProbeRequestKind) {
        for _ in 0..count {
            let client = self.cluster.new_client();
            let (keys, stop) = (self.keys.clone(), Arc::clone(&self.stop));
            self.tasks.push(runtime::spawn(client.run_probe(machine, keys, probe, stop)));
        }
    }

    /// Ends all of them, each with an answer or without.
    pub(crate) async fn stop(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks.drain(..) {
            if let Err(error) = task.await {
                self.cluster.report_violation(format!("a probe ended badly: {error}"));
            }
        }
    }
}

impl SimClient {
    /// Asks one machine about these keys until told to stop.
    async fn run_probe(mut self, machine: usize, keys: Vec<usize>, probe: ProbeRequestKind, stop: Arc<AtomicBool>) {
        while !stop.load(Ordering::Relaxed) {
            let key = keys[self.random.random_range(0..keys.len())];
            let (ask, timeout) = match probe {
                ProbeRequestKind::Read(freshness) => (SimRequest::Read { freshness }, READ_PATIENCE),
                ProbeRequestKind::Write => {
                    let id = self.history.next_put_id();
                    let ask = SimRequest::Put { id, ttl_ms: None, condition: SimCondition::Always };
                    (ask, WRITE_PATIENCE)
                }
            };
            if let Some(process) = self.machines[machine].process() {
                self.send_and_record(process, key, ask, timeout).await;
            }
            let pause_ms = self.random.random_range(1..PAUSE_MS_MAX);
            sleep(Duration::from_millis(pause_ms)).await;
        }
    }
}
