//! The `txn` workload: transactions that append to lists of any shards and read them, over the Redis protocol.
//!
//! Commands on one key run beside them, because those bypass the coordinator and must respect its locks. In the
//! `mixed` workload, further clients send such commands in pipelines.

use std::sync::Arc;

use rand::RngExt;
use tokio::task::JoinSet;

use crate::history::{HistoryEventPayload, Invocation, JepsenOpFunction, ListStep, ReadMode};
use crate::workload::redis::ListStepsForm;
use crate::workload::session::WorkloadClient;
use crate::workload::{FINAL_READ_ATTEMPTS, WorkloadContext};

/// The part of the `mixed` workload that pipelines count as.
pub(super) const PIPELINE_PART: &str = "pipeline";

const STEPS_MAX: usize = 4;
/// Enough that some pipelines change shards too often to run shard after shard, and share a commit instead.
const PIPELINE_STEPS_MAX: usize = 6;
/// How many lists one final read covers.
const FINAL_READ_LISTS: usize = 16;

/// How often a client sends a transaction in each form, in percent.
const FORM_WEIGHTS: [(ListStepsForm, u32); 4] = [
    (ListStepsForm::Command, 40),
    (ListStepsForm::Multi, 30),
    (ListStepsForm::Script { declared_keys: 0 }, 10),
    (ListStepsForm::Script { declared_keys: 1 }, 20),
];

pub(super) async fn run_transaction_client(mut session: WorkloadClient) {
    while session.wait_for_turn().await {
        let form = session.pick_action(&FORM_WEIGHTS);
        let count = if form == ListStepsForm::Command { 1 } else { session.random.random_range(2..=STEPS_MAX) };
        let steps = session.choose_list_steps(count);
        session.run_list_steps(form, steps).await;
    }
}

pub(super) async fn run_pipeline_client(mut session: WorkloadClient) {
    while session.wait_for_turn().await {
        let count = session.random.random_range(2..=PIPELINE_STEPS_MAX);
        let steps = session.choose_list_steps(count);
        session.run_pipeline(steps).await;
    }
}

/// Reads every list through every node.
pub(super) async fn read_all_lists(shared: &Arc<WorkloadContext>) {
    let mut readers = JoinSet::new();
    for machine in shared.member_indexes() {
        let mut session = WorkloadClient::patient(shared, 0, machine);
        readers.spawn(async move {
            let lists = 0..session.shared.keys.total_keys_issued();
            let reads: Vec<_> = lists.map(|list| ListStep::Read { list, items: None }).collect();
            for steps in reads.chunks(FINAL_READ_LISTS) {
                for _ in 0..FINAL_READ_ATTEMPTS {
                    if session.run_list_steps(ListStepsForm::Multi, steps.to_vec()).await {
                        break;
                    }
                }
            }
        });
    }
    readers.join_all().await;
}

fn is_append(step: &ListStep) -> bool {
    matches!(step, ListStep::Append { .. })
}

impl WorkloadClient {
    fn choose_list_steps(&mut self, count: usize) -> Vec<ListStep> {
        // Transactions that only read are not logged, so they take another path.
        let may_append = self.random.random_bool(0.75);
        let step = |_| {
            let list = self.choose_key_number();
            if may_append && self.random.random_bool(0.6) {
                ListStep::Append { list, item: self.shared.next_unique_value(), length: None }
            } else {
                ListStep::Read { list, items: None }
            }
        };
        (0..count).map(step).collect()
    }

    /// Sends the steps in one write. Each has an outcome of its own, so each is recorded as a transaction of a new
    /// process.
    async fn run_pipeline(&mut self, steps: Vec<ListStep>) {
        let keys: Vec<_> = steps.iter().map(|step| self.shared.key_name(step.list())).collect();
        let machine = self.pick_machine(None);
        let (node, mut follows, mut begun) = (self.shared.machines[machine].node_id(), None, Vec::new());
        for step in &steps {
            let (part, steps) = (Some(PIPELINE_PART.to_owned()), vec![step.clone()]);
            let request = HistoryEventPayload { node, steps, part, follows, ..HistoryEventPayload::default() };
            let process = self.shared.allocate_process_id();
            let call = Invocation { process, function: JepsenOpFunction::Txn, key: None, request };
            begun.push((self.shared.recorder.invoke(call), is_append(step)));
            follows = Some(process);
        }
        let replies = self.connection(machine).redis_connection().pipeline_list_steps(&keys, steps).await;
        for (((begun, mutates), key), reply) in begun.into_iter().zip(&keys).zip(replies) {
            drop(self.complete_operation(begun, key, reply, mutates).await);
        }
    }

    /// Performs and records one transaction. Returns whether it succeeded.
    async fn run_list_steps(&mut self, form: ListStepsForm, steps: Vec<ListStep>) -> bool {
        let keys: Vec<_> = steps.iter().map(|step| self.shared.key_name(step.list())).collect();
        let mutates = steps.iter().any(is_append);
        let mode = (!mutates).then_some(ReadMode::Linearizable);
        let asked = HistoryEventPayload { mode, steps: steps.clone(), ..HistoryEventPayload::default() };
        let (machine, begun) =
            self.pick_node_and_record_invoke(self.build_invocation(JepsenOpFunction::Txn, "", asked));
        let reply = self.connection(machine).redis_connection().run_list_steps(form, &keys, steps).await;
        self.complete_operation(begun, &keys[0], reply, mutates).await.is_ok()
    }
}
