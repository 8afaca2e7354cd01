//! Pending entries, delivered but not acknowledged: listing, acknowledging and claiming them.

use std::ops::RangeInclusive;

use bytes::Bytes;
use steadfast_codec::types::{Key, LogTime};

use super::add::parse_ids;
use super::delete::parse_counted_ids;
use super::{no_group_error, parse_group_or_consumer_name, record_poll};
use crate::commands::args::{RedisArgParser, SYNTAX_ERROR, parse_integer, truncate_for_error};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, ReadCommandResult, WriteCommandResult};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::KeyspaceWriteView;
use crate::permissions::AclCategory;
use crate::rules::Rule;
use crate::values::stream::group::{ConsumerGroup, NEVER, PendingEntry};
use crate::values::stream::id::StreamEntryId;
use crate::values::stream::{Stream, StreamEntry, TOO_LARGE_HINT};

pub(crate) const XACK: CommandSpec = CommandSpec {
    name: "XACK",
    synopsis: "key group id [id ...]",
    summary: "Acknowledges a group's pending entries and returns their number.",
    category: AclCategory::Stream,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, group, ids) = (args.next_key()?, parse_group_or_consumer_name(args)?, parse_ids(args)?);
        args.write(|edit| {
            edit.read(&key);
            edit.update_collection(&key, |stream: &mut Stream| {
                let Some(group) = stream.group(&group) else { return Ok(RedisReply::Integer(0)) };
                let done = ids.iter().filter(|id| stream.acknowledge(group, **id)).count();
                Ok(RedisReply::from_count(done))
            })
        })
    }),
};

pub(crate) const XPENDING: CommandSpec = CommandSpec {
    name: "XPENDING",
    synopsis: "key group [[IDLE min-idle-time] start end count [consumer]]",
    summary: "Returns a summary of a group's pending entries, or a range of them with ID, consumer, idle milliseconds and delivery count.",
    category: AclCategory::Stream,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS.with_long_search_flag().timed_reply(),
    handler: CommandHandler::Read(|args| {
        let (key, group) = (args.next_key()?, parse_group_or_consumer_name(args)?);
        if args.remaining() == 0 {
            return args.read(|view| {
                let (stream, group) = require_group(view.get_typed::<Stream>(&key)?, &key, &group)?;
                Ok(pending_summary(stream, group))
            });
        }
        parse_xpending_range(args, &key, &group)
    }),
};

pub(crate) const XCLAIM: CommandSpec = CommandSpec {
    name: "XCLAIM",
    synopsis: "key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]",
    summary: "Transfers idle pending entries to a consumer and returns them.",
    category: AclCategory::Stream,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(parse_xclaim),
};

pub(crate) const XAUTOCLAIM: CommandSpec = CommandSpec {
    name: "XAUTOCLAIM",
    synopsis: "key group consumer min-idle-time start [COUNT count] [JUSTID]",
    summary: "Like XCLAIM, scanning from an ID. Returns the next cursor, the claimed entries, and the IDs of deleted entries.",
    handler: CommandHandler::Write(parse_xautoclaim),
    ..XCLAIM
};

pub(crate) const XNACK: CommandSpec = CommandSpec {
    name: "XNACK",
    synopsis: "key group SILENT|FAIL|FATAL IDS numids id [id ...] [RETRYCOUNT count] [FORCE]",
    summary: "Gives pending entries back, for any consumer to claim at once. SILENT lowers their delivery count and FATAL makes it the greatest. Returns their number.",
    handler: CommandHandler::Write(parse_xnack),
    ..XACK
};

/// Default count of `XAUTOCLAIM`. It scans up to `VISITS_EACH` entries for each one that it may claim.
const COUNT_DEFAULT: usize = 100;
/// The largest count of `XAUTOCLAIM` that Redis accepts.
const COUNT_MAX: usize = usize::MAX >> 5;
const VISITS_EACH: usize = 10;

fn require_group<'a>(
    stream: Option<&'a Stream>,
    key: &Key,
    name: &[u8],
) -> Result<(&'a Stream, ConsumerGroup), Failure> {
    let found = stream.and_then(|stream| Some((stream, stream.group(name)?)));
    found.ok_or_else(|| no_group_error(key, name))
}

