//! `/v1/sessions` and `/v1/locks`.

use std::time::Duration;

use axum::extract::Request;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use steadfast_client::api::key::percent_decode;
use steadfast_client::api::problem::Problem;
use steadfast_client::api::session::{
    ClaimView, ListedLock, LockGrant, LockView, LocksView, SESSIONS_PATH, SHARED_PERMITS, SessionRequest, SessionView,
    SessionsView,
};
use steadfast_client::api::units;
use steadfast_codec::limits;
use steadfast_raft::node::api::{ReadConsistency, RequestError};
use steadfast_service::Node;
use steadfast_service::modifiers::WriteModifiers;
use steadfast_service::sessions::{KnownHolder, LockRelease, LockWait, SessionTtl};
use steadfast_state::entry::session::{
    ClaimId, ClaimState, LockClaim, LockInfo, LockName, LockRequest, LockSummary, SessionId, SessionInfo,
};
use tokio::time::Instant;

use super::app::{HttpConnectionContext, HttpSharedState};
use super::modifiers::parse_idempotency_key;
use super::problem::{ErrorCode, RequestKind, request_error_to_problem};
use super::query::{QueryParam, QueryParams, bad_escape_error, conflicting_params_error};
use super::response::{HttpHandlerResult, is_mutating, json_response};
use super::{auth, body, kv};

const TTL_DEFAULT: &str = "10s";
const OPEN_EXAMPLE: &str = "add ?ttl=60s to the URL, or send {\"ttl\": \"60s\"}";

const _: () = assert!(SHARED_PERMITS == limits::LOCK_HOLDERS_MAX);

fn parse_ttl(text: &str) -> Result<SessionTtl, Box<Problem>> {
    let refuse = |detail: String| ErrorCode::BadTtl.with_hint(detail, "ttl=10s");
    let ttl_ms = units::parse_ms(text).map_err(|it| refuse(it.to_string()))?;
    SessionTtl::from_ms(ttl_ms).map_err(|it| refuse(it.to_string()))
}

pub(super) async fn open(app: &HttpSharedState, _: &HttpConnectionContext, mut request: Request) -> HttpHandlerResult {
    let sent = std::mem::take(request.body_mut());
    let (query, timeout) = parse_query(&request, &[QueryParam::Ttl])?;
    let deadline = Instant::now() + timeout;
    let sent = body::read_small_body(request.headers(), sent, deadline).await?;
    let SessionRequest { ttl, ttl_ms } =
        if body::is_blank(&sent) { SessionRequest::default() } else { body::parse_json_object(&sent, OPEN_EXAMPLE)? };
    let asked = [query.get(QueryParam::Ttl).map(str::to_owned), ttl, ttl_ms.map(|ms| format!("{}ms", ms.0))];
    let ttl = match &Vec::from_iter(asked.into_iter().flatten())[..] {
        [] => parse_ttl(TTL_DEFAULT)?,
        [text] => parse_ttl(text)?,
        _ => return Err(ErrorCode::BadTtl.with_hint("the TTL is given twice", OPEN_EXAMPLE)),
    };
    let session = app.node.sessions().open(ttl, deadline).await.map_err(write_problem(app))?;
    Ok(json_response(StatusCode::CREATED, &session_view(session)))
}

pub(super) async fn keep_alive(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (id, deadline) = parse_session_request(&request)?;
    let session = app.node.sessions().keep_alive(id, deadline).await.map_err(write_problem(app))?;
    Ok(json_response(StatusCode::OK, &session_view(session)))
}

pub(super) async fn inspect(app: &HttpSharedState, _: &HttpConnectionContext, request: Request) -> HttpHandlerResult {
    let (id, deadline) = parse_session_request(&request)?;
    let session = app.node.sessions().inspect(id, deadline).await.map_err(read_problem(app))?;
    Ok(json_response(StatusCode::OK, &session_view(session)))
}

pub(super) async fn close(app: &HttpSharedState, _: &HttpConnectionContext, request: Request) -> HttpHandlerResult {
    let (id, deadline) = parse_session_request(&request)?;
    app.node.sessions().close(id, deadline).await.map_err(write_problem(app))?;
    Ok(empty_response(StatusCode::NO_CONTENT))
}

