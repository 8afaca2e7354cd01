//! A client in `BLPOP`, `XREAD` or similar: while its [`BlockingCall`] waits, it may disconnect, be unblocked, or be
//! sent messages.

use std::sync::Arc;

use steadfast_codec::limits;
use steadfast_raft::node::api::RequestError;
use steadfast_service::keys::blocking::{BlockingCall, QueuePlace};
use steadfast_state::commands::wait::BlockingSpec;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::failure::Failure;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::sleep;

use super::clients::RedisClientDisconnected;
use super::parser::args_memory_bytes;
use super::reply::request_error_reply;
use super::session::RedisSession;
use super::transaction::deep_copy_args;
use super::wire::BufferedRedisConnection;

const NO_MEMORY: Failure =
    Failure::custom("OOM the node has no memory left for blocked commands; wait for fewer keys, or try again later");

pub(super) async fn execute_blocking(
    call: &RedisCall,
    wait: BlockingSpec,
    session: &mut RedisSession,
    wire: &mut BufferedRedisConnection<impl AsyncRead + AsyncWrite + Unpin>,
) -> Result<RedisReply, RedisClientDisconnected> {
    let keys_max = limits::WATCHED_KEYS_MAX;
    if keys_max < wait.keys.len() {
        return Ok(RedisReply::Failed(format!("a client waits for {keys_max} keys at most").into()));
    }
    end_if_about_to_close(session, wire).await?;
    let queues = Arc::clone(&session.port.wait_queues);
    queues.yield_if_many_keys(wait.keys.len()).await;
    let call = RedisCall { args: deep_copy_args(&call.args), ..*call };
    session.client.note_command(call.name(), None);
    session.port.note_blocking_time(&session.client, wait.timeout.filter(|_| session.tracking.on.is_none()));
    let mut blocking = BlockingCall::new(queues, session.login.node.clone(), call, wait);
    // A pop's item is lost unless its outcome is found, so a second attempt could do no more harm.
    let result = match session.port.settling(true, blocking.try_without_blocking()).await.transpose() {
        Some(result) => result,
        // The call is also copied into the queues of its keys.
        None if !wire.memory.try_move_input_to_parked_pool(2 * args_memory_bytes(&blocking.call().args)) => {
            Ok(NO_MEMORY.into())
        }
        None => {
            // Flush earlier replies before blocking.
            wire.send_replies(0).await?;
            match blocking.join_queues().await {
                Ok(place) => {
                    let result = wait_and_retry_blocked_call(&mut blocking, &place, session, wire).await;
                    place.leave().await;
                    if result.is_err() {
                        end_if_about_to_close(session, wire).await?;
                    }
                    result?
                }
                Err(why) => Ok(why.into()),
            }
        }
    };
    let (port, call) = (&session.port, blocking.call());
    let reply = result.unwrap_or_else(|error| request_error_reply(&error).into());
    port.record_command_stats(
        std::slice::from_ref(call),
        std::slice::from_ref(&reply),
        &session.client,
        (blocking.execution_time(), None),
    );
    Ok(reply)
}

/// Pops nothing shortly before the node closes its connections, and ends this one with the others. A worker that sees
/// one of its connections close may drop the job that another has just brought.
async fn end_if_about_to_close(
    session: &mut RedisSession,
    wire: &mut BufferedRedisConnection<impl AsyncRead + AsyncWrite + Unpin>,
) -> Result<(), RedisClientDisconnected> {
    let Some(time_left) = session.port.clients.time_until_closing() else { return Ok(()) };
    wire.send_replies(0).await?;
    sleep(time_left).await;
    session.client.close_gracefully();
    Err(RedisClientDisconnected)
}

/// Waits in the queues of a blocked call's keys until the call has popped or its wait ends.
async fn wait_and_retry_blocked_call(
    blocking: &mut BlockingCall,
    place: &QueuePlace,
    session: &mut RedisSession,
    wire: &mut BufferedRedisConnection<impl AsyncRead + AsyncWrite + Unpin>,
) -> Result<Result<RedisReply, RequestError>, RedisClientDisconnected> {
    loop {
        session.client.mark_blocked();
        let turn = loop {
            tokio::select! {
                biased;
                gone = wire.wait_for_disconnect() => return Err(gone),
                ended = session.client.wait_for_unblock() => break ended.map(|()| None)?,
                turn = blocking.wait_for_turn(place) => break Some(turn),
                () = session.wait_for_pubsub_messages(false) => {}
            }
            session.buffer_pubsub_messages(&mut wire.replies);
            place.run_without_blocking_others(wire.send_replies(0)).await?;
        };
        // Whoever has unblocked it was told so, even if its turn came at the same time.
        if let Some(reply) = session.client.clear_blocked() {
            return Ok(Ok(reply));
        }
        if session.port.clients.time_until_closing().is_some() {
            return Err(RedisClientDisconnected);
        }
        if let Some(turn) = turn
            && let Some(result) = session.port.settling(true, blocking.retry_on_turn(place, turn)).await.transpose()
        {
            return Ok(result);
        }
    }
}
