//! Pairs events into operations (invocation to completion) and faults (injection to heal).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::{
    BankAccount, HarnessActor, HistoryEvent, HistoryEventPayload, HistoryEventType, HistoryProcess, HistoryValue,
    JepsenOpFunction, ListStep, ProgressRecord, ReadMode,
};

/// A whole history, as operations in the order of their invocations.
#[derive(Clone, Debug, Default)]
pub struct OperationHistory {
    pub operations: Vec<JepsenClientOperation>,
    /// The names of the keys, indexed by [`HistoryKeyId`].
    pub(crate) keys: Vec<String>,
    /// What the nemesis did, event by event.
    pub(crate) faults: Vec<HistoryEvent>,
    /// The replicas' state hash reports.
    pub(crate) comparisons: Vec<HistoryEvent>,
    pub(crate) event_count: u64,
    pub(crate) last_ns: u64,
    /// How many bytes of an unfinished last line were cut.
    pub(crate) truncated_bytes: Option<usize>,
    pub(crate) has_end_marker: bool,
}

/// An index into [`OperationHistory::keys`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct HistoryKeyId(pub(crate) u32);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JepsenClientOperation {
    pub(crate) process: u64,
    pub(crate) function: JepsenOpFunction,
    pub(crate) key: Option<HistoryKeyId>,
    /// The value to write.
    pub(crate) value: HistoryValue,
    /// The requested consistency, if the operation is a read.
    pub(crate) mode: Option<ReadMode>,
    pub(crate) ttl_ms: Option<u64>,
    /// The node that was asked.
    pub(crate) node: Option<u32>,
    /// The version that a compare-and-swap expects, if given; none for an absent key.
    pub(crate) expected_version: Option<u64>,
    /// The account values to write.
    pub(crate) accounts: Vec<BankAccount>,
    /// The steps of a transaction, as it was invoked.
    pub(crate) steps: Vec<ListStep>,
    /// The part of the `mixed` workload that the operation belongs to.
    pub(crate) part: Option<String>,
    /// The process of the command before this one in a pipeline.
    pub(crate) follows: Option<u64>,
    /// The number of the backup that the operation takes, restores or reads.
    pub(crate) backup: Option<u64>,
    pub(crate) call: EventPosition,
    pub(crate) outcome: JepsenOpOutcome,
}

/// Where an event stands in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EventPosition {
    /// The index. It is unique, so it orders events with equal times.
    pub(crate) index: u64,
    /// Nanoseconds since the run began.
    pub(crate) time_ns: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JepsenOpOutcome {
    /// The operation took effect, before the event at this position.
    Ok(EventPosition, Box<HistoryEventPayload>),
    /// The operation never takes effect. A failed condition holds the key's actual state, which counts as a read.
    Fail(EventPosition, Box<str>, Option<Box<HistoryEventPayload>>),
    /// The operation may have taken effect, or may at any time since it was invoked: its client stopped
    /// waiting at this position, or the history ends before the client did.
    Open(Option<EventPosition>, Box<str>),
}

impl JepsenOpOutcome {
    /// Returns the type of the operation's completion in a history: `ok`, `fail` or `info`.
    pub(crate) fn completion_type(&self) -> &'static str {
        match self {
            Self::Ok(..) => "ok",
            Self::Fail(..) => "fail",
            Self::Open(..) => "info",
        }
    }
}

impl JepsenClientOperation {
    /// The payload of the response. `None` unless the operation succeeded.
    pub(crate) fn ok_payload(&self) -> Option<&HistoryEventPayload> {
        match &self.outcome {
            JepsenOpOutcome::Ok(_, response) => Some(response),
            JepsenOpOutcome::Fail(..) | JepsenOpOutcome::Open(..) => None,
        }
    }

    /// The steps of a transaction, with their results if it succeeded.
    pub(crate) fn steps_with_results(&self) -> &[ListStep] {
        self.ok_payload().map_or(&self.steps, |response| &response.steps)
    }

    /// The response and its time, for a success or a failed condition.
    pub(crate) fn response(&self) -> Option<(EventPosition, &HistoryEventPayload)> {
        match &self.outcome {
            JepsenOpOutcome::Ok(moment, answer) | JepsenOpOutcome::Fail(moment, _, Some(answer)) => {
                Some((*moment, answer))
            }
            JepsenOpOutcome::Fail(_, _, None) | JepsenOpOutcome::Open(..) => None,
        }
    }

