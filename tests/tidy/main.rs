//! Project rules that neither the compiler nor clippy can enforce.
//!
//! - *Imports*: see [`imports`]; and who may name openraft, sled and axum.
//! - *Determinism*: the state machine uses nothing of `std` that differs between machines.
//! - *Names*: no three types share one.
//! - *Randomness*: simulations are deterministic, because nothing in `raft/` uses an unseeded generator.
//! - *Crates*: who depends on whom.
//! - *Sizes*: lines of a file and of a function.
//! - *Left-overs*: nothing unfinished, nothing that is not ASCII, no test that is ignored without saying what it needs.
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
/// Most lines of a function, its signature and closing brace included.
const FUNCTION_LINES_MAX: usize = 70;

/// Crates that only some of our code may name: the crate, and where.
const CONFINED_CRATES: &[(&str, &[&str])] = &[
    ("openraft", &["raft/src/replica/"]),
    ("openraft_rt", &["raft/src/replica/", "raft/src/sys/runtime/"]),
    ("openraft_rt_tokio", &["raft/src/sys/runtime/"]),
    ("sled", &["raft/src/snapshot/sled"]),
    ("axum", &["src/http/", "bench/examples/"]),
    ("steadfast_jepsen", &["src/bin/", "jepsen/"]),
    ("steadfast_bench", &["src/bin/"]),
];

/// Names that use or depend on an unseeded generator: simulations must be deterministic.
const CHANCES: &[&str] = &["HashMap", "HashSet", "RandomState", "ThreadRng", "thread_rng", "rng()"];

/// What the state machine must not use of `std`, because replicas must agree. Its manifest keeps the rest out.
const IMPURE_WORDS: &[&str] = &["SystemTime", "Instant", "HashMap", "HashSet", "RandomState"];

/// The crates of the workspace, and those of them that each may depend on, without `steadfast-`.
const CRATE_EDGES: &[(&str, &str)] = &[
    ("steadfast", "bench cli codec jepsen lua raft state"),
    ("steadfast-bench", "cli"),
    ("steadfast-cli", "rdb"),
    ("steadfast-jepsen", "cli"),
    ("steadfast-lua", "codec state"),
    ("steadfast-raft", "codec lua state"),
    ("steadfast-state", "codec rdb"),
];

/// A file of the repository.
struct Source {
    /// From the root of the repository, with `/`.
    path: String,
    text: String,
}

impl Source {
    fn new(path: &str, text: &str) -> Self {
        Self { path: path.to_owned(), text: text.to_owned() }
    }

    fn is_test(&self) -> bool {
        let mut parts = self.path.split('/');
        parts.any(|part| part == "tests" || part == "tests.rs")
    }

    /// The text that is not tests.
    fn product(&self) -> &str {
        if self.is_test() {
            return "";
        }
        self.text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default()
    }

    /// The lines of the product, numbered, without their comments.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let lines = self.product().lines().enumerate();
        lines.map(|(i, line)| (i + 1, line.split("//").next().unwrap_or_default()))
    }
}

/// A type's name says what it is without its module. Two may share one, such as a type and its form on the wire.
fn shared_type_names(sources: &[Source]) -> Vec<String> {
    let mut files: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for source in sources {
        // An associated type is indented, and has its name from its trait.
        for line in source.text.lines().filter(|line| !line.contains("  type ")) {
            let mut words = line.trim().split(' ').skip_while(|word| word.starts_with("pub"));
            if let (Some("struct" | "enum" | "trait" | "type"), Some(rest)) =
                (words.next(), words.next())
            {
                let name = rest.split(|c| !is_word(c)).next().unwrap_or_default();
                files.entry(name).or_default().push(&source.path);
            }
        }
    }
    files.retain(|name, files| 2 < files.len() && !matches!(*name, "" | "Error"));
    files.iter().map(|(name, files)| format!("`{name}` is declared in {files:?}")).collect()
}

