//! `XINFO`: a stream's metadata.

use steadfast_codec::types::{LogTime, ReleaseVersion};

use super::add::{NO_SUCH_KEY, NODE_ENTRIES};
use super::claim::integer_reply;
use super::manage::no_such_group;
use super::parse_group_or_consumer_name;
use crate::commands::args::RedisArgParser;
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::context::ReplyBudget;
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::KeyspaceReadView;
use crate::permissions::AclCategory;
use crate::rules::Rule;
use crate::values::sequence::SequenceItemRef;
use crate::values::stream::group::{ConsumerGroup, StreamConsumer};
use crate::values::stream::id::StreamEntryId;
use crate::values::stream::{Stream, StreamEntry, TOO_LARGE_HINT};

pub(crate) const XINFO: CommandSpec = CommandSpec {
    name: "XINFO",
    synopsis: "STREAM|GROUPS|CONSUMERS key [group] [FULL [COUNT count]]",
    summary: "Describes a stream, its groups, or a group's consumers.",
    category: AclCategory::Stream,
    keys: KeySpec::SECOND,
    cost: CommandCost::KEYS.with_long_search_flag().timed_reply(),
    handler: CommandHandler::Read(|args| {
        let what =
            args.next_subcommand(&[("STREAM", "key [option ...]"), ("GROUPS", "key"), ("CONSUMERS", "key group")])?;
        let key = args.next_key()?;
        match what {
            "STREAM" => {
                let full = parse_full_option(args)?;
                args.read(|view| {
                    let stream = view.get_typed::<Stream>(&key)?.ok_or(NO_SUCH_KEY)?;
                    match full {
                        None => Ok(stream_info(stream)),
                        Some(count) => full_stream_info(stream, count, view),
                    }
                })
            }
            "GROUPS" => args.read(|view| {
                let (stream, mut room) = (view.get_typed::<Stream>(&key)?, view.reply_budget());
                let stream = stream.ok_or(NO_SUCH_KEY)?;
                let groups = stream.groups().into_iter();
                let groups = groups
                    .map(|(name, it)| room.charge_reply(group_info(stream, name, it, view.release()), TOO_LARGE_HINT));
                Ok(RedisReply::List(groups.collect::<Result<_, _>>()?))
            }),
            _consumers => {
                let group = parse_group_or_consumer_name(args)?;
                args.read(|view| {
                    let (stream, mut room) = (view.get_typed::<Stream>(&key)?, view.reply_budget());
                    let stream = stream.ok_or(NO_SUCH_KEY)?;
                    let found = stream.group(&group).ok_or_else(|| no_such_group(&key, &group))?;
                    let consumers = stream.listed_consumers(found).into_iter();
                    let consumers = consumers
                        .map(|(name, it)| room.charge_reply(consumer_info(stream, name, it, view), TOO_LARGE_HINT));
                    Ok(RedisReply::List(consumers.collect::<Result<_, _>>()?))
                })
            }
        }
    }),
};

/// Default number of entries of each kind that `XINFO STREAM FULL` returns.
const FULL_COUNT_DEFAULT: usize = 10;

/// Parses `FULL`, and returns how many entries to list.
fn parse_full_option(args: &mut RedisArgParser<'_>) -> Result<Option<usize>, Failure> {
    let wrong = "unknown subcommand or wrong number of arguments for 'STREAM'. Try XINFO HELP.";
    let words = (args.next_word_uppercased(), args.next_word_uppercased());
    match (words.0.as_deref(), words.1.as_deref()) {
        (None, _) => Ok(None),
        (Some("FULL"), None) => Ok(Some(FULL_COUNT_DEFAULT)),
        (Some("FULL"), Some("COUNT")) if args.remaining() == 1 => {
            let count = usize::try_from(args.next_integer()?).unwrap_or(0);
            Ok(Some(if count == 0 { usize::MAX } else { count }))
        }
        _ => Err(wrong.into()),
    }
}

