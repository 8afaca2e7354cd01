//! `WATCH`, `UNWATCH` and `EXEC`.

use steadfast_state::entry::call::CallReply;

use crate::resp::command::{CommandInvocation, RespHandlerResult};

pub(super) async fn watch(CommandInvocation { session, args, .. }: CommandInvocation<'_>) -> RespHandlerResult {
    if session.transaction.is_open() {
        return Err("WATCH inside MULTI is not allowed".into());
    }
    session.transaction.watch(&session.port, args).await.map(|()| CallReply::Done)
}

pub(super) fn unwatch(it: CommandInvocation<'_>) -> RespHandlerResult {
    it.session.transaction.unwatch();
    Ok(CallReply::Done)
}

/// Runs a transaction, and then its connection commands, putting each reply in position.
pub(super) async fn handle_exec(CommandInvocation { session, table, .. }: CommandInvocation<'_>) -> RespHandlerResult {
    let executed = session.transaction.exec(&session.port, &session.login.node).await?;
    let Some((mut outputs, deferred)) = executed else { return Ok(CallReply::Nil) };
    for (position, args) in deferred {
        // Rights may have changed since it was queued.
        let reply = match table.authorize_session(session, &args) {
            Ok(()) => table.run(session, &args).await,
            Err(why) => why.into(),
        };
        outputs.insert(position, reply);
    }
    Ok(CallReply::List(outputs))
}
