//! A connection's state, and the commands that it handles itself.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_raft::node::api::Consistency;
use steadfast_state::commands::args::{
    NOT_AN_INTEGER, SYNTAX_ERROR, database, integer, wrong_number_for,
};
use steadfast_state::commands::wait::Wait;
use steadfast_state::commands::{Failure, FailureKind, Keys, Operation};
use steadfast_state::entry::call::{Call, Output};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use super::about::REDIS_VERSION;
use super::batch::Sender;
use super::clients::{Client, Disconnected, Named};
use super::connection::Wire;
use super::connection_commands::ConnectionCommand;
use super::parser::Request;
use super::pipeline::{NoRoom, Pipeline};
use super::port::Port;
use super::reply::{Protocol, count, is_refusal, map, text};
use super::split::{Split, split};
use super::subscriptions::{Change, Subscriptions};
use super::transaction::{Transaction, is_fcall, is_publish};
use super::{about, acl, cluster, functions, info, keys, permissions, pop, scan, subscriptions};
use crate::access::audit::Actor;
use crate::access::{self, Login, LoginError};

/// Most bytes of a name that a client gives itself.
const NAME_BYTES_MAX: usize = 1 << 10;

/// Timeout for the TLS handshake and login, so that unauthenticated clients cannot take all connections.
pub(super) const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) port: Arc<Port>,
    pub(super) client: Arc<Client>,
    protocol: Protocol,
    /// Its identity. Not valid while the login deadline is set.
    pub(super) login: Login,
    /// When an unauthenticated client must have logged in.
    login_deadline: Option<Instant>,
    consistency: Consistency,
    pub(super) transaction: Transaction,
    subscriptions: Subscriptions,
    quit: bool,
}

/// How to execute a command.
enum Dispatch {
    /// In a batch.
    Together(Call),
    /// Alone, blocking if necessary.
    Waiting(Call, Wait),
    /// In parts.
    Split(Split),
    /// Not at all.
    Refused(Failure),
    /// By the connection, after all earlier commands have their replies.
    Own(Vec<Bytes>),
}

impl Session {
    pub(super) fn new(port: Arc<Port>, client: Arc<Client>) -> Self {
        let login = Login::of_default(&port.node, client.address().ip());
        let login_deadline = port.node.token().is_set().then(|| Instant::now() + LOGIN_TIMEOUT);
        *client.named() = Named { protocol: 2, ..Named::default() };
        let subscriptions = Subscriptions::none(&port, &client);
        let transaction = Transaction::none(&port);
        Self {
            port,
            client,
            protocol: Protocol::default(),
            login,
            login_deadline,
            consistency: Consistency::default(),
            transaction,
            subscriptions,
            quit: false,
        }
    }

    /// Whether the client has yet to log in.
    pub(super) fn needs_login(&self) -> bool {
        self.login_deadline.is_some()
    }

    /// Returns the login deadline.
    pub(super) fn login_deadline(&self) -> Option<Instant> {
        self.login_deadline
    }

    fn log_out_if_revoked(&mut self) {
        if !self.needs_login() && !self.login.is_valid() {
            self.login_deadline = Some(Instant::now() + LOGIN_TIMEOUT);
            self.transaction.abort();
        }
    }

    /// Checks a command against the rights that the client has now.
    fn permit(&self, words: &[Bytes]) -> Result<(), Failure> {
        if self.needs_login() {
            return Ok(());
        }
        let is_known = self.login.node.permit(|rights| {
            match (ConnectionCommand::named(&words[0]), words.get(1)) {
                // Client libraries probe for newer features; that does not belong in the audit log.
                (Some(own), Some(word)) if own.lacks_subcommand(word) => Ok(false),
                _ => permissions::check(rights, words).map(|()| true),
            }
        })?;
        if is_known == Some(false) { Err("unknown subcommand".into()) } else { Ok(()) }
    }

    /// Whether commands run as they arrive: the client is logged in and not queueing a transaction.
    fn is_free(&self) -> bool {
        !self.needs_login() && !self.transaction.is_open()
    }

    /// Whether the client is in RESP2 subscriber mode, where it could not tell replies from messages.
    fn is_subscribe_only(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscriptions.are_there()
    }

