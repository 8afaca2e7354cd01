//! Runs client scripts: Lua 5.1 with Redis's libraries.
//!
//! ```text
//!   run(script, stage)     one interpreter per thread, which caches compiled scripts
//!     prelude.lua          the globals of a script, new for each run
//!     value                replies <--> Lua
//!     json, pack, layout   cjson, cmsgpack, struct
//!     bits                 bit
//!     pattern              string.find and similar
//! ```
//!
//! Only leaders run scripts, before their effects are logged ([`steadfast_state::machine::effects`]). So Lua need not be
//! deterministic across replicas: not in the order of `pairs`, when memory runs out, or when the time limit hits.
//!
//! # Invariants
//!
//! 1. No state carries over between scripts.
//! 2. A script ends within [`limits::SCRIPT_TIME_MAX`], or soon after, whatever it catches.
//! 3. A script that exceeds any [`limit`] fails, whatever it catches.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "what other types Lua may get would mean as little to Redis as functions do"
)]

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{
    Error, Function, HookTriggers, Lua, LuaOptions, MultiValue, StdLib, Table, Value, VmState,
};
use rustix::time::{ClockId, clock_gettime};
use sha1::{Digest, Sha1};
use steadfast_codec::limits;
use steadfast_state::commands::script::{NO_SCRIPT, SLOW, Script, Stage};
use steadfast_state::context::SeededRng;
use steadfast_state::entry::call::Output;
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::limit;

mod bits;
mod json;
mod layout;
pub mod library;
mod pack;
mod pattern;
mod value;

#[cfg(test)]
mod tests;

/// A script's name in errors.
const NAME: &str = "@user_script";
/// Lua's out-of-memory message.
const NO_MEMORY: &str = "not enough memory";
/// Most native stack frames between an error and the script.
const CALLED_DEPTH_MAX: usize = 8;
/// Instructions between clock checks.
const INSTRUCTIONS: u32 = 200;
/// Longest line that a script writes into the log, as in Redis.
const LOGGED_BYTES_MAX: usize = 1_024;
/// Compiled scripts cached per interpreter.
const READY_MAX: usize = 500;

thread_local! {
    static INTERPRETER: RefCell<Option<Interpreter>> = const { RefCell::new(None) };
}

/// Runs a script on this stage, and returns the stage with the result.
pub fn run(script: &Script<'_>, mut stage: Stage) -> (Result<Output, Failure>, Stage) {
    if script.is_hash {
        return (Err(NO_SCRIPT), stage);
    }
    if let Some(call) = script.operation {
        return (stage.lead(call), stage);
    }
    INTERPRETER.with_borrow_mut(|kept| {
        let interpreter = kept.get_or_insert_with(|| Interpreter::new().expect("Lua starts"));
        let ran = interpreter.run(script, stage);
        if interpreter.is_bloated() {
            *kept = None;
        }
        ran
    })
}

fn timed_out() -> Failure {
    let time_ms = limits::SCRIPT_TIME_MAX.as_millis();
    let why =
        format!("the script ran for more than {time_ms} ms and was ended; nothing was changed");
    Failure::new(FailureKind::ScriptTimeout, why)
}

/// Returns the SHA-1 that identifies a script.
pub fn sha1(text: &[u8]) -> String {
    format!("{:x}", Sha1::digest(text))
}

/// Checks that a script compiles.
pub fn check(text: &[u8]) -> Result<(), Failure> {
    let read = Lua::new_with(StdLib::NONE, LuaOptions::default())
        .and_then(|lua| lua.set_memory_limit(limits::SCRIPT_MEMORY_BYTES_MAX).map(|_| lua))
        .map_err(|error| Failure::from(error.to_string()))?;
    ready(&read, text).map(drop)
}

/// State shared by the functions that scripts call.
#[derive(Debug)]
struct Running {
    stage: RefCell<Stage>,
    budget: Cell<Budget>,
    is_over: Cell<bool>,
    /// The error of the first other limit that it exceeded.
    exceeded: RefCell<Option<Failure>>,
    /// The source and line of the error that ended it.
    failed_at: RefCell<Option<(String, usize)>>,
    /// Whether replies use RESP3 types.
    is_resp3: Cell<bool>,
    rng: Cell<SeededRng>,
}

impl Running {
    /// Begins to run a script on this stage.
    fn begin(&self, stage: Stage) {
        self.rng.set(SeededRng::new(stage.seed()));
        let time =
            if stage.is_brief() { limits::SCRIPT_BRIEF_TIME_MAX } else { limits::SCRIPT_TIME_MAX };
        self.stage.replace(stage);
        self.is_over.set(false);
        self.exceeded.take();
        self.is_resp3.set(false);
        self.budget.set(Budget::new(time));
    }

