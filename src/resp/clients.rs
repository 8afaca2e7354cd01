//! The registry of connected clients, as in `CLIENT LIST`, and how to close their connections.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use steadfast_state::commands::args::{NOT_AN_INTEGER, SYNTAX_ERROR, integer, wrong_number_for};
use steadfast_state::entry::call::Output;
use steadfast_state::failure::Failure;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::reply::too_many_for;
use crate::access::DEFAULT_USER;

/// The client disconnected, or its connection must close.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the client has gone")]
pub(super) struct Disconnected;

/// A filter that selects clients.
type IsMeant = Box<dyn Fn(&Client) -> bool>;

/// All clients connected to a port.
#[derive(Debug)]
pub(super) struct Clients {
    /// Times are counted from here, in milliseconds.
    began: Instant,
    connected: Mutex<BTreeMap<u64, Arc<Client>>>,
    last: AtomicU64,
}

#[derive(Debug)]
pub(super) struct Client {
    /// Its unique id.
    pub(super) number: u64,
    address: SocketAddr,
    local: SocketAddr,
    came: u64,
    asked: AtomicU64,
    named: Mutex<Named>,
    must_leave: AtomicBool,
    is_cut: AtomicBool,
    wakeup: Notify,
}

/// A client's self-reported details and last command.
#[derive(Clone, Debug, Default)]
pub(super) struct Named {
    pub(super) name: Bytes,
    /// The authenticated user, if any.
    pub(super) user: Option<String>,
    pub(super) library: Bytes,
    pub(super) library_version: Bytes,
    pub(super) protocol: u8,
    pub(super) command: &'static str,
    /// How many channels, patterns and shard channels it listens to.
    pub(super) subscriptions: [usize; 3],
    pub(super) wait: Wait,
}

/// Whether a client is in a blocking command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Wait {
    #[default]
    Not,
    Waits,
    /// It was unblocked, with this reply.
    Ended(Output),
}

impl Default for Clients {
    fn default() -> Self {
        Self { began: Instant::now(), connected: Mutex::default(), last: AtomicU64::new(0) }
    }
}

impl Clients {
    /// Registers a client.
    pub(super) fn enter(&self, address: SocketAddr, local: SocketAddr) -> Arc<Client> {
        let now = self.now();
        let client = Arc::new(Client {
            number: self.last.fetch_add(1, Relaxed) + 1,
            address,
            local,
            came: now,
            asked: AtomicU64::new(now),
            named: Mutex::default(),
            must_leave: AtomicBool::new(false),
            is_cut: AtomicBool::new(false),
            wakeup: Notify::new(),
        });
        self.connected().insert(client.number, Arc::clone(&client));
        client
    }

    /// Unregisters a client.
    pub(super) fn leave(&self, client: &Client) {
        self.connected().remove(&client.number);
    }

    /// Returns how many there are.
    pub(super) fn count(&self) -> usize {
        self.connected().len()
    }

    /// Returns how many there have been.
    pub(super) fn total(&self) -> u64 {
        self.last.load(Relaxed)
    }

    /// Closes each connection once its pending replies are sent.
    pub(super) fn dismiss(&self) {
        for client in self.connected().values() {
            client.must_leave.store(true, Relaxed);
            client.wakeup.notify_one();
        }
    }

    /// Records a client's request.
    pub(super) fn asks(&self, client: &Client) {
        client.asked.store(self.now(), Relaxed);
    }

    pub(super) fn list(&self, words: &[Bytes]) -> Result<Output, Failure> {
        let wanted = match words {
            [] => None,
            [what, of] if what.eq_ignore_ascii_case(b"TYPE") => {
                let of = of.to_ascii_lowercase();
                let known = [&b"normal"[..], b"master", b"replica", b"slave", b"pubsub"];
                if !known.contains(&&of[..]) {
                    let of = of.escape_ascii();
                    return Err(format!("Unknown client type '{of}'").into());
                }
                let connected = self.connected();
                let alike = connected.values().filter(|client| client.kind().as_bytes() == of);
                Some(alike.map(|client| client.number).collect())
            }
            [what, numbers @ ..] if what.eq_ignore_ascii_case(b"ID") && !numbers.is_empty() => {
                let numbers = numbers.iter().map(|it| integer(it).map(i64::cast_unsigned));
                let numbers = numbers.collect::<Option<Vec<_>>>();
                Some(numbers.ok_or("Invalid client ID")?)
            }
            _ => return Err(SYNTAX_ERROR),
        };
        let now = self.now();
        let mut lines = String::new();
        for client in self.connected().values() {
            if wanted.as_ref().is_none_or(|wanted| wanted.contains(&client.number)) {
                client.describe(now, &mut lines);
            }
        }
        Ok(Output::Bytes(lines.into()))
    }

