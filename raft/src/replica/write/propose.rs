//! The write path: commands are admitted, batched, proposed and answered.
//!
//! ```text
//!   submit --> queue --> turn --> [ one entry: many commands ] --> openraft --> apply --> each its
//!   (bounded)                     at most one in flight                                  reply
//! ```
//!
//! While an entry is in flight, arriving commands are batched for the next one; then the shard waits for its turn,
//! shared with the node's other shards ([`Pacer`]). So a single client never waits, and sixty-four clients share one
//! entry, one write and one fsync. Commands enter entries, and entries the log, in submission order (D17).
//!
//! A queued command whose client gave up is dropped, and so certainly not applied; once it is in an entry, its outcome
//! is unknown until the reply. [`Ticket`], which exactly one side takes, distinguishes the two cases.
//!
//! # Errors
//!
//! One match, without a wildcard, classifies openraft's write errors: an upgrade that adds a variant fails to compile
//! until someone decides whether it may have taken effect (D1, D7).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, ForwardReason};
use openraft::raft::ClientWriteResult;
use openraft::{Raft, ServerState};
use steadfast_codec::limits;
use steadfast_codec::types::{LogTime, Term};
use steadfast_state::entry::eviction::EVICTION_BYTES;
use steadfast_state::entry::reply::Reply;
use steadfast_state::entry::request::{KeyCommand, RequestMode, WriteRequest};
use steadfast_state::entry::{Command, Entry, codec};
use steadfast_state::machine::effects::{Effects, ScriptReply};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;

use super::eviction::Evicting;
use super::pacer::Pacer;
use crate::mutant::Mutant;
use crate::replica::counts::Counting;
use crate::replica::machine::{Machine, Replica};
use crate::replica::time::ShardTime;
use crate::replica::types::{self, EncodedEntry, LeaderId, OnComplete, Types, position};
use crate::wal::Room;

/// Bytes of an entry besides its commands and its recorded reads.
const HEADER_BYTES: usize = codec::ENTRY_HEADER_BYTES + EVICTION_BYTES;

/// Decides who owns a queued command: its client, who may still withdraw it, or the log.
#[derive(Clone, Debug, Default)]
pub struct Ticket(Arc<AtomicBool>);

impl Ticket {
    /// Claims the command. Returns whether it was unclaimed.
    pub fn take(&self) -> bool {
        !self.0.swap(true, Ordering::AcqRel)
    }
}

/// A command that was carried out.
#[derive(Clone, Debug)]
pub struct Done {
    /// What the state answered.
    pub reply: Reply,
    /// The term that the entry was proposed in.
    pub term: Term,
    /// When that was.
    pub proposed: Instant,
}

/// A client's reply channel.
type Client = oneshot::Sender<Result<Done, ProposalError>>;

/// A queued command.
#[derive(Debug)]
struct Proposal {
    command: Command,
    waiting: Waiting,
}

/// A command's waiting client, and the resources held until the reply.
#[derive(Debug)]
struct Waiting {
    since: Instant,
    bytes: usize,
    ticket: Ticket,
    room: Room,
    reply: Client,
}

/// A submitted command.
#[derive(Debug)]
pub struct Submitted {
    /// Withdraws the command, if taken before the log takes it.
    pub ticket: Ticket,
    /// Its reply. Closed if the replica stopped.
    pub reply: oneshot::Receiver<Result<Done, ProposalError>>,
}

/// The commands that are queued or part of an entry whose outcome is unknown.
#[derive(Debug, Default)]
struct Held {
    bytes: AtomicUsize,
    none: Notify,
}

impl Held {
    /// Takes `bytes` more, unless that passes the bound.
    fn take(&self, bytes: usize) -> bool {
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        if limits::PROPOSALS_INFLIGHT_BYTES_MAX < before + bytes {
            self.release(bytes);
            return false;
        }
        true
    }

    fn release(&self, bytes: usize) {
        if self.bytes.fetch_sub(bytes, Ordering::Relaxed) == bytes {
            self.none.notify_waiters();
        }
    }

    async fn none(&self) {
        loop {
            let mut none = std::pin::pin!(self.none.notified());
            none.as_mut().enable();
            if self.bytes.load(Ordering::Relaxed) == 0 {
                return;
            }
            none.await;
        }
    }
}

/// The submitting end of the queue.
#[derive(Clone, Debug)]
pub struct Proposer {
    queue: mpsc::Sender<Proposal>,
    held: Arc<Held>,
    tick: Arc<Notify>,
    pacer: Pacer,
}

