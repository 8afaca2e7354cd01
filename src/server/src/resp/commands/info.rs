//! `INFO`: what clients, exporters and monitors read, as of this node.

use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use steadfast_codec::types::{Database, NodeId, SlotMapEpoch};
use steadfast_service::events::pubsub::SubscriptionKind;
use steadfast_service::status::key_counts::KeyCounts;
use steadfast_state::commands::REDIS_VERSION;
use steadfast_state::entry::call::RedisReply;

use crate::resp::cluster::{RedisRole, redis_node_id};
use crate::resp::command::{ConnectionCommandContext, RespHandlerResult, is_keyword};
use crate::resp::port::RedisPortState;
use crate::resp::reply::{count_reply, report_reply, text_reply};
use crate::sys;

/// Writes a section: lines of names and values.
type InfoSectionFn = fn(&Asker<'_>, &mut InfoSectionText);

/// Who asks for `INFO`: a client, or a script.
struct Asker<'a> {
    port: &'a RedisPortState,
    /// The number of the Sentinel port, if the client has connected there.
    sentinel_port: Option<u16>,
    redis_mode: &'static str,
}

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

fn is_asked(asked: &[Bytes], section: &str, by_default: bool) -> bool {
    let names = |names: &[&str]| asked.iter().any(|arg| names.iter().any(|name| is_keyword(arg, name)));
    names(&[section, "all", "everything"]) || by_default && (asked.is_empty() || names(&["default"]))
}

/// Returns the sections that are asked for, except the one about keys.
fn node_sections(asker: &Asker<'_>, asked: &[Bytes]) -> InfoSectionText {
    let mut lines = InfoSectionText::default();
    for (name, by_default, write) in if asker.sentinel_port.is_some() { SENTINEL_SECTIONS } else { SECTIONS } {
        if is_asked(asked, name, *by_default) {
            lines.begin_section(name);
            write(asker, &mut lines);
        }
    }
    lines
}

/// Has the scripts that this node runs see the `INFO` of `port`, unless they see another port's already.
pub(crate) fn describe_node_to_scripts(port: &Arc<RedisPortState>) {
    let weak = Arc::downgrade(port);
    let describe = move |asked: &[Bytes]| {
        let Some(port) = weak.upgrade() else { return String::new() };
        let redis_mode = if port.is_for_cluster_clients { "cluster" } else { "standalone" };
        node_sections(&Asker { port: &port, sentinel_port: None, redis_mode }, asked).0
    };
    port.node.commands().script_host().describe_node.get_or_init(|| Box::new(describe));
}

pub(super) async fn handle_info(
    ConnectionCommandContext { session, args: asked, .. }: ConnectionCommandContext<'_>,
) -> RespHandlerResult {
    let sentinel_port = session.is_sentinel.then(|| session.client.local_port());
    // Counting has the replicas catch up, which makes the other sections current too.
    let has_keyspace = !session.is_sentinel && is_asked(asked, "Keyspace", true);
    let counts = if has_keyspace { Some(session.port.node.status().key_counts().await) } else { None };
    let mut lines =
        node_sections(&Asker { port: &session.port, sentinel_port, redis_mode: session.redis_mode() }, asked);
    if let Some(counts) = counts {
        lines.begin_section("Keyspace");
        let counts = Database::all().zip(counts);
        for (db, KeyCounts { keys, expiring_keys, expiring_hashes }) in counts.filter(|(_, it)| 0 < it.keys) {
            let fields = format!("keys={keys},expires={expiring_keys},avg_ttl=0,subexpiry={expiring_hashes}");
            lines.add(&format!("db{db}"), fields);
        }
    }
    Ok(report_reply(&lines.0))
}

fn write_server_section(Asker { port, sentinel_port, redis_mode }: &Asker<'_>, lines: &mut InfoSectionText) {
    // The plain ports are one server, which a load balancer may spread a client's connections over.
    let is_one_of_many = sentinel_port.is_some() || port.is_for_cluster_clients;
    let server = if is_one_of_many { port.node.id() } else { NodeId::default() };
    let uptime = port.began.elapsed().as_secs();
    lines.add("redis_version", REDIS_VERSION);
    lines.add("redis_mode", redis_mode);
    lines.add("steadfast_version", env!("CARGO_PKG_VERSION"));
    lines.add("os", std::env::consts::OS);
    lines.add("arch_bits", usize::BITS);
    lines.add("process_id", std::process::id());
    lines.add("run_id", redis_node_id(port.node.cluster_id(), server));
    lines.add("steadfast_node", port.node.id());
    lines.add("tcp_port", sentinel_port.unwrap_or(port.number));
    lines.add("server_time_usec", port.node.wall_ms() * 1_000);
    lines.add("uptime_in_seconds", uptime);
    lines.add("uptime_in_days", uptime / (24 * 3600));
    lines.add("availability_zone", port.node.zone().unwrap_or_default().escape_debug());
}

