//! What `--keep` removes. Jobs may share a place: each removes only what no other keeps, and nothing of another cluster,
//! since a new cluster may lack what those files hold. For the same reason, a backup stays while all later ones are less
//! than half as large, as after a flush. So all that stay that way are together less than twice as large as the first.
//! What a restore is [reading](super::reading) stays until the next time. In S3, a restore may have no right to say
//! so, and files therefore stay for a while after the last restore within `--keep` can have begun to fetch them.

use std::collections::BTreeSet;
use std::io;

use steadfast_client::api::jobs::{JobKind, JobView};
use steadfast_state::entry::jobs::RUNS_MAX;

use super::name::{ArchivedName, ReadNotice};
use super::{Archive, ArchiveListing, chain, is_in_s3};
use crate::environment::{say, wall_ms};

/// Each file of a stream continues the one before it, so later ones than this say nothing of what is needed.
const LOOKAHEAD_MS: u64 = 3_600_000;
/// How long a file stays in S3 after the last instant that needs it has left the retention.
const FETCH_MS_MAX: u64 = 3_600_000;

impl Archive {
    /// Removes the files that no instant of the `keep_ms` before the file `last` needs: those of streams if it is one of
    /// a stream, and otherwise backups. The latest whole backup has `backup_bytes`. Returns the ids of those `others` for
    /// which some backups stay.
    pub(crate) fn trim(
        &self,
        last: ArchivedName,
        backup_bytes: u64,
        keep_ms: u64,
        others: &[OtherJob],
    ) -> io::Result<BTreeSet<u64>> {
        let judged_at_ms = last.at_ms.saturating_sub(if is_in_s3(self.place()) { FETCH_MS_MAX } else { 0 });
        let oldest_ms = judged_at_ms.saturating_sub(keep_ms);
        let now_ms = wall_ms();
        let ArchiveListing { files: mut own, notices } =
            self.list_with_notices(0..=oldest_ms.saturating_add(LOOKAHEAD_MS).min(last.at_ms))?;
        own.retain(|(it, _)| it.cluster == last.cluster && it.mark.is_some() == last.mark.is_some());
        let names = Vec::from_iter(own.iter().map(|(name, _)| *name));
        let mut keepers = BTreeSet::new();
        let mut unneeded = chain::unneeded(&names, oldest_ms);
        let mut spared = backups_before_losses(&own, backup_bytes);
        spared.retain(|it| unneeded.contains(it));
        for backup in &spared {
            say(&format!(
                "warning: {backup} stays, since later backups are less than half as large; delete it once you no longer need it"
            ));
        }
        spared.extend(unneeded.iter().copied().filter(|it| it.base().is_none() && self.is_locked(*it)));
        let (lapsed, valid): (Vec<ReadNotice>, Vec<ReadNotice>) =
            notices.into_iter().partition(|it| it.until_ms < now_ms);
        spared.extend(valid.iter().map(|it| it.backup));
        spared.dedup();
        for backup in spared {
            let marks = chain::marks_from(&names, backup);
            unneeded.retain(|file| *file != backup && file.base().is_none_or(|base| !marks.contains(&base)));
        }
        unneeded.retain(|file| {
            others
                .iter()
                .find(|job| job.keeps(file.at_ms, judged_at_ms))
                .map(|job| keepers.insert(job.view.id))
                .is_none()
        });
        self.remove(&unneeded)?;
        self.remove(&lapsed).map(|()| keepers)
    }
}

/// Returns the whole backups that are over twice as large as all later ones among `files`, and as the latest.
fn backups_before_losses(files: &[(ArchivedName, u64)], latest_bytes: u64) -> Vec<ArchivedName> {
    let (mut found, mut later_bytes_max) = (Vec::new(), latest_bytes);
    for &(name, bytes) in files.iter().rev().filter(|(name, _)| name.base().is_none()) {
        found.extend((later_bytes_max.saturating_mul(2) < bytes).then_some(name));
        later_bytes_max = later_bytes_max.max(bytes);
    }
    found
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
        left_with_sizes(&Vec::from_iter(files.iter().map(|name| (*name, 0))), keep_ms, jobs)
    }

    fn left_with_sizes(files: &[(ArchivedName, usize)], keep_ms: u64, jobs: Vec<JobView>) -> Vec<u64> {
        let directory = tempfile::tempdir().unwrap();
        for (name, bytes) in files {
            std::fs::write(directory.path().join(name.to_string()), vec![0_u8; *bytes]).unwrap();
        }
        let (archive, (last, bytes)) = (Archive::new(directory.path(), None), *files.last().unwrap());
        archive.trim(last, bytes as u64, keep_ms, &OtherJob::among(jobs, "here", keep_ms)).unwrap();
        archive.names(ALL_TIMES).unwrap().iter().map(|it| it.at_ms).collect()
    }

    #[test]
    fn retention_spares_the_files_of_another_cluster() {
        let files = [ArchivedName { cluster: Some(2), ..backup(10) }, backup(20), backup(30), backup(90)];
        assert_eq!(left_by(&files, 10, Vec::new()), [10, 30, 90]);
    }

    #[test]
    fn the_last_backup_before_a_flush_stays_until_another_is_half_as_large() {
        let left = |last_bytes: usize| {
            let files = [(10, 110), (20, 100), (30, 2), (40, 3), (90, last_bytes)];
            left_with_sizes(&files.map(|(at_ms, bytes)| (backup(at_ms), bytes)), 10, Vec::new())
        };
        assert_eq!(left(49), [20, 40, 90]);
        assert_eq!(left(50), [40, 90]);
    }

    #[test]
    fn a_stream_keeps_the_marks_that_lead_up_to_a_flush() {
        let files = [
            (1, None, 100),
            (2, Some(1), 1),
            (3, None, 100),
            (4, Some(3), 1),
            (5, Some(4), 1),
            (6, None, 2),
            (7, Some(6), 1),
            (8, None, 2),
            (90, None, 2),
        ];
        let mark = |at_ms, base| ArchivedName { mark: Some(FileMark { id: at_ms, base }), ..backup(at_ms) };
        let files = files.map(|(at_ms, base, bytes)| (mark(at_ms, base), bytes));
        assert_eq!(left_with_sizes(&files, 10, Vec::new()), [3, 4, 5, 8, 90]);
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
