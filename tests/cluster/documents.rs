//! Every command that the documents show is run here, as it is printed.
//!
//! ```text
//!   sh           each command, in order, against a cluster of dev; one cluster for each document
//!   sh host      on each host of a cluster, as a whole: three, to which others come. Their names stand
//!                for ports and folders of this machine
//!   sh admin     in order, on the workstation that administers these hosts
//!   sh no-run    only read: the flags must be there. The line above the block says why:
//!                <!-- no-run: REASON -->
//!   python, js, bash    all of a document in this language together are one program, run like the
//!                commands, but with one node dead
//! ```
//!
//! The reference of metrics is generated here, from what a node exposes.
//!
//! `# -> TEXT, TEXT` after a command gives part of its output; `# -> TEXT` in a program (`// -> TEXT` in js) gives its
//! output at that point. Other fences that name a language fail the test, so that no block goes unchecked.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::dev::DevProcess;
use crate::eventually;
use crate::harness::{ProcessCluster, SMALL, acquire_shared_permit};
use crate::process::{PROGRAM, free_base_port};
use crate::redis::{RedisTextClient, open_redis_ports};
use crate::reference::assert_doc_table_matches;

/// Commands that the documents show at least. Fewer means that they were not found.
const COMMANDS_MIN: usize = 30;

/// What is done with a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DocBlockKind {
    Run,
    Host,
    Admin,
    Read,
    Program(DocLanguage),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DocLanguage {
    Python,
    JavaScript,
    Shell,
}

impl DocLanguage {
    const ALL: [Self; 3] = [Self::Python, Self::JavaScript, Self::Shell];

    /// Returns the command that runs a program from standard input, and the prefix of expected-output lines.
    fn interpreter_and_prefix(self) -> ([&'static str; 2], &'static str) {
        match self {
            Self::Python => (["python3", "-"], "# -> "),
            Self::JavaScript => (["node", "--input-type=module"], "// -> "),
            Self::Shell => (["bash", "-s"], "# -> "),
        }
    }
}

#[derive(Clone, Debug)]
struct DocCodeBlock {
    /// Document and line.
    place: String,
    kind: DocBlockKind,
    /// Why it is not run.
    reason: Option<String>,
    /// What it holds, a command each.
    commands: Vec<String>,
}

/// Returns all documents, from the root of the repository.
fn document_paths() -> Vec<PathBuf> {
    let mut found = vec!["README.md".into(), "CONTRIBUTING.md".into()];
    for folder in ["docs", "docs/reference"] {
        let listed = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder));
        let names = listed.expect("it is there").map(|entry| entry.expect("a file").file_name());
        let names = names.map(|name| Path::new(folder).join(name));
        found.extend(names.filter(|name| name.extension().is_some_and(|end| end == "md")));
    }
    found.sort();
    found
}

fn parse_code_blocks(document: &Path) -> Vec<DocCodeBlock> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(document);
    let text = fs::read_to_string(path).expect("it is there");
    let (mut found, mut above) = (Vec::new(), "");
    let mut lines = text.lines().enumerate();
    while let Some((at, line)) = lines.next() {
        let Some(words) = line.trim_start().strip_prefix("```") else {
            above = line;
            continue;
        };
        let inside = lines.by_ref().map(|(_, line)| line).take_while(|line| *line != "```");
        let inside: Vec<_> = inside.collect();
        let place = format!("{}:{}", document.display(), at + 1);
        let kind = match words {
            "sh" => Some(DocBlockKind::Run),
            "sh host" => Some(DocBlockKind::Host),
            "sh admin" => Some(DocBlockKind::Admin),
            "sh no-run" => Some(DocBlockKind::Read),
            "python" => Some(DocBlockKind::Program(DocLanguage::Python)),
            "js" => Some(DocBlockKind::Program(DocLanguage::JavaScript)),
            "bash" => Some(DocBlockKind::Program(DocLanguage::Shell)),
            "" | "json" | "rust" | "text" | "toml" | "yaml" => None,
            other => panic!("{place}: what is a block of {other:?}?"),
        };
        let reason = above.strip_prefix("<!-- no-run: ").and_then(|it| it.strip_suffix(" -->"));
        if let Some(kind) = kind {
            let reason = reason.map(str::to_owned);
            assert_eq!(kind == DocBlockKind::Read, reason.is_some(), "{place}: a reason, or none");
            let commands = match kind {
                DocBlockKind::Program(_) | DocBlockKind::Host => vec![inside.join("\n")],
                DocBlockKind::Run | DocBlockKind::Admin | DocBlockKind::Read => join_continued_lines(&inside),
            };
            found.push(DocCodeBlock { place, kind, reason, commands });
        }
        above = "";
    }
    found
}

