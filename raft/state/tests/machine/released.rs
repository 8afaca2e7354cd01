//! Entries that a release wrote replay with that release's results, or replicas would split during an upgrade.
//!
//! `released/VERSION.log` holds calls of every operation, as that release applied them:
//!
//! ```text
//!   record   length u32 | entry | digest u64 of its replies, its events and the state after it
//! ```
//!
//! At a release, list it in [`RELEASED`]. Before the state machine changes again,
//! `STEADFAST_TEST_RECORD=1 cargo test --workspace --test machine released` then adds its file. None is ever changed.

use std::fs;
use std::path::PathBuf;

use bytes::{Bytes, BytesMut};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{LogTime, ReleaseVersion, Revision};
use steadfast_codec::{ByteSink, ByteSource, Decode, Encode, limits};
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::request::{Atomicity, BatchExecutionContext, Condition, Predicate, WriteRequest};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands, codec};
use steadfast_state::machine::{ApplyOutcome, ShardStateMachine};
use xxhash_rust::xxh3::xxh3_64;

use super::codec::{encode_legacy_reply, test_key, unhex};
use super::operations::{FILLS, call_for_key, random_calls, run_call, state_filled_by};

/// Every release that logs operations.
const RELEASED: [ReleaseVersion; 5] =
    [ReleaseVersion::V0_2, ReleaseVersion::V0_3, ReleaseVersion::V0_4, ReleaseVersion::V0_5, ReleaseVersion::V0_6];

fn fixture_path(release: ReleaseVersion) -> PathBuf {
    format!("{}/tests/released/{release}.log", env!("CARGO_MANIFEST_DIR")).into()
}

fn result_digest(applied: &ApplyOutcome, state: &ShardStateMachine) -> u64 {
    let mut out = BytesMut::new();
    let mode = Atomicity::Batch(BatchExecutionContext::default());
    out.put_len16(applied.replies.len());
    applied.replies.iter().for_each(|reply| out.put_raw(&encode_legacy_reply(reply, &mode)));
    for event in &applied.changes.events {
        (&event.key, event.revision).put(&mut out);
        out.put_raw(event.operation.as_bytes());
    }
    out.put_raw(&state.content_hash().to_be_bytes());
    xxh3_64(&out)
}

/// Returns a batch that gives a call's keys a type that suits it, makes the call, and writes once more.
fn batch_around_call(
    call: RedisCall,
    release: ReleaseVersion,
    states: &[ShardStateMachine],
    random: &mut StdRng,
) -> WriteRequest {
    let suits = |at: &usize| !run_call(&states[*at], &call).1.starts_with("WRONGTYPE");
    let suitable: Vec<_> = (1..FILLS.len()).filter(suits).collect();
    let commands = suitable.choose(random).map_or(&[][..], |at| FILLS[*at]);
    let mut calls = Vec::new();
    for key in call.keys() {
        let key = str::from_utf8(key).expect("the keys are letters");
        calls.extend(["DEL _"].iter().chain(commands).map(|command| call_for_key(command, key)));
    }
    calls.extend([call, call_for_key("INCR _", "last")]);
    // Some run into the limits of their batch.
    let (output_bytes_max, visits_max) = if random.random_ratio(1, 5) { (70, 1) } else { (4 << 20, 1_000) };
    let seed = random.random();
    let options = BatchExecutionContext { release, output_bytes_max, visits_max, seed, ..Default::default() };
    WriteRequest::batch(Vec::new(), calls, options)
}

fn record_fixture(release: ReleaseVersion) {
    let (mut random, states) = (StdRng::seed_from_u64(1), FILLS.map(state_filled_by));
    let (mut state, mut log) = (state_filled_by(&[]), BytesMut::new());
    let logged = random_calls(&mut random, "").into_iter().filter(|call| call.as_script().is_none());
    for (call, step) in logged.step_by(2).zip(0..) {
        let commands = vec![LogCommand::Write(batch_around_call(call, release, &states, &mut random))];
        let stamp = LogTime(1_800_000_000_000 + 700 * step);
        let entry = TimestampedLogCommands { stamp, expired_max: 2, eviction: None, commands };
        (codec::encode_entry(&entry), result_digest(&state.apply(&entry), &state)).put(&mut log);
    }
    fs::write(fixture_path(release), log).expect("the folder is writable");
}