    /// Appends messages for the client. Returns whether there were any.
    pub(super) fn write_replies<S>(&mut self, wire: &mut Wire<S>) -> bool {
        0 < self.subscriptions.write_replies(&mut wire.answers, self.protocol)
    }

    /// Waits for a message to push, unless there `is_already` one.
    pub(super) async fn messages_ready(&self, is_already: bool) {
        if !is_already {
            self.subscriptions.messages_ready().await;
        }
    }

    /// Whether the client has sent `QUIT`.
    pub(super) fn has_quit(&self) -> bool {
        self.quit
    }

    /// Answers with an error.
    pub(super) fn refuse<S>(&self, why: Failure, wire: &mut Wire<S>) {
        wire.answers.put(&why.into(), self.protocol);
    }

    /// Executes pipelined commands and replies to each, in order.
    pub(super) async fn execute(
        &mut self,
        requests: Vec<Request>,
        wire: &mut Wire<impl AsyncRead + AsyncWrite + Unpin>,
    ) -> Result<(), Disconnected> {
        self.log_out_if_revoked();
        let mut pipeline = Pipeline::default();
        let mut libraries_synced = None;
        for request in requests {
            let dispatch = match request {
                Request::Command(words) if is_fcall(&words[0]) && !self.needs_login() => {
                    // Once is enough: all these requests arrived before.
                    if libraries_synced.is_none() {
                        libraries_synced = Some(Box::pin(self.port.sync_libraries()).await);
                    }
                    if let Some(Err(failed)) = &libraries_synced {
                        self.transaction.abort();
                        pipeline.answered(failed.clone().into());
                        continue;
                    }
                    self.dispatch(words)
                }
                Request::Command(words) => self.dispatch(words),
                Request::TooLarge { name } => self.too_large(&name),
            };
            match dispatch {
                Dispatch::Together(call) => {
                    // The name of a script or function has become its source, which was not counted.
                    let source_bytes = call.script().map_or(0, |script| script.text.len());
                    pipeline.call(call);
                    if source_bytes == 0 || wire.held.try_receive(source_bytes) {
                        wire.held.count_command(source_bytes);
                    } else {
                        self.finish(&mut pipeline, wire).await?;
                    }
                }
                Dispatch::Split(split) => pipeline.split(split),
                Dispatch::Refused(why) => pipeline.answered(why.into()),
                Dispatch::Waiting(call, wait) => {
                    // Later commands wait too.
                    self.finish(&mut pipeline, wire).await?;
                    wire.send_if_large(0).await?;
                    let answer = Box::pin(pop::pop(&call, wait, self, wire)).await?;
                    wire.has_written |= call.writes() && may_be_applied(&answer);
                    self.reply(&answer, true, wire);
                }
                Dispatch::Own(words) => {
                    // A connection command runs after the commands before it.
                    self.finish(&mut pipeline, wire).await?;
                    Box::pin(self.execute_own(&words, wire)).await?;
                    if self.quit {
                        return Ok(());
                    }
                }
            }
        }
        self.finish(&mut pipeline, wire).await
    }

    /// Executes the pending commands, and appends their replies.
    async fn finish(
        &self,
        pipeline: &mut Pipeline,
        wire: &mut Wire<impl AsyncWrite + Unpin>,
    ) -> Result<(), Disconnected> {
        while !pipeline.is_executed() {
            wire.send_if_large(pipeline.bytes()).await?;
            let mut in_flight = wire.held.begin_write(|| pipeline.logged_reply_bytes_max()).await;
            if wire.held.is_overdrawn()
                && let Some(bytes) = pipeline.throttle()
            {
                in_flight = None;
                wire.held.wait_to_keep(pipeline.bytes() + bytes).await?;
            }
            // A stale read could miss a write of its own pipeline, or a change that `WATCH` has already seen.
            let must_be_fresh = wire.has_written || self.transaction.is_watching();
            let consistency =
                if must_be_fresh { Consistency::Linearizable } else { self.consistency };
            let sender = Sender { client: &self.client, node: &self.login.node, consistency };
            let round = pipeline.round(&self.port, sender, &mut wire.held).await;
            drop(in_flight);
            wire.has_written |= pipeline.has_written();
            pipeline.write_replies(&mut wire.answers, self.protocol);
            if let Err(NoRoom(bytes)) = round {
                wire.send(pipeline.bytes()).await?;
                wire.held.wait_to_keep(pipeline.bytes() + bytes).await?;
            }
        }
        pipeline.write_replies(&mut wire.answers, self.protocol);
        Ok(())
    }

