//! The table of a cluster's backups, streams and standbys.

use steadfast_client::api::jobs::{JobKind, JobView, JobsView};
use steadfast_client::api::units::{format_largest_unit, format_ms, format_utc};

use super::style::TerminalStyle;
use super::table::{or_dash, table_fitted_to_width};

/// What all but the place and the instant take.
const OTHER_COLUMNS_WIDTH: usize = 52;
const PLACE_WIDTH_MIN: usize = 16;
const DAY_MS: u64 = 86_400_000;

/// Leaves out the middle of a text that is too wide.
fn shorten(text: &str, width: usize) -> String {
    let letters = Vec::from_iter(text.chars());
    if letters.len() <= width {
        return text.to_owned();
    }
    let (head, tail) = (&letters[..width / 2 - 1], &letters[letters.len() - (width / 2 - 2)..]);
    format!("{}...{}", String::from_iter(head), String::from_iter(tail))
}

fn format_retention(ms: u64) -> String {
    if ms.is_multiple_of(DAY_MS) { format_largest_unit(ms) } else { format_ms(ms) }
}

pub(super) fn job_table(view: &JobsView, style: TerminalStyle) -> String {
    if view.jobs.is_empty() {
        return "the cluster knows no backup, stream or standby".to_owned();
    }
    let row = |job: &JobView| {
        let state = match job.interval_ms {
            _ if job.overdue => "OVERDUE".to_owned(),
            Some(ms) => format!("ok, every {}", format_largest_unit(ms)),
            None if job.kind == JobKind::Backup => "no schedule yet".to_owned(),
            None => "ok".to_owned(),
        };
        vec![
            job.id.to_string(),
            job.kind.to_string(),
            shorten(
                &job.place,
                style.width.map_or(usize::MAX, |it| it.saturating_sub(OTHER_COLUMNS_WIDTH).max(PLACE_WIDTH_MIN)),
            ),
            format_largest_unit(job.lag_ms),
            or_dash(job.keep_ms.map(format_retention)),
            format_utc(job.protects_until_ms),
            state,
        ]
    };
    let header = ["JOB", "KIND", "PLACE", "BEHIND", "KEEPS", "PROTECTS UNTIL (UTC)", "STATE"];
    table_fitted_to_width(&header, view.jobs.iter().map(row).collect(), &["JOB", "BEHIND", "KEEPS"], style)
}
