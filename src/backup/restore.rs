//! `steadfast restore`: checks a file, reads it again on a thread that turns its keys into lines, and imports those.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use steadfast_cli::api::backup::{BeginRestoreRequest, FinishRestoreRequest, RestoreNeeds};
use steadfast_cli::api::key::to_key64;
use steadfast_cli::client::{Client, ClientError};
use steadfast_cli::command::stderr::progress_bar;
use steadfast_cli::command::{CliError, GlobalCliOptions};
use steadfast_cli::exit::Exit;
use steadfast_cli::output::CliCommandResult;
use steadfast_cli::output::backup::BackupOutput;
use steadfast_codec::types::{Database, LogTime, Revision};
use steadfast_codec::{Encode, limits};
use steadfast_raft::backup::BackupFileError;
use steadfast_raft::node::api::CollectionItemPage;
use steadfast_raft::service::restore::ClusterSettings;
use steadfast_state::machine::{ShardStateMachine, StoredKeyValue};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::file::{BackupReader, CheckedBackup};
use crate::items;

pub(crate) const HELP: &str = "\
Fills an empty cluster, of any number of nodes and shards, from a backup.

Examples:
  steadfast restore today.backup
  steadfast restore --check today.backup       verifies and describes it, without a cluster

The whole file is checked before the first write. If a restore is interrupted, repeat it. Keep clients
away until it has ended. Users log in as before; revisions and fencing tokens are above any of the old
cluster. Sessions, their locks and their ephemeral keys are not restored.

It needs memory for the largest shard.";

const PROGRESS_TEMPLATE: &str = "  {bar:20} {human_pos}/{human_len} keys  {per_sec}  {eta} left";
const REQUEST_LINES_MAX: usize = 8_192;
const REQUEST_BYTES_MAX: usize = 2 << 20;
const CONCURRENT_REQUESTS: usize = 4;
/// How long a request is repeated: longer than a failover.
const RETRY_TIME: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RestoreFlags {
    /// A file from `steadfast backup`
    file: PathBuf,

    /// Only verify and describe it
    #[arg(long)]
    check: bool,
}

/// The revisions, databases and names of the keys that sessions own.
type EphemeralKeys = BTreeSet<(Revision, Database, Bytes)>;

/// The body of one import.
#[derive(Debug, Default)]
struct LineBatch {
    lines: Vec<u8>,
    line_count: usize,
    /// Whether it has only a part of a collection. Such batches are sent alone, and never twice.
    is_part: bool,
}

impl RestoreFlags {
    pub(crate) async fn run(self, globals: &GlobalCliOptions) -> Result<CliCommandResult, CliError> {
        if globals.db.is_some() || globals.fence.is_some() {
            return Err(CliError::usage("a restore takes neither --db nor a fence", "leave it out"));
        }
        if !self.check && self.file.metadata().is_ok_and(|it| !it.is_file()) {
            return Err(CliError::usage(
                "a backup is read twice, so it must be a regular file",
                "save it to one first",
            ));
        }
        let (mut ephemeral, mut needs) = (EphemeralKeys::new(), RestoreNeeds::default());
        let checked = BackupReader::new(true).read_file(&self.file, |state| {
            restored_keys(state, &mut ephemeral).for_each(|stored| raise_needs(&mut needs, stored));
            Ok(())
        });
        let checked = checked.map_err(|error| unreadable(&self.file, &error))?;
        let backup = checked.describe(Some(&self.file));
        if self.check {
            return Ok(CliCommandResult::Backup(BackupOutput::Checked { backup }));
        }
        let (client, id) = (globals.build_client()?, checked.summary.checksum);
        let Revision(revision) = checked.summary.shards.iter().map(|shard| shard.revision).max().unwrap_or_default();
        client.begin_restore(&BeginRestoreRequest { backup: id, bytes: backup.memory_bytes, revision, needs }).await?;
        let bar = progress_bar(PROGRESS_TEMPLATE, globals.quiet);
        bar.set_length(backup.keys);
        let imported = import_keys(&client, (self.file, &checked), |stored| bar.inc(stored)).await;
        bar.finish_and_clear();
        let stored = imported?;
        let settings64 = to_key64(&ClusterSettings::of(checked.meta.cluster_map()).to_bytes());
        let finish = FinishRestoreRequest { backup: id, settings64 };
        repeat_through_failovers(|| client.finish_restore(&finish)).await.map_err(|error| interrupted(&error))?;
        Ok(CliCommandResult::Backup(BackupOutput::Restored {
            left_out: backup.keys.saturating_sub(stored),
            stored,
            backup,
        }))
    }
}

/// Returns how many were stored.
async fn import_keys(
    client: &Client,
    (file, checked): (PathBuf, &CheckedBackup),
    show: impl Fn(u64),
) -> Result<u64, CliError> {
    let (sender, mut batches) = mpsc::channel(CONCURRENT_REQUESTS);
    let reading = tokio::task::spawn_blocking(move || {
        let mut ephemeral = EphemeralKeys::new();
        BackupReader::new(true).read_file(&file, |state| send_lines(state, &mut ephemeral, &sender))
    });
    let (mut in_flight, mut stored) = (FuturesUnordered::new(), 0);
    let mut room = CONCURRENT_REQUESTS;
    loop {
        let batch: Option<LineBatch> = batches.recv().await;
        let is_alone = batch.as_ref().is_none_or(|batch| batch.is_part);
        while (is_alone || room <= in_flight.len())
            && let Some(result) = in_flight.next().await
        {
            let count = Result::map_err(result, |error| interrupted(&error))?;
            show(count);
            stored += count;
        }
        let Some(batch) = batch else { break };
        room = if is_alone { 1 } else { CONCURRENT_REQUESTS };
        in_flight.push(import_batch(client, batch));
    }
    match reading.await.expect("it does not panic") {
        Ok(again) if again.summary == checked.summary => Ok(stored),
        Ok(_) => Err(partly_restored(&"the file has changed", Exit::Unexpected)),
        Err(error) => Err(partly_restored(&format!("the file cannot be read again: {error}"), Exit::Unexpected)),
    }
}

