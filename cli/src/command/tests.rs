use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use clap::Parser;
use steadfast_client::api::problem::{Outcome, Problem, Retry};
use steadfast_client::{ClientError, ENDPOINTS_DEFAULT};

use super::args::{parse_etag, parse_key};
use super::*;
use crate::output::style::OutputFormat;

#[derive(Debug, clap::Parser)]
struct Typed {
    #[command(flatten)]
    globals: GlobalCliOptions,
    #[command(subcommand)]
    command: CliCommand,
}

fn parse_command_line(words: &str) -> Result<Typed, String> {
    let words = std::iter::once("steadfast").chain(words.split_whitespace());
    Typed::try_parse_from(words).map_err(|error| error.to_string())
}

#[test]
fn clap_definition_is_valid() {
    <Typed as clap::CommandFactory>::command().debug_assert();
}

#[test]
fn help_examples_parse() {
    let mut seen = 0;
    let mut commands = vec![<Typed as clap::CommandFactory>::command()];
    while let Some(command) = commands.pop() {
        commands.extend(command.get_subcommands().cloned());
        let help = command.get_long_about().map(ToString::to_string).unwrap_or_default();
        for line in help.lines().filter_map(|line| line.trim().strip_prefix("steadfast ")) {
            // What follows two spaces is a comment; what follows >, | or & is for the shell.
            let words = line.split("  ").next().and_then(|line| line.split(['>', '|', '&']).next());
            parse_command_line(words.expect("split gives one")).expect(line);
            seen += 1;
        }
    }
    assert!(10 < seen, "the examples were found");
}

#[test]
fn global_options_have_defaults_and_may_follow_any_command() {
    let globals = parse_command_line("get a").expect("good").globals;
    assert_eq!(globals.endpoints, ENDPOINTS_DEFAULT);
    let words = "get a --endpoint http://a:1 --endpoint http://b:1 -o json --timeout 2s -q";
    let globals = parse_command_line(words).expect("good").globals;
    assert_eq!(globals.endpoints, ["http://a:1", "http://b:1"]);
    assert_eq!((globals.output, globals.quiet), (OutputFormat::Json, true));
    assert_eq!(globals.timeout, Some(Duration::from_secs(2)));
}

#[test]
fn lock_names_that_a_url_would_lose_are_refused() {
    for words in ["lock .", "lock .. -- true", "elect .", "elect .. value -- true"] {
        assert!(parse_command_line(words).expect_err(words).contains("in a URL"), "{words}");
    }
    parse_command_line("lock ../a -- true").expect("its slash is escaped");
}

#[test]
fn cli_accepts_a_wait_longer_than_the_request_timeout_limit() {
    parse_command_line("cluster wait --for healthy --timeout 10m").expect("ten minutes");
    assert!(parse_command_line("cluster status --timeout 10m").is_err());
}

#[test]
fn cli_placement_commands_parse_yes_dry_run_and_reason() {
    for words in ["placement pause --yes", "placement resume -y --dry-run --reason done"] {
        parse_command_line(words).expect(words);
    }
}

#[test]
fn dash_prefixed_values_parse_as_values() {
    for words in ["put a -", "put a -5", "put a -- --tll=60s", "do INCRBY a -5 -o json", "do SET a -- -x"] {
        parse_command_line(words).expect(words);
    }
}

#[test]
fn cli_parser_rejects_invalid_arguments() {
    for words in [
        "get",
        "get a b",
        "put a",
        "put a --ttl 5s",
        "put a --tll=60s",
        "get a --consistency strong",
        "get a --consistency stale --max-staleness 0s",
        "get a --timeout 0s",
        "get a --timeout 31s",
        "get a --timeout 5",
        "get a -o yaml",
        "put a b --ttl 0s",
        "put a b --ttl 1w",
        "put a b --if-etag x;y",
        "put a b --if-absent --if-etag 7",
        "del a --if-etag",
        "del --prefix",
        "del --prefix a --if-etag 7",
        "incr",
        "txn",
        "mget",
        "list a b",
        "list --limit 0",
        "mget a --consistency strong",
        "mget a --consistency stale --min-revision 7",
        "txn {} {}",
        "incr a x",
        "incr a 1.5",
        "incr a 9223372036854775808",
        "incr a --renew-ttl",
        "incr a --ttl 0s",
        "cluster",
        "cluster init",
        "clustr status",
        "cluster wait --for quorum",
        "cluster wait --for healthy --timeout 0s",
        "cluster wait --for healthy --timeout 25h",
        "node",
        "node add",
        "node add a:1 b:1",
        "node remove",
        "node remove s1",
        "node replace 2",
        "node replace 2 --with",
        "node drain --wait",
        "placement",
        "placement pause 2",
        "placement pause --reason",
        "placement pause --wait",
        "cluster history n7",
        "cluster history 7 8",
        "shard",
        "shard show",
        "shard show one",
        "shard transfer-leader 1",
        "shard transfer-leader 1 --to me",
        "shard snapshot",
    ] {
        assert!(parse_command_line(words).is_err(), "{words}");
    }
}

#[test]
fn bad_number_error_names_the_valid_range() {
    for words in ["incr a x", "incr a 9223372036854775808", "incr a --max 1.5"] {
        let error = parse_command_line(words).expect_err(words).to_string();
        assert!(error.contains("from -9223372036854775808 to 9223372036854775807"), "{error}");
    }
}

#[test]
fn etags_parse_with_or_without_quotes() {
    assert_eq!(parse_etag("7").as_deref(), Ok("\"7\""));
    assert_eq!(parse_etag("\"7\"").as_deref(), Ok("\"7\""));
    for bad in ["", "\"\"", "\"7", "W/\"7\"", "7\n"] {
        assert!(parse_etag(bad).is_err(), "{bad:?}");
    }
}

#[test]
fn cli_errors_state_cause_resulting_state_and_next_step() {
    let problem = Problem {
        code: "outcome-unknown".to_owned(),
        title: "The write may or may not have taken effect".to_owned(),
        status: 504,
        detail: "the connection to n2 broke before it answered".to_owned(),
        outcome: Outcome::Unknown,
        retry: Retry::Never,
        hint: Some("read the key back".to_owned()),
        leader: None,
        expires_in_ms: None,
    };
    let error = CliError::Client(ClientError::Problem {
        endpoint: "http://a:1".to_owned(),
        headers: Box::default(),
        problem: Box::new(problem),
    });
    assert_eq!(error.exit_code(), Exit::OutcomeUnknown);
    let expected = "\
error: The write may or may not have taken effect: the connection to n2 broke before it answered
  state  unknown: it may have taken effect, or still may
  next   read the key back";
    assert_eq!(error.to_text(), expected);
}

#[test]
fn import_under_a_lock_is_told_how_to_drop_the_fence() {
    let problem = Box::new(Problem {
        code: "bad-fence".to_owned(),
        title: String::new(),
        status: 400,
        detail: String::new(),
        outcome: Outcome::NotApplied,
        retry: Retry::Never,
        hint: None,
        leader: None,
        expires_in_ms: None,
    });
    let error = ClientError::Problem { endpoint: String::new(), headers: Box::default(), problem };
    let text = CliError::Import { error, lines: 0 }.to_text();
    assert!(text.contains("env -u STEADFAST_FENCE"), "{text}");
}

#[test]
fn empty_key_is_a_usage_error() {
    let error = parse_key(OsString::new()).expect_err("no bytes");
    assert_eq!(error.exit_code(), Exit::Usage);
    assert_eq!(parse_key(OsString::from_vec(vec![0xff])).expect("any bytes"), [0xff]);
}
