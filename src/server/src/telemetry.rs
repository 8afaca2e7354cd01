//! Logging to standard error.
//!
//! The reader may be slow or gone, or its disk full. That must not delay requests or kill a task,
//! so a node's log lines go through a dedicated thread.
//!
//! ```text
//!   tracing --> writer --> queue, bounded --> thread "messages" --> standard error
//!                 |                             |
//!                 +-- waits, for an error ------+  it is often the last line before an exit
//! ```

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write};
use std::panic::PanicHookInfo;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use steadfast_config::logging::{LOG_FILTER_ENV, LogFormat};
use steadfast_raft::replica::NOISY_LOG_TARGET;
use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

/// Maximum lines that wait to be written. More are left out, and counted.
const LINES_MAX: usize = 4_096;
/// How long logging an error may block until it is written.
const WRITE_WAIT: Duration = Duration::from_millis(500);

/// Starts logging: info for a node, which has a format, and warnings for a command. Keep the result until exit, when it
/// flushes the last lines.
///
/// openraft warns of each heartbeat that does not arrive: hundreds a second while a peer is down.
/// The transport says once that the peer is gone, so only openraft's errors are shown.
pub fn init(node: Option<LogFormat>, verbose: u8, no_color: bool) -> Option<LogFlushGuard> {
    let default = match (node.is_some(), verbose) {
        (true, 0) => &format!("info,openraft=error,{NOISY_LOG_TARGET}=off,sled=warn"),
        (false, 0) => "warn",
        (_, 1) => "info,openraft=error,steadfast=debug",
        (_, _) => "trace",
    };
    let filter = match std::env::var(LOG_FILTER_ENV) {
        Ok(typed) if verbose == 0 => EnvFilter::new(filter_directives(&typed, default)),
        Ok(_) | Err(_) => EnvFilter::new(default),
    };
    let plain = no_color || std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let log_writer = node.map(|format| AsyncLogWriter::start(io::stderr(), format));
    let writer = match log_writer.clone() {
        Some(log_writer) => BoxMakeWriter::new(log_writer),
        None => BoxMakeWriter::new(io::stderr),
    };
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer)
        // It would report a failed write on standard error, and panic.
        .log_internal_errors(false);
    match node.unwrap_or_default() {
        LogFormat::Text => subscriber.with_ansi(!plain && io::stderr().is_terminal()).init(),
        LogFormat::Json => subscriber.json().flatten_event(true).with_span_list(false).init(),
    }
    if node.is_some() {
        std::panic::set_hook(Box::new(log_panic));
    }
    log_writer.map(LogFlushGuard)
}

/// Returns the filter. Without a global level the default applies, so a typo cannot hide why a node
/// exited.
fn filter_directives(typed: &str, default: &str) -> String {
    let parts = typed.split(',').map(str::trim).filter(|part| !part.is_empty());
    let parts = parts.map(|part| if part.eq_ignore_ascii_case("warning") { "warn" } else { part });
    let mut parts: Vec<_> = parts.collect();
    if !parts.iter().any(|part| part.parse::<LevelFilter>().is_ok()) {
        parts.insert(0, default);
    }
    parts.join(",")
}

/// Logs a panic in place of the standard hook, which would block on standard error.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let what = panic.payload_as_str().unwrap_or("it says nothing");
    let at = panic.location().map(ToString::to_string).unwrap_or_default();
    let thread = std::thread::current();
    let thread = thread.name().unwrap_or("unnamed");
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        tracing::error!(thread, at, "panicked: {what}\n{backtrace}");
    } else {
        tracing::error!(thread, at, "panicked: {what}");
    }
}

/// Writes log lines from a thread of its own. Clones share the thread.
#[derive(Clone, Debug)]
struct AsyncLogWriter {
    queue: SyncSender<QueuedLogLine>,
    state: Arc<LogWriterState>,
}

#[derive(Debug)]
struct QueuedLogLine {
    text: Vec<u8>,
    /// Notified once the line is written.
    waiting: Option<SyncSender<()>>,
}

#[derive(Debug, Default)]
struct LogWriterState {
    /// Lines that were left out since the last one that was written.
    lost: AtomicU64,
    /// Whether a wait has timed out since the last line was written; if so, nobody else waits.
    is_stuck: AtomicBool,
}

impl AsyncLogWriter {
    fn start(output: impl Write + Send + 'static, format: LogFormat) -> Self {
        let (queue, lines) = sync_channel(LINES_MAX);
        let state = Arc::<LogWriterState>::default();
        let known = Arc::clone(&state);
        let thread = std::thread::Builder::new().name("messages".to_owned());
        let writing = thread.spawn(move || write_loop(&lines, output, &known, format));
        // It ends with the process.
        drop(writing.expect("the system has a thread for messages"));
        Self { queue, state }
    }

