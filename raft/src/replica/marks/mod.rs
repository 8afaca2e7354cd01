//! What a node keeps of the marks of change streams, to tell what has changed from one to the next (decision 50).
//!
//! ```text
//!   mark --- written keys ---> next mark                                  usually
//!   mark --- written keys ---> a state ..compared with..> the state at the next mark
//! ```
//!
//! A state that is kept makes writes copy the index, so the second way serves only where keys change without being
//! named: through a flush, a split or a merge. It also bounds what is kept for a reader that is away.
//!
//! Every replica keeps this, so a stream goes on after a failover, and the node rather than the replica, so that it goes
//! on after a split. A mark is given up when its reader has gone past it, has been silent for long, or costs memory that
//! writes need. The reader then gets the shard's keys whole. A planned switch cannot afford that, so it
//! [holds](KeptMarks::hold) its standby's marks before it closes the cluster.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_codec::types::{Revision, ShardId};
use steadfast_state::entry::TimestampedLogCommands;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::meta::Mark;
use steadfast_state::keyspace::AppliedKeyChanges;
use steadfast_state::machine::ShardStateMachine;
use tokio::time::Instant;

use self::written::WrittenKeys;
use super::write::headroom::MemoryHeadroom;

mod written;

/// Most marks of one shard: two for each of four streams.
const MARKS_PER_SHARD_MAX: usize = 8;
/// How long a reader may be silent.
const AGE_MAX: Duration = Duration::from_secs(600);
/// How long a mark may keep a state that slows writes down, or more notes than there is memory left for writes.
const AGE_MAX_IF_SHORT: Duration = Duration::from_secs(20);
/// How long a switch may hold a mark unless it has closed the cluster, after which the mark hardly grows.
const HOLD_MAX: Duration = Duration::from_secs(60);
/// The written keys since a mark may retain this much more than the shard holds, which is what a state would retain.
const EXTRA_BYTES_MAX: u64 = 8 << 20;

#[derive(Clone, Debug, Default)]
pub struct KeptMarks(Arc<Mutex<Vec<KeptMark>>>);

#[derive(Debug)]
pub struct KeptMark {
    shard: ShardId,
    mark: Mark,
    /// What the mark's own file is made of, until its reader has stored that.
    content: Option<MarkContent>,
    written_since: Vec<Arc<WrittenKeys>>,
    continuation: Continuation,
    /// Tells the shard that replaced values are retained.
    _view_marker: ShardStateMachine,
    kept_at: Instant,
    /// When the mark was set, or a stream last said that it is still copying.
    wanted_at: Instant,
    /// When a switch has held this mark, or one that it continues.
    held_at: Option<Instant>,
    /// The process's resident size when the mark was set.
    resident_bytes: u64,
}

/// How the changes since a mark go on after the keys that are noted with it.
#[derive(Debug)]
enum Continuation {
    /// In the [`WriteJournal`] with this token. If that was dropped, they are unknown.
    Journal(Arc<AtomicU64>),
    /// From this state.
    State(Box<ShardStateMachine>),
}

/// What a node has of a shard at a mark.
#[derive(Clone, Debug)]
pub struct MarkContent {
    /// The shard's state. Without `has_keys`, only its totals and tables are there.
    pub state: ShardStateMachine,
    pub has_keys: bool,
    pub key_count: u64,
    /// All changes since the previous mark, if they were noted.
    written: Option<Vec<Arc<WrittenKeys>>>,
}

/// The changes of a shard from one mark to another.
#[derive(Debug)]
pub struct ShardChanges {
    written: Vec<Arc<WrittenKeys>>,
    /// The states after `written`, and the one that they are to be compared with.
    compared: Option<(Vec<ShardStateMachine>, ShardStateMachine)>,
}

/// Notes what a replica writes, for as long as a kept mark needs that.
#[derive(Debug)]
pub(super) struct WriteJournal {
    /// Tells the marks how many bytes `written` retains.
    token: Arc<AtomicU64>,
    written: WrittenKeys,
}

