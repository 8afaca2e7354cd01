//! A thread that drives many clients.
//!
//! Each response costs the generator one read and one write, because the next request is sent at
//! once. The hot path does not allocate, and reads the clock once per batch of responses.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};

use mio::Events;
use mio::event::Event;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;
use steadfast_client::api::units;

use super::client::LoadClient;
use super::pace::{LoadPacingSchedule, SocketPoller, TIMER_TOKEN};
use crate::clock::{self, MILLISECOND, Nanos};
use crate::keys::KeyGenerator;
use crate::tally::LoadTally;
use crate::target::LoadTarget;
use crate::wire::{
    ExpectedLoadResponseKind, LoadRequestCodec, LoadRequestFailure, LoadResponseVerdict, MalformedResponse,
};

pub(super) const RECONNECT_BACKOFF: Nanos = 100 * MILLISECOND;
const EVENTS_PER_POLL: usize = 1_024;
const READ_BUFFER_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug)]
pub(super) struct LoadWorkerConfig<'a> {
    pub(super) target: &'a LoadTarget,
    /// One codec for each server.
    pub(super) codecs: &'a [LoadRequestCodec],
    pub(super) pipeline_depth: usize,
    pub(super) read_ratio: f64,
    pub(super) allow_misses: bool,
    pub(super) timeout: Nanos,
    /// Where the threads publish their counts at each tick.
    pub(super) shared_tally: &'a Mutex<LoadTally>,
    pub(super) tick: Nanos,
    pub(super) stop: &'a AtomicBool,
}

impl LoadWorkerConfig<'_> {
    pub(super) fn timeout_failure(&self) -> LoadRequestFailure {
        LoadRequestFailure::new(format!("no response within {}", units::format_latency(self.timeout)), "")
    }
}

#[derive(Debug)]
pub(super) struct LoadWorker<'a> {
    config: LoadWorkerConfig<'a>,
    schedule: LoadPacingSchedule,
    keys: KeyGenerator,
    random: SmallRng,
    clients: Vec<LoadClient>,
    connections_per_client: usize,
    /// Clients without pending requests.
    idle: VecDeque<usize>,
    /// Clients whose connection broke, and when they may retry.
    backing_off: VecDeque<(Nanos, usize)>,
    tally: LoadTally,
    poller: SocketPoller,
    buffer: Vec<u8>,
    plaintext: Vec<u8>,
}

impl<'a> LoadWorker<'a> {
    /// Connects `clients`.
    pub(super) fn new(
        config: LoadWorkerConfig<'a>,
        schedule: LoadPacingSchedule,
        (keys, random): (KeyGenerator, SmallRng),
        (mut clients, connections_per_client): (Vec<LoadClient>, usize),
    ) -> io::Result<Self> {
        let poller = SocketPoller::new()?;
        clients.iter_mut().try_for_each(|client| client.connect_all(poller.registry()))?;
        Ok(Self {
            config,
            schedule,
            keys,
            random,
            idle: (0..clients.len()).collect(),
            backing_off: VecDeque::new(),
            clients,
            connections_per_client,
            tally: LoadTally::new(),
            poller,
            buffer: vec![0; READ_BUFFER_BYTES],
            plaintext: Vec::new(),
        })
    }

    /// Runs the worker's load, and returns the processor time that it took.
    pub(super) fn run_and_return_cpu_time(mut self) -> io::Result<Nanos> {
        let mut events = Events::with_capacity(EVENTS_PER_POLL);
        let mut next_tick = self.next_tick_after(clock::now());
        loop {
            let now = clock::now();
            if next_tick <= now {
                self.time_out_and_publish_tally(now);
                next_tick = self.next_tick_after(now);
            }
            self.start_idle_clients(now);
            if self.is_done(now) {
                break;
            }
            let is_free = !self.idle.is_empty() && !self.schedule.is_finished(now);
            let due = is_free.then(|| self.schedule.next_due(now));
            self.poller.wait(&mut events, due, next_tick)?;
            for event in &events {
                self.handle_event(event);
            }
        }
        self.fail_outstanding();
        Ok(clock::thread_cpu_time())
    }

    fn is_done(&self, now: Nanos) -> bool {
        let is_waited_for = self.idle.len() + self.backing_off.len() < self.clients.len();
        let is_too_late = self.schedule.end.saturating_add(self.config.timeout) <= now;
        let is_over = self.schedule.is_finished(now) && !is_waited_for;
        is_over || is_too_late || self.config.stop.load(Ordering::Relaxed)
    }

    /// Returns the first time after `now` at which all threads publish their counts.
    fn next_tick_after(&self, now: Nanos) -> Nanos {
        let tick = self.config.tick;
        let phase = self.schedule.measure_from % tick;
        (now - phase) / tick * tick + tick + phase
    }

    fn time_out_and_publish_tally(&mut self, now: Nanos) {
        for id in 0..self.clients.len() {
            let client = &self.clients[id];
            if !client.is_idle() && client.batch_started + self.config.timeout <= now {
                self.fail_batch_and_back_off(id, &self.config.timeout_failure(), now);
            }
        }
        self.publish_tally();
    }

