//! Sends a reply that is too large to be held, a page at a time as the client reads it.

use steadfast_codec::limits;
use steadfast_raft::node::api::ReadConsistency;
use steadfast_service::Node;
use steadfast_service::keys::large_replies::ReplyStream;
use steadfast_state::commands::paged::{ReplyFragment, ReplyShape};
use steadfast_state::failure::Failure;
use tokio::io::AsyncWrite;
use tokio::time::Instant;

use super::clients::RedisClientDisconnected;
use super::pipeline::LargeRead;
use super::reply::{ReplyBuffer, RespVersion};
use super::wire::BufferedRedisConnection;

/// Memory for a page of a reply, the page that it is cut from, and its encoding.
const PAGE_MEMORY_BYTES: usize = 4 * limits::REPLY_PAGE_BYTES;

pub(crate) async fn open_large_read(
    read: LargeRead,
    node: &Node,
    consistency: ReadConsistency,
) -> Result<ReplyStream, Failure> {
    // It may have to wait until other clients have read theirs.
    let deadline = Instant::now() + limits::TIMEOUT_MAX;
    match read {
        LargeRead::Call(call) => Ok(node.keys().stream_reply(call, consistency, deadline).await?.body),
        LargeRead::Values(mget, items) => node.keys().stream_values(mget, items, consistency, deadline).await,
    }
}

/// Sends the buffered replies, and then the reply that `open` yields. Keeps `kept` bytes reserved for later ones. If
/// the point-in-time view that the reply is read from is lost, the connection ends: nothing else can tell the client.
pub(super) async fn send_streamed(
    open: impl Future<Output = Result<ReplyStream, Failure>>,
    protocol: RespVersion,
    kept: usize,
    wire: &mut BufferedRedisConnection<impl AsyncWrite + Unpin>,
) -> Result<(), RedisClientDisconnected> {
    if wire.replies.is_muted {
        return Ok(());
    }
    wire.send_replies(kept).await?;
    let mut stream = match open.await {
        Ok(stream) => stream,
        Err(why) => {
            wire.replies.put(&why.into(), protocol);
            return Ok(());
        }
    };
    let mut begun = Vec::new();
    loop {
        let page = next_reply_page(&mut stream, kept, wire).await?;
        let is_last = page.is_empty();
        for fragment in page {
            put_fragment(fragment, &mut begun, protocol, &mut wire.replies);
        }
        wire.send_replies(kept).await?;
        if is_last {
            return Ok(());
        }
    }
}

/// Waits for memory and reads a page, which is empty at the end.
pub(crate) async fn next_reply_page<S>(
    stream: &mut ReplyStream,
    kept: usize,
    wire: &mut BufferedRedisConnection<S>,
) -> Result<Vec<ReplyFragment>, RedisClientDisconnected> {
    wire.memory.reserve_replies(kept + PAGE_MEMORY_BYTES).await?;
    stream.next_page().await.map_err(|error| {
        tracing::warn!(address = %wire.client.address(), %error, "a large reply cannot be completed");
        RedisClientDisconnected
    })
}

/// Appends a fragment of a reply. `begun` has the shape of each open array or map, and its elements so far.
fn put_fragment(
    fragment: ReplyFragment,
    begun: &mut Vec<(ReplyShape, u64)>,
    protocol: RespVersion,
    to: &mut ReplyBuffer,
) {
    if let (ReplyFragment::Whole(_) | ReplyFragment::Begin { .. }, Some((shape, count))) = (&fragment, begun.last_mut())
    {
        if count.is_multiple_of(2) && are_pairs_apart(*shape, protocol) {
            to.put_raw(b"*2\r\n");
        }
        *count += 1;
    }
    match fragment {
        ReplyFragment::Whole(reply) => to.put(&reply, protocol),
        ReplyFragment::Begin { shape, len } => {
            let is_resp3 = protocol == RespVersion::Resp3;
            let (kind, len) = match shape {
                ReplyShape::Text | ReplyShape::Binary => ('$', len),
                ReplyShape::Set if is_resp3 => ('~', len),
                ReplyShape::Map | ReplyShape::Named if is_resp3 => ('%', len),
                ReplyShape::Map | ReplyShape::Pairs if !is_resp3 => ('*', 2 * len),
                ReplyShape::List | ReplyShape::Set | ReplyShape::Map | ReplyShape::Pairs | ReplyShape::Named => {
                    ('*', len)
                }
            };
            to.put_raw(format!("{kind}{len}\r\n").as_bytes());
            begun.push((shape, 0));
        }
        ReplyFragment::Piece(bytes) => to.put_shared(bytes),
        ReplyFragment::End => {
            if let Some((ReplyShape::Text | ReplyShape::Binary, _)) = begun.pop() {
                to.put_raw(b"\r\n");
            }
        }
    }
}

/// Whether each pair in a reply of this shape is sent as an array of its own.
fn are_pairs_apart(shape: ReplyShape, protocol: RespVersion) -> bool {
    matches!((shape, protocol), (ReplyShape::Pairs, RespVersion::Resp3) | (ReplyShape::Named, RespVersion::Resp2))
}
