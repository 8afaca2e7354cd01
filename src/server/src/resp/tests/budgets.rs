//! Requests that take much memory while they run, as the allocator of these tests counts it.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use steadfast_sys::memory::ProcessMemory;

use super::*;

const LIMIT_BYTES: u64 = 256 << 20;
/// Leaves room for small writes, but for no further step of a budget.
const HIGH_BYTES: u64 = LIMIT_BYTES - LIMIT_BYTES / 16 - (3 << 20);
const RESCORE: &str = "ZUNIONSTORE {a}z 1 {a}z WEIGHTS 2";
const CATCHING: &str =
    "redis.call('SET', '{a}lost', 1) return redis.pcall('ZUNIONSTORE', KEYS[1], 1, KEYS[1], 'WEIGHTS', 2) and 1";

static RESIDENT_BYTES: AtomicU64 = AtomicU64::new(0);

async fn start_limited_node(shards: u32) -> Arc<RedisPortState> {
    let machine = SimMachine::new("m1", SimDisk::new(7));
    let mut io = machine.start_process(&SimNetwork::new(7)).await.unwrap();
    io.memory = Some(ProcessMemory::new(LIMIT_BYTES, || RESIDENT_BYTES.load(Relaxed)));
    let (memory_bytes_max, request_limits) = (Some(64 << 20), RequestLimits::LOWEST);
    let settings = NodeTuning { memory_bytes_max, request_limits, ..NodeTuning::default() };
    let node = Node::start(NodeConfig { settings, ..machine.node_config() }, io).await.unwrap();
    let request = BootstrapRequest { nodes: vec![PeerAddress("m1:7401".into())], shards: Some(shards), replicas: 3 };
    node.admin().init_cluster(request, Instant::now() + Duration::from_secs(30)).await.unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    Arc::new(open_port(&node, &ClientMemoryPools::new(None)))
}

#[test]
fn a_request_that_outgrows_the_process_is_refused_without_an_effect() {
    for shards in [1, 3] {
        steadfast_sim::simulate(7, async {
            RESIDENT_BYTES.store(0, Relaxed);
            let mut client = RespTestClient::connect(&start_limited_node(shards).await);
            for number in 1..=600 {
                let item = format!("{number:010000}");
                client.run_inline(&format!("ZADD {{a}}z {number} {item}")).await;
                client.run_inline(&format!("RPUSH {{a}}list {}", format!("{} 1 ", &item[..1_000]).repeat(10))).await;
            }
            assert_eq!(client.run_inline("BF.RESERVE {a}seen 0.001 1000000000").await, "+OK");
            let script = format!("EVAL \"{CATCHING}\" 1 {{a}}z");
            let requests = [
                RESCORE.to_owned(),
                "ZUNION 1 {a}z".to_owned(),
                "LREM {a}list 0 1".to_owned(),
                format!("BF.MADD {{a}}seen{}", String::from_iter((0..6_000).map(|it| format!(" {it}")))),
                format!("MULTI\r\nSET {{a}}lost 1\r\n{RESCORE}\r\nEXEC"),
                format!("MULTI\r\nSET {{b}}lost 1\r\nSET {{c}}lost 1\r\n{RESCORE}\r\nEXEC"),
                format!("MULTI\r\nSET {{b}}lost 1\r\nSET {{c}}lost 1\r\n{script}\r\nEXEC"),
                script.clone(),
            ];
            RESIDENT_BYTES.store(HIGH_BYTES, Relaxed);
            for request in &requests {
                let reply = client.run_inline(request).await;
                assert!(
                    reply.contains("OOM") && reply.contains("needs more memory while it runs"),
                    "{shards}: {request:.60}: {reply:.200}"
                );
            }
            let around = client.run_inline(&format!("INCR {{a}}n\r\n{script}\r\n{RESCORE}\r\nINCR {{a}}n")).await;
            assert!(around.starts_with(":1 -OOM") && around.ends_with(" :2"), "{around}");
            let effects = "EXISTS {a}lost {b}lost {c}lost\r\nZCOUNT {a}z 601 +inf\r\nLLEN {a}list\r\nBF.CARD {a}seen";
            assert_eq!(client.run_inline(effects).await, ":0 :0 :12000 :0");

            RESIDENT_BYTES.store(0, Relaxed);
            assert_eq!(
                client.run_inline(&format!("{RESCORE}\r\n{script}\r\nLREM {{a}}list 0 1")).await,
                ":600 :1 :6000"
            );
        });
    }
}
