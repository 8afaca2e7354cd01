//! What follows from the table of connection commands.

use super::nodes::with_nodes;
use super::*;

#[test]
fn command_info_reports_key_positions() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let mut ask = async |args: &str| client.run_inline(&format!("COMMAND {args}")).await;
        let get = "*10 $3 get :2 *1 +readonly :1 :1 :1 *2 +@read +@string *0 *1 *6 $5 flags *2 +RO +access \
                   $12 begin_search *4 $4 type $5 index $4 spec *2 $5 index :1 \
                   $9 find_keys *4 $4 type $5 range $4 spec *6 $7 lastkey :0 $7 keystep :1 $5 limit :0 *0";
        let echo = "*10 $4 echo :2 *0 :0 :0 :0 *1 +@connection *0 *0 *0";
        assert_eq!(ask("INFO get nosuch Echo").await, format!("*3 {get} $-1 {echo}"));
        for (name, part) in [
            ("mset", "*10 $4 mset :-3 *1 +write :1 :-1 :2 "),
            ("mset", " lastkey :-1 $7 keystep :2 "),
            ("blpop", "*10 $5 blpop :-3 *2 +write +blocking :1 :-2 :1 "),
            ("blmpop", "*10 $6 blmpop :-5 *3 +write +blocking +movablekeys :0 :0 :0 "),
            ("blmpop", " index :2 $9 find_keys *4 $4 type $6 keynum "),
            ("msetex", " firstkey :1 $7 keystep :2 "),
            ("xread", " keyword $7 STREAMS "),
            ("publish", "*10 $7 publish :3 *1 +pubsub :0 :0 :0 "),
            ("object", " object|encoding :3 *1 +readonly :2 :2 :1 "),
            ("config|set", "*1 *10 $10 config|set :-4 *1 +admin "),
        ] {
            let entry = ask(&format!("INFO {name}")).await;
            assert!(entry.contains(part), "{entry}");
        }
        assert_eq!(ask("GETKEYS BLPOP a b 0").await, "*2 $1 a $1 b");
        assert_eq!(ask("GETKEYSANDFLAGS GET a").await, "*1 *2 $1 a *2 +RO +access");
        assert_eq!(ask("LIST FILTERBY PATTERN GETD*").await, "*1 $6 getdel");
        assert!(ask("LIST FILTERBY ACLCAT hyperloglog").await.starts_with("*3 "));
        assert_eq!(ask("GETKEYS MSET a 1 b 2").await, "*2 $1 a $1 b");
        assert_eq!(ask("GETKEYS NOSUCH").await, "-ERR Invalid command specified");
        assert_eq!(ask("GETKEYS SPUBLISH a b").await, "-ERR The command has no key arguments");
        assert_eq!(ask("GETKEYS PING").await, "-ERR The command has no key arguments");
        assert_eq!(ask("GETKEYS WATCH a b").await, "*2 $1 a $1 b");
        assert_eq!(ask("GETKEYS EVAL return 0").await, "*0");
        assert_eq!(ask("NOSUCH").await, "-ERR unknown subcommand 'NOSUCH'. Try COMMAND HELP.");
        let count = ask("COUNT").await;
        assert!(ask("").await.starts_with(&format!("*{} ", &count[1..])));
        assert!(ask("DOCS ping").await.contains("$10 connection"));
    });
}

#[test]
fn integers_are_printed_and_ordered_as_in_redis() {
    with_nodes(3, 1, async |nodes| {
        const NANOSECONDS: &str = "1727300000123456768";
        let score = format!("$19 {NANOSECONDS}");
        let script = "EVAL \"return(redis.call('ZSCORE','z','a'))\" 0";
        let replies =
            nodes.ask(0, &format!("ZINCRBY z {NANOSECONDS} a\r\n{script}\r\nZSCAN z 0\r\nZINCRBY z 5e18 b")).await;
        assert_eq!(replies, format!("{score} {score} *2 $1 0 *2 $1 a {score} $5 5e+18"));
        let members = "*3 $2 -1 $1 9 $2 10";
        let replies = nodes.ask(0, "SADD s 10 9 -1\r\nSMEMBERS s\r\nSUNION s\r\nSSCAN s 0").await;
        assert_eq!(replies, format!(":3 {members} {members} *2 $1 0 {members}"));
    });
}

