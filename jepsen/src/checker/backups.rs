//! The backup checker: a backup that was completed can be restored, and holds one instant.
//!
//! The contents of a backup are recorded as reads that began with it. The checkers of counters, sets, banks and
//! transactions judge those, so a backup has all that was acknowledged before it began, and no half of a transaction.
//! What none of them sees is whether the reads are of the *same* instant. They are not if the backup holds a write that
//! began after another had ended, and lacks that other one.

use std::collections::{BTreeMap, BTreeSet};

use crate::checker::{CheckerFinding, CheckerVerdict, CounterExample};
use crate::history::JepsenOpFunction::{Add, Backup, Balances, Count, Increment, ReadAll, Restore, Transfer, Txn};
use crate::history::{HistoryKeyId, HistoryValue, JepsenClientOperation, JepsenOpOutcome, ListStep, OperationHistory};

/// What was read of one backup.
#[derive(Debug, Default)]
struct BackupContents<'h> {
    counters: BTreeMap<HistoryKeyId, u64>,
    set: Option<BTreeSet<u64>>,
    lists: BTreeMap<u64, &'h [u64]>,
    /// By bank and account: the transfer that wrote it last.
    accounts: BTreeMap<(HistoryKeyId, u32), u64>,
}

pub(super) fn check_backups(history: &OperationHistory) -> Option<CheckerFinding> {
    let attempts = || history.operations.iter().enumerate().filter(|(_, it)| it.function == Backup);
    attempts().next()?;
    let (mut verdict, mut completed, mut held) = (CheckerVerdict::Valid, 0, 0);
    for (place, _) in attempts().filter(|(_, it)| it.ok_payload().is_some()) {
        let (instant, writes) = check_one_instant(history, place);
        verdict = verdict.most_severe(check_restored(history, place)).most_severe(instant);
        (completed, held) = (completed + 1, held + writes);
    }
    if held == 0 {
        verdict = verdict.most_severe(CheckerVerdict::Unknown("no backup was seen to hold a write".to_owned()));
    }
    let evidence = format!("{completed} backups completed of {}, holding {held} writes in all", attempts().count());
    Some(CheckerFinding { checker: "backup", verdict, evidence })
}

/// Checks that the backup at `place` was restored.
fn check_restored(history: &OperationHistory, place: usize) -> CheckerVerdict {
    let number = history.operations[place].backup;
    let restore = history.operations.iter().enumerate().find(|(_, it)| it.function == Restore && it.backup == number);
    let number = number.unwrap_or_default();
    match restore.map(|(restore, it)| (restore, &it.outcome)) {
        Some((_, JepsenOpOutcome::Ok(..))) => CheckerVerdict::Valid,
        Some((restore, JepsenOpOutcome::Fail(_, why, _))) => {
            let why = format!("backup {number} is not whole: {why}");
            CheckerVerdict::Invalid(CounterExample::new(history, why, vec![place, restore]))
        }
        Some((_, JepsenOpOutcome::Open(_, why))) => {
            CheckerVerdict::Unknown(format!("backup {number} was not restored: {why}"))
        }
        None => CheckerVerdict::Unknown(format!("backup {number} was not restored")),
    }
}

/// Checks that the backup at `place` is of one instant. Also returns how many writes it is known to hold.
fn check_one_instant(history: &OperationHistory, place: usize) -> (CheckerVerdict, usize) {
    let number = history.operations[place].backup;
    let mut contents = BackupContents::default();
    history.operations.iter().filter(|it| it.backup == number).for_each(|read| contents.add(read));
    let (mut held, mut lacking) = (Vec::new(), Vec::new());
    for (write, operation) in history.operations.iter().enumerate() {
        match contents.holds(operation) {
            Some(true) => held.push((operation.call.index, write)),
            Some(false) if operation.ok_payload().is_some() => lacking.push((operation.end_index(), write)),
            Some(false) | None => {}
        }
    }
    let verdict = match lacking.iter().min().zip(held.iter().max()) {
        Some((&(end, earlier), &(call, later))) if end < call => {
            let why = format!("backup {} lacks a write, and holds a later one", number.unwrap_or_default());
            CheckerVerdict::Invalid(CounterExample::new(history, why, vec![place, earlier, later]))
        }
        Some(_) | None => CheckerVerdict::Valid,
    };
    (verdict, held.len())
}

impl<'h> BackupContents<'h> {
    fn add(&mut self, read: &'h JepsenClientOperation) {
        let Some(answer) = read.ok_payload() else { return };
        match (read.function, read.key, &answer.value) {
            (Count, Some(key), HistoryValue::One(sum)) => drop(self.counters.insert(key, *sum)),
            (Count, Some(key), _) => drop(self.counters.insert(key, 0)),
            (ReadAll, _, HistoryValue::Many(elements)) => self.set = Some(elements.iter().copied().collect()),
            (Balances, Some(key), _) => {
                self.accounts.extend(answer.accounts.iter().map(|it| ((key, it.account), it.by)));
            }
            _ => {}
        }
        for step in &answer.steps {
            if let ListStep::Read { list, items: Some(items) } = step {
                self.lists.insert(*list, items);
            }
        }
    }

    /// Returns whether the backup holds a write. `None`: what was read of it does not tell, or this is no write.
    fn holds(&self, write: &JepsenClientOperation) -> Option<bool> {
        match (write.function, &write.value) {
            (Increment, _) => {
                let HistoryValue::One(sum) = write.ok_payload()?.value else { return None };
                Some(sum <= *self.counters.get(&write.key?)?)
            }
            (Add, HistoryValue::One(element)) => Some(self.set.as_ref()?.contains(element)),
            (Txn, _) => write.steps.iter().find_map(|step| match step {
                ListStep::Append { list, item, .. } => Some(self.lists.get(list)?.contains(item)),
                ListStep::Read { .. } => None,
            }),
            // An account shows only its last transfer and, by what a transfer replaces, the next one.
            (Transfer, HistoryValue::One(by)) => write.accounts.iter().find_map(|to| {
                let last = *self.accounts.get(&(write.key?, to.account))?;
                (last == *by || to.replaces == Some(last)).then_some(last == *by)
            }),
            _ => None,
        }
    }
}
