//! The names of our own headers, in lower case as HTTP/2 wants them.

/// The shard of the key.
pub const SHARD: &str = "steadfast-shard";
/// The node whose state answered.
pub const NODE: &str = "steadfast-node";
/// The shard's leader.
pub const LEADER: &str = "steadfast-leader";
/// The term that the shard's leader leads in: `term.node`.
pub const TERM: &str = "steadfast-term";
/// The shard's count of mutations as of the answer.
pub const APPLIED: &str = "steadfast-applied";
/// The shard's own clock as of the answer, in Unix milliseconds.
pub const LOG_TIME: &str = "steadfast-log-time";
/// The consistency level that the answer really has.
pub const CONSISTENCY: &str = "steadfast-consistency";
/// How old a stale answer is at most, in milliseconds.
pub const STALENESS_MS: &str = "steadfast-staleness-ms";
/// The version of the slot map.
pub const MAP_EPOCH: &str = "steadfast-map-epoch";
/// The key's revision, as a decimal number.
pub const REVISION: &str = "steadfast-revision";
/// The remaining time to live, in milliseconds.
pub const EXPIRES_IN: &str = "steadfast-expires-in";
/// A lease to compute a missing or stale value. Its holder must store the value with the lease as `If-Match`.
pub const LEASE: &str = "steadfast-lease";
/// For how long a value has been stale, in milliseconds.
pub const STALE_MS: &str = "steadfast-stale-ms";
/// Whether the deleted key was there.
pub const EXISTED: &str = "steadfast-existed";
/// How many items of a request about many keys failed.
pub const BATCH_FAILED: &str = "steadfast-batch-failed";
/// `NAME=TOKEN`: the grant of a lock that a write depends on.
pub const FENCE: &str = "steadfast-fence";
/// `NAME=TOKEN,...`: further grants that a write with a [`FENCE`] depends on.
pub const OUTER_FENCES: &str = "steadfast-outer-fences";
/// A write that is repeated with the same idempotency key takes effect once.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// How a request finds the leader.
pub const ROUTE: &str = "steadfast-route";
/// How long an answer took.
pub const SERVER_TIMING: &str = "server-timing";
/// How many lines of a failed import were definitely processed.
pub const IMPORT_LINES: &str = "steadfast-import-lines";
/// On an export from which the user's permissions may hide keys.
pub const PARTIAL: &str = "steadfast-partial";
/// Marks a request as an [`ImportPart`](super::bulk::ImportPart).
pub const IMPORT_PART: &str = "steadfast-import-part";
/// Why an import has ignored its idempotency key: `bad-key`.
pub const IMPORT_UNRECORDED: &str = "steadfast-import-unrecorded";
/// In the request of an import, `now` asks for the shards' revisions, which the response has under this name. With
/// those as its value, the import replaces no key that has been written since.
pub const IMPORT_SINCE: &str = "steadfast-import-since";
/// Beside the revisions of [`IMPORT_SINCE`], `store` has the import store the keys of which the cluster cannot tell.
pub const IMPORT_IN_DOUBT: &str = "steadfast-import-in-doubt";
