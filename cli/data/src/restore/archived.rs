//! Finds an instant in an archive, and makes a backup of it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek};
use std::path::Path;

use steadfast_backup::checkpoint::RestoreIntent;
use steadfast_backup::reader::BackupReader;
use steadfast_cli::command::{CliError, decompress_if_gzip};
use steadfast_client::api::units::parse_ms;
use steadfast_sys::mutant::Mutant;

use super::catalogue::Catalogue;
use crate::archive::name::{ArchivedName, format_instant, parse_instant};
use crate::archive::{Archive, chain, check_place, is_in_s3};
use crate::environment::{say, wall_ms};

/// How many stretches of restorable times an error lists: those nearest to what was asked for.
const STRETCHES_SHOWN: usize = 6;
const UNIX_MS_DIGITS: usize = 13;

/// The argument of `--at`.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimeArgument {
    pub(super) at_ms: u64,
    /// `None`: it is a date.
    pub(super) ago_ms: Option<u64>,
}

/// A time without a fraction includes its whole second, since that is how instants are shown.
pub(super) fn parse_time(text: &str) -> Result<TimeArgument, &'static str> {
    let ago_ms = text
        .strip_suffix("ago")
        .or_else(|| text.strip_prefix('-'))
        .and_then(|it| parse_ms(it.trim_matches([' ', '-'])).ok());
    let unix_ms = || text.parse().ok().filter(|_| text.len() == UNIX_MS_DIGITS);
    let instant = || parse_instant(text).map(|at_ms| if text.contains(['.', ',']) { at_ms } else { at_ms + 999 });
    let at_ms = ago_ms.map(|ms| wall_ms().saturating_sub(ms)).or_else(unix_ms).or_else(instant);
    at_ms.map(|at_ms| TimeArgument { at_ms, ago_ms }).ok_or(
        "write a time with its zone, such as 2026-12-31T14:05:00Z or 2026-12-31T15:05:00+01:00, or '10m ago', or Unix milliseconds",
    )
}

/// Reads the argument of `--cluster`: an id, or the beginning of it that the names of files have.
pub(super) fn parse_cluster(text: &str) -> Result<u32, &'static str> {
    let id = text.get(..8).and_then(|it| u32::from_str_radix(it, 16).ok());
    id.ok_or("write the cluster's id, or its first 8 digits")
}

/// Which of an archive's backups is meant.
#[derive(Clone, Copy, Debug)]
pub(super) struct ArchiveChoice<'a> {
    pub(super) at_ms: Option<u64>,
    pub(super) cluster: Option<u32>,
    /// Nothing will be written, so a doubtful choice only gets a warning.
    pub(super) is_check: bool,
    /// The restore that this one repeats.
    pub(super) repeated: Option<&'a RestoreIntent>,
}