    /// Executes a command that the connection handles itself, and appends its reply.
    async fn execute_own(
        &mut self,
        words: &[Bytes],
        wire: &mut Wire<impl AsyncWrite + Unpin>,
    ) -> Result<(), Disconnected> {
        let is = |name: &str| words[0].eq_ignore_ascii_case(name.as_bytes());
        wire.send_if_large(0).await?;
        let reply_bytes_max = match () {
            () if is("EXEC") => self.transaction.reply_bytes_max(),
            () if is("KEYS") => limits::ANSWER_BYTES_MAX,
            () => 0,
        };
        let mut in_flight = wire.held.begin_write(|| reply_bytes_max).await;
        if 0 < reply_bytes_max && wire.held.is_overdrawn() {
            in_flight = None;
            wire.held.wait_to_keep(reply_bytes_max).await?;
        }
        // Check again: the client controls how long it has taken to get here.
        if let Err(why) = self.permit(words) {
            self.transaction.refused(&words[0], &words[1..]);
            self.reply(&why.into(), false, wire);
            return Ok(());
        }
        if let Some(change) = Change::asked(words).filter(|_| self.is_free()) {
            self.subscriptions.change(change, &words[1..], self.protocol, wire).await?;
        } else {
            let writes = is("EXEC")
                || self.is_free()
                    && (is_publish(&words[0]) || permissions::audited(words).is_some());
            let answer = self.command(words).await;
            wire.has_written |= writes && may_be_applied(&answer);
            self.reply(&answer, is("EXEC"), wire);
        }
        drop(in_flight);
        self.port.stats().answered();
        Ok(())
    }

    /// Appends a reply. If the command `returns_array`, nil is a missing array.
    fn reply<S>(&self, answer: &Output, returns_array: bool, wire: &mut Wire<S>) {
        wire.held.keep(answer.bytes());
        if returns_array && *answer == Output::Nil {
            wire.answers.put_no_list(self.protocol);
        } else {
            wire.answers.put(answer, self.protocol);
        }
    }

    fn too_large(&mut self, name: &[u8]) -> Dispatch {
        self.transaction.refused(name, &[]);
        let (bytes, in_all) = (limits::VALUE_BYTES_MAX, limits::TRANSACTION_BYTES_MAX);
        let why = format!(
            "the command is too long: a word has at most {bytes} bytes, and all have {in_all}"
        );
        Dispatch::Refused(Failure::from(why))
    }

    /// Decides how a command is executed.
    fn dispatch(&mut self, mut words: Vec<Bytes>) -> Dispatch {
        if let Err(why) = self.permit(&words) {
            self.transaction.refused(&words[0], &words[1..]);
            return Dispatch::Refused(why);
        }
        if !self.is_free() || self.is_subscribe_only() {
            return Dispatch::Own(words);
        }
        let Some((number, operation)) = Operation::named(&words[0]) else {
            return Dispatch::Own(words);
        };
        if operation.keys == Keys::NONE {
            return Dispatch::Own(words);
        }
        words.remove(0);
        if operation.keys.last < 0
            && let Some(split) = split(&self.port, (number, operation), &words).transpose()
        {
            return split.map_or_else(Dispatch::Refused, Dispatch::Split);
        }
        match self.port.node.call(number, words) {
            Ok(call) => match call.wait() {
                Some(wait) => Dispatch::Waiting(call, wait),
                None => Dispatch::Together(call),
            },
            Err(why) => Dispatch::Refused(why),
        }
    }

