//! `steadfast get`, `steadfast mget`, `steadfast list`, `steadfast watch`

use std::ffi::OsString;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::pin::pin;
use std::time::Duration;

use steadfast_client::Client;
use steadfast_client::api::list::{ListAnswer, PAGE_MAX};
use steadfast_client::api::watch::{WatchEvent, WatchEventKind};
use steadfast_client::kv::Consistency;
use steadfast_client::list::Listing;

use super::args::{parse_etag, parse_key, parse_staleness_ms, parse_timeout};
use super::error::CliError;
use super::globals::GlobalCliOptions;
use super::stderr::print_stderr;
use crate::output::data::KeyCommandOutput;
use crate::output::style::{OutputFormat, TerminalStyle};
use crate::output::{CliCommandResult, escape};

const WAIT_DEFAULT: Duration = Duration::from_secs(30);

pub(super) const GET_HELP: &str = "\
Reads a key.

Examples:
  steadfast get greeting                 the value, byte for byte
  steadfast get cart/42 > cart.json
  steadfast get cart/42 --meta           version and response metadata
  steadfast get cart/42 --consistency stale --max-staleness 500ms
  steadfast get job/42 --wait 30s                   wait until it exists
  steadfast get cart/42 --if-changed 7 --wait 30s   wait until its version is not 7
  steadfast get cart/42 -o json

Exits with 3 if the key does not exist, and 8 if the wait times out.";

#[derive(Clone, Debug, clap::Args)]
pub struct GetCliArgs {
    /// The key: 1 to 1024 arbitrary bytes
    key: OsString,

    #[command(flatten)]
    reading: ConsistencyFlags,

    /// Minimum shard revision of a stale read: `applied` from an earlier response
    #[arg(long, value_name = "COUNT")]
    min_revision: Option<u64>,

    /// Print the key's version and the response metadata instead of the value
    #[arg(long)]
    meta: bool,

    /// Wait until the key's version differs from this one, or the key is gone
    #[arg(long, value_name = "ETAG", value_parser = parse_etag)]
    if_changed: Option<String>,

    /// Wait this long for the key to exist, or for --if-changed; 30s is the maximum and its default
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout)]
    wait: Option<Duration>,
}

/// What a read asks for.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct ConsistencyFlags {
    /// Consistency level
    #[arg(long, value_name = "LEVEL", default_value = "linearizable")]
    consistency: ConsistencyLevelArg,

    /// Maximum staleness of a stale read, such as 500ms
    #[arg(long, value_name = "DURATION", value_parser = parse_staleness_ms)]
    max_staleness: Option<u64>,
}

/// What a read promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum ConsistencyLevelArg {
    /// Reflects every write acknowledged before the read began
    Linearizable,
    /// The same, using the leader's lease; assumes bounded clock drift
    Lease,
    /// May miss recent writes; `get --meta` shows the maximum staleness
    Stale,
}

impl ConsistencyFlags {
    pub(super) fn to_consistency(self, min_revision: Option<u64>) -> Result<Consistency, CliError> {
        let Self { consistency, max_staleness } = self;
        let is_bounded = max_staleness.is_some() || min_revision.is_some();
        match consistency {
            ConsistencyLevelArg::Stale => Ok(Consistency::Stale { max_staleness_ms: max_staleness, min_revision }),
            ConsistencyLevelArg::Linearizable | ConsistencyLevelArg::Lease if is_bounded => Err(CliError::usage(
                "--max-staleness and --min-revision apply only to stale reads",
                "steadfast get KEY --consistency stale --max-staleness 500ms",
            )),
            ConsistencyLevelArg::Linearizable => Ok(Consistency::Linearizable),
            ConsistencyLevelArg::Lease => Ok(Consistency::Lease),
        }
    }
}