/// Returns the backup that `place` has of an instant, or its latest. `None`: `place` is an ordinary file.
pub(super) fn open(place: &Path, mut choice: ArchiveChoice<'_>, key: Option<&Path>) -> Result<Option<File>, CliError> {
    check_place(place)?;
    let name = place.file_name().unwrap_or_default().to_string_lossy();
    let is_file = if is_in_s3(place) { name.ends_with(".backup") || name.ends_with(".age") } else { !place.is_dir() };
    if is_file && (choice.at_ms.is_some() || choice.cluster.is_some()) {
        return Err(CliError::usage(
            "--at chooses among the files of a directory, and so does --cluster",
            "name the directory, or leave them out",
        ));
    }
    if is_file && !is_in_s3(place) && !name.ends_with(".age") {
        return Ok(None);
    }
    let unusable = |error| {
        let advice = "check the place and --key; if a file is damaged, choose an earlier instant with --at";
        CliError::usage(format!("{} cannot be restored: {error}", place.display()), advice)
    };
    let archive = Archive::new(if is_file { place.parent().unwrap_or(place) } else { place }, key);
    if is_file {
        let fetch = || archive.fetch(&[name.to_string()]);
        let fetched = match ArchivedName::parse(&name) {
            Some(backup) => archive.sparing(backup, fetch),
            None => fetch(),
        };
        let fetched = fetched.map_err(unusable)?;
        return File::open(fetched.path_of(&name)).map(Some).map_err(unusable);
    }
    let catalogue = Catalogue::read(archive).map_err(unusable)?;
    let is_here = |cluster| {
        choice.cluster.is_none_or(|it| it == cluster) && catalogue.files.iter().any(|it| it.cluster == Some(cluster))
    };
    if let Some(&RestoreIntent { cluster, taken_at_ms, asked_at_ms, .. }) =
        choice.repeated.filter(|it| is_here(it.cluster))
    {
        // Another place may have a file that is nearer to the instant.
        let at_ms = if catalogue.files.iter().any(|it| it.at_ms == taken_at_ms) { taken_at_ms } else { asked_at_ms };
        say(&format!(
            "repeating the earlier restore as of {}; for another instant, give --at its date",
            format_instant(at_ms)
        ));
        (choice.cluster, choice.at_ms) = (Some(cluster), Some(at_ms));
    }
    let own = files_of_one_cluster(place, &catalogue, choice)?;
    let mut backup = catalogue.open(&choose(place, &catalogue.files, &own, choice.at_ms)?).map_err(unusable)?;
    // An heir's earlier instants are those of its ancestors.
    let first = if choice.cluster.is_some() || choice.is_check { own.first() } else { catalogue.files.first() };
    if let (Some((first, last)), None) = (first.zip(own.last()).filter(|(first, last)| first != last), choice.at_ms)
        && !has_keys(&mut backup).map_err(unusable)?
    {
        let what = format!("the latest instant in {} has no keys, and there are earlier ones", place.display());
        if choice.is_check {
            say(&format!("warning: {what}, so a restore needs --at"));
            backup.rewind().map_err(unusable)?;
            return Ok(Some(backup));
        }
        let [first, last] = [first, last].map(|it| format_instant(it.at_ms));
        return Err(CliError::usage(
            what,
            format!(
                "choose one from {first} on with --at, which --check describes; `--at {last}` restores the empty one"
            ),
        ));
    }
    Ok(Some(backup))
}

fn has_keys(backup: &mut File) -> io::Result<bool> {
    let mut reader = BackupReader::new(true);
    let mut bytes = decompress_if_gzip(backup.try_clone()?)?;
    while let Some(next) = reader.read_keys(&mut bytes)? {
        if !next.keys.is_empty() {
            return backup.rewind().map(|()| true);
        }
    }
    reader.finish().map(|_| false)
}

/// Returns the files of the cluster that was named, or else of the only one that had stored any by that time. Of
/// several that descend from each other, it is the youngest. Of others, a check takes the one that stored last.
fn files_of_one_cluster(
    place: &Path,
    catalogue: &Catalogue,
    choice: ArchiveChoice<'_>,
) -> Result<Vec<ArchivedName>, CliError> {
    let files = &catalogue.files;
    let mut times = BTreeMap::new();
    for (cluster, at_ms) in files.iter().filter_map(|it| Some((it.cluster?, it.at_ms))) {
        times.entry(cluster).or_insert((at_ms, at_ms)).1 = at_ms;
    }
    let mut clusters = Vec::from_iter(times);
    clusters.sort_by_key(|(_, times)| *times);
    let is_meant =
        |id, first_ms| choice.cluster.map_or(choice.at_ms.is_none_or(|at_ms| first_ms <= at_ms), |it| it == id);
    let meant = clusters.iter().filter(|(id, (first_ms, _))| is_meant(*id, *first_ms));
    let files_of = |id: Option<u32>| {
        files.iter().filter(|it| it.cluster.is_none() || it.cluster == id).copied().collect::<Vec<_>>()
    };
    // This takes downloads, before that of the instant.
    let are_heirs = |line: &[&(u32, (u64, u64))]| {
        catalogue.sparing(choice.at_ms, || line.windows(2).all(|it| catalogue.is_heir(it[1].0, it[0].0)))
    };
    let why = match (&Vec::from_iter(meant)[..], choice.cluster) {
        _ if Mutant::ArchiveMixesClusters.is_enabled() => return Ok(files.to_vec()),
        ([], None) => return Ok(files.to_vec()),
        ([(only, _)], _) => return Ok(files_of(Some(*only))),
        (several @ [.., (youngest, _)], None) if are_heirs(several) => {
            say(&format!(
                "warning: {} has the files of several clusters; taking {youngest:08x}, which was made from the others. --cluster chooses another",
                place.display()
            ));
            return Ok(files_of(Some(*youngest)));
        }
        (_, None) if choice.is_check => {
            say(&format!(
                "warning: {} has the files of several clusters, so a restore needs --cluster",
                place.display()
            ));
            let stored = files.iter().filter(|it| choice.at_ms.is_none_or(|at_ms| it.at_ms <= at_ms));
            return Ok(files_of(stored.rev().find_map(|it| it.cluster)));
        }
        ([], Some(id)) => format!("no file of cluster {id:08x}"),
        (several, _) => format!("the files of {} clusters", several.len()),
    };
    let line = |(id, (first_ms, last_ms)): &(u32, (u64, u64))| {
        format!("\n           --cluster {id:08x}    {} to {}", format_instant(*first_ms), format_instant(*last_ms))
    };
    Err(CliError::usage(
        format!("{} has {why}", place.display()),
        format!("choose one, which --check describes:{}", clusters.iter().map(line).collect::<String>()),
    ))
}

