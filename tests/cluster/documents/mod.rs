//! Runs the examples of the manual as they are printed, and compares their output. Each page gets a cluster of its
//! own. `STEADFAST_TEST_PAGE=docs/use/locks.md` chooses one page.

use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};

use self::example::{Example, Kind, Language, pages, parse_examples};
use crate::dev::DevProcess;
use crate::process::PROGRAM;

mod example;
mod hosts;
mod metrics;
mod transcript;

/// Returns the examples of each page that has one for which `is_wanted` holds. It fails if there is no such page.
fn pages_with(is_wanted: impl Fn(&[Example]) -> bool) -> Vec<Vec<Example>> {
    let chosen = std::env::var("STEADFAST_TEST_PAGE").ok();
    let pages = pages().into_iter().filter(|page| chosen.as_ref().is_none_or(|chosen| chosen == page));
    let pages: Vec<_> = pages.collect();
    assert!(!pages.is_empty(), "{chosen:?} is not in docs/SUMMARY.md");
    let found: Vec<_> = pages.iter().map(|page| parse_examples(page)).filter(|page| is_wanted(page)).collect();
    assert!(chosen.is_some() || !found.is_empty(), "no page has such examples");
    found
}

fn for_dev(page: &[Example]) -> impl Iterator<Item = &Example> {
    page.iter().filter(|example| example.kind == Kind::Dev)
}

fn needs_redis_cli(page: &[Example]) -> bool {
    for_dev(page).any(|example| example.text.contains("redis-cli"))
}

fn run_commands(page: &[Example]) {
    let mut dev = DevProcess::start_steady_with_flags(&[]);
    dev.wait_until_up();
    let mut differences = Vec::new();
    for example in for_dev(page) {
        for step in &example.steps {
            let output = dev.script_command(&step.script()).output().expect("a shell");
            let checked = step.check(&output, |printed| dev.with_usual_ports(printed));
            differences.extend(checked.err().map(|difference| format!("{}: {difference}", example.place)));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    dev.send_signal(Signal::INT);
    assert!(dev.wait_for_exit().success());
}

#[test]
#[ignore = "slow"]
fn commands_print_what_their_pages_show() {
    let pages = pages_with(|page| for_dev(page).next().is_some() && !needs_redis_cli(page));
    pages.iter().for_each(|page| run_commands(page));
}

#[test]
#[ignore = "needs redis-cli: apt-get install redis-tools"]
fn commands_of_pages_with_redis_cli_print_what_those_show() {
    pages_with(needs_redis_cli).iter().for_each(|page| run_commands(page));
}

/// Runs a page's blocks in one language as one program, and compares its output with the `->` comments.
fn run_program(dev: &DevProcess, language: Language, page: &[Example]) {
    let blocks: Vec<_> = page.iter().filter(|example| example.kind == Kind::Program(language)).collect();
    let Some(first) = blocks.first() else { return };
    let (interpreter, mark) = match language {
        Language::Python => ("python3 -", "# -> "),
        Language::JavaScript => ("node --input-type=module", "// -> "),
        Language::Shell => ("bash -s", "# -> "),
    };
    let text = blocks.iter().map(|block| block.text.as_str()).collect::<Vec<_>>().join("\n\n");
    let output = dev.script_command(&format!("{interpreter} <<'END'\n{text}\nEND\n")).output().expect("a shell");
    let printed = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{} and on: {printed}\n{errors}", first.place);
    let expected: Vec<_> = text.lines().filter_map(|line| Some(line.split_once(mark)?.1)).collect();
    assert!(!expected.is_empty(), "{}: nothing is printed", first.place);
    assert_eq!(printed.lines().collect::<Vec<_>>(), expected, "{} and on", first.place);
}

#[test]
#[ignore = "needs python3 and node"]
fn programs_work_with_one_node_dead() {
    for page in pages_with(|page| page.iter().any(|example| matches!(example.kind, Kind::Program(_)))) {
        let mut dev = DevProcess::start(&[]);
        // The programs ask this node first.
        let first = Pid::from_raw(dev.wait_until_up()[0].cast_signed()).expect("no node is process 0");
        kill_process(first, Signal::KILL).expect("it runs");
        for language in [Language::Python, Language::JavaScript, Language::Shell] {
            run_program(&dev, language, &page);
        }
        dev.send_signal(Signal::INT);
        assert!(dev.wait_for_exit().success());
    }
}

/// Each command of ours is asked for its help instead. Nothing else runs, because the path is empty.
#[test]
fn commands_that_cannot_run_here_have_flags_that_exist() {
    let pages = pages_with(|page| page.iter().any(|example| example.kind == Kind::NoRun));
    for example in pages.iter().flatten().filter(|example| example.kind == Kind::NoRun) {
        let commands = example.steps.iter().map(|step| step.command.trim_start_matches("sudo "));
        let ours = commands.filter(|command| command.starts_with("steadfast "));
        // What follows `--` is another program's command line.
        let commands: Vec<_> = ours.map(|command| command.split_once(" -- ").map_or(command, |(own, _)| own)).collect();
        let script = format!("steadfast() {{ {PROGRAM} \"$@\" --help >/dev/null; }}\n{}", commands.join("\n"));
        let folder = tempfile::tempdir().expect("a temporary directory");
        let output = Command::new("/bin/sh").args(["-e", "-c", &script]).env("PATH", "").current_dir(&folder).output();
        let output = output.expect("a shell");
        assert!(output.status.success(), "{}: {}", example.place, String::from_utf8_lossy(&output.stderr));
    }
}
