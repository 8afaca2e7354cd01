//! Decides how each of a client's commands runs, and runs them in order.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::pin::pin;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::Value;
use steadfast_config::PipelineOrder;
use steadfast_lua::declares_no_writes;
use steadfast_raft::node::api::ReadConsistency;
use steadfast_service::Node;
use steadfast_service::keys::blocking::ContestedKeys;
use steadfast_state::commands::args::CommandArity;
use steadfast_state::commands::eval::is_evalsha;
use steadfast_state::commands::key::sort::to_sort_ro_unless_store;
use steadfast_state::commands::nulls::NullArrays;
use steadfast_state::commands::prepared::PreparedCall;
use steadfast_state::commands::wait::BlockingSpec;
use steadfast_state::commands::{CommandSpec, KeySpec};
use steadfast_state::entry::call::{LookupMode, RedisCall, RedisReply};
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::permissions::RequiredAccess;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep};

use super::attended::run_attended;
use super::batch::RespShardBatchExecutor;
use super::clients::RedisClientDisconnected;
use super::command::{ConnectionCommandFlag, ConnectionCommandHandler, ConnectionCommandSpec, has_effects, is_keyword};
use super::commands::{COMMANDS, add_modifier, answer_keyless_subcommand, is_keyless_subcommand};
use super::hang_up::run_unless_hung_up;
use super::parser::RespRequest;
use super::pipeline::{BEHIND_UNKNOWN_WRITE, CommandPipeline};
use super::publish::PendingPublish;
use super::rdb::send_rdb_file;
use super::reply::is_definitely_not_applied;
use super::sentinel::check_sentinel_command;
use super::session::{RedisSession, ReplyMode};
use super::split::{CrossSlotSplitCommand, split_by_slot};
use super::stream::{open_large_read, send_streamed};
use super::transaction::{concerns_all_keys, deep_copy_args, is_fcall, is_publish};
use super::wire::BufferedRedisConnection;
use super::{monitor, pop};
use crate::access::audit::AuditActor;

const NO_MEMORY_FOR_PAUSED: Failure = Failure::custom(
    "OOM the node has no memory left for paused commands: neither this command nor any later one was executed; \
     send them again after the pause",
);

pub(super) enum ClassifiedRedisCommand {
    Batched(PreparedCall),
    /// The call runs alone, blocking if necessary.
    Blocking(RedisCall, BlockingSpec),
    /// The command runs as one subcall for each slot.
    Split(CrossSlotSplitCommand),
    /// The command does not run.
    Refused(Failure),
    /// The connection runs the command, after all earlier commands have their replies.
    Connection(Vec<Bytes>),
}

/// How often a pipeline lets blocked clients go first, and how often invalidations. Each time costs a commit.
const YIELDS_PER_PIPELINE_MAX: usize = 4;

/// What has been fetched for a pipeline. Once is enough: all its requests arrived before.
#[derive(Default)]
struct FetchedCode {
    libraries: Option<Result<(), Failure>>,
    scripts: BTreeSet<Bytes>,
}

/// Whether a command names a script or function, which this node may have to fetch first.
pub(super) fn names_code(args: &[Bytes]) -> bool {
    is_fcall(&args[0]) || is_evalsha(&args[0])
}

