//! What a user's rights allow.
//!
//! Each command declares a [`Permission`]. It is allowed on a key if one grant of the user has both the command
//! and a prefix of the key: two roles together allow what each does, and nothing more.

use super::keyspace::event::{KEYEVENT_PREFIX, KEYSPACE_PREFIX};
use crate::entry::access::{Grant, Rights};
use crate::failure::{Failure, FailureKind};

/// What a command or a route requires of its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// Nothing, not even a login.
    Nothing,
    /// To be logged in, with whatever rights.
    Login,
    /// To read its keys.
    Read,
    /// To write its keys.
    Write,
    /// To follow the changes of its keys.
    Watch,
    /// To use its channels.
    Channel,
    /// To be an administrator.
    Admin,
}

/// A group of commands that a rule can name as `@string`, as in Redis's ACL. Stored rules hold these names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "Redis's names")]
pub enum Category {
    Admin,
    Bitmap,
    Bloom,
    Connection,
    Geo,
    Hash,
    HyperLogLog,
    Keyspace,
    List,
    PubSub,
    Scripting,
    Set,
    SortedSet,
    Stream,
    String,
    Transaction,
    Watch,
}

impl Category {
    /// Returns its name in rules, without the `@`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Bitmap => "bitmap",
            Self::Bloom => "bloom",
            Self::Connection => "connection",
            Self::Geo => "geo",
            Self::Hash => "hash",
            Self::HyperLogLog => "hyperloglog",
            Self::Keyspace => "keyspace",
            Self::List => "list",
            Self::PubSub => "pubsub",
            Self::Scripting => "scripting",
            Self::Set => "set",
            Self::SortedSet => "sortedset",
            Self::Stream => "stream",
            Self::String => "string",
            Self::Transaction => "transaction",
            Self::Watch => "watch",
        }
    }
}

/// A command, as roles know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permission {
    /// Its name.
    pub name: &'static str,
    /// What `ACL CAT` lists it under.
    pub category: Category,
    /// What it requires of its caller.
    pub need: Need,
}

