//! [`CommandsHandle`]: what a protocol asks before it runs a call through [`KeysHandle`](super::keys::KeysHandle).

use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::types::{Database, Slot};
use steadfast_lua::library;
use steadfast_state::commands;
use steadfast_state::commands::eval::{FCALL, FCALL_RO, NO_FUNCTION};
use steadfast_state::commands::key::sort;
use steadfast_state::commands::prepared::PreparedCall;
use steadfast_state::commands::script_host::ScriptHost;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::failure::{Failure, FailureKind};

use super::{Node, NodeInner};

mod limits;
pub mod placement;
pub(super) mod scripts;

pub const CROSSSLOT: Failure =
    Failure::from_static(FailureKind::CrossSlot, "Keys in request don't hash to the same slot");

/// Parses and checks Redis calls, tells which shards they need, and caches their scripts. No method changes a key.
#[derive(Clone, Copy, Debug)]
pub struct CommandsHandle<'a> {
    node: &'a Node,
    inner: &'a NodeInner,
}

impl Node {
    pub fn commands(&self) -> CommandsHandle<'_> {
        CommandsHandle { node: self, inner: &self.inner }
    }
}

impl CommandsHandle<'_> {
    /// Returns what answers scripts' questions about this node.
    pub fn script_host(self) -> Arc<ScriptHost> {
        Arc::clone(self.inner.replicas.script_runner.host())
    }

    /// Parses and validates a call from an operation's name and arguments.
    pub fn parse_call(self, db: Database, name: &[u8], args: Vec<Bytes>) -> Result<RedisCall, Failure> {
        let unknown = || {
            let name = name.escape_ascii();
            Failure::from(format!("unknown command '{name}'"))
        };
        let (operation, _) = commands::CommandSpec::by_name(name).ok_or_else(unknown)?;
        self.validate_call(db, operation, args)
    }

    /// Like [`Self::parse_call`], but the `FCALL` of a missing function gets a [stand-in](library::is_stand_in). Such a
    /// call must not run, but may be the repeat of one that has.
    pub fn parse_call_or_stand_in(self, db: Database, name: &[u8], mut args: Vec<Bytes>) -> Result<RedisCall, Failure> {
        if ![FCALL.name, FCALL_RO.name].iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes())) {
            return self.parse_call(db, name, args);
        }
        match self.parse_call(db, name, args.clone()) {
            Err(why) if why == NO_FUNCTION => {
                let (operation, _) = commands::CommandSpec::by_name(name).expect("it is listed");
                args[0] = library::build_stand_in_script(&args[0]);
                Ok(RedisCall::in_db(operation, db, args))
            }
            parsed => parsed,
        }
    }

    /// Validates a call from an operation's number and arguments.
    pub fn validate_call(self, db: Database, operation: u16, args: Vec<Bytes>) -> Result<RedisCall, Failure> {
        self.prepare_call(RedisCall::in_db(operation, db, args)).map(|prepared| prepared.call)
    }

    /// Validates a call, and returns it as it is to be run.
    pub fn prepare_call(self, call: RedisCall) -> Result<PreparedCall, Failure> {
        let request_limits = self.request_limits();
        let spec = commands::validate_call_within(&call, self.node.cluster_release(), request_limits)?;
        call.keys().try_for_each(|name| self.check_key_size(name))?;
        if let Some(args) = call.geosearchstore_args() {
            let (operation, _) = commands::CommandSpec::by_name(b"GEOSEARCHSTORE").expect("it is listed");
            return self.prepare_call(RedisCall { operation, args, ..call });
        }
        // Before it is measured: a script may be much longer than its name.
        let call = match spec.keys {
            commands::KeySpec::FIRST => call,
            _ => sort::to_sort_ro_unless_store(self.fcall_to_script(spec, self.cache_eval_or_expand_evalsha(call))?),
        };
        let prepared = PreparedCall::new(call).ok_or_else(|| format!("'{}' names no key", spec.name))?;
        let (bytes, bytes_max) = (prepared.summary.encoded_bytes, request_limits.request_bytes_max);
        if bytes_max < bytes {
            let why = format!("the command has {bytes} bytes, and request_bytes_max is {bytes_max}");
            return Err(Failure::limit_exceeded(why));
        }
        if !prepared.summary.is_ordinary {
            self.check_slots(spec, &prepared.call, prepared.summary.slot)?;
        }
        Ok(prepared)
    }

    /// Refuses a call whose keys are not all in the slot `first`, unless that is allowed.
    fn check_slots(self, spec: &commands::CommandSpec, call: &RedisCall, first: Slot) -> Result<(), Failure> {
        let is_apart = call.keys().skip(1).any(|key| Slot::for_key_bytes(key) != first);
        if (is_apart || spec.keys.has_sort_options) && !self.allows_cross_slot() {
            if spec.keys.has_sort_options {
                sort::check_patterns_stay_in_slot(&call.args, first)?;
            }
            if is_apart {
                return Err(CROSSSLOT);
            }
        }
        Ok(())
    }

    /// Returns the call by which a transaction runs a command about all keys in its place among the others.
    pub fn keyspace_call(self, db: Database, words: Vec<Bytes>) -> Result<RedisCall, Failure> {
        if !self.may_use_all_shards() {
            let name = words[0].to_ascii_lowercase();
            return Err(format!(
                "'{}' cannot be part of a transaction here: it concerns all keys, which takes the port of --redis; send \
                 it without MULTI",
                name.escape_ascii()
            )
            .into());
        }
        let call = RedisCall::of(&commands::script::KEYSPACE, db, words);
        commands::validate_call(&call, self.node.cluster_release()).map(|_| call)
    }
}
