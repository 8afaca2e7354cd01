//! The clients of a script. They reach the nodes through their real ports, and record what they send and receive.
//!
//! ```text
//!   connect redis      node=2 db=1 app resp3 tracking=BCAST reads=lease cluster_port bystander
//!   connect http       node=1 db=0 app patience_ms=300 hangs_up
//!   connect memcached  node=3 binary
//!   connect watch, connect near-cache      see `observers`
//!   connect subscriber, connect publisher  see `subscribers`
//! ```
//!
//! `app` is the restricted user. A client whose patience ends goes on at the next node. Unless it `hangs_up`, the run
//! still records the replies that come later, so few outcomes stay unknown. The replies to a `bystander` are not judged.

pub(crate) mod observers;
pub(crate) mod slot_maps;
pub(crate) mod subscribers;
mod swaps;
mod variables;
pub(crate) mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use steadfast_server::simulated::{HTTP_PORT, MEMCACHED_PORT, REDIS_CLUSTER_PORT, REDIS_PORT};
use steadfast_sys::net::{PeerAddress, PeerNetwork};
use steadfast_sys::runtime::{self, Task};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::observers::TrackedReads;
use self::swaps::SwapHistory;
use self::variables::Variables;
use self::wire::Wire;
use crate::cluster::machine::host_name;
use crate::cluster::{CLUSTER_TOKEN, SimCluster};
use crate::names::{HIDDEN_KEY, OTHER_DATABASE_KEY};
use crate::script::{Line, NamedWords, join_words, split_words};
use crate::value::Value;

/// How long a bystander listens.
const LISTENING_TIME: Duration = Duration::from_millis(500);
/// Each leaves an outcome unknown, and so multiplies the orders that the model must try.
const HANG_UPS_MAX: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Redis,
    Http,
    Memcached,
}

/// A client, as its `connect` line declares it.
#[derive(Debug)]
pub(crate) struct ClientProfile {
    pub(crate) name: String,
    pub(crate) protocol: Protocol,
    pub(crate) db: u8,
    pub(crate) options: NamedWords,
}

#[derive(Clone, Debug)]
pub(crate) struct SentRequest {
    /// The request as the script has it.
    pub(crate) text: String,
    /// Its words, with the values of their variables.
    pub(crate) words: Vec<Bytes>,
}

/// A pipeline, and its replies so far. Times are places in the order of all events.
#[derive(Clone, Debug)]
pub(crate) struct Exchange {
    pub(crate) client: Arc<ClientProfile>,
    pub(crate) connection: u64,
    /// Whether it was long on its way.
    pub(crate) is_late: bool,
    pub(crate) sent_ms: u64,
    pub(crate) sent_at: u64,
    pub(crate) requests: Vec<SentRequest>,
    pub(crate) replies: Vec<(u64, Value)>,
}

/// What all clients of one cluster share.
#[derive(Debug)]
pub(crate) struct Clients {
    pub(crate) cluster: Arc<SimCluster>,
    pub(crate) variables: Mutex<Variables>,
    pub(crate) history: Mutex<Vec<Exchange>>,
    /// The first form of each line with an idempotency key: a repeat must not differ.
    keyed: Mutex<BTreeMap<String, Vec<SentRequest>>>,
    /// Whether the restricted user is confined to database 0.
    is_app_confined: bool,
    swaps: Mutex<SwapHistory>,
}

#[derive(Debug)]
pub(crate) struct Connection {
    client: Arc<ClientProfile>,
    number: u64,
    is_late: bool,
    wire: Wire,
    pub(crate) tracked: TrackedReads,
}

impl ClientProfile {
    /// `words` follow `connect`.
    pub(crate) fn new(name: &str, words: &[String]) -> Arc<Self> {
        let protocol = match words[0].as_str() {
            "redis" => Protocol::Redis,
            "memcached" => Protocol::Memcached,
            _ => Protocol::Http,
        };
        let options = NamedWords(words.to_vec());
        Arc::new(Self { name: name.to_owned(), protocol, db: options.number("db", 0), options })
    }

    pub(crate) fn is_restricted(&self) -> bool {
        self.options.has("app")
    }

    fn port(&self) -> u16 {
        match self.protocol {
            Protocol::Redis if self.options.has("cluster_port") => REDIS_CLUSTER_PORT,
            Protocol::Redis => REDIS_PORT,
            Protocol::Http => HTTP_PORT,
            Protocol::Memcached => MEMCACHED_PORT,
        }
    }

