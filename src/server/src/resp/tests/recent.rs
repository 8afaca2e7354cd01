//! Commands and options that came after Redis 7.0. The replies are those of Redis 8.8, or of Valkey 9.1 for its own.

use super::{RespTestClient, check_replies, with_port};

#[test]
fn conditional_string_writes() {
    check_replies(&[
        ("SET k v IFEQ a", "$-1"),
        ("SET k v IFNE a", "+OK"),
        ("SET k w IFEQ v GET", "$1 v"),
        ("SET k x IFEQ v", "$-1"),
        ("DIGEST k", "$16 aceee8f5de193e29"),
        ("DIGEST none", "$-1"),
        ("SET k v IFDNE ACEEE8F5DE193E29", "$-1"),
        ("SET k v IFDEQ aceee8f5de193e29", "+OK"),
        ("SET k v IFDEQ short", "-ERR must be exactly 16 hexadecimal characters"),
        ("DELEX k IFNE v", ":0"),
        ("DELEX none IFNE v", ":0"),
        ("DELEX k IFEQ v", ":1"),
        ("RPUSH l a", ":1"),
        ("DELEX l IFNE a", "-ERR Key should be of string type if conditions are specified"),
        ("DELEX l", ":1"),
        ("MSETEX 2 a 1 b 2 EX 100", ":1"),
        ("MSETEX 2 c 3 b 3 NX", ":0"),
        ("MSETEX 2 a 3 c 3 XX", ":0"),
        ("MSETEX 1 b 4 XX KEEPTTL", ":1"),
        ("MGET a b c", "*3 $1 1 $1 4 $-1"),
        ("PERSIST b", ":1"),
        ("MSETEX 2 a 1", "-ERR wrong number of key-value pairs"),
        ("COMMAND GETKEYS MSETEX 2 a 1 b 2 NX", "*2 $1 a $1 b"),
    ]);
}

#[test]
fn bounded_increments() {
    check_replies(&[
        ("INCREX i", "*2 :1 :1"),
        ("INCREX i BYINT 5 UBOUND 3 EX 100", "*2 :1 :0"),
        ("TTL i", ":-1"),
        ("INCREX i BYINT 5 UBOUND 3 SATURATE PXAT 4000000000000", "*2 :3 :2"),
        ("INCREX i EX 100 ENX", "*2 :4 :1"),
        ("PEXPIRETIME i", ":4000000000000"),
        ("INCREX i BYINT 9223372036854775807", "*2 :4 :0"),
        ("INCREX i PERSIST", "*2 :5 :1"),
        ("TTL i", ":-1"),
        ("INCREX i LBOUND 2 UBOUND 1", "-ERR LBOUND can't be greater than UBOUND"),
        ("INCREX i BYINT -9 LBOUND 0 SATURATE", "*2 :0 :-5"),
        ("INCREX f BYFLOAT 0.1", "*2 $3 0.1 $3 0.1"),
        ("INCREX f BYFLOAT 0.2", "*2 $3 0.3 $3 0.2"),
        ("INCREX f BYFLOAT 5 UBOUND 1.5", "*2 $3 0.3 $1 0"),
        ("INCREX f BYFLOAT 5 UBOUND 1.50 SATURATE", "*2 $3 1.5 $3 1.2"),
        ("INCREX f", "-ERR value is not an integer or out of range"),
    ]);
}

#[test]
fn bitwise_operators() {
    check_replies(&[
        ("SET a 7", "+OK"),
        ("SET b 1", "+OK"),
        ("SET c 9", "+OK"),
        ("BITOP DIFF d a b c", ":1"),
        ("BITFIELD d GET u8 0", "*1 :6"),
        ("BITOP DIFF1 d a b c", ":1"),
        ("BITFIELD d GET u8 0", "*1 :8"),
        ("BITOP ANDOR d a b c", ":1"),
        ("BITFIELD d GET u8 0", "*1 :49"),
        ("BITOP ONE d a b c", ":1"),
        ("BITFIELD d GET u8 0", "*1 :14"),
        ("BITOP DIFF d a", "-ERR BITOP DIFF must be called with at least two source keys."),
    ]);
}

#[test]
fn collection_options() {
    check_replies(&[
        ("ZADD z 5 a 7 b", ":2"),
        ("ZUNION 2 z z WEIGHTS 2 3 AGGREGATE COUNT WITHSCORES", "*4 $1 a $1 5 $1 b $1 5"),
        ("ZREVRANK z a WITHSCORE", "*2 :1 $1 5"),
        ("HSET h f v", ":1"),
        ("HSCAN h 0 NOVALUES", "*2 $1 0 *1 $1 f"),
        ("HSETEX h NX FIELDS 1 f w", ":0"),
        ("HSETEX new XX FIELDS 1 f w", ":0"),
        ("HSETEX h XX FIELDS 1 f w", ":1"),
        ("ZSCAN z 0 MATCH a NOSCORES", "*2 $1 0 *1 $1 a"),
    ]);
}