    /// Describes one client, as `CLIENT INFO` does.
    pub(super) fn describe(&self, client: &Client) -> Output {
        let mut line = String::new();
        client.describe(self.now(), &mut line);
        Output::Bytes(line.into())
    }

    /// Answers `CLIENT KILL`, which `me` asks for.
    pub(super) fn kill(&self, words: &[Bytes], me: &Client) -> Result<Output, Failure> {
        if words.is_empty() {
            return Err(wrong_number_for("CLIENT", b"KILL"));
        }
        if let [address] = words {
            let connected = self.connected();
            let found = connected.values().find(|it| it.address.to_string().as_bytes() == address);
            found.ok_or("No such client")?.cut();
            return Ok(Output::Done);
        }
        let (filters, rest) = words.as_chunks();
        if !rest.is_empty() {
            return Err(SYNTAX_ERROR);
        }
        let mut spares_me = true;
        let mut is_meant: Vec<IsMeant> = Vec::new();
        for [what, of] in filters {
            let of = of.clone();
            is_meant.push(match what.to_ascii_uppercase().as_slice() {
                b"ID" => {
                    let of = number(&of).ok_or("client-id should be greater than 0")?;
                    Box::new(move |client| client.number == of)
                }
                b"ADDR" => Box::new(move |it| it.address.to_string().as_bytes() == of),
                b"LADDR" => Box::new(move |it| it.local.to_string().as_bytes() == of),
                b"USER" => {
                    Box::new(move |it| it.named().user.as_deref().unwrap_or(DEFAULT_USER) == of)
                }
                b"TYPE" => {
                    let kinds = ["normal", "pubsub", "master", "replica", "slave"];
                    if !kinds.iter().any(|kind| of.eq_ignore_ascii_case(kind.as_bytes())) {
                        let why = format!("Unknown client type '{}'", of.escape_ascii());
                        return Err(why.into());
                    }
                    Box::new(move |it| of.eq_ignore_ascii_case(it.kind().as_bytes()))
                }
                b"SKIPME" if of.eq_ignore_ascii_case(b"YES") => continue,
                b"SKIPME" if of.eq_ignore_ascii_case(b"NO") => {
                    spares_me = false;
                    continue;
                }
                _ => return Err(SYNTAX_ERROR),
            });
        }
        let connected = self.connected();
        let meant = connected.values().filter(|client| {
            let is_spared = spares_me && client.number == me.number;
            !is_spared && is_meant.iter().all(|is_meant| is_meant(client))
        });
        Ok(Output::Integer(meant.map(|client| client.cut()).count().try_into().unwrap_or(i64::MAX)))
    }

    pub(super) fn unblock(&self, words: &[Bytes]) -> Result<Output, Failure> {
        let (of, answer) = match words {
            [of] => (of, Output::Nil),
            [of, how] if how.eq_ignore_ascii_case(b"TIMEOUT") => (of, Output::Nil),
            [of, how] if how.eq_ignore_ascii_case(b"ERROR") => {
                let why = Failure::custom("UNBLOCKED client unblocked via CLIENT UNBLOCK");
                (of, why.into())
            }
            [_, _] => return Err("CLIENT UNBLOCK reason should be TIMEOUT or ERROR".into()),
            [] => return Err(wrong_number_for("CLIENT", b"UNBLOCK")),
            _ => return Err(too_many_for("CLIENT", b"UNBLOCK")),
        };
        let of = integer(of).ok_or(NOT_AN_INTEGER)?;
        let of = u64::try_from(of).ok().and_then(|of| self.connected().get(&of).cloned());
        Ok(Output::Integer(of.is_some_and(|client| client.end_wait(answer)).into()))
    }

    fn now(&self) -> u64 {
        millis(self.began.elapsed())
    }

