//! Runs a node's scripts within its limits, and decides what follows the trial of a slow one (decision 29).
//!
//! ```text
//!   brief run, while writes wait --> trial on a copy --+--> read-only or killed: its result is the answer
//!                                                      +--> it ended: runs again, while writes wait
//!                                                      +--> too slow for the request's deadline: the sender extends that
//! ```

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_codec::limits::{self, ScriptLimits};
use steadfast_lua::{CpuTimeBudget, ScriptInterrupt};
use steadfast_state::commands::script::ScriptRunnerFn;
use steadfast_state::commands::script_host::ScriptHost;
use steadfast_state::entry::call::ScriptTimeLimit;
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::limit::{KILLED, OVER_BUDGET};
use tokio::time::{Instant, sleep};

use super::headroom::MemoryHeadroom;

const BUSY: Failure = Failure::from_static(
    FailureKind::Busy,
    "scripts before this one took too long; it was not run, and can be sent again",
);
/// The time that a request needs besides the two runs of its slow script.
const COMMIT_TIME: Duration = Duration::from_secs(1);
/// How soon a script that has yielded to a blocked client runs again: about the time of that client's pop.
const YIELD_PAUSE: Duration = Duration::from_millis(5);
/// A trial that cannot have the full time gets 1/N of what its request has left: the script runs again, and then each
/// replica applies its writes.
const SHORT_TRIAL_DIVISOR: u32 = 4;
/// How many killed scripts a node remembers. Each matters only until its request's deadline.
const KILLED_SCRIPTS_MAX: usize = 256;

/// A node's limits on scripts, and its slow scripts that are running. Clones share state.
#[derive(Clone, Debug, Default)]
pub struct ScriptRunner {
    limits: ScriptLimits,
    headroom: MemoryHeadroom,
    host: Arc<ScriptHost>,
    running: Arc<RunningScripts>,
    kills: Arc<Mutex<ScriptKills>>,
}

/// Scripts by their [ids](steadfast_state::commands::script::ScriptScratchKeyspace::script_id).
#[derive(Debug, Default)]
struct ScriptKills {
    /// For each script that has outlasted its brief run, what kills it.
    killable: Vec<(u64, Weak<ScriptInterrupt>)>,
    /// The scripts that were last killed on any node. A request whose leader has changed is sent again.
    killed: VecDeque<u64>,
}

/// Each running script holds a clone of the reference.
#[derive(Debug, Default)]
struct RunningScripts(Arc<()>);

/// A batch as it is tried on a copy of the data, after its brief run was too short.
#[derive(Debug)]
pub(crate) struct ScriptTrial {
    pub(crate) batch: WriteRequest,
    pub(crate) control: TrialControl,
}

/// What ends the scripts of a trial early. Clones share state.
#[derive(Clone, Debug)]
pub(crate) struct TrialControl {
    /// The trial's time, if the request's deadline leaves less than the full time.
    short_time: Option<Duration>,
    interrupt: Arc<ScriptInterrupt>,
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
    pub(crate) fn new(limits: ScriptLimits, headroom: MemoryHeadroom, mut host: ScriptHost) -> Self {
        host.has_room_for = Box::new(move |bytes| headroom.has_room_or_asks(bytes));
        Self { limits, headroom, host: host.into(), ..Self::default() }
    }

    pub fn host(&self) -> &Arc<ScriptHost> {
        &self.host
    }

    /// Returns for how long the scripts of one entry may run, on a machine that gives them half of a core.
    pub(super) fn entry_time_max(&self) -> Duration {
        2 * (limits::SCRIPTS_TIME_MAX + self.limits.time_max)
    }

