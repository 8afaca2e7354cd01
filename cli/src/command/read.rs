//! `steadfast get`, `steadfast mget`, `steadfast list`, `steadfast watch`

use std::ffi::OsString;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::pin::pin;
use std::time::Duration;

use super::args::{etag, key_bytes, staleness_ms, timeout};
use super::error::CommandError;
use super::globals::Globals;
use super::stderr::say;
use crate::api::list::{ListAnswer, PAGE_MAX};
use crate::api::watch::{WatchEvent, WatchEventKind};
use crate::client::Client;
use crate::client::kv::Consistency;
use crate::client::list::Listing;
use crate::output::data::Data;
use crate::output::style::Format;
use crate::output::{Output, visible};

/// How long to wait for a change by default.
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
pub struct Get {
    /// The key: 1 to 1024 arbitrary bytes
    key: OsString,

    #[command(flatten)]
    reading: Reading,

    /// Minimum shard revision of a stale read: `applied` from an earlier response
    #[arg(long, value_name = "COUNT")]
    min_revision: Option<u64>,

    /// Print the key's version and the response metadata instead of the value
    #[arg(long)]
    meta: bool,

    /// Wait until the key's version differs from this one, or the key is gone
    #[arg(long, value_name = "ETAG", value_parser = etag)]
    if_changed: Option<String>,

    /// Wait this long for the key to exist, or for --if-changed; 30s is the maximum and its default
    #[arg(long, value_name = "DURATION", value_parser = timeout)]
    wait: Option<Duration>,
}

/// What a read asks for.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct Reading {
    /// Consistency level
    #[arg(long, value_name = "LEVEL", default_value = "linearizable")]
    consistency: Promise,

    /// Maximum staleness of a stale read, such as 500ms
    #[arg(long, value_name = "DURATION", value_parser = staleness_ms)]
    max_staleness: Option<u64>,
}

/// What a read promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Promise {
    /// Reflects every write acknowledged before the read began
    Linearizable,
    /// The same, using the leader's lease; assumes bounded clock drift
    Lease,
    /// May miss recent writes; --meta shows the maximum staleness
    Stale,
}

impl Reading {
    pub(super) fn level(self, min_revision: Option<u64>) -> Result<Consistency, CommandError> {
        let Self { consistency, max_staleness } = self;
        let is_bounded = max_staleness.is_some() || min_revision.is_some();
        match consistency {
            Promise::Stale => {
                Ok(Consistency::Stale { max_staleness_ms: max_staleness, min_revision })
            }
            Promise::Linearizable | Promise::Lease if is_bounded => Err(CommandError::usage(
                "--max-staleness and --min-revision apply only to stale reads",
                "steadfast get KEY --consistency stale --max-staleness 500ms",
            )),
            Promise::Linearizable => Ok(Consistency::Linearizable),
            Promise::Lease => Ok(Consistency::Lease),
        }
    }
}

