//! Draws a script from a seed.
//!
//! The seed first switches each feature, command and kind of fault on or off (swarm testing, by Groce and others): what
//! is left meets often enough to go wrong. Commands and their options come from their declarations, and `declared`
//! fails if anything that is declared is never drawn.

mod declared;
mod http;
mod memcached;
mod redis;
mod surroundings;

use std::ops::RangeInclusive;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use steadfast_sim::machine::WALL_MS;
use steadfast_state::commands::CommandSpec;
use steadfast_state::permissions::AclCategory;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::names::{HIDDEN_KEY, KEYS, LOCKS, LONG_TTL_MS, OTHER_DATABASE_KEY, STORING_COMMANDS};
use crate::script::{Line, NamedWords, Script, split_words};

/// More than a log entry holds, when two are sent together.
const LARGE_BYTES: u64 = 1_100_000;
/// The features that take a large share of a seed's requests. Some seeds have few of them, so that the rest meet more often.
const CROWDING: [&str; 5] = ["transactions", "scripts", "sessions", "http", "memcached"];
const TYPES: [AclCategory; 9] = {
    use AclCategory::{Bitmap, Bloom, Geo, Hash, HyperLogLog, List, Set, SortedSet, Stream};
    [Hash, List, Set, SortedSet, Stream, Bitmap, HyperLogLog, Geo, Bloom]
};

struct Draw {
    seed: u64,
    random: Xoshiro256PlusPlus,
    lines: Vec<Line>,
    nodes: u64,
    shards: u64,
    /// When the clients' last lines are due.
    end_ms: u64,
    /// The keys of the run, each with the type that most of its commands have.
    keys: Vec<(&'static str, AclCategory)>,
    commands: Vec<&'static CommandSpec>,
    /// Makes values and idempotency keys unique.
    counter: u64,
    /// The words after `connect` of the client whose lines are being drawn.
    client: NamedWords,
}

pub(crate) fn draw_script(seed: u64) -> Script {
    let (lines, nodes, shards, end_ms, keys, commands, counter, client) = Default::default();
    let random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut draw = Draw { seed, random, lines, nodes, shards, end_ms, keys, commands, counter, client };
    draw.add_cluster();
    draw.choose_keys_and_commands();
    draw.add_clients();
    draw.add_surroundings();
    let is_action = |line: &Line| !line.declares_client() && (0 < line.at_ms || line.actor == crate::script::SETUP);
    draw.lines.sort_by_key(|line| (is_action(line), line.at_ms));
    Script { lines: draw.lines }
}

impl Draw {
    /// Whether the seed has a feature, as so many seeds in a hundred have.
    fn has(&self, feature: &str, percent: u64) -> bool {
        // Plain requests that reach one node at one time share rounds.
        if matches!(feature, "lockstep" | "few features") && self.has_one_address() {
            return true;
        }
        let percent = if CROWDING.contains(&feature) && self.has("few features", 30) { percent / 4 } else { percent };
        xxh3_64_with_seed(feature.as_bytes(), self.seed) % 100 < percent
    }

    fn chance(&mut self, percent: u64) -> bool {
        self.number(0..=99) < percent
    }

    /// Whether the seed has a feature, as half of all seeds have, and uses it this time.
    fn uses(&mut self, feature: &str, percent: u64) -> bool {
        self.has(feature, 50) && self.chance(percent)
    }

    fn number(&mut self, range: RangeInclusive<u64>) -> u64 {
        self.random.random_range(range)
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(0..choices.len())].clone()
    }

    fn add(&mut self, at_ms: u64, actor: &str, text: &str) {
        self.lines.push(Line { at_ms, actor: actor.to_owned(), words: split_words(text) });
    }

