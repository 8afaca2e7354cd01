//! The table of the commands that a connection handles itself, and their handlers.
//!
//! Arity errors, permissions, audit records, `COMMAND`, the manual, and what runs before a login, inside `MULTI` and in
//! subscriber mode all come from it.

use steadfast_codec::limits;
use steadfast_raft::service::pubsub::Interest::{self, Channel, Pattern, ShardChannel};
use steadfast_state::commands::Keys;
use steadfast_state::commands::args::database;
use steadfast_state::entry::call::Output;
use steadfast_state::permissions::{Category, Need};

use super::command::CommandFlag::{
    AnyMode, Audit, Deferred, Executes, ExtraIsSyntaxError, FiltersByRights, Immediate, Publishes,
    Watches,
};
use super::command::CommandHandler::{self, Async, Now, Subscription};
use super::command::{CommandTable, MANY, command};
use super::subscriptions::Change;
use crate::access::edit::EditError;

mod acl;
mod client;
mod config;
mod function;
mod info;
mod introspection;
mod keyspace;
mod pubsub;
mod server;
mod transaction;

const OPEN: (Category, Need) = (Category::Connection, Need::Nothing);
const CONNECTION: (Category, Need) = (Category::Connection, Need::Login);
const TRANSACTION: (Category, Need) = (Category::Transaction, Need::Login);
const READ: (Category, Need) = (Category::Keyspace, Need::Read);
const WRITE: (Category, Need) = (Category::Keyspace, Need::Write);
const PUBSUB: (Category, Need) = (Category::PubSub, Need::Channel);
const SCRIPTING: (Category, Need) = (Category::Scripting, Need::Read);
const ADMIN: (Category, Need) = (Category::Admin, Need::Admin);

