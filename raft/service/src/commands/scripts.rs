//! The script cache, for `EVALSHA`, and the translation of `FCALL` into a script.
//!
//! Shards always get the text, so it does not matter who leads. A node sends each new script to its peers, and asks
//! them for a hash that it lacks, so a script is known everywhere while any node has it. A hash names its text, so a
//! copy is never stale, and none needs the log. Only `SCRIPT FLUSH` can be missed, by a node that is unreachable.
//!
//! ```text
//!   request   version u8 = 1 | 0 store | is loaded u8 | text bytes32
//!                              1 fetch | hash bytes32
//!                              2 flush
//!   answer    to a fetch, if the script is known: is loaded u8 | text bytes32; else empty
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use steadfast_codec::{layout, limits};
use steadfast_io::transport::call::{PeerCall, PendingCall, Repeated};
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_lua::library;
use steadfast_state::commands::CommandSpec;
use steadfast_state::commands::eval::{FCALL, FCALL_RO, NO_FUNCTION};
use steadfast_state::commands::script::NOT_BUSY;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::failure::Failure;
use tokio::time::{Instant, timeout_at};

use super::CommandsHandle;

pub(crate) const SCRIPT_CACHE: PeerCall<ScriptRequest, Repeated<CachedScript>> =
    PeerCall::new(PeerRequestKind::ScriptCache).request_version(1).timeout(PEER_TIMEOUT);

/// Ends the scripts with these ids, also if they have yet to start. Without ids, it ends the peer's slow scripts, and
/// the response has their ids.
pub(crate) const SCRIPT_KILL: PeerCall<Repeated<u64>, Repeated<u64>> =
    PeerCall::new(PeerRequestKind::ScriptKill).timeout(PEER_TIMEOUT);

/// How long a command on the script cache waits for peers that do not answer.
const PEER_TIMEOUT: Duration = Duration::from_millis(500);
/// The longest script that is shared with peers. Longer ones would delay Raft's messages.
const SHARED_BYTES_MAX: usize = 1 << 20;
/// The accounted size of a cached script, besides its text.
const ENTRY_OVERHEAD_BYTES: usize = 100;
const SHA1_HEX_BYTES: usize = 40;

/// The source of a Lua script, as a node keeps it for `EVALSHA`.
#[derive(Clone, Debug)]
pub(crate) struct CachedScript {
    /// Whether `SCRIPT LOAD` brought the script. Its client may never send the text again, so other scripts are evicted
    /// first.
    is_loaded: bool,
    text: Bytes,
}

/// What a node asks of a peer's script cache.
#[derive(Debug)]
pub(crate) enum ScriptRequest {
    Store(CachedScript),
    Fetch(Bytes),
    Flush,
}

layout!(struct CachedScript { is_loaded, text });
layout!(enum ScriptRequest, "request about scripts" { 0 => Store(script), 1 => Fetch(hash), 2 => Flush });

/// A node's Lua scripts by their SHA-1, bounded in bytes. The least recently used are evicted.
#[derive(Debug, Default)]
pub(crate) struct ScriptCache(Mutex<ScriptTable>);

/// The contents of a [`ScriptCache`], under its lock.
#[derive(Debug, Default)]
struct ScriptTable {
    /// The scripts by hash, each with the value that `uses` had at its last use.
    scripts: BTreeMap<Bytes, (u64, CachedScript)>,
    /// The hashes in the order of eviction: by `is_loaded`, then by last use.
    eviction_order: BTreeMap<(bool, u64), Bytes>,
    uses: u64,
    bytes: usize,
}

impl ScriptTable {
    fn get(&mut self, hash: &[u8]) -> Option<CachedScript> {
        let (used, script) = self.scripts.get_mut(&hash.to_ascii_lowercase()[..])?;
        let hash = self.eviction_order.remove(&(script.is_loaded, *used)).expect("each script has its place");
        self.uses += 1;
        *used = self.uses;
        self.eviction_order.insert((script.is_loaded, *used), hash);
        Some(script.clone())
    }

