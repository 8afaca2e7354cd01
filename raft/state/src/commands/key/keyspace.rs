//! Commands about all keys, as scripts and transactions run them: on copies of all shards.

use std::fmt::Write;

use bytes::Bytes;
use steadfast_codec::types::{Database, ShardId};
use steadfast_codec::{Encode, SlotSet, limits};

use super::cursors::ShardScanCursors;
use super::delete::DELPREFIX;
use super::exists::RANDOMKEY;
use super::rename::parse_swapped;
use crate::commands::args::{NOT_AN_INTEGER, SYNTAX_ERROR, parse_cursor, parse_integer};
use crate::commands::cross_shard::keyspace::CrossShardKeyspace;
use crate::commands::cross_shard::workspace::{KeyPage, KeyRange, ShardTotals};
use crate::commands::glob::{glob_matches, literal_prefix};
use crate::commands::{REDIS_VERSION, run_read_call};
use crate::context::{CommandContext, ItemVisitBudget, SeededRng};
use crate::entry::access::UserRights;
use crate::entry::call::{RedisCall, RedisReply};
use crate::failure::{Failure, FailureKind};
use crate::keyspace::Keyspace;
use crate::permissions::{AccessDenied, AclCategory, CommandPermission, RequiredAccess};
use crate::values::collection::ValueType;

/// How many steps of matching a glob pattern count as one item against a call's limit on visited items.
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
    SwapDb,
}

