//! `POST /v1/import`: lines become puts.
//!
//! Lines are processed in windows. A window's keys are written concurrently, so they share Raft
//! entries; of several lines for one key only the one that wins is written. A window completes
//! before the next is read, so an error can name the line up to which everything is imported.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::Response;
use futures_util::StreamExt;
use futures_util::stream::{self, FuturesUnordered};
use steadfast_backup::lines::import::{ImportContent, ImportExpiry, ImportLine, ImportRecord};
use steadfast_backup::lines::items::ImportItems;
use steadfast_client::api::bulk::{End, ImportAnswer, NDJSON};
use steadfast_client::api::problem::{Outcome, Problem, Retry};
use steadfast_codec::limits;
use steadfast_codec::types::{Database, Key, KeyError, NodeId, Slot};
use steadfast_raft::node::api::{RequestError, RequestRefusal};
use steadfast_service::Node;
use tokio::time::{Instant, timeout_at};

use self::lines::{ImportLineReader, bad_line_error};
use self::store::{ImportLineOutcome, ImportStoreError, ImportWriter, StoreResult};
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};
use crate::http::query::{QueryParam, QueryParams};
use crate::http::response::json_response;
use crate::http::{auth, body, list};
use crate::listener::DrainSignal;
use crate::memory::ClientMemoryBudget;

mod lines;
mod store;

const EXAMPLE: &str = "send the output of GET /v1/export, as application/x-ndjson";

/// How long an import waits for more lines to fill a batch: a slow sender must not keep other imports waiting.
const WINDOW_TIME_MAX: Duration = Duration::from_secs(1);
const GROUP_KEYS_MAX: usize = 256;
/// Most bytes of a key and its value that share a request with other keys, so that the request fits into a log entry.
const GROUPED_KEY_BYTES_MAX: usize = 2 << 10;

#[derive(Debug)]
pub(super) struct ImportFailure {
    pub(super) problem: Box<Problem>,
    /// All lines up to this line number are processed.
    pub(super) lines: u64,
}

#[derive(Debug)]
enum ImportAction {
    Put(ImportRecord),
    /// To add items to the collection of the line before.
    MoreItems(OpenImportCollection, ImportItems),
    Nothing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ImportParams {
    /// The database of lines that name none.
    db: Database,
    /// The number of the first line of the body.
    first_line: u64,
    /// Whether existing keys are left unchanged.
    if_absent: bool,
    restore_attempt: Option<u64>,
    /// Timeout for a stalled body, and for each window.
    timeout: Duration,
}

#[derive(Debug)]
struct ImportJob<'a> {
    node: &'a Node,
    params: ImportParams,
    /// The number of the last line that was read.
    lines_read: u64,
    keys_read: u64,
    /// The results so far, which cover the lines up to `done.lines`.
    done: ImportAnswer,
    /// The collection that the next line may continue.
    last: Option<OpenImportCollection>,
}

/// The collection that the previous line of an import was about, to which the next line may add items.
#[derive(Clone, Debug)]
struct OpenImportCollection {
    key: Key,
    expiry: ImportExpiry,
    /// The result of its items so far, once written.
    result: Option<ImportLineOutcome>,
}

/// Lines that are executed together.
#[derive(Debug, Default)]
struct ImportLineBatch {
    /// What to store, by key.
    puts: BTreeMap<Key, ImportWinningLineForKey>,
    count: usize,
    bytes: usize,
    last_line: u64,
}

/// Of the lines for one key in an import's batch, the one that would win if they ran in order. Only it is written.
#[derive(Debug)]
struct ImportWinningLineForKey {
    put: ImportRecord,
    first_line: u64,
    last_line: u64,
    /// The outcomes of the key's other lines in the window.
    others: Vec<ImportLineOutcome>,
    /// Whether the line continues a collection from the previous window.
    more: bool,
    /// Whether the next line may continue the collection: not if the collection's own line was skipped.
    open: bool,
}

pub(super) async fn run_import(
    node: &Node,
    draining: DrainSignal,
    budget: Arc<ClientMemoryBudget>,
    request: Request,
) -> Result<Response, ImportFailure> {
    let (head, body) = request.into_parts();
    let params = parse_import_request(&head.uri, &head.headers);
    let params = params.map_err(|problem| ImportFailure { problem, lines: 0 })?;
    let node = &handle_for(node, &params).map_err(|problem| ImportFailure { problem, lines: 0 })?;
    let before = params.first_line - 1;
    let done = ImportAnswer { lines: before, ..ImportAnswer::default() };
    let mut import = ImportJob { node, params, lines_read: before, keys_read: 0, done, last: None };
    match Box::pin(import.run(ImportLineReader::new(body, &budget).within(node.tuning().request_limits), draining))
        .await
    {
        Ok(()) => {
            let result = import.last.as_ref().and_then(|last| last.result);
            import.done.passed_over = result.is_some_and(|result| result != ImportLineOutcome::Stored);
            Ok(json_response(StatusCode::OK, &import.done))
        }
        Err(problem) => Err(ImportFailure { problem, lines: import.done.lines }),
    }
}

