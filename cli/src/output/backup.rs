//! Prints what a backup holds, and what a recovery keeps.

#![expect(missing_docs, reason = "most fields are plain names and counts")]

use std::path::PathBuf;

use serde::Serialize;
use steadfast_client::api::units::{format_size, format_utc};

use super::escape::escape_line;
use super::move_check::{MoveFinding, describe_move};
use super::offline_export::{OfflineExportSummary, UnexportedShard};
use super::skipped::SkippedImportKeys;
use super::style::TerminalStyle;

/// A standby whose stream runs is never further behind.
const STALE_MS: u64 = 60_000;

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "snake_case", tag = "result")]
pub enum BackupOutput {
    /// `sources`: the replicas of stopped nodes that the backup was read from.
    Taken {
        backup: BackupDescription,
        sources: Option<OfflineExportSummary>,
    },
    /// `fits_cluster`: the id of the cluster that the backup was checked against, if a cluster was at hand.
    Checked {
        backup: BackupDescription,
        fits_cluster: Option<String>,
        nodes: Vec<RestoredShare>,
        notes: Vec<String>,
    },
    /// `left_out`: expired or ephemeral keys. `notes`: where the cluster is full, and what it will evict.
    Restored {
        backup: BackupDescription,
        stored: u64,
        left_out: u64,
        nodes: Vec<RestoredShare>,
        notes: Vec<String>,
    },
    Abandoned {
        had_restore: bool,
    },
    /// What restoring a part of a backup would do to the cluster's keys.
    PartChecked {
        taken_at_ms: u64,
        added: usize,
        replaced: usize,
        deleted: usize,
    },
    /// A part of a backup, restored into a cluster that serves.
    #[serde(rename = "part_restored")]
    PartiallyRestored {
        taken_at_ms: u64,
        stored: u64,
        deleted: u64,
    },
    /// An RDB file.
    Exported {
        file: PathBuf,
        keys: u64,
        taken_at_ms: u64,
        left_out: SkippedImportKeys,
    },
    /// A cluster that no longer follows `source`. `paused_ms`: for how long a cut-over has kept writers waiting.
    Opened {
        source: String,
        as_of_ms: Option<u64>,
        paused_ms: Option<u64>,
    },
    /// Two clusters that have changed roles. `paused_ms`: for how long neither took writes, unless that began earlier.
    Switched {
        from: String,
        to: String,
        paused_ms: Option<u64>,
    },
    MoveChecked {
        source: String,
        findings: Vec<MoveFinding>,
    },
    /// A replicator whose cluster another command has opened.
    Relieved,
    RecoveryPlan {
        cluster: String,
        sources: OfflineExportSummary,
        /// What all keys count against the `memory_max` of the one node that is left.
        memory_bytes: u64,
        /// The part of `memory_bytes` that is of the node's own replicas.
        memory_bytes_before: u64,
        /// The `memory_max` of the node's settings, or else the one that it last ran with, if that is known.
        memory_bytes_max: Option<u64>,
        /// Why the recovery would be refused: a line for each node that is not lost.
        answering: Vec<String>,
    },
    Recovered {
        data: PathBuf,
        former_files: PathBuf,
    },
}

/// What a node that has a `memory_max` gets of a backup. Before a restore, it holds nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct RestoredShare {
    pub node: u32,
    pub bytes: u64,
    pub bytes_max: u64,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct BackupDescription {
    /// The backup's file. `None`: standard output. `-`: standard input.
    pub file: Option<PathBuf>,
    pub file_bytes: u64,
    pub cluster: String,
    pub release: String,
    pub taken_at_ms: u64,
    pub shards: usize,
    pub keys: u64,
    /// What the keys count against `memory_max`.
    pub memory_bytes: u64,
    /// `None`: the backup is of a later release, whose settings this one cannot read.
    #[serde(flatten)]
    pub settings: Option<SettingsCounts>,
    /// Whether the cluster had restored only a part of another backup when this backup was taken.
    pub has_unfinished_restore: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<CopiedStore>,
}