#[test]
fn log_entries_of_past_releases_replay_with_the_same_results() {
    for release in RELEASED {
        if !fixture_path(release).exists() && std::env::var_os("STEADFAST_TEST_RECORD").is_some() {
            record_fixture(release);
        }
        let mut log = Bytes::from(fs::read(fixture_path(release)).expect("each release has a log"));
        let (mut state, mut entries) = (state_filled_by(&[]), 0);
        while !log.is_empty() {
            let (entry, expected): (Bytes, u64) = log.read().expect("a whole record");
            let entry = codec::decode_entry(&entry).expect("a released entry");
            let applied = state.apply(&entry);
            assert_eq!(result_digest(&applied, &state), expected, "{release}: {entry:?}: {applied:?}");
            entries += 1;
        }
        assert!(900 < entries, "only {entries} entries of {release}");
    }
}

#[test]
fn previous_release_is_the_one_before_the_latest() {
    let previous = ReleaseVersion::PREVIOUS;
    assert_eq!(ReleaseVersion { minor: previous.minor + 1, ..previous }, ReleaseVersion::LATEST);
    assert_eq!(RELEASED.last(), Some(&previous), "its log is recorded");
}

#[test]
fn latest_release_constant_equals_the_crate_version() {
    assert_eq!(ReleaseVersion::parse(env!("CARGO_PKG_VERSION")), Some(ReleaseVersion::LATEST));
}

/// These bytes are on users' disks. If they change, add a version; never edit them.
#[test]
fn batch_and_snapshot_encodings_of_0_3_are_stable() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let (release, output_bytes_max) = (ReleaseVersion::V0_3, 99);
    let options = BatchExecutionContext { release, is_transaction: true, output_bytes_max, ..Default::default() };
    let batch = WriteRequest::batch(Vec::new(), [call_for_key("SET k v", ""), call_for_key("DEL k", "")], options);
    let golden = "400000000063000000000000000000000000000200120002000000016b000000017600250001000000016b00\
        0000030100010000000000000007";
    // These bytes have a `since` without a watched key, which means nothing.
    assert_eq!(LogCommand::from_bytes(unhex(&format!("07{golden}"))), Ok(LogCommand::Write(batch.clone())));
    let predicate = Predicate::Unchanged { revision: Revision(5), since: Some(Revision(7)) };
    let conditions = vec![Condition { key: test_key("k"), predicate }];
    let watching = LogCommand::Write(WriteRequest { conditions, ..batch.clone() });
    let golden = unhex(&format!("07 4001 0001 6b 0000000000000005 {}", &golden[4..]));
    assert_eq!(watching.to_bytes(), golden);
    assert_eq!(LogCommand::from_bytes(golden), Ok(watching));
    let mut state = state_filled_by(&[]);
    super::transactions::apply_batch(&mut state, batch);
    let content = "08000000000000000100000000000000020000000000000001000100003fff00000000000000000000000000\
        0000000000000000000000000000000000000000000000000000000100000000000000000000000000000000\
        0000000000000000000000000000000000000000000000000000000000000000000000000000000000000000\
        0000000000000000000000000000000000000000000000000300000000000000000001001d00000000000000\
        000001a921e370000000000000000100000000\
        00000000000000000000000000000000000000000000000000000000000000";
    assert_eq!(hex(&state.snapshot_chunks().collect::<Vec<_>>().concat()), content);
}

/// Apply reads these, and no entry carries them. To change one, keep the old value for earlier releases: see
/// `KeyspaceWriteView::release`.
#[test]
fn apply_limits_match_the_released_values() {
    let limits = [limits::KEY_BYTES_MAX, limits::VALUE_BYTES_MAX, limits::SCAN_PAGE_BYTES_MAX];
    assert_eq!(limits, [1 << 10, 1 << 20, 4 << 20]);
    assert_eq!((limits::UPLOAD_IDLE_MS_MAX, limits::LARGE_VALUE_BYTES_MAX), (10_000, 256 << 20));
    assert_eq!((limits::SCAN_VISITS_MAX, limits::LEASE_MS_MAX), (8_192, 3_600_000));
}
