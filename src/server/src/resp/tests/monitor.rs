//! What `MONITOR` and `INFO` show of the commands that a port receives.

use super::nodes::with_nodes;
use super::*;

async fn start_monitor(port: &Arc<RedisPortState>) -> RespTestClient {
    let mut monitor = RespTestClient::connect(port);
    monitor.send("MONITOR\r\n").await;
    monitor.expect_bytes(b"+OK\r\n").await;
    monitor
}

#[test]
fn monitor_shows_commands_in_the_format_of_redis() {
    with_port(1, async |port| {
        let (mut monitor, mut client) = (start_monitor(&port).await, RespTestClient::connect(&port));
        let long = "x".repeat(1_024);
        let commands =
            [&["set", "a", "it's\r\n\"\u{e9}"][..], &["PUBLISH", "c", "1"], &["PUBLISH", "c", &format!("{long}yz")]];
        client.run_encoded(&commands.map(encode_command).concat()).await;
        let seen = monitor.read_until("\"end\"").await;
        let lines: Vec<_> =
            seen.split('+').skip(1).map(|it| it.trim().split_once(" [0 127.0.0.1:1] ").unwrap()).collect();
        assert!(lines.iter().all(|(time, _)| time.starts_with("18") && time.len() == 17), "{seen}");
        let cut = format!(r#""PUBLISH" "c" "{long}... (2 more bytes)""#);
        let expected = [r#""set" "a" "it's\r\n\"\xc3\xa9""#, r#""PUBLISH" "c" "1""#, &cut, r#""ECHO" "end""#];
        assert_eq!(lines.iter().map(|it| it.1).collect::<Vec<_>>(), expected);
        monitor.send("RESET\r\n").await;
        monitor.expect_bytes(b"+RESET\r\n").await;
        assert!(!port.monitors.is_active());
    });
}

#[test]
fn a_monitor_that_falls_behind_is_disconnected() {
    with_port(1, async |port| {
        let (mut monitor, started) = (start_monitor(&port).await, Instant::now());
        let line = "x".repeat(8 << 10);
        (0..1_100).for_each(|_| port.monitors.send(&line));
        assert_eq!(monitor.read_to_end().await, "");
        assert!(started.elapsed() < Duration::from_secs(1) && !port.monitors.is_active());
    });
}

#[test]
fn info_counts_traffic_and_every_kind_of_command() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let mut traffic = async || {
            let info = client.run_inline("INFO stats").await;
            let field = |name| info.split(' ').find_map(|it| it.strip_prefix(name)).unwrap().parse::<usize>().unwrap();
            (field("total_net_input_bytes:"), field("total_net_output_bytes:"))
        };
        let before = traffic().await;
        RespTestClient::connect(&port).run_inline(&format!("ECHO {}", "x".repeat(10_000))).await;
        let after = traffic().await;
        assert_eq!(after.0 - before.0, 10_039);
        assert!((10_000..11_000).contains(&(after.1 - before.1)));

        let commands = "CONFIG RESETSTAT\r\nRPUSH l a b\r\nLRANGE l 0 1\r\nINCR l\r\nINCR\r\nMULTI\r\nLLEN l\r\nEXEC\r\nPUBLISH a b";
        let info = client.run_inline(&format!("{commands}\r\nINFO all")).await;
        for part in [
            "keyspace_hits:2 ",
            "total_error_replies:2 ",
            "errorstat_ERR:count=1 errorstat_WRONGTYPE:count=1 ",
            "cmdstat_llen:calls=1,",
            "cmdstat_exec:calls=1,",
            "cmdstat_publish:calls=1,",
            "rejected_calls=1,failed_calls=1",
        ] {
            assert!(info.contains(part), "{part} in {info}");
        }
        let probes = client.run_inline("MODULE LIST\r\nSAVE\r\nLASTSAVE\r\nMEMORY STATS").await;
        assert!(probes.starts_with("*0 +OK :18") && probes.contains(" *6 $10 keys.count :1 "), "{probes}");
    });
}

#[test]
fn monitor_shows_the_commands_of_a_script() {
    with_port(6, async |port| {
        let (mut monitor, mut client) = (start_monitor(&port).await, RespTestClient::connect(&port));
        for keys in ["a a", "a b"] {
            let script = "redis.call('LPUSH', KEYS[1], 'job') return redis.call('LLEN', KEYS[2])";
            client.send(format!("EVAL \"{script}\" 2 {keys}\r\n")).await;
            let seen = monitor.read_until(&format!("[0 lua] \"LLEN\" \"{}\"", &keys[2..])).await;
            assert_eq!(seen.matches(r#"[0 lua] "LPUSH" "a" "job""#).count(), 1, "{seen}");
        }
    });
}

#[test]
fn resetstat_resets_the_counts_of_expiry_and_connections() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        for _ in 0..2 {
            client.run_inline("CONFIG RESETSTAT\r\nSET a 1 PX 50\r\nHSET h f 1 g 1\r\nHPEXPIRE h 50 FIELDS 1 f").await;
            // Simulated time.
            tokio::time::sleep(Duration::from_secs(1)).await;
            let info = client.run_inline("INFO stats").await;
            for line in [" total_connections_received:0 ", " expired_keys:1 ", " expired_subkeys:1 "] {
                assert!(info.contains(line), "{line} in {info}");
            }
        }
    });
}

#[test]
fn commandstats_count_each_command_of_a_script_once_at_its_clients_port() {
    with_nodes(3, 3, async |nodes| {
        let script = "redis.call('set', 'a', 1) redis.call('SET', 'b', 1) redis.call('get', 'c') redis.call('time')";
        for at in 0..3 {
            let commands = format!("SET a 0\r\nEVAL \"{script}\" 0\r\nEVAL \"{script} error('undone')\" 0");
            assert!(nodes.ask(at, &commands).await.starts_with("+OK $-1 -"));
            let info = nodes.ask(at, "INFO commandstats latencystats").await;
            for (name, calls) in [("eval", 2), ("set", 3), ("get", 1), ("time", 1)] {
                assert!(info.contains(&format!("cmdstat_{name}:calls={calls},")), "{name} in {info}");
            }
            assert!(!info.contains("latency_percentiles_usec_get:"), "{info}");
        }
    });
}