fn write_clients_section(Asker { port, .. }: &Asker<'_>, lines: &mut InfoSectionText) {
    lines.add("connected_clients", port.clients.connected_count());
    lines.add("maxclients", port.connections.connections_max);
    lines.add("blocked_clients", port.wait_queues.blocked_count() + port.pause.held_client_count());
    let names = ["total_blocking_keys", "total_blocking_keys_on_nokey"];
    names.into_iter().zip(port.wait_queues.awaited_key_counts()).for_each(|(name, count)| lines.add(name, count));
    lines.add("pubsub_clients", port.clients.subscribed_count());
    let names = ["tracking_clients", "tracking_total_keys", "tracking_total_items", "tracking_total_prefixes"];
    names.into_iter().zip(port.tracking.counts()).for_each(|(name, count)| lines.add(name, count));
}

fn write_memory_section(Asker { port, .. }: &Asker<'_>, lines: &mut InfoSectionText) {
    let bytes = port.node.status().cluster().shards.iter().map(|shard| shard.bytes).sum();
    lines.add_size_raw_and_human("used_memory", bytes);
    lines.add_size_raw_and_human("used_memory_dataset", bytes);
    // An interpreter holds no data between scripts.
    lines.add_size_raw_and_human("used_memory_lua", 0);
    lines.add("number_of_cached_scripts", port.node.commands().cached_script_count());
    let libraries = port.node.settings().libraries();
    lines.add("number_of_functions", libraries.by_name.values().map(|it| it.functions.len()).sum::<usize>());
    lines.add("number_of_libraries", libraries.by_name.len());
    write_process_memory(lines);
    lines.add_size_raw_and_human("maxmemory", port.node.data_bytes_max().unwrap_or(0));
    lines.add("maxmemory_policy", port.node.settings().eviction_policy());
    lines.add("mem_allocator", "mimalloc");
}

pub(super) fn memory_stats(port: &RedisPortState) -> RedisReply {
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

fn write_persistence_section(Asker { port, .. }: &Asker<'_>, lines: &mut InfoSectionText) {
    // Clients that see it wait and ask again.
    lines.add("loading", u8::from(port.node.status().cluster().map_version == SlotMapEpoch(0)));
    lines.add("async_loading", 0);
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

/// Returns the counts that others read too, so that `CONFIG RESETSTAT` cannot set them back.
pub(super) fn shared_counts(port: &RedisPortState) -> [(&'static str, u64); 7] {
    let removed = port.node.status().removed_key_counts();
    [
        ("total_connections_received", port.clients.connections_ever_accepted()),
        ("rejected_connections", port.connections.rejected_count()),
        ("expired_keys", removed.expired),
        ("expired_subkeys", removed.expired_fields),
        ("evicted_keys", removed.evicted),
        ("total_net_input_bytes", port.traffic.input_bytes.load(Relaxed) as u64),
        ("total_net_output_bytes", port.traffic.output_bytes.load(Relaxed) as u64),
    ]
}

fn write_stats_section(Asker { port, .. }: &Asker<'_>, lines: &mut InfoSectionText) {
    let at_reset = *port.counts_at_reset.lock();
    for ((name, count), earlier) in shared_counts(port).into_iter().zip(at_reset) {
        lines.add(name, count.saturating_sub(earlier));
    }
    let [commands, input_bytes, output_bytes] = port.rates.lock().per_second;
    lines.add("instantaneous_ops_per_sec", commands);
    for (name, bytes) in [("instantaneous_input_kbps", input_bytes), ("instantaneous_output_kbps", output_bytes)] {
        lines.add(name, format_args!("{}.{:02}", bytes >> 10, (bytes % 1_024 * 100) >> 10));
    }
    lines.add("pubsub_channels", port.node.events().local_subscription_count(SubscriptionKind::Channel));
    lines.add("pubsub_patterns", port.node.events().local_subscription_count(SubscriptionKind::Pattern));
    lines.add("pubsubshard_channels", port.node.events().local_subscription_count(SubscriptionKind::ShardChannel));
    // A node neither forks nor migrates keys.
    ["total_forks", "latest_fork_usec", "migrate_cached_sockets"].into_iter().for_each(|name| lines.add(name, 0));
    port.counters.sum().write_stats(port.node.hits().get(), &mut lines.0);
}

fn write_replication_section(Asker { port, .. }: &Asker<'_>, lines: &mut InfoSectionText) {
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

fn write_cpu_section(_: &Asker<'_>, lines: &mut InfoSectionText) {
    let names = ["used_cpu_sys", "used_cpu_user"];
    names.into_iter().zip(cpu_seconds().into_iter().flatten()).for_each(|(name, seconds)| lines.add(name, seconds));
    // A node has no child processes.
    ["used_cpu_sys_children", "used_cpu_user_children"].into_iter().for_each(|name| lines.add(name, "0.000000"));
}

/// Returns the CPU time of this process in the kernel and outside, with six decimal places.
pub(crate) fn cpu_seconds() -> Option<[String; 2]> {
    let usage = sys::process_usage()?;
    Some([usage.system_cpu, usage.user_cpu].map(|time| format!("{}.{:06}", time.as_secs(), time.subsec_micros())))
}

fn write_sentinel_section(Asker { port, .. }: &Asker<'_>, lines: &mut InfoSectionText) {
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
