//! Databases and unusual keys, across the routes.

use serde_json::{Value, json};

use super::fixture::{HttpTestConnection, run_test_on_in_memory_http};

async fn send(connection: &HttpTestConnection, line: &str, body: Value) -> Value {
    serde_json::from_str(&connection.request_text("admin", line, &body.to_string()).await).unwrap()
}

/// Returns the lines of an export that have this field.
async fn exported(connection: &HttpTestConnection, query: &str, field: &str) -> Vec<Value> {
    let text = connection.request_text("admin", &format!("GET /v1/export{query}"), "").await;
    let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(lines.last().unwrap()["end"].is_object());
    lines.into_iter().filter(|line| line.get(field).is_some()).collect()
}

#[test]
fn every_route_about_keys_takes_a_database() {
    run_test_on_in_memory_http(2, async |connection| {
        let put = |key| json!({ "put": { "key": key, "value": "1" } });
        connection.request_text("admin", "PUT /v1/kv/a?db=3", "1").await;
        send(connection, "POST /v1/incr/b?db=3", json!({})).await;
        send(connection, "POST /v1/txn?db=3", json!({ "then": [put("c")] })).await;
        send(connection, "POST /v1/batch?db=3", json!({ "ops": [put("d"), put("x")] })).await;
        send(connection, "POST /v1/command?db=3", json!(["MSET", "e", 1])).await;
        connection.request_text("admin", "PUT /v1/kv/x", "zero").await;
        assert_eq!(send(connection, "POST /v1/delete-prefix?db=3", json!({ "prefix": "x" })).await["deleted"], 1);
        for (query, keys) in [("?db=3", vec!["a", "b", "c", "d", "e"]), ("", vec!["x"])] {
            let page = send(connection, &format!("GET /v1/kv{query}"), Value::Null).await;
            assert_eq!(page["items"].as_array().unwrap().iter().map(|it| &it["key"]).collect::<Vec<_>>(), keys);
        }
        assert_eq!(connection.request_text("admin", "GET /v1/kv/a?db=3", "").await, "1");
        let found = send(connection, "POST /v1/mget?db=3", json!({ "keys": ["a"] })).await;
        assert!(found.to_string().contains(r#""value":"1""#), "{found}");
        assert_eq!(send(connection, "GET /v1/kv/a?db=16", Value::Null).await["code"], "bad-parameter");
    });
}

#[test]
fn items_of_one_slot_share_requests_and_keep_their_order_and_their_own_results() {
    run_test_on_in_memory_http(1, async |connection| {
        let keys = Vec::from_iter((0..1_000).map(|it| format!("{{cart}}:{it}")));
        let put = |key: &str, value: &str| json!({ "put": { "key": key, "value": value } });
        let field = |answer: &Value, name: &str| {
            Vec::from_iter(answer["results"].as_array().unwrap().iter().map(|it| it[name].clone()))
        };
        let stored =
            send(connection, "POST /v1/batch", json!({ "ops": Vec::from_iter(keys.iter().map(|it| put(it, "x"))) }))
                .await;
        assert_eq!(field(&stored, "status"), vec![json!(201); 1_000]);
        assert!(field(&stored, "applied").windows(2).all(|it| it[0] == it[1]), "they were one write");
        let found = send(connection, "POST /v1/mget", json!({ "keys": keys })).await;
        assert_eq!(field(&found, "status"), vec![json!(200); 1_000]);

        let (get, incr) = (|key: &str| json!({ "get": { "key": key } }), |key: &str| json!({ "incr": { "key": key } }));
        let ops = [
            put("{cart}a", "1"),
            incr("{cart}:0"),
            put("{cart}b", "2"),
            incr("{cart}a"),
            get("{cart}a"),
            get("{cart}c"),
        ];
        let mixed = send(connection, "POST /v1/batch", json!({ "ops": ops })).await;
        assert_eq!(field(&mixed, "status"), [201, 409, 201, 200, 200, 404], "{mixed}");
        assert_eq!(mixed["results"][4]["result"]["get"]["value"], "2");
    });
}

#[test]
fn an_export_leaves_out_ephemeral_keys_which_a_listing_shows() {
    run_test_on_in_memory_http(2, async |connection| {
        let session = connection.request_text("admin", "POST /v1/sessions?ttl=1h", "").await;
        let session: Value = serde_json::from_str(&session).unwrap();
        connection.request_text("admin", &format!("PUT /v1/kv/alive?session={}", session["id"]), "1").await;
        connection.request_text("admin", "PUT /v1/kv/kept", "2").await;
        assert_eq!(exported(connection, "", "key").await, [json!({ "key": "kept", "value": "2" })]);
        assert_eq!(send(connection, "GET /v1/kv?values=true", Value::Null).await["items"][0]["key"], "alive");
    });
}

#[test]
fn exports_and_imports_carry_databases_long_keys_and_the_empty_key() {
    run_test_on_in_memory_http(2, async |connection| {
        let long = |end: &str| "k".repeat(65_535) + end;
        let lines = [
            json!({ "key": "", "type": "list", "items": ["a"] }),
            json!({ "key": long("1"), "value": "b" }),
            json!({ "key": "", "db": 2, "value": "c" }),
            json!({ "key": long("1"), "db": 15, "type": "set", "items": ["d"] }),
            json!({ "key": long("2"), "db": 15, "value": "e" }),
            json!({ "key": long("3"), "db": 15, "value": "f" }),
        ];
        let body: String = lines.iter().map(|line| line.to_string() + "\n").collect();
        let answer = connection.request_text("admin", "POST /v1/import", &body).await;
        assert!(answer.contains(r#""stored":6"#), "{answer}");
        assert!(exported(connection, "", "key").await == lines);
        assert!(exported(connection, "?db=2", "key").await == lines[2..3]);

        let (mut cursor, mut cursors) = (String::new(), Vec::new());
        for line in &lines[3..] {
            let page = send(connection, &format!("GET /v1/kv?db=15&limit=1{cursor}"), Value::Null).await;
            assert!(page["items"][0]["key"] == line["key"]);
            cursors.extend(page["cursor"].as_str().map(str::to_owned));
            cursor = format!("&cursor={}", cursors.last().unwrap());
        }
        let resumed = format!("?cursor=5.{}", cursors[1]);
        assert!(exported(connection, &resumed, "key").await == lines[5..]);
        // Without the key of its cursor, it repeats keys and skips none.
        send(connection, "POST /v1/command?db=15", json!(["DEL", long("2")])).await;
        assert!(exported(connection, &resumed, "key").await == [lines[3].clone(), lines[5].clone()]);
    });
}

#[test]
fn a_session_gets_the_ttl_that_was_sent_or_is_refused() {
    run_test_on_in_memory_http(1, async |connection| {
        for (query, body, ttl_ms) in [
            ("", r#"{"ttl": "1m"}"#, Some(60_000)),
            ("", r#"{"ttl_ms": 20000}"#, Some(20_000)),
            ("?ttl=5s", "{}", Some(5_000)),
            ("", "null", Some(10_000)),
            ("", r#"{"Name": "job", "TTL": "30s"}"#, None),
            ("", "name=job&ttl=1m\n", None),
            ("", r#"{"ttl": 60}"#, None),
            ("?ttl=5s", r#"{"ttl": "1m"}"#, None),
        ] {
            let answer = connection.request_text("admin", &format!("POST /v1/sessions{query}"), body).await;
            let answer: Value = serde_json::from_str(&answer).unwrap();
            assert_eq!((answer["ttl_ms"].as_u64(), answer["status"] == 400), (ttl_ms, ttl_ms.is_none()), "{body}");
        }
    });
}

#[test]
fn a_release_does_not_overlook_the_fence_in_its_body() {
    run_test_on_in_memory_http(1, async |connection| {
        let session = send(connection, "POST /v1/sessions?ttl=1h", Value::Null).await;
        let lock = format!("/v1/locks/job?session={}", session["id"]);
        let fence = send(connection, &format!("POST {lock}"), Value::Null).await["fence"].as_u64().unwrap();
        for (body, status) in [(json!({ "fence": fence - 1 }), 400), (json!({}), 204)] {
            let response = connection.send_request(Some("admin"), &format!("DELETE {lock}"), &body.to_string()).await;
            assert_eq!(response.status().as_u16(), status, "{body}");
        }
    });
}
