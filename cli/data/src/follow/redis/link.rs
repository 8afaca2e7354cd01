//! The connection to one master, on a thread of its own: `PSYNC`, the RDB file, and then the stream into a spool.
//!
//! It outlasts the master's restarts and failovers, by asking for the stream again from the last byte that it has.
//!
//! The master is told of one byte less than the cluster has committed: `FAILOVER` hands over to any replica that has all.
//! Only a master that shuts down hears the truth, since it waits for that.

#![expect(clippy::disallowed_methods, reason = "a real Redis lives in real time, and this thread may block")]

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use steadfast_backup::checkpoint::StreamPosition;
use steadfast_cli::command::redis_source::{RedisSourceConnection, RedisUrl, encode_command};

use super::error::FollowError;
use super::source::{Info, RedisSource, connect, unexpected};
use super::spool::Spool;
use crate::environment::{say, wall_ms};

const READ_TIMEOUT: Duration = Duration::from_millis(20);
/// A master sends a ping every ten seconds, and a line end every second while it writes its RDB file.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
const ACKNOWLEDGE_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
const LOCATE_INTERVAL: Duration = Duration::from_secs(1);
/// Enough for a replay that is an hour behind.
const SAMPLES_MAX: usize = 1 << 14;
/// The master forks for each copy.
const FAILED_COPIES_MAX: u32 = 3;
/// A server whose port has been closed for so long is not merely restarting.
const GONE_AFTER: Duration = Duration::from_secs(10);
const END_MARK_BYTES: usize = 40;
/// How a server's refusal begins if it will soon take replicas.
const BUSY_CODES: [&str; 4] = ["-LOADING", "-NOMASTERLINK", "-BUSY", "-MASTERDOWN"];

/// What the threads that serve one master share.
#[derive(Debug, Default)]
pub(super) struct SharedLink {
    pub(super) spool: Spool,
    /// The master's latest name for its history. The offsets under its earlier names count under this one, too.
    pub(super) replication_id: Mutex<String>,
    pub(super) committed_offset: AtomicU64,
    /// Offsets of the master, each with a time at which it had not gone further.
    samples: Mutex<VecDeque<(u64, u64)>>,
    /// The offset of the last byte from a master that is gone, and has no successor.
    final_offset: Mutex<Option<u64>>,
    pub(super) is_stopped: AtomicBool,
    pub(super) failure: Mutex<Option<FollowError>>,
}

pub(super) struct Link {
    shared: Arc<SharedLink>,
    source: RedisSource,
    /// The master's place among all, and its slots.
    master: (usize, Vec<RangeInclusive<u16>>),
    /// The offset of the last byte that has come. `None`: the link has yet to get the master's keys.
    received: Option<u64>,
    is_down: bool,
    /// Since when nothing listens at the master's address.
    refused_since: Option<Instant>,
    /// How often the master has been asked for its keys in vain.
    failed_copies: u32,
    is_shutting_down: bool,
}

/// A master's keys, and the offset that they are as of.
pub(super) type FullSync = (File, u64);

/// Why a connection has ended.
enum LinkError {
    /// Another may work.
    Lost(io::Error),
    Fatal(FollowError),
}

impl From<io::Error> for LinkError {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

fn spool_error(error: io::Error) -> LinkError {
    LinkError::Fatal(error.into())
}

impl SharedLink {
    /// Returns the latest time by which the master had made no change beyond `offset`.
    pub(super) fn time_reached(&self, offset: u64) -> Option<u64> {
        let mut samples = self.samples.lock();
        while samples.get(1).is_some_and(|(its, _)| *its <= offset) {
            samples.pop_front();
        }
        samples.front().filter(|(its, _)| *its <= offset).map(|(_, at_ms)| *at_ms)
    }

    /// Whether the master is gone, and the cluster has all that came from there.
    pub(super) fn is_at_end(&self) -> bool {
        self.final_offset.lock().is_some_and(|offset| offset <= self.committed_offset.load(Relaxed))
    }

    pub(super) fn add_sample(&self, offset: u64, at_ms: u64) {
        let mut samples = self.samples.lock();
        let is_full = SAMPLES_MAX <= samples.len();
        samples.pop_back_if(|(its, _)| is_full || *its == offset);
        samples.push_back((offset, at_ms));
    }
}

impl Link {
    pub(super) fn new(
        source: RedisSource,
        master: (usize, Vec<RangeInclusive<u16>>),
        from: Option<&StreamPosition>,
    ) -> (Self, Arc<SharedLink>) {
        let (id, received) = from.map(|it| (it.replication_id.clone(), it.offset)).unzip();
        let replication_id = id.unwrap_or_default().into();
        let committed_offset = received.unwrap_or(0).into();
        let shared = Arc::new(SharedLink { replication_id, committed_offset, ..SharedLink::default() });
        (
            Self {
                shared: Arc::clone(&shared),
                source,
                master,
                received,
                is_down: false,
                refused_since: None,
                failed_copies: 0,
                is_shutting_down: false,
            },
            shared,
        )
    }

