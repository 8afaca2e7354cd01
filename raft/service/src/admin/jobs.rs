//! The cluster's backups, streams and standbys, and whether they keep up (decision 50).

use futures_util::future::BoxFuture;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use steadfast_codec::types::LogTime;
use steadfast_raft::node::api::RequestError;
use steadfast_state::entry::jobs::{Job, JobKind, JobRecord, JobReport};
use steadfast_state::entry::meta::MetaCommand;
use tokio::time::Instant;

use super::AdminHandle;

/// No job is overdue sooner: a stream sets a mark at least every 30 s, and reports every 15 s.
const LAG_MS_MIN: u64 = 60_000;
/// A stream that is still copying may be this far behind. It may yet catch up, but its copy is then too old to rely on.
const COPYING_LAG_MS_MAX: u64 = 600_000;
/// Backups that follow each other more quickly come from a loop, not from a schedule.
const INTERVAL_MS_MIN: u64 = 50_000;
/// A retention is seldom typed by hand.
const INTERVAL_MS_MIN_WITH_RETENTION: u64 = 10_000;
/// Until it has shown its schedule, a backup with a retention may take half of that, and at least this.
const UNSCHEDULED_LAG_MS_MIN: u64 = 25 * 3_600_000;
/// Two intervals are alike if they differ by less than this part.
const LIKENESS_DIVISOR: u64 = 8;
/// No clock of a cluster is that far ahead. A later instant would hide all of the job's next ones.
const AHEAD_MS_MAX: u64 = 3_600_000;

#[derive(Clone, Debug)]
pub struct JobStatus {
    pub id: u64,
    pub record: JobRecord,
    /// The time between two scheduled backups. `None`: the job is of another kind, or has shown no schedule.
    pub interval_ms: Option<u64>,
    pub lag_ms: u64,
    pub is_overdue: bool,
}

impl JobStatus {
    /// `advanced_at`: when the job last had a mark, or said that it was copying one.
    fn of(id: u64, record: &JobRecord, advanced_at: LogTime, now_ms: u64) -> Self {
        let interval_ms = scheduled_interval_ms(record);
        let is_advancing = now_ms.saturating_sub(advanced_at.0) <= LAG_MS_MIN;
        let lag_ms_max = match record.job.kind {
            JobKind::Backup => interval_ms
                .map(|ms| ms.saturating_mul(2).max(LAG_MS_MIN))
                .or(record.job.keep_ms.map(|ms| UNSCHEDULED_LAG_MS_MIN.max(ms / 2))),
            JobKind::Stream | JobKind::Standby => Some(if is_advancing { COPYING_LAG_MS_MAX } else { LAG_MS_MIN }),
        };
        let lag_ms = now_ms.saturating_sub(record.protects_until.0);
        Self { id, record: record.clone(), interval_ms, lag_ms, is_overdue: lag_ms_max.is_some_and(|max| max < lag_ms) }
    }
}

/// Returns the longest time between two runs that has recurred, provided that at least half of those times have. So a
/// schedule may pause at weekends, while neither an outage nor a backup by hand changes it.
fn scheduled_interval_ms(record: &JobRecord) -> Option<u64> {
    let interval_ms_min = if record.job.keep_ms.is_some() { INTERVAL_MS_MIN_WITH_RETENTION } else { INTERVAL_MS_MIN };
    let gaps = record.runs.windows(2).map(|pair| pair[1].0.saturating_sub(pair[0].0));
    let gaps = Vec::from_iter(gaps.filter(|ms| interval_ms_min <= *ms));
    let usual = recurring(&gaps);
    let longest = usual.iter().copied().max().filter(|_| gaps.len() <= 2 * usual.len())?;
    Some(recurring(&record.pauses_ms).into_iter().fold(longest, u64::max))
}

fn recurring(gaps: &[u64]) -> Vec<u64> {
    let has_recurred = |gap: &u64| 1 < gaps.iter().filter(|it| it.abs_diff(*gap) < gap / LIKENESS_DIVISOR).count();
    gaps.iter().copied().filter(has_recurred).collect()
}

impl<'a> AdminHandle<'a> {
    /// Returns the jobs by ascending id, as far as this node knows.
    pub fn jobs(self) -> Vec<JobStatus> {
        let (table, now_ms) = (self.inner.ctx.routing_table(), self.node.wall_ms());
        let status = |(id, record): (&u64, &JobRecord)| {
            let advanced_at = self.time_of_data(record.runs.last().copied().unwrap_or_default());
            JobStatus::of(*id, record, advanced_at, now_ms)
        };
        table.cluster_map().jobs().by_id().iter().map(status).collect()
    }

