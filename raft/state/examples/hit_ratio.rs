//! The hit ratio of each eviction policy, beside two cache libraries with room for as many keys. A miss stores its key.
//!
//! ```sh
//! cargo run --release --example hit_ratio
//! ```

#![expect(clippy::print_stdout, reason = "it prints a table")]

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use steadfast_codec::limits;
use steadfast_codec::types::{Key, LogTime, Slot, SlotMapEpoch, TtlMs, Value};
use steadfast_state::entry::eviction::{EvictionPolicy, EvictionRequest};
use steadfast_state::entry::request::KeyCommand;
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::keyspace::{KEY_OVERHEAD_BYTES, access_stats};
use steadfast_state::machine::ShardStateMachine;

const KEYS: usize = 100_000;
const ACCESSES: usize = 400_000;
const POLICIES: [EvictionPolicy; 5] = [
    EvictionPolicy::AllKeysS3Fifo,
    EvictionPolicy::AllKeysLfu,
    EvictionPolicy::AllKeysLru,
    EvictionPolicy::VolatileTtl,
    EvictionPolicy::AllKeysRandom,
];

fn main() {
    let skewed = zipf_trace(0.9);
    let trace = |key: &dyn Fn(usize) -> usize| (0..ACCESSES).map(key).collect();
    let traces = [
        ("zipf 1.0", zipf_trace(1.0)),
        ("zipf 0.8", zipf_trace(0.8)),
        ("zipf 0.9 with scans", trace(&|at| if at % 40_000 < 30_000 { skewed[at] } else { KEYS + at })),
        ("loop of 20,000", trace(&|at| at % 20_000)),
        ("zipf 0.9 and that loop", trace(&|at| [skewed[at], KEYS + at / 2 % 20_000][at % 2])),
        ("zipf 0.9, shifting", trace(&|at| skewed[at] + at / 60_000 * KEYS)),
    ];
    println!("| Trace | Keys that fit | {} | quick_cache | moka |", POLICIES.map(EvictionPolicy::name).join(" | "));
    for room in [10_000, 1_000] {
        for (name, trace) in &traces {
            let ours = POLICIES.map(|policy| steadfast_hits(trace, room, policy));
            let hits = ours.into_iter().chain([quick_cache_hits(trace, room), moka_hits(trace, room)]);
            let percent: Vec<_> = hits.map(|hits| format!("{:.1}", 100.0 * hits as f64 / ACCESSES as f64)).collect();
            println!("| {name} | {room} | {} |", percent.join(" | "));
        }
    }
}

fn zipf_trace(exponent: f64) -> Vec<usize> {
    let (mut total, mut sums) = (0.0, Vec::new());
    for rank in 1..=KEYS {
        total += (rank as f64).powf(-exponent);
        sums.push(total);
    }
    let drawn = StdRng::seed_from_u64(1).random_iter::<f64>().take(ACCESSES);
    drawn.map(|part| sums.partition_point(|sum| *sum < part * total)).collect()
}

/// Replays a trace on one shard's state. Reads are reported with the next write, once the shard is half full.
fn steadfast_hits(trace: &[usize], room: usize, policy: EvictionPolicy) -> usize {
    let entry = |at: usize, eviction, command| TimestampedLogCommands {
        stamp: LogTime(at as u64),
        expired_max: 0,
        eviction,
        commands: vec![command],
    };
    let [first, last] = [0, Slot::COUNT - 1].map(|number| Slot::new(number).expect("a slot"));
    let (mut state, mut reads, mut hits) = (ShardStateMachine::default(), Vec::new(), 0);
    state.apply(&entry(0, None, LogCommand::OwnSlots { slots: [first..=last].into(), epoch: SlotMapEpoch(1) }));
    let bytes_max = room as u64 * (8 + KEY_OVERHEAD_BYTES);
    for (at, number) in trace.iter().enumerate() {
        // Popular keys are no neighbours.
        let name = (*number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
        let key = Key::try_from(Bytes::copy_from_slice(&name)).expect("a short key");
        if state.get(&key).expect("it owns all slots").is_some() {
            hits += 1;
            reads.push(access_stats::key_hash(&name));
            continue;
        }
        let (reads, keys_max) = (std::mem::take(&mut reads), limits::EVICTED_PER_ENTRY_MAX);
        let eviction = EvictionRequest { policy, bytes_max, keys_max, reads, namespace_reads: Vec::new() };
        let value = Value::try_from(Bytes::new()).expect("a short value");
        let ttl = (!policy.evicts_all_keys()).then_some(TtlMs(ACCESSES as u64));
        let put = LogCommand::Write(KeyCommand::Put { key, value, ttl }.into());
        state.apply(&entry(at, (bytes_max / 2 < state.bytes()).then_some(eviction), put));
    }
    hits
}

fn quick_cache_hits(trace: &[usize], room: usize) -> usize {
    let (mut cache, mut hits) = (quick_cache::unsync::Cache::new(room), 0);
    for key in trace {
        match cache.get(key) {
            Some(()) => hits += 1,
            None => cache.insert(*key, ()),
        }
    }
    hits
}

fn moka_hits(trace: &[usize], room: usize) -> usize {
    let (cache, mut hits) = (moka::sync::Cache::new(room as u64), 0);
    for key in trace {
        match cache.get(key) {
            Some(()) => hits += 1,
            None => cache.insert(*key, ()),
        }
    }
    hits
}
