//! The registry of connected clients, as in `CLIENT LIST`, and how to close their connections.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use steadfast_client::api::activity::{ClientProtocol, ClientView};
use steadfast_codec::types::Database;
use steadfast_state::commands::args::{NOT_AN_INTEGER, SYNTAX_ERROR, parse_integer, subcommand_arity_error};
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::Failure;
use tokio::time::Instant;

use super::client_id::{ClientIdRange, NUMBER_MAX};
use super::reply::{report_reply, too_many_args_error};
use super::tracking::inbox::InvalidationInbox;
use crate::access::DEFAULT_USER;

/// The client disconnected, or its connection must close.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the client has gone")]
pub(crate) struct RedisClientDisconnected;

/// For how long after its last `INFO` or `PING` a client counts as watching the node.
const POLLING_GAP_MAX_MS: u64 = 2_000;

/// Fields of a client's description that are not measured here, but without which libraries cannot parse it.
pub(super) const PLACEHOLDER_FIELDS: &str =
    "fd=-1 multi=-1 qbuf=0 qbuf-free=0 argv-mem=0 obl=0 oll=0 omem=0 tot-mem=0 events=r";

type ClientFilter = Box<dyn Fn(&RedisClientInfo) -> bool>;

#[derive(Debug)]
pub(crate) struct RedisClientRegistry {
    /// The clients' times are counted from this instant, in milliseconds.
    began: Instant,
    /// The connected clients, by connection number.
    connected: Mutex<BTreeMap<u64, Arc<RedisClientInfo>>>,
    accepted: AtomicU64,
    /// When the node closes its clients' connections, if it has announced that.
    closes_at: AtomicU64,
}

#[derive(Debug)]
pub(crate) struct RedisClientInfo {
    /// The last part of the client's [id](super::client_id). The other parts are known once the node is in a cluster.
    pub(super) number: u64,
    address: SocketAddr,
    local: SocketAddr,
    connected_at: u64,
    last_request_at: AtomicU64,
    details: Mutex<RedisClientDetails>,
    /// Whether the name of the client's latest command is in lower case.
    uses_lower_case: AtomicBool,
    /// Whether the client has shown that it [waits out an outage](super::patience).
    is_patient: AtomicBool,
    must_close: AtomicBool,
    is_aborted: AtomicBool,
    wakeup: AtomicWaker,
    pub(super) invalidations: InvalidationInbox,
}

/// A client's self-reported details and last command.
#[derive(Clone, Debug, Default)]
pub(crate) struct RedisClientDetails {
    pub(super) name: Bytes,
    /// The authenticated user, if any.
    pub(crate) user: Option<String>,
    pub(super) library: Bytes,
    pub(super) library_version: Bytes,
    pub(super) protocol: u8,
    pub(super) db: Database,
    pub(super) command: &'static str,
    pub(super) subcommand: Option<&'static str>,
    pub(super) allows_stale_reads: bool,
    /// How many channels, patterns and shard channels the client listens to.
    pub(super) subscriptions: [usize; 3],
    pub(super) block_state: ClientBlockState,
    /// Set while the client tracks keys: the id of the client that gets the invalidations, or 0 for itself.
    pub(super) tracking_redirect: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum ClientBlockState {
    #[default]
    NotBlocked,
    Blocked,
    Unblocked(RedisReply),
}

impl Default for RedisClientRegistry {
    fn default() -> Self {
        let (connected, accepted, closes_at) = Default::default();
        Self { began: Instant::now(), connected, accepted, closes_at }
    }
}

impl RedisClientRegistry {
    pub(crate) fn register(&self, address: SocketAddr, local: SocketAddr) -> Arc<RedisClientInfo> {
        let (now, mut connected) = (self.now_ms(), self.connected.lock());
        let number = loop {
            let number = self.accepted.fetch_add(1, Relaxed) % NUMBER_MAX + 1;
            if !connected.contains_key(&number) {
                break number;
            }
        };
        let client = Arc::new(RedisClientInfo {
            number,
            address,
            local,
            connected_at: now,
            last_request_at: AtomicU64::new(now),
            details: Mutex::default(),
            uses_lower_case: AtomicBool::new(false),
            is_patient: AtomicBool::new(false),
            must_close: AtomicBool::new(false),
            is_aborted: AtomicBool::new(false),
            wakeup: AtomicWaker::new(),
            invalidations: InvalidationInbox::default(),
        });
        connected.insert(number, Arc::clone(&client));
        client
    }

