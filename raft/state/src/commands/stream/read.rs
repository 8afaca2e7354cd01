//! `XREAD` and `XREADGROUP`: reading the entries after an id, in one or more streams.
//!
//! Both reply at once, with nil if there is nothing. For a blocked client, the caller retries: see
//! [`crate::commands::wait`].

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{Key, LogTime, ReleaseVersion};

use super::claim::{idle_ms, integer_reply};
use super::{no_group_error, parse_group_or_consumer_name, record_poll};
use crate::commands::args::{RedisArgParser, SYNTAX_ERROR, parse_integer};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::context::ReplyBudget;
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::KeyspaceWriteView;
use crate::keyspace::stored::FromStoredValue;
use crate::permissions::AclCategory;
use crate::rules::Rule;
use crate::values::stream::group::{ConsumerGroup, PendingEntry};
use crate::values::stream::id::StreamEntryId;
use crate::values::stream::{Stream, StreamEntry, TOO_LARGE_HINT};

pub(crate) const XREAD: CommandSpec = CommandSpec {
    name: "XREAD",
    synopsis: "[COUNT count] [BLOCK timeout] STREAMS key [key ...] id [id ...]",
    summary: "Returns up to count entries per stream after the given IDs; $ means only new ones, and + the last. BLOCK waits up to that many milliseconds.",
    category: AclCategory::Stream,
    keys: KeySpec::AFTER_STREAMS,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let XreadArgs { count, streams, .. } = XreadArgs::parse(args, false)?;
        args.read(|view| {
            let (mut read, mut page) = (Vec::new(), XreadPageBudget::new(view.reply_budget(), view.release()));
            // A short page would pass for the stream's end. Only a read of all is paged, if no reply could hold it.
            page.may_end_early &= !view.follows(Rule::StreamReadsAreWhole) || count == usize::MAX;
            for (key, after) in &streams {
                let Some(stream) = view.get_typed::<Stream>(key)? else { continue };
                let places = match after {
                    XreadStart::Id(id) => stream.range_after(*id),
                    XreadStart::BeforeLast => {
                        let all = stream.all_entry_positions();
                        all.end - all.len().min(1)..all.end
                    }
                    XreadStart::Last | XreadStart::Undelivered => continue,
                };
                let entries = stream.entries(places).take(count);
                let entries = page.add_while_fits(entries.map(StreamEntry::to_reply))?;
                if !entries.is_empty() {
                    read.push((key.into(), RedisReply::List(entries)));
                }
            }
            Ok(xread_reply(read))
        })
    }),
};

pub(crate) const XREADGROUP: CommandSpec = CommandSpec {
    name: "XREADGROUP",
    synopsis: "GROUP group consumer [COUNT count] [BLOCK timeout] [CLAIM min-idle-time] [NOACK] STREAMS key [key ...] id [id ...]",
    summary: "Delivers a group's new entries to a consumer with >, or returns the consumer's pending entries after an ID. CLAIM delivers idle pending entries first.",
    category: AclCategory::Stream,
    keys: KeySpec::AFTER_STREAMS,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let asked = XreadArgs::parse(args, true)?;
        let none = "Missing GROUP option for XREADGROUP";
        let (group, consumer) = asked.group.ok_or(none)?;
        args.write(|edit| {
            let reads_pending = asked.streams.iter().all(|(_, after)| matches!(after, XreadStart::Id(_)));
            let is_unbounded = reads_pending && edit.follows(Rule::StreamReadsAreWhole);
            let count = if is_unbounded { asked.count } else { asked.count.min(DELIVERED_MAX) };
            let reader = ConsumerGroupReader {
                release: edit.release(),
                group,
                consumer,
                noack: asked.noack,
                count,
                min_idle_ms: asked.min_idle_ms,
            };
            let (mut read, mut page) = (Vec::new(), XreadPageBudget::new(edit.reply_budget(), edit.release()));
            let mut room = edit.reply_budget();
            for (key, after) in &asked.streams {
                let stream = edit.read_typed::<Stream>(key)?;
                let group = reader.find_group(stream, key)?;
                if let Some(stream) = stream.filter(|_| !page.may_end_early) {
                    reader.check_reply_fits((stream, group), *after, edit.now(), &mut room)?;
                }
            }
            // Nothing fails once a stream has changed.
            for (key, after) in &asked.streams {
                let entries = reader.read_stream(edit, key, *after, &mut page)?;
                if entries.is_none() {
                    record_poll(edit, key, &reader.group, &reader.consumer)?;
                }
                read.extend(entries.map(|entries| (key.into(), RedisReply::List(entries))));
            }
            Ok(xread_reply(read))
        })
    }),
};

