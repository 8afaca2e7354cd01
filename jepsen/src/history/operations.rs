//! Pairs events into operations (invocation to completion) and faults (injection to heal).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::{Account, Answer, Event, Function, Kind, Mode, Part, Process, Value};

/// A whole history, as operations in the order of their invocations.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// What clients did.
    pub operations: Vec<Operation>,
    /// The names of the keys; operations know them by their place here.
    pub(crate) keys: Vec<String>,
    /// What the nemesis did, event by event.
    pub(crate) faults: Vec<Event>,
    /// What replicas said of their states, event by event.
    pub(crate) comparisons: Vec<Event>,
    pub(crate) events: u64,
    pub(crate) last_ns: u64,
    /// How many bytes of an unfinished last line were cut.
    pub(crate) cut_bytes: Option<usize>,
    /// Whether its last line is the mark of its end.
    pub(crate) ended: bool,
}

/// A key, by its place in [`History::keys`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct KeyId(pub(crate) u32);

/// Something a client did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub(crate) process: u64,
    pub(crate) function: Function,
    pub(crate) key: Option<KeyId>,
    /// What it was to write.
    pub(crate) value: Value,
    /// What it asked for, if it is a read.
    pub(crate) mode: Option<Mode>,
    pub(crate) ttl_ms: Option<u64>,
    /// The node that was asked.
    pub(crate) node: Option<u32>,
    /// The version that a compare-and-swap expects, if given; none for an absent key.
    pub(crate) counts_on: Option<u64>,
    /// What was to be in accounts.
    pub(crate) accounts: Vec<Account>,
    /// When it was invoked.
    pub(crate) call: Moment,
    pub(crate) outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment {
    /// The index. It is unique, so it orders events with equal times.
    pub(crate) index: u64,
    /// Nanoseconds since the run began.
    pub(crate) time_ns: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It was done, before this moment.
    Ok(Moment, Box<Answer>),
    /// It was not done and never will be. If it was a condition that did not hold: what the key is
    /// instead, which is as good as a read.
    Fail(Moment, Box<str>, Option<Box<Answer>>),
    /// It may have been done, or may be at any time since it was invoked: its client stopped
    /// waiting then, or the history ends before it did.
    Open(Option<Moment>, Box<str>),
}

impl Outcome {
    /// Returns the type of its completion in a history: `ok`, `fail` or `info`.
    pub(crate) fn word(&self) -> &'static str {
        match self {
            Self::Ok(..) => "ok",
            Self::Fail(..) => "fail",
            Self::Open(..) => "info",
        }
    }
}

impl Operation {
    /// The answer, if it was done.
    pub(crate) fn answer(&self) -> Option<&Answer> {
        match &self.outcome {
            Outcome::Ok(_, answer) => Some(answer),
            Outcome::Fail(..) | Outcome::Open(..) => None,
        }
    }

    /// The response and its time, for a success or a failed condition.
    pub(crate) fn response(&self) -> Option<(Moment, &Answer)> {
        match &self.outcome {
            Outcome::Ok(moment, answer) | Outcome::Fail(moment, _, Some(answer)) => {
                Some((*moment, answer))
            }
            Outcome::Fail(_, _, None) | Outcome::Open(..) => None,
        }
    }

    /// The index by which it took effect, if it did: `u64::MAX` if it is open.
    pub(crate) fn end_index(&self) -> u64 {
        match &self.outcome {
            Outcome::Ok(moment, _) | Outcome::Fail(moment, ..) => moment.index,
            Outcome::Open(..) => u64::MAX,
        }
    }

    /// When its client stopped waiting.
    pub(crate) fn end(&self) -> Option<Moment> {
        match &self.outcome {
            Outcome::Ok(moment, _) | Outcome::Fail(moment, ..) => Some(*moment),
            Outcome::Open(moment, _) => *moment,
        }
    }

    /// Why it was not done, or why nobody knows.
    pub(crate) fn error(&self) -> Option<&str> {
        match &self.outcome {
            Outcome::Ok(..) => None,
            Outcome::Fail(_, error, _) | Outcome::Open(_, error) => Some(error),
        }
    }
}

impl History {
    pub(crate) fn key(&self, KeyId(id): KeyId) -> &str {
        &self.keys[id as usize]
    }
}

/// Why events do not make up operations.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PairingError {
    #[error("index {index} where {expected} is due: lines are missing, doubled or out of order")]
    Index { index: u64, expected: u64 },
    #[error("its time {time_ns} is before that of the line above, {before_ns}")]
    Time { time_ns: u64, before_ns: u64 },
    #[error("process {process} invokes while its last operation has not ended")]
    Busy { process: u64 },
    #[error("process {process} invokes although an operation of it ended in info")]
    Crashed { process: u64 },
    #[error("process {process} completes what it did not invoke")]
    Idle { process: u64 },
    #[error("process {process} completes another operation than the one it invoked")]
    Mismatch { process: u64 },
    #[error("a cas has a pair of values")]
    Pair,
    #[error("only a cas has a null in a list")]
    NoPair,
    #[error("more than 2^32 keys")]
    Keys,
}

