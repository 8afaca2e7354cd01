//! The two ways to keys: [`Node::write`], which every write of every protocol takes, and [`Node::get`].

use std::borrow::BorrowMut;

use rand::RngExt as _;
use steadfast_codec::limits;
use steadfast_codec::types::{Key, Release, ShardId};
use steadfast_state::entry::call::{Output, Published};
use steadfast_state::entry::reply::{KeyResult, WriteResult};
use steadfast_state::entry::request::{BatchOptions, Predicate, RequestMode, WriteRequest};
use steadfast_state::failure::FailureKind;
use steadfast_state::permissions::{Denied, Permission};
use tokio::time::Instant;

use super::Node;
use super::pubsub::Interest;
use crate::node::api::{Consistency, Found, Refusal, RequestError, Route, ShardResponse};
use crate::replica::Shard;
use crate::routing::read::ReadRequest;
use crate::sys::runtime;
use crate::transport::peer::Peer;

impl Node {
    /// Reads `key`.
    pub async fn get(
        &self,
        key: Key,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<ShardResponse<Option<Found>>, RequestError> {
        self.permit(|rights| rights.check(&Permission::GET, [key.as_bytes()]))?;
        self.inner
            .router
            .serve(&ReadRequest { query: key, consistency }, self.route, deadline)
            .await
    }

    /// Runs a request, which may be lent, on the shard of its keys. Of a batch's options, the caller sets only
    /// `is_transaction`: the others are filled in here.
    ///
    /// # Panics
    ///
    /// If it names no key.
    pub async fn write(
        &self,
        mut request: impl BorrowMut<WriteRequest>,
        deadline: Instant,
    ) -> Result<ShardResponse<WriteResult>, RequestError> {
        let request: &mut WriteRequest = request.borrow_mut();
        if request.batch_options().is_some() {
            self.inner.router.knows_operations(deadline).await.map_err(RequestError::NotApplied)?;
        }
        let script_rights = self.permit(|rights| {
            rights.check_request(request)?;
            Ok(request.has_scripts().then(|| rights.clone()))
        })?;
        if let RequestMode::Batch(options) = &mut request.mode {
            let (is_transaction, script_rights) = (options.is_transaction, script_rights.flatten());
            *options = BatchOptions { is_transaction, script_rights, ..self.batch_options() };
            // The log would not have these, and a leader must not run scripts by other rules than it logs.
            if options.release < Release::V0_3 {
                options.is_transaction = false;
                for condition in &mut request.conditions {
                    if let Predicate::Unchanged { since, .. } = &mut condition.predicate {
                        *since = None;
                    }
                }
            }
        }
        let mut response = self.inner.router.serve(&*request, self.route, deadline).await?;
        if request.has_scripts() {
            Box::pin(self.finish_scripts(&mut response.body)).await;
        }
        Ok(response)
    }

    pub(super) fn batch_options(&self) -> BatchOptions {
        BatchOptions {
            release: self.release(),
            output_bytes_max: u32::try_from(limits::ANSWER_BYTES_MAX).expect("a few MiB"),
            visits_max: u32::try_from(limits::VISITS_MAX).expect("a few million"),
            seed: runtime::random().random(),
            ..BatchOptions::default()
        }
    }

    /// Returns the release that all nodes run, as far as this one knows.
    pub(super) fn release(&self) -> Release {
        self.inner.ctx.table().meta().release()
    }

    /// Reports what scripts were denied, publishes their messages, and removes those from their replies.
    async fn finish_scripts(&self, result: &mut WriteResult) {
        let WriteResult::Executed { results, .. } = result else { return };
        for result in results {
            let KeyResult::Output(output) = result else { continue };
            if output.failed_with(FailureKind::NoPermission) {
                self.report(&Denied::Key("EVAL"));
            }
            let Output::Publishing(reply, messages) = output else { continue };
            for Published { is_sharded, channel, payload } in messages {
                let to = if *is_sharded { Interest::ShardChannel } else { Interest::Channel };
                self.publish(to, channel, payload).await.expect("its name was checked");
            }
            *output = std::mem::replace(reply, Output::Nil);
        }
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
