//! Random crashes. The log is one queue of changes to several groups, so what is found after a
//! crash must be exactly what the first n changes made, for an n that covers every callback.

use std::collections::BTreeMap;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, RngExt, SeedableRng};
use rustix::io::Errno;
use steadfast_sim::disk::{SimDiskFailureMode, TornWriteMode};

use super::*;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ExpectedGroupLog {
    vote: Option<Vote>,
    committed: Option<LogPosition>,
    purged: Option<LogPosition>,
    floor: Option<LogPosition>,
    /// All entries since the log was last emptied, purged ones too.
    entries: BTreeMap<u64, LogEntry>,
}

impl ExpectedGroupLog {
    fn next_index(&self) -> u64 {
        let last = self.entries.keys().next_back().copied();
        last.or(self.purged.map(|at| at.index)).map_or(0, |last| last + 1)
    }

    fn unpurged_entries(&self) -> Vec<LogEntry> {
        let from = self.purged.map_or(0, |at| at.index + 1);
        self.entries.range(from..).map(|(_, entry)| entry.clone()).collect()
    }

    fn state(&self) -> GroupLogStatus {
        let last = self.entries.values().next_back().map(|entry| entry.position);
        GroupLogStatus {
            purged: self.purged,
            last: last.max(self.purged),
            vote: self.vote,
            committed: self.committed,
            floor: self.floor,
        }
    }
}

type ExpectedGroupLogs = BTreeMap<GroupId, ExpectedGroupLog>;

/// The visible state of each group.
type ObservedGroupLogs = Vec<(GroupLogStatus, Vec<LogEntry>)>;

fn observe_groups(wal: &Wal) -> std::io::Result<ObservedGroupLogs> {
    let logs = (0..GROUPS).map(|number| wal.group_log(group_id(number)));
    logs.map(|log| Ok((log.state(), log.try_entries_in(0..u64::MAX)?))).collect()
}

fn matches_expected(shown: &ObservedGroupLogs, world: &ExpectedGroupLogs) -> bool {
    let nothing = ExpectedGroupLog::default();
    shown.iter().zip(0..).all(|((state, entries), number)| {
        let expected = world.get(&group_id(number)).unwrap_or(&nothing);
        *state == expected.state() && *entries == expected.unpurged_entries()
    })
}

const GROUPS: u32 = 3;

struct WalCrashSimulation {
    rng: Xoshiro256PlusPlus,
    disk: SimDisk,
    garbage: bool,
    config: WalConfig,
    boot: u64,
    term: u64,
    /// What the groups held after each change since the last start.
    worlds: Vec<ExpectedGroupLogs>,
    /// How many of the changes are durable for sure.
    durable: Arc<AtomicUsize>,
}

impl WalCrashSimulation {
    fn new(seed: u64) -> Self {
        let disk = SimDisk::new(seed);
        let garbage = seed.is_multiple_of(3);
        if garbage {
            disk.set_tearing(TornWriteMode::Garbage);
        }
        let rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let (worlds, durable) = (vec![ExpectedGroupLogs::new()], Arc::default());
        // In half of the runs hardly an entry stays in memory.
        let memory_bytes_max = if seed.is_multiple_of(2) { 6_000 } else { SMALL.memory_bytes_max };
        let config = WalConfig { memory_bytes_max, ..SMALL };
        Self { rng, disk, garbage, config, boot: 0, term: 1, worlds, durable }
    }

    fn one_in(&mut self, one_in: u32) -> bool {
        self.rng.random_range(0..one_in) == 0
    }

    /// Starts the node, retrying after crashes during startup, and reads its state.
    fn start(&mut self) -> (RunningWal, ObservedGroupLogs) {
        loop {
            self.boot += 1;
            if self.one_in(2) {
                self.disk.die_after(self.rng.random_range(1..12));
            }
            // The node that dies in its first start has no identity and starts anew.
            let first = self.boot == 1 || self.worlds.len() == 1 && self.worlds[0].is_empty();
            let start = if first && !self.has_started_before() { WalOpenMode::Create } else { WalOpenMode::Reopen };
            match open_wal(&test_location(&self.disk, self.boot), start, self.config) {
                Ok((wal, writer)) => match observe_groups(&wal) {
                    Ok(shown) => {
                        let writer = spawn(writer.run_simulated(|| DiskLatencies::of_syncs(Duration::from_millis(1))));
                        return (RunningWal { wal, writer }, shown);
                    }
                    Err(error) => {
                        assert!(self.is_dead(), "it cannot be read: {error}");
                        self.crash(true);
                    }
                },
                Err(WalError::Io { .. }) => self.crash(true),
                Err(error) => panic!("refused: {error}"),
            }
        }
    }

