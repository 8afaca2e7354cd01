//! Commands over the whole keyspace, run on each shard.

use bytes::Bytes;
use steadfast_raft::command::call::Output;
use steadfast_raft::data::Failure;
use steadfast_raft::data::args::{self, NOT_AN_INTEGER, integer};
use steadfast_raft::data::pattern::{literal_prefix, matches};
use steadfast_raft::limits;
use steadfast_raft::node::Node;
use steadfast_raft::node::api::{Consistency, Listed, RequestError, Scan};
use tokio::time::Instant;

use super::about::SYNTAX_ERROR;
use super::port::Port;
use super::reply::{count, failure, text};

/// Keys that `KEYS` returns at most, and their bytes: it has to hold them all at once.
const KEYS_MAX: usize = 100_000;
const KEYS_BYTES_MAX: usize = 16 << 20;

/// The keys that a search found, and where it resumes.
#[derive(Debug)]
pub(super) struct Found {
    /// Those that match.
    pub(super) keys: Vec<Output>,
    /// The last key looked at; `None`: there are no more.
    pub(super) upto: Option<Bytes>,
}

/// Lists keys after `after` that match a pattern and a type.
pub(super) async fn search(
    node: &Node,
    after: &[u8],
    pattern: Option<&[u8]>,
    of: Option<&[u8]>,
    count: u32,
) -> Result<Found, Output> {
    // The pattern's literal prefix bounds the search.
    let pattern = pattern.unwrap_or(b"*");
    let prefix = literal_prefix(pattern);
    let from = if after.is_empty() { Vec::new() } else { [after, b"\0"].concat() };
    let scan = Scan {
        from: from.into(),
        prefix: Bytes::copy_from_slice(prefix),
        keys_max: count.clamp(1, u32::try_from(limits::PAGE_KEYS_MAX).expect("a small number")),
        bytes_max: u32::try_from(limits::PAGE_BYTES_MAX).expect("a few MiB"),
        values: false,
    };
    let deadline = Instant::now() + limits::READ_TIMEOUT_DEFAULT;
    let page = node.list(scan, Consistency::Linearizable, &[], deadline).await;
    let page = page.map_err(|error| failure(&error))?;
    let is_wanted = |it: &Listed| of.is_none_or(|of| it.kind.name().as_bytes() == of);
    let keys = page.keys.into_iter().filter(is_wanted).map(|listed| listed.key);
    let keys = keys.filter(|key| matches(pattern, key)).map(Output::Bytes).collect();
    Ok(Found { keys, upto: page.upto })
}

/// Answers `SCAN`.
pub(super) async fn scan(
    port: &Port,
    node: &Node,
    cursor: &Bytes,
    options: &[Bytes],
) -> Result<Output, Failure> {
    let (mut pattern, mut count, mut of) = (None, 10, None);
    let (options, rest) = options.as_chunks();
    for [option, value] in options {
        match option.to_ascii_uppercase().as_slice() {
            b"MATCH" => pattern = Some(&value[..]),
            b"COUNT" => {
                let number = integer(value).ok_or(NOT_AN_INTEGER)?;
                count = u32::try_from(number.min(i64::from(u32::MAX))).unwrap_or(0);
                if count == 0 {
                    return Err(SYNTAX_ERROR.into());
                }
            }
            b"TYPE" => of = Some(value.to_ascii_lowercase()),
            _ => return Err(SYNTAX_ERROR.into()),
        }
    }
    if !rest.is_empty() {
        return Err(SYNTAX_ERROR.into());
    }
    let after = meant(port, cursor)?;
    let found = match search(node, &after, pattern, of.as_deref(), count).await {
        Ok(found) => found,
        Err(failed) => return Ok(failed),
    };
    let next = found.upto.map_or(0, |key| port.cursors().remember(key));
    Ok(Output::List(vec![text(&next.to_string()), Output::List(found.keys)]))
}

/// Returns the key that a cursor stands for.
fn meant(port: &Port, cursor: &[u8]) -> Result<Bytes, Failure> {
    match args::cursor(cursor)? {
        0 => Ok(Bytes::new()),
        number => {
            let key = port.cursors().meant(number);
            key.ok_or_else(|| {
                "ERR invalid cursor: it is old or another node's; begin with 0".into()
            })
        }
    }
}

/// Answers `KEYS`.
pub(super) async fn matching(node: &Node, pattern: &[u8]) -> Result<Output, Failure> {
    let (mut keys, mut bytes, mut after) = (Vec::new(), 0, Bytes::new());
    loop {
        let count = u32::try_from(limits::PAGE_KEYS_MAX).expect("a page is small");
        let found = match search(node, &after, Some(pattern), None, count).await {
            Ok(found) => found,
            Err(failed) => return Ok(failed),
        };
        bytes += found.keys.iter().map(Output::bytes).sum::<usize>();
        keys.extend(found.keys);
        if KEYS_MAX < keys.len() || KEYS_BYTES_MAX < bytes {
            return Err("ERR too many keys match; use SCAN".into());
        }
        match found.upto {
            Some(upto) => after = upto,
            None => return Ok(Output::List(keys)),
        }
    }
}

/// Runs a command over all keys.
pub(super) async fn of_all(port: &Port, name: &str) -> Output {
    let (node, now) = (&port.node, Instant::now());
    let read_by = now + limits::READ_TIMEOUT_DEFAULT;
    let answered: Result<_, RequestError> = match name {
        "DBSIZE" => node.count_keys(read_by).await.map(count),
        "RANDOMKEY" => {
            node.any_key(read_by).await.map(|key| key.map_or(Output::Nil, Output::Bytes))
        }
        _flush => {
            // After any error, some keys may already be deleted.
            let why = match node.delete_prefix(&Bytes::new(), now + limits::TIMEOUT_MAX).await {
                Ok(done) if done.complete => return Output::Done,
                Ok(done) => format!("{} keys are deleted, and more are left", done.deleted),
                Err(error) => error.to_string(),
            };
            Ok(Output::Failed(format!("UNKNOWN {why}; the same command deletes the rest")))
        }
    };
    answered.unwrap_or_else(|error| port.failure(&error, None, false))
}
