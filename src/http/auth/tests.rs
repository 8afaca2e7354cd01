//! Who may ask which route, and what they see.

use http_body_util::BodyExt;
use serde_json::Value;
use steadfast_raft::node::channels::notifications::NotifyFlags;
use tokio::sync::watch;

use super::*;
use crate::access::edit::{Edit, UserEdit};
use crate::access::tests::{CALLERS, allowed, check_table, edit, set_user, with_users};
use crate::http::routes::ROUTES;
use crate::http::{Capacity, Draining};

/// One connection, on which each request may be of another user, as behind a proxy.
struct Connection {
    app: App,
    asker: Asker,
}

fn with_connection(shards: u32, test: impl AsyncFnOnce(&Connection)) {
    with_users(shards, async |node, gate| {
        let (capacity, phase) =
            (Capacity::new(None, crate::memory::Memory::new(None)), watch::Sender::default());
        let slot = capacity.enter([127, 0, 0, 1].into(), capacity.place().await);
        let draining = Draining::new(phase.subscribe(), None);
        let app = App::new(node, gate, None, draining.clone(), capacity);
        let (client, last_login) = (Arc::clone(&slot), LastLogin::default());
        test(&Connection { app, asker: Asker { client, draining, is_plain: true, last_login } })
            .await;
    });
}

impl Connection {
    async fn begin(&self, user: Option<&str>, line: &str, body: &str) -> Response {
        let (method, target) = line.split_once(' ').unwrap();
        let media =
            if target == "/v1/import" { "application/x-ndjson" } else { "application/json" };
        let mut request =
            Request::builder().method(method).uri(target).header("content-type", media);
        if let Some(user) = user {
            request = request.header(AUTHORIZATION, format!("Bearer {user}"));
        }
        Box::pin(self.app.answer(request.body(body.to_owned().into()).unwrap(), &self.asker)).await
    }

    async fn ask(&self, user: &str, line: &str, body: &str) -> String {
        let response = self.begin(Some(user), line, body).await;
        String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().into()).unwrap()
    }
}

