use std::sync::Arc;

use super::*;
use crate::tests::{eval_reply, state_with_all_slots};
use crate::{INTERPRETER, KILLED, ScriptInterrupt, run_interruptible_script};

/// Returns the script that calls the only function of a library. `function` is its body, and `top` the code before it.
fn script_of(top: &str, function: &str) -> Bytes {
    let code = format!("#!lua name=l\n{top}\nredis.register_function('f', function(keys, args) {function} end)");
    let (_, library) = load_library(&code.into()).unwrap();
    build_call_script(&library, &library.functions[0])
}

#[derive(Clone, Copy, Default)]
struct TestCaller {
    arg: &'static str,
    seed: u64,
    is_read_only: bool,
    is_killed: bool,
}

impl TestCaller {
    fn run(self, text: &Bytes) -> Result<RedisReply, Failure> {
        let (Self { seed, is_read_only, .. }, words) = (self, &[self.arg.into()]);
        let script = ScriptInvocation {
            text,
            is_hash: false,
            is_read_only,
            db: Database::ZERO,
            keys: words,
            args: words,
            operation: None,
        };
        let options = BatchExecutionContext { output_bytes_max: 1_000, seed, ..Default::default() };
        let mut stage = ScriptScratchKeyspace::new(state_with_all_slots().keyspace().clone(), &options);
        if is_read_only {
            stage.set_read_only();
        }
        let interrupt = Arc::new(ScriptInterrupt::default());
        assert!(!self.is_killed || interrupt.kill());
        run_interruptible_script(&script, stage, Some(interrupt)).0
    }
}

fn call_with(text: &Bytes, arg: &'static str) -> Result<RedisReply, Failure> {
    TestCaller { arg, ..Default::default() }.run(text)
}

fn text_reply(text: &'static str) -> Result<RedisReply, Failure> {
    Ok(RedisReply::Bytes(text.into()))
}

/// Places for a value: code that puts `'loaded'` there, an expression that reads it, and code that puts `new` there.
const PLACES: [(&str, &str, &str); 13] = [
    ("local v = 'loaded'", "v", "v = new"),
    ("local v = 'loaded' local function set(it) v = it end", "v", "set(new)"),
    ("local t = {a = {{'loaded'}}}", "t.a[1][1]", "t.a[1][1] = new"),
    ("local t = {}", "t[1] or 'loaded'", "table.insert(t, new)"),
    ("local t = {[{'loaded'}] = 1}", "next(t)[1]", "next(t)[1] = new"),
    ("local t = setmetatable({}, {__index = {'loaded'}})", "t[1]", "getmetatable(t).__index[1] = new"),
    ("local t = {}", "t[1] or 'loaded'", "setmetatable(t, {__index = {new}})"),
    ("rawset(_G, 'v', 'loaded')", "v", "v = new"),
    ("", "rawget(_G, 'v') or 'loaded'", "rawset(_G, 'v', new)"),
    ("", "redis.v or 'loaded'", "rawset(redis, 'v', new)"),
    ("", "type(cjson) == 'table' and 'loaded' or cjson", "cjson = new"),
    ("local words = ('loaded other'):gmatch('%a+')", "words()", ""),
    (
        "local swap = coroutine.wrap(function() local v = 'loaded' while true do v = coroutine.yield(v) or v end end)",
        "swap()",
        "swap(new)",
    ),
];

#[test]
fn each_call_sees_the_library_as_it_was_loaded() {
    for (top, read, write) in PLACES {
        let text = script_of(top, &format!("local old, new = {read}, args[1] {write} return old"));
        for (arg, is_read_only) in [("a", false), ("b", false), ("c", true), ("d", true)] {
            let found = TestCaller { arg, is_read_only, ..Default::default() }.run(&text);
            assert_eq!(found, text_reply("loaded"), "{top}; {write}; call {arg}");
        }
    }
}

#[test]
fn call_that_fails_or_is_killed_leaves_nothing() {
    for (top, read, write) in PLACES {
        let ends = "if new == 'fail' then error('no') end if new == 'return' then return {err = 'MY no'} end \
            while new == 'loop' do end";
        let text = script_of(top, &format!("local old, new = {read}, args[1] {write} {ends} return old"));
        assert!(call_with(&text, "fail").is_err());
        assert_eq!(call_with(&text, "return"), Ok(RedisReply::Error("MY no".into())));
        assert_eq!(call_with(&text, "a"), text_reply("loaded"), "{top}; {write}");
        assert_eq!(TestCaller { arg: "loop", is_killed: true, ..Default::default() }.run(&text), Err(KILLED));
        assert_eq!(call_with(&text, "b"), text_reply("loaded"), "{top}; {write}");
    }
}

#[test]
fn settings_of_the_load_last_and_those_of_a_call_do_not() {
    let function = "local old = cjson.encode(1/3) cjson.encode_number_precision(14) return old";
    let text = script_of("cjson.encode_number_precision(2)", function);
    assert_eq!([call_with(&text, "a"), call_with(&text, "b")], [text_reply("0.33"), text_reply("0.33")]);
}