impl KeyspaceCommand {
    const ALL: [Self; 8] = [
        Self::DbSize,
        Self::FlushAll,
        Self::FlushDb,
        Self::Info,
        Self::Keys,
        Self::RandomKey,
        Self::Scan,
        Self::SwapDb,
    ];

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
            Self::SwapDb => "SWAPDB",
        }
    }

    pub(crate) fn accepts_arg_count(self, count: usize) -> bool {
        match self {
            Self::DbSize | Self::RandomKey => count == 0,
            Self::Keys => count == 1,
            Self::Scan => 1 <= count,
            Self::SwapDb => count == 2,
            Self::FlushAll | Self::FlushDb | Self::Info => true,
        }
    }

    fn permission(self) -> CommandPermission {
        let (category, access) = match self {
            Self::Info => (AclCategory::Connection, RequiredAccess::Login),
            Self::FlushAll | Self::FlushDb | Self::SwapDb => (AclCategory::Keyspace, RequiredAccess::Write),
            Self::DbSize | Self::Keys | Self::RandomKey | Self::Scan => (AclCategory::Keyspace, RequiredAccess::Read),
        };
        CommandPermission::new(self.name(), category, access)
    }

    /// Checks that `rights` allow this command. `KEYS` and `SCAN` leave out what the caller may not see. The other
    /// commands need the right to all keys.
    pub fn check_rights(self, rights: &UserRights, db: Database, args: &[Bytes]) -> Result<(), AccessDenied> {
        let permission = self.permission();
        let check_listing =
            |pattern: &[u8]| rights.in_db(db).permitted_subprefixes(&permission, literal_prefix(pattern)).map(drop);
        let dbs = match (self, args) {
            (Self::Keys, _) => return check_listing(args.first().map_or(&b"*"[..], |pattern| &pattern[..])),
            (Self::Scan, _) => return check_listing(KeyScanArgs::parse(args).map_or(&b"*"[..], |scan| scan.pattern)),
            // Enough draws list all names.
            (Self::RandomKey, _) => {
                rights.in_db(db).check_access(&CommandPermission::SCAN, [&b""[..]]).map(|()| [db; 2])?
            }
            (Self::SwapDb, [one, other]) => parse_swapped([one, other]).unwrap_or([db; 2]),
            _ => [db; 2],
        };
        dbs.into_iter().try_for_each(|db| rights.in_db(db).check_access(&permission, [&b""[..]]))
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
    const EVERY_KEY: Self = Self { cursor: 0, pattern: b"*", count: usize::MAX, kind: None };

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
pub fn flush_call(db: Database) -> RedisCall {
    flush_call_within(db, None)
}

/// Returns the same for the keys in some slots. `None`: in all.
pub(crate) fn flush_call_within(db: Database, slots: Option<&SlotSet>) -> RedisCall {
    let mut args = vec![Bytes::new(), limits::DELETED_WITH_EVENTS_MAX.to_string().into()];
    match slots {
        Some(slots) => args.extend([Bytes::from("SLOTS"), slots.to_bytes()]),
        None => args.push("ALL".into()),
    }
    RedisCall::of(&DELPREFIX, db, args)
}

/// Whether `INFO` with these arguments has a section that it shows by default.
pub fn is_info_section_asked(args: &[Bytes], section: &str) -> bool {
    let names = [section, "default", "all", "everything"];
    args.is_empty() || args.iter().any(|arg| names.iter().any(|name| arg.eq_ignore_ascii_case(name.as_bytes())))
}

/// Where a command about all keys finds them.
#[derive(Debug)]
pub(crate) enum AllKeys<'a> {
    /// On a cluster's only shard.
    OneShard(&'a Keyspace),
    Shards(&'a mut CrossShardKeyspace),
}

impl AllKeys<'_> {
    fn totals(&mut self, shards: &[ShardId]) -> Result<Vec<ShardTotals>, Failure> {
        match self {
            Self::OneShard(keyspace) => Ok(vec![ShardTotals::of(keyspace)]),
            Self::Shards(all) => shards.iter().map(|shard| all.totals(*shard)).collect(),
        }
    }

    /// Returns for each shard and database how many hashes have expiring fields.
    fn count_expiring_hashes(&mut self, shards: &[ShardId]) -> Result<Vec<Vec<u64>>, Failure> {
        match self {
            Self::OneShard(keyspace) => Ok(vec![keyspace.count_expiring_hashes()]),
            Self::Shards(all) => shards.iter().map(|shard| all.count_expiring_hashes(*shard)).collect(),
        }
    }

    fn list(&mut self, shard: ShardId, range: KeyRange) -> Result<KeyPage, Failure> {
        match self {
            Self::OneShard(keyspace) => Ok(range.list(keyspace)),
            Self::Shards(all) => all.list(shard, range),
        }
    }
}

/// A read-only command about all keys, with as many arguments as it accepts.
#[derive(Debug)]
pub(crate) struct KeyspaceRequest<'a> {
    pub(crate) keys: AllKeys<'a>,
    /// The slots of the caller's node group. `None`: the command covers all slots.
    pub(crate) slots: Option<&'a SlotSet>,
    pub(crate) cursors: &'a ShardScanCursors,
    pub(crate) context: CommandContext,
    pub(crate) db: Database,
    /// The caller's rights. `None`: the caller may see all keys.
    pub(crate) rights: Option<&'a UserRights>,
    pub(crate) args: &'a [Bytes],
}

/// Where a walk over all keys is: shard by shard, and in each ascending.
type ScanPosition = (ShardId, Bytes);

