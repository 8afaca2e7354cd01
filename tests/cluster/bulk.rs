//! Exports and imports: everything round-trips, and an import error is reported with its line.
//!
//! `STEADFAST_TEST_BULK_KEYS` is how many keys are copied between clusters (20,000 by default).

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant, SystemTime};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::eventually;
use crate::harness::{ProcessCluster, SMALL, STEADY};
use crate::http::TestHttpResponse;
use crate::process::{NodeProcess, PROGRAM};

const LINES: (&str, &str) = ("Content-Type", "application/x-ndjson");
/// How long a node may take to stop when it is asked to.
const STOP_MAX: Duration = Duration::from_secs(8);
const MANIFEST: &str = "{\"export\": {\"format\": 1}}\n";
/// What of an import must be acknowledged before it is killed.
const KILLED_AFTER: &str = ".import";

fn post_import(cluster: &ProcessCluster, node: usize, query: &str, body: &str) -> TestHttpResponse {
    let target = format!("/v1/import{query}");
    cluster.client(node).send("POST", &target, &[LINES], body.as_bytes()).expect("an answer")
}

fn get_export(cluster: &ProcessCluster, node: usize, query: &str) -> String {
    let target = format!("/v1/export{query}");
    let response = cluster.client(node).send("GET", &target, &[], b"").expect("an answer");
    assert_eq!(response.status, 200, "{}", response.text());
    assert_eq!(response.header("content-type"), Some("application/x-ndjson"));
    response.text()
}

/// Returns lines of so many keys.
fn key_lines(count: usize) -> String {
    (0..count).map(|i| format!("{{\"key\": \"k{i:05}\", \"value\": \"{i}\"}}\n")).collect()
}

/// Returns the keys of an export, with their other fields.
fn exported_keys(text: &str) -> BTreeMap<String, Value> {
    let mut keys = BTreeMap::new();
    for line in text.lines().filter(|line| line.starts_with("{\"key")) {
        let line: Value = serde_json::from_str(line).expect("JSON");
        let name = line["key"].as_str().or(line["key64"].as_str()).expect("a key").to_owned();
        assert!(keys.insert(name, line).is_none(), "each key once");
    }
    keys
}

#[test]
fn export_and_import_round_trip() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 3);
    let lines = concat!(
        "{\"export\": {\"format\": 1}}\n",
        "{\"key\": \"a\", \"value\": \"old\"}\n",
        "{\"key64\": \"_w\", \"value64\": \"AP8\"}\n",
        "{\"key\": \"long\", \"value\": \"\", \"ttl_ms\": 600000}\n",
        "{\"key\": \"over\", \"value\": \"x\", \"ttl_ms\": 9, \"expires_at_ms\": 1000}\n",
        "\n",
        "{\"key\": \"a\", \"value\": \"new\\n\"}\n",
        "{\"end\": {\"keys\": 5}}",
    );
    let response = post_import(&cluster, 0, "", lines);
    let expected = json!({"lines": 8, "stored": 4, "kept": 0, "expired": 1, "ended": true});
    assert_eq!((response.status, response.json()), (200, expected), "{}", response.text());
    assert_eq!(cluster.get(1, "a").as_deref(), Some(&b"new\n"[..]), "the last line of a key counts");

    let text = get_export(&cluster, 1, "");
    let manifest: Value = serde_json::from_str(text.lines().next().expect("a line")).expect("JSON");
    let id = cluster.cluster_view(0).expect("a view")["cluster"].clone();
    assert_eq!((&manifest["export"]["format"], &manifest["export"]["cluster"]), (&json!(1), &id));
    assert_eq!(text.lines().last(), Some("{\"end\":{\"keys\":3}}"));
    let exported = exported_keys(&text);
    assert_eq!(exported["a"], json!({"key": "a", "value": "new\n"}));
    assert_eq!(exported["_w"], json!({"key64": "_w", "value64": "AP8"}));
    let (ttl_ms, at_ms) = (&exported["long"]["ttl_ms"], &exported["long"]["expires_at_ms"]);
    assert!(ttl_ms.as_u64().is_some_and(|ms| (500_000..=600_000).contains(&ms)), "{ttl_ms}");
    let life = at_ms.as_u64().expect("a time") - manifest["export"]["at_ms"].as_u64().expect("one");
    assert!((500_000..=601_000).contains(&life), "{life}");

    let kept = post_import(&cluster, 2, "?if_absent=true", lines).json();
    assert_eq!((&kept["stored"], &kept["kept"]), (&json!(0), &json!(4)), "{kept}");
    assert_eq!(exported_keys(&get_export(&cluster, 2, "?prefix=lo")).into_keys().collect::<Vec<_>>(), ["long"]);
}

