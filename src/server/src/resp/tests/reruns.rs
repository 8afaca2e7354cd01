//! A write runs once, whatever the errors around it say.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::nodes::with_nodes;
use super::*;

/// The texts of our own errors that make a request run again, or that change how it is reported.
const TEXTS: &[&str] = &[
    "ERR the answer would be too large; use SCAN",
    "ERR the answers are too large together; this command was not carried out",
    "ERR the values are too large together",
    "ERR the answer of the script is too large",
    "ERR this command would look at too many items at once; nothing was changed",
    "these parcels are too large together",
    "EXECABORT Transaction discarded, nothing was changed: the answer would be too large",
    "EXECABORT Transaction discarded, nothing was changed: out of stock",
    "CROSSSLOT the script needs other shards",
    "SLOW the script needs more time",
    "LOCKED the script needs locked keys",
    "BUSY scripts before this one took too long",
    "OOM command not allowed: full",
    "NOSCRIPT No matching script. Please use EVAL.",
    "UNKNOWN the write may or may not have been applied",
    "TRYAGAIN later",
    "CLUSTERDOWN no leader",
];

/// Each counts in its key first, and says whether that write stays.
const RAISES: [(&str, bool); 4] = [
    ("error({err = ARGV[1]})", false),
    ("error(ARGV[1], 0)", false),
    ("error((ARGV[1]:gsub('^ERR ', '')), 0)", false),
    ("return redis.error_reply(ARGV[1])", true),
];

#[test]
fn a_script_gets_the_error_that_it_raises_and_the_writes_around_it_count_once() {
    let mut random = StdRng::seed_from_u64(steadfast_sim::test_seed());
    for shards in [1, 6] {
        with_nodes(3, shards, async |nodes| {
            let mut clients: Vec<_> = nodes.ports.iter().map(RespTestClient::connect).collect();
            let cases = TEXTS.iter().flat_map(|text| RAISES.map(|raise| (text, raise)));
            for (round, (text, (raise, keeps_write))) in cases.enumerate() {
                let counters: Vec<_> = (0..random.random_range(0..5)).map(|at| format!("count:{round}:{at}")).collect();
                let mut commands: Vec<_> = counters.iter().map(|key| encode_command(&["INCR", key])).collect();
                let (script, own) = (format!("redis.call('INCR', KEYS[1]) {raise}"), format!("own:{round}"));
                let place = random.random_range(0..=commands.len());
                commands.insert(place, encode_command(&["EVAL", &script, "1", &own, text]));
                let once = format!("MULTI\r\nIDEMPOTENT key-{round}\r\n");
                let begin = *["", "MULTI\r\n", &once].choose(&mut random).unwrap();
                let sent = format!("{begin}{}{}", commands.concat(), if begin.is_empty() { "" } else { "EXEC\r\n" });
                let client = &mut clients[round % 3];
                let replies = client.run_encoded(&sent).await;
                let errors: Vec<_> = replies.lines().filter(|line| line.starts_with('-')).collect();
                let is_its_own = |error: &str| error.contains(text.trim_start_matches("ERR "));
                assert!(matches!(errors[..], [error] if is_its_own(error)), "{sent}{replies}");
                assert_eq!(replies.matches(":1\r\n").count(), counters.len(), "{sent}{replies}");
                assert_eq!(replies.contains('*'), !begin.is_empty(), "{sent}{replies}");
                let stored = client.run_inline(&format!("MGET {own} {}", counters.join(" "))).await;
                let own = if keeps_write { "$1 1" } else { "$-1" };
                assert_eq!(
                    stored,
                    format!("*{} {own}{}", 1 + counters.len(), " $1 1".repeat(counters.len())),
                    "{sent}"
                );
            }
        });
    }
}

#[test]
fn a_script_beside_ephemeral_keys_of_its_slot_loses_no_write() {
    with_nodes(3, 1, async |nodes| {
        nodes.network.set_latency(Duration::from_millis(1), Duration::from_millis(3));
        let [mut registrar, mut worker] = [0, 1].map(|at| RespTestClient::connect(&nodes.ports[at]));
        let session = registrar.run_inline("SESSION OPEN 600000").await;
        let session = session.trim_start_matches(':').split(' ').next_back().unwrap();
        let register = async {
            loop {
                let reply =
                    registrar.run_inline(&format!("MULTI\r\nEPHEMERAL {session}\r\nSET {{w}}:alive 1\r\nEXEC")).await;
                assert!(reply.ends_with("+OK"), "{reply}");
            }
        };
        let work = async {
            for count in 1..=60 {
                let reply = worker.run_inline("EVAL \"return redis.call('INCR', '{w}:jobs')\" 0").await;
                assert_eq!(reply, format!(":{count}"));
            }
            assert_eq!(worker.run_inline("GET {w}:jobs").await, "$2 60");
        };
        tokio::select! {
            () = register => {}
            () = work => {}
        }
    });
}

#[test]
fn a_write_with_more_items_than_its_first_attempt_allows_is_answered_whole_and_counts_once() {
    const ITEMS: usize = 70_000;
    for shards in [1, 6] {
        with_nodes(3, shards, async |nodes| {
            let mut client = RespTestClient::connect(&nodes.ports[0]);
            client.run_encoded(&encode_command(&[&["RPUSH", "list"][..], &["x"; ITEMS]].concat())).await;
            let script = "redis.call('INCR', 'count') return redis.call('LRANGE', 'list', 0, -1)";
            let requests = [
                "MULTI\r\nINCR count\r\nLRANGE list 0 -1\r\nEXEC\r\n".to_owned(),
                encode_command(&["EVAL", script, "2", "count", "list"]),
                format!("INCR count\r\nLPOP list {ITEMS}\r\n"),
            ];
            for request in requests {
                assert_eq!(client.run_encoded(&request).await.matches("$1\r\nx\r\n").count(), ITEMS, "{request}");
            }
            assert_eq!(client.run_inline("GET count").await, "$1 3");
        });
    }
}
