//! Stale reads: how old they admit to be, and how much they reflect.

use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{Database, Revision};
use steadfast_raft::node::api::{FreshnessGuarantee, ReadConsistency, ScanRequest};

use super::reads::{LEASE, cut_both_ways, test_key, with_lease_cluster};
use super::*;

pub(super) fn stale_consistency(max_ms: Option<u64>) -> ReadConsistency {
    ReadConsistency::Stale { max_staleness: max_ms.map(Duration::from_millis), min_applied: None }
}

fn reported_staleness(guarantee: &FreshnessGuarantee) -> Duration {
    match guarantee {
        FreshnessGuarantee::Stale { staleness } => *staleness,
        FreshnessGuarantee::Linearizable | FreshnessGuarantee::Lease => panic!("{guarantee:?} was not asked for"),
    }
}

#[test]
fn stale_reads_are_refused_before_the_first_leader_confirmation() {
    with_lease_cluster([LEASE; 3], |[a, mut b, c], fabric| async move {
        let read = b.read(stale_consistency(None), PATIENCE).await.expect("the leader is in touch");
        assert_eq!(read.0, "old");
        assert!(reported_staleness(&read.1) < Duration::from_millis(1_100), "nobody read before: {read:?}");
        cut_both_ways(&fabric, &b, &a);
        cut_both_ways(&fabric, &b, &c);
        let read = b.read(stale_consistency(None), PATIENCE).await.expect("it knows how old it is");
        assert_eq!(read.0, "old");
        b.crash_and_restart().await;
        cut_both_ways(&fabric, &b, &a);
        let error = b.read(stale_consistency(None), PATIENCE).await.expect_err("it knows nothing yet");
        let RequestError::NotApplied(RequestRefusal::TooStale { staleness_ms, .. }) = error else { panic!("{error}") };
        assert_eq!(staleness_ms, None);
        fabric.heal_all();
        sleep(Duration::from_secs(5)).await;
        b.read(stale_consistency(None), PATIENCE).await.expect("the leader is in touch again");
    });
}

#[test]
fn stale_read_is_refused_beyond_its_max_staleness() {
    with_lease_cluster([LEASE; 3], |[a, b, c], fabric| async move {
        b.read(stale_consistency(Some(100)), PATIENCE).await.expect("the leader is in touch");
        // A long silence later it gets fresh first.
        sleep(Duration::from_secs(60)).await;
        let read = b.read(stale_consistency(Some(100)), PATIENCE).await.expect("the leader is in touch");
        assert!(reported_staleness(&read.1) <= Duration::from_millis(100), "{read:?}");
        b.machine.clock.simulate_suspend(60_000);
        let read = b.read(stale_consistency(None), PATIENCE).await.expect("there is no bound");
        assert!(Duration::from_secs(60) <= reported_staleness(&read.1), "a sleep counts: {read:?}");
        cut_both_ways(&fabric, &b, &a);
        cut_both_ways(&fabric, &b, &c);
        sleep(Duration::from_secs(1)).await;
        let error = b.read(stale_consistency(Some(500)), PATIENCE).await.expect_err("it cannot get fresh");
        assert!(matches!(error, RequestError::NotApplied(RequestRefusal::TooStale { .. })), "{error}");
        b.read(stale_consistency(Some(180_000)), PATIENCE).await.expect("it is not that old");
    });
}

#[test]
fn stale_read_reflects_min_revision_or_is_refused() {
    with_lease_cluster([Duration::from_millis(600); 3], |[a, b, c], fabric| async move {
        b.read(stale_consistency(None), PATIENCE).await.expect("the leader is in touch");
        cut_both_ways(&fabric, &b, &a);
        cut_both_ways(&fabric, &b, &c);
        let wanted = a.put("new", PATIENCE).await.expect("two of three").header.applied;
        let with = |wanted| ReadConsistency::Stale { max_staleness: None, min_applied: Some(wanted) };
        let missing = b.read(with(wanted), Duration::from_millis(100)).await;
        let RequestError::NotApplied(refusal) = missing.expect_err("it has not heard of it") else {
            panic!("no node may be asked instead")
        };
        let applied = Revision(wanted.0 - 1);
        let (shard, node) = (SHARD, b.node().inner.ctx.node_id());
        assert_eq!(refusal, RequestRefusal::Behind { shard, node, applied, wanted });
        let read = b.read(with(applied), PATIENCE).await.expect("it has applied so many");
        assert_eq!(read.0, "old");
        let healing = async {
            sleep(Duration::from_millis(300)).await;
            fabric.heal_all();
        };
        let (read, ()) = tokio::join!(b.read(with(wanted), 3 * PATIENCE), healing);
        assert_eq!(read.expect("it waits until it has").0, "new");
    });
}

#[test]
fn partitioned_leader_reports_its_staleness() {
    with_lease_cluster([Duration::from_millis(600); 3], |[a, b, c], fabric| async move {
        let read = a.read(stale_consistency(Some(200)), PATIENCE).await.expect("a majority confirms it");
        assert_eq!(read.0, "old");
        cut_both_ways(&fabric, &a, &b);
        cut_both_ways(&fabric, &a, &c);
        let began = Instant::now();
        let deadline = began + PATIENCE;
        while !(b.shard().is_leader() || c.shard().is_leader()) {
            assert!(Instant::now() < deadline, "nobody is elected any more");
            sleep(Duration::from_millis(10)).await;
        }
        b.put("new", PATIENCE).await.expect("two of three are in touch");
        let acknowledged = Instant::now();
        sleep(Duration::from_millis(1)).await;
        a.read(stale_consistency(Some(200)), PATIENCE).await.expect_err("it is older than that");
        let read = a.read(stale_consistency(None), PATIENCE).await.expect("there is no bound");
        assert!(read.0 == "new" || acknowledged.elapsed() < reported_staleness(&read.1), "{read:?}");
    });
}

