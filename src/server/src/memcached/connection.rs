//! A connection: runs its requests in order, and responds to each.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::types::{Database, LogTime, Revision, ValueMetadata};
use steadfast_raft::node::api::ReadConsistency;
use steadfast_raft::replica::write::returning::as_one_client;
use steadfast_service::keys::all_keys::PrefixDeletion;
use steadfast_state::commands::paged::ReplyFragment;
use steadfast_state::commands::prepared::PreparedCall;
use steadfast_state::commands::string::memcached::{Item, MC_DEL};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::permissions::{AclCategory, CommandPermission, RequiredAccess};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use super::parser::MemcachedParser;
use super::quiet_writes::{QuietBatch, QuietWrites, wait_for_all};
use super::request::{Expiry, Format, MemcachedCommand, MemcachedRequest, OperationCall, StoreMode};
use super::response::{MemcachedError, MemcachedResponse};
use super::{binary, meta, stats, text};
use crate::access::audit::AuditActor;
use crate::access::{ClientLogin, LoginError, has_no_token_or_users};
use crate::resp::{
    BEHIND_UNKNOWN_WRITE, BufferedRedisConnection as Wire, CommandPipeline, LOGIN_TIMEOUT, LargeRead,
    RedisClientDisconnected as Disconnected, RedisClientInfo, RedisPortState, ReplyBuffer, RequestParser,
    RespShardBatchExecutor, flush_keys, next_reply_page, open_large_read, open_wire, recycle_list, request_error_reply,
    with_deadline, yield_if_batch_is_full,
};

/// A memcached command needs the permission of the Redis command that does the same.
const FLUSH: CommandPermission = CommandPermission::new("FLUSHDB", AclCategory::Keyspace, RequiredAccess::Write);
const READ_STATS: CommandPermission = CommandPermission::new("INFO", AclCategory::Connection, RequiredAccess::Login);
const RESET_STATS: CommandPermission = CommandPermission::new("CONFIG", AclCategory::Admin, RequiredAccess::Admin);

#[derive(Debug)]
struct MemcachedSession {
    port: Arc<RedisPortState>,
    client: Arc<RedisClientInfo>,
    /// Not valid while the login deadline is set.
    login: ClientLogin,
    login_deadline: Option<Instant>,
    pipeline: CommandPipeline,
    /// The requests still to be responded to. Those without a response get the next reply of the pipeline.
    unanswered: VecDeque<(Box<MemcachedRequest>, Option<MemcachedResponse>)>,
    /// The keys of unanswered requests that may recache in a second step. A later request for one waits for both.
    recaching_keys: Vec<Bytes>,
    quiet_writes: Arc<QuietWrites>,
    /// This connection's writes without a reply, from when they are queued until they have run.
    quiet_batch: Option<QuietBatch>,
    /// Whether an error has taken the place of the rest of a `get`.
    is_get_failed: bool,
    must_close: bool,
}

pub(super) async fn serve_connection<S>(
    stream: S,
    port: Arc<RedisPortState>,
    client: Arc<RedisClientInfo>,
    quiet_writes: Arc<QuietWrites>,
) where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut session = MemcachedSession {
        login: ClientLogin::as_default_user(&port.node, client.address().ip()),
        login_deadline: port.node.token().is_set().then(|| Instant::now() + LOGIN_TIMEOUT),
        port: Arc::clone(&port),
        client: Arc::clone(&client),
        pipeline: CommandPipeline::default(),
        unanswered: VecDeque::new(),
        recaching_keys: Vec::new(),
        quiet_writes,
        quiet_batch: None,
        is_get_failed: false,
        must_close: false,
    };
    if as_one_client(session.serve(stream)).await.is_err() {
        tracing::debug!(address = %client.address(), "a memcached client has gone");
    }
}

