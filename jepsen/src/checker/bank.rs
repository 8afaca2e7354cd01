//! The bank checker: money is conserved, and each read is a consistent snapshot.
//!
//! A transfer atomically updates two accounts if they are unchanged since it read them. A read
//! returns all accounts. Each account stores its balance and the transfer that wrote it, so every
//! read and failed transfer reveals which transfers it saw. An indeterminate transfer that was seen
//! is known to have committed, and at which version.
//!
//! Regardless of the versions that the server reports:
//!
//! 1. the balances of a read add up to the initial total, and none is negative;
//! 2. each account holds what some transfer wrote that had been invoked and did not fail.
//!
//! Using the versions, which order transfers:
//!
//! 3. all writes of one transfer have the same version, and no two transfers share one;
//! 4. a transfer's preconditions held: no account changed in between;
//! 5. a read is a snapshot: no account is older than another account, or the response's own count,
//!    implies;
//! 6. no transfer or read is ordered before something acknowledged or read before its invocation.
//!
//! Together these give a legal, real-time order of all committed transfers and all reads, which is
//! a proof even though the server supplied the versions. An indeterminate transfer that no read saw
//! is omitted, because nothing observed depends on it. If no read follows the last transfer, a loss
//! would be invisible and the verdict is unknown.
//!
//! The versions of a bank across shards do not compare. There each transfer names the transfers
//! that it replaces, which orders the states of each account. Instead of 3 to 6:
//!
//! 7. no two committed transfers replace the same state of an account;
//! 8. the [dependencies](super::dependencies) of all such banks have no cycle.

use std::collections::{BTreeMap, BTreeSet};

use crate::checker::dependencies::{Dependency, DependencyGraph};
use crate::checker::linearizable::effective_read_mode;
use crate::checker::{CheckerFinding, CheckerVerdict, CounterExample};
use crate::history::{
    BankAccount, HistoryKeyId, HistoryValue, JepsenClientOperation, JepsenOpFunction, JepsenOpOutcome,
    OperationHistory, ReadMode,
};

/// A pseudo account index for the whole bank.
const WHOLE_BANK: u32 = u32::MAX;

/// A transfer, or the opening of a bank.
#[derive(Debug)]
struct BankTransfer<'h> {
    op_index: usize,
    operation: &'h JepsenClientOperation,
    /// The version that the transfer wrote, and the first operation to report that.
    version: Option<(u64, usize)>,
}

/// All accounts, as one response shows them.
#[derive(Clone, Copy, Debug)]
struct BankRead<'h> {
    op_index: usize,
    call: u64,
    end: u64,
    as_of_version: u64,
    seen: &'h [BankAccount],
}

#[derive(Debug, Default)]
struct BankHistory<'h> {
    transfers: BTreeMap<u64, BankTransfer<'h>>,
    reads: Vec<BankRead<'h>>,
    /// Per account: its versions, and the transfers that created them.
    versions: BTreeMap<u32, BTreeMap<u64, u64>>,
    /// Whether the bank's accounts are on several shards.
    is_spread: bool,
    /// The opening total.
    total: i64,
    /// The first violation.
    violation: Option<(String, Vec<usize>)>,
}

