//! The Rust client of steadfast: typed calls over HTTP. The server uses the wire types in [`api`] too, so that the two
//! ends cannot disagree.
//!
//! A [`Client`] knows several endpoints and [fails over](failover) between them. A write takes effect at
//! most once: one that gets no answer is repeated only under an idempotency key (decision 39). A redirect
//! (307) is safe to follow, because the node that sends it has applied nothing.
//!
//! ```no_run
//! # async fn example() -> Result<(), steadfast_client::ClientError> {
//! use steadfast_client::Client;
//! use steadfast_client::kv::{Condition, Consistency};
//!
//! let client = Client::new(&["127.0.0.1:7301, 127.0.0.1:7302".to_owned()], None)?.routed();
//! client.put(b"greeting", "hello".into(), None, &Condition::Always).await?;
//! let read = client.get(b"greeting", Consistency::Linearizable).await?;
//! assert_eq!(read.found.expect("it was just written").value, "hello");
//! # Ok(())
//! # }
//! ```
//!
//! [`ClientError::outcome`] says what became of a failed write: `NotApplied` may be retried,
//! `Unknown` must be read back first. The crate's examples show the patterns, and `every_call`
//! shows each call.

#![warn(missing_docs)]

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use reqwest::StatusCode;
use reqwest::header::AUTHORIZATION;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::api::header;
use crate::api::session::Fence;

mod answer;
pub mod api;
mod backup;
pub mod bulk;
pub mod cache;
mod call;
pub mod claims;
mod cluster;
pub mod command;
pub mod curl;
mod diagnostics;
mod endpoint;
pub mod error;
pub mod exit;
mod failover;
mod fan_out;
mod health;
mod idempotency;
pub mod incr;
pub mod kv;
pub mod list;
pub mod lock;
pub mod many;
pub mod membership;
pub mod near;
#[doc(hidden)]
pub mod renewal;
mod route;
mod routing_table;
pub mod session;
pub mod tls;
pub mod token;
#[doc(hidden)]
pub mod transport;
pub mod txn;
mod users;
pub mod watch;

#[cfg(test)]
mod tests;

use answer::{ApiResponse, REDIRECTS_MAX, read_limited_body};
use call::{ApiRequest, append_query_parameter};
use endpoint::{parse_endpoint, parse_endpoint_list, uses_tls};
pub use error::{ClientError, Error};
use tls::Tls;

/// Boxed, a request's code is compiled here and not in each crate that awaits it. Programs may rely on `Sync`.
type SyncBoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + Sync + 'a>>;

/// Where the nodes of a cluster on this machine listen.
pub const ENDPOINTS_DEFAULT: [&str; 3] = ["http://127.0.0.1:7301", "http://127.0.0.1:7302", "http://127.0.0.1:7303"];

/// How much longer than the server's timeout to wait: its error says more than a client timeout.
const RESPONSE_GRACE: Duration = Duration::from_secs(1);
/// The connect timeout. It must not exceed the shortest request timeout, because a failed connect
/// proves that nothing was sent.
const CONNECT_TIMEOUT: Duration = RESPONSE_GRACE;
/// How long to keep an idle connection: less than the server does, so that no request races its
/// close.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum idle connections to keep to one node.
const IDLE_CONNECTIONS_MAX: usize = 64;

/// Talks to a cluster. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Client {
    http: reqwest::Client,
    endpoints: Vec<String>,
    /// Whether to use TLS for all nodes, whatever addresses they advertise.
    encrypted: bool,
    /// The curl options that are equivalent to the client's TLS settings.
    curl_options: String,
    health: Arc<health::SharedEndpointHealthTracker>,
    timeout: Option<Duration>,
    /// The database of its keys. `None`: the server's default.
    db: Option<u8>,
    fence: Option<Fence>,
    outer_fences: Vec<Fence>,
    /// The session with which the keys that the client writes end.
    session: Option<u64>,
    /// The idempotency key that the caller chose. `None`: writes take keys from `key_pool`.
    idempotency_key: Option<String>,
    /// The client's own idempotency keys. `None`: it adds none to its writes, and does not repeat them.
    key_pool: Option<Arc<idempotency::IdempotencyKeyPool>>,
    /// Whether an imported key without a TTL stays so, whatever its namespace's default.
    keeps_imported_expiry: bool,
    /// Whether forwarding is disabled.
    direct: bool,
    /// `None`: requests go to the endpoints, which forward them.
    router: Option<Arc<routing_table::ClientRouter>>,
    token: Option<token::Token>,
    /// Takes the place of `http` and `token`, if their files are read again.
    login: Option<Arc<parking_lot::Mutex<renewal::CurrentLogin>>>,
    members: Option<Arc<renewal::KnownMembers>>,
    curl: Option<Arc<curl::CurlPrinter>>,
    near_caches: Arc<near::own_writes::NearCacheRegistry>,
    claims: claims::Claims,
    transport: Option<Arc<dyn transport::Transport>>,
}

