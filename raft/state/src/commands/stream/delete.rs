//! Deleting stream entries with regard to the groups that still refer to them.

use std::collections::BTreeSet;

use bytes::Bytes;
use steadfast_codec::types::Key;

use super::parse_group_or_consumer_name;
use crate::commands::args::{RedisArgParser, SYNTAX_ERROR, parse_integer};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, WriteCommandResult};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::permissions::AclCategory;
use crate::values::stream::Stream;
use crate::values::stream::group::ConsumerGroup;
use crate::values::stream::id::StreamEntryId;

pub(crate) const XDELEX: CommandSpec = CommandSpec {
    name: "XDELEX",
    synopsis: "key [KEEPREF|DELREF|ACKED] IDS numids id [id ...]",
    summary: "Deletes stream entries: with DELREF from all pending lists too, with ACKED only if all groups have acknowledged them. Returns 1 for each that was deleted, 2 if kept, -1 if missing.",
    category: AclCategory::Stream,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let key = args.next_key()?;
        parse_deletion(args, &key, None)
    }),
};

pub(crate) const XACKDEL: CommandSpec = CommandSpec {
    name: "XACKDEL",
    synopsis: "key group [KEEPREF|DELREF|ACKED] IDS numids id [id ...]",
    summary: "Acknowledges a group's pending entries and deletes them like XDELEX.",
    handler: CommandHandler::Write(|args| {
        let (key, group) = (args.next_key()?, parse_group_or_consumer_name(args)?);
        parse_deletion(args, &key, Some(group))
    }),
    ..XDELEX
};

const MISSING: i64 = -1;
const DELETED: i64 = 1;
const STILL_REFERENCED: i64 = 2;

/// What a deletion does about groups that have not acknowledged an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ReferencePolicy {
    /// The entry is deleted, but stays in the groups' pending lists.
    #[default]
    Keep,
    /// The entry is deleted, and leaves the groups' pending lists too.
    Delete,
    /// The entry is not deleted until all groups have read and acknowledged it.
    OnlyAcknowledged,
}

impl ReferencePolicy {
    /// Returns the policy that the option just read names, if it names one.
    pub(super) fn from_option(option: &[u8]) -> Option<Self> {
        match option {
            b"KEEPREF" => Some(Self::Keep),
            b"DELREF" => Some(Self::Delete),
            b"ACKED" => Some(Self::OnlyAcknowledged),
            _ => None,
        }
    }

    /// Returns the groups that a deletion under this policy must look at.
    pub(super) fn groups(self, stream: &Stream) -> Vec<ConsumerGroup> {
        if self == Self::Keep { Vec::new() } else { stream.groups().into_iter().map(|(_, group)| group).collect() }
    }

    /// Prepares an entry's deletion. Returns whether it may be deleted.
    pub(super) fn release(self, stream: &mut Stream, groups: &[ConsumerGroup], id: StreamEntryId) -> bool {
        if self == Self::OnlyAcknowledged {
            return groups.iter().all(|group| id <= group.last_delivered && stream.pending_entry(*group, id).is_none());
        }
        for group in groups {
            stream.acknowledge(*group, id);
        }
        true
    }
}

/// Parses what follows `IDS`. `none` and `too_few` are the errors for a count that is not positive, and for too few
/// ids.
pub(super) fn parse_counted_ids(
    args: &mut RedisArgParser<'_>,
    none: &'static str,
    too_few: &'static str,
) -> Result<Vec<StreamEntryId>, Failure> {
    let count = parse_integer(args.next_bytes()?).and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|count| 0 < *count).ok_or(Failure::invalid_argument(none))?;
    if args.remaining() < count {
        return Err(Failure::invalid_argument(too_few));
    }
    (0..count).map(|_| StreamEntryId::parse(args.next_bytes()?, 0)).collect()
}

/// Parses a deletion of stream entries. With a `group`, only entries that the call acknowledges for it are deleted.
fn parse_deletion(args: &mut RedisArgParser<'_>, key: &Key, group: Option<Bytes>) -> WriteCommandResult {
    let (mut policy, mut ids) = (None, None);
    while let Some(option) = args.next_word_uppercased() {
        if option == "IDS" && 0 < args.remaining() {
            let too_few = "The `numids` parameter must match the number of arguments";
            ids = Some(parse_counted_ids(args, "Number of IDs must be a positive integer", too_few)?);
        } else {
            let named = ReferencePolicy::from_option(option.as_bytes()).filter(|_| policy.is_none());
            policy = Some(named.ok_or(SYNTAX_ERROR)?);
        }
    }
    let (policy, ids) = (policy.unwrap_or_default(), ids.ok_or(SYNTAX_ERROR)?);
    args.write(|edit| {
        let (mut visits, mut deleted) = (edit.visit_budget(), BTreeSet::new());
        if group.is_some() {
            edit.read(key);
        }
        // In two steps, because only the second has a notification.
        let results = edit.set_event_name("XACK").update_collection(key, |stream: &mut Stream| {
            let (groups, group) = (policy.groups(stream), group.map(|name| stream.group(&name)));
            visits.charge(ids.len().saturating_mul(groups.len()))?;
            let result = |id: &StreamEntryId| {
                if group.is_some_and(|group| !group.is_some_and(|group| stream.acknowledge(group, *id))) {
                    return MISSING;
                }
                if !policy.release(stream, &groups, *id) {
                    return STILL_REFERENCED;
                }
                let is_deleted = stream.entry(*id).is_some() && deleted.insert(*id);
                if is_deleted || group.is_some() { DELETED } else { MISSING }
            };
            Ok(ids.iter().map(result).map(RedisReply::Integer).collect())
        })?;
        edit.set_event_name("XDEL").update_collection(key, |stream: &mut Stream| {
            for id in deleted {
                stream.delete_entry(id);
            }
            Ok(RedisReply::List(results))
        })
    })
}
