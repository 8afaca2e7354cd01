//! The audit log: one JSON line per administrative change and per denied request.
//!
//! Lines contain no values, secrets or keys (keys are often secrets themselves). A dedicated thread
//! writes them and falls back to standard error, so a full or stalled disk neither blocks requests nor
//! hides a change.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{self, Seek, Write};
use std::net::IpAddr;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Value, json};
use steadfast_state::permissions::AccessDenied;
use steadfast_sys::clock::{Clock, SystemClock};

/// Maximum lines that wait to be written.
const QUEUED_LINES_MAX: usize = 4_096;
/// How long a line may wait for the file before it also goes to standard error.
const WRITE_WAIT: Duration = Duration::from_millis(500);
/// Maximum denials logged per second, so that unauthenticated clients cannot fill the disk. The
/// next line counts the rest.
const REFUSALS_PER_SECOND_MAX: u32 = 20;
/// How many recent denials `ACL LOG` shows.
const RECENT_MAX: usize = 128;

/// Who did something.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct AuditActor {
    /// `None`: not a known user.
    pub(crate) user: Option<String>,
    /// The name of the token that the user logged in with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    pub(crate) source: IpAddr,
}

#[derive(Clone, Debug)]
pub(crate) struct DenialRecord {
    pub(crate) time_ms: u64,
    pub(crate) actor: AuditActor,
    /// `auth`, `command`, `key` or `channel`.
    pub(crate) reason: &'static str,
    pub(crate) action: &'static str,
}

/// The audit log. By default it goes to standard error.
#[derive(Debug, Default)]
pub(crate) struct AuditLog {
    file: Option<SyncSender<String>>,
    refusals: Mutex<RecentDenials>,
}

#[derive(Debug, Default)]
struct RecentDenials {
    recent: VecDeque<DenialRecord>,
    second: u64,
    written: u32,
    skipped: u64,
}

/// An administrative change in progress. It is logged on drop, so also if its client disconnects.
#[derive(Debug)]
pub(crate) struct AuditOnDropGuard<'a> {
    audit: &'a AuditLog,
    actor: &'a AuditActor,
    action: String,
    /// `applied`, `not_applied`, or `unknown` until set.
    pub(crate) outcome: &'static str,
    /// What the change has set.
    pub(crate) detail: Option<String>,
    /// Whether it has turned out to be one of a stream's countless steps, which would bury the log.
    pub(crate) is_routine: bool,
}

impl AuditActor {
    pub(crate) fn unknown(source: IpAddr) -> Self {
        Self { user: None, token: None, source }
    }
}

impl AuditLog {
    #[cfg(test)]
    pub(crate) fn to_queue(queue: SyncSender<String>) -> Self {
        Self { file: Some(queue), refusals: Mutex::default() }
    }

    /// Appends to a file. It is opened for each line, so it can be rotated by renaming it.
    pub(crate) fn to_file(path: PathBuf) -> io::Result<Self> {
        open_for_append(&path)?;
        let (queue, lines) = sync_channel::<String>(QUEUED_LINES_MAX);
        let (to_file, for_file) = sync_channel::<String>(QUEUED_LINES_MAX);
        let (wrote, written) = sync_channel::<()>(QUEUED_LINES_MAX);
        let relay = move || relay_lines(&lines, &to_file, &written, WRITE_WAIT, log_late_line);
        std::thread::Builder::new().name("audit-relay".to_owned()).spawn(relay)?;
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || {
            for line in for_file {
                if let Err(error) = append_line(&path, &line) {
                    tracing::warn!(%error, "the audit log cannot be written: {}", line.trim_end());
                }
                // The relay ends only after the last line.
                wrote.send(()).unwrap_or_default();
            }
        })?;
        Ok(Self { file: Some(queue), refusals: Mutex::default() })
    }

    pub(crate) fn begin_change<'a>(&'a self, actor: &'a AuditActor, action: String) -> AuditOnDropGuard<'a> {
        AuditOnDropGuard { audit: self, actor, action, outcome: "unknown", detail: None, is_routine: false }
    }

    pub(super) fn record_access_denied(&self, actor: &AuditActor, denied: &AccessDenied) {
        match denied {
            AccessDenied::Login => self.record_denial(actor, "auth", "AUTH"),
            AccessDenied::Command(action) => self.record_denial(actor, "command", action),
            AccessDenied::Key(action) => self.record_denial(actor, "key", action),
            AccessDenied::Channel(action) => self.record_denial(actor, "channel", action),
        }
    }

    pub(crate) fn record_denial(&self, actor: &AuditActor, reason: &'static str, action: &'static str) {
        let mut refusals = self.refusals.lock();
        // Under the lock, so that the times come in order.
        let time_ms = SystemClock.wall_ms();
        let counted =
            refusals.record_and_throttle_logging(DenialRecord { time_ms, actor: actor.clone(), reason, action });
        drop(refusals);
        if let Some(skipped) = counted {
            let fields = json!({ "action": action, "reason": reason, "skipped": skipped });
            self.write_event("refused", actor, &fields);
        }
    }

    /// Returns the latest denials, newest first.
    pub(crate) fn recent_denials(&self) -> Vec<DenialRecord> {
        self.refusals.lock().recent.iter().cloned().collect()
    }

    /// Clears the recent denials. The log file is unaffected.
    pub(crate) fn clear_recent_denials(&self) {
        self.refusals.lock().recent.clear();
    }

    fn write_event(&self, event: &str, actor: &AuditActor, fields: &Value) {
        #[derive(Serialize)]
        struct AuditLine<'a> {
            time_ms: u64,
            event: &'a str,
            #[serde(flatten)]
            actor: &'a AuditActor,
            #[serde(flatten)]
            fields: &'a Value,
        }
        let line = AuditLine { time_ms: SystemClock.wall_ms(), event, actor, fields };
        let line = serde_json::to_string(&line).expect("texts and numbers become JSON");
        let Some(file) = &self.file else { return tracing::info!(target: "audit", "{line}") };
        if let Err(TrySendError::Full(line) | TrySendError::Disconnected(line)) = file.try_send(line + "\n") {
            log_late_line(&line);
        }
    }
}