#[test]
fn a_small_hash_lists_its_fields_in_the_order_of_their_creation() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("HSET h z 1 a 2 m 3\r\nHSET h z 4\r\nHDEL h a\r\nHSET h a 5\r\nCOPY h copy").await;
        assert_eq!(client.run_inline("HKEYS h\r\nHVALS copy").await, "*3 $1 z $1 m $1 a *3 $1 4 $1 3 $1 5");
    });
}

#[test]
fn idle_time_grows_until_a_key_is_used() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let asked = "OBJECT IDLETIME read\r\nOBJECT IDLETIME written\r\nOBJECT IDLETIME idle\r\nOBJECT IDLETIME none";
        client.run_inline(&format!("MSET read 1 written 1 idle 1\r\n{asked}")).await;
        tokio::time::sleep(Duration::from_millis(5_500)).await;
        client.run_inline("GET read\r\nINCR written\r\nTTL idle").await;
        assert_eq!(client.run_inline(asked).await, ":0 :0 :5 $-1");
    });
}

#[test]
fn reads_across_shards_reset_the_idle_time_at_whichever_node_they_run() {
    with_nodes(3, 4, async |nodes| {
        let idle_times = async || {
            let mut replies = Vec::new();
            for key in ["a", "b", "c", "d"] {
                replies.push(nodes.ask(0, &format!("OBJECT IDLETIME {key}")).await);
            }
            replies
        };
        assert_eq!(nodes.ask(0, "MSET a 1 b 1 c 1 d 1").await, "+OK");
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(idle_times().await, [":0"; 4]);
        for read in ["MGET a b c d", "EVAL \"return redis.call('MGET', unpack(KEYS))\" 4 a b c d"] {
            for at in 0..3 {
                tokio::time::sleep(Duration::from_millis(3_300)).await;
                assert_eq!(idle_times().await, [":3"; 4]);
                assert!(nodes.ask(at, read).await.starts_with("*4"));
                assert_eq!(idle_times().await, [":0"; 4], "after {read} at node {at}");
            }
        }
    });
}

#[test]
fn no_key_is_idle_while_a_node_cannot_tell_what_it_has_read() {
    with_nodes(3, 1, async |nodes| {
        let leader = nodes.leader(0);
        assert_eq!(nodes.ask(leader, "SET k 1\r\nOBJECT IDLETIME k").await, "+OK :0");
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_ne!(nodes.ask(leader, "OBJECT IDLETIME k").await, ":0");
        nodes.cut_off((leader + 1) % 3);
        assert_eq!(nodes.ask(leader, "OBJECT IDLETIME k").await, ":0");
    });
}

#[test]
fn no_touch_holds_in_transactions() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("MSET plain 1 watched 1 scripted 1\r\nOBJECT IDLETIME plain\r\nCLIENT NO-TOUCH ON").await;
        tokio::time::sleep(Duration::from_millis(5_500)).await;
        client.run_inline("MULTI\r\nGET plain\r\nEXEC").await;
        let script = "EVAL \"return redis.call('GET', KEYS[1])\" 1 scripted";
        client.run_inline(&format!("WATCH other\r\nMULTI\r\nGET watched\r\n{script}\r\nEXEC")).await;
        let asked = "OBJECT IDLETIME plain\r\nOBJECT IDLETIME watched\r\nOBJECT IDLETIME scripted";
        assert_eq!(client.run_inline(asked).await, ":5 :5 :5");
    });
}

