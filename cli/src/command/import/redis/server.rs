//! Reads a live Redis server with `SCAN`, page by page, or the masters of a Redis Cluster one after the other.
//!
//! Nothing is written. A key's value and TTL are read in one transaction, so they are consistent.
//! Values are measured before they are fetched, which bounds memory on both sides.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;

use indicatif::ProgressBar;
use serde::{Deserialize, Serialize};
use steadfast_client::api::bulk::Line;
use steadfast_client::api::{DATABASES, LONG_KEY_BYTES_MAX};
use steadfast_rdb::StringHead;
use steadfast_rdb::functions::decode_libraries;

use super::collection::{COLLECTION_BYTES_MAX, too_large_reason};
use super::connection::{
    RedisReplyToken, RedisSourceConnection, RedisUrl, STRING_BYTES_MAX, SourceReply, encode_command,
};
use super::key::{ImportedRedisEntry, RedisExpiry, RedisValue};
use super::libraries::{LIBRARIES_BYTES_MAX, SourceLibraries};
use super::masters::{Master, cluster_masters};
use super::rdb::decode_dumped_collection;
use crate::command::error::CliError;
use crate::command::import::limits::TTL_MS_MAX;
use crate::command::import::merge::MergedDatabases;
use crate::output::skipped::SkippedImportKeys;

/// The `COUNT` of each `SCAN`: small enough not to block the server.
const SCAN_COUNT: &[u8] = b"1000";
/// Bytes of values after which one pipeline of reads from the Redis server requests no more.
const VALUES_BYTES_MAX: u64 = 4 << 20;
/// The assumed size of a value if the server does not report it.
const UNKNOWN_SIZE_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RedisImportFetchMethod {
    /// A string, by `GETRANGE`.
    GetRange,
    /// A collection, by `DUMP`.
    Dump,
}

pub(crate) struct RedisServerScanner {
    pub(crate) name: String,
    connection: RedisSourceConnection,
    /// The run ids of all servers: scan order changes with a restart.
    run_id: String,
    pub(crate) estimated_keys: u64,
    /// The masters of a Redis Cluster, as the import has found them. Empty: the server has all keys.
    masters: Vec<Master>,
    /// The index of the master that is being scanned.
    master: usize,
    /// Whether the server is a replica without a link to its master.
    pub(crate) is_cut_off: bool,
    /// The command for a key's expiry time, or its TTL on older servers.
    expiry_command: &'static [u8],
    bar: ProgressBar,
    /// The databases that are not scanned to their end, in order, and where the next page of the first begins.
    databases: VecDeque<u64>,
    cursor: String,
    /// Whether the URL names a database, which then becomes database 0.
    is_one_database: bool,
    /// The database that the keys of the current page go to.
    target_database: u64,
    /// Keys of the page that are not read yet, with the sizes of their values.
    unread_keys: VecDeque<(Vec<u8>, RedisImportFetchMethod, u64)>,
    /// Keys of the page that are read.
    entries: VecDeque<ImportedRedisEntry>,
    skipped: SkippedImportKeys,
    /// Pages not fully imported yet: the last line before each, and its position.
    pages: VecDeque<(u64, RedisScanPosition)>,
    /// The keys that were returned of those pages: the last line of each, and its hash.
    returned: Vec<(u64, u64)>,
    /// The hashes of keys that the scan meets again, although the interrupted import has stored them.
    imported: BTreeSet<u64>,
}

/// A scan position from which an import can resume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RedisScanPosition {
    run: String,
    #[serde(default)]
    master: usize,
    #[serde(default)]
    database: u64,
    cursor: String,
    /// What was left out before this position.
    left: SkippedImportKeys,
    /// The hashes of the keys after this position that are imported: a cursor cannot point into a page.
    #[serde(default)]
    imported: BTreeSet<u64>,
}

impl RedisScanPosition {
    /// Whether both positions are from the same run of the Redis server, and so from the same `SCAN` order.
    pub(crate) fn has_same_server_run_id(&self, other: &Self) -> bool {
        !self.run.is_empty() && self.run == other.run
    }
}