pub(super) async fn list(app: &HttpSharedState, _: &HttpConnectionContext, request: Request) -> HttpHandlerResult {
    let (query, timeout) = parse_query(&request, &[QueryParam::After])?;
    let after = SessionId(query.number(QueryParam::After)?.unwrap_or(0));
    let sessions = app.node.sessions().list(after, Instant::now() + timeout).await.map_err(read_problem(app))?;
    Ok(json_response(StatusCode::OK, &SessionsView { sessions: sessions.into_iter().map(session_view).collect() }))
}

pub(super) async fn acquire(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    use QueryParam::{KeepPlace, Permits, Sequence, Session, Shared, Wait};
    let (query, timeout) = parse_query(&request, &[KeepPlace, Permits, Sequence, Session, Shared, Wait])?;
    let node = with_idempotency_key(app, &request, &query)?;
    let (lock, session, permits) = (parse_lock_name(request.uri())?, parse_session(&query)?, parse_permits(&query)?);
    let wait = parse_wait(&query, timeout)?;
    let keeps_place = query.parse_bool_param(KeepPlace)?;
    let value = read_value(request, timeout).await?;
    let (request, mut draining) = (LockRequest { lock, session, permits, value }, caller.draining.clone());
    let state = node.sessions().acquire_lock(request, wait, keeps_place, Box::pin(draining.wait_for_end())).await;
    match state.map_err(write_problem(app))? {
        ClaimState::Granted { token } => Ok(json_response(StatusCode::OK, &LockGrant { fence: token })),
        ClaimState::Waiting { .. } => Ok(empty_response(StatusCode::ACCEPTED)),
        ClaimState::NotQueued => {
            Err(ErrorCode::LockBusy.with_detail("other sessions hold it, or are ahead in its queue"))
        }
    }
}

pub(super) async fn set_value(app: &HttpSharedState, _: &HttpConnectionContext, request: Request) -> HttpHandlerResult {
    let (query, timeout) = parse_query(&request, &[QueryParam::Fence, QueryParam::Sequence, QueryParam::Session])?;
    let missing =
        || ErrorCode::BadLock.with_hint("no fencing token is given", "add fence=TOKEN, from the lock's grant");
    let node = with_idempotency_key(app, &request, &query)?;
    let token = query.number(QueryParam::Fence)?;
    let (lock, session) = (parse_lock_name(request.uri())?, parse_session(&query)?);
    let (grant, value) =
        (ClaimId { lock, session, token: token.ok_or_else(missing)? }, read_value(request, timeout).await?);
    node.sessions().set_lock_value(grant, value, Instant::now() + timeout).await.map_err(write_problem(app))?;
    Ok(empty_response(StatusCode::NO_CONTENT))
}

async fn read_value(request: Request, timeout: Duration) -> Result<String, Box<Problem>> {
    body::check_length_and_encoding(request.headers(), limits::TEXT_BYTES_MAX)?;
    let value = body::read_body(request.into_body(), limits::TEXT_BYTES_MAX, Instant::now() + timeout).await?;
    String::from_utf8(value.into()).or(Err(ErrorCode::BadLock.with_detail("the value is not UTF-8")))
}

pub(super) async fn list_locks(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (query, timeout) = parse_query(&request, &[QueryParam::After, QueryParam::Prefix])?;
    let [prefix, after] = [QueryParam::Prefix, QueryParam::After].map(|name| query.get(name).unwrap_or_default());
    let locks = app.node.sessions().list_locks(prefix, after, Instant::now() + timeout).await;
    let view = |LockSummary { name, holder_count, waiter_count }| ListedLock {
        name: name.to_string(),
        holder_count,
        waiter_count,
    };
    let locks = locks.map_err(read_problem(app))?.into_iter().map(view).collect();
    Ok(json_response(StatusCode::OK, &LocksView { locks }))
}

