//! Which keys memcached's `flush_all` deletes.

use steadfast_codec::types::{LogTime, ReleaseVersion, Slot};
use steadfast_state::entry::LogCommand;
use steadfast_state::machine::ShardStateMachine;

use crate::cross_shard::{apply, commands, shard_owning};
use crate::operations::snapshot_round_trip;
use crate::reshards::{derive, seal};

const ALL_SLOTS: (u16, u16) = (0, Slot::COUNT - 1);

fn run(state: &mut ShardStateMachine, release: ReleaseVersion, text: &str) {
    let mut request = commands(text);
    request.batch_options_mut().expect("it is a batch").release = release;
    apply(state, LogTime(2), LogCommand::Write(request));
}

/// Returns the keys that a flush leaves, which gives events for up to `events_max` keys.
fn survivors(state: &ShardStateMachine, events_max: u32) -> String {
    let mut state = snapshot_round_trip(state);
    run(&mut state, ReleaseVersion::LATEST, &format!("DELPREFIX  {events_max} ALL ITEMS"));
    Vec::from_iter(state.keyspace().iter().map(|it| it.key().escape_ascii().to_string())).join(" ")
}

#[test]
fn a_flush_deletes_what_memcached_has_stored_and_nothing_else() {
    let mut state = shard_owning(ALL_SLOTS);
    let of_memcached = "MC.SET plain 1|MC.SET flagged 1 FLAGS 7|MC.INCR counted CREATE|MC.APPEND long x CREATE|\
        MC.SET grown 1|APPEND grown 2|MC.SET moved 1|RENAME moved renamed|MISSLEASE leased 9000";
    run(&mut state, ReleaseVersion::LATEST, of_memcached);
    assert_eq!(survivors(&state, 1), "");
    let of_others = "RPUSH jobs 1|SET lock 1|MC.INCR lock|MC.APPEND lock 1|MC.DEL lock STALE|MC.SET taken 1|SET taken 2|\
        RATELIMIT rate 5 1 9000";
    run(&mut state, ReleaseVersion::LATEST, of_others);
    for events_max in [1, 100] {
        assert_eq!(survivors(&state, events_max), "jobs lock rate taken");
    }
}

#[test]
fn strings_from_before_the_marks_count_as_items_also_after_a_merge() {
    // Of these keys, `b` and `c` lie in the lower half of the slots.
    let [mut lower, mut upper] = [(0, 8_191), (8_192, Slot::COUNT - 1)].map(shard_owning);
    run(&mut lower, ReleaseVersion::V0_6, "SET b old");
    run(&mut lower, ReleaseVersion::V0_7, "SET c new");
    for text in ["SET a 1", "MC.SET d 1", "RPUSH e job", "SET a 2"] {
        run(&mut upper, ReleaseVersion::V0_6, text);
    }
    assert_eq!([&lower, &upper].map(|it| survivors(it, 100)), ["c", "e"]);
    [&mut lower, &mut upper].into_iter().for_each(seal);
    let mut merged = derive(ALL_SLOTS, &[lower, upper]);
    run(&mut merged, ReleaseVersion::V0_7, "MC.APPEND d 1|SET a new");
    assert_eq!(survivors(&merged, 100), "a c e");
}

/// These bytes are on users' disks.
#[test]
fn a_snapshot_has_the_marks_and_a_backup_has_them_as_claims() {
    let mut state = shard_owning(ALL_SLOTS);
    run(&mut state, ReleaseVersion::V0_6, "SET a 1");
    run(&mut state, ReleaseVersion::V0_7, "DEL a|MC.SET k v");
    let bytes = |reader| Vec::from_iter(state.chunks_for_release(reader).flatten());
    let (snapshot, backup) = (bytes(ReleaseVersion::V0_7), bytes(ReleaseVersion::V0_4));
    assert!(snapshot[0] == 12 && snapshot.ends_with(b"\x40\0\0\x01v"), "{snapshot:x?}");
    let counts = crate::codec::unhex("0000000000000000 0001 0000000000000001 0001 0000 3fff");
    assert!(snapshot.windows(counts.len()).any(|it| it == &counts[..]), "{snapshot:x?}");
    assert!(backup[0] == 10 && backup.ends_with(b"\x80\0\0\x01\0\0\0\0\0\x01v"), "{backup:x?}");
}
