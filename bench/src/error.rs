//! Errors, with advice for the user.

use steadfast_client::exit::Exit;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BenchError {
    message: String,
    advice: String,
    pub(crate) exit: Exit,
}

impl BenchError {
    pub(crate) fn usage(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { message: what.into(), advice: next.into(), exit: Exit::Usage }
    }

    /// A server does not respond, or responds incorrectly.
    pub(crate) fn unavailable(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { message: what.into(), advice: next.into(), exit: Exit::Unavailable }
    }

    pub(crate) fn unexpected(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { message: what.into(), advice: next.into(), exit: Exit::Unexpected }
    }

    pub(crate) fn to_text(&self) -> String {
        let Self { message, advice, .. } = self;
        format!("error: {message}\n  state  nothing was measured\n  next   {advice}")
    }
}