/// Returns a query and a body by which a route does the most that it can with `app:k`.
fn example(route: &Route) -> (&'static str, &'static str) {
    match route.name {
        "put64" | "delete64" | "increment64" => ("?key64=YXBwOms", "{}"),
        "list" | "export" | "watch" => ("?prefix=app:", ""),
        "publish" | "subscribe" => ("?channel=app:k", ""),
        "transact" => ("", r#"{"else": [{"delete": {"key": "app:k"}}]}"#),
        "command" => ("", r#"["DEL", "app:k"]"#),
        "mget" => ("", r#"{"keys": ["app:k"]}"#),
        "batch" => ("", r#"{"ops": [{"delete": {"key": "app:k"}}]}"#),
        "import" => ("", "{\"key\": \"app:k\", \"value\": \"v\"}\n"),
        _ => ("", "{}"),
    }
}

#[test]
fn every_route_is_allowed_or_refused_as_declared() {
    with_connection(1, async |connection| {
        let mut table = Vec::new();
        for route in ROUTES {
            let (name, (query, body)) =
                (format!("{} {}", route.method, route.path), example(route));
            let line =
                name.replace("{key}", "app:k").replace("{id}", "9").replace(['{', '}'], "") + query;
            let mut seen = [false; 5];
            for (caller, seen) in CALLERS.into_iter().zip(&mut seen) {
                let response = connection.begin(caller, &line, body).await;
                let failed = response.headers().get(steadfast_cli::api::header::BATCH_FAILED);
                let refusal = if caller.is_some() { 403 } else { 401 };
                *seen = response.status() != refusal && failed.is_none_or(|count| count == "0");
            }
            assert_eq!(seen, allowed(route.need), "{line}");
            table.push((format!("{:?}", route.need).to_lowercase(), name, seen));
        }
        check_table("HTTP routes", table);
    });
}

#[test]
fn lists_exports_and_conditions_show_no_foreign_key() {
    with_connection(3, async |connection| {
        for key in ["a-secret", "app:1", "app:2", "b-secret", "other:1", "z-secret"] {
            connection.ask("admin", &format!("PUT /v1/kv/{key}"), "v").await;
        }
        let roles = UserEdit::Roles(["reader", "other"].map(str::to_owned).into());
        edit(&connection.app.gate, &connection.app.node, &set_user("reader", roles)).await.unwrap();
        for limit in [1, 2, 1_000] {
            let (mut keys, mut cursor) = (Vec::new(), Some(String::new()));
            while let Some(from) = cursor {
                let page =
                    connection.ask("reader", &format!("GET /v1/kv?limit={limit}{from}"), "").await;
                let page: Value = serde_json::from_str(&page).unwrap();
                keys.extend(page["items"].as_array().unwrap().iter().map(|it| it["key"].clone()));
                cursor = page["cursor"].as_str().map(|next| format!("&cursor={next}"));
            }
            assert_eq!(keys, ["app:1", "app:2", "other:1"]);
        }
        let export = connection.ask("reader", "GET /v1/export", "").await;
        assert!(
            export.contains("app:2") && export.contains("other:1") && !export.contains("secret")
        );
        for (line, body) in [
            ("POST /v1/txn", r#"{"if": [{"key": "a-secret", "exists": true}]}"#),
            ("GET /v1/kv/a-secret?wait=1s", ""),
            ("GET /v1/kv/app:1?on_miss=lease", ""),
        ] {
            assert_eq!(connection.begin(Some("reader"), line, body).await.status(), 403, "{line}");
        }
        let disabled = set_user("reader", UserEdit::Enable(false));
        edit(&connection.app.gate, &connection.app.node, &disabled).await.unwrap();
        let refused = connection.begin(Some("reader"), "GET /v1/version", "").await;
        assert_eq!(refused.status(), 401);
        assert_eq!(
            refused.headers().get_all(WWW_AUTHENTICATE).iter().count(),
            2,
            "Bearer and Basic"
        );
        let mistyped =
            connection.begin(Some("admin"), "POST /v1/users/raeder", r#"{"enabled": false}"#);
        assert_eq!(mistyped.await.status(), 404);
    });
}

#[test]
fn an_admin_deleted_before_its_body_comes_changes_nothing() {
    with_connection(1, async |Connection { app, asker }| {
        let late = app.clone();
        let body = axum::body::Body::from_stream(futures_util::stream::once(async move {
            edit(&late.gate, &late.node, &Edit::DeleteUser("admin")).await.map(|_| "{}")
        }));
        let request = Request::post("/v1/placement/pause").header(AUTHORIZATION, "Bearer admin");
        assert_eq!(Box::pin(app.answer(request.body(body).unwrap(), asker)).await.status(), 403);
    });
}

#[test]
fn streams_show_no_foreign_key_and_end_with_the_login() {
    /// Reads a stream up to a word, or to its end.
    async fn until(stream: &mut Response, word: &str) -> String {
        let mut text = String::new();
        while !text.contains(word)
            && let Some(frame) = stream.frame().await
        {
            text += str::from_utf8(frame.unwrap().data_ref().unwrap()).unwrap();
        }
        text
    }
    with_connection(1, async |connection| {
        connection.app.node.set_notify_flags(NotifyFlags::parse(b"KEA").unwrap()).await;
        let mut watch = connection.begin(Some("writer"), "GET /v1/watch", "").await;
        let mut messages =
            connection.begin(Some("writer"), "GET /v1/subscribe?pattern=__key*", "").await;
        for key in ["secret", "app:first"] {
            connection.ask("admin", &format!("PUT /v1/kv/{key}"), "v").await;
        }
        for stream in [&mut watch, &mut messages] {
            let seen = until(stream, "app:first").await;
            assert!(seen.contains("app:first") && !seen.contains("secret"), "{seen}");
        }
        connection.ask("admin", "DELETE /v1/users/writer", "").await;
        connection.ask("admin", "PUT /v1/kv/app:later", "v").await;
        for stream in [&mut watch, &mut messages] {
            let rest = until(stream, "app:later").await;
            assert!(rest.contains("revoked") && !rest.contains("app:later"), "{rest}");
        }
    });
}

#[test]
fn credentials_are_a_bearer_token_or_a_basic_pair() {
    for header in ["Bearer abc", "bearer  abc "] {
        assert_eq!(credentials(header.as_bytes()), Some((None, b"abc".to_vec())));
    }
    let header = format!("basic {}", STANDARD.encode("ada:a:b"));
    assert_eq!(credentials(header.as_bytes()), Some((Some(b"ada".to_vec()), b"a:b".to_vec())));
    assert_eq!(credentials(b"Basic YTrk"), Some((Some(b"a".to_vec()), "\u{e4}".into())));
    for header in ["Digest YTpi", "Basic YWI=", "Basic !", "abc", "Bearer", " ", ""] {
        assert_eq!(credentials(header.as_bytes()), None, "{header}");
    }
}

#[test]
fn only_pages_of_this_address_may_change_something() {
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
    for foreign in
        ["http://evil.example", "null", "https://db:7301", "http://db", "http://db:73011"]
    {
        for site in [None, Some("cross-site"), Some("same-site"), Some("none")] {
            assert_eq!(check(Some(foreign), site), Err(403), "{foreign} {site:?}");
        }
    }
}
