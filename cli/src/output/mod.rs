//! Results of commands, and the three ways to print them.

use std::io::{self, Write};
use std::time::Duration;

use serde_json::{Value, json};
use steadfast_client::api::cluster::{Eviction, InitAnswer, NodesView, SnapshotAnswer, TransferAnswer};
use steadfast_client::api::health::{ClusterHealthVerdict, ClusterReport, ClusterWaitGoal, ShardSummary};
use steadfast_client::api::jobs::JobsView;
use steadfast_client::api::membership::FinishedUpgrade;
use steadfast_client::api::namespace::NamespacesView;
pub use steadfast_client::api::skipped;
use steadfast_client::api::units::{duration_to_ms, format_ms};
use steadfast_client::exit::Exit;
use steadfast_client::kv::{Deleted, Read, Stored};

use self::cache::{CacheStatsReport, TopKeysReport};
use self::data::KeyCommandOutput;
use self::json::{insert_text_or_base64_field, response_metadata_json};
use self::membership::MembershipCliOutput;
use self::offline_export::OfflineExportSummary;
use self::style::{OutputFormat, TerminalStyle};

pub mod backup;
pub(crate) mod cache;
mod cluster;
pub(crate) mod data;
pub(crate) mod doctor;
pub mod escape;
mod jobs;
mod json;
pub(crate) mod membership;
pub mod move_check;
pub mod offline_export;
pub(crate) mod sessions;
pub mod style;
mod table;
mod topology;
pub(crate) mod users;

#[derive(Clone, Debug)]
pub enum CliCommandResult {
    // `meta`: the version is wanted rather than the value.
    Read { key: Vec<u8>, read: Read, meta: bool },
    Stored { key: Vec<u8>, stored: Stored },
    Deleted { key: Vec<u8>, deleted: Deleted },
    Keys(KeyCommandOutput),
    OfflineExport(OfflineExportSummary),
    Backup(backup::BackupOutput),
    UpgradeFinished(FinishedUpgrade),
    Membership(MembershipCliOutput),
    Access(users::AclCliOutput),
    Sessions(sessions::SessionOutput),
    // A command that ran under a lock has printed its own results.
    CommandEnded { code: u8 },
    Bootstrapped { answer: InitAnswer, count: usize },
    Eviction(Eviction),
    Namespaces(NamespacesView),
    Jobs(JobsView),
    Cache(CacheStatsReport),
    TopKeys(TopKeysReport),
    Status(ClusterReport),
    Topology(ClusterReport),
    Doctor(doctor::DoctorReport),
    Waited { goal: ClusterWaitGoal, waited: Duration, report: ClusterReport },
    MayStop { why: String },
    Nodes(NodesView),
    Shards(Vec<ShardSummary>),
    Shard(ShardSummary),
    LeaderTransferred(TransferAnswer),
    Snapshotted(SnapshotAnswer),
    // The results were printed as they came.
    Streamed,
    Version { program: String, node: Option<String> },
}