/// Why a caller is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The user or its credential was removed or disabled.
    #[error("this login has expired or was revoked")]
    Login,
    /// No grant allows the command.
    #[error("this user has no permissions to run the '{}' command", .0.to_ascii_lowercase())]
    Command(&'static str),
    /// No grant that allows the command covers the key.
    #[error("this user has no permissions to access one of the keys used as arguments")]
    Key(&'static str),
    /// No grant that allows the command covers the channel.
    #[error("this user has no permissions to access one of the channels used as arguments")]
    Channel(&'static str),
}

/// Commands of `@dangerous` besides those of administrators: they take long, or destroy much.
const DANGEROUS: [&str; 6] = ["FLUSHALL", "FLUSHDB", "KEYS", "RESTORE", "SORT", "SORT_RO"];

impl Permission {
    /// Reading a value, also over HTTP.
    pub const GET: Self = Self::new("GET", Category::String, Need::Read);
    /// Storing one.
    pub const SET: Self = Self::new("SET", Category::String, Need::Write);
    /// Counting.
    pub const INCRBY: Self = Self::new("INCRBY", Category::String, Need::Write);
    /// Deleting a key.
    pub const DEL: Self = Self::new("DEL", Category::Keyspace, Need::Write);
    /// Listing keys.
    pub const SCAN: Self = Self::new("SCAN", Category::Keyspace, Need::Read);
    /// Reading whatever a key holds, as exports and lists with values do.
    pub const DUMP: Self = Self::new("DUMP", Category::Keyspace, Need::Read);
    /// Publishing.
    pub const PUBLISH: Self = Self::new("PUBLISH", Category::PubSub, Need::Channel);
    /// Subscribing.
    pub const SUBSCRIBE: Self = Self::new("SUBSCRIBE", Category::PubSub, Need::Channel);
    /// Following changes.
    pub const WATCH: Self = Self::new("WATCH", Category::Watch, Need::Watch);

    /// Declares one.
    pub const fn new(name: &'static str, category: Category, need: Need) -> Self {
        Self { name, category, need }
    }

    /// Whether a rule's name (`get`, `@string`, `@read`, ...) matches this command.
    pub fn is_named_by(&self, name: &str) -> bool {
        match name.strip_prefix('@') {
            None => name.eq_ignore_ascii_case(self.name),
            Some("all") => true,
            Some("read") => self.need == Need::Read && self.category != Category::Scripting,
            Some("write") => self.need == Need::Write,
            Some("dangerous") => self.need == Need::Admin || DANGEROUS.contains(&self.name),
            Some(category) => category == self.category.name(),
        }
    }
}

impl Grant {
    fn has_command(&self, permission: &Permission) -> bool {
        let mut rules = self.commands.iter().rev().filter_map(|rule| rule.split_at_checked(1));
        rules.find(|(_, name)| permission.is_named_by(name)).is_some_and(|(sign, _)| sign == "+")
    }

    fn prefixes(&self, need: Need) -> impl Iterator<Item = &[u8]> {
        let lists: [&[String]; 2] = match need {
            Need::Read => [&self.read, &self.write],
            Need::Write => [&self.write, &[]],
            Need::Watch => [&self.watch, &[]],
            Need::Channel => [&self.channels, &[]],
            Need::Nothing | Need::Login | Need::Admin => [&[], &[]],
        };
        lists.into_iter().flatten().map(String::as_bytes)
    }
}

impl Rights {
    /// Whether they allow everything. The checks below are for those that do not.
    pub fn is_admin(&self) -> bool {
        self.0.iter().any(|grant| grant.is_admin)
    }

    /// Returns the prefixes on which a command is allowed. Watching is not a command, so no rule limits it.
    fn prefixes(&self, permission: &Permission) -> impl Iterator<Item = &[u8]> {
        let grants = self.0.iter();
        let grants =
            grants.filter(|it| permission.need == Need::Watch || it.has_command(permission));
        grants.flat_map(|grant| grant.prefixes(permission.need))
    }

    /// Checks a command on these keys or channels.
    pub fn check<'a>(
        &self,
        permission: &Permission,
        names: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<(), Denied> {
        let is_granted = match permission.need {
            Need::Nothing | Need::Login => return Ok(()),
            Need::Admin => false,
            Need::Watch => self.prefixes(permission).next().is_some(),
            Need::Read | Need::Write | Need::Channel => {
                self.0.iter().any(|grant| grant.has_command(permission))
            }
        };
        if !is_granted {
            return Err(Denied::Command(permission.name));
        }
        let is_allowed = |name: &[u8]| {
            if permission.need == Need::Channel && is_notification(name) {
                // Only nodes publish these, and each is checked as it is delivered.
                let watches = self.0.iter().any(|grant| !grant.watch.is_empty());
                return watches && !permission.name.ends_with("PUBLISH");
            }
            self.prefixes(permission).any(|prefix| name.starts_with(prefix))
        };
        match names.into_iter().all(is_allowed) {
            true => Ok(()),
            false if permission.need == Need::Channel => Err(Denied::Channel(permission.name)),
            false => Err(Denied::Key(permission.name)),
        }
    }

    /// Returns the parts of `prefix` on which a command is allowed: ascending, and none within another.
    pub fn within<'a>(
        &'a self,
        permission: &'a Permission,
        prefix: &'a [u8],
    ) -> Result<Vec<&'a [u8]>, Denied> {
        self.check(permission, [])?;
        let narrower = |granted: &'a [u8]| match prefix.starts_with(granted) {
            true => Some(prefix),
            false => granted.starts_with(prefix).then_some(granted),
        };
        let mut parts: Vec<_> = self.prefixes(permission).filter_map(narrower).collect();
        parts.sort_unstable();
        parts.dedup_by(|next, kept| next.starts_with(kept));
        if parts.is_empty() { Err(Denied::Key(permission.name)) } else { Ok(parts) }
    }

    /// Whether any grant has a prefix of this key or channel for that need, whatever its commands.
    pub fn covers(&self, need: Need, name: &[u8]) -> bool {
        self.0.iter().flat_map(|it| it.prefixes(need)).any(|prefix| name.starts_with(prefix))
    }

    /// Whether a subscriber may get a message. A keyspace notification names a key, which it must be allowed to watch.
    pub fn may_receive(&self, channel: &[u8], payload: &[u8]) -> bool {
        match channel.strip_prefix(KEYSPACE_PREFIX) {
            Some(key) => self.covers(Need::Watch, key),
            None if channel.starts_with(KEYEVENT_PREFIX) => self.covers(Need::Watch, payload),
            None => self.covers(Need::Channel, channel),
        }
    }
}

/// Whether a channel, or the start of a pattern such as `__key*__:*`, is for keyspace notifications.
fn is_notification(channel: &[u8]) -> bool {
    let is_of = |mark: &&[u8]| channel.starts_with(mark) || mark.starts_with(channel);
    channel.starts_with(b"__key") && [KEYSPACE_PREFIX, KEYEVENT_PREFIX].iter().any(is_of)
}

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Self {
        Self::new(FailureKind::NoPermission, denied.to_string())
    }
}
