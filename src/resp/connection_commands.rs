//! The commands that a connection handles itself, as listed by `COMMAND` and the manual.

use steadfast_state::commands::Keys;
use steadfast_state::permissions::{Category, Need, Permission};

/// Such a command.
#[derive(Debug)]
pub(super) struct ConnectionCommand {
    /// Its name, in capitals.
    pub(super) name: &'static str,
    /// Its argument syntax.
    pub(super) words: &'static str,
    /// What it does, in a sentence.
    pub(super) summary: &'static str,
    access: Access,
}

/// Who may run a command.
#[derive(Clone, Copy, Debug)]
struct Access {
    category: Category,
    need: Need,
    /// The subcommands that this holds for, if not for all. The others are for administrators.
    only: Option<&'static str>,
}

const OPEN: Access = Access { category: Category::Connection, need: Need::Nothing, only: None };
const CONNECTION: Access = Access { category: Category::Connection, need: Need::Login, only: None };
const TRANSACTION: Access =
    Access { category: Category::Transaction, need: Need::Login, only: None };
const READ: Access = Access { category: Category::Keyspace, need: Need::Read, only: None };
const WRITE: Access = Access { category: Category::Keyspace, need: Need::Write, only: None };
const PUBSUB: Access = Access { category: Category::PubSub, need: Need::Channel, only: None };
const SCRIPTING: Access = Access { category: Category::Scripting, need: Need::Read, only: None };
const ADMIN: Access = Access { category: Category::Admin, need: Need::Admin, only: None };

impl Access {
    const fn only(self, subcommands: &'static str) -> Self {
        Self { only: Some(subcommands), ..self }
    }
}

impl ConnectionCommand {
    /// Finds one by name, ignoring case.
    pub(super) fn named(name: &[u8]) -> Option<&'static Self> {
        CONNECTION_COMMANDS.iter().find(|own| name.eq_ignore_ascii_case(own.name.as_bytes()))
    }

    /// Returns its subcommands.
    pub(super) fn subcommands(&self) -> impl Iterator<Item = &'static str> {
        self.words.trim_start_matches('[').split(' ').next().unwrap_or_default().split('|')
    }

    /// Whether its permissions differ by subcommand, and `word` is not one of them.
    pub(super) fn lacks_subcommand(&self, word: &[u8]) -> bool {
        self.access.only.is_some()
            && !self.subcommands().any(|it| word.eq_ignore_ascii_case(it.as_bytes()))
    }

    /// Returns the permission needed with this first argument; if that is empty, the minimum one.
    pub(super) fn permission(&self, first: &[u8]) -> Permission {
        let is_listed =
            |only: &str| only.split(' ').any(|it| first.eq_ignore_ascii_case(it.as_bytes()));
        let holds = first.is_empty() || self.access.only.is_none_or(is_listed);
        let Access { category, need, .. } = if holds { self.access } else { ADMIN };
        Permission::new(self.name, category, need)
    }

    /// Returns which arguments cluster clients route by: keys and shard channels.
    pub(super) fn keys(&self) -> Keys {
        match self.name {
            "SPUBLISH" => Keys::FIRST,
            "SSUBSCRIBE" | "SUNSUBSCRIBE" | "WATCH" => Keys::ALL,
            _ => Keys::NONE,
        }
    }

    /// Whether it is about channels: some clients route by the first of them.
    pub(super) fn is_about_channels(&self) -> bool {
        self.name.contains("SUBSCRIBE") || self.name.contains("PUB")
    }
}

const fn own(
    name: &'static str,
    access: Access,
    words: &'static str,
    summary: &'static str,
) -> ConnectionCommand {
    ConnectionCommand { name, words, summary, access }
}

