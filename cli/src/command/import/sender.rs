//! Sends the parts of an import so that a resumed one overwrites no newer write.
//!
//! Before a part is sent, the checkpoint gets the shards' revisions. If the part is sent again, the cluster keeps
//! each key that has a higher revision: either the first attempt has stored it, or a client has written it since.
//! A key that has come and gone stays away. Where the cluster cannot tell, it leaves the key out and names it. The
//! import then stops before that part, until the user decides.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::RangeInclusive;

use bytes::Bytes;
use steadfast_client::api::bulk::{ImportAnswer, ImportDoubts, ImportPart, ImportResend, Line};
use steadfast_client::api::key::parse_text_or_base64;
use steadfast_client::api::problem::Outcome;
use steadfast_client::exit::Exit;
use steadfast_client::{Client, ClientError};

use super::checkpoint::{ImportCheckpointFile, LinesInFlight};
use crate::command::error::CliError;
use crate::command::stderr::print_stderr;
use crate::output::escape::escape_line;

const REMOVED_WARNING: &str = "warning: these keys were in flight, have been removed since, and stay away:";
const UNDECIDED_HEADING: &str =
    "these keys were in flight, and either never arrived or have been deleted or changed since:";
const NAMES_SHOWN: usize = 10;
/// Stands for the revisions of a cluster that has told none.
const UNKNOWN_REVISIONS: &str = "{}";

/// What becomes of the keys of which the cluster cannot tell whether they have been imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum InDoubtChoice {
    Store,
    Skip,
}

pub(super) struct PartSender<'a> {
    pub(super) client: Client,
    keeper: &'a ImportCheckpointFile,
    if_absent: bool,
    in_doubt: Option<InDoubtChoice>,
    /// The lines that an interrupted import had in flight.
    doubted: Option<LinesInFlight>,
    /// The keys of those among them that have been read.
    doubted_keys: BTreeSet<(u8, Bytes)>,
    /// The hash of the last key of a scan. If that is a collection, the next part may give it its name.
    last_key: Option<u64>,
    /// The names of the keys in doubt that the user has chosen to leave out.
    pub(super) left_out: Vec<String>,
}

impl<'a> PartSender<'a> {
    pub(super) fn new(
        client: Client,
        keeper: &'a ImportCheckpointFile,
        if_absent: bool,
        in_doubt: Option<InDoubtChoice>,
    ) -> Self {
        let (doubted, doubted_keys) = (keeper.in_flight(), BTreeSet::new());
        Self { client, keeper, if_absent, in_doubt, doubted, doubted_keys, last_key: None, left_out: Vec::new() }
    }

    /// Whether a part must end with this line, because the next is sent for the first time.
    pub(super) fn ends_part(&self, line: u64) -> bool {
        self.doubted.as_ref().is_some_and(|it| it.last_line == line)
    }

