//! Reads the items of a live memcached, in the order of its list of keys.
//!
//! Requests are pipelined, and replies are read one at a time, so memory holds one value. Line N is always key N of the
//! list: one that is gone or left out is a blank line.

use std::collections::VecDeque;
use std::io;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use indicatif::ProgressBar;
use serde::{Deserialize, Serialize};
use steadfast_client::api::bulk::Line;
use steadfast_client::api::units::duration_to_ms;
use tokio::time::Instant;

use super::connection::{MemcachedSourceConnection, quote_reply, server_io_error, unexpected_reply_error};
use super::key_list::{ListedMemcachedKey, MemcachedKeyList};
use crate::command::error::CliError;
use crate::command::import::limits::{TTL_MS_MAX, VALUE_BYTES_MAX};
use crate::memcached_text::{MemcachedValueHeader, parse_number};
use crate::output::skipped::SkippedImportKeys;

/// Bytes of pipelined memcached requests past which no more are added. They fit into a socket's buffer, so sending
/// never waits for a server that waits for its replies to be read.
const BATCH_BYTES_MAX: usize = 16 << 10;
/// Longest key in a request, in base64 too.
const KEY_BYTES_MAX: usize = 250;

/// The keys that an import has left out. A resumed import reads some of them again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SkippedMemcachedKeys {
    pub(crate) keys: SkippedImportKeys,
    /// The line of the last key that was left out.
    last_line: u64,
}

pub(crate) struct MemcachedServerReader {
    connection: MemcachedSourceConnection,
    pub(crate) list: MemcachedKeyList,
    /// The keys of the batch whose replies are still to come, and how each is written in a request, if it can be.
    asked: VecDeque<(ListedMemcachedKey, Option<Vec<u8>>)>,
    asked_at: Instant,
    /// The `md` commands that give back the rights to recache which the batch has won.
    give_back: Vec<Vec<u8>>,
    pub(crate) skipped: SkippedMemcachedKeys,
    pub(crate) marks_items: bool,
    bar: ProgressBar,
}

/// What the server has for a key.
enum MemcachedLookup {
    Found {
        value: Vec<u8>,
        flags: u32,
        ttl_ms: Option<u64>,
    },
    Gone,
    /// The key cannot be imported. The string is the reason, worded to follow "left out keys" in a message.
    Unimportable(String),
}

/// A server that has accepted the login, and whose keys are not listed yet.
pub(crate) struct MemcachedServer(MemcachedSourceConnection);

impl MemcachedServer {
    pub(crate) fn connect(url: &str) -> Result<Self, CliError> {
        MemcachedSourceConnection::open(url).map(Self)
    }

    pub(crate) fn name(&self) -> &str {
        &self.0.name
    }

    /// Lists the server's keys into the file `list`, or with `resume` takes the keys that the file has.
    pub(crate) fn into_reader(mut self, list: &Path, resume: bool) -> Result<MemcachedServerReader, CliError> {
        let list = if resume { MemcachedKeyList::open(list) } else { MemcachedKeyList::fetch(&mut self.0, list) }?;
        Ok(MemcachedServerReader {
            connection: self.0,
            list,
            asked: VecDeque::new(),
            asked_at: Instant::now(),
            give_back: Vec::new(),
            skipped: SkippedMemcachedKeys::default(),
            marks_items: false,
            bar: ProgressBar::hidden(),
        })
    }
}

impl MemcachedServerReader {
    pub(crate) fn name(&self) -> &str {
        &self.connection.name
    }

    /// Passes over the keys that are imported, and shows progress on `bar`.
    pub(crate) fn resume_from(
        &mut self,
        lines: u64,
        skipped: SkippedMemcachedKeys,
        bar: ProgressBar,
    ) -> Result<(), CliError> {
        (0..lines).try_for_each(|_| self.list.next_key().map(drop))?;
        bar.set_length(self.list.count);
        bar.set_position(lines);
        (self.skipped, self.bar) = (skipped, bar);
        Ok(())
    }

    /// Appends the line with this number to `part`. Returns whether there was one.
    pub(crate) fn append_line(&mut self, number: u64, part: &mut Vec<u8>) -> Result<bool, CliError> {
        if self.asked.is_empty() {
            let requests = self.encode_next_batch()?;
            let sent = self.give_back_recache_rights().and_then(|()| self.connection.socket.send(&requests));
            sent.map_err(|error| server_io_error(self.name(), &error))?;
        }
        let Some((key, token)) = self.asked.pop_front() else { return Ok(false) };
        let lookup = match token {
            None => Ok(MemcachedLookup::Unimportable("whose binary name the text protocol cannot carry".to_owned())),
            Some(token) if self.connection.has_meta_commands => self.read_meta_reply(&token),
            Some(_) => self.read_get_reply(&key),
        };
        self.bar.inc(1);
        match lookup.map_err(|error| server_io_error(self.name(), &error))? {
            MemcachedLookup::Found { value, flags, ttl_ms } if ttl_ms != Some(0) => {
                Line { flags, ttl_ms, memcached: self.marks_items && flags == 0, ..Line::of(&key.name, &value) }
                    .push_to(part);
            }
            MemcachedLookup::Unimportable(why) if self.skipped.last_line < number => {
                self.skipped.keys.add(&why, &key.name);
                self.skipped.last_line = number;
                part.push(b'\n');
            }
            MemcachedLookup::Found { .. } | MemcachedLookup::Gone | MemcachedLookup::Unimportable(_) => {
                part.push(b'\n')
            }
        }
        Ok(true)
    }

