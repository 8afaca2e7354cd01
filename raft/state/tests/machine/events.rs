//! Events account for every difference between two states.

use std::collections::BTreeMap;

use steadfast_codec::types::{Key, LogTime, Value};
use steadfast_state::context::CallContext;
use steadfast_state::keyspace::event::{Effect, Event};
use steadfast_state::keyspace::{Changes, Keyspace};
use steadfast_state::machine::{State, Stored};

fn keys(state: &State) -> BTreeMap<&[u8], Option<&Stored>> {
    state.keyspace().iter().filter(|it| !it.is_lease()).map(|it| (it.key(), Some(it))).collect()
}

/// Checks that a copy of `before` that follows the events becomes `after`.
pub(super) fn check(before: &State, events: &[Event], after: &State) {
    let (mut copy, expected) = (keys(before), keys(after));
    for event in events {
        let key = event.key.as_bytes();
        if let Effect::Put { created, .. } = event.effect {
            let old = copy.insert(key, expected.get(key).copied().flatten());
            assert!(created == old.is_none() && !event.operation.is_empty(), "{event:?}");
        } else {
            assert!(copy.remove(key).is_some(), "{event:?}");
        }
    }
    assert_eq!(copy, expected, "{events:?}");
    let revisions = events.iter().map(|event| event.revision);
    assert!([before.applied()].into_iter().chain(revisions).chain([after.applied()]).is_sorted());
}

#[test]
fn events_skip_rollbacks_and_report_overwritten_expiry() {
    let key = Key::try_from(bytes::Bytes::from("k")).unwrap();
    let value = Value::try_from(bytes::Bytes::new()).unwrap();
    let (mut keyspace, mut changes) = (Keyspace::default(), Changes::default());
    keyspace.edit(&mut changes, CallContext::outside(0)).put(&key, &value, Some(LogTime(5)));
    let mut start = keyspace.savepoint(&changes);
    start.undo.save(&keyspace, key.as_bytes());
    assert!(keyspace.edit(&mut changes, CallContext::outside(0)).remove(&key));
    keyspace.restore(start, &mut changes);
    keyspace.pass(LogTime(9), 0, &mut changes);
    keyspace.edit(&mut changes, CallContext::outside(0)).put(&key, &value, None);
    let created = |new_deadline| Effect::Put { created: true, new_deadline };
    let effects: Vec<_> = changes.events.iter().map(|event| event.effect).collect();
    assert_eq!(effects, [created(true), Effect::Expired, created(false)]);
}