async fn import_batch(client: &Client, batch: LineBatch) -> Result<u64, ClientError> {
    let lines = Bytes::from(batch.lines);
    // Not line 1, which may not continue a collection.
    let import = || client.import(lines.clone(), 2, false);
    let answer = if batch.is_part { import().await } else { repeat_through_failovers(import).await };
    Ok(answer?.stored)
}

async fn repeat_through_failovers<T, F: Future<Output = Result<T, ClientError>>>(
    request: impl Fn() -> F,
) -> Result<T, ClientError> {
    let end = Instant::now() + RETRY_TIME;
    loop {
        match request().await {
            Err(error) if error.is_transient() && Instant::now() < end => sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}

/// Returns a shard's keys without the `ephemeral` ones, to which it adds those of its sessions.
fn restored_keys<'a>(
    state: &'a ShardStateMachine,
    ephemeral: &'a mut EphemeralKeys,
) -> impl Iterator<Item = &'a StoredKeyValue> {
    let owned = state.sessions().ephemeral_keys();
    ephemeral.extend(owned.map(|it| (it.revision, it.key.db(), Bytes::copy_from_slice(it.key.as_bytes()))));
    let keys = Database::all().flat_map(|db| state.scan(db, b"", b"")).filter_map(|(_, stored)| stored);
    keys.filter(move |stored| {
        stored.owner().is_none()
            && (ephemeral.is_empty()
                || !ephemeral.contains(&(stored.revision(), stored.db(), Bytes::copy_from_slice(stored.key()))))
    })
}

/// Raises them so that an import admits this key.
fn raise_needs(needs: &mut RestoreNeeds, stored: &StoredKeyValue) {
    let RestoreNeeds { key_bytes_max, value_bytes_max, request_bytes_max } = needs;
    *key_bytes_max = stored.key().len().max(*key_bytes_max);
    *value_bytes_max = stored.as_string().map_or(0, |plain| plain.value_bytes().len()).max(*value_bytes_max);
    let Some(collection) = stored.as_collection() else { return };
    let entries = (0..).zip(collection.entries().range(0..collection.len()));
    // Every node admits the smaller ones, so they are not copied out.
    for (index, _) in entries.filter(|(_, entry)| limits::VALUE_BYTES_MAX < entry.len()) {
        let page = CollectionItemPage::from_collection(collection, index, LogTime(0));
        let words = page.elements.iter().take(items::words_per_item(collection.kind())).map(Bytes::len);
        *value_bytes_max = words.clone().fold(*value_bytes_max, usize::max);
        let request_bytes = words.sum::<usize>() + items::request_bytes_besides_item(stored.key());
        *request_bytes_max = request_bytes.max(*request_bytes_max);
    }
}

fn send_lines(
    state: &ShardStateMachine,
    ephemeral: &mut EphemeralKeys,
    batches: &mpsc::Sender<LineBatch>,
) -> io::Result<()> {
    let send = |batch: LineBatch| batches.blocking_send(batch).map_err(|_closed| io::ErrorKind::BrokenPipe);
    let mut batch = LineBatch::default();
    for stored in restored_keys(state, ephemeral) {
        for line in items::key_lines(stored, state.now()) {
            if REQUEST_LINES_MAX <= batch.line_count || REQUEST_BYTES_MAX <= batch.lines.len() {
                batch.is_part |= line.more;
                send(std::mem::replace(&mut batch, LineBatch { is_part: line.more, ..LineBatch::default() }))?;
            }
            line.push_to(&mut batch.lines);
            batch.line_count += 1;
        }
    }
    if 0 < batch.line_count {
        send(batch)?;
    }
    Ok(())
}

fn unreadable(file: &Path, error: &io::Error) -> CliError {
    let advice = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(BackupFileError::NotABackup) => "for an export, or a file of Redis, use `steadfast import`",
        Some(BackupFileError::TooNew(_)) => "restore it with that release",
        Some(BackupFileError::Damaged { .. } | BackupFileError::Truncated { .. }) => {
            "copy it again, or use an earlier backup"
        }
        None => "check the path",
    };
    CliError::usage(format!("{} cannot be restored: {error}", file.display()), advice)
}

fn interrupted(error: &ClientError) -> CliError {
    partly_restored(error, if error.is_transient() { Exit::Unavailable } else { error.exit() })
}

fn partly_restored(why: &dyn std::fmt::Display, exit: Exit) -> CliError {
    CliError::Failed {
        what: format!("the restore was interrupted: {why}"),
        state: "the cluster has a part of the backup".to_owned(),
        advice: "fix the cause, then repeat the command".to_owned(),
        exit,
    }
}
