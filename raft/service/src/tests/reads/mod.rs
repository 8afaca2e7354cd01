//! Reads that a majority confirms, now or by its lease, while links are cut, nodes restart and machines
//! sleep. The machines are those of the other tests of reads, too.

use steadfast_codec::types::Database;
use steadfast_raft::node::api::{FoundKey, FreshnessGuarantee, ReadConsistency};
use steadfast_raft::replica::Shard;
use steadfast_raft::replica::election::backlog::AppliedIndex;
use steadfast_raft::replica::election::campaign::knob::set_guard_enabled;

use super::stale::stale_consistency;
use super::*;

mod at_replicas;
mod forwarded;

/// Long enough to see what happens inside of it.
pub(super) const LEASE: Duration = Duration::from_secs(6);

pub(super) struct RestartableHost {
    number: usize,
    fabric: SimNetwork,
    pub(super) machine: SimMachine,
    lease: Duration,
    running: Option<Node>,
}

impl RestartableHost {
    fn new(fabric: &SimNetwork, number: usize, lease: Duration) -> Self {
        let machine = SimMachine::new(&format!("m{number}"), SimDisk::new(number as u64));
        Self { number, fabric: fabric.clone(), machine, lease, running: None }
    }

    async fn start(&mut self) {
        let io = self.machine.start_process(&self.fabric).await.expect("there is room");
        let settings = NodeTuning {
            segment_bytes: 1 << 20,
            election_min: self.lease / 2,
            election_max: self.lease,
            ..NodeTuning::default()
        };
        let config = NodeConfig { settings, ..self.machine.node_config() };
        self.running = Some(Node::start(config, io).await.expect("it starts"));
    }

    pub(super) fn node(&self) -> &Node {
        self.running.as_ref().expect("it runs")
    }

    pub(super) fn shard(&self) -> Shard {
        self.node().inner.replicas.get(SHARD).expect("it has a replica")
    }

    /// Dies and comes back, as far as it ever told anyone and wrote down.
    pub(super) async fn crash_and_restart(&mut self) {
        let node = self.running.take().expect("it runs");
        self.fabric.crash_host(&format!("m{}", self.number));
        node.stop_without_handover().await;
        drop(node);
        self.machine.wait_for_exit().await;
        self.machine.disk.kill_process();
        self.start().await;
    }

    pub(super) async fn put(&self, value: &str, timeout: Duration) -> Result<ShardResponse<WriteResult>, RequestError> {
        let value = Value::try_from(Bytes::from(value.to_owned())).expect("short");
        let put = WriteRequest::from(KeyCommand::Put { key: test_key(), value, ttl: None });
        self.node().keys().write(put, Instant::now() + timeout).await
    }

    /// Reads the key at this very node: its value, and what that promises.
    pub(super) async fn read(
        &self,
        consistency: ReadConsistency,
        timeout: Duration,
    ) -> Result<(String, FreshnessGuarantee), RequestError> {
        let response = self.node().keys().get(test_key(), consistency, Instant::now() + timeout).await?;
        let value = |found: &FoundKey| found.string_value().map(|value| value.as_bytes().to_vec());
        let text = response.body.as_ref().and_then(value).map(String::from_utf8);
        let text = text.transpose().expect("what was put");
        Ok((text.unwrap_or_default(), response.guarantee))
    }

    async fn lease_read(&self) -> Result<(String, FreshnessGuarantee), RequestError> {
        self.read(ReadConsistency::Lease, Duration::from_millis(5)).await
    }
}

pub(super) fn test_key() -> Key {
    Key::try_from(Bytes::from_static(b"key")).expect("short")
}

/// Runs `test` with a cluster in which `leases[n]` is how long machine `n` supports a leader. The
/// first machine leads, and "old" is stored.
pub(super) fn with_lease_cluster<F: Future<Output = ()>>(
    leases: [Duration; 3],
    test: impl FnOnce([RestartableHost; 3], SimNetwork) -> F,
) {
    steadfast_sim::simulate(1, async {
        let fabric = SimNetwork::new(1);
        let mut machines = std::array::from_fn(|n| RestartableHost::new(&fabric, n, leases[n]));
        for machine in &mut machines {
            machine.start().await;
        }
        let one = BootstrapRequest { shards: Some(1), ..bootstrap_request(&[0, 1, 2]) };
        let founded = machines[0].node().admin().init_cluster(one, Instant::now() + PATIENCE);
        founded.await.expect("all are free");
        machines[0].put("old", PATIENCE).await.expect("it serves");
        // Whoever leads stands first from now on.
        let leader = machines.iter().position(|machine| machine.shard().is_leader());
        machines.swap(0, leader.expect("somebody just led"));
        sleep(Duration::from_secs(3)).await;
        test(machines, fabric).await;
    });
}

