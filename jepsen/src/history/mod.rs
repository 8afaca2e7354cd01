//! The history: one JSON event per line, in the order in which one process recorded them.
//!
//! ```text
//!   {"index":17,"time":1234567890,"process":3,"type":"invoke","f":"write","key":"k1","value":42}
//!   {"index":18,"time":1234609123,"process":3,"type":"ok","f":"write","key":"k1","value":42,
//!    "node":2,"shard":1,"revision":88,"applied":1042,...}
//! ```
//!
//! The format is Jepsen's, so other checkers can read it: an operation is an `invoke` and the same
//! process's next `ok`, `fail` or `info`. `fail` is definitely not applied; `info` is indeterminate
//! and may still be applied, so its process is never reused. Times are nanoseconds since the start
//! of the run on one monotonic clock: an invocation is stamped before its first byte is sent, a
//! completion after the last byte of the response is read.
//!
//! Written by a `HistoryRecorder`, read back as an [`OperationHistory`] of operations.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

mod operations;
mod recorder;

pub(crate) use operations::{
    EventPosition, FaultInterval, HistoryKeyId, JepsenOpOutcome, ReadHistoryError, collect_fault_intervals,
    read_history_file,
};
pub use operations::{InvokeCompletionPairer, JepsenClientOperation, OperationHistory};
pub(crate) use recorder::{Completion, HistoryRecorder, Invocation, PendingInvocation, Stopwatch};

/// One line of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEvent {
    /// Its index in the history, from 0.
    pub index: u64,
    /// When the event was noted, in nanoseconds since the run began, by one monotonic clock.
    #[serde(rename = "time")]
    pub time_ns: u64,
    /// The client, or the part of the harness, that acts.
    pub process: HistoryProcess,
    /// Which part of an operation the event is.
    #[serde(rename = "type")]
    pub kind: HistoryEventType,
    /// What is done.
    #[serde(rename = "f")]
    pub function: JepsenOpFunction,
    /// The key that the operation acts on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// On an `invoke` what is asked for, on an `ok` what was answered. On a `fail` of a condition that did not
    /// hold: what the key is instead.
    #[serde(flatten)]
    pub answer: HistoryEventPayload,
    /// Why the event is a `fail` or an `info`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// For a fault: its `name` and schedule `step`, which its heal repeats, the `nodes` affected
    /// and, once known, whether it took effect (`bit`) with the `evidence`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<serde_json::Value>,
    /// Of a comparison: the replicas of the shard that were asked, at about the same time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<Vec<ReplicaHashReport>>,
}

/// The arguments of a request, or the result and metadata of a response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryEventPayload {
    /// What was read, or what is written.
    pub value: HistoryValue,
    /// What a read asks for, or what its answer promises.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<ReadMode>,
    /// How long the key is to live, in milliseconds; of an answer, how long it still lives.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// The node that is asked, or the node whose state answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u32>,
    /// The key's shard.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
    /// The version of the key that was read, or that was made; of a delete that found nothing,
    /// none. On an `invoke`: the version that a compare-and-swap expects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The shard's count of mutations as of the answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied: Option<u64>,
    /// The term of the answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub term: Option<ObservedTerm>,
    /// The shard's own clock as of the answer, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_time_ms: Option<u64>,
    /// How old the answer is at most, in milliseconds, by the answer's own account.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub staleness_ms: Option<u64>,
    /// What a page of a list says besides its keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page: Option<HistoryKeyPageInfo>,
    /// Accounts of a bank: on the `invoke` of a transfer what is to be in them, on an answer what was read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub accounts: Vec<BankAccount>,
    /// The steps of a transaction on lists; on an answer, with their results.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<ListStep>,
    /// On an `invoke` of the `mixed` workload: the part of it that the operation belongs to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part: Option<String>,
    /// On an `invoke` of a pipelined command: the process of the command before it in the pipeline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub follows: Option<u64>,
    /// On an `invoke`: the number of the backup that the operation takes, restores or reads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<u64>,
}

/// An append or read in a transaction on lists. A list is named by the number in its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ListStep {
    Append {
        list: u64,
        item: u64,
        /// The list's length afterwards.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        length: Option<usize>,
    },
    Read {
        list: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        items: Option<Vec<u64>>,
    },
}

impl ListStep {
    pub(crate) fn list(&self) -> u64 {
        let (Self::Append { list, .. } | Self::Read { list, .. }) = self;
        *list
    }
}

