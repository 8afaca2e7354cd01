//! What the runs have covered: which pairs of features have met on one key, and which rare branches of the server have
//! run. A branch counts as rare if it logs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::Path;
use std::sync::Once;

use parking_lot::Mutex;
use steadfast_state::commands::CommandSpec;
use steadfast_state::permissions::AclCategory;
use tokio::time::Instant;
use tracing::subscriber::set_global_default;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::{EnvFilter, filter, fmt};

use crate::clients::Exchange;
use crate::names::{self, Footprint};
use crate::script::{CLUSTER, FAULT, OPERATOR, SETTINGS, SETUP, Script, join_words};

/// The features that the words of a request or of its client show.
const OF_REQUESTS: [(&str, &[&str]); 26] = [
    ("http", &["connect http"]),
    ("memcached", &["connect memcached"]),
    ("cluster port", &["cluster_port"]),
    ("restricted user", &[" app "]),
    ("database", &["db=1", "SELECT", " MOVE ", " DB "]),
    ("tracking", &["tracking="]),
    ("cheaper read", &["reads=", "consistency="]),
    ("hang-up", &["hangs_up"]),
    ("pipeline", &[" ; "]),
    ("transaction", &["MULTI", "/v1/txn"]),
    ("WATCH", &["WATCH"]),
    ("script", &["EVAL", "FCALL"]),
    ("script's error", &[names::SCRIPT_ERROR_MARK]),
    ("blocking", &[" BL", " BR", " BZ", "wait="]),
    ("TTL", &["EXPIRE", " EX ", " PX ", "ttl", "SETEX"]),
    ("move", &["RENAME", "COPY", " MOVE ", "STORE"]),
    ("ephemeral key", &["EPHEMERAL", "session="]),
    ("sequential key", &[names::SEQUENCE_PREFIX]),
    ("fence", &["FENCE k", "Steadfast-Fence"]),
    ("idempotency key", &["IDEMPOTENT", "Idempotency-Key"]),
    ("late request", &["late="]),
    ("compare-and-swap", &["$revision"]),
    ("miss lease", &["MISSLEASE", "on_miss"]),
    ("large value", &["$bytes(", "string.rep"]),
    ("flush", &["FLUSH", "flush_all", "delete-prefix"]),
    ("import", &["/v1/import", "RESTORE"]),
];
const TYPES: [(&str, AclCategory); 7] = [
    ("hash", AclCategory::Hash),
    ("list", AclCategory::List),
    ("set", AclCategory::Set),
    ("sorted set", AclCategory::SortedSet),
    ("stream", AclCategory::Stream),
    ("geo", AclCategory::Geo),
    ("Bloom filter", AclCategory::Bloom),
];
/// The features that concern each key of a run.
const OF_RUNS: [(&str, &[&str]); 17] = [
    ("one shard", &["shards=1 "]),
    ("several shards", &["shards=2", "shards=3", "shards=4", "shards=5", "shards=6"]),
    ("memory limit", &["memory_max"]),
    ("memory loans", &["borrows"]),
    ("eviction", &["allkeys-", "volatile-"]),
    ("namespace", &["/v1/namespaces/n"]),
    ("watch", &["connect watch"]),
    ("near cache", &["connect near-cache"]),
    ("backup", &["GET /v1/backup", "/v1/backup/changes"]),
    ("crash", &["kill ", "power-cut", "crash-"]),
    ("partition", &["fault cut", "sever", "isolate", "fault ring"]),
    ("pause", &["freeze"]),
    ("disk trouble", &["-disk"]),
    ("wrong clock", &["3600000"]),
    ("membership", &["spares="]),
    ("split or merge", &["fault split", "fault merge"]),
    ("transfer", &["transfer", "fault stop"]),
];

/// A bit for each feature, in the order of [`feature_names`].
type Features = u64;
/// Two features, the greater first.
pub(crate) type Pair = (usize, usize);

/// How often each logging line of the server has run.
static BRANCHES: Mutex<BTreeMap<(&str, u32), u64>> = Mutex::new(BTreeMap::new());

/// In how many runs each pair has met.
#[derive(Debug, Default)]
pub(crate) struct PairCounts(BTreeMap<Pair, u64>);

