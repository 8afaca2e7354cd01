//! Backups and restores. `steadfast backup` and `steadfast restore` use these routes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Streams a backup.
pub const BACKUP_PATH: &str = "/v1/backup";
/// Records that one was stored.
pub const STORED_PATH: &str = "/v1/backup/stored";
/// Begins a restore.
pub const BEGIN_RESTORE_PATH: &str = "/v1/restore/begin";
/// Ends one, once its keys are imported.
pub const FINISH_RESTORE_PATH: &str = "/v1/restore/finish";

/// A backup that was checked and stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StoredBackup {
    /// Its instant, in Unix milliseconds.
    pub taken_at_ms: u64,
}

/// What a cluster must know of a backup before its keys come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BeginRestoreRequest {
    /// The file's last checksum.
    pub backup: u64,
    /// The memory that its keys take.
    pub bytes: u64,
    /// The highest revision of its shards.
    pub revision: u64,
    /// The lowest settings that admit all its keys.
    #[serde(default)]
    pub needs: RestoreNeeds,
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
}
