//! Streams.

use tokio::time::sleep;

use super::*;

#[test]
fn an_approximate_trim_ends_where_a_node_of_redis_would() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("EVAL \"for n = 1, 300 do redis.call('XADD', KEYS[1], n, 'f', 'v') end\" 1 s").await;
        for (command, reply) in [
            ("XTRIM s MAXLEN 255", ":45"),
            ("XTRIM s MAXLEN ~ 201", ":0"),
            ("XTRIM s MAXLEN ~ 0 LIMIT 54", ":0"),
            ("XTRIM s MAXLEN ~ 144", ":55"),
            ("XTRIM s MAXLEN ~ 100", ":100"),
        ] {
            assert_eq!(client.run_inline(command).await, reply, "{command}");
        }
    });
}

#[test]
fn a_consumer_has_no_inactive_time_before_its_first_delivery() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("XGROUP CREATE s g 0 MKSTREAM\r\nXGROUP CREATECONSUMER s g a").await;
        client.run_inline("XREADGROUP GROUP g b STREAMS s >\r\nXREADGROUP GROUP g c STREAMS s 0").await;
        client.run_inline("XREADGROUP GROUP g a STREAMS s 0").await;
        sleep(Duration::from_secs(1)).await;
        for (delivery, waiting) in [
            ("XADD s 1 f v", 3),
            ("XREADGROUP GROUP g a STREAMS s >", 2),
            ("XCLAIM s g b 0 1", 1),
            ("XREADGROUP GROUP g b STREAMS s 0", 1),
        ] {
            client.run_inline(delivery).await;
            let info = client.run_inline("XINFO CONSUMERS s g\r\nXINFO STREAM s FULL").await;
            let counts =
                ["inactive :-1", "active-time :-1", "idle :-", "seen-time :-"].map(|it| info.matches(it).count());
            assert_eq!(counts, [waiting, waiting, 0, 0], "after {delivery}: {info}");
        }
    });
}
