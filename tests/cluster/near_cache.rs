//! The Rust client's near cache at a real cluster.

use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use steadfast_client::Client;
use steadfast_client::cache::Caching;
use steadfast_client::kv::Condition;
use steadfast_client::near::{NearCache, NearCacheOptions};
use tokio::time::timeout;

use crate::PATIENCE;
use crate::harness::{ProcessCluster, STEADY};

/// No test outlasts it, so only an invalidation ends an entry.
const HOUR: Duration = Duration::from_secs(3_600);

/// Reads until a local hit has this value.
async fn wait_for_hit(near: &NearCache, key: &str, expected: Option<&str>) {
    let reads = async {
        loop {
            let hits = near.stats().hits;
            let read = near.get(key.as_bytes()).await;
            if hits < near.stats().hits && read.is_ok_and(|value| value.as_deref() == expected.map(str::as_bytes)) {
                return;
            }
            tokio::time::sleep(crate::LOOK_INTERVAL).await;
        }
    };
    timeout(PATIENCE, reads).await.unwrap_or_else(|_| panic!("{key} is no hit with {expected:?}: {:?}", near.stats()));
}

#[test]
#[ignore = "slow"]
fn near_cache_follows_writes_deletions_and_a_failover() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    let leader = cluster.wait_for_leader();
    let [first, second] = cluster.followers();
    let endpoints = [first, second, leader].map(|node| cluster.nodes[node].http.to_string());
    let [own, other] = [(); 2].map(|()| Client::new(&endpoints, Some(PATIENCE)).unwrap());
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(Box::pin(async {
        let near = own.near_cache(NearCacheOptions::new(HOUR));
        wait_for_hit(&near, "k", None).await;
        own.command(&[b"SET", b"k", b"own"]).await.unwrap();
        assert_eq!(near.get(b"k").await.unwrap().unwrap(), "own");
        wait_for_hit(&near, "k", Some("own")).await;

        let (computed, caching) = (AtomicUsize::new(0), Caching::fresh_for(HOUR));
        let compute = || async { Ok::<_, Infallible>(computed.fetch_add(1, Ordering::Relaxed).to_string().into()) };
        let pages = join_all((0..8).map(|_| near.get_or_compute(b"page", &caching, compute))).await;
        assert!(pages.into_iter().all(|page| page.unwrap() == "0"));
        // After this, no earlier write is still to be reported.
        wait_for_hit(&near, "mark", None).await;
        other.put(b"mark", "set".into(), None, &Condition::Always).await.unwrap();
        wait_for_hit(&near, "mark", Some("set")).await;
        wait_for_hit(&near, "page", Some("0")).await;
        wait_for_hit(&near, "k", Some("own")).await;

        cluster.nodes[first].kill();
        other.put(b"k", "other".into(), None, &Condition::Always).await.unwrap();
        wait_for_hit(&near, "k", Some("other")).await;
        let misses = near.stats().misses;
        wait_for_hit(&near, "page", Some("0")).await;
        assert_eq!(near.stats().misses, misses, "the next node goes on from the same position");

        other.delete_prefix(b"k").await.unwrap();
        wait_for_hit(&near, "k", None).await;
    }));
}
