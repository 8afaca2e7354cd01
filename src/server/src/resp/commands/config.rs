//! `CONFIG`: the settings that clients rely on, in Redis's format.

use bytes::Bytes;
use steadfast_codec::types::Database;
use steadfast_service::events::pubsub::notifications::NotifyFlags;
use steadfast_state::commands::args::{SYNTAX_ERROR, parse_integer, truncate_for_error};
use steadfast_state::commands::glob::glob_matches;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::failure::Failure;

use super::info::shared_counts;
use crate::resp::command::ConnectionCommandFlag::{Admin, Audit};
use crate::resp::command::ConnectionCommandHandler::{Async, Immediate};
use crate::resp::command::{ConnectionCommandContext, RedisSubcommandSpec, RespHandlerResult, UNLIMITED_ARGS};
use crate::resp::port::RedisPortState;
use crate::resp::reply::{request_error_reply, text_reply};

pub(super) const SUBCOMMANDS: &[RedisSubcommandSpec] = &[
    RedisSubcommandSpec("GET", 1..=UNLIMITED_ARGS, &[], Immediate(|it| Ok(config_get(&it.session.port, it.args)))),
    RedisSubcommandSpec("RESETSTAT", 0..=0, &[Admin], Async(|it| Box::pin(reset_stats(it)))),
    // What `CONFIG SET` changes for the cluster is on disk before it is answered.
    RedisSubcommandSpec("REWRITE", 0..=0, &[Admin], Immediate(|_| Ok(RedisReply::Done))),
    RedisSubcommandSpec("SET", 2..=UNLIMITED_ARGS, &[Admin, Audit("CONFIG SET")], Async(|it| Box::pin(config_set(it)))),
];

/// Patterns of the settings that only tune Redis's internals, or its own ways to persist. No client can tell their
/// effect from its data, so a set-up script may set them in vain.
const TUNINGS: &str = "*-max-listpack-* *-max-ziplist-* set-max-intset-entries list-compress-depth stream-node-max-* \
    hll-sparse-max-bytes hz dynamic-hz activerehashing activedefrag active-defrag-* active-expire-effort lazyfree-* \
    jemalloc-bg-thread maxmemory-samples maxmemory-eviction-tenacity lfu-* io-threads* tcp-backlog tcp-keepalive \
    latency-tracking* loglevel repl-backlog-* repl-diskless-* save rdbcompression rdbchecksum rdb-save-* \
    stop-writes-on-bgsave-error appendonly appendfsync no-appendfsync-on-rewrite auto-aof-rewrite-* aof-*";

fn is_tuning(name: &[u8]) -> bool {
    TUNINGS.split(' ').any(|pattern| glob_matches(pattern.as_bytes(), &name.to_ascii_lowercase()))
}

async fn reset_stats(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let port = &it.session.port;
    // Or a follower would count afterwards what had expired before.
    port.node.status().catch_up_briefly().await;
    *port.counts_at_reset.lock() = shared_counts(port).map(|(_, count)| count);
    port.counters.reset();
    port.node.hits().reset();
    Ok(RedisReply::Done)
}