    async fn command(&mut self, words: &[Bytes]) -> Output {
        let name = String::from_utf8_lossy(&words[0]).to_ascii_uppercase();
        let own = ConnectionCommand::named(&words[0]);
        self.client.named().command = own.map_or("", |own| own.name);
        let answered = match (name.as_str(), &words[1..]) {
            ("PING", [] | [_]) if self.is_subscribe_only() => {
                let word = words.get(1).cloned().unwrap_or_default();
                Ok(Output::List(vec![text("pong"), Output::Bytes(word)]))
            }
            (name, _) if self.is_subscribe_only() && !matches!(name, "QUIT" | "RESET") => {
                Err(about::is_subscribe_only(&self.port, words))
            }
            ("AUTH", [password]) => self.authenticate(None, password).await,
            ("AUTH", [user, password]) => self.authenticate(Some(user), password).await,
            ("HELLO", words) => self.hello(words).await,
            ("QUIT", _) => {
                self.quit = true;
                Ok(Output::Done)
            }
            ("RESET", []) => {
                let new = Self::new(Arc::clone(&self.port), Arc::clone(&self.client));
                *self = Self {
                    login_deadline: new.login_deadline.map(|it| self.login_deadline.unwrap_or(it)),
                    ..new
                };
                Ok(Output::Status("RESET".into()))
            }
            // A page in a browser may send requests here, with commands in them.
            ("POST" | "HOST:", _) => {
                self.quit = true;
                Err("this is no HTTP port".into())
            }
            _ if self.needs_login() => {
                let known =
                    own.map(|own| own.name).or_else(|| Some(Operation::named(&words[0])?.1.name));
                let stranger = Actor::unknown(self.client.address().ip());
                self.port.gate.audit.refused(&stranger, "auth", known.unwrap_or("none"));
                Err(Failure::custom("NOAUTH Authentication required."))
            }
            ("MULTI", []) => self.transaction.begin(),
            ("EXEC", []) => Ok(self.exec().await),
            ("DISCARD", []) => self.transaction.discard(),
            ("WATCH", [_, ..]) if self.transaction.is_open() => {
                Err("WATCH inside MULTI is not allowed".into())
            }
            _ if self.transaction.is_open() => self.transaction.enqueue(&self.port, words),
            (name, _) => Ok(self.audited(name, words).await),
        };
        answered.unwrap_or_else(Output::from)
    }

    /// Handles a connection command, and writes it to the audit log if required.
    async fn audited(&mut self, name: &str, words: &[Bytes]) -> Output {
        let Some((action, detail)) = permissions::audited(words) else {
            return self.answer(name, words).await;
        };
        let (audit, actor) = (Arc::clone(&self.port.gate.audit), self.login.actor.clone());
        let mut change = audit.change(&actor, action);
        let answer = self.answer(name, words).await;
        if is_refusal(&answer) {
            // Omit the arguments: an unrecognised one may be a password.
            change.outcome = "not_applied";
        } else {
            change.outcome =
                if matches!(answer, Output::Failed(_)) { "unknown" } else { "applied" };
            change.detail = Some(detail);
        }
        answer
    }

    async fn answer(&mut self, name: &str, words: &[Bytes]) -> Output {
        let answered = self.immediate(name, &words[1..], words).await;
        let explained = answered.or_else(|why| {
            let is_vague =
                matches!(why.kind(), FailureKind::UnknownSubcommand | FailureKind::Syntax);
            let word = words.get(1).filter(|_| is_vague);
            word.and_then(|word| about::subcommand(name, word)).unwrap_or(Err(why))
        });
        explained.unwrap_or_else(Output::from)
    }