    /// The index of the history event by which the operation took effect, if it did: `u64::MAX` if its outcome is
    /// unknown.
    pub(crate) fn end_index(&self) -> u64 {
        match &self.outcome {
            JepsenOpOutcome::Ok(moment, _) | JepsenOpOutcome::Fail(moment, ..) => moment.index,
            JepsenOpOutcome::Open(..) => u64::MAX,
        }
    }

    /// When the operation's client stopped waiting.
    pub(crate) fn end_time(&self) -> Option<EventPosition> {
        match &self.outcome {
            JepsenOpOutcome::Ok(moment, _) | JepsenOpOutcome::Fail(moment, ..) => Some(*moment),
            JepsenOpOutcome::Open(moment, _) => *moment,
        }
    }

    /// Why the operation failed, or why its outcome is unknown.
    pub(crate) fn error(&self) -> Option<&str> {
        match &self.outcome {
            JepsenOpOutcome::Ok(..) => None,
            JepsenOpOutcome::Fail(_, error, _) | JepsenOpOutcome::Open(_, error) => Some(error),
        }
    }
}

impl OperationHistory {
    pub(crate) fn key_name(&self, HistoryKeyId(id): HistoryKeyId) -> &str {
        &self.keys[id as usize]
    }
}

/// Why events do not make up operations.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EventPairingError {
    #[error("index {index} where {expected} is due: lines are missing, doubled or out of order")]
    Index { index: u64, expected: u64 },
    #[error("its time {time_ns} is before that of the line above, {before_ns}")]
    Time { time_ns: u64, before_ns: u64 },
    #[error("process {process} invokes while its last operation has not ended")]
    OverlappingOperations { process: u64 },
    #[error("process {process} invokes although an operation of it ended in info")]
    Crashed { process: u64 },
    #[error("process {process} completes what it did not invoke")]
    CompletionWithoutInvoke { process: u64 },
    #[error("process {process} completes another operation than the one it invoked")]
    Mismatch { process: u64 },
    #[error("a cas has a pair of values")]
    MissingPair,
    #[error("only a cas has a null in a list")]
    UnexpectedPair,
    #[error("more than 2^32 keys")]
    TooManyKeys,
}

#[derive(Debug, Default)]
pub struct InvokeCompletionPairer {
    history: OperationHistory,
    ids: BTreeMap<String, HistoryKeyId>,
    clients: BTreeMap<u64, HistoryClientState>,
}

#[derive(Clone, Copy, Debug)]
enum HistoryClientState {
    /// Holds the index of the client's pending operation.
    Pending(usize),
    Idle,
    /// The client's last operation may never end.
    Crashed,
}

impl InvokeCompletionPairer {
    pub fn add_event(&mut self, mut event: HistoryEvent) -> Result<(), EventPairingError> {
        let (expected, before_ns) = (self.history.event_count, self.history.last_ns);
        if event.index != expected {
            return Err(EventPairingError::Index { index: event.index, expected });
        }
        if event.time_ns < before_ns {
            return Err(EventPairingError::Time { time_ns: event.time_ns, before_ns });
        }
        event.answer.value = normalize_and_check_cas_pair(event.function, event.answer.value)?;
        self.history.event_count += 1;
        self.history.last_ns = event.time_ns;
        self.history.has_end_marker = event.function == JepsenOpFunction::End;
        match (event.process, event.kind) {
            _ if self.history.has_end_marker => {}
            (HistoryProcess::Harness(HarnessActor::Nemesis), _) => self.history.faults.push(event),
            (HistoryProcess::Harness(HarnessActor::Observer), _) => self.history.comparisons.push(event),
            (HistoryProcess::Client(process), HistoryEventType::Invoke) => self.invoke(process, event)?,
            (
                HistoryProcess::Client(process),
                HistoryEventType::Ok | HistoryEventType::Fail | HistoryEventType::Info,
            ) => {
                self.complete(process, event)?;
            }
        }
        Ok(())
    }

    /// Records that the history's last line was unfinished.
    pub(crate) fn mark_truncated(&mut self, bytes: usize) {
        self.history.truncated_bytes = Some(bytes);
    }

    /// Returns the operations. Those without an end stay open.
    pub fn finish(self) -> OperationHistory {
        self.history
    }