struct BranchCounter;

impl<S: Subscriber> Layer<S> for BranchCounter {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let place = event.metadata().file().zip(event.metadata().line());
        place.into_iter().for_each(|place| *BRANCHES.lock().entry(place).or_default() += 1);
    }
}

/// Starts to count branches, and shows the nodes' logs if `RUST_LOG` asks for them.
pub(crate) fn install_subscriber() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let counter = tracing_subscriber::registry().with(BranchCounter);
        let printer = fmt::layer().with_timer(write_simulated_time as fn(&mut fmt::format::Writer<'_>) -> _);
        let installed = match std::env::var("RUST_LOG") {
            Ok(filter) => set_global_default(counter.with(printer).with(EnvFilter::new(filter))),
            Err(_) => set_global_default(counter.with(filter::Targets::new().with_target("steadfast", Level::DEBUG))),
        };
        installed.expect("it is the first");
    });
}

/// Writes the seconds of simulated time since the thread's first message.
fn write_simulated_time(out: &mut fmt::format::Writer<'_>) -> std::fmt::Result {
    thread_local!(static FIRST_MESSAGE_AT: Instant = Instant::now());
    write!(out, "{:.3}", FIRST_MESSAGE_AT.with(Instant::elapsed).as_secs_f64())
}

fn feature_names() -> Vec<&'static str> {
    let names = OF_REQUESTS.iter().map(|it| it.0).chain(TYPES.iter().map(|it| it.0));
    names.chain(OF_RUNS.iter().map(|it| it.0)).collect()
}

fn shown_by(text: &str, features: &[(&str, &[&str])]) -> Features {
    features
        .iter()
        .enumerate()
        .filter(|(_, it)| it.1.iter().any(|word| text.contains(word)))
        .map(|(at, _)| 1 << at)
        .sum()
}

/// Returns the pairs that meet if these requests, each with its client's name, are sent in a script's run.
fn pairs<'a>(script: &Script, requests: impl Iterator<Item = (&'a str, String)>) -> BTreeSet<Pair> {
    let is_general = |actor: &str| [CLUSTER, SETTINGS, SETUP, FAULT, OPERATOR].contains(&actor);
    let general = script.lines.iter().filter(|it| {
        is_general(&it.actor) || it.declares_client() || it.words[1..] == ["/v1/backup"] || it.actor == "stream"
    });
    let general: String = general.map(|line| format!("{} {} \n", line.actor, join_words(&line.words))).collect();
    let of_run = shown_by(&general, &OF_RUNS) << (OF_REQUESTS.len() + TYPES.len());
    let mut of_keys: [Features; Footprint::BITS as usize] = Default::default();
    for (client, text) in requests {
        let declaration = script.lines_of(client).next().map(|line| join_words(&line.words)).unwrap_or_default();
        let commands = text.split(|c: char| !c.is_ascii_uppercase() && c != '.').filter(|word| 2 < word.len());
        let types = commands.filter_map(|name| {
            TYPES.iter().position(|it| Some(it.1) == CommandSpec::by_name(name.as_bytes()).map(|it| it.1.category))
        });
        let features = types.fold(shown_by(&format!("{declaration} {text} "), &OF_REQUESTS), |all, at| {
            all | 1 << (OF_REQUESTS.len() + at)
        });
        let keys = names::touched_keys(&text);
        of_keys
            .iter_mut()
            .enumerate()
            .filter(|(at, _)| keys >> at & 1 == 1)
            .for_each(|(_, its)| *its |= features | of_run);
    }
    let of_key =
        |features: Features| all_pairs().filter(move |(one, other)| features >> one & features >> other & 1 == 1);
    BTreeSet::from(of_keys).into_iter().flat_map(of_key).collect()
}

fn all_pairs() -> impl Iterator<Item = Pair> {
    let (count, one_shard) = (OF_REQUESTS.len() + TYPES.len() + OF_RUNS.len(), OF_REQUESTS.len() + TYPES.len());
    (0..count)
        .flat_map(|one| (0..one).map(move |other| (one, other)))
        .filter(move |pair| *pair != (one_shard + 1, one_shard))
}

