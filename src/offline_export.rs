//! `steadfast export --data`: exports keys from the data directories of stopped nodes.
//!
//! Only one shard is in memory at a time.

use std::fs::{self, DirBuilder};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use steadfast_cli::api::bulk::{End, FORMAT, Line, Manifest};
use steadfast_cli::api::key::to_key64;
use steadfast_cli::command::CliError;
use steadfast_cli::command::export::ExportCliArgs;
use steadfast_cli::output::CliCommandResult;
use steadfast_cli::output::offline_export::{OfflineExportSummary, OfflineShardSummary, UnexportedShard};
use steadfast_codec::types::{Database, LogTime, ShardId};
use steadfast_raft::node::NodeStartError;
use steadfast_raft::node::directory::stopped::{OfflineDataDirectory, most_advanced_replicas};
use steadfast_raft::sys::clock::{Clock, SystemClock};
use steadfast_state::machine::{ShardStateMachine, StoredKeyValue};

use crate::items;

/// Bytes of lines that are written at a time.
const BUFFER_BYTES: usize = 1 << 20;

pub(crate) fn export_offline(export: &ExportCliArgs, db: Option<u8>) -> Result<CliCommandResult, CliError> {
    let scratch = SnapshotScratchDir::create()?;
    let open = |path: &PathBuf| OfflineDataDirectory::open(path, &scratch.0).map_err(map_start_error);
    let nodes = export.data.iter().map(open).collect::<Result<Vec<_>, _>>()?;
    if let [first, rest @ ..] = &nodes[..]
        && let Some(other) = rest.iter().find(|it| it.member().cluster != first.member().cluster)
    {
        let (first, other) = (first.path().display(), other.path().display());
        return Err(CliError::Usage {
            what: format!("{first} and {other} belong to different clusters"),
            advice: "export each cluster separately".to_owned(),
        });
    }
    let mut done = OfflineExportSummary { file: export.file.clone(), ..OfflineExportSummary::default() };
    export.write_output(|out| {
        write_export(export, db, &nodes, &mut done, &mut BufWriter::with_capacity(BUFFER_BYTES, out))
    })?;
    Ok(CliCommandResult::OfflineExport(done))
}

/// Writes all lines, and records their sources in `done`.
fn write_export(
    export: &ExportCliArgs,
    db: Option<u8>,
    nodes: &[OfflineDataDirectory],
    done: &mut OfflineExportSummary,
    out: &mut impl Write,
) -> io::Result<()> {
    let now_ms = SystemClock.wall_ms();
    let manifest = Manifest {
        format: FORMAT,
        cluster: nodes.first().map(|node| node.member().cluster.to_string()).unwrap_or_default(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        at_ms: now_ms,
        staleness_ms: None,
        prefix64: Some(to_key64(export.prefix.as_encoded_bytes())).filter(|prefix| !prefix.is_empty()),
        db,
    };
    write_line(out, &Line { export: Some(manifest), ..Line::default() })?;
    let mut found = most_advanced_replicas(nodes).map_err(io::Error::other)?;
    let (mut map, mut decisions) = (Vec::new(), None);
    if let Some((group, node)) = found.remove(&ShardId::META)
        && let Some(meta) = node.read_replica(group, export.uncommitted).map_err(io::Error::other)?
    {
        let meta = decisions.insert(meta.content).state.cluster_map();
        let shards = meta.shards().keys().filter(|shard| **shard != ShardId::META);
        map.extend(shards.map(|shard| (*shard, meta.current_and_pending_replicas(*shard))));
    }
    for (shard, (group, node)) in found {
        let read = node.read_replica(group, export.uncommitted).map_err(io::Error::other)?;
        let Some(mut read) = read else { continue };
        if let Some(meta) = &decisions {
            read.content.state.apply_part_if_committed(shard, &meta.state);
        }
        map.retain(|(other, _)| *other != shard);
        let state = &read.content.state;
        let dbs = Database::all().filter(|it| db.is_none_or(|db| db == it.number()));
        let keys = dbs
            .map(|db| write_shard_keys(state, db, export.prefix.as_encoded_bytes(), out))
            .sum::<io::Result<u64>>()?;
        let as_of_ms = state.now().0;
        done.keys += keys;
        done.shards.push(OfflineShardSummary {
            shard: shard.0,
            node: node.member().node.0,
            keys,
            entry: read.content.position.map_or(0, |position| position.index),
            as_of_ms,
            age_ms: now_ms.saturating_sub(as_of_ms),
            uncommitted: read.uncommitted,
            with_uncommitted: export.uncommitted,
            damaged: read.damaged,
        });
    }
    let missing = map.into_iter().map(|(shard, replicas)| UnexportedShard {
        shard: shard.0,
        nodes: replicas.iter().map(|replica| replica.node().0).collect(),
    });
    done.missing.extend(missing);
    write_line(out, &Line { end: Some(End { keys: done.keys }), ..Line::default() })?;
    out.flush()
}

/// Writes the keys of a shard. Returns how many there were.
fn write_shard_keys(state: &ShardStateMachine, db: Database, prefix: &[u8], out: &mut impl Write) -> io::Result<u64> {
    let mut count = 0;
    for (key, stored) in state.scan(db, prefix, b"") {
        if let Some(stored) = stored {
            let line = key_line(key, stored, state.now());
            match stored.as_collection() {
                Some(collection) => {
                    items::collection_lines(line, collection).try_for_each(|line| write_line(out, &line))?
                }
                None => write_line(out, &line)?,
            }
            count += 1;
        }
    }
    Ok(count)
}

/// Returns a key's line without its items, with its TTL as of the last write to the state.
fn key_line(key: &[u8], stored: &StoredKeyValue, now: LogTime) -> Line {
    let expires_at_ms = stored.deadline().map(|deadline| deadline.0);
    let ttl_ms = expires_at_ms.map(|at_ms| at_ms.saturating_sub(now.0));
    let line = stored.as_string().map(|plain| Line::of(key, plain.value_bytes()));
    Line { db: stored.db().number(), ttl_ms, expires_at_ms, ..line.unwrap_or_else(|| Line::of_key(key)) }
}

fn write_line(out: &mut impl Write, line: &Line) -> io::Result<()> {
    let mut bytes = Vec::new();
    line.push_to(&mut bytes);
    out.write_all(&bytes)
}

fn map_start_error(error: NodeStartError) -> CliError {
    CliError::Usage { what: error.0, advice: String::new() }
}

/// A directory for copies of snapshots, which only this user can read.
struct SnapshotScratchDir(PathBuf);

impl SnapshotScratchDir {
    fn create() -> Result<Self, CliError> {
        let path = std::env::temp_dir().join(format!("steadfast-export-{}", std::process::id()));
        let made = DirBuilder::new().mode(0o700).create(&path);
        made.map_err(|error| CliError::Usage {
            what: format!("cannot create {}: {error}", path.display()),
            advice: "set TMPDIR to a directory with room for a copy of the largest snapshot".to_owned(),
        })?;
        Ok(Self(path))
    }
}

impl Drop for SnapshotScratchDir {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(
                path = %self.0.display(),
                %error,
                "cannot remove temporary snapshot copies"
            );
        }
    }
}
