//! A leader's queue of commands, and the loop that batches them into [entries](super::entry).
//!
//! ```text
//!   submit --> queue --> turn --> [ one entry: many commands ] --> openraft --> apply --> each its
//!   (bounded)                     one or a few in flight                                 reply
//! ```
//!
//! Until the [window](super::window) has room for an entry, arriving commands are batched; then the shard waits for its
//! turn, shared with the node's other shards ([`ProposalPacer`]). So a single client never waits, and sixty-four clients
//! share one entry, one write and one fsync. Commands enter entries, and entries the log, in submission order (decision
//! 23). Only keep-alives overtake scripts, in an entry of their own.
//!
//! A queued command whose client gave up is dropped, and so certainly not applied; once it is in an entry, its outcome
//! is unknown until the reply. [`ProposalWithdrawalFlag`], which exactly one side takes, distinguishes the two cases.
//!
//! A command whose slot is locked by a commit across shards is *parked*. It goes into the entry that unlocks the slot,
//! ahead of the next [hold](super::hold), so neither kind of write starves the other. A share of a direct commit is
//! refused instead, because it may have locks in other shards. It is also refused during a hold or a long pause, and
//! while a hold or a parked command needs the shard to be without parts. A command of several clients is refused too,
//! rather than parked: those whose slots are free must not wait.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Raft, ServerState};
use steadfast_codec::limits;
use steadfast_codec::types::{LeaderTerm, LogTime};
use steadfast_io::wal::{GroupLog, WalReservation};
use steadfast_state::entry::call::ScriptTimeLimit;
use steadfast_state::entry::direct::DirectRole;
use steadfast_state::entry::eviction::EVICTION_BYTES;
use steadfast_state::entry::reply::LogCommandReply;
use steadfast_state::entry::request::KeyCommand;
use steadfast_state::entry::session::SessionOperation;
use steadfast_state::entry::{LogCommand, TimestampedLogCommands, codec};
use steadfast_state::machine::ShardStateMachine;
use steadfast_state::machine::effects::ResolvedEntry;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::error::ProposalError;
use super::eviction::EvictionTracker;
use super::hold::HoldRequest;
use super::pacer::ProposalPacer;
use super::tags::TermTag;
use super::window::{EntryWindow, LOOK_AHEAD_STEPS_MAX};
use crate::replica::counts::ShardCounters;
use crate::replica::election::leadership::voter_sets_from_metrics;
use crate::replica::machine::{SharedReplicaState, StateMachineAdapter};
use crate::replica::network::ReplicaNetwork;
use crate::replica::time::ShardClock;
use crate::replica::types::{self, OpenraftTypeConfig};

/// Bytes of an entry besides its commands and the reads that it records for eviction.
pub(super) const HEADER_BYTES: usize = codec::ENTRY_HEADER_BYTES + EVICTION_BYTES;

/// How often a leader whose slots a commit across shards has locked checks that it still leads.
const PARKED_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How many requests to pause proposals may wait: one for a commit across shards, one for a script's trial run, and a
/// few whose senders have given up.
const HOLDS_QUEUED_MAX: usize = 8;
/// The longest pause of writes that a share of a direct commit waits for, while it may have locks in other shards.
const SHARE_PAUSE_MAX: Duration = Duration::from_millis(20);

/// An entry takes no further script once its scripts are expected to run for this long, since keep-alives wait for them.
const ENTRY_SCRIPTS_TIME: Duration = Duration::from_millis(200);

/// Decides who owns a queued command: its client, who may still withdraw it, or the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProposalWithdrawalFlag(Arc<AtomicBool>);

impl ProposalWithdrawalFlag {
    pub(crate) fn try_claim(&self) -> bool {
        !self.0.swap(true, Ordering::AcqRel)
    }
}

#[derive(Clone, Debug)]
pub struct AppliedProposal {
    pub reply: LogCommandReply,
    /// The term that the entry was proposed in.
    pub term: LeaderTerm,
    pub proposed_at: Instant,
}

pub(super) type ProposalReplySender = oneshot::Sender<Result<AppliedProposal, ProposalError>>;