/// Returns the head of an import whose body has so many bytes.
fn import_request_head(query: &str, bytes: usize) -> String {
    format!(
        "POST /v1/import{query} HTTP/1.1\r\nHost: a\r\nContent-Type: application/x-ndjson\r\n\
         Content-Length: {bytes}\r\n\r\n"
    )
}

#[test]
#[ignore = "slow"]
fn a_key_that_expires_during_import_is_not_stored() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let manifest: Value = serde_json::from_str(get_export(&cluster, 0, "").lines().next().expect("one")).expect("JSON");
    let at_ms = manifest["export"]["at_ms"].as_u64().expect("a time") + 500;
    let began = Instant::now();
    let line = format!("{{\"key\": \"a\", \"value\": \"v\", \"expires_at_ms\": {at_ms}}}\n");
    let rest = "{\"key\": \"b\", \"value\": \"v\"}\n";
    let whole = MANIFEST.len() + line.len() + rest.len();
    let mut import = cluster.client(0).begin_request((import_request_head("", whole) + MANIFEST + &line).as_bytes());
    // The line is there by now, and is written together with the next one.
    eventually("its moment has passed", || (600 < began.elapsed().as_millis()).then_some(()));
    import.send(rest.as_bytes());
    let response = import.read_response().json();
    assert_eq!((&response["stored"], &response["expired"]), (&json!(1), &json!(1)), "{response}");
}

#[test]
#[ignore = "slow"]
fn an_import_resumes_at_another_node_when_its_node_stops() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    let [node, other] = cluster.followers();
    // More than are written at once, and fewer than twice as many.
    let all = key_lines(3_000);
    let import = cluster.client(node).begin_request((import_request_head("", 1 << 20) + MANIFEST + &all).as_bytes());
    eventually("some are stored", || {
        (0 < cluster.nodes[node].metric("steadfast_shard_keys{shard=\"1\"}")).then_some(())
    });
    cluster.nodes[node].send_signal(Signal::TERM);
    let stopped = import.read_response();
    assert_eq!((stopped.status, &*stopped.problem_code()), (409, "import-stopped"), "{}", stopped.text());
    let done = stopped.header("steadfast-import-lines").and_then(|lines| lines.parse().ok());
    let done: usize = done.expect("it names its last line");
    assert!((2..3_000).contains(&done), "{done}");
    let left: String = all.split_inclusive('\n').skip(done - 1).collect();
    let rest = post_import(&cluster, other, &format!("?first_line={}", done + 1), &left);
    assert_eq!(rest.json()["stored"], json!(3_001 - done), "{}", rest.text());
    assert_eq!(exported_keys(&get_export(&cluster, other, "")).len(), 3_000);
    assert!(cluster.nodes[node].wait_exit(STOP_MAX).success());
}

#[test]
#[ignore = "slow"]
fn an_export_resumes_at_another_node_when_its_node_stops() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    let [node, other] = cluster.followers();
    // Pages of 4 MB: more of them than fit between a node and a client that does not read.
    let value = "v".repeat(4_000);
    for part in 0..5 {
        let line = |i| format!("{{\"key\": \"k{part}{i:04}\", \"value\": \"{value}\"}}\n");
        let body = MANIFEST.to_owned() + &(0..1_000).map(line).collect::<String>();
        assert_eq!(post_import(&cluster, other, "", &body).status, 200);
    }
    let request = "GET /v1/export HTTP/1.1\r\nHost: a\r\n\r\n";
    let begun = cluster.client(node).begin_request(request.as_bytes());
    begun.wait_for_response_start();
    cluster.nodes[node].send_signal(Signal::TERM);
    eventually("it takes no new connections", || {
        cluster.client(node).send("GET", "/livez", &[], b"").is_err().then_some(())
    });
    let text = begun.read_response().text();
    let last: Value = serde_json::from_str(text.lines().last().expect("a line")).expect("JSON");
    let cursor = last["cursor"].as_str().expect("it ends after a cursor");
    let (mut all, rest) =
        (exported_keys(&text), exported_keys(&get_export(&cluster, other, &format!("?cursor={cursor}"))));
    assert!(all.len() < 5_000 && !rest.is_empty(), "{} came", all.len());
    all.extend(rest);
    assert_eq!(all.len(), 5_000);
    assert!(cluster.nodes[node].wait_exit(STOP_MAX).success());
}