fn join_continued_lines(lines: &[&str]) -> Vec<String> {
    let text = lines.join("\n").replace("\\\n", " ");
    text.lines().filter(|line| !line.trim().is_empty()).map(str::to_owned).collect()
}

/// Checks that a command succeeded and printed the expected output.
#[track_caller]
fn assert_expected_output(place: &str, command: &str, output: &Output) {
    let said = [&output.stdout[..], &output.stderr[..]].concat();
    let said = String::from_utf8_lossy(&said);
    assert!(output.status.success(), "{place}: {command}: {}\n{said}", output.status);
    for expected in command.split_once("# -> ").map_or("", |(_, it)| it).split(", ") {
        assert!(said.contains(expected), "{place}: {command}: no {expected:?} in\n{said}");
    }
}

/// Makes the program's name resolve to this build.
fn with_binary_alias(command: &str) -> String {
    format!("steadfast() {{ {PROGRAM} \"$@\"; }}\n{}", strip_binary_path(command))
}

/// Returns a command that names the program alone, and not where a build puts it.
fn strip_binary_path(command: &str) -> String {
    let builds = ["target/release/", "target/debug/"];
    builds.iter().fold(command.to_owned(), |command, build| command.replace(build, ""))
}

/// Runs the blocks that are for a cluster of dev, and returns how many commands there were.
fn run_dev_blocks(blocks: &[DocCodeBlock]) -> usize {
    let mut dev = DevProcess::start_steady();
    dev.wait_until_up();
    let mut ran = 0;
    for block in blocks.iter().filter(|block| block.kind == DocBlockKind::Run) {
        for command in &block.commands {
            let output = dev.script_command(&with_binary_alias(command)).output().expect("a shell");
            assert_expected_output(&block.place, command, &output);
            ran += 1;
        }
    }
    dev.send_signal(Signal::INT);
    assert!(dev.wait_for_exit().success());
    ran
}

/// Runs the blocks of a language as one program, and checks what it prints.
fn run_program(dev: &DevProcess, language: DocLanguage, blocks: &[DocCodeBlock]) {
    let blocks = blocks.iter().filter(|block| block.kind == DocBlockKind::Program(language));
    let blocks: Vec<_> = blocks.collect();
    let Some(first) = blocks.first() else { return };
    let ([program, flag], mark) = language.interpreter_and_prefix();
    let texts: Vec<_> = blocks.iter().flat_map(|block| &block.commands).map(String::as_str).collect();
    let text = texts.join("\n\n");
    let output = dev.script_command(&format!("{program} {flag} <<'END'\n{text}\nEND\n")).output();
    let output = output.expect("a shell");
    let said = String::from_utf8_lossy(&output.stdout);
    let complained = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{} and on: {said}\n{complained}", first.place);
    let expected = text.lines().filter_map(|line| line.split_once(mark).map(|(_, said)| said));
    let expected: Vec<_> = expected.collect();
    assert!(!expected.is_empty(), "{}: nothing is printed", first.place);
    assert_eq!(said.lines().collect::<Vec<_>>(), expected, "{} and on", first.place);
}

#[test]
fn every_documented_command_is_run_or_has_a_skip_reason() {
    let mut ran = 0;
    for document in document_paths() {
        let blocks = parse_code_blocks(&document);
        if blocks.iter().any(|block| block.kind == DocBlockKind::Run) {
            ran += run_dev_blocks(&blocks);
        }
        for block in blocks.iter().filter(|block| block.kind == DocBlockKind::Read) {
            println!("not run: {}: {}", block.place, block.reason.as_deref().unwrap_or_default());
            check_commands_exist(block);
        }
    }
    assert!(COMMANDS_MIN <= ran, "{ran} commands were found");
}

#[test]
#[ignore = "needs python3 and node"]
fn documented_programs_work_with_one_node_dead() {
    let has_programs =
        |blocks: &Vec<DocCodeBlock>| blocks.iter().any(|block| matches!(block.kind, DocBlockKind::Program(_)));
    let found: Vec<_> = document_paths().iter().map(|it| parse_code_blocks(it)).filter(has_programs).collect();
    assert!(!found.is_empty(), "no document has programs");
    for blocks in found {
        let mut dev = DevProcess::start(&[]);
        // The one that they ask first.
        let first = Pid::from_raw(dev.wait_until_up()[0].cast_signed()).expect("no node is process 0");
        kill_process(first, Signal::KILL).expect("it runs");
        DocLanguage::ALL.iter().for_each(|language| run_program(&dev, *language, &blocks));
        dev.send_signal(Signal::INT);
        assert!(dev.wait_for_exit().success());
    }
}

