//! Finds the mistakes by which a script that a person has written would pass without testing anything.

use steadfast_server::simulated::SimulatedSettings;

use crate::script::{CLUSTER, FAULT, Line, NamedWords, SETTINGS, SETUP, Script};

/// The words after `cluster`, which [`crate::cluster`] reads.
const CLUSTER_WORDS: &str = "seed nodes shards replicas spares zones token latency_ms sync_ms clocks_ms memory_max \
    segment_bytes segments_max log_memory_bytes_max busy_requests_min slow_scripts borrows registers settles failed_inits";
const PROTOCOLS: &str = "redis http memcached watch near-cache subscriber publisher";
/// The words after `connect` and the protocol, which [`crate::clients`] reads.
const CLIENT_WORDS: &str =
    "node db app resp3 binary cluster_port reads tracking patience_ms bystander hangs_up by pause_ms";

/// Returns a sentence for each mistake.
pub(crate) fn find_mistakes(script: &Script) -> Vec<String> {
    let settings = SimulatedSettings::new("m1", std::iter::empty()).expect("the defaults are valid").names().join(" ");
    let mistake_in = |line: &Line| match (&*line.actor, &line.words[..]) {
        (CLUSTER, words) => find_unknown(words, CLUSTER_WORDS),
        (SETTINGS, words) => find_unknown(words, &settings),
        (_, []) => Some("it has no words".to_owned()),
        (SETUP | FAULT, _) => None,
        (_, [_]) if line.declares_client() => Some(format!("it lacks a protocol; choose from: {PROTOCOLS}")),
        (_, words) if line.declares_client() => {
            find_unknown(&words[1..2], PROTOCOLS).or_else(|| find_unknown(&words[2..], CLIENT_WORDS))
        }
        (actor, _) => (!script.lines_of(actor).any(Line::declares_client))
            .then(|| format!("it would never be sent; add the line `0 {actor} connect redis`")),
    };
    let name = |line: &Line| format!("the line of {} at {} ms is wrong", line.actor, line.at_ms);
    let mistakes = script.lines.iter().filter_map(|line| Some(format!("{}: {}", name(line), mistake_in(line)?)));
    mistakes.chain(script.lines.is_empty().then(|| "the script is empty".to_owned())).collect()
}

fn find_unknown(words: &[String], known: &str) -> Option<String> {
    let words = NamedWords(words.to_vec());
    let (name, _) = words.pairs().find(|(name, _)| !known.split_whitespace().any(|it| it == *name))?;
    Some(format!("{name:?} is unknown; choose from: {known}"))
}

#[test]
fn mistyped_scripts_are_refused() {
    for (text, expected) in [
        ("# nothing", "the script is empty"),
        ("\u{feff}10 c1 SET k1 v1", "add the line `0 c1 connect redis`"),
        ("0 c1 connect reddis", "\"reddis\" is unknown"),
        ("0 c1 connect", "it lacks a protocol"),
        ("0 c1 connect redis trackng", "\"trackng\" is unknown"),
        ("0 cluster shard=4", "\"shard\" is unknown"),
        ("0 settings script_timout_ms=100", "\"script_timout_ms\" is unknown"),
        ("0 c1 connect redis\n20 c1", "the line of c1 at 20 ms is wrong: it has no words"),
    ] {
        let mistakes = find_mistakes(&Script::parse(text));
        assert!(matches!(&mistakes[..], [only] if only.contains(expected)), "{text}: {mistakes:?}");
    }
}

#[test]
fn drawn_scripts_have_no_mistakes() {
    for seed in 1..=200 {
        assert_eq!(find_mistakes(&crate::draw::draw_script(seed)), [""; 0], "seed {seed}");
    }
}