#[test]
#[ignore = "slow"]
fn a_closed_stdout_pipe_is_not_an_error() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    assert_eq!(post_import(&cluster, 0, "", &format!("{MANIFEST}{}", key_lines(2_500))).status, 200);
    for words in [&["export"][..], &["list"], &["list", "-o", "json"], &["completions", "bash"]] {
        let mut command = cli_command(&cluster.nodes[0], words, Path::new("."));
        if words[0] == "completions" {
            // It takes no endpoint.
            command = Command::new(command.get_program());
            command.args(words).stdout(Stdio::piped()).stderr(Stdio::piped());
        }
        let mut child = command.spawn().expect("the program starts");
        drop(child.stdout.take());
        let ended = child.wait_with_output().expect("it is a child of ours");
        let said = String::from_utf8_lossy(&ended.stderr);
        // Keys beyond those listed are still reported.
        assert!(ended.status.success() && !said.contains("error"), "{words:?}: {ended:?}");
    }
}

#[test]
#[ignore = "slow"]
fn an_export_resumes_at_its_cursor_and_counts_all_keys() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 3);
    let lines = format!("{MANIFEST}{}", key_lines(2_500));
    assert_eq!(post_import(&cluster, 0, "", &lines).json()["stored"], 2_500);
    let whole = get_export(&cluster, 1, "?prefix=k");
    let cursors: Vec<_> = whole.match_indices("{\"cursor\"").collect();
    assert_eq!(cursors.len(), 2, "pages of a thousand keys");
    let cut_at = cursors[0].0 + whole[cursors[0].0..].find('\n').expect("a line") + 1;
    let cursor: Value = serde_json::from_str(&whole[cursors[0].0..cut_at]).expect("JSON");
    let query = format!("?prefix=k&cursor={}", cursor["cursor"].as_str().expect("text"));
    let rest = get_export(&cluster, 2, &query);
    let (_manifest, rest) = rest.split_once('\n').expect("lines");
    assert_eq!(rest, &whole[cut_at..], "the two parts are one export");
    assert!(rest.ends_with("{\"end\":{\"keys\":2500}}\n"));
    for bad in ["x", "5.AQAAAAAAAAAAAAAAAAAAAAFh"] {
        let target = format!("/v1/export?cursor={bad}");
        let response = cluster.client(0).send("GET", &target, &[], b"").expect("an answer");
        assert_eq!((response.status, &*response.problem_code()), (400, "bad-cursor"), "{bad}");
    }
}

#[test]
#[ignore = "slow"]
fn an_invalid_line_is_reported_and_stops_the_import() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 3);
    let good = |key: &str| format!("{{\"key\": \"{key}\", \"value\": \"v\"}}\n");
    let check = |what: &str, body: String, status: u16, code: &str, lines: &str| {
        let response = post_import(&cluster, 1, "", &body);
        assert_eq!((response.status, &*response.problem_code()), (status, code), "{what}: {}", response.text());
        assert_eq!(response.header("steadfast-import-lines"), Some(lines), "{what}");
        assert_eq!(response.json()["outcome"], "not_applied", "{what}");
    };
    let broken = format!("{MANIFEST}{}{{\"key\": \"b\", \"val\n{}", good("a"), good("c"));
    check("a broken line", broken, 400, "bad-line", "2");
    assert_eq!(cluster.get(0, "a").as_deref(), Some(&b"v"[..]), "it stands before the line");
    assert_eq!(cluster.get(0, "c"), None, "it stands behind the line");
    let resumed = post_import(&cluster, 2, "?first_line=3", &good("c"));
    assert_eq!((resumed.status, &resumed.json()["lines"]), (200, &json!(3)));
    assert_eq!(cluster.get(0, "c").as_deref(), Some(&b"v"[..]));

    check("nothing", String::new(), 400, "bad-manifest", "0");
    check("no line of ours", "a,b\n".to_owned(), 400, "bad-line", "0");
    let list = post_import(&cluster, 1, "", &good("listed"));
    assert_eq!((list.status, &list.json()["stored"]), (200, &json!(1)), "a list needs no manifest");
    let later = format!("{{\"export\": {{\"format\": 2}}}}\n{}", good("x"));
    check("a later format", later, 400, "bad-manifest", "0");
    check("two exports", format!("{MANIFEST}{MANIFEST}"), 400, "bad-line", "1");
    let long = format!("{MANIFEST}{}", good(&"k".repeat(300_000)));
    check("a long key", long, 400, "bad-key", "1");
    let short = format!("{MANIFEST}{}{{\"end\": {{\"keys\": 2}}}}\n", good("x"));
    check("a key is missing", short, 400, "bad-line", "2");
    let more = format!("{MANIFEST}{{\"end\": {{\"keys\": 0}}}}\n{}", good("x"));
    check("more after the end", more, 400, "bad-line", "2");

    let mut client = cluster.client(0);
    let json = client.send("POST", "/v1/import", &[("Content-Type", "application/json")], b"{}");
    assert_eq!(json.expect("an answer").problem_code(), "not-ndjson");
    let foreign = [LINES, ("Origin", "http://evil.example")];
    let foreign = client.send("POST", "/v1/import", &foreign, MANIFEST.as_bytes());
    assert_eq!(foreign.expect("an answer").problem_code(), "foreign-origin");
    for (method, target, allowed) in [("POST", "/v1/export", "GET, HEAD"), ("PUT", "/v1/import", "POST")] {
        let response = client.send(method, target, &[LINES], b"").expect("an answer");
        assert_eq!((response.status, response.header("allow")), (405, Some(allowed)));
    }
}