#[derive(Debug)]
struct Proposal {
    command: LogCommand,
    waiting: ProposalWaiter,
}

/// A command's waiting client, and the resources held until the reply.
#[derive(Debug)]
pub(super) struct ProposalWaiter {
    pub(super) since: Instant,
    pub(super) tag: Option<TermTag>,
    pub(super) bytes: usize,
    claim: ProposalWithdrawalFlag,
    pub(super) reservation: WalReservation,
    pub(super) reply: ProposalReplySender,
}

#[derive(Debug)]
pub(crate) struct ProposalHandle {
    /// Withdraws the command, if taken before the log takes it.
    pub claim: ProposalWithdrawalFlag,
    /// Receives the command's reply. Closed if the replica stopped.
    pub reply: oneshot::Receiver<Result<AppliedProposal, ProposalError>>,
}

/// The bytes of the commands that are queued or part of an entry whose outcome is unknown.
#[derive(Debug, Default)]
pub(super) struct InflightProposalBytes {
    bytes: AtomicUsize,
    drained: Notify,
}

/// What the two ends of the queue tell each other of the window.
#[derive(Debug, Default)]
struct WindowSignals {
    is_full: AtomicBool,
    has_room: Notify,
    /// Whether a script is queued. If it must wait for the window, the commands that arrive meanwhile can join it.
    has_script: AtomicBool,
    has_keep_alive: AtomicBool,
}

impl InflightProposalBytes {
    /// Counts `bytes` more as in flight. Returns false instead if they would exceed the limit on bytes in flight.
    fn try_acquire(&self, bytes: usize) -> bool {
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        if limits::PROPOSALS_INFLIGHT_BYTES_MAX < before + bytes {
            self.release(bytes);
            return false;
        }
        true
    }

    pub(super) fn release(&self, bytes: usize) {
        if self.bytes.fetch_sub(bytes, Ordering::Relaxed) == bytes {
            self.drained.notify_waiters();
        }
    }

    async fn wait_until_empty(&self) {
        loop {
            let mut none = std::pin::pin!(self.drained.notified());
            none.as_mut().enable();
            if self.bytes.load(Ordering::Relaxed) == 0 {
                return;
            }
            none.await;
        }
    }
}

/// The submitting end of a shard's queue of proposals.
#[derive(Clone, Debug)]
pub(crate) struct Proposer {
    queue: mpsc::Sender<Proposal>,
    pub(super) holds: mpsc::Sender<HoldRequest>,
    inflight: Arc<InflightProposalBytes>,
    signals: Arc<WindowSignals>,
    tick: Arc<Notify>,
    pub(super) pacer: ProposalPacer,
}

/// The proposing end of a shard's queue of proposals.
#[derive(Debug)]
pub(crate) struct ProposeLoop {
    pub(crate) raft: Raft<OpenraftTypeConfig, StateMachineAdapter>,
    pub(crate) replica: Arc<SharedReplicaState>,
    time: Arc<ShardClock>,
    queue: mpsc::Receiver<Proposal>,
    pub(super) inflight: Arc<InflightProposalBytes>,
    signals: Arc<WindowSignals>,
    pub(super) window: EntryWindow,
    pub(super) log: GroupLog,
    pub(super) tick: Arc<Notify>,
    pub(super) counts: Arc<ShardCounters>,
    pub(super) pacer: ProposalPacer,
    pub(super) eviction: Arc<EvictionTracker>,
    pub(super) network: ReplicaNetwork,
    /// The head of the queue: commands that did not fit into the last entry, or that a pause has looked at.
    left_over: VecDeque<Proposal>,
    parked: Vec<Proposal>,
    /// Commands that were parked behind locked slots, and now go ahead of the queue.
    unparked: VecDeque<Proposal>,
    holds: mpsc::Receiver<HoldRequest>,
    next_hold: Option<HoldRequest>,
    /// How many deadlines the last entry may have set.
    pub(super) last_deadlines: u32,
    has_direct_commits: bool,
    /// How long writes must pause after the next entry, or after the one that has just been proposed.
    owed_pause: Duration,
    /// How long the scripts of one command have lately taken.
    time_per_script: Duration,
}