impl RedisServerScanner {
    pub(crate) fn connect(typed: &str) -> Result<Self, CliError> {
        let address = RedisUrl::parse(typed)?;
        let (mut named, is_cluster_node) = Self::connect_to(&address)?;
        if !is_cluster_node {
            return Ok(named);
        }
        let masters = named.ask_for_masters(&address)?;
        let mut all = Self::connect_to(&masters[0].url)?.0;
        for master in &masters[1..] {
            let other = Self::connect_to(&master.url)?.0;
            all.run_id += &other.run_id;
            all.estimated_keys += other.estimated_keys;
        }
        Ok(Self { name: address.name, masters, ..all })
    }

    /// Returns the masters of the Redis Cluster that the connected server at `address` is in.
    fn ask_for_masters(&mut self, address: &RedisUrl) -> Result<Vec<Master>, CliError> {
        let reply = self.connection.ask(&[b"CLUSTER", b"SLOTS"]).map_err(|it| server_io_error(&self.name, &it))?;
        cluster_masters(address, &reply).ok_or_else(|| {
            let what = format!("{} is in a Redis Cluster, and does not name a master for each slot", address.name);
            CliError::usage(what, "check `redis-cli CLUSTER SLOTS` with this login, or import each master's RDB file")
        })
    }

    /// Goes on with the master at `index` of a Redis Cluster.
    fn turn_to_master(&mut self, index: usize) -> Result<(), CliError> {
        let Self { connection, databases, cursor, expiry_command, .. } = Self::connect_to(&self.masters[index].url)?.0;
        (self.connection, self.databases, self.cursor, self.expiry_command) =
            (connection, databases, cursor, expiry_command);
        self.master = index;
        Ok(())
    }

    /// Fails if keys may have moved to a master that had been scanned, from one that had not.
    fn check_slots_have_stayed(&mut self) -> Result<(), CliError> {
        let Some(last) = self.masters.last().map(|it| it.url.clone()) else { return Ok(()) };
        if self.ask_for_masters(&last)? == self.masters {
            return Ok(());
        }
        Err(CliError::TruncatedExport {
            what: format!("the slots or masters of {} have changed during the import", self.name),
            state: "the keys read so far are imported, but those that have moved may be missing".to_owned(),
            advice: "import again from the start, once the Redis Cluster is at rest".to_owned(),
        })
    }

    /// Connects to one server, and returns whether that is a node of a Redis Cluster.
    fn connect_to(address: &RedisUrl) -> Result<(Self, bool), CliError> {
        let failed = |error| server_io_error(&address.name, &error);
        let mut connection = RedisSourceConnection::open(address).map_err(failed)?;
        auth_and_select_database(&mut connection, address)?;
        let mut questions = Vec::new();
        encode_command(&mut questions, &[b"INFO"]);
        encode_command(&mut questions, &[b"PEXPIRETIME", b"steadfast"]);
        connection.send(&questions).map_err(failed)?;
        let info = connection.read_token().map_err(failed)?;
        // It need not tell.
        let info = if let RedisReplyToken::String(info) = info { info.head } else { Vec::new() };
        let info = String::from_utf8_lossy(&info);
        let tells_when = matches!(connection.read_token().map_err(failed)?, RedisReplyToken::Integer(_));
        let told = |name: &str| info.lines().find_map(|line| line.strip_prefix(name));
        let mut server = Self {
            name: address.name.clone(),
            connection,
            run_id: told("run_id:").unwrap_or_default().to_owned(),
            estimated_keys: 0,
            masters: Vec::new(),
            master: 0,
            is_cut_off: told("master_link_status:") == Some("down"),
            expiry_command: if tells_when { b"PEXPIRETIME" } else { b"PTTL" },
            bar: ProgressBar::hidden(),
            databases: VecDeque::new(),
            cursor: "0".to_owned(),
            is_one_database: address.database.is_some(),
            target_database: 0,
            unread_keys: VecDeque::new(),
            entries: VecDeque::new(),
            skipped: SkippedImportKeys::default(),
            pages: VecDeque::new(),
            returned: Vec::new(),
            imported: BTreeSet::new(),
        };
        let key_counts = info.lines().filter_map(parse_keyspace_info_line).collect();
        server.choose_databases(address.database, told("run_id:").map(|_| key_counts)).map_err(failed)?;
        Ok((server, told("cluster_enabled:") == Some("1")))
    }

