//! A connection's state.

use std::sync::Arc;
use std::time::Duration;

use steadfast_codec::types::Database;
use steadfast_raft::node::api::ReadConsistency;
use steadfast_service::Node;
use tokio::time::Instant;

use super::clients::{RedisClientDetails, RedisClientInfo};
use super::monitor::Monitor;
use super::pause::KeptSessions;
use super::port::RedisPortState;
use super::reply::{ReplyBuffer, RespVersion};
use super::subscriptions::RedisSubscriptions;
use super::tracking::connection::ConnectionTracking;
use super::transaction::MultiState;
use crate::access::ClientLogin;

/// Timeout for the TLS handshake and login, so that unauthenticated clients cannot take all connections.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub(super) struct RedisSession {
    pub(super) port: Arc<RedisPortState>,
    pub(super) client: Arc<RedisClientInfo>,
    pub(super) protocol: RespVersion,
    pub(super) db: Database,
    /// The client's identity. Not valid while the login deadline is set.
    pub(super) login: ClientLogin,
    /// When an unauthenticated client must have logged in.
    pub(super) login_deadline: Option<Instant>,
    /// How the client reads when it must see all acknowledged writes: linearizably, or by lease.
    pub(super) consistency: ReadConsistency,
    /// Set by `READONLY`.
    pub(super) allows_stale_reads: bool,
    /// Set by `CLIENT NO-TOUCH ON`.
    pub(super) is_no_touch: bool,
    pub(super) reply_mode: ReplyMode,
    pub(super) transaction: MultiState,
    pub(super) subscriptions: RedisSubscriptions,
    pub(super) tracking: ConnectionTracking,
    pub(super) monitor: Option<Monitor>,
    /// Whether the client has connected to the Sentinel port.
    pub(super) is_sentinel: bool,
    /// Whether the client has said that it takes an RDB file, and no changes after it.
    pub(super) wants_rdb_only: bool,
    pub(super) has_quit: bool,
    /// The sessions that the client has opened or kept alive last, which a pause must not end.
    pub(super) kept_sessions: KeptSessions,
}

/// What `CLIENT REPLY` has set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplyMode {
    On,
    Off,
    SkipsNext,
    /// The command whose reply is skipped is running.
    SkipsThis,
}

impl RedisSession {
    pub(super) fn new(port: Arc<RedisPortState>, client: Arc<RedisClientInfo>) -> Self {
        let login = port.reporting_script_calls(ClientLogin::as_default_user(&port.node, client.address().ip()));
        let login_deadline = port.node.token().is_set().then(|| Instant::now() + LOGIN_TIMEOUT);
        *client.lock_details() = RedisClientDetails { protocol: 2, ..RedisClientDetails::default() };
        let subscriptions = RedisSubscriptions::new(&port, &client);
        let transaction = MultiState::new(&port);
        Self {
            consistency: port.consistency,
            kept_sessions: KeptSessions::default(),
            is_sentinel: port.sentinel.as_ref().is_some_and(|it| it.own_port == Some(client.local_port())),
            port,
            client,
            protocol: RespVersion::default(),
            db: Database::ZERO,
            login,
            login_deadline,
            allows_stale_reads: false,
            is_no_touch: false,
            reply_mode: ReplyMode::On,
            transaction,
            subscriptions,
            tracking: ConnectionTracking::default(),
            monitor: None,
            wants_rdb_only: false,
            has_quit: false,
        }
    }

    /// Returns the database of the next command: in a transaction, a queued `SELECT` counts.
    pub(super) fn db_for_next_command(&self) -> Database {
        self.transaction.selected_db().unwrap_or(self.db)
    }

    /// Returns the node handle that acts for the client's user, and tells the client's tracking what scripts read.
    pub(super) fn node_for_calls(&self) -> &Node {
        self.tracking.on.as_ref().map_or(&self.login.node, |on| &on.node)
    }

    pub(super) fn id(&self) -> u64 {
        self.port.client_ids().id(self.client.number)
    }

    /// Returns the kind of Redis server that the client sees.
    pub(super) fn redis_mode(&self) -> &'static str {
        match (self.is_sentinel, self.port.is_for_cluster_clients) {
            (true, _) => "sentinel",
            (false, true) => "cluster",
            (false, false) => "standalone",
        }
    }

    pub(super) fn allow_stale_reads(&mut self, is_allowed: bool) {
        self.allows_stale_reads = is_allowed;
        self.client.lock_details().allows_stale_reads = is_allowed;
    }

    pub(super) fn needs_login(&self) -> bool {
        self.login_deadline.is_some()
    }

    pub(super) fn log_out_if_revoked(&mut self) {
        if !self.needs_login() && !self.login.is_valid() {
            self.login_deadline = Some(Instant::now() + LOGIN_TIMEOUT);
            self.transaction.mark_failed_if_open();
        }
    }

    /// Whether commands run as they arrive: the client is logged in and not queueing a transaction.
    pub(super) fn is_logged_in_and_not_in_multi(&self) -> bool {
        !self.needs_login() && !self.transaction.is_open()
    }

    /// Whether the client is in RESP2 subscriber mode, where it could not tell replies from messages.
    pub(super) fn is_subscribe_only(&self) -> bool {
        self.protocol == RespVersion::Resp2 && self.subscriptions.is_subscribed()
    }

    /// Appends messages for the client. Returns whether there were any.
    pub(super) fn buffer_pubsub_messages(&mut self, replies: &mut ReplyBuffer) -> bool {
        self.buffer_invalidations(replies)
            | self.buffer_monitor_lines(replies)
            | (0 < self.subscriptions.write_messages(replies, self.protocol))
            | self.subscriptions.end_moved_subscriptions(replies, self.protocol)
    }

    pub(super) fn buffer_invalidations(&self, replies: &mut ReplyBuffer) -> bool {
        self.client.invalidations.write(replies, self.protocol, self.subscriptions.is_subscribed())
    }

    /// Appends the lines of `MONITOR`, or disconnects a client that is no longer an administrator.
    fn buffer_monitor_lines(&self, replies: &mut ReplyBuffer) -> bool {
        let Some(monitor) = &self.monitor else { return false };
        if self.needs_login() || self.login.node.caller_rights_if_restricted() != Ok(None) {
            self.client.abort();
            return false;
        }
        monitor.write_lines(replies, self.protocol)
    }

    /// Waits for a message to push, unless there `is_already` one.
    pub(super) async fn wait_for_pubsub_messages(&self, is_already: bool) {
        if is_already {
            return;
        }
        let lines_ready = async {
            match &self.monitor {
                Some(monitor) => monitor.lines_ready().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = self.client.invalidations.filled() => {}
            () = self.subscriptions.messages_ready() => {}
            () = lines_ready => {}
        }
    }
}
