//! Pending entries, delivered but not acknowledged: listing, acknowledging and claiming them.

use std::ops::RangeInclusive;

use bytes::Bytes;
use steadfast_codec::types::{Key, LogTime};

use super::add::ids;
use super::{name, no_group};
use crate::commands::args::{Args, SYNTAX_ERROR, integer};
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Read, Run, Write};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::permissions::Category;
use crate::values::stream::group::{Group, Pending};
use crate::values::stream::id::Id;
use crate::values::stream::{Entry, INSTEAD, Stream};

pub(crate) const XACK: Operation = Operation {
    name: "XACK",
    words: "key group id [id ...]",
    summary: "Acknowledges a group's pending entries and returns their number.",
    category: Category::Stream,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| {
        let (key, group, ids) = (args.key()?, name(args)?, ids(args)?);
        Ok(Box::new(move |edit| {
            edit.update(&key, |stream: &mut Stream| {
                let Some(group) = stream.group(&group) else { return Ok(Output::Integer(0)) };
                let done = ids.iter().filter(|id| stream.acknowledge(group, **id)).count();
                Ok(Output::count(done))
            })
        }))
    }),
};

pub(crate) const XPENDING: Operation = Operation {
    name: "XPENDING",
    words: "key group [[IDLE min-idle-time] start end count [consumer]]",
    summary: "Returns a summary of a group's pending entries, or a range of them with ID, consumer, idle milliseconds and delivery count.",
    category: Category::Stream,
    keys: Keys::FIRST,
    cost: Cost::KEYS.searching(),
    run: Run::Read(|args| {
        let (key, group) = (args.key()?, name(args)?);
        if args.left() == 0 {
            return Ok(Box::new(move |view| {
                let (stream, group) = found(view.find::<Stream>(&key)?, &key, &group)?;
                Ok(sum(stream, group))
            }));
        }
        pending(args, key, group)
    }),
};

pub(crate) const XCLAIM: Operation = Operation {
    name: "XCLAIM",
    words: "key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]",
    summary: "Transfers idle pending entries to a consumer and returns them.",
    category: Category::Stream,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Write(claim),
};

pub(crate) const XAUTOCLAIM: Operation = Operation {
    name: "XAUTOCLAIM",
    words: "key group consumer min-idle-time start [COUNT count] [JUSTID]",
    summary: "Like XCLAIM, scanning from an ID. Returns the next cursor, the claimed entries, and the IDs of deleted entries.",
    run: Run::Write(claim_next),
    ..XCLAIM
};

/// Default count of `XAUTOCLAIM`. It scans up to `VISITS_EACH` entries for each.
const COUNT: usize = 100;
/// The largest count that Redis accepts.
const COUNT_MAX: usize = usize::MAX >> 5;
const VISITS_EACH: usize = 10;

fn found<'a>(
    stream: Option<&'a Stream>,
    key: &Key,
    name: &[u8],
) -> Result<(&'a Stream, Group), Failure> {
    let found = stream.and_then(|stream| Some((stream, stream.group(name)?)));
    found.ok_or_else(|| no_group(key, name))
}

/// Returns the summary of a group's pending entries.
fn sum(stream: &Stream, group: Group) -> Output {
    let places = stream.pending(group, &(Id::ZERO..=Id::MAX));
    let (count, end) = (places.len(), places.end);
    let id = |at| {
        let found = stream.all_pending(if count == 0 { 0..0 } else { at..at + 1 }).next();
        found.map_or(Output::Nil, |(id, _)| id.output())
    };
    let (first, last) = (id(places.start), id(end.saturating_sub(1)));
    let consumers = stream.consumers(group).into_iter().filter_map(|(name, consumer)| {
        let count = stream.taken_by(consumer, &(Id::ZERO..=Id::MAX)).len();
        let number = Output::Bytes(count.to_string().into());
        (0 < count).then(|| Output::List(vec![Output::Bytes(name.to_bytes()), number]))
    });
    let consumers = if count == 0 { Output::Nil } else { Output::List(consumers.collect()) };
    Output::List(vec![Output::count(count), first, last, consumers])
}

/// Returns how many milliseconds ago that was.
fn idle(now: LogTime, then: LogTime) -> u64 {
    now.0.saturating_sub(then.0)
}

