//! Runs a node's scripts within its limits, and decides what follows the trial of a slow one (decision 29).
//!
//! ```text
//!   brief run, while writes wait --> trial on a copy --+--> read-only: its result is the answer
//!                                                      +--> it ended: runs again, while writes wait
//!                                                      +--> too slow for the request's deadline: the sender extends that
//! ```

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_codec::limits::{self, ScriptLimits};
use steadfast_codec::types::ReleaseVersion;
use steadfast_lua::CpuTimeBudget;
use steadfast_state::commands::script::ScriptRunnerFn;
use steadfast_state::commands::script_host::ScriptHost;
use steadfast_state::entry::call::ScriptTimeLimit;
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::failure::{Failure, FailureKind};
use tokio::time::Instant;

use super::headroom::MemoryHeadroom;

const BUSY: Failure = Failure::from_static(
    FailureKind::Busy,
    "scripts before this one took too long; it was not run, and can be sent again",
);
/// The time that a request needs besides the two runs of its slow script.
const COMMIT_TIME: Duration = Duration::from_secs(1);
/// A trial that cannot have the full time gets 1/N of what its request has left: the script runs again, and then each
/// replica applies its writes.
const SHORT_TRIAL_DIVISOR: u32 = 4;

/// A node's limits on scripts, and its slow scripts that are running. Clones share state.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScriptRunner {
    limits: ScriptLimits,
    headroom: MemoryHeadroom,
    host: Arc<ScriptHost>,
    running: Arc<RunningScripts>,
    /// For each script that has outlasted its brief run, the flag that kills it.
    killable: Arc<Mutex<Vec<Weak<AtomicBool>>>>,
}

/// Each running script holds a clone of the reference.
#[derive(Debug, Default)]
struct RunningScripts(Arc<()>);

/// A batch as it is tried on a copy of the data, after its brief run was too short.
#[derive(Debug)]
pub(crate) struct ScriptTrial {
    pub(crate) batch: WriteRequest,
    /// The time for each script, if the request's deadline leaves less than the full time.
    pub(crate) short_time: Option<Duration>,
}

/// What follows the trial of a batch's scripts.
#[derive(Debug)]
pub(crate) enum TrialVerdict {
    /// The batch has this result, and has changed nothing.
    Answer(WriteResult),
    /// The batch runs with this limit, which names the scripts that did not end.
    Run(ScriptTimeLimit),
}

impl ScriptRunner {
    pub(crate) fn new(limits: ScriptLimits, headroom: MemoryHeadroom, host: ScriptHost) -> Self {
        Self { limits, headroom, host: host.into(), ..Self::default() }
    }

    pub(crate) fn host(&self) -> &Arc<ScriptHost> {
        &self.host
    }

    /// Returns what runs the scripts of one entry or commit, on the calling thread. They share a budget of time.
    /// `short_time` is that of a [`ScriptTrial`].
    pub(crate) fn for_batch(&self, short_time: Option<Duration>) -> Box<ScriptRunnerFn<'static>> {
        let (runner, mut budget) = (self.clone(), CpuTimeBudget::start_immediately(limits::SCRIPTS_TIME_MAX));
        Box::new(move |script, mut stage| {
            if budget.is_exhausted() {
                return (Err(BUSY), stage);
            }
            let (limits, running) = (runner.limits_at(stage.release()), Arc::clone(&runner.running.0));
            // The runner's own reference leaves a share to all else that the node does.
            let share_bytes = runner.headroom.script_bytes_max(Arc::strong_count(&running));
            stage.set_script_limits(ScriptLimits {
                brief_time_max: short_time.unwrap_or(limits.brief_time_max),
                bytes_max: limits.bytes_max.min(share_bytes),
                ..limits
            });
            stage.set_host(&runner.host);
            let is_slow = short_time.is_some() || !stage.has_brief_time_limit();
            steadfast_lua::run_killable_script(script, stage, is_slow.then(|| runner.register()))
        })
    }

    /// Ends the scripts that have outlasted their brief run. Returns whether there was one.
    pub(crate) fn kill_slow_scripts(&self) -> bool {
        let running: Vec<_> = self.killable.lock().iter().filter_map(Weak::upgrade).collect();
        running.iter().for_each(|is_killed| is_killed.store(true, Relaxed));
        !running.is_empty()
    }

    /// Plans the trial of a batch. Unless the batch runs only there, the trial is no transaction, whose one reply would
    /// not say which script failed.
    pub(crate) fn trial_of(&self, batch: &WriteRequest, deadline: Instant) -> ScriptTrial {
        let (mut batch, is_answer) = (batch.clone(), can_answer_by_trial(batch));
        let options = batch.batch_options_mut().expect("scripts go in batches");
        let (time_max, left) = (self.limits_at(options.release).time_max, deadline.duration_since(Instant::now()));
        let is_short = ReleaseVersion::V0_4 <= options.release && left < 2 * time_max + COMMIT_TIME;
        options.script_time = if is_short { ScriptTimeLimit::Brief } else { ScriptTimeLimit::Full };
        options.is_transaction &= is_answer;
        ScriptTrial { batch, short_time: is_short.then(|| time_max.min(left / SHORT_TRIAL_DIVISOR)) }
    }

    fn limits_at(&self, release: ReleaseVersion) -> ScriptLimits {
        if release < ReleaseVersion::V0_4 { ScriptLimits::V0_3 } else { self.limits }
    }

    fn register(&self) -> Arc<AtomicBool> {
        let (is_killed, mut killable) = (Arc::default(), self.killable.lock());
        killable.retain(|flag| 0 < flag.strong_count());
        killable.push(Arc::downgrade(&is_killed));
        is_killed
    }
}

/// Whether the trial of a batch needs no second run.
pub(crate) fn can_answer_by_trial(batch: &WriteRequest) -> bool {
    batch.can_run_on_views() && batch.batch_options().is_some_and(|options| ReleaseVersion::V0_4 <= options.release)
}

impl TrialVerdict {
    /// Judges the trial of `batch`. It has no `result` if the shard's state refused the batch.
    pub(crate) fn of(batch: &WriteRequest, result: Option<WriteResult>) -> Self {
        match result {
            Some(result) if result.was_undone_by(FailureKind::Slow) => Self::Answer(result),
            Some(result) if can_answer_by_trial(batch) && !result.was_undone_by(FailureKind::Locked) => {
                Self::Answer(result)
            }
            result => {
                let failed =
                    result.iter().flat_map(WriteResult::call_replies).enumerate().filter_map(|(at, output)| {
                        let why = output.failure()?;
                        matches!(why.kind(), FailureKind::ScriptTimeout | FailureKind::Busy).then(|| (at, why.clone()))
                    });
                Self::Run(ScriptTimeLimit::AfterTrial(failed.collect()))
            }
        }
    }
}
