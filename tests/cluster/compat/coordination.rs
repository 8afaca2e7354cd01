//! Sessions, locks, ephemeral and sequential keys, and writes that count once: stored since 0.3.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::session::{CompatClient, as_list, as_text};
use crate::eventually;

/// All keys with this prefix belong to sessions.
pub(super) const EPHEMERAL_PREFIX: &str = "kinds/ephemeral/";
/// A restart of all nodes renews sessions, so these are there whenever an archive is opened.
const DAY_MS: u64 = 86_400_000;

/// Remembers what one round leaves to the next.
#[derive(Default)]
pub(super) struct CoordinationWriter {
    /// By round, the token with which its first session holds the lock `queued`.
    fences: BTreeMap<String, Value>,
    /// By round, the replies to its writes with idempotency keys.
    replies: BTreeMap<String, Vec<Value>>,
}

impl CoordinationWriter {
    /// The writes that it repeats or fences have their results in a replay only if the snapshot's records were loaded.
    pub(super) fn write_round(&mut self, session: &mut CompatClient, round: &str) {
        let fence = write_sessions(session, round);
        self.fences.insert(round.to_owned(), fence);
        for (each, fence) in &self.fences {
            let counts = (0..4).map(|n| format!("INCR kinds/fenced/{n}"));
            session.redis_transaction([format!("FENCE {each}-queued {fence}")].into_iter().chain(counts));
            let replies = write_once(session, each);
            assert_eq!(*self.replies.entry(each.clone()).or_insert_with(|| replies.clone()), replies);
        }
    }
}

/// Returns the token of the lock `queued`.
fn write_sessions(session: &mut CompatClient, r: &str) -> Value {
    let [first, second, third, closed, brief] =
        [DAY_MS, DAY_MS, DAY_MS - 1, DAY_MS, 3_000].map(|ttl_ms| session.redis(&format!("SESSION OPEN {ttl_ms}")));
    session.redis(&format!("LOCK {r}-passed-on {brief}"));
    let fence = session.redis(&format!("LOCK {r}-queued {first}"));
    for (db, owner) in [(0, &brief), (0, &closed), (7, &second), (0, &first)] {
        session.redis(&format!("SELECT {db}"));
        let keys = (0..4).map(|n| format!("HSET {EPHEMERAL_PREFIX}{owner}/{n} round {r}"));
        session.redis_transaction([format!("EPHEMERAL {owner}")].into_iter().chain(keys));
    }
    session.redis_transaction([format!("EPHEMERAL {third}"), format!("SET {EPHEMERAL_PREFIX}{first}/0 handed-over")]);
    session.redis_transaction([format!("EPHEMERAL {first}"), format!("SET kinds/released/{r} ephemeral")]);
    session.redis(&format!("SET kinds/released/{r} ordinary"));
    for waiter in [&closed, &second, &third] {
        for lock in ["queued", "passed-on"] {
            session.redis(&format!("LOCK {r}-{lock} {waiter} KEEPPLACE"));
        }
        session.redis(&format!("LOCK {r}-shared {waiter} SHARED"));
        session.redis(&format!("LOCK {r}-permits {waiter} PERMITS 2 KEEPPLACE"));
        session.redis(&format!("LOCK {r}-elected {waiter} VALUE host-{waiter} KEEPPLACE"));
    }
    for command in [
        format!("LOCK {r}-shared {first} WAIT 20"),
        format!("LOCK {r}-released {first}"),
        format!("UNLOCK {r}-released {first}"),
        format!("SESSION KEEPALIVE {first}"),
        format!("SESSION CLOSE {closed}"),
        format!("SETSEQ {EPHEMERAL_PREFIX}numbered/ {r} EPHEMERAL {second}"),
        format!("SETSEQ kinds/queue/ {r}"),
    ] {
        session.redis(&command);
    }
    eventually("the brief session expires", || (!session_ids(session).contains(&brief)).then_some(()));
    fence
}