    async fn immediate(
        &mut self,
        name: &str,
        rest: &[Bytes],
        words: &[Bytes],
    ) -> Result<Output, Failure> {
        let (port, node) = (&self.port, &self.login.node);
        match (name, rest) {
            ("PING", []) => Ok(Output::Status("PONG".into())),
            ("PING" | "ECHO", [word]) => Ok(Output::Bytes(word.clone())),
            ("SELECT", [index]) => database(index).map(|()| Output::Done),
            ("READONLY", []) => {
                self.consistency = Consistency::Stale { max_staleness: None, min_applied: None };
                Ok(Output::Done)
            }
            ("READWRITE", []) => {
                self.consistency = Consistency::default();
                Ok(Output::Done)
            }
            ("WATCH", [_, ..]) => Ok(self.transaction.watch(port, rest).await),
            ("UNWATCH", []) => {
                self.transaction.unwatch();
                Ok(Output::Done)
            }
            ("CLIENT", [what, rest @ ..]) => self.client(what, rest),
            ("ACL", [what, rest @ ..]) => acl::answer(port, &self.login, what, rest).await,
            ("COMMAND", rest) => about::command(rest),
            ("INFO", sections) => Ok(info::answer(port, sections)),
            ("CONFIG", [what, rest @ ..]) => about::config(port, what, rest).await,
            ("SLOWLOG", [what, rest @ ..]) => port.stats().slow_log(what, rest),
            ("LATENCY", [what, rest @ ..]) => port.stats().latency(what, rest),
            ("WAIT", [count, timeout]) => {
                check_wait(&[count], timeout).map(|()| about::durable_replicas(port))
            }
            ("WAITAOF", [local, count, timeout]) => {
                check_wait(&[local, count], timeout)?;
                Ok(Output::List(vec![Output::Integer(1), about::durable_replicas(port)]))
            }
            ("ROLE", []) => {
                Ok(Output::List(vec![text("master"), Output::Integer(0), Output::List(Vec::new())]))
            }
            ("CLUSTER", [what, rest @ ..]) => cluster::answer(port, node, what, rest).await,
            ("ASKING", []) => Ok(Output::Done),
            ("PUBLISH" | "SPUBLISH", [to, word]) => {
                subscriptions::publish(port, &words[0], to, word).await
            }
            ("PUBSUB", [what, rest @ ..]) => subscriptions::survey(node, what, rest).await,
            ("TIME", []) => {
                let ms = port.node.wall_ms();
                let parts = [ms / 1_000, ms % 1_000 * 1_000];
                Ok(Output::List(parts.map(|part| text(&part.to_string())).to_vec()))
            }
            ("FUNCTION", [what, rest @ ..]) => functions::answer(port, what, rest).await,
            ("SCRIPT", rest) => port.node.script(rest),
            ("SCAN", [cursor, options @ ..]) => scan::scan(node, cursor, options).await,
            ("KEYS", [pattern]) => scan::matching(node, pattern).await,
            ("FLUSHALL" | "FLUSHDB", options) if !is_flush_mode(options) => Err(SYNTAX_ERROR),
            ("DBSIZE" | "RANDOMKEY", []) | ("FLUSHALL" | "FLUSHDB", _) => {
                Ok(keys::of_all(port, name).await)
            }
            _ => Err(about::unanswered(port, words)),
        }
    }

    async fn authenticate(
        &mut self,
        user: Option<&[u8]>,
        secret: &[u8],
    ) -> Result<Output, Failure> {
        let (port, source) = (&self.port, self.client.address().ip());
        if access::has_no_secrets(&port.node) {
            return Err("AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?".into());
        }
        let login = port.gate.log_in(&port.node, source, user, secret).await;
        self.login = login.map_err(|error| match error {
            LoginError::Wrong => {
                Failure::custom("WRONGPASS invalid username-password pair or user is disabled.")
            }
            LoginError::Throttled => Failure::new(FailureKind::TryAgain, error.to_string()),
            LoginError::NotReady(_) => Failure::new(FailureKind::Loading, error.to_string()),
        })?;
        self.login_deadline = None;
        self.subscriptions.node = self.login.node.clone();
        self.client.named().user.clone_from(&self.login.actor.user);
        Ok(Output::Done)
    }

