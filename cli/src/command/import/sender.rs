//! Sends the parts of an import so that a resumed one overwrites no newer write.
//!
//! Before a part is sent, the checkpoint gets the shards' revisions. If the part is sent again, the cluster keeps
//! each key that has a higher revision: either the first attempt has stored it, or a client has written it since.
//! A key that has come and gone stays away. Where the cluster cannot tell, it names the key, and so does a warning.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::checkpoint::{ImportCheckpointFile, LinesInFlight};
use crate::api::bulk::{ImportAnswer, ImportDoubts, ImportPart, Line};
use crate::api::key::parse_text_or_base64;
use crate::api::problem::Outcome;
use crate::client::{Client, ClientError};
use crate::command::error::CliError;
use crate::command::stderr::print_stderr;
use crate::output::escape::escape_line;

const REPEATED_KEY_WARNING: &str = "\
warning: the lines that were in flight name a key twice, so --resume stores them over any newer writes";
const UNGUARDED_WARNING: &str = "\
warning: until its upgrade is finished, the cluster stores the keys that were in flight over any newer writes";
const UNNAMED_WARNING: &str = "\
warning: the answer that names the keys in doubt is lost, so one that was in flight and has been deleted may be back";
const KEPT_WARNING: &str = "\
warning: these keys were in flight, and stay as they are, since a client may have written or deleted them:";
const STORED_WARNING: &str = "\
warning: these keys were in flight, and are stored, although a client may have deleted them:";
/// Stands for the revisions of a cluster that has told none.
const UNKNOWN_REVISIONS: &str = "{}";

pub(super) struct PartSender<'a> {
    client: &'a Client,
    keeper: &'a ImportCheckpointFile,
    if_absent: bool,
    /// The lines that an interrupted import had in flight.
    doubted: Option<LinesInFlight>,
    /// The keys of those among them that have been read.
    doubted_keys: BTreeSet<(u8, Bytes)>,
    /// The hash of the last key of a scan. If that is a collection, the next part may give it its name.
    last_key: Option<u64>,
}

impl<'a> PartSender<'a> {
    pub(super) fn new(client: &'a Client, keeper: &'a ImportCheckpointFile, if_absent: bool) -> Self {
        let doubted = keeper.in_flight().filter(|_| !if_absent);
        if doubted.as_ref().is_some_and(|it| it.awaits_doubts) {
            print_stderr(UNNAMED_WARNING);
        }
        Self { client, keeper, if_absent, doubted, doubted_keys: BTreeSet::new(), last_key: None }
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
        if self.if_absent || !self.keeper.is_enabled() {
            return Ok(self.client.import_part(part, first_line, self.if_absent, place).await);
        }
        let mut keys = BTreeSet::new();
        if self.keeper.is_of_scan() {
            keys = self.hash_keys(&part, place);
            // The keys in doubt may come at any later line, so they and their revisions stay in the checkpoint.
            if let Some(doubted) = &self.doubted {
                let noted =
                    LinesInFlight { last_line, keys: &keys | &doubted.keys, awaits_doubts: false, ..doubted.clone() };
                // A scan may return a key twice, but either copy will do.
                if !keys.is_disjoint(&doubted.keys) {
                    return self.resend(part, first_line, noted, place).await;
                }
                self.keeper.set_in_flight(Some(noted))?;
                return Ok(self.client.import_part(part, first_line, false, place).await);
            }
        } else if let Some(doubted) = self.doubted.take().filter(|it| first_line <= it.last_line) {
            if add_distinct_keys(&part, &mut self.doubted_keys) {
                let sent = self.resend(part, first_line, doubted.clone(), place).await;
                self.doubted = Some(doubted);
                return sent;
            }
            print_stderr(REPEATED_KEY_WARNING);
        }
        let revisions = match self.client.revisions_for_import().await {
            Err(error) if error.is_transient() => return Ok(Err(error)),
            // If the part is refused too, its error names the right line.
            revisions => revisions.unwrap_or_default().unwrap_or_else(|| UNKNOWN_REVISIONS.to_owned()),
        };
        let had_checkpoint = self.keeper.exists();
        self.keeper.set_in_flight(Some(LinesInFlight { last_line, revisions, keys, awaits_doubts: false }))?;
        let sent = self.client.import_part(part.clone(), first_line, false, place).await;
        let Err(error) = &sent else { return Ok(sent) };
        if error.outcome() != Outcome::Unknown {
            if had_checkpoint {
                self.keeper.set_in_flight(None)?;
            } else {
                self.keeper.remove();
            }
        } else if !self.keeper.is_of_scan() && !add_distinct_keys(&part, &mut BTreeSet::new()) {
            // The resumed import may begin between the two lines, and would not notice them.
            self.keeper.set_in_flight(None)?;
            print_stderr(REPEATED_KEY_WARNING);
        }
        Ok(sent)
    }

    /// Sends a part whose keys may have been stored already, and warns of what the cluster cannot tell.
    async fn resend(
        &self,
        part: Bytes,
        first_line: u64,
        noted: LinesInFlight,
        place: ImportPart,
    ) -> Result<Result<ImportAnswer, ClientError>, CliError> {
        self.keeper.set_in_flight(Some(LinesInFlight { awaits_doubts: true, ..noted.clone() }))?;
        let resent = self.client.import_part_again(part, first_line, &noted.revisions, place).await;
        match resent.as_ref().map(|it| it.doubts.as_ref()) {
            Ok(Some(ImportDoubts { kept, stored })) => {
                warn_of_keys(KEPT_WARNING, kept);
                warn_of_keys(STORED_WARNING, stored);
            }
            Ok(None) => print_stderr(UNGUARDED_WARNING),
            Err(error) if error.outcome() == Outcome::Unknown || Some(first_line) <= error.import_lines() => {
                print_stderr(UNNAMED_WARNING);
            }
            Err(_) => {}
        }
        self.keeper.set_in_flight(Some(LinesInFlight { awaits_doubts: false, ..noted }))?;
        Ok(resent.map(|it| it.answer))
    }

    /// Returns the hashes of the keys that the next part of a scan may replace.
    fn hash_keys(&mut self, part: &[u8], place: ImportPart) -> BTreeSet<u64> {
        let mut hashes = BTreeSet::from_iter(self.last_key.filter(|_| place.continues));
        for key in replaced_keys(part) {
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
            hashes.insert(hash);
            self.last_key = Some(hash);
        }
        hashes
    }
}

fn warn_of_keys(warning: &str, names: &[String]) {
    if !names.is_empty() {
        let names = Vec::from_iter(names.iter().map(|name| escape_line(name.as_bytes())));
        print_stderr(&format!("{warning}\n  {}", names.join("\n  ")));
    }
}

/// Returns the database and the name of each key whose first line is in `part`.
fn replaced_keys(part: &[u8]) -> impl Iterator<Item = (u8, Bytes)> {
    let key_of = |text: &[u8]| {
        let line = serde_json::from_slice::<Line>(text).ok().filter(|line| !line.more)?;
        Some((line.db, parse_text_or_base64(line.key, line.key64, "key").ok()?))
    };
    part.split(|byte| *byte == b'\n').filter_map(key_of)
}

/// Adds the keys of a part to `keys`, and returns whether all were new. A revision does not tell which of a key's two
/// lines has been stored.
fn add_distinct_keys(part: &[u8], keys: &mut BTreeSet<(u8, Bytes)>) -> bool {
    replaced_keys(part).all(|key| keys.insert(key))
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
