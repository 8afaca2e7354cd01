//! `INFO`: what clients, exporters and monitors read, as of this node.

use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use steadfast_codec::types::{Database, NodeId, SlotMapEpoch};
use steadfast_service::events::pubsub::SubscriptionKind;
use steadfast_service::status::key_counts::KeyCounts;
use steadfast_state::entry::call::RedisReply;

use crate::resp::cluster::{RedisRole, redis_node_id};
use crate::resp::command::{ConnectionCommandContext, RespHandlerResult, is_keyword};
use crate::resp::port::RedisPortState;
use crate::resp::reply::{count_reply, report_reply, text_reply};
use crate::resp::session::RedisSession;
use crate::sys;

/// Writes a section: lines of names and values.
type InfoSectionFn = fn(&RedisSession, &mut InfoSectionText);

/// The sections about this node, and whether each is shown by default.
const SECTIONS: &[(&str, bool, InfoSectionFn)] = &[
    ("Server", true, write_server_section),
    ("Clients", true, write_clients_section),
    ("Memory", true, write_memory_section),
    ("Persistence", true, write_persistence_section),
    ("Stats", true, write_stats_section),
    ("Replication", true, write_replication_section),
    ("CPU", true, write_cpu_section),
    ("Modules", true, |_, _| {}),
    ("Commandstats", false, |it, lines| it.port.counters.sum().write_commandstats(&mut lines.0)),
    ("Errorstats", true, |it, lines| it.port.counters.sum().write_errorstats(&mut lines.0)),
    ("Latencystats", false, |it, lines| it.port.counters.sum().write_latencystats(&mut lines.0)),
    ("Cluster", true, |it, lines| lines.add("cluster_enabled", u8::from(it.port.is_for_cluster_clients))),
];

const SENTINEL_SECTIONS: &[(&str, bool, InfoSectionFn)] = &[
    ("Server", true, write_server_section),
    ("Clients", true, write_clients_section),
    ("Stats", true, write_stats_section),
    ("CPU", true, write_cpu_section),
    ("Sentinel", true, write_sentinel_section),
];

#[derive(Debug, Default)]
struct InfoSectionText(String);

