//! Traps: short fault schedules, each designed to expose the violation of one guarantee.
//!
//! | trap     | what happens                                       | what would show                   |
//! |----------|----------------------------------------------------|-----------------------------------|
//! | depose   | a leader is cut off, not heard, deaf or stands     | a lease or a read that outlives   |
//! |          | still, some with acknowledgements on their way     | its leader                        |
//! | outlive  | the connections of a leader break, so that its     | a lease that is too long          |
//! |          | voters campaign as soon as they may                |                                   |
//! | forget   | a voter restarts that supports a leader who is cut | a promise that died with a        |
//! |          | off, while another one campaigns                   | process                           |
//! | forswear | a voter loses its power right after it has voted,  | a vote that was not on disk       |
//! |          | and meets the old leader again                     |                                   |
//! | outpace  | a transfer overtakes acknowledgements of the old   | a read in a round that had begun  |
//! |          | leader                                             |                                   |
//! | lag      | a replica hears late, and is heard late            | an age that is too low, or a read |
//! |          |                                                    | that joins a question under way   |
//! | divide   | a leader is cut off, at first with a replica that  | an index from a leader that is    |
//! |          | is read from and then has another                  | none any more                     |
//!
//! A trap first heals everything and waits until all voters of one shard follow a leader, then sends [`ProbeClients`]
//! where the guarantee would break.

use steadfast_codec::types::ShardId;

use super::*;
use crate::cluster::leaders::StableLeadership;
use crate::registers::client::KEYS;
use crate::registers::history::SimReadFreshness;
use crate::registers::probes::{ProbeClients, ProbeRequestKind};

/// How long a shard may take to have a leader; it may still be recovering.
const LED_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a failover may take.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval for polling the leader.
const LOOK_INTERVAL: Duration = Duration::from_millis(2);
/// How slow the disks are on which a vote takes long, in milliseconds.
const SLOW_VOTE_MS: u64 = 250;
/// How often a transfer is made within one trap.
const TRANSFERS: u32 = 3;

const LEASE: ProbeRequestKind = ProbeRequestKind::Read(SimReadFreshness::Lease);
const READ: ProbeRequestKind = ProbeRequestKind::Read(SimReadFreshness::Linearizable);
const READ_THERE: ProbeRequestKind = ProbeRequestKind::Read(SimReadFreshness::AtReplica);

impl FaultInjector {
    pub(super) async fn run_random_scenario(&mut self) {
        let shard = self.cluster.keys.shard_of_key(self.random.random_range(0..KEYS));
        let Some(led) = self.wait_for_stable_leader(shard).await else {
            return self.add_note("no trap: a shard is not led");
        };
        let leader = led.leader;
        let trap = self.random.random_range(0..7);
        let name = ["depose", "outlive", "forget", "forswear", "outpace", "lag", "divide"][trap];
        self.add_note(&format!("trap: {name} m{}, which leads {shard}", leader + 1));
        let probes = ProbeClients::new(&self.cluster, self.cluster.keys.keys_in_shard(shard));
        let probes = match trap {
            0 => self.partition_leader(&led, probes).await,
            1 => self.elect_at_lease_expiry(&led, probes).await,
            2 => self.restart_voter_mid_lease(&led, probes).await,
            3 => self.crash_voter_after_vote(&led, probes).await,
            4 => self.transfer_with_delayed_acks(led, probes).await,
            5 => self.delay_replica_traffic(&led, probes).await,
            _ => self.isolate_leader_and_reader(&led, probes).await,
        };
        self.heal_all();
        self.sleep_random_ms(100..600).await;
        probes.stop().await;
    }

    /// Waits until all is well with one shard.
    pub(super) async fn wait_for_stable_leader(&mut self, shard: ShardId) -> Option<StableLeadership> {
        self.heal_and_start_all().await;
        let led = async {
            loop {
                if let Some(led) = self.cluster.stable_leader(shard) {
                    return led;
                }
                sleep(LOOK_INTERVAL).await;
            }
        };
        let led = timeout(LED_TIMEOUT, led).await.ok().filter(|led| shard == ShardId::META || led.others.len() == 2)?;
        self.sleep_random_ms(200..1_000).await;
        Some(led)
    }

    pub(super) async fn sleep_random_ms(&mut self, ms: std::ops::Range<u64>) {
        sleep(Duration::from_millis(self.random.random_range(ms))).await;
    }