impl MemcachedSession {
    async fn serve(&mut self, stream: impl AsyncRead + AsyncWrite + Unpin) -> Result<(), Disconnected> {
        let port = Arc::clone(&self.port);
        let wire = &mut open_wire(stream, &port, &self.client);
        let mut parser = MemcachedParser::new(port.node.tuning().request_limits.value_bytes_max);
        let mut requests = Vec::new();
        while !self.must_close {
            wire.stream.is_allowed = self.login_deadline.is_none();
            let fatal = wire.parse_buffered(&mut parser, self.login_deadline.is_some(), &mut requests).err();
            let is_fatal = fatal.is_some();
            requests.extend(fatal.map(|request| Box::new(MemcachedRequest { is_quiet: false, ..*request })));
            if requests.is_empty() {
                // A client whose request waits for memory is not idle.
                let is_idle = wire.memory.input_reservation_has_room_for(parser.command_memory_needed());
                let deadline = self.login_deadline.or_else(|| self.port.idle_deadline().filter(|_| is_idle));
                with_deadline(deadline, || wait_for_input(wire, &parser)).await?;
                continue;
            }
            yield_if_batch_is_full(requests.len()).await;
            port.clients.touch_last_request_time(&self.client, wire.stamp_input());
            if self.login_deadline.is_none() && !self.login.is_valid() {
                self.login_deadline = Some(Instant::now() + LOGIN_TIMEOUT);
            }
            self.unanswered.reserve(requests.len());
            for request in requests.drain(..) {
                self.submit(request, wire).await?;
            }
            self.execute(wire).await?;
            self.must_close |= is_fatal;
            recycle_list(&mut requests);
            self.recycle();
            self.pipeline.end_doubt_if(|| wire.is_input_drained());
            wire.recycle_input();
            wire.memory.release_commands(0, 0);
            with_deadline(self.login_deadline, || wire.send_replies(0)).await?;
        }
        wire.shutdown_and_discard_input().await;
        Ok(())
    }

    fn recycle(&mut self) {
        let mut unanswered = Vec::from(std::mem::take(&mut self.unanswered));
        recycle_list(&mut unanswered);
        self.unanswered = unanswered.into();
        self.pipeline.recycle();
    }

    /// Queues a request about an item. Any other request runs after the requests before it.
    async fn submit(
        &mut self,
        mut request: Box<MemcachedRequest>,
        wire: &mut Wire<impl AsyncWrite + Unpin>,
    ) -> Result<(), Disconnected> {
        // Each further batch of a failed `get` could wait for a quorum again.
        if self.must_close || self.is_get_failed && self.unanswered.is_empty() {
            self.is_get_failed = request.has_more;
            return Ok(());
        }
        if matches!(request.command, MemcachedCommand::Store(_)) && self.exceeds_namespace_limit(&request) {
            request.refuse_value();
        }
        if self.recaching_keys.contains(&request.key) {
            self.execute(wire).await?;
        }
        let response = if let Some(error) = request.error.take() {
            Some(MemcachedResponse::Error(error))
        } else if request.command == MemcachedCommand::Noop {
            Some(MemcachedResponse::Done)
        } else if self.login_deadline.is_none()
            && let Some(call) = request.take_call()
        {
            match self.check_call(call) {
                Ok(call) => {
                    self.order_behind_quiet_writes(&request, call.summary.is_write).await;
                    self.pipeline.push_call(call);
                    None
                }
                Err(why) => Some(why.into()),
            }
        } else {
            self.execute(wire).await?;
            if self.must_close {
                return Ok(());
            }
            let response = Box::pin(self.run_server_command(&request)).await;
            self.respond(&request, response, &mut wire.replies);
            self.must_close |= request.command == MemcachedCommand::Quit;
            return wire.send_if_large(0).await;
        };
        if request.may_recache() {
            self.recaching_keys.push(request.key.clone());
        }
        self.unanswered.push_back((request, response));
        Ok(())
    }

    /// Has a request wait for other connections' quiet writes of its key or, if it is such a write, be waited for.
    async fn order_behind_quiet_writes(&mut self, request: &MemcachedRequest, is_write: bool) {
        if is_write && request.is_quiet {
            self.quiet_batch.get_or_insert_with(|| self.quiet_writes.begin_batch()).add(&request.key);
        } else {
            let earlier = self.quiet_writes.earlier(&request.key, self.quiet_batch.as_ref());
            if !earlier.is_empty() {
                Box::pin(wait_for_all(earlier, self.port.deadline())).await;
            }
        }
    }

