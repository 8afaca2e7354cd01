//! CLI commands as people type them, against nodes of which one may be frozen.

use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use steadfast_client::api::routing::Routing;
use steadfast_client::exit::Exit;

use crate::eventually;
use crate::harness::{ProcessCluster, SMALL, STEADY};
use crate::process::{PROGRAM, free_address};

/// Shards of these clusters.
const SHARDS: u32 = 3;

/// Runs a command that knows all nodes, with some input.
fn run_cli(cluster: &ProcessCluster, words: &[&str], input: &[u8]) -> Output {
    let endpoints: Vec<_> = cluster.nodes.iter().map(|node| node.http.to_string()).collect();
    let mut command = Command::new(PROGRAM);
    command.env_clear().env("STEADFAST_ENDPOINTS", endpoints.join(", ")).args(words);
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = piped.spawn().expect("the program starts");
    let mut stdin = child.stdin.take().expect("it is piped");
    stdin.write_all(input).expect("it reads");
    drop(stdin);
    child.wait_with_output().expect("it ends")
}

// See exceptions.toml: repeated-commands.
/// Runs a command that must succeed. It is repeated while the cluster is unavailable, as on a busy machine now and then.
#[track_caller]
fn run_cli_until_ok(cluster: &ProcessCluster, words: &[&str], input: &[u8]) -> Output {
    eventually("the command succeeds", || {
        let output = run_cli(cluster, words, input);
        let ending = format!("{:.60}: {}", words.join(" "), output.status);
        println!("{ending}");
        if output.status.code() == Some(Exit::Unavailable as i32) {
            return None;
        }
        assert!(output.status.success(), "{ending}: {:.1000}", combined_output(&output));
        Some(output)
    })
}