/// Returns the node handle that writes the imported lines: a restore's handle, if the import is part of a restore.
fn handle_for(node: &Node, params: &ImportParams) -> Result<Node, Box<Problem>> {
    let is_admin = node.caller_rights_if_restricted().is_ok_and(|rights| rights.is_none());
    if params.restore_attempt.is_some() && !is_admin {
        return Err(ErrorCode::Forbidden.with_detail("a restore takes an administrator"));
    }
    // This is all that tells the imports of release 0.3's restore from others.
    let is_unnamed = is_admin && params.first_line == 2 && !params.if_absent;
    Ok(node
        .for_restore(params.restore_attempt.or_else(|| node.admin().unnamed_restore_attempt().filter(|_| is_unnamed))))
}

fn parse_import_request(uri: &Uri, headers: &HeaderMap) -> Result<ImportParams, Box<Problem>> {
    auth::check_origin(headers)?;
    body::reject_content_encoding(headers)?;
    let media = body::media_type(headers);
    if !media.eq_ignore_ascii_case(NDJSON) {
        let detail = format!("the Content-Type is {media:?}, not {NDJSON}");
        return Err(ErrorCode::NotNdjson.with_hint(detail, EXAMPLE));
    }
    list::require_proxy_route_mode(headers)?;
    let known = [QueryParam::Db, QueryParam::FirstLine, QueryParam::IfAbsent, QueryParam::Restore, QueryParam::Timeout];
    let query = QueryParams::parse(uri, &known)?;
    let restore_attempt = query.number(QueryParam::Restore)?;
    let timeout = query.timeout(limits::TIMEOUT_MAX)?;
    let if_absent = query.parse_bool_param(QueryParam::IfAbsent)?;
    let first_line = match query.get(QueryParam::FirstLine) {
        None => 1,
        Some(text) => match text.parse() {
            Ok(line @ 1..=FIRST_LINE_MAX) => line,
            Ok(_) | Err(_) => {
                let detail = format!("first_line={text} is not a positive integer");
                return Err(ErrorCode::BadParameter.with_hint(detail, "first_line=1001"));
            }
        },
    };
    Ok(ImportParams { db: query.db()?.unwrap_or_default(), first_line, if_absent, restore_attempt, timeout })
}

/// More lines than any file has, as the OpenAPI document states; sums with it cannot overflow.
const FIRST_LINE_MAX: u64 = 1 << 47;

