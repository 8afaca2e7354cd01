//! How often three nodes together allocate for a command, under the load of the benchmarks.
//! The simulated disks and network count too.

use futures_util::future::join_all;

use super::nodes::with_nodes;
use super::*;
use crate::allocator::allocation_count;

const CLIENTS: usize = 64;
const ROUNDS: usize = 10;

/// Sends pipelines of `depth` commands to the leader, and returns the allocations for each. `KEY` stands for a key.
async fn allocations_per_command(port: &Arc<RedisPortState>, words: &[&str], reply: &str, depth: usize) -> f64 {
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| RespTestClient::connect(port)).collect();
    let command = |number: usize| {
        encode_command(&words.iter().map(|it| it.replace("KEY", &format!("key:{number}"))).collect::<Vec<_>>())
    };
    let pipelines: Vec<String> = (0..CLIENTS).map(|at| (at * depth..(at + 1) * depth).map(command).collect()).collect();
    let expected = reply.repeat(depth);
    let mut run = async |rounds| {
        let runs = clients.iter_mut().zip(&pipelines).map(async |(client, pipeline)| {
            let mut replies = vec![0; expected.len()];
            for _ in 0..rounds {
                client.send(pipeline).await;
                client.stream.read_exact(&mut replies).await.expect("it answers");
                assert_eq!(replies, expected.as_bytes());
            }
        });
        // Only the first round creates keys.
        let before = allocation_count();
        join_all(runs).await;
        allocation_count() - before
    };
    run(2).await;
    run(ROUNDS).await as f64 / (CLIENTS * ROUNDS * depth) as f64
}

#[test]
fn gets_and_sets_stay_within_their_allocations() {
    with_nodes(3, 1, async |nodes| {
        let (port, value) = (&nodes.ports[nodes.leader(0)], "v".repeat(256));
        // An unoptimised build would fill it.
        assert_eq!(RespTestClient::connect(port).run_inline("CONFIG SET slowlog-log-slower-than -1").await, "+OK");
        let pipelined_set = allocations_per_command(port, &["SET", "KEY", &value], "+OK\r\n", 16).await;
        let set = allocations_per_command(port, &["SET", "KEY", &value], "+OK\r\n", 1).await;
        let found = format!("$256\r\n{value}\r\n");
        let pipelined_get = allocations_per_command(port, &["GET", "KEY"], &found, 16).await;
        let get = allocations_per_command(port, &["GET", "KEY"], &found, 1).await;
        println!("SET x16 {pipelined_set:.1}, SET {set:.1}, GET x16 {pipelined_get:.1}, GET {get:.2}");
        assert!((1.0..=32.0).contains(&set) && pipelined_set <= 12.0 && pipelined_get <= 2.5 && get <= 3.0);
    });
}
