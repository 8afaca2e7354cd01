//! Key scans: a bounded range of one shard, read linearizably or from the local state.
//!
//! A scan iterates over a view of the state, which is free to take, so it holds no lock. It stops at the
//! first limit reached (keys returned, bytes, or keys examined), and reports how far it got.
//!
//! A collection too large for a page is cloned instead, and read in [`ItemPage`]s.

use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::limits::{self, VALUE_BYTES_MAX};
use steadfast_codec::types::{Epoch, Key, LogTime, Revision, TtlMs};
use steadfast_state::commands::number;
use steadfast_state::machine::{State, Stored};
use steadfast_state::values::collection::{Collection, Content, Kind};
use steadfast_state::values::map::Pair;
use steadfast_state::values::zset::Scored;
use tokio::time::Instant;

use crate::replica::Shard;
use crate::replica::lookup::ReadFailure;

/// Words at which a page of items ends.
const ITEM_PAGE_WORDS: usize = 4_096;
/// Bytes at which it ends.
const ITEM_PAGE_BYTES: usize = 256 << 10;

/// Which keys to list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// The least key; keys are compared as bytes.
    pub from: Bytes,
    /// What the keys begin with.
    pub prefix: Bytes,
    /// Most keys to return: at least 1.
    pub keys_max: u32,
    /// Bytes of keys and values past which no more are returned.
    pub bytes_max: u32,
    /// Whether values are wanted.
    pub values: bool,
}

/// One page of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanPage {
    /// The keys, ascending.
    pub keys: Vec<Listed>,
    /// The last key that this page covers. `None`: there are no more.
    pub upto: Option<Bytes>,
    /// The shard's count of mutations as of the scan.
    pub applied: Revision,
    /// The shard's time as of the scan.
    pub log_time: LogTime,
    /// The version of the slot map that the shard knows.
    pub epoch: Epoch,
}

/// A key in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The key.
    pub key: Bytes,
    /// The type of what it holds.
    pub kind: Kind,
    /// Its value, if requested and within the value size limit.
    pub content: Option<Content>,
    /// Its revision.
    pub revision: Revision,
    /// What is left of its time to live, if it has one. At least 1 ms.
    pub expires_in: Option<TtlMs>,
}

/// Consecutive items of a collection, as an export has them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ItemPage {
    /// The items: fields alternate with values, and members with scores.
    pub words: Vec<Bytes>,
    /// When each field expires, if some of the hash do. 0 is never.
    pub ends: Option<Vec<u64>>,
    /// The index of the next item. `None`: there are no more.
    pub next: Option<u64>,
}

impl ItemPage {
    /// Returns the items from index `start` on, without fields that have expired by `now`. So it
    /// may be empty without being the last.
    pub fn of(collection: &Collection, start: u64, now: LogTime) -> Self {
        let len = collection.len();
        let start = usize::try_from(start).unwrap_or(usize::MAX).min(len);
        let mut page = Self { ends: collection.first_end().map(|_| Vec::new()), ..Self::default() };
        let (words, mut bytes) = (&mut page.words, 0);
        for (index, entry) in (start..).zip(collection.entries().range(start..len)) {
            if ITEM_PAGE_WORDS <= words.len() || ITEM_PAGE_BYTES <= bytes {
                page.next = Some(index as u64);
                break;
            }
            bytes += entry.len();
            if let Some(ends) = &mut page.ends {
                match collection.end(entry) {
                    Some(end) if end <= now => continue,
                    end => ends.push(end.map_or(0, |end| end.0)),
                }
            }
            match collection.kind() {
                Kind::String | Kind::List | Kind::Stream | Kind::Bloom => {
                    words.push(entry.to_bytes());
                }
                Kind::Hash => {
                    let Pair { name, value } = Pair::of(entry);
                    words.extend([name.to_bytes(), value.to_bytes()]);
                }
                Kind::Set => words.push(Pair::of(entry).name.to_bytes()),
                Kind::SortedSet => {
                    let Scored { member, score } = Scored::of(entry);
                    words.extend([member.to_bytes(), number::shown(score).into()]);
                }
            }
        }
        page
    }
}

impl Shard {
    /// Returns a clone of a key's collection, the state's time and the key's time to live, once the
    /// local state has `min_applied` mutations.
    pub async fn collection(
        &self,
        key: &Key,
        min_applied: Revision,
        deadline: Instant,
    ) -> Result<Option<(Collection, LogTime, Option<TtlMs>)>, ReadFailure> {
        self.applied_at_least(min_applied, deadline).await?;
        let view = self.content().state.clone();
        let stored = view.get(key).map_err(|_not_owner| ReadFailure::NotOwner(view.epoch()))?;
        // The state's time does not advance without writes, but TTLs keep running.
        let now = self.time().current().map_or(view.now(), |current| current.max(view.now()));
        let left = |due: LogTime| TtlMs(due.0.saturating_sub(now.0).max(1));
        Ok(stored
            .and_then(|it| Some((it.collection()?.clone(), view.now(), it.deadline().map(left)))))
    }

