//! The workloads on lists: `append` and `queue`. Both speak the Redis protocol.

use std::sync::Arc;

use tokio::task::JoinSet;

use crate::history::{Answer, Function, Mode, Value};
use crate::workload::session::Session;
use crate::workload::{FINAL_ATTEMPTS, Shared, Workload};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Act {
    Append,
    Range,
    Enqueue,
    Pop,
    BlockingPop,
}

const APPEND: &[(Act, u32)] = &[(Act::Append, 60), (Act::Range, 40)];
/// A few more pops than pushes: queues are often empty, so pops do block.
const QUEUE: &[(Act, u32)] = &[(Act::Enqueue, 48), (Act::BlockingPop, 42), (Act::Pop, 10)];

pub(super) async fn run(mut session: Session, workload: Workload) {
    while !session.shared.stopped() {
        let key = session.choose_key();
        let act = session.draw(if workload == Workload::Queue { QUEUE } else { APPEND });
        perform(&mut session, act, &key).await;
    }
}

/// Reads every list, or drains every queue, through every node.
pub(super) async fn read_all(workload: Workload, shared: &Arc<Shared>) {
    let act = if workload == Workload::Queue { Act::Pop } else { Act::Range };
    let mut readers = JoinSet::new();
    for machine in shared.members() {
        let mut session = Session::patient(shared, 0, machine);
        readers.spawn(async move {
            for number in 0..session.shared.keys.used() {
                let (key, mut failures) = (session.shared.key(number), 0);
                while failures < FINAL_ATTEMPTS {
                    match perform(&mut session, act, &key).await {
                        Some(Value::One(_)) => {}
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
async fn perform(session: &mut Session, act: Act, key: &str) -> Option<Value> {
    let item = session.shared.next_value();
    let (function, value) = match act {
        Act::Append => (Function::Append, Value::One(item)),
        Act::Enqueue => (Function::Enqueue, Value::One(item)),
        Act::Range => (Function::Range, Value::Null),
        Act::Pop | Act::BlockingPop => (Function::Dequeue, Value::Null),
    };
    let mode = function.reads().then_some(Mode::Linearizable);
    let call = session.call(function, key, Answer { value, mode, ..Answer::default() });
    let (machine, begun) = session.begin(call);
    let connection = session.connection(machine).redis();
    let reply = match act {
        Act::Append | Act::Enqueue => connection.push(key, item).await,
        Act::Range => connection.range(key).await,
        Act::Pop => connection.pop(key).await,
        Act::BlockingPop => connection.blocking_pop(key).await,
    };
    let result = reply.as_ref().ok().map(|reply| reply.answer.value.clone());
    session.end(begun, key, reply, act != Act::Range).await.ok().and(result)
}
