//! Prints the status of nodes and shards.

use std::collections::BTreeMap;
use std::io::{self, Write};

use steadfast_client::api::cluster::{NodeDetails, NodeState, NodesView, Role};
use steadfast_client::api::health::{
    ClusterHealthVerdict, ClusterReport, NodeSummary, OngoingOperationNotice, ShardSummary,
};
use steadfast_client::api::units::{format_size, format_time_ago};

use super::escape;
use super::style::TerminalStyle;
use super::table::{or_dash, table_fitted_to_width};

pub(super) fn write_cluster_health_line(
    report: &ClusterReport,
    style: TerminalStyle,
    out: &mut dyn Write,
) -> io::Result<()> {
    let colour = match report.verdict {
        ClusterHealthVerdict::Healthy if !report.is_memory_full() => "32",
        ClusterHealthVerdict::Healthy | ClusterHealthVerdict::Degraded | ClusterHealthVerdict::NotFounded => "33",
        ClusterHealthVerdict::Unavailable | ClusterHealthVerdict::Mixed | ClusterHealthVerdict::Unreachable => "31",
    };
    writeln!(out, "{}", style.colorize(colour, &report.headline()))
}

pub(super) fn write_cluster_status(
    report: &ClusterReport,
    style: TerminalStyle,
    out: &mut dyn Write,
) -> io::Result<()> {
    write_cluster_health_line(report, style, out)?;
    for warning in &report.warnings {
        let [what, next] = [&warning.what, &warning.next].map(|it| escape::escape_line(it.as_bytes()));
        writeln!(out, "\n {} {what}\n     fix: {next}", style.colorize("33", "warning:"))?;
    }
    if let Some(hint) = report.hint() {
        writeln!(out, "\n hint: {hint}")?;
    }
    if !report.notices.is_empty() {
        write!(out, "\n{}", format_notices(&report.notices, style))?;
    }
    if !report.nodes.is_empty() {
        writeln!(out, "\n{}", node_table(&report.nodes, style))?;
    }
    if !report.shards.is_empty() {
        writeln!(out, "\n{}", shard_table(&report.shards, style))?;
    }
    if report.auto_shards {
        writeln!(out, "\n the shards split and merge by themselves; `steadfast cluster history` says when and why")?;
    }
    Ok(())
}

/// Formats notices of membership operations, each with its suggested command beside it, or below if that is too wide.
fn format_notices(notices: &[OngoingOperationNotice], style: TerminalStyle) -> String {
    let line = |notice: &OngoingOperationNotice, pad: usize| {
        let does = if notice.undoes { "undo:  " } else { "follow:" };
        format!(" {:pad$}  {does} {}\n", escape::escape_line(notice.what.as_bytes()), notice.next)
    };
    let pad = notices.iter().map(|notice| notice.what.chars().count()).max().unwrap_or(0);
    let wide: Vec<String> = notices.iter().map(|notice| line(notice, pad)).collect();
    let fits = |line: &String| style.width.is_none_or(|width| line.trim_end().chars().count() <= width);
    if wide.iter().all(fits) {
        return wide.concat();
    }
    let narrow = |notice: &OngoingOperationNotice| {
        let what = escape::escape_line(notice.what.as_bytes());
        format!(" {what}\n{}", line(&OngoingOperationNotice { what: String::new(), ..notice.clone() }, 0))
    };
    notices.iter().map(narrow).collect()
}

fn node_table(nodes: &[NodeSummary], style: TerminalStyle) -> String {
    let row = |node: &NodeSummary| {
        vec![
            format!("n{}", node.id),
            node.leads.to_string(),
            or_dash(node.http.clone()),
            node.peer.clone(),
            or_dash(node.version.clone()),
            if node.phase == NodeState::Active {
                node.state.clone()
            } else {
                format!("{}; {}", node_membership_state_label(node.phase, node.leads == 0), node.state)
            },
        ]
    };
    let header = ["NODE", "LEADS", "HTTP", "PEER", "VERSION", "STATE"];
    table_fitted_to_width(&header, nodes.iter().map(row).collect(), &["LEADS"], style)
}

pub(super) fn shard_table(shards: &[ShardSummary], style: TerminalStyle) -> String {
    let header = ["SHARD", "LEADER", "VOTERS UP", "KEYS", "BYTES", "LAST", "TERM", "BEHIND", "SLOTS"];
    let columns = header.len() - usize::from(shards.iter().all(|shard| shard.slots.is_none()));
    let row = |shard: &ShardSummary| {
        let row = [
            format!("s{}", shard.id),
            or_dash(shard.leader.map(|node| format!("n{node}"))),
            format!("{}/{}", shard.voters_up.len(), shard.voters.len()),
            shard.keys.to_string(),
            shard.bytes.to_string(),
            or_dash(shard.last_index.map(|index| index.to_string())),
            shard.term.clone(),
            format_replica_lag(&shard.behind),
            or_dash(shard.slots.map(|(first, last)| format!("{first}-{last}"))),
        ];
        row[..columns].to_vec()
    };
    let numbers = ["VOTERS UP", "KEYS", "BYTES", "LAST", "TERM"];
    table_fitted_to_width(&header[..columns], shards.iter().map(row).collect(), &numbers, style)
}

