//! How far an import with an idempotency key has come, once its keys find no room for a record each.
//!
//! From then on, a note precedes each window. It says which lines are done and which are in flight, with the
//! [revisions](super::revisions) before those. A repeat passes over the former, and sends the latter again.
//!
//! Programs send one idempotency key with all imports of a job. So a request's note is named by its first key's line,
//! and has a hash of all lines. A request that begins alike and goes on otherwise is refused. The job has one more
//! note, for requests that begin within a file: they go on from the latest request, or must avoid the lines of others.
//!
//! # Invariant
//!
//! No key is stored without a record before both notes cover its line.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use steadfast_client::api::problem::{Outcome, Problem};
use steadfast_client::api::units::duration_to_ms;
use steadfast_codec::types::{Key, Slot};
use steadfast_raft::node::api::{RequestError, RequestRefusal};
use steadfast_service::Node;
use steadfast_service::modifiers::IdempotencyKey;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::revisions::{RevisionsBySlot, ShardRevisions, deadline_for_shard, read_revisions};
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};

/// The pause before asking again, if a node is overloaded or another attempt is writing.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// A request that begins at most here is taken for the start of a file, whose manifest may be left out.
const TOP_LINE_MAX: u64 = 2;
/// Most separate ranges of lines in the note of a job. Beyond that, the lines between two count as sent.
const RANGES_MAX: usize = 64;

/// The note of one request.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct RequestNote {
    /// The hash of its first key's line.
    id: u64,
    /// All lines up to this one are imported.
    done_line: u64,
    /// The last line of a key that may have been stored.
    last_line: u64,
    /// The sums of the hashes of the keys' lines, up to those two.
    done_sum: u64,
    sum: u64,
    revisions: RevisionsBySlot,
    /// Until when the lines in flight may still be written, by the wall clock.
    busy_until_ms: u64,
    /// Whether no other request of the job can have sent the lines that follow.
    is_foremost: bool,
}

/// The note of all requests with one idempotency key.
#[derive(Debug, Default, Serialize, Deserialize)]
struct SharedNote {
    latest: RequestNote,
    /// The last line that was sent by requests which began at the top.
    top_last_line: u64,
    /// The first and last lines that other requests have sent, in order.
    ranges: Vec<(u64, u64)>,
}

#[derive(Clone, Debug)]
struct NotePlace {
    key: IdempotencyKey,
    slot: Option<Slot>,
}

#[derive(Clone, Debug)]
pub(super) struct ImportProgress {
    shared_place: NotePlace,
    /// `None`: no key has been read yet.
    own_place: Option<NotePlace>,
    first_line: u64,
    /// What an earlier attempt has noted. Without one, only `id` and `is_foremost` are set.
    earlier: RequestNote,
    /// The revisions of `earlier`, and the doubts that they leave.
    since: ShardRevisions,
    /// Whether all lines of `earlier` have been read again, and were the same.
    is_matched: bool,
    /// The lines that may be another request's.
    foreign_ranges: Vec<(u64, u64)>,
    /// The sum of the hashes up to each line of a key, from `done_line` on.
    sums: BTreeMap<u64, u64>,
    done_line: u64,
    /// The version of the request's note when it was read, and now. 0: there is none.
    first_version: u64,
    version: Arc<AtomicU64>,
    /// The result of noting the present window. All its writes wait for the one note.
    window_note: Arc<OnceCell<Result<(), Box<Problem>>>>,
}

