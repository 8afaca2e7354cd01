//! Everything that a client can see of a cluster: each key by its name in hex, the settings and the sessions.
//!
//! The archives hold this as `expected.json`, so its shape is fixed. A later release may add fields to an object;
//! whatever has names of the user's choice is therefore a sorted list.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value, json};

use super::coordination::{EPHEMERAL_PREFIX, read_sessions};
use super::session::{CompatClient, as_list, as_text, decode_latin1, key_url_path};
use super::writes::{AuthHeadersByLogin, ROUNDS};

pub(super) type ClusterContents = Map<String, Value>;

pub(super) fn read_contents(session: &mut CompatClient, logins: &AuthHeadersByLogin) -> ClusterContents {
    let mut contents = read_keys(session, "");
    if session.has_sessions() {
        contents.extend(read_sessions(session));
        for db in 1..16 {
            session.redis(&format!("SELECT {db}"));
            let keys = read_keys(session, &format!("&db={db}"));
            contents.extend(keys.into_iter().map(|(name, seen)| (format!("{name}@{db}"), seen)));
        }
        session.redis("SELECT 0");
    }
    if session.has_redis() {
        contents.extend(read_settings(session));
        for (name, login) in logins {
            contents.insert(format!("login {name}"), statuses_for_login(session, login));
        }
        for round in ROUNDS {
            contents.insert(format!("computed {round}"), read_derived_values(session, round));
        }
    }
    contents
}

/// Leaves out what a restore does not keep: revisions, the claims of memcached items, sessions and their keys.
pub(super) fn without_cluster_state(mut contents: ClusterContents) -> ClusterContents {
    contents.retain(|name, _| !name.starts_with("session ") && !name.starts_with(&to_hex(EPHEMERAL_PREFIX.as_bytes())));
    let is_key = |name: &str| name.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'@');
    for (_, seen) in contents.iter_mut().filter(|(name, _)| is_key(name)) {
        seen[1] = Value::Null;
        if let Value::String(flags_and_marks) = &mut seen[2] {
            flags_and_marks.pop();
        }
    }
    contents
}

/// Checks that nothing was lost, changed or added.
#[track_caller]
pub(super) fn assert_same_contents(expected: &ClusterContents, found: &ClusterContents) {
    assert!(500 < expected.len(), "only {} keys and settings are expected", expected.len());
    let added = found.keys().filter(|name| !expected.contains_key(*name));
    let differences = expected.keys().chain(added).filter_map(|name| {
        let [was, is] = [expected, found].map(|it| it.get(name).unwrap_or(&Value::Null));
        (!values_match(was, is)).then(|| {
            let [was, is] = [was, is].map(Value::to_string);
            let same = was.chars().zip(is.chars()).take_while(|(a, b)| a == b).count();
            let around = |it: &str| -> String { it.chars().skip(same.saturating_sub(40)).take(100).collect() };
            format!("{name:.100}: expected {}, found {}", around(&was), around(&is))
        })
    });
    let differences: Vec<_> = differences.collect();
    let first = &differences[..differences.len().min(10)];
    assert!(first.is_empty(), "{} differ:\n{}", differences.len(), first.join("\n"));
}

fn values_match(expected: &Value, found: &Value) -> bool {
    match (expected, found) {
        (Value::Object(expected), Value::Object(found)) => {
            expected.iter().all(|(name, was)| found.get(name).is_some_and(|is| values_match(was, is)))
        }
        (Value::Array(expected), Value::Array(found)) => {
            expected.len() == found.len() && expected.iter().zip(found).all(|(a, b)| values_match(a, b))
        }
        _ => expected == found,
    }
}

fn read_keys(session: &mut CompatClient, db_query: &str) -> ClusterContents {
    let (mut contents, mut cursor) = (ClusterContents::new(), String::new());
    loop {
        let page = session.http_request("GET", &format!("/v1/kv?limit=500{db_query}{cursor}"), b"").json();
        for item in as_list(&page["items"]) {
            let key = match item["key64"].as_str() {
                Some(key) => BASE64_URL_SAFE_NO_PAD.decode(key).expect("base64"),
                None => as_text(&item["key"]).into(),
            };
            let mut seen = match item["type"].as_str() {
                None | Some("string") if session.has_sessions() => read_item(session, &key, &item["revision"]),
                None | Some("string") => read_string(session, &key),
                Some(kind) => {
                    vec![kind.into(), item["revision"].clone(), read_collection(session, &key, kind)]
                }
            };
            if session.has_redis() {
                seen.push(session.redis_args(&["PEXPIRETIME", &decode_latin1(&key)]));
            }
            contents.insert(to_hex(&key), seen.into());
        }
        let Some(next) = page["cursor"].as_str() else { return contents };
        cursor = format!("&cursor={}", utf8_percent_encode(next, NON_ALPHANUMERIC));
    }
}

fn read_string(session: &mut CompatClient, key: &[u8]) -> Vec<Value> {
    let response = session.http_request("GET", &key_url_path(key), b"");
    let expires = response.header("steadfast-expires-in").is_some();
    vec![to_hex(&response.body).into(), response.header("etag").into(), expires.into()]
}

/// Reads a string with memcached's flags, whatever the length of its key.
fn read_item(session: &mut CompatClient, key: &[u8], revision: &Value) -> Vec<Value> {
    let [value, item] = ["GET", "MC.GET"].map(|name| session.redis_args(&[name, &decode_latin1(key)]));
    let flags_and_marks: String = as_text(&item).chars().take(6).collect();
    vec![value, revision.clone(), flags_and_marks.into()]
}

