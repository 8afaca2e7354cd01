//! Back-pressure for request bodies: a request holds the memory for its body until its response.
//!
//! A large body is read only once its bytes are reserved. A JSON body is parsed only once its values
//! are counted and reserved too, because a value of two bytes takes a hundred when parsed. Small
//! requests never wait.
//!
//! Bytes, large values and JSON values have separate budgets, taken in this order, so requests cannot deadlock.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use steadfast_client::api::problem::Problem;
use steadfast_codec::limits;

use super::body::PolledFrame;
use super::capacity::{HttpResourceBudgets, VALUES_MAX};
use super::problem::ErrorCode;
use super::route::{BodyKind, HttpRoute};
use crate::listener::MemoryReservation;
use crate::memory::{ClientMemoryBudget, REQUEST_BYTES_MAX};

/// Bytes of a request body that need no memory reservation.
const SMALL_BYTES: u64 = 16 << 10;
/// JSON values of a request body that need no memory reservation.
const SMALL_VALUES: u32 = 256;
/// Estimated memory of a parsed JSON value, besides its text.
const VALUE_BYTES: u64 = 128;

/// The memory reserved for a body, released on drop.
#[derive(Clone, Debug)]
pub(super) struct BodyReservation {
    route: &'static str,
    progress: Arc<Mutex<BodyReservationState>>,
}

#[derive(Debug, Default)]
struct BodyReservationState {
    is_waiting: bool,
    has_too_many_values: bool,
    held: Vec<MemoryReservation>,
}

/// A request body that waits for memory: for its bytes once it turns out to be large, and for its parsed JSON values
/// before it ends.
struct MemoryReservingRequestBody {
    body: Body,
    upload: BodyReservation,
    read_bytes: u64,
    /// The budget of bytes and how many to reserve, until they are reserved.
    bytes: Option<(Arc<ClientMemoryBudget>, u64)>,
    /// The same for the budget of large values, if the body may turn out to be one.
    large: Option<(Arc<ClientMemoryBudget>, u64)>,
    /// For a JSON body, the budget of JSON values and the body's count of them, until they are reserved.
    values: Option<(Arc<ClientMemoryBudget>, JsonValueCounter)>,
    reserving: Option<BoxFuture<'static, ()>>,
    has_ended: bool,
}

/// Counts the values in arrays and objects of JSON text, without parsing it. Empty arrays and
/// objects count as having one.
#[derive(Debug, Default)]
struct JsonValueCounter {
    count: u32,
    is_in_string: bool,
    is_escaped: bool,
}

impl BodyReservation {
    /// Makes a body reserve memory, unless it is known to be small. An unknown length counts as the
    /// route's maximum.
    pub(super) fn meter_body(body: &mut Body, route: &HttpRoute, capacity: &HttpResourceBudgets) -> Option<Self> {
        let (bytes_max, is_json) = match route.body {
            BodyKind::Bytes => (limits::VALUE_BYTES_MAX as u64, false),
            BodyKind::Json(_) => (REQUEST_BYTES_MAX, true),
            // An import is read piece by piece, and has a budget of its own.
            BodyKind::Lines | BodyKind::None | BodyKind::Text | BodyKind::Metrics | BodyKind::Events(_) => return None,
        };
        let bytes = body.size_hint().upper().unwrap_or(bytes_max).min(bytes_max);
        if bytes <= if is_json { SMALL_VALUES.into() } else { SMALL_BYTES } {
            return None;
        }
        let declared = body.size_hint().upper().unwrap_or(u64::MAX).min(limits::LARGE_VALUE_BYTES_MAX as u64);
        let is_large = !is_json && bytes_max < body.size_hint().lower();
        let upload = Self { route: route.name, progress: Arc::default() };
        *body = Body::new(MemoryReservingRequestBody {
            body: std::mem::take(body),
            upload: upload.clone(),
            read_bytes: 0,
            bytes: (!is_large).then(|| (Arc::clone(&capacity.memory.http), bytes)),
            large: (!is_json).then(|| (Arc::clone(&capacity.memory.http_values), declared)),
            values: is_json.then(|| (Arc::clone(&capacity.memory.http_parsed), JsonValueCounter::default())),
            reserving: None,
            has_ended: false,
        });
        Some(upload)
    }

