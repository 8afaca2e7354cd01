//! Runs client scripts: Lua 5.1 with Redis's libraries.
//!
//! ```text
//!   run(script, stage)     one interpreter per thread, which caches compiled scripts
//!     prelude.lua          the globals of a script, new for each run
//!     value                replies <--> Lua
//!     json, msgpack        cjson, cmsgpack
//!     struct_pack          struct
//!     bits                 bit
//!     pattern              string.find and similar
//! ```
//!
//! Only leaders run scripts, before their effects are logged ([`steadfast_state::machine::effects`]). So Lua need not
//! be deterministic across replicas: not in the order of `pairs`, when memory runs out, or when the time limit hits.
//!
//! # Invariants
//!
//! 1. No state carries over between scripts, or between calls of a [library]'s functions.
//! 2. A script ends within its [time limit](ScriptLimits) or when it is killed, or soon after, whatever it catches.
//! 3. A script that exceeds any [`limit`] fails, whatever it catches.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "what other types Lua may get would mean as little to Redis as functions do"
)]

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Error, Function, HookTriggers, Lua, LuaOptions, MultiValue, StdLib, Table, Value, VmState};
use sha1::{Digest, Sha1};
use steadfast_codec::limits::ScriptLimits;
use steadfast_state::commands::script::{ScriptInvocation, ScriptScratchKeyspace};
use steadfast_state::context::SeededRng;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::limit;
use steadfast_state::limit::{KILLED, NEEDS_FULL_RUN, NO_SCRIPT};

pub use self::time::{CpuTimeBudget, ScriptInterrupt};

mod bits;
mod json;
pub mod library;
mod msgpack;
mod pattern;
mod struct_pack;
mod time;
mod value;

#[cfg(test)]
mod tests;

/// A script's name in errors.
const SCRIPT_NAME: &str = "@user_script";
/// Lua's out-of-memory message.
const NO_MEMORY: &str = "not enough memory";
/// Most native stack frames between an error and the script.
const NATIVE_FRAMES_MAX: usize = 8;
/// Lua instructions between checks of a script's time limit and growth.
const INSTRUCTIONS_PER_CHECK: u32 = 200;
/// What a script may take however large the process is. It needs room in the process for each further step of this size.
pub const GROWTH_STEP_BYTES: usize = 4 << 20;
/// Longest line that a script writes into the log, as in Redis.
const LOGGED_BYTES_MAX: usize = 1_024;
/// The memory that a script's argument takes in Lua besides its bytes.
const LUA_ARG_BYTES: usize = 48;
/// Compiled scripts cached per interpreter.
const COMPILED_SCRIPTS_MAX: usize = 500;
/// The memory in which a script is compiled.
const COMPILING_BYTES_MAX: usize = ScriptLimits::LOWEST.bytes_max;
/// An interpreter is replaced if it keeps more memory than this between scripts.
const KEPT_BYTES_MAX: usize = 16 << 20;
/// If a script leaves more garbage than this, it is collected at once: the thread may run no other script for long.
const GARBAGE_BYTES_MAX: usize = 1 << 20;
/// The seed of `math.random` while a library's code runs.
const LOAD_SEED: u64 = 0;

thread_local! {
    static INTERPRETER: RefCell<Option<LuaInterpreter>> = const { RefCell::new(None) };
}

/// Runs a script on the scratch keyspace `stage`, and returns the result and that keyspace.
pub fn run_script(
    script: &ScriptInvocation<'_>,
    stage: ScriptScratchKeyspace,
) -> (Result<RedisReply, Failure>, ScriptScratchKeyspace) {
    run_interruptible_script(script, stage, None)
}

