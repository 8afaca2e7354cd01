//! The workloads on lists: `append` and `queue`. Both speak the Redis protocol.

use std::sync::Arc;

use tokio::task::JoinSet;

use crate::history::{HistoryEventPayload, HistoryValue, JepsenOpFunction, ReadMode};
use crate::workload::session::WorkloadClient;
use crate::workload::{FINAL_READ_ATTEMPTS, WorkloadContext, WorkloadKind};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ListWorkloadAction {
    Append,
    Range,
    Enqueue,
    Pop,
    BlockingPop,
}

const APPEND_WEIGHTS: &[(ListWorkloadAction, u32)] =
    &[(ListWorkloadAction::Append, 60), (ListWorkloadAction::Range, 40)];
/// A few more pops than pushes: queues are often empty, so pops do block.
const QUEUE_WEIGHTS: &[(ListWorkloadAction, u32)] =
    &[(ListWorkloadAction::Enqueue, 48), (ListWorkloadAction::BlockingPop, 42), (ListWorkloadAction::Pop, 10)];

pub(super) async fn run_list_client(mut session: WorkloadClient, workload: WorkloadKind) {
    while session.wait_for_turn().await {
        let key = session.choose_key();
        let act = session.pick_action(if workload == WorkloadKind::Queue { QUEUE_WEIGHTS } else { APPEND_WEIGHTS });
        perform_list_action(&mut session, act, &key).await;
    }
}

/// Reads every list, or drains every queue, through every node.
pub(super) async fn read_all_lists(workload: WorkloadKind, shared: &Arc<WorkloadContext>) {
    let act = if workload == WorkloadKind::Queue { ListWorkloadAction::Pop } else { ListWorkloadAction::Range };
    let mut readers = JoinSet::new();
    for machine in shared.member_indexes() {
        let mut session = WorkloadClient::patient(shared, 0, machine);
        readers.spawn(async move {
            for number in 0..session.shared.keys.total_keys_issued() {
                let (key, mut failures) = (session.shared.key_name(number), 0);
                while failures < FINAL_READ_ATTEMPTS {
                    match perform_list_action(&mut session, act, &key).await {
                        Some(HistoryValue::One(_)) => {}
                        Some(_) => break,
                        None => failures += 1,
                    }
                }
            }
        });
    }
    readers.join_all().await;
}

/// Performs and records one operation. Returns its result, if it succeeded.
async fn perform_list_action(session: &mut WorkloadClient, act: ListWorkloadAction, key: &str) -> Option<HistoryValue> {
    let item = session.shared.next_unique_value();
    let (function, value) = match act {
        ListWorkloadAction::Append => (JepsenOpFunction::Append, HistoryValue::One(item)),
        ListWorkloadAction::Enqueue => (JepsenOpFunction::Enqueue, HistoryValue::One(item)),
        ListWorkloadAction::Range => (JepsenOpFunction::Range, HistoryValue::Null),
        ListWorkloadAction::Pop | ListWorkloadAction::BlockingPop => (JepsenOpFunction::Dequeue, HistoryValue::Null),
    };
    let mode = function.returns_value().then_some(ReadMode::Linearizable);
    let call =
        session.build_invocation(function, key, HistoryEventPayload { value, mode, ..HistoryEventPayload::default() });
    let (machine, begun) = session.pick_node_and_record_invoke(call);
    let connection = session.connection(machine).redis_connection();
    let reply = match act {
        ListWorkloadAction::Append | ListWorkloadAction::Enqueue => connection.push(key, item).await,
        ListWorkloadAction::Range => connection.read_list(key).await,
        ListWorkloadAction::Pop => connection.pop(key).await,
        ListWorkloadAction::BlockingPop => connection.blocking_pop(key).await,
    };
    let result = reply.as_ref().ok().map(|reply| reply.payload.value.clone());
    session.complete_operation(begun, key, reply, act != ListWorkloadAction::Range).await.ok().and(result)
}
