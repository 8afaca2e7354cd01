//! The clients that keep a copy of something: watchers, near caches and Redis clients with tracking. Once the run is
//! quiet, each copy must become true.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_state::commands::CommandSpec;
use tokio::time::{sleep, timeout};

use super::{ClientProfile, Clients, Connection, SentRequest};
use crate::model::replies::is_repeatable;
use crate::names::{self, Footprint, HIDDEN_KEY};
use crate::value::{Value, decode_base64};

/// How long an observer waits for a node. An idle watch reports its progress each second.
const PATIENCE: Duration = Duration::from_millis(2_500);
const POLL_INTERVAL: Duration = Duration::from_millis(120);

/// The replies that a connection with tracking has cached, by the text of their requests.
#[derive(Debug, Default)]
pub(crate) struct TrackedReads(BTreeMap<String, (Footprint, Value)>);

#[derive(Debug)]
pub(crate) struct Observer {
    clients: Arc<Clients>,
    client: Arc<ClientProfile>,
    seen: Mutex<Observed>,
}

#[derive(Debug, Default)]
struct Observed {
    position: Option<String>,
    /// The revision of each key, or `None` if the key is missing. A near cache has only the keys that it has read.
    copy: BTreeMap<String, Option<i64>>,
    /// The keys and revisions of a watch's `put` events.
    puts: Vec<(String, i64)>,
    has_gap: bool,
}

impl TrackedReads {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn note_reply(&mut self, client: &ClientProfile, request: &SentRequest, reply: &Value) {
        let (Some(mode), text) = (client.options.get("tracking"), &request.text) else { return };
        let name = str::from_utf8(&request.words[0]).unwrap_or_default();
        let is_read = CommandSpec::by_name(name.as_bytes()).is_some_and(|(_, it)| !it.is_write()) || name == "EVAL_RO";
        let is_covered = !mode.contains("PREFIX") || !text.contains('{') && !text.contains(HIDDEN_KEY);
        // A script that fails halfway, or a sort by patterns, reads other keys than it names.
        let is_plain = !reply.any(&Value::is_error) && *reply != Value::text("QUEUED") && !text.contains("k*");
        // `GEORADIUS` is declared as a read, and writes with `STORE` or `STOREDIST`.
        if is_read
            && !text.contains(" STORE")
            && is_covered
            && is_plain
            && is_repeatable(name, text)
            && names::touched_keys(text) != names::ALL_KEYS
        {
            self.0.insert(text.clone(), (names::named_keys(text), reply.clone()));
        } else if !is_read && mode.contains("NOLOOP") {
            self.0.clear();
        }
    }

    pub(super) fn note_push(&mut self, push: &Value) {
        let [kind, keys] = push.items() else { return };
        if kind.as_str() == "invalidate" {
            let changed = keys.items().iter().fold(0, |all, key| all | names::named_keys(key.as_str()));
            self.0.retain(|_, (read, _)| *keys != Value::Nil && *read & changed == 0);
        }
    }
}

impl Clients {
    /// Says which of a connection's tracked reads is stale, if any is.
    pub(crate) async fn find_stale_read(&self, connection: &mut Connection, node: usize) -> Option<String> {
        let client = Arc::clone(&connection.client);
        // A connection that has ended takes its cache with it.
        self.exchange(connection, self.parse(&client, "PING")?, false).await?;
        for (text, (_, cached)) in &connection.tracked.0 {
            let fresh = self.ask(&client, node, text, false).await?;
            if fresh != *cached && !fresh.mentions("NOPERM") {
                return Some(format!(
                    "a tracked value stays stale: {} has {cached} for {text}, not {fresh}",
                    client.name
                ));
            }
        }
        None
    }
}

impl Observer {
    pub(crate) fn new(clients: &Arc<Clients>, client: Arc<ClientProfile>) -> Arc<Self> {
        Arc::new(Self { clients: Arc::clone(clients), client, seen: Mutex::default() })
    }

    pub(crate) fn has_started(&self) -> bool {
        self.seen.lock().position.is_some()
    }

