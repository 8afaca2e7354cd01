//! Access control for HTTP: token and password logins, admin routes, and protection
//! against cross-site request forgery.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, HOST, ORIGIN, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use steadfast_client::api::problem::Problem;
use steadfast_codec::limits;
use steadfast_service::Node;
use steadfast_state::permissions::{AclCategory, CommandPermission, RequiredAccess};
use subtle::ConstantTimeEq;
use tokio::time::Instant;

use super::app::{HttpConnectionContext, HttpSharedState};
use super::body;
use super::problem::ErrorCode;
use super::response::{HttpHandlerResult, is_mutating, write_outcome_label};
use super::route::{BodyKind, HttpRoute};
use crate::access::audit::AuditActor;
use crate::access::{self, ClientLogin, LoginError};

/// What an administrative change has set, on its way from a handler to the audit log.
#[derive(Clone)]
struct AuditDetail(String);

/// Marks the response to a step that only carries keys, and so stays out of the audit log.
#[derive(Clone, Copy, Debug)]
pub(super) struct RoutineStep;

/// Authenticates a request. `None`: no login is required.
pub(super) async fn authenticate(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    route: Option<&HttpRoute>,
    headers: &HeaderMap,
) -> Result<Option<Arc<ClientLogin>>, Box<Problem>> {
    let source = caller.client.address;
    let header = headers.get(AUTHORIZATION).map(|it| it.as_bytes()).unwrap_or_default();
    if let Some((last, login)) = &*caller.last_login.lock()
        && bool::from(last.ct_eq(header))
        && login.is_valid()
    {
        return Ok(Some(Arc::clone(login)));
    }
    if header.is_empty() && !app.node.token().is_set() || access::has_no_token_or_users(&app.node) {
        return Ok(None);
    }
    let Some((name, secret)) = parse_authorization(header) else {
        app.authenticator.audit.record_denial(&AuditActor::unknown(source), "auth", route.map_or("none", |it| it.name));
        let detail = "this cluster requires a token, and none was sent";
        return Err(ErrorCode::Unauthorized.with_detail(detail));
    };
    *caller.last_login.lock() = None;
    let login = Box::pin(app.authenticator.log_in(&app.node, source, name.as_deref(), &secret)).await;
    let login = Arc::new(login.map_err(|error| {
        match error {
            LoginError::WrongCredentials => ErrorCode::Unauthorized.with_detail(error.to_string()),
            LoginError::Throttled => ErrorCode::TooManyLogins.with_detail(error.to_string()),
            LoginError::NotReady(_) => ErrorCode::NotReady
                .with_hint(error.to_string(), "retry, use another node, or log in with the cluster token"),
        }
    })?);
    *caller.last_login.lock() = Some((header.to_vec(), Arc::clone(&login)));
    Ok(Some(login))
}

/// Returns the name, if there is one, and the secret of an `Authorization` header.
fn parse_authorization(header: &[u8]) -> Option<(Option<Vec<u8>>, Vec<u8>)> {
    let (scheme, rest) = header.split_at(header.iter().position(|byte| *byte == b' ')?);
    if scheme.eq_ignore_ascii_case(b"Bearer") {
        return Some((None, rest.trim_ascii().to_vec()));
    }
    let pair = STANDARD.decode(rest.trim_ascii()).ok().filter(|_| scheme.eq_ignore_ascii_case(b"Basic"))?;
    // Some clients send Latin-1.
    let pair = String::from_utf8(pair).unwrap_or_else(|it| it.as_bytes().iter().copied().map(char::from).collect());
    let (name, secret) = pair.split_once(':')?;
    Some((Some(name.into()), secret.into()))
}

/// Adds a Basic challenge to a 401 once users exist: some clients send passwords only when challenged.
pub(super) fn add_basic_challenge(node: &Node, response: &mut Response) {
    if response.status() == StatusCode::UNAUTHORIZED && node.settings().users().is_ok_and(|it| !it.users.is_empty()) {
        let basic = HeaderValue::from_static("Basic realm=\"steadfast\", charset=\"UTF-8\"");
        response.headers_mut().append(WWW_AUTHENTICATE, basic);
    }
}

