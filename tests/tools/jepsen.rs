//! Exit codes and messages of `steadfast-jepsen`.

use std::process::{Command, Output, Stdio};

fn jepsen_command(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_steadfast-jepsen"));
    command.env_clear().args(arguments).stdin(Stdio::null());
    command
}

fn run_jepsen(arguments: &[&str]) -> Output {
    jepsen_command(arguments).output().expect("the program starts")
}

#[test]
fn jepsen_cli_accepts_global_options_and_suggests_flags() {
    let help = run_jepsen(&["run", "--help"]);
    let said = String::from_utf8_lossy(&help.stdout);
    assert!(help.status.success() && said.contains("Usage: steadfast jepsen run"), "{said}");
    assert!(said.contains("`steadfast --help`") && !said.contains("--show-curl"), "{said}");
    let global = run_jepsen(&["run", "--endpoint", "127.0.0.1:1", "--verbose", "--help"]);
    assert!(global.status.success(), "{global:?}");
    for (arguments, tip) in [
        (&["run", "--json"][..], "use `-o json`"),
        (&["rum"], "a similar subcommand exists: 'run'"),
        (&["run", "--protocol", "redis", "--workload", "ttl"], "answers over Redis do not name"),
    ] {
        let ended = run_jepsen(arguments);
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.code() == Some(2) && said.contains(tip), "{arguments:?}: {said}");
    }
}

#[test]
fn jepsen_cli_lists_valid_names_for_an_unknown_workload_or_fault() {
    for (arguments, words) in [
        (["run", "--workload", "shop"], ["register", "bank"]),
        (["run", "--nemesis", "kill,flood"], ["flood", "power-cut-all"]),
        (["run", "--schedule", "/nowhere"], ["/nowhere", "No such file"]),
    ] {
        let ended = run_jepsen(&arguments);
        let said = String::from_utf8_lossy(&ended.stderr);
        assert_eq!(ended.status.code(), Some(2), "{arguments:?}: {said}");
        for word in words {
            assert!(said.contains(word), "{word} is missing in: {said}");
        }
    }
}

#[test]
fn jepsen_violation_sets_the_exit_code_even_if_stdout_is_closed() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let dir = root.path().to_str().expect("a plain name");
    let lines = r#"{"index":0,"time":0,"process":1,"type":"invoke","f":"write","key":"k","value":7}
{"index":1,"time":1,"process":1,"type":"ok","f":"write","key":"k","value":7,"revision":3}
{"index":2,"time":2,"process":1,"type":"invoke","f":"read","key":"k"}
{"index":3,"time":3,"process":1,"type":"ok","f":"read","key":"k","value":null}
"#;
    std::fs::write(root.path().join("history.jsonl"), lines).expect("there is room for a file");
    let mut check = jepsen_command(&["check", dir, "-o", "json"]);
    check.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut check = check.spawn().expect("the program starts");
    drop(check.stdout.take());
    let ended = check.wait_with_output().expect("it is a child of ours");
    let said = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(11), "{said}");
    assert!(said.lines().last().is_some_and(|last| last.starts_with("invalid: checker linearizable: ")), "{said}");
    assert!(!said.contains("panicked"), "{said}");
}

#[test]
fn an_unknown_mutant_gets_the_valid_ones_listed() {
    let ended = run_jepsen(&["mutants", "--id", "nonsense"]);
    let said = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(2), "{said}");
    for name in ["\"nonsense\"", "follower-read", "no-fsync", "stale-slot-map"] {
        assert!(said.contains(name), "{name}: {said}");
    }
}
