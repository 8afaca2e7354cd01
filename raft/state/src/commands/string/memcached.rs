//! The operations of the memcached port: those of its meta protocol, of which the other two use a part.
//!
//! An item is a string with its [metadata](ValueMetadata), and its CAS value is its revision. A missing key with a
//! [lease](crate::commands::key::lease) looks like an item without a value. Events are named as those of Redis
//! where it has the like.
//!
//! An item's reply is one string, which is cheaper to build and to forward than a list. Every replica builds the
//! reply of a write, though, so `MC.GAT PAIR` shares a large value with the data, in a list after its header.
//!
//! ```text
//!   flags u32 | is stale | is claimed | CAS u64 | TTL in seconds i64 | has a value | value
//! ```

use bytes::Bytes;
use steadfast_codec::types::{Key, LogTime, Revision, Value, ValueMetadata};
use steadfast_codec::{ByteSource, Encode, limits};

use super::write_at;
use crate::commands::args::{ExpiryTime, NOT_AN_INTEGER, RedisArgParser, SYNTAX_ERROR};
use crate::commands::cost::CommandCost;
use crate::commands::key::lease::{revoke_lease_for_missed_update, revoke_lease_if_past};
use crate::commands::{CommandHandler, CommandSpec, KeySpec, WriteCommandResult};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::KeyspaceWriteView;
use crate::keyspace::stored::{StoredKeyValue, StoredString};
use crate::limit;
use crate::permissions::AclCategory;
use crate::rules::Rule;

pub const MC_GET: CommandSpec = CommandSpec {
    name: "MC.GET",
    synopsis: "key",
    summary: "Returns a string as a memcached item: 23 bytes with its flags, CAS value and TTL, then its value.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.value_reply(),
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        args.read(|view| {
            let Some(string) = view.get_string(&key)? else {
                return Ok(lease_outcome(view.stored_keyspace().unexpired_miss_lease(&key), view.now()).into());
            };
            // Before it is copied.
            let bytes_max = limits::REPLY_BYTES_MAX.max(view.reply_budget().remaining_bytes());
            if bytes_max < string.value_bytes().len() && !view.is_paged() {
                return Err(limit::STRING_REPLY_TOO_LARGE);
            }
            Ok(Item::without_value(string, view.now()).to_reply(Some(string.value_bytes())))
        })
    }),
};

pub const MC_GAT: CommandSpec = CommandSpec {
    name: "MC.GAT",
    synopsis: "key [OLDTTL] [PAIR] [EX seconds|EXAT unix-time-seconds|PERSIST]",
    summary: "Sets an item's TTL without changing its CAS value, and returns the item, with OLDTTL as it was before. With PAIR, a value over 1 MiB comes in a list, after its header.",
    cost: CommandCost::STRINGS.value_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, options) = (args.next_key()?, Options::parse(args, &["OLDTTL", "PAIR"])?);
        args.write(|edit| get_and_touch(edit, &key, &options))
    }),
    ..MC_GET
};

pub const MC_TOUCH: CommandSpec = CommandSpec {
    name: "MC.TOUCH",
    synopsis: "key [EX seconds|EXAT unix-time-seconds|PERSIST]",
    summary: "Does the same as MC.GAT, but leaves out the value.",
    cost: CommandCost::STRINGS.short_reply(),
    handler: CommandHandler::Write(|args| parse_write(args, &[], touch)),
    ..MC_GAT
};

pub const MC_SET: CommandSpec = CommandSpec {
    name: "MC.SET",
    synopsis: "key value [NX|XX] [FLAGS flags] [CAS cas] [STALE] [EX seconds|EXAT unix-time-seconds]",
    summary: "Stores an item, and returns its CAS value. STALE accepts an older CAS value, and marks the item as stale.",
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, value) = (args.next_key()?, args.next_value()?);
        let options = Options::parse(args, &["FLAGS", "NX", "XX", "CAS", "STALE"])?;
        args.write(|edit| Ok(store(edit, &key, value, &options).into()))
    }),
    ..MC_GET
};

pub const MC_APPEND: CommandSpec = CommandSpec {
    name: "MC.APPEND",
    synopsis: "key value [FRONT] [CAS cas] [CREATE] [FLAGS flags] [EX seconds|EXAT unix-time-seconds]",
    summary: "Appends or prepends to an item, and returns its CAS value. The flags and the TTL are those of a new item.",
    handler: CommandHandler::Write(|args| {
        let (key, value) = (args.next_key()?, args.next_value()?);
        let options = Options::parse(args, &["FRONT", "CAS", "CREATE", "FLAGS"])?;
        args.write(|edit| append(edit, &key, value, &options).map(RedisReply::from))
    }),
    ..MC_TOUCH
};

