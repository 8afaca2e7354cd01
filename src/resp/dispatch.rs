//! Decides how each of a client's commands runs, and runs them in order.

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_raft::node::api::Consistency;
use steadfast_state::commands::args::Arity;
use steadfast_state::commands::wait::Wait;
use steadfast_state::commands::{Keys, Operation};
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::permissions::Need;
use tokio::io::{AsyncRead, AsyncWrite};

use super::batch::Sender;
use super::clients::Disconnected;
use super::command::{CommandFlag, CommandHandler, ConnectionCommand, is_word};
use super::commands::COMMANDS;
use super::parser::Request;
use super::pipeline::{NoRoom, Pipeline};
use super::pop;
use super::reply::is_refusal;
use super::session::Session;
use super::split::{Split, split};
use super::transaction::{copied, is_fcall};
use super::wire::Wire;
use crate::access::audit::Actor;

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
                    if self.has_quit {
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
        let command = COMMANDS.named(&words[0]);
        wire.send_if_large(0).await?;
        let reply_bytes_max = command.map_or(0, |command| (command.reply_bytes_max)(self));
        let mut in_flight = wire.held.begin_write(|| reply_bytes_max).await;
        if 0 < reply_bytes_max && wire.held.is_overdrawn() {
            in_flight = None;
            wire.held.wait_to_keep(reply_bytes_max).await?;
        }
        // Check again: the client controls how long it has taken to get here.
        if let Err(why) = COMMANDS.permit(self, words) {
            self.note_refusal(&words[0], &words[1..]);
            self.reply(&why.into(), false, wire);
            return Ok(());
        }
        let runs_now = command.filter(|command| self.is_free() && command.accepts(words));
        if let Some(CommandHandler::Subscription(change)) = runs_now.map(|it| it.handler) {
            self.subscriptions.change(change, &words[1..], self.protocol, wire).await?;
        } else {
            let executes = command.is_some_and(|it| it.has(CommandFlag::Executes));
            let changes = runs_now.is_some_and(|it| {
                it.has(CommandFlag::Publishes) || it.audit_action(words).is_some()
            });
            let answer = self.respond(command, words).await;
            wire.has_written |= (executes || changes) && may_be_applied(&answer);
            self.reply(&answer, executes, wire);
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
        self.note_refusal(name, &[]);
        let (bytes, in_all) = (limits::VALUE_BYTES_MAX, limits::TRANSACTION_BYTES_MAX);
        let why = format!(
            "the command is too long: a word has at most {bytes} bytes, and all have {in_all}"
        );
        Dispatch::Refused(Failure::from(why))
    }

    fn dispatch(&mut self, mut words: Vec<Bytes>) -> Dispatch {
        if let Err(why) = COMMANDS.permit(self, &words) {
            self.note_refusal(&words[0], &words[1..]);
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

    /// Dooms the open transaction, or the next one, after a command was refused before it could run or be queued.
    fn note_refusal(&mut self, name: &[u8], args: &[Bytes]) {
        self.transaction.abort();
        if COMMANDS.named(name).is_some_and(|it| it.has(CommandFlag::Watches)) {
            self.transaction.watch_failed(args);
        }
    }

    /// Runs, queues or refuses a command, as the connection's state requires.
    async fn respond(&mut self, command: Option<&ConnectionCommand>, words: &[Bytes]) -> Output {
        self.client.named().command = command.map_or("", |it| it.name);
        let runnable = command.filter(|it| it.accepts(words));
        if self.is_subscribe_only() && !command.is_some_and(|it| it.has(CommandFlag::AnyMode)) {
            return match runnable.and_then(|it| it.subscriber_reply) {
                Some(reply) => reply(&words[1..]),
                None => self.refusal_to_subscriber(words).into(),
            };
        }
        // A page in a browser may send requests here, with commands in them.
        if is_word(&words[0], "POST") || is_word(&words[0], "HOST:") {
            self.has_quit = true;
            return Output::Failed("this is no HTTP port".into());
        }
        if self.needs_login() && runnable.is_none_or(|it| it.access.1 != Need::Nothing) {
            let name =
                command.map(|it| it.name).or_else(|| Some(Operation::named(&words[0])?.1.name));
            let stranger = Actor::unknown(self.client.address().ip());
            self.port.gate.audit.refused(&stranger, "auth", name.unwrap_or("none"));
            return Failure::custom("NOAUTH Authentication required.").into();
        }
        if self.transaction.is_open() && !runnable.is_some_and(|it| it.has(CommandFlag::Immediate))
        {
            let call = self.parse_for_transaction(command, words);
            let queued = call.and_then(|call| self.transaction.enqueue(call, words));
            let queued = queued.inspect_err(|_| self.transaction.abort());
            return queued.map_or_else(Output::from, |()| Output::Status("QUEUED".into()));
        }
        COMMANDS.run(self, words).await
    }

    fn refusal_to_subscriber(&self, words: &[Bytes]) -> Failure {
        let operation = Operation::named(&words[0]).filter(|(_, it)| it.keys != Keys::NONE);
        let command = || COMMANDS.named(&words[0]).map(|it| (it.name, it.synopsis));
        match operation.map(|(_, it)| (it.name, it.words)).or_else(command) {
            // Missing arguments are reported as an arity error instead.
            Some((name, synopsis)) if Arity::of(synopsis).required < words.len() => {
                let name = name.to_ascii_lowercase();
                let allowed = "(P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET";
                format!("Can't execute '{name}': only {allowed} are allowed in this context").into()
            }
            Some(_) | None => COMMANDS.rejection(&self.port, words),
        }
    }

    /// Returns the call that a transaction makes for a command. `None`: the connection answers it after the calls.
    fn parse_for_transaction(
        &self,
        command: Option<&ConnectionCommand>,
        words: &[Bytes],
    ) -> Result<Option<Call>, Failure> {
        if let Some(command) = command {
            let is_long = words.get(1).is_some_and(|it| limits::CHANNEL_BYTES_MAX < it.len());
            if is_long && command.has(CommandFlag::Publishes) {
                // It would fail only after the other commands have run.
                return Err("the channel's name is too long".into());
            }
            if command.has(CommandFlag::Deferred) && command.accepts(words) {
                return Ok(None);
            }
            if Arity::of(command.synopsis).allows(words.len() - 1) {
                let name = command.name.to_ascii_lowercase();
                let why =
                    format!("'{name}' cannot be part of a transaction here; send it without MULTI");
                return Err(why.into());
            }
        }
        let Some((number, operation)) = Operation::named(&words[0]) else {
            return Err(COMMANDS.rejection(&self.port, words));
        };
        match self.port.node.call(number, copied(&words[1..])) {
            Err(why) if fails_at_exec(operation, words.len() - 1, &why) => Ok(None),
            parsed => parsed.map(Some),
        }
    }
}

/// Whether Redis would queue a command in a transaction, and refuse it only at `EXEC`. What Redis would run but is refused
/// here, as for a limit, must abort the transaction instead: its client counts on all of it.
fn fails_at_exec(operation: &Operation, args: usize, why: &Failure) -> bool {
    matches!(why.kind(), FailureKind::InvalidArgument | FailureKind::WrongArity)
        && operation.keys != Keys::NONE
        && Arity::of(operation.words).allows(args)
}

/// Whether a write with this reply was or may have been applied.
fn may_be_applied(answer: &Output) -> bool {
    *answer != Output::Nil && !is_refusal(answer)
}
