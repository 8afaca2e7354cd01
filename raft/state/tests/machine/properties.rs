//! What holds for every log.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use steadfast_codec::types::{Key, LogTime, NodeId, Revision, Slot, SlotMapEpoch, TtlMs, Value};
use steadfast_state::entry::eviction::{EvictionPolicy, EvictionRequest};
use steadfast_state::entry::increment::{IncrementCommand, IncrementError, IncrementResult, IncrementTtlPolicy};
use steadfast_state::entry::membership::NodeAddresses;
use steadfast_state::entry::meta::{GroupCreationPhase, MetaCommand, ShardRecord};
use steadfast_state::entry::reply::{
    AbortReason, KeyCommandResult, LogCommandReply, LogCommandResult, VersionedValue, WriteResult,
};
use steadfast_state::entry::request::{Atomicity, Condition, KeyCommand, Predicate, WriteRequest};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands, codec};
use steadfast_state::keyspace::charge::KEY_OVERHEAD_BYTES_MAX;
use steadfast_state::machine::content::SnapshotStateLoader;
use steadfast_state::machine::{MemoryGrowth, ShardStateMachine};

use crate::codec::any::{
    any_condition, any_increment, any_meta_command, any_slots, any_transaction, any_value, single_command,
};
use crate::codec::{slot_ranges, test_key};

/// Few keys, so that commands collide; of three slots, so that some are owned and some not.
const KEYS: [&str; 6] = ["a", "b", "c", "{a}x", "{a}y", "{b}x"];

/// Those of one slot.
const KEYS_OF_A_SLOT: [&str; 3] = ["a", "{a}x", "{a}y"];

fn any_key() -> impl Strategy<Value = Key> {
    prop::sample::select(&KEYS).prop_map(test_key)
}

fn any_command() -> impl Strategy<Value = LogCommand> {
    let ttl = prop_oneof![2 => Just(None), 3 => (1..60_u64).prop_map(|ms| Some(TtlMs(ms)))];
    let owned = prop_oneof![4 => Just(slot_ranges(&[(0, Slot::COUNT - 1)])), 1 => any_slots()];
    prop_oneof![
        8 => (any_key(), any_value(), ttl, any_condition(0..40_u64))
            .prop_map(|(key, value, ttl, test)| single_command(KeyCommand::Put { key, value, ttl }, test)),
        4 => (any_key(), any_condition(0..40_u64))
            .prop_map(|(key, test)| single_command(KeyCommand::Delete(key), test)),
        1 => (owned, 0..9_u64)
            .prop_map(|(slots, epoch)| LogCommand::OwnSlots { slots, epoch: SlotMapEpoch(epoch) }),
        2 => any_meta_command().prop_map(LogCommand::Meta),
        5 => (any_increment(any_key(), 1..60_u64), any_condition(0..40_u64))
            .prop_map(|(increment, test)| single_command(KeyCommand::Increment(increment.into()), test)),
        5 => any_transaction(
            prop::sample::select(&KEYS_OF_A_SLOT).prop_map(test_key).boxed(),
            60,
            0..40_u64
        )
        .prop_map(LogCommand::Write),
    ]
}

/// A log whose stamps mostly go forward, and whose shard soon owns its keys.
fn any_log() -> impl Strategy<Value = Vec<TimestampedLogCommands>> {
    let entry = (-20..40_i64, 0..3_u32, vec(any_command(), 0..5));
    vec(entry, 0..60).prop_map(|entries| {
        let all = LogCommand::OwnSlots { slots: slot_ranges(&[(0, Slot::COUNT - 1)]), epoch: SlotMapEpoch(1) };
        let mut stamp = 1_000_u64;
        let mut log =
            vec![TimestampedLogCommands { stamp: LogTime(stamp), expired_max: 0, eviction: None, commands: vec![all] }];
        for (step, expired_max, commands) in entries {
            stamp = stamp.saturating_add_signed(step);
            log.push(TimestampedLogCommands { stamp: LogTime(stamp), expired_max, eviction: None, commands });
        }
        log
    })
}

