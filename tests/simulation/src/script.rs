//! A script: all that happens in one run, as text that a person can read and a test can keep.
//!
//! ```text
//!      0 cluster   seed=7 nodes=3 shards=2
//!      0 settings  order_per_shard=true
//!      0 setup     PUT /v1/eviction {"policy":"allkeys-lru"}
//!      0 c1        connect redis node=2 db=1
//!    120 c1        SET k1 v1 ; EVAL `return redis.call('GET', 'k1')` 0
//!    130 fault     kill 2
//!    140 c1        late=2000 UNLOCK kjob $holder(kjob)
//! ```
//!
//! A line has a time in milliseconds, an actor and words. Each actor takes its lines in order, none before its time.
//! A client begins with `connect`. `;`, between spaces, separates the requests of a pipeline, and
//! backticks enclose a word with spaces.

use std::fmt;
use std::str::FromStr;

pub(crate) const CLUSTER: &str = "cluster";
pub(crate) const SETTINGS: &str = "settings";
/// Sends HTTP requests before the run's time starts, each until it succeeds.
pub(crate) const SETUP: &str = "setup";
pub(crate) const FAULT: &str = "fault";
/// An HTTP client, whose requests disturb the cluster.
pub(crate) const OPERATOR: &str = "operator";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Script {
    pub(crate) lines: Vec<Line>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Line {
    pub(crate) at_ms: u64,
    pub(crate) actor: String,
    pub(crate) words: Vec<String>,
}

/// Words of the forms `name=value` and `name`.
#[derive(Clone, Debug, Default)]
pub(crate) struct NamedWords(pub(crate) Vec<String>);

impl Script {
    pub(crate) fn parse(text: &str) -> Self {
        let parse = |line: &str| {
            assert!(line.matches('`').count().is_multiple_of(2), "{line:?} lacks a closing backtick");
            let mut words = split_words(line).into_iter();
            let (at_ms, actor) = (words.next().and_then(|ms| ms.parse().ok()), words.next());
            let (at_ms, actor) = at_ms.zip(actor).unwrap_or_else(|| panic!("{line:?} lacks a time and an actor"));
            Line { at_ms, actor, words: words.collect() }
        };
        let lines = text
            .trim_start_matches('\u{feff}')
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        Self { lines: lines.map(parse).collect() }
    }

    pub(crate) fn lines_of(&self, actor: &str) -> impl Iterator<Item = &Line> {
        self.lines.iter().filter(move |line| line.actor == actor)
    }

    /// Returns the words of `cluster` or of `settings`.
    pub(crate) fn options(&self, actor: &str) -> NamedWords {
        NamedWords(self.lines_of(actor).flat_map(|line| line.words.clone()).collect())
    }

    /// Whether any word contains `text`.
    pub(crate) fn mentions(&self, text: &str) -> bool {
        self.lines.iter().flat_map(|line| &line.words).any(|word| word.contains(text))
    }

    pub(crate) fn changes_members(&self) -> bool {
        0 < self.options(CLUSTER).number("spares", 0)
    }

    /// Whether nothing happens that would excuse a request that fails or times out.
    pub(crate) fn is_calm(&self) -> bool {
        let disturbs = |line: &Line| line.actor == FAULT && !line.reshards() || line.actor == OPERATOR;
        // A coordinator without a shard's replica makes a round trip for each step, which slow links add up to seconds.
        let options = self.options(CLUSTER);
        // See exceptions.toml: far-coordinators.
        let is_far =
            30 <= options.number("latency_ms", 0) && options.number("replicas", 3) < options.number("nodes", 0);
        !is_far
            && !self.lines.iter().any(disturbs)
            && !["timeout", "bystander", "hangs_up"].iter().any(|it| self.mentions(it))
    }

    /// Returns the greatest error of any wall clock.
    pub(crate) fn clock_error_ms(&self) -> u64 {
        let jumps = self.lines_of(FAULT).filter(|line| line.words[0] == "clock").map(|line| line.words[2].clone());
        let errors = self.options(CLUSTER).list("clocks_ms").into_iter().chain(jumps);
        errors.map(|ms| ms.parse::<i64>().expect("a clock is off by a number").unsigned_abs()).max().unwrap_or(0)
    }
}

impl Line {
    fn reshards(&self) -> bool {
        ["split", "merge"].contains(&&*self.words[0])
    }

    /// Whether a line of the faults only splits or merges.
    pub(crate) fn is_reshard(&self) -> bool {
        ["split", "merge"].contains(&&*self.words[0])
    }

    pub(crate) fn declares_client(&self) -> bool {
        self.words.first().is_some_and(|word| word == "connect")
    }

    /// Returns by how long the line's bytes are delayed on their way, if they are.
    pub(crate) fn late_ms(&self) -> Option<u64> {
        self.words.first()?.strip_prefix("late=")?.parse().ok()
    }

    pub(crate) fn requests(&self) -> impl Iterator<Item = &[String]> {
        self.words[usize::from(self.late_ms().is_some())..].split(|word| word == ";")
    }
}

impl NamedWords {
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.pairs().find(|(its, _)| *its == name).map(|(_, value)| value)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    pub(crate) fn number<T: FromStr>(&self, name: &str, default: T) -> T {
        self.get(name).map_or(default, |value| value.parse().unwrap_or_else(|_| panic!("{name}={value} is no number")))
    }

    pub(crate) fn list(&self, name: &str) -> Vec<String> {
        self.get(name).iter().flat_map(|list| list.split(',')).map(str::to_owned).collect()
    }

    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|word| word.split_once('=').unwrap_or((word, "")))
    }
}

pub(crate) fn split_words(text: &str) -> Vec<String> {
    let parts = text.split('`').enumerate();
    let words = parts.flat_map(|(at, part)| if at % 2 == 1 { vec![part] } else { part.split_whitespace().collect() });
    words.map(str::to_owned).collect()
}

pub(crate) fn join_words(words: &[String]) -> String {
    let quote = |word: &String| if word.is_empty() || word.contains(' ') { format!("`{word}`") } else { word.clone() };
    words.iter().map(quote).collect::<Vec<_>>().join(" ")
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = self.lines.iter();
        lines.try_for_each(|Line { at_ms, actor, words }| writeln!(f, "{at_ms:>6} {actor:<9} {}", join_words(words)))
    }
}
