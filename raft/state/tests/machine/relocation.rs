//! Moving a state's blocks, and writing a snapshot that lets go of its keys, change nothing that anybody sees.

use std::collections::BTreeSet;

use steadfast_codec::types::ReleaseVersion;
use steadfast_state::machine::{ShardStateMachine, StoredKeyValue};
use steadfast_state::relocation::{MemoryBlock, RelocationCursor, RelocationStep, Relocator};

use crate::charges::{apply, batch_of};
use crate::eviction::{initial_state, snapshot_round_trip};

/// Ends each step as soon as it can.
#[derive(Default)]
struct Recorder {
    is_moving: bool,
    blocks: Vec<MemoryBlock>,
}

impl Relocator for Recorder {
    fn wants_moved(&mut self, block: MemoryBlock) -> bool {
        // An empty vector has no block.
        self.blocks.extend(Some(block).filter(|it| 0 < it.bytes));
        self.is_moving
    }

    fn accepts(&mut self, _copy: MemoryBlock) -> bool {
        true
    }

    fn is_step_over(&self) -> bool {
        true
    }
}

/// Returns the blocks that were offered.
fn walk(state: &mut ShardStateMachine, is_moving: bool) -> Vec<MemoryBlock> {
    let (mut cursor, mut recorder) = (RelocationCursor::default(), Recorder { is_moving, blocks: Vec::new() });
    while state.relocate(&mut cursor, &mut recorder) == RelocationStep::Paused {}
    recorder.blocks
}

pub(super) fn move_everything(state: &mut ShardStateMachine) {
    assert!(!walk(state, true).is_empty());
}

fn large_state() -> ShardStateMachine {
    let mut state = initial_state();
    for number in 0..6_000_u32 {
        let (key, long) = (number.wrapping_mul(2_654_435_761), "x".repeat(600));
        let command = match number % 4 {
            0 => format!("SET {key} plain"),
            1 => format!("SET {key} expiring EX {number}"),
            2 => format!("HSET {key} name {long}"),
            _ => format!("ZADD large {number} {key}{long}"),
        };
        apply(&mut state, batch_of(ReleaseVersion::LATEST, &[&command]));
    }
    state
}

#[test]
fn a_walk_in_steps_moves_each_block_once_and_leaves_an_equal_state() {
    let mut state = large_state();
    let (before, blocks) = (snapshot_round_trip(&state), walk(&mut state, false));
    let addresses: BTreeSet<_> = blocks.iter().map(|it| it.address).collect();
    assert!(6_000 < addresses.len(), "{}", addresses.len());
    // See exceptions.toml: shared-separators.
    assert!(
        blocks.len() - addresses.len() < 60,
        "only some separators are shared, not {}",
        blocks.len() - addresses.len()
    );
    let value_addresses = |keys: &mut dyn Iterator<Item = &StoredKeyValue>| {
        keys.filter(|it| it.deadline().is_some()).map(|it| it.key().as_ptr().addr()).collect::<BTreeSet<_>>()
    };
    let old_addresses = value_addresses(&mut state.keyspace().iter());
    assert_eq!(walk(&mut state, true).len(), blocks.len());
    assert_eq!(state, before);
    let new_addresses = value_addresses(&mut state.keyspace().iter());
    assert_ne!(new_addresses, old_addresses);
    assert_eq!(value_addresses(&mut state.keyspace().iter_by_deadline()), new_addresses, "the index holds no old copy");
}

#[test]
fn nothing_moves_beside_a_clone() {
    let mut state = initial_state();
    let _clone = state.clone();
    assert_eq!(state.relocate(&mut RelocationCursor::default(), &mut Recorder::default()), RelocationStep::Shared);
}

/// A workspace is no clone of the state, and the writes beside it take some nodes out of their sharing.
#[test]
fn a_walk_waits_at_the_keys_that_a_workspace_shares_and_misses_none() {
    for steps_before in [0, 1, 30] {
        let mut state = initial_state();
        for key in 1..6_000 {
            apply(&mut state, batch_of(ReleaseVersion::LATEST, &[&format!("SET {key} plain")]));
        }
        let (mut cursor, mut recorder) = (RelocationCursor::default(), Recorder::default());
        (0..steps_before).for_each(|_| _ = state.relocate(&mut cursor, &mut recorder));
        let workspace = state.workspace(state.now(), ReleaseVersion::LATEST);
        apply(&mut state, batch_of(ReleaseVersion::LATEST, &["SET 1 written"]));
        let mut steps = std::iter::repeat_with(|| state.relocate(&mut cursor, &mut recorder));
        assert_eq!(steps.find(|step| *step != RelocationStep::Paused), Some(RelocationStep::Shared));
        drop(workspace);
        while state.relocate(&mut cursor, &mut recorder) == RelocationStep::Paused {}
        let (offered, all) = (recorder.blocks.len(), walk(&mut state, false).len());
        assert_eq!(offered, all, "after {steps_before} steps");
    }
}

#[test]
fn a_draining_snapshot_has_the_same_chunks_and_frees_the_keys_that_it_has_passed() {
    let mut state = large_state();
    let (expected, mut chunks): (Vec<_>, _) = (state.snapshot_chunks().collect(), Vec::new());
    let view = state.clone();
    let first = view.keyspace().iter().find(|it| it.as_unpacked().is_some()).unwrap().clone();
    apply(&mut state, batch_of(ReleaseVersion::LATEST, &[&format!("DEL {}", str::from_utf8(first.key()).unwrap())]));
    let StoredKeyValue::Collection(deleted) = first else { panic!("it is unpacked") };
    assert!(!deleted.is_unique() && 3 < expected.len());
    let is_passed = view.drain_into_chunks(ReleaseVersion::LATEST, &mut |chunk| {
        assert!(chunks.len() < expected.len() / 2 || deleted.is_unique());
        chunks.push(chunk);
        Ok::<_, ()>(())
    });
    assert!(is_passed.is_ok() && chunks == expected);
}
