//! Linearizable reads where they are asked: at replicas that do not lead.

use std::sync::atomic::Ordering;

use steadfast_codec::types::{Revision, TtlMs};

use super::*;

/// How long a frame is on its way where that matters.
const ONE_WAY: Duration = Duration::from_millis(20);

impl Machine {
    /// Reads the key at this replica, whoever leads.
    async fn read_here(
        &self,
        patience: Duration,
    ) -> Result<ShardResponse<Option<Found>>, RequestError> {
        let node = self.node().via(Route::Local);
        node.get(key(), Consistency::Linearizable, Instant::now() + patience).await
    }

    /// Has the replica apply nothing for so long.
    async fn hold_apply(&self, time: Duration) {
        let shard = self.shard();
        let held =
            shard.raft().external_state_machine_request(move |_machine| Box::pin(sleep(time)));
        held.await.expect("it runs");
    }

    async fn put_for(&self, ttl_ms: u64) {
        let value = Value::try_from(Bytes::from_static(b"brief")).expect("short");
        let put =
            WriteRequest::from(KeyCommand::Put { key: key(), value, ttl: Some(TtlMs(ttl_ms)) });
        self.node().write(put, Instant::now() + PATIENCE).await.expect("it serves");
    }
}

fn text(answer: &ShardResponse<Option<Found>>) -> String {
    let bytes = answer.body.as_ref().map(|it| it.value().expect("a value").as_bytes().to_vec());
    String::from_utf8(bytes.unwrap_or_default()).expect("what was put")
}

#[test]
fn replica_reads_are_linearizable_and_name_node_and_leader() {
    with_cluster([LEASE; 3], |[a, b, c], _fabric| async move {
        for (number, at) in [&b, &c, &a, &b].into_iter().enumerate() {
            a.put(&number.to_string(), PATIENCE).await.expect("it leads");
            for asked in [Consistency::Linearizable, Consistency::Lease] {
                let node = at.node().via(Route::Local);
                let read = node.get(key(), asked, Instant::now() + PATIENCE).await;
                let read = read.expect("the leader is in touch");
                assert_eq!(text(&read), number.to_string(), "a write that was acknowledged");
                assert_eq!(read.header.node, at.node().inner.ctx.me());
                assert_eq!(read.header.leader, Some(a.node().inner.ctx.me()));
                let leased = asked == Consistency::Lease && at.shard().leads();
                let promised = if leased { Guarantee::Lease } else { Guarantee::Linearizable };
                assert_eq!(read.guarantee, promised, "a lease is the leader's alone");
            }
        }
    });
}

/// The other half of `no_read_joins_a_round_that_is_under_way`: what is acknowledged while a question is
/// on its way would be missing from the answer.
#[test]
fn no_read_joins_a_question_that_is_under_way() {
    with_cluster([LEASE; 3], |[a, b, _c], fabric| async move {
        fabric.set_latency(ONE_WAY, ONE_WAY);
        sleep(Duration::from_secs(1)).await;
        for delay_ms in [1, 15, 25, 45, 65, 79] {
            let first = b.read_here(PATIENCE);
            let second = async {
                sleep(Duration::from_millis(delay_ms)).await;
                let began = Instant::now();
                b.read_here(PATIENCE).await.expect("the leader is in touch");
                began.elapsed()
            };
            let (first, took) = tokio::join!(first, second);
            first.expect("the leader is in touch");
            // There and back, and a round of the leader in between.
            assert!(4 * ONE_WAY <= took, "after {delay_ms} ms: no question fits into {took:?}");
        }
        // Two questions are enough for many that come at once. Each of the three replicas asks now and then
        // to know how old it is.
        let before = a.shard().counts().reads;
        let reads = futures_util::future::join_all((0..50).map(|_| b.read_here(PATIENCE)));
        reads.await.into_iter().for_each(|read| drop(read.expect("the leader is in touch")));
        let asked = a.shard().counts().reads - before;
        assert!((1..=2 + 3).contains(&asked), "{asked} questions");
    });
}

/// A replica that is told of a commit may be ahead of a leader that is busy. What it shows then, no
/// later read may miss, wherever it is asked.
#[test]
fn what_a_replica_has_shown_no_later_read_misses() {
    with_cluster([LEASE; 3], |[a, b, c], fabric| async move {
        fabric.set_latency(ONE_WAY, ONE_WAY);
        sleep(Duration::from_secs(1)).await;
        a.hold_apply(Duration::from_millis(500)).await;
        let written = a.put("new", PATIENCE);
        let reads = async {
            let shown = b.read_here(PATIENCE).await.expect("the leader is in touch");
            assert_eq!(text(&shown), "new", "it is ahead of its leader");
            assert_eq!(a.shard().content().state.applied(), Revision(shown.header.applied.0 - 1));
            let (at_leader, at_other) = tokio::join!(a.read_here(PATIENCE), c.read_here(PATIENCE));
            for later in [at_leader, at_other] {
                let later = later.expect("the leader is in touch");
                assert_eq!(text(&later), "new", "it was shown before");
            }
        };
        let (written, ()) = tokio::join!(written, reads);
        written.expect("it is applied at last");
    });
}

