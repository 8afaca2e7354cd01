//! `PUBLISH` and `PUBSUB`. The latter answers as if only the caller's channels existed.

use bytes::Bytes;
use steadfast_service::Node;
use steadfast_service::events::pubsub::SubscriptionKind::{self, Channel, Pattern, ShardChannel};
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::Failure;

use crate::resp::command::ConnectionCommandHandler::Async;
use crate::resp::command::{ConnectionCommandContext, RedisSubcommandSpec, RespHandlerResult, UNLIMITED_ARGS};
use crate::resp::publish::PendingPublish;
use crate::resp::reply::count_reply;

#[rustfmt::skip]
pub(super) const SUBCOMMANDS: &[RedisSubcommandSpec] = &[
    RedisSubcommandSpec("CHANNELS", 0..=1, &[], Async(|it| Box::pin(list_channels(it, Channel)))),
    RedisSubcommandSpec("NUMPAT", 0..=0, &[], Async(|it| Box::pin(count_patterns(it)))),
    RedisSubcommandSpec("NUMSUB", 0..=UNLIMITED_ARGS, &[], Async(|it| Box::pin(count_subscribers(it, Channel)))),
    RedisSubcommandSpec("SHARDCHANNELS", 0..=1, &[], Async(|it| Box::pin(list_channels(it, ShardChannel)))),
    RedisSubcommandSpec("SHARDNUMSUB", 0..=UNLIMITED_ARGS, &[], Async(|it| Box::pin(count_subscribers(it, ShardChannel)))),
];

pub(super) async fn publish(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    Ok(PendingPublish::send(it.table, it.session, it.argv).await.reply().await)
}

async fn list_channels(it: ConnectionCommandContext<'_>, interest: SubscriptionKind) -> RespHandlerResult {
    let node = &it.session.login.node;
    let pattern = it.args.first().map_or(&b"*"[..], |it| it);
    let is_visible = channel_visibility_filter(node)?;
    let names = node.events().cluster_active_channels(interest, pattern).await;
    Ok(RedisReply::List(names.into_iter().filter(is_visible).map(RedisReply::Bytes).collect()))
}

async fn count_patterns(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let node = &it.session.login.node;
    let is_visible = channel_visibility_filter(node)?;
    Ok(count_reply(node.events().cluster_active_channels(Pattern, b"*").await.into_iter().filter(is_visible).count()))
}

async fn count_subscribers(it: ConnectionCommandContext<'_>, interest: SubscriptionKind) -> RespHandlerResult {
    let node = &it.session.login.node;
    let is_visible = channel_visibility_filter(node)?;
    let counts = it.args.iter().zip(node.events().cluster_subscriber_counts(interest, it.args).await);
    let pairs = counts.flat_map(|(name, subscribers)| {
        [RedisReply::Bytes(name.clone()), count_reply(if is_visible(name) { subscribers } else { 0 })]
    });
    Ok(RedisReply::List(pairs.collect()))
}

/// Returns a test of whether the caller may know of a channel.
fn channel_visibility_filter(node: &Node) -> Result<impl Fn(&Bytes) -> bool + use<>, Failure> {
    let rights = node.caller_rights_if_restricted()?;
    Ok(move |name: &Bytes| rights.as_ref().is_none_or(|it| it.may_receive(name, b"")))
}