#[test]
#[ignore = "slow"]
fn an_import_without_a_majority_reports_its_progress() {
    let mut cluster = ProcessCluster::bootstrap_shards(SMALL, 3);
    let body = format!("{MANIFEST}{{\"key\": \"a\", \"value\": \"v\"}}\n");
    assert_eq!(post_import(&cluster, 0, "", &body).status, 200);
    [1, 2].into_iter().for_each(|node| cluster.nodes[node].kill());
    let response = post_import(&cluster, 0, "?timeout=1s", &body);
    let outcome = response.json()["outcome"].as_str().expect("text").to_owned();
    // It depends on whether the node still led when it took the line.
    let expected = if response.status == 504 { "unknown" } else { "not_applied" };
    assert_eq!(outcome, expected, "{}", response.text());
    assert!(matches!(response.status, 503 | 504), "{}", response.text());
    assert_eq!(response.header("steadfast-import-lines"), Some("1"));
    assert!(response.text().contains("line 2: "), "{}", response.text());
    let cut = cluster.client(0).send("GET", "/v1/export?timeout=1s", &[], b"").expect("an answer");
    assert_eq!((cut.status, cut.json()["retry"].as_str()), (503, Some("safe")));
}

fn run_cli(node: &NodeProcess, words: &[&str], folder: &Path) -> Output {
    cli_command(node, words, folder).output().expect("the program starts")
}