/// A majority may be lost soon after the start.
#[test]
fn restarted_replica_soon_knows_its_staleness() {
    with_lease_cluster([LEASE; 3], |[a, mut b, c], fabric| async move {
        b.crash_and_restart().await;
        sleep(Duration::from_millis(500)).await;
        cut_both_ways(&fabric, &b, &a);
        cut_both_ways(&fabric, &b, &c);
        let read = b.read(stale_consistency(None), PATIENCE).await.expect("it knows how old it is");
        assert_eq!(read.0, "old");
    });
}

/// People begin to ask for stale reads when there are no others.
#[test]
fn partitioned_replica_knows_its_staleness_without_earlier_stale_reads() {
    with_lease_cluster([Duration::from_millis(600); 3], |machines, fabric| async move {
        for (one, other) in [(0, 1), (0, 2), (1, 2)] {
            cut_both_ways(&fabric, &machines[one], &machines[other]);
        }
        let began = Instant::now();
        sleep(Duration::from_secs(30)).await;
        for machine in &machines {
            let read = machine.read(stale_consistency(None), PATIENCE).await.expect("it knows how old it is");
            let cut_off = began.elapsed();
            assert_eq!(read.0, "old");
            assert!((cut_off..cut_off + Duration::from_secs(2)).contains(&reported_staleness(&read.1)), "{read:?}");
            machine.read(stale_consistency(Some(20_000)), PATIENCE).await.expect_err("it is older than that");
            let list = async |consistency| {
                let scan = ScanRequest {
                    db: Database::ZERO,
                    from: Bytes::new(),
                    prefix: Bytes::new(),
                    keys_max: 9,
                    bytes_max: 0,
                    with_values: false,
                    skips_ephemeral: false,
                };
                machine.node().keys().list_keys(scan, consistency, &[], Instant::now() + PATIENCE).await
            };
            let page = list(stale_consistency(None)).await.expect("it has a replica of each shard");
            assert_eq!(page.keys.len(), 1);
            assert!(page.staleness.is_some_and(|age| cut_off <= age), "{page:?}");
            list(ReadConsistency::Linearizable).await.expect_err("no majority confirms it");
            list(stale_consistency(Some(20_000))).await.expect_err("it is older than that");
        }
    });
}

/// When each write was acknowledged, and the count of mutations right after it.
#[derive(Default)]
struct AcknowledgedWrites(Mutex<Vec<(Instant, Revision)>>);

impl AcknowledgedWrites {
    /// Returns what a state must reflect that misses nothing acknowledged before `instant`.
    fn revision_before(&self, instant: Instant) -> Revision {
        let all = self.0.lock();
        let before = all.iter().filter(|(at, _)| *at < instant).map(|(_, revision)| *revision);
        before.max().unwrap_or_default()
    }
}

/// The bound holds against the history: a write acknowledged at `t` shows in every answer given at
/// `a` with staleness `s` where `t < a - s`.
#[test]
#[ignore = "slow"]
fn reported_staleness_is_never_exceeded() {
    for seed in 1..=3 {
        with_lease_cluster([Duration::from_millis(600); 3], |machines, fabric| async move {
            let latency = Duration::from_millis([1, 5, 30][usize::try_from(seed).expect("small") % 3]);
            fabric.set_latency(Duration::ZERO, latency);
            let acknowledged = AcknowledgedWrites::default();
            let end = Instant::now() + Duration::from_secs(7);
            let writer = async {
                let mut next = 1;
                while Instant::now() < end {
                    let through = &machines[next % 3];
                    let put = through.put(&next.to_string(), Duration::from_secs(3)).await;
                    if let Ok(written) = put {
                        acknowledged.0.lock().push((Instant::now(), written.header.applied));
                    }
                    next += 1;
                    sleep(Duration::from_millis(7)).await;
                }
            };
            let faults = async {
                let mut random = rand::rngs::StdRng::seed_from_u64(seed);
                while Instant::now() < end {
                    let one = random.random_range(0..3_usize);
                    cut_both_ways(&fabric, &machines[one], &machines[(one + 1) % 3]);
                    if random.random_bool(0.5) {
                        cut_both_ways(&fabric, &machines[one], &machines[(one + 2) % 3]);
                    }
                    sleep(Duration::from_millis(random.random_range(100..2_000))).await;
                    fabric.heal_all();
                    sleep(Duration::from_millis(random.random_range(100..1_500))).await;
                }
            };
            let readers = machines.iter().map(|machine| async {
                let mut responses = 0;
                while Instant::now() < end {
                    let max_ms = [None, Some(100), Some(800)][responses % 3];
                    let deadline = Instant::now() + Duration::from_millis(300);
                    if let Ok(read) = machine.node().keys().get(test_key(), stale_consistency(max_ms), deadline).await {
                        let age = reported_staleness(&read.guarantee);
                        let due = acknowledged.revision_before(Instant::now() - age);
                        assert!(due <= read.header.applied, "seed {seed}: {due} is due in {read:?}");
                        assert!(max_ms.is_none_or(|ms| age.as_millis() <= ms.into()));
                        responses += 1;
                    }
                    sleep(Duration::from_millis(3)).await;
                }
                responses
            });
            let readers = futures_util::future::join_all(readers);
            let ((), (), responses) = tokio::join!(writer, faults, readers);
            let written = acknowledged.0.lock().len();
            assert!(30 < written, "seed {seed}: {written} writes");
            assert!(responses.iter().all(|count| 50 < *count), "seed {seed}: {responses:?}");
        });
    }
}
