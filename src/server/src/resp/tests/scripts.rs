//! Scripts as libraries send them: the text once, then its hash.

use super::{RespTestClient, with_port};

/// Renews a lock, if it is still the client's, as libraries do.
const EXTEND: &str = "local token = redis.call('get', KEYS[1]) \
     if not token or token ~= ARGV[1] then return 0 end \
     local left = redis.call('pttl', KEYS[1]) \
     redis.call('pexpire', KEYS[1], ARGV[2] + left) return 1";

#[test]
fn a_script_is_sent_once_and_then_called_by_its_hash() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        let loaded = client.run_inline(&format!("SCRIPT LOAD \"{EXTEND}\"")).await;
        let hash = loaded.strip_prefix("$40 ").expect("a hash");
        let calls = format!(
            "SET lock me PX 10000 NX\r\nEVALSHA {hash} 1 lock you 90000\r\nEVALSHA {hash} 1 lock me 90000\r\nTTL lock"
        );
        assert_eq!(client.run_inline(&calls).await, "+OK :0 :1 :100");

        // What came before it in a pipeline is known, and so is a text that was run.
        let text = "return redis.call('incr', KEYS[1])";
        let hash = steadfast_lua::sha1_hex(text.as_bytes());
        let pipeline = format!("SCRIPT EXISTS {hash}\r\nEVAL \"{text}\" 1 n\r\nEVALSHA {hash} 1 n\r\nGET n");
        assert_eq!(client.run_inline(&pipeline).await, "*1 :0 :1 :2 $1 2");

        // In a transaction each answers for itself, and the others stand.
        let unknown = "0".repeat(40);
        let pipeline = format!("MULTI\r\nINCR n\r\nEVALSHA {unknown} 1 n\r\nEVALSHA {hash} 1 n\r\nGET n\r\nEXEC");
        let answers = "+OK +QUEUED +QUEUED +QUEUED +QUEUED *4 :3 \
                       -NOSCRIPT No matching script. Please use EVAL. :4 $1 4";
        assert_eq!(client.run_inline(&pipeline).await, answers);

        let answers = client
            .run_inline("SCRIPT FLUSH\r\nEVAL \"return redis.call('set', 'other', 1)\" 1 n\r\nEVAL \"return 7\" 0")
            .await;
        assert_eq!(answers, "+OK +OK :7");
    });
}

#[test]
fn functions_are_loaded_called_and_deleted() {
    const LIBRARY: &str = "\"#!lua name=counters\\n\
        local function add(keys, args) return redis.call('INCRBY', keys[1], args[1]) end\\n\
        redis.register_function('add', add)\\n\
        redis.register_function{function_name='peek', callback=add, flags={'no-writes'}} -- last\"";
    with_port(3, async |port| {
        let mut client = RespTestClient::connect(&port);
        let load = |code: &str| format!("FUNCTION LOAD \"#!lua name=other\\n{code}\"");
        for (command, reply) in [
            (&*format!("FUNCTION LOAD {LIBRARY}"), "$8 counters"),
            (&format!("FUNCTION LOAD {LIBRARY}"), "-ERR Library 'counters' already exists"),
            (&format!("FUNCTION LOAD REPLACE {LIBRARY}"), "$8 counters"),
            ("FCALL add 1 n 5\r\nFCALL ADD 1 n 2", ":5 :7"),
            ("FCALL add 1 n x", "on @user_script:2."),
            ("FCALL add x n", "-ERR Bad number of keys provided"),
            ("FCALL peek 1 n 1", "-ERR Write commands are not allowed"),
            ("FCALL_RO add 1 n 1", "-ERR Can not execute a script with write flag"),
            ("FCALL \"return 1\" 0", "-ERR Function not found"),
            ("EVAL \"return type(redis.register_function)\" 0", "$3 nil"),
            ("FUNCTION LIST LIBRARYNAME c*", "$4 peek $11 description $-1 $5 flags *1 $9 no-writes"),
            ("FUNCTION LOAD \"return 1\"", "-ERR Missing library metadata"),
            (&load("return 1"), "-ERR No functions registered"),
            (&load("redis.register_function('add', type)"), "-ERR Function add already exists"),
            (&load("redis.register_function([[a'b]], type)"), "-ERR Function and Library names can only"),
            (&load("redis.call('GET', 'n')"), "-NOPERM"),
            ("EVAL \"return redis.acl_check_cmd('nope')\" 0", "-ERR Invalid command passed"),
            (
                r##"FUNCTION LOAD "#!lua name='q'\nserver.register_function('q', function() redis.register_function('r', type) end)""##,
                "$1 q",
            ),
            ("FCALL q 0", "attempt to call field 'register_function'"),
            ("FUNCTION DELETE counters\r\nFCALL add 1 n 1\r\nGET n", "+OK -ERR Function not found $1 7"),
        ] {
            let found = client.run_inline(command).await;
            assert!(found.contains(reply), "{command}: {found}");
        }
    });
}

#[test]
fn slow_scripts_take_effect_once_and_endless_ones_never() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        // Each ends by the count of its rounds: from a brief run or less to far more than that.
        for (count, rounds) in (1..).zip([1, 100_000, 400_000, 1_600_000]) {
            let script = format!("redis.call('incr', 'n') for _ = 1, {rounds} do end return 1");
            let replies = client.run_inline(&format!("INCR m\r\nEVAL \"{script}\" 1 n\r\nMGET m n")).await;
            assert_eq!(replies, format!(":{count} :1 *2 $1 {count} $1 {count}"));
        }
        let endless = "EVAL \"redis.call('incr', 'n') while true do end\" 1 n";
        let replies = client.run_inline(&format!("INCR n\r\n{endless}\r\nINCR n")).await;
        let ended = "-ERR the script ran for more than 500 ms (script_timeout_ms) and was ended; nothing was changed";
        assert_eq!(replies, format!(":5 {ended} :6"));
    });
}