/// One whose entries also evict.
fn any_evicting_log() -> impl Strategy<Value = Vec<TimestampedLogCommands>> {
    let policy = proptest::sample::select(EvictionPolicy::ALL.to_vec());
    let eviction = (policy, 0..600_u64, 0..4_u32, vec(any::<u32>(), 0..4));
    (any_log(), vec(eviction, 60)).prop_map(|(mut log, evictions)| {
        for (entry, (policy, bytes_max, keys_max, reads)) in log.iter_mut().zip(evictions) {
            entry.eviction = Some(EvictionRequest { policy, bytes_max, keys_max, reads, namespace_reads: vec![] });
        }
        log
    })
}

fn replay_log(log: &[TimestampedLogCommands]) -> ShardStateMachine {
    let mut state = ShardStateMachine::default();
    for entry in log {
        state.apply(entry);
    }
    state
}

fn snapshot_bytes(state: &ShardStateMachine) -> Vec<u8> {
    state.snapshot_chunks().flatten().collect()
}

/// A reference model of the semantics: no index, no lazy removal, no counting.
#[derive(Default)]
struct ReferenceStateModel {
    keys: BTreeMap<Key, (Value, u64, Option<u64>)>,
    now: u64,
    applied: u64,
    owned: Vec<std::ops::RangeInclusive<Slot>>,
    epoch: u64,
    version: u64,
    nodes: Vec<(NodeId, NodeAddresses)>,
    shards: Vec<ShardRecord>,
}

impl ReferenceStateModel {
    fn apply(&mut self, entry: &TimestampedLogCommands) -> Vec<LogCommandReply> {
        self.now = self.now.max(entry.stamp.0);
        let now = self.now;
        self.keys.retain(|_, (_, _, deadline)| deadline.is_none_or(|deadline| now < deadline));
        let replies = entry.commands.iter().map(|command| {
            let result = self.execute(command);
            LogCommandReply { result, applied: Revision(self.applied), log_time: LogTime(now) }
        });
        replies.collect()
    }

    fn execute(&mut self, command: &LogCommand) -> LogCommandResult {
        match command {
            LogCommand::Write(request) if !self.owns_key(first_key(request)) => {
                LogCommandResult::WrongShard { epoch: SlotMapEpoch(self.epoch) }
            }
            LogCommand::Write(request) => LogCommandResult::Write(self.apply_write(request)),
            LogCommand::OwnSlots { slots, epoch } => {
                if self.epoch < epoch.0 {
                    (self.owned, self.epoch) = (slots.clone(), epoch.0);
                }
                LogCommandResult::Owned { epoch: SlotMapEpoch(self.epoch) }
            }
            LogCommand::TwoPhase(_) => unreachable!("`cross_shard` tests these"),
            LogCommand::Meta(command) => {
                let changed = self.apply_meta_command(command);
                self.version += u64::from(changed);
                LogCommandResult::Meta { version: SlotMapEpoch(self.version), changed }
            }
        }
    }

    fn increment(&mut self, increment: &IncrementCommand) -> Result<IncrementResult, IncrementError> {
        let IncrementCommand { key, by, initial, min, max, ttl_policy } = increment;
        let before = self.keys.get(key);
        let current = match before {
            None => *initial,
            Some((value, _, _)) => {
                let text = String::from_utf8_lossy(value.as_bytes()).into_owned();
                let number = text.parse::<i64>().ok().filter(|number| number.to_string() == text);
                number.ok_or(IncrementError::NotANumber)?
            }
        };
        let sum = i128::from(current) + i128::from(*by);
        let value = i64::try_from(sum).map_err(|_too_large| IncrementError::Overflow { current })?;
        if !(min.unwrap_or(i64::MIN)..=max.unwrap_or(i64::MAX)).contains(&value) {
            return Err(IncrementError::OutOfBounds { current });
        }
        let created = before.is_none();
        let deadline = match ttl_policy {
            IncrementTtlPolicy::OnCreate(ttl) if created => Some(self.now + ttl.0),
            IncrementTtlPolicy::Renew(ttl) => Some(self.now + ttl.0),
            IncrementTtlPolicy::Keep | IncrementTtlPolicy::OnCreate(_) => before.and_then(|(_, _, deadline)| *deadline),
        };
        self.applied += 1;
        let text = crate::codec::test_value(&value.to_string());
        self.keys.insert(key.clone(), (text, self.applied, deadline));
        Ok(IncrementResult { value, created, deadline: deadline.map(LogTime) })
    }