impl ImportJob<'_> {
    async fn run(&mut self, mut lines: ImportLineReader, mut draining: DrainSignal) -> Result<(), Box<Problem>> {
        loop {
            let mut window = ImportLineBatch { last_line: self.lines_read, ..ImportLineBatch::default() };
            let filled = tokio::select! {
                biased;
                // What it has read and not written is not imported.
                () = draining.wait_for_drain_or_client_eof() => return Err(self.shutdown_error()),
                filled = self.read_lines_into_batch(&mut window, &mut lines) => filled,
            };
            // Lines before an invalid one are still imported.
            self.write_window(window).await?;
            lines.release_memory_if_buffer_small();
            if !filled.map_err(|problem| self.error_with_progress(*problem))? {
                break;
            }
        }
        if self.lines_read == 0 {
            return Err(ErrorCode::BadManifest.with_detail("the body is empty"));
        }
        Ok(())
    }

    /// Reads lines until the batch is full, or there are no more.
    async fn read_lines_into_batch(
        &mut self,
        window: &mut ImportLineBatch,
        lines: &mut ImportLineReader,
    ) -> Result<bool, Box<Problem>> {
        let mut closes = None;
        while window.count < limits::IMPORT_WINDOW_KEYS_MAX && window.bytes < limits::IMPORT_WINDOW_BYTES_MAX {
            // Yield, so that buffered lines do not starve other tasks.
            tokio::task::consume_budget().await;
            let deadline = Instant::now() + self.params.timeout;
            let next = match closes {
                None => lines.next_line(deadline).await,
                Some(closes) => match timeout_at(closes, lines.next_line(deadline)).await {
                    Ok(next) => next,
                    Err(_elapsed) => break,
                },
            };
            let Some(text) = next? else { return Ok(false) };
            closes.get_or_insert_with(|| Instant::now() + WINDOW_TIME_MAX);
            let line = lines::parse_line(&text, self.params.db)?;
            lines::check_size(&line, self.node, self.node.commands().request_limits_for(text.len(), deadline).await)?;
            let taken = self.validate_line_into_action(line)?;
            self.lines_read += 1;
            match taken {
                ImportAction::Put(put) => {
                    window.add_record(put, self.lines_read, self.params.if_absent, self.node.wall_ms());
                    self.keys_read += 1;
                }
                ImportAction::MoreItems(last, items) => window.add_more_items(last, items, self.lines_read),
                ImportAction::Nothing => {}
            }
            window.count += 1;
            window.bytes += text.len();
            window.last_line = self.lines_read;
        }
        Ok(true)
    }

    fn validate_line_into_action(&mut self, line: ImportLine) -> Result<ImportAction, Box<Problem>> {
        let first = self.lines_read == 0;
        if self.done.ended && line != ImportLine::Blank {
            return Err(bad_line_error("there is data after the end marker".to_owned()));
        }
        if let ImportLine::Put(ImportRecord { key, .. }) | ImportLine::MoreItems(key, ..) = &line {
            let refuse =
                |why: KeyError| ErrorCode::BadKey.with_hint(why.to_string(), "raise that setting on this node");
            self.node.commands().check_key_size(key.as_bytes()).map_err(refuse)?;
        }
        match line {
            ImportLine::Manifest(manifest) if first => match manifest.unreadable() {
                Some(why) => Err(ErrorCode::BadManifest.with_detail(why)),
                None => Ok(ImportAction::Nothing),
            },
            ImportLine::Manifest(_) => Err(bad_line_error("a manifest is allowed only on the first line".to_owned())),
            ImportLine::End(End { keys }) => {
                if self.params.first_line == 1 && keys != self.keys_read {
                    let came = self.keys_read;
                    return Err(bad_line_error(format!("it declares {keys} keys, but {came} were received")));
                }
                self.done.ended = true;
                Ok(ImportAction::Nothing)
            }
            ImportLine::Put(put) => {
                let (key, expiry, result) = (put.key.clone(), put.expiry, None);
                let collects = matches!(put.content, ImportContent::Items(_));
                self.last = collects.then_some(OpenImportCollection { key, expiry, result });
                Ok(ImportAction::Put(put))
            }
            ImportLine::MoreItems(key, items, expiry) => {
                if self.last.is_none() && self.lines_read + 1 == self.params.first_line {
                    // The lines before it came with another request.
                    let (key, result) = (key.clone(), Some(ImportLineOutcome::Stored));
                    self.last = Some(OpenImportCollection { key, expiry, result });
                }
                let last = self.last.clone().filter(|last| last.key == key);
                let last = last.ok_or_else(|| bad_line_error("the previous line has a different key".into()))?;
                Ok(ImportAction::MoreItems(last, items))
            }
            ImportLine::Cursor | ImportLine::Blank => Ok(ImportAction::Nothing),
        }
    }

    async fn write_window(&mut self, window: ImportLineBatch) -> Result<(), Box<Problem>> {
        let deadline = Instant::now() + self.params.timeout;
        let (node, if_absent) = (self.node, self.params.if_absent);
        let groups = group_by_shard(node, window.puts.into_values(), if_absent);
        let writer = ImportWriter { node, if_absent, deadline };
        let writes: FuturesUnordered<_> = groups.into_iter().map(|it| store_group(writer, it)).collect();
        let mut writes = writes.flat_map(stream::iter);
        let mut failed: BTreeMap<u64, ImportStoreError> = BTreeMap::new();
        let mut last_done = 0;
        while let Some((latest, result)) = writes.next().await {
            let ImportWinningLineForKey { put, first_line, last_line, others, more, .. } = latest;
            match result {
                Ok(result) => {
                    if let Some(last) = self.last.as_mut().filter(|last| last.key == put.key) {
                        last.result = Some(result);
                    }
                    // A continued key was counted with its first line.
                    let own = (!more).then_some(result);
                    others.into_iter().chain(own).for_each(|result| self.count_outcome(result));
                    // The others changed nothing.
                    if result == ImportLineOutcome::Stored {
                        last_done = last_done.max(last_line);
                    }
                }
                Err(error) => drop(failed.insert(first_line, error)),
            }
        }
        if failed.is_empty() {
            self.done.lines = window.last_line;
            return Ok(());
        }
        Err(self.batch_failures_to_problem(&failed, last_done, window.last_line))
    }

    fn count_outcome(&mut self, result: ImportLineOutcome) {
        match result {
            ImportLineOutcome::Stored => self.done.stored += 1,
            ImportLineOutcome::Kept => self.done.kept += 1,
            ImportLineOutcome::Expired => self.done.expired += 1,
        }
    }

    /// Builds the error for a failed batch of lines: the first line that may not be imported, and the state of later
    /// ones.
    fn batch_failures_to_problem(
        &mut self,
        failed: &BTreeMap<u64, ImportStoreError>,
        last_done: u64,
        upto: u64,
    ) -> Box<Problem> {
        let (first, ImportStoreError { problem, .. }) = failed.first_key_value().expect("something failed");
        self.done.lines = first - 1;
        let problem = Problem::clone(problem);
        let is_unknown = |it: &ImportStoreError| it.is_partial || it.problem.outcome == Outcome::Unknown;
        let unknown = failed.values().any(is_unknown);
        if !unknown && last_done < *first {
            return self.error_with_progress(problem);
        }
        let detail = format!(
            "line {first}: {}; all lines before it are imported, some of {first} to {upto} may be, \
             and none after them is",
            problem.detail
        );
        let hint = format!(
            "resume from line {first} with first_line={first}; this overwrites newer writes to \
             those keys unless you add if_absent=true"
        );
        let title = "The import may be partly applied";
        let unknown = ErrorCode::OutcomeUnknown.with_title(title, detail, hint);
        Box::new(Problem { leader: problem.leader, ..*unknown })
    }

    fn error_with_progress(&self, problem: Problem) -> Box<Problem> {
        add_import_progress(problem, &self.done)
    }

    fn shutdown_error(&self) -> Box<Problem> {
        let node = self.node.status().cluster().member.map_or_else(NodeId::default, |(_, node)| node);
        let error = RequestError::NotApplied(RequestRefusal::Stopping { node });
        self.error_with_progress(*request_error_to_problem(&error, RequestKind::Write, &self.node.status().cluster()))
    }
}

