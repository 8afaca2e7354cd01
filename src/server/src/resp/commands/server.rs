//! Commands about the node and its cluster: `CLUSTER`, `SLOWLOG`, `LATENCY`, `MONITOR`, `WAIT`, `TIME`.

use std::time::Duration;

use steadfast_codec::types::Slot;
use steadfast_state::commands::args::{SYNTAX_ERROR, truncate_for_error};
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::{Failure, FailureKind};
use tokio::time::timeout;

use super::introspection::help_reply;
use super::keyspace;
use crate::resp::cluster::{RedisClusterTopology, RedisRole, redis_node_id};
use crate::resp::command::ConnectionCommandHandler::Immediate;
use crate::resp::command::{
    ConnectionCommandContext, RedisSubcommandSpec, RespHandlerResult, UNLIMITED_ARGS, is_keyword,
};
use crate::resp::reply::{count_reply, report_reply, text_reply, unknown_or_wrong_arity};

/// Below the two seconds after which Jedis gives up on a reply.
const FIRST_GROUPS_WAIT_MAX: Duration = Duration::from_millis(1_500);

#[rustfmt::skip]
pub(super) const LATENCY: &[RedisSubcommandSpec] = &[
    RedisSubcommandSpec("DOCTOR", 0..=0, &[], Immediate(|it| Ok(report_reply(&it.session.port.slow_commands().latency_doctor())))),
    RedisSubcommandSpec("GRAPH", 1..=1, &[], Immediate(|it| it.session.port.slow_commands().latency_graph(&it.args[0]))),
    RedisSubcommandSpec("HISTOGRAM", 0..=UNLIMITED_ARGS, &[], Immediate(|it| Ok(it.session.port.counters.sum().latency_histogram(it.args)))),
    RedisSubcommandSpec("HISTORY", 1..=1, &[], Immediate(|it| Ok(it.session.port.slow_commands().latency_history(&it.args[0])))),
    RedisSubcommandSpec("LATEST", 0..=0, &[], Immediate(|it| Ok(it.session.port.slow_commands().latency_latest()))),
    RedisSubcommandSpec("RESET", 0..=UNLIMITED_ARGS, &[], Immediate(|it| Ok(it.session.port.slow_commands().reset_latency_events(it.args)))),
];

pub(super) const SLOWLOG: &[RedisSubcommandSpec] = &[
    RedisSubcommandSpec(
        "GET",
        0..=1,
        &[],
        Immediate(|it| it.session.port.slow_commands().slowlog_get_reply(it.args.first())),
    ),
    RedisSubcommandSpec(
        "LEN",
        0..=0,
        &[],
        Immediate(|it| Ok(count_reply(it.session.port.slow_commands().slow_log_len()))),
    ),
    RedisSubcommandSpec("RESET", 0..=0, &[], Immediate(|it| Ok(it.session.port.slow_commands().reset_slow_log()))),
];

pub(super) fn role(ConnectionCommandContext { session, .. }: ConnectionCommandContext<'_>) -> RespHandlerResult {
    if let Some(sentinel) = session.port.sentinel.as_ref().filter(|_| session.is_sentinel) {
        return Ok(RedisReply::List(vec![text_reply("sentinel"), RedisReply::List(vec![text_reply(&sentinel.name)])]));
    }
    let offset = RedisReply::Integer(0);
    Ok(RedisReply::List(match session.port.role() {
        RedisRole::Master { replicas } => {
            let replicas = replicas
                .iter()
                .map(|it| RedisReply::List([&it.host, &it.port.to_string(), "0"].map(text_reply).into()));
            vec![text_reply("master"), offset, RedisReply::List(replicas.collect())]
        }
        RedisRole::Replica { master } => {
            let port = RedisReply::Integer(master.port.into());
            vec![text_reply("slave"), text_reply(&master.host), port, text_reply("connected"), offset]
        }
    }))
}

pub(super) const MODULE: &[RedisSubcommandSpec] =
    &[RedisSubcommandSpec("LIST", 0..=0, &[], Immediate(|_| Ok(RedisReply::List(Vec::new()))))];

pub(super) fn monitor(ConnectionCommandContext { session, .. }: ConnectionCommandContext<'_>) -> RespHandlerResult {
    if session.monitor.is_none() {
        session.monitor = Some(session.port.monitors.register(&session.client)?);
    }
    Ok(RedisReply::Done)
}

