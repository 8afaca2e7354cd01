//! Large writes: their limits, and the [upload](steadfast_state::entry::upload) of those that do not fit in an entry.
//!
//! The node that took the request sends one piece at a time, so other writes wait for one piece at most, and a new
//! leader simply gets the next one. Until the commit is sent, every failure means that nothing was applied.

use std::borrow::Cow;
use std::time::Duration;

use rand::RngExt as _;
use steadfast_codec::Encode;
use steadfast_codec::limits::{self, RequestLimits};
use steadfast_codec::types::ValueTooLong;
use steadfast_raft::node::api::{InflightLimitKind, RequestError, RequestRefusal, ShardResponse};
use steadfast_raft::replica::write::headroom::MemoryHeadroom;
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::{KeyCommand, Predicate, Upload, WriteRequest};
use steadfast_sys::runtime;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep, timeout_at};

use super::KeysHandle;

/// A shard stages this many of the largest uploads (writes that exceed one entry, sent in pieces), so that an upload
/// whose sender is gone does not hold up the next.
const STAGED_REQUESTS_MAX: usize = 2;
/// Pause before asking a shard again for room for a write that is uploaded in pieces.
const ROOM_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Time that the commit of a write that was uploaded in pieces gets for each argument, besides the request's timeout: a
/// million take seconds to apply.
const COMMIT_TIME_PER_ARG: Duration = Duration::from_micros(10);
/// Longest wait for a shard to discard the uploaded pieces of a large write. Pieces that are not discarded expire.
const DISCARD_TIMEOUT: Duration = Duration::from_millis(200);

const NO_ROOM: RequestError =
    RequestError::NotApplied(RequestRefusal::Overloaded { bound: InflightLimitKind::Uploads });

impl<'a> KeysHandle<'a> {
    /// Runs a request that may exceed a size limit, or not fit into one entry. Each step of an upload has as much time
    /// as `deadline` leaves now.
    pub(super) async fn write_large(
        self,
        request: &WriteRequest,
        deadline: Instant,
    ) -> Result<ShardResponse<WriteResult>, RequestError> {
        // Rights are for the leader, and never logged.
        let mut logged = Cow::Borrowed(request);
        if request.batch_options().is_some_and(|options| options.script_rights.is_some()) {
            logged.to_mut().batch_options_mut().expect("it has options").script_rights = None;
        }
        let timeout = deadline.saturating_duration_since(Instant::now());
        let permit = self.admit_large_request(request, logged.encoded_len(), deadline).await?;
        let Some(_permit) = permit else { return self.send_write(request, deadline).await };
        let slot = request.slot().expect("a client's write concerns a key");
        let upload = Upload { id: runtime::task_rng().random(), slot };
        let args = u32::try_from(request.calls().map(|call| call.args.len()).sum::<usize>());
        let commit_timeout = timeout + COMMIT_TIME_PER_ARG * args.expect("a request is bounded");
        let owner = self.inner.ctx.routing_table().shard_for_slot(slot);
        let result = async {
            self.send_pieces(upload, &logged, timeout).await?;
            // The commit names no key, so the router would not notice that the keys have come apart.
            let table = self.inner.ctx.routing_table();
            if let Some(shard) = owner
                && (table.shard_for_slot(slot) != owner || table.spans_shards(request.keys(), request.calls()))
            {
                return Err(RequestError::NotApplied(RequestRefusal::Misplaced { shard }));
            }
            self.send_write(&upload.commit(request), Instant::now() + commit_timeout).await
        }
        .await;
        if result.is_err() || request.has_scripts() {
            let discarded = self.send_write(&upload.discard(), Instant::now() + DISCARD_TIMEOUT).await;
            drop(discarded.inspect_err(|error| tracing::debug!(%error, "an upload is left to expire")));
        }
        result
    }

    /// Checks the limits for a request of `bytes`. If the request exceeds an entry, returns a permit for its bytes:
    /// permits bound the copies of requests at this node, and the pieces that this node has other nodes keep.
    pub(super) async fn admit_large_request(
        self,
        request: &WriteRequest,
        bytes: usize,
        deadline: Instant,
    ) -> Result<Option<SemaphorePermit<'a>>, RequestError> {
        self.check_limits(request, bytes).map_err(|why| RequestError::NotApplied(RequestRefusal::TooLarge { why }))?;
        if bytes <= limits::COMMAND_BYTES_MAX {
            return Ok(None);
        }
        // Near its memory limit, the node uploads one request at a time.
        let headroom = MemoryHeadroom(self.inner.ctx.io.memory).unless_overcommitted(self.node.memory_bytes_max());
        let has_room = bytes as u64 <= headroom.growth_max(0);
        let all = self.node.tuning().request_limits.request_bytes_max;
        let permits = u32::try_from(if has_room { bytes.min(all) } else { all });
        let permit = self.inner.upload_bytes.acquire_many(permits.expect("a request is bounded"));
        Ok(Some(timeout_at(deadline, permit).await.or(Err(NO_ROOM))?.expect("nothing closes it")))
    }

    /// Checks the size of a request and of its values. The values in calls were checked when they were parsed.
    fn check_limits(self, request: &WriteRequest, bytes: usize) -> Result<(), String> {
        let RequestLimits { value_bytes_max, request_bytes_max, .. } = self.node.commands().request_limits();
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
        if value_bytes_max < longest {
            return Err(ValueTooLong { bytes: longest, bytes_max: value_bytes_max }.to_string());
        }
        if request_bytes_max + limits::COMMAND_HEADER_BYTES_MAX < bytes {
            return Err(format!("the request has {bytes} bytes, and request_bytes_max is {request_bytes_max}"));
        }
        Ok(())
    }

    async fn send_pieces(self, upload: Upload, request: &WriteRequest, timeout: Duration) -> Result<(), RequestError> {
        let request_bytes_max = self.node.tuning().request_limits.request_bytes_max + limits::COMMAND_HEADER_BYTES_MAX;
        let staged_bytes_max = u32::try_from(STAGED_REQUESTS_MAX * request_bytes_max).expect("a request is bounded");
        for (index, piece) in upload.pieces_of(request, staged_bytes_max).enumerate() {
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
