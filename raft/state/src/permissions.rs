//! What a user's rights allow.
//!
//! Each command declares a [`CommandPermission`]. It is allowed on a key if one grant of the user has both the command
//! and a prefix of the key: two roles together allow what each does, and nothing more. As in Redis, prefixes
//! apply in every database, but a grant without `SELECT` applies only in database 0.

use std::borrow::Cow;

use steadfast_codec::types::Database;

use super::keyspace::event::{DB_SUFFIX, KEYEVENT_PREFIX, KEYSPACE_PREFIX};
use crate::entry::access::{RolePermissions, UserRights};
use crate::failure::{Failure, FailureKind};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequiredAccess {
    /// Nothing, not even a login.
    Nothing,
    Login,
    Read,
    Write,
    Watch,
    Channel,
    Admin,
}

/// A group of commands that a rule can name as `@string`, as in Redis's ACL. Stored rules hold these names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclCategory {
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

impl AclCategory {
    /// Returns the category's name in ACL rules, without the `@`.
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

/// A command, as the ACL rules of roles know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandPermission {
    pub name: &'static str,
    /// Empty: the command has none, or it is not known.
    pub subcommand: &'static str,
    /// What `ACL CAT` lists the command under.
    pub category: AclCategory,
    pub access: RequiredAccess,
}

/// A command that comes with the permission for another, unless a rule denies it by name.
#[derive(Clone, Copy, Debug)]
pub struct ImpliedPermission {
    name: &'static str,
    by: CommandPermission,
}

impl ImpliedPermission {
    pub const UNLOCK: Self = Self { name: "UNLOCK", by: CommandPermission::LOCK };
    pub const LOCKVALUE: Self = Self { name: "LOCKVALUE", by: CommandPermission::LOCK };
    pub const LOCKLIST: Self = Self { name: "LOCKLIST", by: CommandPermission::LOCKINFO };
    pub const SETSEQ: Self = Self { name: "SETSEQ", by: CommandPermission::SET };

