use proptest::prelude::*;
use steadfast_codec::types::{LogTime, ReleaseVersion, Slot, SlotMapEpoch};
use steadfast_codec::{Decode, Encode, limits};
use steadfast_state::commands::CommandSpec;
use steadfast_state::commands::script_host::ScriptHost;
use steadfast_state::entry::call::{RedisCall, ScriptPublishedMessage, ScriptTimeLimit};
use steadfast_state::entry::reply::{LogCommandResult, WriteResult};
use steadfast_state::entry::request::{BatchExecutionContext, WriteRequest};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::machine::ShardStateMachine;

use super::*;

pub(crate) fn state_with_all_slots() -> ShardStateMachine {
    let all = [0, Slot::COUNT - 1].map(|number| Slot::new(number).expect("it is one"));
    let mut state = ShardStateMachine::default();
    let own = LogCommand::OwnSlots { slots: vec![all[0]..=all[1]], epoch: SlotMapEpoch(1) };
    state.apply(&TimestampedLogCommands { stamp: LogTime(1_000), expired_max: 0, eviction: None, commands: vec![own] });
    state
}

fn eval_command(text: &str, args: &[&str]) -> LogCommand {
    let (operation, _) = CommandSpec::by_name(b"EVAL").expect("it is listed");
    let args = [text].into_iter().chain(args.iter().copied());
    let args = args.map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect();
    let options = BatchExecutionContext { output_bytes_max: 1 << 22, visits_max: 1_000, seed: 7, ..Default::default() };
    LogCommand::Write(WriteRequest::batch(Vec::new(), [RedisCall::new(operation, args)], options))
}

/// Applies a script as a shard does, on a replica that runs it and one that does not. Both must be the same then.
fn apply_on_both_replicas(state: &mut ShardStateMachine, command: LogCommand) -> RedisReply {
    let entry =
        TimestampedLogCommands { stamp: LogTime(2_000), expired_max: 10, eviction: None, commands: vec![command] };
    let mut ahead = state.clone();
    let effects = ahead.expand_scripts_into_writes(entry, &mut run_script);
    let reply = state.apply(&effects.entry).replies.remove(0);
    assert!(ahead == *state, "the script did something else than the log says");
    let reply = effects.script_replies[0].clone().expect("it was a script").substitute_result_in(&reply);
    let LogCommandResult::Write(result) = reply.result else { panic!("{reply:?}") };
    result.into_call_replies().expect("nothing is watched").remove(0)
}

pub(crate) fn eval_reply(text: &str) -> RedisReply {
    apply_on_both_replicas(&mut state_with_all_slots(), eval_command(text, &["1", "k", "a", "b"]))
}

#[track_caller]
fn assert_eval(text: &str, expected: &str) {
    let without_place = |why: &str| why.split(" script: ").next().unwrap_or_default().to_owned();
    let shown = match eval_reply(text) {
        RedisReply::Bytes(bytes) => bytes.escape_ascii().to_string(),
        RedisReply::Failed(why) => without_place(&why.to_string()),
        RedisReply::Error(why) => without_place(&why),
        other => format!("{other:?}"),
    };
    assert_eq!(shown, expected, "{text}");
}

#[test]
fn lua_values_convert_to_replies() {
    assert_eval(
        "return {1, 2.7, 'x', false, true, nil, 3}",
        "List([Integer(1), Integer(2), Bytes(b\"x\"), Nil, Integer(1)])",
    );
    assert_eval("return {ok = 'fine'}", "Status(\"fine\")");
    assert_eval("return {double = 1.5}", "Number(\"1.5\")");
    assert_eval("return redis.error_reply('MINE no')", "MINE no");
    assert_eval("return redis.error_reply('NO')", "ERR NO");
    assert_eval("return KEYS[1] .. ARGV[1] .. ARGV[2] .. #ARGV", "kab2");
    assert_eval("return function() end", "Nil");
    with_server_stack(|| {
        assert_eval("local t = {} t[1] = t return t", "ERR the answer of the script has too many tables in tables")
    });
}

#[test]
fn replies_convert_to_lua_values() {
    assert_eval("return type(redis.call('get', 'none'))", "boolean");
    assert_eval("return redis.call('set', 'k', 3.1).ok .. redis.call('get', 'k')", "OK3.1");
    assert_eval("redis.call('set', 'k', 1e20) return redis.call('get', 'k')", "1e+20");
    assert_eval("redis.call('hset', 'k', 'a', 1) return table.concat(redis.call('hgetall', 'k'), ' ')", "a 1");
    assert_eval("redis.setresp(3) redis.call('hset', 'k', 'a', 1) return redis.call('hgetall', 'k').map.a", "1");
    assert_eval(
        "return redis.pcall('incr', 'k', 'b').err",
        "ERR Wrong number of args calling Redis command from script",
    );
    assert_eval("return select(2, pcall(redis.call, 'nosuch'))", "ERR Unknown Redis command called from script");
    assert_eval("return redis.sha1hex('')", "da39a3ee5e6b4b0d3255bfef95601890afd80709");
}