/// The error for a place without an archive's files. It may have single backups.
fn not_an_archive(place: &Path) -> CliError {
    let files = place.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let backups = files.filter(|path| path.extension().is_some_and(|it| it == "backup"));
    match backups.max_by_key(|path| (path.to_string_lossy().ends_with("Z.backup"), path.clone())) {
        Some(backup) => CliError::usage(
            format!("the backups in {} were not stored with --to, so none can be chosen for you", place.display()),
            format!("name one of them, such as {}", backup.display()),
        ),
        None => CliError::usage(
            format!("{} has no backup or stream", place.display()),
            "name the place that `steadfast stream --to` or `backup --to` was given, or a file",
        ),
    }
}

/// Chooses among a cluster's `files`. A stream of release 0.4 may have continued those of another among `all`.
fn choose(
    place: &Path,
    all: &[ArchivedName],
    files: &[ArchivedName],
    at_ms: Option<u64>,
) -> Result<Vec<ArchivedName>, CliError> {
    let Some(latest) = files.last() else {
        return Err(not_an_archive(place));
    };
    let at_ms = at_ms.unwrap_or(latest.at_ms);
    let why = match chain::file_at(files, at_ms).map(|last| chain::chain_to(all, last)) {
        Some(Some(chain)) => return Ok(chain),
        Some(None) => "a file before it is missing",
        None if at_ms < files[0].at_ms => "it is before the first backup",
        None if latest.at_ms < at_ms => "it is after the last mark",
        None => "nothing was stored in the minute before it",
    };
    let times = chain::restorable_times(files);
    let first_shown = times.partition_point(|(_, last)| *last < at_ms).saturating_sub(STRETCHES_SHOWN / 2);
    let stretch = |(first, last): &(u64, u64)| {
        let end = if first == last { String::new() } else { format!(" to {}", format_instant(*last)) };
        format!("\n           {}{end}", format_instant(*first))
    };
    let shown: String = times.iter().skip(first_shown).take(STRETCHES_SHOWN).map(stretch).collect();
    let advice = if shown.is_empty() {
        "find the missing files".to_owned()
    } else {
        format!("choose with --at among the times that are there:{shown}")
    };
    Err(CliError::usage(
        format!("{} cannot be restored as of {}: {why}", place.display(), format_instant(at_ms)),
        advice,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_of_a_directory_of_unreadable_backups_names_the_latest() {
        let place = tempfile::tempdir().unwrap();
        for name in ["2027-01-01T100000Z.backup", "2027-01-01T110000Z.backup", "empty-0a.backup"] {
            File::create(place.path().join(name)).unwrap();
        }
        let text =
            open(place.path(), ArchiveChoice { at_ms: None, cluster: None, is_check: false, repeated: None }, None)
                .unwrap_err()
                .to_text();
        assert!(text.contains("2027-01-01T110000Z.backup"), "{text}");
    }
}
