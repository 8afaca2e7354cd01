//! Ordinary requests and commands that once went wrong.
//!
//! Others of the kind are with their subjects: `+` in queries, `Content-Range`, revalidation and a full store in
//! `data::requests_follow_common_http_conventions`, and unread bodies in
//! `connections::a_refused_request_does_not_break_the_next_on_its_connection`.

use std::net::TcpStream;
use std::process::{Command, Output};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::harness::{ProcessCluster, STEADY};
use crate::process::PROGRAM;

fn run_cli(cluster: &ProcessCluster, words: &[&str]) -> Output {
    let mut command = Command::new(PROGRAM);
    command.env_clear().env("STEADFAST_ENDPOINTS", format!("http://{}", cluster.nodes[0].http));
    command.args(words).output().expect("the program starts")
}

#[test]
#[ignore = "slow"]
fn a_health_check_gets_past_thousands_of_idle_connections() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).expect("its maximum");
    let cluster = ProcessCluster::bootstrap(STEADY);
    let node = &cluster.nodes[0];
    let connect = |_| TcpStream::connect(node.http).expect("it listens");
    let _idle: Vec<_> = (0..4_500).map(connect).collect();
    assert!(node.responds_ok("/livez"));
}

#[test]
#[ignore = "slow"]
fn raw_output_is_exactly_the_value_bytes() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let value: Vec<u8> = (0..=u8::MAX).collect();
    cluster.put(0, "bytes", &value);
    for command in ["get", "mget"] {
        assert_eq!(run_cli(&cluster, &["-o", "raw", command, "bytes"]).stdout, value, "{command}");
        assert_eq!(run_cli(&cluster, &["-o", "raw", command, "absent"]).stdout, b"", "{command}");
    }
    assert_eq!(run_cli(&cluster, &["-o", "raw", "get", "absent"]).status.code(), Some(3));
}

#[test]
#[ignore = "slow"]
fn exported_lines_hold_no_unicode_line_breaks() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    cluster.put(0, "a", "one\u{85}two\u{2028}three\u{2029}four".as_bytes());
    let export = String::from_utf8(run_cli(&cluster, &["export"]).stdout).expect("text");
    let mut lines = export.split(['\n', '\u{85}', '\u{2028}', '\u{2029}']);
    assert!(lines.any(|line| line.contains("one") && line.contains("four")), "{export}");
}

#[test]
#[ignore = "slow"]
fn show_curl_output_for_a_put_stores_the_same_value_when_run() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    for value in ["a\nb", "it's", "@file", "a\\b", "$HOME `id`", "-x", "\n"] {
        let shown = run_cli(&cluster, &["--show-curl", "put", "k", "--", value]);
        let shown = String::from_utf8(shown.stderr).expect("text");
        assert!(shown.starts_with("curl "), "{shown}");
        cluster.put(0, "k", b"another");
        let curled = Command::new("bash").args(["-c", &shown]).output().expect("a shell");
        assert_eq!(cluster.get(0, "k").as_deref(), Some(value.as_bytes()), "{shown}: {curled:?}");
    }
}
