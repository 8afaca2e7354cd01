//! The client: typed calls over HTTP.
//!
//! It knows several endpoints and [fails over](failover) between them. It never sends a write
//! twice: the outcome of an unanswered write is unknown, and a retry might overwrite concurrent
//! changes (D7). A redirect (307) is safe to follow, because the node that sends it has applied
//! nothing.
//!
//! ```no_run
//! # async fn example() -> Result<(), steadfast_cli::client::ClientError> {
//! use steadfast_cli::client::Client;
//! use steadfast_cli::client::kv::{Condition, Consistency};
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

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use reqwest::header::{AUTHORIZATION, HeaderMap, LOCATION};
use reqwest::{Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::api::duration::format_ms;
use crate::api::problem::Problem;
use crate::api::{READ_TIMEOUT_DEFAULT, WRITE_TIMEOUT_DEFAULT, header};

pub mod bulk;
pub mod cache;
pub mod cluster;
pub mod command;
pub mod curl;
pub mod error;
mod failover;
mod fan_out;
pub mod incr;
pub mod kv;
pub mod list;
pub mod many;
pub mod membership;
mod route;
pub mod tls;
pub mod token;
pub mod txn;
mod users;
pub mod watch;

#[cfg(test)]
mod tests;

pub use error::{ClientError, Error};
use tls::Tls;

/// Where the nodes of a cluster on this machine listen.
pub const ENDPOINTS_DEFAULT: [&str; 3] =
    ["http://127.0.0.1:7301", "http://127.0.0.1:7302", "http://127.0.0.1:7303"];

/// How much longer than the server's timeout to wait: its error says more than a client timeout.
const ANSWER_GRACE: Duration = Duration::from_secs(1);
/// The connect timeout. It must not exceed the shortest request timeout, because a failed connect
/// proves that nothing was sent.
const CONNECT_TIMEOUT: Duration = ANSWER_GRACE;
/// How long to keep an idle connection: less than the server does, so that no request races its
/// close.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum idle connections to keep to one node.
const IDLE_CONNECTIONS_MAX: usize = 64;
/// Maximum redirects of one request: leaders may change on the way.
const REDIRECTS_MAX: usize = 3;
/// Maximum response size. The largest legitimate one is a value.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// Talks to a cluster. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Client {
    http: reqwest::Client,
    endpoints: Vec<String>,
    /// Whether to use TLS for all nodes, whatever addresses they advertise.
    encrypted: bool,
    /// The equivalent curl options.
    curl_options: String,
    seen: Arc<failover::NodeHealth>,
    timeout: Option<Duration>,
    /// Whether forwarding is disabled.
    direct: bool,
    /// `None`: requests go to the endpoints, which forward them.
    router: Option<Arc<route::Router>>,
    token: Option<token::Token>,
    curl: Option<Arc<curl::Curl>>,
}

/// One request.
#[derive(Clone, Debug)]
struct Call {
    method: Method,
    /// The path and the query.
    target: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    /// What `--show-curl` shows in place of a body that has a secret.
    shown_body: Option<Bytes>,
    /// The default timeout.
    default_timeout: Duration,
    /// Extra time for a long poll.
    waits: Duration,
    /// Whether the server takes the caller's timeout as a parameter.
    takes_timeout: bool,
    /// Whether it could change anything.
    mutates: bool,
}

