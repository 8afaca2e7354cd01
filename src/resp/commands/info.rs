//! `INFO`: what clients, exporters and monitors read, as of this node.

use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use procfs::process::Process;
use procfs::{Current, Meminfo, ProcResult, WithCurrentSystemInfo, ticks_per_second};
use steadfast_codec::types::{Database, SlotMapEpoch};
use steadfast_raft::service::events::pubsub::SubscriptionKind;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::keyspace::usage::KeyTotals;

use crate::resp::command::is_keyword;
use crate::resp::port::RedisPortState;
use crate::resp::reply::{count_reply, report_reply, text_reply};

/// Writes a section: lines of names and values.
type InfoSectionFn = fn(&RedisPortState, &mut InfoSectionText);

/// All sections, and whether each is shown by default.
const SECTIONS: &[(&str, bool, InfoSectionFn)] = &[
    ("Server", true, write_server_section),
    ("Clients", true, write_clients_section),
    ("Memory", true, write_memory_section),
    ("Persistence", true, write_persistence_section),
    ("Stats", true, write_stats_section),
    ("Replication", true, write_replication_section),
    ("CPU", true, write_cpu_section),
    ("Commandstats", false, |port, lines| port.counters.sum().write_commandstats(&mut lines.0)),
    ("Errorstats", true, |port, lines| port.counters.sum().write_errorstats(&mut lines.0)),
    ("Latencystats", false, |port, lines| port.counters.sum().write_latencystats(&mut lines.0)),
    ("Cluster", true, |port, lines| {
        lines.add("cluster_enabled", u8::from(port.cluster.is_some()));
    }),
    ("Keyspace", true, write_keyspace_section),
];

#[derive(Debug, Default)]
struct InfoSectionText(String);

impl InfoSectionText {
    fn add(&mut self, name: &str, value: impl std::fmt::Display) {
        write!(self.0, "{name}:{value}\r\n").expect("a text takes all");
    }

    /// Adds a byte count and its human-readable form.
    fn add_size_raw_and_human(&mut self, name: &str, bytes: u64) {
        self.add(name, bytes);
        let units = [('G', 30), ('M', 20), ('K', 10)];
        let unit = units.into_iter().find(|(_, bits)| 0 < bytes >> bits);
        let human = unit.map_or_else(
            || format!("{bytes}B"),
            |(unit, bits)| {
                let hundredths = (u128::from(bytes) * 100) >> bits;
                format!("{}.{:02}{unit}", hundredths / 100, hundredths % 100)
            },
        );
        self.add(&format!("{name}_human"), human);
    }
}

pub(super) fn handle_info(port: &RedisPortState, asked: &[Bytes]) -> RedisReply {
    let is_asked = |name: &str, by_default: bool| {
        let names =
            |names: &[&str]| asked.iter().any(|arg| names.iter().any(|it| arg.eq_ignore_ascii_case(it.as_bytes())));
        names(&[name, "all", "everything"]) || by_default && (asked.is_empty() || names(&["default"]))
    };
    let mut lines = InfoSectionText::default();
    for (name, by_default, write) in SECTIONS {
        if is_asked(name, *by_default) {
            let before = if lines.0.is_empty() { "" } else { "\r\n" };
            write!(lines.0, "{before}# {name}\r\n").expect("a text takes all");
            write(port, &mut lines);
        }
    }
    report_reply(&lines.0)
}

fn write_server_section(port: &RedisPortState, lines: &mut InfoSectionText) {
    let uptime = port.began.elapsed().as_secs();
    lines.add("redis_version", port.node.commands().redis_version());
    lines.add("redis_mode", if port.cluster.is_some() { "cluster" } else { "standalone" });
    lines.add("steadfast_version", env!("CARGO_PKG_VERSION"));
    lines.add("os", std::env::consts::OS);
    lines.add("arch_bits", usize::BITS);
    lines.add("process_id", std::process::id());
    lines.add("tcp_port", port.number);
    lines.add("server_time_usec", port.node.wall_ms() * 1_000);
    lines.add("uptime_in_seconds", uptime);
    lines.add("uptime_in_days", uptime / (24 * 3600));
}

fn write_clients_section(port: &RedisPortState, lines: &mut InfoSectionText) {
    lines.add("connected_clients", port.clients.connected_count());
    lines.add("maxclients", port.connections.connections_max);
    lines.add("blocked_clients", port.wait_queues.blocked_count());
    let names = ["tracking_clients", "tracking_total_keys", "tracking_total_prefixes"];
    names.into_iter().zip(port.tracking.counts()).for_each(|(name, count)| lines.add(name, count));
}

fn write_memory_section(port: &RedisPortState, lines: &mut InfoSectionText) {
    let bytes = port.node.status().cluster().shards.iter().map(|shard| shard.bytes).sum();
    lines.add_size_raw_and_human("used_memory", bytes);
    lines.add_size_raw_and_human("used_memory_dataset", bytes);
    if let Err(error) = write_process_memory(lines) {
        tracing::debug!(%error, "the system says nothing of this process's memory");
    }
    lines.add_size_raw_and_human("maxmemory", port.node.memory_bytes_max().unwrap_or(0));
    lines.add("maxmemory_policy", port.node.settings().eviction_policy());
    lines.add("mem_allocator", "mimalloc");
}

