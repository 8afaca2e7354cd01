//! Translates what an HTTP client has sent and received. Routes that neither read nor change data are left out.

use bytes::Bytes;
use steadfast_codec::limits::LOCK_HOLDERS_MAX;
use steadfast_codec::types::{self, Key, Revision, TtlMs};
use steadfast_state::entry::increment::{IncrementCommand, IncrementTtlPolicy};
use steadfast_state::entry::request::{Condition, KeyCommand, Predicate, WriteRequest};

use super::locks::LockMode;
use super::store::{self, Guards, SessionAction};
use super::translate::{Acquisition, Fate, Translator, key};
use crate::clients::wire::body_of;
use crate::names::SHORT_TTL_MS_MAX;
use crate::script::NamedWords;
use crate::value::{Value, decode_base64};

/// The lease of a miss, unless its request says otherwise.
const LEASE_MS: u64 = 10_000;

struct SentHttpRequest<'a> {
    method: &'a str,
    /// The segments of the path after `/v1/`. A key may have slashes.
    route: (&'a str, &'a str),
    /// The query and the headers.
    parameters: NamedWords,
    body: Bytes,
}

impl<'a> SentHttpRequest<'a> {
    fn parse(words: &'a [Bytes]) -> Self {
        let text = |at: usize| str::from_utf8(&words[at]).expect("only bodies are binary");
        let (body, (path, query)) = (body_of(words), text(1).split_once('?').unwrap_or((text(1), "")));
        let headers = (2..words.len() - usize::from(body.is_some())).map(|at| text(at).replacen(':', "=", 1));
        let parameters = NamedWords(query.split('&').map(str::to_owned).chain(headers).collect());
        let path = path.trim_start_matches("/v1/");
        Self {
            method: text(0),
            route: path.split_once('/').unwrap_or((path, "")),
            parameters,
            body: body.unwrap_or_default(),
        }
    }

    fn text(&self, name: &str) -> Value {
        let encoded = self.parameters.get(&format!("{name}64")).map(|it| Value::Text(decode_base64(it.as_bytes())));
        encoded.or(self.parameters.get(name).map(Value::text)).unwrap_or(Value::Nil)
    }

    fn json(&self) -> Value {
        Value::Text(self.body.clone()).parse_json()
    }

    fn predicate(&self) -> Option<Predicate> {
        match (self.text("If-Match"), self.parameters.has("If-None-Match")) {
            (Value::Nil, is_absent) => is_absent.then_some(Predicate::Absent),
            (etag, _) => Some(etag.as_int().map_or(Predicate::Present, revision_is)),
        }
    }

    fn idempotency_key(&self) -> Option<String> {
        self.parameters.get("Idempotency-Key").map(str::to_owned)
    }
}

fn revision_is(revision: i64) -> Predicate {
    Predicate::RevisionIs(Revision(revision.cast_unsigned()))
}

/// The scripts give each duration in milliseconds.
fn duration_ms(text: &Value) -> Option<u64> {
    text.as_str().strip_suffix("ms")?.parse().ok()
}

fn stored_value(bytes: &[u8]) -> types::Value {
    types::Value::within(Bytes::copy_from_slice(bytes), usize::MAX).expect("nothing is too long")
}

/// Returns a field that is text, or base64url under another name.
fn text_field(object: &Value, name: &str) -> Value {
    let encoded = object.get(&format!("{name}64"));
    if *encoded == Value::Nil { object.get(name).clone() } else { Value::Text(decode_base64(encoded.bytes())) }
}

fn increment(key: Key, options: &Value) -> KeyCommand {
    let number = |name| options.get(name).as_int();
    let ttl_policy = match (duration_ms(options.get("ttl")).map(TtlMs), number("renew_ttl")) {
        (None, _) => IncrementTtlPolicy::Keep,
        (Some(ttl), Some(1)) => IncrementTtlPolicy::Renew(ttl),
        (Some(ttl), _) => IncrementTtlPolicy::OnCreate(ttl),
    };
    let (by, initial, min, max) =
        (number("by").unwrap_or(1), number("initial").unwrap_or(0), number("min"), number("max"));
    KeyCommand::Increment(IncrementCommand { key, by, initial, min, max, ttl_policy }.into())
}