/// Like [`run_script`], and ends the script once `interrupt` says so.
pub fn run_interruptible_script(
    script: &ScriptInvocation<'_>,
    mut stage: ScriptScratchKeyspace,
    interrupt: Option<Arc<ScriptInterrupt>>,
) -> (Result<RedisReply, Failure>, ScriptScratchKeyspace) {
    if script.is_hash {
        return (Err(NO_SCRIPT), stage);
    }
    if let Some(call) = script.operation {
        return (stage.run_nondeterministic(call), stage);
    }
    if stage.has_brief_time_limit() && stage.script_limits().brief_time_max.is_zero() {
        return (Err(NEEDS_FULL_RUN), stage);
    }
    INTERPRETER.with_borrow_mut(|kept| {
        let interpreter = kept.get_or_insert_with(|| LuaInterpreter::new().expect("Lua starts"));
        interpreter.running.interrupt.replace(interrupt);
        let bytes_before = interpreter.lua.used_memory();
        let ran = interpreter.run_script(script, stage);
        interpreter.running.interrupt.take();
        if interpreter.is_memory_high_after_gc(bytes_before) {
            *kept = None;
        }
        ran
    })
}

fn timeout_error(limits: ScriptLimits) -> Failure {
    let time_ms = limits.time_max.as_millis();
    let why =
        format!("the script ran for more than {time_ms} ms (script_timeout_ms) and was ended; nothing was changed");
    Failure::new(FailureKind::ScriptTimeout, why)
}

/// Returns the SHA-1 that identifies a script.
pub fn sha1_hex(text: &[u8]) -> String {
    let [head @ .., a, b, c, d]: [u8; 20] = Sha1::digest(text).into();
    format!("{:032x}{:08x}", u128::from_be_bytes(head), u32::from_be_bytes([a, b, c, d]))
}

pub fn check_syntax(text: &[u8]) -> Result<(), Failure> {
    let read = Lua::new_with(StdLib::NONE, LuaOptions::default())
        .and_then(|lua| lua.set_memory_limit(COMPILING_BYTES_MAX).map(|_| lua))
        .map_err(|error| Failure::from(error.to_string()))?;
    compile_with_read_only_flag(&read, text).map(drop)
}

/// State shared by the functions that scripts call.
#[derive(Debug)]
struct ScriptRunState {
    stage: RefCell<ScriptScratchKeyspace>,
    /// The limits of `stage`, which is borrowed during a Redis call.
    limits: Cell<ScriptLimits>,
    budget: Cell<CpuTimeBudget>,
    /// The memory that Lua may have in use before the process is measured again.
    granted_bytes: Cell<usize>,
    interrupt: RefCell<Option<Arc<ScriptInterrupt>>>,
    /// Whether the script's time is up, or it was killed.
    is_timed_out: Cell<bool>,
    /// The error of the first limit that the script exceeded, other than its time limit.
    limit_error: RefCell<Option<Failure>>,
    /// The failure of the Redis call that ended the script, if uncaught. Unlike other errors it keeps its kind.
    failed_call: RefCell<Option<Failure>>,
    /// The source and line of the error that ended the script.
    error_location: RefCell<Option<(String, usize)>>,
    /// Whether replies use RESP3 types.
    is_resp3: Cell<bool>,
    /// Whether a [library]'s code is running, and not yet its function.
    is_loading: Cell<bool>,
    rng: Cell<SeededRng>,
    /// What replaces `rng` after a library's load, unless that has chosen a seed.
    rng_after_load: Cell<Option<SeededRng>>,
    json: Cell<json::JsonSettings>,
}

impl ScriptRunState {
    fn begin_script(&self, stage: ScriptScratchKeyspace, is_library: bool) {
        self.is_loading.set(is_library);
        self.rng.set(SeededRng::new(if is_library { LOAD_SEED } else { stage.seed() }));
        self.rng_after_load.set(is_library.then(|| SeededRng::new(stage.seed())));
        let limits = stage.script_limits();
        let time = if stage.has_brief_time_limit() { limits.brief_time_max } else { limits.time_max };
        self.limits.set(limits);
        self.stage.replace(stage);
        self.is_timed_out.set(false);
        self.limit_error.take();
        self.failed_call.take();
        self.is_resp3.set(false);
        self.json.take();
        self.budget.set(CpuTimeBudget::new(time));
    }

