//! The interactive loop of a running dev cluster: key presses, the console's buttons, signals and node exits.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::select_all;
use steadfast_cli::launch::ServerProcess;
use steadfast_cli::output::CliCommandResult;
use steadfast_cli::output::style::{OutputFormat, TerminalStyle};
use steadfast_client::api::dev::{DevNodeState, DevNodeView, DevNodesView};
use steadfast_client::api::health::{ClusterReport, ClusterWaitGoal, survey_until_settled};
use steadfast_server::dev_link::{DELIVERY_TIMEOUT, DevNodeAction, DevReply, DevRequest};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::node::DevNode;
use super::signals::DevSignals;
use super::startup::DevCluster;
use super::terminal::{RawTerminal, print_line};

const KEY_HELP: &str = "\
keys: k  kill -9 the node that leads most shards    r  restart what is down
      p  pause a node, like a network failure,      s  status
         or resume it                               q  quit    ?  help
      a digit before k, r or p chooses the node: 2k";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the dev cluster may take to recover from a fault before the delay is reported.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long nodes get to shut down: slightly more than their own timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DevHotkeyCommand {
    Kill,
    Restart,
    Freeze,
    Status,
    Quit,
    Help,
}

/// Parses key presses: a command, optionally preceded by a node number.
#[derive(Debug, Default)]
struct KeyPressParser {
    node: Option<u16>,
}

#[derive(Clone, Copy, Debug)]
struct DevClusterRecoveryTimer {
    since: Instant,
    goal: ClusterWaitGoal,
}

impl KeyPressParser {
    /// Returns a key's command and target node. `None`: incomplete so far.
    fn feed(&mut self, key: u8) -> Option<(DevHotkeyCommand, Option<u16>)> {
        let wish = match key {
            b'k' | b'K' => DevHotkeyCommand::Kill,
            b'r' | b'R' => DevHotkeyCommand::Restart,
            b'p' | b'P' => DevHotkeyCommand::Freeze,
            b's' | b'S' => DevHotkeyCommand::Status,
            b'q' | b'Q' => DevHotkeyCommand::Quit,
            b'1'..=b'9' => {
                self.node = Some(u16::from(key - b'0'));
                return None;
            }
            b'\n' | b' ' => {
                self.node = None;
                return None;
            }
            _ => DevHotkeyCommand::Help,
        };
        Some((wish, self.node.take()))
    }
}

pub(super) async fn run_interactive(nodes: &mut DevCluster, signals: &mut DevSignals, no_color: bool) {
    let mut keys = RawTerminal::open();
    match &keys {
        Some(_) => print_line(KEY_HELP),
        None => print_line("no terminal, no keys: it runs until SIGTERM or SIGINT"),
    }
    let next = if keys.is_some() { "`r` restarts it" } else { "restart dev to get it back" };
    let mut reader = KeyPressParser::default();
    let mut watch: Option<DevClusterRecoveryTimer> = None;
    loop {
        nodes.update_console_targets();
        tokio::select! {
            name = signals.shutdown.recv() => {
                print_line(&format!("{name}: ending"));
                return;
            }
            _ = signals.child.recv() => {
                if let Some(ended) = nodes.reap_and_describe_exits() {
                    print_line(&format!("{ended}\n{next}"));
                }
            }
            key = next_key_press(&mut keys) => match reader.feed(key) {
                None => {}
                Some((DevHotkeyCommand::Quit, _)) => return,
                Some((wish, node)) => watch = run_key_command(nodes, wish, node, no_color).await.or(watch),
            },
            (request, relay) = next_request(nodes) => {
                watch = serve_request(nodes, relay, request).await.or(watch);
            }
            () = sleep(POLL_INTERVAL), if watch.is_some() => {
                watch = poll_recovery(nodes, watch.take()).await;
            }
        }
    }
}

/// Waits for a key; forever where there is no terminal.
async fn next_key_press(keys: &mut Option<RawTerminal>) -> u8 {
    if let Some(taken) = keys {
        if let Some(key) = taken.next_key().await {
            return key;
        }
        // The terminal is gone. A signal says so too.
        *keys = None;
    }
    std::future::pending().await
}

