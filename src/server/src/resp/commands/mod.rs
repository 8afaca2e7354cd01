//! The table of the commands that a connection handles itself, and their handlers.
//!
//! Arity errors, permissions, audit records, `COMMAND`, the manual, and what runs before a login, inside `MULTI` and in
//! subscriber mode all come from it.

#![expect(clippy::needless_pass_by_value, reason = "all handlers have one signature")]

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_service::events::pubsub::SubscriptionKind::{self, Channel, Pattern, ShardChannel};
use steadfast_state::commands::KeySpec;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::permissions::{AclCategory, RequiredAccess};

pub(crate) use self::info::{cpu_seconds, describe_node_to_scripts};
pub(super) use self::keyless::{answer_keyless_subcommand, is_keyless_subcommand};
pub(crate) use self::keyspace::flush_keys;
pub(super) use self::sessions::add_modifier;
use super::command::ConnectionCommandFlag::{
    AllowedWhileSubscribed, Audit, Changes, DeferredInMulti, ExtraIsSyntaxError, FiltersByRights, ImmediateInMulti,
    ModifiesTransaction, Publishes, RunsTransaction, Watches,
};
use super::command::ConnectionCommandHandler::{self, Async, Attended, Immediate, Subscription};
use super::command::{ConnectionCommandTable, RespHandlerResult, UNLIMITED_ARGS, declare_command};
use super::reply::count_reply;
use super::subscriptions::SubscriptionCommand;
use crate::access::edit::{AclChangeError, AclUserEdit};

mod acl;
mod client;
mod config;
mod function;
mod info;
mod introspection;
mod key_flags;
mod keyless;
mod keyspace;
mod pubsub;
mod script;
mod sentinel;
mod server;
mod sessions;
mod tracking;
mod transaction;

const NO_AUTH: (AclCategory, RequiredAccess) = (AclCategory::Connection, RequiredAccess::Nothing);
const CONNECTION: (AclCategory, RequiredAccess) = (AclCategory::Connection, RequiredAccess::Login);
const TRANSACTION: (AclCategory, RequiredAccess) = (AclCategory::Transaction, RequiredAccess::Login);
const READ: (AclCategory, RequiredAccess) = (AclCategory::Keyspace, RequiredAccess::Read);
const WRITE: (AclCategory, RequiredAccess) = (AclCategory::Keyspace, RequiredAccess::Write);
const PUBSUB: (AclCategory, RequiredAccess) = (AclCategory::PubSub, RequiredAccess::Channel);
const SCRIPTING: (AclCategory, RequiredAccess) = (AclCategory::Scripting, RequiredAccess::Read);
const ADMIN: (AclCategory, RequiredAccess) = (AclCategory::Admin, RequiredAccess::Admin);

