//! Which files of an archive make an instant, and which are no longer needed. All lists ascend by time.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_codec::CollectMap;

use super::name::ArchivedName;

/// A stream has a gap where two marks are further apart than this.
pub(super) const GAP_MS: u64 = 60_000;

/// Returns the files that make `last`: a whole backup, and the increments from there. `None`: one of them is missing.
pub(crate) fn chain_to(files: &[ArchivedName], last: ArchivedName) -> Option<Vec<ArchivedName>> {
    let mut by_mark: BTreeMap<_, _> = files.iter().filter_map(|it| Some((it.mark?.id, *it))).collect_map();
    let mut chain = vec![last];
    while let Some(base) = chain.last()?.base() {
        chain.push(by_mark.remove(&base)?);
    }
    chain.reverse();
    Some(chain)
}

/// Returns the marks of `first` and of the increments that continue it.
pub(super) fn marks_from(files: &[ArchivedName], first: ArchivedName) -> BTreeSet<u64> {
    let mut marks = BTreeSet::from_iter(first.mark.map(|mark| mark.id));
    for mark in files.iter().filter_map(|it| it.mark) {
        if mark.base.is_some_and(|base| marks.contains(&base)) {
            marks.insert(mark.id);
        }
    }
    marks
}

/// Returns the last file at or before an instant, unless the instant lies in a gap of a stream.
pub(crate) fn file_at(files: &[ArchivedName], at_ms: u64) -> Option<ArchivedName> {
    files.iter().rfind(|it| it.at_ms <= at_ms).filter(|it| it.mark.is_none() || at_ms - it.at_ms <= GAP_MS).copied()
}

/// Returns the first and last instants of the stretches that can be restored.
pub(crate) fn restorable_times(files: &[ArchivedName]) -> Vec<(u64, u64)> {
    let (mut reachable, mut times) = (BTreeSet::new(), Vec::<(u64, u64)>::new());
    let mut is_continued = false;
    for file in files {
        let is_whole = file.base().is_none_or(|base| reachable.contains(&base));
        match times.last_mut() {
            _ if !is_whole => {}
            Some((_, last)) if is_continued && file.at_ms - *last <= GAP_MS => *last = file.at_ms,
            Some(_) | None => times.push((file.at_ms, file.at_ms)),
        }
        reachable.extend(file.mark.filter(|_| is_whole).map(|mark| mark.id));
        is_continued = is_whole;
    }
    times
}

/// Returns the files that no instant since `oldest_ms` needs. The last backup is never among them.
pub(crate) fn unneeded(files: &[ArchivedName], oldest_ms: u64) -> Vec<ArchivedName> {
    let first_kept = files.iter().rposition(|it| it.at_ms <= oldest_ms).unwrap_or(0);
    let (old, kept) = files.split_at(first_kept);
    let mut needed: BTreeSet<_> = kept.iter().filter_map(|it| it.base()).collect();
    let mut is_needed = |file: &ArchivedName| {
        let is_needed = file.mark.is_some_and(|mark| needed.contains(&mark.id));
        needed.extend(file.base().filter(|_| is_needed));
        is_needed
    };
    old.iter().rev().filter(|file| !is_needed(file)).copied().collect()
}

#[cfg(test)]
mod tests {
    use steadfast_backup::format::FileMark;

    use super::*;

    /// A file whose mark is its time, in seconds.
    fn file(second: u64, base: Option<u64>) -> ArchivedName {
        ArchivedName {
            at_ms: 1_000 * second,
            mark: Some(FileMark { id: second, base }),
            cluster: None,
            is_encrypted: false,
        }
    }

    #[test]
    fn a_missing_file_or_a_long_pause_is_a_gap() {
        let files = [
            file(1, None),
            file(4, Some(1)),
            file(10, Some(7)),
            file(13, None),
            file(16, Some(13)),
            file(200, Some(16)),
        ];
        assert_eq!(chain_to(&files, files[5]).unwrap(), files[3..]);
        assert_eq!(chain_to(&files, files[2]), None);
        assert_eq!(restorable_times(&files), [(1_000, 4_000), (13_000, 16_000), (200_000, 200_000)]);
        assert_eq!([999, 5_000, 100_000, 300_000].map(|at| file_at(&files, at)), [None, Some(files[1]), None, None]);
    }

    #[test]
    fn retention_keeps_all_that_the_oldest_instant_needs() {
        let plain = ArchivedName { mark: None, ..file(8, None) };
        let files = [file(1, None), file(4, Some(1)), file(7, None), plain, file(10, Some(7)), file(13, Some(10))];
        assert_eq!(unneeded(&files, 0), []);
        assert_eq!(unneeded(&files, 5_000), []);
        assert_eq!(unneeded(&files, 8_500), [files[1], files[0]]);
        assert_eq!(unneeded(&files, u64::MAX), [plain, files[1], files[0]]);
    }
}
