//! `SENTINEL`: the subcommands with which clients find a node. All values are text, as in Redis Sentinel.

use steadfast_codec::types::NodeId;
use steadfast_raft::node::api::RedisNode;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::Failure;

use super::info::replication_offset;
use crate::resp::cluster::redis_node_id;
use crate::resp::command::ConnectionCommandHandler::{Async, Immediate};
use crate::resp::command::{ConnectionCommandContext, RedisSubcommandSpec, RespHandlerResult};
use crate::resp::port::RedisPortState;
use crate::resp::reply::text_reply;
use crate::resp::sentinel::{Sentinel, SentinelInstance, SentinelView};

#[rustfmt::skip]
pub(super) const SUBCOMMANDS: &[RedisSubcommandSpec] = &[
    RedisSubcommandSpec("CKQUORUM", 1..=1, &[], Async(|it| Box::pin(check_quorum(it)))),
    RedisSubcommandSpec("GET-MASTER-ADDR-BY-NAME", 1..=1, &[], Async(|it| Box::pin(master_address(it)))),
    RedisSubcommandSpec("MASTER", 1..=1, &[], Async(|it| Box::pin(master(it)))),
    RedisSubcommandSpec("MASTERS", 0..=0, &[], Async(|it| Box::pin(masters(it)))),
    RedisSubcommandSpec("MYID", 0..=0, &[], Immediate(my_id)),
    RedisSubcommandSpec("REPLICAS", 1..=1, &[], Async(|it| Box::pin(replicas(it)))),
    RedisSubcommandSpec("SENTINELS", 1..=1, &[], Async(|it| Box::pin(sentinels(it)))),
    RedisSubcommandSpec("SLAVES", 1..=1, &[], Async(|it| Box::pin(replicas(it)))),
];

const NO_QUORUM: Failure =
    Failure::custom("NOQUORUM this node cannot reach a quorum or the master, so it names none; ask another node");

fn sentinel_of(port: &RedisPortState) -> Result<&Sentinel, Failure> {
    port.sentinel.as_deref().ok_or_else(|| "Sentinel is not served to cluster clients: use the port of --redis".into())
}

/// Returns this node's Sentinel view and the master in it, if `name` is the master's name.
async fn named_master(port: &RedisPortState, name: &[u8]) -> Result<(SentinelView, SentinelInstance), Failure> {
    let sentinel = sentinel_of(port)?;
    if name != sentinel.name.as_bytes() {
        return Err(format!("No such master with that name: sentinel_name is '{}'", sentinel.name).into());
    }
    let view = sentinel.view_for_client().await;
    let master = view.master.clone().ok_or(NO_QUORUM)?;
    Ok((view, master))
}

async fn check_quorum(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let up = named_master(&it.session.port, &it.args[0]).await?.0.instances.iter().filter(|it| it.is_up).count();
    Ok(RedisReply::Status(format!("OK {up} usable Sentinels").into()))
}

async fn master_address(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let sentinel = sentinel_of(&it.session.port)?;
    let master = sentinel.view_for_client().await.master.filter(|_| it.args[0] == sentinel.name);
    Ok(master.map_or(RedisReply::NilList, |it| {
        RedisReply::List(vec![text_reply(&it.host), text_reply(&it.port.to_string())])
    }))
}

async fn master(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let (view, master) = named_master(&it.session.port, &it.args[0]).await?;
    describe_master(&it.session.port, &view, &master)
}

async fn masters(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let view = sentinel_of(&it.session.port)?.view_for_client().await;
    let described = view.master.iter().map(|master| describe_master(&it.session.port, &view, master));
    described.collect::<Result<_, _>>().map(RedisReply::List)
}

fn my_id(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let (cluster, node) =
        it.session.port.node.status().cluster().member.ok_or("this node belongs to no cluster yet")?;
    Ok(text_reply(&redis_node_id(Some(cluster), node)))
}

