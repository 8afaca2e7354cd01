//! Seeds of clients that are blocked on one list at any nodes, judged by the true order of their arrival. The model
//! lets any of them take an item.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use steadfast_sys::runtime::{AbortOnDrop, spawn, task_rng};
use tokio::time::{sleep, timeout};

use crate::clients::{ClientProfile, SentRequest};
use crate::cluster::machine::CrashDiskEffect;
use crate::script::split_words;
use crate::seeds::{run_seeds, simulate_or_explain};
use crate::tools::site::{Site, words_of};
use crate::value::Value;

const FIXED_SEEDS: u64 = 4;
const STEPS: usize = 40;
/// Clients that arrive further apart than this are served in order.
const APART: Duration = Duration::from_millis(100);
const DELIVERY_TIME_MAX: Duration = Duration::from_secs(1);
/// By then the nodes have told a new peer about their clients.
const CENSUS_TIME: Duration = Duration::from_secs(3);
const WAITS: [&str; 4] = ["BLPOP q 0", "BRPOP other q 0", "BLMOVE q taken LEFT LEFT 0", "BLMPOP 0 1 q LEFT"];

struct BlockedClient {
    machine: usize,
    reply: AbortOnDrop<Option<Vec<Value>>>,
}

struct JobQueue {
    site: Arc<Site>,
    /// The first has waited longest.
    blocked: VecDeque<BlockedClient>,
}

fn draw(count: usize) -> usize {
    task_rng().random_range(0..count)
}

async fn run_turns(seed: u64) {
    let (nodes, shards, latency_ms) = (3 + draw(3), 1 + draw(3), [1, 1, 10][draw(3)]);
    let site = Site::start(&format!("seed={seed} nodes={nodes} shards={shards} latency_ms={latency_ms}")).await;
    let mut queue = JobQueue { site, blocked: VecDeque::new() };
    for step in 0..STEPS {
        match draw(20) {
            0 => queue.restart(draw(nodes)).await,
            1 => queue.reshard().await,
            2..4 if !queue.blocked.is_empty() => drop(queue.blocked.remove(draw(queue.blocked.len()))),
            4..11 if !queue.blocked.is_empty() => queue.push(step).await,
            _ => queue.block(draw(nodes)),
        }
        sleep(APART).await;
    }
    queue.blocked.clear();
    sleep(APART).await;
    let left = queue.site.commands(&["RPUSH q last", "LLEN q"]).await;
    assert!(left[1].as_int() == Some(1), "a client that has gone has taken an item");
}

impl JobQueue {
    fn block(&mut self, machine: usize) {
        let (clients, profile) = (Arc::clone(&self.site.clients), ClientProfile::new("worker", &split_words("redis")));
        let request = SentRequest { text: String::new(), words: words_of(WAITS[draw(WAITS.len())]) };
        let reply = spawn(Box::pin(async move {
            let mut connection = clients.connect(&profile, machine).await?;
            clients.exchange(&mut connection, vec![request], false).await
        }));
        self.blocked.push_back(BlockedClient { machine, reply: AbortOnDrop(reply) });
    }

    /// Pushes one or two items, and then tries to take one from those who wait.
    async fn push(&mut self, step: usize) {
        let count = (1 + draw(2)).min(self.blocked.len());
        let push = format!("RPUSH q{}", format!(" item{step}").repeat(count));
        let replies = self.site.try_commands(&[push.as_str(), "LPOP q"]).await.expect("a cluster at rest serves");
        assert!(replies[1] == Value::Nil, "a later pop has overtaken a blocked client");
        for mut first in self.blocked.drain(..count) {
            let reply = timeout(DELIVERY_TIME_MAX, &mut first.reply.0).await;
            let reply = reply.expect("the longest waiter has not got the item").expect("its task ends");
            let has_item = |it: &Value| it.mentions(&format!("item{step}"));
            assert!(reply.iter().flatten().any(has_item), "a wait has ended with {reply:?}");
        }
    }

    /// Only the clients of that node stop waiting.
    async fn restart(&mut self, machine: usize) {
        let node = &self.site.clients.cluster.machines[machine];
        node.crash(CrashDiskEffect::PowerCut).await.expect("a node ends");
        self.blocked.retain(|it| it.machine != machine);
        sleep(Duration::from_millis(task_rng().random_range(0..3_000))).await;
        node.start().await.expect("a node starts");
        self.site.wait_for_rest().await;
        sleep(CENSUS_TIME).await;
    }

    /// The cluster may refuse it.
    async fn reshard(&self) {
        self.site.disturb(2 + draw(2) + 6 * draw(3)).await;
        self.site.wait_for_rest().await;
    }
}

#[test]
#[ignore = "slow"]
fn seeds_serve_waiters_in_turn() {
    run_seeds("turns", FIXED_SEEDS, |seed| simulate_or_explain(seed, async || run_turns(seed).await));
}
