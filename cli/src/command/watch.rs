//! `steadfast watch`

use std::ffi::OsString;
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::pin::pin;

use super::{CommandError, Globals, say};
use crate::api::watch::{WatchEvent, WatchEventKind};
use crate::client::Client;
use crate::output::style::Format;
use crate::output::{Output, visible};

/// What `--help` says first.
pub(super) const HELP: &str = "\
Prints changes of keys as they happen, until Ctrl-C.

Examples:
  steadfast watch cart/                    type, shard, revision and key of each change
  steadfast watch cart/ -o json            a line of JSON each, with its position
  steadfast watch cart/ --after POSITION   continue an earlier watch
  steadfast watch job/ --count 1 -o raw    the next key that changes

When its node fails it resumes at another endpoint. Where changes are no longer known it prints a
gap. Exits with 6 if no endpoint can serve it for a minute.";

/// Watches keys.
#[derive(Clone, Debug, clap::Args)]
pub struct Watch {
    /// What the keys begin with; without it, all
    #[arg(default_value = "")]
    prefix: OsString,

    /// Begin after this position of an earlier watch, instead of now
    #[arg(long, value_name = "POSITION")]
    after: Option<String>,

    /// Exit after so many events
    #[arg(long, value_name = "COUNT")]
    count: Option<u64>,
}

impl Watch {
    /// Carries it out.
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
            match print(&event, globals.output, &mut io::stdout().lock()) {
                Ok(()) => {}
                // The reader has seen enough, as `head` has.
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

fn print(event: &WatchEvent, format: Format, out: &mut impl Write) -> io::Result<()> {
    match (format, event.key()) {
        (Format::Json, _) => writeln!(out, "{}", serde_json::to_string(event)?)?,
        (Format::Table, _) => writeln!(out, "{}", line(event))?,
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
