//! The script cache of this node, for `EVALSHA`, and the translation of `FCALL` into a script.
//!
//! Shards always get the text, so it does not matter who leads. An unknown hash is answered with
//! `NOSCRIPT`, on which clients send the text again.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_lua::library;
use steadfast_state::commands::CommandSpec;
use steadfast_state::commands::args::{subcommand_arity_error, wrong_arity_error};
use steadfast_state::commands::script::{FCALL, FCALL_RO, NOT_BUSY};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::failure::Failure;

use crate::service::Node;

const HELP: &[&str] = &[
    "SCRIPT subcommand [argument ...], where the subcommand is one of:",
    "LOAD script",
    "    Has the node remember a script, and returns its SHA-1.",
    "EXISTS sha1 [sha1 ...]",
    "    Says of each script whether the node remembers it.",
    "FLUSH [ASYNC|SYNC]",
    "    Has the node forget all scripts.",
    "KILL",
    "    Does nothing: every script ends by itself, soon.",
    "HELP",
    "    Says this.",
];

#[derive(Debug, Default)]
pub(crate) struct ScriptCache(Mutex<ScriptCacheState>);

#[derive(Debug, Default)]
struct ScriptCacheState {
    texts: BTreeMap<Bytes, (u64, Bytes)>,
    /// The hashes in the order of their last use.
    used: BTreeMap<u64, Bytes>,
    uses: u64,
    bytes: usize,
}

impl ScriptCacheState {
    fn get_script(&mut self, hash: &[u8]) -> Option<Bytes> {
        let hash = Bytes::from(hash.to_ascii_lowercase());
        let (used, text) = self.texts.get_mut(&hash)?;
        self.uses += 1;
        self.used.remove(used);
        self.used.insert(self.uses, hash);
        *used = self.uses;
        Some(text.clone())
    }

    /// Returns its hash.
    fn insert_script(&mut self, text: &Bytes) -> Bytes {
        let hash = Bytes::from(steadfast_lua::sha1_hex(text));
        if self.get_script(&hash).is_none() {
            self.uses += 1;
            self.bytes += text.len();
            self.used.insert(self.uses, hash.clone());
            // A slice would hold on to all that came with it.
            self.texts.insert(hash.clone(), (self.uses, Bytes::copy_from_slice(text)));
        }
        while limits::SCRIPTS_BYTES_MAX < self.bytes + 100 * self.texts.len() {
            let Some((_, oldest)) = self.used.pop_first() else { break };
            self.bytes -= self.texts.remove(&oldest).map_or(0, |(_, text)| text.len());
        }
        hash
    }
}

impl ScriptCache {
    fn lock(&self) -> MutexGuard<'_, ScriptCacheState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces a known hash by its script, and caches scripts that are sent as text.
    pub(crate) fn cache_eval_or_expand_evalsha(&self, mut call: RedisCall) -> RedisCall {
        let is_eval = || CommandSpec::by_number(call.operation).is_some_and(|it| it.name.starts_with("EVAL"));
        let Some(script) = call.as_script().filter(|_| is_eval()) else { return call };
        if !script.is_hash {
            self.lock().insert_script(script.text);
            return call;
        }
        let name: &[u8] = if script.is_read_only { b"EVAL_RO" } else { b"EVAL" };
        if let (Some(text), Some((operation, _))) = (self.lock().get_script(script.text), CommandSpec::by_name(name)) {
            call.operation = operation;
            call.args[0] = text;
        }
        call
    }
}

impl Node {
    /// Runs `SCRIPT` on this node's script cache.
    pub fn run_script_cache_subcommand(&self, args: &[Bytes]) -> Result<RedisReply, Failure> {
        let [what, args @ ..] = args else {
            return Err(wrong_arity_error("SCRIPT"));
        };
        let mut known = self.inner.scripts.lock();
        match (what.to_ascii_uppercase().as_slice(), args) {
            (b"LOAD", [text]) => {
                steadfast_lua::check_syntax(text)?;
                Ok(RedisReply::Bytes(known.insert_script(text)))
            }
            (b"EXISTS", hashes @ [_, ..]) => {
                let exists = |hash: &Bytes| RedisReply::Integer(known.get_script(hash).is_some().into());
                Ok(RedisReply::List(hashes.iter().map(exists).collect()))
            }
            (b"FLUSH", _) => {
                let how = args.first().map(|how| how.to_ascii_uppercase());
                if 1 < args.len() || !matches!(how.as_deref(), None | Some(b"SYNC" | b"ASYNC")) {
                    return Err("SCRIPT FLUSH only support SYNC|ASYNC option".into());
                }
                *known = ScriptCacheState::default();
                Ok(RedisReply::Done)
            }

            (b"KILL", []) => Err(NOT_BUSY),
            (b"HELP", []) => {
                let lines = HELP.iter().map(|line| RedisReply::Status((*line).into()));
                Ok(RedisReply::List(lines.collect()))
            }
            (b"LOAD" | b"EXISTS" | b"KILL" | b"HELP", _) => Err(subcommand_arity_error("SCRIPT", what)),
            _ => Err(format!("unknown subcommand '{}'. Try SCRIPT HELP.", what.escape_ascii()).into()),
        }
    }

    pub(crate) fn fcall_to_script(&self, operation: &CommandSpec, mut call: RedisCall) -> Result<RedisCall, Failure> {
        if ![FCALL.name, FCALL_RO.name].contains(&operation.name) {
            return Ok(call);
        }
        let libraries = self.libraries();
        let (library, function) = libraries.find_function(&call.args[0]).ok_or("Function not found")?;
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
    fn script_cache_evicts_the_least_recently_used() {
        let mut known = ScriptCacheState::default();
        let text = |number: u8| Bytes::from(vec![number; limits::SCRIPTS_BYTES_MAX / 4]);
        let hashes: Vec<_> = (0..3).map(|number| known.insert_script(&text(number))).collect();
        assert_eq!(known.get_script(&hashes[0].to_ascii_uppercase()), Some(text(0)));
        known.insert_script(&text(3));
        let left: Vec<_> = hashes.iter().map(|hash| known.get_script(hash).is_some()).collect();
        assert_eq!(left, [true, false, true]);
        assert_eq!(known.bytes, 3 * text(0).len());
        assert_eq!((known.texts.len(), known.used.len()), (3, 3));
    }
}
