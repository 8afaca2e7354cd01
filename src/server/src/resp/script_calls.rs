//! Shows the commands that a client's scripts have run to monitors, counts them, and writes their flushes to the audit
//! log.

use std::sync::Arc;

use steadfast_service::keys::script_calls::ScriptCallListener;
use steadfast_state::entry::call::{ReportedCalls, ScriptCall, ScriptCallReport};

use super::counters::PerThreadCounters;
use super::monitor::{MonitorRegistry, format_line};
use crate::access::audit::AuditActor;
use crate::access::{Authenticator, ClientLogin};

#[derive(Debug)]
pub(crate) struct ScriptCallReporter {
    authenticator: Arc<Authenticator>,
    actor: AuditActor,
    /// `None`: the client's port has neither `MONITOR` nor `INFO`.
    port: Option<(Arc<MonitorRegistry>, Arc<PerThreadCounters>)>,
}

impl ScriptCallReporter {
    pub(super) fn attach(
        ClientLogin { node, actor }: ClientLogin,
        authenticator: &Arc<Authenticator>,
        port: Option<(Arc<MonitorRegistry>, Arc<PerThreadCounters>)>,
    ) -> ClientLogin {
        let reporter = Self { authenticator: Arc::clone(authenticator), actor: actor.clone(), port };
        ClientLogin { node: node.reporting_script_calls(Arc::new(reporter)), actor }
    }

    /// Returns a login whose scripts' flushes reach the audit log.
    pub(crate) fn attach_for_audit(login: ClientLogin, authenticator: &Arc<Authenticator>) -> ClientLogin {
        Self::attach(login, authenticator, None)
    }

    fn active_monitors(&self) -> Option<&MonitorRegistry> {
        self.port.as_ref().map(|(monitors, _)| &**monitors).filter(|it| it.is_active())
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

    fn count(&self, report: &ScriptCallReport) {
        if let Some((_, counters)) = &self.port {
            counters.of_this_thread().count_script_calls(report.known_counts());
        }
    }
}
