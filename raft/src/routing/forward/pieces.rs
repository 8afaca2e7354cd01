//! Requests too large for a frame, which only those across shards are. They are sent a piece at a time, so they delay
//! Raft's messages by one piece at most. The answer to the last piece is that of the request.
//!
//! ```text
//!   piece   version u8 = 2 | id u64 | total u32 | offset u32 | bytes
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use steadfast_codec::limits::{self, RequestLimits};
use steadfast_codec::{Decode, Encode, layout};
use steadfast_io::transport::frame::{PeerRefusalReason, PeerRequestRefusal};
use tokio::time::Instant;

const VERSION: u8 = 2;
/// How long an incomplete request is kept after its last piece.
const IDLE_TIME_MAX: Duration = Duration::from_secs(2);

struct RequestPiece {
    id: u64,
    total_bytes: u32,
    offset: u32,
    bytes: Bytes,
}

layout!(struct RequestPiece { id, total_bytes, offset, bytes });

/// Returns the frames of a request, in order.
pub(in crate::routing) fn split_request(id: u64, body: Bytes) -> impl Iterator<Item = Bytes> {
    let narrow = |bytes| u32::try_from(bytes).expect("a request is bounded");
    (0..body.len()).step_by(limits::PIECE_BYTES).map(move |offset| {
        let bytes = body.slice(offset..body.len().min(offset + limits::PIECE_BYTES));
        (VERSION, RequestPiece { id, total_bytes: narrow(body.len()), offset: narrow(offset), bytes }).to_bytes()
    })
}

/// Joins the pieces of the large requests that are arriving from peers.
#[derive(Debug)]
pub(in crate::routing) struct RequestJoiner {
    bytes_max: usize,
    /// The bytes so far of each request, by its id, with its full length and when its last piece came.
    arriving: Mutex<BTreeMap<u64, (BytesMut, usize, Instant)>>,
}

impl RequestJoiner {
    /// Returns a joiner with room for two of the largest requests, and the values that they may copy.
    pub(in crate::routing) fn new(limits: RequestLimits) -> Self {
        Self { bytes_max: 2 * (limits.request_bytes_max + limits.value_bytes_max), arriving: Mutex::default() }
    }

    /// Takes a frame, and returns a request if the frame is a whole request or completes one.
    pub(in crate::routing) fn add(&self, frame: Bytes) -> Result<Option<Bytes>, PeerRequestRefusal> {
        if frame.first() != Some(&VERSION) {
            return Ok(Some(frame));
        }
        let RequestPiece { id, total_bytes, offset, bytes } = RequestPiece::from_versioned(frame, VERSION, "a piece")?;
        let (total_bytes, mut arriving) = (total_bytes as usize, self.arriving.lock());
        let mut body = arriving.remove(&id).map(|(body, ..)| body).unwrap_or_default();
        let has_room = arriving.values().map(|(_, total, _)| total).sum::<usize>() + total_bytes <= self.bytes_max;
        if !has_room || body.len() != offset as usize || total_bytes < body.len() + bytes.len() {
            return Err(PeerRequestRefusal::new(PeerRefusalReason::NotNow, "no room for a large request"));
        }
        body.reserve(total_bytes - body.len());
        body.extend_from_slice(&bytes);
        if body.len() == total_bytes {
            return Ok(Some(body.freeze()));
        }
        arriving.insert(id, (body, total_bytes, Instant::now()));
        Ok(None)
    }

    pub(in crate::routing) fn drop_abandoned(&self) {
        self.arriving.lock().retain(|_, (_, _, last)| last.elapsed() < IDLE_TIME_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_is_joined_only_whole_in_order_and_within_the_limit() {
        let body = Bytes::from_iter((0..=250).cycle().take(2 * limits::PIECE_BYTES + 7));
        let joiner = RequestJoiner { bytes_max: body.len(), arriving: Mutex::default() };
        let add = |id, index| joiner.add(split_request(id, body.clone()).nth(index).unwrap()).ok();
        assert_eq!(
            [add(1, 0), add(2, 0), add(1, 1), add(1, 2)],
            [Some(None), None, Some(None), Some(Some(body.clone()))]
        );
        assert_eq!([add(3, 0), add(3, 2), add(3, 1), add(4, 0)], [Some(None), None, None, Some(None)]);
        tokio::time::advance(IDLE_TIME_MAX).await;
        joiner.drop_abandoned();
        assert_eq!(add(5, 0), Some(None));
    }
}
