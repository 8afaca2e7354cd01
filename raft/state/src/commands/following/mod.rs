//! The operations by which a cluster [follows](crate::keyspace::following) another store, or is restored. They have no
//! names by which a client could call them.

use std::ops::RangeInclusive;

use bytes::Bytes;
use steadfast_codec::types::{Database, Key, LogTime, Slot};
use steadfast_codec::{Decode, Encode, layout, limits};

use self::digest::KeyDigest;
use self::patch::{KeyPatch, PatchHead};
use self::staging::{STAGING_TTL, name_in_slot};
use super::cost::CommandCost;
use super::key::delete::DEL;
use super::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::{RedisCall, RedisReply};
use crate::entry::session::routing_key;
use crate::failure::Failure;
use crate::keyspace::checkpoints::slot_of_checkpoint;
use crate::keyspace::stored::StoredKeyValue;
use crate::keyspace::{KeyspaceReadView, KeyspaceWriteView};
use crate::permissions::AclCategory;
use crate::rules::Rule;

pub mod digest;
pub mod patch;
pub mod staging;

/// The operations in the order of their numbers, which logs and change streams hold.
const OPERATIONS: [&CommandSpec; 16] = [
    &PATCH,
    &CLEAR_SLOTS,
    &GET_CHECKPOINT,
    &SET_CHECKPOINT,
    &DIGEST,
    &ADD,
    &STAGE,
    &NAME,
    &CLEAR_RANGE,
    &FORGET_CLIENTS,
    &DIGEST_AS_OF,
    &BYTES,
    &PATCH_ALL,
    &REVISIONS,
    &GET_NOTE,
    &SET_NOTE,
];
const FIRST_NUMBER: u16 = 0xfe0;
const STAGING_KEY_IS_GONE: &str = "a large key was deleted or evicted while it was being built";

const PATCH: CommandSpec = CommandSpec {
    name: "FOLLOW.PATCH",
    synopsis: "key patch",
    summary: "Stores a key, or changes some of its items.",
    category: AclCategory::Admin,
    keys: KeySpec::FIRST,
    cost: CommandCost::PATCH.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, patch) = (args.next_key()?, decode::<KeyPatch>(args.next_bytes()?)?);
        args.write(|edit| patch.apply(&key, check_loading(edit)?).map(|()| RedisReply::Done))
    }),
};

const CLEAR_SLOTS: CommandSpec = CommandSpec {
    name: "FOLLOW.CLEAR",
    synopsis: "slots",
    summary: "Deletes the keys of some slots, in all databases.",
    keys: KeySpec::NONE,
    cost: CommandCost::UNBOUNDED.short_reply(),
    handler: CommandHandler::Write(|args| {
        let slots: SlotRanges = decode(args.next_bytes()?)?;
        args.write(|edit| {
            check_replaying(edit)?.remove_between(b"", None, |stored| slots.has(stored));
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
            let view = check_loading(edit)?.read_view();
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
            charge_digest(view, stored)?;
            Ok(RedisReply::Bytes(KeyDigest::of(&stored.content(), stored.deadline()).to_bytes()))
        })
    }),
    ..PATCH
};

const ADD: CommandSpec = CommandSpec {
    name: "FOLLOW.ADD",
    summary: "Stores a key, unless it exists.",
    handler: CommandHandler::Write(|args| {
        let (key, patch) = (args.next_key()?, decode::<KeyPatch>(args.next_bytes()?)?);
        args.write(|edit| {
            if edit.get(&key).is_none() {
                patch.apply(&key, edit)?;
            }
            Ok(RedisReply::Done)
        })
    }),
    ..PATCH
};

