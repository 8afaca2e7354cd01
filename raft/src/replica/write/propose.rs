//! The write path: commands are admitted, batched, proposed and answered.
//!
//! ```text
//!   submit --> queue --> turn --> [ one entry: many commands ] --> openraft --> apply --> each its
//!   (bounded)                     one or a few in flight                                 reply
//! ```
//!
//! Until the [window](super::window) has room for an entry, arriving commands are batched; then the shard waits for its
//! turn, shared with the node's other shards ([`ProposalPacer`]). So a single client never waits, and sixty-four clients
//! share one entry, one write and one fsync. Commands enter entries, and entries the log, in submission order (decision
//! 23).
//!
//! A queued command whose client gave up is dropped, and so certainly not applied; once it is in an entry, its outcome
//! is unknown until the reply. [`ProposalWithdrawalFlag`], which exactly one side takes, distinguishes the two cases.
//!
//! A command whose slot is locked by a commit across shards is *parked*. It goes into the entry that unlocks the slot,
//! ahead of the next [hold](super::hold), so neither kind of write starves the other. A share of a direct commit is
//! refused instead, because it may have locks in other shards. It is also refused during a hold, and while a hold or a
//! parked command needs the shard to be without parts. A command of several clients is refused too, rather than parked:
//! those whose slots are free must not wait.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::ClientWriteResult;
use openraft::{Raft, ServerState};
use steadfast_codec::limits;
use steadfast_codec::types::{LeaderTerm, LogTime};
use steadfast_io::wal::{GroupLog, WalReservation};
use steadfast_state::entry::direct::DirectRole;
use steadfast_state::entry::eviction::EVICTION_BYTES;
use steadfast_state::entry::reply::{LogCommandReply, LogCommandResult, WriteResult};
use steadfast_state::entry::request::{Atomicity, KeyCommand, WriteRequest};
use steadfast_state::entry::tag::encode_tagged_entry;
use steadfast_state::entry::{LogCommand, TimestampedLogCommands, codec};
use steadfast_state::machine::ShardStateMachine;
use steadfast_state::machine::effects::{ResolvedEntry, ScriptOutcome};
use steadfast_state::machine::locks::PartId;
use steadfast_sys::mutant::Mutant;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;

use super::error::{ProposalError, classify_write_error};
use super::eviction::EvictionTracker;
use super::growth::GrowthReservation;
use super::hold::HoldRequest;
use super::pacer::ProposalPacer;
use super::tags::{TermTag, tag_commands};
use super::window::{EntryWindow, InflightEntry, LOOK_AHEAD_STEPS_MAX, is_plain};
use crate::replica::counts::ShardCounters;
use crate::replica::election::leadership::voter_sets_from_metrics;
use crate::replica::machine::{SharedReplicaState, StateMachineAdapter};
use crate::replica::network::ReplicaNetwork;
use crate::replica::time::ShardClock;
use crate::replica::types::{
    self, EncodedEntry, OpenraftLeaderId, OpenraftTypeConfig, ProposalCallback, to_log_position,
};

/// Bytes of an entry besides its commands and the reads that it records for eviction.
const HEADER_BYTES: usize = codec::ENTRY_HEADER_BYTES + EVICTION_BYTES;

/// How often a leader whose slots a commit across shards has locked checks that it still leads.
const PARKED_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long pauses for a nearly full log may hold a queued write: half of a Redis write's deadline. Pauses for memory
/// have no such bound, because nothing else enforces that limit.
const LOG_PAUSES_TIME_MAX: Duration = Duration::from_secs(2);
/// How many requests to pause proposals may wait: one for a commit across shards, one for a script's trial run, and a
/// few whose senders have given up.
const HOLDS_QUEUED_MAX: usize = 8;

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

type ProposalReplySender = oneshot::Sender<Result<AppliedProposal, ProposalError>>;

#[derive(Debug)]
struct Proposal {
    command: LogCommand,
    waiting: ProposalWaiter,
}

/// A command's waiting client, and the resources held until the reply.
#[derive(Debug)]
struct ProposalWaiter {
    since: Instant,
    tag: Option<TermTag>,
    bytes: usize,
    claim: ProposalWithdrawalFlag,
    reservation: WalReservation,
    reply: ProposalReplySender,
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
struct InflightProposalBytes {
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

