//! The operations by which a cluster [follows](crate::keyspace::following) another store. They have no names by which a
//! client could call them. Since 0.4.

use std::ops::RangeInclusive;

use bytes::Bytes;
use steadfast_codec::types::{Database, Key, LogTime, Slot};
use steadfast_codec::{Decode, Encode, layout, limits};

use self::patch::KeyPatch;
use super::cost::CommandCost;
use super::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::{RedisCall, RedisReply};
use crate::entry::session::routing_key;
use crate::failure::Failure;
use crate::keyspace::KeyspaceWriteView;
use crate::permissions::AclCategory;

pub mod digest;
pub mod patch;

/// The operations in the order of their numbers, which logs and change streams hold.
const OPERATIONS: [&CommandSpec; 5] = [&PATCH, &CLEAR_SLOTS, &GET_CHECKPOINT, &SET_CHECKPOINT, &DIGEST];
const FIRST_NUMBER: u16 = 0xfe0;

const PATCH: CommandSpec = CommandSpec {
    name: "FOLLOW.PATCH",
    synopsis: "key patch",
    summary: "Stores a key, or changes some of its items.",
    category: AclCategory::Admin,
    keys: KeySpec::FIRST,
    cost: CommandCost::PATCH.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, patch) = (args.next_key()?, decode::<KeyPatch>(args.next_bytes()?)?);
        args.write(|edit| patch.apply(&key, check_replaying(edit)?).map(|()| RedisReply::Done))
    }),
};

const CLEAR_SLOTS: CommandSpec = CommandSpec {
    name: "FOLLOW.CLEAR",
    synopsis: "slots",
    summary: "Deletes the keys of some slots, in all databases.",
    keys: KeySpec::NONE,
    cost: CommandCost::UNBOUNDED.short_reply(),
    handler: CommandHandler::Write(|args| {
        let SlotRanges { ranges } = decode(args.next_bytes()?)?;
        args.write(|edit| {
            let is_meant = |slot| ranges.iter().any(|(first, last)| (*first..=*last).contains(&slot));
            check_replaying(edit)?.remove_slots(is_meant);
            Ok(RedisReply::Done)
        })
    }),
    ..PATCH
};

const GET_CHECKPOINT: CommandSpec = CommandSpec {
    name: "FOLLOW.GET",
    synopsis: "key number",
    summary: "Returns a checkpoint. The key only selects the shard.",
    cost: CommandCost::ARGUMENTS.value_reply(),
    handler: CommandHandler::Read(|args| {
        let (_, number) = (args.next_key()?, decode(args.next_bytes()?)?);
        args.read(|view| {
            let value = view.stored_keyspace().checkpoint(number);
            Ok(RedisReply::Bytes(value.map(|it| it.to_bytes()).unwrap_or_default()))
        })
    }),
    ..PATCH
};

const SET_CHECKPOINT: CommandSpec = CommandSpec {
    name: "FOLLOW.SET",
    synopsis: "key number value [expected]",
    summary: "Replaces a checkpoint, or fails if it is not as expected.",
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (_, number, value) = (args.next_key()?, decode(args.next_bytes()?)?, args.next_bytes()?.clone());
        let expected = (0 < args.remaining()).then(|| args.next_bytes().cloned()).transpose()?;
        args.write(|edit| {
            let view = check_replaying(edit)?.read_view();
            let current = view.stored_keyspace().checkpoint(number).map_or(&[][..], |it| it.bytes());
            if expected.is_some_and(|expected| expected != current) {
                return Err("the checkpoint has moved".into());
            }
            edit.set_checkpoint(number, &value);
            Ok(RedisReply::Done)
        })
    }),
    ..PATCH
};

const DIGEST: CommandSpec = CommandSpec {
    name: "FOLLOW.DIGEST",
    synopsis: "key",
    summary: "Returns a hash of a key's content, and its deadline.",
    cost: CommandCost::KEYS.short_reply().with_long_search_flag(),
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        args.read(|view| {
            let Some(stored) = view.get(&key) else { return Ok(RedisReply::Nil) };
            // Enough to move a long one into the background, and too little to refuse it there.
            view.visit_budget().charge(stored.as_unpacked().map_or(1, |it| it.len()).min(limits::VISITS_MAX / 2))?;
            Ok(RedisReply::Bytes(digest::KeyDigest::of(&stored.content(), stored.deadline()).to_bytes()))
        })
    }),
    ..PATCH
};

/// Ranges of slots, each by its first and its last.
struct SlotRanges {
    ranges: Vec<(Slot, Slot)>,
}

layout!(struct SlotRanges { ranges });

pub(super) fn by_number(number: u16) -> Option<&'static CommandSpec> {
    OPERATIONS.get(usize::from(number.checked_sub(FIRST_NUMBER)?)).copied()
}

fn decode<T: Decode>(arg: &Bytes) -> Result<T, Failure> {
    T::from_bytes(arg.clone()).map_err(|error| format!("a change cannot be read: {error}").into())
}

fn check_replaying<'a, 'b>(edit: &'a mut KeyspaceWriteView<'b>) -> Result<&'a mut KeyspaceWriteView<'b>, Failure> {
    if edit.is_replaying_source() { Ok(edit) } else { Err("the cluster follows nothing".into()) }
}

impl RedisCall {
    fn of_following(operation: &CommandSpec, db: Database, args: Vec<Bytes>) -> Self {
        let found = (FIRST_NUMBER..).zip(OPERATIONS).find(|(_, it)| it.name == operation.name);
        Self { operation: found.expect("it is listed").0, db, args }
    }

    /// Returns the call that deletes all keys of these slots.
    pub fn clear_slots(slots: &[RangeInclusive<Slot>]) -> Self {
        let ranges = SlotRanges { ranges: slots.iter().map(|range| (*range.start(), *range.end())).collect() };
        Self::of_following(&CLEAR_SLOTS, Database::ZERO, vec![ranges.to_bytes()])
    }

    /// Returns the call that reads a checkpoint. A missing one is empty.
    pub fn get_checkpoint(number: u16) -> Self {
        let args = vec![routing_key().as_bytes().into(), number.to_bytes()];
        Self::of_following(&GET_CHECKPOINT, Database::ZERO, args)
    }

    /// Returns the call that replaces a checkpoint, on condition that it is `expected` if that is given.
    pub fn set_checkpoint(number: u16, value: Bytes, expected: Option<Bytes>) -> Self {
        let args = [routing_key().as_bytes().into(), number.to_bytes(), value].into_iter().chain(expected);
        Self::of_following(&SET_CHECKPOINT, Database::ZERO, args.collect())
    }

    /// Returns the call whose reply is an encoded [`digest::KeyDigest`], or nil.
    pub fn digest(key: &Key) -> Self {
        Self::of_following(&DIGEST, key.db(), vec![Bytes::copy_from_slice(key.as_bytes())])
    }

    fn patch(key: &Key, deadline: Option<LogTime>, change: patch::ContentChange) -> Self {
        let args = vec![Bytes::copy_from_slice(key.as_bytes()), KeyPatch { deadline, change }.to_bytes()];
        Self::of_following(&PATCH, key.db(), args)
    }
}
