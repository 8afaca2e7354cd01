//! The cut-over from a Redis to the cluster that follows it. It runs on a thread of its own, beside a replicator.
//!
//! ```text
//!   compare all keys, and again those that differed      writers go on
//!   wait until the consumers of queues have no job       writers go on; if they keep some, it is refused
//!   pause | catch up | compare the rest, and the counts  writers wait; a failure only ends the pause
//!   ban writes | catch up | take the checkpoint          neither side takes writes
//!   open the cluster | save the ban | switch | disconnect the clients | end the pause
//! ```
//!
//! Only the [write ban](super::control) keeps writes from being lost, and nothing here lifts it. So both sides never
//! take writes at once, wherever the process is killed. A repeat goes on from the last line if it finds the checkpoint
//! taken.

#![expect(clippy::disallowed_methods, reason = "a real Redis lives in real time, and this thread may block")]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use steadfast_backup::checkpoint::{Checkpoint, MasterPosition, Position};
use steadfast_cli::command::CliError;
use steadfast_cli::output::backup::BackupOutput;
use steadfast_cli::output::escape::escape_line;
use steadfast_client::api::units::{duration_to_ms, format_size};
use steadfast_client::exit::Exit;
use steadfast_codec::CollectMap;
use steadfast_codec::types::{Database, Key};
use steadfast_service::admin::follow::FollowRequest;
use tokio::runtime::Handle;

use super::compare::{Comparison, calls_that_repair, scan};
use super::consumers::{ConsumerWatch, RECORDING_TIME, RiskToJobs};
use super::control::{Pause, SourceServer, WITHOUT_CUT_OVER, WRITE_BAN_SETTING};
use super::move_check::{REPLICAS, RESTART, RESTART_ADVICE};
use super::session::replace_libraries;
use super::source::{Info, Master, RedisSource};
use crate::environment::say;
use crate::follow::replayer::Ending;
use crate::load::cluster::TargetCluster;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(300);
/// Writers are paused only once the replicator has caught up this quickly.
const QUICK_CATCH_UP: Duration = Duration::from_millis(300);
/// For how long the cut-over waits for that.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(120);
/// The longest that writers wait until the cluster is open.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// How often keys that differ are compared again, before the pause and in it. A key may be changing, or expiring.
const ROUNDS: usize = 3;
/// More differing keys than this are no matter of timing.
const DIFFERING_KEYS_MAX: usize = 500_000;
/// For how long the cut-over waits for a moment at which no consumer has a job.
const CONSUMER_WAIT_MAX: Duration = RECORDING_TIME.saturating_mul(2);
/// How long the pause still lasts at least, once the consumers have been checked for the last time.
const BANNING_TIME: Duration = Duration::from_millis(250);
/// What is assumed of Sentinels that the URL does not name.
const UNKNOWN_DOWN_AFTER: Duration = Duration::from_secs(2);
/// A replicator that writes no checkpoint for so long has ended.
const SILENCE_MAX: Duration = Duration::from_secs(15);
const COPY_ANEW: &str = "repeat the command; keys that stay different take `steadfast follow URL --from-start`";

pub(super) struct CutOver {
    /// The source, as the operator has named it.
    pub(super) name: String,
    pub(super) source: RedisSource,
    pub(super) cluster: TargetCluster,
    pub(super) runtime: Handle,
    /// A shell command that points clients at the cluster.
    pub(super) switch: Option<String>,
    pub(super) quiet: bool,
    pub(super) write_ban: u32,
    /// Whether an earlier cut-over has banned a master's writes.
    pub(super) had_write_ban: bool,
    /// Whether to refuse rather than risk a job that a consumer has popped.
    pub(super) spares_jobs: bool,
    /// The topics of the gaps that the operator has accepted.
    pub(super) accepted_gaps: Vec<String>,
    /// Set once this process's replicator has failed.
    pub(super) is_cancelled: Arc<AtomicBool>,
}

