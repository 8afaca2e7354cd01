//! The direct commit (decision 47): the node that has taken a small request commits it on its shards by itself.
//!
//! ```text
//!   this node                 each participant's leader                    the home's leader
//!   part -------------------> runs it, undoes it, locks its slots
//!   decision -----------------------------------------------------------> applies its share, records the commit
//!   finish -----------------> applies the part, unlocks
//!   replies
//! ```
//!
//! Parts and decisions are tagged writes, so each is logged at most once. No shard pauses, and shard 0 is not involved.
//!
//! # Invariants
//!
//! 1. Nothing waits while it has locks: a locked slot, or a shard that needs to be without parts, refuses a share. So
//!    commits cannot deadlock, neither with each other nor with the coordinator.
//! 2. This node has a part dropped only if it has sent no decision, or knows that the decision was refused. Anybody else
//!    asks the home ([`super::settling`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use rand::RngExt as _;
use steadfast_codec::limits;
use steadfast_codec::types::{Key, LeaderTerm, Revision, ShardId, Slot};
use steadfast_state::commands::cross_shard::shares::{Refusal, ShareResult, Shares};
use steadfast_state::entry::direct::{DirectCommitId, DirectRole};
use steadfast_state::entry::modifiers::RequestModifiers;
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::WriteRequest;
use steadfast_sys::mutant::Mutant;
use steadfast_sys::runtime;
use tokio::time::{Instant, sleep};

use crate::node::api::{
    ForwardingMode, FreshnessGuarantee, InflightLimitKind, RequestError, RequestRefusal, ResponseHeader, ShardResponse,
};
use crate::routing::RequestRouter;
use crate::routing::request::ShardDestination;
use crate::routing::write::ShardWriteRequest;

/// How long a shard may take to prepare or finish its part: about a failover. Other shards' slots are locked meanwhile.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// After so many conflicts on its slots a request goes to the coordinator, where the clients of a hot key share commits.
const CONFLICTS_MAX: u32 = 3;
/// For how long a request tries again while the coordinator pauses its shards. If it joined the coordinator's queue at
/// once, each pause would cause further ones.
const RETRY_TIME: Duration = Duration::from_millis(200);
/// The longest pause before the first retry. It grows by as much with each further one.
const RETRY_PAUSE_US: u64 = 2_000;
/// For how long the requests of a shard that has failed go to the coordinator, which locks nothing while they wait.
const AVOIDANCE_TIME: Duration = Duration::from_secs(5);
/// For how long the requests of contended slots go to the coordinator at once. Each attempt would lock the slots in vain.
const CONTENTION_TIME: Duration = Duration::from_secs(5);
/// The most finished commits of which one decision tells its home. A home finds out about the others by itself.
const FINISHED_MAX: usize = 256;

/// What a node keeps about its own direct commits.
#[derive(Debug, Default)]
pub(in crate::routing) struct DirectCommitter {
    last_sequence: AtomicU64,
    /// By home: the sequences of the commits that are finished, and of which the home has not been told.
    finished: Mutex<BTreeMap<ShardId, Vec<u64>>>,
    avoided_until: Mutex<BTreeMap<ShardId, Instant>>,
    /// The slots of the requests that gave up after a conflict.
    contended_until: Mutex<BTreeMap<Slot, Instant>>,
}

/// Why an attempt at a direct commit has changed nothing. Of several reasons, the first in this list counts.
#[derive(Debug)]
enum Abort {
    /// A condition has failed.
    Ended(Box<Refusal>),
    NeedsCoordinator,
    /// Another commit has locked a slot.
    Conflict,
    /// A shard is paused, is about to be, or has been split or merged.
    Busy,
}

impl Abort {
    fn rank(&self) -> u8 {
        match self {
            Self::Ended(_) => 0,
            Self::NeedsCoordinator => 1,
            Self::Conflict => 2,
            Self::Busy => 3,
        }
    }
}

