//! The oracle for replies: each is that of one store, with one shard and no faults, in an order that respects real time
//! and each connection's order, and what was refused has left nothing.
//!
//! ```text
//!   exchanges --> translate (redis, http, memcached) --> operations --> search for an order
//!                                                                         |
//!                          store: the pure state machine, and `locks`  <--+-->  replies: what may differ
//! ```
//!
//! The store runs commands as the server does, so that a new command needs nothing here. It shares nothing else: no
//! port, router, log, commit across shards, session table or idempotency record. The comparisons with Redis and
//! memcached judge the commands themselves.
//!
//! The store's clock stands still. What has a short TTL, or may be evicted, can vanish at any step instead.

mod http;
mod locks;
mod memcached;
mod redis;
pub(crate) mod replies;
mod search;
mod store;
mod tests;
mod translate;

use std::collections::BTreeMap;

pub(crate) use self::search::Verdict;
pub(crate) use self::store::DUMP_SCRIPT;
use self::translate::Translator;
use crate::clients::Exchange;
use crate::script::{CLUSTER, SETTINGS, SETUP, Script};
use crate::value::Value;

/// By how much log time may be off when no clock is wrong by more than a few seconds.
const TIME_ERROR_MS: u64 = 25_000;

/// What a script lets the cluster do.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent of each other")]
struct Rules {
    is_calm: bool,
    has_limits: bool,
    kills_scripts: bool,
    has_namespaces: bool,
    /// The setting, if the script gives it in MiB. Memcached's `append` answers to it without an error.
    value_bytes_max: Option<u32>,
    evicts_any_key: bool,
    evicts_keys_with_ttl: bool,
    evicts_in_namespace: bool,
    namespace_ttl_ms: Option<u64>,
    forgets_idempotency_keys: bool,
    splits_multi_key: bool,
    orders_per_shard: bool,
    /// How far a time that was given as a TTL may be from the model's, and how much further one by the wall clock.
    time_error_ms: u64,
    clock_error_ms: u64,
}

#[derive(Debug)]
pub(crate) struct Judgement {
    pub(crate) verdict: Verdict,
    /// The refusals that nothing excuses, and the successes that nothing permits.
    pub(crate) violations: Vec<String>,
}

impl Rules {
    fn new(script: &Script, run_ms: u64) -> Self {
        let (settings, has_memory_max) = (script.options(SETTINGS), script.options(CLUSTER).has("memory_max"));
        let bodies = script.lines_of(SETUP).filter_map(|line| line.words.last());
        let default_ttl = bodies.map(|body| Value::text(body).parse_json().get("default_ttl").clone());
        let namespace_ttl_ms = default_ttl.filter_map(|ttl| ttl.as_str().strip_suffix("ms")?.parse().ok()).next();
        let has_policy = script.mentions("allkeys-") || script.mentions("volatile-");
        Self {
            is_calm: script.is_calm(),
            value_bytes_max: settings
                .list("value_bytes_max")
                .iter()
                .find_map(|size| Some(size.strip_suffix("MiB")?.parse::<u32>().ok()? << 20)),
            kills_scripts: script.mentions("KILL"),
            has_namespaces: script.mentions("/v1/namespaces/"),
            has_limits: has_memory_max
                || ["quota", "max_value", "fill-disk", "trap", "$bytes("].iter().any(|it| script.mentions(it)),
            evicts_any_key: has_memory_max && script.mentions("allkeys-"),
            evicts_keys_with_ttl: has_memory_max && has_policy,
            evicts_in_namespace: script.mentions("quota") && has_policy,
            namespace_ttl_ms,
            forgets_idempotency_keys: settings.has("idempotency_ttl_ms"),
            splits_multi_key: settings.has("redis_split_multi_key"),
            orders_per_shard: settings.has("order_per_shard"),
            time_error_ms: run_ms + run_ms / 10 + TIME_ERROR_MS,
            clock_error_ms: 2 * script.clock_error_ms(),
        }
    }
}

/// Judges a history. `restored` has the dump of each restored backup, by the place of its exchange.
pub(crate) fn judge(script: &Script, history: &[Exchange], restored: &BTreeMap<usize, Value>) -> Judgement {
    let rules = Rules::new(script, history.last().map_or(0, |exchange| exchange.sent_ms));
    let mut translator = Translator::new(&rules);
    for (place, exchange) in history.iter().enumerate() {
        translator.translate(exchange, restored.get(&place));
    }
    let (operations, violations) = translator.finish();
    Judgement { verdict: search::find_order(&operations, &rules), violations }
}
