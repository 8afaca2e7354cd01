//! The commands that move a cluster's data: `backup`, `stream`, `restore`, `follow`, `cluster promote`,
//! `cluster recover`, and `export` to RDB or from stopped nodes. Unlike those of `cli`, they need the state machine.
//! At most one shard is in memory at a time.

use std::process::ExitCode;

use steadfast_cli::command::cluster::ClusterSubcommand;
use steadfast_cli::command::export::ExportFormat;
use steadfast_cli::command::{CliCommand, CliError, GlobalCliOptions, report_result, run_and_report};
use steadfast_cli::output::CliCommandResult;

mod archive;
mod backup;
mod description;
mod environment;
mod export;
mod follow;
mod jobs;
mod load;
mod lost_nodes;
mod namespaces;
mod outage;
mod pending;
mod rdb;
mod recover;
mod restore;
pub mod simulated;
mod stop;
mod stopped;
mod stream;
#[cfg(test)]
mod tests;

#[derive(Debug, clap::Subcommand)]
pub enum DataCommand {
    /// Save the whole cluster as of one instant
    #[command(long_about = backup::HELP)]
    Backup(backup::BackupFlags),
    /// Copy every change to a directory, to S3 or to a standby cluster
    #[command(long_about = stream::HELP)]
    Stream(stream::StreamFlags),
    /// Copy a live Redis or Valkey, and take over from it
    #[command(long_about = follow::redis::HELP)]
    Follow(follow::redis::FollowFlags),
    /// Restore a backup or a point in time, whole or in part
    #[command(long_about = restore::HELP)]
    Restore(restore::RestoreFlags),
}

impl DataCommand {
    pub fn run(self, globals: &GlobalCliOptions) -> ExitCode {
        run_and_report(self.execute(globals), globals)
    }

    async fn execute(self, globals: &GlobalCliOptions) -> Result<CliCommandResult, CliError> {
        match self {
            Self::Backup(flags) => Box::pin(flags.run(globals)).await,
            Self::Stream(flags) if flags.is_to_standby() && flags.cut_over => {
                Box::pin(follow::handover::cut_over(&flags, globals)).await
            }
            Self::Stream(flags) if flags.is_to_standby() => {
                Box::pin(follow::standby::stream_to_standby(&flags, globals)).await
            }
            Self::Stream(flags) => Box::pin(flags.run(globals)).await,
            Self::Follow(flags) => Box::pin(flags.run(globals)).await,
            Self::Restore(flags) => Box::pin(flags.run(globals)).await,
        }
    }
}

/// Runs a command that `cli` declares: here if it needs the state machine, and otherwise there.
pub fn run_cli_command(command: CliCommand, globals: &GlobalCliOptions) -> ExitCode {
    #[expect(clippy::wildcard_enum_match_arm, reason = "a new command runs where it is declared")]
    match command {
        CliCommand::Export(flags) if flags.format == ExportFormat::Rdb => {
            run_and_report(rdb::export_rdb(&flags, globals), globals)
        }
        CliCommand::Export(flags) if !flags.data.is_empty() => {
            report_result(export::export_offline(&flags, globals.db), globals)
        }
        CliCommand::Cluster(ClusterSubcommand::Promote { force }) => {
            run_and_report(follow::promote::promote(globals, force), globals)
        }
        CliCommand::Cluster(ClusterSubcommand::Recover(flags)) => {
            run_and_report(recover::recover(&flags, globals), globals)
        }
        other => other.run(globals),
    }
}
