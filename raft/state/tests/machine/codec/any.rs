//! Strategies for arbitrary commands, entries and replies, for property tests here and in the state.

use proptest::collection::{btree_map, btree_set};

use super::*;

/// Any key, most of them short.
pub(crate) fn any_key() -> impl Strategy<Value = Key> {
    let bytes = prop_oneof![9 => vec(any::<u8>(), 1..8), 1 => vec(any::<u8>(), 1..=1024)];
    bytes.prop_map(|bytes| Key::try_from(Bytes::from(bytes)).expect("within bounds"))
}

/// Any value, most of them short.
pub(crate) fn any_value() -> impl Strategy<Value = Value> {
    let bytes = prop_oneof![9 => vec(any::<u8>(), 0..8), 1 => vec(any::<u8>(), 0..5000)];
    bytes.prop_map(|bytes| Value::try_from(Bytes::from(bytes)).expect("within bounds"))
}

/// Any condition; the revisions come from `revisions`.
pub(crate) fn any_condition(revisions: impl Strategy<Value = u64>) -> impl Strategy<Value = Option<Predicate>> {
    prop_oneof![
        6 => Just(None),
        1 => Just(Some(Predicate::Absent)),
        1 => Just(Some(Predicate::Present)),
        2 => revisions.prop_map(|revision| Some(Predicate::RevisionIs(Revision(revision)))),
    ]
}

/// Any increment of one of these keys, with times to live from these. Sums meet bounds and the ends
/// of their range often.
pub(crate) fn any_increment(
    keys: impl Strategy<Value = Key>,
    ttls: impl Strategy<Value = u64> + Clone,
) -> impl Strategy<Value = IncrementCommand> {
    let number = || prop_oneof![4 => -5..6_i64, 1 => any::<i64>(), 1 => Just(i64::MAX)];
    let bound = || proptest::option::weighted(0.3, number());
    let ttl_policy = prop_oneof![
        3 => Just(IncrementTtlPolicy::Keep),
        2 => ttls.clone().prop_map(|ms| IncrementTtlPolicy::OnCreate(TtlMs(ms))),
        2 => ttls.prop_map(|ms| IncrementTtlPolicy::Renew(TtlMs(ms))),
    ];
    (keys, number(), number(), bound(), bound(), ttl_policy).prop_map(|(key, by, initial, min, max, ttl_policy)| {
        IncrementCommand { key, by, initial, min, max, ttl_policy }
    })
}

/// Any transaction over these keys, which are of one slot.
pub(crate) fn any_transaction(
    keys: BoxedStrategy<Key>,
    ttl_ms_max: u64,
    revisions: impl Strategy<Value = u64>,
) -> impl Strategy<Value = WriteRequest> {
    let ttls = 1..=ttl_ms_max;
    let test = prop_oneof![
        1 => Just(Predicate::Absent),
        3 => Just(Predicate::Present),
        1 => revisions.prop_map(|revision| Predicate::RevisionIs(Revision(revision))),
        1 => any_value().prop_map(Predicate::ValueIs),
    ];
    let check = (keys.clone(), test).prop_map(|(key, predicate)| Condition { key, predicate });
    let ttl = proptest::option::of(ttls.clone().prop_map(TtlMs));
    let value = prop_oneof![any_value(), (-9..9_i64).prop_map(|it| test_value(&it.to_string()))];
    let step = prop_oneof![
        3 => keys.clone().prop_map(KeyCommand::Get),
        3 => (keys.clone(), value, ttl).prop_map(|(key, value, ttl)| KeyCommand::Put { key, value, ttl }),
        2 => keys.clone().prop_map(KeyCommand::Delete),
        2 => any_increment(keys.clone(), ttls).prop_map(|it| KeyCommand::Increment(it.into())),
    ];
    let step = step.boxed();
    let some = keys.prop_map(|key| Condition { key, predicate: Predicate::Present });
    let found_bytes_max = prop_oneof![Just(u32::MAX), 0..20_u32];
    (vec(check, 0..3), vec(step.clone(), 0..5), vec(step, 0..5), found_bytes_max, some).prop_map(
        |(mut checks, then, otherwise, found_bytes_max, some)| {
            if checks.is_empty() && then.is_empty() && otherwise.is_empty() {
                checks.push(some);
            }
            WriteRequest::transaction(checks, then, otherwise, found_bytes_max)
        },
    )
}

