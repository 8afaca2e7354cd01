//! A connection's state.

use std::sync::Arc;
use std::time::Duration;

use steadfast_raft::node::api::Consistency;
use tokio::time::Instant;

use super::clients::{Client, Named};
use super::port::Port;
use super::reply::{Answers, Protocol};
use super::subscriptions::Subscriptions;
use super::transaction::Transaction;
use crate::access::Login;

/// Timeout for the TLS handshake and login, so that unauthenticated clients cannot take all connections.
pub(super) const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Session {
    pub(super) port: Arc<Port>,
    pub(super) client: Arc<Client>,
    pub(super) protocol: Protocol,
    /// Its identity. Not valid while the login deadline is set.
    pub(super) login: Login,
    /// When an unauthenticated client must have logged in.
    pub(super) login_deadline: Option<Instant>,
    pub(super) consistency: Consistency,
    pub(super) transaction: Transaction,
    pub(super) subscriptions: Subscriptions,
    pub(super) has_quit: bool,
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
            has_quit: false,
        }
    }

    pub(super) fn needs_login(&self) -> bool {
        self.login_deadline.is_some()
    }

    pub(super) fn log_out_if_revoked(&mut self) {
        if !self.needs_login() && !self.login.is_valid() {
            self.login_deadline = Some(Instant::now() + LOGIN_TIMEOUT);
            self.transaction.abort();
        }
    }

    /// Whether commands run as they arrive: the client is logged in and not queueing a transaction.
    pub(super) fn is_free(&self) -> bool {
        !self.needs_login() && !self.transaction.is_open()
    }

    /// Whether the client is in RESP2 subscriber mode, where it could not tell replies from messages.
    pub(super) fn is_subscribe_only(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscriptions.are_there()
    }

    /// Appends messages for the client. Returns whether there were any.
    pub(super) fn write_replies(&mut self, answers: &mut Answers) -> bool {
        0 < self.subscriptions.write_replies(answers, self.protocol)
    }

    /// Waits for a message to push, unless there `is_already` one.
    pub(super) async fn messages_ready(&self, is_already: bool) {
        if !is_already {
            self.subscriptions.messages_ready().await;
        }
    }
}
