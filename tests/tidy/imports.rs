//! Modules depend one way: by layers, and no files import each other in a circle.

use std::collections::{BTreeMap, BTreeSet};

use super::{RepoFile, assert_no_violations, files_with_suffix, is_identifier_char};

/// The top-level modules of a crate, from the bottom up. Each may use only those before it.
const LAYERS: &[(&str, &str)] = &[
    ("raft/src/", "replica node routing"),
    ("raft/cluster/src/", "placement status erasure scrub membership bootstrap"),
    ("raft/io/src/", "wal snapshot transport"),
    (
        "raft/state/src/",
        "rules failure entry limit context relocation values sessions idempotency keyspace permissions commands machine",
    ),
];

/// A module or an item: the folder of its crate, then its path.
type ItemPath<'a> = Vec<&'a str>;

/// Returns the module that a file is, if it is product code of a library or program.
fn module_path_of(source: &RepoFile) -> Option<ItemPath<'_>> {
    let (folder, rest) = source.path.split_at(source.path.rfind("src/")? + "src/".len());
    let names = rest.trim_end_matches(".rs").split('/');
    let names = names.filter(|name| !matches!(*name, "mod" | "lib" | "main"));
    (!source.is_test()).then(|| std::iter::once(folder).chain(names).collect())
}

/// Returns all paths in a file that begin with `crate` or `super`, with braces expanded.
fn used_paths<'a>(source: &'a RepoFile, module: &ItemPath<'a>) -> Vec<ItemPath<'a>> {
    let words = source.code_lines().flat_map(|(_, line)| tokenize(line));
    let (mut paths, mut path, mut prefixes) = (Vec::new(), Vec::new(), Vec::new());
    let mut continues = false;
    for token in words {
        match token {
            "::" => continues = !path.is_empty(),
            "{" if continues => prefixes.push(path.clone()),
            "super" if continues => drop(path.pop()),
            name if continues && name.starts_with(is_identifier_char) => {
                path.push(name);
                continues = false;
            }
            _ => {
                paths.push(std::mem::take(&mut path));
                continues = token == "," && !prefixes.is_empty();
                match token {
                    "," => path = prefixes.last().cloned().unwrap_or_default(),
                    "}" => drop(prefixes.pop()),
                    "crate" => path = module[..1].to_vec(),
                    "super" => path = module[..module.len() - 1].to_vec(),
                    _ => {}
                }
            }
        }
    }
    paths.push(path);
    paths.retain(|path| 1 < path.len());
    paths
}

/// Splits a line into words, `::` and other signs.
fn tokenize(mut line: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        line = line.trim_start();
        let sign = if line.starts_with("::") { 2 } else { line.chars().next()?.len_utf8() };
        let word = line.find(|c| !is_identifier_char(c)).unwrap_or(line.len());
        let token;
        (token, line) = line.split_at(word.max(sign));
        Some(token)
    })
}

fn layer_violations(source: &RepoFile) -> Vec<String> {
    let Some(module) = module_path_of(source).filter(|it| 1 < it.len()) else { return Vec::new() };
    let Some((_, layers)) = LAYERS.iter().find(|(folder, _)| *folder == module[0]) else {
        return Vec::new();
    };
    let rank = |name| layers.split(' ').position(|layer| layer == name);
    let Some(own) = rank(module[1]) else {
        return vec![format!("{}: `{}` has no place in LAYERS", source.path, module[1])];
    };
    let above = used_paths(source, &module).into_iter().filter(|path| Some(own) < rank(path[1]));
    above.map(|path| format!("{}: must not use `{}`", source.path, path[1])).collect()
}

/// Returns the files that are in a circle. A module and its own submodules may use each other.
fn files_in_import_cycles(sources: &[RepoFile]) -> Vec<String> {
    let files: BTreeMap<_, _> = sources.iter().filter_map(|it| Some((module_path_of(it)?, it))).collect();
    let mut uses: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (module, source) in &files {
        for path in used_paths(source, module) {
            let used = (1..=path.len()).rev().find_map(|len| files.get_key_value(&path[..len]));
            if let Some((other, file)) = used
                && !module.starts_with(other)
                && !other.starts_with(module)
            {
                uses.entry(&source.path).or_default().insert(&file.path);
            }
        }
    }
    // A file that needs none of the others is in no circle, nor is one that none of them needs.
    loop {
        let left: BTreeSet<&str> = uses.keys().copied().collect();
        let needed: BTreeSet<&str> = uses.values().flatten().copied().collect();
        uses.retain(|file, used| !used.is_disjoint(&left) && needed.contains(file));
        if uses.len() == left.len() {
            return left.iter().map(|file| format!("{file}: in a circle of imports")).collect();
        }
    }
}

#[test]
fn modules_use_only_lower_layers() {
    assert_no_violations(files_with_suffix(".rs").iter().flat_map(layer_violations));
}

#[test]
fn there_are_no_import_cycles() {
    assert_no_violations(files_in_import_cycles(&files_with_suffix(".rs")));
}

#[test]
fn layering_lint_reports_an_import_from_a_higher_layer() {
    let count = |path, text| layer_violations(&RepoFile::new(path, text)).len();
    assert_eq!(count("raft/io/src/wal/mod.rs", "use crate::{wal, transport::Peer};"), 1);
    assert_eq!(count("raft/io/src/wal/tail.rs", "let x = super::super::snapshot::new();"), 1);
    assert_eq!(count("raft/io/src/wal/mod.rs", "use crate::wal::tail; // crate::snapshot"), 0);
    assert_eq!(count("raft/io/src/wal/tests.rs", "use crate::snapshot;"), 0);
    assert_eq!(count("raft/src/manager.rs", ""), 1);
}

#[test]
fn an_import_cycle_is_reported() {
    let count = |texts: [&str; 3]| {
        let paths = ["src/x/a.rs", "src/x/b/mod.rs", "src/x/c.rs"];
        let sources = paths.iter().zip(texts).map(|(path, text)| RepoFile::new(path, text));
        files_in_import_cycles(&sources.collect::<Vec<_>>()).len()
    };
    assert_eq!(count(["use super::b::X;", "use super::{Y, c, a::{self, Z}};", ""]), 2);
    assert_eq!(count(["crate::x::b::f()", "use super::c;", "use super::a;"]), 3);
    assert_eq!(count(["use super::b::X;", "use super::c; // super::a", "use super::X;"]), 0);
}
