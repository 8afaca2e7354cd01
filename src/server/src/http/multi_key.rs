//! `POST /v1/mget` and `POST /v1/batch`: many keys at once.
//!
//! Each item is routed like a separate request; concurrent items for one leader share frames and
//! Raft entries. Items of one slot run sequentially, so they apply in order even across a failover. Consecutive reads
//! among them share one request, and so do consecutive writes that have no condition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, StatusCode, Uri};
use axum::response::Response;
use futures_util::{StreamExt, stream};
use steadfast_client::api::header;
use steadfast_client::api::many::{BatchRequest, Item, ItemOutcome, ItemProblem, ManyAnswer, MgetRequest};
use steadfast_client::api::number::Exact;
use steadfast_client::api::ops::{GetResult, OpResult};
use steadfast_client::api::problem::{Outcome, Problem};
use steadfast_codec::limits;
use steadfast_codec::types::{Database, Key, Slot};
use steadfast_raft::node::api::{
    ForwardingMode, FoundKey, ReadConsistency, ReportedValue, RequestError, ResponseHeader, ShardResponse,
};
use steadfast_service::Node;
use steadfast_state::entry::reply::{KeyCommandResult, WriteResult};
use steadfast_state::entry::request::{KeyCommand, WriteRequest};
use tokio::time::Instant;

use super::app::{HttpConnectionContext, HttpSharedState};
use super::capacity::{HttpResourceBudgets, response_memory_problem};
use super::kv::ops::{self, ParsedOp};
use super::problem::{self, ErrorCode, RequestKind, request_error_to_problem};
use super::query::{QueryParam, QueryParams};
use super::response::{HttpHandlerResult, json_response};
use super::{auth, body, kv};
use crate::listener::ResponseReservation;

const BODY_BYTES_MAX: usize = 8 << 20;
/// Maximum JSON bytes of values in a response. The rest of each item is small, so the total stays
/// below the clients' 16 MiB limit.
const VALUES_BYTES_MAX: usize = 15 << 20;
/// Maximum slots of one request that are worked on at the same time.
const CONCURRENT_SLOTS_MAX: usize = 64;

const MGET_EXAMPLE: &str = "send {\"keys\": [\"a\", \"b\"]} as application/json";
const BATCH_EXAMPLE: &str = "send {\"ops\": [{\"put\": {\"key\": \"a\", \"value\": \"1\"}}, \
                             {\"get\": {\"key\": \"b\"}}]} as application/json";
const FAILED: HeaderName = HeaderName::from_static(header::BATCH_FAILED);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MultiKeyExecutionOptions {
    db: Database,
    timeout: Duration,
    route: ForwardingMode,
    consistency: ReadConsistency,
}

/// A response's budget for values.
#[derive(Debug)]
struct ResponseValueBudget {
    /// The bytes that are left of [`VALUES_BYTES_MAX`].
    left: AtomicUsize,
    /// Its share of the global budget.
    reservation: ResponseReservation,
    capacity: Arc<HttpResourceBudgets>,
}

/// The kinds of requests on many keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MultiKeyKind {
    Mget,
    Batch,
}

/// Reads many keys, or executes many operations.
pub(super) async fn serve_multi_key(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
    kind: MultiKeyKind,
) -> HttpHandlerResult {
    let started = Instant::now();
    let (head, body) = request.into_parts();
    let asked = parse_params(&head.uri, &head.headers, kind)?;
    let deadline = started + asked.timeout;
    let body = body::read_body(body, BODY_BYTES_MAX, deadline).await?;
    let typed = match kind {
        MultiKeyKind::Mget => {
            parse_mget_keys(asked.db, &body)?.into_iter().map(|key| (KeyCommand::Get(key), None)).collect()
        }
        MultiKeyKind::Batch => parse_batch_ops(asked.db, &body)?,
    };
    let values = ResponseValueBudget::new(&app.capacity);
    Ok(execute_all(&app.node.with_forwarding(asked.route), typed, asked.consistency, deadline, &values).await)
}

