//! Reads several keys of one slot at one instant, each with its revision.

use steadfast_codec::types::{Key, LogTime, Slot};
use steadfast_codec::{Encode, LIST32, layout, limits};
use steadfast_state::keyspace::lookups::KeyLookups;
use steadfast_state::machine::ShardStateMachine;
use tokio::time::Instant;

use crate::replica::Shard;
use crate::replica::lookup::{LockedSlots, ReadQuery, UnconfirmedReadResult, get_key};
use crate::replica::response::FoundKey;

/// As many of the first keys are answered as fit, and at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeysOfSlot(pub Vec<Key>);

layout!(struct KeysOfSlot { 0: LIST32 });

impl ReadQuery for KeysOfSlot {
    type Body = Vec<Option<FoundKey>>;

    fn slot(&self) -> Option<Slot> {
        self.0.first().map(Slot::for_key)
    }

    fn look_up(
        &self,
        shard: &Shard,
        locked: LockedSlots,
        stamp: impl Fn(&ShardStateMachine) -> Option<LogTime> + Send,
        _deadline: Instant,
    ) -> impl Future<Output = UnconfirmedReadResult<Self::Body>> + Send {
        let read = || {
            let (mut header, content) = shard.response_header_and_state();
            let (state, lookups) = (locked.view(&content.state), KeyLookups::default());
            let (now, mut all, mut bytes) = (stamp(&state), Vec::with_capacity(self.0.len()), 0);
            for key in &self.0 {
                let found;
                (header, found) = match get_key(header, &state, key, |_| now)? {
                    Ok(found) => found,
                    Err(due) => return Ok(Err(due)),
                };
                bytes += found.encoded_len();
                if limits::REPLY_BYTES_MAX < bytes && !all.is_empty() {
                    break;
                }
                content.state.note_read(&lookups, key, found.is_some());
                all.push(found);
            }
            header.hits = shard.inner.replica.count_read(lookups, &content.state);
            Ok(Ok((header, all)))
        };
        std::future::ready(read())
    }
}
