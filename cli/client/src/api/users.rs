//! Users, their tokens, and roles.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::schema::DURATION;

/// The body of `PUT /v1/roles/{name}`. A prefix may end with `*`; `*` alone matches all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RoleRequest {
    /// Whether it allows everything. Excludes all other fields.
    pub admin: bool,
    /// Prefixes of keys that may be read.
    pub read: Vec<String>,
    /// Prefixes of keys that may be written and read.
    pub write: Vec<String>,
    /// Prefixes of keys that may be watched.
    pub watch: Vec<String>,
    /// Prefixes of channels that may be published and subscribed to.
    pub channels: Vec<String>,
    /// Command rules, such as `+@string` or `-@scripting`. Default: all commands.
    pub commands: Vec<String>,
}

/// The body of `POST /v1/users/{name}`. Omitted fields are unchanged.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UserRequest {
    /// All its roles.
    pub roles: Option<Vec<String>>,
    /// The new password, replacing any others.
    pub password: Option<String>,
    /// Whether the user may log in. True for a new user.
    pub enabled: Option<bool>,
}

/// The body of `PUT /v1/users/{name}/acl`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AclRulesRequest {
    /// The words after the user's name in a line of Redis's `ACL LIST`.
    pub rules: Vec<String>,
}

/// The body of `POST /v1/users/{name}/tokens/{token}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// Its lifetime, such as `90d`. Default: until revoked.
    #[schemars(regex(pattern = DURATION))]
    pub ttl: Option<String>,
    /// How long the replaced token stays valid. If absent, the name must be new.
    #[schemars(regex(pattern = DURATION))]
    pub overlap: Option<String>,
}

/// A new token. It cannot be retrieved again.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct NewToken {
    /// The secret.
    pub token: String,
}

/// The response to `GET /v1/users`, and to changes of users and roles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct UsersView {
    /// Whether the node has a token. If not, unauthenticated clients have full access.
    pub login_required: bool,
    /// The users, by name.
    pub users: BTreeMap<String, UserView>,
    /// The roles, by name.
    pub roles: BTreeMap<String, GrantView>,
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct UserView {
    /// Whether it may log in.
    pub enabled: bool,
    /// Its roles.
    pub roles: Vec<String>,
    /// Additional grants from `ACL SETUSER`.
    pub own: GrantView,
    /// Whether it has a password.
    pub has_password: bool,
    /// Its tokens.
    pub tokens: Vec<TokenView>,
}

/// A token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct TokenView {
    /// Its name.
    pub name: String,
    /// Its remaining lifetime. 0 if expired; null if valid until revoked.
    pub expires_in_ms: Option<u64>,
}

/// What a role allows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct GrantView {
    /// Whether it allows everything.
    pub admin: bool,
    /// Keys that may be read.
    pub read: Vec<String>,
    /// Keys that may be written and read.
    pub write: Vec<String>,
    /// Keys that may be watched.
    pub watch: Vec<String>,
    /// Channels that may be published and subscribed to.
    pub channels: Vec<String>,
    /// Command rules. The last matching rule wins.
    pub commands: Vec<String>,
}

impl fmt::Display for GrantView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { admin: false, read, write, watch, channels, commands } = self else {
            return f.write_str("everything");
        };
        let lists =
            [("write", write), ("read", read), ("watch", watch), ("channels", channels), ("commands", commands)];
        let lists = lists.iter().filter(|(_, list)| !list.is_empty() && **list != ["+@all"]);
        let parts: Vec<_> = lists.map(|(name, list)| format!("{name} {}", list.join(" "))).collect();
        f.write_str(&if parts.is_empty() { "no keys".to_owned() } else { parts.join("; ") })
    }
}

impl fmt::Debug for UserRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("UserRequest");
        fields.field("roles", &self.roles).field("enabled", &self.enabled).finish_non_exhaustive()
    }
}

impl fmt::Debug for AclRulesRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AclRulesRequest(secret)")
    }
}

impl fmt::Debug for NewToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NewToken(secret)")
    }
}

/// The response to `GET /v1/whoami`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Identity {
    /// Who has logged in. Null where no login is required.
    pub user: Option<String>,
    /// Whether they may do everything.
    pub admin: bool,
    /// Whether the node runs under `steadfast dev`, and so has the routes of `/v1/dev`.
    pub dev: bool,
}