fn pending_summary(stream: &Stream, group: ConsumerGroup) -> RedisReply {
    let places = stream.pending_range(group, &(StreamEntryId::ZERO..=StreamEntryId::MAX));
    let (count, end) = (places.len(), places.end);
    let id = |at| {
        let found = stream.pending_entries(if count == 0 { 0..0 } else { at..at + 1 }).next();
        found.map_or(RedisReply::Nil, |(id, _)| id.to_reply())
    };
    let (first, last) = (id(places.start), id(end.saturating_sub(1)));
    let consumers = stream.listed_consumers(group).into_iter().filter_map(|(name, consumer)| {
        let count = stream.consumer_pending_range(consumer, &(StreamEntryId::ZERO..=StreamEntryId::MAX)).len();
        let number = RedisReply::Bytes(count.to_string().into());
        (0 < count).then(|| RedisReply::List(vec![RedisReply::Bytes(name.to_bytes()), number]))
    });
    let consumers = if count == 0 { RedisReply::Nil } else { RedisReply::List(consumers.collect()) };
    RedisReply::List(vec![RedisReply::from_count(count), first, last, consumers])
}

pub(super) fn idle_ms(now: LogTime, then: LogTime) -> u64 {
    now.0.saturating_sub(then.0)
}

fn parse_xpending_range(args: &mut RedisArgParser<'_>, key: &Key, name: &Bytes) -> ReadCommandResult {
    let mut arg = args.next_bytes()?;
    let mut least_idle = 0;
    if arg.eq_ignore_ascii_case(b"IDLE") && 0 < args.remaining() {
        least_idle = u64::try_from(args.next_integer()?).unwrap_or(0);
        arg = args.next_bytes().or(Err(SYNTAX_ERROR))?;
    }
    if !(2..=3).contains(&args.remaining()) {
        return Err(SYNTAX_ERROR);
    }
    let (end, count) = (args.next_bytes()?, args.next_integer()?);
    let (ids, count) = (StreamEntryId::parse_range(arg, end)?, usize::try_from(count).unwrap_or(0));
    let consumer = (0 < args.remaining()).then(|| parse_group_or_consumer_name(args)).transpose()?;
    args.read(|view| {
        let (stream, group) = require_group(view.get_typed::<Stream>(key)?, key, name)?;
        let (mut room, mut visits, now) = (view.reply_budget(), view.visit_budget(), view.now());
        let all = stream.consumers(group);
        let one = consumer.as_ref().map(|name| stream.consumer(group, name));
        let places = match one {
            None => stream.pending_range(group, &ids),
            Some(None) => return Ok(RedisReply::List(Vec::new())),
            Some(Some(consumer)) => stream.consumer_pending_range(consumer, &ids),
        };
        let mut rows = Vec::new();
        let mut add = |id: StreamEntryId, pending: PendingEntry| {
            visits.charge(1)?;
            let since = idle_ms(now, pending.delivered_at);
            let name = all.iter().find(|(_, it)| it.number == pending.consumer);
            let name = name.map_or(RedisReply::Nil, |(name, _)| RedisReply::Bytes(name.to_bytes()));
            if least_idle <= since {
                let is_released = pending.delivered_at == NEVER && name == RedisReply::Bytes(Bytes::new());
                let since = if is_released { RedisReply::Integer(-1) } else { integer_reply(since) };
                let times = integer_reply(pending.delivery_count);
                let row = RedisReply::List(vec![id.to_reply(), name, since, times]);
                rows.push(room.charge_reply(row, TOO_LARGE_HINT)?);
            }
            Ok::<_, Failure>(rows.len() < count)
        };
        let mut ids: Box<dyn Iterator<Item = (StreamEntryId, PendingEntry)>> = match one {
            None => Box::new(stream.pending_entries(places)),
            Some(_) => Box::new(
                stream.consumer_pending_ids(places).filter_map(|id| Some((id, stream.pending_entry(group, id)?))),
            ),
        };
        while 0 < count
            && let Some((id, pending)) = ids.next()
            && add(id, pending)?
        {}
        Ok(RedisReply::List(rows))
    })
}