impl KeyspaceRequest<'_> {
    fn covers(&self, key: &[u8]) -> bool {
        self.slots.is_none_or(|slots| slots.has_key(key))
    }

    fn key_counts(&mut self) -> Result<Vec<u64>, Failure> {
        let totals = self.keys.totals(self.cursors.shards())?;
        Ok(totals.iter().map(|shard| shard.dbs[usize::from(self.db.number())].0).collect())
    }

    pub(crate) fn count(&mut self) -> Result<RedisReply, Failure> {
        if self.slots.is_none() {
            return Ok(RedisReply::Integer(self.key_counts()?.iter().sum::<u64>().cast_signed()));
        }
        let mut count = 0;
        self.find_key(KeyspaceCommand::DbSize, &KeyScanArgs::EVERY_KEY, self.start(), |_, _| {
            count += 1;
            Ok(false)
        })?;
        Ok(RedisReply::Integer(count))
    }

    pub(crate) fn random_key(&mut self) -> Result<RedisReply, Failure> {
        let counts = self.key_counts()?;
        let shards = self.cursors.shards().iter().zip(counts).filter(|(_, count)| 0 < *count);
        let (shards, mut rng): (Vec<_>, _) = (shards.collect(), SeededRng::new(self.context.seed));
        for (shard, _) in shards.iter().cycle().skip(rng.next_below(shards.len().max(1))).take(DRAWS_MAX) {
            let draw = RedisCall::of(&RANDOMKEY, self.db, vec![rng.next_u64().cast_signed().to_string().into()]);
            let found = match &mut self.keys {
                AllKeys::OneShard(keyspace) => run_read_call(&draw, &keyspace.read_view(keyspace.now(), self.context)),
                AllKeys::Shards(all) => all.run_on(**shard, &draw, self.context)?,
            };
            let is_of_other_group = matches!(&found, RedisReply::Bytes(key) if !self.covers(key));
            if found != RedisReply::Nil && !is_of_other_group {
                return Ok(found);
            }
        }
        if self.slots.is_none() {
            return Ok(RedisReply::Nil);
        }
        // The group may have too few of the shard's keys for any draw to find one.
        let first =
            self.find_key(KeyspaceCommand::RandomKey, &KeyScanArgs::EVERY_KEY, self.start(), |_, _| Ok(true))?;
        Ok(first.map_or(RedisReply::Nil, |(_, key)| RedisReply::Bytes(key)))
    }

    pub(crate) fn keys(&mut self) -> Result<RedisReply, Failure> {
        let scan = KeyScanArgs { pattern: &self.args[0], ..KeyScanArgs::EVERY_KEY };
        let (mut keys, _) = self.page(KeyspaceCommand::Keys, &scan, self.start())?;
        keys.sort();
        Ok(keys_reply(keys))
    }

    pub(crate) fn scan(&mut self) -> Result<RedisReply, Failure> {
        let (scan, cursors) = (KeyScanArgs::parse(self.args)?, self.cursors);
        let from = if scan.cursor == 0 { self.start() } else { self.seek(&scan)? };
        let (keys, next) = self.page(KeyspaceCommand::Scan, &scan, from)?;
        let cursor = next.map_or(0, |(shard, key)| {
            let cursor = cursors.codec.cursor_for(shard, &key);
            cursors.cache.remember_resume_key(cursor, &key);
            cursor
        });
        Ok(RedisReply::List(vec![RedisReply::Bytes(cursor.to_string().into()), keys_reply(keys)]))
    }

    fn start(&self) -> ScanPosition {
        (self.cursors.shards()[0], Bytes::new())
    }

    fn seek(&mut self, scan: &KeyScanArgs<'_>) -> Result<ScanPosition, Failure> {
        const UNKNOWN: &str = "invalid cursor: no scan has returned it; begin with 0";
        let ShardScanCursors { cache, codec } = self.cursors;
        let shard = codec.shard_of_cursor(scan.cursor).ok_or(UNKNOWN)?;
        if let Some(key) = cache.redeem(scan.cursor) {
            // Or the shards have been split or merged since. A scan may repeat keys, and must miss none.
            return Ok(if codec.cursor_for(shard, &key) == scan.cursor { (shard, key) } else { self.start() });
        }
        // Another node has issued it, perhaps for other shards. If its key is not found, the scan begins again.
        let is_meant = |key: &Bytes, _| Ok(codec.cursor_for(shard, key) == scan.cursor);
        match self.find_key(KeyspaceCommand::Scan, scan, (shard, Bytes::new()), is_meant) {
            Ok(Some(position)) => Ok(position),
            Err(failure) if failure.kind() != FailureKind::TooManyVisits => Err(failure),
            Ok(None) | Err(_) => Ok(self.start()),
        }
    }

    /// Returns the keys that a scan selects among the next `scan.count` keys from `from` on, and the position of the
    /// next key.
    fn page(
        &mut self,
        command: KeyspaceCommand,
        scan: &KeyScanArgs<'_>,
        from: ScanPosition,
    ) -> Result<(Vec<Bytes>, Option<ScanPosition>), Failure> {
        let (mut keys, mut left, mut room) = (Vec::new(), scan.count, self.context.reply_budget());
        let next = self.find_key(command, scan, from, |key, kind| {
            if left == 0 {
                return Ok(true);
            }
            left -= 1;
            if scan.selects(key, kind) {
                room.charge_reply(RedisReply::Bytes(key.clone()), "use SCAN, with a lower COUNT")?;
                keys.push(key.clone());
            }
            Ok(false)
        })?;
        Ok((keys, next))
    }

    /// Returns the first key from a position on that `is_it` accepts, among those that have the pattern's literal
    /// prefix and that the caller may list.
    fn find_key(
        &mut self,
        command: KeyspaceCommand,
        scan: &KeyScanArgs<'_>,
        (first_shard, first_key): ScanPosition,
        mut is_it: impl FnMut(&Bytes, ValueType) -> Result<bool, Failure>,
    ) -> Result<Option<ScanPosition>, Failure> {
        let (permission, prefix) = (command.permission(), literal_prefix(scan.pattern));
        let prefixes = self.rights.map_or(Ok(vec![prefix]), |it| it.permitted_subprefixes(&permission, prefix))?;
        let mut visits = ItemVisitBudget { left: self.context.visits_max, taken: None };
        let shards = self.cursors.shards().iter().filter(|shard| first_shard <= **shard);
        for (shard, prefix) in shards.flat_map(|shard| prefixes.iter().map(|prefix| (*shard, *prefix))) {
            let mut next = Some(if shard == first_shard { first_key.clone() } else { Bytes::new() });
            while let Some(from) = next {
                let page = self.keys.list(shard, KeyRange::new(self.db, prefix, from, scan.count))?;
                for (key, kind) in page.keys {
                    visits.charge(1 + key.len().saturating_mul(scan.pattern.len()) / GLOB_STEPS_PER_VISIT)?;
                    if self.covers(&key) && kind.map_or(Ok(false), |kind| is_it(&key, kind))? {
                        return Ok(Some((shard, key)));
                    }
                }
                next = page.next;
            }
        }
        Ok(None)
    }

    /// Returns `INFO`: the node's sections, or else the fields that a shard knows. Those about the data are left out
    /// unless the shard `has_all_keys`.
    pub(crate) fn info(&mut self, has_all_keys: bool, of_node: Option<String>) -> Result<RedisReply, Failure> {
        let mut sections = vec![
            ("Server", format!("redis_version:{REDIS_VERSION}\r\n")),
            ("Persistence", "loading:0\r\n".to_owned()),
            ("Replication", "role:master\r\n".to_owned()),
        ];
        let is_asked = |name: &str| (of_node.is_none() || name == "Keyspace") && is_info_section_asked(self.args, name);
        if has_all_keys && (is_asked("Memory") || is_asked("Keyspace")) {
            let (totals, mut dbs) = (self.keys.totals(self.cursors.shards())?, String::new());
            let has_hashes = is_asked("Keyspace");
            let hashes = has_hashes.then(|| self.keys.count_expiring_hashes(self.cursors.shards())).transpose()?;
            for db in Database::all() {
                let counts = totals.iter().map(|shard| shard.dbs[usize::from(db.number())]);
                let (keys, expiring_keys) = counts.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
                if 0 < keys {
                    let hashes =
                        hashes.as_ref().map(|it| it.iter().map(|of| of[usize::from(db.number())]).sum::<u64>());
                    let last = hashes.map(|count| format!(",subexpiry={count}")).unwrap_or_default();
                    write!(dbs, "db{db}:keys={keys},expires={expiring_keys},avg_ttl=0{last}\r\n")
                        .expect("a text takes all");
                }
            }
            let bytes: u64 = totals.iter().map(|shard| shard.bytes).sum();
            sections.extend([("Memory", format!("used_memory:{bytes}\r\n")), ("Keyspace", dbs)]);
        }
        sections.retain(|(name, _)| is_asked(name));
        let sections = sections.iter().map(|(name, fields)| format!("# {name}\r\n{fields}"));
        let sections: Vec<_> = of_node.into_iter().filter(|text| !text.is_empty()).chain(sections).collect();
        Ok(RedisReply::Bytes(sections.join("\r\n").into()))
    }
}

fn keys_reply(keys: Vec<Bytes>) -> RedisReply {
    RedisReply::List(keys.into_iter().map(RedisReply::Bytes).collect())
}
