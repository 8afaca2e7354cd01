//! Checks of one replica: of its state against those of its peers, and of its snapshots against their checksums.
//!
//! ```text
//!   request   version u8 = 1 | log position
//!   answer    option hash u128
//! ```

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;
use steadfast_codec::limits;
use steadfast_codec::types::{LogPosition, NodeId, ReplicaId};
use steadfast_io::snapshot::SnapshotError;
use steadfast_io::transport::PeerTransport;
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_sys::progress::WorkStep;
use steadfast_sys::runtime::BackgroundPace;
use tokio::time::{Instant, sleep};

use super::Shard;

pub const STATE_HASH: PeerCall<LogPosition, Option<u128>> =
    PeerCall::new(PeerRequestKind::StateHash).request_version(1);

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long peers may take to reach an entry, and to begin to hash their states.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateComparison {
    /// A majority of the voters has the same state as this replica.
    Agrees,
    /// A majority of the voters shares a state that differs from this replica's.
    Diverged,
    /// States differ, and none is known to be a majority's.
    NoMajority,
    /// Too few voters have answered.
    Unknown,
}

impl Shard {
    /// Waits for an entry that asks for a hash of the state, and compares the state after that entry with the voters'.
    pub fn compare_next_state<'a>(
        &'a self,
        transport: &'a PeerTransport,
    ) -> BoxFuture<'a, io::Result<(LogPosition, StateComparison)>> {
        Box::pin(async move {
            let hashes = &self.inner.replica.hashes;
            let content = hashes.next_unhashed().await;
            let position = content.position.expect("an entry was applied");
            let voters: Vec<NodeId> = content.membership.voter_ids().map(|id| ReplicaId(id).node()).collect();
            let work = self.snapshots().begin_work().progress;
            let hash = move |pace: &mut BackgroundPace| {
                work.begin_step(WorkStep::Checking, content.state.estimate_snapshot_bytes());
                content.state.content_hash_in_steps(|| {
                    work.advance(limits::CHUNK_BYTES as u64);
                    pace.give_way();
                })
            };
            let own = self.inner.snapshot_queue.run_in_turn(self.inner.replica.blocking_thread(), hash).await?;
            hashes.record(position, own);
            let me = self.replica_id().node();
            let mut deadline = Instant::now() + COMPARE_TIMEOUT;
            let mut known = BTreeMap::from_iter(voters.contains(&me).then_some((me, own)));
            loop {
                for node in &voters {
                    if !known.contains_key(node)
                        && let Some(hash) = self.ask_for_hash(transport, *node, position).await
                    {
                        known.insert(*node, hash);
                    }
                    if !known.contains_key(node) && self.snapshots().board.is_peer_advancing(*node, self.group().shard)
                    {
                        deadline = Instant::now() + COMPARE_TIMEOUT;
                    }
                }
                let is_majority =
                    |hash: &&u128| voters.len() / 2 < known.values().filter(|other| other == hash).count();
                let is_over = known.len() == voters.len() || hashes.has_unhashed() || deadline <= Instant::now();
                let comparison = match known.values().find(is_majority) {
                    Some(hash) if *hash == own => StateComparison::Agrees,
                    Some(_) => StateComparison::Diverged,
                    None if !is_over => {
                        sleep(POLL_INTERVAL).await;
                        continue;
                    }
                    None if known.values().all(|hash| *hash == own) => StateComparison::Unknown,
                    None => StateComparison::NoMajority,
                };
                return Ok((position, comparison));
            }
        })
    }

    async fn ask_for_hash(&self, transport: &PeerTransport, node: NodeId, position: LogPosition) -> Option<u128> {
        let call = STATE_HASH.timeout(self.allow_for_round_trips(self.inner.timers.election_max));
        transport.peer(node)?.call(call, self.group(), &position).await.ok()?
    }

    /// Returns the hash of this replica's state after the entry at `position`, if it has one.
    pub fn state_hash_at(&self, position: LogPosition) -> Option<u128> {
        self.inner.replica.hashes.get(position)
    }

    /// Applies an entry to this replica alone, as a bug or a flipped bit might.
    #[cfg(feature = "test-hooks")]
    pub fn corrupt_with(&self, entry: &steadfast_state::entry::TimestampedLogCommands) {
        self.inner.replica.write_content().state.apply(entry);
    }

    /// Reads this replica's snapshots, and replaces damaged ones by a new snapshot. Returns what was damaged.
    pub fn scrub_snapshots(&self) -> BoxFuture<'_, Result<Vec<SnapshotError>, SnapshotError>> {
        Box::pin(async move {
            let turn = self.inner.snapshot_queue.acquire_for_request().await;
            let damaged = self.snapshots().remove_damaged().await?;
            if !damaged.is_empty() {
                self.snapshot_and_purge(turn).await?;
            }
            Ok(damaged)
        })
    }
}