/// Whether these words are `MEMORY STATS`. The other `MEMORY` is an operation on a key.
pub(in crate::resp) fn is_memory_stats(args: &[Bytes]) -> bool {
    matches!(args, [name, subcommand] if is_keyword(name, "MEMORY") && is_keyword(subcommand, "STATS"))
}

pub(in crate::resp) fn memory_stats(port: &RedisPortState) -> RedisReply {
    let shards = port.node.status().cluster().shards;
    let (keys, bytes) = shards.iter().fold((0, 0), |(keys, bytes), shard| (keys + shard.keys, bytes + shard.bytes));
    let fields =
        [("keys.count", keys), ("keys.bytes-per-key", bytes.checked_div(keys).unwrap_or(0)), ("dataset.bytes", bytes)];
    RedisReply::Map(fields.map(|(name, value)| (text_reply(name), count_reply(value))).into())
}

fn write_process_memory(lines: &mut InfoSectionText) -> ProcResult<()> {
    let process = Process::myself()?;
    lines.add_size_raw_and_human("used_memory_rss", process.stat()?.rss_bytes().get());
    if let Some(peak_kib) = process.status()?.vmhwm {
        lines.add_size_raw_and_human("used_memory_peak", peak_kib << 10);
    }
    lines.add_size_raw_and_human("total_system_memory", Meminfo::current()?.mem_total);
    Ok(())
}

fn write_persistence_section(port: &RedisPortState, lines: &mut InfoSectionText) {
    // Clients that see it wait and ask again.
    lines.add("loading", u8::from(port.node.status().cluster().map_version == SlotMapEpoch(0)));
    // Each acknowledged write is on disk, as with appendfsync always.
    lines.add("rdb_changes_since_last_save", 0);
    lines.add("rdb_bgsave_in_progress", 0);
    lines.add("rdb_last_save_time", port.node.wall_ms() / 1_000);
    lines.add("aof_enabled", 1);
}

fn write_stats_section(port: &RedisPortState, lines: &mut InfoSectionText) {
    lines.add("total_connections_received", port.clients.connections_ever_accepted());
    lines.add("rejected_connections", port.connections.rejected_count());
    let removed = port.node.status().removed_key_counts();
    lines.add("expired_keys", removed.expired);
    lines.add("evicted_keys", removed.evicted);
    lines.add("total_net_input_bytes", port.traffic.input_bytes.load(Relaxed));
    lines.add("total_net_output_bytes", port.traffic.output_bytes.load(Relaxed));
    lines.add("pubsub_channels", port.node.events().local_subscription_count(SubscriptionKind::Channel));
    lines.add("pubsub_patterns", port.node.events().local_subscription_count(SubscriptionKind::Pattern));
    lines.add("pubsubshard_channels", port.node.events().local_subscription_count(SubscriptionKind::ShardChannel));
    port.counters.sum().write_stats(&mut lines.0);
}

fn write_replication_section(port: &RedisPortState, lines: &mut InfoSectionText) {
    let status = port.node.status().cluster();
    let me = status.member.map(|it| it.1);
    let led = status.shards.iter().filter(|shard| me.is_some() && shard.leader == me).count();
    lines.add("role", "master");
    lines.add("connected_slaves", 0);
    lines.add("nodes", status.nodes.len());
    lines.add("shards_led", led);
}

fn write_cpu_section(_port: &RedisPortState, lines: &mut InfoSectionText) {
    let times = Process::myself().and_then(|process| process.stat());
    let Ok(stat) = times else { return };
    for (name, ticks) in [("used_cpu_sys", stat.stime), ("used_cpu_user", stat.utime)] {
        let ms = u128::from(ticks) * 1_000 / u128::from(ticks_per_second());
        lines.add(name, format_args!("{}.{:03}", ms / 1_000, ms % 1_000));
    }
}

fn write_keyspace_section(port: &RedisPortState, lines: &mut InfoSectionText) {
    for db in Database::all() {
        let KeyTotals { keys, expiring_keys, .. } = port.node.status().local_db_totals(db);
        if 0 < keys {
            lines.add(&format!("db{db}"), format_args!("keys={keys},expires={expiring_keys},avg_ttl=0"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_counts_also_have_a_human_readable_form() {
        let mut lines = InfoSectionText::default();
        [7, 1_536, 1 << 20, 5 << 29].into_iter().for_each(|bytes| lines.add_size_raw_and_human("b", bytes));
        let shown: Vec<_> = lines.0.split("\r\n").skip(1).step_by(2).collect();
        let human = ["b_human:7B", "b_human:1.50K", "b_human:1.00M", "b_human:2.50G"];
        assert_eq!(shown, human);
    }
}
