//! The backups of the `mixed` workload.
//!
//! A backup is a read of many keys whose result is known only after a restore. So reads of the counters, the set, the
//! lists of `txn` and the banks across shards are invoked when the backup begins, and completed from a node that it was
//! restored into. The checkers of those workloads take them for slow reads. A bank in one slot is left out, because it
//! is checked by revisions, which a restore changes.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use steadfast_client::ClientError;
use steadfast_client::exit::Exit;
use tokio::time::{Instant, sleep, timeout};

use crate::env::system::run_blocking;
use crate::history::{
    Completion, HistoryEventPayload, HistoryValue, Invocation, JepsenOpFunction, ListStep, PendingInvocation,
};
use crate::workload::bank::{Bank, payload_from_values};
use crate::workload::redis::{ListStepsForm, WorkloadRedisConnection};
use crate::workload::reply::WorkloadOpFailure;
use crate::workload::{FINAL_READ_TIMEOUT, JepsenNodeEndpoints, WorkloadContext, WorkloadKind, build_client};

/// The part of the `mixed` workload that backups count as.
pub(super) const BACKUP_PART: &str = "backup";

const BACKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a backup that failed, and how often a waiting client looks whether the workload has stopped.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Most backups of a run, which holds them in memory.
const BACKUPS_MAX: u64 = 32;
/// How many keys one request reads from a restored node.
const READ_BATCH_KEYS: usize = 50;

/// A backup that has arrived to its end.
#[derive(Debug)]
pub(crate) struct TakenBackup {
    pub(crate) number: u64,
    pub(crate) bytes: Vec<u8>,
    reads: Vec<(BackupRead, PendingInvocation)>,
}

/// What is read of a backup as one operation.
#[derive(Debug)]
enum BackupRead {
    Counter(String),
    Bank(Bank),
    /// The lists of this part, and a read of each.
    Lists(Arc<WorkloadContext>, Vec<ListStep>),
    /// All elements of this part.
    Set(Arc<WorkloadContext>),
}

/// Takes backups through one node after the other, until the workload stops.
pub(super) async fn run_backup_client(shared: Arc<WorkloadContext>) {
    let (mut number, mut due) = (1, Instant::now());
    for machine in shared.machines.iter().cycle() {
        while Instant::now() < due && !shared.is_stopped() {
            sleep(RETRY_INTERVAL).await;
        }
        if shared.is_stopped() || BACKUPS_MAX < number {
            return;
        }
        let taken = take_backup(&shared, machine, number).await;
        due = Instant::now() + if taken.is_some() { shared.backup_interval } else { RETRY_INTERVAL };
        number += u64::from(taken.is_some());
        shared.backups.lock().extend(taken);
    }
}

async fn take_backup(shared: &WorkloadContext, machine: &JepsenNodeEndpoints, number: u64) -> Option<TakenBackup> {
    let reads = shared.parts.iter().flat_map(|(workload, part)| BackupRead::all_of(*workload, part));
    let reads: Vec<_> = reads.map(|read| read.invoke(shared, number)).collect();
    let mut call = build_invocation(shared, JepsenOpFunction::Backup, number);
    call.request.node = machine.node_id();
    let begun = shared.recorder.invoke(call);
    let why = match timeout(BACKUP_TIMEOUT, download(shared, machine)).await {
        Ok(Ok(bytes)) => {
            complete(shared, begun, Completion::Ok(HistoryEventPayload::default()));
            return Some(TakenBackup { number, bytes, reads });
        }
        Ok(Err(error)) => WorkloadOpFailure::from(error).why,
        Err(_) => "no answer: timeout".to_owned(),
    };
    for begun in reads.into_iter().map(|(_, begun)| begun).chain([begun]) {
        complete(shared, begun, Completion::Fail(why.clone()));
    }
    None
}

