//! The content stream: its bytes, its chunks, and what is refused.

use bytes::Bytes;
use steadfast_codec::SlotSet;
use steadfast_codec::limits::{CHUNK_BYTES, VALUE_BYTES_MAX};
use steadfast_codec::types::{
    BootNumber, ClusterId, GroupId, LogTime, MembershipOperationId, NodeId, ReleaseVersion, ReplicaId, Revision,
    ShardId, SlotMapEpoch, TtlMs, Value,
};
use steadfast_codec::{DecodeError, Encode};
use steadfast_state::commands::CommandSpec;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::eviction::{EvictionPolicy, EvictionRequest};
use steadfast_state::entry::jobs::{Job, JobKind, JobReport};
use steadfast_state::entry::membership::{MembershipOperationStep, MembershipRequest, NodeAddresses};
use steadfast_state::entry::meta::{
    GroupCreationPhase, InitialClusterMap, MetaCommand, RecordedNotifyFlags, SentinelMaster, ShardRecord,
    StopReservation,
};
use steadfast_state::entry::node_groups::{NodeGroup, NodeGroups};
use steadfast_state::entry::request::{BatchExecutionContext, KeyCommand, WriteRequest};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::keyspace::access_stats::{EvictionAccessStats, key_hash};
use steadfast_state::keyspace::sketch::PAGE_BYTES;
use steadfast_state::machine::ShardStateMachine;
use steadfast_state::machine::content::{SnapshotStateLoader, StateLoadError};

use crate::codec::{slot_ranges, test_key, test_value, unhex};

fn log_entry(stamp: u64, commands: Vec<LogCommand>) -> TimestampedLogCommands {
    TimestampedLogCommands { stamp: LogTime(stamp), expired_max: 0, eviction: None, commands }
}

fn own_slots_command(ranges: &[(u16, u16)]) -> LogCommand {
    LogCommand::OwnSlots { slots: slot_ranges(ranges), epoch: SlotMapEpoch(3) }
}

fn put_command(name: &str, value: Value, ttl: Option<u64>) -> LogCommand {
    LogCommand::Write(KeyCommand::Put { key: test_key(name), value, ttl: ttl.map(TtlMs) }.into())
}

fn snapshot_bytes(state: &ShardStateMachine) -> Vec<u8> {
    state.snapshot_chunks().flatten().collect()
}

fn load_state(bytes: &[u8]) -> Result<ShardStateMachine, StateLoadError> {
    let mut loader = SnapshotStateLoader::default();
    loader.feed(bytes)?;
    loader.finish()
}

/// Two keys, one of them expired and not yet removed.
fn small_state() -> ShardStateMachine {
    let mut state = ShardStateMachine::default();
    state.apply(&log_entry(
        16,
        vec![
            own_slots_command(&[(0, 16383)]),
            put_command("b", test_value("2"), Some(1)),
            put_command("ab", test_value(""), None),
            put_command("ab", test_value("xyz"), None),
        ],
    ));
    state.apply(&log_entry(32, vec![]));
    state
}

// These bytes are on users' disks. If they change, add a version; never edit them.
const SMALL_NUMBERS: &str = "0000000000000020 0000000000000003 0000000000000003 0001 0000 3fff";
const NO_MAP: &str = "0000000000000000 00000000000000000000000000000000 0000 0000";
/// The fields added for membership changes.
const NO_CHANGES: &str = "00000000 00 0000 0000";
const SMALL_AB: &str = "0000000000000003 00 0002 6162 00000003 78797a";
const SMALL_B: &str = "0000000000000001 01 0000000000000011 0001 62 00000001 32";

/// The golden stream with other parts.
fn small_snapshot_with(keys: &str, parts: &[&str]) -> Bytes {
    unhex(&format!("03 {SMALL_NUMBERS} {NO_MAP} {NO_CHANGES} {keys} {}", parts.concat()))
}

