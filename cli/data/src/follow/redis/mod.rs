//! `steadfast follow`: acts as a replica of a Redis or Valkey, and replays what it gets into a cluster.
//!
//! ```text
//!   source --> link --> spool --> batches, command --> session --> the replayer
//!      `-----> cut_over, compare
//! ```

use std::convert::Infallible;
use std::time::Duration;

use steadfast_cli::command::redis_source::RedisUrl;
use steadfast_cli::command::stderr::print_stderr;
use steadfast_cli::command::{CliError, GlobalCliOptions};
use steadfast_cli::output::CliCommandResult;
use steadfast_cli::output::backup::BackupOutput;
use steadfast_client::api::units::format_size;
use tokio::sync::oneshot;
use tokio::time::sleep;

use self::cut_over::CutOver;
use self::error::FollowError;
use self::session::FollowSession;
use self::source::{Info, Master, RedisSource, connect};
use super::checkpoint::{Checkpoint, MasterPosition, Position};
use super::replayer::{FollowingCluster, ReplayError, Replayer};
use crate::namespaces::namespace_warnings;
use crate::stream::Outage;

mod batches;
mod command;
mod compare;
mod cut_over;
mod error;
mod link;
mod session;
mod source;
mod spool;

pub(crate) const HELP: &str = "\
Copies a live Redis or Valkey into an empty cluster, and then each of its changes, until it is stopped.

Examples:
  steadfast follow redis://10.0.0.5:6379                  a server, a Sentinel, or any node of a Cluster
  steadfast follow 'rediss://user:password@redis1?ca=ca.pem'
  steadfast follow redis://10.0.0.5:6379 --cut-over       ends the move, beside a running replicator or alone

You must be an administrator. The cluster serves reads meanwhile, and refuses writes. Each change counts
once, whichever of the replicator, the source and the nodes is killed: start it again, anywhere. The
password may be in REDISCLI_AUTH. The source's RDB file, and changes that wait, are kept in TMPDIR.

A cut-over compares all keys, pauses the source's writers, catches up, makes the source refuse writes,
opens the cluster, and disconnects the source's clients. If keys differ, it only ends the pause.";

/// With less than this, a busy source forgets its changes while a replicator restarts.
const BACKLOG_BYTES_MIN: u64 = 16 << 20;
/// For how long no slot must have moved before a Redis Cluster is copied anew, for which each master forks.
const SETTLING_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, clap::Args)]
pub struct FollowFlags {
    /// redis://HOST:PORT, optionally with USER:PASSWORD@; rediss:// with ?ca=FILE&cert=FILE; or unix:///PATH
    url: String,

    /// The master's name, if the URL is that of a Sentinel that has several
    #[arg(long, value_name = "NAME")]
    master: Option<String>,

    /// Copy a master anew whenever it cannot go on from the checkpoint, even if it has lost its data
    #[arg(long)]
    resync: bool,

    /// Disregard the checkpoint, and copy all keys anew
    #[arg(long, conflicts_with = "cut_over")]
    from_start: bool,

    /// Stop the source's writers, and open the cluster to them
    #[arg(long)]
    cut_over: bool,

    /// A shell command that points clients at the cluster, run once it takes writes and before they are disconnected
    #[arg(long, value_name = "COMMAND", requires = "cut_over")]
    switch: Option<String>,
}