    /// Returns what runs the scripts of one entry or commit, on the calling thread. They share a budget of time.
    pub(crate) fn for_batch(&self, trial: Option<TrialControl>) -> Box<ScriptRunnerFn<'static>> {
        let runner = self.clone();
        let mut budget = CpuTimeBudget::start_immediately(limits::SCRIPTS_TIME_MAX);
        Box::new(move |script, mut stage| {
            if budget.is_exhausted() {
                return (Err(BUSY), stage);
            }
            let interrupt = match &trial {
                Some(trial) => Some(Arc::clone(&trial.interrupt)),
                None => (!stage.has_brief_time_limit()).then(Arc::default),
            };
            if !runner.admit(stage.script_id, interrupt.as_ref()) {
                return (Err(KILLED), stage);
            }
            let limits = runner.limits;
            let running = Arc::clone(&runner.running.0);
            // The runner's own reference leaves a share to all else that the node does.
            let share_bytes = runner.headroom.script_bytes_max(Arc::strong_count(&running));
            let short_time = trial.as_ref().and_then(|trial| trial.short_time);
            stage.set_script_limits(ScriptLimits {
                brief_time_max: short_time.map_or(limits.brief_time_max, |time| time.min(limits.time_max)),
                bytes_max: limits.bytes_max.min(share_bytes),
                ..limits
            });
            stage.set_host(&runner.host);
            let (result, stage) = steadfast_lua::run_interruptible_script(script, stage, interrupt);
            let is_limit = |why: &Failure| matches!(why.kind(), FailureKind::Limit | FailureKind::OutOfMemory);
            if share_bytes < limits.bytes_max && result.as_ref().is_err_and(is_limit) && !stage.must_run_again() {
                // It may have failed for lack of room, which a cache can make for the next attempt.
                runner.headroom.ask_for_room(2 * limits.bytes_max as u64);
            }
            (result, stage)
        })
    }

    /// Ends the scripts that have outlasted their brief run. Returns their ids.
    pub fn kill_slow_scripts(&self) -> Vec<u64> {
        let mut kills = self.kills.lock();
        let killed = kills.killable.iter().filter(|(_, interrupt)| interrupt.upgrade().is_some_and(|it| it.kill()));
        let ids: Vec<_> = killed.map(|(id, _)| *id).collect();
        kills.remember(&ids);
        ids
    }

    /// Ends these scripts, which another node has killed, and keeps them from starting here.
    pub fn kill_scripts(&self, ids: &[u64]) {
        let mut kills = self.kills.lock();
        for interrupt in kills.killable.iter().filter(|(id, _)| ids.contains(id)).filter_map(|(_, it)| it.upgrade()) {
            interrupt.kill();
        }
        kills.remember(ids);
    }

    /// Plans the trial of a batch. Unless the batch runs only there, the trial is no transaction, whose one reply would
    /// not say which script failed.
    pub(crate) fn trial_of(&self, batch: &WriteRequest, deadline: Instant) -> ScriptTrial {
        let (mut batch, is_answer) = (batch.clone(), batch.can_run_on_views());
        let options = batch.batch_options_mut().expect("scripts go in batches");
        let time_max = self.limits.time_max;
        let left = deadline.duration_since(Instant::now());
        let is_short = left < 2 * time_max + COMMIT_TIME;
        options.script_time = if is_short { ScriptTimeLimit::Brief } else { ScriptTimeLimit::Full };
        options.is_transaction &= is_answer;
        let short_time = is_short.then(|| left / SHORT_TRIAL_DIVISOR);
        // A trial can be killed while it waits for its shards. That counts for its first call.
        let interrupt = Arc::default();
        self.kills.lock().register(options.seed, &interrupt);
        ScriptTrial { batch, control: TrialControl { short_time, interrupt } }
    }

    /// Returns whether a script may start, and lets a kill reach it through `interrupt`.
    fn admit(&self, id: u64, interrupt: Option<&Arc<ScriptInterrupt>>) -> bool {
        let mut kills = self.kills.lock();
        if let Some(interrupt) = interrupt {
            kills.register(id, interrupt);
        }
        !kills.killed.contains(&id)
    }
}

impl ScriptKills {
    /// Notes which script `interrupt` ends from now on: the scripts of a trial share one. Those that follow a kill in
    /// the same trial are not what was killed.
    fn register(&mut self, id: u64, interrupt: &Arc<ScriptInterrupt>) {
        if !interrupt.is_killed() {
            let interrupt = Arc::downgrade(interrupt);
            self.killable.retain(|(_, other)| 0 < other.strong_count() && !other.ptr_eq(&interrupt));
            self.killable.push((id, interrupt));
        }
    }