impl RedisSession {
    /// Executes pipelined commands and replies to each, in order: those in `pipeline`, then `classified`, then `requests`.
    pub(super) async fn execute_pipeline(
        &mut self,
        mut classified: Option<ClassifiedRedisCommand>,
        requests: impl Iterator<Item = RespRequest>,
        pipeline: &mut CommandPipeline,
        wire: &mut BufferedRedisConnection<impl AsyncRead + AsyncWrite + Unpin>,
    ) -> Result<(), RedisClientDisconnected> {
        let mut fetched = FetchedCode::default();
        let (mut requests, mut yields_left) = (requests.peekable(), YIELDS_PER_PIPELINE_MAX);
        let mut waits_left = YIELDS_PER_PIPELINE_MAX;
        loop {
            // Find out how the next command runs.
            let dispatch = if let Some(first) = classified.take() {
                first
            } else {
                let Some(request) = requests.next() else { break };
                if self.port.pause.is_possible() {
                    Box::pin(self.wait_while_paused(&request, pipeline, wire)).await?;
                }
                match request {
                    RespRequest::Command(args) if names_code(&args) && !self.needs_login() => {
                        self.fetch_code_and_classify(args, &mut fetched).await
                    }
                    RespRequest::Command(args) => self.authorize_and_classify(args),
                    RespRequest::TooLarge { name, why } => self.reject_too_large(&name, &why),
                }
            };
            if self.reply_mode == ReplyMode::SkipsNext {
                self.reply_mode = ReplyMode::SkipsThis;
            }

            // A command that could take an item lets the clients go first that are blocked on it.
            if let ClassifiedRedisCommand::Batched(prepared) = &dispatch
                && let Some(keys) = self.contested_keys(&prepared.call).filter(|_| 0 < yields_left)
            {
                yields_left -= 1;
                self.execute_queued_calls(pipeline, wire).await?;
                self.port.node.keys().let_waiters_go_first(keys).await;
            }

            if self.tracking.on.is_some() && 0 < waits_left && self.expect_invalidations(&dispatch) {
                waits_left -= 1;
                self.execute_queued_calls(pipeline, wire).await?;
                Box::pin(self.wait_for_invalidations(wire)).await;
                Box::pin(self.finish_tracking(wire)).await;
            }

            // Commands on keys are only queued, so that many share a request. Any other runs the queue first.
            self.track(&dispatch);
            match dispatch {
                ClassifiedRedisCommand::Batched(prepared) => {
                    // The name of a script or function has become its source, which was not counted.
                    let source_bytes = prepared.call.as_script().map_or(0, |script| script.text.len());
                    pipeline.push_call(prepared);
                    if source_bytes == 0 || wire.memory.try_reserve_input(source_bytes) {
                        wire.memory.add_command_bytes(source_bytes);
                    } else {
                        self.execute_queued_calls(pipeline, wire).await?;
                    }
                }
                ClassifiedRedisCommand::Split(split) => pipeline.push_split(split),
                ClassifiedRedisCommand::Refused(why) => pipeline.push_reply(why.into()),
                ClassifiedRedisCommand::Blocking(call, wait) => {
                    // Later commands wait too.
                    self.execute_queued_calls(pipeline, wire).await?;
                    Box::pin(self.execute_blocking_call(&call, wait, pipeline, wire)).await?;
                }
                ClassifiedRedisCommand::Connection(args) if self.pipeline_transaction_command(&args, pipeline) => {}
                ClassifiedRedisCommand::Connection(args) => {
                    // A connection command runs after the commands before it.
                    self.execute_queued_calls(pipeline, wire).await?;
                    Box::pin(self.execute_connection_commands(args, &mut requests, pipeline, wire)).await?;
                    if self.has_quit {
                        return Ok(());
                    }
                }
            }
            if self.reply_mode == ReplyMode::SkipsThis {
                self.execute_queued_calls(pipeline, wire).await?;
                (self.reply_mode, wire.replies.is_muted) = (ReplyMode::On, false);
            }
        }

        self.execute_queued_calls(pipeline, wire).await?;
        if self.tracking.on.is_some() {
            Box::pin(self.finish_tracking(wire)).await;
        }
        if self.subscriptions.take_changed() {
            self.port.node.events().wait_until_subscriptions_are_counted().await;
        }
        Ok(())
    }

    /// Returns the keys of a call whose blocked clients go first, if there are any.
    #[inline]
    pub(super) fn contested_keys(&self, call: &RedisCall) -> Option<ContestedKeys> {
        self.port.node.keys().contested_keys(std::slice::from_ref(call), &mut std::iter::empty())
    }

    /// Waits while `CLIENT PAUSE` holds a request back.
    async fn wait_while_paused(
        &mut self,
        request: &RespRequest,
        pipeline: &mut CommandPipeline,
        wire: &mut BufferedRedisConnection<impl AsyncRead + AsyncWrite + Unpin>,
    ) -> Result<(), RedisClientDisconnected> {
        let RespRequest::Command(args) = request else { return Ok(()) };
        let command = COMMANDS.find_by_name(&args[0]);
        let is_malformed = |it: &CommandSpec| !CommandArity::from_synopsis(it.synopsis).accepts(args.len() - 1);
        let is_exempt = match command {
            Some(command) => is_never_paused(command, args),
            None => CommandSpec::by_name(&args[0]).is_none_or(|(_, it)| is_malformed(it)),
        };
        let is_change =
            |args: &[Bytes]| is_write_command(COMMANDS.find_by_name(&args[0]), args) && !self.runs_read_only_code(args);
        let is_write = match command {
            Some(it) if it.has_flag(ConnectionCommandFlag::RunsTransaction) => self.transaction.may_write(is_change),
            _ => !self.transaction.is_open() && is_change(args),
        };
        if is_exempt || self.is_sentinel || self.needs_login() || self.port.pause.holds_until(is_write).is_none() {
            return Ok(());
        }
        self.execute_queued_calls(pipeline, wire).await?;
        wire.send_replies(0).await?;
        let _counted = self.port.pause.count_held_client();
        loop {
            if !wire.memory.try_move_input_to_parked_pool(0) && wire.memory.holds_memory_others_wait_for() {
                self.write_reply(&NO_MEMORY_FOR_PAUSED.into(), wire);
                wire.send_replies(0).await?;
                wire.shutdown_and_discard_input().await;
                return Err(RedisClientDisconnected);
            }
            let keep_alive = async {
                self.kept_sessions.keep_alive(&self.login.node, self.port.deadline()).await;
                sleep(limits::SESSION_TTL_MIN / 4).await;
            };
            tokio::select! {
                biased;
                gone = wire.wait_for_disconnect() => return Err(gone),
                () = self.client.wait_for_close() => return Err(RedisClientDisconnected),
                () = self.port.pause.wait_for_end(is_write) => break,
                () = keep_alive => {}
            }
        }
        self.log_out_if_revoked();
        Ok(())
    }

