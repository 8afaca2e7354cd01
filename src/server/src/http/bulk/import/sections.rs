//! An import with an idempotency key.
//!
//! Its lines are cut into *sections* by their count and size, so all attempts get the same ones. A section has one
//! [note](super::notes), named by a hash of its lines. Before each window, the note says which lines are done and which
//! are in flight, with the [revisions](super::revisions) before those. A repeat passes over the former, and sends the
//! latter again.
//!
//! A collection that may go on is left to the next section. If it fills that too, its lines are staged as they come,
//! and the section grows until the collection ends. No reader sees staged lines, so each attempt stages its own.
//! If it skipped them, another import that begins alike could give half a collection its name.
//!
//! # Invariants
//!
//! 1. No write that readers see is sent before the note of its section has its line in flight.
//! 2. An error names a line at which a repeat of the whole request begins a section too.

use std::time::Duration;

use bytes::Bytes;
use steadfast_backup::lines::import::{ImportContent, ImportLine, ImportRecord};
use steadfast_client::api::bulk::ImportAnswer;
use steadfast_client::api::problem::Problem;
use steadfast_codec::limits;
use steadfast_codec::types::{Database, Slot};
use steadfast_service::modifiers::IdempotencyKey;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_128;

use super::lines::{ImportLineReader, parse_line};
use super::notes::{SectionNote, SectionProgress, rival_error};
use super::revisions::{ResentLineVerdict, RevisionsBySlot, ShardRevisions, deadline_for_shard};
use super::store::ImportLineOutcome;
use super::{ImportJob, ImportLineBatch, ImportParams, ImportStop};
use crate::http::problem::ErrorCode;
use crate::listener::DrainSignal;

/// A section is full with so many lines, or so many bytes. A repeat at a node with other limits would miss all notes.
pub(super) const SECTION_LINES_MAX: usize = 1 << 15;
const SECTION_BYTES_MAX: usize = limits::IMPORT_WINDOW_BYTES_MAX;

#[derive(Debug)]
struct KeyedImport<'a, 'node> {
    job: &'a mut ImportJob<'node>,
    key: &'a IdempotencyKey,
    reader: ImportLineReader,
    lines: PendingImportLines,
    draining: DrainSignal,
    /// The id of the last section's note, or 0.
    last_note_id: u32,
}

/// The lines that have arrived, and are not stored yet.
#[derive(Debug)]
struct PendingImportLines {
    texts: Vec<Bytes>,
    first_line: u64,
    /// Whether the body has no others.
    has_ended: bool,
}

#[derive(Debug, Default)]
struct ImportSection {
    /// The results of the lines before it.
    before: ImportAnswer,
    last_line: u64,
    /// Whether its last collection may go on.
    is_open: bool,
    /// The hash of its lines, their numbers and the import's options.
    hash: u128,
    /// The slot of its first key.
    slot: Option<Slot>,
    /// Why its first lines could not be staged. That does not matter if an earlier attempt has imported them.
    staging_failure: Option<ImportStop>,
}

pub(super) async fn run_in_sections(
    job: &mut ImportJob<'_>,
    key: &IdempotencyKey,
    reader: ImportLineReader,
    draining: DrainSignal,
) -> Result<(), ImportStop> {
    let lines = PendingImportLines { texts: Vec::new(), first_line: job.params.first_line, has_ended: false };
    let mut import = KeyedImport { job, key, reader: reader.reserving_by_need(), lines, draining, last_note_id: 0 };
    while !import.lines.has_ended || !import.lines.texts.is_empty() {
        let section = Box::pin(import.read_section()).await?;
        Box::pin(import.import_section(&section)).await?;
    }
    Ok(())
}

