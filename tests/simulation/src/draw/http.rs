//! Draws the lines of an HTTP client.

use std::sync::LazyLock;

use serde_json::{Value as Json, json};
use steadfast_state::commands::{CommandHandler, CommandSpec};
use steadfast_state::permissions::AclCategory;

use super::{Draw, join_chosen};
use crate::names::{NAMESPACE_PREFIX, SEQUENCE_PREFIX};
use crate::script::join_words;

/// A route of the OpenAPI document, which is generated from the server's table.
#[derive(Debug)]
pub(super) struct DeclaredRoute {
    pub(super) method: String,
    pub(super) path: String,
    /// The names of its query parameters and headers, and whether each is a header.
    pub(super) parameters: Vec<(String, bool)>,
}

pub(super) static ROUTES: LazyLock<Vec<DeclaredRoute>> = LazyLock::new(|| {
    let document: Json = serde_json::from_str(include_str!("../../../../docs/openapi.json")).expect("it is JSON");
    let parameter = |it: &Json| {
        let it = it["$ref"].as_str().and_then(|path| document.pointer(&path[1..])).unwrap_or(it);
        (it["in"] != "path").then_some((it["name"].as_str()?.to_owned(), it["in"] == "header"))
    };
    let route = |path: &String, (method, it): (&String, &Json)| {
        let parameters = it["parameters"].as_array().into_iter().flatten().filter_map(parameter).collect();
        DeclaredRoute { method: method.to_uppercase(), path: path.clone(), parameters }
    };
    let paths = document["paths"].as_object().into_iter().flatten();
    paths.flat_map(|(path, methods)| methods.as_object().into_iter().flatten().map(move |it| route(path, it))).collect()
});

/// The beginnings of the paths that are not drawn at random: the model follows them, or they read the real machine.
const NOT_AT_RANDOM: [&str; 8] =
    ["/v1/kv", "/v1/sessions", "/v1/locks", "/v1/export", "/v1/backup", "/v1/dev", "/v1/diagnostics", "/v1/doctor"];

/// Puts a request together. Each of the `options` is a query parameter, or else a header.
fn request(start: &str, options: &str, body: &str) -> String {
    let (headers, query): (Vec<_>, Vec<_>) =
        options.split_whitespace().partition(|it| it.starts_with(char::is_uppercase));
    let body = if body.contains(' ') { format!("`{body}`") } else { body.to_owned() };
    format!("{start}{}{} {} {body}", if query.is_empty() { "" } else { "?" }, query.join("&"), headers.join(" "))
}

impl Draw {
    pub(super) fn http_lines(&mut self, is_first: bool) -> Vec<String> {
        if is_first && self.has_sessions() {
            return vec![format!("POST /v1/sessions?ttl={}ms", self.session_ttl_ms())];
        }
        if self.uses("compare-and-swap", 15) {
            let key = self.key(AclCategory::String);
            let lease = if self.uses("miss leases", 50) { "on_miss=lease lease=900ms wait=200ms" } else { "" };
            let (read, write) = (
                format!("{} {lease}", self.common()),
                format!("{} If-Match:\"$revision({key})\"", self.write_options()),
            );
            return vec![
                request(&format!("GET /v1/kv/{key}"), &read, ""),
                request(&format!("PUT /v1/kv/{key}"), &write, &format!("={}", self.value())),
            ];
        }
        if self.uses("other routes", 6) {
            return vec![self.other_route()];
        }
        let count = if self.has("pipelines", 60) && self.chance(10) { 2 } else { 1 };
        vec![(0..count).map(|_| self.http_request()).collect::<Vec<_>>().join(" ; ")]
    }

    fn http_request(&mut self) -> String {
        if self.has_sessions() && self.chance(22) {
            return self.session_request();
        }
        let key = self.key(AclCategory::String);
        let (path, name) = if self.chance(10) {
            (String::new(), format!("key64=$base64({key})"))
        } else {
            (format!("/{key}"), String::new())
        };
        let condition =
            self.pick(&["", "", "", "", "If-Match:*", &format!("If-Match:\"$revision({key})\"")]).to_owned();
        let condition = if condition.is_empty() && self.chance(15) { "If-None-Match:*" } else { &condition };
        let (write, ttl) = (
            format!("{name} {} {}", self.write_options(), self.route()),
            self.http_ttl().map(|it| format!("ttl={it}")).unwrap_or_default(),
        );
        match self.number(0..=19) {
            0..4 => request(
                &format!("PUT /v1/kv{path}"),
                &format!("{write} {ttl} {condition}"),
                &format!("={}", self.value()),
            ),
            4 => request(
                &format!("DELETE /v1/kv{path}"),
                &format!("{write} {}", condition.replace("If-None-Match:*", "")),
                "",
            ),
            5 | 6 => request(
                &format!("POST /v1/incr{path}"),
                &format!("{write} {condition}"),
                &self.increment(json!({})).to_string(),
            ),
            7..10 => self.get(key),
            10..13 if self.has("transactions", 60) => {
                let conditions: Vec<_> = (0..self.number(0..=2)).map(|_| self.condition()).collect();
                let body = json!({"if": conditions, "then": self.operations(false), "else": self.operations(false)});
                request("POST /v1/txn", &format!("{} {}", self.write_options(), self.route()), &body.to_string())
            }
            13 => request("POST /v1/batch", &self.write_options(), &json!({"ops": self.operations(true)}).to_string()),
            14 => request(
                "POST /v1/mget",
                &self.common(),
                &json!({"keys": [key, self.key(AclCategory::String)]}).to_string(),
            ),
            15 if self.has("all keys", 50) => self.request_about_many_keys(key),
            _ => self.command_request(),
        }
    }

