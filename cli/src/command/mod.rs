//! The CLI commands: each turns its arguments into a [`CliCommandResult`], or an error with an exit code.

use std::io::Write;
use std::process::ExitCode;

use steadfast_client::exit::Exit;

pub use self::error::CliError;
pub use self::globals::GlobalCliOptions;
pub use self::import::redis::connection as redis_source;
pub use self::import::redis::masters as redis_masters;
pub use self::import::source::decompress_if_gzip;
use self::stderr::print_stderr;
use crate::output::CliCommandResult;
use crate::output::style::TerminalStyle;

pub mod acl_lines;
mod advice;
mod args;
mod batch;
mod cache;
pub mod change;
pub mod cluster;
mod doctor;
mod error;
pub mod export;
mod globals;
mod import;
mod job;
mod lock;
mod may_stop;
mod node;
mod read;
mod register;
mod removal;
mod session;
mod shard;
mod signals;
pub mod stderr;
pub mod stop_before;
mod supervise;
mod text;
pub mod tool;
mod user_import;
mod users;
pub mod watchdog;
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
pub enum CliCommand {
    /// Bootstrap or inspect a cluster
    #[command(subcommand, long_about = cluster::HELP)]
    Cluster(cluster::ClusterSubcommand),
    /// List, add, remove, replace and drain nodes
    #[command(subcommand, long_about = node::HELP)]
    Node(node::NodeSubcommand),
    /// Check the cluster and its machines, or write a bundle for a bug report
    #[command(long_about = doctor::HELP)]
    Doctor(doctor::DoctorCliArgs),
    /// Pause and resume replica moves
    #[command(subcommand, long_about = node::PLACEMENT_HELP)]
    Placement(node::PlacementSubcommand),
    /// Show cache statistics
    #[command(subcommand, long_about = cache::HELP)]
    Cache(cache::CacheSubcommand),
    /// Set a quota, eviction policy and TTL per key prefix
    #[command(subcommand, long_about = cache::NAMESPACE_HELP)]
    Namespace(cache::NamespaceSubcommand),
    /// Inspect, split and merge shards; transfer leadership; take snapshots
    #[command(subcommand, long_about = shard::HELP)]
    Shard(shard::ShardSubcommand),
    /// List the cluster's backups, streams and standbys, or retire one
    #[command(subcommand, long_about = job::HELP)]
    Job(job::JobSubcommand),
    /// Manage roles
    #[command(subcommand, long_about = users::ROLE_HELP)]
    Role(users::RoleSubcommand),
    /// Manage users
    #[command(subcommand, long_about = users::USER_HELP)]
    User(users::UserSubcommand),
    /// Create and revoke user tokens
    #[command(subcommand, long_about = users::TOKEN_HELP)]
    Token(users::TokenSubcommand),
    /// Read a key
    #[command(long_about = read::GET_HELP)]
    Get(read::GetCliArgs),
    /// Store a value under a key
    #[command(long_about = write::PUT_HELP)]
    Put(write::PutCliArgs),
    /// Delete keys
    #[command(long_about = write::DEL_HELP)]
    Del(write::DelCliArgs),
    /// List keys in order
    #[command(long_about = read::LIST_HELP)]
    List(read::ListKeysCliArgs),
    /// Stream key changes
    #[command(long_about = read::WATCH_HELP)]
    Watch(read::WatchCliArgs),
    /// Show the largest or most used keys
    #[command(long_about = cache::KEYS_HELP)]
    Keys(cache::TopKeysCliArgs),
    /// Read multiple keys
    #[command(long_about = read::MGET_HELP)]
    Mget(read::MgetCliArgs),
    /// Increment a counter
    #[command(long_about = write::INCR_HELP)]
    Incr(write::IncrCliArgs),
    /// Run an atomic multi-key transaction
    #[command(long_about = batch::TXN_HELP)]
    Txn(batch::TxnCliArgs),
    /// Run multiple independent operations
    #[command(long_about = batch::BATCH_HELP)]
    Batch(batch::BatchCliArgs),
    /// Run any Redis data command
    #[command(name = "do", long_about = batch::DO_HELP)]
    Do(batch::RedisCommandCliArgs),
    /// Run a command under a lock, or show who holds it
    #[command(long_about = lock::LOCK_HELP)]
    Lock(lock::LockCliArgs),
    /// Run a command as the elected leader, or follow an election
    #[command(long_about = lock::ELECT_HELP)]
    Elect(lock::ElectCliArgs),
    /// Store a key for as long as a command runs
    #[command(long_about = register::HELP)]
    Register(register::RegisterCliArgs),
    /// Manage sessions
    #[command(subcommand, long_about = session::HELP)]
    Session(session::SessionSubcommand),
    /// Export keys as JSON lines
    #[command(long_about = export::HELP)]
    Export(export::ExportCliArgs),
    /// Import an export, or a list of keys and values
    #[command(long_about = import::HELP)]
    Import(import::ImportCliArgs),
    /// Print the client version, and a node's if one is reachable
    #[command(long_about = VERSION_HELP)]
    Version,
}

