//! `POST /v1/import`: lines become puts.
//!
//! Lines are processed in windows. A window's keys are written concurrently, so they share Raft
//! entries; of several lines for one key only the one that wins is written. A window completes
//! before the next is read, so an error can name the line up to which everything is imported.
//!
//! A collection at the end of a window may go on, so it stays [staged](store) until a line ends it. Until then none of
//! its lines counts as imported.
//!
//! An import with an idempotency key takes its windows from [sections], which are the same in each attempt.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri};
use axum::response::Response;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, FuturesUnordered};
use steadfast_backup::lines::import::{ImportContent, ImportExpiry, ImportLine, ImportRecord};
use steadfast_backup::lines::items::ImportItems;
use steadfast_client::api::bulk::{End, ImportAnswer, ImportPart, NDJSON};
use steadfast_client::api::header;
use steadfast_client::api::problem::{Outcome, Problem, Retry};
use steadfast_codec::limits;
use steadfast_codec::types::{Database, Key, KeyError, NodeId, Slot};
use steadfast_raft::node::api::{RequestError, RequestRefusal, ValueType};
use steadfast_service::Node;
use tokio::time::{Instant, timeout_at};

use self::lines::{ImportLineReader, bad_line_error};
use self::repeat::RepeatGuard;
use self::revisions::ShardRevisions;
use self::store::{CollectionPart, EarlierItems, ImportLineOutcome, ImportStoreError, ImportWriter, StoreResult};
use crate::access::secret;
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};
use crate::http::query::{QueryParam, QueryParams};
use crate::http::response::json_response;
use crate::http::{auth, body, list};
use crate::listener::DrainSignal;
use crate::memory::ClientMemoryBudget;

mod lines;
mod notes;
mod repeat;
mod revisions;
mod sections;
mod store;
#[cfg(test)]
mod tests;

const EXAMPLE: &str = "send the output of GET /v1/export, as application/x-ndjson";
const RESTART_COLLECTION: &str = "resume from the first line of the collection that this request continues";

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

/// Why an import has stopped. Its error also says how far it has come.
#[derive(Clone, Debug)]
struct ImportStop {
    line: u64,
    problem: Box<Problem>,
    /// The last line that may be imported, if any may be beyond those that are done.
    last_in_doubt: Option<u64>,
    /// What to do about those lines, if not to send them again.
    hint: Option<String>,
    /// Whether one of their writes may still take effect.
    has_unanswered_write: bool,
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
    /// Whether a key without a TTL gets none from its namespace.
    keeps_expiry: bool,
    /// What a client has said that divides a collection among its requests.
    part: Option<ImportPart>,
    /// Timeout for a stalled body, and for each window.
    timeout: Duration,
}

#[derive(Clone, Debug)]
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
    /// A line that has ended a window. It begins the next.
    held_line: Option<Bytes>,
    staging_id: u16,
    /// Whether it has sent further items of a collection. They count as no key, but a repeat would add them again.
    has_sent_more_items: bool,
}

/// The collection that the previous line of an import was about, to which the next line may add items.
#[derive(Clone, Debug)]
struct OpenImportCollection {
    key: Key,
    expiry: ImportExpiry,
    /// The result of its items so far, once written.
    result: Option<ImportLineOutcome>,
    /// Its first line in this request.
    first_line: u64,
    is_staged: bool,
    /// Whether it may have no items so far, because they were fields that have expired.
    may_be_empty: bool,
}