#[test]
fn replica_read_asks_the_next_leader_or_is_refused() {
    with_cluster([Duration::from_millis(600); 3], |[a, b, c], fabric| async move {
        cut(&fabric, &b, &a);
        cut(&fabric, &b, &c);
        a.put("new", PATIENCE).await.expect("two of three are in touch");
        let refused = b.read_here(Duration::from_secs(3)).await.expect_err("it knows nothing new");
        let no_leader =
            RequestError::NotApplied(Refusal::NoLeader { shard: SHARD, waited_ms: 3_000 });
        assert_eq!(refused, no_leader);
        fabric.heal_all();
        let read = b.read_here(PATIENCE).await.expect("all are in touch again");
        assert_eq!(text(&read), "new");

        // The question arrives, and the leader is cut off before it can answer.
        let leader = [&a, &b, &c].into_iter().position(|it| it.shard().leads()).expect("one leads");
        let mut machines = [&a, &b, &c];
        machines.swap(0, leader);
        let [old, asked, other] = machines;
        fabric.set_latency(ONE_WAY, ONE_WAY);
        sleep(Duration::from_secs(1)).await;
        let read = asked.read_here(PATIENCE);
        let meanwhile = async {
            sleep(ONE_WAY + Duration::from_millis(5)).await;
            cut(&fabric, old, asked);
            cut(&fabric, old, other);
            let deadline = Instant::now() + PATIENCE;
            while !(asked.shard().leads() || other.shard().leads()) {
                assert!(Instant::now() < deadline, "nobody is elected any more");
                sleep(Duration::from_millis(1)).await;
            }
            other.put("newer", PATIENCE).await.expect("two of three are in touch");
        };
        let (read, ()) = tokio::join!(read, meanwhile);
        let read = read.expect("another leads, and is asked");
        assert_ne!(read.header.leader, Some(old.node().inner.ctx.me()));
        let last = asked.read_here(PATIENCE).await.expect("another leads");
        assert_eq!(text(&last), "newer");
    });
}

#[test]
fn lagging_replica_waits_and_reports_if_it_stays_behind() {
    with_cluster([LEASE; 3], |[a, b, _c], _fabric| async move {
        b.hold_apply(Duration::from_secs(2)).await;
        let wanted = a.put("new", PATIENCE).await.expect("two of three apply it").header.applied;
        let refused = b.read_here(Duration::from_secs(1)).await.expect_err("it lags");
        let (shard, node, applied) = (SHARD, b.node().inner.ctx.me(), Revision(wanted.0 - 1));
        let behind = Refusal::Behind { shard, node, applied, wanted };
        assert_eq!(refused, RequestError::NotApplied(behind));
        assert_eq!(text(&b.read_here(PATIENCE).await.expect("it catches up")), "new");
    });
}

#[test]
fn a_key_is_over_at_a_replica_when_it_is_by_the_leaders_clock() {
    with_cluster([LEASE; 3], |[a, b, _c], _fabric| async move {
        for _ in 0..20 {
            a.put_for(300).await;
            sleep(Duration::from_millis(200)).await;
            let living = b.read_here(PATIENCE).await.expect("the leader is in touch");
            let found = living.body.expect("it has a third of its life left");
            let left = found.expires_in.expect("it has a time to live").0;
            assert!((80..=115).contains(&left), "{left} ms are left");
            // No entry has moved the state on when it is asked for again.
            sleep(Duration::from_millis(120)).await;
            let began = Instant::now();
            let over = b.read_here(PATIENCE).await.expect("the leader is in touch");
            assert_eq!(over.body, None);
            assert!(began.elapsed() < Duration::from_millis(50), "{:?}", began.elapsed());
        }
    });
}

/// What a replica's own clock says counts for nothing.
#[test]
fn a_replica_hides_no_key_that_lives() {
    with_cluster([LEASE; 3], |[a, b, _c], _fabric| async move {
        a.put_for(60_000).await;
        let hour_ms = 3_600_000;
        b.clock.skew_ms.store(hour_ms, Ordering::Relaxed);
        let read = b.read_here(PATIENCE).await.expect("the leader is in touch");
        assert_eq!(text(&read), "brief");
        b.hold_apply(Duration::from_secs(3)).await;
        a.put_for(60_000).await;
        let read = b.read_here(PATIENCE).await.expect("it catches up");
        let left = read.body.expect("it lives").expires_in.expect("it has a time to live").0;
        assert!((56_000..=57_100).contains(&left), "{left} ms: the wait counts");
    });
}

#[test]
fn a_replica_that_restarts_shows_nothing_older_than_before() {
    with_cluster([Duration::from_millis(600); 3], |[a, mut b, _c], _fabric| async move {
        for number in 0..5 {
            a.put(&number.to_string(), PATIENCE).await.expect("it leads");
            assert_eq!(text(&b.read_here(PATIENCE).await.expect("in touch")), number.to_string());
            b.restart().await;
            let deadline = Instant::now() + PATIENCE;
            while b.node().inner.replicas.get(SHARD).is_none() {
                assert!(Instant::now() < deadline, "it opens its replicas");
                sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(text(&b.read_here(PATIENCE).await.expect("in touch")), number.to_string());
        }
    });
}