    fn invoke(&mut self, process: u64, event: HistoryEvent) -> Result<(), EventPairingError> {
        let waits = HistoryClientState::Pending(self.history.operations.len());
        match self.clients.entry(process) {
            Entry::Vacant(entry) => {
                entry.insert(waits);
            }
            Entry::Occupied(mut entry) => match entry.get() {
                HistoryClientState::Pending(_) => return Err(EventPairingError::OverlappingOperations { process }),
                HistoryClientState::Crashed => return Err(EventPairingError::Crashed { process }),
                HistoryClientState::Idle => *entry.get_mut() = waits,
            },
        }
        let key = event.key.map(|name| self.intern_key(name)).transpose()?;
        let HistoryEventPayload { value, mode, ttl_ms, node, revision, accounts, steps, part, follows, backup, .. } =
            event.answer;
        self.history.operations.push(JepsenClientOperation {
            process,
            function: event.function,
            key,
            value,
            mode,
            ttl_ms,
            node,
            expected_version: revision,
            accounts,
            steps,
            part,
            follows,
            backup,
            call: EventPosition { index: event.index, time_ns: event.time_ns },
            outcome: JepsenOpOutcome::Open(None, "no end was noted".into()),
        });
        Ok(())
    }

    fn complete(&mut self, process: u64, event: HistoryEvent) -> Result<(), EventPairingError> {
        let client = self.clients.get_mut(&process);
        let Some(client) = client else { return Err(EventPairingError::CompletionWithoutInvoke { process }) };
        let HistoryClientState::Pending(place) = *client else {
            return Err(EventPairingError::CompletionWithoutInvoke { process });
        };
        let operation = &mut self.history.operations[place];
        let key = operation.key.map(|HistoryKeyId(id)| &self.history.keys[id as usize]);
        if event.function != operation.function || event.key.as_ref().is_some_and(|k| Some(k) != key) {
            return Err(EventPairingError::Mismatch { process });
        }
        *client =
            if event.kind == HistoryEventType::Info { HistoryClientState::Crashed } else { HistoryClientState::Idle };
        let moment = EventPosition { index: event.index, time_ns: event.time_ns };
        let error = || event.error.clone().unwrap_or_default().into();
        operation.outcome = match event.kind {
            HistoryEventType::Fail => {
                let told = event.answer.applied.is_some() || !event.answer.accounts.is_empty();
                JepsenOpOutcome::Fail(moment, error(), told.then(|| Box::new(event.answer)))
            }
            HistoryEventType::Info => JepsenOpOutcome::Open(Some(moment), error()),
            HistoryEventType::Ok | HistoryEventType::Invoke => JepsenOpOutcome::Ok(moment, Box::new(event.answer)),
        };
        Ok(())
    }

    fn intern_key(&mut self, name: String) -> Result<HistoryKeyId, EventPairingError> {
        if let Some(id) = self.ids.get(&name) {
            return Ok(*id);
        }
        let id = u32::try_from(self.history.keys.len()).ok().ok_or(EventPairingError::TooManyKeys)?;
        self.history.keys.push(name.clone());
        self.ids.insert(name, HistoryKeyId(id));
        Ok(HistoryKeyId(id))
    }
}