/// Waits for a request of the console. Returns it with the index of the node that passed it on.
async fn next_request(nodes: &mut DevCluster) -> (DevRequest, usize) {
    let (request, relay, _) = select_all(nodes.nodes.iter_mut().map(|node| Box::pin(node.next_request()))).await;
    (request, relay)
}

/// Does for a button of the web console what its hotkey does. Returns a timer if the cluster must now recover.
async fn serve_request(nodes: &mut DevCluster, relay: usize, request: DevRequest) -> Option<DevClusterRecoveryTimer> {
    let (id, action) = match request {
        DevRequest::Act { node, action } => (node, action),
        DevRequest::List => {
            let reply = DevReply::Nodes(list_states(nodes));
            nodes.nodes[relay].reply(&reply).await;
            return None;
        }
        // It came too late.
        DevRequest::Delivered => return None,
    };
    let target = match check_action(nodes, id, action) {
        Ok(target) => target,
        Err(refusal) => {
            nodes.nodes[relay].reply(&refusal).await;
            return None;
        }
    };
    let (key, state) = match action {
        DevNodeAction::Kill => (DevHotkeyCommand::Kill, DevNodeState::Down),
        DevNodeAction::Pause => (DevHotkeyCommand::Freeze, DevNodeState::Paused),
        DevNodeAction::Resume => (DevHotkeyCommand::Freeze, DevNodeState::Running),
        DevNodeAction::Restart => (DevHotkeyCommand::Restart, DevNodeState::Running),
    };
    let answers_first = target == relay && state != DevNodeState::Running;
    if answers_first {
        let mut promised = list_states(nodes);
        promised.nodes[target].state = state;
        let node = &mut nodes.nodes[target];
        nodes.console.avoid(node.http);
        node.reply(&DevReply::Promised(promised)).await;
        if timeout(2 * DELIVERY_TIMEOUT, node.next_request()).await.is_err() {
            tracing::debug!(node = id, "a node did not confirm its last response");
        }
    }
    let recovery = run_key_command(nodes, key, Some(nodes.nodes[target].id), true).await;
    if !answers_first {
        nodes.update_console_targets();
        let reply = DevReply::Nodes(list_states(nodes));
        nodes.nodes[relay].reply(&reply).await;
    }
    recovery
}

fn list_states(nodes: &DevCluster) -> DevNodesView {
    let view = |node: &DevNode| DevNodeView { id: node.id.into(), state: node.state() };
    DevNodesView { nodes: nodes.nodes.iter().map(view).collect() }
}

/// Returns the index of the node `id`, or the reply that refuses `action` on it.
fn check_action(nodes: &DevCluster, id: u32, action: DevNodeAction) -> Result<usize, DevReply> {
    use DevNodeAction::{Kill, Pause, Restart, Resume};
    use DevNodeState::{Down, Paused, Running};

    let Some(index) = nodes.nodes.iter().position(|node| u32::from(node.id) == id) else {
        return Err(DevReply::NoSuchNode { why: format!("there is no node {id}, only 1 to {}", nodes.nodes.len()) });
    };
    let running = nodes.nodes.iter().filter(|node| node.process.is_running()).count();
    let (state, hint) = match (action, nodes.nodes[index].state()) {
        (Kill | Pause, Running) if running == 1 => {
            ("the last one running, and the console needs one", "restart or resume another node first")
        }
        (Kill, Running | Paused) | (Pause, Running) | (Resume, Paused) | (Restart, Down) => return Ok(index),
        (_, Running) => ("running", "kill or pause it first"),
        (_, Paused) => ("paused", "resume or kill it"),
        (_, Down) => ("down", "restart it"),
    };
    Err(DevReply::Refused { why: format!("node {id} is {state}"), hint: hint.to_owned() })
}

