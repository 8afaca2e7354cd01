//! Tells a caller which commands its scripts have run, for `MONITOR`, `INFO` and the audit log.

use std::fmt::Debug;
use std::sync::Arc;

use steadfast_state::entry::call::{RedisReply, ReportedCalls, ScriptCall, ScriptCallReport};
use steadfast_state::entry::reply::{KeyCommandResult, WriteResult};
use steadfast_state::entry::request::WriteRequest;

use super::KeysHandle;
use crate::Node;

pub trait ScriptCallListener: Debug + Send + Sync {
    fn wanted(&self) -> ReportedCalls;

    /// Takes a command of a script that has been applied, at this time of the wall clock.
    fn report(&self, call: &ScriptCall, at_ms: u64);

    /// Takes the counts of such a script's commands.
    fn count(&self, report: &ScriptCallReport);
}

impl Node {
    /// Returns a node that reports the commands of each script before it returns the script's reply.
    #[must_use]
    pub fn reporting_script_calls(&self, listener: Arc<dyn ScriptCallListener>) -> Self {
        Self { script_calls: Some(listener), ..self.clone() }
    }
}

impl KeysHandle<'_> {
    pub(super) fn wanted_script_calls(self, request: &WriteRequest) -> ReportedCalls {
        self.node.script_calls.as_ref().filter(|_| request.has_scripts()).map(|it| it.wanted()).unwrap_or_default()
    }

    /// Reports the commands that a request's scripts have run, and removes them from the replies.
    pub(super) fn report_script_calls(self, result: &mut WriteResult) {
        let (Some(listener), WriteResult::Executed { results, .. }) = (&self.node.script_calls, result) else { return };
        for result in results {
            if let KeyCommandResult::Output(RedisReply::WithCalls(reply, report)) = result {
                listener.count(report);
                report.calls.iter().for_each(|call| listener.report(call, self.node.wall_ms()));
                for poll in report.calls.iter().filter_map(ScriptCall::to_poll) {
                    self.note_poll(&poll);
                }
                *result = KeyCommandResult::Output(std::mem::replace(reply, RedisReply::Nil));
            }
        }
    }
}