/// Makes operations of events, one by one.
#[derive(Debug, Default)]
pub struct Pairing {
    history: History,
    ids: BTreeMap<String, KeyId>,
    clients: BTreeMap<u64, Client>,
}

/// What a client is up to.
#[derive(Clone, Copy, Debug)]
enum Client {
    /// It waits for the end of the operation at this place.
    Waits(usize),
    /// Its last operation ended.
    Idle,
    /// Its last operation may never end.
    Crashed,
}

impl Pairing {
    /// Takes the next event.
    pub fn take(&mut self, mut event: Event) -> Result<(), PairingError> {
        let (expected, before_ns) = (self.history.events, self.history.last_ns);
        if event.index != expected {
            return Err(PairingError::Index { index: event.index, expected });
        }
        if event.time_ns < before_ns {
            return Err(PairingError::Time { time_ns: event.time_ns, before_ns });
        }
        event.answer.value = by_function(event.function, event.answer.value)?;
        self.history.events += 1;
        self.history.last_ns = event.time_ns;
        self.history.ended = event.function == Function::End;
        match (event.process, event.kind) {
            _ if self.history.ended => {}
            (Process::Harness(Part::Nemesis), _) => self.history.faults.push(event),
            (Process::Harness(Part::Observer), _) => self.history.comparisons.push(event),
            (Process::Client(process), Kind::Invoke) => self.invoke(process, event)?,
            (Process::Client(process), Kind::Ok | Kind::Fail | Kind::Info) => {
                self.complete(process, event)?;
            }
        }
        Ok(())
    }

    /// Records that the last line was unfinished.
    pub(crate) fn cut(&mut self, bytes: usize) {
        self.history.cut_bytes = Some(bytes);
    }

    /// Returns the operations. Those without an end stay open.
    pub fn finish(self) -> History {
        self.history
    }

    fn invoke(&mut self, process: u64, event: Event) -> Result<(), PairingError> {
        let waits = Client::Waits(self.history.operations.len());
        match self.clients.entry(process) {
            Entry::Vacant(entry) => {
                entry.insert(waits);
            }
            Entry::Occupied(mut entry) => match entry.get() {
                Client::Waits(_) => return Err(PairingError::Busy { process }),
                Client::Crashed => return Err(PairingError::Crashed { process }),
                Client::Idle => *entry.get_mut() = waits,
            },
        }
        let key = event.key.map(|name| self.key(name)).transpose()?;
        let Answer { value, mode, ttl_ms, node, revision, accounts, .. } = event.answer;
        self.history.operations.push(Operation {
            process,
            function: event.function,
            key,
            value,
            mode,
            ttl_ms,
            node,
            counts_on: revision,
            accounts,
            call: Moment { index: event.index, time_ns: event.time_ns },
            outcome: Outcome::Open(None, "no end was noted".into()),
        });
        Ok(())
    }

    fn complete(&mut self, process: u64, event: Event) -> Result<(), PairingError> {
        let client = self.clients.get_mut(&process);
        let Some(client) = client else { return Err(PairingError::Idle { process }) };
        let Client::Waits(place) = *client else { return Err(PairingError::Idle { process }) };
        let operation = &mut self.history.operations[place];
        let key = operation.key.map(|KeyId(id)| &self.history.keys[id as usize]);
        if event.function != operation.function
            || event.key.as_ref().is_some_and(|k| Some(k) != key)
        {
            return Err(PairingError::Mismatch { process });
        }
        *client = if event.kind == Kind::Info { Client::Crashed } else { Client::Idle };
        let moment = Moment { index: event.index, time_ns: event.time_ns };
        let error = || event.error.clone().unwrap_or_default().into();
        operation.outcome = match event.kind {
            Kind::Fail => {
                let told = event.answer.applied.is_some();
                Outcome::Fail(moment, error(), told.then(|| Box::new(event.answer)))
            }
            Kind::Info => Outcome::Open(Some(moment), error()),
            Kind::Ok | Kind::Invoke => Outcome::Ok(moment, Box::new(event.answer)),
        };
        Ok(())
    }

    fn key(&mut self, name: String) -> Result<KeyId, PairingError> {
        if let Some(id) = self.ids.get(&name) {
            return Ok(*id);
        }
        let id = u32::try_from(self.history.keys.len()).ok().ok_or(PairingError::Keys)?;
        self.history.keys.push(name.clone());
        self.ids.insert(name, KeyId(id));
        Ok(KeyId(id))
    }
}

