//! The ephemeral workload. A group is a few keys of successive shards, which one transaction stores under a session that
//! is never kept alive. Its name is that of its first key.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use rand::RngExt;
use steadfast_client::api::ops::{GetOp, Op, OpResult, PutOp};
use steadfast_client::api::problem::code;
use steadfast_client::api::txn::TxnRequest;
use steadfast_client::{Client, ClientError};
use tokio::time::sleep;

use crate::history::{HistoryEventPayload, HistoryValue, JepsenOpFunction};
use crate::workload::session::WorkloadClient;
use crate::workload::{CLIENT_PAUSE, SESSION_TTL, WorkloadContext};

const GROUP_KEYS: u64 = 3;
/// One in this many owners of a group of keys pauses until its session has expired.
const PAUSE_ONE_IN: u32 = 20;
/// How many of the latest groups of keys the clients look up.
const LATEST_GROUPS: u64 = 16;

pub(super) async fn run_ephemeral_client(mut client: WorkloadClient) {
    while client.wait_for_turn().await {
        let latest = client.shared.next_unique_value();
        let Some(session) = client.register(latest).await else { continue };
        let other = latest.saturating_sub(client.random.random_range(0..LATEST_GROUPS)).max(1);
        client.look_up(other).await;
        client.look_up(latest).await;
        if client.random.random_ratio(1, PAUSE_ONE_IN) {
            // It looks shortly before the session may expire, and after.
            sleep(SESSION_TTL * 4 / 5).await;
            client.look_up(latest).await;
            sleep(CLIENT_PAUSE.saturating_sub(SESSION_TTL * 4 / 5)).await;
            client.look_up(latest).await;
        }
        client.close(latest, session).await;
        client.look_up(latest).await;
    }
}

/// Reads the latest groups of ephemeral keys through every node.
pub(super) async fn look_up_latest(shared: &Arc<WorkloadContext>) {
    let end = shared.values.load(Ordering::Relaxed);
    for machine in shared.member_indexes() {
        let mut client = WorkloadClient::patient(shared, machine, machine);
        for group in end.saturating_sub(LATEST_GROUPS).max(1)..end {
            client.look_up(group).await;
        }
    }
}

fn transaction(keys: &[String], op: impl Fn(Option<String>) -> Op) -> TxnRequest {
    TxnRequest { then: keys.iter().map(|key| op(Some(key.clone()))).collect(), ..TxnRequest::default() }
}

async fn open_and_put(http: Client, keys: &[String]) -> Result<u64, ClientError> {
    let session = http.open_unattended_session(SESSION_TTL).await?.id;
    let put = |key| Op::Put(PutOp { key, value: Some(session.to_string()), ..PutOp::default() });
    http.with_session(session).txn(&transaction(keys, put)).await.map(|_| session)
}

impl WorkloadClient {
    fn group_keys(&self, group: u64) -> Vec<String> {
        // The stride is prime, so that groups begin on every shard.
        (0..GROUP_KEYS).map(|key| self.shared.key_name(group * 101 + key)).collect()
    }

    async fn register(&mut self, group: u64) -> Option<u64> {
        let (keys, ttl_ms) = (self.group_keys(group), Some(SESSION_TTL.as_secs() * 1_000));
        let asked =
            HistoryEventPayload { value: HistoryValue::One(GROUP_KEYS), ttl_ms, ..HistoryEventPayload::default() };
        let (http, begun) = self.begin_over_http(JepsenOpFunction::Register, &keys[0], asked);
        let opened = open_and_put(http, &keys).await;
        let session = opened.as_ref().ok().copied();
        self.complete_with_value((begun, &keys[0]), opened.map(HistoryValue::One).map_err(Into::into), true).await;
        session
    }

    async fn close(&mut self, group: u64, session: u64) {
        let name = &self.group_keys(group)[0];
        let (http, begun) = self.begin_over_http(JepsenOpFunction::Close, name, HistoryEventPayload::default());
        let closed = match http.close_session(session).await {
            Err(error) if !error.has_code(code::NO_SUCH_SESSION) => Err(error.into()),
            Ok(()) | Err(_) => Ok(HistoryValue::Null),
        };
        self.complete_with_value((begun, name), closed, true).await;
    }

    async fn look_up(&mut self, group: u64) {
        let keys = self.group_keys(group);
        let (http, begun) = self.begin_over_http(JepsenOpFunction::LookUp, &keys[0], HistoryEventPayload::default());
        let read = http.txn(&transaction(&keys, |key| Op::Get(GetOp { key, ..GetOp::default() }))).await;
        let exists = |result: &&OpResult| matches!(result, OpResult::Get(get) if get.value.is_some());
        let count = read.map(|read| HistoryValue::One(read.answer.results.iter().filter(exists).count() as u64));
        self.complete_with_value((begun, &keys[0]), count.map_err(Into::into), false).await;
    }
}