#[rustfmt::skip]
pub(super) const COMMANDS: CommandTable = CommandTable(&[
    command("ACL", 1..=MANY, CONNECTION, &[Deferred], Now(introspection::help))
        .subcommands(acl::SUBCOMMANDS)
        .doc("CAT|DELUSER|DRYRUN|GENPASS|GETUSER|LIST|LOG|SAVE|SETUSER|USERS|WHOAMI [...]",
             "Shows and changes the cluster's users."),
    command("ASKING", 0..=0, CONNECTION, &[], Now(|_| Ok(Output::Done)))
        .doc("", "Does nothing: slots are never in a migrating state."),
    command("AUTH", 1..=2, OPEN, &[Immediate, ExtraIsSyntaxError], Async(|it| Box::pin(client::auth(it))))
        .doc("[username] password", "Authenticates with a token, or a username and password."),
    command("CLIENT", 1..=MANY, CONNECTION, &[Deferred], Now(introspection::help))
        .subcommands(client::SUBCOMMANDS)
        .doc("GETNAME|GETREDIR|ID|INFO|KILL|LIST|NO-EVICT|NO-TOUCH|REPLY|SETINFO|SETNAME|TRACKING|UNBLOCK [...]",
             "Inspects, configures and closes connections."),
    command("CLUSTER", 1..=MANY, CONNECTION, &[], Async(|it| Box::pin(server::cluster(it))))
        .doc("COUNTKEYSINSLOT|GETKEYSINSLOT|INFO|KEYSLOT|MYID|NODES|SHARDS|SLOTS [...]",
             "Returns the slot layout, on the Redis Cluster port."),
    command("COMMAND", 0..=MANY, CONNECTION, &[Deferred], Now(introspection::command))
        .subcommands(introspection::SUBCOMMANDS)
        .doc("[COUNT|DOCS|GETKEYS|INFO|LIST [...]]", "Describes the supported commands."),
    command("CONFIG", 1..=MANY, CONNECTION, &[Deferred], Now(introspection::help))
        .subcommands(config::SUBCOMMANDS)
        .doc("GET|RESETSTAT|SET [...]",
             "Returns the settings that clients use. SET changes maxmemory-policy and notify-keyspace-events cluster-wide, and slow-command thresholds until the node restarts."),
    command("DBSIZE", 0..=0, READ, &[Deferred], Async(|it| Box::pin(keyspace::count_keys(it))))
        .doc("", "Returns the number of keys."),
    command("DISCARD", 0..=0, TRANSACTION, &[Immediate], Now(|it| it.session.transaction.discard()))
        .doc("", "Discards a transaction."),
    command("ECHO", 1..=1, CONNECTION, &[Deferred], Now(client::ping))
        .doc("message", "Returns the message."),
    command("EXEC", 0..=0, TRANSACTION, &[Immediate, Executes], Async(|it| Box::pin(transaction::exec(it))))
        .reply_bytes_max(|session| session.transaction.reply_bytes_max())
        .doc("", "Executes a transaction, unless a watched key has changed."),
    command("FLUSHALL", 0..=MANY, WRITE, &[Audit("FLUSHALL")], Async(|it| Box::pin(keyspace::flush(it))))
        .doc("[ASYNC|SYNC]", "Deletes all keys."),
    command("FLUSHDB", 0..=MANY, WRITE, &[Audit("FLUSHDB")], Async(|it| Box::pin(keyspace::flush(it))))
        .doc("[ASYNC|SYNC]", "Deletes all keys."),
    command("FUNCTION", 1..=MANY, SCRIPTING, &[Deferred, FiltersByRights], Now(function::other_subcommand))
        .subcommands(function::SUBCOMMANDS)
        .doc("DELETE|FLUSH|KILL|LIST|LOAD|STATS [...]", "Loads, lists and deletes function libraries, cluster-wide."),
    command("HELLO", 0..=MANY, OPEN, &[Immediate], Async(|it| Box::pin(client::hello(it))))
        .doc("[2|3 [AUTH username password] [SETNAME name]]", "Selects the protocol version."),
    command("INFO", 0..=MANY, CONNECTION, &[Deferred], Now(|it| Ok(info::answer(&it.session.port, it.args))))
        .doc("[section ...]", "Returns node information in Redis format."),
    command("KEYS", 1..=1, READ, &[FiltersByRights], Async(|it| Box::pin(keyspace::keys(it))))
        .reply_bytes_max(|_| limits::ANSWER_BYTES_MAX)
        .doc("pattern", "Returns the keys that match a pattern. Fails above 100,000 keys or 16 MiB."),
    command("LATENCY", 1..=MANY, ADMIN, &[Deferred], Now(introspection::help))
        .subcommands(server::LATENCY)
        .doc("DOCTOR|GRAPH|HISTOGRAM|HISTORY|LATEST|RESET [...]", "Reports latency spikes and per-command latency."),
    command("MULTI", 0..=0, TRANSACTION, &[Immediate], Now(|it| it.session.transaction.begin()))
        .doc("", "Begins a transaction."),
    command("PING", 0..=1, CONNECTION, &[Deferred], Now(client::ping))
        .subscriber_reply(client::ping_subscriber)
        .doc("[message]", "Returns the message, or PONG."),
    command("PSUBSCRIBE", 1..=MANY, PUBSUB, &[], subscribe("psubscribe", Pattern))
        .doc("pattern [pattern ...]", "Subscribes to channels that match the patterns."),
    command("PUBLISH", 2..=2, PUBSUB, &[Deferred, Publishes], Async(|it| Box::pin(pubsub::publish(it, Channel))))
        .doc("channel message",
             "Sends a message to a channel's subscribers on all nodes, and returns their number on this node."),
    command("PUBSUB", 1..=MANY, PUBSUB, &[Deferred, FiltersByRights], Now(introspection::help))
        .subcommands(pubsub::SUBCOMMANDS)
        .doc("CHANNELS|NUMPAT|NUMSUB|SHARDCHANNELS|SHARDNUMSUB [...]", "Inspects subscriptions."),
    command("PUNSUBSCRIBE", 0..=MANY, CONNECTION, &[], unsubscribe("punsubscribe", Pattern))
        .doc("[pattern ...]", "Unsubscribes from these patterns, or all."),
    command("QUIT", 0..=MANY, OPEN, &[Immediate, AnyMode], Now(client::quit))
        .doc("", "Closes the connection."),
    command("RANDOMKEY", 0..=0, READ, &[], Async(|it| Box::pin(keyspace::random_key(it))))
        .doc("", "Returns a random key."),
    command("READONLY", 0..=0, CONNECTION, &[Deferred], Now(client::read_only))
        .doc("", "Enables local, possibly stale reads on this connection."),
    command("READWRITE", 0..=0, CONNECTION, &[Deferred], Now(client::read_write))
        .doc("", "Undoes READONLY."),
    command("RESET", 0..=0, OPEN, &[Immediate, AnyMode], Now(client::reset))
        .doc("", "Resets the connection's state."),
    command("ROLE", 0..=0, CONNECTION, &[Deferred], Now(server::role))
        .doc("", "Returns `master`: every node accepts writes."),
    command("SCAN", 1..=MANY, READ, &[FiltersByRights], Async(|it| Box::pin(keyspace::scan(it))))
        .doc("cursor [MATCH pattern] [COUNT count] [TYPE type]", "Iterates over keys with a cursor."),
    command("SCRIPT", 1..=MANY, SCRIPTING, &[Deferred, FiltersByRights], Now(server::script))
        .subcommands(server::SCRIPT)
        .doc("EXISTS|FLUSH|HELP|KILL|LOAD [...]", "Manages the node's script cache for EVALSHA."),
    command("SELECT", 1..=1, CONNECTION, &[Deferred], Now(|it| database(&it.args[0]).map(|()| Output::Done)))
        .doc("0", "Does nothing: there is one database."),
    command("SLOWLOG", 1..=MANY, ADMIN, &[Deferred], Now(introspection::help))
        .subcommands(server::SLOWLOG)
        .doc("GET|LEN|RESET [count]", "Returns recent slow commands."),
    command("SPUBLISH", 2..=2, PUBSUB, &[Deferred, Publishes], Async(|it| Box::pin(pubsub::publish(it, ShardChannel))))
        .keys(Keys::FIRST)
        .doc("shardchannel message", "Like PUBLISH, for shard channels."),
    command("SSUBSCRIBE", 1..=MANY, PUBSUB, &[], subscribe("ssubscribe", ShardChannel))
        .keys(Keys::ALL)
        .doc("shardchannel [shardchannel ...]", "Subscribes to shard channels, which patterns do not match."),
    command("SUBSCRIBE", 1..=MANY, PUBSUB, &[], subscribe("subscribe", Channel))
        .doc("channel [channel ...]", "Subscribes to channels."),
    command("SUNSUBSCRIBE", 0..=MANY, CONNECTION, &[], unsubscribe("sunsubscribe", ShardChannel))
        .keys(Keys::ALL)
        .doc("[shardchannel ...]", "Unsubscribes from these shard channels, or all."),
    command("TIME", 0..=0, CONNECTION, &[Deferred], Now(server::time))
        .doc("", "Returns the node's time."),
    command("UNSUBSCRIBE", 0..=MANY, CONNECTION, &[], unsubscribe("unsubscribe", Channel))
        .doc("[channel ...]", "Unsubscribes from these channels, or all."),
    command("UNWATCH", 0..=0, TRANSACTION, &[Deferred], Now(transaction::unwatch))
        .doc("", "Unwatches all keys."),
    command("WAIT", 2..=2, CONNECTION, &[Deferred], Now(server::wait))
        .doc("replicas timeout", "Returns how many replicas have each acknowledged write on disk."),
    command("WAITAOF", 3..=3, CONNECTION, &[], Now(server::wait_aof))
        .doc("local replicas timeout", "Returns 1 for the leader, then the result of WAIT."),
    command("WATCH", 1..=MANY, TRANSACTION, &[Immediate, Watches], Async(|it| Box::pin(transaction::watch(it))))
        .keys(Keys::ALL)
        .doc("key [key ...]", "Aborts the next transaction if any of the keys changes."),
]);

