//! A request that is too large for an entry is *uploaded*: logged in pieces, then committed by one small command.
//!
//! ```text
//!   piece | small writes | piece | small writes | piece | commit      only the commit changes keys
//! ```
//!
//! Each step is a [`WriteRequest`] without commands, so it is routed, forwarded and resent like any other write.
//! [`crate::machine`] stages the pieces. Only if every replica runs 0.3 or later.

use bytes::Bytes;
use smallvec::SmallVec;
use steadfast_codec::{Encode, limits};

use super::request::{Atomicity, Upload, UploadPiece, UploadStep, WriteRequest};

/// A request is encoded in at most this many parts. Each takes a pass over all of its arguments.
const ENCODING_PASSES_MAX: usize = 8;

impl Upload {
    /// Returns the requests that log, piece by piece and in order, an encoded request that is too large for one entry.
    pub fn pieces(self, encoded: Bytes, staged_bytes_max: u32) -> impl Iterator<Item = WriteRequest> {
        self.cut(0, encoded.len(), encoded, staged_bytes_max)
    }

    /// Returns the same pieces as [`Upload::pieces`], but encodes only a part of `request` at a time.
    pub fn pieces_of(self, request: &WriteRequest, staged_bytes_max: u32) -> impl Iterator<Item = WriteRequest> {
        let total_bytes = request.encoded_len();
        let part_bytes = total_bytes.div_ceil(ENCODING_PASSES_MAX).next_multiple_of(limits::PIECE_BYTES);
        (0..total_bytes).step_by(part_bytes).flat_map(move |start| {
            let range = start..total_bytes.min(start + part_bytes);
            let mut part = Vec::with_capacity(range.len());
            request.put_range(range, &mut part);
            self.cut(start, total_bytes, part.into(), staged_bytes_max)
        })
    }

    /// Returns the pieces of `part`, which begins at `start` of an encoded request.
    fn cut(
        self,
        start: usize,
        total_bytes: usize,
        part: Bytes,
        staged_bytes_max: u32,
    ) -> impl Iterator<Item = WriteRequest> {
        let narrow = |bytes| u32::try_from(bytes).expect("a request is bounded");
        (0..part.len()).step_by(limits::PIECE_BYTES).map(move |at| {
            let bytes = part.slice(at..part.len().min(at + limits::PIECE_BYTES));
            let piece =
                UploadPiece { offset: narrow(start + at), total_bytes: narrow(total_bytes), staged_bytes_max, bytes };
            self.request(UploadStep::Piece(piece), Atomicity::Single)
        })
    }

    /// Returns the small request that runs `request` once all its pieces are logged. It has the same mode, which
    /// decides how its result is forwarded, and the options that a leader needs for scripts.
    pub fn commit(self, request: &WriteRequest) -> WriteRequest {
        let mode = match &request.mode {
            Atomicity::Transaction { .. } => Atomicity::EMPTY_TRANSACTION,
            Atomicity::Single | Atomicity::Batch(_) => request.mode.clone(),
        };
        self.request(UploadStep::Commit { has_scripts: request.has_scripts() }, mode)
    }

    pub fn discard(self) -> WriteRequest {
        self.request(UploadStep::Discard, Atomicity::Single)
    }

    pub(super) fn request(self, step: UploadStep, mode: Atomicity) -> WriteRequest {
        WriteRequest {
            conditions: Vec::new(),
            commands: SmallVec::new(),
            mode,
            upload: Some(Box::new((self, step))),
            modifiers: None,
        }
    }
}
