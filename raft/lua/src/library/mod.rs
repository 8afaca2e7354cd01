//! Libraries of functions, as scripts: one that lists what a library registers, and one that calls a function of it.
//!
//! Both begin with the library's code, so any leader can run them. The preamble replaces the `#!lua name=...` line, so
//! errors have the right line numbers.
//!
//! Each call *loads* the library again: it runs the compiled code in new globals, so it shares no variable with another
//! call. To give each call the same library, a load has no keys, arguments or rights, and always draws the same numbers.

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{Database, Value};
use steadfast_state::commands::args::truncate_for_error;
use steadfast_state::commands::script::{ScriptInvocation, ScriptScratchKeyspace};
use steadfast_state::entry::access::UserRights;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::library::{FunctionLibrary, LibraryFunction};
use steadfast_state::entry::request::BatchExecutionContext;
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::keyspace::Keyspace;

/// Lua code that goes before a library's code, and collects the functions that the library registers.
const REGISTER_PRELUDE: &str = "local _registered = {} rawset(_G, 'server', redis) \
    rawset(redis, 'register_function', function(it, callback) \
        if type(it) ~= 'table' then it = { function_name = it, callback = callback } end \
        if type(it.callback) ~= 'function' then error('redis.register_function wants a callback', 2) end \
        _registered[#_registered + 1] = it \
    end); (function()";
/// Lua code that refuses a malformed registration in Redis's words. Only the load that lists the functions needs it.
const CHECK_REGISTRATIONS: &str = " do local register = redis.register_function \
    rawset(redis, 'register_function', function(it, callback) \
    local function need(holds, why) if not holds then error(why, 3) end end \
    local to = ' to redis.register_function must be a ' \
    need(it ~= nil or callback ~= nil, 'wrong number of arguments to redis.register_function') \
    if type(it) ~= 'table' then \
    need(callback ~= nil, 'calling redis.register_function with a single argument is only applicable to Lua table') \
    need(type(it) == 'string', 'first argument' .. to .. 'string') \
    need(type(callback) == 'function', 'second argument' .. to .. 'function') \
    else \
    need(it.function_name, 'redis.register_function must get a function name argument') \
    need(type(it.function_name) == 'string', 'function_name argument given' .. to .. 'string') \
    need(it.callback, 'redis.register_function must get a callback argument') \
    need(type(it.callback) == 'function', 'callback argument given' .. to .. 'function') \
    need(type(it.description or '') == 'string', 'description argument given' .. to .. 'string') \
    need(type(it.flags or {}) == 'table', 'flags argument' .. to .. 'table representing function flags') \
    for _, flag in ipairs(it.flags or {}) do need(type(flag) == 'string', 'unknown flag given') end \
    end register(it, callback) end) end";

const LOAD_TIMEOUT: &str = "FUNCTION LOAD timeout: the code outside the library's functions must end at once";

const LIST_FUNCTIONS: &str = "local all = {} for at, it in ipairs(_registered) do \
    all[at] = { it.function_name or '', it.description or '', unpack(it.flags or {}) } end return all";
/// What follows a library's code.
const LOAD_END: &str = "\nend)() rawset(redis, 'register_function', nil) ";
/// What follows the function's name in the script that calls it. Idempotency records know that script by its hash, and
/// outlast upgrades, so no part of it may change.
const CALL_END: &str = "' then return it.callback(KEYS, ARGV) end end \
    error('the library did not register this function again', 0)";
const FLAGS: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// Runs a library's code without access to keys, and returns the library's name and the functions that it registers.
pub fn load_library(code: &Bytes) -> Result<(String, FunctionLibrary), Failure> {
    let (first_line, body) = split_first_line(code);
    let first_line = String::from_utf8_lossy(first_line);
    let name = parse_library_name(&first_line)?;
    redis_rules::check_syntax(body)?;

    let text = &[REGISTER_PRELUDE, CHECK_REGISTRATIONS].concat();
    let text = &Bytes::from([text.as_bytes(), body, LOAD_END.as_bytes(), LIST_FUNCTIONS.as_bytes()].concat());
    let script = ScriptInvocation {
        text,
        is_hash: false,
        is_read_only: true,
        db: Database::ZERO,
        keys: &[],
        args: &[],
        operation: None,
    };
    let (listed, _) = super::run_script(&script, stage_for_load());
    let is_timeout = |why: &Failure| why.kind() == FailureKind::ScriptTimeout;
    let listed = listed.map_err(|why| if is_timeout(&why) { LOAD_TIMEOUT.into() } else { why })?;
    let listed = if let RedisReply::List(listed) = listed { listed } else { Vec::new() };
    if listed.is_empty() {
        // The code may have been meant as a function's, in which case Redis's error says more.
        check_loads_in_redis(code)?;
        return Err("No functions registered".into());
    }
    if limits::LIBRARY_FUNCTIONS_MAX < listed.len() {
        return Err("Too many functions registered".into());
    }
    let functions: Vec<_> = listed.iter().map(parse_function_metadata).collect::<Result<_, _>>()?;
    let is_repeated = |at: usize| functions[..at].iter().any(|it| it.name.eq_ignore_ascii_case(&functions[at].name));
    if (0..functions.len()).any(is_repeated) {
        return Err("Function already exists in the library".into());
    }
    let code = Value::try_from(Bytes::copy_from_slice(code)).or(Err("the library is too long"))?;
    Ok((name.to_owned(), FunctionLibrary { code, functions }))
}

