//! Restores a database or a prefix into a cluster that serves.
//!
//! The backup's keys are imported first, and the others deleted last, so no reader misses a key that both have. Clients
//! can write meanwhile, and readers may see a mix of both states until the end.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};

use futures_util::{StreamExt, TryStreamExt, stream};
use steadfast_backup::reader::{BackedUpKeys, BackupReader};
use steadfast_cli::command::CliError;
use steadfast_cli::command::change::prompt_yes_no;
use steadfast_cli::command::stderr::print_stderr;
use steadfast_cli::exit::Exit;
use steadfast_cli::output::backup::BackupOutput;
use steadfast_cli::output::escape::escape_line;
use steadfast_client::api::key::from_key64;
use steadfast_client::api::units::format_utc;
use steadfast_client::list::Listing;
use steadfast_client::{Client, ClientError};
use steadfast_codec::types::{Database, LogTime};
use steadfast_state::machine::StoredKeyValue;

use super::input::RepeatableInput;
use super::transfer::{import_bodies, repeat_through_failovers};

const NAMES_SHOWN: usize = 5;
const CONCURRENT_DELETES: usize = 32;

type KeyName = (u8, Vec<u8>);

#[derive(Clone, Debug)]
pub(super) struct PartialRestore {
    pub(super) db: Option<u8>,
    pub(super) prefix: Vec<u8>,
    /// Whether the keys that the cluster has stay as they are.
    pub(super) if_absent: bool,
}

/// What a partial restore would do.
#[derive(Debug, Default)]
pub(super) struct PartialRestorePlan {
    taken_at_ms: u64,
    added: NamedCount,
    /// The keys that both the backup and the cluster have.
    shared: NamedCount,
    /// The keys that only the cluster has.
    others: BTreeSet<KeyName>,
}

#[derive(Debug, Default)]
struct NamedCount {
    count: usize,
    first: Vec<KeyName>,
}

impl PartialRestorePlan {
    pub(super) fn is_empty(&self) -> bool {
        self.added.count + self.shared.count + self.others.len() == 0
    }
}

impl PartialRestore {
    fn has(&self, stored: &StoredKeyValue, now: LogTime) -> bool {
        self.db.is_none_or(|db| db == stored.db().number())
            && stored.key().starts_with(&self.prefix)
            && stored.exists_at(now)
    }

    pub(super) async fn list_cluster(&self, client: &Client) -> Result<BTreeSet<KeyName>, ClientError> {
        let mut names = BTreeSet::new();
        let listing = Listing { prefix: self.prefix.clone(), ..Listing::default() };
        for db in Database::all().map(Database::number).filter(|it| self.db.is_none_or(|db| db == *it)) {
            let (client, mut cursor) = (client.clone().with_db(db), None);
            loop {
                let page = client.list(&listing, cursor.as_deref()).await?;
                let name_of = |key: Option<String>, key64: Option<String>| {
                    key.map(String::into_bytes).or_else(|| from_key64(key64?.as_bytes()))
                };
                names.extend(page.items.into_iter().filter_map(|it| Some((db, name_of(it.key, it.key64)?))));
                cursor = page.cursor;
                if cursor.is_none() {
                    break;
                }
            }
        }
        Ok(names)
    }

    /// Checks the whole backup, and compares the selected keys with those that the cluster has.
    pub(super) fn plan(
        &self,
        input: &RepeatableInput,
        present: BTreeSet<KeyName>,
        now: LogTime,
    ) -> io::Result<PartialRestorePlan> {
        let (mut bytes, mut reader) = (input.read_from_start()?, BackupReader::new(true));
        let mut plan = PartialRestorePlan { others: present, ..PartialRestorePlan::default() };
        while let Some(next) = reader.read_keys(&mut bytes)? {
            for name in next.keys.iter().filter(|it| self.has(it, now)).map(|it| (it.db().number(), it.key().to_vec()))
            {
                let kind = if plan.others.remove(&name) { &mut plan.shared } else { &mut plan.added };
                kind.count += 1;
                kind.first.extend((kind.count <= NAMES_SHOWN).then_some(name));
            }
        }
        Ok(PartialRestorePlan { taken_at_ms: reader.finish()?.summary.header.taken_at.0, ..plan })
    }

