//! The consistency checks of a history.
//!
//! Every reply carries its position in the shard's history: the mutation count and the log time ([`HistoryPosition`]),
//! and each mutation has a unique count. So each shard states the order in which it claims to have executed everything,
//! and no search is needed. A history passes if each key is in its shard, and the order of each shard
//!
//! 1. agrees with real time: an operation that ended before another began precedes it (invariant 5; a lost acknowledged
//!    write shows here at the latest: its count is given out again);
//! 2. gives each count to one mutation, and each mutation one count (invariants 4 and 11);
//! 3. shows each key as its last mutation left it, at every answer;
//! 4. never shows what was answered "not applied" (invariant 7);
//! 5. never resurrects a key (invariant 6), and keeps decision 5's bound on TTLs; where keys with a TTL are evicted,
//!    they may disappear early.
//!
//! A child goes on from the counts and times of its parents. So where shards were split or merged, each key has an order
//! of its own.
//!
//! A stale read takes the position that it reports, and must not precede anything answered longer ago than its reported
//! staleness.
//!
//! A write of unknown outcome may take effect at any time after it began, or never. One that was
//! read is known from then on.

use std::collections::{BTreeMap, BTreeSet};

use super::client::{LATE, SimKeyNames};
use super::history::{HistoryPosition, HistoryRecord, SimCondition, SimOutcome, SimReadFreshness, SimRequest};

// See exceptions.toml: life-of-a-key.
/// Allowed TTL error beyond decision 5's one part in twenty, in milliseconds: a tick, plus the time for exchanges and
/// leader changes.
const LIFE_SLACK_MS: u64 = 150;

/// A change that is known to have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct KnownMutation {
    key: usize,
    /// The put that it was; `None`: a deletion.
    put: Option<u64>,
}

/// What a reply shows of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ObservedKeyState {
    Nothing,
    Something,
    Revision(u64),
}

#[derive(Clone, Copy, Debug)]
struct KeyObservation<'a> {
    at: HistoryPosition,
    seen: ObservedKeyState,
    record: &'a HistoryRecord,
}

struct ShardHistoryChecker<'a> {
    records: Vec<&'a HistoryRecord>,
    timeless: &'a [(u64, u64)],
    evicts: bool,
    puts: BTreeMap<u64, &'a HistoryRecord>,
    mutations: BTreeMap<u64, KnownMutation>,
    revisions: BTreeMap<u64, u64>,
    problems: Vec<String>,
}

/// The highest count and time that had been answered, at each true time in milliseconds.
#[derive(Debug, Default)]
struct AcknowledgedWatermarks {
    highest: (u64, u64),
    by_ms: BTreeMap<u64, (u64, u64)>,
}

impl AcknowledgedWatermarks {
    fn record(&mut self, ms: u64, at: HistoryPosition) {
        let (applied, now_ms) = self.highest;
        self.highest = (applied.max(at.applied), now_ms.max(at.now_ms));
        self.by_ms.insert(ms, self.highest);
    }

    /// Returns what had been answered before this millisecond began.
    fn highest_before(&self, ms: u64) -> (u64, u64) {
        self.by_ms.range(..ms).next_back().map(|(_, &highest)| highest).unwrap_or_default()
    }
}

/// Returns everything that is wrong with a history.
///
/// `timeless` lists, by shard, the intervals of true time, in milliseconds, in which decision 5 guarantees nothing
/// about TTLs.
pub(crate) fn check_history(
    records: &[HistoryRecord],
    timeless: &BTreeMap<u32, Vec<(u64, u64)>>,
    keys: &SimKeyNames,
    evicts: bool,
) -> Vec<String> {
    let mut problems = Vec::new();
    let mut histories: BTreeMap<_, Vec<&HistoryRecord>> = BTreeMap::new();
    let is_of_child = |at: HistoryPosition| keys.shards < at.shard;
    let has_children = records.iter().filter_map(|record| record.outcome.position()).any(is_of_child);
    for record in records {
        if matches!(&record.outcome, SimOutcome::Unknown(why) if why == LATE) {
            problems.push(format!("no answer long after its deadline: {record:?}"));
        }
        let shard = keys.shard_of_key(record.key).0;
        if record.outcome.position().is_some_and(|at| at.shard != shard && !is_of_child(at)) {
            problems.push(format!("its key is in shard {shard}: {record:?}"));
        }
        histories.entry((shard, has_children.then_some(record.key))).or_default().push(record);
    }
    for ((shard, _), history) in histories {
        let timeless = timeless.iter().filter(|(of, _)| has_children || **of == shard);
        let timeless: Vec<_> = timeless.flat_map(|(_, intervals)| intervals.clone()).collect();
        problems.extend(check_shard_history(history, &timeless, evicts));
    }
    problems
}