/// Any ranges of slots in canonical form.
pub(crate) fn any_slots() -> impl Strategy<Value = Vec<RangeInclusive<Slot>>> {
    // Ascending numbers, taken in pairs; a gap of two between ranges.
    btree_set(0..Slot::COUNT / 2, 0..12).prop_map(|numbers| {
        let numbers: Vec<u16> = numbers.into_iter().map(|number| 2 * number).collect();
        slot_ranges(&numbers.as_chunks().0.iter().map(|&[first, last]| (first, last)).collect::<Vec<_>>())
    })
}

pub(super) fn any_text() -> impl Strategy<Value = String> {
    "[a-z0-9.:/-]{0,20}"
}

pub(super) fn any_addresses() -> impl Strategy<Value = NodeAddresses> {
    (any_text(), any_text()).prop_map(|(peer, http)| NodeAddresses { peer, http })
}

pub(super) fn any_shard_record() -> impl Strategy<Value = ShardRecord> {
    let phase = prop_oneof![Just(GroupCreationPhase::Creating), Just(GroupCreationPhase::Active)];
    let replicas = vec(any::<u64>().prop_map(ReplicaId), 0..5);
    (any::<u64>(), phase, replicas, any_slots(), any::<u64>()).prop_map(|(group, phase, replicas, slots, epoch)| {
        ShardRecord { group: GroupId::from_bits(group), phase, replicas, slots, epoch: SlotMapEpoch(epoch) }
    })
}

/// Any change of the map. Ids are few, so that changes collide.
pub(crate) fn any_meta_command() -> impl Strategy<Value = MetaCommand> {
    let node = || (0..5_u32).prop_map(NodeId);
    let shard = || (0..3_u32).prop_map(ShardId);
    prop_oneof![
        3 => any_fixed_meta_command(),
        1 => (node(), any_text()).prop_map(|(node, zone)| MetaCommand::SetZone { node, zone }),
        1 => node().prop_map(|node| MetaCommand::Joined { node }),
        1 => any_policy().prop_map(MetaCommand::SetEvictionPolicy),
        1 => (shard(), 0..9_u64, any::<bool>())
            .prop_map(|(shard, number, completed)| MetaCommand::MembershipChanged { shard, number, completed }),
        4 => (0..9_u64, any_decision()).prop_map(|(at, decision)| MetaCommand::Decide {
            at: SlotMapEpoch(at),
            decision: Box::new(decision)
        }),
    ]
}

pub(super) fn any_decision() -> impl Strategy<Value = MembershipOperationStep> {
    let node = || (0..5_u32).prop_map(NodeId);
    let shard = || (0..3_u32).prop_map(ShardId);
    prop_oneof![
        (any_membership_request(), any_text(), any::<u16>()).prop_map(|(request, requested_by, history_max)| {
            MembershipOperationStep::Begin { request, requested_by, history_max }
        }),
        (shard(), vec(node(), 0..4)).prop_map(|(shard, nodes)| MembershipOperationStep::Place { shard, nodes }),
        shard().prop_map(|shard| MembershipOperationStep::RollBack { shard }),
        node().prop_map(|node| MembershipOperationStep::RemoveNode { node }),
        (0..9_u64, proptest::option::of(any_text())).prop_map(|(operation, failed)| {
            MembershipOperationStep::End { operation: MembershipOperationId(operation), failed }
        }),
    ]
}

