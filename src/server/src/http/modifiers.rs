//! What any write of keys may carry: `Steadfast-Fence` with `Steadfast-Outer-Fences`, `Idempotency-Key` with
//! `sequence`, and `session`.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName};
use steadfast_client::api::problem::Problem;
use steadfast_client::api::{header, session};
use steadfast_service::modifiers::{IdempotencyKey, WriteModifiers};
use steadfast_state::entry::session::{Fence, LockName, SessionId};

use super::problem::ErrorCode;
use super::query::{QueryParam, QueryParams};
use super::route::HttpRoute;

const FENCE: HeaderName = HeaderName::from_static(header::FENCE);
const OUTER_FENCES: HeaderName = HeaderName::from_static(header::OUTER_FENCES);
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static(header::IDEMPOTENCY_KEY);

/// Parses a write's lock fence, idempotency key and session. A route that writes without checking fences refuses a
/// request that has one. A route that only reads ignores fences.
pub(super) fn parse_modifiers(route: &HttpRoute, request: &Request) -> Result<Option<WriteModifiers>, Box<Problem>> {
    let headers = request.headers();
    if ["GET", "HEAD"].contains(&route.method) || route.name == "mget" {
        return Ok(None);
    }
    if !route.takes_modifiers && headers.contains_key(FENCE) {
        return Err(ErrorCode::BadFence.with_detail(format!("{} {} cannot be fenced", route.method, route.path)));
    }
    check_headers_are_read(route, headers)?;
    if !route.takes_modifiers {
        return Ok(None);
    }
    let query = QueryParams::pick(request.uri(), &QueryParam::MODIFIERS)?;
    let modifiers = WriteModifiers {
        fence: parse_fence(headers)?,
        outer_fences: parse_outer_fences(headers)?,
        session: query.number(QueryParam::Session)?.map(SessionId),
        idempotency_key: parse_idempotency_key(headers, query.number(QueryParam::Sequence)?)?,
        restore_attempt: None,
    };
    Ok(Some(modifiers).filter(|it| *it != WriteModifiers::default()))
}

/// Refuses a header of ours that a write's route does not read. It may be a misspelt guard.
fn check_headers_are_read(route: &HttpRoute, headers: &HeaderMap) -> Result<(), Box<Problem>> {
    let own: &[&str] = match route.name {
        "import" => &[header::IMPORT_PART, header::IMPORT_SINCE, header::IMPORT_IN_DOUBT],
        _ if route.takes_modifiers => &[header::FENCE, header::OUTER_FENCES],
        _ => &[],
    };
    let is_unread = |name: &&str| name.starts_with("steadfast-") && *name != header::ROUTE && !own.contains(name);
    let Some(name) = headers.keys().map(HeaderName::as_str).find(is_unread) else { return Ok(()) };
    let detail = format!("{} {} does not read the header {name}", route.method, route.path);
    Err(ErrorCode::BadParameter.with_hint(detail, "leave it out; a fencing token goes into Steadfast-Fence"))
}

fn parse_fence(headers: &HeaderMap) -> Result<Option<Fence>, Box<Problem>> {
    let refuse = |detail: String| ErrorCode::BadFence.with_detail(detail);
    let Some(value) = only_value(headers, &FENCE).map_err(refuse)? else { return Ok(None) };
    let fence = str::from_utf8(value).unwrap_or_default().parse::<session::Fence>();
    check_lock_name(&fence.map_err(|error| refuse(error.to_string()))?).map(Some)
}

fn parse_outer_fences(headers: &HeaderMap) -> Result<Vec<Fence>, Box<Problem>> {
    let refuse = |detail: String| ErrorCode::BadFence.with_detail(detail);
    let Some(value) = only_value(headers, &OUTER_FENCES).map_err(refuse)? else { return Ok(Vec::new()) };
    let fences = session::Fence::split(str::from_utf8(value).unwrap_or_default());
    let fences = fences.map_err(|error| refuse(error.to_string()))?;
    if !headers.contains_key(FENCE) || session::OUTER_FENCES_MAX < fences.len() {
        let count_max = session::OUTER_FENCES_MAX;
        return Err(refuse(format!("Steadfast-Outer-Fences names up to {count_max} grants beside a Steadfast-Fence")));
    }
    fences.iter().map(check_lock_name).collect()
}

fn check_lock_name(fence: &session::Fence) -> Result<Fence, Box<Problem>> {
    let lock = LockName::try_from(fence.lock.as_bytes());
    Ok(Fence { lock: lock.map_err(|error| ErrorCode::BadFence.with_detail(error.to_string()))?, token: fence.token })
}

pub(super) fn parse_idempotency_key(
    headers: &HeaderMap,
    sequence: Option<u64>,
) -> Result<Option<IdempotencyKey>, Box<Problem>> {
    let refuse = |detail: String| ErrorCode::BadIdempotencyKey.with_detail(detail);
    let Some(value) = only_value(headers, &IDEMPOTENCY_KEY).map_err(refuse)? else {
        return sequence.map_or(Ok(None), |_| Err(refuse("sequence needs an Idempotency-Key".to_owned())));
    };
    // The standard has it in quotes, and most clients send it without.
    let text = value.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")).unwrap_or(value);
    IdempotencyKey::new(text, sequence.unwrap_or(0)).map(Some).map_err(|error| refuse(error.to_string()))
}

fn only_value<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a [u8]>, String> {
    let mut values = headers.get_all(name).iter();
    match (values.next(), values.next()) {
        (value, None) => Ok(value.map(AsRef::as_ref)),
        (_, Some(_)) => Err(format!("the header {name} is given twice")),
    }
}
