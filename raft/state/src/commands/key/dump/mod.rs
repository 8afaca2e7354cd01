//! `DUMP` and `RESTORE`: serializing keys in Redis's format.

use steadfast_codec::types::LogTime;

use self::deserialize::deserialize;
use self::serialize::serialize;
use crate::commands::args::{MILLISECOND, Moment, SYNTAX_ERROR};
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::keyspace::counted_bytes;
use crate::permissions::Category;

mod deserialize;
mod serialize;

/// Returns a key as bytes.
pub const DUMP: Operation = Operation {
    name: "DUMP",
    words: "key",
    summary: "Serialises a key's value for RESTORE, here or in Redis.",
    category: Category::Keyspace,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let key = args.key()?;
        Ok(Box::new(move |view| {
            let Some(stored) = view.get(&key) else { return Ok(Output::Nil) };
            // A dump is no larger than the stored value.
            let bytes = usize::try_from(counted_bytes(stored)).unwrap_or(usize::MAX);
            view.room()
                .claim(bytes, "read it in parts with LRANGE, HSCAN, SSCAN, ZSCAN or XRANGE")?;
            Ok(Output::Bytes(serialize(&stored.content()).into()))
        }))
    }),
};

/// Stores what was dumped.
pub const RESTORE: Operation = Operation {
    name: "RESTORE",
    words: "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
    summary: "Creates a key from DUMP output, from here or from Redis.",
    category: Category::Keyspace,
    keys: Keys::FIRST,
    cost: Cost::KEYS.short_reply(),
    run: Run::Copy(|args| {
        let key = args.key()?;
        let moment = args.moment(MILLISECOND, Moment::In)?;
        let serialized = args.bytes()?.clone();
        let (mut replace, mut absolute) = (false, false);
        while let Some(option) = args.option() {
            match option.as_str() {
                "REPLACE" => replace = true,
                "ABSTTL" => absolute = true,
                // Hints for eviction; ignored here.
                "IDLETIME" => {
                    let seconds = u64::try_from(args.option_integer()?);
                    seconds.or(Err(Failure::invalid("Invalid IDLETIME value, must be >= 0")))?;
                }
                "FREQ" => {
                    let frequency = u8::try_from(args.option_integer()?);
                    frequency
                        .or(Err(Failure::invalid("Invalid FREQ value, must be >= 0 and <= 255")))?;
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if moment.ms() < 0 {
            return Err("Invalid TTL value, must be >= 0".into());
        }
        let content = deserialize(&serialized)?;
        Ok(Box::new(move |edit| {
            if !replace && edit.get(&key).is_some() {
                return Err(Failure::custom("BUSYKEY Target key name already exists."));
            }
            let moment = if absolute { Moment::At(moment.ms()) } else { moment };
            let deadline: Option<LogTime> = (moment.ms() != 0).then(|| moment.after(edit.now()));
            if deadline.is_some_and(|deadline| deadline <= edit.now()) {
                edit.remove(&key);
            } else {
                edit.put_content(&key, content, deadline);
            }
            Ok(Output::Done)
        }))
    }),
};

#[cfg(test)]
mod tests;