    fn end_load(&self) {
        self.is_loading.set(false);
        if let Some(rng) = self.rng_after_load.take() {
            self.rng.set(rng);
        }
    }

    /// Returns the stage that refuses `command`, if a library's load is running and may not use it.
    fn refusing_stage(&self, command: &[Bytes]) -> Option<ScriptScratchKeyspace> {
        self.is_loading.get().then(library::stage_for_load).filter(|stage| stage.is_permitted(command) == Ok(false))
    }

    /// Notes that the script must fail with the error `why`, unless it has exceeded another limit before.
    fn set_limit_error(&self, why: Failure) {
        self.limit_error.borrow_mut().get_or_insert(why);
    }

    /// Notes that the script ran out of memory, if the error `why` says so. Lua 5.1 tells that only by the message.
    fn set_limit_error_if_oom(&self, why: &Value) {
        let is_memory = match why {
            Value::String(text) => *text == NO_MEMORY,
            Value::Error(error) => error_message(error) == NO_MEMORY,
            _ => false,
        };
        if is_memory {
            self.set_limit_error(Failure::limit_exceeded(NO_MEMORY));
        }
    }

    /// Whether the script must not catch the error `why`.
    fn is_timeout_or_limit_error(&self, why: &Value) -> bool {
        self.set_limit_error_if_oom(why);
        self.is_timed_out.get() || self.limit_error.borrow().is_some()
    }

    /// Aborts the script if its time is up, or if `bytes` allocated outside Lua exceed its memory limit.
    fn check_limits(&self, bytes: usize) -> mlua::Result<()> {
        if self.limits.get().bytes_max < bytes {
            return Err(Error::MemoryError(NO_MEMORY.to_owned()));
        }
        let mut budget = self.budget.get();
        if budget.is_exhausted() || self.interrupt.borrow().as_ref().is_some_and(|it| it.is_raised()) {
            self.is_timed_out.set(true);
            return Err(Error::runtime("time is up"));
        }
        self.budget.set(budget);
        Ok(())
    }

    /// Aborts the script if the `bytes` copied from a call's arguments exceed what Lua holds by more than its memory
    /// limit. Only a string that is passed many times can do that.
    fn check_copies(&self, lua: &Lua, bytes: usize) -> mlua::Result<()> {
        let excess_bytes = bytes.saturating_sub(self.limits.get().bytes_max);
        if 0 < excess_bytes && lua.used_memory() < excess_bytes {
            return Err(Error::MemoryError(NO_MEMORY.to_owned()));
        }
        Ok(())
    }

    /// Aborts a growing script if other work has taken the memory that was free when it began.
    fn check_growth(&self, used_bytes: usize) -> mlua::Result<()> {
        if self.granted_bytes.get() < used_bytes {
            self.granted_bytes.set(used_bytes + GROWTH_STEP_BYTES);
            if !self.stage.borrow().process_has_room_for(GROWTH_STEP_BYTES as u64) {
                self.set_limit_error(Failure::limit_exceeded(NO_MEMORY));
                return Err(Error::MemoryError(NO_MEMORY.to_owned()));
            }
        }
        Ok(())
    }

    /// Returns the failure of a script that was interrupted.
    fn interruption(&self) -> Failure {
        match () {
            () if self.interrupt.borrow().as_ref().is_some_and(|it| it.is_killed()) => KILLED,
            () if self.stage.borrow().has_brief_time_limit() => NEEDS_FULL_RUN,
            () => timeout_error(self.limits.get()),
        }
    }
}

#[derive(Debug)]
struct LuaInterpreter {
    lua: Lua,
    running: Rc<ScriptRunState>,
    /// Runs a compiled script.
    enter: Function,
    /// Scripts by the hash of their text.
    compiled: BTreeMap<u64, CompiledScript>,
}