fn parse_params(uri: &Uri, headers: &HeaderMap, kind: MultiKeyKind) -> Result<MultiKeyExecutionOptions, Box<Problem>> {
    let example = kind.example_body();
    auth::check_origin(headers)?;
    body::require_json_type(headers, example)?;
    let route = kv::parse_route_header(headers)?;
    if route == ForwardingMode::Redirect {
        let detail = "the keys may have different leaders, so a redirect is not possible";
        let hint = "use proxy or local, or omit it";
        return Err(ErrorCode::BadRoute.with_hint(detail, hint));
    }
    let (known, default): (&[QueryParam], _) = match kind {
        MultiKeyKind::Mget => (
            &[QueryParam::Consistency, QueryParam::Db, QueryParam::MaxStaleness, QueryParam::Timeout],
            limits::READ_TIMEOUT_DEFAULT,
        ),
        MultiKeyKind::Batch => (
            &[QueryParam::Db, QueryParam::Sequence, QueryParam::Session, QueryParam::Timeout],
            limits::WRITE_TIMEOUT_DEFAULT,
        ),
    };
    let query = QueryParams::parse(uri, known)?;
    let timeout = query.timeout(default)?;
    let consistency = kv::parse_consistency(&query)?;
    body::check_length_and_encoding(headers, BODY_BYTES_MAX)?;
    Ok(MultiKeyExecutionOptions { db: query.db()?.unwrap_or_default(), timeout, route, consistency })
}

fn parse_mget_keys(db: Database, bytes: &[u8]) -> Result<Vec<Key>, Box<Problem>> {
    let asked: MgetRequest = body::parse_json_object(bytes, MGET_EXAMPLE)?;
    let (names, is_text) = match asked {
        MgetRequest { keys: Some(keys), keys64: None } => (keys, true),
        MgetRequest { keys: None, keys64: Some(keys) } => (keys, false),
        MgetRequest { .. } => {
            let detail = "it must have either keys or keys64";
            return Err(ErrorCode::BadJson.with_title("No keys given", detail, MGET_EXAMPLE));
        }
    };
    check_item_count(names.len(), MGET_EXAMPLE)?;
    let key = |(at, name): (usize, String)| {
        let place = format!("{}[{at}]", if is_text { "keys" } else { "keys64" });
        let (text, base64) = if is_text { (Some(name), None) } else { (None, Some(name)) };
        ops::parse_key(db, text, base64, &place)
    };
    names.into_iter().enumerate().map(key).collect()
}

fn parse_batch_ops(db: Database, bytes: &[u8]) -> Result<Vec<ParsedOp>, Box<Problem>> {
    let asked: BatchRequest = body::parse_json_object(bytes, BATCH_EXAMPLE)?;
    check_item_count(asked.ops.len(), BATCH_EXAMPLE)?;
    let ops = asked.ops.into_iter().enumerate();
    ops.map(|(at, op)| ops::parse_op(db, op, &format!("ops[{at}]"))).collect()
}

fn check_item_count(count: usize, example: &str) -> Result<(), Box<Problem>> {
    let max = limits::BATCH_ITEMS_MAX;
    if (1..=max).contains(&count) {
        return Ok(());
    }
    let detail = format!("it has {count} items; 1 to {max} are allowed");
    Err(ErrorCode::TooManyItems.with_hint(detail, example))
}