/// What a cluster was following when it was backed up.
#[derive(Clone, Debug, Serialize)]
pub struct CopiedStore {
    pub source: String,
    /// The instant up to which the cluster was known to have the source's writes.
    pub as_of_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct SettingsCounts {
    pub users: usize,
    pub namespaces: usize,
    pub libraries: usize,
}

impl BackupOutput {
    /// Returns the output as text for people.
    pub fn to_table(&self, style: TerminalStyle) -> String {
        match self {
            Self::Taken { backup, sources } => {
                let sources = sources.iter().map(|it| format!("\n\n{}\n\n{}", it.to_table(style), it.describe_reach()));
                let sources = String::from_iter(sources);
                format!("backed up {} keys to {}\n{}{sources}", backup.keys, backup.name(), backup.details())
            }
            Self::Checked { backup, fits_cluster, nodes, notes } => {
                let fits = fits_cluster.iter().map(|id| format!("\n  fits     the limits and memory of cluster {id}"));
                format!(
                    "{} is a whole backup\n{}{}{}",
                    backup.name(),
                    backup.details(),
                    String::from_iter(fits),
                    memory_lines(nodes, notes)
                )
            }
            Self::PartChecked { .. } => "the part has passed the checks; nothing was changed".to_owned(),
            Self::PartiallyRestored { taken_at_ms, stored, deleted } => {
                format!("restored {stored} keys as of {} UTC, and deleted {deleted}", format_utc(*taken_at_ms))
            }
            Self::Exported { file, keys, taken_at_ms, .. } => {
                format!("exported {keys} keys to {}, as of {} UTC", file.display(), format_utc(*taken_at_ms))
            }
            Self::Opened { source, as_of_ms, paused_ms } => describe_opening(source, *as_of_ms, *paused_ms),
            Self::Switched { from, to, paused_ms } => format!(
                "cluster {to} takes writes, and cluster {from} is its standby\n  \
 state  no write was lost{}\n  \
 next   point all clients and backups at {to:.8}, and stream back, with the addresses and the logins exchanged;\n         \
 at {from:.8}, run `steadfast job retire ID` for each backup that has moved",
                paused_ms.map(|ms| format!("; neither took writes for {ms} ms")).unwrap_or_default()
            ),
            Self::MoveChecked { source, findings } => describe_move(source, findings),
            Self::Relieved => "the cluster has been opened to writes, so the following has ended".to_owned(),
            Self::Abandoned { had_restore: false } => "the cluster has no unfinished restore".to_owned(),
            Self::Abandoned { had_restore: true } => "the restore is abandoned, and the cluster takes writes\n  \
                 state  it keeps what had arrived: keys and users may be missing\n  \
                 next   before another restore, empty it with FLUSHALL at its Redis port, or bootstrap a new cluster"
                .to_owned(),
            Self::Restored { backup, stored, left_out, nodes, notes } => {
                let left_out =
                    if *left_out == 0 { String::new() } else { format!("; {left_out} had expired or were ephemeral") };
                format!(
                    "restored {stored} keys from {}{left_out}\n{}{}",
                    backup.name(),
                    backup.details(),
                    memory_lines(nodes, notes)
                )
            }
            Self::RecoveryPlan { cluster, sources, memory_bytes, memory_bytes_before, memory_bytes_max, answering } => {
                let lost = sources.missing.iter().map(|UnexportedShard { shard, nodes }| {
                    let nodes: Vec<_> = nodes.iter().map(|node| format!("n{node}")).collect();
                    format!("\nALL KEYS OF s{shard} ARE LOST, unless you add the directory of {}", nodes.join(" or "))
                });
                let damage = sources.damage_warnings().map(|it| format!("\n{it}"));
                let answering = answering.iter().map(|it| format!("\nTHE RECOVERY WOULD BE REFUSED: {it}"));
                format!(
                    "cluster {cluster} would keep {} keys\n\n{}\n\n\
                     Writes after each LAST WRITE are lost. UNCOMMITTED entries are kept, since they may have been \
                     acknowledged.\nShards end at different moments, so a transaction across them may be kept in part.\n\
                     {}{}",
                    sources.keys,
                    sources.to_table(style),
                    describe_recovered_memory(*memory_bytes_before, *memory_bytes, *memory_bytes_max),
                    lost.chain(damage).chain(answering).collect::<String>()
                )
            }
            Self::Recovered { data, former_files } => format!(
                "{} is now the only node of a new cluster; its former files are in {}\n  \
                 next   start it as before; start new nodes on empty directories, and add each: steadfast node add PEER_HOST:PORT",
                data.display(),
                former_files.display()
            ),
        }
    }