    /// Returns the options that all routes on data take.
    fn common(&mut self) -> String {
        let timeout =
            (self.has_tight_deadlines() && self.chance(40), format!("timeout={}ms", self.pick(&[10, 60, 400])));
        join_chosen([(self.client.has("db"), "db=1".to_owned()), timeout])
    }

    fn route(&mut self) -> &'static str {
        if self.has("routes", 20) && self.chance(25) { "Steadfast-Route:redirect" } else { "" }
    }

    fn idempotency_key(&mut self) -> (bool, String) {
        (
            self.uses("idempotency keys", 35),
            format!("Idempotency-Key:i{} {}", self.unique(), self.pick(&["", "", "sequence=1"])),
        )
    }

    fn write_options(&mut self) -> String {
        let lock = self.lock();
        join_chosen([
            (true, self.common()),
            (
                self.has_sessions() && self.has("ephemeral keys", 70) && self.chance(30),
                format!("session={}", self.session()),
            ),
            (self.has_sessions() && self.uses("fences", 20), format!("Steadfast-Fence:{lock}=$fence({lock})")),
            self.idempotency_key(),
        ])
    }

    fn http_ttl(&mut self) -> Option<String> {
        self.uses("TTLs", 40).then(|| format!("{}ms", self.ttl(1)))
    }

    fn get(&mut self, key: &str) -> String {
        let etag = format!("\"$revision({key})\"");
        let options = match self.number(0..=11) {
            0 => format!("If-None-Match:{etag} {}", self.pick(&["", "wait=300ms"])),
            1 => format!("If-Match:{etag}"),
            2 => "wait=200ms".to_owned(),
            3 | 4 if self.has("reads", 50) => {
                let stale = ["consistency=stale max_staleness=500ms", "consistency=stale min_revision=1"];
                self.pick(&["consistency=lease", "Steadfast-Route:local", stale[0], stale[1]]).to_owned()
            }
            5 | 6 if self.has("miss leases", 50) => {
                format!(
                    "on_miss=lease wait=200ms {}",
                    self.pick(&["", "stale_while_revalidate=30000ms", "stale_if_error=30000ms"])
                )
            }
            _ => String::new(),
        };
        request(
            &format!("{} /v1/kv/{key}", self.pick(&["GET", "GET", "GET", "HEAD"])),
            &format!("{} {options}", self.common()),
            "",
        )
    }

    fn increment(&mut self, mut body: Json) -> Json {
        let options = [("by", json!(self.pick(&[2, -1]))), ("initial", json!(5)), ("min", json!(0)), ("max", json!(6))];
        options.into_iter().filter(|_| self.chance(25)).for_each(|(name, value)| body[name] = value);
        if let Some(ttl) = self.http_ttl() {
            (body["ttl"], body["renew_ttl"]) = (json!(ttl), json!(self.chance(50)));
        }
        body
    }

    fn condition(&mut self) -> Json {
        let key = self.key(AclCategory::String);
        let revision = json!({"key": key, "revision": format!("$revision({key})")});
        self.pick(&[
            json!({"key": key, "exists": true}),
            json!({"key": key, "exists": false}),
            json!({"key": key, "value": "1"}),
            revision,
        ])
    }

    fn operations(&mut self, have_conditions: bool) -> Vec<Json> {
        let count = self.pick(&[1, 2, 2, 3]);
        let operation = |_| {
            let mut it = json!({"key": self.key(AclCategory::String)});
            let kind = self.pick(&["get", "put", "put", "delete", "incr"]);
            if kind == "put" {
                // JSON takes values of at most 1 MiB.
                it["value"] = json!(self.value().replace(&super::LARGE_BYTES.to_string(), "900000"));
                self.http_ttl().into_iter().for_each(|ttl| it["ttl"] = json!(ttl));
            }
            if kind != "get" && have_conditions && self.chance(25) {
                it["if"] = json!({"exists": kind == "delete" || self.chance(50)});
            }
            json!({kind: if kind == "incr" { self.increment(it) } else { it }})
        };
        (0..count).map(operation).collect()
    }

    fn command_request(&mut self) -> String {
        let is_script = self.has("scripts", 55) && self.chance(30);
        let is_text = |words: &[String]| !words.iter().any(|word| word == "$item()" || word == "$dump()");
        let words = if is_script { self.script() } else { self.data_command(is_text) };
        let handler = CommandSpec::by_name(words[0].as_bytes()).map(|it| it.1.handler);
        let is_write = matches!(handler, Some(CommandHandler::Write(_))) || matches!(&*words[0], "EVAL" | "FCALL");
        let options = if is_write { self.write_options() } else { self.common() };
        request("POST /v1/command", &options, &json!(words).to_string())
    }

    fn request_about_many_keys(&mut self, key: &str) -> String {
        let (common, value) = (self.common(), self.value());
        match self.number(0..=5) {
            0 | 1 => {
                let options = [
                    "",
                    "prefix=k values=true",
                    "prefix64=$base64(k)",
                    "start=k2",
                    "start64=$base64(k2)",
                    "cursor=x",
                    "skip_ephemeral=false",
                    "consistency=lease",
                ];
                request("GET /v1/kv", &format!("{common} limit=1000 {}", self.pick(&options)), "")
            }
            2 => request(
                "GET /v1/export",
                &format!("{} prefix=k", if self.client.has("db") { &common } else { "db=0" }),
                "",
            ),
            3 if self.has("flushes", 50) => request(
                "POST /v1/delete-prefix",
                &common,
                &json!({"prefix": self.pick(&["k", "{t}", NAMESPACE_PREFIX])}).to_string(),
            ),
            4 if self.has("sequential keys", 50) => {
                request("POST /v1/kv", &format!("prefix={SEQUENCE_PREFIX} {}", self.write_options()), "=a")
            }
            _ => {
                let mut line = json!({"key": key, "value": value});
                self.chance(30).then(|| line["ttl_ms"] = json!(self.ttl(1)));
                request(
                    "POST /v1/import",
                    &format!("{common} first_line=2 {}", self.pick(&["", "if_absent=true", "keep_expiry=false"])),
                    &format!("{line}|"),
                )
            }
        }
    }

    fn session_request(&mut self) -> String {
        let (lock, session, mut keyed) = (self.lock(), self.session(), self.idempotency_key());
        // Different requests about locks may share a key.
        if self.counter.is_multiple_of(2) {
            keyed.1 = "Idempotency-Key:job".to_owned();
        }
        let on_lock = |method: &str, options: &str| request(&format!("{method} /v1/locks/{lock}"), options, "");
        match self.number(0..=19) {
            0..7 => {
                let options = [
                    (true, format!("session={session}")),
                    (self.uses("shared locks", 50), self.pick(&["shared=true", "permits=2"]).to_owned()),
                    (self.uses("lock waits", 60), format!("wait={}ms", self.pick(&[30, 400]))),
                    (self.uses("lock waits", 25), "keep_place=true".to_owned()),
                    keyed,
                ];
                on_lock("POST", &join_chosen(options))
            }
            7..12 => {
                let is_fenced = self.chance(40);
                // Otherwise its key would refuse later acquires, which the model does not know.
                if !is_fenced {
                    keyed.1 = keyed.1.replace(":job", ":job-end");
                }
                let options =
                    [(true, format!("session=$holder({lock})")), (is_fenced, format!("fence=$fence({lock})")), keyed];
                on_lock("DELETE", &join_chosen(options))
            }
            12 if self.uses("lock values", 50) => {
                let options = join_chosen([(true, format!("session=$holder({lock}) fence=$fence({lock})")), keyed]);
                request(&format!("PUT /v1/locks/{lock}"), &options, "=b")
            }
            13 if self.uses("lock lists", 40) => "GET /v1/locks?prefix=k".to_owned(),
            12 | 13 => on_lock(
                "GET",
                &join_chosen([
                    (self.chance(30), format!("after=$fence({lock}) wait=100ms")),
                    (self.uses("lock values", 30), "after_value=a".to_owned()),
                ]),
            ),
            14 | 15 => format!("POST /v1/sessions?ttl={}ms", self.session_ttl_ms()),
            16 | 17 => format!("{} /v1/sessions/{session}", self.pick(&["DELETE", "DELETE", "GET"])),
            18 => format!("POST /v1/sessions/{session}/keep-alive"),
            _ => "GET /v1/sessions?after=0".to_owned(),
        }
    }

    /// Returns a request for any route that only reads, or publishes, with any of its parameters.
    fn other_route(&mut self) -> String {
        let is_harmless = |it: &&DeclaredRoute| it.method == "GET" || it.path == "/v1/publish";
        let routes =
            ROUTES.iter().filter(is_harmless).filter(|it| !NOT_AT_RANDOM.iter().any(|path| it.path.starts_with(path)));
        let route = self.pick(&routes.collect::<Vec<_>>());
        let mut options = Vec::new();
        for (name, is_header) in route.parameters.iter().filter(|(name, _)| name != "timeout") {
            let value = self.pick(&["1", "1", "k", "uses"]);
            let option =
                if *is_header { format!("{}:{value}", name.to_uppercase()) } else { format!("{name}={value}") };
            options.extend(self.chance(40).then_some(option));
        }
        let path = route.path.replace("{id}", "1").replace("{key}", self.lock());
        request(&format!("{} {path}", route.method), &join_words(&options), "")
    }
}
