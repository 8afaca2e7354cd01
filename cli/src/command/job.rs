//! `steadfast job`: the backups, streams and standbys that a cluster watches.

use steadfast_client::Client;

use super::error::CliError;
use super::stderr::print_stderr;
use crate::output::CliCommandResult;

pub(super) const HELP: &str = "\
Shows the backups, streams and standbys of the cluster, which register themselves as they run.

Examples:
  steadfast job list
  steadfast job retire 7      for one that has been stopped for good

A stream or standby is overdue after a minute without a mark, and a backup once it has missed two runs of the
schedule that its earlier runs have shown. `cluster status` and `doctor` report that until it is retired.";

#[derive(Clone, Debug, clap::Subcommand)]
pub enum JobSubcommand {
    /// List the jobs, and how far each is behind
    #[command(long_about = HELP)]
    List,
    /// Stop watching a job, and let other jobs remove its backups; if it runs again, it returns
    #[command(long_about = HELP)]
    Retire {
        /// Job id
        id: u64,
    },
}

impl JobSubcommand {
    pub(super) async fn run(self, client: &Client, quiet: bool) -> Result<CliCommandResult, CliError> {
        Ok(CliCommandResult::Jobs(match self {
            Self::List => client.jobs().await?,
            Self::Retire { id } => {
                let others = client.retire_job(id).await?;
                if !quiet {
                    print_stderr(&format!("job {id} is retired; if it runs again, it returns"));
                }
                others
            }
        }))
    }
}