    /// Lists the databases to scan: the one that is named, those with keys, or all if `INFO` has no counts.
    fn choose_databases(&mut self, named: Option<u64>, key_counts: Option<BTreeMap<u64, u64>>) -> io::Result<()> {
        let first = named.unwrap_or(0);
        self.databases.push_back(first);
        self.estimated_keys = key_counts.as_ref().and_then(|counts| counts.get(&first).copied()).unwrap_or(0);
        if named.is_some() {
            return Ok(());
        }
        let others = key_counts.unwrap_or_else(|| (1..=DATABASES.into()).map(|database| (database, 0)).collect());
        for (&database, &keys) in others.range(1..) {
            let exists = self.select(database)?.is_ok();
            if exists && database < DATABASES.into() {
                self.databases.push_back(database);
                self.estimated_keys += keys;
            } else if 0 < keys {
                self.skipped.add_unnamed(&format!("of database {database}"), keys);
            } else if exists {
                self.skipped.add_other("any keys in databases from this one on", database.to_string().as_bytes());
            }
        }
        Ok(())
    }

    /// Selects a database, or returns the server's refusal.
    fn select(&mut self, database: u64) -> io::Result<Result<(), String>> {
        let mut command = Vec::new();
        encode_command(&mut command, &[b"SELECT", database.to_string().as_bytes()]);
        self.connection.send(&command)?;
        Ok(if let RedisReplyToken::Error(said) = self.connection.read_token()? { Err(said) } else { Ok(()) })
    }

    /// Fails if a key would replace one of another database, given that database 0 goes to `db`.
    pub(crate) fn check_merges_no_keys(&mut self, db: Option<u8>) -> Result<(), CliError> {
        let db = db.filter(|db| !self.is_one_database && self.databases.contains(&u64::from(*db)));
        let Some(mut merged) = MergedDatabases::new(db) else { return Ok(()) };
        for db in [merged.db, 0] {
            let mut cursor = Some("0".to_owned());
            while let Some(from) = cursor {
                let (names, next) = self.scan(db.into(), &from).map_err(|error| server_io_error(&self.name, &error))?;
                names.iter().try_for_each(|name| merged.add(db, &name.head))?;
                cursor = (next != "0").then_some(next);
            }
        }
        Ok(())
    }

    /// Returns where the next `SCAN` begins.
    pub(crate) fn start_position(&self) -> RedisScanPosition {
        let (database, cursor) = (self.databases.front().copied().unwrap_or(0), self.cursor.clone());
        let (left, imported) = (self.skipped.clone(), self.imported.clone());
        RedisScanPosition { run: self.run_id.clone(), master: self.master, database, cursor, left, imported }
    }

    /// Resumes from a position, showing progress on `bar`.
    pub(crate) fn resume_from(&mut self, place: RedisScanPosition, bar: ProgressBar) -> Result<(), CliError> {
        if 0 < place.master && place.master < self.masters.len() {
            self.turn_to_master(place.master)?;
        }
        self.databases.retain(|database| place.database <= *database);
        // Its database may have been emptied since.
        if self.databases.front() == Some(&place.database) {
            self.cursor = place.cursor;
        }
        self.skipped = place.left;
        self.imported = place.imported;
        self.bar = bar;
        Ok(())
    }