/// Checks that a block's commands and flags exist, by running them with a request for help. Nothing else runs, because
/// the path is empty.
fn check_commands_exist(block: &DocCodeBlock) {
    let mut script = format!(
        "cargo() {{ :; }}; install() {{ :; }}; sudo() {{ \"$@\"; }}\n\
         steadfast() {{ {PROGRAM} \"$@\" --help >/dev/null; }}\n"
    );
    // Other programs are not checked.
    let known = ["steadfast ", "cargo ", "install ", "sudo "];
    let commands = block.commands.iter().map(|command| strip_binary_path(command));
    for command in commands.filter(|it| known.iter().any(|own| it.starts_with(own))) {
        script.push_str(&command);
        script.push('\n');
    }
    let output = Command::new("/bin/sh").args(["-e", "-c", &script]).env("PATH", "").output();
    assert_expected_output(&block.place, &script, &output.expect("a shell"));
}

/// The hosts that docs/operate.md names, on this machine: `db1.example` and so on.
struct ManualExampleHosts {
    base: u16,
    root: tempfile::TempDir,
    /// What each is set up with.
    setup: String,
    nodes: Vec<Child>,
}

impl ManualExampleHosts {
    /// Prepares a script for a host. Its files are below its own folder, and each name of a host with
    /// a port is a loopback address, which the certificates name too.
    fn script_command(&self, script: &str, host: usize) -> Command {
        let root = self.root.path().display();
        let mut script = script.replace("$(hostname -f)", &format!("db{host}.example"));
        if let Some((before, names)) = script.split_once("steadfast certs ") {
            let names = names.replace(".example", ".example,127.0.0.1");
            script = format!("{before}steadfast certs {names}");
        }
        for folder in ["/etc/steadfast", "/var/lib/steadfast"] {
            script = script.replace(folder, &format!("{root}/db{host}.example{folder}"));
        }
        for (port, digit) in [(":7301", 0), (":7401", 1), (":7501", 2)] {
            let address = |n: usize| format!("127.0.0.1:{}", usize::from(self.base) + 100 * digit + n);
            script = script.replace(&format!("0.0.0.0{port}"), &address(host));
            for n in 1..=5 {
                script = script.replace(&format!("db{n}.example{port}"), &address(n));
            }
        }
        // `scp -p FILE... root@HOST:FOLDER` copies to that host's folder of settings.
        let others = format!(
            "chown() {{ :; }}; systemctl() {{ :; }}\n\
             scp() {{ for to; do :; done; to=${{to#*@}}; shift\n\
             while [ $# -gt 1 ]; do cp -p \"$1\" \"{root}/${{to%%:*}}/etc/steadfast/\"; shift; done; }}\n"
        );
        let mut command = Command::new("sh");
        command.args(["-e", "-c", &format!("{others}{script}")]).current_dir(self.root.path());
        command
    }

    /// Sets a host up, as the package and the manual do, and starts its node, as the service does.
    fn set_up_host(&mut self, host: usize) {
        let output = self.script_command(&self.setup, host).output().expect("a shell");
        assert_expected_output(&format!("host {host}"), &self.setup, &output);
        let unit = include_str!("../../deploy/steadfast.service");
        let start = unit.lines().find_map(|line| line.strip_prefix("ExecStart=/usr/bin/steadfast"));
        let start = format!("exec {PROGRAM}{}", start.expect("it starts the program"));
        let log = fs::File::create(self.root.path().join(format!("db{host}.log")));
        let mut node = self.script_command(&start, host);
        node.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.expect("a file"));
        // Less to fill with zeros at the first start.
        node.env("STEADFAST_SEGMENT_BYTES", "16MiB");
        self.nodes.push(node.spawn().expect("a shell"));
    }
}

impl Drop for ManualExampleHosts {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            drop(node.kill());
            drop(node.wait());
        }
    }
}

