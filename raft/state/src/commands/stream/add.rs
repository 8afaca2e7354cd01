//! Adding and removing stream entries.

use std::ops::{Bound, Range, RangeBounds};

use steadfast_codec::types::{LogTime, ReleaseVersion};

use super::delete::ReferencePolicy;
use super::idempotent::IdempotencyOption;
use crate::commands::args::{RedisArgParser, SYNTAX_ERROR};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, WriteCommandResult};
use crate::context::ItemVisitBudget;
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::permissions::AclCategory;
use crate::rules::Rule;
use crate::values::stream::id::{StreamEntryId, parse_id_part};
use crate::values::stream::{Stream, StreamMetadata, entry_fits_value_size_limit};

pub(crate) const XADD: CommandSpec = CommandSpec {
    name: "XADD",
    synopsis: "key [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [IDMP producer message|IDMPAUTO producer] [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value [field value ...]",
    summary: "Appends an entry to a stream and returns its ID; * generates one. With IDMP or IDMPAUTO, a resent message only gets its ID again.",
    category: AclCategory::Stream,
    keys: KeySpec::FIRST,
    cost: CommandCost::TRIM.short_reply(),
    handler: CommandHandler::Write(parse_xadd),
};

pub(crate) const XTRIM: CommandSpec = CommandSpec {
    name: "XTRIM",
    synopsis: "key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]",
    summary: "Trims a stream to a maximum length or minimum ID, approximately with ~, and with the options of XDELEX. Returns the number of entries removed.",
    category: AclCategory::Stream,
    keys: KeySpec::FIRST,
    cost: CommandCost::TRIM.short_reply(),
    handler: CommandHandler::Write(|args| {
        let key = args.next_key()?;
        if args.remaining() < 2 {
            return Err(args.arity_error());
        }
        let (mut trimming, mut limit, mut policy) = (None, None, None);
        while let Some(option) = args.next_word_uppercased() {
            match option.as_str() {
                "MAXLEN" | "MINID" if 0 < args.remaining() => {
                    StreamTrimOptions::parse_threshold(&mut trimming, &option, args)?
                }
                "LIMIT" if 0 < args.remaining() => limit = Some(parse_trim_limit(args)?),
                _ if policy.is_none() => {
                    policy = Some(ReferencePolicy::from_option(option.as_bytes()).ok_or(SYNTAX_ERROR)?)
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        let none = Failure::invalid_argument("syntax error, XTRIM must be called with a trimming strategy");
        let trim = StreamTrimOptions::validate_and_set_limit(trimming, limit)?.ok_or(none)?;
        args.write(|edit| {
            let (policy, visits, release) = (policy.unwrap_or_default(), edit.visit_budget(), edit.release());
            edit.update_collection(&key, |stream: &mut Stream| {
                Ok(RedisReply::from_count(trim.apply(stream, policy, visits, release)))
            })
        })
    }),
};

pub(crate) const XDEL: CommandSpec = CommandSpec {
    name: "XDEL",
    synopsis: "key id [id ...]",
    summary: "Deletes stream entries and returns the number deleted.",
    category: AclCategory::Stream,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, ids) = (args.next_key()?, parse_ids(args)?);
        args.write(|edit| {
            edit.update_collection(&key, |stream: &mut Stream| {
                let deleted = ids.iter().filter(|id| stream.delete_entry(**id)).count();
                Ok(RedisReply::from_count(deleted))
            })
        })
    }),
};

pub(crate) const XSETID: CommandSpec = CommandSpec {
    name: "XSETID",
    synopsis: "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
    summary: "Sets a stream's last ID. New entries get greater IDs.",
    category: AclCategory::Stream,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let (key, last) = (args.next_key()?, StreamEntryId::parse(args.next_bytes()?, 0)?);
        let (mut added, mut deleted) = (None, None);
        while let Some(option) = args.next_word_uppercased() {
            match option.as_str() {
                "ENTRIESADDED" if 0 < args.remaining() => {
                    let count = u64::try_from(args.next_integer()?);
                    added = Some(count.or(Err("entries_added must be positive"))?);
                }
                "MAXDELETEDID" if 0 < args.remaining() => deleted = Some(StreamEntryId::parse(args.next_bytes()?, 0)?),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if deleted.is_some_and(|deleted| last < deleted) {
            return Err("The ID specified in XSETID is smaller than the provided max_deleted_entry_id".into());
        }
        args.write(|edit| {
            let max_deleted_id = edit.get_typed::<Stream>(&key)?.ok_or(NO_SUCH_KEY)?.metadata().max_deleted_id;
            // An ID would be given twice. A source that has allowed it is followed all the same.
            if last < max_deleted_id && edit.follows(Rule::XsetidHeedsDeletions) && !edit.is_replaying_source() {
                return Err("The ID specified in XSETID is smaller than current max_deleted_entry_id".into());
            }
            edit.update_collection(&key, |stream: &mut Stream| {
                let (head, all) = (stream.metadata(), stream.all_entry_positions());
                let top = stream.entries(all.end.saturating_sub(1).max(all.start)..all.end).next();
                if top.is_some_and(|top| last < top.id) {
                    return Err("The ID specified in XSETID is smaller than the target stream top item".into());
                }
                if added.is_some_and(|added| added < all.len() as u64) {
                    return Err("The entries_added specified in XSETID is smaller than the target stream length".into());
                }
                let added = added.unwrap_or(head.entries_added);
                let deleted = deleted.filter(|it| *it != StreamEntryId::ZERO).unwrap_or(head.max_deleted_id);
                stream.set_id_counters(last, deleted, added);
                Ok(RedisReply::Done)
            })
        })
    }),
};

