//! The single-key workloads: `register`, `cas`, `counter`, `retry`, `ttl` and `cache`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use tokio::task::JoinSet;

use crate::history::ReadMode;
use crate::workload::reply::ObservedValue;
use crate::workload::session::WorkloadClient;
use crate::workload::{FINAL_READ_ATTEMPTS, FINAL_READERS, WorkloadContext, WorkloadKind};

/// The range of ttls in milliseconds, sampled log-uniformly.
const TTL_MS: std::ops::RangeInclusive<u64> = 50..=5000;
/// How long until every key with a ttl has expired, even by the slowest allowed clock.
const ALL_EXPIRED_AFTER: Duration = Duration::from_millis(5500);

#[derive(Clone, Copy, Debug)]
pub(super) enum RegisterWorkloadOpKind {
    Read(ReadMode),
    Write,
    WriteWithTtl,
    Delete,
    ReadThenCas,
    /// A compare-and-swap that expects what the client last saw of the key, however long ago.
    CasLastSeen,
    Increment,
    RepeatedIncrement,
    ReadCounter,
}

/// Returns how often the clients of a workload pick each operation, in percent.
pub(super) fn action_weights(workload: WorkloadKind) -> &'static [(RegisterWorkloadOpKind, u32)] {
    use ReadMode::{Lease, Linearizable, Stale};
    use RegisterWorkloadOpKind::{
        CasLastSeen, Delete, Increment, Read, ReadCounter, ReadThenCas, RepeatedIncrement, Write, WriteWithTtl,
    };
    match workload {
        WorkloadKind::Register | WorkloadKind::Cache => &[
            (Read(Linearizable), 35),
            (Read(Lease), 10),
            (Read(Stale), 10),
            (Write, 25),
            (ReadThenCas, 17),
            (Delete, 3),
        ],
        // Most of them lose. A refusal shows the version that the key has, which is as good as a read.
        WorkloadKind::Cas => {
            &[(CasLastSeen, 60), (Read(Linearizable), 20), (Read(Lease), 6), (Read(Stale), 6), (Write, 4), (Delete, 4)]
        }
        WorkloadKind::Counter => &[(Increment, 70), (ReadCounter, 30)],
        WorkloadKind::Retry => &[(RepeatedIncrement, 70), (ReadCounter, 30)],
        // Few writes: a key that is written all the time never expires.
        WorkloadKind::Ttl => &[
            (WriteWithTtl, 16),
            (Write, 3),
            (Delete, 1),
            (Read(Linearizable), 40),
            (Read(Lease), 20),
            (Read(Stale), 20),
        ],
        WorkloadKind::Set
        | WorkloadKind::Bank
        | WorkloadKind::Append
        | WorkloadKind::Queue
        | WorkloadKind::Txn
        | WorkloadKind::Lock
        | WorkloadKind::UnfencedLock
        | WorkloadKind::Election
        | WorkloadKind::NearCache
        | WorkloadKind::Ephemeral
        | WorkloadKind::Mixed => &[],
    }
}

/// Runs one client until the workload stops. The history records how each operation ended; the client goes on anyway.
pub(super) async fn run_register_client(mut session: WorkloadClient, mix: &'static [(RegisterWorkloadOpKind, u32)]) {
    // What this client saw last of a key: a value, or that there was none.
    let mut seen: BTreeMap<String, Option<ObservedValue>> = BTreeMap::new();
    while session.wait_for_turn().await {
        let key = session.choose_key();
        let value = session.shared.next_unique_value();
        let saw = match session.pick_action(mix) {
            RegisterWorkloadOpKind::Read(mode) => session.read(&key, mode).await,
            RegisterWorkloadOpKind::Write => {
                session.write(&key, value, None).await;
                continue;
            }
            RegisterWorkloadOpKind::WriteWithTtl => {
                let ttl_ms = ttl_ms_from_fraction(session.random.random());
                session.write(&key, value, Some(ttl_ms)).await;
                continue;
            }
            RegisterWorkloadOpKind::Delete => {
                session.delete(&key).await;
                continue;
            }
            RegisterWorkloadOpKind::ReadThenCas => match session.read(&key, ReadMode::Linearizable).await {
                Ok(saw) => session.cas(&key, saw, value).await,
                Err(kind) => Err(kind),
            },
            RegisterWorkloadOpKind::CasLastSeen => match seen.remove(&key) {
                Some(saw) => session.cas(&key, saw, value).await,
                None => session.read(&key, ReadMode::Stale).await,
            },
            RegisterWorkloadOpKind::Increment => {
                session.increment(&key).await;
                continue;
            }
            RegisterWorkloadOpKind::RepeatedIncrement => {
                session.increment_with_repeats(&key, value).await;
                continue;
            }
            RegisterWorkloadOpKind::ReadCounter => session.read_counter(&key).await,
        };
        if let Ok(saw) = saw {
            seen.insert(key, saw);
        }
    }
}

/// Reads every key through every node; keys with a TTL after they expire.
pub(super) async fn read_all_registers(workload: WorkloadKind, shared: &Arc<WorkloadContext>) {
    if workload == WorkloadKind::Ttl {
        tokio::time::sleep(ALL_EXPIRED_AFTER).await;
    }
    let mut readers = JoinSet::new();
    for machine in shared.member_indexes() {
        for reader in 0..FINAL_READERS {
            let mut session = WorkloadClient::patient(shared, reader, machine);
            readers.spawn(async move {
                let used = session.shared.keys.total_keys_issued();
                for number in (reader as u64..used).step_by(FINAL_READERS) {
                    let key = session.shared.key_name(number);
                    for _ in 0..FINAL_READ_ATTEMPTS {
                        let read = if workload == WorkloadKind::Counter {
                            session.read_counter(&key).await
                        } else {
                            session.read(&key, ReadMode::Linearizable).await
                        };
                        if read.is_ok() {
                            break;
                        }
                    }
                }
            });
        }
    }
    readers.join_all().await;
}

/// Maps a fraction between 0 and 1 to a time to live in `TTL_MS`, on a logarithmic scale.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "within the range")]
fn ttl_ms_from_fraction(fraction: f64) -> u64 {
    let (least, most) = (*TTL_MS.start() as f64, *TTL_MS.end() as f64);
    (least * (most / least).powf(fraction)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn register_workload_action_weights_sum_to_100() {
        for workload in [WorkloadKind::Register, WorkloadKind::Cas, WorkloadKind::Counter, WorkloadKind::Ttl] {
            let shares = action_weights(workload).iter().map(|(_, share)| share);
            assert_eq!(shares.sum::<u32>(), 100, "{workload:?}");
        }
    }
}