const STAGE: CommandSpec = CommandSpec {
    name: "FOLLOW.STAGE",
    summary: "Begins or continues a staging key.",
    handler: CommandHandler::Write(|args| {
        let (key, patch) = (args.next_key()?, decode::<KeyPatch>(args.next_bytes()?)?);
        args.write(|edit| {
            if !patch.is_new() && edit.get(&key).is_none() && !edit.is_replaying_source() {
                return Err(STAGING_KEY_IS_GONE.into());
            }
            let deadline = Some(edit.deadline_after(STAGING_TTL));
            KeyPatch { deadline, ..patch }.apply(&key, edit).map(|()| RedisReply::Done)
        })
    }),
    ..PATCH
};

const NAME: CommandSpec = CommandSpec {
    name: "FOLLOW.NAME",
    synopsis: "key staging options",
    summary: "Gives a staging key its name and its deadline.",
    keys: KeySpec::TWO,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, staging) = (args.next_key()?, args.next_key()?);
        let (deadline, if_absent): (_, bool) = decode(args.next_bytes()?)?;
        args.write(|edit| {
            let content = edit.get(&staging).ok_or(STAGING_KEY_IS_GONE)?.content();
            edit.set_event_name("DEL").remove(&staging);
            if !if_absent || edit.get(&key).is_none() {
                edit.set_event_name("RESTORE").restore(|edit| edit.put_content(&key, content, deadline));
            }
            Ok(RedisReply::Done)
        })
    }),
    ..PATCH
};

const CLEAR_RANGE: CommandSpec = CommandSpec {
    name: "FOLLOW.CLEARRANGE",
    synopsis: "slots range",
    summary: "Deletes the keys of some slots within a range.",
    handler: CommandHandler::Write(|args| {
        let slots: SlotRanges = decode(args.next_bytes()?)?;
        let SortKeyRange { from, to, spared } = decode(args.next_bytes()?)?;
        args.write(|edit| {
            let is_meant = |stored: &StoredKeyValue| slots.has(stored) && spared.as_deref() != Some(stored.sort_key());
            check_replaying(edit)?.remove_between(&from, to.as_deref(), is_meant);
            Ok(RedisReply::Done)
        })
    }),
    ..CLEAR_SLOTS
};

const FORGET_CLIENTS: CommandSpec = CommandSpec {
    name: "FOLLOW.FORGET",
    synopsis: "key",
    summary: "Drops a shard's sessions, ephemeral keys and idempotency records. The key only selects the shard.",
    cost: CommandCost::UNBOUNDED.short_reply(),
    handler: CommandHandler::Write(|args| {
        args.next_key()?;
        args.write(|edit| {
            check_replaying(edit)?.forget_clients();
            Ok(RedisReply::Done)
        })
    }),
    ..SET_CHECKPOINT
};

const DIGEST_AS_OF: CommandSpec = CommandSpec {
    name: "FOLLOW.DIGESTAT",
    synopsis: "key options",
    summary: "Returns the digest of a key or of its length, by the source's clock.",
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        let (now, is_of_length): (_, bool) = decode(args.next_bytes()?)?;
        args.read(|view| {
            let digest = match view.stored_keyspace().stored(key.sort_key()) {
                // Redis counts a field until it has removed it.
                Some(stored) if is_of_length && stored.deadline().is_none_or(|it| now < it) => {
                    KeyDigest::of_stored_length(stored)
                }
                Some(stored) if stored.exists_at(now) => {
                    charge_digest(view, stored)?;
                    KeyDigest::of(&stored.content().without_expired(now), stored.deadline())
                }
                Some(_) | None => return Ok(RedisReply::Nil),
            };
            Ok(RedisReply::Bytes(digest.to_bytes()))
        })
    }),
    ..DIGEST
};

const BYTES: CommandSpec = CommandSpec {
    name: "FOLLOW.BYTES",
    synopsis: "key [prefix]",
    summary: "Returns the accounted bytes of a key, or of all keys with a prefix in its shard and database.",
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        let prefix = (0 < args.remaining()).then(|| args.next_bytes().cloned()).transpose()?;
        args.read(|view| {
            let bytes = match prefix {
                Some(prefix) => view.stored_keyspace().prefix_totals(key.db(), &prefix).bytes,
                None => view.stored_keyspace().key_and_value_size(key.db(), key.as_bytes()),
            };
            Ok(RedisReply::Integer(bytes.cast_signed()))
        })
    }),
    ..SET_CHECKPOINT
};

