//! Errors, with advice for the user.

use steadfast_cli::exit::Exit;

/// What went wrong, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BenchError {
    what: String,
    next: String,
    pub(crate) exit: Exit,
}

impl BenchError {
    pub(crate) fn usage(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { what: what.into(), next: next.into(), exit: Exit::Usage }
    }

    /// A server does not answer, or not as it should.
    pub(crate) fn unavailable(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { what: what.into(), next: next.into(), exit: Exit::Unavailable }
    }

    /// A failure of this machine.
    pub(crate) fn unexpected(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { what: what.into(), next: next.into(), exit: Exit::Unexpected }
    }

    /// Returns what failed, what state that leaves, and what to do next.
    pub(crate) fn to_text(&self) -> String {
        let Self { what, next, .. } = self;
        format!("error: {what}\n  state  nothing was measured\n  next   {next}")
    }
}
