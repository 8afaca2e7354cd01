//! Transactions: all steps, or none.

use super::string::increment::increment;
use crate::entry::CommandResult;
use crate::entry::transaction::{
    Aborted, Check, FoundItem, Obstacle, Step, StepResult, Test, Transacted, Transaction,
};
use crate::keyspace::Edit;
use crate::keyspace::stored::Stored;

/// Carries out a transaction.
pub fn transact(edit: &mut Edit<'_>, transaction: &Transaction) -> CommandResult {
    let succeeded = transaction.checks.iter().all(|check| passes(edit, check));
    let steps = if succeeded { &transaction.then } else { &transaction.otherwise };
    let found_bytes_max = transaction.found_bytes_max;
    let taken = if steps.iter().any(can_fail) {
        edit.all_or_nothing(|edit| take(edit, steps, found_bytes_max))
    } else {
        take(edit, steps, found_bytes_max)
    };
    match taken {
        Ok(results) => {
            let changed = edit.has_changed();
            CommandResult::Transacted(Box::new(Transacted { succeeded, changed, results }))
        }
        Err((step, why)) => {
            let step = u16::try_from(step).expect("the number of steps is bounded");
            CommandResult::Aborted(Aborted { succeeded, step, why })
        }
    }
}

fn passes(edit: &Edit<'_>, Check { key, test }: &Check) -> bool {
    let current = edit.get(key);
    match test {
        Test::Absent => current.is_none(),
        Test::Present => current.is_some(),
        Test::RevisionIs(revision) => edit.version(key) == Some(*revision),
        Test::ValueIs(value) => {
            let current = current.and_then(Stored::plain);
            current.is_some_and(|it| it.value_bytes() == value.as_bytes())
        }
    }
}

/// Runs the steps. Returns each result, or the index of the step that failed.
fn take(
    edit: &mut Edit<'_>,
    steps: &[Step],
    found_bytes_max: u32,
) -> Result<Vec<StepResult>, (usize, Obstacle)> {
    let mut results = Vec::with_capacity(steps.len());
    let mut room = usize::try_from(found_bytes_max).unwrap_or(usize::MAX);
    for (at, step) in steps.iter().enumerate() {
        results.push(match step {
            Step::Get { key } => {
                let got = edit.get(key).map(got).transpose().map_err(|why| (at, why))?;
                let found_bytes = got.as_ref().map_or(0, |got| got.value.as_bytes().len());
                let left = room.checked_sub(found_bytes);
                room = left.ok_or((at, Obstacle::TooMuchFound))?;
                StepResult::FoundItem(got)
            }
            Step::Put { key, value, ttl } => {
                let deadline =
                    ttl.map(|ttl| edit.deadline(ttl)).or_else(|| edit.default_deadline(key));
                StepResult::Stored { created: !edit.by("SET").put(key, value, deadline), deadline }
            }
            Step::Delete { key } => StepResult::Deleted { existed: edit.by("DEL").remove(key) },
            Step::Increment(asked) => {
                let counted = increment(edit.by("INCRBY"), asked);
                StepResult::Counted(counted.map_err(|why| (at, Obstacle::Uncounted(why)))?)
            }
        });
    }
    Ok(results)
}

fn can_fail(step: &Step) -> bool {
    match step {
        Step::Get { .. } | Step::Increment(_) => true,
        Step::Put { .. } | Step::Delete { .. } => false,
    }
}

fn got(stored: &Stored) -> Result<FoundItem, Obstacle> {
    let value = stored.plain().ok_or(Obstacle::NoValue)?.value();
    Ok(FoundItem { value, revision: stored.revision(), deadline: stored.deadline() })
}
