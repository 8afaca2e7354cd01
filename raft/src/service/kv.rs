//! What clients can ask of a [`Node`]: single keys here, named operations in [`call`], listings in
//! [`scan`], iteration in [`walk`], and cluster-wide [`settings`]. The state of this part is the
//! caches of [`scripts`] and [`cursors`], and the open [`views`].

use steadfast_codec::types::{Key, Release, ShardId};
use steadfast_state::entry::Command;
use steadfast_state::permissions::Permission;
use tokio::time::Instant;

use super::Node;
use crate::node::api::{
    Answer, Consistency, Operation, Query, ReadAnswer, Refusal, RequestError, Route, WriteAnswer,
};
use crate::replica::Shard;
use crate::transport::peer::Peer;

impl Node {
    /// Changes a key. Panics if the command names none.
    pub async fn write(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<WriteAnswer, RequestError> {
        assert!(command.slot().is_some(), "a client's command concerns a key");
        self.permit(|rights| rights.check_command(&command))?;
        let answer =
            self.inner.router.serve(&Operation::Write(command), self.route, deadline).await?;
        let Answer::Write(answer) = answer else { unreachable!("it was a write") };
        Ok(answer)
    }

    /// Reads `key`.
    pub async fn get(
        &self,
        key: Key,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<ReadAnswer, RequestError> {
        self.permit(|rights| rights.check(&Permission::GET, [key.as_bytes()]))?;
        let operation = Operation::Read { query: Query::Get(key), consistency };
        let answer = self.inner.router.serve(&operation, self.route, deadline).await?;
        let Answer::Read(answer) = answer else { unreachable!("it was a read") };
        Ok(answer)
    }

    /// Returns the shards for a request about all keys: all, or without forwarding those led here.
    pub(super) fn asked_shards(&self) -> Result<Vec<ShardId>, Refusal> {
        let mut shards = self.inner.replicas.data_shards()?;
        if self.route != Route::Proxy {
            let led = |shard: Shard| shard.leadership().leader == Some(shard.me());
            shards.retain(|shard| self.inner.replicas.get(*shard).is_some_and(led));
        }
        Ok(shards)
    }
}

/// Whether a node understands frames about cursors and views: an earlier release does not.
pub(super) fn knows_paging(peer: &Peer) -> bool {
    let release = peer.announced().and_then(|announced| Release::of(&announced.build));
    release.is_some_and(|release| Release::V0_3 <= release)
}