/// Returns the pairs of the requests that were answered without an error.
pub(crate) fn met_pairs(script: &Script, history: &[Exchange]) -> BTreeSet<Pair> {
    let has_succeeded = |it: &&Exchange| {
        let last = it.replies.get(it.requests.len() - 1).map(|(_, reply)| reply);
        last.is_some_and(|reply| {
            reply.mentions(names::SCRIPT_ERROR_MARK) || !reply.is_error() && reply.get("status").as_int() < Some(400)
        })
    };
    let text = |it: &Exchange| {
        let requests: Vec<_> = it.requests.iter().map(|request| &*request.text).collect();
        format!("{}{}", if it.is_late { "late= " } else { "" }, requests.join(" ; "))
    };
    pairs(
        script,
        history
            .iter()
            .filter(has_succeeded)
            .filter(|it| it.client.name != "audit")
            .map(|it| (&*it.client.name, text(it))),
    )
}

impl PairCounts {
    pub(crate) fn add(&mut self, pairs: BTreeSet<Pair>) {
        pairs.into_iter().for_each(|pair| *self.0.entry(pair).or_default() += 1);
    }

    /// Returns how much a script promises to add. A pair counts the more, the more rarely it has met.
    pub(crate) fn promise_of(&self, script: &Script) -> f64 {
        let requests =
            script.lines.iter().filter(|line| 0 < line.at_ms).map(|line| (&*line.actor, join_words(&line.words)));
        let counts: Vec<_> =
            pairs(script, requests).iter().map(|pair| self.0.get(pair).copied().unwrap_or(0)).collect();
        // The mean, since the sum would favour scripts with every feature, in which none gets far.
        counts.iter().map(|count| 1.0 / (1 + count) as f64).sum::<f64>() / counts.len().max(1) as f64
    }

    /// Returns a summary, and the whole report.
    pub(crate) fn report(&self, repository: &Path) -> (String, String) {
        let (names, mut report) =
            (feature_names(), String::from("Runs in which two features met on one key, rarest first\n"));
        let mut pairs: Vec<_> = all_pairs().map(|pair| (self.0.get(&pair).copied().unwrap_or(0), pair)).collect();
        pairs.sort_unstable();
        for (count, (one, other)) in &pairs {
            writeln!(report, "{count:>8} {} + {}", names[*other], names[*one]).expect("a string has room");
        }
        let (ran, mut branches) = (BRANCHES.lock(), Vec::new());
        ["raft", "src"].iter().for_each(|folder| find_branches(repository, folder, &mut branches));
        let mut branches: Vec<_> = branches
            .iter()
            .map(|(file, line, text)| (ran.get(&(file, *line)).copied().unwrap_or(0), file, line, text))
            .collect();
        branches.sort_unstable();
        report.push_str("\nHow often each branch that logs has run, rarest first\n");
        for (count, file, line, text) in &branches {
            writeln!(report, "{count:>8} {file}:{line} {text}").expect("a string has room");
        }
        let (met, run) = (pairs.iter().filter(|it| 0 < it.0).count(), branches.iter().filter(|it| 0 < it.0).count());
        (
            format!("{met} of {} pairs of features met, {run} of {} rare branches ran", pairs.len(), branches.len()),
            report,
        )
    }
}

/// Finds the lines that log, each with its file and its message.
fn find_branches(repository: &Path, path: &str, found: &mut Vec<(String, u32, String)>) {
    if let Ok(entries) = std::fs::read_dir(repository.join(path)) {
        let names = entries.map(|entry| entry.expect("the source is readable").file_name().display().to_string());
        return names
            .filter(|name| !name.starts_with("tests"))
            .for_each(|name| find_branches(repository, &format!("{path}/{name}"), found));
    }
    let text = std::fs::read_to_string(repository.join(path)).unwrap_or_default();
    let lines: Vec<_> = text.lines().take_while(|line| *line != "mod tests {").collect();
    for (number, at) in (1..).zip(0..lines.len()) {
        if ["debug", "info", "warn", "error"].iter().any(|level| lines[at].contains(&format!("tracing::{level}!("))) {
            let message = lines[at..].iter().find_map(|line| line.split('"').nth(1)).unwrap_or_default();
            found.push((path.to_owned(), number, message.to_owned()));
        }
    }
}
