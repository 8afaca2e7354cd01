//! `XREAD` and `XREADGROUP`: reading the entries after an id, in one or more streams.
//!
//! Both reply at once, with nil if there is nothing. For a blocked client, the caller retries: see
//! [`crate::commands::wait`].

use std::ops::Range;

use bytes::Bytes;
use steadfast_codec::types::{Key, LogTime};

use super::{name, no_group};
use crate::commands::args::{Args, SYNTAX_ERROR};
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::context::ReplyBudget;
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::keyspace::Edit;
use crate::keyspace::stored::Typed;
use crate::permissions::Category;
use crate::values::stream::group::{Group, Pending};
use crate::values::stream::id::Id;
use crate::values::stream::{Entry, INSTEAD, Stream};

pub(crate) const XREAD: Operation = Operation {
    name: "XREAD",
    words: "[COUNT count] [BLOCK timeout] STREAMS key [key ...] id [id ...]",
    summary: "Returns up to count entries per stream after the given IDs; $ means only new ones. BLOCK waits up to that many milliseconds.",
    category: Category::Stream,
    keys: Keys::AFTER_STREAMS,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let Asked { count, streams, .. } = Asked::parse(args, false)?;
        Ok(Box::new(move |view| {
            let (mut read, mut page) = (Vec::new(), Page::new(view.room()));
            for (key, after) in &streams {
                let Some(stream) = view.find::<Stream>(key)? else { continue };
                let After::This(id) = after else { continue };
                let entries = stream.entries(stream.behind(*id)).take(count);
                let entries = page.take(entries.map(Entry::output))?;
                if !entries.is_empty() {
                    read.push((key.into(), Output::List(entries)));
                }
            }
            Ok(answer(read))
        }))
    }),
};

pub(crate) const XREADGROUP: Operation = Operation {
    name: "XREADGROUP",
    words: "GROUP group consumer [COUNT count] [BLOCK timeout] [NOACK] STREAMS key [key ...] id [id ...]",
    summary: "Delivers a group's new entries to a consumer with >, or returns the consumer's pending entries after an ID.",
    category: Category::Stream,
    keys: Keys::AFTER_STREAMS,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let asked = Asked::parse(args, true)?;
        let none = "Missing GROUP option for XREADGROUP";
        let (group, consumer) = asked.group.ok_or(none)?;
        let count = asked.count.min(GIVEN_MAX);
        let reader = Reader { group, consumer, acknowledges: asked.noack, count };
        Ok(Box::new(move |edit| {
            for (key, _) in &asked.streams {
                reader.group(edit.find::<Stream>(key)?, key)?;
            }
            // Nothing fails once a stream has changed.
            let (mut read, mut page) = (Vec::new(), Page::new(edit.room()));
            for (key, after) in &asked.streams {
                let entries = reader.read(edit, key, *after, &mut page)?;
                read.extend(entries.map(|entries| (key.into(), Output::List(entries))));
            }
            Ok(answer(read))
        }))
    }),
};

pub(crate) const XUNREAD: Operation = Operation {
    name: "XUNREAD",
    words: "key group",
    summary: "Returns the number of entries not yet delivered to a group.",
    category: Category::Stream,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let (key, group) = (args.key()?, name(args)?);
        Ok(Box::new(move |view| {
            // A key of another type has no such group either: that unblocks its consumers.
            let found = view.get(&key).and_then(Stream::of);
            let found = found.and_then(|stream| Some((stream, stream.group(&group)?)));
            let (stream, group) = found.ok_or_else(|| no_group(&key, &group))?;
            Ok(Output::count(stream.behind(group.last).len()))
        }))
    }),
};

/// Most entries per stream in one delivery: their pending records stay below the value size limit.
const GIVEN_MAX: usize = 10_000;

/// The positions of these commands' arguments.
#[derive(Clone, Debug, Default)]
pub struct Places {
    /// The blocking timeout.
    pub wait_timeout: Option<usize>,
    /// The name of the group.
    pub group: Option<usize>,
    /// The keys: the first half of what follows `STREAMS`. The ids follow them.
    pub keys: Range<usize>,
}

