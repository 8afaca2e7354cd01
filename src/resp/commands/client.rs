//! Commands about connections: `AUTH`, `HELLO`, `CLIENT`.

use std::sync::Arc;

use bytes::Bytes;
use steadfast_raft::node::api::Consistency;
use steadfast_state::commands::args::{SYNTAX_ERROR, integer, wrong_number_for};
use steadfast_state::entry::call::Output;
use steadfast_state::failure::{Failure, FailureKind};

use super::info::REDIS_VERSION;
use crate::access::{self, LoginError};
use crate::resp::command::CommandFlag::{Admin, Audit};
use crate::resp::command::CommandHandler::Now;
use crate::resp::command::{HandlerResult, Invocation, MANY, Subcommand, is_word};
use crate::resp::reply::{Protocol, count, map, text, unknown_or_wrong_arity};
use crate::resp::session::Session;

const NAME_BYTES_MAX: usize = 1 << 10;

#[rustfmt::skip]
pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand("GETNAME", 0..=0, &[], Now(get_name)),
    // Nothing is tracked.
    Subcommand("GETREDIR", 0..=0, &[], Now(|_| Ok(Output::Integer(-1)))),
    Subcommand("ID", 0..=0, &[], Now(|it| Ok(count(it.session.client.number)))),
    Subcommand("INFO", 0..=0, &[], Now(describe)),
    Subcommand("KILL", 0..=MANY, &[Admin, Audit("CLIENT KILL")], Now(kill)),
    Subcommand("LIST", 0..=MANY, &[Admin], Now(|it| it.session.port.clients.list(it.args))),
    Subcommand("NO-EVICT", 1..=1, &[], Now(|it| ignore(it.args, &["ON", "OFF"]).ok_or(SYNTAX_ERROR))),
    Subcommand("NO-TOUCH", 0..=MANY, &[], Now(no_touch)),
    Subcommand("REPLY", 1..=1, &[], Now(|it| ignore(it.args, &["ON"]).ok_or(SYNTAX_ERROR))),
    Subcommand("SETINFO", 2..=2, &[], Now(set_info)),
    Subcommand("SETNAME", 1..=1, &[], Now(set_name)),
    Subcommand("TRACKING", 0..=MANY, &[], Now(tracking)),
    Subcommand("UNBLOCK", 0..=MANY, &[Admin], Now(|it| it.session.port.clients.unblock(it.args))),
];

pub(super) fn ping(it: Invocation<'_>) -> HandlerResult {
    Ok(it.args.first().cloned().map_or(Output::Status("PONG".into()), Output::Bytes))
}

pub(super) fn ping_subscriber(args: &[Bytes]) -> Output {
    Output::List(vec![text("pong"), Output::Bytes(args.first().cloned().unwrap_or_default())])
}

pub(super) fn quit(it: Invocation<'_>) -> HandlerResult {
    it.session.has_quit = true;
    Ok(Output::Done)
}

pub(super) fn reset(Invocation { session, .. }: Invocation<'_>) -> HandlerResult {
    let new = Session::new(Arc::clone(&session.port), Arc::clone(&session.client));
    let login_deadline = new.login_deadline.map(|it| session.login_deadline.unwrap_or(it));
    *session = Session { login_deadline, ..new };
    Ok(Output::Status("RESET".into()))
}

pub(super) fn read_only(it: Invocation<'_>) -> HandlerResult {
    it.session.consistency = Consistency::Stale { max_staleness: None, min_applied: None };
    Ok(Output::Done)
}

pub(super) fn read_write(it: Invocation<'_>) -> HandlerResult {
    it.session.consistency = Consistency::default();
    Ok(Output::Done)
}

pub(super) async fn auth(it: Invocation<'_>) -> HandlerResult {
    let (secret, user) = it.args.split_last().expect("its arity requires one");
    authenticate(it.session, user.first().map(|user| &user[..]), secret).await
}

