//! Tells a cluster what a job has stored, so that it notices when the job stops (decision 50).

use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use steadfast_client::api::jobs::{JobKind, JobReportRequest, JobView};
use steadfast_client::{Client, ClientError};
use steadfast_state::entry::jobs::PLACE_BYTES_MAX;
use tokio::time::{Instant, sleep};

use crate::archive::is_in_s3;
use crate::environment::say;
use crate::pending::directory_of;

pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(crate) struct JobReporter {
    client: Client,
    kind: JobKind,
    place: String,
    keep_ms: Option<u64>,
    is_archived: bool,
    reported_at: Option<Instant>,
    /// 0: this process has stored no mark.
    last_mark_ms: u64,
}

/// Returns the name of a directory or a folder in S3, however it was typed.
pub(crate) fn name_of_place(place: &Path) -> String {
    let resolved = place.canonicalize().ok().filter(|_| !is_in_s3(place));
    let name = resolved.as_deref().unwrap_or(place).to_string_lossy().replace(char::is_control, "?");
    let name = if is_in_s3(place) { name.trim_end_matches('/') } else { &name };
    // The end tells more places apart than the beginning.
    name[name.ceil_char_boundary(name.len().saturating_sub(PLACE_BYTES_MAX))..].to_owned()
}

impl JobReporter {
    fn new(client: &Client, kind: JobKind, place: String) -> Self {
        Self {
            client: client.clone(),
            kind,
            place,
            keep_ms: None,
            is_archived: false,
            reported_at: None,
            last_mark_ms: 0,
        }
    }

    pub(crate) fn of_archive(client: &Client, kind: JobKind, place: &Path, keep_ms: Option<u64>) -> Self {
        Self { keep_ms, is_archived: true, ..Self::new(client, kind, name_of_place(place)) }
    }

    /// A script gives each of its files another name, so their directory is the place. `None`: standard output.
    pub(crate) fn of_file(client: &Client, file: Option<&Path>) -> Self {
        let place = file.map_or_else(|| "standard output".to_owned(), |it| name_of_place(directory_of(it)));
        Self::new(client, JobKind::Backup, place)
    }

    pub(crate) fn of_standby(source: &Client, standby_id: &str) -> Self {
        Self::new(source, JobKind::Standby, format!("cluster {standby_id}"))
    }

    fn request(&self, taken_at_ms: u64) -> JobReportRequest {
        JobReportRequest {
            kind: self.kind,
            place: self.place.clone(),
            keep_ms: self.keep_ms,
            archived: self.is_archived,
            taken_at_ms,
            copying: false,
        }
    }

    /// Returns the cluster's jobs.
    pub(crate) async fn report(&self, taken_at_ms: u64) -> Result<Vec<JobView>, ClientError> {
        self.client.report_job(&self.request(taken_at_ms)).await.map(|view| view.jobs)
    }

    /// Reports a stream's mark, if it is time for that or the mark `is_last`.
    pub(crate) async fn after_mark(&mut self, taken_at_ms: u64, is_last: bool) {
        self.last_mark_ms = taken_at_ms;
        if !is_last && self.reported_at.is_some_and(|at| at.elapsed() < REPORT_INTERVAL) {
            return;
        }
        self.reported_at = Some(Instant::now());
        if let Err(error) = self.report(taken_at_ms).await {
            say(&format!("warning: the cluster may not know of the last mark: {error}"));
        }
    }

    /// Runs the `copy` of a stream's next mark. If that takes long, the cluster hears of it whenever it `is_advancing`.
    pub(crate) async fn during<T>(&self, copy: impl Future<Output = T>, is_advancing: impl AsyncFn() -> bool) -> T {
        tokio::select! {
            biased;
            done = copy => done,
            never = Box::pin(self.report_copy(is_advancing)) => match never {},
        }
    }

    async fn report_copy(&self, is_advancing: impl AsyncFn() -> bool) -> Infallible {
        loop {
            sleep(REPORT_INTERVAL).await;
            if is_advancing().await {
                // The report of the mark warns if the cluster takes none.
                let report = JobReportRequest { copying: true, ..self.request(self.last_mark_ms) };
                drop(self.client.report_job(&report).await);
            }
        }
    }

    pub(crate) async fn retire(&self) -> Result<(), ClientError> {
        let jobs = self.client.jobs().await?.jobs;
        let Some(own) = jobs.iter().find(|it| (it.kind, &it.place) == (self.kind, &self.place)) else { return Ok(()) };
        self.client.retire_job(own.id).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_has_one_name_that_the_cluster_takes() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(name_of_place(&directory.path().join("./")), name_of_place(directory.path()));
        assert_eq!(name_of_place(Path::new("s3://bucket/a\nb/")), "s3://bucket/a?b");
        assert_eq!(name_of_place(Path::new(&("\u{e9}".repeat(300) + "x"))).len(), PLACE_BYTES_MAX - 1);
    }
}