/// Returns the two ends of a queue into `raft`.
pub(crate) fn proposal_queue(
    raft: Raft<OpenraftTypeConfig, StateMachineAdapter>,
    time: Arc<ShardClock>,
    counts: Arc<ShardCounters>,
    pacer: ProposalPacer,
    (eviction, network, log): (Arc<EvictionTracker>, ReplicaNetwork, GroupLog),
) -> (Proposer, ProposeLoop) {
    let (sender, queue) = mpsc::channel(limits::PROPOSALS_INFLIGHT_MAX);
    let inflight = Arc::<InflightProposalBytes>::default();
    let tick = Arc::new(Notify::new());
    let (hold_sender, holds) = mpsc::channel(HOLDS_QUEUED_MAX);
    let proposer = Proposer {
        queue: sender,
        holds: hold_sender,
        inflight: Arc::clone(&inflight),
        signals: Arc::default(),
        tick: Arc::clone(&tick),
        pacer: pacer.clone(),
    };
    let (left_over, replica) = (VecDeque::new(), Arc::clone(eviction.replica()));
    let proposing = ProposeLoop {
        raft,
        replica,
        time,
        queue,
        inflight,
        signals: Arc::clone(&proposer.signals),
        window: EntryWindow::default(),
        log,
        tick,
        counts,
        pacer,
        eviction,
        network,
        left_over,
        parked: Vec::new(),
        unparked: VecDeque::new(),
        holds,
        next_hold: None,
        last_deadlines: 0,
        has_direct_commits: false,
        owed_pause: Duration::ZERO,
        time_per_script: Duration::ZERO,
    };
    (proposer, proposing)
}

impl Proposer {
    /// Queues a command that has space reserved in the log, unless a limit is hit.
    pub(crate) fn submit(
        &self,
        command: LogCommand,
        tag: Option<TermTag>,
        reservation: WalReservation,
    ) -> Result<ProposalHandle, ProposalError> {
        let bytes = codec::command_encoded_len(&command);
        if !self.inflight.try_acquire(bytes) {
            return Err(ProposalError::TooManyBytes);
        }
        let (sender, reply) = oneshot::channel();
        let claim = ProposalWithdrawalFlag::default();
        let waiting =
            ProposalWaiter { since: Instant::now(), tag, bytes, claim: claim.clone(), reservation, reply: sender };
        let clients = command.client_count();
        if command.has_scripts() {
            self.signals.has_script.store(true, Ordering::Relaxed);
        }
        let keeps_alive = is_keep_alive(&command);
        self.pacer.record_queued(clients);
        if let Err(error) = self.queue.try_send(Proposal { command, waiting }) {
            self.pacer.record_dequeued(clients);
            self.inflight.release(bytes);
            let TrySendError::Closed(refused) = error else {
                return Err(ProposalError::TooManyCommands);
            };
            // The replica has just stopped; the command can be rerouted.
            drop(refused.waiting.reply.send(Err(ProposalError::NotLeader)));
        }
        if keeps_alive {
            self.signals.has_keep_alive.store(true, Ordering::Release);
        }
        Ok(ProposalHandle { claim, reply })
    }

    /// Returns what waits until a further entry may be proposed, unless that is so now.
    pub(super) fn room_for_entry(&self) -> Option<impl Future<Output = ()>> {
        let has_room = self.signals.has_room.notified();
        self.signals.is_full.load(Ordering::SeqCst).then_some(has_room)
    }

    pub(super) fn bytes_in_flight(&self) -> usize {
        self.inflight.bytes.load(Ordering::Relaxed)
    }

    /// Requests an entry that advances the state's time. Repeated requests are coalesced until the entry is proposed.
    pub(crate) fn request_entry_even_if_empty(&self) {
        self.tick.notify_one();
    }

    /// Waits until the outcome of every command that was submitted is known.
    pub(crate) async fn wait_for_proposals(&self) {
        self.inflight.wait_until_empty().await;
    }
}

