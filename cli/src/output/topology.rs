//! Who leads and who follows: a row for each node, a column for each shard.
//!
//! ```text
//!         s0  s1  s2  s3
//!   n1    *   o   o   *     now
//!   n2    o   *   o   o     now
//!   n3    ?   ?   ?   ?     4 s ago
//! ```
//!
//! Shards that do not fit the terminal's width continue in a block below.

use std::io::{self, Write};

use steadfast_client::api::cluster::Role;
use steadfast_client::api::health::{ClusterReport, NodeSummary, ShardSummary};
use steadfast_client::api::units::format_time_ago;

use super::cluster::write_cluster_health_line;
use super::style::TerminalStyle;

const WIDTH_DEFAULT: usize = 80;
/// The width of the column with the age of each node's report.
const AGE_WIDTH: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplicaRoleTableCell {
    /// The replica leads, confirmed by a majority just now.
    Leader,
    /// The replica claims to lead, without a recent quorum confirmation.
    Unconfirmed,
    Follower,
    Candidate,
    Learner,
    Halted,
    /// The node is a voter of the shard, and is down.
    Down,
    /// The node is a voter and is up, but its role was not reported.
    Unknown,
    Absent,
}

const LEGEND_ORDER: [ReplicaRoleTableCell; 8] = [
    ReplicaRoleTableCell::Leader,
    ReplicaRoleTableCell::Follower,
    ReplicaRoleTableCell::Learner,
    ReplicaRoleTableCell::Candidate,
    ReplicaRoleTableCell::Unconfirmed,
    ReplicaRoleTableCell::Halted,
    ReplicaRoleTableCell::Down,
    ReplicaRoleTableCell::Unknown,
];

impl ReplicaRoleTableCell {
    fn for_replica(node: &NodeSummary, shard: &ShardSummary) -> Self {
        let Some(replica) = shard.replicas.get(&node.id) else {
            return match shard.voters.contains(&node.id) {
                true if node.up => Self::Unknown,
                true => Self::Down,
                false => Self::Absent,
            };
        };
        match replica.role {
            Role::Leader if shard.leader == Some(node.id) => Self::Leader,
            Role::Leader => Self::Unconfirmed,
            Role::Follower => Self::Follower,
            Role::Candidate => Self::Candidate,
            Role::Learner => Self::Learner,
            Role::Halted => Self::Halted,
        }
    }

    fn symbol(self, unicode: bool) -> char {
        let (pretty, plain) = match self {
            Self::Leader => ('\u{25cf}', '*'),
            Self::Unconfirmed => ('!', '!'),
            Self::Follower => ('\u{25cb}', 'o'),
            Self::Candidate => ('c', 'c'),
            Self::Learner => ('\u{25cc}', 'l'),
            Self::Halted => ('\u{2717}', 'x'),
            Self::Down => ('?', '?'),
            Self::Unknown => ('~', '~'),
            Self::Absent => (' ', ' '),
        };
        if unicode { pretty } else { plain }
    }

    fn legend_label(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Unconfirmed => "leads, unconfirmed",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
            Self::Halted => "halted",
            Self::Down => "down",
            Self::Unknown => "did not respond",
            Self::Absent => "no replica",
        }
    }
}

pub(super) fn write_topology(report: &ClusterReport, style: TerminalStyle, out: &mut dyn Write) -> io::Result<()> {
    write_cluster_health_line(report, style, out)?;
    if report.shards.is_empty() {
        return Ok(());
    }
    let name_width = report.nodes.iter().map(|node| format!("n{}", node.id).len()).max();
    let name_width = name_width.unwrap_or(0);
    let cell = report.shards.iter().map(|shard| format!("s{}", shard.id).len()).max();
    let cell = cell.unwrap_or(0) + 1;
    let taken = 1 + name_width + 1 + AGE_WIDTH;
    let width = style.width.unwrap_or(WIDTH_DEFAULT);
    let beside = (width.saturating_sub(taken) / cell).max(1);
    for shards in report.shards.chunks(beside) {
        let ids = shards.iter().map(|shard| format!("{:<cell$}", format!("s{}", shard.id)));
        write_trimmed_line(out, &format!(" {:name_width$} {}", "", ids.collect::<String>()))?;
        for node in &report.nodes {
            let marks = shards
                .iter()
                .map(|shard| format_role_symbol_cell(ReplicaRoleTableCell::for_replica(node, shard), cell, style));
            let marks = marks.collect::<String>();
            let name = format!("n{}", node.id);
            write_trimmed_line(out, &format!(" {name:<name_width$} {marks}{}", format_time_ago(node.age_ms)))?;
        }
    }
    write_legend(report, width, style, out)
}

/// Prints the legend of the symbols that were drawn.
fn write_legend(report: &ClusterReport, width: usize, style: TerminalStyle, out: &mut dyn Write) -> io::Result<()> {
    let drawn = |mark: &ReplicaRoleTableCell| {
        report
            .shards
            .iter()
            .any(|shard| report.nodes.iter().any(|n| ReplicaRoleTableCell::for_replica(n, shard) == *mark))
    };
    let mut text = String::new();
    writeln!(out)?;
    for mark in LEGEND_ORDER.into_iter().filter(drawn) {
        let next = format!(" {} {} ", mark.symbol(style.unicode), mark.legend_label());
        if width < text.chars().count() + next.chars().count() {
            write_trimmed_line(out, &std::mem::take(&mut text))?;
        }
        text.push_str(&next);
    }
    write_trimmed_line(out, &text)
}

/// Prints a line without the blanks at its end, after a blank line if it is a header.
fn write_trimmed_line(out: &mut dyn Write, text: &str) -> io::Result<()> {
    let before = if text.trim_start().starts_with('s') { "\n" } else { "" };
    writeln!(out, "{before}{}", text.trim_end())
}

fn format_role_symbol_cell(mark: ReplicaRoleTableCell, cell: usize, style: TerminalStyle) -> String {
    let sign = mark.symbol(style.unicode).to_string();
    let blanks = " ".repeat(cell - 1);
    let colour = match mark {
        ReplicaRoleTableCell::Leader => "1",
        ReplicaRoleTableCell::Unconfirmed
        | ReplicaRoleTableCell::Halted
        | ReplicaRoleTableCell::Down
        | ReplicaRoleTableCell::Unknown => "31",
        ReplicaRoleTableCell::Follower
        | ReplicaRoleTableCell::Candidate
        | ReplicaRoleTableCell::Learner
        | ReplicaRoleTableCell::Absent => "",
    };
    format!("{}{blanks}", style.colorize(colour, &sign))
}
