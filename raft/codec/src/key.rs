//! Keys: a name in a numbered database (decision 17).
//!
//! In memory a key is one byte string, its *sort key*, which orders keys by database and then by name:
//!
//! ```text
//!   name                     database 0, unless the name begins with 0xff
//!   0xff | database | name   all others
//! ```
//!
//! Sort keys are never stored or sent. The encoding is:
//!
//! ```text
//!   length u16 | name                              database 0 and 1 to 1,024 bytes, as in release 0.1
//!   0x8000 + database u16 | length u32 | name      all others, since 0.3
//! ```

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;

use bytes::Bytes;

use super::{ByteSink, ByteSource, Decode, DecodeError, Encode};
use crate::limits;

/// Begins the sort keys that hold their database. No UTF-8 has it, so it costs text keys of database 0 nothing.
const ESCAPE: u8 = 0xff;
/// Set in place of a length, in the encoding that holds a database.
const EXTENDED: u16 = 1 << 15;

const _: () = assert!(limits::KEY_BYTES_MAX < EXTENDED as usize);

/// One of the [`Database::COUNT`] sets of keys that Redis's `SELECT` chooses between.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Database(u8);

/// A database and a name of at most [`limits::LONG_KEY_BYTES_MAX`] bytes, any bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Bytes);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("the key is empty; a key has 1 to {} bytes", limits::KEY_BYTES_MAX)]
    Empty,
    #[error("the key has {bytes} bytes; a key has 1 to {} bytes", limits::KEY_BYTES_MAX)]
    TooLong { bytes: usize },
    #[error("the key has {bytes} bytes, more than the setting key_bytes_max allows")]
    OverSetting { bytes: usize },
}

impl Database {
    /// Fixed for ever: a call has four bits for its database.
    pub const COUNT: u8 = 16;
    /// The default database, and the only one before release 0.3.
    pub const ZERO: Self = Self(0);

    pub fn new(number: u8) -> Option<Self> {
        (number < Self::COUNT).then_some(Self(number))
    }

    pub fn all() -> impl Iterator<Item = Self> {
        (0..Self::COUNT).map(Self)
    }

    pub fn number(self) -> u8 {
        self.0
    }

    /// Returns the sort key of a name in this database.
    #[inline]
    pub fn sort_key(self, name: &[u8]) -> Cow<'_, [u8]> {
        if self == Self::ZERO && name.first() != Some(&ESCAPE) {
            name.into()
        } else {
            [&[ESCAPE, self.0], name].concat().into()
        }
    }

    /// Returns the sort keys of all names in this database that begin with `prefix`.
    pub fn sort_key_range(self, prefix: &[u8]) -> Range<Vec<u8>> {
        let start = self.sort_key(prefix).into_owned();
        let end = match start.iter().rposition(|byte| *byte != u8::MAX) {
            Some(last) => [&start[..last], &[start[last] + 1]].concat(),
            None => vec![ESCAPE, self.0 + 1],
        };
        start..end
    }
}

impl Key {
    /// Returns a key of any database, whose name may be empty or long.
    #[inline]
    pub fn new(db: Database, name: Bytes) -> Result<Self, KeyError> {
        if limits::LONG_KEY_BYTES_MAX < name.len() {
            return Err(KeyError::OverSetting { bytes: name.len() });
        }
        Ok(match db.sort_key(&name) {
            Cow::Borrowed(_) => Self(name),
            Cow::Owned(escaped) => Self(escaped.into()),
        })
    }

    /// Copies what [`Key::sort_key`] has returned.
    pub fn from_sort_key(sort_key: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(sort_key))
    }

    /// Returns the database and the name in a sort key.
    #[inline]
    pub fn split_sort_key(sort_key: &[u8]) -> (Database, &[u8]) {
        if let [ESCAPE, db, name @ ..] = sort_key { (Database(*db), name) } else { (Database::ZERO, sort_key) }
    }

    #[inline]
    pub fn sort_key(&self) -> &[u8] {
        &self.0
    }

    #[inline]
    pub fn db(&self) -> Database {
        Self::split_sort_key(&self.0).0
    }

    /// Returns the key's name.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        Self::split_sort_key(&self.0).1
    }

    /// Returns the key's name.
    pub fn into_bytes(mut self) -> Bytes {
        self.0.split_off(self.0.len() - self.as_bytes().len())
    }

    /// Returns the key of the same name in `db`.
    pub fn in_db(self, db: Database) -> Self {
        if db == self.db() { self } else { Self(db.sort_key(self.as_bytes()).into_owned().into()) }
    }

    /// Whether the key needs release 0.3: it is empty, long, or not in database 0.
    #[inline]
    pub fn is_extended(&self) -> bool {
        is_extended(self.db(), self.as_bytes().len())
    }

    /// Encodes the key that has this sort key.
    #[inline]
    pub fn encode_sort_key(sort_key: &[u8], out: &mut impl ByteSink) {
        let (db, name) = Self::split_sort_key(sort_key);
        KeyHeader { db, name_bytes: name.len() }.put(out);
        out.put_raw(name);
    }
}