pub(super) fn any_membership_request() -> impl Strategy<Value = MembershipRequest> {
    let node = || (0..5_u32).prop_map(NodeId);
    prop_oneof![
        (any_addresses(), any_text()).prop_map(|(addresses, zone)| MembershipRequest::Add { addresses, zone }),
        (node(), any_addresses(), any_text()).prop_map(|(node, addresses, zone)| MembershipRequest::Replace {
            node,
            addresses,
            zone
        }),
        node().prop_map(|node| MembershipRequest::Remove { node }),
        node().prop_map(|node| MembershipRequest::Drain { node }),
        node().prop_map(|node| MembershipRequest::Undrain { node }),
        Just(MembershipRequest::Pause),
        Just(MembershipRequest::Resume),
    ]
}

/// Any change of the map except membership changes.
pub(crate) fn any_fixed_meta_command() -> impl Strategy<Value = MetaCommand> {
    let group = || (0..4_u64, 1..3_u64).prop_map(|(shard, attempt)| shard << 32 | attempt);
    let nodes = btree_map((0..5_u32).prop_map(NodeId), any_addresses(), 0..5);
    let shards = vec((group(), any_shard_record()), 0..4).prop_map(|records| {
        let grouped = |(group, record)| ShardRecord { group: GroupId::from_bits(group), ..record };
        let mut records: Vec<ShardRecord> = records.into_iter().map(grouped).collect();
        records.sort_by_key(|record| record.group.shard);
        records.dedup_by_key(|record| record.group.shard);
        records
    });
    prop_oneof![
        (any::<u128>(), nodes, shards).prop_map(|(cluster, nodes, shards)| {
            let (cluster, nodes) = (ClusterId(cluster), nodes.into_iter().collect());
            MetaCommand::Bootstrap(InitialClusterMap { cluster, nodes, shards })
        }),
        (group(), 0..3_u64).prop_map(|(group, epoch)| MetaCommand::Activate {
            group: GroupId::from_bits(group),
            epoch: SlotMapEpoch(epoch)
        }),
        ((0..5_u32).prop_map(NodeId), any_addresses())
            .prop_map(|(node, addresses)| MetaCommand::Announce { node, addresses }),
    ]
}

/// Returns a single command with its condition.
pub(crate) fn single_command(command: KeyCommand, predicate: Option<Predicate>) -> LogCommand {
    LogCommand::Write(WriteRequest::single(command, predicate))
}

pub(super) fn any_command() -> impl Strategy<Value = LogCommand> {
    let ttl = proptest::option::of((1..=limits::TTL_MS_MAX).prop_map(TtlMs));
    prop_oneof![
        (any_key(), any_value(), ttl, any_condition(any::<u64>()))
            .prop_map(|(key, value, ttl, test)| single_command(KeyCommand::Put { key, value, ttl }, test)),
        (any_key(), any_condition(any::<u64>())).prop_map(|(key, test)| single_command(KeyCommand::Delete(key), test)),
        (any_slots(), any::<u64>())
            .prop_map(|(slots, epoch)| LogCommand::OwnSlots { slots, epoch: SlotMapEpoch(epoch) }),
        any_meta_command().prop_map(LogCommand::Meta),
        (any_increment(any_key(), 1..=limits::TTL_MS_MAX), any_condition(any::<u64>()))
            .prop_map(|(increment, test)| single_command(KeyCommand::Increment(increment.into()), test)),
        any_transaction(
            "[a-z]{0,3}".prop_map(|name| test_key(&format!("{{t}}{name}"))).boxed(),
            limits::TTL_MS_MAX,
            any::<u64>()
        )
        .prop_map(LogCommand::Write),
    ]
}