/// Elle's notation: `[:append 3 17]` or `[:r 3 [16 17]]`.
impl fmt::Display for ListStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Append { list, item, .. } => write!(f, "[:append {list} {item}]"),
            Self::Read { list, items: None } => write!(f, "[:r {list} nil]"),
            Self::Read { list, items: Some(items) } => {
                write!(f, "[:r {list} [{}]]", items.iter().map(u64::to_string).collect::<Vec<_>>().join(" "))
            }
        }
    }
}

/// What one page of a listing of keys says beside its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryKeyPageInfo {
    /// Whether another page follows.
    pub(crate) more: bool,
    /// The shards that the page comes from, each with its count of mutations as of the page.
    pub(crate) shards: Vec<(u32, u64)>,
}

/// An account of a bank, and what is in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BankAccount {
    pub(crate) account: u32,
    /// What is in the account. It is never negative, unless something is wrong.
    pub(crate) balance: i64,
    /// The value that identifies the transfer which left this balance.
    pub(crate) by: u64,
    /// The version that the account has, or that a transfer expects; 0: no such key, or not reported.
    pub(crate) revision: u64,
    /// For a transfer across shards, whose versions do not compare: the `by` that it expects to find; 0: no such key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replaces: Option<u64>,
}

/// What a replica said of its state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaHashReport {
    pub(crate) node: u32,
    /// The last entry that the replica has applied, and that entry's term: `None` if the replica did not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) as_of: Option<(u64, ObservedTerm)>,
    /// The hash of the replica's state as of the entry in `as_of`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hash: Option<String>,
}

/// What the writers at the healthy nodes saw while another node was half alive: the `progress` of a heal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProgressRecord {
    pub(crate) watched_ms: u64,
    pub(crate) writers: Vec<ProgressWriterRecord>,
}

/// The writes to one shard through one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProgressWriterRecord {
    pub(crate) node: u32,
    pub(crate) shard: u32,
    /// When each write was acknowledged, counted from the start of the fault.
    pub(crate) acknowledged_ms: Vec<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_error: Option<String>,
}

/// The actor of an event in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum HistoryProcess {
    /// A client, which does one thing at a time. Its number is not used again after an operation that ended in
    /// `info`.
    Client(u64),
    /// The harness itself.
    Harness(HarnessActor),
}

/// A part of the harness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HarnessActor {
    /// The fault injector.
    Nemesis,
    /// The poller of replica state.
    Observer,
}

/// Which part of an operation an event is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HistoryEventType {
    /// The invocation.
    Invoke,
    /// Completed: the operation took effect.
    Ok,
    /// Completed: the operation did not take effect and never will.
    Fail,
    /// Indeterminate: the operation may have taken effect, or still may.
    Info,
}

/// What an operation in a history does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JepsenOpFunction {
    /// Reads a key; the value is null if there is no such key.
    Read,
    /// Stores a value.
    Write,
    /// Stores the second value of a pair if the key still holds the first, decided by its version. A
    /// null instead of the first: if there is no such key.
    Cas,
    /// Removes a key.
    Delete,
    /// Adds one to a counter; the value is the sum.
    Increment,
    /// Reads a counter; the value is null if nobody has counted yet.
    Count,
    /// Adds an element to the set: a key of its own.
    Add,
    /// Reads the whole set, key by key; the elements are in no order.
    ReadAll,
    /// Reads a page of the set by a list, from after the element that it is asked with; the elements are
    /// in the order of the list.
    List,
    /// Moves money between accounts of a bank, its key, if they are of the versions that it
    /// expects. Its value is its number.
    Transfer,
    /// Reads all accounts of a bank, its key, at once.
    Balances,
    /// Appends its value to a list; the answer is the new length.
    Append,
    /// Reads a whole list, in order.
    Range,
    /// Pushes its value to the end of a queue; the answer is the new length.
    Enqueue,
    /// Pops the first item of a queue; the value is null if it is empty.
    Dequeue,
    /// Appends to lists and reads them, atomically. It has steps instead of a key.
    Txn,
    /// Acquires a lock, its key, for a new session; the answer is the token and that session.
    Acquire,
    /// Releases the grant whose token is the operation's value. It succeeds only if that grant still holds.
    Release,
    /// Reads the token and the session of a lock's holder; the value is null if there is none.
    Observe,
    /// Opens a session with a TTL, and stores as many ephemeral keys as its value says. Its key names them all.
    Register,
    /// Counts the ephemeral keys of a `Register`, at one instant.
    LookUp,
    /// Closes the session of a `Register`. It succeeds also if the session has expired.
    Close,
    /// Reads a key through a near cache. The answer to a local hit has its staleness bound.
    NearRead,
    /// Takes a backup of the cluster. It succeeds if the response arrives to its end.
    Backup,
    /// Restores a backup into a new node, and reads that node. It fails only if the backup is rejected.
    Restore,
    /// Injects a fault, until [`JepsenOpFunction::Heal`].
    Fault,
    /// Repairs what was broken.
    Heal,
    /// Asks the replicas of a shard for the hash of their state.
    Compare,
    /// Marks the end; a history without it is truncated.
    End,
}

