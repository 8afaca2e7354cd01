//! Commands about connections: `AUTH`, `HELLO`, `CLIENT`.

use std::sync::Arc;

use bytes::Bytes;
use steadfast_raft::node::api::ReadConsistency;
use steadfast_state::commands::REDIS_VERSION;
use steadfast_state::commands::args::{SYNTAX_ERROR, parse_db, parse_integer};
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::{Failure, FailureKind};

use super::tracking;
use crate::access::{self, LoginError};
use crate::resp::clients::RedisClientDetails;
use crate::resp::cluster::RedisRole;
use crate::resp::command::ConnectionCommandFlag::{Admin, Audit};
use crate::resp::command::ConnectionCommandHandler::{Async, Immediate};
use crate::resp::command::{
    ConnectionCommandContext, RedisSubcommandSpec, RespHandlerResult, UNLIMITED_ARGS, is_keyword,
};
use crate::resp::question::ClientQuestion;
use crate::resp::reply::{RespVersion, count_reply, report_reply, text_reply, unknown_or_wrong_arity};
use crate::resp::session::{RedisSession, ReplyMode};

const NAME_BYTES_MAX: usize = 1 << 10;

#[rustfmt::skip]
pub(super) const SUBCOMMANDS: &[RedisSubcommandSpec] = &[
    RedisSubcommandSpec("CACHING", 1..=1, &[], Immediate(tracking::client_caching)),
    RedisSubcommandSpec("CONSISTENCY", 0..=1, &[], Immediate(client_consistency)),
    RedisSubcommandSpec("GETNAME", 0..=0, &[], Immediate(client_getname)),
    RedisSubcommandSpec("GETREDIR", 0..=0, &[], Immediate(tracking::client_getredir)),
    RedisSubcommandSpec("ID", 0..=0, &[], Immediate(|it| Ok(count_reply(it.session.id())))),
    RedisSubcommandSpec("INFO", 0..=0, &[], Immediate(client_info)),
    RedisSubcommandSpec("KILL", 1..=UNLIMITED_ARGS, &[Admin, Audit("CLIENT KILL")], Async(|it| Box::pin(client_kill(it)))),
    RedisSubcommandSpec("LIST", 0..=UNLIMITED_ARGS, &[Admin], Async(|it| Box::pin(client_list(it)))),
    RedisSubcommandSpec("NO-EVICT", 1..=1, &[], Immediate(|it| accept_noop_setting(it.args, &["ON", "OFF"]).ok_or(SYNTAX_ERROR))),
    RedisSubcommandSpec("NO-TOUCH", 1..=1, &[], Immediate(client_no_touch)),
    RedisSubcommandSpec("PAUSE", 1..=2, &[Admin, Audit("CLIENT PAUSE")], Async(|it| Box::pin(client_pause(it)))),
    RedisSubcommandSpec("REPLY", 1..=1, &[], Immediate(client_reply)),
    RedisSubcommandSpec("SETINFO", 2..=2, &[], Immediate(client_setinfo)),
    RedisSubcommandSpec("SETNAME", 1..=1, &[], Immediate(client_setname)),
    RedisSubcommandSpec("TRACKING", 1..=UNLIMITED_ARGS, &[], Async(|it| Box::pin(tracking::client_tracking(it)))),
    RedisSubcommandSpec("TRACKINGINFO", 0..=0, &[], Immediate(tracking::client_trackinginfo)),
    RedisSubcommandSpec("UNBLOCK", 1..=UNLIMITED_ARGS, &[Admin], Async(|it| Box::pin(client_unblock(it)))),
    RedisSubcommandSpec("UNPAUSE", 0..=0, &[Admin, Audit("CLIENT UNPAUSE")], Async(|it| Box::pin(client_pause(it)))),
];

pub(super) fn ping(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    Ok(it.args.first().cloned().map_or(RedisReply::Status("PONG".into()), RedisReply::Bytes))
}

pub(super) fn subscriber_ping_reply(args: &[Bytes]) -> RedisReply {
    RedisReply::List(vec![text_reply("pong"), RedisReply::Bytes(args.first().cloned().unwrap_or_default())])
}

pub(super) fn quit(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    it.session.has_quit = true;
    Ok(RedisReply::Done)
}

pub(super) fn reset_connection(
    ConnectionCommandContext { session, .. }: ConnectionCommandContext<'_>,
) -> RespHandlerResult {
    let named = |it: &RedisClientDetails| (it.library.clone(), it.library_version.clone());
    let library = named(&session.client.lock_details());
    let new = RedisSession::new(Arc::clone(&session.port), Arc::clone(&session.client));
    let mut details = new.client.lock_details();
    (details.library, details.library_version) = library;
    drop(details);
    let login_deadline = new.login_deadline.map(|it| session.login_deadline.unwrap_or(it));
    *session = RedisSession { login_deadline, ..new };
    Ok(RedisReply::Status("RESET".into()))
}

