//! `steadfast follow`: acts as a replica of a Redis or Valkey, and replays what it gets into a cluster.
//!
//! ```text
//!   source --> link --> spool --> batches, command --> session --> the replayer
//!      `-----> preflight, move_check; cut_over, compare, consumers, control
//! ```

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use steadfast_backup::checkpoint::{Checkpoint, MasterPosition, Position};
use steadfast_cli::command::redis_source::{RedisUrl, certificate_advice};
use steadfast_cli::command::{CliError, GlobalCliOptions};
use steadfast_cli::output::CliCommandResult;
use steadfast_cli::output::backup::BackupOutput;
use steadfast_cli::output::escape::escape_line;
use steadfast_cli::output::move_check::MoveFinding;
use steadfast_client::Client;
use steadfast_client::exit::Exit;
use steadfast_state::keyspace::checkpoints::PROMOTION_CHECKPOINT;
use steadfast_sys::runtime::spawn_blocking;
use tokio::sync::oneshot;
use tokio::time::sleep;

use self::control::{SourceServer, UNNAMED_WRITE_BAN, WRITE_BAN_SETTING, write_ban_for};
use self::cut_over::CutOver;
use self::error::{FollowError, RIGHTS};
use self::move_check::{ACCEPTABLE_GAPS, SourceFacts};
use self::session::FollowSession;
use self::source::{Master, RedisSource};
use super::replayer::Replayer;
use crate::environment::{build_client, say};
use crate::load::cluster::{LoadError, TargetCluster};
use crate::namespaces::namespace_warnings;
use crate::outage::Outage;

mod batches;
mod command;
mod compare;
mod consumers;
mod control;
mod cut_over;
mod error;
mod link;
mod move_check;
mod preflight;
pub(crate) mod recorded;
mod session;
mod source;
mod spool;

pub(crate) const HELP: &str = "\
Copies a live Redis or Valkey into an empty cluster, and then each of its changes, until it is stopped.

Examples:
  steadfast follow redis://10.0.0.5:6379                  a server, a Sentinel, or any node of a Cluster
  steadfast follow 'rediss://user:password@redis1?ca=ca.pem'
  steadfast follow redis://10.0.0.5:6379 --dry-run        says what the clients would miss, and changes nothing
  steadfast follow redis://10.0.0.5:6379 --cut-over       ends the move, beside a running replicator or alone

You must be an administrator. The cluster serves reads meanwhile, and refuses writes. Each change counts
once, whichever of the replicator, the source and the nodes is killed: start it again, anywhere. The
password may be in REDISCLI_AUTH; if the Sentinels have their own, put that into the URL. The source's
RDB file, and changes that wait, are kept in TMPDIR.

A cut-over compares all keys, pauses the source's writers, catches up, makes the source refuse writes,
opens the cluster, and disconnects the source's clients. It copies lists and streams that differ anew;
if other keys differ, it only ends the pause. It is refused at each gap of --dry-run that --accept does not
name, and while a consumer of a queue may have a job that it has popped and not yet recorded. If it is
interrupted, repeat it.";

/// With `--resync`, so many copies in a row may be lost again within [`LASTING_COPY_TIME`].
const BRIEF_COPIES_MAX: u32 = 5;
const LASTING_COPY_TIME: Duration = Duration::from_secs(600);
/// For how long no slot must have moved before a Redis Cluster is copied anew, for which each master forks.
const SETTLING_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
pub struct FollowFlags {
    /// redis://HOST:PORT, optionally with USER:PASSWORD@; rediss:// with ?ca=FILE&cert=FILE; or unix:///PATH
    url: String,

    /// The master's name, if the URL is that of a Sentinel that has several
    #[arg(long, value_name = "NAME")]
    master: Option<String>,

    /// Copy a master anew whenever it cannot go on from the checkpoint, even if it has lost its data
    #[arg(long)]
    resync: bool,

    /// Disregard the checkpoint, and copy all keys anew; also into a promoted cluster that has been emptied
    #[arg(long, conflicts_with = "cut_over")]
    from_start: bool,

    /// Stop the source's writers, and open the cluster to them
    #[arg(long)]
    cut_over: bool,

