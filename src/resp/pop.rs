//! `BLPOP`, `XREAD` and their like: pops and reads that wait until there is something to take.
//!
//! ```text
//!   look --> there is something, and nobody waits for it --> pop --> answer
//!    |                                                        |
//!    | nothing                                                | somebody else was faster
//!    +--> in line ([`super::wait_queues`]) <------------------------+
//!           |              |                    |
//!           a turn: pop    time is up: nil      the client has gone: nothing is taken
//! ```
//!
//! Waiting writes nothing to the log. A pop does, and what came of it is the answer, also that nobody knows: only what
//! was certainly not applied is tried again. So each item is delivered once at most, and one that a client never saw was
//! taken just before it went away, or it was told `UNKNOWN`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_raft::command::call::{Call, Output};
use steadfast_raft::data::Operation;
use steadfast_raft::data::wait::{Awaited, Wait};
use steadfast_raft::limits;
use steadfast_raft::node::Node;
use steadfast_raft::node::api::{Consistency, Refusal, RequestError};
use steadfast_raft::types::Slot;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep, sleep_until};

use super::clients::{Client, Gone};
use super::connection::Wire;
use super::port::Port;
use super::session::Session;
use super::wait_queues::Place;

/// Pause after a pop that was refused, before it is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A pop that waits.
struct Pop {
    port: Arc<Port>,
    /// Acts for the client, whose rights may change while it waits.
    node: Node,
    client: Arc<Client>,
    call: Call,
    wait: Wait,
    /// Whether there was nothing at some moment since it came: nil is a true answer then.
    saw_nothing: bool,
    /// How long it took, but for the waiting.
    took: Duration,
}

/// What ends a wait.
enum Event {
    /// This key has something.
    Turn(Bytes),
    /// Somebody put an end to it, with this answer.
    Ended(Output),
    /// Time is up.
    TimeUp,
}

/// Carries out a call whose client waits, and returns the answer.
pub(super) async fn pop<S>(
    call: &Call,
    wait: Wait,
    session: &mut Session,
    wire: &mut Wire<S>,
) -> Result<Output, Gone>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    if limits::BATCH_CALLS_MAX < wait.awaited.len() {
        let most = limits::BATCH_CALLS_MAX;
        return Ok(Output::Failed(format!("ERR a client waits for {most} keys at most")));
    }
    // Slices would hold on to all that came with them.
    let words = call.words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
    let call = Call { operation: call.operation, words };
    let (port, client) = (Arc::clone(&session.port), Arc::clone(&session.client));
    client.named().command = Operation::numbered(call.operation).map_or("", |it| it.name);
    let node = session.login.node.clone();
    let mut pop = Pop { port, node, client, call, wait, saw_nothing: false, took: Duration::ZERO };
    let answer = match pop.settle_ends().await {
        Ok(()) => pop.carry_out(session, wire).await?,
        Err(error) => pop.failure(&error),
    };
    let Pop { port, client, call, took, .. } = pop;
    port.took(&[call], std::slice::from_ref(&answer), &client, took);
    Ok(answer)
}

impl Pop {
    /// Finds out behind which entries a client waits that asks for new ones.
    async fn settle_ends(&mut self) -> Result<(), RequestError> {
        let (places, mut calls): (Vec<_>, Vec<_>) = self.call.open_ends().into_iter().unzip();
        if calls.is_empty() {
            return Ok(());
        }
        let deadline = Instant::now() + limits::READ_TIMEOUT_DEFAULT;
        let known = self.port.node.run(&mut calls, Consistency::Linearizable, deadline).await?;
        for (place, known) in places.into_iter().zip(known.outputs.unwrap_or_default()) {
            let parts = if let Output::Map(parts) = known { parts } else { Vec::new() };
            let is_last = |name: &Output| *name == Output::Bytes("last-generated-id".into());
            let last = parts.into_iter().find(|(name, _)| is_last(name));
            self.call.words[place] = match last {
                Some((_, Output::Bytes(id))) => id,
                // There is no such stream yet.
                Some(_) | None => "0-0".into(),
            };
        }
        self.wait = self.call.wait().expect("it waited before");
        Ok(())
    }

    async fn carry_out<S>(
        &mut self,
        session: &mut Session,
        wire: &mut Wire<S>,
    ) -> Result<Output, Gone>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let until = self.wait.longest.and_then(|longest| Instant::now().checked_add(longest));
        match self.at_once().await {
            Ok(None) => {}
            Ok(Some(answer)) => return Ok(answer),
            Err(error) => return Ok(self.failure(&error)),
        }
        // Whoever waits has the answers to all that came before.
        wire.send(0).await?;
        let place = match Place::new(&self.port, &self.wait) {
            Ok(place) => place,
            Err(why) => return Ok(why.into()),
        };
        loop {
            let call = match self.next(&place, until, session, wire).await? {
                Event::Turn(key) => self.call.of_one(&key),
                Event::Ended(answer) => return Ok(answer),
                Event::TimeUp if self.saw_nothing => return Ok(Output::Nil),
                Event::TimeUp => {
                    // Others came first all the time, or nobody could say.
                    let last = self.take(self.call.clone()).await;
                    let last = last.unwrap_or_else(|error| Some(self.failure(&error)));
                    return Ok(last.unwrap_or(Output::Nil));
                }
            };
            match place.pop(self.take(call)).await {
                Ok(None) => self.saw_nothing |= self.wait.awaited.len() == 1,
                Ok(Some(answer)) => return Ok(answer),
                Err(error) if may_pass(&error) => sleep(RETRY_PAUSE).await,
                Err(error) => return Ok(self.failure(&error)),
            }
            place.end_turn();
        }
    }

    /// Pops if there is something, and nobody waits for it.
    async fn at_once(&mut self) -> Result<Option<Output>, RequestError> {
        // What the replica here has is a hint, and costs nothing.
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

    /// Returns the first that is there, and whether it is of the right type.
    async fn look(
        &mut self,
        consistency: Consistency,
    ) -> Result<Option<(Awaited, bool)>, RequestError> {
        let started = Instant::now();
        let mut calls = self.wait.awaited.iter().map(|it| it.count.clone()).collect();
        let deadline = started + limits::READ_TIMEOUT_DEFAULT;
        let answered = self.port.node.run(&mut calls, consistency, deadline).await;
        self.took += started.elapsed();
        let outputs = answered?.outputs.unwrap_or_default();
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
        let answer = answered?.outputs.and_then(|outputs| outputs.into_iter().next());
        Ok(answer.filter(|answer| *answer != Output::Nil))
    }

    /// Waits. Messages for the client are sent meanwhile.
    async fn next<S>(
        &self,
        place: &Place,
        until: Option<Instant>,
        session: &mut Session,
        wire: &mut Wire<S>,
    ) -> Result<Event, Gone>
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
                () = session.told(false) => Ok(None),
            };
            if let Some(event) = event? {
                break event;
            }
            session.tell(wire);
            place.step_aside(wire.send(0)).await?;
        };
        Ok(self.client.leave_wait().map_or(event, Event::Ended))
    }

    /// Says why there is no answer.
    fn failure(&self, error: &RequestError) -> Output {
        let slot = self.wait.awaited.first().map(|it| Slot::of_bytes(&it.key));
        self.port.failure(error, slot, true)
    }
}

/// Whether a pop was certainly not applied, and may be later: a client that waits does not mind.
fn may_pass(error: &RequestError) -> bool {
    match error {
        RequestError::Unknown(_) | RequestError::Elsewhere(_) => false,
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