    pub(super) fn unregister(&self, client: &RedisClientInfo) {
        self.connected.lock().remove(&client.number);
    }

    pub(super) fn find(&self, id: u64, ids: ClientIdRange) -> Option<Arc<RedisClientInfo>> {
        self.connected.lock().get(&ids.number(id)?).cloned()
    }

    pub(crate) fn connected_count(&self) -> usize {
        self.connected.lock().len()
    }

    pub(super) fn subscribed_count(&self) -> usize {
        self.connected.lock().values().filter(|client| client.lock_details().subscriptions != [0; 3]).count()
    }

    pub(crate) fn connections_ever_accepted(&self) -> u64 {
        self.accepted.load(Relaxed)
    }

    /// Closes each connection once its pending replies are sent.
    pub(super) fn close_all_gracefully(&self) {
        self.close_gracefully(|_| true);
    }

    /// Gracefully closes the clients that are subscribed or blocked, and so would never notice a lost majority.
    pub(super) fn close_waiting(&self) {
        self.close_gracefully(|client| client.lock_details().is_waiting());
    }

    /// Announces that the node will close its clients' connections after `delay`.
    pub(super) fn announce_closing(&self, delay: Duration) {
        self.closes_at.store(self.now_ms() + to_millis(delay), Relaxed);
    }

    /// Returns the time that is left until an announced closing.
    pub(super) fn time_until_closing(&self) -> Option<Duration> {
        let left_ms = self.closes_at.load(Relaxed).saturating_sub(self.now_ms());
        (0 < left_ms).then(|| Duration::from_millis(left_ms))
    }

    /// Gracefully closes all clients but those that read stale data, watch the node itself, or wait out an outage.
    pub(super) fn close_users_of_majority(&self) {
        let now = self.now_ms();
        self.close_gracefully(|client| {
            let (details, idle_ms) = (client.lock_details(), now.saturating_sub(client.last_request_at.load(Relaxed)));
            let is_polling = matches!(details.command, "INFO" | "PING") && idle_ms < POLLING_GAP_MAX_MS;
            let stays = details.allows_stale_reads || is_polling || details.command == "MONITOR" || client.is_patient();
            details.is_waiting() || !stays
        });
    }

    fn close_gracefully(&self, is_meant: impl Fn(&RedisClientInfo) -> bool) {
        self.connected.lock().values().filter(|client| is_meant(client)).for_each(|client| client.close_gracefully());
    }

    pub(crate) fn touch_last_request_time(&self, client: &RedisClientInfo, now: Instant) {
        client.last_request_at.store(to_millis(now - self.began), Relaxed);
    }

    /// Returns the lines of `CLIENT LIST`.
    pub(super) fn list(&self, args: &[Bytes], ids: ClientIdRange) -> Result<String, Failure> {
        let wanted = match args {
            [] => None,
            [what, of] if what.eq_ignore_ascii_case(b"TYPE") => {
                let of = of.to_ascii_lowercase();
                let known = [&b"normal"[..], b"master", b"replica", b"slave", b"pubsub"];
                if !known.contains(&&of[..]) {
                    let of = of.escape_ascii();
                    return Err(format!("Unknown client type '{of}'").into());
                }
                let connected = self.connected.lock();
                let alike = connected.values().filter(|client| client.client_type().as_bytes() == of);
                Some(alike.map(|client| ids.id(client.number)).collect())
            }
            [what, numbers @ ..] if what.eq_ignore_ascii_case(b"ID") && !numbers.is_empty() => {
                let numbers = numbers.iter().map(|it| parse_integer(it).map(i64::cast_unsigned));
                let numbers = numbers.collect::<Option<BTreeSet<_>>>();
                Some(numbers.ok_or("Invalid client ID")?)
            }
            _ => return Err(SYNTAX_ERROR),
        };
        let now = self.now_ms();
        let mut lines = String::new();
        for client in self.connected.lock().values() {
            if wanted.as_ref().is_none_or(|wanted| wanted.contains(&ids.id(client.number))) {
                client.write_info_line(ids, now, &mut lines);
            }
        }
        Ok(lines)
    }

    pub(super) fn client_views(&self, protocol: ClientProtocol) -> Vec<ClientView> {
        let now = self.now_ms();
        let view = |client: &Arc<RedisClientInfo>| {
            let details = client.lock_details();
            ClientView {
                protocol,
                address: client.address.to_string(),
                user: details.user.clone(),
                name: Some(details.name.escape_ascii().to_string()).filter(|name| !name.is_empty()),
                db: Some(details.db.number()),
                age_ms: now.saturating_sub(client.connected_at),
                idle_ms: Some(now.saturating_sub(client.last_request_at.load(Relaxed))),
                command: Some(details.command.to_owned()).filter(|command| !command.is_empty()),
            }
        };
        self.connected.lock().values().map(view).collect()
    }

