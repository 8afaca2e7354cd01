//! The script cache of this node, for `EVALSHA`, and the translation of `FCALL` into a script.
//!
//! Shards always get the text, so it does not matter who leads. An unknown hash is answered with
//! `NOSCRIPT`, on which clients send the text again.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_lua::library;
use steadfast_state::commands::Operation;
use steadfast_state::commands::args::{wrong_arity, wrong_number_for};
use steadfast_state::commands::script::{FCALL, FCALL_RO, NOT_BUSY};
use steadfast_state::entry::call::{Call, Output};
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

/// Scripts, by their SHA-1.
#[derive(Debug, Default)]
pub(crate) struct Scripts(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    texts: BTreeMap<Bytes, (u64, Bytes)>,
    /// The hashes in the order of their last use.
    used: BTreeMap<u64, Bytes>,
    uses: u64,
    bytes: usize,
}

impl Known {
    fn find(&mut self, hash: &[u8]) -> Option<Bytes> {
        let hash = Bytes::from(hash.to_ascii_lowercase());
        let (used, text) = self.texts.get_mut(&hash)?;
        self.uses += 1;
        self.used.remove(used);
        self.used.insert(self.uses, hash);
        *used = self.uses;
        Some(text.clone())
    }

    /// Remembers a script, and returns its hash.
    fn keep(&mut self, text: &Bytes) -> Bytes {
        let hash = Bytes::from(steadfast_lua::sha1(text));
        if self.find(&hash).is_none() {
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

impl Scripts {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces a known hash by its script, and caches scripts that are sent as text.
    pub(crate) fn complete(&self, mut call: Call) -> Call {
        let is_eval =
            || Operation::numbered(call.operation).is_some_and(|it| it.name.starts_with("EVAL"));
        let Some(script) = call.script().filter(|_| is_eval()) else { return call };
        if !script.is_hash {
            self.known().keep(script.text);
            return call;
        }
        let name: &[u8] = if script.only_reads { b"EVAL_RO" } else { b"EVAL" };
        if let (Some(text), Some((operation, _))) =
            (self.known().find(script.text), Operation::named(name))
        {
            call.operation = operation;
            call.words[0] = text;
        }
        call
    }
}

impl Node {
    /// Answers `SCRIPT`, which is about the scripts that this node remembers.
    pub fn script(&self, words: &[Bytes]) -> Result<Output, Failure> {
        let [what, words @ ..] = words else {
            return Err(wrong_arity("SCRIPT"));
        };
        let mut known = self.inner.scripts.known();
        match (what.to_ascii_uppercase().as_slice(), words) {
            (b"LOAD", [text]) => {
                steadfast_lua::check(text)?;
                Ok(Output::Bytes(known.keep(text)))
            }
            (b"EXISTS", hashes @ [_, ..]) => {
                let exists = |hash: &Bytes| Output::Integer(known.find(hash).is_some().into());
                Ok(Output::List(hashes.iter().map(exists).collect()))
            }
            (b"FLUSH", _) => {
                let how = words.first().map(|how| how.to_ascii_uppercase());
                if 1 < words.len() || !matches!(how.as_deref(), None | Some(b"SYNC" | b"ASYNC")) {
                    return Err("SCRIPT FLUSH only support SYNC|ASYNC option".into());
                }
                *known = Known::default();
                Ok(Output::Done)
            }

            (b"KILL", []) => Err(NOT_BUSY),
            (b"HELP", []) => {
                let lines = HELP.iter().map(|line| Output::Status((*line).into()));
                Ok(Output::List(lines.collect()))
            }
            (b"LOAD" | b"EXISTS" | b"KILL" | b"HELP", _) => Err(wrong_number_for("SCRIPT", what)),
            _ => {
                Err(format!("unknown subcommand '{}'. Try SCRIPT HELP.", what.escape_ascii())
                    .into())
            }
        }
    }

    /// Turns an `FCALL` into a script.
    pub(crate) fn with_function(
        &self,
        operation: &Operation,
        mut call: Call,
    ) -> Result<Call, Failure> {
        if ![FCALL.name, FCALL_RO.name].contains(&operation.name) {
            return Ok(call);
        }
        let libraries = self.libraries();
        let (library, function) = libraries.find(&call.words[0]).ok_or("Function not found")?;
        if function.flags.iter().any(|flag| flag == "no-writes") {
            (call.operation, _) = Operation::named(FCALL_RO.name.as_bytes()).expect("it is listed");
        } else if operation.name == FCALL_RO.name {
            return Err("Can not execute a script with write flag using *_ro command.".into());
        }
        call.words[0] = library::caller(library, function);
        Ok(call)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_scripts_make_room() {
        let mut known = Known::default();
        let text = |number: u8| Bytes::from(vec![number; limits::SCRIPTS_BYTES_MAX / 4]);
        let hashes: Vec<_> = (0..3).map(|number| known.keep(&text(number))).collect();
        assert_eq!(known.find(&hashes[0].to_ascii_uppercase()), Some(text(0)));
        known.keep(&text(3));
        let left: Vec<_> = hashes.iter().map(|hash| known.find(hash).is_some()).collect();
        assert_eq!(left, [true, false, true]);
        assert_eq!(known.bytes, 3 * text(0).len());
        assert_eq!((known.texts.len(), known.used.len()), (3, 3));
    }
}
