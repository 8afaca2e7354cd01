//! Why a command failed, what state that leaves, and what to do next.

use std::time::Duration;

use steadfast_client::ClientError;
use steadfast_client::api::units::{duration_to_ms, format_ms};
use steadfast_client::exit::Exit;
use steadfast_client::tls::TlsError;
use steadfast_client::token::TokenError;

use super::advice;

#[derive(Debug, thiserror::Error)]
pub enum CliError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("{what}")]
    Usage { what: String, advice: String },
    #[error("{headline}")]
    NoShardsReported { headline: String },
    #[error("the import stopped after line {lines}: {error}")]
    Import { error: ClientError, lines: u64 },
    /// A deletion by prefix failed after earlier requests had deleted keys.
    #[error("{error}")]
    PartlyDeleted { error: ClientError, deleted: u64 },
    #[error("the key is still version {etag} after {}", format_ms(duration_to_ms(*waited)))]
    Unchanged { etag: String, waited: Duration },
    #[error("there is no such key after {}", format_ms(duration_to_ms(*waited)))]
    NotAppeared { waited: Duration },
    /// An export, import or watch ended early. `state` says what became of the part before.
    #[error("{what}")]
    TruncatedExport { what: String, state: String, advice: String },
    #[error("{why}")]
    MayNotStop { why: String },
    /// The change would not be safe, or was not confirmed.
    #[error("nothing was started: {what}")]
    Refused { what: String, advice: String },
    #[error("other sessions have the lock {name:?}, or are ahead in its queue")]
    LockBusy { name: String },
    #[error("the session has ended or could not be kept alive, so its lock or key may be gone")]
    SessionLost,
    #[error("no session could be opened: {0}")]
    NoSession(ClientError),
    /// A backup, restore or recovery has failed. `state` says what it has left.
    #[error("{what}")]
    Failed { what: String, state: String, advice: String, exit: Exit },
    #[error("there is no shard s{shard}; the responding nodes know {}", known.join(", "))]
    NoSuchShard { shard: u32, known: Vec<String> },
}

impl CliError {
    pub fn usage(what: impl Into<String>, advice: impl Into<String>) -> Self {
        Self::Usage { what: what.into(), advice: advice.into() }
    }

    pub fn exit_code(&self) -> Exit {
        match self {
            Self::Client(error) | Self::Import { error, .. } => error.exit(),
            Self::PartlyDeleted { .. } | Self::SessionLost => Exit::OutcomeUnknown,
            Self::TruncatedExport { .. } => Exit::Unexpected,
            Self::Unchanged { .. } | Self::NotAppeared { .. } | Self::LockBusy { .. } => Exit::WaitDeadline,
            Self::Usage { .. } | Self::Token(_) | Self::Tls(_) => Exit::Usage,
            Self::NoShardsReported { .. } | Self::NoSession(_) => Exit::Unavailable,
            Self::Failed { exit, .. } => *exit,
            Self::Refused { .. } | Self::MayNotStop { .. } => Exit::Refused,
            Self::NoSuchShard { .. } => Exit::NotFound,
        }
    }

    /// Returns what failed and why, what state that leaves, and what to do next.
    pub fn to_text(&self) -> String {
        let advice = self.advice();
        let next = if advice.is_empty() { advice } else { format!("\n  next   {advice}") };
        format!("error: {self}\n  state  {}{next}", self.describe_data_state())
    }

    fn describe_data_state(&self) -> String {
        match (self, self.exit_code()) {
            (Self::Import { .. }, Exit::OutcomeUnknown) => {
                "everything up to that line is imported, and some after it may be"
            }
            (Self::Import { .. }, _) => "everything up to that line is imported, and nothing after it",
            (Self::PartlyDeleted { deleted, .. }, _) => {
                return format!("at least {deleted} keys were deleted, and others may remain");
            }
            (Self::TruncatedExport { state, .. } | Self::Failed { state, .. }, _) => state,
            (Self::LockBusy { .. } | Self::NoSession(_), _) => "the command was not run",
            (Self::SessionLost, _) => "the command was stopped, and may have done part of its work",
            (_, Exit::OutcomeUnknown) => "unknown: it may have taken effect, or still may",
            (_, Exit::Unavailable) => "unchanged: nothing was applied; it is safe to try again",
            _ => "unchanged: nothing was applied",
        }
        .to_owned()
    }

    fn advice(&self) -> String {
        match self {
            Self::Client(error) => return advice::hint_for_error(error),
            Self::Import { error, .. } if error.has_code("bad-fence") => return advice::hint_for_error(error),
            Self::Import { .. } => {
                "fix the error, then repeat the command with --resume; if the input was a pipe, \
                 import it again from the start"
            }
            Self::PartlyDeleted { .. } => "the same command deletes the rest",
            Self::Unchanged { .. } | Self::NotAppeared { .. } => "repeat the command to wait again",
            Self::Usage { advice, .. }
            | Self::Refused { advice, .. }
            | Self::TruncatedExport { advice, .. }
            | Self::Failed { advice, .. } => advice,
            Self::Token(_) => "--token-file with a file that holds a user's token, or the cluster token",
            Self::Tls(_) => "--ca and --cert with PEM files, such as those from `steadfast certs`",
            Self::LockBusy { name } => return format!("see who has it: steadfast lock {name:?}"),
            Self::NoShardsReported { .. } | Self::SessionLost | Self::NoSession(_) => "steadfast cluster status",
            Self::NoSuchShard { .. } => "steadfast shard list",
            Self::MayNotStop { .. } => {
                "bring the other nodes back (steadfast cluster status), or wait for them: --wait 10m"
            }
        }
        .to_owned()
    }
}
