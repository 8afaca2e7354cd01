//! Who may ask: logins by token or password, routes for administrators, TLS, and pages of other sites, which
//! browsers let send requests in their visitors' name.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, HOST, ORIGIN, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use steadfast_cli::api::problem::{Problem, Retry};
use steadfast_raft::data::access::{Need, Permission};
use steadfast_raft::limits;
use steadfast_raft::node::Node;
use subtle::ConstantTimeEq;
use tokio::time::Instant;

use super::connection::Asker;
use super::problem::{forbidden, refused, unavailable};
use super::routes::{Handled, Route};
use super::{App, body, mutates, outcome};
use crate::access::audit::Actor;
use crate::access::{self, DEFAULT_USER, Login, LoginError};
use crate::tls::Tls;

/// The header that last logged in on a connection, so that it is checked once. A proxy may send another each time.
#[derive(Default)]
pub(super) struct LastLogin(Mutex<Option<(Vec<u8>, Arc<Login>)>>);

impl std::fmt::Debug for LastLogin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LastLogin(secret)")
    }
}

impl LastLogin {
    fn lock(&self) -> MutexGuard<'_, Option<(Vec<u8>, Arc<Login>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What a change has set, on its way from a handler to the audit log.
#[derive(Clone)]
struct AuditDetail(String);

/// Finds out who asks. `None`: nobody needs to say.
pub(super) async fn log_in(
    app: &App,
    asker: &Asker,
    route: Option<&Route>,
    headers: &HeaderMap,
) -> Result<Option<Arc<Login>>, Box<Problem>> {
    let source = asker.client.address;
    let header = headers.get(AUTHORIZATION).map(|it| it.as_bytes()).unwrap_or_default();
    if let Some((last, login)) = &*asker.last_login.lock()
        && bool::from(last.ct_eq(header))
        && login.is_valid()
    {
        return Ok(Some(Arc::clone(login)));
    }
    if header.is_empty() && !app.node.token().is_set() || access::has_no_secrets(&app.node) {
        return Ok(None);
    }
    let Some((name, secret)) = credentials(header) else {
        app.gate.audit.refused(&Actor::unknown(source), "auth", route.map_or("none", |it| it.name));
        return Err(unauthorized("this cluster wants a token, and none was sent"));
    };
    *asker.last_login.lock() = None;
    let login = Box::pin(app.gate.log_in(&app.node, source, name.as_deref(), &secret)).await;
    let login = Arc::new(login.map_err(|error| match error {
        LoginError::Wrong => unauthorized(&error.to_string()),
        LoginError::Throttled => {
            let hint = "wait and retry; the audit log shows whose logins fail. A token never waits";
            let problem =
                refused(429, "too-many-logins", "Too many logins", error.to_string(), hint);
            Box::new(Problem { retry: Retry::Safe, ..*problem })
        }
        LoginError::NotReady(_) => unavailable(
            "not-ready",
            "This node is not ready",
            error.to_string(),
            "retry, or ask another node",
        ),
    })?);
    *asker.last_login.lock() = Some((header.to_vec(), Arc::clone(&login)));
    Ok(Some(login))
}

/// Returns the name, if there is one, and the secret of an `Authorization` header.
fn credentials(header: &[u8]) -> Option<(Option<Vec<u8>>, Vec<u8>)> {
    let (scheme, rest) = header.split_at(header.iter().position(|byte| *byte == b' ')?);
    if scheme.eq_ignore_ascii_case(b"Bearer") {
        return Some((None, rest.trim_ascii().to_vec()));
    }
    let pair = STANDARD
        .decode(rest.trim_ascii())
        .ok()
        .filter(|_| scheme.eq_ignore_ascii_case(b"Basic"))?;
    // Some clients send Latin-1.
    let pair = String::from_utf8(pair)
        .unwrap_or_else(|it| it.as_bytes().iter().copied().map(char::from).collect());
    let (name, secret) = pair.split_once(':')?;
    Some((Some(name.into()), secret.into()))
}

fn unauthorized(detail: &str) -> Box<Problem> {
    let hint = "send the header `Authorization: Bearer TOKEN`, or a user's name and password as `curl -u NAME` \
                does; commands take --token-file FILE or STEADFAST_TOKEN_FILE. Clients that follow a redirect \
                drop them on the way to another node: curl needs --location-trusted in place of -L";
    refused(401, "unauthorized", "Not without a login", detail, hint)
}

/// Says in a 401 that passwords are taken, once there are users: some clients send theirs only then.
pub(super) fn offer_passwords(node: &Node, response: &mut Response) {
    if response.status() == StatusCode::UNAUTHORIZED
        && node.users().is_ok_and(|it| !it.users.is_empty())
    {
        let basic = HeaderValue::from_static("Basic realm=\"steadfast\", charset=\"UTF-8\"");
        response.headers_mut().append(WWW_AUTHENTICATE, basic);
    }
}

/// Answers a route that is for administrators, and notes changes in the audit log.
pub(super) async fn administer(
    app: &App,
    asker: &Asker,
    login: &Login,
    route: &Route,
    mut request: Request,
) -> Handled {
    let permission = Permission::new(route.name, "admin", Need::Admin);
    let permit = || match login.node.permit(|rights| rights.check(&permission, [])) {
        Ok(_) => Ok(()),
        Err(_) => Err(forbidden(format!("{} {} is for administrators", route.method, route.path))),
    };
    permit()?;
    if !mutates(request.method()) {
        return route.answer(app, asker, request).await;
    }
    if login.actor.user.as_deref() != Some(DEFAULT_USER) {
        // A client may hold its body back until it is no administrator any more.
        let deadline = Instant::now() + limits::WRITE_TIMEOUT_DEFAULT;
        let sent = std::mem::take(request.body_mut());
        *request.body_mut() = body::read(sent, limits::VALUE_BYTES_MAX, deadline).await?.into();
        permit()?;
    }
    let target = request.uri().path_and_query().map_or("", |target| target.as_str());
    let mut change = app.gate.audit.change(&login.actor, format!("{} {target}", route.method));
    let mut handled = route.answer(app, asker, request).await;
    change.outcome =
        outcome(handled.as_ref().map_or_else(|it| it.status, |it| it.status().as_u16()));
    change.detail = handled
        .as_mut()
        .ok()
        .and_then(|it| it.extensions_mut().remove())
        .map(|AuditDetail(text)| text);
    handled
}

/// Has the audit log say what a change has set.
pub(super) fn audited(mut response: Response, detail: String) -> Response {
    response.extensions_mut().insert(AuditDetail(detail));
    response
}

/// Refuses a request without TLS where this node wants it: its client can be told, as long as it is listened to.
pub(super) fn check_plain(tls: Option<&Tls>) -> Result<(), Box<Problem>> {
    if tls.is_none_or(Tls::takes_plain) {
        return Ok(());
    }
    let detail =
        "this node speaks HTTPS alone, and this came by HTTP: everybody on the way could read it";
    let hint = "send it to https://, and have the client believe the CA of the nodes: commands take --ca FILE or \
                STEADFAST_CA, and curl takes --cacert FILE";
    Err(refused(400, "tls-required", "Not without TLS", detail, hint))
}

/// What a browser itself says of where a request comes from; no page can.
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Refuses a change that a page of another site asks for.
pub(super) fn check_origin(headers: &HeaderMap) -> Result<(), Box<Problem>> {
    let Some(origin) = headers.get(ORIGIN) else { return Ok(()) };
    // Behind a proxy the page may have come by HTTPS, and the request under another name. Browsers say this
    // only where the page came by HTTPS or from their own machine.
    if headers.get(FETCH_SITE).is_some_and(|site| site == "same-origin") {
        return Ok(());
    }
    let own = |host: &[u8]| origin.as_bytes().strip_prefix(b"http://".as_slice()) == Some(host);
    if headers.get(HOST).is_some_and(|host| own(host.as_bytes())) {
        return Ok(());
    }
    let detail = format!("a page of {origin:?} may change nothing here");
    let hint = "send it from a program, or from a page of this very address; a proxy in between must \
                pass the Host header on";
    Err(refused(403, "foreign-origin", "A page of another site sent this", detail, hint))
}

#[cfg(test)]
mod tests;
