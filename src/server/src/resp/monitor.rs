//! `MONITOR`: each command that a port receives, as a line to the administrators who watch it.
//!
//! Without monitors a command costs one atomic load. A monitor never slows the clients: it is disconnected when it
//! falls behind.

use std::collections::VecDeque;
use std::fmt::{Display, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use parking_lot::Mutex;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::Failure;
use tokio::sync::Notify;

use super::clients::RedisClientInfo;
use super::reply::{ReplyBuffer, RespVersion};
use crate::listener::SMALL_BYTES;

const MONITORS_MAX: usize = 8;
/// Most bytes that wait for one monitor. Monitors share their lines, so this is about the bound for all monitors.
const BACKLOG_BYTES_MAX: usize = 8 << 20;
/// What a queued line takes besides its text.
const LINE_OVERHEAD_BYTES: usize = 48;
/// Most bytes shown of an argument.
const ARG_BYTES_MAX: usize = 1 << 10;
/// The length past which a line takes no further argument.
const LINE_BYTES: usize = 8 << 10;

#[derive(Debug, Default)]
pub(super) struct MonitorRegistry {
    is_active: AtomicBool,
    backlogs: Mutex<Vec<Arc<MonitorBacklog>>>,
}

#[derive(Debug)]
struct MonitorBacklog {
    client: Arc<RedisClientInfo>,
    /// The lines, and the bytes that they take.
    lines: Mutex<(VecDeque<Arc<str>>, usize)>,
    filled: Notify,
}

/// A monitoring client. Dropping it ends the monitoring.
#[derive(Debug)]
pub(super) struct Monitor {
    registry: Arc<MonitorRegistry>,
    backlog: Arc<MonitorBacklog>,
}

impl MonitorRegistry {
    pub(super) fn register(self: &Arc<Self>, client: &Arc<RedisClientInfo>) -> Result<Monitor, Failure> {
        let mut backlogs = self.backlogs.lock();
        if backlogs.len() == MONITORS_MAX {
            return Err(format!("this port already has {MONITORS_MAX} monitors; close one first").into());
        }
        let backlog =
            Arc::new(MonitorBacklog { client: Arc::clone(client), lines: Mutex::default(), filled: Notify::new() });
        backlogs.push(Arc::clone(&backlog));
        self.is_active.store(true, Relaxed);
        Ok(Monitor { registry: Arc::clone(self), backlog })
    }

    pub(super) fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    pub(super) fn send(&self, line: &str) {
        let line = Arc::<str>::from(line);
        for backlog in self.backlogs.lock().iter() {
            let (lines, bytes) = &mut *backlog.lines.lock();
            *bytes += LINE_OVERHEAD_BYTES + line.len();
            if *bytes <= BACKLOG_BYTES_MAX {
                lines.push_back(Arc::clone(&line));
                backlog.filled.notify_one();
            } else {
                // The bytes stay counted, so no line follows the gap.
                lines.clear();
                backlog.client.abort();
            }
        }
    }
}

impl Monitor {
    /// Appends a batch of lines. Returns whether there were any.
    pub(super) fn write_lines(&self, replies: &mut ReplyBuffer, protocol: RespVersion) -> bool {
        let (lines, bytes) = &mut *self.backlog.lines.lock();
        let has_lines = !lines.is_empty();
        while replies.len() < SMALL_BYTES
            && let Some(line) = lines.pop_front()
        {
            *bytes -= LINE_OVERHEAD_BYTES + line.len();
            replies.put(&RedisReply::Status(line.to_string().into()), protocol);
        }
        has_lines
    }

    /// Waits until there may be lines.
    pub(super) async fn lines_ready(&self) {
        self.backlog.filled.notified().await;
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        let mut backlogs = self.registry.backlogs.lock();
        backlogs.retain(|it| !Arc::ptr_eq(it, &self.backlog));
        self.registry.is_active.store(!backlogs.is_empty(), Relaxed);
    }
}

/// Formats a command as Redis does. Words after the first `shown` are redacted.
pub(super) fn format_line(at_ms: u64, database: u8, client: impl Display, args: &[Bytes], shown: usize) -> String {
    let mut line = format!("{}.{:03}000 [{database} {client}]", at_ms / 1_000, at_ms % 1_000);
    for (at, arg) in args.iter().enumerate() {
        if LINE_BYTES < line.len() {
            write!(line, " \"... ({} more arguments)\"", args.len() - at).expect("a text takes all");
            break;
        }
        let arg = if at < shown { &arg[..] } else { b"(redacted)" };
        let (head, rest) = arg.split_at(arg.len().min(ARG_BYTES_MAX));
        line.push_str(" \"");
        for byte in head {
            match byte {
                b'\'' => line.push('\''),
                _ => line.extend(byte.escape_ascii().map(char::from)),
            }
        }
        if !rest.is_empty() {
            write!(line, "... ({} more bytes)", rest.len()).expect("a text takes all");
        }
        line.push('"');
    }
    line
}
