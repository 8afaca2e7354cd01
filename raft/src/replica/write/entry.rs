//! One log entry, from the commands that the [loop](super::propose) has batched to their replies.
//!
//! openraft appends the entry to the leader's log and sends it to the followers. Once a majority has synced it,
//! openraft has it [applied](crate::replica::apply), and calls back with the replies.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::ClientWriteResult;
use steadfast_codec::limits;
use steadfast_codec::types::LeaderTerm;
use steadfast_io::wal::WalReservation;
use steadfast_state::entry::reply::{LogCommandReply, LogCommandResult, WriteResult};
use steadfast_state::entry::request::{Atomicity, KeyCommand, WriteRequest};
use steadfast_state::entry::tag::encode_tagged_entry;
use steadfast_state::entry::{LogCommand, TimestampedLogCommands, codec};
use steadfast_state::machine::ShardStateMachine;
use steadfast_state::machine::effects::ScriptOutcome;
use steadfast_state::machine::locks::PartId;
use steadfast_sys::mutant::Mutant;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::error::classify_write_error;
use super::growth::GrowthReservation;
use super::propose::{AppliedProposal, HEADER_BYTES, ProposalReplySender, ProposalWaiter, ProposeLoop};
use super::window::{InflightEntry, is_plain};
use crate::replica::machine::StateMachineAdapter;
use crate::replica::types::{
    self, EncodedEntry, OpenraftLeaderId, OpenraftTypeConfig, ProposalCallback, to_log_position,
};

/// How long pauses for a nearly full log may hold a queued write: half of a Redis write's deadline. Pauses for memory
/// have no such bound, because nothing else enforces that limit.
const LOG_PAUSES_TIME_MAX: Duration = Duration::from_secs(2);

/// What the leader may begin before an entry is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Overlap {
    /// Nothing, and the entry's work is not estimated: the peers are near, or writes are being slowed down.
    Off,
    /// Nothing, because the entry may change how the leader treats later commands.
    Barred,
    /// A hold, for the next commit across shards.
    Hold,
    /// Further entries.
    Entries,
}

/// An entry's clients, and what is reserved for it until its outcome is known.
struct EntryClients {
    /// One for each command.
    replies: Vec<ProposalReplySender>,
    /// What the commands with scripts answer instead. The entry has only the scripts' writes.
    script_replies: Vec<Option<ScriptOutcome>>,
    /// How many clients may come back with another write.
    count: usize,
    queued_bytes: usize,
    log_space: Arc<[WalReservation]>,
    memory: Vec<GrowthReservation>,
}

impl ProposeLoop {
    /// Hands one entry to openraft, and waits until another may follow. openraft refuses the entry unless this replica
    /// still leads in the term of `leader`. Returns how long the writes must then pause.
    pub(super) async fn propose_entry(
        &mut self,
        mut entry: TimestampedLogCommands,
        waiting: Vec<ProposalWaiter>,
        (mut script_replies, memory): (Vec<Option<ScriptOutcome>>, Vec<GrowthReservation>),
        leader: OpenraftLeaderId,
    ) -> Option<Duration> {
        debug_assert_eq!(entry.commands.len(), waiting.len(), "replies go to clients by their position");

        // Tag the commands, so that their senders can learn their outcomes from any later leader. The commands are
        // measured again, because scripts may have written more than their clients sent.
        let commands_bytes = entry.commands.iter().map(codec::command_encoded_len).sum::<usize>();
        let mut left_bytes = limits::ENTRY_BYTES_MAX.saturating_sub(HEADER_BYTES + commands_bytes);
        let tags = waiting.iter().map(|it| it.tag);
        let tags = self.replica.tag_commands(&entry.commands, tags, &mut script_replies, &mut left_bytes);

        let announcement = self.plan_upkeep(&mut entry, types::term_from_leader_id(&leader), left_bytes);
        let mut clients = self.collect_clients(&entry, waiting, script_replies, memory);
        // Client commands only: without the slot map there would be no cluster to test.
        if Mutant::AckBeforeQuorum.is_enabled() && entry.commands.iter().any(|it| it.as_write_request().is_some()) {
            clients.replies = self.mutant_reply_early(&entry, clients.replies).await;
        }
        if let Some(announcement) = announcement {
            entry.commands.push(announcement);
            // Nobody waits for its reply.
            clients.replies.push(oneshot::channel().0);
        }

        // Decide now what may follow the entry. It is dropped once it is encoded, since its commands share the buffers
        // of their connections, which can then be used again.
        let log_space = Arc::clone(&clients.log_space);
        let memory_pause = self.replica.write_pause(&entry);
        let is_slowed = memory_pause.is_some() || log_space.first().is_some_and(WalReservation::is_log_nearly_full);
        let overlap = if is_slowed { Overlap::Off } else { self.overlap_after(&entry) };
        let estimated = entry.commands.iter().filter(|_| overlap != Overlap::Off);
        let steps = estimated.map(ShardStateMachine::estimate_steps_by_arguments).sum();
        let encoded = EncodedEntry(encode_tagged_entry(&tags, &entry));
        drop(entry);

        // Hand the entry over. From here on it may commit, even if this leader fails.
        let (done, outcome) = oneshot::channel();
        let proposed_at = Instant::now();
        let bytes_before = self.replica.state_bytes();
        let synced = (overlap == Overlap::Entries).then(|| self.next_sync());
        let write = self.raft.write(encoded).responder(self.reply_when_applied(clients, proposed_at, done));
        if let Err(fatal) = write.with_leader(leader).await {
            // The responder went with the entry, so every client learns that the reply is lost.
            tracing::error!(error = %fatal, "the replica stopped");
        }
        let may_be_followed = synced.is_some();
        self.window.push(InflightEntry { outcome, bytes: commands_bytes, steps, proposed_at, may_be_followed });

        // Commands that arrive during this wait will share the next entry.
        if let Some(synced) = synced {
            self.window.wait_for_room(synced).await;
            return None;
        }
        if overlap == Overlap::Hold {
            Box::pin(self.serve_hold_behind_finish()).await;
        }
        self.window.drain().await;

        // An entry evicts a bounded amount, so a shard that is still too large needs another, even without clients.
        if self.replica.state_bytes() < bytes_before && self.eviction.is_over_budget() {
            self.tick.notify_one();
        }

        // Slow the writes down while memory or log space is short, so that a snapshot can end and free it.
        memory_pause.max(log_space.first().and_then(|room| self.log_pause(room)))
    }

