//! The tree against a plain sorted map, and its own invariants.

use std::collections::BTreeMap;
use std::ops::Bound;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{Key, LogTime, Revision, Value};

use crate::keyspace::members::FANOUT;
use crate::keyspace::order::{DeadlineOrder, KeyOrder, TreeOrder};
use crate::keyspace::stored::StoredKeyValue;
use crate::keyspace::tree::{KeyTree, KeyTreeChild, KeyTreeNode};

fn numbered_key(number: u64, revision: u64) -> StoredKeyValue {
    let deadline = Some(LogTime(number % 7));
    // Half of them differ only after the prefix that branches compare first.
    let prefix = if number.is_multiple_of(2) { "k" } else { "a long, common prefix" };
    StoredKeyValue::new(&test_key(&format!("{prefix}{number}")), &test_value("v"), Revision(revision), deadline)
}

/// Checks invariants 1 to 4 and 6 of a subtree, whose places lie within these bounds. Returns how many
/// it holds, and how deep it is.
fn check_subtree<O: TreeOrder>(
    node: &KeyTreeNode,
    low: Bound<&[u8]>,
    high: Bound<&[u8]>,
    is_root: bool,
) -> (usize, u32) {
    let members = node.len();
    assert!(members <= FANOUT && (is_root || 0 < members), "a node of {members}");
    match node {
        KeyTreeNode::Leaf(leaf) => {
            let records = &leaf.items;
            assert!(records.capacity() <= FANOUT);
            assert!(records.windows(2).all(|pair| O::sort_key(&pair[0]) < O::sort_key(&pair[1])));
            for (at, stored) in records.iter().enumerate() {
                let place = O::sort_key(stored);
                assert_eq!(leaf.index_of::<O>(&place), Some(at), "its hash is not beside it");
                let within = std::ops::RangeBounds::<[u8]>::contains(&(low, high), &*place);
                assert!(within, "{place:?} is not within {low:?} and {high:?}");
            }
            (records.len(), 0)
        }
        KeyTreeNode::Branch(children) => {
            assert!(!is_root || 2 <= members, "a root with one child");
            let prefix = |child: &KeyTreeChild| child.from[..child.skip].to_vec();
            assert!(children[1..].windows(2).all(|pair| prefix(&pair[0]) == prefix(&pair[1])));
            let mut depths = Vec::new();
            let mut total = 0;
            for (at, KeyTreeChild { from, node, usage, .. }) in children.iter().enumerate() {
                let low = if at == 0 { low } else { Bound::Included(&**from) };
                let next = children.get(at + 1);
                let high = next.map_or(high, |next| Bound::Excluded(&*next.from));
                let (count, depth) = check_subtree::<O>(node, low, high, false);
                assert_eq!((usage.keys, *usage), (count, node.usage()), "totals are not kept");
                total += count;
                depths.push(depth);
            }
            assert!(depths.windows(2).all(|pair| pair[0] == pair[1]), "{depths:?}");
            (total, depths[0] + 1)
        }
    }
}

fn check_tree<O: TreeOrder>(tree: &KeyTree<O>, expected: &BTreeMap<Vec<u8>, StoredKeyValue>) {
    let (count, _) = check_subtree::<O>(tree.root(), Bound::Unbounded, Bound::Unbounded, true);
    assert_eq!((count, tree.len()), (expected.len(), expected.len()));
    assert!(tree.iter().eq(expected.values()));
    assert_eq!(tree.first(), expected.values().next());
    for skipped in (0..=expected.len()).step_by(331) {
        assert!(tree.iter_skipping(skipped).take(9).eq(expected.values().skip(skipped).take(9)));
    }
    // Start at existing keys, just after them, and at both ends.
    let some = expected.keys().step_by(97).flat_map(|it| [it.clone(), [&it[..], &[0]].concat()]);
    let lowest = expected.keys().next().map(|it| it[..8.min(it.len())].to_vec());
    for place in some.chain(lowest).chain([vec![0xff; 20]]) {
        let ahead = expected.range(place.clone()..).map(|(_, stored)| stored);
        assert!(tree.iter_from(&place).take(200).eq(ahead.take(200)));
    }
}

