//! What replicators and restores keep in the cluster that they fill: how far they have come, and who they are. All but
//! a restore's position are stored as JSON.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use steadfast_codec::types::{Key, Slot};
use steadfast_state::entry::meta::FollowProgress;
use steadfast_state::entry::session::routing_key;
use steadfast_state::keyspace::checkpoints::MAIN_CHECKPOINT;
use steadfast_state::machine::ShardStateMachine;
use steadfast_sys::mutant::Mutant;

pub const VERSION: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Checkpoint {
    pub version: u32,
    /// A number that the following process has drawn.
    pub holder: u64,
    /// Counts the checkpoints, so that no two are equal.
    pub sequence: u64,
    /// The holder's wall clock. A replicator that runs writes a checkpoint several times a second.
    pub written_at_ms: u64,
    /// The source, as the operator has named it.
    pub source: String,
    /// Whether a cut-over or a promotion has taken the checkpoint, so that no replicator may go on.
    pub is_ending: bool,
    /// The source's time up to which the cluster has all changes. `None`: it has no whole copy.
    pub as_of_ms: Option<u64>,
    pub position: Position,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Position {
    Redis(Vec<MasterPosition>),
    Standby(StandbyPosition),
}

/// How far one master of a Redis has been followed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MasterPosition {
    /// The master's slots in a Redis Cluster. Empty: it is the only master.
    pub slots: Vec<RangeInclusive<u16>>,
    /// `None`: the master's keys have not all been copied.
    pub stream: Option<StreamPosition>,
}

/// A place between two commands of a master's replication stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StreamPosition {
    pub replication_id: String,
    pub offset: u64,
    /// The selected database, which a resumed stream does not repeat.
    pub database: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StandbyPosition {
    /// The id of the cluster that is followed.
    pub cluster: String,
    /// The last mark that was applied whole. `None`: the keys are at no mark, and no staged file leads to one.
    pub mark: Option<u64>,
    /// The highest revision of the source's shards at that mark.
    pub revision: u64,
    pub staged: Option<StagedFile>,
}

/// The file of the next mark, which the standby holds in the checkpoints after the main one while it is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StagedFile {
    pub pieces: u16,
    /// How many of its calls have been applied.
    pub applied_calls: u64,
    /// Whether one of them clears slots, and has been applied only up to the last key. Release 0.4 would skip the rest,
    /// and refuses this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_clearing: bool,
}

/// What a replicator tells a promotion or a switch. Earlier releases would refuse these fields in the checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicatorNote {
    /// The holder of the checkpoint who has written this.
    pub holder: u64,
    /// The time between two marks of the stream to a standby.
    pub mark_interval_ms: Option<u64>,
    /// Whether nothing listens at the port of the followed Redis, and all that came from there has been applied.
    pub is_source_gone: bool,
    /// Whether a standby's last mark was a slow copy of whole shards. The source may have dropped that mark meanwhile.
    #[serde(default)]
    pub is_slow_copy: bool,
}

/// What a restore has in its checkpoint: a number that it has drawn, the count of its batches, and its staging key.
pub type RestorePosition = (u64, u64, Option<Key>);

/// What a restore is about, so that its repeat restores the same instant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreIntent {
    /// The database and the prefix of a partial restore.
    pub part: Option<(Option<u8>, Vec<u8>)>,
    /// The first 8 digits of the id of the cluster that was backed up.
    pub cluster: u32,
    pub taken_at_ms: u64,
    /// How long ago the instant was said to be, which is 0 for the latest. `None`: it was named by its date or its file.
    pub ago_ms: Option<u64>,
    /// What that meant at the first try.
    pub asked_at_ms: u64,
    pub written_at_ms: u64,
    pub has_ended: bool,
    /// When the restore first ended, which its repeats do not change.
    pub first_ended_at_ms: Option<u64>,
}

impl Checkpoint {
    /// Returns the checkpoint of a standby of `cluster` that has none of its marks.
    pub fn of_standby(cluster: &str, as_of_ms: Option<u64>) -> Self {
        Self {
            version: VERSION,
            holder: 0,
            sequence: 0,
            written_at_ms: 0,
            source: format!("cluster {cluster}"),
            is_ending: false,
            as_of_ms,
            position: Position::Standby(StandbyPosition { cluster: cluster.to_owned(), ..StandbyPosition::default() }),
        }
    }

