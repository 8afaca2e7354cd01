//! The audit log: one JSON line per administrative change and per denied request.
//!
//! Lines contain no values, secrets or keys (keys are often secrets themselves). A dedicated thread
//! writes them and falls back to standard error, so a full disk neither blocks requests nor hides a
//! change.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::Serialize;
use serde_json::{Value, json};
use steadfast_raft::sys::clock::{Clock, SystemClock};
use steadfast_state::permissions::Denied;

/// Maximum lines that wait to be written.
const QUEUED_LINES_MAX: usize = 4_096;
/// Maximum denials logged per second, so that unauthenticated clients cannot fill the disk. The
/// next line counts the rest.
const REFUSALS_PER_SECOND_MAX: u32 = 20;
/// How many `ACL LOG` shows.
const RECENT_MAX: usize = 128;

/// Who did something.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Actor {
    /// `None`: not a known user.
    pub(crate) user: Option<String>,
    /// The name of the token that it logged in with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    pub(crate) source: IpAddr,
}

/// A denied request.
#[derive(Clone, Debug)]
pub(crate) struct Refused {
    pub(crate) time_ms: u64,
    pub(crate) actor: Actor,
    /// `auth`, `command`, `key` or `channel`.
    pub(crate) reason: &'static str,
    pub(crate) action: &'static str,
}

/// The audit log. By default it goes to standard error.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    file: Option<SyncSender<String>>,
    refusals: Mutex<Refusals>,
}

#[derive(Debug, Default)]
struct Refusals {
    recent: VecDeque<Refused>,
    second: u64,
    written: u32,
    skipped: u64,
}

/// A change in progress. It is logged on drop, so also if its client disconnects.
#[derive(Debug)]
pub(crate) struct Change<'a> {
    audit: &'a Audit,
    actor: &'a Actor,
    action: String,
    /// `applied`, `not_applied`, or `unknown` until set.
    pub(crate) outcome: &'static str,
    /// What it has set.
    pub(crate) detail: Option<String>,
}

impl Actor {
    pub(crate) fn unknown(source: IpAddr) -> Self {
        Self { user: None, token: None, source }
    }
}

impl Audit {
    /// Appends to a file. It is opened for each line, so it can be rotated by renaming it.
    pub(crate) fn to_file(path: PathBuf) -> io::Result<Self> {
        open(&path)?;
        let (queue, lines) = sync_channel::<String>(QUEUED_LINES_MAX);
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || {
            for line in lines {
                if let Err(error) = open(&path).and_then(|mut it| it.write_all(line.as_bytes())) {
                    tracing::warn!(%error, "the audit log cannot be written: {}", line.trim_end());
                }
            }
        })?;
        Ok(Self { file: Some(queue), refusals: Mutex::default() })
    }

    /// Starts recording a change.
    pub(crate) fn change<'a>(&'a self, actor: &'a Actor, action: String) -> Change<'a> {
        Change { audit: self, actor, action, outcome: "unknown", detail: None }
    }

    /// Records that a user lacked a permission.
    pub(super) fn denied(&self, actor: &Actor, denied: &Denied) {
        match denied {
            Denied::Login => self.refused(actor, "auth", "AUTH"),
            Denied::Command(action) => self.refused(actor, "command", action),
            Denied::Key(action) => self.refused(actor, "key", action),
            Denied::Channel(action) => self.refused(actor, "channel", action),
        }
    }

    /// Records a denial.
    pub(crate) fn refused(&self, actor: &Actor, reason: &'static str, action: &'static str) {
        let mut refusals = self.refusals();
        // Under the lock, so that the times come in order.
        let time_ms = SystemClock.wall_ms();
        let counted = refusals.count(Refused { time_ms, actor: actor.clone(), reason, action });
        drop(refusals);
        if let Some(skipped) = counted {
            let fields = json!({ "action": action, "reason": reason, "skipped": skipped });
            self.write("refused", actor, &fields);
        }
    }

    /// Returns the latest refusals, the newest first.
    pub(crate) fn recent(&self) -> Vec<Refused> {
        self.refusals().recent.iter().cloned().collect()
    }

    /// Clears the recent denials. The log file is unaffected.
    pub(crate) fn forget_recent(&self) {
        self.refusals().recent.clear();
    }

    fn write(&self, event: &str, actor: &Actor, fields: &Value) {
        #[derive(Serialize)]
        struct Line<'a> {
            time_ms: u64,
            event: &'a str,
            #[serde(flatten)]
            actor: &'a Actor,
            #[serde(flatten)]
            fields: &'a Value,
        }
        let line = Line { time_ms: SystemClock.wall_ms(), event, actor, fields };
        let line = serde_json::to_string(&line).expect("texts and numbers become JSON");
        let Some(file) = &self.file else { return tracing::info!(target: "audit", "{line}") };
        if let Err(TrySendError::Full(line) | TrySendError::Disconnected(line)) =
            file.try_send(line + "\n")
        {
            tracing::warn!("the audit log is behind: {}", line.trim_end());
        }
    }

    fn refusals(&self) -> MutexGuard<'_, Refusals> {
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Refusals {
    /// Counts a denial. If it is to be logged, returns how many before it were suppressed.
    fn count(&mut self, refused: Refused) -> Option<u64> {
        if self.second != refused.time_ms / 1_000 {
            (self.second, self.written) = (refused.time_ms / 1_000, 0);
        }
        self.recent.push_front(refused);
        self.recent.truncate(RECENT_MAX);
        if self.written == REFUSALS_PER_SECOND_MAX {
            self.skipped += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.skipped))
    }
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        let fields =
            json!({ "action": self.action, "outcome": self.outcome, "detail": self.detail });
        self.audit.write("change", self.actor, &fields);
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_refusals_is_counted_and_not_written() {
        let (mut refusals, actor) = (Refusals::default(), Actor::unknown([127, 0, 0, 1].into()));
        let mut count = |time_ms| {
            refusals.count(Refused {
                time_ms,
                actor: actor.clone(),
                reason: "auth",
                action: "AUTH",
            })
        };
        assert_eq!((1_000..2_000).filter_map(&mut count).count(), 20);
        assert_eq!([count(2_000), count(2_001)], [Some(980), Some(0)]);
        assert_eq!(refusals.recent.len(), RECENT_MAX);
    }
}
