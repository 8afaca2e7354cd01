//! Finds out whether a consumer of a queue may have a job that is stored nowhere.
//!
//! Such a consumer pops a job, and records it by another write, perhaps on another connection. A cut-over between the
//! two makes that write fail, and loses the job. Redis can hold back all writes or none, so a cut-over must wait for a
//! moment without such a job. Two things show that there may be one:
//!
//! - The master's stream has a recent pop. Unlike its statistics, the stream lacks the pops that found nothing.
//! - A client's last pop may have found a job, however long ago, and it has not asked for the next.
//!
//! The stream shows an `SPOP` as an ordinary removal. So any call of it counts as one that has found a job.

#![expect(clippy::disallowed_methods, reason = "a real Redis lives in real time, and these threads may block")]

use std::collections::BTreeSet;
use std::io::{self, BufReader};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use steadfast_backup::checkpoint::StreamPosition;

use super::command::read_command;
use super::control::SourceServer;
use super::link::{Link, SharedLink};
use super::source::{Info, Master, QUESTION_TIMEOUT, RedisSource, unexpected};

/// How long a consumer gets to record a job, if nothing shows whether it has.
pub(super) const RECORDING_TIME: Duration = Duration::from_secs(10);
/// The commands that take a job which is then stored nowhere. Their blocking forms begin with a `b`.
const POPS: [&str; 7] = ["lmpop", "lpop", "rpop", "spop", "zmpop", "zpopmax", "zpopmin"];
/// The commands by which a script keeps the job that it has popped.
const STORES: [&str; 8] = ["hmset", "hset", "lpush", "rpush", "sadd", "set", "xadd", "zadd"];
/// How the name ends of the sorted set to which Celery adds each job that it has popped.
const CELERY_RECORDS: &[u8] = b"unacked_index";
/// How the name ends of the sorted set whose members only wake BullMQ's workers.
const BULLMQ_MARKERS: &[u8] = b":marker";
const UNRECORDED_JOBS_MAX: usize = 1 << 12;
/// Redis counts a client's idle time in whole seconds, and its answer takes a while.
const IDLE_TIME_ERROR: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Watches one master's consumers, until it is dropped. It has a link of its own, since the replicator may be another
/// process.
pub(super) struct ConsumerWatch {
    link: Arc<SharedLink>,
    jobs: Arc<Mutex<TakenJobs>>,
    /// The ids of the clients that may have a job.
    busy: BTreeSet<String>,
    /// The master's statistics of `SPOP` at the last look.
    set_pops: Option<String>,
}

/// Why a job may be lost if a master took no more writes.
pub(super) struct RiskToJobs {
    pub(super) why: String,
    /// The id of the client that may have the job, if one is known.
    pub(super) client: Option<String>,
}

/// What a master's stream has shown of the jobs that were taken.
struct TakenJobs {
    /// How far the stream has been read.
    offset: u64,
    /// Nothing is known of the jobs before this.
    known_since: Instant,
    /// When the jobs were taken that are not known to be recorded, in that order.
    unrecorded: Vec<Instant>,
    transaction: Option<OpenTransaction>,
}

/// What a transaction or script in the stream has done so far.
#[derive(Default)]
struct OpenTransaction {
    has_popped: bool,
    has_stored: bool,
}

/// Whether the command with this name, in lower case, can take a job.
pub(super) fn is_pop(name: &str) -> bool {
    POPS.contains(&name.trim_start_matches('b'))
}

fn set_pops_in(statistics: &Info) -> Option<String> {
    statistics.get("cmdstat_spop").map(str::to_owned)
}

