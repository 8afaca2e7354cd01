//! `steadfast session`

use std::time::Duration;

use steadfast_client::Client;

use super::args::parse_session_ttl;
use super::error::CliError;
use crate::output::CliCommandResult;
use crate::output::sessions::SessionOutput;

pub(super) const HELP: &str = "\
Manages sessions, which hold locks and ephemeral keys. `lock`, `elect` and `register` open their own.

Examples:
  steadfast session list
  steadfast session show 1798000000000000
  steadfast session close 1798000000000000      frees the locks of a process that hangs";

const OPEN_HELP: &str = "\
Opens a session, and prints its id. It ends unless `session keep-alive` is run within each TTL.

Examples:
  steadfast session open --ttl 1m";

const KEEP_ALIVE_HELP: &str = "\
Starts a session's TTL again. Exits with 3 if it has ended.

Examples:
  steadfast session keep-alive 1798000000000000";

const LIST_HELP: &str = "\
Lists your sessions, or all for an administrator.

Examples:
  steadfast session list";

const SHOW_HELP: &str = "\
Shows a session, its locks and its ephemeral keys.

Examples:
  steadfast session show 1798000000000000";

const CLOSE_HELP: &str = "\
Ends a session, releases its locks and deletes its ephemeral keys.

Examples:
  steadfast session close 1798000000000000";

#[derive(Clone, Debug, clap::Subcommand)]
pub enum SessionSubcommand {
    /// Open a session
    #[command(long_about = OPEN_HELP)]
    Open {
        /// How long it lasts after each keep-alive
        #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_session_ttl)]
        ttl: Duration,
    },
    /// Start a session's TTL again
    #[command(long_about = KEEP_ALIVE_HELP)]
    KeepAlive {
        /// The session's id
        id: u64,
    },
    /// List your sessions, or all for an administrator
    #[command(long_about = LIST_HELP)]
    List,
    /// Show a session, its locks and its keys
    #[command(long_about = SHOW_HELP)]
    Show {
        /// The session's id
        id: u64,
    },
    /// End a session
    #[command(long_about = CLOSE_HELP)]
    Close {
        /// The session's id
        id: u64,
    },
}

impl SessionSubcommand {
    pub(super) async fn run(self, client: &Client) -> Result<CliCommandResult, CliError> {
        Ok(CliCommandResult::Sessions(match self {
            Self::Open { ttl } => SessionOutput::Opened(client.open_unattended_session(ttl).await?),
            Self::KeepAlive { id } => SessionOutput::Session(client.keep_session_alive(id).await?),
            Self::List => SessionOutput::Sessions(client.list_sessions().await?),
            Self::Show { id } => SessionOutput::Session(client.inspect_session(id).await?),
            Self::Close { id } => client.close_session(id).await.map(|()| SessionOutput::Closed)?,
        }))
    }
}
