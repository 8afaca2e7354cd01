//! The commands that a connection answers itself, as `COMMAND` and the manual have them.

use steadfast_raft::data::Keys;

/// Such a command.
#[derive(Debug)]
pub(super) struct ConnectionCommand {
    /// Its name, in capitals.
    pub(super) name: &'static str,
    /// The words behind it.
    pub(super) words: &'static str,
    /// What it does, in a sentence.
    pub(super) summary: &'static str,
}

impl ConnectionCommand {
    /// Returns which words are keys to clients that route themselves: shard channels are, too.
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

const fn own(name: &'static str, words: &'static str, summary: &'static str) -> ConnectionCommand {
    ConnectionCommand { name, words, summary }
}

/// All of them, by name.
pub(super) const CONNECTION_COMMANDS: &[ConnectionCommand] = &[
    own("ASKING", "", "Does nothing: no slot is ever between two nodes."),
    own("AUTH", "[username] password", "Shows the token, as the password of `default`."),
    own(
        "CLIENT",
        "GETNAME|GETREDIR|ID|INFO|KILL|LIST|NO-EVICT|NO-TOUCH|REPLY|SETINFO|SETNAME|TRACKING|UNBLOCK [...]",
        "Says who is connected, and ends connections.",
    ),
    own(
        "CLUSTER",
        "COUNTKEYSINSLOT|GETKEYSINSLOT|INFO|KEYSLOT|MYID|NODES|SHARDS|SLOTS [...]",
        "Says where slots are, at the port for clients that route themselves.",
    ),
    own(
        "COMMAND",
        "[COUNT|DOCS|GETKEYS|INFO|LIST [...]]",
        "Describes the commands that there are.",
    ),
    own(
        "CONFIG",
        "GET|RESETSTAT|SET [...]",
        "Returns settings that clients go by. SET changes maxmemory-policy and notify-keyspace-events for the whole cluster, and what counts as slow for as long as the node runs.",
    ),
    own("DBSIZE", "", "Returns how many keys there are."),
    own("DISCARD", "", "Gives a transaction up."),
    own("ECHO", "message", "Returns the message."),
    own("EXEC", "", "Carries out a transaction, unless a watched key has changed."),
    own("FLUSHALL", "[ASYNC|SYNC]", "Deletes all keys."),
    own("FLUSHDB", "[ASYNC|SYNC]", "Deletes all keys."),
    own(
        "HELLO",
        "[2|3 [AUTH username password] [SETNAME name]]",
        "Chooses the protocol's version.",
    ),
    own("INFO", "[section ...]", "Describes the node in the words of Redis."),
    own("KEYS", "pattern", "Returns the keys that match a pattern, 100,000 at most."),
    own(
        "LATENCY",
        "DOCTOR|GRAPH|HISTOGRAM|HISTORY|LATEST|RESET [...]",
        "Says when commands were late, and how long each takes.",
    ),
    own("MULTI", "", "Begins a transaction."),
    own("PING", "[message]", "Returns the message, or PONG."),
    own(
        "PSUBSCRIBE",
        "pattern [pattern ...]",
        "Listens to all channels whose names match a pattern.",
    ),
    own(
        "PUBLISH",
        "channel message",
        "Sends a message to who listens to a channel, at any node, and returns how many do so at this one.",
    ),
    own(
        "PUBSUB",
        "CHANNELS|NUMPAT|NUMSUB|SHARDCHANNELS|SHARDNUMSUB [...]",
        "Says who listens to what.",
    ),
    own("PUNSUBSCRIBE", "[pattern ...]", "Listens by these patterns no more, or by none."),
    own("QUIT", "", "Closes the connection."),
    own("RANDOMKEY", "", "Returns some key."),
    own("READONLY", "", "Has the connection read what the node has, which may be stale."),
    own("READWRITE", "", "Takes that back."),
    own("RESET", "", "Makes the connection as it was when it was new."),
    own("ROLE", "", "Returns `master`: every node takes writes."),
    own(
        "SCAN",
        "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        "Returns some of the keys, and where to go on.",
    ),
    own(
        "SCRIPT",
        "EXISTS|FLUSH|HELP|KILL|LOAD [...]",
        "Says which scripts the node knows, for EVALSHA, and has it remember one.",
    ),
    own("SELECT", "0", "Does nothing: there is one database."),
    own("SLOWLOG", "GET|LEN|RESET [count]", "Returns the latest commands that took long."),
    own("SPUBLISH", "shardchannel message", "Does what PUBLISH does, for shard channels."),
    own(
        "SSUBSCRIBE",
        "shardchannel [shardchannel ...]",
        "Listens to shard channels. Patterns do not match those.",
    ),
    own("SUBSCRIBE", "channel [channel ...]", "Listens to channels."),
    own(
        "SUNSUBSCRIBE",
        "[shardchannel ...]",
        "Listens to these shard channels no more, or to none.",
    ),
    own("TIME", "", "Returns the node's time."),
    own("UNSUBSCRIBE", "[channel ...]", "Listens to these channels no more, or to none."),
    own("UNWATCH", "", "Forgets the watched keys."),
    own(
        "WAIT",
        "replicas timeout",
        "Returns how many replicas have each acknowledged write on disk.",
    ),
    own("WAITAOF", "local replicas timeout", "Returns the same, behind a 1 for the leader."),
    own("WATCH", "key [key ...]", "Has the next transaction fail if one of the keys changes."),
];

#[cfg(test)]
mod tests {
    use super::*;

    /// What users read of these commands comes from here.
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