    /// Fails if the body was withheld from the handler, whose own error does not say why.
    pub(super) fn fail_if_starved_or_over_limit(self) -> Result<(), Box<Problem>> {
        let progress = self.progress.lock();
        if progress.has_too_many_values {
            let detail = format!("the body has more than {VALUES_MAX} JSON values");
            let hint = "split it; GET /v1/limits has the limits";
            return Err(match self.route {
                "command" => ErrorCode::BadCommand.with_title("The command is too long", detail, hint),
                _ => ErrorCode::TooManyItems.with_title("The body has too many items", detail, hint),
            });
        }
        if progress.is_waiting {
            let detail = "the memory for large requests is used up".to_owned();
            let hint = "wait and retry, send fewer large values at once, or raise memory_limit";
            return Err(ErrorCode::Overloaded.with_hint(detail, hint));
        }
        Ok(())
    }

    fn reserve(&self, budget: &Arc<ClientMemoryBudget>, bytes: u64) -> BoxFuture<'static, ()> {
        let (upload, mut memory) = (self.clone(), MemoryReservation::empty(budget));
        // One that exceeds its whole budget takes all of it.
        let bytes = budget.bytes.min(usize::try_from(bytes).expect("some MiB"));
        Box::pin(async move {
            upload.progress.lock().is_waiting = true;
            memory.resize(bytes).await;
            let mut progress = upload.progress.lock();
            progress.is_waiting = false;
            progress.held.push(memory);
        })
    }
}

impl JsonValueCounter {
    fn feed(&mut self, text: &[u8]) {
        for byte in text {
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'"' => self.is_in_string = !self.is_in_string,
                b'\\' => self.is_escaped = self.is_in_string,
                b'[' | b'{' | b',' if !self.is_in_string => self.count += 1,
                _ => {}
            }
        }
    }
}