/// Handles an admin route and records changes in the audit log.
pub(super) async fn authorize_and_audit_admin_call(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    login: &ClientLogin,
    route: &HttpRoute,
    mut request: Request,
) -> HttpHandlerResult {
    let permission = CommandPermission::new(route.name, AclCategory::Admin, RequiredAccess::Admin);
    let permit = || match login.node.authorize(|rights| rights.check_access(&permission, [])) {
        Ok(_) => Ok(()),
        Err(_) => {
            Err(ErrorCode::Forbidden.with_detail(format!("{} {} requires an administrator", route.method, route.path)))
        }
    };
    permit()?;
    if !is_mutating(request.method()) {
        return route.call_handler(app, caller, request).await;
    }
    if !login.is_of_cluster() {
        // A client could delay its body until after it has lost admin rights.
        let deadline = Instant::now() + limits::WRITE_TIMEOUT_DEFAULT;
        let sent = std::mem::take(request.body_mut());
        let bytes_max = app.node.tuning().request_limits.request_bytes_max;
        let bytes_max = if matches!(route.body, BodyKind::Bytes) { bytes_max } else { limits::VALUE_BYTES_MAX };
        *request.body_mut() = body::read_body(sent, bytes_max, deadline).await?.into();
        permit()?;
    }
    let target = request.uri().path_and_query().map_or("", |target| target.as_str());
    let mut change = app.authenticator.audit.begin_change(&login.actor, format!("{} {target}", route.method));
    let mut handled = route.call_handler(app, caller, request).await;
    change.outcome = write_outcome_label(handled.as_ref().map_or_else(|it| it.status, |it| it.status().as_u16()));
    change.detail = handled.as_mut().ok().and_then(|it| it.extensions_mut().remove()).map(|AuditDetail(text)| text);
    change.is_routine = handled.as_ref().is_ok_and(|it| it.extensions().get::<RoutineStep>().is_some());
    handled
}

pub(super) fn with_audit_detail(mut response: Response, detail: String) -> Response {
    response.extensions_mut().insert(AuditDetail(detail));
    response
}

