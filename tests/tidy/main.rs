//! Project rules that neither the compiler nor clippy can enforce.
//!
//! - *Imports*: see [`imports`]; and who may name openraft, sled and axum.
//! - *Determinism*: the state machine uses nothing of `std` that differs between machines.
//! - *Names*: no three types share one.
//! - *Randomness*: simulations are deterministic, because nothing in `raft/` uses an unseeded generator.
//! - *Crates*: who depends on whom, and that futures cross the borders within `raft/` boxed.
//! - *Sizes*: lines of a file.
//! - *Left-overs*: nothing unfinished, nothing that is not ASCII, no test that is ignored without a reason.
//! - *Documents*: see [`documents`].
//!
//! A rule is a function from one file to its complaints, so each is tested on a small bad input. Code is searched by
//! words: comments do not count, nor do tests where it says so.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

mod documents;
mod imports;

/// Most lines of a file, tests not counted.
const FILE_LINES_MAX: usize = 800;

/// Crates that only some of our code may name: the crate, and where.
const CONFINED_CRATES: &[(&str, &[&str])] = &[
    ("openraft", &["raft/src/replica/"]),
    ("openraft_rt", &["raft/src/replica/", "raft/sys/src/runtime/"]),
    ("openraft_rt_tokio", &["raft/sys/src/runtime/"]),
    ("sled", &["raft/io/src/snapshot/sled"]),
    ("axum", &["src/server/src/http/", "bench/examples/"]),
    ("steadfast_jepsen", &["src/bin/", "jepsen/"]),
    ("steadfast_bench", &["src/bin/"]),
];

/// Names that use or depend on an unseeded generator: simulations must be deterministic.
const UNSEEDED_NAMES: &[&str] =
    &["HashMap", "HashSet", "RandomState", "ThreadRng", "thread_rng", "rand::rng(", "rand::rng;"];

/// What the state machine must not use of `std`, because replicas must agree. Its manifest keeps the rest out.
const IMPURE_WORDS: &[&str] = &["SystemTime", "Instant", "HashMap", "HashSet", "RandomState"];

/// The crates of the workspace, and those of them that each may depend on, without `steadfast-`.
const CRATE_EDGES: &[(&str, &str)] = &[
    ("steadfast", "bench cli client config data dev jepsen server state sys"),
    ("steadfast-backup", "client codec lua rdb state sys"),
    ("steadfast-bench", "cli client"),
    ("steadfast-cli", "client codec rdb"),
    ("steadfast-cluster", "client codec io raft state sys"),
    ("steadfast-config", "client codec io raft sys"),
    ("steadfast-data", "backup cli client codec config io raft rdb service state sys"),
    ("steadfast-dev", "cli client codec server sys"),
    ("steadfast-io", "codec sys"),
    ("steadfast-jepsen", "cli client"),
    ("steadfast-lua", "codec state"),
    ("steadfast-raft", "codec io lua state sys"),
    ("steadfast-server", "backup client cluster codec config io lua raft service state sys"),
    ("steadfast-service", "backup cluster codec io lua raft state sys"),
    ("steadfast-sim", "codec io raft sys"),
    ("steadfast-state", "codec rdb"),
    ("steadfast-sys", "codec"),
];

/// Features for dev-dependencies alone. Cargo unites the features of all crates, so any other would give them to the server.
const TEST_FEATURES: &[&str] = &["paused-time", "simulation", "test-hooks", "test-util"];

/// The crates whose public futures are boxed.
const BOXED_CRATES: &[&str] = &["raft/io/", "raft/src/", "raft/cluster/", "raft/service/"];
/// The exceptions: they are small, and a box would cost an allocation for each request or log entry.
const UNBOXED_FUNCTIONS: &[&str] =
    &["append", "changed", "entries", "save_committed", "wait_for_redis_capable_release", "wait_for_second_poll"];

struct RepoFile {
    /// From the root of the repository, with `/`.
    path: String,
    text: String,
}

impl RepoFile {
    fn new(path: &str, text: &str) -> Self {
        Self { path: path.to_owned(), text: text.to_owned() }
    }

    fn is_test(&self) -> bool {
        let mut parts = self.path.split('/');
        parts.any(|part| part == "tests" || part == "tests.rs")
    }

    fn non_test_text(&self) -> &str {
        if self.is_test() {
            return "";
        }
        self.text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default()
    }

    /// The lines of the product, numbered, without their comments.
    fn code_lines(&self) -> impl Iterator<Item = (usize, &str)> {
        let lines = self.non_test_text().lines().enumerate();
        lines.map(|(i, line)| (i + 1, line.split("//").next().unwrap_or_default()))
    }
}

