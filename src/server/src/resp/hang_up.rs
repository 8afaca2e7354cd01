//! Ends a request that waits out an outage when its client hangs up.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::sleep;

use super::clients::{RedisClientDisconnected, RedisClientInfo};
use super::reply::ReplyBuffer;
use super::tracking::connection::push_while;
use super::wire::buffer_until_disconnect;

/// Runs a client's request, and pushes invalidations meanwhile if it has a `receiver`. Otherwise the request ends once
/// `watched_after` has passed and its client has hung up, since that client may be sending it again.
pub(super) async fn run_unless_hung_up<T>(
    request: Pin<&mut impl Future<Output = T>>,
    (receiver, watched_after): (Option<Arc<RedisClientInfo>>, Option<Duration>),
    (replies, stream, input): (&mut ReplyBuffer, &mut (impl AsyncRead + AsyncWrite + Unpin), &mut BytesMut),
) -> Result<T, RedisClientDisconnected> {
    let Some(delay) = watched_after.filter(|_| receiver.is_none()) else {
        return Ok(push_while(receiver, request, replies, stream).await);
    };
    let gone = Box::pin(async move {
        sleep(delay).await;
        buffer_until_disconnect(stream, input).await
    });
    tokio::select! {
        biased;
        done = request => Ok(done),
        gone = gone => Err(gone),
    }
}