    /// Runs until it is stopped or has failed. `on_full_sync` gets the master's keys, if the link has begun without any.
    pub(super) fn run(mut self, mut on_full_sync: impl FnMut(FullSync)) {
        while !self.shared.is_stopped.load(Relaxed) {
            match self.connect_and_read(&mut on_full_sync) {
                Ok(()) => {}
                Err(LinkError::Lost(error)) => {
                    if !std::mem::replace(&mut self.is_down, true) {
                        say(&format!("warning: the connection to a master has failed: {error}; trying again"));
                    }
                    std::thread::sleep(RECONNECT_PAUSE);
                }
                Err(LinkError::Fatal(error)) => {
                    *self.shared.failure.lock() = Some(error);
                    break;
                }
            }
        }
        self.shared.spool.close();
    }

    fn locate(&mut self) -> Result<RedisUrl, LinkError> {
        let found = self.source.masters()?.into_iter().find(|it| it.slots == self.master.1);
        found.map(|it| it.url).ok_or(LinkError::Fatal(FollowError::SlotsMoved))
    }

    fn note_refusal(&mut self, error: Option<&io::Error>) {
        let is_refused =
            error.is_some_and(|it| it.kind() == io::ErrorKind::ConnectionRefused) && !self.source.can_fail_over();
        self.refused_since = is_refused.then(|| self.refused_since.unwrap_or_else(Instant::now));
        let is_gone = self.refused_since.is_some_and(|since| GONE_AFTER <= since.elapsed());
        *self.shared.final_offset.lock() = self.received.filter(|_| is_gone);
    }

    fn connect_and_read(&mut self, on_full_sync: &mut impl FnMut(FullSync)) -> Result<(), LinkError> {
        let url = self.locate()?;
        let connected = connect(&url);
        self.note_refusal(connected.as_ref().err());
        let mut connection = connected?;
        connection.set_timeout(SILENCE_MAX)?;
        let asked_ms = wall_ms();
        let info = Info::ask(&mut connection, "default")?;
        if self.received.is_some_and(|offset| info.cannot_continue(&self.shared.replication_id.lock(), offset)) {
            return Err(LinkError::Fatal(FollowError::NeedsFullSync { master: url.name, index: self.master.0 }));
        }
        self.is_shutting_down = false;
        let reply = self.ask_for_stream(&mut connection)?;
        match (&Vec::from_iter(reply.split_whitespace())[..], self.received) {
            (["+CONTINUE", new_id @ ..], Some(_)) => {
                new_id.iter().for_each(|id| *self.shared.replication_id.lock() = (*id).to_owned())
            }
            (["+FULLRESYNC", ..], Some(_)) => {
                return Err(LinkError::Fatal(FollowError::NeedsFullSync { master: url.name, index: self.master.0 }));
            }
            (["+FULLRESYNC", id, offset], None) => {
                let offset = offset.parse().map_err(|_no_number| unexpected("PSYNC"))?;
                let file = self.receive_rdb(&mut connection).map_err(|error| self.count_failed_copy(error))?;
                (*self.shared.replication_id.lock(), self.received) = ((*id).to_owned(), Some(offset));
                self.shared.add_sample(offset, asked_ms);
                on_full_sync((file, offset));
            }
            ([code, ..], _) if BUSY_CODES.contains(code) => {
                return Err(io::Error::other(reply.escape_debug().to_string()).into());
            }
            _ => {
                let said = format!("it answers PSYNC with: {}", reply.trim_start_matches('-').escape_debug());
                return Err(LinkError::Fatal(FollowError::Forbidden { master: url.name, said }));
            }
        }
        if std::mem::take(&mut self.is_down) {
            say(&format!("going on with {}", url.name));
        }
        self.read_stream(&mut connection, &url)
    }

    fn count_failed_copy(&mut self, error: LinkError) -> LinkError {
        self.failed_copies += 1;
        match error {
            LinkError::Lost(last) if FAILED_COPIES_MAX <= self.failed_copies => {
                LinkError::Fatal(FollowError::CopiesKeepFailing { copies: self.failed_copies, last: last.to_string() })
            }
            LinkError::Lost(_) | LinkError::Fatal(_) => error,
        }
    }

    fn ask_for_stream(&self, connection: &mut RedisSourceConnection) -> io::Result<String> {
        // If this is refused, so is `PSYNC`, whose reply says more.
        connection.ask(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])?;
        // Otherwise Valkey writes an old kind of RDB file, and fails at a hash field that expires. Redis refuses this.
        connection.ask(&[b"REPLCONF", b"version", b"9.0.0"])?;
        let (id, offset) = self.received.map_or(("?".to_owned(), "-1".to_owned()), |it| {
            (self.shared.replication_id.lock().clone(), (it + 1).to_string())
        });
        send(connection, &["PSYNC", &id, &offset])?;
        read_past_keep_alives(connection)
    }