    /// Returns whether the simulated process has died.
    fn is_dead(&self) -> bool {
        self.disk.list(Path::new(LOG)).is_err()
    }

    fn has_started_before(&self) -> bool {
        self.term > 1
    }

    /// Makes the disk refuse new data for a while.
    fn refuse_disk_writes(&mut self) {
        let refused = [SimDiskFailureMode::FileCreation, SimDiskFailureMode::Changes][self.rng.random_range(0..2)];
        self.disk.set_failure_mode(refused(Errno::NOSPC.raw_os_error()));
        let (disk, ms) = (self.disk.clone(), self.rng.random_range(0..300));
        drop(spawn(async move {
            tokio::time::sleep(Duration::from_millis(ms)).await;
            disk.set_failure_mode(SimDiskFailureMode::Nothing);
        }));
    }

    fn crash(&mut self, opening: bool) {
        self.disk.set_failure_mode(SimDiskFailureMode::Nothing);
        // A unit that is rewritten with the same bytes may also turn to garbage; that is the one fault that recovery
        // cannot survive (see the log's module docs).
        if self.one_in(2) || opening && self.garbage {
            self.disk.kill_process();
        } else {
            self.disk.power_cut();
        }
    }

    /// Compares what was found with what may be there, and goes on from it.
    fn check_recovered(&mut self, shown: &ObservedGroupLogs) {
        let durable = self.durable.load(Ordering::Relaxed);
        let found = (durable..self.worlds.len()).rev().find(|&n| matches_expected(shown, &self.worlds[n]));
        let Some(n) = found else {
            let lost = (0..durable).rev().find(|&n| matches_expected(shown, &self.worlds[n]));
            panic!("{durable} of {} are durable, found {lost:?}", self.worlds.len() - 1);
        };
        self.worlds = vec![self.worlds[n].clone()];
        self.durable = Arc::default();
        self.term += 1;
    }

    /// Makes one random change. Returns whether the log still runs.
    async fn apply_random_change(&mut self, wal: &Wal) -> bool {
        let id = group_id(self.rng.random_range(0..GROUPS));
        let log = wal.group_log(id);
        let mut world = self.worlds.last().expect("there is one").clone();
        let expected = world.entry(id).or_default();
        let (n, durable) = (self.worlds.len(), Arc::clone(&self.durable));
        let done: SyncCallback = Box::new(move || {
            durable.fetch_max(n, Ordering::Relaxed);
        });
        let first = expected.purged.map_or(0, |at| at.index + 1);
        let result = match self.rng.random_range(0..20) {
            0..9 => {
                let entries = self.random_entries(expected.next_index());
                expected.entries.extend(entries.iter().map(|e| (e.position.index, e.clone())));
                log.append(entries, done).await
            }
            9 | 10 if first < expected.next_index() => {
                let next = self.rng.random_range(first..expected.next_index());
                self.term += 1;
                expected.entries.retain(|index, _| *index < next);
                log.truncate_after(next.checked_sub(1)).await
            }
            11..14 if first < expected.next_index() => {
                let index = self.rng.random_range(first..expected.next_index());
                expected.purged = Some(expected.entries[&index].position);
                log.purge(expected.entries[&index].position).await
            }
            14 | 15 if expected.purged.is_some() => {
                expected.floor = expected.floor.max(expected.purged);
                log.raise_retention_floor(expected.purged.expect("just seen")).await
            }
            16 => {
                expected.vote = Some(vote_in_term(self.term));
                log.save_vote(vote_in_term(self.term), done).await
            }
            17 => {
                expected.committed = expected.state().last;
                log.save_committed(expected.committed).await
            }
            18 if self.one_in(4) => {
                let upto = log_position(self.term, expected.next_index() + 5);
                (expected.purged, expected.entries) = (Some(upto), BTreeMap::new());
                log.purge(upto).await
            }
            19 if self.one_in(8) => {
                *expected = ExpectedGroupLog { vote: expected.vote, ..ExpectedGroupLog::default() };
                wal.drop_group(id).await
            }
            _ => Ok(()),
        };
        self.worlds.push(world);
        result.is_ok()
    }

