//! Commands about all keys, as scripts and transactions run them: on the leader's copy of a cluster's only shard.

use std::fmt::Write;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::Database;

use super::cursors::ShardScanCursors;
use super::delete::DELPREFIX;
use crate::commands::args::{NOT_AN_INTEGER, SYNTAX_ERROR, parse_cursor, parse_integer};
use crate::commands::glob::{glob_matches, literal_prefix};
use crate::commands::{CommandSpec, redis_version};
use crate::entry::access::UserRights;
use crate::entry::call::{RedisCall, RedisReply};
use crate::failure::Failure;
use crate::keyspace::KeyspaceReadView;
use crate::keyspace::stored::StoredKeyValue;
use crate::keyspace::usage::KeyTotals;
use crate::permissions::{AccessDenied, AclCategory, CommandPermission, RequiredAccess};
use crate::values::collection::ValueType;

/// The steps of matching a pattern that count as one visit.
const GLOB_STEPS_PER_VISIT: usize = 4 << 10;
/// How many keys `RANDOMKEY` draws in search of one that has not expired.
const DRAWS_MAX: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyspaceCommand {
    DbSize,
    FlushAll,
    FlushDb,
    Info,
    Keys,
    RandomKey,
    Scan,
}

impl KeyspaceCommand {
    const ALL: [Self; 7] =
        [Self::DbSize, Self::FlushAll, Self::FlushDb, Self::Info, Self::Keys, Self::RandomKey, Self::Scan];

    pub fn by_name(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|it| name.eq_ignore_ascii_case(it.name().as_bytes()))
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::DbSize => "DBSIZE",
            Self::FlushAll => "FLUSHALL",
            Self::FlushDb => "FLUSHDB",
            Self::Info => "INFO",
            Self::Keys => "KEYS",
            Self::RandomKey => "RANDOMKEY",
            Self::Scan => "SCAN",
        }
    }

    pub(crate) fn accepts_arg_count(self, count: usize) -> bool {
        match self {
            Self::DbSize | Self::RandomKey => count == 0,
            Self::Keys => count == 1,
            Self::Scan => 1 <= count,
            Self::FlushAll | Self::FlushDb | Self::Info => true,
        }
    }

    fn permission(self) -> CommandPermission {
        let (category, access) = match self {
            Self::Info => (AclCategory::Connection, RequiredAccess::Login),
            Self::FlushAll | Self::FlushDb => (AclCategory::Keyspace, RequiredAccess::Write),
            Self::DbSize | Self::Keys | Self::RandomKey | Self::Scan => (AclCategory::Keyspace, RequiredAccess::Read),
        };
        CommandPermission::new(self.name(), category, access)
    }

    /// Listings leave out what the caller may not see. The others need the right to all keys.
    pub(crate) fn check_rights(self, rights: &UserRights) -> Result<(), AccessDenied> {
        let filters = matches!(self, Self::Keys | Self::Scan);
        rights.check_access(&self.permission(), (!filters).then_some(&b""[..]))
    }
}

/// The arguments of `SCAN`.
#[derive(Clone, Copy, Debug)]
pub struct KeyScanArgs<'a> {
    pub cursor: u64,
    pub pattern: &'a [u8],
    pub count: usize,
    kind: Option<&'a [u8]>,
}

impl<'a> KeyScanArgs<'a> {
    pub fn parse(args: &'a [Bytes]) -> Result<Self, Failure> {
        let (cursor, options) = args.split_first().ok_or(SYNTAX_ERROR)?;
        let mut scan = Self { cursor: parse_cursor(cursor)?, pattern: b"*", count: 10, kind: None };
        let (options, rest) = options.as_chunks();
        for [option, value] in options {
            match option.to_ascii_uppercase().as_slice() {
                b"MATCH" => scan.pattern = value,
                b"COUNT" => {
                    let number = usize::try_from(parse_integer(value).ok_or(NOT_AN_INTEGER)?);
                    scan.count = number.ok().filter(|count| 0 < *count).ok_or(SYNTAX_ERROR)?;
                }
                b"TYPE" => scan.kind = Some(value),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if rest.is_empty() { Ok(scan) } else { Err(SYNTAX_ERROR) }
    }

    pub fn selects(&self, key: &[u8], kind: ValueType) -> bool {
        self.kind.is_none_or(|it| it.eq_ignore_ascii_case(kind.name().as_bytes())) && glob_matches(self.pattern, key)
    }
}

pub fn check_flush_args(args: &[Bytes]) -> Result<(), Failure> {
    match args {
        [] => Ok(()),
        [mode] if mode.eq_ignore_ascii_case(b"SYNC") || mode.eq_ignore_ascii_case(b"ASYNC") => Ok(()),
        _ => Err(SYNTAX_ERROR),
    }
}

/// Returns the call that empties a database in one step.
pub(crate) fn flush_call(db: Database) -> RedisCall {
    let (operation, _) = CommandSpec::by_name(DELPREFIX.name.as_bytes()).expect("it is listed");
    let args = vec![Bytes::new(), limits::DELETED_WITH_EVENTS_MAX.to_string().into(), "ALL".into()];
    RedisCall { operation, db, args }
}

/// Whether `INFO` with these arguments has a section that it shows by default.
pub fn is_info_section_asked(args: &[Bytes], section: &str) -> bool {
    let names = [section, "default", "all", "everything"];
    args.is_empty() || args.iter().any(|arg| names.iter().any(|name| arg.eq_ignore_ascii_case(name.as_bytes())))
}

/// A command that reads, with as many arguments as it accepts.
#[derive(Debug)]
pub(crate) struct KeyspaceRequest<'a> {
    pub(crate) view: KeyspaceReadView<'a>,
    pub(crate) db: Database,
    /// `None`: all.
    pub(crate) rights: Option<&'a UserRights>,
    pub(crate) args: &'a [Bytes],
}

impl KeyspaceRequest<'_> {
    pub(crate) fn random_key(&self) -> RedisReply {
        let mut rng = self.view.seeded_rng();
        let found = (0..DRAWS_MAX).find_map(|_| self.view.random_key(self.db, rng.next_u64()));
        found.map_or(RedisReply::Nil, key_reply)
    }