impl Get {
    pub(super) async fn run(self, client: &Client) -> Result<Output, CommandError> {
        let level = self.reading.level(self.min_revision)?;
        let key = key_bytes(self.key)?;
        let waits = self.wait.is_some() || self.if_changed.is_some();
        if waits && level != Consistency::Linearizable {
            return Err(CommandError::usage(
                "only a linearizable read can wait",
                "steadfast get KEY --wait 30s",
            ));
        }
        let read = match (self.if_changed, self.wait) {
            (Some(etag), wait) => {
                let waited = wait.unwrap_or(WAIT_DEFAULT);
                let changed = client.get_changed(&key, &etag, waited).await?;
                changed.ok_or(CommandError::Unchanged { etag, waited })?
            }
            (None, Some(waited)) => {
                let read = client.get_appeared(&key, waited).await?;
                if read.found.is_none() {
                    return Err(CommandError::NotAppeared { waited });
                }
                read
            }
            (None, None) => client.get(&key, level).await?,
        };
        Ok(Output::Read { key, read, meta: self.meta })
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
pub struct Mget {
    /// The keys
    #[arg(required = true, value_name = "KEY")]
    keys: Vec<OsString>,

    #[command(flatten)]
    reading: Reading,
}

impl Mget {
    pub(super) async fn run(self, client: &Client) -> Result<Output, CommandError> {
        let level = self.reading.level(None)?;
        let keys = self.keys.into_iter().map(key_bytes).collect::<Result<Vec<_>, _>>()?;
        let answer = client.mget(&keys, level).await?;
        Ok(Output::Data(Data::Many { keys, answer }))
    }
}

pub(super) const LIST_HELP: &str = "\
Lists keys in order, across all shards.

Examples:
  steadfast list                        all keys, up to 1000
  steadfast list cart/                  keys with the prefix cart/
  steadfast list cart/ --values -o json
  steadfast list --limit 100000 -o raw > keys

Each page of 1000 keys is read separately. A key that exists throughout is listed exactly once.";

#[derive(Clone, Debug, clap::Args)]
pub struct List {
    /// Key prefix [default: all keys]
    #[arg(default_value = "")]
    prefix: OsString,

    /// Maximum number of keys
    #[arg(long, value_name = "COUNT", default_value = "1000", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    limit: u32,

    /// Include values
    #[arg(long)]
    values: bool,
}

impl List {
    pub(super) async fn run(self, client: &Client) -> Result<Output, CommandError> {
        let (prefix, values) = (self.prefix.into_vec(), self.values);
        let mut all = ListAnswer::default();
        let mut left = self.limit;
        loop {
            let listing =
                Listing { prefix: prefix.clone(), values, limit: Some(left.min(PAGE_MAX)) };
            let page = client.list(&listing, all.cursor.as_deref()).await?;
            left = left.saturating_sub(u32::try_from(page.items.len()).unwrap_or(u32::MAX));
            all.items.extend(page.items);
            (all.cursor, all.shards) = (page.cursor, page.shards);
            if all.cursor.is_none() || left == 0 {
                return Ok(Output::Data(Data::Listed { answer: all, values }));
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
pub struct Watch {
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

impl Watch {
    pub(super) async fn run(
        self,
        client: &Client,
        globals: &Globals,
    ) -> Result<Output, CommandError> {
        let mut watch = client.watch(self.prefix.as_bytes(), self.after.as_deref()).await?;
        if !globals.quiet {
            say(&format!("watching after {}", watch.position()));
        }
        let mut interrupted = pin!(tokio::signal::ctrl_c());
        for _ in 0..self.count.unwrap_or(u64::MAX) {
            let before = watch.position().to_owned();
            let event = tokio::select! {
                biased;
                _signal = &mut interrupted => break,
                event = watch.next() => event,
            };
            let event = event.inspect_err(|_error| say(&how_to_resume(watch.position())))?;
            match print(&event, globals.output) {
                Ok(()) => {}
                // The pipe was closed, as by `head`.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(Output::Streamed),
                Err(error) => {
                    return Err(CommandError::Cut {
                        what: format!("an event cannot be printed: {error}"),
                        state: "all earlier events were printed".to_owned(),
                        advice: how_to_resume(&before),
                    });
                }
            }
        }
        if !globals.quiet {
            say(&how_to_resume(watch.position()));
        }
        Ok(Output::Streamed)
    }
}

fn how_to_resume(position: &str) -> String {
    format!("to continue, repeat the command with --after {position}")
}

fn print(event: &WatchEvent, format: Format) -> io::Result<()> {
    let (mut out, is_terminal) = (io::stdout().lock(), io::stdout().is_terminal());
    match (format, event.key()) {
        (Format::Json, _) => {
            let json = serde_json::to_string(event)?;
            writeln!(visible::JsonLines::new(&mut out, is_terminal), "{json}")?;
        }
        (Format::Table, _) => writeln!(out, "{}", line(event))?,
        (Format::Raw, Some(key)) if is_terminal => writeln!(out, "{}", visible::line(&key))?,
        (Format::Raw, Some(key)) => out.write_all(&[&key[..], b"\n"].concat())?,
        (Format::Raw, None) => say(&line(event)),
    }
    out.flush()
}

fn line(event: &WatchEvent) -> String {
    let kind = format!("{:?}", event.kind).to_lowercase();
    let shard = event.shard.unwrap_or_default();
    if event.kind == WatchEventKind::Gap {
        return format!("{kind:<7}  s{shard}  changes may be missing here; read the keys again");
    }
    let key = visible::line(&event.key().unwrap_or_default());
    format!("{kind:<7}  s{shard}  {}  {key}", event.revision.unwrap_or_default().0)
}