    pub(super) fn to_raw(&self) -> String {
        match self {
            Self::Taken { backup, .. } | Self::Checked { backup, .. } => backup.keys.to_string(),
            Self::Restored { stored, .. }
            | Self::PartiallyRestored { stored, .. }
            | Self::Exported { keys: stored, .. } => stored.to_string(),
            Self::PartChecked { added, replaced, .. } => (added + replaced).to_string(),
            Self::RecoveryPlan { cluster, .. } | Self::Switched { to: cluster, .. } => cluster.clone(),
            Self::MoveChecked { findings, .. } => findings.iter().filter(|it| it.is_gap()).count().to_string(),
            Self::Recovered { .. } | Self::Abandoned { .. } | Self::Opened { .. } | Self::Relieved => String::new(),
        }
    }
}

fn describe_opening(source: &str, as_of_ms: Option<u64>, paused_ms: Option<u64>) -> String {
    let (state, next) = match (paused_ms, as_of_ms) {
        (Some(ms), _) => (
            format!(
                "it has all of the source's data; writers were paused for {ms} ms, and the source now refuses them"
            ),
            "point all clients at this cluster",
        ),
        (None, Some(ms)) => (
            format!("it has the source's data as of {} UTC, and nothing that was written there later", format_utc(ms)),
            "keep clients away from the source, which still takes writes if it runs, and point them at this cluster",
        ),
        (None, None) => {
            ("it may have only a part of the source's data".to_owned(), "check the data before clients use it")
        }
    };
    format!("the cluster no longer follows {source}, and takes writes\n  state  {state}\n  next   {next}")
}

fn memory_lines(nodes: &[RestoredShare], notes: &[String]) -> String {
    let shares = nodes.iter().map(|RestoredShare { node, bytes, bytes_max }| {
        format!("\n  memory   n{node} gets {} of its {}", format_size(*bytes), format_size(*bytes_max))
    });
    shares.chain(notes.iter().map(|note| format!("\n  note     {note}"))).collect()
}

fn describe_recovered_memory(before_bytes: u64, bytes: u64, bytes_max: Option<u64>) -> String {
    let change = format!("The one node held {} and will hold {}", format_size(before_bytes), format_size(bytes));
    match bytes_max.map(|max| (format_size(max), bytes <= max)) {
        None => format!("{change}: with a lower memory_max it evicts keys, or refuses writes."),
        Some((max, true)) => format!("{change}, within its memory_max of {max}."),
        Some((max, false)) => {
            format!("{change}, MORE THAN ITS memory_max of {max}: it evicts keys, or refuses writes.")
        }
    }
}

impl BackupDescription {
    /// Whether `--keep` applies: a backup of an empty, half-restored or stale cluster must not displace good ones.
    pub fn may_displace_others(&self) -> bool {
        0 < self.keys && !self.has_unfinished_restore && self.staleness_warning().is_none()
    }

    /// Returns a warning if the backup is of a standby that was far behind its source.
    pub fn staleness_warning(&self) -> Option<String> {
        let CopiedStore { source, as_of_ms } = self.copy_of.as_ref()?;
        let as_of_ms = as_of_ms.filter(|at_ms| STALE_MS < self.taken_at_ms.saturating_sub(*at_ms))?;
        Some(format!(
            "warning: this standby of {} has had no write since {} UTC, so the backup is older than its date; start its stream again",
            escape_line(source.as_bytes()),
            format_utc(as_of_ms)
        ))
    }

    fn name(&self) -> String {
        match &self.file {
            None => "standard output".to_owned(),
            Some(file) if file.as_os_str() == "-" => "standard input".to_owned(),
            Some(file) => file.display().to_string(),
        }
    }

    fn details(&self) -> String {
        let Self { cluster, release, shards, keys, .. } = self;
        let settings =
            self.settings.as_ref().map_or_else(String::new, |SettingsCounts { users, namespaces, libraries }| {
                format!(", users: {users}, namespaces: {namespaces}, libraries: {libraries}")
            });
        let warning = if self.has_unfinished_restore {
            "\n  WARNING  it was taken during a restore that had not finished, so it may lack keys and users"
        } else {
            ""
        };
        let copy =
            self.copy_of.iter().filter_map(|it| Some((escape_line(it.source.as_bytes()), format_utc(it.as_of_ms?))));
        let copy = String::from_iter(
            copy.map(|(source, time)| format!("\n  standby  of {source}, last known to be current at {time} UTC")),
        );
        format!(
            "  taken    {} UTC, of cluster {cluster}, by release {release}{copy}\n  \
             holds    keys: {keys}, shards: {shards}{settings}\n  \
             size     {} in the file, {} in memory{warning}",
            format_utc(self.taken_at_ms),
            format_size(self.file_bytes),
            format_size(self.memory_bytes)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_restore_keeps_its_released_name_in_json() {
        let output = BackupOutput::PartiallyRestored { taken_at_ms: 1, stored: 2, deleted: 3 };
        assert_eq!(serde_json::to_value(output).unwrap()["result"], "part_restored");
    }
}