#[test]
fn script_raised_errors_do_not_count_as_limit_errors() {
    let is_limit = |text| limit::as_limit_failure(&eval_reply(text)).is_some();
    assert!(is_limit("redis.pcall('get', ('k'):rep(1e6))"));
    assert!(is_limit("return #string.rep('x', 1e9)"));
    assert!(!is_limit("error(redis.error_reply('ERR the key is locked'))"));
    assert!(!is_limit("error(redis.error_reply('BUSY with something'))"));
}

#[test]
fn lua_errors_name_the_script_and_line() {
    let why = |text| match eval_reply(text) {
        RedisReply::Failed(why) => why.to_string(),
        other => panic!("{other:?}"),
    };
    let of = |text: &str, line| format!(" script: {}, on @user_script:{line}.", sha1_hex(text.as_bytes()));
    let text = "\nerror('boom')";
    assert_eq!(why(text), format!("ERR user_script:2: boom{}", of(text, 2)));
    let text = "return redis.call('incr')";
    let wrong = "ERR Wrong number of args calling Redis command from script";
    assert_eq!(why(text), format!("{wrong}{}", of(text, 1)));
    assert_eval("error({err = 'MY boom'})", "MY boom");
    assert_eval("retrn 1", "ERR Error compiling script (new function): user_script:1: '=' expected near '1'");
    assert_eval(
        "#!lua flags=no-writes\nreturn redis.call('set', 'k', 1)",
        "ERR Write commands are not allowed from read-only scripts.",
    );
    assert_eval("return select(2, pcall(error, 'a', 0))", "a");
    // Called from C, as in Redis, it has no location.
    assert_eval("return select(2, pcall(error, 'a'))", "a");
    assert_eval("return select(2, pcall(function() error('a') end))", "user_script:1: a");
    assert_eval("return cjson.decode('[1,]')", "ERR user_script:1: Expected value but found T_ARR_END at character 4");
}

/// The caller must be able to tell them apart: a raised error has changed nothing.
#[test]
fn raised_errors_differ_from_returned_errors() {
    assert!(matches!(eval_reply("return redis.error_reply('MY a')"), RedisReply::Error(_)));
    assert!(matches!(eval_reply("return redis.pcall('incr', 'k', 'x')"), RedisReply::Error(_)));
    assert!(matches!(eval_reply("redis.call('incr', 'k', 'x')"), RedisReply::Failed(_)));
    assert!(matches!(eval_reply("error(redis.error_reply('MY a'))"), RedisReply::Failed(_)));
}

/// The log has what was found, not what was asked for.
#[test]
fn geosearchstore_in_a_script_stores_its_results() {
    let text = "redis.call('geoadd', KEYS[1], 13.361389, 38.115556, 'a', 15.087269, 37.502669, 'b') \
         local stored = redis.call('geosearchstore', 'd', KEYS[1], 'FROMMEMBER', 'a', 'BYRADIUS', ARGV[1], 'km', 'STOREDIST') \
         return {stored, redis.call('zrange', 'd', 0, -1)}";
    for (radius, stored) in [("200", 2), ("100", 1)] {
        let found = apply_on_both_replicas(&mut state_with_all_slots(), eval_command(text, &["1", "k", radius]));
        let RedisReply::List(parts) = found else { panic!("{found:?}") };
        assert_eq!(parts[0], RedisReply::Integer(stored));
    }
    assert_eval(
        "return redis.call('geosearchstore', 'd', 'none', 'FROMMEMBER', 'a', 'BYRADIUS', 1, 'km')",
        "Integer(0)",
    );
}

/// The reply's receiver publishes them, by which time the script's effects are in the log.
#[test]
fn messages_published_by_a_script_are_returned_with_its_reply() {
    let (channel, payload) = (Bytes::from("c"), Bytes::from("m"));
    let message = ScriptPublishedMessage { is_sharded: false, channel, payload };
    let publishing = RedisReply::WithMessages(Box::new(RedisReply::Integer(5)), vec![message]);
    assert_eq!(eval_reply("return redis.call('publish', 'c', 'm') + 5"), publishing);
    assert_eval("redis.call('publish', 'c', 'm') error({err = 'MY a'})", "MY a");
}

/// Runs a test with as much stack as a server's threads have.
fn with_server_stack(test: fn()) {
    std::thread::Builder::new().stack_size(8 << 20).spawn(test).unwrap().join().unwrap();
}

