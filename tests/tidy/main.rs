//! Project rules that neither the compiler nor clippy can enforce.
//!
//! - *Layers*: which module of `raft/` and which part of the node may use which, who may name
//!   openraft, sled and axum, and what the state machine must not know of.
//! - *Randomness*: simulations are deterministic, because nothing in `raft/` uses an unseeded generator.
//! - *Crates*: who depends on whom.
//! - *Sizes*: lines of a file and of a function.
//! - *Left-overs*: nothing unfinished, nothing that is not ASCII, no test that is ignored without saying what it needs.
//! - *Documents*: see [`documents`].
//!
//! A rule is a function from one file to its complaints, so each is tested on a small bad input. Code is searched by
//! words: comments do not count, nor do tests where it says so.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

mod documents;

/// Most lines of a file, tests not counted.
const FILE_LINES_MAX: usize = 800;
/// Most lines of a function, its signature and closing brace included.
const FUNCTION_LINES_MAX: usize = 70;

/// Each module of `raft/src`, from the bottom up, and the modules that it may use.
const LAYERS: &[(&str, &str)] = &[
    ("limits", ""),
    ("mutant", ""),
    ("types", "limits"),
    ("runtime", ""),
    ("clock", ""),
    ("disk", "limits mutant"),
    ("net", "limits"),
    ("codec", "limits types"),
    ("command", "codec limits types"),
    ("data", "codec command limits types"),
    ("state", "codec command data limits types"),
    ("script", "command data limits types"),
    ("wal", "codec disk limits mutant runtime types"),
    ("snapshot", "codec disk limits mutant types"),
    ("transport", "codec limits net runtime types"),
    (
        "shard",
        "clock codec command data limits mutant runtime script snapshot state transport types wal",
    ),
    (
        "node",
        "clock codec command data disk limits mutant net runtime script shard snapshot state transport types wal",
    ),
];

/// The parts of `raft/src/node` from the bottom up, each with the name of the field that holds it.
const NODE_PARTS: &[(&str, &str)] = &[
    ("api", ""),
    ("placement", ""),
    ("directory", "directory"),
    ("context", "ctx"),
    ("access", ""),
    ("replicas", "replicas"),
    ("leaders", "leaders"),
    ("routing", "router"),
    ("status", "monitor"),
    ("membership", "membership"),
    ("bootstrap", "bootstrap"),
    ("feed", "feed"),
    ("channels", "channels"),
    ("commands", "scripts"),
    ("dispatch", ""),
    ("lifecycle", "writer"),
];

/// Crates that only some of our code may name: the crate, and where.
const CONFINED_CRATES: &[(&str, &[&str])] = &[
    ("openraft", &["raft/src/shard/"]),
    ("openraft_rt", &["raft/src/shard/", "raft/src/runtime/"]),
    ("openraft_rt_tokio", &["raft/src/runtime/"]),
    ("sled", &["raft/src/snapshot/sled"]),
    ("axum", &["src/http/", "bench/examples/"]),
    ("steadfast_jepsen", &["src/bin/", "jepsen/"]),
    ("steadfast_bench", &["src/bin/"]),
];

/// Names that use or depend on an unseeded generator: simulations must be deterministic.
const CHANCES: &[&str] = &["HashMap", "HashSet", "RandomState", "ThreadRng", "thread_rng", "rng()"];

/// What the state machine must not use, because replicas must agree (D4).
const IMPURE_WORDS: &[&str] = &[
    "async",
    "await",
    "tokio",
    "tracing",
    "openraft",
    "sled",
    "clock",
    "Clock",
    "SystemTime",
    "Instant",
    "rand",
    "getrandom",
    "HashMap",
    "HashSet",
];

/// The crates of the workspace that depend on one another: who, on whom.
const CRATE_EDGES: &[(&str, &str)] = &[
    ("steadfast", "steadfast-cli"),
    ("steadfast", "steadfast-raft"),
    ("steadfast", "steadfast-jepsen"),
    ("steadfast", "steadfast-bench"),
    ("steadfast-jepsen", "steadfast-cli"),
    ("steadfast-bench", "steadfast-cli"),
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

    /// The module of `raft/` that the file is part of.
    fn layer(&self) -> Option<&str> {
        let path = self.path.strip_prefix("raft/src/")?;
        let name = path.split('/').next()?.trim_end_matches(".rs");
        (name != "lib").then_some(name)
    }
}

