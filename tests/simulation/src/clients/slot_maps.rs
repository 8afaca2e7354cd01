//! A client of Redis Cluster that keeps every slot map that it reads. Unless nodes have come or gone, each must still be
//! right at the end, however old it is.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use steadfast_codec::SlotSet;
use steadfast_codec::types::Slot;
use tokio::time::{sleep, timeout};

use super::{ClientProfile, Clients};
use crate::cluster::machine::host_name;
use crate::script::split_words;
use crate::value::Value;

const READ_INTERVAL: Duration = Duration::from_millis(400);

/// The slots of each master, by the index of its machine.
pub(crate) type SlotMap = BTreeMap<usize, SlotSet>;

#[derive(Debug)]
pub(crate) struct SlotMapReader {
    clients: Arc<Clients>,
    cluster_port: Arc<ClientProfile>,
    plain_port: Arc<ClientProfile>,
    /// The different maps so far, the oldest first.
    maps: Mutex<Vec<SlotMap>>,
}

impl SlotMapReader {
    pub(crate) fn new(clients: &Arc<Clients>) -> Arc<Self> {
        let [cluster_port, plain_port] =
            ["redis cluster_port", "redis"].map(|it| ClientProfile::new("maps", &split_words(it)));
        Arc::new(Self { clients: Arc::clone(clients), cluster_port, plain_port, maps: Mutex::default() })
    }

    /// Asks one node after another, also those that are cut off or have just started.
    pub(crate) async fn run(self: Arc<Self>) {
        for node in 0..usize::MAX {
            drop(timeout(READ_INTERVAL, self.read_map(node)).await);
            sleep(READ_INTERVAL).await;
        }
    }

    pub(crate) async fn read_map(&self, node: usize) -> Option<SlotMap> {
        let mut ranges = BTreeMap::<_, Vec<_>>::new();
        for range in self.ask(node, "CLUSTER SLOTS").await.items() {
            let [first, last, master, ..] = range.items() else { return None };
            let [first, last] = [first, last].map(|it| Slot::new(it.as_int()?.try_into().ok()?));
            let host = master.items().first()?.as_str().to_owned();
            let machine = (0..self.clients.cluster.machines.len()).find(|index| host_name(*index) == host)?;
            ranges.entry(machine).or_default().push(first?..=last?);
        }
        let map: SlotMap =
            ranges.into_iter().map(|(machine, ranges)| (machine, ranges.into_iter().collect())).collect();
        let mut maps = self.maps.lock();
        if !map.is_empty() && !maps.contains(&map) {
            maps.push(map.clone());
        }
        Some(map).filter(|map| !map.is_empty())
    }

    pub(crate) fn maps(&self) -> Vec<SlotMap> {
        self.maps.lock().clone()
    }

    async fn ask(&self, node: usize, text: &str) -> Value {
        self.clients.ask(&self.cluster_port, node, text, false).await.unwrap_or_else(|| Value::error("no reply"))
    }

    async fn all_keys(&self, node: usize) -> Option<BTreeSet<Bytes>> {
        let reply = self.clients.ask(&self.plain_port, node, "KEYS *", false).await.filter(|it| !it.is_error())?;
        Some(names_in(&reply).collect())
    }

    /// Compares what each master of `map` counts, lists and scans with the keys in its slots, and has it serve them.
    pub(crate) async fn find_wrong_reply(&self, map: &SlotMap) -> Option<String> {
        if map.values().map(SlotSet::count).sum::<u64>() != u64::from(Slot::COUNT) {
            return Some(format!("a slot map lacks slots: {map:?}"));
        }
        for (&master, slots) in map {
            let wrong = |what: String| Some(format!("a slot map has become wrong: m{} {what}, by {map:?}", master + 1));
            let Some(mut expected) = self.all_keys(master).await else { return wrong("does not serve".to_owned()) };
            expected.retain(|key| slots.has_key(key));
            let (count, listed) = (self.ask(master, "DBSIZE").await, self.ask(master, "KEYS *").await);
            let (mut scanned, mut cursor) = (Vec::new(), "0".to_owned());
            loop {
                let page = self.ask(master, &format!("SCAN {cursor} COUNT 50")).await;
                let [next, keys] = page.items() else { return wrong(format!("answers a scan with {page}")) };
                scanned.extend(names_in(keys));
                next.as_str().clone_into(&mut cursor);
                if cursor == "0" {
                    break;
                }
            }
            scanned.sort();
            let is_counted = count.as_int().and_then(|it| it.try_into().ok()) == Some(expected.len());
            if !is_counted || !names_in(&listed).eq(expected.iter().cloned()) || !scanned.iter().eq(&expected) {
                return wrong(format!("counts {count}, lists {listed} and scans {scanned:?} for {expected:?}"));
            }
            let key = (0..).map(|number| format!("own{number}")).find(|key| slots.has_key(key.as_bytes()))?;
            let reply = self.ask(master, &format!("GET {key}")).await;
            if reply.is_error() {
                return wrong(format!("answers {reply}"));
            }
        }
        None
    }

    /// Flushes the first master of `map`, and checks that exactly its keys are gone.
    pub(crate) async fn find_wrong_flush(&self, map: &SlotMap) -> Option<String> {
        let (&master, slots) = map.first_key_value()?;
        let before = self.all_keys(master).await;
        let (reply, after) = (self.ask(master, "FLUSHDB").await, self.all_keys(master).await);
        let expected = before.map(|keys| keys.into_iter().filter(|key| !slots.has_key(key)).collect());
        (reply.is_error() || after.is_none() || after != expected)
            .then(|| format!("a flush at a master answers {reply}, and leaves {after:?} instead of {expected:?}"))
    }
}

fn names_in(list: &Value) -> impl Iterator<Item = Bytes> {
    list.items().iter().map(|name| Bytes::copy_from_slice(name.bytes()))
}