    pub(super) fn client_info(&self, client: &RedisClientInfo, ids: ClientIdRange) -> RedisReply {
        let mut line = String::new();
        client.write_info_line(ids, self.now_ms(), &mut line);
        report_reply(&line)
    }

    /// Runs the `CLIENT KILL` of the client with the id `caller`, and returns how many clients it has closed.
    pub(super) fn kill(&self, args: &[Bytes], ids: ClientIdRange, caller: u64) -> Result<u64, Failure> {
        if args.is_empty() {
            return Err(subcommand_arity_error("CLIENT", b"KILL"));
        }
        if let [address] = args {
            let connected = self.connected.lock();
            let found = connected.values().find(|it| it.address.to_string().as_bytes() == address);
            return Ok(found.inspect(|client| client.abort()).is_some().into());
        }
        let (filters, rest) = args.as_chunks();
        if !rest.is_empty() {
            return Err(SYNTAX_ERROR);
        }
        let mut spares_me = true;
        let mut is_meant: Vec<ClientFilter> = Vec::new();
        for [what, of] in filters {
            let of = of.clone();
            is_meant.push(match what.to_ascii_uppercase().as_slice() {
                b"ID" => {
                    let of = parse_client_id(&of).ok_or("client-id should be greater than 0")?;
                    Box::new(move |client| ids.id(client.number) == of)
                }
                b"MAXAGE" => {
                    let seconds = parse_integer(&of).and_then(|it| u64::try_from(it).ok()).filter(|it| 0 < *it);
                    let age_ms = seconds.ok_or("maxage should be greater than 0")?.saturating_mul(1_000);
                    let now = self.now_ms();
                    Box::new(move |it| age_ms <= now.saturating_sub(it.connected_at))
                }
                b"ADDR" => Box::new(move |it| it.address.to_string().as_bytes() == of),
                b"LADDR" => Box::new(move |it| it.local.to_string().as_bytes() == of),
                b"USER" => Box::new(move |it| it.lock_details().user.as_deref().unwrap_or(DEFAULT_USER) == of),
                b"TYPE" => {
                    let kinds = ["normal", "pubsub", "master", "replica", "slave"];
                    if !kinds.iter().any(|kind| of.eq_ignore_ascii_case(kind.as_bytes())) {
                        let why = format!("Unknown client type '{}'", of.escape_ascii());
                        return Err(why.into());
                    }
                    Box::new(move |it| of.eq_ignore_ascii_case(it.client_type().as_bytes()))
                }
                b"SKIPME" if of.eq_ignore_ascii_case(b"YES") => continue,
                b"SKIPME" if of.eq_ignore_ascii_case(b"NO") => {
                    spares_me = false;
                    continue;
                }
                _ => return Err(SYNTAX_ERROR),
            });
        }
        let connected = self.connected.lock();
        let meant = connected.values().filter(|client| {
            let is_spared = spares_me && ids.id(client.number) == caller;
            !is_spared && is_meant.iter().all(|is_meant| is_meant(client))
        });
        Ok(meant.map(|client| client.abort()).count() as u64)
    }

    /// Runs `CLIENT UNBLOCK`, and returns whether the named client was blocked on this port.
    pub(super) fn unblock(&self, args: &[Bytes], ids: ClientIdRange) -> Result<bool, Failure> {
        let (of, reply) = match args {
            [of] => (of, RedisReply::Nil),
            [of, how] if how.eq_ignore_ascii_case(b"TIMEOUT") => (of, RedisReply::Nil),
            [of, how] if how.eq_ignore_ascii_case(b"ERROR") => {
                let why = Failure::custom("UNBLOCKED client unblocked via CLIENT UNBLOCK");
                (of, why.into())
            }
            [_, _] => return Err("CLIENT UNBLOCK reason should be TIMEOUT or ERROR".into()),
            [] => return Err(subcommand_arity_error("CLIENT", b"UNBLOCK")),
            _ => return Err(too_many_args_error("CLIENT", b"UNBLOCK")),
        };
        let of = parse_integer(of).ok_or(NOT_AN_INTEGER)?;
        let of = u64::try_from(of).ok().and_then(|of| self.find(of, ids));
        Ok(of.is_some_and(|client| client.unblock(reply)))
    }