/// A confined crate is named only where [`CONFINED_CRATES`] says.
fn confined_crates(source: &Source) -> Vec<String> {
    let mut complaints = Vec::new();
    for (name, places) in CONFINED_CRATES {
        if places.iter().any(|place| source.path.starts_with(place)) {
            continue;
        }
        for (number, _) in source.code().filter(|(_, line)| names_crate(line, name)) {
            complaints.push(format!("{}:{number}: {name} is not for here", source.path));
        }
    }
    complaints
}

/// The state machine is a pure function of its log.
fn pure_state(source: &Source) -> Vec<String> {
    if !source.path.starts_with("raft/state/src/") {
        return Vec::new();
    }
    let mut complaints = Vec::new();
    for (number, line) in source.code() {
        for word in line.split(|c| !is_word(c)).filter(|word| IMPURE_WORDS.contains(word)) {
            complaints.push(format!("{}:{number}: the state knows no `{word}`", source.path));
        }
    }
    complaints
}

/// In `raft/`, randomness is an input (decision 16): only the module `runtime` may use other sources.
fn seeded(source: &Source) -> Vec<String> {
    if !source.path.starts_with("raft/") || source.path.starts_with("raft/src/sys/runtime/") {
        return Vec::new();
    }
    let mut complaints = Vec::new();
    let mut complain = |number, what| complaints.push(format!("{}:{number}: {what}", source.path));
    let mut code = source.code().peekable();
    while let Some((number, line)) = code.next() {
        if CHANCES.iter().any(|chance| line.contains(chance)) {
            complain(number, "chance comes from `runtime::random`");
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

/// The wall clock is read in one place only.
fn one_clock(source: &Source) -> Vec<String> {
    if source.path == "raft/src/sys/clock.rs" {
        return Vec::new();
    }
    let reads = source.code().filter(|(_, line)| has_word(line, "SystemTime"));
    reads.map(|(number, _)| format!("{}:{number}: take a Clock", source.path)).collect()
}

/// A file is short enough to be read at one go.
fn file_size(source: &Source) -> Vec<String> {
    let lines = source.product().lines().count();
    if lines <= FILE_LINES_MAX {
        return Vec::new();
    }
    vec![format!("{}: {lines} lines, more than {FILE_LINES_MAX}", source.path)]
}

/// A function fits on a screen. In formatted code it ends at the first line that closes a brace
/// at its own indentation; one without a body ends with its signature.
fn function_size(source: &Source) -> Vec<String> {
    let lines: Vec<&str> = source.text.lines().collect();
    let mut complaints = Vec::new();
    for (first, line) in lines.iter().enumerate().filter(|(_, line)| starts_function(line)) {
        let indent = &line[..line.len() - line.trim_start().len()];
        let ends = |line: &&str| {
            let rest = line.strip_prefix(indent).unwrap_or_default();
            rest.starts_with('}') || (!rest.starts_with(' ') && rest.ends_with([';', '}']))
        };
        let length = 1 + lines[first..].iter().position(ends).unwrap_or_default();
        if FUNCTION_LINES_MAX < length {
            complaints.push(format!("{}:{}: a function of {length} lines", source.path, first + 1));
        }
    }
    complaints
}

/// Nothing is left for later, and nothing hides in a letter that looks like another.
fn left_overs(source: &Source) -> Vec<String> {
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
        if ignores.is_some_and(|(_, reason)| !reason.starts_with(" = \"needs ")) {
            complaints.push(format!("{at}: an ignored test says what it needs"));
        }
        if !line.is_ascii() {
            complaints.push(format!("{at}: not ASCII"));
        }
    }
    complaints
}

/// A crate's manifest takes the lints of the workspace: cargo does not do that by itself.
fn manifest_lints(manifest: &Source) -> Vec<String> {
    if manifest.text.contains("[lints]\nworkspace = true\n") {
        return Vec::new();
    }
    vec![format!("{}: lacks `[lints] workspace = true`", manifest.path)]
}

/// The crates depend on one another as [`CRATE_EDGES`] says, and plain `cargo test` runs them all.
fn crate_graph(metadata: &serde_json::Value) -> Vec<String> {
    let mut complaints = Vec::new();
    if count(&metadata["workspace_default_members"]) != count(&metadata["workspace_members"]) {
        complaints.push("default-members must list every member".to_owned());
    }
    let packages = metadata["packages"].as_array().expect("cargo lists packages");
    let names: Vec<&str> = packages.iter().filter_map(|package| package["name"].as_str()).collect();
    for package in packages {
        let name = package["name"].as_str().expect("a package has a name");
        let dependencies = package["dependencies"].as_array().expect("cargo lists dependencies");
        let linked = dependencies.iter().filter(|one| one["kind"] != "dev");
        let on: Vec<&str> = linked.filter_map(|one| one["name"].as_str()).collect();
        let allowed =
            CRATE_EDGES.iter().find(|(user, _)| *user == name).map_or("", |edges| edges.1);
        for other in on.into_iter().filter(|other| names.contains(other)) {
            if !has_word(allowed, other.trim_start_matches("steadfast-")) {
                complaints.push(format!("{name} must not depend on {other}"));
            }
        }
    }
    complaints
}

fn count(list: &serde_json::Value) -> usize {
    list.as_array().map_or(0, Vec::len)
}

fn is_word(c: char) -> bool {
    c == '_' || c.is_ascii_alphanumeric()
}

fn has_word(line: &str, word: &str) -> bool {
    line.split(|c| !is_word(c)).any(|other| other == word)
}

/// Whether a line names the crate, rather than a module of ours that is called like it.
fn names_crate(line: &str, name: &str) -> bool {
    line.match_indices(name).any(|(at, _)| {
        let (before, after) = (&line[..at], &line[at + name.len()..]);
        let starts = !before.ends_with(is_word) && !before.ends_with("::");
        starts && (after.starts_with("::") || (before.ends_with("use ") && after.starts_with(';')))
    })
}

fn starts_function(line: &str) -> bool {
    let before = line.split("fn ").next().unwrap_or_default();
    let words = ["", "pub", "pub(crate)", "pub(super)", "const", "async"];
    line.contains("fn ") && before.trim().split(' ').all(|word| words.contains(&word))
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The files of the repository with this suffix, except hidden folders and build output.
fn sources(ending: &str) -> Vec<Source> {
    let mut folders = vec![root().to_owned()];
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
                sources.push(read(&path));
            }
        }
    }
    assert!(!sources.is_empty(), "no file ends with {ending}");
    sources
}

