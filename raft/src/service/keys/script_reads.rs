//! Tells a caller which keys its scripts have read, so that it can track them. Only the leader that runs one knows.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::types::ReleaseVersion;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::reply::{KeyCommandResult, WriteResult};
use steadfast_state::entry::request::WriteRequest;

use super::Keys;
use crate::service::Node;

type ReportFn = dyn Fn(&RedisCall, Option<Vec<Bytes>>) + Send + Sync;

#[derive(Clone)]
pub(crate) struct ScriptReadsListener(Arc<ReportFn>);

impl fmt::Debug for ScriptReadsListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ScriptReadsListener")
    }
}

impl Node {
    /// Returns a handle that calls `report` for each script that has not failed, before its reply is returned. `None`
    /// in place of the keys: they are unknown.
    pub fn reporting_script_reads(
        &self,
        report: impl Fn(&RedisCall, Option<Vec<Bytes>>) + Send + Sync + 'static,
    ) -> Self {
        Self { script_reads: Some(ScriptReadsListener(Arc::new(report))), ..self.clone() }
    }
}

impl Keys<'_> {
    /// A reply with an idempotency key is recorded, and when it is repeated its reads may be long out of date.
    pub(super) fn asks_for_script_reads(self, request: &WriteRequest) -> bool {
        self.node.script_reads.is_some()
            && request.has_scripts()
            && request.modifiers.is_none()
            && ReleaseVersion::V0_4 <= self.node.cluster_release()
    }

    /// Reports the reads of a request's scripts, and removes them from their replies.
    pub(super) fn report_script_reads(self, request: &WriteRequest, result: &mut WriteResult) {
        let (Some(listener), WriteResult::Executed { results, .. }) = (&self.node.script_reads, result) else { return };
        for (call, result) in request.calls().zip(results).filter(|(call, _)| call.is_lua()) {
            let KeyCommandResult::Output(output) = result else { continue };
            if let RedisReply::WithReads(reply, keys) = output {
                listener.0(call, Some(std::mem::take(keys)));
                *output = std::mem::replace(reply, RedisReply::Nil);
            } else if output.failure().is_none() {
                listener.0(call, None);
            }
        }
    }
}