const PATCH_ALL: CommandSpec = CommandSpec {
    name: "FOLLOW.PATCHALL",
    synopsis: "key patch [key patch ...]",
    summary: "Applies patches for the cost of one call. If one fails, those before it stay.",
    keys: KeySpec::PAIRS,
    handler: CommandHandler::Write(|args| {
        let mut patches = Vec::with_capacity(args.remaining() / 2);
        while 0 < args.remaining() {
            patches.push((args.next_key()?, decode::<KeyPatch>(args.next_bytes()?)?));
        }
        args.write(|edit| {
            patches.into_iter().try_for_each(|(key, patch)| patch.apply(&key, edit)).map(|()| RedisReply::Done)
        })
    }),
    ..PATCH
};

const REVISIONS: CommandSpec = CommandSpec {
    name: "FOLLOW.REVISIONS",
    synopsis: "key",
    summary: "Returns the revision of a key, that of its last known write, and the highest that it may have had.",
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        args.read(|view| {
            let keyspace = view.stored_keyspace();
            let present = keyspace.get(&key).map(StoredKeyValue::revision).unwrap_or_default();
            let revisions = [present, keyspace.known_revision(&key), keyspace.last_revision(&key)];
            Ok(RedisReply::List(revisions.into_iter().map(|it| RedisReply::Integer(it.0.cast_signed())).collect()))
        })
    }),
    ..SET_CHECKPOINT
};

const GET_NOTE: CommandSpec = CommandSpec {
    name: "FOLLOW.GETNOTE",
    synopsis: "key id",
    summary: "Returns the sequence and the reply of an idempotency record. The key only selects the shard.",
    handler: CommandHandler::Read(|args| {
        let (_, id) = (args.next_key()?, decode::<u128>(args.next_bytes()?)?);
        args.read(|view| {
            let Some((sequence, text)) = view.stored_keyspace().idempotency.note(id) else {
                return Ok(RedisReply::Nil);
            };
            Ok(RedisReply::List(vec![RedisReply::Integer(sequence.cast_signed()), text]))
        })
    }),
    ..GET_CHECKPOINT
};

const SET_NOTE: CommandSpec = CommandSpec {
    name: "FOLLOW.SETNOTE",
    synopsis: "key text",
    summary: "Returns a text, which the idempotency record of its request then keeps. The key only selects the shard.",
    handler: CommandHandler::Read(|args| {
        let (_, text) = (args.next_key()?, args.next_bytes()?.clone());
        args.read(|_| Ok(RedisReply::Bytes(text)))
    }),
    ..GET_CHECKPOINT
};

/// The sort keys from `from` up to but without `to`, except for `spared`.
#[derive(Clone, Debug, Default)]
pub struct SortKeyRange {
    pub from: Bytes,
    pub to: Option<Bytes>,
    pub spared: Option<Bytes>,
}

/// Ranges of slots, each by its first and its last.
struct SlotRanges {
    ranges: Vec<(Slot, Slot)>,
}

layout!(struct SortKeyRange { from, to, spared });
layout!(struct SlotRanges { ranges });

impl SlotRanges {
    fn encode(slots: &[RangeInclusive<Slot>]) -> Bytes {
        Self { ranges: slots.iter().map(|range| (*range.start(), *range.end())).collect() }.to_bytes()
    }

    fn has(&self, stored: &StoredKeyValue) -> bool {
        let slot = Slot::for_key_bytes(stored.key());
        self.ranges.iter().any(|(first, last)| (*first..=*last).contains(&slot))
    }
}

