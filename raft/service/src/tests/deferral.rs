//! What a busy leader puts off, and that it costs clients no more than was promised.

use futures_util::future::join_all;
use steadfast_codec::limits::SPARE_FOLLOWER_PERIOD;

use super::*;

const BUSY_CLIENTS: usize = 12;
const LINK_DELAY: Duration = Duration::from_millis(1);
/// A round trip, a sync, and a wait for the entry before.
const WRITE_TIME_MAX: Duration = Duration::from_millis(10);

/// Runs a test with the indexes of the leader, the required follower and the spare one.
fn with_roles(test: impl AsyncFnOnce(&[SimHost], &SimNetwork, [usize; 3])) {
    with_hosts(3, |hosts, fabric| async move {
        let (leader, required) = bootstrap_one_shard(&hosts).await;
        sleep(Duration::from_secs(3)).await;
        fabric.set_latency(LINK_DELAY, LINK_DELAY);
        test(&hosts, &fabric, [leader, required, (required + 1) % 3]).await;
    });
}

/// Writes for ten periods, and returns how long each write took.
async fn write_for_a_while(host: &SimHost, clients: usize) -> Vec<Duration> {
    let end = Instant::now() + 10 * SPARE_FOLLOWER_PERIOD;
    let client = async |number: usize| {
        let mut times = Vec::new();
        while Instant::now() < end {
            let began = Instant::now();
            host.node.keys().write(put_command("key", number), began + PATIENCE).await.expect("it serves");
            times.push(began.elapsed());
        }
        times
    };
    join_all((0..clients).map(client)).await.concat()
}

fn sync_count(host: &SimHost) -> u64 {
    host.node.inner.ctx.directory.wal().stats().syncs
}

/// Returns how often the two followers sync meanwhile.
async fn follower_syncs(hosts: &[SimHost], [leader, required, spare]: [usize; 3], clients: usize) -> [u64; 2] {
    let before = [required, spare].map(|at| sync_count(&hosts[at]));
    write_for_a_while(&hosts[leader], clients).await;
    [sync_count(&hosts[required]) - before[0], sync_count(&hosts[spare]) - before[1]]
}

#[test]
fn only_a_busy_leader_defers_entries_and_all_replicas_catch_up_within_a_period() {
    with_roles(async |hosts, fabric, roles| {
        fabric.set_latency(2 * LINK_DELAY, 2 * LINK_DELAY);
        let [required, spare] = follower_syncs(hosts, roles, 1).await;
        assert!(30 < required && required.abs_diff(spare) < 3, "{required} and {spare} syncs");
        fabric.set_latency(LINK_DELAY, LINK_DELAY);
        let [required, spare] = follower_syncs(hosts, roles, 1).await;
        assert!(3 * spare < required, "a lone client that writes twice as often: {required} and {spare} syncs");
        let [required, spare] = follower_syncs(hosts, roles, BUSY_CLIENTS).await;
        assert!(30 < required && spare < 15, "{required} and {spare} syncs");
        sleep(SPARE_FOLLOWER_PERIOD + WRITE_TIME_MAX).await;
        let applied = roles.map(|at| hosts[at].node.inner.replicas.get(SHARD).unwrap().read_applied_state().position);
        assert_eq!(applied, [applied[0]; 3]);
    });
}

#[test]
fn required_follower_that_hangs_delays_a_client_by_at_most_two_periods() {
    with_roles(async |hosts, fabric, [leader, required, _]| {
        let hang = async {
            sleep(3 * SPARE_FOLLOWER_PERIOD + LINK_DELAY).await;
            fabric.set_link_delay(&format!("m{required}"), &format!("m{leader}"), PATIENCE);
        };
        let (times, ()) = tokio::join!(write_for_a_while(&hosts[leader], BUSY_CLIENTS), hang);
        assert!(times.iter().all(|time| *time < SPARE_FOLLOWER_PERIOD + WRITE_TIME_MAX), "{times:?}");
        assert!(times.iter().filter(|time| WRITE_TIME_MAX < **time).count() <= 2 * BUSY_CLIENTS, "{times:?}");
    });
}

#[test]
fn nobody_is_spare_while_the_required_follower_is_slow() {
    with_roles(async |hosts, fabric, [leader, required, _]| {
        fabric.set_link_delay(&format!("m{required}"), &format!("m{leader}"), WRITE_TIME_MAX);
        write_for_a_while(&hosts[leader], BUSY_CLIENTS).await;
        let times = write_for_a_while(&hosts[leader], BUSY_CLIENTS).await;
        assert!(times.iter().all(|time| *time < WRITE_TIME_MAX), "{times:?}");
    });
}

#[test]
fn read_at_a_spare_follower_does_not_wait_for_its_period() {
    with_roles(async |hosts, _, [leader, _, spare]| {
        let read = async {
            sleep(SPARE_FOLLOWER_PERIOD).await;
            let node = hosts[spare].node.with_forwarding(ForwardingMode::Local);
            for _ in 0..10 {
                let (key, began) = (Key::try_from(Bytes::from("key")).unwrap(), Instant::now());
                node.keys().get(key, ReadConsistency::Linearizable, began + PATIENCE).await.unwrap();
                assert!(began.elapsed() < WRITE_TIME_MAX, "{:?}", began.elapsed());
            }
        };
        tokio::join!(write_for_a_while(&hosts[leader], BUSY_CLIENTS), read);
    });
}
