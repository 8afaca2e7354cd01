//! Changes in place against storing the key again, with and without a view.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{Key, LogTime, Value};

use crate::context::CommandContext;
use crate::keyspace::sorted::SortedItems;
use crate::keyspace::stored::StoredKeyValue;
use crate::keyspace::{AppliedKeyChanges, Keyspace};
use crate::values::collection::KeyContent;
use crate::values::hash::Hash;

/// Returns an equal keyspace that shares no allocation of a key with this one.
fn rebuilt(keyspace: &Keyspace) -> Keyspace {
    let mut copy = Keyspace::new(keyspace.now(), keyspace.revision());
    let mut keys = SortedItems::default();
    for stored in keyspace.iter() {
        let (key, revision, deadline) = (stored.to_key(), stored.revision(), stored.deadline());
        keys.push(match stored.content() {
            KeyContent::Value(value) => StoredKeyValue::new(&key, &value, revision, deadline),
            KeyContent::Collection(it) => StoredKeyValue::from_collection(&key, it, revision, deadline),
        });
    }
    copy.store_sorted(keys);
    copy
}

#[test]
fn changes_in_place_keep_the_totals_and_are_hidden_from_views() {
    let (mut random, mut keyspace, mut view) = (StdRng::seed_from_u64(1), Keyspace::default(), None);
    for step in 0..3_000 {
        if step % 100 == 0 {
            view = random.random_bool(0.5).then(|| (keyspace.clone(), rebuilt(&keyspace)));
        }
        let key = Key::try_from(Bytes::from(format!("k{}", random.random_range(0..100)))).unwrap();
        let deadline = random.random_bool(0.5).then(|| LogTime(random.random_range(1..4)));
        let (mut changes, existed) = (AppliedKeyChanges::default(), keyspace.get(&key).is_some());
        let mut edit = keyspace.begin_write(&mut changes, CommandContext::with_default_limits(0));
        match random.random_range(0..5) {
            0 | 1 => {
                let value = Value::try_from(Bytes::from(vec![random.random(); random.random_range(1..3)])).unwrap();
                assert_eq!(edit.put_and_report_if_existed(&key, &value, deadline), existed);
                assert_eq!(edit.get_string(&key).unwrap().unwrap().value(), value);
            }
            2 | 3 if edit.get(&key).is_none_or(StoredKeyValue::is_collection) => {
                // With the longer value, the hash is too large to be packed.
                let value = vec![0; if random.random() { 1 } else { 300 }];
                edit.update_collection(&key, |hash: &mut Hash| Ok(hash.set(b"f", &value, LogTime(0)))).unwrap();
                assert_eq!(edit.get(&key).unwrap().as_unpacked().is_some(), 1 < value.len());
                continue;
            }
            _ => edit.set_deadline(&key, deadline),
        }
        if let Some(stored) = keyspace.get(&key) {
            assert_eq!((stored.deadline(), stored.revision()), (deadline, keyspace.revision()));
        }
        if step % 10 == 0 {
            let copy = rebuilt(&keyspace);
            assert!(keyspace == copy && keyspace.stored.root().usage() == copy.stored.root().usage(), "step {step}");
            assert!(view.as_ref().is_none_or(|(view, before)| view == before), "step {step}");
        }
    }
}

#[test]
fn a_long_string_is_seldom_copied_and_no_view_sees_it_change() {
    let key = Key::try_from(Bytes::from("log")).unwrap();
    let address = |keyspace: &Keyspace| keyspace.get(&key).map(|it| it.as_string().unwrap().value_bytes().as_ptr());
    let mut random = StdRng::seed_from_u64(1);
    let (mut keyspace, mut expected) = (Keyspace::default(), Vec::new());
    let (mut views, mut copies) = (Vec::new(), 0);
    for step in 0..2_000 {
        let before = address(&keyspace);
        expected.resize(expected.len() + random.random_range(1..100), 0);
        let at = random.random_range(0..expected.len());
        expected[at] = random.random();
        let mut changes = AppliedKeyChanges::default();
        let mut edit = keyspace.begin_write(&mut changes, CommandContext::with_default_limits(0));
        edit.update_string(&key, expected.len(), |bytes| bytes[at] = expected[at]);
        assert_eq!(edit.get_string(&key).unwrap().unwrap().value_bytes(), expected);
        if step == 1_000 {
            edit.set_deadline(&key, Some(LogTime(5)));
        }
        copies += usize::from(address(&keyspace) != before);
        if step % 100 == 0 {
            views.push((keyspace.clone(), rebuilt(&keyspace)));
        }
    }
    assert!(views.iter().all(|(view, copy)| view == copy));
    assert!(copies < 150, "{copies} copies");
}
