//! Rules for documents: links resolve, the tests they name exist, and the book has them all.

use super::bite::assert_rule_catches;
use super::*;

/// The links of a document to others and to itself: path from the root, and heading.
fn parse_links(document: &RepoFile) -> Vec<(String, &str)> {
    let folder = document.path.rsplit_once('/').map_or("", |(folder, _)| folder);
    let prose = document.text.split("```").step_by(2);
    let targets = prose.flat_map(|text| text.split("](").skip(1)).filter_map(|rest| rest.split(')').next());
    let targets = targets.filter(|target| !target.contains("://"));
    let found = targets.map(|target| match target.split_once('#').unwrap_or((target, "")) {
        ("", heading) => (document.path.clone(), heading),
        (path, heading) => {
            let mut whole: Vec<&str> = folder.split('/').filter(|part| !part.is_empty()).collect();
            for part in path.split('/').filter(|part| *part != ".") {
                match part {
                    ".." => whole.truncate(whole.len().saturating_sub(1)),
                    part => whole.push(part),
                }
            }
            (whole.join("/"), heading)
        }
    });
    found.collect()
}

/// A document's links resolve: to a file, according to `exists`, and to a heading of it, if it is one of `documents`.
fn find_broken_links(document: &RepoFile, documents: &[RepoFile], exists: impl Fn(&str) -> bool) -> Vec<String> {
    let leads = |(path, heading): &(String, &str)| {
        let other = documents.iter().find(|other| other.path == *path);
        exists(path) && (heading.is_empty() || other.is_none_or(|it| has_heading(it, heading)))
    };
    let dead = parse_links(document).into_iter().filter(|link| !leads(link));
    dead.map(|(path, heading)| format!("{}: {path}#{heading} is not there", document.path)).collect()
}

/// Whether a document has a heading that links find by this name.
fn has_heading(document: &RepoFile, name: &str) -> bool {
    let named = |heading: &str| -> String {
        let heading = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        heading.chars().filter(|c| *c == '-' || *c == '_' || c.is_alphanumeric()).collect()
    };
    let mut headings = document.text.lines().filter(|line| line.starts_with('#'));
    headings.any(|heading| named(heading) == name)
}

/// The pages of the book link only to each other. The published book has no other files, so they name those by path.
fn find_links_outside_book(document: &RepoFile) -> Vec<String> {
    if !document.path.starts_with("docs/") {
        return Vec::new();
    }
    let outside = parse_links(document).into_iter().filter(|(path, _)| !path.starts_with("docs/"));
    outside.map(|(path, _)| format!("{}: {path} is not in the book: name its path", document.path)).collect()
}

/// The tests that a document names exist. It names one as `` test `name` ``, with or without the
/// modules that lead to it.
fn find_missing_named_tests(document: &RepoFile, exists: impl Fn(&str) -> bool) -> Vec<String> {
    let named = document.text.split("test `").skip(1).filter_map(|rest| rest.split('`').next());
    let missing = named.filter(|path| !exists(path.rsplit("::").next().unwrap_or_default()));
    missing.map(|name| format!("{}: there is no test {name}", document.path)).collect()
}

#[test]
fn document_links_and_test_names_resolve() {
    let code = files_with_suffix(".rs");
    let defines = |name: &str| code.iter().any(|file| file.text.contains(&format!("fn {name}(")));
    let exists = |path: &str| repo_root().join(path.trim_start_matches('/')).exists();
    let documents = files_with_suffix(".md");
    assert_no_violations(documents.iter().flat_map(|one| {
        [
            find_broken_links(one, &documents, exists),
            find_links_outside_book(one),
            find_missing_named_tests(one, defines),
        ]
        .concat()
    }));
}

/// The pages that messages, comments, scripts and alerts name exist, and so do their headings.
fn find_missing_named_pages(file: &RepoFile, documents: &[RepoFile]) -> Vec<String> {
    let words = file.text.split(|c: char| !c.is_ascii_alphanumeric() && !"/.-_#".contains(c));
    let named = words.filter_map(|word| word.split_once("docs/").or(word.split_once("doc/steadfast/")));
    let named = named.map(|(_, page)| page.trim_end_matches('.')).filter(|page| page.contains(".md"));
    let is_missing = |named: &&str| {
        let (page, heading) = named.split_once('#').unwrap_or((named, ""));
        let document = documents.iter().find(|document| document.path.strip_prefix("docs/") == Some(page));
        !document.is_some_and(|document| heading.is_empty() || has_heading(document, heading))
    };
    named.filter(is_missing).map(|named| format!("{}: docs/{named} is not there", file.path)).collect()
}