    /// Whether a command runs a script or function that is declared with `no-writes`.
    fn runs_read_only_code(&self, args: &[Bytes]) -> bool {
        if !names_code(args) {
            return is_keyword(&args[0], "EVAL") && args.get(1).is_some_and(|text| declares_no_writes(text));
        }
        let call = self.port.node.commands().parse_call(self.db, &args[0], args[1..].to_vec());
        call.is_ok_and(|call| call.as_script().is_some_and(|it| it.is_read_only || declares_no_writes(it.text)))
    }

    /// Executes a call that may block, and appends its reply.
    async fn execute_blocking_call(
        &mut self,
        call: &RedisCall,
        wait: BlockingSpec,
        pipeline: &mut CommandPipeline,
        wire: &mut BufferedRedisConnection<impl AsyncRead + AsyncWrite + Unpin>,
    ) -> Result<(), RedisClientDisconnected> {
        self.track_blocking(call, wire).await?;
        wire.send_if_large(0).await?;
        let mut reply = if pipeline.is_in_doubt() {
            BEHIND_UNKNOWN_WRITE.into()
        } else {
            Box::pin(pop::execute_blocking(call, wait, self, wire)).await?
        };
        pipeline.note_failure(reply.failure(), &self.port);
        wire.has_written |= call.is_write() && may_be_applied(&reply);
        NullArrays::All.mark(&mut reply);
        self.write_reply(&reply, wire);
        Ok(())
    }

    /// Registers for `CLIENT TRACKING` the keys that a command will read and write, before it runs.
    fn track(&mut self, command: &ClassifiedRedisCommand) {
        match command {
            ClassifiedRedisCommand::Batched(prepared) => self.tracking.before_calls([&prepared.call]),
            ClassifiedRedisCommand::Split(split) => self.tracking.before_calls(split.subcalls.iter().flatten()),
            ClassifiedRedisCommand::Refused(_) => self.tracking.before_calls([]),
            ClassifiedRedisCommand::Connection(args) => self.tracking.before_command(args, &self.transaction),
            ClassifiedRedisCommand::Blocking(..) => {}
        }
    }

    /// Registers for `CLIENT TRACKING` the keys of a call that may block, after settling the commands before it.
    async fn track_blocking(
        &mut self,
        call: &RedisCall,
        wire: &mut BufferedRedisConnection<impl AsyncWrite + Unpin>,
    ) -> Result<(), RedisClientDisconnected> {
        if self.tracking.on.is_some() {
            self.finish_tracking(wire).await;
            wire.send_replies(0).await?;
            self.tracking.after_replies();
            self.tracking.before_calls([call]);
        }
        Ok(())
    }

    /// Appends the `CLIENT TRACKING` invalidations that belong with the buffered replies.
    async fn finish_tracking<S>(&mut self, wire: &mut BufferedRedisConnection<S>) {
        let Some(on) = &mut self.tracking.on else { return };
        on.after_writes().await;
        // Another connection could send them before these replies have left.
        if on.redirect().is_none() {
            self.tracking.after_replies();
        }
        self.buffer_invalidations(&mut wire.replies);
    }

    async fn fetch_code_and_classify(&mut self, args: Vec<Bytes>, fetched: &mut FetchedCode) -> ClassifiedRedisCommand {
        if is_fcall(&args[0]) {
            if fetched.libraries.is_none() {
                fetched.libraries = Some(Box::pin(self.port.sync_cluster_map()).await);
            }
            if let Some(Err(failed)) = &fetched.libraries {
                self.transaction.mark_failed_if_open();
                return ClassifiedRedisCommand::Refused(failed.clone());
            }
        } else if let Some(hash) = args.get(1)
            && !self.port.node.commands().has_script(hash)
            && fetched.scripts.insert(hash.clone())
        {
            self.port.node.commands().fetch_scripts(std::slice::from_ref(hash)).await;
        }
        self.authorize_and_classify(args)
    }

