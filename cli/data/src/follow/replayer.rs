//! Applies a source's changes to a cluster exactly once.
//!
//! A request that fails may have been applied. The checkpoint tells: it is then the one that the request carried.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use steadfast_cli::command::CliError;
use steadfast_cli::exit::Exit;
use steadfast_client::api::problem::code;
use steadfast_client::{Client, ClientError};
use steadfast_codec::Decode;
use steadfast_codec::limits::TIMEOUT_MAX;
use steadfast_codec::types::{LogTime, Revision};
use steadfast_service::admin::follow::{FollowRequest, MAIN_CHECKPOINT};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::meta::FollowProgress;
use steadfast_state::failure::Failure;
use steadfast_sys::clock::{Clock, SystemClock};
use tokio::time::{Instant, sleep, timeout};

use super::checkpoint::{Checkpoint, Position, VERSION};
use crate::stream::Outage;

/// A batch takes no more calls once it has this many, or this many bytes. It is then still applied in place.
pub(super) const BATCH_CALLS: usize = 2_000;
pub(super) const BATCH_BYTES: usize = 384 << 10;
/// The longest that a replicator goes without writing a checkpoint.
pub(super) const BEAT_INTERVAL: Duration = Duration::from_millis(250);
/// A replicator that has written none for so long is taken for dead. If it is not, its next one fails.
const SILENCE: Duration = Duration::from_millis(1_500);
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// How long a request with ordinary changes may take before it is sent again, perhaps to another node.
const QUICK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a command that ends by itself waits for a cluster that is unavailable.
const PATIENCE: Duration = Duration::from_secs(30);

/// A cluster, as its replicator sees it.
#[derive(Clone, Debug)]
pub(super) struct FollowingCluster {
    client: Client,
    /// `None`: requests are repeated for as long as the cluster is unavailable.
    patience: Option<Duration>,
}