impl ImportProgress {
    pub(super) fn new(key: IdempotencyKey, first_line: u64) -> Self {
        Self {
            shared_place: NotePlace { key, slot: None },
            own_place: None,
            first_line,
            earlier: RequestNote::default(),
            since: ShardRevisions::default(),
            is_matched: true,
            foreign_ranges: Vec::new(),
            sums: BTreeMap::new(),
            done_line: first_line - 1,
            first_version: 0,
            version: Arc::default(),
            window_note: Arc::default(),
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.own_place.is_some()
    }

    /// Reads what earlier attempts have noted, given the first key and the hash of its line. Waits while one writes.
    pub(super) async fn begin(
        &mut self,
        node: &Node,
        key: &Key,
        line_hash: u64,
        deadline: Instant,
    ) -> Result<(), Box<Problem>> {
        let id = xxh3_64_with_seed(key.sort_key(), line_hash);
        let place =
            NotePlace { key: self.shared_place.key.for_part(&id.to_be_bytes()), slot: Some(Slot::for_key(key)) };
        loop {
            let (version, own) = place.read::<RequestNote>(node, deadline).await?;
            let (_, shared) = self.shared_place.read::<SharedNote>(node, deadline).await?;
            self.adopt(id, (0 < version).then_some(own), shared);
            if self.earlier.busy_until_ms <= node.wall_ms() {
                (self.own_place, self.first_version) = (Some(place), version);
                self.version.store(version, Relaxed);
                return Ok(());
            }
            if deadline <= Instant::now() + RETRY_PAUSE {
                return Err(rival_error());
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    fn adopt(&mut self, id: u64, own: Option<RequestNote>, shared: SharedNote) {
        let SharedNote { latest, top_last_line, mut ranges } = shared;
        let (is_at_top, is_new) = (self.first_line <= TOP_LINE_MAX, own.is_none());
        let goes_on = if is_new { !is_at_top && latest.done_line + 1 == self.first_line } else { latest.id == id };
        if goes_on && latest.is_foremost {
            ranges.clear();
        } else if !is_at_top {
            ranges.push((1, top_last_line));
        }
        ranges.retain(|(_, last)| self.first_line <= *last);
        let earlier = match own {
            Some(own) => own,
            None if goes_on && latest.done_line < latest.last_line => {
                RequestNote { done_sum: 0, sum: latest.sum.wrapping_sub(latest.done_sum), ..latest }
            }
            None => RequestNote::default(),
        };
        // A request from the top that needs its first note repeats none: that would have needed one too.
        self.earlier = RequestNote { id, is_foremost: ranges.is_empty() || (is_at_top && is_new), ..earlier };
        self.since = ShardRevisions::new(self.earlier.revisions.clone(), false);
        self.is_matched = self.earlier.last_line == 0;
        self.foreign_ranges = ranges;
    }

    /// Takes a line of a key, unless the cluster cannot tell whether it has been stored.
    pub(super) fn add_line(&mut self, number: u64, hash: u64) -> Result<(), Box<Problem>> {
        let (_, sum_before) = self.sum_up_to(number);
        let sum = sum_before.wrapping_add(hash);
        if self.earlier.last_line <= number {
            self.is_matched |= (number, sum) == (self.earlier.last_line, self.earlier.sum);
            self.check_matched()?;
        }
        let is_own = number <= self.earlier.last_line || (self.earlier.is_foremost && self.has_noted());
        if !is_own && self.foreign_ranges.iter().any(|(first, last)| (*first..=*last).contains(&number)) {
            let detail =
                "another import with this idempotency key has sent a line with that number, and may have stored it";
            let hint =
                "repeat that import unchanged, or send the lines that are to be stored with a new Idempotency-Key";
            return Err(ErrorCode::IdempotencyKeyReused.with_hint(detail, hint));
        }
        self.sums.insert(number, sum);
        Ok(())
    }

    /// Returns the last line of a key up to `line`, and the sum of the hashes up to it.
    fn sum_up_to(&self, line: u64) -> (u64, u64) {
        self.sums.range(..=line).next_back().map_or((0, 0), |(line, sum)| (*line, *sum))
    }

    fn has_noted(&self) -> bool {
        self.version.load(Relaxed) != self.first_version
    }

    pub(super) fn is_window_noted(&self) -> bool {
        self.window_note.initialized()
    }

    /// Whether a window must end with this line: a new note would replace the revisions for the lines up to it.
    pub(super) fn ends_window(&self, line: u64) -> bool {
        line == self.earlier.last_line
    }

    /// Whether an earlier attempt has imported the key that ends at this line.
    pub(super) fn is_done(&self, line: u64) -> bool {
        line <= self.earlier.done_line.min(self.earlier.last_line)
    }

    /// Returns the revisions for the key that ends at this line, if an earlier attempt may have stored it.
    pub(super) fn revisions_for(&self, line: u64) -> Option<&ShardRevisions> {
        (line <= self.earlier.last_line).then_some(&self.since)
    }

    /// Fails unless the lines of an earlier attempt have all come again.
    pub(super) fn check_matched(&self) -> Result<(), Box<Problem>> {
        if self.is_matched {
            return Ok(());
        }
        let detail = format!(
            "an earlier import with this idempotency key began alike, but its lines up to {} were different",
            self.earlier.last_line
        );
        let has_written = self.earlier.done_line < self.done_line.min(self.earlier.last_line);
        let outcome = if has_written { Outcome::Unknown } else { Outcome::NotApplied };
        Err(Box::new(Problem { outcome, ..*ErrorCode::IdempotencyKeyReused.with_detail(detail) }))
    }

    /// Fails if a key was left out although it may never have been stored.
    pub(super) fn check_decided(&self) -> Result<(), Box<Problem>> {
        let Some(name) = self.since.first_undecided() else { return Ok(()) };
        let (first, last) = (self.earlier.done_line + 1, self.done_line);
        let detail = format!(
            "lines {first} to {last} were in flight, and some of their keys, such as {name:?}, are left out, since a \
             client may have deleted or changed them; all lines before them are imported, and none after them is"
        );
        let hint = format!(
            "with a new Idempotency-Key, resume with first_line={first} to store those lines over any newer writes, \
             or with first_line={} to leave them as they are",
            last + 1
        );
        Err(ErrorCode::OutcomeUnknown.with_title("The import may be partly applied", detail, hint))
    }

    /// Whether this attempt has got as far as the earlier one. Until then, none of its lines counts as imported.
    pub(super) fn has_caught_up(&self) -> bool {
        self.is_matched
            && (self.earlier.last_line <= self.done_line || self.has_noted())
            && self.since.first_undecided().is_none()
    }

    /// Whether a line has been read that no earlier attempt has noted.
    pub(super) fn has_new_lines(&self) -> bool {
        self.earlier.last_line < self.sum_up_to(u64::MAX).0
    }

    /// Makes sure that no other attempt has got to the new lines of a window.
    pub(super) async fn claim_window(&self, node: &Node, deadline: Instant) -> Result<(), Box<Problem>> {
        let Some(place) = &self.own_place else { return Ok(()) };
        if 0 < self.version.load(Relaxed) || 0 < self.earlier.last_line {
            return self.note_window(node, deadline).await;
        }
        let (version, _) = place.read::<RequestNote>(node, deadline).await?;
        if version == 0 { Ok(()) } else { Err(rival_error()) }
    }

    /// Notes that the lines which have been read are in flight until `deadline`.
    pub(super) async fn note_window(&self, node: &Node, deadline: Instant) -> Result<(), Box<Problem>> {
        let note = async {
            let time_left = deadline.saturating_duration_since(Instant::now());
            let busy_until_ms = node.wall_ms() + duration_to_ms(time_left);
            let revisions = read_revisions(node, time_left).await;
            let note = RequestNote { revisions, busy_until_ms, ..self.note_of(self.done_line, u64::MAX) };
            self.store(node, note, deadline).await
        };
        self.window_note.get_or_init(|| note).await.clone()
    }

    pub(super) fn end_window(&mut self, done_line: u64) {
        self.sums = BTreeMap::from([self.sum_up_to(done_line), self.sum_up_to(u64::MAX)]);
        (self.done_line, self.window_note) = (done_line, Arc::default());
    }

    /// Notes that the request has ended, and that no line after `done_line` has had any effect.
    pub(super) async fn finish(&self, node: &Node, done_line: u64, timeout: Duration) {
        let has_lines_in_flight = self.has_noted() || self.earlier.done_line < self.earlier.last_line;
        if has_lines_in_flight && self.has_caught_up() {
            let done_line = done_line.max(self.done_line);
            if let Err(problem) =
                self.store(node, self.note_of(done_line, done_line), deadline_for_shard(timeout)).await
            {
                tracing::debug!(detail = %problem.detail, "a repeat will take the last lines of an import as in flight");
            }
        }
    }

    fn note_of(&self, done_line: u64, sent_line: u64) -> RequestNote {
        let ((_, done_sum), (last_line, sum)) = (self.sum_up_to(done_line), self.sum_up_to(sent_line));
        let RequestNote { id, is_foremost, .. } = self.earlier;
        RequestNote { id, done_line, last_line, done_sum, sum, is_foremost, ..RequestNote::default() }
    }

    async fn store(&self, node: &Node, note: RequestNote, deadline: Instant) -> Result<(), Box<Problem>> {
        let Some(place) = &self.own_place else { return Ok(()) };
        if !place.replace(node, self.version.load(Relaxed), to_json(&note), deadline).await? {
            return Err(rival_error());
        }
        self.version.fetch_add(1, Relaxed);
        while Instant::now() < deadline {
            let (version, mut shared) = self.shared_place.read::<SharedNote>(node, deadline).await?;
            shared.add(self.first_line, note.clone());
            if self.shared_place.replace(node, version, to_json(&shared), deadline).await? {
                return Ok(());
            }
        }
        Err(rival_error())
    }
}

impl SharedNote {
    fn add(&mut self, first_line: u64, note: RequestNote) {
        if first_line <= TOP_LINE_MAX {
            self.top_last_line = self.top_last_line.max(note.last_line);
        } else if first_line <= note.last_line {
            self.ranges.push((first_line, note.last_line));
            self.ranges.sort_unstable();
            let mut excess = self.ranges.len().saturating_sub(RANGES_MAX);
            self.ranges.dedup_by(|later, earlier| {
                let is_joined = later.0 <= earlier.1 + 1 || 0 < excess;
                if is_joined {
                    (earlier.1, excess) = (earlier.1.max(later.1), excess.saturating_sub(1));
                }
                is_joined
            });
        }
        self.latest = note;
    }
}

impl NotePlace {
    /// Returns the version of the note, and the note. A missing one is empty, with version 0.
    async fn read<T: Default + DeserializeOwned>(
        &self,
        node: &Node,
        deadline: Instant,
    ) -> Result<(u64, T), Box<Problem>> {
        let read = loop {
            match node.read_note(&self.key, self.slot, deadline).await {
                Ok(read) => break read,
                Err(error) => back_off(node, &error, deadline).await?,
            }
        };
        let Some((version, text)) = read else { return Ok((0, T::default())) };
        let note = serde_json::from_slice(&text).map_err(|error| {
            ErrorCode::IdempotencyKeyReused.with_detail(format!("the note of an earlier import is unreadable: {error}"))
        })?;
        Ok((version, note))
    }

    /// Returns false if the note no longer has this version.
    async fn replace(&self, node: &Node, version: u64, note: Bytes, deadline: Instant) -> Result<bool, Box<Problem>> {
        loop {
            match node.replace_note(&self.key, self.slot, (version, note.clone()), deadline).await {
                Ok(is_replaced) => return Ok(is_replaced),
                Err(error) => back_off(node, &error, deadline).await?,
            }
        }
    }
}

/// Pauses if the node is overloaded, as the writes of an import do. Returns any other error.
async fn back_off(node: &Node, error: &RequestError, deadline: Instant) -> Result<(), Box<Problem>> {
    let is_busy =
        matches!(error, RequestError::NotApplied(RequestRefusal::Overloaded { .. } | RequestRefusal::LogFull { .. }));
    if !is_busy || deadline <= Instant::now() + RETRY_PAUSE {
        return Err(request_error_to_problem(error, RequestKind::Write, &node.status().cluster()));
    }
    sleep(RETRY_PAUSE).await;
    Ok(())
}

fn to_json(note: &impl Serialize) -> Bytes {
    serde_json::to_vec(note).expect("numbers become JSON").into()
}

fn rival_error() -> Box<Problem> {
    let detail = "another import with this idempotency key is running";
    ErrorCode::Overloaded.with_title("The import is already running", detail, "repeat the request once that has ended")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_keeps_few_ranges_and_they_cover_all_lines_that_were_sent() {
        let mut shared = SharedNote::default();
        let mut send = |first: u64, last_line: u64| {
            shared.add(first, RequestNote { last_line, ..RequestNote::default() });
            shared.ranges.clone()
        };
        send(1, 9);
        send(30, 39);
        assert_eq!(send(10, 19), [(10, 19), (30, 39)]);
        assert_eq!(send(20, 29), [(10, 39)]);
        let ranges = (10..200).fold(Vec::new(), |_, tens| send(10 * tens, 10 * tens));
        assert_eq!((ranges.len(), ranges[0].0), (RANGES_MAX, 10));
        assert!((10..200).all(|tens| ranges.iter().any(|(first, last)| (*first..=*last).contains(&(10 * tens)))));
    }
}
