//! The set checker: every added element appears in every later read.
//!
//! Nothing is removed, so an element is *known* once its add is acknowledged or a read that saw it
//! completes, even if the add is indeterminate. Every read invoked after that must contain it. As
//! in Jepsen's set-full, a missing element is
//!
//! - *lost* if no later read contains it,
//! - *stale* if one does, which is equally a violation, because reads are linearizable per element.
//!
//! An element that was never added, whose add failed, or that was seen before its add was invoked,
//! is *unexpected*; one that appears twice in a read is *doubled*. Elements that no read could have
//! seen are *never read*, and make the verdict unknown.
//!
//! A read fetches keys individually or is one page of a listing. A page covers the keys after the
//! previous page's last key up to its own, or to the end if it is the last page. Snapshots are not
//! required across pages or shards: a page reflects what was acknowledged before it was requested,
//! and keys ascend within and across pages. After an empty page the next one's start is unknown, so
//! it is held to what was known when the empty page was requested.

use std::collections::BTreeMap;

use crate::checker::linearizable::effective_read_mode;
use crate::checker::{CheckerFinding, CheckerVerdict, CounterExample};
use crate::history::{
    HistoryValue, JepsenClientOperation, JepsenOpFunction, JepsenOpOutcome, OperationHistory, ReadMode,
};

#[derive(Clone, Copy, Debug)]
struct SetElementHistory<'h> {
    op_index: usize,
    key: &'h str,
    /// The invocation index of the element's add.
    call: u64,
    refused: bool,
    /// The index from which every read must contain the element, and the operation that completed there.
    required_from: Option<(u64, usize)>,
    /// The invocation index of the last read that contained the element.
    last_seen: Option<u64>,
    /// A read that had to contain the element and did not.
    missed: Option<(u64, usize)>,
    read: bool,
}

#[derive(Clone, Copy, Debug)]
struct SetWorkloadRead<'h> {
    op_index: usize,
    call: u64,
    end: u64,
    seen: &'h [u64],
    /// The read must contain whatever was known at this index.
    since: u64,
    page: Option<SetReadPageBounds>,
}

#[derive(Clone, Copy, Debug)]
struct SetReadPageBounds {
    /// The element that the page begins after.
    after: Option<u64>,
    /// Whether another page follows.
    more: bool,
}

type SetElementsByValue<'h> = BTreeMap<u64, SetElementHistory<'h>>;

pub(crate) fn check_set(history: &OperationHistory) -> Option<CheckerFinding> {
    let mut elements = collect_elements(history);
    let readings = collect_reads(history);
    if elements.is_empty() && readings.is_empty() {
        return None;
    }
    let mut verdict = CheckerVerdict::Valid;
    // What readings saw is known from their ends.
    for &SetWorkloadRead { op_index, call, end, seen, .. } in &readings {
        for value in seen {
            match elements.get_mut(value) {
                Some(element) if element.call < end && !element.refused => {
                    element.required_from = Some(element.required_from.unwrap_or((end, op_index)).min((end, op_index)));
                    element.last_seen = element.last_seen.max(Some(call));
                }
                other => {
                    let found = unexpected_element_violation(history, op_index, *value, other.map(|one| *one));
                    verdict = verdict.most_severe(CheckerVerdict::Invalid(found));
                }
            }
        }
    }
    let mut by_key: Vec<(&str, u64)> = elements.iter().map(|(value, it)| (it.key, *value)).collect();
    by_key.sort_unstable();
    for reading in &readings {
        if let Some(why) = find_duplicate_or_disorder(&elements, reading) {
            let found = CounterExample::new(history, why, vec![reading.op_index]);
            verdict = verdict.most_severe(CheckerVerdict::Invalid(found));
        }
        let mut sorted = reading.seen.to_vec();
        sorted.sort_unstable();
        for (_, value) in reading.covered_elements(&elements, &by_key) {
            let Some(element) = elements.get_mut(value) else { continue };
            if element.required_from.is_some_and(|(known, _)| known < reading.since) {
                element.read = true;
                if sorted.binary_search(value).is_err() {
                    element.missed.get_or_insert((reading.call, reading.op_index));
                }
            }
        }
    }
    let (verdict, wrong) = judge_lost_and_stale_elements(history, &elements, verdict);
    let pages = readings.iter().filter(|reading| reading.page.is_some()).count();
    let evidence =
        format!("{} elements, {} readings, {pages} pages of lists{wrong}", elements.len(), readings.len() - pages);
    Some(CheckerFinding { checker: "set", verdict, evidence })
}

fn collect_elements(history: &OperationHistory) -> SetElementsByValue<'_> {
    let mut elements = BTreeMap::new();
    for (op_index, operation) in history.operations.iter().enumerate() {
        let (JepsenOpFunction::Add, HistoryValue::One(value)) = (operation.function, &operation.value) else {
            continue;
        };
        let (required_from, refused) = match &operation.outcome {
            JepsenOpOutcome::Ok(end, _) => (Some((end.index, op_index)), false),
            JepsenOpOutcome::Fail(..) => (None, true),
            JepsenOpOutcome::Open(..) => (None, false),
        };
        let (call, key) = (operation.call.index, operation.key.map_or("", |key| history.key_name(key)));
        let (last_seen, missed, read) = (None, None, false);
        let element = SetElementHistory { op_index, key, call, refused, required_from, last_seen, missed, read };
        elements.insert(*value, element);
    }
    elements
}