pub(super) fn by_number(number: u16) -> Option<&'static CommandSpec> {
    OPERATIONS.get(usize::from(number.checked_sub(FIRST_NUMBER)?)).copied()
}

fn decode<T: Decode>(arg: &Bytes) -> Result<T, Failure> {
    T::from_bytes(arg.clone()).map_err(|error| format!("a change cannot be read: {error}").into())
}

fn check_replaying<'a, 'b>(edit: &'a mut KeyspaceWriteView<'b>) -> Result<&'a mut KeyspaceWriteView<'b>, Failure> {
    if edit.is_replaying_source() { Ok(edit) } else { Err("the cluster follows nothing".into()) }
}

fn check_loading<'a, 'b>(edit: &'a mut KeyspaceWriteView<'b>) -> Result<&'a mut KeyspaceWriteView<'b>, Failure> {
    if edit.follows(Rule::PatchesWithoutReplicator) { Ok(edit) } else { check_replaying(edit) }
}

/// Charges enough to move a long digest into the background, and too little to refuse it there.
fn charge_digest(view: &KeyspaceReadView<'_>, stored: &StoredKeyValue) -> Result<(), Failure> {
    view.visit_budget().charge(stored.as_unpacked().map_or(1, |it| it.len()).min(limits::VISITS_MAX / 2))
}

fn number_of(operation: &CommandSpec) -> u16 {
    (FIRST_NUMBER..).zip(OPERATIONS).find(|(_, it)| it.name == operation.name).expect("it is listed").0
}

fn name_of(key: &Key) -> Bytes {
    Bytes::copy_from_slice(key.as_bytes())
}

/// Returns a key of the shard that has a checkpoint.
fn key_of_checkpoint(number: u16) -> Bytes {
    slot_of_checkpoint(number).map_or_else(|| routing_key().as_bytes().into(), |slot| name_in_slot(slot).into())
}

impl RedisCall {
    fn of_following(operation: &CommandSpec, db: Database, args: Vec<Bytes>) -> Self {
        Self::in_db(number_of(operation), db, args)
    }

    pub fn delete(key: &Key) -> Self {
        Self::of(&DEL, key.db(), vec![name_of(key)])
    }

    /// Returns the call that deletes all keys of these slots.
    pub fn clear_slots(slots: &[RangeInclusive<Slot>]) -> Self {
        Self::of_following(&CLEAR_SLOTS, Database::ZERO, vec![SlotRanges::encode(slots)])
    }

    /// Returns the slots of a call that [`Self::clear_slots`] has made.
    pub fn cleared_slots(&self) -> Option<Vec<RangeInclusive<Slot>>> {
        let slots = self.args.first().filter(|_| self.operation == number_of(&CLEAR_SLOTS))?;
        Some(decode::<SlotRanges>(slots).ok()?.ranges.into_iter().map(|(first, last)| first..=last).collect())
    }

    pub fn clear_range(slots: &[RangeInclusive<Slot>], range: &SortKeyRange) -> Self {
        Self::of_following(&CLEAR_RANGE, Database::ZERO, vec![SlotRanges::encode(slots), range.to_bytes()])
    }

    /// Returns the call that reads a checkpoint. A missing one is empty.
    pub fn get_checkpoint(number: u16) -> Self {
        Self::of_following(&GET_CHECKPOINT, Database::ZERO, vec![key_of_checkpoint(number), number.to_bytes()])
    }

    /// Returns the call that replaces a checkpoint, on condition that it is `expected` if that is given.
    pub fn set_checkpoint(number: u16, value: Bytes, expected: Option<Bytes>) -> Self {
        let args = [key_of_checkpoint(number), number.to_bytes(), value].into_iter().chain(expected);
        Self::of_following(&SET_CHECKPOINT, Database::ZERO, args.collect())
    }

    pub fn sets_checkpoint(&self) -> bool {
        self.operation == number_of(&SET_CHECKPOINT)
    }