    fn publish_tally(&mut self) {
        self.config.shared_tally.lock().merge(&self.tally);
        self.tally.clear();
    }

    /// Counts the requests that are left at the end as failures.
    fn fail_outstanding(&mut self) {
        if !self.config.stop.load(Ordering::Relaxed) {
            let lost: u64 = self.clients.iter().map(|it| it.pending_count_since(self.schedule.measure_from)).sum();
            self.tally.record_failures(&self.config.timeout_failure(), lost);
            let late = LoadRequestFailure::new("never sent", "the servers did not keep up with --rate");
            self.tally.record_failures(&late, self.schedule.overdue_count(clock::now()));
        }
        self.publish_tally();
    }

    /// Starts a batch on each idle client, as long as requests are due.
    fn start_idle_clients(&mut self, now: Nanos) {
        while let Some((_, id)) = self.backing_off.pop_front_if(|(until, _)| *until <= now) {
            self.idle.push_back(id);
        }
        while let Some(id) = self.idle.pop_front() {
            if !self.send_next_batch(id, now) {
                self.idle.push_front(id);
                return;
            }
        }
    }

    /// Sends a client's next batch. Returns whether there was anything to send.
    fn send_next_batch(&mut self, id: usize, now: Nanos) -> bool {
        self.clients[id].reset_for_new_batch(now);
        match self.encode_next_batch(id, now).and_then(|is_any| self.clients[id].flush_requests().map(|()| is_any)) {
            Ok(is_any) => is_any,
            Err(error) => {
                self.fail_batch_and_back_off(id, &connection_failure(&error), now);
                true
            }
        }
    }

    /// Returns whether the batch has any request.
    fn encode_next_batch(&mut self, id: usize, now: Nanos) -> io::Result<bool> {
        let (client, leaders) = (&mut self.clients[id], self.config.target.leaders.as_ref());
        let (mut server, mut writes) = (None, false);
        for _ in 0..self.config.pipeline_depth {
            let Some(due) = self.schedule.take_due(now) else { break };
            let next = self.keys.next_key_and_server(&mut self.random, leaders, server, client.home_server());
            let Some((digits, to)) = next else {
                // All keys had their turn, or at least those that this batch's server leads.
                self.schedule.remaining = if server.is_none() { 0 } else { self.schedule.remaining };
                break;
            };
            let wire = &self.config.codecs[to];
            let is_write = self.config.read_ratio <= self.random.random::<f64>();
            let asked = if is_write { ExpectedLoadResponseKind::Write } else { ExpectedLoadResponseKind::Read(digits) };
            if server.is_none() {
                // Noted first, so that it is counted if there is no connection.
                client.pending.push_back((asked, due));
                if !client.select_conn_and_check_reused(to, self.poller.registry())? && !wire.greeting.is_empty() {
                    client.out.extend_from_slice(&wire.greeting);
                    client.pending.push_front((ExpectedLoadResponseKind::Greeting, due));
                }
            } else {
                client.pending.push_back((asked, due));
            }
            wire.encode_request(&mut client.out, &digits, is_write);
            server = Some(to);
            writes |= is_write;
        }
        let wait = server.map_or(&[][..], |server| &self.config.codecs[server].wait[..]);
        if writes && !wait.is_empty() {
            client.out.extend_from_slice(wait);
            client.pending.push_back((ExpectedLoadResponseKind::Wait, now));
        }
        Ok(server.is_some())
    }

    fn handle_event(&mut self, event: &Event) {
        if event.token() == TIMER_TOKEN {
            return;
        }
        let (id, link) = (event.token().0 / self.connections_per_client, event.token().0 % self.connections_per_client);
        let client = &mut self.clients[id];
        let is_closed = event.is_read_closed() || event.is_error();
        if client.is_idle() || client.current != link {
            // Nothing is asked there, so all that can matter is that it was closed.
            if is_closed {
                client.close_connection(link);
            }
        } else if let Err(error) = client.flush_requests() {
            self.fail_batch_and_back_off(id, &connection_failure(&error), clock::now());
        } else if event.is_readable() || is_closed {
            self.read_responses(id, is_closed);
        }
    }

    /// `is_closed`: the server has closed the connection.
    fn read_responses(&mut self, id: usize, is_closed: bool) {
        let mut buffer = std::mem::take(&mut self.buffer);
        let mut plain = std::mem::take(&mut self.plaintext);
        loop {
            let received = self.clients[id].read_available(&mut buffer);
            let now = clock::now();
            // Less than there is room for is all that there was. An event says when there is more.
            let is_all = |length| length < buffer.len();
            let judged = match received {
                Ok(None) => break,
                Ok(Some(length)) => {
                    let is_last = is_closed && is_all(length);
                    let fresh = self.clients[id].decrypt(&buffer[..length], &mut plain);
                    let done = fresh
                        .map_err(|error| connection_failure(&error))
                        .and_then(|fresh| self.tally_responses_is_batch_done(id, fresh, is_last, now));
                    done.map(|is_done| (is_done, is_last || !is_all(length)))
                }
                Err(error) => Err(connection_failure(&error)),
            };
            match judged {
                Ok((false, true)) => {}
                Ok((false, false)) => break,
                Ok((true, _)) => {
                    if !self.send_next_batch(id, now) {
                        self.idle.push_back(id);
                    }
                    break;
                }
                Err(wrong) => {
                    self.fail_batch_and_back_off(id, &wrong, now);
                    break;
                }
            }
        }
        (self.buffer, self.plaintext) = (buffer, plain);
    }

