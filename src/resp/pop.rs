//! Blocking pops and reads: `BLPOP`, `XREAD` and similar.
//!
//! ```text
//!   check --> there is an item, and no earlier waiter -----> pop --> reply
//!    |                                                        |
//!    | nothing                                                | another client was faster
//!    +--> queued ([`super::wait_queues`]) <-------------------+
//!           |              |                    |
//!           a turn: pop    timeout: nil         the client disconnected: nothing is taken
//! ```
//!
//! Waiting writes nothing to the log. A pop does, and its outcome is the reply, even if unknown: only a pop that was
//! certainly not applied is retried. So each item is delivered at most once; if a client never saw one, it was popped
//! just before the client disconnected, or the client got `UNKNOWN`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::Slot;
use steadfast_raft::node::api::{Consistency, Refusal, RequestError};
use steadfast_raft::service::Node;
use steadfast_state::commands::wait::{Awaited, Wait};
use steadfast_state::commands::{Failure, Operation};
use steadfast_state::entry::call::{Call, Output};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep, sleep_until};

use super::clients::{Client, Disconnected};
use super::parser::memory_bytes;
use super::port::Port;
use super::session::Session;
use super::wait_queues::Place;
use super::wire::Wire;

/// Pause before a rejected pop is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A blocking pop.
struct Pop {
    port: Arc<Port>,
    /// Acts for the client, whose rights may change while it waits.
    node: Node,
    client: Arc<Client>,
    call: Call,
    wait: Wait,
    /// Whether the keys were seen empty since it arrived, which makes nil a correct reply.
    saw_nothing: bool,
    /// Its execution time, excluding the wait.
    took: Duration,
}

/// What ends a wait.
enum Event {
    /// This key has something.
    Turn(Bytes),
    /// It was unblocked, with this reply.
    Ended(Output),
    /// Time is up.
    TimeUp,
}

/// Executes a blocking call and returns its reply.
pub(super) async fn pop<S>(
    call: &Call,
    wait: Wait,
    session: &mut Session,
    wire: &mut Wire<S>,
) -> Result<Output, Disconnected>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    if limits::BATCH_CALLS_MAX < wait.awaited.len() {
        let most = limits::BATCH_CALLS_MAX;
        return Ok(Output::Failed(format!("a client waits for {most} keys at most").into()));
    }
    session.port.lines.pace(wait.awaited.len()).await;
    // Slices would pin the whole read buffer.
    let words = call.words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
    let call = Call { operation: call.operation, words };
    let (port, client) = (Arc::clone(&session.port), Arc::clone(&session.client));
    client.named().command = Operation::numbered(call.operation).map_or("", |it| it.name);
    let node = session.login.node.clone();
    let mut pop = Pop { port, node, client, call, wait, saw_nothing: false, took: Duration::ZERO };
    let answer = match pop.settle_ends().await {
        Ok(()) => pop.execute(session, wire).await?,
        Err(error) => pop.failure(&error),
    };
    let Pop { port, client, call, took, .. } = pop;
    port.took(&[call], std::slice::from_ref(&answer), &client, took);
    Ok(answer)
}

impl Pop {
    /// Resolves the ids after which a client waits for new stream entries.
    async fn settle_ends(&mut self) -> Result<(), RequestError> {
        let (places, mut calls): (Vec<_>, Vec<_>) = self.call.open_ends().into_iter().unzip();
        if calls.is_empty() {
            return Ok(());
        }
        let deadline = Instant::now() + limits::READ_TIMEOUT_DEFAULT;
        let mut places = places.into_iter();
        // Large replies come a few at a time.
        while !calls.is_empty() {
            let answer =
                self.port.node.run(&mut calls, Consistency::Linearizable, deadline).await?;
            let infos = answer.body;
            calls.drain(..infos.len());
            for (info, place) in infos.into_iter().zip(&mut places) {
                let parts = if let Output::Map(parts) = info { parts } else { Vec::new() };
                let is_last = |name: &Output| *name == Output::Bytes("last-generated-id".into());
                let last = parts.into_iter().find(|(name, _)| is_last(name));
                self.call.words[place] = match last {
                    Some((_, Output::Bytes(id))) => id,
                    // There is no such stream yet.
                    Some(_) | None => "0-0".into(),
                };
            }
        }
        self.wait = self.call.wait().expect("it waited before");
        Ok(())
    }