#[rustfmt::skip]
pub(super) const COMMANDS: ConnectionCommandTable = ConnectionCommandTable(&[
    declare_command("ACL", 1..=UNLIMITED_ARGS, CONNECTION, &[DeferredInMulti], Immediate(introspection::help_or_unknown_subcommand))
        .subcommands(acl::SUBCOMMANDS)
        .doc("CAT|DELUSER|DRYRUN|GENPASS|GETUSER|LIST|LOG|SAVE|SETUSER|USERS|WHOAMI [...]",
             "Shows and changes the cluster's users."),
    declare_command("ASKING", 0..=0, CONNECTION, &[DeferredInMulti], Immediate(|_| Ok(RedisReply::Done)))
        .doc("", "Does nothing: slots are never in a migrating state."),
    declare_command("AUTH", 1..=2, NO_AUTH, &[ImmediateInMulti, ExtraIsSyntaxError], Async(|it| Box::pin(client::auth(it))))
        .doc("[username] password", "Authenticates with a token, or a username and password."),
    declare_command("CLIENT", 1..=UNLIMITED_ARGS, CONNECTION, &[DeferredInMulti], Immediate(introspection::help_or_unknown_subcommand))
        .subcommands(client::SUBCOMMANDS)
        .doc("CACHING|CONSISTENCY|GETNAME|GETREDIR|ID|INFO|KILL|LIST|NO-EVICT|NO-TOUCH|PAUSE|REPLY|SETINFO|SETNAME|TRACKING|TRACKINGINFO|UNBLOCK|UNPAUSE [...]",
             "Inspects, configures, pauses and closes connections."),
    declare_command("CLUSTER", 1..=UNLIMITED_ARGS, CONNECTION, &[DeferredInMulti], Async(|it| Box::pin(server::cluster_command(it))))
        .doc("COUNTKEYSINSLOT|GETKEYSINSLOT|INFO|KEYSLOT|MYID|NODES|REPLICAS|SHARDS|SLAVES|SLOTS [...]",
             "Returns the slot layout, on the Redis Cluster port."),
    declare_command("COMMAND", 0..=UNLIMITED_ARGS, CONNECTION, &[DeferredInMulti], Immediate(introspection::bare_command_info_or_help))
        .subcommands(introspection::SUBCOMMANDS)
        .doc("[COUNT|DOCS|GETKEYS|GETKEYSANDFLAGS|INFO|LIST [...]]", "Describes the supported commands."),
    declare_command("CONFIG", 1..=UNLIMITED_ARGS, CONNECTION, &[DeferredInMulti], Immediate(introspection::help_or_unknown_subcommand))
        .subcommands(config::SUBCOMMANDS)
        .doc("GET|RESETSTAT|REWRITE|SET [...]",
             "Returns the settings that clients use. SET changes maxmemory-policy and notify-keyspace-events cluster-wide, and slow-command thresholds until the node restarts; it accepts mere tunings without effect."),
    declare_command("DBSIZE", 0..=0, READ, &[DeferredInMulti], Async(|it| Box::pin(keyspace::count_keys(it))))
        .doc("", "Returns the number of keys."),
    declare_command("DISCARD", 0..=0, TRANSACTION, &[ImmediateInMulti], Immediate(|it| it.session.transaction.discard()))
        .doc("", "Discards a transaction."),
    declare_command("ECHO", 1..=1, CONNECTION, &[DeferredInMulti], Immediate(client::ping))
        .doc("message", "Returns the message."),
    declare_command("EPHEMERAL", 1..=1, TRANSACTION, &[DeferredInMulti, ModifiesTransaction], Immediate(sessions::modifier_without_multi))
        .doc("session", "Inside MULTI: the keys that the transaction writes are deleted when this session ends."),
    declare_command("EXEC", 0..=0, TRANSACTION, &[ImmediateInMulti, RunsTransaction], Async(|it| Box::pin(transaction::handle_exec(it))))
        .with_reply_size_bound(|session| session.transaction.reply_bytes_max())
        .doc("", "Executes a transaction, unless a watched key has changed."),
    declare_command("FENCE", 2..=2, TRANSACTION, &[DeferredInMulti, ModifiesTransaction], Immediate(sessions::modifier_without_multi))
        .doc("lock token", "Inside MULTI: EXEC fails with FENCED, and changes nothing, unless this grant of a lock still holds."),
    declare_command("FLUSHALL", 0..=UNLIMITED_ARGS, WRITE, &[Audit("FLUSHALL")], Async(|it| Box::pin(keyspace::flush(None, it))))
        .doc("[ASYNC|SYNC]", "Deletes the keys of all databases."),
    declare_command("FLUSHDB", 0..=UNLIMITED_ARGS, WRITE, &[Audit("FLUSHDB")], Async(|it| Box::pin(keyspace::flush(Some(it.session.db), it))))
        .doc("[ASYNC|SYNC]", "Deletes the keys of the selected database."),
    declare_command("FUNCTION", 1..=UNLIMITED_ARGS, SCRIPTING, &[DeferredInMulti, FiltersByRights], Immediate(introspection::help_or_unknown_subcommand))
        .subcommands(function::SUBCOMMANDS)
        .doc("DELETE|DUMP|FLUSH|KILL|LIST|LOAD|RESTORE|STATS [...]", "Loads, lists and deletes function libraries, cluster-wide."),
    declare_command("HELLO", 0..=UNLIMITED_ARGS, NO_AUTH, &[ImmediateInMulti], Async(|it| Box::pin(client::hello(it))))
        .doc("[2|3 [AUTH username password] [SETNAME name]]", "Selects the protocol version."),
    declare_command("IDEMPOTENT", 1..=1, TRANSACTION, &[DeferredInMulti, ModifiesTransaction], Immediate(sessions::modifier_without_multi))
        .doc("idempotency-key", "Inside MULTI: the transaction takes effect once, and a repeat with this key gets the first reply."),
    declare_command("INFO", 0..=UNLIMITED_ARGS, CONNECTION, &[DeferredInMulti], Async(|it| Box::pin(info::handle_info(it))))
        .doc("[section ...]", "Returns node information in Redis format."),
    declare_command("KEYS", 1..=1, READ, &[FiltersByRights], Async(|it| Box::pin(keyspace::list_matching_keys(it))))
        .with_reply_size_bound(|_| limits::REPLY_BYTES_MAX)
        .doc("pattern", "Returns the keys that match a pattern."),
    declare_command("LASTSAVE", 0..=0, CONNECTION, &[DeferredInMulti], Immediate(|it| Ok(count_reply(it.session.port.node.wall_ms() / 1_000))))
        .doc("", "Returns the current time: every acknowledged write is on disk."),
    declare_command("LATENCY", 1..=UNLIMITED_ARGS, ADMIN, &[DeferredInMulti], Immediate(introspection::help_or_unknown_subcommand))
        .subcommands(server::LATENCY)
        .doc("DOCTOR|GRAPH|HISTOGRAM|HISTORY|LATEST|RESET [...]", "Reports latency spikes and per-command latency."),
    declare_command("LOCK", 2..=UNLIMITED_ARGS, WRITE, &[Changes, FiltersByRights], Attended(|it| Box::pin(sessions::lock(it))))
        .doc("lock session [SHARED|PERMITS count] [VALUE value] [WAIT milliseconds] [KEEPPLACE] [IDEMPOTENT idempotency-key]",
             "Acquires a lock. Returns its fencing token, nil if it is taken, or 0 if the session is still in its queue."),
    declare_command("LOCKINFO", 1..=UNLIMITED_ARGS, READ, &[FiltersByRights], Attended(|it| Box::pin(sessions::lock_info(it))))
        .doc("lock [AFTER token] [VALUE value] [WAIT milliseconds]",
             "Returns a lock's holders and queue. It can wait until the first holder has another token or value."),
    declare_command("LOCKLIST", 0..=UNLIMITED_ARGS, READ, &[FiltersByRights], Async(|it| Box::pin(sessions::list_locks(it))))
        .doc("[PREFIX prefix] [AFTER lock]", "Returns up to 100 of the locks that are held, by name."),
    declare_command("LOCKVALUE", 4..=UNLIMITED_ARGS, WRITE, &[Changes, FiltersByRights], Async(|it| Box::pin(sessions::set_lock_value(it))))
        .doc("lock session token value [IDEMPOTENT idempotency-key]", "Changes the value of a grant, which keeps its fencing token."),
    declare_command("MODULE", 1..=UNLIMITED_ARGS, CONNECTION, &[DeferredInMulti], Immediate(introspection::help_or_unknown_subcommand))
        .subcommands(server::MODULE)
        .doc("LIST [...]", "Returns no modules."),
    declare_command("MONITOR", 0..=0, ADMIN, &[Audit("MONITOR")], Immediate(server::monitor))
        .doc("", "Streams the commands that this port of this node receives."),
    declare_command("MULTI", 0..=0, TRANSACTION, &[ImmediateInMulti], Immediate(|it| it.session.transaction.begin()))
        .doc("", "Begins a transaction."),
    declare_command("PING", 0..=1, CONNECTION, &[DeferredInMulti], Immediate(client::ping))
        .with_subscribed_mode_reply(client::subscriber_ping_reply)
        .doc("[message]", "Returns the message, or PONG."),
    declare_command("PSUBSCRIBE", 1..=UNLIMITED_ARGS, PUBSUB, &[], subscribe_handler("psubscribe", Pattern))
        .doc("pattern [pattern ...]", "Subscribes to channels that match the patterns."),
    declare_command("PUBLISH", 2..=2, PUBSUB, &[DeferredInMulti, Publishes], Async(|it| Box::pin(pubsub::publish(it))))
        .doc("channel message",
             "Sends a message to a channel's subscribers on all nodes, and returns their number; on the Redis Cluster port, only those at this node."),
    declare_command("PUBSUB", 1..=UNLIMITED_ARGS, PUBSUB, &[DeferredInMulti, FiltersByRights], Immediate(introspection::help_or_unknown_subcommand))
        .subcommands(pubsub::SUBCOMMANDS)
        .doc("CHANNELS|NUMPAT|NUMSUB|SHARDCHANNELS|SHARDNUMSUB [...]", "Inspects subscriptions."),
    declare_command("PUNSUBSCRIBE", 0..=UNLIMITED_ARGS, CONNECTION, &[DeferredInMulti], unsubscribe_handler("punsubscribe", Pattern))
        .doc("[pattern ...]", "Unsubscribes from these patterns, or all."),
    declare_command("QUIT", 0..=UNLIMITED_ARGS, NO_AUTH, &[ImmediateInMulti, AllowedWhileSubscribed], Immediate(client::quit))
        .doc("", "Closes the connection."),
    declare_command("RANDOMKEY", 0..=0, READ, &[], Async(|it| Box::pin(keyspace::random_key(it))))
        .doc("", "Returns a random key."),
    declare_command("READONLY", 0..=0, CONNECTION, &[DeferredInMulti], Immediate(client::handle_readonly_command))
        .doc("", "Enables local, possibly stale reads on this connection."),
    declare_command("READWRITE", 0..=0, CONNECTION, &[DeferredInMulti], Immediate(client::handle_readwrite_command))
        .doc("", "Undoes READONLY."),
    declare_command("REPLCONF", 2..=UNLIMITED_ARGS, ADMIN, &[], Immediate(server::configure_transfer))
        .doc("option value [option value ...]", "Prepares SYNC, as `redis-cli --rdb` does."),
    declare_command("RESET", 0..=0, NO_AUTH, &[ImmediateInMulti, AllowedWhileSubscribed], Immediate(client::reset_connection))
        .doc("", "Resets the connection's state."),
    declare_command("ROLE", 0..=0, CONNECTION, &[DeferredInMulti], Immediate(server::role))
        .doc("", "Returns `master`, except on the cluster port of a node that is listed there as a replica."),
    declare_command("SAVE", 0..=0, ADMIN, &[], Immediate(|_| Ok(RedisReply::Done)))
        .doc("", "Does nothing: every acknowledged write is on disk. There is no RDB file."),
    declare_command("SCAN", 1..=UNLIMITED_ARGS, READ, &[FiltersByRights], Async(|it| Box::pin(keyspace::scan(it))))
        .doc("cursor [MATCH pattern] [COUNT count] [TYPE type]", "Iterates over keys with a cursor."),
    declare_command("SCRIPT", 1..=UNLIMITED_ARGS, SCRIPTING, &[DeferredInMulti, FiltersByRights], Immediate(introspection::help_or_unknown_subcommand))
        .subcommands(script::SUBCOMMANDS)
        .doc("EXISTS|FLUSH|HELP|KILL|LOAD [...]", "Manages the script cache for EVALSHA, on all nodes."),
    declare_command("SELECT", 1..=1, CONNECTION, &[DeferredInMulti], Immediate(client::select))
        .doc("db", "Selects one of the databases 0 to 15 for the connection."),
    declare_command("SENTINEL", 1..=UNLIMITED_ARGS, CONNECTION, &[DeferredInMulti], Immediate(introspection::help_or_unknown_subcommand))
        .subcommands(sentinel::SUBCOMMANDS)
        .doc("CKQUORUM|GET-MASTER-ADDR-BY-NAME|MASTER|MASTERS|MYID|REPLICAS|SENTINELS|SLAVES [name]",
             "Names a live node to Sentinel clients, on the plain port."),
    declare_command("SESSION", 1..=UNLIMITED_ARGS, CONNECTION, &[Changes], Immediate(introspection::help_or_unknown_subcommand))
        .subcommands(sessions::SUBCOMMANDS)
        .doc("CLOSE|INFO|KEEPALIVE|LIST|OPEN [...]", "Manages sessions, which hold locks and ephemeral keys. OPEN takes a TTL in milliseconds, and the others an id."),
    declare_command("SETSEQ", 2..=UNLIMITED_ARGS, WRITE, &[Changes, FiltersByRights], Async(|it| Box::pin(sessions::set_sequential(it))))
        .doc("prefix value [EPHEMERAL session] [IDEMPOTENT idempotency-key]",
             "Sets the key of this prefix and a number that is greater than any before, and returns that key."),
    declare_command("SLOWLOG", 1..=UNLIMITED_ARGS, ADMIN, &[DeferredInMulti], Immediate(introspection::help_or_unknown_subcommand))
        .subcommands(server::SLOWLOG)
        .doc("GET|LEN|RESET [count]", "Returns recent slow commands."),
    declare_command("SPUBLISH", 2..=2, PUBSUB, &[DeferredInMulti, Publishes], Async(|it| Box::pin(pubsub::publish(it))))
        .key_spec(KeySpec::FIRST)
        .doc("shardchannel message", "Like PUBLISH, for shard channels."),
    declare_command("SSUBSCRIBE", 1..=UNLIMITED_ARGS, PUBSUB, &[], subscribe_handler("ssubscribe", ShardChannel))
        .key_spec(KeySpec::ALL)
        .doc("shardchannel [shardchannel ...]", "Subscribes to shard channels, which patterns do not match."),
    declare_command("SUBSCRIBE", 1..=UNLIMITED_ARGS, PUBSUB, &[], subscribe_handler("subscribe", Channel))
        .doc("channel [channel ...]", "Subscribes to channels."),
    declare_command("SUNSUBSCRIBE", 0..=UNLIMITED_ARGS, CONNECTION, &[DeferredInMulti], unsubscribe_handler("sunsubscribe", ShardChannel))
        .key_spec(KeySpec::ALL)
        .doc("[shardchannel ...]", "Unsubscribes from these shard channels, or all."),
    declare_command("SWAPDB", 2..=2, WRITE, &[Audit("SWAPDB"), FiltersByRights], Async(|it| Box::pin(keyspace::swap_databases(it))))
        .doc("index1 index2", "Swaps the keys of two databases, at one instant."),
    declare_command("SYNC", 0..=0, ADMIN, &[Audit("SYNC")], Immediate(server::check_sync))
        .doc("", "Sends all keys as of one instant as an RDB file, for `redis-cli --rdb`."),
    declare_command("TIME", 0..=0, CONNECTION, &[DeferredInMulti], Immediate(server::time))
        .doc("", "Returns the node's time."),
    declare_command("UNLOCK", 2..=UNLIMITED_ARGS, WRITE, &[Changes, FiltersByRights], Attended(|it| Box::pin(sessions::unlock(it))))
        .doc("lock session [FENCE token] [IDEMPOTENT idempotency-key]", "Releases a lock, or leaves its queue. With FENCE it releases only that grant."),
    declare_command("UNSUBSCRIBE", 0..=UNLIMITED_ARGS, CONNECTION, &[DeferredInMulti], unsubscribe_handler("unsubscribe", Channel))
        .doc("[channel ...]", "Unsubscribes from these channels, or all."),
    declare_command("UNWATCH", 0..=0, TRANSACTION, &[DeferredInMulti], Immediate(transaction::unwatch))
        .doc("", "Unwatches all keys."),
    declare_command("WAIT", 2..=2, CONNECTION, &[DeferredInMulti], Immediate(server::wait_reply_from_quorum_size))
        .doc("replicas timeout", "Returns how many replicas have each acknowledged write on disk."),
    declare_command("WAITAOF", 3..=3, CONNECTION, &[DeferredInMulti], Immediate(server::waitaof_reply_from_quorum_size))
        .doc("local replicas timeout", "Returns 1 for the leader, then the result of WAIT."),
    declare_command("WATCH", 1..=UNLIMITED_ARGS, TRANSACTION, &[ImmediateInMulti, Watches], Async(|it| Box::pin(transaction::watch(it))))
        .key_spec(KeySpec::ALL)
        .doc("key [key ...]", "Aborts the next transaction if any of the keys changes."),
]);