/// Waits until other nodes than the first lead all shards.
fn wait_for_leaders_off_first(cluster: &ProcessCluster) {
    eventually("the others lead", || {
        let response = cluster.client(1).send("GET", "/v1/routing", &[], b"").ok()?;
        let routing: Routing = serde_json::from_slice(&response.body).expect("a routing table");
        let led = routing.shards.iter().all(|shard| shard.leader.is_some_and(|leader| leader != 1));
        (led && cluster.nodes[1].responds_ok("/readyz")).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn frozen_node_delays_a_cli_command_only_briefly() {
    let cluster = ProcessCluster::bootstrap_shards(SMALL, SHARDS);
    cluster.nodes[0].freeze();
    wait_for_leaders_off_first(&cluster);
    let txn = br#"{"then": [{"put": {"key": "t", "value": "1"}}]}"#;
    let batch = br#"{"put": {"key": "b", "value": "1"}}"#;
    for (words, input) in [
        ("put k v", &b""[..]),
        ("get k", b""),
        ("incr n", b""),
        ("txn -", txn),
        ("batch -", batch),
        ("mget k n", b""),
        ("list", b""),
        ("export", b""),
        ("import -", br#"{"key": "i", "value": "1"}"#),
        ("do TTL k", b""),
        ("del k n", b""),
        ("cluster status", b""),
        ("cluster topology", b""),
        ("cluster history", b""),
        ("node list", b""),
        ("shard list", b""),
        ("shard snapshot 1", b""),
        ("placement pause", b""),
        ("placement resume", b""),
        ("version", b""),
    ] {
        let code = if words == "cluster status" { 10 } else { 0 };
        let words: Vec<_> = words.split(' ').collect();
        // A busy machine may need more than one attempt; a command that waits for the first node never succeeds.
        // See exceptions.toml: repeated-prompt-commands.
        eventually("the command succeeds at once", || {
            let begun = Instant::now();
            let output = run_cli(&cluster, &words, input);
            let took = begun.elapsed();
            println!("{words:?}: {took:?}, {output:?}");
            (output.status.code() == Some(code) && took < Duration::from_secs(5)).then_some(())
        });
    }
}

#[test]
#[ignore = "slow"]
fn the_curl_command_of_a_request_stores_the_same_bytes() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, SHARDS);
    let every_byte: Vec<u8> = (0..=u8::MAX).collect();
    let long = "it's 100% @long\n".repeat(20_000).into_bytes();
    for value in [&b""[..], b"@file", b"a\nb\n", b"-x", b"it's $HOME `id`", &every_byte, &long] {
        let output = run_cli(&cluster, &["--show-curl", "put", "k", "-"], value);
        let said = String::from_utf8(output.stderr).expect("text");
        assert!(output.status.success() && said.starts_with("curl "), "{said}");
        assert!(run_cli(&cluster, &["del", "k"], b"").status.success());
        // Too long for an argument.
        let script = cluster.root.path().join("curl.sh");
        fs::write(&script, &said).expect("a file");
        let curled = Command::new("bash").arg(&script).output().expect("there is a shell");
        assert!(curled.stdout.starts_with(b"HTTP/1.1 "), "{curled:?}");
        assert!(cluster.get(1, "k").as_deref() == Some(value), "{} bytes: {said:.300}", value.len());
    }
}

#[test]
#[ignore = "slow"]
fn cli_stores_reads_and_deletes_any_number_of_keys() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, SHARDS);
    let names: Vec<_> = (0..1_500).map(|n| format!("k{n}")).collect();
    let lines = names.iter().map(|key| format!("{{\"put\":{{\"key\":\"{key}\",\"value\":\"v\"}}}}\n"));
    let stored = run_cli_until_ok(&cluster, &["batch", "-"], lines.collect::<String>().as_bytes());
    assert_eq!(stored.stdout.split(|byte| *byte == b'\n').count(), names.len() + 2, "{stored:?}");
    let with = |command| ["-oraw", command].into_iter().chain(names.iter().map(String::as_str));
    let read = run_cli_until_ok(&cluster, &with("mget").collect::<Vec<_>>(), b"");
    assert_eq!(read.stdout, vec!["v"; names.len()].join("\0").into_bytes());
    for slip in [&["del", "--prefix", ""][..], &["del", "--prefix", "k", "1"]] {
        assert_eq!(run_cli(&cluster, slip, b"").status.code(), Some(2), "{slip:?}");
    }
    // With so short a timeout, it takes several requests.
    let deleted = run_cli_until_ok(&cluster, &["del", "--prefix", "k1", "--timeout", "500ms"], b"");
    assert!(deleted.stdout.starts_with(b"deleted "), "{deleted:?}");
    assert_eq!(run_cli_until_ok(&cluster, &["list", "k1"], b"").stdout, b"");
    run_cli_until_ok(&cluster, &["get", "k2"], b"");
    run_cli_until_ok(&cluster, &with("del").collect::<Vec<_>>(), b"");
    assert_eq!(run_cli_until_ok(&cluster, &["list"], b"").stdout, b"");

    for words in [&["put", "handle", "@@alice"][..], &["put", "handle", "--", "@alice"]] {
        run_cli_until_ok(&cluster, words, b"");
        assert_eq!(run_cli_until_ok(&cluster, &["get", "handle", "-o", "raw"], b"").stdout, b"@alice");
        run_cli_until_ok(&cluster, &["del", "handle"], b"");
    }
    run_cli_until_ok(&cluster, &["cluster", "wait"], b"");
}

