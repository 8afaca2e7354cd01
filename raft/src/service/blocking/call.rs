//! Blocking pops and reads: `BLPOP`, `XREAD` and similar.
//!
//! ```text
//!   check --> there is an item, and no earlier waiter -----> pop --> reply
//!    |                                                        |
//!    | nothing                                                | another client was faster
//!    +--> queued ([`super::queues`]) <------------------------+
//!           |              |                    |
//!           a turn: pop    timeout: nil         the client disconnected: nothing is taken
//! ```
//!
//! Waiting writes nothing to the log. A pop does, and its outcome is the reply, even if unknown: only a pop that was
//! certainly not applied is retried. So each item is delivered at most once; if a client never saw one, it was popped
//! just before the client disconnected, or the client got `UNKNOWN`.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_state::commands::wait::{Awaited, Wait};
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::failure::Failure;
use tokio::time::{Instant, sleep, sleep_until};

use super::queues::{QueuePlace, WaitQueues};
use crate::node::api::{Consistency, Refusal, RequestError};
use crate::service::Node;

/// Pause before a rejected pop is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A call that waits for an item. Its protocol drives it, and watches the client meanwhile.
#[derive(Debug)]
pub struct BlockingCall {
    queues: Arc<WaitQueues>,
    /// Acts for the client, whose rights may change while it waits.
    node: Node,
    call: Call,
    wait: Wait,
    until: Option<Instant>,
    /// Whether the keys were seen empty since it arrived, which makes nil a correct reply.
    saw_nothing: bool,
    took: Duration,
}

/// What ends a wait in the queues.
#[derive(Debug)]
pub enum Turn {
    /// This key has something.
    Key(Bytes),
    /// The time is up.
    Timeout,
}

impl BlockingCall {
    /// Prepares a call, with what [`Call::wait`] has returned for it.
    pub fn new(queues: Arc<WaitQueues>, node: Node, call: Call, wait: Wait) -> Self {
        Self { queues, node, call, wait, until: None, saw_nothing: false, took: Duration::ZERO }
    }

    /// Returns the call.
    pub fn call(&self) -> &Call {
        &self.call
    }

    /// Returns its execution time so far, without the wait.
    pub fn took(&self) -> Duration {
        self.took
    }

    /// Starts its timeout, and returns its reply if it need not wait.
    pub async fn start(&mut self) -> Result<Option<Output>, RequestError> {
        self.settle_ends().await?;
        self.until = self.wait.longest.and_then(|longest| Instant::now().checked_add(longest));
        self.at_once().await
    }

    /// Joins the queues of its keys.
    pub async fn join(&self) -> Result<QueuePlace, Failure> {
        QueuePlace::join(&self.queues, &self.wait).await
    }

    /// Waits for a turn. It takes nothing, so it may be cancelled.
    pub async fn next_turn(&self, place: &QueuePlace) -> Turn {
        let timeout = async {
            match self.until {
                Some(until) => sleep_until(until).await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            key = place.turn() => Turn::Key(key),
            () = timeout => Turn::Timeout,
        }
    }

    /// Uses a turn, and returns the reply. `None`: it goes on waiting. Cancelling this may lose an item.
    pub async fn take_turn(
        &mut self,
        place: &QueuePlace,
        turn: Turn,
    ) -> Result<Option<Output>, RequestError> {
        let call = match turn {
            Turn::Key(key) => self.call.of_one(&key),
            Turn::Timeout if self.saw_nothing => return Ok(Some(Output::Nil)),
            // Other clients always came first, or the checks failed.
            Turn::Timeout => return Ok(self.take(self.call.clone()).await?.or(Some(Output::Nil))),
        };
        match place.pop(self.take(call)).await {
            Ok(None) => self.saw_nothing |= self.wait.awaited.len() == 1,
            Err(error) if is_transient(&error) => sleep(RETRY_PAUSE).await,
            ended => return ended,
        }
        place.end_turn();
        Ok(None)
    }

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
                self.queues.node.run(&mut calls, Consistency::Linearizable, deadline).await?;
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
        if is_right && self.queues.is_awaited(&awaited) {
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
        let answered = self.queues.node.run(&mut calls, consistency, deadline).await;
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
