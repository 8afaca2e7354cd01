//! Users and roles, as the meta shard keeps them. [`crate::permissions`] says what they allow.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use steadfast_codec::{ByteSink, ByteSource, Decode, DecodeError, Encode, layout};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserDirectory {
    /// Incremented by every change.
    pub version: u64,
    pub roles: BTreeMap<String, Arc<RolePermissions>>,
    pub users: BTreeMap<String, UserRecord>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserRecord {
    /// A random number that tells the user from deleted users of the same name. `None`: it was created before release
    /// 0.4.
    pub id: Option<u64>,
    pub is_enabled: bool,
    pub roles: BTreeSet<String>,
    /// Its direct grants, from `ACL SETUSER`.
    pub direct_grant: Arc<RolePermissions>,
    /// One salt for all its passwords, so that a login costs one hash.
    pub salt: [u8; 16],
    pub passwords: BTreeSet<SecretHash>,
    /// Its tokens. During a rotation, the old and the new one have the same name.
    pub tokens: Vec<UserToken>,
}

/// A random secret that logs a user in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserToken {
    /// What the token is called in lists and in the audit log.
    pub name: String,
    /// The SHA-256 of the token.
    pub hash: SecretHash,
    /// When the token expires, in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
}

/// The hash of a password or a token. It is never printed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SecretHash(pub [u8; 32]);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RolePermissions {
    /// Allows everything, whatever the other fields say: whoever manages users could grant itself the rest.
    pub is_admin: bool,
    /// Prefixes of keys that may be read.
    pub read: Vec<String>,
    /// Prefixes of keys that may be written, and so read: many writes return values.
    pub write: Vec<String>,
    /// Prefixes of keys whose changes may be followed.
    pub watch: Vec<String>,
    /// Prefixes of channels that may be published and subscribed to.
    pub channels: Vec<String>,
    /// Command rules: `+@all`, `-@scripting`, `+get`. The last rule that names a command decides.
    pub commands: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserRights(pub Vec<Arc<RolePermissions>>);

impl fmt::Debug for SecretHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretHash")
    }
}

impl UserToken {
    pub fn is_valid(&self, now_ms: u64) -> bool {
        self.expires_at_ms.is_none_or(|at_ms| now_ms < at_ms)
    }
}

/// Separates the name from the id in a user's identity. No name contains this character.
const ID_SEPARATOR: char = '#';

/// Returns the name in a user's [identity](UserRecord::identity).
pub(crate) fn name_of_identity(identity: &str) -> &str {
    identity.split_once(ID_SEPARATOR).map_or(identity, |(name, _)| name)
}

impl UserRecord {
    /// Returns what the user's sessions and idempotency records belong to: its name, with its id if it has one.
    pub fn identity(&self, name: &str) -> String {
        self.id.map_or_else(|| name.to_owned(), |id| format!("{name}{ID_SEPARATOR}{id:x}"))
    }

    /// Whether the password or token of this hash logs the user in.
    pub fn accepts_secret(&self, hash: &SecretHash, now_ms: u64) -> bool {
        let is_it = |token: &UserToken| token.hash == *hash && token.is_valid(now_ms);
        self.is_enabled && (self.passwords.contains(hash) || self.tokens.iter().any(is_it))
    }
}

impl UserDirectory {
    pub(crate) fn has_identity(&self, identity: &str) -> bool {
        let name = name_of_identity(identity);
        self.users.get(name).is_some_and(|user| user.identity(name) == identity)
    }

    /// Returns a user's rights, from its roles and its direct grants.
    pub fn rights_of(&self, user: &UserRecord) -> UserRights {
        let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
        // Redis's rules have no word for watching, which reveals names. So it goes with another way to learn them.
        let own = &user.direct_grant;
        let own = if own.watch.is_empty() || own.reveals_names_in_redis() {
            Arc::clone(own)
        } else {
            Arc::new(RolePermissions { watch: Vec::new(), ..RolePermissions::clone(own) })
        };
        UserRights(roles.cloned().chain([own]).collect())
    }

    pub fn encoded_bytes(&self) -> usize {
        self.encoded_len()
    }
}

impl RolePermissions {
    pub fn encoded_bytes(&self) -> usize {
        self.encoded_len()
    }
}

/// Precedes the id in the encoding of a user that has one. A user encoded by 0.2 or 0.3 begins with a flag.
const HAS_ID: u8 = 2;

impl Encode for UserRecord {
    fn put(&self, out: &mut impl ByteSink) {
        self.id.iter().for_each(|id| (HAS_ID, id).put(out));
        (self.is_enabled, &self.roles, &self.direct_grant).put(out);
        (self.salt, &self.passwords, &self.tokens).put(out);
    }
}

