//! What `steadfast bench cache` found, as JSON and as a table for each workload.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde::Serialize;
use steadfast_client::api::units::format_three_digits;

use crate::numbers::{format_with_commas, sanitize_for_terminal};

#[derive(Clone, Debug, Serialize)]
pub(crate) struct CacheLifeReport {
    pub(super) version: &'static str,
    pub(super) limit_bytes: u64,
    pub(super) seed: u64,
    pub(super) tables: Vec<CacheLifeTable>,
}

/// The servers that ran one workload with one policy.
#[derive(Clone, Debug, Serialize)]
pub(super) struct CacheLifeTable {
    pub(super) workload: String,
    pub(super) rows: Vec<CacheLifeRow>,
}

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct CacheLifeRow {
    pub(super) servers: String,
    pub(super) policy: String,
    /// The memory that a peer was given for its data.
    pub(super) data_bytes_max: Option<u64>,
    #[serde(flatten)]
    pub(super) figures: CacheFigures,
    /// The ratios to the first Valkey or Redis of the table.
    pub(super) keys_ratio: Option<f64>,
    pub(super) misses_ratio: Option<f64>,
}

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct CacheFigures {
    pub(super) keys_kept: u64,
    /// Reads, misses and bytes leave out the warm-up. Errors and wrong values include it.
    pub(super) reads: u64,
    pub(super) misses: u64,
    pub(super) stored_bytes: u64,
    /// What the average process wrote to its disk.
    pub(super) disk_written_bytes: u64,
    /// The most resident memory that any one process has had.
    pub(super) peak_memory_bytes: u64,
    pub(super) wrong_values: u64,
    pub(super) errors: BTreeMap<String, CacheErrorCount>,
    /// Why the figures are not what was asked for.
    pub(super) caveat: Option<&'static str>,
}

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct CacheErrorCount {
    pub(super) count: u64,
    pub(super) example: String,
}

fn ratio(part: f64, whole: f64) -> Option<f64> {
    (0.0 < whole).then(|| part / whole)
}

impl CacheFigures {
    fn miss_share(&self) -> Option<f64> {
        ratio(self.misses as f64, self.reads as f64)
    }

    fn errors_count(&self) -> u64 {
        self.errors.values().map(|error| error.count).sum()
    }

    pub(super) fn to_progress_text(&self) -> String {
        let misses = self.miss_share().map(|share| format!(", {:.2} % misses", 100.0 * share));
        format!("{} keys kept{}", format_with_commas(self.keys_kept), misses.unwrap_or_default())
    }
}

impl CacheLifeTable {
    /// Compares each row with the one at `baseline`.
    pub(super) fn new(workload: String, mut rows: Vec<CacheLifeRow>, baseline: Option<usize>) -> Self {
        if let Some(theirs) = baseline.map(|at| rows[at].figures.clone()) {
            for row in &mut rows {
                row.keys_ratio = ratio(row.figures.keys_kept as f64, theirs.keys_kept as f64);
                row.misses_ratio = row.figures.miss_share().zip(theirs.miss_share()).and_then(|(a, b)| ratio(a, b));
            }
        }
        Self { workload, rows }
    }

    fn to_text(&self) -> String {
        let head = ["servers", "policy", "keys kept", "ratio", "misses", "ratio", "peak MiB", "disk/byte", "errors"];
        let mut lines = vec![head.into_iter().chain(["wrong"]).map(|it| Some(it.to_owned())).collect::<Vec<_>>()];
        lines.extend(self.rows.iter().map(CacheLifeRow::cells));
        // A column without a figure is left out.
        let widths = (0..lines[0].len()).filter(|at| lines[1..].iter().any(|line| line[*at].is_some())).map(|at| {
            (at, lines.iter().flat_map(|line| &line[at]).map(|cell| cell.chars().count()).max().unwrap_or_default())
        });
        let mut text = format!("\n{}\n", self.workload);
        for line in &lines {
            for (at, width) in widths.clone() {
                let cell = line[at].as_deref().unwrap_or("-");
                text += &if at < 2 { format!("  {cell:<width$}") } else { format!("  {cell:>width$}") };
            }
            text.push('\n');
        }
        for CacheLifeRow { servers, figures, .. } in &self.rows {
            let errors = figures.errors.values().map(|error| {
                format!(
                    "{} failed like this: {}",
                    format_with_commas(error.count),
                    sanitize_for_terminal(&error.example)
                )
            });
            for note in errors.chain(figures.caveat.map(str::to_owned)) {
                writeln!(text, "  {servers}: {note}").expect("a string takes all");
            }
        }
        text
    }
}