/// Returns whether a script may reply with so many tables in each other. If so, the reply must be readable in the log.
fn accepts_nesting(first: &str, around: &str, depth: u16) -> bool {
    let text = format!("{first} local t = 1 for _ = 1, {depth} do t = {around} end return t");
    let reply = apply_on_both_replicas(&mut state_with_all_slots(), eval_command(&text, &["0"]));
    assert!(RedisReply::from_bytes(reply.to_bytes()).is_ok(), "{text}");
    reply.failure().is_none()
}

const PUBLISH: &str = "redis.call('publish', 'c', 'm')";

#[test]
fn replies_and_json_nest_500_deep() {
    with_server_stack(|| {
        for first in ["", PUBLISH] {
            for around in ["{t}", "{map = {a = t}}", "{set = {[t] = true}}"] {
                assert!(accepts_nesting(first, around, 500), "{first} {around}");
                assert!(!accepts_nesting(first, around, 501), "{first} {around}");
            }
        }
        assert_eval(
            r#"return #cjson.encode(cjson.decode(('{"a":'):rep(500) .. 1 .. ('}'):rep(500)))"#,
            "Integer(3001)",
        );
        assert_eval("return (pcall(cjson.decode, ('['):rep(501) .. (']'):rep(501)))", "Nil");
    });
}

#[test]
fn scripts_accept_the_maximum_argument_count() {
    let args: Vec<_> = (2..limits::CALL_ARGS_MAX).map(|_| "a").collect();
    let text = "return #KEYS + #ARGV";
    let reply = apply_on_both_replicas(&mut state_with_all_slots(), eval_command(text, &[&["0"], &args[..]].concat()));
    assert_eq!(reply, RedisReply::Integer(args.len() as i64));
}

#[test]
fn scripts_share_no_state() {
    let nonexistent = "ERR user_script:1: Script attempted to access nonexistent global variable 'a'";
    assert_eval("a = 1", "ERR user_script:1: Attempt to modify a readonly table");
    assert_eval("rawset(_G, 'a', 1) rawset(string, 'a', 1) return a", "Integer(1)");
    assert_eval("return a", nonexistent);
    assert_eval("return string.a", "Nil");
    assert_eval("string.format = nil", "ERR user_script:1: Attempt to modify a readonly table");
    assert_eval("return {getmetatable(''), getmetatable(_G), getmetatable(string)}", "List([Nil, Nil, Nil])");
    assert_eval("return {os.execute, os.getenv, os.remove, os.exit}", "List([])");
    for name in ["io", "require", "debug", "dofile", "loadfile", "package", "print", "getfenv", "setfenv"] {
        assert_eval(&format!("return {name}"), &nonexistent.replace("'a'", &format!("'{name}'")));
    }
    assert_eval("return {loadstring(string.char(27) .. 'Lua')}", "List([])");
    assert_eval("return loadstring('return KEYS[1]')()", "k");
}

/// Walks all that a script can reach, and marks each table. A later script must find no mark.
#[test]
fn scripts_reach_no_table_that_another_has_had() {
    let text = "local seen, marked = {}, 0 \
        local function visit(it) \
            if it == nil or seen[it] then return end \
            seen[it] = true \
            visit(getmetatable(it)) \
            if type(it) ~= 'table' then return end \
            if it.mark then marked = marked + 1 end \
            for name, value in pairs(it) do visit(name) visit(value) end \
            rawset(it, 'mark', true) \
        end \
        rawset(_G, 'mark', false) \
        local _, failure = coroutine.resume(coroutine.create(function() redis.call('nosuch') end)) \
        visit({_G, bit, cjson, cmsgpack, coroutine, math, redis, server, string, struct, table, cjson.new(), cjson.null, \
            failure, loadstring('return _G')(), redis.pcall('nosuch'), redis.call('ping'), type, coroutine.create(visit)}) \
        return marked";
    assert_eval(text, "Integer(0)");
    assert_eval(text, "Integer(0)");
}

#[test]
fn infinite_loops_time_out() {
    let over = "ERR the script ran for more than 500 ms (script_timeout_ms) and was ended; nothing was changed";
    assert_eval("redis.call('set', 'k', 1) while true do pcall(function() while true do end end) end", over);
    assert_eval("local f = coroutine.wrap(function() while true do end end) f()", over);
    let why = eval_reply("local s = 'x' while true do s = s .. s end");
    assert!(why.failure().is_some_and(|why| why.message().contains("not enough memory")), "{why:?}");
    // A pattern on which Lua's own matcher would practically never finish.
    assert_eval("return ('a'):rep(99):find(('a-'):rep(30) .. 'b')", over);
    assert_eval("local s = ('x'):rep(1e6):match(('x?'):rep(1e6))", "ERR user_script:1: pattern too complex");
    assert_eval("return 'and others run'", "and others run");
}

