//! `CLIENT TRACKING`, `CACHING`, `TRACKINGINFO` and `GETREDIR`.

use std::sync::Arc;

use bytes::Bytes;
use steadfast_state::commands::args::{NOT_AN_INTEGER, SYNTAX_ERROR, parse_integer};
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::{Failure, FailureKind};

use crate::resp::command::{ConnectionCommandContext, RespHandlerResult, is_keyword};
use crate::resp::question::Receipt;
use crate::resp::reply::{count_reply, map_reply, text_reply};
use crate::resp::session::RedisSession;
use crate::resp::tracking::connection::{CachingException, TrackingMode, TrackingOptions};
use crate::resp::tracking::redirect::{Redirect, RedirectRequest, check_receiver};

pub(super) async fn client_tracking(
    ConnectionCommandContext { session, args, .. }: ConnectionCommandContext<'_>,
) -> RespHandlerResult {
    let options = parse_options(session, &args[1..]).await?;
    if is_keyword(&args[0], "OFF") {
        session.tracking.on = None;
        return Ok(RedisReply::Done);
    }
    if !is_keyword(&args[0], "ON") {
        return Err(SYNTAX_ERROR);
    }
    let switched = match (session.tracking.on.as_ref().map(|on| on.mode), options.mode) {
        (Some(old), new) if (old == TrackingMode::Broadcast) != (new == TrackingMode::Broadcast) => "BCAST mode on/off",
        (Some(TrackingMode::OptIn), TrackingMode::OptOut) | (Some(TrackingMode::OptOut), TrackingMode::OptIn) => {
            "OPTIN/OPTOUT mode"
        }
        _ => {
            session.tracking.switch_on(&session.port, &session.client, &session.login.node, options).await?;
            return Ok(RedisReply::Done);
        }
    };
    let advice = "before disabling tracking for this client, and then re-enabling it with a different mode.";
    Err(format!("You can't switch {switched} {advice}").into())
}

async fn parse_options(session: &RedisSession, args: &[Bytes]) -> Result<TrackingOptions, Failure> {
    let (mut options, mut args) = (TrackingOptions::default(), args.iter());
    let [mut is_broadcast, mut is_opt_in, mut is_opt_out] = [false; 3];
    while let Some(option) = args.next() {
        match option.to_ascii_uppercase().as_slice() {
            b"BCAST" => is_broadcast = true,
            b"OPTIN" => is_opt_in = true,
            b"OPTOUT" => is_opt_out = true,
            b"NOLOOP" => options.is_noloop = true,
            b"PREFIX" => options.prefixes.push(Bytes::copy_from_slice(args.next().ok_or(SYNTAX_ERROR)?)),
            b"REDIRECT" if options.redirect.is_some() => {
                return Err("A client can only redirect to a single other client".into());
            }
            b"REDIRECT" => options.redirect = Some(open_redirect(session, args.next().ok_or(SYNTAX_ERROR)?).await?),
            _ => return Err(SYNTAX_ERROR),
        }
    }
    options.mode = match (is_broadcast, is_opt_in, is_opt_out) {
        (false, _, _) if !options.prefixes.is_empty() => {
            return Err("PREFIX option requires BCAST mode to be enabled".into());
        }
        (false, false, false) => TrackingMode::EveryRead,
        (false, true, false) => TrackingMode::OptIn,
        (false, false, true) => TrackingMode::OptOut,
        (false, true, true) => return Err("You can't use both OPTIN and OPTOUT".into()),
        (true, false, false) => TrackingMode::Broadcast,
        (true, _, _) => return Err("OPTIN and OPTOUT are not compatible with BCAST".into()),
    };
    if is_broadcast && options.prefixes.is_empty() {
        options.prefixes.push(Bytes::new());
    }
    Ok(options)
}

async fn open_redirect(session: &RedisSession, id: &[u8]) -> Result<Redirect, Failure> {
    let port = &session.port;
    let id = parse_integer(id).ok_or(NOT_AN_INTEGER)?.cast_unsigned();
    let user = session.login.node.caller_rights_if_restricted()?.and(session.login.actor.user.clone());
    let (redirect, receipt) = if let Some(peer) = port.peer_of_client(id) {
        let request =
            RedirectRequest { reader: Arc::clone(&session.client), reader_id: session.id(), receiver_id: id, user };
        port.redirects.open(&port.node, peer, request).await.map_err(|why| {
            format!(
                "tracking is unchanged: node {peer}, which has that client, gave no answer: {why}; reconnect that one"
            )
        })?
    } else {
        let receiver = port.clients.find(id, port.client_ids());
        (Redirect::to_local(id, receiver.as_ref()), check_receiver(receiver.as_ref(), user.as_ref()))
    };
    match receipt {
        Receipt::Delivered => Ok(redirect),
        Receipt::NoSuchClient => Err("The client ID you want redirect to does not exist".into()),
        Receipt::OtherUser => {
            let why = "this user may redirect only to its own connections; log that one in first";
            Err(Failure::new(FailureKind::NoPermission, why))
        }
    }
}

pub(super) fn client_caching(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let Some(on) = &mut it.session.tracking.on else {
        return Err(
            "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled"
                .into(),
        );
    };
    let (answer, mode, name) = match it.args[0].to_ascii_uppercase().as_slice() {
        b"YES" => ("YES", TrackingMode::OptIn, "OPTIN"),
        b"NO" => ("NO", TrackingMode::OptOut, "OPTOUT"),
        _ => return Err(SYNTAX_ERROR),
    };
    if on.mode != mode {
        return Err(format!("CLIENT CACHING {answer} is only valid when tracking is enabled in {name} mode.").into());
    }
    if on.caching == CachingException::No {
        on.caching = CachingException::ForNextCommand;
    }
    Ok(RedisReply::Done)
}

pub(super) fn client_getredir(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    Ok(redirect_reply(it.session))
}

fn redirect_reply(session: &RedisSession) -> RedisReply {
    session.client.lock_details().tracking_redirect.map_or(RedisReply::Integer(-1), count_reply)
}

pub(super) fn client_trackinginfo(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let on = it.session.tracking.on.as_deref();
    let flags = on.map_or(vec!["off"], |on| {
        let is_exception = on.caching == CachingException::ForNextCommand;
        let flags = [
            ("on", true),
            ("bcast", on.mode == TrackingMode::Broadcast),
            ("optin", on.mode == TrackingMode::OptIn),
            ("caching-yes", on.mode == TrackingMode::OptIn && is_exception),
            ("optout", on.mode == TrackingMode::OptOut),
            ("caching-no", on.mode == TrackingMode::OptOut && is_exception),
            ("noloop", on.is_noloop),
            ("broken_redirect", on.redirect().is_some_and(|(_, has_gone)| has_gone)),
        ];
        flags.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect()
    });
    let mut prefixes = on.map(|on| on.prefixes()).unwrap_or_default();
    prefixes.sort_unstable();
    Ok(map_reply([
        ("flags", RedisReply::Set(flags.into_iter().map(text_reply).collect())),
        ("redirect", redirect_reply(it.session)),
        ("prefixes", RedisReply::List(prefixes.into_iter().map(RedisReply::Bytes).collect())),
    ]))
}