/// The right to write the next checkpoint.
#[derive(Debug)]
pub(super) struct Replayer {
    pub(super) cluster: FollowingCluster,
    pub(super) checkpoint: Checkpoint,
    /// The checkpoint as the cluster has it.
    stored: Bytes,
    reported: Option<(Instant, bool)>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ReplayError {
    #[error(transparent)]
    Cluster(#[from] ClientError),
    /// A call has failed, and its batch was undone.
    #[error("{0}")]
    Refused(Failure),
    #[error("another replicator has taken this one's place")]
    Superseded,
    /// The cluster has been opened to clients, or is about to be.
    #[error("the cluster follows nothing any more")]
    Ended,
    #[error("the cluster's answer cannot be read: {0}")]
    Unreadable(String),
}

impl From<ReplayError> for CliError {
    fn from(error: ReplayError) -> Self {
        let (advice, exit) = match &error {
            ReplayError::Cluster(error) if error.has_code(code::RESTORE_REFUSED) => {
                let said = error.to_string();
                let what = format!(
                    "the cluster that is to follow cannot begin: {}",
                    said.split_once(": ").map_or(&*said, |it| it.1)
                );
                let advice = "if it was promoted or cut over to, it serves now: disable this command's service. \
                              Otherwise follow into a new cluster";
                return Self::Refused { what, advice: advice.to_owned() };
            }
            ReplayError::Cluster(error) if error.has_code(code::TOO_LARGE) => (
                "a transaction or script of the source wrote that much: raise request_bytes_max, and repeat the command",
                error.exit(),
            ),
            ReplayError::Cluster(error) if error.has_code(code::MEMORY_FULL) => (
                "give the nodes more memory_max, or add nodes; then repeat the command, which goes on from there",
                error.exit(),
            ),
            ReplayError::Cluster(error) if [Exit::NotAuthorised, Exit::Unavailable].contains(&error.exit()) => {
                ("check --endpoint, and that --token-file is an administrator's; then repeat the command", error.exit())
            }
            ReplayError::Cluster(error) => {
                ("fix the cause, then repeat the command, which goes on from there", error.exit())
            }
            ReplayError::Refused(_) | ReplayError::Unreadable(_) => {
                ("use the cluster's own release of this command", Exit::Unexpected)
            }
            ReplayError::Superseded | ReplayError::Ended => {
                ("`steadfast cluster status` shows what the cluster does now", Exit::Refused)
            }
        };
        let state = "the cluster keeps what was copied, and no change has counted twice".to_owned();
        Self::Failed { what: error.to_string(), state, advice: advice.to_owned(), exit }
    }
}

impl FollowingCluster {
    pub(super) fn new(client: Client) -> Self {
        Self { client, patience: Some(PATIENCE) }
    }

    /// Returns the cluster for a replicator that has begun, and outlasts any outage.
    pub(super) fn with_endless_patience(self) -> Self {
        Self { patience: None, ..self }
    }

    /// Sends a request that may be repeated, until it is answered.
    pub(super) async fn ask(&self, request: &FollowRequest) -> Result<RedisReply, ReplayError> {
        let message = request.to_message();
        let mut outage = Outage::default();
        let mut timeout = QUICK_TIMEOUT;
        loop {
            match self.client.follow(message.clone(), timeout).await {
                Ok(reply) => {
                    outage.end();
                    let reply =
                        RedisReply::from_bytes(reply).map_err(|error| ReplayError::Unreadable(error.to_string()))?;
                    return reply.failure().cloned().map_or(Ok(reply), |why| Err(ReplayError::Refused(why)));
                }
                Err(error) if error.has_code(code::RESTORE_SUPERSEDED) => return Err(ReplayError::Ended),
                Err(error) if error.is_transient() => {
                    let failed_for = outage.pause(&error).await;
                    if self.patience.is_some_and(|patience| patience < failed_for) {
                        return Err(error.into());
                    }
                    timeout = TIMEOUT_MAX.min(2 * timeout);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    pub(super) async fn read(&self, calls: Vec<RedisCall>) -> Result<Vec<RedisReply>, ReplayError> {
        let RedisReply::List(replies) = self.ask(&FollowRequest::Read(calls)).await? else {
            return Err(ReplayError::Unreadable("it is no list".to_owned()));
        };
        replies.iter().find_map(RedisReply::failure).cloned().map_or(Ok(replies), |why| Err(ReplayError::Refused(why)))
    }

    pub(super) async fn read_stored(&self, number: u16) -> Result<Bytes, ReplayError> {
        match &self.read(vec![RedisCall::get_checkpoint(number)]).await?[..] {
            [RedisReply::Bytes(stored)] => Ok(stored.clone()),
            _ => Err(ReplayError::Unreadable("it is no checkpoint".to_owned())),
        }
    }

    /// Returns the checkpoint. `None`: the cluster follows nothing, or has only just begun to.
    pub(super) async fn checkpoint(&self) -> Result<Option<Checkpoint>, ReplayError> {
        decode(&self.read_stored(MAIN_CHECKPOINT).await?)
    }

    /// Whether another replicator advances the checkpoint, which it has just been seen to be.
    pub(super) async fn has_live_replicator(&self, seen: &Checkpoint) -> Result<bool, ReplayError> {
        let age = Duration::from_millis(SystemClock.wall_ms().abs_diff(seen.written_at_ms));
        let until = Instant::now() + SILENCE.saturating_sub(age);
        loop {
            sleep(BEAT_INTERVAL).await;
            if self.checkpoint().await?.as_ref() != Some(seen) {
                return Ok(true);
            }
            if until <= Instant::now() {
                return Ok(false);
            }
        }
    }

    /// Takes the checkpoint from whoever has it, so that nothing more is replayed. `None`: there is none.
    pub(super) async fn take_to_end(&self) -> Result<Option<Replayer>, ReplayError> {
        loop {
            let Some(seen) = self.checkpoint().await? else { return Ok(None) };
            match Replayer::take(self.clone(), Some(&seen), Checkpoint { is_ending: true, ..seen.clone() }).await {
                Err(ReplayError::Superseded | ReplayError::Ended) => {}
                taken => return taken.map(Some),
            }
        }
    }

    /// Opens the cluster to clients.
    pub(super) async fn end(&self, source_revision: u64) -> Result<(), ReplayError> {
        self.ask(&FollowRequest::End(Revision(source_revision))).await.map(drop)
    }
}

impl Replayer {
    /// Begins to follow, or takes over from a replicator that has ended. `seen` is the cluster's checkpoint.
    pub(super) async fn attach(
        cluster: FollowingCluster,
        seen: Option<&Checkpoint>,
        source: &str,
        position: Position,
    ) -> Result<Self, CliError> {
        if let Some(seen) = seen {
            let refuse = |what, advice: &str| Err(CliError::Refused { what, advice: advice.to_owned() });
            if seen.is_ending {
                return refuse(
                    format!("the cluster has begun to end its following of {}", seen.source),
                    "steadfast cluster promote",
                );
            }
            if cluster.has_live_replicator(seen).await? {
                return refuse(
                    format!("another replicator is copying {} into this cluster", seen.source),
                    "leave it running, or stop it first",
                );
            }
        }
        cluster.ask(&FollowRequest::Begin).await?;
        // The copy is whole only as far as it is continued.
        let continued = seen.filter(|it| it.position == position && it.as_of_ms.is_some());
        let (as_of_ms, source) = continued.map_or((None, source), |it| (it.as_of_ms, &it.source));
        let (source, sequence) = (source.to_owned(), seen.map_or(0, |it| it.sequence));
        let first = Checkpoint {
            version: VERSION,
            holder: 0,
            sequence,
            written_at_ms: 0,
            source,
            is_ending: false,
            as_of_ms,
            position,
        };
        Ok(Self::take(cluster.with_endless_patience(), seen, first).await?)
    }

    async fn take(
        cluster: FollowingCluster,
        seen: Option<&Checkpoint>,
        first: Checkpoint,
    ) -> Result<Self, ReplayError> {
        let holder = getrandom::u64().map_err(|error| ReplayError::Unreadable(error.to_string()))?;
        let checkpoint = Checkpoint { holder, ..first };
        let mut replayer = Self { cluster, checkpoint, stored: seen.map(encode).unwrap_or_default(), reported: None };
        replayer.commit(Vec::new(), |_| {}).await.map(|()| replayer)
    }

    /// Applies `calls` together with the checkpoint that `advance` makes of the last one.
    pub(super) async fn commit(
        &mut self,
        calls: Vec<RedisCall>,
        advance: impl FnOnce(&mut Checkpoint),
    ) -> Result<(), ReplayError> {
        let (sequence, written_at_ms) = (self.checkpoint.sequence + 1, SystemClock.wall_ms());
        let mut next = Checkpoint { sequence, written_at_ms, ..self.checkpoint.clone() };
        advance(&mut next);
        let encoded = encode(&next);
        let first = RedisCall::set_checkpoint(MAIN_CHECKPOINT, encoded.clone(), Some(self.stored.clone()));
        match self.cluster.ask(&FollowRequest::Replay(std::iter::once(first).chain(calls).collect())).await {
            Ok(_) => {}
            // A repeat of a request that was applied fails, too.
            Err(error @ (ReplayError::Refused(_) | ReplayError::Cluster(_))) => {
                let current = self.cluster.read_stored(MAIN_CHECKPOINT).await?;
                if current == self.stored {
                    return Err(error);
                }
                if current != encoded {
                    let has_ended = decode(&current)?.is_none_or(|it| it.is_ending);
                    return Err(if has_ended { ReplayError::Ended } else { ReplayError::Superseded });
                }
            }
            Err(error) => return Err(error),
        }
        (self.checkpoint, self.stored) = (next, encoded);
        self.report_if_due().await
    }

    /// Shows that the replicator lives, until `work` has ended.
    pub(super) async fn beat_during<T>(&mut self, work: impl Future<Output = T>) -> Result<T, ReplayError> {
        // A commit must not be dropped halfway, so `work` waits for it.
        let mut work = pin!(work);
        loop {
            match timeout(BEAT_INTERVAL, &mut work).await {
                Ok(done) => return Ok(done),
                Err(_elapsed) => self.commit(Vec::new(), |_| {}).await?,
            }
        }
    }

    async fn report_if_due(&mut self) -> Result<(), ReplayError> {
        let is_whole = self.checkpoint.as_of_ms.is_some();
        if self.reported.is_some_and(|(at, was_whole)| at.elapsed() < REPORT_INTERVAL && was_whole == is_whole) {
            return Ok(());
        }
        self.report().await
    }

    /// Has the cluster's status and metrics show how far the copy has come.
    pub(super) async fn report(&mut self) -> Result<(), ReplayError> {
        let source = self.checkpoint.source.chars().filter(|it| !it.is_control()).take(200).collect();
        self.reported = Some((Instant::now(), self.checkpoint.as_of_ms.is_some()));
        let progress = FollowProgress { source, as_of: self.checkpoint.as_of_ms.map(LogTime) };
        self.cluster.ask(&FollowRequest::Report(progress)).await.map(drop)
    }
}

fn encode(checkpoint: &Checkpoint) -> Bytes {
    serde_json::to_vec(checkpoint).expect("strings and numbers become JSON").into()
}

fn decode(stored: &[u8]) -> Result<Option<Checkpoint>, ReplayError> {
    let checkpoint: Option<Checkpoint> = (!stored.is_empty())
        .then(|| serde_json::from_slice(stored))
        .transpose()
        .map_err(|error| ReplayError::Unreadable(error.to_string()))?;
    match checkpoint {
        Some(later) if later.version != VERSION => {
            Err(ReplayError::Unreadable(format!("its checkpoint has version {}", later.version)))
        }
        checkpoint => Ok(checkpoint),
    }
}
