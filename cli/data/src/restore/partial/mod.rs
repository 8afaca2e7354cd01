//! Restores a database or a prefix into a cluster that serves.
//!
//! The keys that the backup lacks are deleted first, to make room. Each of the others is then replaced at one instant.
//! Clients can write meanwhile, and readers may see keys of both states until the end.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal};

use futures_util::{StreamExt, TryStreamExt, stream};
use steadfast_backup::reader::BackupReader;
use steadfast_cli::command::CliError;
use steadfast_cli::command::change::prompt_yes_no;
use steadfast_cli::output::backup::BackupOutput;
use steadfast_cli::output::escape::escape_line;
use steadfast_client::api::backup::{CheckRestoreRequest, RestoreNeeds};
use steadfast_client::api::bulk::ImportPart;
use steadfast_client::api::key::from_key64;
use steadfast_client::exit::Exit;
use steadfast_client::list::Listing;
use steadfast_client::{Client, ClientError};
use steadfast_codec::Feature;
use steadfast_codec::types::{Database, Key, LogTime, ReleaseVersion, Slot};
use steadfast_state::commands::following::staging::is_staging_key;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::machine::StoredKeyValue;
use steadfast_state::rules::Rule;

use self::budgets::Budgets;
pub(super) use self::plan::KeySelection;
use self::plan::PartialRestorePlan;
use self::sizes::{CONCURRENT_COMMANDS, sizes_for_user};
use super::input::RepeatableInput;
use super::intent::RequestedRestore;
use super::lines::{continues_key, import_bodies, may_be_divided};
use super::loader::{KeyLoader, staging_key_in};
use crate::archive::name::format_instant;
use crate::environment::{random_number, say, wall_ms};
use crate::load::cluster::{BatchSender, LoadError, TargetCluster};
use crate::namespaces::namespace_warnings;

mod budgets;
mod plan;
mod sizes;

#[derive(Debug)]
pub(super) struct PartialRestore<'a> {
    client: &'a Client,
    /// `None`: the keys go as [lines](super::lines).
    cluster: Option<TargetCluster>,
    selection: &'a KeySelection,
    node_release: Option<ReleaseVersion>,
    input: &'a RepeatableInput,
    plan: PartialRestorePlan,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum PartialRestoreError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Load(#[from] LoadError),
}

impl From<ClientError> for PartialRestoreError {
    fn from(error: ClientError) -> Self {
        Self::Load(error.into())
    }
}

impl<'a> PartialRestore<'a> {
    pub(super) async fn plan(
        client: &'a Client,
        selection: &'a mut KeySelection,
        input: &'a RepeatableInput,
    ) -> Result<Self, PartialRestoreError> {
        let release = ReleaseVersion::parse(&client.version().await?.version);
        let tells_ephemeral = release.is_some_and(|it| it.has(Feature::ListsOfLastingKeys));
        let mut keys = list_keys(client, selection, tells_ephemeral).await?;
        if tells_ephemeral {
            // A key that a client creates in between is left alone too, as if that came after the restore.
            selection.ephemeral = BTreeSet::from_iter(list_keys(client, selection, false).await?);
            for lasting in &keys {
                selection.ephemeral.remove(lasting);
            }
        }
        let cluster = TargetCluster::new(client.clone());
        let cluster = cluster.check_release_if_administrator().await?.then_some(cluster);
        let check = async |needs| client.check_restore(&CheckRestoreRequest { backup: 0, needs }).await;
        let mut budgets;
        let mut sizes = vec![0; keys.len()];
        if let Some(cluster) = &cluster {
            budgets = Budgets::read(client, cluster, &check(RestoreNeeds::default()).await?).await?;
            if !budgets.is_empty() {
                if let Some(staging) = staging_key_in(&cluster.read_checkpoint(selection.checkpoint()).await?) {
                    budgets
                        .count_deleted(&staging, cluster.read_numbers(&[RedisCall::bytes_of_key(&staging)]).await?[0]);
                }
                // The cluster answers a run of one shard's keys at once.
                keys.sort_by_cached_key(Slot::for_key);
                sizes = cluster.read_numbers(&Vec::from_iter(keys.iter().map(RedisCall::bytes_of_key))).await?;
            }
        } else {
            budgets = Budgets::read_for_user(client).await?;
            if !budgets.is_empty() && !selection.if_absent {
                keys.sort_by_cached_key(|key| (key.db(), Slot::for_key(key)));
                match sizes_for_user(client, &keys).await? {
                    Some(known) => sizes = known,
                    None => budgets.has_unknown_sizes = true,
                }
            }
        }
        let present: BTreeMap<_, _> = keys.into_iter().zip(sizes).collect();
        let plan = PartialRestorePlan::new(selection, input.read_from_start()?, present, budgets, LogTime(wall_ms()))?;
        if cluster.is_some() {
            check(plan.needs).await?;
        }
        Ok(Self { client, cluster, node_release: release, selection, input, plan })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.plan.is_empty()
    }