    /// Caches a script, and returns whether it is new, or has `is_loaded` set for the first time.
    fn insert(&mut self, hash: Bytes, script: &CachedScript) -> bool {
        if self.get(&hash).is_some_and(|known| known.is_loaded || !script.is_loaded) {
            return false;
        }
        self.remove(&hash);
        self.uses += 1;
        self.bytes += ENTRY_OVERHEAD_BYTES + script.text.len();
        self.eviction_order.insert((script.is_loaded, self.uses), hash.clone());
        // A slice would hold on to all that came with it.
        self.scripts.insert(hash, (self.uses, CachedScript { text: Bytes::copy_from_slice(&script.text), ..*script }));
        while limits::SCRIPTS_BYTES_MAX < self.bytes
            && let Some(first) = self.eviction_order.values().next().cloned()
        {
            self.remove(&first);
        }
        true
    }

    fn remove(&mut self, hash: &[u8]) {
        if let Some((used, script)) = self.scripts.remove(hash) {
            self.bytes -= ENTRY_OVERHEAD_BYTES + script.text.len();
            self.eviction_order.remove(&(script.is_loaded, used));
        }
    }
}

impl ScriptCache {
    /// Caches a script, and returns its hash and whether the cache has changed.
    fn insert(&self, script: &CachedScript) -> (Bytes, bool) {
        let hash = Bytes::from(steadfast_lua::sha1_hex(&script.text));
        (hash.clone(), self.0.lock().insert(hash, script))
    }

    fn clear(&self) {
        *self.0.lock() = ScriptTable::default();
    }

    /// Returns the script that a peer fetches, if the cache has it, and nothing for the other requests.
    pub(crate) fn handle_peer_request(&self, request: ScriptRequest) -> Repeated<CachedScript> {
        let mut found = None;
        match request {
            ScriptRequest::Store(script) => drop(self.insert(&script)),
            ScriptRequest::Flush => self.clear(),
            ScriptRequest::Fetch(hash) => found = self.0.lock().get(&hash),
        }
        Repeated(found.into_iter().filter(|script| script.text.len() <= SHARED_BYTES_MAX).collect())
    }
}

