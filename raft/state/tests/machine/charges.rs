//! What keys count against `memory_max`, before and after the upgrade to release 0.6.

use steadfast_codec::types::{LogTime, ReleaseVersion};
use steadfast_state::entry::request::{BatchExecutionContext, WriteRequest};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::machine::ShardStateMachine;

use crate::eviction::{initial_state, snapshot_round_trip};
use crate::operations::call_for_key;

pub(super) fn batch_of(release: ReleaseVersion, commands: &[&str]) -> LogCommand {
    let options =
        BatchExecutionContext { release, output_bytes_max: 1 << 20, visits_max: 1 << 20, ..Default::default() };
    LogCommand::Write(WriteRequest::batch(Vec::new(), commands.iter().map(|it| call_for_key(it, "_")), options))
}

pub(super) fn apply(state: &mut ShardStateMachine, command: LogCommand) {
    state.apply(&TimestampedLogCommands { stamp: LogTime(9), expired_max: 0, eviction: None, commands: vec![command] });
}

#[test]
fn an_upgrade_charges_stored_keys_what_they_take_and_never_more() {
    let cases: [(&[&str], [u64; 2]); 3] = [
        (&["SET key value"], [104, 64]),
        (&["SET key value EX 60"], [104, 104]),
        (&["HSET key name value", "EXPIRE key 60"], [285, 113]),
    ];
    for (commands, [earlier_bytes, bytes]) in cases {
        let mut state = initial_state();
        apply(&mut state, batch_of(ReleaseVersion::V0_5, commands));
        assert_eq!([state.bytes(), snapshot_round_trip(&state).bytes()], [earlier_bytes; 2], "{commands:?}");
        apply(&mut state, batch_of(ReleaseVersion::V0_6, &["GET key"]));
        assert_eq!([state.bytes(), snapshot_round_trip(&state).bytes()], [bytes; 2], "{commands:?}");
    }
}

#[test]
fn the_growth_by_a_deadline_is_told_apart() {
    let mut state = initial_state();
    apply(&mut state, batch_of(ReleaseVersion::V0_6, &["SET key value"]));
    let growth = state.measure_growth_by_dry_run(&batch_of(ReleaseVersion::V0_6, &["EXPIRE key 60"]), u64::MAX);
    assert_eq!((growth.bytes, growth.deadline_bytes), (40, 40));
}