/// Lines that are executed together.
#[derive(Debug, Default)]
struct ImportLineBatch {
    /// What to store, by key.
    puts: BTreeMap<Key, ImportWinningLineForKey>,
    count: usize,
    bytes: usize,
    last_line: u64,
    /// Whether no further line can continue the last collection.
    ends_collection: bool,
    /// The batch takes no key that begins after this line.
    ends_after: Option<u64>,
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
    /// Whether some of its fields may have expired.
    may_be_empty: bool,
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
    let guard = RepeatGuard::of_request(&head.headers).map_err(|problem| ImportFailure { problem, lines: 0 })?;
    let before = params.first_line - 1;
    let done = ImportAnswer { lines: before, ..ImportAnswer::default() };
    let staging_id = params.part.map_or_else(|| u16::from_le_bytes(secret::random_bytes()), |part| part.import_id);
    let mut import = ImportJob {
        node,
        params,
        lines_read: before,
        keys_read: 0,
        done,
        last: None,
        held_line: None,
        staging_id,
        has_sent_more_items: false,
    };
    let lines = ImportLineReader::new(body, &budget).within(node.tuning().request_limits);
    let ended = if let RepeatGuard::Keyed(key) = &guard {
        Box::pin(sections::run_in_sections(&mut import, key, lines, draining)).await
    } else {
        Box::pin(import.run(lines, draining, guard.since())).await
    };
    if let Err(stop) = ended {
        return Err(ImportFailure { problem: stop.into_problem(&import, &guard), lines: import.done.lines });
    }
    if import.lines_read == 0 {
        return Err(ImportFailure { problem: ErrorCode::BadManifest.with_detail("the body is empty"), lines: 0 });
    }
    let answer = ImportAnswer { doubts: guard.since().map(ShardRevisions::doubts), ..import.done };
    let mut response = json_response(StatusCode::OK, &answer);
    if let RepeatGuard::BadKey = guard {
        response.headers_mut().insert(header::IMPORT_UNRECORDED, HeaderValue::from_static("bad-key"));
    }
    if repeat::asks_for_revisions(&head.headers) {
        let by_slot = Box::pin(revisions::read_revisions(node, None, params.timeout)).await;
        let text = serde_json::to_string(&by_slot).expect("numbers become JSON");
        response.headers_mut().insert(header::IMPORT_SINCE, HeaderValue::try_from(text).expect("it is printable"));
    }
    Ok(response)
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
    let known =
        [QueryParam::Db, QueryParam::FirstLine, QueryParam::IfAbsent, QueryParam::KeepExpiry, QueryParam::Timeout];
    let query = QueryParams::parse(uri, &known)?;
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
    let part = headers.get(header::IMPORT_PART).map(|value| {
        let refusal =
            || ErrorCode::BadParameter.with_detail(format!("the header {} is malformed", header::IMPORT_PART));
        value.to_str().ok().and_then(ImportPart::parse).ok_or_else(refusal)
    });
    let (db, part) = (query.db()?.unwrap_or_default(), part.transpose()?);
    let keeps_expiry = query.parse_bool_param(QueryParam::KeepExpiry)?;
    Ok(ImportParams { db, first_line, if_absent, keeps_expiry, part, timeout })
}

/// More lines than any file has, as the OpenAPI document states; sums with it cannot overflow.
const FIRST_LINE_MAX: u64 = 1 << 47;

impl<'a> ImportJob<'a> {
    async fn run(
        &mut self,
        mut lines: ImportLineReader,
        mut draining: DrainSignal,
        since: Option<&ShardRevisions>,
    ) -> Result<(), ImportStop> {
        loop {
            let mut window = ImportLineBatch { last_line: self.lines_read, ..ImportLineBatch::default() };
            let filled = tokio::select! {
                biased;
                // What it has read and not written is not imported.
                () = draining.wait_for_drain_or_client_eof() => return Err(self.shutdown_error()),
                filled = self.read_lines_into_batch(&mut window, &mut lines) => filled,
            };
            // Lines before an invalid one are still imported.
            let deadline = Instant::now() + self.params.timeout;
            self.write_window(window, since, deadline).await?;
            lines.release_memory_if_buffer_small(0);
            if !filled.map_err(|problem| ImportStop::at(self.lines_read + 1, problem))? {
                return Ok(());
            }
        }
    }

    /// Reads lines until the batch is full, or there are no more.
    async fn read_lines_into_batch(
        &mut self,
        window: &mut ImportLineBatch,
        lines: &mut ImportLineReader,
    ) -> Result<bool, Box<Problem>> {
        let mut closes = None;
        while !window.is_full() {
            let deadline = Instant::now() + self.params.timeout;
            let next = match (self.held_line.take(), closes) {
                (Some(held), _) => Ok(Some(held)),
                (None, None) => lines.next_line(deadline).await,
                (None, Some(closes)) => match timeout_at(closes, lines.next_line(deadline)).await {
                    Ok(next) => next,
                    Err(_elapsed) => break,
                },
            };
            let Some(text) = next? else {
                window.ends_collection = self.params.part.is_none_or(|part| !part.is_continued);
                return Ok(false);
            };
            if !self.add_line(window, &text).await? {
                self.held_line = Some(text);
                break;
            }
            closes.get_or_insert_with(|| Instant::now() + WINDOW_TIME_MAX);
        }
        Ok(true)
    }

