//! Results of commands, and the three ways to print them.

use std::io::{self, Write};
use std::time::Duration;

use serde_json::{Value, json};

use super::command::cluster::wait::Goal;
use crate::api::cluster::{Eviction, InitAnswer, NodesView, SnapshotAnswer, TransferAnswer};
use crate::api::duration::format_ms;
use crate::api::key::{Shown, shown};
use crate::api::namespace::NamespacesView;
use crate::client::kv::{Deleted, Facts, Read, Stored};
use crate::command::cluster::report::{Report, Shard, Verdict};
use crate::exit::Exit;

pub mod cache;
pub mod data;
pub mod membership;
pub mod stopped;
pub mod style;
pub(crate) mod tables;
mod topology;
pub mod users;
pub mod visible;

use cache::{CacheReport, TopReport};
use data::Data;
use membership::Membership;
use stopped::Stopped;
use style::{Format, Style};

/// The result of a command.
#[derive(Clone, Debug)]
pub enum Output {
    /// A key was looked up.
    Read {
        /// Which one.
        key: Vec<u8>,
        /// What was found.
        read: Read,
        /// Whether its version is wanted rather than its value.
        meta: bool,
    },
    /// A value was stored.
    Stored {
        /// Under which key.
        key: Vec<u8>,
        /// Its new version.
        stored: Stored,
    },
    /// A key is gone.
    Deleted {
        /// Which one.
        key: Vec<u8>,
        /// What became of it.
        deleted: Deleted,
    },
    /// Something else came of keys.
    Data(Data),
    /// Keys of nodes that do not run were exported.
    Stopped(Stopped),
    /// The cluster's members change, or would.
    Membership(Membership),
    /// Who may do what.
    Access(users::Access),
    /// A cluster was bootstrapped.
    Founded {
        /// Which one.
        answer: InitAnswer,
        /// How many nodes it has.
        count: usize,
    },
    /// The eviction policy.
    Eviction(Eviction),
    /// These are the namespaces.
    Namespaces(NamespacesView),
    /// Cache statistics.
    Cache(CacheReport),
    /// Keys that are largest, or used most.
    TopKeys(TopReport),
    /// The cluster's status.
    Status(Report),
    /// Who leads and who follows.
    Topology(Report),
    /// A wait ended.
    Waited {
        /// What was waited for.
        goal: Goal,
        /// How long.
        waited: Duration,
        /// How the cluster was at the end.
        report: Report,
    },
    /// The nodes there are.
    Nodes(NodesView),
    /// The shards there are.
    Shards(Vec<Shard>),
    /// One of them.
    Shard(Shard),
    /// A node leads a shard.
    Transferred(TransferAnswer),
    /// A snapshot was made.
    Snapshotted(SnapshotAnswer),
    /// The results were printed as they came.
    Streamed,
    /// Versions.
    Version {
        /// Of this program.
        program: String,
        /// Of a node, if one answered.
        node: Option<String>,
    },
}

impl Output {
    /// Returns the exit code.
    pub fn exit(&self) -> Exit {
        match self {
            Self::Read { read, .. } if read.found.is_none() => Exit::NotFound,
            Self::Status(report) if report.verdict != Verdict::Healthy => Exit::Unhealthy,
            Self::Topology(report) if report.cluster.is_none() => Exit::Unavailable,
            Self::Waited { goal, report, .. } if !report.meets(*goal) => Exit::WaitDeadline,
            Self::Data(data) => data.exit(),
            Self::Stopped(stopped) => stopped.exit(),
            Self::Membership(membership) => membership.exit(),
            Self::Read { .. }
            | Self::Stored { .. }
            | Self::Deleted { .. }
            | Self::Founded { .. }
            | Self::Eviction(_)
            | Self::Namespaces(_)
            | Self::Cache(_)
            | Self::Access(_)
            | Self::TopKeys(_)
            | Self::Status(_)
            | Self::Topology(_)
            | Self::Waited { .. }
            | Self::Nodes(_)
            | Self::Shards(_)
            | Self::Shard(_)
            | Self::Transferred(_)
            | Self::Snapshotted(_)
            | Self::Streamed
            | Self::Version { .. } => Exit::Done,
        }
    }

    /// Returns the message for standard error.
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
            Self::Read { .. }
            | Self::Eviction(_)
            | Self::Namespaces(_)
            | Self::Stored { .. }
            | Self::Deleted { .. }
            | Self::Status(_)
            | Self::Topology(_)
            | Self::Shards(_)
            | Self::Shard(_)
            | Self::Transferred(_)
            | Self::Snapshotted(_)
            | Self::Streamed
            | Self::Version { .. } => None,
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
            Self::Read { read, meta: true, .. } => writeln!(out, "{}", tables::meta(read)),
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
            Self::Status(report) => tables::status(report, style, out),
            Self::Topology(report) => topology::write(report, style, out),
            Self::Waited { report, .. } => tables::headline(report, style, out),
            Self::Nodes(view) => writeln!(out, "{}", tables::node_list(view, style)),
            Self::Shards(shards) => writeln!(out, "{}", tables::shards(shards, style)),
            Self::Shard(shard) => tables::shard(shard, style, out),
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
            Self::Nodes(view) => tables::ids(view.nodes.iter().map(|node| node.view.id)),
            Self::Shards(shards) => tables::ids(shards.iter().map(|shard| shard.id)),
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
                object["waited_ms"] = json!(u64::try_from(waited.as_millis()).unwrap_or(u64::MAX));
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
    let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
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

/// Revisions are strings: JSON readers lose digits of large numbers.
fn json_facts(facts: &Facts) -> Value {
    json!({
        "shard": facts.shard,
        "node": facts.node,
        "leader": facts.leader,
        "term": facts.term,
        "applied": facts.applied.to_string(),
        "log_time_ms": facts.log_time_ms,
        "consistency": facts.consistency,
        "staleness_ms": facts.staleness_ms,
        "map_epoch": facts.map_epoch.to_string(),
    })
}

/// Adds bytes under `name`, or as base64url under `name` and 64 where they are not UTF-8.
fn put_bytes(object: &mut Value, name: &str, bytes: &[u8]) {
    match shown(bytes) {
        Shown::Text(text) => object[name] = json!(text),
        Shown::Base64(text) => object[format!("{name}64")] = json!(text),
    }
}

#[cfg(test)]
mod tests;
