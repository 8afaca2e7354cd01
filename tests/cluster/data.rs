//! Operations on keys beyond a single get, put or delete.

use serde_json::{Value, json};

use crate::eventually;
use crate::harness::{ProcessCluster, SMALL, STEADY};
use crate::http::TestHttpResponse;

const JSON: (&str, &str) = ("Content-Type", "application/json");

fn post_json(cluster: &ProcessCluster, node: usize, target: &str, body: &Value) -> TestHttpResponse {
    let body = body.to_string();
    cluster.client(node).send("POST", target, &[JSON], body.as_bytes()).expect("an answer")
}

#[test]
#[ignore = "slow"]
fn increments_work_at_any_node_and_respect_bounds() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let mut threads = Vec::new();
    for node in 0..3 {
        let mut client = cluster.client(node);
        threads.push(std::thread::spawn(move || {
            let sums = (0..50).map(|_| {
                let response = client.send("POST", "/v1/incr/hits", &[], b"").expect("an answer");
                assert_eq!(response.status, 200, "{}", response.text());
                let json = response.json();
                assert_eq!(response.header("etag"), Some(&*format!("{}", json["revision"])));
                json["value"].as_str().expect("a string").parse::<u32>().expect("a number")
            });
            sums.collect::<Vec<_>>()
        }));
    }
    let mut sums: Vec<u32> = threads.into_iter().flat_map(|thread| thread.join().expect("no panic")).collect();
    sums.sort_unstable();
    assert_eq!(sums, (1..=150).collect::<Vec<_>>(), "each sum is given once");
    assert_eq!(cluster.get(2, "hits").as_deref(), Some(&b"150"[..]));

    let stock = |node, body| post_json(&cluster, node, "/v1/incr/stock?timeout=5s", &body);
    let response = stock(0, json!({"by": -1, "initial": 2, "min": 0, "ttl": "10m"})).json();
    assert_eq!((&response["value"], &response["created"]), (&json!("1"), &json!(true)));
    let left = response["expires_in_ms"].as_u64().expect("it expires");
    assert!(left <= 600_000, "{left}");
    let response = stock(1, json!({"by": -1, "min": 0})).json();
    assert_eq!((&response["value"], &response["created"]), (&json!("0"), &json!(false)));
    assert!(response["expires_in_ms"].is_u64(), "it keeps its time to live: {response}");
    let response = stock(2, json!({"by": -1, "min": 0}));
    assert_eq!((response.status, &*response.problem_code()), (409, "past-bound"), "{}", response.text());
    let ends_in_ms = response.json()["expires_in_ms"].as_u64().expect("it expires");
    let retry_after = response.header("retry-after").expect("then it begins anew");
    assert_eq!(retry_after, ends_in_ms.div_ceil(1_000).to_string());
    assert_eq!(cluster.get(0, "stock").as_deref(), Some(&b"0"[..]));

    cluster.put(0, "name", b"alice");
    let response = post_json(&cluster, 1, "/v1/incr/name", &json!({}));
    assert_eq!((response.status, &*response.problem_code()), (409, "not-a-number"));
    assert_eq!(response.json()["outcome"], "not_applied");
    assert_eq!(cluster.get(0, "name").as_deref(), Some(&b"alice"[..]));
    cluster.assert_replicas_equal();
}