    fn remember(&mut self, ids: &[u64]) {
        for id in ids {
            if !self.killed.contains(id) {
                self.killed.push_front(*id);
            }
        }
        self.killed.truncate(KILLED_SCRIPTS_MAX);
    }
}

impl TrialControl {
    /// Waits for a trial. A short one ends by the wall clock, as its request does, however little CPU time it has had.
    ///
    /// `None`: this node was `deposed`, which ends the trial too. The request goes to the next leader, and a
    /// `SCRIPT KILL` that hit the trial here would report a script as ended that is about to run there. A trial
    /// that was killed before has its result.
    pub(crate) async fn supervise<T>(
        self,
        trial: impl Future<Output = T>,
        deposed: impl Future<Output = ()>,
    ) -> Option<T> {
        let (mut trial, mut is_leader) = (pin!(trial), true);
        tokio::select! {
            biased;
            result = &mut trial => return Some(result),
            () = deposed => is_leader = false,
            () = sleep(self.short_time.unwrap_or_default()), if self.short_time.is_some() => {}
        }
        self.interrupt.expire();
        let outcome = trial.await;
        (is_leader || self.interrupt.is_killed()).then_some(outcome)
    }
}

/// Pauses a batch whose script would take the item of a blocked client. Returns the milliseconds since it `arrived`.
pub(crate) async fn yield_to_blocked_clients(arrived: Instant) -> u16 {
    sleep(YIELD_PAUSE).await;
    arrived.elapsed().as_millis().try_into().unwrap_or(u16::MAX)
}

/// Returns the answer to a batch of which a kill in its trial has left nothing to do. It needs no entry.
fn answer_if_killed(batch: &WriteRequest, result: &WriteResult) -> Option<WriteResult> {
    let options = batch.batch_options()?;
    let position = result.call_replies().position(|output| output.failure().is_some_and(|why| *why == KILLED))?;
    if options.is_transaction {
        Some(WriteResult::Undone(batch.undone_at(position, &KILLED)))
    } else {
        (result.results().len() == 1).then(|| result.clone())
    }
}