impl ConsumerWatch {
    /// `index` is the master's place among all. `None`: nobody has run a pop there.
    pub(super) fn start(
        source: &RedisSource,
        (index, master): (usize, &Master),
        server: &mut SourceServer,
    ) -> io::Result<Option<Self>> {
        // The statistics may have been reset.
        let clients = server.list_clients("normal")?;
        let mut last_commands = clients.split_whitespace().filter_map(|field| field.strip_prefix("cmd="));
        let statistics = server.info("commandstats")?;
        if !last_commands.any(is_pop) && !statistics.called_commands().any(is_pop) {
            return Ok(None);
        }
        let mut busy = BTreeSet::new();
        update_busy_clients(&mut busy, &clients, Duration::ZERO);
        let info = server.info("replication")?;
        let (id, mut offset) =
            info.get("master_replid").zip(info.number("master_repl_offset")).ok_or_else(|| unexpected("INFO"))?;
        let from = StreamPosition { replication_id: id.to_owned(), offset, database: 0 };
        let (reader, link) = Link::new(source.clone(), (index, master.slots.clone()), Some(&from));
        let jobs = Arc::new(Mutex::new(TakenJobs::new(offset, Instant::now())));
        let (spooled, noted) = (Arc::clone(&link), Arc::clone(&jobs));
        std::thread::spawn(move || reader.run(drop));
        std::thread::spawn(move || {
            let mut input = BufReader::with_capacity(1 << 16, &spooled.spool);
            // After a failure the offset stays behind, which `find_risk` reports.
            while let Ok(Some(words)) = read_command(&mut input, &mut offset) {
                let mut jobs = noted.lock();
                jobs.note(&words, Instant::now());
                jobs.offset = offset;
            }
        });
        Ok(Some(Self { link, jobs, busy, set_pops: set_pops_in(&statistics) }))
    }