    fn exceeds_namespace_limit(&self, request: &MemcachedRequest) -> bool {
        let namespaces = self.port.node.settings().namespaces();
        let index = namespaces.binary_search_by_key_prefix(&Database::ZERO.sort_key(&request.key));
        let index = index.ok().filter(|_| self.login_deadline.is_none());
        let bytes_max = index.and_then(|index| namespaces.list()[index].value_bytes_max);
        bytes_max.is_some_and(|bytes_max| bytes_max < request.value.len() as u64)
    }

    /// Checks each call by itself, so that a refusal does not fail others in its batch.
    fn check_call(&self, (operation, args): OperationCall) -> Result<PreparedCall, Failure> {
        let check = || {
            let prepared = self.port.node.commands().prepare_call(RedisCall::of(operation, Database::ZERO, args))?;
            self.login.node.authorize(|rights| rights.check_call(&prepared.call))?;
            self.port.node.check_reads_served(false)?;
            Ok(prepared)
        };
        check().inspect_err(|why| self.port.counters.of_this_thread().count_rejection(operation.name.as_bytes(), why))
    }

    /// Executes the queued requests, and appends their responses.
    async fn execute(&mut self, wire: &mut Wire<impl AsyncWrite + Unpin>) -> Result<(), Disconnected> {
        self.respond_to_executed(wire).await;
        while !self.pipeline.is_executed() && !self.must_close {
            if let Some(read) = self.pipeline.take_large_read() {
                Box::pin(self.stream_item(read, wire)).await?;
                self.respond_to_executed(wire).await;
                continue;
            }
            let client = &*self.client;
            let node = &self.login.node;
            let consistency = ReadConsistency::Linearizable;
            let sender = RespShardBatchExecutor { client, node, consistency, tracking: None };
            let in_flight = self.pipeline.reserve_wave(sender, wire).await?;
            let wave = self.pipeline.execute_wave(&self.port, sender, &mut wire.memory).await;
            drop(in_flight);
            self.respond_to_executed(wire).await;
            self.pipeline.make_room_after_wave(wave, wire).await?;
        }
        recycle_list(&mut self.recaching_keys);
        self.quiet_batch = None;
        Ok(())
    }

    async fn respond_to_executed<S>(&mut self, wire: &mut Wire<S>) {
        while let Some((_, known)) = self.unanswered.front_mut()
            && let Some(mut response) = known.take().or_else(|| self.pipeline.next_reply().map(MemcachedResponse::from))
        {
            let (request, _) = self.unanswered.pop_front().expect("it was the first");
            if request.may_recache() && !self.must_close {
                response = self.after_recaching(&request, response).await;
            }
            let leaves_old_value = request.is_plain_set() && response.is_out_of_memory();
            if leaves_old_value && let Err(why) = Box::pin(self.delete_old_value(&request.key)).await {
                response = why.into();
            }
            if !self.must_close {
                self.respond(&request, response, &mut wire.replies);
            }
            // Later requests for the key may have run before the deletion, so their responses would be wrong.
            self.must_close |= leaves_old_value && self.unanswered.iter().any(|(later, _)| later.key == request.key);
        }
    }