/// A module of `raft/` uses only those that its line in [`LAYERS`] names.
fn layers(source: &Source) -> Vec<String> {
    let Some(layer) = source.layer() else { return Vec::new() };
    let Some((_, allowed)) = LAYERS.iter().find(|(name, _)| *name == layer) else {
        return vec![format!("{}: `{layer}` has no place in LAYERS", source.path)];
    };
    let mut complaints = Vec::new();
    for (number, line) in source.code() {
        for path in line.split("crate::").skip(1) {
            let used = path.split(|c: char| !is_word(c)).next().unwrap_or_default();
            if used != layer && !allowed.split(' ').any(|name| name == used) {
                let path = &source.path;
                complaints.push(format!("{path}:{number}: `{layer}` must not use `{used}`"));
            }
        }
    }
    complaints
}

/// A part of the node uses only those before it in [`NODE_PARTS`], by path or through `Inner`. Only
/// the topmost two add methods to `Inner`, which every part could call.
fn node_parts(source: &Source) -> Vec<String> {
    let Some(path) = source.path.strip_prefix("raft/src/node/") else { return Vec::new() };
    let part = path.split('/').next().unwrap_or_default().trim_end_matches(".rs");
    if part == "mod" || source.is_test() {
        return Vec::new();
    }
    let Some(at) = NODE_PARTS.iter().position(|(name, _)| *name == part) else {
        return vec![format!("{}: `{part}` has no place in NODE_PARTS", source.path)];
    };
    let up = "super::".repeat(path.trim_end_matches("/mod.rs").split('/').count());
    let paths = [&up, "crate::node::"].map(|way| named_behind(source.product(), way)).concat();
    // Without line breaks, for rustfmt splits chains of fields.
    let code: String = source.code().map(|(_, line)| line.trim()).collect();
    let fields = named_behind(&code, "inner.");
    let above = NODE_PARTS[at + 1..].iter();
    let used = above.filter(|(name, field)| paths.contains(name) || fields.contains(field));
    let mut complaints: Vec<_> =
        used.map(|(name, _)| format!("{}: `{part}` must not use `{name}`", source.path)).collect();
    if at + 2 < NODE_PARTS.len() && code.contains("impl Inner") {
        complaints.push(format!("{}: methods belong to the part, not to `Inner`", source.path));
    }
    complaints
}

/// Sibling modules have no dependency cycles, so each can be read without those above it.
fn siblings(folder: &str, sources: &[Source]) -> Vec<String> {
    let mut uses: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for source in sources {
        let Some(path) = source.path.strip_prefix(folder) else { continue };
        let module = path.split('/').next().unwrap_or_default().trim_end_matches(".rs");
        if module == "mod" || source.is_test() {
            continue;
        }
        let depth = path.trim_end_matches("/mod.rs").split('/').count();
        let parent = folder.trim_start_matches("raft/src/").replace('/', "::");
        let ways = ["super::".repeat(depth), format!("crate::{parent}")];
        let used = ways.iter().flat_map(|way| named_behind(source.product(), way));
        uses.entry(module).or_default().extend(used.filter(|used| *used != module));
    }
    // A module that needs none of the others is in no cycle, nor is one that only such modules need.
    loop {
        let left: BTreeSet<&str> = uses.keys().copied().collect();
        let needed: BTreeSet<&str> = uses.values().flatten().copied().collect();
        uses.retain(|module, used| !used.is_disjoint(&left) && needed.contains(module));
        if uses.len() == left.len() {
            break;
        }
    }
    uses.keys().map(|module| format!("{folder}{module}: in a circle with others here")).collect()
}