async fn replicas(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let (view, master) = named_master(&it.session.port, &it.args[0]).await?;
    let (port, offset) = (&it.session.port, replication_offset(&it.session.port));
    let described = view.instances.iter().filter(|it| **it != master).map(|replica| {
        let more = [
            ("master-link-down-time", if replica.is_up { 0 } else { silence_ms(port, replica) }.to_string()),
            ("master-link-status", if replica.is_up { "ok" } else { "err" }.to_owned()),
            ("master-host", master.host.clone()),
            ("master-port", master.port.to_string()),
            ("slave-priority", "100".to_owned()),
            // Every node serves the latest data, so none is behind another.
            ("slave-repl-offset", offset.to_string()),
            ("replica-announced", "1".to_owned()),
        ];
        describe(port, replica, "slave", &format!("{}:{}", replica.host, replica.port), &more)
    });
    Ok(RedisReply::List(described.collect()))
}

async fn sentinels(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let (port, (view, _)) = (&it.session.port, named_master(&it.session.port, &it.args[0]).await?);
    let others = view.instances.iter().filter(|it| !it.is_local);
    let nodes = port.node.status().redis_nodes();
    let offset_of = |node: NodeId| nodes.iter().find(|it| it.node == node)?.sentinel_offset;
    // Without a Sentinel port here, clients use the Redis ports. A node that has not told its offset most likely has the same.
    let own_offset = offset_of(port.node.id()).filter(|offset| *offset != 0);
    let described = others.map(|other| {
        let more = [
            ("last-hello-message", silence_ms(port, other).to_string()),
            ("voted-leader", "?".to_owned()),
            ("voted-leader-epoch", "0".to_owned()),
        ];
        let offset = own_offset.map_or(0, |own| offset_of(other.node).unwrap_or(own));
        let sentinel = SentinelInstance { port: other.port.wrapping_add(offset), ..other.clone() };
        describe(port, &sentinel, "sentinel", &redis_node_id(port.node.cluster_id(), other.node), &more)
    });
    Ok(RedisReply::List(described.collect()))
}

fn describe_master(port: &RedisPortState, view: &SentinelView, master: &SentinelInstance) -> RespHandlerResult {
    let others = (view.instances.len() - 1).to_string();
    let more = [
        ("config-epoch", view.epoch.to_string()),
        ("num-slaves", others.clone()),
        ("num-other-sentinels", others),
        ("quorum", view.quorum.to_string()),
        ("failover-timeout", sentinel_of(port)?.majority.unconfirmed_max().as_millis().to_string()),
        ("parallel-syncs", "1".to_owned()),
    ];
    Ok(describe(port, master, "master", &sentinel_of(port)?.name, &more))
}

fn describe(
    port: &RedisPortState,
    instance: &SentinelInstance,
    role: &str,
    name: &str,
    more: &[(&str, String)],
) -> RedisReply {
    let silence_ms = silence_ms(port, instance).to_string();
    let fields = [
        ("name", name.to_owned()),
        ("ip", instance.host.clone()),
        ("port", instance.port.to_string()),
        ("runid", redis_node_id(port.node.cluster_id(), instance.node)),
        ("flags", if instance.is_up { role.to_owned() } else { format!("s_down,{role},disconnected") }),
        ("link-pending-commands", "0".to_owned()),
        ("link-refcount", "1".to_owned()),
        ("last-ping-sent", "0".to_owned()),
        ("last-ok-ping-reply", silence_ms.clone()),
        ("last-ping-reply", silence_ms.clone()),
        ("down-after-milliseconds", RedisNode::UP_SILENCE_MAX.as_millis().to_string()),
    ];
    let of_servers = [
        ("info-refresh", silence_ms),
        ("role-reported", role.to_owned()),
        ("role-reported-time", port.began.elapsed().as_millis().to_string()),
    ];
    let fields = fields.iter().chain(of_servers.iter().filter(|_| role != "sentinel")).chain(more);
    RedisReply::Map(fields.map(|(name, value)| (text_reply(name), text_reply(value))).collect())
}

/// Returns for how long this node has not heard from another.
fn silence_ms(port: &RedisPortState, instance: &SentinelInstance) -> u128 {
    let heard = port.node.status().redis_nodes().into_iter().find(|it| it.node == instance.node);
    heard.and_then(|it| it.heard_ms_ago).map_or_else(|| port.began.elapsed().as_millis(), u128::from)
}