    /// Deletes what a refused `set` was to replace, as memcached does: most clients never look at its response.
    async fn delete_old_value(&self, key: &Bytes) -> Result<(), Failure> {
        let mut calls = vec![RedisCall::of(&MC_DEL, Database::ZERO, vec![key.clone()])];
        // The client has the right to replace the value.
        let deleted = self.port.node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, self.port.deadline());
        let failure = match deleted.await {
            Ok(response) => response.body.first().and_then(RedisReply::failure).cloned(),
            Err(error) => Some(request_error_reply(&error)),
        };
        failure.map_or(Ok(()), |why| {
            let is_unknown = why.kind() == FailureKind::OutcomeUnknown;
            let kind = if is_unknown { FailureKind::OutcomeUnknown } else { FailureKind::TryAgain };
            Err(Failure::new(kind, format!("the item does not fit, and its old value may still be there: {why}")))
        })
    }

    async fn after_recaching(&self, request: &MemcachedRequest, mut response: MemcachedResponse) -> MemcachedResponse {
        let now_ms = || self.port.node.wall_ms();
        let call = request.recache_call(&response, now_ms);
        if let MemcachedResponse::Found { item, .. } = &mut response {
            item.ttl_s = request.ttl_at_flag(b't', item, now_ms);
        }
        match call {
            Some(call) => Box::pin(self.ask_to_recache(request, call, response)).await,
            None => response,
        }
    }

    /// Returns the response of an `mg` once it is known which client gets to fetch the item anew. If that cannot be
    /// decided, as for a user who may only read, the read still holds.
    async fn ask_to_recache(
        &self,
        request: &MemcachedRequest,
        call: OperationCall,
        read: MemcachedResponse,
    ) -> MemcachedResponse {
        let Ok(call) = self.check_call(call) else { return read };
        let asked = self
            .login
            .node
            .keys()
            .run_calls(&mut vec![call.call], ReadConsistency::Linearizable, self.port.deadline())
            .await;
        let won = match asked.map(|mut response| response.body.pop()) {
            Ok(Some(RedisReply::Integer(cas @ 1..))) => Some(Revision(cas.unsigned_abs())),
            Ok(Some(RedisReply::Integer(_) | RedisReply::Nil | RedisReply::Status(_))) => None,
            failed => {
                tracing::debug!(?failed, "nobody was chosen to replace an item");
                return read;
            }
        };
        let (item, value_bytes) = if let MemcachedResponse::Found { item, value_bytes, .. } = read {
            (item, value_bytes)
        } else {
            let lease_ms = request.expiry_on_miss.map_or(0, |expiry| expiry.lease_ms(self.port.node.wall_ms()));
            (Item { ttl_s: lease_ms.div_ceil(1_000).cast_signed(), ..Item::default() }, 0)
        };
        let metadata = ValueMetadata { is_claimed: won.is_none(), ..item.metadata };
        let item = Item { metadata, cas: won.unwrap_or(item.cas), ..item };
        MemcachedResponse::Found { item, value_bytes, has_won: won.is_some() }
    }

    fn respond(&mut self, request: &MemcachedRequest, response: MemcachedResponse, out: &mut ReplyBuffer) {
        if let Some(end) = self.begin_response(request, response, out) {
            out.put_raw(end);
        }
    }

    /// Appends a response to `out`, up to the end of the item's bytes that have been read so far. If the response carries
    /// the item's value, returns the terminator that must follow that value.
    fn begin_response(
        &mut self,
        request: &MemcachedRequest,
        mut response: MemcachedResponse,
        out: &mut ReplyBuffer,
    ) -> Option<&'static [u8]> {
        if self.is_get_failed {
            self.is_get_failed = request.has_more;
            return None;
        }
        match &response {
            // Only the meta protocol knows leases.
            MemcachedResponse::Found { item: Item { value: None, .. }, .. }
                if !matches!(request.format, Format::Meta { .. }) =>
            {
                response = MemcachedResponse::NotFound;
            }
            MemcachedResponse::Done | MemcachedResponse::NotFound | MemcachedResponse::Exists
                if request.command == MemcachedCommand::StoreTooLarge =>
            {
                response = MemcachedResponse::Error(MemcachedError::TooLarge);
            }
            // The old value is gone.
            MemcachedResponse::Error(_) if request.is_plain_set() && response.is_out_of_memory() => {}
            // A client that does not wait for replies would go on to read the value that it believes replaced.
            MemcachedResponse::Error(error)
                if request.is_quiet && request.format == Format::Text && error.is_refusal() =>
            {
                out.put_raw(error.to_line().as_bytes());
                self.must_close = true;
            }
            MemcachedResponse::Error(_) => self.is_get_failed = request.has_more,
            MemcachedResponse::Found { .. }
            | MemcachedResponse::Stored(_)
            | MemcachedResponse::Done
            | MemcachedResponse::NotFound
            | MemcachedResponse::Exists
            | MemcachedResponse::NotStored
            | MemcachedResponse::Stats(_) => {}
        }
        stats::count_outcome(&self.port, request, &response);
        let end = render(request, &response, out)?;
        if let MemcachedResponse::Found { item: Item { value: Some(value), .. }, .. } = response {
            out.put_value(value);
        }
        Some(end)
    }

    /// Responds to the next request, whose value is too large to be held, a page at a time.
    async fn stream_item(
        &mut self,
        read: Result<LargeRead, Failure>,
        wire: &mut Wire<impl AsyncWrite + Unpin>,
    ) -> Result<(), Disconnected> {
        let (request, _) = self.unanswered.pop_front().expect("it has asked for the item");
        let kept = self.pipeline.buffered_reply_bytes();
        wire.send_replies(kept).await?;
        let opened = async { open_large_read(read?, &self.login.node, ReadConsistency::Linearizable).await }.await;
        let mut stream = opened.map_err(RedisReply::from);
        let mut reply_bytes = 0;
        let mut value_end = None;
        while let Ok(pages) = &mut stream {
            for part in next_reply_page(pages, kept, wire).await? {
                match part {
                    // The item has gone meanwhile.
                    ReplyFragment::Whole(reply) => stream = Err(reply),
                    ReplyFragment::Begin { len, .. } => reply_bytes = usize::try_from(len).expect("it is in memory"),
                    ReplyFragment::Piece(bytes) if value_end.is_some() => wire.replies.put_value(bytes),
                    ReplyFragment::Piece(first) => {
                        let item = Item::from_reply(first).ok_or(Disconnected)?;
                        let found = MemcachedResponse::Found {
                            item,
                            value_bytes: reply_bytes - Item::HEADER_BYTES,
                            has_won: false,
                        };
                        let found = self.after_recaching(&request, found).await;
                        value_end = self.begin_response(&request, found, &mut wire.replies);
                        if value_end.is_none() {
                            return Ok(());
                        }
                    }
                    ReplyFragment::End => {
                        wire.replies.put_raw(value_end.unwrap_or_default());
                        return Ok(());
                    }
                }
            }
            wire.send_replies(kept).await?;
        }
        self.unanswered.push_front((request, stream.err().map(MemcachedResponse::from)));
        Ok(())
    }

    /// Runs a request that is not about an item, or any request before login.
    async fn run_server_command(&mut self, request: &MemcachedRequest) -> MemcachedResponse {
        let needs_login = self.login_deadline.is_some();
        match (request.command, &request.format) {
            // This tells clients that they need no login.
            (MemcachedCommand::ListMechanisms | MemcachedCommand::Authenticate, _)
                if has_no_token_or_users(&self.port.node) =>
            {
                MemcachedResponse::Error(MemcachedError::UnknownCommand)
            }
            (MemcachedCommand::Quit | MemcachedCommand::Version | MemcachedCommand::ListMechanisms, _) => {
                MemcachedResponse::Done
            }
            (MemcachedCommand::Authenticate, _) => {
                let mut parts = request.value.splitn(3, |byte| *byte == 0).skip(1);
                self.log_in(parts.next().zip(parts.next()).filter(|_| request.key == "PLAIN")).await
            }
            (MemcachedCommand::Store(StoreMode::Set), Format::Text) => {
                let mut parts = request.value.splitn(2, |byte| *byte == b' ');
                self.log_in(parts.next().zip(parts.next())).await
            }
            _ if needs_login => {
                let stranger = AuditActor::unknown(self.client.address().ip());
                self.port.authenticator.audit.record_denial(&stranger, "auth", "none");
                MemcachedResponse::Error(MemcachedError::Unauthenticated)
            }
            (MemcachedCommand::Flush, _) if self.pipeline.is_in_doubt() => BEHIND_UNKNOWN_WRITE.into(),
            (MemcachedCommand::Flush, _) => {
                let flushed = self.flush(request.expiry).await;
                self.pipeline.note_failure(flushed.as_ref().err(), &self.port);
                flushed.map_or_else(MemcachedResponse::from, |()| MemcachedResponse::Done)
            }
            (MemcachedCommand::Stats, _) => {
                let permission = if request.key == "reset" { RESET_STATS } else { READ_STATS };
                let allowed = self.login.node.authorize(|rights| rights.check_access(&permission, []));
                allowed.map_or_else(|denied| Failure::from(denied).into(), |_| stats::stats(&self.port, &request.key))
            }
            _ => MemcachedResponse::Done,
        }
    }

    async fn log_in(&mut self, credentials: Option<(&[u8], &[u8])>) -> MemcachedResponse {
        let Some((user, secret)) = credentials else {
            return MemcachedResponse::Error(MemcachedError::WrongCredentials);
        };
        match self.port.authenticator.log_in(&self.port.node, self.client.address().ip(), Some(user), secret).await {
            Ok(login) => {
                self.client.lock_details().user.clone_from(&login.actor.user);
                (self.login, self.login_deadline) = (login, None);
                MemcachedResponse::Done
            }
            Err(LoginError::WrongCredentials) => MemcachedResponse::Error(MemcachedError::WrongCredentials),
            Err(error @ (LoginError::Throttled | LoginError::NotReady(_))) => {
                Failure::new(FailureKind::TryAgain, error.to_string()).into()
            }
        }
    }

    async fn flush(&self, delay: Option<Expiry>) -> Result<(), Failure> {
        self.login.node.authorize(|rights| rights.check_access(&FLUSH, [&b""[..]]))?;
        let (node, now) = (&self.port.node, self.port.node.keys().cluster_time());
        let delay_ms = delay.map_or(0, |delay| delay.ms_after(now.0));
        let what =
            if delay_ms == 0 { "flush_all".to_owned() } else { format!("flush_all {}", delay_ms.div_ceil(1_000)) };
        let mut change = self.port.authenticator.audit.begin_change(&self.login.actor, what);
        let flushed = if delay_ms == 0 {
            self.flush_now().await
        } else {
            let scheduled = node.keys().schedule_flush(LogTime(now.0 + delay_ms), self.port.deadline()).await;
            scheduled.map_err(|error| request_error_reply(&error))
        };
        change.outcome = match &flushed {
            Ok(()) => "applied",
            Err(failure) if failure.kind() == FailureKind::OutcomeUnknown => "unknown",
            Err(_) => "not_applied",
        };
        flushed
    }

    /// Flushes at once and, as in memcached, cancels a delayed flush.
    async fn flush_now(&self) -> Result<(), Failure> {
        let (port, node) = (&self.port, &self.port.node);
        let replaced = node.keys().scheduled_flush(port.deadline()).await;
        let replaced = replaced.map_err(|error| request_error_reply(&error))?;
        flush_keys(port, PrefixDeletion::of_items(node)).await?;
        let Some(time) = replaced else { return Ok(()) };
        node.keys().cancel_flush(time, port.deadline()).await.map_err(|error| {
            let why = format!("the keys are deleted, but the delayed flush may still run: {error}; send it again");
            Failure::new(FailureKind::OutcomeUnknown, why)
        })
    }
}

/// Appends a response up to its value. Returns what follows the value, if the value is to be sent.
fn render(request: &MemcachedRequest, response: &MemcachedResponse, out: &mut ReplyBuffer) -> Option<&'static [u8]> {
    match &request.format {
        Format::Text => text::render(request, response, out),
        Format::Meta { flags } => meta::render(request, flags, response, out).then_some(b"\r\n"),
        Format::Binary { opcode, opaque } => binary::render(request, (*opcode, *opaque), response, out).then_some(b""),
    }
}

/// Waits for what the parser lacks: memory or input.
async fn wait_for_input(wire: &mut Wire<impl AsyncRead + Unpin>, parser: &MemcachedParser) -> Result<(), Disconnected> {
    if !wire.memory.input_reservation_has_room_for(parser.command_memory_needed()) {
        return wire.memory.reserve_input(parser.command_memory_needed()).await;
    }
    let started = wire.memory.begin_wait_for_client();
    let bytes = wire.read_input(parser.missing_bytes(), pending()).await?;
    wire.memory.update_slow_client_allowance(bytes, started);
    if wire.memory.is_slow_and_blocking_others() { Err(Disconnected) } else { Ok(()) }
}
