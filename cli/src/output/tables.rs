//! Tables of nodes and shards that fit the terminal's width.

use std::collections::BTreeMap;
use std::io::{self, Write};

use comfy_table::{CellAlignment, ContentArrangement, Table, presets};

use super::style::Style;
use super::topology::age;
use super::visible;
use crate::api::cluster::{NodeDetails, NodeState, NodesView, Role};
use crate::client::kv::Read;
use crate::command::cluster::report::{Node, Notice, Report, Shard, Verdict};

/// Fewest columns of a table: the first two and the last.
const COLUMNS_MIN: usize = 3;

/// Prints the verdict in one line.
pub(super) fn headline(report: &Report, style: Style, out: &mut dyn Write) -> io::Result<()> {
    let colour = match report.verdict {
        Verdict::Healthy if !report.is_memory_full() => "32",
        Verdict::Healthy | Verdict::Degraded | Verdict::NotFounded => "33",
        Verdict::Unavailable | Verdict::Mixed | Verdict::Unreachable => "31",
    };
    writeln!(out, "{}", style.paint(colour, &report.headline()))
}

/// Prints the verdict, the nodes and the shards.
pub(super) fn status(report: &Report, style: Style, out: &mut dyn Write) -> io::Result<()> {
    headline(report, style, out)?;
    for warning in &report.warnings {
        let [what, next] = [&warning.what, &warning.next].map(|it| visible::line(it.as_bytes()));
        writeln!(out, "\n {} {what}\n     fix: {next}", style.paint("33", "warning:"))?;
    }
    if !report.notices.is_empty() {
        write!(out, "\n{}", notices(&report.notices, style))?;
    }
    if !report.nodes.is_empty() {
        writeln!(out, "\n{}", nodes(&report.nodes, style))?;
    }
    if !report.shards.is_empty() {
        writeln!(out, "\n{}", shards(&report.shards, style))?;
    }
    Ok(())
}

/// Returns the notices, each with its suggested command beside it, or below if that is too wide.
fn notices(notices: &[Notice], style: Style) -> String {
    let line = |notice: &Notice, pad: usize| {
        let does = if notice.undoes { "undo:  " } else { "follow:" };
        format!(" {:pad$}  {does} {}\n", visible::line(notice.what.as_bytes()), notice.next)
    };
    let pad = notices.iter().map(|notice| notice.what.chars().count()).max().unwrap_or(0);
    let wide: Vec<String> = notices.iter().map(|notice| line(notice, pad)).collect();
    let fits =
        |line: &String| style.width.is_none_or(|width| line.trim_end().chars().count() <= width);
    if wide.iter().all(fits) {
        return wide.concat();
    }
    let narrow = |notice: &Notice| {
        let what = visible::line(notice.what.as_bytes());
        format!(" {what}\n{}", line(&Notice { what: String::new(), ..notice.clone() }, 0))
    };
    notices.iter().map(narrow).collect()
}

fn nodes(nodes: &[Node], style: Style) -> String {
    let row = |node: &Node| {
        vec![
            format!("n{}", node.id),
            node.leads.to_string(),
            or_dash(node.http.clone()),
            node.peer.clone(),
            or_dash(node.version.clone()),
            if node.phase == NodeState::Active {
                node.state.clone()
            } else {
                format!("{}; {}", phase_name(node.phase, node.leads == 0), node.state)
            },
        ]
    };
    let header = ["NODE", "LEADS", "HTTP", "PEER", "VERSION", "STATE"];
    fitted(&header, nodes.iter().map(row).collect(), &["LEADS"], style)
}

/// Returns the shards, a line each.
pub(super) fn shards(shards: &[Shard], style: Style) -> String {
    let row = |shard: &Shard| {
        vec![
            format!("s{}", shard.id),
            or_dash(shard.leader.map(|node| format!("n{node}"))),
            format!("{}/{}", shard.voters_up.len(), shard.voters.len()),
            shard.keys.to_string(),
            shard.bytes.to_string(),
            or_dash(shard.last_index.map(|index| index.to_string())),
            shard.term.clone(),
            behind(&shard.behind),
        ]
    };
    let header = ["SHARD", "LEADER", "VOTERS UP", "KEYS", "BYTES", "LAST", "TERM", "BEHIND"];
    let numbers = ["VOTERS UP", "KEYS", "BYTES", "LAST", "TERM"];
    fitted(&header, shards.iter().map(row).collect(), &numbers, style)
}

/// Prints the replicas of one shard, a line each, and who should have one and is down, or did not answer.
pub(super) fn shard(shard: &Shard, style: Style, out: &mut dyn Write) -> io::Result<()> {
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
        let mut row =
            vec![format!("n{voter}"), if is_up { "did not respond" } else { "down" }.to_owned()];
        row.resize(9, "-".to_owned());
        rows.insert(*voter, row);
    }
    for (node, replica) in &shard.replicas {
        let follows = replica.leader.filter(|leader| leader != node);
        let row = vec![
            format!("n{node}"),
            role(replica.role).to_owned(),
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
    let header = ["NODE", "ROLE", "BEHIND", "APPLIED", "LAST", "KEYS", "BYTES", "TERM", "WORD"];
    let numbers = ["BEHIND", "APPLIED", "LAST", "KEYS", "BYTES", "TERM"];
    writeln!(out, "\n{}", fitted(&header, rows.into_values().collect(), &numbers, style))
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        Role::Halted => "halted",
    }
}

/// Says which replicas have entries to catch up with.
fn behind(behind: &BTreeMap<u32, u64>) -> String {
    let late = behind.iter().filter(|(_, entries)| **entries > 0);
    let each: Vec<_> = late.map(|(node, entries)| format!("n{node}: {entries}")).collect();
    if each.is_empty() { "-".to_owned() } else { each.join(", ") }
}