impl Client {
    /// Returns a client for these endpoints, each `host:port`, asked in this order. One text may name
    /// several, with commas or spaces between them.
    ///
    /// `timeout` bounds each call; `None` uses the server's default. If an endpoint starts with
    /// `https://`, all use TLS, verified against the system's CAs.
    pub fn new(endpoints: &[String], timeout: Option<Duration>) -> Result<Self, ClientError> {
        let endpoints = parse_endpoint_list(endpoints, "http")?;
        let tls =
            if uses_tls(&endpoints) { Tls::read(None, None).expect("no file is named") } else { Tls::without_roots() };
        Ok(Self::from_parts(endpoints, timeout, tls))
    }

    /// Returns the client with these TLS settings, except for `http://` endpoints.
    pub fn encrypted(endpoints: &[String], timeout: Option<Duration>, tls: Tls) -> Result<Self, ClientError> {
        Ok(Self::from_parts(parse_endpoint_list(endpoints, "https")?, timeout, tls))
    }

    fn from_parts(endpoints: Vec<String>, timeout: Option<Duration>, tls: Tls) -> Self {
        let health = Arc::default();
        let (direct, router, token, curl) = (false, None, None, None);
        let (encrypted, curl_options) = (uses_tls(&endpoints), tls.curl_options.clone());
        Self {
            http: build_http_client(tls),
            login: None,
            members: None,
            endpoints,
            encrypted,
            curl_options,
            health,
            timeout,
            db: None,
            fence: None,
            outer_fences: Vec::new(),
            session: None,
            idempotency_key: None,
            keeps_imported_expiry: false,
            key_pool: Some(Arc::default()),
            direct,
            router,
            token,
            curl,
            near_caches: Arc::default(),
            claims: claims::Claims::default(),
            transport: None,
        }
    }

    /// Returns a client whose key requests are never forwarded. A follower serves reads
    /// linearizably from its own replica; anything else it rejects unapplied (421), naming the
    /// leader. For callers that route themselves or read locally.
    #[must_use]
    pub fn direct(self) -> Self {
        Self { direct: true, ..self }
    }

    /// Returns a client for the keys of one of the databases 0 to 15. By default a client uses database 0, but exports
    /// all databases. The returned client imports into `db` the lines that name no database.
    #[must_use]
    pub fn with_db(self, db: u8) -> Self {
        Self { db: Some(db), ..self }
    }

    /// Returns a client whose writes of keys fail with 412, and change nothing, unless this grant of a lock still holds.
    /// Imports and deletions by prefix cannot be fenced, and are refused.
    #[must_use]
    pub fn with_fence(self, fence: Fence) -> Self {
        Self { fence: Some(fence), ..self }
    }

    /// Returns a client whose [fenced](Self::with_fence) writes also depend on these grants, of which there are at most
    /// [`api::session::OUTER_FENCES_MAX`].
    #[must_use]
    pub fn with_outer_fences(self, outer_fences: Vec<Fence>) -> Self {
        Self { outer_fences, ..self }
    }

    /// Returns a client whose writes make their keys ephemeral: they are deleted when this session ends.
    #[must_use]
    pub fn with_session(self, id: u64) -> Self {
        Self { session: Some(id), ..self }
    }

    /// Returns a client for one write, which takes effect once even if another process repeats it with this key of
    /// visible ASCII. By default, a client uses idempotency keys of its own for its own repeats.
    #[must_use]
    pub fn with_idempotency_key(self, key: impl Into<String>) -> Self {
        Self { idempotency_key: Some(key.into()), ..self }
    }

    /// Returns a client that uses no idempotency keys of its own, and so reports an unknown outcome at once.
    #[must_use]
    pub fn without_repeats(self) -> Self {
        Self { key_pool: None, ..self }
    }

    /// Returns the client with this token on every request.
    #[must_use]
    pub fn with_token(self, token: token::Token) -> Self {
        Self { token: Some(token), login: None, ..self }
    }

    /// Returns a client that prints each request as a `curl` command, which names the token's file
    /// instead of the token.
    #[must_use]
    pub fn showing_curl(self, token_file: Option<PathBuf>, show: impl Fn(&str) + Send + Sync + 'static) -> Self {
        let (show, options) = (Box::new(show), self.curl_options.clone());
        let curl = curl::CurlPrinter { show, options, token_file };
        Self { curl: Some(Arc::new(curl)), ..self }
    }

    /// Returns the endpoints, in the order they are tried.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Asks the node at this address, which need not be one of the endpoints, and no other.
    async fn fetch_json_from_node<T: DeserializeOwned>(
        &self,
        address: &str,
        call: ApiRequest,
    ) -> Result<T, ClientError> {
        let endpoint = parse_endpoint(address, if self.encrypted { "https" } else { "http" })?;
        self.send_following_redirects(&endpoint, &call, self.deadline(&call)).await?.parse_json(false)
    }