impl RecentDenials {
    /// Counts a denial. If it is to be logged, returns how many before it were suppressed.
    fn record_and_throttle_logging(&mut self, refused: DenialRecord) -> Option<u64> {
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

impl Drop for AuditOnDropGuard<'_> {
    fn drop(&mut self) {
        if self.is_routine {
            return;
        }
        let fields = json!({ "action": self.action, "outcome": self.outcome, "detail": self.detail });
        self.audit.write_event("change", self.actor, &fields);
    }
}

/// Passes each line on to the file's thread, which confirms it by `written`. A line that is not confirmed within `wait`,
/// or is behind such a one, is also given to `on_late`: a node with a stalled disk may end before it can write again.
fn relay_lines(
    lines: &Receiver<String>,
    to_file: &SyncSender<String>,
    written: &Receiver<()>,
    wait: Duration,
    mut on_late: impl FnMut(&str),
) {
    let mut unconfirmed = 0;
    for line in lines {
        unconfirmed -= written.try_iter().count();
        let is_queued = to_file.try_send(line.clone()).is_ok();
        if unconfirmed != 0 || written.recv_timeout(wait).is_err() {
            unconfirmed += usize::from(is_queued);
            on_late(&line);
        }
    }
}

fn log_late_line(line: &str) {
    tracing::warn!("the audit log is behind: {}", line.trim_end());
}

/// Appends a line whole or not at all.
fn append_line(path: &Path, line: &str) -> io::Result<()> {
    let mut file = open_for_append(path)?;
    if !file.metadata()?.is_file() {
        return file.write_all(line.as_bytes());
    }
    // A crash can leave half a line too, and a file may be marked as append-only.
    let text = if ends_within_line(path).unwrap_or(false) { format!("\n{line}") } else { line.to_owned() };
    let written_bytes = file.write(text.as_bytes())?;
    let start = file.stream_position()?.saturating_sub(written_bytes as u64);
    file.write_all(&text.as_bytes()[written_bytes..]).or_else(|error| file.set_len(start).and(Err(error)))
}

fn ends_within_line(path: &Path) -> io::Result<bool> {
    let (file, mut last) = (File::open(path)?, *b"\n");
    file.read_at(&mut last, file.metadata()?.len().saturating_sub(1))?;
    Ok(last[0] != b'\n')
}

fn open_for_append(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denial_logging_is_rate_limited() {
        let (mut refusals, actor) = (RecentDenials::default(), AuditActor::unknown([127, 0, 0, 1].into()));
        let mut count = |time_ms| {
            refusals.record_and_throttle_logging(DenialRecord {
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

    #[test]
    fn a_line_does_not_continue_half_a_line() {
        let path = std::env::temp_dir().join(format!("steadfast-audit-half-{}", std::process::id()));
        std::fs::write(&path, "{\"time_ms\":1").unwrap();
        let audit = AuditLog::to_file(path.clone()).unwrap();
        audit.record_denial(&AuditActor::unknown([127, 0, 0, 1].into()), "auth", "AUTH");
        let read = || {
            std::thread::yield_now();
            std::fs::read_to_string(&path).unwrap()
        };
        let text = std::iter::repeat_with(read).find(|text| text.ends_with("}\n")).unwrap();
        std::fs::remove_file(&path).unwrap();
        assert!(serde_json::from_str::<Value>(text.lines().next_back().unwrap()).is_ok(), "{text}");
    }

    #[test]
    fn lines_that_a_stalled_file_does_not_take_are_also_logged() {
        let (queue, lines) = sync_channel(2);
        let (to_file, for_file) = sync_channel(2);
        let (_wrote, written) = sync_channel(2);
        for line in ["one", "two"] {
            queue.send(line.to_owned()).unwrap();
        }
        drop(queue);
        let mut late = Vec::new();
        relay_lines(&lines, &to_file, &written, Duration::ZERO, |line| late.push(line.to_owned()));
        assert_eq!(late, ["one", "two"]);
        assert_eq!(for_file.try_iter().collect::<Vec<_>>(), late, "the file gets them once its disk answers");
    }
}
