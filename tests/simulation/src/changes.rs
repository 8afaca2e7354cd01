//! Seeds of splits and merges, judged by the true time: when keys and sessions must end, when waiters must have woken,
//! when a quota may refuse or evict, and which shards must serve. The model knows none of these.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all, join3};
use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use steadfast_codec::types::Key;
use steadfast_raft::node::api::ReadConsistency;
use steadfast_service::Node;
use steadfast_service::keys::blocking::read::LongPollRead;
use steadfast_service::sessions::SessionTtl;
use steadfast_state::keyspace::charge::KEY_OVERHEAD_BYTES;
use steadfast_sys::runtime::task_rng;
use tokio::time::{Instant, sleep};

use crate::cluster::machine::CrashDiskEffect;
use crate::seeds::{run_seeds, simulate_or_explain};
use crate::tools::site::{Site, words_of};

const FIXED_SEEDS: u64 = 2;
const STEPS: usize = 4;
const SECOND: Duration = Duration::from_secs(1);
const HOUR_MS: i64 = 3_600_000;
const EXPIRING_KEYS: usize = 24;
const KEY_TTL_MS: i64 = 2_000_000;
const SESSION_TTL_MS: u64 = 4_000;
/// The quota holds so many keys, of so many accounted bytes.
const QUOTA_KEYS: u64 = 40;
const QUOTA_KEY_BYTES: u64 = 200;
const RENAMED_KEYS: usize = 12;

struct ChangingCluster {
    site: Arc<Site>,
    /// The keys of the namespace.
    cached: BTreeSet<String>,
    ttls_set_at: Instant,
}

fn draw(count: usize) -> usize {
    task_rng().random_range(0..count)
}

fn pick<T: Copy>(choices: &[T]) -> T {
    *choices.choose(&mut task_rng()).expect("there are some")
}

fn key_named(name: String) -> Key {
    Bytes::from(name).try_into().expect("it is short")
}

fn for_expiring_keys(command: impl Fn(String) -> String) -> Vec<String> {
    (0..EXPIRING_KEYS).map(|number| command(format!("login{number}"))).collect()
}