    /// Notes that the script must fail with this error.
    fn exceed(&self, why: Failure) {
        self.exceeded.borrow_mut().get_or_insert(why);
    }

    /// Notes that it ran out of memory, if Lua's error says so. Lua 5.1 has only the message for that.
    fn note_memory_error(&self, why: &Value) {
        let is_memory = match why {
            Value::String(text) => *text == NO_MEMORY,
            Value::Error(error) => text_of(error) == NO_MEMORY,
            _ => false,
        };
        if is_memory {
            self.exceed(Failure::limit(NO_MEMORY));
        }
    }

    /// Whether the script must not catch the error `why`.
    fn is_fatal(&self, why: &Value) -> bool {
        self.note_memory_error(why);
        self.is_over.get() || self.exceeded.borrow().is_some()
    }

    /// Aborts the script if its time is up, or if `bytes` allocated outside Lua exceed the limit.
    fn check_limits(&self, bytes: usize) -> mlua::Result<()> {
        if limits::SCRIPT_MEMORY_BYTES_MAX < bytes {
            return Err(Error::MemoryError(NO_MEMORY.to_owned()));
        }
        let mut budget = self.budget.get();
        if budget.is_spent() {
            self.is_over.set(true);
            return Err(Error::runtime("time is up"));
        }
        self.budget.set(budget);
        Ok(())
    }
}

/// A budget of this thread's CPU time, so that a busy machine aborts no script. Reading CPU time takes a system call,
/// so the first millisecond is free, and it is reread only when the budget could be spent.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    allowed: Duration,
    /// The CPU time at which it is spent, once measured.
    end: Option<Duration>,
    check_at: Instant,
}

impl Budget {
    /// Begins to count.
    pub fn new(allowed: Duration) -> Self {
        Self { allowed, end: None, check_at: now() + Duration::from_millis(1) }
    }

    /// Begins to count without the free millisecond, for callers that check seldom.
    pub fn started(allowed: Duration) -> Self {
        Self { allowed, end: Some(processor_time() + allowed), check_at: now() + allowed }
    }

    /// Whether the time is up.
    pub fn is_spent(&mut self) -> bool {
        let now = now();
        if now < self.check_at {
            return false;
        }
        let used = processor_time();
        // What ran before the first reading is charged by the wall clock, but a stalled thread keeps half.
        let unseen = (now - self.check_at).min(self.allowed / 2);
        let left = self.end.get_or_insert(used + self.allowed - unseen).saturating_sub(used);
        self.check_at = now + left;
        left.is_zero()
    }
}

#[derive(Debug)]
struct Interpreter {
    lua: Lua,
    running: Rc<Running>,
    /// Runs a compiled script.
    enter: Function,
    /// Scripts by the hash of their text.
    ready: BTreeMap<u64, Ready>,
}

#[derive(Debug)]
struct Ready {
    text: Bytes,
    chunk: Function,
    only_reads: bool,
}