async fn authenticate(session: &mut Session, user: Option<&[u8]>, secret: &[u8]) -> HandlerResult {
    let (port, source) = (&session.port, session.client.address().ip());
    if access::has_no_secrets(&port.node) {
        return Err("AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?".into());
    }
    let login = port.gate.log_in(&port.node, source, user, secret).await;
    session.login = login.map_err(|error| match error {
        LoginError::Wrong => {
            Failure::custom("WRONGPASS invalid username-password pair or user is disabled.")
        }
        LoginError::Throttled => Failure::new(FailureKind::TryAgain, error.to_string()),
        LoginError::NotReady(_) => Failure::new(FailureKind::Loading, error.to_string()),
    })?;
    session.login_deadline = None;
    session.subscriptions.node = session.login.node.clone();
    session.client.named().user.clone_from(&session.login.actor.user);
    Ok(Output::Done)
}

pub(super) async fn hello(Invocation { session, args, .. }: Invocation<'_>) -> HandlerResult {
    let (protocol, mut rest) = match args {
        [] => (session.protocol, args),
        [version, rest @ ..] => match &version[..] {
            b"2" => (Protocol::Resp2, rest),
            b"3" => (Protocol::Resp3, rest),
            version if integer(version).is_some() => {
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
                name = Some(checked_name(asked)?);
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
    let number = if protocol == Protocol::Resp2 { 2 } else { 3 };
    let mut said = session.client.named();
    said.protocol = number;
    if let Some(name) = name {
        said.name = name;
    }
    Ok(map([
        ("server", text("redis")),
        ("version", text(REDIS_VERSION)),
        ("proto", Output::Integer(number.into())),
        ("id", count(session.client.number)),
        ("mode", text(if session.port.cluster.is_some() { "cluster" } else { "standalone" })),
        ("role", text("master")),
        ("modules", Output::List(Vec::new())),
    ]))
}

fn get_name(it: Invocation<'_>) -> HandlerResult {
    let name = it.session.client.named().name.clone();
    Ok(if name.is_empty() { Output::Nil } else { Output::Bytes(name) })
}

fn set_name(it: Invocation<'_>) -> HandlerResult {
    it.session.client.named().name = checked_name(&it.args[0])?;
    Ok(Output::Done)
}

fn set_info(it: Invocation<'_>) -> HandlerResult {
    let (mut named, value) = (it.session.client.named(), checked_name(&it.args[1])?);
    match it.args[0].to_ascii_uppercase().as_slice() {
        b"LIB-NAME" => named.library = value,
        b"LIB-VER" => named.library_version = value,
        other => return Err(format!("Unrecognized option '{}'", other.escape_ascii()).into()),
    }
    Ok(Output::Done)
}

fn describe(Invocation { session, .. }: Invocation<'_>) -> HandlerResult {
    Ok(session.port.clients.describe(&session.client))
}

fn kill(it: Invocation<'_>) -> HandlerResult {
    it.session.port.clients.kill(it.args, &it.session.client)
}

fn no_touch(it: Invocation<'_>) -> HandlerResult {
    ignore(it.args, &["ON", "OFF"]).ok_or_else(|| unknown_or_wrong_arity(&it.words[1]))
}

fn tracking(it: Invocation<'_>) -> HandlerResult {
    ignore(it.args, &["OFF"]).ok_or_else(|| match it.args {
        [] => wrong_number_for("CLIENT", &it.words[1]),
        [_] => unknown_or_wrong_arity(&it.words[1]),
        _ => SYNTAX_ERROR,
    })
}

/// Accepts a setting that changes nothing here, if its only argument is one of `values`.
fn ignore(args: &[Bytes], values: &[&str]) -> Option<Output> {
    matches!(args, [arg] if values.iter().any(|it| is_word(arg, it))).then_some(Output::Done)
}

/// Validates a client or library name, which must be printable.
fn checked_name(name: &Bytes) -> Result<Bytes, Failure> {
    if NAME_BYTES_MAX < name.len() || !name.iter().all(u8::is_ascii_graphic) {
        return Err("Client names cannot contain spaces, newlines or special characters.".into());
    }
    Ok(Bytes::copy_from_slice(name))
}