/// Returns what a value means to this function.
fn by_function(function: Function, value: Value) -> Result<Value, PairingError> {
    match (function, value) {
        (Function::Cas, Value::Many(list)) if list.len() == 2 => {
            Ok(Value::Pair(Some(list[0]), list[1]))
        }
        (Function::Cas, Value::Many(_) | Value::One(_)) => Err(PairingError::Pair),
        (Function::Cas, value) => Ok(value),
        (_, Value::Pair(..)) => Err(PairingError::NoPair),
        (_, value) => Ok(value),
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum HistoryError {
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("line {line}: {why}")]
    Line { line: u64, why: String },
}

pub(crate) fn read(path: &Path) -> Result<History, HistoryError> {
    let io = |source| HistoryError::Io { path: path.to_owned(), source };
    let file = File::open(path).map_err(io)?;
    let mut input = BufReader::with_capacity(1 << 18, file);
    let mut pairing = Pairing::default();
    let mut line = Vec::new();
    for number in 1.. {
        line.clear();
        if input.read_until(b'\n', &mut line).map_err(io)? == 0 {
            break;
        }
        let at = |why| HistoryError::Line { line: number, why };
        match serde_json::from_slice::<Event>(&line) {
            Ok(event) => pairing.take(event).map_err(|error| at(error.to_string()))?,
            // Whoever wrote it was killed in the middle of this line.
            Err(_) if !line.ends_with(b"\n") => {
                pairing.cut(line.len());
                break;
            }
            Err(error) => return Err(at(error.to_string())),
        }
    }
    Ok(pairing.finish())
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) name: String,
    /// Its place in the schedule, if it is told: two of one name may last at the same time.
    pub(crate) step: Option<u64>,
    pub(crate) from_ns: u64,
    /// When it was repaired, if it was.
    pub(crate) until_ns: Option<u64>,
    pub(crate) nodes: Vec<u64>,
    /// Whether it took effect, according to its events.
    pub(crate) bit: Option<bool>,
    /// Whether it had no effect for a recorded reason, such as a rejected request.
    pub(crate) void: bool,
    /// The completed membership change, if it was one.
    pub(crate) change: Option<Change>,
}

/// A membership change that was made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    /// What operators call it, such as `replace`.
    pub(crate) kind: String,
    /// When the cluster was executing it, excluding rejected attempts.
    pub(crate) during_ns: Range<u64>,
}

/// Returns the faults of a history in the order in which they began. Events belong to one fault by
/// its name and, where both tell it, its step, until it is healed; a heal without a name ends all.
pub(crate) fn faults(history: &History) -> Vec<Fault> {
    let mut faults: Vec<Fault> = Vec::new();
    for event in &history.faults {
        let (name, step) = (name(event), step(event));
        let is_it = |fault: &&mut Fault| {
            let same_step = fault.step.zip(step).is_none_or(|(one, other)| one == other);
            let same_name = name.is_none_or(|name| fault.name == name);
            fault.until_ns.is_none() && same_name && same_step
        };
        if event.function == Function::Heal {
            for fault in faults.iter_mut().filter(is_it) {
                note(fault, event);
                fault.until_ns = Some(event.time_ns);
            }
        } else if let Some(fault) = faults.iter_mut().find(is_it) {
            note(fault, event);
        } else {
            let name = name.unwrap_or("fault").to_owned();
            let from_ns = event.time_ns;
            let (until_ns, nodes, bit, void, change) = (None, Vec::new(), None, false, None);
            let mut fault = Fault { name, step, from_ns, until_ns, nodes, bit, void, change };
            note(&mut fault, event);
            faults.push(fault);
        }
    }
    faults
}

fn name(event: &Event) -> Option<&str> {
    event.fault.as_ref()?.get("name")?.as_str()
}

fn step(event: &Event) -> Option<u64> {
    event.fault.as_ref()?.get("step")?.as_u64()
}

/// Returns the membership change that an event says was made, where it was asked for at `asked_ns`.
fn change(said: &serde_json::Value, asked_ns: u64) -> Option<Change> {
    let kind = said.get("kind")?.as_str().filter(|_| said["state"] == "done")?;
    let ns = |name: &str| Some(said.get(name)?.as_u64()?.saturating_mul(1_000_000));
    let from_ns = asked_ns.saturating_add(ns("begun_after_ms")?);
    let during_ns = from_ns..from_ns.saturating_add(ns("lasted_ms")?);
    Some(Change { kind: kind.to_owned(), during_ns })
}

/// Adds what an event says of a fault.
fn note(fault: &mut Fault, event: &Event) {
    let Some(said) = &event.fault else { return };
    fault.void |= said.get("void").is_some();
    if fault.change.is_none() && !fault.void {
        fault.change = change(said, fault.from_ns);
    }
    if let Some(bit) = said.get("bit").and_then(serde_json::Value::as_bool) {
        fault.bit = Some(fault.bit.unwrap_or_default() || bit);
    }
    let nodes = said.get("nodes").and_then(serde_json::Value::as_array);
    for node in nodes.into_iter().flatten().filter_map(serde_json::Value::as_u64) {
        if !fault.nodes.contains(&node) {
            fault.nodes.push(node);
        }
    }
}