/// Prints a shard's replicas, one per line, including those whose node is down or did not respond.
pub(super) fn write_shard_replicas(shard: &ShardSummary, style: TerminalStyle, out: &mut dyn Write) -> io::Result<()> {
    let led = match shard.leader {
        Some(node) => format!("led by n{node}"),
        None => "without a leader".to_owned(),
    };
    let up = (shard.voters_up.len(), shard.voters.len());
    writeln!(out, "shard s{}: {led}, term {}, {}/{} voters up", shard.id, shard.term, up.0, up.1)?;
    let number = |index: Option<u64>| or_dash(index.map(|index| index.to_string()));
    let mut rows = BTreeMap::new();
    for voter in &shard.voters {
        let is_up = shard.voters_up.contains(voter);
        let mut row = vec![format!("n{voter}"), if is_up { "did not respond" } else { "down" }.to_owned()];
        row.resize(9, "-".to_owned());
        rows.insert(*voter, row);
    }
    for (node, replica) in &shard.replicas {
        let follows = replica.leader.filter(|leader| leader != node);
        // In Raft, a leader keeps its role until it hears of a later term, even without a majority.
        let is_unconfirmed = replica.role == Role::Leader && shard.leader != Some(*node);
        let row = vec![
            format!("n{node}"),
            if is_unconfirmed { "unconfirmed" } else { role_name(replica.role) }.to_owned(),
            number(shard.behind.get(node).copied()),
            number(replica.applied_index),
            number(replica.last_index),
            replica.keys.to_string(),
            replica.bytes.to_string(),
            replica.term.clone(),
            match (replica.role, replica.confirmed_ms_ago) {
                (Role::Leader, Some(ms)) => format!("a majority confirmed it {ms} ms ago"),
                (Role::Leader, None) => "no majority confirmed it yet".to_owned(),
                _ => or_dash(follows.map(|leader| format!("follows n{leader}"))),
            },
        ];
        rows.insert(*node, row);
    }
    let header = ["NODE", "ROLE", "BEHIND", "APPLIED", "LAST", "KEYS", "BYTES", "TERM", "NOTE"];
    let numbers = ["BEHIND", "APPLIED", "LAST", "KEYS", "BYTES", "TERM"];
    writeln!(out, "\n{}", table_fitted_to_width(&header, rows.into_values().collect(), &numbers, style))
}

fn role_name(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        Role::Halted => "halted",
    }
}

fn format_replica_lag(behind: &BTreeMap<u32, u64>) -> String {
    let late = behind.iter().filter(|(_, entries)| **entries > 0);
    let each: Vec<_> = late.map(|(node, entries)| format!("n{node}: {entries}")).collect();
    if each.is_empty() { "-".to_owned() } else { each.join(", ") }
}

const NODE_LIST_HEADER: [&str; 12] =
    ["NODE", "STATE", "ZONE", "REPLICAS", "LEADS", "LAG", "DATA", "DISK FREE", "VERSION", "HTTP", "PEER", "HEARD"];
const NUMERIC_COLUMNS: [&str; 5] = ["REPLICAS", "LEADS", "LAG", "DATA", "DISK FREE"];

pub(super) fn node_list_table(view: &NodesView, style: TerminalStyle) -> String {
    let rows = view.nodes.iter().map(node_list_row).collect();
    table_fitted_to_width(&NODE_LIST_HEADER, rows, &NUMERIC_COLUMNS, style)
}

fn node_list_row(node: &NodeDetails) -> Vec<String> {
    let number = |number: Option<u64>| or_dash(number.map(|number| number.to_string()));
    let disk = node.disk_free_bytes.zip(node.disk_total_bytes);
    vec![
        format!("n{}", node.view.id),
        match node_membership_state_label(node.view.state, node.leads == Some(0)) {
            phase if node.view.is_heard() && node.view.unready.is_some() => {
                format!("{phase}, not ready")
            }
            phase if node.view.is_heard() => phase.to_owned(),
            "active" => "down".to_owned(),
            phase => format!("{phase}, down"),
        },
        or_dash(node.zone.clone()),
        number(node.replicas),
        number(node.leads),
        number(node.lag_entries),
        or_dash(node.data_bytes.map(format_size)),
        or_dash(disk.map(|(free, total)| format!("{} of {}", format_size(free), format_size(total)))),
        or_dash(node.version.clone()),
        or_dash(node.view.http.clone()),
        node.view.peer.clone(),
        format_last_contact(node),
    ]
}

fn node_membership_state_label(phase: NodeState, leads_nothing: bool) -> &'static str {
    match phase {
        NodeState::Draining if leads_nothing => "drained",
        NodeState::Active => "active",
        NodeState::Joining => "joining",
        NodeState::Draining => "draining",
        NodeState::Leaving => "leaving",
    }
}

/// Formats the last contact with the node, and why it is unreachable now.
fn format_last_contact(node: &NodeDetails) -> String {
    let age = format_time_ago(node.view.heard_ms_ago);
    match &node.view.unreachable {
        Some(unreachable) => format!("{age}; cannot be reached at {}", unreachable.why),
        None => age,
    }
}
