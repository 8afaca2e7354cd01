//! Backups and restores. `steadfast backup` and `steadfast restore` use these routes.

use std::num::NonZeroU64;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::routing::Routing;

/// Streams a backup.
pub const BACKUP_PATH: &str = "/v1/backup";
/// Records that a backup was stored.
pub const STORED_PATH: &str = "/v1/backup/stored";
/// Checks whether a restore could start, and changes nothing.
pub const CHECK_RESTORE_PATH: &str = "/v1/restore/check";
/// Returns how much room some keys would make.
pub const KEY_SIZES_PATH: &str = "/v1/restore/sizes";
/// Starts a restore.
pub const START_RESTORE_PATH: &str = "/v1/restore/start";
/// Abandons a restore.
pub const ABANDON_RESTORE_PATH: &str = "/v1/restore/abandon";
/// Ends a restore, once its keys are imported.
pub const FINISH_RESTORE_PATH: &str = "/v1/restore/finish";

/// Streams the next file of a change stream.
pub const CHANGES_PATH: &str = "/v1/backup/changes";
/// Takes the steps of a replicator.
pub const FOLLOW_PATH: &str = "/v1/follow";

/// Asks for the next file of a change stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NextMarkRequest {
    /// The mark of the last file that was stored.
    pub previous: Option<u64>,
    /// Whether the file is to be a whole backup even so.
    pub is_whole: bool,
}

/// A backup that was checked and stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StoredBackup {
    /// Its instant, in Unix milliseconds.
    pub taken_at_ms: u64,
}

/// What a cluster must know of a backup to check it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckRestoreRequest {
    /// The file's last checksum.
    pub backup: u64,
    /// The lowest settings that admit all its keys.
    pub needs: RestoreNeeds,
}

/// A cluster whose settings admit all keys of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct RestoreTarget {
    /// Why a restore cannot start now, such as that the cluster is not empty.
    pub obstacle: Option<String>,
    /// Where the keys would go.
    pub routing: Routing,
    /// The id and `memory_max` of each node that has one.
    pub memory_limits: Vec<(u32, u64)>,
}

/// Keys that a restore would replace or delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeySizesRequest {
    /// Their database.
    pub db: u8,
    /// The base64url of each key, of at most 1,000.
    pub keys64: Vec<String>,
}

/// How much room some keys would make.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct KeySizes {
    /// What each key counts against `memory_max` and quotas, or 0 if it is missing.
    pub bytes: Vec<u64>,
}

/// Asks for the right to write a backup into a cluster, which no earlier attempt has from then on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartRestoreRequest {
    /// The file's last checksum.
    pub backup: u64,
    /// The highest revision of its shards.
    pub revision: u64,
    /// A random number that stands for the restoring process.
    pub holder: NonZeroU64,
    /// Whether to refuse unless the last attempt was this holder's.
    pub is_renewal: bool,
}

/// A restore that has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct StartedRestore {
    /// What its imports and its last step must name.
    pub attempt: u64,
}

/// The cluster has no unfinished restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct AbandonedRestore {
    /// Whether it had one.
    pub abandoned: bool,
}

/// The lowest values of three settings that admit all keys of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreNeeds {
    /// Its longest key.
    pub key_bytes_max: usize,
    /// Its longest string or item. It may be 0 if every node admits them.
    pub value_bytes_max: usize,
    /// The largest request that one item takes. It may be 0 if every node admits them.
    pub request_bytes_max: usize,
}

/// The rest of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FinishRestoreRequest {
    /// The file's last checksum.
    pub backup: u64,
    /// Its users, libraries, namespaces and eviction policy, encoded as in log entries, in base64url.
    pub settings64: String,
    /// The attempt that has imported its keys.
    pub attempt: u64,
}
