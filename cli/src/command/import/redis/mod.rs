//! Converts Redis keys, from an RDB file or a live server, to import lines.
//!
//! ```text
//!   dump.rdb --> rdb --------+
//!                            +--> entries, each with its type --> lines
//!   a server --> connection -+                                 `-> what was left out, and why
//!                  server
//! ```

use std::io::{self, ErrorKind, Read};

use self::rdb::Rdb;
use crate::api::bulk::Line;
use crate::api::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::output::data::SkippedKeys;

mod collection;
mod connection;
mod packed;
pub(super) mod rdb;
pub(super) mod server;
mod stream;
#[cfg(test)]
mod tests;

/// How much of a string is read: all of it, if a cluster takes it.
const TEXT_BYTES_MAX: u64 = VALUE_BYTES_MAX as u64;

/// A key and its value.
#[derive(Debug)]
struct Entry {
    /// Of the databases of the source, the one that has it.
    database: u64,
    key: Text,
    held: Content,
    expiry: Expiry,
}

/// A key's value.
#[derive(Debug, PartialEq, Eq)]
enum Content {
    String(Text),
    /// The lines of a collection, still without their key.
    Collection(Vec<Line>),
    /// A collection that cannot be imported, and why.
    Unfit(String),
    /// It is of another type, which has this name in Redis.
    Other(String),
    /// The server refused to return it, with this error.
    Refused(String),
}

/// A string.
#[derive(Debug, PartialEq, Eq)]
struct Text {
    /// All of it, or the beginning of one that is longer than a cluster takes.
    head: Vec<u8>,
    len: u64,
}

/// A key's expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expiry {
    ForEver,
    /// So many milliseconds from now.
    For(u64),
    /// Until then, in Unix milliseconds.
    Until(u64),
}

impl Text {
    fn whole(bytes: Vec<u8>) -> Self {
        Self { len: bytes.len() as u64, head: bytes }
    }

    fn is_whole(&self) -> bool {
        self.head.len() as u64 == self.len
    }
}

impl Entry {
    /// Returns the import lines, or the reason that follows "left out keys".
    fn lines(self) -> Result<Vec<Line>, String> {
        if self.key.len == 0 {
            return Err("whose name is empty".to_owned());
        }
        if (KEY_BYTES_MAX as u64) < self.key.len {
            return Err(format!("whose name has more than {KEY_BYTES_MAX} bytes"));
        }
        let mut lines = match self.held {
            Content::String(value) if value.is_whole() => {
                vec![Line::of(&self.key.head, &value.head)]
            }
            Content::Collection(lines) => {
                let Line { key, key64, .. } = Line::of_key(&self.key.head);
                let named = |line| Line { key: key.clone(), key64: key64.clone(), ..line };
                lines.into_iter().map(named).collect()
            }
            Content::Unfit(why) => return Err(why),
            Content::String(_) => {
                return Err(format!("whose value has more than {VALUE_BYTES_MAX} bytes"));
            }
            Content::Other(name) => return Err(format!("of type {name}")),
            Content::Refused(said) => {
                return Err(format!("that the server does not return ({said})"));
            }
        };
        let first = lines.first_mut().ok_or("without items")?;
        match self.expiry {
            Expiry::ForEver => {}
            Expiry::For(ms) => first.ttl_ms = Some(ms),
            Expiry::Until(ms) => first.expires_at_ms = Some(ms),
        }
        Ok(lines)
    }

    /// Returns the import lines, or counts the key as skipped.
    fn taken(self, left: &mut SkippedKeys) -> Option<Vec<Line>> {
        let key = self.key.head.clone();
        self.lines().map_err(|why| left.add(&why, &key)).ok()
    }
}

/// A file that Redis saved.
pub(super) struct Dump {
    /// Nothing once it is read.
    rdb: Option<Rdb>,
    pub(super) left: SkippedKeys,
    /// The error that ended it early, if any.
    pub(super) broken: Option<String>,
}

impl Dump {
    pub(super) fn new(file: Box<dyn Read>) -> io::Result<Self> {
        Ok(Self { rdb: Some(Rdb::new(file)?), left: SkippedKeys::default(), broken: None })
    }

    /// Returns the lines of the next key that is taken.
    pub(super) fn next(&mut self) -> Option<Vec<Line>> {
        while let Some(rdb) = &mut self.rdb {
            match rdb.next() {
                Ok(Some(entry)) if entry.database != 0 => {
                    self.left.add(&format!("of database {}", entry.database), &entry.key.head);
                }
                Ok(Some(entry)) => {
                    if let Some(lines) = entry.taken(&mut self.left) {
                        return Some(lines);
                    }
                }
                Ok(None) => self.rdb = None,
                Err(error) => {
                    let at = rdb.read();
                    self.broken = Some(if error.kind() == ErrorKind::UnexpectedEof {
                        format!("it is truncated after {at} bytes")
                    } else {
                        format!("{error} (byte {at})")
                    });
                    self.rdb = None;
                }
            }
        }
        None
    }
}
