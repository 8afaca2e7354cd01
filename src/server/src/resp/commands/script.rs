//! `SCRIPT`: the cluster's script cache.

use steadfast_state::entry::call::RedisReply;

use super::introspection::help_or_unknown_subcommand;
use crate::resp::command::ConnectionCommandFlag::{Admin, Audit};
use crate::resp::command::ConnectionCommandHandler::{Async, Immediate};
use crate::resp::command::{
    ConnectionCommandContext, RedisSubcommandSpec, RespHandlerResult, UNLIMITED_ARGS, is_keyword,
};

#[rustfmt::skip]
pub(super) const SUBCOMMANDS: &[RedisSubcommandSpec] = &[
    RedisSubcommandSpec("EXISTS", 1..=UNLIMITED_ARGS, &[], Async(|it| Box::pin(script_exists(it)))),
    RedisSubcommandSpec("FLUSH", 0..=UNLIMITED_ARGS, &[Admin, Audit("SCRIPT FLUSH")], Async(|it| Box::pin(script_flush(it)))),
    RedisSubcommandSpec("HELP", 0..=0, &[], Immediate(|it| help_or_unknown_subcommand(ConnectionCommandContext { args: &it.argv[1..], ..it }))),
    RedisSubcommandSpec("KILL", 0..=0, &[Admin], Async(|it| Box::pin(script_kill(it)))),
    RedisSubcommandSpec("LOAD", 1..=1, &[], Async(|it| Box::pin(script_load(it)))),
];

async fn script_exists(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let node = &it.session.port.node;
    node.commands().fetch_scripts(it.args).await;
    Ok(RedisReply::List(
        it.args.iter().map(|hash| RedisReply::Integer(node.commands().has_script(hash).into())).collect(),
    ))
}

async fn script_flush(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    if 1 < it.args.len() || !it.args.iter().all(|arg| is_keyword(arg, "SYNC") || is_keyword(arg, "ASYNC")) {
        return Err("SCRIPT FLUSH only support SYNC|ASYNC option".into());
    }
    it.session.port.node.commands().flush_scripts().await;
    Ok(RedisReply::Done)
}

pub(super) async fn script_kill(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    it.session.port.node.commands().kill_scripts().await.map(|()| RedisReply::Done)
}

async fn script_load(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    it.session.port.node.commands().load_script(&it.args[0]).await.map(RedisReply::Bytes)
}