#[test]
fn georadius_stores() {
    check_replies(&[
        ("GEOADD g 13.361389 38.115556 store 15.087269 37.502669 b", ":2"),
        ("GEORADIUS g 15 37 200 km STORE d COUNT 1", ":1"),
        ("ZRANGE d 0 -1 WITHSCORES", "*2 $1 b $16 3479447370796909"),
        ("GEORADIUSBYMEMBER g store 1 km", "*1 $5 store"),
        ("GEORADIUSBYMEMBER g store 200 km STOREDIST d", ":2"),
        ("ZRANGEBYSCORE d 166 167", "*1 $1 b"),
        ("GEORADIUS g 0 0 1 km STORE d", ":0"),
        ("EXISTS d", ":0"),
        ("GEORADIUS_RO g 15 37 200 km STORE d", "-ERR syntax error"),
        ("EVAL \"return redis.call('GEORADIUS', 'g', 15, 37, 200, 'km', 'STORE', 'e')\" 0", ":2"),
        ("ZCARD e", ":2"),
    ]);
}

#[test]
fn stream_deletions_heed_groups() {
    check_replies(&[
        ("XADD x 1 f v", "$3 1-0"),
        ("XADD x 2 f v", "$3 2-0"),
        ("XADD x 3 f v", "$3 3-0"),
        ("XADD x 4 f v", "$3 4-0"),
        ("XADD x 5 f v", "$3 5-0"),
        ("XGROUP CREATE x g 0", "+OK"),
        ("XGROUP CREATE x h 0", "+OK"),
        (
            "XREADGROUP GROUP g c COUNT 4 STREAMS x >",
            "*1 *2 $1 x *4 *2 $3 1-0 *2 $1 f $1 v *2 $3 2-0 *2 $1 f $1 v *2 $3 3-0 *2 $1 f $1 v *2 $3 4-0 *2 $1 f $1 v",
        ),
        ("XACKDEL x g ACKED IDS 2 2 5", "*2 :2 :-1"),
        ("XGROUP DESTROY x h", ":1"),
        ("XTRIM x ACKED MAXLEN 0", ":1"),
        ("XDELEX x ACKED IDS 2 1 5", "*2 :2 :2"),
        ("XDELEX x IDS 2 1 1", "*2 :1 :-1"),
        ("XPENDING x g", "*4 :3 $3 1-0 $3 4-0 *1 *2 $1 c $1 3"),
        ("XDELEX x DELREF IDS 1 1", "*1 :-1"),
        ("XADD x DELREF MAXLEN 3 6 f v", "$3 6-0"),
        ("XPENDING x g", "*4 :1 $3 4-0 $3 4-0 *1 *2 $1 c $1 1"),
        ("XACKDEL x g IDS 1 4", "*1 :1"),
        ("XLEN x", ":2"),
        ("XREAD STREAMS x +", "*1 *2 $1 x *1 *2 $3 6-0 *2 $1 f $1 v"),
        ("XDELEX none IDS 1 1", "*1 :-1"),
    ]);
}

#[test]
fn released_entries_are_claimed_first() {
    check_replies(&[
        ("XADD x 1 f v", "$3 1-0"),
        ("XADD x 2 f v", "$3 2-0"),
        ("XADD x 3 f v", "$3 3-0"),
        ("XGROUP CREATE x g 0", "+OK"),
        ("XREADGROUP GROUP g c COUNT 2 STREAMS x >", "*1 *2 $1 x *2 *2 $3 1-0 *2 $1 f $1 v *2 $3 2-0 *2 $1 f $1 v"),
        ("XNACK x g SILENT IDS 2 2 3", ":1"),
        ("XPENDING x g 2 2 1", "*1 *4 $3 2-0 $0 :-1 :0"),
        ("XPENDING x g", "*4 :2 $3 1-0 $3 2-0 *1 *2 $1 c $1 1"),
        (
            "XINFO GROUPS x",
            "*1 *12 $4 name $1 g $9 consumers :1 $7 pending :2 $17 last-delivered-id $3 2-0 $12 entries-read :2 $3 lag :1",
        ),
        ("XAUTOCLAIM x g d 99999 0 JUSTID", "*3 $3 0-0 *1 $3 2-0 *0"),
        ("XREADGROUP GROUP g d CLAIM 99999 STREAMS x >", "*1 *2 $1 x *1 *4 $3 3-0 *2 $1 f $1 v :0 :0"),
        ("XPENDING x g", "*4 :3 $3 1-0 $3 3-0 *2 *2 $1 c $1 1 *2 $1 d $1 2"),
        ("XNACK x none FAIL IDS 1 1", "-NOGROUP No such key 'x' or consumer group 'none'"),
    ]);
}

