//! A client in `BLPOP`, `XREAD` or similar: while its [`BlockingCall`] waits, it may disconnect, be unblocked, or be
//! sent messages.

use std::sync::Arc;

use steadfast_codec::limits;
use steadfast_raft::node::api::RequestError;
use steadfast_raft::service::blocking::{BlockingCall, QueuePlace};
use steadfast_state::commands::Operation;
use steadfast_state::commands::wait::Wait;
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::failure::Failure;
use tokio::io::{AsyncRead, AsyncWrite};

use super::clients::Disconnected;
use super::parser::memory_bytes;
use super::session::Session;
use super::transaction::copied;
use super::wire::Wire;

const NO_MEMORY: Failure = Failure::custom(
    "OOM the node has no memory left for blocked commands; wait for fewer keys, or try again later",
);

pub(super) async fn pop(
    call: &Call,
    wait: Wait,
    session: &mut Session,
    wire: &mut Wire<impl AsyncRead + AsyncWrite + Unpin>,
) -> Result<Output, Disconnected> {
    let keys_max = limits::BATCH_CALLS_MAX;
    if keys_max < wait.awaited.len() {
        return Ok(Output::Failed(format!("a client waits for {keys_max} keys at most").into()));
    }
    let queues = Arc::clone(&session.port.wait_queues);
    queues.pace(wait.awaited.len()).await;
    let call = Call { operation: call.operation, words: copied(&call.words) };
    session.client.named().command = Operation::numbered(call.operation).map_or("", |it| it.name);
    let mut blocking = BlockingCall::new(queues, session.login.node.clone(), call, wait);
    let result = match blocking.start().await.transpose() {
        Some(result) => result,
        // The call is also copied into the queues of its keys.
        None if !wire.held.park_commands(2 * memory_bytes(&blocking.call().words)) => {
            Ok(NO_MEMORY.into())
        }
        None => {
            // Flush earlier replies before blocking.
            wire.send(0).await?;
            match blocking.join().await {
                Ok(place) => {
                    let result = block(&mut blocking, &place, session, wire).await;
                    place.leave().await;
                    result?
                }
                Err(why) => Ok(why.into()),
            }
        }
    };
    let (port, call) = (&session.port, blocking.call());
    let reply = result.unwrap_or_else(|error| port.failure(&error, call.slot(), true).into());
    port.took(
        std::slice::from_ref(call),
        std::slice::from_ref(&reply),
        &session.client,
        blocking.took(),
    );
    Ok(reply)
}

/// Waits in the queues until it has popped or its wait ends.
async fn block(
    blocking: &mut BlockingCall,
    place: &QueuePlace,
    session: &mut Session,
    wire: &mut Wire<impl AsyncRead + AsyncWrite + Unpin>,
) -> Result<Result<Output, RequestError>, Disconnected> {
    loop {
        session.client.begin_wait();
        let turn = loop {
            tokio::select! {
                biased;
                gone = wire.gone() => return Err(gone),
                ended = session.client.wait_ended() => break ended.map(|()| None)?,
                turn = blocking.next_turn(place) => break Some(turn),
                () = session.messages_ready(false) => {}
            }
            session.write_replies(&mut wire.answers);
            place.step_aside(wire.send(0)).await?;
        };
        // Whoever has unblocked it was told so, even if its turn came at the same time.
        if let Some(reply) = session.client.leave_wait() {
            return Ok(Ok(reply));
        }
        if let Some(turn) = turn
            && let Some(result) = blocking.take_turn(place, turn).await.transpose()
        {
            return Ok(result);
        }
    }
}