impl ProposeLoop {
    /// Proposes until every [`Proposer`] is gone.
    pub(crate) async fn run(mut self) {
        while let Some(mut batch) = self.next_batch().await {
            // Until the next entry may follow, clients gather their writes outside the queue.
            self.signals.is_full.store(true, Ordering::SeqCst);

            // A batch takes several entries only if its scripts write more than fits into one.
            loop {
                if self.signals.has_keep_alive.load(Ordering::Acquire)
                    && batch.iter().any(|it| it.command.has_scripts())
                {
                    Box::pin(self.propose_keep_alives(&mut batch)).await;
                }
                batch = self.propose_batch(batch).await;
                if !self.owed_pause.is_zero() {
                    // The commands that are left have been checked against the present locks, which an interruption
                    // could change.
                    let may_interrupt = batch.is_empty();
                    Box::pin(self.pause_writes(may_interrupt)).await;
                }
                if batch.is_empty() {
                    break;
                }
            }

            self.signals.is_full.store(false, Ordering::SeqCst);
            self.signals.has_room.notify_waiters();
        }
    }

    /// Proposes the keep-alives of `batch` and of the queue, so that a session waits for no script that has yet to begin.
    async fn propose_keep_alives(&mut self, batch: &mut Vec<Proposal>) {
        // The batch has been checked against the present locks, and the queue has not.
        if self.is_locked() || batch.iter().any(|it| is_direct_part(&it.command)) {
            return;
        }
        self.signals.has_keep_alive.swap(false, Ordering::Acquire);
        let room = limits::PROPOSALS_INFLIGHT_MAX.saturating_sub(self.left_over.len());
        self.left_over.extend(std::iter::from_fn(|| self.queue.try_recv().ok()).take(room));
        let mut ahead = Vec::from_iter(batch.extract_if(.., |it| is_keep_alive(&it.command)));
        for next in mem::take(&mut self.left_over) {
            if limits::ENTRY_COMMANDS_MAX <= ahead.len() || !is_keep_alive(&next.command) {
                self.left_over.push_back(next);
                continue;
            }
            self.pacer.record_dequeued(1);
            if next.waiting.claim.try_claim() {
                ahead.push(next);
            } else {
                self.inflight.release(next.waiting.bytes);
            }
        }
        if !ahead.is_empty() {
            self.propose_batch(ahead).await;
        }
    }

    /// Waits for work and for the turn to propose it, and takes one entry's worth. An empty batch only advances the
    /// shard's time; `None` means shutdown.
    async fn next_batch(&mut self) -> Option<Vec<Proposal>> {
        loop {
            // A commit that has finished during the last pause has yet to pay for that, even if nothing is queued.
            let is_locked = self.update_parked();
            if !self.owed_pause.is_zero() {
                return Some(self.dequeue_batch());
            }

            // A hold goes ahead of the queue, but behind the commands that the last commit across shards has held up.
            if !is_locked
                && self.unparked.is_empty()
                && let Some(hold) = self.next_hold.take().or_else(|| self.holds.try_recv().ok())
            {
                Box::pin(self.serve_hold(hold)).await;
                let batch = self.dequeue_batch();
                if !batch.is_empty() || self.tick.notified().now_or_never().is_some() {
                    return Some(batch);
                }
                continue;
            }

            // Wait for the entry's first command.
            if self.left_over.is_empty() && self.unparked.is_empty() {
                tokio::select! {
                    biased;
                    first = self.queue.recv() => self.left_over.push_back(first?),
                    () = self.tick.notified() => return Some(self.dequeue_batch()),
                    Some(hold) = self.holds.recv(), if self.next_hold.is_none() => {
                        self.next_hold = Some(hold);
                        continue;
                    }
                    () = async { tokio::time::sleep(PARKED_POLL_INTERVAL).await }, if is_locked => continue,
                }
            }

            // Wait here if the entries in flight must end first, since commands that stay queued can still be
            // withdrawn.
            let has_script = self.signals.has_script.swap(false, Ordering::Relaxed);
            if has_script && Some(LOOK_AHEAD_STEPS_MAX) < self.window.steps() || self.window.has_overdue_entry() {
                self.window.drain().await;
            }

            // Wait a moment for further commands, but not with a step of a commit across shards: locked keys wait for
            // it.
            if !matches!(self.left_over.front(), Some(Proposal { command: LogCommand::TwoPhase(_), .. })) {
                self.pacer.linger_for_expected_writes().await;
            }
            let batch = self.dequeue_batch();
            if !batch.is_empty() {
                return Some(batch);
            }
        }
    }