pub(crate) fn check_banks(history: &OperationHistory) -> Option<CheckerFinding> {
    let mut banks = group_by_bank(history);
    if banks.is_empty() {
        return None;
    }
    let (mut verdict, mut unread) = (CheckerVerdict::Valid, 0_usize);
    if let Some(place) = history.operations.iter().position(is_nonlinearizable_bank_read) {
        let why = "it promises less than was asked for".to_owned();
        verdict = CheckerVerdict::Invalid(CounterExample::new(history, why, vec![place]));
    }
    let mut graph = DependencyGraph::new(history);
    for bank in banks.values_mut() {
        bank.check(&mut graph);
        if let Some((why, places)) = bank.violation.take() {
            let found = CounterExample::new(history, why, places);
            verdict = verdict.most_severe(CheckerVerdict::Invalid(found));
        }
        unread += usize::from(!bank.has_final_read());
    }
    if let Some(cycle) = graph.find_cycle("account") {
        verdict = verdict.most_severe(CheckerVerdict::Invalid(cycle));
    }
    if unread != 0 {
        let why = format!("{unread} banks were not read after the last of their transfers");
        verdict = verdict.most_severe(CheckerVerdict::Unknown(why));
    }
    let sum = |count: fn(&BankHistory<'_>) -> usize| banks.values().map(count).sum::<usize>();
    let evidence = format!(
        "{} banks, {} across shards, {} transfers of unknown outcome or done of which {} are ordered, {} readings",
        banks.len(),
        sum(|bank| bank.is_spread.into()),
        sum(|bank| bank.transfers.values().filter(|it| !it.is_refused()).count()),
        sum(|bank| bank.transfers.values().filter(|it| it.has_committed()).count()),
        sum(|bank| bank.reads.len())
    );
    Some(CheckerFinding { checker: "bank", verdict, evidence })
}

fn is_nonlinearizable_bank_read(operation: &JepsenClientOperation) -> bool {
    operation.function == JepsenOpFunction::Balances
        && effective_read_mode(operation).is_some_and(|it| it != ReadMode::Linearizable)
}

fn group_by_bank(history: &OperationHistory) -> BTreeMap<HistoryKeyId, BankHistory<'_>> {
    let mut banks: BTreeMap<HistoryKeyId, BankHistory<'_>> = BTreeMap::new();
    for (op_index, operation) in history.operations.iter().enumerate() {
        let Some(key) = operation.key else { continue };
        match (operation.function, &operation.value) {
            (JepsenOpFunction::Transfer, HistoryValue::One(by)) => {
                let bank = banks.entry(key).or_default();
                let made = operation.ok_payload().and_then(|response| response.revision);
                let version = made.map(|version| (version, op_index));
                bank.transfers.insert(*by, BankTransfer { op_index, operation, version });
                // A transfer without preconditions opens the bank.
                let asked = &operation.accounts;
                bank.is_spread |= asked.iter().any(|it| it.replaces.is_some());
                if !asked.is_empty() && asked.iter().all(|it| it.replaces.unwrap_or(it.revision) == 0) {
                    bank.total = asked.iter().map(|it| it.balance).sum();
                }
            }
            (JepsenOpFunction::Balances, _) => drop(banks.entry(key).or_default()),
            _ => continue,
        }
        let is_told = operation.ok_payload().is_none() || operation.function == JepsenOpFunction::Balances;
        if let Some((end, response)) = operation.response().filter(|_| is_told) {
            let seen = response.accounts.as_slice();
            let latest = seen.iter().map(|it| it.revision).max().unwrap_or_default();
            let as_of_version = response.applied.unwrap_or_default().max(latest);
            let (call, end) = (operation.call.index, end.index);
            let reading = BankRead { op_index, call, end, as_of_version, seen };
            banks.entry(key).or_default().reads.push(reading);
        }
    }
    banks
}

impl BankTransfer<'_> {
    fn is_refused(&self) -> bool {
        matches!(self.operation.outcome, JepsenOpOutcome::Fail(..))
    }

    /// Whether the transfer was acknowledged, or a read has shown it.
    fn has_committed(&self) -> bool {
        !self.is_refused() && (self.version.is_some() || self.operation.ok_payload().is_some())
    }
}