/// Executes all reads or operations of a multi-key request, those of one slot in order.
async fn execute_all(
    node: &Node,
    typed: Vec<ParsedOp>,
    consistency: ReadConsistency,
    deadline: Instant,
    values: &ResponseValueBudget,
) -> Response {
    let count = typed.len();
    let mut slots: BTreeMap<Option<Slot>, Vec<(usize, ParsedOp)>> = BTreeMap::new();
    for (at, typed) in typed.into_iter().enumerate() {
        let slot = typed.0.key().map(Slot::for_key);
        slots.entry(slot).or_default().push((at, typed));
    }
    let slots = stream::iter(slots.into_values()).map(|items| async move {
        let mut done = Vec::with_capacity(items.len());
        let mut run_max = items.len();
        while let rest @ [(at, first), ..] = &items[done.len()..] {
            let run = &rest[..run_length(node, rest).min(run_max)];
            let results = if run.len() == 1 {
                run_max = run_max.max(2);
                vec![
                    Box::pin(execute_item(&node.for_batch_item(*at), first.clone(), consistency, deadline, values))
                        .await,
                ]
            } else {
                let results = Box::pin(execute_run(node, run, consistency, deadline, values)).await;
                run_max = if results.is_empty() { run.len() / 2 } else { 2 * results.len() };
                results
            };
            done.extend(run.iter().map(|(at, _)| *at).zip(results));
        }
        done
    });
    let mut done: Vec<(usize, Item)> =
        slots.buffer_unordered(CONCURRENT_SLOTS_MAX).map(stream::iter).flatten().collect().await;
    done.sort_by_key(|(at, _)| *at);
    debug_assert_eq!(done.len(), count);
    let results: Vec<Item> = done.into_iter().map(|(_, item)| item).collect();
    let failed = results.iter().filter(|item| item.outcome != ItemOutcome::Applied).count();
    let mut response = json_response(StatusCode::OK, &ManyAnswer { results });
    response.headers_mut().insert(FAILED, failed.into());
    response
}

/// Returns how many of the first items of a slot can share one request. Its writes share a revision, so their keys differ.
fn run_length(node: &Node, items: &[(usize, ParsedOp)]) -> usize {
    let is_read = |(_, (command, _)): &(usize, ParsedOp)| matches!(command, KeyCommand::Get(_));
    if is_read(&items[0]) {
        return items.iter().take_while(|it| is_read(it)).count();
    }
    let mut keys = BTreeSet::new();
    let writes = items.iter().take_while(|it @ (_, (command, predicate))| {
        !node.has_modifiers() && !is_read(it) && predicate.is_none() && keys.insert(command.key())
    });
    writes.count().max(1)
}

/// Runs several items as one request, and returns the results of some of the first. None: it has changed nothing, and
/// fewer items must be tried, to find the one that fails.
async fn execute_run(
    node: &Node,
    run: &[(usize, ParsedOp)],
    consistency: ReadConsistency,
    deadline: Instant,
    values: &ResponseValueBudget,
) -> Vec<Item> {
    let commands = run.iter().map(|(_, (command, _))| command);
    if let (_, (KeyCommand::Get(_), _)) = run[0] {
        if values.is_exhausted() {
            return commands.map(|_| exhaust_budget_and_fail_item(values)).collect();
        }
        let keys = commands.filter_map(KeyCommand::key).cloned().collect();
        let Ok(read) = node.keys().get_some(keys, consistency, deadline).await else { return Vec::new() };
        let bytes_of = |found: &Option<FoundKey>| Some(found.as_ref()?.string_value()?.as_bytes().len());
        let fitting = read.body.iter().take_while(|found| bytes_of(found).is_none_or(|it| !values.must_wait_for(it)));
        return fitting.map(|found| get_result_to_item(found.as_ref(), &read.header, values)).collect();
    }
    let request = WriteRequest::transaction(Vec::new(), commands.clone().cloned().collect(), Vec::new(), 0);
    match kv::write_and_get_ttl_if_bound_hit(node, request, deadline).await {
        Ok((ShardResponse { header, body: WriteResult::Executed { results, .. }, .. }, _)) => {
            results.iter().map(|result| written_item(result, &header)).collect()
        }
        Err(error @ RequestError::Unknown(_)) => vec![request_error_item(&error, RequestKind::Write, node); run.len()],
        Ok(_) | Err(RequestError::NotApplied(_) | RequestError::Redirect(_)) => Vec::new(),
    }
}