/// The proposing end of the queue.
#[derive(Debug)]
pub struct ProposeLoop {
    pub(crate) raft: Raft<Types, Machine>,
    pub(crate) replica: Arc<Replica>,
    time: Arc<ShardTime>,
    queue: mpsc::Receiver<Proposal>,
    held: Arc<Held>,
    tick: Arc<Notify>,
    counts: Arc<Counting>,
    pacer: Pacer,
    evicting: Arc<Evicting>,
    /// A command that did not fit into the last entry.
    left_over: Option<Proposal>,
    /// How many deadlines the last entry may have set.
    last_deadlines: u32,
}

/// Returns the two ends of a queue into `raft`.
pub fn queue(
    raft: Raft<Types, Machine>,
    time: Arc<ShardTime>,
    counts: Arc<Counting>,
    pacer: Pacer,
    evicting: Arc<Evicting>,
) -> (Proposer, ProposeLoop) {
    let (sender, queue) = mpsc::channel(limits::PROPOSALS_INFLIGHT_MAX);
    let (held, tick) = (Arc::<Held>::default(), Arc::new(Notify::new()));
    let proposer = Proposer {
        queue: sender,
        held: Arc::clone(&held),
        tick: Arc::clone(&tick),
        pacer: pacer.clone(),
    };
    let (left_over, replica) = (None, Arc::clone(evicting.replica()));
    let proposing = ProposeLoop {
        raft,
        replica,
        time,
        queue,
        held,
        tick,
        counts,
        pacer,
        evicting,
        left_over,
        last_deadlines: 0,
    };
    (proposer, proposing)
}

impl Proposer {
    /// Queues a command that the log has room for, unless a limit is hit.
    pub fn submit(&self, command: Command, room: Room) -> Result<Submitted, ProposalError> {
        let bytes = codec::command_bytes(&command);
        if !self.held.take(bytes) {
            return Err(ProposalError::TooManyBytes);
        }
        let (sender, reply) = oneshot::channel();
        let ticket = Ticket::default();
        let ticket_here = ticket.clone();
        let waiting =
            Waiting { since: Instant::now(), bytes, ticket: ticket_here, room, reply: sender };
        let proposal = Proposal { command, waiting };
        self.pacer.queued();
        if let Err(error) = self.queue.try_send(proposal) {
            self.pacer.dequeued(1);
            self.held.release(bytes);
            let TrySendError::Closed(refused) = error else {
                return Err(ProposalError::TooManyCommands);
            };
            // The replica has just stopped; the command can be rerouted.
            drop(refused.waiting.reply.send(Err(ProposalError::NotLeader)));
        }
        Ok(Submitted { ticket, reply })
    }

    /// Requests an entry that advances the state's time. Calls are coalesced until it is proposed.
    pub fn tick(&self) {
        self.tick.notify_one();
    }

    /// Waits until the outcome of every command that was submitted is known.
    pub async fn settled(&self) {
        self.held.none().await;
    }
}

impl ProposeLoop {
    /// Proposes until every [`Proposer`] is gone.
    pub async fn run(mut self) {
        while let Some(mut batch) = self.gather().await {
            loop {
                batch = match self.stamp() {
                    Some(stamp) => self.propose(stamp, batch).await,
                    None => self.refuse(batch.into_iter().map(|it| it.waiting)),
                };
                if batch.is_empty() {
                    break;
                }
            }
        }
    }

    /// Waits for work and for the turn to propose it, and takes one entry's worth. An empty batch is a tick; `None`
    /// means shutdown.
    async fn gather(&mut self) -> Option<Vec<Proposal>> {
        loop {
            if self.left_over.is_none() {
                tokio::select! {
                    biased;
                    first = self.queue.recv() => self.left_over = Some(first?),
                    () = self.tick.notified() => return Some(self.fill()),
                }
            }
            self.pacer.turn().await;
            let batch = self.fill();
            if !batch.is_empty() {
                return Some(batch);
            }
        }
    }

    /// Dequeues commands, skipping withdrawn ones, up to the limits of one entry.
    fn fill(&mut self) -> Vec<Proposal> {
        let mut batch = Vec::new();
        let (mut bytes, mut dequeued) = (HEADER_BYTES, 0);
        while let Some(next) = self.left_over.take().or_else(|| self.queue.try_recv().ok()) {
            let full = batch.len() == limits::ENTRY_COMMANDS_MAX
                || (!batch.is_empty() && limits::ENTRY_BYTES_MAX < bytes + next.waiting.bytes);
            if full {
                self.left_over = Some(next);
                break;
            }
            dequeued += 1;
            // If the client has gone, its command is dropped.
            let Waiting { bytes: its_bytes, ticket, reply, .. } = &next.waiting;
            if !reply.is_closed() && ticket.take() {
                bytes += its_bytes;
                batch.push(next);
            } else {
                self.held.release(*its_bytes);
            }
        }
        self.pacer.dequeued(dequeued);
        batch
    }