struct ConnectedMaster {
    master: Master,
    server: SourceServer,
    replicas: Vec<SourceServer>,
    /// The keys that have not yet been found equal.
    differing: Vec<Key>,
    /// The value that the source had for [`WRITE_BAN_SETTING`].
    replicas_wanted: String,
    /// `None`: the master is not known to have consumers of queues.
    consumers: Option<ConsumerWatch>,
}

/// A reason to refuse the cut-over that has advice of its own.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
struct AdvisedRefusal {
    why: String,
    advice: String,
}

impl CutOver {
    pub(super) fn run(mut self) -> Result<BackupOutput, CliError> {
        let had_write_ban = self.had_write_ban;
        let failed = |error: io::Error| if had_write_ban { interrupted(&error, "0") } else { refused(&error) };
        self.wait_for_whole_copy().map_err(failed)?;
        let mut masters = self.connect().map_err(failed)?;
        let mut comparison = self.compare_while_written(&mut masters).map_err(failed)?;
        // A source that refuses writes already gains nothing by a refusal.
        if !had_write_ban {
            self.check_room().map_err(failed)?;
            self.save_settings(&mut masters).map_err(failed)?;
        }
        let sentinels_limit = self.pause_limit_of_sentinels(&mut masters).map_err(failed)?;
        let limit = sentinels_limit.unwrap_or(PAUSE_MAX).min(PAUSE_MAX);
        self.check_masters_are(&masters).map_err(failed)?;

        let (pause, paused_at) = self.pause_between_jobs(&mut masters, limit).map_err(failed)?;
        let compared = self.compare_while_paused(&mut comparison, &mut masters, paused_at, limit);
        compared.map_err(|error| failed(if limit < paused_at.elapsed() { pause_too_short(limit) } else { error }))?;
        self.check_no_job_was_taken(&mut masters).map_err(failed)?;
        self.hand_over(&mut masters).map_err(|error| interrupted(&error, &masters[0].replicas_wanted))?;
        if sentinels_limit.is_none() {
            pause.keep_until_dropped();
        }
        self.move_clients(&mut masters)?;
        drop(pause);
        // The pause's own connections are among those that were closed. If this fails too, its lease ends.
        masters.iter_mut().for_each(|master| drop(master.server.ask(&["CLIENT", "UNPAUSE"])));
        Ok(self.opened(paused_at.elapsed().min(sentinels_limit.map_or(Duration::MAX, |_| limit))))
    }

    /// Ends a cut-over that has banned the source's writes and taken the checkpoint.
    pub(super) fn finish_interrupted(mut self) -> Result<BackupOutput, CliError> {
        let mut masters = self.connect().map_err(|error| interrupted(&error, "0"))?;
        self.runtime.block_on(self.cluster.end(0)).map_err(|error| interrupted(&error, "0"))?;
        self.move_clients(&mut masters)?;
        Ok(self.opened(Duration::ZERO))
    }

    fn opened(self, paused: Duration) -> BackupOutput {
        BackupOutput::Opened { source: self.name, as_of_ms: None, paused_ms: Some(duration_to_ms(paused)) }
    }

    /// Turns a failure into a refusal, unless its gap is accepted. Returns whether there was none.
    fn refuse_unless_accepted(&self, done: io::Result<()>, gap: &str, effect: &str, advice: &str) -> io::Result<bool> {
        let Err(error) = done else { return Ok(true) };
        if self.accepted_gaps.iter().any(|it| it.eq_ignore_ascii_case(gap)) {
            return Ok(false);
        }
        let (why, advice) = (format!("{effect}: {error}"), format!("{advice}, and add --accept {gap}"));
        Err(io::Error::other(AdvisedRefusal { why, advice }))
    }

    fn judge_replica(&self, done: io::Result<()>) -> io::Result<bool> {
        let effect = "a replica would take writes if it became a master";
        self.refuse_unless_accepted(done, REPLICAS, effect, "stop that replica, now or after the cut-over")
    }

