//! `PUBLISH` and `PUBSUB`. The latter answers as if only the caller's channels existed.

use bytes::Bytes;
use steadfast_raft::service::Node;
use steadfast_raft::service::pubsub::Interest::{self, Channel, Pattern, ShardChannel};
use steadfast_state::entry::call::Output;
use steadfast_state::failure::Failure;

use crate::resp::command::CommandHandler::Async;
use crate::resp::command::{HandlerResult, Invocation, MANY, Subcommand};
use crate::resp::reply::count;

#[rustfmt::skip]
pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand("CHANNELS", 0..=1, &[], Async(|it| Box::pin(channels(it, Channel)))),
    Subcommand("NUMPAT", 0..=0, &[], Async(|it| Box::pin(count_patterns(it)))),
    Subcommand("NUMSUB", 0..=MANY, &[], Async(|it| Box::pin(count_subscribers(it, Channel)))),
    Subcommand("SHARDCHANNELS", 0..=1, &[], Async(|it| Box::pin(channels(it, ShardChannel)))),
    Subcommand("SHARDNUMSUB", 0..=MANY, &[], Async(|it| Box::pin(count_subscribers(it, ShardChannel)))),
];

pub(super) async fn publish(it: Invocation<'_>, to: Interest) -> HandlerResult {
    let published = it.session.port.node.publish(to, &it.args[0], &it.args[1]).await;
    published.map(count).map_err(|error| error.to_string().into())
}

async fn channels(it: Invocation<'_>, interest: Interest) -> HandlerResult {
    let (node, pattern) = (&it.session.login.node, it.args.first().map_or(&b"*"[..], |it| it));
    let is_visible = visibility(node)?;
    let names = node.listened(interest, pattern).await;
    Ok(Output::List(names.into_iter().filter(is_visible).map(Output::Bytes).collect()))
}

async fn count_patterns(it: Invocation<'_>) -> HandlerResult {
    let node = &it.session.login.node;
    let is_visible = visibility(node)?;
    Ok(count(node.listened(Pattern, b"*").await.into_iter().filter(is_visible).count()))
}

async fn count_subscribers(it: Invocation<'_>, interest: Interest) -> HandlerResult {
    let node = &it.session.login.node;
    let is_visible = visibility(node)?;
    let counts = it.args.iter().zip(node.listeners(interest, it.args).await);
    let pairs = counts.flat_map(|(name, subscribers)| {
        [Output::Bytes(name.clone()), count(if is_visible(name) { subscribers } else { 0 })]
    });
    Ok(Output::List(pairs.collect()))
}

/// Returns a test of whether the caller may know of a channel.
fn visibility(node: &Node) -> Result<impl Fn(&Bytes) -> bool + use<>, Failure> {
    let rights = node.rights()?;
    Ok(move |name: &Bytes| rights.as_ref().is_none_or(|it| it.may_receive(name, b"")))
}