#[test]
fn transactions_are_atomic() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 3);
    let txn = |node, body: Value| post_json(&cluster, node, "/v1/txn", &body);
    let both = json!([
        {"put": {"key": "{a}x", "value": "1"}}, {"put": {"key": "{a}y", "value": "2", "ttl": "1h"}}
    ]);
    let response = txn(0, json!({"if": [{"key": "{a}x", "exists": false}], "then": both}));
    assert_eq!(response.status, 200, "{}", response.text());
    let revision = response.json()["revision"].as_str().expect("it changed something").to_owned();
    assert_eq!(response.header("steadfast-revision"), Some(&*revision));
    for key in ["%7Ba%7Dx", "%7Ba%7Dy"] {
        let response = cluster.client(1).send("GET", &format!("/v1/kv/{key}"), &[], b"");
        let response = response.expect("an answer");
        assert_eq!(response.header("steadfast-revision"), Some(&*revision), "they share one");
    }

    let move_all = json!({
        "if": [{"key": "{a}x", "revision": revision}, {"key": "{a}y", "value": "2"}],
        "then": [
            {"incr": {"key": "{a}x", "by": 2}}, {"incr": {"key": "{a}y", "by": -2, "min": 0}},
            {"get": {"key": "{a}y"}}
        ],
        "else": [{"get": {"key": "{a}x"}}],
    });
    let moved = txn(1, move_all.clone()).json();
    assert_eq!(moved["succeeded"], true);
    assert_eq!(moved["results"][0]["incr"]["value"], "3");
    assert_eq!(moved["results"][2]["get"]["value"], "0");
    let again = txn(2, move_all).json();
    assert_eq!((&again["succeeded"], again.get("revision")), (&json!(false), None));
    assert_eq!(again["results"][0]["get"]["value"], "3");

    // The first step is undone, because the second fails.
    let steps = json!([
        {"delete": {"key": "{a}x"}}, {"incr": {"key": "{a}y", "by": -1, "min": 0}}
    ]);
    let response = txn(0, json!({ "then": steps }));
    assert_eq!((response.status, &*response.problem_code()), (409, "past-bound"), "{}", response.text());
    assert!(response.text().contains("then[1]"), "{}", response.text());
    assert_eq!(cluster.get(2, "%7Ba%7Dx").as_deref(), Some(&b"3"[..]));

    assert_transactions_cross_shards(&cluster);
    let untyped = cluster.client(0).send("POST", "/v1/txn", &[], b"{}").expect("an answer");
    assert_eq!((untyped.status, &*untyped.problem_code()), (415, "not-json"));

    let large = "v".repeat(900 << 10);
    for key in ["{a}l1", "{a}l2", "{a}l3"] {
        let put = json!([{"put": {"key": key, "value": large}}]);
        assert_eq!(txn(0, json!({ "then": put })).status, 200);
    }
    let gets = json!([
        {"delete": {"key": "{a}x"}}, {"get": {"key": "{a}l1"}}, {"get": {"key": "{a}l2"}},
        {"get": {"key": "{a}l3"}}
    ]);
    let response = txn(2, json!({ "then": gets }));
    assert_eq!((response.status, &*response.problem_code()), (422, "answer-too-large"), "{}", response.text());
    assert_eq!(cluster.get(0, "%7Ba%7Dx").as_deref(), Some(&b"3"[..]), "it was not deleted");
    cluster.assert_replicas_equal();
}

#[test]
#[ignore = "slow"]
fn batch_and_mget_span_shards() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 4);
    let puts: Vec<_> = (0..1_000).map(|i| json!({"put": {"key": format!("k{i}"), "value": format!("{i}")}})).collect();
    let response = post_json(&cluster, 0, "/v1/batch?timeout=30s", &json!({ "ops": puts }));
    assert_eq!((response.status, response.header("steadfast-batch-failed")), (200, Some("0")));
    let results = response.json()["results"].as_array().expect("a list").clone();
    assert_eq!(results.len(), 1_000);
    assert!(results.iter().all(|it| it["status"] == 201 && it["outcome"] == "applied"));
    let keys: Vec<_> = (0..1_000).map(|i| format!("k{i}")).collect();
    let response = post_json(&cluster, 1, "/v1/mget?timeout=30s", &json!({ "keys": keys }));
    let results = response.json()["results"].as_array().expect("a list").clone();
    for (i, item) in results.iter().enumerate() {
        assert_eq!(item["result"]["get"]["value"], i.to_string(), "they come in order: {item}");
    }

    // Operations on one key, and on one slot, take effect in order; a failure does not stop the rest.
    let ops = json!({"ops": [
        {"put": {"key": "{s}n", "value": "1"}},
        {"incr": {"key": "{s}n", "by": 4}},
        {"put": {"key": "{s}n", "value": "x", "if": {"exists": false}}},
        {"get": {"key": "{s}n"}},
        {"put": {"key64": "_w", "value64": "_w"}},
        {"delete": {"key": "{s}n"}},
        {"get": {"key": "{s}n"}},
        {"incr": {"key": "k1", "max": 0}},
        {"get": {"key64": "_w"}},
    ]});
    let response = post_json(&cluster, 2, "/v1/batch", &ops);
    assert_eq!(response.header("steadfast-batch-failed"), Some("2"), "{}", response.text());
    let items = response.json()["results"].clone();
    let statuses: Vec<_> = items.as_array().expect("a list").iter().map(|item| item["status"].clone()).collect();
    assert_eq!(json!(statuses), json!([201, 200, 412, 200, 201, 204, 404, 409, 200]), "{items}");
    assert_eq!(items[1]["result"]["incr"]["value"], "5");
    assert_eq!(items[2]["problem"]["current"], items[1]["result"]["incr"]["revision"]);
    assert_eq!((&items[2]["outcome"], &items[7]["outcome"]), (&json!("not_applied"), &json!("not_applied")));
    assert_eq!(items[3]["result"]["get"]["value"], "5");
    assert_eq!(items[7]["problem"]["code"], "past-bound");
    assert_eq!(items[8]["result"]["get"]["value64"], "_w");
    cluster.assert_replicas_equal();
}

