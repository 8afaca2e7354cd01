//! Reading the entries of a stream.

use crate::commands::args::{RedisArgParser, SYNTAX_ERROR};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, ReadCommandResult};
use crate::entry::call::RedisReply;
use crate::permissions::AclCategory;
use crate::values::range::ItemForm;
use crate::values::stream::id::StreamEntryId;
use crate::values::stream::{Stream, TOO_LARGE_HINT};

pub(crate) const XLEN: CommandSpec = CommandSpec {
    name: "XLEN",
    synopsis: "key",
    summary: "Returns the number of entries in a stream.",
    category: AclCategory::Stream,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        args.read(|view| Ok(RedisReply::from_count(view.get_typed::<Stream>(&key)?.map_or(0, Stream::len))))
    }),
};

pub(crate) const XRANGE: CommandSpec = CommandSpec {
    name: "XRANGE",
    synopsis: "key start end [COUNT count]",
    summary: "Returns the stream entries in an ID range. - and + are the lowest and highest IDs, and ( excludes an ID.",
    category: AclCategory::Stream,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| parse_xrange(args, false)),
};

pub(crate) const XREVRANGE: CommandSpec = CommandSpec {
    name: "XREVRANGE",
    synopsis: "key end start [COUNT count]",
    summary: "Like XRANGE, in reverse order.",
    handler: CommandHandler::Read(|args| parse_xrange(args, true)),
    ..XRANGE
};

fn parse_xrange(args: &mut RedisArgParser<'_>, reversed: bool) -> ReadCommandResult {
    let (key, first, last) = (args.next_key()?, args.next_bytes()?, args.next_bytes()?);
    let ids = if reversed { StreamEntryId::parse_range(last, first) } else { StreamEntryId::parse_range(first, last) }?;
    let mut count = None;
    while let Some(option) = args.next_word_uppercased() {
        if option != "COUNT" || args.remaining() == 0 {
            return Err(SYNTAX_ERROR);
        }
        count = Some(usize::try_from(args.next_integer()?).unwrap_or(0));
    }
    args.read(|view| {
        let Some(stream) = view.get_typed::<Stream>(&key)? else { return Ok(RedisReply::List(Vec::new())) };
        if count == Some(0) {
            return Ok(RedisReply::Nil);
        }
        let (places, mut room) = (stream.range_of_ids(&ids), view.reply_budget());
        let count = count.unwrap_or(usize::MAX).min(places.len());
        let places = if reversed { places.end - count..places.end } else { places.start..places.start + count };
        if view.defer_items(&key, places.clone(), reversed, ItemForm::StreamEntry) {
            return Ok(RedisReply::List(Vec::new()));
        }
        if !reversed {
            return Stream::entries_reply(stream.entries(places), &mut room);
        }
        let entries = stream.entries(places).map(|it| room.charge_reply(it.to_reply(), TOO_LARGE_HINT));
        let mut entries = entries.collect::<Result<Vec<_>, _>>()?;
        entries.reverse();
        Ok(RedisReply::List(entries))
    })
}