    /// Executes the pending commands, and appends their replies.
    async fn execute_queued_calls(
        &self,
        pipeline: &mut CommandPipeline,
        wire: &mut BufferedRedisConnection<impl AsyncRead + AsyncWrite + Unpin>,
    ) -> Result<(), RedisClientDisconnected> {
        while !pipeline.is_executed() {
            // A stale read could miss a write of its own pipeline, or a change that `WATCH` or tracking has already seen.
            let tracking = self.tracking.on.as_deref();
            let must_be_fresh = wire.has_written || self.transaction.is_watching() || tracking.is_some();
            let stale = ReadConsistency::Stale { max_staleness: None, min_applied: None };
            let may_be_stale = self.allows_stale_reads && !must_be_fresh && !self.is_at_master();
            let consistency = if may_be_stale { stale } else { self.consistency };

            // A reply that is too large to hold is streamed. `kept` includes the values that an `MGET` has read so far.
            let kept = pipeline.buffered_reply_bytes();
            if let Some(read) = pipeline.take_large_read() {
                let open = async { open_large_read(read?, &self.login.node, consistency).await };
                Box::pin(send_streamed(open, self.protocol, kept, wire)).await?;
                pipeline.write_replies(&mut wire.replies, self.protocol);
                wire.memory.reserve_replies_or_overdraw(pipeline.buffered_reply_bytes() + wire.replies.len());
                continue;
            }

            // Run the next wave. Memory for its replies is reserved first, since a write's reply cannot be made again.
            let sender =
                RespShardBatchExecutor { client: &self.client, node: self.node_for_calls(), consistency, tracking };
            let in_flight = pipeline.reserve_wave(sender, wire).await?;
            let wave = {
                let wave = pin!(pipeline.execute_wave(&self.port, sender, &mut wire.memory));
                let meanwhile = (self.tracking.receiver(self.protocol), self.port.watched_after(&self.client));
                run_unless_hung_up(wave, meanwhile, (&mut wire.replies, &mut wire.stream, &mut wire.input)).await?
            };
            drop(in_flight);
            wire.has_written |= pipeline.has_written();
            pipeline.write_replies(&mut wire.replies, self.protocol);
            pipeline.make_room_after_wave(wave, wire).await?;
        }
        pipeline.write_replies(&mut wire.replies, self.protocol);
        Ok(())
    }

    /// Executes a connection command. A `PUBLISH` takes along the `PUBLISH` commands that directly follow it.
    async fn execute_connection_commands(
        &mut self,
        first: Vec<Bytes>,
        requests: &mut Peekable<impl Iterator<Item = RespRequest>>,
        pipeline: &mut CommandPipeline,
        wire: &mut BufferedRedisConnection<impl AsyncRead + AsyncWrite + Unpin>,
    ) -> Result<(), RedisClientDisconnected> {
        if pipeline.is_in_doubt() && self.refuse_behind_unknown_write(&first, wire) {
            return Ok(());
        }
        if !is_publish(&first)
            || !self.is_logged_in_and_not_in_multi()
            || self.is_subscribe_only()
            || self.reply_mode == ReplyMode::SkipsThis
        {
            let reply = self.execute_connection_command(&first, wire).await?;
            pipeline.note_failure(reply.failure(), &self.port);
            return Ok(());
        }
        wire.send_if_large(0).await?;
        let started = Instant::now();
        let mut sent = vec![(PendingPublish::send(COMMANDS, self, &first).await, first)];
        while let Some(RespRequest::Command(args)) =
            requests.next_if(|it| matches!(it, RespRequest::Command(args) if is_publish(args)))
        {
            self.show_to_monitors(&args);
            sent.push((PendingPublish::send(COMMANDS, self, &args).await, args));
        }
        for (pending, args) in sent {
            let reply = pending.reply().await;
            let name = if is_keyword(&args[0], "PUBLISH") { "PUBLISH" } else { "SPUBLISH" };
            self.client.note_command(name, None);
            self.port.counters.of_this_thread().count_connection_command(name, started.elapsed(), &reply);
            wire.has_written |= may_be_applied(&reply);
            self.write_reply(&reply, wire);
        }
        Ok(())
    }

    /// Refuses a connection command if other clients could see its effect. Returns whether the command was refused.
    fn refuse_behind_unknown_write<S>(&mut self, args: &[Bytes], wire: &mut BufferedRedisConnection<S>) -> bool {
        let Some(command) = COMMANDS.find_by_name(&args[0]) else { return false };
        let is_refused = if self.transaction.is_open() {
            command.has_flag(ConnectionCommandFlag::RunsTransaction) && self.transaction.discard().is_ok()
        } else {
            has_effects(command, args)
        };
        if is_refused {
            self.write_reply(&BEHIND_UNKNOWN_WRITE.into(), wire);
        }
        is_refused
    }