impl ResponseValueBudget {
    fn new(capacity: &Arc<HttpResourceBudgets>) -> Self {
        let reservation = capacity.responses.new_empty_reservation();
        Self { left: AtomicUsize::new(VALUES_BYTES_MAX), reservation, capacity: Arc::clone(capacity) }
    }

    /// Whether a value of this size would be the response's first, and the port has no memory for it.
    fn must_wait_for(&self, bytes: usize) -> bool {
        !self.is_exhausted() && self.reservation.is_empty() && !self.capacity.has_room_for_response(bytes)
    }

    fn try_take(&self, bytes: usize) -> bool {
        // A value over the limit can still be read alone.
        let alone = || (!self.is_exhausted() && self.reservation.is_empty()).then_some(0);
        let left = self.left.load(Relaxed).checked_sub(bytes).or_else(alone);
        let Some(left) = left.filter(|_| self.reservation.try_reserve(bytes)) else { return false };
        self.left.store(left, Relaxed);
        true
    }

    fn is_exhausted(&self) -> bool {
        self.left.load(Relaxed) == 0
    }

    fn exhaust(&self) {
        self.left.store(0, Relaxed);
    }
}

impl MultiKeyKind {
    fn example_body(self) -> &'static str {
        match self {
            Self::Mget => MGET_EXAMPLE,
            Self::Batch => BATCH_EXAMPLE,
        }
    }
}

async fn execute_item(
    node: &Node,
    (command, predicate): ParsedOp,
    consistency: ReadConsistency,
    deadline: Instant,
    values: &ResponseValueBudget,
) -> Item {
    if let KeyCommand::Get(key) = command {
        if values.is_exhausted() {
            return exhaust_budget_and_fail_item(values);
        }
        let mut read = node.keys().get(key.clone(), consistency, deadline).await;
        let value = read.as_ref().ok().and_then(|read| read.body.as_ref()?.string_value());
        if let Some(bytes) = value.map(|it| it.as_bytes().len()).filter(|bytes| values.must_wait_for(*bytes)) {
            // It becomes the response's only value, and is read again so that no copy of it waits.
            drop(read);
            values.exhaust();
            let Some(_first) = values.capacity.wait_for_response_room(bytes, deadline).await else {
                return problem_item(&response_memory_problem());
            };
            read = node.keys().get(key, consistency, deadline).await;
            values.left.store(1, Relaxed);
        }
        return match read {
            Ok(read) => get_result_to_item(read.body.as_ref(), &read.header, values),
            Err(error) => request_error_item(&error, RequestKind::Read, node),
        };
    }
    match kv::write_and_get_ttl_if_bound_hit(node, WriteRequest::single(command, predicate), deadline).await {
        Ok((written, ends_in_ms)) => write_result_to_item(&written, ends_in_ms),
        Err(error) => request_error_item(&error, RequestKind::Write, node),
    }
}

/// Returns what a read found, if it fits the response.
fn get_result_to_item(found: Option<&FoundKey>, header: &ResponseHeader, values: &ResponseValueBudget) -> Item {
    let Some(found) = found else {
        return applied_item(404, header, OpResult::Get(GetResult::default()));
    };
    let value = match &found.content {
        ReportedValue::Value(value) => value.as_bytes(),
        ReportedValue::Collection(kind) => return problem_item(&problem::wrong_type_error(*kind)),
    };
    if !values.try_take(ops::json_encoded_len(value)) {
        return exhaust_budget_and_fail_item(values);
    }
    let left_ms = found.expires_in.map(|ttl| ttl.0);
    let result = ops::get_result(value, found.revision, left_ms);
    applied_item(200, header, OpResult::Get(result))
}

/// Marks the response as full. Later, smaller values are refused too, so the result does not depend
/// on which item was faster.
fn exhaust_budget_and_fail_item(values: &ResponseValueBudget) -> Item {
    values.exhaust();
    let detail = "the response reached its size limit; request this key again";
    problem_item(&ErrorCode::ResponseFull.with_detail(detail))
}

