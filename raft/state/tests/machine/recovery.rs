//! What backups, restores and recoveries log and store.

use bytes::Bytes;
use steadfast_codec::limits::RequestLimits;
use steadfast_codec::types::{Key, LogTime, ReleaseVersion, Revision, Slot};
use steadfast_codec::{Decode, Encode};
use steadfast_state::commands::following::SortKeyRange;
use steadfast_state::commands::following::patch::calls_that_store;
use steadfast_state::commands::validate_call_within;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::meta::{CordonHolder, Mark, MetaCommand, RestoreCordon, RestoreRecord};
use steadfast_state::entry::modifiers::RequestModifiers;
use steadfast_state::entry::request::{KeyCommand, WriteRequest};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::machine::ShardStateMachine;
use steadfast_state::machine::content::SnapshotStateLoader;
use steadfast_state::machine::recovery::revision_floor;
use steadfast_state::values::collection::KeyContent;

use super::codec::unhex;

/// These bytes are on users' disks.
#[test]
fn commands_of_backups_match_golden_bytes_and_outlast_a_snapshot() {
    let (mut state, record) = (ShardStateMachine::default(), RestoreRecord { backup: 7, is_complete: true });
    let cordon = RestoreCordon { number: 2, holder: Some(CordonHolder::Restore(3)) };
    let held_by = |holder| MetaCommand::RestoreCordon(RestoreCordon { holder: Some(holder), ..cordon });
    for (command, hex) in [
        (MetaCommand::BackupStored(LogTime(9)), "0d 0000000000000009"),
        (MetaCommand::BackupStored(LogTime(8)), "0d 0000000000000008"),
        (MetaCommand::Restore(record), "0e 0000000000000007 01"),
        (MetaCommand::RaiseRevision(Revision(5)), "0f 0000000000000005"),
        (MetaCommand::RaiseRevision(Revision(4)), "0f 0000000000000004"),
        (MetaCommand::CompareStates, "10"),
        (MetaCommand::IncrementalMark(Mark { id: 2, previous: Some(1) }), "19 0000000000000002 01 0000000000000001"),
        (MetaCommand::RestoreCordon(cordon), "14 0000000000000002 01 0000000000000003"),
        (held_by(CordonHolder::UnnamedRestore), "14 0000000000000002 01 0000000000000000"),
        (held_by(CordonHolder::Replicator), "14 0000000000000002 01 0000000000000002"),
        (held_by(CordonHolder::Abandonment), "14 0000000000000002 01 ffffffffffffffff"),
        (MetaCommand::ByRestore { attempt: 2, command: MetaCommand::CompareStates.into() }, "15 0000000000000002 10"),
    ] {
        assert_eq!((command.to_bytes(), MetaCommand::from_bytes(unhex(hex))), (unhex(hex), Ok(command.clone())));
        let commands = vec![LogCommand::Meta(command)];
        state.apply(&TimestampedLogCommands { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
    }
    let mut loader = SnapshotStateLoader::default();
    state.snapshot_chunks().for_each(|chunk| loader.feed(&chunk).expect("it is valid"));
    let loaded = loader.finish().expect("it is whole");
    let map = loaded.cluster_map();
    assert_eq!((loaded.revision(), map.last_backup_at(), map.restore()), (Revision(5), Some(LogTime(9)), Some(record)));
    assert_eq!(map.restore_cordon(), cordon);
    assert!(MetaCommand::from_bytes(unhex("15 0000000000000002 15 0000000000000002 10")).is_err());
}

#[test]
fn write_of_a_restore_matches_golden_bytes() {
    let modifiers = RequestModifiers { restore_attempt: Some(2), ..RequestModifiers::default() }.boxed();
    let delete = KeyCommand::Delete(Key::try_from(Bytes::from("k")).expect("it is short"));
    let (write, hex) = (
        LogCommand::Write(WriteRequest { modifiers, ..delete.into() }),
        "14 0000000000000002 0000000000 02 00 0001 6b",
    );
    assert_eq!((write.to_bytes(), LogCommand::from_bytes(unhex(hex))), (unhex(hex), Ok(write)));
}

#[test]
fn calls_that_load_keys_keep_their_numbers_and_arguments() {
    let [key, staging] = ["k", "s"].map(|name| Key::try_from(Bytes::from(name)).expect("it is short"));
    let mut patches = Vec::new();
    let value = KeyContent::Value(Bytes::from("v").try_into().expect("it is short"));
    calls_that_store(&key, &value, None, &mut |patch| patches.push(patch));
    let slot = Slot::new(0).expect("it is the first");
    let range = SortKeyRange { from: "a".into(), to: Some("b".into()), spared: None };
    let mut joined = Vec::new();
    (0..2).for_each(|_| patches[0].join_to(&mut joined));
    for (call, operation, args) in [
        (joined.remove(0), 0xfec, "6b 00 01 00000001 76 6b 00 01 00000001 76"),
        (patches[0].clone().if_absent(), 0xfe5, "6b 00 01 00000001 76"),
        (patches[0].clone().staged_under(&staging), 0xfe6, "73 00 01 00000001 76"),
        (RedisCall::name_staged(&staging, &key, Some(LogTime(9)), true), 0xfe7, "6b 73 01 0000000000000009 01"),
        (RedisCall::clear_range(&[slot..=slot], &range), 0xfe8, "0001 0000 0000 00000001 61 01 00000001 62 00"),
        (RedisCall::forget_clients(slot), 0xfe9, "33353630"),
    ] {
        assert_eq!((call.operation, Bytes::from(call.args.concat())), (operation, unhex(args)));
        assert!(validate_call_within(&call, ReleaseVersion::PREVIOUS, RequestLimits::LOWEST).is_ok());
    }
    for (call, operation, args) in [
        (RedisCall::revisions_of_key(&key), 0xfed, "6b"),
        (RedisCall::get_note(slot, 7), 0xfee, "33353630 0000000000000000 0000000000000007"),
        (RedisCall::set_note(slot, "v".into()), 0xfef, "33353630 76"),
    ] {
        assert_eq!((call.operation, Bytes::from(call.args.concat())), (operation, unhex(args)));
    }
}

#[test]
fn second_restore_of_one_backup_begins_above_all_revisions_of_the_first() {
    let (backup, now_ms, day_ms) = (Revision(12), 1_800_000_000_000, 24 * 3_600_000);
    let [first, second] = [now_ms, now_ms + day_ms].map(|ms| revision_floor(backup, LogTime(ms)).0);
    assert!(first + 1_000 * day_ms < second && second < 1 << 53);
}

/// These bytes are on users' disks.
#[test]
fn scheduled_flush_matches_golden_bytes_and_lasts_until_it_ends_or_a_restore_begins() {
    let (mut state, record) = (ShardStateMachine::default(), RestoreRecord { backup: 7, is_complete: false });
    for (command, hex, scheduled) in [
        (MetaCommand::Release(ReleaseVersion::V0_4), None, None),
        (MetaCommand::ScheduleFlush(LogTime(9)), Some("12 0000000000000009"), Some(9)),
        (MetaCommand::ScheduleFlush(LogTime(8)), None, Some(8)),
        (MetaCommand::EndFlush(LogTime(9)), Some("13 0000000000000009"), Some(8)),
        (MetaCommand::EndFlush(LogTime(8)), None, None),
        (MetaCommand::ScheduleFlush(LogTime(7)), None, Some(7)),
        (MetaCommand::RestoreCordon(RestoreCordon { number: 1, holder: Some(CordonHolder::Restore(1)) }), None, None),
        (MetaCommand::RestoreCordon(RestoreCordon { number: 2, holder: None }), None, Some(7)),
        (MetaCommand::Restore(RestoreRecord { backup: 0, is_complete: true }), None, Some(7)),
        (MetaCommand::Restore(record), None, None),
    ] {
        assert!(hex.is_none_or(|hex| command.to_bytes() == unhex(hex)), "{command:?}");
        let commands = vec![LogCommand::Meta(command)];
        state.apply(&TimestampedLogCommands { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
        let mut loader = SnapshotStateLoader::default();
        state.snapshot_chunks().for_each(|chunk| loader.feed(&chunk).expect("it is valid"));
        assert_eq!(loader.finish().expect("it is whole").cluster_map().scheduled_flush(), scheduled.map(LogTime));
    }
}

/// These bytes are on users' disks.
#[test]
fn flushed_slots_match_golden_bytes_and_last_as_long_as_their_flush() {
    let part = |time, first, last| {
        let [first, last] = [first, last].map(|number| Slot::new(number).unwrap());
        MetaCommand::EndFlushIn { time: LogTime(time), slots: std::iter::once(first..=last).collect() }
    };
    assert_eq!(part(9, 1, 2).to_bytes(), unhex("20 0000000000000009 0001 0001 0002"));
    let mut state = ShardStateMachine::default();
    for (command, scheduled, flushed_count) in [
        (MetaCommand::Release(ReleaseVersion::V0_6), None, 0),
        (MetaCommand::ScheduleFlush(LogTime(9)), Some(9), 0),
        (part(9, 1, 2), Some(9), 2),
        (MetaCommand::ScheduleFlush(LogTime(8)), Some(8), 0),
        (part(9, 1, 2), Some(8), 0),
        (part(8, 0, 9), Some(8), 10),
        (part(8, 10, 16_383), None, 0),
    ] {
        let commands = vec![LogCommand::Meta(command)];
        state.apply(&TimestampedLogCommands { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
        let mut loader = SnapshotStateLoader::default();
        state.snapshot_chunks().for_each(|chunk| loader.feed(&chunk).expect("it is valid"));
        let loaded = loader.finish().expect("it is whole");
        assert_eq!(loaded.cluster_map().scheduled_flush(), scheduled.map(LogTime));
        assert_eq!(loaded.cluster_map().flushed_slots().count(), flushed_count);
    }
}