/// Changes all the settings that `CONFIG SET` names, or none.
async fn config_set(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let port = &it.session.port;
    let (pairs, []) = it.args.as_chunks() else { return Err(SYNTAX_ERROR) };
    let (mut policy, mut notify, mut password, mut own) = (None, None, None, Vec::new());
    let mut tried = *port.slow_commands().settings_mut();
    for [name, value] in pairs {
        if name.eq_ignore_ascii_case(b"maxmemory-policy") {
            let parsed = String::from_utf8_lossy(value).parse::<EvictionPolicy>();
            policy = Some(parsed.map_err(|error| config_set_error(name, &error.to_string()))?);
            continue;
        }
        if name.eq_ignore_ascii_case(b"notify-keyspace-events") {
            let parsed = NotifyFlags::parse(value);
            notify = Some(parsed.map_err(|error| config_set_error(name, &error.to_string()))?);
            continue;
        }
        if name.eq_ignore_ascii_case(b"requirepass") {
            password = Some(value);
            continue;
        }
        let as_asked = || RedisReply::Map(vec![(RedisReply::Bytes(name.clone()), RedisReply::Bytes(value.clone()))]);
        let set = parse_integer(value).and_then(|_| tried.set(name, value));
        if set.is_none() && (is_tuning(name) || config_get(port, std::slice::from_ref(name)) == as_asked()) {
            continue;
        }
        set.ok_or_else(|| unsettable_config_error(port, name, value))?;
        own.push((name, value));
    }
    if let Some(password) = password {
        super::acl::require_password(it.session, it.table, password).await?;
    }
    if let Some(policy) = policy {
        let deadline = port.deadline();
        if let Err(error) = port.node.settings().set_eviction_policy(policy, deadline).await {
            return Err(request_error_reply(&error));
        }
    }
    if let Some(flags) = notify {
        port.node
            .events()
            .set_notify_flags(flags, port.deadline())
            .await
            .map_err(|error| request_error_reply(&error))?;
    }
    port.change_slowlog_settings(|settings| {
        own.iter().for_each(|(name, value)| settings.set(name, value).expect("it has just fitted"));
    });
    Ok(RedisReply::Done)
}

fn config_set_error(name: &[u8], why: &str) -> Failure {
    let name = truncate_for_error(name);
    Failure::from(format!("CONFIG SET failed (possibly related to argument '{name}') - {why}"))
}

/// Says why a setting of the node cannot take this value.
fn unsettable_config_error(port: &RedisPortState, name: &Bytes, value: &[u8]) -> Failure {
    let least = match name.to_ascii_lowercase().as_slice() {
        b"slowlog-log-slower-than" => -1,
        b"slowlog-max-len" | b"latency-monitor-threshold" => 0,
        _ if config_get(port, std::slice::from_ref(name)) != RedisReply::Map(Vec::new()) => {
            return config_set_error(name, "can't set immutable config");
        }
        _ => {
            let why = format!("Unknown option or number of arguments for CONFIG SET - '{}'", truncate_for_error(name));
            return Failure::from(why);
        }
    };
    match parse_integer(value) {
        None => config_set_error(name, "argument couldn't be parsed into an integer"),
        Some(value) if value < least => {
            config_set_error(name, &format!("argument must be between {least} and {} inclusive", i64::MAX))
        }
        Some(_) => config_set_error(name, "argument is too large"),
    }
}

/// Returns the settings that clients rely on.
fn config_get(port: &RedisPortState, patterns: &[Bytes]) -> RedisReply {
    let set = *port.slow_commands().settings_mut();
    let settings = [
        ("appendfsync", "always".to_owned()),
        ("appendonly", "yes".to_owned()),
        ("bind", String::new()),
        ("cluster-enabled", if port.is_for_cluster_clients { "yes" } else { "no" }.to_owned()),
        ("databases", Database::COUNT.to_string()),
        ("latency-monitor-threshold", set.latency_threshold_ms.to_string()),
        ("maxclients", port.connections.connections_max.to_string()),
        ("maxmemory", port.node.data_bytes_max().unwrap_or(0).to_string()),
        ("maxmemory-policy", port.node.settings().eviction_policy().to_string()),
        ("notify-keyspace-events", port.node.events().notify_flags().to_string()),
        ("port", port.number.to_string()),
        ("save", String::new()),
        ("slowlog-log-slower-than", set.slowlog_threshold_us.to_string()),
        ("slowlog-max-len", set.slowlog_len_max.to_string()),
        ("timeout", port.idle_timeout.unwrap_or_default().as_millis().div_ceil(1_000).to_string()),
    ];
    let asked = |name: &str| {
        let matches = |pattern: &Bytes| glob_matches(&pattern.to_ascii_lowercase(), name.as_bytes());
        patterns.iter().any(matches)
    };
    let found = settings.into_iter().filter(|(name, _)| asked(name));
    RedisReply::Map(found.map(|(name, value)| (text_reply(name), text_reply(&value))).collect())
}