impl RequestRouter {
    /// Runs a request across shards as a direct commit. `None`: no key has changed, and the coordinator must run it.
    pub fn commit_directly<'a>(
        &'a self,
        request: &'a WriteRequest,
        deadline: Instant,
    ) -> BoxFuture<'a, Option<Result<ShardResponse<WriteResult>, RequestError>>> {
        runtime::box_in_place(|| async move {
            let started = Instant::now();
            // The coordinator needs time too.
            let gives_up_at = started + RETRY_TIME.min((deadline - started) / 2);
            let (mut conflicts, mut has_revoked) = (0, false);
            for tries in 1.. {
                let shares = self.divide(request)?;
                match self.try_direct_commit(&shares, deadline).await {
                    Ok(outcome) => return Some(outcome.map(|result| self.direct_response(result))),
                    Err(Abort::Ended(refusal)) if has_revoked => return Some(Ok(self.direct_response(refusal.result))),
                    Err(Abort::Ended(refusal)) => {
                        match self.revoke_miss_leases(&refusal.keys_to_revoke, deadline).await {
                            // A lease's holder may have stored the missed key since, and the update must meet that value.
                            Ok(0) if refusal.has_missed_key => {
                                has_revoked = true;
                                continue;
                            }
                            Err(_) if refusal.has_missed_key => break,
                            // If the share has missed no key, the update would fail whatever the leases' holders store.
                            Ok(_) | Err(_) => return Some(Ok(self.direct_response(refusal.result))),
                        }
                    }
                    Err(Abort::NeedsCoordinator) => break,
                    Err(Abort::Conflict) => conflicts += 1,
                    Err(Abort::Busy) => {}
                }
                if conflicts == CONFLICTS_MAX || gives_up_at <= Instant::now() {
                    break;
                }
                self.coordinator.stats.direct_retries.inc();
                let pause_us = runtime::task_rng().random_range(..tries * RETRY_PAUSE_US);
                sleep(Duration::from_micros(pause_us)).await;
            }
            self.coordinator.stats.direct_fallbacks.inc();
            if 0 < conflicts {
                let until = Instant::now() + CONTENTION_TIME;
                self.direct.contended_until.lock().extend(request.keys().map(|key| (Slot::for_key_bytes(key), until)));
            }
            None
        })
    }

    fn divide<'a>(&self, request: &'a WriteRequest) -> Option<Shares<'a>> {
        let table = self.ctx.routing_table();
        let map = table.cluster_map();
        // Where every node has every shard, all commits sync on the same disks, and the coordinator's batches cost less.
        if map.nodes().len() <= map.replica_count() {
            return None;
        }
        let owner_of = |key: &[u8]| table.shard_for_slot(Slot::for_key_bytes(key)).expect("the map has shards");
        let shares = Shares::of(request, owner_of)?;
        let (contended, now) = (self.direct.contended_until.lock(), Instant::now());
        if request.keys().any(|key| contended.get(&Slot::for_key_bytes(key)).is_some_and(|until| now < *until)) {
            return None;
        }
        let mut avoided = self.direct.avoided_until.lock();
        avoided.retain(|_, until| Instant::now() < *until);
        (!shares.by_shard.keys().any(|shard| avoided.contains_key(shard) || table.is_draining(*shard)))
            .then_some(shares)
    }

    /// The inner error ends the request: its outcome is unknown, or its time is up.
    async fn try_direct_commit(
        &self,
        shares: &Shares<'_>,
        deadline: Instant,
    ) -> Result<Result<WriteResult, RequestError>, Abort> {
        let home = shares.home;
        let step_deadline = deadline.min(Instant::now() + self.ctx.allow_for_commit(STEP_TIMEOUT));
        let route = self.resolve_target(ShardDestination::Shard(home));
        self.find_leader(&route, STEP_TIMEOUT, step_deadline).await.ok_or(Abort::NeedsCoordinator)?;
        let sequence = self.direct.last_sequence.fetch_add(1, Ordering::Relaxed) + 1;
        let id = DirectCommitId { node: self.ctx.node_id(), boot: self.ctx.directory.current_boot(), sequence };

        let participants: Vec<_> = shares.by_shard.keys().copied().filter(|shard| *shard != home).collect();
        let prepare = |shard: &ShardId| self.send_share(shares, *shard, DirectRole::Part { id, home }, step_deadline);
        let votes = join_all(participants.iter().map(prepare)).await;
        let mut results = BTreeMap::new();
        let mut prepared = Vec::new();
        let mut aborts = Vec::new();
        for (shard, vote) in participants.iter().copied().zip(votes) {
            match self.check_vote(shares, shard, vote) {
                Ok(result) => {
                    results.insert(shard, result);
                    prepared.push(shard);
                }
                Err(abort) => aborts.push(abort),
            }
        }
        if let Some(abort) = aborts.into_iter().min_by_key(Abort::rank) {
            self.finish_parts(id, &prepared, Mutant::DirectPartsIgnoreVotes.is_enabled(), STEP_TIMEOUT).await;
            return Err(abort);
        }

        let finished = self.direct.finished.lock().remove(&home).unwrap_or_default();
        let vote = self.send_share(shares, home, DirectRole::Decision { id, participants, finished }, deadline).await;
        let last_error = match &vote {
            Err(error @ RequestError::Unknown(_)) => {
                self.avoid(home);
                return Ok(Err(error.clone()));
            }
            vote => vote.as_ref().err().filter(|_| deadline <= Instant::now()).cloned(),
        };
        let decided = self.check_vote(shares, home, vote);
        let is_committed = decided.is_ok() || Mutant::DirectPartsIgnoreVotes.is_enabled();
        let are_finished = self.finish_parts(id, &prepared, is_committed, STEP_TIMEOUT).await;
        if let Some(error) = last_error {
            return Ok(Err(error));
        }
        results.insert(home, decided?);
        if are_finished {
            self.note_finished(home, sequence);
        }
        self.coordinator.stats.direct_commits.inc();
        Ok(Ok(shares.merge(results)))
    }

    /// Revokes the miss leases of those of `keys` that are missing, each on its own, and counts those keys.
    async fn revoke_miss_leases(&self, keys: &BTreeSet<Key>, deadline: Instant) -> Result<usize, Abort> {
        let deadline = deadline.min(Instant::now() + self.ctx.allow_for_commit(STEP_TIMEOUT));
        let revoke = async |key| {
            let revocation = WriteRequest::lease_revocation(key);
            match self.send(&revocation, ForwardingMode::Proxy, deadline).await.map(|response| response.body) {
                Ok(WriteResult::Executed { succeeded, .. }) => Ok(usize::from(succeeded)),
                Ok(_) | Err(_) => Err(Abort::NeedsCoordinator),
            }
        };
        join_all(keys.iter().map(revoke)).await.into_iter().sum()
    }

    async fn send_share(
        &self,
        shares: &Shares<'_>,
        shard: ShardId,
        role: DirectRole,
        deadline: Instant,
    ) -> Result<ShareResult, RequestError> {
        let modifiers = RequestModifiers { direct: Some(role), ..RequestModifiers::default() }.boxed();
        let share = ShardWriteRequest { shard, request: WriteRequest { modifiers, ..shares.by_shard[&shard].clone() } };
        let response = self.route_and_serve_with_retries(&share, ForwardingMode::Proxy, deadline).await?;
        Ok((response.body, response.header.applied, response.header.log_time))
    }

    /// Returns the result of a share if it agrees to the commit.
    fn check_vote(
        &self,
        shares: &Shares<'_>,
        shard: ShardId,
        vote: Result<ShareResult, RequestError>,
    ) -> Result<ShareResult, Abort> {
        use RequestRefusal::{NoLeader, Overloaded};
        Err(match vote {
            Ok(vote) if shares.by_shard[&shard].agrees_by(&vote.0) => return Ok(vote),
            Ok((result, ..)) => {
                shares.refusal_by(shard, result).map_or(Abort::NeedsCoordinator, |it| Abort::Ended(it.into()))
            }
            Err(RequestError::NotApplied(Overloaded { bound: InflightLimitKind::Locks })) => Abort::Conflict,
            Err(RequestError::NotApplied(Overloaded { bound: InflightLimitKind::Commits })) => Abort::Busy,
            Err(_) if self.ctx.with_cluster_map(|map| map.is_past_shard(shard)) => Abort::Busy,
            Err(RequestError::Unknown(_) | RequestError::NotApplied(NoLeader { .. })) => {
                self.avoid(shard);
                Abort::NeedsCoordinator
            }
            Err(_) => Abort::NeedsCoordinator,
        })
    }

    fn avoid(&self, shard: ShardId) {
        self.direct.avoided_until.lock().insert(shard, Instant::now() + AVOIDANCE_TIME);
    }

    fn note_finished(&self, home: ShardId, sequence: u64) {
        let mut finished = self.direct.finished.lock();
        // Shard ids only grow, so the lowest are those of shards that have been split or merged.
        if (limits::SHARDS_MAX as usize) < finished.len() {
            finished.pop_first();
        }
        let of_home = finished.entry(home).or_default();
        of_home.extend((of_home.len() < FINISHED_MAX).then_some(sequence));
    }

    /// Like the coordinator's response, it names shard 0 and no revision.
    fn direct_response(&self, result: WriteResult) -> ShardResponse<WriteResult> {
        let meta = self.replicas.get(ShardId::META);
        let header = ResponseHeader {
            shard: ShardId::META,
            node: self.ctx.node_id(),
            leader: None,
            term: LeaderTerm::default(),
            applied: Revision(0),
            log_time: meta.and_then(|meta| meta.time().estimate()).unwrap_or_default(),
            map_epoch: self.ctx.slot_map_epoch(),
            hits: Default::default(),
        };
        ShardResponse::new(header, FreshnessGuarantee::Linearizable, result)
    }
}
