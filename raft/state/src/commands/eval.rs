//! The commands that run [scripts](super::script) and functions.

use super::args::{NOT_AN_INTEGER, RedisArgParser, parse_integer};
use super::cost::CommandCost;
use super::{CommandHandler, CommandSpec, KeySpec};
use crate::failure::{Failure, FailureKind};
use crate::permissions::AclCategory;

pub const NO_FUNCTION: Failure = Failure::from_static(FailureKind::Generic, "Function not found");

const EVAL_SYNOPSIS: &str = "script numkeys [key ...] [arg ...]";
const EVALSHA_SYNOPSIS: &str = "sha1 numkeys [key ...] [arg ...]";
const FCALL_SYNOPSIS: &str = "function numkeys [key ...] [arg ...]";

const fn script_command_spec(name: &'static str, synopsis: &'static str, summary: &'static str) -> CommandSpec {
    CommandSpec {
        name,
        synopsis,
        summary,
        category: AclCategory::Scripting,
        keys: KeySpec::COUNTED_BY_SECOND,
        cost: CommandCost::KEYS,
        handler: CommandHandler::Script(check_script_args),
    }
}

pub(crate) const EVAL: CommandSpec =
    script_command_spec("EVAL", EVAL_SYNOPSIS, "Runs a Lua script atomically: all or nothing.");
pub(crate) const EVALSHA: CommandSpec =
    script_command_spec("EVALSHA", EVALSHA_SYNOPSIS, "Runs a cached script by its SHA-1.");
pub(crate) const EVAL_RO: CommandSpec = script_command_spec("EVAL_RO", EVAL_SYNOPSIS, "Read-only variant of EVAL.");
pub(crate) const EVALSHA_RO: CommandSpec =
    script_command_spec("EVALSHA_RO", EVALSHA_SYNOPSIS, "Read-only variant of EVALSHA.");
/// Calls a function. The receiving node replaces its name with a script.
pub const FCALL: CommandSpec =
    script_command_spec("FCALL", FCALL_SYNOPSIS, "Calls a function loaded by FUNCTION LOAD.");
/// Calls a function that only reads.
pub const FCALL_RO: CommandSpec =
    script_command_spec("FCALL_RO", FCALL_SYNOPSIS, "Calls a function with the no-writes flag.");

/// Whether a command's first argument is the hash of a script.
#[inline]
pub fn is_evalsha(name: &[u8]) -> bool {
    [EVALSHA.name, EVALSHA_RO.name].iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes()))
}

fn check_script_args(args: &mut RedisArgParser<'_>) -> Result<(), Failure> {
    args.next_bytes()?;
    let count = parse_integer(args.next_bytes()?).ok_or_else(|| {
        let is_function = args.command_name().starts_with("fcall");
        if is_function { Failure::invalid_argument("Bad number of keys provided") } else { NOT_AN_INTEGER }
    })?;
    let count = usize::try_from(count).or(Err(Failure::invalid_argument("Number of keys can't be negative")))?;
    if args.remaining() < count {
        return Err(Failure::invalid_argument("Number of keys can't be greater than number of args"));
    }
    for _ in 0..count {
        args.next_key()?;
    }
    while 0 < args.remaining() {
        args.next_bytes()?;
    }
    Ok(())
}