    /// Executes a command that the connection handles itself, and appends and returns its reply.
    async fn execute_connection_command(
        &mut self,
        args: &[Bytes],
        wire: &mut BufferedRedisConnection<impl AsyncRead + AsyncWrite + Unpin>,
    ) -> Result<RedisReply, RedisClientDisconnected> {
        let command = COMMANDS.find_by_name(&args[0]);
        wire.send_if_large(0).await?;
        let reply_bytes_max = command.map_or(0, |command| (command.with_reply_size_bound)(self));
        let mut in_flight = wire.memory.reserve_in_flight_reply_bytes(|| reply_bytes_max).await;
        if 0 < reply_bytes_max && wire.memory.is_shared_reply_pool_overdrawn() {
            in_flight = None;
            wire.memory.reserve_replies(reply_bytes_max).await?;
        }
        // Check again: the client controls how long it has taken to get here.
        if let Err(why) = COMMANDS
            .check_acl_for_command(self, args)
            .and_then(|()| check_size(command, args, &self.port.node))
            .and_then(|()| self.check_command_served(args))
        {
            self.mark_transaction_failed(&args[0], &args[1..]);
            let reply = why.into();
            self.write_reply(&reply, wire);
            return Ok(reply);
        }
        let runs_now =
            command.filter(|command| self.is_logged_in_and_not_in_multi() && command.accepts_arg_count(args));
        let started = Instant::now();
        let reply = if let Some(ConnectionCommandHandler::Subscription(change)) = runs_now.map(|it| it.handler) {
            self.subscriptions.apply_command(change, &args[1..], self.protocol, wire).await?;
            RedisReply::Done
        } else {
            let executes = command.is_some_and(|it| it.has_flag(ConnectionCommandFlag::RunsTransaction));
            let changes = runs_now.is_some_and(|it| has_effects(it, args));
            let reply = if let Some(command) = runs_now.filter(|_| !self.is_subscribe_only())
                && let ConnectionCommandHandler::Attended(handler) = command.handler
            {
                Box::pin(run_attended(command.name, handler, &args[1..], self, wire)).await?
            } else {
                let watched_after = self.port.watched_after(&self.client).filter(|_| executes);
                let meanwhile = (self.tracking.receiver(self.protocol), watched_after);
                let reply = pin!(self.run_or_queue_in_multi(command, args));
                run_unless_hung_up(reply, meanwhile, (&mut wire.replies, &mut wire.stream, &mut wire.input)).await?
            };
            wire.has_written |= (executes || changes) && may_be_applied(&reply);
            wire.replies.is_muted = self.reply_mode != ReplyMode::On;
            if runs_now.is_some_and(|it| it.name == "KEYS") && reply.is_too_large() {
                let deadline = Instant::now() + limits::TIMEOUT_MAX;
                let open = self.login.node.keys().stream_keys(self.db, args[1].clone(), deadline);
                Box::pin(send_streamed(open, self.protocol, 0, wire)).await?;
                RedisReply::Done
            } else if runs_now.is_some_and(|it| it.name == "SYNC") && reply == RedisReply::Done {
                Box::pin(send_rdb_file(&self.port.node, self.protocol, wire)).await?;
                reply
            } else {
                self.write_reply(&reply, wire);
                reply
            }
        };
        drop(in_flight);
        if let Some(name) = command.map(|it| it.name).or_else(|| Some(CommandSpec::by_name(&args[0])?.1.name)) {
            self.port.counters.of_this_thread().count_connection_command(name, started.elapsed(), &reply);
            // An attended command waits on purpose, and the words that monitors do not see may be secrets.
            if runs_now.is_some_and(|it| !matches!(it.handler, ConnectionCommandHandler::Attended(_))) {
                let shown = shown_arg_count(args, false).unwrap_or(2).min(args.len());
                self.port.record_slow_command(name, &args[1..shown], &self.client, started.elapsed());
            }
        }
        Ok(reply)
    }

    fn write_reply<S>(&self, reply: &RedisReply, wire: &mut BufferedRedisConnection<S>) {
        wire.memory.reserve_replies_or_overdraw(reply.approx_bytes());
        wire.replies.put(reply, self.protocol);
    }

    fn reject_too_large(&mut self, name: &[u8], why: &str) -> ClassifiedRedisCommand {
        self.mark_transaction_failed(name, &[]);
        ClassifiedRedisCommand::Refused(format!("the command is too long: {why}").into())
    }

    pub(super) fn authorize_and_classify(&mut self, mut args: Vec<Bytes>) -> ClassifiedRedisCommand {
        let is_served = if self.is_sentinel { check_sentinel_command(&args[0]) } else { Ok(()) };
        let is_allowed = is_served.and_then(|()| COMMANDS.check_acl_for_command(self, &args));
        if let Err(why) = is_allowed.and_then(|()| self.check_cordon(&args)) {
            self.mark_transaction_failed(&args[0], &args[1..]);
            self.port.counters.of_this_thread().count_rejection(&args[0], &why);
            return ClassifiedRedisCommand::Refused(why);
        }
        self.show_to_monitors(&args);
        self.client.note_spelling(&args[0]);

        // The connection itself handles commands without keys, and queues those of a transaction.
        if !self.is_logged_in_and_not_in_multi() || self.is_subscribe_only() {
            return ClassifiedRedisCommand::Connection(args);
        }
        let Some((number, operation)) = CommandSpec::by_name(&args[0]) else {
            return ClassifiedRedisCommand::Connection(args);
        };
        if operation.keys == KeySpec::NONE || operation.keys.first == 2 && is_keyless_subcommand(&args) {
            return ClassifiedRedisCommand::Connection(args);
        }

        // A command with a list of keys, such as `MGET`, may run slot by slot.
        args.remove(0);
        if operation.keys.last < 0
            && let Some(split) = split_by_slot(&self.port, self.db, (number, operation), &args).transpose()
        {
            return split.map_or_else(ClassifiedRedisCommand::Refused, |mut split| {
                split.subcalls.iter_mut().flatten().for_each(|call| call.lookup_mode = self.lookup_mode());
                ClassifiedRedisCommand::Split(split)
            });
        }

        // Check the arguments now, so that a malformed command never enters the log.
        let call = RedisCall { operation: number, db: self.db, args, lookup_mode: self.lookup_mode() };
        let validated = self.port.node.commands().prepare_call(call);
        match validated.and_then(|it| self.check_call_served(&it.call).map(|()| it)) {
            Ok(prepared) if prepared.summary.is_ordinary => ClassifiedRedisCommand::Batched(prepared),
            Ok(prepared) => match prepared.call.blocking_spec() {
                Some(wait) => ClassifiedRedisCommand::Blocking(prepared.call, wait),
                None => ClassifiedRedisCommand::Batched(prepared),
            },
            Err(why) => {
                self.port.counters.of_this_thread().count_rejection(operation.name.as_bytes(), &why);
                ClassifiedRedisCommand::Refused(why)
            }
        }
    }

