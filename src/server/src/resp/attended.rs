//! Runs the commands on locks, which must learn when their client has left: it would never release what it is granted.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use steadfast_service::Node;
use steadfast_service::sessions::LockWaitAbort;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::Failure;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;

use super::clients::RedisClientDisconnected;
use super::session::RedisSession;
use super::wire::BufferedRedisConnection;

/// The reply to a `LOCK` that has stopped waiting, but keeps its place in the lock's queue.
pub(super) const STILL_QUEUED: RedisReply = RedisReply::Integer(0);

pub(super) type AttendedHandler = fn(AttendedCommand<'_>) -> BoxFuture<'_, Result<RedisReply, Failure>>;

pub(super) struct AttendedCommand<'a> {
    pub(super) node: Node,
    /// What follows the name of the command.
    pub(super) args: &'a [Bytes],
    /// How long each request to a shard may take.
    pub(super) timeout: Duration,
    pub(super) stop: BoxFuture<'static, LockWaitAbort>,
}

pub(super) async fn run_attended(
    name: &'static str,
    handler: AttendedHandler,
    args: &[Bytes],
    session: &mut RedisSession,
    wire: &mut BufferedRedisConnection<impl AsyncRead + AsyncWrite + Unpin>,
) -> Result<RedisReply, RedisClientDisconnected> {
    session.client.note_command(name, None);
    let (sender, ended) = oneshot::channel();
    let stop = ended.map(|end| end.unwrap_or(LockWaitAbort::ClientLeft)).boxed();
    let node = session.login.node.clone();
    let timeout = session.port.timeout.duration;
    let mut command = handler(AttendedCommand { node, args, timeout, stop });
    let end = loop {
        tokio::select! {
            biased;
            _gone = wire.wait_for_disconnect() => break LockWaitAbort::ClientLeft,
            () = session.client.wait_for_close() => break LockWaitAbort::NodeStops,
            reply = &mut command => return Ok(reply.unwrap_or_else(RedisReply::from)),
            () = session.wait_for_pubsub_messages(false) => {}
        }
        session.buffer_pubsub_messages(&mut wire.replies);
        wire.send_replies(0).await?;
    };
    // An error means that the command does not listen any more.
    sender.send(end).unwrap_or(());
    let reply = tokio::select! {
        biased;
        // Dropping the command gives up its place in a queue.
        () = session.client.wait_for_abort() => return Err(RedisClientDisconnected),
        reply = command => reply.unwrap_or_else(RedisReply::from),
    };
    // The commands that follow may count on a lock that this one no longer waits for.
    let waits = args.iter().any(|arg| arg.eq_ignore_ascii_case(b"WAIT"));
    session.has_quit |= waits && reply == STILL_QUEUED;
    Ok(reply)
}