/// Turns a compare-and-swap's list of two into a pair. Fails if `value` has the wrong shape for `function`.
fn normalize_and_check_cas_pair(
    function: JepsenOpFunction,
    value: HistoryValue,
) -> Result<HistoryValue, EventPairingError> {
    match (function, value) {
        (JepsenOpFunction::Cas, HistoryValue::Many(list)) if list.len() == 2 => {
            Ok(HistoryValue::Pair(Some(list[0]), list[1]))
        }
        (JepsenOpFunction::Cas, HistoryValue::Many(_) | HistoryValue::One(_)) => Err(EventPairingError::MissingPair),
        (JepsenOpFunction::Cas, value) => Ok(value),
        (_, HistoryValue::Pair(..)) => Err(EventPairingError::UnexpectedPair),
        (_, value) => Ok(value),
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadHistoryError {
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("line {line}: {why}")]
    Line { line: u64, why: String },
}

pub(crate) fn read_history_file(path: &Path) -> Result<OperationHistory, ReadHistoryError> {
    let io = |source| ReadHistoryError::Io { path: path.to_owned(), source };
    let file = File::open(path).map_err(io)?;
    let mut input = BufReader::with_capacity(1 << 18, file);
    let mut pairing = InvokeCompletionPairer::default();
    let mut line = Vec::new();
    for number in 1.. {
        line.clear();
        if input.read_until(b'\n', &mut line).map_err(io)? == 0 {
            break;
        }
        let at = |why| ReadHistoryError::Line { line: number, why };
        match serde_json::from_slice::<HistoryEvent>(&line) {
            Ok(event) => pairing.add_event(event).map_err(|error| at(error.to_string()))?,
            // Whoever wrote it was killed in the middle of this line.
            Err(_) if !line.ends_with(b"\n") => {
                pairing.mark_truncated(line.len());
                break;
            }
            Err(error) => return Err(at(error.to_string())),
        }
    }
    Ok(pairing.finish())
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FaultInterval {
    pub(crate) name: String,
    /// The fault's index in the schedule, if recorded: two faults of one name may overlap.
    pub(crate) step: Option<u64>,
    pub(crate) from_ns: u64,
    /// When the fault was repaired, if it was.
    pub(crate) until_ns: Option<u64>,
    pub(crate) nodes: Vec<u64>,
    /// Whether the fault took effect, according to its events.
    pub(crate) took_effect: Option<bool>,
    /// Whether the fault had no effect for a recorded reason, such as a rejected request.
    pub(crate) is_excused: bool,
    /// The completed membership change, if the fault was one.
    pub(crate) change: Option<CompletedMembershipChange>,
    /// How the other nodes served, if the fault left one half alive.
    pub(crate) progress: Option<ProgressRecord>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CompletedMembershipChange {
    /// What operators call the change, such as `replace`.
    pub(crate) kind: String,
    /// When the cluster was executing the change, excluding rejected attempts.
    pub(crate) during_ns: Range<u64>,
}

/// Returns a history's faults in start order. Events are grouped, until healed, by the fault's name and, if both have
/// one, by its number in the schedule; a heal without a name ends all.
pub(crate) fn collect_fault_intervals(history: &OperationHistory) -> Vec<FaultInterval> {
    let mut faults: Vec<FaultInterval> = Vec::new();
    for event in &history.faults {
        let (name, step) = (fault_name(event), fault_event_step_number(event));
        let is_it = |fault: &&mut FaultInterval| {
            let same_step = fault.step.zip(step).is_none_or(|(one, other)| one == other);
            let same_name = name.is_none_or(|name| fault.name == name);
            fault.until_ns.is_none() && same_name && same_step
        };
        if event.function == JepsenOpFunction::Heal {
            for fault in faults.iter_mut().filter(is_it) {
                merge_fault_event(fault, event);
                fault.until_ns = Some(event.time_ns);
            }
        } else if let Some(fault) = faults.iter_mut().find(is_it) {
            merge_fault_event(fault, event);
        } else {
            let name = name.unwrap_or("fault").to_owned();
            let from_ns = event.time_ns;
            let (until_ns, nodes, took_effect, is_excused, change) = (None, Vec::new(), None, false, None);
            let mut fault =
                FaultInterval { name, step, from_ns, until_ns, nodes, took_effect, is_excused, change, progress: None };
            merge_fault_event(&mut fault, event);
            faults.push(fault);
        }
    }
    faults
}

fn fault_name(event: &HistoryEvent) -> Option<&str> {
    event.fault.as_ref()?.get("name")?.as_str()
}

fn fault_event_step_number(event: &HistoryEvent) -> Option<u64> {
    event.fault.as_ref()?.get("step")?.as_u64()
}

/// Parses the membership change that an event reports, requested at `asked_ns`.
fn parse_membership_change(said: &serde_json::Value, asked_ns: u64) -> Option<CompletedMembershipChange> {
    let kind = said.get("kind")?.as_str().filter(|_| said["state"] == "done")?;
    let ns = |name: &str| Some(said.get(name)?.as_u64()?.saturating_mul(1_000_000));
    let from_ns = asked_ns.saturating_add(ns("begun_after_ms")?);
    let during_ns = from_ns..from_ns.saturating_add(ns("lasted_ms")?);
    Some(CompletedMembershipChange { kind: kind.to_owned(), during_ns })
}

fn merge_fault_event(fault: &mut FaultInterval, event: &HistoryEvent) {
    let Some(said) = &event.fault else { return };
    fault.is_excused |= said.get("void").is_some();
    if fault.change.is_none() && !fault.is_excused {
        fault.change = parse_membership_change(said, fault.from_ns);
    }
    if let Some(progress) = said.get("progress") {
        // One that cannot be read has no writers, so it proves nothing.
        fault.progress = Some(serde_json::from_value(progress.clone()).unwrap_or_default());
    }
    if let Some(bit) = said.get("bit").and_then(serde_json::Value::as_bool) {
        fault.took_effect = Some(fault.took_effect.unwrap_or_default() || bit);
    }
    let nodes = said.get("nodes").and_then(serde_json::Value::as_array);
    for node in nodes.into_iter().flatten().filter_map(serde_json::Value::as_u64) {
        if !fault.nodes.contains(&node) {
            fault.nodes.push(node);
        }
    }
}
