//! `XINFO`: a stream's metadata.

use steadfast_codec::types::LogTime;

use super::add::{NO_SUCH_KEY, PIECE};
use super::claim::number;
use super::manage::no_such_group;
use super::name;
use crate::commands::args::Args;
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::context::ReplyBudget;
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::permissions::Category;
use crate::values::sequence::Item;
use crate::values::stream::group::{Consumer, Group};
use crate::values::stream::id::Id;
use crate::values::stream::{Entry, INSTEAD, Stream};

pub(crate) const XINFO: Operation = Operation {
    name: "XINFO",
    words: "STREAM|GROUPS|CONSUMERS key [group] [FULL [COUNT count]]",
    summary: "Describes a stream, its groups, or a group's consumers.",
    category: Category::Stream,
    keys: Keys::SECOND,
    cost: Cost::KEYS.searching(),
    run: Run::Read(|args| {
        let what = args.subcommand(&[
            ("STREAM", "key [option ...]"),
            ("GROUPS", "key"),
            ("CONSUMERS", "key group"),
        ])?;
        let key = args.key()?;
        match what {
            "STREAM" => {
                let full = full(args)?;
                Ok(Box::new(move |view| {
                    let stream = view.find::<Stream>(&key)?.ok_or(NO_SUCH_KEY)?;
                    match full {
                        None => Ok(outline(stream)),
                        Some(count) => all(stream, count, view.room()),
                    }
                }))
            }
            "GROUPS" => Ok(Box::new(move |view| {
                let (stream, mut room) = (view.find::<Stream>(&key)?, view.room());
                let stream = stream.ok_or(NO_SUCH_KEY)?;
                let groups = stream.groups().into_iter();
                let groups = groups.map(|(name, it)| room.take(group(stream, name, it), INSTEAD));
                Ok(Output::List(groups.collect::<Result<_, _>>()?))
            })),
            _consumers => {
                let group = name(args)?;
                Ok(Box::new(move |view| {
                    let (stream, mut room) = (view.find::<Stream>(&key)?, view.room());
                    let stream = stream.ok_or(NO_SUCH_KEY)?;
                    let found = stream.group(&group).ok_or_else(|| no_such_group(&key, &group))?;
                    let consumers = stream.consumers(found).into_iter();
                    let consumers = consumers.map(|(name, it)| {
                        room.take(consumer(stream, name, it, view.now()), INSTEAD)
                    });
                    Ok(Output::List(consumers.collect::<Result<_, _>>()?))
                }))
            }
        }
    }),
};

/// Entries of each kind that `FULL` returns, unless a client says otherwise.
const COUNT: usize = 10;

/// Parses `FULL`, and returns how many entries to list.
fn full(args: &mut Args<'_>) -> Result<Option<usize>, Failure> {
    let wrong = "unknown subcommand or wrong number of arguments for 'STREAM'. Try XINFO HELP.";
    let words = (args.option(), args.option());
    match (words.0.as_deref(), words.1.as_deref()) {
        (None, _) => Ok(None),
        (Some("FULL"), None) => Ok(Some(COUNT)),
        (Some("FULL"), Some("COUNT")) if args.left() == 1 => {
            let count = usize::try_from(args.integer()?).unwrap_or(0);
            Ok(Some(if count == 0 { usize::MAX } else { count }))
        }
        _ => Err(wrong.into()),
    }
}

