//! A connection's read, execute and write loop.
//!
//! ```text
//!   read --> parser --> session: one pipeline of commands -------> replies --> sent, in pieces --> read
//!    |                                                                          |
//!    an idle client has no buffer                        a client that stops reading is dropped
//! ```

use std::sync::Arc;

use steadfast_state::entry::call::Output;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout_at};

use super::capacity::Held;
use super::clients::{Client, Disconnected};
use super::parser::Parser;
use super::port::Port;
use super::session::Session;
use super::wire::{Received, Wire};

pub(super) async fn serve<S>(stream: S, port: Arc<Port>, client: Arc<Client>)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let held = Held::nothing(&port.capacity, &port.clients, &client);
    let mut wire = Wire::new(stream, Arc::clone(&client), held);
    let mut session = Session::new(Arc::clone(&port), Arc::clone(&client));
    if serve_commands(&mut wire, &mut session, &port).await.is_err() {
        tracing::debug!(address = %client.address(), "a Redis client has gone");
    }
}

async fn serve_commands<S>(
    wire: &mut Wire<S>,
    session: &mut Session,
    port: &Port,
) -> Result<(), Disconnected>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut parser = Parser::default();
    loop {
        let Received { requests, broken } = wire.parse(&mut parser, session.needs_login());
        let was_silent = requests.is_empty();
        if !was_silent {
            port.clients.asks(&wire.client);
            session.execute(requests, wire).await?;
            wire.held.executed(parser.held_bytes(), session.transaction.park());
        }
        if let Some(error) = broken {
            wire.answers.put(&Output::Failed(error.to_string().into()), session.protocol);
            wire.send(0).await?;
            wire.drain_input().await;
            return Ok(());
        }
        if session.has_quit {
            wire.send(0).await?;
            return wire.close().await;
        }
        let deadline = session.login_deadline;
        if !wire.answers.is_empty() {
            wire.detect_end_of_pipeline(&parser).await;
            before(deadline, wire.send(0)).await?;
        } else if was_silent {
            // Only now: the input may hold more commands than one batch.
            before(deadline, receive(wire, session, &parser)).await?;
        }
    }
}

/// Waits for what the parser lacks, memory or input, or for a message to push.
async fn receive<S: AsyncRead + Unpin>(
    wire: &mut Wire<S>,
    session: &mut Session,
    parser: &Parser,
) -> Result<(), Disconnected> {
    if !wire.held.has_room_for(parser.needed_bytes()) {
        return wire.held.receive(parser.needed_bytes()).await;
    }
    let has_messages = session.write_replies(&mut wire.answers);
    let is_between_commands = parser.is_idle() && wire.is_drained();
    let started = Instant::now();
    let bytes = wire.read(parser.lacks(), session.messages_ready(has_messages)).await?;
    let now = Instant::now();
    if 0 < bytes {
        wire.read_at = now;
    }
    if 0 < bytes || !is_between_commands {
        wire.held.transferred(bytes, now - started);
    }
    if is_between_commands {
        // Only an open transaction can hold memory then, and the connection can do without that.
        if bytes == 0 && wire.held.is_awaited() || wire.held.is_stalling() {
            session.transaction.park_or_abort();
            wire.held.executed(0, session.transaction.park());
        }
    } else if wire.held.is_stalling() {
        tracing::debug!(address = %wire.client.address(), "sends too slowly while others wait");
        return Err(Disconnected);
    }
    Ok(())
}

/// Runs a step, unless the login deadline passes first.
async fn before(
    deadline: Option<Instant>,
    step: impl Future<Output = Result<(), Disconnected>>,
) -> Result<(), Disconnected> {
    match deadline {
        None => step.await,
        Some(deadline) if deadline <= Instant::now() => Err(Disconnected),
        Some(deadline) => timeout_at(deadline, Box::pin(step)).await.or(Err(Disconnected))?,
    }
}
