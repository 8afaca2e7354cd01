//! Records a history during a run.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{
    HarnessActor, HistoryEvent, HistoryEventPayload, HistoryEventType, HistoryProcess, JepsenOpFunction,
    ReplicaHashReport,
};

/// Writes a history, one line an event. All clients share one recorder.
///
/// Index and time are assigned under one lock, so line order is time order. The caller must call
/// [`HistoryRecorder::invoke`] before sending the first byte and [`HistoryRecorder::complete`] after reading the
/// last.
///
/// A line that cannot be written does not stop the clients: from then on nothing is written, and
/// [`HistoryRecorder::finish`] says so.
#[derive(Debug)]
pub(crate) struct HistoryRecorder {
    began: Stopwatch,
    file: Mutex<HistoryLineWriter<BufWriter<File>>>,
}

#[derive(Debug)]
struct HistoryLineWriter<W: Write> {
    out: W,
    count: u64,
    failed: Option<io::Error>,
}

#[derive(Clone, Debug)]
pub(crate) struct Invocation {
    /// Which client: a number that is not used again after an operation that ended in `info`.
    pub(crate) process: u64,
    pub(crate) function: JepsenOpFunction,
    pub(crate) key: Option<String>,
    pub(crate) request: HistoryEventPayload,
}

#[derive(Clone, Debug)]
pub(crate) enum Completion {
    Ok(HistoryEventPayload),
    /// The operation certainly took no effect, and never will. Holds the reason.
    Fail(String),
    /// A failed condition: the reason, and the key's actual state.
    Refused(String, HistoryEventPayload),
    /// The operation may have taken effect, or still may. Holds the reason.
    Info(String),
}

#[must_use = "complete it, or leave it open on purpose: then its process must not be used again"]
#[derive(Debug)]
pub(crate) struct PendingInvocation(Invocation);

impl HistoryRecorder {
    /// Begins a history in a new file. Its time begins now.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let out = BufWriter::with_capacity(1 << 16, File::create_new(path)?);
        let file = Mutex::new(HistoryLineWriter { out, count: 0, failed: None });
        Ok(Self { began: Stopwatch::start(), file })
    }

    /// Records that an operation begins. To be called before its first byte is sent.
    pub(crate) fn invoke(&self, call: Invocation) -> PendingInvocation {
        let key = call.key.clone();
        let event = blank_event(HistoryProcess::Client(call.process), HistoryEventType::Invoke, call.function);
        self.append(HistoryEvent { key, answer: call.request.clone(), ..event });
        PendingInvocation(call)
    }

    /// Records how an operation ended. Call it after reading the response's last byte.
    pub(crate) fn complete(&self, PendingInvocation(call): PendingInvocation, end: Completion) {
        let value = call.request.value;
        let (kind, error, answer) = match end {
            Completion::Ok(answer) => (HistoryEventType::Ok, None, answer),
            Completion::Refused(why, answer) => {
                (HistoryEventType::Fail, Some(why), HistoryEventPayload { value, ..answer })
            }
            Completion::Fail(why) => {
                (HistoryEventType::Fail, Some(why), HistoryEventPayload { value, ..HistoryEventPayload::default() })
            }
            Completion::Info(why) => {
                (HistoryEventType::Info, Some(why), HistoryEventPayload { value, ..HistoryEventPayload::default() })
            }
        };
        let event = blank_event(HistoryProcess::Client(call.process), kind, call.function);
        self.append(HistoryEvent { key: call.key, answer, error, ..event });
    }

    /// Records what was broken or repaired, and hands all lines so far to the operating system.
    pub(crate) fn record_nemesis_event(
        &self,
        kind: HistoryEventType,
        function: JepsenOpFunction,
        fault: serde_json::Value,
    ) {
        let event = blank_event(HistoryProcess::Harness(HarnessActor::Nemesis), kind, function);
        self.append(HistoryEvent { fault: Some(fault), ..event });
        self.file.lock().flush();
    }

    pub(crate) fn record_replica_hashes(&self, shard: u32, replicas: Vec<ReplicaHashReport>) {
        let event = blank_event(
            HistoryProcess::Harness(HarnessActor::Observer),
            HistoryEventType::Info,
            JepsenOpFunction::Compare,
        );
        let answer = HistoryEventPayload { shard: Some(shard), ..HistoryEventPayload::default() };
        self.append(HistoryEvent { answer, replicas: Some(replicas), ..event });
    }

    pub(crate) fn write_end_marker(&self) {
        self.append(blank_event(
            HistoryProcess::Harness(HarnessActor::Observer),
            HistoryEventType::Info,
            JepsenOpFunction::End,
        ));
    }

    fn append(&self, event: HistoryEvent) {
        let mut lines = self.file.lock();
        // Under the lock, so that the order of the lines is that of the times.
        let time_ns = u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX);
        lines.append(HistoryEvent { time_ns, ..event });
    }

    /// Writes the buffered lines and returns the count of all lines, or why the history is incomplete.
    pub(crate) fn finish(&self) -> io::Result<u64> {
        let mut lines = self.file.lock();
        lines.flush();
        match lines.failed.take() {
            None => Ok(lines.count),
            Some(error) => Err(error),
        }
    }
}

impl<W: Write> HistoryLineWriter<W> {
    fn append(&mut self, event: HistoryEvent) {
        let event = HistoryEvent { index: self.count, ..event };
        self.write_unless_failed(|out| {
            serde_json::to_writer(&mut *out, &event)?;
            out.write_all(b"\n")
        });
        self.count += 1;
    }

    fn flush(&mut self) {
        self.write_unless_failed(W::flush);
    }

    /// Writes nothing after a failure: a history with a hole would be worse than a short one.
    fn write_unless_failed(&mut self, work: impl FnOnce(&mut W) -> io::Result<()>) {
        if self.failed.is_none() {
            self.failed = work(&mut self.out).err();
        }
    }
}

fn blank_event(process: HistoryProcess, kind: HistoryEventType, function: JepsenOpFunction) -> HistoryEvent {
    let (key, answer, error, fault, replicas) = (None, HistoryEventPayload::default(), None, None, None);
    HistoryEvent { index: 0, time_ns: 0, process, kind, function, key, answer, error, fault, replicas }
}

/// The only clock: monotonic, for history times and search deadlines.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stopwatch(Instant);

impl Stopwatch {
    #[expect(clippy::disallowed_methods, reason = "the one door; histories are of real time")]
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn elapsed(self) -> Duration {
        self.0.elapsed()
    }
}