    /// Fetches the function libraries.
    pub(crate) fn fetch_libraries(&mut self) -> Result<SourceLibraries, CliError> {
        let failed = |error| server_io_error(&self.name, &error);
        let (mut question, mut libraries) = (Vec::new(), SourceLibraries::default());
        encode_command(&mut question, &[b"FUNCTION", b"DUMP"]);
        self.connection.send(&question).map_err(failed)?;
        // More than a cluster takes, so that it can be said which libraries do not fit.
        let bytes_max = 16 * LIBRARIES_BYTES_MAX;
        let codes = match self.connection.read_token_truncating(bytes_max as u64).map_err(failed)? {
            RedisReplyToken::String(dump) => decode_libraries(&dump.head, bytes_max).map_err(|error| error.to_string()),
            // It is older than Redis 7.
            RedisReplyToken::Error(said) if said.starts_with("ERR unknown") => Ok(Vec::new()),
            RedisReplyToken::Error(said) => Err(said),
            RedisReplyToken::Integer(_) | RedisReplyToken::Array(_) | RedisReplyToken::Nil => {
                return Err(failed(unexpected_reply_error("FUNCTION DUMP")));
            }
        };
        match codes {
            Ok(codes) => codes.into_iter().for_each(|code| libraries.add(code.into(), &mut self.skipped)),
            Err(why) => self.skipped.add_other("any function libraries, since FUNCTION DUMP failed", why.as_bytes()),
        }
        Ok(libraries)
    }

    pub(crate) fn skipped_keys(&self) -> &SkippedImportKeys {
        &self.skipped
    }

    /// Returns the position to resume from once everything up to this line is imported.
    pub(crate) fn resume_position(&mut self, lines: u64) -> Option<RedisScanPosition> {
        while self.pages.get(1).is_some_and(|(before, _)| *before <= lines) {
            self.pages.pop_front();
        }
        let (before, mut place) = self.pages.front().cloned()?;
        self.returned.retain(|(last, _)| before < *last);
        place.imported.extend(self.returned.iter().filter(|(last, _)| *last <= lines).map(|(_, hash)| *hash));
        Some(place)
    }

    /// Returns the next key that is not skipped, as lines in the export format. `lines` lines came before them.
    pub(crate) fn next_key_lines(&mut self, lines: u64) -> Result<Option<Vec<Line>>, CliError> {
        loop {
            if let Some(entry) = self.entries.pop_front() {
                self.bar.inc(1);
                let hash = hash_key(self.target_database, &entry.name.head);
                if let Some(key_lines) = entry.into_lines(self.target_database, &mut self.skipped)
                    && !self.imported.contains(&hash)
                {
                    self.returned.push((lines + key_lines.len() as u64, hash));
                    return Ok(Some(key_lines));
                }
            } else if !self.unread_keys.is_empty() {
                self.fetch_next_values().map_err(|error| server_io_error(&self.name, &error))?;
            } else if !self.databases.is_empty() {
                // Of pages between which there is no line the last one is enough.
                self.pages.pop_back_if(|(before, _)| *before == lines);
                let place = self.start_position();
                self.scan_page_and_queue_by_type(&place).map_err(|error| server_io_error(&self.name, &error))?;
                self.pages.push_back((lines, place));
            } else if self.master + 1 < self.masters.len() {
                self.turn_to_master(self.master + 1)?;
            } else {
                return self.check_slots_have_stayed().map(|()| None);
            }
        }
    }

    /// Selects a database, and returns a page of its keys with the next cursor.
    fn scan(&mut self, database: u64, cursor: &str) -> io::Result<(Vec<StringHead>, String)> {
        self.select(database)?.map_err(|said| io::Error::other(format!("it refuses SELECT: {said}")))?;
        let mut scan = Vec::new();
        encode_command(&mut scan, &[b"SCAN", cursor.as_bytes(), b"COUNT", SCAN_COUNT]);
        self.connection.send(&scan)?;
        let reply = self.connection.read_token()?;
        if let RedisReplyToken::Error(said) = reply {
            return Err(io::Error::other(format!("it refuses SCAN: {said}")));
        }
        let (RedisReplyToken::Array(2), RedisReplyToken::String(next), RedisReplyToken::Array(count)) =
            (reply, self.connection.read_token()?, self.connection.read_token()?)
        else {
            return Err(unexpected_reply_error("SCAN"));
        };
        let mut names = Vec::new();
        for _ in 0..count {
            let RedisReplyToken::String(name) = self.connection.read_token()? else {
                return Err(unexpected_reply_error("SCAN"));
            };
            names.push(name);
        }
        Ok((names, String::from_utf8(next.head).map_err(io::Error::other)?))
    }

