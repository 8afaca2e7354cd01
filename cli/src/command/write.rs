//! `steadfast put`, `steadfast del`, `steadfast incr`

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::time::Duration;

use bytes::Bytes;

use super::{CommandError, etag, key_bytes, text, ttl};
use crate::api::VALUE_BYTES_MAX;
use crate::api::many::ManyAnswer;
use crate::api::ops::Op;
use crate::api::ttl::Ttl;
use crate::client::kv::Condition;
use crate::client::{Client, incr};
use crate::output::Output;
use crate::output::data::Data;

/// The long help text.
pub(super) const PUT_HELP: &str = "\
Stores a value under a key.

Examples:
  steadfast put greeting hello
  steadfast put cart/42 @cart.json                  from a file
  steadfast put handle @@alice                      the text @alice
  steadfast put note -- \"$text\"                     any text as it is
  date | steadfast put now -                        from standard input
  steadfast put session/7 alice --ttl 30m
  steadfast put lock/a me --if-absent               only if there is no such key
  steadfast put cart/42 @cart.json --if-etag 7      only if it is still version 7

Prints the new version, which --if-etag takes. Exits with 4 if the condition did not hold, and with
7 if nobody knows whether the value was stored: read the key before you put it again.";

/// Stores a value under a key.
#[derive(Clone, Debug, clap::Args)]
pub struct Put {
    /// The key: 1 to 1024 bytes, any bytes
    key: OsString,

    /// The value; @FILE: what a file holds; @@TEXT: a text that begins with @; -: standard input. Alone
    /// behind `--` it is taken as it is
    #[arg(allow_negative_numbers = true, value_name = "VALUE|-|@FILE")]
    value: OsString,

    /// How long the key lives, such as 500ms, 60s, 30m or 24h; without it, for ever
    #[arg(long, value_name = "DURATION", value_parser = ttl)]
    ttl: Option<Duration>,

    /// Store it only if there is no such key
    #[arg(long, conflicts_with = "if_etag")]
    if_absent: bool,

    /// Store it only if the key still has this version
    #[arg(long, value_name = "ETAG", value_parser = etag)]
    if_etag: Option<String>,
}

impl Put {
    /// Runs the command.
    pub(super) async fn run(self, client: &Client) -> Result<Output, CommandError> {
        let key = key_bytes(self.key)?;
        let value = if stands_alone(std::env::args_os()) {
            self.value.into_vec().into()
        } else {
            read_argument(&self.value, VALUE_BYTES_MAX, "a value")?
        };
        let condition = match self.if_etag {
            Some(etag) => Condition::EtagIs(etag),
            None if self.if_absent => Condition::Absent,
            None => Condition::Always,
        };
        let stored = client.put(&key, value, Ttl(self.ttl), &condition).await?;
        Ok(Output::Stored { key, stored })
    }
}

/// Whether exactly one argument follows `--`. If the key does too, `@` and `-` keep their meaning.
fn stands_alone(typed: impl Iterator<Item = OsString>) -> bool {
    typed.skip_while(|word| word != "--").skip(1).count() == 1
}

/// Returns the bytes that `argument` stands for: at most so many, as `what` can have.
pub(super) fn read_argument(
    argument: &OsStr,
    bytes_max: usize,
    what: &str,
) -> Result<Bytes, CommandError> {
    match argument.as_bytes() {
        b"-" => read_bounded(std::io::stdin().lock(), "standard input", bytes_max, what),
        [b'@', b'@', ..] => Ok(Bytes::copy_from_slice(&argument.as_bytes()[1..])),
        [b'@', path @ ..] => {
            let path = OsString::from_vec(path.to_vec());
            let name = path.display().to_string();
            let file = File::open(&path).map_err(|error| {
                usage(&format!("the file {name} cannot be opened: {error}"), "name a file after @")
            })?;
            read_bounded(file, &name, bytes_max, what)
        }
        bytes => Ok(Bytes::copy_from_slice(bytes)),
    }
}

/// Returns the text that `argument` stands for, in UTF-8 however it was saved.
pub(super) fn read_text(
    argument: &OsStr,
    bytes_max: usize,
    what: &str,
) -> Result<Vec<u8>, CommandError> {
    let bytes = read_argument(argument, bytes_max, what)?;
    text::decode(&bytes)
        .map_err(|error| usage(&format!("{what} cannot be read: {error}"), "save it as UTF-8"))
}

/// Reads all of `source`, unless that is more than there can be.
fn read_bounded(
    source: impl Read,
    name: &str,
    bytes_max: usize,
    what: &str,
) -> Result<Bytes, CommandError> {
    let mut bytes = Vec::new();
    let bound = bytes_max as u64 + 1;
    source
        .take(bound)
        .read_to_end(&mut bytes)
        .map_err(|error| usage(&format!("{name} cannot be read: {error}"), "check the file"))?;
    if bytes_max < bytes.len() {
        let what = format!("{name} has more than the {bytes_max} bytes that {what} can have");
        return Err(usage(&what, "split it"));
    }
    Ok(bytes.into())
}