fn cut_one_way(fabric: &SimNetwork, from: &RestartableHost, to: &RestartableHost) {
    fabric.cut_link(&format!("m{}", from.number), &format!("m{}", to.number));
}

/// Lets what `from` has sent arrive at `to`, and no more.
async fn deliver_pending(fabric: &SimNetwork, from: &RestartableHost, to: &RestartableHost) {
    fabric.heal_link(&format!("m{}", from.number), &format!("m{}", to.number));
    sleep(Duration::from_millis(5)).await;
    cut_one_way(fabric, from, to);
}

pub(super) fn cut_both_ways(fabric: &SimNetwork, one: &RestartableHost, other: &RestartableHost) {
    fabric.partition(&format!("m{}", one.number), &format!("m{}", other.number));
}

#[test]
fn lease_read_needs_no_round_trip_and_the_lease_expires_in_time() {
    with_lease_cluster([LEASE; 3], |[a, b, c], fabric| async move {
        let old = Ok(("old".to_owned(), FreshnessGuarantee::Lease));
        assert_eq!(a.lease_read().await, old);
        assert_eq!(b.read(ReadConsistency::Lease, PATIENCE).await, old, "a follower asks the leader");
        cut_both_ways(&fabric, &a, &b);
        cut_both_ways(&fabric, &a, &c);
        sleep(LEASE * 2 / 3 - Duration::from_millis(500)).await;
        assert_eq!(a.lease_read().await, old);
        sleep(Duration::from_millis(500)).await;
        a.lease_read().await.expect_err("two thirds of the lease are over");
    });
}

#[test]
fn leader_uses_the_shortest_lease_that_a_voter_announced() {
    with_lease_cluster([LEASE, LEASE, Duration::from_secs(2)], |[a, b, c], fabric| async move {
        assert_eq!(a.lease_read().await, Ok(("old".to_owned(), FreshnessGuarantee::Lease)));
        cut_both_ways(&fabric, &a, &b);
        cut_both_ways(&fabric, &a, &c);
        sleep(Duration::from_millis(1_400)).await;
        a.lease_read().await.expect_err("two thirds of the shortest are over");
    });
}

#[test]
fn machine_suspend_voids_the_lease_until_the_next_round() {
    with_lease_cluster([LEASE; 3], |[a, b, c], fabric| async move {
        a.machine.clock.simulate_suspend(60_000);
        let confirmed = a.read(ReadConsistency::Lease, PATIENCE).await;
        assert_eq!(confirmed, Ok(("old".to_owned(), FreshnessGuarantee::Linearizable)), "it was confirmed");
        sleep(Duration::from_secs(1)).await;
        assert_eq!(a.lease_read().await, Ok(("old".to_owned(), FreshnessGuarantee::Lease)));
        cut_both_ways(&fabric, &a, &b);
        cut_both_ways(&fabric, &a, &c);
        assert_eq!(a.lease_read().await, Ok(("old".to_owned(), FreshnessGuarantee::Lease)));
        a.machine.clock.simulate_suspend(60_000);
        a.lease_read().await.expect_err("who knows who leads by now");
    });
}

/// Has the leader hear half a second late that its followers took a write, while nothing that it
/// sends reaches them. The second follower's answer comes after the commit has left for it.
async fn acknowledge_late([a, b, c]: &[RestartableHost; 3], fabric: &SimNetwork) {
    fabric.set_latency(Duration::from_millis(5), Duration::from_millis(5));
    let before = a.shard().log().state().last;
    let schedule = async {
        while [b, c].iter().any(|follower| follower.shard().log().state().last == before) {
            sleep(Duration::from_millis(1)).await;
        }
        cut_both_ways(fabric, a, b);
        cut_both_ways(fabric, a, c);
        sleep(Duration::from_millis(500)).await;
        deliver_pending(fabric, c, a).await;
        deliver_pending(fabric, b, a).await;
    };
    let (written, ()) = tokio::join!(a.put("slow", PATIENCE), schedule);
    written.expect("two of three have it");
}

