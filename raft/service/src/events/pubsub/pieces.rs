//! A [relay](super::relay) frame with a large message goes to a node in pieces, one at a time, so that entries and
//! heartbeats pass between them.
//!
//! ```text
//!   piece   2 | frame bytes u32 | offset u32 | bytes      the last one's answer is that of the frame
//! ```

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use steadfast_codec::types::{GroupId, NodeId};
use steadfast_codec::{ByteSink, ByteSource, DecodeError, Encode, limits};
use steadfast_io::transport::PeerTransport;
use steadfast_io::transport::call::{PeerCall, RawBody, Repeated};
use steadfast_io::transport::frame::PeerRequestKind;

/// Carries a frame of published messages, or a piece of one. The response counts the subscribers of each message.
pub(crate) const PUBLISH: PeerCall<RawBody, Repeated<u32>> = PeerCall::new(PeerRequestKind::Publish);

/// The first byte of a piece of a frame, where a whole frame has its version.
const PIECE: u8 = 2;
/// Largest frame of published messages that is sent whole.
const WHOLE_BYTES_MAX: usize = 2 * limits::ENTRY_BYTES_MAX;

/// Sends a frame of published messages, and returns the peer's answer. `None`: the frame or its answer is lost.
pub(super) async fn send_frame(transport: &PeerTransport, to: NodeId, frame: Bytes) -> Option<Repeated<u32>> {
    let peer = transport.peer(to)?;
    let send = async |body| peer.call(PUBLISH, GroupId::default(), &RawBody(body)).await.ok();
    if frame.len() <= WHOLE_BYTES_MAX {
        return send(frame).await;
    }
    let mut answer = None;
    for (index, bytes) in frame.chunks(limits::PIECE_BYTES).enumerate() {
        let mut piece = BytesMut::new();
        PIECE.put(&mut piece);
        piece.put_len32(frame.len());
        piece.put_len32(index * limits::PIECE_BYTES);
        piece.put_raw(bytes);
        answer = Some(send(piece.freeze()).await?);
    }
    answer
}

/// The bytes received so far from each node that is sending a frame in pieces.
#[derive(Debug, Default)]
pub(super) struct PubSubFrameAssembler(Mutex<BTreeMap<NodeId, BytesMut>>);

impl PubSubFrameAssembler {
    /// Takes a whole frame or a piece of one, and returns the frame once it is whole.
    pub(super) fn receive(&self, from: NodeId, mut body: Bytes) -> Result<Option<Bytes>, DecodeError> {
        let mut frames = self.0.lock();
        // Unless this continues it, its sender has given it up.
        let begun = frames.remove(&from);
        if body.first() != Some(&PIECE) {
            return Ok(Some(body));
        }
        body.skip(1)?;
        let total = body.read_len32(limits::LARGE_REQUEST_BYTES_MAX + WHOLE_BYTES_MAX, "frame")?;
        let offset = body.read_len32(total, "offset of a piece")?;
        let mut frame = begun.filter(|_| 0 < offset).unwrap_or_default();
        if frame.len() != offset || total < offset + body.len() {
            return Err(DecodeError::OutOfBounds { what: "piece of a frame" });
        }
        frame.reserve(total - offset);
        frame.extend_from_slice(&body);
        if frame.len() == total {
            return Ok(Some(frame.freeze()));
        }
        frames.insert(from, frame);
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn pieces_in_any_order_give_their_frame_or_nothing() {
        let (mut random, frames) = (rand::rngs::StdRng::seed_from_u64(1), PubSubFrameAssembler::default());
        let mut whole = 0;
        for _ in 0..2_000 {
            let offset = random.random_range(0..5_u8);
            let piece = (PIECE, 3_u32, u32::from(offset), offset).to_bytes();
            let piece =
                piece.slice(..if random.random_bool(0.1) { random.random_range(1..piece.len()) } else { piece.len() });
            if let Ok(Some(frame)) = frames.receive(NodeId(1), piece) {
                assert_eq!(frame, [0, 1, 2][..]);
                whole += 1;
            }
        }
        assert!(0 < whole);
    }
}
