//! Tells a caller which keys its scripts have read, so that it can track them. Only the leader that runs one knows.

use std::fmt;
use std::sync::Arc;

use steadfast_state::entry::call::{RedisCall, RedisReply, ScriptKeyUse};
use steadfast_state::entry::reply::{KeyCommandResult, WriteResult};
use steadfast_state::entry::request::WriteRequest;

use super::KeysHandle;
use crate::Node;

/// Takes a script's call and the keys that the script has read. `None`: the keys are unknown.
type ReportFn = dyn Fn(&RedisCall, Option<ScriptKeyUse>) + Send + Sync;

/// A callback that is told which keys each of a client's scripts has read, so that the client's cache can track them.
#[derive(Clone)]
pub(crate) struct ScriptReadsListener(Arc<ReportFn>);

impl fmt::Debug for ScriptReadsListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ScriptReadsListener")
    }
}

impl Node {
    /// Returns a node that calls `report` for each script, before the script's reply is returned. `report` gets the call
    /// and the keys that the script has read, or `None` if they are unknown. For a script that has failed, it gets the
    /// declared keys.
    pub fn reporting_script_reads(
        &self,
        report: impl Fn(&RedisCall, Option<ScriptKeyUse>) + Send + Sync + 'static,
    ) -> Self {
        Self { script_reads: Some(ScriptReadsListener(Arc::new(report))), ..self.clone() }
    }
}

impl KeysHandle<'_> {
    /// Whether the leader is to report the reads of a request's scripts. Not with an idempotency key: the reply is
    /// recorded, and a repeat would report reads that are long out of date.
    pub(super) fn asks_for_script_reads(self, request: &WriteRequest) -> bool {
        self.node.script_reads.is_some() && request.has_scripts() && request.modifiers.is_none()
    }

    /// Reports the keys that a request's scripts have read, and removes those keys from the replies.
    pub(super) fn report_script_reads(self, request: &WriteRequest, result: &mut WriteResult) {
        let (Some(listener), WriteResult::Executed { results, .. }) = (&self.node.script_reads, result) else { return };
        for (call, result) in request.calls().zip(results).filter(|(call, _)| call.is_lua()) {
            let KeyCommandResult::Output(output) = result else { continue };
            if let RedisReply::WithReads(reply, keys) = output {
                listener.0(call, Some(std::mem::take(&mut **keys)));
                *output = std::mem::replace(reply, RedisReply::Nil);
            } else if output.failure().is_none() {
                listener.0(call, None);
            } else {
                // A client may cache an error that the script has chosen to return.
                let reads = call.as_script().map_or_else(Vec::new, |script| script.keys.to_vec());
                listener.0(call, Some(ScriptKeyUse { reads, changes: Vec::new() }));
            }
        }
    }
}