fn map_reply(parts: impl IntoIterator<Item = (&'static str, RedisReply)>) -> RedisReply {
    let text = |name: &'static str| RedisReply::Bytes(name.into());
    RedisReply::Map(parts.into_iter().map(|(name, part)| (text(name), part)).collect())
}

fn integer_or_nil(known: Option<u64>) -> RedisReply {
    known.map_or(RedisReply::Nil, integer_reply)
}

/// Returns the fields that are common to replies of `XINFO STREAM` with and without `FULL`.
fn common_info_fields(stream: &Stream) -> Vec<(&'static str, RedisReply)> {
    let (head, len) = (stream.metadata(), stream.len());
    let first = stream.first_entry().map_or(StreamEntryId::ZERO, |it| it.id);
    // As many pieces as Redis would have.
    let pieces = len.div_ceil(NODE_ENTRIES);
    let mut fields = vec![
        ("length", RedisReply::from_count(len)),
        ("radix-tree-keys", RedisReply::from_count(pieces)),
        ("radix-tree-nodes", RedisReply::from_count(pieces + 1)),
        ("last-generated-id", head.last_id.to_reply()),
        ("max-deleted-entry-id", head.max_deleted_id.to_reply()),
        ("entries-added", integer_reply(head.entries_added)),
        ("recorded-first-entry-id", first.to_reply()),
    ];
    // Only where they are in use: some clients reject fields that they do not know.
    if let Some(settings) = stream.producer_settings() {
        fields.extend([
            ("idmp-duration", integer_reply(settings.duration_s)),
            ("idmp-maxsize", integer_reply(settings.messages_max)),
            ("iids-tracked", RedisReply::from_count(stream.noted_messages())),
            ("iids-added", integer_reply(settings.added)),
        ]);
    }
    fields
}

fn stream_info(stream: &Stream) -> RedisReply {
    let entry = |entry: Option<StreamEntry<'_>>| entry.map_or(RedisReply::Nil, StreamEntry::to_reply);
    let all = stream.all_entry_positions();
    let last = stream.entries(all.end.saturating_sub(1).max(all.start)..all.end).next();
    map_reply(common_info_fields(stream).into_iter().chain([
        ("groups", RedisReply::from_count(stream.groups().len())),
        ("first-entry", entry(stream.first_entry())),
        ("last-entry", entry(last)),
    ]))
}

fn group_info(stream: &Stream, name: SequenceItemRef<'_>, group: ConsumerGroup, release: ReleaseVersion) -> RedisReply {
    map_reply([
        ("name", RedisReply::Bytes(name.to_bytes())),
        ("consumers", RedisReply::from_count(stream.listed_consumers(group).len())),
        (
            "pending",
            RedisReply::from_count(stream.pending_range(group, &(StreamEntryId::ZERO..=StreamEntryId::MAX)).len()),
        ),
        ("last-delivered-id", group.last_delivered.to_reply()),
        ("entries-read", integer_or_nil(group.entries_read)),
        ("lag", integer_or_nil(stream.group_lag(group, release))),
    ])
}

fn consumer_info(
    stream: &Stream,
    name: SequenceItemRef<'_>,
    consumer: StreamConsumer,
    view: &KeyspaceReadView<'_>,
) -> RedisReply {
    let since = |time: LogTime| integer_reply(view.now().0.saturating_sub(time.0));
    // The node that answers lowers `idle` by the empty reads that are too recent for the stream's record.
    let idle = since(consumer.seen_at());
    let inactive = (view.follows(Rule::ConsumerActiveTime))
        .then(|| ("inactive", unless_never_active(consumer, since(consumer.active_at))));
    map_reply(
        [
            ("name", RedisReply::Bytes(name.to_bytes())),
            (
                "pending",
                RedisReply::from_count(
                    stream.consumer_pending_range(consumer, &(StreamEntryId::ZERO..=StreamEntryId::MAX)).len(),
                ),
            ),
            ("idle", idle),
        ]
        .into_iter()
        .chain(inactive),
    )
}

fn unless_never_active(consumer: StreamConsumer, time: RedisReply) -> RedisReply {
    if consumer.awaits_first_delivery { RedisReply::Integer(-1) } else { time }
}

/// Returns the reply of `XINFO STREAM FULL`, with up to `count` entries of each kind.
fn full_stream_info(stream: &Stream, count: usize, view: &KeyspaceReadView<'_>) -> Result<RedisReply, Failure> {
    let mut room = view.reply_budget();
    let entries = Stream::entries_reply(stream.entries(stream.all_entry_positions()).take(count), &mut room)?;
    let groups = stream.groups().into_iter();
    let groups = groups.map(|group| full_group_info(stream, group, count, view.release(), &mut room));
    let groups = RedisReply::List(groups.collect::<Result<_, _>>()?);
    Ok(map_reply(common_info_fields(stream).into_iter().chain([("entries", entries), ("groups", groups)])))
}

fn full_group_info(
    stream: &Stream,
    (name, group): (SequenceItemRef<'_>, ConsumerGroup),
    count: usize,
    release: ReleaseVersion,
    room: &mut ReplyBudget,
) -> Result<RedisReply, Failure> {
    let (every, consumers) = (StreamEntryId::ZERO..=StreamEntryId::MAX, stream.consumers(group));
    let name_of = |number| {
        let found = consumers.iter().find(|(_, it)| it.number == number);
        found.map_or(RedisReply::Nil, |(name, _)| RedisReply::Bytes(name.to_bytes()))
    };
    let taken = stream.pending_range(group, &every);
    let pending = stream.pending_entries(taken.clone()).take(count).map(|(id, it)| {
        let row = vec![
            id.to_reply(),
            name_of(it.consumer),
            integer_reply(it.delivered_at.0),
            integer_reply(it.delivery_count),
        ];
        room.charge_reply(RedisReply::List(row), TOO_LARGE_HINT)
    });
    let pending = RedisReply::List(pending.collect::<Result<_, _>>()?);
    let consumers = stream.listed_consumers(group).into_iter().map(|(name, consumer)| {
        let taken = stream.consumer_pending_range(consumer, &every);
        let (pel_count, ids) = (RedisReply::from_count(taken.len()), stream.consumer_pending_ids(taken).take(count));
        let pending = ids.filter_map(|id| Some((id, stream.pending_entry(group, id)?)));
        let pending = pending.map(|(id, it)| {
            let row = vec![id.to_reply(), integer_reply(it.delivered_at.0), integer_reply(it.delivery_count)];
            room.charge_reply(RedisReply::List(row), TOO_LARGE_HINT)
        });
        let seen = integer_reply(consumer.seen_at().0);
        let active = unless_never_active(consumer, integer_reply(consumer.active_at.0));
        let mut parts = vec![("name", RedisReply::Bytes(name.to_bytes())), ("seen-time", seen)];
        parts.extend((Rule::ConsumerActiveTime.holds_in(release)).then_some(("active-time", active)));
        parts.extend([
            ("pel-count", pel_count),
            ("pending", RedisReply::List(pending.collect::<Result<_, Failure>>()?)),
        ]);
        Ok(map_reply(parts))
    });
    let consumers = RedisReply::List(consumers.collect::<Result<_, Failure>>()?);
    Ok(map_reply([
        ("name", RedisReply::Bytes(name.to_bytes())),
        ("last-delivered-id", group.last_delivered.to_reply()),
        ("entries-read", integer_or_nil(group.entries_read)),
        ("lag", integer_or_nil(stream.group_lag(group, release))),
        ("pel-count", RedisReply::from_count(taken.len())),
        ("pending", pending),
        ("consumers", consumers),
    ]))
}