    fn receive_rdb(&self, connection: &mut RedisSourceConnection) -> Result<File, LinkError> {
        let head = read_past_keep_alives(connection)?;
        let mark = head.strip_prefix("$EOF:").map(str::as_bytes).filter(|mark| mark.len() == END_MARK_BYTES);
        let len = mark
            .map(|_| u64::MAX)
            .or_else(|| head.strip_prefix('$')?.parse().ok())
            .ok_or_else(|| unexpected("PSYNC"))?;
        let (mut file, mut buffer, mut tail, mut received) =
            (tempfile::tempfile().map_err(spool_error)?, vec![0; 1 << 16], Vec::new(), 0);
        // Nothing follows the mark until the replica has acknowledged it.
        while received < len && mark != Some(&tail) {
            let room = usize::try_from(len - received).unwrap_or(usize::MAX).min(buffer.len());
            let count = connection.read_some(&mut buffer[..room])?;
            if count == 0 || self.shared.is_stopped.load(Relaxed) {
                return Err(io::Error::other("its RDB file has stalled").into());
            }
            file.write_all(&buffer[..count]).map_err(spool_error)?;
            received += count as u64;
            tail.extend_from_slice(&buffer[count.saturating_sub(END_MARK_BYTES)..count]);
            tail.drain(..tail.len().saturating_sub(END_MARK_BYTES));
        }
        file.set_len(received - mark.map_or(0, |it| it.len() as u64))
            .and_then(|()| file.rewind())
            .map_err(spool_error)?;
        Ok(file)
    }

    fn read_stream(&mut self, connection: &mut RedisSourceConnection, url: &RedisUrl) -> Result<(), LinkError> {
        connection.set_timeout(READ_TIMEOUT)?;
        let (mut buffer, mut questions, mut acknowledged) = (vec![0; 1 << 18], None, None);
        let [mut heard_at, mut acknowledged_at, mut sampled_at, mut located_at] = [Instant::now(); 4];
        while !self.shared.is_stopped.load(Relaxed) {
            let committed = self.shared.committed_offset.load(Relaxed);
            // A master that has sent nothing is at 0, and no command ends at 1.
            let told = if self.is_shutting_down { committed } else { committed.max(2) - 1 };
            // A master that has just sent its RDB file may miss the first, and sends nothing until it has had one.
            let interval = if committed == 0 { SAMPLE_INTERVAL } else { ACKNOWLEDGE_INTERVAL };
            if acknowledged.replace(told) != Some(told) || interval <= acknowledged_at.elapsed() {
                send(connection, &["REPLCONF", "ACK", &told.to_string()])?;
                acknowledged_at = Instant::now();
            }
            let count = connection.read_some(&mut buffer)?;
            if 0 < count {
                self.shared.spool.append(&buffer[..count]).map_err(spool_error)?;
                (self.received, heard_at) = (self.received.map(|it| it + count as u64), Instant::now());
            } else if SILENCE_MAX < heard_at.elapsed() {
                return Err(io::Error::other(format!("{} is silent", url.name)).into());
            }
            if SAMPLE_INTERVAL <= sampled_at.elapsed() {
                // Without samples the lag seems to grow, which is all that can be said then.
                questions = questions.map_or_else(|| connect(url), Ok).and_then(|it| self.sample(it)).ok();
                sampled_at = Instant::now();
            }
            if self.source.can_fail_over() && LOCATE_INTERVAL <= located_at.elapsed() {
                match self.locate() {
                    Ok(now) if now != *url => {
                        return Err(io::Error::other(format!("{} is the master now", now.name)).into());
                    }
                    Err(fatal @ LinkError::Fatal(_)) => return Err(fatal),
                    Ok(_) | Err(LinkError::Lost(_)) => located_at = Instant::now(),
                }
            }
        }
        Ok(())
    }

    fn sample(&mut self, mut questions: RedisSourceConnection) -> io::Result<RedisSourceConnection> {
        let (asked_ms, info) = (wall_ms(), Info::ask(&mut questions, "replication")?);
        self.is_shutting_down = Info::ask(&mut questions, "server")?.get("shutdown_in_milliseconds").is_some();
        let is_same_history = info.get("master_replid") == Some(&self.shared.replication_id.lock());
        info.number("master_repl_offset")
            .filter(|_| is_same_history)
            .inspect(|offset| self.shared.add_sample(*offset, asked_ms));
        Ok(questions)
    }
}

fn send(connection: &mut RedisSourceConnection, words: &[&str]) -> io::Result<()> {
    let mut command = Vec::new();
    encode_command(&mut command, &Vec::from_iter(words.iter().map(|word| word.as_bytes())));
    connection.send(&command)
}

fn read_past_keep_alives(connection: &mut RedisSourceConnection) -> io::Result<String> {
    loop {
        let line = connection.read_line()?;
        if !line.trim_ascii().is_empty() {
            return Ok(String::from_utf8_lossy(line.trim_ascii()).into_owned());
        }
    }
}