fn state_with_cluster_map() -> ShardStateMachine {
    let group = GroupId::first_attempt(ShardId(0));
    let addresses = NodeAddresses { peer: "a".into(), http: "b".into() };
    let replicas = vec![ReplicaId::new(NodeId(1), 1)];
    let phase = GroupCreationPhase::Creating;
    let shards = vec![ShardRecord { group, phase, replicas, slots: vec![], epoch: SlotMapEpoch(1) }];
    let nodes = vec![(NodeId(1), addresses)];
    let first = MetaCommand::Bootstrap(InitialClusterMap { cluster: ClusterId(7), nodes, shards });
    let active = MetaCommand::Activate { group, epoch: SlotMapEpoch(1) };
    let mut state = ShardStateMachine::default();
    state.apply(&log_entry(16, vec![LogCommand::Meta(first), LogCommand::Meta(active)]));
    state
}

#[test]
fn automatic_shards_of_the_first_map_match_golden_bytes_and_outlast_a_snapshot() {
    let first = InitialClusterMap { cluster: ClusterId(7), nodes: vec![], shards: vec![] };
    let command = MetaCommand::BootstrapWithAutoShards(first);
    assert_eq!(command.to_bytes(), unhex("21 00000000000000000000000000000007 0000 0000"));
    let mut state = ShardStateMachine::default();
    state.apply(&log_entry(16, vec![LogCommand::Meta(command.clone())]));
    assert!(load_state(&snapshot_bytes(&state)).expect("it is valid").cluster_map().has_auto_shards());
    assert_eq!(state_with_cluster_map().cluster_map().preview(&command), None, "a cluster keeps its first map");
}

#[test]
fn snapshot_v1_is_still_read() {
    let keys = "0000000000000002";
    let golden = unhex(&format!("01 {SMALL_NUMBERS} {keys} {SMALL_AB} {SMALL_B}"));
    assert_eq!(load_state(&golden), Ok(small_state()));
}

#[test]
fn snapshot_v2_is_still_read() {
    let keys = "0000000000000002";
    let golden = unhex(&format!("02 {SMALL_NUMBERS} {NO_MAP} {keys} {SMALL_AB} {SMALL_B}"));
    assert_eq!(load_state(&golden), Ok(small_state()));
    let golden = unhex(
        "02 0000000000000010 0000000000000000 0000000000000000 0000
         0000000000000002 00000000000000000000000000000007
         0001 00000001 00000001 0001 61 0001 62
         0001 0000000000000001 01 0000000000000001 0001 0000000100000001 0000
         0000000000000000",
    );
    assert_eq!(load_state(&golden), Ok(state_with_cluster_map()));
}

#[test]
fn snapshot_v3_matches_golden_bytes() {
    let golden = small_snapshot_with("0000000000000002", &[SMALL_AB, SMALL_B]);
    assert_eq!(snapshot_bytes(&small_state()), golden);
    assert_eq!(load_state(&golden), Ok(small_state()));
    assert_eq!(small_state().content_hash(), 0xa486_0c24_5499_8c96_a061_7d95_6909_b5d0);
}

#[test]
fn snapshot_v3_with_a_cluster_map_matches_golden_bytes() {
    let mut state = state_with_cluster_map();
    let decide = |at: u64, decision: MembershipOperationStep| {
        let (at, decision) = (SlotMapEpoch(at), Box::new(decision));
        log_entry(17, vec![LogCommand::Meta(MetaCommand::Decide { at, decision })])
    };
    let addresses = NodeAddresses { peer: "c".into(), http: String::new() };
    let request = MembershipRequest::Add { addresses, zone: "z".into() };
    state.apply(&decide(2, MembershipOperationStep::Begin { request, requested_by: "me".into(), history_max: 4 }));
    state.apply(&log_entry(17, vec![LogCommand::Meta(MetaCommand::Joined { node: NodeId(2) })]));
    let nodes = vec![NodeId(2), NodeId(1)];
    state.apply(&decide(4, MembershipOperationStep::Place { shard: ShardId(0), nodes }));
    let operation = MembershipOperationId(3);
    state.apply(&decide(5, MembershipOperationStep::End { operation, failed: Some("no".into()) }));
    let golden = unhex(
        "03 0000000000000011 0000000000000000 0000000000000000 0000
         0000000000000006 00000000000000000000000000000007
         0002 00000001 00000001 0001 61 0001 62 00000002 00000001 0001 63 0000
         0001 0000000000000001 01 0000000000000001 0001 0000000100000001 0000
         00000002 00 01 00000000 0000 01 00000000 0001 7a
         0001 00000000 0000000000000005 00 0002 0000000200000001 0000000100000001
         0001 0000000000000003 00000002 0002 6d65 0000000000000011 00000000
         01 0000000000000011 01 0002 6e6f 01 0001 63 0000 0001 7a
         0000000000000000",
    );
    assert_eq!(snapshot_bytes(&state), golden);
    assert_eq!(load_state(&golden), Ok(state));
}