    fn release(&self, bytes: usize) {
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
    inflight: Arc<InflightProposalBytes>,
    signals: Arc<WindowSignals>,
    pub(super) window: EntryWindow,
    pub(super) log: GroupLog,
    tick: Arc<Notify>,
    counts: Arc<ShardCounters>,
    pacer: ProposalPacer,
    eviction: Arc<EvictionTracker>,
    network: ReplicaNetwork,
    /// A command that did not fit into the last entry.
    left_over: Option<Proposal>,
    parked: Vec<Proposal>,
    /// Commands that were parked behind locked slots, and now go ahead of the queue.
    unparked: VecDeque<Proposal>,
    holds: mpsc::Receiver<HoldRequest>,
    next_hold: Option<HoldRequest>,
    /// How many deadlines the last entry may have set.
    last_deadlines: u32,
    has_direct_commits: bool,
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
    let (left_over, replica) = (None, Arc::clone(eviction.replica()));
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
        Ok(ProposalHandle { claim, reply })
    }

    /// Returns what waits until a further entry may be proposed, unless that is so now.
    pub(super) fn room_for_entry(&self) -> Option<impl Future<Output = ()>> {
        let has_room = self.signals.has_room.notified();
        self.signals.is_full.load(Ordering::SeqCst).then_some(has_room)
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
            self.signals.is_full.store(true, Ordering::SeqCst);
            loop {
                batch = match self.next_stamp() {
                    Some(stamp) => self.propose_batch(stamp, batch).await,
                    None => self.fail_batch_as_not_leader(batch.into_iter().map(|it| it.waiting)),
                };
                if batch.is_empty() {
                    break;
                }
            }
            self.signals.is_full.store(false, Ordering::SeqCst);
            self.signals.has_room.notify_waiters();
        }
    }