impl Interpreter {
    fn new() -> mlua::Result<Self> {
        let lua =
            Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::default())?;
        let running = Rc::new(Running {
            stage: RefCell::default(),
            budget: Cell::new(Budget::new(Duration::ZERO)),
            is_over: Cell::new(false),
            exceeded: RefCell::default(),
            failed_at: RefCell::default(),
            is_resp3: Cell::new(false),
            rng: Cell::new(SeededRng::new(0)),
        });
        let native = native(&lua, &running)?;
        native.set("cjson", json::library(&lua, &running)?)?;
        native.set("cmsgpack", pack::library(&lua, &running)?)?;
        native.set("struct", layout::library(&lua)?)?;
        native.set("bit", bits::library(&lua)?)?;
        pattern::add_to(&native, &lua, &running)?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name("=prelude");
        let enter = prelude.call(native)?;
        let watch = Rc::clone(&running);
        let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS);
        lua.set_global_hook(triggers, move |_, _| {
            watch.check_limits(0).map(|()| VmState::Continue)
        })?;
        lua.set_memory_limit(limits::SCRIPT_MEMORY_BYTES_MAX)?;
        Ok(Self { lua, running, enter, ready: BTreeMap::new() })
    }

    /// Whether so much garbage remains that a new interpreter is better.
    fn is_bloated(&self) -> bool {
        limits::SCRIPT_MEMORY_BYTES_MAX / 4 < self.lua.used_memory()
            && (self.lua.gc_collect().is_err()
                || limits::SCRIPT_MEMORY_BYTES_MAX / 4 < self.lua.used_memory())
    }

    fn run(&mut self, script: &Script<'_>, mut stage: Stage) -> (Result<Output, Failure>, Stage) {
        let only_reads = match self.find(script.text) {
            Ok(ready) => ready.only_reads,
            Err(why) => return (Err(why), stage),
        };
        if only_reads {
            stage.only_read();
        }
        self.running.begin(stage);
        let result = self.enter(script);
        let result = self.running.exceeded.take().map_or(result, Err);
        let place = self.running.failed_at.take().filter(|_| !self.running.is_over.get());
        let result = result.map_err(|why| match place {
            Some((source, line)) => {
                why.followed_by(&format!(" script: {}, on {source}:{line}.", sha1(script.text)))
            }
            None => why,
        });
        (result, self.running.stage.take())
    }

    fn enter(&mut self, script: &Script<'_>) -> Result<Output, Failure> {
        let chunk = self.find(script.text)?.chunk.clone();
        // One at a time: mlua can hold only a few thousand references at once.
        let list = |words: &[Bytes]| {
            let list = self.lua.create_table_with_capacity(words.len(), 0)?;
            for (place, word) in (1..).zip(words) {
                list.raw_seti(place, self.lua.create_string(word)?)?;
            }
            Ok(list)
        };
        let ran = list(script.keys).and_then(|keys| Ok((keys, list(script.args)?)));
        let ran =
            ran.and_then(|(keys, args)| self.enter.call::<(bool, Value)>((chunk, keys, args)));
        let ran = ran.map(|(ended, value)| {
            (ended, ended.then(|| value::to_output(&value, &self.running)), value)
        });
        match ran {
            _ if self.running.is_over.get() => {
                Err(if self.running.stage.borrow().is_brief() { SLOW } else { timed_out() })
            }
            Ok((_, Some(answer), _)) => answer,
            Ok((_, None, why)) => {
                // Lua calls no error handler for that one.
                self.running.note_memory_error(&why);
                let why = why.as_string().map(mlua::LuaString::to_string_lossy);
                Err(Failure::parse(&why.unwrap_or_default()))
            }
            Err(error) => {
                let (hash, why) = (sha1(script.text), text_of(&error));
                self.running.note_memory_error(&Value::Error(error.into()));
                Err(format!("Error running script {hash}: {why}; nothing was changed").into())
            }
        }
    }

    /// Returns the compiled script.
    fn find(&mut self, text: &Bytes) -> Result<&Ready, Failure> {
        let hash = xxhash_rust::xxh3::xxh3_64(text);
        if self.ready.get(&hash).is_none_or(|ready| ready.text != text) {
            let (chunk, only_reads) = ready(&self.lua, text)?;
            if READY_MAX <= self.ready.len() {
                self.ready.clear();
            }
            let text = Bytes::copy_from_slice(text);
            self.ready.insert(hash, Ready { text, chunk, only_reads });
        }
        Ok(&self.ready[&hash])
    }
}

#[expect(clippy::disallowed_methods, reason = "scripts run in real time, also in simulations")]
fn now() -> Instant {
    Instant::now()
}

/// Returns this thread's CPU time.
fn processor_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// Compiles a script. Also returns whether it declares that it does not write.
fn ready(lua: &Lua, text: &[u8]) -> Result<(Function, bool), Failure> {
    let (text, only_reads) = shebang(text)?;
    let chunk = lua.load(text).set_name(NAME).set_mode(ChunkMode::Text).into_function();
    let chunk = chunk.map_err(|error| {
        Failure::from(format!("Error compiling script (new function): {}", text_of(&error)))
    })?;
    Ok((chunk, only_reads))
}

