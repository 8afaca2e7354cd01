//! Makes a repeated restore mean the same instant, although "ten minutes ago" and "the latest" have moved on. The cluster
//! keeps what each restore is about, and writes that to its audit log. Where it cannot, as for a user who is no
//! administrator, a file in the current directory keeps it until the restore has ended.

use std::fs;
use std::path::PathBuf;

use steadfast_backup::checkpoint::RestoreIntent;
use steadfast_backup::format::BackupHeader;
use steadfast_cli::command::CliError;
use steadfast_state::keyspace::checkpoints::checkpoint_of_intent;

use crate::archive::name::{format_instant, short_id};
use crate::environment::{say, wall_ms};
use crate::load::cluster::{BatchSender, LoadError, TargetCluster, old_release_error};

/// After so long, the same words may as well be about another mistake.
const REPEAT_MS_MAX: u64 = 3_600_000;

/// What the operator has asked for.
#[derive(Clone, Debug)]
pub(super) struct RequestedRestore {
    /// The database and the prefix of a partial restore.
    pub(super) part: Option<(Option<u8>, Vec<u8>)>,
    /// As in [`RestoreIntent`].
    pub(super) ago_ms: Option<u64>,
    pub(super) at_ms: Option<u64>,
    /// The restore that this one repeats.
    pub(super) earlier: Option<RestoreIntent>,
}

/// Returns the error of a restore that has changed nothing yet.
pub(super) fn unasked(error: LoadError) -> CliError {
    if let LoadError::Cluster(error) = error {
        return error.into();
    }
    if let LoadError::OldRelease = error {
        return old_release_error();
    }
    CliError::Refused { what: error.to_string(), advice: "repeat the command".to_owned() }
}

impl RequestedRestore {
    fn checkpoint(&self) -> u16 {
        let selection = self.part.iter().flat_map(|(db, prefix)| [&[db.unwrap_or(u8::MAX)], &prefix[..]].concat());
        checkpoint_of_intent(&Vec::from_iter(selection))
    }

    fn file(&self) -> PathBuf {
        format!("restore-{:04x}.intent", self.checkpoint()).into()
    }

    /// Returns the earlier restore that this one repeats, if there is one.
    pub(super) async fn find_earlier(&self, cluster: &TargetCluster) -> Result<Option<RestoreIntent>, CliError> {
        if self.ago_ms.is_none() {
            return Ok(None);
        }
        let stored = if cluster.check_release_if_administrator().await.map_err(unasked)? {
            cluster.read_checkpoint(self.checkpoint()).await.map_err(unasked)?.stored.to_vec()
        } else {
            fs::read(self.file()).unwrap_or_default()
        };
        serde_json::from_slice(&stored).map_or(Ok(None), |earlier| self.if_repeat_of(earlier, wall_ms()))
    }

    fn if_repeat_of(&self, earlier: RestoreIntent, now_ms: u64) -> Result<Option<RestoreIntent>, CliError> {
        let Some(ago_ms) = self.ago_ms.filter(|_| (&earlier.part, earlier.ago_ms) == (&self.part, self.ago_ms)) else {
            return Ok(None);
        };
        let meant_ms = now_ms.saturating_sub(ago_ms);
        if earlier.has_ended {
            // Its success may not have been reported. Nobody wants the time between a mistake and its repair.
            return Ok(Some(earlier).filter(|it| Some(meant_ms) < it.first_ended_at_ms && 0 < ago_ms));
        }
        if self.part.is_none() || now_ms.saturating_sub(earlier.written_at_ms) <= REPEAT_MS_MAX {
            return Ok(Some(earlier));
        }
        if ago_ms == 0 {
            return Ok(None);
        }
        let [begun, theirs, ours] = [earlier.written_at_ms, earlier.taken_at_ms, meant_ms].map(format_instant);
        Err(CliError::Refused {
            what: format!(
                "a restore with the same --at was interrupted after {begun}, and this one means another instant"
            ),
            advice: format!("`--at {theirs}` finishes that one, and `--at {ours}` is what the words mean now"),
        })
    }

    pub(super) async fn record(
        &self,
        cluster: &TargetCluster,
        sender: BatchSender,
        backup: &BackupHeader,
        has_ended: bool,
    ) -> Result<(), LoadError> {
        cluster.overwrite(sender, self.checkpoint(), self.encoded_intent(backup, has_ended).into()).await
    }

    /// Like [`Self::record`], for a restore that begins. A date needs no record.
    pub(super) fn record_in_file(&self, backup: &BackupHeader) {
        if self.ago_ms.is_none() {
            self.remove_file();
        } else if let Err(error) = fs::write(self.file(), self.encoded_intent(backup, false)) {
            let instant = format_instant(backup.taken_at.0);
            say(&format!(
                "warning: {} cannot be written ({error}), so give a repeat `--at {instant}`",
                self.file().display()
            ));
        }
    }

    pub(super) fn remove_file(&self) {
        // There may be none. A repeat that finds a leftover says which instant it takes.
        fs::remove_file(self.file()).ok();
    }

    fn encoded_intent(&self, backup: &BackupHeader, has_ended: bool) -> Vec<u8> {
        let (earlier, now_ms) = (self.earlier.as_ref().filter(|it| it.cluster == short_id(backup.cluster)), wall_ms());
        let intent = RestoreIntent {
            part: self.part.clone(),
            cluster: short_id(backup.cluster),
            taken_at_ms: backup.taken_at.0,
            ago_ms: self.ago_ms,
            asked_at_ms: earlier.map(|it| it.asked_at_ms).or(self.at_ms).unwrap_or(backup.taken_at.0),
            written_at_ms: now_ms,
            has_ended,
            first_ended_at_ms: earlier.and_then(|it| it.first_ended_at_ms).or(has_ended.then_some(now_ms)),
        };
        serde_json::to_vec(&intent).expect("numbers become JSON")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_words_mean_the_same_instant_until_they_may_be_about_another_mistake() {
        let part = Some((Some(3), Vec::new()));
        let pins = |ago_ms, has_ended: bool, minutes_later: u64| {
            let earlier = RestoreIntent {
                part: part.clone(),
                cluster: 1,
                taken_at_ms: 5,
                ago_ms: Some(600_000),
                asked_at_ms: 6,
                written_at_ms: 1_000_000,
                first_ended_at_ms: has_ended.then_some(1_000_000),
                has_ended,
            };
            let requested = RequestedRestore { part: part.clone(), ago_ms, at_ms: None, earlier: None };
            requested.if_repeat_of(earlier, 1_000_000 + 60_000 * minutes_later).map(|it| it.is_some()).ok()
        };
        assert_eq!([1, 60, 61].map(|minutes| pins(Some(600_000), false, minutes)), [Some(true), Some(true), None]);
        assert_eq!([9, 11].map(|minutes| pins(Some(600_000), true, minutes)), [Some(true), Some(false)]);
        assert_eq!([None, Some(0), Some(7)].map(|ago_ms| pins(ago_ms, false, 1)), [Some(false); 3]);
    }
}