pub(super) fn integer_reply(number: u64) -> RedisReply {
    RedisReply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

#[derive(Clone, Copy, Debug, Default)]
struct XclaimOptions {
    min_idle_ms: u64,
    /// The delivery time to set, if not now.
    delivery_time: Option<XclaimDeliveryTime>,
    retry_count: Option<u64>,
    /// Whether entries that are not pending are claimed too.
    force: bool,
    just_id: bool,
}

#[derive(Clone, Copy, Debug)]
enum XclaimDeliveryTime {
    /// So many milliseconds ago.
    Ago(i64),
    At(i64),
}

impl XclaimOptions {
    /// Returns the time of the claim. A followed Redis sends each delivery as a claim that names its time.
    fn time_in(&self, edit: &KeyspaceWriteView<'_>) -> LogTime {
        match self.delivery_time {
            Some(XclaimDeliveryTime::At(ms)) if edit.is_replaying_source() => LogTime(ms.try_into().unwrap_or(0)),
            Some(XclaimDeliveryTime::At(_) | XclaimDeliveryTime::Ago(_)) | None => edit.now(),
        }
    }

    /// Returns the delivery time of entries claimed now. An invalid time counts as now.
    fn delivered_at(&self, now: LogTime) -> LogTime {
        let now_ms = i64::try_from(now.0).unwrap_or(i64::MAX);
        let given = match self.delivery_time {
            None => now_ms,
            Some(XclaimDeliveryTime::At(ms)) => ms,
            Some(XclaimDeliveryTime::Ago(ms)) => now_ms.saturating_sub(ms),
        };
        u64::try_from(given).ok().filter(|ms| *ms <= now.0).map_or(now, LogTime)
    }

    /// Returns the pending record of a claimed entry. `None`: it is not claimed.
    fn pending_entry_if_claimable(&self, before: Option<PendingEntry>, now: LogTime) -> Option<PendingEntry> {
        let is_due = match before {
            Some(before) => self.min_idle_ms <= idle_ms(now, before.delivered_at),
            None => self.force,
        };
        let delivery_count = before.map_or(1, |it| it.delivery_count).saturating_add((!self.just_id).into());
        let (delivered_at, delivery_count) = (self.delivered_at(now), self.retry_count.unwrap_or(delivery_count));
        is_due.then_some(PendingEntry { consumer: 0, delivered_at, delivery_count })
    }

    fn entry_reply(&self, entry: StreamEntry<'_>) -> RedisReply {
        if self.just_id { entry.id.to_reply() } else { entry.to_reply() }
    }
}

fn parse_xclaim(args: &mut RedisArgParser<'_>) -> WriteCommandResult {
    let (key, name, consumer) =
        (args.next_key()?, parse_group_or_consumer_name(args)?, parse_group_or_consumer_name(args)?);
    if args.remaining() < 2 {
        return Err(args.arity_error());
    }
    let number = |args: &mut RedisArgParser<'_>, what: &str| {
        let why = || Failure::from(format!("Invalid {what} argument for XCLAIM"));
        parse_integer(args.next_bytes()?).ok_or_else(why)
    };
    let min_idle_ms = u64::try_from(number(args, "min-idle-time")?).unwrap_or(0);
    let mut claim = XclaimOptions { min_idle_ms, ..XclaimOptions::default() };
    let (mut ids, mut last, mut are_ids) = (Vec::new(), None, true);
    while 0 < args.remaining() {
        let arg = args.next_bytes()?;
        if are_ids && let Ok(id) = StreamEntryId::parse(arg, 0) {
            ids.push(id);
            continue;
        }
        are_ids = false;
        match arg.to_ascii_uppercase().as_slice() {
            b"FORCE" => claim.force = true,
            b"JUSTID" => claim.just_id = true,
            b"IDLE" if 0 < args.remaining() => {
                claim.delivery_time = Some(XclaimDeliveryTime::Ago(number(args, "IDLE option")?));
            }
            b"TIME" if 0 < args.remaining() => {
                claim.delivery_time = Some(XclaimDeliveryTime::At(number(args, "TIME option")?));
            }
            b"RETRYCOUNT" if 0 < args.remaining() => {
                claim.retry_count = u64::try_from(number(args, "RETRYCOUNT option")?).ok();
            }
            b"LASTID" if 0 < args.remaining() => last = Some(StreamEntryId::parse(args.next_bytes()?, 0)?),
            _ => {
                let arg = String::from_utf8_lossy(arg);
                return Err(format!("Unrecognized XCLAIM option '{arg}'").into());
            }
        }
    }
    args.write(|edit| {
        let (now, mut room) = (claim.time_in(edit), edit.reply_budget());
        let release = edit.release();
        // Redis 7.0 sends a delivery as a claim alone, and leaves its replicas' count of read entries behind.
        let is_delivery = edit.is_replaying_source() && Rule::ReplayedClaimIsDelivery.holds_in(release);
        update_for_consumer(edit, &key, (&name, &consumer), |stream| {
            let (_, mut group) = require_group(Some(stream), &key, &name)?;
            let (mut claimed, mut outputs, mut gone) = (Vec::new(), Vec::new(), Vec::new());
            for id in &ids {
                let before = stream.pending_entry(group, *id);
                match (stream.entry(*id), claim.pending_entry_if_claimable(before, now)) {
                    (None, _) => gone.push(*id),
                    (Some(entry), Some(pending)) => {
                        outputs.push(room.charge_reply(claim.entry_reply(entry), TOO_LARGE_HINT)?);
                        claimed.push((*id, pending));
                    }
                    (Some(_), None) => {}
                }
            }
            // From here on nothing fails.
            if let Some(last) = last.filter(|last| group.last_delivered < *last) {
                if is_delivery && ids == [last] {
                    group = stream.advance_group(&name, group, &ids, release);
                } else {
                    group.last_delivered = last;
                    stream.set_group(&name, group);
                }
            }
            for id in gone {
                stream.acknowledge(group, id);
            }
            stream.transfer_pending(group, &consumer, claimed, now);
            Ok(RedisReply::List(outputs))
        })
    })
}