impl CliCommandResult {
    #[expect(clippy::wildcard_enum_match_arm, reason = "most results are a success")]
    pub(crate) fn exit_code(&self) -> Exit {
        match self {
            Self::Read { read, .. } if read.found.is_none() => Exit::NotFound,
            Self::Status(report) if report.verdict != ClusterHealthVerdict::Healthy => Exit::Unhealthy,
            Self::Topology(report) if report.cluster.is_none() => Exit::Unavailable,
            Self::Waited { goal, report, .. } if !report.meets_goal(*goal) => Exit::WaitDeadline,
            Self::Doctor(report) => report.exit_code(),
            Self::Backup(backup::BackupOutput::Exported { left_out, .. }) if !left_out.is_empty() => Exit::Unhealthy,
            Self::Backup(backup::BackupOutput::MoveChecked { findings, .. })
                if findings.iter().any(|it| it.is_gap()) =>
            {
                Exit::Unhealthy
            }
            Self::Access(users::AclCliOutput::Imported { left_out, .. }) if !left_out.is_empty() => Exit::Unhealthy,
            Self::Keys(data) => data.exit_code(),
            Self::OfflineExport(stopped) => stopped.exit_code(),
            Self::Membership(membership) => membership.exit_code(),
            _ => Exit::Done,
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "most results have none")]
    pub fn stderr_message(&self) -> Option<String> {
        match self {
            Self::Read { key, read, .. } if read.found.is_none() => {
                Some(format!("there is no key {}", escape::escape_line(key)))
            }
            Self::Bootstrapped { answer, count: 1 } if answer.founded => Some(
                "bootstrapped a cluster of 1 node, which holds the only copy of the data; to \
                 tolerate a failure, add two nodes with `steadfast node add PEER_HOST:PORT`"
                    .to_owned(),
            ),
            Self::Bootstrapped { answer, count } if answer.founded => {
                Some(format!("bootstrapped a cluster of {count} nodes; check it with `steadfast cluster status`"))
            }
            Self::Backup(backup::BackupOutput::Exported { left_out, .. }) => left_out.stderr_message(),
            Self::Bootstrapped { .. } => Some("the cluster already exists; nothing changed".to_owned()),
            Self::Waited { goal, waited, report } if !report.meets_goal(*goal) => {
                let missing = report.unmet_conditions(*goal).join("; ");
                Some(format!("error: timed out after {}: {missing}", format_elapsed(*waited)))
            }
            Self::Waited { waited, .. } => Some(format!("waited {}", format_elapsed(*waited))),
            Self::Status(report) | Self::Topology(report) if !report.silent.is_empty() => {
                let each = report.silent.iter().map(|s| format!("{} ({})", s.endpoint, s.why));
                Some(format!("no response from {}", each.collect::<Vec<_>>().join(", ")))
            }
            Self::Nodes(view) => view.node.map(|node| format!("as seen by n{node}")),
            Self::Cache(CacheStatsReport { silent, .. }) | Self::TopKeys(TopKeysReport { silent, .. }) => {
                cache::unresponsive_nodes_note(silent)
            }
            Self::Doctor(report) => report.stderr_message(),
            Self::Keys(data) => data.stderr_message(),
            Self::Access(access) => access.stderr_message(),
            Self::OfflineExport(stopped) => stopped.stderr_message(),
            Self::Membership(membership) => membership.stderr_message(),
            _ => None,
        }
    }

    pub fn write(&self, format: OutputFormat, style: TerminalStyle, out: &mut dyn Write) -> io::Result<()> {
        match format {
            // The lines were the result, and are out.
            OutputFormat::Json if matches!(self, Self::Keys(KeyCommandOutput::Exported { file: None, .. })) => Ok(()),
            OutputFormat::Json if matches!(self, Self::OfflineExport(OfflineExportSummary { file: None, .. })) => {
                Ok(())
            }
            OutputFormat::Json if matches!(self, Self::Streamed) => Ok(()),
            OutputFormat::Json => {
                writeln!(escape::JsonLinesWriter::new(out, style.is_terminal), "{}", self.to_json())
            }
            OutputFormat::Raw if style.is_terminal => {
                out.write_all(escape::escape_controls_keep_newlines(&self.to_raw()).as_bytes())
            }
            OutputFormat::Raw => out.write_all(&self.to_raw()),
            OutputFormat::Table => self.write_table(style, out),
        }
    }