impl HttpBody for MemoryReservingRequestBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> PolledFrame {
        let this = &mut *self;
        loop {
            if let Some(reserving) = &mut this.reserving {
                ready!(reserving.poll_unpin(context));
                this.reserving = None;
            }
            if this.has_ended {
                let Some((budget, JsonValueCounter { count, .. })) = this.values.take() else {
                    return Poll::Ready(None);
                };
                if VALUES_MAX < count {
                    this.upload.progress.lock().has_too_many_values = true;
                    return Poll::Ready(Some(Err(axum::Error::new("too many values"))));
                }
                let bytes = u64::from(count) * VALUE_BYTES;
                this.reserving = (SMALL_VALUES < count).then(|| this.upload.reserve(&budget, bytes));
            } else if SMALL_BYTES < this.read_bytes.saturating_add(this.body.size_hint().lower())
                && let Some((budget, bytes)) = this.bytes.take()
            {
                this.reserving = Some(this.upload.reserve(&budget, bytes));
            } else if (limits::VALUE_BYTES_MAX as u64) < this.read_bytes.saturating_add(this.body.size_hint().lower())
                && let Some((budget, bytes)) = this.large.take()
            {
                this.reserving = Some(this.upload.reserve(&budget, bytes));
            } else if let Some(frame) = ready!(Pin::new(&mut this.body).poll_frame(context)) {
                if let Some(data) = frame.as_ref().ok().and_then(Frame::data_ref) {
                    this.read_bytes += data.len() as u64;
                    this.values.iter_mut().for_each(|(_, count)| count.feed(data));
                }
                return Poll::Ready(Some(frame));
            } else {
                this.has_ended = true;
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;
    use tokio::time::Instant;

    use super::*;
    use crate::http::body::read_body;
    use crate::http::routes::ROUTES;
    use crate::memory::ClientMemoryPools;

    /// Reads a body as a route does. Returns what it holds, or the status that refuses it.
    async fn read_metered(
        capacity: &HttpResourceBudgets,
        route: &str,
        mut body: Body,
    ) -> Result<Option<BodyReservation>, u16> {
        let route = ROUTES.iter().find(|it| it.name == route).unwrap();
        let upload = BodyReservation::meter_body(&mut body, route, capacity);
        let read = read_body(body, 8 << 20, Instant::now() + limits::WRITE_TIMEOUT_DEFAULT).await;
        let finished = upload.clone().map_or(Ok(()), BodyReservation::fail_if_starved_or_over_limit);
        finished.and(read).map(|_| upload).map_err(|problem| problem.status)
    }

    fn zero_body(bytes: usize, is_chunked: bool) -> Body {
        let body = Body::from(vec![0; bytes]);
        if is_chunked { Body::from_stream(body.into_data_stream()) } else { body }
    }

    fn number_array_body(count: u32) -> Body {
        Body::from(serde_json::to_vec(&vec![1; count as usize]).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn large_bodies_wait_for_memory_and_small_ones_do_not() {
        let capacity = &HttpResourceBudgets::new(None, ClientMemoryPools::new(Some(256 << 20)));
        let mut held = Vec::new();
        for body in [zero_body(8 << 20, false), zero_body(100_000, true)] {
            held.push(read_metered(capacity, "batch", body).await.unwrap());
        }
        assert_eq!(capacity.memory.requests_held_bytes(), 16 << 20);
        for is_chunked in [false, true] {
            assert!(read_metered(capacity, "batch", zero_body(1_000, is_chunked)).await.is_ok());
            assert_eq!(read_metered(capacity, "batch", zero_body(100_000, is_chunked)).await.err(), Some(503));
        }
        drop(held);
        assert!(read_metered(capacity, "batch", zero_body(100_000, true)).await.is_ok());
        assert_eq!(capacity.memory.requests_held_bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn upload_of_a_large_value_leaves_room_for_another_and_for_smaller_bodies() {
        let capacity = &HttpResourceBudgets::new(None, ClientMemoryPools::new(Some(1 << 30)));
        let route = ROUTES.iter().find(|it| it.name == "put").unwrap();
        let begin = |bytes| {
            let mut body = zero_body(bytes, false);
            let upload = BodyReservation::meter_body(&mut body, route, capacity);
            (body.into_data_stream().next().now_or_never().is_some(), upload)
        };
        let uploads = [32 << 20, 32 << 20, 1 << 20, 5 << 20].map(begin);
        assert_eq!(uploads.each_ref().map(|(has_begun, _)| *has_begun), [true, true, true, false]);
        assert!(MemoryReservation::empty(&capacity.memory.redis).resize(32 << 20).now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn short_bodies_with_many_values_wait_for_memory() {
        let capacity = &HttpResourceBudgets::new(None, ClientMemoryPools::new(Some(256 << 20)));
        let mut held = Vec::new();
        for _ in 0..capacity.memory.http_parsed.bytes as u64 / VALUE_BYTES / 4_096 {
            held.push(read_metered(capacity, "command", number_array_body(4_096)).await.unwrap());
        }
        assert_eq!(read_metered(capacity, "command", number_array_body(4_096)).await.err(), Some(503));
        assert!(read_metered(capacity, "command", number_array_body(SMALL_VALUES)).await.is_ok());
        drop(held);
        assert!(read_metered(capacity, "command", number_array_body(VALUES_MAX)).await.is_ok());
    }

    #[tokio::test]
    async fn json_body_with_too_many_values_is_refused_before_parsing() {
        let capacity = &HttpResourceBudgets::new(None, ClientMemoryPools::new(None));
        for (route, status) in [("mget", 422), ("batch", 422), ("transact", 422), ("command", 400)] {
            assert_eq!(read_metered(capacity, route, number_array_body(VALUES_MAX + 1)).await.err(), Some(status));
        }
        assert!(read_metered(capacity, "put", number_array_body(VALUES_MAX + 1)).await.is_ok(), "a value is opaque");
    }

    #[test]
    fn json_values_are_counted_across_chunks_and_not_inside_strings() {
        let text = br#"{"a,[": ["\",{", "\\", 1], "b": {"c": 2}}"#;
        for chunk_bytes in 1..text.len() {
            let mut values = JsonValueCounter::default();
            text.chunks(chunk_bytes).for_each(|chunk| values.feed(chunk));
            assert_eq!(values.count, 6);
        }
    }
}