    /// A shell command that points clients at the cluster, run once it takes writes and before they are disconnected
    #[arg(long, value_name = "COMMAND", requires = "cut_over", conflicts_with = "from_start")]
    switch: Option<String>,

    /// Cut over even if a job that a consumer has just popped may be lost
    #[arg(long, requires = "cut_over", conflicts_with = "from_start")]
    ignore_consumers: bool,

    /// Cut over in spite of these gaps, as --dry-run names them
    #[arg(
        long,
        value_name = "GAPS",
        value_delimiter = ',',
        value_parser = ACCEPTABLE_GAPS,
        ignore_case = true,
        requires = "cut_over",
        conflicts_with = "from_start"
    )]
    accept: Vec<String>,

    /// Only check the move: logins, TLS, eviction, notifications, room, commands, and what a cut-over needs
    #[arg(long)]
    dry_run: bool,
}

impl FollowFlags {
    pub(crate) async fn run(self, globals: &GlobalCliOptions) -> Result<CliCommandResult, CliError> {
        let url = RedisUrl::parse(&self.url)?;
        if url.database.is_some_and(|db| 0 < db) {
            return Err(CliError::usage(
                "a replicator copies all databases",
                "leave out the database, or use `steadfast import`",
            ));
        }
        let unreachable = |error| unreachable_source(&url, &error);
        let mut source = RedisSource::discover(&url, self.master.as_deref()).map_err(unreachable)?;
        let masters = source.masters().map_err(unreachable)?;
        let client = build_client(globals)?;
        let cluster = TargetCluster::new(client.clone());
        cluster.check_release().await?;
        let seen = cluster.checkpoint().await?;
        self.check_same_source(&url, &masters, seen.as_ref())?;
        let write_bans: Result<Vec<_>, _> =
            masters.iter().map(|it| SourceServer::new(it.url.clone()).write_ban()).collect();
        // A replicator that resumes waits for a master that is away.
        let write_bans = if seen.is_some() && !self.cut_over { Vec::new() } else { write_bans.map_err(unreachable)? };
        let cut_over = CutOver {
            name: url.name.clone(),
            source: source.clone(),
            cluster: cluster.clone(),
            runtime: tokio::runtime::Handle::current(),
            switch: self.switch.clone(),
            quiet: globals.quiet,
            write_ban: write_ban_for(&client.cluster_id().await?.unwrap_or_default()),
            had_write_ban: write_bans.iter().any(Option::is_some),
            // Where all writes are refused already, no consumer can record its job any more.
            spares_jobs: !self.ignore_consumers && write_bans.iter().any(Option::is_none),
            accepted_gaps: self.accept.clone(),
            is_cancelled: Arc::default(),
        };
        let is_ban_for_us = write_bans.iter().all(|it| *it == Some(cut_over.write_ban));
        if self.cut_over
            && !self.dry_run
            && is_ban_for_us
            && has_last_changes(&cluster, seen.as_ref(), &masters).await?
        {
            return on_thread(move || cut_over.finish_interrupted()).await;
        }
        // Else a restarted service would fill a cluster that serves, and happens to be empty, with old keys.
        let is_ban_for_another =
            write_bans.iter().flatten().any(|it| ![cut_over.write_ban, UNNAMED_WRITE_BAN].contains(it));
        if is_ban_for_another || seen.is_none() && cut_over.had_write_ban {
            let which = if is_ban_for_another {
                "another"
            } else if is_ban_for_us {
                "this"
            } else {
                "a"
            };
            return Err(CliError::Refused {
                what: format!("{} has been cut over to {which} cluster, and refuses writes", url.name),
                advice: format!(
                    "disable this command's service, and point any remaining clients at the cluster that has taken over. \
                     To move that Redis again, run `CONFIG SET {WRITE_BAN_SETTING} 0` and `CONFIG REWRITE` there"
                ),
            });
        }
        if self.dry_run {
            return self.dry_run(&client, &url, &masters, seen.is_some()).await;
        }
        self.check_before_start(&client, &masters, seen.as_ref(), &cut_over).await?;
        let (on_attached, attached) = oneshot::channel();
        let follow = self.follow((&url, source, masters), (cluster.clone(), seen.as_ref()), on_attached, globals.quiet);
        if !self.cut_over {
            return Box::pin(follow).await.map(CliCommandResult::Backup);
        }
        let is_followed = match &seen {
            Some(seen) => !seen.is_ending && cluster.has_live_replicator(seen).await?,
            None => false,
        };
        let mut follow = Box::pin(follow);
        if !is_followed {
            // Until it has the checkpoint, the replicator would take the cut-over for a rival, and end the process.
            tokio::select! {
                biased;
                ended = &mut follow => return ended.map(CliCommandResult::Backup),
                _ = attached => {}
            }
        }
        let is_cancelled = Arc::clone(&cut_over.is_cancelled);
        let mut done = pin!(on_thread(move || cut_over.run()));
        let cause = tokio::select! {
            biased;
            done = &mut done => return done,
            Err(cause) = follow, if !is_followed => cause,
        };
        // The cut-over knows in which state it leaves the source.
        is_cancelled.store(true, Relaxed);
        match done.await {
            Err(error) if error.exit_code() == Exit::Refused => Err(cause),
            done => done.inspect_err(|_| say(&cause.to_text())),
        }
    }