    fn encode_next_batch(&mut self) -> Result<Vec<u8>, CliError> {
        let (mut requests, is_meta) = (Vec::new(), self.connection.has_meta_commands);
        // With `u`, an item keeps its place in the LRU.
        let (command, options): (&[u8], &[u8]) = if is_meta { (b"mg ", b" v f t c u\r\n") } else { (b"get ", b"\r\n") };
        while requests.len().max(self.asked.len()) < BATCH_BYTES_MAX
            && let Some(key) = self.list.next_key()?
        {
            let token = encode_key(&key.name, is_meta);
            requests.extend(token.iter().flat_map(|token| [command, token, options]).flatten());
            self.asked.push_back((key, token));
        }
        self.asked_at = Instant::now();
        Ok(requests)
    }

    /// Reads the reply to memcached's `mg`: `VA bytes f.. t.. c..` and the value.
    fn read_meta_reply(&mut self, token: &[u8]) -> io::Result<MemcachedLookup> {
        let line = self.connection.read_line()?;
        let Some(fields) = line.strip_prefix(b"VA ") else { return lookup_without_value("mg", &line) };
        let words = || fields.split(|byte| *byte == b' ');
        let field = |letter: u8| words().find_map(|word| word.strip_prefix(&[letter]));
        let numbers =
            || Some((parse_number(words().next()?)?, parse_number(field(b'f')?)?, parse_number(field(b't')?)?));
        let (bytes, flags, ttl_s): (u64, u32, i64) = numbers().ok_or_else(|| unexpected_reply_error("mg", &line))?;
        if let Some(cas) = field(b'c').filter(|_| field(b'W').is_some()) {
            self.give_back.push([b"md ", token, b" I C", cas, b"\r\n"].concat());
        }
        let found = self.read_value(bytes, flags, u64::try_from(ttl_s).ok(), self.asked_at)?;
        // An invalidated item, or the empty one that stands in while a client computes the value.
        let is_no_value = field(b'X').is_some() || bytes == 0 && field(b'Z').is_some();
        Ok(if is_no_value { MemcachedLookup::Gone } else { found })
    }

    /// Reads the reply to a `get`. It does not tell the expiry, so the expiry comes from the list of keys.
    fn read_get_reply(&mut self, key: &ListedMemcachedKey) -> io::Result<MemcachedLookup> {
        let line = self.connection.read_line()?;
        let Some(header) = MemcachedValueHeader::parse(&line).filter(|header| header.key == key.name) else {
            return lookup_without_value("get", &line);
        };
        let (unix_s, then) = self.connection.clock;
        let ttl_s = key.expires_at_s.map(|at_s| at_s.saturating_sub(unix_s));
        let found = self.read_value(header.bytes as u64, header.flags, ttl_s, then)?;
        match self.connection.read_line()? {
            end if end == b"END" => Ok(found),
            other => Err(unexpected_reply_error("get", &other)),
        }
    }

    /// Reads an item's value. `ttl_s` is what was left of the item's TTL at the time `then`.
    fn read_value(&mut self, bytes: u64, flags: u32, ttl_s: Option<u64>, then: Instant) -> io::Result<MemcachedLookup> {
        let fits = bytes <= VALUE_BYTES_MAX as u64;
        let value = self.connection.socket.read_value(bytes, if fits { bytes } else { 0 })?.head;
        if !fits {
            return Ok(MemcachedLookup::Unimportable(format!("whose value has more than {VALUE_BYTES_MAX} bytes")));
        }
        let left_ms = |ttl_s: u64| ttl_s.saturating_mul(1000).saturating_sub(duration_to_ms(then.elapsed()));
        Ok(MemcachedLookup::Found { value, flags, ttl_ms: ttl_s.map(|ttl_s| left_ms(ttl_s).min(TTL_MS_MAX)) })
    }

    /// Only the first reader of an invalidated item is told to recache it. Invalidating it again passes that right
    /// on to the application, which would otherwise serve the old value until it expires.
    fn give_back_recache_rights(&mut self) -> io::Result<()> {
        let commands = std::mem::take(&mut self.give_back);
        self.connection.socket.send(&commands.concat())?;
        // If it fails, the item has changed or gone meanwhile.
        commands.iter().try_for_each(|_| self.connection.read_line().map(drop))
    }
}

/// Returns a key as a request has it, with the flag for base64 if it needs that.
fn encode_key(name: &[u8], has_base64: bool) -> Option<Vec<u8>> {
    if !name.iter().any(|byte| b" \r\n\0".contains(byte)) {
        return (1..=KEY_BYTES_MAX).contains(&name.len()).then(|| name.to_vec());
    }
    let encoded = STANDARD.encode(name);
    (has_base64 && encoded.len() <= KEY_BYTES_MAX).then(|| (encoded + " b").into_bytes())
}

fn lookup_without_value(command: &str, line: &[u8]) -> io::Result<MemcachedLookup> {
    match line {
        b"EN" | b"END" => Ok(MemcachedLookup::Gone),
        _ if line.starts_with(b"CLIENT_ERROR ") || line.starts_with(b"SERVER_ERROR ") => {
            Ok(MemcachedLookup::Unimportable(format!("that the server does not return ({})", quote_reply(line))))
        }
        _ => Err(unexpected_reply_error(command, line)),
    }
}