const fn subscribe_handler(name: &'static str, interest: SubscriptionKind) -> ConnectionCommandHandler {
    Subscription(SubscriptionCommand { name, interest, subscribes: true })
}

const fn unsubscribe_handler(name: &'static str, interest: SubscriptionKind) -> ConnectionCommandHandler {
    Subscription(SubscriptionCommand { name, interest, subscribes: false })
}

/// Returns the name and the synopsis of each command of the table.
#[cfg(feature = "simulation")]
pub(crate) fn connection_command_synopses() -> Vec<(&'static str, &'static str)> {
    COMMANDS.0.iter().map(|command| (command.name, command.synopsis)).collect()
}

/// Answers a script's `COMMAND`.
pub(crate) fn describe_commands(args: &[Bytes]) -> RespHandlerResult {
    introspection::describe_for_script(COMMANDS, args)
}

pub(crate) fn has_command(name: &str) -> bool {
    acl::has_command(COMMANDS, name)
}

/// Returns what the rules of `ACL SETUSER` do.
pub(crate) fn parse_acl_rules(rules: &[Bytes]) -> Result<Vec<AclUserEdit>, AclChangeError> {
    acl::parse_rules(COMMANDS, rules)
}

/// Returns the stored form of an ACL rule about commands, if it is valid.
pub(crate) fn normalize_acl_command_rule(rule: &str) -> Result<String, AclChangeError> {
    acl::normalize_command_rule(COMMANDS, rule)
}