fn state_with_each_type() -> ShardStateMachine {
    state_after(&["HSET h f v", "RPUSH l a bc", "SADD s m", "ZADD z 1.5 m"])
}

fn state_after(commands: &[&str]) -> ShardStateMachine {
    let call = |command: &&str| {
        let mut words = command.split(' ').map(|arg| Bytes::copy_from_slice(arg.as_bytes()));
        let name = words.next().expect("a name");
        let (operation, _) = CommandSpec::by_name(&name).expect("it is listed");
        RedisCall::new(operation, words.collect())
    };
    let calls: Vec<_> = commands.iter().map(call).collect();
    let run = LogCommand::Write(WriteRequest::batch(
        Vec::new(),
        calls,
        BatchExecutionContext { output_bytes_max: 99, ..Default::default() },
    ));
    let mut state = ShardStateMachine::default();
    state.apply(&log_entry(16, vec![own_slots_command(&[(0, 16383)]), run]));
    state
}

/// Version 4, with a map of no cluster. These bytes will be on users' disks.
fn v4_snapshot_with(keys: &str, parts: &[&str]) -> Bytes {
    let numbers = "0000000000000010 0000000000000004 0000000000000003 0001 0000 3fff";
    let release = "0000 0001";
    unhex(&format!("04 {numbers} {NO_MAP} {NO_CHANGES} {release} {keys} {}", parts.concat()))
}

const HASH: &str = "0000000000000001 00 0001 68 01 0000000000000001 00000001 66 00000001 76";

#[test]
fn snapshot_v4_has_collections() {
    let list = "0000000000000002 00 0001 6c 02 0000000000000002 00000001 61 00000002 6263";
    let set = "0000000000000003 00 0001 73 03 0000000000000001 00000001 6d";
    let zset = "0000000000000004 00 0001 7a 04 0000000000000001 3ff8000000000000 00000001 6d";
    let golden = v4_snapshot_with("0000000000000004", &[HASH, list, set, zset]);
    assert_eq!(snapshot_bytes(&state_with_each_type()), golden);
    assert_eq!(load_state(&golden), Ok(state_with_each_type()));
}

/// Fields without expiry are written as before: see [`HASH`].
#[test]
fn snapshot_has_hash_field_deadlines() {
    let state = state_after(&["HSET h f 1", "HSET h f 2", "HSET h f v", "HPEXPIREAT h 48 FIELDS 1 f"]);
    let head = "0000000000000004 00 0001 68 81 0000000000000001";
    let (end, field) = ("01 0000000000000030", "00000001 66 00000001 76");
    let golden = v4_snapshot_with("0000000000000001", &[head, end, field]);
    assert_eq!(snapshot_bytes(&state), golden);
    assert_eq!(load_state(&golden), Ok(state));
    let far = "01 0000400000000000";
    let error = DecodeError::OutOfBounds { what: "end of a field" };
    assert_load_error(&v4_snapshot_with("0000000000000001", &[head, far, field]), error.into());
    let unknown = DecodeError::UnknownTag { what: "type of a value", tag: 0x83 };
    let set = "0000000000000004 00 0001 68 83 0000000000000001";
    assert_load_error(&v4_snapshot_with("0000000000000001", &[set, end, field]), unknown.into());
}