    fn enqueue(&self, text: &[u8]) {
        if self.queue.try_send(QueuedLogLine { text: text.to_owned(), waiting: None }).is_err() {
            self.state.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Flushes the queue, with a timeout, unless the writer is stuck.
    fn flush_with_timeout(&self) {
        let (waiting, written) = sync_channel(1);
        let last = QueuedLogLine { text: Vec::new(), waiting: Some(waiting) };
        if self.state.is_stuck.load(Ordering::Relaxed) || self.queue.try_send(last).is_err() {
            return;
        }
        if written.recv_timeout(WRITE_WAIT).is_err() {
            self.state.is_stuck.store(true, Ordering::Relaxed);
        }
    }
}

/// Writes lines until all senders are gone, dropping those that fail.
fn write_loop(lines: &Receiver<QueuedLogLine>, mut output: impl Write, state: &LogWriterState, format: LogFormat) {
    for QueuedLogLine { text, waiting } in lines {
        let lost = state.lost.swap(0, Ordering::Relaxed);
        let told = match (lost, format) {
            (0, _) => Ok(()),
            (_, LogFormat::Text) => writeln!(output, "({lost} log lines were dropped: they could not be written)"),
            (_, LogFormat::Json) => {
                writeln!(output, r#"{{"level":"WARN","message":"log lines were dropped","lines":{lost}}}"#)
            }
        };
        if told.and_then(|()| output.write_all(&text)).is_err() {
            state.lost.fetch_add(lost + u64::from(!text.is_empty()), Ordering::Relaxed);
        }
        state.is_stuck.store(false, Ordering::Relaxed);
        if let Some(waiting) = waiting {
            // Whoever waited may have given up.
            waiting.try_send(()).unwrap_or_default();
        }
    }
}

#[derive(Debug)]
struct TracingEventWriter<'a> {
    log_writer: &'a AsyncLogWriter,
    is_error: bool,
}

impl<'a> MakeWriter<'a> for AsyncLogWriter {
    type Writer = TracingEventWriter<'a>;

    fn make_writer(&'a self) -> TracingEventWriter<'a> {
        TracingEventWriter { log_writer: self, is_error: false }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> TracingEventWriter<'a> {
        TracingEventWriter { log_writer: self, is_error: *event.level() == Level::ERROR }
    }
}

impl Write for TracingEventWriter<'_> {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.log_writer.enqueue(text);
        if self.is_error {
            self.log_writer.flush_with_timeout();
        }
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Flushes the last lines before the process ends.
#[derive(Debug)]
pub struct LogFlushGuard(AsyncLogWriter);

impl Drop for LogFlushGuard {
    fn drop(&mut self) {
        self.0.flush_with_timeout();
    }
}

#[cfg(test)]
mod tests {

    use parking_lot::Mutex;

    use super::*;

    #[derive(Clone, Debug, Default)]
    struct MockStderr {
        written: Arc<Mutex<Vec<u8>>>,
        is_full: Arc<AtomicBool>,
        /// Held while the reader reads nothing.
        reader: Arc<Mutex<()>>,
    }

    impl Write for MockStderr {
        fn write(&mut self, text: &[u8]) -> io::Result<usize> {
            drop(self.reader.lock());
            if self.is_full.load(Ordering::Relaxed) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.written.lock().extend_from_slice(text);
            Ok(text.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl MockStderr {
        fn text(&self) -> String {
            String::from_utf8(self.written.lock().clone()).expect("text")
        }
    }

    /// Unlike `flush_with_timeout`, also waits while the queue is full.
    fn wait_until_written(log_writer: &AsyncLogWriter) {
        let (waiting, written) = sync_channel(1);
        let last = QueuedLogLine { text: Vec::new(), waiting: Some(waiting) };
        log_writer.queue.send(last).expect("the thread runs");
        written.recv().expect("the thread runs");
    }

    #[test]
    fn invalid_log_level_does_not_silence_logging() {
        for (typed, expected) in [
            ("", "info"),
            ("debug", "debug"),
            ("Warning", "warn"),
            ("inof", "info,inof"),
            ("openraft=debug", "info,openraft=debug"),
            ("info, openraft=debug,", "info,openraft=debug"),
        ] {
            assert_eq!(filter_directives(typed, "info"), expected, "{typed}");
        }
    }

    #[test]
    fn unwritable_log_lines_are_counted_and_logging_continues() {
        let output = MockStderr::default();
        let log_writer = AsyncLogWriter::start(output.clone(), LogFormat::Text);
        log_writer.enqueue(b"one\n");
        wait_until_written(&log_writer);
        output.is_full.store(true, Ordering::Relaxed);
        log_writer.enqueue(b"two\n");
        log_writer.enqueue(b"three\n");
        wait_until_written(&log_writer);
        output.is_full.store(false, Ordering::Relaxed);
        let mut error = TracingEventWriter { log_writer: &log_writer, is_error: true };
        error.write_all(b"four\n").expect("it takes all");
        let missing = "(2 log lines were dropped: they could not be written)";
        assert_eq!(output.text(), format!("one\n{missing}\nfour\n"));
    }

    #[test]
    fn stalled_reader_of_log_output_does_not_block_logging() {
        let output = MockStderr::default();
        let log_writer = AsyncLogWriter::start(output.clone(), LogFormat::Text);
        let still = output.reader.lock();
        for _ in 0..2 * LINES_MAX {
            TracingEventWriter { log_writer: &log_writer, is_error: true }.write_all(b"x\n").expect("it takes all");
        }
        drop(still);
        wait_until_written(&log_writer);
        log_writer.enqueue(b"last\n");
        wait_until_written(&log_writer);
        let text = output.text();
        assert!(text.contains("log lines were dropped") && text.ends_with("last\n"), "{text}");
    }
}