/// Does not use `steadfast backup`, which would discard a damaged backup instead of showing it.
async fn download(shared: &WorkloadContext, machine: &JepsenNodeEndpoints) -> Result<Vec<u8>, ClientError> {
    let client = build_client(std::slice::from_ref(&machine.endpoint), None, shared.token.as_ref())?;
    let (mut stream, mut bytes) = (client.backup().await?, Vec::new());
    while let Some(chunk) = stream.next().await? {
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

/// Builds an invocation by a new process, because many about one backup are open at a time.
fn build_invocation(shared: &WorkloadContext, function: JepsenOpFunction, number: u64) -> Invocation {
    let (part, backup) = (Some(BACKUP_PART.to_owned()), Some(number));
    let request = HistoryEventPayload { part, backup, ..HistoryEventPayload::default() };
    Invocation { process: shared.allocate_process_id(), function, key: None, request }
}

fn complete(shared: &WorkloadContext, begun: PendingInvocation, end: Completion) {
    let count = match end {
        Completion::Ok(_) => &shared.counts.ok,
        Completion::Fail(_) | Completion::Refused(..) => &shared.counts.fail,
        Completion::Info(_) => &shared.counts.info,
    };
    count.fetch_add(1, Ordering::Relaxed);
    shared.recorder.complete(begun, end);
}

impl TakenBackup {
    /// Has `program` restore this backup from `file` into an empty node, and completes the backup's reads from there.
    pub(crate) async fn restore_and_read(
        self,
        shared: &WorkloadContext,
        program: &Path,
        file: &Path,
        node: &JepsenNodeEndpoints,
    ) {
        let restoring = shared.recorder.invoke(build_invocation(shared, JepsenOpFunction::Restore, self.number));
        let mut end = restore(program, file, node).await;
        let address = node.redis.expect("the node was started for these reads").any;
        let mut connection = WorkloadRedisConnection::new(address, FINAL_READ_TIMEOUT);
        for (read, begun) in self.reads {
            if !matches!(end, Completion::Ok(_)) {
                complete(shared, begun, Completion::Fail("the backup was not restored".to_owned()));
                continue;
            }
            match read.run(&mut connection).await {
                Ok(payload) => complete(shared, begun, Completion::Ok(payload)),
                Err(failure) => {
                    end = Completion::Info(format!("the restored node cannot be read: {}", failure.why));
                    complete(shared, begun, Completion::Fail(failure.why));
                }
            }
        }
        complete(shared, restoring, end);
    }
}

async fn restore(program: &Path, file: &Path, node: &JepsenNodeEndpoints) -> Completion {
    let mut command = Command::new(program);
    command.env_clear().stdin(Stdio::null()).arg("restore").arg(file).args(["--endpoint", &node.endpoint]);
    let ended = match run_blocking(move || command.output()).await {
        Ok(ended) => ended,
        Err(error) => return Completion::Info(format!("{} does not start: {error}", program.display())),
    };
    let why = String::from_utf8_lossy(&ended.stderr).lines().next().unwrap_or_default().to_owned();
    match ended.status.code() {
        Some(0) => Completion::Ok(HistoryEventPayload::default()),
        // Only this code blames the file.
        Some(code) if code == Exit::Usage as i32 => Completion::Fail(why),
        Some(_) | None => Completion::Info(format!("{why} ({})", ended.status)),
    }
}

impl BackupRead {
    /// Returns the reads that cover the keys which a part has used so far.
    fn all_of(workload: WorkloadKind, part: &Arc<WorkloadContext>) -> Vec<Self> {
        let numbers = 0..part.keys.total_keys_issued();
        if matches!(workload, WorkloadKind::Counter | WorkloadKind::Retry | WorkloadKind::Lock) {
            numbers.map(|number| Self::Counter(part.key_name(number))).collect()
        } else if workload == WorkloadKind::Bank {
            numbers.map(|number| Bank::new(part, number)).filter(|bank| bank.is_spread).map(Self::Bank).collect()
        } else if workload == WorkloadKind::Txn {
            vec![Self::Lists(Arc::clone(part), numbers.map(|list| ListStep::Read { list, items: None }).collect())]
        } else {
            (workload == WorkloadKind::Set).then(|| Self::Set(Arc::clone(part))).into_iter().collect()
        }
    }

    fn invoke(self, shared: &WorkloadContext, number: u64) -> (Self, PendingInvocation) {
        let (function, key, steps) = match &self {
            Self::Counter(key) => (JepsenOpFunction::Count, Some(key.clone()), Vec::new()),
            Self::Bank(bank) => (JepsenOpFunction::Balances, Some(bank.name.clone()), Vec::new()),
            Self::Lists(_, steps) => (JepsenOpFunction::Txn, None, steps.clone()),
            Self::Set(_) => (JepsenOpFunction::ReadAll, None, Vec::new()),
        };
        let mut call = Invocation { key, ..build_invocation(shared, function, number) };
        call.request.steps = steps;
        (self, shared.recorder.invoke(call))
    }

    /// Reads from a restored node. Nobody writes to it, so several requests still see one state.
    async fn run(self, node: &mut WorkloadRedisConnection) -> Result<HistoryEventPayload, WorkloadOpFailure> {
        let mut payload = HistoryEventPayload::default();
        match self {
            Self::Counter(key) => payload = node.get(&key).await?.payload,
            Self::Bank(bank) => payload = payload_from_values(node.mget_texts(&bank.accounts).await?),
            Self::Lists(part, steps) => {
                for steps in steps.chunks(READ_BATCH_KEYS) {
                    let keys: Vec<_> = steps.iter().map(|step| part.key_name(step.list())).collect();
                    let read = node.run_list_steps(ListStepsForm::Multi, &keys, steps.to_vec()).await?;
                    payload.steps.extend(read.payload.steps);
                }
            }
            Self::Set(part) => {
                let keys: Vec<_> = (0..part.values.load(Ordering::Relaxed)).map(|it| part.key_name(it)).collect();
                let mut elements = Vec::new();
                for keys in keys.chunks(READ_BATCH_KEYS) {
                    elements.extend(node.mget(keys).await?.into_iter().flatten());
                }
                payload.value = HistoryValue::Many(elements);
            }
        }
        Ok(payload)
    }
}