impl<'a> CommandsHandle<'a> {
    /// Caches a script on all reachable nodes, and returns its hash.
    pub fn load_script(self, text: &'a Bytes) -> BoxFuture<'a, Result<Bytes, Failure>> {
        Box::pin(async move {
            steadfast_lua::check_syntax(text)?;
            let script = CachedScript { is_loaded: true, text: text.clone() };
            let (hash, is_new) = self.inner.scripts.insert(&script);
            // A known one is sent too, for peers that have restarted. Some clients load before every call, so no wait then.
            let sent = self.send_to_peers(&ScriptRequest::Store(script));
            if is_new {
                sent.count().await;
            }
            Ok(hash)
        })
    }

    /// Empties the script cache on all reachable nodes.
    pub fn flush_scripts(self) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.send_to_peers(&ScriptRequest::Flush).count().await;
            // Last, since it may have fetched from a peer meanwhile.
            self.inner.scripts.clear();
        })
    }

    /// Ends the scripts that have outlasted their brief run, on all reachable nodes. They change nothing.
    pub fn kill_scripts(self) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let (runner, transport) = (&self.inner.replicas.script_runner, self.inner.ctx.transport());
            let mut ids = runner.kill_slow_scripts();
            let responses: Vec<_> = transport.call_all(SCRIPT_KILL, &Repeated(Vec::new())).collect().await;
            ids.extend(responses.into_iter().flatten().flat_map(|killed| killed.0));
            if ids.is_empty() {
                return Err(NOT_BUSY);
            }
            // A script's leader may fail before it has answered, and any node may be the next.
            runner.kill_scripts(&ids);
            transport.call_all(SCRIPT_KILL, &Repeated(ids)).count().await;
            Ok(())
        })
    }

    pub fn cached_script_count(self) -> usize {
        self.inner.scripts.0.lock().scripts.len()
    }

    /// Whether this node has the script with this hash.
    pub fn has_script(self, hash: &[u8]) -> bool {
        hash.len() == SHA1_HEX_BYTES && self.inner.scripts.0.lock().get(hash).is_some()
    }

    /// Copies from the peers each script in `hashes` that this node lacks. Call this before parsing an `EVALSHA`.
    pub fn fetch_scripts(self, hashes: &'a [Bytes]) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let deadline = Instant::now() + PEER_TIMEOUT;
            for hash in hashes.iter().filter(|hash| hash.len() == SHA1_HEX_BYTES) {
                if self.has_script(hash) || deadline <= Instant::now() {
                    continue;
                }
                let mut responses = self.send_to_peers(&ScriptRequest::Fetch(hash.clone()));
                while let Ok(Some(response)) = timeout_at(deadline, responses.next()).await {
                    if let Ok(Repeated(found)) = response
                        && let Some(script) = found.first()
                    {
                        self.inner.scripts.insert(script);
                        break;
                    }
                }
            }
        })
    }

    fn send_to_peers(
        self,
        request: &ScriptRequest,
    ) -> FuturesUnordered<PendingCall<ScriptRequest, Repeated<CachedScript>>> {
        if matches!(request, ScriptRequest::Store(script) if SHARED_BYTES_MAX < script.text.len()) {
            return FuturesUnordered::new();
        }
        self.inner.ctx.transport().call_all(SCRIPT_CACHE, request)
    }

    /// Replaces a known hash by its script, and caches scripts that are sent as text.
    pub(super) fn cache_eval_or_expand_evalsha(self, mut call: RedisCall) -> RedisCall {
        let is_eval = || CommandSpec::by_number(call.operation).is_some_and(|it| it.name.starts_with("EVAL"));
        let Some(script) = call.as_script().filter(|_| is_eval()) else { return call };
        if !script.is_hash {
            let script = CachedScript { is_loaded: false, text: script.text.clone() };
            if let (_, true) = self.inner.scripts.insert(&script) {
                drop(self.send_to_peers(&ScriptRequest::Store(script)));
            }
            return call;
        }
        let name: &[u8] = if script.is_read_only { b"EVAL_RO" } else { b"EVAL" };
        let known = self.inner.scripts.0.lock().get(script.text);
        if let (Some(known), Some((operation, _))) = (known, CommandSpec::by_name(name)) {
            call.operation = operation;
            call.args[0] = known.text;
        }
        call
    }

    pub(super) fn fcall_to_script(self, operation: &CommandSpec, mut call: RedisCall) -> Result<RedisCall, Failure> {
        if ![FCALL.name, FCALL_RO.name].contains(&operation.name) {
            return Ok(call);
        }
        let libraries = self.node.settings().libraries();
        let (library, function) = libraries.find_function(&call.args[0]).ok_or(NO_FUNCTION)?;
        if function.flags.iter().any(|flag| flag == "no-writes") {
            (call.operation, _) = CommandSpec::by_name(FCALL_RO.name.as_bytes()).expect("it is listed");
        } else if operation.name == FCALL_RO.name {
            return Err("Can not execute a script with write flag using *_ro command.".into());
        }
        call.args[0] = library::build_call_script(library, function);
        Ok(call)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_cache_evicts_the_least_recently_used_and_loaded_scripts_last() {
        let mut cache = ScriptTable::default();
        let text = Bytes::from(vec![0; limits::SCRIPTS_BYTES_MAX / 4]);
        let script = |is_loaded| CachedScript { is_loaded, text: text.clone() };
        for (hash, is_loaded, is_news) in
            [("a", false, true), ("a", true, true), ("a", false, false), ("b", false, true), ("c", false, true)]
        {
            assert_eq!(cache.insert(hash.into(), &script(is_loaded)), is_news);
        }
        assert!(cache.get(b"B").is_some());
        cache.insert("d".into(), &script(false));
        assert_eq!(Vec::from_iter(cache.scripts.keys()), ["a", "b", "d"]);
        assert_eq!((cache.bytes, cache.eviction_order.len()), (3 * (ENTRY_OVERHEAD_BYTES + text.len()), 3));
    }

    #[test]
    fn script_requests_have_stable_bytes_and_truncated_ones_are_refused() {
        let cache = ScriptCache::default();
        let fetch = [&b"\x01\x01\0\0\0\x28"[..], steadfast_lua::sha1_hex(b"x").as_bytes()].concat();
        let store = b"\x01\0\x01\0\0\0\x01x";
        for (request, answer) in [(&store[..], &[][..]), (&fetch, &store[2..]), (b"\x01\x02", b""), (&fetch, b"")] {
            let handle = |end| {
                let request = SCRIPT_CACHE.decode_request(Bytes::copy_from_slice(&request[..end]));
                request.map(|request| SCRIPT_CACHE.encode_response(&cache.handle_peer_request(request)))
            };
            assert!((0..request.len()).all(|end| handle(end).is_err()));
            assert_eq!(handle(request.len()).unwrap(), answer);
        }
    }
}