    fn save_settings(&self, masters: &mut [ConnectedMaster]) -> io::Result<()> {
        let effect = "Redis would take writes again after a restart";
        for master in masters {
            for server in [&mut master.server].into_iter().chain(&mut master.replicas) {
                self.refuse_unless_accepted(server.save_settings(), RESTART, effect, RESTART_ADVICE)?;
            }
        }
        Ok(())
    }

    fn check_not_cancelled(&self) -> io::Result<()> {
        if self.is_cancelled.load(Relaxed) { Err(io::Error::other("the replicator has stopped")) } else { Ok(()) }
    }

    fn checkpoint(&self) -> io::Result<Option<Checkpoint>> {
        self.check_not_cancelled()?;
        self.runtime.block_on(self.cluster.checkpoint()).map_err(io::Error::other)
    }

    fn say(&self, text: &str) {
        if !self.quiet {
            say(text);
        }
    }

    fn positions(&self) -> io::Result<Vec<MasterPosition>> {
        let checkpoint = self.checkpoint()?;
        Ok(if let Some(Position::Redis(masters)) = checkpoint.map(|it| it.position) { masters } else { Vec::new() })
    }

    fn wait_for_whole_copy(&self) -> io::Result<()> {
        let (mut sequence, mut heard_at) = (None, Instant::now());
        self.say("waiting for the replicator to catch up");
        loop {
            let checkpoint = self.checkpoint()?;
            match checkpoint.as_ref().map(|it| &it.position) {
                Some(Position::Redis(masters)) if masters.iter().all(|it| it.stream.is_some()) => return Ok(()),
                _ if sequence != checkpoint.as_ref().map(|it| it.sequence) => {
                    (sequence, heard_at) = (checkpoint.map(|it| it.sequence), Instant::now());
                }
                _ if SILENCE_MAX < heard_at.elapsed() => return Err(io::Error::other("the replicator has stopped")),
                _ => std::thread::sleep(20 * POLL_INTERVAL),
            }
        }
    }

    fn connect(&mut self) -> io::Result<Vec<ConnectedMaster>> {
        let masters = self.source.masters()?;
        let connect_to = |master: Master| {
            let mut server = SourceServer::new(master.url.clone());
            let info = server.info("default")?;
            if let Some((host, port)) =
                info.get("master_host").zip(info.get("master_port").and_then(|it| it.parse().ok()))
            {
                let (name, own) = (&master.url.name, master.url.at(host, port).name);
                return Err(io::Error::other(format!(
                    "{name} is a replica, and cannot stop the writers: name its master, {own}"
                )));
            }
            if info.version() < [6, 2, 7] && info.number("number_of_cached_scripts") != Some(0) {
                return Err(io::Error::other(format!(
                    "{} runs scripts, whose writes nothing stops before Redis 6.2.7: {WITHOUT_CUT_OVER}",
                    master.url.name
                )));
            }
            let replicas_wanted = server.check_can_ban_writes().map_err(|error| {
                let is_refusal = error.kind() == io::ErrorKind::PermissionDenied;
                if is_refusal {
                    io::Error::other(format!("{error}; if that cannot be allowed, {WITHOUT_CUT_OVER}"))
                } else {
                    error
                }
            })?;
            let mut replicas = Vec::new();
            for mut replica in server.replicas()? {
                if self.judge_replica(replica.check_replicates(&info))? {
                    replicas.push(replica);
                }
            }
            Ok(ConnectedMaster { master, server, replicas, differing: Vec::new(), replicas_wanted, consumers: None })
        };
        masters.into_iter().map(connect_to).collect()
    }

    /// A cluster that follows a cache borrows memory for any keys. Once it is open, it does only for those that it may evict.
    fn check_room(&self) -> io::Result<()> {
        let nodes = self.runtime.block_on(self.cluster.memory_parts()).map_err(io::Error::other)?;
        let Some(full) = nodes.iter().find(|it| it.own_bytes < it.unevictable_bytes) else { return Ok(()) };
        Err(io::Error::other(format!(
            "{} would refuse writes, since its memory_max is {}, and it has {} of keys that the eviction policy must \
             keep; give the nodes more memory, or those keys a TTL",
            full.node,
            format_size(full.own_bytes),
            format_size(full.unevictable_bytes)
        )))
    }

