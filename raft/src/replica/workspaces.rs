//! The workspaces that a shard's leader keeps for the coordinator, each with the [hold](super::write::hold) under which
//! it was copied. [`steadfast_state::commands::cross_shard`] has the glossary.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::RngExt as _;
use steadfast_codec::types::{LeaderTerm, LogPosition, LogTime, ReleaseVersion, Revision};
use steadfast_codec::{ByteSink, ByteSource, CustomFieldCodec, DecodeError, layout, limits};
use steadfast_state::commands::cross_shard::workspace::Workspace;
use steadfast_state::machine::ShardStateMachine;
use steadfast_sys::runtime;
use tokio::time::{Instant, timeout, timeout_at};

use super::Shard;
use super::write::hold::Hold;

/// How long a workspace, the copy of a shard on which requests across shards run, is kept after its last use.
const IDLE_TIME_MAX: Duration = limits::SCRIPT_TIMEOUT_MAX.saturating_mul(2);
/// How long the coordinator of requests across shards waits for its own replica to catch up, before it uses the
/// leader's copy of the shard.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(20);

/// Asks a shard's leader to pause its writes, and to copy its state for requests across shards to run on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HoldOptions {
    /// The term of shard 0 in which the coordinator leads.
    pub(crate) coordinator: LeaderTerm,
    /// The release by whose rules the workspace runs writes.
    pub(crate) release: ReleaseVersion,
    /// The time after which the leader resumes its writes in any case.
    pub(crate) hold_time: Duration,
    /// Whether the state may include entries in flight. Only a leader on the coordinator's node is told, since another
    /// node's replica would have to wait for those entries all the same.
    pub(crate) may_look_ahead: bool,
}

/// A flag that is false once it has crossed the network.
struct LocalFlag;

impl CustomFieldCodec<bool> for LocalFlag {
    fn put(&self, _flag: &bool, _out: &mut impl ByteSink) {}

    fn get(&self, _input: &mut impl ByteSource) -> Result<bool, DecodeError> {
        Ok(false)
    }
}

/// A leader's word to the coordinator of a commit across shards that it has paused its shard's writes, and at which
/// state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HoldGrant {
    /// Names the hold and its workspace in the coordinator's later requests.
    pub token: u64,
    /// The shard's last entry.
    pub position: LogPosition,
    pub(crate) revision: Revision,
    /// The shard's time, which the entry that ends the hold will carry.
    pub time: LogTime,
}

layout!(struct HoldOptions { coordinator, release, hold_time: steadfast_codec::MILLIS32, may_look_ahead: LocalFlag });
layout!(struct HoldGrant { token, position, revision, time });

/// The copies of its shard that a leader keeps for requests across shards, by the token that names each pause of its
/// writes.
#[derive(Debug, Default)]
pub(super) struct OpenWorkspaces {
    held: Mutex<BTreeMap<u64, HeldWorkspace>>,
    /// The states that backups are about to fetch, each with the time at which it was kept.
    kept: Mutex<BTreeMap<u64, (ShardStateMachine, Instant)>>,
}

/// A leader's copy of its shard for requests across shards, with the pause of writes that keeps the shard equal to what
/// was copied.
#[derive(Debug)]
struct HeldWorkspace {
    coordinator: LeaderTerm,
    /// `None`: the shard has resumed its writes, and the workspace is only read.
    hold: Option<Hold>,
    /// The state at which the writes paused. Its last entries may still be in flight.
    state: ShardStateMachine,
    workspace: Workspace,
    /// Whether requests have run on the workspace, which may then own much memory that the shard does not share.
    has_run: bool,
    used_at: Instant,
}

impl Shard {
    /// Pauses the shard's writes, and copies its state for requests across shards. `None`: this replica does not lead,
    /// or stayed busy.
    pub(crate) async fn hold_with_workspace(&self, options: HoldOptions, deadline: Instant) -> Option<HoldGrant> {
        let (hold, content) = self.request_hold(options.hold_time, options.may_look_ahead, deadline).await?;
        let token = runtime::task_rng().random();
        let revision = content.state.revision();
        let grant = HoldGrant { token, position: hold.position, revision, time: hold.time };
        self.inner.network.announce_commit_to(options.coordinator.leader.node(), hold.position.index);
        let mut workspace = content.state.workspace(hold.time, options.release);
        workspace.limit_growth(self.inner.replica.capacity.trial_growth_max());
        let held = HeldWorkspace {
            coordinator: options.coordinator,
            hold: Some(hold),
            state: content.state,
            workspace,
            has_run: false,
            used_at: Instant::now(),
        };
        self.inner.workspaces.held.lock().insert(token, held);
        Some(grant)
    }

