//! `WATCH`, `UNWATCH` and `EXEC`.

use steadfast_state::entry::call::RedisReply;

use crate::resp::command::{ConnectionCommandContext, RespHandlerResult};
use crate::resp::publish::{PendingPublish, is_publish};

pub(super) async fn watch(
    ConnectionCommandContext { session, args, .. }: ConnectionCommandContext<'_>,
) -> RespHandlerResult {
    if session.transaction.is_open() {
        return Err("WATCH inside MULTI is not allowed".into());
    }
    session.transaction.watch(&session.port, session.db, args).await.map(|()| RedisReply::Done)
}

pub(super) fn unwatch(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    it.session.transaction.unwatch();
    Ok(RedisReply::Done)
}

/// Runs a transaction, and then its connection commands, putting each reply in position.
pub(super) async fn handle_exec(
    ConnectionCommandContext { session, table, .. }: ConnectionCommandContext<'_>,
) -> RespHandlerResult {
    let executed = session.transaction.exec(&session.port, &session.login.node).await?;
    let Some((mut outputs, deferred)) = executed else { return Ok(RedisReply::NilList) };
    let mut published = Vec::new();
    for (position, args) in deferred {
        if is_publish(&args) {
            published.push((position, PendingPublish::send(table, session, &args).await));
            outputs.insert(position, RedisReply::Nil);
            continue;
        }
        // Rights may have changed since it was queued.
        let reply = match table.check_acl_for_command(session, &args) {
            Ok(()) => table.run(session, &args).await,
            Err(why) => why.into(),
        };
        outputs.insert(position, reply);
    }
    for (position, pending) in published {
        outputs[position] = pending.reply().await;
    }
    Ok(RedisReply::List(outputs))
}
