//! The commands that a connection handles itself, as listed by `COMMAND` and the manual.

use steadfast_raft::data::Keys;
use steadfast_raft::data::access::{Need, Permission};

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
    group: &'static str,
    need: Need,
    /// The subcommands that this holds for, if not for all. The others are for administrators.
    only: Option<&'static str>,
}

const OPEN: Access = Access { group: "connection", need: Need::Nothing, only: None };
const CONNECTION: Access = Access { group: "connection", need: Need::Login, only: None };
const TRANSACTION: Access = Access { group: "transaction", need: Need::Login, only: None };
const READ: Access = Access { group: "keyspace", need: Need::Read, only: None };
const WRITE: Access = Access { group: "keyspace", need: Need::Write, only: None };
const PUBSUB: Access = Access { group: "pubsub", need: Need::Channel, only: None };
const SCRIPTING: Access = Access { group: "scripting", need: Need::Read, only: None };
const ADMIN: Access = Access { group: "admin", need: Need::Admin, only: None };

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
        let Access { group, need, .. } = if holds { self.access } else { ADMIN };
        Permission::new(self.name, group, need)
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
        "Shows and changes the users of the whole cluster.",
    ),
    own("ASKING", CONNECTION, "", "Does nothing: no slot is ever between two nodes."),
    own("AUTH", OPEN, "[username] password", "Logs in, by a token or by a name and its password."),
    own(
        "CLIENT",
        CONNECTION
            .only("GETNAME GETREDIR ID INFO NO-EVICT NO-TOUCH REPLY SETINFO SETNAME TRACKING"),
        "GETNAME|GETREDIR|ID|INFO|KILL|LIST|NO-EVICT|NO-TOUCH|REPLY|SETINFO|SETNAME|TRACKING|UNBLOCK [...]",
        "Says who is connected, and ends connections.",
    ),
    own(
        "CLUSTER",
        CONNECTION,
        "COUNTKEYSINSLOT|GETKEYSINSLOT|INFO|KEYSLOT|MYID|NODES|SHARDS|SLOTS [...]",
        "Says where slots are, at the port for clients that route themselves.",
    ),
    own(
        "COMMAND",
        CONNECTION,
        "[COUNT|DOCS|GETKEYS|INFO|LIST [...]]",
        "Describes the commands that there are.",
    ),
    own(
        "CONFIG",
        CONNECTION.only("GET"),
        "GET|RESETSTAT|SET [...]",
        "Returns settings that clients go by. SET changes maxmemory-policy and notify-keyspace-events for the whole cluster, and what counts as slow for as long as the node runs.",
    ),
    own("DBSIZE", READ, "", "Returns how many keys there are."),
    own("DISCARD", TRANSACTION, "", "Gives a transaction up."),
    own("ECHO", CONNECTION, "message", "Returns the message."),
    own("EXEC", TRANSACTION, "", "Carries out a transaction, unless a watched key has changed."),
    own("FLUSHALL", WRITE, "[ASYNC|SYNC]", "Deletes all keys."),
    own("FLUSHDB", WRITE, "[ASYNC|SYNC]", "Deletes all keys."),
    own(
        "FUNCTION",
        SCRIPTING.only("LIST STATS"),
        "DELETE|FLUSH|KILL|LIST|LOAD|STATS [...]",
        "Loads, lists and deletes the libraries of functions of the whole cluster.",
    ),
    own(
        "HELLO",
        OPEN,
        "[2|3 [AUTH username password] [SETNAME name]]",
        "Chooses the protocol's version.",
    ),
    own("INFO", CONNECTION, "[section ...]", "Describes the node in the words of Redis."),
    own("KEYS", READ, "pattern", "Returns the keys that match a pattern, 100,000 at most."),
    own(
        "LATENCY",
        ADMIN,
        "DOCTOR|GRAPH|HISTOGRAM|HISTORY|LATEST|RESET [...]",
        "Says when commands were late, and how long each takes.",
    ),
    own("MULTI", TRANSACTION, "", "Begins a transaction."),
    own("PING", CONNECTION, "[message]", "Returns the message, or PONG."),
    own(
        "PSUBSCRIBE",
        PUBSUB,
        "pattern [pattern ...]",
        "Listens to all channels whose names match a pattern.",
    ),
    own(
        "PUBLISH",
        PUBSUB,
        "channel message",
        "Sends a message to who listens to a channel, at any node, and returns how many do so at this one.",
    ),
    own(
        "PUBSUB",
        PUBSUB,
        "CHANNELS|NUMPAT|NUMSUB|SHARDCHANNELS|SHARDNUMSUB [...]",
        "Says who listens to what.",
    ),
    own(
        "PUNSUBSCRIBE",
        CONNECTION,
        "[pattern ...]",
        "Listens by these patterns no more, or by none.",
    ),
    own("QUIT", OPEN, "", "Closes the connection."),
    own("RANDOMKEY", READ, "", "Returns some key."),
    own(
        "READONLY",
        CONNECTION,
        "",
        "Has the connection read what the node has, which may be stale.",
    ),
    own("READWRITE", CONNECTION, "", "Takes that back."),
    own("RESET", OPEN, "", "Makes the connection as it was when it was new."),
    own("ROLE", CONNECTION, "", "Returns `master`: every node takes writes."),
    own(
        "SCAN",
        READ,
        "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        "Returns some of the keys, and where to go on.",
    ),
    own(
        "SCRIPT",
        SCRIPTING.only("EXISTS HELP LOAD"),
        "EXISTS|FLUSH|HELP|KILL|LOAD [...]",
        "Says which scripts the node knows, for EVALSHA, and has it remember one.",
    ),
    own("SELECT", CONNECTION, "0", "Does nothing: there is one database."),
    own("SLOWLOG", ADMIN, "GET|LEN|RESET [count]", "Returns the latest commands that took long."),
    own("SPUBLISH", PUBSUB, "shardchannel message", "Does what PUBLISH does, for shard channels."),
    own(
        "SSUBSCRIBE",
        PUBSUB,
        "shardchannel [shardchannel ...]",
        "Listens to shard channels. Patterns do not match those.",
    ),
    own("SUBSCRIBE", PUBSUB, "channel [channel ...]", "Listens to channels."),
    own(
        "SUNSUBSCRIBE",
        CONNECTION,
        "[shardchannel ...]",
        "Listens to these shard channels no more, or to none.",
    ),
    own("TIME", CONNECTION, "", "Returns the node's time."),
    own(
        "UNSUBSCRIBE",
        CONNECTION,
        "[channel ...]",
        "Listens to these channels no more, or to none.",
    ),
    own("UNWATCH", TRANSACTION, "", "Forgets the watched keys."),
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
        "Returns the same, behind a 1 for the leader.",
    ),
    own(
        "WATCH",
        TRANSACTION,
        "key [key ...]",
        "Has the next transaction fail if one of the keys changes.",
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