#[test]
fn delayed_ack_does_not_extend_the_lease() {
    with_lease_cluster([Duration::from_millis(600); 3], |machines, fabric| async move {
        let began = Instant::now();
        acknowledge_late(&machines, &fabric).await;
        let [a, b, _c] = &machines;
        while !b.shard().is_leader() {
            assert!(began.elapsed() < PATIENCE, "nobody is elected any more");
            b.shard().raft().trigger().elect(false).await.expect("it runs");
            sleep(Duration::from_millis(25)).await;
        }
        b.put("new", PATIENCE).await.expect("two of three are in touch");
        assert!(a.shard().is_leader(), "it has not heard of the other");
        assert!(began.elapsed() < Duration::from_millis(850), "{:?}: too late", began.elapsed());
        a.lease_read().await.expect_err("what it sent half a second ago is all they followed");
    });
}

/// Reads at a leader none of whose messages arrive any more, shortly before it hears of the last one
/// that did.
fn read_before_a_delayed_ack(consistency: ReadConsistency) {
    with_lease_cluster([Duration::from_millis(600); 3], |machines, fabric| async move {
        let read = async {
            sleep(Duration::from_millis(350)).await;
            machines[0].read(consistency, Duration::from_millis(300)).await
        };
        let (read, ()) = tokio::join!(read, acknowledge_late(&machines, &fabric));
        read.expect_err("nobody has followed the leader since the read began");
    });
}

#[test]
fn delayed_ack_does_not_confirm_a_newer_read() {
    read_before_a_delayed_ack(ReadConsistency::Linearizable);
}

#[test]
fn delayed_ack_does_not_reduce_reported_staleness() {
    // What it knew before is older than that.
    read_before_a_delayed_ack(stale_consistency(Some(300)));
}

/// Cuts the leader off while a follower restarts, once with each of these leases, has the other one
/// elected as soon as anyone votes for it, and returns what the old leader answers by its lease once
/// a new value is acknowledged.
async fn lease_read_after_restarts(
    [a, mut b, c]: [RestartableHost; 3],
    fabric: SimNetwork,
    leases: &[Duration],
) -> Result<(String, FreshnessGuarantee), RequestError> {
    // The lease that the third node gave runs out; the second still gives its own.
    cut_both_ways(&fabric, &a, &c);
    sleep(2 * LEASE).await;
    assert_eq!(a.lease_read().await, Ok(("old".to_owned(), FreshnessGuarantee::Lease)));
    assert!(a.shard().is_leader() && !c.shard().is_leader());
    cut_both_ways(&fabric, &a, &b);
    for &lease in leases {
        b.lease = lease;
        b.crash_and_restart().await;
    }
    let deadline = Instant::now() + 5 * LEASE;
    while !c.shard().is_leader() {
        assert!(Instant::now() < deadline, "nobody is elected any more");
        c.shard().raft().trigger().elect(false).await.expect("it runs");
        // Long enough to be elected before the next try.
        sleep(Duration::from_millis(200)).await;
    }
    c.put("new", PATIENCE).await.expect("two of three are in touch");
    a.lease_read().await
}

#[test]
fn without_the_restart_guard_a_lease_read_can_be_stale() {
    set_guard_enabled(false);
    with_lease_cluster([LEASE; 3], |machines, fabric| async move {
        let read = lease_read_after_restarts(machines, fabric, &[LEASE]).await;
        assert_eq!(read, Ok(("old".to_owned(), FreshnessGuarantee::Lease)), "a hole that is closed");
    });
    set_guard_enabled(true);
}

#[test]
fn restart_guard_honours_leases_granted_before_the_restart() {
    with_lease_cluster([LEASE; 3], |machines, fabric| async move {
        let read = lease_read_after_restarts(machines, fabric, &[LEASE]).await;
        read.expect_err("the lease was over before anyone else could lead");
    });
}

#[test]
fn restart_guard_keeps_the_longer_lease_after_it_is_shortened() {
    with_lease_cluster([LEASE; 3], |machines, fabric| async move {
        let shorter = LEASE / 10;
        let read = lease_read_after_restarts(machines, fabric, &[shorter, shorter]).await;
        read.expect_err("the lease was over before anyone else could lead");
    });
}

/// The leader asks this before a transfer. One that the successor refuses costs the shard an election.
#[test]
fn a_replica_that_stays_out_of_elections_does_not_report_that_it_could_take_over() {
    with_lease_cluster([LEASE; 3], |[_a, mut b, _c], _fabric| async move {
        b.crash_and_restart().await;
        sleep(LEASE / 2).await;
        b.shard().check_restart_guard().expect_err("it may have promised");
        b.shard().handle_await_applied(AppliedIndex::default()).await.expect("the lease ends soon");
        b.shard().check_restart_guard().expect("it has waited for that");
    });
}