/// Returns everything that is wrong with the history of one shard.
fn check_shard_history(records: Vec<&HistoryRecord>, timeless: &[(u64, u64)], evicts: bool) -> Vec<String> {
    let puts = records.iter().filter_map(|&record| match record.ask {
        SimRequest::Put { id, .. } => Some((id, record)),
        SimRequest::Delete { .. } | SimRequest::Read { .. } => None,
    });
    let puts = puts.collect();
    let mut checker = ShardHistoryChecker {
        records,
        timeless,
        evicts,
        puts,
        mutations: BTreeMap::new(),
        revisions: BTreeMap::new(),
        problems: Vec::new(),
    };
    checker.collect_mutations();
    checker.check_real_time();
    let keys: BTreeSet<_> = checker.records.iter().map(|record| record.key).collect();
    for key in keys {
        checker.check_key(key);
    }
    checker.problems
}

impl<'a> ShardHistoryChecker<'a> {
    fn collect_mutations(&mut self) {
        for record in self.records.clone() {
            match (&record.outcome, record.ask) {
                (SimOutcome::Stored { at, .. }, SimRequest::Put { id, .. }) => {
                    self.record_mutation(at.applied, Some(id), record);
                }
                (SimOutcome::Deleted { existed: true, at }, _) => self.record_mutation(at.applied, None, record),
                (SimOutcome::Found { id, revision, .. }, _) => {
                    self.record_mutation(*revision, Some(*id), record);
                    self.check_read_was_written(*id, record);
                }
                (
                    SimOutcome::Stored { .. }
                    | SimOutcome::Deleted { .. }
                    | SimOutcome::Refused { .. }
                    | SimOutcome::Absent { .. }
                    | SimOutcome::NotApplied(_)
                    | SimOutcome::Unknown(_),
                    _,
                ) => {}
            }
        }
    }

    fn record_mutation(&mut self, revision: u64, put: Option<u64>, record: &HistoryRecord) {
        let mutation = KnownMutation { key: record.key, put };
        let other = *self.mutations.entry(revision).or_insert(mutation);
        if other != mutation {
            self.report_violation(&format!("takes revision {revision}, which is {other:?}"), record);
        }
        if let Some(id) = put {
            let other = *self.revisions.entry(id).or_insert(revision);
            if other != revision {
                self.report_violation(&format!("shows put {id}, which took effect at {other} too"), record);
            }
        }
    }

    /// Checks that what was read had been written, and was not reported as not applied.
    fn check_read_was_written(&mut self, id: u64, record: &HistoryRecord) {
        let Some(&put) = self.puts.get(&id) else {
            return self.report_violation("shows what nobody wrote", record);
        };
        if put.key != record.key || record.end.order < put.begin.order {
            self.report_violation("shows what was not written there, or not yet", record);
        }
        if matches!(put.outcome, SimOutcome::NotApplied(_) | SimOutcome::Refused { .. }) {
            self.report_violation(&format!("shows what was not applied: {put:?}"), record);
        }
    }

    fn check_real_time(&mut self) {
        let mut events: Vec<_> = self
            .records
            .iter()
            .flat_map(|&record| [(record.begin.order, record), (record.end.order, record)])
            .collect();
        events.sort_by_key(|&(order, _)| order);
        let mut answered = AcknowledgedWatermarks::default();
        let mut floors = BTreeMap::new();
        for (order, record) in events {
            if order == record.begin.order {
                floors.insert(order, answered.highest);
                continue;
            }
            let floor = floors[&record.begin.order];
            match record.outcome.position().and_then(|at| Some((at, at.staleness_ms?))) {
                Some((at, staleness_ms)) => self.check_staleness(record, at, staleness_ms, &answered),
                None => self.check_not_behind(record, floor),
            }
            if let Some(at) = record.outcome.position() {
                answered.record(record.end.ms, at);
            }
        }
    }

    /// Checks that a stale answer is no older than it says, and than was asked for.
    fn check_staleness(
        &mut self,
        record: &HistoryRecord,
        at: HistoryPosition,
        staleness_ms: u64,
        answered: &AcknowledgedWatermarks,
    ) {
        if let SimRequest::Read { freshness: SimReadFreshness::Stale { max_ms: Some(max_ms) } } = record.ask
            && max_ms < staleness_ms
        {
            self.report_violation("is older than was asked for", record);
        }
        // A reply ages in transit, and reports that.
        let (applied, now_ms) = answered.highest_before(record.end.ms.saturating_sub(staleness_ms));
        if at.applied < applied || at.now_ms < now_ms {
            let what = format!("is older than it says: {applied}, {now_ms} had been answered");
            self.report_violation(&what, record);
        }
    }