/// Returns a table that fits the terminal.
///
/// The last column holds the status and is kept. Others are dropped from the right until the table
/// fits; failing that, cells wrap.
pub(super) fn fitted(
    header: &[&str],
    rows: Vec<Vec<String>>,
    numbers: &[&str],
    style: Style,
) -> String {
    let mut header = header.to_vec();
    let mut rows = rows;
    rows.iter_mut().flatten().for_each(|cell| *cell = visible::line(cell.as_bytes()));
    loop {
        let mut table = Table::new();
        table.load_style(presets::NOTHING).set_header(&header).add_rows(&rows);
        for (column, name) in table.column_iter_mut().zip(&header) {
            if numbers.contains(name) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        let text = table.trim_fmt();
        let Some(width) = style.width else { return text };
        if text.lines().all(|line| line.chars().count() <= width) {
            return text;
        }
        if header.len() <= COLUMNS_MIN {
            table.set_content_arrangement(ContentArrangement::Dynamic);
            table.set_width(u16::try_from(width).unwrap_or(u16::MAX));
            return table.trim_fmt();
        }
        let gone = header.len() - 2;
        header.remove(gone);
        for row in &mut rows {
            row.remove(gone);
        }
    }
}

/// Returns where an answer comes from, a line each.
pub(super) fn meta(read: &Read) -> Table {
    let facts = &read.facts;
    let mut rows = vec![];
    if let Some(found) = &read.found {
        rows.push(("etag", found.etag.clone()));
        rows.push(("revision", found.revision.to_string()));
        rows.push(("bytes", found.value.len().to_string()));
        rows.push((
            "expires in",
            found.expires_in_ms.map_or("never".into(), |ms| format!("{ms} ms")),
        ));
    }
    rows.push(("shard", facts.shard.to_string()));
    rows.push(("answered by", format!("n{}", facts.node)));
    rows.push(("leader", or_dash(facts.leader.map(|node| format!("n{node}")))));
    rows.push(("term", facts.term.clone()));
    rows.push(("applied", facts.applied.to_string()));
    rows.push(("log time", facts.log_time_ms.to_string()));
    rows.push(("consistency", facts.consistency.clone()));
    if let Some(ms) = facts.staleness_ms {
        rows.push(("at most", format!("{ms} ms old")));
    }
    rows.push(("map epoch", facts.map_epoch.to_string()));
    plain(rows.into_iter().map(|(name, value)| [name.to_owned(), value]).collect())
}

/// Returns a table without borders and header.
fn plain(rows: Vec<[String; 2]>) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).add_rows(rows);
    table
}

pub(super) fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_owned())
}

/// Returns ids, for a script to walk through.
pub(super) fn ids(ids: impl Iterator<Item = u32>) -> Vec<u8> {
    ids.map(|id| id.to_string()).collect::<Vec<_>>().join(" ").into_bytes()
}

const HEADER: [&str; 12] = [
    "NODE",
    "STATE",
    "ZONE",
    "REPLICAS",
    "LEADS",
    "LAG",
    "DATA",
    "DISK FREE",
    "VERSION",
    "HTTP",
    "PEER",
    "HEARD",
];
const NUMBERS: [&str; 5] = ["REPLICAS", "LEADS", "LAG", "DATA", "DISK FREE"];

/// Returns the nodes, a line each.
pub(super) fn node_list(view: &NodesView, style: Style) -> String {
    let rows = view.nodes.iter().map(node_row).collect();
    fitted(&HEADER, rows, &NUMBERS, style)
}

fn node_row(node: &NodeDetails) -> Vec<String> {
    let number = |number: Option<u64>| or_dash(number.map(|number| number.to_string()));
    let disk = node.disk_free_bytes.zip(node.disk_total_bytes);
    vec![
        format!("n{}", node.view.id),
        match phase_name(node.view.state, node.leads == Some(0)) {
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
        or_dash(node.data_bytes.map(size)),
        or_dash(disk.map(|(free, total)| format!("{} of {}", size(free), size(total)))),
        or_dash(node.version.clone()),
        or_dash(node.view.http.clone()),
        node.view.peer.clone(),
        heard(node),
    ]
}

/// Returns the name of a membership phase.
pub(super) fn phase_name(phase: NodeState, leads_nothing: bool) -> &'static str {
    match phase {
        NodeState::Draining if leads_nothing => "drained",
        NodeState::Active => "active",
        NodeState::Joining => "joining",
        NodeState::Draining => "draining",
        NodeState::Leaving => "leaving",
    }
}

/// Says when the node was heard of, and why it cannot be reached now.
fn heard(node: &NodeDetails) -> String {
    let age = age(node.view.heard_ms_ago);
    match &node.view.unreachable {
        Some(unreachable) => format!("{age}; cannot be reached at {}", unreachable.why),
        None => age,
    }
}

/// Returns a size to three digits, in the units that settings have.
pub(crate) fn size(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let (mut unit, mut scale) = (0, 1);
    while unit + 1 < UNITS.len() && 1_000 <= bytes / scale {
        unit += 1;
        scale *= 1_024;
    }
    let (whole, tenths) = (bytes / scale, bytes % scale * 10 / scale);
    let small = 0 < unit && whole < 100;
    let digits = if small { format!("{whole}.{tenths}") } else { whole.to_string() };
    format!("{digits}{}", UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_three_digits_at_most() {
        for (bytes, text) in [
            (0, "0B"),
            (999, "999B"),
            (1_000, "0.9KiB"),
            (1_536, "1.5KiB"),
            (123_456_789, "117MiB"),
            (85_899_345_920, "80.0GiB"),
            (u64::MAX, "16777215TiB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }
}