    async fn execute<S>(
        &mut self,
        session: &mut Session,
        wire: &mut Wire<S>,
    ) -> Result<Output, Disconnected>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let until = self.wait.longest.and_then(|longest| Instant::now().checked_add(longest));
        match self.at_once().await {
            Ok(None) => {}
            Ok(Some(answer)) => return Ok(answer),
            Err(error) => return Ok(self.failure(&error)),
        }
        // The call is also copied into the queues of its keys.
        if !wire.held.park_commands(2 * memory_bytes(&self.call.words)) {
            let why = Failure::custom(
                "OOM the node has no memory left for blocked commands; wait for fewer keys, or try again later",
            );
            return Ok(why.into());
        }
        // Flush earlier replies before blocking.
        wire.send(0).await?;
        let place = match Place::join(&self.port, &self.wait).await {
            Ok(place) => place,
            Err(why) => return Ok(why.into()),
        };
        let answer = self.block(&place, until, session, wire).await;
        place.leave().await;
        answer
    }

    /// Waits in the queues until it has popped or its wait ends.
    async fn block<S>(
        &mut self,
        place: &Place,
        until: Option<Instant>,
        session: &mut Session,
        wire: &mut Wire<S>,
    ) -> Result<Output, Disconnected>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        loop {
            let call = match self.next(place, until, session, wire).await? {
                Event::Turn(key) => self.call.of_one(&key),
                Event::Ended(answer) => return Ok(answer),
                Event::TimeUp if self.saw_nothing => return Ok(Output::Nil),
                Event::TimeUp => {
                    // Other clients always came first, or the checks failed.
                    let last = self.take(self.call.clone()).await;
                    let last = last.unwrap_or_else(|error| Some(self.failure(&error)));
                    return Ok(last.unwrap_or(Output::Nil));
                }
            };
            match place.pop(self.take(call)).await {
                Ok(None) => self.saw_nothing |= self.wait.awaited.len() == 1,
                Ok(Some(answer)) => return Ok(answer),
                Err(error) if is_transient(&error) => sleep(RETRY_PAUSE).await,
                Err(error) => return Ok(self.failure(&error)),
            }
            place.end_turn();
        }
    }

    /// Pops if there is an item and no earlier waiter.
    async fn at_once(&mut self) -> Result<Option<Output>, RequestError> {
        // The local replica's state is a free hint.
        let hint = Consistency::Stale { max_staleness: None, min_applied: None };
        let mut found = self.look(hint).await.unwrap_or(None);
        if found.is_none() {
            found = self.look(Consistency::Linearizable).await?;
            self.saw_nothing = found.is_none();
        }
        let Some((awaited, is_right)) = found else { return Ok(None) };
        if is_right && self.port.lines.is_awaited(&awaited) {
            return Ok(None);
        }
        let taken = self.take(self.call.clone()).await?;
        self.saw_nothing = taken.is_none();
        Ok(taken)
    }

    /// Returns the first key that exists, and whether it has the right type.
    async fn look(
        &mut self,
        consistency: Consistency,
    ) -> Result<Option<(Awaited, bool)>, RequestError> {
        let started = Instant::now();
        let mut calls = self.wait.awaited.iter().map(|it| it.count.clone()).collect();
        let deadline = started + limits::READ_TIMEOUT_DEFAULT;
        let answered = self.port.node.run(&mut calls, consistency, deadline).await;
        self.took += started.elapsed();
        let outputs = answered?.body;
        let mut found = self.wait.awaited.iter().zip(outputs);
        let found = found.find(|(_, it)| !matches!(it, Output::Integer(0) | Output::Nil));
        Ok(found.map(|(awaited, it)| (awaited.clone(), !matches!(it, Output::Failed(_)))))
    }

    /// Pops. `None`: there was nothing.
    async fn take(&mut self, call: Call) -> Result<Option<Output>, RequestError> {
        let started = Instant::now();
        let deadline = started + limits::WRITE_TIMEOUT_DEFAULT;
        let answered = self.node.run(&mut vec![call], Consistency::default(), deadline).await;
        self.took += started.elapsed();
        let answer = answered?.body.into_iter().next();
        Ok(answer.filter(|answer| *answer != Output::Nil))
    }

    /// Waits. Messages for the client are sent meanwhile.
    async fn next<S>(
        &self,
        place: &Place,
        until: Option<Instant>,
        session: &mut Session,
        wire: &mut Wire<S>,
    ) -> Result<Event, Disconnected>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let time_up = async {
            match until {
                Some(until) => sleep_until(until).await,
                None => std::future::pending().await,
            }
        };
        tokio::pin!(time_up);
        self.client.begin_wait();
        let event = loop {
            let event = tokio::select! {
                biased;
                gone = wire.gone() => Err(gone),
                ended = self.client.wait_ended() => ended.map(|answer| Some(Event::Ended(answer))),
                key = place.turn() => Ok(Some(Event::Turn(key))),
                () = &mut time_up => Ok(Some(Event::TimeUp)),
                () = session.messages_ready(false) => Ok(None),
            };
            if let Some(event) = event? {
                break event;
            }
            session.write_replies(&mut wire.answers);
            place.step_aside(wire.send(0)).await?;
        };
        Ok(self.client.leave_wait().map_or(event, Event::Ended))
    }

    /// Returns the error reply.
    fn failure(&self, error: &RequestError) -> Output {
        let slot = self.wait.awaited.first().map(|it| Slot::of_bytes(&it.key));
        self.port.failure(error, slot, true).into()
    }
}

/// Whether a pop was certainly not applied and may succeed later, so a blocked client can retry.
fn is_transient(error: &RequestError) -> bool {
    match error {
        RequestError::Unknown(_) | RequestError::Redirect(_) => false,
        RequestError::NotApplied(why) => match why {
            Refusal::Founding { .. }
            | Refusal::NoLeader { .. }
            | Refusal::Halted { .. }
            | Refusal::TooStale { .. }
            | Refusal::Behind { .. }
            | Refusal::Overloaded { .. }
            | Refusal::LogFull { .. }
            | Refusal::Stopping { .. } => true,
            Refusal::NoCluster
            | Refusal::OldRelease
            | Refusal::Forbidden { .. }
            | Refusal::DiskFull { .. }
            | Refusal::MemoryFull { .. }
            | Refusal::KeyFull { .. }
            | Refusal::OverLimit(_) => false,
        },
    }
}