/// Executes a hotkey's command. Returns a timer if the cluster must now recover.
async fn run_key_command(
    nodes: &mut DevCluster,
    wish: DevHotkeyCommand,
    chosen: Option<u16>,
    no_color: bool,
) -> Option<DevClusterRecoveryTimer> {
    let count = nodes.nodes.len();
    if let Some(none) = chosen.filter(|&id| count < usize::from(id)) {
        print_line(&format!("there is no node {none}, only 1 to {count}"));
        return None;
    }
    let led = Some(DevClusterRecoveryTimer { since: Instant::now(), goal: ClusterWaitGoal::Leader });
    match wish {
        DevHotkeyCommand::Kill => {
            fault_chosen_or_top_leader(nodes, chosen, ServerProcess::kill, "killed").await.and(led)
        }
        DevHotkeyCommand::Freeze => {
            let frozen = |node: &&mut DevNode| node.process.is_paused() && chosen.is_none_or(|id| id == node.id);
            if let Some(node) = nodes.nodes.iter_mut().find(frozen) {
                node.process.resume();
                print_line(&format!("node {} resumed", node.id));
                return Some(DevClusterRecoveryTimer { since: Instant::now(), goal: ClusterWaitGoal::Healthy });
            }
            fault_chosen_or_top_leader(nodes, chosen, ServerProcess::pause, "paused").await.and(led)
        }
        DevHotkeyCommand::Restart => start_down_nodes(nodes, chosen),
        DevHotkeyCommand::Status => {
            print_status(nodes, no_color).await;
            None
        }
        DevHotkeyCommand::Quit | DevHotkeyCommand::Help => {
            print_line(KEY_HELP);
            None
        }
    }
}

/// Kills or pauses the chosen node, or the one that leads the most shards. Returns its id if shards
/// lost their leader.
async fn fault_chosen_or_top_leader(
    nodes: &mut DevCluster,
    chosen: Option<u16>,
    harm: impl Fn(&mut ServerProcess),
    harmed: &str,
) -> Option<u16> {
    let report = nodes.collect_report().await;
    let most = report.nodes.iter().filter(|node| 0 < node.leads);
    let most = most.max_by_key(|node| (node.leads, std::cmp::Reverse(node.id)));
    let most = most.and_then(|node| u16::try_from(node.id).ok());
    let Some(id) = chosen.or(most) else {
        print_line("no shard has a leader now; choose a node, such as 2k");
        return None;
    };
    let node = nodes.nodes.iter_mut().find(|node| node.id == id)?;
    if node.process.is_down() {
        print_line(&format!("node {id} is already down: {}", node.describe_outage()));
        return None;
    }
    harm(&mut node.process);
    let led = shards_led_by(&report, id);
    print_line(&format!("node {id} is {harmed}; it led {}", format_shards(&led)));
    (!led.is_empty()).then_some(id)
}

/// Starts what is down: the chosen node, or all.
fn start_down_nodes(nodes: &mut DevCluster, chosen: Option<u16>) -> Option<DevClusterRecoveryTimer> {
    let wanted = |node: &&mut DevNode| node.process.is_down() && chosen.is_none_or(|id| id == node.id);
    let mut some = false;
    for node in nodes.nodes.iter_mut().filter(wanted) {
        some = true;
        match node.start() {
            Ok(()) => print_line(&format!("node {} is restarting", node.id)),
            Err(error) => print_line(&format!("node {} cannot be started: {error}", node.id)),
        }
    }
    if !some {
        print_line("nothing is down");
        return None;
    }
    Some(DevClusterRecoveryTimer { since: Instant::now(), goal: ClusterWaitGoal::Healthy })
}

/// Prints the cluster's status and each node that is down or paused.
async fn print_status(nodes: &DevCluster, no_color: bool) {
    let Ok(report) = survey_until_settled(|| nodes.collect_report().map(Ok::<_, Infallible>)).await;
    let mut text = Vec::new();
    let output = CliCommandResult::Status(report);
    // Writing to a vector does not fail.
    drop(output.write(OutputFormat::Table, TerminalStyle::for_stdout(no_color), &mut text));
    print_line(String::from_utf8_lossy(&text).trim_end());
    for node in nodes.nodes.iter().filter(|node| !node.process.is_running()) {
        print_line(&format!("node {}: {}", node.id, node.describe_outage()));
    }
}