fn combined_output(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

fn restart_with_flags(cluster: &mut ProcessCluster, node: usize, flags: &[&str]) {
    cluster.nodes[node].stop();
    cluster.nodes[node].start_with_flags(flags);
    cluster.wait_ready();
}

/// Waits until `cluster status`, which still succeeds, and the first node's log have these words.
#[track_caller]
fn wait_for_warning(cluster: &ProcessCluster, words: &str) {
    eventually(words, || {
        let status = combined_output(&run_cli_until_ok(cluster, &["cluster", "status"], b""));
        (status.contains(words) && cluster.nodes[0].log_output().contains(words)).then_some(())
    });
}

/// Returns CSV with 3 MB of values.
fn oversized_csv() -> Vec<u8> {
    (0..300).flat_map(|n| format!("k{n},{}\n", "v".repeat(10_000)).into_bytes()).collect()
}

#[test]
#[ignore = "slow"]
fn import_of_a_current_redis_file_loads_its_library_and_reports_the_rest() {
    let cluster = ProcessCluster::bootstrap_shards(SMALL, 1);
    let file = include_bytes!("../../cli/src/command/import/redis/fixtures/redis.rdb");
    let imported = run_cli(&cluster, &["import", "-", "-o", "table"], file);
    let said = combined_output(&imported);
    assert!(said.contains("imported 6 keys and 1 function library") && said.contains("2 keys of type array"), "{said}");
    assert_eq!(imported.status.code(), Some(10));
    assert_eq!(run_cli_until_ok(&cluster, &["do", "FCALL", "f", "0", "-o", "raw"], b"").stdout, b"1");
    let again = combined_output(&run_cli(&cluster, &["import", "-", "--if-absent", "-o", "table"], file));
    assert!(again.contains("imported 0 keys, 6 were there"), "{again}");
}

#[test]
#[ignore = "slow"]
fn status_and_log_warn_of_full_memory_and_an_evicted_import() {
    let cluster = ProcessCluster::bootstrap(&format!("{STEADY}memory_max = \"2MiB\"\n"));
    // It fails unless all its writes are admitted before the first is applied.
    run_cli(&cluster, &["import", "-"], &oversized_csv());
    let refused = run_cli(&cluster, &["put", "more", &"v".repeat(20_000)], b"");
    assert!(combined_output(&refused).contains("at their limit"), "{}", combined_output(&refused));
    wait_for_warning(&cluster, "memory is full on n");

    run_cli_until_ok(&cluster, &["cluster", "eviction", "lru"], b"");
    let imported = combined_output(&run_cli_until_ok(&cluster, &["import", "-", "--allow-eviction"], &oversized_csv()));
    assert!(imported.contains("keys were evicted during a recent import"), "{imported}");
    wait_for_warning(&cluster, "keys were evicted during a recent import");
    eventually("eviction has made room", || {
        (!combined_output(&run_cli_until_ok(&cluster, &["cluster", "status"], b"")).contains("is full")).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn status_and_log_warn_of_differing_settings() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    run_cli_until_ok(&cluster, &["import", "-"], &oversized_csv());
    run_cli_until_ok(&cluster, &["cluster", "eviction", "lru"], b"");

    restart_with_flags(&mut cluster, 2, &["--memory-max", "2MiB", "--redis-cluster", &free_address().to_string()]);
    wait_for_warning(&cluster, "memory is lower on n3 (memory_max = 2.0MiB)");
    wait_for_warning(&cluster, "the Redis Cluster port is not open on n1, n2");
}

#[test]
#[ignore = "slow"]
fn cluster_wait_ends_despite_an_unresponsive_advertised_address() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    // It takes connections and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = silent.local_addr().expect("it is bound").to_string();
    restart_with_flags(&mut cluster, 2, &["--advertise-http", &address]);
    let reachable = cluster.nodes[0].http.to_string();
    let waited = run_cli(&cluster, &["cluster", "wait", "--timeout", "25s", "--endpoint", &reachable], b"");
    assert!(waited.status.success(), "{}", combined_output(&waited));
}

#[test]
fn an_ignored_flag_or_a_misspelt_variable_stops_a_command() {
    for (words, variable, expected) in [
        ("--db 3 role set reports --read *", "STEADFAST_ENDPOINTS", "`steadfast role set` takes no --db"),
        ("--idempotency-key job lock l -- true", "STEADFAST_ENDPOINTS", "takes no --idempotency-key"),
        ("del --prefix order/", "STEADFAST_ENDPOINT", "did you mean STEADFAST_ENDPOINTS?"),
        ("start --data /dev/null", "STEADFAST_MEMORY_LIMT", "did you mean STEADFAST_MEMORY_LIMIT?"),
    ] {
        // Otherwise the empty token would end the command before it connects.
        let mut command = Command::new(PROGRAM);
        command.env_clear().env(variable, "127.0.0.1:1").arg("--token-file=/dev/null").args(words.split(' '));
        let ended = command.output().expect("it starts");
        let said = combined_output(&ended);
        assert!(ended.status.code() == Some(2) && said.contains(expected), "{words}: {said}");
    }
}
