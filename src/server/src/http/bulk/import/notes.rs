//! The note that says how far a [section](super::sections) of an import has come. It is an idempotency record.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use steadfast_client::api::problem::Problem;
use steadfast_client::api::units::duration_to_ms;
use steadfast_codec::types::Slot;
use steadfast_raft::node::api::{RequestError, RequestRefusal};
use steadfast_service::Node;
use steadfast_service::modifiers::IdempotencyKey;
use tokio::time::{Instant, sleep};

use super::revisions::{RevisionsBySlot, read_revisions};
use crate::access::secret;
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};

/// The pause before asking again, if a node is overloaded or another attempt is writing.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The text of a note. What is empty is left out, so that a finished section takes as little room as any keyed write.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SectionProgress {
    /// All lines up to this one are imported. If it is in the section and none are in flight, the section ends there.
    pub(super) done_line: u64,
    /// How many keys of those lines were kept, and how many had expired.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) kept: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) expired: u64,
    /// Whether the last of those keys was skipped, so that its further items must be skipped too.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) passed_over: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) in_flight: Option<LinesInFlight>,
    /// A random number by which the next section's note names this one. 0: the section is the last.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) id: u32,
    /// The `id` of the note before. 0: the section has begun its request, so it may follow any.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) previous_id: u32,
}

/// The window after [`SectionProgress::done_line`], whose keys may have been stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LinesInFlight {
    pub(super) last_line: u64,
    pub(super) revisions: RevisionsBySlot,
    /// Until when they may still be written, by the wall clock.
    busy_until_ms: u64,
    /// Keeps the texts of two attempts apart, or the second would be taken for a repeat, and succeed too.
    nonce: u64,
}

#[derive(Debug)]
pub(super) struct SectionNote<'a> {
    node: &'a Node,
    key: IdempotencyKey,
    slot: Slot,
    /// 0: there is no note.
    version: u64,
    /// What earlier attempts have noted.
    pub(super) earlier: SectionProgress,
    /// What this attempt has noted last, if that has lines in flight.
    claimed: Option<SectionProgress>,
}

impl<'a> SectionNote<'a> {
    /// Reads the note under `key`. While another attempt may be writing, it waits for up to `timeout`.
    pub(super) async fn read(
        node: &'a Node,
        key: IdempotencyKey,
        slot: Slot,
        timeout: Duration,
    ) -> Result<Self, Box<Problem>> {
        let began = Instant::now();
        loop {
            let (is_late, deadline) = (timeout <= began.elapsed(), Instant::now() + timeout);
            let read = loop {
                match node.read_note(&key, slot, deadline).await {
                    Ok(read) => break read,
                    Err(error) => back_off(node, &error, deadline).await?,
                }
            };
            let (version, text) = read.unwrap_or_default();
            let earlier: SectionProgress = serde_json::from_slice(&text).unwrap_or_default();
            if earlier.in_flight.as_ref().is_none_or(|it| it.busy_until_ms <= node.wall_ms()) {
                return Ok(Self { node, key, slot, version, earlier, claimed: None });
            }
            if is_late {
                return Err(rival_error());
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    pub(super) fn exists(&self) -> bool {
        0 < self.version
    }

    /// Puts the note behind the one with `previous_id`. What was noted behind another does not count: lines that have
    /// been stored since may have overwritten its keys.
    pub(super) fn place_after(&mut self, previous_id: u32, is_last: bool) {
        let is_of_other_import = previous_id != 0 && ![0, previous_id].contains(&self.earlier.previous_id);
        if is_of_other_import || !self.exists() {
            let id = if is_last { 0 } else { u32::from_le_bytes(secret::random_bytes()).max(1) };
            self.earlier = SectionProgress { id, previous_id, ..SectionProgress::default() };
        }
    }

    /// Notes that the lines after `done` and up to `last_line`, whose keys have these slots, are in flight until
    /// `deadline`. Returns false if another attempt has changed the note.
    pub(super) async fn claim(
        &mut self,
        done: SectionProgress,
        last_line: u64,
        slots: &[Slot],
        deadline: Instant,
    ) -> Result<bool, Box<Problem>> {
        let time_left = deadline.saturating_duration_since(Instant::now());
        let busy_until_ms = self.node.wall_ms() + duration_to_ms(time_left);
        let revisions = read_revisions(self.node, Some(slots), time_left).await;
        let nonce = u64::from_le_bytes(secret::random_bytes());
        let in_flight = Some(LinesInFlight { last_line, revisions, busy_until_ms, nonce });
        self.replace(SectionProgress { in_flight, ..done }, deadline).await
    }

    /// Notes that this attempt writes no more, so that the next need not wait. Its lines stay in flight.
    pub(super) async fn release(&mut self, deadline: Instant) {
        let Some(mut progress) = self.claimed.take() else { return };
        progress.in_flight = progress.in_flight.map(|it| LinesInFlight { busy_until_ms: 0, ..it });
        if let Err(problem) = self.replace(progress, deadline).await {
            tracing::debug!(detail = %problem.detail, "the repeat of an import will wait for its first attempt");
        }
    }

    /// Returns false if another attempt has changed the note.
    pub(super) async fn replace(&mut self, progress: SectionProgress, deadline: Instant) -> Result<bool, Box<Problem>> {
        let progress = SectionProgress { id: self.earlier.id, previous_id: self.earlier.previous_id, ..progress };
        let text = serde_json::to_vec(&progress).expect("numbers become JSON");
        loop {
            match self.node.replace_note(&self.key, self.slot, (self.version, text.clone().into()), deadline).await {
                Ok(true) => break,
                Ok(false) => return Ok(false),
                Err(error) => back_off(self.node, &error, deadline).await?,
            }
        }
        self.version += 1;
        self.claimed = progress.in_flight.is_some().then_some(progress);
        Ok(true)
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

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

pub(super) fn rival_error() -> Box<Problem> {
    let detail = "another import with this idempotency key is storing the same lines";
    ErrorCode::Overloaded.with_title("The import is already running", detail, "repeat the request once that has ended")
}