/// Set by the browser; pages cannot forge it.
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Rejects cross-site writes.
pub(super) fn check_origin(headers: &HeaderMap) -> Result<(), Box<Problem>> {
    let Some(origin) = headers.get(ORIGIN) else { return Ok(()) };
    // Behind a proxy the page's scheme and host may differ from the request's. Browsers send this
    // header only for HTTPS or localhost.
    if headers.get(FETCH_SITE).is_some_and(|site| site == "same-origin") {
        return Ok(());
    }
    let own = |host: &[u8]| origin.as_bytes().strip_prefix(b"http://".as_slice()) == Some(host);
    if headers.get(HOST).is_some_and(|host| own(host.as_bytes())) {
        return Ok(());
    }
    let detail = format!("writes from the origin {origin:?} are not allowed");
    Err(ErrorCode::ForeignOrigin.with_detail(detail))
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use serde_json::Value;
    use steadfast_io::transport::token::ClusterToken;
    use steadfast_service::events::pubsub::notifications::NotifyFlags;

    use super::*;
    use crate::access::edit::{AclChange, AclUserEdit};
    use crate::access::tests::{CALLERS, TOKEN, allowed_callers, change_acl, check_permissions_doc, set_user_change};
    use crate::http::fixture::{HttpTestConnection, run_test_on_in_memory_http};
    use crate::http::router::respond;
    use crate::http::routes::ROUTES;

    /// Returns a query and body that exercise all of a route's permissions on `app:k`.
    fn example_request(route: &HttpRoute) -> (&'static str, &'static str) {
        match route.name {
            "put64" | "delete64" | "increment64" => ("?key64=YXBwOms", "{}"),
            "acquireLock" | "releaseLock" => ("?session=1", ""),
            "setLockValue" => ("?session=1&fence=1", ""),
            "list" | "locks" | "export" | "watch" | "changes" | "putSequential" => ("?prefix=app:", ""),
            "publish" | "subscribe" => ("?channel=app:k", ""),
            "transact" => ("", r#"{"else": [{"delete": {"key": "app:k"}}]}"#),
            "command" => ("", r#"["DEL", "app:k"]"#),
            "delete_prefix" => ("", r#"{"prefix": "app:k"}"#),
            "keySizes" => ("", r#"{"db": 0, "keys64": ["YXBwOms"]}"#),
            "mget" => ("", r#"{"keys": ["app:k"]}"#),
            "batch" => ("", r#"{"ops": [{"delete": {"key": "app:k"}}]}"#),
            "import" => ("", "{\"key\": \"app:k\", \"value\": \"v\"}\n"),
            _ => ("", "{}"),
        }
    }

    #[test]
    fn every_http_route_enforces_its_declared_permissions() {
        run_test_on_in_memory_http(1, async |connection| {
            let mut table = Vec::new();
            for route in ROUTES {
                let (name, (query, body)) = (format!("{} {}", route.method, route.path), example_request(route));
                let line = name.replace("{key}", "app:k").replace("{id}", "9").replace(['{', '}'], "") + query;
                let mut seen = [false; 5];
                for (caller, seen) in CALLERS.into_iter().zip(&mut seen) {
                    let response = connection.send_request(caller, &line, body).await;
                    let failed = response.headers().get(steadfast_client::api::header::BATCH_FAILED);
                    let refusal = if caller.is_some() { 403 } else { 401 };
                    *seen = response.status() != refusal && failed.is_none_or(|count| count == "0");
                }
                let mut allowed = allowed_callers(route.access);
                // It names no key, so the right to write any will do.
                allowed[2] |= route.name == "openSession";
                assert_eq!(seen, allowed, "{line}");
                table.push((format!("{:?}", route.access).to_lowercase(), name, seen));
            }
            check_permissions_doc("HTTP routes", table);
        });
    }

    #[test]
    fn a_rule_that_names_a_command_about_locks_or_sequential_keys_applies_over_http() {
        run_test_on_in_memory_http(1, async |connection| {
            for (name, line) in [
                ("unlock", "DELETE /v1/locks/own:k?session=1"),
                ("unlock", "DELETE /v1/locks/own:k?session=1&fence=1"),
                ("lockvalue", "PUT /v1/locks/own:k?session=1&fence=1"),
                ("locklist", "GET /v1/locks?prefix=own:"),
                ("setseq", "POST /v1/kv?prefix=own:"),
            ] {
                for (rules, is_denied) in [
                    (format!("+@all -{name}"), true),
                    (format!("+@all -{name} +@keyspace"), false),
                    ("-@all +lock +lockinfo +set".to_owned(), false),
                ] {
                    let commands: Vec<_> = rules.split(' ').map(str::to_owned).collect();
                    // The user's role allows all commands, on other keys.
                    let edit = AclUserEdit::EditGrant(Box::new(move |grant| {
                        grant.write = vec!["own:".to_owned()];
                        grant.commands.clone_from(&commands);
                    }));
                    let change = set_user_change("writer", edit);
                    change_acl(&connection.app.authenticator, &connection.app.node, &change).await.unwrap();
                    let status = connection.send_request(Some("writer"), line, "").await.status();
                    assert_eq!(status == 403, is_denied, "{rules}: {line}");
                }
            }
        });
    }

    #[test]
    fn who_may_replace_or_delete_a_key_learns_its_size() {
        run_test_on_in_memory_http(2, async |connection| {
            connection.request_text("admin", "PUT /v1/kv/own:k", "value").await;
            // The keys are `own:k` and `own:x`.
            let body = r#"{"db": 0, "keys64": ["b3duOms", "b3duOng"]}"#;
            for (rule, answer) in [("+set", "[66,0]"), ("+del", "[66,0]"), ("+scan", "forbidden")] {
                let edit = AclUserEdit::EditGrant(Box::new(move |grant| {
                    grant.write = vec!["own:".to_owned()];
                    grant.commands = vec!["-@all".to_owned(), rule.to_owned()];
                }));
                let change = set_user_change("writer", edit);
                change_acl(&connection.app.authenticator, &connection.app.node, &change).await.unwrap();
                let text = connection.request_text("writer", "POST /v1/restore/sizes", body).await;
                assert!(text.contains(answer), "{rule}: {text}");
            }
        });
    }

    #[test]
    fn lists_exports_and_conditions_reveal_no_forbidden_key() {
        run_test_on_in_memory_http(3, async |connection| {
            for key in ["a-secret", "app:1", "app:2", "b-secret", "other:1", "z-secret"] {
                connection.request_text("admin", &format!("PUT /v1/kv/{key}"), "v").await;
            }
            let roles = AclUserEdit::Roles(["reader", "other"].map(str::to_owned).into());
            change_acl(&connection.app.authenticator, &connection.app.node, &set_user_change("reader", roles))
                .await
                .unwrap();
            for limit in [1, 2, 1_000] {
                let (mut keys, mut cursor) = (Vec::new(), Some(String::new()));
                while let Some(from) = cursor {
                    let page = connection.request_text("reader", &format!("GET /v1/kv?limit={limit}{from}"), "").await;
                    let page: Value = serde_json::from_str(&page).unwrap();
                    keys.extend(page["items"].as_array().unwrap().iter().map(|it| it["key"].clone()));
                    cursor = page["cursor"].as_str().map(|next| format!("&cursor={next}"));
                }
                assert_eq!(keys, ["app:1", "app:2", "other:1"]);
            }
            let export = connection.request_text("reader", "GET /v1/export", "").await;
            assert!(export.contains("app:2") && export.contains("other:1") && !export.contains("secret"));
            for (line, body) in [
                ("POST /v1/txn", r#"{"if": [{"key": "a-secret", "exists": true}]}"#),
                ("GET /v1/kv/a-secret?wait=1s", ""),
                ("GET /v1/kv/app:1?on_miss=lease", ""),
            ] {
                assert_eq!(connection.send_request(Some("reader"), line, body).await.status(), 403, "{line}");
            }
            let disabled = set_user_change("reader", AclUserEdit::Enable(false));
            change_acl(&connection.app.authenticator, &connection.app.node, &disabled).await.unwrap();
            let refused = connection.send_request(Some("reader"), "GET /v1/version", "").await;
            assert_eq!(refused.status(), 401);
            assert_eq!(refused.headers().get_all(WWW_AUTHENTICATE).iter().count(), 2, "Bearer and Basic");
            let mistyped = connection.send_request(Some("admin"), "POST /v1/users/raeder", r#"{"enabled": false}"#);
            assert_eq!(mistyped.await.status(), 404);
        });
    }

    #[test]
    fn a_removed_cluster_token_is_refused_on_an_open_connection() {
        run_test_on_in_memory_http(1, async |connection| {
            let new = "the-next-token-of-the-nodes";
            for (file, status) in [(TOKEN.to_owned(), 200_u16), (format!("{new}\n{TOKEN}"), 200), (new.to_owned(), 401)]
            {
                connection.app.node.token().replace(&ClusterToken::new(file.as_bytes()).unwrap());
                assert_eq!(
                    connection.send_request(Some(TOKEN), "GET /v1/version", "").await.status(),
                    status,
                    "{file}"
                );
            }
        });
    }

    #[test]
    fn an_admin_deleted_before_its_body_arrives_changes_nothing() {
        run_test_on_in_memory_http(1, async |HttpTestConnection { app, caller }| {
            let late = Arc::clone(app);
            let body = axum::body::Body::from_stream(futures_util::stream::once(async move {
                change_acl(&late.authenticator, &late.node, &AclChange::DeleteUser("admin")).await.map(|_| "{}")
            }));
            let request = Request::post("/v1/placement/pause").header(AUTHORIZATION, "Bearer admin");
            assert_eq!(Box::pin(respond(app, caller, request.body(body).unwrap())).await.status(), 403);
        });
    }

    #[test]
    fn event_streams_reveal_no_forbidden_key_and_end_when_the_login_does() {
        /// Reads a stream up to a word, or to its end.
        async fn read_until(stream: &mut Response, word: &str) -> String {
            let mut text = String::new();
            while !text.contains(word)
                && let Some(frame) = stream.frame().await
            {
                text += str::from_utf8(frame.unwrap().data_ref().unwrap()).unwrap();
            }
            text
        }
        run_test_on_in_memory_http(1, async |connection| {
            let deadline = Instant::now() + std::time::Duration::from_secs(5);
            connection.app.node.events().set_notify_flags(NotifyFlags::parse(b"KEA").unwrap(), deadline).await.unwrap();
            let mut watch = connection.send_request(Some("writer"), "GET /v1/watch", "").await;
            let mut messages = connection.send_request(Some("writer"), "GET /v1/subscribe?pattern=__key*", "").await;
            for key in ["secret", "app:first"] {
                connection.request_text("admin", &format!("PUT /v1/kv/{key}"), "v").await;
            }
            for stream in [&mut watch, &mut messages] {
                let seen = read_until(stream, "app:first").await;
                assert!(seen.contains("app:first") && !seen.contains("secret"), "{seen}");
            }
            connection.request_text("admin", "DELETE /v1/users/writer", "").await;
            connection.request_text("admin", "PUT /v1/kv/app:later", "v").await;
            for stream in [&mut watch, &mut messages] {
                let rest = read_until(stream, "app:later").await;
                assert!(rest.contains("revoked") && !rest.contains("app:later"), "{rest}");
            }

            let mut watch = connection.send_request(Some(TOKEN), "GET /v1/watch", "").await;
            let mut messages = connection.send_request(Some(TOKEN), "GET /v1/subscribe?pattern=__key*", "").await;
            connection.app.node.token().replace(&ClusterToken::new(b"the-next-token-of-the-nodes").unwrap());
            connection.request_text("admin", "PUT /v1/kv/app:last", "v").await;
            for stream in [&mut watch, &mut messages] {
                let rest = read_until(stream, "app:last").await;
                assert!(rest.contains("revoked") && !rest.contains("app:last"), "{rest}");
            }
        });
    }

    #[test]
    fn credentials_are_a_bearer_token_or_a_basic_pair() {
        for header in ["Bearer abc", "bearer  abc "] {
            assert_eq!(parse_authorization(header.as_bytes()), Some((None, b"abc".to_vec())));
        }
        let header = format!("basic {}", STANDARD.encode("ada:a:b"));
        assert_eq!(parse_authorization(header.as_bytes()), Some((Some(b"ada".to_vec()), b"a:b".to_vec())));
        assert_eq!(parse_authorization(b"Basic YTrk"), Some((Some(b"a".to_vec()), "\u{e4}".into())));
        for header in ["Digest YTpi", "Basic YWI=", "Basic !", "abc", "Bearer", " ", ""] {
            assert_eq!(parse_authorization(header.as_bytes()), None, "{header}");
        }
    }

    #[test]
    fn cross_origin_writes_are_refused() {
        let check = |origin: Option<&'static str>, site: Option<&'static str>| {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, HeaderValue::from_static("db:7301"));
            headers.extend(origin.map(|it| (ORIGIN, HeaderValue::from_static(it))));
            headers.extend(site.map(|it| (FETCH_SITE, HeaderValue::from_static(it))));
            check_origin(&headers).map_err(|problem| problem.status)
        };
        assert_eq!(check(None, None), Ok(()));
        assert_eq!(check(Some("http://db:7301"), None), Ok(()));
        assert_eq!(check(Some("https://cache.example"), Some("same-origin")), Ok(()));
        for foreign in ["http://evil.example", "null", "https://db:7301", "http://db", "http://db:73011"] {
            for site in [None, Some("cross-site"), Some("same-site"), Some("none")] {
                assert_eq!(check(Some(foreign), site), Err(403), "{foreign} {site:?}");
            }
        }
    }
}
