//! Sends a backup to a cluster, under the fence that keeps all other writes out.
//!
//! A request that fails may still be running, and would mix its items with those of its repeat. So the transfer first
//! takes a new attempt, which makes the shards refuse the old one, and then sends those keys again from their beginning.

use std::io::{self, Read};
use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use steadfast_backup::lines::export::key_lines;
use steadfast_backup::reader::{BackedUpKeys, BackupReader, CheckedBackup};
use steadfast_cli::command::CliError;
use steadfast_cli::exit::Exit;
use steadfast_client::api::backup::{FinishRestoreRequest, StartRestoreRequest};
use steadfast_client::api::key::to_key64;
use steadfast_client::api::problem::code;
use steadfast_client::{Client, ClientError};
use steadfast_codec::Encode;
use steadfast_service::admin::restore::ClusterSettings;
use tokio::time::{Instant, sleep};

const REQUEST_LINES_MAX: usize = 8_192;
const REQUEST_BYTES_MAX: usize = 2 << 20;
const CONCURRENT_REQUESTS: usize = 4;
/// How long a restore repeats a request after its first failure: longer than a failover.
const RETRY_TIME: Duration = Duration::from_secs(30);
/// The fewest tries of a restore's request: a large key may take longer than `RETRY_TIME` to fail again.
const TRIES_MIN: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Transfer<'a> {
    client: &'a Client,
    backup: &'a CheckedBackup,
    start: StartRestoreRequest,
    attempt: u64,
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
        let holder = getrandom::u64()
            .map_err(|error| CliError::usage(format!("the system gives no randomness: {error}"), ""))?;
        let start = start_request(backup, NonZeroU64::MIN | holder);
        match repeat_through_failovers(|| client.start_restore(&start)).await {
            Ok(started) => Ok(Self { client, backup, start, attempt: started.attempt }),
            Err(error) if error.is_transient() || error.has_code(code::RESTORE_SUPERSEDED) => Err(interrupted(&error)),
            Err(error) => Err(error.into()),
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
                in_flight.push(import(self.client, keys, self.attempt));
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
                Some(Err((_, error))) => return Err(interrupted(&error)),
                None => match last_error.take() {
                    Some(_) if retries.allows_another().await => self.renew().await?,
                    Some(error) => return Err(interrupted(&error)),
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
        let finish = finish_request(self.backup, self.attempt);
        repeat_through_failovers(|| self.client.finish_restore(&finish)).await.map_err(|error| interrupted(&error))
    }
}

pub(crate) fn start_request(backup: &CheckedBackup, holder: NonZeroU64) -> StartRestoreRequest {
    let revision = backup.highest_revision().0;
    StartRestoreRequest { backup: backup.summary.checksum, revision, holder, is_renewal: false }
}

pub(crate) fn finish_request(backup: &CheckedBackup, attempt: u64) -> FinishRestoreRequest {
    let settings64 = to_key64(&ClusterSettings::of(backup.meta.cluster_map()).to_bytes());
    FinishRestoreRequest { backup: backup.summary.checksum, settings64, attempt: Some(attempt) }
}

/// Returns the bodies of the imports that store these keys, which must be sent one after the other.
pub(crate) fn import_bodies(keys: &BackedUpKeys) -> impl Iterator<Item = Bytes> {
    let mut lines = keys.keys.iter().flat_map(|stored| key_lines(stored, keys.now));
    std::iter::from_fn(move || {
        let mut body = Vec::new();
        for line in lines.by_ref().take(REQUEST_LINES_MAX) {
            line.push_to(&mut body);
            if REQUEST_BYTES_MAX <= body.len() {
                break;
            }
        }
        (!body.is_empty()).then(|| body.into())
    })
}

/// Imports `keys` into the cluster. Returns how many were stored, or else the keys with the error.
async fn import(client: &Client, keys: BackedUpKeys, attempt: u64) -> Result<u64, (BackedUpKeys, ClientError)> {
    let send = async {
        let mut stored = 0;
        for body in import_bodies(&keys) {
            stored += client.import_for_restore(body, attempt).await?.stored;
        }
        Ok(stored)
    };
    send.await.map_err(|error| (keys, error))
}

/// Whether a new attempt of the restore may get past `error`. The restore's own late renewal can supersede an attempt;
/// if another restore did, the next attempt is refused.
fn may_succeed_in_new_attempt(error: &ClientError) -> bool {
    error.is_transient() || error.has_code(code::IMPORT_STOPPED) || error.has_code(code::RESTORE_SUPERSEDED)
}

pub(super) async fn repeat_through_failovers<T, F: Future<Output = Result<T, ClientError>>>(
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

fn interrupted(error: &ClientError) -> CliError {
    if error.has_code(code::RESTORE_SUPERSEDED) {
        return CliError::Failed {
            what: "another restore has taken this one's place, or it was abandoned".to_owned(),
            state: "this one has written nothing since".to_owned(),
            advice: "`steadfast cluster status` shows whether the other has ended".to_owned(),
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