    pub(super) fn show(&self, plan: &PartialRestorePlan) {
        let line = |verb: &str, count: usize, names: &mut dyn Iterator<Item = &KeyName>| {
            let shown = |(db, name): &KeyName| {
                escape_line(name) + &if self.db.is_none() && 0 < *db { format!(" (db {db})") } else { String::new() }
            };
            let names = Vec::from_iter(names.take(NAMES_SHOWN).map(shown));
            let more = if NAMES_SHOWN < count { ", ..." } else { "" };
            format!("\n  {verb:<8} {count:>9}  {}{more}", names.join(", ")).trim_end().to_owned()
        };
        let (shared, others) = if self.if_absent { ("keep", "leave") } else { ("replace", "delete") };
        print_stderr(&format!(
            "restoring this part as of {} UTC would{}{}{}",
            format_utc(plan.taken_at_ms),
            line("add", plan.added.count, &mut plan.added.first.iter()),
            line(shared, plan.shared.count, &mut plan.shared.first.iter()),
            line(others, plan.others.len(), &mut plan.others.iter()),
        ));
    }

    pub(super) async fn restore(
        &self,
        client: &Client,
        input: &RepeatableInput,
        plan: PartialRestorePlan,
    ) -> Result<BackupOutput, CliError> {
        let interrupted = |why: &dyn std::fmt::Display, exit| CliError::Failed {
            what: format!("the restore was interrupted: {why}"),
            state: "some keys of the part are restored, perhaps a large one only in part; all others are unchanged"
                .to_owned(),
            advice: "fix the cause, then repeat the command".to_owned(),
            exit,
        };
        let unreadable = |error: io::Error| interrupted(&error, Exit::Unexpected);
        let failed = |error: ClientError| interrupted(&error, error.exit());
        let (mut bytes, mut reader, mut stored) =
            (input.read_from_start().map_err(unreadable)?, BackupReader::new(true), 0);
        while let Some(BackedUpKeys { keys, now, .. }) = reader.read_keys(&mut bytes).map_err(unreadable)? {
            // Only a large key takes several requests, of which the first decides whether it is kept.
            let (large, small): (Vec<_>, _) = keys
                .into_iter()
                .filter(|it| self.has(it, now))
                .partition(|it| it.as_unpacked().is_some() && self.if_absent);
            for (keys, is_large) in large.into_iter().map(|it| (vec![it], true)).chain([(small, false)]) {
                let keys = BackedUpKeys { keys, ephemeral: Vec::new(), now };
                let import = || self.import(client, &keys, is_large);
                // A repeat would take the beginning of a large key for a client's.
                stored +=
                    if is_large { import().await } else { repeat_through_failovers(import).await }.map_err(failed)?;
            }
        }
        let others = if self.if_absent { BTreeSet::new() } else { plan.others };
        let delete = async |(db, name): &KeyName| {
            let client = client.clone().with_db(*db);
            // Unlike a path, a command can name any key.
            let words = [b"DEL", &name[..]];
            repeat_through_failovers(|| client.command(&words)).await.map(drop)
        };
        stream::iter(&others)
            .map(delete)
            .buffer_unordered(CONCURRENT_DELETES)
            .try_collect::<()>()
            .await
            .map_err(failed)?;
        Ok(BackupOutput::PartiallyRestored { taken_at_ms: plan.taken_at_ms, stored, deleted: others.len() as u64 })
    }

    async fn import(&self, client: &Client, keys: &BackedUpKeys, is_one_large: bool) -> Result<u64, ClientError> {
        let mut stored = 0;
        for (index, body) in import_bodies(keys).enumerate() {
            // Line 1 would be taken for a manifest.
            let answer = client.import(body, 2, self.if_absent && (index == 0 || !is_one_large)).await?;
            if is_one_large && 0 < answer.kept {
                break;
            }
            stored += answer.stored;
        }
        Ok(stored)
    }
}

pub(super) fn ask_to_go_on() -> Result<(), CliError> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Err(CliError::usage("this changes keys, and there is no terminal to confirm it", "--yes confirms it"));
    }
    if !prompt_yes_no("Restore this part?", &mut io::stdin().lock()) {
        return Err(CliError::Refused { what: "not confirmed".to_owned(), advice: String::new() });
    }
    Ok(())
}
