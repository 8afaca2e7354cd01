//! The interactive loop of a running dev cluster: key presses, signals and node exits.

use std::time::Duration;

use steadfast_cli::launch::ServerProcess;
use steadfast_cli::output::style::{Format, Style};
use steadfast_cli::output::{Goal, Output, Report};
use tokio::time::{Instant, sleep, sleep_until};

use super::node::DevNode;
use super::signals::Signals;
use super::startup::Nodes;
use super::terminal::{Keys, say};

/// What `?` says.
const KEYS: &str = "\
keys: k  kill -9 the node that leads most shards    r  restart what is down
      p  pause a node, like a network failure,      s  status
         or resume it                               q  quit    ?  help
      a digit before k, r or p chooses the node: 2k";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long recovery may take before that is reported.
const RECOVERY_MAX: Duration = Duration::from_secs(10);
/// How long nodes get to shut down: slightly more than their own timeout.
const STOP_MAX: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UserCommand {
    Kill,
    Restart,
    Freeze,
    Status,
    Quit,
    Help,
}

/// Parses key presses: a command, optionally preceded by a node number.
#[derive(Debug, Default)]
struct KeyParser {
    node: Option<u16>,
}

/// The recovery that is awaited after a fault.
#[derive(Clone, Copy, Debug)]
struct Recovery {
    since: Instant,
    goal: Goal,
}

impl KeyParser {
    /// Returns a key's command and target node. `None`: incomplete so far.
    fn read(&mut self, key: u8) -> Option<(UserCommand, Option<u16>)> {
        let wish = match key {
            b'k' | b'K' => UserCommand::Kill,
            b'r' | b'R' => UserCommand::Restart,
            b'p' | b'P' => UserCommand::Freeze,
            b's' | b'S' => UserCommand::Status,
            b'q' | b'Q' => UserCommand::Quit,
            b'1'..=b'9' => {
                self.node = Some(u16::from(key - b'0'));
                return None;
            }
            b'\n' | b' ' => {
                self.node = None;
                return None;
            }
            _ => UserCommand::Help,
        };
        Some((wish, self.node.take()))
    }
}

/// Runs the interactive loop until asked to quit.
pub(super) async fn run(nodes: &mut Nodes, signals: &mut Signals, no_color: bool) {
    let mut keys = Keys::take();
    match &keys {
        Some(_) => say(KEYS),
        None => say("no terminal, no keys: it runs until SIGTERM or SIGINT"),
    }
    let next = if keys.is_some() { "`r` restarts it" } else { "restart dev to get it back" };
    let mut reader = KeyParser::default();
    let mut watch: Option<Recovery> = None;
    loop {
        tokio::select! {
            name = signals.ending.next() => {
                say(&format!("{name}: ending"));
                return;
            }
            _ = signals.child.recv() => {
                if let Some(ended) = nodes.reap() {
                    say(&format!("{ended}\n{next}"));
                }
            }
            key = next_key(&mut keys) => match reader.read(key) {
                None => {}
                Some((UserCommand::Quit, _)) => return,
                Some((wish, node)) => watch = execute(nodes, wish, node, no_color).await.or(watch),
            },
            () = sleep(POLL_INTERVAL), if watch.is_some() => {
                watch = poll_recovery(nodes, watch.take()).await;
            }
        }
    }
}

/// Waits for a key; forever where there is no terminal.
async fn next_key(keys: &mut Option<Keys>) -> u8 {
    if let Some(taken) = keys {
        if let Some(key) = taken.next().await {
            return key;
        }
        // The terminal is gone. A signal says so too.
        *keys = None;
    }
    std::future::pending().await
}

/// Executes a command. Returns the recovery to wait for.
async fn execute(
    nodes: &mut Nodes,
    wish: UserCommand,
    chosen: Option<u16>,
    no_color: bool,
) -> Option<Recovery> {
    let count = nodes.each.len();
    if let Some(none) = chosen.filter(|&id| count < usize::from(id)) {
        say(&format!("there is no node {none}, only 1 to {count}"));
        return None;
    }
    let led = Some(Recovery { since: Instant::now(), goal: Goal::Leader });
    match wish {
        UserCommand::Kill => {
            inject_fault(nodes, chosen, ServerProcess::kill, "killed").await.and(led)
        }
        UserCommand::Freeze => {
            let frozen = |node: &&mut DevNode| {
                node.process.is_paused() && chosen.is_none_or(|id| id == node.id)
            };
            if let Some(node) = nodes.each.iter_mut().find(frozen) {
                node.process.resume();
                say(&format!("node {} resumed", node.id));
                return Some(Recovery { since: Instant::now(), goal: Goal::Healthy });
            }
            inject_fault(nodes, chosen, ServerProcess::pause, "paused").await.and(led)
        }
        UserCommand::Restart => restart(nodes, chosen),
        UserCommand::Status => {
            status(nodes, no_color).await;
            None
        }
        UserCommand::Quit | UserCommand::Help => {
            say(KEYS);
            None
        }
    }
}