    /// Returns when a call that begins now must be over, all its attempts together.
    fn deadline(&self, call: &ApiRequest) -> Instant {
        Instant::now() + self.timeout.unwrap_or(call.default_timeout) + call.long_poll_wait
    }

    /// Sends `call` to this endpoint, following redirects.
    async fn send_following_redirects(
        &self,
        endpoint: &str,
        call: &ApiRequest,
        deadline: Instant,
    ) -> Result<ApiResponse, ClientError> {
        let mut response = self.send_once(endpoint, call, deadline).await?;
        for _ in 0..REDIRECTS_MAX {
            if response.status != StatusCode::TEMPORARY_REDIRECT {
                break;
            }
            let next = response.redirect_endpoint()?;
            response = self.send_once(&next, call, deadline).await?;
        }
        response.error_for_status(call.mutates).inspect_err(|error| self.avoid_node_if_behind(error))
    }

    /// Sends `call` to this endpoint alone.
    fn send_once<'a>(
        &'a self,
        endpoint: &'a str,
        call: &'a ApiRequest,
        deadline: Instant,
    ) -> SyncBoxFuture<'a, Result<ApiResponse, ClientError>> {
        Box::pin(async move {
            let (mutates, begun) = (call.mutates, Instant::now());
            let left = deadline.saturating_duration_since(begun);
            // After a failover, pass on only the remaining time.
            let told = self.timeout.is_some() || self.router.is_some();
            let told = told.then_some(left.saturating_sub(call.long_poll_wait));
            let request = self.build_http_request(endpoint, call, told).timeout(left + RESPONSE_GRACE);
            let sent = self.transmit(request, endpoint, mutates).await;
            let response = sent.inspect_err(|_| self.health.mark_unresponsive(endpoint))?;
            let at_once = !mutates && call.long_poll_wait.is_zero();
            self.health.record_response(endpoint, at_once.then(|| begun.elapsed()));
            let (status, headers) = (response.status(), response.headers().clone());
            tracing::debug!(endpoint, call.target, status = status.as_u16(), "answered");
            let body = read_limited_body(response).await.map_err(|why| ClientError::NoAnswer {
                endpoint: endpoint.to_owned(),
                why,
                mutates,
            })?;
            Ok(ApiResponse { endpoint: endpoint.to_owned(), status, headers, body })
        })
    }

    /// Returns `call` as a request to this endpoint, which may take `timeout`.
    fn build_http_request(
        &self,
        endpoint: &str,
        call: &ApiRequest,
        timeout: Option<Duration>,
    ) -> reqwest::RequestBuilder {
        let endpoint = match endpoint.strip_prefix("http://") {
            Some(authority) if self.encrypted => format!("https://{authority}"),
            _ => endpoint.to_owned(),
        };
        let mut url = format!("{endpoint}{}", call.target_with_timeout(timeout));
        if let Some(db) = self.db.filter(|_| call.takes_db()) {
            append_query_parameter(&mut url, "db", &db.to_string());
        }
        if let Some(session) = self.session.filter(|_| call.takes_modifiers()) {
            append_query_parameter(&mut url, "session", &session.to_string());
        }
        let fence = self.fence.as_ref().filter(|_| call.mutates && call.takes_db());
        let mut fenced = fence.map(|fence| call.clone().with_header(header::FENCE, &fence.to_string()));
        if !self.outer_fences.is_empty() {
            fenced = fenced.map(|call| call.with_header(header::OUTER_FENCES, &Fence::join(&self.outer_fences)));
        }
        let call = fenced.as_ref().unwrap_or(call);
        // Readiness probes are not the caller's requests.
        if let Some(curl) = self.curl.as_ref().filter(|_| call.target != health::READY_PATH) {
            let chosen = call.idempotency_key.as_ref().and(self.idempotency_key.as_ref());
            let shown = chosen.map(|key| call.clone().with_header(header::IDEMPOTENCY_KEY, key));
            curl.show_request(&url, shown.as_ref().unwrap_or(call));
        }
        if let Some(key) = &call.idempotency_key {
            append_query_parameter(&mut url, "sequence", &key.sequence.to_string());
        }
        let (http, token) = self.current_login();
        let mut request = http.request(call.method.clone(), &url);
        for (name, value) in &call.headers {
            request = request.header(*name, value);
        }
        if self.direct {
            request = request.header(header::ROUTE, "local");
        }
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, token.authorization_header());
        }
        if let Some(key) = &call.idempotency_key {
            request = request.header(header::IDEMPOTENCY_KEY, &key.text);
        }
        request.body(call.body.clone())
    }
}

fn build_http_client(tls: Tls) -> reqwest::Client {
    reqwest::Client::builder()
        .tls_backend_preconfigured(tls.config)
        .connect_timeout(CONNECT_TIMEOUT)
        .pool_idle_timeout(IDLE_TIMEOUT)
        .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
        .tcp_nodelay(true)
        .redirect(reqwest::redirect::Policy::none())
        .retry(reqwest::retry::never())
        .no_proxy()
        .build()
        .expect("nothing here depends on the environment")
}