    /// Checks an operation against the highest count and time that had been answered before it
    /// began.
    fn check_not_behind(&mut self, record: &HistoryRecord, floor: (u64, u64)) {
        let (applied, now_ms) = floor;
        let mutation = match (&record.outcome, record.ask) {
            (SimOutcome::Stored { at, .. } | SimOutcome::Deleted { existed: true, at }, _) => Some(at.applied),
            (SimOutcome::Unknown(_), SimRequest::Put { id, .. }) => self.revisions.get(&id).copied(),
            _ => None,
        };
        if mutation.is_some_and(|revision| revision <= applied) {
            self.report_violation(&format!("changed what had been answered before, at {floor:?}"), record);
        }
        let at = record.outcome.position();
        if at.is_some_and(|at| at.applied < applied || at.now_ms < now_ms) {
            self.report_violation(&format!("went back behind {floor:?}"), record);
        }
    }

    fn check_key(&mut self, key: usize) {
        let mut of_key = self.records.clone();
        of_key.retain(|record| record.key == key);
        let mut sights = Vec::new();
        for record in of_key {
            self.check_condition(record);
            sights.extend(observation_of(record));
        }
        sights.sort_by_key(|sight| (sight.at, sight.seen));
        let mut gone_at = 0;
        for sight in sights {
            let revision = self.check_observation(key, sight);
            match (sight.seen, revision) {
                (ObservedKeyState::Nothing, _) => gone_at = gone_at.max(sight.at.applied),
                (ObservedKeyState::Revision(_) | ObservedKeyState::Something, Some(revision))
                    if revision <= gone_at =>
                {
                    self.report_violation("shows what was gone before", sight.record);
                }
                (ObservedKeyState::Revision(_) | ObservedKeyState::Something, _) => {}
            }
        }
    }

    /// Checks what is seen against the key's last known mutation by then. Returns the revision
    /// that is seen, if it is certain.
    fn check_observation(&mut self, key: usize, sight: KeyObservation<'a>) -> Option<u64> {
        let until = self.mutations.range(..=sight.at.applied);
        let last = until.rev().find(|(_, mutation)| mutation.key == key);
        let last = last.map(|(&revision, &mutation)| (revision, mutation));
        let put = last.and_then(|(revision, mutation)| Some((revision, mutation.put?)));
        match (sight.seen, put) {
            (ObservedKeyState::Nothing, None) => None,
            (ObservedKeyState::Nothing, Some((_, id))) => {
                if !self.may_have_unknown_write(key, sight, can_remove) {
                    self.check_not_expired_early(id, sight);
                }
                None
            }
            (ObservedKeyState::Something, None) => {
                if !self.may_have_unknown_write(key, sight, can_store) {
                    self.report_violation("shows a key that is not there", sight.record);
                }
                None
            }
            (ObservedKeyState::Something, Some((revision, _))) => {
                (!self.may_have_unknown_write(key, sight, can_store)).then_some(revision)
            }
            (ObservedKeyState::Revision(seen), Some((revision, id))) if seen == revision => {
                self.check_not_expired_late(id, sight);
                Some(seen)
            }
            (ObservedKeyState::Revision(seen), _) => {
                let newer = last.is_none_or(|(revision, _)| revision < seen);
                if !(newer && seen <= sight.at.applied && self.may_have_unknown_write(key, sight, can_store)) {
                    self.report_violation(&format!("but the last mutation is {last:?}"), sight.record);
                }
                Some(seen)
            }
        }
    }

    /// Returns whether a write to the key with an unknown outcome may have had this effect.
    fn may_have_unknown_write(&self, key: usize, sight: KeyObservation<'_>, effect: fn(SimRequest) -> bool) -> bool {
        self.records.iter().any(|record| {
            record.key == key
                && matches!(record.outcome, SimOutcome::Unknown(_))
                && record.begin.order < sight.record.end.order
                && effect(record.ask)
        })
    }