    async fn check_before_start(
        &self,
        client: &Client,
        masters: &[Master],
        seen: Option<&Checkpoint>,
        cut_over: &CutOver,
    ) -> Result<(), CliError> {
        let is_new_cut_over = self.cut_over && !cut_over.had_write_ban;
        for master in masters {
            preflight::check_master(&master.url, !cut_over.quiet && !self.cut_over)?
                .iter()
                .for_each(|warning| say(warning));
        }
        if let Some(MoveFinding { what, next: Some(advice), .. }) = self.check_switch()?.filter(|_| is_new_cut_over) {
            return Err(CliError::Refused { what, advice });
        }
        // A replicator that resumes must hurry, before the source forgets its changes.
        if is_new_cut_over {
            self.refuse_gaps(&compare(client, masters).await?)?;
        } else if seen.is_none() {
            match compare(client, masters).await {
                Ok(findings) => findings.iter().filter_map(MoveFinding::as_warning).for_each(|warning| say(&warning)),
                Err(error) => say(&format!("warning: the move cannot be checked: {error}")),
            }
        }
        if self.cut_over {
            namespace_warnings(client, b"", false).await?.iter().for_each(|warning| say(warning));
        }
        Ok(())
    }

    /// The gaps that cannot be accepted stop the cut-over by themselves.
    fn refuse_gaps(&self, findings: &[MoveFinding]) -> Result<(), CliError> {
        let is_accepted = |topic: &str| self.accept.iter().any(|it| it.eq_ignore_ascii_case(topic));
        let gaps = findings.iter().filter(|it| it.is_gap() && ACCEPTABLE_GAPS.contains(&it.topic()));
        let gaps = Vec::from_iter(gaps.filter(|it| !is_accepted(it.topic())));
        if gaps.is_empty() {
            return Ok(());
        }
        let mut topics = Vec::from_iter(gaps.iter().map(|it| it.topic()));
        topics.dedup();
        let lines = gaps.iter().map(|it| {
            let [what, next] = [&it.what, it.next.as_ref().unwrap_or(&it.what)].map(|it| escape_line(it.as_bytes()));
            format!("\n    {}: {what}\n      fix: {next}", it.topic())
        });
        Err(CliError::Refused {
            what: format!("the move has gaps, and Redis serves as before:{}", String::from_iter(lines)),
            advice: format!("close them, and repeat the command; or go on with --accept {}", topics.join(",")),
        })
    }

    fn check_switch(&self) -> Result<Option<MoveFinding>, CliError> {
        let judged = self.switch.as_deref().map(move_check::judge_switch).transpose();
        judged.map_err(|error| {
            CliError::usage(format!("--switch needs sh: {error}"), "run the command where there is one")
        })
    }