fn read(path: &Path) -> Source {
    let text = fs::read_to_string(path).expect("the repository can be read");
    let path = path.strip_prefix(root()).expect("it lies under the root");
    Source { path: path.to_string_lossy().into_owned(), text }
}

fn metadata() -> serde_json::Value {
    let cargo = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--no-deps", "--offline", "--locked"])
        .current_dir(root())
        .output()
        .expect("cargo runs");
    serde_json::from_slice(&cargo.stdout).expect("cargo metadata prints JSON")
}

#[track_caller]
fn check(complaints: impl IntoIterator<Item = String>) {
    let complaints: Vec<String> = complaints.into_iter().collect();
    assert!(complaints.is_empty(), "{} complaints\n{}", complaints.len(), complaints.join("\n"));
}

#[test]
fn no_three_types_share_a_name() {
    check(shared_type_names(&sources(".rs")));
}

#[test]
fn crates_are_named_only_where_they_belong() {
    check(sources(".rs").iter().flat_map(confined_crates));
}

#[test]
fn the_state_is_pure_and_one_file_reads_the_clock() {
    let sources = sources(".rs");
    check(sources.iter().flat_map(|source| [pure_state(source), one_clock(source)].concat()));
}

#[test]
fn chance_is_an_input() {
    check(sources(".rs").iter().flat_map(seeded));
}

#[test]
fn files_and_functions_are_short() {
    let sources = sources(".rs");
    check(sources.iter().flat_map(|source| [file_size(source), function_size(source)].concat()));
}

#[test]
fn nothing_is_left_over() {
    check(sources(".rs").iter().chain(&sources(".toml")).flat_map(left_overs));
}

