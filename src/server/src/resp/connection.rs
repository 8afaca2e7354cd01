//! A connection's read, execute and write loop.
//!
//! ```text
//!   read --> parser --> session: one pipeline of commands -------> replies --> sent, in pieces --> read
//!    |                                                                          |
//!    an idle client has little                           a client that stops reading is dropped
//! ```

use std::pin::pin;
use std::sync::Arc;

use steadfast_codec::limits;
use steadfast_raft::replica::write::returning::as_one_client;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::Failure;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout_at};

use super::backlog::ReadAheadStream;
use super::capacity::ConnectionMemory;
use super::clients::{RedisClientDisconnected, RedisClientInfo};
use super::parser::RespParser;
use super::pipeline::CommandPipeline;
use super::port::RedisPortState;
use super::recycle::recycle_list;
use super::session::RedisSession;
use super::traffic::CountedStream;
use super::wire::{BufferedRedisConnection, RequestParser};

const PIPELINE_TOO_LONG: Failure = Failure::custom(
    "ERR the pipeline exceeds the memory for commands that wait: neither this command nor any later one was executed; \
     send shorter pipelines, read replies while sending, or raise memory_limit",
);

pub(super) async fn serve_connection<S>(stream: S, port: Arc<RedisPortState>, client: Arc<RedisClientInfo>)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut wire = open_wire(stream, &port, &client);
    let mut session = RedisSession::new(Arc::clone(&port), Arc::clone(&client));
    if as_one_client(serve_commands(&mut wire, &mut session, &port)).await.is_err() {
        tracing::debug!(address = %client.address(), "a Redis client has gone");
        if client.must_close() && port.sends_clients_away() {
            // Closing a socket with unread bytes resets it, which can lose the last replies.
            wire.shutdown_and_discard_input().await;
        }
    }
}

/// Gives a socket its buffers and its share of the port's memory.
pub(crate) fn open_wire<'a, S: AsyncRead + Unpin>(
    stream: S,
    port: &'a RedisPortState,
    client: &Arc<RedisClientInfo>,
) -> BufferedRedisConnection<ReadAheadStream<CountedStream<'a, S>>> {
    let held = ConnectionMemory::new(&port.capacity, &port.clients, client);
    let stream = CountedStream { stream, counters: &port.traffic };
    let read_ahead_bytes = Arc::default();
    let stream = ReadAheadStream::new(stream, port.capacity.new_backlog_reservation(), Arc::clone(&read_ahead_bytes));
    BufferedRedisConnection::new(stream, Arc::clone(client), held, read_ahead_bytes)
}

/// Serves a client until it leaves. Each iteration runs the commands that have arrived, or else waits for more.
async fn serve_commands<S>(
    wire: &mut BufferedRedisConnection<ReadAheadStream<S>>,
    session: &mut RedisSession,
    port: &RedisPortState,
) -> Result<(), RedisClientDisconnected>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut parser = RespParser::new(port.node.tuning().request_limits);
    let mut requests = Vec::new();
    let mut pipeline = CommandPipeline::default();
    loop {
        // Parse the whole commands in the input buffer. A client that has not logged in gets little memory.
        wire.stream.is_allowed = !session.needs_login();
        let parsed = wire.parse_buffered(&mut parser, session.needs_login(), &mut requests);
        let was_silent = requests.is_empty();

        // Run them all before reading on, so that a client's commands take effect in the order sent.
        if !was_silent {
            yield_if_batch_is_full(requests.len()).await;
            session.run_requests(requests.drain(..), &mut parser, &mut pipeline, wire).await?;
            recycle_list(&mut requests);
            wire.recycle_input();
            wire.memory.release_commands(parser.held_bytes(), session.transaction.reserve_and_return_shortfall());
        }

        // After malformed input, nothing tells where the next command begins.
        if let Err(error) = parsed {
            wire.replies.put(&RedisReply::Failed(error.to_string().into()), session.protocol);
            wire.send_replies(0).await?;
            wire.shutdown_and_discard_input().await;
            return Ok(());
        }
        if session.has_quit {
            wire.send_replies(0).await?;
            return wire.close().await;
        }

        // Send the replies. Wait for input only when nothing was parsed: the buffer may hold more than one batch.
        let deadline = session.login_deadline;
        if !wire.replies.is_empty() {
            // Timeouts at a node that is unfit or without a majority would go on, so its clients should connect
            // elsewhere.
            if wire.replies.has_timed_out && !session.allows_stale_reads && port.sends_clients_away() {
                wire.client.close_gracefully();
            }
            wire.unmask_errors_if_pipeline_ends(parser.is_idle(), || port.closes_in_outage()).await?;
            with_deadline(deadline, || wire.send_replies(0)).await?;
        } else if was_silent && wire.stream.has_overflowed() {
            tracing::warn!(address = %wire.client.address(), "a pipeline exceeded the memory for commands that wait");
            wire.replies.put(&PIPELINE_TOO_LONG.into(), session.protocol);
            wire.send_replies(0).await?;
            wire.shutdown_and_discard_input().await;
            return Ok(());
        } else if was_silent {
            let is_listening = || session.subscriptions.is_subscribed() || session.monitor.is_some();
            // A client whose command waits for memory is not idle.
            let is_idle =
                || wire.memory.input_reservation_has_room_for(parser.command_memory_needed()) && !is_listening();
            let deadline = deadline.or_else(|| port.idle_deadline().filter(|_| is_idle()));
            with_deadline(deadline, || wait_for_input(wire, session, &parser)).await?;
        }
        session.tracking.after_replies();
    }
}