#[test]
fn production_setup_and_membership_pages_work() {
    let _turn = acquire_shared_permit();
    let root = tempfile::tempdir().expect("a temporary directory");
    for host in 1..=5 {
        // The package brings these.
        for folder in ["etc/steadfast", "var/lib/steadfast"] {
            let folder = root.path().join(format!("db{host}.example")).join(folder);
            fs::create_dir_all(folder).expect("a new folder");
        }
    }
    let mut hosts = ManualExampleHosts { base: free_base_port(), root, setup: String::new(), nodes: Vec::new() };
    let mut exports = String::new();
    let pages = ["docs/operate.md", "docs/monitoring.md", "docs/membership.md"];
    for block in pages.iter().flat_map(|page| parse_code_blocks(Path::new(page))) {
        if block.kind == DocBlockKind::Host {
            hosts.setup = block.commands.concat();
            (1..=3).for_each(|host| hosts.set_up_host(host));
        }
        for command in block.commands.iter().filter(|_| block.kind == DocBlockKind::Admin) {
            if command.starts_with("export ") {
                exports.push_str(&format!("{command}\n"));
                continue;
            }
            // The text says to start a node before adding it.
            let next = hosts.nodes.len() + 1;
            if command.starts_with("steadfast node") && command.contains(&format!("db{next}.")) {
                hosts.set_up_host(next);
            }
            let script = with_binary_alias(&format!("{exports}{command}"));
            // The nodes may still be starting, and these commands are idempotent.
            eventually(&format!("{}: {command}", block.place), || {
                let output = hosts.script_command(&script, 1).output().expect("a shell");
                if output.status.success() {
                    assert_expected_output(&block.place, command, &output);
                    return Some(());
                }
                println!("{command}: {output:?}");
                None
            });
        }
    }
    assert_eq!(hosts.nodes.len(), 5, "they were started");
}

/// Returns a row for each exposed metric: name, kind, labels, help.
fn metric_rows(exposed: &str) -> impl Iterator<Item = [String; 4]> {
    let helps = exposed.lines().filter_map(|it| it.strip_prefix("# HELP ")?.split_once(' '));
    helps.map(|(name, help)| {
        let kind = exposed.lines().find_map(|it| it.strip_prefix(&format!("# TYPE {name} ")));
        let kind = kind.expect("each has a type");
        let sample = exposed.lines().find(|it| it.starts_with(name)).expect("each has a sample");
        let labels = sample.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
        let labels = labels.map_or("", |(labels, _)| labels).split(',');
        let labels = labels.filter_map(|label| label.split_once('=').map(|(name, _)| name));
        let labels: Vec<_> = labels.filter(|label| *label != "le").collect();
        [format!("`{name}`"), kind.into(), labels.join(", "), help.trim_end_matches('.').into()]
    })
}

#[test]
fn the_reference_lists_every_metric() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    let ports = open_redis_ports(&mut cluster);
    cluster.put(0, "k", b"v");
    assert!(RedisTextClient::connect(ports[0]).run_command("HGET k field").starts_with("error "));
    let json = [("Content-Type", "application/json")];
    let set = cluster.client(0).send("PUT", "/v1/namespaces/n", &json, br#"{"prefix": "k"}"#);
    assert_eq!(set.expect("a response").status, 200);
    let exposed = eventually("the node reports the namespace", || {
        let response = cluster.client(0).send("GET", "/metrics", &[("Accept", "text/plain")], b"");
        Some(response.ok()?.text()).filter(|text| text.contains("\nsteadfast_namespace_keys{"))
    });
    let (namespaces, node): (Vec<_>, Vec<_>) =
        metric_rows(&exposed).partition(|[name, ..]| name.starts_with("`steadfast_namespace_"));
    assert_doc_table_matches("metrics.md", "Node metrics", node);
    assert_doc_table_matches("metrics.md", "Namespaces", namespaces);
    assert_named_series_exist(&exposed);
}

/// The dashboard, the alerts and the advice use only series that a node exposes.
fn assert_named_series_exist(exposed: &str) {
    let dashboard = include_str!("../../deploy/grafana.json");
    serde_json::from_str::<serde_json::Value>(dashboard).expect("the dashboard is JSON");
    let series: Vec<_> = exposed.lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
    let mut missing = Vec::new();
    for (path, text) in [
        ("deploy/grafana.json", dashboard),
        ("deploy/alerts.yaml", include_str!("../../deploy/alerts.yaml")),
        ("docs/monitoring.md", include_str!("../../docs/monitoring.md")),
    ] {
        let words = text.split(|c: char| c != '_' && !c.is_ascii_alphanumeric());
        for name in words.filter(|word| word.starts_with("steadfast_") || word.starts_with("process_")) {
            // The manual names a histogram as a whole.
            let is_histogram = path.starts_with("docs/") && series.contains(&format!("{name}_bucket").as_str());
            if !series.contains(&name) && !is_histogram {
                missing.push((path, name));
            }
        }
    }
    assert_eq!(missing, [], "no node has these");
}
