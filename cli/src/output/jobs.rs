//! The table of a cluster's backups, streams and standbys.

use super::style::TerminalStyle;
use super::table::{or_dash, table_fitted_to_width};
use crate::api::jobs::{JobKind, JobView, JobsView};
use crate::api::units::{format_largest_unit, format_ms, format_utc};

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
            job.place.clone(),
            format_largest_unit(job.lag_ms),
            or_dash(job.keep_ms.map(format_ms)),
            format_utc(job.protects_until_ms),
            state,
        ]
    };
    let header = ["JOB", "KIND", "PLACE", "BEHIND", "KEEPS", "PROTECTS UNTIL (UTC)", "STATE"];
    table_fitted_to_width(&header, view.jobs.iter().map(row).collect(), &["JOB", "BEHIND", "KEEPS"], style)
}
