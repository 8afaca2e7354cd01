//! The single-key workloads: `register`, `cas`, `counter`, `ttl` and `cache`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use tokio::task::JoinSet;

use crate::history::Mode;
use crate::workload::reply::SeenValue;
use crate::workload::session::Session;
use crate::workload::{FINAL_ATTEMPTS, FINAL_READERS, Shared, Workload};

/// The range of ttls in milliseconds, sampled log-uniformly.
const TTL_MS: std::ops::RangeInclusive<u64> = 50..=5000;
/// How long until everything has expired, even by the slowest allowed clock.
const GONE: Duration = Duration::from_millis(5500);

/// Something that a client does with a key.
#[derive(Clone, Copy, Debug)]
pub(super) enum Act {
    Read(Mode),
    Write,
    /// A write with a time to live.
    WriteFor,
    Delete,
    /// A read, then a compare-and-swap of what it saw.
    Swap,
    /// A compare-and-swap of what the client saw of the key last, old or not.
    SwapOld,
    Increment,
    /// A read of a counter.
    Count,
}

/// Returns what clients do, and how often out of a hundred times.
pub(super) fn mix(workload: Workload) -> &'static [(Act, u32)] {
    use Act::{Count, Delete, Increment, Read, Swap, SwapOld, Write, WriteFor};
    use Mode::{Lease, Linearizable, Stale};
    match workload {
        Workload::Register | Workload::Cache => &[
            (Read(Linearizable), 35),
            (Read(Lease), 10),
            (Read(Stale), 10),
            (Write, 25),
            (Swap, 17),
            (Delete, 3),
        ],
        // Most of them lose. A refusal shows the version that the key has, which is as good as a read.
        Workload::Cas => &[
            (SwapOld, 60),
            (Read(Linearizable), 20),
            (Read(Lease), 6),
            (Read(Stale), 6),
            (Write, 4),
            (Delete, 4),
        ],
        Workload::Counter => &[(Increment, 70), (Count, 30)],
        // Few writes: a key that is written all the time never expires.
        Workload::Ttl => &[
            (WriteFor, 16),
            (Write, 3),
            (Delete, 1),
            (Read(Linearizable), 40),
            (Read(Lease), 20),
            (Read(Stale), 20),
        ],
        Workload::Set | Workload::Bank | Workload::Append | Workload::Queue => &[],
    }
}

/// Runs until stopped. How an operation ended is in the history, and a client goes on in any case.
pub(super) async fn run(mut session: Session, mix: &'static [(Act, u32)]) {
    // What this client saw last of a key: a value, or that there was none.
    let mut seen: BTreeMap<String, Option<SeenValue>> = BTreeMap::new();
    while !session.shared.stopped() {
        let key = session.choose_key();
        let value = session.shared.next_value();
        let saw = match session.draw(mix) {
            Act::Read(mode) => session.read(&key, mode).await,
            Act::Write => {
                session.write(&key, value, None).await;
                continue;
            }
            Act::WriteFor => {
                let ttl_ms = ttl_ms(session.random.random());
                session.write(&key, value, Some(ttl_ms)).await;
                continue;
            }
            Act::Delete => {
                session.delete(&key).await;
                continue;
            }
            Act::Swap => match session.read(&key, Mode::Linearizable).await {
                Ok(saw) => session.cas(&key, saw, value).await,
                Err(kind) => Err(kind),
            },
            Act::SwapOld => match seen.remove(&key) {
                Some(saw) => session.cas(&key, saw, value).await,
                None => session.read(&key, Mode::Stale).await,
            },
            Act::Increment => {
                session.increment(&key).await;
                continue;
            }
            Act::Count => session.count(&key).await,
        };
        if let Ok(saw) = saw {
            seen.insert(key, saw);
        }
    }
}

/// Reads every key through every node; those that were written for a while once they have had their time.
pub(super) async fn read_all(workload: Workload, shared: &Arc<Shared>) {
    if workload == Workload::Ttl {
        tokio::time::sleep(GONE).await;
    }
    let mut readers = JoinSet::new();
    for machine in shared.members() {
        for reader in 0..FINAL_READERS {
            let mut session = Session::patient(shared, reader, machine);
            readers.spawn(async move {
                let used = session.shared.keys.used();
                for number in (reader as u64..used).step_by(FINAL_READERS) {
                    let key = session.shared.key(number);
                    for _ in 0..FINAL_ATTEMPTS {
                        let read = if workload == Workload::Counter {
                            session.count(&key).await
                        } else {
                            session.read(&key, Mode::Linearizable).await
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

/// Returns a time to live by a number between 0 and 1.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "within the range")]
fn ttl_ms(fraction: f64) -> u64 {
    let (least, most) = (*TTL_MS.start() as f64, *TTL_MS.end() as f64);
    (least * (most / least).powf(fraction)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mixes_add_up() {
        for workload in [Workload::Register, Workload::Cas, Workload::Counter, Workload::Ttl] {
            let shares = mix(workload).iter().map(|(_, share)| share);
            assert_eq!(shares.sum::<u32>(), 100, "{workload:?}");
        }
    }
}