    fn check_masters_are(&mut self, masters: &[ConnectedMaster]) -> io::Result<()> {
        if !self.source.masters()?.iter().eq(masters.iter().map(|it| &it.master)) {
            return Err(io::Error::other("the source's masters have changed"));
        }
        Ok(())
    }

    /// A paused master holds back the Sentinels' messages, and their pings behind those.
    fn pause_limit_of_sentinels(&self, masters: &mut [ConnectedMaster]) -> io::Result<Option<Duration>> {
        let down_after = self.source.down_after().or(masters[0].server.has_sentinels()?.then_some(UNKNOWN_DOWN_AFTER));
        Ok(down_after.map(|it| it / 2))
    }

    /// Pauses the writers at a moment when no [consumer](super::consumers) has a job, and returns since when.
    fn pause_between_jobs(&self, masters: &mut [ConnectedMaster], limit: Duration) -> io::Result<(Pause, Instant)> {
        let deadline = Instant::now() + CONSUMER_WAIT_MAX;
        let mut risk = self.find_risk_to_jobs(masters)?;
        if risk.is_some() {
            self.say(&format!("watching the consumers of queues for at least {} s", RECORDING_TIME.as_secs()));
        }
        loop {
            if risk.is_none() {
                self.say("pausing the writers");
                let paused = pause_all(masters, limit)?;
                risk = self.find_risk_to_jobs(masters)?;
                if risk.is_none() {
                    return Ok(paused);
                }
            }
            if let Some(risk) = risk.filter(|_| deadline <= Instant::now()) {
                return Err(job_at_risk(risk));
            }
            self.check_not_cancelled()?;
            std::thread::sleep(20 * POLL_INTERVAL);
            risk = self.find_risk_to_jobs(masters)?;
        }
    }

    /// Returns why a job may be lost if the masters took no more writes.
    fn find_risk_to_jobs(&self, masters: &mut [ConnectedMaster]) -> io::Result<Option<RiskToJobs>> {
        if !self.spares_jobs {
            return Ok(None);
        }
        let mut risk = None;
        for (index, ConnectedMaster { master, server, consumers, .. }) in masters.iter_mut().enumerate() {
            if consumers.is_none() {
                *consumers = ConsumerWatch::start(&self.source, (index, &*master), server)?;
            }
            if let Some(watch) = consumers {
                risk = risk.or(watch.find_risk(server)?);
            }
        }
        Ok(risk)
    }

    /// Ends the watch of the consumers. The pause may have ended early, and let one take a job.
    fn check_no_job_was_taken(&self, masters: &mut [ConnectedMaster]) -> io::Result<()> {
        for master in masters.iter_mut().filter(|it| it.consumers.is_some()) {
            master.server.pause_until(Some(Instant::now() + BANNING_TIME))?;
        }
        let risk = self.find_risk_to_jobs(masters)?;
        for master in masters {
            master.consumers = None;
        }
        risk.map_or(Ok(()), |risk| Err(job_at_risk(risk)))
    }

