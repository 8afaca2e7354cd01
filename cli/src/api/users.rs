//! Users, their tokens, and roles.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::schema::DURATION;

/// The body of `PUT /v1/roles/{name}`. A prefix may end with `*`; that alone is all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RoleRequest {
    /// Whether it allows everything. Not with any other field.
    pub admin: bool,
    /// Prefixes of keys that may be read.
    pub read: Vec<String>,
    /// Prefixes of keys that may be written and read.
    pub write: Vec<String>,
    /// Prefixes of keys whose changes may be followed.
    pub watch: Vec<String>,
    /// Prefixes of channels that may be published and subscribed to.
    pub channels: Vec<String>,
    /// By which commands, as in `+@string` or `-@scripting`. None: by all.
    pub commands: Vec<String>,
}

/// The body of `POST /v1/users/{name}`. What it leaves out stays as it is.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UserRequest {
    /// All its roles.
    pub roles: Option<Vec<String>>,
    /// Its password, in place of any other.
    pub password: Option<String>,
    /// Whether it may log in. A new user may.
    pub enabled: Option<bool>,
}

/// The body of `POST /v1/users/{name}/tokens/{token}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// How long it is valid, such as `90d`. None: until it is revoked.
    #[schemars(regex(pattern = DURATION))]
    pub ttl: Option<String>,
    /// How long the token that it replaces stays valid. None: the name must be new.
    #[schemars(regex(pattern = DURATION))]
    pub overlap: Option<String>,
}

/// A new token. No node can show it again.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewToken {
    /// The secret.
    pub token: String,
}

/// The answer to `GET /v1/users`, and to changes of users and roles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UsersView {
    /// Whether the node has a token. If not, who does not log in may do everything.
    pub login_required: bool,
    /// The users, by name.
    pub users: BTreeMap<String, UserView>,
    /// The roles, by name.
    pub roles: BTreeMap<String, GrantView>,
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserView {
    /// Whether it may log in.
    pub enabled: bool,
    /// Its roles.
    pub roles: Vec<String>,
    /// What `ACL SETUSER` has granted it besides.
    pub own: GrantView,
    /// Whether it has a password.
    pub has_password: bool,
    /// Its tokens.
    pub tokens: Vec<TokenView>,
}

/// A token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenView {
    /// Its name.
    pub name: String,
    /// How long it is still valid. 0: it has expired. None: until it is revoked.
    pub expires_in_ms: Option<u64>,
}

/// What a role allows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GrantView {
    /// Whether that is everything.
    pub admin: bool,
    /// Keys that may be read.
    pub read: Vec<String>,
    /// Keys that may be written and read.
    pub write: Vec<String>,
    /// Keys whose changes may be followed.
    pub watch: Vec<String>,
    /// Channels that may be published and subscribed to.
    pub channels: Vec<String>,
    /// By which commands. The last rule that names a command decides.
    pub commands: Vec<String>,
}

impl fmt::Display for GrantView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { admin: false, read, write, watch, channels, commands } = self else {
            return f.write_str("everything");
        };
        let lists = [
            ("write", write),
            ("read", read),
            ("watch", watch),
            ("channels", channels),
            ("commands", commands),
        ];
        let lists = lists.iter().filter(|(_, list)| !list.is_empty() && **list != ["+@all"]);
        let parts: Vec<_> =
            lists.map(|(name, list)| format!("{name} {}", list.join(" "))).collect();
        f.write_str(&if parts.is_empty() { "no keys".to_owned() } else { parts.join("; ") })
    }
}

impl fmt::Debug for UserRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("UserRequest");
        fields.field("roles", &self.roles).field("enabled", &self.enabled).finish_non_exhaustive()
    }
}

impl fmt::Debug for NewToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NewToken(secret)")
    }
}
