//! `WATCH`, `UNWATCH` and `EXEC`.

use steadfast_state::entry::call::Output;

use crate::resp::command::{HandlerResult, Invocation};

pub(super) async fn watch(Invocation { session, args, .. }: Invocation<'_>) -> HandlerResult {
    if session.transaction.is_open() {
        return Err("WATCH inside MULTI is not allowed".into());
    }
    session.transaction.watch(&session.port, args).await.map(|()| Output::Done)
}

pub(super) fn unwatch(it: Invocation<'_>) -> HandlerResult {
    it.session.transaction.unwatch();
    Ok(Output::Done)
}

/// Runs a transaction, and then its connection commands, putting each reply in position.
pub(super) async fn exec(Invocation { session, table, .. }: Invocation<'_>) -> HandlerResult {
    let executed = session.transaction.exec(&session.port, &session.login.node).await?;
    let Some((mut outputs, deferred)) = executed else { return Ok(Output::Nil) };
    for (position, words) in deferred {
        // Rights may have changed since it was queued.
        let reply = match table.permit(session, &words) {
            Ok(()) => table.run(session, &words).await,
            Err(why) => why.into(),
        };
        outputs.insert(position, reply);
    }
    Ok(Output::List(outputs))
}
