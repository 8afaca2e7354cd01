//! Records a history during a run.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::{Answer, Event, Function, Kind, Part, Process, Replica};

/// Writes a history, one line an event. All clients share one.
///
/// Index and time are assigned under one lock, so line order is time order. The caller must call
/// [`Recorder::invoke`] before sending the first byte and [`Recorder::complete`] after reading the
/// last.
///
/// A line that cannot be written does not stop the clients: from then on nothing is written, and
/// [`Recorder::finish`] says so.
#[derive(Debug)]
pub(crate) struct Recorder {
    began: Stopwatch,
    file: Mutex<Lines<BufWriter<File>>>,
}

#[derive(Debug)]
struct Lines<W: Write> {
    out: W,
    count: u64,
    failed: Option<io::Error>,
}

/// What a client is about to do.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    /// Which client: a number that is not used again after an operation that ended in `info`.
    pub(crate) process: u64,
    pub(crate) function: Function,
    pub(crate) key: Option<String>,
    /// What it asks for, and whom.
    pub(crate) asked: Answer,
}

/// How an operation ended.
#[derive(Clone, Debug)]
pub(crate) enum End {
    Ok(Answer),
    /// It was certainly not done, and never will be: why.
    Fail(String),
    /// The same, for its condition does not hold: why, and what the key is instead.
    Refused(String, Answer),
    /// It may have been done, or may be yet: why.
    Info(String),
}

/// An operation that has begun, and is to be completed.
#[must_use = "complete it, or leave it open on purpose: then its process must not be used again"]
#[derive(Debug)]
pub(crate) struct Begun(Call);

impl Recorder {
    /// Begins a history in a new file. Its time begins now.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let out = BufWriter::with_capacity(1 << 16, File::create_new(path)?);
        let file = Mutex::new(Lines { out, count: 0, failed: None });
        Ok(Self { began: Stopwatch::start(), file })
    }

    /// Records that an operation begins. To be called before its first byte is sent.
    pub(crate) fn invoke(&self, call: Call) -> Begun {
        let key = call.key.clone();
        let event = blank(Process::Client(call.process), Kind::Invoke, call.function);
        self.append(Event { key, answer: call.asked.clone(), ..event });
        Begun(call)
    }

    /// Records how an operation ended. To be called once the last byte of its answer was read.
    pub(crate) fn complete(&self, Begun(call): Begun, end: End) {
        let value = call.asked.value;
        let (kind, error, answer) = match end {
            End::Ok(answer) => (Kind::Ok, None, answer),
            End::Refused(why, answer) => (Kind::Fail, Some(why), Answer { value, ..answer }),
            End::Fail(why) => (Kind::Fail, Some(why), Answer { value, ..Answer::default() }),
            End::Info(why) => (Kind::Info, Some(why), Answer { value, ..Answer::default() }),
        };
        let event = blank(Process::Client(call.process), kind, call.function);
        self.append(Event { key: call.key, answer, error, ..event });
    }

    /// Records what was broken or repaired, and hands all lines so far to the operating system.
    pub(crate) fn nemesis(&self, kind: Kind, function: Function, fault: serde_json::Value) {
        let event = blank(Process::Harness(Part::Nemesis), kind, function);
        self.append(Event { fault: Some(fault), ..event });
        self.lines().flush();
    }

    /// Records what the replicas of a shard said of their state.
    pub(crate) fn compare(&self, shard: u32, replicas: Vec<Replica>) {
        let event = blank(Process::Harness(Part::Observer), Kind::Info, Function::Compare);
        let answer = Answer { shard: Some(shard), ..Answer::default() };
        self.append(Event { answer, replicas: Some(replicas), ..event });
    }

    pub(crate) fn end(&self) {
        self.append(blank(Process::Harness(Part::Observer), Kind::Info, Function::End));
    }

    fn append(&self, event: Event) {
        let mut lines = self.lines();
        // Under the lock, so that the order of the lines is that of the times.
        let time_ns = u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX);
        lines.append(Event { time_ns, ..event });
    }

    /// Writes what is left and returns the count of lines, or why the history is incomplete.
    pub(crate) fn finish(&self) -> io::Result<u64> {
        let mut lines = self.lines();
        lines.flush();
        match lines.failed.take() {
            None => Ok(lines.count),
            Some(error) => Err(error),
        }
    }

    fn lines(&self) -> MutexGuard<'_, Lines<BufWriter<File>>> {
        self.file.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<W: Write> Lines<W> {
    fn append(&mut self, event: Event) {
        let event = Event { index: self.count, ..event };
        self.attempt(|out| {
            serde_json::to_writer(&mut *out, &event)?;
            out.write_all(b"\n")
        });
        self.count += 1;
    }

    fn flush(&mut self) {
        self.attempt(W::flush);
    }

    /// Does it, unless something failed before: a history with a hole would be worse than a short
    /// one.
    fn attempt(&mut self, work: impl FnOnce(&mut W) -> io::Result<()>) {
        if self.failed.is_none() {
            self.failed = work(&mut self.out).err();
        }
    }
}

fn blank(process: Process, kind: Kind, function: Function) -> Event {
    let (key, answer, error, fault, replicas) = (None, Answer::default(), None, None, None);
    Event { index: 0, time_ns: 0, process, kind, function, key, answer, error, fault, replicas }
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