    /// Waits for work and for the turn to propose it, and takes one entry's worth. An empty batch only advances the
    /// shard's time; `None` means shutdown.
    async fn next_batch(&mut self) -> Option<Vec<Proposal>> {
        loop {
            let is_locked = self.update_parked();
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
            if self.left_over.is_none() && self.unparked.is_empty() {
                tokio::select! {
                    biased;
                    first = self.queue.recv() => self.left_over = Some(first?),
                    () = self.tick.notified() => return Some(self.dequeue_batch()),
                    Some(hold) = self.holds.recv(), if self.next_hold.is_none() => {
                        self.next_hold = Some(hold);
                        continue;
                    }
                    () = async { tokio::time::sleep(PARKED_POLL_INTERVAL).await }, if is_locked => continue,
                }
            }
            let has_script = self.signals.has_script.swap(false, Ordering::Relaxed);
            if has_script && Some(LOOK_AHEAD_STEPS_MAX) < self.window.steps() || self.window.has_overdue_entry() {
                self.window.drain().await;
            }
            // A coordinator and all that it has locked wait for a step.
            if !matches!(self.left_over, Some(Proposal { command: LogCommand::TwoPhase(_), .. })) {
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
            self.next_hold = Some(hold).filter(|_| self.is_locked());
            return;
        }
        let mut held = std::pin::pin!(hold.grant(content, leader, stamp));
        // The holder may be waiting for another shard to finish a part whose decision is queued here.
        while self.has_direct_commits && self.unparked.len() < limits::PROPOSALS_INFLIGHT_MAX {
            let next = tokio::select! {
                biased;
                () = &mut held => return,
                next = async { if self.left_over.is_some() { self.left_over.take() } else { self.queue.recv().await } } => next,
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
    async fn serve_hold_behind_finish(&mut self) {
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
        let (mut bytes, mut steps, mut dequeued) = (HEADER_BYTES, 0, 0);
        let mut locked = self.is_locked().then(|| self.replica.read_content().state.clone());
        loop {
            let was_parked = !self.unparked.is_empty();
            let next = self.unparked.pop_front().or_else(|| self.left_over.take());
            let Some(next) = next.or_else(|| self.queue.try_recv().ok()) else { break };
            let its_steps = ShardStateMachine::estimate_steps_by_arguments(&next.command);
            let fits = bytes + next.waiting.bytes <= limits::ENTRY_BYTES_MAX
                && steps + its_steps <= limits::GATHERED_STEPS_MAX;
            let full = batch.len() == limits::ENTRY_COMMANDS_MAX || !batch.is_empty() && !fits;
            if full {
                if was_parked {
                    self.unparked.push_front(next);
                } else {
                    self.left_over = Some(next);
                }
                break;
            }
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
            // If the client has gone, its command is dropped.
            let ProposalWaiter { bytes: its_bytes, claim, reply, .. } = &next.waiting;
            if !reply.is_closed() && claim.try_claim() {
                bytes += its_bytes;
                steps += its_steps;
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

    /// Proposes commands, and waits until further ones may follow. Returns those that did not fit beside scripts' writes.
    async fn propose_batch(&mut self, stamp: LogTime, mut batch: Vec<Proposal>) -> Vec<Proposal> {
        // A deposed leader must not inject a time of its own.
        let leader = self.raft.as_leader().ok().map(|leader| leader.to_committed_leader_id());
        self.refuse_invalid_tags(&mut batch, leader.as_ref().map(types::term_from_leader_id));
        let both = batch.into_iter().map(|Proposal { command, waiting }| (command, waiting));
        let (commands, mut waiting): (Vec<_>, Vec<_>) = both.unzip();
        // So expiry keeps up with any rate of writes.
        let expired_max = limits::EXPIRED_PER_ENTRY + self.last_deadlines;
        let entry = TimestampedLogCommands { stamp, expired_max, eviction: None, commands };
        if !entry.commands.iter().any(LogCommand::has_scripts) {
            self.propose_entry(entry, waiting, Default::default(), leader).await;
            return Vec::new();
        }
        let Some((effects, growth)) = self.run_scripts(entry, leader.as_ref()).await else {
            return self.fail_batch_as_not_leader(waiting);
        };
        let ResolvedEntry { pieces, entry, script_replies, overflow, lookups: _ } = effects;
        if self.propose_pieces(pieces, stamp, leader.as_ref(), &waiting[0].reservation).await.is_none() {
            return self.fail_batch_as_not_leader(waiting);
        }
        let overflow = overflow.into_iter().zip(waiting.split_off(entry.commands.len()));
        let overflow = overflow.map(|(command, waiting)| Proposal { command, waiting }).collect();
        self.propose_entry(entry, waiting, (script_replies, growth), leader).await;
        overflow
    }

    fn refuse_invalid_tags(&self, batch: &mut Vec<Proposal>, term: Option<LeaderTerm>) {
        let outcomes = self.replica.lock_outcomes();
        let is_invalid = |it: &mut Proposal| it.waiting.tag.is_some_and(|tag| !tag.is_valid(term, &outcomes));
        self.fail_batch_as_not_leader(batch.extract_if(.., is_invalid).map(|it| it.waiting));
    }

    /// Hands one entry to openraft, as `leader` if that is given, and waits until another may follow.
    async fn propose_entry(
        &mut self,
        mut entry: TimestampedLogCommands,
        waiting: Vec<ProposalWaiter>,
        (script_replies, growth): (Vec<Option<ScriptOutcome>>, Vec<GrowthReservation>),
        leader: Option<OpenraftLeaderId>,
    ) {
        // Scripts may have written more than their clients sent.
        let commands_bytes = entry.commands.iter().map(codec::command_encoded_len).sum::<usize>();
        let mut left_bytes = limits::ENTRY_BYTES_MAX.saturating_sub(HEADER_BYTES + commands_bytes);
        let tags = tag_commands(&entry.commands, waiting.iter().map(|it| it.tag), &script_replies, &mut left_bytes);
        let announcement = self.eviction.release_announcement().filter(|it| {
            entry.commands.len() < limits::ENTRY_COMMANDS_MAX && codec::command_encoded_len(it) <= left_bytes
        });
        left_bytes -= announcement.as_ref().map_or(0, codec::command_encoded_len);
        let term = leader.as_ref().map(types::term_from_leader_id).unwrap_or_default();
        entry.eviction = self.eviction.next_entry_eviction(term, left_bytes);
        self.last_deadlines =
            entry.commands.iter().filter_map(LogCommand::as_write_request).map(max_ttls_set_by_request).sum();
        let bytes = waiting.iter().map(|it| it.bytes).sum();
        if let Some(first) = waiting.first() {
            self.counts.record_queue_time(first.since.elapsed());
        }
        let (mut replies, rooms): (Vec<_>, Vec<_>) = waiting.into_iter().map(|it| (it.reply, it.reservation)).unzip();
        let rooms: Arc<[WalReservation]> = rooms.into();
        let requests: usize = entry.commands.iter().map(LogCommand::client_count).sum();
        self.counts.record_proposal(requests);
        let count = requests - entry.commands.iter().filter(|it| matches!(it, LogCommand::TwoPhase(_))).count();
        let pacer = self.pacer.clone();
        // Client commands only: without the slot map there would be no cluster to test.
        let of_client = |it: &LogCommand| it.as_write_request().is_some();
        if Mutant::AckBeforeQuorum.is_enabled() && entry.commands.iter().any(of_client) {
            replies = self.mutant_reply_early(&entry, replies).await;
        }
        if let Some(announcement) = announcement {
            entry.commands.push(announcement);
            // Nobody waits for its reply.
            replies.push(oneshot::channel().0);
        }
        let pause = self.replica.write_pause(&entry);
        let overlaps = self.network.gate.condition().are_peers_far()
            && pause.is_none()
            && !rooms.first().is_some_and(WalReservation::is_log_nearly_full);
        // Budgets for eviction go by the applied state.
        let may_be_followed = overlaps && entry.eviction.is_none() && entry.commands.iter().all(is_plain);
        let is_finish = |it: &LogCommand| matches!(it.finished_part(), Some(PartId::Coordinated(_)));
        let may_be_held = overlaps && !may_be_followed && entry.commands.iter().all(|it| is_plain(it) || is_finish(it));
        let steps =
            if overlaps { entry.commands.iter().map(ShardStateMachine::estimate_steps_by_arguments).sum() } else { 0 };
        let (done, outcome) = oneshot::channel::<()>();
        let (held, replica, network) = (Arc::clone(&self.inflight), Arc::clone(&self.replica), self.network.clone());
        let (counts, its_rooms, proposed) = (Arc::clone(&self.counts), Arc::clone(&rooms), Instant::now());
        let responder = ProposalCallback(Box::new(move |result: ClientWriteResult<OpenraftTypeConfig>| {
            if let Ok(applied) = &result {
                if replica.has_news_for_followers.swap(false, Ordering::Relaxed) {
                    network.announce_commit_to_all(applied.log_id.index);
                }
                let took = proposed.elapsed();
                counts.record_propose_to_apply_time(took);
                // Before replying, or a client that returns at once would be counted twice.
                pacer.expect_writes_after_replies(count, took);
            }
            send_replies(replies, script_replies, proposed, result);
            held.release(bytes);
            drop((its_rooms, growth, done));
        }));
        let encoded = EncodedEntry(encode_tagged_entry(&tags, &entry));
        let bytes_before = self.replica.state_bytes();
        let synced = may_be_followed.then(|| self.next_sync());
        // Its commands share the buffers of their connections, which can then be used again.
        drop(entry);
        let write = self.raft.write(encoded).responder(responder);
        let handed_over = match leader {
            Some(leader) => write.with_leader(leader).await,
            None => write.await,
        };
        if let Err(fatal) = handed_over {
            // The responder went with the entry, so every client learns that the reply is lost.
            tracing::error!(error = %fatal, "the replica stopped");
        }
        self.window.push(InflightEntry { outcome, bytes: commands_bytes, steps, proposed_at: proposed });
        if let Some(synced) = synced {
            return self.window.wait_for_room(synced).await;
        }
        if may_be_held {
            Box::pin(self.serve_hold_behind_finish()).await;
        }
        self.window.drain().await;
        if self.replica.state_bytes() < bytes_before && self.eviction.is_over_budget() {
            // A shard shrinks in steps.
            self.tick.notify_one();
        }
        let pause = pause.max(rooms.first().and_then(|room| self.log_pause(room)));
        drop(rooms);
        if let Some(pause) = pause {
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns what waits until this replica has synced more of its log than now.
    fn next_sync(&self) -> impl Future<Output = ()> + use<> {
        let mut progress = self.raft.watch_log_progress();
        let before = progress.get();
        // If the replica has stopped, the entry's outcome says so.
        async move { drop(progress.wait_until(|synced| *synced != before).await) }
    }

    /// Returns how long to pause for a nearly full log. Large writes take an entry each, so a queued write's pauses add
    /// up.
    fn log_pause(&self, room: &WalReservation) -> Option<Duration> {
        let pause = room.write_pause()?;
        let waited = self.left_over.as_ref().map_or(Duration::ZERO, |next| next.waiting.since.elapsed());
        Some(pause.min(LOG_PAUSES_TIME_MAX.checked_sub(waited)?))
    }

    /// For a bug that fault tests plant: replies with the likely result before the entry is proposed. Returns dummy
    /// clients for the real reply.
    async fn mutant_reply_early(
        &self,
        entry: &TimestampedLogCommands,
        clients: Vec<ProposalReplySender>,
    ) -> Vec<ProposalReplySender> {
        let foretold = self.raft.with_state_machine(|machine: &mut StateMachineAdapter| {
            let state = machine.replica.read_content().state.clone();
            Box::pin(std::future::ready(state))
        });
        let Ok(mut state) = foretold.await else { return clients };
        let term = types::from_raft_vote(&self.raft.metrics().borrow_watched().vote).term;
        let nobody = clients.iter().map(|_| oneshot::channel().0).collect();
        for (client, reply) in clients.into_iter().zip(state.apply(entry).replies) {
            drop(client.send(Ok(AppliedProposal { reply, term, proposed_at: Instant::now() })));
        }
        nobody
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

fn is_direct_part(command: &LogCommand) -> bool {
    matches!(command.direct_role(), Some(DirectRole::Part { .. }))
}

/// Commands still queued at shutdown get no reply, and the pacer stops counting them.
impl Drop for ProposeLoop {
    fn drop(&mut self) {
        self.queue.close();
        let left = self.left_over.take().into_iter().chain(std::iter::from_fn(|| self.queue.try_recv().ok()));
        self.pacer.record_dequeued(left.map(|it| it.command.client_count()).sum());
    }
}

/// Returns how many keys or fields a request may give a deadline.
fn max_ttls_set_by_request(request: &WriteRequest) -> u32 {
    if let (Atomicity::Single, [KeyCommand::Delete(_)]) = (&request.mode, &request.commands[..]) {
        return 0;
    }
    let count = request.transaction_item_count() + request.calls().map(|call| call.args.len()).sum::<usize>();
    u32::try_from(count).expect("an entry is bounded")
}

/// Sends each command its own reply, or all of them the same error.
fn send_replies(
    clients: Vec<ProposalReplySender>,
    script_replies: Vec<Option<ScriptOutcome>>,
    proposed_at: Instant,
    result: ClientWriteResult<OpenraftTypeConfig>,
) {
    match result {
        Ok(response) => {
            let term = to_log_position(&response.log_id).term;
            let replies = response.data;
            assert_eq!(clients.len(), replies.len(), "one reply for each command");
            let script_replies = script_replies.into_iter().chain(std::iter::repeat(None));
            for ((client, reply), of_script) in clients.into_iter().zip(replies).zip(script_replies) {
                let reply = match of_script {
                    Some(of_script)
                        if Mutant::ScriptIgnoresLocks.is_enabled() && reply.result == LogCommandResult::Locked =>
                    {
                        let result = LogCommandResult::Write(WriteResult::executed([]));
                        of_script.substitute_result_in(&LogCommandReply { result, ..reply })
                    }
                    Some(of_script) => of_script.substitute_result_in(&reply),
                    None => reply,
                };
                drop(client.send(Ok(AppliedProposal { reply, term, proposed_at })));
            }
        }
        Err(error) => {
            let lost = classify_write_error(&error);
            for client in clients {
                drop(client.send(Err(lost)));
            }
        }
    }
}