fn pending(args: &mut Args<'_>, key: Key, name: Bytes) -> Result<Read, Failure> {
    let mut word = args.bytes()?;
    let mut least_idle = 0;
    if word.eq_ignore_ascii_case(b"IDLE") && 0 < args.left() {
        least_idle = u64::try_from(args.integer()?).unwrap_or(0);
        word = args.bytes().or(Err(SYNTAX_ERROR))?;
    }
    if !(2..=3).contains(&args.left()) {
        return Err(SYNTAX_ERROR);
    }
    let (end, count) = (args.bytes()?, args.integer()?);
    let (ids, count) = (Id::range(word, end)?, usize::try_from(count).unwrap_or(0));
    let consumer = (0 < args.left()).then(|| super::name(args)).transpose()?;
    Ok(Box::new(move |view| {
        let (stream, group) = found(view.find::<Stream>(&key)?, &key, &name)?;
        let (mut room, mut visits, now) = (view.room(), view.visits(), view.now());
        let all = stream.consumers(group);
        let one = consumer.as_ref().map(|name| stream.consumer(group, name));
        let places = match one {
            None => stream.pending(group, &ids),
            Some(None) => return Ok(Output::List(Vec::new())),
            Some(Some(consumer)) => stream.taken_by(consumer, &ids),
        };
        let mut rows = Vec::new();
        let mut add = |id: Id, pending: Pending| {
            visits.take(1)?;
            let since = idle(now, pending.delivered_at);
            let name = all.iter().find(|(_, it)| it.number == pending.consumer);
            let name = name.map_or(Output::Nil, |(name, _)| Output::Bytes(name.to_bytes()));
            if least_idle <= since {
                let (since, times) = (number(since), number(pending.times));
                let row = Output::List(vec![id.output(), name, since, times]);
                rows.push(room.take(row, INSTEAD)?);
            }
            Ok::<_, Failure>(rows.len() < count)
        };
        let mut ids: Box<dyn Iterator<Item = (Id, Pending)>> = match one {
            None => Box::new(stream.all_pending(places)),
            Some(_) => Box::new(
                stream.taken(places).filter_map(|id| Some((id, stream.pending_entry(group, id)?))),
            ),
        };
        while 0 < count
            && let Some((id, pending)) = ids.next()
            && add(id, pending)?
        {}
        Ok(Output::List(rows))
    }))
}

/// Returns a number for a reply.
pub(super) fn number(number: u64) -> Output {
    Output::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

/// The options of a claim.
#[derive(Clone, Copy, Debug, Default)]
struct Claim {
    /// The minimum idle time.
    least_idle: u64,
    /// The delivery time to set, if not now.
    given: Option<DeliveryTime>,
    times: Option<u64>,
    /// Whether entries that are not pending are claimed too.
    force: bool,
    ids_alone: bool,
}

#[derive(Clone, Copy, Debug)]
enum DeliveryTime {
    /// So many milliseconds ago.
    Ago(i64),
    At(i64),
}

impl Claim {
    /// Returns the delivery time of entries claimed now. An invalid time counts as now.
    fn given(&self, now: LogTime) -> LogTime {
        let now_ms = i64::try_from(now.0).unwrap_or(i64::MAX);
        let given = match self.given {
            None => now_ms,
            Some(DeliveryTime::At(ms)) => ms,
            Some(DeliveryTime::Ago(ms)) => now_ms.saturating_sub(ms),
        };
        u64::try_from(given).ok().filter(|ms| *ms <= now.0).map_or(now, LogTime)
    }

    /// Returns the pending record of a claimed entry. `None`: it is not claimed.
    fn of(&self, before: Option<Pending>, now: LogTime) -> Option<Pending> {
        let is_due = match before {
            Some(before) => self.least_idle <= idle(now, before.delivered_at),
            None => self.force,
        };
        let times = before.map_or(1, |it| it.times).saturating_add((!self.ids_alone).into());
        let (delivered_at, times) = (self.given(now), self.times.unwrap_or(times));
        is_due.then_some(Pending { consumer: 0, delivered_at, times })
    }

    fn output(&self, entry: Entry<'_>) -> Output {
        if self.ids_alone { entry.id.output() } else { entry.output() }
    }
}

fn claim(args: &mut Args<'_>) -> Result<Write, Failure> {
    let (key, name, consumer) = (args.key()?, name(args)?, name(args)?);
    if args.left() < 2 {
        return Err(args.wrong_number());
    }
    let number = |args: &mut Args<'_>, what: &str| {
        let why = || Failure::from(format!("Invalid {what} argument for XCLAIM"));
        integer(args.bytes()?).ok_or_else(why)
    };
    let least_idle = u64::try_from(number(args, "min-idle-time")?).unwrap_or(0);
    let mut claim = Claim { least_idle, ..Claim::default() };
    let (mut ids, mut last, mut are_ids) = (Vec::new(), None, true);
    while 0 < args.left() {
        let word = args.bytes()?;
        if are_ids && let Ok(id) = Id::parse(word, 0) {
            ids.push(id);
            continue;
        }
        are_ids = false;
        match word.to_ascii_uppercase().as_slice() {
            b"FORCE" => claim.force = true,
            b"JUSTID" => claim.ids_alone = true,
            b"IDLE" if 0 < args.left() => {
                claim.given = Some(DeliveryTime::Ago(number(args, "IDLE option")?));
            }
            b"TIME" if 0 < args.left() => {
                claim.given = Some(DeliveryTime::At(number(args, "TIME option")?));
            }
            b"RETRYCOUNT" if 0 < args.left() => {
                claim.times = u64::try_from(number(args, "RETRYCOUNT option")?).ok();
            }
            b"LASTID" if 0 < args.left() => last = Some(Id::parse(args.bytes()?, 0)?),
            _ => {
                let word = String::from_utf8_lossy(word);
                return Err(format!("Unrecognized XCLAIM option '{word}'").into());
            }
        }
    }
    Ok(Box::new(move |edit| {
        let (now, mut room) = (edit.now(), edit.room());
        found(edit.find::<Stream>(&key)?, &key, &name)?;
        edit.update(&key, |stream: &mut Stream| {
            let (_, mut group) = found(Some(stream), &key, &name)?;
            let (mut claimed, mut outputs, mut gone) = (Vec::new(), Vec::new(), Vec::new());
            for id in &ids {
                let before = stream.pending_entry(group, *id);
                match (stream.entry(*id), claim.of(before, now)) {
                    (None, _) => gone.push(*id),
                    (Some(entry), Some(pending)) => {
                        outputs.push(room.take(claim.output(entry), INSTEAD)?);
                        claimed.push((*id, pending));
                    }
                    (Some(_), None) => {}
                }
            }
            // From here on nothing fails.
            if let Some(last) = last.filter(|last| group.last < *last) {
                group.last = last;
                stream.set_group(&name, group);
            }
            for id in gone {
                stream.acknowledge(group, id);
            }
            stream.hand_over(group, &consumer, claimed, now);
            Ok(Output::List(outputs))
        })
    }))
}