    fn unique(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn has_one_address(&self) -> bool {
        self.has("one address", 15)
    }

    fn has_users(&self) -> bool {
        self.has("users", 30)
    }

    /// Whether the restricted user lacks `SELECT`, and so has only database 0.
    fn confines_users(&self) -> bool {
        self.has_users() && self.has("users confined", 50)
    }

    fn has_sessions(&self) -> bool {
        self.has("sessions", 50)
    }

    fn has_large_values(&self) -> bool {
        self.has("large values", 3)
    }

    /// Whether requests have deadlines that a sound cluster can miss.
    fn has_tight_deadlines(&self) -> bool {
        self.has("tight deadlines", 15)
    }

    fn choose_keys_and_commands(&mut self) {
        let mut types: Vec<_> = (0..self.number(0..=3)).map(|_| self.pick(&TYPES)).collect();
        types.extend(types.clone());
        types.push(AclCategory::String);
        let (mut names, count) = (KEYS.to_vec(), self.pick(&[2, 2, 3, 3, 4, 5, 7]));
        for _ in 0..count {
            let name = names.swap_remove(self.random.random_range(0..names.len()));
            let category = self.pick(&types);
            self.keys.push((name, category));
        }
        if self.has_users() {
            self.keys.push((HIDDEN_KEY, self.keys[0].1));
        }
        let percent = self.pick(&[3, 25, 50, 50, 100, 100]);
        let is_in_play = |it: &CommandSpec| it.category == AclCategory::Keyspace || types.contains(&it.category);
        self.commands = redis::data_commands().filter(|it| is_in_play(it) && self.has(it.name, percent)).collect();
    }

    fn add_clients(&mut self) {
        // The orders that the model must try grow steeply with the requests that overlap.
        let is_dense = self.has("lockstep", 35) || self.has("pipelines", 60) && self.has("mostly pipelines", 40);
        let count_max = if is_dense { 3 } else { 6 };
        let (count, lines) =
            (self.number(2..=count_max), if self.has_large_values() { 12 } else { self.number(15..=45) });
        let pause_ms = self.pick(&[4, 15, 40, 100, 200]);
        self.end_ms = lines * pause_ms;
        for number in 1..=count {
            let (name, declaration) = (format!("c{number}"), self.client_declaration(number));
            self.add(0, &name, &format!("connect {declaration}"));
            self.client = NamedWords(split_words(&declaration));
            let mut at_ms = 0;
            for line in 0..lines {
                at_ms += if self.has("lockstep", 35) { pause_ms } else { self.number(1..=2 * pause_ms) };
                if 0 < line
                    && self.client.0[0] == "redis"
                    && self.has_one_address()
                    && self.has(&format!("all read {line}"), 30)
                {
                    let (command, (key, _)) = (self.pick(&["GET", "EXISTS", "TYPE"]), self.pick(&self.keys.clone()));
                    self.add(at_ms, &name, &format!("{command} {key}"));
                    continue;
                }
                for text in self.client_lines(line == 0) {
                    self.add_with_repeats(at_ms, &name, &text);
                }
            }
        }
    }

    fn client_declaration(&mut self, number: u64) -> String {
        let is_http = 1 < number && self.has("http", 60) && self.chance(45);
        let is_memcached = 1 < number && !is_http && self.has("memcached", 30) && self.chance(50);
        let (is_redis, is_app) = (!is_http && !is_memcached, self.has_users() && self.chance(40));
        let is_on_cluster_port = is_redis && self.has("cluster port", 15) && self.chance(40);
        let may_select = !(is_memcached || is_on_cluster_port || is_app && self.confines_users());
        let tracks = is_redis && !is_on_cluster_port && self.has("tracking", 35) && self.chance(60);
        // A user may follow only what its role covers whole.
        let broadcast = if is_app { "BCAST,PREFIX,k" } else { "BCAST" };
        let words = [
            (
                true,
                if is_redis {
                    "redis"
                } else if is_http {
                    "http"
                } else {
                    "memcached"
                }
                .to_owned(),
            ),
            (true, format!("node={}", self.number(1..=if self.has_one_address() { 1 } else { self.nodes }))),
            (is_app, "app".to_owned()),
            (may_select && self.uses("databases", 45), "db=1".to_owned()),
            (is_on_cluster_port, "cluster_port".to_owned()),
            (tracks || is_redis && self.chance(30), "resp3".to_owned()),
            (
                tracks,
                format!(
                    "tracking={}",
                    self.pick(&["", "", broadcast, broadcast, "BCAST,PREFIX,k", "NOLOOP", "OPTOUT"])
                ),
            ),
            (
                is_redis && !tracks && self.uses("reads", 20),
                format!("reads={}", self.pick(&["lease", "lease", "stale"])),
            ),
            (is_memcached && self.chance(30), "binary".to_owned()),
            (
                self.has_tight_deadlines() && self.chance(40),
                format!("hangs_up patience_ms={}", self.pick(&[20, 100, 700])),
            ),
        ];
        join_chosen(words)
    }

    /// Returns the next request of the client at hand, or a read and the write that depends on it.
    fn client_lines(&mut self, is_first: bool) -> Vec<String> {
        loop {
            let lines = match self.client.0[0].as_str() {
                "redis" => self.redis_lines(is_first),
                "http" => self.http_lines(is_first),
                _ => self.memcached_lines(),
            };
            if self.can_be_judged(&lines.join(" ; ")) {
                return lines;
            }
        }
    }

    /// A request may be late. One with an idempotency key is sent again, as by a client that has given up on it.
    fn add_with_repeats(&mut self, at_ms: u64, client: &str, text: &str) {
        let late = format!("late={} {text}", self.number(50..=2_500));
        let is_keyed = text.contains("IDEMPOTENT") || text.contains("Idempotency-Key");
        let is_late =
            !text.contains("WATCH") && self.has("late requests", 35) && self.chance(if is_keyed { 40 } else { 4 });
        self.add(at_ms, client, if is_late { &late } else { text });
        if is_keyed && (is_late || self.chance(50)) {
            let again_ms = at_ms + self.number(0..=300);
            self.add(again_ms, client, text);
        }
    }

    /// Whether the model can tell the right reply, and the names keep their meanings.
    fn can_be_judged(&self, text: &str) -> bool {
        let words: Vec<_> = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').collect();
        let has = |some: &[&str]| some.iter().any(|word| words.contains(word));
        let (is_app, changes_db) = (self.client.has("app"), has(&["SELECT", "MOVE", "DB", "SWAPDB"]));
        let is_about_all =
            has(&["DBSIZE", "FLUSHALL", "FLUSHDB", "SCAN", "RANDOMKEY", "SWAPDB"]) || text.contains("KEYS *");
        let has_script = text.contains("EVAL") || text.contains("FCALL");
        // See exceptions.toml: requests-beyond-the-model.
        let faults = [
            changes_db && (text.contains(OTHER_DATABASE_KEY) || is_app && self.confines_users()),
            has(&["SELECT"]) && (text.contains("$revision") || self.client.has("tracking")),
            // The model knows no node groups. With several, the audit judges the commands on all keys.
            self.client.has("cluster_port") && (changes_db || is_about_all && self.may_have_several_groups()),
            // Of two deadlines that one line gives, the model's clock cannot tell which is later.
            has(&["GT", "LT"]) && has(&["IDEMPOTENT", "Idempotency"]),
            // The model has no permissions, so what is forbidden must fail as a whole.
            is_app && (has(&["DBSIZE", "SWAPDB"]) || is_about_all && (has_script || has(&["MULTI"]))),
            is_app && text.contains(HIDDEN_KEY) && has_script && has(&["MULTI", "pcall"]),
            // The model sees what a script changes, but not what it stores again.
            has_script && has(&["EPHEMERAL", "session"]) && STORING_COMMANDS.iter().any(|it| text.contains(it)),
            has(&["FLUSHALL"]) && (self.has_registers() || self.has_subscribers()),
            // The model follows the latest release.
            self.holds_upgrade() && (has(&["flush_all"]) || text.contains("OBJECT SESSION")),
        ];
        !faults.contains(&true)
    }

    /// Returns a key, most often one of this type.
    fn key(&mut self, category: AclCategory) -> &'static str {
        if self.confines_users() && self.client.has("db") && self.chance(15) {
            return OTHER_DATABASE_KEY;
        }
        let fitting: Vec<_> = self.keys.iter().copied().filter(|(_, its)| *its == category).collect();
        let keys = if fitting.is_empty() || self.chance(12) { self.keys.clone() } else { fitting };
        self.pick(&keys).0
    }