pub(super) fn time(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let ms = it.session.port.node.wall_ms();
    Ok(RedisReply::List([ms / 1_000, ms % 1_000 * 1_000].map(|it| text_reply(&it.to_string())).to_vec()))
}

/// Returns at once how many replicas beside the leader have a write on disk when it is acknowledged.
pub(super) fn wait_reply_from_quorum_size(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    it.session.port.node.commands().script_host().wait(it.args)
}

pub(super) fn waitaof_reply_from_quorum_size(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    it.session.port.node.commands().script_host().wait_for_disks(it.args)
}

pub(super) async fn cluster_command(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let (port, node) = (&it.session.port, &it.session.login.node);
    if !port.is_for_cluster_clients {
        return Err("This instance has cluster support disabled: use the port of --redis-cluster".into());
    }
    // A new cluster is about to record its groups, and a client would keep the provisional ones.
    let is_about_map = ["SLOTS", "SHARDS", "NODES"].iter().any(|name| is_keyword(&it.args[0], name));
    if is_about_map && port.awaits_groups() && node.cluster_id().is_some() {
        drop(timeout(FIRST_GROUPS_WAIT_MAX, node.wait_for_regrouping(0)).await);
    }
    let topology = RedisClusterTopology::new(&port.node);
    Ok(match (it.args[0].to_ascii_uppercase().as_slice(), &it.args[1..]) {
        (b"SLOTS", []) => topology.slots_reply(),
        (b"SHARDS", []) => topology.shards_reply(),
        (b"NODES", []) => report_reply(&topology.format_nodes()),
        (b"REPLICAS" | b"SLAVES", [master]) => topology.replicas_reply(master),
        (b"INFO", []) => report_reply(&topology.cluster_info_text()),
        (b"HELP", []) => help_reply(it.command.name, it.command.synopsis),
        (b"MYID", []) => match port.node.status().cluster().member {
            Some((_, node)) => text_reply(&redis_node_id(port.node.cluster_id(), node)),
            None => {
                return Err(Failure::new(FailureKind::ClusterDown, "this node belongs to no cluster yet"));
            }
        },
        (b"KEYSLOT", [key]) => RedisReply::Integer(Slot::for_key_bytes(key).number().into()),
        (b"COUNTKEYSINSLOT" | b"GETKEYSINSLOT", _)
            if let Err(why) = node.check_reads_served(it.session.allows_stale_reads) =>
        {
            return Err(why.into());
        }
        (b"COUNTKEYSINSLOT", [slot]) => keyspace::count_in_slot(node, it.session.db, parse_slot(slot)?).await?,
        (b"GETKEYSINSLOT", [slot, count]) => {
            let count = str::from_utf8(count).ok().and_then(|it| it.parse().ok());
            let count = count.ok_or("Invalid number of keys")?;
            keyspace::keys_in_slot(node, it.session.db, parse_slot(slot)?, count).await?
        }
        (other, _) => return Err(unknown_or_wrong_arity(other)),
    })
}

fn parse_slot(text: &[u8]) -> Result<Slot, Failure> {
    let slot = str::from_utf8(text).ok().and_then(|it| it.parse().ok()).and_then(Slot::new);
    slot.ok_or_else(|| "Invalid slot".into())
}

/// Takes the options that precede `SYNC`.
pub(super) fn configure_transfer(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let (options, []) = it.args.as_chunks() else { return Err(SYNTAX_ERROR) };
    for [option, value] in options {
        match &option.to_ascii_lowercase()[..] {
            b"capa" => {}
            b"rdb-only" => it.session.wants_rdb_only = *value == "1",
            _ => return Err(format!("Unrecognized REPLCONF option: {}", truncate_for_error(option)).into()),
        }
    }
    Ok(RedisReply::Done)
}

/// Admits a `SYNC`, whose [reply](crate::resp::rdb) the connection then streams.
pub(super) fn check_sync(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    // A replica would load the file, and then wait in vain for changes.
    const NO_REPLICAS: &str =
        "no Redis can replicate this cluster; `redis-cli --rdb FILE`, of 6.2 or later, takes a copy";
    if it.session.wants_rdb_only { Ok(RedisReply::Done) } else { Err(NO_REPLICAS.into()) }
}
