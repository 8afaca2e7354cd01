//! The requests of a tool to the cluster that it fills.
//!
//! A request that fails may have been applied. The checkpoint tells: it is then the one that the request carried.

use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use steadfast_backup::annex::namespaces_of;
use steadfast_backup::reader::CheckedBackup;
use steadfast_cli::command::CliError;
use steadfast_client::api::problem::code;
use steadfast_client::exit::Exit;
use steadfast_client::{Client, ClientError};
use steadfast_codec::Decode;
use steadfast_codec::Feature;
use steadfast_codec::limits::TIMEOUT_MAX;
use steadfast_codec::types::ReleaseVersion;
use steadfast_service::admin::follow::{FollowRequest, NodeMemoryParts};
use steadfast_service::admin::restore::ClusterSettings;
use steadfast_service::events::pubsub::notifications::NotifyFlags;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::failure::Failure;
use steadfast_state::rules::Rule;
use steadfast_sys::mutant::Mutant;
use tokio::time::Instant;

use super::{BATCH_BYTES, BATCH_CALLS};
use crate::outage::{Outage, is_hopeless};

/// How long a request with ordinary changes may take before it is sent again, perhaps to another node.
const QUICK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a command that ends by itself waits for a cluster that is unavailable.
const PATIENCE: Duration = Duration::from_secs(30);
/// A larger request has a value or a transaction that cannot be divided, and gets the longest timeout.
const ORDINARY_BYTES_MAX: usize = 4 * BATCH_BYTES;
/// How often such a request may time out at a cluster that answers others.
const SLOW_TRIES_MAX: usize = 3;

#[derive(Clone, Debug)]
pub(crate) struct TargetCluster {
    client: Client,
    /// `None`: requests are repeated for as long as the cluster is unavailable.
    patience: Option<Duration>,
    /// What [`Self::check_release`] has found.
    release: OnceLock<ReleaseVersion>,
}

/// Who sends a batch, which decides how the cluster's cordon treats it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchSender {
    Replicator,
    WholeRestore {
        attempt: u64,
    },
    /// A tool that writes beside the cluster's clients.
    Ordinary,
}

/// A checkpoint as the cluster has it, and so the right to write the next.
#[derive(Debug)]
pub(crate) struct HeldCheckpoint {
    pub(crate) number: u16,
    pub(crate) stored: Bytes,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error(transparent)]
    Cluster(#[from] ClientError),
    /// A call has failed, and its batch was undone.
    #[error("{0}")]
    Refused(Failure),
    #[error("another command has taken this one's place")]
    Superseded,
    /// The cordon that the sender has raised is down, or is about to be.
    #[error("the cluster follows nothing any more")]
    Ended,
    #[error("the cluster does not apply a change of {} MiB within {} s", .bytes >> 20, TIMEOUT_MAX.as_secs())]
    TooSlow { bytes: usize },
    #[error(
        "a command of release {} cannot work with a cluster that has not finished its upgrade to {}",
        ReleaseVersion::LATEST,
        ReleaseVersion::PREVIOUS
    )]
    OldRelease,
    #[error("the cluster's answer cannot be read: {0}")]
    Unreadable(String),
}

impl LoadError {
    pub(crate) fn exit(&self) -> Exit {
        match self {
            Self::Cluster(error) if error.is_transient() => Exit::Unavailable,
            Self::Cluster(error) => error.exit(),
            Self::Refused(_) | Self::Superseded | Self::Ended | Self::OldRelease => Exit::Refused,
            Self::TooSlow { .. } => Exit::Unavailable,
            Self::Unreadable(_) => Exit::Unexpected,
        }
    }
}

impl BatchSender {
    pub(crate) fn request(self, calls: Vec<RedisCall>) -> FollowRequest {
        match self {
            Self::Replicator => FollowRequest::Replay(calls),
            Self::WholeRestore { attempt } => FollowRequest::Load { attempt: Some(attempt), calls },
            Self::Ordinary => FollowRequest::Load { attempt: None, calls },
        }
    }
}

impl TargetCluster {
    pub(crate) fn new(client: Client) -> Self {
        Self { client, patience: Some(PATIENCE), release: OnceLock::new() }
    }

    pub(crate) fn with_patience(self, patience: Option<Duration>) -> Self {
        Self { patience, ..self }
    }