    async fn dry_run(
        &self,
        client: &Client,
        url: &RedisUrl,
        masters: &[Master],
        has_begun: bool,
    ) -> Result<CliCommandResult, CliError> {
        let mut findings = Vec::new();
        let keys: u64 = TargetCluster::new(client.clone()).count_keys().await?.iter().sum();
        if !has_begun && 0 < keys {
            let next = "`steadfast list` shows them, and `steadfast del KEY` deletes one; or follow into a new cluster";
            findings.push(MoveFinding::gap("cluster", format!("it must be empty, and has keys: {keys}"), next));
        }
        for master in masters {
            match preflight::check_master(&master.url, true).map_err(CliError::from) {
                Ok(warnings) => warnings.iter().for_each(|warning| say(warning)),
                Err(CliError::Failed { what, advice, .. }) => findings.push(MoveFinding::gap("copy", what, advice)),
                Err(error) => return Err(error),
            }
        }
        findings.extend(compare(client, masters).await?.into_iter().chain(self.check_switch()?));
        namespace_warnings(client, b"", false).await?.iter().for_each(|warning| say(warning));
        Ok(CliCommandResult::Backup(BackupOutput::MoveChecked { source: url.name.clone(), findings }))
    }

    fn check_same_source(&self, url: &RedisUrl, masters: &[Master], seen: Option<&Checkpoint>) -> Result<(), CliError> {
        if let Some(Checkpoint { position: Position::Standby(_), source, .. }) = seen {
            return Err(CliError::Refused {
                what: format!("the cluster is a standby of {source}"),
                advice: "follow into a new cluster".to_owned(),
            });
        }
        if let Some(Checkpoint { position: Position::Redis(followed), source, .. }) = seen
            && *source != url.name
            && !self.from_start
            && !self.resync
            && masters.iter().all(|master| preflight::is_stranger(master, followed))
        {
            return Err(CliError::Refused {
                what: format!("the cluster has a copy of {source}, not of {}, and takes no writes", url.name),
                advice: format!(
                    "name {source}; or replace the copy with `steadfast follow {} --from-start`",
                    url.as_argument()
                ),
            });
        }
        Ok(())
    }

    async fn follow(
        &self,
        (url, mut source, masters): (&RedisUrl, RedisSource, Vec<Master>),
        (cluster, seen): (TargetCluster, Option<&Checkpoint>),
        on_attached: oneshot::Sender<()>,
        quiet: bool,
    ) -> Result<BackupOutput, CliError> {
        if self.from_start && seen.is_none() {
            cluster.forget_promotion().await?;
        }
        let positions = match seen.map(|it| &it.position).filter(|_| !self.from_start) {
            Some(Position::Redis(known)) if known.iter().map(|it| &it.slots).eq(masters.iter().map(|it| &it.slots)) => {
                known.clone()
            }
            Some(Position::Redis(known)) if !self.resync && known.iter().any(|it| it.stream.is_some()) => {
                return Err(FollowError::SlotsMoved.into());
            }
            Some(_) | None => from_start(&masters),
        };
        // The source forgets its changes while this waits for a former replicator to stay silent.
        let early = positions.iter().all(|it| it.stream.is_some()).then(|| FollowSession::start(&source, &positions));
        let mut replayer = Replayer::attach(
            cluster,
            seen,
            &url.name,
            Position::Redis(positions.clone()),
            self.cut_over || self.from_start,
        )
        .await?;
        on_attached.send(()).expect("the caller keeps the receiver");
        let mut copies = 0;
        let mut session = early.unwrap_or_else(|| FollowSession::start(&source, &positions));
        loop {
            let Err(error): Result<Infallible, _> = session.replay(&mut replayer, quiet).await;
            if matches!(error, FollowError::SlotsMoved) {
                // The keys that one master has given away are deleted, and have not come from the other.
                replayer.commit(Vec::new(), |it| it.as_of_ms = None).await?;
            }
            let positions = match (&error, &replayer.checkpoint.position) {
                (FollowError::Replay(LoadError::Ended), _) => return Ok(BackupOutput::Relieved),
                (FollowError::NeedsFullSync { index, .. }, Position::Redis(known)) if self.resync => {
                    positions_for_resync(&mut source, known, *index)?
                }
                (FollowError::SlotsMoved, _) if self.resync => {
                    let positions = from_start(&replayer.beat_during(wait_for_masters(&mut source)).await?);
                    let forget =
                        |it: &mut Checkpoint| (it.position, it.as_of_ms) = (Position::Redis(positions.clone()), None);
                    replayer.commit(Vec::new(), forget).await.map(|()| positions)?
                }
                _ => return Err(error.into()),
            };
            if session.whole_since.is_some_and(|since| LASTING_COPY_TIME < since.elapsed()) {
                copies = 0;
            }
            copies += 1;
            if BRIEF_COPIES_MAX < copies {
                return Err(FollowError::CopiesKeepFailing { copies, last: error.to_string() }.into());
            }
            say(&format!("warning: {error}; copying anew"));
            session = FollowSession::start(&source, &positions);
        }
    }
}