/// A whole response.
#[derive(Debug)]
struct Answer {
    endpoint: String,
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl Client {
    /// Returns a client for these endpoints, each `host:port`, asked in this order. One text may name
    /// several, with commas or spaces between them.
    ///
    /// `timeout` bounds each call; `None` uses the server's default. If an endpoint starts with
    /// `https://`, all use TLS, verified against the system's CAs.
    pub fn new(endpoints: &[String], timeout: Option<Duration>) -> Result<Self, ClientError> {
        let endpoints = self::endpoints(endpoints, "http")?;
        let tls = if is_encrypted(&endpoints) {
            Tls::read(None, None).expect("no file is named")
        } else {
            Tls::none()
        };
        Ok(Self::of(endpoints, timeout, tls))
    }

    /// Returns the client with these TLS settings, except for `http://` endpoints.
    pub fn encrypted(
        endpoints: &[String],
        timeout: Option<Duration>,
        tls: Tls,
    ) -> Result<Self, ClientError> {
        Ok(Self::of(self::endpoints(endpoints, "https")?, timeout, tls))
    }

    fn of(endpoints: Vec<String>, timeout: Option<Duration>, tls: Tls) -> Self {
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls.config)
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .tcp_nodelay(true)
            .redirect(reqwest::redirect::Policy::none())
            .retry(reqwest::retry::never())
            .no_proxy()
            .build()
            .expect("nothing here depends on the environment");
        let seen = Arc::default();
        let (direct, router, token, curl) = (false, None, None, None);
        let encrypted = is_encrypted(&endpoints);
        Self {
            http,
            endpoints,
            encrypted,
            curl_options: tls.curl,
            seen,
            timeout,
            direct,
            router,
            token,
            curl,
        }
    }

    /// Returns a client whose key requests are never forwarded. A follower serves reads
    /// linearizably from its own replica; anything else it rejects unapplied (421), naming the
    /// leader. For callers that route themselves or read locally.
    #[must_use]
    pub fn direct(self) -> Self {
        Self { direct: true, ..self }
    }

    /// Returns the client with this token on every request.
    #[must_use]
    pub fn with_token(self, token: token::Token) -> Self {
        Self { token: Some(token), ..self }
    }

    /// Returns a client that prints each request as a `curl` command, which names the token's file
    /// instead of the token.
    #[must_use]
    pub fn showing_curl(
        self,
        token_file: Option<PathBuf>,
        show: impl Fn(&str) + Send + Sync + 'static,
    ) -> Self {
        let (show, options) = (Box::new(show), self.curl_options.clone());
        let curl = curl::Curl { show, options, token_file };
        Self { curl: Some(Arc::new(curl)), ..self }
    }

    /// Returns the endpoints, in the order they are tried.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Returns a node's address as an endpoint.
    fn endpoint(&self, text: &str) -> Result<String, ClientError> {
        endpoint(text, if self.encrypted { "https" } else { "http" })
    }

    /// Returns when a call that begins now must be over, all its attempts together.
    fn deadline(&self, call: &Call) -> Instant {
        Instant::now() + self.timeout.unwrap_or(call.default_timeout) + call.waits
    }

    /// Sends `call` to this endpoint, following redirects.
    async fn send_to(
        &self,
        endpoint: &str,
        call: &Call,
        deadline: Instant,
    ) -> Result<Answer, ClientError> {
        let mut answer = self.send_once(endpoint, call, deadline).await?;
        for _ in 0..REDIRECTS_MAX {
            if answer.status != StatusCode::TEMPORARY_REDIRECT {
                break;
            }
            let next = answer.redirected_to()?;
            answer = self.send_once(&next, call, deadline).await?;
        }
        answer.checked(call.mutates)
    }

    /// Sends `call` to this endpoint alone.
    async fn send_once(
        &self,
        endpoint: &str,
        call: &Call,
        deadline: Instant,
    ) -> Result<Answer, ClientError> {
        let (mutates, begun) = (call.mutates, Instant::now());
        let left = deadline.saturating_duration_since(begun);
        // After a failover, pass on only the remaining time.
        let told = self.timeout.is_some() || self.router.is_some();
        let told = told.then_some(left.saturating_sub(call.waits));
        let sent = self.request(endpoint, call, told).timeout(left + ANSWER_GRACE).send().await;
        let response = sent.map_err(|error| {
            self.seen.silent(endpoint);
            ClientError::from_send(endpoint, mutates, &error)
        })?;
        let at_once = !mutates && call.waits.is_zero();
        self.seen.answered(endpoint, at_once.then(|| begun.elapsed()));
        let (status, headers) = (response.status(), response.headers().clone());
        tracing::debug!(endpoint, call.target, status = status.as_u16(), "answered");
        let body = read_body(response).await.map_err(|why| ClientError::NoAnswer {
            endpoint: endpoint.to_owned(),
            why,
            mutates,
        })?;
        Ok(Answer { endpoint: endpoint.to_owned(), status, headers, body })
    }