    /// Returns the requests that open a connection.
    fn greeting(&self, token: Option<&str>) -> Vec<String> {
        let (user, options) = (if self.is_restricted() { "app" } else { "default" }, &self.options);
        let login = token.map(|token| match self.protocol {
            Protocol::Memcached if options.has("binary") => format!("sasl PLAIN =\0{user}\0{token}"),
            Protocol::Memcached => format!("set login 0 0 `={user} {token}`"),
            Protocol::Redis | Protocol::Http => format!("AUTH {token}"),
        });
        let reads = |reads| if reads == "stale" { "READONLY" } else { "CLIENT CONSISTENCY LEASE" }.to_owned();
        let all = [
            login,
            options.has("resp3").then(|| "HELLO 3".to_owned()),
            (self.db != 0).then(|| format!("SELECT {}", self.db)),
            options.get("reads").map(reads),
            options.has("tracking").then(|| format!("CLIENT TRACKING ON {}", options.list("tracking").join(" "))),
        ];
        all.into_iter().flatten().filter(|_| self.protocol != Protocol::Http).collect()
    }
}

impl Clients {
    pub(crate) fn new(cluster: &Arc<SimCluster>, is_app_confined: bool) -> Arc<Self> {
        let (variables, history, keyed, swaps) = Default::default();
        Arc::new(Self { cluster: Arc::clone(cluster), variables, history, keyed, is_app_confined, swaps })
    }

    /// Takes a client through its lines. Returns its last connection, and the exchanges that it has left behind.
    pub(crate) async fn run_client(
        self: Arc<Self>,
        client: Arc<ClientProfile>,
        lines: Vec<Line>,
        start: Instant,
    ) -> (Option<Connection>, Vec<Task<Option<Connection>>>) {
        let patience = Duration::from_millis(client.options.number("patience_ms", 1_500));
        let (mut node, mut connection, mut left) = (client.options.number("node", 1) - 1, None, Vec::new());
        let mut hang_ups_left = if client.options.has("hangs_up") { HANG_UPS_MAX } else { 0 };
        for line in lines {
            sleep_until(start + Duration::from_millis(line.at_ms)).await;
            let Some(requests) = self.resolve(&client, &line) else { continue };
            let (clients, profile, late_ms) = (Arc::clone(&self), Arc::clone(&client), line.late_ms());
            let open = connection.take_if(|_| late_ms.is_none());
            let mut exchange = runtime::spawn(Box::pin(async move {
                if let Some(ms) = late_ms {
                    sleep(Duration::from_millis(ms)).await;
                }
                let mut connection = match open {
                    Some(open) => open,
                    None => clients.connect(&profile, node + usize::from(late_ms.is_some())).await?,
                };
                connection.is_late = late_ms.is_some();
                if profile.options.has("bystander") {
                    return clients.listen(connection, &requests).await;
                }
                clients.exchange(&mut connection, requests, true).await.map(|_| connection)
            }));
            if late_ms.is_some() {
                left.push(exchange);
                continue;
            }
            match timeout(patience, &mut exchange).await {
                // A panic is reported by its hook.
                Ok(ended) => connection = ended.ok().flatten(),
                Err(_late) if 0 < hang_ups_left => {
                    hang_ups_left -= 1;
                    exchange.abort();
                }
                Err(_late) => left.push(exchange),
            }
            node += usize::from(connection.is_none());
        }
        (connection, left)
    }

    /// Sends one request on a new connection, and returns its reply. The model sees both if they are `recorded`.
    pub(crate) async fn ask(
        &self,
        client: &Arc<ClientProfile>,
        node: usize,
        text: &str,
        recorded: bool,
    ) -> Option<Value> {
        let mut connection = self.connect(client, node).await?;
        self.exchange(&mut connection, self.parse(client, text)?, recorded).await?.pop()
    }

    pub(crate) fn parse(&self, client: &ClientProfile, text: &str) -> Option<Vec<SentRequest>> {
        self.resolve(client, &Line { at_ms: 0, actor: String::new(), words: split_words(text) })
    }

    fn resolve(&self, client: &ClientProfile, line: &Line) -> Option<Vec<SentRequest>> {
        let variables = self.variables.lock();
        let resolve = |words: &[String]| {
            let values = words.iter().map(|word| variables.substitute(word, client.db)).collect::<Option<_>>()?;
            Some(SentRequest { text: join_words(words), words: values })
        };
        let requests: Vec<_> = line.requests().map(resolve).collect::<Option<_>>()?;
        let text: String = requests.iter().map(|request| &*request.text).collect();
        let is_keyed = text.contains("IDEMPOTENT") || text.contains("Idempotency-Key");
        Some(if is_keyed { self.keyed.lock().entry(text).or_insert(requests).clone() } else { requests })
    }

    fn token(&self, client: &ClientProfile) -> Option<String> {
        if client.is_restricted() {
            return Some(String::from_utf8_lossy(&self.variables.lock().substitute("$token()", 0)?).into_owned());
        }
        self.cluster.options.has("token").then(|| CLUSTER_TOKEN.to_owned())
    }

    pub(crate) async fn connect(&self, client: &Arc<ClientProfile>, node: usize) -> Option<Connection> {
        let address = PeerAddress(format!("{}:{}", host_name(node % self.cluster.machines.len()), client.port()));
        let stream = self.cluster.network.clients.host_network("clients").connect(&address).await.ok()?;
        let number = self.cluster.history.record_event(format_args!("{} connects to {address}", client.name)).order;
        let (wire, tracked) = (Wire::new(stream), TrackedReads::default());
        let mut connection = Connection { client: Arc::clone(client), number, is_late: false, wire, tracked };
        let greeting = client.greeting(self.token(client).as_deref()).join(" ; ");
        if !greeting.is_empty() {
            let replies = self.exchange(&mut connection, self.parse(client, &greeting)?, false).await?;
            (!replies.iter().any(Value::is_error)).then_some(())?;
        }
        Some(connection)
    }

