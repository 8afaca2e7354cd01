//! What a partial restore would do, from the keys of its backup and those of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};

use steadfast_backup::format::BackupHeader;
use steadfast_backup::reader::BackupReader;
use steadfast_cli::output::backup::BackupOutput;
use steadfast_cli::output::escape::escape_line;
use steadfast_client::api::backup::RestoreNeeds;
use steadfast_client::api::units::format_utc;
use steadfast_codec::types::{Database, Key, LogTime, ReleaseVersion};
use steadfast_state::commands::following::patch::may_take_several_patches;
use steadfast_state::keyspace::charge::Charge;
use steadfast_state::keyspace::checkpoints::checkpoint_of_selection;
use steadfast_state::machine::StoredKeyValue;

use super::budgets::Budgets;
use crate::restore::needs::raise_needs;

const NAMES_SHOWN: usize = 5;

/// The keys that a partial restore is about.
#[derive(Clone, Debug)]
pub(in crate::restore) struct KeySelection {
    pub(in crate::restore) db: Option<u8>,
    pub(in crate::restore) prefix: Vec<u8>,
    /// Whether the keys that the cluster has stay as they are.
    pub(in crate::restore) if_absent: bool,
    /// The cluster's ephemeral keys. They are left alone: their sessions live, and would not be told.
    pub(in crate::restore) ephemeral: BTreeSet<Key>,
}

#[derive(Debug, Default)]
pub(super) struct PartialRestorePlan {
    pub(super) header: BackupHeader,
    /// The backup's keys that have expired by then count as missing from it.
    pub(super) made_at: LogTime,
    added: NamedCount,
    /// The keys that both the backup and the cluster have.
    pub(super) shared: BTreeSet<Key>,
    /// Those among them that shrink or are staged. If room is short, they are deleted first.
    pub(super) bulky: Vec<Key>,
    /// The keys that only the cluster has, with their bytes.
    pub(super) others: BTreeMap<Key, u64>,
    pub(super) needs: RestoreNeeds,
    pub(super) budgets: Budgets,
}

#[derive(Debug, Default)]
struct NamedCount {
    count: usize,
    first: Vec<Key>,
}

impl KeySelection {
    pub(super) fn checkpoint(&self) -> u16 {
        checkpoint_of_selection(&[&[self.db.unwrap_or(u8::MAX)], &self.prefix[..]].concat())
    }

    pub(super) fn has(&self, stored: &StoredKeyValue, now: LogTime) -> bool {
        self.db.is_none_or(|db| db == stored.db().number())
            && stored.key().starts_with(&self.prefix)
            && stored.exists_at(now)
            && (self.ephemeral.is_empty() || !self.ephemeral.contains(&stored.to_key()))
    }
}

impl PartialRestorePlan {
    /// Checks the whole backup, and compares its selected keys with those that are `present` in the cluster.
    pub(super) fn new(
        selection: &KeySelection,
        mut backup: impl Read,
        present: BTreeMap<Key, u64>,
        budgets: Budgets,
        now: LogTime,
    ) -> io::Result<Self> {
        let mut reader = BackupReader::new(true);
        let mut plan = Self { made_at: now, others: present, budgets, ..Self::default() };
        while let Some(next) = reader.read_keys(&mut backup)? {
            for stored in next.keys.iter().filter(|it| selection.has(it, now)) {
                let bytes = Charge::of(stored).under(plan.budgets.release.unwrap_or(ReleaseVersion::PREVIOUS));
                plan.add(stored, bytes, selection.if_absent)?;
            }
        }
        if !selection.if_absent {
            plan.others.iter().for_each(|(key, bytes)| plan.budgets.count_deleted(key, *bytes));
        }
        Ok(Self { header: reader.finish()?.summary.header, ..plan })
    }

    fn add(&mut self, stored: &StoredKeyValue, new_bytes: u64, if_absent: bool) -> io::Result<()> {
        let key = stored.to_key();
        let old_bytes = self.others.remove(&key);
        let is_staged = may_take_several_patches(stored);
        if let Some(old_bytes) = old_bytes {
            self.shared.insert(key.clone());
            if if_absent {
                return Ok(());
            }
            self.bulky.extend((is_staged || new_bytes < old_bytes).then(|| key.clone()));
        } else {
            self.added.count += 1;
            self.added.first.extend((self.added.count <= NAMES_SHOWN).then(|| key.clone()));
        }
        self.budgets.count_stored(stored, old_bytes.unwrap_or(0), new_bytes, is_staged);
        raise_needs(&mut self.needs, stored)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.added.count + self.shared.len() + self.others.len() == 0
    }

    pub(super) fn to_output(&self, selection: &KeySelection) -> BackupOutput {
        let (replaced, deleted) = if selection.if_absent { (0, 0) } else { (self.shared.len(), self.others.len()) };
        BackupOutput::PartChecked { taken_at_ms: self.header.taken_at.0, added: self.added.count, replaced, deleted }
    }

    pub(super) fn describe(&self, selection: &KeySelection) -> String {
        let shown = |key: &Key| {
            let name = escape_line(key.as_bytes());
            if selection.db.is_none() && key.db() != Database::ZERO {
                format!("{name} (db {})", key.db())
            } else {
                name
            }
        };
        let line = |verb: &str, count: usize, keys: &mut dyn Iterator<Item = &Key>| {
            let names = Vec::from_iter(keys.take(NAMES_SHOWN).map(shown));
            let more = if NAMES_SHOWN < count { ", ..." } else { "" };
            format!("\n  {verb:<8} {count:>9}  {}{more}", names.join(", ")).trim_end().to_owned()
        };
        let (shared, others) = if selection.if_absent { ("keep", "leave") } else { ("replace", "delete") };
        format!(
            "restoring this part as of {} UTC would{}{}{}",
            format_utc(self.header.taken_at.0),
            line("add", self.added.count, &mut self.added.first.iter()),
            line(shared, self.shared.len(), &mut self.shared.iter()),
            line(others, self.others.len(), &mut self.others.keys()),
        )
    }
}
