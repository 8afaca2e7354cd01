//! Bad input in JSON, at every node of a real cluster; and what every route of the interface refuses,
//! read from its own description so that a new route is held to it as well.

use serde_json::{Value, json};

use crate::harness::{ProcessCluster, STEADY, acquire_shared_permit};
use crate::input::assert_problem;
use crate::process::NodeProcess;

const JSON: (&str, &str) = ("Content-Type", "application/json");
const TOKEN: &str = "not-easily-guessed-0123";

/// Well formed, and of a cluster of another id.
const FOREIGN_CURSOR: &str = "/v1/kv?cursor=AQAAAAAAAAAAAAAAAAAAAAFh";

/// Target, body, and the expected error.
type BadJsonCase = (&'static str, String, u16, &'static str);

fn put_ops(count: usize) -> Value {
    (0..count).map(|n| json!({"put": {"key": format!("{{a}}{n}"), "value": "v"}})).collect()
}

fn get_ops(count: usize) -> Value {
    (0..count).map(|n| json!({"get": {"key": format!("{{a}}{n}")}})).collect()
}

fn bad_json_case(target: &'static str, body: &Value, status: u16, code: &'static str) -> BadJsonCase {
    (target, body.to_string(), status, code)
}

/// Numbers of items, shapes, types and sizes.
fn malformed_cases() -> Vec<BadJsonCase> {
    let names = |count: usize| (0..count).map(|n| format!("k{n}")).collect::<Vec<_>>();
    let long = "k".repeat(1_025);
    let mut bad = vec![
        bad_json_case("/v1/mget", &json!({"keys": names(1_001)}), 422, "too-many-items"),
        bad_json_case("/v1/mget", &json!({"keys": []}), 422, "too-many-items"),
        bad_json_case("/v1/batch", &json!({"ops": put_ops(1_001)}), 422, "too-many-items"),
        bad_json_case("/v1/batch", &json!({"ops": []}), 422, "too-many-items"),
        bad_json_case("/v1/txn", &json!({"then": put_ops(501), "else": get_ops(500)}), 422, "too-many-items"),
        bad_json_case("/v1/txn", &json!({}), 422, "too-many-items"),
        bad_json_case("/v1/mget", &json!({"keys": [long]}), 400, "bad-key"),
        bad_json_case("/v1/mget", &json!({"keys64": ["?"]}), 400, "bad-key"),
        bad_json_case("/v1/mget", &json!({"keys": ["a"], "keys64": ["YQ"]}), 400, "bad-json"),
        bad_json_case("/v1/batch", &json!({"ops": [{"put": {"key": "k"}}]}), 400, "bad-value"),
        bad_json_case("/v1/batch", &json!({"ops": [{"incr": {"key": "k", "by": "x"}}]}), 400, "bad-json"),
        bad_json_case("/v1/txn", &json!({"if": [{"key": "k"}]}), 400, "bad-condition"),
    ];
    for target in ["/v1/mget", "/v1/batch", "/v1/txn", "/v1/incr/k", "/v1/cluster/init"] {
        for body in ["", "{", "[]", "7", "null", "\"x\"", "{\"no\": 1}", "{\"keys\": {}, \"ops\": 7}"] {
            // An empty body increments by one.
            if (target, body) != ("/v1/incr/k", "") {
                bad.push((target, body.to_owned(), 400, "bad-json"));
            }
        }
        let padded = format!("{{}}{}", " ".repeat(9 << 20));
        bad.push((target, padded, 413, "too-large"));
    }
    bad
}

/// Requests that the stored values make invalid.
fn state_dependent_cases() -> Vec<BadJsonCase> {
    let across = json!({"then": [{"put": {"key": "foo", "value": "v"}}, {"incr": {"key": "name"}}]});
    vec![
        bad_json_case("/v1/txn", &across, 409, "not-a-number"),
        bad_json_case("/v1/incr/name", &json!({}), 409, "not-a-number"),
        bad_json_case("/v1/incr/top", &json!({"by": 1}), 409, "overflow"),
        bad_json_case("/v1/incr/bottom", &json!({"by": "-1"}), 409, "overflow"),
        bad_json_case("/v1/incr/top", &json!({"by": "9223372036854775807"}), 409, "overflow"),
        bad_json_case("/v1/incr/top", &json!({"by": "9223372036854775808"}), 400, "bad-json"),
        bad_json_case("/v1/incr/bottom", &json!({"by": 0, "min": "-9223372036854775807"}), 409, "past-bound"),
        bad_json_case("/v1/incr/top", &json!({"by": 0, "max": 7}), 409, "past-bound"),
        bad_json_case("/v1/incr/new", &json!({"initial": 5, "max": 5}), 409, "past-bound"),
    ]
}

