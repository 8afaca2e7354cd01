//! A full cache whose values change their sizes, while some of the old ones stay in use.

use std::net::SocketAddr;
use std::ops::Range;
use std::thread;

use steadfast_testkit::resp::encode_command;

use super::LimitedCluster;
use crate::redis::RedisTextClient;

const WRITERS: u64 = 4;
const BATCH_BYTES: u64 = 512 << 10;
const BATCH_KEYS_MAX: u64 = 1_000;
/// One in so many of the keys of the earlier size is read, again and again.
const USED_DIVISOR: usize = 10;
/// So many in a hundred of those must stay. Eviction goes by samples, so it may take a few.
const KEPT_PERCENT_MIN: usize = 90;
/// What a key takes besides its value.
const KEY_BYTES: u64 = 120;

/// Returns a name whose place among the others says nothing of its age.
fn key_name(prefix: &str, number: u64) -> String {
    format!("{prefix}:{:012x}", number.wrapping_mul(0x9e37_79b9_7f4b) % (1 << 48))
}

/// Stores keys with a TTL, none of which may be refused. `meanwhile` runs beside that.
pub(super) fn store(redis: SocketAddr, prefix: &str, numbers: Range<u64>, bytes: u64, meanwhile: impl FnOnce()) {
    let value = "v".repeat(usize::try_from(bytes).expect("it is small"));
    let write = |writer: u64| {
        let mut client = RedisTextClient::connect(redis.port());
        let own: Vec<_> = numbers.clone().filter(|number| number % WRITERS == writer).collect();
        for batch in own.chunks(usize::try_from((BATCH_BYTES / bytes).min(BATCH_KEYS_MAX)).expect("it is small")) {
            let set = |number: &u64| encode_command(&["SET", &key_name(prefix, *number), &value, "EX", "86400"]);
            client.send(&batch.iter().map(set).collect::<Vec<_>>().concat());
            batch.iter().for_each(|_| assert_eq!(client.read_reply(), "OK", "a value of {bytes} bytes"));
        }
    };
    thread::scope(|scope| {
        (0..WRITERS).for_each(|writer| drop(scope.spawn(move || write(writer))));
        meanwhile();
    });
}

/// Uses these keys, and returns those that exist.
fn touch_existing(client: &mut RedisTextClient, keys: &[String]) -> Vec<String> {
    let mut existing = Vec::new();
    for batch in keys.chunks(500) {
        client.send(&batch.iter().map(|key| encode_command(&["TOUCH", key])).collect::<Vec<_>>().concat());
        existing.extend(batch.iter().filter(|_| client.read_reply() == "1").cloned());
    }
    existing
}

fn check_changing_sizes(limit_mib: u64) {
    const TURNS: u64 = 8;
    let limited = LimitedCluster::start(limit_mib, 1, "allkeys-lru");
    let (redis, nodes) = (limited.ports.redis, &limited.cluster.nodes);
    let (mut reader, mut used) = (RedisTextClient::connect(redis.port()), Vec::<String>::new());
    let mut losses = Vec::new();
    for (phase, bytes) in [100, 3_000, 100_000, 2_000, 100].into_iter().enumerate() {
        let (prefix, count) = (phase.to_string(), (limit_mib << 20) * 3 / 4 / (bytes + KEY_BYTES));
        for turn in 0..TURNS {
            store(redis, &prefix, count * turn / TURNS..count * (turn + 1) / TURNS, bytes, || {
                for keys in used.chunks(500) {
                    reader.run_command(&format!("TOUCH {}", keys.join(" ")));
                }
            });
        }
        let kept = touch_existing(&mut reader, &used).len();
        let peaks_mib: Vec<_> = nodes.iter().map(|node| node.memory_bytes("VmHWM") >> 20).collect();
        let data_mib = nodes[0].metric("steadfast_memory_bytes{part=\"data\"}") >> 20;
        println!(
            "values of {bytes} bytes: {data_mib} MiB of data, {kept} of {} old keys in use kept, {} cgroups, peaks of \
             {peaks_mib:?} MiB under a limit of {limit_mib} MiB",
            used.len(),
            limited.cgroups.len()
        );
        assert!(peaks_mib.iter().all(|peak| *peak < limit_mib), "{peaks_mib:?}");
        if 100 * kept < KEPT_PERCENT_MIN * used.len() {
            losses.push(format!("{kept} of {} beside values of {bytes} bytes", used.len()));
        }
        // The cache is smaller than what was stored, so the older of these are gone already.
        let chosen: Vec<_> = (0..count).step_by(USED_DIVISOR).map(|number| key_name(&prefix, number)).collect();
        used = touch_existing(&mut reader, &chosen);
        assert!(chosen.len() < 4 * used.len(), "only {} of {} new keys are there", used.len(), chosen.len());
    }
    assert!(losses.is_empty(), "too few keys in use were kept: {losses:?}");
    assert!(0 < nodes[0].metric("steadfast_shard_snapshots_taken_total{shard=\"1\"}"), "the data has had snapshots");
}

#[test]
#[ignore = "needs an optimised server: .ci/all memory"]
fn changing_sizes_stay_within_512_mib() {
    check_changing_sizes(512);
}

#[test]
#[ignore = "needs an optimised server: .ci/all memory"]
fn changing_sizes_stay_within_1_gib() {
    check_changing_sizes(1_024);
}