    /// Proposes commands and awaits their outcome. Returns those that did not fit beside scripts' writes.
    async fn propose(&mut self, stamp: LogTime, batch: Vec<Proposal>) -> Vec<Proposal> {
        let both = batch.into_iter().map(|Proposal { command, waiting }| (command, waiting));
        let (commands, mut waiting): (Vec<_>, Vec<_>) = both.unzip();
        // So expiry keeps up with any rate of writes.
        let expired_max = limits::EXPIRED_PER_ENTRY + self.last_deadlines;
        let entry = Entry { stamp, expired_max, eviction: None, commands };
        // A deposed leader must not inject a time of its own.
        let leader = self.raft.as_leader().ok().map(|leader| leader.to_committed_leader_id());
        if !entry.commands.iter().any(Command::has_scripts) {
            self.append(entry, waiting, Vec::new(), leader).await;
            return Vec::new();
        }
        let Some(effects) = self.run_scripts(entry, leader.as_ref()).await else {
            return self.refuse(waiting);
        };
        let Effects { entry, script_replies, rest } = effects;
        let rest = rest.into_iter().zip(waiting.split_off(entry.commands.len()));
        let rest = rest.map(|(command, waiting)| Proposal { command, waiting }).collect();
        self.append(entry, waiting, script_replies, leader).await;
        rest
    }

    /// Hands one entry to openraft, as this leader if there is one, and waits until its outcome is known.
    async fn append(
        &mut self,
        mut entry: Entry,
        waiting: Vec<Waiting>,
        script_replies: Vec<Option<ScriptReply>>,
        leader: Option<LeaderId>,
    ) {
        // Scripts may have written more than their clients sent.
        let commands_bytes = entry.commands.iter().map(codec::command_bytes).sum::<usize>();
        let left_bytes = limits::ENTRY_BYTES_MAX.saturating_sub(HEADER_BYTES + commands_bytes);
        let term = leader.as_ref().map(types::term).unwrap_or_default();
        entry.eviction = self.evicting.next(term, left_bytes);
        self.last_deadlines =
            entry.commands.iter().filter_map(Command::request).map(deadlines_max).sum();
        let bytes = waiting.iter().map(|it| it.bytes).sum();
        if let Some(first) = waiting.first() {
            self.counts.queued(first.since.elapsed());
        }
        let (mut replies, rooms): (Vec<_>, Vec<_>) =
            waiting.into_iter().map(|it| (it.reply, it.room)).unzip();
        let (count, pacer) = (entry.commands.len(), self.pacer.clone());
        self.counts.proposed(count);
        // Client commands only: without the slot map there would be no cluster to test.
        let of_client = |it: &Command| it.request().is_some();
        if Mutant::AckBeforeQuorum.is_on() && entry.commands.iter().any(of_client) {
            replies = self.answer_early(&entry, replies).await;
        }
        let (done, finished) = oneshot::channel::<()>();
        let held = Arc::clone(&self.held);
        let (counts, proposed) = (Arc::clone(&self.counts), Instant::now());
        let responder = OnComplete(Box::new(move |result: ClientWriteResult<Types>| {
            if result.is_ok() {
                let took = proposed.elapsed();
                counts.applied(took);
                // Before replying, or a client that returns at once would be counted twice.
                pacer.answered(count, took);
            }
            answer(replies, script_replies, proposed, result);
            held.release(bytes);
            drop(done);
        }));
        let write = self.raft.write(EncodedEntry(codec::encode(&entry))).responder(responder);
        let handed_over = match leader {
            Some(leader) => write.with_leader(leader).await,
            None => write.await,
        };
        if let Err(fatal) = handed_over {
            // The responder went with the entry, so every client learns that the reply is lost.
            tracing::error!(error = %fatal, "the replica stopped");
        }
        // Never sent on, only closed: by the responder, or by its drop if the replica stopped.
        drop(finished.await);
        drop(rooms);
    }

    /// For a mutant: replies with the likely result before the entry is proposed. Returns dummy clients for the real
    /// reply.
    async fn answer_early(&self, entry: &Entry, clients: Vec<Client>) -> Vec<Client> {
        let foretold = self.raft.with_state_machine(|machine: &mut Machine| {
            let state = machine.replica.read().state.clone();
            Box::pin(std::future::ready(state))
        });
        let Ok(mut state) = foretold.await else { return clients };
        let term = types::vote(&self.raft.metrics().borrow_watched().vote).term;
        let nobody = clients.iter().map(|_| oneshot::channel().0).collect();
        for (client, reply) in clients.into_iter().zip(state.apply(entry).replies) {
            drop(client.send(Ok(Done { reply, term, proposed: Instant::now() })));
        }
        nobody
    }

