//! Commands about the node and its cluster: `CLUSTER`, `SLOWLOG`, `LATENCY`, `WAIT`, `TIME`.

use steadfast_codec::types::Slot;
use steadfast_state::commands::args::{NOT_AN_INTEGER, parse_integer};
use steadfast_state::entry::call::CallReply;
use steadfast_state::failure::{Failure, FailureKind};

use super::keyspace;
use crate::resp::cluster::RedisClusterTopology;
use crate::resp::command::CommandFlag::{Admin, Audit};
use crate::resp::command::ConnectionCommandHandler::Immediate;
use crate::resp::command::{CommandInvocation, RespHandlerResult, Subcommand, UNLIMITED_ARGS};
use crate::resp::reply::{count_reply, text_reply, unknown_or_wrong_arity};

#[rustfmt::skip]
pub(super) const LATENCY: &[Subcommand] = &[
    Subcommand("DOCTOR", 0..=0, &[], Immediate(|it| Ok(text_reply(&it.session.port.stats().latency_doctor())))),
    Subcommand("GRAPH", 1..=1, &[], Immediate(|it| it.session.port.stats().latency_graph(&it.args[0]))),
    Subcommand("HISTOGRAM", 0..=UNLIMITED_ARGS, &[], Immediate(|it| Ok(it.session.port.stats().latency_histogram(it.args)))),
    Subcommand("HISTORY", 1..=1, &[], Immediate(|it| Ok(it.session.port.stats().latency_history(&it.args[0])))),
    Subcommand("LATEST", 0..=0, &[], Immediate(|it| Ok(it.session.port.stats().latency_latest()))),
    Subcommand("RESET", 0..=UNLIMITED_ARGS, &[], Immediate(|it| Ok(it.session.port.stats().reset_latency_events(it.args)))),
];

pub(super) const SLOWLOG: &[Subcommand] = &[
    Subcommand("GET", 0..=1, &[], Immediate(|it| it.session.port.stats().handle_slowlog(it.args.first()))),
    Subcommand("LEN", 0..=0, &[], Immediate(|it| Ok(count_reply(it.session.port.stats().slow_log_len())))),
    Subcommand("RESET", 0..=0, &[], Immediate(|it| Ok(it.session.port.stats().reset_slow_log()))),
];

/// The node owns the script cache, and checks the arguments.
pub(super) const SCRIPT: &[Subcommand] = &[
    Subcommand("EXISTS", 0..=UNLIMITED_ARGS, &[], Immediate(script_command)),
    Subcommand("FLUSH", 0..=UNLIMITED_ARGS, &[Admin, Audit("SCRIPT FLUSH")], Immediate(script_command)),
    Subcommand("HELP", 0..=UNLIMITED_ARGS, &[], Immediate(script_command)),
    Subcommand("KILL", 0..=UNLIMITED_ARGS, &[Admin], Immediate(script_command)),
    Subcommand("LOAD", 0..=UNLIMITED_ARGS, &[], Immediate(script_command)),
];

pub(super) fn script_command(it: CommandInvocation<'_>) -> RespHandlerResult {
    it.session.port.node.run_script_command(&it.argv[1..])
}

pub(super) fn role(_: CommandInvocation<'_>) -> RespHandlerResult {
    Ok(CallReply::List(vec![text_reply("master"), CallReply::Integer(0), CallReply::List(Vec::new())]))
}

pub(super) fn time(it: CommandInvocation<'_>) -> RespHandlerResult {
    let ms = it.session.port.node.wall_ms();
    Ok(CallReply::List([ms / 1_000, ms % 1_000 * 1_000].map(|it| text_reply(&it.to_string())).to_vec()))
}

/// Returns at once how many replicas beside the leader have a write on disk when it is acknowledged.
pub(super) fn wait_command(it: CommandInvocation<'_>) -> RespHandlerResult {
    let (timeout, counts) = it.args.split_last().expect("its arity requires one");
    counts.iter().try_for_each(|count| parse_integer(count).map(drop).ok_or(NOT_AN_INTEGER))?;
    if parse_integer(timeout).ok_or("timeout is not an integer or out of range")? < 0 {
        return Err("timeout is negative".into());
    }
    let shards = it.session.port.node.routing_info().shards;
    Ok(count_reply(shards.iter().map(|shard| shard.replicas.len()).min().unwrap_or(0) / 2))
}

pub(super) fn wait_aof(it: CommandInvocation<'_>) -> RespHandlerResult {
    Ok(CallReply::List(vec![CallReply::Integer(1), wait_command(it)?]))
}

pub(super) async fn cluster_command(it: CommandInvocation<'_>) -> RespHandlerResult {
    let (port, node) = (&it.session.port, &it.session.login.node);
    let Some(cluster) = port.cluster else {
        return Err("This instance has cluster support disabled: use the port of --redis-cluster".into());
    };
    let routing = port.node.routing_info();
    let topology = RedisClusterTopology { cluster, routing: &routing };
    Ok(match (it.args[0].to_ascii_uppercase().as_slice(), &it.args[1..]) {
        (b"SLOTS", []) => topology.slots_reply(),
        (b"SHARDS", []) => topology.shards_reply(),
        (b"NODES", []) => text_reply(&topology.format_nodes(port.node.status().member.map(|it| it.1))),
        (b"INFO", []) => text_reply(&topology.cluster_info_text()),
        (b"MYID", []) => match port.node.status().member {
            Some((_, node)) => text_reply(&topology.redis_node_id(node)),
            None => {
                return Err(Failure::new(FailureKind::ClusterDown, "this node belongs to no cluster yet"));
            }
        },
        (b"KEYSLOT", [key]) => CallReply::Integer(Slot::for_key_bytes(key).number().into()),
        (b"COUNTKEYSINSLOT", [slot]) => keyspace::count_in_slot(node, parse_slot(slot)?).await?,
        (b"GETKEYSINSLOT", [slot, count]) => {
            let count = str::from_utf8(count).ok().and_then(|it| it.parse().ok());
            let count = count.ok_or("Invalid number of keys")?;
            keyspace::keys_in_slot(node, parse_slot(slot)?, count).await?
        }
        (other, _) => return Err(unknown_or_wrong_arity(other)),
    })
}

fn parse_slot(text: &[u8]) -> Result<Slot, Failure> {
    let slot = str::from_utf8(text).ok().and_then(|it| it.parse().ok()).and_then(Slot::new);
    slot.ok_or_else(|| "Invalid slot".into())
}
