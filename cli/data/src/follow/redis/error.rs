//! Why the following of a Redis stops.

use std::io;

use steadfast_cli::command::CliError;
use steadfast_client::api::units::format_size;
use steadfast_client::exit::Exit;

use crate::load::cluster::LoadError;

/// What a Redis user needs in order to be followed.
pub(super) const RIGHTS: &str = "+psync +replconf +info +function +cluster|slots +cluster|nodes";

#[derive(Debug, thiserror::Error)]
pub(super) enum FollowError {
    #[error("{master} cannot be followed: {said}")]
    Forbidden { master: String, said: String },
    /// `index` is the master's place among all.
    #[error("{master} cannot go on from the checkpoint: it has restarted, lost changes, or kept too few of them")]
    NeedsFullSync { master: String, index: usize },
    #[error("{copies} copies in a row have failed, for each of which a master has forked: {last}")]
    CopiesKeepFailing { copies: u32, last: String },
    #[error("{master} has no room below its maxmemory for a replica's backlog of {}, and would evict keys or refuse writes", format_size(*.backlog_bytes))]
    NoRoomForBacklog { master: String, backlog_bytes: u64, maxmemory: u64 },
    #[error("slots have moved between the masters, whose streams cannot be put in order then")]
    SlotsMoved,
    #[error("the source has {0}, which the cluster cannot hold")]
    ForeignKey(String),
    #[error("the cluster cannot apply {what}: {why}")]
    Refused { what: String, why: String },
    #[error("the source's data cannot be kept in TMPDIR, or read from there: {0}")]
    Spool(#[from] io::Error),
    #[error(transparent)]
    Replay(#[from] LoadError),
    #[error(transparent)]
    Command(#[from] CliError),
}

impl From<FollowError> for CliError {
    fn from(error: FollowError) -> Self {
        let what = error.to_string();
        let state = if matches!(error, FollowError::Forbidden { .. } | FollowError::NoRoomForBacklog { .. }) {
            "the cluster and the source hold what they did, and each takes writes if it did"
        } else {
            "the cluster keeps what was copied before, and takes no writes; the source is unchanged"
        };
        let advice = match error {
            FollowError::Forbidden { .. } => &format!(
                "allow the user {RIGHTS}; where that is not possible, as at most managed services, use \
                 `steadfast import --from URL`"
            ),
            FollowError::CopiesKeepFailing { .. } => {
                "Redis's log says why it drops its replica. If its buffer overflows, run `CONFIG SET \
                 client-output-buffer-limit 'replica 1gb 0 0'` there, provided that its machine has that much free; then \
                 repeat the command"
            }
            FollowError::NoRoomForBacklog { maxmemory, .. } => &format!(
                "run `CONFIG SET maxmemory {}mb` there, or lower repl-backlog-size; then repeat the command",
                maxmemory.div_ceil(1 << 20)
            ),
            FollowError::NeedsFullSync { .. } | FollowError::SlotsMoved => {
                "if the source has the right data, add --resync, which replaces the copy by it; a larger \
                 repl-backlog-size there makes this rarer. If it has lost its data, `steadfast cluster promote --force` \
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
        Self::Failed { what, state: state.to_owned(), advice: advice.to_owned(), exit: Exit::Refused }
    }
}
