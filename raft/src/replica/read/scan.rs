//! Key scans: a bounded range of one shard, read linearizably or from the local state.
//!
//! A scan iterates over a view of the state, which is free to take, so it holds no lock. It stops at the
//! first limit reached (keys returned, bytes, or keys examined), and reports how far it got.
//!
//! A collection too large for a page is cloned instead, and read in [pages](steadfast_state::commands::item_page).

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::limits::{self, VALUE_BYTES_MAX};
use steadfast_codec::types::{Database, Key, LogTime, Revision, SlotMapEpoch, TtlMs};
use steadfast_state::machine::{ShardStateMachine, StoredKeyValue};
use steadfast_state::values::collection::{Collection, KeyContent, ValueType};
use tokio::time::Instant;

use crate::replica::Shard;
use crate::replica::lookup::{LockedSlots, ShardReadError};
use crate::replica::read::stale::StalenessBounds;

/// One page of a shard's keys to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanRequest {
    pub db: Database,
    /// The least key; keys are compared as bytes.
    pub from: Bytes,
    pub prefix: Bytes,
    /// Most keys to return: at least 1.
    pub keys_max: u32,
    /// Bytes of keys and values past which no more are returned.
    pub bytes_max: u32,
    pub with_values: bool,
    /// Whether the keys that a session owns are left out. Since 0.6.
    pub skips_ephemeral: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardScanPage {
    /// The keys, ascending.
    pub keys: Vec<ListedKey>,
    /// The last key that this page covers. `None`: there are no more.
    pub covered_up_to: Option<Bytes>,
    /// The shard's count of mutations as of the scan.
    pub applied: Revision,
    /// The time from which the TTLs of the page's keys count.
    pub log_time: LogTime,
    /// The version of the slot map that the shard knows.
    pub epoch: SlotMapEpoch,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedKey {
    pub key: Bytes,
    pub kind: ValueType,
    /// Its value, if requested and within the value size limit.
    pub content: Option<KeyContent>,
    pub revision: Revision,
    /// What is left of its time to live, if it has one. At least 1 ms.
    pub expires_in: Option<TtlMs>,
}

/// A key's collection, the state's time, and the key's time to live.
type ClonedCollection = (Collection, LogTime, Option<TtlMs>);

impl Shard {
    /// Returns a clone of a key's collection, once the local state has `min_applied` mutations.
    pub fn clone_collection<'a>(
        &'a self,
        key: &'a Key,
        min_applied: Revision,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Option<ClonedCollection>, ShardReadError>> {
        Box::pin(async move {
            self.wait_for_revision(min_applied, deadline).await?;
            let view = self.unlocked_view(|state| state.get(key).map(drop), deadline).await?;
            let stored = view.get(key)?;
            // The state's time does not advance without writes, but TTLs keep running.
            let now = self.time().current_log_time().map_or(view.now(), |current| current.max(view.now()));
            let left = |due: LogTime| TtlMs(due.0.saturating_sub(now.0).max(1));
            Ok(stored.and_then(|it| Some((it.as_collection()?.into_owned(), view.now(), it.deadline().map(left)))))
        })
    }

    pub(crate) async fn scan_linearizable(
        &self,
        scan: &ScanRequest,
        deadline: Instant,
    ) -> Result<ShardScanPage, ShardReadError> {
        self.linearizable_barrier(deadline).await?;
        loop {
            let view = self.unlocked_view(ShardStateMachine::check_listable, deadline).await?;
            let stamp = self.next_stamp().ok_or(ShardReadError::NotLeader)?;
            match scan_page_unless_expiry_due(&view, scan, stamp.max(view.now())) {
                Ok(stretch) => return Ok(stretch),
                Err(due) => {
                    // Drop the view, so that writers need not copy on write during the wait.
                    drop(view);
                    self.propose_tick_and_wait_until(due, deadline).await?;
                }
            }
        }
    }
}

impl Shard {
    /// Scans the local state if it is within `bounds`, and also returns its maximum age.
    pub(crate) async fn scan_stale(
        &self,
        scan: &ScanRequest,
        bounds: StalenessBounds,
        deadline: Instant,
    ) -> Result<(ShardScanPage, Duration), ShardReadError> {
        let look = |locked: LockedSlots| async move {
            let view = locked.view(&self.read_applied_state().state).into_owned();
            view.check_listable()?;
            let now = view.now();
            let mut stretch =
                scan_page_unless_expiry_due(&view, scan, now).expect("what is present is not due by then");
            // The state's time does not advance without writes, but TTLs keep running.
            let passed_ms = self.time().current_log_time().map_or(0, |LogTime(ms)| ms.saturating_sub(now.0));
            for TtlMs(left_ms) in stretch.keys.iter_mut().filter_map(|it| it.expires_in.as_mut()) {
                *left_ms = left_ms.saturating_sub(passed_ms).max(1);
            }
            stretch.log_time.0 += passed_ms;
            Ok(stretch)
        };
        self.read_within_staleness(look, bounds, deadline).await
    }
}

/// Scans a copy of the state as of `stamp`. The error is the deadline of a key that is present but expired by then: the
/// state's time must advance first.
fn scan_page_unless_expiry_due(
    state: &ShardStateMachine,
    scan: &ScanRequest,
    stamp: LogTime,
) -> Result<ShardScanPage, LogTime> {
    let keys_max = usize::try_from(scan.keys_max).unwrap_or(usize::MAX);
    let mut room = usize::try_from(scan.bytes_max).unwrap_or(usize::MAX);
    let (mut keys, mut upto, mut due) = (Vec::new(), None, None);
    for (looked, (key, stored)) in state.scan(scan.db, &scan.prefix, &scan.from).enumerate() {
        // There is one more at least.
        if looked == limits::SCAN_VISITS_MAX || keys.len() == keys_max || room == 0 {
            return due.map_or(Ok(to_scan_page(state, keys, upto, stamp)), Err);
        }
        upto = Some(key);
        let Some(stored) = stored.filter(|it| !scan.skips_ephemeral || it.owner().is_none()) else { continue };
        let ended = stored.as_unpacked().and_then(|it| it.last_passed_deadline(stamp));
        let ends = stored.effective_deadline().into_iter().chain(ended);
        due = due.max(ends.filter(|end| state.now() < *end && *end <= stamp).max());
        let listed = to_listed_key(stored, scan.with_values, stamp);
        room = room.saturating_sub(key.len() + listed.content.as_ref().map_or(0, content_bytes));
        keys.push(listed);
    }
    due.map_or(Ok(to_scan_page(state, keys, None, stamp)), Err)
}

fn content_bytes(content: &KeyContent) -> usize {
    match content {
        KeyContent::Value(value) => value.as_bytes().len(),
        KeyContent::Collection(it) => usize::try_from(it.accounted_bytes()).unwrap_or(usize::MAX),
    }
}

fn to_listed_key(stored: &StoredKeyValue, with_values: bool, stamp: LogTime) -> ListedKey {
    let left = |due: LogTime| TtlMs(due.0.saturating_sub(stamp.0).max(1));
    let content = with_values.then(|| stored.content()).filter(|it| content_bytes(it) <= VALUE_BYTES_MAX);
    ListedKey {
        key: Bytes::copy_from_slice(stored.key()),
        kind: stored.kind(),
        content: content.map(|it| it.without_expired(stamp)),
        revision: stored.revision(),
        expires_in: stored.deadline().map(left),
    }
}

fn to_scan_page(state: &ShardStateMachine, keys: Vec<ListedKey>, upto: Option<&[u8]>, stamp: LogTime) -> ShardScanPage {
    ShardScanPage {
        keys,
        covered_up_to: upto.map(Bytes::copy_from_slice),
        applied: state.revision(),
        log_time: stamp,
        epoch: state.epoch(),
    }
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::{Slot, Value};
    use steadfast_state::entry::request::KeyCommand;
    use steadfast_state::entry::{LogCommand, TimestampedLogCommands};

    use super::*;

    fn state_with_keys(names: &[(&str, Option<u64>)]) -> ShardStateMachine {
        let all = Slot::new(0).expect("a slot")..=Slot::new(Slot::COUNT - 1).expect("a slot");
        let mut commands = vec![LogCommand::OwnSlots { slots: vec![all], epoch: SlotMapEpoch(1) }];
        commands.extend(names.iter().map(|(name, ttl)| {
            LogCommand::Write(
                KeyCommand::Put {
                    key: Key::try_from(Bytes::copy_from_slice(name.as_bytes())).expect("short"),
                    value: Value::try_from(Bytes::copy_from_slice(name.as_bytes())).expect("short"),
                    ttl: ttl.map(TtlMs),
                }
                .into(),
            )
        }));
        let mut state = ShardStateMachine::default();
        state.apply(&TimestampedLogCommands { stamp: LogTime(100), expired_max: 0, eviction: None, commands });
        state
    }

    fn scan_request(from: &str, prefix: &str, keys_max: u32, bytes_max: u32) -> ScanRequest {
        let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        ScanRequest {
            db: Database::ZERO,
            from: bytes(from),
            prefix: bytes(prefix),
            keys_max,
            bytes_max,
            with_values: true,
            skips_ephemeral: false,
        }
    }

    /// Returns the keys, and the last key covered.
    fn scanned_keys(
        state: &ShardStateMachine,
        scan: &ScanRequest,
        stamp: u64,
    ) -> Result<(String, Option<String>), u64> {
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).expect("text");
        let stretch = scan_page_unless_expiry_due(state, scan, LogTime(stamp)).map_err(|due| due.0)?;
        for it in &stretch.keys {
            let value = Value::try_from(it.key.clone()).expect("short");
            assert_eq!(it.content, Some(KeyContent::Value(value)));
        }
        let keys: Vec<_> = stretch.keys.iter().map(|it| text(&it.key)).collect();
        Ok((keys.join(" "), stretch.covered_up_to.as_ref().map(text)))
    }

    #[test]
    fn scan_page_stops_at_its_limits_and_reports_its_last_key() {
        let state = state_with_keys(&["a", "b/1", "b/2", "b/3", "c"].map(|name| (name, None)));
        let all = |text: &str| Ok((text.to_owned(), None));
        let upto = |text: &str, last: &str| Ok((text.to_owned(), Some(last.to_owned())));
        assert_eq!(scanned_keys(&state, &scan_request("", "", 9, 99), 100), all("a b/1 b/2 b/3 c"));
        assert_eq!(scanned_keys(&state, &scan_request("", "b/", 9, 99), 100), all("b/1 b/2 b/3"));
        assert_eq!(scanned_keys(&state, &scan_request("b/2", "b/", 9, 99), 100), all("b/2 b/3"));
        assert_eq!(scanned_keys(&state, &scan_request("b/2\0", "", 9, 99), 100), all("b/3 c"));
        assert_eq!(scanned_keys(&state, &scan_request("d", "", 9, 99), 100), all(""));
        assert_eq!(scanned_keys(&state, &scan_request("", "b/", 3, 99), 100), all("b/1 b/2 b/3"));
        assert_eq!(scanned_keys(&state, &scan_request("", "b/", 2, 99), 100), upto("b/1 b/2", "b/2"));
        assert_eq!(scanned_keys(&state, &scan_request("", "", 9, 3), 100), upto("a b/1", "b/1"));
        assert_eq!(scanned_keys(&state, &scan_request("", "", 9, 1), 100), upto("a", "a"), "one at least");
    }

    #[test]
    fn scan_skips_expired_keys_and_waits_for_due_ones() {
        let mut state = state_with_keys(&[("a", Some(10)), ("b", None), ("c", Some(50))]);
        state.apply(&TimestampedLogCommands { stamp: LogTime(110), expired_max: 0, eviction: None, commands: vec![] });
        assert_eq!(state.key_count(), 3, "it is still stored");
        assert_eq!(scanned_keys(&state, &scan_request("", "", 9, 99), 110), Ok(("b c".into(), None)));
        assert_eq!(scanned_keys(&state, &scan_request("", "", 9, 99), 150), Err(150));
        assert_eq!(scanned_keys(&state, &scan_request("", "b", 9, 99), 150), Ok(("b".into(), None)));
    }

    #[test]
    fn scan_examines_a_limited_number_of_keys() {
        let names: Vec<String> = (0..=limits::SCAN_VISITS_MAX).map(|i| format!("{i:06}")).collect();
        let names: Vec<_> = names.iter().map(|name| (name.as_str(), Some(1))).collect();
        let mut state = state_with_keys(&names);
        state.apply(&TimestampedLogCommands { stamp: LogTime(101), expired_max: 0, eviction: None, commands: vec![] });
        let last = format!("{:06}", limits::SCAN_VISITS_MAX - 1);
        assert_eq!(scanned_keys(&state, &scan_request("", "", 9, 99), 101), Ok((String::new(), Some(last))));
    }
}