impl JepsenOpFunction {
    /// Returns whether the value of an operation with this function is a result rather than an argument.
    pub fn returns_value(self) -> bool {
        matches!(
            self,
            Self::Read
                | Self::ReadAll
                | Self::List
                | Self::Increment
                | Self::Count
                | Self::Range
                | Self::Dequeue
                | Self::Acquire
                | Self::Observe
                | Self::LookUp
                | Self::NearRead
        )
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Cas => "cas",
            Self::Delete => "delete",
            Self::Increment => "increment",
            Self::Count => "count",
            Self::Add => "add",
            Self::ReadAll => "read-all",
            Self::List => "list",
            Self::Transfer => "transfer",
            Self::Balances => "balances",
            Self::Append => "append",
            Self::Range => "range",
            Self::Enqueue => "enqueue",
            Self::Dequeue => "dequeue",
            Self::Txn => "txn",
            Self::Acquire => "acquire",
            Self::Release => "release",
            Self::Observe => "observe",
            Self::Register => "register",
            Self::LookUp => "look-up",
            Self::Close => "close",
            Self::NearRead => "near-read",
            Self::Backup => "backup",
            Self::Restore => "restore",
            Self::Fault => "fault",
            Self::Heal => "heal",
            Self::Compare => "compare",
            Self::End => "end",
        }
    }
}

/// What is written or was read. Values are unique in a run, so that each says which write it is of.
///
/// A pair and a list of two look alike in JSON: a value is a list unless it holds a null, and [`InvokeCompletionPairer`] knows
/// by the function what is meant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum HistoryValue {
    /// Nothing: there is no such key.
    #[default]
    Null,
    /// One value.
    One(u64),
    /// All elements of a set.
    Many(Vec<u64>),
    /// Of a compare-and-swap: what was there, and what is to be there.
    Pair(Option<u64>, u64),
}

/// What a read asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReadMode {
    /// The read reflects every write that was acknowledged before the read began.
    Linearizable,
    /// Linearizable, as long as the clocks of two nodes run at nearly the same rate.
    Lease,
    /// The answer may be old, and says how old at most.
    Stale,
}

/// The term of an answer: `5.2` is term 5, led by node 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ObservedTerm {
    /// The term.
    pub number: u64,
    /// The node that leads in the term.
    pub node: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"{0}\" is no term: it has the form 5.2, term and node")]
pub struct ParseTermError(String);

impl FromStr for ObservedTerm {
    type Err = ParseTermError;

    fn from_str(text: &str) -> Result<Self, ParseTermError> {
        let parts = text.split_once('.');
        let parsed =
            parts.and_then(|(number, node)| Some(Self { number: number.parse().ok()?, node: node.parse().ok()? }));
        parsed.ok_or_else(|| ParseTermError(text.to_owned()))
    }
}

impl TryFrom<String> for ObservedTerm {
    type Error = ParseTermError;

    fn try_from(text: String) -> Result<Self, ParseTermError> {
        text.parse()
    }
}

impl From<ObservedTerm> for String {
    fn from(term: ObservedTerm) -> Self {
        term.to_string()
    }
}

