//! `DUMP` and `RESTORE`: serializing keys in Redis's format.

use steadfast_codec::types::LogTime;

use self::deserialize::{check_dump_payload, unpack_dump_payload};
use self::serialize::encode_dump_payload;
use crate::commands::args::{ExpiryTime, MILLISECOND_MS, SYNTAX_ERROR};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::charge::Charge;
use crate::permissions::AclCategory;

pub mod deserialize;
pub mod serialize;

/// Returns a key's value as the bytes that `RESTORE` takes.
pub(crate) const DUMP: CommandSpec = CommandSpec {
    name: "DUMP",
    synopsis: "key",
    summary: "Serialises a key's value for RESTORE, here or in Redis.",
    category: AclCategory::Keyspace,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        args.read(|view| {
            let Some(stored) = view.get(&key) else { return Ok(RedisReply::Nil) };
            // A dump is no larger than the stored value.
            let bytes = usize::try_from(Charge::of(stored).highest()).unwrap_or(usize::MAX);
            view.reply_budget().charge_bytes(bytes, "read it in parts with LRANGE, HSCAN, SSCAN, ZSCAN or XRANGE")?;
            Ok(RedisReply::Bytes(encode_dump_payload(&stored.content()).into()))
        })
    }),
};

/// Stores the output of `DUMP` under a key.
pub(crate) const RESTORE: CommandSpec = CommandSpec {
    name: "RESTORE",
    synopsis: "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
    summary: "Creates a key from DUMP output, from here or from Redis.",
    category: AclCategory::Keyspace,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS.short_reply(),
    handler: CommandHandler::Copy(|args| {
        let key = args.next_key()?;
        let moment = args.next_expiry(MILLISECOND_MS, ExpiryTime::In)?;
        let serialized = args.next_bytes()?.clone();
        let (mut replace, mut absolute) = (false, false);
        while let Some(option) = args.next_word_uppercased() {
            match option.as_str() {
                "REPLACE" => replace = true,
                "ABSTTL" => absolute = true,
                // Hints for eviction; ignored here.
                "IDLETIME" => {
                    let seconds = u64::try_from(args.next_option_integer()?);
                    seconds.or(Err(Failure::invalid_argument("Invalid IDLETIME value, must be >= 0")))?;
                }
                "FREQ" => {
                    let frequency = u8::try_from(args.next_option_integer()?);
                    frequency.or(Err(Failure::invalid_argument("Invalid FREQ value, must be >= 0 and <= 255")))?;
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if moment.ms() < 0 {
            return Err("Invalid TTL value, must be >= 0".into());
        }
        let (payload, value_bytes_max) = (check_dump_payload(&serialized)?, args.value_bytes_max());
        // A payload can be a hundred times its size once it is unpacked, so only a run within a budget does that.
        args.write(|edit| {
            let content = unpack_dump_payload(&payload, value_bytes_max)?;
            if !replace && edit.get(&key).is_some() {
                return Err(Failure::custom("BUSYKEY Target key name already exists."));
            }
            let moment = if absolute { ExpiryTime::At(moment.ms()) } else { moment };
            let deadline: Option<LogTime> = (moment.ms() != 0).then(|| moment.to_deadline(edit.now()));
            if deadline.is_some_and(|deadline| deadline <= edit.now()) {
                edit.remove(&key);
            } else {
                edit.replace_content(&key, content, deadline);
            }
            Ok(RedisReply::Done)
        })
    }),
};

#[cfg(test)]
mod tests;