impl KeyedImport<'_, '_> {
    /// Reads the next section. If the body breaks off, none of it is stored, since a repeat would not find its note.
    async fn read_section(&mut self) -> Result<ImportSection, ImportStop> {
        let ImportParams { db, if_absent, timeout, .. } = self.job.params;
        let before = self.job.done.clone();
        let mut section = ImportSection { before: before.clone(), is_open: true, ..ImportSection::default() };
        loop {
            let filled = tokio::select! {
                biased;
                () = self.draining.wait_for_drain_or_client_eof() => return Err(self.job.shutdown_error()),
                filled = self.lines.fill(&mut self.reader, timeout) => filled,
            };
            filled?;
            let has_grown = before.lines + 1 < self.lines.first_line;
            let count = self.lines.count_for_section(db, has_grown).await;
            let texts = &self.lines.texts[..count.unwrap_or(self.lines.texts.len())];
            section.hash = texts.iter().fold(section.hash, |hash, text| extend_hash(hash, text));
            section.slot = section.slot.or_else(|| texts.iter().find_map(|text| slot_of_line(text, db)));
            section.last_line = self.lines.first_line + texts.len() as u64 - 1;
            if count.is_some() {
                section.is_open = false;
                let options = format!("{} {db} {if_absent}", before.lines);
                section.hash = extend_hash(section.hash, options.as_bytes());
                return Ok(section);
            }
            if section.staging_failure.is_none() {
                let staged = self.store_lines(&section, None).await;
                section.staging_failure = staged.err();
            }
            (self.job.lines_read, self.job.done.lines) = (section.last_line, before.lines);
            self.lines.forget_up_to(section.last_line);
        }
    }

    async fn import_section(&mut self, section: &ImportSection) -> Result<(), ImportStop> {
        let Some(slot) = section.slot else { return self.store_lines(section, None).await.map(drop) };
        let (at_start, began) = (ImportJob::clone(self.job), Instant::now());
        let (node, timeout) = (at_start.node, at_start.params.timeout);
        while began.elapsed() < timeout {
            let read = SectionNote::read(node, self.key.for_note(&section.hash.to_be_bytes()), slot, timeout).await;
            let mut note = read.map_err(|problem| at_start.stop(problem))?;
            note.place_after(self.last_note_id, self.lines.has_ended);
            match Box::pin(self.store_missing_lines(section, &mut note)).await {
                Ok(true) => {
                    self.last_note_id = note.earlier.id;
                    return Ok(());
                }
                Ok(false) => self.job.clone_from(&at_start),
                Err(stop) => return Err(self.stop_section(section, &mut note, stop).await),
            }
        }
        Err(at_start.stop(rival_error()))
    }

    /// Returns false if another attempt has got to them first.
    async fn store_missing_lines(
        &mut self,
        section: &ImportSection,
        note: &mut SectionNote<'_>,
    ) -> Result<bool, ImportStop> {
        if section.before.lines < note.earlier.done_line {
            self.pass_over(section, &note.earlier).await?;
            if note.earlier.in_flight.is_none() {
                self.lines.forget_up_to(self.job.lines_read);
                return Ok(true);
            }
        } else if let Some(stop) = &section.staging_failure {
            return Err(stop.clone());
        }
        if !self.store_lines(section, Some(&mut *note)).await? {
            return Ok(false);
        }
        // Another attempt changes the note only once it is past the lines in flight, so losing to one does no harm.
        let deadline = Instant::now() + self.job.params.timeout;
        let noted = note.replace(section.progress(&self.job.done), deadline).await;
        noted.map(|_| true).map_err(|problem| self.job.stop(problem))
    }

    /// Reads and counts the lines that an earlier attempt has imported.
    async fn pass_over(&mut self, section: &ImportSection, earlier: &SectionProgress) -> Result<(), ImportStop> {
        let (job, done_line) = (&mut *self.job, earlier.done_line.min(section.last_line));
        loop {
            if let Some(last) = job.last.as_mut().filter(|last| last.is_staged) {
                last.is_staged = false;
                let key = last.key.clone();
                Box::pin(job.writer(Instant::now() + job.params.timeout).discard_staged(&key)).await;
            }
            if done_line <= job.lines_read {
                break;
            }
            let read = self.lines.read_window(job, &mut ImportLineBatch::default(), done_line).await;
            read.map_err(|problem| ImportStop::at(job.lines_read + 1, problem))?;
        }
        if let Some(last) = &mut job.last {
            last.result = Some(if earlier.passed_over { ImportLineOutcome::Kept } else { ImportLineOutcome::Stored });
        }
        let (kept, expired) = (section.before.kept + earlier.kept, section.before.expired + earlier.expired);
        let (stored, passed_over) = (job.keys_read.saturating_sub(kept + expired), earlier.passed_over);
        job.done = ImportAnswer { lines: job.lines_read, stored, kept, expired, passed_over, ..job.done.clone() };
        Ok(())
    }

