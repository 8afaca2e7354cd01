//! What `--keep` removes. Jobs may share a place: each removes only what no other keeps, and nothing of another cluster,
//! since a new cluster may lack what those files hold.

use std::collections::BTreeSet;
use std::io;

use steadfast_client::api::jobs::{JobKind, JobView};
use steadfast_state::entry::jobs::RUNS_MAX;

use super::name::ArchivedName;
use super::{Archive, chain};

/// Each file of a stream continues the one before it, so later ones than this say nothing of what is needed.
const LOOKAHEAD_MS: u64 = 3_600_000;

impl Archive {
    /// Removes the files that no instant of the `keep_ms` before the file `last` needs: those of streams if it is one of
    /// a stream, and otherwise backups. Returns the ids of those `others` for which some backups stay.
    pub(crate) fn trim(&self, last: ArchivedName, keep_ms: u64, others: &[OtherJob]) -> io::Result<BTreeSet<u64>> {
        let oldest_ms = last.at_ms.saturating_sub(keep_ms);
        let mut own = self.names(0..=oldest_ms.saturating_add(LOOKAHEAD_MS).min(last.at_ms))?;
        own.retain(|it| it.cluster == last.cluster && it.mark.is_some() == last.mark.is_some());
        let mut keepers = BTreeSet::new();
        let mut unneeded = chain::unneeded(&own, oldest_ms);
        unneeded.retain(|file| {
            others.iter().find(|job| job.keeps(file.at_ms, last.at_ms)).map(|job| keepers.insert(job.view.id)).is_none()
        });
        self.remove(&unneeded).map(|()| keepers)
    }
}

/// A job whose backups may be in the place.
#[derive(Debug)]
pub(crate) struct OtherJob {
    view: JobView,
    /// A place can have several names, so the job's known backups count in any case.
    names_this_place: bool,
}

impl OtherJob {
    pub(crate) fn among(jobs: Vec<JobView>, place: &str, keep_ms: u64) -> Vec<Self> {
        let others = jobs
            .into_iter()
            .filter(|it| it.kind == JobKind::Backup && it.archived && it.keep_ms.is_none_or(|ms| keep_ms < ms));
        others.map(|view| Self { names_this_place: view.place == place, view }).collect()
    }

    fn keeps(&self, backup_ms: u64, now_ms: u64) -> bool {
        let JobView { runs_ms, keep_ms, .. } = &self.view;
        // The cluster knows only the last runs, and none from before release 0.6.
        let may_have_run_earlier = self.names_this_place && (keep_ms.is_some() || RUNS_MAX <= runs_ms.len());
        let may_be_its_own = runs_ms.contains(&backup_ms) || may_have_run_earlier && Some(&backup_ms) < runs_ms.first();
        // The oldest instant that it keeps needs the backup before.
        let next_ms = runs_ms.iter().find(|at_ms| backup_ms < **at_ms).copied().unwrap_or(now_ms);
        let needed_until_ms = next_ms.min(backup_ms.saturating_add(self.view.interval_ms.unwrap_or(0)));
        may_be_its_own && keep_ms.is_none_or(|ms| now_ms.saturating_sub(ms) <= needed_until_ms)
    }
}

#[cfg(test)]
mod tests {
    use steadfast_backup::format::FileMark;

    use super::*;
    use crate::archive::ALL_TIMES;

    fn backup(at_ms: u64) -> ArchivedName {
        ArchivedName { at_ms, mark: None, cluster: Some(1), is_encrypted: false }
    }

    /// Returns the instants of the files that the job of the last one leaves.
    fn left_by(files: &[ArchivedName], keep_ms: u64, jobs: Vec<JobView>) -> Vec<u64> {
        let directory = tempfile::tempdir().unwrap();
        files.iter().for_each(|name| std::fs::write(directory.path().join(name.to_string()), "").unwrap());
        let archive = Archive::new(directory.path(), None);
        archive.trim(*files.last().unwrap(), keep_ms, &OtherJob::among(jobs, "here", keep_ms)).unwrap();
        archive.names(ALL_TIMES).unwrap().iter().map(|it| it.at_ms).collect()
    }

    #[test]
    fn retention_spares_the_files_of_another_cluster() {
        let files = [ArchivedName { cluster: Some(2), ..backup(10) }, backup(20), backup(30), backup(90)];
        assert_eq!(left_by(&files, 10, Vec::new()), [10, 30, 90]);
    }

    #[test]
    fn a_stream_and_backups_leave_each_other_alone() {
        let mark = |at_ms| ArchivedName { mark: Some(FileMark { id: at_ms, base: None }), ..backup(at_ms) };
        let files = [backup(10), mark(20), backup(30), mark(40)];
        assert_eq!(left_by(&[&files[..], &[mark(90)]].concat(), 10, Vec::new()), [10, 30, 40, 90]);
        assert_eq!(left_by(&[&files[..], &[backup(90)]].concat(), 10, Vec::new()), [20, 30, 40, 90]);
    }

    #[test]
    fn a_short_retention_spares_what_a_longer_one_keeps() {
        let job = |place: &str, keep_ms, runs_ms: &[u64]| JobView {
            id: 1,
            kind: JobKind::Backup,
            place: place.to_owned(),
            keep_ms,
            archived: place != "by -f",
            protects_until_ms: 0,
            lag_ms: 0,
            runs_ms: runs_ms.to_vec(),
            interval_ms: None,
            overdue: false,
        };
        let left = |job| left_by(&[10, 20, 30, 40, 50, 90].map(backup), 10, vec![job]);
        assert_eq!(left(job("here", Some(75), &[30])), [20, 30, 50, 90], "20 may be from before its first report");
        assert_eq!(left(job("there", Some(75), &[30])), [30, 50, 90]);
        assert_eq!(left(job("here", None, &[30])), [30, 50, 90], "one by hand stays");
        assert_eq!(left(job("by -f", None, &[30])), [50, 90]);
        assert_eq!(left(job("here", Some(10), &[30])), [50, 90], "that is this job");
    }
}