#[test]
fn table_functions_end_at_the_timeout() {
    let over = "ERR the script ran for more than 500 ms (script_timeout_ms) and was ended; nothing was changed";
    let powers = String::from_iter((0..30).map(|it| format!("[{}] = 1,", 1 << it)));
    let with_holes = format!("local t = {{{powers}}} assert(#t == 2 ^ 29)");
    for text in [
        "table.insert({}, -2e9, 'x')".to_owned(),
        "table.insert({}, '-2000000000', 'x')".to_owned(),
        format!("{with_holes} table.insert(t, 1, 'x')"),
        format!("{with_holes} table.remove(t, 1)"),
        format!("{with_holes} table.foreachi(t, redis.set_repl)"),
        "local t, s = {}, ('x'):rep(1e5) for n = 1, 1e6 do t[n] = s end table.sort(t)".to_owned(),
    ] {
        let began = time::thread_cpu_time();
        assert_eval(&text, over);
        assert!(time::thread_cpu_time() < began + Duration::from_secs(2), "{text}");
    }
}

#[test]
fn table_functions_work_as_in_lua() {
    let list =
        |steps: &str, expected| assert_eval(&format!("local t = {{3, 1, 2}} {steps} return table.concat(t)"), expected);
    list("table.insert(t, 4) table.insert(t, 1, 5)", "53124");
    list("t[4] = table.remove(t, 1) .. table.remove(t) t[2] = table.remove({}) or t[4] t[4] = nil", "132");
    list("table.sort(t)", "123");
    list("table.sort(t, function(a, b) return b < a end)", "321");
    list("table.foreachi(t, function(at, it) t[at] = it + 1 end)", "423");
}

/// Stock Lua takes over ten seconds for these, since it hashes none of the bytes in which they differ.
#[test]
fn similar_long_strings_take_linear_time() {
    let text = "local all, head, tail = {}, ('h'):rep(40), ('t'):rep(1000) \
                for n = 100000, 140000 do all[#all + 1] = head .. n .. tail end return #all";
    let limits = ScriptLimits { time_max: Duration::from_secs(3), ..ScriptLimits::DEFAULT };
    assert_eq!(run_within(text, limits, None), Ok(RedisReply::Integer(40_001)));
}

#[test]
fn killed_script_ends_whatever_it_catches() {
    let text = "while true do pcall(function() while true do end end) end";
    let interrupt = ScriptInterrupt::default();
    assert!(interrupt.kill());
    assert_eq!(run_within(text, ScriptLimits::DEFAULT, Some(interrupt)), Err(KILLED));
}

#[test]
fn expired_script_is_out_of_time_and_cannot_be_killed() {
    let interrupt = ScriptInterrupt::default();
    interrupt.expire();
    assert!(!interrupt.kill());
    let result = run_within("for _ = 1, 1000 do end", ScriptLimits::DEFAULT, Some(interrupt));
    assert_eq!(result, Err(timeout_error(ScriptLimits::DEFAULT)));
}

#[test]
fn time_limit_interrupts_the_conversion_of_a_long_reply() {
    let LuaInterpreter { lua, running, .. } = &LuaInterpreter::new().expect("Lua starts");
    running.budget.set(CpuTimeBudget::start_immediately(Duration::ZERO));
    let reply = RedisReply::List(vec![RedisReply::Integer(1); 1_000]);
    assert!(value::reply_to_lua(lua, &reply, running).is_err() && running.is_timed_out.get());
}

fn run_within(text: &str, limits: ScriptLimits, interrupt: Option<ScriptInterrupt>) -> Result<RedisReply, Failure> {
    run_prepared(text, |stage| stage.set_script_limits(limits), interrupt)
}

fn run_prepared(
    text: &str,
    prepare: impl FnOnce(&mut ScriptScratchKeyspace),
    interrupt: Option<ScriptInterrupt>,
) -> Result<RedisReply, Failure> {
    let LogCommand::Write(batch) = eval_command(text, &["0"]) else { unreachable!("scripts are calls") };
    let script = batch.calls().next().and_then(RedisCall::as_script).expect("it is one");
    let keyspace = state_with_all_slots().keyspace().clone();
    let mut stage = ScriptScratchKeyspace::new(keyspace, batch.batch_options().expect("it is a batch"));
    prepare(&mut stage);
    run_interruptible_script(&script, stage, interrupt.map(Arc::new)).0
}

#[test]
fn script_within_its_own_limit_stops_growing_in_a_full_process() {
    for (has_room, megabytes, fits) in [(true, 12, true), (false, 12, false), (false, 3, true)] {
        let mut host = ScriptHost::default();
        host.has_room_for = Box::new(move |_| has_room);
        let text = format!(
            "local all, long = {{}}, string.rep('x', 10000) \
             for n = 1, {megabytes} * 100 do pcall(function() all[n] = n .. long end) end return #all"
        );
        match run_prepared(&text, |stage| stage.set_host(&Arc::new(host)), None) {
            Ok(reply) => assert_eq!((reply, fits), (RedisReply::Integer(megabytes * 100), true)),
            Err(why) => assert!(!fits && why.to_string().contains(NO_MEMORY), "{megabytes} MB: {why}"),
        }
    }
}

