//! What `steadfast follow` asks a cluster before a move from Redis.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Compares a Redis with the cluster, and changes nothing.
pub const CHECK_PATH: &str = "/v1/move/check";

/// What the clients of a Redis rely on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckMoveRequest {
    /// Its enabled users that have passwords.
    pub logins: Vec<RedisLogin>,
    /// The commands that it has run, as `INFO commandstats` names them.
    pub commands: Vec<String>,
}

/// A user of a Redis.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RedisLogin {
    /// Its name.
    pub user: String,
    /// The SHA-256 of each of its passwords, in hexadecimal, as in `ACL LIST`.
    pub hashes: Vec<String>,
    /// One of those passwords, if it is known.
    pub password: Option<String>,
}

/// Whether a cluster takes the passwords of a Redis user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum LoginVerdict {
    /// It takes all.
    Accepted,
    /// It lacks the user, or one of the passwords.
    Refused,
    /// The user has a password, which a hash cannot be compared with.
    Unknown,
}

/// A cluster, as the clients of a Redis would find it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct MoveTarget {
    /// The verdict on each login, in the order of the request.
    pub logins: Vec<LoginVerdict>,
    /// Whether a client must log in.
    pub login_required: bool,
    /// The commands of the request that the cluster lacks.
    pub missing_commands: Vec<String>,
    /// The value of `notify-keyspace-events`.
    pub notify_keyspace_events: String,
    /// The eviction policy.
    pub eviction_policy: String,
    /// How many bytes of keys fit, if they spread evenly. Null if unlimited.
    pub capacity_bytes: Option<u64>,
    /// The settings of the node that has answered, by name. Empty text means unset.
    pub settings: std::collections::BTreeMap<String, String>,
}

impl fmt::Debug for RedisLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisLogin").field("user", &self.user).finish_non_exhaustive()
    }
}