#[test]
fn crates_depend_only_as_drawn_and_share_their_lints() {
    let manifests = sources("Cargo.toml");
    check(crate_graph(&metadata()).into_iter().chain(manifests.iter().flat_map(manifest_lints)));
}

/// Each rule complains once about a small bad input and lets a good one pass.
mod bite {
    use super::*;

    #[track_caller]
    pub(super) fn bites(rule: impl Fn(&Source) -> Vec<String>, path: &str, bad: &str, good: &str) {
        assert_eq!(rule(&Source::new(path, bad)).len(), 1, "{bad}");
        assert_eq!(rule(&Source::new(path, good)), [""; 0], "{good}");
    }

    #[test]
    fn a_name_of_three_types_is_reported() {
        let count = |text| shared_type_names(&[Source::new("src/a.rs", text)]).len();
        assert_eq!(count("pub struct A;\n  enum A {}\npub(crate) type A<T> = T;"), 1);
        assert_eq!(count("struct A;\nenum A {}\n    type A = u8;\n// struct A"), 0);
    }

    #[test]
    fn confined_crates_bite() {
        let server = "src/server.rs";
        bites(confined_crates, server, "use sled::Db;", "use steadfast_raft::snapshot::sled::X;");
        bites(confined_crates, server, "use axum;", "let filter = \"axum=warn\";");
        bites(confined_crates, "raft/src/wal/mod.rs", "x(openraft::Y)", "// openraft::Y");
    }

    #[test]
    fn purity_bites() {
        let state = "raft/state/src/machine/mod.rs";
        bites(pure_state, state, "let m: HashMap<K, V>;", "let m: OrdMap<K, V>;");
        bites(one_clock, "src/server.rs", "SystemTime::now()", "clock.wall_ms()");
    }

    #[test]
    fn seeds_bite() {
        let wal = "raft/src/wal/mod.rs";
        bites(seeded, wal, "let m: HashMap<K, V>;", "let m: BTreeMap<K, V>;");
        bites(seeded, wal, "rand::rng().random()", "runtime::random().random()");
        bites(seeded, wal, "use tokio::sync::{mpsc, watch};", "use crate::runtime::watch;");
        bites(seeded, wal, "tokio::select! {\n}", "tokio::select! {\n    biased;\n}");
    }

    #[test]
    fn sizes_bite() {
        let lines = |count| "//\n".repeat(count);
        bites(file_size, "src/main.rs", &lines(801), &lines(800));
        let tests = format!("#[cfg(test)]\nmod tests {{\n{}}}\n", lines(801));
        assert_eq!(file_size(&Source::new("src/main.rs", &tests)), [""; 0]);
        let function = |count| format!("    pub fn f(\n    ) {{\n{}    }}\n", lines(count));
        bites(function_size, "src/main.rs", &function(68), &function(67));
        let bodiless = format!("    fn f(\n    ) -> u8;\n{}", lines(100));
        assert_eq!(function_size(&Source::new("src/main.rs", &bodiless)), [""; 0]);
        let short = format!("fn f() {{}}\n{}", lines(100));
        assert_eq!(function_size(&Source::new("src/main.rs", &short)), [""; 0]);
    }

    #[test]
    fn left_overs_bite() {
        bites(left_overs, "src/main.rs", concat!("// TO", "DO: later"), "// to do nothing");
        bites(
            left_overs,
            "src/main.rs",
            concat!("#[ig", "nore]"),
            concat!("#[ig", "nore = \"needs root\"]"),
        );
        bites(left_overs, "Cargo.toml", "# \u{2013}", "# -");
    }

    #[test]
    fn manifests_bite() {
        bites(manifest_lints, "Cargo.toml", "[lints]\n", "[lints]\nworkspace = true\n");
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
        let (good, bad) = ("steadfast", "steadfast-cli");
        let graph = |name, default: &[u8]| {
            crate_graph(&metadata(package(name, "steadfast-raft"), default.to_vec()))
        };
        assert_eq!(graph(good, &[1, 2]), [""; 0]);
        assert_eq!(graph(bad, &[1, 2]).len(), 1);
        assert_eq!(graph(good, &[1]).len(), 1);
    }
}