#[test]
fn gsub_and_gmatch_end_at_the_time_limit() {
    for text in [
        "return ('a'):rep(99):gsub(('a-'):rep(30) .. 'b', '')",
        "for _ in ('a'):rep(99):gmatch(('a-'):rep(30) .. 'b') do end",
        "for _ in ('a'):rep(99):gfind(('a-'):rep(30) .. 'b') do end",
        "return ('a'):rep(1e5):gsub('[' .. ('b'):rep(1e5) .. 'a]*', '')",
        "while true do ('a'):rep(30):match(('a*'):rep(12) .. 'b') end",
        "return ('a'):gsub('a', function() while true do end end)",
    ] {
        let LogCommand::Write(batch) = eval_command(text, &["0"]) else { unreachable!("scripts are calls") };
        let brief = LogCommand::Write(batch.with_script_time(ScriptTimeLimit::Brief));
        assert_eq!(apply_on_both_replicas(&mut state_with_all_slots(), brief), NEEDS_FULL_RUN.into(), "{text}");
    }
    // The search that finds nothing is not repeated.
    assert_eval("local it = ('a'):rep(600):gmatch('a*b') for _ = 1, 1e4 do it() end return 1", "Integer(1)");
    assert_eval("return ('a'):rep(1e3):gsub('(b?)', ('%1'):rep(1e6))", "ERR not enough memory");
    assert_eval("local function f() return (('a'):gsub('a', f)) end return f()", "ERR C stack overflow");
}

#[test]
fn gsub_passes_errors_on() {
    assert_eval("local s = ('a'):gsub('a', '%2')", "ERR user_script:1: invalid capture index");
    assert_eval("local s = ('a'):gsub('a', function() error({err = 'MY a'}) end)", "MY a");
    assert_eval("return ('ab'):gsub('.', setmetatable({}, {__index = function(_, it) return it .. it end}))", "aabb");
}