    fn value(&mut self) -> String {
        match self.number(0..=9) {
            0..4 => self.pick(&["1", "2", "a"]).to_owned(),
            4..6 if self.has_large_values() => format!("v{}$bytes({LARGE_BYTES})", self.unique()),
            6 if self.has("longer values", 40) => {
                format!("v{}$bytes({})", self.unique(), self.pick(&[100, 900, 12_000]))
            }
            7 => (100 * self.unique()).to_string(),
            _ => format!("v{}", self.unique()),
        }
    }

    /// Returns a TTL that ends during the run or long after it, as a multiple of `unit_ms`.
    fn ttl(&mut self, unit_ms: u64) -> u64 {
        let ms = if self.uses("short TTLs", 50) { self.number(20..=1_000) } else { self.number(1..=25) * LONG_TTL_MS };
        ms.div_ceil(unit_ms)
    }

    /// Returns a time that has passed, or that lies long after the run.
    fn expiry_time(&mut self, unit_ms: u64) -> u64 {
        if self.chance(15) { 1 } else { (WALL_MS + LONG_TTL_MS / 2 + self.number(1..=25) * LONG_TTL_MS) / unit_ms }
    }

    fn session(&mut self) -> String {
        format!("$session({})", self.pick(&[0, 0, 1, 1, 2, 3]))
    }

    fn session_ttl_ms(&mut self) -> u64 {
        if self.uses("short sessions", 40) { 2_000 } else { 3_600_000 }
    }

    fn lock(&mut self) -> &'static str {
        self.pick(&[LOCKS[0], LOCKS[0], LOCKS[1]])
    }
}

/// Joins the words that are chosen.
fn join_chosen<const N: usize>(words: [(bool, String); N]) -> String {
    words.into_iter().filter(|(is_chosen, _)| *is_chosen).map(|(_, word)| word).collect::<Vec<_>>().join(" ")
}