    #[inline]
    fn lookup_mode(&self) -> LookupMode {
        if self.is_no_touch { LookupMode::NoTouch } else { LookupMode::Normal }
    }

    fn show_to_monitors(&self, args: &[Bytes]) {
        if self.port.monitors.is_active()
            && let Some(shown) = shown_arg_count(args, self.needs_login())
        {
            let line =
                monitor::format_line(self.port.node.wall_ms(), self.db.number(), self.client.address(), args, shown);
            self.port.monitors.send(&line);
        }
    }

    /// Dooms the open transaction, or the next one, after a command was refused before it could run or be queued.
    fn mark_transaction_failed(&mut self, name: &[u8], args: &[Bytes]) {
        self.transaction.mark_failed_if_open();
        if COMMANDS.find_by_name(name).is_some_and(|it| it.has_flag(ConnectionCommandFlag::Watches)) {
            self.transaction.record_failed_watch(args);
        }
    }

    /// Runs, queues or refuses a command, as the connection's state requires.
    async fn run_or_queue_in_multi(&mut self, command: Option<&ConnectionCommandSpec>, args: &[Bytes]) -> RedisReply {
        let subcommand = command.and_then(|it| it.called_subcommand(&args[1..]));
        self.client.note_command(command.map_or("", |it| it.name), subcommand);
        let runnable = command.filter(|it| it.accepts_arg_count(args));
        if self.is_subscribe_only()
            && !command.is_some_and(|it| it.has_flag(ConnectionCommandFlag::AllowedWhileSubscribed))
        {
            return match runnable.and_then(|it| it.with_subscribed_mode_reply) {
                Some(reply) => reply(&args[1..]),
                None => self.subscriber_mode_error(args).into(),
            };
        }
        // A page in a browser may send requests here, with commands in them.
        if is_keyword(&args[0], "POST") || is_keyword(&args[0], "HOST:") {
            self.has_quit = true;
            return RedisReply::Failed("this is no HTTP port".into());
        }
        if self.needs_login() && runnable.is_none_or(|it| it.access.1 != RequiredAccess::Nothing) {
            let name = command.map(|it| it.name).or_else(|| Some(CommandSpec::by_name(&args[0])?.1.name));
            let stranger = AuditActor::unknown(self.client.address().ip());
            self.port.authenticator.audit.record_denial(&stranger, "auth", name.unwrap_or("none"));
            return Failure::custom("NOAUTH Authentication required.").into();
        }
        let is_exec = command.is_some_and(|it| it.has_flag(ConnectionCommandFlag::RunsTransaction));
        if is_exec && runnable.is_none() && self.transaction.discard().is_ok() {
            let why = "Transaction discarded because of: wrong number of arguments for 'exec' command";
            return Failure::from_static(FailureKind::Discarded, why).into();
        }
        if self.transaction.is_open()
            && !runnable.is_some_and(|it| it.has_flag(ConnectionCommandFlag::ImmediateInMulti))
        {
            if let [name, subcommand, text] = args
                && is_keyword(name, "SCRIPT")
                && is_keyword(subcommand, "LOAD")
            {
                // An `EVALSHA` after it is parsed before `EXEC`, which loads it again and reports any error.
                drop(self.port.node.commands().load_script(text).await);
            }
            return self.queue_in_multi(command, args);
        }
        if is_keyless_subcommand(args) {
            return answer_keyless_subcommand(&self.port, args);
        }
        COMMANDS.run(self, args).await
    }