pub(super) fn any_step_result() -> impl Strategy<Value = KeyCommandResult> {
    let deadline = || any::<Option<u64>>().prop_map(|deadline| deadline.map(LogTime));
    let got = (any_value(), any::<u64>(), deadline());
    let got = got.prop_map(|(value, revision, deadline)| {
        let revision = Revision(revision);
        KeyCommandResult::Found(Some(VersionedValue { value, revision, deadline }))
    });
    prop_oneof![
        Just(KeyCommandResult::Found(None)),
        got,
        (any::<bool>(), deadline()).prop_map(|(created, deadline)| KeyCommandResult::Stored { created, deadline }),
        any::<bool>().prop_map(|existed| KeyCommandResult::Deleted { existed }),
        any_increment_outcome().prop_map(KeyCommandResult::Incremented),
    ]
}

pub(super) fn any_increment_error() -> impl Strategy<Value = IncrementError> {
    prop_oneof![
        Just(IncrementError::NotANumber),
        any::<i64>().prop_map(|current| IncrementError::OutOfBounds { current }),
        any::<i64>().prop_map(|current| IncrementError::Overflow { current }),
    ]
}

pub(super) fn any_increment_outcome() -> impl Strategy<Value = IncrementResult> {
    (any::<i64>(), any::<bool>(), any::<Option<u64>>()).prop_map(|(value, created, deadline)| IncrementResult {
        value,
        created,
        deadline: deadline.map(LogTime),
    })
}

fn any_policy() -> impl Strategy<Value = EvictionPolicy> {
    proptest::sample::select(EvictionPolicy::ALL.to_vec())
}

pub(super) fn any_entry() -> impl Strategy<Value = TimestampedLogCommands> {
    let eviction = (any_policy(), any::<u64>(), any::<u32>(), vec(any::<u32>(), 0..4), vec(any::<(u8, u32)>(), 0..3));
    let eviction = eviction.prop_map(|(policy, bytes_max, keys_max, reads, namespace_reads)| EvictionRequest {
        policy,
        bytes_max,
        keys_max,
        reads,
        namespace_reads,
    });
    let eviction = proptest::option::of(eviction);
    (any::<u64>(), any::<u32>(), eviction, vec(any_command(), 0..6)).prop_map(
        |(stamp, expired_max, eviction, commands)| TimestampedLogCommands {
            stamp: LogTime(stamp),
            expired_max,
            eviction,
            commands,
        },
    )
}

/// Any result of a single command or a transaction, with its mode.
pub(super) fn any_write_result() -> impl Strategy<Value = (WriteResult, Atomicity)> {
    let deadline = || proptest::option::of((NOW.0 + 1..=u64::MAX).prop_map(LogTime));
    let ran = prop_oneof![
        (any::<bool>(), deadline()).prop_map(|(created, deadline)| KeyCommandResult::Stored { created, deadline }),
        any::<bool>().prop_map(|existed| KeyCommandResult::Deleted { existed }),
        (any_increment_outcome(), deadline())
            .prop_map(|(sum, deadline)| KeyCommandResult::Incremented(IncrementResult { deadline, ..sum })),
    ];
    let single = prop_oneof![
        3 => ran.prop_map(|result| WriteResult::executed([result])),
        1 => any::<Option<u64>>()
            .prop_map(|current| WriteResult::ConditionFailed { current: current.map(Revision) }),
        1 => any_increment_error().prop_map(failed_increment_result),
    ];
    let transacted = prop_oneof![
        (any::<bool>(), any::<bool>(), vec(any_step_result(), 0..4)).prop_map(|(succeeded, changed, results)| {
            WriteResult::Executed { succeeded, changed, results: results.into() }
        }),
        (any::<bool>(), any::<u16>(), proptest::option::of(any_increment_error())).prop_map(
            |(succeeded, index, error)| {
                let reason = error.map_or(AbortReason::ReadTooLarge, AbortReason::Increment);
                WriteResult::Aborted { succeeded, index, reason }
            }
        ),
    ];
    prop_oneof![(single, Just(Atomicity::Single)), (transacted, Just(transaction_mode()))]
}
