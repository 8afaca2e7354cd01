//! The near cache workload. Each client has a near cache of its own. Half of them use one node only, so that they are cut
//! off with it; half of each kind also write, through the client that their cache was made from.

use std::time::Duration;

use rand::RngExt;
use steadfast_client::near::{NearCache, NearCacheOptions};
use tokio::time::sleep;

use crate::history::{HistoryEventPayload, HistoryValue, JepsenOpFunction, ReadMode};
use crate::workload::build_client;
use crate::workload::connection::WorkloadConnection;
use crate::workload::reply::{WorkloadOpSuccess, WritePrecondition, parse_value};
use crate::workload::session::WorkloadClient;

/// The staleness that a near cache allows: shorter than a failover, so that every fault outlasts it.
const STALENESS_MAX_MS: u64 = 200;
const TIMEOUT: Duration = Duration::from_millis(400);
/// The pause between a client's operations. Cache hits take no time, and would fill the history.
const OPERATION_PAUSE: Duration = Duration::from_millis(5);
/// One in this many operations of a writer is a write.
const WRITE_ONE_IN: u32 = 25;

pub(super) async fn run_near_cache_client(mut client: WorkloadClient, number: usize) {
    let (stays, writes) = (number.is_multiple_of(2), 2 <= number % 4);
    let mut endpoints: Vec<_> = client.shared.machines.iter().map(|machine| machine.endpoint.clone()).collect();
    let members = client.shared.member_indexes();
    endpoints.rotate_left(members.iter().cycle().nth(number).copied().unwrap_or_default());
    endpoints.truncate(if stays { 1 } else { usize::MAX });
    let http = build_client(&endpoints, Some(TIMEOUT), client.shared.token.as_ref())
        .expect("endpoints were checked when the run began");
    let prefix = client.shared.prefix.clone().into_bytes();
    let near =
        http.near_cache(NearCacheOptions { prefix, ..NearCacheOptions::new(Duration::from_millis(STALENESS_MAX_MS)) });
    #[cfg(feature = "mutants")]
    if client.shared.mutant.as_deref() == Some("near-cache-ignores-confirmation") {
        near.ignore_confirmations();
    }
    let mut connection = WorkloadConnection::Http(http);
    while client.wait_for_turn().await {
        let key = client.choose_key();
        if writes && client.random.random_ratio(1, WRITE_ONE_IN) {
            client.write_through(&mut connection, &key).await;
        }
        client.read_near(&near, &key).await;
        sleep(OPERATION_PAUSE).await;
    }
}

impl WorkloadClient {
    async fn write_through(&mut self, connection: &mut WorkloadConnection, key: &str) {
        let value = self.shared.next_unique_value();
        let asked = HistoryEventPayload { value: HistoryValue::One(value), ..HistoryEventPayload::default() };
        let begun = self.shared.recorder.invoke(self.build_invocation(JepsenOpFunction::Write, key, asked));
        let mut stored = connection.put(key, (value, 0), None, WritePrecondition::None).await;
        if let Ok(reply) = &mut stored {
            reply.payload.value = HistoryValue::One(value);
        }
        drop(self.complete_operation(begun, key, stored, true).await);
    }

    async fn read_near(&mut self, near: &NearCache, key: &str) {
        let call = self.build_invocation(JepsenOpFunction::NearRead, key, HistoryEventPayload::default());
        let (hits, begun) = (near.stats().hits, self.shared.recorder.invoke(call));
        let read = near.get(key.as_bytes()).await.map(|value| {
            let is_hit = hits < near.stats().hits;
            let payload = HistoryEventPayload {
                value: value.map_or(HistoryValue::Null, |value| HistoryValue::One(parse_value(&value))),
                mode: Some(if is_hit { ReadMode::Stale } else { ReadMode::Linearizable }),
                staleness_ms: is_hit.then_some(STALENESS_MAX_MS),
                // A hit does not show that its shard serves.
                shard: (!is_hit).then(|| self.shared.keys.shard_of_key(key)),
                ..HistoryEventPayload::default()
            };
            WorkloadOpSuccess { payload, ..WorkloadOpSuccess::default() }
        });
        drop(self.complete_operation(begun, key, read.map_err(Into::into), false).await);
    }
}
