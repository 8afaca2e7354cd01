//! Turns exchanges into the operations of a search: what all protocols share.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::types::{Database, Key};
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::request::{KeyCommand, WriteRequest};

use super::Rules;
use super::locks::LockMode;
use super::replies::Dialect;
use super::search::Operation;
use super::store::{self, Action, Guards, SessionAction};
use crate::clients::{ClientProfile, Exchange, Protocol};
use crate::names::{self, Footprint, HIDDEN_KEY, NO_KEYS, SCRIPT_ERROR_MARK, SEQUENCE_PREFIX, SESSIONS};
use crate::value::Value;

/// What has become of a request.
#[derive(Clone, Debug)]
pub(super) enum Fate {
    Answered(Value),
    Unknown,
    Refused,
}

/// A request for a lock.
#[derive(Debug)]
pub(super) struct Acquisition {
    pub(super) lock: String,
    pub(super) mode: LockMode,
    pub(super) waits: bool,
    pub(super) keeps_place: bool,
    pub(super) idempotency_key: Option<String>,
}

/// What the server keeps for a Redis connection.
#[derive(Debug, Default)]
pub(super) struct ConnectionState {
    pub(super) db: Option<Database>,
    pub(super) watches: Vec<usize>,
}

#[derive(Debug)]
pub(super) struct Translator<'a> {
    pub(super) rules: &'a Rules,
    pub(super) operations: Vec<Operation>,
    violations: Vec<String>,
    pub(super) connections: BTreeMap<u64, ConnectionState>,
    /// The scripts that were sent, by their hashes.
    pub(super) scripts: BTreeMap<String, Bytes>,
    /// The keys that have ever been ephemeral.
    ephemeral: Footprint,
    /// The operations that say whether an export has a key.
    // See exceptions.toml: export-of-a-once-ephemeral-key.
    pub(super) exported: Vec<usize>,

    // Of the exchange at hand.
    pub(super) client: Arc<ClientProfile>,
    sent: (u64, u64),
    /// The first operations of the exchange and of the request.
    first: (usize, usize),
    /// The text of the request, and when its reply came.
    text: String,
    end: Option<u64>,
}

impl Fate {
    pub(super) fn map(self, convert: impl FnOnce(Value) -> Value) -> Self {
        if let Self::Answered(reply) = self { Self::Answered(convert(reply)) } else { self }
    }

    /// Converts a reply that is no error.
    pub(super) fn map_success(self, convert: impl FnOnce(Value) -> Value) -> Self {
        self.map(|reply| if reply.is_error() { reply } else { convert(reply) })
    }

    /// Makes the reply to a command that of a batch with only this command.
    pub(super) fn in_batch(self) -> Self {
        self.map(|reply| Value::List(vec![reply]))
    }
}

pub(super) fn key(db: Database, name: &[u8]) -> Key {
    Key::new(db, Bytes::copy_from_slice(name)).expect("the name is short")
}

impl<'a> Translator<'a> {
    pub(super) fn new(rules: &'a Rules) -> Self {
        let (operations, violations, connections, scripts, ephemeral, exported, sent, first, text, end) =
            Default::default();
        let client = ClientProfile::new("", &["http".to_owned()]);
        Self {
            rules,
            operations,
            violations,
            connections,
            scripts,
            ephemeral,
            exported,
            client,
            sent,
            first,
            text,
            end,
        }
    }

    /// `restored` is the dump of the exchange's backup.
    pub(super) fn translate(&mut self, exchange: &Exchange, restored: Option<&Value>) {
        (self.client, self.sent) = (Arc::clone(&exchange.client), (exchange.sent_ms, exchange.sent_at));
        self.first.0 = self.operations.len();
        if self.client.protocol == Protocol::Redis {
            return self.translate_redis(exchange);
        }
        for (at, request) in exchange.requests.iter().enumerate() {
            let reply = self.begin_request(&request.text, exchange.replies.get(at));
            match (self.client.protocol, restored) {
                (_, Some(dump)) => {
                    self.add(Action::Dump { is_backup: true }, Fate::Answered(dump.clone()), Footprint::MAX)
                }
                (Protocol::Memcached, None) => self.translate_memcached(&request.words, reply),
                (_, None) => self.translate_http(&request.words, reply),
            }
        }
    }

