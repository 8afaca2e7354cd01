//! Every declared command at its worst size, alone, in a transaction and in a script, on nodes that one key nearly fills.

use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::LimitedCluster;
use super::clients::try_pipeline;
use super::commands::{Amplifier, Words, declared, words};
use crate::eventually;
use crate::redis::RedisTextClient;

const ITEM_BYTES: usize = 1_000;
const ITEMS_PER_COMMAND: usize = 500;
/// Lua unpacks no more.
const SCRIPT_WORDS_MAX: usize = 7_000;
const CALL: &str = "return redis.call(unpack(ARGV)) and 1";
const TEMPORARY_COPIES: &str = "for _ = 1, 70 do redis.call('SORT', KEYS[1], 'BY', 'nosort', 'LIMIT', 0, 10000, 'STORE', KEYS[2]) \
                                redis.call('DEL', KEYS[2]) end";

/// Returns the command that adds some items to the large key of a type. A list has a short item beside each, for `LREM`.
fn add_items(kind: &str, first: usize) -> Words {
    let item = |number: usize| format!("{:0ITEM_BYTES$}", number * 7_919 % 1_000_003);
    let items = |each: &dyn Fn(usize) -> String| String::from_iter((first..first + ITEMS_PER_COMMAND).map(each));
    words(&match kind {
        "hash" => format!("HSET large:hash{}", items(&|it| format!(" {it} {}", item(it)))),
        "list" => format!("RPUSH large:list{}", items(&|it| format!(" {} 1", item(it)))),
        "set" => format!("SADD large:set{}", items(&|it| format!(" {}", item(it)))),
        "zset" => format!("ZADD large:zset{}", items(&|it| format!(" {it} {}", item(it)))),
        "geo" => format!("GEOADD large:geo{}", items(&|it| format!(" 1 1 {}", item(it)))),
        "stream" => format!("XADD large:stream * a {}", items(&item)),
        _ => format!("SETRANGE filler:{first} {} x", ITEM_BYTES * ITEMS_PER_COMMAND),
    })
}

impl LimitedCluster {
    /// Adds to the large key of a type until the data has reached three quarters of its limit.
    fn fill(&self, kind: &str, data_bytes_max: u64) {
        let mut client = RedisTextClient::connect(self.ports.redis.port());
        let data_bytes = || self.cluster.nodes[0].metric("steadfast_memory_bytes{part=\"data\"}");
        if data_bytes_max / 2 < data_bytes() && client.run_command(&format!("EXISTS large:{kind}")) == "1" {
            return;
        }
        let first = match kind {
            "string" => format!("SETRANGE large:string {} x", self.ports.value_bytes - 1),
            "bloom" => "BF.RESERVE large:bloom 0.001 1000000000".to_owned(),
            "stream" => "XGROUP CREATE large:stream g 0 MKSTREAM".to_owned(),
            _ => "PING".to_owned(),
        };
        try_pipeline(&mut client, &[words("FLUSHALL"), words(&first)]).expect("the node lives");
        eventually("the node is empty", || (data_bytes() < data_bytes_max / 2).then_some(()));
        let mut adds = (0..).step_by(ITEMS_PER_COMMAND).map(|first| add_items(kind, first));
        while data_bytes() < data_bytes_max / 4 * 3 {
            try_pipeline(&mut client, &Vec::from_iter(adds.by_ref().take(3))).expect("the node lives");
        }
    }

    #[track_caller]
    fn assert_within(&self, limit_mib: u64, what: &str) {
        let peaks_mib = Vec::from_iter(self.cluster.nodes.iter().map(|node| node.memory_bytes("VmHWM") >> 20));
        assert!(peaks_mib.iter().all(|peak| *peak < limit_mib), "{what}: peaks of {peaks_mib:?} MiB");
    }
}

/// Returns a call alone, in a transaction and in a script.
fn ways_to_send(call: &Words) -> [Vec<Words>; 3] {
    let key = call.iter().find(|it| it.starts_with("large:")).unwrap_or(&call[1]);
    let script =
        ["EVAL", CALL, "1", key].map(str::to_owned).into_iter().chain(call.iter().take(SCRIPT_WORDS_MAX).cloned());
    [vec![call.clone()], vec![words("MULTI"), call.clone(), words("EXEC")], vec![script.collect()]]
}

fn check_every_command(limit_mib: u64) {
    let (mut limited, random) = (LimitedCluster::start(limit_mib, 1, "noeviction"), &mut StdRng::seed_from_u64(1));
    let connect = || RedisTextClient::connect(limited.ports.redis.port());
    let setting = connect().run_command("CONFIG GET maxmemory");
    let data_bytes_max = setting.split(|it: char| !it.is_ascii_digit()).find_map(|it| it.parse().ok()).expect("a size");
    let mut amplifiers = Vec::from_iter(declared().into_iter().map(Amplifier::at_worst));
    amplifiers.sort_by_key(|it| it.kind);
    let temporary = (["EVAL", TEMPORARY_COPIES, "2", "large:list", "copy"].map(str::to_owned).to_vec(), "list");
    let drawn = amplifiers.iter().filter_map(|it| Some((it.draw_worst_call(random)?, it.kind)));
    let requests = drawn.flat_map(|(call, kind)| ways_to_send(&call).map(|request| (request, kind)));
    let mut count = 0;
    for (request, kind) in requests.chain([(vec![temporary.0], temporary.1)]) {
        limited.fill(kind, data_bytes_max);
        // At its limit, a node ends the large replies that it streams.
        let is_answered = try_pipeline(&mut connect(), &request).is_some();
        let what = format!("{:.120}, answered: {is_answered}", request.concat().join(" "));
        limited.assert_within(limit_mib, &what);
        count += 1;
    }
    std::thread::sleep(Duration::from_secs(1));
    limited.assert_within(limit_mib, "the last request");
    let peaks = |it: &LimitedCluster| Vec::from_iter(it.cluster.nodes.iter().map(|it| it.memory_bytes("VmHWM") >> 20));
    let before = peaks(&limited);
    for node in &mut limited.cluster.nodes {
        node.kill();
        node.start();
    }
    limited.cluster.wait_ready();
    limited.assert_within(limit_mib, "the next start");
    println!("{count} requests: peaks of {before:?} MiB, and {:?} at the next start, of {limit_mib}", peaks(&limited));
}

#[test]
#[ignore = "needs an optimised server: .ci/all memory"]
fn every_command_at_its_worst_stays_within_256_mib() {
    check_every_command(256);
}

#[test]
#[ignore = "needs an optimised server: .ci/all memory"]
fn every_command_at_its_worst_stays_within_1_gib() {
    check_every_command(1_024);
}
