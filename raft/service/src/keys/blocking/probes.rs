//! The reads by which a node checks keys for its blocked clients.

use steadfast_raft::node::api::{ReadConsistency, RequestError};
use steadfast_state::entry::call::{LookupMode, RedisCall, RedisReply};
use tokio::time::Instant;

use crate::Node;

/// The local replica's state is a free hint.
pub(super) const HINT: ReadConsistency = ReadConsistency::Stale { max_staleness: None, min_applied: None };

/// Returns the replies to the first probes. No client has asked for them, so they are no hits, misses or uses.
pub(super) async fn run_probes(
    node: &Node,
    mut probes: Vec<RedisCall>,
    consistency: ReadConsistency,
    deadline: Instant,
) -> Result<Vec<RedisReply>, RequestError> {
    for probe in &mut probes {
        probe.lookup_mode = LookupMode::Probe;
    }
    Ok(node.keys().run_calls(&mut probes, consistency, deadline).await?.body)
}