#[test]
fn cjson_settings_last_for_one_script() {
    let sparse = "return cjson.encode({[1000] = 2})";
    assert_eval(&format!("cjson.encode_sparse_array(true) {sparse}"), r#"{\"1000\":2}"#);
    assert_eval(sparse, "ERR user_script:1: Cannot serialise table: excessively sparse array");
    assert_eval("return {cjson.encode_sparse_array(nil, 3)}", "List([Nil, Integer(3), Integer(10)])");
    assert_eval("cjson.encode_number_precision(3) return cjson.new().encode({1/3, 12345})", "[0.333,1.23e+04]");
    assert_eval("cjson.encode_invalid_numbers(true) return cjson.encode(cjson.decode('[NaN,-inf]'))", "[nan,-inf]");
    assert_eval("cjson.encode_invalid_numbers('null') return cjson.encode(1/0)", "null");
    assert_eval("cjson.decode_invalid_numbers(false) return (pcall(cjson.decode, 'inf'))", "Nil");
    assert_eval(
        "cjson.encode_max_depth(1) return cjson.encode({{}})",
        "ERR user_script:1: Cannot serialise, excessive nesting (2)",
    );
    assert_eval(
        "cjson.encode_number_precision(15)",
        "ERR user_script:1: bad argument #1 to 'encode_number_precision' (expected integer between 1 and 14)",
    );
}

#[test]
fn script_memory_is_limited() {
    let is_refused = |text: &str, why: &str| {
        let reply = eval_reply(text);
        // A slow machine times out first.
        let is_expected = |it: &str| it.contains(why) || it.contains("ran for more than");
        assert!(matches!(&reply, RedisReply::Failed(it) if is_expected(&it.to_string())), "{text}: {reply:?}");
    };
    let memory = "ERR not enough memory";
    is_refused("return ('x'):rep(2e9)", memory);
    is_refused("return not pcall(string.rep, 'x', 2e9) and ('x'):rep(2e9)", memory);
    is_refused("local t = {} for i = 1, 1e9 do t[i] = i end", memory);
    is_refused("return ('x'):rep(1e3):gsub('x', ('y'):rep(1e5))", memory);
    is_refused("local function f() return 1 + f() end return f()", "stack overflow");
    is_refused("local function f() return pcall(f) end return {f(), ('x'):rep(2e9)}", memory);
    // A table that is in another twice, thirty times over.
    let doubled = "local t = {} for _ = 1, 30 do t = {t, t} end return";
    is_refused(&format!("{doubled} t"), "");
    is_refused(&format!("{doubled} #cjson.encode(t)"), "nothing was changed");
    is_refused(
        "local t = {} for _ = 1, 14 do t = {t, t, t, t, t, t, t, t} end return #cmsgpack.pack(t)",
        "nothing was changed",
    );
    assert_eval("return #cjson.encode(cjson.decode(('['):rep(128) .. (']'):rep(128)))", "Integer(256)");
    // As deep as it goes.
    assert_eval("return type(cmsgpack.unpack(('\\145'):rep(127) .. '\\1'))", "table");
    assert_eval("return #{pcall(function() return unpack({}, 1, 100), 1 end)}", "Integer(3)");
    assert_eval("return unpack({5, 6}, 1, 100)", "Integer(5)");
    assert_eval("return 'and others run'", "and others run");
}

#[test]
fn a_repeated_status_or_error_counts_while_the_reply_is_built() {
    for field in ["ok", "err"] {
        let text = format!("local t = {{{field} = ('x'):rep(2^20)}} return {{t, t, t, t, t}}");
        assert_eval(&text, "ERR the answer of the script is too large");
    }
}

/// Lua holds a string once, however often it is passed.
#[test]
fn copies_of_a_repeated_argument_count_as_the_memory_of_a_script() {
    for call in ["redis.pcall('exists'", "redis.acl_check_cmd('exists'", "redis.log(0"] {
        let text = format!("local s, t = ('x'):rep(2^20), {{}} for i = 1, 128 do t[i] = s end {call}, unpack(t))");
        assert_eval(&text, "ERR not enough memory");
    }
    // It stops before it misses the last argument.
    assert_eval(
        "local s, t = ('x'):rep(2^20), {} for i = 1, 128 do t[i] = s end struct.pack(('s'):rep(129), unpack(t))",
        "ERR not enough memory",
    );
}

/// Lua's own functions are the reference.
const SAME_AS_LUA: &str = "
    local s, p, by = ...
    local function all(...) return select('#', ...) .. ':' .. table.concat({...}, ',') end
    local function try(f, ...)
        local ran, found = pcall(function(...) return all(f(...)) end, ...)
        return ran and found or 'error'
    end
    local function each(s, p)
        local found = {}
        for a, b in string.gmatch(s, p) do found[#found + 1] = tostring(a) .. '/' .. tostring(b) end
        return table.concat(found, ' ')
    end
    return table.concat({
        try(string.find, s, p), try(string.find, s, p, 3), try(string.find, s, p, -2, true), try(string.match, s, p),
        try(each, s, p), try(string.gsub, s, p, by), try(string.gsub, s, p, by, 2),
        try(string.gsub, s, p, {a = 1, b = false}), try(string.gsub, s, p, function(a) return a ~= 'b' and a end),
    }, ' ')";

#[test]
fn cjson_matches_redis() {
    assert_eval(
        r#"return cjson.encode({1, 2, {a = 1}, cjson.null, {}, 1.5, 1e300, "\n/\"", true, 1/3})"#,
        r#"[1,2,{\"a\":1},null,{},1.5,1e+300,\"\\n\\/\\\"\",true,0.33333333333333]"#,
    );
    assert_eval("return cjson.encode({[1] = 1, [5] = 2})", "[1,null,null,null,2]");
    assert_eval(
        "return cjson.encode({[1] = 1, [1000] = 2})",
        "ERR user_script:1: Cannot serialise table: excessively sparse array",
    );
    assert_eval(
        r#"return cjson.decode('{"a": [1, {"b": "\\u00e9\\ud83d\\ude00x"}]}').a[2].b"#,
        r"\xc3\xa9\xf0\x9f\x98\x80x",
    );
    assert_eval(
        "return {cjson.decode('null') == cjson.null, cjson.decode(' -1.5e1 ')}",
        "List([Integer(1), Integer(-15)])",
    );
}

#[test]
fn cmsgpack_matches_redis() {
    assert_eval(
        "return cmsgpack.pack({1, 2, {a = 1}, 1.5, -1, -33, 300, 70000, 5000000000, 'x', true, false, nil, {}})",
        r"\x8d\x01\x01\x02\x02\x03\x81\xa1a\x01\x04\xca?\xc0\x00\x00\x05\xff\x06\xd0\xdf\x07\xcd\x01,\x08\xce\x00\x01\x11p\t\xcf\x00\x00\x00\x01*\x05\xf2\x00\n\xa1x\x0b\xc3\x0c\xc2\x0e\x90",
    );
    assert_eval(
        "return cmsgpack.pack(1.1, 'a', {[1] = 1, [3] = 3})",
        r"\xcb?\xf1\x99\x99\x99\x99\x99\x9a\xa1a\x82\x01\x01\x03\x03",
    );
    assert_eval(
        "local t = {} for i = 1, 9000 do t['k' .. i] = i end return cmsgpack.unpack(cmsgpack.pack(t)).k9000",
        "Integer(9000)",
    );
    assert_eval("return cmsgpack.unpack('\\193')", "ERR user_script:1: Bad data format in input.");
    assert_eval("return cmsgpack.unpack('\\146\\1')", "ERR user_script:1: Missing bytes in input.");
    assert_eval("return {cmsgpack.unpack_limit('\\1\\2\\3', 2, 0)}", "List([Integer(2), Integer(1), Integer(2)])");
    assert_eval("return {cmsgpack.unpack_one('\\1\\2\\3', 2)}", "List([Integer(-1), Integer(3)])");
}

#[test]
fn bit_and_struct_libraries_work() {
    assert_eval(
        "return {bit.tobit(0xffffffff), bit.bnot(0), bit.tohex(255), bit.tohex(255, -4), bit.lshift(1, 31), bit.arshift(-8, 1), bit.rol(1, 33), bit.bswap(1), bit.band(7, 3, 1)}",
        r#"List([Integer(-1), Integer(-1), Bytes(b"000000ff"), Bytes(b"00FF"), Integer(-2147483648), Integer(-4), Integer(2), Integer(16777216), Integer(1)])"#,
    );
    assert_eval("return struct.pack('>I2 s <i4', 258, 'ab', -2)", r"\x01\x02ab\x00\xfe\xff\xff\xff");
    assert_eval(
        "return {struct.unpack('>I2 s', struct.pack('>I2 s', 258, 'ab'))}",
        r#"List([Integer(258), Bytes(b"ab"), Integer(6)])"#,
    );
    assert_eval("return {struct.unpack('Bc0', '\\2abc')}", r#"List([Bytes(b"ab"), Integer(4)])"#);
    assert_eval("return struct.size('!4 b i d')", "Integer(16)");
}

/// A value as Lua source, limited to what JSON and MessagePack preserve.
fn any_lua_value() -> impl Strategy<Value = String> {
    let leaf = prop_oneof![
        any::<i32>().prop_map(|number| number.to_string()),
        (any::<i16>(), 1_u8..9).prop_map(|(number, by)| format!("{number}/{by}")),
        any::<bool>().prop_map(|flag| flag.to_string()),
        proptest::collection::vec(any::<u8>(), 0..40).prop_map(|bytes| {
            let bytes = bytes.iter().map(|byte| format!("\\{byte:03}"));
            format!("'{}'", bytes.collect::<String>())
        }),
    ];
    leaf.prop_recursive(3, 24, 6, |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..20).prop_map(|items| format!("{{{}}}", items.join(","))),
            proptest::collection::btree_map("[a-z]{1,9}", inner, 0..20).prop_map(|items| {
                let items = items.iter().map(|(name, item)| format!("['{name}']={item}"));
                format!("{{{}}}", items.collect::<Vec<_>>().join(","))
            }),
        ]
    })
}