fn write_result_to_item(written: &ShardResponse<WriteResult>, ends_in_ms: Option<u64>) -> Item {
    match &written.body {
        WriteResult::Executed { results, .. } => written_item(&results[0], &written.header),
        WriteResult::Aborted { reason, .. } => problem_item(&kv::abort_problem(*reason, ends_in_ms)),
        WriteResult::Undone(_) => unreachable!("only a batch is undone"),
        WriteResult::ConditionFailed { current } => {
            let detail = match current {
                Some(current) => format!("the key has revision {current}"),
                None => "there is no such key".to_owned(),
            };
            let mut item = problem_item(&ErrorCode::PreconditionFailed.with_detail(detail));
            if let Some(problem) = &mut item.problem {
                problem.current = current.map(|revision| Exact(revision.0));
            }
            item
        }
    }
}

fn written_item(result: &KeyCommandResult, header: &ResponseHeader) -> Item {
    let result = ops::to_op_result(result, header);
    let status = match &result {
        OpResult::Put(put) if put.created => 201,
        OpResult::Delete(_) => 204,
        OpResult::Get(_) | OpResult::Put(_) | OpResult::Incr(_) => 200,
    };
    applied_item(status, header, result)
}

fn request_error_item(error: &RequestError, wanted: RequestKind, node: &Node) -> Item {
    problem_item(&request_error_to_problem(error, wanted, &node.status().cluster()))
}

fn problem_item(problem: &Problem) -> Item {
    let Problem { code, detail, status, outcome, retry, expires_in_ms, .. } = problem.clone();
    let outcome = match outcome {
        Outcome::NotApplied => ItemOutcome::NotApplied,
        Outcome::Unknown => ItemOutcome::Unknown,
    };
    let problem = Some(ItemProblem { code, detail, retry, current: None, expires_in_ms });
    Item { status, outcome, applied: None, shard: None, result: None, problem }
}

