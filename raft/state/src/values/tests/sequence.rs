//! Sequences against a plain vector, and their own invariants.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::values::sequence::{FANOUT, ItemSequence, LEAF_BYTES, SequenceChild, SequenceItemRef, SequenceNode};

/// Checks invariants 1 to 3 of a subtree. Returns how many entries it has, and how deep it is.
fn check_subtree(node: &SequenceNode, is_root: bool) -> (usize, u32) {
    match node {
        SequenceNode::Leaf(leaf) => {
            assert!(is_root || 0 < leaf.len(), "an empty leaf");
            assert!(leaf.len() < 2 || leaf.bytes() < 3 * LEAF_BYTES, "{} bytes", leaf.bytes());
            (leaf.len(), 0)
        }
        SequenceNode::Branch(children) => {
            let least = if is_root { 2 } else { 1 };
            assert!((least..=FANOUT).contains(&children.len()), "{} children", children.len());
            let checked = children.iter().map(|SequenceChild { len, bytes, node, .. }| {
                let (count, depth) = check_subtree(node, false);
                assert_eq!((count, node.totals().1), (*len, *bytes));
                (count, depth)
            });
            let (counts, depths): (Vec<_>, Vec<_>) = checked.unzip();
            assert!(depths.windows(2).all(|pair| pair[0] == pair[1]), "{depths:?}");
            (counts.iter().sum(), depths[0] + 1)
        }
    }
}

#[track_caller]
fn assert_sequence_eq(sequence: &ItemSequence, expected: &[Vec<u8>]) {
    assert_eq!(check_subtree(&sequence.root, true).0, expected.len());
    assert_eq!(sequence.len(), expected.len());
    assert_eq!(sequence.bytes(), expected.iter().map(|it| it.len() as u64).sum::<u64>());
    assert!(sequence.iter().map(SequenceItemRef::bytes).eq(expected.iter().map(|it| &it[..])));
    let backwards = sequence.iter_rev().map(|(at, item)| (at, item.bytes()));
    assert!(backwards.eq(expected.iter().map(|it| &it[..]).enumerate().rev()));
}

/// Mostly short ones, some that are nearly a leaf, and some that are larger.
fn random_entry(random: &mut StdRng) -> Vec<u8> {
    let len = match random.random_range(0..100) {
        0 => random.random_range(LEAF_BYTES..3 * LEAF_BYTES),
        1..4 => random.random_range(LEAF_BYTES / 3..LEAF_BYTES),
        _ => random.random_range(0..40),
    };
    (0..len).map(|_| random.random_range(b'a'..=b'z')).collect()
}

#[test]
fn sequence_matches_a_vec_model() {
    let seed = crate::test_seed();
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let (mut sequence, mut expected) = (ItemSequence::default(), Vec::<Vec<u8>>::new());
    for round in 0..9 {
        let (clone, before) = (sequence.clone(), expected.clone());
        for _ in 0..1_500 {
            let (len, new) = (expected.len(), random_entry(&mut random));
            match random.random_range(0..100) {
                // As queues do.
                0..30 => {
                    sequence.push(&new);
                    expected.push(new);
                }
                30..50 => {
                    sequence.insert(0, &new);
                    expected.insert(0, new);
                }
                50..70 => {
                    let at = random.random_range(0..=len);
                    sequence.insert(at, &new);
                    expected.insert(at, new);
                }
                70..80 if 0 < len => {
                    let at = random.random_range(0..len);
                    sequence.replace(at, &new);
                    expected[at] = new;
                }
                _ => {
                    let most = if round % 3 == 2 { len / 20 } else { 3 };
                    let start = random.random_range(0..=len);
                    let end = len.min(start + random.random_range(0..=most));
                    sequence.remove(start..end);
                    expected.drain(start..end);
                }
            }
            if !expected.is_empty() {
                let at = random.random_range(0..expected.len());
                assert_eq!(sequence.get(at).map(SequenceItemRef::bytes), Some(&expected[at][..]));
            }
        }
        assert_sequence_eq(&sequence, &expected);
        assert_sequence_eq(&clone, &before);
        for shortest in [3, 35, 2 * LEAF_BYTES, usize::MAX] {
            let (mut sequence, mut expected) = (sequence.clone(), expected.clone());
            sequence.retain(|item| shortest <= item.len());
            expected.retain(|item| shortest <= item.len());
            assert_sequence_eq(&sequence, &expected);
        }
    }
    let half = expected.len() / 2;
    sequence.remove(0..half);
    assert_sequence_eq(&sequence, &expected[half..]);
    sequence.remove(0..half + 1);
    assert_eq!(sequence, ItemSequence::default());
}

#[test]
fn entry_of_the_same_length_is_overwritten_in_place_unless_it_is_shared() {
    let entry = |name: u8, fill: u8| [&[name][..], &[fill; 1_500]].concat();
    let address = |sequence: &ItemSequence| sequence.get(1).expect("there are three").bytes().as_ptr();
    let mut sequence = ItemSequence::default();
    assert!((0..3).all(|name| sequence.upsert_sorted(&entry(name, 0), 1)));
    let before = address(&sequence);
    sequence.take_changed();
    assert!(!sequence.upsert_sorted(&entry(1, 1), 1));
    assert!(sequence.take_changed());
    assert_eq!(address(&sequence), before);

    let reply = sequence.get(1).expect("there are three").to_bytes();
    sequence.replace(1, &entry(1, 2));
    let view = sequence.clone();
    sequence.upsert_sorted(&entry(1, 3), 1);
    assert_eq!(reply, entry(1, 1));
    assert_sequence_eq(&view, &[entry(0, 0), entry(1, 2), entry(2, 0)]);
    assert_sequence_eq(&sequence, &[entry(0, 0), entry(1, 3), entry(2, 0)]);
}

#[test]
fn sequence_merges_leaves_after_removals() {
    let mut sequence = ItemSequence::default();
    (0..40_000_u32).for_each(|number| sequence.push(&number.to_be_bytes()));
    for at in (0..40_000).rev().filter(|at| at % 50 != 0) {
        sequence.remove(at..at + 1);
    }
    let leaves = count_leaves(&sequence.root);
    assert!(leaves <= 16 * usize::try_from(sequence.bytes()).expect("a few") / LEAF_BYTES + 1, "{leaves} leaves");
}

fn count_leaves(node: &SequenceNode) -> usize {
    match node {
        SequenceNode::Leaf(_) => 1,
        SequenceNode::Branch(children) => children.iter().map(|child| count_leaves(&child.node)).sum(),
    }
}