pub(crate) const XUNREAD: CommandSpec = CommandSpec {
    name: "XUNREAD",
    synopsis: "key group [min-idle-time]",
    summary: "Returns the number of entries not yet delivered to a group, plus any that have been pending for that long.",
    category: AclCategory::Stream,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let (key, group) = (args.next_key()?, parse_group_or_consumer_name(args)?);
        let min_idle_ms = (0 < args.remaining()).then(|| parse_min_idle_ms(args)).transpose()?;
        args.read(|view| {
            // A key of another type has no such group either: that unblocks its consumers.
            let found = view.get(&key).and_then(Stream::from_stored);
            let found = found.and_then(|stream| Some((stream, stream.group(&group)?)));
            let (stream, group) = found.ok_or_else(|| no_group_error(&key, &group))?;
            let mut count = stream.range_after(group.last_delivered).len();
            if let Some(min_idle_ms) = min_idle_ms {
                view.visit_budget().charge(stream.pending_range(group, &EVERY_ID).len().min(CLAIM_VISITS_MAX))?;
                count += stream.idle_entries(group, min_idle_ms, view.now()).count();
            }
            Ok(RedisReply::from_count(count))
        })
    }),
};

pub(crate) const XHASCONSUMER: CommandSpec = CommandSpec {
    name: "XHASCONSUMER",
    synopsis: "key group consumer",
    summary: "Returns whether a stream's group has a consumer.",
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        let (group, consumer) = (parse_group_or_consumer_name(args)?, parse_group_or_consumer_name(args)?);
        args.read(|view| {
            let stream = view.get_typed::<Stream>(&key)?;
            let found = stream.and_then(|stream| stream.consumer(stream.group(&group)?, &consumer));
            Ok(RedisReply::Integer(found.is_some().into()))
        })
    }),
    ..XUNREAD
};

/// Most new entries per stream that one `XREADGROUP` delivers: their records as pending entries stay below the value size
/// limit.
const DELIVERED_MAX: usize = 10_000;
/// Most pending entries, from the lowest id, among which `XREADGROUP CLAIM` looks for idle ones on every read.
const CLAIM_VISITS_MAX: usize = 10_000;
const EVERY_ID: RangeInclusive<StreamEntryId> = StreamEntryId::ZERO..=StreamEntryId::MAX;

#[derive(Clone, Debug, Default)]
pub(crate) struct XreadArgPositions {
    /// The position of the blocking timeout among the arguments.
    pub wait_timeout: Option<usize>,
    pub group: Option<usize>,
    pub min_idle: Option<usize>,
    /// The positions of the keys: the first half of what follows `STREAMS`. The ids follow them.
    pub keys: Range<usize>,
}

impl XreadArgPositions {
    pub(crate) fn locate(args: &[Bytes]) -> Self {
        let (mut places, mut at) = (Self::default(), 0);
        while let Some(arg) = args.get(at) {
            let (is, value) = (|name: &[u8]| arg.eq_ignore_ascii_case(name), at + 1);
            if is(b"STREAMS") {
                places.keys = value..value + (args.len() - value) / 2;
                break;
            }
            at += if is(b"GROUP") {
                places.group = Some(value);
                3
            } else if is(b"BLOCK") {
                places.wait_timeout = Some(value);
                2
            } else if is(b"CLAIM") {
                places.min_idle = Some(value);
                2
            } else if is(b"COUNT") {
                2
            } else {
                1
            };
        }
        places
    }
}