/// A mark that a replica has just applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct AppliedMark {
    pub(super) shard: ShardId,
    pub(super) mark: Mark,
    /// Whether the reader is known to want only the changes since its previous mark.
    pub(super) is_incremental: bool,
    pub(super) resident_bytes: u64,
}

impl WriteJournal {
    /// Hands the written keys to the marks that wait for them, and returns those marks.
    fn finish<'a>(mut self, kept: &'a mut [KeptMark], state: &ShardStateMachine) -> Vec<&'a mut KeptMark> {
        self.written.finish(state);
        let written = Arc::new(self.written);
        let mut waiting: Vec<_> = kept.iter_mut().filter(|it| it.waits_for(&self.token)).collect();
        waiting.iter_mut().for_each(|it| it.written_since.push(Arc::clone(&written)));
        waiting
    }
}

impl KeptMarks {
    /// Prepares for an entry that is about to be applied to `state`. Returns the revision at which the journal has begun.
    pub(super) fn before_entry(
        &self,
        journal: &mut Option<WriteJournal>,
        entry: &TimestampedLogCommands,
        state: &ShardStateMachine,
    ) -> Option<Revision> {
        if let Some(ended) = journal.take_if(|_| state.may_change_unnamed_keys(entry)) {
            self.keep_state(ended, state);
        }
        journal.as_ref().map(|it| it.written.since_revision)
    }

    /// Notes the changes of the entry that has led to `state`. Returns the journal if it is of no more use, for the caller
    /// to free.
    pub(super) fn after_entry(
        &self,
        journal: &mut Option<WriteJournal>,
        changes: &AppliedKeyChanges,
        state: &ShardStateMachine,
    ) -> Option<WriteJournal> {
        let WriteJournal { token, written } = journal.as_mut()?;
        if changes.is_incomplete || Arc::strong_count(token) == 1 {
            return journal.take();
        }
        written.add(changes, state);
        token.store(written.bytes, Relaxed);
        if state.seal().is_some() || state.bytes() + EXTRA_BYTES_MAX < written.bytes {
            self.keep_state(journal.take()?, state);
        }
        None
    }

    /// Ends a journal where the shard has `state`, with which later states will be compared.
    fn keep_state(&self, journal: WriteJournal, state: &ShardStateMachine) {
        for waiting in journal.finish(&mut self.0.lock(), state) {
            waiting.continuation = Continuation::State(state.clone().into());
        }
    }

    /// Keeps a mark, at which the shard has `state`, and begins the next journal. Returns what this makes useless, for
    /// the caller to free.
    pub(super) fn keep(
        &self,
        AppliedMark { shard, mark, is_incremental, resident_bytes }: AppliedMark,
        journal: &mut Option<WriteJournal>,
        state: &ShardStateMachine,
    ) -> (Vec<KeptMark>, Vec<MarkContent>) {
        let mut kept = self.0.lock();
        let held_at = kept.iter().filter(|it| Some(it.mark.id) == mark.previous).find_map(|it| it.held_at);
        let useless = take_useless(&mut kept, shard, mark);
        let token = Arc::<AtomicU64>::default();
        let capacity = journal.as_ref().map_or(0, |it| it.written.len());
        let mut written = None;
        for waiting in journal.take().map(|it| it.finish(&mut kept, state)).unwrap_or_default() {
            if Some(waiting.mark.id) == mark.previous {
                written = Some(waiting.written_since.clone());
            }
            let bytes: u64 = waiting.written_since.iter().map(|it| it.bytes).sum();
            waiting.continuation = if state.bytes() + EXTRA_BYTES_MAX < bytes {
                Continuation::State(state.clone().into())
            } else {
                Continuation::Journal(Arc::clone(&token))
            };
        }
        let continuation = if shard == ShardId::META {
            Continuation::State(state.clone().into())
        } else {
            *journal =
                Some(WriteJournal { token: Arc::clone(&token), written: WrittenKeys::new(state, mark.id, capacity) });
            Continuation::Journal(token)
        };
        let has_keys = !is_incremental || written.is_none();
        let kept_state = if has_keys { state.clone() } else { state.without_keys() };
        kept.push(KeptMark {
            shard,
            mark,
            content: Some(MarkContent { state: kept_state, has_keys, key_count: state.key_count(), written }),
            written_since: Vec::new(),
            continuation,
            _view_marker: state.view_marker(),
            kept_at: Instant::now(),
            wanted_at: Instant::now(),
            held_at,
            resident_bytes,
        });
        useless
    }