#[derive(Debug)]
struct CompiledScript {
    text: Bytes,
    chunk: Function,
    is_library: bool,
    is_read_only: bool,
}

impl LuaInterpreter {
    fn new() -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::default())?;
        let running = Rc::new(ScriptRunState {
            stage: RefCell::default(),
            limits: Cell::default(),
            budget: Cell::new(CpuTimeBudget::new(Duration::ZERO)),
            granted_bytes: Cell::new(usize::MAX),
            interrupt: RefCell::default(),
            is_timed_out: Cell::new(false),
            limit_error: RefCell::default(),
            failed_call: RefCell::default(),
            error_location: RefCell::default(),
            is_resp3: Cell::new(false),
            is_loading: Cell::new(false),
            rng: Cell::new(SeededRng::new(0)),
            rng_after_load: Cell::new(None),
            json: Cell::default(),
        });
        let native = create_prelude_helpers_table(&lua, &running)?;
        native.set("cjson", json::create_cjson_library(&lua, &running)?)?;
        native.set("cmsgpack", msgpack::create_cmsgpack_library(&lua, &running)?)?;
        native.set("struct", struct_pack::create_struct_library(&lua, &running)?)?;
        native.set("bit", bits::create_bit_library(&lua)?)?;
        pattern::register_pattern_natives(&native, &lua, &running)?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name("=prelude");
        let enter = prelude.call(native)?;
        let watch = Rc::clone(&running);
        let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK);
        lua.set_global_hook(triggers, move |lua, _| {
            watch.check_growth(lua.used_memory())?;
            watch.check_limits(0).map(|()| VmState::Continue)
        })?;
        lua.set_memory_limit(COMPILING_BYTES_MAX)?;
        Ok(Self { lua, running, enter, compiled: BTreeMap::new() })
    }

    /// Collects what a script has left beyond `bytes_before`, if that is much. Returns whether so much remains that a new
    /// interpreter is better.
    fn is_memory_high_after_gc(&self, bytes_before: usize) -> bool {
        KEPT_BYTES_MAX.min(bytes_before + GARBAGE_BYTES_MAX) < self.lua.used_memory()
            && (self.lua.gc_collect().is_err() || KEPT_BYTES_MAX < self.lua.used_memory())
    }

    fn run_script(
        &mut self,
        script: &ScriptInvocation<'_>,
        mut stage: ScriptScratchKeyspace,
    ) -> (Result<RedisReply, Failure>, ScriptScratchKeyspace) {
        let (chunk, is_library, only_reads) = match self.get_or_compile(script.text) {
            Ok(ready) => (ready.chunk.clone(), ready.is_library, ready.is_read_only),
            Err(why) => return (Err(why), stage),
        };
        if only_reads {
            stage.set_read_only();
        }
        self.running.begin_script(stage, is_library);
        let result = self.call_script(script, &chunk, is_library);
        let result = self.running.limit_error.take().map_or(result, Err);
        let place = self.running.error_location.take().filter(|_| !self.running.is_timed_out.get());
        let result = result.map_err(|why| match place {
            Some((source, line)) => {
                why.with_suffix(&format!(" script: {}, on {source}:{line}.", sha1_hex(script.text)))
            }
            None => why,
        });
        (result, self.running.stage.take())
    }

    fn call_script(
        &self,
        script: &ScriptInvocation<'_>,
        chunk: &Function,
        is_library: bool,
    ) -> Result<RedisReply, Failure> {
        // The arguments do not count, nor does one copy of them: they may be as large as the limit.
        let input_bytes: usize = script.keys.iter().chain(script.args).map(|arg| LUA_ARG_BYTES + arg.len()).sum();
        // Nor does what earlier scripts have left.
        let uncounted_bytes = self.lua.used_memory() + 2 * input_bytes;
        self.running.granted_bytes.set(uncounted_bytes + GROWTH_STEP_BYTES);
        let limited = self.lua.set_memory_limit(uncounted_bytes + self.running.limits.get().bytes_max);
        limited.map_err(|error| error.to_string())?;
        // One at a time: mlua can hold only a few thousand references at once.
        let list = |words: &[Bytes]| {
            let list = self.lua.create_table_with_capacity(words.len(), 0)?;
            for (place, arg) in (1..).zip(words) {
                list.raw_seti(place, self.lua.create_string(arg)?)?;
            }
            Ok(list)
        };
        let ran = list(script.keys).and_then(|keys| Ok((keys, list(script.args)?)));
        let ran = ran.and_then(|(keys, args)| self.enter.call::<(bool, Value)>((chunk, keys, args, is_library)));
        let ran = ran.map(|(ended, value)| (ended, ended.then(|| value::lua_to_reply(&value, &self.running)), value));
        match ran {
            _ if self.running.is_timed_out.get() => Err(self.running.interruption()),
            Ok((_, Some(reply), _)) => reply,
            Ok((_, None, why)) => {
                // Lua calls no error handler for that one.
                self.running.set_limit_error_if_oom(&why);
                let text = why.as_string().map(mlua::LuaString::to_string_lossy).unwrap_or_default();
                Err(self.running.failed_call.take().unwrap_or_else(|| Failure::new(FailureKind::Raised, text)))
            }
            Err(error) => {
                let (hash, why) = (sha1_hex(script.text), error_message(&error));
                self.running.set_limit_error_if_oom(&Value::Error(error.into()));
                Err(format!("Error running script {hash}: {why}; nothing was changed").into())
            }
        }
    }

    fn get_or_compile(&mut self, text: &Bytes) -> Result<&CompiledScript, Failure> {
        let hash = xxhash_rust::xxh3::xxh3_64(text);
        if self.compiled.get(&hash).is_none_or(|ready| ready.text != text) {
            let of_library = library::with_call_after_load(text);
            let (chunk, is_read_only) = compile_with_read_only_flag(&self.lua, of_library.as_deref().unwrap_or(text))?;
            if COMPILED_SCRIPTS_MAX <= self.compiled.len() {
                self.compiled.clear();
            }
            let text = Bytes::copy_from_slice(text);
            self.compiled.insert(hash, CompiledScript { text, chunk, is_library: of_library.is_some(), is_read_only });
        }
        Ok(&self.compiled[&hash])
    }
}