/// Kills or pauses the chosen node, or the one that leads the most shards. Returns its id if shards
/// lost their leader.
async fn inject_fault(
    nodes: &mut Nodes,
    chosen: Option<u16>,
    harm: impl Fn(&mut ServerProcess),
    harmed: &str,
) -> Option<u16> {
    let report = nodes.report().await;
    let most = report.nodes.iter().filter(|node| 0 < node.leads);
    let most = most.max_by_key(|node| (node.leads, std::cmp::Reverse(node.id)));
    let most = most.and_then(|node| u16::try_from(node.id).ok());
    let Some(id) = chosen.or(most) else {
        say("no shard has a leader now; choose a node, such as 2k");
        return None;
    };
    let node = nodes.each.iter_mut().find(|node| node.id == id)?;
    if node.process.is_down() {
        say(&format!("node {id} is already down: {}", node.outage()));
        return None;
    }
    harm(&mut node.process);
    let led = led_by(&report, id);
    say(&format!("node {id} is {harmed}; it led {}", named(&led)));
    (!led.is_empty()).then_some(id)
}

/// Starts what is down: the chosen node, or all.
fn restart(nodes: &mut Nodes, chosen: Option<u16>) -> Option<Recovery> {
    let wanted =
        |node: &&mut DevNode| node.process.is_down() && chosen.is_none_or(|id| id == node.id);
    let mut some = false;
    for node in nodes.each.iter_mut().filter(wanted) {
        some = true;
        match node.start() {
            Ok(()) => say(&format!("node {} is restarting", node.id)),
            Err(error) => say(&format!("node {} cannot be started: {error}", node.id)),
        }
    }
    if !some {
        say("nothing is down");
        return None;
    }
    Some(Recovery { since: Instant::now(), goal: Goal::Healthy })
}

/// Prints the cluster's status and each node that is down or paused.
async fn status(nodes: &Nodes, no_color: bool) {
    let report = nodes.report().await;
    let mut text = Vec::new();
    let output = Output::Status(report);
    // Writing to a vector does not fail.
    drop(output.write(Format::Table, Style::of_stdout(no_color), &mut text));
    say(String::from_utf8_lossy(&text).trim_end());
    for node in nodes.each.iter().filter(|node| !node.process.is_running()) {
        say(&format!("node {}: {}", node.id, node.outage()));
    }
}

/// Polls for recovery and reports it. Returns what is still awaited.
async fn poll_recovery(nodes: &Nodes, watch: Option<Recovery>) -> Option<Recovery> {
    let Recovery { since, goal } = watch?;
    let report = nodes.report().await;
    let took = since.elapsed();
    if report.meets(goal) {
        let what = match goal {
            Goal::Leader => "every shard has a leader again",
            Goal::Healthy => "healthy again",
        };
        say(&format!("{what}, after {} ms", took.as_millis()));
        return None;
    }
    // A node that is still down or paused is expected; only its effect on the others is news.
    let harmed = nodes.each.iter().any(|node| !node.process.is_running());
    if goal == Goal::Healthy && harmed && report.meets(Goal::Leader) {
        say(&format!("every shard has a leader; not all nodes are up ({} ms)", took.as_millis()));
        return None;
    }
    if RECOVERY_MAX <= took {
        let missing = report.missing(goal).join("; ");
        say(&format!("timed out after {} s: {missing}. s shows the status", took.as_secs()));
        return None;
    }
    watch
}

/// Shuts the nodes down gracefully; stragglers are killed on drop.
pub(super) async fn stop(nodes: &mut Nodes, signals: &mut Signals) {
    nodes.each.iter_mut().for_each(|node| node.process.terminate());
    let deadline = Instant::now() + STOP_MAX;
    loop {
        for node in &mut nodes.each {
            node.process.reap();
        }
        if nodes.each.iter().all(|node| node.process.is_down()) {
            return;
        }
        tokio::select! {
            _ = signals.child.recv() => {}
            name = signals.ending.next() => {
                say(&format!("{name} again: exiting now"));
                return;
            }
            () = sleep_until(deadline) => {
                say(&format!("some nodes did not stop within {STOP_MAX:?}; killing them"));
                return;
            }
        }
    }
}

fn led_by(report: &Report, id: u16) -> Vec<u32> {
    let led = report.shards.iter().filter(|shard| shard.leader == Some(u32::from(id)));
    led.map(|shard| shard.id).collect()
}

fn named(shards: &[u32]) -> String {
    let names: Vec<_> = shards.iter().map(|id| format!("s{id}")).collect();
    match names.as_slice() {
        [] => "no shard".to_owned(),
        [one] => format!("shard {one}"),
        many => format!("shards {}", many.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(keys: &[u8], expected: &[(UserCommand, Option<u16>)]) {
        let mut reader = KeyParser::default();
        let read: Vec<_> = keys.iter().filter_map(|&key| reader.read(key)).collect();
        assert_eq!(read, expected, "{}", keys.escape_ascii());
    }

    #[test]
    fn a_digit_chooses_the_node_of_the_next_key_alone() {
        check(b"k", &[(UserCommand::Kill, None)]);
        check(b"2k", &[(UserCommand::Kill, Some(2))]);
        check(b"2kk", &[(UserCommand::Kill, Some(2)), (UserCommand::Kill, None)]);
        check(b"12p", &[(UserCommand::Freeze, Some(2))]);
        check(b"3 r", &[(UserCommand::Restart, None)]);
        check(
            b"RSQ?x",
            &[
                (UserCommand::Restart, None),
                (UserCommand::Status, None),
                (UserCommand::Quit, None),
                (UserCommand::Help, None),
                (UserCommand::Help, None),
            ],
        );
    }

    #[test]
    fn shards_are_named_as_elsewhere() {
        assert_eq!(named(&[]), "no shard");
        assert_eq!(named(&[1]), "shard s1");
        assert_eq!(named(&[1, 4]), "shards s1, s4");
    }
}