    fn write_table(&self, style: TerminalStyle, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Read { read: Read { found: None, .. }, meta: false, .. }
            | Self::Streamed
            | Self::CommandEnded { .. } => Ok(()),
            Self::Read { read, meta: true, .. } => writeln!(out, "{}", table::key_metadata_table(read)),
            Self::Read { read: Read { found: Some(found), .. }, .. } if style.is_terminal => {
                let text = escape::escape_controls_keep_newlines(&found.value);
                writeln!(out, "{}", text.strip_suffix('\n').unwrap_or(&text))
            }
            Self::Read { read: Read { found: Some(found), .. }, .. } => out.write_all(&found.value),
            Self::Stored { stored, .. } => {
                let what = if stored.created { "created" } else { "replaced" };
                writeln!(out, "{what}, now version {}", stored.etag)
            }
            Self::Deleted { deleted: Deleted { existed: true, .. }, .. } => {
                writeln!(out, "deleted")
            }
            Self::Deleted { .. } => writeln!(out, "was not there"),
            Self::Doctor(report) => report.write_table(style, out),
            Self::Keys(data) => data.write_table(style, out),
            Self::Access(access) => writeln!(out, "{}", access.to_table(style)),
            Self::Sessions(sessions) => writeln!(out, "{}", sessions.to_table(style)),
            Self::OfflineExport(stopped) => stopped.write_table(style, out),
            Self::Backup(backup) => writeln!(out, "{}", backup.to_table(style)),
            Self::UpgradeFinished(FinishedUpgrade { release }) => writeln!(out, "the cluster runs release {release}"),
            Self::Membership(membership) => membership.write_table(style, out),
            Self::Bootstrapped { answer, .. } => writeln!(out, "cluster {}", answer.cluster),
            Self::Eviction(eviction) => writeln!(out, "{}", eviction.policy),
            Self::Namespaces(view) => writeln!(out, "{}", cache::namespace_table(view, style)),
            Self::Jobs(view) => writeln!(out, "{}", jobs::job_table(view, style)),
            Self::Cache(report) => writeln!(out, "{}", report.to_table(style)),
            Self::TopKeys(report) => writeln!(out, "{}", report.to_table(style)),
            Self::Status(report) => cluster::write_cluster_status(report, style, out),
            Self::Topology(report) => topology::write_topology(report, style, out),
            Self::Waited { report, .. } => cluster::write_cluster_health_line(report, style, out),
            Self::MayStop { why } => writeln!(out, "yes: {}", escape::escape_line(why.as_bytes())),
            Self::Nodes(view) => writeln!(out, "{}", cluster::node_list_table(view, style)),
            Self::Shards(shards) => writeln!(out, "{}", cluster::shard_table(shards, style)),
            Self::Shard(shard) => cluster::write_shard_replicas(shard, style, out),
            Self::LeaderTransferred(answer) => {
                writeln!(out, "shard s{} is led by n{}", answer.shard, answer.leader)
            }
            Self::Snapshotted(SnapshotAnswer { shard, node, index }) => {
                writeln!(out, "n{node} has a snapshot of shard s{shard} up to entry {index}")
            }
            Self::Version { program, node } => {
                writeln!(out, "steadfast {program}")?;
                node.iter().try_for_each(|version| writeln!(out, "node      {version}"))
            }
        }
    }

    /// Returns the bare value, for scripts.
    fn to_raw(&self) -> Vec<u8> {
        match self {
            Self::Read { read, meta, .. } => match &read.found {
                None => Vec::new(),
                Some(found) if *meta => found.etag.clone().into_bytes(),
                Some(found) => found.value.to_vec(),
            },
            Self::Stored { stored, .. } => stored.etag.clone().into_bytes(),
            Self::Deleted { deleted, .. } => deleted.existed.to_string().into_bytes(),
            Self::Doctor(report) => report.headline().into_bytes(),
            Self::Keys(data) => data.to_raw(),
            Self::Access(access) => access.to_raw().into_bytes(),
            Self::Sessions(sessions) => sessions.to_raw().into_bytes(),
            Self::Streamed | Self::CommandEnded { .. } => Vec::new(),
            Self::OfflineExport(stopped) => stopped.to_raw(),
            Self::Backup(backup) => backup.to_raw().into_bytes(),
            Self::UpgradeFinished(upgrade) => upgrade.release.clone().into_bytes(),
            Self::Membership(membership) => membership.to_raw(),
            Self::Bootstrapped { answer, .. } => answer.cluster.clone().into_bytes(),
            Self::Eviction(eviction) => eviction.policy.clone().into_bytes(),
            Self::Namespaces(view) => cache::namespace_names_as_lines(view),
            Self::Jobs(view) => Vec::from_iter(view.jobs.iter().map(|job| job.id.to_string())).join(" ").into_bytes(),
            Self::Cache(report) => report.hit_ratio.map(|ratio| ratio.to_string()).unwrap_or_default().into_bytes(),
            Self::TopKeys(report) => report.to_raw(),
            Self::Status(report) | Self::Topology(report) | Self::Waited { report, .. } => {
                report.headline().into_bytes()
            }
            Self::MayStop { .. } => b"yes".to_vec(),
            Self::Nodes(view) => table::ids_to_space_separated_bytes(view.nodes.iter().map(|node| node.view.id)),
            Self::Shards(shards) => table::ids_to_space_separated_bytes(shards.iter().map(|shard| shard.id)),
            Self::Shard(ShardSummary { leader, .. }) => {
                leader.map(|node| node.to_string()).unwrap_or_default().into_bytes()
            }
            Self::LeaderTransferred(answer) => answer.leader.to_string().into_bytes(),
            Self::Snapshotted(answer) => answer.index.to_string().into_bytes(),
            Self::Version { program, .. } => program.clone().into_bytes(),
        }
    }

    fn to_json(&self) -> Value {
        match self {
            Self::Read { key, read, meta } => read_result_json(key, read, *meta),
            Self::Stored { key, stored } => {
                let mut object = json!({
                    "created": stored.created,
                    "etag": stored.etag,
                    "revision": stored.revision.to_string(),
                    "expires_in_ms": stored.expires_in_ms,
                    "facts": response_metadata_json(&stored.facts),
                });
                insert_text_or_base64_field(&mut object, "key", key);
                object
            }
            Self::Deleted { key, deleted } => {
                let mut object = json!({
                    "existed": deleted.existed,
                    "revision": deleted.revision.to_string(),
                    "facts": response_metadata_json(&deleted.facts),
                });
                insert_text_or_base64_field(&mut object, "key", key);
                object
            }
            Self::MayStop { why } => json!({ "may_stop": true, "why": why }),
            Self::Doctor(report) => report.to_json(),
            Self::Keys(data) => data.to_json(),
            Self::Access(access) => access.to_json(),
            Self::Sessions(sessions) => sessions.to_json(),
            Self::Streamed | Self::CommandEnded { .. } => json!(null),
            Self::OfflineExport(stopped) => json!(stopped),
            Self::Backup(stopped) => json!(stopped),
            Self::UpgradeFinished(stopped) => json!(stopped),
            Self::Membership(membership) => membership.to_json(),
            Self::Bootstrapped { answer, .. } => json!(answer),
            Self::Eviction(eviction) => json!(eviction),
            Self::Namespaces(view) => json!(view),
            Self::Jobs(view) => json!(view),
            Self::Cache(report) => json!(report),
            Self::TopKeys(report) => json!(report),
            Self::Status(report) | Self::Topology(report) => cluster_report_json(report),
            Self::Waited { goal, waited, report } => {
                let mut object = cluster_report_json(report);
                object["goal"] = json!(goal);
                object["met"] = json!(report.meets_goal(*goal));
                object["waited_ms"] = json!(duration_to_ms(*waited));
                object["missing"] = json!(report.unmet_conditions(*goal));
                object
            }
            Self::Nodes(view) => json!(view),
            Self::Shards(shards) => json!({ "shards": shards }),
            Self::Shard(shard) => json!(shard),
            Self::LeaderTransferred(answer) => json!(answer),
            Self::Snapshotted(answer) => json!(answer),
            Self::Version { program, node } => json!({ "version": program, "node": node }),
        }
    }
}

/// Formats a duration, truncated to tenths above one second.
fn format_elapsed(time: Duration) -> String {
    let ms = duration_to_ms(time);
    format_ms(if 1_000 < ms { ms - ms % 100 } else { ms })
}

fn cluster_report_json(report: &ClusterReport) -> Value {
    let mut object = json!(report);
    object["headline"] = json!(report.headline());
    object
}

fn read_result_json(key: &[u8], read: &Read, meta: bool) -> Value {
    let mut object = json!({ "found": read.found.is_some(), "facts": response_metadata_json(&read.facts) });
    insert_text_or_base64_field(&mut object, "key", key);
    if let Some(found) = &read.found {
        object["etag"] = json!(found.etag);
        object["revision"] = json!(found.revision.to_string());
        object["expires_in_ms"] = json!(found.expires_in_ms);
        if !meta {
            insert_text_or_base64_field(&mut object, "value", &found.value);
        }
    }
    object
}

#[cfg(test)]
mod tests;