pub(super) fn select(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    // It succeeds during an upgrade too, and later commands fail: a client that ignored an error here would go on in
    // database 0.
    it.session.db = parse_db(&it.args[0])?;
    it.session.client.lock_details().db = it.session.db;
    Ok(RedisReply::Done)
}

pub(super) fn handle_readonly_command(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    it.session.allow_stale_reads(true);
    Ok(RedisReply::Done)
}

pub(super) fn handle_readwrite_command(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    it.session.allow_stale_reads(false);
    Ok(RedisReply::Done)
}

fn client_consistency(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    it.session.consistency = match it.args {
        [] if it.session.allows_stale_reads => return Ok(text_reply("stale")),
        [] if it.session.consistency == ReadConsistency::Lease => return Ok(text_reply("lease")),
        [] => return Ok(text_reply("linearizable")),
        [level] if is_keyword(level, "LINEARIZABLE") => ReadConsistency::Linearizable,
        [level] if is_keyword(level, "LEASE") => ReadConsistency::Lease,
        _ => {
            return Err(
                "the consistency is unchanged: it is LINEARIZABLE or LEASE; for stale reads, send READONLY".into()
            );
        }
    };
    it.session.allow_stale_reads(false);
    Ok(RedisReply::Done)
}

pub(super) async fn auth(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let (secret, user) = it.args.split_last().expect("its arity requires one");
    authenticate(it.session, user.first().map(|user| &user[..]), secret).await
}

async fn authenticate(session: &mut RedisSession, user: Option<&[u8]>, secret: &[u8]) -> RespHandlerResult {
    let (port, source) = (&session.port, session.client.address().ip());
    if access::has_no_token_or_users(&port.node) {
        // As in Redis, `default` takes any password until it has one. While the users are unknown, the secret may be
        // the token of one, whose client must not go on as an administrator.
        if user == Some(access::DEFAULT_USER.as_bytes())
            && !session.needs_login()
            && port.node.settings().users().is_ok()
        {
            return Ok(RedisReply::Done);
        }
        return Err("AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?".into());
    }
    let login = port.authenticator.log_in(&port.node, source, user, secret).await;
    session.login = login.map(|login| port.reporting_script_calls(login)).map_err(|error| match error {
        LoginError::WrongCredentials => {
            Failure::custom("WRONGPASS invalid username-password pair or user is disabled.")
        }
        LoginError::Throttled => Failure::new(FailureKind::TryAgain, error.to_string()),
        LoginError::NotReady(_) => Failure::new(FailureKind::Loading, error.to_string()),
    })?;
    session.login_deadline = None;
    session.subscriptions.node = session.login.node.clone();
    session.tracking.set_user(&session.login.node);
    session.client.lock_details().user.clone_from(&session.login.actor.user);
    Ok(RedisReply::Done)
}

pub(super) async fn hello(
    ConnectionCommandContext { session, args, .. }: ConnectionCommandContext<'_>,
) -> RespHandlerResult {
    let (protocol, mut rest) = match args {
        [] => (session.protocol, args),
        [version, rest @ ..] => match &version[..] {
            b"2" => (RespVersion::Resp2, rest),
            b"3" => (RespVersion::Resp3, rest),
            version if parse_integer(version).is_some() => {
                return Err(Failure::custom("NOPROTO unsupported protocol version"));
            }
            _ => {
                return Err("Protocol version is not an integer or out of range".into());
            }
        },
    };
    let mut name = None;
    while let [option, after @ ..] = rest {
        rest = match (option.to_ascii_uppercase().as_slice(), after) {
            (b"AUTH", [user, password, after @ ..]) => {
                authenticate(session, Some(user), password).await?;
                after
            }
            (b"SETNAME", [asked, after @ ..]) => {
                name = Some(validate_client_name(asked)?);
                after
            }
            _ => {
                let option = option.escape_ascii();
                return Err(format!("Syntax error in HELLO option '{option}'").into());
            }
        };
    }
    if session.needs_login() {
        return Err(Failure::custom(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
        ));
    }
    session.protocol = protocol;
    let number = if protocol == RespVersion::Resp2 { 2 } else { 3 };
    let mut said = session.client.lock_details();
    said.protocol = number;
    if let Some(name) = name {
        said.name = name;
    }
    let fields = [
        ("server", text_reply("redis")),
        ("version", text_reply(REDIS_VERSION)),
        ("proto", RedisReply::Integer(number.into())),
        ("id", count_reply(session.id())),
        ("mode", text_reply(session.redis_mode())),
        (
            "role",
            text_reply(if matches!(session.port.role(), RedisRole::Replica { .. }) { "replica" } else { "master" }),
        ),
        ("modules", RedisReply::List(Vec::new())),
    ];
    let zone = session.port.node.zone().map(|zone| ("availability_zone", text_reply(&zone)));
    let fields = fields.into_iter().filter(|(name, _)| !session.is_sentinel || *name != "role").chain(zone);
    Ok(RedisReply::Map(fields.map(|(name, value)| (text_reply(name), value)).collect()))
}

fn client_getname(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let name = it.session.client.lock_details().name.clone();
    Ok(if name.is_empty() { RedisReply::Nil } else { RedisReply::Bytes(name) })
}

