//! The workloads `lock`, `unfenced-lock` and `election`. Each turn has a session of its own. A key's name is also that of
//! the lock that guards it.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use steadfast_client::Client;
use steadfast_client::api::session::Fence;
use steadfast_client::kv::{Condition, Consistency};
use steadfast_client::lock::{Lock, LockOptions};
use tokio::time::sleep;

use crate::history::{HistoryEventPayload, HistoryEventType, HistoryValue, JepsenOpFunction};
use crate::workload::reply::{WorkloadOpFailure, parse_value};
use crate::workload::session::WorkloadClient;
use crate::workload::{CLIENT_PAUSE, SESSION_TTL, WorkloadContext, WorkloadKind};

/// One in this many holders of a lock pauses.
const PAUSE_ONE_IN: u32 = 60;
const LOCK_WAIT: Duration = Duration::from_secs(1);

pub(super) async fn run_lock_client(mut client: WorkloadClient, workload: WorkloadKind) {
    while client.wait_for_turn().await {
        let name = client.choose_key();
        if workload == WorkloadKind::Election && client.random.random_bool(0.5) {
            client.observe(&name).await;
            continue;
        }
        let Some(lock) = client.acquire(&name).await else { continue };
        let (fence, session) = (lock.fence().clone(), lock.session().id());
        // Dropping the lock stops its keep-alives, as a pause of the whole process would.
        let lock = (!client.random.random_ratio(1, PAUSE_ONE_IN)).then_some(lock);
        let pause = if lock.is_some() { Duration::ZERO } else { CLIENT_PAUSE };
        if workload == WorkloadKind::Election {
            sleep(pause).await;
            client.observe(&name).await;
        } else {
            client.read_and_write_back(&name, pause, (workload == WorkloadKind::Lock).then(|| fence.clone())).await;
        }
        client.release(&fence, session).await;
    }
}

/// Looks who leads each election, through every node.
pub(super) async fn observe_all(shared: &Arc<WorkloadContext>) {
    for machine in shared.member_indexes() {
        let mut client = WorkloadClient::patient(shared, machine, machine);
        for number in 0..shared.keys.total_keys_issued() {
            client.observe(&shared.key_name(number)).await;
        }
    }
}

async fn open_and_lock(http: &Client, name: &str) -> Result<Lock, WorkloadOpFailure> {
    let session = http.open_session(SESSION_TTL).await?;
    let options = LockOptions { value: session.id().to_string(), wait: Some(LOCK_WAIT), ..LockOptions::default() };
    session.lock(name, &options).await?.ok_or_else(|| WorkloadOpFailure::new(HistoryEventType::Fail, "busy".to_owned()))
}

impl WorkloadClient {
    async fn acquire(&mut self, name: &str) -> Option<Lock> {
        let (http, begun) = self.begin_over_http(JepsenOpFunction::Acquire, name, HistoryEventPayload::default());
        let lock = open_and_lock(&http, name).await;
        let grant = lock.as_ref().map(|lock| HistoryValue::Many(vec![lock.fence().token, lock.session().id()]));
        self.complete_with_value((begun, name), grant.map_err(Clone::clone), true).await;
        lock.ok()
    }

    async fn release(&mut self, grant @ Fence { lock, token }: &Fence, session: u64) {
        let asked = HistoryEventPayload { value: HistoryValue::One(*token), ..HistoryEventPayload::default() };
        let (http, begun) = self.begin_over_http(JepsenOpFunction::Release, lock, asked);
        let released = http.release_grant(grant, session).await;
        self.complete_with_value((begun, lock), released.map(|()| HistoryValue::Null).map_err(Into::into), true).await;
    }

    async fn observe(&mut self, name: &str) {
        let (http, begun) = self.begin_over_http(JepsenOpFunction::Observe, name, HistoryEventPayload::default());
        let leader = http.inspect_lock(name).await.map(|lock| match lock.holders.first() {
            Some(holder) => HistoryValue::Many(vec![lock.first_fence(), parse_value(holder.value.as_bytes())]),
            None => HistoryValue::Null,
        });
        self.complete_with_value((begun, name), leader.map_err(Into::into), false).await;
    }

    /// Reads a number and writes it back plus one. The history records an increment, which holds if the key's lock
    /// keeps other clients out.
    async fn read_and_write_back(&mut self, key: &str, pause: Duration, fence: Option<Fence>) {
        let (http, begun) = self.begin_over_http(JepsenOpFunction::Increment, key, HistoryEventPayload::default());
        let sum = match http.get(key.as_bytes(), Consistency::Linearizable).await {
            Ok(read) => read.found.map_or(0, |found| parse_value(&found.value)).saturating_add(1),
            Err(error) => return self.complete_with_value((begun, key), Err(error.into()), false).await,
        };
        sleep(pause).await;
        let http = fence.into_iter().fold(http, Client::with_fence);
        let written = http.put(key.as_bytes(), sum.to_string().into(), None, &Condition::Always).await;
        self.complete_with_value((begun, key), written.map(|_| HistoryValue::One(sum)).map_err(Into::into), true).await;
    }
}