const fn subscribe(name: &'static str, interest: Interest) -> CommandHandler {
    Subscription(Change { name, interest, adds: true })
}

const fn unsubscribe(name: &'static str, interest: Interest) -> CommandHandler {
    Subscription(Change { name, interest, adds: false })
}

/// Returns the stored form of an ACL rule about commands, if it is valid.
pub(crate) fn command_rule(rule: &str) -> Result<String, EditError> {
    acl::command_rule(COMMANDS, rule)
}

#[cfg(test)]
mod tests {
    use steadfast_state::commands::OPERATIONS;
    use steadfast_state::commands::args::Arity;

    use super::*;
    use crate::reference::check_table;

    #[test]
    fn the_reference_lists_every_redis_command() {
        let row = |name: &str, synopsis: &str, summary: &str| {
            let synopsis =
                if synopsis.is_empty() { String::new() } else { format!("`{synopsis}`") };
            [format!("`{name}`"), synopsis, summary.to_owned()]
        };
        // These are one shard's part of a request to the whole cluster.
        let internal = ["DBSIZE", "DELPREFIX", "RANDOMKEY"];
        let mut data: Vec<_> =
            OPERATIONS.iter().filter(|it| !internal.contains(&it.name)).collect();
        data.sort_by_key(|it| it.name);
        let data = data.iter().map(|it| row(it.name, it.words, it.summary));
        check_table("commands.md", "Data commands", data);
        let connection = COMMANDS.0.iter().map(|it| row(it.name, it.synopsis, it.summary));
        check_table("commands.md", "Connection and server commands", connection);
    }

    #[test]
    fn synopses_agree_with_arities_and_subcommands() {
        assert!(COMMANDS.0.is_sorted_by_key(|command| command.name));
        for command in COMMANDS.0 {
            let required = Arity::of(command.synopsis).required;
            assert_eq!(required, *command.arity.start(), "{}", command.name);
            let declared: Vec<_> = command.subcommands.iter().map(|it| it.0).collect();
            let is_listed = declared.iter().copied().eq(command.subcommand_names());
            assert!(declared.is_empty() || is_listed, "{}", command.name);
        }
    }
}