fn usage(what: &str, advice: &str) -> CommandError {
    CommandError::Usage { what: what.to_owned(), advice: advice.to_owned() }
}

/// The long help text.
pub(super) const DEL_HELP: &str = "\
Deletes keys.

Examples:
  steadfast del cart/42
  steadfast del cart/42 cart/43          each by itself
  steadfast del cart/42 --if-etag 7      only if it is still version 7

Deleting a key that is not there is no error: it exits with 0 and says so.";

/// Deletes keys.
#[derive(Clone, Debug, clap::Args)]
pub struct Del {
    /// The keys, each 1 to 1024 bytes, any bytes
    #[arg(required = true, value_name = "KEY")]
    keys: Vec<OsString>,

    /// Delete it only if it still has this version
    #[arg(long, value_name = "ETAG", value_parser = etag)]
    if_etag: Option<String>,
}

impl Del {
    /// Runs the command.
    pub(super) async fn run(self, client: &Client) -> Result<Output, CommandError> {
        let mut keys = self.keys.into_iter().map(key_bytes).collect::<Result<Vec<_>, _>>()?;
        if 1 < keys.len() {
            if self.if_etag.is_some() {
                return Err(CommandError::Usage {
                    what: "--if-etag is the version of one key, and several are named".to_owned(),
                    advice: "name one key".to_owned(),
                });
            }
            let ops = keys.iter().map(|key| Op::delete(key)).collect();
            let ManyAnswer { results } = client.batch(ops).await?;
            return Ok(Output::Data(Data::Batched { keys, results }));
        }
        let key = keys.remove(0);
        let condition = self.if_etag.map_or(Condition::Always, Condition::EtagIs);
        let deleted = client.delete(&key, &condition).await?;
        Ok(Output::Deleted { key, deleted })
    }
}

/// The long help text.
pub(super) const INCR_HELP: &str = "\
Adds to the number under a key, and prints the sum. A key that is not there counts as 0.

Examples:
  steadfast incr visits                               one more
  steadfast incr stock/42 -3 --min 0                  three fewer, if there are three
  steadfast incr rate/alice --ttl 60s --max 100       at most 100 in a minute
  steadfast incr session/7 0 --ttl 30m --renew-ttl    as it is, for another half hour

The number is stored as decimal text: get and put see it as any value. Exits with 4 if what is there
is no number or the sum passes a bound, and with 7 if nobody knows whether it was counted: counting
again might then count twice.";

/// Adds to the number under a key.
#[derive(Clone, Debug, clap::Args)]
pub struct Incr {
    /// The key: 1 to 1024 bytes, any bytes
    key: OsString,

    /// What to add
    #[arg(value_parser = number, allow_negative_numbers = true, default_value = "1")]
    by: i64,

    /// What to add it to if there is no such key
    #[arg(
        long,
        value_name = "NUMBER",
        value_parser = number,
        allow_negative_numbers = true,
        default_value = "0"
    )]
    initial: i64,

    /// Refuse a sum that is less
    #[arg(long, value_name = "NUMBER", value_parser = number, allow_negative_numbers = true)]
    min: Option<i64>,

    /// Refuse a sum that is more
    #[arg(long, value_name = "NUMBER", value_parser = number, allow_negative_numbers = true)]
    max: Option<i64>,

    /// How long a key that this creates lives, such as 60s; one that is there keeps what it has
    #[arg(long, value_name = "DURATION", value_parser = ttl)]
    ttl: Option<Duration>,

    /// Let --ttl count anew, also for a key that is there
    #[arg(long, requires = "ttl")]
    renew_ttl: bool,

    /// Count only if there is no such key
    #[arg(long, conflicts_with = "if_etag")]
    if_absent: bool,

    /// Count only if the key still has this version
    #[arg(long, value_name = "ETAG", value_parser = etag)]
    if_etag: Option<String>,
}

impl Incr {
    /// Runs the command.
    pub(super) async fn run(self, client: &Client) -> Result<Output, CommandError> {
        let key = key_bytes(self.key)?;
        let condition = match self.if_etag {
            Some(etag) => Condition::EtagIs(etag),
            None if self.if_absent => Condition::Absent,
            None => Condition::Always,
        };
        let Self { by, initial, min, max, ttl, renew_ttl, .. } = self;
        let step = incr::Incr { by, initial, min, max, ttl, renew_ttl };
        let counted = client.incr(&key, &step, &condition).await?;
        Ok(Output::Data(Data::Counted { key, counted }))
    }
}

/// Parses a 64-bit integer.
fn number(text: &str) -> Result<i64, String> {
    let no_number = |_| format!("it must be a whole number from {} to {}", i64::MIN, i64::MAX);
    text.parse().map_err(no_number)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_value_alone_behind_dashes_is_taken_as_it_is() {
        for (typed, expected) in [
            ("put k -- @x", true),
            ("put k --ttl 5s -- --", true),
            ("put k @x", false),
            ("put -- -k @x", false),
            ("put k @x --", false),
        ] {
            assert_eq!(stands_alone(typed.split(' ').map(OsString::from)), expected, "{typed}");
        }
    }
}