#[test]
fn pages_that_are_named_exist() {
    let documents = files_with_suffix(".md");
    let files = [".rs", ".md", ".js", ".py", ".toml", ".yaml", ".service"].map(files_with_suffix);
    // This file names pages that are missing on purpose.
    let files = files.iter().flatten().filter(|file| file.path != file!());
    assert_no_violations(files.flat_map(|file| find_missing_named_pages(file, &documents)));
}

#[test]
fn every_alert_names_its_runbook() {
    let rules = read_repo_file(&repo_root().join("deploy/alerts.yaml")).text;
    let alerts: Vec<_> = rules.split("- alert: ").skip(1).collect();
    assert!(!alerts.is_empty(), "deploy/alerts.yaml has no alerts");
    assert_no_violations(alerts.into_iter().filter_map(|alert| {
        let name = alert.lines().next()?;
        let runbook = format!("runbook: docs/operate/runbooks.md#{}\n", name.to_lowercase());
        (!alert.contains(&runbook)).then(|| format!("the alert {name} lacks {runbook}"))
    }));
}

#[test]
fn every_document_is_in_the_book() {
    let summary = read_repo_file(&repo_root().join("docs/SUMMARY.md")).text;
    let documents = files_with_suffix(".md");
    let paths = documents.iter().filter_map(|one| one.path.strip_prefix("docs/"));
    let lacks = |path: &&str| *path != "SUMMARY.md" && !summary.contains(&format!("]({path})"));
    assert_no_violations(paths.filter(lacks).map(|path| format!("docs/SUMMARY.md lacks {path}")));
}

/// The image that `deploy/` and the manual name is of this release.
#[test]
fn docker_image_tags_match_this_release() {
    let files = [
        "deploy/Dockerfile",
        "deploy/compose.yaml",
        "deploy/kubernetes.yaml",
        "deploy/kubernetes-recover.yaml",
        "docs/operate/kubernetes.md",
        "docs/start/install.md",
    ];
    assert_no_violations(files.iter().flat_map(|path| {
        let text = read_repo_file(&repo_root().join(path)).text;
        let named: Vec<_> = text.split("steadfast:").skip(1).map(str::to_owned).collect();
        assert!(!named.is_empty(), "{path} names no image");
        let is_old = |rest: &String| !rest.starts_with(env!("CARGO_PKG_VERSION"));
        named.into_iter().filter(is_old).map(move |rest| format!("{path}: steadfast:{rest:.9}"))
    }));
}

#[test]
fn helm_chart_is_of_this_release() {
    let chart = read_repo_file(&repo_root().join("deploy/helm/steadfast/Chart.yaml")).text;
    assert!(chart.contains(&format!("\nversion: {0}\nappVersion: {0}\n", env!("CARGO_PKG_VERSION"))), "{chart}");
}

#[test]
fn documentation_lint_catches_planted_violations() {
    let exists = |path: &str| path == "docs/http.md" || path == "docs/formats.md";
    let http = [RepoFile::new("docs/http.md", "# H\n## The `y`, of 2")];
    let rule = |document: &RepoFile| find_broken_links(document, &http, exists);
    let good = "[x](http.md#the-y-of-2), [y](../docs/http.md#h), [y](#z), [z](https://a.b)";
    assert_rule_catches(rule, "docs/formats.md", "[x](no.md#y)", good);
    assert_rule_catches(rule, "docs/formats.md", "[x](http.md#the-x)", good);
    assert_rule_catches(find_links_outside_book, "docs/formats.md", "[x](../README.md)", "[x](http.md), [y](#z)");
    assert_eq!(find_links_outside_book(&RepoFile::new("README.md", "[x](LICENSE)")), [""; 0]);
    let rule = |file: &RepoFile| find_missing_named_pages(file, &http);
    assert_rule_catches(rule, "src/lib.rs", "see docs/no.md.", "see docs/http.md, or `docs/http.md#h`.");
    assert_rule_catches(rule, "src/lib.rs", "see docs/http.md#x", "see docs/openapi.json");
    let rule = |document: &RepoFile| find_missing_named_tests(document, |name| name == "layers_bite");
    assert_rule_catches(rule, "docs/formats.md", "test `none`", "test `bite::layers_bite`, `none`");
}