#[test]
#[ignore = "slow"]
fn bad_json_is_refused_at_every_node_and_changes_nothing() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    for (key, value) in [("name", "alice"), ("top", "9223372036854775807"), ("bottom", "-9223372036854775808")] {
        cluster.put(0, key, value.as_bytes());
    }
    // Node 0 has applied it then, whoever leads.
    cluster.assert_replicas_equal();
    let mutations = || cluster.nodes[0].metric("steadfast_shard_mutations_total{shard=\"1\"}");
    let before = mutations();
    for (target, body, status, code) in malformed_cases().into_iter().chain(state_dependent_cases()) {
        for node in 0..3 {
            println!("{target} {body:.60}");
            let response = cluster.client(node).send("POST", target, &[JSON], body.as_bytes());
            let response = response.expect("an answer");
            assert_problem(&response, status, code);
        }
    }
    for (node, target) in [(0, FOREIGN_CURSOR), (1, "/v1/kv?cursor=x"), (2, "/v1/kv?cursor="), (0, "/v1/kv?cursor=AA")]
    {
        let response = cluster.client(node).send("GET", target, &[], b"").expect("an answer");
        assert_problem(&response, 400, "bad-cursor");
    }
    cluster.assert_replicas_equal();
    assert_eq!(mutations(), before, "something was changed");
}

/// Returns method and target of each route, as the interface describes itself.
pub(crate) fn routes_from_openapi(node: &NodeProcess) -> Vec<(String, String)> {
    let document = node.client().send("GET", "/openapi.json", &[("Authorization", &bearer_header())], b"");
    let document = document.expect("an answer").json();
    let mut routes = Vec::new();
    for (path, methods) in document["paths"].as_object().expect("there are some") {
        for method in methods.as_object().expect("there are some").keys() {
            let target = path.replace("{key}", "k").replace("{id}", "1");
            routes.push((method.to_uppercase(), target));
        }
    }
    assert!(20 < routes.len(), "they were found: {routes:?}");
    routes
}

fn bearer_header() -> String {
    format!("Bearer {TOKEN}")
}

#[test]
#[ignore = "slow"]
fn every_route_requires_the_token_and_refuses_cross_site_writes() {
    let _turn = acquire_shared_permit();
    let root = tempfile::tempdir().expect("a temporary directory");
    let file = root.path().join("token");
    std::fs::write(&file, TOKEN).expect("a new file");
    let mut node = NodeProcess::new(root.path(), "n1", STEADY);
    node.start_with_flags(&["--token-file", file.to_str().expect("text")]);
    crate::eventually("the node lives", || node.responds_ok("/livez").then_some(()));
    let send = |method: &str, target: &str, headers: &[(&str, &str)]| {
        let response = node.client().send(method, target, headers, b"{}").expect("an answer");
        (response.status, response.problem_code())
    };
    let (wrong, right) = (format!("{}x", bearer_header()), bearer_header());
    let check_route = |method: String, target: String| {
        let is_head = method == "HEAD";
        let is = |(status, code): (u16, String), expected: u16, name: &str| {
            assert_eq!(status, expected, "{code}");
            assert!(is_head || code == name, "{code}");
        };
        let probe = ["/livez", "/readyz"].contains(&target.as_str());
        for shown in [&[][..], &[("Authorization", wrong.as_str())]] {
            let response = send(&method, &target, &[shown, &[JSON]].concat());
            if probe {
                assert_ne!(response.0, 401);
            } else {
                is(response, 401, "unauthorized");
            }
        }
        let token = ("Authorization", right.as_str());
        assert_ne!(send(&method, &target, &[token, JSON]).0, 401);
        let page = ("Origin", "http://evil.example");
        let response = send(&method, &target, &[token, JSON, page]);
        if method == "GET" || is_head {
            assert_ne!(response.0, 403, "looking is free");
        } else {
            is(response, 403, "foreign-origin");
        }
    };
    // The node delays many of these answers. A thread's name says which route has failed.
    std::thread::scope(|scope| {
        for (method, target) in routes_from_openapi(&node) {
            let thread = std::thread::Builder::new().name(format!("{method} {target}"));
            thread.spawn_scoped(scope, || check_route(method, target)).expect("a thread");
        }
    });
    assert_eq!(send("POST", "/v1/dev/nodes/1/kill", &[("Authorization", &right), JSON]), (404, "no-such-route".into()));
    // A web page can send any body, but only with some content types; each body must declare another type.
    for target in ["/v1/mget", "/v1/batch", "/v1/txn", "/v1/incr/k", "/v1/cluster/init"] {
        let form = ("Content-Type", "text/plain");
        let response = send("POST", target, &[("Authorization", &right), form]);
        assert_eq!(response, (415, "not-json".to_owned()), "{target}");
    }
}