impl fmt::Display for ObservedTerm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.number, self.node)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use super::*;

    fn parse_event(line: &str) -> HistoryEvent {
        serde_json::from_str(line).expect("a good line")
    }

    fn temp_dir() -> tempfile::TempDir {
        tempfile::tempdir().expect("there is room for a file")
    }

    fn write_history_file(directory: &tempfile::TempDir, text: &str) -> PathBuf {
        let path = directory.path().join("history.jsonl");
        fs::write(&path, text).expect("there is room for a file");
        path
    }

    fn event_line(index: u64, process: u64, rest: &str) -> String {
        format!("{{\"index\":{index},\"time\":1{index},\"process\":{process},{rest}}}\n")
    }

    const INVOKE: &str = r#""type":"invoke","f":"read","key":"k""#;

    #[track_caller]
    fn assert_history_error(lines: &[String], expected: &str) {
        let directory = temp_dir();
        let error = read_history_file(&write_history_file(&directory, &lines.concat())).expect_err("it is misuse");
        assert!(error.to_string().contains(expected), "{error}");
    }

    #[test]
    fn history_event_value_is_parsed_according_to_its_f_field() {
        let cases = [
            (r#""f":"read","value":null"#, HistoryValue::Null),
            (r#""f":"read","value":7"#, HistoryValue::One(7)),
            (r#""f":"cas","value":[1,2]"#, HistoryValue::Pair(Some(1), 2)),
            (r#""f":"cas","value":[null,2]"#, HistoryValue::Pair(None, 2)),
            (r#""f":"read-all","value":[1,2]"#, HistoryValue::Many(vec![1, 2])),
            (r#""f":"read-all","value":[]"#, HistoryValue::Many(vec![])),
        ];
        for (members, value) in cases {
            let line = format!(r#"{{"index":0,"time":1,"process":3,"type":"invoke",{members}}}"#);
            assert_eq!(serde_json::to_string(&parse_event(&line)).expect("it is plain data"), line);
            let history = read_history_file(&write_history_file(&temp_dir(), &format!("{line}\n"))).expect(&line);
            assert_eq!(history.operations[0].value, value, "{line}");
        }
        for members in [
            r#""f":"cas","value":[1,2,3]"#,
            r#""f":"cas","value":1"#,
            r#""f":"cas","value":[null,2,3]"#,
            r#""f":"cas","value":[1,null]"#,
            r#""f":"read-all","value":[null,2]"#,
        ] {
            let line = format!(r#"{{"index":0,"time":1,"process":3,"type":"invoke",{members}}}"#);
            assert!(read_history_file(&write_history_file(&temp_dir(), &format!("{line}\n"))).is_err(), "{line}");
        }
    }

    #[test]
    fn history_process_names_and_terms_round_trip() {
        let line = r#"{"index":4,"time":1,"process":"nemesis","type":"info","f":"fault","value":null,"fault":{"name":"kill"}}"#;
        assert_eq!(parse_event(line).process, HistoryProcess::Harness(HarnessActor::Nemesis));
        assert_eq!(serde_json::to_string(&parse_event(line)).expect("it is plain data"), line);
        let line = line.replace("nemesis", "somebody");
        assert!(serde_json::from_str::<HistoryEvent>(&line).is_err());
        assert_eq!("5.2".parse(), Ok(ObservedTerm { number: 5, node: 2 }));
        assert_eq!(ObservedTerm { number: 5, node: 2 }.to_string(), "5.2");
        for bad in ["5", "5.", ".2", "5.2.1", "-5.2"] {
            assert!(bad.parse::<ObservedTerm>().is_err(), "{bad}");
        }
    }

    #[test]
    fn recorded_history_is_read_back() {
        let directory = temp_dir();
        let path = directory.path().join("history.jsonl");
        let recorder = HistoryRecorder::create(&path).expect("a new file");
        let call = |process, function, value| {
            let request = HistoryEventPayload { value, node: Some(1), ..HistoryEventPayload::default() };
            Invocation { process, function, key: Some("k".to_owned()), request }
        };
        let write = recorder.invoke(call(1, JepsenOpFunction::Write, HistoryValue::One(7)));
        let cas = recorder.invoke(call(2, JepsenOpFunction::Cas, HistoryValue::Pair(Some(7), 8)));
        recorder.record_nemesis_event(
            HistoryEventType::Info,
            JepsenOpFunction::Fault,
            serde_json::json!({"name": "kill"}),
        );
        let response = HistoryEventPayload {
            value: HistoryValue::One(7),
            revision: Some(3),
            term: Some(ObservedTerm { number: 5, node: 2 }),
            ..HistoryEventPayload::default()
        };
        recorder.complete(write, Completion::Ok(response.clone()));
        recorder.complete(cas, Completion::Info("timeout".to_owned()));
        let _open = recorder.invoke(call(3, JepsenOpFunction::Read, HistoryValue::Null));
        let mut swap = call(4, JepsenOpFunction::Cas, HistoryValue::Pair(Some(7), 9));
        swap.request.revision = Some(3);
        let now =
            HistoryEventPayload { revision: Some(4), applied: Some(5), value: HistoryValue::Null, ..response.clone() };
        recorder.complete(recorder.invoke(swap), Completion::Refused("412".to_owned(), now));
        recorder.record_replica_hashes(2, vec![ReplicaHashReport { node: 3, as_of: None, hash: None }]);
        assert_eq!(recorder.finish().expect("it was written"), 9);
        assert!(HistoryRecorder::create(&path).is_err(), "a history is not written over");

        let history = read_history_file(&path).expect("it was written so");
        let [write, cas, open, swap] = &history.operations[..] else { panic!("{history:?}") };
        assert_eq!((history.event_count, history.faults.len(), history.truncated_bytes), (9, 1, None));
        assert_eq!((history.comparisons.len(), history.comparisons[0].answer.shard), (1, Some(2)));
        assert_eq!((swap.expected_version, swap.error(), swap.ok_payload()), (Some(3), Some("412"), None));
        assert_eq!(swap.response().map(|(_, told)| (told.revision, told.applied)), Some((Some(4), Some(5))));
        assert_eq!(write.ok_payload(), Some(&response));
        assert_eq!((write.call.index, write.end_index()), (0, 3));
        assert_eq!((cas.end_index(), cas.end_time().map(|end| end.index)), (u64::MAX, Some(4)));
        assert_eq!((cas.value.clone(), cas.error()), (HistoryValue::Pair(Some(7), 8), Some("timeout")));
        assert_eq!((open.end_index(), open.end_time()), (u64::MAX, None));
        assert_eq!(history.key_name(write.key.expect("it has one")), "k");
    }

    #[test]
    fn history_recorder_puts_concurrent_clients_events_in_one_order() {
        let directory = temp_dir();
        let path = directory.path().join("history.jsonl");
        let recorder = HistoryRecorder::create(&path).expect("a new file");
        std::thread::scope(|scope| {
            for process in 0..8 {
                let recorder = &recorder;
                scope.spawn(move || {
                    for value in 0..500 {
                        let request =
                            HistoryEventPayload { value: HistoryValue::One(value), ..HistoryEventPayload::default() };
                        let function = JepsenOpFunction::Write;
                        let call = Invocation { process, function, key: None, request };
                        let begun = recorder.invoke(call);
                        recorder.complete(begun, Completion::Ok(HistoryEventPayload::default()));
                    }
                });
            }
        });
        drop(recorder);
        let history = read_history_file(&path).expect("indices are without a gap, times never go back");
        assert_eq!((history.event_count, history.operations.len()), (8_000, 4_000));
    }

    #[test]
    fn history_reader_drops_and_reports_an_unfinished_last_line() {
        let directory = temp_dir();
        let whole = event_line(0, 1, INVOKE);
        let history =
            read_history_file(&write_history_file(&directory, &format!("{whole}{{\"index\":1,"))).expect("cut");
        assert_eq!((history.event_count, history.truncated_bytes), (1, Some(11)));
        let history =
            read_history_file(&write_history_file(&directory, whole.trim_end())).expect("whole, but for its end");
        assert_eq!((history.event_count, history.truncated_bytes), (1, None));
        assert_history_error(&["{\"index\":0,\n".to_owned(), event_line(1, 1, INVOKE)], "line 1: ");
        let error = read_history_file(&directory.path().join("nothing")).expect_err("there is no such file");
        assert!(error.to_string().contains("nothing"), "{error}");
    }

    #[test]
    fn malformed_history_errors_name_the_line() {
        let ok = r#""type":"ok","f":"read","key":"k""#;
        assert_history_error(&[event_line(0, 1, INVOKE), event_line(1, 1, INVOKE)], "line 2: process 1 invokes while");
        assert_history_error(&[event_line(0, 1, ok)], "line 1: process 1 completes what it did not");
        assert_history_error(
            &[event_line(0, 1, INVOKE), event_line(1, 1, ok), event_line(2, 1, ok)],
            "line 3: process 1 completes",
        );
        let info = r#""type":"info","f":"read","key":"k""#;
        assert_history_error(
            &[event_line(0, 1, INVOKE), event_line(1, 1, info), event_line(2, 1, INVOKE)],
            "ended in info",
        );
        let other = r#""type":"ok","f":"write","key":"k""#;
        assert_history_error(
            &[event_line(0, 1, INVOKE), event_line(1, 1, other)],
            "line 2: process 1 completes another",
        );
        let other = r#""type":"ok","f":"read","key":"other""#;
        assert_history_error(
            &[event_line(0, 1, INVOKE), event_line(1, 1, other)],
            "line 2: process 1 completes another",
        );
        assert_history_error(&[event_line(0, 1, INVOKE), event_line(2, 1, ok)], "line 2: index 2 where 1 is due");
        let back = r#"{"index":1,"time":0,"process":2,"type":"invoke","f":"read"}"#;
        assert_history_error(&[event_line(0, 1, INVOKE), format!("{back}\n")], "line 2: its time 0 is before");
    }
}
