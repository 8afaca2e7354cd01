//! Request bodies, read within a size limit and a deadline.
//!
//! A handler that rejects a request may leave its body unread, which would block the next request
//! on the connection. So handlers only borrow the body: a small remainder is discarded, and a large
//! one closes the connection after the response.
//!
//! Large bodies wait for memory: see [`super::upload`].

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Map;
use steadfast_client::api::problem::Problem;
use steadfast_codec::limits;
use steadfast_codec::types::Value;
use steadfast_service::Node;
use tokio::time::{Instant, timeout, timeout_at};

use super::problem::ErrorCode;

/// Maximum body size of a request that needs no body.
const SMALL_BYTES_MAX: usize = 1 << 10;
/// Most bytes of a body's unread remainder that are discarded.
const DRAIN_BYTES_MAX: u64 = 1 << 20;
/// Timeout for discarding a body's unread remainder, which delays the response.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// What polling a body yields.
pub(super) type PolledFrame<E = axum::Error> = Poll<Option<Result<Frame<Bytes>, E>>>;

/// A body lent to a handler. What the handler leaves unread comes back on drop.
#[derive(Debug)]
struct LentRequestBody<B> {
    /// `None` once the body has ended.
    body: Option<B>,
    is_begun: bool,
    return_slot: Arc<Mutex<Option<UnreadBody<B>>>>,
}

/// Receives a connection's unread bodies.
#[derive(Debug)]
pub(super) struct UnreadBodySlot<B>(Arc<Mutex<Option<UnreadBody<B>>>>);

#[derive(Debug)]
pub(super) struct UnreadBody<B> {
    body: B,
    is_begun: bool,
}

impl<B> UnreadBodySlot<B>
where
    B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<axum::BoxError>,
{
    pub(super) fn new() -> Self {
        Self(Arc::default())
    }

    pub(super) fn lend(&self, body: B) -> Body {
        if body.is_end_stream() {
            return Body::empty();
        }
        Body::new(LentRequestBody { body: Some(body), is_begun: false, return_slot: Arc::clone(&self.0) })
    }

    /// Returns the body that a handler has dropped, unless the handler has read it all.
    pub(super) fn take_unread(&self) -> Option<UnreadBody<B>> {
        self.0.lock().take()
    }
}

impl<B: HttpBody<Data = Bytes> + Unpin> UnreadBody<B> {
    /// Discards the rest of the body and returns whether its end was reached. A client that `waits` for `100 Continue`
    /// must not get one now.
    pub(super) async fn try_discard_rest(mut self, waits: bool) -> bool {
        if (waits && !self.is_begun) || DRAIN_BYTES_MAX < self.body.size_hint().lower() {
            return false;
        }
        let skipping = async {
            let mut bytes = 0;
            while let Some(frame) = self.body.frame().await {
                let Ok(frame) = frame else { return false };
                bytes += frame.data_ref().map_or(0, |data| data.len() as u64);
                if DRAIN_BYTES_MAX < bytes {
                    return false;
                }
            }
            true
        };
        timeout(DRAIN_TIMEOUT, skipping).await.unwrap_or(false)
    }
}

impl<B: HttpBody<Data = Bytes> + Unpin> HttpBody for LentRequestBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> PolledFrame<B::Error> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let polled = Pin::new(body).poll_frame(context);
        self.is_begun = true;
        let frame = ready!(polled);
        if !matches!(frame, Some(Ok(_))) {
            self.body = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), HttpBody::size_hint)
    }
}

impl<B> Drop for LentRequestBody<B> {
    fn drop(&mut self) {
        if let Some(body) = self.body.take() {
            let rest = UnreadBody { body, is_begun: self.is_begun };
            *self.return_slot.lock() = Some(rest);
        }
    }
}

/// Rejects a body not declared as JSON, which could be a cross-site form post. `example` shows what
/// to send.
pub(super) fn require_json_type(headers: &HeaderMap, example: &str) -> Result<(), Box<Problem>> {
    let media = media_type(headers);
    if media.eq_ignore_ascii_case("application/json") {
        return Ok(());
    }
    let detail = format!("the Content-Type is {media:?}, not application/json");
    Err(ErrorCode::NotJson.with_hint(detail, example))
}

/// Returns the media type without its parameters.
pub(super) fn media_type(headers: &HeaderMap) -> &str {
    let media = headers.get(CONTENT_TYPE).and_then(|media| media.to_str().ok()).unwrap_or("");
    media.split(';').next().unwrap_or("").trim()
}

/// Parses a body that is a JSON object of the shape of `T`.
pub(super) fn parse_json_object<T: DeserializeOwned>(body: &[u8], example: &str) -> Result<T, Box<Problem>> {
    // Derived deserializers also accept arrays for structs.
    if body.iter().find(|byte| !byte.is_ascii_whitespace()) != Some(&b'{') {
        return Err(ErrorCode::BadJson.with_hint("the body is not a JSON object", example));
    }
    parse_json_body(body, example)
}