/// Checks that Redis, whose rules are stricter, would load a library that [`load_library`] has accepted.
pub fn check_loads_in_redis(code: &[u8]) -> Result<(), Failure> {
    redis_rules::load(split_first_line(code).1)
}

/// Returns the name in a library's first line, `#!lua name=NAME`.
fn parse_library_name(first_line: &str) -> Result<&str, Failure> {
    let mut words = first_line.split_whitespace();
    let engine = words.next().and_then(|it| it.strip_prefix("#!")).ok_or("Missing library metadata")?;
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(format!("Engine '{}' not found", truncate_for_error(engine.as_bytes())).into());
    }
    let mut name = None;
    for word in words {
        let unknown = || format!("Invalid metadata value given: {}", truncate_for_error(word.as_bytes()));
        if name.replace(word.strip_prefix("name=").ok_or_else(unknown)?).is_some() {
            return Err("Invalid metadata value, name argument was given multiple times".into());
        }
    }
    let name = name.ok_or("Library name was not given")?;
    let name = ['"', '\''].into_iter().find_map(|quote| name.strip_prefix(quote)?.strip_suffix(quote)).unwrap_or(name);
    check_name(name).map(|()| name)
}

/// Returns the script that calls a function of a library.
pub fn build_call_script(library: &FunctionLibrary, function: &LibraryFunction) -> Bytes {
    let call = format!("for _, it in ipairs(_registered) do if it.function_name == '{}{CALL_END}", function.name);
    wrap_library_code(library.code.as_bytes(), &call)
}

/// Returns the function's name, if the call is an `FCALL` that has been given [its script](build_call_script).
pub fn called_function(call: &RedisCall) -> Option<Bytes> {
    let script = call.args.first().filter(|_| call.name().starts_with("FCALL"))?;
    script.strip_suffix(CALL_END.as_bytes())?.rsplit(|byte| *byte == b'\'').next().map(Bytes::copy_from_slice)
}

/// Returns what takes the place of a missing function's script. It names the function, and is no valid Lua.
pub fn build_stand_in_script(name: &[u8]) -> Bytes {
    [&b"'"[..], name, CALL_END.as_bytes()].concat().into()
}

/// Whether the call is an `FCALL` with a [stand-in](build_stand_in_script).
pub fn is_stand_in(call: &RedisCall) -> bool {
    call.args.first().is_some_and(|script| script.starts_with(b"'")) && called_function(call).is_some()
}

/// If `text` is a library's script, returns it with a call of the chunk's argument where the load ends. That is no part
/// of the script itself, because a leader of an earlier release passes no argument.
pub(crate) fn with_call_after_load(text: &[u8]) -> Option<Vec<u8>> {
    if !text.starts_with(REGISTER_PRELUDE.as_bytes()) {
        return None;
    }
    let (load, rest) = text.split_at(memchr::memmem::rfind(text, LOAD_END.as_bytes())? + LOAD_END.len());
    Some([load, b";(...)() ", rest].concat())
}

/// Returns what a library's code runs on: no keys, and no rights.
pub(crate) fn stage_for_load() -> ScriptScratchKeyspace {
    let no_rights = BatchExecutionContext { script_rights: Some(UserRights::default().into()), ..Default::default() };
    ScriptScratchKeyspace::new(Keyspace::default(), &no_rights)
}

fn wrap_library_code(code: &[u8], then: &str) -> Bytes {
    [REGISTER_PRELUDE.as_bytes(), split_first_line(code).1, LOAD_END.as_bytes(), then.as_bytes()].concat().into()
}

/// Returns the first line, and the rest from its line break on.
fn split_first_line(code: &[u8]) -> (&[u8], &[u8]) {
    code.split_at(code.iter().position(|byte| *byte == b'\n').unwrap_or(code.len()))
}

fn parse_function_metadata(listed: &RedisReply) -> Result<LibraryFunction, Failure> {
    let text = |part: &RedisReply| match part {
        RedisReply::Bytes(it) if it.len() <= limits::TEXT_BYTES_MAX => String::from_utf8(it.to_vec()).ok(),
        _ => None,
    };
    let texts: Option<Vec<_>> = match listed {
        RedisReply::List(parts) => parts.iter().map(text).collect(),
        _ => None,
    };
    let Some([name, description, flags @ ..]) = texts.as_deref() else {
        return Err("name, description and flags of a function are texts of up to 1 KiB".into());
    };
    check_name(name)?;
    if FLAGS.len() < flags.len() || !flags.iter().all(|flag| FLAGS.contains(&flag.as_str())) {
        return Err("unknown flag given".into());
    }
    Ok(LibraryFunction { name: name.clone(), description: description.clone(), flags: flags.to_vec() })
}

/// Names are interpolated into scripts, so they must contain nothing that Lua reads as code.
fn check_name(name: &str) -> Result<(), Failure> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_plain && (1..=limits::TEXT_BYTES_MAX).contains(&name.len()) {
        return Ok(());
    }
    Err("Function and Library names can only contain letters, numbers, or underscores(_) and must be at least one \
         character long"
        .into())
}

mod redis_rules;
#[cfg(test)]
mod tests;