/// A type's name says what it is without its module. Two may share one, such as a type and its form on the wire.
fn shared_type_names(sources: &[RepoFile]) -> Vec<String> {
    let mut files: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for source in sources {
        // An associated type is indented, and has its name from its trait.
        for line in source.text.lines().filter(|line| !line.contains("  type ")) {
            let mut words = line.trim().split(' ').skip_while(|word| word.starts_with("pub"));
            if let (Some("struct" | "enum" | "trait" | "type"), Some(rest)) = (words.next(), words.next()) {
                let name = rest.split(|c| !is_identifier_char(c)).next().unwrap_or_default();
                files.entry(name).or_default().push(&source.path);
            }
        }
    }
    files.retain(|name, files| 2 < files.len() && !matches!(*name, "" | "Error"));
    files.iter().map(|(name, files)| format!("`{name}` is declared in {files:?}")).collect()
}

/// A confined crate is named only where [`CONFINED_CRATES`] says.
fn check_confined_crates(source: &RepoFile) -> Vec<String> {
    let mut complaints = Vec::new();
    for (name, places) in CONFINED_CRATES {
        if places.iter().any(|place| source.path.starts_with(place)) {
            continue;
        }
        for (number, _) in source.code_lines().filter(|(_, line)| names_crate(line, name)) {
            complaints.push(format!("{}:{number}: {name} is not for here", source.path));
        }
    }
    complaints
}

/// The state machine is a pure function of its log.
fn check_state_purity(source: &RepoFile) -> Vec<String> {
    if !source.path.starts_with("raft/state/src/") {
        return Vec::new();
    }
    let mut complaints = Vec::new();
    for (number, line) in source.code_lines() {
        for word in line.split(|c| !is_identifier_char(c)).filter(|word| IMPURE_WORDS.contains(word)) {
            complaints.push(format!("{}:{number}: the state knows no `{word}`", source.path));
        }
    }
    complaints
}

/// In `raft/`, randomness is an input (decision 6): only the module `runtime` may use other sources.
fn check_seeded_randomness(source: &RepoFile) -> Vec<String> {
    if !source.path.starts_with("raft/") || source.path.starts_with("raft/sys/src/runtime/") {
        return Vec::new();
    }
    let mut complaints = Vec::new();
    let mut complain = |number, what| complaints.push(format!("{}:{number}: {what}", source.path));
    let mut code = source.code_lines().peekable();
    while let Some((number, line)) = code.next() {
        if UNSEEDED_NAMES.iter().any(|chance| line.contains(chance)) {
            complain(number, "randomness comes from `runtime::task_rng`");
        }
        if line.contains("tokio::sync") && has_word(line, "watch") {
            complain(number, "tokio wakes in any order; take `runtime::watch`");
        }
        let biased = code.peek().is_some_and(|(_, next)| next.trim() == "biased;");
        if line.contains("select! {") && !biased {
            complain(number, "a `select!` says `biased;`");
        }
    }
    complaints
}

/// The wall clock is read in one place of the server, and in one of the Rust client, which links no server code.
fn check_wall_clock_use(source: &RepoFile) -> Vec<String> {
    if ["raft/sys/src/clock.rs", "cli/client/src/near/clock.rs"].contains(&source.path.as_str()) {
        return Vec::new();
    }
    let reads = source.code_lines().filter(|(_, line)| has_word(line, "SystemTime"));
    reads.map(|(number, _)| format!("{}:{number}: take a Clock", source.path)).collect()
}

/// An `async fn` is compiled in each crate that awaits it, with all that it awaits. One that is generic has to be.
fn check_boxed_border(source: &RepoFile) -> Vec<String> {
    if !BOXED_CRATES.iter().any(|folder| source.path.starts_with(folder)) {
        return Vec::new();
    }
    let mut complaints = Vec::new();
    for function in source.non_test_text().split("pub async fn ").skip(1) {
        let signature = function.split('{').next().unwrap_or_default();
        let name = signature.split(['<', '(']).next().unwrap_or_default();
        let has_type_parameter = signature[name.len()..].strip_prefix('<').is_some_and(|it| !it.starts_with('\''));
        if !has_type_parameter && !signature.contains("impl ") && !UNBOXED_FUNCTIONS.contains(&name) {
            complaints.push(format!("{}: `{name}` must return a `BoxFuture`", source.path));
        }
    }
    complaints
}