    async fn send(&self, connection: &mut Connection, requests: &[SentRequest]) -> Option<()> {
        let (client, mut bytes) = (&connection.client, Vec::new());
        for SentRequest { text, words } in requests {
            self.swaps.lock().note_request(text);
            match client.protocol {
                Protocol::Redis => wire::encode_redis(words, &mut bytes),
                Protocol::Http => wire::encode_http(words, self.token(client).as_deref(), &mut bytes),
                Protocol::Memcached if client.options.has("binary") => wire::encode_memcached_binary(words, &mut bytes),
                Protocol::Memcached => wire::encode_memcached(words, &mut bytes),
            }
        }
        connection.wire.send(&bytes).await
    }

    /// Sends a pipeline, and returns its replies. `None`: the connection is of no more use.
    pub(crate) async fn exchange(
        &self,
        connection: &mut Connection,
        requests: Vec<SentRequest>,
        recorded: bool,
    ) -> Option<Vec<Value>> {
        let (client, events, mut replies) = (Arc::clone(&connection.client), &self.cluster.history, Vec::new());
        let (sent, place) = (events.record_event(format_args!("{} sends", client.name)), self.history.lock().len());
        if recorded {
            let (client, is_late, connection, requests) =
                (Arc::clone(&client), connection.is_late, connection.number, requests.clone());
            let (sent_ms, sent_at, replies) = (sent.ms, sent.order, Vec::new());
            self.history.lock().push(Exchange { client, connection, is_late, sent_ms, sent_at, requests, replies });
        }
        self.send(connection, &requests).await?;
        for request in &requests {
            let (wire, words) = (&mut connection.wire, &request.words);
            let reply = match client.protocol {
                Protocol::Redis => wire.read_redis().await,
                Protocol::Http => wire.read_http(words).await,
                Protocol::Memcached if client.options.has("binary") => wire.read_memcached_binary(words).await,
                Protocol::Memcached => wire.read_memcached().await,
            };
            self.take_pushes(connection);
            let reply = reply?;
            let at = events.record_event(format_args!("{} has the reply to {}", client.name, request.text)).order;
            self.check_discretion(&client, &request.text, &reply);
            if recorded {
                self.variables.lock().learn(&client, words, &reply);
                connection.tracked.note_reply(&client, request, &reply);
                self.history.lock()[place].replies.push((at, reply.clone()));
            }
            if client.protocol == Protocol::Http && recorded && wire::is_endless(words, &reply) {
                return None;
            }
            replies.push(reply);
        }
        // A swap in a transaction ends with its pipeline. After an error or without `EXEC`, it may be yet to come.
        let is_unsure = |reply: &Value| reply.any(&Value::is_error);
        let is_queued = replies.last() == Some(&Value::text("QUEUED"));
        if client.protocol == Protocol::Redis && !is_queued && !replies.iter().any(is_unsure) {
            for request in &requests {
                self.swaps.lock().note_end(&request.text);
            }
        }
        // The next request on a connection that is known to close would only have an unknown outcome.
        Some(replies).filter(|all| !recorded || all.iter().all(|it| it.get("connection").as_str() != "close"))
    }

    /// Sends commands whose replies no one can count, and only checks that the replies give nothing away.
    async fn listen(&self, mut connection: Connection, requests: &[SentRequest]) -> Option<Connection> {
        self.send(&mut connection, requests).await?;
        let until = Instant::now() + LISTENING_TIME;
        while let Ok(Some(reply)) = tokio::time::timeout_at(until, connection.wire.read_redis()).await {
            self.check_discretion(&connection.client, "", &reply);
        }
        self.take_pushes(&mut connection);
        None
    }

    fn take_pushes(&self, connection: &mut Connection) {
        for push in std::mem::take(&mut connection.wire.pushes) {
            self.check_discretion(&connection.client, "", &push);
            connection.tracked.note_push(&push);
        }
    }

    /// Checks that the restricted user is told of no key that it may not see, unless its `request` has named it.
    fn check_discretion(&self, client: &ClientProfile, request: &str, told: &Value) {
        let is_out_of_reach = self.is_app_confined && !self.swaps.lock().may_have_moved_key;
        let hidden = [Some(HIDDEN_KEY), is_out_of_reach.then_some(OTHER_DATABASE_KEY)];
        let is_leaked = |name: &str| !request.contains(name) && told.mentions(name);
        if client.is_restricted() && hidden.into_iter().flatten().any(is_leaked) {
            self.cluster.report_violation(format!("a user sees what its role forbids: {} gets {told}", client.name));
        }
    }
}
