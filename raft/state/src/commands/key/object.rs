//! A key's encoding and memory usage.

use steadfast_codec::Feature;

use crate::commands::args::{SYNTAX_ERROR, parse_integer};
use crate::commands::cost::CommandCost;
use crate::commands::set::order::INTSET_MEMBERS_MAX;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::{LookupMode, RedisCall, RedisReply};
use crate::keyspace::lookups::LookupKind;
use crate::keyspace::stored::StoredKeyValue;
use crate::permissions::AclCategory;
use crate::rules::Rule;
use crate::values::collection::Collection;
use crate::values::list::List;
use crate::values::map::{FieldMap, FieldPair};

/// Longest value that Redis embeds in its object header.
const EMBEDDED_BYTES_MAX: usize = 44;
/// Most items of a collection that Redis packs, and most bytes of each.
const PACKED_ITEMS_MAX: usize = 128;
const PACKED_BYTES_MAX: usize = 64;
/// Most bytes of a list that Redis packs, and about how many it adds to each item.
const PACKED_LIST_BYTES_MAX: usize = 8 << 10;
const PACKED_ITEM_OVERHEAD_BYTES: usize = 2;

pub(crate) const OBJECT: CommandSpec = CommandSpec {
    name: "OBJECT",
    synopsis: "ENCODING|IDLETIME|REFCOUNT|SESSION key",
    summary: "Returns the encoding Redis would use, such as int or listpack, for how many seconds at least a key has been idle, or the session of an ephemeral key.",
    category: AclCategory::Keyspace,
    keys: KeySpec::SECOND,
    cost: CommandCost::KEYS.timed_reply(),
    handler: CommandHandler::Read(|args| {
        let what =
            args.next_subcommand(&["ENCODING", "REFCOUNT", "IDLETIME", "SESSION", "FREQ"].map(|it| (it, "key")))?;
        let key = args.next_key()?;
        match what {
            "ENCODING" => {}
            "REFCOUNT" => {
                return args.read(|view| Ok(view.get(&key).map_or(RedisReply::Nil, |_| RedisReply::Integer(1))));
            }
            "IDLETIME" => {
                // The state knows nothing of reads. A node that runs the call as a read puts in what all have seen.
                return args.read(|view| Ok(view.get(&key).map_or(RedisReply::Nil, |_| RedisReply::Integer(0))));
            }
            "SESSION" => {
                args.require(Feature::SessionsOfKeys);
                return args.read(|view| {
                    let owner = view.get(&key).and_then(StoredKeyValue::owner);
                    Ok(owner.map_or(RedisReply::Nil, |session| RedisReply::Integer(session.0.cast_signed())))
                });
            }
            _freq => return Err("reads are not kept count of".into()),
        }
        args.read(|view| {
            let Some(stored) = view.get(&key) else { return Ok(RedisReply::Nil) };
            Ok(RedisReply::Bytes(object_encoding(stored, view.follows(Rule::SmallListsAndSetsArePacked)).into()))
        })
    }),
};

pub(crate) const MEMORY: CommandSpec = CommandSpec {
    name: "MEMORY",
    synopsis: "USAGE key [SAMPLES count]",
    summary: "Returns the memory usage of a key in bytes.",
    category: AclCategory::Keyspace,
    keys: KeySpec::SECOND,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        args.next_subcommand(&[("USAGE", "key [SAMPLES count]")])?;
        let key = args.next_key()?;
        while let Some(option) = args.next_word_uppercased() {
            if option != "SAMPLES" || args.next_option_integer()? < 0 {
                return Err(SYNTAX_ERROR);
            }
        }
        args.read(|view| {
            let bytes =
                view.get(&key).map(|it| i64::try_from(view.stored_keyspace().accounted_bytes(it)).expect("bounded"));
            Ok(bytes.map_or(RedisReply::Nil, RedisReply::Integer))
        })
    }),
};

impl RedisCall {
    /// Returns the key of an `OBJECT IDLETIME`.
    #[inline]
    pub fn idle_time_key(&self) -> Option<&[u8]> {
        let [what, key] = &self.args[..] else { return None };
        (what.eq_ignore_ascii_case(b"IDLETIME") && self.name() == OBJECT.name).then_some(key)
    }

    /// Returns what the keys that the call reads count as, by the rules of Redis. `None`: they count as nothing.
    pub(crate) fn lookup_kind(&self) -> Option<LookupKind> {
        match self.name() {
            _ if self.is_unnamed() || self.lookup_mode == LookupMode::Probe => None,
            "MEMORY" | "KEYVERSION" | "XUNREAD" | "XHASCONSUMER" => None,
            "OBJECT" | "TYPE" | "EXISTS" | "TTL" | "PTTL" | "EXPIRETIME" | "PEXPIRETIME" => {
                Some(LookupKind::Inspection)
            }
            name if self.lookup_mode == LookupMode::NoTouch && name != "TOUCH" => Some(LookupKind::Inspection),
            _ => Some(LookupKind::Read),
        }
    }
}

fn fits_one_listpack(list: &List) -> bool {
    let mut bytes = 0;
    list.iter().all(|item| {
        bytes += item.len() + PACKED_ITEM_OVERHEAD_BYTES;
        bytes <= PACKED_LIST_BYTES_MAX
    })
}

fn object_encoding(stored: &StoredKeyValue, packs_lists_and_sets: bool) -> &'static str {
    let Some(collection) = stored.as_collection() else {
        let value = stored.as_string().map_or(&[][..], |string| string.value_bytes());
        return match value.len() {
            _ if parse_integer(value).is_some() => "int",
            ..=EMBEDDED_BYTES_MAX => "embstr",
            _ => "raw",
        };
    };
    let is_small = |pair: FieldPair<'_>| pair.name.len() <= PACKED_BYTES_MAX && pair.value.len() <= PACKED_BYTES_MAX;
    let is_packed = |map: &FieldMap| {
        (map.len() <= PACKED_ITEMS_MAX || collection.encoding().is_ordered) && map.iter().all(is_small)
    };
    match &*collection {
        Collection::List(list) if packs_lists_and_sets && fits_one_listpack(list) => "listpack",
        Collection::List(_) => "quicklist",
        Collection::Hash(hash) if is_packed(hash.fields()) => {
            if hash.deadlines().is_some() {
                "listpackex"
            } else {
                "listpack"
            }
        }
        Collection::Hash(_) => "hashtable",
        Collection::Set(set) => {
            let are_numbers = || set.iter().all(|it| parse_integer(it.name.bytes()).is_some());
            if set.len() <= INTSET_MEMBERS_MAX && are_numbers() {
                "intset"
            } else if packs_lists_and_sets && set.len() <= PACKED_ITEMS_MAX && set.iter().all(is_small) {
                "listpack"
            } else {
                "hashtable"
            }
        }
        Collection::SortedSet(set) if is_packed(set.by_name()) => "listpack",
        Collection::SortedSet(_) => "skiplist",
        Collection::Stream(_) => "stream",
        Collection::Bloom(_) => "raw",
    }
}
