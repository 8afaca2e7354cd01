//! The TTL checker: keys expire by log time, neither early nor late, and stay expired.
//!
//! A write's response reports the log time at which it was applied, so its deadline is exactly that
//! time plus the ttl, whatever the wall clocks say. A read's response reports the log time of the
//! state that served it. So:
//!
//! 1. *not late*: no response, stale or not, shows a value at or after its deadline;
//! 2. *not early*: a key absent before the deadline of its latest write is a violation, unless a
//!    delete explains it. For an absence at count `a`, the latest write is the key's mutation with
//!    the highest revision up to `a`. A value written at log time `w` and absent at `l` may also
//!    have been removed by an open delete, or replaced by an open write with a ttl of at most
//!    `l - w`. If such an operation began before the read ended, the absence is counted but not
//!    checked; if that applies to more than half of them, the verdict is unknown;
//! 3. *no resurrection*: in the order of counts and log times, a value that was absent is not seen again;
//! 4. *as reported*: a reported remaining ttl is positive and ends by the deadline, and none is
//!    reported for a value without a deadline. This includes the write's own response.
//!
//! An unanswered write has no known deadline, so only rule 3 applies to its value. An open write
//! without a ttl explains no absence. Rules 2 to 4 rely on revisions, which
//! [`super::shards::certificate`] checks.

use std::collections::BTreeMap;

use crate::checker::{CounterExample, Finding, Verdict};
use crate::history::{Function, History, KeyId, Operation, Outcome, Value};

/// A mutation of a key that was acknowledged.
#[derive(Clone, Copy, Debug)]
struct Stored {
    value: Option<u64>,
    at_ms: Option<u64>,
    deadline_ms: Option<u64>,
    place: usize,
}

/// What was read of a key: count, log time, value, the value's revision, place.
type Seen = (u64, u64, Option<u64>, Option<u64>, usize);

/// What is said of what is left: that, the log time, the revision, place.
type Left = (Option<u64>, u64, u64, usize);

#[derive(Debug, Default)]
struct Key {
    /// By revision.
    stored: BTreeMap<u64, Stored>,
    seen: Vec<Seen>,
    left: Vec<Left>,
    open: Vec<Open>,
    expires: bool,
}

/// An indeterminate mutation that may explain an absence.
#[derive(Clone, Copy, Debug)]
struct Open {
    /// Where it began.
    call: u64,
    /// How long what it wrote was to live; a deletion leaves nothing from the beginning.
    lasts_ms: u64,
}

/// What to make of an absence.
enum Absence {
    /// The latest write legitimately expired or was deleted, or there was none.
    Explained,
    /// An open mutation may explain it.
    Unchecked,
    /// Nothing explains it: why not, and what it should have shown.
    TooEarly(String, usize),
}

/// Checks all keys that were written with a time to live.
pub(crate) fn ttl(history: &History) -> Option<Finding> {
    let mut keys: BTreeMap<KeyId, Key> = BTreeMap::new();
    for (place, operation) in history.operations.iter().enumerate() {
        if let Some(id) = operation.key {
            keys.entry(id).or_default().take(history, place);
        }
    }
    keys.retain(|_, key| key.expires);
    let mut verdict = Verdict::Valid;
    let (mut reads, mut expired) = (0_usize, 0_usize);
    let (mut absences, mut unchecked) = (0_usize, 0_usize);
    for key in keys.values_mut() {
        key.seen.sort_unstable();
        reads += key.seen.len();
        expired += key.seen.iter().filter(|seen| key.has_expired(seen)).count();
        let absent = key.seen.iter().filter(|seen| seen.2.is_none() && key.last(seen).is_some());
        for seen in absent {
            absences += 1;
            unchecked += usize::from(matches!(key.absence(history, seen), Absence::Unchecked));
        }
        let wrong = key.wrong(history).or_else(|| key.check_reported_ttl(history));
        let wrong = wrong.map_or(Verdict::Valid, Verdict::Invalid);
        verdict = verdict.and(wrong);
    }
    if expired == 0 {
        let why = "no key was read after it had expired".to_owned();
        verdict = verdict.and(Verdict::Unknown(why));
    }
    if absences < 2 * unchecked {
        let why =
            format!("of {absences} absences operations of unknown outcome may explain {unchecked}");
        verdict = verdict.and(Verdict::Unknown(why));
    }
    let count = keys.len();
    let grounds = format!(
        "{reads} reads of {count} keys, {expired} of them past a deadline; of {absences} absences \
         {unchecked} not checked, for an operation of unknown outcome may explain them"
    );
    (count != 0).then_some(Finding { checker: "ttl", verdict, grounds })
}