/// Runs a claim, which is announced if it creates its consumer.
fn update_for_consumer(
    edit: &mut KeyspaceWriteView<'_>,
    key: &Key,
    (group_name, consumer): (&Bytes, &Bytes),
    claim: impl FnOnce(&mut Stream) -> Result<RedisReply, Failure>,
) -> Result<RedisReply, Failure> {
    let (stream, group) = require_group(edit.read_typed::<Stream>(key)?, key, group_name)?;
    let was_missing = stream.consumer(group, consumer).is_none();
    // The replica of a Redis does not learn of such a consumer either.
    let is_created = was_missing && edit.follows(Rule::EmptyClaimCreatesConsumer) && !edit.is_replaying_source();
    let (now, release) = (edit.now(), edit.release());
    let reply = edit.update_collection(key, |stream: &mut Stream| {
        let reply = claim(stream)?;
        if is_created && stream.consumer(group, consumer).is_none() {
            stream.touch_consumer_without_delivery(group, consumer, now, release);
        }
        Ok::<_, Failure>(reply)
    })?;
    if was_missing && edit.get_typed::<Stream>(key)?.is_some_and(|it| it.consumer(group, consumer).is_some()) {
        edit.announce_as("xgroup-createconsumer");
    }
    record_poll(edit, key, group_name, consumer)?;
    Ok(reply)
}