pub const MC_DEL: CommandSpec = CommandSpec {
    name: "MC.DEL",
    synopsis: "key [CAS cas] [STALE] [EX seconds|EXAT unix-time-seconds|PERSIST]",
    summary: "Deletes an item or, with STALE, marks it so that one client replaces it while the others still read it.",
    handler: CommandHandler::Write(|args| parse_write(args, &["CAS", "STALE"], delete)),
    ..MC_TOUCH
};

pub const MC_INCR: CommandSpec = CommandSpec {
    name: "MC.INCR",
    synopsis: "key [BY delta] [DOWN] [CAS cas] [CREATE] [INITIAL number] [RENEW] [EX seconds|EXAT unix-time-seconds|PERSIST]",
    summary: "Counts as memcached does, in 64 bits without a sign, and returns the item. The TTL is that of a new item or, with RENEW, of any.",
    handler: CommandHandler::Write(|args| {
        parse_write(args, &["BY", "DOWN", "CAS", "CREATE", "INITIAL", "RENEW"], increment)
    }),
    ..MC_TOUCH
};

pub const MC_CLAIM: CommandSpec = CommandSpec {
    name: "MC.CLAIM",
    synopsis: "key [CAS cas]",
    summary: "Grants one client the right to replace an item that is stale or about to expire, and returns its CAS value.",
    handler: CommandHandler::Write(|args| parse_write(args, &["CAS"], claim)),
    ..MC_TOUCH
};

/// The reply of a memcached operation on an item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ItemOutcome {
    Found(Item),
    Stored(Revision),
    Deleted,
    NotFound,
    /// The item has another CAS value than the request gave.
    Exists,
    /// The item must exist and does not, or the reverse.
    NotStored,
    NotNumeric,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Item {
    pub metadata: ValueMetadata,
    pub cas: Revision,
    /// The seconds until the item expires. -1: it does not expire.
    pub ttl_s: i64,
    /// The item's value. `None`: the key is missing, and has only a lease.
    pub value: Option<Bytes>,
}

#[derive(Clone, Copy, Debug, Default)]
enum TtlChange {
    #[default]
    None,
    Remove,
    Set(ExpiryTime),
}

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is an option of its own")]
struct Options {
    must_exist: Option<bool>,
    prepends: bool,
    flags: u32,
    cas: Option<Revision>,
    ttl: TtlChange,
    marks_stale: bool,
    creates: bool,
    renews: bool,
    returns_old_ttl: bool,
    allows_pair: bool,
    decrements: bool,
    delta: u64,
    initial: u64,
}