/// They came later, and are known by their type.
#[test]
fn snapshot_v4_has_streams() {
    let state = state_after(&["XADD s 1-2 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >"]);
    let (one, two, id) = ("0000000000000001", "0000000000000002", "0000000000000001 0000000000000002");
    let (zero, now) = ("0000000000000000", "0000000000000010");
    let records = [
        format!("00000031 00 {id} {zero} {zero} {one} {two}"),
        format!("00000023 01 01 67 {one} {id} {one}"),
        format!("0000001b 02 {one} 01 63 {two} {now}"),
        format!("00000031 03 {one} {id} {two} {now} {one}"),
        format!("00000019 04 {two} {id}"),
        format!("00000015 05 {id} 01 66 01 76"),
    ];
    let stored = format!("0000000000000003 00 0001 73 05 0000000000000006 {}", records.concat());
    let numbers = format!("{now} 0000000000000003 0000000000000003 0001 0000 3fff");
    let golden = unhex(&format!("04 {numbers} {NO_MAP} {NO_CHANGES} 0000 0001 {one} {stored}"));
    assert_eq!(snapshot_bytes(&state), golden);
    assert_eq!(load_state(&golden), Ok(state));
    let cut = golden.len() - 1;
    let broken = [&golden[..cut - 2], &[9, b'v', b'v']].concat();
    assert_eq!(load_state(&broken), Err(StateLoadError::OutOfOrder));
}

#[test]
fn snapshot_v5_has_access_stats() {
    let mut state = small_state();
    let reads = vec![key_hash(b"ab")];
    let policy = EvictionPolicy::AllKeysLfu;
    let eviction = Some(EvictionRequest { policy, bytes_max: u64::MAX, keys_max: 0, reads, namespace_reads: vec![] });
    state.apply(&TimestampedLogCommands { eviction, ..log_entry(1, vec![]) });
    let (release, policy, keys) = ("0000 0001", "00", "0000000000000002");
    let uses = "00000000 0000000000000001 00000001";
    let ab = "0000000000000003 00 0002 6162 00 00000003 78797a";
    let b = "0000000000000001 01 0000000000000011 0001 62 00 00000001 32";
    let map = [SMALL_NUMBERS, NO_MAP, NO_CHANGES, release, policy].concat();
    let mut page = [0; PAGE_BYTES];
    (page[2_478], page[2_712]) = (1, 1);
    let parts = unhex(&format!("05 {map} {keys} {uses} {ab} {b}"));
    let golden = [&parts[..], &page[..]].concat();
    assert!(snapshot_bytes(&state) == golden, "it is too long to print");
    assert_eq!(load_state(&golden), Ok(state));
    assert_eq!(load_state(&golden[..golden.len() - 1]), Err(DecodeError::Truncated.into()));
}

#[test]
fn snapshot_v7_has_s3_fifo_queues() {
    let (mut keyspace, mut uses) = (small_state().keyspace().clone(), EvictionAccessStats::default());
    uses.ghosts.add_page([3; PAGE_BYTES]);
    uses.small_queue.push(b"ab");
    keyspace.set_access_stats(uses);
    let state = small_state().with_keyspace(keyspace);
    let counts = "00000000 0000000000000000 00000000";
    let (ghosts, queued) = ("00000000 0000000000000000 00000001", "0000000000000001");
    let ab = "0000000000000003 00 0002 6162 00 00000003 78797a";
    let b = "0000000000000001 01 0000000000000011 0001 62 00 00000001 32";
    let page = "03".repeat(PAGE_BYTES);
    let golden = unhex(&format!("{counts} {ghosts} {queued} {ab} {b} {page} 0002 6162"));
    let stream = snapshot_bytes(&state);
    assert!(stream[0] == 7 && stream.ends_with(&golden), "it is too long to print");
    assert_eq!(load_state(&stream), Ok(state));
    assert_eq!(load_state(&stream[..stream.len() - 4]), Err(DecodeError::Truncated.into()));
}