#[test]
fn bootstrap_is_not_delayed_by_the_restart_guard() {
    with_lease_cluster([LEASE; 3], |[a, mut b, mut c], _fabric| async move {
        for shard in [a.shard(), b.shard(), c.shard()] {
            shard.check_restart_guard().expect("a new replica has promised nothing");
        }
        b.crash_and_restart().await;
        // The map says that it has this replica, and is known once it is applied again.
        while b.node().inner.replicas.get(SHARD).is_none() {
            sleep(Duration::from_millis(1)).await;
        }
        b.shard().check_restart_guard().expect_err("it may have promised");
        sleep(LEASE).await;
        b.shard().check_restart_guard().expect("one lease is over");
        assert_eq!(b.read(ReadConsistency::Linearizable, PATIENCE).await.map(|it| it.0), Ok("old".into()));
        c.crash_and_restart().await;
    });
}

/// A read that comes while a round is under way must not share it: what a new leader acknowledged
/// meanwhile would be missing.
#[test]
fn read_never_joins_an_inflight_quorum_check() {
    with_lease_cluster([LEASE; 3], |[a, ..], fabric| async move {
        const ONE_WAY: Duration = Duration::from_millis(20);
        fabric.set_latency(ONE_WAY, ONE_WAY);
        sleep(Duration::from_secs(1)).await;
        for delay_ms in [1, 15, 25, 39] {
            let first = a.read(ReadConsistency::Linearizable, PATIENCE);
            let second = async {
                sleep(Duration::from_millis(delay_ms)).await;
                let began = Instant::now();
                a.read(ReadConsistency::Linearizable, PATIENCE).await.expect("it is confirmed");
                began.elapsed()
            };
            let (first, took) = tokio::join!(first, second);
            first.expect("it is confirmed");
            assert!(2 * ONE_WAY <= took, "after {delay_ms} ms: no round fits into {took:?}");
        }
    });
}

#[test]
fn quorum_check_takes_one_frame_per_peer_and_no_heartbeat() {
    with_lease_cluster([LEASE; 3], |[a, b, c], fabric| async move {
        let counts = a.shard().stats();
        for _ in 0..10 {
            let reads = (0..50).map(|_| a.read(ReadConsistency::Linearizable, PATIENCE));
            for read in futures_util::future::join_all(reads).await {
                read.expect("it is confirmed");
            }
        }
        let after = a.shard().stats();
        // The followers may ask, too, for how old they are.
        assert!((500..=504).contains(&(after.reads - counts.reads)), "{after:?}");
        assert_eq!(after.fallbacks, counts.fallbacks, "no shard needed heartbeats of its own");
        assert!(
            after.quorum_checks - counts.quorum_checks <= 20,
            "{} quorum checks",
            after.quorum_checks - counts.quorum_checks
        );
        // One peer is enough, and none is too few.
        cut_both_ways(&fabric, &a, &c);
        a.read(ReadConsistency::Linearizable, PATIENCE).await.expect("two of three agree");
        assert_eq!(a.shard().stats().fallbacks, counts.fallbacks);
        cut_both_ways(&fabric, &a, &b);
        a.read(ReadConsistency::Linearizable, PATIENCE).await.expect_err("nobody agrees");
    });
}

#[test]
fn peer_with_a_higher_vote_does_not_confirm_the_leader() {
    with_lease_cluster([LEASE; 3], |[a, b, _c], _fabric| async move {
        let quorum_check = a.shard().new_quorum_check_if_leader().expect("it leads");
        let (shard, me) = (b.shard(), b.shard().replica_id());
        assert!(shard.has_seen_no_higher_vote(me, quorum_check.vote));
        assert!(!shard.has_seen_no_higher_vote(a.shard().replica_id(), quorum_check.vote), "another replica was asked");
        assert_eq!(b.shard().new_quorum_check_if_leader(), None, "it follows");
        // It votes for itself: it can no longer speak for the leader.
        shard.raft().trigger().elect(false).await.expect("it runs");
        sleep(Duration::from_millis(50)).await;
        assert!(quorum_check.vote < shard.log().state().vote.expect("it voted"));
        assert!(!shard.has_seen_no_higher_vote(me, quorum_check.vote));
    });
}