pub(super) async fn release(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (query, timeout) = parse_query(&request, &[QueryParam::Fence, QueryParam::Sequence, QueryParam::Session])?;
    let node = with_idempotency_key(app, &request, &query)?;
    let token = query.number::<u64>(QueryParam::Fence)?;
    let (lock, session) = (parse_lock_name(request.uri())?, parse_session(&query)?);
    let deadline = Instant::now() + timeout;
    let mut draining = caller.draining.clone();
    node.sessions()
        .release_lock(LockRelease { lock, session, token }, deadline, Box::pin(draining.wait_for_end()))
        .await
        .map_err(write_problem(app))?;
    Ok(empty_response(StatusCode::NO_CONTENT))
}

pub(super) async fn show(app: &HttpSharedState, caller: &HttpConnectionContext, request: Request) -> HttpHandlerResult {
    let (query, timeout) = parse_query(&request, &[QueryParam::After, QueryParam::AfterValue, QueryParam::Wait])?;
    let (lock, token) = (parse_lock_name(request.uri())?, query.number(QueryParam::After)?.unwrap_or(0));
    let known = KnownHolder { token, value: query.get(QueryParam::AfterValue).map(str::to_owned) };
    let wait = parse_wait(&query, timeout)?;
    let mut draining = caller.draining.clone();
    let info = app.node.sessions().wait_for_new_holder(lock, known, wait, Box::pin(draining.wait_for_end())).await;
    let LockInfo { holder_count, waiter_count, holders, waiters } = info.map_err(read_problem(app))?;
    let [holders, waiters] = [holders, waiters].map(|claims| claims.into_iter().map(claim_view).collect());
    Ok(json_response(StatusCode::OK, &LockView { holders, waiters, holder_count, waiter_count }))
}

/// Returns the `known` parameters, and the timeout that every route of this module takes.
fn parse_query<'a>(request: &'a Request, known: &[QueryParam]) -> Result<(QueryParams<'a>, Duration), Box<Problem>> {
    if is_mutating(request.method()) {
        auth::check_origin(request.headers())?;
    }
    let query = QueryParams::parse(request.uri(), &[known, &[QueryParam::Timeout]].concat())?;
    let timeout = query.timeout(limits::WRITE_TIMEOUT_DEFAULT)?;
    Ok((query, timeout))
}

fn with_idempotency_key(
    app: &HttpSharedState,
    request: &Request,
    query: &QueryParams<'_>,
) -> Result<Node, Box<Problem>> {
    Ok(match parse_idempotency_key(request.headers(), query.number(QueryParam::Sequence)?)? {
        None => app.node.clone(),
        idempotency_key => app.node.with_modifiers(WriteModifiers { idempotency_key, ..WriteModifiers::default() }),
    })
}

fn parse_session_request(request: &Request) -> Result<(SessionId, Instant), Box<Problem>> {
    let (_, timeout) = parse_query(request, &[])?;
    let text = request.uri().path()[SESSIONS_PATH.len()..].split('/').nth(1).unwrap_or_default();
    let id = text.parse().or(Err(ErrorCode::NoSuchSession.with_detail(format!("{text:?} is no id of a session"))))?;
    Ok((SessionId(id), Instant::now() + timeout))
}

pub(super) fn parse_lock_name(uri: &Uri) -> Result<LockName, Box<Problem>> {
    let raw = uri.path().splitn(4, '/').nth(3).unwrap_or_default();
    let name = percent_decode(raw).ok_or_else(|| bad_escape_error(raw))?;
    LockName::try_from(&name[..]).map_err(|error| ErrorCode::BadLock.with_detail(error.to_string()))
}

fn parse_session(query: &QueryParams<'_>) -> Result<SessionId, Box<Problem>> {
    let missing = || ErrorCode::BadLock.with_hint("no session is given", "POST /v1/sessions, then add session=ID");
    query.number(QueryParam::Session)?.map(SessionId).ok_or_else(missing)
}

fn parse_permits(query: &QueryParams<'_>) -> Result<u16, Box<Problem>> {
    match (query.number(QueryParam::Permits)?, query.parse_bool_param(QueryParam::Shared)?) {
        (None, false) => Ok(1),
        (None, true) => Ok(SHARED_PERMITS),
        (Some(_), true) => Err(conflicting_params_error("permits and shared")),
        (Some(permits @ 1..=SHARED_PERMITS), false) => Ok(permits),
        (Some(_), false) => Err(ErrorCode::BadLock.with_detail(format!("a lock has 1 to {SHARED_PERMITS} permits"))),
    }
}