    /// Parses the received responses. Returns whether the batch is complete. `is_last`: the server
    /// closed the connection after them.
    fn tally_responses_is_batch_done(
        &mut self,
        id: usize,
        fresh: &[u8],
        is_last: bool,
        now: Nanos,
    ) -> Result<bool, LoadRequestFailure> {
        let client = &mut self.clients[id];
        let wire = &self.config.codecs[client.current_server()];
        let mut joined = std::mem::take(&mut client.partial);
        let is_joined = !joined.is_empty();
        if is_joined {
            joined.extend_from_slice(fresh);
        }
        let bytes = if is_joined { &joined[..] } else { fresh };
        let (mut at, mut closes) = (0, is_last);
        while let Some((asked, due)) = client.pending.front().copied() {
            let response = wire.check_response(&bytes[at..], asked);
            let response =
                response.map_err(|MalformedResponse(what)| LoadRequestFailure::new("a malformed response", what))?;
            let Some(response) = response else {
                if is_joined {
                    joined.drain(..at);
                } else {
                    joined.extend_from_slice(&fresh[at..]);
                }
                client.partial = joined;
                return Ok(false);
            };
            at += response.total_bytes;
            closes |= response.closes_connection;
            client.pending.pop_front();
            let counts = LoadResponseTallier {
                measure_from: self.schedule.measure_from,
                allow_misses: self.config.allow_misses,
                now,
            };
            let held = (!wire.wait.is_empty()).then_some(&mut client.awaiting_replicas);
            counts.record(&mut self.tally, (asked, due), response.verdict, held);
        }
        if at < bytes.len() {
            return Err(LoadRequestFailure::new("more responses than requests", ""));
        }
        if closes {
            client.close_connection(client.current);
        }
        Ok(true)
    }

    /// Counts a client's pending requests as failed, and backs off.
    fn fail_batch_and_back_off(&mut self, id: usize, wrong: &LoadRequestFailure, now: Nanos) {
        let client = &mut self.clients[id];
        // What went wrong behind the last answer is one failure, too.
        let lost = client.pending_count_since(self.schedule.measure_from).max(u64::from(client.is_idle()));
        self.tally.record_failures(wrong, lost);
        client.close_connection(client.current);
        client.reset_for_new_batch(now);
        self.backing_off.push_back((now + RECONNECT_BACKOFF, id));
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct LoadResponseTallier {
    pub(super) measure_from: Nanos,
    pub(super) allow_misses: bool,
    pub(super) now: Nanos,
}

impl LoadResponseTallier {
    /// Counts a response in `tally`. `held`: where writes wait until enough replicas have them.
    pub(super) fn record(
        self,
        tally: &mut LoadTally,
        (asked, due): (ExpectedLoadResponseKind, Nanos),
        verdict: LoadResponseVerdict,
        held: Option<&mut Vec<Nanos>>,
    ) {
        let Self { measure_from, allow_misses, now } = self;
        let mut right = |writes, due| {
            if measure_from <= due {
                tally.record_success(writes, now - due, now);
            } else {
                tally.warm_up_count += 1;
            }
        };
        match (asked, verdict, held) {
            (ExpectedLoadResponseKind::Greeting, LoadResponseVerdict::Correct, _) => {}
            (ExpectedLoadResponseKind::Write, LoadResponseVerdict::Correct, Some(held)) => held.push(due),
            (ExpectedLoadResponseKind::Wait, LoadResponseVerdict::Correct, Some(held)) => {
                held.drain(..).for_each(|due| right(true, due));
            }
            (ExpectedLoadResponseKind::Wait, LoadResponseVerdict::Failed(wrong), Some(held)) => {
                let lost = held.drain(..).filter(|due| measure_from <= *due).count();
                tally.record_failures(&wrong, lost as u64);
            }
            (_, LoadResponseVerdict::Correct, _) => right(asked == ExpectedLoadResponseKind::Write, due),
            (_, LoadResponseVerdict::Miss, _) if allow_misses => {
                right(false, due);
                tally.misses += u64::from(measure_from <= due);
            }
            (_, LoadResponseVerdict::Miss, _) => {
                let wrong = LoadRequestFailure::new("no such key", "it was written earlier");
                tally.record_failures(&wrong, u64::from(measure_from <= due));
            }
            (_, LoadResponseVerdict::Failed(wrong), _) => tally.record_failures(&wrong, u64::from(measure_from <= due)),
        }
    }
}

fn connection_failure(error: &io::Error) -> LoadRequestFailure {
    if error.kind() == ErrorKind::UnexpectedEof {
        return LoadRequestFailure::new("the connection was closed", "before the response");
    }
    LoadRequestFailure::new("the connection broke", error.to_string())
}