/// Grows and shrinks a tree by turns, beside clones that must not change.
fn run_random_churn<O: TreeOrder + Clone>(seed: u64) {
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let (mut tree, mut expected) = (KeyTree::<O>::default(), BTreeMap::new());
    let numbers = 6_000;
    for round in 0..8_u64 {
        let (clone, before) = (tree.clone(), expected.clone());
        for step in 0..5_000 {
            let number = match round {
                // In order, as from a snapshot; then at random.
                0 => step,
                _ => random.random_range(0..numbers),
            };
            let new = numbered_key(number, round * 5_000 + step);
            let place = O::sort_key(&new).into_owned();
            assert_eq!(tree.get(&place), expected.get(&place));
            if round % 3 == 2 || random.random_ratio(1, 8) {
                assert_eq!(tree.remove(&place), expected.remove(&place));
            } else {
                assert_eq!(tree.insert(new.clone()), expected.insert(place, new));
            }
        }
        check_tree(&tree, &expected);
        check_tree(&clone, &before);
    }
    let places: Vec<_> = expected.keys().cloned().collect();
    for place in places {
        assert_eq!(tree.remove(&place), expected.remove(&place));
        if expected.len() % 500 == 0 {
            check_tree(&tree, &expected);
        }
    }
    assert_eq!(tree, KeyTree::default());
}

#[test]
fn tree_matches_a_btree_map() {
    run_random_churn::<KeyOrder>(crate::test_seed());
    run_random_churn::<DeadlineOrder>(crate::test_seed());
}

#[test]
fn remove_range_and_retain_match_a_btree_map() {
    let seed = crate::test_seed();
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let (mut full, mut all) = (KeyTree::<KeyOrder>::default(), BTreeMap::new());
    for new in (0..9_000).map(|number| numbered_key(number, number)) {
        all.insert(new.key().to_vec(), new.clone());
        full.insert(new);
    }
    let places: Vec<_> = [Vec::new()].into_iter().chain(all.keys().cloned()).collect();
    for round in 0..24 {
        let (mut tree, mut expected) = (full.clone(), all.clone());
        let from = if round % 4 == 0 { 0 } else { random.random_range(0..places.len()) };
        let to = places.get(from + random.random_range(0..[10, 300, 12_000][round % 3]));
        tree.remove_range(&places[from], to.map(Vec::as_slice));
        expected.retain(|key, _| *key < places[from] || to.is_some_and(|to| to <= key));
        check_tree(&tree, &expected);
        let stays = |it: &StoredKeyValue| it.revision().0 % [2, 70, 10_000][round / 8] == 1;
        tree.retain(&stays);
        expected.retain(|_, it| stays(it));
        check_tree(&tree, &expected);
        for (key, stored) in all.iter().step_by(40) {
            assert_eq!(tree.insert(stored.clone()), expected.insert(key.clone(), stored.clone()));
        }
        check_tree(&tree, &expected);
    }
    check_tree(&full, &all);
}

#[test]
fn tree_of_sorted_items_keeps_the_invariants_at_every_depth() {
    for count in [0, 1, FANOUT, FANOUT + 1, FANOUT * FANOUT, FANOUT * FANOUT + 1, 9_000] {
        let all = (0..count as u64).map(|number| numbered_key(number, 1));
        let mut expected: BTreeMap<_, _> = all.map(|it| (it.key().to_vec(), it)).collect();
        let mut sorted = crate::keyspace::sorted::SortedItems::<KeyOrder>::default();
        expected.values().for_each(|it| sorted.push(it.clone()));
        let mut tree = sorted.into_tree();
        check_tree(&tree, &expected);
        for (key, stored) in (0..3).filter_map(|_| expected.pop_last()).collect::<Vec<_>>() {
            assert_eq!(tree.remove(&key), Some(stored));
        }
        check_tree(&tree, &expected);
    }
}

/// Invariant 5.
#[test]
fn keyspace_tree_merges_leaves_after_removals() {
    let mut tree = KeyTree::<KeyOrder>::default();
    let all: Vec<_> = (0..20_000).map(|number| numbered_key(number, 1)).collect();
    all.iter().for_each(|stored| drop(tree.insert(stored.clone())));
    for (at, stored) in all.iter().enumerate() {
        if at % 50 != 0 {
            tree.remove(stored.key());
        }
    }
    let nodes = |node: &KeyTreeNode| count_leaves(node);
    assert!(nodes(tree.root()) <= 8 * tree.len() / FANOUT + 1, "{} leaves", nodes(tree.root()));
}