    /// Separates the leader from its voters while it serves requests.
    async fn partition_leader(&mut self, led: &StableLeadership, mut probes: ProbeClients) -> ProbeClients {
        let leader = led.leader;
        probes.start(2, leader, LEASE);
        probes.start(2, leader, READ);
        led.others.iter().for_each(|&other| probes.start(1, other, ProbeRequestKind::Write));
        let others: Vec<_> = (0..self.machine_count()).filter(|&other| other != leader).collect();
        if self.random.random_bool(0.6) {
            let delay_ms = self.random.random_range(50..400);
            others.iter().for_each(|&other| self.slow_link(other, leader, delay_ms));
        }
        self.sleep_random_ms(100..600).await;
        match self.random.random_range(0..4) {
            0 => self.isolate(&[leader]),
            1 => others.iter().for_each(|&other| self.cut_link(leader, other)),
            2 => others.iter().for_each(|&other| self.cut_link(other, leader)),
            _ => {
                self.freeze_machine(leader);
                self.sleep_random_ms(300..1_500).await;
                others.iter().for_each(|&other| self.cut_link(leader, other));
                self.freeze_machine(leader);
            }
        }
        self.sleep_random_ms(1_000..2_000).await;
        probes
    }

    /// Gets a new leader, and writes, as soon after the old one was cut off as leases allow.
    async fn elect_at_lease_expiry(&mut self, led: &StableLeadership, mut probes: ProbeClients) -> ProbeClients {
        probes.start(4, led.leader, LEASE);
        for &other in &led.others {
            probes.start(2, other, ProbeRequestKind::Write);
            self.machine(other).hardware.disk.set_sync_latency(Duration::ZERO);
        }
        self.sleep_random_ms(100..300).await;
        for other in (0..self.machine_count()).filter(|&other| other != led.leader) {
            self.cut_and_disconnect(led.leader, other);
        }
        self.sleep_random_ms(900..1_200).await;
        probes
    }

    /// Restarts a voter of a leader that is then cut off, while the other one campaigns.
    async fn restart_voter_mid_lease(&mut self, led: &StableLeadership, mut probes: ProbeClients) -> ProbeClients {
        let [restarted, campaigning] = self.other_voters(led);
        let leader = led.leader;
        self.cut_both_ways(leader, campaigning);
        self.sleep_random_ms(600..1_500).await;
        probes.start(2, leader, LEASE);
        probes.start(1, leader, READ);
        led.others.iter().for_each(|&other| probes.start(1, other, ProbeRequestKind::Write));
        self.cut_and_disconnect(leader, restarted);
        self.cut_and_disconnect(leader, campaigning);
        self.add_note(&format!("Kill m{}", restarted + 1));
        let ended = self.machine(restarted).crash(CrashDiskEffect::Kill).await;
        self.cluster.report_if_error(ended);
        self.start_machine(restarted).await;
        self.sleep_random_ms(1_000..1_500).await;
        probes
    }

    /// Cuts a voter's power right after an election, then connects it only to the old leader.
    async fn crash_voter_after_vote(&mut self, led: &StableLeadership, mut probes: ProbeClients) -> ProbeClients {
        let leader = led.leader;
        for &other in &led.others {
            let latency = Duration::from_millis(SLOW_VOTE_MS);
            self.machine(other).hardware.disk.set_sync_latency(latency);
        }
        self.isolate(&[leader]);
        let elected = async {
            loop {
                if let Some(elected) = self.cluster.leader_among(led.shard, &led.others) {
                    return elected;
                }
                sleep(LOOK_INTERVAL).await;
            }
        };
        let Ok(elected) = timeout(ELECTION_TIMEOUT, elected).await else { return probes };
        let voter = led.others.iter().copied().find(|&other| other != elected);
        let voter = voter.expect("there are three voters");
        self.add_note(&format!("PowerCut m{}, which voted for m{}", voter + 1, elected + 1));
        let ended = self.machine(voter).crash(CrashDiskEffect::PowerCut).await;
        self.cluster.report_if_error(ended);
        self.cut_both_ways(elected, voter);
        self.heal_both_ways(leader, voter);
        let usual = self.machine(voter).sync_latency;
        self.machine(voter).hardware.disk.set_sync_latency(usual);
        self.start_machine(voter).await;
        probes.start(2, leader, ProbeRequestKind::Write);
        probes.start(1, leader, READ);
        probes.start(1, voter, READ);
        self.sleep_random_ms(1_500..2_500).await;
        probes
    }

