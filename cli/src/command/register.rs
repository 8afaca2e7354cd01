//! `steadfast register`

use std::convert::Infallible;
use std::ffi::OsString;
use std::time::Duration;

use bytes::Bytes;
use steadfast_client::Client;
use steadfast_client::api::VALUE_BYTES_MAX;
use steadfast_client::kv::{Condition, Consistency};
use steadfast_client::session::Session;
use tokio::time::sleep;

use super::args::{parse_key, parse_session_ttl};
use super::error::CliError;
use super::globals::GlobalCliOptions;
use super::signals::StopSignals;
use super::supervise::{close_session_after, open_session, run_in_session};
use super::watchdog::JobCommand;
use super::write::read_argument_bytes;
use crate::output::CliCommandResult;

/// How often `steadfast register` checks that its key is still there.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) const HELP: &str = "\
Stores an ephemeral key for as long as a command runs, or without one until it is interrupted.

Examples:
  steadfast register services/web/a 10.0.0.7:8080 -- ./server
  steadfast register services/web/a 10.0.0.7:8080 --ttl 5s

A key that is deleted or flushed is put back within a second or so. Give each instance a key of its
own: a second one takes the key over until it ends.
Others find it with `steadfast list` and `steadfast watch`. A command is run as by `steadfast lock`.
If the session ends, the exit code is 7: let a supervisor start it again.";

#[derive(Clone, Debug, clap::Args)]
pub struct RegisterCliArgs {
    /// The key: 1 to 1024 arbitrary bytes
    key: OsString,

    /// The value, @FILE to read a file, or @@TEXT for a leading @
    value: OsString,

    /// How long the key outlasts this process, if that dies or is cut off
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_session_ttl)]
    ttl: Duration,

    /// The command and its arguments
    #[arg(last = true)]
    command: Vec<OsString>,
}

impl RegisterCliArgs {
    pub(super) async fn run(self, globals: &GlobalCliOptions) -> Result<CliCommandResult, CliError> {
        let client = globals.build_client()?.learning_members();
        let (key, value) = (parse_key(self.key)?, read_argument_bytes(&self.value, VALUE_BYTES_MAX, "a value")?);
        let session = open_session(&client, self.ttl, None).await?;
        let code = register(&session, &key, value, &self.command, globals).await;
        close_session_after(code, session, globals).await
    }
}

async fn register(
    session: &Session,
    key: &[u8],
    value: Bytes,
    command: &[OsString],
    globals: &GlobalCliOptions,
) -> Result<u8, CliError> {
    let mut signals = StopSignals::listen();
    let client = session.ephemeral_client();
    let put = async || client.put(key, value.clone(), None, &Condition::Always).await.map(drop);
    session.retry_while_valid(&put).await?;
    let run = async {
        if !command.is_empty() {
            // The key stands for the command itself, and must not outlast it.
            let job = JobCommand { words: command, allows_daemons: true };
            return run_in_session(job, (session, None), &[], signals, globals).await;
        }
        tokio::select! {
            biased;
            _ = signals.next() => Ok(0),
            () = session.ended() => Err(CliError::SessionLost),
        }
    };
    tokio::select! {
        biased;
        code = run => code,
        never = keep_stored(&client, key, &value) => match never {},
    }
}

/// Puts the key back whenever it is missing. A key that another instance has taken over is left alone.
///
/// It polls, because a node lets only so many requests wait, and a cluster may have more instances than that.
async fn keep_stored(client: &Client, key: &[u8], value: &Bytes) -> Infallible {
    loop {
        sleep(CHECK_INTERVAL).await;
        let stored = match client.get(key, Consistency::Linearizable).await {
            Ok(read) if read.found.is_none() => {
                client.put(key, value.clone(), None, &Condition::Absent).await.map(drop)
            }
            read => read.map(drop),
        };
        if let Err(error) = stored {
            tracing::debug!(%error, "the key is checked again later");
        }
    }
}