    /// Whether this replica leads and has prepared parts of unfinished commits across shards.
    fn is_locked(&self) -> bool {
        let is_prepared = self.replica.read_content().state.has_locks();
        is_prepared && self.raft.as_leader().is_ok()
    }

    /// Drops the commands that wait for locked slots and whose clients have gone, and releases those whose slots
    /// are no longer locked. Returns whether any slots are locked.
    fn update_parked(&mut self) -> bool {
        let gone = self.parked.extract_if(.., |it| it.waiting.reply.is_closed());
        gone.for_each(|it| self.inflight.release(it.waiting.bytes));
        let is_locked = self.is_locked();
        if !self.parked.is_empty() {
            let state = &self.replica.read_content().state;
            self.unparked.extend(self.parked.extract_if(.., |it| !is_locked || !state.is_blocked(&it.command)));
        }
        is_locked
    }

    async fn serve_hold(&mut self, hold: HoldRequest) {
        if !hold.may_look_ahead {
            self.window.drain().await;
        }
        let Ok(leader) = self.raft.as_leader().map(|leader| leader.to_committed_leader_id()) else { return };
        let (Some(content), Some(stamp)) = (self.state_before_next_entry(&leader).await, self.next_stamp()) else {
            return;
        };
        if content.state.seal().is_some() {
            return;
        }
        if content.state.has_locks() {
            // An earlier leader has prepared it.
            self.next_hold = self.is_locked().then_some(hold);
            return;
        }
        let mut held = std::pin::pin!(hold.grant(content, leader, stamp));
        // The holder may be waiting for another shard to finish a part whose decision is queued here.
        while self.has_direct_commits && self.unparked.len() < limits::PROPOSALS_INFLIGHT_MAX {
            let next = tokio::select! {
                biased;
                () = &mut held => return,
                next = async { if self.left_over.is_empty() { self.queue.recv().await } else { self.left_over.pop_front() } } => next,
            };
            let Some(next) = next else { break };
            self.pacer.record_dequeued(next.command.client_count());
            match next.command.direct_role() {
                Some(_) => self.refuse(next.waiting, ProposalError::Paused),
                None => self.unparked.push_back(next),
            }
        }
        held.await;
    }

    /// Serves a hold while the entry that finishes the last commit across shards is in flight, if one comes by then.
    pub(super) async fn serve_hold_behind_finish(&mut self) {
        if self.next_hold.is_none() {
            tokio::select! {
                biased;
                () = self.window.drain() => return,
                hold = self.holds.recv() => self.next_hold = hold,
            }
        }
        if let Some(hold) = self.next_hold.take_if(|hold| hold.may_look_ahead && self.unparked.is_empty()) {
            self.serve_hold(hold).await;
        }
    }

    /// Whether something waits for the shard to be without parts, or has waited too long for a slot.
    fn is_draining(&mut self) -> bool {
        self.next_hold = self.next_hold.take().filter(HoldRequest::is_awaited).or_else(|| self.holds.try_recv().ok());
        self.next_hold.is_some()
            || self.parked.first().is_some_and(|it| limits::LOCKED_OUT_TIME_MAX < it.waiting.since.elapsed())
    }