impl CacheLifeRow {
    fn cells(&self) -> Vec<Option<String>> {
        let figures = &self.figures;
        vec![
            Some(self.servers.clone()),
            Some(self.policy.clone()),
            Some(format_with_commas(figures.keys_kept)),
            self.keys_ratio.map(|it| format!("{it:.3}")),
            figures.miss_share().map(|share| format!("{:.2} %", 100.0 * share)),
            self.misses_ratio.map(|it| format!("{it:.3}")),
            Some(format_with_commas(figures.peak_memory_bytes.div_ceil(1 << 20))),
            ratio(figures.disk_written_bytes as f64, figures.stored_bytes as f64).map(|it| format!("{it:.2}")),
            Some(format_with_commas(figures.errors_count())),
            (0 < figures.reads + figures.wrong_values).then(|| format_with_commas(figures.wrong_values)),
        ]
    }
}

impl CacheLifeReport {
    /// Counts errors, wrong values, and figures that are not what was asked for.
    pub(crate) fn failed_count(&self) -> u64 {
        let figures = self.tables.iter().flat_map(|table| &table.rows).map(|row| &row.figures);
        figures.map(|it| it.errors_count() + it.wrong_values + u64::from(it.caveat.is_some())).sum()
    }

    pub(crate) fn to_text(&self) -> String {
        let limit_mib = format_three_digits(self.limit_bytes as f64 / f64::from(1 << 20));
        let head = format!("a limit of {limit_mib} MiB; memory and disk per node; ratios to Valkey or Redis\n");
        self.tables.iter().fold(head, |text, table| text + &table.to_text())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(servers: &str, keys_kept: u64, reads: u64, misses: u64) -> CacheLifeRow {
        let figures = CacheFigures { keys_kept, reads, misses, peak_memory_bytes: 400 << 20, ..Default::default() };
        CacheLifeRow { servers: servers.to_owned(), policy: "lfu".to_owned(), figures, ..Default::default() }
    }

    #[test]
    fn a_table_has_ratios_and_shows_every_failure() {
        let mut ours = row("steadfast", 1_500, 100, 60);
        ours.figures.wrong_values = 1;
        ours.figures.errors.insert("OOM".to_owned(), CacheErrorCount { count: 2, example: "OOM full".to_owned() });
        let table = CacheLifeTable::new("cluster4".to_owned(), vec![ours, row("valkey", 2_000, 100, 50)], Some(1));
        let expected = "
cluster4
  servers    policy  keys kept  ratio   misses  ratio  peak MiB  errors  wrong
  steadfast  lfu         1,500  0.750  60.00 %  1.200       400       2      1
  valkey     lfu         2,000  1.000  50.00 %  1.000       400       0      0
  steadfast: 2 failed like this: OOM full
";
        assert_eq!(table.to_text(), expected);
        assert_eq!(CacheLifeReport { version: "", limit_bytes: 1, seed: 1, tables: vec![table] }.failed_count(), 3);
    }

    #[test]
    fn nothing_is_divided_by_zero() {
        let table = CacheLifeTable::new(String::new(), vec![row("valkey", 0, 0, 0)], Some(0));
        assert_eq!((table.rows[0].keys_ratio, table.rows[0].misses_ratio), (None, None));
        assert!(!table.to_text().contains("misses"));
    }
}
