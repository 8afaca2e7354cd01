//! Responses too large for a frame. They are sent one after another, in pieces, and only when nothing else waits: so
//! they delay Raft's responses by no more than what the socket buffers.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use steadfast_codec::{Decode, DecodeError, Encode, limits};

use super::frame::{LARGE_RESPONSE, PeerFrame, RESPONSE, RESPONSE_PIECE};

const PIECE_BYTES: usize = 256 << 10;

/// The large responses that are still to be sent.
#[derive(Debug, Default)]
pub(super) struct ResponseSplitter {
    /// The first response has only its unsent rest.
    responses: VecDeque<PeerFrame>,
    has_announced_first: bool,
}

/// The large response that is arriving.
#[derive(Debug, Default)]
pub(super) struct ResponseJoiner {
    correlation: u64,
    body: BytesMut,
    missing_bytes: usize,
}

impl ResponseSplitter {
    pub(super) fn push(&mut self, response: PeerFrame) {
        assert!(response.body.len() <= limits::PEER_RESPONSE_BYTES_MAX, "responses are bounded by those who make them");
        self.responses.push_back(response);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.responses.is_empty()
    }

    pub(super) fn next_frame(&mut self) -> Option<PeerFrame> {
        let PeerFrame { group, correlation, body: rest, .. } = self.responses.front_mut()?;
        let (kind, body) = if self.has_announced_first {
            (RESPONSE_PIECE, rest.split_to(rest.len().min(PIECE_BYTES)))
        } else {
            (LARGE_RESPONSE, u32::try_from(rest.len()).expect("it was checked").to_bytes())
        };
        let frame = PeerFrame { kind, group: *group, correlation: *correlation, body };
        self.has_announced_first = !rest.is_empty();
        if !self.has_announced_first {
            self.responses.pop_front();
        }
        Some(frame)
    }
}

impl ResponseJoiner {
    /// Takes the frame that announces a large response, or one of its pieces, and returns the response once it is
    /// complete.
    pub(super) fn add(&mut self, frame: PeerFrame) -> Result<Option<PeerFrame>, DecodeError> {
        if frame.kind == LARGE_RESPONSE {
            let bytes = u32::from_bytes(frame.body)? as usize;
            if 0 < self.missing_bytes || !(1..=limits::PEER_RESPONSE_BYTES_MAX).contains(&bytes) {
                return Err(DecodeError::Invalid(format!("an unexpected response of {bytes} bytes")));
            }
            *self = Self { correlation: frame.correlation, body: BytesMut::with_capacity(bytes), missing_bytes: bytes };
            return Ok(None);
        }
        if frame.correlation != self.correlation || !(1..=self.missing_bytes).contains(&frame.body.len()) {
            return Err(DecodeError::invalid("a piece that belongs to no response"));
        }
        self.body.extend_from_slice(&frame.body);
        self.missing_bytes -= frame.body.len();
        let whole = || -> Bytes { std::mem::take(&mut self.body).freeze() };
        Ok((self.missing_bytes == 0).then(whole).map(|body| PeerFrame { kind: RESPONSE, body, ..frame }))
    }
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::GroupId;

    use super::*;

    fn frame(kind: u8, correlation: u64, body: Vec<u8>) -> PeerFrame {
        PeerFrame { kind, group: GroupId::default(), correlation, body: body.into() }
    }

    #[test]
    fn responses_survive_splitting_and_joining() {
        let responses = [frame(RESPONSE, 7, vec![1; 2 * PIECE_BYTES]), frame(RESPONSE, 3, vec![2; PIECE_BYTES + 1])];
        let (mut splitter, mut joiner) = (ResponseSplitter::default(), ResponseJoiner::default());
        responses.iter().for_each(|response| splitter.push(response.clone()));
        let frames: Vec<_> = std::iter::from_fn(|| splitter.next_frame()).collect();
        assert_eq!((frames.len(), &frames[0]), (6, &frame(132, 7, vec![0, 8, 0, 0])));
        assert!(frames.into_iter().filter_map(|frame| joiner.add(frame).unwrap()).eq(responses));
    }

    #[test]
    fn stray_pieces_of_responses_are_refused() {
        let begin = || frame(LARGE_RESPONSE, 7, vec![0, 0, 0, 2]);
        for stray in [begin(), frame(RESPONSE_PIECE, 8, vec![0]), frame(RESPONSE_PIECE, 7, vec![0; 3])] {
            let mut joiner = ResponseJoiner::default();
            assert_eq!(joiner.add(begin()), Ok(None));
            assert!(joiner.add(stray).is_err());
        }
        for stray in [frame(RESPONSE_PIECE, 0, vec![]), frame(LARGE_RESPONSE, 7, vec![0xff; 4])] {
            assert!(ResponseJoiner::default().add(stray).is_err());
        }
    }
}