    /// Dequeues commands, skipping withdrawn ones and setting aside those whose slots are locked, up to the limits of
    /// one entry.
    fn dequeue_batch(&mut self) -> Vec<Proposal> {
        let mut batch = Vec::with_capacity((self.queue.len() + 1).min(limits::ENTRY_COMMANDS_MAX));
        let mut bytes = HEADER_BYTES;
        let mut steps = 0;
        let (mut dequeued, mut script_time) = (0, Duration::ZERO);
        // This copy of the state has the locks that the next command will meet.
        let mut locked = self.is_locked().then(|| self.replica.read_content().state.clone());
        loop {
            // Take the oldest command, unless the entry is full. A command that is large alone gets an entry of its
            // own.
            let was_parked = !self.unparked.is_empty();
            let next = self.unparked.pop_front().or_else(|| self.left_over.pop_front());
            let Some(next) = next.or_else(|| self.queue.try_recv().ok()) else { break };
            let its_steps = ShardStateMachine::estimate_steps_by_arguments(&next.command);
            let fits = bytes + next.waiting.bytes <= limits::ENTRY_BYTES_MAX
                && steps + its_steps <= limits::GATHERED_STEPS_MAX
                && (script_time < ENTRY_SCRIPTS_TIME || !next.command.has_scripts());
            let full = batch.len() == limits::ENTRY_COMMANDS_MAX || !batch.is_empty() && !fits;
            if full {
                if was_parked {
                    self.unparked.push_front(next);
                } else {
                    self.left_over.push_front(next);
                }
                break;
            }

            // Keep out what the state would refuse for its locks. The module's comment says who waits and who is
            // refused.
            dequeued += if was_parked { 0 } else { next.command.client_count() };
            self.has_direct_commits |= next.command.direct_role().is_some();
            if locked.as_ref().is_some_and(|state| state.is_blocked(&next.command)) {
                if next.command.direct_role().is_some() || 1 < next.command.client_count() {
                    self.refuse(next.waiting, ProposalError::Locked);
                } else {
                    self.parked.push(next);
                }
                continue;
            }
            if is_direct_part(&next.command) && self.is_draining() {
                self.refuse(next.waiting, ProposalError::Paused);
                continue;
            }

            // Claim the command for the log. If its client has given up first, it is dropped, and so never applied.
            let ProposalWaiter { bytes: its_bytes, claim, reply, .. } = &next.waiting;
            if !reply.is_closed() && claim.try_claim() {
                bytes += its_bytes;
                steps += its_steps;
                script_time += self.expected_script_time(&next.command);
                // Behind a command that unlocks slots, the parked commands can go into this very entry.
                if next.command.finished_part().zip(locked.as_mut()).is_some_and(|(id, state)| state.drop_part(id)) {
                    self.parked.drain(..).rev().for_each(|it| self.unparked.push_front(it));
                }
                batch.push(next);
            } else {
                self.inflight.release(*its_bytes);
            }
        }
        self.pacer.record_dequeued(dequeued);

        if self.has_direct_commits {
            // Parts go last, so that the other commands meet no locks but those that they were checked against.
            batch.sort_by_key(|it| is_direct_part(&it.command));
        }
        batch
    }

    fn expected_script_time(&self, command: &LogCommand) -> Duration {
        match command.as_write_request().filter(|it| it.has_scripts()).and_then(|it| it.batch_options()) {
            Some(options) if options.script_time == ScriptTimeLimit::Brief => self.time_per_script,
            Some(_slow) => ENTRY_SCRIPTS_TIME,
            None => Duration::ZERO,
        }
    }