#[cfg(test)]
mod tests {
    use steadfast_state::commands::OPERATIONS;
    use steadfast_state::commands::args::CommandArity;
    use steadfast_testkit::reference::assert_doc_table_matches;

    use super::*;

    #[test]
    fn the_reference_lists_every_redis_command() {
        let row = |name: &str, synopsis: &str, summary: &str| {
            let synopsis = if synopsis.is_empty() { String::new() } else { format!("`{synopsis}`") };
            [format!("`{name}`"), synopsis, summary.to_owned()]
        };
        // These are one shard's part of a request to the whole cluster.
        let internal = ["DBSIZE", "DELPREFIX", "KEYSPACE", "RANDOMKEY"];
        let mut data: Vec<_> = OPERATIONS.iter().filter(|it| !internal.contains(&it.name)).collect();
        data.sort_by_key(|it| it.name);
        let data = data.iter().map(|it| row(it.name, it.synopsis, it.summary));
        assert_doc_table_matches("commands.md", "Data commands", data);
        let connection = COMMANDS.0.iter().map(|it| row(it.name, it.synopsis, it.summary));
        assert_doc_table_matches("commands.md", "Connection and server commands", connection);
    }

    #[test]
    fn synopses_agree_with_arities_and_subcommands() {
        assert!(COMMANDS.0.is_sorted_by_key(|command| command.name));
        for command in COMMANDS.0 {
            let required = CommandArity::from_synopsis(command.synopsis).required;
            assert_eq!(required, *command.arity.start(), "{}", command.name);
            let declared: Vec<_> = command.subcommands.iter().map(|it| it.0).collect();
            let is_listed =
                declared.iter().copied().eq(steadfast_state::permissions::subcommand_names(command.synopsis));
            assert!(declared.is_empty() || is_listed, "{}", command.name);
        }
    }
}