pub(super) const NO_SUCH_KEY: &str = "no such key";

/// Entries that approximate trimming removes together: the size of a Redis stream node.
pub(super) const NODE_ENTRIES: usize = 100;
/// Default limit of entries that one approximate trim removes.
const TRIM_LIMIT_DEFAULT: usize = 100 * NODE_ENTRIES;

pub(super) fn parse_ids(args: &mut RedisArgParser<'_>) -> Result<Vec<StreamEntryId>, Failure> {
    let mut ids = vec![StreamEntryId::parse(args.next_bytes()?, 0)?];
    while 0 < args.remaining() {
        ids.push(StreamEntryId::parse(args.next_bytes()?, 0)?);
    }
    Ok(ids)
}

#[derive(Clone, Copy, Debug)]
enum XaddIdSpec {
    /// Generated from the current time.
    Auto,
    /// Generated within the given millisecond.
    AutoSequence(u64),
    Explicit(StreamEntryId),
}

impl XaddIdSpec {
    fn id_after(self, last: StreamEntryId, now: LogTime) -> Result<StreamEntryId, Failure> {
        if last == StreamEntryId::MAX {
            return Err("The stream has exhausted the last possible ID, unable to add more items".into());
        }
        let id = match self {
            Self::Auto => last.next_auto(now),
            Self::AutoSequence(ms) => last.next_in_ms(ms),
            Self::Explicit(id) => Some(id),
        };
        let too_small = "The ID specified in XADD is equal or smaller than the target stream top item";
        Ok(id.filter(|id| last < *id).ok_or(too_small)?)
    }

