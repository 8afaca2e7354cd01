//! Reads of sessions and locks, which bypass the log as reads of keys do.

use steadfast_codec::types::{LogTime, Slot};
use steadfast_state::entry::session::{self, SessionError, SessionQuery, SessionResult};
use steadfast_state::machine::ShardStateMachine;
use tokio::time::Instant;

use crate::replica::Shard;
use crate::replica::lookup::{LockedSlots, ReadQuery, ShardReadError, UnconfirmedReadResult};

impl ReadQuery for SessionQuery {
    type Body = Result<SessionResult, SessionError>;

    fn slot(&self) -> Option<Slot> {
        Some(Slot::for_key(session::routing_key()))
    }

    async fn look_up(
        &self,
        shard: &Shard,
        locked: LockedSlots,
        stamp: impl Fn(&ShardStateMachine) -> Option<LogTime> + Send,
        _deadline: Instant,
    ) -> UnconfirmedReadResult<Self::Body> {
        let (header, content) = shard.response_header_and_state();
        let now = stamp(&content.state).ok_or(ShardReadError::NotLeader)?.max(content.state.now());
        Ok(Ok((header, locked.view(&content.state).read_sessions(self, now)?)))
    }
}
