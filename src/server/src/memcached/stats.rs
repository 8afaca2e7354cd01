//! The statistics of `stats`, as of this node. Those about memcached's slabs have no meaning here.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use steadfast_codec::CollectMap;
use steadfast_codec::types::Database;

use super::request::{MemcachedCommand, MemcachedRequest};
use super::response::{MEMCACHED_VERSION, MemcachedError, MemcachedResponse};
use crate::resp::{RedisPortState, cpu_seconds};

/// What [`count_outcome`] counts.
const OUTCOMES: [&str; 13] = [
    "cmd_flush",
    "total_items",
    "cas_hits",
    "cas_badval",
    "cas_misses",
    "incr_hits",
    "incr_misses",
    "decr_hits",
    "decr_misses",
    "delete_hits",
    "delete_misses",
    "touch_hits",
    "touch_misses",
];

pub(super) fn count_outcome(port: &RedisPortState, request: &MemcachedRequest, response: &MemcachedResponse) {
    use MemcachedCommand::{Decrement, Delete, Flush, Get, Increment, Store, Touch};
    use MemcachedResponse::{Done, Exists, Found, NotFound, Stored};
    let command = if request.command == Get && request.expiry.is_some() { Touch } else { request.command };
    let names: &[&str] = match (command, response) {
        (Store(_), Stored(_)) if request.cas.is_some() => &["total_items", "cas_hits"],
        (Store(_), Stored(_)) => &["total_items"],
        (Store(_), Exists) => &["cas_badval"],
        (Store(_), NotFound) => &["cas_misses"],
        (Increment, Found { .. }) => &["incr_hits"],
        (Increment, NotFound) => &["incr_misses"],
        (Decrement, Found { .. }) => &["decr_hits"],
        (Decrement, NotFound) => &["decr_misses"],
        (Delete, Done) => &["delete_hits"],
        (Delete, NotFound) => &["delete_misses"],
        (Touch, Found { .. }) => &["touch_hits"],
        (Touch, NotFound) => &["touch_misses"],
        (Flush, Done) => &["cmd_flush"],
        _ => return,
    };
    let mut counters = port.counters.of_this_thread();
    names.iter().for_each(|name| *counters.outcomes.entry(name).or_default() += 1);
}

pub(super) fn stats(port: &RedisPortState, group: &[u8]) -> MemcachedResponse {
    let limit_bytes = port.node.data_bytes_max().unwrap_or(0);
    MemcachedResponse::Stats(match group {
        b"" => general_stats(port, limit_bytes),
        b"settings" => vec![
            ("maxbytes", limit_bytes.to_string()),
            ("maxconns", port.connections.connections_max.to_string()),
            ("tcpport", port.number.to_string()),
            ("item_size_max", port.node.commands().request_limits().value_bytes_max.to_string()),
            ("cas_enabled", "yes".to_owned()),
        ],
        b"items" | b"slabs" | b"sizes" | b"conns" | b"cachedump" => Vec::new(),
        b"reset" => {
            port.counters.reset();
            port.node.hits().reset();
            return MemcachedResponse::Done;
        }
        _ => return MemcachedResponse::Error(MemcachedError::UnknownCommand),
    })
}

fn general_stats(port: &RedisPortState, limit_bytes: u64) -> Vec<(&'static str, String)> {
    let (counters, reads) = (port.counters.sum(), port.node.hits().get());
    let items = port.node.status().local_db_totals(Database::ZERO);
    let calls: BTreeMap<_, _> = counters.calls_by_name().collect_map();
    let count = |names: &[&str]| names.iter().filter_map(|name| calls.get(*name)).sum::<u64>();
    let numbers = [
        ("pid", std::process::id().into()),
        ("uptime", port.began.elapsed().as_secs()),
        ("time", port.node.wall_ms() / 1_000),
        ("pointer_size", usize::BITS.into()),
        ("threads", port.node.threads().count() as u64),
        ("max_connections", port.connections.connections_max.into()),
        ("curr_connections", port.clients.connected_count() as u64),
        ("total_connections", port.clients.connections_ever_accepted()),
        ("rejected_connections", port.connections.rejected_count()),
        ("accepting_conns", 1),
        ("cmd_get", count(&["mc.get"])),
        ("cmd_set", count(&["mc.set", "mc.append"])),
        ("cmd_touch", count(&["mc.touch", "mc.gat"])),
        ("get_hits", reads.hits),
        ("get_misses", reads.misses),
        ("bytes_read", port.traffic.input_bytes.load(Relaxed) as u64),
        ("bytes_written", port.traffic.output_bytes.load(Relaxed) as u64),
        ("limit_maxbytes", limit_bytes),
        ("bytes", items.bytes),
        ("curr_items", items.keys as u64),
        ("evictions", port.node.status().removed_key_counts().evicted),
    ];
    let versions = [("version", MEMCACHED_VERSION), ("steadfast_version", env!("CARGO_PKG_VERSION"))];
    let outcomes = OUTCOMES.map(|name| (name, counters.outcomes.get(name).copied().unwrap_or(0)));
    let numbers = numbers.into_iter().chain(outcomes).map(|(name, number)| (name, number.to_string()));
    let cpu_times =
        cpu_seconds().into_iter().flat_map(|[system, user]| [("rusage_user", user), ("rusage_system", system)]);
    versions.map(|(name, version)| (name, version.to_owned())).into_iter().chain(numbers).chain(cpu_times).collect()
}
