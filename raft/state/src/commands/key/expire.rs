//! `EXPIRE` and its family: setting a key's deadline.

use steadfast_codec::types::{Key, LogTime};

use crate::commands::args::{Args, MILLISECOND, Moment, SECOND, echoed};
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run, Write};
use crate::entry::call::Output;
use crate::failure::{Failure, FailureKind};
use crate::keyspace::Edit;
use crate::permissions::Category;

pub(crate) const EXPIRE: Operation = Operation {
    name: "EXPIRE",
    words: "key seconds [NX|XX|GT|LT]",
    summary: "Sets a key's TTL in seconds.",
    category: Category::Keyspace,
    keys: Keys::FIRST,
    cost: Cost::STRINGS.short_reply(),
    run: Run::Write(|args| expire(args, SECOND, Moment::In)),
};

pub(crate) const PEXPIRE: Operation = Operation {
    name: "PEXPIRE",
    words: "key milliseconds [NX|XX|GT|LT]",
    summary: "Sets a key's TTL in milliseconds.",
    category: Category::Keyspace,
    keys: Keys::FIRST,
    cost: Cost::STRINGS.short_reply(),
    run: Run::Write(|args| expire(args, MILLISECOND, Moment::In)),
};

pub(crate) const EXPIREAT: Operation = Operation {
    name: "EXPIREAT",
    words: "key unix-time-seconds [NX|XX|GT|LT]",
    summary: "Sets a key's expiry as a Unix time.",
    category: Category::Keyspace,
    keys: Keys::FIRST,
    cost: Cost::STRINGS.short_reply(),
    run: Run::Write(|args| expire(args, SECOND, Moment::At)),
};

pub(crate) const PEXPIREAT: Operation = Operation {
    name: "PEXPIREAT",
    words: "key unix-time-milliseconds [NX|XX|GT|LT]",
    summary: "Like EXPIREAT, in milliseconds.",
    run: Run::Write(|args| expire(args, MILLISECOND, Moment::At)),
    ..EXPIREAT
};

const NX_ALONE: &str = "NX and XX, GT or LT options at the same time are not compatible";

/// A condition on the current deadline. No deadline counts as infinitely late.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Only {
    /// Whether there must be one.
    some: Option<bool>,
    later: bool,
    earlier: bool,
}

impl Only {
    /// Returns the condition of one option.
    pub(crate) fn of(option: &[u8]) -> Option<Self> {
        let any = Self::default();
        Some(match option {
            b"NX" => Self { some: Some(false), ..any },
            b"XX" => Self { some: Some(true), ..any },
            b"GT" => Self { later: true, ..any },
            b"LT" => Self { earlier: true, ..any },
            _ => return None,
        })
    }

    fn parse(args: &mut Args<'_>) -> Result<Self, Failure> {
        let mut only = Self::default();
        while 0 < args.left() {
            let option = echoed(args.bytes()?);
            match option.to_ascii_uppercase().as_str() {
                "NX" if only.some != Some(true) => only.some = Some(false),
                "XX" if only.some != Some(false) => only.some = Some(true),
                "NX" | "XX" => return Err(NX_ALONE.into()),
                "GT" => only.later = true,
                "LT" => only.earlier = true,
                _ => {
                    return Err(Failure::new(
                        FailureKind::InvalidArgument,
                        format!("Unsupported option {option}"),
                    ));
                }
            }
        }
        if only.some == Some(false) && (only.later || only.earlier) {
            return Err(NX_ALONE.into());
        }
        if only.later && only.earlier {
            return Err("GT and LT options at the same time are not compatible".into());
        }
        Ok(only)
    }

    /// Whether `after` may replace `before`.
    pub(crate) fn allows(self, before: Option<LogTime>, after: LogTime) -> bool {
        let is_later = before.is_some_and(|before| before < after);
        let is_earlier = before.is_none_or(|before| after < before);
        self.some.is_none_or(|some| some == before.is_some())
            && (!self.later || is_later)
            && (!self.earlier || is_earlier)
    }
}

fn expire(args: &mut Args<'_>, unit_ms: i64, of: fn(i64) -> Moment) -> Result<Write, Failure> {
    let (key, moment) = (args.key()?, args.moment(unit_ms, of)?);
    let only = Only::parse(args)?;
    Ok(Box::new(move |edit| {
        let deadline = moment.after(edit.now());
        let before = edit.get(&key).map(|stored| stored.deadline());
        let may = before.is_some_and(|before| only.allows(before, deadline));
        if may {
            set_deadline(edit, &key, Some(deadline));
        }
        Ok(Output::Integer(may.into()))
    }))
}

/// Sets or clears the deadline of an existing key. A deadline in the past deletes it.
pub(crate) fn set_deadline(edit: &mut Edit<'_>, key: &Key, deadline: Option<LogTime>) {
    if deadline.is_some_and(|deadline| deadline <= edit.now()) {
        edit.remove(key);
    } else if deadline.is_none() {
        edit.persist(key);
    } else if let Some(content) = edit.get(key).map(|stored| stored.content()) {
        edit.put_content(key, content, deadline);
    }
}
