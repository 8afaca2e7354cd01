//! Commands about the node and its cluster: `CLUSTER`, `SLOWLOG`, `LATENCY`, `WAIT`, `TIME`.

use steadfast_codec::types::Slot;
use steadfast_state::commands::args::{NOT_AN_INTEGER, integer};
use steadfast_state::entry::call::Output;
use steadfast_state::failure::{Failure, FailureKind};

use super::keyspace;
use crate::resp::cluster::Topology;
use crate::resp::command::CommandFlag::{Admin, Audit};
use crate::resp::command::CommandHandler::Now;
use crate::resp::command::{HandlerResult, Invocation, MANY, Subcommand};
use crate::resp::reply::{count, text, unknown_or_wrong_arity};

#[rustfmt::skip]
pub(super) const LATENCY: &[Subcommand] = &[
    Subcommand("DOCTOR", 0..=0, &[], Now(|it| Ok(text(&it.session.port.stats().diagnosis())))),
    Subcommand("GRAPH", 1..=1, &[], Now(|it| it.session.port.stats().graph(&it.args[0]))),
    Subcommand("HISTOGRAM", 0..=MANY, &[], Now(|it| Ok(it.session.port.stats().histograms(it.args)))),
    Subcommand("HISTORY", 1..=1, &[], Now(|it| Ok(it.session.port.stats().spikes(&it.args[0])))),
    Subcommand("LATEST", 0..=0, &[], Now(|it| Ok(it.session.port.stats().latest_spike()))),
    Subcommand("RESET", 0..=MANY, &[], Now(|it| Ok(it.session.port.stats().reset_spikes(it.args)))),
];

pub(super) const SLOWLOG: &[Subcommand] = &[
    Subcommand("GET", 0..=1, &[], Now(|it| it.session.port.stats().slow_log(it.args.first()))),
    Subcommand("LEN", 0..=0, &[], Now(|it| Ok(count(it.session.port.stats().slow_log_len())))),
    Subcommand("RESET", 0..=0, &[], Now(|it| Ok(it.session.port.stats().reset_slow_log()))),
];

/// The node owns the script cache, and checks the arguments.
pub(super) const SCRIPT: &[Subcommand] = &[
    Subcommand("EXISTS", 0..=MANY, &[], Now(script)),
    Subcommand("FLUSH", 0..=MANY, &[Admin, Audit("SCRIPT FLUSH")], Now(script)),
    Subcommand("HELP", 0..=MANY, &[], Now(script)),
    Subcommand("KILL", 0..=MANY, &[Admin], Now(script)),
    Subcommand("LOAD", 0..=MANY, &[], Now(script)),
];

pub(super) fn script(it: Invocation<'_>) -> HandlerResult {
    it.session.port.node.script(&it.words[1..])
}

pub(super) fn role(_: Invocation<'_>) -> HandlerResult {
    Ok(Output::List(vec![text("master"), Output::Integer(0), Output::List(Vec::new())]))
}

pub(super) fn time(it: Invocation<'_>) -> HandlerResult {
    let ms = it.session.port.node.wall_ms();
    Ok(Output::List([ms / 1_000, ms % 1_000 * 1_000].map(|it| text(&it.to_string())).to_vec()))
}

/// Returns at once how many replicas beside the leader have a write on disk when it is acknowledged.
pub(super) fn wait(it: Invocation<'_>) -> HandlerResult {
    let (timeout, counts) = it.args.split_last().expect("its arity requires one");
    counts.iter().try_for_each(|count| integer(count).map(drop).ok_or(NOT_AN_INTEGER))?;
    if integer(timeout).ok_or("timeout is not an integer or out of range")? < 0 {
        return Err("timeout is negative".into());
    }
    let shards = it.session.port.node.routing().shards;
    Ok(count(shards.iter().map(|shard| shard.replicas.len()).min().unwrap_or(0) / 2))
}

pub(super) fn wait_aof(it: Invocation<'_>) -> HandlerResult {
    Ok(Output::List(vec![Output::Integer(1), wait(it)?]))
}

pub(super) async fn cluster(it: Invocation<'_>) -> HandlerResult {
    let (port, node) = (&it.session.port, &it.session.login.node);
    let Some(cluster) = port.cluster else {
        return Err(
            "This instance has cluster support disabled: use the port of --redis-cluster".into()
        );
    };
    let routing = port.node.routing();
    let topology = Topology { cluster, routing: &routing };
    Ok(match (it.args[0].to_ascii_uppercase().as_slice(), &it.args[1..]) {
        (b"SLOTS", []) => topology.slots(),
        (b"SHARDS", []) => topology.shards(),
        (b"NODES", []) => text(&topology.nodes(port.node.status().member.map(|it| it.1))),
        (b"INFO", []) => text(&topology.info()),
        (b"MYID", []) => match port.node.status().member {
            Some((_, node)) => text(&topology.id(node)),
            None => {
                return Err(Failure::new(
                    FailureKind::ClusterDown,
                    "this node belongs to no cluster yet",
                ));
            }
        },
        (b"KEYSLOT", [key]) => Output::Integer(Slot::of_bytes(key).number().into()),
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