impl Key {
    fn take(&mut self, history: &History, place: usize) {
        let operation = &history.operations[place];
        let mutates = operation.function != Function::Read;
        self.expires |= mutates && operation.ttl_ms.is_some();
        let answer = match &operation.outcome {
            Outcome::Ok(_, answer) => answer,
            Outcome::Open(..) => {
                let lasts_ms = lasts_ms(operation);
                let call = operation.call.index;
                self.open.extend(lasts_ms.map(|lasts_ms| Open { call, lasts_ms }));
                return;
            }
            Outcome::Fail(..) => return,
        };
        let value = match (&operation.value, &answer.value) {
            (_, Value::One(value)) if !mutates => Some(*value),
            (Value::One(value) | Value::Pair(_, value), _) if mutates => Some(*value),
            _ => None,
        };
        if let Some(((at, revision), _)) = answer.log_time_ms.zip(answer.revision).zip(value) {
            self.left.push((answer.ttl_ms, at, revision, place));
        }
        if mutates {
            let deadline_ms = operation.ttl_ms.zip(answer.log_time_ms).map(|(ttl, at)| ttl + at);
            if let Some(revision) = answer.revision {
                let at_ms = answer.log_time_ms;
                self.stored.insert(revision, Stored { value, at_ms, deadline_ms, place });
            }
        } else if let Some((applied, at)) = answer.applied.zip(answer.log_time_ms) {
            self.seen.push((applied, at, value, answer.revision, place));
        }
    }

    /// A response reports an impossible remaining ttl.
    fn check_reported_ttl(&self, history: &History) -> Option<CounterExample> {
        self.left.iter().find_map(|&(left_ms, at, revision, place)| {
            let stored = self.stored.get(&revision)?;
            let why = match (left_ms, stored.deadline_ms) {
                (None, _) => return None,
                (Some(1..), Some(deadline_ms)) if at + left_ms? <= deadline_ms => return None,
                (Some(left_ms), Some(deadline_ms)) => format!(
                    "{left_ms} ms are said to be left, where by log time it is {} ms",
                    deadline_ms.saturating_sub(at)
                ),
                (Some(left_ms), None) => {
                    format!("{left_ms} ms are said to be left of what has no deadline")
                }
            };
            Some(CounterExample::of(history, why, vec![stored.place, place]))
        })
    }

    /// What was done to the key last, as of an answer.
    fn last(&self, &(applied, ..): &Seen) -> Option<&Stored> {
        self.stored.range(..=applied).next_back().map(|(_, stored)| stored)
    }

    fn has_expired(&self, seen: &Seen) -> bool {
        let deadline_ms = self.last(seen).and_then(|stored| stored.deadline_ms);
        seen.2.is_none() && deadline_ms.is_some_and(|deadline_ms| deadline_ms <= seen.1)
    }

    fn wrong(&self, history: &History) -> Option<CounterExample> {
        self.seen.iter().enumerate().find_map(|(i, seen)| {
            let (why, other) = match seen.2 {
                Some(value) => self.shown_too_late(seen, value).or_else(|| self.returned(i))?,
                None => match self.absence(history, seen) {
                    Absence::TooEarly(why, place) => (why, place),
                    Absence::Explained | Absence::Unchecked => return None,
                },
            };
            Some(CounterExample::of(history, why, vec![other, seen.4]))
        })
    }

    fn shown_too_late(&self, seen: &Seen, value: u64) -> Option<(String, usize)> {
        let stored = self.stored.get(&seen.3?).filter(|stored| stored.value == Some(value))?;
        let late_ms = seen.1.checked_sub(stored.deadline_ms?)?;
        Some((format!("it was read {late_ms} ms past its deadline, by log time"), stored.place))
    }

    fn absence(&self, history: &History, seen: &Seen) -> Absence {
        let &(_, at, _, _, place) = seen;
        let Some(stored) = self.last(seen).filter(|stored| stored.value.is_some()) else {
            return Absence::Explained;
        };
        if stored.deadline_ms.is_some_and(|deadline_ms| deadline_ms <= at) {
            return Absence::Explained;
        }
        let end = history.operations[place].end_index();
        // If the write time is unknown, any of them may have expired by now.
        let since_ms = stored.at_ms.map_or(u64::MAX, |written| at.saturating_sub(written));
        let explains = |open: &Open| open.call < end && open.lasts_ms <= since_ms;
        if self.open.iter().any(explains) {
            return Absence::Unchecked;
        }
        let why = match stored.deadline_ms {
            Some(deadline_ms) => {
                format!("it was gone {} ms before its deadline, by log time", deadline_ms - at)
            }
            None => "it was gone, although it had no deadline".to_owned(),
        };
        Absence::TooEarly(why, stored.place)
    }

    /// A value of this revision was absent at an earlier count or time.
    fn returned(&self, i: usize) -> Option<(String, usize)> {
        let (.., revision, _) = self.seen[i];
        let revision = revision?;
        let earlier = self.seen[..i].iter().rev();
        let mut since = earlier.take_while(|seen| revision <= seen.0);
        let absent = since.find(|seen| seen.2.is_none())?;
        Some(("it was absent, and then it was there again".to_owned(), absent.4))
    }
}

/// How long what a mutation leaves behind lasts: `None` if without a ttl, or if it is a read.
fn lasts_ms(operation: &Operation) -> Option<u64> {
    let is_read = operation.function == Function::Read;
    let lasts_ms = if operation.function == Function::Delete { Some(0) } else { operation.ttl_ms };
    lasts_ms.filter(|_| !is_read)
}