impl InfoSectionText {
    fn begin_section(&mut self, name: &str) {
        let before = if self.0.is_empty() { "" } else { "\r\n" };
        write!(self.0, "{before}# {name}\r\n").expect("a text takes all");
    }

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

pub(super) async fn handle_info(
    ConnectionCommandContext { session, args: asked, .. }: ConnectionCommandContext<'_>,
) -> RespHandlerResult {
    let is_asked = |name: &str, by_default: bool| {
        let names =
            |names: &[&str]| asked.iter().any(|arg| names.iter().any(|it| arg.eq_ignore_ascii_case(it.as_bytes())));
        names(&[name, "all", "everything"]) || by_default && (asked.is_empty() || names(&["default"]))
    };
    let mut lines = InfoSectionText::default();
    for (name, by_default, write) in if session.is_sentinel { SENTINEL_SECTIONS } else { SECTIONS } {
        if is_asked(name, *by_default) {
            lines.begin_section(name);
            write(session, &mut lines);
        }
    }
    if !session.is_sentinel && is_asked("Keyspace", true) {
        lines.begin_section("Keyspace");
        let counts = Database::all().zip(session.port.node.status().key_counts().await);
        for (db, KeyCounts { keys, expiring_keys }) in counts.filter(|(_, it)| 0 < it.keys) {
            lines.add(&format!("db{db}"), format_args!("keys={keys},expires={expiring_keys},avg_ttl=0"));
        }
    }
    Ok(report_reply(&lines.0))
}

fn write_server_section(session: &RedisSession, lines: &mut InfoSectionText) {
    let port = &session.port;
    let uptime = port.began.elapsed().as_secs();
    lines.add("redis_version", port.node.commands().redis_version());
    lines.add("redis_mode", session.redis_mode());
    lines.add("steadfast_version", env!("CARGO_PKG_VERSION"));
    lines.add("os", std::env::consts::OS);
    lines.add("arch_bits", usize::BITS);
    lines.add("process_id", std::process::id());
    lines.add("run_id", redis_node_id(port.node.cluster_id(), port.node.id()));
    lines.add("tcp_port", if session.is_sentinel { session.client.local_port() } else { port.number });
    lines.add("server_time_usec", port.node.wall_ms() * 1_000);
    lines.add("uptime_in_seconds", uptime);
    lines.add("uptime_in_days", uptime / (24 * 3600));
}

fn write_clients_section(RedisSession { port, .. }: &RedisSession, lines: &mut InfoSectionText) {
    lines.add("connected_clients", port.clients.connected_count());
    lines.add("maxclients", port.connections.connections_max);
    lines.add("blocked_clients", port.wait_queues.blocked_count());
    lines.add("pubsub_clients", port.clients.subscribed_count());
    let names = ["tracking_clients", "tracking_total_keys", "tracking_total_prefixes"];
    names.into_iter().zip(port.tracking.counts()).for_each(|(name, count)| lines.add(name, count));
}

fn write_memory_section(RedisSession { port, .. }: &RedisSession, lines: &mut InfoSectionText) {
    let bytes = port.node.status().cluster().shards.iter().map(|shard| shard.bytes).sum();
    lines.add_size_raw_and_human("used_memory", bytes);
    lines.add_size_raw_and_human("used_memory_dataset", bytes);
    // An interpreter holds no data between scripts.
    lines.add_size_raw_and_human("used_memory_lua", 0);
    write_process_memory(lines);
    lines.add_size_raw_and_human("maxmemory", port.node.data_bytes_max().unwrap_or(0));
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

fn write_process_memory(lines: &mut InfoSectionText) {
    let Some(usage) = sys::process_usage() else { return };
    if let Some(peak_bytes) = usage.peak_resident_bytes {
        lines.add(
            "used_memory_peak_perc",
            format_args!("{:.2}%", 100.0 * usage.resident_bytes as f64 / peak_bytes as f64),
        );
    }
    let sizes = [
        ("used_memory_rss", Some(usage.resident_bytes)),
        ("used_memory_peak", usage.peak_resident_bytes),
        ("total_system_memory", sys::machine_memory_bytes()),
    ];
    for (name, bytes) in sizes {
        bytes.inspect(|bytes| lines.add_size_raw_and_human(name, *bytes));
    }
}

fn write_persistence_section(RedisSession { port, .. }: &RedisSession, lines: &mut InfoSectionText) {
    // Clients that see it wait and ask again.
    lines.add("loading", u8::from(port.node.status().cluster().map_version == SlotMapEpoch(0)));
    // Each acknowledged write is on disk, as with appendfsync always.
    lines.add("rdb_changes_since_last_save", 0);
    lines.add("rdb_bgsave_in_progress", 0);
    lines.add("rdb_last_save_time", port.node.wall_ms() / 1_000);
    let status = |has_failed| if has_failed { "err" } else { "ok" };
    // Snapshots stand for both RDB files and rewrites of the append-only file.
    let snapshots = status(port.node.status().lacks_snapshot_space());
    lines.add("rdb_last_bgsave_status", snapshots);
    lines.add("aof_enabled", 1);
    lines.add("aof_rewrite_in_progress", 0);
    lines.add("aof_last_bgrewrite_status", snapshots);
    lines.add("aof_last_write_status", status(port.node.status().is_disk_full()));
}

fn write_stats_section(RedisSession { port, .. }: &RedisSession, lines: &mut InfoSectionText) {
    lines.add("total_connections_received", port.clients.connections_ever_accepted());
    lines.add("rejected_connections", port.connections.rejected_count());
    let removed = port.node.status().removed_key_counts();
    lines.add("expired_keys", removed.expired);
    lines.add("evicted_keys", removed.evicted);
    lines.add("total_net_input_bytes", port.traffic.input_bytes.load(Relaxed));
    lines.add("total_net_output_bytes", port.traffic.output_bytes.load(Relaxed));
    let [commands, input_bytes, output_bytes] = port.rates.lock().per_second;
    lines.add("instantaneous_ops_per_sec", commands);
    for (name, bytes) in [("instantaneous_input_kbps", input_bytes), ("instantaneous_output_kbps", output_bytes)] {
        lines.add(name, format_args!("{}.{:02}", bytes >> 10, (bytes % 1_024 * 100) >> 10));
    }
    lines.add("pubsub_channels", port.node.events().local_subscription_count(SubscriptionKind::Channel));
    lines.add("pubsub_patterns", port.node.events().local_subscription_count(SubscriptionKind::Pattern));
    lines.add("pubsubshard_channels", port.node.events().local_subscription_count(SubscriptionKind::ShardChannel));
    port.counters.sum().write_stats(port.node.hits().get(), &mut lines.0);
}

fn write_replication_section(RedisSession { port, .. }: &RedisSession, lines: &mut InfoSectionText) {
    let status = port.node.status().cluster();
    let me = status.member.map(|it| it.1);
    let led = status.shards.iter().filter(|shard| me.is_some() && shard.leader == me).count();
    match port.role() {
        RedisRole::Master { replicas } => {
            lines.add("role", "master");
            lines.add("connected_slaves", replicas.len());
            for (index, replica) in replicas.iter().enumerate() {
                lines.add(
                    &format!("slave{index}"),
                    format_args!("ip={},port={},state=online", replica.host, replica.port),
                );
            }
        }
        RedisRole::Replica { master } => {
            lines.add("role", "slave");
            lines.add("master_host", master.host);
            lines.add("master_port", master.port);
            lines.add("master_link_status", if port.node.status().is_cut_off() { "down" } else { "up" });
            lines.add("slave_repl_offset", replication_offset(port));
            lines.add("connected_slaves", 0);
        }
    }
    lines.add("master_replid", redis_node_id(port.node.cluster_id(), NodeId::default()));
    lines.add("master_repl_offset", replication_offset(port));
    lines.add("nodes", status.nodes.len());
    lines.add("shards_led", led);
}

/// Returns how many log entries this node's replicas have applied.
pub(super) fn replication_offset(port: &RedisPortState) -> u64 {
    port.node.status().cluster().shards.iter().filter_map(|shard| shard.applied).map(|it| it.index).sum()
}

fn write_cpu_section(_: &RedisSession, lines: &mut InfoSectionText) {
    let names = ["used_cpu_sys", "used_cpu_user"];
    names.into_iter().zip(cpu_seconds().into_iter().flatten()).for_each(|(name, seconds)| lines.add(name, seconds));
}

/// Returns the CPU time of this process in the kernel and outside, with six decimal places.
pub(crate) fn cpu_seconds() -> Option<[String; 2]> {
    let usage = sys::process_usage()?;
    Some([usage.system_cpu, usage.user_cpu].map(|time| format!("{}.{:06}", time.as_secs(), time.subsec_micros())))
}

fn write_sentinel_section(RedisSession { port, .. }: &RedisSession, lines: &mut InfoSectionText) {
    let Some(sentinel) = &port.sentinel else { return };
    let view = sentinel.view().unwrap_or_default();
    lines.add("sentinel_masters", u8::from(view.master.is_some()));
    lines.add("sentinel_tilt", 0);
    if let Some(master) = &view.master {
        let name = &sentinel.name;
        let address = format!("{}:{}", master.host, master.port);
        let nodes = view.instances.len();
        lines.add(
            "master0",
            format_args!("name={name},status=ok,address={address},slaves={},sentinels={nodes}", nodes - 1),
        );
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
