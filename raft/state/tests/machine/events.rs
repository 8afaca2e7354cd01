//! Events account for every difference between two states.

use std::collections::BTreeMap;

use steadfast_codec::types::{Key, LogTime, Value};
use steadfast_state::context::CommandContext;
use steadfast_state::keyspace::event::KeyEffect;
use steadfast_state::keyspace::{AppliedKeyChanges, Keyspace};
use steadfast_state::machine::{ShardStateMachine, StoredKeyValue};

fn keys_by_name(state: &ShardStateMachine) -> BTreeMap<&[u8], Option<&StoredKeyValue>> {
    state.keyspace().iter().filter(|it| !it.is_miss_lease()).map(|it| (it.sort_key(), Some(it))).collect()
}

/// Checks that a copy of `before` that follows the events and the quiet changes becomes `after`.
pub(super) fn assert_events_explain_diff(
    before: &ShardStateMachine,
    changes: &AppliedKeyChanges,
    after: &ShardStateMachine,
) {
    let events = &changes.events;
    let (mut copy, expected) = (keys_by_name(before), keys_by_name(after));
    for event in events {
        let key = event.key.sort_key();
        if let KeyEffect::Put { created, .. } = event.effect {
            let old = copy.insert(key, expected.get(key).copied().flatten());
            assert!(created == old.is_none() && !event.operation.is_empty(), "{event:?}");
        } else {
            assert!(copy.remove(key).is_some(), "{event:?}");
        }
    }
    for key in changes.changed_quietly.iter().map(Key::sort_key) {
        if let (Some(Some(old)), Some(Some(new))) = (copy.get_mut(key), expected.get(key)) {
            assert_eq!(old.revision(), new.revision(), "a quiet change keeps the revision");
            *old = *new;
        }
    }
    assert_eq!(copy, expected, "{events:?}");
    let revisions = events.iter().map(|event| event.revision);
    assert!([before.revision()].into_iter().chain(revisions).chain([after.revision()]).is_sorted());
}

#[test]
fn key_events_omit_rollbacks_and_report_expiry_of_overwritten_keys() {
    let key = Key::try_from(bytes::Bytes::from("k")).unwrap();
    let value = Value::try_from(bytes::Bytes::new()).unwrap();
    let (mut keyspace, mut changes) = (Keyspace::default(), AppliedKeyChanges::default());
    keyspace.begin_write(&mut changes, CommandContext::with_default_limits(0)).put_and_report_if_existed(
        &key,
        &value,
        Some(LogTime(5)),
    );
    let mut start = keyspace.savepoint(&changes);
    start.undo.save(&keyspace, &key);
    assert!(keyspace.begin_write(&mut changes, CommandContext::with_default_limits(0)).remove(&key));
    keyspace.roll_back_to(start, &mut changes);
    keyspace.advance_time_and_expire_keys(LogTime(9), 0, &mut changes);
    keyspace
        .begin_write(&mut changes, CommandContext::with_default_limits(0))
        .put_and_report_if_existed(&key, &value, None);
    let created = |new_deadline| KeyEffect::Put { created: true, new_deadline };
    let effects: Vec<_> = changes.events.iter().map(|event| event.effect).collect();
    assert_eq!(effects, [created(true), KeyEffect::Expired, created(false)]);
}