fn json_predicate(test: &Value) -> Option<Predicate> {
    let exists = test.get("exists").as_int().map(|it| if it == 1 { Predicate::Present } else { Predicate::Absent });
    let value =
        Some(test.get("value")).filter(|it| **it != Value::Nil).map(|it| Predicate::ValueIs(stored_value(it.bytes())));
    exists.or(test.get("revision").as_int().map(revision_is)).or(value)
}

/// Converts the result of an operation in JSON to what the store expects.
fn json_result(result: &Value) -> Value {
    let Value::Fields(fields) = result else { return result.clone() };
    let (kind, it) = &fields[0];
    let first = match kind.as_str() {
        "get" if it.get("found") == &Value::Int(0) => return Value::Nil,
        "delete" => return it.get("existed").clone(),
        "put" => it.get("created").clone(),
        _ => text_field(it, "value"),
    };
    Value::List(vec![first, it.get("revision").clone(), it.get("expires_in_ms").clone()])
}

/// Returns the error of the Redis port that means the same as a problem, or else the problem's code.
fn to_error(status: i64, problem: &Value, outcome: &Value) -> Value {
    let (code, detail) = (problem.get("code").as_str(), problem.get("detail").as_str());
    let word = match (status, code) {
        (_, "command-failed" | "bad-command") => return Value::error(detail),
        (_, "import-stopped") => "UNKNOWN",
        _ if outcome.as_str() == "unknown" || status == 504 => "UNKNOWN",
        // A read that asks for a lease has the status 503 for these.
        (413 | 507, _) | (_, "answer-too-large" | "memory-full" | "key-full" | "namespace-full") => "OOM",
        (408 | 429 | 503, _) => "TRYAGAIN",
        (401 | 403, _) => "NOPERM",
        (307 | 421, _) | (_, "cross-slot") => "MOVED",
        (_, "fenced") => "FENCED",
        (_, "no-such-session") => "NOSESSION",
        (_, "lock-not-held") => "NOTHELD",
        (409, "") => "wrong-type",
        _ => code,
    };
    Value::Error(format!("{word} {detail}"))
}

