//! Reading the entries of a stream.

use crate::commands::args::{Args, SYNTAX_ERROR};
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Read, Run};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::permissions::Category;
use crate::values::stream::id::Id;
use crate::values::stream::{INSTEAD, Stream};

pub(crate) const XLEN: Operation = Operation {
    name: "XLEN",
    words: "key",
    summary: "Returns the number of entries in a stream.",
    category: Category::Stream,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Read(|args| {
        let key = args.key()?;
        Ok(Box::new(move |view| {
            Ok(Output::count(view.find::<Stream>(&key)?.map_or(0, Stream::len)))
        }))
    }),
};

pub(crate) const XRANGE: Operation = Operation {
    name: "XRANGE",
    words: "key start end [COUNT count]",
    summary: "Returns the stream entries in an ID range. - and + are the lowest and highest IDs, and ( excludes an ID.",
    category: Category::Stream,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| range(args, false)),
};

pub(crate) const XREVRANGE: Operation = Operation {
    name: "XREVRANGE",
    words: "key end start [COUNT count]",
    summary: "Like XRANGE, in reverse order.",
    run: Run::Read(|args| range(args, true)),
    ..XRANGE
};

fn range(args: &mut Args<'_>, reversed: bool) -> Result<Read, Failure> {
    let (key, first, last) = (args.key()?, args.bytes()?, args.bytes()?);
    let ids = if reversed { Id::range(last, first) } else { Id::range(first, last) }?;
    let mut count = None;
    while let Some(option) = args.option() {
        if option != "COUNT" || args.left() == 0 {
            return Err(SYNTAX_ERROR);
        }
        count = Some(usize::try_from(args.integer()?).unwrap_or(0));
    }
    Ok(Box::new(move |view| {
        let Some(stream) = view.find::<Stream>(&key)? else { return Ok(Output::List(Vec::new())) };
        if count == Some(0) {
            return Ok(Output::Nil);
        }
        let (mut places, mut room) = (stream.between(&ids), view.room());
        let count = count.unwrap_or(usize::MAX).min(places.len());
        if !reversed {
            places.end = places.start + count;
            return Stream::outputs(stream.entries(places), &mut room);
        }
        places.start = places.end - count;
        let entries = stream.entries(places).map(|it| room.take(it.output(), INSTEAD));
        let mut entries = entries.collect::<Result<Vec<_>, _>>()?;
        entries.reverse();
        Ok(Output::List(entries))
    }))
}