    /// Sends a request that may be repeated, until it is answered.
    pub(crate) async fn ask(&self, request: &FollowRequest) -> Result<RedisReply, LoadError> {
        let message = request.to_message();
        let is_large = ORDINARY_BYTES_MAX < message.len();
        let mut outage = Outage::default();
        let mut timeout = if is_large { TIMEOUT_MAX } else { QUICK_TIMEOUT };
        loop {
            let sent_at = Instant::now();
            match self.client.follow(message.clone(), timeout).await {
                Ok(reply) => {
                    outage.end();
                    let reply =
                        RedisReply::from_bytes(reply).map_err(|error| LoadError::Unreadable(error.to_string()))?;
                    return reply.failure().cloned().map_or(Ok(reply), |why| Err(LoadError::Refused(why)));
                }
                Err(error) if error.has_code(code::RESTORE_SUPERSEDED) => return Err(LoadError::Ended),
                Err(error) if !error.is_transient() || error.has_code(code::OLD_RELEASE) => return Err(error.into()),
                Err(_) if is_large && TIMEOUT_MAX / 2 < sent_at.elapsed() => {
                    return Err(LoadError::TooSlow { bytes: message.len() });
                }
                Err(error) => {
                    let failed_for = outage.pause(&error).await;
                    if self.patience.is_some_and(|patience| patience < failed_for) || is_hopeless(&error, failed_for) {
                        return Err(error.into());
                    }
                    timeout = TIMEOUT_MAX.min(2 * timeout);
                }
            }
        }
    }

    /// Returns the release that all nodes have. Call it first: it fails for a cluster with which this command cannot work.
    pub(crate) async fn check_release(&self) -> Result<ReleaseVersion, LoadError> {
        let is_unknown_request = |error: &ClientError| {
            [code::OLD_RELEASE, code::NO_SUCH_ROUTE, code::BAD_PARAMETER].iter().any(|it| error.has_code(it))
        };
        match self.ask_for(&FollowRequest::Release).await {
            Ok(release) if release < ReleaseVersion::PREVIOUS => Err(LoadError::OldRelease),
            Err(LoadError::Cluster(error)) if is_unknown_request(&error) => Err(LoadError::OldRelease),
            answer => answer.inspect(|release| _ = self.release.set(*release)),
        }
    }

    /// Whether the cluster is known to be older than a rule.
    pub(crate) fn lacks(&self, rule: Rule) -> bool {
        self.release.get().is_some_and(|release| !rule.holds_in(*release))
    }

    /// Does the same for a user who need not be an administrator. Returns whether it is one.
    pub(crate) async fn check_release_if_administrator(&self) -> Result<bool, LoadError> {
        match self.check_release().await {
            Err(error) if error.exit() == Exit::NotAuthorised => Ok(false),
            checked => checked.map(|_| true),
        }
    }

    /// Returns the memory of each node that has a limit.
    pub(crate) async fn memory_parts(&self) -> Result<Vec<NodeMemoryParts>, LoadError> {
        self.ask_for(&FollowRequest::Memory).await
    }

    async fn ask_for<T: Decode>(&self, request: &FollowRequest) -> Result<T, LoadError> {
        let RedisReply::Bytes(encoded) = self.ask(request).await? else {
            return Err(LoadError::Unreadable("it is no string".to_owned()));
        };
        T::from_bytes(encoded).map_err(|error| LoadError::Unreadable(error.to_string()))
    }

    pub(crate) async fn read(&self, calls: &[RedisCall]) -> Result<Vec<RedisReply>, LoadError> {
        let mut replies = Vec::with_capacity(calls.len());
        for calls in calls.chunks(BATCH_CALLS) {
            if let RedisReply::List(more) = self.ask(&FollowRequest::Read(calls.to_vec())).await? {
                replies.extend(more);
            }
        }
        if replies.len() != calls.len() {
            return Err(LoadError::Unreadable("it has no reply for each read".to_owned()));
        }
        replies.iter().find_map(RedisReply::failure).cloned().map_or(Ok(replies), |why| Err(LoadError::Refused(why)))
    }

    pub(crate) async fn read_numbers(&self, calls: &[RedisCall]) -> Result<Vec<u64>, LoadError> {
        numbers_of(&self.read(calls).await?)
    }

