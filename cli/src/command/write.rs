//! `steadfast put`, `steadfast del`, `steadfast incr`

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::time::Duration;

use bytes::Bytes;
use steadfast_client::api::VALUE_BYTES_MAX;
use steadfast_client::api::many::ManyAnswer;
use steadfast_client::api::ops::Op;
use steadfast_client::api::prefix::DeletePrefixAnswer;
use steadfast_client::kv::Condition;
use steadfast_client::{Client, incr};

use super::args::{parse_etag, parse_key, parse_ttl};
use super::error::CliError;
use super::text;
use crate::output::CliCommandResult;
use crate::output::data::KeyCommandOutput;
use crate::output::sessions::SessionOutput;

pub(super) const PUT_HELP: &str = "\
Stores a value under a key.

Examples:
  steadfast put greeting hello
  steadfast put cart/42 @cart.json                  from a file
  steadfast put handle @@alice                      the text @alice
  steadfast put note -- \"$text\"                     any text, taken literally
  date | steadfast put now -                        from standard input
  steadfast put session/7 alice --ttl 30m
  steadfast put owner/7 me --if-absent              only if the key does not exist
  steadfast put queue/ job --sequential             under queue/ and a growing number
  steadfast put cart/42 @cart.json --if-etag 7      only if it is still version 7

Prints the new version, for use with --if-etag. Exits with 4 if the condition failed, and 7 if the
outcome is unknown: read the key before retrying.";

#[derive(Clone, Debug, clap::Args)]
pub struct PutCliArgs {
    /// The key: 1 to 1024 arbitrary bytes
    key: OsString,

    /// The value, @FILE to read a file, @@TEXT for a leading @, or - for standard input. Taken
    /// literally if it is the only argument after `--`
    #[arg(allow_negative_numbers = true, value_name = "VALUE|-|@FILE")]
    value: OsString,

    /// TTL, such as 500ms, 60s, 30m or 24h [default: no expiry]
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    ttl: Option<Duration>,

    /// Store only if the key does not exist
    #[arg(long, conflicts_with = "if_etag")]
    if_absent: bool,

    /// Store only if the key has this version
    #[arg(long, value_name = "ETAG", value_parser = parse_etag)]
    if_etag: Option<String>,

    /// Append a growing number to the key, and print the result
    #[arg(long, conflicts_with_all = ["if_absent", "if_etag"])]
    sequential: bool,
}

impl PutCliArgs {
    pub(super) async fn run(self, client: &Client) -> Result<CliCommandResult, CliError> {
        let key = parse_key(self.key)?;
        let value = if is_sole_arg_after_dashes(std::env::args_os()) {
            self.value.into_vec().into()
        } else {
            read_argument_bytes(&self.value, VALUE_BYTES_MAX, "a value")?
        };
        if self.sequential {
            let stored = client.put_sequential(&key, value, self.ttl).await?;
            return Ok(CliCommandResult::Sessions(SessionOutput::Sequential(stored)));
        }
        let condition = condition_from_flags(self.if_etag, self.if_absent);
        let stored = client.put(&key, value, self.ttl, &condition).await?;
        Ok(CliCommandResult::Stored { key, stored })
    }
}

/// Whether exactly one argument follows `--`. If the key does too, `@FILE` and `-` still name where a value is read.
fn is_sole_arg_after_dashes(typed: impl Iterator<Item = OsString>) -> bool {
    typed.skip_while(|word| word != "--").skip(1).count() == 1
}

/// Returns the bytes of `argument`, or up to `bytes_max` from the file that `@FILE` names or from standard input for
/// `-`.
pub(super) fn read_argument_bytes(argument: &OsStr, bytes_max: usize, what: &str) -> Result<Bytes, CliError> {
    match argument.as_bytes() {
        b"-" => read_to_end_limited(std::io::stdin().lock(), "standard input", bytes_max, what),
        [b'@', b'@', ..] => Ok(Bytes::copy_from_slice(&argument.as_bytes()[1..])),
        [b'@', path @ ..] => {
            let path = OsString::from_vec(path.to_vec());
            let name = path.display().to_string();
            let file = File::open(&path).map_err(|error| {
                CliError::usage(format!("the file {name} cannot be opened: {error}"), "give a file name after @")
            })?;
            read_to_end_limited(file, &name, bytes_max, what)
        }
        bytes => Ok(Bytes::copy_from_slice(bytes)),
    }
}