    async fn hello(&mut self, words: &[Bytes]) -> Result<Output, Failure> {
        let (protocol, mut rest) = match words {
            [] => (self.protocol, words),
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
                    self.authenticate(Some(user), password).await?;
                    after
                }
                (b"SETNAME", [asked, after @ ..]) => {
                    name = Some(named(asked)?);
                    after
                }
                _ => {
                    let option = option.escape_ascii();
                    return Err(format!("Syntax error in HELLO option '{option}'").into());
                }
            };
        }
        if self.needs_login() {
            return Err(Failure::custom(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
            ));
        }
        self.protocol = protocol;
        let number = if protocol == Protocol::Resp2 { 2 } else { 3 };
        let mut said = self.client.named();
        said.protocol = number;
        if let Some(name) = name {
            said.name = name;
        }
        Ok(map([
            ("server", text("redis")),
            ("version", text(REDIS_VERSION)),
            ("proto", Output::Integer(number.into())),
            ("id", count(self.client.number)),
            ("mode", text(if self.port.cluster.is_some() { "cluster" } else { "standalone" })),
            ("role", text("master")),
            ("modules", Output::List(Vec::new())),
        ]))
    }

    fn client(&self, what: &[u8], rest: &[Bytes]) -> Result<Output, Failure> {
        let (clients, client) = (&self.port.clients, &self.client);
        match (what.to_ascii_uppercase().as_slice(), rest) {
            (b"ID", []) => Ok(count(client.number)),
            (b"SETNAME", [name]) => {
                client.named().name = named(name)?;
                Ok(Output::Done)
            }
            (b"GETNAME", []) => {
                let name = client.named().name.clone();
                Ok(if name.is_empty() { Output::Nil } else { Output::Bytes(name) })
            }
            (b"SETINFO", [what, of]) => {
                let (mut said, of) = (client.named(), named(of)?);
                match what.to_ascii_uppercase().as_slice() {
                    b"LIB-NAME" => said.library = of,
                    b"LIB-VER" => said.library_version = of,
                    what => {
                        let what = what.escape_ascii();
                        return Err(format!("Unrecognized option '{what}'").into());
                    }
                }
                Ok(Output::Done)
            }
            (b"NO-EVICT" | b"NO-TOUCH", [switch]) if is_switch(switch) => Ok(Output::Done),
            (b"INFO", []) => Ok(clients.describe(client)),
            (b"LIST", words) => clients.list(words),
            (b"KILL", words) => clients.kill(words, client),
            (b"UNBLOCK", words) => clients.unblock(words),
            // Nothing is tracked.
            (b"GETREDIR", []) => Ok(Output::Integer(-1)),
            (b"REPLY", [switch]) if switch.eq_ignore_ascii_case(b"ON") => Ok(Output::Done),
            (b"TRACKING", [switch]) if switch.eq_ignore_ascii_case(b"OFF") => Ok(Output::Done),
            (b"NO-EVICT" | b"REPLY", [_]) | (b"TRACKING", [_, _, ..]) => Err(SYNTAX_ERROR),
            (b"NO-EVICT" | b"REPLY", _) | (b"TRACKING", []) => {
                Err(wrong_number_for("CLIENT", what))
            }
            (what, _) => {
                let what = what.escape_ascii();
                let why = Failure::new(
                    FailureKind::UnknownSubcommand,
                    format!("unknown subcommand or wrong number of arguments for '{what}'"),
                );
                Err(why)
            }
        }
    }

    /// Runs a transaction, and then its connection commands, putting each reply in position.
    async fn exec(&mut self) -> Output {
        let (mut outputs, own) = match self.transaction.exec(&self.port, &self.login.node).await {
            Ok(Some(executed)) => executed,
            Ok(None) => return Output::Nil,
            Err(why) => return why.into(),
        };
        for (place, words) in own {
            let name = String::from_utf8_lossy(&words[0]).to_ascii_uppercase();
            // Rights may have changed since it was queued.
            let answer = match self.permit(&words) {
                Ok(()) => self.audited(&name, &words).await,
                Err(why) => why.into(),
            };
            outputs.insert(place, answer);
        }
        Output::List(outputs)
    }
}

/// Whether a write with this reply was or may have been applied.
fn may_be_applied(answer: &Output) -> bool {
    *answer != Output::Nil && !is_refusal(answer)
}

/// Validates a client or library name, which must be printable.
fn named(name: &Bytes) -> Result<Bytes, Failure> {
    if NAME_BYTES_MAX < name.len() || !name.iter().all(u8::is_ascii_graphic) {
        return Err("Client names cannot contain spaces, newlines or special characters.".into());
    }
    Ok(Bytes::copy_from_slice(name))
}

/// Checks the numbers of `WAIT` and `WAITAOF`, though they never wait.
fn check_wait(counts: &[&Bytes], timeout: &[u8]) -> Result<(), Failure> {
    counts.iter().try_for_each(|count| integer(count).map(drop).ok_or(NOT_AN_INTEGER))?;
    let timeout = integer(timeout).ok_or("timeout is not an integer or out of range")?;
    if timeout < 0 { Err("timeout is negative".into()) } else { Ok(()) }
}

fn is_flush_mode(options: &[Bytes]) -> bool {
    match options {
        [mode] => mode.eq_ignore_ascii_case(b"SYNC") || mode.eq_ignore_ascii_case(b"ASYNC"),
        _ => options.is_empty(),
    }
}

fn is_switch(word: &Bytes) -> bool {
    word.eq_ignore_ascii_case(b"ON") || word.eq_ignore_ascii_case(b"OFF")
}