fn applied_item(status: u16, header: &ResponseHeader, result: OpResult) -> Item {
    Item {
        status,
        outcome: ItemOutcome::Applied,
        applied: Some(Exact(header.applied.0)),
        shard: Some(header.shard.0),
        result: Some(result),
        problem: None,
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[track_caller]
    fn assert_refused<T: std::fmt::Debug>(result: Result<T, Box<Problem>>, status: u16, code: &str) {
        let problem = result.expect_err("bad input");
        assert_eq!((problem.status, problem.code.as_str()), (status, code), "{}", problem.detail);
        assert!(problem.hint.is_some());
    }

    fn test_keys(keys: &[&[u8]]) -> Vec<Key> {
        let key = |key: &&[u8]| Key::try_from(bytes::Bytes::copy_from_slice(key)).expect("short");
        keys.iter().map(key).collect()
    }

    #[test]
    fn mget_keys_parse_as_text_or_base64() {
        assert_eq!(
            parse_mget_keys(Database::ZERO, br#"{"keys": ["a", "b/c", "a"]}"#),
            Ok(test_keys(&[b"a", b"b/c", b"a"]))
        );
        assert_eq!(parse_mget_keys(Database::ZERO, br#"{"keys64": ["_w"]}"#), Ok(test_keys(&[b"\xff"])));
        assert_refused(parse_mget_keys(Database::ZERO, br#"{"keys": ["a"], "keys64": ["YQ"]}"#), 400, "bad-json");
        assert_refused(parse_mget_keys(Database::ZERO, b"{}"), 400, "bad-json");
        assert_refused(parse_mget_keys(Database::ZERO, br#"{"keys": "a"}"#), 400, "bad-json");
        let problem = parse_mget_keys(Database::ZERO, br#"{"keys": ["a", ""]}"#).expect_err("an empty key");
        assert!(problem.detail.starts_with("keys[1]: "), "{}", problem.detail);
    }

    #[test]
    fn mget_and_batch_refuse_too_many_items() {
        let list = |count| format!("{{\"keys\": [{}]}}", vec!["\"a\""; count].join(","));
        assert_eq!(parse_mget_keys(Database::ZERO, list(1_000).as_bytes()).expect("a thousand").len(), 1_000);
        assert_refused(parse_mget_keys(Database::ZERO, list(1_001).as_bytes()), 422, "too-many-items");
        assert_refused(parse_mget_keys(Database::ZERO, list(0).as_bytes()), 422, "too-many-items");
        let list = |count| format!("{{\"ops\": [{}]}}", vec![r#"{"get": {"key": "a"}}"#; count].join(","));
        assert_eq!(parse_batch_ops(Database::ZERO, list(1_000).as_bytes()).expect("a thousand").len(), 1_000);
        assert_refused(parse_batch_ops(Database::ZERO, list(1_001).as_bytes()), 422, "too-many-items");
    }

    #[test]
    fn mget_and_batch_parse_errors_name_the_items_position() {
        let problem = parse_batch_ops(Database::ZERO, br#"{"ops": [{"get": {"key": "a"}}, {"put": {"key": "a"}}]}"#);
        let problem = problem.expect_err("no value");
        assert!(problem.detail.starts_with("ops[1].put: "), "{}", problem.detail);
        let problem =
            parse_batch_ops(Database::ZERO, b"{\"ops\": [\n\n{\"set\": {}}]}").expect_err("no such operation");
        assert!(problem.detail.contains("line 3"), "{}", problem.detail);
    }

    #[test]
    fn mget_and_batch_headers_and_parameters_are_parsed_or_refused() {
        let json =
            HeaderMap::from_iter([(axum::http::header::CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        let read = parse_params;
        let parse = |target: &str, headers: &HeaderMap, kind| read(&target.parse().expect("a target"), headers, kind);
        let stale = "/v1/mget?consistency=stale&timeout=1s";
        let asked = parse(stale, &json, MultiKeyKind::Mget).expect("good input");
        assert_eq!(asked.consistency, ReadConsistency::Stale { max_staleness: None, min_applied: None });
        assert_refused(parse("/v1/batch", &HeaderMap::new(), MultiKeyKind::Batch), 415, "not-json");
        let consistency = "/v1/batch?consistency=stale";
        assert_refused(parse(consistency, &json, MultiKeyKind::Batch), 400, "unknown-parameter");
        // Before reading, so a client that waits for 100 Continue never sends it.
        let mut large = json.clone();
        large.insert("content-length", (BODY_BYTES_MAX + 1).into());
        assert_refused(parse("/v1/batch", &large, MultiKeyKind::Batch), 413, "too-large");
        let mut redirect = json;
        redirect.insert("steadfast-route", HeaderValue::from_static("redirect"));
        assert_refused(parse("/v1/mget", &redirect, MultiKeyKind::Mget), 400, "bad-route");
    }

    #[test]
    fn multi_key_response_budget_refuses_bytes_beyond_its_limit() {
        let values =
            ResponseValueBudget::new(&HttpResourceBudgets::new(None, crate::memory::ClientMemoryPools::new(None)));
        assert!(values.try_take(VALUES_BYTES_MAX - 4));
        assert!(!values.try_take(5));
        assert!(values.try_take(4));
        assert!(!values.try_take(1) && values.is_exhausted());
    }

    #[test]
    fn a_value_over_the_limit_is_returned_alone_while_there_is_memory() {
        let capacity = HttpResourceBudgets::new(None, crate::memory::ClientMemoryPools::new(Some(256 << 20)));
        let [first, second] = [(); 2].map(|()| ResponseValueBudget::new(&capacity));
        assert!(first.try_take(32 << 20) && !first.try_take(1));
        assert!(second.must_wait_for(8 << 20) && !second.must_wait_for(1_000));
        drop(first);
        assert!(!second.must_wait_for(32 << 20) && second.try_take(32 << 20));
    }
}
