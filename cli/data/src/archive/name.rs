//! The names of an archive's files, which say all that is needed to choose among them.
//!
//! ```text
//!   20261231T032336.123Z_CLUSTER.backup                 a backup, by its instant
//!   20261231T032336.123Z-MARK_CLUSTER.backup            one that begins a change stream
//!   20261231T032339.125Z-MARK-BASE_CLUSTER.changes      what has changed since the file with the mark BASE
//!   BACKUP.UNTIL-READER.reading                         a restore is reading the file BACKUP, and its increments
//! ```
//!
//! A mark is 16 hexadecimal digits, and `CLUSTER` the first 8 of the cluster's id. The name of an encrypted file ends with `.age`.
//! `UNTIL` is in Unix milliseconds, and `READER` is random.

use std::fmt;

use steadfast_backup::format::{BackupSummary, FileMark};
use steadfast_client::api::units::format_utc;
use steadfast_codec::types::ClusterId;
use time::OffsetDateTime;
use time::format_description::well_known::{Iso8601, Rfc3339};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ArchivedName {
    pub(crate) at_ms: u64,
    pub(crate) mark: Option<FileMark>,
    /// `None`: the name does not say.
    pub(crate) cluster: Option<u32>,
    pub(crate) is_encrypted: bool,
}

/// The name of an empty file that keeps retention from a backup and its increments. It is listed next to that backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReadNotice {
    pub(super) backup: ArchivedName,
    /// From then on it means nothing, since its reader may have been killed.
    pub(super) until_ms: u64,
    pub(super) reader: u64,
}

impl ArchivedName {
    pub(crate) fn of(summary: &BackupSummary, is_encrypted: bool) -> Self {
        let cluster = Some(short_id(summary.header.cluster));
        Self { at_ms: summary.header.taken_at.0, mark: summary.mark, cluster, is_encrypted }
    }

    /// `None`: the file is not one of an archive.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let plain = text.strip_suffix(".age").unwrap_or(text);
        let stem = plain.rsplit_once('.')?.0;
        let (stem, cluster) =
            stem.split_once('_').map_or((stem, None), |(it, id)| (it, u32::from_str_radix(id, 16).ok()));
        let mut parts = stem.split('-');
        let at_ms = to_unix_ms(OffsetDateTime::parse(parts.next()?, &Iso8601::PARSING).ok()?)?;
        let mut marks = parts.map_while(|mark| u64::from_str_radix(mark, 16).ok());
        let mark = marks.next().map(|id| FileMark { id, base: marks.next() });
        Some(Self { at_ms, mark, cluster, is_encrypted: plain != text }).filter(|name| name.to_string() == text)
    }

    /// Returns the mark of the file that this one continues, unless it is a whole backup.
    pub(crate) fn base(self) -> Option<u64> {
        self.mark?.base
    }
}

impl fmt::Display for ArchivedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&name_prefix(self.at_ms))?;
        self.mark.map(|it| it.id).iter().chain(&self.base()).try_for_each(|mark| write!(f, "-{mark:016x}"))?;
        self.cluster.iter().try_for_each(|cluster| write!(f, "_{cluster:08x}"))?;
        f.write_str(if self.base().is_some() { ".changes" } else { ".backup" })?;
        f.write_str(if self.is_encrypted { ".age" } else { "" })
    }
}

impl ReadNotice {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (backup, numbers) = text.strip_suffix(".reading")?.rsplit_once('.')?;
        let (until_ms, reader) = numbers.split_once('-')?;
        let (until_ms, reader) = (until_ms.parse().ok()?, u64::from_str_radix(reader, 16).ok()?);
        Some(Self { backup: ArchivedName::parse(backup)?, until_ms, reader }).filter(|it| it.to_string() == text)
    }
}

impl fmt::Display for ReadNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}-{:016x}.reading", self.backup, self.until_ms, self.reader)
    }
}

/// Returns the first 8 digits of a cluster's id.
pub(crate) fn short_id(cluster: ClusterId) -> u32 {
    u32::try_from(cluster.0 >> 96).expect("32 bits are left")
}

/// Returns how the names of an instant's files begin. Names ascend with their instants.
pub(super) fn name_prefix(unix_ms: u64) -> String {
    format_instant(unix_ms).replace(['-', ':'], "")
}

/// Returns an instant as `--at` takes it.
pub(crate) fn format_instant(unix_ms: u64) -> String {
    format!("{}.{:03}Z", format_utc(unix_ms).replace(' ', "T"), unix_ms % 1_000)
}

/// Reads a date and time with their zone.
pub(crate) fn parse_instant(text: &str) -> Option<u64> {
    let text = text.trim().replace(" UTC", "Z").replacen(' ', "T", 1).replace(' ', "");
    to_unix_ms(
        OffsetDateTime::parse(&text, &Rfc3339).or_else(|_| OffsetDateTime::parse(&text, &Iso8601::PARSING)).ok()?,
    )
}

fn to_unix_ms(time: OffsetDateTime) -> Option<u64> {
    // Fractions are parsed as floats, and may be a nanosecond short.
    u64::try_from((time.unix_timestamp_nanos() + 1_000) / 1_000_000).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_back_and_others_are_not_taken_for_them() {
        for ms in 0..1_000 {
            let marks = [None, Some(FileMark { id: 7, base: None }), Some(FileMark { id: u64::MAX, base: Some(7) })];
            for (mark, is_encrypted) in marks.into_iter().zip([false, true, false]) {
                let name = ArchivedName { at_ms: 1_798_687_416_000 + ms, mark, cluster: Some(0xc0ffee), is_encrypted };
                assert_eq!(ArchivedName::parse(&name.to_string()), Some(name));
            }
        }
        let name = "20261231T032336.123Z-00000000000000ff-0000000000000007.changes.age";
        assert_eq!(ArchivedName::parse(name).unwrap().at_ms, 1_798_687_416_123);
        for at in 0..name.len() {
            let shorter = [&name[..at], &name[at + 1..]].concat();
            assert_eq!(ArchivedName::parse(&shorter), None, "{shorter}");
        }
        assert_eq!(ArchivedName::parse("today.backup"), None);
    }

    #[test]
    fn a_notice_is_not_taken_for_its_backup() {
        let backup = "20261231T032336.123Z_00c0ffee.backup.age";
        let text = format!("{backup}.1798691016123-00000000000000ff.reading");
        let notice =
            ReadNotice { backup: ArchivedName::parse(backup).unwrap(), until_ms: 1_798_691_016_123, reader: 255 };
        assert_eq!(ReadNotice::parse(&text), Some(notice));
        assert_eq!((ArchivedName::parse(&text), ReadNotice::parse(backup)), (None, None));
    }

    #[test]
    fn instants_need_a_zone_and_are_taken_as_people_write_them() {
        for text in ["2026-12-31T03:23:36Z", "2026-12-31 03:23:36 UTC", "2026-12-31T04:23:36+01:00", "20261231T032336Z"]
        {
            assert_eq!(parse_instant(text), Some(1_798_687_416_000), "{text}");
        }
        assert_eq!(parse_instant("2026-12-31T03:23Z"), Some(1_798_687_380_000));
        assert_eq!(parse_instant("2026-12-31 03:23:36"), None);
    }
}