/// Waits for what the parser lacks, memory or input, or for a message to push.
async fn wait_for_input<S: AsyncRead + AsyncWrite + Unpin>(
    wire: &mut BufferedRedisConnection<S>,
    session: &mut RedisSession,
    parser: &RespParser,
) -> Result<(), RedisClientDisconnected> {
    if !wire.memory.input_reservation_has_room_for(parser.command_memory_needed()) {
        return wire.memory.reserve_input(parser.command_memory_needed()).await;
    }
    let has_messages = session.buffer_pubsub_messages(&mut wire.replies);
    let is_between_commands = parser.is_idle() && wire.is_input_consumed();
    let started = wire.memory.begin_wait_for_client();
    let read = wire.read_input(parser.missing_bytes(), pin!(session.wait_for_pubsub_messages(has_messages))).await;
    if read.is_err() && session.client.must_close() {
        // A library may reconnect without telling the cache that relies on it.
        session.buffer_invalidations(&mut wire.replies);
        wire.send_replies(0).await?;
    }
    let bytes = read?;
    if 0 < bytes || !is_between_commands {
        wire.memory.update_slow_client_allowance(bytes, started);
    }
    if is_between_commands {
        // Only an open transaction can hold memory then, and the connection can do without that.
        if bytes == 0 && wire.memory.holds_memory_others_wait_for() || wire.memory.is_slow_and_blocking_others() {
            session.transaction.reserve_memory_or_fail_multi();
            wire.memory.release_commands(0, session.transaction.reserve_and_return_shortfall());
        }
    } else if wire.memory.is_slow_and_blocking_others() {
        tracing::debug!(address = %wire.client.address(), "sends too slowly while others wait");
        return Err(RedisClientDisconnected);
    }
    Ok(())
}

/// Lets other connections run. A flood of commands that need no shard would otherwise never wait.
pub(crate) async fn yield_if_batch_is_full(commands: usize) {
    if limits::BATCH_CALLS_MAX <= commands {
        tokio::task::yield_now().await;
    }
}

/// Runs a step, unless the deadline for a login or for a request passes first. A future passed by value would be copied twice.
pub(crate) async fn with_deadline<F: Future<Output = Result<(), RedisClientDisconnected>>>(
    deadline: Option<Instant>,
    step: impl FnOnce() -> F,
) -> Result<(), RedisClientDisconnected> {
    match deadline {
        None => step().await,
        Some(deadline) if deadline <= Instant::now() => Err(RedisClientDisconnected),
        Some(deadline) => timeout_at(deadline, Box::pin(step())).await.or(Err(RedisClientDisconnected))?,
    }
}