fn count_leaves(node: &KeyTreeNode) -> usize {
    match node {
        KeyTreeNode::Leaf(_) => 1,
        KeyTreeNode::Branch(children) => children.iter().map(|child| count_leaves(&child.node)).sum(),
    }
}

/// What was replaced or removed is gone, wherever the tree had been split at it.
#[test]
fn keyspace_tree_frees_replaced_items() {
    let mut tree = KeyTree::<KeyOrder>::default();
    let old: Vec<_> = (0..5_000).map(|number| numbered_key(number, 1)).collect();
    old.iter().for_each(|stored| drop(tree.insert(stored.clone())));
    for (at, gone) in old.iter().enumerate() {
        if at % 2 == 0 {
            tree.insert(numbered_key(at as u64, 2));
        } else {
            tree.remove(gone.key());
        }
    }
    assert!(old.iter().all(|it| triomphe::Arc::strong_count(&it.as_string().expect("a value").0) == 1));
}

fn test_key(text: &str) -> Key {
    Key::try_from(bytes::Bytes::copy_from_slice(text.as_bytes())).unwrap()
}

fn test_value(text: &str) -> Value {
    Value::try_from(bytes::Bytes::copy_from_slice(text.as_bytes())).unwrap()
}

#[test]
fn prefetch_in_a_large_tree_finds_the_keys_and_survives_any_others() {
    let mut tree = KeyTree::<KeyOrder>::default();
    let stored: Vec<_> = (0..200_000).map(|number| numbered_key(number, 1)).collect();
    stored.iter().for_each(|it| drop(tree.insert(it.clone())));
    let sought: Vec<_> = stored.iter().step_by(125).collect();
    let mut found = Vec::new();
    tree.prefetch(sought.iter().map(|it| KeyOrder::sort_key(it)), |it| found.push(it));
    // A key's short hash may be that of another in its leaf.
    assert!(1_590 <= sought.iter().zip(found).filter(|(sought, found)| Some(**sought) == *found).count());

    let mut missing = 0;
    let places = [&b""[..], b"a", b"a long, common prefix", b"\xff\xff"];
    tree.prefetch(places.into_iter().map(Into::into), |it| missing += usize::from(it.is_none()));
    assert_eq!(missing, places.len());
}

/// Each run ends its deferral in another way: by a look at the order, by a removal of many keys, or by its length.
fn run_deferred_writes<O: TreeOrder + Clone>(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let (mut original, mut before) = (KeyTree::<O>::default(), BTreeMap::new());
    for item in (0..3_000).step_by(2).map(|number| numbered_key(number + number % 3, 0)) {
        before.insert(O::sort_key(&item).into_owned(), item.clone());
        original.insert(item);
    }
    for (steps, numbers) in [(0, 1), (50, 20), (500, 3_000), (5_000, 3_000)] {
        let (mut tree, mut expected) = (original.clone(), before.clone());
        tree.defer_writes();
        for step in 1..=2 * steps {
            let new = numbered_key(random.random_range(0..numbers), step);
            let place = O::sort_key(&new).into_owned();
            match random.random_range(0..3) {
                0 => assert_eq!(tree.remove(&place), expected.remove(&place)),
                1 => assert_eq!(tree.insert(new.clone()), expected.insert(place.clone(), new)),
                _ => {
                    let replace = |item: &mut StoredKeyValue| std::mem::replace(item, new.clone());
                    assert_eq!(tree.get_mut(&place).map(replace), expected.get_mut(&place).map(replace));
                }
            }
            assert_eq!((tree.get(&place), tree.len()), (expected.get(&place), expected.len()));
            if step == steps && seed.is_multiple_of(2) {
                check_tree(&tree, &expected);
            } else if step == steps {
                tree.retain(&|item| item.revision().0 % 5 != 1);
                expected.retain(|_, item| item.revision().0 % 5 != 1);
            }
        }
        check_tree(&tree, &expected);
        check_tree(&original, &before);
    }
}

#[test]
fn deferred_writes_change_no_result() {
    for seed in 0..2 {
        run_deferred_writes::<KeyOrder>(seed);
        run_deferred_writes::<DeadlineOrder>(seed);
    }
}