    fn connected(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Client>>> {
        self.connected.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Client {
    /// Returns its self-reported details.
    pub(super) fn named(&self) -> MutexGuard<'_, Named> {
        self.named.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns its Redis client type.
    fn kind(&self) -> &'static str {
        if self.named().subscriptions == [0; 3] { "normal" } else { "pubsub" }
    }

    /// Closes its connection, even if it is waiting.
    pub(super) fn cut(&self) {
        self.is_cut.store(true, Relaxed);
        self.wakeup.notify_one();
    }

    fn is_cut(&self) -> bool {
        self.is_cut.load(Relaxed)
    }

    /// Whether its connection must close after the reply.
    pub(super) fn is_dismissed(&self) -> bool {
        self.must_leave.load(Relaxed)
    }

    /// Waits until its connection must close while idle.
    pub(super) async fn must_leave(&self) {
        while !self.is_cut() && !self.is_dismissed() {
            self.wakeup.notified().await;
        }
    }

    /// Waits until its connection must close mid-request.
    pub(super) async fn cut_off(&self) {
        while !self.is_cut() {
            self.wakeup.notified().await;
        }
    }

    pub(super) fn begin_wait(&self) {
        self.named().wait = Wait::Waits;
    }

    /// Marks it as no longer blocked. Returns the reply, if another client unblocked it.
    pub(super) fn leave_wait(&self) -> Option<Output> {
        match std::mem::replace(&mut self.named().wait, Wait::Not) {
            Wait::Ended(answer) => Some(answer),
            Wait::Waits | Wait::Not => None,
        }
    }

    /// Waits until it is unblocked. Fails if its connection must close.
    pub(super) async fn wait_ended(&self) -> Result<(), Disconnected> {
        loop {
            if self.is_cut() || self.is_dismissed() {
                return Err(Disconnected);
            }
            if matches!(self.named().wait, Wait::Ended(_)) {
                return Ok(());
            }
            self.wakeup.notified().await;
        }
    }

    fn end_wait(&self, answer: Output) -> bool {
        let mut named = self.named();
        let waits = named.wait == Wait::Waits;
        if waits {
            named.wait = Wait::Ended(answer);
            self.wakeup.notify_one();
        }
        waits
    }

    fn describe(&self, now: u64, out: &mut String) {
        let Self { number, address, local, .. } = self;
        let (age, idle) =
            (now.saturating_sub(self.came), now.saturating_sub(self.asked.load(Relaxed)));
        let Named { name, user, library, library_version, protocol, command, subscriptions, wait } =
            &*self.named();
        let user = user.as_deref().unwrap_or(DEFAULT_USER);
        let [sub, psub, ssub] = subscriptions;
        let flag = match (wait, subscriptions) {
            (Wait::Waits | Wait::Ended(_), _) => 'b',
            (Wait::Not, [0, 0, 0]) => 'N',
            (Wait::Not, _) => 'P',
        };
        writeln!(
            out,
            "id={number} addr={address} laddr={local} name={} age={} idle={} flags={flag} db=0 sub={sub} psub={psub} \
             ssub={ssub} cmd={} user={user} redir=-1 resp={protocol} lib-name={} lib-ver={}",
            name.escape_ascii(),
            age / 1_000,
            idle / 1_000,
            command.to_ascii_lowercase(),
            library.escape_ascii(),
            library_version.escape_ascii(),
        )
        .expect("a text takes all");
    }
}

fn number(word: &Bytes) -> Option<u64> {
    u64::try_from(integer(word)?).ok().filter(|number| 0 < *number)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn enter(clients: &Clients, port: u16) -> Arc<Client> {
        clients.enter(([127, 0, 0, 1], port).into(), ([127, 0, 0, 1], 7501).into())
    }

    fn words(text: &'static str) -> Vec<Bytes> {
        text.split_whitespace().map(Bytes::from).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn who_is_dismissed_may_finish() {
        let clients = Clients::default();
        let client = enter(&clients, 1);
        assert_eq!(client.must_leave().now_or_never(), None);
        clients.dismiss();
        assert_eq!(client.cut_off().now_or_never(), None);
        assert_eq!(client.must_leave().now_or_never(), Some(()));
    }

    #[tokio::test(start_paused = true)]
    async fn clients_are_listed_and_killed_by_what_they_are() {
        let clients = Clients::default();
        let [me, other, third] = [1, 2, 3].map(|port| enter(&clients, port));
        let listed = |text| {
            let Output::Bytes(lines) = clients.list(&words(text))? else { panic!("a text") };
            Ok::<_, Failure>(lines.iter().filter(|byte| **byte == b'\n').count())
        };
        assert_eq!((listed(""), listed("ID 1 3 7"), listed("TYPE replica")), (Ok(3), Ok(2), Ok(0)));
        assert!(listed("TYPE x").is_err() && listed("ID x").is_err() && listed("X").is_err());
        let kill = |text| clients.kill(&words(text), &me);
        assert_eq!(kill("127.0.0.1:9"), Err("No such client".into()));
        assert_eq!(kill("ID 2 ADDR 127.0.0.1:3"), Ok(Output::Integer(0)));
        assert_eq!(kill("ID 2"), Ok(Output::Integer(1)));
        assert_eq!([me.is_cut(), other.is_cut(), third.is_cut()], [false, true, false]);
        assert_eq!(kill("TYPE normal"), Ok(Output::Integer(3 - 1)));
        assert_eq!(kill("LADDR 127.0.0.1:7501 SKIPME no"), Ok(Output::Integer(3)));
        assert!(kill("ID 0").is_err() && kill("NAME x").is_err() && kill("").is_err());
        clients.leave(&other);
        assert_eq!((clients.count(), clients.total()), (2, 3));
    }
}