/// Patterns, some of them wrong.
const PATTERN: &str =
    r"\^?(([ab1.]|%[adlpsuwxADW%]|\[\^?[ab]-?[1%a]?\]|\(|\)|\(\)|%b\(\)|%f\[%w\]|%1)[*+?-]?){0,6}\$?%?";

const SAME: &str = "
    local function same(a, b)
        if type(a) ~= 'table' or type(b) ~= 'table' then
            return a == b or type(a) == 'number' and type(b) == 'number' and math.abs(a - b) <= 1e-13 * math.abs(a)
        end
        for k, v in pairs(a) do if not same(v, b[k]) then return false end end
        for k in pairs(b) do if a[k] == nil then return false end end
        return true
    end";

/// What scripts do to a few keys, where much fails.
fn any_script() -> impl Strategy<Value = String> {
    let calls = [
        "redis.call('set', K, V)",
        "redis.pcall('incr', K)",
        "redis.pcall('sadd', K, V, 1, 2, 3)",
        "redis.pcall('spop', K)",
        "redis.pcall('srandmember', K)",
        "redis.pcall('spop', K, 2)",
        "redis.call('del', K)",
        "redis.pcall('lpush', K, V, V)",
        "redis.pcall('lpop', K)",
        "redis.call('pexpire', K, V)",
        "redis.pcall('getset', K, V)",
        "redis.call('setnx', K, V)",
        "redis.call('incr', K)",
        "redis.pcall('hset', K, V, V)",
    ];
    let call = (proptest::sample::select(calls.to_vec()), "[abc]", 0..9_i32);
    let call = call.prop_map(|(call, key, value): (&str, String, i32)| {
        call.replace('K', &format!("'{key}'")).replace('V', &value.to_string())
    });
    proptest::collection::vec(call, 1..12).prop_map(|calls| calls.join("\n"))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn json_and_msgpack_round_trip(value in any_lua_value()) {
        let text = format!("{SAME} local v = {value} return {{same(v, cmsgpack.unpack(cmsgpack.pack(v))), same(v, cjson.decode(cjson.encode(v)))}}");
        prop_assert_eq!(eval_reply(&text), RedisReply::List(vec![RedisReply::Integer(1); 2]));
    }

    #[test]
    fn decoding_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..30), json in "[\\[\\]{}:,\"0-9a-eu\\\\ .-]{0,20}") {
        let bytes: String = bytes.iter().map(|byte| format!("\\{byte:03}")).collect();
        let json: String = json.bytes().map(|byte| format!("\\{byte:03}")).collect();
        let text = format!("pcall(cmsgpack.unpack, '{bytes}') pcall(cjson.decode, '{json}') pcall(struct.unpack, '{json}', '{bytes}') return 1");
        prop_assert_eq!(eval_reply(&text), RedisReply::Integer(1));
    }

    #[test]
    fn patterns_match_as_in_native_lua(text in "[ab1 (),.]{0,12}", pattern in PATTERN, by in "([ab]|%[0-3%]){0,3}", is_long: bool) {
        // A pattern ends at a 0, but counts as long with what follows: so our matcher runs too.
        let pattern = if is_long { pattern + &"\0".repeat(99) } else { pattern };
        let lua = Lua::new();
        let expected: String = lua
            .load(SAME_AS_LUA)
            .call((&*text, &*pattern, &*by))
            .expect("it catches all errors");
        let script = format!("return (function(...) {SAME_AS_LUA} end)(ARGV[1], ARGV[2], ARGV[3])");
        let found = apply_on_both_replicas(&mut state_with_all_slots(), eval_command(&script, &["0", &text, &pattern, &by]));
        // Lua detects some pattern errors only when matching reaches them.
        let RedisReply::Bytes(found) = found else { panic!("{found:?}") };
        let are_wrong = [expected.as_bytes(), &found].map(|it| it.starts_with(b"error"));
        prop_assert!(are_wrong == [true; 2] || found == expected, "{found:?}, not {expected}");
    }

    /// [`apply_on_both_replicas`] compares the replica that runs scripts with one that applies the log.
    #[test]
    fn logged_effects_reproduce_the_scripts_state(scripts in proptest::collection::vec(any_script(), 1..5)) {
        let mut state = state_with_all_slots();
        for script in scripts {
            apply_on_both_replicas(&mut state, eval_command(&script, &["0"]));
        }
    }
}