    fn is_denied_by(&self, grant: &RolePermissions) -> bool {
        let own = CommandPermission::new(self.name, AclCategory::Keyspace, self.by.access);
        let mut denied = grant.commands.iter().filter_map(|rule| rule.strip_prefix('-'));
        denied.any(|name| name.eq_ignore_ascii_case(self.name)) && !grant.allows_command(&own)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessDenied {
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

/// Sentinel clients log in at the address that a message on this channel names, so users may not publish there.
pub const SWITCH_MASTER_CHANNEL: &[u8] = b"+switch-master";

/// Every user may hear these channels, without which a Sentinel client would never fail over.
const SENTINEL_CHANNELS: [&[u8]; 4] = [SWITCH_MASTER_CHANNEL, b"+slave", b"+sdown", b"-sdown"];

/// Commands of the ACL category `@dangerous` besides those of administrators: they take long, or destroy much.
const DANGEROUS: [&str; 7] = ["FLUSHALL", "FLUSHDB", "KEYS", "RESTORE", "SORT", "SORT_RO", "SWAPDB"];

impl CommandPermission {
    /// Reading a value, also over HTTP.
    pub const GET: Self = Self::new("GET", AclCategory::String, RequiredAccess::Read);
    pub const SET: Self = Self::new("SET", AclCategory::String, RequiredAccess::Write);
    pub(crate) const INCRBY: Self = Self::new("INCRBY", AclCategory::String, RequiredAccess::Write);
    pub const DEL: Self = Self::new("DEL", AclCategory::Keyspace, RequiredAccess::Write);
    pub const SCAN: Self = Self::new("SCAN", AclCategory::Keyspace, RequiredAccess::Read);
    /// Reading whatever a key holds, as exports and lists with values do.
    pub const DUMP: Self = Self::new("DUMP", AclCategory::Keyspace, RequiredAccess::Read);
    const SELECT: Self = Self::new("SELECT", AclCategory::Connection, RequiredAccess::Login);
    pub const LOCK: Self = Self::new("LOCK", AclCategory::Keyspace, RequiredAccess::Write);
    pub const LOCKINFO: Self = Self::new("LOCKINFO", AclCategory::Keyspace, RequiredAccess::Read);
    pub const FENCE: Self = Self::new("FENCE", AclCategory::Transaction, RequiredAccess::Read);
    pub const PUBLISH: Self = Self::new("PUBLISH", AclCategory::PubSub, RequiredAccess::Channel);
    pub const SUBSCRIBE: Self = Self::new("SUBSCRIBE", AclCategory::PubSub, RequiredAccess::Channel);
    pub const WATCH: Self = Self::new("WATCH", AclCategory::Watch, RequiredAccess::Watch);

    pub const fn new(name: &'static str, category: AclCategory, access: RequiredAccess) -> Self {
        Self { name, subcommand: "", category, access }
    }

    /// Returns the permission for the subcommand `word`, if the command's `synopsis` begins with it among others.
    #[must_use]
    pub fn for_subcommand(self, synopsis: &'static str, word: &[u8]) -> Self {
        let subcommand = subcommand_names(synopsis).find(|it| word.eq_ignore_ascii_case(it.as_bytes()));
        Self { subcommand: subcommand.unwrap_or_default(), ..self }
    }

    /// Whether a rule's name (`get`, `script|load`, `@string`, `@read`, ...) matches this command.
    pub fn matches_rule(&self, name: &str) -> bool {
        match name.strip_prefix('@') {
            None => {
                let (command, subcommand) = name.split_once('|').unwrap_or((name, self.subcommand));
                command.eq_ignore_ascii_case(self.name) && subcommand.eq_ignore_ascii_case(self.subcommand)
            }
            Some("all") => true,
            Some("read") => self.access == RequiredAccess::Read && self.category != AclCategory::Scripting,
            Some("write") => self.access == RequiredAccess::Write,
            Some("dangerous") => self.access == RequiredAccess::Admin || DANGEROUS.contains(&self.name),
            Some(category) => category == self.category.name(),
        }
    }
}

impl RolePermissions {
    /// Whether these rules would let a user of Redis list keys, or subscribe to keyspace notifications.
    pub(crate) fn reveals_names_in_redis(&self) -> bool {
        let covers_notifications = |granted: &[u8]| {
            [KEYSPACE_PREFIX, KEYEVENT_PREFIX].iter().any(|it| it.starts_with(granted) || granted.starts_with(it))
        };
        let by_pattern = CommandPermission { name: "PSUBSCRIBE", ..CommandPermission::SUBSCRIBE };
        self.allows_command(&CommandPermission::SCAN)
            || [CommandPermission::SUBSCRIBE, by_pattern].iter().any(|it| self.allows_command(it))
                && self.allowed_prefixes(RequiredAccess::Channel).any(covers_notifications)
    }

    fn allows_command(&self, permission: &CommandPermission) -> bool {
        let mut rules = self.commands.iter().rev().filter_map(|rule| rule.split_at_checked(1));
        let is_allowed = rules.find(|(_, name)| permission.matches_rule(name)).is_some_and(|(sign, _)| sign == "+");
        // A fence only guards a write, so as with `WATCH`, prefixes limit it and rules do not.
        is_allowed || *permission == CommandPermission::FENCE
    }

    fn allowed_prefixes(&self, need: RequiredAccess) -> impl Iterator<Item = &[u8]> {
        let lists: [&[String]; 2] = match need {
            RequiredAccess::Read => [&self.read, &self.write],
            RequiredAccess::Write => [&self.write, &[]],
            RequiredAccess::Watch => [&self.watch, &[]],
            RequiredAccess::Channel => [&self.channels, &[]],
            RequiredAccess::Nothing | RequiredAccess::Login | RequiredAccess::Admin => [&[], &[]],
        };
        lists.into_iter().flatten().map(String::as_bytes)
    }
}

impl UserRights {
    /// Whether the rights allow everything. The other checks of `UserRights` are for rights that do not.
    pub fn is_admin(&self) -> bool {
        self.0.iter().any(|grant| grant.is_admin)
    }

    /// Returns the rights that apply to the keys of `db`.
    pub fn in_db(&self, db: Database) -> Cow<'_, Self> {
        if db == Database::ZERO {
            return Cow::Borrowed(self);
        }
        Cow::Owned(Self(self.0.iter().filter(|it| it.allows_command(&CommandPermission::SELECT)).cloned().collect()))
    }

    /// Returns the key prefixes on which a command is allowed. Watching for changes is no command, so no rule limits
    /// it.
    fn allowed_prefixes(&self, permission: &CommandPermission) -> impl Iterator<Item = &[u8]> {
        let grants = self.0.iter();
        let grants = grants.filter(|it| permission.access == RequiredAccess::Watch || it.allows_command(permission));
        grants.flat_map(|grant| grant.allowed_prefixes(permission.access))
    }

    pub fn may_write_some_key(&self) -> bool {
        self.0.iter().any(|grant| !grant.write.is_empty())
    }

    /// Whether the user may write some key that begins with `prefix`, ignoring rules about commands.
    pub fn may_write_under(&self, prefix: &[u8]) -> bool {
        let mut granted = self.0.iter().flat_map(|it| it.allowed_prefixes(RequiredAccess::Write));
        granted.any(|granted| prefix.starts_with(granted) || granted.starts_with(prefix))
    }

    /// Checks a command on these keys or channels.
    pub fn check_access<'a>(
        &self,
        permission: &CommandPermission,
        names: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<(), AccessDenied> {
        let mut names = names.into_iter().peekable();
        if permission.name == "SUBSCRIBE" && names.peek().is_some() {
            while names.next_if(|name| SENTINEL_CHANNELS.contains(name)).is_some() {}
            if names.peek().is_none() {
                return Ok(());
            }
        }
        let is_granted = match permission.access {
            RequiredAccess::Nothing | RequiredAccess::Login => return Ok(()),
            RequiredAccess::Admin => false,
            RequiredAccess::Watch => self.allowed_prefixes(permission).next().is_some(),
            RequiredAccess::Read | RequiredAccess::Write | RequiredAccess::Channel => {
                self.0.iter().any(|grant| grant.allows_command(permission))
            }
        };
        if !is_granted {
            return Err(AccessDenied::Command(permission.name));
        }
        let is_allowed = |name: &[u8]| {
            if permission.access == RequiredAccess::Channel && is_keyspace_channel(name) {
                // Only nodes publish these, and each is checked as it is delivered.
                let watches = self.0.iter().any(|grant| !grant.watch.is_empty());
                return watches && !permission.name.ends_with("PUBLISH");
            }
            if permission.name == "PUBLISH" && name == SWITCH_MASTER_CHANNEL {
                return false;
            }
            if permission.name == "SUBSCRIBE" && SENTINEL_CHANNELS.contains(&name) {
                return true;
            }
            self.allowed_prefixes(permission).any(|prefix| name.starts_with(prefix))
        };
        match names.all(is_allowed) {
            true => Ok(()),
            false if permission.access == RequiredAccess::Channel => Err(AccessDenied::Channel(permission.name)),
            false => Err(AccessDenied::Key(permission.name)),
        }
    }

    /// Checks an implied command on a key, or on the name of a lock.
    pub fn check_implied(&self, permission: &ImpliedPermission, name: &[u8]) -> Result<(), AccessDenied> {
        self.check_access(&permission.by, [name])?;
        let remaining = Self(self.0.iter().filter(|grant| !permission.is_denied_by(grant)).cloned().collect());
        remaining.check_access(&permission.by, [name]).or(Err(AccessDenied::Command(permission.name)))
    }

    /// Returns the parts of `prefix` on which a command is allowed: ascending, and none within another.
    pub fn permitted_subprefixes<'a>(
        &'a self,
        permission: &'a CommandPermission,
        prefix: &'a [u8],
    ) -> Result<Vec<&'a [u8]>, AccessDenied> {
        self.check_access(permission, [])?;
        let narrower = |granted: &'a [u8]| match prefix.starts_with(granted) {
            true => Some(prefix),
            false => granted.starts_with(prefix).then_some(granted),
        };
        let mut parts: Vec<_> = self.allowed_prefixes(permission).filter_map(narrower).collect();
        parts.sort_unstable();
        parts.dedup_by(|next, kept| next.starts_with(kept));
        if parts.is_empty() { Err(AccessDenied::Key(permission.name)) } else { Ok(parts) }
    }

    /// Whether the user has the access `need` to a prefix of this key or channel, ignoring rules about commands.
    pub fn has_prefix_for(&self, need: RequiredAccess, name: &[u8]) -> bool {
        self.0.iter().flat_map(|it| it.allowed_prefixes(need)).any(|prefix| name.starts_with(prefix))
    }

    /// Whether a subscriber may get a message. A keyspace notification names a key, which it must be allowed to watch.
    pub fn may_receive(&self, channel: &[u8], payload: &[u8]) -> bool {
        let split = |prefix| {
            let rest = channel.strip_prefix(prefix)?;
            let (db, rest) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
            Some((Database::new(str::from_utf8(db).ok()?.parse().ok()?)?, rest.strip_prefix(DB_SUFFIX)?))
        };
        match split(KEYSPACE_PREFIX).or_else(|| split(KEYEVENT_PREFIX).map(|(db, _)| (db, payload))) {
            Some((db, key)) => self.in_db(db).has_prefix_for(RequiredAccess::Watch, key),
            None => SENTINEL_CHANNELS.contains(&channel) || self.has_prefix_for(RequiredAccess::Channel, channel),
        }
    }
}