    /// Waits until the cluster has all that the masters have done so far.
    fn catch_up(&self, masters: &mut [ConnectedMaster], deadline: Instant) -> io::Result<()> {
        let infos: Vec<_> = masters.iter_mut().map(|it| it.server.info("replication")).collect::<io::Result<_>>()?;
        let has_reached = |positions: &[MasterPosition], (master, info): (&ConnectedMaster, &Info)| {
            let stream = positions.iter().find(|it| it.slots == master.master.slots).and_then(|it| it.stream.as_ref());
            stream.is_some_and(|it| {
                info.has_history(&it.replication_id, it.offset)
                    && info.number("master_repl_offset").is_some_and(|offset| offset <= it.offset)
            })
        };
        loop {
            let positions = self.positions()?;
            if masters.iter().zip(&infos).all(|it| has_reached(&positions, it)) {
                return Ok(());
            }
            if deadline <= Instant::now() {
                return Err(io::Error::other(
                    "the replicator has not caught up with this source; does it follow another?",
                ));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn compare_while_written(&self, masters: &mut [ConnectedMaster]) -> io::Result<Comparison> {
        let mut comparison =
            Comparison { cluster: self.cluster.clone(), runtime: self.runtime.clone(), large_keys: BTreeSet::new() };
        self.catch_up(masters, Instant::now() + CATCH_UP_TIME_MAX)?;
        self.say("comparing all keys");
        let count =
            masters.iter_mut().map(|master| self.compare_all(&mut comparison, master)).sum::<io::Result<usize>>()?;
        for _ in 0..ROUNDS {
            self.catch_up(masters, Instant::now() + CATCH_UP_TIME_MAX)?;
            compare_again(&mut comparison, masters)?;
        }
        if let large @ 1.. = comparison.large_keys.len() {
            self.say(&format!(
                "to spare the source, its {large} largest keys were compared only by type, length and expiry time"
            ));
        }
        let left: usize = masters.iter().map(|it| it.differing.len()).sum();
        self.say(&format!("compared {count} keys, of which {left} keep changing"));
        let deadline = Instant::now() + CATCH_UP_TIME_MAX;
        loop {
            let started = Instant::now();
            self.catch_up(masters, deadline)?;
            if started.elapsed() <= QUICK_CATCH_UP {
                return Ok(comparison);
            }
        }
    }

    /// Returns how many keys the master has.
    fn compare_all(&self, comparison: &mut Comparison, master: &mut ConnectedMaster) -> io::Result<usize> {
        let mut count = 0;
        let keyspace = master.server.info("keyspace")?;
        for db in keyspace.key_counts().filter_map(|(db, _)| Database::new(db.try_into().ok()?)) {
            let mut cursor = Some("0".to_owned());
            while let Some(from) = cursor {
                self.check_not_cancelled()?;
                let keys;
                (keys, cursor) = scan(&mut master.server, db, &from)?;
                count += keys.len();
                master.differing.extend(comparison.differing(&mut master.server, keys)?);
                if DIFFERING_KEYS_MAX < master.differing.len() {
                    return Err(differences_error(master.differing.iter()));
                }
            }
        }
        Ok(count)
    }

    fn compare_while_paused(
        &self,
        comparison: &mut Comparison,
        masters: &mut [ConnectedMaster],
        paused_at: Instant,
        limit: Duration,
    ) -> io::Result<()> {
        self.catch_up(masters, paused_at + PAUSE_MAX)?;
        (0..ROUNDS).try_for_each(|_| compare_again(comparison, masters))?;
        if masters.iter().any(|it| !it.differing.is_empty()) {
            self.repair(masters, paused_at + limit)?;
            // If the pause has ended early, the replicator may bring a change that a repair has included.
            self.catch_up(masters, paused_at + PAUSE_MAX)?;
            compare_again(comparison, masters)?;
        }
        if masters.iter().any(|it| !it.differing.is_empty()) {
            return Err(differences_error(masters.iter().flat_map(|it| &it.differing)));
        }
        self.compare_counts(masters)?;
        // An administrator may have changed the cluster's.
        let dump = masters[0].server.exchange(|connection| connection.ask(&[b"FUNCTION", b"DUMP"]))?;
        self.runtime
            .block_on(replace_libraries(&self.cluster, dump))
            .map_err(|error| io::Error::other(error.to_string()))
    }

    /// Copies the differing keys anew, up to the first that [cannot be](calls_that_repair). Only in the pause does a key
    /// differ for another reason than a change that is on its way.
    fn repair(&self, masters: &mut [ConnectedMaster], pause_end: Instant) -> io::Result<()> {
        let mut repaired = Vec::new();
        'all: for ConnectedMaster { server, differing, .. } in masters {
            for key in &*differing {
                let Some(calls) = calls_that_repair(server, key)?.filter(|_| Instant::now() < pause_end) else {
                    break 'all;
                };
                self.runtime.block_on(self.cluster.ask(&FollowRequest::Replay(calls))).map_err(io::Error::other)?;
                repaired.push(key.clone());
            }
        }
        if !repaired.is_empty() {
            say(&format!("warning: {}; they were copied anew", differences_error(repaired.iter())));
        }
        Ok(())
    }

    /// Finds the keys that only the cluster has. Both sides count a key until the source has removed it.
    fn compare_counts(&self, masters: &mut [ConnectedMaster]) -> io::Result<()> {
        let mut theirs = BTreeMap::<_, u64>::new();
        for master in masters {
            master.server.info("keyspace")?.key_counts().for_each(|(db, keys)| *theirs.entry(db).or_default() += keys);
        }
        let counts = self.runtime.block_on(self.cluster.count_keys()).map_err(io::Error::other)?;
        let ours: BTreeMap<_, _> = (0..).zip(counts).filter(|(_, keys)| 0 < *keys).collect_map();
        theirs.retain(|_, keys| 0 < *keys);
        if ours != theirs {
            let why = format!("by database, the source has {theirs:?} keys, and the cluster {ours:?}");
            return Err(io::Error::other(AdvisedRefusal { why, advice: COPY_ANEW.to_owned() }));
        }
        Ok(())
    }

    /// Closes the source to writes, and opens the cluster.
    fn hand_over(&mut self, masters: &mut [ConnectedMaster]) -> io::Result<()> {
        masters.iter_mut().try_for_each(|master| master.server.ban_writes(self.write_ban))?;
        for replica in masters.iter_mut().flat_map(|master| &mut master.replicas) {
            self.judge_replica(replica.ban_writes(self.write_ban))?;
        }
        // The pause may have ended before that, or another server have become a master.
        self.check_masters_are(masters)?;
        self.catch_up(masters, Instant::now() + PAUSE_MAX)?;
        let take = self.cluster.take_to_end(Ending::CutOver, check_is_whole);
        self.runtime.block_on(take).map_err(|error| io::Error::other(error.to_string()))?;
        self.runtime.block_on(self.cluster.end(0)).map_err(io::Error::other)
    }

    /// Makes the ban last, runs the operator's command, and closes the source's connections, so that clients look up the
    /// address again.
    fn move_clients(&self, masters: &mut [ConnectedMaster]) -> Result<(), CliError> {
        // The clients have no store until they have moved, so a failure is told only afterwards.
        let saved = self.save_settings(masters);
        let switched = self.switch.iter().try_for_each(|command| run_switch(command, masters));
        let moved = switched.and_then(|()| {
            masters.iter_mut().try_for_each(|master| master.server.disconnect_clients())?;
            masters.iter_mut().flat_map(|master| &mut master.replicas).try_for_each(SourceServer::disconnect_clients)
        });
        moved.map_err(|error| CliError::Failed {
            what: format!("the clients may not have moved: {error}"),
            state: "the cluster has all data and takes writes, and the source refuses them".to_owned(),
            advice: "fix the cause and repeat the command, or point the clients at the cluster by hand".to_owned(),
            exit: Exit::Unexpected,
        })?;
        saved.map_err(|error| CliError::Failed {
            what: error.to_string(),
            state: "the cluster has all data and takes writes, and the source refuses them for now".to_owned(),
            advice: "run `CONFIG REWRITE` there, or see to it that Redis is not started again".to_owned(),
            exit: Exit::Unexpected,
        })
    }
}

/// A replicator with `--resync` may have begun a new copy since the cluster had caught up.
fn check_is_whole(checkpoint: Option<&Checkpoint>) -> Result<(), CliError> {
    if let Some(Position::Redis(masters)) = checkpoint.map(|it| &it.position)
        && masters.iter().any(|it| it.stream.is_none())
    {
        return Err(CliError::usage("the replicator has begun a new copy", ""));
    }
    Ok(())
}

/// Runs a command, and keeps the connections from being closed as idle, since their addresses may lead elsewhere then.
fn run_switch(command: &str, masters: &mut [ConnectedMaster]) -> io::Result<()> {
    let mut child = Command::new("sh").args(["-c", command]).stdout(io::stderr()).spawn()?;
    let mut used_at = Instant::now();
    loop {
        match child.try_wait()? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(io::Error::other(format!("the command of --switch has ended with {status}"))),
            None if used_at.elapsed() < KEEP_ALIVE_INTERVAL => std::thread::sleep(POLL_INTERVAL),
            None => {
                // A failure shows when the clients are disconnected.
                masters.iter_mut().for_each(|master| drop(master.server.ask(&["TIME"])));
                used_at = Instant::now();
            }
        }
    }
}

fn compare_again(comparison: &mut Comparison, masters: &mut [ConnectedMaster]) -> io::Result<()> {
    for ConnectedMaster { server, differing, .. } in masters {
        *differing = comparison.differing(server, std::mem::take(differing))?;
    }
    Ok(())
}

fn pause_too_short(limit: Duration) -> io::Error {
    io::Error::other(format!(
        "the last comparison has not ended within a pause of {} ms; choose a quieter time. Under Sentinel, a pause may \
         take half of down-after-milliseconds if the URL is a Sentinel's",
        limit.as_millis()
    ))
}

fn refused(why: &io::Error) -> CliError {
    let advised = why.get_ref().and_then(|it| it.downcast_ref::<AdvisedRefusal>());
    CliError::Failed {
        what: format!("the cut-over has failed: {why}"),
        state: "the source has all data and takes writes as before; the cluster keeps its copy, and takes none"
            .to_owned(),
        advice: advised.map_or("fix the cause, then repeat the command", |it| it.advice.as_str()).to_owned(),
        exit: Exit::Refused,
    }
}

fn interrupted(why: &dyn std::fmt::Display, replicas_wanted: &str) -> CliError {
    CliError::Failed {
        what: format!("the cut-over was interrupted: {why}"),
        state: "the source keeps its data and may refuse writes, and the cluster may take none yet; no write is lost"
            .to_owned(),
        advice: format!(
            "repeat the command; or, if `steadfast cluster status` says that the cluster still follows, \
             `CONFIG SET {WRITE_BAN_SETTING} {replicas_wanted}` on each master and replica opens the source again"
        ),
        exit: Exit::OutcomeUnknown,
    }
}

fn pause_all(masters: &[ConnectedMaster], limit: Duration) -> io::Result<(Pause, Instant)> {
    let paused_at = Instant::now();
    Ok((Pause::begin(masters.iter().map(|it| &it.server), paused_at + limit)?, paused_at))
}

fn job_at_risk(RiskToJobs { why, client }: RiskToJobs) -> io::Error {
    let kill = client.map(|id| format!(". If that client has no job, run `CLIENT KILL ID {id}` there"));
    io::Error::other(AdvisedRefusal {
        why: format!("{why}; the job would be lost if its consumer has yet to record it"),
        advice: format!(
            "stop the workers of queues, while the producers may go on, and repeat the command; or add \
             --ignore-consumers, if what is popped is no job or may be lost{}",
            kill.unwrap_or_default()
        ),
    })
}

fn differences_error<'a>(keys: impl Iterator<Item = &'a Key> + Clone) -> io::Error {
    let names: Vec<_> =
        keys.clone().take(5).map(|key| format!("{} (db {})", escape_line(key.as_bytes()), key.db())).collect();
    let why = format!("{} keys differ between the source and the cluster, such as {}", keys.count(), names.join(", "));
    io::Error::other(AdvisedRefusal { why, advice: COPY_ANEW.to_owned() })
}