    pub fn is_standby_of(&self, cluster: &str) -> bool {
        matches!(&self.position, Position::Standby(position) if position.cluster == cluster)
    }

    pub fn encode(&self) -> bytes::Bytes {
        serde_json::to_vec(self).expect("strings and numbers become JSON").into()
    }

    /// Reads what a cluster has stored, which is empty if it has no checkpoint.
    pub fn decode(stored: &[u8]) -> Result<Option<Self>, String> {
        if stored.is_empty() {
            return Ok(None);
        }
        let checkpoint: Self = serde_json::from_slice(stored).map_err(|error| error.to_string())?;
        if checkpoint.version != VERSION {
            return Err(format!("its checkpoint has version {}", checkpoint.version));
        }
        Ok(Some(checkpoint))
    }
}

/// Whether a following cluster with this checkpoint has the keys that its source had at some instant.
pub fn is_whole_copy(stored: &[u8]) -> bool {
    let Ok(Some(checkpoint)) = Checkpoint::decode(stored) else { return false };
    let staged = if let Position::Standby(position) = checkpoint.position { position.staged } else { None };
    let is_between_marks = staged.is_some_and(|it| 0 < it.applied_calls) && !Mutant::BackupOfHalfAMark.is_enabled();
    checkpoint.as_of_ms.is_some() && !is_between_marks
}

/// Whether the state of a shard shows that a restore or a replicator has filled its cluster only in part.
pub fn shows_partial_copy(state: &ShardStateMachine) -> bool {
    let has_checkpoint = state.restore_cordon().is_following() && state.owns_slot(Slot::for_key(routing_key()));
    let is_whole = || state.keyspace().checkpoint(MAIN_CHECKPOINT).is_some_and(|it| is_whole_copy(it.bytes()));
    state.restore_cordon().is_restoring() || has_checkpoint && !is_whole()
}

/// Makes the replicator of a recovered cluster copy anew: the shards end at different moments, so no position vouches for
/// them. The copy counts as whole only if the cluster `has_all_shards`.
pub fn reset_checkpoint(state: &mut ShardStateMachine, followed: Option<&FollowProgress>, has_all_shards: bool) {
    if !state.restore_cordon().is_following() || !state.owns_slot(Slot::for_key(routing_key())) {
        return;
    }
    let stored = state.keyspace().checkpoint(MAIN_CHECKPOINT).map(|it| it.bytes().to_vec()).unwrap_or_default();
    // Without any checkpoint, the cluster would seem to hold the keys of its own clients.
    let rebuilt = followed.map(|it| match it.source.strip_prefix("cluster ") {
        Some(cluster) => Checkpoint::of_standby(cluster, None),
        None => Checkpoint {
            source: it.source.clone(),
            position: Position::Redis(Vec::new()),
            ..Checkpoint::of_standby("", None)
        },
    });
    let Some(mut checkpoint) = Checkpoint::decode(&stored).ok().flatten().or(rebuilt) else { return };
    checkpoint.as_of_ms = checkpoint.as_of_ms.filter(|_| has_all_shards && is_whole_copy(&stored));
    match &mut checkpoint.position {
        Position::Standby(position) => (position.mark, position.staged) = (None, None),
        Position::Redis(masters) => {
            masters.iter_mut().flat_map(|it| &mut it.stream).for_each(|it| it.replication_id.clear())
        }
    }
    state.replace_checkpoint(MAIN_CHECKPOINT, &checkpoint.encode());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_of_this_version_stay_readable() {
        let head =
            r#"{"version":1,"holder":7,"sequence":9,"written_at_ms":5,"source":"a","is_ending":false,"as_of_ms":4"#;
        let redis =
            r#"{"redis":[{"slots":[{"start":0,"end":9}],"stream":{"replication_id":"f","offset":3,"database":2}}]}"#;
        let standby = r#"{"standby":{"cluster":"c","mark":1,"revision":2,"staged":{"pieces":3,"applied_calls":4}}}"#;
        let clearing = standby.replace(":4}", r#":4,"is_clearing":true}"#);
        for position in [redis, standby, &clearing] {
            let text = format!("{head},\"position\":{position}}}");
            assert_eq!(serde_json::to_string(&serde_json::from_str::<Checkpoint>(&text).unwrap()).unwrap(), text);
        }
    }
}