    /// Runs each step as its own command, then gives all one revision, or rolls back.
    fn apply_write(&mut self, request: &WriteRequest) -> WriteResult {
        let succeeded = request.conditions.iter().all(|condition| self.condition_holds(condition));
        let (steps, read_bytes_max) = match &request.mode {
            Atomicity::Single if succeeded => (&request.commands[..], 0),
            Atomicity::Single => {
                let current = self.keys.get(first_key(request)).map(|(_, it, _)| Revision(*it));
                return WriteResult::ConditionFailed { current };
            }
            Atomicity::Transaction { otherwise, read_bytes_max } => {
                (if succeeded { &request.commands[..] } else { &otherwise[..] }, *read_bytes_max)
            }
            Atomicity::Batch(_) => unreachable!("scripts say what these do"),
        };
        let (keys, applied) = (self.keys.clone(), self.applied);
        let (mut results, mut found_bytes) = (vec![], 0);
        for (step, it) in steps.iter().enumerate() {
            let result = self.run_step(it, applied + 1, &mut found_bytes).and_then(|result| {
                let fits = found_bytes <= u64::from(read_bytes_max);
                if fits { Ok(result) } else { Err(AbortReason::ReadTooLarge) }
            });
            match result {
                Ok(result) => results.push(result),
                Err(reason) => {
                    (self.keys, self.applied) = (keys, applied);
                    let index = u16::try_from(step).expect("a few steps");
                    return WriteResult::Aborted { succeeded, index, reason };
                }
            }
        }
        let changed = applied < self.applied;
        self.applied = applied + u64::from(changed);
        let changed = changed && request.mode != Atomicity::Single;
        WriteResult::Executed { succeeded, changed, results: results.into() }
    }

    fn run_step(
        &mut self,
        step: &KeyCommand,
        revision: u64,
        found_bytes: &mut u64,
    ) -> Result<KeyCommandResult, AbortReason> {
        let key = step.key().expect("it is no call");
        let result = match step {
            KeyCommand::Get(_) => KeyCommandResult::Found(self.keys.get(key).map(|(value, it, deadline)| {
                *found_bytes += value.as_bytes().len() as u64;
                let deadline = deadline.map(LogTime);
                VersionedValue { value: value.clone(), revision: Revision(*it), deadline }
            })),
            KeyCommand::Put { value, ttl, .. } => {
                self.applied += 1;
                let deadline = ttl.map(|ttl| self.now + ttl.0);
                let before = self.keys.insert(key.clone(), (value.clone(), 0, deadline));
                let deadline = deadline.map(LogTime);
                KeyCommandResult::Stored { created: before.is_none(), deadline }
            }
            KeyCommand::Delete(_) => {
                let existed = self.keys.remove(key).is_some();
                self.applied += u64::from(existed);
                KeyCommandResult::Deleted { existed }
            }
            KeyCommand::Call(_) | KeyCommand::Session(_) => unreachable!("scripts say what these do"),
            KeyCommand::Increment(increment) => {
                KeyCommandResult::Incremented(self.increment(increment).map_err(AbortReason::Increment)?)
            }
        };
        if !matches!(step, KeyCommand::Get(_))
            && let Some((_, it, _)) = self.keys.get_mut(key)
        {
            *it = revision;
        }
        Ok(result)
    }

