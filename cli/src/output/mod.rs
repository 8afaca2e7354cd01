//! Results of commands, and the three ways to print them.

use std::io::{self, Write};
use std::time::Duration;

use serde_json::{Value, json};

use self::cache::{CacheReport, TopReport};
use self::data::Data;
use self::json::{json_facts, put_bytes};
use self::membership::Membership;
pub use self::report::{Goal, Report};
use self::report::{Shard, Verdict};
use self::stopped::Stopped;
use self::style::{Format, Style};
use crate::api::cluster::{Eviction, InitAnswer, NodesView, SnapshotAnswer, TransferAnswer};
use crate::api::duration::{format_ms, whole_ms};
use crate::api::namespace::NamespacesView;
use crate::client::kv::{Deleted, Read, Stored};
use crate::exit::Exit;

pub(crate) mod cache;
mod cluster;
pub(crate) mod data;
mod json;
pub(crate) mod membership;
pub(crate) mod report;
pub(crate) mod skipped;
pub mod stopped;
pub mod style;
mod table;
mod topology;
pub(crate) mod units;
pub(crate) mod users;
pub mod visible;

/// The result of a command.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the variants are named after the commands")]
pub enum Output {
    // `meta`: the version is wanted rather than the value.
    Read { key: Vec<u8>, read: Read, meta: bool },
    Stored { key: Vec<u8>, stored: Stored },
    Deleted { key: Vec<u8>, deleted: Deleted },
    Data(Data),
    Stopped(Stopped),
    Membership(Membership),
    Access(users::Access),
    Founded { answer: InitAnswer, count: usize },
    Eviction(Eviction),
    Namespaces(NamespacesView),
    Cache(CacheReport),
    TopKeys(TopReport),
    Status(Report),
    Topology(Report),
    Waited { goal: Goal, waited: Duration, report: Report },
    Nodes(NodesView),
    Shards(Vec<Shard>),
    Shard(Shard),
    Transferred(TransferAnswer),
    Snapshotted(SnapshotAnswer),
    // The results were printed as they came.
    Streamed,
    Version { program: String, node: Option<String> },
}

impl Output {
    #[expect(clippy::wildcard_enum_match_arm, reason = "most results are a success")]
    pub(crate) fn exit(&self) -> Exit {
        match self {
            Self::Read { read, .. } if read.found.is_none() => Exit::NotFound,
            Self::Status(report) if report.verdict != Verdict::Healthy => Exit::Unhealthy,
            Self::Topology(report) if report.cluster.is_none() => Exit::Unavailable,
            Self::Waited { goal, report, .. } if !report.meets(*goal) => Exit::WaitDeadline,
            Self::Data(data) => data.exit(),
            Self::Stopped(stopped) => stopped.exit(),
            Self::Membership(membership) => membership.exit(),
            _ => Exit::Done,
        }
    }

    /// Returns the message for standard error.
    #[expect(clippy::wildcard_enum_match_arm, reason = "most results have none")]
    pub fn remarks(&self) -> Option<String> {
        match self {
            Self::Read { key, read, .. } if read.found.is_none() => {
                Some(format!("there is no key {}", visible::line(key)))
            }
            Self::Founded { answer, count: 1 } if answer.founded => Some(
                "bootstrapped a cluster of 1 node, which holds the only copy of the data; to \
                 tolerate a failure, add two nodes with `steadfast node add PEER_HOST:PORT`"
                    .to_owned(),
            ),
            Self::Founded { answer, count } if answer.founded => Some(format!(
                "bootstrapped a cluster of {count} nodes; check it with `steadfast cluster status`"
            )),
            Self::Founded { .. } => Some("the cluster already exists; nothing changed".to_owned()),
            Self::Waited { goal, waited, report } if !report.meets(*goal) => {
                let missing = report.missing(*goal).join("; ");
                Some(format!("error: timed out after {}: {missing}", millis(*waited)))
            }
            Self::Waited { waited, .. } => Some(format!("waited {}", millis(*waited))),
            Self::Status(report) | Self::Topology(report) if !report.silent.is_empty() => {
                let each = report.silent.iter().map(|s| format!("{} ({})", s.endpoint, s.why));
                Some(format!("no response from {}", each.collect::<Vec<_>>().join(", ")))
            }
            Self::Nodes(view) => view.node.map(|node| format!("as seen by n{node}")),
            Self::Cache(CacheReport { silent, .. }) | Self::TopKeys(TopReport { silent, .. }) => {
                cache::missing(silent)
            }
            Self::Data(data) => data.remarks(),
            Self::Access(access) => access.remarks(),
            Self::Stopped(stopped) => stopped.remarks(),
            Self::Membership(membership) => membership.remarks(),
            _ => None,
        }
    }

