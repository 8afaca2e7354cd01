//! A thread that drives many clients.
//!
//! Each response costs the generator one read and one write, because the next request is sent at
//! once. The hot path does not allocate, and reads the clock once per batch of responses.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use mio::Events;
use mio::event::Event;
use rand::RngExt;
use rand::rngs::SmallRng;

use super::client::Client;
use super::pace::{Pace, Poller, TIMER};
use crate::clock::{self, MILLISECOND, Nanos};
use crate::keys::Keys;
use crate::tally::Tally;
use crate::target::Target;
use crate::units;
use crate::wire::{Asked, Garbage, Verdict, Wire, Wrong};

/// Back-off after a broken connection.
const REST: Nanos = 100 * MILLISECOND;
/// Events that are taken at once.
const EVENTS: usize = 1_024;
const BUFFER_BYTES: usize = 64 << 10;

/// The configuration shared by all threads of a load.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan<'a> {
    pub(super) target: &'a Target,
    /// The requests to each server.
    pub(super) wires: &'a [Wire],
    /// How many requests a client sends together.
    pub(super) depth: usize,
    /// Which part of them are reads.
    pub(super) reads: f64,
    /// Whether it is right that keys are missing.
    pub(super) may_miss: bool,
    pub(super) timeout: Nanos,
    /// Where what came of requests is gathered, at each tick.
    pub(super) gathered: &'a Mutex<Tally>,
    pub(super) tick: Nanos,
    pub(super) stop: &'a AtomicBool,
}

/// A thread's part of a load.
#[derive(Debug)]
pub(super) struct Worker<'a> {
    plan: Plan<'a>,
    pace: Pace,
    keys: Keys,
    random: SmallRng,
    clients: Vec<Client>,
    /// How many connections each of them has.
    links: usize,
    /// Those that wait for no answer.
    idle: VecDeque<usize>,
    /// Those whose connection broke, and until when they rest.
    resting: VecDeque<(Nanos, usize)>,
    tally: Tally,
    poller: Poller,
    buffer: Vec<u8>,
    /// What was decrypted of it.
    plain: Vec<u8>,
}

impl<'a> Worker<'a> {
    /// Connects `clients`, each of which has so many `links`.
    pub(super) fn new(
        plan: Plan<'a>,
        pace: Pace,
        (keys, random): (Keys, SmallRng),
        (mut clients, links): (Vec<Client>, usize),
    ) -> io::Result<Self> {
        let poller = Poller::new()?;
        clients.iter_mut().try_for_each(|client| client.open(poller.registry()))?;
        Ok(Self {
            plan,
            pace,
            keys,
            random,
            idle: (0..clients.len()).collect(),
            resting: VecDeque::new(),
            clients,
            links,
            tally: Tally::new(),
            poller,
            buffer: vec![0; BUFFER_BYTES],
            plain: Vec::new(),
        })
    }

    /// Executes its part. Returns how much processor time that took.
    pub(super) fn run(mut self) -> io::Result<Nanos> {
        let mut events = Events::with_capacity(EVENTS);
        let mut next_tick = self.tick_after(clock::now());
        loop {
            let now = clock::now();
            if next_tick <= now {
                self.housekeeping(now);
                next_tick = self.tick_after(now);
            }
            self.begin_idle(now);
            if self.is_done(now) {
                break;
            }
            let is_free = !self.idle.is_empty() && !self.pace.is_over(now);
            let due = is_free.then(|| self.pace.due(now));
            self.poller.wait(&mut events, due, next_tick)?;
            for event in &events {
                self.handle_event(event);
            }
        }
        self.finish();
        Ok(clock::thread_cpu())
    }

    fn is_done(&self, now: Nanos) -> bool {
        let is_waited_for = self.idle.len() + self.resting.len() < self.clients.len();
        let is_too_late = self.pace.ends.saturating_add(self.plan.timeout) <= now;
        let is_over = self.pace.is_over(now) && !is_waited_for;
        is_over || is_too_late || self.plan.stop.load(Ordering::Relaxed)
    }

    /// Returns the first moment after `now` at which all threads hand over what they counted.
    fn tick_after(&self, now: Nanos) -> Nanos {
        let tick = self.plan.tick;
        let phase = self.pace.measured % tick;
        (now - phase) / tick * tick + tick + phase
    }

    fn housekeeping(&mut self, now: Nanos) {
        for id in 0..self.clients.len() {
            let client = &self.clients[id];
            if !client.is_idle() && client.began + self.plan.timeout <= now {
                self.fail(id, &self.no_answer(), now);
            }
        }
        self.hand_over();
    }