#[test]
#[ignore = "slow"]
fn mget_without_majority_serves_stale_reads_only() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    cluster.put(0, "k", b"v");
    let status = |cluster: &ProcessCluster, query: &str| {
        let response = post_json(cluster, 0, &format!("/v1/mget?{query}"), &json!({"keys": ["k"]}));
        assert_eq!(response.status, 200, "{}", response.text());
        response.json()["results"][0]["status"].clone()
    };
    let stale = |cluster: &ProcessCluster| (status(cluster, "consistency=stale") == 200).then_some(());
    eventually("the replica here has the key", || stale(&cluster));
    [1, 2].into_iter().for_each(|node| cluster.nodes[node].kill());
    eventually("it needs nobody", || stale(&cluster));
    assert_eq!(status(&cluster, "timeout=500ms"), 503);
    assert_eq!(status(&cluster, "consistency=stale&max_staleness=1ms&timeout=500ms"), 503);
}

#[test]
#[ignore = "slow"]
fn batch_checks_conditions_and_reports_each_operation() {
    let cluster = ProcessCluster::bootstrap(SMALL);
    cluster.put(0, "k", b"1");
    let refused = json!({"ops": [
        {"delete": {"key": "k", "if": {"revision": "999"}}},
        {"incr": {"key": "k", "if": {"exists": false}}},
        {"put": {"key": "k", "value": "2", "if": {"revision": "999"}}},
    ]});
    let response = post_json(&cluster, 1, "/v1/batch", &refused).json();
    let statuses: Vec<_> = (0..3).map(|at| response["results"][at]["status"].clone()).collect();
    assert_eq!(json!(statuses), json!([412, 412, 412]), "{response}");
    assert_eq!(cluster.get(2, "k").as_deref(), Some(&b"1"[..]));

    // A leader that still considers itself the leader, while its followers receive nothing.
    let leader = cluster.wait_for_leader();
    cluster.followers().into_iter().for_each(|node| cluster.nodes[node].freeze());
    let both = json!({"ops": [{"put": {"key": "k", "value": "2"}}, {"get": {"key": "other"}}]});
    let response = post_json(&cluster, leader, "/v1/batch?timeout=300ms", &both);
    let failed = response.header("steadfast-batch-failed").map(str::to_owned);
    let items = response.json()["results"].clone();
    cluster.nodes.iter().for_each(crate::process::NodeProcess::thaw);
    let said = |at: usize| (items[at]["status"].clone(), items[at]["outcome"].clone());
    assert_eq!(said(0), (json!(504), json!("unknown")), "{items}");
    assert_eq!(said(1), (json!(503), json!("not_applied")), "{items}");
    assert_eq!(failed.as_deref(), Some("2"));
}

#[test]
#[ignore = "slow"]
fn mget_at_its_size_limit_omits_all_later_values_of_the_slot() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    // Fifteen fit, and leave some room.
    let value = vec![b'v'; (1 << 20) - 100];
    let mut keys: Vec<_> = (0..16).map(|i| format!("{{s}}{i}")).collect();
    keys.iter().for_each(|key| cluster.put(0, &key.replace('{', "%7B").replace('}', "%7D"), &value));
    cluster.put(0, "%7Bs%7Dsmall", b"v");
    keys.push("{s}small".to_owned());
    let response = post_json(&cluster, 1, "/v1/mget?timeout=30s", &json!({ "keys": keys })).json();
    let last = &response["results"][16];
    assert_eq!((&last["status"], &last["problem"]["code"]), (&json!(503), &json!("response-full")));
}

