//! Clients that call a node itself, in a database of their own, if a script says `cluster registers`.
//!
//! Their replies carry positions in the shards' histories. So [`checks`] needs no search, and can judge what the model
//! cannot: stale reads, how long keys live, and the thousands of requests that [`probes`] send into a trap. [`ledger`]
//! does the same for commits across shards.

mod checks;
pub(crate) mod client;
pub(crate) mod history;
pub(crate) mod ledger;
pub(crate) mod probes;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use steadfast_sys::runtime;
use tokio::time::{sleep, timeout};

use self::client::{CLIENTS, KEYS, SimClient};
use self::history::{SimReadFreshness, SimRequest};
use self::ledger::ClerkRole;
use crate::cluster::machine::ServerMachine;
use crate::cluster::{LOOK_INTERVAL, SimCluster};

/// How long a cluster without faults may take until every node serves again.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest pause of the clerk that runs throughout, in milliseconds.
const CLERK_PAUSE_MS_MAX: u64 = 200;

impl SimCluster {
    /// Starts the clients. They run until [`SimCluster::finish_registers`].
    pub(crate) fn start_registers(&self) -> Vec<runtime::Task<()>> {
        let client = |_| runtime::spawn(self.new_client().run(Arc::clone(&self.stop)));
        let (ledger, stop) = (Arc::clone(&self.ledger), Arc::clone(&self.stop));
        let clerk = runtime::spawn(ledger.run_clerk(self.seed, ClerkRole::Any, CLERK_PAUSE_MS_MAX, stop));
        (0..CLIENTS).map(client).chain([clerk]).collect()
    }

    /// Returns one more client. Those of [`SimCluster::start_registers`] are the first.
    fn new_client(&self) -> SimClient {
        let number = self.clients.fetch_add(1, Ordering::Relaxed);
        SimClient::new((number, self.seed), &self.machines, &self.history, &self.keys)
    }

    /// Checks that a cluster without faults serves every key at every node, in time.
    pub(crate) async fn check_all_keys_served(&self) {
        let mut client = self.new_client();
        let read = SimRequest::Read { freshness: SimReadFreshness::Linearizable };
        for (machine, node) in self.members() {
            let served = timeout(RECOVERY_TIMEOUT, async {
                for key in 0..KEYS {
                    while let Some(process) = machine.process()
                        && !client.send_and_record(process, key, read, Duration::from_secs(2)).await
                    {
                        sleep(LOOK_INTERVAL).await;
                    }
                }
            });
            if served.await.is_err() {
                let (m, shards) = (machine.index + 1, node.status().cluster().shards);
                self.report_violation(format!("a node does not serve again: m{m} has {shards:?}"));
            }
        }
    }

    pub(crate) async fn check_nothing_is_prepared(&self, machine: &ServerMachine) {
        if !self.ledger.is_readable_at(machine).await {
            self.report_violation(format!("a node cannot read all accounts with all well: m{}", machine.index + 1));
        }
    }

    pub(crate) async fn stop_registers(&self, clients: Vec<runtime::Task<()>>) {
        self.stop.store(true, Ordering::Relaxed);
        // A panic is reported by its hook.
        drop(futures_util::future::join_all(clients).await);
    }

    /// Reads every key through every node, and checks the history. If the cluster `evicts`, keys with a TTL may go early.
    pub(crate) async fn finish_registers(&self, evicts: bool) {
        self.check_all_keys_served().await;
        for (machine, _) in self.members() {
            self.check_nothing_is_prepared(machine).await;
        }
        let problems =
            checks::check_history(&self.history.take_records(), &self.ttl_unguaranteed_intervals(), &self.keys, evicts);
        for problem in problems.into_iter().chain(self.ledger.find_anomalies()) {
            self.report_violation(format!("a register or an account is wrong: {problem}"));
        }
    }
}