/// Compiles a script. Also returns whether the script declares that it does not write.
fn compile_with_read_only_flag(lua: &Lua, text: &[u8]) -> Result<(Function, bool), Failure> {
    let (text, only_reads) = split_body_and_no_writes_flag(text)?;
    let chunk = lua.load(text).set_name(SCRIPT_NAME).set_mode(ChunkMode::Text).into_function();
    let chunk = chunk
        .map_err(|error| Failure::from(format!("Error compiling script (new function): {}", error_message(&error))))?;
    Ok((chunk, only_reads))
}

/// Whether a script's first line forbids it to write.
pub fn declares_no_writes(text: &[u8]) -> bool {
    matches!(split_body_and_no_writes_flag(text), Ok((_, true)))
}

/// Returns a script's body, and whether a first line like `#!lua flags=no-writes` forbids writes. The body keeps that
/// line empty, to preserve the line numbers.
fn split_body_and_no_writes_flag(text: &[u8]) -> Result<(&[u8], bool), Failure> {
    if !text.starts_with(b"#!") {
        return Ok((text, false));
    }
    let end = text.iter().position(|byte| *byte == b'\n').ok_or("Invalid script shebang")?;
    let line = String::from_utf8_lossy(&text[..end]);
    let mut args = line.split_whitespace();
    let engine = args.next().unwrap_or_default();
    if engine != "#!lua" {
        return Err(format!("Unexpected engine in script shebang: {engine}").into());
    }
    let mut only_reads = false;
    for arg in args {
        let Some(flags) = arg.strip_prefix("flags=") else {
            return Err(format!("Unknown lua shebang option: {arg}").into());
        };
        for flag in flags.split(',').filter(|flag| !flag.is_empty()) {
            match flag {
                "no-writes" => only_reads = true,
                "allow-oom" | "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                _ => {
                    let why = format!("Unexpected flag in script shebang: {flag}");
                    return Err(why.into());
                }
            }
        }
    }
    Ok((&text[end..], only_reads))
}