    /// Returns a copy of this replica's state, for requests across shards to run on. `None`: this replica is at another
    /// entry than `grant`.
    pub(crate) async fn copy_workspace(&self, grant: HoldGrant, release: ReleaseVersion) -> Option<Workspace> {
        if let Some(held) = self.inner.workspaces.held.lock().get(&grant.token) {
            return Some(held.state.workspace(grant.time, release));
        }
        let mut progress = self.watch_progress();
        let reached = progress.wait_for(|it| it.position.is_some_and(|it| grant.position.index <= it.index));
        timeout(CATCH_UP_TIMEOUT, reached).await.ok()?.ok()?;
        let content = self.read_applied_state();
        (content.position == Some(grant.position)).then(|| content.state.workspace(grant.time, release))
    }

    /// Returns whether this replica has applied all that the state of `grant` includes, by `deadline`.
    pub(crate) async fn wait_for_held_entries(&self, grant: &HoldGrant, deadline: Instant) -> bool {
        let is_held_here = self.inner.workspaces.held.lock().contains_key(&grant.token);
        !is_held_here || timeout_at(deadline, self.wait_until_applied(grant.position.index)).await == Ok(Ok(()))
    }

    /// Answers a coordinator's request to the shard's copy named `token`, off the runtime. `None`: the copy is gone.
    pub(crate) async fn execute_in_workspace(&self, token: u64, request: Bytes) -> Option<Bytes> {
        let mut held = self.inner.workspaces.held.lock().remove(&token)?;
        let budgets = self.inner.replica.capacity.work_budgets().clone();
        let run = move || {
            let reply = budgets.try_work(|| held.workspace.handle_encoded(request));
            let reply = reply.or(Err(io::ErrorKind::OutOfMemory))?.map_err(io::Error::other)?;
            Ok::<_, io::Error>((held, reply))
        };
        let ran = self.inner.replica.blocking_thread().run(run).await;
        let (held, reply) = ran.inspect_err(|error| tracing::error!(%error, "a workspace has failed")).ok()?;
        self.inner
            .workspaces
            .held
            .lock()
            .insert(token, HeldWorkspace { has_run: true, used_at: Instant::now(), ..held });
        Some(reply)
    }

    /// Drops the shard's copy named `token`, and returns its pause of the shard's writes, unless that has lapsed.
    pub(crate) fn close_workspace(&self, token: u64) -> Option<Hold> {
        let HeldWorkspace { hold, state, mut workspace, has_run, .. } =
            self.inner.workspaces.held.lock().remove(&token)?;
        if has_run {
            self.count_lookups(workspace.take_lookups());
        }
        let hold = hold.filter(Hold::is_intact);
        if has_run || hold.is_none() {
            self.inner.replica.blocking_thread().drop_in_background((state, workspace));
        }
        hold
    }

    /// Like [`Self::close_workspace`], but keeps the copy for reads.
    pub(crate) fn take_hold_of_workspace(&self, token: u64) -> Option<Hold> {
        self.inner.workspaces.held.lock().get_mut(&token)?.hold.take().filter(Hold::is_intact)
    }

    /// Like [`Self::close_workspace`], and keeps the state at which writes paused for [`Self::take_kept_state`].
    pub(crate) fn keep_state_and_close_workspace(&self, token: u64) -> Option<Hold> {
        let (hold, content) = (self.close_workspace(token)?, self.read_applied_state());
        (content.position == Some(hold.position) && !content.state.has_locks()).then(|| {
            self.inner.workspaces.kept.lock().insert(token, (content.state.clone(), Instant::now()));
            hold
        })
    }

    pub fn take_kept_state(&self, token: u64) -> Option<ShardStateMachine> {
        self.inner.workspaces.kept.lock().remove(&token).map(|(state, _)| state)
    }

    /// Drops the shard's copies for requests across shards that are idle, or whose coordinators led shard 0 before
    /// `term`.
    pub(crate) fn close_abandoned_workspaces(&self, term: LeaderTerm) {
        let is_abandoned = |it: &HeldWorkspace| it.coordinator < term || IDLE_TIME_MAX < it.used_at.elapsed();
        let tokens: Vec<_> =
            self.inner.workspaces.held.lock().iter().filter(|(_, it)| is_abandoned(it)).map(|it| *it.0).collect();
        tokens.into_iter().for_each(|token| drop(self.close_workspace(token)));
        self.inner.workspaces.kept.lock().retain(|_, (_, kept_at)| kept_at.elapsed() <= IDLE_TIME_MAX);
    }
}
