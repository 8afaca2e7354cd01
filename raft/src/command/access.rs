//! Users and roles, as the meta shard keeps them. [`crate::data::access`] says what they allow.
//!
//! ```text
//!   users   version u64 | (name | grant) ... of roles | (name | user) ...
//!   user    enabled u8 | role ... | grant | salt 16 | password hash 32 ... | token ...
//!   token   name | hash 32 | option expiry u64
//!   grant   admin u8 | read ... | write ... | watch ... | channel ... | command rule ...
//!
//!   x ...   count u16, and so many; names, prefixes and rules are texts
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};

use super::codec::DecodeError;
use super::codec::fields::{
    get_bool, get_list, get_option, get_text, put_list, put_option, put_text,
};

/// All users and roles of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Users {
    /// How often they were changed.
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
    /// What it is granted besides, by `ACL SETUSER`.
    pub own: Arc<Grant>,
    /// One salt for all its passwords, so that a login costs one hash.
    pub salt: [u8; 16],
    /// Its passwords.
    pub passwords: BTreeSet<SecretHash>,
    /// Its tokens. While one replaces another, both have the same name.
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
    /// Everything, whatever the other fields say: who manages users can grant itself the rest.
    pub is_admin: bool,
    /// Prefixes of keys that may be read.
    pub read: Vec<String>,
    /// Prefixes of keys that may be written, and so read: many writes return values.
    pub write: Vec<String>,
    /// Prefixes of keys whose changes may be followed.
    pub watch: Vec<String>,
    /// Prefixes of channels that may be published and subscribed to.
    pub channels: Vec<String>,
    /// By which commands: `+@all`, `-@scripting`, `+get`. The last rule that names a command decides.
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

    fn put(&self, out: &mut BytesMut) {
        out.put_u8(self.is_enabled.into());
        put_list(out, &self.roles, |out, role| put_text(out, role));
        self.own.put(out);
        out.put_slice(&self.salt);
        put_list(out, &self.passwords, |out, hash| out.put_slice(&hash.0));
        put_list(out, &self.tokens, |out, token| {
            put_text(out, &token.name);
            out.put_slice(&token.hash.0);
            put_option(out, token.expires_at_ms);
        });
    }

    fn get(input: &mut impl Buf) -> Result<Self, DecodeError> {
        Ok(Self {
            is_enabled: get_bool(input)?,
            roles: get_list(input, get_text)?,
            own: Grant::get(input)?,
            salt: get_array(input)?,
            passwords: get_list(input, |input| get_array(input).map(SecretHash))?,
            tokens: get_list(input, |input| {
                let (name, hash) = (get_text(input)?, SecretHash(get_array(input)?));
                Ok(UserToken { name, hash, expires_at_ms: get_option(input)? })
            })?,
        })
    }
}

impl Users {
    /// Returns what a user is granted, by its roles and by itself.
    pub fn rights(&self, user: &User) -> Rights {
        let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
        Rights(roles.chain([&user.own]).cloned().collect())
    }

    /// Returns how many bytes [`Users::put`] writes.
    pub fn bytes(&self) -> usize {
        let mut out = BytesMut::new();
        self.put(&mut out);
        out.len()
    }

    /// Appends their bytes.
    pub fn put(&self, out: &mut BytesMut) {
        out.put_u64(self.version);
        put_list(out, &self.roles, |out, (name, grant)| {
            put_text(out, name);
            grant.put(out);
        });
        put_list(out, &self.users, |out, (name, user)| {
            put_text(out, name);
            user.put(out);
        });
    }

    /// Takes them off the front of `input`.
    pub fn get(input: &mut impl Buf) -> Result<Self, DecodeError> {
        Ok(Self {
            version: input.try_get_u64()?,
            roles: get_list(input, |input| Ok((get_text(input)?, Grant::get(input)?)))?,
            users: get_list(input, |input| Ok((get_text(input)?, User::get(input)?)))?,
        })
    }
}

impl Grant {
    fn lists(&self) -> [&[String]; 5] {
        [&self.read, &self.write, &self.watch, &self.channels, &self.commands]
    }

    /// Returns how many bytes it takes in an entry.
    pub fn bytes(&self) -> usize {
        let list = |texts: &[String]| 2 + texts.iter().map(|text| 2 + text.len()).sum::<usize>();
        1 + self.lists().into_iter().map(list).sum::<usize>()
    }

    fn put(&self, out: &mut BytesMut) {
        out.put_u8(self.is_admin.into());
        for list in self.lists() {
            put_list(out, list, |out, text| put_text(out, text));
        }
    }

    fn get(input: &mut impl Buf) -> Result<Arc<Self>, DecodeError> {
        Ok(Arc::new(Self {
            is_admin: get_bool(input)?,
            read: get_list(input, get_text)?,
            write: get_list(input, get_text)?,
            watch: get_list(input, get_text)?,
            channels: get_list(input, get_text)?,
            commands: get_list(input, get_text)?,
        }))
    }
}

impl Rights {
    /// Returns how many bytes [`Rights::put`] writes.
    pub fn bytes(&self) -> usize {
        2 + self.0.iter().map(|grant| grant.bytes()).sum::<usize>()
    }

    /// Appends their bytes.
    pub fn put(&self, out: &mut BytesMut) {
        put_list(out, &self.0, |out, grant| grant.put(out));
    }

    /// Takes them off the front of `input`.
    pub fn get(input: &mut impl Buf) -> Result<Self, DecodeError> {
        get_list(input, Grant::get).map(Self)
    }
}

fn get_array<const N: usize>(input: &mut impl Buf) -> Result<[u8; N], DecodeError> {
    let mut bytes = [0; N];
    input.try_copy_to_slice(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::meta::MetaCommand;
    use crate::command::{Command, Entry};
    use crate::state::State;
    use crate::state::content::Loader;
    use crate::types::LogTime;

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
