//! `INCREX`: an increment with bounds and an expiry, as a rate limiter needs.

use bytes::Bytes;
use steadfast_codec::types::{ReleaseVersion, Value};

use crate::commands::args::{ExpiryTime, NOT_AN_INTEGER, RedisArgParser, SYNTAX_ERROR, parse_integer};
use crate::commands::cost::CommandCost;
use crate::commands::key::lease::revoke_lease_for_missed_update;
use crate::commands::number::{add_decimals, parse_long_double};
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::failure::{Failure, FailureKind};
use crate::keyspace::stored::StoredString;
use crate::permissions::AclCategory;

pub(crate) const INCREX: CommandSpec = CommandSpec {
    name: "INCREX",
    synopsis: "key [BYINT integer|BYFLOAT float] [LBOUND min] [UBOUND max] [SATURATE] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST] [ENX]",
    summary: "Increments a number and sets its expiry, with ENX only if it has none. Past a bound it changes nothing, or with SATURATE stops there. Returns the number and how much it changed.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::STRINGS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, options) = (args.next_key()?, IncrexOptions::parse(args)?);
        let increment = options.to_increment()?;
        args.write(|edit| {
            let stored = edit.get_string(&key)?;
            let (sum, reply) =
                increment.add_to(stored.map_or(b"0", StoredString::value_bytes), options.saturates, edit.release())?;
            let Some(sum) = sum else {
                revoke_lease_for_missed_update(edit, &key);
                return Ok(RedisReply::List(reply.into()));
            };
            let before = stored.and_then(StoredString::deadline);
            let deadline = match options.expiry {
                None if options.persists => None,
                Some(moment) if !options.keeps_expiry || before.is_none() => Some(moment.to_deadline(edit.now())),
                None | Some(_) => before,
            };
            let sum = Value::try_from(Bytes::from(sum))?;
            let name = if options.is_float { "INCRBYFLOAT" } else { "INCRBY" };
            super::put_keeping_flags(edit.set_event_name(name), &key, sum, deadline);
            Ok(RedisReply::List(reply.into()))
        })
    }),
};

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is an option of the command")]
struct IncrexOptions {
    by: Option<Bytes>,
    is_float: bool,
    min: Option<Bytes>,
    max: Option<Bytes>,
    saturates: bool,
    expiry: Option<ExpiryTime>,
    persists: bool,
    keeps_expiry: bool,
}

impl IncrexOptions {
    fn parse(args: &mut RedisArgParser<'_>) -> Result<Self, Failure> {
        let mut it = Self::default();
        while let Some(option) = args.next_word_uppercased() {
            let (has_value, has_life) = (0 < args.remaining(), it.persists || it.expiry.is_some());
            match option.as_str() {
                "BYINT" | "BYFLOAT" if has_value && it.by.is_none() => {
                    (it.by, it.is_float) = (Some(args.next_bytes()?.clone()), option == "BYFLOAT");
                }
                "LBOUND" if has_value && it.min.is_none() => it.min = Some(args.next_bytes()?.clone()),
                "UBOUND" if has_value && it.max.is_none() => it.max = Some(args.next_bytes()?.clone()),
                "SATURATE" if !it.saturates => it.saturates = true,
                "EX" | "PX" | "EXAT" | "PXAT" if !has_life => it.expiry = Some(args.next_option_expiry(&option)?),
                "PERSIST" if !has_life && !it.keeps_expiry => it.persists = true,
                "ENX" if !it.persists && !it.keeps_expiry => it.keeps_expiry = true,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if it.keeps_expiry && it.expiry.is_none() {
            return Err(Failure::invalid_argument("ENX flag requires an expiration"));
        }
        Ok(it)
    }

    fn to_increment(&self) -> Result<BoundedIncrement, Failure> {
        let invalid = |why: String| Failure::new(FailureKind::InvalidArgument, why);
        let (increment, is_ordered) = if self.is_float {
            let float = |name: &str, text: Option<&Bytes>, default: f64| {
                text.map_or(Ok(default), |it| parse_long_double(it))
                    .map_err(|_no_number| invalid(format!("{name} is not a valid float")))
            };
            if float("Increment", self.by.as_ref(), 1.0)?.is_infinite() {
                return Err(Failure::invalid_argument("BYFLOAT increment cannot be Infinity"));
            }
            let min = float("LBOUND", self.min.as_ref(), f64::MIN)?;
            let max = float("UBOUND", self.max.as_ref(), f64::MAX)?;
            (BoundedIncrement::Float { by: self.by.clone().unwrap_or_default(), min, max }, min <= max)
        } else {
            let integer = |name: &str, text: Option<&Bytes>, default: i64| {
                let number = text.map_or(Some(default), |it| parse_integer(it));
                number.ok_or_else(|| invalid(format!("{name} is not an integer or out of range")))
            };
            let by = integer("Increment", self.by.as_ref(), 1)?;
            let min = integer("LBOUND", self.min.as_ref(), i64::MIN)?;
            let max = integer("UBOUND", self.max.as_ref(), i64::MAX)?;
            (BoundedIncrement::Integer { by, min, max }, min <= max)
        };
        if is_ordered { Ok(increment) } else { Err(Failure::invalid_argument("LBOUND can't be greater than UBOUND")) }
    }
}

#[derive(Debug)]
enum BoundedIncrement {
    Integer {
        by: i64,
        min: i64,
        max: i64,
    },
    /// An increment by a float. `by` stays text, so that decimals add up exactly.
    Float {
        by: Bytes,
        min: f64,
        max: f64,
    },
}

impl BoundedIncrement {
    /// Returns what to store, unless a bound forbids it; and the number afterwards with how much it changed.
    fn add_to(
        &self,
        before: &[u8],
        saturates: bool,
        release: ReleaseVersion,
    ) -> Result<(Option<String>, [RedisReply; 2]), Failure> {
        match self {
            Self::Integer { by, min, max } => {
                let before = parse_integer(before).ok_or(NOT_AN_INTEGER)?;
                let after = before.saturating_add(*by).clamp(*min, *max);
                if before.checked_add(*by) != Some(after) && !saturates {
                    return Ok((None, [before, 0].map(RedisReply::Integer)));
                }
                let change = after.checked_sub(before).ok_or("applied increment would overflow")?;
                Ok((Some(after.to_string()), [after, change].map(RedisReply::Integer)))
            }
            Self::Float { by, min, max } => {
                let number = parse_long_double(before)?;
                if number.is_infinite() {
                    return Err("value cannot be Infinity".into());
                }
                let sum = add_decimals(before, by, release)?;
                let unbounded = parse_long_double(sum.as_bytes())?;
                let (after, change) = if (*min..=*max).contains(&unbounded) {
                    (sum, add_decimals(by, b"0", release)?)
                } else if saturates {
                    let after = unbounded.clamp(*min, *max).to_string();
                    let change = add_decimals(after.as_bytes(), (-number).to_string().as_bytes(), release)?;
                    (after, change)
                } else {
                    return Ok((None, [add_decimals(before, b"0", release)?, "0".to_owned()].map(RedisReply::Number)));
                };
                Ok((Some(after.clone()), [after, change].map(RedisReply::Number)))
            }
        }
    }
}
