//! Checkers of lists and queues. Items are unique, so each names the push that it came from.
//!
//! **`append`.** An append returns its position, and a read shows each item's position. If these
//! agree, only the list's length remains to be checked, as a counter: see [`mod@super::counter`].
//!
//! **`queue`.** Each pop proves that certain items were gone when it ended: those acknowledged before its own item was
//! pushed or, if it found the queue empty, before it began. Each of them must have been delivered by a pop that had
//! begun by then, or be explained by a pop of unknown outcome. Such a pop explains one item at most.

use std::collections::BTreeMap;

use crate::checker::counter::CounterHistory;
use crate::checker::{CheckerFinding, CheckerVerdict, CounterExample};
use crate::history::{
    HistoryKeyId, HistoryValue, JepsenClientOperation, JepsenOpFunction, JepsenOpOutcome, OperationHistory,
};

/// What is wrong, and the operations that show it.
type ListViolation = (String, Vec<usize>);

/// The operations on one key that may have taken effect, by history index.
#[derive(Debug, Default)]
struct ListHistory {
    /// The pushes, by item.
    pushes: BTreeMap<u64, usize>,
    /// Reads or pops, in the order in which they began.
    observers: Vec<usize>,
}

pub(crate) fn check_append_lists(history: &OperationHistory) -> Option<CheckerFinding> {
    check_lists_with(history, "append", [JepsenOpFunction::Append, JepsenOpFunction::Range], ListHistory::check_appends)
}

pub(crate) fn check_queues(history: &OperationHistory) -> Option<CheckerFinding> {
    check_lists_with(history, "queue", [JepsenOpFunction::Enqueue, JepsenOpFunction::Dequeue], ListHistory::check_queue)
}

/// Checks each list with `judge`, which returns how many acknowledged items of a list were never checked by a later
/// operation.
fn check_lists_with(
    history: &OperationHistory,
    checker: &'static str,
    functions: [JepsenOpFunction; 2],
    judge: fn(&ListHistory, &[JepsenClientOperation]) -> Result<usize, ListViolation>,
) -> Option<CheckerFinding> {
    let (mut lists, mut unknown) = (BTreeMap::<HistoryKeyId, ListHistory>::new(), 0);
    for (place, operation) in history.operations.iter().enumerate() {
        let is_ours = functions.contains(&operation.function);
        let Some(key) = operation.key.filter(|_| is_ours) else { continue };
        let list = lists.entry(key).or_default();
        unknown += usize::from(matches!(operation.outcome, JepsenOpOutcome::Open(..)));
        match (&operation.outcome, &operation.value) {
            (JepsenOpOutcome::Fail(..), _) => {}
            (_, HistoryValue::One(item)) => drop(list.pushes.insert(*item, place)),
            _ => list.observers.push(place),
        }
    }
    let verdicts = lists.iter().map(|(key, list)| match judge(list, &history.operations) {
        Ok(0) => CheckerVerdict::Valid,
        Ok(unread) => CheckerVerdict::Unknown(format!("{unread} items of {} were never read", history.key_name(*key))),
        Err((why, places)) => CheckerVerdict::Invalid(CounterExample::new(history, why, places)),
    });
    let verdict = verdicts.reduce(CheckerVerdict::most_severe)?;
    let (keys, items) = (lists.len(), lists.values().map(|it| it.pushes.len()).sum::<usize>());
    let evidence = format!("{items} items in {keys} lists, {unknown} operations of unknown outcome");
    Some(CheckerFinding { checker, verdict, evidence })
}

fn result_value(operation: &JepsenClientOperation) -> Option<&HistoryValue> {
    operation.ok_payload().map(|response| &response.value)
}

impl ListHistory {
    /// Returns the push of an item that the operation at `seen_by` returned.
    fn find_push(&self, all: &[JepsenClientOperation], item: u64, seen_by: usize) -> Result<usize, ListViolation> {
        let push = self.pushes.get(&item).copied();
        let push = push.filter(|push| all[*push].call.index < all[seen_by].end_index());
        push.ok_or_else(|| (format!("item {item} was refused, or not pushed yet"), vec![seen_by]))
    }

    fn check_appends(&self, all: &[JepsenClientOperation]) -> Result<usize, ListViolation> {
        // For each push its position, from 1, and the operation that says so.
        let mut positions = BTreeMap::new();
        for &push in self.pushes.values() {
            if let Some(HistoryValue::One(position)) = result_value(&all[push]) {
                positions.insert(push, (*position, push));
            }
        }
        let (mut length, mut longest) = (CounterHistory::default(), 0);
        for &read in &self.observers {
            let Some(HistoryValue::Many(items)) = result_value(&all[read]) else { continue };
            for (position, &item) in (1..).zip(items) {
                let push = self.find_push(all, item, read)?;
                let (known, witness) = *positions.entry(push).or_insert((position, read));
                if known != position {
                    let why = format!("item {item} is at positions {known} and {position}");
                    return Err((why, vec![witness, read]));
                }
            }
            length.by_sum.push((items.len() as u64, true, read));
            longest = longest.max(items.len() as u64);
        }
        for push in self.pushes.values() {
            match positions.get(push) {
                Some((position, _)) => length.by_sum.push((*position, false, *push)),
                None => length.unknown.push(*push),
            }
        }
        length.by_sum.sort_unstable();
        length.unknown.sort_unstable();
        length.check(all).map_err(|(why, places)| (format!("the list's length: {why}"), places))?;
        Ok(positions.values().filter(|(position, _)| longest < *position).count())
    }

    fn check_queue(&self, all: &[JepsenClientOperation]) -> Result<usize, ListViolation> {
        // A proof is a time and a pop: items acknowledged before that time were gone when the pop ended.
        let (mut delivered, mut proofs, mut unknown) = (BTreeMap::new(), Vec::new(), Vec::new());
        for &pop in &self.observers {
            match result_value(&all[pop]) {
                Some(&HistoryValue::One(item)) => {
                    proofs.push((all[self.find_push(all, item, pop)?].call.index, pop));
                    if let Some(other) = delivered.insert(item, pop) {
                        return Err((format!("item {item} was delivered twice"), vec![other, pop]));
                    }
                }
                Some(_) => proofs.push((all[pop].call.index, pop)),
                None => unknown.push(pop),
            }
        }
        let mut pushes: Vec<_> = self.pushes.iter().map(|(item, push)| (*item, *push)).collect();
        pushes.retain(|(_, push)| all[*push].ok_payload().is_some());
        // In this order the items' deadlines ascend, so each may take the earliest unknown pop that is left.
        pushes.sort_unstable_by_key(|(_, push)| all[*push].end_index());
        proofs.sort_unstable_by_key(|(_, pop)| all[*pop].end_index());
        let (mut proofs, mut unknown, mut unread) = (proofs.iter().peekable(), unknown.iter(), 0);
        for (item, push) in pushes {
            while proofs.next_if(|(moment, _)| *moment < all[push].end_index()).is_some() {}
            let Some(&&(_, proof)) = proofs.peek() else {
                unread += usize::from(!delivered.contains_key(&item));
                continue;
            };
            let in_time = |pop: &usize| all[*pop].call.index < all[proof].end_index();
            match delivered.get(&item) {
                Some(pop) if !in_time(pop) => {
                    return Err((format!("a pop skipped item {item}"), vec![push, proof, *pop]));
                }
                None if !unknown.next().is_some_and(in_time) => {
                    return Err((format!("item {item} was lost"), vec![push, proof]));
                }
                Some(_) | None => {}
            }
        }
        Ok(unread)
    }
}
