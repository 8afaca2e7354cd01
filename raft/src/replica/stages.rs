//! The copies of a shard that its leader keeps for a coordinator, each with the [hold](super::write::hold) under which
//! it was made.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::RngExt as _;
use steadfast_codec::layout;
use steadfast_codec::types::{LeaderTerm, LogPosition, LogTime, ReleaseVersion, Revision};
use steadfast_state::commands::cross_shard::stage::ShardStage;
use steadfast_state::machine::ShardStateMachine;
use tokio::time::{Instant, timeout};

use super::Shard;
use super::write::hold::Hold;
use crate::sys::runtime;

/// How long a stage is kept after its last use.
const IDLE_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a coordinator waits for its own replica, before it uses the leader's stage.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(20);

/// Asks a leader for a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StageTerms {
    /// The term of shard 0 in which the coordinator leads.
    pub(crate) coordinator: LeaderTerm,
    pub(crate) release: ReleaseVersion,
    pub(crate) hold_time: Duration,
}

/// Names a stage, and says what it is a copy of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StageTicket {
    pub(crate) token: u64,
    pub(crate) position: LogPosition,
    pub(crate) revision: Revision,
    pub(crate) time: LogTime,
}

layout!(struct StageTerms { coordinator, release, hold_time: steadfast_codec::MILLIS32 });
layout!(struct StageTicket { token, position, revision, time });

#[derive(Debug, Default)]
pub(super) struct OpenStages {
    held: Mutex<BTreeMap<u64, HeldStage>>,
    /// The states that backups are about to fetch, and since when.
    kept: Mutex<BTreeMap<u64, (ShardStateMachine, Instant)>>,
}

#[derive(Debug)]
struct HeldStage {
    coordinator: LeaderTerm,
    hold: Hold,
    stage: ShardStage,
    /// Whether it may own much that the state does not share.
    has_run: bool,
    used_at: Instant,
}

impl Shard {
    /// Holds the shard, and keeps a copy of it. `None`: this replica does not lead, or stayed busy.
    pub(crate) async fn open_stage(&self, terms: StageTerms, deadline: Instant) -> Option<StageTicket> {
        let (hold, content) = self.hold(terms.hold_time, deadline).await?;
        let (token, revision) = (runtime::task_rng().random(), content.state.revision());
        let ticket = StageTicket { token, position: hold.position, revision, time: hold.time };
        self.inner.network.announce_commit_to(terms.coordinator.leader.node(), hold.position.index);
        let stage = content.state.stage(hold.time, terms.release);
        let held = HeldStage { coordinator: terms.coordinator, hold, stage, has_run: false, used_at: Instant::now() };
        self.inner.stages.held.lock().insert(token, held);
        Some(ticket)
    }

    /// Returns a stage like the leader's, from the replica here. `None`: that is not at the same entry.
    pub(crate) async fn copy_stage(&self, ticket: StageTicket, release: ReleaseVersion) -> Option<ShardStage> {
        let mut progress = self.watch_progress();
        let reached = progress.wait_for(|it| it.position.is_some_and(|it| ticket.position.index <= it.index));
        timeout(CATCH_UP_TIMEOUT, reached).await.ok()?.ok()?;
        let content = self.read_applied_state();
        (content.position == Some(ticket.position)).then(|| content.state.stage(ticket.time, release))
    }

    /// Answers a request to a stage, off the runtime. `None`: the stage is gone.
    pub(crate) async fn ask_stage(&self, token: u64, request: Bytes) -> Option<Bytes> {
        let mut held = self.inner.stages.held.lock().remove(&token)?;
        let run = move || {
            let reply = held.stage.handle_encoded(request).map_err(io::Error::other)?;
            Ok::<_, io::Error>((held, reply))
        };
        let ran = self.inner.replica.blocking_thread().run(run).await;
        let (held, reply) = ran.inspect_err(|error| tracing::error!(%error, "a stage has failed")).ok()?;
        self.inner.stages.held.lock().insert(token, HeldStage { has_run: true, used_at: Instant::now(), ..held });
        Some(reply)
    }

    /// Drops a stage, and returns its hold unless that has lapsed.
    pub(crate) fn close_stage(&self, token: u64) -> Option<Hold> {
        let HeldStage { hold, stage, has_run, .. } = self.inner.stages.held.lock().remove(&token)?;
        if has_run || !hold.is_intact() {
            self.inner.replica.blocking_thread().drop_in_background(stage);
        }
        Some(hold).filter(Hold::is_intact)
    }

    /// Like [`Self::close_stage`], and keeps the state that was held for [`Self::take_kept_state`].
    pub(crate) fn keep_state_and_close_stage(&self, token: u64) -> Option<Hold> {
        let (hold, content) = (self.close_stage(token)?, self.read_applied_state());
        (content.position == Some(hold.position) && content.state.prepared_part().is_none()).then(|| {
            self.inner.stages.kept.lock().insert(token, (content.state.clone(), Instant::now()));
            hold
        })
    }

    pub(crate) fn take_kept_state(&self, token: u64) -> Option<ShardStateMachine> {
        self.inner.stages.kept.lock().remove(&token).map(|(state, _)| state)
    }

    /// Drops the stages whose coordinators are gone: shard 0 has reached `term`.
    pub(crate) fn close_abandoned_stages(&self, term: LeaderTerm) {
        let is_abandoned = |it: &HeldStage| it.coordinator < term || IDLE_TIME_MAX < it.used_at.elapsed();
        let tokens: Vec<_> =
            self.inner.stages.held.lock().iter().filter(|(_, it)| is_abandoned(it)).map(|it| *it.0).collect();
        tokens.into_iter().for_each(|token| drop(self.close_stage(token)));
        self.inner.stages.kept.lock().retain(|_, (_, kept_at)| kept_at.elapsed() <= IDLE_TIME_MAX);
    }
}
