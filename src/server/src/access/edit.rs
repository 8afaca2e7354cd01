//! Changes to users and roles: read the latest version, edit a copy, and compare-and-swap it in.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_raft::node::api::RequestError;
use steadfast_service::Node;
use steadfast_state::entry::access::{RolePermissions, SecretHash, UserDirectory, UserRecord, UserToken};
use steadfast_state::permissions::{AclCategory, CommandPermission, RequiredAccess};
use tokio::time::Instant;

use super::{Authenticator, DEFAULT_USER, secret};

/// A change to users or roles. Not `Debug`, because it contains passwords.
pub(crate) enum AclChange<'a> {
    /// Creates or replaces a role.
    SetRole(&'a str, RolePermissions),
    DeleteRole(&'a str),
    /// Changes a user, creating it without any rights if it is new.
    SetUser {
        name: &'a str,
        starts_enabled: bool,
        edits: Vec<AclUserEdit>,
    },
    DeleteUser(&'a str),
    /// Adds a token. With an overlap it may replace one of the same name, which stays valid for at
    /// most that long.
    AddToken {
        user: &'a str,
        token: UserToken,
        overlap_ms: Option<u64>,
    },
    RevokeToken {
        user: &'a str,
        token: &'a str,
    },
}

pub(crate) enum AclUserEdit {
    Enable(bool),
    Roles(BTreeSet<String>),
    AddPassword(Bytes),
    RemovePassword(Bytes),
    /// Adds the password with this SHA-256.
    AddDigest(SecretHash),
    RemoveDigest(SecretHash),
    ClearPasswords,
    /// Takes everything away: secrets, roles and rights.
    Reset,
    /// `Reset`, unless the user has roles, tokens or all rights: it is then somebody else than Redis's user of that name.
    ResetForImport,
    /// Changes what the user is granted besides its roles.
    EditGrant(Box<dyn Fn(&mut RolePermissions) + Send + Sync>),
}

/// Why a change failed or has an unknown outcome.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AclChangeError {
    #[error("{0}")]
    Invalid(String),
    #[error("there is no {0} {1:?}")]
    NotFound(&'static str, String),
    #[error("{0}")]
    InUse(String),
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl Authenticator {
    /// Applies a change cluster-wide and returns the result.
    pub(crate) async fn change_acl(
        &self,
        node: &Node,
        edit: &AclChange<'_>,
        deadline: Instant,
    ) -> Result<UserDirectory, AclChangeError> {
        loop {
            let before = node.settings().users_linearizable(deadline).await?;
            // Check against the latest users: the node that authenticated the caller may be behind.
            let permission = CommandPermission::new("ACL", AclCategory::Admin, RequiredAccess::Admin);
            node.authorize(|rights| rights.check_access(&permission, [])).map_err(RequestError::from)?;
            let mut users = UserDirectory::clone(&before);
            self.apply_change(edit, &mut users, node.wall_ms()).await?;
            validate_users(&users)?;
            if users == *before || node.settings().compare_and_set_users(users.clone(), deadline).await? {
                return Ok(users);
            }
        }
    }

    async fn apply_change(
        &self,
        edit: &AclChange<'_>,
        users: &mut UserDirectory,
        now_ms: u64,
    ) -> Result<(), AclChangeError> {
        let missing = |kind, name: &str| AclChangeError::NotFound(kind, name.to_owned());
        match *edit {
            AclChange::SetRole(name, ref grant) => {
                users.roles.insert(validate_name(name)?, Arc::new(grant.clone()));
            }
            AclChange::DeleteRole(name) => {
                if let Some((user, _)) = users.users.iter().find(|(_, it)| it.roles.contains(name)) {
                    let why = format!("the user {user} still has the role {name}: unassign it first");
                    return Err(AclChangeError::InUse(why));
                }
                users.roles.remove(name).ok_or_else(|| missing("role", name))?;
            }
            AclChange::DeleteUser(DEFAULT_USER) if !users.users.contains_key(DEFAULT_USER) => {
                let why = "the user `default` cannot be deleted: its password is the nodes' --token-file";
                return Err(AclChangeError::Invalid(why.to_owned()));
            }
            AclChange::SetUser { name, starts_enabled, ref edits } => {
                // A mistyped name must not look like a successful lockout.
                if starts_enabled
                    && matches!(edits[..], [AclUserEdit::Enable(false)])
                    && !users.users.contains_key(name)
                {
                    return Err(missing("user", name));
                }
                let id = Some(u64::from_be_bytes(secret::random_bytes()));
                let salt = secret::random_bytes();
                let new = UserRecord { id, is_enabled: starts_enabled, salt, ..UserRecord::default() };
                let user = users.users.entry(validate_name(name)?).or_insert(new);
                for edit in edits {
                    self.apply_to_user(edit, user).await?;
                }
            }
            AclChange::DeleteUser(name) => {
                users.users.remove(name).ok_or_else(|| missing("user", name))?;
            }
            AclChange::AddToken { user, ref token, overlap_ms } => {
                let user = users.users.get_mut(user).ok_or_else(|| missing("user", user))?;
                add_or_rotate_token(user, token, overlap_ms, now_ms)?;
            }
            AclChange::RevokeToken { user, token } => {
                let user = users.users.get_mut(user).ok_or_else(|| missing("user", user))?;
                if user.tokens.extract_if(.., |old| old.name == token).count() == 0 {
                    return Err(missing("token", token));
                }
            }
        }
        Ok(())
    }

    async fn apply_to_user(&self, edit: &AclUserEdit, user: &mut UserRecord) -> Result<(), AclChangeError> {
        match edit {
            AclUserEdit::Enable(is_enabled) => user.is_enabled = *is_enabled,
            AclUserEdit::Roles(roles) => user.roles.clone_from(roles),
            AclUserEdit::AddPassword(password) => {
                let max = limits::TOKEN_BYTES_MAX;
                if !(1..=max).contains(&password.len()) {
                    return Err(AclChangeError::Invalid(format!("a password has 1 to {max} bytes")));
                }
                user.passwords.insert(self.passwords.hash(user.salt, password).await);
            }
            AclUserEdit::RemovePassword(password) => {
                let of_digest = self.passwords.hash_digest(user.salt, secret::hash_token(password)).await;
                let forms = [self.passwords.hash(user.salt, password).await, of_digest];
                if user.passwords.extract_if(.., |it| forms.contains(it)).count() == 0 {
                    return Err(AclChangeError::Invalid("the user has no such password".to_owned()));
                }
            }
            AclUserEdit::AddDigest(digest) => {
                user.passwords.insert(self.passwords.hash_digest(user.salt, *digest).await);
            }
            AclUserEdit::RemoveDigest(digest) => {
                if !user.passwords.remove(&self.passwords.hash_digest(user.salt, *digest).await) {
                    let why = "the user has no password that was given by this hash; remove it as <password";
                    return Err(AclChangeError::Invalid(why.to_owned()));
                }
            }
            AclUserEdit::ResetForImport
                if !user.roles.is_empty() || !user.tokens.is_empty() || user.direct_grant.is_admin =>
            {
                let why = "the cluster has a user of this name with roles, tokens or all rights; delete it first";
                return Err(AclChangeError::InUse(why.to_owned()));
            }
            AclUserEdit::ClearPasswords => user.passwords.clear(),
            AclUserEdit::Reset | AclUserEdit::ResetForImport => {
                *user = UserRecord { id: user.id, salt: user.salt, ..UserRecord::default() }
            }
            AclUserEdit::EditGrant(change) => change(Arc::make_mut(&mut user.direct_grant)),
        }
        Ok(())
    }
}

fn add_or_rotate_token(
    user: &mut UserRecord,
    token: &UserToken,
    overlap_ms: Option<u64>,
    now_ms: u64,
) -> Result<(), AclChangeError> {
    let name = validate_name(&token.name)?;
    user.tokens.retain(|old| old.is_valid(now_ms));
    let was_unlimited = user.tokens.iter().any(|old| old.name == name && old.expires_at_ms.is_none());
    for old in user.tokens.iter_mut().filter(|old| old.name == name) {
        let taken = || format!("the token {name} already exists: to rotate it, set an overlap");
        let end_ms = now_ms + overlap_ms.ok_or_else(|| AclChangeError::InUse(taken()))?;
        if !was_unlimited && token.expires_at_ms.is_none() {
            return Err(AclChangeError::Invalid(format!(
                "the token {name} expires, so its replacement needs a ttl too"
            )));
        }
        old.expires_at_ms = Some(old.expires_at_ms.map_or(end_ms, |ms| ms.min(end_ms)));
    }
    user.tokens.push(token.clone());
    Ok(())
}

/// Rejects exceeded limits and unknown roles.
fn validate_users(users: &UserDirectory) -> Result<(), AclChangeError> {
    let within = |count: usize, max: usize, what: &str| match count <= max {
        true => Ok(()),
        false => Err(AclChangeError::Invalid(format!("{count} {what} are too many: {max} at most"))),
    };
    for user in users.users.values() {
        within(user.roles.len(), limits::USER_ITEMS_MAX, "roles of a user")?;
        within(user.passwords.len(), limits::USER_ITEMS_MAX, "passwords of a user")?;
        within(user.tokens.len(), limits::USER_ITEMS_MAX, "tokens of a user")?;
        if let Some(role) = user.roles.iter().find(|role| !users.roles.contains_key(*role)) {
            return Err(AclChangeError::NotFound("role", role.clone()));
        }
    }
    for grant in users.roles.values().chain(users.users.values().map(|user| &user.direct_grant)) {
        within(grant.encoded_bytes(), limits::GRANT_BYTES_MAX, "bytes of prefixes and rules")?;
    }
    within(users.encoded_bytes(), limits::USERS_BYTES_MAX, "bytes of users and roles")
}

/// Returns a name that is safe in paths, headers and terminals.
fn validate_name(name: &str) -> Result<String, AclChangeError> {
    let max = limits::NAME_BYTES_MAX;
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte));
    if is_plain && name.len() <= max && name.starts_with(char::is_alphanumeric) {
        return Ok(name.to_owned());
    }
    Err(AclChangeError::Invalid(format!(
        "a name has 1 to {max} of A-Z a-z 0-9 . _ - @, and begins with a letter or digit"
    )))
}

/// Parses a prefix, with an optional trailing star. All keys are `*`, never an empty string, which
/// is usually an unset variable.
pub(crate) fn parse_acl_prefix_pattern(text: &str) -> Result<String, AclChangeError> {
    let prefix = text.strip_suffix('*').unwrap_or(text);
    let why = match () {
        () if text.is_empty() => "a prefix is empty; all keys are `*`",
        () if prefix.contains('*') => "rights go by prefixes: a star stands only at the end",
        () if limits::TEXT_BYTES_MAX < prefix.len() => "a prefix is longer than any key",
        () => return Ok(prefix.to_owned()),
    };
    Err(AclChangeError::Invalid(why.to_owned()))
}