fn parse_wait(query: &QueryParams<'_>, timeout: Duration) -> Result<LockWait, Box<Problem>> {
    let wait_max = query.get(QueryParam::Wait).map(|text| kv::parse_wait(text, ReadConsistency::Linearizable));
    Ok(LockWait { wait_max: wait_max.transpose()?.unwrap_or_default(), timeout })
}

fn write_problem(app: &HttpSharedState) -> impl FnOnce(RequestError) -> Box<Problem> {
    move |error| request_error_to_problem(&error, RequestKind::Write, &app.node.status().cluster())
}

fn read_problem(app: &HttpSharedState) -> impl FnOnce(RequestError) -> Box<Problem> {
    move |error| request_error_to_problem(&error, RequestKind::Read, &app.node.status().cluster())
}

fn empty_response(status: StatusCode) -> Response {
    (status, [("cache-control", "no-store")]).into_response()
}

fn session_view(SessionInfo { id, ttl, user, expires_in_ms, locks, keys }: SessionInfo) -> SessionView {
    let locks = locks.iter().map(LockName::to_string).collect();
    let keys = keys.iter().map(|key| String::from_utf8_lossy(key.as_bytes()).into_owned()).collect();
    SessionView { id: id.0, ttl_ms: ttl.0, expires_in_ms, user, locks, keys }
}

