//! Sessions, locks, leaders and sequential keys.

use serde_json::{Value, json};
use steadfast_client::api::session::{ClaimView, ListedLock, LockView, SHARED_PERMITS, SequentialKey, SessionView};
use steadfast_client::api::units::format_ms;

use super::escape::escape_line;
use super::style::TerminalStyle;
use super::table::{or_dash, table_fitted_to_width};

#[derive(Clone, Debug)]
pub enum SessionOutput {
    Sessions(Vec<SessionView>),
    Session(SessionView),
    Opened(SessionView),
    Closed,
    Sequential(SequentialKey),
    Lock(LockView),
    Locks(Vec<ListedLock>),
    Leader(Option<ClaimView>),
}

impl SessionOutput {
    pub(super) fn to_table(&self, style: TerminalStyle) -> String {
        match self {
            Self::Sessions(sessions) => session_table(sessions, style),
            Self::Session(session) => {
                let locks =
                    session.locks.iter().map(|lock| format!("\nholds or awaits {}", escape_line(lock.as_bytes())));
                let keys = session.keys.iter().map(|key| format!("\nhas the key {}", escape_line(key.as_bytes())));
                session_table(std::slice::from_ref(session), style) + &locks.chain(keys).collect::<String>()
            }
            Self::Opened(session) => session.id.to_string(),
            Self::Sequential(stored) => escape_line(key_text(stored).as_bytes()),
            Self::Closed => "closed".to_owned(),
            Self::Lock(lock) if lock.holder_count == 0 => "free".to_owned(),
            Self::Lock(lock) => {
                let rows = lock.holders.iter().chain(&lock.waiters).map(claim_row).collect();
                let table = table_fitted_to_width(&["SESSION", "STATE", "MODE", "FENCE", "VALUE"], rows, &[], style);
                format!("{table}\n{} holding, {} waiting", lock.holder_count, lock.waiter_count)
            }
            Self::Locks(locks) if locks.is_empty() => "no lock is held".to_owned(),
            Self::Locks(locks) => {
                let row = |ListedLock { name, holder_count, waiter_count }: &ListedLock| {
                    vec![escape_line(name.as_bytes()), holder_count.to_string(), waiter_count.to_string()]
                };
                table_fitted_to_width(&["LOCK", "HOLDING", "WAITING"], locks.iter().map(row).collect(), &[], style)
            }
            Self::Leader(None) => "no leader".to_owned(),
            Self::Leader(Some(ClaimView { value, fence, .. })) => {
                format!("{} leads, with fence {}", escape_line(value.as_bytes()), fence.unwrap_or_default())
            }
        }
    }

    /// Returns the ids of the sessions or holders, the names of the locks, or the leader's value.
    pub(super) fn to_raw(&self) -> String {
        match self {
            Self::Sessions(sessions) => sessions.iter().map(|session| format!("{}\n", session.id)).collect(),
            Self::Session(session) | Self::Opened(session) => format!("{}\n", session.id),
            Self::Sequential(stored) => format!("{}\n", key_text(stored)),
            Self::Closed => String::new(),
            Self::Lock(lock) => lock.holders.iter().map(|holder| format!("{}\n", holder.session)).collect(),
            Self::Locks(locks) => locks.iter().map(|lock| format!("{}\n", lock.name)).collect(),
            Self::Leader(leader) => format!("{}\n", leader.as_ref().map_or("", |leader| &leader.value)),
        }
    }

    pub(super) fn to_json(&self) -> Value {
        match self {
            Self::Sessions(sessions) => json!({ "sessions": sessions }),
            Self::Session(session) | Self::Opened(session) => json!(session),
            Self::Sequential(stored) => json!(stored),
            Self::Closed => json!({ "closed": true }),
            Self::Lock(lock) => json!(lock),
            Self::Locks(locks) => json!({ "locks": locks }),
            Self::Leader(leader) => json!({ "leader": leader }),
        }
    }
}

fn key_text(stored: &SequentialKey) -> &str {
    stored.key.as_ref().or(stored.key64.as_ref()).map_or("", String::as_str)
}

fn session_table(sessions: &[SessionView], style: TerminalStyle) -> String {
    let row = |SessionView { id, ttl_ms, expires_in_ms, user, .. }: &SessionView| {
        let user = or_dash(Some(user.clone()).filter(|user| !user.is_empty()));
        vec![id.to_string(), user, format_ms(*ttl_ms), format_ms(*expires_in_ms)]
    };
    table_fitted_to_width(&["SESSION", "USER", "TTL", "EXPIRES IN"], sessions.iter().map(row).collect(), &[], style)
}

fn claim_row(ClaimView { session, fence, permits, value }: &ClaimView) -> Vec<String> {
    let mode = match *permits {
        1 => "exclusive".to_owned(),
        SHARED_PERMITS => "shared".to_owned(),
        permits => format!("{permits} permits"),
    };
    let state = if fence.is_some() { "holds" } else { "waits" }.to_owned();
    vec![session.to_string(), state, mode, or_dash(fence.map(|it| it.to_string())), escape_line(value.as_bytes())]
}