    /// Follows the changes for ever, at one node after the other.
    pub(crate) async fn run(self: Arc<Self>) {
        for node in self.client.options.number("node", 1) - 1..usize::MAX {
            if let Ok(Some(mut connection)) = timeout(PATIENCE, self.clients.connect(&self.client, node)).await {
                if self.client.options.has("watch") {
                    self.watch(&mut connection).await;
                } else {
                    self.keep_near_cache(&mut connection).await;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn get(&self, connection: &mut Connection, path: &str, resumes: bool) -> Option<Value> {
        let position = self.seen.lock().position.clone().filter(|_| resumes);
        let after = position.map(|position| format!("&after={position}")).unwrap_or_default();
        let request = self.clients.parse(&self.client, &format!("GET {path}db={}{after}", self.client.db))?;
        let response = timeout(PATIENCE, self.clients.exchange(connection, request, false)).await.ok()??.pop();
        response.filter(|it| matches!(it.get("status"), Value::Int(200 | 404 | 409)))
    }

    async fn watch(&self, connection: &mut Connection) -> Option<()> {
        self.get(connection, "/v1/watch?", true).await?;
        let mut input = Vec::new();
        loop {
            input.extend(timeout(PATIENCE, connection.wire.read_chunk()).await.ok()?.filter(|it| !it.is_empty())?);
            while let Some(end) = input.iter().position(|byte| *byte == b'\n') {
                let event = Value::Text(input.drain(..=end).collect()).parse_json();
                self.clients.check_discretion(&self.client, "", &event);
                self.note_event(&event);
            }
        }
    }

    fn note_event(&self, event: &Value) {
        let (seen, key) = (&mut *self.seen.lock(), event.get("key").as_str().to_owned());
        seen.position = Some(event.get("position").as_str().to_owned());
        match (event.get("type").as_str(), event.get("revision").as_int()) {
            ("gap", _) => seen.has_gap = true,
            ("put", Some(revision)) => {
                if seen.puts.iter().any(|(its, earlier)| *its == key && revision < *earlier) {
                    self.clients.cluster.report_violation(format!("a watcher goes back: {event}"));
                }
                seen.puts.push((key.clone(), revision));
                seen.copy.insert(key, Some(revision));
            }
            ("delete" | "expired" | "evicted", _) => drop(seen.copy.insert(key, None)),
            _ => {}
        }
    }

    async fn keep_near_cache(&self, connection: &mut Connection) -> Option<()> {
        // A user may follow only what its role covers whole.
        let prefix = if self.client.is_restricted() { "k" } else { "" };
        loop {
            let path = format!("/v1/changes?prefix={prefix}&");
            let changes = self.get(connection, &path, true).await?.get("body").parse_json();
            let changed = changes.get("keys64").items().iter().map(|key| Value::Text(decode_base64(key.bytes())));
            let changed = Value::List(changed.collect());
            self.clients.check_discretion(&self.client, "", &changed);
            let missing: Vec<_> = {
                let seen = &mut *self.seen.lock();
                seen.position = Some(changes.get("position").as_str().to_owned());
                let is_complete = changes.get("complete") == &Value::Int(1);
                seen.copy.retain(|key, _| is_complete && !changed.items().contains(&Value::text(key)));
                names::KEYS
                    .into_iter()
                    .filter(|key| key.starts_with(prefix) && !seen.copy.contains_key(*key))
                    .take(2)
                    .collect()
            };
            for key in missing {
                let response = self.get(connection, &format!("/v1/kv/{key}?"), false).await?;
                if response.get("status") != &Value::Int(409) {
                    self.seen.lock().copy.insert(key.to_owned(), response.get("etag").as_int());
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Says how the copy differs from a listing of the keys, if it does.
    pub(crate) async fn find_difference(&self, node: usize) -> Option<String> {
        let (name, db, is_watch) = (&self.client.name, self.client.db, self.client.options.has("watch"));
        let administrator = ClientProfile::new(name, &["http".to_owned()]);
        let listing = self.clients.ask(&administrator, node, &format!("GET /v1/kv?db={db}&limit=1000"), false).await;
        let Some(listing) = listing.filter(|it| it.get("status") == &Value::Int(200)) else {
            return Some(format!("an observer cannot list its keys: {name}"));
        };
        let listing = listing.get("body").parse_json();
        let is_visible = |key: &str| key != HIDDEN_KEY || !self.client.is_restricted();
        let items = listing.get("items").items().iter().filter(|it| is_visible(it.get("key").as_str()));
        let stored: BTreeMap<_, _> = items.map(|it| (it.get("key").as_str(), it.get("revision").as_int())).collect();
        let seen = self.seen.lock();
        if seen.has_gap {
            return None;
        }
        let mut keys = seen.copy.keys().map(String::as_str).chain(stored.keys().copied().filter(|_| is_watch));
        let of = |key: &str| (seen.copy.get(key).copied().flatten(), stored.get(key).copied().flatten());
        // After memcached's touch, an event has a later revision than the key has kept.
        let is_stale = |(copy, stored)| copy != stored && !(is_watch && Some(0) < stored && stored < copy);
        if let Some(key) = keys.find(|key| is_stale(of(key))) {
            return Some(format!("an observer's copy stays stale: {name} and the cluster have {key} at {:?}", of(key)));
        }
        let variables = self.clients.variables.lock();
        let shown = variables.stored_revisions.iter().filter(|(its, key, _)| is_watch && *its == db && is_visible(key));
        let missed = shown.map(|(_, key, revision)| (key.clone(), *revision)).find(|put| !seen.puts.contains(put));
        missed.map(|put| format!("a watcher misses a change without a gap: {name} lacks {put:?}"))
    }
}
