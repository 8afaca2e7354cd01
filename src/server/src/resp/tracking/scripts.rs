//! Which keys a script reads is known only from its reply, too late to register them first. So the keys that change
//! are remembered while such a reply is awaited, and those among them that the script has read are invalidated at once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use steadfast_codec::types::Key;
use steadfast_state::entry::call::RedisCall;

use super::inbox::KEY_OVERHEAD_BYTES;

/// Most bytes of changed keys that are remembered while tracking clients await their scripts' replies. A client whose
/// script has seen more change is told to drop its whole cache.
const CHANGES_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Default)]
pub(super) struct RecentChanges {
    keys: VecDeque<Key>,
    bytes: usize,
    /// The position of the first of `keys`, among all keys that were ever remembered.
    start: u64,
    /// How many [`AwaitedScripts`] there are.
    waiting: usize,
}

/// The scripts of one connection whose replies have not been sent.
#[derive(Debug)]
pub(super) struct AwaitedScripts {
    /// The position of the first change that the scripts may have missed.
    since: u64,
    /// Whether each script's reads are tracked, by the hash of its arguments.
    is_tracked: BTreeMap<u64, bool>,
    /// The keys with held-back invalidations that the scripts have used so far.
    pub(super) used: BTreeSet<Bytes>,
}

impl RecentChanges {
    pub(super) fn begin(&mut self) -> AwaitedScripts {
        self.waiting += 1;
        AwaitedScripts {
            since: self.start + self.keys.len() as u64,
            is_tracked: BTreeMap::new(),
            used: BTreeSet::new(),
        }
    }

    pub(super) fn end(&mut self, _answered: AwaitedScripts) {
        self.waiting -= 1;
        if self.waiting == 0 {
            *self = Self::default();
        }
    }

    pub(super) fn record(&mut self, key: &Key) {
        if self.waiting == 0 {
            return;
        }
        self.keys.push_back(key.clone());
        self.bytes += key.as_bytes().len() + KEY_OVERHEAD_BYTES;
        while CHANGES_BYTES_MAX < self.bytes
            && let Some(oldest) = self.keys.pop_front()
        {
            self.bytes -= oldest.as_bytes().len() + KEY_OVERHEAD_BYTES;
            self.start += 1;
        }
    }

    /// Returns the keys that have changed since these scripts were sent. `None`: some are forgotten.
    pub(super) fn since(&self, scripts: &AwaitedScripts) -> Option<impl Iterator<Item = &Key> + use<'_>> {
        Some(self.keys.range(usize::try_from(scripts.since.checked_sub(self.start)?).ok()?..))
    }
}

impl AwaitedScripts {
    pub(super) fn add(&mut self, call: &RedisCall, is_tracked: bool) {
        *self.is_tracked.entry(hash_call(call)).or_default() |= is_tracked;
    }

    /// Whether the keys that the script `call` reads are tracked. An unknown call counts as tracked: the function of a
    /// transaction may have been replaced since it was queued.
    pub(super) fn is_tracked(&self, call: &RedisCall) -> bool {
        self.is_tracked.get(&hash_call(call)) != Some(&false)
    }
}

fn hash_call(call: &RedisCall) -> u64 {
    let mut hasher = DefaultHasher::new();
    call.args.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn changes_are_remembered_while_scripts_run_and_a_loss_is_reported() {
        let (mut changes, key) = (RecentChanges::default(), Key::try_from(Bytes::from("k")).unwrap());
        changes.record(&key);
        let first = changes.begin();
        (0..CHANGES_BYTES_MAX / KEY_OVERHEAD_BYTES).for_each(|_| changes.record(&key));
        let second = changes.begin();
        changes.record(&key);
        assert_eq!([&first, &second].map(|it| changes.since(it).map(Iterator::count)), [None, Some(1)]);
        changes.end(first);
        changes.end(second);
        assert_eq!(changes.bytes, 0);
    }
}
