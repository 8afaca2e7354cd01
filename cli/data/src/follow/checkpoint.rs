//! What a replicator keeps in the cluster that it fills: how far it has come, and who it is. It is stored as JSON.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

pub(super) const VERSION: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Checkpoint {
    pub(super) version: u32,
    /// A number that the following process has drawn.
    pub(super) holder: u64,
    /// Counts the checkpoints, so that no two are equal.
    pub(super) sequence: u64,
    /// The holder's wall clock. A replicator that runs writes a checkpoint several times a second.
    pub(super) written_at_ms: u64,
    /// The source, as the operator has named it.
    pub(super) source: String,
    /// Whether a cut-over or a promotion has taken the checkpoint, so that no replicator may go on.
    pub(super) is_ending: bool,
    /// The source's time up to which the cluster has all changes. `None`: it has no whole copy.
    pub(super) as_of_ms: Option<u64>,
    pub(super) position: Position,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Position {
    Redis(Vec<MasterPosition>),
    Standby(StandbyPosition),
}

/// How far one master of a Redis has been followed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MasterPosition {
    /// The master's slots in a Redis Cluster. Empty: it is the only master.
    pub(super) slots: Vec<RangeInclusive<u16>>,
    /// `None`: the master's keys have not all been copied.
    pub(super) stream: Option<StreamPosition>,
}

/// A place between two commands of a master's replication stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StreamPosition {
    pub(super) replication_id: String,
    pub(super) offset: u64,
    /// The selected database, which a resumed stream does not repeat.
    pub(super) database: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StandbyPosition {
    /// The id of the cluster that is followed.
    pub(super) cluster: String,
    /// The last mark that was applied whole. `None`: the keys are at no mark, and no staged file leads to one.
    pub(super) mark: Option<u64>,
    /// The highest revision of the source's shards at that mark.
    pub(super) revision: u64,
    pub(super) staged: Option<StagedFile>,
}

/// The file of the next mark, which the standby holds in the checkpoints after the main one while it is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StagedFile {
    pub(super) pieces: u16,
    /// How many of its calls have been applied.
    pub(super) applied_calls: u64,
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
        for position in [redis, standby] {
            let text = format!("{head},\"position\":{position}}}");
            assert_eq!(serde_json::to_string(&serde_json::from_str::<Checkpoint>(&text).unwrap()).unwrap(), text);
        }
    }
}
