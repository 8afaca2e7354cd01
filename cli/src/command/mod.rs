//! The CLI commands: each turns its arguments into an [`Output`], or an error with an exit code.

use std::borrow::Cow;
use std::ffi::OsString;
use std::io::{IsTerminal, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use crate::api::duration;
use crate::client::tls::{CA_ENV, CERT_ENV, Tls, TlsError};
use crate::client::token::{TOKEN_FILE_ENV, Token, TokenError};
use crate::client::{Client, ClientError, ENDPOINTS_DEFAULT};
use crate::exit::Exit;
use crate::output::style::{Format, Style};
use crate::output::{Output, visible};

mod advice;
pub mod batch;
pub mod cache;
pub mod cluster;
pub mod export;
pub mod import;
pub mod node;
pub mod read;
pub mod shard;
mod text;
pub mod tool;
pub mod users;
pub mod write;

#[cfg(test)]
mod tests;

/// What every command of the client takes.
#[derive(Clone, Debug, clap::Args)]
pub struct Globals {
    /// Node to connect to; repeat for failover
    #[arg(
        long = "endpoint",
        value_name = "HOST:PORT",
        global = true,
        env = "STEADFAST_ENDPOINTS",
        hide_env_values = true,
        default_values = ENDPOINTS_DEFAULT
    )]
    pub endpoints: Vec<String>,

    /// Authenticate with the token in this file
    #[arg(long, value_name = "FILE", global = true, env = TOKEN_FILE_ENV, hide_env_values = true)]
    pub token_file: Option<PathBuf>,

    /// Use TLS and trust the CAs in this file [default: the system's CAs]
    #[arg(long, value_name = "FILE", global = true, env = CA_ENV, hide_env_values = true)]
    pub ca: Option<PathBuf>,

    /// Client certificate and its private key, in one file
    #[arg(long, value_name = "FILE", global = true, env = CERT_ENV, hide_env_values = true)]
    pub cert: Option<PathBuf>,

    /// Also print each request as a curl command, with the token as `$(cat FILE)`
    #[arg(long, global = true)]
    pub show_curl: bool,

    /// Output format
    #[arg(short, long, value_name = "FORMAT", global = true, default_value = "table")]
    pub output: Format,

    /// Request timeout, such as 500ms or 10s; at most 30s
    #[arg(long, value_name = "DURATION", global = true, value_parser = timeout)]
    pub timeout: Option<Duration>,

    /// Print only results and errors
    #[arg(short, long, global = true)]
    pub quiet: bool,

    /// Disable colours, like NO_COLOR=1
    #[arg(long, global = true)]
    pub no_color: bool,
}

impl Globals {
    /// Returns the client that they describe.
    pub fn client(&self) -> Result<Client, CommandError> {
        let mut client = self.connector()?;
        if let Some(path) = &self.token_file {
            client = client.with_token(Token::read(path)?);
        }
        if self.show_curl {
            client = client.showing_curl(self.token_file.clone(), say);
        }
        Ok(client)
    }

    fn connector(&self) -> Result<Client, CommandError> {
        let (ca, cert) = (self.ca.as_deref(), self.cert.as_deref());
        if ca.or(cert).is_none() {
            return Ok(Client::new(&self.endpoints, self.timeout)?);
        }
        // With TLS options, the default endpoints use TLS too.
        let usual =
            ENDPOINTS_DEFAULT.map(|endpoint| endpoint.trim_start_matches("http://").to_owned());
        let is_usual = self.endpoints == ENDPOINTS_DEFAULT;
        let endpoints = if is_usual { &usual[..] } else { &self.endpoints };
        Ok(Client::encrypted(endpoints, self.timeout, Tls::read(ca, cert)?)?)
    }
}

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
    #[command(long_about = cluster::VERSION_HELP)]
    Version(cluster::Version),
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// The call failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The token cannot be loaded.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// A file for TLS cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// What was typed cannot be used.
    #[error("{what}")]
    Usage {
        /// What is wrong.
        what: String,
        /// What to type instead.
        advice: String,
    },
    /// No node reported any shards.
    #[error("{headline}")]
    Unseen {
        /// What was seen instead.
        headline: String,
    },
    /// An import stopped.
    #[error("the import stopped after line {lines}: {error}")]
    Import {
        /// Why.
        error: ClientError,
        /// All lines up to this one are imported.
        lines: u64,
    },
    /// A deletion by prefix failed after earlier requests had deleted keys.
    #[error("{error}")]
    PartlyDeleted {
        /// Why the last request failed.
        error: ClientError,
        /// How many keys the earlier ones deleted.
        deleted: u64,
    },
    /// A key did not change in time.
    #[error("the key is still version {etag} after {}", duration::format_ms(u64::try_from(waited.as_millis()).unwrap_or(u64::MAX)))]
    Unchanged {
        /// The version.
        etag: String,
        /// How long was waited for another.
        waited: Duration,
    },
    /// A key did not appear in time.
    #[error("there is no such key after {}", duration::format_ms(u64::try_from(waited.as_millis()).unwrap_or(u64::MAX)))]
    NotAppeared {
        /// How long was waited for it.
        waited: Duration,
    },
    /// Lines are missing at the end of an export.
    #[error("{what}")]
    Cut {
        /// What is missing.
        what: String,
        /// What became of the rest.
        state: String,
        /// How to get it.
        advice: String,
    },
    /// The change would not be safe, or is not meant.
    #[error("nothing was started: {what}")]
    Refused {
        /// Why.
        what: String,
        /// What would work instead.
        advice: String,
    },
    /// There is no such shard.
    #[error("there is no shard s{shard}; the responding nodes know {}", known.join(", "))]
    NoSuchShard {
        /// What was asked for.
        shard: u32,
        /// What there is.
        known: Vec<String>,
    },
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
            Self::Version(command) => Ok(command.run(&client).await),
        }
    }
}