    pub(super) fn describe(&self) -> String {
        self.plan.describe(self.selection)
    }

    pub(super) async fn namespace_warnings(&self) -> Result<Vec<String>, ClientError> {
        namespace_warnings(self.client, &self.selection.prefix, !self.keeps_deadlines()).await
    }

    fn keeps_deadlines(&self) -> bool {
        let release = if self.cluster.is_some() { self.plan.budgets.release } else { self.node_release };
        release.is_some_and(|it| Rule::RestoredKeysKeepDeadlines.holds_in(it))
    }

    pub(super) fn plan_as_output(&self) -> BackupOutput {
        self.plan.to_output(self.selection)
    }

    /// Refuses a restore that would harm other keys, or could not be repeated. Returns its warnings.
    pub(super) fn check(&self, allows_eviction: bool) -> Result<Vec<String>, CliError> {
        let mut warnings = if self.cluster.is_none() { vec![self.check_lines()?] } else { Vec::new() };
        if let Some(what) = self.plan.budgets.refusal.clone() {
            return Err(CliError::Refused {
                what,
                advice: "raise that limit with `steadfast namespace set`, then repeat the command".to_owned(),
            });
        }
        let excesses = self.plan.budgets.excesses();
        if !excesses.is_empty() && !allows_eviction {
            if self.plan.budgets.has_unknown_sizes {
                return Err(CliError::Refused {
                    what: format!(
                        "the restored keys do not fit beside the present ones, whose sizes this user is not told:\n    {}",
                        excesses.join("\n    ")
                    ),
                    advice:
                        "add MEMORY USAGE to its role, or restore as an administrator; --allow-eviction takes the risk"
                            .to_owned(),
                });
            }
            return Err(CliError::Refused {
                what: format!("the restored keys do not fit:\n    {}", excesses.join("\n    ")),
                advice:
                    "delete other keys, or raise that limit; where a policy evicts, --allow-eviction lets it make room"
                        .to_owned(),
            });
        }
        let count = self.deleted_for_room().len();
        if 0 < count {
            warnings.push(format!("warning: room is short, so {count} of the keys to be replaced are deleted first"));
        }
        Ok(warnings)
    }

    fn check_lines(&self) -> Result<String, CliError> {
        if self.selection.if_absent {
            for keys in self.keys_to_store() {
                let keys = keys.map_err(|error| self.interrupted(&error.into()))?;
                if let Some(large) = keys.iter().find(|it| may_be_divided(it, self.plan.made_at)) {
                    return Err(CliError::Refused {
                        what: format!(
                            "the key {} is so large that adding it whole takes an administrator",
                            escape_line(large.key())
                        ),
                        advice: "restore it without --if-absent, with its name as --prefix; then repeat the command"
                            .to_owned(),
                    });
                }
            }
        }
        let unchecked = if self.plan.budgets.is_empty() {
            "a check for room or "
        } else if self.plan.budgets.has_unknown_shares {
            "a check of each shard's part of a quota or "
        } else {
            ""
        };
        Ok(format!(
            "warning: the keys are imported, without {unchecked}a guard against late requests: that takes an administrator"
        ))
    }

    fn deleted_for_room(&self) -> &[Key] {
        if self.plan.budgets.is_tight() && self.plan.budgets.excesses().is_empty() { &self.plan.bulky } else { &[] }
    }

    fn keys_to_delete(&self) -> impl Iterator<Item = &Key> {
        self.plan.others.keys().filter(|_| !self.selection.if_absent)
    }

    /// Reads the backup again, and returns its keys a few at a time.
    fn keys_to_store(&self) -> impl Iterator<Item = io::Result<Vec<StoredKeyValue>>> {
        let is_kept = |it: &StoredKeyValue| self.selection.if_absent && self.plan.shared.contains(&it.to_key());
        let mut reading = None;
        let mut read_next = move || {
            let (mut bytes, mut reader) = match reading.take() {
                Some(reading) => reading,
                None => (self.input.read_from_start()?, BackupReader::new(true)),
            };
            let Some(mut next) = reader.read_keys(&mut bytes)? else { return reader.finish().map(|_| None) };
            reading = Some((bytes, reader));
            next.keys.retain(|it| self.selection.has(it, self.plan.made_at) && !is_kept(it));
            Ok(Some(next.keys))
        };
        std::iter::from_fn(move || read_next().transpose())
    }

    pub(super) async fn run(&self, requested: &RequestedRestore) -> Result<BackupOutput, CliError> {
        let stored = match &self.cluster {
            Some(cluster) => self.send_patches(cluster, requested).await,
            None => {
                requested.record_in_file(&self.plan.header);
                self.send_lines().await.inspect(|_| requested.remove_file())
            }
        };
        let stored = stored.map_err(|error| self.interrupted(&error))?;
        let deleted = self.keys_to_delete().count() as u64;
        Ok(BackupOutput::PartiallyRestored { taken_at_ms: self.plan.header.taken_at.0, stored, deleted })
    }