/// Returns the native functions that the prelude, the Lua code that sets up an interpreter, builds upon.
fn create_prelude_helpers_table(lua: &Lua, running: &Rc<ScriptRunState>) -> mlua::Result<Table> {
    let native = lua.create_table()?;
    native.set("redis", create_redis_table(lua, running)?)?;
    native.set("text", lua.create_function(|lua, why: Value| normalize_pcall_error(lua, why))?)?;
    let watch = Rc::clone(running);
    native.set("failed", lua.create_function(move |lua, why| format_script_error(lua, &watch, &why))?)?;
    let watch = Rc::clone(running);
    native.set("is_fatal", lua.create_function(move |_, why: Value| Ok(watch.is_timeout_or_limit_error(&why)))?)?;
    let load = |lua: &Lua, (text, name): (mlua::LuaString, mlua::LuaString)| {
        let (text, name) = (text.as_bytes().to_vec(), name.to_string_lossy());
        let chunk = lua.load(text).set_name(name).set_mode(ChunkMode::Text);
        Ok(match chunk.into_function() {
            Ok(chunk) => (Some(chunk), None),
            Err(error) => (None, Some(error_message(&error))),
        })
    };
    native.set("load", lua.create_function(load)?)?;
    let loaded = Rc::clone(running);
    let end_load = move |_: &Lua, (): ()| {
        loaded.end_load();
        Ok(())
    };
    native.set("end_load", lua.create_function(end_load)?)?;
    let (drawn, seeded) = (Rc::clone(running), Rc::clone(running));
    native.set("random", lua.create_function(move |lua, bounds| math_random(lua, &drawn, &bounds))?)?;
    let seed = move |_: &Lua, seed: f64| {
        seeded.rng.set(SeededRng::new(seed.to_bits()));
        seeded.rng_after_load.take();
        Ok(())
    };
    native.set("randomseed", lua.create_function(seed)?)?;
    native.set("clock", lua.create_function(|_, (): ()| Ok(time::thread_cpu_time().as_secs_f64()))?)?;
    Ok(native)
}