#[inline]
fn is_extended(db: Database, name_bytes: usize) -> bool {
    db != Database::ZERO || !(1..=limits::KEY_BYTES_MAX).contains(&name_bytes)
}

/// A key as HTTP names it: 1 to [`limits::KEY_BYTES_MAX`] bytes, in database 0.
impl TryFrom<Bytes> for Key {
    type Error = KeyError;

    fn try_from(bytes: Bytes) -> Result<Self, KeyError> {
        match bytes.len() {
            0 => Err(KeyError::Empty),
            len if limits::KEY_BYTES_MAX < len => Err(KeyError::TooLong { bytes: len }),
            _ => Self::new(Database::ZERO, bytes),
        }
    }
}

/// What precedes the name in a key's encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyHeader {
    pub db: Database,
    pub name_bytes: usize,
}

impl Encode for KeyHeader {
    #[inline]
    fn put(&self, out: &mut impl ByteSink) {
        if is_extended(self.db, self.name_bytes) {
            (EXTENDED | u16::from(self.db.0)).put(out);
            out.put_len32(self.name_bytes);
        } else {
            out.put_len16(self.name_bytes);
        }
    }
}

impl Decode for KeyHeader {
    #[inline]
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let head: u16 = input.read()?;
        let db = head.checked_sub(EXTENDED).and_then(|db| Database::new(db.try_into().ok()?));
        let name_bytes = match db {
            Some(_) => input.read_len32(limits::LONG_KEY_BYTES_MAX, "key")?,
            None => super::check_limit(head.into(), limits::KEY_BYTES_MAX, "key")?,
        };
        // Each key has one encoding, so that equal states have equal snapshots.
        if is_extended(db.unwrap_or_default(), name_bytes) != db.is_some() {
            return Err(DecodeError::OutOfBounds { what: "key" });
        }
        Ok(Self { db: db.unwrap_or_default(), name_bytes })
    }
}

impl Encode for Key {
    #[inline]
    fn put(&self, out: &mut impl ByteSink) {
        Self::encode_sort_key(&self.0, out);
    }
}

impl Decode for Key {
    #[inline]
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let KeyHeader { db, name_bytes } = input.read()?;
        Self::new(db, input.read_raw(name_bytes)?).map_err(|_long| DecodeError::OutOfBounds { what: "key" })
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.as_bytes().escape_ascii())?;
        if self.db() == Database::ZERO { Ok(()) } else { write!(f, " (db {})", self.db()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All names of up to three bytes that could be mistaken for an escape, in three databases.
    fn tricky_keys() -> Vec<(Database, Vec<u8>, Key)> {
        let mut names = vec![Vec::new()];
        for at in 0..21 {
            let stem: Vec<u8> = names[at].clone();
            names.extend([0, 1, 0xfe, 0xff].map(|byte| [&stem[..], &[byte]].concat()));
        }
        let keys = [0, 1, 15].into_iter().flat_map(|db| names.iter().map(move |name| (Database(db), name)));
        keys.map(|(db, name)| (db, name.clone(), Key::new(db, name.clone().into()).unwrap())).collect()
    }

    #[test]
    fn keys_order_by_database_and_name_and_a_prefix_is_one_range() {
        let keys = tricky_keys();
        for (db, name, key) in &keys {
            assert_eq!((key.db(), key.as_bytes(), &key.clone().into_bytes()[..]), (*db, &name[..], &name[..]));
            assert_eq!(Key::from_bytes(key.to_bytes()).as_ref(), Ok(key));
            let range = db.sort_key_range(name);
            for (other_db, other_name, other) in &keys {
                assert_eq!(key.cmp(other), (db, name).cmp(&(other_db, other_name)));
                assert_eq!(range.contains(&other.sort_key().to_vec()), other_db == db && other_name.starts_with(name));
            }
        }
    }

    /// These bytes are on users' disks.
    #[test]
    fn each_key_has_one_stable_encoding() {
        let key = |db, name: &[u8]| Key::new(Database(db), Bytes::copy_from_slice(name)).unwrap();
        assert_eq!(key(0, b"\xff\x01").to_bytes(), b"\0\x02\xff\x01"[..]);
        assert_eq!(key(0, b"").to_bytes(), b"\x80\0\0\0\0\0"[..]);
        assert_eq!(key(7, b"k").to_bytes(), b"\x80\x07\0\0\0\x01k"[..]);
        assert_eq!(key(0, &[0; 1_025]).to_bytes()[..6], *b"\x80\0\0\0\x04\x01");
        for bad in [&b"\0\0"[..], b"\x80\0\0\0\0\x01k", b"\x80\x10\0\0\0\x01k", b"\x80\x01\x7f\0\0\0"] {
            assert!(Key::from_bytes(bad).is_err(), "{bad:?}");
        }
    }
}