#[test]
fn a_blocked_reader_claims_an_entry_once_it_is_idle() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("XADD x 1 f v\r\nXGROUP CREATE x g 0\r\nXREADGROUP GROUP g c STREAMS x >").await;
        let reply = client.run_inline("XREADGROUP GROUP g d BLOCK 3000 CLAIM 1000 STREAMS x >").await;
        let idle = reply.strip_prefix("*1 *2 $1 x *1 *4 $3 1-0 *2 $1 f $1 v :").and_then(|it| it.strip_suffix(" :1"));
        assert!(idle.is_some_and(|ms| (1_000..1_500).contains(&ms.parse::<u64>().unwrap())), "{reply}");
        assert_eq!(client.run_inline("XPENDING x g").await, "*4 :1 $3 1-0 $3 1-0 *1 *2 $1 d $1 1");
    });
}

#[test]
fn released_entries_survive_a_dump() {
    let restore = "EVAL \"return redis.call('RESTORE', 'y', 0, redis.call('DUMP', 'x'))\" 0";
    check_replies(&[
        ("XADD x 1 f v\r\nXGROUP CREATE x g $\r\nXNACK x g FAIL IDS 1 1 FORCE RETRYCOUNT 7", "$3 1-0 +OK :1"),
        (restore, "+OK"),
        ("XPENDING y g - + 1\r\nXINFO CONSUMERS y g", "*1 *4 $3 1-0 $0 :-1 :7 *0"),
    ]);
}

#[test]
fn a_read_only_script_cannot_store_by_georadius() {
    with_port(1, async |port| {
        let script = "EVAL_RO \"return redis.call('GEORADIUS', 'g', 0, 0, 1, 'm', 'STORE', 'd')\" 0";
        let reply = RespTestClient::connect(&port).run_inline(script).await;
        assert!(reply.starts_with("-ERR Write commands are not allowed"), "{reply}");
    });
}

#[test]
fn a_resent_message_is_added_once() {
    // After this id, the next ones do not depend on the time.
    check_replies(&[
        ("XADD x 9000000000000 f v\r\nXCFGSET x IDMP-MAXSIZE 2", "$15 9000000000000-0 +OK"),
        ("XADD x IDMP p a * f v", "$15 9000000000000-1"),
        ("XADD x IDMP q a * f v", "$15 9000000000000-2"),
        ("XADD x IDMPAUTO p * f v g w", "$15 9000000000000-3"),
        ("XADD x IDMPAUTO p * g w f v", "$15 9000000000000-3"),
        ("XADD x MAXLEN 0 IDMP p a * f w\r\nXLEN x", "$15 9000000000000-1 :4"),
        ("XADD x IDMPAUTO p * g v f w", "$15 9000000000000-4"),
        ("XADD x IDMP p a * f v", "$15 9000000000000-5"),
        ("XCFGSET x IDMP-MAXSIZE 2\r\nXADD x IDMP q a * f v", "+OK $15 9000000000000-2"),
        ("XCFGSET x IDMP-DURATION 5\r\nXADD x IDMP q a * f v", "+OK $15 9000000000000-6"),
        ("XADD x IDMP p a 1 f v", "-ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"),
        ("XCFGSET x IDMP-MAXSIZE 0", "-ERR IDMP-MAXSIZE must be between 1 and 10000 entries"),
    ]);
}

#[test]
fn unsorted_places_come_in_the_order_of_redis() {
    check_replies(&[
        ("GEOADD g 13.36 38.11 a 15.08 37.5 b 12.5 41.9 c 9.1 39.2 d 14.5 35.9 e 10.2 36.8 f", ":6"),
        ("GEORADIUS g 13 38 500 km", "*6 $1 a $1 b $1 c $1 e $1 d $1 f"),
        ("GEOSEARCH g FROMMEMBER d BYBOX 1200 900 km", "*6 $1 f $1 d $1 e $1 a $1 b $1 c"),
        ("GEOADD poles 45 65 near -135 85.05 beyond", ":2"),
        ("GEORADIUSBYMEMBER poles near 5009431 m", "*2 $4 near $6 beyond"),
    ]);
}

#[test]
fn members_at_one_place_ascend_by_name_in_either_direction() {
    check_replies(&[
        ("GEOADD g 13 38 a 13 38 b 14 38 c 14 38 d", ":4"),
        ("GEORADIUS g 13 38 500 km ASC", "*4 $1 a $1 b $1 c $1 d"),
        ("GEORADIUS g 13 38 500 km DESC", "*4 $1 c $1 d $1 a $1 b"),
    ]);
}
