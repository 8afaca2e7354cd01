//! Sends a backup to a cluster, under the cordon that keeps all other writes out.
//!
//! Whole keys go in concurrent batches, which may be repeated: under the cordon, a key only ever gets one value. A
//! larger key goes under the checkpoint of its slot. If the attempt is lost, the transfer takes a new one, which makes
//! the shards refuse the old one, and sends those keys again from their beginning.

use std::io::{self, Read};
use std::num::NonZeroU64;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use steadfast_backup::reader::{BackedUpKeys, BackupReader, CheckedBackup};
use steadfast_cli::command::CliError;
use steadfast_client::api::backup::{FinishRestoreRequest, StartRestoreRequest};
use steadfast_client::api::key::to_key64;
use steadfast_client::api::problem::code;
use steadfast_client::exit::Exit;
use steadfast_client::{Client, ClientError};
use steadfast_codec::Encode;
use steadfast_codec::types::{LogTime, Slot};
use steadfast_service::admin::restore::ClusterSettings;
use steadfast_state::keyspace::checkpoints::checkpoint_of_slot;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::intent::RequestedRestore;
use super::loader::KeyLoader;
use crate::environment::{random_number, wall_ms};
use crate::load::BATCH_BYTES;
use crate::load::cluster::{BatchSender, LoadError, TargetCluster, settings_of};

const CONCURRENT_REQUESTS: usize = 4;
/// How long a restore repeats a request after its first failure: longer than a failover.
const RETRY_TIME: Duration = Duration::from_secs(30);
/// The fewest tries of a restore's request: a large key may take longer than `RETRY_TIME` to fail again.
const TRIES_MIN: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Transfer<'a> {
    client: &'a Client,
    sender: Rc<KeySender>,
    backup: &'a CheckedBackup,
    start: StartRestoreRequest,
    attempt: u64,
}

#[derive(Debug)]
struct KeySender {
    cluster: TargetCluster,
    /// Two large keys may have the same slot, and so the same checkpoint.
    large_key_turn: Mutex<()>,
}

/// The consecutive failures of a restore's request.
#[derive(Debug, Default)]
struct Retries {
    since: Option<Instant>,
    count: u32,
}

impl Retries {
    /// Counts a failure and pauses. Returns whether to try again.
    async fn allows_another(&mut self) -> bool {
        self.count += 1;
        sleep(RETRY_PAUSE).await;
        self.since.get_or_insert_with(Instant::now).elapsed() < RETRY_TIME || self.count < TRIES_MIN
    }
}

impl<'a> Transfer<'a> {
    pub(super) async fn start(client: &'a Client, backup: &'a CheckedBackup) -> Result<Self, CliError> {
        let cluster = TargetCluster::new(client.clone()).with_patience(Some(RETRY_TIME / TRIES_MIN));
        let sender = KeySender { cluster, large_key_turn: Mutex::default() }.into();
        let start = start_request(backup, NonZeroU64::MIN | random_number());
        match repeat_through_failovers(|| client.start_restore(&start)).await {
            Ok(started) => Ok(Self { client, sender, backup, start, attempt: started.attempt }),
            Err(error) if error.is_transient() || error.has_code(code::RESTORE_SUPERSEDED) => Err(interrupted(&error)),
            Err(error) => Err(error.into()),
        }
    }

    /// Has the cluster keep what this restore is about.
    pub(super) async fn record(&mut self, requested: &RequestedRestore) -> Result<(), CliError> {
        let cluster = self.sender.cluster.clone();
        let mut retries = Retries::default();
        loop {
            let sender = BatchSender::WholeRestore { attempt: self.attempt };
            match requested.record(&cluster, sender, &self.backup.summary.header, false).await {
                Err(error) if may_succeed_in_new_attempt(&error) && retries.allows_another().await => {
                    self.renew().await?
                }
                recorded => return recorded.map_err(|error| load_interrupted(&error)),
            }
        }
    }

    /// Sends the backup's keys to the cluster, and returns how many were stored.
    pub(super) async fn send_keys(
        &mut self,
        input: io::Result<impl Read>,
        show: impl Fn(u64),
    ) -> Result<u64, CliError> {
        let unreadable = |error| partly_restored(&format!("the file cannot be read again: {error}"), Exit::Unexpected);
        let mut input = input.map_err(unreadable)?;
        let mut reader = BackupReader::new(true);
        let mut in_flight = FuturesUnordered::new();
        let mut failed = Vec::new();
        let mut last_error = None;
        let (mut stored, mut retries) = (0, Retries::default());
        loop {
            while last_error.is_none()
                && in_flight.len() < CONCURRENT_REQUESTS
                && let Some(keys) =
                    failed.pop().map_or_else(|| reader.read_keys(&mut input), |it| Ok(Some(it))).map_err(unreadable)?
            {
                in_flight.push(Rc::clone(&self.sender).send(keys, self.attempt));
            }
            match in_flight.next().await {
                Some(Ok(count)) => {
                    show(count);
                    (stored, retries) = (stored + count, Retries::default());
                }
                Some(Err((keys, error))) if may_succeed_in_new_attempt(&error) => {
                    failed.push(keys);
                    last_error = Some(error);
                }
                Some(Err((_, error))) => return Err(load_interrupted(&error)),
                None => match last_error.take() {
                    Some(_) if retries.allows_another().await => self.renew().await?,
                    Some(error) => return Err(load_interrupted(&error)),
                    None => break,
                },
            }
        }
        if reader.finish().map_err(unreadable)?.summary != self.backup.summary {
            return Err(partly_restored(&"the file has changed", Exit::Unexpected));
        }
        Ok(stored)
    }

