//! The cut-over from a Redis to the cluster that follows it. It runs on a thread of its own, beside a replicator.
//!
//! ```text
//!   compare all keys, and again those that differed      writers go on
//!   disconnect the consumers of queues                   writers wait for a moment
//!   pause | catch up | compare the rest, and the counts  writers wait; a failure only ends the pause
//!   pause for good | catch up | open the cluster | switch | disconnect the clients | refuse writes
//! ```
//!
//! The source refuses writes by wanting more replicas than it has. That comes last, since some clients die of the error.

#![expect(clippy::disallowed_methods, reason = "a real Redis lives in real time, and this thread may block")]

use std::collections::BTreeMap;
use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use steadfast_cli::command::CliError;
use steadfast_cli::command::redis_source::RedisSourceConnection;
use steadfast_cli::command::stderr::print_stderr;
use steadfast_cli::exit::Exit;
use steadfast_cli::output::backup::BackupOutput;
use steadfast_cli::output::escape::escape_line;
use steadfast_client::api::units::duration_to_ms;
use steadfast_codec::CollectMap;
use steadfast_codec::types::{Database, Key};
use steadfast_service::admin::follow::FollowRequest;
use steadfast_state::entry::call::RedisReply;
use tokio::runtime::Handle;

use super::compare::Comparison;
use super::session::replace_libraries;
use super::source::{Info, Master, RedisSource, ask, connect, field_of, text_of};
use crate::follow::checkpoint::{MasterPosition, Position};
use crate::follow::replayer::FollowingCluster;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a master may take to answer, for instance with a large value.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Writers are paused only once the replicator has caught up this quickly.
const QUICK_CATCH_UP: Duration = Duration::from_millis(300);
/// For how long the cut-over waits for that.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(120);
/// The longest that writers wait.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// How often keys that differ are compared again, before the pause and in it. A key may be changing, or expiring.
const ROUNDS: usize = 3;
/// More differing keys than this are no matter of timing.
const DIFFERING_KEYS_MAX: usize = 500_000;
/// How long a consumer gets to record the job that it has just taken.
const CONSUMER_TIME: Duration = Duration::from_millis(200);
/// The commands, as `CLIENT LIST` shows them, by which a consumer takes a job that is then stored nowhere.
const POPS: [&str; 6] = ["cmd=blpop", "cmd=brpop", "cmd=blmpop", "cmd=bzpopmin", "cmd=bzpopmax", "cmd=bzmpop"];
const FENCE_SETTING: &str = "min-replicas-to-write";
/// Ten years.
const ENDLESS_PAUSE_MS: &str = "315360000000";
const FENCE_VALUE: &str = "1000000";
/// A replicator that writes no checkpoint for so long has ended.
const SILENCE_MAX: Duration = Duration::from_secs(15);

pub(super) struct CutOver {
    pub(super) source: RedisSource,
    pub(super) cluster: FollowingCluster,
    pub(super) runtime: Handle,
    /// A shell command that points clients at the cluster.
    pub(super) switch: Option<String>,
    pub(super) quiet: bool,
}

struct ConnectedMaster {
    master: Master,
    connection: RedisSourceConnection,
    /// The keys that have not yet been found equal.
    differing: Vec<Key>,
    /// The value that the source had for [`FENCE_SETTING`].
    replicas_wanted: String,
}

impl ConnectedMaster {
    fn ask(&mut self, words: &[&str]) -> io::Result<()> {
        ask(&mut self.connection, words)
            .map(drop)
            .map_err(|error| io::Error::other(format!("{}: {error}", self.master.url.name)))
    }

    fn pause(&mut self) -> io::Result<()> {
        self.ask(&["CLIENT", "PAUSE", &duration_to_ms(PAUSE_MAX).to_string(), "WRITE"]).map_err(|error| {
            io::Error::other(format!(
                "{error}; before Redis 6.2, stop the writers yourself and run `steadfast cluster promote`"
            ))
        })
    }

    fn fence_and_unpause(&mut self) -> io::Result<()> {
        // With a lag of 0, Redis does not heed the number of replicas.
        self.ask(&["CONFIG", "SET", "min-replicas-max-lag", "10"])?;
        self.ask(&["CONFIG", "SET", FENCE_SETTING, FENCE_VALUE])?;
        self.ask(&["CLIENT", "UNPAUSE"])
    }