impl Decode for UserRecord {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let has_id = input.remaining_bytes().first() == Some(&HAS_ID);
        let id = has_id.then(|| input.skip(1).and_then(|()| input.read())).transpose()?;
        let ((is_enabled, roles, direct_grant), (salt, passwords, tokens)) = input.read()?;
        Ok(Self { id, is_enabled, roles, direct_grant, salt, passwords, tokens })
    }
}

layout!(struct UserDirectory { version, roles, users });
layout!(struct UserToken { name, hash, expires_at_ms });
layout!(struct SecretHash { 0 });
layout!(struct RolePermissions { is_admin, read, write, watch, channels, commands });
layout!(struct UserRights { 0 });

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use steadfast_codec::types::LogTime;
    use steadfast_codec::{Decode, DecodeError};

    use super::*;
    use crate::entry::meta::MetaCommand;
    use crate::entry::{LogCommand, TimestampedLogCommands};
    use crate::machine::ShardStateMachine;
    use crate::machine::content::SnapshotStateLoader;

    fn sample_users() -> UserDirectory {
        let grant =
            RolePermissions { read: vec!["a".into()], commands: vec!["+get".into()], ..RolePermissions::default() };
        let token = UserToken { name: "t".into(), hash: SecretHash([3; 32]), expires_at_ms: Some(9) };
        let user = UserRecord {
            id: None,
            is_enabled: true,
            roles: ["r".into()].into(),
            direct_grant: Arc::new(RolePermissions { is_admin: true, ..RolePermissions::default() }),
            salt: [1; 16],
            passwords: [SecretHash([2; 32])].into(),
            tokens: vec![token],
        };
        let roles = [("r".into(), Arc::new(grant))].into();
        UserDirectory { version: 1, roles, users: [("u".into(), user)].into() }
    }

    /// These bytes are on users' disks.
    #[test]
    fn users_encoding_is_stable_and_corruption_never_panics() {
        let golden = [
            &b"\0\0\0\0\0\0\0\x01\0\x01\0\x01r\0\0\x01\0\x01a\0\0\0\0\0\0\0\x01\0\x04+get"[..],
            b"\0\x01\0\x01u\x01\0\x01\0\x01r\x01\0\0\0\0\0\0\0\0\0\0",
            &[1; 16],
            b"\0\x01",
            &[2; 32],
            b"\0\x01\0\x01t",
            &[3; 32],
            b"\x01\0\0\0\0\0\0\0\x09",
        ]
        .concat();
        let mut out = BytesMut::new();
        sample_users().put(&mut out);
        assert_eq!(out, golden);
        assert_eq!(UserDirectory::get(&mut &golden[..]), Ok(sample_users()));
        for at in 0..golden.len() {
            assert_eq!(UserDirectory::get(&mut &golden[..at]), Err(DecodeError::Truncated));
            for bit in 0..8 {
                let mut damaged = golden.clone();
                damaged[at] ^= 1 << bit;
                assert_ne!(UserDirectory::get(&mut &damaged[..]), Ok(sample_users()));
            }
        }
    }

    /// Idempotency records are found by a hash of it.
    #[test]
    fn identity_is_the_name_unless_the_user_has_an_id() {
        let mut users = sample_users();
        assert!(users.has_identity("u") && !users.has_identity("u#2a"));
        let before = users.users["u"].to_bytes();
        users.users.get_mut("u").unwrap().id = Some(42);
        assert!(users.has_identity("u#2a") && !users.has_identity("u"));
        assert_eq!(users.users["u"].to_bytes(), [&b"\x02\0\0\0\0\0\0\0\x2a"[..], &before].concat());
        assert_eq!(UserDirectory::from_bytes(users.to_bytes()), Ok(users));
    }

    #[test]
    fn acl_users_survive_a_snapshot_and_ignore_an_outdated_update() {
        let outdated = UserDirectory { version: 1, ..UserDirectory::default() };
        let commands = [sample_users(), outdated].map(|it| LogCommand::Meta(MetaCommand::Users(it.into())));
        let (mut state, commands) = (ShardStateMachine::default(), commands.into());
        state.apply(&TimestampedLogCommands { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
        let mut loader = SnapshotStateLoader::default();
        state.snapshot_chunks().for_each(|chunk| loader.feed(&chunk).unwrap());
        assert_eq!(**loader.finish().unwrap().cluster_map().users(), sample_users());
    }
}