    fn check_not_expired_early(&mut self, id: u64, sight: KeyObservation<'_>) {
        let put = self.puts[&id];
        let SimRequest::Put { ttl_ms: Some(ttl_ms), .. } = put.ask else {
            return self.report_violation(&format!("misses {put:?}"), sight.record);
        };
        let age_ms = sight.record.end.ms.saturating_sub(put.begin.ms);
        let least_ms = ttl_ms * 100 / 105;
        if age_ms + LIFE_SLACK_MS < least_ms && !self.evicts && !self.is_ttl_unguaranteed(put, sight.record) {
            let what = format!("misses after {age_ms} ms of {ttl_ms} ms {put:?}");
            self.report_violation(&what, sight.record);
        }
    }

    fn check_not_expired_late(&mut self, id: u64, sight: KeyObservation<'_>) {
        let put = self.puts[&id];
        let (SimRequest::Put { ttl_ms: Some(ttl_ms), .. }, SimOutcome::Stored { .. }) = (put.ask, &put.outcome) else {
            return;
        };
        // Only linearizable reads wait until the state has noticed that a time to live is over.
        if let SimRequest::Read { freshness: SimReadFreshness::Lease | SimReadFreshness::Stale { .. } } =
            sight.record.ask
        {
            return;
        }
        let age_ms = sight.record.begin.ms.saturating_sub(put.end.ms);
        let most_ms = ttl_ms * 100 / 95 + LIFE_SLACK_MS;
        if most_ms < age_ms && !self.is_ttl_unguaranteed(put, sight.record) {
            let what = format!("still shows after {age_ms} ms of {ttl_ms} ms {put:?}");
            self.report_violation(&what, sight.record);
        }
    }

    fn is_ttl_unguaranteed(&self, put: &HistoryRecord, seen: &HistoryRecord) -> bool {
        self.timeless.iter().any(|&(from, to)| put.begin.ms <= to && from <= seen.end.ms)
    }

    /// Checks that a condition's result agrees with the state that the reply reports.
    fn check_condition(&mut self, record: &HistoryRecord) {
        let (SimRequest::Put { condition, .. } | SimRequest::Delete { condition }) = record.ask else { return };
        let wrong = match (condition, &record.outcome) {
            (SimCondition::Always, SimOutcome::Refused { .. }) => true,
            (SimCondition::Absent, SimOutcome::Refused { current, .. }) => current.is_none(),
            (SimCondition::Present, SimOutcome::Refused { current, .. }) => current.is_some(),
            (SimCondition::Revision(it), SimOutcome::Refused { current, .. }) => *current == Some(it),
            (SimCondition::Absent, SimOutcome::Stored { created, .. }) => !created,
            (SimCondition::Present | SimCondition::Revision(_), SimOutcome::Stored { created, .. }) => *created,
            _ => false,
        };
        if wrong {
            self.report_violation("decided its condition wrongly", record);
        }
    }

    fn report_violation(&mut self, what: &str, record: &HistoryRecord) {
        self.problems.push(format!("{what}: {record:?}"));
    }
}

/// Returns what a record shows of its key, right before it if it changed the key.
fn observation_of(record: &HistoryRecord) -> Option<KeyObservation<'_>> {
    let present = match record.ask {
        SimRequest::Put { condition: SimCondition::Revision(revision), .. }
        | SimRequest::Delete { condition: SimCondition::Revision(revision) } => ObservedKeyState::Revision(revision),
        SimRequest::Put { .. } | SimRequest::Delete { .. } | SimRequest::Read { .. } => ObservedKeyState::Something,
    };
    let before = |at: HistoryPosition| HistoryPosition { applied: at.applied - 1, ..at };
    let (at, seen) = match record.outcome {
        SimOutcome::Stored { created: true, at } => (before(at), ObservedKeyState::Nothing),
        SimOutcome::Stored { created: false, at } | SimOutcome::Deleted { existed: true, at } => (before(at), present),
        SimOutcome::Refused { current: Some(revision), at } | SimOutcome::Found { revision, at, .. } => {
            (at, ObservedKeyState::Revision(revision))
        }
        SimOutcome::Refused { current: None, at }
        | SimOutcome::Deleted { existed: false, at }
        | SimOutcome::Absent { at } => (at, ObservedKeyState::Nothing),
        SimOutcome::NotApplied(_) | SimOutcome::Unknown(_) => return None,
    };
    Some(KeyObservation { at, seen, record })
}

fn can_store(ask: SimRequest) -> bool {
    matches!(ask, SimRequest::Put { .. })
}

fn can_remove(ask: SimRequest) -> bool {
    matches!(ask, SimRequest::Delete { .. } | SimRequest::Put { ttl_ms: Some(_), .. })
}