/// Returns the replies, which a repeat must get again.
fn write_once(session: &mut CompatClient, r: &str) -> Vec<Value> {
    let k = format!("kinds/once/{r}");
    let mut replies: Vec<_> = [
        ("one-shard", format!("INCR {k}")),
        ("across", format!("INCR {k}\nINCR {k}a\nINCR {k}b\nRPUSH {k}c item")),
        ("script", format!("EVAL return(redis.call('INCR',KEYS[1])) 1 {k}")),
    ]
    .into_iter()
    .map(|(name, lines)| session.redis_transaction(format!("IDEMPOTENT {r}-{name}\n{lines}").lines().map(Into::into)))
    .collect();
    replies.push(session.redis(&format!("SETSEQ kinds/queue/ {r} IDEMPOTENT {r}-sequential")));
    let counted = session.http.send("POST", &format!("/v1/incr/{k}"), &[("Idempotency-Key", r)], b"");
    replies.push(counted.expect("an answer").json()["value"].clone());
    session.redis(&format!("XADD {k}stream * first entry"));
    if session.redis(&format!("XLEN {k}stream")) == 1 {
        session.redis(&format!("XCFGSET {k}stream IDMP-DURATION 3600"));
    }
    for options in ["IDMP ann 1", "IDMP ann 2", "IDMP ann 1", "IDMPAUTO bob"] {
        replies.push(session.redis(&format!("XADD {k}stream {options} * message text")));
    }
    replies
}

fn session_ids(session: &mut CompatClient) -> Vec<Value> {
    let listed = session.http_request("GET", "/v1/sessions", b"").json();
    as_list(&listed["sessions"]).iter().map(|it| it["id"].clone()).collect()
}

/// Returns the sessions, each with the locks that it holds or awaits.
pub(super) fn read_sessions(session: &mut CompatClient) -> Map<String, Value> {
    let ids = session_ids(session);
    let read = |id: Value| {
        let mut get = |target: String| session.http_request("GET", &target, b"").json();
        let found = get(format!("/v1/sessions/{id}"));
        let mut names: Vec<_> = as_list(&found["locks"]).iter().map(as_text).collect();
        names.sort_unstable();
        let locks: Value = names.iter().map(|name| get(format!("/v1/locks/{name}"))).collect();
        (format!("session {id}"), json!([found["ttl_ms"], locks]))
    };
    ids.into_iter().map(read).collect()
}

/// Goes on as the clients of the release would: old tokens fence, locks pass on, and keys end with their sessions.
pub(super) fn assert_sessions_go_on(session: &mut CompatClient) {
    let mut last_fence = 0;
    for _ in 0..3 {
        let holder = session.http_request("GET", "/v1/locks/old-queued", b"").json()["holders"][0].clone();
        let fence = holder["fence"].as_u64().expect("the next in the queue holds it");
        assert!(std::mem::replace(&mut last_fence, fence) < fence);
        let header = format!("old-queued={fence}");
        let write = |session: &mut CompatClient| {
            let response = session.http.send("PUT", "/v1/kv/kinds/fenced/0", &[("Steadfast-Fence", &header)], b"0");
            response.expect("an answer").status
        };
        assert_eq!(write(session), 200);
        session.redis(&format!("SESSION CLOSE {}", holder["session"]));
        assert_eq!(write(session), 412);
    }
    for id in session_ids(session) {
        session.redis(&format!("SESSION CLOSE {id}"));
    }
    for db in [7, 0] {
        session.redis(&format!("SELECT {db}"));
        assert_eq!(session.redis(&format!("KEYS {EPHEMERAL_PREFIX}*")), json!([]));
    }
    assert_eq!(session.redis("MGET kinds/released/old kinds/released/new"), json!(["ordinary", "ordinary"]));
    let earlier = session.redis("KEYS kinds/queue/*");
    let next = session.redis("SETSEQ kinds/queue/ next");
    assert!(as_list(&earlier).iter().all(|key| as_text(key) < as_text(&next)), "{next} after {earlier}");
}