#[test]
#[ignore = "slow"]
fn mget_at_its_size_limit_marks_omitted_items_as_retryable() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let value = vec![b'v'; 1 << 20];
    let keys: Vec<_> = (0..20).map(|i| format!("k{i}")).collect();
    keys.iter().for_each(|key| cluster.put(0, key, &value));
    let mut left = keys;
    for _ in 0..2 {
        let response = post_json(&cluster, 1, "/v1/mget?timeout=30s", &json!({ "keys": left }));
        assert!(response.body.len() <= 16 << 20, "{} bytes", response.body.len());
        let results = response.json()["results"].as_array().expect("a list").clone();
        let missing: Vec<_> = results.iter().filter(|it| it["status"] == 503).collect();
        assert!(missing.iter().all(|it| it["problem"]["code"] == "response-full"));
        assert!(missing.iter().all(|it| it["problem"]["retry"] == "safe"));
        let full = left.iter().zip(&results).filter(|(_, it)| it["status"] == 503);
        left = full.map(|(key, _)| key.clone()).collect();
    }
    assert!(left.is_empty(), "twice is enough: {left:?}");
}

/// Lists keys, a page after another, and calls `between` after each.
fn list_all_pages(
    cluster: &mut ProcessCluster,
    node: usize,
    query: &str,
    mut between: impl FnMut(&mut ProcessCluster),
) -> Vec<Value> {
    let (mut items, mut cursor) = (Vec::new(), String::new());
    loop {
        let target = format!("/v1/kv?{query}&timeout=10s{cursor}");
        let page = eventually("a page is answered", || {
            let response = cluster.client(node).send("GET", &target, &[], b"").ok()?;
            assert!(matches!(response.status, 200 | 503), "{}", response.text());
            (response.status == 200).then(|| response.json())
        });
        items.extend(page["items"].as_array().expect("a list").clone());
        between(cluster);
        match page["cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return items,
        }
    }
}

/// Stores `count` keys, and returns them in order.
fn fill_keys(cluster: &ProcessCluster, count: usize) -> Vec<String> {
    let keys: Vec<_> = (0..count).map(|i| format!("list/{i:06}")).collect();
    for chunk in keys.chunks(1_000) {
        let ops: Vec<_> = chunk.iter().map(|key| json!({"put": {"key": key, "value": "v"}})).collect();
        let response = post_json(cluster, 0, "/v1/batch?timeout=30s", &json!({ "ops": ops }));
        assert_eq!(response.header("steadfast-batch-failed"), Some("0"), "{}", response.text());
    }
    keys
}

#[test]
#[ignore = "slow"]
fn key_listing_has_every_key_once_in_order_while_a_leader_dies() {
    let count = match std::env::var("STEADFAST_TEST_KEYS") {
        Ok(text) => text.parse().expect("STEADFAST_TEST_KEYS is a number"),
        Err(_) => 3_000,
    };
    let mut cluster = ProcessCluster::bootstrap_shards(SMALL, 6);
    let keys = fill_keys(&cluster, count);
    cluster.put(0, "other", b"v");
    let victim = cluster.wait_for_leader();
    let asked = (victim + 1) % 3;
    // Pages go on while the leader is gone and others take over.
    let items = list_all_pages(&mut cluster, asked, "prefix=list/&limit=250", |cluster| {
        if cluster.nodes[victim].is_running() {
            cluster.nodes[victim].kill();
        }
    });
    let listed: Vec<_> = items.iter().map(|it| it["key"].as_str().expect("text")).collect();
    assert_eq!(listed, keys);
}