    /// Adds the next line to a batch. Returns false instead if the batch must end before it.
    async fn add_line(&mut self, window: &mut ImportLineBatch, text: &[u8]) -> Result<bool, Box<Problem>> {
        // Yield, so that buffered lines do not starve other tasks.
        tokio::task::consume_budget().await;
        let line = self.parse_line(text);
        // The collection before a bad line is whole, unless that line may be meant to continue it.
        window.ends_collection = line.is_err() && !lines::may_continue_collection(text);
        let line = line?;
        window.ends_collection = matches!(line, ImportLine::Put(_) | ImportLine::End(_) | ImportLine::Manifest(_));
        let is_past_end = window.ends_after.is_some_and(|last| last <= self.lines_read);
        if window.ends_collection && (is_past_end || self.staged().is_some()) {
            return Ok(false);
        }
        let taken = self.validate_line_into_action(line)?;
        window.ends_collection = false;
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
        Ok(true)
    }

    fn parse_line(&self, text: &[u8]) -> Result<ImportLine, Box<Problem>> {
        let line = lines::parse_line(text, self.params.db)?;
        lines::check_size(&line, self.node.commands().request_limits())?;
        Ok(line)
    }

    /// Returns the collection that has yet to get its name.
    fn staged(&self) -> Option<&OpenImportCollection> {
        self.last.as_ref().filter(|last| last.is_staged)
    }

