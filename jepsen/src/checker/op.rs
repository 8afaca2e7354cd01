//! An operation on a register, as the solvers see it.

/// What an operation does to a register, and what it saw.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RegisterOpEffect {
    Read(Option<u64>),
    Write(u64),
    /// Saw the first value, or none, and stored the second.
    Cas(Option<u64>, u64),
    Delete,
    /// Saw anything but this value. Only in foreign histories: our failures report what they saw.
    #[cfg_attr(not(test), expect(dead_code, reason = "only tests read foreign histories"))]
    Refused(Option<u64>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RegisterOp {
    /// The operation's index in [`crate::history::OperationHistory::operations`].
    pub(crate) op_index: usize,
    /// The event index of the operation's invocation.
    pub(crate) call: u64,
    /// The event index of the operation's completion; `u64::MAX` if it is open.
    pub(crate) end: u64,
    pub(crate) step: RegisterOpEffect,
    /// The version of the value that was read, or that was made.
    pub(crate) revision: Option<u64>,
    /// The shard's count of mutations as of the response.
    pub(crate) applied: Option<u64>,
    /// The shard's clock as of the response.
    pub(crate) log_time_ms: Option<u64>,
}

impl RegisterOp {
    /// Whether the operation may still take effect.
    pub(crate) fn has_unknown_outcome(&self) -> bool {
        self.end == u64::MAX
    }

    pub(crate) fn ends_before(&self, other: &Self) -> bool {
        self.end < other.call
    }

    /// Returns the equivalent step when keys may be evicted.
    pub(crate) fn treat_absence_as_eviction(self) -> Self {
        let step = match self.step {
            RegisterOpEffect::Read(None) => RegisterOpEffect::Delete,
            RegisterOpEffect::Cas(None, new) => RegisterOpEffect::Write(new),
            step @ (RegisterOpEffect::Read(Some(_))
            | RegisterOpEffect::Write(_)
            | RegisterOpEffect::Cas(Some(_), _)
            | RegisterOpEffect::Delete
            | RegisterOpEffect::Refused(_)) => step,
        };
        Self { step, ..self }
    }

    pub(crate) fn written_value(&self) -> Option<u64> {
        match self.step {
            RegisterOpEffect::Write(new) | RegisterOpEffect::Cas(_, new) => Some(new),
            RegisterOpEffect::Read(_) | RegisterOpEffect::Delete | RegisterOpEffect::Refused(_) => None,
        }
    }

    /// Returns the value that the operation saw, if any. `Some(None)`: it saw that there was no value.
    pub(crate) fn observed_value(&self) -> Option<Option<u64>> {
        match self.step {
            RegisterOpEffect::Read(seen) | RegisterOpEffect::Cas(seen, _) => Some(seen),
            RegisterOpEffect::Write(_) | RegisterOpEffect::Delete | RegisterOpEffect::Refused(_) => None,
        }
    }
}

impl RegisterOpEffect {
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
