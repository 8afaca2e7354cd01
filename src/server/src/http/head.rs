//! Limits on the request line and headers. They are well below the HTTP library's own, because it
//! rejects requests without an explanation.

use std::time::Duration;

use axum::http::uri::PathAndQuery;
use axum::http::{HeaderMap, Uri};
use steadfast_client::api::problem::Problem;

use super::problem::ErrorCode;

/// Longest target, path and query. Several of the longest keys fit, percent-encoded.
pub(super) const TARGET_BYTES_MAX: usize = 16 << 10;
/// Maximum headers. Browsers and proxies send some thirty.
pub(super) const HEADERS_MAX: usize = 64;
/// Maximum bytes of names and values of headers.
pub(super) const HEAD_BYTES_MAX: usize = 64 << 10;
/// Maximum connection buffer, which a head must fit in. It also bounds the unsent response bytes
/// given to the HTTP library.
pub(super) const BUFFER_BYTES_MAX: usize = 128 << 10;
/// Timeout for a head, including the idle time before it. Clients and load balancers keep idle
/// connections for one to ten minutes and must close first, because a request that races our close
/// is lost.
pub(super) const HEAD_TIMEOUT: Duration = Duration::from_secs(620);

pub(super) fn check_head_limits(uri: &Uri, headers: &HeaderMap) -> Result<(), Box<Problem>> {
    let target_bytes = uri.path_and_query().map_or(0, |target: &PathAndQuery| target.as_str().len());
    if TARGET_BYTES_MAX < target_bytes {
        let detail = format!("the target has {target_bytes} bytes, more than {TARGET_BYTES_MAX}");
        return Err(ErrorCode::TargetTooLong.with_detail(detail));
    }
    let header_bytes: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    if HEADERS_MAX < headers.len() || HEAD_BYTES_MAX < header_bytes {
        let detail = format!(
            "there are {} headers of {header_bytes} bytes; the limits are {HEADERS_MAX} headers \
             and {HEAD_BYTES_MAX} bytes",
            headers.len()
        );
        return Err(ErrorCode::HeadTooLarge.with_detail(detail));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderName, HeaderValue};

    use super::*;

    fn refusal_status(target_bytes: usize, headers: usize, value_bytes: usize) -> Option<u16> {
        let uri: Uri = format!("/{}", "x".repeat(target_bytes - 1)).parse().expect("a target");
        let mut map = HeaderMap::new();
        for n in 0..headers {
            let name = HeaderName::try_from(format!("x-{n:02}")).expect("a name");
            map.insert(name, HeaderValue::try_from("v".repeat(value_bytes)).expect("a value"));
        }
        check_head_limits(&uri, &map).err().map(|problem| problem.status)
    }

    #[test]
    fn oversized_request_heads_are_refused() {
        assert_eq!(refusal_status(TARGET_BYTES_MAX, HEADERS_MAX, 1_000), None);
        assert_eq!(refusal_status(TARGET_BYTES_MAX + 1, 1, 1), Some(414));
        assert_eq!(refusal_status(1, HEADERS_MAX + 1, 1), Some(431));
        assert_eq!(refusal_status(1, 1, HEAD_BYTES_MAX), Some(431));
    }
}