fn cli_command(node: &NodeProcess, words: &[&str], folder: &Path) -> Command {
    let mut command = Command::new(PROGRAM);
    command.args(words).args(["--endpoint", &format!("http://{}", node.http)]).current_dir(folder);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

#[track_caller]
fn expect_success(output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{}: {}", output.status, text(&output.stderr));
    text(&output.stdout)
}

/// Returns the lines of the keys of a file, sorted, and when those with a deadline expire.
fn read_export_file(path: &Path) -> (Vec<String>, BTreeMap<String, u64>) {
    let text = std::fs::read_to_string(path).expect("a file of text");
    let (mut lines, mut deadlines) = (Vec::new(), BTreeMap::new());
    for (name, mut line) in exported_keys(&text) {
        let object = line.as_object_mut().expect("an object");
        object.remove("ttl_ms");
        if let Some(at_ms) = object.remove("expires_at_ms") {
            deadlines.insert(name, at_ms.as_u64().expect("a number"));
        }
        lines.push(line.to_string());
    }
    (lines, deadlines)
}

#[test]
#[ignore = "slow"]
fn import_from_a_cluster_resumes_after_the_command_is_killed() {
    let count: u64 = match std::env::var("STEADFAST_TEST_BULK_KEYS") {
        Ok(text) => text.parse().expect("STEADFAST_TEST_BULK_KEYS is a number"),
        Err(_) => 20_000,
    };
    let folder = tempfile::tempdir().expect("a temporary directory");
    let folder = folder.path();
    let mut made = MANIFEST.to_owned();
    for i in 0..count {
        let ttl = if i % 10 == 0 { ", \"ttl_ms\": 3600000" } else { "" };
        made.push_str(&format!("{{\"key\": \"k{i:09}\", \"value\": \"value {i}\"{ttl}}}\n"));
    }
    made.push_str(&format!("{{\"end\": {{\"keys\": {count}}}}}\n"));
    std::fs::write(folder.join("made"), made).expect("a temporary directory");
    {
        let first = ProcessCluster::bootstrap_shards(STEADY, 6);
        let started = Instant::now();
        expect_success(&run_cli(&first.nodes[0], &["import", "made"], folder));
        println!("made {count} keys in {:?}", started.elapsed());
        let started = Instant::now();
        let said = expect_success(&run_cli(&first.nodes[1], &["export", "-f", "first", "-o", "json"], folder));
        println!("exported in {:?}", started.elapsed());
        assert_eq!(said.trim(), json!({"file": "first", "keys": count}).to_string());
    }
    let second = ProcessCluster::bootstrap_shards(STEADY, 6);
    let started = Instant::now();
    let mut killed = cli_command(&second.nodes[0], &["import", "first"], folder).spawn().expect("it runs");
    let kept = folder.join(format!("first{KILLED_AFTER}"));
    let imported_lines = || serde_json::from_slice::<Value>(&std::fs::read(&kept).ok()?).ok()?["lines"].as_u64();
    eventually("part of it is acknowledged", || imported_lines().filter(|lines| 0 < *lines));
    killed.kill().expect("a child of ours");
    killed.wait().expect("a child of ours");
    let again = run_cli(&second.nodes[0], &["import", "first"], folder);
    let why = String::from_utf8_lossy(&again.stderr).into_owned();
    assert!(again.status.code() == Some(2) && why.contains("--resume"), "{why}");
    let said = expect_success(&run_cli(&second.nodes[1], &["import", "first", "--resume", "-o", "json"], folder));
    println!("imported, with a kill, in {:?}: {said}", started.elapsed());
    let stored = serde_json::from_str::<Value>(&said).expect("JSON")["stored"].as_u64();
    assert!(stored.is_some_and(|stored| stored < count), "it went on, not anew: {said}");
    assert!(!kept.exists());
    expect_success(&run_cli(&second.nodes[2], &["export", "-f", "second"], folder));
    let (first, deadlines) = read_export_file(&folder.join("first"));
    let (second, deadlines_now) = read_export_file(&folder.join("second"));
    assert_eq!(first.len() as u64, count);
    assert!(first == second, "all keys and values are the same");
    assert_eq!(deadlines.len() as u64, count.div_ceil(10));
    let moved = deadlines.iter().map(|(key, at_ms)| at_ms.abs_diff(deadlines_now[key])).max();
    println!("times to live moved by at most {moved:?} ms");
    assert!(moved.is_some_and(|ms| ms < 5_000), "{moved:?}");
}

/// Returns each file below a directory with its bytes' hash and its times.
pub(crate) fn file_fingerprints(directory: &Path) -> BTreeMap<PathBuf, (u64, SystemTime)> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("a directory").path();
        let metadata = path.metadata().expect("it is there");
        if metadata.is_dir() {
            files.extend(file_fingerprints(&path));
        }
        let mut hash = DefaultHasher::new();
        hash.write(&std::fs::read(&path).unwrap_or_default());
        files.insert(path, (hash.finish(), metadata.modified().expect("a time")));
    }
    files
}