/// Says at which line an import stopped, and that nothing from there on is imported.
///
/// After a partial import the status must not invite an automatic retry, which would overwrite
/// concurrent writes to these keys.
fn add_import_progress(problem: Problem, done: &ImportAnswer) -> Box<Problem> {
    let line = done.lines + 1;
    let detail = problem.detail.trim_start_matches(": ");
    let detail = format!("line {line}: {detail}; all lines before it are imported, and none from it on");
    let is_for_good = problem.retry == Retry::Never && (400..500).contains(&problem.status);
    if done.stored == 0 || (is_for_good && problem.status != 408) {
        return Box::new(Problem { detail, ..problem });
    }
    let hint = format!("resume from line {line} with first_line={line}");
    let stopped = ErrorCode::ImportStopped.with_hint(detail, hint);
    Box::new(Problem { outcome: problem.outcome, leader: problem.leader, ..*stopped })
}

impl ImportLineBatch {
    /// Adds a put. Of several lines for one key, keeps the one that would win if they ran in order.
    fn add_record(&mut self, put: ImportRecord, line: u64, if_absent: bool, now_ms: u64) {
        let expiry = |put: &ImportRecord| put.expiry.remaining_ttl(now_ms).is_ok();
        let Some(latest) = self.puts.get_mut(&put.key) else {
            self.puts.insert(put.key.clone(), ImportWinningLineForKey::new(put, line));
            return;
        };
        latest.last_line = line;
        latest.open = false;
        let result = match (expiry(&latest.put), expiry(&put)) {
            (_, false) => ImportLineOutcome::Expired,
            (true, true) if if_absent => ImportLineOutcome::Kept,
            (lived, true) => {
                (latest.put, latest.open) = (put, true);
                if std::mem::take(&mut latest.more) {
                    // The collection that it replaces was counted with its first line.
                    return;
                }
                if lived { ImportLineOutcome::Stored } else { ImportLineOutcome::Expired }
            }
        };
        latest.others.push(result);
    }

    /// Takes more items of the collection of the line before.
    fn add_more_items(&mut self, last: OpenImportCollection, items: ImportItems, line: u64) {
        match self.puts.get_mut(&last.key) {
            Some(ImportWinningLineForKey {
                put: ImportRecord { content: ImportContent::Items(all), .. },
                last_line,
                open,
                ..
            }) => {
                *last_line = line;
                if *open {
                    all.push(items);
                }
            }
            // The earlier items were written with the previous window, or skipped.
            Some(_) | None if last.result == Some(ImportLineOutcome::Stored) => {
                let OpenImportCollection { key, expiry, result: _ } = last;
                let put = ImportRecord { key: key.clone(), content: ImportContent::Items(vec![items]), expiry };
                self.puts
                    .insert(key, ImportWinningLineForKey { more: true, ..ImportWinningLineForKey::new(put, line) });
            }
            Some(_) | None => {}
        }
    }
}

impl ImportWinningLineForKey {
    fn new(put: ImportRecord, line: u64) -> Self {
        let others = Vec::new();
        Self { put, first_line: line, last_line: line, others, more: false, open: true }
    }
}