    /// Stores the rest of a section, a window at a time. Returns false if another attempt has taken the first of them.
    async fn store_lines(
        &mut self,
        section: &ImportSection,
        mut note: Option<&mut SectionNote<'_>>,
    ) -> Result<bool, ImportStop> {
        let (job, first_pending_line) = (&mut *self.job, self.lines.first_line);
        loop {
            let in_flight = note.as_ref().and_then(|it| it.earlier.in_flight.clone());
            let in_flight = in_flight.filter(|it| job.done.lines < it.last_line);
            let ends_after = in_flight.as_ref().map(|it| it.last_line);
            let mut window = ImportLineBatch { last_line: job.lines_read, ends_after, ..ImportLineBatch::default() };
            let filled = tokio::select! {
                biased;
                () = self.draining.wait_for_drain_or_client_eof() => return Err(job.shutdown_error()),
                filled = self.lines.read_window(job, &mut window, section.last_line) => filled,
            };
            if filled == Ok(false) {
                window.ends_collection = !section.is_open;
            }
            let deadline = Instant::now() + job.params.timeout;
            let slots = Vec::from_iter(window.puts.keys().chain(job.staged().map(|it| &it.key)).map(Slot::for_key));
            if let Some(note) = &mut note
                && in_flight.is_none()
                && !slots.is_empty()
            {
                let claimed =
                    Box::pin(note.claim(section.progress(&job.done), window.last_line, &slots, deadline)).await;
                if !claimed.map_err(|problem| job.stop(problem))? {
                    let has_all_lines = self.lines.first_line == first_pending_line;
                    return if has_all_lines { Ok(false) } else { Err(job.stop(rival_error())) };
                }
            }
            self.lines.forget_up_to(job.lines_read);
            match in_flight {
                Some(in_flight) => Box::pin(resend_window(job, window, in_flight.revisions, deadline)).await?,
                None => Box::pin(job.write_window(window, None, deadline)).await?,
            }
            if !filled.map_err(|problem| ImportStop::at(job.lines_read + 1, problem))? {
                return Ok(true);
            }
        }
    }

    /// Ends the section where the import has stopped, if no later line has had an effect. Otherwise the error must
    /// name the start of the section.
    async fn stop_section(
        &mut self,
        section: &ImportSection,
        note: &mut SectionNote<'_>,
        stop: ImportStop,
    ) -> ImportStop {
        let (done, deadline) = (self.job.done.clone(), deadline_for_shard(self.job.params.timeout));
        let sent_line = note.earlier.in_flight.as_ref().map_or(note.earlier.done_line, |it| it.last_line);
        if stop.last_in_doubt.is_none() && sent_line <= done.lines {
            let is_ended = !note.exists() || note.replace(section.progress(&done), deadline).await == Ok(true);
            if is_ended || done.lines == section.before.lines {
                return stop;
            }
        } else if !stop.has_unanswered_write {
            note.release(deadline).await;
        }
        self.job.done.lines = section.before.lines;
        ImportStop { last_in_doubt: Some(stop.last_in_doubt.unwrap_or(done.lines).max(sent_line)), ..stop }
    }
}

/// Writes a window that an earlier attempt had in flight, except the keys that have been written since it began.
async fn resend_window(
    job: &mut ImportJob<'_>,
    mut window: ImportLineBatch,
    revisions: RevisionsBySlot,
    deadline: Instant,
) -> Result<(), ImportStop> {
    let (since, first) = (ShardRevisions::new(revisions, false), job.done.lines + 1);
    // No revision tells how many items were added to a collection that is not staged.
    if job.staged().is_none() {
        for (key, _) in window.puts.iter().filter(|(_, line)| line.more) {
            since.note_left_out(key, ResentLineVerdict::Undecided);
        }
        window.puts.retain(|_, line| !line.more);
    }
    job.write_window(window, Some(&since), deadline).await?;
    if !job.params.if_absent {
        // The earlier attempt has stored the keys that were kept, or a later write has replaced them.
        let kept = std::mem::take(&mut job.done.kept);
        job.done.stored += kept;
        if let Some(last) = job.last.as_mut().filter(|last| last.result == Some(ImportLineOutcome::Kept)) {
            (last.result, job.done.passed_over) = (Some(ImportLineOutcome::Stored), false);
        }
    }
    let Some(name) = since.first_undecided() else { return Ok(()) };
    let last = job.done.lines;
    let problem = ErrorCode::OutcomeUnknown.with_detail(format!(
        "lines {first} to {last} were in flight, and some of their keys, such as {name:?}, are left out, since a \
         client may have deleted or changed them"
    ));
    let hint = format!(
        "with a new Idempotency-Key, resume with first_line={first} to store those lines over any newer writes, or \
         with first_line={} to leave them as they are",
        last + 1
    );
    Err(ImportStop { last_in_doubt: Some(last), hint: Some(hint), ..ImportStop::at(first, problem) })
}