/// Parses a first line like `#!lua flags=no-writes`. It is left empty, to preserve the line numbers.
fn shebang(text: &[u8]) -> Result<(&[u8], bool), Failure> {
    if !text.starts_with(b"#!") {
        return Ok((text, false));
    }
    let end = text.iter().position(|byte| *byte == b'\n').ok_or("Invalid script shebang")?;
    let line = String::from_utf8_lossy(&text[..end]);
    let mut words = line.split_whitespace();
    let engine = words.next().unwrap_or_default();
    if engine != "#!lua" {
        return Err(format!("Unexpected engine in script shebang: {engine}").into());
    }
    let mut only_reads = false;
    for word in words {
        let Some(flags) = word.strip_prefix("flags=") else {
            return Err(format!("Unknown lua shebang option: {word}").into());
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

/// Returns the functions that the prelude builds upon.
fn native(lua: &Lua, running: &Rc<Running>) -> mlua::Result<Table> {
    let native = lua.create_table()?;
    native.set("redis", redis(lua, running)?)?;
    native.set("text", lua.create_function(|lua, why: Value| caught(lua, why))?)?;
    let watch = Rc::clone(running);
    native.set("failed", lua.create_function(move |lua, why| failed(lua, &watch, &why))?)?;
    let watch = Rc::clone(running);
    native.set("is_fatal", lua.create_function(move |_, why: Value| Ok(watch.is_fatal(&why)))?)?;
    let load = |lua: &Lua, (text, name): (mlua::LuaString, mlua::LuaString)| {
        let (text, name) = (text.as_bytes().to_vec(), name.to_string_lossy());
        let chunk = lua.load(text).set_name(name).set_mode(ChunkMode::Text);
        Ok(match chunk.into_function() {
            Ok(chunk) => (Some(chunk), None),
            Err(error) => (None, Some(text_of(&error))),
        })
    };
    native.set("load", lua.create_function(load)?)?;
    let (drawn, seeded) = (Rc::clone(running), Rc::clone(running));
    native.set("random", lua.create_function(move |lua, bounds| random(lua, &drawn, &bounds))?)?;
    let seed = move |_: &Lua, seed: f64| {
        seeded.rng.set(SeededRng::new(seed.to_bits()));
        Ok(())
    };
    native.set("randomseed", lua.create_function(seed)?)?;
    Ok(native)
}

/// Returns the part of the table `redis` that needs more than Lua.
fn redis(lua: &Lua, running: &Rc<Running>) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    for (name, raises) in [("call", true), ("pcall", false)] {
        let running = Rc::clone(running);
        let call = move |lua: &Lua, words: MultiValue| {
            running.check_limits(0)?;
            let output = command(&running, &words);
            let is_fatal =
                limit::exceeded(&output).map(|why| running.exceed(why.clone())).is_some();
            match output {
                Output::Failed(why) if raises || is_fatal => Err(Error::external(why)),
                output => value::to_lua(lua, &output, running.is_resp3.get()),
            }
        };
        redis.set(name, lua.create_function(call)?)?;
    }
    let watch = Rc::clone(running);
    let sha1hex = move |_: &Lua, words: MultiValue| {
        watch.check_limits(0)?;
        match words.iter().collect::<Vec<_>>()[..] {
            [word] => Ok(sha1(&value::bytes(word).unwrap_or_default())),
            _ => Err(Error::external(Failure::from("wrong number of arguments"))),
        }
    };
    redis.set("sha1hex", lua.create_function(sha1hex)?)?;
    let asked = Rc::clone(running);
    let allows = move |_: &Lua, words: MultiValue| {
        let words: Vec<_> = words.iter().filter_map(value::word).collect();
        Ok(asked.stage.borrow().allows(&words))
    };
    redis.set("acl_check_cmd", lua.create_function(allows)?)?;
    redis.set("log", lua.create_function(|_, words: MultiValue| log(&words))?)?;
    let running = Rc::clone(running);
    let setresp = move |_: &Lua, version: Value| match value::number(&version) {
        Some(version) if version == 2.0 || version == 3.0 => {
            running.is_resp3.set(version == 3.0);
            Ok(())
        }
        _ => Err(Error::external(Failure::from("RESP version must be 2 or 3."))),
    };
    redis.set("setresp", lua.create_function(setresp)?)?;
    redis.set("REDIS_VERSION", "7.0.15")?;
    redis.set("REDIS_VERSION_NUM", 0x0007_000f)?;
    Ok(redis)
}

/// Executes a script's command.
fn command(running: &Running, words: &MultiValue) -> Output {
    let failed = |why| Output::Failed(Failure::from(why));
    let Some(words) = words.iter().map(value::word).collect::<Option<Vec<_>>>() else {
        return failed("Lua redis lib command arguments must be strings or integers");
    };
    let mut words = words;
    if words.is_empty() {
        return failed("Please specify at least one argument for this redis lib call");
    }
    let name = words.remove(0);
    running.stage.borrow_mut().call(&name, words)
}

/// Writes a line into the node's log.
fn log(words: &MultiValue) -> mlua::Result<()> {
    let refuse = |why| Err(Error::external(Failure::from(why)));
    let mut words = words.iter();
    let (Some(level), 1..) = (words.next(), words.len()) else {
        return refuse("redis.log() requires two arguments or more.");
    };
    let Some(level) = value::number(level) else {
        return refuse("First argument must be a number (log level).");
    };
    let texts: Vec<_> = words.filter_map(value::bytes).collect();
    let text = texts.join(&b' ');
    let text = text[..text.len().min(LOGGED_BYTES_MAX)].escape_ascii().to_string();
    match level {
        0.0..2.0 => tracing::debug!(text, "a script says"),
        2.0..3.0 => tracing::info!(text, "a script says"),
        3.0 => tracing::warn!(text, "a script says"),
        _ => return refuse("Invalid debug level."),
    }
    Ok(())
}

/// Does what `math.random` does.
fn random(lua: &Lua, running: &Running, bounds: &MultiValue) -> mlua::Result<f64> {
    let mut rng = running.rng.get();
    let drawn = (rng.draw() >> 11) as f64 / (1_u64 << 53) as f64;
    running.rng.set(rng);
    let bounds: Vec<_> = bounds.iter().map(|it| value::number(it).map(f64::trunc)).collect();
    let (first, last) = match bounds[..] {
        [] => return Ok(drawn),
        [Some(last)] => (1.0, last),
        [Some(first), Some(last)] => (first, last),
        _ => return Err(raised(lua, "wrong arguments to 'random'")),
    };
    if last < first {
        return Err(raised(lua, "bad argument to 'random' (interval is empty)"));
    }
    Ok((drawn * (last - first + 1.0)).floor() + first)
}

/// Builds an error with the script's location, as Lua does.
fn raised(lua: &Lua, why: &str) -> Error {
    let place = place(lua).map(|(source, line)| format!("{}:{line}: ", &source[1..]));
    Error::runtime(format!("{}{why}", place.unwrap_or_default()))
}

/// Returns the running script's source and line, whatever it has called.
fn place(lua: &Lua) -> Option<(String, usize)> {
    (1..=CALLED_DEPTH_MAX).find_map(|level| {
        let place = lua.inspect_stack(level, |debug| {
            let source = debug.source().source.map(std::borrow::Cow::into_owned);
            source.filter(|source| source.starts_with('@')).zip(debug.current_line())
        });
        place.flatten()
    })
}

/// Returns an error's message, without added context.
fn text_of(error: &Error) -> String {
    match error {
        Error::CallbackError { cause, .. } => text_of(cause),
        Error::SyntaxError { message: text, .. } | Error::RuntimeError(text) => text.clone(),
        Error::MemoryError(_) => NO_MEMORY.to_owned(),
        error => error.to_string(),
    }
}

/// Returns what a script catches: the text of an error that has one.
fn caught(lua: &Lua, why: Value) -> mlua::Result<Value> {
    match &why {
        Value::Error(error) => Ok(Value::String(lua.create_string(text_of(error))?)),
        Value::Table(table) => {
            let text: Value = table.raw_get("err")?;
            Ok(if text.is_string() { text } else { why })
        }
        Value::String(text) => {
            let text = text.as_bytes();
            Ok(Value::String(lua.create_string(without_our_place(&text))?))
        }
        _ => Ok(why),
    }
}

/// Strips a prelude location from an error: a function passed to `pcall` is called from the prelude, but in Redis from
/// C, which has no location.
fn without_our_place(text: &[u8]) -> &[u8] {
    let Some(place) = text.strip_prefix(b"prelude:") else { return text };
    let digits = place.iter().take_while(|byte| byte.is_ascii_digit()).count();
    place[digits..].strip_prefix(b": ").unwrap_or(text)
}

/// Handles the error that ends a script: notes where it was raised, and returns its text.
fn failed(lua: &Lua, running: &Running, why: &Value) -> mlua::Result<mlua::LuaString> {
    running.note_memory_error(why);
    let err = |table: &Table| table.raw_get::<Option<mlua::LuaString>>("err").ok().flatten();
    let failure = match why {
        Value::Table(table) => err(table)
            .map_or_else(|| "execution failure".into(), |it| Failure::parse(&it.to_string_lossy())),
        Value::Error(error) => failure_of(error),
        Value::String(text) => text.to_string_lossy().into(),
        other => other.to_string()?.into(),
    };
    let text = lua.create_string(failure.to_string())?;
    running.failed_at.replace(place(lua));
    Ok(text)
}

fn failure_of(error: &Error) -> Failure {
    match error {
        Error::CallbackError { cause, .. } => failure_of(cause),
        error => error.downcast_ref::<Failure>().cloned().unwrap_or_else(|| text_of(error).into()),
    }
}