    /// Proposes commands, and waits until further ones may follow. Returns those that did not fit beside scripts' writes.
    async fn propose_batch(&mut self, mut batch: Vec<Proposal>) -> Vec<Proposal> {
        let Some(stamp) = self.next_stamp() else {
            return self.fail_batch_as_not_leader(batch.into_iter().map(|it| it.waiting));
        };
        // Bind the entry to this term: its time and its tags hold for no later one, even if this replica leads again.
        let Ok(leader) = self.raft.as_leader().map(|leader| leader.to_committed_leader_id()) else {
            return self.fail_batch_as_not_leader(batch.into_iter().map(|it| it.waiting));
        };
        self.refuse_invalid_tags(&mut batch, types::term_from_leader_id(&leader));

        // An entry removes as many more expired keys as the last may have given deadlines, so expiry keeps up with
        // writes.
        let both = batch.into_iter().map(|Proposal { command, waiting }| (command, waiting));
        let (commands, mut waiting): (Vec<_>, Vec<_>) = both.unzip();
        let expired_max = limits::EXPIRED_PER_ENTRY + self.last_deadlines;
        let entry = TimestampedLogCommands { stamp, expired_max, eviction: None, commands };
        if !entry.commands.iter().any(LogCommand::has_scripts) {
            if let Some(pause) = self.propose_entry(entry, waiting, Default::default(), leader).await {
                self.owed_pause += pause;
            }
            return Vec::new();
        }

        // Only the leader runs scripts, on a copy of the state. The entry has their writes instead, in pieces if need
        // be.
        let (count, before) =
            (entry.commands.iter().filter(|it| it.has_scripts()).count(), *self.replica.script_time.lock());
        let Some((effects, growth)) = self.run_scripts(entry, &leader).await else {
            return self.fail_batch_as_not_leader(waiting);
        };
        // It falls only gradually, so that a quick script among slow ones does not admit hundreds of them.
        let each = (*self.replica.script_time.lock() - before) / u32::try_from(count).expect("an entry is bounded");
        self.time_per_script = each.max(self.time_per_script / 2).min(ENTRY_SCRIPTS_TIME);
        let ResolvedEntry { pieces, entry, script_replies, overflow, lookups: _ } = effects;
        if self.propose_pieces(pieces, stamp, &leader, &waiting[0].reservation).await.is_none() {
            return self.fail_batch_as_not_leader(waiting);
        }
        let overflow = overflow.into_iter().zip(waiting.split_off(entry.commands.len()));
        let overflow: Vec<_> = overflow.map(|(command, waiting)| Proposal { command, waiting }).collect();
        if let Some(pause) = self.propose_entry(entry, waiting, (script_replies, growth), leader).await {
            self.owed_pause += pause;
        }
        overflow
    }

    /// Takes the pause that is owed, in which no new write is proposed. If it `may_interrupt`, three things go on:
    ///
    /// - Holds, since their holders wait only briefly: a stream that could set no mark would lose its last one, and
    ///   then cost far more memory by copying all keys.
    /// - Steps that unlock slots, since reads wait for them. Their own pause is owed by the next entry. Their senders
    ///   are answered, and further holds granted, only when this pause ends, so commits follow each other no faster.
    /// - The pieces before such a step, whose coordinator has waited for their pauses already. That does not cover the
    ///   pauses for a nearly full log.
    async fn pause_writes(&mut self, may_interrupt: bool) {
        let end = Instant::now() + mem::take(&mut self.owed_pause);
        let mut withheld: Vec<(ProposalReplySender, _)> = Vec::new();
        while may_interrupt && Instant::now() < end {
            let is_locked = self.is_locked();
            let may_hold = !is_locked && withheld.is_empty() && self.unparked.is_empty();
            if let Some(hold) = self.next_hold.take_if(|_| may_hold) {
                self.serve_hold(hold).await;
                continue;
            }

            let unlocks = |it: &Proposal| is_locked && it.command.finished_part().is_some();
            let takes_pieces = is_locked && self.replica.read_content().state.prepared_part().is_some();
            let is_due_piece = |it: &Proposal| {
                takes_pieces
                    && matches!(&it.command, LogCommand::TwoPhase(step) if step.is_piece())
                    && !it.waiting.reservation.is_log_nearly_full()
            };
            let cannot_wait = |it: &Proposal| {
                unlocks(it)
                    || is_due_piece(it)
                    || it.command.direct_role().is_some() && Instant::now() + SHARE_PAUSE_MAX < end
            };
            let Some(next) = self.left_over.pop_back_if(|it| cannot_wait(it)) else {
                let may_receive =
                    (is_locked || self.has_direct_commits) && self.left_over.len() < limits::PROPOSALS_INFLIGHT_MAX;
                tokio::select! {
                    biased;
                    () = sleep_until(end) => break,
                    Some(hold) = self.holds.recv(), if may_hold => self.next_hold = Some(hold),
                    Some(next) = self.queue.recv(), if may_receive => self.left_over.push_back(next),
                }
                continue;
            };
            self.pacer.record_dequeued(next.command.client_count());
            if unlocks(&next) {
                withheld.extend(self.propose_step_in_pause(next).await);
            } else if next.command.direct_role().is_some() {
                self.refuse(next.waiting, ProposalError::Paused);
            } else if let Some((client, reply)) = self.propose_step_in_pause(next).await {
                drop(client.send(reply));
            }
        }
        sleep_until(end).await;
        withheld.into_iter().for_each(|(client, reply)| drop(client.send(reply)));
    }