    /// Returns why a job may be lost if the master took no more writes. Only in a pause does `None` stay true.
    pub(super) fn find_risk(&mut self, server: &mut SourceServer) -> io::Result<Option<RiskToJobs>> {
        // In this order, so that the stream has each pop that the list shows.
        let clients = server.list_clients("normal")?;
        let set_pops = set_pops_in(&server.info("commandstats")?);
        if set_pops != self.set_pops {
            self.set_pops = set_pops;
            self.jobs.lock().add_unrecorded(Instant::now());
        }
        let offset = server.info("replication")?.number("master_repl_offset").ok_or_else(|| unexpected("INFO"))?;
        let (name, deadline) = (&server.url.name, Instant::now() + QUESTION_TIMEOUT);
        while self.jobs.lock().offset < offset {
            if let Some(error) = self.link.failure.lock().take() {
                return Err(io::Error::other(format!("the consumers of queues cannot be watched: {error}")));
            }
            if deadline <= Instant::now() {
                let why = format!("{name} is slow to send its changes, in which a job may have been popped");
                return Ok(Some(RiskToJobs { why, client: None }));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let quiet_time = self.jobs.lock().last_unrecorded().elapsed();
        update_busy_clients(&mut self.busy, &clients, quiet_time);
        if quiet_time < RECORDING_TIME {
            let why = format!("a job was popped from {name} within the last {} s", RECORDING_TIME.as_secs());
            return Ok(Some(RiskToJobs { why, client: None }));
        }
        Ok(self.busy.first().map(|id| RiskToJobs {
            why: format!("client {id} of {name} may have popped a job, and has not asked for the next"),
            client: Some(id.clone()),
        }))
    }
}

impl Drop for ConsumerWatch {
    fn drop(&mut self) {
        self.link.is_stopped.store(true, Relaxed);
    }
}

impl TakenJobs {
    fn new(offset: u64, now: Instant) -> Self {
        Self { offset, known_since: now, unrecorded: Vec::new(), transaction: None }
    }

    /// Returns the latest time at which a job may have been taken that is not known to be recorded.
    fn last_unrecorded(&self) -> Instant {
        self.unrecorded.last().copied().unwrap_or(self.known_since)
    }

    fn note(&mut self, words: &[Bytes], now: Instant) {
        let Some((name, args)) = words.split_first() else { return };
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        let key_ends_with = |end: &[u8]| args.first().is_some_and(|key| key.ends_with(end));
        match name.as_str() {
            "multi" => self.transaction = Some(OpenTransaction::default()),
            "exec" => {
                if self.transaction.take().is_some_and(|it| it.has_popped && !it.has_stored) {
                    self.add_unrecorded(now);
                }
            }
            "zpopmin" if key_ends_with(BULLMQ_MARKERS) => {}
            "zadd" if key_ends_with(CELERY_RECORDS) => {
                self.unrecorded.pop();
            }
            other => {
                if let Some(transaction) = &mut self.transaction {
                    transaction.has_popped |= is_pop(other);
                    transaction.has_stored |= STORES.contains(&other);
                } else if is_pop(other) {
                    self.add_unrecorded(now);
                }
            }
        }
    }

    fn add_unrecorded(&mut self, now: Instant) {
        if self.unrecorded.len() == UNRECORDED_JOBS_MAX {
            self.known_since = self.last_unrecorded();
            self.unrecorded.clear();
        }
        self.unrecorded.push(now);
    }
}

/// Updates the ids of the clients that may have a job by a `CLIENT LIST`. For `quiet_time`, no pop has found a job that
/// is still unrecorded. Which of a client's other commands records its job cannot be told, so only a later pop clears it.
fn update_busy_clients(busy: &mut BTreeSet<String>, clients: &str, quiet_time: Duration) {
    let before = std::mem::take(busy);
    for client in clients.lines() {
        let field = |name: &str| client.split(' ').find_map(|it| it.strip_prefix(name)).unwrap_or_default();
        let is_busy = if is_pop(field("cmd=")) {
            let idle_time = field("idle=").parse().map_or(Duration::MAX, Duration::from_secs);
            !field("flags=").contains('b') && quiet_time < idle_time.saturating_add(IDLE_TIME_ERROR)
        } else {
            before.contains(field("id="))
        };
        if is_busy {
            busy.insert(field("id=").to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consumer_is_busy_from_a_pop_that_may_have_found_a_job_until_it_asks_for_the_next() {
        let mut busy = BTreeSet::new();
        for (client, is_busy) in [
            ("id=7 idle=0 flags=b db=0 cmd=hset", false),
            ("id=7 idle=60 flags=b db=0 cmd=brpop", false),
            ("id=7 idle=60 flags=N db=0 cmd=brpop", true),
            ("id=7 idle=0 flags=N db=0 cmd=hgetall", true),
            ("id=7 idle=0 flags=b db=0 cmd=hset", true),
            ("id=7 idle=0 flags=b db=0 cmd=brpop", false),
            ("id=7 idle=60 flags=N db=0 cmd=lpop", true),
            ("id=7 idle=0 flags=N db=0 cmd=lpop", false),
            ("id=7 idle=60 flags=N db=0 cmd=spop", true),
            ("id=7 idle=9 flags=N db=0 cmd=blpop", true),
            ("id=7 idle=5 flags=N db=0 cmd=blpop", false),
            ("id=7 idle=60 flags=N db=0 cmd=brpoplpush", false),
            ("id=7 idle=60 flags=N db=0 cmd=bzmpop", true),
            ("id=8 idle=0 flags=b db=0 cmd=hset", false),
        ] {
            update_busy_clients(&mut busy, client, RECORDING_TIME);
            assert_eq!(!busy.is_empty(), is_busy, "{client}");
        }
    }

    #[test]
    fn a_popped_job_is_unrecorded_unless_the_stream_shows_where_it_is_stored() {
        let (start, later) = (Instant::now(), Instant::now() + RECORDING_TIME);
        for (stream, is_unrecorded) in [
            ("LPUSH q a|RPOP q", true),
            ("zpopmin q 1|HSET taken a 1", true),
            ("MULTI|DEL old|LPOP q|EXEC", true),
            ("MULTI|LPUSH q a|EXEC|RPOP q", true),
            ("MULTI|lpop q|zadd reserved 1 a|EXEC", false),
            ("LMOVE q active LEFT LEFT|RPOPLPUSH q active|XCLAIM s group consumer 0 1-0", false),
            ("ZPOPMIN bull:q:marker", false),
            ("RPOP celery|MULTI|ZADD unacked_index 1 a|HSET unacked a job|EXEC", false),
            ("RPOP celery|RPOP celery|ZADD unacked_index 1 a", true),
            ("ZADD unacked_index 1 a|RPOP celery", true),
        ] {
            let mut jobs = TakenJobs::new(0, start);
            for command in stream.split('|') {
                jobs.note(&Vec::from_iter(command.split(' ').map(Bytes::from)), later);
            }
            assert_eq!(jobs.last_unrecorded(), if is_unrecorded { later } else { start }, "{stream}");
        }
    }
}
