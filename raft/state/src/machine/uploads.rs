//! The [uploads](crate::entry::upload) that a shard has staged.
//!
//! # Invariants
//!
//! 1. A piece changes no key and no revision.
//! 2. An upload holds a prefix of its request. It is committed whole, or not at all.
//! 3. An upload whose sender is gone is dropped [`limits::UPLOAD_IDLE_MS_MAX`] after its last piece.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use steadfast_codec::types::LogTime;
use steadfast_codec::{Decode, layout, limits};

use crate::entry::LogCommand;
use crate::entry::request::{UploadPiece, WriteRequest};

/// The uploads (large requests that are logged in pieces) that a shard holds, by id. A clone takes constant time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StagedUploads(Arc<BTreeMap<u64, StagedUpload>>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct StagedUpload {
    total_bytes: u32,
    deadline: LogTime,
    /// The pieces so far, in a buffer with room for all: joining them at the end would stall the shard.
    received: SharedPrefix,
    /// The request that the pieces decode to, once all have come. Its values are slices of `received`.
    request: Option<Arc<WriteRequest>>,
}

/// The first bytes of a buffer that only grows. A clone keeps its content when another is extended, without a copy:
/// otherwise each view of a shard would retain its own version of each upload.
#[derive(Clone, Debug, Default)]
struct SharedPrefix {
    buffer: Arc<Mutex<Bytes>>,
    len: usize,
}

impl SharedPrefix {
    fn bytes(&self) -> Bytes {
        self.buffer.lock().slice(..self.len)
    }

    /// Appends `more`. If that takes a new buffer, it gets room for `capacity` bytes.
    fn extend(&mut self, more: &[u8], capacity: usize) {
        let copy = |bytes: &[u8]| {
            let mut copy = BytesMut::with_capacity(capacity);
            copy.extend_from_slice(bytes);
            copy
        };
        let shared = Arc::clone(&self.buffer);
        let mut buffer = shared.lock();
        if buffer.len() == self.len {
            // A snapshot may be reading it.
            let mut longer = take(&mut *buffer).try_into_mut().unwrap_or_else(|read| copy(&read));
            longer.extend_from_slice(more);
            *buffer = longer.freeze();
        } else if !buffer[self.len..].starts_with(more) {
            // A clone has gone on with other bytes.
            let mut own = copy(&buffer[..self.len]);
            own.extend_from_slice(more);
            self.buffer = Arc::new(Mutex::new(own.freeze()));
        }
        self.len += more.len();
    }
}

impl PartialEq for SharedPrefix {
    fn eq(&self, other: &Self) -> bool {
        self.bytes() == other.bytes()
    }
}

impl Eq for SharedPrefix {}

/// A piece of a large request that is logged in pieces, as a snapshot holds it.
#[derive(Debug)]
pub(super) struct StagedPiece {
    id: u64,
    total_bytes: u32,
    deadline: LogTime,
    bytes: Bytes,
}

layout!(struct StagedPiece { id, total_bytes, deadline, bytes });

impl StagedUploads {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Keeps a piece of a large request. Returns whether it is kept: not without room, or if earlier pieces are gone.
    pub(super) fn stage(&mut self, id: u64, piece: &UploadPiece, now: LogTime) -> bool {
        let UploadPiece { offset, total_bytes, staged_bytes_max, bytes } = piece;
        let deadline = LogTime(now.0.saturating_add(limits::UPLOAD_IDLE_MS_MAX));
        let received = self.0.get(&id).map_or(0, |upload| upload.received.len);
        if (*offset as usize) < received {
            Arc::make_mut(&mut self.0).entry(id).and_modify(|upload| upload.deadline = deadline);
            return true;
        }
        let others: u64 = self.0.values().map(|upload| u64::from(upload.total_bytes)).sum();
        let has_room = 0 < received || others + u64::from(*total_bytes) <= u64::from(*staged_bytes_max);
        if !has_room || received < *offset as usize {
            return false;
        }
        self.append(StagedPiece { id, total_bytes: *total_bytes, deadline, bytes: bytes.clone() });
        true
    }

    /// Adds the next piece of a large request. The last piece decodes the request, which leaves less for its commit.
    pub(super) fn append(&mut self, StagedPiece { id, total_bytes, deadline, bytes }: StagedPiece) {
        let upload = Arc::make_mut(&mut self.0).entry(id).or_default();
        (upload.total_bytes, upload.deadline) = (total_bytes, deadline);
        upload.received.extend(&bytes, (total_bytes as usize).min(limits::LARGE_REQUEST_BYTES_MAX));
        if upload.received.len == total_bytes as usize {
            // What is no request cannot be committed, on any replica.
            if let Ok(LogCommand::Write(request)) = LogCommand::from_bytes(upload.received.bytes()) {
                upload.request = Some(request.into());
            }
        }
    }

    /// Returns the large request with this upload id, if all of its pieces have arrived.
    pub(super) fn request(&self, id: u64) -> Option<Arc<WriteRequest>> {
        self.0.get(&id)?.request.clone()
    }

    pub(super) fn remove(&mut self, id: u64) {
        Arc::make_mut(&mut self.0).remove(&id);
    }

    pub(super) fn next_deadline(&self) -> Option<LogTime> {
        self.0.values().map(|upload| upload.deadline).min()
    }

    pub(super) fn remove_expired(&mut self, now: LogTime) {
        if self.next_deadline().is_some_and(|deadline| deadline <= now) {
            Arc::make_mut(&mut self.0).retain(|_, upload| now < upload.deadline);
        }
    }

    /// Returns each upload as one piece, from which [`StagedUploads::append`] rebuilds it.
    pub(super) fn pieces(&self) -> Vec<StagedPiece> {
        let all = self.0.iter().map(|(&id, upload)| {
            let StagedUpload { total_bytes, deadline, .. } = *upload;
            StagedPiece { id, total_bytes, deadline, bytes: upload.received.bytes() }
        });
        all.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extended(prefix: &SharedPrefix, more: &str) -> SharedPrefix {
        let mut clone = prefix.clone();
        clone.extend(more.as_bytes(), 100);
        clone
    }

    #[test]
    fn views_and_trials_of_an_upload_share_one_buffer() {
        let view = extended(&SharedPrefix::default(), "a");
        let start = view.bytes().as_ptr();
        let (trial, applied) = (extended(&view, "b"), extended(&extended(&view, "b"), "c"));
        let all = [view, trial, applied].map(|it| it.bytes());
        assert_eq!(all, ["a", "ab", "abc"]);
        assert!(all.iter().all(|bytes| bytes.as_ptr() == start));
    }

    #[test]
    fn clones_of_an_upload_do_not_see_each_others_pieces() {
        let view = extended(&SharedPrefix::default(), "a");
        let in_snapshot = view.bytes();
        let clones = ["bc", "x", "b", "bcd", ""].map(|more| extended(&view, more));
        assert_eq!(clones.map(|it| extended(&it, "!").bytes()), ["abc!", "ax!", "ab!", "abcd!", "a!"]);
        assert_eq!([view.bytes(), in_snapshot], ["a", "a"]);
    }
}