    async fn send_patches(
        &self,
        cluster: &TargetCluster,
        requested: &RequestedRestore,
    ) -> Result<u64, PartialRestoreError> {
        let record = |has_ended| requested.record(cluster, BatchSender::Ordinary, &self.plan.header, has_ended);
        record(false).await?;
        let number = self.selection.checkpoint();
        let mut loader =
            KeyLoader::under_checkpoint(cluster, BatchSender::Ordinary, number, self.selection.if_absent).await?;
        for key in self.keys_to_delete().chain(self.deleted_for_room()) {
            loader.delete(key).await?;
        }
        // A shard admits its share of a batch before another has made room.
        loader.flush().await?;
        let mut count = 0;
        for keys in self.keys_to_store() {
            for stored in keys? {
                count += u64::from(loader.store(&stored, LogTime(wall_ms())).await?);
            }
        }
        loader.flush().await?;
        if let Err(error) = record(true).await {
            say(&format!(
                "warning: the part is restored, but the cluster may count the restore as interrupted: {error}"
            ));
        }
        Ok(count)
    }

    /// No import is sent twice, since the first might still arrive.
    async fn send_lines(&self) -> Result<u64, PartialRestoreError> {
        // Unlike a path, a command can name any key.
        let delete = async |key: &Key| {
            self.client.clone().with_db(key.db().number()).command(&[b"DEL", key.as_bytes()]).await.map(drop)
        };
        stream::iter(self.keys_to_delete().chain(self.deleted_for_room()))
            .map(delete)
            .buffer_unordered(CONCURRENT_COMMANDS)
            .try_collect::<()>()
            .await?;
        let [low, high, ..] = random_number().to_le_bytes();
        let mut part = ImportPart { import_id: u16::from_le_bytes([low, high]), ..ImportPart::default() };
        let (mut count, client) = (0, self.client.clone().with_imported_expiry(self.keeps_deadlines()));
        for keys in self.keys_to_store() {
            let keys = keys?;
            let mut bodies = import_bodies(&keys, self.plan.made_at).peekable();
            while let Some(body) = bodies.next() {
                let is_continued = bodies.peek().is_some_and(|next| continues_key(next));
                part = ImportPart { continues: part.is_continued, is_continued, ..part };
                // Line 1 would be taken for a manifest.
                count += client.import_part(body, 2, self.selection.if_absent, part).await?.stored;
            }
            // An import skips a key that has expired.
            let now = LogTime(wall_ms());
            for expired in keys.iter().filter(|it| !it.exists_at(now) && !self.selection.if_absent) {
                delete(&expired.to_key()).await?;
            }
        }
        Ok(count)
    }

    fn interrupted(&self, error: &PartialRestoreError) -> CliError {
        let instant = format_instant(self.plan.header.taken_at.0);
        let advice = if self.cluster.is_some() {
            format!("fix the cause, then repeat the command; its instant is {instant}")
        } else {
            format!("fix the cause, then repeat the command in this directory; its instant is {instant}")
        };
        CliError::Failed {
            what: format!("the restore was interrupted: {error}"),
            state: "some of the selected keys may be deleted or restored, each whole; all others are unchanged"
                .to_owned(),
            advice,
            exit: if let PartialRestoreError::Load(error) = error { error.exit() } else { Exit::Unexpected },
        }
    }
}

async fn list_keys(client: &Client, selection: &KeySelection, only_lasting: bool) -> Result<Vec<Key>, ClientError> {
    let mut keys = Vec::new();
    let listing = Listing { prefix: selection.prefix.clone(), ..Listing::default() };
    for db in Database::all().filter(|it| selection.db.is_none_or(|db| db == it.number())) {
        let client = client.clone().with_db(db.number());
        let mut cursor = None;
        loop {
            let page = if only_lasting {
                client.list_lasting(&listing, cursor.as_deref()).await?
            } else {
                client.list(&listing, cursor.as_deref()).await?
            };
            for item in page.items {
                let name = item.key.map(String::into_bytes).or_else(|| from_key64(item.key64?.as_bytes()));
                keys.extend(name.filter(|it| !is_staging_key(it)).and_then(|name| Key::new(db, name.into()).ok()));
            }
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }
    }
    Ok(keys)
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

pub(super) async fn check_takes_writes(client: &Client) -> Result<(), CliError> {
    // A user who may not see the warnings is refused at the first write.
    if client.warnings().await.is_ok_and(|warnings| warnings.iter().any(|it| it.code == "following")) {
        return Err(CliError::Refused {
            what: "the cluster is a copy that follows another store, and takes no writes".to_owned(),
            advice: "restore into the cluster that it follows, which `steadfast cluster status` names".to_owned(),
        });
    }
    Ok(())
}