fn claim_next(args: &mut Args<'_>) -> Result<Write, Failure> {
    let (key, name, consumer) = (args.key()?, name(args)?, name(args)?);
    let least_idle = integer(args.bytes()?);
    let least_idle = least_idle.ok_or("Invalid min-idle-time argument for XAUTOCLAIM")?;
    let least_idle = u64::try_from(least_idle).unwrap_or(0);
    let ids: RangeInclusive<Id> = Id::start(args.bytes()?)?..=Id::MAX;
    let (mut claim, mut count) = (Claim { least_idle, ..Claim::default() }, COUNT);
    while let Some(option) = args.option() {
        match option.as_str() {
            "COUNT" if 0 < args.left() => {
                let asked = integer(args.bytes()?).and_then(|count| usize::try_from(count).ok());
                count = asked
                    .filter(|count| (1..=COUNT_MAX).contains(count))
                    .ok_or("COUNT must be > 0")?;
            }
            "JUSTID" => claim.ids_alone = true,
            _ => return Err(SYNTAX_ERROR),
        }
    }
    Ok(Box::new(move |edit| {
        let (now, mut room) = (edit.now(), edit.room());
        let mut visits = edit.visits();
        found(edit.find::<Stream>(&key)?, &key, &name)?;
        edit.update(&key, |stream: &mut Stream| {
            let (_, group) = found(Some(stream), &key, &name)?;
            let places = stream.pending(group, &ids);
            let (mut claimed, mut outputs, mut gone) = (Vec::new(), Vec::new(), Vec::new());
            let (mut left, mut next) = (count.saturating_mul(VISITS_EACH), None);
            for (id, before) in stream.all_pending(places) {
                if left == 0 || count == claimed.len() + gone.len() || visits.take(1).is_err() {
                    next = Some(id);
                    break;
                }
                left -= 1;
                let Some(entry) = stream.entry(id) else {
                    gone.push(id);
                    continue;
                };
                let Some(pending) = claim.of(Some(before), now) else { continue };
                let output = claim.output(entry);
                if room.bytes() / 2 < output.bytes() && !claimed.is_empty() {
                    next = Some(id);
                    break;
                }
                outputs.push(room.take(output, INSTEAD)?);
                claimed.push((id, pending));
            }
            for id in &gone {
                stream.acknowledge(group, *id);
            }
            stream.hand_over(group, &consumer, claimed, now);
            let gone = gone.into_iter().map(Id::output).collect();
            let next = next.unwrap_or_default().output();
            Ok(Output::List(vec![next, Output::List(outputs), Output::List(gone)]))
        })
    }))
}

impl Stream {
    /// Transfers pending entries to a consumer.
    fn hand_over(&mut self, group: Group, name: &[u8], claimed: Vec<(Id, Pending)>, now: LogTime) {
        if claimed.is_empty() {
            return;
        }
        let consumer = self.see(group, name, now).number;
        for (id, pending) in claimed {
            self.give(group, id, Pending { consumer, ..pending });
        }
    }
}