/// Returns the part of the table `redis` that needs more than Lua.
fn create_redis_table(lua: &Lua, running: &Rc<ScriptRunState>) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    for (name, raises) in [("call", true), ("pcall", false)] {
        let running = Rc::clone(running);
        let call = move |lua: &Lua, args: MultiValue| {
            running.check_limits(0)?;
            let output = execute_redis_call(lua, &running, &args)?;
            let is_fatal = limit::as_limit_failure(&output).map(|why| running.set_limit_error(why.clone())).is_some();
            match output {
                RedisReply::Failed(why) if raises || is_fatal => Err(Error::external(why)),
                output => value::reply_to_lua(lua, &output, &running),
            }
        };
        redis.set(name, lua.create_function(call)?)?;
    }
    let watch = Rc::clone(running);
    let sha1hex = move |_: &Lua, args: MultiValue| {
        watch.check_limits(0)?;
        match args.iter().collect::<Vec<_>>()[..] {
            [arg] => Ok(sha1_hex(&value::to_arg_bytes(arg).unwrap_or_default())),
            _ => Err(Error::external(Failure::from("wrong number of arguments"))),
        }
    };
    redis.set("sha1hex", lua.create_function(sha1hex)?)?;
    let asked = Rc::clone(running);
    let allows = move |lua: &Lua, args: MultiValue| {
        let args = value::to_command_args(lua, &asked, &args)?;
        let is_permitted = asked.stage.borrow().is_permitted(&args).map_err(Error::external)?;
        Ok(is_permitted && asked.refusing_stage(&args).is_none())
    };
    redis.set("acl_check_cmd", lua.create_function(allows)?)?;
    let logging = Rc::clone(running);
    redis.set("log", lua.create_function(move |lua, args: MultiValue| redis_log(lua, &logging, &args))?)?;
    let running = Rc::clone(running);
    let setresp = move |_: &Lua, version: Value| match value::as_number(&version) {
        Some(version) if version == 2.0 || version == 3.0 => {
            running.is_resp3.set(version == 3.0);
            Ok(())
        }
        _ => Err(Error::external(Failure::from("RESP version must be 2 or 3."))),
    };
    redis.set("setresp", lua.create_function(setresp)?)?;
    redis.set("REDIS_VERSION", steadfast_state::commands::REDIS_VERSION)?;
    redis.set("REDIS_VERSION_NUM", steadfast_state::commands::REDIS_VERSION_NUMBER)?;
    Ok(redis)
}

fn execute_redis_call(lua: &Lua, running: &ScriptRunState, values: &MultiValue) -> mlua::Result<RedisReply> {
    let failed = |why| Ok(RedisReply::Failed(Failure::from(why)));
    let mut args = value::to_command_args(lua, running, values)?;
    if args.len() < values.len() {
        return failed("Lua redis lib command arguments must be strings or integers");
    }
    if args.is_empty() {
        return failed("Please specify at least one argument for this redis lib call");
    }
    let refusing = running.refusing_stage(&args);
    let name = args.remove(0);
    Ok(match refusing {
        Some(mut stage) => stage.redis_call(&name, args),
        None => running.stage.borrow_mut().redis_call(&name, args),
    })
}

/// Writes a line into the node's log.
fn redis_log(lua: &Lua, running: &ScriptRunState, values: &MultiValue) -> mlua::Result<()> {
    let refuse = |why| Err(Error::external(Failure::from(why)));
    let mut args = values.iter();
    let (Some(level), 1..) = (args.next(), args.len()) else {
        return refuse("redis.log() requires two arguments or more.");
    };
    let Some(level) = value::as_number(level) else {
        return refuse("First argument must be a number (log level).");
    };
    let words = value::to_command_args(lua, running, values)?;
    let text: Vec<u8> = words[1..].join(&b' ');
    let text = text[..text.len().min(LOGGED_BYTES_MAX)].escape_ascii().to_string();
    match level {
        0.0..2.0 => tracing::debug!(text, "a script says"),
        2.0..3.0 => tracing::info!(text, "a script says"),
        3.0 => tracing::warn!(text, "a script says"),
        _ => return refuse("Invalid debug level."),
    }
    Ok(())
}

fn math_random(lua: &Lua, running: &ScriptRunState, bounds: &MultiValue) -> mlua::Result<f64> {
    let mut rng = running.rng.get();
    let drawn = (rng.next_u64() >> 11) as f64 / (1_u64 << 53) as f64;
    running.rng.set(rng);
    // Lua's functions take a string of digits for a number, and `ARGV` has only strings.
    let bounds = bounds.iter().map(|it| Ok(lua.coerce_number(it.clone())?.map(f64::trunc)));
    let bounds = bounds.collect::<mlua::Result<Vec<_>>>()?;
    let (first, last) = match bounds[..] {
        [] => return Ok(drawn),
        [Some(last)] => (1.0, last),
        [Some(first), Some(last)] => (first, last),
        _ => return Err(error_with_location(lua, "wrong arguments to 'random'")),
    };
    if last < first {
        return Err(error_with_location(lua, "bad argument to 'random' (interval is empty)"));
    }
    Ok((drawn * (last - first + 1.0)).floor() + first)
}