/// Groups the small strings of each shard, since one request costs far less than many. Other keys are alone.
fn group_by_shard(
    node: &Node,
    keys: impl Iterator<Item = ImportWinningLineForKey>,
    if_absent: bool,
) -> Vec<Vec<ImportWinningLineForKey>> {
    let shard_of = node.commands().slot_to_shard_fn();
    let (mut groups, mut open) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for line in keys {
        let key = line.put.key.as_bytes();
        let is_small = matches!(&line.put.content, ImportContent::Value(it) if key.len() + it.as_bytes().len() <= GROUPED_KEY_BYTES_MAX);
        let Some(shard) = shard_of(Slot::for_key_bytes(key)).filter(|_| !if_absent && is_small) else {
            groups.push(vec![line]);
            continue;
        };
        let group = open.entry((shard, matches!(line.put.expiry, ImportExpiry::At(_)))).or_default();
        group.push(line);
        if group.len() == GROUP_KEYS_MAX {
            groups.push(std::mem::take(group));
        }
    }
    groups.into_iter().chain(open.into_values()).filter(|group| !group.is_empty()).collect()
}

async fn store_group(
    writer: ImportWriter<'_>,
    group: Vec<ImportWinningLineForKey>,
) -> Vec<(ImportWinningLineForKey, StoreResult)> {
    let records: Vec<_> = group.iter().map(|line| &line.put).collect();
    if let Some(results) = writer.store_strings(&records).await {
        return group.into_iter().zip(results).collect();
    }
    let store = async |line: ImportWinningLineForKey| {
        let result = Box::pin(writer.store_key(&line.put, line.more)).await;
        (line, result)
    };
    group.into_iter().map(store).collect::<FuturesUnordered<_>>().collect().await
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use bytes::Bytes;
    use steadfast_backup::lines::import::{AlreadyExpired, ImportExpiry};
    use steadfast_codec::types::{TtlMs, Value};
    use tokio::time::sleep;

    use super::*;
    use crate::listener::MemoryReservation;

    #[test]
    fn import_stops_at_items_that_do_not_fit_the_existing_key() {
        crate::resp::tests::with_node(1, async |node| {
            let phase = tokio::sync::watch::Sender::default();
            let send = async |target: &str, line: &'static str| {
                let request = Request::post(target).header("content-type", NDJSON).body(line.into());
                let draining = DrainSignal::new(phase.subscribe(), None);
                Box::pin(run_import(&node, draining, ClientMemoryBudget::new(0), request.unwrap())).await
            };
            send("/v1/import", r#"{"key": "a", "value": "text"}"#).await.unwrap();
            let more = r#"{"key": "a", "type": "set", "items": ["2"], "more": true}"#;
            let ImportFailure { problem, lines } = send("/v1/import?first_line=2", more).await.unwrap_err();
            assert!(lines == 1 && problem.detail.contains("WRONGTYPE"), "{problem:?}");
            let more = r#"{"key": "gone", "type": "set", "items": ["2"], "more": true}"#;
            send("/v1/import?first_line=2", more).await.unwrap();
            let keys = node.keys().count_keys(Database::ZERO, Instant::now() + limits::TIMEOUT_MAX).await.unwrap();
            assert_eq!(keys, 1, "nothing is left of a collection whose first items are gone");
        });
    }

    #[test]
    fn continued_hash_expires_although_its_first_lines_have_left_no_key() {
        crate::resp::tests::with_node(1, async |node| {
            let (phase, now_ms) = (tokio::sync::watch::Sender::default(), node.wall_ms());
            for (expires_at_ms, keys) in [(now_ms - 1, [0, 0]), (now_ms + 9_000, [1, 0])] {
                let line = format!(
                    r#"{{"key": "a", "type": "hash", "items": ["f", "v"], "expires_at_ms": {expires_at_ms}, "more": true}}"#
                );
                let request = Request::post("/v1/import?first_line=9").header("content-type", NDJSON).body(line.into());
                let draining = DrainSignal::new(phase.subscribe(), None);
                Box::pin(run_import(&node, draining, ClientMemoryBudget::new(0), request.unwrap())).await.unwrap();
                for keys in keys {
                    assert_eq!(
                        node.keys().count_keys(Database::ZERO, Instant::now() + limits::TIMEOUT_MAX).await,
                        Ok(keys)
                    );
                    sleep(keys.try_into().map(|it: u32| it * Duration::from_secs(10)).unwrap()).await;
                }
            }
        });
    }

    fn parse_line(text: &[u8]) -> Result<ImportLine, Box<Problem>> {
        lines::parse_line(text, Database::ZERO)
    }

    fn parse_record(text: &str) -> ImportRecord {
        let typed = parse_line(text.as_bytes()).expect("a good line");
        let ImportLine::Put(put) = typed else { panic!("{typed:?} is no key") };
        put
    }

    fn record_value(put: &ImportRecord) -> &[u8] {
        let ImportContent::Value(value) = &put.content else { panic!("{put:?} is no value") };
        value.as_bytes()
    }

    #[track_caller]
    fn assert_line_refused(text: &str, code: &str, words: &str) {
        let problem = parse_line(text.as_bytes()).expect_err("a broken line");
        assert_eq!(problem.code, code, "{text}: {}", problem.detail);
        assert!(problem.detail.contains(words), "{text}: {}", problem.detail);
    }

    #[test]
    fn import_line_parses_as_one_key_or_one_control_record() {
        let text = parse_record(r#"{"key": "a", "value": "1"}"#);
        assert_eq!((text.key.as_bytes(), record_value(&text)), (&b"a"[..], &b"1"[..]));
        assert_eq!(text.expiry, ImportExpiry::Never);
        let bytes = parse_record(r#"{"key64": "_w", "value64": "AAE", "ttl_ms": 5, "expires_at_ms": 900}"#);
        assert_eq!((bytes.key.as_bytes(), record_value(&bytes)), (&b"\xff"[..], &b"\0\x01"[..]));
        assert_eq!(bytes.expiry, ImportExpiry::At(900), "the deadline counts");
        let left = parse_record(r#"{"key": "a", "value": "", "ttl_ms": 5}"#);
        assert_eq!(left.expiry, ImportExpiry::After(TtlMs(5)));
        assert!(matches!(parse_line(br#"{"cursor": "1.A"}"#), Ok(ImportLine::Cursor)));
        assert!(matches!(parse_line(br#"{"end": {"keys": 3}}"#), Ok(ImportLine::End(End { keys: 3 }))));
        assert!(matches!(parse_line(b" \r"), Ok(ImportLine::Blank)));
        let marked = parse_record("\u{feff}{\"key\": \"a\", \"value\": \"1\"}\r");
        assert_eq!(marked, text, "it was saved with a byte order mark");
        let manifest = br#"{"export": {"format": 1, "of": "a later version"}}"#;
        assert!(matches!(parse_line(manifest), Ok(ImportLine::Manifest(_))));

        let hash = parse_record(r#"{"key": "a", "type": "hash", "items": ["f", 1]}"#);
        assert!(matches!(hash.content, ImportContent::Items(items) if items.len() == 1));
        let more = parse_line(br#"{"key": "a", "type": "zset", "items": ["f", "1.5"], "more": true}"#);
        assert!(matches!(more, Ok(ImportLine::MoreItems(..))));

        assert_line_refused(r#"{"key": "a", "type": "heap", "items": ["a"]}"#, "bad-line", "must be hash");
        assert_line_refused(r#"{"key": "a", "type": "hash", "items": ["a"]}"#, "bad-line", "incomplete");
        assert_line_refused(r#"{"key": "a", "type": "list", "items": []}"#, "bad-line", "empty");
        assert_line_refused(r#"{"key": "a", "type": "zset", "items": ["a", "b"]}"#, "bad-line", "not a valid score");
        assert_line_refused(r#"{"key": "a", "type": "set", "value": "a"}"#, "bad-line", "either a value");
        assert_line_refused(r#"{"key": "a", "type": "stream", "items": ["a"]}"#, "bad-line", "not part");
        assert_line_refused("[]", "bad-line", "not a JSON object");
        assert_line_refused(r#"{"key": "a", "valu"#, "bad-line", "EOF");
        assert_line_refused(r#"{"key": "a", "value": "1", "ttl": "5s"}"#, "bad-line", "ttl");
        assert_line_refused(r#"{"key": "a", "value": "1", "ttl_ms": 0}"#, "bad-line", "ttl_ms");
        assert_line_refused(r#"{"key": "a", "value": "1", "end": {"keys": 1}}"#, "bad-line", "conflicting fields");
        assert_line_refused(r#"{"key": "a"}"#, "bad-value", "value is missing");
        assert_line_refused(r#"{"value": "a"}"#, "bad-key", "key is missing");
        assert_line_refused(r#"{"key": "a", "db": 16, "value": "a"}"#, "bad-line", "db must be");
        assert_line_refused(r#"{"key64": "+", "value": "a"}"#, "bad-key", "base64url");
        let long = format!(r#"{{"key": "{}", "value": ""}}"#, "k".repeat(300_000));
        assert_line_refused(&long, "bad-key", "300000 bytes");
    }

    #[test]
    fn import_refuses_large_values_and_items_by_their_setting() {
        crate::resp::tests::with_node(1, async |node| {
            let most = "v".repeat(1 << 20);
            for (content, setting) in [
                (format!(r#""value": "{most}v""#), "value_bytes_max"),
                (format!(r#""type": "hash", "items": ["{most}", "{most}"]"#), "request_bytes_max"),
            ] {
                let line = parse_line(format!(r#"{{"key": "a", {content}}}"#).as_bytes()).unwrap();
                let problem = lines::check_size(&line, &node, limits::RequestLimits::V0_2).unwrap_err();
                assert!(problem.status == 413 && problem.detail.contains(setting), "{problem:?}");
                assert!(lines::check_size(&line, &node, limits::RequestLimits::DEFAULT).is_ok());
            }
        });
    }

    #[test]
    fn import_converts_expiry_to_a_ttl_and_flags_a_past_one() {
        assert_eq!(ImportExpiry::At(900).remaining_ttl(899), Ok(Some(TtlMs(1))));
        assert_eq!(ImportExpiry::At(900).remaining_ttl(900), Err(AlreadyExpired));
        assert_eq!(ImportExpiry::After(TtlMs(7)).remaining_ttl(900), Ok(Some(TtlMs(7))));
        assert_eq!(ImportExpiry::Never.remaining_ttl(900), Ok(None));
        assert_eq!(ImportExpiry::At(u64::MAX).remaining_ttl(0), Ok(Some(TtlMs(limits::TTL_MS_MAX))));
    }

    #[test]
    fn import_parameters_are_parsed_or_refused() {
        let read = |target: &str, media: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert("content-type", media.parse().expect("a header"));
            parse_import_request(&target.parse().expect("a target"), &headers)
        };
        let code = |read: Result<ImportParams, Box<Problem>>| read.expect_err("bad input").code;
        let good = read("/v1/import?first_line=7&if_absent=true&timeout=5s", NDJSON);
        let expected = ImportParams {
            db: Database::ZERO,
            first_line: 7,
            if_absent: true,
            restore_attempt: None,
            timeout: Duration::from_secs(5),
        };
        assert_eq!(good, Ok(expected));
        assert!(read("/v1/import", "Application/X-NDJSON; charset=utf-8").is_ok());
        assert_eq!(code(read("/v1/import", "application/json")), "not-ndjson");
        for bad in ["first_line=0", "first_line=x", "if_absent=yes", "first_line=140737488355329"] {
            let target = format!("/v1/import?{bad}");
            assert_eq!(code(read(&target, NDJSON)), "bad-parameter", "{bad}");
        }
        assert_eq!(code(read("/v1/import?ttl=5s", NDJSON)), "unknown-parameter");
    }

    #[tokio::test(start_paused = true)]
    async fn import_lines_are_reassembled_from_any_chunks() {
        let chunks = ["a", "b\n\nc", "d\ne"].map(|chunk| Ok::<_, std::io::Error>(Bytes::from(chunk)));
        let mut lines = ImportLineReader::new(Body::from_stream(stream::iter(chunks)), &ClientMemoryBudget::new(0));
        let deadline = Instant::now() + Duration::from_secs(1);
        for expected in ["ab", "", "cd", "e"] {
            let line = lines.next_line(deadline).await.expect("no error").expect("a line");
            assert_eq!(line, expected);
        }
        assert_eq!(lines.next_line(deadline).await.expect("no error"), None);

        let broken = [Ok(Bytes::from("a\nb")), Err(std::io::Error::other("gone"))];
        let mut lines = ImportLineReader::new(Body::from_stream(stream::iter(broken)), &ClientMemoryBudget::new(0));
        assert_eq!(lines.next_line(deadline).await.expect("it came whole"), Some(Bytes::from("a")));
        assert_eq!(lines.next_line(deadline).await.expect_err("its end is missing").code, "body-incomplete");

        let silent = stream::pending::<Result<Bytes, std::io::Error>>();
        let late =
            ImportLineReader::new(Body::from_stream(silent), &ClientMemoryBudget::new(0)).next_line(deadline).await;
        assert_eq!(late.expect_err("nothing comes").status, 408);

        let endless = stream::repeat_with(|| Ok::<_, std::io::Error>(Bytes::from(vec![b'x'; 1 << 20])));
        let mut lines = ImportLineReader::new(Body::from_stream(endless), &ClientMemoryBudget::new(0));
        assert_eq!(lines.next_line(deadline).await.expect_err("it never ends").code, "too-large");
    }

    #[tokio::test(start_paused = true)]
    async fn imports_take_turns_without_timing_out() {
        let budget = ClientMemoryBudget::new(0);
        let mut others = MemoryReservation::empty(&budget);
        assert!(others.try_resize(budget.bytes / 2), "that leaves room for one window");
        let [mut first, mut second] = [(); 2].map(|()| ImportLineReader::new("line\n".repeat(1_000).into(), &budget));
        let (began, second_s) = (Instant::now(), Duration::from_secs(1));
        assert!(first.next_line(began + second_s).await.expect("it is free").is_some());
        let waiting = async { (second.next_line(began + second_s).await, began.elapsed().as_secs()) };
        let (waited, ()) = tokio::join!(waiting, async {
            sleep(9 * second_s).await;
            first.release_memory_if_buffer_small();
        });
        assert_eq!(waited, (Ok(Some("line".into())), 9));
    }

    #[test]
    fn import_writes_one_line_per_key_and_counts_all() {
        let put = |value: &str, expiry: ImportExpiry| {
            let value = Value::try_from(Bytes::from(value.to_owned())).expect("short");
            let (key, content) = (Key::try_from(Bytes::from("a")), ImportContent::Value(value));
            ImportRecord { key: key.expect("short"), content, expiry }
        };
        let gone = ImportExpiry::At(900);
        let take = |if_absent, puts: Vec<ImportRecord>| {
            let mut window = ImportLineBatch::default();
            for (put, line) in puts.into_iter().zip(5..) {
                window.add_record(put, line, if_absent, 1_000);
            }
            let latest = window.puts.into_values().next().expect("one key");
            let value = String::from_utf8(record_value(&latest.put).to_vec()).expect("text");
            (value, latest.first_line, latest.last_line, latest.others)
        };
        let one = || vec![put("1", ImportExpiry::Never), put("2", ImportExpiry::Never), put("3", gone)];
        let last = take(false, one());
        assert_eq!(
            last,
            ("2".into(), 5, 7, vec![ImportLineOutcome::Stored, ImportLineOutcome::Expired]),
            "the last that lives"
        );
        let first = take(true, one());
        assert_eq!(
            first,
            ("1".into(), 5, 7, vec![ImportLineOutcome::Kept, ImportLineOutcome::Expired]),
            "the first that lives"
        );
        let late = take(true, vec![put("1", gone), put("2", ImportExpiry::Never)]);
        assert_eq!(late, ("2".into(), 5, 6, vec![ImportLineOutcome::Expired]));
    }

    #[test]
    fn later_key_replaces_a_continued_collection_of_its_name() {
        let line = br#"{"key": "a", "type": "list", "items": ["1"], "more": true}"#;
        let Ok(ImportLine::MoreItems(key, items, expiry)) = parse_line(line) else { panic!("it is more") };
        let later = parse_record(r#"{"key": "a", "type": "list", "items": ["2"]}"#);
        let mut window = ImportLineBatch::default();
        window.add_more_items(OpenImportCollection { key, expiry, result: Some(ImportLineOutcome::Stored) }, items, 5);
        window.add_record(later.clone(), 6, false, 1_000);
        let latest = window.puts.into_values().next().expect("one key");
        assert_eq!((latest.put, latest.more, latest.others.len()), (later, false, 0));
    }

    #[test]
    fn a_partial_import_is_not_marked_retryable() {
        let done = |stored| ImportAnswer { lines: 9, stored, ..ImportAnswer::default() };
        let busy = || *ErrorCode::NoLeader.with_detail("shard 2 has none");
        let stopped = |stored| add_import_progress(busy(), &done(stored));
        let (none, some) = (stopped(0), stopped(1));
        assert_eq!((none.status, &*none.code, none.retry), (503, "no-leader", Retry::Safe));
        assert_eq!((some.status, &*some.code, some.retry), (409, "import-stopped", Retry::Never));
        assert!(some.detail.starts_with("line 10: shard 2 has none; all lines before"), "{some:?}");
        let late = *ErrorCode::BodyTimeout.with_detail("it did not come");
        assert_eq!(add_import_progress(late, &done(1)).status, 409, "programs try again after a 408, too");
        let broken = add_import_progress(*bad_line_error("it is no JSON".to_owned()), &done(1));
        assert_eq!((broken.status, &*broken.code), (400, "bad-line"));
    }

    /// A collection of several lines is one key, also where a window ends among them.
    #[test]
    fn import_joins_items_of_several_lines_into_one_collection() {
        let ImportLine::Put(first) = parse_line(br#"{"key": "a", "type": "set", "items": ["1"]}"#).expect("it is read")
        else {
            panic!("it is a key")
        };
        let more = || {
            let line = br#"{"key": "a", "type": "set", "items": ["2"], "more": true}"#;
            let Ok(ImportLine::MoreItems(key, items, _)) = parse_line(line) else { panic!("it is more") };
            (key, items)
        };
        let last = |result| OpenImportCollection { key: more().0, expiry: ImportExpiry::Never, result };
        let items = |window: &ImportLineBatch| {
            let latest = window.puts.values().next()?;
            let ImportContent::Items(items) = &latest.put.content else { panic!("these are items") };
            Some((items.len(), latest.more, latest.last_line))
        };
        let mut window = ImportLineBatch::default();
        window.add_record(first.clone(), 5, false, 1_000);
        window.add_more_items(last(None), more().1, 6);
        assert_eq!(items(&window), Some((2, false, 6)));
        // Of a key that was there, and is to stay, nothing is added to the first.
        window.add_record(first, 7, true, 1_000);
        window.add_more_items(last(None), more().1, 8);
        assert_eq!(items(&window), Some((2, false, 8)));

        let mut next = ImportLineBatch::default();
        next.add_more_items(last(Some(ImportLineOutcome::Kept)), more().1, 6);
        assert_eq!(items(&next), None, "it stays as it was");
        next.add_more_items(last(Some(ImportLineOutcome::Stored)), more().1, 7);
        next.add_more_items(last(Some(ImportLineOutcome::Stored)), more().1, 8);
        assert_eq!(items(&next), Some((2, true, 8)));
    }
}