    fn now_ms(&self) -> u64 {
        to_millis(self.began.elapsed())
    }
}

impl RedisClientDetails {
    fn is_waiting(&self) -> bool {
        self.subscriptions != [0; 3] || self.block_state == ClientBlockState::Blocked
    }
}

impl RedisClientInfo {
    pub(crate) fn lock_details(&self) -> MutexGuard<'_, RedisClientDetails> {
        self.details.lock()
    }

    #[inline]
    pub(super) fn note_command(&self, command: &'static str, subcommand: Option<&'static str>) {
        let mut details = self.lock_details();
        (details.command, details.subcommand) = (command, subcommand);
    }

    /// Notes how the client spells a command's name, which a parsed call no longer has.
    #[inline]
    pub(super) fn note_spelling(&self, name: &[u8]) {
        self.uses_lower_case.store(name.first().is_some_and(u8::is_ascii_lowercase), Relaxed);
    }

    pub(super) fn set_patient(&self) {
        self.is_patient.store(true, Relaxed);
    }

    #[inline]
    pub(super) fn is_patient(&self) -> bool {
        self.is_patient.load(Relaxed)
    }

    pub(super) fn uses_lower_case(&self) -> bool {
        self.uses_lower_case.load(Relaxed)
    }

    /// Returns the number of the port that the client has connected to.
    pub(super) fn local_port(&self) -> u16 {
        self.local.port()
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    fn client_type(&self) -> &'static str {
        if self.lock_details().subscriptions == [0; 3] { "normal" } else { "pubsub" }
    }

    /// Closes the client's connection, even if it is waiting.
    pub(super) fn abort(&self) {
        self.is_aborted.store(true, Relaxed);
        self.wakeup.wake();
    }

    /// Closes the client's connection once its pending replies are sent.
    pub(super) fn close_gracefully(&self) {
        self.must_close.store(true, Relaxed);
        self.wakeup.wake();
    }

    /// Tells this client that an invalidation has not reached client `id`. A RESP2 client is closed instead.
    pub(super) fn report_broken_redirect(&self, id: u64) {
        if self.lock_details().protocol == 3 {
            self.invalidations.add_broken_redirect(id);
        } else {
            self.close_gracefully();
        }
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.is_aborted.load(Relaxed)
    }

    /// Whether the client's connection must close after the reply.
    pub(super) fn must_close(&self) -> bool {
        self.must_close.load(Relaxed)
    }

    /// Waits until the client's connection must close while idle.
    pub(super) fn wait_for_close(&self) -> impl Future<Output = ()> {
        self.wait_until(|client| client.is_aborted() || client.must_close())
    }

