//! `OBJECT IDLETIME`, which asks all nodes: any may have read a key without its leader, as in a request across shards.
//!
//! Programs delete keys by their idle times, so one is never too high: it is 0 unless every node answers.

use std::time::Duration;

use futures_util::StreamExt;
use steadfast_io::transport::call::{PeerCall, Repeated};
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::keyspace::access_stats::key_hash;

use super::KeysHandle;

/// The request has the hashes of keys, and the response the milliseconds for which each has been idle at the receiver.
pub(crate) const IDLE_TIMES: PeerCall<Repeated<u32>, Repeated<u64>> =
    PeerCall::new(PeerRequestKind::IdleTimes).timeout(Duration::from_millis(500));

impl KeysHandle<'_> {
    /// Puts the idle times into the replies of `OBJECT IDLETIME`, where the state machine has left 0.
    pub(super) async fn fill_in_idle_times(self, calls: &[RedisCall], replies: &mut [RedisReply]) {
        let (mut hashes, mut places) = (Repeated(Vec::new()), Vec::new());
        for (call, reply) in calls.iter().zip(replies) {
            if let (Some(key), RedisReply::Integer(seconds)) = (call.idle_time_key(), reply) {
                hashes.0.push(key_hash(key));
                places.push(seconds);
            }
        }
        let node_count = self.inner.ctx.with_cluster_map(|map| map.nodes().len());
        let of_peers: Vec<_> = self.inner.ctx.transport().call_all(IDLE_TIMES, &hashes).collect().await;
        let mut of_all: Vec<Vec<u64>> =
            of_peers.into_iter().map(|answer| answer.map(|it| it.0).unwrap_or_default()).collect();
        of_all.push(self.inner.replicas.idle_ms(&hashes.0));
        // A node that is not yet a peer has not answered either.
        of_all.resize(of_all.len().max(node_count), Vec::new());
        for (at, seconds) in places.into_iter().enumerate() {
            let least_ms = of_all.iter().map(|idle_ms| idle_ms.get(at).copied().unwrap_or(0)).min().unwrap_or(0);
            *seconds = (least_ms / 1_000).cast_signed();
        }
    }
}