#[test]
fn snapshot_loader_refuses_malformed_collections() {
    let one = "0000000000000001";
    let key = "0000000000000001 00 0001 68";
    let refused = |parts: &[&str], error: StateLoadError| {
        assert_load_error(&v4_snapshot_with(one, parts), error);
    };
    let (a, b) = ("00000001 61", "00000001 62");
    // Members lie in the order of their hashes: b, then a.
    assert!(load_state(&v4_snapshot_with(one, &[key, "03 0000000000000002", b, a])).is_ok());
    refused(&[key, "03 0000000000000002", a, b], StateLoadError::OutOfOrder);
    refused(&[key, "03 0000000000000002", a, a], StateLoadError::OutOfOrder);
    let empty = DecodeError::OutOfBounds { what: "collection" };
    refused(&[key, "03 0000000000000000"], empty.into());
    let unknown = DecodeError::UnknownTag { what: "type of a value", tag: 9 };
    refused(&[key, "09 0000000000000001", a], unknown.into());
    let score = DecodeError::OutOfBounds { what: "score" };
    refused(&[key, "04 0000000000000001 7ff8000000000000", a], score.into());
}

#[test]
fn an_empty_state_has_a_snapshot() {
    let zero = "0000000000000000";
    let golden = unhex(&format!("03 {zero} {zero} {zero} 0000 {NO_MAP} {NO_CHANGES} {zero}"));
    assert_eq!(snapshot_bytes(&ShardStateMachine::default()), golden);
    assert_eq!(load_state(&golden), Ok(ShardStateMachine::default()));
}

#[track_caller]
fn assert_load_error(bytes: &[u8], error: StateLoadError) {
    assert_eq!(load_state(bytes), Err(error));
}

#[test]
fn malformed_snapshots_are_refused() {
    let two = "0000000000000002";
    let version = DecodeError::UnknownVersion { what: "a snapshot", found: 13, known: 12 };
    assert_load_error(&[13], version.into());
    assert_load_error(&small_snapshot_with(two, &[SMALL_B, SMALL_AB]), StateLoadError::OutOfOrder);
    assert_load_error(&small_snapshot_with(two, &[SMALL_B, SMALL_B]), StateLoadError::OutOfOrder);
    let few = small_snapshot_with("0000000000000003", &[SMALL_AB, SMALL_B]);
    assert_load_error(&few, DecodeError::Truncated.into());
    let many = small_snapshot_with("0000000000000001", &[SMALL_AB, SMALL_B]);
    assert_load_error(&many, DecodeError::TrailingBytes { bytes: unhex(SMALL_B).len() }.into());
    let future = "0000000000000004 00 0001 62 00000000";
    let (found, applied) = (Revision(4), Revision(3));
    assert_load_error(&small_snapshot_with(two, &[future]), StateLoadError::FutureRevision { found, applied });
    let long = "0000000000000001 00 0001 62 10000001";
    let value = DecodeError::TooLarge { what: "value", found: 0x1000_0001, max: 0x1000_0000 };
    assert_load_error(&small_snapshot_with(two, &[long]), value.into());
}

#[test]
fn snapshot_loader_detects_every_truncation() {
    for state in [small_state(), state_with_cluster_map(), state_with_each_type()] {
        let bytes = snapshot_bytes(&state);
        for len in 0..bytes.len() {
            assert_load_error(&bytes[..len], DecodeError::Truncated.into());
        }
    }
}

/// Values longer than a chunk, and many keys.
fn large_state() -> ShardStateMachine {
    let mut state = ShardStateMachine::default();
    state.apply(&log_entry(1, vec![own_slots_command(&[(0, 16383)])]));
    for n in 0..3_000_usize {
        let len = match n {
            7 | 1_500 => VALUE_BYTES_MAX,
            _ => n % 100,
        };
        let value = Value::try_from(Bytes::from(vec![b'v'; len])).expect("within bounds");
        state.apply(&log_entry(1, vec![put_command(&format!("key-{n}"), value, Some(1 + n as u64))]));
    }
    state
}

#[test]
fn all_snapshot_chunks_but_the_last_are_full() {
    let state = large_state();
    let chunks: Vec<Bytes> = state.snapshot_chunks().collect();
    let (last, full) = chunks.split_last().expect("there is a header at least");
    assert!(full.iter().all(|chunk| chunk.len() == CHUNK_BYTES));
    assert!((1..=CHUNK_BYTES).contains(&last.len()));
    assert!(2 * VALUE_BYTES_MAX / CHUNK_BYTES < full.len());
}