/// Returns the text that `argument` stands for, in UTF-8 however it was saved.
pub(super) fn read_argument_as_utf8(argument: &OsStr, bytes_max: usize, what: &str) -> Result<Vec<u8>, CliError> {
    let bytes = read_argument_bytes(argument, bytes_max, what)?;
    text::decode_to_utf8(&bytes)
        .map_err(|error| CliError::usage(format!("{what} cannot be read: {error}"), "save it as UTF-8"))
}

/// Reads all of `source`; fails if it exceeds `bytes_max`.
fn read_to_end_limited(source: impl Read, name: &str, bytes_max: usize, what: &str) -> Result<Bytes, CliError> {
    let mut bytes = Vec::new();
    let bound = bytes_max as u64 + 1;
    source
        .take(bound)
        .read_to_end(&mut bytes)
        .map_err(|error| CliError::usage(format!("{name} cannot be read: {error}"), "check the file"))?;
    if bytes_max < bytes.len() {
        let what = format!("{name} exceeds the limit of {bytes_max} bytes for {what}");
        return Err(CliError::usage(what, "split it"));
    }
    Ok(bytes.into())
}

fn condition_from_flags(if_etag: Option<String>, if_absent: bool) -> Condition {
    if_etag.map_or(if if_absent { Condition::Absent } else { Condition::Always }, Condition::EtagIs)
}

pub(super) const DEL_HELP: &str = "\
Deletes keys.

Examples:
  steadfast del cart/42
  steadfast del cart/42 cart/43          not atomic
  steadfast del cart/42 --if-etag 7      only if it is still version 7
  steadfast del --prefix cart/           all keys that begin with cart/, atomically

Deleting a missing key is reported, but exits with 0. With --prefix, it prints the number of keys
deleted, and exits with 7 if the outcome is unknown: it is then safe to repeat.";

#[derive(Clone, Debug, clap::Args)]
pub struct DelCliArgs {
    /// The keys, each 1 to 1024 arbitrary bytes
    #[arg(required = true, value_name = "KEY")]
    keys: Vec<OsString>,

    /// Delete only if the key has this version
    #[arg(long, value_name = "ETAG", value_parser = parse_etag)]
    if_etag: Option<String>,

    /// Delete all keys that begin with KEY
    #[arg(long, conflicts_with = "if_etag")]
    prefix: bool,
}

impl DelCliArgs {
    pub(super) fn is_by_prefix(&self) -> bool {
        self.prefix
    }

    pub(super) async fn run(self, client: &Client) -> Result<CliCommandResult, CliError> {
        if self.prefix {
            return delete_prefix(client, &self.keys).await;
        }
        let mut keys = self.keys.into_iter().map(parse_key).collect::<Result<Vec<_>, _>>()?;
        if 1 < keys.len() {
            if self.if_etag.is_some() {
                return Err(CliError::usage("--if-etag applies to one key, but several were given", "give one key"));
            }
            let ops = keys.iter().map(|key| Op::delete(key)).collect();
            let ManyAnswer { results } = client.batch(ops).await?;
            return Ok(CliCommandResult::Keys(KeyCommandOutput::Batch { keys, results }));
        }
        let key = keys.remove(0);
        let condition = condition_from_flags(self.if_etag, false);
        let deleted = client.delete(&key, &condition).await?;
        Ok(CliCommandResult::Deleted { key, deleted })
    }
}