    /// Lists keys, linearizably.
    pub async fn scan(&self, scan: &Scan, deadline: Instant) -> Result<ScanPage, ReadFailure> {
        self.confirm(deadline).await?;
        loop {
            let view = self.content().state.clone();
            if view.epoch() == Epoch(0) {
                return Err(ReadFailure::NotOwner(Epoch(0)));
            }
            let stamp = self.time().stamp(&self.voters()).ok_or(ReadFailure::NotLeader)?;
            match walk(&view, scan, stamp.max(view.now())) {
                Ok(stretch) => return Ok(stretch),
                Err(due) => {
                    // Drop the view, so that writers need not copy on write during the wait.
                    drop(view);
                    self.pass(due, deadline).await?;
                }
            }
        }
    }
}

impl Shard {
    /// Scans the local state if it is no staler than `max`, and also returns its maximum age.
    pub async fn scan_stale(
        &self,
        scan: &Scan,
        max: Option<Duration>,
        deadline: Instant,
    ) -> Result<(ScanPage, Duration), ReadFailure> {
        let look = || {
            let view = self.content().state.clone();
            if view.epoch() == Epoch(0) {
                return Err(ReadFailure::NotOwner(Epoch(0)));
            }
            let now = view.now();
            let mut stretch = walk(&view, scan, now).expect("what is present is not due by then");
            // The state's time does not advance without writes, but TTLs keep running.
            let passed_ms = self.time().current().map_or(0, |LogTime(ms)| ms.saturating_sub(now.0));
            for TtlMs(left_ms) in stretch.keys.iter_mut().filter_map(|it| it.expires_in.as_mut()) {
                *left_ms = left_ms.saturating_sub(passed_ms).max(1);
            }
            Ok(stretch)
        };
        self.stale(|| std::future::ready(look()), max, deadline).await
    }
}

/// Scans a view as of `stamp`. The error is the deadline of a key that is present but expired by then:
/// the state's time must advance first.
fn walk(state: &State, scan: &Scan, stamp: LogTime) -> Result<ScanPage, LogTime> {
    let from = scan.from.as_ref().max(scan.prefix.as_ref());
    let keys_max = usize::try_from(scan.keys_max).unwrap_or(usize::MAX);
    let mut room = usize::try_from(scan.bytes_max).unwrap_or(usize::MAX);
    let (mut keys, mut upto, mut due) = (Vec::new(), None, None);
    let walked = state.scan(from).take_while(|(key, _)| key.starts_with(&scan.prefix));
    for (looked, (key, stored)) in walked.enumerate() {
        // There is one more at least.
        if looked == limits::SCAN_VISITS_MAX || keys.len() == keys_max || room == 0 {
            return due.map_or(Ok(stretch(state, keys, upto)), Err);
        }
        upto = Some(key);
        let Some(stored) = stored else { continue };
        let ended = stored.collection().and_then(|it| it.latest_ended(stamp));
        let ends = stored.end().into_iter().chain(ended);
        due = due.max(ends.filter(|end| state.now() < *end && *end <= stamp).max());
        let listed = listed(stored, scan.values, stamp);
        room = room.saturating_sub(key.len() + listed.content.as_ref().map_or(0, bytes));
        keys.push(listed);
    }
    due.map_or(Ok(stretch(state, keys, None)), Err)
}

fn bytes(content: &Content) -> usize {
    match content {
        Content::Value(value) => value.as_bytes().len(),
        Content::Collection(it) => usize::try_from(it.counted_bytes()).unwrap_or(usize::MAX),
    }
}

fn listed(stored: &Stored, with_values: bool, stamp: LogTime) -> Listed {
    let left = |due: LogTime| TtlMs(due.0.saturating_sub(stamp.0).max(1));
    let content = with_values.then(|| stored.content()).filter(|it| bytes(it) <= VALUE_BYTES_MAX);
    Listed {
        key: Bytes::copy_from_slice(stored.key()),
        kind: stored.kind(),
        content: content.map(|it| it.without_ended(stamp)),
        revision: stored.revision(),
        expires_in: stored.deadline().map(left),
    }
}

