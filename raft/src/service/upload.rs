//! Large writes: their limits, and the [upload](steadfast_state::entry::upload) of those that do not fit in an entry.
//!
//! The node that took the request sends one piece at a time, so other writes wait for one piece at most, and a new
//! leader simply gets the next one. Until the commit is sent, every failure means that nothing was applied.

use std::time::Duration;

use bytes::Bytes;
use rand::RngExt as _;
use steadfast_codec::Encode;
use steadfast_codec::limits::{self, RequestLimits};
use steadfast_codec::types::{ReleaseVersion, ValueTooLong};
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::{KeyCommand, Predicate, Upload, WriteRequest};
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep, timeout_at};

use super::Node;
use crate::node::api::{InflightLimitKind, RequestError, RequestRefusal, ShardResponse};
use crate::sys::runtime;

/// A shard stages this many of the largest requests, so that one whose sender is gone does not hold up the next.
const STAGED_REQUESTS_MAX: usize = 2;
/// Pause before asking a shard for room again.
const ROOM_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Time that a commit gets for each argument, besides the request's timeout: a million take seconds to apply.
const COMMIT_TIME_PER_ARG: Duration = Duration::from_micros(10);
/// Longest wait for a discard. What it misses expires.
const DISCARD_TIMEOUT: Duration = Duration::from_millis(200);

const NO_ROOM: RequestError =
    RequestError::NotApplied(RequestRefusal::Overloaded { bound: InflightLimitKind::Uploads });

impl Node {
    /// Returns the limits in force: the settings, once all nodes run 0.3.
    pub fn request_limits(&self) -> RequestLimits {
        self.request_limits_at(self.cluster_release())
    }

    /// Returns them for a value of `bytes`. If that needs the settings, a new cluster gets time to record its release.
    pub async fn request_limits_for(&self, bytes: usize, deadline: Instant) -> RequestLimits {
        if (limits::VALUE_BYTES_MAX + 1..=self.tuning().request_limits.import_line_bytes_max()).contains(&bytes)
            && self.cluster_id().is_some()
        {
            // Without a release the lower limits hold, and their refusal says why.
            drop(Box::pin(self.inner.router.wait_for_redis_capable_release(deadline)).await);
        }
        self.request_limits()
    }

    pub(super) fn request_limits_at(&self, release: ReleaseVersion) -> RequestLimits {
        if release < ReleaseVersion::V0_3 { RequestLimits::V0_2 } else { self.tuning().request_limits }
    }

    /// Returns what to add to the refusal of a large request, if the settings are not in force yet.
    pub fn request_limits_hint(&self) -> &'static str {
        let is_upgrading = self.cluster_release() < ReleaseVersion::V0_3;
        if is_upgrading { "; the limits of release 0.2 hold until all nodes run 0.3" } else { "" }
    }

    /// Runs a request that may exceed a limit, or an entry. Each step of an upload has as much time as `deadline` leaves
    /// now.
    pub(super) async fn write_large(
        &self,
        request: &mut WriteRequest,
        deadline: Instant,
    ) -> Result<ShardResponse<WriteResult>, RequestError> {
        // Rights are for the leader, and never logged.
        let rights = request.batch_options_mut().and_then(|options| options.script_rights.take());
        let bytes = request.encoded_len();
        let timeout = deadline.saturating_duration_since(Instant::now());
        let permit = self.admit_large_request(request, bytes, deadline).await?;
        let staged = permit.map(|permit| (permit, request.to_bytes()));
        if let Some(options) = request.batch_options_mut() {
            options.script_rights = rights;
        }
        let Some((_permit, encoded)) = staged else { return self.send_write(request, deadline).await };
        let slot = request.slot().expect("a client's write concerns a key");
        let upload = Upload { id: runtime::task_rng().random(), slot };
        let args = u32::try_from(request.calls().map(|call| call.args.len()).sum::<usize>());
        let commit_timeout = timeout + COMMIT_TIME_PER_ARG * args.expect("a request is bounded");
        let result = match self.send_pieces(upload, encoded, timeout).await {
            Ok(()) => self.send_write(&upload.commit(request), Instant::now() + commit_timeout).await,
            Err(error) => Err(error),
        };
        if result.is_err() || request.has_scripts() {
            let discarded = self.send_write(&upload.discard(), Instant::now() + DISCARD_TIMEOUT).await;
            drop(discarded.inspect_err(|error| tracing::debug!(%error, "an upload is left to expire")));
        }
        result
    }

    /// Checks the limits for a request of this size. If it exceeds an entry, returns a permit: those bound the copies
    /// here, and what this node has others keep.
    pub(super) async fn admit_large_request(
        &self,
        request: &WriteRequest,
        bytes: usize,
        deadline: Instant,
    ) -> Result<Option<SemaphorePermit<'_>>, RequestError> {
        self.check_limits(request, bytes).map_err(|why| RequestError::NotApplied(RequestRefusal::TooLarge { why }))?;
        if bytes <= limits::COMMAND_BYTES_MAX {
            return Ok(None);
        }
        let permits = u32::try_from(bytes.min(self.tuning().request_limits.request_bytes_max));
        let permit = self.inner.upload_bytes.acquire_many(permits.expect("a request is bounded"));
        Ok(Some(timeout_at(deadline, permit).await.or(Err(NO_ROOM))?.expect("nothing closes it")))
    }

    /// Checks the size of a request and of its values. Those of calls were checked when they were parsed.
    fn check_limits(&self, request: &WriteRequest, bytes: usize) -> Result<(), String> {
        let RequestLimits { value_bytes_max, request_bytes_max, .. } = self.request_limits();
        let stored = request.all_commands().filter_map(|command| match command {
            KeyCommand::Put { value, .. } => Some(value),
            KeyCommand::Get(_)
            | KeyCommand::Delete(_)
            | KeyCommand::Increment(_)
            | KeyCommand::Call(_)
            | KeyCommand::Session(_) => None,
        });
        let compared = request.conditions.iter().filter_map(|condition| match &condition.predicate {
            Predicate::ValueIs(value) => Some(value),
            Predicate::Absent | Predicate::Present | Predicate::RevisionIs(_) | Predicate::Unchanged { .. } => None,
        });
        let longest = stored.chain(compared).map(|value| value.as_bytes().len()).max().unwrap_or(0);
        let hint = self.request_limits_hint();
        if value_bytes_max < longest {
            return Err(format!("{}{hint}", ValueTooLong { bytes: longest, bytes_max: value_bytes_max }));
        }
        if request_bytes_max + limits::COMMAND_HEADER_BYTES_MAX < bytes {
            return Err(format!("the request has {bytes} bytes, and request_bytes_max is {request_bytes_max}{hint}"));
        }
        Ok(())
    }

    async fn send_pieces(&self, upload: Upload, encoded: Bytes, timeout: Duration) -> Result<(), RequestError> {
        let request_bytes_max = self.tuning().request_limits.request_bytes_max + limits::COMMAND_HEADER_BYTES_MAX;
        let staged_bytes_max = u32::try_from(STAGED_REQUESTS_MAX * request_bytes_max).expect("a request is bounded");
        for (index, piece) in upload.pieces(encoded, staged_bytes_max).enumerate() {
            let deadline = Instant::now() + timeout;
            // The router resends a piece whatever its outcome, so no error is "unknown".
            while let Err(error) = self.send_write(&piece, deadline).await {
                if error != NO_ROOM || 0 < index || deadline <= Instant::now() + ROOM_RETRY_INTERVAL {
                    return Err(error);
                }
                sleep(ROOM_RETRY_INTERVAL).await;
            }
        }
        Ok(())
    }
}