    /// Returns how many keys each database has, overdue ones included.
    pub(crate) async fn count_keys(&self) -> Result<Vec<u64>, LoadError> {
        let RedisReply::List(counts) = self.ask(&FollowRequest::CountKeys).await? else {
            return Err(LoadError::Unreadable("it is no list".to_owned()));
        };
        numbers_of(&counts)
    }

    pub(crate) async fn read_checkpoint(&self, number: u16) -> Result<HeldCheckpoint, LoadError> {
        match &self.read(&[RedisCall::get_checkpoint(number)]).await?[..] {
            [RedisReply::Bytes(stored)] => Ok(HeldCheckpoint { number, stored: stored.clone() }),
            _ => Err(LoadError::Unreadable("it is no checkpoint".to_owned())),
        }
    }

    /// Replaces a checkpoint, whatever it was. A late copy of the request changes nothing.
    pub(crate) async fn overwrite(&self, sender: BatchSender, number: u16, value: Bytes) -> Result<(), LoadError> {
        loop {
            match self.commit(sender, &mut self.read_checkpoint(number).await?, value.clone(), Vec::new()).await {
                Err(LoadError::Superseded) => {}
                committed => return committed,
            }
        }
    }

    /// Applies `calls` once, and with them replaces a checkpoint by `next`, which no other batch may have carried.
    pub(crate) async fn commit(
        &self,
        sender: BatchSender,
        held: &mut HeldCheckpoint,
        next: Bytes,
        calls: Vec<RedisCall>,
    ) -> Result<(), LoadError> {
        let is_unconditional = Mutant::LoadIgnoresCheckpoint.is_enabled() && sender == BatchSender::Ordinary;
        let first =
            RedisCall::set_checkpoint(held.number, next.clone(), (!is_unconditional).then(|| held.stored.clone()));
        let request = sender.request(std::iter::once(first).chain(calls).collect());
        for tries in 1.. {
            let error = match self.ask(&request).await {
                Ok(_) => break,
                Err(LoadError::Cluster(error)) if error.is_transient() => return Err(error.into()),
                // A repeat of a request that was applied fails, too.
                Err(error @ (LoadError::Refused(_) | LoadError::Cluster(_) | LoadError::TooSlow { .. })) => error,
                Err(error) => return Err(error),
            };
            let current = self.read_checkpoint(held.number).await?.stored;
            if current == next {
                break;
            }
            if current != held.stored {
                return Err(LoadError::Superseded);
            }
            if !matches!(error, LoadError::TooSlow { .. }) || tries == SLOW_TRIES_MAX {
                return Err(error);
            }
        }
        held.stored = next;
        Ok(())
    }
}

/// Explains [`LoadError::OldRelease`].
pub(crate) fn old_release_error() -> CliError {
    let (previous, latest) = (ReleaseVersion::PREVIOUS, ReleaseVersion::LATEST);
    CliError::Refused {
        what: LoadError::OldRelease.to_string(),
        advice: format!("first upgrade all its nodes to {previous}, or stop them all and start them with {latest}"),
    }
}

/// Returns the settings that a backup holds, as far as a cluster of that `release` has them.
pub(crate) fn settings_of(backup: &CheckedBackup, release: ReleaseVersion) -> Result<ClusterSettings, LoadError> {
    let mut namespaces = namespaces_of(&backup.meta).map_err(|error| LoadError::Unreadable(error.to_string()))?;
    if !release.has(Feature::NamespacesInAllDatabases) {
        namespaces = namespaces.in_all_databases(|_| false);
    }
    let flags = backup.annex.notify_letters.as_deref().map(|letters| NotifyFlags::parse(letters.as_bytes()));
    let notify_flags = flags.transpose().map_err(|error| LoadError::Unreadable(error.to_string()))?;
    Ok(ClusterSettings {
        notify_flags,
        namespaces: namespaces.into(),
        ..ClusterSettings::of(backup.meta.cluster_map())
    })
}

fn numbers_of(replies: &[RedisReply]) -> Result<Vec<u64>, LoadError> {
    let number = |reply: &RedisReply| if let RedisReply::Integer(it) = reply { u64::try_from(*it).ok() } else { None };
    replies.iter().map(number).collect::<Option<_>>().ok_or_else(|| LoadError::Unreadable("it is no count".to_owned()))
}