#[test]
#[ignore = "slow"]
fn key_listing_shows_values_and_ttls_and_omits_removed_keys() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 3);
    let ops = json!({"ops": [
        {"put": {"key": "b", "value": "2", "ttl": "1h"}},
        {"put": {"key": "a", "value": "1"}},
        {"put": {"key64": "_w", "value64": "_w"}},
        {"put": {"key": "gone", "value": "x"}},
        {"delete": {"key": "gone"}},
        {"put": {"key": "short", "value": "x", "ttl": "1ms"}},
    ]});
    assert_eq!(post_json(&cluster, 0, "/v1/batch", &ops).header("steadfast-batch-failed"), Some("0"));
    eventually("it is gone", || cluster.get(1, "short").is_none().then_some(()));
    let items = list_all_pages(&mut cluster, 2, "values=true&limit=2", |_| ());
    let shown: Vec<_> = items.iter().map(|it| (it["key"].clone(), it["value"].clone())).collect();
    let expected = [(json!("a"), json!("1")), (json!("b"), json!("2")), (Value::Null, Value::Null)];
    assert_eq!(shown, expected, "{items:?}");
    assert_eq!((&items[2]["key64"], &items[2]["value64"]), (&json!("_w"), &json!("_w")));
    assert!(items[1]["expires_in_ms"].as_u64().is_some_and(|ms| ms <= 3_600_000));
    // Well formed, and of a cluster of another id.
    let foreign = "AQAAAAAAAAAAAAAAAAAAAAFh";
    let response = cluster.client(0).send("GET", &format!("/v1/kv?cursor={foreign}"), &[], b"");
    let response = response.expect("an answer");
    assert_eq!((response.status, &*response.problem_code()), (400, "bad-cursor"), "{}", response.text());
}

#[test]
#[ignore = "slow"]
fn every_node_reads_the_latest_write_in_its_own_replica() {
    let cluster = ProcessCluster::bootstrap(SMALL);
    let read = |node: usize, timeout: &str| {
        let target = format!("/v1/kv/k?timeout={timeout}");
        let headers = [("Steadfast-Route", "local")];
        let read = cluster.client(node).send("GET", &target, &headers, b"").expect("an answer");
        let itself = (node + 1).to_string();
        assert!(read.status != 200 || read.header("steadfast-node") == Some(itself.as_str()));
        read
    };
    for value in 0..100 {
        cluster.put(value % 3, "k", value.to_string().as_bytes());
        for node in 0..3 {
            assert_eq!(read(node, "5s").text(), value.to_string(), "at {node}");
        }
    }
    // A frozen leader: no other node knows whether there is something newer.
    let (leader, [one, other]) = (cluster.wait_for_leader(), cluster.followers());
    cluster.nodes[leader].freeze();
    assert_eq!(read(one, "100ms").status, 503);
    eventually("another leads", || {
        let written = cluster.client(one).send("PUT", "/v1/kv/k?timeout=3s", &[], b"new").ok()?;
        (written.status == 200).then_some(())
    });
    assert_eq!([one, other].map(|node| read(node, "5s").text()), ["new", "new"]);
    cluster.nodes[leader].thaw();
    assert_eq!(read(leader, "10s").text(), "new");
}

#[test]
#[ignore = "slow"]
fn requests_follow_common_http_conventions() {
    let cluster = ProcessCluster::bootstrap(&format!("{STEADY}memory_max = \"8MiB\"\n"));
    let send = |method: &str, target: &str, headers: &[(&str, &str)], body: &[u8]| {
        cluster.client(1).send(method, target, headers, body).expect("an answer")
    };
    // In a query a plus is a space, in a path it is itself.
    cluster.put(0, "two%20words", b"1");
    cluster.put(0, "two+words", b"2");
    for (prefix, key) in [("two+w", "two words"), ("two%20w", "two words"), ("two%2Bw", "two+words")] {
        let listed = send("GET", &format!("/v1/kv?prefix={prefix}"), &[], b"").json();
        assert_eq!((&listed["items"][0]["key"], &listed["items"][1]), (&json!(key), &Value::Null));
    }

    let tag = send("GET", "/v1/kv/two+words", &[], b"").header("etag").expect("it has one").to_owned();
    for (known, status) in [
        (tag.clone(), 304),
        (format!("W/{tag}"), 304),
        (format!("\"other\", {tag}"), 304),
        ("W/\"x\", \"y\"".to_owned(), 200),
    ] {
        for method in ["GET", "HEAD"] {
            let response = send(method, "/v1/kv/two+words", &[("If-None-Match", &known)], b"");
            assert_eq!(response.status, status, "{method} {known}");
        }
    }
    for (header, value, status) in [("Content-Range", "bytes 0-0/9", 400), ("Content-Encoding", "gzip", 415)] {
        assert_eq!(send("PUT", "/v1/kv/two+words", &[(header, value)], b"x").status, status);
    }
    assert_eq!(cluster.get(2, "two+words").as_deref(), Some(&b"2"[..]));

    for method in ["GET", "HEAD", "OPTIONS"] {
        for target in ["/readyz?from=balancer", "/livez"] {
            assert_eq!(send(method, target, &[], b"").status, 200, "{method} {target}");
        }
    }

    check_command_route(&cluster);
    check_writes_on_full_node(&cluster);
}