    /// Has an entry evict, within the `left_bytes` that its commands leave. Returns the command that tells the state of
    /// a new release, if one is due and fits.
    fn plan_upkeep(
        &mut self,
        entry: &mut TimestampedLogCommands,
        term: LeaderTerm,
        mut left_bytes: usize,
    ) -> Option<LogCommand> {
        let announcement = self.eviction.release_announcement().filter(|it| {
            entry.commands.len() < limits::ENTRY_COMMANDS_MAX && codec::command_encoded_len(it) <= left_bytes
        });
        left_bytes -= announcement.as_ref().map_or(0, codec::command_encoded_len);
        entry.eviction = self.eviction.next_entry_eviction(term, left_bytes);
        self.last_deadlines =
            entry.commands.iter().filter_map(LogCommand::as_write_request).map(max_ttls_set_by_request).sum();
        announcement
    }

    /// Takes over the clients of an entry's commands, and counts them in the metrics.
    fn collect_clients(
        &self,
        entry: &TimestampedLogCommands,
        waiting: Vec<ProposalWaiter>,
        script_replies: Vec<Option<ScriptOutcome>>,
        memory: Vec<GrowthReservation>,
    ) -> EntryClients {
        if let Some(first) = waiting.first() {
            self.counts.record_queue_time(first.since.elapsed());
        }
        let requests: usize = entry.commands.iter().map(LogCommand::client_count).sum();
        self.counts.record_proposal(requests);

        // A coordinator that has sent a step is no client.
        let count = requests - entry.commands.iter().filter(|it| matches!(it, LogCommand::TwoPhase(_))).count();
        let queued_bytes = waiting.iter().map(|it| it.bytes).sum();
        let (replies, log_space): (_, Vec<_>) = waiting.into_iter().map(|it| (it.reply, it.reservation)).unzip();
        EntryClients { replies, script_replies, count, queued_bytes, log_space: log_space.into(), memory }
    }

    fn overlap_after(&self, entry: &TimestampedLogCommands) -> Overlap {
        let is_finish = |it: &LogCommand| matches!(it.finished_part(), Some(PartId::Coordinated(_)));
        if !self.network.gate.condition().are_peers_far() {
            Overlap::Off
        } else if entry.eviction.is_none() && entry.commands.iter().all(is_plain) {
            // Budgets for eviction go by the applied state, so no entry follows one that evicts.
            Overlap::Entries
        } else if entry.commands.iter().all(|it| is_plain(it) || is_finish(it)) {
            Overlap::Hold
        } else {
            Overlap::Barred
        }
    }

    /// Returns what openraft calls once an entry is applied here, or once this replica cannot learn its outcome. The
    /// call replies to the clients, frees what was reserved for them, and closes `done`.
    fn reply_when_applied(
        &self,
        clients: EntryClients,
        proposed_at: Instant,
        done: oneshot::Sender<()>,
    ) -> ProposalCallback<ClientWriteResult<OpenraftTypeConfig>> {
        let inflight = Arc::clone(&self.inflight);
        let replica = Arc::clone(&self.replica);
        let counts = Arc::clone(&self.counts);
        let network = self.network.clone();
        let pacer = self.pacer.clone();
        ProposalCallback(Box::new(move |result| {
            let EntryClients { replies, script_replies, count, queued_bytes, log_space, memory } = clients;
            if let Ok(applied) = &result {
                // Followers usually learn of a commit with the next entry, but some news should not wait.
                if replica.has_news_for_followers.swap(false, Ordering::Relaxed) {
                    network.announce_commit_to_all(applied.log_id.index);
                }
                let took = proposed_at.elapsed();
                counts.record_propose_to_apply_time(took);
                // Before replying, or a client that returns at once would be counted twice.
                pacer.expect_writes_after_replies(count, took);
            }
            send_replies(replies, script_replies, proposed_at, result);
            inflight.release(queued_bytes);
            drop((log_space, memory, done));
        }))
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
        Some(pause.min(LOG_PAUSES_TIME_MAX.checked_sub(self.wait_of_next_command())?))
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
