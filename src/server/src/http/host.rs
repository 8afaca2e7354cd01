//! Keeps web pages of other sites away from a node that has no token.
//!
//! A site can make its own name resolve to a node (DNS rebinding). To the browser, its page and the node then have one
//! origin, so the page may read and write all. Only the name in `Host` gives it away. Programs and proxies use names that
//! the node does not know either, so a request is refused only if it also comes straight from a browser.
//!
//! A page on plain HTTP sends neither `Sec-Fetch-*` nor, with a `GET`, `Origin`. It can suppress `Referer`, replace
//! `User-Agent` and add `X-Forwarded-For`. It cannot remove `Accept-Language`, nor touch `Host`, `Connection`,
//! `Accept-Encoding`, `Via` or `Sec-*`: every exemption below rests on those.

use std::net::{IpAddr, SocketAddr};

use axum::http::HeaderMap;
use axum::http::header::{ACCEPT_ENCODING, ACCEPT_LANGUAGE, CONNECTION, HOST, ORIGIN, REFERER, USER_AGENT, VIA};
use steadfast_client::api::problem::Problem;

use super::problem::ErrorCode;

const FETCH_SITE: &str = "sec-fetch-site";
const FETCH_MODE: &str = "sec-fetch-mode";

/// The host names under which web pages may use a node, besides IP addresses and `localhost`.
#[derive(Debug, Default)]
pub(crate) struct AllowedHosts {
    /// In lower case. A leading `*` stands for any text.
    pub(crate) names: Vec<String>,
    /// The port at which `steadfast dev` passes connections on unchanged.
    pub(crate) console_port: Option<u16>,
}

/// An unencrypted connection. With TLS, the browser has checked the name against the certificate.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlainConnection {
    pub(super) remote: IpAddr,
    pub(super) local: SocketAddr,
    /// Whether the node requires TLS.
    pub(super) lacks_tls: bool,
}

impl AllowedHosts {
    pub(super) fn check(&self, headers: &HeaderMap, connection: PlainConnection) -> Result<(), Box<Problem>> {
        let Some(host) = headers.get(HOST).filter(|_| is_from_browser(headers)) else { return Ok(()) };
        let host = String::from_utf8_lossy(host.as_bytes()).to_ascii_lowercase();
        let (name, port) = split_port(&host);
        if self.allows(name) || !self.names_own_port(port, connection) && has_passed_proxy(headers) {
            return Ok(());
        }
        let detail = format!("this node has no token, so it serves no web page under the unknown host name {name:?}");
        let hint = format!(
            "if that name is yours, add it to allowed_hosts: --allowed-hosts, or STEADFAST_ALLOWED_HOSTS={name}"
        );
        Err(ErrorCode::ForeignOrigin.with_hint(detail, hint))
    }

    fn allows(&self, name: &str) -> bool {
        let matches = |allowed: &str| allowed.strip_prefix('*').map_or(name == allowed, |end| name.ends_with(end));
        name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || ["localhost", "*.localhost"].into_iter().chain(self.names.iter().map(String::as_str)).any(matches)
    }

    /// Whether a client on this machine has addressed the node's own port, which no proxy on this machine can have.
    fn names_own_port(&self, port: u16, PlainConnection { remote, local, .. }: PlainConnection) -> bool {
        let is_local = remote.to_canonical().is_loopback() || remote.to_canonical() == local.ip().to_canonical();
        is_local && (port == local.port() || Some(port) == self.console_port)
    }
}

fn split_port(host: &str) -> (&str, u16) {
    let with_port = host.rsplit_once(':').and_then(|(name, port)| Some((name, port.parse().ok()?)));
    let (name, port) = with_port.unwrap_or((host, 80));
    (name.strip_suffix('.').unwrap_or(name), port)
}

fn is_from_browser(headers: &HeaderMap) -> bool {
    let has =
        |name, word: &str| headers.get(name).is_some_and(|it| String::from_utf8_lossy(it.as_bytes()).contains(word));
    // The `fetch` of Node.js and that of Deno name a language too.
    let is_node = headers.contains_key(FETCH_MODE) && !headers.contains_key(FETCH_SITE);
    let is_deno = has(USER_AGENT, "Deno/") && !has(ACCEPT_ENCODING, "deflate") && !has(ACCEPT_ENCODING, "identity");
    headers.contains_key(ACCEPT_LANGUAGE) && !is_node && !is_deno
        || headers.contains_key(ORIGIN)
        || headers.contains_key(REFERER)
        || headers.contains_key(FETCH_SITE)
        || has(USER_AGENT, "Mozilla/") && !has(USER_AGENT, "PowerShell/") && !has(USER_AGENT, "(compatible;")
}

/// Whether a browser's request was rewritten on its way, or was sent over HTTPS, which a proxy must then have ended.
fn has_passed_proxy(headers: &HeaderMap) -> bool {
    let is_as_sent = headers.get(CONNECTION).is_some_and(|it| it == "keep-alive");
    !is_as_sent || headers.contains_key(VIA) || headers.contains_key(FETCH_SITE)
}

#[cfg(test)]
mod tests {
    use axum::extract::Request;
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::http::fixture::{HttpTestConnection, run_test_on_in_memory_http, run_test_without_token};
    use crate::http::router::respond;
    use crate::http::routes::ROUTES;

    /// What remains of a page's `GET` once it has hidden all that it can.
    const PAGE: &str = "connection: keep-alive|accept-language: *|accept-encoding: gzip, deflate|user-agent: curl/8";