/// Deletes all keys that begin with the only argument, in as many requests as that takes.
async fn delete_prefix(client: &Client, arguments: &[OsString]) -> Result<CliCommandResult, CliError> {
    let [prefix] = arguments else {
        return Err(CliError::usage("--prefix takes one prefix", "quote it if it contains spaces"));
    };
    if prefix.is_empty() {
        let advice = "give a prefix, such as cart/; to delete all keys, use FLUSHALL on the Redis port";
        return Err(CliError::usage("the prefix is empty", advice));
    }
    let mut deleted = 0;
    loop {
        let response = client.delete_prefix(prefix.as_bytes()).await.map_err(|error| match deleted {
            0 => CliError::Client(error),
            _ => CliError::PartlyDeleted { error, deleted },
        })?;
        deleted += response.deleted;
        if response.complete {
            return Ok(CliCommandResult::Keys(KeyCommandOutput::PrefixDeleted(DeletePrefixAnswer {
                deleted,
                ..response
            })));
        }
    }
}

pub(super) const INCR_HELP: &str = "\
Increments a counter and prints the new value. A missing key counts as 0.

Examples:
  steadfast incr visits                               add 1
  steadfast incr stock/42 -3 --min 0                  subtract 3, but not below 0
  steadfast incr rate/alice --ttl 60s --max 100       at most 100 per minute
  steadfast incr session/7 0 --ttl 30m --renew-ttl    only renew the TTL

Counters are stored as decimal strings, so get and put work on them. Exits with 4 if the value is
not an integer or the result is out of bounds, and 7 if the outcome is unknown: a retry could then
increment twice.";

#[derive(Clone, Debug, clap::Args)]
pub struct IncrCliArgs {
    /// The key: 1 to 1024 arbitrary bytes
    key: OsString,

    /// Amount to add
    #[arg(value_parser = parse_i64, allow_negative_numbers = true, default_value = "1")]
    by: i64,

    /// Initial value if the key does not exist
    #[arg(
        long,
        value_name = "NUMBER",
        value_parser = parse_i64,
        allow_negative_numbers = true,
        default_value = "0"
    )]
    initial: i64,

    /// Fail if the result is below this
    #[arg(long, value_name = "NUMBER", value_parser = parse_i64, allow_negative_numbers = true)]
    min: Option<i64>,

    /// Fail if the result is above this
    #[arg(long, value_name = "NUMBER", value_parser = parse_i64, allow_negative_numbers = true)]
    max: Option<i64>,

    /// TTL if the key is created, such as 60s; an existing key keeps its TTL
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    ttl: Option<Duration>,

    /// Also apply --ttl to an existing key
    #[arg(long, requires = "ttl")]
    renew_ttl: bool,

    /// Increment only if the key does not exist
    #[arg(long, conflicts_with = "if_etag")]
    if_absent: bool,

    /// Increment only if the key has this version
    #[arg(long, value_name = "ETAG", value_parser = parse_etag)]
    if_etag: Option<String>,
}

impl IncrCliArgs {
    pub(super) async fn run(self, client: &Client) -> Result<CliCommandResult, CliError> {
        let key = parse_key(self.key)?;
        let condition = condition_from_flags(self.if_etag, self.if_absent);
        let Self { by, initial, min, max, ttl, renew_ttl, .. } = self;
        let step = incr::Incr { by, initial, min, max, ttl, renew_ttl };
        let counted = client.incr(&key, &step, &condition).await?;
        Ok(CliCommandResult::Keys(KeyCommandOutput::Incremented { key, counted }))
    }
}

fn parse_i64(text: &str) -> Result<i64, String> {
    let no_number = |_| format!("it must be a whole number from {} to {}", i64::MIN, i64::MAX);
    text.parse().map_err(no_number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sole_value_after_double_dash_is_literal() {
        for (typed, expected) in [
            ("put k -- @x", true),
            ("put k --ttl 5s -- --", true),
            ("put k @x", false),
            ("put -- -k @x", false),
            ("put k @x --", false),
        ] {
            assert_eq!(is_sole_arg_after_dashes(typed.split(' ').map(OsString::from)), expected, "{typed}");
        }
    }
}
