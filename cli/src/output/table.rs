//! Tables that fit the terminal's width.

use comfy_table::{CellAlignment, ContentArrangement, Table, presets};
use steadfast_client::kv::Read;

use super::escape;
use super::style::TerminalStyle;

/// Fewest columns of a table: the first two and the last.
const COLUMNS_MIN: usize = 3;

/// Returns a table that fits the terminal.
///
/// The last column holds the status and is kept. Others are dropped from the right until the table
/// fits; failing that, cells wrap.
pub(super) fn table_fitted_to_width(
    header: &[&str],
    mut rows: Vec<Vec<String>>,
    numbers: &[&str],
    style: TerminalStyle,
) -> String {
    let mut header = header.to_vec();
    rows.iter_mut().flatten().for_each(|cell| *cell = escape::escape_line(cell.as_bytes()));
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

pub(super) fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_owned())
}

/// Formats ids for a script to iterate over.
pub(super) fn ids_to_space_separated_bytes(ids: impl Iterator<Item = u32>) -> Vec<u8> {
    ids.map(|id| id.to_string()).collect::<Vec<_>>().join(" ").into_bytes()
}

pub(super) fn key_metadata_table(read: &Read) -> Table {
    let facts = &read.facts;
    let mut rows = vec![];
    if let Some(found) = &read.found {
        rows.push(("etag", found.etag.clone()));
        rows.push(("revision", found.revision.to_string()));
        rows.push(("bytes", found.value.len().to_string()));
        rows.push(("expires in", found.expires_in_ms.map_or("never".into(), |ms| format!("{ms} ms"))));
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
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.add_rows(rows.into_iter().map(|(name, value)| [name.to_owned(), value]));
    table
}
