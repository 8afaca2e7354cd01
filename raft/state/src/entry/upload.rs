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
use steadfast_codec::limits;

use super::request::{Atomicity, Upload, UploadPiece, UploadStep, WriteRequest};

impl Upload {
    /// Returns the requests that log, piece by piece and in order, an encoded request that is too large for one entry.
    pub fn pieces(self, encoded: Bytes, staged_bytes_max: u32) -> impl Iterator<Item = WriteRequest> {
        let narrow = |bytes| u32::try_from(bytes).expect("a request is bounded");
        (0..encoded.len()).step_by(limits::PIECE_BYTES).map(move |offset| {
            let bytes = encoded.slice(offset..encoded.len().min(offset + limits::PIECE_BYTES));
            let piece =
                UploadPiece { offset: narrow(offset), total_bytes: narrow(encoded.len()), staged_bytes_max, bytes };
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