impl BankHistory<'_> {
    fn check(&mut self, graph: &mut DependencyGraph<'_>) {
        self.check_total_and_no_overdraft();
        self.match_reads_to_transfers();
        self.check_refusals();
        if self.is_spread {
            return self.add_dependencies(graph);
        }
        self.check_acked_have_versions();
        self.index_versions_check_unique();
        self.check_preconditions();
        self.check_reads_are_snapshots();
        self.check_real_time_order();
    }

    fn record_violation(&mut self, why: String, places: Vec<usize>) {
        self.violation.get_or_insert((why, places));
    }

    /// Returns whether somebody read the bank after the last transfer that was acknowledged.
    fn has_final_read(&self) -> bool {
        let done = self.transfers.values().filter(|it| it.operation.ok_payload().is_some());
        let last = done.map(|it| it.operation.end_index()).max().unwrap_or_default();
        self.reads.iter().any(|reading| last <= reading.call)
    }

    fn check_total_and_no_overdraft(&mut self) {
        for BankRead { op_index, seen, .. } in self.reads.clone() {
            let sum: i64 = seen.iter().map(|it| it.balance).fold(0, i64::saturating_add);
            let total = self.total;
            if let Some(poor) = seen.iter().find(|it| it.balance < 0) {
                let (account, balance) = (poor.account, poor.balance);
                let by = self.transfers.get(&poor.by).map(|it| it.op_index);
                let why = format!("account #{account} has {balance}, which is less than nothing");
                self.record_violation(why, by.into_iter().chain([op_index]).collect());
            }
            // Before it is opened a bank has no accounts at all.
            if !seen.is_empty() && sum != total {
                let by = seen.iter().filter_map(|it| self.transfers.get(&it.by));
                let places = by.map(|it| it.op_index).chain([op_index]).collect();
                self.record_violation(format!("the accounts have {sum} together, of {total}"), places);
            }
        }
    }

    /// An acknowledged transfer must have a version, or it would be omitted from the order like an
    /// indeterminate one, and its loss go unnoticed.
    fn check_acked_have_versions(&mut self) {
        let acknowledged = |it: &&BankTransfer<'_>| it.operation.ok_payload().is_some();
        let bare = self.transfers.values().filter(acknowledged).find(|it| it.version.is_none());
        if let Some(place) = bare.map(|it| it.op_index) {
            self.record_violation("it was acknowledged, and nothing tells its version".to_owned(), vec![place]);
        }
    }

    /// Infers from reads which indeterminate transfers committed, and validates what the reads
    /// show.
    fn match_reads_to_transfers(&mut self) {
        for BankRead { op_index, end, seen, .. } in self.reads.clone() {
            for it in seen {
                let Some(transfer) = self.transfers.get_mut(&it.by) else {
                    self.record_violation(format!("nobody transferred {} to #{}", it.by, it.account), vec![op_index]);
                    continue;
                };
                let made = transfer.operation.accounts.iter().find(|to| to.account == it.account);
                let by = transfer.op_index;
                let shows = |what: &str| format!("#{} shows transfer {}, {what}", it.account, it.by);
                let version = *transfer.version.get_or_insert((it.revision, op_index));
                let why = if transfer.is_refused() {
                    shows("which was refused")
                } else if end < transfer.operation.call.index {
                    shows("before it began")
                } else if made.is_none_or(|to| to.balance != it.balance) {
                    shows("which was not to leave it so")
                } else if version.0 != it.revision && !self.is_spread {
                    shows(&format!("as of version {}, which is of {}", it.revision, version.0))
                } else {
                    continue;
                };
                self.record_violation(why, vec![by, version.1, op_index]);
            }
        }
    }

    /// Puts the transfers that were executed into the order of their versions.
    fn index_versions_check_unique(&mut self) {
        let mut all: BTreeMap<u64, (u64, usize)> = BTreeMap::new();
        let mut twice = None;
        for (&by, transfer) in &self.transfers {
            let Some((version, _)) = transfer.version.filter(|_| !transfer.is_refused()) else {
                continue;
            };
            if let Some((other, place)) = all.insert(version, (by, transfer.op_index)) {
                let why = format!("transfers {other} and {by} have the same version, {version}");
                twice.get_or_insert((why, vec![place, transfer.op_index]));
            }
            for to in &transfer.operation.accounts {
                self.versions.entry(to.account).or_default().insert(version, by);
            }
        }
        if let Some((why, places)) = twice {
            self.record_violation(why, places);
        }
    }

    fn check_refusals(&mut self) {
        let is_groundless = |transfer: &BankTransfer<'_>| {
            let Some((_, told)) = transfer.operation.response().filter(|_| transfer.is_refused()) else { return false };
            transfer.operation.accounts.iter().all(|counts_on| {
                let now = told.accounts.iter().find(|it| it.account == counts_on.account);
                match counts_on.replaces {
                    Some(by) => now.map_or(0, |it| it.by) == by,
                    None => now.map_or(0, |it| it.revision) == counts_on.revision,
                }
            })
        };
        if let Some((by, transfer)) = self.transfers.iter().find(|(_, it)| is_groundless(it)) {
            let why = format!("transfer {by} was refused, although all is as it counts on");
            self.record_violation(why, vec![transfer.op_index]);
        }
    }

    fn add_dependencies(&mut self, graph: &mut DependencyGraph<'_>) {
        let place_of = |by: u64| self.transfers.get(&by).map(|it| it.op_index);
        // By account and the transfer that wrote it: the operation that wrote it next.
        let mut successors = BTreeMap::new();
        for transfer in self.transfers.values().filter(|it| it.has_committed()) {
            for to in &transfer.operation.accounts {
                let (account, replaced) = (to.account, to.replaces.unwrap_or_default());
                if let Some(other) = successors.insert((account, replaced), transfer.op_index) {
                    let why = format!("a lost update: two transfers replace what {replaced} left in #{account}");
                    self.violation.get_or_insert((why, vec![other, transfer.op_index]));
                }
                if let Some(before) = place_of(replaced) {
                    graph.add(before, transfer.op_index, Dependency::WriteWrite(account.into()));
                }
            }
        }
        let accounts: BTreeSet<u32> = successors.keys().map(|(account, _)| *account).collect();
        for read in &self.reads {
            for &account in &accounts {
                let by = read.seen.iter().find(|it| it.account == account).map_or(0, |it| it.by);
                if let Some(writer) = place_of(by) {
                    graph.add(writer, read.op_index, Dependency::WriteRead(account.into()));
                }
                if let Some(&next) = successors.get(&(account, by)) {
                    graph.add(read.op_index, next, Dependency::ReadWrite(account.into()));
                }
            }
        }
    }

    fn check_preconditions(&mut self) {
        let mut wrong = None;
        for (by, transfer) in self.transfers.iter().filter(|(_, it)| !it.is_refused()) {
            let Some((version, _)) = transfer.version else { continue };
            for counts_on in &transfer.operation.accounts {
                let since = counts_on.revision.saturating_add(1);
                let Some(between) = self.first_change_between(counts_on.account, since, version) else {
                    continue;
                };
                let (account, before) = (counts_on.account, counts_on.revision);
                let why = format!("transfer {by} counts on version {before} of #{account}, which was no more");
                wrong.get_or_insert((why, vec![between, transfer.op_index]));
            }
        }
        if let Some((why, places)) = wrong {
            self.record_violation(why, places);
        }
    }

    /// Returns the index of the first transfer that changed an account between these versions.
    fn first_change_between(&self, account: u32, since: u64, before: u64) -> Option<usize> {
        let versions = self.versions.get(&account).filter(|_| since < before)?;
        let (_, by) = versions.range(since..before).next()?;
        self.transfers.get(by).map(|it| it.op_index)
    }

    fn check_reads_are_snapshots(&mut self) {
        for BankRead { op_index, as_of_version, seen, .. } in self.reads.clone() {
            let accounts: Vec<u32> = self.versions.keys().copied().collect();
            for account in accounts {
                let shown = seen.iter().find(|it| it.account == account);
                let since = shown.map_or(0, |it| it.revision).saturating_add(1);
                let Some(missed) = self.first_change_between(account, since, as_of_version.saturating_add(1)) else {
                    continue;
                };
                let why = format!("it is of version {as_of_version}, and #{account} of one before");
                self.record_violation(why, vec![missed, op_index]);
            }
        }
    }

    fn check_real_time_order(&mut self) {
        // Invocations and completions in order, each with its operation and versions.
        let mut events: Vec<(u64, bool, usize, u32, u64)> = Vec::new();
        let mut add = |call: u64, end: u64, place: usize, account: u32, version: u64| {
            events.push((call, true, place, account, version));
            events.push((end, false, place, account, version));
        };
        for transfer in self.transfers.values() {
            // An indeterminate one took effect at some time after its invocation.
            let Some((version, _)) = transfer.version.filter(|_| !transfer.is_refused()) else {
                continue;
            };
            let (call, end) = (transfer.operation.call.index, transfer.operation.end_index());
            for account in transfer.operation.accounts.iter().map(|to| to.account).chain([WHOLE_BANK]) {
                add(call, end, transfer.op_index, account, version);
            }
        }
        for reading in &self.reads {
            add(reading.call, reading.end, reading.op_index, WHOLE_BANK, reading.as_of_version);
            for account in self.versions.keys() {
                let shown = reading.seen.iter().find(|it| it.account == *account);
                let version = shown.map_or(0, |it| it.revision);
                add(reading.call, reading.end, reading.op_index, *account, version);
            }
        }
        events.sort_unstable();
        let mut latest: BTreeMap<u32, (u64, usize)> = BTreeMap::new();
        let mut wrong = None;
        for (_, is_call, place, account, version) in events {
            let latest = latest.entry(account).or_default();
            if !is_call {
                *latest = (*latest).max((version, place));
            } else if version < latest.0 {
                let what = if account == WHOLE_BANK { String::new() } else { format!(" of #{account}") };
                let before = latest.0;
                let why = format!("it has version {version}{what}, where {before} was before it began");
                wrong.get_or_insert((why, vec![latest.1, place]));
            }
        }
        if let Some((why, places)) = wrong {
            self.record_violation(why, places);
        }
    }
}