/// Calls operations over HTTP.
fn check_command_route(cluster: &ProcessCluster) {
    for (words, result) in [
        (json!(["EXPIRE", "two words", "60"]), json!(1)),
        (json!(["expire", "absent", 60]), json!(0)),
        (json!(["GET", {"base64url": "dHdvIHdvcmRz"}]), json!("1")),
        (json!(["GET", "absent"]), Value::Null),
    ] {
        let response = post_json(cluster, 0, "/v1/command", &words);
        assert_eq!((response.status, response.json()), (200, json!({"result": result})), "{words}");
        assert_eq!(response.header("steadfast-shard"), Some("1"));
    }
    for (words, status, code) in
        [(json!(["NOTHING", "k"]), 400, "bad-command"), (json!([]), 400, "bad-command"), (json!({}), 400, "bad-json")]
    {
        let response = post_json(cluster, 0, "/v1/command", &words);
        assert_eq!((response.status, &*response.problem_code()), (status, code), "{words}: {}", response.text());
    }
}

/// At its memory limit a node accepts writes that do not grow it.
fn check_writes_on_full_node(cluster: &ProcessCluster) {
    let send =
        |method: &str, target: &str, body: &[u8]| cluster.client(1).send(method, target, &[], body).expect("an answer");
    cluster.put(0, "%7Ba%7Dn", b"10");
    cluster.put(0, "%7Ba%7Dbig", &[b'x'; 100_000]);
    let (mut size, mut filled) = (1 << 20, 0);
    while 0 < size {
        let response = send("PUT", &format!("/v1/kv/fill{filled}"), &vec![b'x'; size]);
        match response.status {
            201 => filled += 1,
            507 => size /= 2,
            status => panic!("{status}: {}", response.text()),
        }
    }
    assert_eq!(send("PUT", "/v1/kv/some-more", b"").problem_code(), "memory-full");
    assert_eq!(send("POST", "/v1/incr/%7Ba%7Dn", b"").status, 200, "it is as long as before");
    let shrinks = json!({"then": [{"put": {"key": "{a}big", "value": "small"}}]});
    assert_eq!(post_json(cluster, 2, "/v1/txn", &shrinks).status, 200);
    assert_eq!(send("PUT", "/v1/kv/some-more", b"").status, 201, "there is room again");
}

fn assert_transactions_cross_shards(cluster: &ProcessCluster) {
    let transfer = json!({
        "if": [{"key": "{a}x", "value": "3"}],
        "then": [{"incr": {"key": "bar", "by": 1}}, {"incr": {"key": "foo", "by": -1, "initial": 1, "min": 0}}],
    });
    let send = |node, headers: &[_]| {
        cluster.client(node).send("POST", "/v1/txn", headers, transfer.to_string().as_bytes()).expect("an answer")
    };
    let moved = send(1, &[JSON]);
    assert_eq!(moved.header("steadfast-map-epoch"), Some("1"));
    let moved = moved.json();
    assert_eq!((&moved["succeeded"], moved.get("revision")), (&json!(true), None), "{moved}");
    let stored = cluster.client(2).send("GET", "/v1/kv/foo", &[], b"").expect("an answer");
    assert_eq!(moved["results"][1]["incr"]["revision"].as_str(), stored.header("steadfast-revision"), "{moved}");
    assert_eq!(send(2, &[JSON]).problem_code(), "past-bound");
    assert_eq!(cluster.get(0, "bar").as_deref(), Some(&b"1"[..]), "the first step is undone");

    let routed = send(0, &[JSON, ("Steadfast-Route", "redirect")]);
    assert_eq!((routed.status, &*routed.problem_code()), (422, "cross-slot"), "{}", routed.text());
    assert!(routed.text().contains("slot 5061: bar; slot 12182: foo"), "{}", routed.text());
}