    fn hand_over(&mut self) {
        self.plan.gathered.lock().unwrap_or_else(PoisonError::into_inner).add(&self.tally);
        self.tally.clear();
    }

    /// Counts what is left at the end: nobody waits for it any more.
    fn finish(&mut self) {
        if !self.plan.stop.load(Ordering::Relaxed) {
            let lost: u64 = self.clients.iter().map(|it| it.waits_for(self.pace.measured)).sum();
            self.tally.failed(&self.no_answer(), lost);
            let late = Wrong::new("never sent", "the servers did not keep up with --rate");
            self.tally.failed(&late, self.pace.unsent(clock::now()));
        }
        self.hand_over();
    }

    fn no_answer(&self) -> Wrong {
        Wrong::new(format!("no response within {}", units::latency(self.plan.timeout)), "")
    }

    /// Has idle clients ask, as far as requests are due.
    fn begin_idle(&mut self, now: Nanos) {
        while let Some((_, id)) = self.resting.pop_front_if(|(until, _)| *until <= now) {
            self.idle.push_back(id);
        }
        while let Some(id) = self.idle.pop_front() {
            if !self.begin(id, now) {
                self.idle.push_front(id);
                return;
            }
        }
    }

    /// Has a client send its next batch. Returns whether there is something to ask.
    fn begin(&mut self, id: usize, now: Nanos) -> bool {
        self.clients[id].clear(now);
        match self.fill(id, now).and_then(|is_any| self.clients[id].send().map(|()| is_any)) {
            Ok(is_any) => is_any,
            Err(error) => {
                self.fail(id, &broken(&error), now);
                true
            }
        }
    }

    /// Writes down the next batch of a client. Returns whether it has any request.
    fn fill(&mut self, id: usize, now: Nanos) -> io::Result<bool> {
        let (client, leaders) = (&mut self.clients[id], self.plan.target.leaders.as_ref());
        let (mut server, mut writes) = (None, false);
        for _ in 0..self.plan.depth {
            let Some(due) = self.pace.take(now) else { break };
            let next = self.keys.next(&mut self.random, leaders, server, client.home());
            let Some((digits, to)) = next else {
                // All keys had their turn, or at least those that this batch's server leads.
                self.pace.left = if server.is_none() { 0 } else { self.pace.left };
                break;
            };
            let wire = &self.plan.wires[to];
            let is_write = self.plan.reads <= self.random.random::<f64>();
            let asked = if is_write { Asked::Write } else { Asked::Read(digits) };
            if server.is_none() {
                // Noted first, so that it is counted if there is no connection.
                client.asked.push_back((asked, due));
                if !client.choose(to, self.poller.registry())? && !wire.greeting.is_empty() {
                    client.out.extend_from_slice(&wire.greeting);
                    client.asked.push_front((Asked::Greeting, due));
                }
            } else {
                client.asked.push_back((asked, due));
            }
            wire.ask(&mut client.out, &digits, is_write);
            server = Some(to);
            writes |= is_write;
        }
        let wait = server.map_or(&[][..], |server| &self.plan.wires[server].wait[..]);
        if writes && !wait.is_empty() {
            client.out.extend_from_slice(wait);
            client.asked.push_back((Asked::Wait, now));
        }
        Ok(server.is_some())
    }

    fn handle_event(&mut self, event: &Event) {
        if event.token() == TIMER {
            return;
        }
        let (id, link) = (event.token().0 / self.links, event.token().0 % self.links);
        let client = &mut self.clients[id];
        let is_closed = event.is_read_closed() || event.is_error();
        if client.is_idle() || client.at != link {
            // Nothing is asked there, so all that can matter is that it was closed.
            if is_closed {
                client.close(link);
            }
        } else if let Err(error) = client.send() {
            self.fail(id, &broken(&error), clock::now());
        } else if event.is_readable() || is_closed {
            self.receive(id, is_closed);
        }
    }

    /// Reads all that has come for a client. `is_closed`: no more will.
    fn receive(&mut self, id: usize, is_closed: bool) {
        let mut buffer = std::mem::take(&mut self.buffer);
        let mut plain = std::mem::take(&mut self.plain);
        loop {
            let received = self.clients[id].receive(&mut buffer);
            let now = clock::now();
            // Less than there is room for is all that there was. An event says when there is more.
            let is_all = |length| length < buffer.len();
            let judged = match received {
                Ok(None) => break,
                Ok(Some(length)) => {
                    let is_last = is_closed && is_all(length);
                    let fresh = self.clients[id].decrypt(&buffer[..length], &mut plain);
                    let done = fresh
                        .map_err(|error| broken(&error))
                        .and_then(|fresh| self.check_responses(id, fresh, is_last, now));
                    done.map(|is_done| (is_done, is_last || !is_all(length)))
                }
                Err(error) => Err(broken(&error)),
            };
            match judged {
                Ok((false, true)) => {}
                Ok((false, false)) => break,
                Ok((true, _)) => {
                    if !self.begin(id, now) {
                        self.idle.push_back(id);
                    }
                    break;
                }
                Err(wrong) => {
                    self.fail(id, &wrong, now);
                    break;
                }
            }
        }
        (self.buffer, self.plain) = (buffer, plain);
    }