/// Returns the reply for a pending entry, which may have been deleted meanwhile.
fn pending_reply(stream: &Stream, id: StreamEntryId) -> RedisReply {
    let gone = || RedisReply::List(vec![id.to_reply(), RedisReply::Nil]);
    stream.entry(id).map_or_else(gone, StreamEntry::to_reply)
}

/// Builds the reply of `XREAD` or `XREADGROUP`: nil if nothing was read.
fn xread_reply(read: Vec<(RedisReply, RedisReply)>) -> RedisReply {
    if read.is_empty() { RedisReply::Nil } else { RedisReply::Named(read) }
}

/// The id after which a client reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum XreadStart {
    Id(StreamEntryId),
    /// The stream's last entry, so nothing is returned.
    Last,
    /// The entry before the stream's last, so the last is returned.
    BeforeLast,
    /// The group's last delivered entry.
    Undelivered,
}

#[derive(Debug)]
struct XreadArgs {
    count: usize,
    noack: bool,
    min_idle_ms: Option<u64>,
    /// The names of a group and of a consumer.
    group: Option<(Bytes, Bytes)>,
    streams: Vec<(Key, XreadStart)>,
}

impl XreadArgs {
    fn parse(args: &mut RedisArgParser<'_>, for_group: bool) -> Result<Self, Failure> {
        let (mut count, mut noack, mut group, mut min_idle_ms) = (usize::MAX, false, None, None);
        if args.remaining() < if for_group { 6 } else { 3 } {
            return Err(args.arity_error());
        }
        loop {
            let option = args.next_word_uppercased().ok_or(SYNTAX_ERROR)?;
            match option.as_str() {
                "COUNT" if 0 < args.remaining() => {
                    let asked = usize::try_from(args.next_integer()?).unwrap_or(0);
                    count = if asked == 0 { usize::MAX } else { asked };
                }
                "BLOCK" if 0 < args.remaining() => drop(parse_block_ms(args.next_bytes()?)?),
                "GROUP" if 1 < args.remaining() && !for_group => {
                    return Err("The GROUP option is only supported by XREADGROUP. You called XREAD instead.".into());
                }
                "GROUP" if 1 < args.remaining() => {
                    group = Some((parse_group_or_consumer_name(args)?, parse_group_or_consumer_name(args)?))
                }
                "NOACK" if !for_group => {
                    return Err("The NOACK option is only supported by XREADGROUP. You called XREAD instead.".into());
                }
                "NOACK" => noack = true,
                "CLAIM" if !for_group => {
                    return Err("The CLAIM option is only supported by XREADGROUP. You called XREAD instead.".into());
                }
                "CLAIM" if 0 < args.remaining() => min_idle_ms = Some(parse_min_idle_ms(args)?),
                "STREAMS" if 0 < args.remaining() => break,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if !args.remaining().is_multiple_of(2) {
            let (name, ids) = (args.command_name(), if for_group { "ID or '>'" } else { "ID, '+', or '$'" });
            return Err(format!(
                "Unbalanced '{name}' list of streams: for each stream key an {ids} must be specified."
            )
            .into());
        }
        let keys = (0..args.remaining() / 2).map(|_| args.next_key()).collect::<Result<Vec<_>, _>>()?;
        let mut after = || {
            match &args.next_bytes()?[..] {
            b"$" if for_group => Err("The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.".into()),
            b"$" => Ok(XreadStart::Last),
            b">" if for_group => Ok(XreadStart::Undelivered),
            b">" => Err("The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.".into()),
            b"+" if !for_group => {
                Ok(XreadStart::BeforeLast)
            }
            id => StreamEntryId::parse(id, 0).map(XreadStart::Id),
        }
        };
        let streams = keys.into_iter().map(|key| Ok((key, after()?)));
        let streams = streams.collect::<Result<_, Failure>>()?;
        Ok(Self { count, noack, min_idle_ms, group, streams })
    }
}

fn parse_min_idle_ms(args: &mut RedisArgParser<'_>) -> Result<u64, Failure> {
    let ms = parse_integer(args.next_bytes()?);
    let ms = ms.ok_or(Failure::invalid_argument("min-idle-time is not an integer or out of range"))?;
    u64::try_from(ms).or(Err(Failure::invalid_argument("min-idle-time must be a positive integer")))
}

/// Parses the blocking timeout in milliseconds. 0 is for ever.
pub(crate) fn parse_block_ms(text: &[u8]) -> Result<u64, Failure> {
    let ms = parse_integer(text);
    let ms = ms.ok_or(Failure::invalid_argument("timeout is not an integer or out of range"))?;
    u64::try_from(ms).or(Err(Failure::invalid_argument("timeout is negative")))
}

/// The size budget of a reply that lists stream entries.
#[derive(Debug)]
struct XreadPageBudget {
    budget: ReplyBudget,
    /// Bytes left before a page that may end early takes no more entries.
    left: usize,
    is_empty: bool,
    /// Whether long entries shorten the page, after whose last entry the client continues. Otherwise they fail the
    /// command, which then runs again with the budget of a large reply.
    may_end_early: bool,
}

impl XreadPageBudget {
    fn new(budget: ReplyBudget, release: ReleaseVersion) -> Self {
        let (bytes, is_old) = (budget.remaining_bytes(), !Rule::StreamReadsAreWhole.holds_in(release));
        let left = if is_old { bytes / 2 } else { bytes - bytes / 8 };
        Self { budget, left, is_empty: true, may_end_early: is_old || limits::REPLY_BYTES_MAX < bytes }
    }

    /// Adds an entry. `None`: the page is full.
    fn try_add(&mut self, entry: RedisReply) -> Result<Option<RedisReply>, Failure> {
        let bytes = self.budget.price_of(&entry);
        if self.may_end_early && !self.is_empty && (self.left == 0 || self.budget.remaining_bytes() < bytes) {
            return Ok(None);
        }
        self.left = self.left.saturating_sub(bytes);
        let entry = self.budget.charge_reply(entry, TOO_LARGE_HINT)?;
        self.is_empty = false;
        Ok(Some(entry))
    }

    fn add_while_fits(&mut self, entries: impl Iterator<Item = RedisReply>) -> Result<Vec<RedisReply>, Failure> {
        entries.map_while(|entry| self.try_add(entry).transpose()).collect()
    }
}

#[derive(Debug)]
struct ConsumerGroupReader {
    release: ReleaseVersion,
    group: Bytes,
    consumer: Bytes,
    /// Whether entries are acknowledged on delivery.
    noack: bool,
    count: usize,
    /// With `CLAIM`: how long a pending entry must have been idle to be delivered again.
    min_idle_ms: Option<u64>,
}

impl ConsumerGroupReader {
    fn find_group(&self, stream: Option<&Stream>, key: &Key) -> Result<ConsumerGroup, Failure> {
        let group = stream.and_then(|stream| stream.group(&self.group));
        group.ok_or_else(|| no_group_error(key, &self.group).with_suffix(" in XREADGROUP with GROUP option"))
    }

    /// Charges `room` with the entries that a read of `stream` would return.
    fn check_reply_fits(
        &self,
        (stream, group): (&Stream, ConsumerGroup),
        after: XreadStart,
        now: LogTime,
        room: &mut ReplyBudget,
    ) -> Result<(), Failure> {
        let charge = |reply| room.charge_reply(reply, TOO_LARGE_HINT).map(drop);
        if let XreadStart::Id(id) = after {
            return self.pending_ids(stream, group, id).map(|id| pending_reply(stream, id)).try_for_each(charge);
        }
        let idle = self.longest_idle(stream, group, now).into_iter().map(|(entry, _)| entry);
        let entries = idle.chain(stream.entries(stream.range_after(group.last_delivered)));
        entries.take(self.count).map(|entry| self.entry_reply(entry, 0, 0)).try_for_each(charge)
    }

    fn pending_ids(
        &self,
        stream: &Stream,
        group: ConsumerGroup,
        after: StreamEntryId,
    ) -> impl Iterator<Item = StreamEntryId> {
        let behind = after.successor().map(|next| next..=StreamEntryId::MAX);
        let places = stream.consumer(group, &self.consumer).zip(behind);
        let places = places.map(|(it, ids)| stream.consumer_pending_range(it, &ids));
        stream.consumer_pending_ids(places.unwrap_or_default()).take(self.count)
    }

    /// Returns the entries that `CLAIM` may take over, those first that have been idle longest.
    fn longest_idle<'a>(
        &self,
        stream: &'a Stream,
        group: ConsumerGroup,
        now: LogTime,
    ) -> Vec<(StreamEntry<'a>, PendingEntry)> {
        let mut idle: Vec<_> = self.min_idle_ms.iter().flat_map(|ms| stream.idle_entries(group, *ms, now)).collect();
        idle.sort_by_key(|(_, pending)| pending.delivered_at);
        idle
    }

    /// Reads a stream. `None`: there is nothing new.
    fn read_stream(
        &self,
        edit: &mut KeyspaceWriteView<'_>,
        key: &Key,
        after: XreadStart,
        page: &mut XreadPageBudget,
    ) -> Result<Option<Vec<RedisReply>>, Failure> {
        let (now, stream) = (edit.now(), edit.get_typed::<Stream>(key)?);
        let group = self.find_group(stream, key)?;
        let is_new = stream.is_some_and(|stream| stream.consumer(group, &self.consumer).is_none());
        let is_announced = is_new && Rule::NewConsumerIsAnnounced.holds_in(self.release);
        let is_created = is_new && Rule::EmptyReadCreatesConsumer.holds_in(self.release);
        edit.set_event_name(if is_announced { "XGROUP-CREATECONSUMER" } else { "XREADGROUP" });
        edit.update_collection(key, |stream: &mut Stream| match after {
            XreadStart::Id(id) => {
                let (entries, ids) = self.read_pending(stream, group, id, page)?;
                let consumer = stream.touch_consumer_without_delivery(group, &self.consumer, now, self.release);
                Self::record_redelivery(stream, group, ids, consumer.number, now);
                Ok(Some(entries))
            }
            XreadStart::Undelivered | XreadStart::Last | XreadStart::BeforeLast => {
                let entries = self.read_new(stream, group, page, now)?;
                if is_created && entries.is_none() {
                    stream.touch_consumer_without_delivery(group, &self.consumer, now, self.release);
                }
                Ok(entries)
            }
        })
    }

    /// Returns the consumer's pending entries after an id.
    fn read_pending(
        &self,
        stream: &Stream,
        group: ConsumerGroup,
        id: StreamEntryId,
        page: &mut XreadPageBudget,
    ) -> Result<(Vec<RedisReply>, Vec<StreamEntryId>), Failure> {
        let mut ids: Vec<_> = self.pending_ids(stream, group, id).collect();
        let entries = page.add_while_fits(ids.iter().map(|id| pending_reply(stream, *id)))?;
        ids.truncate(entries.len());
        Ok((entries, ids))
    }

    fn record_redelivery(
        stream: &mut Stream,
        group: ConsumerGroup,
        ids: Vec<StreamEntryId>,
        consumer: u64,
        now: LogTime,
    ) {
        for id in ids {
            if let Some(before) = stream.pending_entry(group, id)
                && stream.entry(id).is_some()
            {
                let delivery_count = before.delivery_count.saturating_add(1);
                stream.assign_pending(group, id, PendingEntry { consumer, delivered_at: now, delivery_count });
            }
        }
    }

    /// Takes over the entries that have been idle longest, with `CLAIM`.
    fn claim_idle(
        &self,
        stream: &mut Stream,
        group: ConsumerGroup,
        page: &mut XreadPageBudget,
        now: LogTime,
    ) -> Result<Vec<RedisReply>, Failure> {
        let idle = self.longest_idle(stream, group, now);
        let replies = idle.iter().take(self.count).map(|(entry, pending)| {
            self.entry_reply(*entry, idle_ms(now, pending.delivered_at), pending.delivery_count)
        });
        let taken = page.add_while_fits(replies)?;
        let ids: Vec<_> = idle[..taken.len()].iter().map(|(entry, _)| entry.id).collect();
        if !ids.is_empty() {
            let consumer = stream.touch_consumer(group, &self.consumer, now).number;
            Self::record_redelivery(stream, group, ids, consumer, now);
        }
        Ok(taken)
    }

    /// Returns the reply for one entry. With `CLAIM`, the entry comes with how long it was idle and how often it was
    /// delivered before.
    fn entry_reply(&self, entry: StreamEntry<'_>, idle_ms: u64, deliveries: u64) -> RedisReply {
        let mut reply = entry.to_reply();
        if let (Some(_), RedisReply::List(parts)) = (self.min_idle_ms, &mut reply) {
            parts.extend([idle_ms, deliveries].map(integer_reply));
        }
        reply
    }

    fn read_new(
        &self,
        stream: &mut Stream,
        group: ConsumerGroup,
        page: &mut XreadPageBudget,
        now: LogTime,
    ) -> Result<Option<Vec<RedisReply>>, Failure> {
        let mut claimed = self.claim_idle(stream, group, page, now)?;
        let places = stream.range_after(group.last_delivered);
        let entries = stream.entries(places.clone()).take(self.count - claimed.len());
        let taken = page.add_while_fits(entries.map(|entry| self.entry_reply(entry, 0, 0)))?;
        if taken.is_empty() {
            return Ok(Some(claimed).filter(|claimed| !claimed.is_empty()));
        }
        let places = places.start..places.start + taken.len();
        let ids: Vec<_> = stream.entries(places).map(|it| it.id).collect();
        let group = stream.advance_group(&self.group, group, &ids, self.release);
        let consumer = stream.touch_consumer(group, &self.consumer, now).number;
        for id in ids.iter().filter(|_| !self.noack) {
            stream.assign_pending(group, *id, PendingEntry { consumer, delivered_at: now, delivery_count: 1 });
        }
        claimed.extend(taken);
        Ok(Some(claimed))
    }
}

impl Stream {
    /// Returns a group's pending entries that still exist and have been idle for at least `min_idle_ms`.
    fn idle_entries(
        &self,
        group: ConsumerGroup,
        min_idle_ms: u64,
        now: LogTime,
    ) -> impl Iterator<Item = (StreamEntry<'_>, PendingEntry)> {
        let pending = self.pending_entries(self.pending_range(group, &EVERY_ID)).take(CLAIM_VISITS_MAX);
        let idle = pending.filter(move |(_, it)| min_idle_ms <= idle_ms(now, it.delivered_at));
        idle.filter_map(|(id, it)| Some((self.entry(id)?, it)))
    }

    /// Records the delivery of these entries to a group.
    pub(super) fn advance_group(
        &mut self,
        name: &[u8],
        mut group: ConsumerGroup,
        ids: &[StreamEntryId],
        release: ReleaseVersion,
    ) -> ConsumerGroup {
        // Entries may have been trimmed before the group came to them.
        if Rule::GroupLagHeedsTrimming.holds_in(release)
            && self.first_entry().is_some_and(|first| group.last_delivered < first.id)
        {
            group.entries_read = None;
        }
        for id in ids {
            let counted_up_to = if !Rule::GroupLagHeedsTrimming.holds_in(release) { *id } else { group.last_delivered };
            group.entries_read = match group.entries_read {
                Some(read) if !self.has_tombstones_after(counted_up_to) => Some(read.saturating_add(1)),
                _ => self.entries_added_up_to(*id),
            };
            group.last_delivered = *id;
        }
        self.set_group(name, group);
        group
    }
}