impl GetCliArgs {
    pub(super) async fn run(self, client: &Client) -> Result<CliCommandResult, CliError> {
        let level = self.reading.to_consistency(self.min_revision)?;
        let key = parse_key(self.key)?;
        let waits = self.wait.is_some() || self.if_changed.is_some();
        if waits && level != Consistency::Linearizable {
            return Err(CliError::usage("only a linearizable read can wait", "steadfast get KEY --wait 30s"));
        }
        let read = match (self.if_changed, self.wait) {
            (Some(etag), wait) => {
                let waited = wait.unwrap_or(WAIT_DEFAULT);
                let changed = client.get_changed(&key, &etag, waited).await?;
                changed.ok_or(CliError::Unchanged { etag, waited })?
            }
            (None, Some(waited)) => {
                let read = client.get_appeared(&key, waited).await?;
                if read.found.is_none() {
                    return Err(CliError::NotAppeared { waited });
                }
                read
            }
            (None, None) => client.get(&key, level).await?,
        };
        Ok(CliCommandResult::Read { key, read, meta: self.meta })
    }
}

pub(super) const MGET_HELP: &str = "\
Reads multiple keys from any shards.

Examples:
  steadfast mget cart/42 cart/43
  steadfast mget cart/42 cart/43 -o json
  steadfast mget cart/42 cart/43 --consistency stale

Keys are read independently, not as a snapshot. Exits with 3 if any key does not exist, and 6 if any
could not be read.";

#[derive(Clone, Debug, clap::Args)]
pub struct MgetCliArgs {
    /// The keys
    #[arg(required = true, value_name = "KEY")]
    keys: Vec<OsString>,

    #[command(flatten)]
    reading: ConsistencyFlags,
}

impl MgetCliArgs {
    pub(super) async fn run(self, client: &Client) -> Result<CliCommandResult, CliError> {
        let level = self.reading.to_consistency(None)?;
        let keys = self.keys.into_iter().map(parse_key).collect::<Result<Vec<_>, _>>()?;
        let answer = client.mget(&keys, level).await?;
        Ok(CliCommandResult::Keys(KeyCommandOutput::MultiGet { keys, answer }))
    }
}

pub(super) const LIST_HELP: &str = "\
Lists keys in order, across all shards.

Examples:
  steadfast list                        all keys; a terminal gets the first 1000
  steadfast list cart/                  keys with the prefix cart/
  steadfast list cart/ --values -o json
  steadfast list -o raw > keys

Each page of 1000 keys is read separately. A key that exists throughout is listed exactly once.";

#[derive(Clone, Debug, clap::Args)]
pub struct ListKeysCliArgs {
    /// Key prefix [default: all keys]
    #[arg(default_value = "")]
    prefix: OsString,

    /// Maximum number of keys [default: all, but 1000 in a table on a terminal]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,

    /// Include values
    #[arg(long)]
    values: bool,

    /// Consistency level
    #[arg(long, value_name = "LEVEL", default_value = "linearizable")]
    consistency: ConsistencyLevelArg,
}

impl ListKeysCliArgs {
    pub(super) async fn run(self, client: &Client, globals: &GlobalCliOptions) -> Result<CliCommandResult, CliError> {
        let level = ConsistencyFlags { consistency: self.consistency, max_staleness: None }.to_consistency(None)?;
        let (prefix, values) = (self.prefix.into_vec(), self.values);
        let (style, is_table) = (TerminalStyle::for_stdout(globals.no_color), globals.output == OutputFormat::Table);
        let mut left = self.limit.or((is_table && style.is_terminal).then_some(PAGE_MAX));
        // Names are printed page by page, so that any number of them takes little memory.
        let is_line_per_key = globals.output == OutputFormat::Raw || is_table && !values;
        let mut all = ListAnswer::default();
        loop {
            let listing = Listing { prefix: prefix.clone(), values, limit: left.map(|left| left.min(PAGE_MAX)) };
            let page = client.list_as(&listing, all.cursor.as_deref(), level).await?;
            left = left.map(|left| left.saturating_sub(u32::try_from(page.items.len()).unwrap_or(u32::MAX)));
            all.items.extend(page.items);
            (all.cursor, all.shards) = (page.cursor, page.shards);
            if all.cursor.is_none() || left == Some(0) {
                return Ok(CliCommandResult::Keys(KeyCommandOutput::Listed { answer: all, values }));
            }
            if is_line_per_key {
                let answer = ListAnswer { items: std::mem::take(&mut all.items), ..ListAnswer::default() };
                let page = CliCommandResult::Keys(KeyCommandOutput::Listed { answer, values });
                match page.write(globals.output, style, &mut io::stdout().lock()) {
                    Ok(()) => {}
                    // The pipe was closed, as by `head`.
                    Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(CliCommandResult::Streamed),
                    Err(error) => {
                        let what = format!("the keys cannot be printed: {error}");
                        return Err(CliError::usage(what, "check where standard output goes"));
                    }
                }
            }
        }
    }
}