    async fn renew(&mut self) -> Result<(), CliError> {
        let renewal = StartRestoreRequest { is_renewal: true, ..self.start };
        let started = repeat_through_failovers(|| self.client.start_restore(&renewal)).await;
        self.attempt = started.map_err(|error| interrupted(&error))?.attempt;
        Ok(())
    }

    pub(super) async fn finish(self) -> Result<(), CliError> {
        let release = self.sender.cluster.check_release().await;
        let settings = release.and_then(|release| settings_of(self.backup, release));
        let finish = finish_request(self.backup, &settings.map_err(|error| load_interrupted(&error))?, self.attempt);
        repeat_through_failovers(|| self.client.finish_restore(&finish)).await.map_err(|error| interrupted(&error))
    }
}

pub(crate) fn start_request(backup: &CheckedBackup, holder: NonZeroU64) -> StartRestoreRequest {
    let revision = backup.highest_revision().0;
    StartRestoreRequest { backup: backup.summary.checksum, revision, holder, is_renewal: false }
}

pub(crate) fn finish_request(backup: &CheckedBackup, settings: &ClusterSettings, attempt: u64) -> FinishRestoreRequest {
    let settings64 = to_key64(&settings.to_bytes());
    FinishRestoreRequest { backup: backup.summary.checksum, settings64, attempt }
}

impl KeySender {
    /// Returns how many keys were stored, or else the keys with the error.
    async fn send(self: Rc<Self>, keys: BackedUpKeys, attempt: u64) -> Result<u64, (BackedUpKeys, LoadError)> {
        let stored = self.send_patches(&keys, BatchSender::WholeRestore { attempt }).await;
        stored.map_err(|error| (keys, error))
    }

    async fn send_patches(&self, keys: &BackedUpKeys, sender: BatchSender) -> Result<u64, LoadError> {
        let mut loader = KeyLoader::of_whole_keys(&self.cluster, sender);
        let mut count = 0;
        let now = LogTime(wall_ms());
        for stored in keys.keys.iter().filter(|it| it.exists_at(now)) {
            if stored.as_unpacked().is_none_or(|it| it.accounted_bytes() < BATCH_BYTES as u64) {
                count += u64::from(loader.store(stored, now).await?);
                continue;
            }
            let _turn = self.large_key_turn.lock().await;
            let number = checkpoint_of_slot(Slot::for_key_bytes(stored.key()));
            let mut large = KeyLoader::under_checkpoint(&self.cluster, sender, number, false).await?;
            count += u64::from(large.store(stored, now).await?);
            large.flush().await?;
        }
        loader.flush().await.map(|()| count)
    }
}

/// Whether a new attempt of the restore may get past `error`. The restore's own late renewal can supersede an attempt;
/// if another restore did, the next attempt is refused.
fn may_succeed_in_new_attempt(error: &LoadError) -> bool {
    match error {
        LoadError::Cluster(error) => error.is_transient() || error.has_code(code::RESTORE_SUPERSEDED),
        LoadError::Ended | LoadError::Superseded | LoadError::TooSlow { .. } => true,
        LoadError::Refused(_) | LoadError::Unreadable(_) | LoadError::OldRelease => false,
    }
}

async fn repeat_through_failovers<T, F: Future<Output = Result<T, ClientError>>>(
    request: impl Fn() -> F,
) -> Result<T, ClientError> {
    let mut retries = Retries::default();
    loop {
        match request().await {
            Err(error) if error.is_transient() && retries.allows_another().await => {}
            result => return result,
        }
    }
}

fn load_interrupted(error: &LoadError) -> CliError {
    if let LoadError::Cluster(error) = error { interrupted(error) } else { partly_restored(error, error.exit()) }
}

fn interrupted(error: &ClientError) -> CliError {
    if error.has_code(code::RESTORE_SUPERSEDED) {
        return CliError::Failed {
            what: "another restore has taken this one's place, or it was abandoned".to_owned(),
            state: "this one has written nothing since".to_owned(),
            // The other may be only a late request of this command, or of an earlier one.
            advice: "if no other restore runs, repeat the command".to_owned(),
            exit: Exit::Refused,
        };
    }
    partly_restored(error, if error.is_transient() { Exit::Unavailable } else { error.exit() })
}

fn partly_restored(why: &dyn std::fmt::Display, exit: Exit) -> CliError {
    CliError::Failed {
        what: format!("the restore was interrupted: {why}"),
        state: "the cluster may have a part of the backup; until a restore ends, it is not ready and takes no writes"
            .to_owned(),
        advice:
            "fix the cause, then repeat the command, or give up with `steadfast restore --abandon`; --endpoint must \
                 be a node itself, since a load balancer skips nodes that are not ready"
                .to_owned(),
        exit,
    }
}