    /// Returns the number and the new value of the checkpoint that this call replaces.
    pub fn new_checkpoint(&self) -> Option<(u16, &Bytes)> {
        let [_, number, value, ..] = &self.args[..] else { return None };
        decode(number).ok().filter(|_| self.sets_checkpoint()).map(|number| (number, value))
    }

    /// Returns the call that makes the shard with this slot forget its own clients.
    pub fn forget_clients(slot: Slot) -> Self {
        Self::of_following(&FORGET_CLIENTS, Database::ZERO, vec![name_in_slot(slot).into()])
    }

    /// Returns the call whose reply is an encoded [`KeyDigest`], or nil. `now` decides what has expired.
    pub fn digest_as_of(key: &Key, now: LogTime, is_of_length: bool) -> Self {
        Self::of_following(&DIGEST_AS_OF, key.db(), vec![name_of(key), (now, is_of_length).to_bytes()])
    }

    pub fn bytes_of_key(key: &Key) -> Self {
        Self::of_following(&BYTES, key.db(), vec![name_of(key)])
    }

    /// Returns the call that reads a key's revision, that of its last known write, and the highest that it may have
    /// had. They differ only for a missing key, and 0 stands for none.
    pub fn revisions_of_key(key: &Key) -> Self {
        Self::of_following(&REVISIONS, key.db(), vec![name_of(key)])
    }

    /// Returns the call that reads the idempotency record of [`Self::set_note`]: its sequence and its text, or nil.
    pub fn get_note(slot: Slot, id: u128) -> Self {
        Self::of_following(&GET_NOTE, Database::ZERO, vec![name_in_slot(slot).into(), id.to_bytes()])
    }

    /// Returns the call that leaves `text` in the idempotency record of its request.
    pub fn set_note(slot: Slot, text: Bytes) -> Self {
        Self::of_following(&SET_NOTE, Database::ZERO, vec![name_in_slot(slot).into(), text])
    }

    /// Returns the call that counts the bytes with a prefix, in the shard with this slot.
    pub fn bytes_of_prefix(slot: Slot, db: Database, prefix: &[u8]) -> Self {
        Self::of_following(&BYTES, db, vec![name_in_slot(slot).into(), Bytes::copy_from_slice(prefix)])
    }

    fn patch(key: &Key, deadline: Option<LogTime>, change: patch::ContentChange) -> Self {
        Self::of_following(&PATCH, key.db(), vec![name_of(key), KeyPatch { deadline, change }.to_bytes()])
    }

    /// Appends a copy of this call to `calls`, and joins it with the last if both are patches.
    pub fn join_to(&self, calls: &mut Vec<Self>) {
        let joined = number_of(&PATCH_ALL);
        match calls.last_mut() {
            _ if self.operation != number_of(&PATCH) => calls.push(self.clone()),
            Some(last) if (last.operation, last.db) == (joined, self.db) => last.args.extend_from_slice(&self.args),
            Some(_) | None => calls.push(Self { operation: joined, ..self.clone() }),
        }
    }

    /// `None`: the call is no patch.
    pub fn patch_head(&self) -> Option<PatchHead> {
        PatchHead::of(self.args.get(1).filter(|_| self.operation == number_of(&PATCH))?)
    }

    /// Makes a patch that stores a whole key do so only if the key is missing.
    #[must_use]
    pub fn if_absent(self) -> Self {
        Self { operation: number_of(&ADD), ..self }
    }

    /// Makes a patch one of a staging key.
    #[must_use]
    pub fn staged_under(mut self, staging: &Key) -> Self {
        self.args[0] = name_of(staging);
        Self { operation: number_of(&STAGE), ..self }
    }

    pub fn name_staged(staging: &Key, key: &Key, deadline: Option<LogTime>, if_absent: bool) -> Self {
        Self::of_following(&NAME, key.db(), vec![name_of(key), name_of(staging), (deadline, if_absent).to_bytes()])
    }
}