/// Parses a JSON body. Errors include line and column.
pub(super) fn parse_json_body<'a, T: Deserialize<'a>>(body: &'a [u8], example: &str) -> Result<T, Box<Problem>> {
    serde_json::from_slice(body).map_err(|error| ErrorCode::BadJson.with_hint(error.to_string(), example))
}

/// Whether a body says nothing. JSON libraries send `null` or `{}` for that.
pub(super) fn is_blank(body: &[u8]) -> bool {
    body.trim_ascii().is_empty()
        || serde_json::from_slice::<Option<Map<_, _>>>(body).is_ok_and(|fields| fields.is_none_or(|it| it.is_empty()))
}

/// Takes the body of a request that needs none.
pub(super) async fn read_empty_body(headers: &HeaderMap, body: Body) -> Result<(), Box<Problem>> {
    let body = read_small_body(headers, body, Instant::now() + limits::WRITE_TIMEOUT_DEFAULT).await?;
    if is_blank(&body) {
        return Ok(());
    }
    Err(ErrorCode::BadJson.with_hint("this request takes no body", "put its parameters into the URL's query"))
}

/// Reads a body that has a few fields at most.
pub(super) async fn read_small_body(headers: &HeaderMap, body: Body, deadline: Instant) -> Result<Bytes, Box<Problem>> {
    check_length_and_encoding(headers, SMALL_BYTES_MAX)?;
    read_body(body, SMALL_BYTES_MAX, deadline).await
}

/// Rejects an encoded body (such as gzip): the encoding would not be stored, so readers would get
/// the wrong bytes.
pub(super) fn reject_content_encoding(headers: &HeaderMap) -> Result<(), Box<Problem>> {
    let is_plain = |coding: &[u8]| {
        let coding = coding.trim_ascii();
        coding.is_empty() || coding.eq_ignore_ascii_case(b"identity")
    };
    let mut codings = headers.get_all(CONTENT_ENCODING).iter();
    let all_plain = |value: &HeaderValue| value.as_bytes().split(|byte| *byte == b',').all(is_plain);
    let Some(encoded) = codings.find(|value| !all_plain(value)) else { return Ok(()) };
    let detail = format!("Content-Encoding: {encoded:?} would be lost");
    Err(ErrorCode::EncodedBody.with_detail(detail))
}

/// Rejects a body by its headers, as encoded or too long, so a client that waits for `100 Continue`
/// never sends it.
pub(super) fn check_length_and_encoding(headers: &HeaderMap, bytes_max: usize) -> Result<(), Box<Problem>> {
    reject_content_encoding(headers)?;
    let Some(length) = headers.get(CONTENT_LENGTH) else { return Ok(()) };
    let length: Option<u64> = length.to_str().ok().and_then(|length| length.parse().ok());
    match length {
        Some(length) if length <= bytes_max as u64 => Ok(()),
        Some(_) | None => Err(body_too_large_error(bytes_max)),
    }
}

pub(super) async fn read_body(body: Body, bytes_max: usize, deadline: Instant) -> Result<Bytes, Box<Problem>> {
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(body_too_large_error(bytes_max));
    }
    timeout_at(deadline, collect_chunks(body, bytes_max)).await.unwrap_or_else(|_elapsed| Err(body_timeout_error()))
}

/// Reads a body that is a value, or a message.
pub(super) async fn read_value(body: Body, node: &Node, deadline: Instant) -> Result<Value, Box<Problem>> {
    let bytes_max = node.commands().request_limits().value_bytes_max;
    match read_body(body, bytes_max, deadline).await {
        Ok(bytes) => Ok(Value::try_from(bytes).expect("the setting is bounded")),
        Err(problem) if problem.status == StatusCode::PAYLOAD_TOO_LARGE => {
            let detail = format!("the body has more than {bytes_max} bytes");
            Err(ErrorCode::TooLarge.with_hint(detail, "send a smaller value, or raise value_bytes_max"))
        }
        Err(problem) => Err(problem),
    }
}

/// Copies chunks into one buffer as they come: a list of tiny ones would take many times their size.
async fn collect_chunks(mut body: Body, bytes_max: usize) -> Result<Bytes, Box<Problem>> {
    // A body of one chunk is not copied.
    let (mut first, mut all) = (Bytes::new(), Vec::new());
    while let Some(frame) = body.frame().await {
        let Ok(chunk) = frame.map_err(|error| truncated_body_error(&error))?.into_data() else { continue };
        if bytes_max < first.len() + all.len() + chunk.len() {
            return Err(body_too_large_error(bytes_max));
        }
        if first.is_empty() && all.is_empty() {
            first = chunk;
            continue;
        }
        let rest = usize::try_from(body.size_hint().lower()).unwrap_or(bytes_max);
        all.reserve(first.len() + chunk.len() + rest.min(bytes_max));
        all.extend_from_slice(&std::mem::take(&mut first));
        all.extend_from_slice(&chunk);
    }
    Ok(if all.is_empty() { first } else { all.into() })
}