    pub(super) fn finish(mut self) -> (Vec<Operation>, Vec<String>) {
        for operation in &mut self.operations {
            if let Action::Session { action: SessionAction::Close, .. } = operation.action {
                operation.footprint |= self.ephemeral;
            }
        }
        // An export also lacks a key while that is ephemeral.
        for at in self.exported {
            let operation = &mut self.operations[at];
            if operation.footprint & self.ephemeral != 0 && operation.reply == Value::List(vec![Value::Int(0)]) {
                operation.reply = Value::Any;
            }
        }
        (self.operations, self.violations)
    }

    /// Begins the next request of the exchange, and returns its reply.
    pub(super) fn begin_request<'r>(&mut self, text: &str, reply: Option<&'r (u64, Value)>) -> Option<&'r Value> {
        self.end = reply.map(|(at, _)| *at);
        self.begin_item(text);
        reply.map(|(_, reply)| reply)
    }

    /// Begins the next part of a request, which follows the earlier parts as a request does.
    pub(super) fn begin_item(&mut self, text: &str) {
        (self.text, self.first.1) = (text.to_owned(), self.operations.len());
    }

    pub(super) fn request_text(&self) -> &str {
        &self.text
    }

    pub(super) fn db(&self) -> Database {
        Database::new(self.client.db).expect("it is a database")
    }

    pub(super) fn guards(&self) -> Guards {
        let dialect = match self.client.protocol {
            Protocol::Http => Dialect::Json,
            _ if self.client.options.has("resp3") => Dialect::Resp3,
            _ => Dialect::Resp2,
        };
        let (idempotency_key, fence, real_session, watches) = Default::default();
        let is_restricted = self.client.is_restricted();
        Guards { dialect, is_restricted, idempotency_key, fence, real_session, is_sequential: false, watches }
    }

    pub(super) fn report(&mut self, what: &str, reply: &Value) {
        self.violations.push(format!("{what}:\n{}\n    got    {reply}", self.label()));
    }

    /// Tells what has become of a request by its reply, in which errors are those of the Redis port. A refusal needs a
    /// cause in the script.
    pub(super) fn fate(&mut self, reply: Option<&Value>) -> Fate {
        let is_restricted = self.client.is_restricted();
        if is_restricted && [HIDDEN_KEY, "FLUSH", "flush_all"].iter().any(|word| self.text.contains(word)) {
            reply
                .filter(|it| !it.is_error())
                .into_iter()
                .for_each(|it| self.report("a user does what its role forbids", it));
            return Fate::Refused;
        }
        let text = match reply {
            Some(Value::Error(text)) if !text.contains(SCRIPT_ERROR_MARK) => text,
            Some(reply) => return Fate::Answered(reply.clone()),
            None => "UNKNOWN the connection has ended",
        };
        let is_routed = self.client.options.has("cluster_port") || self.text.contains("Steadfast-Route");
        let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
        // See exceptions.toml: refusals-without-a-cause.
        let (fate, is_excused) = match text.split(' ').next().unwrap_or_default() {
            // A command that runs slot by slot may find room for only some of its keys.
            "UNKNOWN" if self.rules.splits_multi_key && self.rules.has_limits && has(&["written: OOM"]) => {
                (Fate::Unknown, true)
            }
            // A `set` that is refused for memory ends a pipeline that goes on with its key.
            "UNKNOWN" if reply.is_none() && self.rules.has_limits && self.client.protocol == Protocol::Memcached => {
                (Fate::Unknown, true)
            }
            "UNKNOWN" => (Fate::Unknown, !self.rules.is_calm || has(&["too large to be kept"])),
            // The response to `HEAD` has no body that would say that a lease lacks the memory.
            "TRYAGAIN" if self.rules.has_limits && self.text.starts_with("HEAD") && self.text.contains("=lease") => {
                (Fate::Refused, true)
            }
            "TRYAGAIN" if has(&["its old value may still be there"]) => (Fate::Refused, self.rules.has_limits),
            "TRYAGAIN" | "CLUSTERDOWN" | "LOADING" | "NOTAPPLIED" => (Fate::Refused, !self.rules.is_calm),
            "NOPERM" | "NOAUTH" => (Fate::Refused, is_restricted),
            "MOVED" | "CROSSSLOT" => (Fate::Refused, is_routed),
            "OOM" => (Fate::Refused, self.rules.has_limits),
            // Redis's own words for that do not say which command has failed, or why.
            "EXECABORT" | "NOSCRIPT" => (Fate::Refused, true),
            _ if has(&["ended by SCRIPT KILL"]) => (Fate::Refused, self.rules.kills_scripts),
            _ if has(&["database 0 has namespaces"]) => (Fate::Refused, self.rules.has_namespaces),
            _ if has(&["Function not found"]) => (Fate::Refused, true),
            // Memcached takes a `set` for a login if the last login has failed.
            _ if has(&["NOPERM", "unauthenticated", "authentication failure"]) => (Fate::Refused, is_restricted),
            _ if has(&["slot", "one of this cluster's shards"]) => (Fate::Refused, is_routed),
            _ if has(&["OOM", "out of memory", "too large", "too many items", "namespace", "value_bytes_max"]) => {
                (Fate::Refused, self.rules.has_limits)
            }
            _ => return Fate::Answered(Value::error(text)),
        };
        if !is_excused {
            self.report("a request fails without a cause", &Value::error(text));
        }
        fate
    }

    pub(super) fn add(&mut self, action: Action, fate: Fate, footprint: Footprint) {
        let is_read = is_read(&action);
        let (end, reply) = match fate {
            Fate::Answered(reply) => (self.end, reply),
            Fate::Unknown if !is_read && !matches!(action, Action::Watch(..)) => (None, Value::Nil),
            Fate::Unknown | Fate::Refused => return,
        };
        let options = &self.client.options;
        let is_in_order =
            self.client.protocol != Protocol::Http && !self.rules.orders_per_shard && !options.has("cluster_port");
        let is_one_key = footprint.is_power_of_two() && footprint != SESSIONS;
        let must_follow = |it: &Operation| is_in_order || is_one_key && it.footprint == footprint;
        let follows = (self.first.0..self.first.1).filter(|at| must_follow(&self.operations[*at])).collect();
        let (label, begin) = (self.label(), self.sent.1);
        let footprint = if footprint == 0 { NO_KEYS } else { footprint };
        self.operations.push(Operation { label, begin, end, follows, footprint, is_read, action, reply });
    }

    /// Adds an operation that runs any one of these requests.
    pub(super) fn add_request(&mut self, requests: Vec<WriteRequest>, guards: Guards, fate: Fate) {
        let (keys, has_text) =
            (requests[0].keys(), requests[0].has_scripts() || requests[0].calls().any(is_open_ended));
        let mut footprint = keys.fold(0, |all, key| all | names::named_keys(&String::from_utf8_lossy(key)));
        footprint |=
            if has_text { names::touched_keys(&format!("{} {:?}", self.text, lua_sources(&requests[0]))) } else { 0 };
        self.ephemeral |= if guards.real_session.is_some() { footprint } else { 0 };
        footprint |= guards.watches.iter().fold(0, |all, watch| all | self.operations[*watch].footprint);
        let needs_sessions = guards.real_session.is_some() || guards.fence.is_some() || guards.is_sequential;
        let action = Action::Request(requests, guards);
        // A stale read may be as old as it likes. The registers check that it says how old.
        let is_stale = self.client.options.get("reads") == Some("stale") || self.text.contains("consistency=stale");
        if !(is_stale && is_read(&action)) {
            self.add(action, fate, footprint | if needs_sessions { SESSIONS } else { 0 });
        }
    }

    /// Adds a command by itself, whose reply is not in a list yet.
    pub(super) fn add_call(&mut self, call: RedisCall, fate: Fate) {
        self.add_request(vec![store::batch(vec![call], false)], self.guards(), fate.in_batch());
    }

    /// Adds a listing, which shows each key with the prefix at an instant of its own.
    pub(super) fn add_listing(&mut self, db: Database, prefix: &str, listed: &[Value]) {
        let is_covered = |name: &&str| name.starts_with(prefix) && *name != SEQUENCE_PREFIX;
        let is_restricted = self.client.is_restricted();
        for name in names::all_keys().filter(is_covered).filter(|name| !is_restricted || *name != HIDDEN_KEY) {
            let count = listed.iter().filter(|key| key.as_str() == name).count();
            let count = Value::Int(count.try_into().expect("there are few keys"));
            self.add_call(store::call(db, "EXISTS", [name.into()]), Fate::Answered(count));
        }
    }

    pub(super) fn add_sequential(&mut self, put: KeyCommand, guards: Guards, fate: Fate) {
        let number = |key: Value| Value::text(key.as_str().trim_start_matches(SEQUENCE_PREFIX));
        self.add_request(vec![put.into()], Guards { is_sequential: true, ..guards }, fate.map_success(number));
    }

    pub(super) fn add_session_action(&mut self, real_session: i64, mut action: SessionAction, fate: Fate) {
        let is_restricted = self.client.is_restricted();
        // Only the same request of the same user is a repeat.
        let caller = (is_restricted, real_session);
        match &mut action {
            SessionAction::Join { idempotency_key: Some(key), lock, mode, .. } => {
                *key += &format!(" {caller:?} acquires {lock} {mode:?}");
            }
            SessionAction::SetValue { idempotency_key: Some(key), lock, real_token, value } => {
                *key += &format!(" {caller:?} sets {lock} {real_token} {value}");
            }
            SessionAction::Release { idempotency_key: Some(key), lock, real_token } => {
                *key += &format!(" {caller:?} releases {lock} {real_token:?}");
            }
            _ => {}
        }
        self.add(Action::Session { real_session, is_restricted, action }, fate, SESSIONS);
    }

    /// The reply is the token, 0 if the session is still in the queue, nil or an error.
    pub(super) fn add_acquisition(&mut self, real_session: i64, request: Acquisition, fate: Fate) {
        let Acquisition { lock, mode, waits, keeps_place, idempotency_key } = request;
        let number = self.operations.len();
        let join = SessionAction::Join { number, lock, mode, may_wait: waits || keeps_place, idempotency_key };
        self.add_session_action(real_session, join, fate.clone().map(|_| Value::Any));
        if let Fate::Answered(_) = fate {
            self.add_session_action(real_session, SessionAction::Conclude { number, keeps_place }, fate);
            self.operations[number + 1].follows.push(number);
        }
    }

    fn label(&self) -> String {
        format!("{:>6} {:<9} {}", self.sent.0, self.client.name, self.text)
    }
}