    /// Returns the last line that has been read, without those of a staged collection.
    fn last_whole_line(&self) -> u64 {
        self.staged().map_or(self.lines_read, |it| it.first_line - 1)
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
                None => {
                    self.params.keeps_expiry |= !manifest.cluster.is_empty();
                    Ok(ImportAction::Nothing)
                }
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
                self.last = matches!(put.content, ImportContent::Items(_)).then(|| OpenImportCollection {
                    key: put.key.clone(),
                    expiry: put.expiry,
                    result: None,
                    first_line: self.lines_read + 1,
                    is_staged: false,
                    may_be_empty: has_field_deadlines(&put),
                });
                Ok(ImportAction::Put(put))
            }
            ImportLine::MoreItems(key, items, expiry) => {
                if self.last.is_none() && self.lines_read + 1 == self.params.first_line {
                    // The lines before it came with another request.
                    self.last = Some(OpenImportCollection {
                        key: key.clone(),
                        expiry,
                        result: Some(ImportLineOutcome::Stored),
                        first_line: self.params.first_line,
                        is_staged: self.params.part.is_some_and(|part| part.continues),
                        may_be_empty: items.kind() == ValueType::Hash,
                    });
                }
                let last = self.last.clone().filter(|last| last.key == key);
                let last = last.ok_or_else(|| bad_line_error("the previous line has a different key".into()))?;
                Ok(ImportAction::MoreItems(last, items))
            }
            ImportLine::Cursor | ImportLine::Blank => Ok(ImportAction::Nothing),
        }
    }

    fn writer(&self, deadline: Instant) -> ImportWriter<'a> {
        ImportWriter {
            node: self.node,
            if_absent: self.params.if_absent,
            keeps_expiry: self.params.keeps_expiry,
            staging_id: self.staging_id,
            since: None,
            deadline,
        }
    }

    /// Writes a batch, except the keys that have been written after the revisions of `since`.
    async fn write_window(
        &mut self,
        mut window: ImportLineBatch,
        since: Option<&ShardRevisions>,
        deadline: Instant,
    ) -> Result<(), ImportStop> {
        let (staged, may_go_on) = (self.staged().cloned(), !window.ends_collection && !self.done.ended);
        if let Some(staged) = staged.clone().filter(|it| !may_go_on && !window.puts.contains_key(&it.key)) {
            window.continue_collection(staged, Vec::new(), window.last_line);
        }
        self.has_sent_more_items |= window.puts.values().any(|line| line.more);
        let open_key = self.last.as_ref().filter(|_| may_go_on).map(|last| last.key.clone());
        let part_of = |line: &ImportWinningLineForKey| CollectionPart {
            earlier: match (line.more, &staged) {
                (false, _) => EarlierItems::None,
                (true, Some(_)) => EarlierItems::Staged,
                (true, None) => EarlierItems::Stored,
            },
            is_last: !line.open || open_key.as_ref() != Some(&line.put.key),
            may_be_empty: line.may_be_empty || has_field_deadlines(&line.put),
        };
        let groups = group_by_shard(self.node, window.puts.into_values(), self.params.if_absent || since.is_some());
        let writer = ImportWriter { since, ..self.writer(deadline) };
        let writes: FuturesUnordered<_> = groups.into_iter().map(|it| store_group(writer, it, &part_of)).collect();
        let mut writes = writes.flat_map(stream::iter);
        let mut failed: BTreeMap<u64, ImportStoreError> = BTreeMap::new();
        let mut last_done = 0;
        while let Some((latest, result)) = writes.next().await {
            let CollectionPart { earlier, is_last, may_be_empty } = part_of(&latest);
            let is_staged = !is_last && earlier != EarlierItems::Stored;
            let ImportWinningLineForKey { put, first_line, last_line, others, more, .. } = latest;
            let first_line = staged.as_ref().map_or(first_line, |it| it.first_line);
            match result {
                Ok(result) => {
                    if let Some(last) = self.last.as_mut().filter(|last| last.key == put.key) {
                        (last.result, last.may_be_empty) = (Some(result), may_be_empty);
                        last.is_staged = is_staged && result == ImportLineOutcome::Stored;
                    }
                    // A continued key was counted with its first line.
                    let own = (!more).then_some(result);
                    others.into_iter().chain(own).for_each(|result| self.count_outcome(result));
                    // The others changed nothing.
                    if result == ImportLineOutcome::Stored && !is_staged {
                        last_done = last_done.max(last_line);
                    }
                }
                Err(error) => drop(failed.insert(first_line, error)),
            }
        }
        if failed.is_empty() {
            let result = self.last.as_ref().and_then(|last| last.result);
            self.done.passed_over = result.is_some_and(|result| result != ImportLineOutcome::Stored);
            self.done.lines = self.last_whole_line();
            return Ok(());
        }
        Err(self.stop_at_failures(&failed, last_done, window.last_line))
    }

    fn count_outcome(&mut self, result: ImportLineOutcome) {
        match result {
            ImportLineOutcome::Stored => self.done.stored += 1,
            ImportLineOutcome::Kept => self.done.kept += 1,
            ImportLineOutcome::Expired => self.done.expired += 1,
        }
    }

    /// Stops at the first line of a failed batch that may not be imported, and says whether later ones may be.
    fn stop_at_failures(&mut self, failed: &BTreeMap<u64, ImportStoreError>, last_done: u64, upto: u64) -> ImportStop {
        let (first, ImportStoreError { problem, .. }) = failed.first_key_value().expect("something failed");
        self.done.lines = first - 1;
        let has_unanswered_write = failed.values().any(|it| it.problem.outcome == Outcome::Unknown);
        let is_in_doubt = has_unanswered_write || failed.values().any(|it| it.is_partial) || *first <= last_done;
        ImportStop { last_in_doubt: is_in_doubt.then_some(upto), has_unanswered_write, ..self.stop(problem.clone()) }
    }

    /// Stops at the first line that is not done.
    fn stop(&self, problem: Box<Problem>) -> ImportStop {
        ImportStop::at(self.done.lines + 1, problem)
    }

    fn shutdown_error(&self) -> ImportStop {
        let node = self.node.status().cluster().member.map_or_else(NodeId::default, |(_, node)| node);
        let error = RequestError::NotApplied(RequestRefusal::Stopping { node });
        self.stop(request_error_to_problem(&error, RequestKind::Write, &self.node.status().cluster()))
    }
}

impl ImportStop {
    fn at(line: u64, problem: Box<Problem>) -> Self {
        Self { line, problem, last_in_doubt: None, hint: None, has_unanswered_write: false }
    }

    fn into_problem(self, job: &ImportJob<'_>, guard: &RepeatGuard) -> Box<Problem> {
        let Self { line, problem, last_in_doubt, hint, .. } = self;
        let next = job.done.lines + 1;
        let is_within_collection = next == job.params.first_line && job.params.part.is_some_and(|part| part.continues);
        let hint = hint.or_else(|| is_within_collection.then(|| RESTART_COLLECTION.to_owned()));
        let Some(upto) = last_in_doubt else {
            let problem = add_import_progress(*problem, &job.done, line);
            return if job.has_sent_more_items { forbid_retry(*problem, next, hint) } else { problem };
        };
        let named = if next == line { "it".to_owned() } else { format!("line {next}") };
        let detail = format!(
            "line {line}: {}; all lines before {named} are imported, some of {next} to {upto} may be, \
             and none after them is",
            problem.detail
        );
        let is_keyed = matches!(guard, RepeatGuard::Keyed(_));
        let remedy = if is_keyed { "send the same Idempotency-Key" } else { "add if_absent=true" };
        let hint = hint.unwrap_or_else(|| {
            format!(
                "resume from line {next} with first_line={next}; this overwrites newer writes to \
                 those keys unless you {remedy}"
            )
        });
        let unknown = ErrorCode::OutcomeUnknown.with_title("The import may be partly applied", detail, hint);
        Box::new(Problem { leader: problem.leader, ..*unknown })
    }
}