    /// Proposes a step of a commit as an entry of its own. Returns its sender, and the reply that is due to it.
    async fn propose_step_in_pause(
        &mut self,
        mut step: Proposal,
    ) -> Option<(ProposalReplySender, Result<AppliedProposal, ProposalError>)> {
        if !step.waiting.claim.try_claim() {
            self.inflight.release(step.waiting.bytes);
            return None;
        }
        let (sender, reply) = oneshot::channel();
        let client = mem::replace(&mut step.waiting.reply, sender);
        // The steps of one pause owe one pause between them, as if they had shared an entry.
        let owed_before = mem::take(&mut self.owed_pause);
        self.propose_batch(vec![step]).await;
        self.owed_pause = self.owed_pause.max(owed_before);
        Some((client, reply.await.ok()?))
    }

    /// Refuses the writes whose senders may have been told that they were not applied, and so may have sent them again.
    fn refuse_invalid_tags(&self, batch: &mut Vec<Proposal>, term: LeaderTerm) {
        let outcomes = self.replica.lock_outcomes();
        let is_invalid = |it: &mut Proposal| it.waiting.tag.is_some_and(|tag| !tag.is_valid(term, &outcomes));
        self.fail_batch_as_not_leader(batch.extract_if(.., is_invalid).map(|it| it.waiting));
    }

    /// Returns how long the command that did not fit into the last entry has waited.
    pub(super) fn wait_of_next_command(&self) -> Duration {
        self.left_over.front().map_or(Duration::ZERO, |next| next.waiting.since.elapsed())
    }

    /// Returns the time for the next entry, if this replica leads and knows the time, and tells replication who votes on it.
    fn next_stamp(&self) -> Option<LogTime> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state != ServerState::Leader {
            return None;
        }
        let voter_sets = voter_sets_from_metrics(&metrics);
        let stamp = self.time.next_stamp(&voter_sets);
        self.network.set_voters(voter_sets, &self.pacer);
        stamp
    }

    /// Rejects commands that were never part of an entry. Returns an empty batch.
    fn fail_batch_as_not_leader(&self, batch: impl IntoIterator<Item = ProposalWaiter>) -> Vec<Proposal> {
        batch.into_iter().for_each(|proposal| self.refuse(proposal, ProposalError::NotLeader));
        Vec::new()
    }

    fn refuse(&self, proposal: ProposalWaiter, why: ProposalError) {
        self.inflight.release(proposal.bytes);
        // The client may have gone.
        drop(proposal.reply.send(Err(why)));
    }
}

fn is_keep_alive(command: &LogCommand) -> bool {
    let commands = command.as_write_request().map_or(&[][..], |it| &it.commands);
    matches!(commands, [KeyCommand::Session(it)] if matches!(it.operation, SessionOperation::KeepAlive(_)))
}

fn is_direct_part(command: &LogCommand) -> bool {
    matches!(command.direct_role(), Some(DirectRole::Part { .. }))
}

/// Commands still queued at shutdown get no reply, and the pacer stops counting them.
impl Drop for ProposeLoop {
    fn drop(&mut self) {
        self.queue.close();
        let left = self.left_over.drain(..).chain(std::iter::from_fn(|| self.queue.try_recv().ok()));
        self.pacer.record_dequeued(left.map(|it| it.command.client_count()).sum());
    }
}
