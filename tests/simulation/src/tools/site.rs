//! A cluster, as the operator of the tools sees it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_sys::clock::Clock;
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

use crate::clients::{ClientProfile, Clients, SentRequest};
use crate::cluster::SimCluster;
use crate::cluster::bootstrap::bootstrap_cluster;
use crate::cluster::machine::CrashDiskEffect;
use crate::script::{Script, split_words};
use crate::value::Value;

pub(super) const DATABASES: [u8; 2] = [0, 3];
/// These let a connection read a standby. With a watched key, its reads still go to the shards' leaders.
const FOR_COPY: [&str; 2] = ["READONLY", "WATCH unused"];
const TRIES_MAX: usize = 200;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) clients: Arc<Clients>,
}

/// Each key's `DUMP` and `PEXPIRETIME`, by its database and name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Contents(pub(super) BTreeMap<(u8, String), (Vec<u8>, i64)>);

impl Site {
    /// `shape` has the words of a script's `cluster` line.
    pub(crate) async fn start(shape: &str) -> Arc<Self> {
        let cluster = SimCluster::new(&Script::parse(&format!("0 cluster {shape}")), false);
        Box::pin(bootstrap_cluster(&cluster)).await;
        let site = Self { clients: Clients::new(&cluster, false) };
        site.wait_for_rest().await;
        site.into()
    }

    pub(crate) async fn wait_for_rest(&self) {
        let cluster = &self.clients.cluster;
        for tries in 0.. {
            let Some(why) = cluster.find_unrest().await else { break };
            assert!(tries < TRIES_MAX, "{why}");
            sleep(RETRY_PAUSE).await;
        }
        assert_eq!(cluster.violations(), [""; 0], "a cluster breaks a rule");
    }

    pub(super) async fn stop(&self) {
        for machine in self.clients.cluster.machines.iter() {
            machine.crash(CrashDiskEffect::PowerCut).await.expect("a node ends");
        }
    }

    pub(super) fn wall_ms(&self) -> u64 {
        self.clients.cluster.machines[0].hardware.clock.wall_ms()
    }

    async fn exchange(&self, protocol: &str, node: usize, requests: Vec<Vec<Bytes>>) -> Option<Vec<Value>> {
        let mut connection = self.clients.connect(&ClientProfile::new("tools", &split_words(protocol)), node).await?;
        let requests = requests.into_iter().map(|words| SentRequest { text: String::new(), words }).collect();
        Box::pin(self.clients.exchange(&mut connection, requests, false)).await
    }

    pub(crate) async fn send_http(&self, node: usize, words: Vec<Bytes>) -> Option<Value> {
        self.exchange("http", node, vec![words]).await?.pop()
    }

    /// Sends reads that a standby serves too.
    pub(super) async fn try_reads_of_copy(&self, commands: &[impl AsRef<str>]) -> Option<Vec<Value>> {
        Some(self.try_commands(&for_copy(commands)).await?.split_off(FOR_COPY.len()))
    }

    /// Sends commands, whose words are separated by spaces. `None`: one has failed, or has no reply.
    pub(crate) async fn try_commands(&self, commands: &[impl AsRef<str>]) -> Option<Vec<Value>> {
        let replies = self.exchange("redis", 0, commands.iter().map(|it| words_of(it.as_ref())).collect()).await?;
        (!replies.iter().any(Value::is_error)).then_some(replies)
    }

    /// Sends commands that may be repeated, until they succeed.
    pub(crate) async fn commands(&self, commands: &[impl AsRef<str>]) -> Vec<Value> {
        for _ in 0..TRIES_MAX {
            if let Some(replies) = self.try_commands(commands).await {
                return replies;
            }
            sleep(RETRY_PAUSE).await;
        }
        panic!("a cluster does not serve: {:.60}", commands[0].as_ref());
    }

    pub(super) async fn reads_of_copy(&self, commands: &[impl AsRef<str>]) -> Vec<Value> {
        self.commands(&for_copy(commands)).await.split_off(FOR_COPY.len())
    }

    pub(super) async fn contents(&self) -> Contents {
        let mut contents = Contents::default();
        for db in DATABASES {
            let select = format!("SELECT {db}");
            let listed = self.reads_of_copy(&[&select, "KEYS *"]).await.remove(1);
            let names = || listed.items().iter().map(Value::as_str);
            let reads = names().flat_map(|name| [format!("DUMP {name}"), format!("PEXPIRETIME {name}")]);
            let replies = self.reads_of_copy(&Vec::from_iter(std::iter::once(select).chain(reads))).await;
            for (name, [dump, deadline]) in names().zip(replies[1..].as_chunks().0) {
                contents
                    .0
                    .insert((db, name.to_owned()), (dump.bytes().to_vec(), deadline.as_int().expect("it is a time")));
            }
        }
        contents
    }

    /// Restarts a node or all, or begins a split or a merge, or does nothing.
    pub(crate) async fn disturb(&self, choice: usize) {
        let cluster = &self.clients.cluster;
        let (kind, which) = (choice % 6, choice / 6);
        let shards: Vec<_> =
            cluster.members().iter().take(1).flat_map(|(_, node)| node.status().cluster().slots).collect();
        let shard = |offset: usize| (which + offset).checked_rem(shards.len()).map_or(1, |at| shards[at].1.0);
        let request = match kind {
            0 | 1 => {
                for machine in
                    cluster.machines.iter().filter(|it| kind == 0 || it.index == which % cluster.machines.len())
                {
                    machine.crash(CrashDiskEffect::PowerCut).await.expect("a node ends");
                    machine.start().await.expect("a node starts");
                }
                return;
            }
            2 => format!("POST /v1/shards/{}/split", shard(0)),
            3 => format!("POST /v1/shards/{}/merge {{\"with\":{}}}", shard(0), shard(1)),
            _ => return,
        };
        self.send_http(0, words_of(&request)).await;
    }
}

fn for_copy(commands: &[impl AsRef<str>]) -> Vec<&str> {
    FOR_COPY.into_iter().chain(commands.iter().map(AsRef::as_ref)).collect()
}

pub(crate) fn words_of(text: &str) -> Vec<Bytes> {
    text.split(' ').map(|word| word.to_owned().into()).collect()
}

impl Contents {
    pub(super) fn assert_is(&self, expected: &Self, what: &str) {
        let shown = |contents: &Self, key| contents.0.get(key).map(|(dump, at)| (dump.len(), xxh3_64(dump), *at));
        for key in self.0.keys().chain(expected.0.keys()) {
            let (found, expected) = (shown(self, key), shown(expected, key));
            assert!(found == expected, "{what}: {key:?} has the length, hash and deadline {found:?}, not {expected:?}");
        }
    }
}