fn client_setname(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    it.session.client.lock_details().name = validate_client_name(&it.args[0])?;
    Ok(RedisReply::Done)
}

fn client_setinfo(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let (mut named, value) = (it.session.client.lock_details(), validate_client_name(&it.args[1])?);
    match it.args[0].to_ascii_uppercase().as_slice() {
        b"LIB-NAME" => named.library = value,
        b"LIB-VER" => named.library_version = value,
        other => return Err(format!("Unrecognized option '{}'", other.escape_ascii()).into()),
    }
    Ok(RedisReply::Done)
}

fn client_info(ConnectionCommandContext { session, .. }: ConnectionCommandContext<'_>) -> RespHandlerResult {
    Ok(session.port.clients.client_info(&session.client, session.port.client_ids()))
}

async fn client_list(
    ConnectionCommandContext { session, args, .. }: ConnectionCommandContext<'_>,
) -> RespHandlerResult {
    let mut lists = vec![session.port.clients.list(args, session.port.client_ids())?];
    let others = session.port.ask_peers::<Bytes>(&ClientQuestion::List { args: args.to_vec() }).await;
    lists.extend(others.iter().map(|lines| String::from_utf8_lossy(lines).into_owned()));
    Ok(report_reply(&lists.concat()))
}

async fn client_kill(
    ConnectionCommandContext { session, args, .. }: ConnectionCommandContext<'_>,
) -> RespHandlerResult {
    let (port, caller) = (&session.port, session.id());
    let here = port.clients.kill(args, port.client_ids(), caller)?;
    let elsewhere = port.ask_peers::<u64>(&ClientQuestion::Kill { caller, args: args.to_vec() }).await;
    match (args, here + elsewhere.iter().sum::<u64>()) {
        ([_address], 0) => Err("No such client".into()),
        ([_address], _) => Ok(RedisReply::Done),
        (_, count) => Ok(count_reply(count)),
    }
}

async fn client_unblock(
    ConnectionCommandContext { session, args, .. }: ConnectionCommandContext<'_>,
) -> RespHandlerResult {
    let port = &session.port;
    let is_woken_here = port.clients.unblock(args, port.client_ids())?;
    let Some(peer) = parse_integer(&args[0]).and_then(|id| port.peer_of_client(id.cast_unsigned())) else {
        return Ok(RedisReply::Integer(is_woken_here.into()));
    };
    let is_woken = ClientQuestion::Unblock { args: args.to_vec() }.ask::<bool>(&port.node, peer).await;
    let unknown = |why| format!("node {peer}, which has that client, gave no answer: {why}; the client may still wait");
    Ok(RedisReply::Integer(is_woken.map_err(unknown)?.into()))
}

/// Runs `CLIENT PAUSE`, or `CLIENT UNPAUSE` if there are no arguments.
async fn client_pause(
    ConnectionCommandContext { session, args, .. }: ConnectionCommandContext<'_>,
) -> RespHandlerResult {
    let port = &session.port;
    port.pause.change(args)?;
    let answers = port.ask_each_peer::<()>(&ClientQuestion::Pause { args: args.to_vec() }).await;
    let Some((peer, why)) = answers.into_iter().find_map(|(peer, answer)| Some((peer, answer.err()?))) else {
        return Ok(RedisReply::Done);
    };
    let why =
        format!("it took effect here, but perhaps not at node {peer}, which gave no answer: {why}; send it again");
    Err(Failure::new(FailureKind::OutcomeUnknown, why))
}

fn client_reply(ConnectionCommandContext { session, args, .. }: ConnectionCommandContext<'_>) -> RespHandlerResult {
    session.reply_mode = match args[0].to_ascii_uppercase().as_slice() {
        b"ON" => ReplyMode::On,
        b"SKIP" if session.reply_mode != ReplyMode::Off => ReplyMode::SkipsNext,
        b"OFF" | b"SKIP" => ReplyMode::Off,
        _ => return Err(SYNTAX_ERROR),
    };
    Ok(RedisReply::Done)
}

fn client_no_touch(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let reply = accept_noop_setting(it.args, &["ON", "OFF"]).ok_or_else(|| unknown_or_wrong_arity(&it.argv[1]))?;
    it.session.is_no_touch = is_keyword(&it.args[0], "ON");
    Ok(reply)
}

/// Accepts a setting that changes nothing in steadfast, if its only argument is one of `values`.
fn accept_noop_setting(args: &[Bytes], values: &[&str]) -> Option<RedisReply> {
    matches!(args, [arg] if values.iter().any(|it| is_keyword(arg, it))).then_some(RedisReply::Done)
}

/// Validates a client or library name, which must be printable.
fn validate_client_name(name: &Bytes) -> Result<Bytes, Failure> {
    if NAME_BYTES_MAX < name.len() || !name.iter().all(u8::is_ascii_graphic) {
        return Err("Client names cannot contain spaces, newlines or special characters.".into());
    }
    Ok(Bytes::copy_from_slice(name))
}
