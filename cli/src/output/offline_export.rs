//! Prints the summary of an offline export: its age and completeness.

#![expect(missing_docs, reason = "some fields are plain ids and counts")]

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;
use steadfast_client::api::units::{format_age, format_utc};
use steadfast_client::exit::Exit;

use super::style::TerminalStyle;
use super::table::table_fitted_to_width;

/// The summary of an export that read data directories instead of a running cluster.
#[derive(Clone, Debug, Default, Serialize)]
pub struct OfflineExportSummary {
    pub keys: u64,
    /// The file that the export went to; `None`: standard output.
    pub file: Option<PathBuf>,
    pub shards: Vec<OfflineShardSummary>,
    /// Shards that the cluster has and the data directories lack.
    pub missing: Vec<UnexportedShard>,
    /// The logs that were read although they are damaged.
    pub damaged_logs: Vec<DamagedLog>,
    /// The writes that `--stop-before` has left out, in the order of each shard's log.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<LeftOutWrite>,
}

#[derive(Clone, Debug, Serialize)]
pub struct LeftOutWrite {
    pub shard: u32,
    pub entry: u64,
    pub command: &'static str,
    pub db: u8,
    /// The keys that the write names, with all but printable ASCII escaped.
    pub keys: Vec<String>,
    /// Whether the replica knew the write to be committed.
    pub committed: bool,
}

impl LeftOutWrite {
    fn describe(&self) -> String {
        let Self { shard, entry, command, db, keys, committed } = self;
        let keys = String::from_iter(keys.iter().map(|key| format!(" \"{key}\"")));
        let db = if *db == 0 { String::new() } else { format!(" in database {db}") };
        format!("  s{shard}:{entry} {command}{keys}{db}{}", if *committed { ", committed" } else { "" })
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct DamagedLog {
    pub data: PathBuf,
    pub damage: String,
    /// The shards that were read from this log, including shard 0.
    pub shards: Vec<ShardBeforeDamage>,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub struct ShardBeforeDamage {
    pub shard: u32,
    /// How many entries the shard is known to have had after the damage. The damaged part may have held more.
    pub lost_entries: u64,
}

impl DamagedLog {
    fn describe(&self) -> String {
        let lost = self.shards.iter().filter(|it| 0 < it.lost_entries).map(|it| match it.shard {
            0 => format!("{} of s0 (users, functions and settings)", it.lost_entries),
            shard => format!("{} of s{shard}", it.lost_entries),
        });
        let lost = match lost.collect::<Vec<_>>().join(", ") {
            none if none.is_empty() => {
                "No entries are known to be lost, but the damaged part may have held the last".into()
            }
            some => format!("At least these entries are LOST: {some}"),
        };
        format!(
            "warning: the log in {} is damaged: {}\n  Its shards are read up to the damage: see LAST WRITE. {lost}.",
            self.data.display(),
            self.damage
        )
    }
}

/// A shard, as its most advanced replica has it.
#[derive(Clone, Debug, Serialize)]
pub struct OfflineShardSummary {
    pub shard: u32,
    /// The node whose replica was read.
    pub node: u32,
    pub keys: u64,
    /// The last log entry that the exported keys reflect.
    pub entry: u64,
    /// When `entry` was proposed, in Unix milliseconds.
    pub as_of_ms: u64,
    /// How long ago `entry` was proposed.
    pub age_ms: u64,
    /// How many entries the replica's log has beyond the last one that the replica knew to be committed.
    pub uncommitted: u64,
    /// What was unreadable, forcing a fallback to older state.
    pub damaged: Vec<String>,
}

/// A shard of which nothing was read.
#[derive(Clone, Debug, Serialize)]
pub struct UnexportedShard {
    pub shard: u32,
    /// The nodes that have the shard, by the cluster map.
    pub nodes: Vec<u32>,
}

impl OfflineExportSummary {
    pub(super) fn exit_code(&self) -> Exit {
        if self.missing.is_empty() && self.damaged_logs.is_empty() { Exit::Done } else { Exit::Unhealthy }
    }

    pub(super) fn write_table(&self, style: TerminalStyle, out: &mut dyn Write) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        writeln!(out, "exported {} keys to {}\n\n{}", self.keys, file.display(), self.to_table(style))
    }

    /// Reports how complete the export is, plus the summary if the lines went to standard output.
    pub(super) fn stderr_message(&self) -> Option<String> {
        let mut said = Vec::new();
        if self.file.is_none() {
            let style = TerminalStyle { is_terminal: false, colour: false, unicode: false, width: None };
            said.push(format!("exported {} keys\n\n{}\n", self.keys, self.to_table(style)));
        }
        said.push(self.describe_reach());
        Some(said.join("\n"))
    }

    pub(super) fn damage_warnings(&self) -> impl Iterator<Item = String> {
        let snapshots = self.shards.iter().flat_map(|shard| &shard.damaged);
        let snapshots = snapshots.map(|what| format!("warning: {what}; older data was used instead"));
        let heading =
            "--stop-before LEAVES OUT these writes, which were acknowledged if their leader got past that entry:";
        let left_out = self.left_out.first().map(|_| heading.to_owned()).into_iter();
        let left_out = left_out.chain(self.left_out.iter().map(LeftOutWrite::describe));
        snapshots.chain(self.damaged_logs.iter().map(DamagedLog::describe)).chain(left_out)
    }

    pub(super) fn describe_reach(&self) -> String {
        let mut said = Vec::from_iter(self.damage_warnings());
        for UnexportedShard { shard, nodes } in &self.missing {
            let nodes: Vec<_> = nodes.iter().map(|node| format!("n{node}")).collect();
            let nodes = nodes.join(", ");
            said.push(format!(
                "warning: shard s{shard} is not in these directories; the map places it on \
                 {nodes}: add their directories"
            ));
        }
        match self.shards.iter().map(|shard| shard.uncommitted).sum::<u64>() {
            0 if self.damaged_logs.is_empty() => said.push("all of it was committed".to_owned()),
            0 => {}
            count => said.push(format!(
                "it includes the last entries of the logs ({count}), whose writes may have been acknowledged or timed out"
            )),
        }
        said.push("nodes whose directories were not given may have later writes".to_owned());
        said.join("\n")
    }

    pub(super) fn to_raw(&self) -> Vec<u8> {
        let count = self.file.as_ref().map(|_file| self.keys.to_string());
        count.unwrap_or_default().into_bytes()
    }

    pub(super) fn to_table(&self, style: TerminalStyle) -> String {
        let row = |shard: &OfflineShardSummary| {
            vec![
                format!("s{}", shard.shard),
                format!("n{}", shard.node),
                shard.keys.to_string(),
                shard.entry.to_string(),
                shard.uncommitted.to_string(),
                format_utc(shard.as_of_ms),
                format_age(Duration::from_millis(shard.age_ms)),
            ]
        };
        let header = ["SHARD", "FROM", "KEYS", "UP TO ENTRY", "UNCOMMITTED", "LAST WRITE (UTC)", "AGE"];
        let numbers = ["KEYS", "UP TO ENTRY", "UNCOMMITTED"];
        table_fitted_to_width(&header, self.shards.iter().map(row).collect(), &numbers, style)
    }
}