    fn queue_in_multi(&mut self, command: Option<&ConnectionCommandSpec>, args: &[Bytes]) -> RedisReply {
        let mut call = self.parse_for_transaction(command, args);
        if command.is_some_and(|it| it.has_flag(ConnectionCommandFlag::ModifiesTransaction))
            && let Some(modifiers) = self.transaction.modifiers_mut()
        {
            call = call.and_then(|call| add_modifier(modifiers, args).map(|()| call));
        }
        let queued = call.and_then(|call| self.transaction.enqueue(call, args, &self.port.node));
        let queued = queued.inspect_err(|_| self.transaction.mark_failed_if_open());
        queued.map_or_else(RedisReply::from, |()| RedisReply::Status("QUEUED".into()))
    }

    /// Takes `MULTI`, a command on data after it, or the `EXEC` of a plain transaction, without waiting for the commands
    /// before. So a transaction can share its commit with its neighbours. Returns `false` for anything else.
    fn pipeline_transaction_command(&mut self, args: &[Bytes], pipeline: &mut CommandPipeline) -> bool {
        let is_only = |name| args.len() == 1 && is_keyword(&args[0], name);
        let is_open = self.transaction.is_open();
        if !(is_open || is_only("MULTI")) || !self.may_pipeline_transactions() {
            return false;
        }
        if is_only("EXEC") {
            let is_contested = self.transaction.contested_keys(&self.port).is_some();
            let is_closed = self.port.node.check_reads_served(self.allows_stale_reads).is_err();
            let calls = if is_contested || is_closed { None } else { self.transaction.take_plain_calls() };
            return calls.map(|calls| pipeline.push_transaction(calls)).is_some();
        }
        let started = Instant::now();
        let (name, reply) = match CommandSpec::by_name(&args[0]) {
            _ if !is_open => ("MULTI", self.transaction.begin().unwrap_or_else(RedisReply::from)),
            Some((_, spec)) if COMMANDS.find_by_name(&args[0]).is_none() => {
                (spec.name, self.queue_in_multi(None, args))
            }
            Some(_) | None => return false,
        };
        self.client.note_command(name, None);
        self.port.counters.of_this_thread().count_connection_command(name, started.elapsed(), &reply);
        pipeline.push_reply(reply);
        true
    }

    fn may_pipeline_transactions(&self) -> bool {
        (!self.needs_login() && !self.is_subscribe_only())
            && (self.reply_mode == ReplyMode::On && self.tracking.on.is_none())
            && self.port.order == PipelineOrder::Connection
            && self.port.node.commands().allows_cross_slot()
    }

    fn subscriber_mode_error(&self, args: &[Bytes]) -> Failure {
        let operation = CommandSpec::by_name(&args[0]).filter(|(_, it)| it.keys != KeySpec::NONE);
        let command = || COMMANDS.find_by_name(&args[0]).map(|it| (it.name, it.synopsis));
        match operation.map(|(_, it)| (it.name, it.synopsis)).or_else(command) {
            // Missing arguments are reported as an arity error instead.
            Some((name, synopsis)) if CommandArity::from_synopsis(synopsis).required < args.len() => {
                let name = name.to_ascii_lowercase();
                let allowed = "(P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET";
                format!("Can't execute '{name}': only {allowed} are allowed in this context").into()
            }
            Some(_) | None => COMMANDS.unhandled_command_error(self, args),
        }
    }

    /// Returns the call that a transaction makes for a command. `None`: the connection answers it after the calls.
    fn parse_for_transaction(
        &self,
        command: Option<&ConnectionCommandSpec>,
        args: &[Bytes],
    ) -> Result<Option<RedisCall>, Failure> {
        if is_keyless_subcommand(args) {
            return Ok(None);
        }
        if let Some(command) = command {
            let is_long = args.get(1).is_some_and(|it| limits::CHANNEL_BYTES_MAX < it.len());
            if is_long && command.has_flag(ConnectionCommandFlag::Publishes) {
                // It would fail only after the other commands have run.
                return Err("the channel's name is too long".into());
            }
            if command.accepts_arg_count(args) && concerns_all_keys(args) {
                match self.port.node.commands().keyspace_call(self.db_for_next_command(), deep_copy_args(args)) {
                    Err(_) if command.has_flag(ConnectionCommandFlag::DeferredInMulti) => return Ok(None),
                    call => return call.map(Some),
                }
            }
            if command.has_flag(ConnectionCommandFlag::DeferredInMulti) && command.accepts_arg_count(args) {
                return command.check_subcommand(args).map(|()| None);
            }
            if CommandArity::from_synopsis(command.synopsis).accepts(args.len() - 1) {
                let name = command.name.to_ascii_lowercase();
                let why = format!("Command not allowed inside a transaction: send '{name}' without MULTI");
                return Err(why.into());
            }
        }
        let Some((_, operation)) = CommandSpec::by_name(&args[0]) else {
            return Err(COMMANDS.unhandled_command_error(self, args));
        };
        let (db, rest) = (self.db_for_next_command(), deep_copy_args(&args[1..]));
        match self.port.node.commands().parse_call_or_stand_in(db, &args[0], rest) {
            Err(why) if is_error_deferred_to_exec(operation, &args[1..], &why) => Ok(None),
            Err(why) => Err(why),
            // Some clients follow only the redirect of a queued command, and not that of `EXEC`.
            Ok(call) => {
                self.check_call_served(&call).map(|()| Some(RedisCall { lookup_mode: self.lookup_mode(), ..call }))
            }
        }
    }
}