#[test]
#[ignore = "slow"]
fn data_can_be_exported_after_losing_the_majority() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let folder = folder.path();
    {
        let mut cluster = ProcessCluster::bootstrap_shards(SMALL, 3);
        let ttl =
            "{\"key\": \"lives\", \"value\": \"\", \"ttl_ms\": 3600000}\n{\"key64\": \"_w\", \"value64\": \"AP8\"}\n";
        assert_eq!(post_import(&cluster, 0, "", &(key_lines(500) + ttl)).status, 200);
        expect_success(&run_cli(&cluster.nodes[1], &["shard", "snapshot", "1"], folder));
        assert_eq!(post_import(&cluster, 0, "", &key_lines(900)).status, 200, "over the snapshot");
        expect_success(&run_cli(&cluster.nodes[1], &["del", "k00007"], folder));
        expect_success(&run_cli(&cluster.nodes[0], &["export", "-f", "live"], folder));
        cluster.assert_replicas_equal();

        let data = cluster.nodes[1].data.clone();
        let read = ["export", "--data", data.to_str().expect("text"), "-f", "stopped"];
        let refused = run_cli(&cluster.nodes[1], &read, folder);
        let why = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(!refused.status.success() && why.contains("stop it first"), "{why}");
        assert!(!folder.join("stopped").exists(), "no file is left");

        // The surviving node exports what it has, if the caller accepts that as it is.
        [0, 2].into_iter().for_each(|node| cluster.nodes[node].kill());
        let words = ["export", "-f", "alone", "--consistency", "stale"];
        expect_success(&run_cli(&cluster.nodes[1], &words, folder));
        let target = "/v1/export?consistency=stale&max_staleness=1m";
        let response = cluster.client(1).send("GET", target, &[], b"").expect("an answer");
        assert_eq!(response.header("steadfast-consistency"), Some("stale"), "{}", response.text());
        assert!(response.header("steadfast-staleness-ms").is_some(), "{response:?}");
        assert_eq!(exported_keys(&response.text()).len(), 901);

        cluster.nodes[1].kill();
        let before = file_fingerprints(&data);
        let told = run_cli(&cluster.nodes[1], &read, folder);
        assert!(expect_success(&told).starts_with("exported 901 keys to stopped"), "{told:?}");
        assert!(file_fingerprints(&data) == before, "nothing there has changed");
        // The node can still start from its directory.
        cluster.nodes[1].start();
        cluster.nodes[0].start();
        cluster.wait_ready();
        assert_eq!(cluster.get(1, "k00008").as_deref(), Some(&b"8"[..]));
    }
    let second = ProcessCluster::bootstrap_shards(SMALL, 2);
    expect_success(&run_cli(&second.nodes[0], &["import", "stopped"], folder));
    expect_success(&run_cli(&second.nodes[0], &["export", "-f", "second"], folder));
    let [live, alone, stopped, second] =
        ["live", "alone", "stopped", "second"].map(|name| read_export_file(&folder.join(name)));
    assert_eq!(live.0, alone.0);
    assert_eq!(live.0, stopped.0);
    assert_eq!(live.0, second.0);
    assert!(live.1["lives"].abs_diff(stopped.1["lives"]) < 1_000, "{live:?} {stopped:?}");
}

#[test]
#[ignore = "slow"]
fn a_truncated_export_file_is_refused_by_import_and_can_be_resumed() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 3);
    let folder = tempfile::tempdir().expect("a temporary directory");
    let folder = folder.path();
    let mut body = MANIFEST.to_owned();
    for i in 0..1_500 {
        body.push_str(&format!("{{\"key\": \"k{i:05}\", \"value\": \"{i}\"}}\n"));
    }
    assert_eq!(post_import(&cluster, 0, "", &body).status, 200);
    let node = &cluster.nodes[0];
    expect_success(&run_cli(node, &["export", "-f", "all"], folder));
    let whole = std::fs::read(folder.join("all")).expect("it is there");
    assert_eq!(expect_success(&run_cli(node, &["export"], folder)).lines().count(), 1 + 1_500 + 1 + 1);

    std::fs::write(folder.join("all"), &whole[..whole.len() - 100]).expect("it can be written");
    let refused = run_cli(node, &["import", "all"], folder);
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(refused.status.code() == Some(2) && why.contains("no end mark"), "{why}");
    let exists = run_cli(node, &["export", "-f", "all"], folder);
    assert_eq!(exists.status.code(), Some(2), "a file is not overwritten");
    expect_success(&run_cli(node, &["export", "-f", "all", "--resume"], folder));
    let resumed = std::fs::read(folder.join("all")).expect("it is there");
    let without_head = |bytes: &[u8]| bytes[bytes.iter().position(|b| *b == b'\n').expect("one")..].to_vec();
    assert!(without_head(&resumed) == without_head(&whole), "it is whole again");
    expect_success(&run_cli(node, &["import", "all", "--if-absent"], folder));

    let mut piped = cli_command(node, &["import", "-"], folder).stdin(Stdio::piped()).spawn().expect("it runs");
    let cut = format!("{MANIFEST}{{\"key\": \"piped\", \"value\": \"v\"}}\n");
    piped.stdin.take().expect("a pipe").write_all(cut.as_bytes()).expect("it reads");
    let mut why = String::new();
    piped.stderr.take().expect("a pipe").read_to_string(&mut why).expect("text");
    assert_eq!(piped.wait().expect("a child of ours").code(), Some(1), "{why}");
    assert!(why.contains("no end mark"), "{why}");
    assert!(cluster.get(0, "piped").is_some(), "the keys read so far are imported");
    assert_resumed_list_is_whole_or_absent(node, folder);
}