    /// Scans the next page, with the types and sizes of its values.
    fn scan_page_and_queue_by_type(&mut self, place: &RedisScanPosition) -> io::Result<()> {
        let (names, cursor) = self.scan(place.database, &place.cursor)?;
        self.target_database = if self.is_one_database { 0 } else { place.database };
        self.cursor = cursor;
        if self.cursor == "0" {
            self.databases.pop_front();
        }
        let (mut keys, mut questions) = (Vec::new(), Vec::new());
        for key in names {
            if (LONG_KEY_BYTES_MAX as u64) < key.len {
                // Its name alone rules it out.
                self.entries.push_back(skipped_key(key, RedisValue::Unimportable(String::new())));
                continue;
            }
            encode_command(&mut questions, &[b"TYPE", &key.head]);
            encode_command(&mut questions, &[b"STRLEN", &key.head]);
            encode_command(&mut questions, &[b"MEMORY", b"USAGE", &key.head]);
            keys.push(key);
        }
        self.connection.send(&questions)?;
        for key in keys {
            let kind = self.connection.read_token()?;
            let (len, memory) = (self.read_size_reply()?, self.read_size_reply()?);
            let held = if let RedisReplyToken::String(kind) = kind {
                match &kind.head[..] {
                    b"none" => continue,
                    b"string" if STRING_BYTES_MAX < len => RedisValue::String(StringHead { head: Vec::new(), len }),
                    b"string" => {
                        self.unread_keys.push_back((key.head, RedisImportFetchMethod::GetRange, len));
                        continue;
                    }
                    b"hash" | b"list" | b"set" | b"zset" | b"stream" => {
                        if memory <= COLLECTION_BYTES_MAX {
                            self.unread_keys.push_back((key.head, RedisImportFetchMethod::Dump, memory));
                            continue;
                        }
                        RedisValue::Unimportable(too_large_reason())
                    }
                    other => RedisValue::unsupported_type(&String::from_utf8_lossy(other)),
                }
            } else if let RedisReplyToken::Error(said) = kind {
                unimportable_from_error_reply(&said)
            } else {
                return Err(unexpected_reply_error("TYPE"));
            };
            self.entries.push_back(skipped_key(key, held));
        }
        Ok(())
    }

    fn read_size_reply(&mut self) -> io::Result<u64> {
        let RedisReplyToken::Integer(bytes) = self.connection.read_token()? else { return Ok(UNKNOWN_SIZE_BYTES) };
        Ok(bytes.unsigned_abs())
    }

