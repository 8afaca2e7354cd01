//! `PUBLISH` and `PUBSUB`. The latter answers as if only the caller's channels existed.

use bytes::Bytes;
use steadfast_raft::service::Node;
use steadfast_raft::service::pubsub::SubscriptionKind::{self, Channel, Pattern, ShardChannel};
use steadfast_state::entry::call::CallReply;
use steadfast_state::failure::Failure;

use crate::resp::command::ConnectionCommandHandler::Async;
use crate::resp::command::{CommandInvocation, RespHandlerResult, Subcommand, UNLIMITED_ARGS};
use crate::resp::reply::count_reply;

#[rustfmt::skip]
pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand("CHANNELS", 0..=1, &[], Async(|it| Box::pin(list_channels(it, Channel)))),
    Subcommand("NUMPAT", 0..=0, &[], Async(|it| Box::pin(count_patterns(it)))),
    Subcommand("NUMSUB", 0..=UNLIMITED_ARGS, &[], Async(|it| Box::pin(count_subscribers(it, Channel)))),
    Subcommand("SHARDCHANNELS", 0..=1, &[], Async(|it| Box::pin(list_channels(it, ShardChannel)))),
    Subcommand("SHARDNUMSUB", 0..=UNLIMITED_ARGS, &[], Async(|it| Box::pin(count_subscribers(it, ShardChannel)))),
];

pub(super) async fn publish(it: CommandInvocation<'_>, to: SubscriptionKind) -> RespHandlerResult {
    let published = it.session.port.node.publish(to, &it.args[0], &it.args[1]).await;
    published.map(count_reply).map_err(|error| error.to_string().into())
}

async fn list_channels(it: CommandInvocation<'_>, interest: SubscriptionKind) -> RespHandlerResult {
    let (node, pattern) = (&it.session.login.node, it.args.first().map_or(&b"*"[..], |it| it));
    let is_visible = channel_visibility_filter(node)?;
    let names = node.subscribed_names(interest, pattern).await;
    Ok(CallReply::List(names.into_iter().filter(is_visible).map(CallReply::Bytes).collect()))
}

async fn count_patterns(it: CommandInvocation<'_>) -> RespHandlerResult {
    let node = &it.session.login.node;
    let is_visible = channel_visibility_filter(node)?;
    Ok(count_reply(node.subscribed_names(Pattern, b"*").await.into_iter().filter(is_visible).count()))
}

async fn count_subscribers(it: CommandInvocation<'_>, interest: SubscriptionKind) -> RespHandlerResult {
    let node = &it.session.login.node;
    let is_visible = channel_visibility_filter(node)?;
    let counts = it.args.iter().zip(node.subscriber_counts(interest, it.args).await);
    let pairs = counts.flat_map(|(name, subscribers)| {
        [CallReply::Bytes(name.clone()), count_reply(if is_visible(name) { subscribers } else { 0 })]
    });
    Ok(CallReply::List(pairs.collect()))
}

/// Returns a test of whether the caller may know of a channel.
fn channel_visibility_filter(node: &Node) -> Result<impl Fn(&Bytes) -> bool + use<>, Failure> {
    let rights = node.caller_rights()?;
    Ok(move |name: &Bytes| rights.as_ref().is_none_or(|it| it.may_receive(name, b"")))
}