    pub(crate) fn keys(&self) -> Result<RedisReply, Failure> {
        let scan = KeyScanArgs { cursor: 0, pattern: &self.args[0], count: usize::MAX, kind: None };
        self.page(KeyspaceCommand::Keys, &scan, b"").map(|(keys, _)| keys)
    }

    pub(crate) fn scan(&self, cursors: &ShardScanCursors) -> Result<RedisReply, Failure> {
        let scan = KeyScanArgs::parse(self.args)?;
        let from = match scan.cursor {
            0 => Bytes::new(),
            cursor => match cursors.cache.redeem(cursor) {
                Some(key) => key,
                // Another node has issued it.
                None => {
                    self.find_key(KeyspaceCommand::Scan, scan.pattern, b"", |it| {
                        Ok(cursors.cursor_for(it.key()) == cursor)
                    })?
                    .ok_or("invalid cursor: this node has not issued it, and its key is gone; begin with 0")?
                }
            },
        };
        let (keys, next) = self.page(KeyspaceCommand::Scan, &scan, &from)?;
        let cursor = next.map_or(0, |key| {
            let cursor = cursors.cursor_for(&key);
            cursors.cache.remember_resume_key(cursor, &key);
            cursor
        });
        Ok(RedisReply::List(vec![RedisReply::Bytes(cursor.to_string().into()), keys]))
    }

    /// Returns the keys that a scan selects among its count from `from` on, and the next key.
    fn page(
        &self,
        command: KeyspaceCommand,
        scan: &KeyScanArgs<'_>,
        from: &[u8],
    ) -> Result<(RedisReply, Option<Bytes>), Failure> {
        let (mut keys, mut left, mut room) = (Vec::new(), scan.count, self.view.reply_budget());
        let next = self.find_key(command, scan.pattern, from, |stored| {
            if left == 0 {
                return Ok(true);
            }
            left -= 1;
            if scan.selects(stored.key(), stored.kind()) {
                keys.push(room.charge_reply(key_reply(stored), "use SCAN, with a lower COUNT")?);
            }
            Ok(false)
        })?;
        Ok((RedisReply::List(keys), next))
    }

    /// Returns the first key from `from` on that `is_it` accepts, among those that have the pattern's literal prefix
    /// and that the caller may list.
    fn find_key(
        &self,
        command: KeyspaceCommand,
        pattern: &[u8],
        from: &[u8],
        mut is_it: impl FnMut(&StoredKeyValue) -> Result<bool, Failure>,
    ) -> Result<Option<Bytes>, Failure> {
        let (permission, prefix, mut visits) =
            (command.permission(), literal_prefix(pattern), self.view.visit_budget());
        let prefixes = self.rights.map_or(Ok(vec![prefix]), |it| it.permitted_subprefixes(&permission, prefix))?;
        let keyspace = self.view.stored_keyspace();
        for stored in prefixes.into_iter().flat_map(|prefix| keyspace.iter_prefix(self.db, prefix, from)) {
            visits.charge(1 + stored.key().len().saturating_mul(pattern.len()) / GLOB_STEPS_PER_VISIT)?;
            if stored.exists_at(self.view.now()) && is_it(stored)? {
                return Ok(Some(Bytes::copy_from_slice(stored.key())));
            }
        }
        Ok(None)
    }

    /// Returns the fields of `INFO` that a shard knows. Those about the data are left out unless it `has_all_keys`.
    pub(crate) fn info(&self, has_all_keys: bool) -> RedisReply {
        let keyspace = self.view.stored_keyspace();
        let mut sections = vec![
            ("Server", format!("redis_version:{}\r\n", redis_version(keyspace.release()))),
            ("Persistence", "loading:0\r\n".to_owned()),
            ("Replication", "role:master\r\n".to_owned()),
        ];
        if has_all_keys {
            let mut dbs = String::new();
            for db in Database::all() {
                let KeyTotals { keys, expiring_keys, .. } = keyspace.db_totals(db);
                if 0 < keys {
                    write!(dbs, "db{db}:keys={keys},expires={expiring_keys},avg_ttl=0\r\n").expect("a text takes all");
                }
            }
            sections.extend([("Memory", format!("used_memory:{}\r\n", keyspace.bytes())), ("Keyspace", dbs)]);
        }
        sections.retain(|(name, _)| is_info_section_asked(self.args, name));
        let sections: Vec<_> = sections.iter().map(|(name, fields)| format!("# {name}\r\n{fields}")).collect();
        RedisReply::Bytes(sections.join("\r\n").into())
    }
}

fn key_reply(stored: &StoredKeyValue) -> RedisReply {
    RedisReply::Bytes(Bytes::copy_from_slice(stored.key()))
}
