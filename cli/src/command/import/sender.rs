//! Sends the parts of an import so that a resumed one overwrites no newer write.
//!
//! Before a part is sent, the checkpoint gets the shards' revisions. If the part is sent again, the cluster keeps
//! each key that has a higher revision: either the first attempt has stored it, or a client has written it since.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::checkpoint::{ImportCheckpointFile, LinesInFlight};
use crate::api::bulk::{ImportAnswer, ImportPart, Line};
use crate::api::key::parse_text_or_base64;
use crate::api::problem::Outcome;
use crate::client::{Client, ClientError};
use crate::command::error::CliError;
use crate::command::stderr::print_stderr;

const REPEATED_KEY_WARNING: &str = "\
warning: the lines that were in flight name a key twice, so --resume stores them over any newer writes";

pub(super) struct PartSender<'a> {
    client: &'a Client,
    keeper: &'a ImportCheckpointFile,
    if_absent: bool,
    /// The lines that an interrupted import had in flight.
    doubted: Option<LinesInFlight>,
    /// The keys of those among them that have been read.
    doubted_keys: BTreeSet<(u8, Bytes)>,
}

impl<'a> PartSender<'a> {
    pub(super) fn new(client: &'a Client, keeper: &'a ImportCheckpointFile, if_absent: bool) -> Self {
        let doubted = keeper.in_flight().filter(|_| !if_absent);
        Self { client, keeper, if_absent, doubted, doubted_keys: BTreeSet::new() }
    }

    /// Whether a part must end with this line, because the next is sent for the first time.
    pub(super) fn ends_part(&self, line: u64) -> bool {
        self.doubted.as_ref().is_some_and(|it| it.last_line == line)
    }

    /// Sends a part with these lines. The outer error is of the checkpoint.
    pub(super) async fn send(
        &mut self,
        part: Bytes,
        lines: RangeInclusive<u64>,
        place: ImportPart,
    ) -> Result<Result<ImportAnswer, ClientError>, CliError> {
        let (first_line, last_line) = lines.into_inner();
        if let Some(doubted) = self.doubted.take().filter(|it| first_line <= it.last_line) {
            if add_distinct_keys(&part, &mut self.doubted_keys) {
                let sent = self.client.import_part_again(part, first_line, &doubted.revisions, place).await;
                self.doubted = Some(doubted);
                return Ok(sent);
            }
            print_stderr(REPEATED_KEY_WARNING);
        }
        if self.if_absent || !self.keeper.is_enabled() {
            return Ok(self.client.import_part(part, first_line, self.if_absent, place).await);
        }
        let revisions = match self.client.revisions_for_import().await {
            Err(error) if error.is_transient() => return Ok(Err(error)),
            // If the part is refused too, its error names the right line.
            revisions => revisions.unwrap_or_default(),
        };
        let had_checkpoint = self.keeper.exists();
        self.keeper.set_in_flight(revisions.map(|revisions| LinesInFlight { last_line, revisions }))?;
        let sent = self.client.import_part(part.clone(), first_line, false, place).await;
        let Err(error) = &sent else { return Ok(sent) };
        if error.outcome() != Outcome::Unknown {
            if had_checkpoint {
                self.keeper.set_in_flight(None)?;
            } else {
                self.keeper.remove();
            }
        } else if !add_distinct_keys(&part, &mut BTreeSet::new()) {
            // The resumed import may begin between the two lines, and would not notice them.
            self.keeper.set_in_flight(None)?;
            print_stderr(REPEATED_KEY_WARNING);
        }
        Ok(sent)
    }
}

/// Adds the keys of a part to `keys`, and returns whether all were new. A revision does not tell which of a key's two
/// lines has been stored.
fn add_distinct_keys(part: &[u8], keys: &mut BTreeSet<(u8, Bytes)>) -> bool {
    let key_of = |text: &[u8]| {
        let line = serde_json::from_slice::<Line>(text).ok().filter(|line| !line.more)?;
        Some((line.db, parse_text_or_base64(line.key, line.key64, "key").ok()?))
    };
    part.split(|byte| *byte == b'\n').filter_map(key_of).all(|key| keys.insert(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_repeated_only_by_a_line_that_replaces_it() {
        for (second, is_distinct) in [
            (r#"{"key":"b","value":"2"}"#, true),
            (r#"{"key":"a","db":1,"value":"2"}"#, true),
            (r#"{"key":"a","type":"set","items":["2"],"more":true}"#, true),
            (r#"{"key64":"YQ","value":"2"}"#, false),
        ] {
            let part = [r#"{"key":"a","type":"set","items":["1"]}"#, "", second].join("\n");
            assert_eq!(add_distinct_keys(part.as_bytes(), &mut BTreeSet::new()), is_distinct, "{second}");
        }
    }
}
