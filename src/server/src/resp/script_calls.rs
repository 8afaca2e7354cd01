//! Shows the commands that a client's scripts have run to monitors, and writes their flushes to the audit log.

use std::sync::Arc;

use steadfast_service::keys::script_calls::ScriptCallListener;
use steadfast_state::entry::call::{ReportedCalls, ScriptCall};

use super::monitor::{MonitorRegistry, format_line};
use crate::access::audit::AuditActor;
use crate::access::{Authenticator, ClientLogin};

#[derive(Debug)]
pub(crate) struct ScriptCallReporter {
    authenticator: Arc<Authenticator>,
    actor: AuditActor,
    /// `None`: the client's port has no `MONITOR`.
    monitors: Option<Arc<MonitorRegistry>>,
}

impl ScriptCallReporter {
    pub(super) fn attach(
        ClientLogin { node, actor }: ClientLogin,
        authenticator: &Arc<Authenticator>,
        monitors: Option<Arc<MonitorRegistry>>,
    ) -> ClientLogin {
        let reporter = Self { authenticator: Arc::clone(authenticator), actor: actor.clone(), monitors };
        ClientLogin { node: node.reporting_script_calls(Arc::new(reporter)), actor }
    }

    /// Returns a login whose scripts' flushes reach the audit log.
    pub(crate) fn attach_for_audit(login: ClientLogin, authenticator: &Arc<Authenticator>) -> ClientLogin {
        Self::attach(login, authenticator, None)
    }

    fn active_monitors(&self) -> Option<&MonitorRegistry> {
        self.monitors.as_deref().filter(|it| it.is_active())
    }
}

impl ScriptCallListener for ScriptCallReporter {
    fn wanted(&self) -> ReportedCalls {
        if self.active_monitors().is_some() { ReportedCalls::All } else { ReportedCalls::Audited }
    }

    fn report(&self, call: &ScriptCall, at_ms: u64) {
        if let Some(monitors) = self.active_monitors() {
            monitors.send(&format_line(at_ms, call.db, "lua", &call.words, call.words.len()));
        }
        if let Some(action) = call.audit_action() {
            let mut change = self.authenticator.audit.begin_change(&self.actor, action.to_owned());
            change.outcome = "applied";
            change.detail = Some(format!("by a script, in database {}", call.db));
        }
    }
}
