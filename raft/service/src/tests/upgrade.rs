//! The first start of this build on the data of a cluster that is older than the previous release.

use steadfast_codec::types::ReleaseVersion;

use super::*;

const MS: Duration = Duration::from_millis(1);

/// Returns the disks of three nodes as release 0.5 could have left them. Their map records no release, like one of 0.1.
async fn disks_of_old_cluster(hosts: Vec<SimHost>) -> Vec<SimDisk> {
    let has_map = async {
        while !hosts.iter().any(|host| host.node.inner.ctx.routing_table().has_cluster_map()) {
            sleep(MS).await;
        }
    };
    tokio::select! {
        biased;
        () = has_map => hosts.iter().for_each(|host| host.machine.disk.die_after(0)),
        ended = hosts[0].bootstrap(&[0, 1, 2]) => panic!("the bootstrap has ended without a map: {ended:?}"),
    }
    let mut disks = Vec::new();
    for host in hosts {
        let disk = host.crash().await;
        lower_required_release(&disk);
        disks.push(disk);
    }
    disks
}

/// The identity ends with its release's minor number and a checksum.
fn lower_required_release(disk: &SimDisk) {
    let file = disk.open(Path::new("/data/identity")).expect("it was claimed");
    let mut bytes = vec![0; usize::try_from(file.len_bytes().expect("it is open")).expect("it is short") - 6];
    assert_eq!(file.read_at(&mut bytes, 0).expect("it is open"), bytes.len());
    bytes.extend(ReleaseVersion::V0_5.minor.to_be_bytes());
    bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
    file.write_at(&bytes, 0).and_then(|()| file.sync_all()).expect("there is room");
}

async fn start_all(fabric: &SimNetwork, disks: Vec<SimDisk>) -> Vec<SimHost> {
    let mut hosts = Vec::new();
    for (host, disk) in disks.into_iter().enumerate() {
        hosts.push(start_host_on_disk(fabric, host, disk, &host_address(host)).await.expect("it starts again"));
    }
    hosts
}

fn is_pinned(host: &SimHost) -> bool {
    ReleaseVersion::PREVIOUS <= host.node.inner.ctx.directory.required_release()
}

fn knows_of_raise(host: &SimHost) -> bool {
    host.node.inner.ctx.routing_table().cluster_map().has_supported_release()
}

#[test]
fn kills_during_the_pin_and_the_raise_leave_a_cluster_that_comes_up() {
    let states_at_kill = &Mutex::new(std::collections::BTreeSet::new());
    for changes in 1..=24 {
        with_seeded_hosts(changes, 3, |hosts, fabric| async move {
            fabric.set_latency(4 * MS, 6 * MS);
            let mut disks = disks_of_old_cluster(hosts).await;
            // Without the third node, only a majority takes the steps.
            let away = disks.split_off(if changes % 2 == 0 { 3 } else { 2 });
            let hosts = start_all(&fabric, disks).await;
            assert!(!hosts.iter().any(|host| is_pinned(host) || knows_of_raise(host)));
            hosts.iter().for_each(|host| host.machine.disk.die_after(changes));
            let state = || (hosts.iter().filter(|host| is_pinned(host)).count(), hosts.iter().any(knows_of_raise));
            for _ in 0..1_000 {
                let (pinned, is_raised) = state();
                assert!(!is_raised || 2 <= pinned, "a majority could go back, to a program that cannot read the log");
                for host in hosts.iter().filter(|host| !is_pinned(host)) {
                    assert!(host.wal_groups().iter().all(|group| group.shard == ShardId::META), "it may yet go back");
                }
                sleep(5 * MS).await;
            }
            states_at_kill.lock().insert((0 < state().0, state().1));

            let mut disks = Vec::new();
            for host in hosts {
                disks.push(host.crash().await);
            }
            let hosts = start_all(&fabric, disks.into_iter().chain(away).collect()).await;
            for (number, host) in hosts.iter().enumerate() {
                host.wait_for_all_replicas(6).await;
                host.put(number).await.expect("it serves");
                assert!(is_pinned(host));
            }
        });
    }
    let before_between_and_after = [(false, false), (true, false), (true, true)];
    assert_eq!(*states_at_kill.lock(), before_between_and_after.into());
}