    fn parse(arg: &[u8]) -> Result<Self, Failure> {
        match arg {
            b"*" => Ok(Self::Auto),
            [ms @ .., b'-', b'*'] => {
                Ok(Self::AutoSequence(parse_id_part(ms).ok_or(crate::values::stream::id::INVALID_ID)?))
            }
            _ => Ok(Self::Explicit(StreamEntryId::parse(arg, 0)?)),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct StreamTrimOptions {
    threshold: TrimThreshold,
    is_approximate: bool,
    /// Most entries to remove. 0: no limit.
    limit: usize,
}

#[derive(Clone, Copy, Debug)]
enum TrimThreshold {
    MaxLen(usize),
    MinId(StreamEntryId),
}

impl StreamTrimOptions {
    /// Parses the arguments after `MAXLEN` or `MINID`.
    fn parse_threshold(trim: &mut Option<Self>, option: &str, args: &mut RedisArgParser<'_>) -> Result<(), Failure> {
        if trim.is_some() {
            return Err(Failure::invalid_argument(
                "syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let mut arg = args.next_bytes()?;
        let is_approximate = arg == "~";
        if (is_approximate || arg == "=") && 0 < args.remaining() {
            arg = args.next_bytes()?;
        }
        let threshold = if option == "MINID" {
            TrimThreshold::MinId(StreamEntryId::parse(arg, 0)?)
        } else {
            let count = crate::commands::args::parse_integer(arg).ok_or(crate::commands::args::NOT_AN_INTEGER)?;
            TrimThreshold::MaxLen(usize::try_from(count).or(Err("The MAXLEN argument must be >= 0."))?)
        };
        *trim = Some(Self { threshold, is_approximate, limit: if is_approximate { TRIM_LIMIT_DEFAULT } else { 0 } });
        Ok(())
    }

    fn validate_and_set_limit(trim: Option<Self>, limit: Option<usize>) -> Result<Option<Self>, Failure> {
        match (trim, limit) {
            (None, Some(1..)) => Err(Failure::invalid_argument(
                "syntax error, LIMIT cannot be used without specifying a trimming strategy",
            )),
            (Some(Self { is_approximate: false, .. }), Some(_)) => {
                Err(Failure::invalid_argument("syntax error, LIMIT cannot be used without the special ~ option"))
            }
            (trim, None) => Ok(trim),
            (trim, Some(limit)) => Ok(trim.map(|trim| Self { limit, ..trim })),
        }
    }

    /// Trims a stream, and returns how many entries are gone.
    fn apply(
        self,
        stream: &mut Stream,
        policy: ReferencePolicy,
        mut visits: ItemVisitBudget<'_>,
        release: ReleaseVersion,
    ) -> usize {
        let all = stream.all_entry_positions();
        let mut count = match self.threshold {
            TrimThreshold::MaxLen(keeps) => all.len().saturating_sub(keeps),
            TrimThreshold::MinId(id) => stream.range_of_ids(&(id..=StreamEntryId::MAX)).start - all.start,
        };
        let limit = if self.limit == 0 { usize::MAX } else { self.limit };
        if self.is_approximate && (count < all.len() || limit < count) {
            // Nodes are counted from the first entry ever added, so earlier trims may have left the oldest one in part.
            let gone = stream.metadata().entries_added.saturating_sub(all.len() as u64) % NODE_ENTRIES as u64;
            let gone = if !Rule::TrimCountsPartialNodes.holds_in(release) {
                0
            } else {
                usize::try_from(gone).expect("it is small")
            };
            count = ((gone + count.min(limit)) / NODE_ENTRIES * NODE_ENTRIES).saturating_sub(gone);
        }
        let groups = policy.groups(stream);
        if groups.is_empty() {
            stream.remove_range(all.start..all.start + count);
            return count;
        }
        let mut last = match self.threshold {
            TrimThreshold::MinId(id) => Bound::Excluded(id),
            TrimThreshold::MaxLen(_) => Bound::Unbounded,
        };
        // Or each call would visit all that a slow group has yet to read.
        let read = groups.iter().map(|group| group.last_delivered).min();
        if let Some(read) =
            read.filter(|read| policy == ReferencePolicy::OnlyAcknowledged && (Bound::Unbounded, last).contains(read))
        {
            last = Bound::Included(read);
        }
        let (mut next, mut removed) = (Some(StreamEntryId::ZERO), 0);
        // Out of visits it stops, since an entry may have been added already.
        while removed < count && visits.charge(groups.len()).is_ok() {
            let found = next.and_then(|from| stream.entries(stream.range_of_ids(&(from..=StreamEntryId::MAX))).next());
            let Some(id) = found.map(|it| it.id).filter(|id| (Bound::Unbounded, last).contains(id)) else { break };
            if policy.release(stream, &groups, id) {
                stream.remove_range(stream.range_of_ids(&(id..=id)));
                removed += 1;
            }
            next = id.successor();
        }
        removed
    }
}

fn parse_trim_limit(args: &mut RedisArgParser<'_>) -> Result<usize, Failure> {
    usize::try_from(args.next_integer()?).or(Err("The LIMIT argument must be >= 0.".into()))
}

fn parse_xadd(args: &mut RedisArgParser<'_>) -> WriteCommandResult {
    let key = args.next_key()?;
    if args.remaining() < 3 {
        return Err(args.arity_error());
    }
    let (mut makes, mut trimming, mut limit, mut policy, mut once) =
        (true, None, None, None, None::<IdempotencyOption>);
    let wanted = loop {
        let arg = args.next_bytes()?;
        match arg.to_ascii_uppercase().as_slice() {
            b"NOMKSTREAM" => makes = false,
            b"MAXLEN" if 0 < args.remaining() => StreamTrimOptions::parse_threshold(&mut trimming, "MAXLEN", args)?,
            b"MINID" if 0 < args.remaining() => StreamTrimOptions::parse_threshold(&mut trimming, "MINID", args)?,
            b"LIMIT" if 0 < args.remaining() => limit = Some(parse_trim_limit(args)?),
            b"IDMP" if 1 < args.remaining() => IdempotencyOption::parse(&mut once, "IDMP", args)?,
            b"IDMPAUTO" if 0 < args.remaining() => IdempotencyOption::parse(&mut once, "IDMPAUTO", args)?,
            option => match ReferencePolicy::from_option(option) {
                Some(named) if policy.is_none() => policy = Some(named),
                Some(_) | None => break XaddIdSpec::parse(arg)?,
            },
        }
    };
    let trim = StreamTrimOptions::validate_and_set_limit(trimming, limit)?;
    if args.remaining() < 2 || !args.remaining().is_multiple_of(2) {
        return Err(args.arity_error());
    }
    if once.is_some() && !matches!(wanted, XaddIdSpec::Auto) {
        return Err(Failure::invalid_argument("syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"));
    }
    if matches!(wanted, XaddIdSpec::Explicit(StreamEntryId::ZERO)) {
        return Err("The ID specified in XADD must be greater than 0-0".into());
    }
    let mut fields = Vec::new();
    while 0 < args.remaining() {
        fields.push(args.next_bytes()?.clone());
    }
    let most = args.value_bytes_max();
    if !entry_fits_value_size_limit(&fields, most) {
        return Err(Failure::limit_exceeded(format!("an entry has at most {most} bytes (value_bytes_max)")));
    }
    args.write(|edit| {
        if !makes && edit.get_typed::<Stream>(&key)?.is_none() {
            return Ok(RedisReply::Nil);
        }
        let (now, visits, release, mut trimmed) = (edit.now(), edit.visit_budget(), edit.release(), 0);
        let id = edit.update_collection(&key, |stream: &mut Stream| {
            let message = once.map(|once| once.message_id(&fields));
            if let Some(id) = message.and_then(|message| stream.entry_of_message(message, now)) {
                return Ok(id.to_reply());
            }
            let id = wanted.id_after(stream.metadata().last_id, now)?;
            stream.append_entry(id, &fields);
            if let Some(message) = message {
                stream.note_message(message, id, now);
            }
            if let Some(trim) = trim {
                trimmed = trim.apply(stream, policy.unwrap_or_default(), visits, release);
            }
            Ok(id.to_reply())
        })?;
        if 0 < trimmed {
            edit.announce_as("xadd,xtrim");
        }
        Ok(id)
    })
}

impl Stream {
    fn remove_range(&mut self, places: Range<usize>) {
        self.0.remove(places);
    }

    /// Deletes an entry. Returns whether it was there.
    pub(super) fn delete_entry(&mut self, id: StreamEntryId) -> bool {
        let places = self.range_of_ids(&(id..=id));
        let was_there = !places.is_empty();
        if was_there {
            let head = self.metadata();
            self.remove_range(places);
            if head.max_deleted_id < id {
                self.set_metadata(&StreamMetadata { max_deleted_id: id, ..head });
            }
        }
        was_there
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// 500 entries, trimmed to about 55.
    #[test]
    fn approximate_stream_trim_removes_only_whole_nodes() {
        let field = [Bytes::from_static(b"f")];
        let mut stream = Stream::default();
        (1..=500).for_each(|ms| stream.append_entry(StreamEntryId::new(ms, 0), &field));
        let trim =
            |is_approximate, limit| StreamTrimOptions { threshold: TrimThreshold::MaxLen(55), is_approximate, limit };
        let (keep, visits) = (ReferencePolicy::Keep, ItemVisitBudget { left: 0, taken: None });
        let release = ReleaseVersion::V0_6;
        assert_eq!(trim(true, 250).apply(&mut stream, keep, visits, release), 200);
        assert_eq!(trim(true, 0).apply(&mut stream, keep, visits, release), 200);
        assert_eq!(trim(true, 0).apply(&mut stream, keep, visits, release), 0);
        assert_eq!(trim(false, 0).apply(&mut stream, keep, visits, release), 45);
        assert_eq!(stream.first_entry().map(|it| it.id), Some(StreamEntryId::new(446, 0)));
        let all =
            StreamTrimOptions { threshold: TrimThreshold::MinId(StreamEntryId::MAX), is_approximate: true, limit: 0 };
        assert_eq!((all.apply(&mut stream, keep, visits, release), stream.len()), (55, 0));
    }

    #[test]
    fn a_node_that_was_trimmed_in_part_counts_as_one_only_since_0_6() {
        let visits = ItemVisitBudget { left: 0, taken: None };
        for (release, removed) in [(ReleaseVersion::V0_5, 100), (ReleaseVersion::V0_6, 55)] {
            let mut stream = Stream::default();
            (1..=300).for_each(|ms| stream.append_entry(StreamEntryId::new(ms, 0), &[Bytes::from_static(b"f")]));
            let mut trim = |is_approximate, keeps| {
                let options = StreamTrimOptions { threshold: TrimThreshold::MaxLen(keeps), is_approximate, limit: 0 };
                options.apply(&mut stream, ReferencePolicy::Keep, visits, release)
            };
            assert_eq!((trim(false, 255), trim(true, 144)), (45, removed));
        }
    }
}