impl FollowFlags {
    pub(crate) async fn run(self, globals: &GlobalCliOptions) -> Result<CliCommandResult, CliError> {
        let url = RedisUrl::parse(&self.url)?;
        if globals.db.is_some() || url.database.is_some_and(|db| 0 < db) {
            return Err(CliError::usage(
                "a replicator copies all databases",
                "leave out the database, or use `steadfast import`",
            ));
        }
        let unreachable = |error| {
            CliError::usage(
                format!("{}: {error}", url.name),
                "check that redis-cli can reach it from here, with this login",
            )
        };
        let mut source = RedisSource::discover(&url, self.master.as_deref()).map_err(unreachable)?;
        let masters = source.masters().map_err(unreachable)?;
        let client = globals.build_client()?;
        let cluster = FollowingCluster::new(client.clone());
        let seen = cluster.checkpoint().await?;
        if let Some(Checkpoint { position: Position::Standby(_), source, .. }) = &seen {
            return Err(CliError::Refused {
                what: format!("the cluster is a standby of {source}"),
                advice: "follow into a new cluster".to_owned(),
            });
        }
        // Else a restarted service would fill a cluster that serves, and happens to be empty, with old keys.
        if seen.is_none() && masters.iter().any(cut_over::is_fenced) {
            let advice = "disable this command's service, and point any remaining clients at the cluster. To move that \
                          Redis again, run `CONFIG SET min-replicas-to-write 0` there";
            return Err(CliError::Refused {
                what: format!("{} has been cut over from", url.name),
                advice: advice.to_owned(),
            });
        }
        if self.cut_over {
            namespace_warnings(&client, b"", false).await?.iter().for_each(|warning| print_stderr(warning));
        }
        let (on_attached, attached) = oneshot::channel();
        let follow =
            self.follow((&url, source.clone(), masters), (cluster.clone(), seen.as_ref()), on_attached, globals.quiet);
        if !self.cut_over {
            return Box::pin(follow).await.map(CliCommandResult::Backup);
        }
        let is_followed = match &seen {
            Some(seen) => seen.is_ending || cluster.has_live_replicator(seen).await?,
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
        let runtime = tokio::runtime::Handle::current();
        let (sender, done) = oneshot::channel();
        let cut_over = CutOver { source, cluster, runtime, switch: self.switch.clone(), quiet: globals.quiet };
        std::thread::spawn(move || drop(sender.send(cut_over.run())));
        tokio::select! {
            biased;
            done = done => done.expect("the cut-over has not panicked").map(CliCommandResult::Backup),
            Err(error) = follow, if !is_followed => Err(error),
        }
    }

    async fn follow(
        &self,
        (url, mut source, masters): (&RedisUrl, RedisSource, Vec<Master>),
        (cluster, seen): (FollowingCluster, Option<&Checkpoint>),
        on_attached: oneshot::Sender<()>,
        quiet: bool,
    ) -> Result<BackupOutput, CliError> {
        masters.iter().try_for_each(|master| link::check_allows_replicas(&master.url))?;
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
        let mut replayer = Replayer::attach(cluster, seen, &url.name, Position::Redis(positions.clone())).await?;
        on_attached.send(()).expect("the caller keeps the receiver");
        if !quiet && !self.cut_over {
            masters.iter().for_each(warn_of_small_backlog);
        }
        let mut session = early.unwrap_or_else(|| FollowSession::start(&source, &positions));
        loop {
            let Err(error): Result<Infallible, _> = session.replay(&mut replayer, quiet).await;
            if matches!(error, FollowError::SlotsMoved) {
                // The keys that one master has given away are deleted, and have not come from the other.
                replayer.commit(Vec::new(), |it| it.as_of_ms = None).await?;
            }
            let positions = match (&error, &replayer.checkpoint.position) {
                (FollowError::Replay(ReplayError::Ended), _) => return Ok(BackupOutput::Relieved),
                (FollowError::NeedsFullSync { index, .. }, Position::Redis(known)) if self.resync => {
                    let keep = |(its, master): (usize, &MasterPosition)| MasterPosition {
                        stream: master.stream.clone().filter(|_| its != *index),
                        ..master.clone()
                    };
                    known.iter().enumerate().map(keep).collect()
                }
                (FollowError::SlotsMoved, _) if self.resync => {
                    let positions = from_start(&replayer.beat_during(wait_for_masters(&mut source)).await?);
                    let forget =
                        |it: &mut Checkpoint| (it.position, it.as_of_ms) = (Position::Redis(positions.clone()), None);
                    replayer.commit(Vec::new(), forget).await.map(|()| positions)?
                }
                _ => return Err(error.into()),
            };
            print_stderr(&format!("warning: {error}; copying anew"));
            session = FollowSession::start(&source, &positions);
        }
    }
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

fn warn_of_small_backlog(master: &Master) {
    let info = connect(&master.url).and_then(|mut it| Info::ask(&mut it, "replication"));
    if let Some(bytes) =
        info.ok().and_then(|it| it.number("repl_backlog_size")).filter(|bytes| *bytes < BACKLOG_BYTES_MIN)
    {
        print_stderr(&format!(
            "warning: {} keeps only {} of changes for a replicator that restarts; `CONFIG SET repl-backlog-size 256mb` there keeps more",
            master.url.name,
            format_size(bytes)
        ));
    }
}