    fn apply_meta_command(&mut self, command: &MetaCommand) -> bool {
        let (nodes, shards) = (self.nodes.clone(), self.shards.clone());
        match command {
            MetaCommand::Bootstrap(first) | MetaCommand::BootstrapWithAutoShards(first) if self.version == 0 => {
                (self.nodes, self.shards) = (first.nodes.clone(), first.shards.clone());
                return true;
            }
            MetaCommand::Bootstrap(_) | MetaCommand::BootstrapWithAutoShards(_) => {}
            MetaCommand::Activate { group, epoch } => {
                for record in &mut self.shards {
                    if (record.group, record.epoch) == (*group, *epoch) {
                        record.phase = GroupCreationPhase::Active;
                    }
                }
            }
            MetaCommand::SetZone { .. }
            | MetaCommand::Joined { .. }
            | MetaCommand::MembershipChanged { .. }
            | MetaCommand::QuotaShares(_)
            | MetaCommand::AlignedSeal { .. }
            | MetaCommand::Seal(_)
            | MetaCommand::Release(_)
            | MetaCommand::SetEvictionPolicy(_)
            | MetaCommand::SetSentinelMaster(_)
            | MetaCommand::SetNodeGroups(_)
            | MetaCommand::SetNotifyFlags(_)
            | MetaCommand::ScheduleFlush(_)
            | MetaCommand::EndFlush(_)
            | MetaCommand::EndFlushIn { .. }
            | MetaCommand::Users(_)
            | MetaCommand::Libraries(_)
            | MetaCommand::Namespaces(_)
            | MetaCommand::BackupStored(_)
            | MetaCommand::JobReported(_)
            | MetaCommand::RetireJob(_)
            | MetaCommand::ReserveStops { .. }
            | MetaCommand::Restore(_)
            | MetaCommand::RaiseRevision(_)
            | MetaCommand::CompareStates
            | MetaCommand::Mark(_)
            | MetaCommand::IncrementalMark(_)
            | MetaCommand::Followed(_)
            | MetaCommand::RestoreCordon(_)
            | MetaCommand::ByRestore { .. }
            | MetaCommand::Decide { .. } => unreachable!("scripts say what these do"),
            MetaCommand::Announce { node, addresses } => {
                for (_, told) in self.nodes.iter_mut().filter(|(it, _)| it == node) {
                    *told = addresses.clone();
                }
            }
        }
        (nodes, shards) != (self.nodes.clone(), self.shards.clone())
    }

    fn owns_key(&self, key: &Key) -> bool {
        self.owned.iter().any(|range| range.contains(&Slot::for_key(key)))
    }

    fn condition_holds(&self, Condition { key, predicate }: &Condition) -> bool {
        let found = self.keys.get(key);
        match predicate {
            Predicate::Absent => found.is_none(),
            Predicate::Present => found.is_some(),
            Predicate::RevisionIs(revision) => found.is_some_and(|(_, it, _)| *it == revision.0),
            Predicate::ValueIs(value) => found.is_some_and(|(it, _, _)| it == value),
            Predicate::Unchanged { .. } => unreachable!("only batches watch keys"),
        }
    }
}

/// Returns one of a request's keys, which are all in one slot.
fn first_key(request: &WriteRequest) -> &Key {
    let tested = request.conditions.first().map(|condition| &condition.key);
    tested.or_else(|| request.all_commands().next()?.key()).expect("it has one")
}

/// Whether the model covers a command. Changes of the map's nodes are covered by scripts.
fn is_covered_by_model(command: &LogCommand) -> bool {
    !matches!(
        command,
        LogCommand::Meta(
            MetaCommand::SetZone { .. }
                | MetaCommand::Joined { .. }
                | MetaCommand::MembershipChanged { .. }
                | MetaCommand::Release(_)
                | MetaCommand::SetEvictionPolicy(_)
                | MetaCommand::SetSentinelMaster(_)
                | MetaCommand::SetNodeGroups(_)
                | MetaCommand::SetNotifyFlags(_)
                | MetaCommand::ScheduleFlush(_)
                | MetaCommand::EndFlush(_)
                | MetaCommand::Users(_)
                | MetaCommand::Libraries(_)
                | MetaCommand::Namespaces(_)
                | MetaCommand::Decide { .. }
        )
    )
}

