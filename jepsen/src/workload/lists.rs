//! The workloads on lists: `append` and `queue`. Both speak the Redis protocol.

use std::sync::Arc;

use tokio::task::JoinSet;

use crate::history::{EventPayload, HistoryValue, OperationFunction, ReadMode};
use crate::workload::session::WorkloadClient;
use crate::workload::{FINAL_READ_ATTEMPTS, WorkloadContext, WorkloadKind};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ListAction {
    Append,
    Range,
    Enqueue,
    Pop,
    BlockingPop,
}

const APPEND_WEIGHTS: &[(ListAction, u32)] = &[(ListAction::Append, 60), (ListAction::Range, 40)];
/// A few more pops than pushes: queues are often empty, so pops do block.
const QUEUE_WEIGHTS: &[(ListAction, u32)] =
    &[(ListAction::Enqueue, 48), (ListAction::BlockingPop, 42), (ListAction::Pop, 10)];

pub(super) async fn run_list_client(mut session: WorkloadClient, workload: WorkloadKind) {
    while !session.shared.is_stopped() {
        let key = session.choose_key();
        let act = session.pick_action(if workload == WorkloadKind::Queue { QUEUE_WEIGHTS } else { APPEND_WEIGHTS });
        perform_list_action(&mut session, act, &key).await;
    }
}

/// Reads every list, or drains every queue, through every node.
pub(super) async fn read_all_lists(workload: WorkloadKind, shared: &Arc<WorkloadContext>) {
    let act = if workload == WorkloadKind::Queue { ListAction::Pop } else { ListAction::Range };
    let mut readers = JoinSet::new();
    for machine in shared.member_indexes() {
        let mut session = WorkloadClient::for_final_reads(shared, 0, machine);
        readers.spawn(async move {
            for number in 0..session.shared.keys.used_count() {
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
async fn perform_list_action(session: &mut WorkloadClient, act: ListAction, key: &str) -> Option<HistoryValue> {
    let item = session.shared.next_value();
    let (function, value) = match act {
        ListAction::Append => (OperationFunction::Append, HistoryValue::One(item)),
        ListAction::Enqueue => (OperationFunction::Enqueue, HistoryValue::One(item)),
        ListAction::Range => (OperationFunction::Range, HistoryValue::Null),
        ListAction::Pop | ListAction::BlockingPop => (OperationFunction::Dequeue, HistoryValue::Null),
    };
    let mode = function.is_read().then_some(ReadMode::Linearizable);
    let call = session.invocation(function, key, EventPayload { value, mode, ..EventPayload::default() });
    let (machine, begun) = session.begin_operation(call);
    let connection = session.connection(machine).redis_connection();
    let reply = match act {
        ListAction::Append | ListAction::Enqueue => connection.push(key, item).await,
        ListAction::Range => connection.read_list(key).await,
        ListAction::Pop => connection.pop(key).await,
        ListAction::BlockingPop => connection.blocking_pop(key).await,
    };
    let result = reply.as_ref().ok().map(|reply| reply.payload.value.clone());
    session.complete_operation(begun, key, reply, act != ListAction::Range).await.ok().and(result)
}