    /// Returns how many there were.
    fn kill_consumers(&mut self) -> io::Result<usize> {
        let clients = text_of(&ask(&mut self.connection, &["CLIENT", "LIST"])?).unwrap_or_default();
        let consumers = clients.lines().filter(|client| client.split(' ').any(|field| POPS.contains(&field)));
        let ids: Vec<_> = consumers.filter_map(|client| client.split(' ').next()?.strip_prefix("id=")).collect();
        ids.iter().try_for_each(|id| self.ask(&["CLIENT", "KILL", "ID", id])).map(|()| ids.len())
    }
}

impl CutOver {
    pub(super) fn run(mut self) -> Result<BackupOutput, CliError> {
        let failed = |error: io::Error| {
            CliError::Failed {
            what: format!("the cut-over has failed: {error}"),
            state: "the source takes writes as before, and the cluster takes none".to_owned(),
            advice: "fix the cause, then repeat the command; keys that stay different take `steadfast follow URL --from-start`".to_owned(),
            exit: Exit::Refused,
        }
        };
        self.wait_for_whole_copy().map_err(failed)?;
        let mut masters = self.connect().map_err(failed)?;
        self.compare_while_written(&mut masters).map_err(failed)?;
        disconnect_consumers(&mut masters).map_err(failed)?;
        let paused_at = Instant::now();
        if let Err(error) = self.compare_while_paused(&mut masters, paused_at) {
            // The pause also ends by itself.
            masters.iter_mut().for_each(|it| drop(it.ask(&["CLIENT", "UNPAUSE"])));
            return Err(failed(error));
        }
        let opened = self.hand_over(&mut masters);
        let switched = opened.as_ref().map_or(Ok(()), |_| self.move_clients(&mut masters));
        // A master that cannot be fenced stays paused.
        let switched = switched.and(masters.iter_mut().try_for_each(ConnectedMaster::fence_and_unpause));
        let (source, paused_ms) = (opened?, duration_to_ms(paused_at.elapsed()));
        switched.map_err(|error| CliError::Failed {
            what: format!("the clients may not have moved: {error}"),
            state: "the cluster has all data and takes writes, and the source refuses them".to_owned(),
            advice: "point the clients at the cluster by hand".to_owned(),
            exit: Exit::Unexpected,
        })?;
        Ok(BackupOutput::Opened { source, as_of_ms: None, paused_ms: Some(paused_ms) })
    }

    fn say(&self, text: &str) {
        if !self.quiet {
            print_stderr(text);
        }
    }

    fn positions(&self) -> io::Result<Vec<MasterPosition>> {
        let checkpoint = self.runtime.block_on(self.cluster.checkpoint()).map_err(io::Error::other)?;
        Ok(if let Some(Position::Redis(masters)) = checkpoint.map(|it| it.position) { masters } else { Vec::new() })
    }