/// Returns the keys that a command stored something under, each once.
fn keys_written(command: &LogCommand, result: &LogCommandResult) -> BTreeSet<Key> {
    let (LogCommand::Write(request), LogCommandResult::Write(WriteResult::Executed { succeeded, results, .. })) =
        (command, result)
    else {
        return BTreeSet::new();
    };
    let steps = request.all_commands().skip(if *succeeded { 0 } else { request.commands.len() });
    let writes = |step: &&KeyCommand| matches!(step, KeyCommand::Put { .. } | KeyCommand::Increment(_));
    steps.take(results.len()).filter(writes).filter_map(KeyCommand::key).cloned().collect()
}

/// Checks the state's own invariants, from nothing but what is stored.
fn check_invariants(state: &ShardStateMachine) -> Result<(), TestCaseError> {
    let mut deadlines = vec![];
    let (mut bytes, mut expiring_bytes) = (0, 0);
    for stored in state.keyspace().iter() {
        let value_bytes = stored.as_string().expect("a value").value_bytes().len();
        let counted = (stored.key().len() + value_bytes) as u64 + KEY_OVERHEAD_BYTES_MAX;
        bytes += counted;
        expiring_bytes += if stored.deadline().is_some() { counted } else { 0 };
        deadlines.extend(stored.deadline().map(|_| stored));
        prop_assert!(stored.revision() <= state.revision());
    }
    deadlines.sort_by_key(|stored| (stored.deadline(), stored.key()));
    prop_assert_eq!((state.bytes(), state.evictable_bytes(EvictionPolicy::VolatileLru)), (bytes, expiring_bytes));
    prop_assert!(state.keyspace().iter_by_deadline().eq(deadlines));
    Ok(())
}

