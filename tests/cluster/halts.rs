//! The runbook for an entry that halts every replica, and requests that would hold up a cluster.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use crate::eventually;
use crate::harness::{ProcessCluster, STEADY};
use crate::process::NodeProcess;
use crate::redis::{RedisTextClient, open_redis_ports};
use crate::shell::{expect, run};

#[test]
#[ignore = "slow"]
#[cfg(debug_assertions)]
fn a_cluster_gets_past_an_entry_that_halts_every_replica() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    for node in &mut cluster.nodes {
        node.kill();
        node.environment.push(("PLANT_PANIC_AT", "poison".into()));
        node.start();
    }
    cluster.wait_ready();
    expect(&cluster, 0, "steadfast put before 1", (0, ""));
    assert_ne!(run(&cluster, 0, "steadfast put poison SECRET").0, 0);
    let named = |node: &NodeProcess| {
        let log = node.log_output();
        let advice = log.split_once("(PUT \"poison\")")?.1;
        Some(advice.split_once("--stop-before ")?.1.split_once(',')?.0.to_owned())
    };
    let entry = eventually("a node names the entry", || cluster.nodes.iter().find_map(named));
    assert!(cluster.nodes.iter().all(|node| !node.log_output().contains("SECRET")));
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);

    let planted =
        |command: &str| format!("export PLANT_PANIC_AT=poison; steadfast {command} --data n1 --data n2 --data n3");
    let left_out = format!("{entry} PUT \"poison\"");
    for command in ["export", "backup -f all", "cluster recover --plan"] {
        let (exit, output) = run(&cluster, 0, &planted(command));
        assert!(exit != 0 && exit != 101 && output.contains(&format!("--stop-before {entry}")), "{exit}: {output}");
        for (wrong, why) in [("s1:99999", "its log ends before"), ("s7:1", "no shard s7"), ("1", "such as s1:5234")] {
            let (exit, output) = run(&cluster, 0, &format!("{} --stop-before {wrong}", planted(command)));
            assert!(exit != 0 && output.contains(why), "{command} {wrong}: {exit}: {output}");
        }
        expect(&cluster, 0, &format!("{} --stop-before {entry}", planted(command)), (0, &left_out));
    }
    let recover = format!("{} --stop-before {entry}", planted("cluster recover"));
    let confirmed = format!("{recover} --confirm $({recover} --plan -o raw)");
    expect(&cluster, 0, &confirmed, (0, "the only node of a new cluster"));
    cluster.nodes[0].start();
    eventually("it serves", || cluster.nodes[0].responds_ok("/readyz").then_some(()));
    assert_eq!([cluster.get(0, "before"), cluster.get(0, "poison")], [Some(b"1".to_vec()), None]);
}

#[test]
#[ignore = "slow"]
fn only_one_of_three_nodes_may_stop_until_it_has_started_again() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    expect(&cluster, 0, "steadfast node may-stop 1 2 3 --wait 1m", (0, "yes"));
    let exits = thread::scope(|scope| {
        let cluster = &cluster;
        let ask =
            |node: usize| scope.spawn(move || run(cluster, node, &format!("steadfast node may-stop {}", node + 1)));
        [0, 1, 2].map(ask).map(|asked| asked.join().expect("it runs"))
    });
    let [first] = (0..3).filter(|node| exits[*node].0 == 0).collect::<Vec<_>>()[..] else { panic!("{exits:?}") };
    let next = format!("steadfast node may-stop {}", (first + 1) % 3 + 1);
    expect(&cluster, 0, &next, (9, &format!("n{} is about to stop", first + 1)));
    expect(&cluster, 0, &format!("steadfast node may-stop {}", first + 1), (0, "yes"));
    cluster.nodes[first].kill();
    cluster.nodes[first].start();
    // The reservation itself would last 30 s.
    expect(&cluster, first, &format!("{next} --wait 25s"), (0, "yes"));
}

#[test]
#[ignore = "slow"]
fn a_keep_alive_waits_for_no_queue_of_scripts() {
    const SCRIPT: &str =
        "EVAL \"redis.call('INCR', KEYS[1]) local began = os.clock() while os.clock() < began + 0.3 do end\" 1 k";
    let mut cluster = ProcessCluster::bootstrap_exclusive(STEADY, 1);
    let ports = open_redis_ports(&mut cluster);
    let session = expect(&cluster, 0, "steadfast session open --ttl 10s -o raw", (0, ""));
    let (target, is_over) = (format!("/v1/sessions/{}/keep-alive", session.trim()), AtomicBool::new(false));
    let (mut client, end) = (cluster.client(0), Instant::now() + Duration::from_secs(15));
    let longest = thread::scope(|scope| {
        for port in ports.iter().cycle().take(150) {
            let (mut client, is_over) = (RedisTextClient::connect(*port), &is_over);
            scope.spawn(move || {
                while !is_over.load(Relaxed) && (client.send(&format!("{SCRIPT}\r\n")), client.skip_reply()).1.is_some()
                {
                }
            });
        }
        // The leader has to learn that they are slow.
        thread::sleep(Duration::from_secs(3));
        let waits = std::iter::from_fn(|| {
            let began = Some(Instant::now()).filter(|now| *now < end)?;
            let status = client.send("POST", &target, &[], b"").map(|it| it.status);
            thread::sleep(Duration::from_millis(50));
            Some(if matches!(status, Ok(200)) { began.elapsed() } else { Duration::MAX })
        });
        let longest = waits.max();
        is_over.store(true, Relaxed);
        longest
    });
    assert!(longest < Some(Duration::from_millis(1_500)), "{longest:?}");
}
