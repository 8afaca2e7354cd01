//! Users and roles, as the meta shard keeps them. [`crate::permissions`] says what they allow.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use steadfast_codec::{Encode, layout};

/// All users and roles of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Users {
    /// Incremented by every change.
    pub version: u64,
    /// The roles, by name.
    pub roles: BTreeMap<String, Arc<Grant>>,
    /// The users, by name.
    pub users: BTreeMap<String, User>,
}

/// A person or a program that logs in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// Whether it may log in.
    pub is_enabled: bool,
    /// Its roles.
    pub roles: BTreeSet<String>,
    /// Its direct grants, from `ACL SETUSER`.
    pub own: Arc<Grant>,
    /// One salt for all its passwords, so that a login costs one hash.
    pub salt: [u8; 16],
    /// Its passwords.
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

/// What a role allows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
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

/// All that one user is granted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights(pub Vec<Arc<Grant>>);

impl fmt::Debug for SecretHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretHash")
    }
}

impl UserToken {
    /// Whether it has not expired yet.
    pub fn is_valid(&self, now_ms: u64) -> bool {
        self.expires_at_ms.is_none_or(|at_ms| now_ms < at_ms)
    }
}

impl User {
    /// Whether the password or token of this hash logs it in.
    pub fn accepts(&self, hash: &SecretHash, now_ms: u64) -> bool {
        let is_it = |token: &UserToken| token.hash == *hash && token.is_valid(now_ms);
        self.is_enabled && (self.passwords.contains(hash) || self.tokens.iter().any(is_it))
    }
}

impl Users {
    /// Returns a user's rights, from its roles and its direct grants.
    pub fn rights(&self, user: &User) -> Rights {
        let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
        Rights(roles.chain([&user.own]).cloned().collect())
    }

    /// Returns how many bytes they take when encoded.
    pub fn bytes(&self) -> usize {
        self.encoded_len()
    }
}

impl Grant {
    /// Returns how many bytes it takes in an entry.
    pub fn bytes(&self) -> usize {
        self.encoded_len()
    }
}

layout!(struct Users { version, roles, users });
layout!(struct User { is_enabled, roles, own, salt, passwords, tokens });
layout!(struct UserToken { name, hash, expires_at_ms });
layout!(struct SecretHash { 0 });
layout!(struct Grant { is_admin, read, write, watch, channels, commands });
layout!(struct Rights { 0 });

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use steadfast_codec::types::LogTime;
    use steadfast_codec::{Decode, DecodeError};

    use super::*;
    use crate::entry::meta::MetaCommand;
    use crate::entry::{Command, Entry};
    use crate::machine::State;
    use crate::machine::content::Loader;

    fn users() -> Users {
        let grant =
            Grant { read: vec!["a".into()], commands: vec!["+get".into()], ..Grant::default() };
        let token =
            UserToken { name: "t".into(), hash: SecretHash([3; 32]), expires_at_ms: Some(9) };
        let user = User {
            is_enabled: true,
            roles: ["r".into()].into(),
            own: Arc::new(Grant { is_admin: true, ..Grant::default() }),
            salt: [1; 16],
            passwords: [SecretHash([2; 32])].into(),
            tokens: vec![token],
        };
        let roles = [("r".into(), Arc::new(grant))].into();
        Users { version: 1, roles, users: [("u".into(), user)].into() }
    }

    /// These bytes are on users' disks.
    #[test]
    fn users_keep_their_bytes_and_damage_never_panics() {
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
        users().put(&mut out);
        assert_eq!(out, golden);
        assert_eq!(Users::get(&mut &golden[..]), Ok(users()));
        for at in 0..golden.len() {
            assert_eq!(Users::get(&mut &golden[..at]), Err(DecodeError::Truncated));
            for bit in 0..8 {
                let mut damaged = golden.clone();
                damaged[at] ^= 1 << bit;
                assert_ne!(Users::get(&mut &damaged[..]), Ok(users()));
            }
        }
    }

    #[test]
    fn users_outlive_snapshots_and_outdated_changes() {
        let outdated = Users { version: 1, ..Users::default() };
        let commands = [users(), outdated].map(|it| Command::Meta(MetaCommand::Users(it.into())));
        let (mut state, commands) = (State::default(), commands.into());
        state.apply(&Entry { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
        let mut loader = Loader::default();
        state.chunks().for_each(|chunk| loader.feed(&chunk).unwrap());
        assert_eq!(**loader.finish().unwrap().meta().users(), users());
    }
}
