//! Why the following of a Redis stops.

use std::io;

use steadfast_cli::command::CliError;
use steadfast_cli::exit::Exit;

use crate::follow::replayer::ReplayError;

#[derive(Debug, thiserror::Error)]
pub(super) enum FollowError {
    #[error("{master} cannot be followed: {said}")]
    Forbidden { master: String, said: String },
    /// `index` is the master's place among all.
    #[error("{master} cannot go on from the checkpoint: it has restarted, lost changes, or kept too few of them")]
    NeedsFullSync { master: String, index: usize },
    #[error("slots have moved between the masters, whose streams cannot be put in order then")]
    SlotsMoved,
    #[error("the source has {0}, which the cluster cannot hold")]
    ForeignKey(String),
    #[error("the cluster cannot apply {what}: {why}")]
    Refused { what: String, why: String },
    #[error("the source's data cannot be kept in TMPDIR, or read from there: {0}")]
    Spool(#[from] io::Error),
    #[error(transparent)]
    Replay(#[from] ReplayError),
    #[error(transparent)]
    Command(#[from] CliError),
}

impl From<FollowError> for CliError {
    fn from(error: FollowError) -> Self {
        const UNCHANGED: &str =
            "the cluster keeps what was copied before, and takes no writes; the source is unchanged";
        let what = error.to_string();
        let advice = match error {
            FollowError::Forbidden { .. } => {
                "allow the user +psync +replconf +info; where that is not possible, as at most managed services, use \
                 `steadfast import --from URL`"
            }
            FollowError::NeedsFullSync { .. } | FollowError::SlotsMoved => {
                "if the source has the right data, add --resync, which replaces the copy by it; `CONFIG SET \
                 repl-backlog-size 256mb` there makes this rarer. If it has lost its data, `steadfast cluster promote` \
                 opens the copy"
            }
            FollowError::ForeignKey(_) => {
                "remove such keys from the source, and add --from-start; `steadfast import --from URL` lists them all"
            }
            FollowError::Refused { .. } => {
                "if that is for a limit, raise it on the nodes and repeat the command. Otherwise stop what sends it, \
                 and copy anew with --from-start"
            }
            FollowError::Spool(_) => "make room there, or set TMPDIR; then repeat the command",
            FollowError::Replay(error) => return error.into(),
            FollowError::Command(error) => return error,
        };
        Self::Failed { what, state: UNCHANGED.to_owned(), advice: advice.to_owned(), exit: Exit::Refused }
    }
}