impl CommandError {
    /// Returns the exit code.
    pub fn exit(&self) -> Exit {
        match self {
            Self::Client(error) | Self::Import { error, .. } => error.exit(),
            Self::PartlyDeleted { .. } => Exit::OutcomeUnknown,
            Self::Cut { .. } => Exit::Unexpected,
            Self::Unchanged { .. } | Self::NotAppeared { .. } => Exit::WaitDeadline,
            Self::Usage { .. } | Self::Token(_) | Self::Tls(_) => Exit::Usage,
            Self::Unseen { .. } => Exit::Unavailable,
            Self::Refused { .. } => Exit::Refused,
            Self::NoSuchShard { .. } => Exit::NotFound,
        }
    }

    /// Returns what failed and why, what state that leaves, and what to do next.
    pub fn to_text(&self) -> String {
        let (state, advice) = match self {
            Self::Client(error) => (state(error.exit()), advice::of(error)),
            Self::Import { error, .. } => {
                let in_doubt = error.exit() == Exit::OutcomeUnknown;
                let rest =
                    if in_doubt { "and some after it may be" } else { "and nothing after it" };
                let advice = "fix the error, then repeat the command with --resume; standard input \
                              cannot be resumed, so import it again from a file";
                return format_error(
                    self,
                    &format!("everything up to that line is imported, {rest}"),
                    advice,
                );
            }
            Self::PartlyDeleted { deleted, .. } => {
                let state = format!("at least {deleted} keys were deleted, and others may remain");
                return format_error(self, &state, "the same command deletes the rest");
            }
            Self::Cut { state, advice, .. } => return format_error(self, state, advice),
            Self::Unchanged { .. } | Self::NotAppeared { .. } => {
                (state(Exit::WaitDeadline), "repeat the command to wait again".to_owned())
            }
            Self::Usage { advice, .. } | Self::Refused { advice, .. } => {
                (state(self.exit()), advice.clone())
            }
            Self::Token(_) => (
                state(Exit::Usage),
                "--token-file with a file that holds a user's token, or the cluster token"
                    .to_owned(),
            ),
            Self::Tls(_) => (
                state(Exit::Usage),
                "--ca and --cert with PEM files, such as those from `steadfast certs`".to_owned(),
            ),
            Self::Unseen { .. } => {
                (state(Exit::Unavailable), "steadfast cluster status".to_owned())
            }
            Self::NoSuchShard { .. } => (state(Exit::NotFound), "steadfast shard list".to_owned()),
        };
        format_error(self, state, &advice)
    }
}

/// Prints the result of a command, and returns the exit code.
pub fn end(result: Result<Output, CommandError>, globals: &Globals) -> ExitCode {
    let exit = match result {
        Ok(output) => finish(&output, globals),
        Err(error) => {
            say(&error.to_text());
            error.exit()
        }
    };
    exit.into()
}

/// Formats an error with the resulting state and advice.
fn format_error(error: &CommandError, state: &str, advice: &str) -> String {
    let next = if advice.is_empty() { String::new() } else { format!("\n  next   {advice}") };
    format!("error: {error}\n  state  {state}{next}")
}

/// Returns what an error leaves behind.
fn state(exit: Exit) -> &'static str {
    match exit {
        Exit::OutcomeUnknown => "unknown: it may have taken effect, or still may",
        Exit::Unavailable => "unchanged: nothing was applied; it is safe to try again",
        Exit::Done
        | Exit::Unexpected
        | Exit::Usage
        | Exit::NotFound
        | Exit::PreconditionFailed
        | Exit::NotAuthorised
        | Exit::WaitDeadline
        | Exit::Refused
        | Exit::Unhealthy
        | Exit::Violation
        | Exit::Undecided => "unchanged: nothing was applied",
    }
}

/// Prints a result.
fn finish(output: &Output, globals: &Globals) -> Exit {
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

/// Prints to standard error, escaped on a terminal because `text` may contain keys or server messages.
fn say(text: &str) {
    let mut stderr = std::io::stderr();
    let text =
        if stderr.is_terminal() { visible::text(text.as_bytes()).into() } else { Cow::from(text) };
    drop(writeln!(stderr, "{text}"));
}

/// Reads a key: any bytes.
fn key_bytes(key: OsString) -> Result<Vec<u8>, CommandError> {
    if key.is_empty() {
        return Err(CommandError::Usage {
            what: "the key is empty; a key has 1 to 1024 bytes".to_owned(),
            advice: "give a key, such as greeting".to_owned(),
        });
    }
    Ok(key.into_vec())
}

fn timeout(text: &str) -> Result<Duration, String> {
    match duration::parse_ms(text).map_err(|error| error.to_string())? {
        0 => Err("a timeout must be at least 1ms".to_owned()),
        ms if 30_000 < ms => Err("a timeout must be at most 30s".to_owned()),
        ms => Ok(Duration::from_millis(ms)),
    }
}

fn ttl(text: &str) -> Result<Duration, String> {
    match duration::parse_ms(text).map_err(|error| error.to_string())? {
        0 => Err("a time to live must be at least 1ms".to_owned()),
        ms => Ok(Duration::from_millis(ms)),
    }
}

/// Reads an ETag, with or without the quotes that shells eat.
fn etag(text: &str) -> Result<String, String> {
    let bare = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(text);
    if bare.is_empty() || !bare.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err("an ETag is what put and get --meta print, such as 7".to_owned());
    }
    Ok(format!("\"{bare}\""))
}
