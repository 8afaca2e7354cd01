//! Users and roles, as the meta shard keeps them. [`crate::permissions`] says what they allow.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use steadfast_codec::{Encode, layout};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserDirectory {
    /// Incremented by every change.
    pub version: u64,
    pub roles: BTreeMap<String, Arc<RolePermissions>>,
    pub users: BTreeMap<String, UserRecord>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserRecord {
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
    /// What it is called in lists and in the audit log.
    pub name: String,
    /// Its SHA-256.
    pub hash: SecretHash,
    /// When it expires, in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
}

/// The hash of a password or a token. It is never printed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SecretHash(pub [u8; 32]);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RolePermissions {
    /// Everything, whatever the other fields say: a user manager could grant itself the rest.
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

impl UserRecord {
    /// Whether the password or token of this hash logs it in.
    pub fn accepts_secret(&self, hash: &SecretHash, now_ms: u64) -> bool {
        let is_it = |token: &UserToken| token.hash == *hash && token.is_valid(now_ms);
        self.is_enabled && (self.passwords.contains(hash) || self.tokens.iter().any(is_it))
    }
}

impl UserDirectory {
    /// Returns a user's rights, from its roles and its direct grants.
    pub fn rights_of(&self, user: &UserRecord) -> UserRights {
        let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
        UserRights(roles.chain([&user.direct_grant]).cloned().collect())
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

layout!(struct UserDirectory { version, roles, users });
layout!(struct UserRecord { is_enabled, roles, direct_grant, salt, passwords, tokens });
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
