//! Lets blocked clients take a pushed item before a later command can see or remove it.
//!
//! Redis serves its waiters in the same step as the push. Here a waiter's pop is a write of its own, which its node
//! sends only while the client is connected. So a later command on the key waits until those who were there before it
//! have had their turn. Pushes never wait, which keeps a producer's latency at one commit. A script waits at its
//! leader, and only once it is about to take an item.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::BoxFuture;
use steadfast_codec::types::Key;
use steadfast_raft::node::api::ReadConsistency;
use steadfast_state::commands::CommandSpec;
use steadfast_state::entry::call::{LookupMode, RedisCall, RedisReply};
use steadfast_state::permissions::AclCategory;
use tokio::time::{Instant, timeout_at};

use super::probes::run_probes;
use super::queues::POLL_INTERVAL;
use super::waiters::{KeyHash, PATIENCE, WaiterCensus, hash_key};
use crate::keys::KeysHandle;

/// The keys whose waiters go before a command.
#[derive(Debug)]
pub struct ContestedKeys(Vec<KeyHash>);

/// Whether a call can show or remove an item that a blocked client waits for.
fn competes_with_waiters(call: &RedisCall) -> bool {
    let Some(operation) = CommandSpec::by_number(call.operation) else { return false };
    let is_about_items = matches!(
        operation.category,
        AclCategory::List | AclCategory::SortedSet | AclCategory::Stream | AclCategory::Keyspace
    );
    let takes = || {
        matches!(
            operation.name,
            "DEL"
                | "UNLINK"
                | "RENAME"
                | "RENAMENX"
                | "MOVE"
                | "LPOP"
                | "RPOP"
                | "LMPOP"
                | "LMOVE"
                | "RPOPLPUSH"
                | "LREM"
                | "LTRIM"
                | "ZPOPMIN"
                | "ZPOPMAX"
                | "ZMPOP"
                | "XREADGROUP"
                | "XTRIM"
        ) || operation.name.starts_with("ZREM")
    };
    is_about_items && (!operation.is_write() || takes())
}

fn arrival_of_script(yielded_ms: u16) -> Instant {
    let now = Instant::now();
    now.checked_sub(Duration::from_millis(yielded_ms.into())).unwrap_or(now)
}

impl WaiterCensus {
    /// Returns the probes of the clients that go before a script's call, if the script has yielded for so long already.
    pub(crate) fn probes_before(&self, call: &RedisCall, yielded_ms: u16) -> Vec<RedisCall> {
        if self.is_empty() || !call.is_write() || !competes_with_waiters(call) {
            return Vec::new();
        }
        let keys = call.keys().map(|key| hash_key(call.db, key)).filter(|key| self.concerns(*key, false));
        let mut probes = self.probes_awaited_at(keys.collect(), arrival_of_script(yielded_ms));
        // Other keys may be in other shards.
        probes.retain(|probe| probe.db == call.db && call.keys().any(|key| probe.keys().next() == Some(key)));
        for probe in &mut probes {
            probe.lookup_mode = LookupMode::Probe;
        }
        probes
    }

    /// Whether a script has left the items of one of those probes to others for long enough. If so, it gives up on them.
    pub(crate) fn give_up_if_due(&self, probe: &RedisCall, yielded_ms: u16) -> bool {
        let is_due = PATIENCE <= Duration::from_millis(yielded_ms.into());
        if is_due {
            let listed = RedisCall { lookup_mode: LookupMode::Normal, ..probe.clone() };
            self.give_up_on_peers(&listed, arrival_of_script(yielded_ms));
        }
        is_due
    }
}

impl<'a> KeysHandle<'a> {
    /// Returns the keys among those of `calls` and `watched` whose waiters go first, if there are any.
    pub fn contested_keys(self, calls: &[RedisCall], watched: &mut dyn Iterator<Item = &Key>) -> Option<ContestedKeys> {
        let census = &self.inner.waiters;
        if census.is_empty() {
            return None;
        }
        // A worker's removal from the list to which it has moved its job must not wait for other workers' moves.
        let named = calls.iter().filter(|call| competes_with_waiters(call));
        let named = named.flat_map(|call| call.keys().map(|key| (hash_key(call.db, key), !call.is_write())));
        let keys = named.chain(watched.map(|key| (hash_key(key.db(), key.as_bytes()), true)));
        let contested = keys.filter(|(key, with_moves)| census.concerns(*key, *with_moves));
        Some(ContestedKeys(contested.map(|(key, _)| key).collect())).filter(|keys| !keys.0.is_empty())
    }

    /// Waits until the keys have no items for the clients that are waiting now, or those take too long.
    pub fn let_waiters_go_first(self, ContestedKeys(keys): ContestedKeys) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let (census, arrived) = (&self.inner.waiters, Instant::now());
            // The probes may be of keys that the caller has no right to read.
            let (node, deadline) = (self.node.with_full_rights(), arrived + PATIENCE);
            let has_items = |reply: &RedisReply| matches!(reply, RedisReply::Integer(1..));
            let mut unserved: Vec<RedisCall> = Vec::new();
            while Instant::now() < deadline {
                let changed = pin!(census.changed.notified());
                // Before the read, or a waiter that has moved its item and gone would hide the rest of a chain.
                let probes = census.probes_awaited_at(keys.clone(), arrived);
                if probes.is_empty() {
                    return;
                }
                // The command reports an outage itself.
                let Ok(counts) = run_probes(&node, probes.clone(), ReadConsistency::Linearizable, deadline).await
                else {
                    break;
                };
                unserved = probes.into_iter().zip(counts).filter(|it| has_items(&it.1)).map(|it| it.0).collect();
                if unserved.is_empty() {
                    return;
                }
                let _changed_or_due = timeout_at(deadline.min(Instant::now() + POLL_INTERVAL), changed).await;
            }
            unserved.iter().for_each(|probe| census.give_up_on_peers(probe, arrived));
        })
    }
}
