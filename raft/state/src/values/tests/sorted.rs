//! Maps and sorted sets against those of the standard library.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::values::map::{FieldMap, FieldPair, ORDERED_NAMES_MAX};
use crate::values::sequence::SequenceItemRef;
use crate::values::zset::SortedSet;

fn seeded_rng() -> StdRng {
    let seed = crate::test_seed();
    println!("seed {seed}");
    StdRng::seed_from_u64(seed)
}

fn random_name(random: &mut StdRng) -> Vec<u8> {
    let number: u32 = random.random_range(0..5_000);
    // Some take a length of four bytes.
    let len = if number.is_multiple_of(97) { 300 } else { 6 };
    format!("{number:0len$}").into_bytes()
}

fn to_btree_map<'a>(map: impl Iterator<Item = FieldPair<'a>>) -> BTreeMap<Vec<u8>, Vec<u8>> {
    map.map(|pair| (pair.name.bytes().to_vec(), pair.value.bytes().to_vec())).collect()
}

#[test]
fn field_map_matches_a_btree_map() {
    let mut random = seeded_rng();
    let (mut map, mut expected) = (FieldMap::default(), BTreeMap::new());
    for round in 0..6 {
        for _ in 0..4_000 {
            let name = random_name(&mut random);
            assert_eq!(map.get(&name).map(SequenceItemRef::bytes), expected.get(&name).map(|it: &Vec<u8>| &it[..]));
            if round % 3 == 2 || random.random_ratio(1, 5) {
                assert_eq!(map.remove(&name), expected.remove(&name).is_some());
            } else {
                let value = vec![b'v'; random.random_range(0..60)];
                assert_eq!(map.set(&name, &value), expected.insert(name, value).is_none());
            }
        }
        assert_eq!(map.len(), expected.len());
        assert_eq!(to_btree_map(map.iter()), expected);
    }
}

#[test]
fn small_hashes_iterate_in_field_name_order() {
    let mut map = FieldMap::default();
    (0..ORDERED_NAMES_MAX).rev().for_each(|number| {
        map.set(format!("{number:04}").as_bytes(), b"");
    });
    assert!(map.iter().map(|pair| pair.name.bytes()).is_sorted());
    assert_eq!(map.scan(0, 1, 1 << 20).0.len(), ORDERED_NAMES_MAX, "and at once");
}

/// Log entries and client cursors depend on this order.
#[test]
fn hash_order_of_names_is_stable() {
    let mut map = FieldMap::default();
    ["a", "b", "c", "d"].iter().for_each(|name| {
        map.set(name.as_bytes(), b"");
    });
    let names: Vec<_> = (0..4).filter_map(|at| map.get_at(at)).map(|it| it.name.bytes()).collect();
    assert_eq!(names.concat().escape_ascii().to_string(), "dbca");
}

#[test]
fn collection_scan_returns_each_surviving_item_exactly_once() {
    let mut random = seeded_rng();
    let mut map = FieldMap::default();
    let stays: BTreeSet<Vec<u8>> = (0..3_000).map(|n| format!("stays {n}").into_bytes()).collect();
    stays.iter().for_each(|name| {
        map.set(name, b"");
    });
    let (mut seen, mut cursor) = (Vec::new(), 0);
    loop {
        let (page, next) = map.scan(cursor, 10, 1_000);
        assert!(page.len() < 20);
        seen.extend(page.iter().map(|pair| pair.name.bytes().to_vec()));
        if next == 0 {
            break;
        }
        assert!(cursor < next && next < 1 << 53);
        cursor = next;
        for _ in 0..20 {
            let name = random_name(&mut random);
            if random.random() {
                map.set(&name, b"");
            } else {
                map.remove(&name);
            }
        }
    }
    seen.retain(|name| name.starts_with(b"stays"));
    seen.sort();
    assert!(seen.iter().eq(&stays));
}

#[test]
fn sorted_set_stays_ordered() {
    let mut random = seeded_rng();
    let (mut set, mut expected) = (SortedSet::default(), BTreeMap::new());
    for round in 0..6 {
        for _ in 0..3_000 {
            // Many have one score, and some begin alike.
            let member = random.random_range(0..2_000_u32).to_string().into_bytes();
            if round % 3 == 2 || random.random_ratio(1, 5) {
                assert_eq!(set.remove(&member), expected.remove(&member).is_some());
            } else {
                let score = f64::from(random.random_range(-3..4)) / 2.0;
                assert_eq!(set.set(&member, score), expected.insert(member, score));
            }
        }
        let mut ranked: Vec<(f64, &Vec<u8>)> = expected.iter().map(|(it, score)| (*score, it)).collect();
        ranked.sort_by(|a, b| a.0.total_cmp(&b.0).then_with(|| a.1.cmp(b.1)));
        let found: Vec<_> = set.range(0..set.len()).map(|it| (it.score, it.member.bytes())).collect();
        assert!(found.iter().map(|(score, it)| (*score, *it)).eq(ranked.iter().map(|(a, b)| (*a, &b[..]))));
        for (rank, (score, member)) in ranked.iter().enumerate().step_by(37) {
            assert_eq!((set.rank(member), set.score(member)), (Some(rank), Some(*score)));
            let below = ranked.iter().filter(|it| it.0 < *score).count();
            let upto = ranked.iter().filter(|it| it.0 <= *score).count();
            assert_eq!((set.count_below_score(*score, false), set.count_below_score(*score, true)), (below, upto));
        }
    }
    let half = set.len() / 2;
    set.remove_ranks(half..set.len());
    assert_eq!((set.len(), set.by_name().len()), (half, half));
}
