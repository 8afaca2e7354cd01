//! Publishers that number their messages, and subscribers that judge them: a connection that stays open gets every
//! message once, and in order.
//!
//! ```text
//!   connect subscriber node=2
//!   connect publisher node=1 by=script pause_ms=40       by=script, shards, transaction or publish
//! ```
//!
//! Scripts and transactions number their messages with a counter, so all of them make one series. A plain `PUBLISH`
//! has only the order of its connection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::{ClientProfile, Clients, Connection};
use crate::value::Value;

/// The counters lie in a database of their own, which the model does not look at.
const DATABASE: &str = "db=2";
const PATIENCE: Duration = Duration::from_millis(2_500);
const RECONNECT_PAUSE: Duration = Duration::from_millis(120);
const SCRIPT: &str = "local n = redis.call('INCR', KEYS[1]) if KEYS[2] then redis.call('SET', KEYS[2], n) end \
    redis.call('PUBLISH', 'series', 'n:' .. n) return n";

#[derive(Debug)]
pub(crate) struct MessageJudge {
    clients: Arc<Clients>,
    /// A node that is out of reach can get the messages of different shards in any order. Here they are of one.
    has_one_log: bool,
    state: Mutex<Messages>,
}

#[derive(Debug, Default)]
struct Messages {
    /// When each message's request was sent, if the message has surely been published.
    published: BTreeMap<String, Instant>,
    /// The subscribers' open connections.
    open: BTreeMap<String, Subscription>,
    /// The names of the transactions in the order of the log, by the lengths that they gave their list.
    transactions: BTreeMap<String, i64>,
    has_ended: bool,
}

#[derive(Debug)]
struct Subscription {
    confirmed_at: Instant,
    received: Vec<String>,
}

impl MessageJudge {
    pub(crate) fn new(clients: &Arc<Clients>, has_one_log: bool) -> Arc<Self> {
        Arc::new(Self { clients: Arc::clone(clients), has_one_log, state: Mutex::default() })
    }

    /// Runs a publisher or a subscriber, at one node after the other.
    pub(crate) async fn run(self: Arc<Self>, declared: Arc<ClientProfile>) {
        let client = ClientProfile::new(&declared.name, &["redis".to_owned(), DATABASE.to_owned()]);
        for node in declared.options.number("node", 1) - 1..usize::MAX {
            if let Ok(Some(mut connection)) = timeout(PATIENCE, self.clients.connect(&client, node)).await {
                if declared.options.has("subscriber") {
                    self.subscribe(&mut connection).await;
                    self.check_order(&client.name);
                    self.state.lock().open.remove(&client.name);
                } else {
                    self.publish(&mut connection, &declared).await;
                }
            }
            sleep(RECONNECT_PAUSE).await;
        }
    }

    async fn ask(&self, connection: &mut Connection, text: &str) -> Option<Value> {
        let request = self.clients.parse(&connection.client, text)?;
        timeout(PATIENCE, self.clients.exchange(connection, request, false)).await.ok()??.pop()
    }

    async fn publish(&self, connection: &mut Connection, declared: &ClientProfile) -> Option<()> {
        for count in 1_u64.. {
            sleep(Duration::from_millis(declared.options.number("pause_ms", 40))).await;
            if self.state.lock().has_ended {
                return std::future::pending().await;
            }
            let (own, sent_at) = (format!("{}:{count}", connection.number), Instant::now());
            let message = match declared.options.get("by") {
                Some("publish") => self.ask(connection, &format!("PUBLISH series {own}")).await?.as_int().map(|_| own),
                Some("transaction") => {
                    let own = format!("t{own}");
                    let text = format!("MULTI ; INCR turn ; PUBLISH series {own} ; EXEC");
                    let turn = self.ask(connection, &text).await?.items().first().and_then(Value::as_int);
                    self.state.lock().transactions.extend(turn.map(|turn| (own.clone(), turn)));
                    turn.map(|_| own)
                }
                by => {
                    let keys = if by == Some("shards") { "2 count copy" } else { "1 count" };
                    self.ask(connection, &format!("EVAL `{SCRIPT}` {keys}")).await?.as_int().map(|n| format!("n:{n}"))
                }
            };
            self.state.lock().published.insert(message?, sent_at);
        }
        None
    }

    async fn subscribe(&self, connection: &mut Connection) -> Option<()> {
        self.ask(connection, "SUBSCRIBE series").await.filter(|it| !it.is_error())?;
        let (name, subscription) =
            (connection.client.name.clone(), Subscription { confirmed_at: Instant::now(), received: Vec::new() });
        self.state.lock().open.insert(name.clone(), subscription);
        loop {
            let Ok(reply) = timeout(PATIENCE, connection.wire.read_redis()).await else {
                // A node that has lost its power closes nothing.
                let ping = self.clients.parse(&connection.client, "PING")?;
                self.clients.send(connection, &ping).await?;
                continue;
            };
            if let [_, _, message] = reply?.items() {
                self.state.lock().open.get_mut(&name)?.received.push(message.as_str().to_owned());
            }
        }
    }

    fn check_order(&self, name: &str) {
        let state = self.state.lock();
        let (mut last, mut seen) = (BTreeMap::new(), BTreeSet::new());
        for message in state.open.get(name).map_or(&[][..], |it| &it.received) {
            let (series, number) = message.split_once(':').expect("a publisher has made it");
            let place = match series {
                "n" => number.parse().ok().map(|it| (series, it)).filter(|_| self.has_one_log),
                _ if series.starts_with('t') => {
                    state.transactions.get(message).map(|turn| ("t", *turn)).filter(|_| self.has_one_log)
                }
                _ => number.parse().ok().map(|it| (series, it)),
            };
            let earlier = place.and_then(|(series, number)| last.insert(series, number).filter(|it| number < *it));
            if !seen.insert(message) || earlier.is_some() {
                let what = format!("a message comes twice or late: {name} gets {message} after number {earlier:?}");
                return self.clients.cluster.report_violation(what);
            }
        }
    }

    /// Lets the publishers finish, and send no more.
    pub(crate) async fn stop_publishers(&self) {
        self.state.lock().has_ended = true;
        sleep(PATIENCE).await;
    }

    /// Says which message an open connection lacks, if any. The numbers of a counter leave no gap, even if their
    /// publishers got no reply.
    pub(crate) fn find_gap(&self) -> Option<String> {
        let state = self.state.lock();
        state.open.iter().find_map(|(name, Subscription { confirmed_at, received })| {
            let counted = received.iter().filter_map(|it| it.strip_prefix("n:")?.parse::<u64>().ok());
            let between = (counted.clone().min().unwrap_or(1)..counted.max().unwrap_or(0)).map(|it| format!("n:{it}"));
            let owed = state.published.iter().filter(|(_, sent_at)| confirmed_at < *sent_at).map(|it| it.0.clone());
            let lacked = owed.chain(between.filter(|_| self.has_one_log)).find(|it| !received.contains(it))?;
            Some(format!("a subscriber misses a message on an open connection: {name} lacks {lacked}"))
        })
    }

    pub(crate) fn check_open_connections(&self) {
        let names = Vec::from_iter(self.state.lock().open.keys().cloned());
        names.iter().for_each(|name| self.check_order(name));
    }
}