impl Translator<'_> {
    pub(super) fn translate_http(&mut self, words: &[Bytes], response: Option<&Value>) {
        let request = SentHttpRequest::parse(words);
        let head = response.unwrap_or(&Value::Nil);
        let (status, body) = (head.get("status").as_int().unwrap_or(0), head.get("body").parse_json());
        if body.get("code").as_str() == "internal" && status == 500 {
            self.report("a node reports a bug", head);
        }
        let is_read = matches!((request.method, request.route.0), ("GET" | "HEAD", "kv"));
        let is_answer =
            status < 300 || is_read && matches!(status, 304 | 404 | 412) || body.get("code").as_str() == "lock-busy";
        let reply =
            response.map(|it| if is_answer { it.clone() } else { to_error(status, &body, body.get("outcome")) });
        let is_about_data = matches!(
            request.route.0,
            "kv" | "incr"
                | "txn"
                | "command"
                | "mget"
                | "batch"
                | "delete-prefix"
                | "export"
                | "import"
                | "sessions"
                | "locks"
        );
        match request.route {
            ("mget" | "batch" | "import", _) if status == 200 => {
                self.add_items(&request, &body, &Fate::Answered(Value::Any))
            }
            // A forbidden item does not keep the others from running.
            ("batch" | "import", _) if reply.is_none() => self.add_items(&request, &body, &Fate::Unknown),
            _ if is_about_data => {
                let fate = self.fate(reply.as_ref());
                self.add_data_request(&request, &body, fate);
            }
            _ => {}
        }
    }

    /// An answer in `fate` is an error, or the whole response. `body` is the JSON of that response.
    fn add_data_request(&mut self, request: &SentHttpRequest<'_>, body: &Value, fate: Fate) {
        let name = if request.route.1.is_empty() { request.text("key") } else { Value::text(request.route.1) };
        let (db, guards, key) = (self.db(), self.guards_of(request), || key(self.db(), name.bytes()));
        let put = |key| KeyCommand::Put {
            key,
            value: stored_value(&request.body),
            ttl: duration_ms(&request.text("ttl")).map(TtlMs),
        };
        let single = |command| vec![WriteRequest::single(command, request.predicate())];
        let (requests, fate) = match (request.method, request.route.0) {
            ("GET", "kv" | "export") if name == Value::Nil => return self.add_page(request, body, fate),
            ("GET" | "HEAD", "kv") => return self.add_get(request, key(), fate),
            ("PUT", "kv") => {
                let created = |it: &Value| Value::Int((it.get("status") == &Value::Int(201)).into());
                (
                    single(put(key())),
                    fate.map_success(|it| Value::List(vec![created(&it), it.get("etag").clone(), Value::Any])),
                )
            }
            ("DELETE", "kv") => {
                let existed = |it: Value| Value::Int((it.get("steadfast-existed").as_str() == "true").into());
                (single(KeyCommand::Delete(key())), fate.map_success(existed))
            }
            ("POST", "kv") => {
                let put = put(super::translate::key(db, request.text("prefix").bytes()));
                return self.add_sequential(put, guards, fate.map_success(|_| body.get("key").clone()));
            }
            (_, "incr") => {
                let sum = json_result(&Value::Fields(vec![("incr".to_owned(), body.clone())]));
                (single(increment(key(), &request.json())), fate.map_success(|_| sum))
            }
            (_, "txn") => {
                let results = [body.get("succeeded").clone()]
                    .into_iter()
                    .chain(body.get("results").items().iter().map(json_result));
                (vec![self.parse_transaction(&request.json())], fate.map_success(|_| Value::List(results.collect())))
            }
            (_, "command") => {
                let words: Vec<_> =
                    request.json().items().iter().map(|word| Bytes::copy_from_slice(word.bytes())).collect();
                let Some(call) = self.parse_call(&words, db) else { return };
                let is_of_guard = matches!(body.get("code").as_str(), "fenced" | "no-such-session");
                let fate = fate.map_success(|_| body.get("result").clone());
                (vec![store::batch(vec![call], false)], if is_of_guard { fate } else { fate.in_batch() })
            }
            (_, "delete-prefix") => {
                let args = [
                    Bytes::copy_from_slice(text_field(&request.json(), "prefix").bytes()),
                    "1000".into(),
                    "ALL".into(),
                ];
                let counts = |_| Value::List(vec![body.get("deleted").clone(), Value::Int(0)]);
                return self.add_call(store::call(db, "DELPREFIX", args), fate.map_success(counts));
            }
            (_, "sessions" | "locks") => return self.add_session_request(request, body, fate),
            _ => return self.add_items(request, body, &fate),
        };
        self.add_request(requests, guards, fate);
    }

    fn guards_of(&self, request: &SentHttpRequest<'_>) -> Guards {
        let fence = request.parameters.get("Steadfast-Fence").and_then(|it| it.split_once('='));
        let fence = fence.map(|(lock, token)| (lock.to_owned(), token.parse().expect("a token is a number")));
        Guards {
            idempotency_key: request.idempotency_key(),
            fence,
            real_session: request.text("session").as_int(),
            ..self.guards()
        }
    }

    fn add_get(&mut self, request: &SentHttpRequest<'_>, key: Key, fate: Fate) {
        let lease =
            if let Fate::Answered(response) = &fate { response.get("steadfast-lease").clone() } else { Value::Nil };
        let is_miss = !matches!(&fate, Fate::Answered(response) if response.get("status") != &Value::Int(404));
        if request.parameters.has("on_miss") && is_miss && (lease != Value::Nil || matches!(fate, Fate::Unknown)) {
            let ms = duration_ms(&request.text("lease")).unwrap_or(LEASE_MS);
            let call = store::call(key.db(), "MISSLEASE", [key.into_bytes(), ms.to_string().into()]);
            return self.add_call(call, fate.map(|_| lease));
        }
        // A condition is checked before the key's type is.
        if matches!(&fate, Fate::Answered(it) if matches!(it.get("status"), Value::Int(304 | 412))) {
            let exists = |response: Value| Value::Int((*response.get("etag") != Value::Nil).into());
            return self.add_call(store::call(key.db(), "EXISTS", [key.into_bytes()]), fate.map(exists));
        }
        let found = |response: Value| {
            let (value, etag) = (response.get("body").clone(), response.get("etag").clone());
            let ttl = response.get("steadfast-expires-in").as_int().map_or(Value::Nil, Value::Int);
            let result = match response.get("status") {
                Value::Int(200) => {
                    Value::List(vec![if request.method == "GET" { value } else { Value::Any }, etag, ttl])
                }
                _ => Value::Nil,
            };
            Value::List(vec![Value::Int(1), result])
        };
        self.add_request(vec![read(key)], self.guards(), fate.map_success(found));
    }

    /// Adds a listing or an export, if it is whole.
    fn add_page(&mut self, request: &SentHttpRequest<'_>, body: &Value, fate: Fate) {
        let Fate::Answered(response @ Value::Fields(_)) = fate else { return };
        let lines: Vec<_> = response.get("body").as_str().lines().map(|line| Value::text(line).parse_json()).collect();
        let (items, is_whole) = match request.route.0 {
            "kv" => {
                (body.get("items").items(), *body.get("cursor") == Value::Nil && request.text("start") == Value::Nil)
            }
            _ => (&lines[..], lines.last().is_some_and(|line| *line.get("end") != Value::Nil)),
        };
        let keys: Vec<_> =
            items.iter().filter(|it| *it.get("more") == Value::Nil).map(|it| it.get("key").clone()).collect();
        if is_whole {
            let first = self.operations.len();
            self.add_listing(self.db(), request.text("prefix").as_str(), &keys);
            if request.route.0 == "export" {
                self.exported.extend(first..self.operations.len());
            }
        }
    }

    /// Adds the items of `mget`, `batch` or `import`, each of which has its own outcome if the request has succeeded.
    fn add_items(&mut self, request: &SentHttpRequest<'_>, body: &Value, whole: &Fate) {
        let (json, text) = (request.json(), self.request_text().to_owned());
        let get = |name: &Value| {
            Value::Fields(vec![("get".to_owned(), Value::Fields(vec![("key".to_owned(), name.clone())]))])
        };
        let lines = request.body.split(|byte| *byte == b'|').map(|line| Value::text(line).parse_json());
        for line in lines.filter(|line| request.route.0 == "import" && *line.get("key") != Value::Nil) {
            let (key, ttl) = (key(self.db(), line.get("key").bytes()), line.get("ttl_ms").as_int());
            let put = KeyCommand::Put {
                key,
                value: stored_value(line.get("value").bytes()),
                ttl: ttl.map(|ms| TtlMs(ms.cast_unsigned())),
            };
            let put = WriteRequest::single(put, request.parameters.has("if_absent").then_some(Predicate::Absent));
            self.begin_item(&format!("POST /v1/import: {line}"));
            let fate = self.fate_of_item(whole);
            self.add_request(vec![put], self.guards(), fate);
        }
        let items = json.get("keys").items().iter().map(get).chain(json.get("ops").items().iter().cloned());
        for (at, item) in items.enumerate() {
            // What the other items name does not concern this one.
            self.begin_item(&format!("{}: {item}", text.split(" {").next().unwrap_or_default()));
            let fate = match body.get("results").items().get(at) {
                Some(it) if *it.get("problem") == Value::Nil => self.fate(Some(&json_result(it.get("result")))),
                Some(it) => {
                    let status = it.get("status").as_int().unwrap_or(0);
                    self.fate(Some(&to_error(status, it.get("problem"), it.get("outcome"))))
                }
                None => self.fate_of_item(whole),
            };
            let mut guards = self.guards_of(request);
            guards.idempotency_key = guards.idempotency_key.map(|key| format!("{key}/{at}"));
            match self.parse_operation(&item) {
                (KeyCommand::Get(key), _) => {
                    let fate = fate.map_success(|result| Value::List(vec![Value::Int(1), result]));
                    self.add_request(vec![read(key)], self.guards(), fate);
                }
                (command, predicate) => self.add_request(vec![WriteRequest::single(command, predicate)], guards, fate),
            }
        }
    }

    /// Tells what has become of an item that has no result of its own.
    fn fate_of_item(&mut self, whole: &Fate) -> Fate {
        match whole {
            Fate::Answered(reply) => self.fate(Some(reply)),
            Fate::Unknown => self.fate(None),
            Fate::Refused => Fate::Refused,
        }
    }

    fn parse_operation(&self, operation: &Value) -> (KeyCommand, Option<Predicate>) {
        let Value::Fields(fields) = operation else { unreachable!("an operation is an object") };
        let (kind, it) = &fields[0];
        let key = key(self.db(), it.get("key").bytes());
        let command = match kind.as_str() {
            "get" => KeyCommand::Get(key),
            "put" => KeyCommand::Put {
                key,
                value: stored_value(it.get("value").bytes()),
                ttl: duration_ms(it.get("ttl")).map(TtlMs),
            },
            "delete" => KeyCommand::Delete(key),
            _ => increment(key, it),
        };
        (command, json_predicate(it.get("if")))
    }

    fn parse_transaction(&self, json: &Value) -> WriteRequest {
        let condition =
            |it: &Value| Some(Condition { key: key(self.db(), it.get("key").bytes()), predicate: json_predicate(it)? });
        let commands = |name| json.get(name).items().iter().map(|it| self.parse_operation(it).0).collect();
        let conditions = json.get("if").items().iter().filter_map(condition).collect();
        WriteRequest::transaction(conditions, commands("then"), commands("else"), u32::MAX)
    }

    fn add_session_request(&mut self, request: &SentHttpRequest<'_>, body: &Value, fate: Fate) {
        let (lock, idempotency_key, has) =
            (request.route.1.to_owned(), request.idempotency_key(), |it| request.parameters.has(it));
        let session =
            request.text("session").as_int().or(lock.split('/').next().and_then(|id| id.parse().ok())).unwrap_or(0);
        let ok = Value::text("OK");
        let (action, reply) = match (request.method, request.route) {
            ("POST", ("sessions", "")) => {
                let may_expire = duration_ms(&request.text("ttl")).is_none_or(|ms| ms < SHORT_TTL_MS_MAX);
                (SessionAction::Open { may_expire }, body.get("id").clone())
            }
            ("GET", ("sessions", "")) => (
                SessionAction::List,
                Value::List(body.get("sessions").items().iter().map(|it| it.get("id").clone()).collect()),
            ),
            ("POST", ("sessions", _)) => (SessionAction::KeepAlive, ok),
            ("GET", ("sessions", _)) => (SessionAction::Inspect, Value::List(body.get("locks").items().to_vec())),
            (_, ("sessions", _)) => (SessionAction::Close, ok),
            ("DELETE", _) => {
                (SessionAction::Release { lock, real_token: request.text("fence").as_int(), idempotency_key }, ok)
            }
            ("PUT", _) => {
                let (real_token, value) =
                    (request.text("fence").as_int().unwrap_or(0), String::from_utf8_lossy(&request.body).into());
                (SessionAction::SetValue { lock, real_token, value, idempotency_key }, ok)
            }
            ("GET", (_, "")) => {
                let row = |it: &Value| {
                    Value::List(["name", "holder_count", "waiter_count"].map(|name| it.get(name).clone()).into())
                };
                let action = SessionAction::ListLocks {
                    prefix: request.text("prefix").as_str().to_owned(),
                    after: String::new(),
                };
                (action, Value::List(body.get("locks").items().iter().map(row).collect()))
            }
            ("GET", _) => {
                let claim = |it: &Value| {
                    Value::List(["session", "fence", "permits", "value"].map(|name| it.get(name).clone()).into())
                };
                let claims = body.get("holders").items().iter().chain(body.get("waiters").items());
                (SessionAction::Describe(lock), Value::List(claims.map(claim).collect()))
            }
            _ => {
                let permits =
                    request.text("permits").as_int().unwrap_or(if has("shared") { LOCK_HOLDERS_MAX.into() } else { 1 });
                let mode = LockMode { permits, value: String::from_utf8_lossy(&request.body).into() };
                let state = |it: Value| {
                    if it.get("status") == &Value::Int(202) { Value::Int(0) } else { body.get("fence").clone() }
                };
                let acquisition =
                    Acquisition { lock, mode, waits: has("wait"), keeps_place: has("keep_place"), idempotency_key };
                return self.add_acquisition(session, acquisition, fate.map_success(state));
            }
        };
        self.add_session_action(session, action, fate.map_success(|_| reply));
    }
}

fn read(key: Key) -> WriteRequest {
    WriteRequest::transaction(Vec::new(), vec![KeyCommand::Get(key)], Vec::new(), u32::MAX)
}