/// Builds an error with the script's location, as Lua does.
fn error_with_location(lua: &Lua, why: &str) -> Error {
    let place = current_script_source_and_line(lua).map(|(source, line)| format!("{}:{line}: ", &source[1..]));
    Error::runtime(format!("{}{why}", place.unwrap_or_default()))
}

/// Returns the running script's source and line, whatever it has called.
fn current_script_source_and_line(lua: &Lua) -> Option<(String, usize)> {
    (1..=NATIVE_FRAMES_MAX).find_map(|level| {
        let place = lua.inspect_stack(level, |debug| {
            let source = debug.source().source.map(std::borrow::Cow::into_owned);
            source.filter(|source| source.starts_with('@')).zip(debug.current_line())
        });
        place.flatten()
    })
}

/// Returns an error's message, without added context.
fn error_message(error: &Error) -> String {
    match error {
        Error::CallbackError { cause, .. } => error_message(cause),
        Error::SyntaxError { message: text, .. } | Error::RuntimeError(text) => text.clone(),
        Error::MemoryError(_) => NO_MEMORY.to_owned(),
        error => error.to_string(),
    }
}

/// Returns what a script's `pcall` catches: the text of the error `why` if it has one, else `why` itself.
fn normalize_pcall_error(lua: &Lua, why: Value) -> mlua::Result<Value> {
    match &why {
        Value::Error(error) => Ok(Value::String(lua.create_string(error_message(error))?)),
        Value::Table(table) => {
            let text: Value = table.raw_get("err")?;
            Ok(if text.is_string() { text } else { why })
        }
        Value::String(text) => {
            let text = text.as_bytes();
            Ok(Value::String(lua.create_string(strip_prelude_location(&text))?))
        }
        _ => Ok(why),
    }
}

/// Strips from an error a location in the prelude, the Lua code that sets up an interpreter. A function passed to
/// `pcall` is called from the prelude, but in Redis from C, which has no location.
fn strip_prelude_location(text: &[u8]) -> &[u8] {
    let Some(place) = text.strip_prefix(b"prelude:") else { return text };
    let digits = place.iter().take_while(|byte| byte.is_ascii_digit()).count();
    place[digits..].strip_prefix(b": ").unwrap_or(text)
}

/// Handles the error that ends a script: notes where it was raised, and returns its text.
fn format_script_error(lua: &Lua, running: &ScriptRunState, why: &Value) -> mlua::Result<mlua::LuaString> {
    running.set_limit_error_if_oom(why);
    let err = |table: &Table| table.raw_get::<Option<mlua::LuaString>>("err").ok().flatten();
    let failure = match why {
        Value::Table(table) => {
            let raised = |text: mlua::LuaString| Failure::new(FailureKind::Raised, text.to_string_lossy());
            err(table).map_or_else(|| "execution failure".into(), raised)
        }
        Value::Error(error) => {
            running.failed_call.replace(as_failure(error).cloned());
            as_failure(error).cloned().unwrap_or_else(|| error_message(error).into())
        }
        Value::String(text) => match strip_prelude_location(&text.as_bytes()) {
            rest if rest.len() == text.as_bytes().len() => text.to_string_lossy().into(),
            // A function of Lua's own blames its caller, which wraps it.
            rest => error_message(&error_with_location(lua, &String::from_utf8_lossy(rest))).into(),
        },
        other => other.to_string()?.into(),
    };
    let text = lua.create_string(failure.to_string())?;
    running.error_location.replace(current_script_source_and_line(lua));
    Ok(text)
}

fn as_failure(error: &Error) -> Option<&Failure> {
    match error {
        Error::CallbackError { cause, .. } => as_failure(cause),
        error => error.downcast_ref(),
    }
}