impl TrialVerdict {
    /// Judges the trial of `batch`. It has no `result` if the shard's state refused the batch.
    pub(crate) fn of(batch: &WriteRequest, result: Option<WriteResult>) -> Self {
        if let Some(answer) = result.as_ref().and_then(|result| answer_if_killed(batch, result)) {
            return Self::Answer(answer);
        }
        match result {
            Some(result) if result.was_undone_by(FailureKind::Slow) || result == WriteResult::Undone(OVER_BUDGET) => {
                Self::Answer(result)
            }
            Some(result) if batch.can_run_on_views() && !result.was_undone_by(FailureKind::Locked) => {
                Self::Answer(result)
            }
            result => {
                let failed =
                    result.iter().flat_map(WriteResult::call_replies).enumerate().filter_map(|(at, output)| {
                        let why = output.failure()?;
                        matches!(why.kind(), FailureKind::ScriptTimeout | FailureKind::Busy).then(|| (at, why.clone()))
                    });
                Self::Run(ScriptTimeLimit::AfterTrial(Arc::new(failed.collect())))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use steadfast_state::commands::CommandSpec;
    use steadfast_state::commands::script::ScriptScratchKeyspace;
    use steadfast_state::entry::call::{RedisCall, RedisReply};
    use steadfast_state::entry::reply::KeyCommandResult;
    use steadfast_state::entry::request::BatchExecutionContext;
    use steadfast_state::keyspace::Keyspace;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Supervises a trial that gets no CPU time, and would end after a minute. Returns whether it was interrupted,
    /// and the seconds that it took.
    async fn starve(short_time: Option<Duration>, deposed: impl Future<Output = ()>) -> (Option<bool>, u64) {
        let (started, interrupt) = (Instant::now(), Arc::<ScriptInterrupt>::default());
        let trial = async {
            while !interrupt.is_raised() && started.elapsed() < 60 * SECOND {
                sleep(SECOND / 100).await;
            }
            interrupt.is_raised()
        };
        let control = TrialControl { short_time, interrupt: Arc::clone(&interrupt) };
        (control.supervise(trial, deposed).await, started.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_short_trial_ends_by_the_wall_clock() {
        assert_eq!(starve(Some(SECOND), pending()).await, (Some(true), 1));
        assert_eq!(starve(None, pending()).await, (Some(false), 60));
    }

    #[tokio::test(start_paused = true)]
    async fn trial_ends_without_a_result_when_its_leader_is_deposed() {
        assert_eq!(starve(None, sleep(2 * SECOND)).await, (None, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn killed_trial_keeps_its_result_when_its_leader_is_deposed() {
        let control = TrialControl { short_time: None, interrupt: Arc::default() };
        assert!(control.interrupt.kill());
        assert_eq!(control.supervise(sleep(SECOND), ready(())).await, Some(()));
    }

    /// Returns the result of an attempt of the batch's first script.
    fn run_first_script(runner: &ScriptRunner, batch: &WriteRequest) -> Result<RedisReply, Failure> {
        let stage = ScriptScratchKeyspace::new(Keyspace::default(), batch.batch_options().unwrap());
        let (script, mut run) = (batch.calls().next().unwrap().as_script().unwrap(), runner.for_batch(None));
        run(&script, stage).0
    }

    fn script_batch(seed: u64) -> WriteRequest {
        let (eval, _) = CommandSpec::by_name(b"EVAL").unwrap();
        let options = BatchExecutionContext {
            release: steadfast_codec::types::ReleaseVersion::LATEST,
            seed,
            ..Default::default()
        };
        WriteRequest::batch(Vec::new(), [RedisCall::new(eval, vec!["return 1".into(), "0".into()])], options)
    }

    #[tokio::test(start_paused = true)]
    async fn killed_script_does_not_start_again_when_its_request_is_resent() {
        let (runner, killed) = (ScriptRunner::default(), script_batch(100));
        let trial = runner.trial_of(&killed, Instant::now() + SECOND);
        runner.kill_slow_scripts();
        drop(trial);
        assert_eq!(run_first_script(&runner, &killed), Err(KILLED));
        assert_ne!(run_first_script(&runner, &script_batch(200)), Err(KILLED), "another request has the same text");
    }

    #[tokio::test(start_paused = true)]
    async fn kill_reaches_the_next_leader_before_or_after_the_request() {
        let ([first, next], batch) = ([(); 2].map(|()| ScriptRunner::default()), script_batch(100));
        let trials = [&first, &next].map(|runner| runner.trial_of(&batch, Instant::now() + SECOND));
        let other = next.trial_of(&script_batch(200), Instant::now() + SECOND);
        next.kill_scripts(&first.kill_slow_scripts());
        assert!(trials.iter().all(|trial| trial.control.interrupt.is_killed()) && !other.control.interrupt.is_killed());
        assert_eq!(run_first_script(&next, &batch), Err(KILLED));
    }

    #[test]
    fn killed_script_is_answered_without_an_entry() {
        let (eval, _) = CommandSpec::by_name(b"EVAL").unwrap();
        let killed = WriteResult::executed([KeyCommandResult::Output(KILLED.into())]);
        for (is_transaction, expected) in [(false, killed.clone()), (true, WriteResult::Undone(KILLED))] {
            let call = RedisCall::new(eval, vec!["while true do end".into(), "0".into()]);
            let options = BatchExecutionContext {
                release: steadfast_codec::types::ReleaseVersion::LATEST,
                is_transaction,
                ..Default::default()
            };
            let verdict = TrialVerdict::of(&WriteRequest::batch(Vec::new(), [call], options), Some(killed.clone()));
            assert!(matches!(&verdict, TrialVerdict::Answer(answer) if *answer == expected), "{verdict:?}");
        }
    }
}