    /// Records that a job has stored a backup or a mark. Returns the job's id, unless the table is full.
    pub fn report_job(
        self,
        job: Job,
        taken_at: LogTime,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Option<u64>, RequestError>> {
        Box::pin(async move {
            let taken_at = taken_at.min(LogTime(self.node.wall_ms() + AHEAD_MS_MAX));
            let report = JobReport { job: job.clone(), taken_at, protects_until: self.time_of_data(taken_at) };
            self.inner.router.change_map(MetaCommand::JobReported(report), deadline).await?;
            let table = self.node.settings().routing_table_linearizable(deadline).await?;
            Ok(table.cluster_map().jobs().find(&job).map(|(id, _)| id))
        })
    }

    /// Keeps the marks for a stream or standby that is still copying the one after `last_mark`. If the job is known, this
    /// is recorded.
    pub fn report_copy(
        self,
        job: Job,
        last_mark: LogTime,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            if job.kind == JobKind::Backup {
                return Ok(());
            }
            self.node.keys().renew_marks();
            let table = self.node.settings().routing_table_linearizable(deadline).await?;
            let known = table.cluster_map().jobs().find(&job).map(|(_, record)| record.protects_until);
            let Some(known) = known else { return Ok(()) };
            let protects_until = known.max(self.time_of_data(last_mark));
            let report = JobReport { job, taken_at: LogTime(self.node.wall_ms()), protects_until };
            self.inner.router.change_map(MetaCommand::JobReported(report), deadline).await.map(drop)
        })
    }

    /// Forgets a job, until it reports again. Returns whether there was one.
    pub fn retire_job(self, id: u64, deadline: Instant) -> BoxFuture<'a, Result<bool, RequestError>> {
        Box::pin(async move {
            self.node.settings().commit_meta_command_and_wait(MetaCommand::RetireJob(id), deadline).await
        })
    }

    /// A job's place is no label, since the library does not escape their values.
    pub(crate) fn register_job_metrics(self, registry: &mut Registry) {
        let [lags, overdue]: [Family<[(&str, String); 2], Gauge>; 2] = Default::default();
        for job in self.jobs() {
            let labels = [("id", job.id.to_string()), ("kind", job.record.job.kind.name().to_owned())];
            lags.get_or_create(&labels).set((job.lag_ms / 1_000).cast_signed());
            overdue.get_or_create(&labels).set(job.is_overdue.into());
        }
        registry.register("job_lag_seconds", "The age of the data that a backup, stream or standby has", lags);
        registry.register("job_overdue", "Whether a backup, stream or standby is overdue", overdue);
    }
}

#[cfg(test)]
mod tests {
    use steadfast_state::entry::jobs::JobTable;

    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn record_of(kind: JobKind, keep_ms: Option<u64>, runs_ms: impl IntoIterator<Item = u64>) -> JobRecord {
        let (job, mut table) = (Job { kind, place: String::new(), keep_ms, is_archived: true }, JobTable::default());
        for at in runs_ms.into_iter().map(LogTime) {
            table.record(&JobReport { job: job.clone(), taken_at: at, protects_until: at }, 1);
        }
        table.by_id()[&1].clone()
    }

    fn interval_in_hours(hours: &[u64]) -> Option<u64> {
        scheduled_interval_ms(&record_of(JobKind::Backup, None, hours.iter().map(|it| it * HOUR_MS)))
            .map(|ms| ms / HOUR_MS)
    }

    #[test]
    fn a_schedule_is_learnt_from_intervals_that_recur() {
        assert_eq!(interval_in_hours(&[0, 24]), None);
        assert_eq!(interval_in_hours(&[0, 24, 48]), Some(24));
        assert_eq!(interval_in_hours(&[0, 24, 30, 48, 72, 96]), Some(24), "one was taken by hand");
        assert_eq!(interval_in_hours(&[0, 1, 2, 50, 51]), Some(1), "the job has had an outage");
        assert_eq!(interval_in_hours(&[0, 72, 96, 120, 144, 168, 240]), Some(72), "it pauses at weekends");
        assert_eq!(interval_in_hours(&[0, 1, 8, 9, 40, 300]), None, "all were taken by hand");
        assert_eq!(scheduled_interval_ms(&record_of(JobKind::Backup, None, [0, 11_000, 22_000, 33_000])), None);
        let office_hours = (0..3 * 96).filter(|quarter| quarter % 96 <= 40).map(|quarter| quarter * HOUR_MS / 4);
        assert_eq!(scheduled_interval_ms(&record_of(JobKind::Backup, None, office_hours)), Some(14 * HOUR_MS));
    }

    #[test]
    fn a_job_is_overdue_once_it_has_missed_two_backups_or_a_minute_of_marks() {
        let is_overdue = |kind, hours: &[u64], lag_ms| {
            let record = record_of(kind, None, hours.iter().map(|it| it * HOUR_MS));
            JobStatus::of(1, &record, record.protects_until, record.protects_until.0 + lag_ms).is_overdue
        };
        assert_eq!([0, 1].map(|ms| is_overdue(JobKind::Stream, &[1], LAG_MS_MIN + ms)), [false, true]);
        assert_eq!([0, 1].map(|ms| is_overdue(JobKind::Backup, &[1, 2, 3], 2 * HOUR_MS + ms)), [false, true]);
        assert!(!is_overdue(JobKind::Backup, &[1], 1_000 * HOUR_MS));
        assert!(
            JobStatus::of(1, &record_of(JobKind::Backup, Some(96 * HOUR_MS), [0]), LogTime(0), 49 * HOUR_MS).is_overdue
        );
    }

    #[test]
    fn a_stream_that_copies_is_overdue_once_it_falls_silent_or_far_behind() {
        let record = record_of(JobKind::Stream, None, [0]);
        let is_overdue = |advanced_ms, now_ms| JobStatus::of(1, &record, LogTime(advanced_ms), now_ms).is_overdue;
        assert_eq!([0, 1].map(|ms| is_overdue(100_000, 100_000 + LAG_MS_MIN + ms)), [false, true]);
        assert_eq!([0, 1].map(|ms| is_overdue(COPYING_LAG_MS_MAX, COPYING_LAG_MS_MAX + ms)), [false, true]);
    }
}
