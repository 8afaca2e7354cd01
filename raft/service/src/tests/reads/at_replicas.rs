//! Linearizable reads where they are asked: at replicas that do not lead.

use std::sync::atomic::Ordering;

use steadfast_codec::types::{Revision, TtlMs};

use super::*;

/// How long a frame is on its way where that matters.
const ONE_WAY: Duration = Duration::from_millis(20);

impl RestartableHost {
    async fn read_at_this_replica(&self, timeout: Duration) -> Result<ShardResponse<Option<FoundKey>>, RequestError> {
        let node = self.node().with_forwarding(ForwardingMode::Local);
        node.keys().get(test_key(), ReadConsistency::Linearizable, Instant::now() + timeout).await
    }

    async fn pause_apply(&self, time: Duration) {
        let shard = self.shard();
        let held = shard.raft().external_state_machine_request(move |_machine| Box::pin(sleep(time)));
        held.await.expect("it runs");
    }

    async fn put_with_ttl(&self, ttl_ms: u64) {
        let value = Value::try_from(Bytes::from_static(b"brief")).expect("short");
        let put = WriteRequest::from(KeyCommand::Put { key: test_key(), value, ttl: Some(TtlMs(ttl_ms)) });
        self.node().keys().write(put, Instant::now() + PATIENCE).await.expect("it serves");
    }
}

fn value_text(response: &ShardResponse<Option<FoundKey>>) -> String {
    let bytes = response.body.as_ref().map(|it| it.string_value().expect("a value").as_bytes().to_vec());
    String::from_utf8(bytes.unwrap_or_default()).expect("what was put")
}

#[test]
fn replica_reads_are_linearizable_and_name_node_and_leader() {
    with_lease_cluster([LEASE; 3], |[a, b, c], _fabric| async move {
        for (number, at) in [&b, &c, &a, &b].into_iter().enumerate() {
            a.put(&number.to_string(), PATIENCE).await.expect("it leads");
            for asked in [ReadConsistency::Linearizable, ReadConsistency::Lease] {
                let node = at.node().with_forwarding(ForwardingMode::Local);
                let read = node.keys().get(test_key(), asked, Instant::now() + PATIENCE).await;
                let read = read.expect("the leader is in touch");
                assert_eq!(value_text(&read), number.to_string(), "a write that was acknowledged");
                assert_eq!(read.header.node, at.node().inner.ctx.node_id());
                assert_eq!(read.header.leader, Some(a.node().inner.ctx.node_id()));
                let leased = asked == ReadConsistency::Lease && at.shard().is_leader();
                let promised = if leased { FreshnessGuarantee::Lease } else { FreshnessGuarantee::Linearizable };
                assert_eq!(read.guarantee, promised, "a lease is the leader's alone");
            }
        }
    });
}

/// The other half of `read_never_joins_an_inflight_quorum_check`: what is acknowledged while a request is in flight
/// would be missing from the response.
#[test]
fn read_never_joins_an_inflight_read_index_request() {
    with_lease_cluster([LEASE; 3], |[a, b, _c], fabric| async move {
        fabric.set_latency(ONE_WAY, ONE_WAY);
        sleep(Duration::from_secs(1)).await;
        for delay_ms in [1, 15, 25, 45, 65, 79] {
            let first = b.read_at_this_replica(PATIENCE);
            let second = async {
                sleep(Duration::from_millis(delay_ms)).await;
                let began = Instant::now();
                b.read_at_this_replica(PATIENCE).await.expect("the leader is in touch");
                began.elapsed()
            };
            let (first, took) = tokio::join!(first, second);
            first.expect("the leader is in touch");
            // There and back, and a round of the leader in between.
            assert!(4 * ONE_WAY <= took, "after {delay_ms} ms: no question fits into {took:?}");
        }
        // Two questions are enough for many that come at once. Each of the three replicas asks now and then
        // to know how old it is.
        let before = a.shard().stats().reads;
        let reads = futures_util::future::join_all((0..50).map(|_| b.read_at_this_replica(PATIENCE)));
        reads.await.into_iter().for_each(|read| drop(read.expect("the leader is in touch")));
        let asked = a.shard().stats().reads - before;
        assert!((1..=2 + 3).contains(&asked), "{asked} questions");
    });
}

/// A replica that is told of a commit may be ahead of a leader that is busy. What it shows then, no
/// later read may miss, wherever it is asked.
#[test]
fn no_later_read_misses_what_a_follower_has_returned() {
    with_lease_cluster([LEASE; 3], |[a, b, c], fabric| async move {
        fabric.set_latency(ONE_WAY, ONE_WAY);
        sleep(Duration::from_secs(1)).await;
        a.pause_apply(Duration::from_millis(500)).await;
        let written = a.put("new", PATIENCE);
        let reads = async {
            let shown = b.read_at_this_replica(PATIENCE).await.expect("the leader is in touch");
            assert_eq!(value_text(&shown), "new", "it is ahead of its leader");
            assert_eq!(a.shard().read_applied_state().state.revision(), Revision(shown.header.applied.0 - 1));
            let (at_leader, at_other) =
                tokio::join!(a.read_at_this_replica(PATIENCE), c.read_at_this_replica(PATIENCE));
            for later in [at_leader, at_other] {
                let later = later.expect("the leader is in touch");
                assert_eq!(value_text(&later), "new", "it was shown before");
            }
        };
        let (written, ()) = tokio::join!(written, reads);
        written.expect("it is applied at last");
    });
}