#[test]
fn scores_are_summed_from_the_smallest_set_on_as_in_redis() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("ZADD a 0.1 x\r\nZADD b 0.2 x 1 y\r\nZADD c 0.3 x 1 y 1 z").await;
        for command in ["ZUNIONSTORE d 3 c b a", "ZINTERSTORE d 3 c b a"] {
            client.run_inline(command).await;
            assert_eq!(client.run_inline("ZSCORE d x").await, "$18 0.6000000000000001");
        }
    });
}

#[test]
fn default_takes_any_password_while_there_are_no_logins() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        assert_eq!(client.run_inline("AUTH default any").await, "+OK");
        assert!(client.run_inline("HELLO 3 AUTH default any").await.contains(" proto :3 "));
        for refused in ["AUTH any", "AUTH ada any"] {
            assert!(client.run_inline(refused).await.starts_with("-ERR AUTH "));
        }
    });
}

#[test]
fn descriptions_of_a_client_have_the_numbers_that_libraries_parse() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("ACL SETUSER ada on >pw ~app:* +@all\r\nAUTH ada pw\r\nGET other").await;
        for command in ["CLIENT INFO", "CLIENT LIST", "ACL LOG"] {
            let reply = RespTestClient::connect(&port).run_inline(command).await;
            for field in "id age idle db sub psub multi qbuf qbuf-free argv-mem obl oll omem tot-mem".split(' ') {
                assert!(reply.contains(&format!(" {field}=")), "{field}: {reply}");
            }
        }
    });
}

#[test]
fn command_shows_that_georadius_may_store() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        for (name, centre) in [("GEORADIUS", "1 1"), ("GEORADIUSBYMEMBER", "m")] {
            assert!(client.run_inline(&format!("COMMAND INFO {name}")).await.contains(" *2 +write +movablekeys "));
            assert!(client.run_inline(&format!("COMMAND INFO {name}_RO")).await.contains(" *1 +readonly "));
            let keys = client.run_inline(&format!("COMMAND GETKEYS {name} a {centre} 5 km STORE b")).await;
            assert_eq!(keys, "*2 $1 a $1 b");
        }
    });
}

#[test]
fn a_malformed_subcommand_aborts_its_transaction() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        for command in ["XGROUP CREATE s g", "XINFO GROUPS s more", "XINFO NOSUCH s", "OBJECT NOSUCH s"] {
            let replies = client.run_inline(&format!("MULTI\r\nSET s 1\r\n{command}\r\nEXEC")).await;
            assert!(replies.contains("-EXECABORT "), "{replies}");
        }
        for command in ["XGROUP CREATE s g 0 NOSUCH", "OBJECT FREQ s"] {
            let replies = client.run_inline(&format!("MULTI\r\nSET s 1\r\n{command}\r\nEXEC")).await;
            assert!(replies.contains(" *2 +OK -"), "{replies}");
        }
    });
}

#[test]
fn client_reply_withholds_replies_but_runs_the_commands() {
    check_replies(&[
        ("CLIENT REPLY OFF\r\nINCR n\r\nNOSUCH\r\nPING\r\nCLIENT REPLY ON\r\nGET n", "+OK $1 1"),
        ("CLIENT REPLY SKIP\r\nINCR n\r\nINCR n", ":3"),
        ("CLIENT REPLY OFF\r\nMULTI\r\nINCR n\r\nEXEC\r\nRESET\r\nGET n", "+RESET $1 4"),
        ("CLIENT REPLY MAYBE", "-ERR syntax error"),
    ]);
}

#[test]
fn a_set_up_script_may_tune_what_has_no_effect_here() {
    check_replies(&[
        ("CONFIG SET hash-max-listpack-entries 64 list-compress-depth 1", "+OK"),
        ("CONFIG REWRITE", "+OK"),
    ]);
}

#[test]
fn commands_of_modules_say_that_the_module_is_missing() {
    with_port(1, async |port| {
        for command in ["JSON.GET k", "ft.search index *"] {
            let reply = RespTestClient::connect(&port).run_inline(command).await;
            assert!(reply.starts_with("-ERR unknown command") && reply.contains("module"), "{reply}");
        }
    });
}