/// Says at which line an import stopped, and that nothing from there on is imported.
///
/// After a partial import the status must not invite an automatic retry, which would overwrite
/// concurrent writes to these keys.
fn add_import_progress(problem: Problem, done: &ImportAnswer, failed_line: u64) -> Box<Problem> {
    let line = done.lines + 1;
    let detail = problem.detail.trim_start_matches(": ");
    let first = if line == failed_line { "it".to_owned() } else { format!("line {line}") };
    let detail = format!("line {failed_line}: {detail}; all lines before {first} are imported, and none from it on");
    let problem = Problem { detail, ..problem };
    if done.stored == 0 { Box::new(problem) } else { forbid_retry(problem, line, None) }
}

/// Replaces a problem after which programs send the request again by themselves. Unless `hint` says otherwise, the
/// import is to be resumed at `line`.
fn forbid_retry(problem: Problem, line: u64, hint: Option<String>) -> Box<Problem> {
    let is_for_good = problem.retry == Retry::Never && (400..500).contains(&problem.status);
    if is_for_good && problem.status != 408 {
        return Box::new(problem);
    }
    let hint = hint.unwrap_or_else(|| format!("resume from line {line} with first_line={line}"));
    let stopped = ErrorCode::ImportStopped.with_hint(problem.detail, hint);
    Box::new(Problem { outcome: problem.outcome, leader: problem.leader, ..*stopped })
}

impl ImportLineBatch {
    fn is_full(&self) -> bool {
        limits::IMPORT_WINDOW_KEYS_MAX <= self.count || limits::IMPORT_WINDOW_BYTES_MAX <= self.bytes
    }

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
                (latest.put, latest.open, latest.may_be_empty) = (put, true, false);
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
                self.continue_collection(last, vec![items], line)
            }
            Some(_) | None => {}
        }
    }

    fn continue_collection(&mut self, last: OpenImportCollection, items: Vec<ImportItems>, line: u64) {
        let OpenImportCollection { key, expiry, may_be_empty, .. } = last;
        let put = ImportRecord { key: key.clone(), content: ImportContent::Items(items), expiry };
        self.puts.insert(
            key,
            ImportWinningLineForKey { more: true, may_be_empty, ..ImportWinningLineForKey::new(put, line) },
        );
    }
}

impl ImportWinningLineForKey {
    fn new(put: ImportRecord, line: u64) -> Self {
        let others = Vec::new();
        Self { put, first_line: line, last_line: line, others, more: false, open: true, may_be_empty: false }
    }
}

fn has_field_deadlines(record: &ImportRecord) -> bool {
    matches!(&record.content, ImportContent::Items(all) if all.iter().any(ImportItems::has_field_deadlines))
}

/// Groups the small strings of each shard, since one request costs far less than many. Other keys are alone.
fn group_by_shard(
    node: &Node,
    keys: impl Iterator<Item = ImportWinningLineForKey>,
    is_each_alone: bool,
) -> Vec<Vec<ImportWinningLineForKey>> {
    let shard_of = node.commands().slot_to_shard_fn();
    let (mut groups, mut open) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for line in keys {
        let key = line.put.key.as_bytes();
        let is_small = matches!(&line.put.content, ImportContent::Value(it) if key.len() + it.as_bytes().len() <= GROUPED_KEY_BYTES_MAX);
        let Some(shard) = shard_of(Slot::for_key_bytes(key)).filter(|_| !is_each_alone && is_small) else {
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
    part_of: &(dyn Fn(&ImportWinningLineForKey) -> CollectionPart + Sync),
) -> Vec<(ImportWinningLineForKey, StoreResult)> {
    let records: Vec<_> = group.iter().map(|line| &line.put).collect();
    if let Some(results) = writer.store_strings(&records).await {
        return group.into_iter().zip(results).collect();
    }
    let store = async |line: ImportWinningLineForKey| {
        let result = Box::pin(writer.store_key(&line.put, part_of(&line))).await;
        (line, result)
    };
    group.into_iter().map(store).collect::<FuturesUnordered<_>>().collect().await
}