fn assert_resumed_list_is_whole_or_absent(node: &NodeProcess, folder: &Path) {
    let run = |words: &str| run_cli(node, &Vec::from_iter(words.split(' ')), folder);
    let line =
        |item: &str| json!({"key": "l", "db": 3, "type": "list", "items": [item], "more": item != "a"}).to_string();
    let export = format!("{MANIFEST}{}\n{{\"end\":{{\"keys\":1}}}}\n", ["a", "b", "c", "d"].map(line).join("\n"));
    for (meanwhile, items) in [("EXISTS l", json!(["a", "b", "c", "d"])), ("RPUSH l mine", json!(["mine"]))] {
        expect_success(&run("--db 3 do DEL l"));
        std::fs::write(folder.join("list"), export.replace("\"c\"", "   ")).expect("it can be written");
        assert!(!run("import list --if-absent").status.success(), "it stops at the line without items");
        std::fs::write(folder.join("list"), &export).expect("it can be written");
        expect_success(&run(&format!("--db 3 do {meanwhile}")));
        expect_success(&run("import list --if-absent --resume"));
        let list: Value = serde_json::from_slice(&run("--db 3 -o json do LRANGE l 0 9").stdout).expect("JSON");
        assert_eq!(list["result"], items, "{meanwhile}");
    }
}

/// Returns the address of a relay to `node`, which cuts a connection in place of the answer that has `words`.
fn relay_that_loses_an_answer(node: SocketAddr, words: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let relay = move |mut client: TcpStream| -> io::Result<()> {
        let mut answers = TcpStream::connect(node)?;
        let (mut requests, mut to_node) = (client.try_clone()?, answers.try_clone()?);
        std::thread::spawn(move || io::copy(&mut requests, &mut to_node));
        let mut buffer = vec![0; 64 << 10];
        loop {
            let count = answers.read(&mut buffer)?;
            if count == 0 || String::from_utf8_lossy(&buffer[..count]).contains(words) {
                return client.shutdown(Shutdown::Both);
            }
            client.write_all(&buffer[..count])?;
        }
    };
    std::thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            std::thread::spawn(move || relay(client));
        }
    });
    address
}

#[test]
fn a_resumed_import_keeps_what_was_written_after_its_lines_were_sent() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 2);
    let folder = cluster.root.path();
    let run = |words: &str| expect_success(&run_cli(&cluster.nodes[0], &Vec::from_iter(words.split(' ')), folder));
    // A request takes 8,192 lines, so the second has three.
    std::fs::write(folder.join("keys"), key_lines(8_195)).expect("it can be written");
    let relay = format!("http://{}", relay_that_loses_an_answer(cluster.nodes[0].http, "\"stored\":3,"));
    let cut = Command::new(PROGRAM).args(["import", "keys", "--endpoint", &relay]).current_dir(folder).output();
    assert_eq!(cut.expect("the program starts").status.code(), Some(7));
    run("put k08194 newer");
    run("import keys --resume");
    assert_eq!([run("get k08193").trim(), run("get k08194").trim()], ["8193", "newer"]);
}