/// Only the tables of features and of rules name releases, and no name is kept for old programs.
fn check_named_releases(source: &RepoFile) -> Vec<String> {
    const TABLES: &[&str] = &["raft/codec/src/types.rs", "raft/codec/src/feature.rs", "raft/state/src/rules.rs"];
    let is_table = TABLES.contains(&source.path.as_str());
    let advice = |line: &str| match line {
        _ if !is_table && line.contains("ReleaseVersion::V0_") => Some("ask for a `Feature` or a `Rule`"),
        _ if line.contains(concat!("#[", "deprecated")) => Some("delete the old name, with a step in the changelog"),
        _ => None,
    };
    source
        .code_lines()
        .filter_map(|(number, line)| Some(format!("{}:{number}: {}", source.path, advice(line)?)))
        .collect()
}

/// A file is short enough to be read at one go.
fn check_file_size(source: &RepoFile) -> Vec<String> {
    let lines = source.non_test_text().lines().count();
    if lines <= FILE_LINES_MAX {
        return Vec::new();
    }
    vec![format!("{}: {lines} lines, more than {FILE_LINES_MAX}", source.path)]
}

/// Nothing is left for later, and nothing hides in a letter that looks like another.
fn check_leftovers(source: &RepoFile) -> Vec<String> {
    // Spelled in two halves: this file is searched too.
    const MARKS: &[&str] = &[
        concat!("TO", "DO"),
        concat!("FIX", "ME"),
        concat!("to", "do!"),
        concat!("unimple", "mented!"),
        concat!("db", "g!"),
    ];
    let mut complaints = Vec::new();
    for (i, line) in source.text.lines().enumerate() {
        let at = format!("{}:{}", source.path, i + 1);
        for mark in MARKS.iter().filter(|mark| line.contains(**mark)) {
            complaints.push(format!("{at}: {mark}"));
        }
        let ignores = line.split_once(concat!("#[ig", "nore"));
        if ignores.is_some_and(|(_, reason)| !reason.starts_with(" = \"needs ") && reason != " = \"slow\"]") {
            complaints.push(format!("{at}: an ignored test says what it needs, or that it is slow"));
        }
        if !line.is_ascii() {
            complaints.push(format!("{at}: not ASCII"));
        }
    }
    complaints
}

/// A crate's manifest takes the lints of the workspace: cargo does not do that by itself.
fn check_manifest_lints(manifest: &RepoFile) -> Vec<String> {
    if manifest.text.contains("[lints]\nworkspace = true\n") {
        return Vec::new();
    }
    vec![format!("{}: lacks `[lints] workspace = true`", manifest.path)]
}

/// The crates depend on one another as [`CRATE_EDGES`] says, and plain `cargo test` runs them all.
fn check_crate_graph(metadata: &serde_json::Value) -> Vec<String> {
    let mut complaints = Vec::new();
    if json_array_len(&metadata["workspace_default_members"]) != json_array_len(&metadata["workspace_members"]) {
        complaints.push("default-members must list every member".to_owned());
    }
    let packages = metadata["packages"].as_array().expect("cargo lists packages");
    let names: Vec<&str> = packages.iter().filter_map(|package| package["name"].as_str()).collect();
    for package in packages {
        let name = package["name"].as_str().expect("a package has a name");
        let dependencies = package["dependencies"].as_array().expect("cargo lists dependencies");
        let linked = dependencies.iter().filter(|one| one["kind"] != "dev");
        let features = linked.clone().filter_map(|one| one["features"].as_array()).flatten();
        for feature in features.filter(|feature| TEST_FEATURES.iter().any(|it| *feature == it)) {
            complaints.push(format!("{name} turns on {feature} outside its tests"));
        }
        let on: Vec<&str> = linked.filter_map(|one| one["name"].as_str()).collect();
        let allowed = CRATE_EDGES.iter().find(|(user, _)| *user == name).map_or("", |edges| edges.1);
        for other in on.into_iter().filter(|other| names.contains(other)) {
            if !has_word(allowed, other.trim_start_matches("steadfast-")) {
                complaints.push(format!("{name} must not depend on {other}"));
            }
        }
    }
    complaints
}

fn json_array_len(list: &serde_json::Value) -> usize {
    list.as_array().map_or(0, Vec::len)
}

fn is_identifier_char(c: char) -> bool {
    c == '_' || c.is_ascii_alphanumeric()
}

fn has_word(line: &str, word: &str) -> bool {
    line.split(|c| !is_identifier_char(c)).any(|other| other == word)
}