pub(super) fn truncated_body_error(error: &dyn std::fmt::Display) -> Box<Problem> {
    let detail = format!("the connection broke or the body's framing is invalid: {error}");
    ErrorCode::BodyIncomplete.with_detail(detail)
}

pub(super) fn body_timeout_error() -> Box<Problem> {
    ErrorCode::BodyTimeout.with_detail("the request timed out before its body arrived")
}

fn body_too_large_error(bytes_max: usize) -> Box<Problem> {
    let detail = format!("the body has more than {bytes_max} bytes");
    ErrorCode::TooLarge.with_detail(detail)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::pin::Pin;
    use std::task::{Context, Poll};
    use std::time::Duration;

    use hyper::body::Frame;
    use tokio::time::Instant;

    use super::*;

    /// A chunked body of unknown length, infinite if `endless`.
    struct ChunkedTestBody {
        left: Vec<Bytes>,
        endless: bool,
    }

    impl HttpBody for ChunkedTestBody {
        type Data = Bytes;
        type Error = Infallible;

        fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
            match self.left.pop() {
                Some(chunk) => Poll::Ready(Some(Ok(Frame::data(chunk)))),
                None if self.endless => Poll::Pending,
                None => Poll::Ready(None),
            }
        }
    }

    async fn read_chunks(sizes: &[usize], endless: bool) -> Result<Bytes, (u16, String)> {
        let left = sizes.iter().map(|size| Bytes::from(vec![0; *size])).collect();
        let deadline = Instant::now() + Duration::from_secs(5);
        let read = read_body(Body::new(ChunkedTestBody { left, endless }), 100, deadline).await;
        read.map_err(|problem| (problem.status, problem.code))
    }

    #[tokio::test]
    async fn http_body_size_limit_applies_while_chunks_are_read() {
        assert_eq!(read_chunks(&[60, 40], false).await.map(|bytes| bytes.len()), Ok(100));
        let refused = Err((413, "too-large".to_owned()));
        assert_eq!(read_chunks(&[60, 41], false).await, refused);
        assert_eq!(read_chunks(&[60, 41], true).await, refused, "before the end is there");
    }

    #[tokio::test]
    async fn a_body_declared_too_long_is_refused_unread() {
        let deadline = Instant::now() + Duration::from_secs(5);
        let read = read_body(Body::from(vec![0; 101]), 100, deadline).await;
        assert_eq!(read.expect_err("one byte too many").status, 413);
    }

    #[tokio::test(start_paused = true)]
    async fn missing_body_times_out_at_the_deadline() {
        let started = Instant::now();
        assert_eq!(read_chunks(&[60], true).await, Err((408, "body-timeout".to_owned())));
        assert_eq!(started.elapsed().as_secs(), 5);
    }

    #[tokio::test]
    async fn bodyless_http_routes_accept_only_a_blank_body() {
        let check =
            async |body: &'static str| read_empty_body(&HeaderMap::new(), body.into()).await.map_err(|it| it.status);
        assert_eq!([check("{}").await, check("null").await], [Ok(()); 2]);
        for bad in ["[]", "{", r#"{"node": 2}"#] {
            assert_eq!(check(bad).await, Err(400), "{bad}");
        }
    }

    /// Lends a body of chunks to a handler that reads so many of them, and returns whether the rest could be
    /// skipped.
    async fn is_rest_drained(sizes: &[usize], endless: bool, read: usize, waits: bool) -> bool {
        let desk = UnreadBodySlot::new();
        let left = sizes.iter().map(|size| Bytes::from(vec![0; *size])).collect();
        let mut lent = desk.lend(ChunkedTestBody { left, endless });
        for _ in 0..read {
            lent.frame().await;
        }
        drop(lent);
        match desk.take_unread() {
            Some(rest) => rest.try_discard_rest(waits).await,
            None => true,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unread_body_is_drained_only_if_small_and_prompt() {
        const MIB: usize = 1 << 20;
        assert!(is_rest_drained(&[10, 10], false, 3, false).await, "it was read to its end");
        assert!(is_rest_drained(&[10, 10], false, 1, false).await);
        assert!(is_rest_drained(&[MIB - 10, 10], false, 0, false).await);
        assert!(!is_rest_drained(&[MIB - 10, 11], false, 0, false).await, "too much");
        assert!(!is_rest_drained(&[10], true, 0, false).await, "it does not come");
        assert!(!is_rest_drained(&[10], false, 0, true).await, "the client would be told to send it");
        assert!(is_rest_drained(&[10, 10], false, 1, true).await, "it was told before");
    }
}