fn parse_xautoclaim(args: &mut RedisArgParser<'_>) -> WriteCommandResult {
    let (key, name, consumer) =
        (args.next_key()?, parse_group_or_consumer_name(args)?, parse_group_or_consumer_name(args)?);
    let min_idle_ms = parse_integer(args.next_bytes()?);
    let min_idle_ms = min_idle_ms.ok_or("Invalid min-idle-time argument for XAUTOCLAIM")?;
    let min_idle_ms = u64::try_from(min_idle_ms).unwrap_or(0);
    let ids: RangeInclusive<StreamEntryId> = StreamEntryId::parse_range_start(args.next_bytes()?)?..=StreamEntryId::MAX;
    let (mut claim, mut count) = (XclaimOptions { min_idle_ms, ..XclaimOptions::default() }, COUNT_DEFAULT);
    while let Some(option) = args.next_word_uppercased() {
        match option.as_str() {
            "COUNT" if 0 < args.remaining() => {
                let asked = parse_integer(args.next_bytes()?).and_then(|count| usize::try_from(count).ok());
                count = asked.filter(|count| (1..=COUNT_MAX).contains(count)).ok_or("COUNT must be > 0")?;
            }
            "JUSTID" => claim.just_id = true,
            _ => return Err(SYNTAX_ERROR),
        }
    }
    args.write(|edit| {
        let (now, mut room) = (edit.now(), edit.reply_budget());
        let may_end_early = !room.has_second_attempt();
        let mut visits = edit.visit_budget();
        update_for_consumer(edit, &key, (&name, &consumer), |stream| {
            let (_, group) = require_group(Some(stream), &key, &name)?;
            let places = stream.pending_range(group, &ids);
            let (mut claimed, mut outputs, mut gone) = (Vec::new(), Vec::new(), Vec::new());
            let (mut left, mut next) = (count.saturating_mul(VISITS_EACH), None);
            for (id, before) in stream.pending_entries(places) {
                if left == 0 || count == claimed.len() + gone.len() || visits.charge(1).is_err() {
                    next = Some(id);
                    break;
                }
                left -= 1;
                let Some(entry) = stream.entry(id) else {
                    gone.push(id);
                    continue;
                };
                let Some(pending) = claim.pending_entry_if_claimable(Some(before), now) else { continue };
                let output = claim.entry_reply(entry);
                if may_end_early && room.remaining_bytes() / 2 < room.price_of(&output) && !claimed.is_empty() {
                    next = Some(id);
                    break;
                }
                outputs.push(room.charge_reply(output, TOO_LARGE_HINT)?);
                claimed.push((id, pending));
            }
            for id in &gone {
                stream.acknowledge(group, *id);
            }
            stream.transfer_pending(group, &consumer, claimed, now);
            let gone = gone.into_iter().map(StreamEntryId::to_reply).collect();
            let next = next.unwrap_or_default().to_reply();
            Ok(RedisReply::List(vec![next, RedisReply::List(outputs), RedisReply::List(gone)]))
        })
    })
}

fn parse_xnack(args: &mut RedisArgParser<'_>) -> WriteCommandResult {
    let (key, name) = (args.next_key()?, parse_group_or_consumer_name(args)?);
    let recount: fn(u64) -> u64 = match args.next_word_uppercased().as_deref() {
        Some("SILENT") => |count| count.saturating_sub(1),
        Some("FAIL") => |count| count,
        Some("FATAL") => |_| i64::MAX.unsigned_abs(),
        _ => return Err(Failure::invalid_argument("mode must be SILENT, FAIL, or FATAL")),
    };
    let (mut ids, mut retry_count, mut force) = (None, None, false);
    while 0 < args.remaining() {
        let arg = args.next_bytes()?;
        match arg.to_ascii_uppercase().as_slice() {
            b"IDS" if 0 < args.remaining() => {
                let too_few = "number of IDs doesn't match numids";
                ids = Some(parse_counted_ids(args, "numids must be a positive integer", too_few)?);
            }
            b"RETRYCOUNT" if 0 < args.remaining() => {
                let count = u64::try_from(args.next_integer()?);
                retry_count = Some(count.or(Err("Invalid RETRYCOUNT value, must be >= 0"))?);
            }
            b"FORCE" => force = true,
            _ => return Err(format!("Unrecognized XNACK option '{}'", truncate_for_error(arg)).into()),
        }
    }
    let ids = ids.ok_or(Failure::invalid_argument("syntax error, expected IDS keyword"))?;
    args.write(|edit| {
        edit.update_collection(&key, |stream: &mut Stream| {
            let (_, group) = require_group(Some(stream), &key, &name)?;
            let mut released = 0;
            for id in ids {
                let before = stream.pending_entry(group, id).map(|it| it.delivery_count);
                let Some(before) = before.or_else(|| stream.entry(id).filter(|_| force).map(|_| 0)) else { continue };
                let delivery_count = retry_count.unwrap_or_else(|| recount(before));
                let consumer = stream.holder_of_released(group).number;
                stream.assign_pending(group, id, PendingEntry { consumer, delivered_at: NEVER, delivery_count });
                released += 1;
            }
            Ok(RedisReply::Integer(released))
        })
    })
}

impl Stream {
    fn transfer_pending(
        &mut self,
        group: ConsumerGroup,
        name: &[u8],
        claimed: Vec<(StreamEntryId, PendingEntry)>,
        now: LogTime,
    ) {
        if claimed.is_empty() {
            return;
        }
        let consumer = self.touch_consumer(group, name, now).number;
        for (id, pending) in claimed {
            self.assign_pending(group, id, PendingEntry { consumer, ..pending });
        }
    }
}