fn stretch(state: &State, keys: Vec<Listed>, upto: Option<&[u8]>) -> ScanPage {
    ScanPage {
        keys,
        upto: upto.map(Bytes::copy_from_slice),
        applied: state.applied(),
        log_time: state.now(),
        epoch: state.epoch(),
    }
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::{Slot, Value};
    use steadfast_state::entry::request::KeyCommand;
    use steadfast_state::entry::{Command, Entry};

    use super::*;

    fn state(names: &[(&str, Option<u64>)]) -> State {
        let all = Slot::new(0).expect("a slot")..=Slot::new(Slot::COUNT - 1).expect("a slot");
        let mut commands = vec![Command::Own { slots: vec![all], epoch: Epoch(1) }];
        commands.extend(names.iter().map(|(name, ttl)| {
            Command::Write(
                KeyCommand::Put {
                    key: Key::try_from(Bytes::copy_from_slice(name.as_bytes())).expect("short"),
                    value: Value::try_from(Bytes::copy_from_slice(name.as_bytes())).expect("short"),
                    ttl: ttl.map(TtlMs),
                }
                .into(),
            )
        }));
        let mut state = State::default();
        state.apply(&Entry { stamp: LogTime(100), expired_max: 0, eviction: None, commands });
        state
    }

    fn scan(from: &str, prefix: &str, keys_max: u32, bytes_max: u32) -> Scan {
        let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        Scan { from: bytes(from), prefix: bytes(prefix), keys_max, bytes_max, values: true }
    }

    /// Returns the keys, and the last key covered.
    fn walked(state: &State, scan: &Scan, stamp: u64) -> Result<(String, Option<String>), u64> {
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).expect("text");
        let stretch = walk(state, scan, LogTime(stamp)).map_err(|due| due.0)?;
        for it in &stretch.keys {
            let value = Value::try_from(it.key.clone()).expect("short");
            assert_eq!(it.content, Some(Content::Value(value)));
        }
        let keys: Vec<_> = stretch.keys.iter().map(|it| text(&it.key)).collect();
        Ok((keys.join(" "), stretch.upto.as_ref().map(text)))
    }

    #[test]
    fn a_stretch_ends_at_its_bounds_and_says_where() {
        let state = state(&["a", "b/1", "b/2", "b/3", "c"].map(|name| (name, None)));
        let all = |text: &str| Ok((text.to_owned(), None));
        let upto = |text: &str, last: &str| Ok((text.to_owned(), Some(last.to_owned())));
        assert_eq!(walked(&state, &scan("", "", 9, 99), 100), all("a b/1 b/2 b/3 c"));
        assert_eq!(walked(&state, &scan("", "b/", 9, 99), 100), all("b/1 b/2 b/3"));
        assert_eq!(walked(&state, &scan("b/2", "b/", 9, 99), 100), all("b/2 b/3"));
        assert_eq!(walked(&state, &scan("b/2\0", "", 9, 99), 100), all("b/3 c"));
        assert_eq!(walked(&state, &scan("d", "", 9, 99), 100), all(""));
        assert_eq!(walked(&state, &scan("", "b/", 3, 99), 100), all("b/1 b/2 b/3"));
        assert_eq!(walked(&state, &scan("", "b/", 2, 99), 100), upto("b/1 b/2", "b/2"));
        assert_eq!(walked(&state, &scan("", "", 9, 3), 100), upto("a b/1", "b/1"));
        assert_eq!(walked(&state, &scan("", "", 9, 1), 100), upto("a", "a"), "one at least");
    }

    #[test]
    fn scan_skips_expired_keys_and_waits_for_due_ones() {
        let mut state = state(&[("a", Some(10)), ("b", None), ("c", Some(50))]);
        state.apply(&Entry {
            stamp: LogTime(110),
            expired_max: 0,
            eviction: None,
            commands: vec![],
        });
        assert_eq!(state.keys(), 3, "it is still stored");
        assert_eq!(walked(&state, &scan("", "", 9, 99), 110), Ok(("b c".into(), None)));
        assert_eq!(walked(&state, &scan("", "", 9, 99), 150), Err(150));
        assert_eq!(walked(&state, &scan("", "b", 9, 99), 150), Ok(("b".into(), None)));
    }

    #[test]
    fn a_scan_looks_at_so_many_keys_at_most() {
        let names: Vec<String> = (0..=limits::SCAN_VISITS_MAX).map(|i| format!("{i:06}")).collect();
        let names: Vec<_> = names.iter().map(|name| (name.as_str(), Some(1))).collect();
        let mut state = state(&names);
        state.apply(&Entry {
            stamp: LogTime(101),
            expired_max: 0,
            eviction: None,
            commands: vec![],
        });
        let last = format!("{:06}", limits::SCAN_VISITS_MAX - 1);
        assert_eq!(walked(&state, &scan("", "", 9, 99), 101), Ok((String::new(), Some(last))));
    }
}