    fn random_entries(&mut self, next: u64) -> Vec<LogEntry> {
        let count = self.rng.random_range(1..4);
        let mut entries = Vec::new();
        for index in next..next + count {
            let mut bytes = vec![0; self.rng.random_range(0..2_500)];
            self.rng.fill_bytes(&mut bytes);
            let payload = match self.rng.random_range(0..6) {
                0 => WalEntryPayload::Blank,
                1 => WalEntryPayload::Membership(bytes.into()),
                _ => WalEntryPayload::Normal(bytes.into()),
            };
            entries.push(LogEntry { position: log_position(self.term, index), payload });
        }
        entries
    }

    /// Starts a group from an older snapshot, as if the newest did not verify.
    async fn start_from_older_snapshot(&mut self, wal: &Wal) -> bool {
        let id = group_id(self.rng.random_range(0..GROUPS));
        let mut world = self.worlds.last().expect("there is one").clone();
        let expected = world.entry(id).or_default();
        let Some(purged) = expected.purged else { return true };
        let oldest = purged.min(expected.floor.unwrap_or(purged));
        let Some(snapshot) = expected.entries.get(&oldest.index).map(|e| e.position) else {
            return true;
        };
        let log = wal.group_log(id);
        assert!(log.has_no_gap_after_snapshot(Some(snapshot)), "the floor is kept: {id} {expected:?}");
        expected.purged = Some(snapshot);
        if log.reconcile_with_snapshot(Some(snapshot)).await.is_err() {
            return false;
        }
        self.worlds.push(world);
        self.check_read(wal, id, 0..u64::MAX)
    }

    /// Reads entries of a group, which must be those that were written last. Returns whether the log
    /// still runs.
    fn check_read(&self, wal: &Wal, id: GroupId, range: Range<u64>) -> bool {
        let world = self.worlds.last().expect("there is one");
        let mut expected = world.get(&id).map(ExpectedGroupLog::unpurged_entries).unwrap_or_default();
        expected.retain(|entry| range.contains(&entry.position.index));
        match wal.group_log(id).try_entries_in(range.clone()) {
            Ok(found) => {
                assert_eq!(found, expected, "{id} {range:?}");
                true
            }
            Err(error) => {
                assert!(self.is_dead(), "{id} {range:?} cannot be read: {error}");
                false
            }
        }
    }

    async fn run_until_crash(&mut self) {
        let (node, shown) = self.start();
        self.check_recovered(&shown);
        let mut alive = !self.one_in(3) || self.start_from_older_snapshot(&node.wal).await;
        if self.one_in(2) {
            self.disk.die_after(self.rng.random_range(1..80));
        }
        for _ in 0..self.rng.random_range(0..60) {
            if !alive {
                break;
            }
            if self.one_in(40) {
                self.refuse_disk_writes();
            }
            alive = self.apply_random_change(&node.wal).await;
            if self.one_in(3) {
                let us = self.rng.random_range(0..2_000);
                tokio::time::sleep(Duration::from_micros(us)).await;
            }
            if alive && self.one_in(3) {
                let id = group_id(self.rng.random_range(0..GROUPS));
                let from = self.rng.random_range(0..60);
                let range = from..from + self.rng.random_range(0..20);
                alive = self.check_read(&node.wal, id, range);
            }
        }
        if alive && self.one_in(6) {
            node.wal.close().await;
            let stopped = node.writer.await.expect("no panic").is_ok();
            if stopped {
                self.durable.store(self.worlds.len() - 1, Ordering::Relaxed);
            }
        } else {
            node.writer.abort();
            match node.writer.await {
                Ok(_) => {}
                Err(error) => assert!(error.is_cancelled(), "{error}"),
            }
        }
        self.crash(false);
    }
}

#[test]
fn wal_crashes_lose_nothing_durable_and_resurrect_nothing() {
    for seed in 0..steadfast_sim::test_rounds(80) {
        let run = std::panic::AssertUnwindSafe(|| {
            simulate(seed, async {
                let mut run = WalCrashSimulation::new(seed);
                for _ in 0..10 {
                    run.run_until_crash().await;
                }
            });
        });
        if let Err(panic) = std::panic::catch_unwind(run) {
            println!("seed {seed}");
            std::panic::resume_unwind(panic);
        }
    }
}