    /// Sends a part with these lines. After the outer error, the checkpoint must stay as it is.
    pub(super) async fn send(
        &mut self,
        part: Bytes,
        lines: RangeInclusive<u64>,
        place: ImportPart,
    ) -> Result<Result<ImportAnswer, ClientError>, CliError> {
        let (first_line, last_line) = lines.into_inner();
        if !self.keeper.is_enabled() {
            return Ok(self.client.import_part(part, first_line, self.if_absent, place).await);
        }
        let mut keys = BTreeSet::new();
        if self.keeper.is_of_scan() {
            keys = self.hash_keys(&part, place);
            // The keys in doubt may come at any later line, so they and their revisions stay in the checkpoint.
            if let Some(doubted) = &self.doubted {
                let noted = LinesInFlight { last_line, keys: &keys | &doubted.keys, ..doubted.clone() };
                // A scan may return a key twice, but either copy will do.
                if !keys.is_disjoint(&doubted.keys) {
                    return self.resend(part, first_line, noted, place).await;
                }
                self.keeper.set_in_flight(Some(noted))?;
                return Ok(self.client.import_part(part, first_line, self.if_absent, place).await);
            }
        } else if let Some(mut doubted) = self.doubted.take().filter(|it| first_line <= it.last_line) {
            if !self.if_absent && !add_distinct_keys(&part, &mut self.doubted_keys) {
                UNKNOWN_REVISIONS.clone_into(&mut doubted.revisions);
            }
            self.doubted = Some(doubted.clone());
            return self.resend(part, first_line, doubted, place).await;
        }
        let revisions = match self.client.revisions_for_import().await {
            Err(error) if error.is_transient() => return Ok(Err(error)),
            // If the part is refused too, its error names the right line.
            revisions => revisions.unwrap_or_else(|_refusal| UNKNOWN_REVISIONS.to_owned()),
        };
        let had_checkpoint = self.keeper.exists();
        let noted = LinesInFlight { last_line, revisions, keys };
        self.keeper.set_in_flight(Some(noted.clone()))?;
        let sent = self.client.import_part(part.clone(), first_line, self.if_absent, place).await;
        let Err(error) = &sent else { return Ok(sent) };
        if error.outcome() != Outcome::Unknown {
            if had_checkpoint {
                self.keeper.set_in_flight(None)?;
            } else {
                self.keeper.remove();
            }
        } else if !self.if_absent && !self.keeper.is_of_scan() && !add_distinct_keys(&part, &mut BTreeSet::new()) {
            // The resumed import may begin between the two lines, and would not notice them.
            self.keeper.set_in_flight(Some(LinesInFlight { revisions: UNKNOWN_REVISIONS.to_owned(), ..noted }))?;
        }
        Ok(sent)
    }

    /// Sends a part whose keys may have been stored already. If the cluster looks for newer writes and fails, none of
    /// its lines counts as imported, since only a success names the keys that were left out.
    async fn resend(
        &mut self,
        part: Bytes,
        first_line: u64,
        noted: LinesInFlight,
        place: ImportPart,
    ) -> Result<Result<ImportAnswer, ClientError>, CliError> {
        self.keeper.set_in_flight(Some(noted.clone()))?;
        let lines = self.keeper.imported_lines();
        let failed = |error| CliError::Import { error, lines };
        let (if_absent, stores_undecided) = (self.if_absent, self.in_doubt == Some(InDoubtChoice::Store));
        let resend = ImportResend { revisions: &noted.revisions, if_absent, stores_undecided };
        let mut resent = self.client.import_part_again(part, first_line, resend, place).await.map_err(failed)?;
        let ImportDoubts { removed, undecided } = resent.doubts.take().unwrap_or_default();
        print_keys(REMOVED_WARNING, &removed);
        if self.in_doubt.is_none() && !undecided.is_empty() {
            print_keys(UNDECIDED_HEADING, &undecided);
            return Err(CliError::Failed {
                what: format!("the cluster cannot tell whether {} keys have been imported", undecided.len()),
                state: format!(
                    "everything up to line {lines} is imported, and some after it; those keys are as they were"
                ),
                advice: "repeat the command with --in-doubt store to store them, or with --in-doubt skip to leave \
                         them out"
                    .to_owned(),
                exit: Exit::Refused,
            });
        }
        // The cluster counts each key that it has not stored as kept.
        let kept = resent.kept.saturating_sub((removed.len() + undecided.len()) as u64);
        self.left_out.extend(undecided);
        Ok(Ok(ImportAnswer { kept, ..resent }))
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

fn print_keys(heading: &str, names: &[String]) {
    if !names.is_empty() {
        let mut lines = Vec::from_iter(names.iter().take(NAMES_SHOWN).map(|name| escape_line(name.as_bytes())));
        if NAMES_SHOWN < names.len() {
            lines.push(format!("and {} more", names.len() - NAMES_SHOWN));
        }
        print_stderr(&format!("{heading}\n  {}", lines.join("\n  ")));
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
