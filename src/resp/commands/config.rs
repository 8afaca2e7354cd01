//! `CONFIG`: the settings that clients rely on, in Redis's format.

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_raft::service::pubsub::notifications::NotifyFlags;
use steadfast_state::commands::args::{SYNTAX_ERROR, echoed, integer};
use steadfast_state::commands::pattern::matches;
use steadfast_state::entry::call::Output;
use steadfast_state::entry::eviction::Policy;
use steadfast_state::failure::Failure;
use tokio::time::Instant;

use crate::resp::command::CommandFlag::{Admin, Audit};
use crate::resp::command::CommandHandler::{Async, Now};
use crate::resp::command::{HandlerResult, Invocation, MANY, Subcommand};
use crate::resp::port::Port;
use crate::resp::reply::text;

pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand("GET", 1..=MANY, &[], Now(|it| Ok(settings(&it.session.port, it.args)))),
    Subcommand("RESETSTAT", 0..=0, &[Admin], Now(reset_stats)),
    Subcommand("SET", 2..=MANY, &[Admin, Audit("CONFIG SET")], Async(|it| Box::pin(set(it)))),
];

fn reset_stats(it: Invocation<'_>) -> HandlerResult {
    it.session.port.stats().reset();
    Ok(Output::Done)
}

/// Changes all of these settings, or none.
async fn set(it: Invocation<'_>) -> HandlerResult {
    let port = &it.session.port;
    let (pairs, []) = it.args.as_chunks() else { return Err(SYNTAX_ERROR) };
    let (mut policy, mut notify, mut own) = (None, None, Vec::new());
    let mut tried = *port.stats().settings();
    for [name, value] in pairs {
        if name.eq_ignore_ascii_case(b"maxmemory-policy") {
            let parsed = String::from_utf8_lossy(value).parse::<Policy>();
            policy = Some(parsed.map_err(|error| refused(name, &error.to_string()))?);
            continue;
        }
        if name.eq_ignore_ascii_case(b"notify-keyspace-events") {
            let parsed = NotifyFlags::parse(value);
            notify = Some(parsed.map_err(|error| refused(name, &error.to_string()))?);
            continue;
        }
        let set = integer(value).and_then(|_| tried.set(name, value));
        set.ok_or_else(|| not_set(port, name, value))?;
        own.push((name, value));
    }
    if let Some(policy) = policy {
        let deadline = Instant::now() + limits::WRITE_TIMEOUT_DEFAULT;
        if let Err(error) = port.node.set_eviction(policy, deadline).await {
            return Err(port.failure(&error, None, true));
        }
    }
    if let Some(flags) = notify {
        port.node.set_notify_flags(flags).await;
    }
    let mut stats = port.stats();
    for (name, value) in own {
        stats.settings().set(name, value).expect("it has just fitted");
    }
    Ok(Output::Done)
}

fn refused(name: &[u8], why: &str) -> Failure {
    let name = echoed(name);
    Failure::from(format!("CONFIG SET failed (possibly related to argument '{name}') - {why}"))
}

/// Says why a setting of the node cannot take this value.
fn not_set(port: &Port, name: &Bytes, value: &[u8]) -> Failure {
    let least = match name.to_ascii_lowercase().as_slice() {
        b"slowlog-log-slower-than" => -1,
        b"slowlog-max-len" | b"latency-monitor-threshold" => 0,
        _ if settings(port, std::slice::from_ref(name)) != Output::Map(Vec::new()) => {
            return refused(name, "can't set immutable config");
        }
        _ => {
            let why = format!(
                "Unknown option or number of arguments for CONFIG SET - '{}'",
                echoed(name)
            );
            return Failure::from(why);
        }
    };
    match integer(value) {
        None => refused(name, "argument couldn't be parsed into an integer"),
        Some(value) if value < least => {
            refused(name, &format!("argument must be between {least} and {} inclusive", i64::MAX))
        }
        Some(_) => refused(name, "argument is too large"),
    }
}

/// Returns the settings that clients rely on.
fn settings(port: &Port, patterns: &[Bytes]) -> Output {
    let set = *port.stats().settings();
    let settings = [
        ("appendfsync", "always".to_owned()),
        ("appendonly", "yes".to_owned()),
        ("bind", String::new()),
        ("cluster-enabled", if port.cluster.is_some() { "yes" } else { "no" }.to_owned()),
        ("databases", "1".to_owned()),
        ("latency-monitor-threshold", set.late_ms.to_string()),
        ("maxclients", port.connections.connections_max.to_string()),
        ("maxmemory", port.node.memory_bytes_max().unwrap_or(0).to_string()),
        ("maxmemory-policy", port.node.eviction().to_string()),
        ("notify-keyspace-events", port.node.notify_flags().to_string()),
        ("port", port.number.to_string()),
        ("save", String::new()),
        ("slowlog-log-slower-than", set.slow_us.to_string()),
        ("slowlog-max-len", set.slow_max.to_string()),
        ("timeout", "0".to_owned()),
    ];
    let asked = |name: &str| {
        let matches = |pattern: &Bytes| matches(&pattern.to_ascii_lowercase(), name.as_bytes());
        patterns.iter().any(matches)
    };
    let found = settings.into_iter().filter(|(name, _)| asked(name));
    Output::Map(found.map(|(name, value)| (text(name), text(&value))).collect())
}