    /// Returns `call` as a request to this endpoint, which may take `timeout`.
    fn request(
        &self,
        endpoint: &str,
        call: &Call,
        timeout: Option<Duration>,
    ) -> reqwest::RequestBuilder {
        let endpoint = match endpoint.strip_prefix("http://") {
            Some(authority) if self.encrypted => format!("https://{authority}"),
            _ => endpoint.to_owned(),
        };
        let url = format!("{endpoint}{}", call.full_target(timeout));
        let mut request = self.http.request(call.method.clone(), &url);
        for (name, value) in &call.headers {
            request = request.header(*name, value);
        }
        if self.direct {
            request = request.header(header::ROUTE, "local");
        }
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, token.header());
        }
        // Readiness probes are not the caller's requests.
        if let Some(curl) = self.curl.as_ref().filter(|_| call.target != failover::READY_PATH) {
            curl.show(&url, call);
        }
        request.body(call.body.clone())
    }
}

impl Call {
    /// Returns a request without headers and body.
    fn new(method: Method, target: String) -> Self {
        let mutates = method != Method::GET;
        Self {
            mutates,
            method,
            target,
            headers: Vec::new(),
            body: Bytes::new(),
            shown_body: None,
            default_timeout: if mutates { WRITE_TIMEOUT_DEFAULT } else { READ_TIMEOUT_DEFAULT },
            waits: Duration::ZERO,
            takes_timeout: true,
        }
    }

    /// Returns a request with a JSON body.
    fn post_json(target: String, body: &impl Serialize) -> Self {
        Self::of_json(target, serde_json::to_vec(body).expect("strings and numbers become JSON"))
    }

    /// Returns a request whose body is this JSON.
    fn of_json(target: String, body: Vec<u8>) -> Self {
        Self {
            headers: vec![("content-type", "application/json".to_owned())],
            body: body.into(),
            ..Self::new(Method::POST, target)
        }
    }

    /// Marks the request as read-only, whatever its method.
    fn reading(self) -> Self {
        Self { mutates: false, default_timeout: READ_TIMEOUT_DEFAULT, ..self }
    }