proptest! {
    // Each case is a whole log.
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 4, ..Default::default() })]

    /// A replica rebuilt from a snapshot taken anywhere, plus the rest of the log, equals one that
    /// applied the whole log: invariant 3 of the design.
    #[test]
    fn snapshot_plus_log_tail_equals_full_replay(
        log in prop_oneof![any_log(), any_evicting_log()],
        cut in any::<Index>(),
        piece in 1..200_usize,
    ) {
        let (head, tail) = log.split_at(cut.index(log.len() + 1));
        let mut loader = SnapshotStateLoader::default();
        for bytes in snapshot_bytes(&replay_log(head)).chunks(piece) {
            loader.feed(bytes).expect("the stream is whole");
        }
        let mut rebuilt = loader.finish().expect("the stream is whole");
        prop_assert_eq!(&rebuilt, &replay_log(head));
        let replies: Vec<_> = tail.iter().map(|entry| rebuilt.apply(entry)).collect();

        let mut whole = replay_log(head);
        let expected: Vec<_> = tail.iter().map(|entry| whole.apply(entry)).collect();
        prop_assert_eq!(&replies, &expected);
        prop_assert_eq!(&rebuilt, &whole);
        prop_assert_eq!(snapshot_bytes(&rebuilt), snapshot_bytes(&whole));
        prop_assert_eq!(rebuilt.content_hash(), whole.content_hash());
    }

    #[test]
    fn state_matches_the_reference_model(mut log in any_log()) {
        log.iter_mut().for_each(|entry| entry.commands.retain(is_covered_by_model));
        let (mut state, mut plain) = (ShardStateMachine::default(), ReferenceStateModel::default());
        for entry in &log {
            prop_assert_eq!(state.apply(entry).replies, plain.apply(entry));
            let nodes = state.cluster_map().nodes().iter();
            prop_assert!(nodes.map(|(node, it)| (*node, it.addresses.clone())).eq(plain.nodes.clone()));
            prop_assert!(state.cluster_map().shards().values().eq(&plain.shards));
            for key in KEYS.map(test_key) {
                let found = state.get(&key);
                prop_assert_eq!(found.is_ok(), plain.owns_key(&key));
                let Ok(found) = found else { continue };
                let found = found.map(|stored| {
                    let value = stored.as_string().expect("a value").value();
                    (value, stored.revision().0, stored.deadline().map(|at| at.0))
                });
                prop_assert_eq!(found.as_ref(), plain.keys.get(&key));
            }
        }
    }

    #[test]
    fn deadline_index_and_byte_count_match_the_keys(log in prop_oneof![any_log(), any_evicting_log()]) {
        let mut state = ShardStateMachine::default();
        for entry in &log {
            state.apply(entry);
            check_invariants(&state)?;
        }
    }

    /// The growth checked against the memory limit is what a command then adds, except for a few
    /// digits of an existing number.
    #[test]
    fn estimated_memory_growth_of_a_write_matches_the_actual(log in any_log()) {
        let mut state = ShardStateMachine::default();
        for entry in &log {
            state.apply(&TimestampedLogCommands { commands: vec![], ..entry.clone() });
            for command in &entry.commands {
                let (MemoryGrowth { bytes: growth, key_bytes, .. }, before) =
                    (state.measure_growth_by_dry_run(command, u64::MAX), state.bytes());
                prop_assert!(growth <= ShardStateMachine::growth_max(command));
                prop_assert!(key_bytes <= state.largest_value_bound_after(command));
                let commands = vec![command.clone()];
                state.apply(&TimestampedLogCommands { stamp: entry.stamp, expired_max: 0, eviction: None, commands });
                let grown = state.bytes().saturating_sub(before);
                let single = command.as_write_request().filter(|it| it.mode == Atomicity::Single);
                let counts = single.is_some_and(|it| matches!(it.commands[0], KeyCommand::Increment(_)));
                let digits = if counts { 19 } else { 0 };
                prop_assert!((growth..=growth + digits).contains(&grown), "{growth}, not {grown}");
            }
        }
    }

    /// Invariants 6 and 11 of the design: time and revisions only grow, and an expired key does
    /// not return.
    #[test]
    fn time_and_revisions_only_grow(log in any_log()) {
        let mut state = ShardStateMachine::default();
        let mut newest = BTreeMap::new();
        for entry in &log {
            let before = state.clone();
            let replies = state.apply(entry).replies;
            prop_assert!(before.now() <= state.now());
            prop_assert!(before.revision() <= state.revision());
            prop_assert!(replies.is_sorted_by_key(|reply| (reply.applied, reply.log_time)));

            let mut written = vec![];
            for (command, reply) in entry.commands.iter().zip(&replies) {
                for key in keys_written(command, &reply.result) {
                    let last = newest.insert(key.clone(), reply.applied).unwrap_or_default();
                    prop_assert!(last < reply.applied, "revision {} after {last}", reply.applied);
                    written.push(key);
                }
            }
            for key in KEYS.map(test_key) {
                if before.keyspace().get(&key).is_none() && !written.contains(&key) {
                    prop_assert!(state.keyspace().get(&key).is_none(), "{key:?} returned");
                }
            }
        }
    }

    #[test]
    fn cloned_state_machine_is_unaffected_by_later_writes(log in prop_oneof![any_log(), any_evicting_log()], cut in any::<Index>()) {
        let (head, tail) = log.split_at(cut.index(log.len() + 1));
        let mut state = replay_log(head);
        let view = state.clone();
        let before = snapshot_bytes(&view);
        for entry in tail {
            state.apply(entry);
        }
        prop_assert_eq!(snapshot_bytes(&view), before);
    }

    #[test]
    fn batching_commands_into_entries_changes_no_result(log in any_log()) {
        let (mut together, mut apart) = (ShardStateMachine::default(), ShardStateMachine::default());
        for entry in &log {
            let replies = together.apply(entry).replies;
            apart.apply(&TimestampedLogCommands { commands: vec![], ..entry.clone() });
            let single = entry.commands.iter().flat_map(|command| {
                let commands = vec![command.clone()];
                apart.apply(&TimestampedLogCommands { stamp: entry.stamp, expired_max: 0, eviction: None, commands }).replies
            });
            prop_assert_eq!(replies, single.collect::<Vec<_>>());
            prop_assert_eq!(&together, &apart);
        }
    }

    /// What the state keeps pins no buffer that an entry came in.
    #[test]
    fn state_retains_no_entry_buffers(log in any_log()) {
        let mut state = ShardStateMachine::default();
        for entry in &log {
            let bytes = codec::encode_entry(entry);
            state.apply(&codec::decode_entry(&bytes).expect("it was just encoded"));
            prop_assert!(bytes.is_unique());
        }
    }
}