/// Whether a line names the crate, rather than a module of ours that is called like it.
fn names_crate(line: &str, name: &str) -> bool {
    line.match_indices(name).any(|(at, _)| {
        let (before, after) = (&line[..at], &line[at + name.len()..]);
        let starts = !before.ends_with(is_identifier_char) && !before.ends_with("::");
        starts && (after.starts_with("::") || (before.ends_with("use ") && after.starts_with(';')))
    })
}

fn repo_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The files of the repository with this suffix, except hidden folders and build output.
fn files_with_suffix(ending: &str) -> Vec<RepoFile> {
    let mut folders = vec![repo_root().to_owned()];
    let mut sources = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("the repository can be read") {
            let path = entry.expect("the repository can be read").path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if name.starts_with('.') || name == "target" {
                continue;
            } else if path.is_dir() {
                folders.push(path);
            } else if name.ends_with(ending) {
                sources.push(read_repo_file(&path));
            }
        }
    }
    assert!(!sources.is_empty(), "no file ends with {ending}");
    sources
}

fn read_repo_file(path: &Path) -> RepoFile {
    let text = fs::read_to_string(path).expect("the repository can be read");
    let path = path.strip_prefix(repo_root()).expect("it lies under the root");
    RepoFile { path: path.to_string_lossy().into_owned(), text }
}

fn cargo_metadata() -> serde_json::Value {
    let cargo = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--no-deps", "--offline", "--locked"])
        .current_dir(repo_root())
        .output()
        .expect("cargo runs");
    serde_json::from_slice(&cargo.stdout).expect("cargo metadata prints JSON")
}

#[track_caller]
fn assert_no_violations(complaints: impl IntoIterator<Item = String>) {
    let complaints: Vec<String> = complaints.into_iter().collect();
    assert!(complaints.is_empty(), "{} complaints\n{}", complaints.len(), complaints.join("\n"));
}

#[test]
fn no_three_types_share_a_name() {
    assert_no_violations(shared_type_names(&files_with_suffix(".rs")));
}

#[test]
fn confined_crates_are_used_only_in_their_modules() {
    assert_no_violations(files_with_suffix(".rs").iter().flat_map(check_confined_crates));
}

#[test]
fn state_crate_source_is_pure_and_only_one_file_reads_the_clock() {
    let sources = files_with_suffix(".rs");
    assert_no_violations(
        sources.iter().flat_map(|source| [check_state_purity(source), check_wall_clock_use(source)].concat()),
    );
}

#[test]
fn randomness_is_seeded_outside_the_runtime() {
    assert_no_violations(files_with_suffix(".rs").iter().flat_map(check_seeded_randomness));
}

#[test]
fn futures_leave_their_crates_boxed() {
    assert_no_violations(files_with_suffix(".rs").iter().flat_map(check_boxed_border));
}

#[test]
fn code_asks_for_features_rather_than_releases() {
    assert_no_violations(files_with_suffix(".rs").iter().flat_map(check_named_releases));
}

#[test]
fn files_are_short() {
    assert_no_violations(files_with_suffix(".rs").iter().flat_map(check_file_size));
}

#[test]
fn sources_have_no_todos_or_lookalike_letters() {
    assert_no_violations(files_with_suffix(".rs").iter().chain(&files_with_suffix(".toml")).flat_map(check_leftovers));
}

#[test]
fn crate_dependencies_match_the_declared_graph_and_share_lints() {
    let manifests = files_with_suffix("Cargo.toml");
    assert_no_violations(
        check_crate_graph(&cargo_metadata()).into_iter().chain(manifests.iter().flat_map(check_manifest_lints)),
    );
}

/// Each rule complains once about a small bad input and lets a good one pass.
mod bite {
    use super::*;

    #[track_caller]
    pub(super) fn assert_rule_catches(rule: impl Fn(&RepoFile) -> Vec<String>, path: &str, bad: &str, good: &str) {
        assert_eq!(rule(&RepoFile::new(path, bad)).len(), 1, "{bad}");
        assert_eq!(rule(&RepoFile::new(path, good)), [""; 0], "{good}");
    }

    #[test]
    fn lint_reports_a_name_shared_by_three_types() {
        let count = |text| shared_type_names(&[RepoFile::new("src/a.rs", text)]).len();
        assert_eq!(count("pub struct A;\n  enum A {}\npub(crate) type A<T> = T;"), 1);
        assert_eq!(count("struct A;\nenum A {}\n    type A = u8;\n// struct A"), 0);
    }