/// All of them, by name.
pub(super) const CONNECTION_COMMANDS: &[ConnectionCommand] = &[
    own(
        "ACL",
        CONNECTION.only("CAT GENPASS WHOAMI"),
        "CAT|DELUSER|DRYRUN|GENPASS|GETUSER|LIST|LOG|SAVE|SETUSER|USERS|WHOAMI [...]",
        "Shows and changes the cluster's users.",
    ),
    own("ASKING", CONNECTION, "", "Does nothing: slots are never in a migrating state."),
    own(
        "AUTH",
        OPEN,
        "[username] password",
        "Authenticates with a token, or a username and password.",
    ),
    own(
        "CLIENT",
        CONNECTION
            .only("GETNAME GETREDIR ID INFO NO-EVICT NO-TOUCH REPLY SETINFO SETNAME TRACKING"),
        "GETNAME|GETREDIR|ID|INFO|KILL|LIST|NO-EVICT|NO-TOUCH|REPLY|SETINFO|SETNAME|TRACKING|UNBLOCK [...]",
        "Inspects, configures and closes connections.",
    ),
    own(
        "CLUSTER",
        CONNECTION,
        "COUNTKEYSINSLOT|GETKEYSINSLOT|INFO|KEYSLOT|MYID|NODES|SHARDS|SLOTS [...]",
        "Returns the slot layout, on the Redis Cluster port.",
    ),
    own(
        "COMMAND",
        CONNECTION,
        "[COUNT|DOCS|GETKEYS|INFO|LIST [...]]",
        "Describes the supported commands.",
    ),
    own(
        "CONFIG",
        CONNECTION.only("GET"),
        "GET|RESETSTAT|SET [...]",
        "Returns the settings that clients use. SET changes maxmemory-policy and notify-keyspace-events cluster-wide, and slow-command thresholds until the node restarts.",
    ),
    own("DBSIZE", READ, "", "Returns the number of keys."),
    own("DISCARD", TRANSACTION, "", "Discards a transaction."),
    own("ECHO", CONNECTION, "message", "Returns the message."),
    own("EXEC", TRANSACTION, "", "Executes a transaction, unless a watched key has changed."),
    own("FLUSHALL", WRITE, "[ASYNC|SYNC]", "Deletes all keys."),
    own("FLUSHDB", WRITE, "[ASYNC|SYNC]", "Deletes all keys."),
    own(
        "FUNCTION",
        SCRIPTING.only("LIST STATS"),
        "DELETE|FLUSH|KILL|LIST|LOAD|STATS [...]",
        "Loads, lists and deletes function libraries, cluster-wide.",
    ),
    own(
        "HELLO",
        OPEN,
        "[2|3 [AUTH username password] [SETNAME name]]",
        "Selects the protocol version.",
    ),
    own("INFO", CONNECTION, "[section ...]", "Returns node information in Redis format."),
    own(
        "KEYS",
        READ,
        "pattern",
        "Returns the keys that match a pattern. Fails above 100,000 keys or 16 MiB.",
    ),
    own(
        "LATENCY",
        ADMIN,
        "DOCTOR|GRAPH|HISTOGRAM|HISTORY|LATEST|RESET [...]",
        "Reports latency spikes and per-command latency.",
    ),
    own("MULTI", TRANSACTION, "", "Begins a transaction."),
    own("PING", CONNECTION, "[message]", "Returns the message, or PONG."),
    own(
        "PSUBSCRIBE",
        PUBSUB,
        "pattern [pattern ...]",
        "Subscribes to channels that match the patterns.",
    ),
    own(
        "PUBLISH",
        PUBSUB,
        "channel message",
        "Sends a message to a channel's subscribers on all nodes, and returns their number on this node.",
    ),
    own(
        "PUBSUB",
        PUBSUB,
        "CHANNELS|NUMPAT|NUMSUB|SHARDCHANNELS|SHARDNUMSUB [...]",
        "Inspects subscriptions.",
    ),
    own("PUNSUBSCRIBE", CONNECTION, "[pattern ...]", "Unsubscribes from these patterns, or all."),
    own("QUIT", OPEN, "", "Closes the connection."),
    own("RANDOMKEY", READ, "", "Returns a random key."),
    own("READONLY", CONNECTION, "", "Enables local, possibly stale reads on this connection."),
    own("READWRITE", CONNECTION, "", "Undoes READONLY."),
    own("RESET", OPEN, "", "Resets the connection's state."),
    own("ROLE", CONNECTION, "", "Returns `master`: every node accepts writes."),
    own(
        "SCAN",
        READ,
        "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        "Iterates over keys with a cursor.",
    ),
    own(
        "SCRIPT",
        SCRIPTING.only("EXISTS HELP LOAD"),
        "EXISTS|FLUSH|HELP|KILL|LOAD [...]",
        "Manages the node's script cache for EVALSHA.",
    ),
    own("SELECT", CONNECTION, "0", "Does nothing: there is one database."),
    own("SLOWLOG", ADMIN, "GET|LEN|RESET [count]", "Returns recent slow commands."),
    own("SPUBLISH", PUBSUB, "shardchannel message", "Like PUBLISH, for shard channels."),
    own(
        "SSUBSCRIBE",
        PUBSUB,
        "shardchannel [shardchannel ...]",
        "Subscribes to shard channels, which patterns do not match.",
    ),
    own("SUBSCRIBE", PUBSUB, "channel [channel ...]", "Subscribes to channels."),
    own(
        "SUNSUBSCRIBE",
        CONNECTION,
        "[shardchannel ...]",
        "Unsubscribes from these shard channels, or all.",
    ),
    own("TIME", CONNECTION, "", "Returns the node's time."),
    own("UNSUBSCRIBE", CONNECTION, "[channel ...]", "Unsubscribes from these channels, or all."),
    own("UNWATCH", TRANSACTION, "", "Unwatches all keys."),
    own(
        "WAIT",
        CONNECTION,
        "replicas timeout",
        "Returns how many replicas have each acknowledged write on disk.",
    ),
    own(
        "WAITAOF",
        CONNECTION,
        "local replicas timeout",
        "Returns 1 for the leader, then the result of WAIT.",
    ),
    own(
        "WATCH",
        TRANSACTION,
        "key [key ...]",
        "Aborts the next transaction if any of the keys changes.",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    /// The manual's list is generated from here.
    #[test]
    fn the_manual_lists_what_connections_answer() {
        assert!(CONNECTION_COMMANDS.is_sorted_by_key(|own| own.name));
        let row = |own: &ConnectionCommand| {
            // A bar would end the cell.
            let words = own.words.replace('|', "\\|");
            let words = if words.is_empty() { words } else { format!("`{words}`") };
            format!("| `{}` | {words} | {} |\n", own.name, own.summary)
        };
        let table: String = CONNECTION_COMMANDS.iter().map(row).collect();
        let manual = include_str!("../../docs/redis.md");
        assert!(manual.contains(&table), "docs/redis.md must have this table:\n{table}");
    }
}
