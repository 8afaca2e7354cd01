//! Where an import with `--if-absent` goes on within a list.
//!
//! Other collections can take a line twice, but a list would repeat its items. Nor may it be replaced, since a client
//! may have written to it. So its length and last item must tell which lines have arrived.

use steadfast_client::Client;
use steadfast_client::api::bulk::Line;
use steadfast_client::api::command::Word;
use steadfast_client::api::key::parse_text_or_base64;

use super::error::unusable_source_error;
use super::source::ImportSource;
use crate::command::error::CliError;
use crate::output::escape::escape_line;

/// Reads past the lines that the cluster has of the list that comes next in `source`. `list` is any line of it.
pub(super) async fn skip_stored_lines(client: &Client, source: &mut ImportSource, list: Line) -> Result<(), CliError> {
    let key = parse_text_or_base64(list.key, list.key64, "key")
        .map_err(|why| unusable_source_error(&source.name, &why, "check the file"))?;
    let client = if list.db == 0 { client.clone() } else { client.clone().with_db(list.db) };
    let kind = client.command(&[b"TYPE", &key[..]]).await?.result;
    if kind == Word::of(b"none") {
        return Ok(());
    }
    if kind == Word::of(b"list") {
        let length = client.command(&[b"LLEN", &key[..]]).await?.result;
        let last = client.command(&[b"LINDEX", &key[..], b"-1"]).await?.result;
        if skip_to_item(source, &length, &last)? {
            return Ok(());
        }
    }
    let database = if list.db == 0 { String::new() } else { format!(" of database {}", list.db) };
    Err(CliError::Refused {
        what: format!(
            "the import was interrupted within the list {}{database}, and that key now differs from the lines that were sent",
            escape_line(&key[..])
        ),
        advice: format!(
            "delete the key, then repeat the command; to keep it as it is, remove {}.import and omit --resume",
            source.name
        ),
    })
}

/// Reads the lines of a list until they have `length` items. Returns whether a line ends there, and with `last`.
fn skip_to_item(source: &mut ImportSource, length: &Word, last: &Word) -> Result<bool, CliError> {
    let mut text = Vec::new();
    let mut count = 0;
    while source.append_next_line(&mut text)? {
        let line = serde_json::from_slice::<Line>(&text).ok().filter(|line| line.more || count == 0);
        let Some(items) = line.and_then(|line| line.items) else { break };
        count += i64::try_from(items.len()).expect("a line's length is bounded");
        if *length == Word::Integer(count) {
            return Ok(items.last().and_then(Word::to_bytes) == last.to_bytes());
        }
        text.clear();
    }
    Ok(false)
}