fn read_collection(session: &mut CompatClient, key: &[u8], kind: &str) -> Value {
    let key = &decode_latin1(key);
    match kind {
        "hash" => {
            let fields = pairs_to_map(&session.redis_args(&["HGETALL", key]));
            let count = fields.len().to_string();
            let words = ["HPEXPIRETIME", key, "FIELDS", &count].into_iter();
            let words: Vec<_> = words.chain(fields.keys().map(String::as_str)).collect();
            let deadlines = session.redis_args(&words);
            let fields = fields.iter().zip(as_list(&deadlines));
            fields.map(|((name, value), deadline)| json!([name, value, deadline])).collect()
        }
        "list" => session.redis_args(&["LRANGE", key, "0", "-1"]),
        "set" => {
            let mut members = as_list(&session.redis_args(&["SMEMBERS", key])).to_vec();
            members.sort_by(|a, b| as_text(a).cmp(as_text(b)));
            members.into()
        }
        "zset" => session.redis_args(&["ZRANGE", key, "0", "-1", "WITHSCORES"]),
        "stream" => {
            let mut stream = pairs_to_map(&session.redis_args(&["XINFO", "STREAM", key, "FULL", "COUNT", "0"]));
            let groups = as_list(&stream["groups"]).iter().map(|group| {
                let mut group = pairs_to_map(group);
                group["consumers"] = as_list(&group["consumers"]).iter().map(pairs_to_map).collect();
                group
            });
            stream["groups"] = groups.collect();
            // Producers are forgotten in time.
            stream.retain(|name, _| !name.starts_with("radix-") && !name.ends_with("-tracked"));
            stream.into()
        }
        "MBbloom--" => {
            // Its false positives must stay the same too, or the hashing has changed.
            let items = ROUNDS.map(|round| (0..1_500).map(move |n| format!("{round}{n}")));
            let items: Vec<_> = items.into_iter().flatten().collect();
            let words = ["BF.MEXISTS", key].into_iter().chain(items.iter().map(String::as_str));
            let found = session.redis_args(&words.collect::<Vec<_>>());
            json!({
                "found": as_list(&found).iter().map(Value::to_string).collect::<String>(),
                "items": session.redis_args(&["BF.CARD", key]),
                "capacity": session.redis_args(&["BF.INFO", key, "CAPACITY"]),
            })
        }
        _ => panic!("{key}: no way to read a {kind}"),
    }
}

fn read_settings(session: &mut CompatClient) -> ClusterContents {
    let mut users = session.http_request("GET", "/v1/users", b"").json();
    for user in users["users"].as_object_mut().expect("an object").values_mut() {
        let token = |it: &Value| (as_text(&it["name"]).to_owned(), !it["expires_in_ms"].is_null());
        let mut tokens: Vec<_> = as_list(&user["tokens"]).iter().map(token).collect();
        tokens.sort();
        user["tokens"] = json!(tokens);
    }
    let libraries = session.redis("FUNCTION LIST WITHCODE");
    let libraries = as_list(&libraries).iter().map(|it| (as_text(&it[1]), pairs_to_map(it))).collect();
    let namespaces = session.http_request("GET", "/v1/namespaces", b"").json();
    let settings = [
        ("users", sorted_pairs(&users["users"])),
        ("roles", sorted_pairs(&users["roles"])),
        ("eviction", session.http_request("GET", "/v1/eviction", b"").json()),
        ("namespaces", sorted_pairs(&namespaces["namespaces"])),
        ("functions", sorted_pairs(&libraries)),
    ];
    settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Returns the statuses that a login gets for some reads.
fn statuses_for_login(session: &mut CompatClient, login: &str) -> Value {
    let mut statuses = Vec::new();
    for path in ["kv/kinds/old/string", "kv/kinds/new/string", "kv/text/1", "users"] {
        // A wrong login is tried once, because repeats are delayed.
        if statuses.contains(&401) {
            statuses.push(401);
            continue;
        }
        let login = [("Authorization", login)];
        let response = session.http.send("GET", &format!("/v1/{path}"), &login, b"");
        statuses.push(response.expect("an answer").status);
    }
    statuses.into()
}

/// Returns what is computed from stored values.
fn read_derived_values(session: &mut CompatClient, round: &str) -> Value {
    let k = format!("kinds/{{{round}}}");
    let commands = [
        format!("PFCOUNT {k}sparse"),
        format!("PFCOUNT {k}dense"),
        format!("PFCOUNT {k}merged"),
        format!("GEODIST {k}geo Palermo Catania"),
        format!("GEOHASH {k}geo Palermo"),
        format!("GEOSEARCH {k}geo FROMLONLAT 15 37 BYRADIUS 200 km ASC"),
        format!("FCALL_RO size_{round} 1 {k}list"),
    ];
    commands.iter().map(|command| session.redis(command)).collect()
}

/// Reads a flat list of names and values. The result is sorted by name.
fn pairs_to_map(reply: &Value) -> Map<String, Value> {
    let pairs = as_list(reply).chunks(2).map(|pair| (as_text(&pair[0]).to_owned(), pair[1].clone()));
    let mut pairs: Map<_, _> = pairs.collect();
    pairs.sort_keys();
    pairs
}

fn sorted_pairs(object: &Value) -> Value {
    let mut object = object.as_object().expect("an object").clone();
    object.sort_keys();
    object.into_iter().map(|pair| json!(pair)).collect()
}

fn to_hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}