#[test]
fn replica_read_asks_the_next_leader_or_is_refused() {
    with_lease_cluster([Duration::from_millis(600); 3], |[a, b, c], fabric| async move {
        cut_both_ways(&fabric, &b, &a);
        cut_both_ways(&fabric, &b, &c);
        a.put("new", PATIENCE).await.expect("two of three are in touch");
        let refused = b.read_at_this_replica(Duration::from_secs(3)).await.expect_err("it knows nothing new");
        let no_leader = RequestError::NotApplied(RequestRefusal::NoLeader { shard: SHARD, waited_ms: 3_000 });
        assert_eq!(refused, no_leader);
        fabric.heal_all();
        let read = b.read_at_this_replica(PATIENCE).await.expect("all are in touch again");
        assert_eq!(value_text(&read), "new");

        // The question arrives, and the leader is cut off before it can answer.
        let leader = [&a, &b, &c].into_iter().position(|it| it.shard().is_leader()).expect("one leads");
        let mut machines = [&a, &b, &c];
        machines.swap(0, leader);
        let [old, asked, other] = machines;
        fabric.set_latency(ONE_WAY, ONE_WAY);
        sleep(Duration::from_secs(1)).await;
        let read = asked.read_at_this_replica(PATIENCE);
        let meanwhile = async {
            sleep(ONE_WAY + Duration::from_millis(5)).await;
            cut_both_ways(&fabric, old, asked);
            cut_both_ways(&fabric, old, other);
            let deadline = Instant::now() + PATIENCE;
            while !(asked.shard().is_leader() || other.shard().is_leader()) {
                assert!(Instant::now() < deadline, "nobody is elected any more");
                sleep(Duration::from_millis(1)).await;
            }
            other.put("newer", PATIENCE).await.expect("two of three are in touch");
        };
        let (read, ()) = tokio::join!(read, meanwhile);
        let read = read.expect("another leads, and is asked");
        assert_ne!(read.header.leader, Some(old.node().inner.ctx.node_id()));
        let last = asked.read_at_this_replica(PATIENCE).await.expect("another leads");
        assert_eq!(value_text(&last), "newer");
    });
}

#[test]
fn lagging_replica_waits_and_reports_if_it_stays_behind() {
    with_lease_cluster([LEASE; 3], |[a, b, _c], _fabric| async move {
        b.pause_apply(Duration::from_secs(2)).await;
        let wanted = a.put("new", PATIENCE).await.expect("two of three apply it").header.applied;
        let refused = b.read_at_this_replica(Duration::from_secs(1)).await.expect_err("it lags");
        let (shard, node, applied) = (SHARD, b.node().inner.ctx.node_id(), Revision(wanted.0 - 1));
        let behind = RequestRefusal::Behind { shard, node, applied, wanted };
        assert_eq!(refused, RequestError::NotApplied(behind));
        assert_eq!(value_text(&b.read_at_this_replica(PATIENCE).await.expect("it catches up")), "new");
    });
}

#[test]
fn follower_reads_expire_keys_by_the_leaders_clock() {
    with_lease_cluster([LEASE; 3], |[a, b, _c], _fabric| async move {
        for _ in 0..20 {
            a.put_with_ttl(300).await;
            sleep(Duration::from_millis(200)).await;
            let living = b.read_at_this_replica(PATIENCE).await.expect("the leader is in touch");
            let found = living.body.expect("it has a third of its life left");
            let left = found.expires_in.expect("it has a time to live").0;
            assert!((80..=115).contains(&left), "{left} ms are left");
            // No entry has moved the state on when it is asked for again.
            sleep(Duration::from_millis(120)).await;
            let began = Instant::now();
            let over = b.read_at_this_replica(PATIENCE).await.expect("the leader is in touch");
            assert_eq!(over.body, None);
            assert!(began.elapsed() < Duration::from_millis(50), "{:?}", began.elapsed());
        }
    });
}

/// What a replica's own clock says counts for nothing.
#[test]
fn followers_own_clock_does_not_expire_keys_early() {
    with_lease_cluster([LEASE; 3], |[a, b, _c], _fabric| async move {
        a.put_with_ttl(60_000).await;
        let hour_ms = 3_600_000;
        b.machine.clock.skew_ms.store(hour_ms, Ordering::Relaxed);
        let read = b.read_at_this_replica(PATIENCE).await.expect("the leader is in touch");
        assert_eq!(value_text(&read), "brief");
        b.pause_apply(Duration::from_secs(3)).await;
        a.put_with_ttl(60_000).await;
        let read = b.read_at_this_replica(PATIENCE).await.expect("it catches up");
        let left = read.body.expect("it lives").expires_in.expect("it has a time to live").0;
        assert!((56_000..=57_100).contains(&left), "{left} ms: the wait counts");
    });
}

#[test]
fn restarted_replica_returns_nothing_older_than_before() {
    with_lease_cluster([Duration::from_millis(600); 3], |[a, mut b, _c], _fabric| async move {
        for number in 0..5 {
            a.put(&number.to_string(), PATIENCE).await.expect("it leads");
            assert_eq!(value_text(&b.read_at_this_replica(PATIENCE).await.expect("in touch")), number.to_string());
            b.crash_and_restart().await;
            let deadline = Instant::now() + PATIENCE;
            while b.node().inner.replicas.get(SHARD).is_none() {
                assert!(Instant::now() < deadline, "it opens its replicas");
                sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(value_text(&b.read_at_this_replica(PATIENCE).await.expect("in touch")), number.to_string());
        }
    });
}