#[test]
fn a_script_loaded_in_a_transaction_runs_in_it() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let hash = steadfast_lua::sha1_hex(b"return 7");
        let commands = format!("MULTI\r\nSCRIPT LOAD 'return 7'\r\nEVALSHA {hash} 0\r\nUNWATCH\r\nASKING\r\nEXEC");
        let replies = client.run_inline(&commands).await;
        assert!(replies.ends_with(&format!("*4 $40 {hash} :7 +OK +OK")), "{replies}");
    });
}

#[test]
fn function_dumps_are_those_of_redis() {
    /// Library `a` with function `f`, which Redis 7.0.15 has compressed.
    const OF_REDIS: &str = r#""\xf5\xc3@E@c\x1f#!lua name=a\nredis.register_func\ttion('f', \xe0\x00\r\n) return 'a\xe0\x16\x00\x05' end)\n\x00\xdf\x87=\xfb\xeb\x9f/\xab""#;
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.send("FUNCTION DUMP\r\n").await;
        client.expect_bytes(b"$10\r\n\n\x00]\x9b\\@\x0f\x7f\xa2\xda\r\n").await;
        let load = |library: &str, function: &str| {
            format!("FUNCTION LOAD \"#!lua name={library}\\nredis.register_function('{function}', function() end)\"")
        };
        let restore = |policy: &str| format!("FUNCTION RESTORE {OF_REDIS} {policy}");
        for (command, reply) in [
            (load("b", "f"), "$1 b"),
            (restore("REPLACE"), "-ERR Function f already exists"),
            (restore("FLUSH") + "\r\nFCALL f 0", "+OK $32 aaaa"),
            (restore(""), "-ERR Library a already exists"),
            (load("c", "g"), "$1 c"),
            (restore("REPLACE") + "\r\nFCALL g 0", "+OK $-1"),
            (restore("MERGE"), "-ERR Wrong restore policy"),
            ("FUNCTION RESTORE 0123456789ab".into(), "-ERR DUMP payload version or checksum are wrong"),
        ] {
            let found = client.run_inline(&command).await;
            assert!(found.starts_with(reply), "{command}: {found}");
        }
        let dump: String =
            port.node.settings().libraries().dump().iter().map(|byte| format!("\\x{byte:02x}")).collect();
        let replies = client.run_inline(&format!("FUNCTION FLUSH\r\nFUNCTION RESTORE \"{dump}\"\r\nFCALL g 0")).await;
        assert_eq!(replies, "+OK +OK $-1");
    });
}

#[test]
fn scripts_can_ask_about_commands() {
    with_port(1, async |port| {
        port.node.commands().script_host().describe_commands.set(crate::resp::describe_commands).unwrap();
        let script = "EVAL \"return(redis.call('COMMAND','GETKEYS','MSET','a','1','b','2'))\" 0";
        assert_eq!(RespTestClient::connect(&port).run_inline(script).await, "*2 $1 a $1 b");
    });
}

#[test]
fn exec_heeds_the_revocation_of_a_command_that_runs_as_another() {
    with_port(1, async |port| {
        let (mut admin, mut ada) = (RespTestClient::connect(&port), RespTestClient::connect(&port));
        assert_eq!(admin.run_inline("EVAL \"return 1\" 0\r\nACL SETUSER ada on >pw ~* +@all").await, ":1 +OK");
        assert_eq!(ada.run_inline("AUTH ada pw").await, "+OK");
        let by_hash = format!("{} 1 k", steadfast_lua::sha1_hex(b"return 1"));
        for (name, args) in [("EVALSHA", by_hash.as_str()), ("SORT", "k"), ("GEORADIUS", "k 1 1 9 km STORE k")] {
            ada.send(format!("MULTI\r\n{name} {args}\r\n")).await;
            ada.expect_bytes(b"+OK\r\n+QUEUED\r\n").await;
            assert_eq!(admin.run_inline(&format!("ACL SETUSER ada -{name}")).await, "+OK");
            let reply = ada.run_inline("EXEC").await;
            assert!(reply.starts_with("-NOPERM"), "{name}: {reply}");
        }
    });
}

#[test]
fn scripts_treat_numbers_as_redis_does() {
    super::check_replies(&[
        ("EVAL \"return redis.call('HINCRBY', KEYS[1], 'f', -tonumber(ARGV[1]))\" 1 h 0", ":0"),
        ("EVAL \"return math.random(ARGV[1], ARGV[2])\" 0 5 5", ":5"),
        ("EVAL \"return math.random(ARGV[1])\" 0 1", ":1"),
        ("EVAL \"return type(os.clock())\" 0", "$6 number"),
    ]);
}

#[test]
fn info_in_a_script_has_the_fields_of_info() {
    with_port(1, async |port| {
        crate::resp::describe_node_to_scripts(&port);
        let mut client = RespTestClient::connect(&port);
        let mut field_names = async |command| {
            let info = client.run_inline(command).await;
            info.split(' ').filter_map(|it| Some(it.split_once(':')?.0.to_owned())).collect::<Vec<_>>()
        };
        let outside = field_names("INFO memory").await;
        assert!(outside.contains(&"maxmemory".to_owned()), "{outside:?}");
        assert_eq!(field_names("EVAL \"return redis.call('INFO', 'memory')\" 0").await, outside);
    });
}