/// A leader that restarts finds its own vote, elected, in its log: it does not lead for that, and
/// must not be confirmed by it.
#[test]
fn restarted_leader_is_not_confirmed_by_its_old_vote() {
    with_lease_cluster([LEASE; 3], |[mut a, ..], _fabric| async move {
        let before = a.shard().new_quorum_check_if_leader().expect("it leads");
        a.crash_and_restart().await;
        sleep(Duration::from_millis(500)).await;
        assert_eq!(a.shard().log().state().vote, Some(before.vote), "nobody else is elected yet");
        assert_eq!(a.shard().new_quorum_check_if_leader(), None);
    });
}

#[test]
fn reads_continue_when_the_fastest_peer_stops_responding() {
    for silent in [1, 2] {
        with_lease_cluster([LEASE; 3], |machines, fabric| async move {
            let read = || machines[0].read(ReadConsistency::Linearizable, Duration::from_millis(20));
            read().await.expect("both peers answer");
            cut_one_way(&fabric, &machines[silent], &machines[0]);
            assert_eq!(read().await.expect("the other one answers").0, "old");
            cut_one_way(&fabric, &machines[3 - silent], &machines[0]);
            read().await.expect_err("nobody confirms it");
        });
    }
}

#[test]
fn slow_reads_queue_up_without_blocking_fast_ones() {
    use bytes::Bytes;
    use steadfast_raft::node::api::InflightLimitKind;
    use steadfast_state::entry::call::RedisReply;

    with_lease_cluster([LEASE; 3], |[a, _b, _c], _| async move {
        let run = async |name: &str, word: String| {
            let call = a.node().commands().parse_call(Database::ZERO, name.as_bytes(), vec!["set".into(), word.into()]);
            let (mut calls, deadline) = (vec![call.expect("it is right")], Instant::now() + PATIENCE);
            let response = a.node().keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await?;
            Ok(response.body[0].clone())
        };
        let draw = async |count: usize| run("SRANDMEMBER", format!("-{count}")).await;
        let drawn = |count| Ok(RedisReply::List(vec![RedisReply::Bytes("m".into()); count]));
        assert_eq!(run("SADD", "m".into()).await, Ok(RedisReply::Integer(1)));
        let (short, long) = (limits::QUICK_VISITS_MAX, limits::QUICK_VISITS_MAX + 1);
        assert_eq!(draw(long).await, drawn(long));
        let too_long = draw(limits::VISITS_MAX + 1).await;
        assert!(matches!(too_long, Ok(RedisReply::Failed(why)) if why.message().contains("too many items")));

        // Few items, and many bytes.
        let member = Bytes::from(vec![b'm'; limits::QUICK_BYTES_MAX]);
        let large = async |name: &[u8], words: &[Bytes]| {
            let call = a.node().commands().parse_call(Database::ZERO, name, [&["large".into()], words].concat());
            let (mut calls, deadline) = (vec![call.expect("it is right")], Instant::now() + PATIENCE);
            let response = a.node().keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await?;
            Ok(response.body[0].clone())
        };
        assert_eq!(large(b"SADD", std::slice::from_ref(&member)).await, Ok(RedisReply::Integer(1)));
        assert_eq!(large(b"SMEMBERS", &[]).await, Ok(RedisReply::Set(vec![RedisReply::Bytes(member)])));

        let turns = a.node().inner.replicas.snapshot_and_read_queues().1;
        let _all: Vec<_> = std::iter::from_fn(|| turns.try_acquire().ok()).collect();
        assert_eq!(draw(short).await, drawn(short));
        let overloaded = RequestError::NotApplied(RequestRefusal::Overloaded { bound: InflightLimitKind::Reads });
        assert_eq!(large(b"SMEMBERS", &[]).await, Err(overloaded.clone()));
        assert_eq!(draw(long).await, Err(overloaded));
        // Of many calls those are answered that come before a long one, or before all have looked at too much.
        for (counts, answered) in [(vec![20; 100], 100), (vec![1, long, 1], 1), (vec![short / 2; 9], 2)] {
            let call = |count| {
                a.node().commands().parse_call(
                    Database::ZERO,
                    b"SRANDMEMBER",
                    vec!["set".into(), format!("-{count}").into()],
                )
            };
            let mut calls = counts.into_iter().map(|count| call(count).expect("it is right")).collect();
            let response =
                a.node().keys().run_calls(&mut calls, ReadConsistency::Linearizable, Instant::now() + PATIENCE).await;
            assert_eq!(response.expect("none waits").body.len(), answered);
        }
    });
}