fn map(parts: impl IntoIterator<Item = (&'static str, Output)>) -> Output {
    let text = |name: &'static str| Output::Bytes(name.into());
    Output::Map(parts.into_iter().map(|(name, part)| (text(name), part)).collect())
}

fn option(known: Option<u64>) -> Output {
    known.map_or(Output::Nil, number)
}

/// Returns the fields that are common to replies with and without `FULL`.
fn beginning(stream: &Stream) -> Vec<(&'static str, Output)> {
    let (head, len) = (stream.head(), stream.len());
    let first = stream.first().map_or(Id::ZERO, |it| it.id);
    // As many pieces as Redis would have.
    let pieces = len.div_ceil(PIECE);
    vec![
        ("length", Output::count(len)),
        ("radix-tree-keys", Output::count(pieces)),
        ("radix-tree-nodes", Output::count(pieces + 1)),
        ("last-generated-id", head.last.output()),
        ("max-deleted-entry-id", head.deleted.output()),
        ("entries-added", number(head.added)),
        ("recorded-first-entry-id", first.output()),
    ]
}

fn outline(stream: &Stream) -> Output {
    let entry = |entry: Option<Entry<'_>>| entry.map_or(Output::Nil, Entry::output);
    let all = stream.all();
    let last = stream.entries(all.end.saturating_sub(1).max(all.start)..all.end).next();
    map(beginning(stream).into_iter().chain([
        ("groups", Output::count(stream.groups().len())),
        ("first-entry", entry(stream.first())),
        ("last-entry", entry(last)),
    ]))
}

fn group(stream: &Stream, name: Item<'_>, group: Group) -> Output {
    map([
        ("name", Output::Bytes(name.to_bytes())),
        ("consumers", Output::count(stream.consumers(group).len())),
        ("pending", Output::count(stream.pending(group, &(Id::ZERO..=Id::MAX)).len())),
        ("last-delivered-id", group.last.output()),
        ("entries-read", option(group.read)),
        ("lag", option(stream.lag(group))),
    ])
}

fn consumer(stream: &Stream, name: Item<'_>, consumer: Consumer, now: LogTime) -> Output {
    map([
        ("name", Output::Bytes(name.to_bytes())),
        ("pending", Output::count(stream.taken_by(consumer, &(Id::ZERO..=Id::MAX)).len())),
        ("idle", number(now.0.saturating_sub(consumer.seen.0))),
    ])
}

/// Returns the full reply, with up to `count` entries of each kind.
fn all(stream: &Stream, count: usize, mut room: ReplyBudget) -> Result<Output, Failure> {
    let entries = Stream::outputs(stream.entries(stream.all()).take(count), &mut room)?;
    let groups = stream.groups().into_iter();
    let groups = groups.map(|(name, group)| in_full(stream, name, group, count, &mut room));
    let groups = Output::List(groups.collect::<Result<_, _>>()?);
    Ok(map(beginning(stream).into_iter().chain([("entries", entries), ("groups", groups)])))
}

fn in_full(
    stream: &Stream,
    name: Item<'_>,
    group: Group,
    count: usize,
    room: &mut ReplyBudget,
) -> Result<Output, Failure> {
    let (every, consumers) = (Id::ZERO..=Id::MAX, stream.consumers(group));
    let name_of = |number| {
        let found = consumers.iter().find(|(_, it)| it.number == number);
        found.map_or(Output::Nil, |(name, _)| Output::Bytes(name.to_bytes()))
    };
    let taken = stream.pending(group, &every);
    let pending = stream.all_pending(taken.clone()).take(count).map(|(id, it)| {
        let row =
            vec![id.output(), name_of(it.consumer), number(it.delivered_at.0), number(it.times)];
        room.take(Output::List(row), INSTEAD)
    });
    let pending = Output::List(pending.collect::<Result<_, _>>()?);
    let consumers = consumers.iter().map(|(name, consumer)| {
        let taken = stream.taken_by(*consumer, &every);
        let (pel_count, ids) = (Output::count(taken.len()), stream.taken(taken).take(count));
        let pending = ids.filter_map(|id| Some((id, stream.pending_entry(group, id)?)));
        let pending = pending.map(|(id, it)| {
            let row = vec![id.output(), number(it.delivered_at.0), number(it.times)];
            room.take(Output::List(row), INSTEAD)
        });
        Ok(map([
            ("name", Output::Bytes(name.to_bytes())),
            ("seen-time", number(consumer.seen.0)),
            ("pel-count", pel_count),
            ("pending", Output::List(pending.collect::<Result<_, Failure>>()?)),
        ]))
    });
    let consumers = Output::List(consumers.collect::<Result<_, Failure>>()?);
    Ok(map([
        ("name", Output::Bytes(name.to_bytes())),
        ("last-delivered-id", group.last.output()),
        ("entries-read", option(group.read)),
        ("lag", option(stream.lag(group))),
        ("pel-count", Output::count(taken.len())),
        ("pending", pending),
        ("consumers", consumers),
    ]))
}