async fn run_changes(seed: u64) {
    let (nodes, shards, has_wrong_clocks) = (pick(&[3, 4, 5, 5]), 1 + draw(5), draw(2) == 0);
    let clock_ms = |_| if has_wrong_clocks { pick(&[0, HOUR_MS, -HOUR_MS]) } else { 0 };
    let clocks = Vec::from_iter((0..nodes).map(clock_ms).map(|ms| ms.to_string())).join(",");
    let site = Site::start(&format!("seed={seed} nodes={nodes} shards={shards} clocks_ms={clocks}")).await;
    site.commands(&for_expiring_keys(|key| format!("SET {key} v PX {KEY_TTL_MS}"))).await;
    let mut cluster = ChangingCluster { site, cached: BTreeSet::new(), ttls_set_at: Instant::now() };
    let (quota, policy) = (QUOTA_KEYS * QUOTA_KEY_BYTES, pick(&["noeviction", "volatile-lru", "allkeys-lru"]));
    cluster.send(&format!(r#"PUT /v1/namespaces/n {{"prefix":"n:","quota":"{quota}B","policy":"{policy}"}}"#)).await;
    for step in 0..STEPS {
        cluster.fill_namespace(step).await;
        // Log time starts again from the wall clocks if a majority restarts.
        if 5 <= nodes && !has_wrong_clocks && draw(2) == 0 {
            cluster.change_beside_an_outage().await;
        } else {
            cluster.change_beside_waiters(step).await;
        }
        cluster.check_keys().await;
    }
    // The namespace's keys have no TTL, so a volatile policy evicts none.
    if policy != "allkeys-lru" {
        cluster.check_quota_is_exact().await;
        cluster.rename_beside_a_change().await;
        cluster.check_quota_is_exact().await;
        cluster.check_keys().await;
    }
}

impl ChangingCluster {
    fn nodes(&self) -> Vec<Node> {
        self.site.clients.cluster.members().into_iter().map(|(_, node)| node).collect()
    }

    async fn send(&self, request: &str) {
        self.site.send_http(0, words_of(request)).await.expect("the first node answers");
    }

    /// The cluster may refuse it.
    async fn begin_change(&self) {
        let shards: Vec<_> = self.nodes()[0].status().cluster().slots.iter().map(|(_, shard)| shard.0).collect();
        let at = draw(shards.len());
        let request = match (draw(8), shards.get(at + 1)) {
            (0, _) => r#"POST /v1/cluster/shards {"auto":true}"#.to_owned(),
            (1, _) => format!(r#"PUT /v1/namespaces/other {{"prefix":"other{}"}}"#, draw(1_000)),
            (2..=5, Some(next)) => format!(r#"POST /v1/shards/{}/merge {{"with":{next}}}"#, shards[at]),
            _ => format!("POST /v1/shards/{}/split", shards[at]),
        };
        self.send(&request).await;
    }

    /// Returns whether the key was accepted.
    async fn cache(&mut self, key: String) -> bool {
        let value_bytes = usize::try_from(QUOTA_KEY_BYTES - KEY_OVERHEAD_BYTES).expect("it is small") - key.len();
        let reply = self.site.try_commands(&[format!("SET {key} {}", "x".repeat(value_bytes))]).await;
        reply.is_some() && self.cached.insert(key)
    }

    async fn fill_namespace(&mut self, step: usize) {
        let tags = pick(&[1, 1, 2, 100]);
        let count = task_rng().random_range(0..=QUOTA_KEYS - self.cached.len() as u64);
        for number in 0..count {
            let key = format!("n:{{{}}}{step}.{number}", step + draw(tags));
            assert!(self.cache(key).await, "a namespace below its quota refuses a write");
        }
    }

    async fn check_quota_is_exact(&mut self) {
        for number in self.cached.len() as u64..=QUOTA_KEYS {
            let is_accepted = self.cache(format!("n:{number}")).await;
            assert!(is_accepted == (number < QUOTA_KEYS), "a quota is not exact: key {number}");
        }
    }

    /// A key of a full namespace gets into another shard only if its commit moves the shares too.
    async fn rename_beside_a_change(&mut self) {
        let keys = self.cached.iter().cloned().sample(&mut task_rng(), RENAMED_KEYS);
        self.begin_change().await;
        for key in keys {
            // Letters in place of the digits give another slot, and the same size.
            let letter = |it: char| it.to_digit(10).and_then(|digit| char::from_digit(10 + digit, 36)).unwrap_or(it);
            let renamed: String = key.chars().map(letter).collect();
            let rename = [format!("RENAME {key} {renamed}")];
            if self.site.try_commands(&rename).await.is_none() {
                // No room moves while a shard lacks a leader, or the newest namespaces.
                self.site.wait_for_rest().await;
                assert!(self.site.try_commands(&rename).await.is_some(), "a full namespace refuses a RENAME");
            }
            self.cached.remove(&key);
            self.cached.insert(renamed);
            sleep(pick(&[Duration::ZERO, SECOND / 50, SECOND / 5])).await;
        }
        self.site.wait_for_rest().await;
    }

    async fn check_keys(&self) {
        let listed = self.site.commands(&["KEYS n:*"]).await.remove(0);
        let found: BTreeSet<_> = listed.items().iter().map(|key| key.as_str().to_owned()).collect();
        assert!(found == self.cached, "a namespace below its quota has evicted: {:?}", &self.cached - &found);
        // Most copies go to another shard, whose clock may differ.
        self.site.commands(&for_expiring_keys(|key| format!("COPY {key} {key}:copy REPLACE"))).await;
        let questions = ["", ":copy"].map(|suffix| for_expiring_keys(|key| format!("PTTL {key}{suffix}"))).concat();
        for ttl in self.site.commands(&questions).await {
            let passed_ms = i64::try_from(self.ttls_set_at.elapsed().as_millis()).expect("a run is short");
            let error_ms = KEY_TTL_MS - passed_ms - ttl.as_int().expect("it is a time");
            assert!(error_ms.abs() < 1_000 + passed_ms / 19, "a key has lost or gained time: {error_ms} ms");
        }
    }

    async fn change_beside_waiters(&self, step: usize) {
        let nodes = self.nodes();
        let names: Vec<_> = (0..6).map(|number| format!("awaited{step}.{number}")).collect();
        let poll = async |node: &Node, name: &String| {
            let read = LongPollRead { key: &key_named(name.clone()), wait_max: 100 * SECOND, timeout: 10 * SECOND };
            node.keys().get_when(read, &|found| found.is_some(), Box::pin(pending())).await.expect("a long poll fails");
            Instant::now()
        };
        let polls = join_all(nodes.iter().flat_map(|node| names.iter().map(|name| poll(node, name))));
        let change = async {
            sleep(Duration::from_millis(task_rng().random_range(0..SESSION_TTL_MS))).await;
            self.begin_change().await;
            self.site.wait_for_rest().await;
            sleep(SECOND).await;
            self.site.commands(&Vec::from_iter(names.iter().map(|name| format!("SET {name} v")))).await;
            Instant::now()
        };
        let (woken_at, written_at, ()) = join3(polls, change, check_session_ends_on_time(&nodes[0])).await;
        assert!(woken_at.iter().all(|at| *at < written_at + SECOND), "a long poll has woken late");
    }

    async fn change_beside_an_outage(&self) {
        for _ in 0..10 {
            self.site.commands(&[format!("MSET k{} v k{} v", draw(100), draw(100))]).await;
        }
        let lost = self.site.clients.cluster.machines.iter().skip(1).sample(&mut task_rng(), 2);
        for machine in &lost {
            machine.crash(CrashDiskEffect::PowerCut).await.expect("a node ends");
        }
        sleep(3 * SECOND).await;
        let before = self.readable_keys().await;
        for _ in 0..3 {
            join(self.begin_change(), sleep(SECOND)).await;
        }
        assert!(before.is_subset(&self.readable_keys().await), "an outage has spread to another shard");
        for machine in lost {
            machine.start().await.expect("a node starts");
        }
        self.site.wait_for_rest().await;
    }

    async fn readable_keys(&self) -> BTreeSet<usize> {
        let (node, deadline) = (self.nodes().remove(0), Instant::now() + 2 * SECOND);
        let read = |name| node.keys().get(key_named(name), ReadConsistency::Linearizable, deadline);
        let reads = join_all(for_expiring_keys(|key| key).into_iter().map(read)).await;
        (0..EXPIRING_KEYS).filter(|number| reads[*number].is_ok()).collect()
    }
}

async fn check_session_ends_on_time(node: &Node) {
    let (ttl, opened_at) = (SessionTtl::from_ms(SESSION_TTL_MS).expect("it is valid"), Instant::now());
    let session = node.sessions().open(ttl, opened_at + 10 * SECOND).await.expect("a session is refused").id;
    while node.sessions().inspect(session, Instant::now() + 10 * SECOND).await.is_ok() {
        sleep(SECOND / 10).await;
    }
    let (lived, ttl) = (opened_at.elapsed(), Duration::from_millis(SESSION_TTL_MS));
    assert!((ttl..ttl + ttl / 8 + SECOND).contains(&lived), "a session has ended at the wrong time: after {lived:?}");
}

#[test]
#[ignore = "slow"]
fn seeds_notice_no_change() {
    run_seeds("changes", FIXED_SEEDS, |seed| simulate_or_explain(seed, async || run_changes(seed).await));
}
