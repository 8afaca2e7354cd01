//! What programs count on beyond a command's documented reply.

use super::nodes::with_nodes;

#[test]
fn pipelined_scripts_draw_different_numbers() {
    with_nodes(3, 1, async |nodes| {
        nodes.ask(0, &"EVAL \"redis.call('SADD',KEYS[1],math.random(1e9))\" 1 codes\r\n".repeat(40)).await;
        assert_eq!(nodes.ask(0, "SCARD codes").await, ":40");
    });
}

#[test]
fn lag_leaves_out_entries_that_were_trimmed_unread() {
    with_nodes(3, 1, async |nodes| {
        nodes.ask(0, "XGROUP CREATE s g $ MKSTREAM").await;
        for (added, unread) in [(1, 1), (20, 5), (2, 2)] {
            nodes.ask(0, &"XADD s MAXLEN 5 * f v\r\n".repeat(added)).await;
            assert!(nodes.ask(0, "XINFO GROUPS s").await.ends_with(&format!(" lag :{unread}")));
            assert!(nodes.ask(0, "XREADGROUP GROUP g c STREAMS s >\r\nXINFO GROUPS s").await.ends_with(" lag :0"));
        }
    });
}

#[test]
fn a_hash_of_512_fields_comes_whole_and_in_order() {
    with_nodes(3, 1, async |nodes| {
        let each = |form: fn(u32) -> String| (100..612).rev().map(form).collect::<String>();
        nodes.ask(0, &format!("HSET h{}", each(|field| format!(" {field} v")))).await;
        let fields = each(|field| format!(" $3 {field}"));
        assert_eq!(nodes.ask(0, "HSCAN h 0 NOVALUES").await, format!("*2 $1 0 *512{fields}"));
        let long = nodes.ask(0, &format!("COPY h long\r\nHSET long 100 {:065}\r\nHSCAN long 0 NOVALUES", 0)).await;
        assert!(long.contains(" *10 "), "{long}");
        let encodings = nodes.ask(0, "OBJECT ENCODING h\r\nHSET h f v\r\nOBJECT ENCODING h").await;
        assert_eq!(encodings, "$8 listpack :1 $9 hashtable");
    });
}

#[test]
fn an_argument_that_redis_refuses_too_does_not_abort_its_transaction() {
    with_nodes(3, 1, async |nodes| {
        for command in ["SETBIT k 1 2", "ZADD z NX XX 1 a", "XADD s 0-0 f v", "LPOS l a RANK 0"] {
            let replies = nodes.ask(0, &format!("MULTI\r\n{command}\r\nSET k v\r\nEXEC")).await;
            assert!(replies.starts_with("+OK +QUEUED +QUEUED *2 -ERR ") && replies.ends_with(" +OK"), "{replies}");
        }
    });
}

#[test]
fn the_settings_of_a_library_hold_in_every_call() {
    with_nodes(3, 1, async |nodes| {
        let code =
            "cjson.encode_number_precision(3) redis.register_function('f', function() return cjson.encode(1.2345) end)";
        assert_eq!(nodes.ask(0, &format!("FUNCTION LOAD \"#!lua name=l\\n{code}\"")).await, "$1 l");
        assert_eq!(nodes.ask(0, "FCALL f 0\r\nFCALL f 0").await, "$4 1.23 $4 1.23");
    });
}

#[test]
fn amounts_with_an_exponent_add_up_as_decimals() {
    let add = "INCRBYFLOAT spent 1e-05";
    super::check_replies(&[(add, "$7 0.00001"), (add, "$7 0.00002"), (add, "$7 0.00003")]);
}

#[test]
fn the_id_of_a_deleted_stream_entry_is_not_given_again() {
    super::check_replies(&[
        ("XADD s 10 f v\r\nXADD s 20 f v\r\nXDEL s 20", "$4 10-0 $4 20-0 :1"),
        ("XSETID s 10", "-ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"),
        ("XSETID s 20", "+OK"),
    ]);
}