impl Places {
    /// Finds them.
    pub fn of(words: &[Bytes]) -> Self {
        let (mut places, mut at) = (Self::default(), 0);
        while let Some(word) = words.get(at) {
            let (is, value) = (|name: &[u8]| word.eq_ignore_ascii_case(name), at + 1);
            if is(b"STREAMS") {
                places.keys = value..value + (words.len() - value) / 2;
                break;
            }
            at += if is(b"GROUP") {
                places.group = Some(value);
                3
            } else if is(b"BLOCK") {
                places.wait_timeout = Some(value);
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

/// Builds the reply: nil if there is nothing.
fn answer(read: Vec<(Output, Output)>) -> Output {
    if read.is_empty() { Output::Nil } else { Output::Named(read) }
}

/// The id after which a client reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum After {
    This(Id),
    /// The stream's last entry, so nothing is returned.
    Last,
    /// The group's last delivered entry.
    CallContext,
}

/// The parsed arguments.
#[derive(Debug)]
struct Asked {
    count: usize,
    noack: bool,
    /// The names of a group and of a consumer.
    group: Option<(Bytes, Bytes)>,
    streams: Vec<(Key, After)>,
}

impl Asked {
    fn parse(args: &mut Args<'_>, for_group: bool) -> Result<Self, Failure> {
        let (mut count, mut noack, mut group) = (usize::MAX, false, None);
        if args.left() < if for_group { 6 } else { 3 } {
            return Err(args.wrong_number());
        }
        loop {
            let option = args.option().ok_or(SYNTAX_ERROR)?;
            match option.as_str() {
                "COUNT" if 0 < args.left() => {
                    let asked = usize::try_from(args.integer()?).unwrap_or(0);
                    count = if asked == 0 { usize::MAX } else { asked };
                }
                "BLOCK" if 0 < args.left() => drop(patience_ms(args.bytes()?)?),
                "GROUP" if 1 < args.left() && !for_group => {
                    return Err("The GROUP option is only supported by XREADGROUP. You called XREAD instead.".into());
                }
                "GROUP" if 1 < args.left() => group = Some((name(args)?, name(args)?)),
                "NOACK" if !for_group => {
                    return Err("The NOACK option is only supported by XREADGROUP. You called XREAD instead.".into());
                }
                "NOACK" => noack = true,
                "STREAMS" if 0 < args.left() => break,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if !args.left().is_multiple_of(2) {
            return Err("Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.".into());
        }
        let keys = (0..args.left() / 2).map(|_| args.key()).collect::<Result<Vec<_>, _>>()?;
        let mut after = || {
            match &args.bytes()?[..] {
            b"$" if for_group => Err("The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.".into()),
            b"$" => Ok(After::Last),
            b">" if for_group => Ok(After::CallContext),
            b">" => Err("The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.".into()),
            id => Id::parse(id, 0).map(After::This),
        }
        };
        let streams = keys.into_iter().map(|key| Ok((key, after()?)));
        let streams = streams.collect::<Result<_, Failure>>()?;
        Ok(Self { count, noack, group, streams })
    }
}

/// Parses the blocking timeout in milliseconds. 0 is for ever.
pub fn patience_ms(text: &[u8]) -> Result<u64, Failure> {
    let ms = crate::commands::args::integer(text);
    let ms = ms.ok_or(Failure::invalid("timeout is not an integer or out of range"))?;
    u64::try_from(ms).or(Err(Failure::invalid("timeout is negative")))
}

/// The reply's size budget. Long entries shorten the page; the client continues after the last.
#[derive(Debug)]
struct Page {
    room: ReplyBudget,
    /// Bytes that are left before no more entries are begun.
    left: usize,
    is_empty: bool,
}

impl Page {
    fn new(room: ReplyBudget) -> Self {
        Self { room, left: room.bytes() / 2, is_empty: true }
    }

    /// Adds an entry. `None`: the page is full. Only the first can fail.
    fn put(&mut self, entry: Output) -> Result<Option<Output>, Failure> {
        let bytes = entry.bytes();
        if !self.is_empty && (self.left == 0 || self.room.bytes() < bytes) {
            return Ok(None);
        }
        self.left = self.left.saturating_sub(bytes);
        let entry = self.room.take(entry, INSTEAD)?;
        self.is_empty = false;
        Ok(Some(entry))
    }

    /// Adds as many as fit.
    fn take(&mut self, entries: impl Iterator<Item = Output>) -> Result<Vec<Output>, Failure> {
        entries.map_while(|entry| self.put(entry).transpose()).collect()
    }
}

/// A consumer that reads.
#[derive(Debug)]
struct Reader {
    group: Bytes,
    consumer: Bytes,
    /// Whether entries are acknowledged on delivery.
    acknowledges: bool,
    count: usize,
}

impl Reader {
    /// Finds the group that it belongs to.
    fn group(&self, stream: Option<&Stream>, key: &Key) -> Result<Group, Failure> {
        let group = stream.and_then(|stream| stream.group(&self.group));
        group.ok_or_else(|| {
            no_group(key, &self.group).followed_by(" in XREADGROUP with GROUP option")
        })
    }

    /// Reads a stream. `None`: there is nothing new.
    fn read(
        &self,
        edit: &mut Edit<'_>,
        key: &Key,
        after: After,
        page: &mut Page,
    ) -> Result<Option<Vec<Output>>, Failure> {
        let now = edit.now();
        edit.update(key, |stream: &mut Stream| {
            let group = self.group(Some(stream), key)?;
            match after {
                After::This(id) => {
                    let (entries, ids) = self.taken(stream, group, id, page)?;
                    self.give_again(stream, group, ids, now);
                    Ok(Some(entries))
                }
                After::CallContext | After::Last => self.read_new(stream, group, page, now),
            }
        })
    }

    /// Returns the consumer's pending entries after an id.
    fn taken(
        &self,
        stream: &Stream,
        group: Group,
        id: Id,
        page: &mut Page,
    ) -> Result<(Vec<Output>, Vec<Id>), Failure> {
        let consumer = stream.consumer(group, &self.consumer);
        let behind = id.next().map(|next| next..=Id::MAX);
        let places = consumer.zip(behind).map(|(it, ids)| stream.taken_by(it, &ids));
        let mut ids: Vec<_> = stream.taken(places.unwrap_or_default()).take(self.count).collect();
        let entries = page.take(ids.iter().map(|id| {
            // It may have been deleted meanwhile.
            let gone = || Output::List(vec![id.output(), Output::Nil]);
            stream.entry(*id).map_or_else(gone, Entry::output)
        }))?;
        ids.truncate(entries.len());
        Ok((entries, ids))
    }

    /// Records a redelivery of these entries to the consumer.
    fn give_again(&self, stream: &mut Stream, group: Group, ids: Vec<Id>, now: LogTime) {
        let consumer = stream.see(group, &self.consumer, now).number;
        for id in ids {
            if let Some(before) = stream.pending_entry(group, id)
                && stream.entry(id).is_some()
            {
                let times = before.times.saturating_add(1);
                stream.give(group, id, Pending { consumer, delivered_at: now, times });
            }
        }
    }

    fn read_new(
        &self,
        stream: &mut Stream,
        group: Group,
        page: &mut Page,
        now: LogTime,
    ) -> Result<Option<Vec<Output>>, Failure> {
        let places = stream.behind(group.last);
        let entries = stream.entries(places.clone()).take(self.count);
        let taken = page.take(entries.map(Entry::output))?;
        if taken.is_empty() {
            return Ok(None);
        }
        let places = places.start..places.start + taken.len();
        let ids: Vec<_> = stream.entries(places).map(|it| it.id).collect();
        let group = stream.advance(&self.group, group, &ids);
        let consumer = stream.see(group, &self.consumer, now).number;
        for id in ids.iter().filter(|_| !self.acknowledges) {
            stream.give(group, *id, Pending { consumer, delivered_at: now, times: 1 });
        }
        Ok(Some(taken))
    }
}

impl Stream {
    /// Records the delivery of these entries to a group.
    fn advance(&mut self, name: &[u8], mut group: Group, ids: &[Id]) -> Group {
        for id in ids {
            group.read = match group.read {
                Some(read) if !self.has_gaps(*id) => Some(read.saturating_add(1)),
                _ => self.read_upto(*id),
            };
            group.last = *id;
        }
        self.set_group(name, group);
        group
    }
}