fn collect_reads(history: &OperationHistory) -> Vec<SetWorkloadRead<'_>> {
    let mut readings = Vec::new();
    // Per client: the element after which its last page was empty, and since when.
    let mut empty: BTreeMap<u64, (Option<u64>, u64)> = BTreeMap::new();
    for (op_index, operation) in history.operations.iter().enumerate() {
        let Some((end, seen)) = non_stale_set_read_result(operation) else { continue };
        let call = operation.call.index;
        let mut one = SetWorkloadRead { op_index, call, end, seen, since: call, page: None };
        if operation.function == JepsenOpFunction::List {
            let after = match operation.value {
                HistoryValue::One(after) => Some(after),
                HistoryValue::Null | HistoryValue::Pair(..) | HistoryValue::Many(_) => None,
            };
            let page = operation.ok_payload().and_then(|response| response.page.as_ref());
            let more = page.is_some_and(|page| page.more);
            match empty.get(&operation.process) {
                Some((there, since)) if *there == after => one.since = *since,
                Some(_) | None => {}
            }
            if more && seen.is_empty() {
                empty.insert(operation.process, (after, one.since));
            } else {
                empty.remove(&operation.process);
            }
            one.page = Some(SetReadPageBounds { after, more });
        }
        readings.push(one);
    }
    readings
}

fn non_stale_set_read_result(operation: &JepsenClientOperation) -> Option<(u64, &[u64])> {
    let is_fresh = effective_read_mode(operation) != Some(ReadMode::Stale);
    match (&operation.outcome, operation.function) {
        (JepsenOpOutcome::Ok(end, response), JepsenOpFunction::ReadAll | JepsenOpFunction::List) if is_fresh => {
            match &response.value {
                HistoryValue::Many(seen) => Some((end.index, seen)),
                HistoryValue::Null | HistoryValue::One(_) | HistoryValue::Pair(..) => None,
            }
        }
        _ => None,
    }
}

impl SetWorkloadRead<'_> {
    fn covered_elements<'k, 'h>(
        &self,
        elements: &SetElementsByValue<'_>,
        by_key: &'k [(&'h str, u64)],
    ) -> &'k [(&'h str, u64)] {
        let Some(page) = self.page else { return by_key };
        let upto = |value: &u64| {
            let key = elements.get(value)?.key;
            Some(by_key.partition_point(|(other, _)| *other <= key))
        };
        let last = self.seen.last();
        let begins = page.after.as_ref().map_or(Some(0), upto);
        let ends = match (page.more, last) {
            (false, _) => Some(by_key.len()),
            (true, Some(last)) => upto(last),
            (true, None) => None,
        };
        // An unexpected element is reported separately; its key's position is unknown.
        begins.zip(ends).and_then(|(begins, ends)| by_key.get(begins..ends)).unwrap_or_default()
    }
}

fn find_duplicate_or_disorder(elements: &SetElementsByValue<'_>, reading: &SetWorkloadRead<'_>) -> Option<String> {
    let key = |value: u64| elements.get(&value).map_or("", |element| element.key);
    let mut values: Vec<u64> = reading.page.and_then(|page| page.after).into_iter().collect();
    values.extend(reading.seen);
    if reading.page.is_none() {
        values.sort_unstable();
    }
    let two = values.windows(2).find(|two| match (two[0] == two[1], reading.page) {
        (true, _) => true,
        (false, Some(_)) => key(two[1]) <= key(two[0]),
        (false, None) => false,
    })?;
    Some(if two[0] == two[1] {
        format!("the element {} is doubled", two[0])
    } else {
        format!("{} is listed after {}", key(two[1]), key(two[0]))
    })
}

fn unexpected_element_violation(
    history: &OperationHistory,
    place: usize,
    value: u64,
    element: Option<SetElementHistory<'_>>,
) -> CounterExample {
    let (why, places) = match element {
        None => (format!("nobody added {value}"), vec![place]),
        Some(one) if one.refused => {
            (format!("{value} is there, although its addition was refused"), vec![one.op_index, place])
        }
        Some(one) => (format!("{value} is there before it was added"), vec![one.op_index, place]),
    };
    CounterExample::new(history, why, places)
}

/// Adds the elements that reads missed to the verdict, and summarizes them.
fn judge_lost_and_stale_elements(
    history: &OperationHistory,
    elements: &SetElementsByValue<'_>,
    mut verdict: CheckerVerdict,
) -> (CheckerVerdict, String) {
    let (mut lost, mut stale, mut never_read) = (0_usize, 0_usize, 0_usize);
    for (value, element) in elements {
        never_read += usize::from(element.required_from.is_some() && !element.read && element.last_seen.is_none());
        let (Some((call, place)), Some((_, by))) = (element.missed, element.required_from) else {
            continue;
        };
        let is_lost = element.last_seen < Some(call);
        *(if is_lost { &mut lost } else { &mut stale }) += 1;
        let what = if is_lost { "is lost" } else { "is missing, and there again later" };
        let why = format!("the element {value} {what}");
        let found = CounterExample::new(history, why, vec![element.op_index, by, place]);
        verdict = verdict.most_severe(CheckerVerdict::Invalid(found));
    }
    if never_read != 0 {
        let why = format!("{never_read} elements were known to nobody who read the set afterwards");
        verdict = verdict.most_severe(CheckerVerdict::Unknown(why));
    }
    (verdict, format!("; {lost} lost, {stale} stale, {never_read} never read"))
}