pub(super) const WATCH_HELP: &str = "\
Streams key changes until Ctrl-C.

Examples:
  steadfast watch cart/                    type, shard, revision and key of each change
  steadfast watch cart/ -o json            JSON lines, with positions
  steadfast watch cart/ --after POSITION   resume an earlier watch
  steadfast watch job/ --count 1 -o raw    the next key that changes

Fails over to another endpoint if the node fails. Prints a gap if changes are no longer available.
Exits with 6 if no endpoint can serve the watch for a minute.";

#[derive(Clone, Debug, clap::Args)]
pub struct WatchCliArgs {
    /// Key prefix [default: all keys]
    #[arg(default_value = "")]
    prefix: OsString,

    /// Resume after this position from an earlier watch
    #[arg(long, value_name = "POSITION")]
    after: Option<String>,

    /// Exit after this many events
    #[arg(long, value_name = "COUNT")]
    count: Option<u64>,
}

impl WatchCliArgs {
    pub(super) async fn run(self, client: &Client, globals: &GlobalCliOptions) -> Result<CliCommandResult, CliError> {
        let mut watch = client.watch(self.prefix.as_bytes(), self.after.as_deref()).await?;
        if !globals.quiet {
            print_stderr(&format!("watching after {}", watch.position()));
        }
        let mut interrupted = pin!(tokio::signal::ctrl_c());
        for _ in 0..self.count.unwrap_or(u64::MAX) {
            let before = watch.position().to_owned();
            let event = tokio::select! {
                biased;
                _signal = &mut interrupted => break,
                event = watch.next() => event,
            };
            let event = event.inspect_err(|_error| print_stderr(&resume_hint(watch.position())))?;
            match print_watch_event(&event, globals.output) {
                Ok(()) => {}
                // The pipe was closed, as by `head`.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(CliCommandResult::Streamed),
                Err(error) => {
                    return Err(CliError::TruncatedExport {
                        what: format!("an event cannot be printed: {error}"),
                        state: "all earlier events were printed".to_owned(),
                        advice: resume_hint(&before),
                    });
                }
            }
        }
        if !globals.quiet {
            print_stderr(&resume_hint(watch.position()));
        }
        Ok(CliCommandResult::Streamed)
    }
}

fn resume_hint(position: &str) -> String {
    format!("to continue, repeat the command with --after {position}")
}

fn print_watch_event(event: &WatchEvent, format: OutputFormat) -> io::Result<()> {
    let (mut out, is_terminal) = (io::stdout().lock(), io::stdout().is_terminal());
    match (format, event.key()) {
        (OutputFormat::Json, _) => {
            let json = serde_json::to_string(event)?;
            writeln!(escape::JsonLinesWriter::new(&mut out, is_terminal), "{json}")?;
        }
        (OutputFormat::Table, _) => writeln!(out, "{}", format_watch_event(event))?,
        (OutputFormat::Raw, Some(key)) if is_terminal => writeln!(out, "{}", escape::escape_line(&key))?,
        (OutputFormat::Raw, Some(key)) => out.write_all(&[&key[..], b"\n"].concat())?,
        (OutputFormat::Raw, None) => print_stderr(&format_watch_event(event)),
    }
    out.flush()
}

fn format_watch_event(event: &WatchEvent) -> String {
    let kind = format!("{:?}", event.kind).to_lowercase();
    let shard = event.shard.unwrap_or_default();
    if event.kind == WatchEventKind::Gap {
        return format!("{kind:<7}  s{shard}  changes may be missing here; read the keys again");
    }
    let key = escape::escape_line(&event.key().unwrap_or_default());
    format!("{kind:<7}  s{shard}  {}  {key}", event.revision.unwrap_or_default().0)
}