    fn wait_for_whole_copy(&self) -> io::Result<()> {
        let (mut sequence, mut heard_at) = (None, Instant::now());
        self.say("waiting for the replicator to catch up");
        loop {
            let checkpoint = self.runtime.block_on(self.cluster.checkpoint()).map_err(io::Error::other)?;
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
        let connect_to = |master: Master| {
            let mut connection = connect(&master.url)?;
            connection.set_timeout(REPLY_TIMEOUT)?;
            if Info::ask(&mut connection, "replication")?.get("role") != Some("master") {
                return Err(io::Error::other(format!(
                    "{} is a replica, and only its master can stop the writers",
                    master.url.name
                )));
            }
            let replicas_wanted =
                field_of(&ask(&mut connection, &["CONFIG", "GET", FENCE_SETTING])?, FENCE_SETTING).unwrap_or_default();
            let mut connected =
                ConnectedMaster { master, connection, differing: Vec::new(), replicas_wanted: replicas_wanted.clone() };
            // It changes nothing, and shows in time whether the user may.
            connected.ask(&["CONFIG", "SET", FENCE_SETTING, &replicas_wanted]).map(|()| connected)
        };
        self.source.masters()?.into_iter().map(connect_to).collect()
    }

    /// Waits until the cluster has all that the masters have done so far.
    fn catch_up(&self, masters: &mut [ConnectedMaster], deadline: Instant) -> io::Result<()> {
        let infos: Vec<_> =
            masters.iter_mut().map(|it| Info::ask(&mut it.connection, "replication")).collect::<io::Result<_>>()?;
        let has_reached = |positions: &[MasterPosition], (master, info): (&ConnectedMaster, &Info)| {
            let stream = positions.iter().find(|it| it.slots == master.master.slots).and_then(|it| it.stream.as_ref());
            stream.is_some_and(|it| {
                // After a failover, the checkpoint gets the new id only with the next change.
                let is_same_history =
                    ["master_replid", "master_replid2"].iter().any(|name| info.get(name) == Some(&it.replication_id));
                let is_before_fork = info.get("master_replid") == Some(&it.replication_id)
                    || Some(it.offset) < info.number("second_repl_offset");
                is_same_history
                    && is_before_fork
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

    fn compare_while_written(&self, masters: &mut [ConnectedMaster]) -> io::Result<()> {
        self.catch_up(masters, Instant::now() + CATCH_UP_TIME_MAX)?;
        self.say("comparing all keys");
        let mut count = 0;
        for ConnectedMaster { connection, differing, .. } in masters.iter_mut() {
            let counts: Vec<_> = Info::ask(connection, "keyspace")?.key_counts().collect();
            for db in counts.into_iter().filter_map(|(db, _)| Database::new(db.try_into().ok()?)) {
                count += Comparison { master: connection, cluster: &self.cluster, runtime: &self.runtime }.scan(
                    db,
                    |found| {
                        differing.extend(found);
                        differing.len() <= DIFFERING_KEYS_MAX
                    },
                )?;
                if DIFFERING_KEYS_MAX < differing.len() {
                    return Err(differences_error(differing.iter()));
                }
            }
        }
        for _ in 0..ROUNDS {
            self.catch_up(masters, Instant::now() + CATCH_UP_TIME_MAX)?;
            self.compare_again(masters)?;
        }
        let left: usize = masters.iter().map(|it| it.differing.len()).sum();
        self.say(&format!("compared {count} keys, of which {left} keep changing; pausing the writers"));
        let deadline = Instant::now() + CATCH_UP_TIME_MAX;
        loop {
            let started = Instant::now();
            self.catch_up(masters, deadline)?;
            if started.elapsed() <= QUICK_CATCH_UP {
                return Ok(());
            }
        }
    }

    fn compare_again(&self, masters: &mut [ConnectedMaster]) -> io::Result<()> {
        for ConnectedMaster { connection, differing, .. } in masters {
            let mut comparison = Comparison { master: connection, cluster: &self.cluster, runtime: &self.runtime };
            *differing = comparison.differing(std::mem::take(differing))?;
        }
        Ok(())
    }

    fn compare_while_paused(&mut self, masters: &mut [ConnectedMaster], paused_at: Instant) -> io::Result<()> {
        if !self.source.masters()?.iter().eq(masters.iter().map(|it| &it.master)) {
            return Err(io::Error::other("the source's masters have changed"));
        }
        masters.iter_mut().try_for_each(ConnectedMaster::pause)?;
        self.catch_up(masters, paused_at + PAUSE_MAX / 2)?;
        (0..ROUNDS).try_for_each(|_| self.compare_again(masters))?;
        if masters.iter().any(|it| !it.differing.is_empty()) {
            return Err(differences_error(masters.iter().flat_map(|it| &it.differing)));
        }
        self.compare_counts(masters)?;
        // An administrator may have changed the cluster's.
        let dump = masters[0].connection.ask(&[b"FUNCTION", b"DUMP"])?;
        self.runtime
            .block_on(replace_libraries(&self.cluster, dump))
            .map_err(|error| io::Error::other(error.to_string()))
    }

    /// Finds the keys that only the cluster has. Both sides count a key until the source has removed it.
    fn compare_counts(&self, masters: &mut [ConnectedMaster]) -> io::Result<()> {
        let mut theirs = BTreeMap::<_, u64>::new();
        for master in masters {
            Info::ask(&mut master.connection, "keyspace")?
                .key_counts()
                .for_each(|(db, keys)| *theirs.entry(db).or_default() += keys);
        }
        let reply = self.runtime.block_on(self.cluster.ask(&FollowRequest::CountKeys)).map_err(io::Error::other)?;
        let counts = if let RedisReply::List(counts) = reply { counts } else { Vec::new() };
        let count = |reply: &RedisReply| if let RedisReply::Integer(keys) = reply { keys.unsigned_abs() } else { 0 };
        let ours: BTreeMap<_, _> = (0..).zip(counts.iter().map(count)).filter(|(_, keys)| 0 < *keys).collect_map();
        theirs.retain(|_, keys| 0 < *keys);
        if ours != theirs {
            return Err(io::Error::other(format!(
                "by database, the source has {theirs:?} keys, and the cluster {ours:?}"
            )));
        }
        Ok(())
    }

    /// Closes the source to writes, and opens the cluster. Returns the source's name.
    fn hand_over(&self, masters: &mut [ConnectedMaster]) -> Result<String, CliError> {
        let undo = format!(
            "`CONFIG SET {FENCE_SETTING} {}` and `CLIENT UNPAUSE` on each master opens the source again",
            masters[0].replicas_wanted
        );
        let failed = |why: &dyn std::fmt::Display| CliError::Failed {
            what: format!("the cut-over was interrupted: {why}"),
            state: "the source may refuse writes, and the cluster may take none yet; no write is lost".to_owned(),
            advice: format!(
                "repeat the command; or, if `steadfast cluster status` says that the cluster still follows, {undo}"
            ),
            exit: Exit::OutcomeUnknown,
        };
        let pause = |master: &mut ConnectedMaster| master.ask(&["CLIENT", "PAUSE", ENDLESS_PAUSE_MS, "WRITE"]);
        masters.iter_mut().try_for_each(pause).map_err(|error| failed(&error))?;
        // The pause may have ended before that.
        self.catch_up(masters, Instant::now() + PAUSE_MAX).map_err(|error| failed(&error))?;
        let open = async {
            let source = self.cluster.take_to_end().await?.map(|it| it.checkpoint.source);
            self.cluster.end(0).await.map(|()| source.unwrap_or_default())
        };
        self.runtime.block_on(open).map_err(|error| failed(&error))
    }

    /// Runs the operator's command, and closes the source's connections, so that clients look up the address again.
    fn move_clients(&self, masters: &mut [ConnectedMaster]) -> io::Result<()> {
        if let Some(command) = &self.switch {
            let status = Command::new("sh").args(["-c", command]).stdout(io::stderr()).status()?;
            if !status.success() {
                return Err(io::Error::other(format!("the command of --switch has ended with {status}")));
            }
        }
        masters.iter_mut().try_for_each(|master| {
            ["normal", "pubsub"].iter().try_for_each(|kind| master.ask(&["CLIENT", "KILL", "TYPE", kind]))
        })
    }
}

/// Whether a cut-over has closed a master to writes. A user who may not ask cannot have cut over.
pub(super) fn is_fenced(master: &Master) -> bool {
    let setting = connect(&master.url).and_then(|mut it| ask(&mut it, &["CONFIG", "GET", FENCE_SETTING]));
    setting.is_ok_and(|it| field_of(&it, FENCE_SETTING).as_deref() == Some(FENCE_VALUE))
}

/// Celery pops a job, and records it by another write, which it does not repeat. A pause between the two would lose the
/// job. So consumers are kept busy with connecting again, while those that have a job record it.
fn disconnect_consumers(masters: &mut [ConnectedMaster]) -> io::Result<()> {
    let mut count = 0;
    for master in masters {
        // In a pause, no job is on its way to a connection that is closed.
        master.pause()?;
        let killed = master.kill_consumers();
        master.ask(&["CLIENT", "UNPAUSE"])?;
        count += killed?;
    }
    if 0 < count {
        std::thread::sleep(CONSUMER_TIME);
    }
    Ok(())
}

fn differences_error<'a>(keys: impl Iterator<Item = &'a Key> + Clone) -> io::Error {
    let names: Vec<_> =
        keys.clone().take(5).map(|key| format!("{} (db {})", escape_line(key.as_bytes()), key.db())).collect();
    io::Error::other(format!(
        "{} keys differ between the source and the cluster, such as {}",
        keys.count(),
        names.join(", ")
    ))
}