    /// Parses the received responses. Returns whether the batch is complete. `is_last`: the server
    /// closed the connection after them.
    fn check_responses(
        &mut self,
        id: usize,
        fresh: &[u8],
        is_last: bool,
        now: Nanos,
    ) -> Result<bool, Wrong> {
        let client = &mut self.clients[id];
        let wire = &self.plan.wires[client.server()];
        let mut joined = std::mem::take(&mut client.partial);
        let is_joined = !joined.is_empty();
        if is_joined {
            joined.extend_from_slice(fresh);
        }
        let bytes = if is_joined { &joined[..] } else { fresh };
        let (mut at, mut closes) = (0, is_last);
        while let Some((asked, due)) = client.asked.front().copied() {
            let answer = wire.answer(&bytes[at..], asked);
            let answer =
                answer.map_err(|Garbage(what)| Wrong::new("a malformed response", what))?;
            let Some(answer) = answer else {
                if is_joined {
                    joined.drain(..at);
                } else {
                    joined.extend_from_slice(&fresh[at..]);
                }
                client.partial = joined;
                return Ok(false);
            };
            at += answer.length;
            closes |= answer.closes;
            client.asked.pop_front();
            let counts = Counts { measured: self.pace.measured, may_miss: self.plan.may_miss, now };
            let held = (!wire.wait.is_empty()).then_some(&mut client.held);
            counts.count(&mut self.tally, (asked, due), answer.verdict, held);
        }
        if at < bytes.len() {
            return Err(Wrong::new("more responses than requests", ""));
        }
        if closes {
            client.close(client.at);
        }
        Ok(true)
    }

    /// Counts all that a client waits for as failed, and lets it begin again after a rest.
    fn fail(&mut self, id: usize, wrong: &Wrong, now: Nanos) {
        let client = &mut self.clients[id];
        // What went wrong behind the last answer is one failure, too.
        let lost = client.waits_for(self.pace.measured).max(u64::from(client.is_idle()));
        self.tally.failed(wrong, lost);
        client.close(client.at);
        client.clear(now);
        self.resting.push_back((now + REST, id));
    }
}

/// What an answer is counted by.
#[derive(Clone, Copy, Debug)]
struct Counts {
    measured: Nanos,
    may_miss: bool,
    now: Nanos,
}

impl Counts {
    /// Counts an answer. `held`: where writes wait until enough replicas have them.
    fn count(
        self,
        tally: &mut Tally,
        (asked, due): (Asked, Nanos),
        verdict: Verdict,
        held: Option<&mut Vec<Nanos>>,
    ) {
        let Self { measured, may_miss, now } = self;
        let mut right = |writes, due| {
            if measured <= due {
                tally.answered(writes, now - due, now);
            } else {
                tally.warmed_up += 1;
            }
        };
        match (asked, verdict, held) {
            (Asked::Greeting, Verdict::Right, _) => {}
            (Asked::Write, Verdict::Right, Some(held)) => held.push(due),
            (Asked::Wait, Verdict::Right, Some(held)) => {
                held.drain(..).for_each(|due| right(true, due));
            }
            (Asked::Wait, Verdict::Wrong(wrong), Some(held)) => {
                let lost = held.drain(..).filter(|due| measured <= *due).count();
                tally.failed(&wrong, lost as u64);
            }
            (_, Verdict::Right, _) => right(asked == Asked::Write, due),
            (_, Verdict::Absent, _) if may_miss => {
                right(false, due);
                tally.absent += u64::from(measured <= due);
            }
            (_, Verdict::Absent, _) => {
                let wrong = Wrong::new("no such key", "it was written earlier");
                tally.failed(&wrong, u64::from(measured <= due));
            }
            (_, Verdict::Wrong(wrong), _) => tally.failed(&wrong, u64::from(measured <= due)),
        }
    }
}

/// Returns what a connection that broke is counted as.
fn broken(error: &io::Error) -> Wrong {
    if error.kind() == ErrorKind::UnexpectedEof {
        return Wrong::new("the connection was closed", "before the response");
    }
    Wrong::new("the connection broke", error.to_string())
}