    pub fn content_at(&self, shard: ShardId, mark: u64) -> Option<MarkContent> {
        self.0.lock().iter().find(|it| (it.shard, it.mark.id) == (shard, mark))?.content.clone()
    }

    /// Returns the state of shard 0 at a mark.
    pub fn meta_at(&self, mark: u64) -> Option<ShardStateMachine> {
        self.0.lock().iter().find(|it| (it.shard, it.mark.id) == (ShardId::META, mark))?.later_state().cloned()
    }

    /// Returns the changes that lead from the `previous` mark to `content`, if this node knows them.
    pub fn changes_since(&self, previous: u64, content: &MarkContent) -> Option<ShardChanges> {
        if let Some(written) = content.written.clone() {
            return Some(ShardChanges { written, compared: None });
        }
        let mut written = Vec::new();
        let mut earlier = Vec::new();
        for kept in self.0.lock().iter().filter(|it| it.mark.id == previous) {
            if let Some(state) = kept.later_state().filter(|it| it.shares_slots_with(&content.state)) {
                written.extend_from_slice(&kept.written_since);
                earlier.push(state.clone());
            }
        }
        let is_known = content.state.is_covered_by(&earlier);
        is_known.then(|| ShardChanges { written, compared: Some((earlier, content.state.clone())) })
    }

    /// Notes that a stream is still copying. It does not say which mark, so this counts for all.
    pub fn renew(&self) {
        self.0.lock().iter_mut().for_each(|it| it.wanted_at = Instant::now());
    }

    /// Keeps a mark and those that continue it, whatever they cost, until their reader has gone past them or
    /// `end_holds` lets them go. Returns the shards of which this node has the mark.
    pub fn hold(&self, mark: u64) -> Vec<ShardId> {
        let mut kept = self.0.lock();
        for held in kept.iter_mut().filter(|it| it.mark.id == mark || it.mark.previous == Some(mark)) {
            held.held_at = Some(Instant::now());
        }
        kept.iter().filter(|it| it.mark.id == mark).map(|it| it.shard).collect()
    }

    pub fn time_since_last(&self) -> Option<Duration> {
        self.0.lock().last().map(|it| it.kept_at.elapsed())
    }

    /// Takes out the marks that are too old or too costly, and the costly content of others, for the caller to free.
    ///
    /// A full cache always slows writes beside a state, and its reader may take minutes for a copy of all keys. The
    /// journal must outlast that, or every next file would have all keys again.
    ///
    /// A cluster `is_closed` while it takes no writes of clients because it follows another.
    pub fn take_expired(&self, headroom: MemoryHeadroom, is_closed: bool) -> (Vec<KeptMark>, Vec<MarkContent>) {
        let mut kept = self.0.lock();
        if kept.is_empty() {
            return (Vec::new(), Vec::new());
        }
        end_holds(&mut kept, is_closed);
        let are_states_costly = headroom.slows_writes();
        let blamed = headroom.resident_bytes_to_blame();
        let is_expired = |it: &mut KeptMark| {
            let is_costly =
                are_states_costly && it.has_state_with_keys() || !headroom.has_room_for(it.noted_bytes().max(1));
            let is_old =
                if is_costly { AGE_MAX_IF_SHORT < it.kept_at.elapsed() } else { AGE_MAX < it.wanted_at.elapsed() };
            !it.is_held() && (is_old || Some(it.resident_bytes) <= blamed)
        };
        let expired = kept.extract_if(.., is_expired).collect();
        // A reader that is still copying has a view of its own.
        let old = kept.iter_mut().filter(|it| are_states_costly && AGE_MAX_IF_SHORT < it.kept_at.elapsed());
        (expired, old.filter_map(|it| it.content.take()).collect())
    }
}

