//! Finds an instant in an archive, and makes a backup of it.

use std::fs::File;
use std::path::Path;

use steadfast_cli::command::CliError;
use steadfast_client::api::units::parse_ms;
use steadfast_sys::clock::{Clock, SystemClock};

use super::compose::compose;
use crate::archive::name::{ArchivedName, format_instant, parse_instant};
use crate::archive::{Archive, chain, is_in_s3};

/// How many stretches of restorable times an error lists: those nearest to what was asked for.
const STRETCHES_SHOWN: usize = 6;

/// Reads the argument of `--at`, as Unix milliseconds. A time without a fraction includes its whole second, since that
/// is how instants are shown.
pub(super) fn parse_time(text: &str) -> Result<u64, &'static str> {
    let ago_ms = text
        .strip_suffix("ago")
        .or_else(|| text.strip_prefix('-'))
        .and_then(|it| parse_ms(it.trim_matches([' ', '-'])).ok());
    let instant = || parse_instant(text).map(|at_ms| if text.contains(['.', ',']) { at_ms } else { at_ms + 999 });
    let at_ms = ago_ms.map(|ms| SystemClock.wall_ms().saturating_sub(ms)).or_else(instant);
    at_ms.ok_or("write a time with its zone, such as 2026-12-31T14:05:00Z or 2026-12-31T15:05:00+01:00, or '10m ago'")
}

/// Returns the backup that `place` has of an instant, or its latest. `None`: `place` is an ordinary file.
pub(super) fn open(place: &Path, at_ms: Option<u64>, key: Option<&Path>) -> Result<Option<File>, CliError> {
    let name = place.file_name().unwrap_or_default().to_string_lossy();
    let is_file = if is_in_s3(place) { name.ends_with(".backup") || name.ends_with(".age") } else { !place.is_dir() };
    if is_file && at_ms.is_some() {
        return Err(CliError::usage(
            "--at chooses among the files of a directory",
            "name the directory, or leave out --at",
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
    let names = if is_file {
        vec![name.into_owned()]
    } else {
        choose(place, &archive.names().map_err(unusable)?, at_ms)?.iter().map(ToString::to_string).collect()
    };
    let fetched = archive.fetch(&names).map_err(unusable)?;
    let paths: Vec<_> = names.iter().map(|name| fetched.path_of(name)).collect();
    Ok(Some(if let [only] = &paths[..] { File::open(only) } else { compose(&paths) }.map_err(unusable)?))
}

fn choose(place: &Path, files: &[ArchivedName], at_ms: Option<u64>) -> Result<Vec<ArchivedName>, CliError> {
    let Some(latest) = files.last() else {
        let what = format!("{} has no backup or stream", place.display());
        return Err(CliError::usage(
            what,
            "name the place that `steadfast stream --to` or `backup --to` was given, or a file",
        ));
    };
    let at_ms = at_ms.unwrap_or(latest.at_ms);
    let why = match chain::file_at(files, at_ms).map(|last| chain::chain_to(files, last)) {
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