    /// Transfers leadership while the acknowledgements of the old leader are on their way.
    async fn transfer_with_delayed_acks(
        &mut self,
        mut led: StableLeadership,
        mut probes: ProbeClients,
    ) -> ProbeClients {
        for _ in 0..TRANSFERS {
            let delay_ms = self.random.random_range(50..95);
            for &other in &led.others {
                self.slow_link(other, led.leader, delay_ms);
                self.machine(other).hardware.disk.set_sync_latency(Duration::ZERO);
                probes.start(1, other, ProbeRequestKind::Write);
            }
            probes.start(5, led.leader, READ);
            probes.start(1, led.leader, LEASE);
            self.sleep_random_ms(100..300).await;
            let to = self.other_voters(&led)[0];
            self.cluster.transfer_leader(led.leader, led.shard, to).await;
            self.sleep_random_ms(100..300).await;
            self.heal_all();
            probes.stop().await;
            probes = ProbeClients::new(&self.cluster, self.cluster.keys.keys_in_shard(led.shard));
            self.sleep_random_ms(200..400).await;
            match self.cluster.stable_leader(led.shard) {
                Some(now) => led = now,
                None => break,
            }
        }
        probes
    }

    async fn delay_replica_traffic(&mut self, led: &StableLeadership, mut probes: ProbeClients) -> ProbeClients {
        let [late, prompt] = self.other_voters(led);
        for (from, to) in [(led.leader, late), (late, led.leader)] {
            let delay_ms = self.random.random_range(20..200);
            self.slow_link(from, to, delay_ms);
        }
        let max_ms = Some(self.random.random_range(50..800));
        probes.start(2, late, ProbeRequestKind::Read(SimReadFreshness::Stale { max_ms: None }));
        probes.start(1, late, ProbeRequestKind::Read(SimReadFreshness::Stale { max_ms }));
        probes.start(3, late, READ_THERE);
        probes.start(1, prompt, READ_THERE);
        probes.start(1, led.leader, ProbeRequestKind::Write);
        probes.start(1, prompt, ProbeRequestKind::Write);
        self.sleep_random_ms(1_000..2_000).await;
        probes
    }

    /// Cuts a leader off, at first with a replica that asks it, which then has another leader.
    async fn isolate_leader_and_reader(&mut self, led: &StableLeadership, mut probes: ProbeClients) -> ProbeClients {
        let leader = led.leader;
        let [asking, other] = self.other_voters(led);
        probes.start(4, asking, READ_THERE);
        probes.start(1, other, READ_THERE);
        probes.start(1, leader, READ_THERE);
        led.others.iter().for_each(|&voter| probes.start(1, voter, ProbeRequestKind::Write));
        if self.random.random_bool(0.6) {
            let delay_ms = self.random.random_range(5..90);
            self.slow_link(leader, asking, delay_ms);
        }
        self.sleep_random_ms(100..500).await;
        self.isolate(&[leader, asking]);
        self.sleep_random_ms(200..1_000).await;
        self.cut_both_ways(leader, asking);
        self.heal_both_ways(asking, other);
        self.sleep_random_ms(1_000..2_000).await;
        probes
    }

    /// Returns the two other voters of a shard, in any order.
    fn other_voters(&mut self, led: &StableLeadership) -> [usize; 2] {
        let [one, other] = led.others[..] else { unreachable!("data shards have three replicas") };
        if self.random.random_bool(0.5) { [one, other] } else { [other, one] }
    }

    fn cut_and_disconnect(&mut self, one: usize, other: usize) {
        self.cut_both_ways(one, other);
        self.add_note(&format!("break m{} - m{}", one + 1, other + 1));
        self.cluster.network.break_connections(one, other);
    }

    pub(super) fn heal_both_ways(&mut self, one: usize, other: usize) {
        self.add_note(&format!("mend m{} - m{}", one + 1, other + 1));
        for link in [(one, other), (other, one)] {
            if let Some(at) = self.cuts.iter().position(|&cut| cut == link) {
                self.cuts.swap_remove(at);
                self.cluster.network.heal_link(link.0, link.1);
            }
        }
    }
}
