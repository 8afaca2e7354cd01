//! `WATCH`, `UNWATCH` and `EXEC`.

use std::sync::Arc;

use bytes::Bytes;
use steadfast_state::entry::call::{RedisReply, VERBATIM_PREFIX_BYTES};
use steadfast_state::failure::{Failure, FailureKind};
use tokio::time::Instant;

use super::keyless::{answer_keyless_subcommand, is_keyless_subcommand};
use crate::resp::command::ConnectionCommandHandler::Subscription;
use crate::resp::command::{
    ConnectionCommandContext, ConnectionCommandFlag, ConnectionCommandTable, RespHandlerResult, has_effects,
};
use crate::resp::publish::PendingPublish;
use crate::resp::reply::{report_reply, request_error_reply};
use crate::resp::transaction::is_publish;

const SENT_BEFORE: Failure = Failure::from_static(
    FailureKind::OutcomeUnknown,
    "an earlier attempt with this idempotency key had this command, whose reply is not kept; check its effect",
);

pub(super) async fn watch(
    ConnectionCommandContext { session, args, .. }: ConnectionCommandContext<'_>,
) -> RespHandlerResult {
    if session.transaction.is_open() {
        return Err("WATCH inside MULTI is not allowed".into());
    }
    let deadline = Instant::now() + session.port.timeout_for(&session.client);
    session.transaction.watch(&session.port, (session.db, args), deadline).await.map(|()| RedisReply::Done)
}

pub(super) fn unwatch(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    it.session.transaction.unwatch();
    Ok(RedisReply::Done)
}

/// Runs a transaction, and then its connection commands, putting each reply in position.
pub(super) async fn handle_exec(
    ConnectionCommandContext { session, table, .. }: ConnectionCommandContext<'_>,
) -> RespHandlerResult {
    // The cluster may have been closed since the commands were queued.
    if session.transaction.queued().is_some_and(|(calls, _)| !calls.is_empty())
        && let Err(refusal) = session.port.node.check_reads_served(session.allows_stale_reads)
    {
        return session.transaction.discard().and(Err(refusal.into()));
    }
    session.transaction.turn_messages_into_calls(&session.port.node);
    let audit = Arc::clone(&session.port.authenticator.audit);
    let actor = session.login.actor.clone();
    let audited = session.transaction.take_audited().into_iter();
    let mut changes: Vec<_> =
        audited.map(|(index, name, args)| (index, audit.begin_change(&actor, name.to_owned()), args)).collect();
    let reports = session.transaction.take_reports();
    if let Some(keys) = session.transaction.contested_keys(&session.port) {
        session.port.node.keys().let_waiters_go_first(keys).await;
    }
    let (started, port) = (Instant::now(), &session.port);
    let crosses_shards = session.transaction.crosses_shards(port);
    let node = session.node_for_calls().clone();
    let keyed = session.transaction.with_idempotency_key(&node);
    let executed = session.transaction.exec(port, &node, &session.client).await;
    if crosses_shards {
        port.slow_commands().record_cross_shard_exec(&session.client, port.node.wall_ms(), started.elapsed());
    }
    for (index, change, args) in &mut changes {
        change.detail = Some(std::mem::take(args)).filter(|args| !args.is_empty());
        change.outcome = match &executed {
            Ok(Some((outputs, _))) if !matches!(outputs[*index], RedisReply::Failed(_) | RedisReply::Error(_)) => {
                "applied"
            }
            Err(why) if why.kind() == FailureKind::OutcomeUnknown => "unknown",
            Ok(_) | Err(_) => "not_applied",
        };
    }
    let Some((mut outputs, deferred)) = executed? else { return Ok(RedisReply::NilList) };
    for (index, args) in reports {
        outputs[index] = with_keyspace_section(table.run(session, &args).await, &outputs[index]);
    }
    // The transaction's record does not cover its connection commands.
    let is_first_attempt = match keyed.map(|keyed| (keyed, words_with_effects(table, &deferred))) {
        Some(((node, first_key), words)) if !words.is_empty() => {
            node.is_first_attempt(&words, first_key, session.port.deadline()).await
        }
        Some(_) | None => Ok(true),
    };
    let mut published = Vec::new();
    let mut replies = Vec::with_capacity(outputs.len() + deferred.len());
    let mut outputs = outputs.into_iter();
    for (position, args) in deferred {
        replies.extend(outputs.by_ref().take(position - replies.len()));
        if is_first_attempt != Ok(true) && is_seen_by_others(table, &args) {
            replies.push(match &is_first_attempt {
                Ok(_) if is_publish(&args) => RedisReply::Integer(0),
                Ok(_) => SENT_BEFORE.into(),
                Err(error) => request_error_reply(error).into(),
            });
            continue;
        }
        if is_publish(&args) {
            published.push((position, PendingPublish::send(table, session, &args).await));
            replies.push(RedisReply::Nil);
            continue;
        }
        if table.find_by_name(&args[0]).is_some_and(|it| it.has_flag(ConnectionCommandFlag::ModifiesTransaction)) {
            replies.push(RedisReply::Done);
            continue;
        }
        // Rights may have changed since it was queued.
        let reply = match table.check_acl_for_command(session, &args) {
            Ok(()) if is_keyless_subcommand(&args) => answer_keyless_subcommand(&session.port, &args),
            Ok(()) if let Some(Subscription(command)) = table.find_by_name(&args[0]).map(|it| it.handler) => {
                session.subscriptions.unsubscribe_in_transaction(command, &args[1..])
            }
            Ok(()) => table.run(session, &args).await,
            Err(why) => why.into(),
        };
        replies.push(reply);
    }
    replies.extend(outputs);
    for (position, pending) in published {
        replies[position] = pending.reply().await;
    }
    Ok(RedisReply::List(replies))
}

fn is_seen_by_others(table: ConnectionCommandTable, args: &[Bytes]) -> bool {
    table.find_by_name(&args[0]).is_some_and(|command| has_effects(command, args))
}

fn words_with_effects(table: ConnectionCommandTable, deferred: &[(usize, Vec<Bytes>)]) -> Vec<Bytes> {
    deferred.iter().map(|(_, args)| args).filter(|args| is_seen_by_others(table, args)).flatten().cloned().collect()
}

/// Replaces the last section of the node's `INFO`, about keys, by what the shard had at its place in a transaction.
fn with_keyspace_section(of_node: RedisReply, of_shard: &RedisReply) -> RedisReply {
    const HEADING: &str = "# Keyspace\r\n";
    let (RedisReply::Verbatim(node), RedisReply::Bytes(shard)) = (&of_node, of_shard) else { return of_node };
    let node = String::from_utf8_lossy(&node[VERBATIM_PREFIX_BYTES..]);
    let shard = String::from_utf8_lossy(shard);
    let parts = node.split_once(HEADING).zip(shard.split_once(HEADING));
    let ((before, _), (_, dbs)) = parts.expect("both were asked for it");
    report_reply(&[before, HEADING, dbs].concat())
}
