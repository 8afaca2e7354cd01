//! Reads the body of an import line by line as it arrives, and says what is wrong with a line.

use std::sync::Arc;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use serde::de::IgnoredAny;
use steadfast_backup::lines::import::{self, ImportLine, ImportLineError};
use steadfast_client::api::problem::Problem;
use steadfast_codec::limits::{self, RequestLimits};
use steadfast_codec::types::Database;
use tokio::time::{Instant, timeout_at};

use crate::http::body;
use crate::http::head::BUFFER_BYTES_MAX;
use crate::http::kv::ops;
use crate::http::problem::ErrorCode;
use crate::listener::MemoryReservation;
use crate::memory::ClientMemoryBudget;

/// Estimated memory of one window of an import: its lines, and the writes made of them.
const WINDOW_MEMORY_BYTES: usize = 2 * limits::IMPORT_WINDOW_BYTES_MAX;
/// Bytes of lines that an import may buffer without a reservation.
const SMALL_BYTES: usize = 2 << 10;
/// Estimated memory for each byte of the lines that are kept as text until they are written.
const MEMORY_PER_KEPT_BYTE: usize = 4;
/// The field that marks a line as a continuation.
const MORE: &[u8] = b"\"more\"";

/// Reads a body line by line, buffering only the current line and its chunk. It waits for memory
/// before it reads more than a few lines, which bounds the memory of all imports together.
#[derive(Debug)]
pub(super) struct ImportLineReader {
    body: Body,
    buffer: BytesMut,
    /// How much of the buffer is known to have no newline.
    searched_bytes: usize,
    line_bytes_max: usize,
    ended: bool,
    memory: MemoryReservation,
    /// Bytes read for the current window.
    held_bytes: usize,
    is_reserving_by_need: bool,
}

impl ImportLineReader {
    pub(super) fn new(body: Body, budget: &Arc<ClientMemoryBudget>) -> Self {
        let buffer = BytesMut::new();
        Self {
            body,
            buffer,
            searched_bytes: 0,
            line_bytes_max: limits::IMPORT_LINE_BYTES_MAX,
            ended: false,
            memory: MemoryReservation::empty(budget),
            held_bytes: 0,
            is_reserving_by_need: false,
        }
    }

    /// Makes the reader take lines as long as `limits` allow, so the lines of large values too.
    pub(super) fn within(self, limits: RequestLimits) -> Self {
        Self { line_bytes_max: limits.import_line_bytes_max(), ..self }
    }

    /// Makes the reader reserve only for the lines that have come, while there is room. That is for a caller who keeps
    /// them for as long as a slow sender takes.
    pub(super) fn reserving_by_need(self) -> Self {
        Self { is_reserving_by_need: true, ..self }
    }

    /// Lets other imports go first, now that the lines returned so far are written, except `kept_bytes` of them. While
    /// those or the start of a long line take much, the reader keeps its reservation.
    pub(super) fn release_memory_if_buffer_small(&mut self, kept_bytes: usize) {
        self.held_bytes = self.buffer.len() + kept_bytes;
        if self.held_bytes <= BUFFER_BYTES_MAX {
            // The old buffer is as large as the longest line.
            self.buffer = self.buffer[..].into();
            self.memory.try_resize(0);
        }
    }

    /// Returns the next line without its line end, which the last line may lack. Waiting for memory extends
    /// the deadline. Cancelling the call loses nothing.
    pub(super) async fn next_line(&mut self, mut deadline: Instant) -> Result<Option<Bytes>, Box<Problem>> {
        loop {
            if SMALL_BYTES < self.held_bytes && !self.has_enough_memory() {
                // Readers that waited with a part of their memory could wait for each other.
                self.memory.try_resize(0);
                let began = Instant::now();
                self.memory.resize(WINDOW_MEMORY_BYTES).await;
                deadline += began.elapsed();
            }
            let end = self.buffer[self.searched_bytes..].iter().position(|byte| *byte == b'\n');
            if let Some(end) = end {
                let mut line = self.buffer.split_to(self.searched_bytes + end + 1);
                line.truncate(line.len() - 1);
                self.searched_bytes = 0;
                return Ok(Some(line.freeze()));
            }
            self.searched_bytes = self.buffer.len();
            if self.line_bytes_max < self.searched_bytes {
                return Err(line_too_long_error(self.line_bytes_max));
            }
            if self.ended {
                self.searched_bytes = 0;
                let rest = self.buffer.split().freeze();
                return Ok(Some(rest).filter(|rest| !rest.is_empty()));
            }
            match timeout_at(deadline, self.body.frame()).await {
                Ok(Some(Ok(frame))) => {
                    // Trailers say nothing here.
                    let chunk = frame.into_data().unwrap_or_default();
                    self.held_bytes += chunk.len();
                    self.buffer.extend_from_slice(&chunk);
                }
                Ok(Some(Err(error))) => return Err(body::truncated_body_error(&error)),
                Ok(None) => self.ended = true,
                Err(_elapsed) => return Err(body::body_timeout_error()),
            }
        }
    }

    fn has_enough_memory(&mut self) -> bool {
        if !self.is_reserving_by_need {
            return !self.memory.is_empty();
        }
        let needed_bytes = WINDOW_MEMORY_BYTES.min(MEMORY_PER_KEPT_BYTE * self.held_bytes);
        needed_bytes <= self.memory.bytes() || self.memory.try_resize(needed_bytes)
    }
}

fn line_too_long_error(max: usize) -> Box<Problem> {
    let detail = format!("it has more than {max} bytes, too many for any key and value");
    ErrorCode::TooLarge.with_title("A line is too long", detail, "send one key per line, or raise request_bytes_max")
}

/// Parses a line. Its key is in `default_db` unless it names another.
pub(super) fn parse_line(text: &[u8], default_db: Database) -> Result<ImportLine, Box<Problem>> {
    import::parse_line(text, default_db).map_err(|error| match error {
        ImportLineError::Malformed(detail) => bad_line_error(detail),
        ImportLineError::BadKey(detail) => {
            ErrorCode::BadKey.with_hint(detail, "send \"key\", or \"key64\" with its base64url")
        }
        ImportLineError::BadValue(detail) => ops::invalid_value_error(ErrorCode::BadValue, "", &detail),
        ImportLineError::ValueTooLong(error) => ops::invalid_value_error(ErrorCode::TooLarge, "", &error.to_string()),
    })
}

/// Whether a bad line may be a continuation. The mark comes last, so a line that is cut short has lost it.
pub(super) fn may_continue_collection(text: &[u8]) -> bool {
    text.windows(MORE.len()).any(|it| it == MORE) || serde_json::from_slice::<IgnoredAny>(text).is_err()
}

/// Fails if a value or an item of the line is too large.
pub(super) fn check_size(line: &ImportLine, limits: RequestLimits) -> Result<(), Box<Problem>> {
    line.check_size(limits).map_err(|why| ErrorCode::TooLarge.with_detail(why))
}

pub(super) fn bad_line_error(detail: String) -> Box<Problem> {
    ErrorCode::BadLine.with_detail(detail)
}