    /// Fetches the next values, with their expiry.
    fn fetch_next_values(&mut self) -> io::Result<()> {
        let (mut keys, mut questions, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < VALUES_BYTES_MAX
            && let Some((key, fetch, len)) = self.unread_keys.pop_front()
        {
            bytes += len;
            encode_command(&mut questions, &[b"MULTI"]);
            // One byte over the limit, to notice if it has grown.
            let last = STRING_BYTES_MAX.to_string();
            match fetch {
                RedisImportFetchMethod::GetRange => {
                    encode_command(&mut questions, &[b"GETRANGE", &key, b"0", last.as_bytes()])
                }
                RedisImportFetchMethod::Dump => encode_command(&mut questions, &[b"DUMP", &key]),
            }
            encode_command(&mut questions, &[self.expiry_command, &key]);
            encode_command(&mut questions, &[b"EXEC"]);
            keys.push((key, fetch));
        }
        self.connection.send(&questions)?;
        for (key, fetch) in keys {
            if let Some((value, expiry)) = self.read_value_replies(fetch)? {
                self.entries.push_back(ImportedRedisEntry { name: key.into(), value, expiry });
            }
        }
        Ok(())
    }

    /// Reads the replies with a key's value and expiry. Returns `None` if the key has been removed meanwhile.
    fn read_value_replies(&mut self, fetch: RedisImportFetchMethod) -> io::Result<Option<(RedisValue, RedisExpiry)>> {
        let mut why = None;
        for _ in 0..3 {
            if let RedisReplyToken::Error(said) = self.connection.read_token()? {
                why = why.or(Some(said));
            }
        }
        let reply = self.connection.read_token()?;
        if let RedisReplyToken::Error(said) = reply {
            return Ok(Some((unimportable_from_error_reply(&why.unwrap_or(said)), RedisExpiry::Never)));
        }
        let bytes_max = if fetch == RedisImportFetchMethod::Dump { COLLECTION_BYTES_MAX } else { STRING_BYTES_MAX };
        let (RedisReplyToken::Array(2), value, RedisReplyToken::Integer(ms)) =
            (reply, self.connection.read_token_truncating(bytes_max)?, self.connection.read_token()?)
        else {
            return Err(unexpected_reply_error("EXEC"));
        };
        let held = match value {
            RedisReplyToken::String(value) if fetch == RedisImportFetchMethod::GetRange => RedisValue::String(value),
            RedisReplyToken::String(payload) if payload.is_whole() => decode_dumped_collection(&payload.head)?,
            RedisReplyToken::String(_) => RedisValue::Unimportable(too_large_reason()),
            RedisReplyToken::Error(said) => unimportable_from_error_reply(&said),
            RedisReplyToken::Nil => return Ok(None),
            RedisReplyToken::Integer(_) | RedisReplyToken::Array(_) => return Err(unexpected_reply_error("EXEC")),
        };
        let expiry = match u64::try_from(ms) {
            Err(_negative) if ms == -2 => return Ok(None),
            Err(_negative) => RedisExpiry::Never,
            Ok(ms) if self.expiry_command == b"PTTL" => RedisExpiry::TtlMs(ms.clamp(1, TTL_MS_MAX)),
            Ok(ms) => RedisExpiry::UnixMs(ms),
        };
        Ok(Some((held, expiry)))
    }
}

/// Authenticates and selects the database.
fn auth_and_select_database(connection: &mut RedisSourceConnection, address: &RedisUrl) -> Result<(), CliError> {
    let failed = |error| server_io_error(&address.name, &error);
    let mut refusal = connection.log_in(address).map_err(failed)?;
    if refusal.is_none()
        && let SourceReply::Error(said) =
            connection.ask(&[b"SELECT", address.database.unwrap_or(0).to_string().as_bytes()]).map_err(failed)?
    {
        refusal = Some(said);
    }
    let advice = "--from redis://USER:PASSWORD@HOST:PORT/DATABASE, or set REDISCLI_AUTH";
    refusal.map_or(Ok(()), |said| Err(CliError::usage(format!("{} refuses this: {said}", address.name), advice)))
}

/// Returns a hash that is the same in each run of this program.
fn hash_key(database: u64, name: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((database, name))
}

/// Reads a line such as `db3:keys=5,expires=0`.
fn parse_keyspace_info_line(line: &str) -> Option<(u64, u64)> {
    let (database, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
    Some((database.parse().ok()?, rest.split(',').next()?.parse().ok()?))
}

/// Returns a key that will be left out, so that its expiry does not matter.
fn skipped_key(name: StringHead, value: RedisValue) -> ImportedRedisEntry {
    ImportedRedisEntry { name, value, expiry: RedisExpiry::Never }
}

/// Returns why a key that Redis refused to read is skipped. Only the error's prefix is kept, so keys group together.
fn unimportable_from_error_reply(said: &str) -> RedisValue {
    let code = said.split(' ').next().unwrap_or_default();
    RedisValue::Unimportable(format!("that the server does not return ({code})"))
}

fn unexpected_reply_error(command: &str) -> io::Error {
    io::Error::other(format!("unexpected reply to {command}"))
}

fn server_io_error(name: &str, error: &io::Error) -> CliError {
    let what = format!("{name}: {error}");
    CliError::usage(what, "check that redis-cli can reach it from here")
}
