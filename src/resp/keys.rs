//! Commands over the whole keyspace, run on each shard.

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_raft::node::api::RequestError;
use steadfast_state::commands::{Failure, FailureKind};
use steadfast_state::entry::call::Output;
use tokio::time::Instant;

use super::port::Port;
use super::reply::count;

/// Runs a command over all keys.
pub(super) async fn of_all(port: &Port, name: &str) -> Output {
    let (node, now) = (&port.node, Instant::now());
    let read_by = now + limits::READ_TIMEOUT_DEFAULT;
    let answered: Result<_, RequestError> = match name {
        "DBSIZE" => node.count_keys(read_by).await.map(count),
        "RANDOMKEY" => {
            node.any_key(read_by).await.map(|key| key.map_or(Output::Nil, Output::Bytes))
        }
        _flush => {
            // After any error, some keys may already be deleted.
            let why = match node.delete_prefix(&Bytes::new(), now + limits::TIMEOUT_MAX).await {
                Ok(done) if done.complete => return Output::Done,
                Ok(done) => format!("{} keys are deleted, and more are left", done.deleted),
                Err(error) => error.to_string(),
            };
            Ok(Output::Failed(Failure::new(
                FailureKind::OutcomeUnknown,
                format!("{why}; the same command deletes the rest"),
            )))
        }
    };
    answered.unwrap_or_else(|error| port.failure(&error, None, false).into())
}