/// Runs a function for several seeds, and returns whether all replies were the same. No two may be, otherwise.
fn is_same_for_all_seeds(top: &str, function: &str) -> bool {
    let text = script_of(top, function);
    let [a, b, c] = [1, 2, 3].map(|seed| {
        // As on another thread or node.
        INTERPRETER.take();
        TestCaller { seed, ..Default::default() }.run(&text).unwrap()
    });
    assert!((a == b) == (b == c) && (a == b) == (a == c), "{a:?}, {b:?}, {c:?}");
    a == b
}

#[test]
fn load_draws_the_same_numbers_each_time_and_a_call_draws_its_own() {
    let top = "local drawn = math.random(1e9)";
    assert!(is_same_for_all_seeds(top, "return drawn"));
    assert!(!is_same_for_all_seeds(top, "return math.random(1e9)"));
    assert!(is_same_for_all_seeds("math.randomseed(7)", "return math.random(1e9)"));

    let code = "#!lua name=l\nredis.register_function('f' .. math.random(1e9), function() return 1 end)";
    let (_, library) = load_library(&code.into()).unwrap();
    let text = build_call_script(&library, &library.functions[0]);
    assert_eq!(TestCaller { seed: 1, ..Default::default() }.run(&text), Ok(RedisReply::Integer(1)));
}

#[test]
fn load_sees_nothing_of_the_call() {
    let text = script_of("local seen = #KEYS + #ARGV", "return seen .. KEYS[1] .. ARGV[1] .. keys[1] .. args[1]");
    assert_eq!([call_with(&text, "a"), call_with(&text, "b")], [text_reply("0aaaa"), text_reply("0bbbb")]);
    for (asked, at_load, in_call) in [
        ("type(redis.pcall('EXISTS', 'k'))", "table", "number"),
        ("type(redis.pcall('INCR', 'k'))", "table", "number"),
        ("tostring(redis.acl_check_cmd('GET', 'k'))", "false", "true"),
    ] {
        let text = script_of(&format!("local seen = {asked}"), &format!("return {{seen, {asked}}}"));
        let expected = [at_load, in_call].map(|it| RedisReply::Bytes(it.into()));
        assert_eq!(eval_reply(str::from_utf8(&text).unwrap()), RedisReply::List(expected.into()), "{asked}");
    }
}

#[test]
fn load_reads_the_clock_of_the_call() {
    let text = script_of("local seconds = redis.call('TIME')[1]", "return seconds");
    assert_eq!(call_with(&text, "a"), text_reply("1"));
}

#[test]
fn library_is_compiled_once() {
    let text = script_of("", "return 1 / args[1]");
    let chunk_after = |arg| {
        assert_eq!(call_with(&text, arg).is_ok(), arg == "1");
        INTERPRETER.with_borrow(|it| {
            it.as_ref().unwrap().compiled.values().find(|script| script.text == text).unwrap().chunk.clone()
        })
    };
    let first = chunk_after("1");
    assert!(first == chunk_after("no number") && first == chunk_after("1"));
}

/// The node that is asked builds the script, and a leader of another release may run it.
#[test]
fn scripts_of_other_releases_keep_nothing() {
    let text = script_of("local calls = 0", "calls = calls + 1 return calls");
    // Idempotency records hold the hash of this text, and a leader of 0.5 keeps no variables for it.
    let of_0_4 = "local _registered = {} rawset(_G, 'server', redis) rawset(redis, 'register_function', \
        function(it, callback) if type(it) ~= 'table' then it = { function_name = it, callback = callback } end \
        if type(it.callback) ~= 'function' then error('redis.register_function wants a callback', 2) end \
        _registered[#_registered + 1] = it end); (function()\nlocal calls = 0\n\
        redis.register_function('f', function(keys, args) calls = calls + 1 return calls end)\n\
        end)() rawset(redis, 'register_function', nil) for _, it in ipairs(_registered) do \
        if it.function_name == 'f' then return it.callback(KEYS, ARGV) end end \
        error('the library did not register this function again', 0)";
    let of_0_5 = of_0_4.replace("then return it", "then rawset(_G, '_callback', it.callback) return it").into();
    assert_eq!([call_with(&of_0_5, "a"), call_with(&of_0_5, "b")], [1, 1].map(|it| Ok(RedisReply::Integer(it))));
    assert_eq!(text, of_0_4);
}

#[test]
fn a_library_that_uses_a_global_outside_its_functions_would_not_load_in_redis() {
    let library = |top| format!("#!lua name=l\n{top}\nredis.register_function('f', function() return math.pi end)");
    assert_eq!(check_loads_in_redis(library("local one = 1").as_bytes()), Ok(()));
    let refused = check_loads_in_redis(library("local floor = math.floor").as_bytes()).unwrap_err();
    assert!(refused.to_string().contains("nonexistent global variable 'math'"), "{refused}");
}