/// Whether a call may touch keys that it does not name.
fn is_open_ended(call: &RedisCall) -> bool {
    call.name().starts_with("SORT") || call.name() == "DELPREFIX"
}

fn lua_sources(request: &WriteRequest) -> Vec<String> {
    request.calls().filter(|call| call.is_lua()).map(|call| String::from_utf8_lossy(&call.args[0]).into()).collect()
}

fn is_read(action: &Action) -> bool {
    let reads = |command: &KeyCommand| match command {
        KeyCommand::Call(call) if call.name() == "KEYSPACE" => {
            !call.args[0].starts_with(b"FLUSH") && call.args[0] != "SWAPDB"
        }
        KeyCommand::Call(call) if call.name() == "SORT" => call.args.iter().all(|arg| arg != "STORE"),
        KeyCommand::Call(call) => !call.is_write() || call.name().ends_with("_RO"),
        _ => matches!(command, KeyCommand::Get(_)),
    };
    match action {
        Action::Request(requests, guards) => {
            guards.idempotency_key.is_none() && requests.iter().flat_map(WriteRequest::all_commands).all(reads)
        }
        Action::Session { action, .. } => {
            matches!(
                action,
                SessionAction::List
                    | SessionAction::ListLocks { .. }
                    | SessionAction::Describe(_)
                    | SessionAction::KeepAlive
                    | SessionAction::Inspect
            )
        }
        Action::Dump { .. } => true,
        Action::Watch(..) => false,
    }
}