    /// Returns the same request with one more header.
    fn with(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    /// Returns the target, with the timeout in its query.
    fn full_target(&self, timeout: Option<Duration>) -> String {
        let mut target = self.target.clone();
        if let Some(timeout) = timeout.filter(|_| self.takes_timeout) {
            // A server counts whole milliseconds, and takes no less than one.
            let ms = u64::try_from(timeout.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
            push_parameter(&mut target, "timeout", &format_ms(ms.max(1)));
        }
        target
    }
}

impl Answer {
    /// Returns the endpoint that a redirect names. Its path and query are those that were asked for.
    fn redirected_to(&self) -> Result<String, ClientError> {
        let location = self.headers.get(LOCATION).and_then(|location| location.to_str().ok());
        let parts = location.and_then(|location| location.split_once("://"));
        let next = parts.and_then(|(scheme, rest)| {
            let authority = rest.split(['/', '?']).next()?;
            endpoint(&format!("{scheme}://{authority}"), "").ok()
        });
        next.ok_or_else(|| ClientError::Strange {
            endpoint: self.endpoint.clone(),
            why: format!("redirected to {location:?}"),
            mutates: false,
        })
    }

    /// Turns everything but a success into an error.
    fn checked(self, mutates: bool) -> Result<Self, ClientError> {
        if self.status.is_success() || self.status == StatusCode::NOT_MODIFIED {
            return Ok(self);
        }
        if self.status == StatusCode::TEMPORARY_REDIRECT {
            let why = format!("redirected for the {}th time", REDIRECTS_MAX + 1);
            return Err(ClientError::Strange { endpoint: self.endpoint, why, mutates: false });
        }
        match serde_json::from_slice::<Problem>(&self.body) {
            Ok(problem) => Err(ClientError::Problem {
                endpoint: self.endpoint,
                headers: Box::new(self.headers),
                problem: Box::new(problem),
            }),
            Err(_) => {
                let why = format!("returned {} without an explanation", self.status);
                Err(ClientError::Strange { endpoint: self.endpoint, why, mutates })
            }
        }
    }

    /// Reads the body as JSON.
    fn json<T: DeserializeOwned>(&self, mutates: bool) -> Result<T, ClientError> {
        serde_json::from_slice(&self.body).map_err(|error| ClientError::Strange {
            endpoint: self.endpoint.clone(),
            why: format!("sent an unexpected response: {error}"),
            mutates,
        })
    }
}

/// Adds a parameter whose value needs no escaping.
fn push_parameter(target: &mut String, name: &str, value: &str) {
    target.push(if target.contains('?') { '&' } else { '?' });
    target.push_str(name);
    target.push('=');
    target.push_str(value);
}

/// Reads a whole body, up to a bound.
async fn read_body(mut response: reqwest::Response) -> Result<Bytes, String> {
    let mut body = BytesMut::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| error::root_cause(&error))? {
        if ANSWER_BYTES_MAX < body.len() + chunk.len() {
            return Err(format!("its response is longer than {ANSWER_BYTES_MAX} bytes"));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body.freeze())
}

/// Returns the endpoints in texts that may each name several, with commas or spaces between them.
fn endpoints(texts: &[String], usual_scheme: &str) -> Result<Vec<String>, ClientError> {
    let mut endpoints = Vec::new();
    for text in texts {
        let names = text.split([',', ' ', '\t', '\r', '\n']).filter(|name| !name.is_empty());
        let before = endpoints.len();
        for name in names {
            endpoints.push(endpoint(name, usual_scheme)?);
        }
        if endpoints.len() == before {
            let (text, why) = (text.clone(), "it names none".to_owned());
            return Err(ClientError::BadEndpoint { text, why });
        }
    }
    Ok(endpoints)
}

fn is_encrypted(endpoints: &[String]) -> bool {
    endpoints.iter().any(|endpoint| endpoint.starts_with("https://"))
}

/// Returns `text` as `http://host:port` or `https://host:port`.
fn endpoint(text: &str, usual_scheme: &str) -> Result<String, ClientError> {
    let refuse =
        |why: &str| ClientError::BadEndpoint { text: text.to_owned(), why: why.to_owned() };
    let (named, authority) = text.split_once("://").unwrap_or(("", text));
    let scheme = if named.is_empty() { usual_scheme } else { named }.to_ascii_lowercase();
    if !["http", "https"].contains(&scheme.as_str()) {
        return Err(refuse("only http and https are supported"));
    }
    let authority = authority.strip_suffix('/').unwrap_or(authority);
    if authority.is_empty() || authority.contains(['/', '?', '#', '@']) {
        return Err(refuse("it must be host:port and nothing more"));
    }
    let url = format!("{scheme}://{authority}");
    let parsed = reqwest::Url::parse(&url).map_err(|error| refuse(&error.to_string()))?;
    // With a scheme, its default port applies, as behind a proxy.
    let is_usual = authority.ends_with(if scheme == "https" { ":443" } else { ":80" });
    if named.is_empty() && parsed.port().is_none() && !is_usual {
        return Err(refuse("it has no port; the default is 7301"));
    }
    Ok(url)
}
