//! The counter checker: each increment is counted exactly once.
//!
//! Counters grow by one, so a result fixes its operation's position: an increment that returns `n`
//! was the `n`th to take effect, and a read of `n` lies between it and the next. This order is
//! legal if
//!
//! 1. no two increments return the same sum;
//! 2. each sum that no increment returned, below an observed one, belongs to an indeterminate
//!    increment. These are used earliest first, which is optimal: an earlier one fits wherever a
//!    later one does. Running out means that an increment was counted twice, or counted although it
//!    failed;
//! 3. no operation is ordered after one that was invoked after it completed, so nothing
//!    acknowledged is lost.
//!
//! A legal order that respects real time is linearizability (Herlihy and Wing, 1990), and this is
//! the only candidate, up to reads of the same sum. So the check is complete and relies only on
//! values.

use std::collections::BTreeMap;

use crate::checker::{CheckerFinding, CheckerVerdict, CounterExample};
use crate::history::{
    HistoryKeyId, HistoryValue, JepsenClientOperation, JepsenOpFunction, JepsenOpOutcome, OperationHistory,
};

#[derive(Debug, Default)]
pub(super) struct CounterHistory {
    /// Increments, then reads, by the sum that they returned.
    pub(super) by_sum: Vec<(u64, bool, usize)>,
    /// Increments with an unknown outcome.
    pub(super) unknown: Vec<usize>,
}

pub(crate) fn check_counters(history: &OperationHistory) -> Option<CheckerFinding> {
    let mut counters: BTreeMap<HistoryKeyId, CounterHistory> = BTreeMap::new();
    for (place, operation) in history.operations.iter().enumerate() {
        let is_read = operation.function == JepsenOpFunction::Count;
        let Some(key) = operation.key.filter(|_| is_read || operation.function == JepsenOpFunction::Increment) else {
            continue;
        };
        let counter = counters.entry(key).or_default();
        match &operation.outcome {
            JepsenOpOutcome::Ok(_, response) => {
                let sum = if let HistoryValue::One(sum) = response.value { sum } else { 0 };
                counter.by_sum.push((sum, is_read, place));
            }
            JepsenOpOutcome::Open(..) if !is_read => counter.unknown.push(place),
            JepsenOpOutcome::Open(..) | JepsenOpOutcome::Fail(..) => {}
        }
    }
    let (mut verdict, mut sum, mut unknown) = (CheckerVerdict::Valid, 0, 0);
    for counter in counters.values_mut() {
        counter.by_sum.sort_unstable();
        sum += counter.by_sum.last().map_or(0, |last| last.0);
        unknown += counter.unknown.len();
        if let Err((why, places)) = counter.check(&history.operations) {
            let found = CounterExample::new(history, why, places);
            verdict = verdict.most_severe(CheckerVerdict::Invalid(found));
        }
    }
    let count = counters.len();
    let evidence = format!("{count} counters up to {sum}, {unknown} increments of unknown outcome");
    (count != 0).then_some(CheckerFinding { checker: "counter", verdict, evidence })
}

impl CounterHistory {
    /// Checks the only possible order.
    pub(super) fn check(&self, operations: &[JepsenClientOperation]) -> Result<(), (String, Vec<usize>)> {
        let mut unknown = self.unknown.iter();
        // The sum so far, and which operation so far began last.
        let (mut sum, mut latest) = (0, None::<usize>);
        for &(result, is_read, place) in &self.by_sum {
            // Its own increment is the last one before the sum that it returned.
            let missing = result.saturating_sub(sum + u64::from(!is_read));
            let began_last = |one: &usize| operations[*one].call.index;
            for _ in 0..missing {
                let Some(&other) = unknown.next() else {
                    let why = format!("it was told {result}, where {sum} increments can have been made");
                    return Err((why, latest.into_iter().chain([place]).collect()));
                };
                latest = latest.into_iter().chain([other]).max_by_key(began_last);
                sum += 1;
            }
            if !is_read && result <= sum {
                return Err((format!("two increments were told {result}"), self.increments_returning(result)));
            }
            sum = result;
            if let Some(later) = latest.filter(|it| operations[place].end_index() < began_last(it)) {
                let why = format!("it was told {result}, and one that began after it had ended was told no more");
                return Err((why, vec![later, place]));
            }
            latest = latest.into_iter().chain([place]).max_by_key(began_last);
        }
        Ok(())
    }

    fn increments_returning(&self, sum: u64) -> Vec<usize> {
        let found = self.by_sum.iter().filter(|(result, is_read, _)| *result == sum && !is_read);
        found.map(|(.., place)| *place).collect()
    }
}