/// Returns the alternatives that a command's synopsis begins with.
pub fn subcommand_names(synopsis: &'static str) -> impl Iterator<Item = &'static str> {
    synopsis.trim_start_matches('[').split(' ').next().unwrap_or_default().split('|')
}

/// Like [`subcommand_names`], with `HELP`, which most synopses leave out.
pub fn subcommand_names_with_help(synopsis: &'static str) -> impl Iterator<Item = &'static str> {
    subcommand_names(synopsis).filter(|name| *name != "HELP").chain(["HELP"])
}

/// Returns the subcommand that `word` names, as the synopsis spells it.
pub fn find_subcommand(synopsis: &'static str, word: &[u8]) -> Option<&'static str> {
    subcommand_names_with_help(synopsis).find(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

/// Whether a channel, or the start of a pattern such as `__key*__:*`, is for keyspace notifications.
fn is_keyspace_channel(channel: &[u8]) -> bool {
    let is_of = |mark: &&[u8]| channel.starts_with(mark) || mark.starts_with(channel);
    channel.starts_with(b"__key") && [KEYSPACE_PREFIX, KEYEVENT_PREFIX].iter().any(is_of)
}

impl From<AccessDenied> for Failure {
    fn from(denied: AccessDenied) -> Self {
        Self::new(FailureKind::NoPermission, denied.to_string())
    }
}