/// Returns the names that follow a path, alone or in braces.
fn named_behind<'a>(text: &'a str, way: &str) -> Vec<&'a str> {
    let mut names = Vec::new();
    for (at, _) in text.match_indices(way) {
        let line = text[..at].rsplit('\n').next().unwrap_or_default();
        if line.contains("//") || line.ends_with("super::") {
            continue;
        }
        let rest = &text[at + way.len()..];
        let Some(list) = rest.strip_prefix('{') else {
            names.extend(rest.split(|c| !is_word(c)).next());
            continue;
        };
        let (mut depth, mut start) = (0, 0);
        for (i, c) in list.char_indices() {
            if depth == 0 && matches!(c, ',' | '}') {
                names.extend(list[start..i].trim().split(|c| !is_word(c)).next());
                start = i + 1;
            }
            match c {
                '{' => depth += 1,
                '}' if depth == 0 => break,
                '}' => depth -= 1,
                _ => {}
            }
        }
    }
    names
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
    if !matches!(source.layer(), Some("data" | "state")) {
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
    if source.layer().is_none_or(|layer| layer == "runtime") {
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
    if source.path == "raft/src/clock.rs" {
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
        let on: Vec<&str> = dependencies.iter().filter_map(|one| one["name"].as_str()).collect();
        for other in on.into_iter().filter(|other| names.contains(other)) {
            if !CRATE_EDGES.contains(&(name, other)) {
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
fn modules_use_only_what_lies_below_them() {
    check(sources(".rs").iter().flat_map(layers));
}

#[test]
fn modules_of_node_and_shard_do_not_need_each_other() {
    let sources = sources(".rs");
    let parts = NODE_PARTS.iter().map(|(part, _)| format!("raft/src/node/{part}/"));
    let folders = parts.chain(["raft/src/node/", "raft/src/shard/"].map(String::from));
    check(folders.flat_map(|folder| siblings(&folder, &sources)));
}

#[test]
fn parts_of_the_node_use_only_those_below_them() {
    check(sources(".rs").iter().flat_map(node_parts));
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
    fn siblings_bite() {
        let found = |texts: [&str; 3]| {
            let paths = ["raft/src/shard/a.rs", "raft/src/shard/b/mod.rs", "raft/src/shard/c.rs"];
            let sources = paths.iter().zip(texts).map(|(path, text)| Source::new(path, text));
            siblings("raft/src/shard/", &sources.collect::<Vec<_>>()).len()
        };
        assert_eq!(found(["use super::b::X;", "use super::{Y, a::{self, Z}, c};", ""]), 2);
        assert_eq!(found(["crate::shard::b::x()", "use super::c;", "use super::a;"]), 3);
        assert_eq!(
            found(["use super::b::X;", "use super::c; // super::a", "use super::Shard;"]),
            0
        );
    }

    #[test]
    fn layers_bite() {
        let wal = "raft/src/wal/mod.rs";
        bites(layers, wal, "use crate::shard::Shard;", "use crate::disk::Disk;");
        bites(layers, wal, "use crate::{disk, shard};", "use crate::wal::Log; // crate::shard");
        assert_eq!(layers(&Source::new("raft/src/manager.rs", "")).len(), 1);
        assert_eq!(layers(&Source::new("raft/src/wal/tests.rs", "use crate::node;")), [""; 0]);
    }

    #[test]
    fn node_parts_bite() {
        let (top, file) = ("raft/src/node/routing/mod.rs", "raft/src/node/routing/router.rs");
        bites(node_parts, top, "use super::status::Monitor;", "use super::leaders::Leaders;");
        bites(node_parts, file, "use crate::node::{Node, feed};", "use super::status;");
        bites(node_parts, file, "self.inner\n    .monitor.x()", "self.inner.replicas.all()");
        bites(node_parts, file, "impl Inner {}", "impl Router {}");
        assert_eq!(node_parts(&Source::new("raft/src/node/manager.rs", "")).len(), 1);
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
        let state = "raft/src/state/mod.rs";
        bites(pure_state, state, "let m: HashMap<K, V>;", "let m: OrdMap<K, V>;");
        bites(pure_state, state, "async fn apply() {}", "fn apply() {} // never async");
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
