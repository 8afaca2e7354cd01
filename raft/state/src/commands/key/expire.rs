//! `EXPIRE` and its family: setting a key's deadline.

use steadfast_codec::types::{Key, LogTime};

use crate::commands::args::{ExpiryTime, MILLISECOND_MS, RedisArgParser, SECOND_MS, truncate_for_error};
use crate::commands::cost::CommandCost;
use crate::commands::key::lease::revoke_lease_if_past;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, WriteCommandResult};
use crate::entry::call::RedisReply;
use crate::failure::{Failure, FailureKind};
use crate::keyspace::KeyspaceWriteView;
use crate::permissions::AclCategory;

pub(crate) const EXPIRE: CommandSpec = CommandSpec {
    name: "EXPIRE",
    synopsis: "key seconds [NX|XX|GT|LT]",
    summary: "Sets a key's TTL in seconds.",
    category: AclCategory::Keyspace,
    keys: KeySpec::FIRST,
    cost: CommandCost::DEADLINE.short_reply(),
    handler: CommandHandler::Write(|args| parse_expire(args, SECOND_MS, ExpiryTime::In)),
};

pub(crate) const PEXPIRE: CommandSpec = CommandSpec {
    name: "PEXPIRE",
    synopsis: "key milliseconds [NX|XX|GT|LT]",
    summary: "Sets a key's TTL in milliseconds.",
    category: AclCategory::Keyspace,
    keys: KeySpec::FIRST,
    cost: CommandCost::DEADLINE.short_reply(),
    handler: CommandHandler::Write(|args| parse_expire(args, MILLISECOND_MS, ExpiryTime::In)),
};

pub(crate) const EXPIREAT: CommandSpec = CommandSpec {
    name: "EXPIREAT",
    synopsis: "key unix-time-seconds [NX|XX|GT|LT]",
    summary: "Sets a key's expiry as a Unix time.",
    category: AclCategory::Keyspace,
    keys: KeySpec::FIRST,
    cost: CommandCost::DEADLINE.short_reply(),
    handler: CommandHandler::Write(|args| parse_expire(args, SECOND_MS, ExpiryTime::At)),
};

pub(crate) const PEXPIREAT: CommandSpec = CommandSpec {
    name: "PEXPIREAT",
    synopsis: "key unix-time-milliseconds [NX|XX|GT|LT]",
    summary: "Like EXPIREAT, in milliseconds.",
    handler: CommandHandler::Write(|args| parse_expire(args, MILLISECOND_MS, ExpiryTime::At)),
    ..EXPIREAT
};

const NX_CONFLICT: &str = "NX and XX, GT or LT options at the same time are not compatible";

/// A condition on a key's or field's current deadline. No deadline counts as infinitely late.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExpireCondition {
    /// `Some(true)`: there must be a deadline (`XX`). `Some(false)`: there must be none (`NX`).
    has_deadline: Option<bool>,
    later: bool,
    earlier: bool,
}

impl ExpireCondition {
    pub(crate) fn from_option(option: &[u8]) -> Option<Self> {
        let any = Self::default();
        Some(match option {
            b"NX" => Self { has_deadline: Some(false), ..any },
            b"XX" => Self { has_deadline: Some(true), ..any },
            b"GT" => Self { later: true, ..any },
            b"LT" => Self { earlier: true, ..any },
            _ => return None,
        })
    }

    fn parse(args: &mut RedisArgParser<'_>) -> Result<Self, Failure> {
        let mut only = Self::default();
        while 0 < args.remaining() {
            let option = truncate_for_error(args.next_bytes()?);
            match option.to_ascii_uppercase().as_str() {
                "NX" if only.has_deadline != Some(true) => only.has_deadline = Some(false),
                "XX" if only.has_deadline != Some(false) => only.has_deadline = Some(true),
                "NX" | "XX" => return Err(NX_CONFLICT.into()),
                "GT" => only.later = true,
                "LT" => only.earlier = true,
                _ => {
                    return Err(Failure::new(FailureKind::InvalidArgument, format!("Unsupported option {option}")));
                }
            }
        }
        if only.has_deadline == Some(false) && (only.later || only.earlier) {
            return Err(NX_CONFLICT.into());
        }
        if only.later && only.earlier {
            return Err("GT and LT options at the same time are not compatible".into());
        }
        Ok(only)
    }

    /// Whether the deadline `after` may replace `before`.
    pub(crate) fn allows(self, before: Option<LogTime>, after: LogTime) -> bool {
        let is_later = before.is_some_and(|before| before < after);
        let is_earlier = before.is_none_or(|before| after < before);
        self.has_deadline.is_none_or(|some| some == before.is_some())
            && (!self.later || is_later)
            && (!self.earlier || is_earlier)
    }
}

fn parse_expire(args: &mut RedisArgParser<'_>, unit_ms: i64, of: fn(i64) -> ExpiryTime) -> WriteCommandResult {
    let (key, moment) = (args.next_key()?, args.next_expiry(unit_ms, of)?);
    let only = ExpireCondition::parse(args)?;
    args.write(|edit| {
        let deadline = moment.to_deadline(edit.now());
        let before = edit.get(&key).map(|stored| stored.deadline());
        let may = before.is_some_and(|before| only.allows(before, deadline));
        if may {
            set_deadline(edit, &key, Some(deadline));
        } else {
            revoke_lease_if_past(edit, &key, Some(deadline));
        }
        Ok(RedisReply::Integer(may.into()))
    })
}

/// Sets or clears the deadline of an existing key. A deadline in the past deletes it.
pub(crate) fn set_deadline(edit: &mut KeyspaceWriteView<'_>, key: &Key, deadline: Option<LogTime>) {
    if deadline.is_some_and(|deadline| deadline <= edit.now()) {
        edit.remove(key);
    } else {
        edit.set_deadline(key, deadline);
    }
}