type ItemWrite = fn(&mut KeyspaceWriteView<'_>, &Key, &Options) -> Result<ItemOutcome, Failure>;

fn parse_write(args: &mut RedisArgParser<'_>, known: &[&str], write: ItemWrite) -> WriteCommandResult {
    let (key, options) = (args.next_key()?, Options::parse(args, known)?);
    args.write(|edit| write(edit, &key, &options).map(RedisReply::from))
}

impl Options {
    /// Parses the options that `known` lists, and those that set or remove a TTL.
    fn parse(args: &mut RedisArgParser<'_>, known: &[&str]) -> Result<Self, Failure> {
        let mut options = Self { delta: 1, ..Self::default() };
        while 0 < args.remaining() {
            let word = args.next_bytes()?;
            let mut names = known.iter().chain(&["EX", "EXAT", "PERSIST"]);
            match *names.find(|name| word.eq_ignore_ascii_case(name.as_bytes())).ok_or(SYNTAX_ERROR)? {
                "NX" => options.must_exist = Some(false),
                "XX" => options.must_exist = Some(true),
                "FRONT" => options.prepends = true,
                "STALE" => options.marks_stale = true,
                "CREATE" => options.creates = true,
                "RENEW" => options.renews = true,
                "OLDTTL" => {
                    options.returns_old_ttl = true;
                }
                "PAIR" => {
                    options.allows_pair = true;
                }
                "DOWN" => options.decrements = true,
                "FLAGS" => options.flags = next_unsigned(args)?.try_into().or(Err(NOT_AN_INTEGER))?,
                "CAS" => options.cas = Some(Revision(next_unsigned(args)?)),
                "BY" => options.delta = next_unsigned(args)?,
                "INITIAL" => options.initial = next_unsigned(args)?,
                "PERSIST" => options.ttl = TtlChange::Remove,
                expiry => options.ttl = TtlChange::Set(args.next_option_expiry(expiry)?),
            }
        }
        Ok(options)
    }

    /// Returns the deadline that these options ask for, or else `unchanged`.
    fn deadline(&self, now: LogTime, unchanged: Option<LogTime>) -> Option<LogTime> {
        match self.ttl {
            TtlChange::None => unchanged,
            TtlChange::Remove => None,
            TtlChange::Set(expiry) => Some(expiry.to_deadline(now)),
        }
    }

    fn conflicts_with(&self, revision: Revision) -> bool {
        self.cas.is_some_and(|cas| cas != revision)
    }
}

fn next_unsigned(args: &mut RedisArgParser<'_>) -> Result<u64, Failure> {
    args.expect_option_args(1)?;
    parse_counter(args.next_bytes()?).ok_or(NOT_AN_INTEGER)
}

/// Parses a counter, ignoring spaces around it. Memcached pads a number that has become shorter with spaces, and an
/// import brings those along.
fn parse_counter(text: &[u8]) -> Option<u64> {
    str::from_utf8(text.trim_ascii()).ok()?.parse().ok()
}

fn get_and_touch(edit: &mut KeyspaceWriteView<'_>, key: &Key, options: &Options) -> Result<RedisReply, Failure> {
    let read = |edit: &KeyspaceWriteView<'_>| edit.get_string(key).map(|it| it.map(|it| it.value().into_bytes()));
    let value = edit.read_string(key)?.map(|it| it.value().into_bytes());
    // A large reply must wait for its turn.
    let bytes_max = limits::VALUE_BYTES_MAX.max(edit.reply_budget().remaining_bytes());
    if edit.follows(Rule::LargeTouchReplyWaits) && value.as_ref().is_some_and(|value| bytes_max < value.len()) {
        return Err(limit::REPLIES_TOO_LARGE);
    }
    // A value that is shared would be copied to change its deadline, so it is read again unless it expires now.
    let expiring = value.filter(|_| options.deadline(edit.now(), None).is_some_and(|deadline| deadline <= edit.now()));
    let outcome = touch(edit, key, options)?;
    let ItemOutcome::Found(item) = outcome else { return Ok(outcome.into()) };
    Ok(match expiring.or(read(edit)?) {
        Some(value) if options.allows_pair && limits::VALUE_BYTES_MAX < value.len() => {
            RedisReply::List(vec![item.to_reply(Some(&[])), RedisReply::Bytes(value)])
        }
        value => item.to_reply(value.as_deref()),
    })
}

fn touch(edit: &mut KeyspaceWriteView<'_>, key: &Key, options: &Options) -> Result<ItemOutcome, Failure> {
    let Some(string) = edit.get_string(key)? else {
        let deadline = options.deadline(edit.now(), None);
        revoke_lease_if_past(edit, key, deadline);
        return Ok(lease_outcome(edit.miss_lease(key), edit.now()));
    };
    let (before, now) = (string.deadline(), edit.now());
    let deadline = options.deadline(now, before);
    let item = Item {
        ttl_s: ttl_s(if options.returns_old_ttl { before } else { deadline }, now),
        value: Some(Bytes::new()),
        ..Item::without_value(string, now)
    };
    if deadline != before {
        edit.set_event_name("GETEX").set_deadline_keeping_revision(key, deadline);
    }
    Ok(ItemOutcome::Found(item))
}

/// Returns the metadata of a string that a command stores. A change of an existing key leaves it whose it was, so that
/// no edit of another client's string hands that to `flush_all`.
fn metadata_for(edit: &KeyspaceWriteView<'_>, key: &Key, flags: u32, is_change: bool) -> ValueMetadata {
    let is_own = |stored| edit.read_view().stored_keyspace().unmarked_strings.is_item(stored);
    let is_item = edit.follows(Rule::MemcachedItemsAreMarked) && edit.get(key).filter(|_| is_change).is_none_or(is_own);
    ValueMetadata { flags, is_item: is_item && flags == 0, ..ValueMetadata::default() }
}

fn store(edit: &mut KeyspaceWriteView<'_>, key: &Key, value: Value, options: &Options) -> ItemOutcome {
    let mut metadata = metadata_for(edit, key, options.flags, options.cas.is_some());
    let mut deadline = options.deadline(edit.now(), edit.default_deadline(key));
    if options.must_exist.is_some_and(|wanted| wanted != edit.get(key).is_some()) {
        revoke_lease_for_missed_update(edit, key);
        return ItemOutcome::NotStored;
    }
    if let Some(cas) = options.cas {
        match edit.get(key).or_else(|| edit.miss_lease(key)) {
            None => return ItemOutcome::NotFound,
            Some(current) if cas == current.revision() => {}
            // A late value may be better than the one there, but someone must still fetch the latest.
            Some(current) if options.marks_stale && cas < current.revision() => {
                metadata.is_stale = true;
                metadata.is_claimed = current.as_string().is_some_and(|it| it.metadata().is_claimed);
                deadline = current.deadline();
            }
            Some(_) => return ItemOutcome::Exists,
        }
    }
    edit.set_event_name("SET").put_and_report_if_existed(key, &value.with_metadata(metadata), deadline);
    ItemOutcome::Stored(edit.revision_for_this_write())
}

fn append(edit: &mut KeyspaceWriteView<'_>, key: &Key, more: Value, options: &Options) -> Result<ItemOutcome, Failure> {
    let Some(string) = edit.get_string(key)? else {
        if options.creates {
            return Ok(store(edit, key, more, options));
        }
        revoke_lease_for_missed_update(edit, key);
        return Ok(ItemOutcome::NotStored);
    };
    let (old, more, deadline) = (string.value_bytes(), more.as_bytes(), string.deadline());
    if options.conflicts_with(string.revision()) {
        return Ok(ItemOutcome::Exists);
    }
    if edit.value_bytes_max() < old.len() + more.len() {
        return Ok(ItemOutcome::NotStored);
    }
    let metadata = metadata_for(edit, key, string.metadata().flags, true);
    if options.prepends || metadata.is_item != string.metadata().is_item {
        let value = Value::try_from(Bytes::from(if options.prepends { [more, old] } else { [old, more] }.concat()))?;
        edit.set_event_name("APPEND").put_and_report_if_existed(key, &value.with_metadata(metadata), deadline);
    } else {
        let end = old.len();
        write_at(edit.set_event_name("APPEND"), key, end, more)?;
    }
    Ok(ItemOutcome::Stored(edit.revision_for_this_write()))
}

fn delete(edit: &mut KeyspaceWriteView<'_>, key: &Key, options: &Options) -> Result<ItemOutcome, Failure> {
    let Some(stored) = edit.get(key).or_else(|| edit.miss_lease(key)) else { return Ok(ItemOutcome::NotFound) };
    if options.conflicts_with(stored.revision()) {
        return Ok(ItemOutcome::Exists);
    }
    if let Some(string) = stored.as_string().filter(|_| options.marks_stale) {
        let metadata = ValueMetadata { is_stale: true, ..metadata_for(edit, key, string.metadata().flags, true) };
        let (value, deadline) =
            (string.value().with_metadata(metadata), options.deadline(edit.now(), string.deadline()));
        edit.set_event_name("SET").put_and_report_if_existed(key, &value, deadline);
    } else {
        edit.set_event_name("DEL").remove(key);
    }
    Ok(ItemOutcome::Deleted)
}

fn increment(edit: &mut KeyspaceWriteView<'_>, key: &Key, options: &Options) -> Result<ItemOutcome, Failure> {
    let now = edit.now();
    let (sum, flags, deadline) = match edit.get_string(key)? {
        None if options.creates => (options.initial, 0, options.deadline(now, None)),
        None => {
            revoke_lease_for_missed_update(edit, key);
            return Ok(ItemOutcome::NotFound);
        }
        Some(string) if options.conflicts_with(string.revision()) => return Ok(ItemOutcome::Exists),
        Some(string) => {
            let Some(number) = parse_counter(string.value_bytes()) else { return Ok(ItemOutcome::NotNumeric) };
            let count = if options.decrements { u64::saturating_sub } else { u64::wrapping_add };
            let deadline = if options.renews { options.deadline(now, string.deadline()) } else { string.deadline() };
            (count(number, options.delta), string.metadata().flags, deadline)
        }
    };
    let (text, metadata) = (Bytes::from(sum.to_string()), metadata_for(edit, key, flags, true));
    let (value, deadline) =
        (Value::try_from(text.clone())?.with_metadata(metadata), edit.deadline_or_default(key, deadline));
    edit.set_event_name("INCRBY").put_and_report_if_existed(key, &value, deadline);
    let cas = edit.revision_for_this_write();
    Ok(ItemOutcome::Found(Item { metadata, cas, ttl_s: ttl_s(deadline, now), value: Some(text) }))
}

fn claim(edit: &mut KeyspaceWriteView<'_>, key: &Key, options: &Options) -> Result<ItemOutcome, Failure> {
    let Some(string) = edit.get_string(key)? else { return Ok(ItemOutcome::NotFound) };
    if options.conflicts_with(string.revision()) || string.metadata().is_claimed {
        return Ok(ItemOutcome::Exists);
    }
    let (metadata, cas) = (ValueMetadata { is_claimed: true, ..string.metadata() }, string.revision());
    edit.set_metadata(key, metadata);
    Ok(ItemOutcome::Stored(cas))
}

/// Returns the outcome for a missing key: an item without a value if a client has an unexpired `lease` to fill the key,
/// else not found.
fn lease_outcome(lease: Option<&StoredKeyValue>, now: LogTime) -> ItemOutcome {
    lease.filter(|lease| lease.is_unexpired_at(now)).map_or(ItemOutcome::NotFound, |lease| {
        let metadata = ValueMetadata { is_claimed: true, ..ValueMetadata::default() };
        ItemOutcome::Found(Item { metadata, cas: lease.revision(), ttl_s: ttl_s(lease.deadline(), now), value: None })
    })
}

fn ttl_s(deadline: Option<LogTime>, now: LogTime) -> i64 {
    deadline.map_or(-1, |deadline| deadline.0.saturating_sub(now.0).div_ceil(1_000).cast_signed())
}

impl Item {
    /// The bytes of an item's reply before the value.
    pub const HEADER_BYTES: usize = 23;

    fn without_value(string: &StoredString, now: LogTime) -> Self {
        Self { metadata: string.metadata(), cas: string.revision(), ttl_s: ttl_s(string.deadline(), now), value: None }
    }

    fn to_reply(&self, value: Option<&[u8]>) -> RedisReply {
        let mut reply = Vec::with_capacity(Self::HEADER_BYTES + value.map_or(0, <[u8]>::len));
        (self.metadata, self.cas, self.ttl_s, value.is_some()).put(&mut reply);
        reply.extend_from_slice(value.unwrap_or_default());
        RedisReply::Bytes(reply.into())
    }

    /// Decodes an item from its reply, or from the start of that reply.
    pub fn from_reply(mut reply: Bytes) -> Option<Self> {
        let (metadata, cas, ttl_s, has_value): (_, _, _, bool) = reply.read().ok()?;
        Some(Self { metadata, cas, ttl_s, value: has_value.then_some(reply) })
    }
}

/// The outcomes that reply with a word.
const STATUSES: [(ItemOutcome, &str); 3] =
    [(ItemOutcome::Exists, "EXISTS"), (ItemOutcome::NotStored, "NOT_STORED"), (ItemOutcome::NotNumeric, "NOT_NUMERIC")];

impl From<ItemOutcome> for RedisReply {
    fn from(outcome: ItemOutcome) -> Self {
        match outcome {
            ItemOutcome::Found(item) => item.to_reply(item.value.as_deref()),
            ItemOutcome::Stored(cas) => Self::Integer(cas.0.cast_signed()),
            ItemOutcome::Deleted => Self::Done,
            ItemOutcome::NotFound => Self::Nil,
            ItemOutcome::Exists | ItemOutcome::NotStored | ItemOutcome::NotNumeric => {
                let (_, word) = STATUSES.into_iter().find(|(it, _)| *it == outcome).expect("it is listed");
                Self::Status(word.into())
            }
        }
    }
}

impl TryFrom<RedisReply> for ItemOutcome {
    type Error = Failure;

    #[expect(clippy::wildcard_enum_match_arm, reason = "these operations have no other replies")]
    fn try_from(reply: RedisReply) -> Result<Self, Failure> {
        let outcome = match reply {
            RedisReply::Bytes(reply) => Item::from_reply(reply).map(Self::Found),
            RedisReply::List(pair) => match <[_; 2]>::try_from(pair) {
                Ok([RedisReply::Bytes(header), RedisReply::Bytes(value)]) => {
                    Item::from_reply(header).map(|item| Self::Found(Item { value: Some(value), ..item }))
                }
                _ => None,
            },
            RedisReply::Integer(cas) => Some(Self::Stored(Revision(cas.cast_unsigned()))),
            RedisReply::Done => Some(Self::Deleted),
            RedisReply::Nil => Some(Self::NotFound),
            RedisReply::Status(word) => STATUSES.into_iter().find(|(_, it)| word == *it).map(|(outcome, _)| outcome),
            RedisReply::Failed(failure) => return Err(failure),
            _ => None,
        };
        outcome.ok_or_else(|| "the reply is not that of an item".into())
    }
}