    #[test]
    fn confined_crate_rule_catches_violations() {
        let server = "src/server.rs";
        assert_rule_catches(check_confined_crates, server, "use sled::Db;", "use steadfast_raft::snapshot::sled::X;");
        assert_rule_catches(check_confined_crates, server, "use axum;", "let filter = \"axum=warn\";");
        assert_rule_catches(check_confined_crates, "raft/io/src/wal/mod.rs", "x(openraft::Y)", "// openraft::Y");
    }

    #[test]
    fn boxed_border_rule_catches_violations() {
        let keys = "raft/service/src/keys/mod.rs";
        assert_rule_catches(check_boxed_border, keys, "    pub async fn get(", "    pub(crate) async fn get(");
        assert_rule_catches(check_boxed_border, keys, "    pub async fn get<'a>(", "    pub async fn run<T>(");
    }

    #[test]
    fn named_release_rule_catches_violations() {
        let router = "raft/src/routing/router.rs";
        assert_rule_catches(check_named_releases, router, "ReleaseVersion::V0_3 <= it", "it.has(Feature::Sessions)");
        let state = "raft/state/src/machine/mod.rs";
        assert_rule_catches(
            check_named_releases,
            state,
            "ReleaseVersion::V0_3 <= it",
            "it.follows(Rule::ExtendedKeys)",
        );
        assert_rule_catches(check_named_releases, router, concat!("#[", "deprecated]"), "#[must_use]");
    }

    #[test]
    fn purity_rule_catches_violations() {
        let state = "raft/state/src/machine/mod.rs";
        assert_rule_catches(check_state_purity, state, "let m: HashMap<K, V>;", "let m: OrdMap<K, V>;");
        assert_rule_catches(check_wall_clock_use, "src/server.rs", "SystemTime::now()", "clock.wall_ms()");
    }

    #[test]
    fn seeded_randomness_rule_catches_violations() {
        let wal = "raft/io/src/wal/mod.rs";
        assert_rule_catches(check_seeded_randomness, wal, "let m: HashMap<K, V>;", "let m: BTreeMap<K, V>;");
        assert_rule_catches(check_seeded_randomness, wal, "rand::rng().random()", "runtime::task_rng().random()");
        assert_rule_catches(
            check_seeded_randomness,
            wal,
            "use tokio::sync::{mpsc, watch};",
            "use crate::runtime::watch;",
        );
        assert_rule_catches(check_seeded_randomness, wal, "tokio::select! {\n}", "tokio::select! {\n    biased;\n}");
    }

    #[test]
    fn file_length_lint_catches_violations() {
        let lines = |count| "//\n".repeat(count);
        assert_rule_catches(check_file_size, "src/main.rs", &lines(801), &lines(800));
        let tests = format!("#[cfg(test)]\nmod tests {{\n{}}}\n", lines(801));
        assert_eq!(check_file_size(&RepoFile::new("src/main.rs", &tests)), [""; 0]);
    }

    #[test]
    fn todo_and_lookalike_letter_lint_catches_violations() {
        assert_rule_catches(check_leftovers, "src/main.rs", concat!("// TO", "DO: later"), "// to do nothing");
        assert_rule_catches(
            check_leftovers,
            "src/main.rs",
            concat!("#[ig", "nore]"),
            concat!("#[ig", "nore = \"needs root\"]"),
        );
        assert_rule_catches(check_leftovers, "Cargo.toml", "# \u{2013}", "# -");
    }

    #[test]
    fn cargo_manifest_lint_catches_violations() {
        assert_rule_catches(check_manifest_lints, "Cargo.toml", "[lints]\n", "[lints]\nworkspace = true\n");
        let package = |name: &str, on: &str| {
            let dependencies = serde_json::json!([{ "name": on }]);
            serde_json::json!({ "name": name, "dependencies": dependencies })
        };
        let metadata = |edge, default| {
            serde_json::json!({
                "packages": [edge, package("steadfast-raft", "sled")],
                "workspace_members": [1, 2],
                "workspace_default_members": default,
            })
        };
        let (good, bad) = ("steadfast-service", "steadfast-cli");
        let graph =
            |name, default: &[u8]| check_crate_graph(&metadata(package(name, "steadfast-raft"), default.to_vec()));
        assert_eq!(graph(good, &[1, 2]), [""; 0]);
        assert_eq!(graph(bad, &[1, 2]).len(), 1);
        assert_eq!(graph(good, &[1]).len(), 1);
        let mut paused = package(good, "tokio");
        paused["dependencies"][0]["features"] = serde_json::json!(["test-util"]);
        assert_eq!(check_crate_graph(&metadata(paused, vec![1, 2])).len(), 1);
    }
}