impl ImportSection {
    fn progress(&self, done: &ImportAnswer) -> SectionProgress {
        SectionProgress {
            done_line: done.lines,
            kept: done.kept - self.before.kept,
            expired: done.expired - self.before.expired,
            passed_over: done.passed_over,
            ..SectionProgress::default()
        }
    }
}

impl PendingImportLines {
    /// Reads lines until they fill a section, or there are no more. The sender has `timeout` for each.
    async fn fill(&mut self, reader: &mut ImportLineReader, timeout: Duration) -> Result<(), ImportStop> {
        let mut bytes: usize = self.texts.iter().map(Bytes::len).sum();
        reader.release_memory_if_buffer_small(bytes);
        while !self.has_ended && self.texts.len() < SECTION_LINES_MAX && bytes < SECTION_BYTES_MAX {
            tokio::task::consume_budget().await;
            let next = reader.next_line(Instant::now() + timeout).await;
            match next.map_err(|problem| ImportStop::at(self.first_line + self.texts.len() as u64, problem))? {
                Some(text) => {
                    bytes += text.len();
                    self.texts.push(text);
                }
                None => self.has_ended = true,
            }
        }
        Ok(())
    }

    /// Returns how many of the lines the section takes. `None`: they are all of a staged collection that may go on.
    ///
    /// Such a collection may have begun with earlier lines of the section.
    async fn count_for_section(&self, db: Database, has_grown: bool) -> Option<usize> {
        let all = self.texts.len();
        if self.has_ended {
            return Some(all);
        }
        for (index, text) in self.texts.iter().enumerate().rev() {
            tokio::task::consume_budget().await;
            match parse_line(text, db) {
                Ok(ImportLine::Put(ImportRecord { content: ImportContent::Items(_), .. })) => {
                    return (0 < index || has_grown).then_some(index);
                }
                Ok(ImportLine::Put(_) | ImportLine::Manifest(_) | ImportLine::End(_)) => return Some(index + 1),
                Ok(ImportLine::MoreItems(..) | ImportLine::Cursor | ImportLine::Blank) => {}
                // The import stops there at the latest.
                Err(_) => return Some(all),
            }
        }
        (!has_grown).then_some(all)
    }

    /// Adds lines to `window` until it is full, or has those up to `last_line`. Returns false in the latter case.
    async fn read_window(
        &self,
        job: &mut ImportJob<'_>,
        window: &mut ImportLineBatch,
        last_line: u64,
    ) -> Result<bool, Box<Problem>> {
        for text in &self.texts[self.count_up_to(job.lines_read)..self.count_up_to(last_line)] {
            if window.is_full() || !job.add_line(window, text).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn forget_up_to(&mut self, line: u64) {
        let count = self.count_up_to(line);
        self.texts.drain(..count);
        self.first_line = line + 1;
    }

    fn count_up_to(&self, line: u64) -> usize {
        usize::try_from(line + 1 - self.first_line).expect("those lines are in memory")
    }
}

fn extend_hash(hash: u128, text: &[u8]) -> u128 {
    xxh3_128([hash.to_be_bytes(), xxh3_128(text).to_be_bytes()].as_flattened())
}

fn slot_of_line(text: &[u8], db: Database) -> Option<Slot> {
    let Ok(ImportLine::Put(ImportRecord { key, .. }) | ImportLine::MoreItems(key, ..)) = parse_line(text, db) else {
        return None;
    };
    Some(Slot::for_key(&key))
}