impl CliCommand {
    pub fn run(self, globals: &GlobalCliOptions) -> ExitCode {
        run_and_report(self.execute(globals), globals)
    }

    async fn execute(self, globals: &GlobalCliOptions) -> Result<CliCommandResult, CliError> {
        let client = globals.build_client()?;
        let runs_long = matches!(&self, Self::Watch(_) | Self::Lock(_) | Self::Elect(_));
        let client = if runs_long { client.learning_members() } else { client };
        if globals.session.is_some() && matches!(&self, Self::Del(del) if del.is_by_prefix()) {
            return Err(CliError::usage("a deletion by prefix takes no --session", "leave it out"));
        }
        match self {
            Self::Cluster(command) => command.run(&client, globals.quiet).await,
            Self::Node(command) => command.run(&client, globals).await,
            Self::Placement(command) => command.run(&client, globals.quiet).await,
            Self::Doctor(command) => command.run(&client).await,
            Self::Cache(command) => command.run(&client).await,
            Self::Namespace(command) => command.run(&client).await,
            Self::Keys(command) => command.run(&client).await,
            Self::Shard(command) => command.run(&client, globals.quiet).await,
            Self::Job(command) => command.run(&client, globals.quiet).await,
            Self::Role(command) => command.run(&client).await,
            Self::User(command) => command.run(&client).await,
            Self::Token(command) => command.run(&client).await,
            Self::Get(command) => command.run(&client).await,
            Self::Put(command) => command.run(&client).await,
            Self::Del(command) => command.run(&client).await,
            Self::List(command) => command.run(&client, globals).await,
            Self::Watch(command) => command.run(&client, globals).await,
            Self::Mget(command) => command.run(&client).await,
            Self::Incr(command) => command.run(&client).await,
            Self::Txn(command) => command.run(&client).await,
            Self::Batch(command) => command.run(&client).await,
            Self::Do(command) => command.run(&client).await,
            Self::Lock(command) => command.run(&client, globals).await,
            Self::Elect(command) => command.run(&client, globals).await,
            Self::Register(command) => command.run(globals).await,
            Self::Session(command) => command.run(&client).await,
            Self::Export(command) => command.run(&client, globals.db, globals.quiet).await,
            Self::Import(command) => command.into_database(globals.db).run(&client, globals.quiet).await,
            Self::Version => {
                // That no node answers is no failure: this program has a version anyway.
                let node = client.version().await.map(|node| node.version).ok();
                Ok(CliCommandResult::Version { program: env!("CARGO_PKG_VERSION").to_owned(), node })
            }
        }
    }
}

pub fn run_and_report(
    command: impl Future<Output = Result<CliCommandResult, CliError>>,
    globals: &GlobalCliOptions,
) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("this machine can make an event queue and a timer");
    let output = runtime.block_on(command);
    // Do not wait for the DNS lookup of a node that was not needed.
    runtime.shutdown_background();
    report_result(output, globals)
}

pub fn report_result(result: Result<CliCommandResult, CliError>, globals: &GlobalCliOptions) -> ExitCode {
    let exit = match result {
        Ok(CliCommandResult::CommandEnded { code }) => return code.into(),
        Ok(output) => print_output(&output, globals),
        Err(error) => {
            print_stderr(&error.to_text());
            error.exit_code()
        }
    };
    exit.into()
}

fn print_output(output: &CliCommandResult, globals: &GlobalCliOptions) -> Exit {
    let mut stdout = std::io::stdout().lock();
    let style = TerminalStyle::for_stdout(globals.no_color);
    let written = output.write(globals.output, style, &mut stdout).and_then(|()| stdout.flush());
    if let Some(talk) = output.stderr_message().filter(|_| !globals.quiet) {
        print_stderr(&talk);
    }
    match written {
        Ok(()) => output.exit_code(),
        // The pipe was closed, as by `head`.
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => output.exit_code(),
        Err(error) => {
            print_stderr(&format!("error: the result cannot be printed: {error}"));
            Exit::Unexpected
        }
    }
}