#[test]
fn large_states_load_from_chunks_of_any_size() {
    let state = large_state();
    for size in [1_000, CHUNK_BYTES, 3 << 20] {
        let mut loader = SnapshotStateLoader::default();
        for piece in snapshot_bytes(&state).chunks(size) {
            loader.feed(piece).expect("the stream is whole");
        }
        assert_eq!(loader.finish(), Ok(state.clone()), "in pieces of {size} bytes");
    }
}

#[test]
fn sentinel_master_changes_only_by_epoch_and_outlasts_a_snapshot() {
    let master = |epoch, node| SentinelMaster { epoch, node: NodeId(node) };
    assert_eq!(MetaCommand::SetSentinelMaster(master(1, 2)).to_bytes(), unhex("11 0000000000000001 00000002"));
    let changes = [master(1, 2), master(2, 3), master(2, 1), master(4, 1)].map(MetaCommand::SetSentinelMaster);
    let commands = [MetaCommand::Release(ReleaseVersion::V0_4)].into_iter().chain(changes).map(LogCommand::Meta);
    let (mut state, mut loader) = (ShardStateMachine::default(), SnapshotStateLoader::default());
    let commands = commands.collect();
    state.apply(&TimestampedLogCommands { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
    state.snapshot_chunks().for_each(|chunk| loader.feed(&chunk).expect("it is valid"));
    assert_eq!(loader.finish().expect("it is whole").cluster_map().sentinel_master(), Some(master(2, 3)));
}

/// These bytes are on users' disks.
#[test]
fn node_groups_change_only_by_version_and_are_in_snapshots_but_not_in_backups() {
    let groups = |version, master| {
        let groups = vec![NodeGroup { nodes: vec![NodeId(master), NodeId(1)], slots: SlotSet::all() }];
        NodeGroups { version, regroupings: 1, is_matched: true, redirecting: vec![NodeId(1)], groups }
    };
    let encoded = MetaCommand::SetNodeGroups(groups(1, 2).into()).to_bytes();
    assert_eq!(
        encoded,
        unhex("1c 0000000000000001 0000000000000001 01 0001 00000001 0001 0002 00000002 00000001 0001 0000 3fff")
    );
    let changes =
        [groups(1, 2), groups(2, 3), groups(2, 4), groups(4, 4)].map(|it| MetaCommand::SetNodeGroups(it.into()));
    let commands =
        [MetaCommand::Release(ReleaseVersion::V0_6)].into_iter().chain(changes).map(LogCommand::Meta).collect();
    let mut state = ShardStateMachine::default();
    state.apply(&TimestampedLogCommands { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
    for (reader, version, expected) in
        [(ReleaseVersion::V0_6, 11, Some(groups(2, 3).into())), (ReleaseVersion::V0_5, 10, None)]
    {
        let (chunks, mut loader) = (Vec::from_iter(state.chunks_for_release(reader)), SnapshotStateLoader::default());
        chunks.iter().for_each(|chunk| loader.feed(chunk).expect("it is valid"));
        assert_eq!((chunks[0][0], loader.finish().unwrap().cluster_map().node_groups()), (version, expected.as_ref()));
    }
}

#[test]
fn shares_for_pinned_keys_are_in_snapshots_but_not_in_backups() {
    use steadfast_state::entry::eviction::EvictionPolicy::AllKeysLru;
    use steadfast_state::entry::namespace::{NamespaceConfig, NamespaceTable};

    let (mut table, name) = (NamespaceTable::default(), "n".into());
    table.set(NamespaceConfig { name, quota_bytes: Some(8), policy: Some(AllKeysLru), ..Default::default() }).unwrap();
    table.version = 1;
    let shares = table.with_pinned_shares();
    let commands = vec![LogCommand::Meta(MetaCommand::Namespaces(shares.clone().into()))];
    let mut state = ShardStateMachine::default();
    state.apply(&TimestampedLogCommands { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
    for (reader, expected) in [(ReleaseVersion::V0_6, shares), (ReleaseVersion::V0_5, table)] {
        let mut loader = SnapshotStateLoader::default();
        state.chunks_for_release(reader).for_each(|chunk| loader.feed(&chunk).expect("it is valid"));
        assert_eq!(**loader.finish().unwrap().cluster_map().namespaces(), expected);
    }
}

/// These bytes are on users' disks.
#[test]
fn the_latest_notification_setting_is_in_snapshots() {
    let flags = |version, letters: &str| RecordedNotifyFlags { version, letters: letters.to_owned() };
    assert_eq!(MetaCommand::SetNotifyFlags(flags(2, "xE")).to_bytes(), unhex("1d 0000000000000002 0002 7845"));
    let changes = [flags(2, "xE"), flags(1, "AK")].map(MetaCommand::SetNotifyFlags);
    let commands =
        [MetaCommand::Release(ReleaseVersion::V0_6)].into_iter().chain(changes).map(LogCommand::Meta).collect();
    let (mut state, mut loader) = (ShardStateMachine::default(), SnapshotStateLoader::default());
    state.apply(&TimestampedLogCommands { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
    state.snapshot_chunks().for_each(|chunk| loader.feed(&chunk).expect("it is valid"));
    assert_eq!(loader.finish().unwrap().cluster_map().notify_flags(), &flags(2, "xE"));
}

/// These bytes are on users' disks.
#[test]
fn jobs_are_in_snapshots_until_they_are_retired() {
    let report = |kind, at_ms| {
        let job = Job { kind, place: "/b".to_owned(), keep_ms: Some(7), is_archived: true };
        MetaCommand::JobReported(JobReport { job, taken_at: LogTime(at_ms), protects_until: LogTime(at_ms - 1) })
    };
    let expected = "1e 02 0002 2f62 01 0000000000000007 01 0000000000000009 0000000000000008";
    assert_eq!(report(JobKind::Stream, 9).to_bytes(), unhex(expected));
    assert_eq!(MetaCommand::RetireJob(3).to_bytes(), unhex("1f 0000000000000003"));
    let release = MetaCommand::Release(ReleaseVersion::V0_6);
    let commands = [release, report(JobKind::Stream, 9), report(JobKind::Standby, 99), MetaCommand::RetireJob(3)];
    let (mut state, mut loader) = (ShardStateMachine::default(), SnapshotStateLoader::default());
    let commands = commands.map(LogCommand::Meta).into();
    state.apply(&TimestampedLogCommands { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
    state.snapshot_chunks().for_each(|chunk| loader.feed(&chunk).expect("it is valid"));
    let loaded = loader.finish().unwrap();
    let expected =
        "0001 0000000000000002 02 0002 2f62 01 0000000000000007 01 0000000000000008 0001 0000000000000009 0000";
    assert_eq!(loaded.cluster_map().jobs().to_bytes(), unhex(expected));
    assert_eq!(loaded.cluster_map().last_backup_at(), Some(LogTime(8)), "a standby is no backup");
}

#[test]
fn stops_are_reserved_only_in_the_map_that_was_judged_and_are_in_snapshots() {
    let stop = |node| StopReservation { node: NodeId(node), boot: BootNumber(5), at: LogTime(9) };
    let reserve = |node| MetaCommand::ReserveStops { at: SlotMapEpoch(1), stops: vec![stop(node)] };
    assert_eq!(reserve(2).to_bytes(), unhex("22 0000000000000001 0001 00000002 0000000000000005 0000000000000009"));
    let (mut state, mut loader) = (ShardStateMachine::default(), SnapshotStateLoader::default());
    let commands = [MetaCommand::Release(ReleaseVersion::V0_7), reserve(2), reserve(3)].map(LogCommand::Meta).into();
    state.apply(&TimestampedLogCommands { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
    state.snapshot_chunks().for_each(|chunk| loader.feed(&chunk).expect("it is valid"));
    assert_eq!(loader.finish().unwrap().cluster_map().stops(), [stop(2)]);
}