    fn parse_headers(host: &str, lines: &str) -> HeaderMap {
        let pairs = lines.split('|').filter_map(|line| line.split_once(": ")).chain([("host", host)]);
        pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    fn is_served(remote: [u8; 4], host: &str, lines: &str) -> bool {
        let hosts = AllowedHosts { names: vec!["db1".into(), "*.corp.example".into()], console_port: Some(7300) };
        let connection =
            PlainConnection { remote: remote.into(), local: ([10, 0, 0, 1], 7301).into(), lacks_tls: false };
        hosts.check(&parse_headers(host, lines), connection).is_ok()
    }

    const HERE: [u8; 4] = [127, 0, 0, 1];
    const ELSEWHERE: [u8; 4] = [10, 0, 0, 2];

    #[test]
    fn pages_are_served_only_under_known_names() {
        for name in
            ["127.0.0.1", "[::1]", "10.9.9.9", "localhost", "LocalHost.", "a.localhost", "db1", "a.corp.example"]
        {
            assert!(is_served(HERE, &format!("{name}:7301"), PAGE) && is_served(HERE, name, PAGE), "{name}");
        }
        for name in ["other.test", "127.0.0.1.other.test", "localhost.other.test", "mylocalhost", "xcorp.example"] {
            assert!(!is_served(HERE, &format!("{name}:7301"), PAGE), "{name}");
        }
    }

    #[test]
    fn no_header_that_a_page_can_set_gets_it_served() {
        let settable = [
            "x-forwarded-for: 10.0.0.1",
            "x-forwarded-host: localhost",
            "x-forwarded-proto: https",
            "forwarded: for=10.0.0.1",
            "authorization: Bearer x",
            "user-agent: node",
            "user-agent: Deno/2",
            "user-agent: Mozilla/5.0 PowerShell/7",
        ];
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..500 {
            let count = random.random_range(0..4);
            let added: Vec<_> = settable.sample(&mut random, count).copied().collect();
            let page = if random.random() { PAGE.to_owned() } else { PAGE.replace("gzip, deflate", "identity") };
            // Also through a forwarded port, as of a container.
            let host =
                ["other.test:7301", "other.test:7300", "other.test:8080", "other.test"].choose(&mut random).unwrap();
            let lines = format!("{}|{page}", added.join("|"));
            assert!(!is_served(HERE, host, &lines) && !is_served(ELSEWHERE, host, &lines), "{host} {lines}");
        }
    }

    #[test]
    fn programs_and_proxies_use_any_name() {
        for program in [
            "user-agent: curl/8.14.1|accept: */*",
            "user-agent: python-requests/2.32|accept-encoding: gzip, deflate|connection: keep-alive",
            "user-agent: kube-probe/1.33|connection: close",
            "user-agent: Prometheus/3.5|accept-encoding: gzip",
            "user-agent: node|accept-language: *|sec-fetch-mode: cors|accept-encoding: gzip, deflate|connection: keep-alive",
            "user-agent: Deno/2.5|accept-language: *|accept-encoding: gzip,br",
            "user-agent: Mozilla/5.0 (Windows NT 10.0) PowerShell/7.5",
        ] {
            assert!(is_served(HERE, "cache.example:7301", program), "{program}");
        }
        let proxied = "accept-language: en|origin: http://cache.example";
        assert!(is_served(HERE, "cache.example", proxied) && is_served(ELSEWHERE, "cache.example:7301", proxied));
        assert!(!is_served(HERE, "cache.example:7301", proxied) && !is_served(HERE, "cache.example:7300", proxied));
        for mark in ["via: 1.1 proxy", "sec-fetch-site: same-origin"] {
            assert!(is_served(HERE, "cache.example", &format!("{PAGE}|{mark}")), "{mark}");
        }
    }

    async fn send(connection: &HttpTestConnection, line: &str, headers: HeaderMap) -> u16 {
        let (method, path) = line.split_once(' ').unwrap();
        let mut request = Request::builder().method(method).uri(path.replace(['{', '}'], "")).body("".into()).unwrap();
        *request.headers_mut() = headers;
        Box::pin(respond(&connection.app, &connection.caller, request)).await.status().as_u16()
    }

    #[test]
    fn every_route_refuses_a_foreign_page_unless_there_is_a_token() {
        run_test_without_token(1, async |connection, _| {
            let routes = ROUTES.iter().map(|route| format!("{} {}", route.method, route.path));
            for line in routes.chain(["GET /ui/", "GET /", "GET /nothing"].map(str::to_owned)) {
                assert_eq!(send(connection, &line, parse_headers("other.test:7301", PAGE)).await, 403, "{line}");
            }
            assert_eq!(send(connection, "GET /ui/", parse_headers("localhost:7301", PAGE)).await, 200);
        });
        run_test_on_in_memory_http(1, async |connection| {
            assert_eq!(send(connection, "GET /ui/", parse_headers("other.test:7301", PAGE)).await, 200);
        });
    }

    /// A page of any site can send these to a node's IP address without asking first.
    #[test]
    fn every_post_from_another_origin_is_refused() {
        run_test_without_token(1, async |connection, _| {
            let mut served = Vec::new();
            for route in ROUTES.iter().filter(|route| route.method == "POST") {
                let headers = parse_headers("127.0.0.1:7301", "origin: http://other.test|content-type: text/plain");
                let line = format!("POST {}", route.path.replace("{id}", "1"));
                let status = send(connection, &line, headers).await;
                served.extend((status != 403).then_some((line, status)));
            }
            assert_eq!(served, []);
        });
    }
}
