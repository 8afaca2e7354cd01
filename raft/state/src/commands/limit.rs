//! Errors of limits that Redis does not have.
//!
//! Redis lets a transaction go on after an error, and a script catch one. Programs expect that of their own mistakes,
//! but not of commands that work in Redis: `LRANGE` and `DEL` in one transaction must not delete what was not returned.
//! So any of these errors undoes its whole transaction or script.
//!
//! Each is the start of a message.

use super::Failure;
use crate::entry::call::Output;

macro_rules! errors {
    ($($(#[$doc:meta])* $name:ident = $text:literal;)*) => {
        $($(#[$doc])* pub const $name: &str = $text;)*
        const ALL: &[&str] = &[$($name),*];
    };
}

errors! {
    /// A key is empty or too long.
    KEY = "ERR the key ";
    /// A value is too long.
    VALUE = "ERR the value has ";
    /// A string would grow too long.
    STRING = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";
    /// A bit lies beyond the longest string.
    BIT_OFFSET = "ERR bit offset is not an integer or out of range: a string has at most 1 MiB";
    /// A command has too many arguments or bytes.
    COMMAND = "ERR the command has ";
    /// A reply is too large.
    REPLY = "ERR the answer would be too large";
    /// The replies of a batch are.
    REPLIES = "ERR the answers are too large together; this command was not carried out";
    /// The values of `MGET` are.
    VALUES = "ERR the values are too large together";
    /// A command would visit too many items.
    VISITS = "ERR this command would look at too many items at once; nothing was changed";
    /// The strings of `LCS` are too long.
    LCS = "ERR Insufficient memory, the two values are too long for LCS";
    /// A union of HyperLogLogs has too many keys.
    UNION = "ERR a union takes at most";
    /// A stream entry is too large.
    STREAM_ENTRY = "ERR an entry has at most";
    /// The name of a consumer group or a consumer is too long.
    GROUP_NAME = "ERR the name of a group or a consumer has at most";
    /// A payload of `RESTORE` has an item that is too large, or is malformed.
    PAYLOAD = "ERR Bad data format";
    /// Memory or a quota is used up. Redis decides that before a transaction or script writes.
    MEMORY = "OOM command not allowed:";
    /// A value is too large for its namespace.
    NAMESPACE_VALUE = "ERR values in the namespace ";
    /// A script writes too much.
    SCRIPT_WRITES = "ERR a script writes";
    /// It publishes too much.
    SCRIPT_MESSAGES = "ERR the script publishes and writes too much";
    /// It publishes to a channel whose name is too long.
    SCRIPT_CHANNEL = "ERR the channel's name is too long";
    /// It uses a key that may be in another shard.
    SCRIPT_SLOT = "ERR Script attempted to access a key in another slot than those of its KEYS";
    /// It uses a command about all keys.
    SCRIPT_COMMAND = "ERR This Redis command is not allowed from script here, though it is in Redis";
    /// Its reply is too large or too deep.
    SCRIPT_REPLY = "ERR the answer of the script ";
    /// It runs too long.
    SCRIPT_TIME = "ERR the script ran for more than";
    /// It takes too much memory.
    SCRIPT_MEMORY = "ERR not enough memory";
    /// The scripts before it ran too long. The code is Redis's.
    SCRIPTS_TIME = "BUSY scripts before this one took too long; it was not run, and can be sent again";
}

/// The start of the only reply of a transaction that was undone.
const ABORTED: &str = "EXECABORT Transaction discarded, nothing was changed: ";

/// Returns the message of `output` if it is one of these errors.
pub fn exceeded(output: &Output) -> Option<&str> {
    let Output::Failed(why) = output else { return None };
    ALL.iter().any(|start| why.starts_with(start)).then_some(why)
}

/// Returns the error of a whole transaction if one of its replies is `output`, and that undoes it.
pub fn aborting(output: &Output) -> Option<Failure> {
    let why = exceeded(output)?;
    Some(Failure(format!("{ABORTED}{}", why.strip_prefix("ERR ").unwrap_or(why)).into()))
}

/// Returns the error of a transaction with these replies, if it was undone.
pub fn aborted(outputs: &[Output]) -> Option<Failure> {
    let [Output::Failed(why)] = outputs else { return None };
    why.starts_with(ABORTED).then(|| Failure(why.clone().into()))
}