/// Ends the holds that are older than [`HOLD_MAX`], unless the repeat of an interrupted switch may need them.
///
/// The cluster stays closed after the switch, as a standby. A stream back to it begins by clearing keys, so the marks
/// then keep a state, and would retain all that the stream replaces.
fn end_holds(kept: &mut [KeptMark], is_closed: bool) {
    let awaits_repeat = is_closed && !kept.iter().any(|it| it.is_held() && it.has_state_with_keys());
    let has_lost_journal = |mark: &KeptMark| {
        let Continuation::Journal(token) = &mark.continuation else { return false };
        Arc::strong_count(token) == kept.iter().filter(|it| it.waits_for(token)).count()
    };
    let is_over = |it: &KeptMark| {
        it.held_at.is_some_and(|at| HOLD_MAX <= at.elapsed()) && (!awaits_repeat || has_lost_journal(it))
    };
    let are_over: Vec<_> = kept.iter().map(is_over).collect();
    for (mark, is_over) in kept.iter_mut().zip(are_over) {
        mark.held_at.take_if(|_| is_over);
    }
}

/// Takes out what the reader that sets `mark` in `shard` no longer needs.
fn take_useless(kept: &mut Vec<KeptMark>, shard: ShardId, mark: Mark) -> (Vec<KeptMark>, Vec<MarkContent>) {
    let passed = kept.iter().find(|it| Some(it.mark.id) == mark.previous).and_then(|it| it.mark.previous);
    // The reader has not stored another mark that had the same previous one.
    let was_lost = |it: &KeptMark| it.shard == shard && it.mark.previous.is_some() && it.mark.previous == mark.previous;
    let mut useless: Vec<_> = kept.extract_if(.., |it| Some(it.mark.id) == passed || was_lost(it)).collect();
    if MARKS_PER_SHARD_MAX <= kept.iter().filter(|it| it.shard == shard).count() {
        useless.extend(kept.extract_if(.., |it| it.shard == shard && !it.is_held()).next());
    }
    let stored = kept.iter_mut().filter(|it| Some(it.mark.id) == mark.previous);
    (useless, stored.filter_map(|it| it.content.take()).collect())
}

impl KeptMark {
    fn is_held(&self) -> bool {
        self.held_at.is_some()
    }

    fn waits_for(&self, journal_token: &Arc<AtomicU64>) -> bool {
        matches!(&self.continuation, Continuation::Journal(token) if Arc::ptr_eq(token, journal_token))
    }

    fn has_state_with_keys(&self) -> bool {
        self.shard != ShardId::META && self.later_state().is_some()
    }

    fn noted_bytes(&self) -> u64 {
        let open_bytes = if let Continuation::Journal(token) = &self.continuation { token.load(Relaxed) } else { 0 };
        self.written_since.iter().map(|it| it.bytes).sum::<u64>() + open_bytes
    }

    fn later_state(&self) -> Option<&ShardStateMachine> {
        if let Continuation::State(state) = &self.continuation { Some(state) } else { None }
    }
}

impl ShardChanges {
    /// Returns the changes that replace all keys of a shard's slots by those of `state`.
    pub fn replacing_all(state: ShardStateMachine) -> Self {
        Self { written: Vec::new(), compared: Some((Vec::new(), state)) }
    }

    pub fn for_each_call(&self, mut emit: &mut dyn FnMut(RedisCall)) {
        let Some((earlier, state)) = &self.compared else {
            return self.written.iter().for_each(|written| written.for_each_call(emit));
        };
        for written in &self.written {
            // They may be those of a parent.
            written.for_each_call(&mut |call| {
                if call.slot().is_some_and(|slot| state.owns_slot(slot)) {
                    emit(call);
                }
            });
        }
        state.changes_since(earlier, &mut emit);
    }
}
