//! Reading hashes.

use steadfast_codec::types::Key;

use super::HashReadView;
use crate::commands::args::RedisArgParser;
use crate::commands::cost::CommandCost;
use crate::commands::scan::ScannedCollection;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, ReadCommandResult, scan};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::KeyspaceReadView;
use crate::permissions::AclCategory;
use crate::values::map::FieldPair;
use crate::values::range::ItemForm;
use crate::values::sequence::SequenceItemRef;

const TOO_LARGE_HINT: &str = "read it in parts with HSCAN";

pub(crate) const HGET: CommandSpec = CommandSpec {
    name: "HGET",
    synopsis: "key field",
    summary: "Returns the value of a hash field.",
    category: AclCategory::Hash,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.value_reply(),
    handler: CommandHandler::Read(|args| {
        let (key, field) = (args.next_key()?, args.next_value()?);
        args.read(|view| {
            let hash = HashReadView::find(view, &key)?;
            Ok(value_reply(hash.as_ref().and_then(|hash| hash.get(field.as_bytes()))))
        })
    }),
};

pub(crate) const HMGET: CommandSpec = CommandSpec {
    name: "HMGET",
    synopsis: "key field [field ...]",
    summary: "Returns the values of multiple hash fields.",
    category: AclCategory::Hash,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS,
    handler: CommandHandler::Read(|args| {
        let (key, fields) = (args.next_key()?, args.remaining_values()?);
        args.read(|view| {
            let (hash, mut room) = (HashReadView::find(view, &key)?, view.reply_budget());
            let values = fields.iter().map(|field| {
                let found = value_reply(hash.as_ref().and_then(|hash| hash.get(field.as_bytes())));
                room.charge_reply(found, "ask for fewer fields at once")
            });
            Ok(RedisReply::List(values.collect::<Result<_, _>>()?))
        })
    }),
};

pub(crate) const HGETALL: CommandSpec = CommandSpec {
    name: "HGETALL",
    synopsis: "key",
    summary: "Returns all fields and values of a hash.",
    category: AclCategory::Hash,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        args.read(|view| {
            let (hash, mut room) = (HashReadView::find(view, &key)?, view.reply_budget());
            if view.defer_items(
                &key,
                0..hash.as_ref().map_or(0, |it| it.stored_fields().len()),
                false,
                ItemForm::NameAndValue,
            ) {
                return Ok(RedisReply::Map(Vec::new()));
            }
            let pairs = hash.iter().flat_map(HashReadView::iter).map(|FieldPair { name, value }| {
                let name = room.charge_reply(RedisReply::Bytes(name.to_bytes()), TOO_LARGE_HINT)?;
                Ok((name, room.charge_reply(RedisReply::Bytes(value.to_bytes()), TOO_LARGE_HINT)?))
            });
            Ok(RedisReply::Map(pairs.collect::<Result<_, Failure>>()?))
        })
    }),
};

pub(crate) const HKEYS: CommandSpec = CommandSpec {
    name: "HKEYS",
    synopsis: "key",
    summary: "Returns all field names of a hash.",
    category: AclCategory::Hash,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| parse_hkeys_or_hvals(args, ItemForm::Name, |pair| pair.name)),
};

pub(crate) const HVALS: CommandSpec = CommandSpec {
    name: "HVALS",
    synopsis: "key",
    summary: "Returns all values of a hash.",
    category: AclCategory::Hash,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| parse_hkeys_or_hvals(args, ItemForm::Value, |pair| pair.value)),
};

pub(crate) const HLEN: CommandSpec = CommandSpec {
    name: "HLEN",
    synopsis: "key",
    summary: "Returns the number of fields in a hash.",
    category: AclCategory::Hash,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        args.read(|view| {
            Ok(RedisReply::from_count(HashReadView::find(view, &key)?.map_or(0, |hash| hash.live_count())))
        })
    }),
};

pub(crate) const HEXISTS: CommandSpec = CommandSpec {
    name: "HEXISTS",
    summary: "Returns whether a hash has a field.",
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let (key, field) = (args.next_key()?, args.next_value()?);
        args.read(|view| {
            let hash = HashReadView::find(view, &key)?;
            let exists = hash.is_some_and(|hash| hash.get(field.as_bytes()).is_some());
            Ok(RedisReply::Integer(exists.into()))
        })
    }),
    ..HGET
};

pub(crate) const HSTRLEN: CommandSpec = CommandSpec {
    name: "HSTRLEN",
    summary: "Returns the length of a hash field's value.",
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let (key, field) = (args.next_key()?, args.next_value()?);
        args.read(|view| {
            let hash = HashReadView::find(view, &key)?;
            let value = hash.as_ref().and_then(|hash| hash.get(field.as_bytes()));
            Ok(RedisReply::from_count(value.map_or(0, SequenceItemRef::len)))
        })
    }),
    ..HGET
};

pub(crate) const HRANDFIELD: CommandSpec = CommandSpec {
    name: "HRANDFIELD",
    synopsis: "key [count [WITHVALUES]]",
    summary: "Returns random fields of a hash. A negative count allows duplicates.",
    category: AclCategory::Hash,
    keys: KeySpec::FIRST,
    cost: CommandCost::UNBOUNDED,
    handler: CommandHandler::Read(|args| {
        scan::parse_random_member(args, "WITHVALUES", find_hash_for_scan, |pair| {
            RedisReply::Bytes(pair.value.to_bytes())
        })
    }),
};

pub(crate) const HSCAN: CommandSpec = CommandSpec {
    name: "HSCAN",
    synopsis: "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
    summary: "Iterates over a hash. The cursor starts and ends at 0.",
    category: AclCategory::Hash,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        scan::parse_collection_scan(args, Some("NOVALUES"), find_hash_for_scan, |pair, _| {
            Some(RedisReply::Bytes(pair.value.to_bytes()))
        })
    }),
};

fn find_hash_for_scan<'a>(view: &'a KeyspaceReadView<'_>, key: &Key) -> Result<Option<ScannedCollection<'a>>, Failure> {
    Ok(HashReadView::find(view, key)?.map(ScannedCollection::Fields))
}

fn value_reply(value: Option<SequenceItemRef<'_>>) -> RedisReply {
    value.map_or(RedisReply::Nil, |value| RedisReply::Bytes(value.to_bytes()))
}

fn parse_hkeys_or_hvals(
    args: &mut RedisArgParser<'_>,
    form: ItemForm,
    part: for<'a> fn(FieldPair<'a>) -> SequenceItemRef<'a>,
) -> ReadCommandResult {
    let key = args.next_key()?;
    args.read(|view| {
        let (hash, mut room) = (HashReadView::find(view, &key)?, view.reply_budget());
        if view.defer_items(&key, 0..hash.as_ref().map_or(0, |it| it.stored_fields().len()), false, form) {
            return Ok(RedisReply::List(Vec::new()));
        }
        let pairs = hash.iter().flat_map(HashReadView::iter);
        let parts = pairs.map(|pair| room.charge_reply(RedisReply::Bytes(part(pair).to_bytes()), TOO_LARGE_HINT));
        Ok(RedisReply::List(parts.collect::<Result<_, _>>()?))
    })
}
