//! The jobs that keep a copy of the cluster elsewhere: backups, change streams and standbys.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::cluster::Warning;
use super::units::format_utc;

/// Lists the jobs, and takes their reports.
pub const PATH: &str = "/v1/jobs";

/// What a job makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobKind {
    /// Whole backups.
    Backup,
    /// The files of a change stream.
    Stream,
    /// A standby cluster.
    Standby,
}

/// Says that a job has stored a backup or a mark.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JobReportRequest {
    /// What the job makes.
    pub kind: JobKind,
    /// Where it puts that: a directory, a folder in S3, or a cluster.
    #[schemars(length(max = 512))]
    pub place: String,
    /// For how long it keeps its files, in milliseconds. Null if it removes none.
    pub keep_ms: Option<u64>,
    /// Whether it names its files by their instants, as `--to` does.
    #[serde(default)]
    pub archived: bool,
    /// The instant of the backup or mark, in Unix milliseconds.
    pub taken_at_ms: u64,
    /// Whether a stream or standby only says that it is still copying its next mark. The instant is that of its last, or 0.
    #[serde(default)]
    pub copying: bool,
}

/// The response to `GET /v1/jobs`, and to changes of jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct JobsView {
    /// The jobs, by ascending id.
    pub jobs: Vec<JobView>,
}

/// A job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct JobView {
    /// Its id.
    pub id: u64,
    /// What it makes.
    pub kind: JobKind,
    /// Where it puts that: a directory, a folder in S3, or a cluster.
    pub place: String,
    /// For how long it keeps its files, in milliseconds. Null if it removes none.
    pub keep_ms: Option<u64>,
    /// Whether it names its files by their instants, as `--to` does.
    pub archived: bool,
    /// The instant up to which its copy has all writes, in Unix milliseconds.
    pub protects_until_ms: u64,
    /// How long ago that was, in milliseconds.
    pub lag_ms: u64,
    /// The instants of its last 32 backups, or of its last mark or report of a copy, ascending, in Unix milliseconds.
    pub runs_ms: Vec<u64>,
    /// The time between two backups, in milliseconds, once they have shown a schedule.
    pub interval_ms: Option<u64>,
    /// Whether it has missed two scheduled backups, or a minute of marks.
    pub overdue: bool,
}

impl fmt::Display for JobKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Backup => "backup",
            Self::Stream => "stream",
            Self::Standby => "standby",
        })
    }
}

impl JobsView {
    /// Returns the one warning of all overdue jobs, if there are any.
    pub fn warning(&self) -> Option<Warning> {
        let overdue: Vec<_> = self.jobs.iter().filter(|job| job.overdue).collect();
        let describe = |JobView { id, kind, place, protects_until_ms, .. }: &JobView| {
            format!(
                "job {id}, the {kind} at {place}, is overdue, and lacks all writes since {} UTC",
                format_utc(*protects_until_ms)
            )
        };
        let id = overdue.first()?.id;
        Some(Warning {
            code: Warning::JOB_OVERDUE.to_owned(),
            nodes: Vec::new(),
            what: Vec::from_iter(overdue.into_iter().map(describe)).join("; "),
            next: format!(
                "read the job's log, and start it again; if it is no longer wanted: `steadfast job retire {id}`"
            ),
        })
    }
}
