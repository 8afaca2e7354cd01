//! How the simulation runs the commands, with its own network and clock. The commands use none of this.

use std::io::{self, Read};
use std::sync::Arc;

use clap::Parser;
use futures_util::future::LocalBoxFuture;
use steadfast_backup::format::FileMark;
use steadfast_backup::reader::BackupReader;
use steadfast_cli::command::{CliError, GlobalCliOptions};

use crate::DataCommand;
use crate::environment::SIMULATED;
pub use crate::environment::SimulatedProcess;
use crate::follow::promote::promote;
use crate::follow::redis::recorded::follow_recording;
use crate::restore::compose::compose;

#[derive(Debug, Parser)]
#[command(no_binary_name = true)]
struct SimulatedCommandLine {
    #[command(flatten)]
    globals: GlobalCliOptions,
    #[command(subcommand)]
    command: SimulatedCommand,
}

#[derive(Debug, clap::Subcommand)]
enum SimulatedCommand {
    #[command(flatten)]
    Data(DataCommand),
    Promote {
        #[arg(long)]
        force: bool,
    },
    /// Follows a Redis whose RDB file and replication stream are in these files.
    FollowRecording { rdb: std::path::PathBuf, stream: std::path::PathBuf },
}

/// Runs a command as `process`. Dropping the future kills it. The error is the text that it would print.
pub fn run_command(process: Arc<dyn SimulatedProcess>, words: &[&str]) -> LocalBoxFuture<'static, Result<(), String>> {
    let parsed = SimulatedCommandLine::try_parse_from(words);
    Box::pin(SIMULATED.scope(process, async move {
        let SimulatedCommandLine { globals, command } = parsed.map_err(|error| error.to_string())?;
        let ended: Result<(), CliError> = match command {
            SimulatedCommand::Data(command) => command.execute(&globals).await.map(drop),
            SimulatedCommand::Promote { force } => Box::pin(promote(&globals, force)).await.map(drop),
            SimulatedCommand::FollowRecording { rdb, stream } => {
                Box::pin(follow_recording(&globals, &rdb, &stream)).await
            }
        };
        ended.map_err(|error| error.to_text())
    }))
}

/// Returns the mark of a whole file of a change stream.
pub fn stream_mark(file: &[u8]) -> Option<FileMark> {
    let mut reader = BackupReader::new(false);
    reader.feed(file).and_then(|()| reader.finish()).ok()?.summary.mark
}

/// Returns the backup that the files of a change stream make, of which each continues the one before.
pub fn compose_backup(chain: &[&[u8]]) -> io::Result<Vec<u8>> {
    let (directory, mut backup) = (tempfile::tempdir()?, Vec::new());
    let paths: Vec<_> = (0..chain.len()).map(|index| directory.path().join(index.to_string())).collect();
    paths.iter().zip(chain).try_for_each(|(path, file)| std::fs::write(path, file))?;
    compose(&paths)?.read_to_end(&mut backup).map(|_| backup)
}
