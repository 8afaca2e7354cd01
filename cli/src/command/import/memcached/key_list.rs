//! The keys of a memcached, from `lru_crawler metadump`.
//!
//! While a dump is not read, the server's crawler waits, and may give up. It has no cursor either. So all of it goes into
//! a file first, which bounds memory and gives `--resume` an order to continue in.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use percent_encoding::percent_decode;

use super::connection::{MemcachedSourceConnection, quote_reply, server_io_error, unexpected_reply_error};
use crate::command::error::CliError;
use crate::command::import::error::unusable_source_error;
use crate::command::import::socket::REPLY_TIMEOUT;
use crate::memcached_text::parse_number;

const BUSY_BACKOFF: Duration = Duration::from_millis(100);

pub(super) struct ListedMemcachedKey {
    pub(super) name: Vec<u8>,
    /// When the key expires, in Unix seconds by the server's clock.
    pub(super) expires_at_s: Option<u64>,
}

impl ListedMemcachedKey {
    /// Parses `key=URL_ENCODED exp=SECONDS`, which other fields may follow.
    fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = line.trim_ascii_end().split(|byte| *byte == b' ');
        let name = percent_decode(fields.next()?.strip_prefix(b"key=")?).collect();
        let expiry: i64 = parse_number(fields.next()?.strip_prefix(b"exp=")?)?;
        Some(Self { name, expires_at_s: u64::try_from(expiry).ok() })
    }
}

/// A file that lists the keys of a memcached server, a line for each.
pub(crate) struct MemcachedKeyList {
    path: PathBuf,
    lines: BufReader<File>,
    pub(crate) count: u64,
    /// Whether the keys come from a walk of the LRU lists, which misses items that move between those lists.
    pub(crate) may_be_incomplete: bool,
}

impl MemcachedKeyList {
    /// Lists the server's keys into a new file.
    pub(super) fn fetch(connection: &mut MemcachedSourceConnection, path: &Path) -> Result<Self, CliError> {
        // Keys may be secrets, such as the ids of sessions.
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
        let file = file.map_err(|error| unwritable_error(path, &error))?;
        let dumped = dump_keys(connection, BufWriter::new(file), path);
        let list = dumped.and_then(|may_be_incomplete| Ok(Self { may_be_incomplete, ..Self::open(path)? }));
        // Part of a list is of no use, and the error that matters is the dump's.
        list.inspect_err(|_| drop(fs::remove_file(path)))
    }

    pub(super) fn open(path: &Path) -> Result<Self, CliError> {
        let open = || File::open(path).map(BufReader::new);
        let count = open().and_then(|file| file.split(b'\n').try_fold(0, |count, line| line.map(|_| count + 1)));
        let list =
            count.and_then(|count| Ok(Self { path: path.into(), lines: open()?, count, may_be_incomplete: false }));
        list.map_err(|error| unreadable_error(path, &error.to_string()))
    }

    pub(super) fn next_key(&mut self) -> Result<Option<ListedMemcachedKey>, CliError> {
        let mut line = Vec::new();
        if self.lines.read_until(b'\n', &mut line).map_err(|error| unreadable_error(&self.path, &error.to_string()))?
            == 0
        {
            return Ok(None);
        }
        ListedMemcachedKey::parse(&line).map(Some).ok_or_else(|| unreadable_error(&self.path, "it is damaged"))
    }
}

/// Writes the server's keys to `file`. Returns whether the server could only walk its LRU lists.
fn dump_keys(connection: &mut MemcachedSourceConnection, mut file: impl Write, path: &Path) -> Result<bool, CliError> {
    let name = connection.name.clone();
    let failed = |error| server_io_error(&name, &error);
    let mut line = begin_dump(connection, "hash").map_err(failed)?;
    let walks_lru_lists = line.starts_with(b"BADCLASS");
    if walks_lru_lists {
        line = begin_dump(connection, "all").map_err(failed)?;
    }
    if line != b"END" && !line.starts_with(b"key=") {
        let what = format!("{name} does not list its keys: it replies {} to lru_crawler metadump", quote_reply(&line));
        return Err(CliError::usage(what, refused_dump_advice(&line)));
    }
    while line != b"END" {
        ListedMemcachedKey::parse(&line)
            .ok_or_else(|| failed(unexpected_reply_error("lru_crawler metadump", &line)))?;
        let used = line.splitn(3, |byte| *byte == b' ').take(2).collect::<Vec<_>>().join(&b' ');
        file.write_all(&used).and_then(|()| file.write_all(b"\n")).map_err(|error| unwritable_error(path, &error))?;
        line = connection.read_line().map_err(failed)?;
    }
    file.flush().map_err(|error| unwritable_error(path, &error))?;
    Ok(walks_lru_lists)
}

/// Starts a metadump, after waiting a while for the LRU crawler to be free. Returns the first line of the reply.
#[expect(clippy::disallowed_methods, reason = "a source is read with blocking calls")]
fn begin_dump(connection: &mut MemcachedSourceConnection, scope: &str) -> io::Result<Vec<u8>> {
    let began = Instant::now();
    loop {
        let line = connection.ask(format!("lru_crawler metadump {scope}\r\n").as_bytes())?;
        // Since 1.6.43, memcached confirms the request before it lists the keys.
        if line == b"OK" {
            return connection.read_line();
        }
        if !is_busy_reply(&line) || REPLY_TIMEOUT < began.elapsed() {
            return Ok(line);
        }
        std::thread::sleep(BUSY_BACKOFF);
    }
}

/// Whether a reply says that memcached's LRU crawler has other work, or that its hash table is growing.
fn is_busy_reply(line: &[u8]) -> bool {
    line.starts_with(b"BUSY") || line.starts_with(b"ERROR locked")
}

fn refused_dump_advice(reply: &[u8]) -> &'static str {
    match reply {
        _ if is_busy_reply(reply) => "try again when its crawler has finished",
        b"CLIENT_ERROR lru crawler disabled" => "send it the command `lru_crawler enable`, then try again",
        b"ERROR metadump not allowed" => {
            "it was started with -X, so it cannot be copied; let the new cache fill by use"
        }
        _ => "import from memcached 1.4.31 or later itself, not through a proxy; for steadfast use `steadfast export`",
    }
}

fn unwritable_error(path: &Path, error: &io::Error) -> CliError {
    let advice = "change to a writable directory with room for the list of keys";
    unusable_source_error(&path.display().to_string(), &error.to_string(), advice)
}

fn unreadable_error(path: &Path, why: &str) -> CliError {
    let advice = format!("to start over, remove {} and omit --resume", path.with_extension("import").display());
    unusable_source_error(&path.display().to_string(), why, &advice)
}