/// Checks whether the cluster has recovered, and reports it. Returns the timer while recovery is still awaited.
async fn poll_recovery(nodes: &DevCluster, watch: Option<DevClusterRecoveryTimer>) -> Option<DevClusterRecoveryTimer> {
    let DevClusterRecoveryTimer { since, goal } = watch?;
    let report = nodes.collect_report().await;
    let took = since.elapsed();
    if report.meets_goal(goal) {
        let what = match goal {
            ClusterWaitGoal::Leader => "every shard has a leader again",
            ClusterWaitGoal::Healthy => "healthy again",
        };
        print_line(&format!("{what}, after {} ms", took.as_millis()));
        return None;
    }
    // A node that is still down or paused is expected; only its effect on the others is news.
    let harmed = nodes.nodes.iter().any(|node| !node.process.is_running());
    if goal == ClusterWaitGoal::Healthy && harmed && report.meets_goal(ClusterWaitGoal::Leader) {
        print_line(&format!("every shard has a leader; not all nodes are up ({} ms)", took.as_millis()));
        return None;
    }
    if RECOVERY_TIMEOUT <= took {
        let missing = report.unmet_conditions(goal).join("; ");
        print_line(&format!("timed out after {} s: {missing}. s shows the status", took.as_secs()));
        return None;
    }
    watch
}

/// Shuts the nodes down gracefully; stragglers are killed on drop.
pub(super) async fn stop_nodes(nodes: &mut DevCluster, signals: &mut DevSignals) {
    nodes.nodes.iter_mut().for_each(|node| node.process.terminate());
    let deadline = Instant::now() + STOP_TIMEOUT;
    loop {
        for node in &mut nodes.nodes {
            node.process.reap();
        }
        if nodes.nodes.iter().all(|node| node.process.is_down()) {
            return;
        }
        tokio::select! {
            _ = signals.child.recv() => {}
            name = signals.shutdown.recv() => {
                print_line(&format!("{name} again: exiting now"));
                return;
            }
            () = sleep_until(deadline) => {
                print_line(&format!("some nodes did not stop within {STOP_TIMEOUT:?}; killing them"));
                return;
            }
        }
    }
}

fn shards_led_by(report: &ClusterReport, id: u16) -> Vec<u32> {
    let led = report.shards.iter().filter(|shard| shard.leader == Some(u32::from(id)));
    led.map(|shard| shard.id).collect()
}

fn format_shards(shards: &[u32]) -> String {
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
    fn assert_keys_parse_to(keys: &[u8], expected: &[(DevHotkeyCommand, Option<u16>)]) {
        let mut reader = KeyPressParser::default();
        let read: Vec<_> = keys.iter().filter_map(|&key| reader.feed(key)).collect();
        assert_eq!(read, expected, "{}", keys.escape_ascii());
    }

    #[test]
    fn dev_console_digit_selects_the_node_for_the_next_key_only() {
        assert_keys_parse_to(b"k", &[(DevHotkeyCommand::Kill, None)]);
        assert_keys_parse_to(b"2k", &[(DevHotkeyCommand::Kill, Some(2))]);
        assert_keys_parse_to(b"2kk", &[(DevHotkeyCommand::Kill, Some(2)), (DevHotkeyCommand::Kill, None)]);
        assert_keys_parse_to(b"12p", &[(DevHotkeyCommand::Freeze, Some(2))]);
        assert_keys_parse_to(b"3 r", &[(DevHotkeyCommand::Restart, None)]);
        assert_keys_parse_to(
            b"RSQ?x",
            &[
                (DevHotkeyCommand::Restart, None),
                (DevHotkeyCommand::Status, None),
                (DevHotkeyCommand::Quit, None),
                (DevHotkeyCommand::Help, None),
                (DevHotkeyCommand::Help, None),
            ],
        );
    }

    #[test]
    fn shard_lists_are_formatted_with_s_prefixes() {
        assert_eq!(format_shards(&[]), "no shard");
        assert_eq!(format_shards(&[1]), "shard s1");
        assert_eq!(format_shards(&[1, 4]), "shards s1, s4");
    }
}