#[test]
fn script_over_the_brief_time_limit_rolls_back_its_batch() {
    let batch = |script_time| {
        let texts = ["return redis.call('incr', 'n')", "redis.call('del', 'n') while true do end"];
        let [LogCommand::Write(mut batch), LogCommand::Write(endless)] = texts.map(|it| eval_command(it, &["0"]))
        else {
            unreachable!("scripts are calls")
        };
        batch.commands.extend(endless.commands);
        LogCommand::Write(batch.with_script_time(script_time))
    };
    let mut state = state_with_all_slots();
    assert_eq!(apply_on_both_replicas(&mut state, batch(ScriptTimeLimit::Brief)), RedisReply::Failed(NEEDS_FULL_RUN));
    assert_eq!(state.key_count(), 0);
    let tried = ScriptTimeLimit::AfterTrial(vec![(1, timeout_error(ScriptLimits::LOWEST))].into());
    assert_eq!(apply_on_both_replicas(&mut state, batch(tried)), RedisReply::Integer(1));
    assert_eq!(state.key_count(), 1);
}

#[test]
fn undone_batch_names_its_killed_script() {
    let LogCommand::Write(mut batch) = eval_command("return 1", &["0"]) else { unreachable!("scripts are calls") };
    batch.commands.push(batch.commands[0].clone());
    let options = batch.batch_options_mut().unwrap();
    (options.release, options.is_transaction) = (ReleaseVersion::PREVIOUS, true);
    let killed = LogCommand::Write(batch.with_script_time(ScriptTimeLimit::AfterTrial(vec![(1, KILLED)].into())));
    let entry =
        TimestampedLogCommands { stamp: LogTime(2_000), expired_max: 0, eviction: None, commands: vec![killed] };
    let outcome = state_with_all_slots().expand_scripts_into_writes(entry, &mut run_script).script_replies.remove(0);
    assert_eq!(outcome.unwrap().write_result(), Some(&WriteResult::Undone(limit::killed_at(1))));
}

#[test]
fn unpack_refuses_a_range_whose_length_overflows() {
    // The last would wrap to the range 1 to 2.
    for range in ["-2, 2147483647", "0, 2147483646", "-2147483648", "'-2147483648', '2147483646'", "0/0", "1, 2^32 + 2"]
    {
        let reply = eval_reply(&format!("local list = {{unpack({{1, 2, 3}}, {range})}} return #list"));
        assert!(reply.failure().is_some_and(|it| it.to_string().contains("too many results")), "{range}: {reply:?}");
    }
    assert_eq!(eval_reply("return select('#', unpack({1, 2, 3}, -1, 5))"), RedisReply::Integer(7));
    assert_eq!(eval_reply("return unpack({1, 2, 3}, 2)"), RedisReply::Integer(2));
}