    /// Only the task of the client's connection may wait.
    fn wait_until(&self, holds: impl Fn(&Self) -> bool) -> impl Future<Output = ()> {
        poll_fn(move |context| {
            self.wakeup.register(context.waker());
            if holds(self) { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    /// Waits until the client's connection must close mid-request.
    pub(super) fn wait_for_abort(&self) -> impl Future<Output = ()> {
        self.wait_until(Self::is_aborted)
    }

    pub(super) fn mark_blocked(&self) {
        self.lock_details().block_state = ClientBlockState::Blocked;
    }

    /// Marks the client as no longer blocked. Returns the reply, if another client unblocked it.
    pub(super) fn clear_blocked(&self) -> Option<RedisReply> {
        match std::mem::replace(&mut self.lock_details().block_state, ClientBlockState::NotBlocked) {
            ClientBlockState::Unblocked(reply) => Some(reply),
            ClientBlockState::Blocked | ClientBlockState::NotBlocked => None,
        }
    }

    /// Waits until the client is unblocked. Fails if its connection must close.
    pub(super) async fn wait_for_unblock(&self) -> Result<(), RedisClientDisconnected> {
        let is_closing = |client: &Self| client.is_aborted() || client.must_close();
        self.wait_until(|it| is_closing(it) || matches!(it.lock_details().block_state, ClientBlockState::Unblocked(_)))
            .await;
        if is_closing(self) { Err(RedisClientDisconnected) } else { Ok(()) }
    }

    fn unblock(&self, reply: RedisReply) -> bool {
        let mut named = self.lock_details();
        let waits = named.block_state == ClientBlockState::Blocked;
        if waits {
            named.block_state = ClientBlockState::Unblocked(reply);
            self.wakeup.wake();
        }
        waits
    }

    fn write_info_line(&self, ids: ClientIdRange, now: u64, out: &mut String) {
        let (id, Self { address, local, .. }) = (ids.id(self.number), self);
        let (age, idle) =
            (now.saturating_sub(self.connected_at), now.saturating_sub(self.last_request_at.load(Relaxed)));
        let RedisClientDetails {
            name,
            user,
            library,
            library_version,
            protocol,
            db,
            command,
            subcommand,
            allows_stale_reads: _,
            subscriptions,
            block_state,
            tracking_redirect,
        } = &*self.lock_details();
        let user = user.as_deref().unwrap_or(DEFAULT_USER);
        let [sub, psub, ssub] = subscriptions;
        let flag = match (block_state, subscriptions) {
            (ClientBlockState::Blocked | ClientBlockState::Unblocked(_), _) => 'b',
            (ClientBlockState::NotBlocked, [0, 0, 0]) => 'N',
            (ClientBlockState::NotBlocked, _) => 'P',
        };
        let (flag, redirect) = match tracking_redirect {
            None => (flag.to_string(), "-1".to_owned()),
            Some(id) => (format!("{flag}t").replace('N', ""), id.to_string()),
        };
        let command = subcommand.map_or_else(|| (*command).to_owned(), |it| format!("{command}|{it}"));
        writeln!(
            out,
            "id={id} addr={address} laddr={local} name={} age={} idle={} flags={flag} db={db} sub={sub} psub={psub} \
             ssub={ssub} {PLACEHOLDER_FIELDS} cmd={} user={user} redir={redirect} resp={protocol} \
             lib-name={} lib-ver={}",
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

fn parse_client_id(arg: &Bytes) -> Option<u64> {
    u64::try_from(parse_integer(arg)?).ok().filter(|number| 0 < *number)
}

fn to_millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn register_client(clients: &RedisClientRegistry, port: u16) -> Arc<RedisClientInfo> {
        clients.register(([127, 0, 0, 1], port).into(), ([127, 0, 0, 1], 7501).into())
    }

    fn split_args(text: &'static str) -> Vec<Bytes> {
        text.split_whitespace().map(Bytes::from).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn graceful_close_does_not_abort_a_request() {
        let clients = RedisClientRegistry::default();
        let client = register_client(&clients, 1);
        assert_eq!(client.wait_for_close().now_or_never(), None);
        clients.close_all_gracefully();
        assert_eq!(client.wait_for_abort().now_or_never(), None);
        assert_eq!(client.wait_for_close().now_or_never(), Some(()));
    }

    #[tokio::test(start_paused = true)]
    async fn client_list_and_kill_apply_their_filters() {
        let clients = RedisClientRegistry::default();
        let [me, other, third] = [1, 2, 3].map(|port| register_client(&clients, port));
        let ids = ClientIdRange::default();
        let listed = |text| clients.list(&split_args(text), ids).map(|lines| lines.lines().count());
        assert_eq!((listed(""), listed("ID 1 3 7"), listed("TYPE replica")), (Ok(3), Ok(2), Ok(0)));
        assert!(listed("TYPE x").is_err() && listed("ID x").is_err() && listed("X").is_err());
        let kill = |text| clients.kill(&split_args(text), ids, me.number);
        assert_eq!(kill("127.0.0.1:9"), Ok(0));
        assert_eq!(kill("ID 2 ADDR 127.0.0.1:3"), Ok(0));
        assert_eq!(kill("MAXAGE 5"), Ok(0));
        tokio::time::advance(Duration::from_secs(5)).await;
        assert_eq!(kill("MAXAGE 5 ID 2"), Ok(1));
        assert_eq!(kill("ID 2"), Ok(1));
        assert_eq!([me.is_aborted(), other.is_aborted(), third.is_aborted()], [false, true, false]);
        assert_eq!(kill("TYPE normal"), Ok(3 - 1));
        assert_eq!(kill("LADDR 127.0.0.1:7501 SKIPME no"), Ok(3));
        assert!(kill("ID 0").is_err() && kill("NAME x").is_err() && kill("").is_err());
        clients.unregister(&other);
        assert_eq!((clients.connected_count(), clients.connections_ever_accepted()), (2, 3));
    }

    #[tokio::test]
    async fn numbers_wrap_around_and_skip_those_in_use() {
        let clients = RedisClientRegistry::default();
        let first = register_client(&clients, 1);
        clients.accepted.store(NUMBER_MAX - 1, Relaxed);
        let later = [2, 3].map(|port| register_client(&clients, port).number);
        assert_eq!((first.number, later), (1, [NUMBER_MAX, 2]));
    }
}