    /// Returns the time for the next entry, if this replica leads and knows the time.
    fn stamp(&self) -> Option<LogTime> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state != ServerState::Leader {
            return None;
        }
        self.time.stamp(&crate::replica::election::leadership::voters(&metrics))
    }

    /// Rejects commands that were never part of an entry. Returns an empty batch.
    fn refuse(&self, batch: impl IntoIterator<Item = Waiting>) -> Vec<Proposal> {
        for proposal in batch {
            self.held.release(proposal.bytes);
            // The client may have gone.
            drop(proposal.reply.send(Err(ProposalError::NotLeader)));
        }
        Vec::new()
    }
}

/// Commands still queued at shutdown get no reply, and the pacer stops counting them.
impl Drop for ProposeLoop {
    fn drop(&mut self) {
        self.queue.close();
        let mut dequeued = usize::from(self.left_over.is_some());
        while self.queue.try_recv().is_ok() {
            dequeued += 1;
        }
        self.pacer.dequeued(dequeued);
    }
}

/// Returns how many keys or fields a request may give a deadline.
fn deadlines_max(request: &WriteRequest) -> u32 {
    if let (RequestMode::Single, [KeyCommand::Delete(_)]) = (&request.mode, &request.commands[..]) {
        return 0;
    }
    let count = request.items() + request.calls().map(|call| call.words.len()).sum::<usize>();
    u32::try_from(count).expect("an entry is bounded")
}

/// Sends each command its own reply, or all of them the same error.
fn answer(
    clients: Vec<Client>,
    script_replies: Vec<Option<ScriptReply>>,
    proposed: Instant,
    result: ClientWriteResult<Types>,
) {
    match result {
        Ok(response) => {
            let term = position(&response.log_id).term;
            let replies = response.data;
            assert_eq!(clients.len(), replies.len(), "one reply for each command");
            let script_replies = script_replies.into_iter().chain(std::iter::repeat(None));
            for ((client, reply), of_script) in clients.into_iter().zip(replies).zip(script_replies)
            {
                let reply = match of_script {
                    Some(of_script) => of_script.check(&reply),
                    None => reply,
                };
                drop(client.send(Ok(Done { reply, term, proposed })));
            }
        }
        Err(error) => {
            let lost = of_write(&error);
            for client in clients {
                drop(client.send(Err(lost)));
            }
        }
    }
}

/// Why a command has no reply. After the last three it may still take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalError {
    /// It was never appended, because this replica does not lead or is about to stop leading. It may be rerouted.
    NotLeader,
    /// It was not queued: too many commands are in flight.
    TooManyCommands,
    /// It was not queued: too many bytes are.
    TooManyBytes,
    /// The deadline passed while it was queued.
    Withdrawn,
    /// The deadline passed while its entry was in flight.
    Unconfirmed,
    /// Its entry was discarded here, but may have survived elsewhere.
    LeaderChanged,
    /// The replica stopped while processing it.
    Halted,
}

/// Classifies the error of a client write.
pub fn of_write(error: &ClientWriteError<Types>) -> ProposalError {
    match error {
        ClientWriteError::ForwardToLeader(forward) => match forward.reason {
            ForwardReason::NotLeader
            | ForwardReason::LeadershipTransfer
            | ForwardReason::LeaseExpired => ProposalError::NotLeader,
        },
        ClientWriteError::LogEntryDiscarded(_) => ProposalError::LeaderChanged,
        ClientWriteError::PreconditionFailed(_) => ProposalError::NotLeader,
        ClientWriteError::ChangeMembershipError(error) => of_membership(error),
    }
}

/// Membership errors answer membership changes; each of them is raised before an entry is appended.
fn of_membership<CLID, NID>(error: &ChangeMembershipError<CLID, NID>) -> ProposalError
where
    CLID: openraft::vote::RaftCommittedLeaderId,
    NID: openraft::NodeId,
{
    match error {
        ChangeMembershipError::InProgress(_)
        | ChangeMembershipError::EmptyMembership(_)
        | ChangeMembershipError::LearnerNotFound(_)
        | ChangeMembershipError::UnsupportedMembershipTransition(_)
        | ChangeMembershipError::UncommittedLeaderLog(_)
        | ChangeMembershipError::NodeMetadataChanged(_) => ProposalError::NotLeader,
    }
}