pub(super) fn claim_view(LockClaim { token, is_granted, session, permits, value }: LockClaim) -> ClaimView {
    ClaimView { session: session.0, fence: is_granted.then_some(token), permits, value }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::access::edit::{AclChange, AclUserEdit};
    use crate::access::tests::{add_token_change, change_acl, set_user_change};
    use crate::http::fixture::{HttpTestConnection, run_test_on_in_memory_http};

    impl HttpTestConnection {
        async fn json(&self, user: &str, line: &str) -> Value {
            serde_json::from_str(&self.request_text(user, line, "").await).unwrap()
        }

        async fn status(&self, user: &str, line: &str) -> u16 {
            self.send_request(Some(user), line, "").await.status().as_u16()
        }
    }

    #[test]
    fn late_release_or_acquire_that_is_named_touches_no_other_grant() {
        run_test_on_in_memory_http(2, async |http| {
            let lock = format!("/v1/locks/app:job?session={}", http.json("writer", "POST /v1/sessions").await["id"]);
            let first = &http.json("writer", &format!("POST {lock} acquire-1")).await["fence"];
            for (line, status) in [
                (format!("DELETE {lock} release-1"), 204),
                (format!("POST {lock}&wait=1s acquire-1"), 409),
                (format!("POST {lock}&sequence=2 ordered"), 200),
                (format!("DELETE {lock} release-1"), 204),
                (format!("DELETE {lock}&fence={first}"), 409),
                (format!("DELETE {lock}&sequence=1 ordered"), 422),
                (format!("DELETE {lock}&sequence=3 ordered"), 204),
                (format!("POST {lock}&sequence=2 ordered"), 422),
            ] {
                assert_eq!(http.status("writer", &line).await, status, "{line}");
            }
        });
    }

    #[test]
    fn one_idempotency_key_serves_all_locks_of_a_job_and_its_writes() {
        for (shards, sequence) in [(1, 0), (1, 3), (6, 0)] {
            run_test_on_in_memory_http(shards, async move |http| {
                let session = &http.json("writer", "POST /v1/sessions").await["id"];
                let [first, second] = ["a", "b"].map(|name| format!("/v1/locks/app:{name}?session={session}"));
                for (line, status, holders) in [
                    (format!("POST {first} job"), 200, 1),
                    (format!("PUT /v1/kv/app:report?sequence={sequence} job"), 201, 1),
                    (format!("POST {second} job"), 200, 1),
                    (format!("DELETE {second} job"), 204, 1),
                    (format!("DELETE {first} job"), 204, 0),
                    // Late repeats change nothing.
                    (format!("POST {first} job"), 409, 0),
                    // No lock is granted that the same key could not release any more.
                    (format!("POST {first}&shared=true job"), 422, 0),
                    (format!("DELETE {first} overtaken"), 409, 0),
                    (format!("POST {first} overtaken"), 422, 0),
                    (format!("POST {first} next-job"), 200, 1),
                    (format!("DELETE {first} job"), 204, 1),
                ] {
                    assert_eq!(http.status("writer", &line).await, status, "{line}");
                    assert_eq!(http.json("writer", "GET /v1/locks/app:a").await["holder_count"], holders, "{line}");
                }
            });
        }
    }

    #[test]
    fn one_idempotency_key_sets_only_one_value_of_a_grant() {
        run_test_on_in_memory_http(1, async |http| {
            let lock = format!("/v1/locks/app:a?session={}", http.json("writer", "POST /v1/sessions").await["id"]);
            let set =
                format!("PUT {lock}&fence={} job", http.json("writer", &format!("POST {lock} job")).await["fence"]);
            for (value, status) in [("a", 204), ("b", 422), ("a", 204)] {
                assert_eq!(http.send_request(Some("writer"), &set, value).await.status(), status, "{value}");
            }
            assert_eq!(http.json("writer", "GET /v1/locks/app:a").await["holders"][0]["value"], "a");
        });
    }

    #[test]
    fn only_the_holder_changes_a_locks_value_and_observers_wake_up() {
        run_test_on_in_memory_http(2, async |http| {
            let lock = format!("/v1/locks/app:job?session={}", http.json("writer", "POST /v1/sessions").await["id"]);
            let fence = http.json("writer", &format!("POST {lock}")).await["fence"].as_u64().unwrap();
            let (set, started) = (format!("PUT {lock}&fence={fence}"), Instant::now());
            let poll = format!("GET /v1/locks/app:job?after={fence}&after_value=&wait=30s");
            let change = async {
                tokio::time::sleep(Duration::from_millis(100)).await;
                http.send_request(Some("writer"), &set, "here").await.status()
            };
            let (seen, status) = tokio::join!(http.json("writer", &poll), change);
            assert_eq!((status, &seen["holders"][0]["value"]), (StatusCode::NO_CONTENT, &"here".into()));
            assert!(seen["holders"][0]["fence"] == fence && started.elapsed() < Duration::from_secs(1));
            assert_eq!(http.status("writer", &format!("PUT {lock}&fence={}", fence + 1)).await, 409);
            assert_eq!(http.status("writer", &format!("PUT {lock}")).await, 400);
            assert_eq!(http.status("other", &set).await, 403);
        });
    }

    #[test]
    fn waiter_that_has_lost_its_rights_gets_no_lock() {
        run_test_on_in_memory_http(2, async |http| {
            let held = format!("/v1/locks/app:job?session={}", http.json("admin", "POST /v1/sessions").await["id"]);
            assert_eq!(http.status("admin", &format!("POST {held}")).await, 200);
            let session = &http.json("writer", "POST /v1/sessions").await["id"];
            let wait = format!("POST /v1/locks/app:job?session={session}&wait=5s");
            let revoke_and_release = async {
                tokio::time::sleep(Duration::from_millis(100)).await;
                let change = set_user_change("writer", AclUserEdit::Roles(["other".to_owned()].into()));
                change_acl(&http.app.authenticator, &http.app.node, &change).await.unwrap();
                tokio::time::sleep(Duration::from_millis(100)).await;
                http.status("admin", &format!("DELETE {held}")).await
            };
            assert_eq!(tokio::join!(http.status("writer", &wait), revoke_and_release), (403, 204));
            assert_eq!(http.status("admin", &format!("POST {held}&wait=1s")).await, 200);
        });
    }

    #[test]
    fn locks_are_listed_by_name_in_pages() {
        run_test_on_in_memory_http(2, async |http| {
            let session = &http.json("admin", "POST /v1/sessions?ttl=1h").await["id"];
            let waiter = &http.json("admin", "POST /v1/sessions?ttl=1h").await["id"];
            let mut names: Vec<_> = (0..230).map(|number| format!("app:{}", number * 7)).collect();
            for name in names.iter().map(String::as_str).chain(["a", "app", "apq:1", "zz"]) {
                assert_eq!(http.status("admin", &format!("POST /v1/locks/{name}?session={session}")).await, 200);
            }
            http.status("admin", &format!("POST /v1/locks/app:0?session={waiter}&keep_place=true")).await;
            let mut listed = Vec::<Value>::new();
            for expected in [100, 100, 30, 0] {
                let after = listed.last().map_or("", |it| it["name"].as_str().unwrap());
                let page = http.json("writer", &format!("GET /v1/locks?prefix=app:&after={after}")).await;
                assert_eq!(page["locks"].as_array().unwrap().len(), expected);
                listed.extend_from_slice(page["locks"].as_array().unwrap());
            }
            names.sort();
            assert_eq!(Vec::from_iter(listed.iter().map(|it| it["name"].as_str().unwrap())), names);
            assert_eq!(listed[0], serde_json::json!({ "name": "app:0", "holder_count": 1, "waiter_count": 1 }));
            assert_eq!(http.status("writer", "GET /v1/locks").await, 403);
            let metrics = http.app.node.status().render_metrics();
            for (name, count) in [("sessions", 2), ("lock_holders", 234), ("lock_waiters", 1)] {
                let mut lines = metrics.lines().filter(|it| it.starts_with(&format!("steadfast_shard_{name}{{")));
                assert!(lines.any(|it| it.ends_with(&format!(" {count}"))), "{name}");
            }
        });
    }

    #[test]
    fn inspecting_a_session_says_that_it_has_ended_or_is_anothers() {
        run_test_on_in_memory_http(1, async |http| {
            let session = format!("/v1/sessions/{}", http.json("writer", "POST /v1/sessions").await["id"]);
            assert_eq!(http.status("other", &format!("GET {session}")).await, 403);
            assert_eq!(http.status("writer", &format!("DELETE {session}")).await, 204);
            assert_eq!(http.status("writer", &format!("GET {session}")).await, 404);
        });
    }

    #[test]
    fn deleted_user_loses_its_sessions_and_a_new_one_of_its_name_inherits_nothing() {
        run_test_on_in_memory_http(2, async |http| {
            let session = &http.json("writer", "POST /v1/sessions?ttl=1h").await["id"];
            let next = &http.json("admin", "POST /v1/sessions?ttl=1h").await["id"];
            assert_eq!(http.status("writer", &format!("POST /v1/locks/app:job?session={session}")).await, 200);
            assert_eq!(
                http.status("admin", &format!("POST /v1/locks/app:job?session={next}&keep_place=true")).await,
                202
            );
            assert_eq!(http.status("writer", &format!("PUT /v1/kv/app:host?session={session}")).await, 201);
            let (gate, node, keep_alive) =
                (&http.app.authenticator, &http.app.node, format!("POST /v1/sessions/{session}/keep-alive"));
            for (change, count) in
                [(set_user_change("writer", AclUserEdit::Reset), "1"), (AclChange::DeleteUser("writer"), "2")]
            {
                assert_eq!(http.json("writer", "POST /v1/incr/app:count once").await["value"], "1");
                assert_eq!(http.json("writer", &keep_alive).await["user"], "writer");
                let [role, enable] = [AclUserEdit::Roles(["writer".to_owned()].into()), AclUserEdit::Enable(true)];
                let again = [role, enable].map(|edit| set_user_change("writer", edit));
                for change in [change].into_iter().chain(again).chain([add_token_change("writer", "writer", None)]) {
                    change_acl(gate, node, &change).await.unwrap();
                }
                assert_eq!(http.json("writer", "POST /v1/incr/app:count once").await["value"], count);
            }
            assert!([403, 404].contains(&http.status("writer", &keep_alive).await));
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(http.json("admin", "GET /v1/locks/app:job").await["holders"][0]["session"], *next);
            assert_eq!(http.status("admin", "GET /v1/kv/app:host").await, 404);
        });
    }
}