async fn compare(client: &Client, masters: &[Master]) -> Result<Vec<MoveFinding>, CliError> {
    let masters = masters.to_vec();
    let facts = spawn_blocking(move || SourceFacts::ask(&masters)).await.expect("the questions have not panicked");
    let facts =
        facts.map_err(|error| CliError::usage(format!("Redis cannot be asked: {error}"), "repeat the command"))?;
    Ok(facts.compare_with(client).await?)
}

async fn on_thread(
    work: impl FnOnce() -> Result<BackupOutput, CliError> + Send + 'static,
) -> Result<CliCommandResult, CliError> {
    spawn_blocking(work).await.expect("the cut-over has not panicked").map(CliCommandResult::Backup)
}

/// Returns the positions without those of the master at `lost_index`, and of all others that need a new copy.
fn positions_for_resync(
    source: &mut RedisSource,
    known: &[MasterPosition],
    lost_index: usize,
) -> Result<Vec<MasterPosition>, FollowError> {
    let mut positions = known.to_vec();
    positions[lost_index].stream = None;
    // If the masters are not known now, their links find out one by one.
    for (master, position) in source.masters().iter().flatten().zip(&mut positions) {
        if position.stream.is_none() || preflight::needs_new_copy(master, position) {
            preflight::check_master(&master.url, false)?;
            position.stream = None;
        }
    }
    Ok(positions)
}

fn unreachable_source(url: &RedisUrl, error: &std::io::Error) -> CliError {
    let advice = if error.kind() == std::io::ErrorKind::PermissionDenied {
        format!("give the password in REDISCLI_AUTH or in the URL, of a user that has {RIGHTS}")
    } else if let Some(advice) = certificate_advice(error) {
        advice.to_owned()
    } else {
        "check that redis-cli can reach it from here. If it is gone for good, a cluster that follows it takes no writes \
         until `steadfast cluster promote --force`"
            .to_owned()
    };
    CliError::usage(format!("{}: {error}", url.name), advice)
}

/// Whether a cut-over to this cluster, which has banned all masters' writes, has also got their last changes into it.
async fn has_last_changes(
    cluster: &TargetCluster,
    seen: Option<&Checkpoint>,
    masters: &[Master],
) -> Result<bool, LoadError> {
    if !cluster.read_checkpoint(PROMOTION_CHECKPOINT).await?.stored.is_empty() {
        return Ok(false);
    }
    if let Some(seen) = seen {
        return Ok(seen.is_ending);
    }
    // The cluster may have been emptied since, for another move.
    let is_empty =
        |it: &Master| SourceServer::new(it.url.clone()).info("keyspace").is_ok_and(|it| it.key_counts().count() == 0);
    Ok(cluster.count_keys().await?.iter().any(|count| 0 < *count) || masters.iter().all(is_empty))
}

fn from_start(masters: &[Master]) -> Vec<MasterPosition> {
    masters.iter().map(|it| MasterPosition { slots: it.slots.clone(), stream: None }).collect()
}

async fn wait_for_masters(source: &mut RedisSource) -> Vec<Master> {
    let (mut outage, mut before) = (Outage::default(), None);
    loop {
        match source.masters_at_rest() {
            Ok(masters) if before.as_ref() == Some(&masters) => return masters,
            Ok(masters) => {
                before = Some(masters);
                sleep(SETTLING_TIME).await;
            }
            Err(error) => {
                before = None;
                outage.pause(&error).await;
            }
        }
    }
}
