//! The jobs that keep a copy of the cluster elsewhere: backups, change streams and standbys (decision 50).

use std::collections::BTreeMap;

use steadfast_codec::layout;
use steadfast_codec::types::LogTime;

pub const JOBS_MAX: usize = 64;
pub const PLACE_BYTES_MAX: usize = 512;
/// How many of its last backups a job remembers: a month of daily ones.
pub const RUNS_MAX: usize = 32;
/// The nights and weekends of three weeks.
const PAUSES_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind {
    Backup,
    Stream,
    Standby,
}

/// A job, as its command line describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    pub kind: JobKind,
    pub place: String,
    /// For how long the job keeps its files. `None`: it removes none.
    pub keep_ms: Option<u64>,
    /// Whether it names its files by their instants, so that another job's retention can meet them.
    pub is_archived: bool,
}

/// Says that a job has stored a backup or a mark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobReport {
    pub job: Job,
    /// The instant in the name of the file.
    pub taken_at: LogTime,
    /// The instant of its data, which in a copy of a standby is earlier.
    pub protects_until: LogTime,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobRecord {
    pub job: Job,
    pub protects_until: LogTime,
    /// The instants of the job's last backups, or of its last mark or report of a copy, ascending.
    pub runs: Vec<LogTime>,
    /// The last unusually long times between two backups, such as nights and weekends, of which `runs` has too few.
    pub pauses_ms: Vec<u64>,
}

/// The jobs by their ids, which are the versions of the cluster map that added them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobTable(BTreeMap<u64, JobRecord>);

layout!(enum JobKind, "kind of job" { 1 => Backup, 2 => Stream, 3 => Standby });
layout!(struct Job { kind, place, keep_ms, is_archived });
layout!(struct JobReport { job, taken_at, protects_until });
layout!(struct JobRecord { job, protects_until, runs, pauses_ms });
layout!(struct JobTable { 0 });

impl JobKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Stream => "stream",
            Self::Standby => "standby",
        }
    }
}

impl Job {
    /// Backups with different retentions may share a place. A place has only one stream.
    fn is_same(&self, other: &Self) -> bool {
        (self.kind, &self.place) == (other.kind, &other.place) && (self.kind != JobKind::Backup || self == other)
    }
}

impl JobTable {
    pub fn by_id(&self) -> &BTreeMap<u64, JobRecord> {
        &self.0
    }

    pub fn find(&self, job: &Job) -> Option<(u64, &JobRecord)> {
        self.0.iter().find(|(_, it)| it.job.is_same(job)).map(|(id, it)| (*id, it))
    }

    /// Returns the job that gives way in a full table: the least used of the backups without a retention, which are
    /// mostly taken by hand.
    fn most_dispensable(&self) -> Option<u64> {
        let by_hand = self.0.iter().filter(|(_, it)| it.job.kind == JobKind::Backup && it.job.keep_ms.is_none());
        by_hand.min_by_key(|(_, it)| (it.job.is_archived, it.runs.len(), it.protects_until)).map(|(id, _)| *id)
    }

    pub(crate) fn is_changed_by(&self, report: &JobReport) -> bool {
        match self.find(&report.job) {
            Some((_, known)) => known.runs.last() < Some(&report.taken_at),
            None => self.0.len() < JOBS_MAX || self.most_dispensable().is_some(),
        }
    }

    /// Applies a report that changes the table. A new job gets `new_id`.
    pub fn record(&mut self, report: &JobReport, new_id: u64) {
        let known = self.find(&report.job).map(|(id, _)| id);
        if known.is_none()
            && JOBS_MAX <= self.0.len()
            && let Some(id) = self.most_dispensable()
        {
            self.0.remove(&id);
        }
        let (mut runs, mut pauses_ms) =
            known.and_then(|id| self.0.remove(&id)).map(|it| (it.runs, it.pauses_ms)).unwrap_or_default();
        if let [.., before, last] = runs[..] {
            let gap_ms = report.taken_at.0.saturating_sub(last.0);
            pauses_ms.extend((last.0.saturating_sub(before.0) < gap_ms / 2).then_some(gap_ms));
            pauses_ms.drain(..pauses_ms.len().saturating_sub(PAUSES_MAX));
        }
        runs.push(report.taken_at);
        let kept = if report.job.kind == JobKind::Backup { RUNS_MAX } else { 1 };
        runs.drain(..runs.len().saturating_sub(kept));
        let record = JobRecord { job: report.job.clone(), protects_until: report.protects_until, runs, pauses_ms };
        self.0.insert(known.unwrap_or(new_id), record);
    }

    pub(crate) fn retire(&mut self, id: u64) {
        self.0.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(kind: JobKind, place: &str, keep_ms: Option<u64>, at_ms: u64) -> JobReport {
        let job = Job { kind, place: place.to_owned(), keep_ms, is_archived: place == "/archive" };
        JobReport { job, taken_at: LogTime(at_ms), protects_until: LogTime(at_ms) }
    }

    #[test]
    fn another_retention_makes_another_backup_job_but_not_another_stream() {
        let mut table = JobTable::default();
        for (at_ms, kind) in (1..).zip([JobKind::Backup, JobKind::Backup, JobKind::Stream, JobKind::Stream]) {
            let report = report(kind, "/backups", Some(at_ms), at_ms);
            assert!(table.is_changed_by(&report));
            table.record(&report, at_ms);
            assert!(!table.is_changed_by(&report), "a repeat changes nothing");
        }
        let found = Vec::from_iter(table.by_id().iter().map(|(id, it)| (*id, it.job.keep_ms)));
        assert_eq!(found, [(1, Some(1)), (2, Some(2)), (3, Some(4))]);
    }

    #[test]
    fn backups_by_hand_displace_only_each_other() {
        let mut table = JobTable::default();
        table.record(&report(JobKind::Stream, "/stream", None, 1), 1);
        table.record(&report(JobKind::Backup, "/kept", Some(9), 2), 2);
        table.record(&report(JobKind::Backup, "/archive", None, 1), 0);
        (3..99).for_each(|at_ms| table.record(&report(JobKind::Backup, "/hourly", None, at_ms), 3));
        (100..300).for_each(|at_ms| table.record(&report(JobKind::Backup, &at_ms.to_string(), None, at_ms), at_ms));
        assert_eq!(Vec::from_iter(table.by_id().keys().copied().take(5)), [0, 1, 2, 3, 240]);
        assert_eq!((table.by_id().len(), table.by_id()[&3].runs.len()), (JOBS_MAX, RUNS_MAX));
    }
}