#[test]
fn a_resumed_import_has_the_user_decide_on_keys_that_a_flush_may_have_deleted() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    let [port, ..] = crate::redis::open_redis_ports(&mut cluster);
    let folder = cluster.root.path();
    let run = |words: &str| run_cli(&cluster.nodes[0], &Vec::from_iter(words.split(' ')), folder);
    std::fs::write(folder.join("keys"), key_lines(3)).expect("it can be written");
    let relay = format!("http://{}", relay_that_loses_an_answer(cluster.nodes[0].http, "\"stored\":3,"));
    for (import, choice, code, value) in
        [("import keys", "skip", 10, None), ("import keys --if-absent", "store", 0, Some(&b"1"[..]))]
    {
        let cut =
            Command::new(PROGRAM).args(import.split(' ')).args(["--endpoint", &relay]).current_dir(folder).output();
        assert_eq!(cut.expect("the program starts").status.code(), Some(7));
        // A shard remembers the keys of a small flush.
        let mut client = crate::redis::RedisTextClient::connect(port);
        assert!(
            client
                .run_command("EVAL \"for i = 1, 9000 do redis.call('SET', i, i) end return 9000\" 0")
                .contains("9000")
        );
        assert!(client.run_command("FLUSHALL").contains("OK"));
        expect_success(&run("put k00002 newer"));
        let stopped = run(&format!("{import} --resume"));
        assert_eq!(cluster.get(0, "k00001"), None, "{import}");
        let said = String::from_utf8_lossy(&stopped.stderr);
        assert!(stopped.status.code() == Some(9) && said.contains("k00001") && said.contains("--in-doubt"), "{said}");
        assert_eq!(run(&format!("{import} --resume --in-doubt {choice}")).status.code(), Some(code));
        assert_eq!(cluster.get(0, "k00001").as_deref(), value);
        assert_eq!(cluster.get(0, "k00002").as_deref(), Some(&b"newer"[..]));
        expect_success(&run("del k00002"));
    }
}

/// Imports the file `keys` in `folder`, and loses the answer that has `words`.
fn interrupt_import(node: SocketAddr, folder: &Path, words: &'static str) {
    let cut = import_keys_at(relay_that_loses_an_answer(node, words), folder, &[]);
    assert_eq!(cut.status.code(), Some(7));
}

fn import_keys_at(node: SocketAddr, folder: &Path, flags: &[&str]) -> Output {
    let mut command = Command::new(PROGRAM);
    command.args(["import", "keys", "--endpoint", &format!("http://{node}")]).args(flags).current_dir(folder);
    command.output().expect("the program starts")
}

#[test]
fn a_resumed_import_names_ten_keys_that_it_leaves_out_and_counts_none_as_present() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    let [port, ..] = crate::redis::open_redis_ports(&mut cluster);
    let (node, folder) = (cluster.nodes[0].http, cluster.root.path());
    let mut client = crate::redis::RedisTextClient::connect(port);
    std::fs::write(folder.join("keys"), key_lines(25)).expect("it can be written");
    for (other_keys, code) in [(0, 0), (9_000, 9)] {
        interrupt_import(node, folder, "\"stored\":25,");
        // A shard remembers the keys of a small flush only.
        let fill = format!("EVAL \"for i = 1, {other_keys} do redis.call('SET', i, i) end return 77\" 0");
        assert!(client.run_command(&fill).contains("77"));
        assert!(client.run_command("FLUSHALL").contains("OK"));
        assert!(client.run_command("SET k00007 newer").contains("OK"));
        let mut resumed = import_keys_at(node, folder, &["--resume"]);
        let said = String::from_utf8_lossy(&resumed.stderr).into_owned();
        assert_eq!(resumed.status.code(), Some(code), "{said}");
        assert!(said.matches("k000").count() == 10 && said.contains("and 14 more"), "{said}");
        if code != 0 {
            resumed = import_keys_at(node, folder, &["--resume", "--in-doubt", "skip"]);
        }
        assert_eq!(String::from_utf8_lossy(&resumed.stdout).trim(), "imported 0 keys, 1 were there");
    }
}

#[test]
fn a_resumed_scan_keeps_a_newer_write_to_a_key_that_now_comes_later() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    let [port, ..] = crate::redis::open_redis_ports(&mut cluster);
    let folder = cluster.root.path();
    let run = |words: &str| expect_success(&run_cli(&cluster.nodes[0], &Vec::from_iter(words.split(' ')), folder));
    // Database 1 stands in for the Redis.
    let from = format!("redis://127.0.0.1:{port}/1");
    run("do --db 1 MSET x old y old z old");
    let relay = format!("http://{}", relay_that_loses_an_answer(cluster.nodes[0].http, "\"stored\":3,"));
    let cut =
        Command::new(PROGRAM).args(["import", "--from", &from, "--endpoint", &relay]).current_dir(folder).output();
    assert_eq!(cut.expect("the program starts").status.code(), Some(7));
    run("do --db 1 MSET a old b old c old");
    run("put z newer");
    run(&format!("import --from {from} --resume"));
    assert_eq!([run("get a").trim(), run("get z").trim()], ["old", "newer"]);
}
