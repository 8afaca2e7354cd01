//! The CLI commands: each turns its arguments into an [`Output`], or an error with an exit code.

use std::io::Write;
use std::process::ExitCode;

pub use self::error::CommandError;
pub use self::globals::Globals;
use self::stderr::say;
use crate::exit::Exit;
use crate::output::Output;
use crate::output::style::Style;

mod advice;
mod args;
mod batch;
mod cache;
mod change;
pub mod cluster;
mod error;
pub mod export;
mod globals;
mod import;
mod node;
mod read;
mod shard;
mod stderr;
mod text;
pub mod tool;
mod users;
mod write;

#[cfg(test)]
mod tests;

const VERSION_HELP: &str = "\
Prints the client version, and a node's if one is reachable.

Examples:
  steadfast version
  steadfast version -o json";

/// The commands that talk to a cluster.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum Command {
    /// Bootstrap or inspect a cluster
    #[command(subcommand, long_about = cluster::HELP)]
    Cluster(cluster::Cluster),
    /// List, add, remove, replace and drain nodes
    #[command(subcommand, long_about = node::HELP)]
    Node(node::Node),
    /// Pause and resume replica moves
    #[command(subcommand, long_about = node::PLACEMENT_HELP)]
    Placement(node::Placement),
    /// Show cache statistics
    #[command(subcommand, long_about = cache::HELP)]
    Cache(cache::Cache),
    /// Set a quota, eviction policy and TTL per key prefix
    #[command(subcommand, long_about = cache::NAMESPACE_HELP)]
    Namespace(cache::Namespace),
    /// Inspect shards, transfer leadership, take snapshots
    #[command(subcommand, long_about = shard::HELP)]
    Shard(shard::Shard),
    /// Manage roles
    #[command(subcommand, long_about = users::ROLE_HELP)]
    Role(users::Role),
    /// Manage users
    #[command(subcommand, long_about = users::USER_HELP)]
    User(users::User),
    /// Create and revoke user tokens
    #[command(subcommand, long_about = users::TOKEN_HELP)]
    Token(users::Token),
    /// Read a key
    #[command(long_about = read::GET_HELP)]
    Get(read::Get),
    /// Store a value under a key
    #[command(long_about = write::PUT_HELP)]
    Put(write::Put),
    /// Delete keys
    #[command(long_about = write::DEL_HELP)]
    Del(write::Del),
    /// List keys in order
    #[command(long_about = read::LIST_HELP)]
    List(read::List),
    /// Stream key changes
    #[command(long_about = read::WATCH_HELP)]
    Watch(read::Watch),
    /// Show the largest or most used keys
    #[command(long_about = cache::KEYS_HELP)]
    Keys(cache::Keys),
    /// Read multiple keys
    #[command(long_about = read::MGET_HELP)]
    Mget(read::Mget),
    /// Increment a counter
    #[command(long_about = write::INCR_HELP)]
    Incr(write::Incr),
    /// Run an atomic multi-key transaction
    #[command(long_about = batch::TXN_HELP)]
    Txn(batch::Txn),
    /// Run multiple independent operations
    #[command(long_about = batch::BATCH_HELP)]
    Batch(batch::Batch),
    /// Run any Redis data command
    #[command(name = "do", long_about = batch::DO_HELP)]
    Do(batch::Do),
    /// Export keys as JSON lines
    #[command(long_about = export::HELP)]
    Export(export::Export),
    /// Import an export, or a list of keys and values
    #[command(long_about = import::HELP)]
    Import(import::Import),
    /// Print the client version, and a node's if one is reachable
    #[command(long_about = VERSION_HELP)]
    Version,
}

impl Command {
    /// Executes the command, prints its result, and returns the exit code.
    pub fn run(self, globals: &Globals) -> ExitCode {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("this machine can make an event queue and a timer");
        let output = runtime.block_on(self.output(globals));
        // Do not wait for the DNS lookup of a node that was not needed.
        runtime.shutdown_background();
        end(output, globals)
    }

    async fn output(self, globals: &Globals) -> Result<Output, CommandError> {
        let client = globals.client()?;
        match self {
            Self::Cluster(command) => command.run(&client, globals.quiet).await,
            Self::Node(command) => command.run(&client, globals.quiet).await,
            Self::Placement(command) => command.run(&client, globals.quiet).await,
            Self::Cache(command) => command.run(&client).await,
            Self::Namespace(command) => command.run(&client).await,
            Self::Keys(command) => command.run(&client).await,
            Self::Shard(command) => command.run(&client).await,
            Self::Role(command) => command.run(&client).await,
            Self::User(command) => command.run(&client).await,
            Self::Token(command) => command.run(&client).await,
            Self::Get(command) => command.run(&client).await,
            Self::Put(command) => command.run(&client).await,
            Self::Del(command) => command.run(&client).await,
            Self::List(command) => command.run(&client).await,
            Self::Watch(command) => command.run(&client, globals).await,
            Self::Mget(command) => command.run(&client).await,
            Self::Incr(command) => command.run(&client).await,
            Self::Txn(command) => command.run(&client).await,
            Self::Batch(command) => command.run(&client).await,
            Self::Do(command) => command.run(&client).await,
            Self::Export(command) => command.run(&client, globals.quiet).await,
            Self::Import(command) => command.run(&client, globals.quiet).await,
            Self::Version => {
                // That no node answers is no failure: this program has a version anyway.
                let node = client.version().await.map(|node| node.version).ok();
                Ok(Output::Version { program: env!("CARGO_PKG_VERSION").to_owned(), node })
            }
        }
    }
}

/// Prints the result of a command, and returns the exit code.
pub fn end(result: Result<Output, CommandError>, globals: &Globals) -> ExitCode {
    let exit = match result {
        Ok(output) => print(&output, globals),
        Err(error) => {
            say(&error.to_text());
            error.exit()
        }
    };
    exit.into()
}

fn print(output: &Output, globals: &Globals) -> Exit {
    let mut stdout = std::io::stdout().lock();
    let style = Style::of_stdout(globals.no_color);
    let written = output.write(globals.output, style, &mut stdout).and_then(|()| stdout.flush());
    if let Some(talk) = output.remarks().filter(|_| !globals.quiet) {
        say(&talk);
    }
    match written {
        Ok(()) => output.exit(),
        // The pipe was closed, as by `head`.
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => output.exit(),
        Err(error) => {
            say(&format!("error: the result cannot be printed: {error}"));
            Exit::Unexpected
        }
    }
}