/// Refuses a large connection command, unless it only passes a value on: the node keeps or searches for the words of
/// other commands.
fn check_size(command: Option<&ConnectionCommandSpec>, args: &[Bytes], node: &Node) -> Result<(), Failure> {
    const WORD_BYTES_MAX: usize = limits::ENTRY_BYTES_MAX;
    const BYTES_MAX: usize = 4 * WORD_BYTES_MAX;
    let Some(command) = command else { return Ok(()) };
    if command.has_flag(ConnectionCommandFlag::Publishes) || command.name == "ECHO" {
        let value = Value::within(args[args.len() - 1].clone(), node.commands().request_limits().value_bytes_max);
        return value.map(drop).map_err(Failure::from);
    }
    let lengths = || args.iter().map(Bytes::len);
    if lengths().any(|len| WORD_BYTES_MAX < len) || BYTES_MAX < lengths().sum() {
        let why = format!("a word has at most {WORD_BYTES_MAX} bytes, and all have {BYTES_MAX}");
        return Err(format!("the command is too long: {why}").into());
    }
    Ok(())
}

/// Whether Redis would queue a command in a transaction, and refuse it only at `EXEC`. What Redis would run but is
/// refused here, as for a limit, must abort the transaction instead: its client counts on all of it.
fn is_error_deferred_to_exec(operation: &CommandSpec, args: &[Bytes], why: &Failure) -> bool {
    // A subcommand precedes the key. Redis checks its name and arity at once, and also knows `OBJECT FREQ`.
    if (operation.keys.first, operation.keys.last) == (2, 2) {
        let is_asked = |name: &str| args.first().is_some_and(|arg| is_keyword(arg, name));
        let is_freq = operation.name == "OBJECT" && is_asked("FREQ");
        let mut names = operation.synopsis.split(' ').next().unwrap_or_default().split('|');
        return why.kind() == FailureKind::InvalidArgument && (is_freq || names.any(is_asked));
    }
    matches!(why.kind(), FailureKind::InvalidArgument | FailureKind::WrongArity)
        && operation.keys != KeySpec::NONE
        && CommandArity::from_synopsis(operation.synopsis).accepts(args.len())
}

/// Returns how many of a command's words monitors see; the rest may be secrets. They see nothing of administrators'
/// commands, as in Redis, nor of unknown ones, which may be a password typed in the wrong place.
fn shown_arg_count(args: &[Bytes], needs_login: bool) -> Option<usize> {
    match COMMANDS.find_by_name(&args[0]) {
        Some(command) if command.name == "AUTH" => Some(1),
        Some(command) if command.name == "HELLO" => Some(2),
        _ if needs_login => None,
        Some(command) => {
            let access = command.permission(args.get(1).map_or(b"", |arg| arg)).access;
            (access != RequiredAccess::Admin).then_some(args.len())
        }
        None => CommandSpec::by_name(&args[0]).map(|_| args.len()),
    }
}

/// Whether a command may change keys, locks or functions, or publish.
fn is_write_command(command: Option<&ConnectionCommandSpec>, args: &[Bytes]) -> bool {
    if let Some(command) = command {
        return match command.name {
            "SESSION" => is_subcommand(args, "OPEN") || is_subcommand(args, "CLOSE"),
            "FUNCTION" | "FLUSHALL" | "FLUSHDB" | "SWAPDB" => command.audit_action(args).is_some(),
            _ => command.has_flag(ConnectionCommandFlag::Publishes) || command.has_flag(ConnectionCommandFlag::Changes),
        };
    }
    CommandSpec::by_name(&args[0]).is_some_and(|(number, _)| {
        let call = to_sort_ro_unless_store(RedisCall::new(number, args[1..].to_vec()));
        call.is_write() && !call.name().ends_with("_RO") || call.geosearchstore_args().is_some()
    })
}

/// Whether no pause holds a command: logins and `CLIENT`, so that a pause can be ended, and keep-alives.
fn is_never_paused(command: &ConnectionCommandSpec, args: &[Bytes]) -> bool {
    matches!(command.name, "AUTH" | "CLIENT" | "HELLO" | "SENTINEL")
        || command.name == "SESSION" && is_subcommand(args, "KEEPALIVE")
}

fn is_subcommand(args: &[Bytes], name: &str) -> bool {
    args.get(1).is_some_and(|arg| is_keyword(arg, name))
}

/// Whether a write with this reply was or may have been applied.
fn may_be_applied(reply: &RedisReply) -> bool {
    !matches!(reply, RedisReply::Nil | RedisReply::NilList) && !is_definitely_not_applied(reply)
}
