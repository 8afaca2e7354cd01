//! An operation on a register, as the solvers see it.

/// What an operation does to a register, and what it saw.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Saw this value, or none.
    Read(Option<u64>),
    /// Stored this value.
    Write(u64),
    /// Saw the first value, or none, and stored the second.
    Cas(Option<u64>, u64),
    /// Left nothing behind.
    Delete,
    /// Saw anything but this value. Only in foreign histories: our failures report what they saw.
    #[cfg_attr(not(test), expect(dead_code, reason = "only tests read foreign histories"))]
    Refused(Option<u64>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Op {
    /// Its index in [`crate::history::History::operations`].
    pub(crate) place: usize,
    /// The event index of its invocation.
    pub(crate) call: u64,
    /// The event index of its completion; `u64::MAX` if it is open.
    pub(crate) end: u64,
    pub(crate) step: Step,
    /// The version of the value that was read, or that was made.
    pub(crate) revision: Option<u64>,
    /// The shard's count of mutations as of the answer.
    pub(crate) applied: Option<u64>,
    /// The shard's clock as of the answer.
    pub(crate) log_time_ms: Option<u64>,
}

impl Op {
    /// It may still take effect.
    pub(crate) fn is_open(&self) -> bool {
        self.end == u64::MAX
    }

    /// It ended before the other began.
    pub(crate) fn is_before(&self, other: &Self) -> bool {
        self.end < other.call
    }

    /// Returns the equivalent step when keys may be evicted.
    pub(crate) fn of_cache(self) -> Self {
        let step = match self.step {
            Step::Read(None) => Step::Delete,
            Step::Cas(None, new) => Step::Write(new),
            step @ (Step::Read(Some(_))
            | Step::Write(_)
            | Step::Cas(Some(_), _)
            | Step::Delete
            | Step::Refused(_)) => step,
        };
        Self { step, ..self }
    }

    /// The value that it left behind.
    pub(crate) fn made(&self) -> Option<u64> {
        match self.step {
            Step::Write(new) | Step::Cas(_, new) => Some(new),
            Step::Read(_) | Step::Delete | Step::Refused(_) => None,
        }
    }

    /// What it saw: a value, or that there was none.
    pub(crate) fn saw(&self) -> Option<Option<u64>> {
        match self.step {
            Step::Read(seen) | Step::Cas(seen, _) => Some(seen),
            Step::Write(_) | Step::Delete | Step::Refused(_) => None,
        }
    }
}

impl Step {
    /// Returns what is in the register after the step, if it can be taken in this state.
    pub(crate) fn apply(self, state: Option<u64>) -> Option<Option<u64>> {
        match self {
            Self::Read(seen) => (seen == state).then_some(state),
            Self::Write(new) => Some(Some(new)),
            Self::Cas(old, new) => (old == state).then_some(Some(new)),
            Self::Delete => Some(None),
            Self::Refused(old) => (old != state).then_some(state),
        }
    }
}