    /// Prints the result.
    pub fn write(&self, format: Format, style: Style, out: &mut dyn Write) -> io::Result<()> {
        match format {
            // The lines were the result, and are out.
            Format::Json if matches!(self, Self::Data(Data::Exported { file: None, .. })) => Ok(()),
            Format::Json if matches!(self, Self::Stopped(Stopped { file: None, .. })) => Ok(()),
            Format::Json if matches!(self, Self::Streamed) => Ok(()),
            Format::Json => {
                writeln!(visible::JsonLines::new(out, style.terminal), "{}", self.json())
            }
            Format::Raw if style.terminal => out.write_all(visible::text(&self.raw()).as_bytes()),
            Format::Raw => out.write_all(&self.raw()),
            Format::Table => self.write_table(style, out),
        }
    }

    fn write_table(&self, style: Style, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Read { read: Read { found: None, .. }, meta: false, .. } | Self::Streamed => {
                Ok(())
            }
            Self::Read { read, meta: true, .. } => writeln!(out, "{}", table::meta(read)),
            Self::Read { read: Read { found: Some(found), .. }, .. } if style.terminal => {
                let text = visible::text(&found.value);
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
            Self::Data(data) => data.write_table(style, out),
            Self::Access(access) => writeln!(out, "{}", access.table(style)),
            Self::Stopped(stopped) => stopped.write_table(style, out),
            Self::Membership(membership) => membership.write_table(style, out),
            Self::Founded { answer, .. } => writeln!(out, "cluster {}", answer.cluster),
            Self::Eviction(eviction) => writeln!(out, "{}", eviction.policy),
            Self::Namespaces(view) => writeln!(out, "{}", cache::namespace_table(view, style)),
            Self::Cache(report) => writeln!(out, "{}", report.table(style)),
            Self::TopKeys(report) => writeln!(out, "{}", report.table(style)),
            Self::Status(report) => cluster::status(report, style, out),
            Self::Topology(report) => topology::write(report, style, out),
            Self::Waited { report, .. } => cluster::headline(report, style, out),
            Self::Nodes(view) => writeln!(out, "{}", cluster::node_list(view, style)),
            Self::Shards(shards) => writeln!(out, "{}", cluster::shards(shards, style)),
            Self::Shard(shard) => cluster::shard(shard, style, out),
            Self::Transferred(answer) => {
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

    /// Returns the one thing that a script wants.
    fn raw(&self) -> Vec<u8> {
        match self {
            Self::Read { read, meta, .. } => match &read.found {
                None => Vec::new(),
                Some(found) if *meta => found.etag.clone().into_bytes(),
                Some(found) => found.value.to_vec(),
            },
            Self::Stored { stored, .. } => stored.etag.clone().into_bytes(),
            Self::Deleted { deleted, .. } => deleted.existed.to_string().into_bytes(),
            Self::Data(data) => data.raw(),
            Self::Access(access) => access.raw().into_bytes(),
            Self::Streamed => Vec::new(),
            Self::Stopped(stopped) => stopped.raw(),
            Self::Membership(membership) => membership.raw(),
            Self::Founded { answer, .. } => answer.cluster.clone().into_bytes(),
            Self::Eviction(eviction) => eviction.policy.clone().into_bytes(),
            Self::Namespaces(view) => cache::namespace_names(view),
            Self::Cache(report) => {
                report.hit_ratio.map(|ratio| ratio.to_string()).unwrap_or_default().into_bytes()
            }
            Self::TopKeys(report) => report.raw(),
            Self::Status(report) | Self::Topology(report) | Self::Waited { report, .. } => {
                report.headline().into_bytes()
            }
            Self::Nodes(view) => table::ids(view.nodes.iter().map(|node| node.view.id)),
            Self::Shards(shards) => table::ids(shards.iter().map(|shard| shard.id)),
            Self::Shard(Shard { leader, .. }) => {
                leader.map(|node| node.to_string()).unwrap_or_default().into_bytes()
            }
            Self::Transferred(answer) => answer.leader.to_string().into_bytes(),
            Self::Snapshotted(answer) => answer.index.to_string().into_bytes(),
            Self::Version { program, .. } => program.clone().into_bytes(),
        }
    }

    fn json(&self) -> Value {
        match self {
            Self::Read { key, read, meta } => json_read(key, read, *meta),
            Self::Stored { key, stored } => {
                let mut object = json!({
                    "created": stored.created,
                    "etag": stored.etag,
                    "revision": stored.revision.to_string(),
                    "expires_in_ms": stored.expires_in_ms,
                    "facts": json_facts(&stored.facts),
                });
                put_bytes(&mut object, "key", key);
                object
            }
            Self::Deleted { key, deleted } => {
                let mut object = json!({
                    "existed": deleted.existed,
                    "revision": deleted.revision.to_string(),
                    "facts": json_facts(&deleted.facts),
                });
                put_bytes(&mut object, "key", key);
                object
            }
            Self::Data(data) => data.json(),
            Self::Access(access) => access.json(),
            Self::Streamed => json!(null),
            Self::Stopped(stopped) => json!(stopped),
            Self::Membership(membership) => membership.json(),
            Self::Founded { answer, .. } => json!(answer),
            Self::Eviction(eviction) => json!(eviction),
            Self::Namespaces(view) => json!(view),
            Self::Cache(report) => json!(report),
            Self::TopKeys(report) => json!(report),
            Self::Status(report) | Self::Topology(report) => json_report(report),
            Self::Waited { goal, waited, report } => {
                let mut object = json_report(report);
                object["goal"] = json!(goal);
                object["met"] = json!(report.meets(*goal));
                object["waited_ms"] = json!(whole_ms(*waited));
                object["missing"] = json!(report.missing(*goal));
                object
            }
            Self::Nodes(view) => json!(view),
            Self::Shards(shards) => json!({ "shards": shards }),
            Self::Shard(shard) => json!(shard),
            Self::Transferred(answer) => json!(answer),
            Self::Snapshotted(answer) => json!(answer),
            Self::Version { program, node } => json!({ "version": program, "node": node }),
        }
    }
}

/// Returns how long it took, to a tenth of a second once that is little beside it.
fn millis(time: Duration) -> String {
    let ms = whole_ms(time);
    format_ms(if 1_000 < ms { ms - ms % 100 } else { ms })
}

fn json_report(report: &Report) -> Value {
    let mut object = json!(report);
    object["headline"] = json!(report.headline());
    object
}

fn json_read(key: &[u8], read: &Read, meta: bool) -> Value {
    let mut object = json!({ "found": read.found.is_some(), "facts": json_facts(&read.facts) });
    put_bytes(&mut object, "key", key);
    if let Some(found) = &read.found {
        object["etag"] = json!(found.etag);
        object["revision"] = json!(found.revision.to_string());
        object["expires_in_ms"] = json!(found.expires_in_ms);
        if !meta {
            put_bytes(&mut object, "value", &found.value);
        }
    }
    object
}

#[cfg(test)]
mod tests;
